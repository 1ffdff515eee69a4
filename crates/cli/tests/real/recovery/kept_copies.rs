//! Tests of the restored data that is kept because its source can no longer be read.

use crate::harness::{done, exits, failed, rekindle};
use crate::recovery::all_members::advised;
use crate::recovery::harness::{KILL_COORDINATOR, pasted};
use crate::recovery::outage::files_with;
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use std::fs;
use std::process::Command;

/// The archive has five keys. Only m2 has data, with two more keys, and its last write is a deletion.
fn only_m2_has_data() -> Scene {
    let scene = Scene::new(3).with_later_writes();
    scene.hosts.put("/deleted", "value");
    scene.hosts.etcdctl(&["del", "/deleted"]);
    scene.has(7);
    scene.hosts.iter().take(2).for_each(Host::lose);
    scene.hosts.host(2).end();
    scene
}

/// Runs the shell commands `then` when m2 has staged its data. The other hosts finish that step by themselves.
fn after_staging(scene: &Scene, then: &str) {
    let dead = scene.path("dead");
    let text = format!(
        "[ \"$NAME\" = m2 ] && [ -e {dead} ] && exit 255\n\
         case \"$NAME $1\" in m2*' on-host stage '*) /bin/sh -c \"$1\"; {then};; esac\n\
         exec /bin/sh -c \"$1\""
    );
    scene.script("lie", &text);
}

fn recover(scene: &Scene, more: &[&str]) -> Command {
    let mut command = scene.recover(more);
    command.env("HOME", scene.path(""));
    command
}

#[track_caller]
fn assert_survivors_have(scene: &Scene, keys: usize) {
    scene.hosts.wait_until_serving(&["m0", "m1"]);
    assert_eq!(scene.hosts.etcdctl_json(&["get", "--prefix", "/"])["count"], keys);
}

#[test]
fn the_next_recovery_restores_the_copy_of_a_source_that_has_died() {
    let scene = only_m2_has_data();
    let archive = scene.path("archive");
    after_staging(&scene, &format!("touch {}; exit 255", scene.path("dead")));
    failed(5, recover(&scene, &[&archive, "--resume=r1"]));
    assert_eq!(files_with(&scene, ".kept-r1").len(), 2);

    // The other host's copy takes the place of a corrupt one.
    let database = scene.hosts.host(0).data_dir.with_extension("kept-r1").join("member/snap/db");
    let mut bytes = fs::read(&database).unwrap();
    let value = bytes.windows(5).position(|window| window == b"value").unwrap();
    bytes[value] ^= 1;
    fs::write(database, bytes).unwrap();
    done(recover(&scene, &[&archive, "--exclude-member=m2"]));
    assert_survivors_have(&scene, 7);
}

#[test]
fn a_resume_without_the_source_restores_the_staged_copy() {
    let scene = only_m2_has_data();
    let archive = scene.path("archive");
    scene.instead("m", "open", &format!("{KILL_COORDINATOR}; exit 1"));
    assert_eq!(scene.run(&[&archive, "--resume=r1"]).status.code(), None);
    after_staging(&scene, "true");
    fs::write(scene.path("dead"), "").unwrap();
    done(recover(&scene, &[&archive, "--resume=r1", "--exclude-member=m2"]));
    assert_survivors_have(&scene, 7);
}

#[test]
fn a_rollback_deletes_the_copies_of_a_member_that_it_can_read() {
    let scene = only_m2_has_data();
    let staged = scene.path("staged");
    after_staging(&scene, &format!("touch {staged}; exit 1"));
    failed(1, recover(&scene, &["--resume=r1"]));
    assert!(fs::exists(staged).unwrap());
    assert_eq!(files_with(&scene, "-r1"), [""; 0]);
}

/// The bump lifts the copy above every other revision.
#[test]
fn the_copy_of_a_deleted_snapshot_is_ranked_by_the_revision_of_that_snapshot() {
    let scene = Scene::new(1);
    let (snapshot, archive) = (scene.path("snapshot.db"), scene.path("archive"));
    scene.fill(0, 3);
    done(rekindle(["save", &snapshot]).args(scene.reaching()));
    scene.fill(3, 5);
    scene.save();
    scene.hosts.host(0).lose();
    scene.instead("m0", "open", &format!("{KILL_COORDINATOR}; exit 1"));
    let bump = ["--bump-revision=1000000000", "--mark-compacted"];
    let killed = scene.run(&[&[&*snapshot, "--from=backup", "--resume=r1"][..], &bump].concat());
    assert_eq!(killed.status.code(), None);
    fs::remove_file(scene.path("lie")).unwrap();
    fs::remove_file(&snapshot).unwrap();
    let resume = failed(6, recover(&scene, &[&snapshot, "--from=backup", "--resume=r1"]));
    let advice = advised(&resume, "--from=kept");
    done(pasted(&format!("{advice} --dry-run"), scene.path("").as_ref()));
    done(recover(&scene, &["--resume=r1", "--rollback"]));
    assert_eq!(files_with(&scene, ".kept-r1").len(), 1);

    let source = |more: &[&str]| {
        let mut command = recover(&scene, &[&["--dry-run", "-w=json"][..], more].concat());
        let report: serde_json::Value =
            serde_json::from_slice(&command.output().unwrap().stdout).unwrap();
        report["plan"]["source"].as_str().unwrap().to_owned()
    };
    assert!(source(&[&archive]).starts_with(&archive));
    assert!(source(&[&archive, "--from=kept"]).contains("snapshot.db"));
    done(recover(&scene, &[]));
    scene.has(3);
}

#[test]
fn a_rollback_that_misses_a_host_does_not_succeed() {
    let scene = Scene::new(3).with_later_writes();
    done(scene.go_back("r1"));
    // This host has no record of the recovery, and finds the other hosts by itself.
    let rollback = || {
        let mut command = rekindle(["recover", "--yes", "--resume=r1", "--rollback"]);
        command.args(["--allow-healthy-cluster", "--all-members", "--host=m0"]);
        command.args(scene.reaching()).args(scene.hosts_reached_by());
        command
    };
    scene.script("lie", "[ \"$NAME\" = m2 ] && exit 255\nexec /bin/sh -c \"$1\"");
    exits(5, rollback());
    fs::remove_file(scene.path("lie")).unwrap();
    done(rollback());
    scene.has(7);
}

#[test]
fn a_rollback_from_another_host_fails_if_a_member_does_not_serve_again() {
    let scene = Scene::new(3).with_later_writes();
    done(scene.go_back("r1"));
    let stop = &scene.hosts.host(2).stop;
    scene.instead("m2", "undo", &format!("/bin/sh -c \"$1\" && {stop}"));
    let flags = ["--resume=r1", "--rollback", "--allow-healthy-cluster", "--ready-timeout=5s"];
    exits(1, scene.recover(&flags).env("HOME", scene.path("other")));
}
