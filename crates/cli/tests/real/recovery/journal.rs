//! Recoveries while a host's journal has writes that the archive lacks.

use crate::harness::{DEADLINE, Logged, done, exits, protocol, rekindle};
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use rekindle_testkit::poll_again;
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

fn on(scene: &Scene, host: &str, words: &[&str]) -> Command {
    let mut command = rekindle(["--config", &scene.path(&format!("{host}.yaml"))]);
    command.args(words);
    command
}

fn spool(scene: &Scene, host: &str) -> PathBuf {
    scene.path(&format!("state-{host}/clusters/prod/spool")).into()
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Waits until a host's journal has the cluster's current revision.
pub fn wait_until_journaled(scene: &Scene, host: &str) {
    let revision = scene.hosts.etcdctl_json(&["get", "/"])["header"]["revision"].as_i64().unwrap();
    wait_for_revision(scene, host, revision);
}

fn wait_for_revision(scene: &Scene, host: &str, revision: i64) {
    let (suffix, deadline) = (format!("-{revision:020}.cut"), Instant::now() + DEADLINE);
    let has_it = |journal: PathBuf| {
        entries(&journal).any(|file| {
            let is_written = file.metadata().is_ok_and(|found| found.len() > 128);
            file.to_string_lossy().ends_with(&suffix) && is_written
        })
    };
    while !entries(&spool(scene, host)).any(has_it) {
        assert!(poll_again(deadline), "{host} does not journal revision {revision}");
    }
}

/// Writes 5 keys that the archive has, and 5 more that only the journals of `hosts` have. The first
/// host is the writer. The captures are frozen, so they keep their locks and the writer its claim.
pub fn strand_writes(scene: &Scene, hosts: &[&str]) -> Vec<Logged> {
    let (archive, away) = (scene.path("archive"), scene.path("away"));
    scene.fill(0, 5);
    let start = |host: &&str| {
        let words = ["capture", "--archive", &archive, "--flush-interval=1s"];
        let mut capture = Logged::start(on(scene, host, &words));
        capture.wait_for_any(&["writing to archive", "standing by"]);
        wait_until_journaled(scene, host);
        capture
    };
    let captures: Vec<_> = hosts.iter().map(start).collect();
    fs::rename(&archive, &away).unwrap();
    scene.fill(5, 10);
    for (host, capture) in hosts.iter().zip(&captures) {
        wait_until_journaled(scene, host);
        capture.signal("-STOP");
    }
    fs::rename(&away, &archive).unwrap();
    captures
}

fn has_journal(scene: &Scene, host: &str) -> bool {
    let report = done(on(scene, host, &["on-host", "look", &protocol(), "--id=r1"]));
    serde_json::from_str::<serde_json::Value>(&report).unwrap()["hasJournal"].as_bool().unwrap()
}

#[test]
fn a_standby_delivers_its_journal_beside_a_running_capture() {
    let scene = Scene::new(3);
    let _captures = strand_writes(&scene, &["m0", "m1"]);
    scene.hosts.iter().for_each(Host::lose);
    assert!(has_journal(&scene, "m1") && !has_journal(&scene, "m2"));
    let deliver = |host| on(&scene, host, &["on-host", "deliver"]);
    done(deliver("m2"));
    let (archive, away) = (scene.path("archive"), scene.path("away"));
    fs::rename(&archive, &away).unwrap();
    let refused = exits(6, deliver("m1")).stderr;
    assert!(refused.contains("cannot upload the backup data that is waiting"), "{refused}");
    fs::rename(&away, &archive).unwrap();
    done(deliver("m1"));
    done(["get", &format!("{archive}@latest"), "/9"]);
    done(scene.recover(&[&archive]));
    scene.has(10);
    done(["archive", "verify", &archive]);
}

#[test]
fn recover_restores_the_writes_of_a_journal() {
    let scene = Scene::new(3);
    drop(strand_writes(&scene, &["m1"]));
    scene.hosts.iter().for_each(Host::lose);
    done(scene.recover(&[&scene.path("archive")]));
    scene.has(10);
}

#[test]
fn received_changes_are_journaled_as_soon_as_the_cluster_is_lost() {
    let scene = Scene::new(1);
    let words = ["capture", "--archive", &scene.path("archive"), "--flush-interval=1h"];
    let mut capture = Logged::start(on(&scene, "m0", &words));
    capture.wait_for_any(&["writing to archive"]);
    scene.fill(0, 5);
    // A graceful stop delivers the changes before it ends the watch.
    scene.hosts.host(0).signal(Signal::TERM);
    wait_for_revision(&scene, "m0", 6);
}

fn reconfigure(scene: &Scene, host: &Host) -> Command {
    let members = scene.hosts.iter().map(Host::initial).collect::<Vec<_>>().join(",");
    on(scene, &host.name, &["reconfigure", "--peer-timeout=1s", "--initial-cluster", &members])
}

/// Runs `reconfigure` on all hosts until all have reported their loss and the last has restored.
fn restore_last_host(scene: &Scene) {
    scene.hosts.iter().for_each(Host::lose);
    for number in [0, 1] {
        exits(5, reconfigure(scene, scene.hosts.host(number)));
    }
    done(reconfigure(scene, scene.hosts.host(2)));
}

fn restore_other_hosts_and_start(scene: &Scene) {
    for number in [0, 1] {
        done(reconfigure(scene, scene.hosts.host(number)));
    }
    scene.hosts.iter().for_each(Host::begin);
}

#[test]
fn reconfigure_restores_the_writes_of_a_journal() {
    let scene = Scene::new(3);
    drop(strand_writes(&scene, &["m1"]));
    restore_last_host(&scene);
    restore_other_hosts_and_start(&scene);
    scene.has(10);
}

/// The journal is on a host without a member, which delivers it after the first restore.
#[test]
fn reconfigure_keeps_the_chosen_point_if_the_archive_grows() {
    let scene = Scene::new(3);
    drop(strand_writes(&scene, &["m1"]));
    let config = fs::read_to_string(scene.path("m1.yaml")).unwrap();
    fs::write(scene.path("other.yaml"), config.replace("state-m1", "state-other")).unwrap();
    fs::rename(scene.path("state-m1"), scene.path("state-other")).unwrap();
    restore_last_host(&scene);
    done(on(&scene, "other", &["on-host", "deliver"]));
    done(["get", &format!("{}@latest", scene.path("archive")), "/9"]);
    restore_other_hosts_and_start(&scene);
    scene.has(5);
}
