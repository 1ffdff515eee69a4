//! Tests of `rekindle undo` on a real etcd. `cargo xtask undo` tests it with Kubernetes.

use crate::capture::harness::{Place, put, revision_of, transaction};
use crate::harness::{done, endpoints, exits, failed};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::{Value, json};

fn value_of(cluster: &Cluster, key: &str) -> String {
    cluster.etcdctl(["get", key, "--print-value-only"]).trim().to_owned()
}

#[test]
fn restores_deleted_keys_and_keeps_later_writes() {
    let (cluster, place) = (Cluster::start(Version::V3_4, Members(1)), Place::new());
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    let lease = cluster.etcdctl_json(["lease", "grant", "600"])["ID"].as_i64().unwrap();
    cluster.etcdctl(["put", "/app/lock", "held", &format!("--lease={lease:x}")]);
    transaction(&cluster, "put /app/1 old\nput /app/2 two\nput /app/3 three\nput /other x\n");
    put(&cluster, "/app/1", "one");
    cluster.etcdctl(["del", "--prefix", "/"]);
    // `undo` itself waits until the archive has this write.
    put(&cluster, "/app/3", "later");
    let (archive, endpoints) = (place.archive(), format!("--endpoints={}", endpoints(&cluster)));
    let undo =
        |more: &[&'static str]| [&["undo", archive.to_str().unwrap(), &endpoints], more].concat();

    assert!(failed(2, undo(&["--yes"])).contains("must say what to restore"));
    failed(2, undo(&["--yes", "--prefix="]));
    failed(6, undo(&["--yes", "--prefix=/none/"]));
    assert!(done(undo(&["--dry-run"])).contains("create  3 keys"));
    failed(4, undo(&["--prefix=/app/"]));
    assert_eq!(value_of(&cluster, "/app/1"), "");

    let result: Value =
        serde_json::from_str(&exits(1, undo(&["--prefix=/app/", "--yes", "-w=json"])).stdout)
            .unwrap();
    let reasons = result["items"].as_array().unwrap().iter().map(|item| item["reason"].clone());
    assert_eq!(reasons.collect::<Value>(), json!([null, null, "nameReused", "lease"]));
    let keys = ["/app/1", "/app/2", "/app/3", "/app/lock", "/other"];
    assert_eq!(keys.map(|key| value_of(&cluster, key)), ["one", "two", "later", "", ""]);

    capture.stop();
    cluster.etcdctl(["del", "/app/1"]);
    assert!(failed(4, undo(&["--prefix=/", "--yes"])).contains("newest deletions may be missing"));
    failed(4, undo(&["--prefix=/", "--yes", "--until=1s"]));
}

/// Neither a lock that its holder has taken again nor a later change to a restored key is a failure.
#[test]
fn a_successful_undo_can_be_repeated() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    let lease = cluster.etcdctl_json(["lease", "grant", "600"])["ID"].as_i64().unwrap();
    let lock =
        |holder| cluster.etcdctl(["put", "/app/lock", holder, &format!("--lease={lease:x}")]);
    lock("one");
    put(&cluster, "/app/count", "1");
    cluster.etcdctl(["del", "--prefix", "/app/"]);
    lock("two");
    let (archive, endpoints) = (place.archive(), format!("--endpoints={}", endpoints(&cluster)));
    let undo = ["undo", archive.to_str().unwrap(), &endpoints, "--prefix=/app/", "--yes"];
    done(undo);
    assert_eq!(value_of(&cluster, "/app/count"), "1");
    put(&cluster, "/app/count", "2");
    done(undo);
    assert_eq!(["/app/count", "/app/lock"].map(|key| value_of(&cluster, key)), ["2", "two"]);
}

#[test]
fn a_gap_in_the_period_is_no_success() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (archive, endpoints) = (place.archive(), format!("--endpoints={}", endpoints(&cluster)));
    let archive = archive.to_str().unwrap();
    let since = put(&cluster, "/app/unseen", "1").to_string();
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    place.wait_until_it_has(put(&cluster, "/app/seen", "1"));
    capture.stop();
    cluster.etcdctl(["del", "/app/unseen"]);
    put(&cluster, "mark", "1");
    cluster.etcdctl(["compact", "--physical", &put(&cluster, "mark", "2").to_string()]);
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    put(&cluster, "mark", "3");
    cluster.etcdctl(["del", "/app/seen"]);
    let undo = ["undo", archive, &endpoints, "--prefix=/app/", "--yes"];
    failed(1, undo.iter().chain(&["--since=1h"]));
    assert_eq!(["/app/seen", "/app/unseen"].map(|key| value_of(&cluster, key)), ["1", ""]);
    // The latest incident is after the gap.
    done(undo);
    assert!(exits(1, ["history", archive, "--since", &since]).stdout.contains("/app/seen"));
}

