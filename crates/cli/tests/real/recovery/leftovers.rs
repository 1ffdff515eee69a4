//! A recovery respects what earlier operations have left on the hosts, and the members that it cannot see.

use crate::harness::{done, exits, failed, rekindle};
use crate::recovery::forked_archive::{set_back, take_images};
use crate::recovery::forks::printed;
use crate::recovery::harness::while_busy;
use crate::recovery::interrupts::kill_at_open;
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rustix::process::Signal;
use std::fs;
use std::process::Command;

/// A command on the host of this member, where no recovery was started.
fn on_host(scene: &Scene, name: &str, words: &[&str]) -> Command {
    let mut command = rekindle(["--config", &scene.path(&format!("{name}.yaml"))]);
    command.args(words).env("HOME", scene.path("elsewhere"));
    command
}

fn recover_on(scene: &Scene, name: &str, flags: &[&str]) -> Command {
    let mut command = on_host(scene, name, &["recover", "--yes"]);
    command.args(flags).args(scene.hosts_reached_by());
    command
}

fn begin_replacement(scene: &Scene) {
    let fence = on_host(scene, "m0", &["on-host", "fence", "--id=replace-1"]);
    scene.hosts.take_down(0, |_| _ = done(fence));
}

#[test]
fn an_unfinished_replacement_is_finished() {
    let scene = Scene::new(3);
    scene.fill(0, 4);
    begin_replacement(&scene);
    let finish = || _ = done(scene.recover(&["--all-members"]));
    while_busy(&scene.hosts.host(1).client_url, finish);
    scene.has(5);
}

#[test]
fn the_data_behind_an_unfinished_replacement_is_a_copy() {
    let scene = Scene::new(3);
    scene.fill(0, 4);
    begin_replacement(&scene);
    let others = || scene.hosts.iter().skip(1);
    others().for_each(Host::lose);
    others().for_each(|host| host.begin_as(&scene.hosts.initial_cluster(), "new"));
    scene.hosts.wait_until_serving(&["m1", "m2"]);
    let mut refusal = String::new();
    while_busy(&scene.hosts.host(1).client_url, || {
        refusal = failed(4, recover_on(&scene, "m0", &["--all-members"]));
    });
    assert!(refusal.contains("an unfinished replacement has moved"), "{refusal}");
    done(printed(&scene, &refusal, "fenced-replace-1"));
    done(on_host(&scene, "m0", &["replace", "--yes"]));
    scene.has(4);
}

#[test]
fn a_resume_on_an_emptied_founder_finds_the_other_hosts() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.hosts.iter().for_each(Host::end);
    scene.hosts.host(1).lose();
    scene.hosts.host(0).lose();
    scene.hosts.host(0).begin_new();
    scene.hosts.wait_until_serving(&["m0"]);
    kill_at_open(&scene, "m1", "/bin/sh -c \"$1\"");
    let killed = scene.run(&["--resume=r1", "--from=m2", "--allow-healthy-cluster"]);
    assert_eq!(killed.status.code(), None);
    fs::remove_file(scene.path("lie")).unwrap();
    done(recover_on(&scene, "m0", &["--resume=r1"]));
    scene.has(5);
}

#[test]
fn a_restored_cluster_that_is_stalled_or_set_back_is_not_taken_for_unchanged() {
    let scene = Scene::new(1).with_later_writes();
    done(scene.go_back("r1"));
    take_images(&scene);
    scene.fill(10, 13);
    scene.save();
    let host = scene.hosts.host(0);
    host.signal(Signal::STOP);
    let refusal = failed(4, recover_on(&scene, "m0", &["--resume=r1"]));
    host.signal(Signal::CONT);
    assert!(refusal.contains("cannot determine whether the cluster is serving"), "{refusal}");

    set_back(&scene);
    host.end();
    let rollback = failed(4, recover_on(&scene, "m0", &["--resume=r1", "--rollback"]));
    assert!(rollback.contains("--accept-loss"), "{rollback}");
    done(printed(&scene, &refusal, "recover"));
    scene.has(8);
}

#[test]
fn one_of_two_members_is_not_restored_alone() {
    let scene = Scene::of(Hosts::start(Version::V3_4, Members(2), false), None).with_later_writes();
    scene.hosts.iter().for_each(Host::end);
    scene.hosts.host(0).lose();
    done(recover_on(&scene, "m0", &[]));
    scene.has(7);
}

/// The backup lists only m0, and the other member's etcd tells nothing before it has a quorum.
#[test]
fn a_plan_warns_about_a_silent_endpoint_that_no_list_has() {
    let scene = Scene::of(Hosts::start(Version::V3_4, Members(2), false), None);
    scene.fill(0, 5);
    scene.hosts.iter().for_each(Host::end);
    let [first, second] = [0, 1].map(|number| scene.hosts.host(number));
    first.lose();
    first.begin_new();
    scene.hosts.wait_until_serving(&["m0"]);
    done(rekindle(["save", &scene.path("archive"), "--endpoints", &first.client_url]));
    first.lose();
    second.begin();
    second.wait_until_it_has_data();
    let plan = done(recover_on(&scene, "m0", &["--all-members", "--dry-run"]));
    assert!(
        plan.contains(&format!("warning: the endpoint {} does not answer", second.client_url)),
        "{plan}"
    );
    done(recover_on(&scene, "m0", &["--all-members", "--host=here,m1"]));
    scene.has(5);
}

#[test]
fn a_denied_key_does_not_hide_a_fork() {
    let scene = Scene::of(Hosts::start(Version::V3_4, Members(1), true), None);
    take_images(&scene);
    ["/denied", "/allowed", "/denied"].into_iter().for_each(|key| scene.hosts.put(key, "v"));
    scene.save();
    set_back(&scene);
    scene.fill(0, 6);
    for line in [
        "user add guest:right",
        "role add guest",
        "role grant-permission guest read /allowed",
        "user grant-role guest guest",
    ] {
        scene.hosts.etcdctl(&Vec::from_iter(line.split(' ')));
    }
    scene.hosts.enable_users();
    let report = exits(10, on_host(&scene, "m0", &["doctor", "--user=guest:right"])).all();
    assert!(report.contains("the cluster has lost writes that"), "{report}");
}
