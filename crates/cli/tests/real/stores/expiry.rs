//! Every command that sets up or checks an archive reports that the storage will delete its objects.

use crate::agent::harness::Guarding;
use crate::harness::{Printed, done, exits, rekindle};
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use jiff::{SignedDuration, Timestamp};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, FakeGcs, S3Server};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

pub(super) const ARCHIVE: &str = "s3://bucket/etcd";
const ALERT: &str = "ArchiveExpires";
const RULE_ID: &str = "cron-cleanup";
const THIRTY_DAYS: &str = "<Expiration><Days>30</Days></Expiration>";
/// The actions of the rule in `docs/immutable.md`.
const OLD_VERSIONS: &str = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
    </NoncurrentVersionExpiration><Expiration><ExpiredObjectDeleteMarker>true\
    </ExpiredObjectDeleteMarker></Expiration>";

fn prefix(prefix: &str) -> String {
    format!("<Prefix>{prefix}</Prefix>")
}

pub(super) struct Scene {
    pub server: S3Server,
    pub bucket: Bucket,
    pub cluster: Cluster,
    scratch: tempfile::TempDir,
}

impl Scene {
    /// Starts etcd and a versioned bucket.
    pub fn start() -> Self {
        let server = S3Server::minio();
        let bucket = server.locked_bucket("bucket");
        let cluster = Cluster::start(Version::LATEST, Members(1));
        Self { server, bucket, cluster, scratch: tempfile::tempdir().unwrap() }
    }

    fn set_rule(&self, filter: &str, actions: &str) {
        let head = format!("<ID>{RULE_ID}</ID><Status>Enabled</Status><Filter>{filter}</Filter>");
        self.server.set_lifecycle("bucket", &format!("<Rule>{head}{actions}</Rule>"));
    }

