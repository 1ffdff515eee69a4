//! Writes the golden archives of a format version. They are written once per version and never
//! regenerated; see tests/archive/golden.rs.
//!
//! `golden DIRECTORY` creates the directory and three archives in it. `plain` and `sealed` hold the
//! same keyspace, and `sealed` is encrypted to `identity.txt`. Both have base backups with obsolete
//! records and a range of the change log. Their last base backup contradicts the previous one, and
//! starts a new timeline. In the third archive, `erased`, some keys were erased.
//!
//! `golden --followed DIRECTORY` adds a fourth archive, encrypted to the same identity. It is a
//! continuous backup, with a partly erased change log, a witness, and host files.

#[path = "../../../../crates/archive/tests/keyspaces/mod.rs"]
mod keyspaces;

use keyspaces::{HOST, Keyspace, all_of, cut, forget, now, prepare, told, told_followed};
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, EncryptionMode, Identity, Protection, Store};
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

type Failure = Box<dyn std::error::Error>;

fn main() -> Result<(), Failure> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    if let [flag, directory] = &args[..]
        && flag == "--followed"
    {
        return write_continuous_backup(Path::new(directory));
    }
    let [directory] = &args[..] else { return Err("golden [--followed] DIRECTORY".into()) };
    let directory = Path::new(directory);
    fs::create_dir(directory)?;
    let identity = Identity::generate();
    fs::write(directory.join("identity.txt"), identity.file_text().as_bytes())?;
    let encryption = EncryptionMode::Recipients(vec![identity.public()]);
    let plain = write(&directory.join("plain"), EncryptionMode::Unencrypted, &[])?;
    let encrypted = write(&directory.join("sealed"), encryption, &[identity])?;
    assert_eq!(plain, encrypted);
    fs::write(directory.join("records.txt"), plain)?;
    let erased = directory.join("erased");
    write(&erased, EncryptionMode::Unencrypted, &[])?;
    let archive = Archive::open(Store::directory(&erased)?)?;
    forget(&archive, &all_of("/registry/pods/1"), &|| Moment(1_790_000_500_000))?;
    fs::write(directory.join("erased.txt"), told(&archive)?)?;
    Ok(())
}

fn write_continuous_backup(directory: &Path) -> Result<(), Failure> {
    let identities = Identity::parse_file(&fs::read_to_string(directory.join("identity.txt"))?)?;
    let archive_dir = directory.join("followed");
    fs::create_dir(&archive_dir)?;
    let encryption = EncryptionMode::Recipients(identities.iter().map(Identity::public).collect());
    let protection = Protection { encryption, signers: Vec::new() };
    let archive = Archive::init(Store::directory(&archive_dir)?, now(), &protection)?;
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
    archive.add_host_files(&sample_host_files(), now())?;
    fs::write(directory.join("followed.txt"), told_followed(&archive)?)?;
    Ok(())
}

fn sample_host_files() -> HostFilesBackup {
    let entry = |path: &str, mode, kind| {
        let path = format!("/etc/kubernetes{path}");
        FileEntry { path, mode, uid: 0, gid: 70_000, kind }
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

/// Writes one archive, and returns a listing of the data that it restores.
fn write(
    archive_dir: &Path,
    encryption: EncryptionMode,
    identities: &[Identity],
) -> Result<String, Failure> {
    fs::create_dir(archive_dir)?;
    let protection = Protection { encryption, signers: Vec::new() };
    let archive =
        Archive::init(Store::directory(archive_dir)?, Moment(1_790_000_000_000), &protection)?;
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
    // Change one record, so that this keyspace contradicts the archive.
    let newest = keyspace.records.values_mut().next_back().expect("the keyspace has records");
    newest.0 = "/registry/pods/4".to_owned();
    saved.push(keyspace);
    saved
}
