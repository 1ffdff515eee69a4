//! Writes the golden archives of a format version into an empty directory, once and for all:
//! `golden DIRECTORY`. A version that has its archives keeps them: see tests/archive/golden.rs.
//!
//! Two archives of the same keyspace, one of them sealed, to `identity.txt`: bases with dead
//! records, a range of the log, and a last base that contradicts the one before and begins a timeline.
//! A third one, `erased`, of which keys were forgotten.
//!
//! `golden --followed DIRECTORY` adds a fourth one to those, sealed to the same identity: a cluster that was followed, with a
//! log from which something was erased, a witness, and files of a host.

#[path = "../../../../crates/archive/tests/keyspaces/mod.rs"]
mod keyspaces;

use keyspaces::{HOST, Keyspace, all_of, cut, forget, now, prepare, told, told_followed};
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, EncryptionMode, Identity, Protection, Store};
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

type Failed = Box<dyn std::error::Error>;

fn main() -> Result<(), Failed> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    if let [flag, directory] = &args[..]
        && flag == "--followed"
    {
        return followed(Path::new(directory));
    }
    let [directory] = &args[..] else { return Err("golden [--followed] DIRECTORY".into()) };
    let directory = Path::new(directory);
    fs::create_dir(directory)?;
    let identity = Identity::generate();
    fs::write(directory.join("identity.txt"), identity.file_text().as_bytes())?;
    let sealing = EncryptionMode::Recipients(vec![identity.public()]);
    let plain = write(&directory.join("plain"), EncryptionMode::Unencrypted, &[])?;
    let sealed = write(&directory.join("sealed"), sealing, &[identity])?;
    assert_eq!(plain, sealed);
    fs::write(directory.join("records.txt"), plain)?;
    let erased = directory.join("erased");
    write(&erased, EncryptionMode::Unencrypted, &[])?;
    let archive = Archive::open(Store::directory(&erased)?)?;
    forget(&archive, &all_of("/registry/pods/1"), &|| Moment(1_790_000_500_000))?;
    fs::write(directory.join("erased.txt"), told(&archive)?)?;
    Ok(())
}

fn followed(directory: &Path) -> Result<(), Failed> {
    let identities = Identity::parse_file(&fs::read_to_string(directory.join("identity.txt"))?)?;
    let place = directory.join("followed");
    fs::create_dir(&place)?;
    let sealing = EncryptionMode::Recipients(identities.iter().map(Identity::public).collect());
    let protection = Protection { encryption: sealing, signers: Vec::new() };
    let archive = Archive::init(Store::directory(&place)?, now(), &protection)?;
    let archive = archive.with_identities(&identities)?;
    let mut keyspace = Keyspace::new();
    let write = |keyspace: &mut Keyspace, count: i64| {
        for n in 0..count {
            let changes = [(&*format!("/registry/pods/{}", n % 7), n == 5), ("/secret", n == 3)];
            keyspace.write(&changes[..1 + usize::from(n % 3 == 0)], 60);
        }
    };
    write(&mut keyspace, 10);
    let at = now();
    let base = prepare(&archive, &keyspace, None, &|| at, |prepared| prepared.publish(at))?;
    let mut writer = archive.claim(base.facts.timeline, HOST, "golden", now())?;
    for _ in 0..3 {
        let first = keyspace.revision + 1;
        write(&mut keyspace, 8);
        writer.append(&cut(&keyspace, first, keyspace.revision), now())?;
    }
    forget(&archive, &all_of("/secret"), &now)?;
    archive.add_host_files(&some_files(), now())?;
    fs::write(directory.join("followed.txt"), told_followed(&archive)?)?;
    Ok(())
}

fn some_files() -> HostFilesBackup {
    let entry = |path: &str, mode, what| {
        let path = format!("/etc/kubernetes{path}");
        FileEntry { path, mode, uid: 0, gid: 70_000, kind: what }
    };
    HostFilesBackup {
        host: "node-1".to_owned(),
        requested: vec!["/etc/kubernetes".to_owned()],
        skipped: vec!["/var/lib/kubelet/config.yaml".to_owned()],
        entries: vec![
            entry("", 0o755, FileKind::Directory),
            entry("/ca.key", 0o600, FileKind::File(b"a key".to_vec())),
            entry("/link", 0o777, FileKind::Link("ca.key".to_owned())),
        ],
    }
}

/// Writes one, and tells what it brings back.
fn write(place: &Path, sealing: EncryptionMode, identities: &[Identity]) -> Result<String, Failed> {
    fs::create_dir(place)?;
    let protection = Protection { encryption: sealing, signers: Vec::new() };
    let archive = Archive::init(Store::directory(place)?, Moment(1_790_000_000_000), &protection)?;
    let spool = tempfile::tempdir()?;
    let clock = AtomicI64::new(1_790_000_000_000);
    let now = || Moment(clock.fetch_add(1000, Ordering::Relaxed));
    for keyspace in keyspaces() {
        let spool = Some(spool.path());
        prepare(&archive, &keyspace, spool, &now, |prepared| prepared.publish(now()))?;
    }
    let archive = archive.clone().with_identities(identities)?;
    Ok(told(&archive)?)
}

fn keyspaces() -> Vec<Keyspace> {
    let mut keyspace = Keyspace::new();
    for n in 0..30 {
        keyspace.write(&[(&format!("/registry/pods/{}", n % 20), n == 25), ("/lease", false)], 60);
    }
    let mut saved = vec![keyspace.clone()];
    for n in 0..12 {
        keyspace.write(&[(&format!("/registry/pods/{n}"), n == 7), ("/lease", false)], 60);
    }
    keyspace.compact(20);
    saved.push(keyspace.clone());
    keyspace.write(&[("/registry/pods/3", true)], 0);
    saved.push(keyspace.clone());
    // One record is another than the archive has.
    let newest = keyspace.records.values_mut().next_back().expect("a record");
    newest.0 = "/registry/pods/4".to_owned();
    saved.push(keyspace);
    saved
}
