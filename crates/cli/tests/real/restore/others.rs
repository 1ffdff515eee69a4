//! Tests direct restores and imports of other tools' backups.

use crate::harness::{done, failed, rekindle};
use crate::restore::booted::{self, KvHash, hashes};
use crate::restore::command::{KEEP_REVISION, restore_alone};
use crate::restore::sources::{revision_of, transaction};
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

/// The base time of the generated changes, in seconds since the Unix epoch.
const BEGAN: i64 = 1_790_000_000;

/// A backup in etcdbrctl's format: a full snapshot and three overlapping delta snapshots.
pub struct Druid {
    directory: tempfile::TempDir,
    hashes: BTreeMap<i64, KvHash>,
    /// The revision in the full snapshot's name. etcdbrctl reads it before streaming, so the
    /// snapshot itself is newer.
    named: i64,
    last: i64,
}

impl Druid {
    pub fn of(version: Version) -> Self {
        let cluster = Cluster::with(version).start();
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("v2")).unwrap();
        work(&cluster, 4);
        let full = revision_of(&cluster.etcdctl_json(["put", "before", "the snapshot"]));
        let snapshot = directory.path().join("snapshot.db");
        cluster.etcdctl(["snapshot", "save", snapshot.to_str().unwrap()]);
        let mut known = BTreeMap::new();
        for _ in 0..6 {
            let revision = work(&cluster, 1);
            let [hash] = hashes(&cluster, revision)[..] else { panic!("it has one member") };
            known.insert(revision, hash);
        }
        let last = *known.last_key_value().unwrap().0;
        let named = full - 2;
        let this = Self { directory, hashes: known, named, last };
        let name = format!("Full-00000000-{named:08}-{BEGAN}.gz");
        this.put(&name, &gzip(&fs::read(&snapshot).unwrap()));
        fs::remove_file(snapshot).unwrap();
        let events = events(&cluster, named + 1, last);
        let third = (last - full) / 3;
        // The second delta snapshot overlaps the first.
        this.changes(&events, named + 1, full + third, "", <[u8]>::to_vec);
        this.changes(&events, full + third - 1, full + 2 * third, ".gz", gzip);
        this.changes(&events, full + 2 * third + 1, last, ".zlib", |bytes| {
            let mut packer = ZlibEncoder::new(Vec::new(), Compression::fast());
            packer.write_all(bytes).unwrap();
            packer.finish().unwrap()
        });
        this
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    fn put(&self, name: &str, bytes: &[u8]) {
        fs::write(self.path().join("v2").join(name), bytes).unwrap();
    }

    /// Writes a delta snapshot with the changes from revision `from` to revision `to`.
    fn changes(&self, all: &[Value], from: i64, to: i64, end: &str, pack: fn(&[u8]) -> Vec<u8>) {
        let revision = |event: &Value| event["kv"]["mod_revision"].as_i64().unwrap();
        let within = all.iter().filter(|event| (from..=to).contains(&revision(event)));
        let noted = within.map(|event| {
            let at = jiff::Timestamp::from_second(BEGAN + revision(event)).unwrap();
            json!({ "etcdEvent": event, "time": at.to_string() })
        });
        let mut bytes = serde_json::to_vec(&noted.collect::<Vec<_>>()).unwrap();
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        self.put(&format!("Incr-{from:08}-{to:08}-{}{end}", BEGAN + to), &pack(&bytes));
    }

    /// The path of the delta snapshot at index `place`, in revision order.
    fn object(&self, place: usize) -> PathBuf {
        let entries = fs::read_dir(self.path().join("v2")).unwrap().map(|it| it.unwrap().path());
        let mut deltas: Vec<_> =
            entries.filter(|it| it.to_str().unwrap().contains("Incr")).collect();
        deltas.sort();
        deltas.swap_remove(place)
    }
}

/// Writes puts, deletes, transactions and a lease. Returns the last revision.
fn work(cluster: &Cluster, rounds: usize) -> i64 {
    let granted = cluster.etcdctl(["lease", "grant", "600"]);
    let lease = format!("--lease={}", granted.split(' ').nth(1).unwrap());
    for round in 0..rounds {
        transaction(cluster, &format!("put a {round}\ndel gone\nput z \"{round}\"\n"));
        cluster.etcdctl(["put", "gone", "soon"]);
        cluster.etcdctl(["put", "leased", "alive", &lease]);
    }
    revision_of(&cluster.etcdctl_json(["del", "gone"]))
}

