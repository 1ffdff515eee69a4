//! `reconfigure` and automatic recovery compare histories, and not only revisions.

use crate::harness::{done, failed, rekindle};
use crate::recovery::auto_recovery::{Guards, set_back_cluster, shut_down};
use crate::recovery::harness::member;
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use std::process::Command;

fn reconfigure(hosts: &Hosts, host: &Host) -> Command {
    let initial: Vec<_> = hosts.iter().map(Host::initial).collect();
    let mut command = rekindle(["reconfigure", "--peer-timeout=30s"]);
    command.args(member(hosts, host)).args(["--initial-cluster", &initial.join(",")]);
    command
}

fn put_all(hosts: &Hosts, endpoint: &str, keys: std::ops::Range<usize>) {
    for key in keys {
        hosts.try_etcdctl_at(endpoint, &["put", &format!("/{key}"), "value"]).unwrap();
    }
}

/// Three members with 5 keys. The first is stopped, with every write in its database.
fn one_stopped() -> Hosts {
    let hosts = Hosts::start(Version::LATEST, Members(3), false);
    (0..5).for_each(|key| hosts.put(&format!("/{key}"), "value"));
    hosts.wait_until_they_serve();
    hosts.etcdctl(&["defrag"]);
    hosts.take_down(0, Host::end);
    hosts
}

#[test]
fn a_member_does_not_join_an_emptied_cluster_that_has_passed_its_revision() {
    let hosts = one_stopped();
    let initial: Vec<_> = hosts.iter().map(Host::initial).collect();
    hosts.iter().skip(1).for_each(Host::lose);
    hosts.iter().skip(1).for_each(|host| host.begin_as(&initial.join(","), "new"));
    hosts.wait_until_serving(&["m1", "m2"]);
    put_all(&hosts, &hosts.host(1).client_url, 100..110);
    let refusal = failed(4, reconfigure(&hosts, hosts.host(0)));
    assert!(refusal.contains("writes that are not in the running cluster"), "{refusal}");
}

#[test]
fn a_member_starts_although_a_compaction_has_removed_all_of_its_writes() {
    let hosts = one_stopped();
    let endpoint = &hosts.host(1).client_url;
    hosts.try_etcdctl_at(endpoint, &["del", "--prefix", "/"]).unwrap();
    put_all(&hosts, endpoint, 0..3);
    hosts.try_etcdctl_at(endpoint, &["compact", "--physical", "10"]).unwrap();
    assert!(done(reconfigure(&hosts, hosts.host(0))).contains("m0: restart"));
}

/// The archive has 20 keys. The members were set back, and have accepted `writes` of their own.
fn forked(writes: usize) -> Scene {
    let (scene, _) = set_back_cluster();
    scene.hosts.iter().for_each(Host::begin);
    scene.hosts.wait_until_they_serve();
    scene.fill(100, 100 + writes);
    scene
}

/// Waits for the alert that contains `why`, and asserts that no host has restored anything.
fn assert_alerts(scene: &Scene, why: &str) {
    let mut guards = Guards::new(scene);
    assert!(guards.wait(0, why).contains("\"asks\""));
    let log = guards.all();
    assert!(!log.contains("will be restored"), "{log}");
}

#[test]
fn the_last_disk_is_not_replaced_by_a_longer_history_in_the_archive() {
    let scene = forked(2);
    shut_down(&scene);
    scene.hosts.iter().skip(1).for_each(Host::lose);
    assert_alerts(&scene, "each have writes that the other lacks");
}

#[test]
fn the_longer_of_two_archived_histories_is_not_restored() {
    let scene = forked(25);
    failed(3, rekindle(["save", &scene.path("archive")]).args(scene.reaching()));
    scene.hosts.iter().for_each(Host::lose);
    assert_alerts(&scene, "two different series of backups");
}
