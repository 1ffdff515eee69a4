//! Single snapshots of a cluster that is rolled back: plain and encrypted, in a directory and in a
//! bucket.

use crate::harness::{bare, done, endpoints, failed};
use age::secrecy::ExposeSecret;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, Minio};
use serde_json::Value;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

/// A cluster, a scratch directory and a key pair.
struct Scene {
    cluster: Cluster,
    scratch: tempfile::TempDir,
    key: age::x25519::Identity,
    bucket: Option<Bucket>,
}

impl Scene {
    fn new(bucket: Option<Bucket>) -> Self {
        let cluster = Cluster::start(Version::LATEST, Members(1));
        let (scratch, key) = (tempfile::tempdir().unwrap(), age::x25519::Identity::generate());
        let file = scratch.path().join("identity");
        fs::write(&file, key.to_string().expose_secret()).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        Self { cluster, scratch, key, bucket }
    }

    fn path(&self, name: &str) -> String {
        self.scratch.path().join(name).display().to_string()
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = bare();
        command.args(words).env("NO_PROXY", "*").env("REKINDLE_IDENTITY", "/nonexistent");
        if let Some(bucket) = self.bucket.as_ref().filter(|_| words[1].contains("://")) {
            command.envs(bucket.variables.iter().map(|(name, value)| (name, value)));
            command.args(["--endpoint-url", &bucket.endpoint_url]);
        }
        command
    }

    fn json(&self, words: &[&str], flags: &[String]) -> Value {
        serde_json::from_str(&done(self.command(words).args(flags).arg("-w=json"))).unwrap()
    }

    fn save(&self, target: &str, flags: &[String]) -> Value {
        let words = [
            "save",
            target,
            "--spool",
            &self.path("spool"),
            "--endpoints",
            &endpoints(&self.cluster),
        ];
        self.json(&words, flags)
    }

    /// The revision of a snapshot whose checksum is valid.
    fn revision(&self, snapshot: &str, flags: &[String]) -> Value {
        let words = ["status", snapshot, "--verify-hash", "--spool", &self.path("spool")];
        self.json(&words, flags)["revision"].clone()
    }

    /// Prunes, and returns the days in the names that are kept, oldest first.
    fn prune(&self, folder: &str, rules: &[&str]) -> Vec<u32> {
        let pattern = format!("{folder}/s-%Y%m%d.db");
        let plan = self.json(&[&["prune-snapshots", &pattern, "--yes"], rules].concat(), &[]);
        let kept = plan["snapshots"].as_array().unwrap().iter().filter(|it| it["stays"] == true);
        kept.rev().map(|it| it["time"].as_str().unwrap()[8..10].parse().unwrap()).collect()
    }

    fn recipient(&self) -> Vec<String> {
        vec![format!("--recipient={}", self.key.to_public())]
    }

    fn identity(&self) -> Vec<String> {
        vec![format!("--identity={}", self.path("identity"))]
    }

    /// Writes the keys `k0`, `k1` and so on, one revision each.
    fn put(&self, count: usize, value: &str) {
        for number in 0..count {
            self.cluster.etcdctl(["put", &format!("k{number}"), value]);
        }
    }

    /// Restarts etcd after `change` was applied to its data directory.
    fn restart(&self, change: impl FnOnce(&Path)) {
        let member = self.cluster.member(0);
        member.stop();
        change(member.data_dir());
        member.start();
    }

    fn restart_empty(&self) {
        self.restart(|data| fs::remove_dir_all(data).unwrap());
    }
}

fn day(folder: &str, day: u32) -> String {
    format!("{folder}/s-202001{day:02}.db")
}