/// Watches the whole keyspace, and returns the events in Go's JSON encoding, as etcdbrctl stores
/// them.
fn events(cluster: &Cluster, from: i64, to: i64) -> Vec<Value> {
    let mut watch = cluster.etcdctl_command();
    watch.args(["watch", "--prefix", "", &format!("--rev={from}"), "-w", "json"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut found: Vec<Value> = Vec::new();
    for line in BufReader::new(watch.stdout.take().unwrap()).lines() {
        let told: Value = serde_json::from_str(&line.unwrap()).unwrap();
        found.extend(told["Events"].as_array().into_iter().flatten().cloned());
        if found.last().is_some_and(|event| event["kv"]["mod_revision"] == to) {
            break;
        }
    }
    watch.kill().unwrap();
    watch.wait().unwrap();
    found
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packer = GzEncoder::new(Vec::new(), Compression::fast());
    packer.write_all(bytes).unwrap();
    packer.finish().unwrap()
}

fn hash_of(args: &[&str]) -> KvHash {
    let told = done([&["hashkv", "-w=json"], args].concat());
    let told: Value = serde_json::from_str(&told).unwrap();
    let number = |field: &str| told[field].as_i64().unwrap();
    let hash = number("hash").unsigned_abs();
    KvHash { hash, compact_revision: number("compactRevision") }
}

#[test]
fn restores_etcdbrctl_backup_directly() {
    for version in [Version::V3_4, Version::V3_5] {
        let druid = Druid::of(version);
        for to in [None, druid.hashes.keys().nth(2).copied()] {
            let flag = to.map(|to| format!("--to-revision={to}"));
            let sites = Sites::new(Members(1));
            let flags: Vec<_> = flag.iter().map(String::as_str).chain([KEEP_REVISION]).collect();
            let output = rekindle(restore_alone(druid.path(), &sites, &flags)).output().unwrap();
            let told = String::from_utf8(output.stderr).unwrap();
            assert!(output.status.success(), "{version}: {told}");
            // The changes refer to leases, but do not record their TTLs.
            assert!(told.contains("do not record the TTL"), "{version}: {told}");
            let revision = to.unwrap_or(druid.last);
            booted::check_databases(version, &sites, revision);
            let cluster = Cluster::with(version).on(sites).start();
            assert_eq!(hashes(&cluster, revision), [druid.hashes[&revision]], "{version}");
        }
    }
}

#[test]
fn imports_etcdbrctl_backup_as_timeline() {
    let druid = Druid::of(Version::V3_5);
    let archive = druid.path().join("archive");
    let (from, archive) = (druid.path().to_str().unwrap(), archive.to_str().unwrap());
    done(["archive", "init", "--unencrypted", archive]);
    let plan = rekindle(["archive", "import", from, archive, "--dry-run"]).output().unwrap();
    let plan = String::from_utf8(plan.stderr).unwrap();
    assert!(plan.contains(&format!("full snapshot at revision {}", druid.named)), "{plan}");
    failed(6, ["hashkv", &format!("{archive}@latest")]);
    // A later or repeated import resumes after what the archive already has.
    let (third, hidden) = (druid.object(2), druid.path().join("hidden"));
    fs::rename(&third, &hidden).unwrap();
    done(["archive", "import", from, archive]);
    failed(6, ["hashkv", &format!("{archive}@{}", druid.last)]);
    fs::rename(&hidden, &third).unwrap();
    done(["archive", "import", from, archive]);
    for (revision, hash) in &druid.hashes {
        assert_eq!(hash_of(&[&format!("{archive}@{revision}")]), *hash, "{revision}");
    }
    // Times resolve by the timestamps that etcdbrctl recorded.
    let at = jiff::Timestamp::from_second(BEGAN + druid.last - 1).unwrap();
    let told = done(["status", &format!("{archive}@{at}")]);
    assert!(told.contains(&(druid.last - 1).to_string()), "{told}");
    // Importing again adds no duplicates.
    let before = fs::read_dir(Path::new(archive)).unwrap().count();
    let told = done(["archive", "import", from, archive]);
    assert!(told.contains("already contains all these backups"), "{told}");
    assert_eq!(fs::read_dir(Path::new(archive)).unwrap().count(), before);
    done(["archive", "verify", archive, "--level", "read"]);
}

/// Errors name the missing or corrupt snapshot, and the data before it stays restorable.
#[test]
fn detects_incomplete_etcdbrctl_backup() {
    let druid = Druid::of(Version::V3_5);
    let from = druid.path().to_str().unwrap();
    let second = druid.object(1);
    let good = fs::read(&second).unwrap();
    fs::write(&second, &good[..good.len() / 2]).unwrap();
    let told = failed(3, ["hashkv", from]);
    assert!(told.contains(second.file_name().unwrap().to_str().unwrap()), "{told}");
    // Earlier revisions can still be imported. A point before the first snapshot is reported as
    // such.
    let archive = druid.path().join("archive");
    let archive = archive.to_str().unwrap();
    done(["archive", "init", "--unencrypted", archive]);
    let until = druid.object(0).to_str().unwrap().split('-').nth(2).unwrap().to_owned();
    failed(3, ["archive", "import", from, archive]);
    done(["archive", "import", from, archive, "--to-revision", &until]);
    let sites = Sites::new(Members(1));
    for (to, want) in [
        ("--to-revision=1", format!("The oldest full snapshot is at revision {}", druid.named)),
        ("--to-time=2020-01-01T00:00:00Z", "the oldest full snapshot is from".to_owned()),
    ] {
        let told = failed(6, restore_alone(druid.path(), &sites, &[to]));
        assert!(told.contains(&want), "{told}");
    }
    fs::remove_file(&second).unwrap();
    let spool = druid.path().join("spool");
    let output = rekindle(["status", from, "--spool", spool.to_str().unwrap()]).output().unwrap();
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && told.contains("cannot be restored"), "{told}");
    assert_eq!(fs::read_dir(spool).unwrap().count(), 0, "nothing is left there");
    let to = format!("--to-revision={}", druid.last);
    let told = failed(6, restore_alone(druid.path(), &sites, &[&to]));
    assert!(told.contains("cannot restore revision"), "{told}");

    // The revisions after the hole are an omission, unless the user selects a point before it.
    let export = druid.path().join("export.db");
    let check = || {
        failed(4, restore_alone(druid.path(), &sites, &[]));
        failed(4, restore_alone(druid.path(), &sites, &["--to-time=2026-09-23T00:00:00Z"]));
        failed(4, ["archive", "export", from, export.to_str().unwrap()]);
        failed(4, ["archive", "import", from, archive]);
        for consent in ["--accept-loss", &format!("--to-revision={until}")] {
            done(restore_alone(druid.path(), &sites, &["--dry-run", consent]));
        }
    };
    let last = druid.object(1);
    check();
    // So are those in a file with an unknown compression.
    fs::rename(&last, last.with_extension("lz4")).unwrap();
    check();
}

/// Saves two snapshots, and returns their bytes. The key `k` has the values `old` and `new`.
fn old_and_new_snapshot() -> [Vec<u8>; 2] {
    let (cluster, directory) =
        (Cluster::start(Version::LATEST, Members(1)), tempfile::tempdir().unwrap());
    ["old", "new"].map(|value| {
        let path = directory.path().join(value);
        cluster.etcdctl(["put", "k", value]);
        cluster.etcdctl(["snapshot", "save", path.to_str().unwrap()]);
        fs::read(path).unwrap()
    })
}

/// A bundle or a backup folder never yields an older state than one of its files has.
#[test]
fn a_newer_snapshot_is_used_or_refused_and_never_skipped() {
    let [old, new] = old_and_new_snapshot();
    let bare = |snapshot: &[u8]| snapshot[..snapshot.len() - 32].to_vec();
    let sealed = b"age-encryption.org/v1\n-> X25519 ".to_vec();
    let first = "snapshot_2026-01-01_000000.db";
    // The files, whether they are in a tar, and the revision of the export unless it is refused.
    for (files, is_tar, revision) in [
        (vec![("a.db", old.clone()), ("b.db.gz", gzip(&new))], true, None),
        (
            vec![("a.db", bare(&old)), ("b.db.gz", gzip(&new)), ("log.gz", gzip(b"text"))],
            true,
            Some(3),
        ),
        (vec![("a.db", old.clone()), ("b.db.age", sealed)], true, None),
        (vec![("a.db", old.clone()), ("db", bare(&new))], true, None),
        (vec![("a.db", new.clone()), ("db", bare(&old))], true, Some(3)),
        (
            vec![(first, old.clone()), ("snapshot_2026-01-02_000000.db.gz", gzip(&new))],
            false,
            Some(3),
        ),
        (vec![(first, old.clone()), ("manual-2026-01-02.db", new.clone())], false, None),
        (vec![(first, old.clone()), ("notes-2026-01-02.txt", b"text".to_vec())], false, Some(2)),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
        fs::create_dir(path("folder")).unwrap();
        for (name, bytes) in &files {
            fs::write(path(&format!("folder/{name}")), bytes).unwrap();
        }
        let mut tar = std::process::Command::new("tar");
        tar.args(["-cf", &path("bundle.tar"), "-C", &path("folder")]);
        assert!(tar.args(files.iter().map(|(name, _)| name)).status().unwrap().success());
        let (source, export) =
            (path(if is_tar { "bundle.tar" } else { "folder" }), path("export.db"));
        let Some(revision) = revision else {
            failed(4, ["archive", "export", &source, &export]);
            let chosen = format!("{source}{}{}", if is_tar { "#" } else { "/" }, files[0].0);
            done(["archive", "export", &chosen, &export]);
            continue;
        };
        done(["archive", "export", &source, &export, "--bump-revision=0"]);
        let status: Value = serde_json::from_str(&done(["status", &export, "-w=json"])).unwrap();
        assert_eq!(status["revision"], revision, "{:?}", files[1].0);
    }
}

/// k3s zips its snapshots, others compress them.
#[test]
fn restores_packed_snapshots_directly() {
    let source = crate::restore::sources::Source::of(Version::LATEST);
    let directory = tempfile::tempdir().unwrap();
    let plain = source.write(directory.path());
    let packed = directory.path().join("snapshot.db.gz");
    fs::write(&packed, gzip(&fs::read(&plain).unwrap())).unwrap();
    assert_eq!(hash_of(&[packed.to_str().unwrap()]), source.hash);
    fs::write(&packed, &gzip(&fs::read(&plain).unwrap())[..1000]).unwrap();
    let told = failed(3, ["hashkv", packed.to_str().unwrap()]);
    assert!(told.contains("unpacking"), "{told}");
}

/// Each snapshot in a cron job's directory becomes a restore point, and unusable files are
/// reported.
#[test]
fn snapshots_of_a_cron_job_become_restore_points() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join("old").join(name);
    let (from, archive) = (path(""), directory.path().join("archive"));
    fs::create_dir(&from).unwrap();
    let (from, archive) = (from.to_str().unwrap(), archive.to_str().unwrap());
    let mut known = BTreeMap::new();
    for number in 0..3 {
        let revision = work(&cluster, 2);
        let plain = path(&format!("etcd-{number}.db"));
        cluster.etcdctl(["snapshot", "save", plain.to_str().unwrap()]);
        let [hash] = hashes(&cluster, revision)[..] else { panic!("it has one member") };
        known.insert(revision, hash);
        if number == 1 {
            fs::write(path("etcd-1.db.gz"), gzip(&fs::read(&plain).unwrap())).unwrap();
            fs::remove_file(plain).unwrap();
        }
    }
    fs::write(path("etcd-0.db.sha256"), "digest").unwrap();
    done(["archive", "init", "--unencrypted", archive]);
    let plan = rekindle(["archive", "import", from, archive, "--dry-run"]).output().unwrap();
    assert!(String::from_utf8(plan.stderr).unwrap().contains("3 snapshots"));
    let told = done(["archive", "import", from, archive]);
    assert!(told.contains("3 restore points (3 new)"), "{told}");
    for (revision, hash) in &known {
        assert_eq!(hash_of(&[&format!("{archive}@{revision}")]), *hash, "{revision}");
    }
    done(["archive", "verify", archive, "--level", "proven"]);
    // Import again, with a truncated snapshot and one that is older than the archive's data.
    let whole = fs::read(path("etcd-2.db")).unwrap();
    fs::write(path("etcd-3.db"), &whole[..whole.len() / 2]).unwrap();
    fs::copy(path("etcd-0.db"), path("etcd-4.db")).unwrap();
    let output = rekindle(["archive", "import", from, archive]).output().unwrap();
    let told = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(3), "{told}");
    assert!(told.contains("3 restore points (0 new)"), "{told}");
    assert!(told.contains("skipped") && told.contains("etcd-3.db: "), "{told}");
    assert!(told.contains("etcd-4.db: ") && told.contains("an older backup"), "{told}");
}

