//! A recovery does not take a member, a disk or an archive that gives no answer for one that is gone.

use crate::harness::{Logged, done, exits, failed, rekindle};
use crate::recovery::forks::printed;
use crate::recovery::harness::while_busy;
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use rustix::process::Signal;
use std::fs;

#[test]
fn a_stalled_cluster_is_not_stopped_and_the_printed_command_keeps_its_data() {
    let scene = Scene::new(3);
    scene.fill(0, 2);
    let snapshot = scene.path("old.db");
    done(rekindle(["save", &snapshot, &scene.reaching()[0]]));
    scene.fill(2, 5);
    scene.hosts.iter().for_each(|host| host.signal(Signal::STOP));
    let refusal = failed(4, scene.recover(&[&snapshot]));
    assert!(refusal.contains("cannot determine whether the cluster is serving"), "{refusal}");
    scene.hosts.iter().for_each(|host| host.signal(Signal::CONT));
    scene.has(5);
    done(printed(&scene, &refusal, "--allow-healthy-cluster"));
    scene.has(5);
}

#[test]
fn members_whose_writes_reach_the_archive_cannot_be_excluded() {
    let scene = Scene::new(3);
    scene.fill(0, 2);
    scene.hosts.take_down(0, Host::end);
    let (archive, writer) = (scene.path("archive"), &scene.hosts.host(1).client_url);
    let words = ["capture", "--archive", &archive, "--flush-interval=1s", "--endpoints", writer];
    let mut capture = rekindle(words);
    capture.args(["--spool", &scene.path("spool")]);
    let mut capture = Logged::start(capture);
    capture.wait_for_any(&["writing to archive"]);
    // No endpoint and no ssh destination leads from this host to the others.
    let own = &scene.hosts.host(0).client_url;
    let endpoints = format!("--endpoints={own},{}", scene.hosts.host(0).peer_url);
    let mut command = rekindle(["recover", &archive, &endpoints, "--host=m0", "--dry-run"]);
    command.args(scene.hosts_reached_by());
    let mut refusal = String::new();
    while_busy(writer, || {
        let first = failed(4, &mut command);
        assert!(
            first.contains("still committing") && !first.contains("--exclude-member"),
            "{first}"
        );
        refusal = failed(4, command.args(["--exclude-member=m1", "--exclude-member=m2"]));
    });
    assert!(refusal.contains("is still committing writes"), "{refusal}");
    assert!(refusal.split('`').nth(1).unwrap().starts_with("rekindle check"), "{refusal}");
    done(printed(&scene, &refusal, "--allow-live-peers"));
}

#[test]
fn an_unreadable_disk_is_not_an_empty_one() {
    let scene = Scene::new(1);
    scene.fill(0, 2);
    scene.save();
    scene.fill(2, 4);
    let host = scene.hosts.host(0);
    host.end();
    // Even root cannot open a link to itself.
    let wal = host.data_dir.join("member/wal");
    let segment = wal.read_dir().unwrap().map(|it| it.unwrap().path());
    let segment = segment.filter(|it| it.extension().is_some_and(|it| it == "wal")).min().unwrap();
    fs::remove_file(&segment).unwrap();
    std::os::unix::fs::symlink(&segment, &segment).unwrap();
    let refusal = failed(4, scene.recover(&[&scene.path("archive")]));
    assert!(refusal.contains("cannot be read"), "{refusal}");
    done(printed(&scene, &refusal, "--accept-loss"));
    scene.has(2);
}

#[test]
fn a_replacement_warns_about_an_archive_that_it_cannot_read() {
    let scene = Scene::new(3);
    scene.fill(0, 2);
    scene.save();
    scene.hosts.take_down(0, Host::lose);
    fs::write(scene.path("archive/archive.json"), "?").unwrap();
    fs::remove_dir_all(scene.path("archive/copies")).unwrap();
    let plan =
        exits(0, rekindle(["replace", "--dry-run", "--config", &scene.path("m0.yaml")])).all();
    assert!(plan.contains("warning: the cluster was not compared with its backups"), "{plan}");
}
