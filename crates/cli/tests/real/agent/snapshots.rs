//! Scheduled snapshots: encryption, a cluster that is rolled back, and configuration warnings.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done, rekindle, told};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::Minio;
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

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
        "  archives: [{{place: HERE/sealed, identities: [HERE/identity], prune: {{keep: {{maxBackups: 7}}}}}}]
  capture: {{enabled: false}}
  snapshots:
  - {{name: often, schedule: '@every 1s', to: ['HEREs/%s.db'], keep: {{last: 1}}, recipients: [{recipient}]}}
"
    );
    let config = place.configure("agent", &cluster, "", &fields);
    let mut agent = Guarding::start(&config);
    agent.wait_for("warning prod: archive main: the retention rule maxBackups takes precedence");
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
fn check_warns_about_unknown_recipients_and_a_shortened_log_window() {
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
    assert_eq!(
        check(&format!("sealed, identityFiles: [{}]", place.path("identity")), remote),
        (0, 0)
    );
    assert_eq!(check("sealed", &local), (0, 0));
    assert_eq!(check("archive", remote), (0, 0));
    assert_eq!(check("sealed", &format!("{remote}, recipients: [{recipient}]")), (0, 0));
    assert_eq!(check("sealed", &format!("{remote}, unencrypted: true")), (0, 0));
    assert_eq!(check("sealed", &format!("{remote}, recipients: [age1typo]")).0, 2);
    assert_eq!(check("archive, prune: {}", &local), (0, 0));
    assert_eq!(check("archive, prune: {keep: {daily: 7}}", &local), (0, 0));
    assert_eq!(check("archive, prune: {keep: {maxBackups: 7}}", &local), (0, 1));
}

/// Repeats the named request `id` until it has finished, and returns its job runs.
pub(super) fn run_request(address: &str, id: &str, jobs: &str) -> Vec<Value> {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let mut stream = TcpStream::connect(address).unwrap();
        let head = format!(
            "POST /api/v1/clusters/prod/requests?id={id}&jobs={jobs} HTTP/1.1\r\nHost: localhost\r\n\
             Authorization: Bearer {TOKEN}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).unwrap();
        // The agent may listen before it has loaded its clusters.
        if reply.starts_with("HTTP/1.1 200") {
            let body: Value =
                serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap();
            if body["pending"].as_array().unwrap().is_empty() {
                return body["records"].as_array().unwrap().clone();
            }
        }
        assert!(poll_again(deadline), "{reply}");
    }
}

pub(super) const TOKEN: &str = "operator-0123456789abcdef";

#[test]
fn all_destinations_get_one_snapshot_and_each_request_its_own() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let recipient = encrypted_archive(&place);
    fs::write(place.path("blocked"), "a file in place of a directory").unwrap();
    let http = format!("http: {{access: [{{name: a, token: {TOKEN}, roles: [view, operate]}}]}}\n");
    let start = |schedule: &str| {
        let fields = format!(
            "  snapshots:
  - {{name: a, schedule: '{schedule}', to: ['HEREa/%s.db', 'HEREblocked/%s.db']}}
  - {{name: b, schedule: '{schedule}', to: ['HEREb/%s.db'], recipients: [{recipient}]}}
"
        );
        Guarding::start(&place.configure("agent", &cluster, &http, &fields))
    };
    // `save` logs this line for each snapshot that it requests from etcd.
    let streams = |log: &[String]| log.iter().filter(|line| line.contains("saving from")).count();
    let name = |run: &Value| run["output"]["file"].as_str().unwrap().replace("/b/", "/a/");

    let mut agent = start("@yearly");
    let (address, jobs) = (agent.address(), "snapshot-a,snapshot-a-2,snapshot-b");
    let first = run_request(&address, "first", jobs);
    cluster.etcdctl(["put", "a", "1"]);
    let second = run_request(&address, "second", jobs);
    for (runs, revision) in [(&first, 1), (&second, 2)] {
        assert_ne!(runs[1]["outcome"], "done");
        assert_eq!([&runs[0]["output"]["revision"], &runs[2]["output"]["revision"]], [revision; 2]);
        assert_eq!(runs[0]["output"]["sha256"], runs[2]["output"]["sha256"]);
        assert_eq!(name(&runs[0]), name(&runs[2]));
    }
    assert_ne!(name(&first[0]), name(&second[0]));
    assert_eq!(run_request(&address, "first", jobs), first);
    assert_eq!(streams(&agent.stop()), 2);
    let copy = second[2]["output"]["file"].as_str().unwrap();
    assert!(fs::read(copy).unwrap().starts_with(b"age-encryption.org/v1\n"));
    let status = done(["status", copy, "--identity", &place.path("identity"), "-w=json"]);
    assert_eq!(serde_json::from_str::<Value>(&status).unwrap()["revision"], 2);

    let mut agent = start("@every 1s");
    agent.wait_for("snapshot-b: job succeeded");
    let mut log = agent.stop();
    log.truncate(log.iter().position(|line| line.contains("snapshot-b: job succeeded")).unwrap());
    assert_eq!(streams(&log), 1, "{log:#?}");
    assert!(!fs::exists(place.path("agent/clusters/prod/spool/shared-snapshot")).unwrap());
}