/// An OpenShift backup has two files: the snapshot, and a tar file with the static pod resources.
#[test]
fn imports_openshift_snapshot_and_resources() {
    let source = crate::restore::sources::Source::of(Version::LATEST);
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let from = path("backup");
    fs::create_dir(&from).unwrap();
    let snapshot = source.write(Path::new(&from));
    fs::rename(snapshot, path("backup/snapshot_2026-12-01_100000.db")).unwrap();
    let pods = path("static-pod-resources");
    fs::create_dir(&pods).unwrap();
    fs::write(format!("{pods}/etcd-pod.yaml"), "kind: Pod").unwrap();
    let packed = path("backup/static_kuberesources_2026-12-01_100000.tar.gz");
    let tar = ["-czf", &packed, "-C", directory.path().to_str().unwrap(), "static-pod-resources"];
    assert!(std::process::Command::new("tar").args(tar).status().unwrap().success());
    let (archive, identity) = (path("archive"), path("identity"));
    done(["archive", "init", &archive, "--generate-keys", &identity]);
    for _ in 0..2 {
        let told = done(["archive", "import", &from, &archive]);
        assert!(told.contains("--host openshift"), "{told}");
    }
    done(["archive", "init", &path("plain"), "--unencrypted"]);
    failed(3, ["archive", "import", &from, &path("plain")]);
    let to = path("back");
    fs::create_dir(&to).unwrap();
    let identity = format!("--identity={identity}");
    done(["restore-files", &archive, "--host=openshift", "--to", &to, &identity]);
    let back = format!("{to}/etc/kubernetes/static-pod-resources/etcd-pod.yaml");
    assert_eq!(fs::read_to_string(back).unwrap(), "kind: Pod");
    let at = format!("{archive}@{}", source.revision);
    assert_eq!(hash_of(&[&at, &identity]), source.hash);

    // A time does not select older files in place of corrupt ones.
    let spool = format!("--spool={}", path("spool"));
    done(["save-files", &archive, &pods, "--host=openshift", &spool]);
    let saved = fs::read_dir(path("archive/host/openshift")).unwrap().map(|it| it.unwrap().path());
    let newest = saved.max().unwrap();
    fs::remove_file(&newest).unwrap();
    fs::write(newest, "corrupt").unwrap();
    failed(3, ["restore-files", &archive, "--host=openshift", "--list", "--to-time=0s", &identity]);
}

