//! Capture records member hashes without making etcd scan a large database.

use crate::capture::harness::{Place, put, revision_of, transaction};
use crate::harness::{DEADLINE, done};
use rekindle_archive::{Archive, Store};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

/// Starts a member whose database is too large for a scan by default.
fn large_cluster(version: Version) -> Cluster {
    let cluster = Cluster::start(version, Members(1));
    let value = "x".repeat(1 << 20);
    (0..12).for_each(|key| transaction(&cluster, &format!("put large-{key} {value}\n")));
    // A compaction commits the backend, which updates the size that the member reports.
    compact(&cluster, put(&cluster, "a", "first"));
    cluster
}

fn compact(cluster: &Cluster, revision: i64) {
    cluster.etcdctl(["compact", "--physical", &revision.to_string()]);
}

fn metrics(cluster: &Cluster) -> String {
    let mut stream = TcpStream::connect(cluster.member(0).client_address()).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics).unwrap();
    metrics
}

/// The number of HashKV scans that the member has made.
fn scans(cluster: &Cluster) -> u64 {
    let name = "etcd_mvcc_hash_rev_duration_seconds_count ";
    metrics(cluster).lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
}

fn has_rejected_a_scan(cluster: &Cluster) -> bool {
    let labels = r#"grpc_server_handled_total{grpc_code="OutOfRange",grpc_method="HashKV""#;
    metrics(cluster).lines().any(|line| line.starts_with(labels) && !line.ends_with(" 0"))
}

fn witnesses(place: &Place) -> usize {
    Archive::open(Store::directory(&place.archive()).unwrap()).unwrap().witnesses().unwrap().len()
}

/// Verifies the archive, and returns the numbers of matching and incomparable member hashes.
fn verify(place: &Place) -> (Option<u64>, Option<u64>) {
    let location = place.archive().display().to_string();
    let report = done(["archive", "verify", "--level=proven", "-w=json", &location]);
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["verdict"], "OK", "{report}");
    (report["witnesses"].as_u64(), report["witnessesNotCompared"].as_u64())
}

/// Each compaction leaves no live key, for which etcd's remembered hash differs from a scan's.
#[test]
fn compaction_hashes_are_recorded_without_a_scan() {
    let cluster = large_cluster(Version::LATEST);
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let deadline = Instant::now() + DEADLINE;
    while witnesses(&place) == 0 {
        assert!(poll_again(deadline), "no member hash was stored");
        put(&cluster, "a", "again");
        let emptied = revision_of(&cluster.etcdctl_json(["del", "--from-key", "a"]));
        place.wait_until_it_has(emptied);
        compact(&cluster, emptied);
    }
    capturing.stop();
    assert_eq!(scans(&cluster), 0);
    assert_eq!(verify(&place), (Some(1), Some(0)));
}

#[test]
fn large_database_is_scanned_only_if_forced() {
    let cluster = large_cluster(Version::V3_4);
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &["--hash-check-interval=1s"]);
    capturing.wait_for("--force-hash-scan");
    capturing.stop();
    assert_eq!((scans(&cluster), verify(&place)), (0, (Some(0), Some(0))));

    put(&cluster, "a", "second");
    let flags = ["--hash-check-interval=1s", "--force-hash-scan"];
    let capturing = place.capture(&cluster, "host", &flags);
    let deadline = Instant::now() + DEADLINE;
    while witnesses(&place) == 0 {
        assert!(poll_again(deadline), "no member hash was stored");
    }
    capturing.stop();
    assert_eq!(verify(&place), (Some(1), Some(0)));
}

/// etcd 3.4 does not hash its compact revision.
#[test]
fn compaction_at_the_newest_revision_is_no_warning() {
    let cluster = Cluster::start(Version::V3_4, Members(1));
    compact(&cluster, put(&cluster, "a", "first"));
    let place = Place::new();
    let flags = ["--hash-check-interval=1s", "--force-hash-scan"];
    let capturing = place.capture(&cluster, "host", &flags);
    let deadline = Instant::now() + DEADLINE;
    while !has_rejected_a_scan(&cluster) {
        assert!(poll_again(deadline), "no hash was requested");
    }
    put(&cluster, "a", "second");
    while witnesses(&place) == 0 {
        assert!(poll_again(deadline), "no member hash was stored");
    }
    let output = capturing.stop();
    assert!(!output.iter().any(|line| line.contains("warning")), "{output:#?}");
}
