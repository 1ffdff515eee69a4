//! Incidents in a cluster that an earlier recovery has changed.

use crate::harness::{done, failed, rekindle};
use crate::recovery::all_members::{advised, make_unreachable, recover};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use crate::recovery::wrong_commands::served_by;
use rekindle_testkit::etcd::Host;
use std::fs;
use std::process::Command;

/// Restores the archive on all hosts, as the recovery `id`.
fn restore(scene: &Scene, id: &str) -> Command {
    let flags = ["--host=here,m1,m2", "--from=backup", "--allow-healthy-cluster", "--resume", id];
    let mut command = recover(scene, &flags);
    command.arg(scene.path("archive"));
    command
}

fn replace(scene: &Scene, host: &str) -> Command {
    rekindle(["replace", "--yes", "--config", &scene.path(&format!("{host}.yaml"))])
}

/// A resume would start the disks without comparing them with the archive.
#[test]
fn a_finished_recovery_is_not_resumed_after_its_cluster_has_failed() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    done(restore(&scene, "r1"));
    done(recover(&scene, &["--resume=r1"]));
    let image = |host: &Host| scene.path(&format!("{}.image", host.name));
    for host in scene.hosts.iter() {
        host.end();
        done(Command::new("cp").arg("-a").arg(&host.data_dir).arg(image(host)));
    }
    scene.hosts.iter().for_each(Host::begin);
    scene.hosts.wait_until_they_serve();
    scene.fill(5, 7);
    scene.save();
    for host in scene.hosts.iter() {
        host.lose();
        done(Command::new("cp").arg("-a").arg(image(host)).arg(&host.data_dir));
    }

    let refusal = failed(4, recover(&scene, &["--resume=r1"]));
    assert!(refusal.contains("start a new recovery"), "{refusal}");
    let again = advised(&refusal, "recover");
    assert!(!again.contains("--all-members"), "{again}");
    done(pasted(&format!("{again} --yes"), scene.path("").as_ref()));
    scene.has(7);
}

#[test]
fn the_fence_of_a_recovery_that_is_over_can_be_removed() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.instead("m2", "open", "echo 'no route' >&2; exit 255");
    failed(5, restore(&scene, "r1"));
    make_unreachable(&scene, "m2");
    let without = ["--resume=r2", "--host=here,m1", "--exclude-member=m2", "--from=backup"];
    done(recover(&scene, &without).arg("--allow-healthy-cluster").arg(scene.path("archive")));
    let later = served_by(&scene.hosts, 0);
    fs::remove_file(scene.path("lie")).unwrap();

    let refusal = failed(4, recover(&scene, &["--resume=r1"]));
    assert!(refusal.contains("is outdated") && refusal.contains("--rollback"), "{refusal}");
    done(recover(&scene, &["--resume=r1", "--rollback"]));
    assert!(!scene.hosts.host(2).runs());
    done(replace(&scene, "m2"));
    assert_eq!([0, 1, 2].map(|number| served_by(&scene.hosts, number)), [later; 3]);
}

/// The cluster that returns was restored too, so only the host's old data tells which is the later one.
#[test]
fn a_member_that_missed_a_rollback_keeps_its_later_writes() {
    let scene = Scene::new(3);
    scene.fill(0, 20);
    scene.save();
    done(restore(&scene, "r1"));
    done(restore(&scene, "r2"));
    scene.fill(20, 22);
    served_by(&scene.hosts, 2);
    make_unreachable(&scene, "m2");
    failed(5, recover(&scene, &["--resume=r2", "--rollback", "--allow-healthy-cluster"]));
    scene.hosts.host(2).end();

    let refusal = failed(4, replace(&scene, "m2"));
    assert!(refusal.contains("writes that the other members do not have"), "{refusal}");
    done(replace(&scene, "m2").arg("--accept-loss"));
    scene.has(20);
}