    /// Answers each request for the lifecycle configuration with an error, or with the truth.
    fn refuse_lifecycle(&self, error: Option<(u16, &'static str)>) {
        self.server.proxy().reject(move |head| error.filter(|_| head.contains("?lifecycle")));
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = with_bucket(&self.bucket);
        command.args(words).arg(endpoint(&self.bucket)).env_remove("RUST_LOG");
        command.current_dir(self.scratch.path());
        command
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn config(&self) -> PathBuf {
        self.path("config.yaml")
    }

    pub fn init(&self, flag: &str) -> Printed {
        let mut init = self.command(&["init", ARCHIVE, flag, "--listen=127.0.0.1:0", "-w=json"]);
        init.args(["--write-config=config.yaml", "--state-dir=state"]);
        exits(0, init.arg(endpoints_flag(&self.cluster)))
    }

    pub fn configure(&self, line: &str) {
        let config = fs::read_to_string(self.config()).unwrap();
        fs::write(self.config(), format!("{line}\n{config}")).unwrap();
    }

    pub fn configured(&self, words: &[&str]) -> Command {
        let mut command = rekindle(words);
        command.arg("--config").arg(self.config()).current_dir(self.scratch.path());
        command
    }

    #[track_caller]
    fn check_strictly(&self, code: i32) -> String {
        exits(code, self.configured(&["agent", "--check", "--strict"])).all()
    }

    fn doctor_reports_expiry(&self) -> bool {
        let output = self.configured(&["doctor", "-w=json"]).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        report["findings"].as_array().unwrap().iter().any(|finding| finding["name"] == ALERT)
    }

    /// The expiry that `archive probe` reports for a location.
    fn probe(&self, location: &str) -> Value {
        expiry_of(&done(self.command(&["archive", "probe", location, "-w=json"])))
    }
}

fn expiry_of(json: &str) -> Value {
    serde_json::from_str::<Value>(json).unwrap()["expiry"].clone()
}

#[track_caller]
fn assert_in_thirty_days(expiry: &Value) {
    assert_eq!(expiry["rule"], RULE_ID, "{expiry}");
    let date: Timestamp = expiry["date"].as_str().unwrap().parse().unwrap();
    let left = date.duration_since(Timestamp::now());
    let expected = SignedDuration::from_hours(29 * 24)..SignedDuration::from_hours(31 * 24);
    assert!(expected.contains(&left), "{expiry}");
}

#[test]
fn setup_warns_and_the_strict_check_fails() {
    let scene = Scene::start();
    scene.set_rule(&prefix(""), THIRTY_DAYS);
    assert_in_thirty_days(&expiry_of(&scene.init("--dry-run").stdout));
    let printed = scene.init("--yes");
    assert_in_thirty_days(&expiry_of(&printed.stdout));
    assert_eq!(printed.stderr.matches(RULE_ID).count(), 1, "{}", printed.stderr);
    assert!(scene.check_strictly(1).contains(RULE_ID));
    done(scene.configured(&["agent", "--check"]));
    assert!(scene.doctor_reports_expiry());

    let create = scene.command(&["archive", "init", "s3://bucket/second", "--unencrypted"]);
    assert!(exits(0, create).stderr.contains(RULE_ID));
    scene.set_rule(&prefix("copy/"), THIRTY_DAYS);
    let copy = scene.command(&["archive", "copy", "s3://bucket/second", "s3://bucket/copy"]);
    assert!(exits(0, copy).stderr.contains(RULE_ID));
    scene.check_strictly(0);
    assert!(!scene.doctor_reports_expiry());

    scene.set_rule(&prefix(""), THIRTY_DAYS);
    scene.configure(&format!("alerts: {{accept: [{ALERT}]}}"));
    scene.check_strictly(0);
    assert!(!scene.doctor_reports_expiry());
}

#[test]
fn google_cloud_storage_is_asked_for_its_rules() {
    let server = FakeGcs::start();
    let scene = Scene { bucket: server.bucket("bucket"), ..Scene::start() };
    assert_eq!(scene.probe("gs://bucket/etcd"), Value::Null);
    for (prefix, is_reported) in [("logs/", false), ("etcd/", true)] {
        let condition = serde_json::json!({"age": 30, "matchesPrefix": [prefix]});
        server.set_lifecycle(&format!(
            r#"[{{"action": {{"type": "Delete"}}, "condition": {condition}}}]"#
        ));
        assert_eq!(scene.probe("gs://bucket/etcd").is_object(), is_reported, "{prefix}");
    }
}

#[test]
fn a_rule_counts_if_it_covers_any_part_of_the_archive() {
    let scene = Scene::start();
    // The configuration shows a rule that matches no object yet.
    scene.set_rule(&prefix("etcd/timelines/"), THIRTY_DAYS);
    assert_in_thirty_days(&scene.probe(ARCHIVE));
    scene.refuse_lifecycle(Some((403, "AccessDenied")));
    assert_in_thirty_days(&expiry_of(&scene.init("--yes").stdout));
    scene.set_rule(&prefix("new/"), THIRTY_DAYS);
    assert_in_thirty_days(&scene.probe("s3://bucket/new"));

    let large = "<ObjectSizeGreaterThan>1000</ObjectSizeGreaterThan>";
    for refusal in [None, Some((403, "AccessDenied"))] {
        scene.refuse_lifecycle(refusal);
        for filter in [prefix("etcd/timelines/"), prefix("etcd/keys/"), large.to_owned()] {
            scene.set_rule(&filter, THIRTY_DAYS);
            assert_in_thirty_days(&scene.probe(ARCHIVE));
        }
        scene.set_rule(&prefix("et"), "<Expiration><Date>2099-01-01T00:00:00Z</Date></Expiration>");
        assert_eq!(scene.probe(ARCHIVE)["date"], "2099-01-01T00:00:00Z");
        for (harmless, actions) in [
            ("etcd/", OLD_VERSIONS),
            ("etcd-snapshots/", THIRTY_DAYS),
            ("etcd/snapshots/", THIRTY_DAYS),
            ("etcd/probe/", THIRTY_DAYS),
        ] {
            scene.set_rule(&prefix(harmless), actions);
            assert_eq!(scene.probe(ARCHIVE), Value::Null, "{harmless} {refusal:?}");
        }
    }
}

#[test]
fn a_missing_or_wrong_answer_is_no_finding() {
    let scene = Scene::start();
    scene.init("--yes");
    for error in [(501, "NotImplemented"), (200, "Nonsense"), (503, "SlowDown")] {
        scene.refuse_lifecycle(Some(error));
        scene.check_strictly(0);
    }
    scene.refuse_lifecycle(None);
    let announce = |date: &str| {
        let header = format!("x-amz-expiration: expiry-date=\"{date}\", rule-id=\"{RULE_ID}\"");
        scene.server.proxy().add_header(&header);
    };
    announce("some day");
    scene.check_strictly(0);
    announce("Thu, 01 Jan 2099 00:00:00 GMT");
    scene.check_strictly(1);
    // Some servers announce a rule for noncurrent versions.
    scene.set_rule(&prefix("etcd/"), OLD_VERSIONS);
    scene.check_strictly(0);
}

#[test]
fn the_alert_follows_the_rule() {
    let scene = Scene::start();
    scene.init("--yes");
    scene.configure("alerts: {maxLag: 20s}");
    scene.refuse_lifecycle(Some((403, "AccessDenied")));
    let mut agent = Guarding::start(&scene.config());
    agent.wait_for("saved base backup");
    scene.set_rule(&prefix("etcd/"), THIRTY_DAYS);
    let line = agent.wait_for(ALERT);
    assert!(line.contains(RULE_ID), "{line}");
    scene.server.set_lifecycle("bucket", "");
    let line = agent.wait_for(ALERT);
    assert!(line.contains("resolved"), "{line}");
    agent.stop();
}
