//! Scheduled snapshots: encryption, a cluster that is rolled back, and configuration warnings.

use crate::harness::{Guarding, Place, done, rekindle, told};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::Minio;
use serde_json::Value;
use std::fs;

/// Creates the encrypted archive `sealed` and the file `identity`, and returns the public key.
fn encrypted_archive(place: &Place) -> String {
    done(["archive", "init", &place.path("sealed"), "--generate-keys", &place.path("identity")]);
    let text = fs::read_to_string(place.path("identity")).unwrap();
    text.split_whitespace().find(|word| word.starts_with("age1")).unwrap().to_owned()
}

#[test]
fn encrypted_snapshots_outlive_an_empty_restart_and_raise_an_alert() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "a", "1"]);
    let place = Place::new();
    let recipient = encrypted_archive(&place);
    let fields = format!(
        "  archives: [{{place: HERE/sealed, identities: [HERE/identity], prune: {{keep: {{daily: 7}}}}}}]
  capture: {{enabled: false}}
  snapshots:
  - {{name: often, schedule: '@every 1s', to: ['HEREs/%s.db'], keep: {{last: 1}}, recipients: [{recipient}]}}
"
    );
    let config = place.configure("agent", &cluster, "", &fields);
    let mut agent = Guarding::start(&config);
    agent.wait_for("warning prod: archive main: the retention rules keep no change log");
    agent.wait_for("snapshot-often: job succeeded");
    cluster.member(0).stop();
    fs::remove_dir_all(cluster.member(0).data_dir()).unwrap();
    cluster.member(0).start();
    agent.wait_for("AnotherHistory");
    (0..2).for_each(|_| _ = agent.wait_for("snapshot-often: job succeeded"));
    agent.stop();

    let config = config.to_str().unwrap();
    let files = fs::read_dir(place.path("s")).unwrap().map(|entry| entry.unwrap().path());
    let oldest = files.filter(|file| file.extension().unwrap() == "db").min().unwrap();
    // The configuration supplies the archive's private key, and the recipients for a manual save.
    let status = done(["status", oldest.to_str().unwrap(), "--config", config, "-w=json"]);
    assert_eq!(serde_json::from_str::<Value>(&status).unwrap()["revision"], 2);
    done(["save", &place.path("s/1.db"), "--config", config]);
    for file in [oldest, place.path("s/1.db").into()] {
        assert!(fs::read(file).unwrap().starts_with(b"age-encryption.org/v1\n"));
    }
}

#[test]
fn check_warns_about_plain_remote_snapshots_and_a_dropped_log_window() {
    let (cluster, minio) = (Cluster::start(Version::LATEST, Members(1)), Minio::start());
    let bucket = minio.bucket("backup");
    let place = Place::new();
    let recipient = encrypted_archive(&place);
    let check = |archive: &str, snapshots: &str| {
        let text = format!(
            "stateDir: {}\nlisten: 'off'\nclusters:\n- name: a\n  endpoints: ['{}']\n  archives: [{{place: {}}}]\n  \
             snapshots: [{{name: s, schedule: '@daily', storage: {{endpointUrl: '{}'}}, {snapshots}}}]\n",
            place.path("state"),
            cluster.member(0).client_url(),
            place.path(archive),
            bucket.endpoint_url,
        );
        fs::write(place.path("config.yaml"), text).unwrap();
        let output = rekindle(["agent", "--check", "--config", &place.path("config.yaml")])
            .envs(bucket.variables.clone())
            .output();
        let output = output.unwrap();
        (output.status.code().unwrap(), told(&output).matches("warning: ").count())
    };
    let (remote, local) = ("to: ['s3://backup/s.db']", format!("to: [{}]", place.path("s.db")));
    assert_eq!(check("sealed", remote), (0, 1));
    assert_eq!(check("sealed", &local), (0, 0));
    assert_eq!(check("archive", remote), (0, 0));
    assert_eq!(check("sealed", &format!("{remote}, recipients: [{recipient}]")), (0, 0));
    assert_eq!(check("sealed", &format!("{remote}, unencrypted: true")), (0, 0));
    assert_eq!(check("sealed", &format!("{remote}, recipients: [age1typo]")).0, 2);
    assert_eq!(check("archive, prune: {}", &local), (0, 0));
    assert_eq!(check("archive, prune: {keep: {daily: 7}}", &local), (0, 1));

    let warns = |rules: &[&str]| {
        let mut prune = rekindle(["archive", "prune", &place.path("archive"), "--yes"]);
        told(&prune.args(rules).output().unwrap()).contains("warning: ")
    };
    assert!(warns(&["--keep-daily=7"]) && !warns(&["--keep-daily=7", "--pitr-window=7d"]));
}
