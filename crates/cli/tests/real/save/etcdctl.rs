//! etcdctl's commands give the output of the real etcdctl.

use crate::harness::{bare, done, endpoints};
use crate::save::command::Target;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Member, Members, etcdutl};
use serde_json::Value;

/// The output of a command, with the flags before the verb.
fn ours(endpoints: &str, line: &str) -> String {
    done(bare().args(["--endpoints", endpoints]).args(line.split(' ')))
}

/// The cells of a table or the lines of other output, without alignment and rules.
fn cells(output: &str) -> Vec<&str> {
    let lines = output.lines().filter(|line| !line.starts_with('+'));
    lines.flat_map(|line| line.split('|')).map(str::trim).collect()
}

/// Compares with etcdctl. Raft's index advances by itself, so etcdctl runs before and after.
#[track_caller]
fn check_same(cluster: &Cluster, line: &str) {
    let before = cluster.etcdctl(line.split(' '));
    let ours = ours(&endpoints(cluster), line);
    let after = cluster.etcdctl(line.split(' '));
    let (ours, before, after) = (cells(ours.trim()), cells(before.trim()), cells(after.trim()));
    assert!(ours == before || ours == after, "{line}\n{ours:?}\n{after:?}");
}

#[test]
fn queries_print_what_etcdctl_prints() {
    let cluster = Cluster::start(Version::V3_6, Members(1));
    cluster.etcdctl(["put", "key", "value"]);
    // Defragmenting commits the backend, so that its size stays the same from here on.
    assert!(
        ours(&endpoints(&cluster), "defrag").starts_with("Finished defragmenting etcd member[")
    );
    for verb in ["member list", "endpoint status", "endpoint hashkv", "endpoint status --cluster"] {
        for format in ["", " -w table", " -w json", " -w fields"] {
            check_same(&cluster, &format!("{verb}{format}"));
        }
    }
    check_same(&cluster, "member list -w json --hex");
    check_same(&cluster, "alarm list -w json");

    let target = Target::new();
    let file = target.file().display().to_string();
    let port = cluster.member(0).client_address().replace("127.0.0.1", "");
    ours(&port, &format!("snapshot save {file}"));
    let status = etcdutl(Version::V3_6, ["snapshot", "status", &file]);
    // Rekindle pads the hash to eight digits, and etcdutl does not.
    let own = ours(&port, &format!("snapshot status {file}"));
    assert_eq!(own.trim().trim_start_matches('0'), status.trim());
    let restored = target.dir().join("restored");
    let flags =
        format!("--data-dir={} --skip-hash-check=false --bump-revision=0", restored.display());
    ours(&port, &format!("snapshot restore {file} {flags}"));
    let hash = |source: &str| ours(&port, &format!("hashkv {source} -w simple"));
    assert_eq!(hash(&restored.display().to_string()), hash(&file));
}

#[test]
fn a_stopped_member_is_unhealthy_and_blocks_defragmentation() {
    let cluster = Cluster::start(Version::V3_4, Members(3));
    let first = cluster.member(0).client_url();
    assert_eq!(ours(first, "endpoint health --cluster").lines().count(), 3);
    assert_eq!(ours(first, "defrag --cluster").lines().count(), 3);
    cluster.take_down(2, Member::stop);
    let run = |line: &str| {
        let output = bare().args(line.split(' ')).args(["--endpoints", first]).output().unwrap();
        (output.status.code(), output.stdout)
    };
    let (code, stdout) = run("endpoint health --cluster -w json");
    let health: Vec<Value> = serde_json::from_slice(&stdout).unwrap();
    let stopped = health.iter().find(|it| it["endpoint"] == cluster.member(2).client_url());
    assert_eq!((code, &stopped.unwrap()["health"]), (Some(1), &Value::Bool(false)));
    let (code, stdout) = run("endpoint status --cluster -w json");
    assert_eq!((code, serde_json::from_slice::<Vec<Value>>(&stdout).unwrap().len()), (Some(1), 2));
    assert_eq!(run("defrag --cluster"), (Some(5), Vec::new()));
}

#[test]
fn an_alarm_is_listed_and_makes_the_endpoint_unhealthy() {
    let cluster = Cluster::with(Version::V3_6).flag("--quota-backend-bytes=100000").start();
    let value = "x".repeat(100_000);
    let put = cluster.etcdctl_command().args(["put", "key", &value]).output().unwrap();
    assert!(!put.status.success());
    for format in ["simple", "json", "fields"] {
        check_same(&cluster, &format!("alarm list -w {format}"));
    }
    let health = bare().args(["endpoint", "health", "--endpoints", &endpoints(&cluster)]).output();
    let health = health.unwrap();
    assert_eq!(health.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&health.stderr).contains("NOSPACE"));
}
