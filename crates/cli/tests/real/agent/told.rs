//! Alert notifications, configuration reloads and `agent --check`.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done, rekindle, told as printed};
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

/// Starts an HTTP server that accepts every request. Returns its address and a channel of request
/// lines and bodies.
pub fn listener() -> (String, Receiver<(String, String)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (tell, told) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let (mut first, mut length) = (String::new(), 0);
            stream.read_line(&mut first).unwrap();
            loop {
                let mut line = String::new();
                stream.read_line(&mut line).unwrap();
                if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
                    length = value.trim().parse().unwrap();
                }
                if line.trim().is_empty() {
                    break;
                }
            }
            let mut body = vec![0; length];
            stream.read_exact(&mut body).unwrap();
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            stream.get_mut().write_all(answer).unwrap();
            if tell.send((first, String::from_utf8(body).unwrap())).is_err() {
                return;
            }
        }
    });
    (address, told)
}

#[test]
fn test_alert_reports_each_webhook_without_secrets() {
    let place = Place::new();
    let (address, requests) = listener();
    let config = place.path("agent.yaml");
    let yaml = format!(
        "webhooks:
- {{format: slack, url: 'file:{missing}'}}
- {{name: chat, format: discord, url: '${{URL}}'}}
- {{format: pagerduty, url: 'http://{address}/enqueue', routingKey: '${{KEY}}'}}
clusters:
- {{name: a, endpoints: ['{address}'], snapshots: [{{name: a, schedule: '@daily', to: [/a]}}]}}
",
        missing = place.path("missing")
    );
    fs::write(&config, yaml).unwrap();
    let run = |flags: &[&str]| {
        let mut command = rekindle(["agent", "test-alert", "--config", config.as_str()]);
        command.env("URL", format!("http://{address}/canary")).env("KEY", "canary");
        let output = command.args(flags).output().unwrap();
        assert!(!printed(&output).contains("canary"), "{}", printed(&output));
        output
    };
    let next = || -> serde_json::Value {
        serde_json::from_str(&requests.recv_timeout(DEADLINE).unwrap().1).unwrap()
    };
    let output = run(&["-w", "json"]);
    assert_eq!(output.status.code(), Some(1), "{}", printed(&output));
    let result: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let statuses = [0, 1, 2].map(|index| result["webhooks"][index]["status"].clone());
    assert_eq!(statuses, ["failed", "delivered", "delivered"]);
    let (chat, trigger, resolve) = (next(), next(), next());
    assert_eq!(chat["embeds"][0]["title"], "Warning: Test notification (TestAlert)");
    assert_eq!([&trigger["event_action"], &resolve["event_action"]], ["trigger", "resolve"]);
    assert_eq!([&trigger["routing_key"], &resolve["routing_key"]], ["canary"; 2]);
    assert_eq!(trigger["dedup_key"], resolve["dedup_key"]);
    for (webhook, code) in [("chat", 0), ("pagerduty", 0), ("0", 1), ("unknown", 2)] {
        assert_eq!(run(&["--webhook", webhook]).status.code(), Some(code), "{webhook}");
    }
}

#[test]
fn failure_alerts_fire_until_resolved() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let (address, told) = listener();
    let more = format!(
        "webhooks: [{{url: 'http://{address}/alarms?token=canary'}}]\nheartbeat: {{url: 'http://{address}/alive', every: 1s}}\n"
    );
    // A directory at the snapshot's path makes the job fail until it is removed.
    fs::create_dir_all(place.path("backup/snapshot.db")).unwrap();
    let config = place.configure(
        "agent",
        &cluster,
        &more,
        "  snapshots:
  - {name: often, schedule: '@every 1s', to: [HERE/backup/snapshot.db]}
",
    );
    let mut agent = Guarding::start(&config);
    let wait_for = |want: &str| loop {
        let (first, body) = told.recv_timeout(DEADLINE).unwrap();
        if first.contains(want) || body.contains(want) {
            return body;
        }
    };
    let alarm = wait_for("JobFailed");
    let alarm: serde_json::Value = serde_json::from_str(&alarm).unwrap();
    assert_eq!(
        (&*alarm["status"].to_string(), &*alarm["cluster"].to_string()),
        ("\"firing\"", "\"prod\"")
    );
    assert!(alarm["summary"].to_string().contains("is a directory"), "{alarm}");
    assert!(alarm["remedy"].to_string().contains("rekindle save"), "{alarm}");
    fs::remove_dir(place.path("backup/snapshot.db")).unwrap();
    agent.wait_for("snapshot-often: job succeeded");
    wait_for("resolved");
    wait_for("/alive");
    let printed = agent.stop();
    assert!(!printed.iter().any(|line| line.contains("canary")), "{printed:#?}");
}

