//! Commands that do not fit the state of the cluster. Each is refused, or loses only what its flags
//! accept.

use crate::harness::{done, failed, rekindle};
use crate::recovery::all_members::recover;
use crate::recovery::harness::{member, pasted};
use crate::recovery::preconditions::suggested;
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const ROLLBACK: [&str; 3] = ["--resume=r1", "--rollback", "--allow-healthy-cluster"];

/// The cluster ID and the number of keys, from a linearizable read through one member.
#[track_caller]
pub(super) fn served_by(hosts: &Hosts, number: usize) -> (u64, u64) {
    let host = hosts.host(number);
    hosts.wait_until_serving(&[&host.name]);
    let found = hosts.try_etcdctl_at(&host.client_url, &["get", "--prefix", "/", "-w=json"]);
    let found: Value = serde_json::from_str(&found.unwrap()).unwrap();
    (found["header"]["cluster_id"].as_u64().unwrap(), found["count"].as_u64().unwrap_or_default())
}

/// Every entry below `directory`, with the hash of each file.
fn entries(directory: &Path) -> BTreeMap<PathBuf, Option<blake3::Hash>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let hash = if path.is_dir() {
            found.extend(entries(&path));
            None
        } else {
            Some(
                blake3::Hasher::new()
                    .update_reader(fs::File::open(&path).unwrap())
                    .unwrap()
                    .finalize(),
            )
        };
        found.insert(path, hash);
    }
    found
}

/// Asserts that `command` is refused, in a dry run too, and changes neither the members of `cluster`
/// nor the data of the stopped `host`. Returns the refusal.
#[track_caller]
fn assert_refused(cluster: &Hosts, host: &Host, command: impl Fn() -> Command) -> String {
    let state = || {
        let data = host.data_dir.exists().then(|| entries(&host.data_dir));
        (cluster.etcdctl(&["member", "list"]), data, host.runs())
    };
    let before = state();
    failed(4, command().arg("--dry-run"));
    let refusal = failed(4, command().arg("--yes"));
    assert_eq!(state(), before, "{refusal}");
    refusal
}

fn replace_with_flags(cluster: &Hosts, host: &Host) -> Command {
    let mut command = rekindle(["replace"]);
    command.args(member(cluster, host));
    command
}

/// Two emptied members form a cluster with the same IDs, in which the third looks like a failed one.
#[test]
fn replace_keeps_the_only_member_that_has_the_data() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    let (hosts, good) = (&scene.hosts, scene.hosts.host(0));
    scene.fill(0, 10);
    scene.save();
    scene.fill(10, 11);
    hosts.iter().skip(1).for_each(Host::lose);
    good.end();
    hosts.iter().skip(1).for_each(|host| host.begin_as(&hosts.initial_cluster(), "new"));
    hosts.wait_until_serving(&["m1", "m2"]);
    let with_archive = || rekindle(["replace", "--config", &scene.path("m0.yaml")]);
    let without_archive = || replace_with_flags(hosts, good);

    assert_refused(hosts, good, with_archive);
    assert_refused(hosts, good, without_archive);

    // A higher revision does not make the other history a newer copy.
    scene.fill(100, 130);
    assert_refused(hosts, good, with_archive);
    assert_refused(hosts, good, without_archive);

    compact(hosts, 1);
    assert_refused(hosts, good, without_archive);

    done(with_archive().args(["--yes", "--accept-loss"]));
    scene.has(30);
}

/// Discards all history, through one member.
fn compact(hosts: &Hosts, number: usize) {
    let url = &hosts.host(number).client_url;
    let found: Value =
        serde_json::from_str(&hosts.try_etcdctl_at(url, &["get", "/", "-w=json"]).unwrap())
            .unwrap();
    hosts.try_etcdctl_at(url, &["compact", &found["header"]["revision"].to_string()]).unwrap();
}

