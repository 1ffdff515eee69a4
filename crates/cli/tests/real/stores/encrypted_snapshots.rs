//! Snapshots in object storage of a cluster that has an encrypted archive.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{BINARY, CleanEnv, done, failed};
use crate::stores::command::{endpoint, endpoints_flag, with_bucket};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::{Bucket, Minio};
use serde_json::Value;
use std::fs;
use std::process::Command;

/// A cluster, a bucket, and the archive `sealed`, which is encrypted to the keys `agent` and `recovery`.
struct Scene {
    cluster: Cluster,
    bucket: Bucket,
    place: Place,
    _minio: Minio,
}

impl Scene {
    fn new() -> Self {
        let (cluster, minio, place) =
            (Cluster::start(Version::LATEST, Members(1)), Minio::start(), Place::new());
        cluster.etcdctl(["put", "a", "1"]);
        let keys = ["agent", "recovery"].map(|key| format!("--generate-keys={}", place.path(key)));
        done(["archive", "init", &place.path("sealed"), &keys[0], &keys[1]]);
        Self { cluster, bucket: minio.bucket("bucket"), place, _minio: minio }
    }

    /// Writes the configuration of a host, and returns its flag.
    fn configure(&self, host: &str, archives: &str) -> String {
        let fields = format!("  archives: [{archives}]\n");
        format!("--config={}", self.place.configure(host, &self.cluster, "", &fields).display())
    }

    fn command(&self, verb: &str, name: &str, flags: &[&str]) -> Command {
        let mut command = with_bucket(&self.bucket);
        command
            .args([verb, &self.bucket.url(name), &endpoint(&self.bucket), "-w=json"])
            .args(flags);
        command
    }

    /// Saves a snapshot, and returns whether it is encrypted.
    fn save(&self, name: &str, flags: &[&str]) -> bool {
        is_encrypted(&done(self.command("save", name, flags)))
    }

    fn decrypts(&self, name: &str, key: &str) -> bool {
        let flags = ["--identity", &self.place.path(key), "--spool", &self.place.path("reader")];
        self.command("status", name, &flags).output().unwrap().status.success()
    }

    fn public_key(&self, key: &str) -> String {
        let text = fs::read_to_string(self.place.path(key)).unwrap();
        text.split_whitespace().find(|word| word.starts_with("age1")).unwrap().to_owned()
    }

    fn during_outage(&self, work: impl FnOnce()) {
        fs::rename(self.place.path("sealed"), self.place.path("away")).unwrap();
        work();
        fs::rename(self.place.path("away"), self.place.path("sealed")).unwrap();
    }
}

const WITH_KEY: &str = "{url: HERE/sealed, identityFiles: [HERE/agent]}";

fn is_encrypted(report: &str) -> bool {
    serde_json::from_str::<Value>(report).unwrap()["encrypted"] == true
}

#[test]
fn a_snapshot_gets_the_current_recipients_of_the_archive_also_during_an_outage() {
    let scene = Scene::new();
    let config = scene.configure("one", &format!("{{name: plain, url: HERE/archive}}, {WITH_KEY}"));
    let other = scene.configure("two", WITH_KEY);
    scene.during_outage(|| _ = failed(4, scene.command("save", "a.db", &[&config])));
    let archive = scene.place.path("sealed");
    done(["save", &archive, &config]);
    scene.during_outage(|| assert!(scene.save("a.db", &[&config])));
    assert!(scene.decrypts("a.db", "recovery"));
    assert!(scene.save("other.db", &[&other]));
    assert!(!is_encrypted(&done(["save", &scene.place.path("local.db"), &config, "-w=json"])));

    done([
        "archive",
        "init",
        &scene.place.path("unused"),
        "--generate-keys",
        &scene.place.path("new"),
    ]);
    for (change, key) in [("--add", "new"), ("--remove", "recovery")] {
        done(["archive", "rekey", &archive, &config, change, &scene.public_key(key), "--yes"]);
        scene.during_outage(|| assert!(scene.save("a.db", &[&config])));
        assert_eq!(scene.decrypts("a.db", key), change == "--add");
    }
    // The other host has kept the removed key, and has not accepted the new keys.
    failed(4, scene.command("save", "other.db", &[&other]));
}