/// A valid changed configuration is applied, and an invalid one is reported.
#[test]
fn reloads_only_valid_configuration() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let job = |name: &str| {
        format!("  snapshots:\n  - {{name: {name}, schedule: '@every 1s', to: [HERE/{name}.db]}}\n")
    };
    let config = place.configure("agent", &cluster, "", &job("one"));
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    agent.wait_for("snapshot-one: job succeeded");
    place.configure("agent", &cluster, "", &job("two").replace("schedule", "shedule"));
    agent.reload(&config);
    let line = agent.wait_for("cannot reload the configuration");
    assert!(line.contains("did you mean schedule?"), "{line}");
    Guarding::wait_for_metric(&address, "rekindle_config_good 0");
    agent.wait_for("snapshot-one: job succeeded");
    place.configure("agent", &cluster, "", &job("two"));
    agent.reload(&config);
    agent.wait_for("snapshot-two: job succeeded");
    Guarding::wait_for_metric(&address, "rekindle_config_good 1");
    agent.stop();
    // A second agent cannot use the same state directory.
    let mut one = Guarding::start(&config);
    one.wait_for("agent started");
    let mut other = Guarding::start(&config);
    other.wait_for("in use by another agent");
}

/// If a cluster's state directory cannot be created, an alert fires until it can, and other
/// clusters keep running.
#[test]
fn cluster_startup_failure_does_not_affect_others() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let job = |name: &str| {
        format!("  snapshots:\n  - {{name: {name}, schedule: '@every 1s', to: [HERE/{name}.db]}}\n")
    };
    let config = place.configure("agent", &cluster, "", &job("one"));
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    agent.wait_for("snapshot-one: job succeeded");
    let kept = place.path("agent/config.yaml");
    assert_eq!(fs::metadata(&kept).unwrap().permissions().mode() & 0o777, 0o600);
    let in_the_way = place.path("agent/clusters/other");
    fs::write(&in_the_way, "").unwrap();
    let endpoints = cluster.client_urls().join(", ");
    let other = format!("- name: other\n  endpoints: [{endpoints}]\n{}", job("two"));
    place.configure("agent", &cluster, "", &(job("one") + &other));
    agent.reload(&config);
    let line = agent.wait_for("NotGuarded");
    assert!(line.contains("creating") && line.contains("clusters/other"), "{line}");
    agent.wait_for("snapshot-one: job succeeded");
    fs::remove_file(&in_the_way).unwrap();
    agent.wait_for("alert resolved: Backups cannot start (NotGuarded");
    agent.wait_for("snapshot-two: job succeeded");
    // Pausing one cluster does not affect the other.
    let words = ["--config", config.to_str().unwrap(), "agent", "pause", "--reason=moving"];
    done(words.iter().chain(&["--config-cluster=other"]));
    Guarding::wait_for_metric(&address, "rekindle_cluster_paused{cluster=\"other\"} 1");
    Guarding::wait_for_metric(&address, "rekindle_cluster_paused{cluster=\"prod\"} 0");
    agent.wait_for("snapshot-one: job succeeded");
    agent.stop();
}

/// `agent --check` reports everything that the configuration refers to and that is missing on this
/// host.
#[test]
fn missing_host_files_are_reported_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("agent.yaml");
    let yaml = "\
state: /nowhere
webhooks: [{url: 'file:/no/webhook'}]
clusters:
- name: prod
  endpoints: ['127.0.0.1:1']
  cacert: /no/ca.crt
  password: canary
  user: root
  archives:
  - place: /no/archive
    identities: [/no/identity.txt]
    drill: {etcd: /no/etcd}
  snapshots:
  - name: daily
    schedule: '@daily'
    to: ['s3://bucket/etcd-%Y.db', /no/etcd-%Y.db]
    store: {variables: {AWS_SECRET_ACCESS_KEY: '${NONE}'}}
