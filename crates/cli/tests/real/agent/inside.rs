//! Browsing an archive through the agent's API, and `rekindle top`.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::poll_again;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

const ACCESS: &str = "http:
  access:
  - {name: alice, token: alice-0123456789abcdef}
  - {name: carol, token: carol-0123456789abcdef, roles: [readSecrets]}
";
const SECRET: &str = r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"db","namespace":"shop"},"data":{"password":"aHVzaA=="}}"#;

/// Requests an API path as user `who`, and returns the raw response.
fn ask(address: &str, who: &str, path: &str) -> String {
    request(address, who, &format!("/api/v1/clusters/prod/{path}"))
}

fn request(address: &str, who: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\
         Authorization: Bearer {who}-0123456789abcdef\r\n\r\n"
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Polls until the response no longer starts with `early`, the text of an agent that is still
/// starting.
fn once_it_is_not(early: &str, mut ask: impl FnMut() -> String) -> String {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let answer = ask();
        if !answer.starts_with(early) {
            return answer;
        }
        assert!(poll_again(deadline), "{answer}");
    }
}

#[test]
fn secrets_of_an_archive_are_masked_by_the_command_that_reads_it() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "/registry/secrets/shop/db", SECRET]);
    let place = Place::new();
    let fields = "  archives: [{place: HERE/archive, prune: {}}]\n";
    let config = place.configure("agent", &cluster, ACCESS, fields);
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    agent.wait_for("saved base backup of revision");
    // The request succeeds as soon as the agent has listed the archive.
    let path = "value?key=/registry/secrets/shop/db";
    let masked = once_it_is_not("HTTP/1.1 503", || ask(&address, "alice", path));
    assert!(masked.contains("password: (4 bytes, hidden)") && !masked.contains("aHVz"), "{masked}");
    let shown = ask(&address, "carol", &format!("{path}&secrets=shown"));
    assert!(shown.contains("password: aHVzaA=="), "{shown}");
    for (path, want) in [
        ("prefixes", "\"prefix\":\"/registry/\""),
        ("keys?prefix=/registry/", "\"count\":1"),
        ("history?key=/registry/secrets/shop/db", "\"version\":1"),
        ("changes?from=2020-01-01T00:00:00Z", "no base backup from before 2020"),
        ("restore-plan", "Restore plan"),
        ("prune-plan", "\"reason\":\"newest backup\""),
        // A key that looks like a flag is treated as a key.
        ("value?key=--help&secrets=shown", "requires the role readSecrets"),
    ] {
        let answer = ask(&address, "alice", path);
        assert!(answer.contains(want), "{path}: {answer}");
    }
    let answer = ask(&address, "carol", "value?key=--help&secrets=shown");
    assert!(answer.starts_with("HTTP/1.1 404") && answer.contains("--help not found"), "{answer}");
    cluster.etcdctl(["put", "/registry/secrets/shop/db", &SECRET.replace("aHVzaA==", "aHVzaHk=")]);
    let changes = "/clusters/prod/changes?from=2020-01-01T00:00:00Z&fromPoint=2&namespace=shop";
    let deadline = Instant::now() + DEADLINE;
    let page = loop {
        let page = request(&address, "alice", changes);
        if page.contains("data.password") {
            break page;
        }
        assert!(poll_again(deadline), "{page}");
    };
    assert!(page.contains("secrets/db -n shop") && !page.contains("aHVz"), "{page}");
    assert!(page.contains("put-back") && page.contains(config.to_str().unwrap()), "{page}");
    assert!(!request(&address, "stranger", changes).contains("secrets/db"));
    let token = place.path("token");
    fs::write(&token, "alice-0123456789abcdef\n").unwrap();
    let url = format!("http://{address}");
    let deadline = Instant::now() + DEADLINE;
    let top = loop {
        let top = done(["top", "--url", &url, "--token-file", &token]);
        if top.starts_with("Restorable") || !poll_again(deadline) {
            break top;
        }
    };
    assert!(top.starts_with("Restorable") && top.contains("prod"), "{top}");
    agent.stop();
}
