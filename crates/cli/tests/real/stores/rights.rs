//! What the permissions in `docs/security.md` allow and deny, and what happens when they change.

use crate::harness::{Background, done, failed};
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, S3Server};
use rekindle_testkit::{Version, poll_again};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PAGE: &str = include_str!("../../../../../docs/security.md");
const ARCHIVE: &str = "s3://bucket/one";

/// The policy of a host that saves, for [`ARCHIVE`].
fn saving_policy() -> String {
    let blocks: Vec<_> = PAGE.split("```json\n").skip(1).collect();
    let [block] = blocks[..] else { panic!("every policy on the page needs a test") };
    block.split("```").next().unwrap().replace("BUCKET", "bucket").replace("PREFIX", "one")
}

/// The policy in the row of the page's table that starts with `task`.
fn policy_for(task: &str) -> String {
    let row = PAGE.lines().find(|line| line.starts_with(&format!("| {task}"))).unwrap();
    let statement = |(cell, resource): (&str, &str)| {
        let actions: Vec<_> = cell.split('`').filter(|word| word.starts_with("s3:")).collect();
        let resource = format!("arn:aws:s3:::{resource}");
        (!actions.is_empty())
            .then(|| json!({"Effect": "Allow", "Action": actions, "Resource": resource}))
    };
    let cells = row.split('|').skip(2).zip(["bucket", "bucket/one/*"]);
    let statements: Vec<_> = cells.filter_map(statement).collect();
    json!({"Version": "2012-10-17", "Statement": statements}).to_string()
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool, log: impl Fn() -> String) {
    let deadline = Instant::now() + Duration::from_secs(90);
    while !condition() {
        assert!(poll_again(deadline), "{}", log());
    }
}

struct Scene {
    server: S3Server,
    owner: Bucket,
    cluster: Cluster,
    scratch: tempfile::TempDir,
}

