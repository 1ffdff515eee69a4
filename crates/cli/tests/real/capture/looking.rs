//! Inspecting a running cluster, a snapshot, a stopped member or an archive gives the same results
//! as etcd.

use crate::capture::harness::{Place, put, revision_of, transaction};
use crate::harness::{done, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// A key that would change the title of a terminal, and one that is no UTF-8.
const HOSTILE: &str = "hostile/\x1b]0;owned\x07";
const SECRET: &str =
    r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s"},"data":{"p":"aHVzaA=="}}"#;

/// A cluster that was captured during a workload, with its own responses for comparison.
struct Followed {
    cluster: Cluster,
    place: Place,
    /// The flags that decrypt the archive. `_identity` holds the key file.
    keys: Vec<String>,
    _identity: tempfile::TempDir,
    /// Revisions from before and after a compaction.
    points: Vec<i64>,
    /// The cluster's keys at each of those revisions.
    known: BTreeMap<i64, Value>,
    /// The versions of `/config/app` by revision. `None` is a deletion.
    versions: Vec<(i64, Option<&'static str>)>,
}

impl Followed {
    fn new(sealed: bool) -> Self {
        let cluster = Cluster::start(Version::V3_6, Members(1));
        let directory = tempfile::tempdir().unwrap();
        let identity = directory.path().join("identity").display().to_string();
        let flag = format!("--generate-keys={identity}");
        let place = Place::with(&[if sealed { &flag } else { "--unencrypted" }]);
        let keys = if sealed { vec![format!("--identity={identity}")] } else { Vec::new() };
        let (points, known, versions) = (Vec::new(), BTreeMap::new(), Vec::new());
        let mut this = Self { cluster, place, keys, _identity: directory, points, known, versions };
        this.work();
        this
    }

    fn set(&mut self, value: Option<&'static str>) {
        let revision = match value {
            Some(value) => put(&self.cluster, "/config/app", value),
            None => revision_of(&self.cluster.etcdctl_json(["del", "/config/app"])),
        };
        self.versions.push((revision, value));
    }

    fn remember(&mut self) {
        let all = self.cluster.etcdctl_json(["get", "--prefix", ""]);
        self.points.push(revision_of(&all));
        self.known.insert(revision_of(&all), all["kvs"].clone());
    }

    fn work(&mut self) {
        let many = |from: u32, value: &str| {
            (from..from + 60).map(|n| format!("put /many/{n:03} {value}{n}\n")).collect::<String>()
        };
        self.set(Some(r#"{"size": 1, "name": "a"}"#));
        transaction(&self.cluster, &many(0, "first"));
        put(&self.cluster, "doomed", "x");
        put(&self.cluster, HOSTILE, "\x1b[2J");
        put(&self.cluster, "/registry/secrets/shop/s", SECRET);
        let mut capturing = self.place.capture(&self.cluster, "host", &[]);
        capturing.wait_for("writing to archive");
        self.set(Some(r#"{"size": 2, "name": "a"}"#));
        transaction(&self.cluster, &many(30, "second"));
        self.remember();
        self.set(None);
        self.cluster.etcdctl(["del", "doomed"]);
        self.cluster.etcdctl(["del", "--prefix", "/many/00"]);
        self.set(Some("anew"));
        self.remember();
        let compacted = self.points[1].to_string();
        self.cluster.etcdctl(["compact", "--physical", &compacted]);
        transaction(&self.cluster, &many(80, "third"));
        self.set(Some("anew again"));
        capturing.stop();
        // Save a base backup that has superseded key versions and no trace of the deleted keys.
        let endpoints = self.cluster.client_urls().join(",");
        let spool = self.place.path().join("spool").display().to_string();
        done(["save", &self.archive(), "--endpoints", &endpoints, "--spool", &spool]);
        self.remember();
    }

    fn archive(&self) -> String {
        self.place.archive().display().to_string()
    }

    /// Runs a command and parses its JSON output.
    fn json(&self, args: &[&str]) -> Value {
        let keys = if args.iter().any(|it| it.contains("archive")) { &self.keys[..] } else { &[] };
        let args = args.iter().copied().chain(keys.iter().map(String::as_str)).chain(["-w=json"]);
        let text = done(args);
        serde_json::from_str(&text).unwrap()
    }
}

/// etcdctl's key list without the values.
fn without_values(kvs: &Value) -> Value {
    let bytes = |kv: &Value| {
        let text = kv["value"].as_str().unwrap_or_default();
        text.trim_end_matches('=').len() * 3 / 4
    };
    let number = |value: &Value| value.as_i64().unwrap_or_default();
    let shown = |kv: &Value| {
        json!({
            "key": kv["key"], "create_revision": number(&kv["create_revision"]),
            "mod_revision": number(&kv["mod_revision"]), "version": number(&kv["version"]),
            "lease": number(&kv["lease"]), "bytes": bytes(kv),
        })
    };
    kvs.as_array().unwrap().iter().map(shown).collect()
}

/// The keys that differ between two lists, each with the kind of change.
fn differing(before: &Value, after: &Value) -> BTreeSet<(String, &'static str)> {
    let by_key = |kvs: &Value| -> BTreeMap<String, Value> {
        let kvs = kvs.as_array().unwrap().iter();
        kvs.map(|kv| (kv["key"].as_str().unwrap().to_owned(), kv["value"].clone())).collect()
    };
    let (before, after) = (by_key(before), by_key(after));
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).cloned().collect();
    let change = |key: String| match (before.get(&key), after.get(&key)) {
        (None, _) => Some((key, "added")),
        (_, None) => Some((key, "removed")),
        (one, other) => (one != other).then_some((key, "changed")),
    };
    keys.into_iter().filter_map(change).collect()
}

/// The keys and changes in a diff's JSON output. A diff escapes its keys, but the only unprintable
/// key here never changes.
fn told(diff: &Value) -> BTreeSet<(String, String)> {
    let keys = diff["keys"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    keys.map(|it| (text(&it["key"]), text(&it["change"]))).collect()
}

fn check(followed: &Followed, snapshot: &str) {
    let archive = followed.archive();
    let last = *followed.points.last().unwrap();
    // Each restore point must match etcd's response at that revision. So must a snapshot and the
    // cluster itself.
    for (revision, kvs) in &followed.known {
        let listed = followed.json(&["keys", &format!("{archive}@{revision}")]);
        assert_eq!(listed["kvs"], without_values(kvs), "{revision}");
        assert_eq!(listed["header"]["revision"], *revision);
        // Also get single keys. A key that does not exist must not be found.
        for key in ["doomed", "/many/005", "/many/045", "/many/100", "/config/app"] {
            let want = kvs.as_array().unwrap().iter().find(|kv| kv["key"] == encoded(key));
            let mut args = vec!["get".to_owned(), format!("{archive}@{revision}"), key.to_owned()];
            args.extend(followed.keys.iter().cloned());
            args.push("-w=json".to_owned());
            let output = rekindle(&args).output().unwrap();
            match want {
                None => assert_eq!(output.status.code(), Some(6), "{key} at {revision}"),
                Some(want) => {
                    let got: Value = serde_json::from_slice(&output.stdout).unwrap();
                    assert_eq!(got["kvs"][0]["value"], want["value"], "{key} at {revision}");
                    assert_eq!(got["kvs"][0]["mod_revision"], want["mod_revision"]);
                }
            }
        }
    }
    let want = without_values(&followed.known[&last]);
    assert_eq!(followed.json(&["keys", snapshot])["kvs"], want);
    // Restore points are compared either through the change log or by their full contents.
    let [first, second, _] = followed.points[..] else { panic!("three points") };
    let decoded = |found: BTreeSet<(String, &str)>| -> BTreeSet<(String, String)> {
        found.into_iter().map(|(key, change)| (decoded(&key), change.to_owned())).collect()
    };
    for (a, b) in [(first, second), (second, first), (first, last), (last, last)] {
        let want = decoded(differing(&followed.known[&a], &followed.known[&b]));
        let [from, to] = [a, b].map(|point| format!("{archive}@{point}"));
        assert_eq!(told(&followed.json(&["diff", &from, &to])), want, "{a} {b}");
        if b == last {
            assert_eq!(told(&followed.json(&["diff", &from, snapshot])), want, "{a} snapshot");
        }
    }
}

fn check_history(followed: &Followed) {
    let told = followed.json(&["history", &followed.archive(), "/config/app"]);
    let versions = told["versions"].as_array().unwrap();
    let got: Vec<_> = versions
        .iter()
        .map(|it| (it["revision"].as_i64().unwrap(), it["bytes"].as_u64(), it["deleted"] == true))
        .collect();
    let size = |value: &str| value.len() as u64;
    let want = followed.versions.iter().map(|(at, value)| (*at, value.map(size), value.is_none()));
    assert_eq!(got, want.collect::<Vec<_>>());
    // The version from before capture started has only an upper time bound. The others have
    // observed times.
    let times: Vec<_> = versions.iter().map(|it| it["timeIs"].as_str().unwrap()).collect();
    assert_eq!(times, ["notAfter", "seen", "seen", "seen", "seen"]);
    assert_eq!(versions[1]["changes"], json!([{"field": "size", "before": 1, "after": 2}]));
}

/// A query for a deleted key reports where the key still exists.
fn check_deleted(followed: &Followed) {
    let get = |source: &str| {
        let words = ["get", source, "doomed"].into_iter();
        rekindle(words.chain(followed.keys.iter().map(String::as_str))).output().unwrap()
    };
    let archive = followed.archive();
    let output = get(&archive);
    let printed = String::from_utf8(output.stderr).unwrap();
    let command = printed.split('`').nth(1).unwrap_or_else(|| panic!("{printed}"));
    assert_eq!(done(command.split(' ').skip(1)), "x");

    // The deletion is dated, and the suggested source still has the key.
    let found = followed.json(&["history", &archive, "doom", "--prefix"]);
    let changes = found["changes"].as_array().unwrap();
    let total = |name: &str| changes.iter().map(|it| it[name].as_u64().unwrap()).sum::<u64>();
    assert_eq!((total("created"), total("deleted")), (1, 1), "{found}");
    let deletion = changes.last().unwrap();
    assert!(deletion["first"]["time"].is_string(), "{found}");
    assert_eq!(get(deletion["sourceBefore"].as_str().unwrap()).stdout, b"x");
    let [diff, put_back] = [0, 1].map(|index| deletion["commands"][index].as_str().unwrap());
    done(diff.split(' ').skip(1));
    let endpoints = format!("--endpoints={}", followed.cluster.client_urls().join(","));
    let plan = done(put_back.split(' ').skip(1).chain([endpoints.as_str()]));
    assert!(plan.contains("create  1 key\n"), "{plan}");
}

fn encoded(key: &str) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(key)
}

fn decoded(key: &str) -> String {
    use base64::Engine;
    String::from_utf8(base64::engine::general_purpose::STANDARD.decode(key).unwrap()).unwrap()
}

#[test]
fn all_sources_match_etcd() {
    for sealed in [false, true] {
        let followed = Followed::new(sealed);
        let endpoints = format!("--endpoints={}", followed.cluster.client_urls().join(","));
        let snapshot = followed.place.path().join("snapshot.db").display().to_string();
        done(["save", &snapshot, &endpoints]);
        check(&followed, &snapshot);
        check_history(&followed);
        check_deleted(&followed);
        if sealed {
            continue;
        }
        let last = *followed.points.last().unwrap();
        let want = without_values(&followed.known[&last]);
        assert_eq!(followed.json(&["keys", "live", &endpoints])["kvs"], want);
        assert!(told(&followed.json(&["diff", &snapshot, "live", &endpoints])).is_empty());
        check_what_is_hidden(&followed, &snapshot);
        check_a_closed_pipe(&snapshot);
        let member = followed.cluster.member(0);
        member.stop();
        let stopped = member.data_dir().display().to_string();
        assert_eq!(followed.json(&["keys", &stopped])["kvs"], want);
    }
}

/// Neither Secret contents nor terminal control sequences are printed.
fn check_what_is_hidden(followed: &Followed, snapshot: &str) {
    let listed = done(["keys", snapshot]);
    assert!(listed.contains("hostile/\\x1b]0;owned\\x07") && !listed.contains('\x1b'), "{listed}");
    assert_eq!(done(["get", snapshot, HOSTILE]), "\x1b[2J", "to a pipe the value as it is");
    let archive = followed.archive();
    for source in [snapshot, &archive] {
        let named = ["get", source, "secret/s", "-n=shop", "-o=json"];
        let by_key = ["get", source, "/registry/secrets/shop/s"];
        for words in [&named[..], &by_key] {
            let shown = done(words);
            assert!(shown.contains("hidden") && !shown.contains("aHVzaA"), "{shown}");
            assert!(done(words.iter().chain(&["--show-secrets"])).contains("aHVzaA=="));
        }
        for format in ["-o=raw", "-w=json", "-w=simple", "-w=fields"] {
            let output = rekindle(by_key.iter().chain(&[format])).output().unwrap();
            assert_eq!((output.status.code(), output.stdout.len()), (Some(4), 0), "{format}");
        }
    }
}

/// A reader that closes the pipe early ends the command without an error.
fn check_a_closed_pipe(snapshot: &str) {
    let mut child = rekindle(["keys", snapshot, "-w=simple"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::with_capacity(16, child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &output.stderr[..]), (Some(0), &b""[..]));
}

/// A user with limited permissions can inspect the keys that those permissions cover.
#[test]
fn restricted_user_browses_permitted_keys() {
    let cluster = Cluster::start(Version::V3_6, Members(1));
    transaction(&cluster, "put /app/1 one\nput /app/2 two\nput /other/1 x\n");
    for words in [
        &["user", "add", "root:root-secret"][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "reader:reader-secret"],
        &["role", "add", "app"],
        &["role", "grant-permission", "app", "--prefix=true", "read", "/app/"],
        &["user", "grant-role", "reader", "app"],
        &["auth", "enable"],
    ] {
        cluster.etcdctl(words);
    }
    let endpoints = format!("--endpoints={}", cluster.client_urls().join(","));
    let keys = |prefix: &str| {
        let words = ["keys", "live", prefix, &endpoints, "--user=reader:reader-secret", "-w=json"];
        rekindle(words).output().unwrap()
    };
    let told: Value = serde_json::from_slice(&keys("/app/").stdout).unwrap();
    assert_eq!(told["kvs"].as_array().unwrap().len(), 2);
    assert!(told["header"]["revision"].as_i64().unwrap() > 1, "{told}");
    let output = keys("/other/");
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
}
