//! Tests of `rekindle check` against real clusters with faults.

use crate::harness::{DEADLINE, Logged, endpoints, exits, rekindle, told};
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Member, Members, Sites, etcdutl};
use rekindle_testkit::poll_again;
use serde_json::Value;
use std::net::TcpListener;
use std::time::Instant;

fn check(endpoints: &str, more: &[&str]) -> (i32, Value) {
    let words = [&["check", "-w=json", "--endpoints", endpoints], more].concat();
    let output = rekindle(words).output().unwrap();
    let json = serde_json::from_slice(&output.stdout);
    (output.status.code().unwrap(), json.unwrap_or_else(|_| panic!("{}", told(&output))))
}

fn names(checked: &Value) -> Vec<&str> {
    let findings = checked["findings"].as_array().unwrap().iter();
    findings.map(|finding| finding["name"].as_str().unwrap()).collect()
}

/// Repeats the check until it exits with `code`.
fn until(endpoints: &str, code: i32) -> Value {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let (is, checked) = check(endpoints, &[]);
        if is == code {
            return checked;
        }
        assert!(poll_again(deadline), "{is}: {checked:#}");
    }
}

/// One endpoint is enough to find all members, which then fail one after another.
#[test]
fn reports_members_failing_and_returning() {
    for version in Version::OLDEST_AND_LATEST {
        let cluster = Cluster::start(version, Members(3));
        let first = cluster.member(0).client_url();
        let checked = until(first, 0);
        assert_eq!(names(&checked), Vec::<&str>::new(), "{checked:#}");
        assert_eq!(
            (&checked["serving"], &checked["quorum"]),
            (&3.into(), &2.into()),
            "{checked:#}"
        );
        assert_eq!(checked["members"].as_array().unwrap().len(), 3, "{checked:#}");
        let (code, deep) = check(first, &["--deep"]);
        let hashes: Vec<_> =
            deep["members"].as_array().unwrap().iter().map(|it| it["hash"].as_u64()).collect();
        assert!(
            code == 0 && hashes[0].is_some() && hashes.iter().all(|it| *it == hashes[0]),
            "{deep:#}"
        );

        cluster.take_down(2, Member::kill);
        let checked = until(first, 10);
        assert!(names(&checked).contains(&"Down"), "{checked:#}");
        let down = checked["members"].as_array().unwrap().iter().find(|it| it["serves"] == false);
        assert_eq!(down.unwrap()["name"], cluster.member(2).name(), "{checked:#}");
        // Without a quorum, the member list of a single member is used.
        cluster.member(1).kill();
        let checked = until(first, 11);
        assert!(names(&checked).contains(&"NoQuorum"), "{checked:#}");
        assert_eq!(checked["members"].as_array().unwrap().len(), 3, "{checked:#}");
        std::thread::scope(|scope| {
            let cluster = &cluster;
            [1, 2].into_iter().for_each(|number| {
                scope.spawn(move || cluster.member(number).start());
            });
        });
        until(first, 0);
    }
}

