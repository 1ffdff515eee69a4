//! The rules by which the recovery simulator models etcd, checked against real servers.

use std::time::{Duration, Instant};

use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{HeldPort, Version, poll_again};
use serde_json::Value;

const VERSIONS: [Version; 2] = [Version::V3_5_16, Version::LATEST];
const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a cluster that has the key `/old`. Its leader is m0, and stays so on a busy machine.
fn start(version: Version, members: usize) -> Hosts {
    let hosts = Hosts::with(version, Members(members)).flag("--election-timeout=2000").start();
    hosts.move_leader(0);
    hosts.put("/old", "value");
    hosts
}

fn etcdctl(hosts: &Hosts, number: usize, words: &[&str]) -> Result<Value, String> {
    let words = [words, &["-w=json"]].concat();
    let output = hosts.try_etcdctl_at(&hosts.host(number).client_url, &words)?;
    Ok(serde_json::from_str(&output).unwrap_or_default())
}

/// What an available member reports about itself.
#[derive(Clone, Copy, Debug, PartialEq)]
struct View {
    cluster_id: u64,
    member_id: u64,
    members: usize,
    has_old_key: bool,
}

fn view(hosts: &Hosts, number: usize) -> View {
    hosts.wait_until_serving(&[&hosts.host(number).name]);
    let found = etcdctl(hosts, number, &["get", "/old"]).unwrap();
    let list = etcdctl(hosts, number, &["member", "list"]).unwrap();
    View {
        cluster_id: found["header"]["cluster_id"].as_u64().unwrap(),
        member_id: found["header"]["member_id"].as_u64().unwrap(),
        members: list["members"].as_array().unwrap().len(),
        has_old_key: found["count"] == 1,
    }
}

/// Stops m0, and starts m1 and m2 on empty directories.
fn start_emptied_quorum(hosts: &Hosts) {
    // m0 stops first, so that it sees no further term: a leader that stops hands over to another member.
    hosts.host(0).end();
    hosts.iter().skip(1).for_each(Host::lose);
    hosts.iter().skip(1).for_each(|host| host.begin_as(&hosts.initial_cluster(), "new"));
    hosts.wait_until_serving(&["m1", "m2"]);
}

#[track_caller]
fn assert_exits(host: &Host, reason: &str) {
    let log = host.wait_for_exit();
    assert!(log.contains(reason), "{log}");
}

/// Adds a learner that never starts, through m0. Returns its ID.
fn add_learner(hosts: &Hosts) -> Result<String, String> {
    let peer_urls = format!("--peer-urls=http://127.0.0.1:{}", HeldPort::new().number());
    let added = etcdctl(hosts, 0, &["member", "add", "learner", "--learner", &peer_urls])?;
    Ok(format!("{:x}", added["member"]["ID"].as_u64().unwrap()))
}

fn remove(hosts: &Hosts, id: &str) {
    etcdctl(hosts, 0, &["member", "remove", id]).unwrap();
}

/// Whether etcd's check of the connected voters admits a learner. The learner is removed again.
fn admits_learner(hosts: &Hosts) -> bool {
    let added = add_learner(hosts).map(|id| remove(hosts, &id));
    added.inspect_err(|error| assert!(error.contains("unhealthy cluster"), "{error}")).is_ok()
}

#[test]
fn an_emptied_quorum_forms_an_empty_cluster_with_the_same_ids() {
    for version in VERSIONS {
        let hosts = start(version, 3);
        let before = view(&hosts, 1);
        start_emptied_quorum(&hosts);
        assert_eq!(view(&hosts, 1), View { has_old_key: false, ..before }, "{version}");
    }
}

#[test]
fn an_emptied_quorum_exits_while_a_member_with_data_runs() {
    for version in VERSIONS {
        let hosts = start(version, 3);
        hosts.iter().skip(1).for_each(Host::lose);
        hosts.wait_until_leaderless(0);
        hosts.iter().skip(1).for_each(|host| host.begin_as(&hosts.initial_cluster(), "new"));
        hosts.iter().skip(1).for_each(|host| assert_exits(host, "has already been bootstrapped"));
    }
}

#[test]
fn an_emptied_member_that_lists_only_itself_founds_a_cluster() {
    for version in VERSIONS {
        let hosts = start(version, 3);
        let before = view(&hosts, 2);
        hosts.take_down(2, Host::lose);
        hosts.host(2).begin_new();
        let founded = view(&hosts, 2);
        assert_ne!(founded.cluster_id, before.cluster_id, "{version}");
        assert_eq!((founded.members, founded.has_old_key), (1, false), "{version}");
    }
}

/// The first member of a grown cluster gets its old IDs, so it accepts the messages of the others.
#[test]
fn an_emptied_founder_keeps_its_ids_and_exits_if_the_leader_reaches_it() {
    for version in VERSIONS {
        let hosts = Hosts::with(version, Members(3)).through_learners().start();
        hosts.move_leader(1);
        (0..10).for_each(|_| hosts.put("/old", "value"));
        let before = view(&hosts, 0);
        hosts.take_down(0, Host::lose);
        hosts.host(0).begin_new();
        assert_exits(hosts.host(0), "is out of range");

        hosts.iter().for_each(Host::lose);
        hosts.host(0).begin_new();
        assert_eq!(view(&hosts, 0), View { members: 1, has_old_key: false, ..before }, "{version}");
    }
}

