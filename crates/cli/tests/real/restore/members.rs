//! Clusters of one, three and five members, on every version.

use crate::harness::done;
use crate::restore::booted::{self, ask_json, wait_for};
use crate::restore::command::{restore, restore_alone};
use crate::restore::sources::Source;
use rekindle_client::{Alarm, AlarmKind, Client, Config};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};

/// Restores all members' directories with one command.
fn restore_together(source: &Source, sites: &Sites) -> Vec<String> {
    let snapshot = source.write(sites.dir());
    let plan = done([
        "restore",
        snapshot.to_str().unwrap(),
        &format!("--members={}", sites.dir().display()),
        &format!("--initial-cluster={}", sites.initial_cluster()),
    ]);
    vec![plan]
}

/// Restores each member with its own command and its own copy of the snapshot, as on separate
/// hosts. The members form a cluster only if all restores compute the same cluster and member IDs.
fn restore_host_by_host(source: &Source, sites: &Sites) -> Vec<String> {
    let restore_on = |site| {
        let host = tempfile::tempdir().unwrap();
        done(restore(&source.write(host.path()), sites, site))
    };
    sites.iter().map(restore_on).collect()
}

fn check_sizes(version: Version) {
    let source = Source::of(version);
    for members in [1, 3, 5] {
        let sites = Sites::new(Members(members));
        let plans = match members {
            3 => restore_host_by_host(source, &sites),
            _ => restore_together(source, &sites),
        };
        booted::check(version, sites, source, &plans);
    }
}

#[test]
fn etcd_3_4_with_1_3_and_5_members() {
    check_sizes(Version::V3_4);
}

#[test]
fn etcd_3_5_with_1_3_and_5_members() {
    check_sizes(Version::V3_5);
}

#[test]
fn etcd_3_6_with_1_3_and_5_members() {
    check_sizes(Version::V3_6);
}

#[test]
fn etcd_3_7_with_1_3_and_5_members() {
    check_sizes(Version::V3_7);
}

#[test]
fn restoring_three_members_as_one_clears_alarm() {
    let source = Cluster::start(Version::V3_6, Members(3));
    source.etcdctl(["put", "a", "1"]);
    let status = ask_json(&source, &["endpoint", "status"]);
    let member_id = status[0]["Status"]["header"]["member_id"].as_u64().unwrap();
    let client = Client::new(Config::new(source.client_urls())).unwrap();
    wait_for(client.raise(Alarm { member_id, kind: AlarmKind::NoSpace })).unwrap();
    let output = source.etcdctl_command().args(["put", "a", "2"]).output().unwrap();
    assert!(!output.status.success(), "the alarm blocks writes");
    let sites = Sites::new(Members(1));
    let snapshot = sites.dir().join("snapshot.db");
    let endpoints = source.client_urls().join(",");
    done(["save", snapshot.to_str().unwrap(), "--endpoints", &endpoints]);
    let plan = done(restore_alone(&snapshot, &sites, &[]));
    assert!(
        plan.contains("NOSPACE alarm at the time of this backup. The restore will clear"),
        "{plan}"
    );
    assert!(plan.contains("from \"m0, m1, m2\" (in the backup) to \"m0\"."), "{plan}");
    let cluster = Cluster::with(Version::V3_6).on(sites).start();
    booted::check_members(&cluster, &[plan]);
    assert_eq!(cluster.etcdctl(["alarm", "list"]), "");
    cluster.etcdctl(["put", "a", "3"]);
}