/// Members restored from different backups form an available cluster that gives inconsistent
/// answers.
#[test]
fn reports_members_restored_from_different_backups() {
    let source = Cluster::start(Version::LATEST, Members(1));
    let directory = tempfile::tempdir().unwrap();
    let [older, newer] = ["older.db", "newer.db"].map(|name| {
        source.etcdctl(["put", "a", name]);
        let file = directory.path().join(name).display().to_string();
        source.etcdctl(["snapshot", "save", &file]);
        file
    });
    let sites = Sites::new(Members(3));
    for (site, file) in sites.iter().zip([&newer, &older, &newer]) {
        let place = site.data_dir().display().to_string();
        let (own, all) = (site.peer_url(), sites.initial_cluster());
        let words = ["snapshot", "restore", file, "--data-dir", &place, "--name", site.name()];
        let cluster = ["--initial-advertise-peer-urls", &own, "--initial-cluster", &all];
        etcdutl(Version::LATEST, words.into_iter().chain(cluster));
    }
    let cluster =
        Cluster::with(Version::LATEST).members(Members(3)).flag(LOG_HASHES).on(sites).start();
    let first = cluster.member(0).client_url();
    let (code, plain) = check(first, &[]);
    assert!(code == 10 && names(&plain).contains(&"Diverged"), "{plain:#}");
    let (code, deep) = check(first, &["--deep"]);
    assert_eq!((code, names(&deep)), (10, vec!["Diverged", "Hashes"]), "{deep:#}");
    assert_eq!(deep["findings"][1]["member"], cluster.member(1).name(), "{deep:#}");
    // All members now have that revision, but with different contents.
    cluster.etcdctl(["put", "b", "1"]);
    let (code, deep) = check(first, &["--deep"]);
    assert_eq!((code, names(&deep)), (10, vec!["Diverged", "Hashes"]), "{deep:#}");
    // A write on the older member alone aligns the revisions. The hashes still differ.
    etcdctl_with_input(&cluster, &["txn"], "value(\"a\") = \"older.db\"\n\nput d 1\n\n\n");
    write_and_compact(&cluster);
    let compacted = write_and_compact(&cluster);
    // A small database is scanned, although the members remember a hash.
    cluster.etcdctl(["put", "b", "2"]);
    let (code, deep) = check(first, &["--deep"]);
    assert_eq!((code, names(&deep)), (10, vec!["Hashes"]), "{deep:#}");
    assert_eq!(deep["hashed"]["revision"], compacted + 1, "{deep:#}");
    // In a large database, the remembered hashes show the difference.
    grow_beyond_short_scan(&cluster);
    write_and_compact(&cluster);
    let (code, deep) = check(first, &["--deep"]);
    assert_eq!((code, names(&deep)), (10, vec!["Hashes"]), "{deep:#}");
    assert_eq!(deep["hashed"]["revision"], compacted, "{deep:#}");
}

fn etcdctl_with_input(cluster: &Cluster, args: &[&str], input: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();
    let output =
        cluster.etcdctl_command().args(args).stdin(file.reopen().unwrap()).output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
}

/// Writes so much data that `check --deep` does not scan it unless forced.
fn grow_beyond_short_scan(cluster: &Cluster) {
    for number in 0..14 {
        etcdctl_with_input(cluster, &["put", &format!("k{number}")], &"v".repeat(1 << 20));
    }
}

/// Makes etcd log each hash that it remembers.
const LOG_HASHES: &str = "--log-level=info";

/// Compacts at a new revision, and returns it once every member has finished. Needs [`LOG_HASHES`].
fn write_and_compact(cluster: &Cluster) -> i64 {
    let revision = cluster.etcdctl_json(["put", "c", "1"])["header"]["revision"].as_i64().unwrap();
    cluster.etcdctl(["compact", &revision.to_string()]);
    for member in cluster.members() {
        member.wait_for_log(&format!("\"revision\":{revision},\"compact-revision\""));
    }
    revision
}

#[test]
fn deep_check_scans_large_databases_only_if_forced() {
    let cluster = Cluster::with(Version::LATEST).members(Members(2)).flag(LOG_HASHES).start();
    let first = cluster.member(0).client_url();
    grow_beyond_short_scan(&cluster);
    // A request for the only compaction could cause a scan.
    let compacted = write_and_compact(&cluster);
    let (code, deep) = check(first, &["--deep"]);
    assert_eq!((code, names(&deep)), (10, vec!["Unhashed"; 2]), "{deep:#}");
    assert!(deep["hashed"].is_null(), "{deep:#}");

    let newest = write_and_compact(&cluster);
    for (flag, source, revision) in
        [("--deep", "compaction", compacted), ("--force-hash-scan", "scan", newest)]
    {
        let (code, deep) = check(first, &[flag]);
        let want = serde_json::json!({"source": source, "revision": revision, "members": 2});
        assert_eq!((code, &deep["hashed"]), (0, &want), "{deep:#}");
    }
}