#[test]
fn replace_accepts_a_stopped_member_whose_writes_the_cluster_has_compacted() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    let hosts = &scene.hosts;
    scene.fill(0, 10);
    served_by(hosts, 2);
    hosts.take_down(2, Host::end);
    scene.fill(5, 15);
    compact(hosts, 0);
    done(replace_with_flags(hosts, hosts.host(2)).arg("--yes"));
    assert_eq!(served_by(hosts, 2).1, 15);
}

#[test]
fn a_plan_names_the_data_that_a_replacement_has_left() {
    let scene = Scene::new(1);
    let host = scene.hosts.host(0);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 9);
    host.end();
    let aside = host.data_dir.with_extension("fenced-replace-1");
    fs::rename(&host.data_dir, &aside).unwrap();
    let plan = done(recover(&scene, &["--all-members", "--dry-run"]));
    assert!(
        plan.contains(&format!("(up to revision 10) is still in {}", aside.display())),
        "{plan}"
    );
}

/// etcd adds no fourth member while the dead third one is listed, however long one waits.
#[test]
fn a_new_machine_joins_after_the_dead_member_is_removed() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(4), false), None);
    let (hosts, new) = (&scene.hosts, scene.hosts.host(3));
    scene.fill(0, 5);
    hosts.move_leader(0);
    // The cluster is left with three members, none of which has the new machine's name or address.
    let unused = hosts.member_id(3);
    hosts.take_down(3, Host::lose);
    hosts.etcdctl(&["member", "remove", &unused]);
    hosts.host(2).lose();
    let replace = || {
        let endpoints = format!("{},{}", hosts.host(0).client_url, hosts.host(1).client_url);
        let mut command = rekindle(["replace", "--endpoints", &endpoints]);
        command.args(&member(hosts, new)[1..]);
        command
    };

    let refusal = assert_refused(hosts, new, replace);
    done(pasted(suggested(&refusal, "member remove"), scene.path("").as_ref()));
    done(replace().arg("--yes"));
    assert_eq!(hosts.voters(), ["m0", "m1", "m3"]);
    assert_eq!(served_by(hosts, 3).1, 5);
}

/// The other cluster has the higher revision and room for a learner, so only its identity is wrong.
#[test]
fn replace_does_not_move_a_member_to_an_unrelated_cluster() {
    let own = Hosts::start(Version::LATEST, Members(2), false);
    let host = own.host(1);
    own.put("/key", "value");
    own.iter().for_each(Host::end);
    let other = Scene::new(1);
    other.fill(0, 10);

    assert_refused(&other.hosts, host, || replace_with_flags(&other.hosts, host));
}

/// The member would drop the others, which would then exit.
#[test]
fn recover_does_not_start_a_member_with_force_new_cluster() {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    let (hosts, host) = (&scene.hosts, scene.hosts.host(0));
    scene.fill(0, 5);
    hosts.take_down(0, Host::end);
    scene.fill(5, 6);
    let env_file = scene.path("m0.env");
    let settings = [
        ("NAME", host.name.clone()),
        ("DATA_DIR", host.data_dir.display().to_string()),
        ("LISTEN_CLIENT_URLS", host.client_url.clone()),
        ("ADVERTISE_CLIENT_URLS", host.client_url.clone()),
        ("LISTEN_PEER_URLS", host.peer_url.clone()),
        ("INITIAL_ADVERTISE_PEER_URLS", host.peer_url.clone()),
        ("INITIAL_CLUSTER", hosts.initial_cluster()),
    ];
    let settings = settings.map(|(name, value)| format!("ETCD_{name}={value}\n")).concat();
    // The host's script passes the other settings as flags, and etcd rejects a setting given twice.
    let start = format!("exec env $(grep FORCE {env_file}) {}", host.start);
    let start = scene.script("start", &start);
    let recover = || {
        let mut command = rekindle(["recover", "--all-members", "--ssh=false"]);
        command.arg(format!("--local-etcd={env_file}")).args(scene.reaching());
        command.args(["--start-command", &start, "--stop-command", &host.stop]);
        command
    };

    fs::write(&env_file, format!("{settings}ETCD_FORCE_NEW_CLUSTER=true\n")).unwrap();
    let refusal = assert_refused(hosts, host, recover);
    assert!(refusal.contains("force-new-cluster"), "{refusal}");

    fs::write(&env_file, settings).unwrap();
    done(recover().arg("--yes"));
    scene.has(6);
}