#[test]
fn an_emptied_member_of_a_running_cluster_exits() {
    for version in VERSIONS {
        let hosts = start(version, 3);
        let (host, before) = (hosts.host(2), view(&hosts, 2));
        let start_empty = |state| {
            hosts.take_down(2, Host::lose);
            host.begin_as(&hosts.initial_cluster(), state);
        };
        start_empty("new");
        assert_exits(host, "has already been bootstrapped");
        start_empty("existing");
        assert_exits(host, "is out of range");

        // Only the leader remembers what the member has acknowledged. Another leader takes it back.
        etcdctl(&hosts, 0, &["move-leader", &hosts.member_id(1)]).unwrap();
        start_empty("existing");
        assert_eq!(view(&hosts, 2), before, "{version}");
    }
}

#[test]
fn force_new_cluster_keeps_data_and_ids_and_ends_the_other_members() {
    for version in VERSIONS {
        let hosts = start(version, 3);
        let before = view(&hosts, 2);
        hosts.take_down(2, Host::end);
        hosts.host(2).begin_with(&[("ETCD_FORCE_NEW_CLUSTER", "true")]);
        assert_eq!(view(&hosts, 2), View { members: 1, ..before }, "{version}");
        hosts.iter().take(2).for_each(|host| assert_exits(host, "permanently removed"));
    }
}

#[test]
fn a_removed_member_exits_and_cannot_return() {
    for version in VERSIONS {
        let hosts = Hosts::with(version, Members(3)).flag("--strict-reconfig-check=false").start();
        hosts.move_leader(0);
        let host = hosts.host(2);
        remove(&hosts, &hosts.member_id(2));
        assert_exits(host, "permanently removed");
        host.begin();
        assert_exits(host, "permanently removed");
        host.lose();
        host.begin_as(&hosts.initial_cluster(), "existing");
        assert_exits(host, "member count is unequal");
    }
}

/// Old versions require all voters. New ones require a quorum of the voters plus one.
#[test]
fn a_learner_is_added_only_if_enough_voters_are_connected() {
    for version in VERSIONS {
        let hosts = start(version, 4);
        let deadline = Instant::now() + DEADLINE;
        // etcd counts a peer as connected only after five seconds.
        while !admits_learner(&hosts) {
            assert!(poll_again(deadline), "{version}: 4 of 4");
        }
        let last = hosts.member_id(3);
        hosts.take_down(3, Host::lose);
        if version == Version::LATEST {
            // The first learner may have been admitted before all three were counted.
            while !admits_learner(&hosts) {
                assert!(poll_again(deadline), "{version}: 3 of 4");
            }
        } else {
            assert!(!admits_learner(&hosts), "{version}: 3 of 4");
        }
        remove(&hosts, &last);
        assert!(admits_learner(&hosts), "{version}: 3 of 3");
        hosts.host(2).lose();
        hosts.wait_until_serving(&["m0", "m1"]);
        assert!(!admits_learner(&hosts), "{version}: 2 of 3");
    }
}

#[test]
fn a_single_voter_admits_one_learner_and_does_not_promote_it_before_it_starts() {
    for version in VERSIONS {
        let hosts = start(version, 1);
        let learner = add_learner(&hosts).unwrap();
        let second = add_learner(&hosts).unwrap_err();
        assert!(second.contains("too many learner members"), "{version}: {second}");
        let promoted = etcdctl(&hosts, 0, &["member", "promote", &learner]).unwrap_err();
        assert!(promoted.contains("in sync with leader"), "{version}: {promoted}");
    }
}

/// Transfers the leadership between m1 and m2 until the raft term is at least `term`.
fn raise_term(hosts: &Hosts, term: u64) -> u64 {
    let ids = [1, 2].map(|number| hosts.member_id(number));
    let running = hosts.iter().filter(|host| host.runs()).map(|host| &*host.client_url);
    let endpoints = running.collect::<Vec<_>>().join(",");
    let deadline = Instant::now() + DEADLINE;
    for id in ids.iter().cycle() {
        // A member reports the term of the last entry that it has applied.
        let Ok(written) = etcdctl(hosts, 1, &["put", "/term", ""]) else {
            assert!(poll_again(deadline), "m1 accepts no write");
            continue;
        };
        let present = written["header"]["raft_term"].as_u64().unwrap();
        if present >= term {
            return present;
        }
        // The next write shows whether the transfer has happened.
        let _ = hosts.try_etcdctl_at(&endpoints, &["move-leader", id]);
    }
    unreachable!()
}

/// Raft compares only the term at an index, so equal terms hide that the logs differ. If the terms
/// differ, or the member's log is the longer one, members may hang or exit instead.
#[test]
fn an_emptied_quorum_admits_a_member_with_the_earlier_data() {
    for version in VERSIONS {
        let hosts = start(version, 3);
        let term = raise_term(&hosts, 6);
        (0..20).for_each(|_| hosts.put("/old", "value"));
        let before = view(&hosts, 0);
        start_emptied_quorum(&hosts);
        assert_eq!(raise_term(&hosts, term), term, "{version}");
        (0..60).for_each(|_| hosts.put("/new", "value"));
        hosts.host(0).begin();
        assert_eq!(view(&hosts, 0), before, "{version}");
        assert!(!view(&hosts, 1).has_old_key, "{version}");
    }
}