#[test]
fn only_a_request_gives_plain_text() {
    let scene = Scene::new();
    let keyless = scene.configure("one", "{url: HERE/sealed}");
    failed(4, scene.command("save", "a.db", &[&keyless]));
    assert!(!scene.save("a.db", &[&keyless, "--unencrypted"]));
    let plain = scene.configure("two", "{url: HERE/archive}");
    assert!(!scene.save("a.db", &[&plain]));

    let recipient = format!("--recipient={}", scene.public_key("recovery"));
    assert!(scene.save("a.db", &[&keyless, &recipient]));
    failed(4, scene.command("save", "a.db", &[&plain]));
    failed(4, scene.command("save", "a.db", &[&plain, "--allow-history-loss"]));
    assert!(scene.decrypts("a.db", "recovery"));
    assert!(!scene.save("a.db", &[&plain, "--unencrypted"]));

    let job = format!(
        "  snapshots: [{{name: a, schedule: '@daily', destinations: [HERE/a.db], recipients: [{}]}}]\n",
        scene.public_key("recovery")
    );
    let with_job = scene.place.configure("three", &scene.cluster, "", &job);
    assert!(scene.save("b.db", &["--config", with_job.to_str().unwrap()]));

    let file = scene.place.path("local.db");
    done(["save", &file, &plain, &recipient]);
    failed(4, ["save", &file, &plain]);
}

#[test]
fn the_default_configuration_encrypts_only_the_snapshots_of_its_own_cluster() {
    let scene = Scene::new();
    scene.configure("host", WITH_KEY);
    let on_host = |words: &[&str]| {
        let script = "mount -t tmpfs tmpfs /etc; mkdir /etc/rekindle; cp $0 /etc/rekindle/config.yaml; exec \"$@\"";
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-ec", script]);
        command.args([&scene.place.path("host.yaml"), BINARY]).args(words);
        command.args([&endpoint(&scene.bucket), "--spool", &scene.place.path("spool"), "-w=json"]);
        command.clean_env().envs(scene.bucket.variables.clone()).env("PATH", "/usr/bin:/bin");
        command.env("REKINDLE_LOCAL_ETCD", "none").env("AWS_EC2_METADATA_DISABLED", "true");
        done(command)
    };
    let url = scene.bucket.url("own.db");
    assert!(is_encrypted(&on_host(&["save", &url, &endpoints_flag(&scene.cluster)])));
    on_host(&["status", &url]);
    let other = Cluster::start(Version::LATEST, Members(1));
    assert!(!is_encrypted(&on_host(&[
        "save",
        &scene.bucket.url("other.db"),
        &endpoints_flag(&other)
    ])));
}

#[test]
fn the_agent_encrypts_and_prunes_only_its_remote_snapshots() {
    let scene = Scene::new();
    let variables: serde_json::Map<_, _> = scene
        .bucket
        .variables
        .iter()
        .map(|(name, value)| (name.clone(), value.as_str().into()))
        .collect();
    let storage = serde_json::json!({"endpointUrl": scene.bucket.endpoint_url, "env": variables});
    let fields = format!(
        "  archives: [{WITH_KEY}]
  capture: {{enabled: false}}
  snapshots:
  - {{name: a, schedule: '@every 2s', storage: {storage}, destinations: ['HEREs/%s.db', '{}'], retention: {{last: 1}}}}
",
        scene.bucket.url("s/%s.db")
    );
    let config = scene.place.configure("state", &scene.cluster, "", &fields);
    let runbook = done(["runbook", "--config", config.to_str().unwrap()]);
    let (_, encrypted) = runbook.split_once("## Encrypted snapshots").unwrap();
    assert!(encrypted.contains(&scene.bucket.url("s/%s.db")), "{runbook}");
    let mut agent = Guarding::start(&config);
    (0..3).for_each(|_| _ = agent.wait_for("snapshot-a-2: job succeeded"));
    agent.stop();
    let plan = done(scene.command("prune-snapshots", "s/%s.db", &["--keep-last=9", "--dry-run"]));
    let plan: Value = serde_json::from_str(&plan).unwrap();
    let snapshots = plan["snapshots"].as_array().unwrap();
    assert!(snapshots.len() <= 2, "{plan}");
    let time: jiff::Timestamp = snapshots[0]["time"].as_str().unwrap().parse().unwrap();
    assert!(scene.decrypts(&format!("s/{}.db", time.as_second()), "recovery"));
    let local = fs::read_dir(scene.place.path("s")).unwrap().map(|entry| entry.unwrap().path());
    let local = local.filter(|file| file.extension().unwrap() == "db").max().unwrap();
    done(["status", local.to_str().unwrap()]);
}