impl Scene {
    fn start() -> Self {
        let server = S3Server::minio();
        let owner = server.bucket("bucket");
        let cluster = Cluster::start(Version::LATEST, Members(1));
        Self { server, owner, cluster, scratch: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> String {
        self.scratch.path().join(name).display().to_string()
    }

    fn host(&self, policy: &str) -> Bucket {
        self.server.limited(&self.owner, policy)
    }

    fn command(&self, host: &Bucket, words: &[&str]) -> Command {
        let mut command = with_bucket(host);
        command.args(words).arg(endpoint(host)).env_remove("RUST_LOG");
        command
    }

    fn with_key(&self, host: &Bucket, words: &[&str]) -> Command {
        let mut command = self.command(host, words);
        command.args(["--identity", &self.path("identity")]);
        command
    }

    fn init(&self, host: &Bucket) {
        let identity = self.path("identity");
        done(self.command(host, &["archive", "init", ARCHIVE, "--generate-keys", &identity]));
    }

    fn save(&self, host: &Bucket, target: &str) -> Command {
        let spool = self.path("spool");
        self.command(host, &["save", target, "--spool", &spool, &endpoints_flag(&self.cluster)])
    }

    /// Writes a key, and returns the revision.
    fn put(&self) -> i64 {
        self.cluster.etcdctl_json(["put", "a", "b"])["header"]["revision"].as_i64().unwrap()
    }

    fn capture(&self, host: &Bucket) -> Background {
        let (spool, cluster) = (self.path("spool"), endpoints_flag(&self.cluster));
        let words = ["capture", "--archive", ARCHIVE, "--spool", &spool, &cluster];
        let mut command = self.command(host, &words);
        command.arg("--flush-interval=1s").stdout(Stdio::null());
        let capture =
            Background(command.stderr(File::create(self.path("log")).unwrap()).spawn().unwrap());
        self.wait_for_log("continuous backup started");
        capture
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    #[track_caller]
    fn wait_for_log(&self, text: &str) {
        wait_until(|| self.log().contains(text), || self.log());
    }

    /// Writes a key, and waits until the archive has the same HashKV as the cluster.
    #[track_caller]
    fn check_captured(&self) {
        let point = format!("{ARCHIVE}@{}", self.put());
        let hash = || self.with_key(&self.owner, &["hashkv", &point, "-w=json"]);
        wait_until(|| hash().output().unwrap().status.success(), || self.log());
        let stored: Value = serde_json::from_str(&done(hash())).unwrap();
        let live = self.cluster.etcdctl_json(["endpoint", "hashkv"]);
        assert_eq!(stored["hash"], live[0]["HashKV"]["hash"]);
    }

    /// Saves base backups that share nothing, and prunes all but the last.
    fn save_and_prune(&self, host: &Bucket, administrator: &Bucket) {
        for _ in 0..2 {
            self.cluster.etcdctl(["compact", &self.put().to_string(), "--physical"]);
            done(self.save(host, ARCHIVE).arg("--full"));
        }
        done(self.with_key(
            administrator,
            &["archive", "prune", ARCHIVE, "--keep-last=1", "--pitr-window=0", "--yes"],
        ));
        let marks = self.server.signed_request("GET", "/bucket?prefix=one%2Fprune%2F", &[], "");
        assert!(marks.contains("<Key>"), "the prune left no deletion mark");
    }

    /// Backs up with `policy` after a prune, and returns the log of `capture`.
    fn check_lifecycle(&self, policy: &str) -> String {
        let host = self.host(policy);
        let administrator = self.host(&policy_for("Create, prune"));
        let reader = self.host(&policy_for("Restore"));
        self.init(&administrator);
        self.save_and_prune(&host, &administrator);
        self.put();
        done(self.save(&host, ARCHIVE));
        // The second run continues the change log of the first.
        for _ in 0..2 {
            let capture = self.capture(&host);
            self.check_captured();
            done(self.save(&host, ARCHIVE));
            self.check_captured();
            let pid = rustix::process::Pid::from_child(&capture.0);
            rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
            assert!({ capture }.0.wait().unwrap().success(), "{}", self.log());
        }
        done(self.with_key(&administrator, &["archive", "verify", ARCHIVE, "--level=proven"]));
        self.put();
        done(self.save(&host, ARCHIVE));
        let (file, spool) = (self.path("host-file"), self.path("spool"));
        fs::write(&file, "unchanged").unwrap();
        for _ in 0..2 {
            done(self.command(&host, &["save-files", ARCHIVE, &file, "--spool", &spool]));
        }
        let files = self.server.signed_request("GET", "/bucket?prefix=one%2Fhost%2F", &[], "");
        assert_eq!(files.matches("<Key>").count(), 1, "unchanged files are saved once");
        let data = self.path("restored");
        done(
            self.with_key(
                &reader,
                &["restore", ARCHIVE, "--allow-live-peers", "--data-dir", &data],
            ),
        );
        // The saving host cannot read or delete data, even with a private key.
        let told = failed(1, self.with_key(&host, &["hashkv", ARCHIVE]));
        assert!(told.contains("AccessDenied"), "{told}");
        let told = failed(4, self.command(&host, &["archive", "probe", ARCHIVE]));
        assert!(told.contains("remov") || told.contains("delet"), "{told}");
        self.log()
    }
}

#[test]
fn the_documented_policies_work_after_a_prune() {
    let log = Scene::start().check_lifecycle(&saving_policy());
    assert!(!log.contains("AccessDenied"), "{log}");
}

/// Released versions recommended the policy without deletion marks and verification results.
#[test]
fn the_released_policy_works_with_a_warning() {
    let policy = saving_policy();
    let released: Vec<_> = policy
        .lines()
        .filter(|line| !line.contains("/prune/") && !line.contains("/verified/"))
        .collect();
    let log = Scene::start().check_lifecycle(&released.concat());
    assert!(log.contains("Backups still work, but use more space"), "{log}");
}

#[test]
fn capture_reports_that_it_stores_nothing() {
    let scene = Scene::start();
    scene.init(&scene.owner);
    let _capture = scene.capture(&scene.owner);
    scene.check_captured();
    // Reopening the archive succeeds, but no segment is accepted.
    let is_segment = |head: &str| head.starts_with("PUT ") && head.contains(".seg ");
    scene.server.proxy().reject(move |head| is_segment(head).then_some((403, "AccessDenied")));
    scene.put();
    scene.wait_for_log(&format!("NOT BACKING UP to {ARCHIVE}: creating"));
    scene.server.proxy().reject(|_| None);
    scene.check_captured();
}

#[test]
fn capture_uses_a_changed_credentials_file() {
    let scene = Scene::start();
    scene.init(&scene.owner);
    let write_keys = |host: &Bucket| {
        let keys =
            host.variables.iter().map(|(name, value)| format!("{}={value}\n", name.to_lowercase()));
        fs::write(scene.path("keys"), format!("[default]\n{}", keys.collect::<String>())).unwrap();
    };
    let old = scene.host(&saving_policy());
    write_keys(&old);
    let mut host = scene.owner.clone();
    host.variables = vec![("AWS_SHARED_CREDENTIALS_FILE".to_owned(), scene.path("keys"))];
    let _capture = scene.capture(&host);
    scene.check_captured();
    write_keys(&scene.host(&saving_policy()));
    // The old keys stay valid, so only the changed file can cause the switch.
    let old_id = old.variables[0].1.clone();
    let (signer, signers) = std::sync::mpsc::channel();
    scene.server.proxy().reject(move |head| {
        if head.starts_with("PUT ") {
            let _ = signer.send(head.contains(&old_id));
        }
        None
    });
    scene.check_captured();
    assert_eq!(signers.try_iter().last(), Some(false));
}

#[test]
fn snapshots_need_no_permission_to_list() {
    let scene = Scene::start();
    let host = scene.host(&policy_for("Save and restore"));
    scene.server.proxy().deny_missing_keys();
    let object = "s3://bucket/one/etcd.db";
    for target in ["s3://bucket/one/%Y%m%d.db", object, object] {
        scene.put();
        done(scene.save(&host, target));
    }
    let (data, spool) = (scene.path("restored"), scene.path("spool"));
    let restore = ["restore", object, "--allow-live-peers", "--spool", &spool, "--data-dir", &data];
    done(scene.command(&host, &restore));
    // The snapshot from before a rollback is kept.
    let scene = Scene { cluster: Cluster::start(Version::LATEST, Members(1)), ..scene };
    done(scene.save(&host, object));
    assert!(scene.server.signed_request("GET", "/bucket", &[], "").contains("etcd.db.kept-"));
}

#[test]
fn an_unreadable_snapshot_is_not_overwritten() {
    let scene = Scene::start();
    let object = "s3://bucket/one/etcd.db";
    done(scene.save(&scene.owner, object));
    let blind = scene.host(&policy_for("Save and restore").replace("s3:GetObject", "s3:PutObject"));
    let listing = || {
        let response = scene.server.signed_request("GET", "/bucket", &[], "");
        response.split_once("<Contents>").unwrap().1.to_owned()
    };
    let before = listing();
    fs::write(scene.path("value"), "x".repeat(1_000_000)).unwrap();
    // The second snapshot needs a multipart upload.
    for megabytes in [1, 17] {
        for _ in 0..megabytes {
            let mut put = scene.cluster.etcdctl_command();
            put.args(["put", "large"]).stdin(File::open(scene.path("value")).unwrap());
            assert!(put.output().unwrap().status.success());
        }
        let told = failed(4, scene.save(&blind, object));
        assert!(told.contains("refusing to overwrite"), "{told}");
        assert_eq!(listing(), before);
    }
}

#[test]
fn a_host_that_saves_writes_and_reads_signed_history_records() {
    let scene = Scene::start();
    let (identity, signing_key) = (scene.path("identity"), scene.path("signing-key"));
    let init = ["archive", "init", ARCHIVE, "--generate-keys", &identity];
    done(scene.command(&scene.owner, &init).args(["--generate-signing-key", &signing_key]));
    let host = scene.host(&saving_policy());
    let save = || done(scene.save(&host, ARCHIVE).args(["--signing-key", &signing_key]));
    scene.put();
    save();

    let member = scene.cluster.member(0);
    member.kill();
    let initial = format!("{}={}", member.name(), member.peer_url());
    let mut restore = scene.with_key(&scene.owner, &["restore", ARCHIVE, "--yes"]);
    restore.args(["--name", member.name(), "--initial-cluster", &initial]);
    done(restore.args(["--spool", &scene.path("spool"), "--data-dir"]).arg(member.data_dir()));
    member.start();
    save();
    save();
    for reader in [&host, &scene.owner] {
        let listed = done(scene.command(reader, &["archive", "list", ARCHIVE]));
        assert_eq!(listed.matches("was restored").count(), 1, "{listed}");
    }
    done(scene.with_key(&scene.owner, &["archive", "verify", ARCHIVE]));
}