#[test]
fn a_period_that_begins_during_a_sweep_selects_the_whole_namespace() {
    let (cluster, place) = (Cluster::start(Version::V3_6, Members(1)), Place::new());
    let object = |kind: &str, metadata: Value| {
        format!(r#"{{"kind":"{kind}","apiVersion":"v1","metadata":{metadata}}}"#)
    };
    let shop = "/registry/namespaces/shop";
    put(&cluster, shop, &object("Namespace", json!({"name": "shop", "uid": "1"})));
    for name in ["early", "late"] {
        let value = object("ConfigMap", json!({"name": name, "namespace": "shop", "uid": name}));
        put(&cluster, &format!("/registry/configmaps/shop/{name}"), &value);
    }
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    let marked = json!({"name": "shop", "uid": "1", "deletionTimestamp": "2026-01-01T00:00:00Z"});
    put(&cluster, shop, &object("Namespace", marked));
    cluster.etcdctl(["del", "/registry/configmaps/shop/early"]);
    place.wait_until_it_has(put(&cluster, "mark", "1"));
    let since = format!("--since={:.3}", jiff::Timestamp::now());
    cluster.etcdctl(["del", "/registry/configmaps/shop/late"]);
    cluster.etcdctl(["del", shop]);
    let revision = put(&cluster, "mark", "2");
    place.wait_until_it_has(revision);
    let (archive, endpoints) = (place.at(revision), format!("--endpoints={}", endpoints(&cluster)));
    let plan = done(["undo", &archive, &endpoints, &since, "--dry-run"]);
    assert!(plan.contains("create  2 configmaps"), "{plan}");
}

#[test]
fn finds_the_key_prefix_and_refuses_another_cluster() {
    let (cluster, place) = (Cluster::start(Version::V3_6, Members(1)), Place::new());
    let namespace = |name: &str, uid: &str| {
        let metadata = json!({"name": name, "uid": uid});
        format!(r#"{{"kind":"Namespace","apiVersion":"v1","metadata":{metadata}}}"#)
    };
    let system = "/tenant/a/namespaces/kube-system";
    put(&cluster, system, &namespace("kube-system", "1"));
    put(&cluster, "/tenant/a/namespaces/shop", &namespace("shop", "2"));
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    cluster.etcdctl(["del", "/tenant/a/namespaces/shop"]);
    let revision = put(&cluster, "later", "x");
    place.wait_until_it_has(revision);
    let (archive, endpoints) = (place.at(revision), format!("--endpoints={}", endpoints(&cluster)));
    let undo = ["undo", &archive, &endpoints, "-n=shop", "--dry-run"];
    assert!(done(undo).contains("namespace shop, 1 object"));
    assert!(done(["get", &archive, "ns/kube-system"]).contains("kind: Namespace"));
    put(&cluster, system, &namespace("kube-system", "9"));
    assert!(exits(4, undo).all().contains("does not match the Kubernetes cluster"));
}

/// The archive is ahead of the revision at which `undo` connects, or behind the cluster's compaction.
#[test]
fn a_busy_cluster_belongs_to_its_archive() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    put(&cluster, "/app/leader", "first");
    put(&cluster, "/app/order", "kept");
    let deleted_at = revision_of(&cluster.etcdctl_json(["del", "/app/order"]));
    let endpoints = format!("--endpoints={}", endpoints(&cluster));
    let undo =
        |point: &str| ["undo", point, &endpoints, "--prefix=/app/", "--yes"].map(str::to_owned);
    std::thread::scope(|threads| {
        let running = threads.spawn(|| done(undo(place.archive().to_str().unwrap())));
        while !running.is_finished() {
            put(&cluster, "/app/leader", "next");
        }
    });
    assert_eq!(value_of(&cluster, "/app/order"), "kept");

    capture.stop();
    cluster.etcdctl(["del", "/app/order"]);
    put(&cluster, "/app/new", "x");
    cluster.etcdctl(["compact", &put(&cluster, "/app/leader", "last").to_string()]);
    done(undo(&place.at(deleted_at)));
    assert_eq!(value_of(&cluster, "/app/order"), "kept");
}

/// Clusters with the same settings have the same ID, so only their keys tell them apart.
#[test]
fn a_busy_cluster_with_another_history_is_refused() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    put(&cluster, "/app/leader", "a");
    put(&cluster, "/app/orders/1", "a");
    let revision = revision_of(&cluster.etcdctl_json(["del", "/app/orders/1"]));
    place.wait_until_it_has(revision);
    capture.stop();
    let member = cluster.member(0);
    member.stop();
    std::fs::remove_dir_all(member.data_dir()).unwrap();
    member.start();
    put(&cluster, "/other", "b");
    let last = (0..5).map(|_| put(&cluster, "/app/leader", "b")).max().unwrap();
    let refuses = |prefix: &str| {
        let (point, endpoints) = (place.at(revision), endpoints(&cluster));
        let refusal =
            failed(4, ["undo", &point, "--endpoints", &endpoints, "--prefix", prefix, "--yes"]);
        assert!(refusal.contains("does not match the selected backups"), "{refusal}");
    };
    refuses("/app/");
    refuses("/app/orders/");
    cluster.etcdctl(["compact", &last.to_string()]);
    refuses("/app/");
    assert_eq!(value_of(&cluster, "/app/orders/1"), "");
}
