//! Restarts of `capture` with an empty spool, as in a container without a volume.

use crate::capture::harness::{Place, hash, put, revision_of};
use crate::harness::rekindle;
use crate::restore::command::KEEP_REVISION;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

/// A cluster and its encrypted archive. Only the commands that read have the private key.
struct Scene {
    cluster: Cluster,
    place: Place,
    identity: PathBuf,
    runs: Cell<usize>,
}

impl Scene {
    /// Runs a command in the directory of `archive`.
    fn run(&self, line: &str) -> Output {
        let mut command = rekindle(line.split(' '));
        command.env("REKINDLE_IDENTITY", &self.identity).current_dir(self.place.path());
        command.output().unwrap()
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} -w=json"));
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Runs `capture` with an empty spool during `write`, which returns its last revision, if any.
    /// Returns whether capture reported a restore.
    fn capture(&self, write: impl FnOnce() -> Option<i64>) -> bool {
        let spool = format!("spool-{}", self.runs.replace(self.runs.get() + 1));
        let mut capturing = self.place.capture(&self.cluster, &spool, &[]);
        capturing.wait_for("saved base backup");
        if let Some(revision) = write() {
            self.place.wait_until_it_has(revision);
        }
        capturing.stop().iter().any(|line| line.contains("was restored"))
    }

    /// The revisions of a key's versions, each with whether its time is known.
    fn versions(&self, key: &str) -> Vec<(i64, bool)> {
        let history = self.json(&format!("history archive {key}"));
        let version = |it: &Value| (it["revision"].as_i64().unwrap(), it["timeIs"] != "notAfter");
        history["versions"].as_array().unwrap().iter().map(version).collect()
    }

    /// The number of different values of `key` among the listed base backups.
    fn distinct(&self, key: &str) -> usize {
        let listed = self.json("archive list archive");
        let points = listed["restorePoints"].as_array().unwrap().iter();
        points.map(|point| point[key].as_str().unwrap()).collect::<BTreeSet<_>>().len()
    }

    /// Restores a point, and returns the HashKV of the restored database.
    #[track_caller]
    fn restored_hash(&self, flag: &str) -> u64 {
        let target = format!("restored-{}", self.runs.replace(self.runs.get() + 1));
        let output = self.run(&format!(
            "restore archive {flag} --data-dir {target} --spool restore {KEEP_REVISION}"
        ));
        assert!(output.status.success(), "{flag}: {}", String::from_utf8_lossy(&output.stderr));
        self.json(&format!("hashkv {target}/member/snap/db"))["hash"].as_u64().unwrap()
    }
}

#[test]
fn restarts_with_empty_spools_leave_one_history() {
    let keys = tempfile::tempdir().unwrap();
    let identity = keys.path().join("identity");
    let place = Place::with(&["--generate-keys", identity.to_str().unwrap()]);
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let scene = Scene { cluster, place, identity, runs: Cell::new(0) };
    let (cluster, mut then) = (&scene.cluster, None);

    put(cluster, "key", "2");
    assert!(!scene.capture(|| {
        put(cluster, "gone", "3");
        cluster.etcdctl_json(["del", "gone"]);
        put(cluster, "key", "5");
        Some(5)
    }));
    // The first restart follows no writes, and the second follows two.
    assert!(!scene.capture(|| {
        scene.place.wait_until_it_has(put(cluster, "key", "6"));
        then = Some(jiff::Timestamp::now());
        Some(put(cluster, "other", "7"))
    }));
    put(cluster, "key", "8");
    put(cluster, "missed", "9");
    assert!(!scene.capture(|| Some(put(cluster, "key", "10"))));
    let hashes = [3, 6, 8].map(|revision| hash(cluster, revision).hash);
    // Before the third restart, etcd compacts revisions that were never archived.
    put(cluster, "other", "11");
    put(cluster, "other", "12");
    put(cluster, "other", "13");
    cluster.etcdctl(["compact", "--physical", "13"]);
    let member = cluster.member(0);
    let image = scene.place.path().join("image");
    member.stop();
    assert!(
        Command::new("cp").arg("-a").arg(member.data_dir()).arg(&image).status().unwrap().success()
    );
    member.start();
    assert!(!scene.capture(|| (14..=16).map(|_| put(cluster, "last", "old")).max()));

    let by_time = format!("--to-time {}", then.unwrap());
    let flags = ["--to-revision 3", &by_time, "--to-revision 8"];
    assert_eq!(flags.map(|flag| scene.restored_hash(flag)), hashes);
    check_inspection(&scene);
    scene.json("archive prune archive --keep-last 1 --pitr-window 0 --yes");
    let listed = scene.json("archive list archive");
    assert_eq!(listed["restorePoints"].as_array().unwrap().len(), 1, "{listed:#}");

    member.stop();
    fs::remove_dir_all(member.data_dir()).unwrap();
    fs::rename(&image, member.data_dir()).unwrap();
    member.start();
    assert_eq!(revision_of(&cluster.etcdctl_json(["get", "key"])), 13);
    (14..=17).for_each(|_| _ = put(cluster, "fork", "new"));
    scene.capture(|| None);
    check_rollback(&scene);
}

fn check_inspection(scene: &Scene) {
    assert!(scene.distinct("timeline") > 1);
    assert_eq!(scene.distinct("history"), 1);
    let gaps = scene.json("archive list archive")["gaps"].clone();
    assert_eq!(json!([gaps[0]["first"], gaps[0]["last"], gaps[1]]), json!([11, 12, null]));
    let text = String::from_utf8(scene.run("archive list archive").stdout).unwrap();
    assert!(text.contains(" to 10 (timeline") && !text.contains("TIMELINE"), "{text}");
    // Revisions 8 and 9 were written while capture was not running.
    assert!(text.contains(" no timestamp, and can be selected"), "{text}");
    let without_key = scene.place.listed();
    assert_eq!(
        (&without_key["gaps"], &without_key["log"][0]["history"]),
        (&gaps, &gaps[0]["history"])
    );

    assert_eq!(scene.versions("gone"), [(3, true), (4, true)]);
    assert_eq!(scene.versions("key"), [(2, false), (5, true), (6, true), (8, false), (10, true)]);
    assert_eq!(scene.json("history archive key")["gaps"], json!([{"first": 11, "last": 12}]));

    // Only a comparison from the change log leaves the earlier sizes unknown.
    let total = |line| {
        let total = &scene.json(line)["total"];
        json!([total["added"], total["removed"], total["changed"], total["bytesBefore"].is_null()])
    };
    assert_eq!(total("diff archive@3 archive@10"), json!([2, 1, 1, true]));
    assert_eq!(total("diff archive@10 archive"), json!([1, 0, 1, false]));
}

/// Revisions 14 to 16 were written twice.
fn check_rollback(scene: &Scene) {
    assert_eq!(scene.distinct("history"), 2);
    let restore = scene.run("restore archive --to-revision 15 --data-dir forked --dry-run");
    assert_eq!(restore.status.code(), Some(4));
    let missing = scene.run("history archive last");
    assert_eq!(missing.status.code(), Some(6));
    let stderr = String::from_utf8(missing.stderr).unwrap();
    let advised = stderr.split('`').find_map(|part| part.strip_prefix("rekindle ")).unwrap();
    assert_eq!(scene.json(advised)["versions"].as_array().unwrap().len(), 3, "{advised}");
}