/// talos-backup compresses snapshots and encrypts them with age.
#[test]
fn decrypts_age_encrypted_snapshots() {
    let source = crate::restore::sources::Source::of(Version::LATEST);
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let key = age::x25519::Identity::generate();
    let plain = fs::read(source.write(directory.path())).unwrap();
    fs::create_dir(path("old")).unwrap();
    let sealed = path("old/one.snap.gz.age");
    let to = key.to_public();
    let encryptor = age::Encryptor::with_recipients(std::iter::once(&to as _)).unwrap();
    let mut out = encryptor.wrap_output(fs::File::create(&sealed).unwrap()).unwrap();
    out.write_all(&gzip(&plain)).unwrap();
    out.finish().unwrap();
    let told = failed(2, ["hashkv", &sealed]);
    assert!(told.contains("no private key was given"), "{told}");
    let write_key = |name: &str, key: &age::x25519::Identity| {
        use age::secrecy::ExposeSecret;
        use std::os::unix::fs::PermissionsExt;
        fs::write(path(name), key.to_string().expose_secret()).unwrap();
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o600)).unwrap();
        format!("--identity={}", path(name))
    };
    let (own, other) =
        (write_key("own", &key), write_key("other", &age::x25519::Identity::generate()));
    assert_eq!(hash_of(&[&sealed, &own]), source.hash);
    let told = failed(3, ["hashkv", &sealed, &other]);
    assert!(told.contains("none of the private keys"), "{told}");
    let archive = path("archive");
    done(["archive", "init", "--unencrypted", &archive]);
    // --identity overrides the unrelated key in the environment.
    let mut import = rekindle(["archive", "import", &path("old"), &archive, &own]);
    let imported = import.env("REKINDLE_IDENTITY", path("other")).output().unwrap();
    assert!(imported.status.success(), "{}", String::from_utf8_lossy(&imported.stdout));
    assert_eq!(hash_of(&[&format!("{archive}@{}", source.revision)]), source.hash);
}

/// Each host imports the backups separately, and all must compute the same cluster ID.
#[test]
fn hosts_that_restore_the_same_backups_make_one_cluster() {
    let druid = Druid::of(Version::LATEST);
    let from = druid.path().display().to_string();
    let cluster = |name: &str| {
        let initial = "--initial-cluster=m1=http://127.0.0.1:11,m2=http://127.0.0.1:12";
        let data = format!("--data-dir={from}/{name}");
        let plan = done(["restore", &from, "--dry-run", "--name", name, initial, &data]);
        let told = plan
            .lines()
            .find(|line| line.contains("is the new cluster ID"))
            .map(str::trim)
            .unwrap();
        told.to_owned()
    };
    assert_eq!(cluster("m1"), cluster("m2"));
}