/// Returns m0 from 7 keys to the 5 of a backup, as recovery `r1`. Returns what m0 served before.
fn recover_first_member(scene: &Scene) -> (u64, u64) {
    scene.fill(0, 5);
    let snapshot = scene.path("s.db");
    done(rekindle(["save", &snapshot, "--endpoints", &scene.hosts.host(0).client_url]));
    scene.fill(5, 7);
    let before = served_by(&scene.hosts, 0);
    let flags = ["--resume=r1", "--host=here", "--from=backup", "--allow-healthy-cluster"];
    done(recover(scene, &flags).arg(snapshot));
    before
}

/// The two later members are a quorum of the recovered cluster, and would keep accepting writes.
#[test]
fn a_rollback_stops_the_members_that_joined_after_the_recovery() {
    // The strict check admits a member only five seconds after the previous one.
    let setup = Hosts::with(Version::LATEST, Members(3)).flag("--strict-reconfig-check=false");
    let scene = Scene::of(setup.supervised().start(), None);
    let (hosts, first) = (&scene.hosts, scene.hosts.host(0));
    hosts.iter().for_each(Host::lose);
    first.begin_new();
    hosts.wait_until_serving(&["m0"]);
    let original = recover_first_member(&scene);
    let mut initial_cluster = first.initial();
    for host in hosts.iter().skip(1) {
        let add = ["member", "add", &host.name, "--peer-urls", &host.peer_url];
        hosts.try_etcdctl_at(&first.client_url, &add).unwrap();
        initial_cluster = format!("{initial_cluster},{}", host.initial());
        host.begin_as(&initial_cluster, "existing");
        hosts.wait_until_serving(&[&host.name]);
    }
    let recovered = served_by(hosts, 0);
    let all_hosts = "--host=here,m1,m2";

    scene.script("lie", "echo 'no route to host' >&2; exit 255");
    failed(4, recover(&scene, &ROLLBACK));
    failed(5, recover(&scene, &ROLLBACK).arg(all_hosts));
    assert_eq!([0, 1, 2].map(|number| served_by(hosts, number)), [recovered; 3]);

    fs::remove_file(scene.path("lie")).unwrap();
    done(recover(&scene, &ROLLBACK).arg(all_hosts));
    assert_eq!(served_by(hosts, 0), original);
    for host in hosts.iter().skip(1) {
        let status = hosts.try_etcdctl_at(
            &host.client_url,
            &["endpoint", "status", "--dial-timeout=1s", "--command-timeout=1s"],
        );
        assert!(!host.runs() && status.is_err(), "{} still runs", host.name);
    }
}

/// The archive may have later writes, which a rollback would give up.
#[test]
fn a_rollback_needs_a_flag_after_the_restored_data_was_lost() {
    let scene = Scene::new(1);
    recover_first_member(&scene);
    let host = scene.hosts.host(0);
    host.end();
    fs::remove_dir_all(&host.data_dir).unwrap();
    let refusal = failed(4, recover(&scene, &ROLLBACK[..2]));
    assert!(refusal.contains("--accept-loss"), "{refusal}");
}

#[test]
fn a_rollback_is_refused_after_the_old_data_was_deleted() {
    let scene = Scene::new(1);
    recover_first_member(&scene);
    scene.fill(10, 13);
    let recovered = served_by(&scene.hosts, 0);
    fs::remove_dir_all(scene.hosts.host(0).data_dir.with_extension("fenced-r1")).unwrap();

    failed(4, recover(&scene, &ROLLBACK).arg("--dry-run"));
    failed(4, recover(&scene, &ROLLBACK));
    assert_eq!(served_by(&scene.hosts, 0), recovered);
}