";
    fs::write(&config, yaml).unwrap();
    fs::set_permissions(&config, fs::Permissions::from_mode(0o644)).unwrap();
    let words = ["agent", "--check", "--config", config.to_str().unwrap()];
    let output = rekindle(words).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", printed(&output));
    for want in [
        "webhook URL: reading /no/webhook: ",
        "cluster prod: reading /no/ca.crt: ",
        "archive main: reading /no/identity.txt: ",
        "archive main: drill: ",
        "snapshots daily: AWS_SECRET_ACCESS_KEY: environment variable NONE is not set",
        "warning: cluster prod: snapshots daily: /no does not exist",
        "contains secrets and is readable by all users",
    ] {
        assert!(printed(&output).contains(want), "{want}: {}", printed(&output));
    }
    assert!(!printed(&output).contains("canary"));
    // Files that exist but do not belong together.
    let ca = Ca::new("etcd-ca");
    let (one, other) =
        (ca.issue("one", &Leaf::client("one")), ca.issue("two", &Leaf::client("two")));
    let yaml = |ca: &Path, cert: &Path, key: &Path| {
        format!(
            "state: /nowhere\nlisten: off\nclusters:\n- name: prod\n  endpoints: ['https://127.0.0.1:1']\n  cacert: {}\n  cert: \
             {}\n  key: {}\n  snapshots: [{{name: a, schedule: '@daily', to: [/tmp/a.db]}}]\n",
            ca.display(),
            cert.display(),
            key.display()
        )
    };
    let check = |yaml: String| {
        fs::write(&config, yaml).unwrap();
        rekindle(words).output().unwrap()
    };
    let good = check(yaml(&ca.path(), &one.cert, &one.key));
    assert!(good.status.success(), "{}", printed(&good));
    let mixed = check(yaml(&ca.path(), &one.cert, &other.key));
    assert_eq!(mixed.status.code(), Some(2), "{}", printed(&mixed));
    let empty = check(yaml(&one.key, &one.cert, &one.key));
    assert_eq!(empty.status.code(), Some(2), "{}", printed(&empty));
}

/// `agent --check` rejects jobs that need a private key if none is configured.
#[test]
fn jobs_that_read_encrypted_archive_require_identity() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let (sealed, keys) = (place.path("sealed"), place.path("keys"));
    fs::create_dir(&keys).unwrap();
    let (one, other) = (format!("{keys}/one.txt"), format!("{keys}/other.txt"));
    let init = ["archive", "init", &sealed, "--generate-keys", &one, "--generate-keys", &other];
    assert!(rekindle(init).output().unwrap().status.success());
    let check = |fields: &str| {
        let fields = format!("  archives:\n  - place: HERE/sealed\n{fields}");
        let config = place.configure("agent", &cluster, "", &fields);
        let words = ["agent", "--check", "--config", config.to_str().unwrap()];
        rekindle(words).output().unwrap()
    };
    let refused = check("    prune: {}\n    drill: {}\n");
    assert_eq!(refused.status.code(), Some(2), "{}", printed(&refused));
    assert!(printed(&refused).contains("a private key is required for prune, drill"));
    let good = check("    prune: {}\n    identities: [HERE/keys/one.txt]\n");
    assert!(good.status.success(), "{}", printed(&good));
    assert!(printed(&good).contains("prune-main"), "{}", printed(&good));
    assert!(check("").status.success(), "continuous backup needs only the public keys");
    // A missing archive is only a warning, because it may be created later.
    let nothing = place.configure("agent", &cluster, "", "  archives: [{place: HERE/nothing}]\n");
    let words = ["agent", "--check", "--config", nothing.to_str().unwrap()];
    let warned = rekindle(words).output().unwrap();
    assert!(
        warned.status.success() && printed(&warned).contains("warning"),
        "{}",
        printed(&warned)
    );
}
