//! An archive in a locked bucket survives the deletion and overwriting of all its objects.
//! `cargo xtask stores` also runs this test against SeaweedFS and Ceph.

use crate::harness::{Background, done, failed, wait_until_found};
use crate::restore::command::KEEP_REVISION;
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use crate::stores::main_job::choose_a_second;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, S3Server};
use serde_json::Value;
use std::process::{Command, Stdio};

const ARCHIVE: &str = "s3://locked/etcd";
const LOCK: &str = "--object-lock=1d";

struct Setup {
    server: S3Server,
    bucket: Bucket,
    cluster: Cluster,
    scratch: tempfile::TempDir,
}

impl Setup {
    fn start() -> Self {
        let server = S3Server::start();
        let bucket = server.locked_bucket("locked");
        let cluster = Cluster::start(Version::LATEST, Members(1));
        Self { server, bucket, cluster, scratch: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> String {
        self.scratch.path().join(name).display().to_string()
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = with_bucket(&self.bucket);
        command.args(words).arg(endpoint(&self.bucket));
        command
    }

    fn reader(&self, words: &[&str]) -> Command {
        let mut command = self.command(words);
        command.args(["--identity", &self.path("identity")]);
        command
    }

    fn writer(&self, words: &[&str]) -> Command {
        let mut command = self.command(words);
        command.args([LOCK, "--spool", &self.path("spool"), &endpoints_flag(&self.cluster)]);
        command
    }

    /// Creates a revision, and returns the cluster's HashKV when the archive has that revision.
    fn write(&self, revision: &str) -> Value {
        self.cluster.etcdctl(["put", "a", revision]);
        let point = format!("{ARCHIVE}@{revision}");
        wait_until_found(|| self.reader(&["hashkv", &point]));
        self.cluster.etcdctl_json(["endpoint", "hashkv"])[0]["HashKV"]["hash"].clone()
    }

    fn keys(&self) -> Vec<String> {
        let listing = self.server.signed_request("GET", "/locked?list-type=2", &[], "");
        let keys = listing.split("<Key>").skip(1).map(|rest| rest.split_once('<').unwrap().0);
        keys.map(str::to_owned).collect()
    }

    /// Deletes archive.json and every second object, and overwrites the others. Returns their
    /// number.
    fn destroy(&self) -> usize {
        let keys = self.keys();
        for (index, key) in keys.iter().enumerate() {
            let (method, body) = match index % 2 == 0 || key.ends_with("archive.json") {
                true => ("DELETE", ""),
                false => ("PUT", "overwritten"),
            };
            self.server.signed_request(method, &format!("/locked/{key}"), &[], body);
        }
        keys.len()
    }

    /// Restores into a new directory, and returns its HashKV.
    fn restore(&self, name: &str, words: &[&str]) -> Value {
        let mut restore = self.reader(&["restore", "--allow-live-peers", KEEP_REVISION]);
        restore.args(["--data-dir", &self.path(name), "--spool", &self.path("spool")]);
        done(restore.args(words));
        json(&mut self.command(&["hashkv", &self.path(name)]))["hash"].clone()
    }
}

fn json(command: &mut Command) -> Value {
    serde_json::from_str(&done(command.arg("-w=json"))).unwrap()
}

/// Giving up a loss works under object lock, and an undelete recovers the data afterwards.
#[test]
fn undelete_recovers_what_was_given_up() {
    let setup = Setup::start();
    let identity = setup.path("identity");
    let mut init = setup.command(&["archive", "init", ARCHIVE, LOCK, "--generate-keys", &identity]);
    done(init.args(setup.server.ignores_conditions_if_versioned().then_some("--single-writer")));
    setup.cluster.etcdctl(["put", "a", "2"]);
    done(setup.writer(&["save", ARCHIVE, "--name=first"]));
    for pack in setup.keys().iter().filter(|key| key.ends_with(".pack")) {
        setup.server.signed_request("DELETE", &format!("/locked/{pack}"), &[], "");
    }
    setup.cluster.etcdctl(["put", "a", "3"]);
    done(setup.writer(&["save", ARCHIVE, "--full"]));

    let result = json(&mut setup.reader(&["archive", "repair", ARCHIVE, "--accept-loss", "--yes"]));
    assert_eq!((&result["objects"], &result["sources"][0]["objects"]), (&2.into(), &1.into()));
    let verify = || json(&mut setup.reader(&["archive", "verify", ARCHIVE, "--level=proven"]));
    assert_eq!(verify()["restorePointsGood"], 1);
    let argv = result["sources"][0]["command"]["argv"].as_array().unwrap();
    done(with_bucket(&setup.bucket).args(argv[1..].iter().flat_map(Value::as_str)).arg("--yes"));
    assert_eq!(verify()["restorePointsGood"], 2);
    done(setup.reader(&["keys", &format!("{ARCHIVE}@first")]));
}

#[test]
fn deleted_and_overwritten_archive_is_read_and_undeleted() {
    let setup = Setup::start();
    let identity = setup.path("identity");
    let mut init = setup.command(&["archive", "init", ARCHIVE, LOCK, "--generate-keys", &identity]);
    done(init.args(setup.server.ignores_conditions_if_versioned().then_some("--single-writer")));
    let mut capture = setup.writer(&["capture", "--archive", ARCHIVE, "--flush-interval=1s"]);
    let capture = Background(capture.stdout(Stdio::null()).spawn().unwrap());
    // Capture may store the first revision in a base backup. The others are in the change log.
    setup.write("2");
    let (chosen_hash, to_time) = (setup.write("3"), format!("--to-time={}", choose_a_second()));
    let latest_hash = setup.write("4");
    drop(capture);
    // Only the locked objects remain, and they must be enough for the restores below.
    assert!(setup.server.delete_versions("locked") >= 4);
    let listed = json(&mut setup.command(&["archive", "list", ARCHIVE]));
    assert!(setup.destroy() >= 4);

    let (copy, never) = (setup.path("copy"), setup.path("never"));
    for (code, mut command) in [
        (6, setup.command(&["archive", "list", ARCHIVE])),
        (2, setup.reader(&["restore", ARCHIVE, "--latest", "--data-dir", &never])),
        (4, setup.command(&["archive", "init", ARCHIVE, "--unencrypted"])),
        (4, setup.writer(&["save", ARCHIVE])),
    ] {
        let error = failed(code, &mut command);
        assert!(error.contains(&format!("rekindle archive undelete {ARCHIVE}")), "{error}");
        assert!(!error.contains("overwritten since"), "the hint must not suggest a time: {error}");
    }

    let check = |name: &str, flags: &[&str]| {
        let now = json(setup.command(&["archive", "list", ARCHIVE]).args(flags));
        assert_eq!(now["restorePoints"], listed["restorePoints"]);
        let mut verify = setup.reader(&["archive", "verify", ARCHIVE, "--level=proven"]);
        assert_eq!(json(verify.args(flags))["verdict"], "OK");
        assert_eq!(setup.restore(name, &[&[ARCHIVE, &to_time], flags].concat()), chosen_hash);
    };
    check("from-versions", &["--old-versions"]);
    done(setup.reader(&["archive", "copy", ARCHIVE, &copy, "--old-versions"]));
    assert_eq!(setup.restore("from-copy", &[&copy]), latest_hash);
    let error = failed(4, setup.reader(&["archive", "copy", &copy, ARCHIVE]));
    assert!(error.contains("holds a deleted archive"), "{error}");

    let undelete = |flag| json(&mut setup.command(&["archive", "undelete", ARCHIVE, LOCK, flag]));
    assert!(undelete("--dry-run")["objects"].as_u64().unwrap() >= 4);
    failed(6, setup.command(&["archive", "list", ARCHIVE]));
    undelete("--yes");
    assert_eq!(undelete("--dry-run")["objects"], 0);
    check("undeleted", &[]);

    setup.cluster.etcdctl(["put", "a", "5"]);
    done(setup.writer(&["save", ARCHIVE]));
    assert_eq!(done(setup.reader(&["get", ARCHIVE, "a"])).trim(), "5");
    check_deletion_of_newest_backup(&setup);
    check_reuse_of_a_location(&setup, &copy);
}

/// A new archive takes the place of a deleted one only with the flag.
fn check_reuse_of_a_location(setup: &Setup, source: &str) {
    let url = "s3://locked/reused";
    let mode = setup.server.ignores_conditions_if_versioned().then_some("--single-writer");
    let init = || setup.command(&["archive", "init", url, "--unencrypted"]);
    done(init().args(mode));
    for mut command in [init(), setup.reader(&["archive", "copy", source, url])] {
        setup.server.signed_request("DELETE", "/locked/reused/archive.json", &[], "");
        assert!(failed(4, command.args(mode)).contains("--ignore-deleted-archive"));
        done(command.arg("--ignore-deleted-archive"));
    }
}

/// A restore is refused if only the newest base backup and its data were deleted.
fn check_deletion_of_newest_backup(setup: &Setup) {
    let restore = |name: &str| {
        let mut restore = setup.reader(&["restore", ARCHIVE, "--latest", "--allow-live-peers"]);
        restore.args(["--data-dir", &setup.path(name), "--spool", &setup.path("spool")]);
        restore
    };
    done(restore("complete"));
    let before = setup.keys();
    setup.cluster.etcdctl(["put", "a", "6"]);
    done(setup.writer(&["save", ARCHIVE]));
    for key in setup.keys().iter().filter(|key| !before.contains(key)) {
        setup.server.signed_request("DELETE", &format!("/locked/{key}"), &[], "");
    }
    assert!(failed(4, restore("shortened")).contains("newer backups were deleted"));
    done(restore("shortened").arg("--accept-loss"));
}

/// A name has the first valid content that it got after its last deletion.
#[test]
fn a_reused_name_keeps_its_backup() {
    let setup = Setup::start();
    let identity = setup.path("identity");
    let mut init = setup.command(&["archive", "init", ARCHIVE, "--generate-keys", &identity]);
    done(init.args(setup.server.ignores_conditions_if_versioned().then_some("--single-writer")));
    let object = "/locked/etcd/names/upgrade.json";
    let request = |method, body: &str| setup.server.signed_request(method, object, &[], body);
    let save = |value: &str| {
        setup.cluster.etcdctl(["put", "a", value]);
        done(setup.writer(&["save", ARCHIVE, "--name=upgrade"]));
        request("GET", "").split_once("\r\n\r\n").unwrap().1.to_owned()
    };
    let value = |point: &str, flags: &[&str]| {
        done(setup.reader(&["get", &format!("{ARCHIVE}@{point}"), "a"]).args(flags))
            .trim()
            .to_owned()
    };
    let undelete =
        |flags: &[&str]| json(setup.reader(&["archive", "undelete", ARCHIVE, "--yes"]).args(flags));
    let check = |want: &str, other: &str| {
        assert_eq!(value("upgrade", &["--old-versions"]), want);
        let reused = &undelete(&[])["reusedNames"][0];
        let backups = ["kept", "other"].map(|it| reused[it]["object"].as_str().unwrap());
        assert_eq!(backups.map(|it| value(it.rsplit('/').next().unwrap(), &[])), [want, other]);
        assert_eq!(value("upgrade", &[]), want);
    };
    let march = save("march");
    let before = format!("--versions-before={}", choose_a_second());
    done(setup.command(&["archive", "remove-name", ARCHIVE, "upgrade"]));
    save("june");
    check("june", "march");
    request("PUT", &march);
    check("june", "march");
    request("DELETE", "");
    request("PUT", "junk");
    check("june", "march");

    // The name follows a cut-off time, and a later undelete does not move it forward again.
    undelete(&[&before]);
    assert_eq!(value("upgrade", &[]), "march");
    check("march", "june");

    // A deleted name does not return without its backup, because prune would fail.
    request("DELETE", "");
    request("PUT", &march.replace("/bases/000", "/bases/001"));
    request("DELETE", "");
    assert_eq!(undelete(&[])["omitted"][0]["reason"], "noBackup");
}

/// A key change that was undone and repeated has created one generation twice.
#[test]
fn a_repeated_key_change_is_not_replaced_by_the_undone_one() {
    let setup = Setup::start();
    let (identity, spare) = (setup.path("identity"), setup.path("spare"));
    let mut init = setup.command(&["archive", "init", ARCHIVE, "--generate-keys", &identity]);
    init.args(["--generate-keys", &spare]);
    done(init.args(setup.server.ignores_conditions_if_versioned().then_some("--single-writer")));
    let undelete = || setup.reader(&["archive", "undelete", ARCHIVE, "--yes"]);
    let cut_off = || format!("--versions-before={}", choose_a_second());
    let spare = std::fs::read_to_string(spare).unwrap();
    let spare = spare.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    let rekey = || done(setup.reader(&["archive", "rekey", ARCHIVE, "--remove", spare, "--yes"]));
    done(setup.writer(&["save", ARCHIVE]));
    let before = cut_off();
    rekey();
    done(undelete().arg(before));
    rekey();
    setup.cluster.etcdctl(["put", "a", "new"]);
    // The spool has the fingerprint of the first keys.
    std::fs::remove_dir_all(setup.path("spool")).unwrap();
    done(setup.writer(&["save", ARCHIVE]));
    assert!(failed(1, undelete()).contains("--versions-before"));
    let before = cut_off();
    setup.destroy();
    done(undelete().arg(before));
    assert_eq!(done(setup.reader(&["get", ARCHIVE, "a"])).trim(), "new");
}