fn files_below(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_below(&entry.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

#[test]
fn an_encrypted_snapshot_is_a_standard_age_file_that_restores() {
    let scene = Scene::new(None);
    scene.put(2, "secret-value");
    let file = scene.path("backup/snapshot.db");
    // The second save replaces the first.
    scene.save(&file, &scene.recipient());
    let saved = scene.save(&file, &scene.recipient());
    let bytes = fs::read(&file).unwrap();
    assert_eq!((&saved["encrypted"], &saved["fileSize"]), (&true.into(), &bytes.len().into()));
    assert!(!bytes.windows(12).any(|window| window == b"secret-value"));
    assert_eq!(files_below(Path::new(&scene.path("backup"))), [Path::new(&file)]);
    let spooled = files_below(Path::new(&scene.path("spool")));
    assert!(spooled.iter().all(|path| path.ends_with("mounts")), "{spooled:?}");

    let (mut plain, key) = (Vec::new(), &scene.key as &dyn age::Identity);
    let reader = age::Decryptor::new(&bytes[..]).unwrap().decrypt([key].into_iter());
    reader.unwrap().read_to_end(&mut plain).unwrap();
    fs::write(scene.path("plain.db"), plain).unwrap();
    assert_eq!(scene.revision(&scene.path("plain.db"), &[]), 3);

    scene.json(
        &["diff", &scene.path("plain.db"), &file, "--spool", &scene.path("spool")],
        &scene.identity(),
    );

    // An empty list of keys must not mean "no encryption".
    fs::write(scene.path("keys"), "# none yet\n").unwrap();
    let words = ["save", &scene.path("other.db"), "--recipients-file", &scene.path("keys")];
    failed(2, scene.command(&words).arg(format!("--endpoints={}", endpoints(&scene.cluster))));

    scene.restart(|data| {
        fs::remove_dir_all(data).unwrap();
        let (name, peer) = (scene.cluster.member(0).name(), scene.cluster.member(0).peer_url());
        let mut restore = scene.command(&["restore", &file, "--spool", &scene.path("spool")]);
        restore.args(scene.identity()).arg("--data-dir").arg(data).args(["--name", name]);
        restore.arg(format!("--initial-cluster={name}={peer}"));
        done(restore.args(["--initial-advertise-peer-urls", peer]));
    });
    assert_eq!(scene.cluster.etcdctl(["get", "k1", "--print-value-only"]).trim(), "secret-value");
    scene.put(1, "after");
}

#[test]
fn every_rule_keeps_the_last_snapshot_from_before_an_empty_restart() {
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    let scene = Scene::new(Some(bucket.clone()));
    let (plain, encrypted) = (Vec::new(), scene.recipient());
    let folders = [
        (scene.path("plain"), &plain),
        (scene.path("encrypted"), &encrypted),
        (bucket.url("plain"), &plain),
        (bucket.url("encrypted"), &encrypted),
    ];
    // Literal names: as with the snapshots of etcdctl or of an older version, nothing is marked at save time.
    let save =
        |number| folders.iter().for_each(|(to, flags)| _ = scene.save(&day(to, number), flags));
    let check = |rules: &[&str], want: &[u32]| {
        folders
            .iter()
            .for_each(|(to, _)| assert_eq!(scene.prune(to, rules), want, "{to} {rules:?}"));
    };
    scene.put(2, "old");
    save(1);
    scene.put(2, "old");
    save(2);
    check(&["--ttl=60", "--dry-run"], &[2]);
    // The same keys in the same order, and the revision has passed the old one before the next snapshot.
    scene.restart_empty();
    scene.put(2, "new");
    scene.put(4, "new");
    save(3);
    save(4);
    for rule in ["--keep-last=1", "--max-backups=1", "--keep-monthly=1", "--keep-within=1h"] {
        check(&[rule, "--dry-run"], &[2, 4]);
    }
    check(&["--ttl=60", "--dry-run", "--allow-history-loss"], &[4]);
    check(&["--keep-last=3"], &[2, 3, 4]);
    check(&["--ttl=60"], &[2, 4]);
    assert_eq!(scene.revision(&day(&folders[3].0, 2), &scene.identity()), 5);

    // After a week that snapshot is deleted, because the cluster has passed its revision. Day 4 is
    // ahead of the empty cluster, and is kept.
    let folder = &folders[0].0;
    scene.restart_empty();
    scene.save(&day(folder, 5), &[]);
    assert_eq!(scene.prune(folder, &["--ttl=60"]), [2, 4, 5]);
    for number in [2, 4] {
        let marker = File::open(format!("{folder}/.s-2020010{number}.db.keep")).unwrap();
        marker.set_modified(SystemTime::now() - Duration::from_secs(8 * 86_400)).unwrap();
    }
    assert_eq!(scene.prune(folder, &["--ttl=60"]), [4, 5]);
    assert_eq!(files_below(Path::new(folder)).len(), 3, "two snapshots and one marker");
    fs::write(day(folder, 6), "not a snapshot").unwrap();
    assert_eq!(scene.prune(folder, &["--ttl=60"]), [4, 5, 6]);
}

#[test]
fn a_prune_keeps_the_last_compressed_snapshot_before_the_cluster_went_back() {
    let scene = Scene::new(None);
    let folder = scene.path("compressed");
    let save = |number| {
        let file = day(&folder, number);
        scene.put(2, "value");
        scene.save(&file, &[]);
        done(Command::new("sh").args(["-c", r#"gzip "$0" && mv "$0.gz" "$0""#, &file]));
    };
    (1..=2).for_each(save);
    scene.restart_empty();
    save(3);
    assert_eq!(scene.prune(&folder, &["--keep-last=1"]), [2, 3]);
}

#[test]
fn a_fixed_name_keeps_its_copy_from_before_the_cluster_went_back() {
    let minio = Minio::start();
    let bucket = minio.bucket("bucket");
    let scene = Scene::new(Some(bucket.clone()));
    let (plain, encrypted, identity) = (Vec::new(), scene.recipient(), scene.identity());
    // The flags of the saves before, of those after, and of reading the copy.
    let targets = [
        (scene.path("plain.db"), &plain, &plain, &plain),
        (scene.path("encrypted.db"), &encrypted, &encrypted, &identity),
        (bucket.url("plain.db"), &plain, &plain, &plain),
        (bucket.url("encrypted.db"), &encrypted, &encrypted, &identity),
        (bucket.url("upgraded.db"), &plain, &encrypted, &identity),
        (bucket.url("dated/s-%Y%m%dT%H%M%S%f.db"), &encrypted, &encrypted, &identity),
    ];
    scene.put(3, "old");
    targets.iter().for_each(|(to, before, ..)| _ = scene.save(to, before));
    scene.save(&scene.path("given-up.db"), &[]);
    scene.restart_empty();
    for (to, _, after, reading) in &targets {
        let saved = scene.save(to, after);
        assert_eq!(scene.revision(saved["previousKept"].as_str().unwrap(), reading), 4, "{to}");
        // As in etcdutl, the revision of an empty database is 0.
        assert_eq!(scene.revision(saved["file"].as_str().unwrap(), reading), 0, "{to}");
        let next = scene.save(to, after);
        assert_eq!(next["previousKept"], Value::Null, "{to}");
        // Advice names the kept snapshot, however many have followed it.
        for output in [&saved, &next] {
            assert_eq!(output["recommendedFile"], saved["previousKept"], "{to}");
        }
    }
    let saved = scene.save(&scene.path("given-up.db"), &["--allow-history-loss".to_owned()]);
    assert_eq!(saved["previousKept"], Value::Null);
}

/// More versions than are sampled lie on each side of the lost writes.
#[test]
fn a_disk_rollback_is_noticed_and_normal_operation_is_not() {
    let scene = Scene::new(None);
    let (file, disk) = (scene.path("snapshot.db"), scene.path("disk"));
    let went_back = || !scene.save(&file, &scene.recipient())["previousKept"].is_null();
    let copy = |from: &Path, to: &Path| {
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    };
    scene.put(5, "first");
    assert!(!went_back());
    scene.put(55, "second");
    scene.cluster.etcdctl(["del", "k1"]);
    scene.cluster.etcdctl(["compact", "--physical", "62"]);
    scene.cluster.etcdctl(["defrag"]);
    assert!(!went_back());
    scene.restart(|data| copy(data, Path::new(&disk)));
    scene.put(2, "lost");
    assert!(!went_back());
    scene.restart(|data| {
        fs::remove_dir_all(data).unwrap();
        copy(Path::new(&disk), data);
    });
    scene.put(20, "other");
    assert!(went_back());
}