/// Endpoints that have never answered may not be a cluster at all.
#[test]
fn hanging_members_are_unreachable() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    cluster.members().iter().for_each(Member::freeze);
    let printed = exits(12, ["check", "--endpoints", &endpoints(&cluster), "--timeout=2s"]).all();
    assert!(printed.contains("no endpoint is reachable"), "{printed}");
    exits(12, ["check", "--endpoints=http://127.0.0.1:1"]);
}

/// Every endpoint is contacted while none has answered or timed out.
#[test]
fn hanging_members_are_asked_in_parallel() {
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let urls = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
    let mut command = rekindle(["check", "--endpoints", &urls.join(",")]);
    let timeouts = ["timeout", "dial-timeout", "command-timeout", "keepalive-timeout"];
    command.args(timeouts.map(|flag| format!("--{flag}=1h")));
    let _check = Logged::start(command);
    let deadline = Instant::now() + DEADLINE;
    let mut connections = Vec::new();
    for listener in &listeners {
        listener.set_nonblocking(true).unwrap();
        connections.push(loop {
            if let Ok(connection) = listener.accept() {
                break connection;
            }
            assert!(poll_again(deadline), "{} endpoints were contacted", connections.len());
        });
    }
}

/// A learner does not count as a voter, and a member that never started is reported.
#[test]
fn reports_learners_and_unstarted_members() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let first = cluster.member(0).client_url();
    cluster.etcdctl(["member", "add", "new", "--learner", "--peer-urls=http://127.0.0.1:1"]);
    let (code, checked) = check(first, &[]);
    assert_eq!((code, names(&checked)), (10, vec!["NotStarted"]), "{checked:#}");
    assert_eq!((&checked["voters"], &checked["quorum"]), (&1.into(), &1.into()), "{checked:#}");
}

/// With `--state`, a failure and a recovery each count only after their threshold.
#[test]
fn state_file_applies_thresholds() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let first = cluster.member(0).client_url();
    until(first, 0);
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().join("state.json").display().to_string();
    let look =
        || check(first, &["--state", &state, "--failure-threshold=2", "--success-threshold=2"]).0;
    assert_eq!(look(), 0);
    cluster.take_down(2, Member::kill);
    until(first, 10);
    assert_eq!([look(), look()], [0, 10]);
    cluster.member(2).start();
    until(first, 0);
    assert_eq!([look(), look()], [10, 0]);
    std::fs::write(&state, "{").unwrap();
    assert_eq!(look(), 0, "what is damaged begins anew");
}

/// With TLS and authentication, the certificate's expiry is reported, and a user without
/// permissions still gets the health status.
#[test]
fn works_with_tls_and_authentication() {
    let ca = Ca::new("etcd-ca");
    let server = ca.issue("server", &Leaf::server());
    let client = ca.issue("client", &Leaf::client("nobody"));
    let cluster = Cluster::with(Version::LATEST).mutual_tls(&ca, &server).auth().start();
    let path = |path: &std::path::Path| path.display().to_string();
    let (ca, cert, key) = (path(&ca.path()), path(&client.cert), path(&client.key));
    let keys = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let (code, checked) = check(cluster.member(0).client_url(), &keys);
    assert!(checked["members"][0]["certificateExpires"].is_string(), "{checked:#}");
    assert!(checked["members"][0]["clockAheadSeconds"].is_number(), "{checked:#}");
    assert_eq!(checked["members"][0]["serves"], true, "{checked:#}");
    assert!(code == 0 || names(&checked) == ["Certificate"], "{checked:#}");
}

/// A database that has reached its quota is reported.
#[test]
fn reports_full_database() {
    let quota = "--quota-backend-bytes=2097152";
    let cluster = Cluster::with(Version::LATEST).flag(quota).start();
    let first = cluster.member(0).client_url();
    let value = "v".repeat(100_000);
    for number in 0..60 {
        let mut put = cluster.etcdctl_command();
        let full =
            !put.args(["put", &format!("k{number}"), &value]).output().unwrap().status.success();
        if full {
            break;
        }
    }
    let (code, checked) = check(first, &[]);
    assert_eq!(code, 10, "{checked:#}");
    assert!(
        names(&checked).contains(&"NoSpace") && names(&checked).contains(&"Quota"),
        "{checked:#}"
    );
}
