//! A restore on a spare host without `--copy` does not become the successor of production.

use crate::harness::{Logged, done, failed, rekindle};
use crate::recovery::all_members::{advised, recover};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;

/// Production has a backup of 5 keys. The spare runs a restore of it, with a key of its own.
fn rehearsal() -> (Scene, Scene) {
    let (production, spare) = (Scene::new(1), Scene::new(1));
    production.fill(0, 5);
    production.save();
    let host = spare.hosts.host(0);
    host.lose();
    let mut restore = rekindle(["restore", &production.path("archive"), "--name", &host.name]);
    restore.args(["--config", &spare.path("m0.yaml"), "--initial-cluster", &host.initial()]);
    done(restore.arg("--data-dir").arg(&host.data_dir));
    host.begin();
    spare.hosts.wait_until_they_serve();
    spare.fill(100, 101);
    (production, spare)
}

fn save_spare(production: &Scene, spare: &Scene) {
    done(rekindle(["save", &production.path("archive"), "--config", &spare.path("m0.yaml")]));
}

fn latest_of(scene: &Scene) -> String {
    let id = &scene.hosts.etcdctl_json(&["member", "list"])["header"]["cluster_id"];
    format!("{}@{:x}:latest", scene.path("archive"), id.as_u64().unwrap())
}

/// Only the change log shows that production ran after the spare's base backup.
#[test]
fn a_cluster_that_was_backed_up_at_the_same_time_is_no_successor() {
    let (production, spare) = rehearsal();
    let (archive, latest) = (production.path("archive"), latest_of(&production));
    let mut command = rekindle(["capture", "--archive", &archive, "--flush-interval=1s"]);
    command.args(["--config", &production.path("m0.yaml")]);
    let mut capture = Logged::start(command);
    capture.wait_for_any(&["writing to archive"]);
    save_spare(&production, &spare);
    production.fill(5, 6);
    let deadline = std::time::Instant::now() + crate::harness::DEADLINE;
    while !done(rekindle(["keys", &latest, "-w=simple"])).contains("/5") {
        assert!(rekindle_testkit::poll_again(deadline), "the write is not archived");
    }
    drop(capture);
    let plan = done(rekindle(["restore", &latest, "--dry-run", "--allow-live-peers"]));
    assert!(!plan.contains("newer cluster"), "{plan}");

    production.hosts.host(0).lose();
    done(recover(&production, &[&latest, "--all-members"]));
    production.has(6);
    spare.has(6);
}

/// Only the address of production's host shows that the spare has not taken its place.
#[test]
fn the_last_backup_of_a_spare_does_not_replace_production() {
    let (production, spare) = rehearsal();
    save_spare(&production, &spare);
    let host = production.hosts.host(0);
    host.lose();
    let mut restore = rekindle(["restore", &production.path("archive"), "--dry-run"]);
    restore.args(["--name", &host.name, "--initial-cluster", &host.initial()]);
    failed(4, restore.args(["--initial-advertise-peer-urls", &host.peer_url]));

    let refusal = failed(4, recover(&production, &["--all-members"]));
    let command = advised(&refusal, "rekindle recover");
    done(pasted(&format!("{command} --yes"), production.path("").as_ref()));
    production.has(5);
    spare.has(6);
}

#[test]
fn a_backup_of_production_after_the_rehearsal_began_makes_latest_ambiguous() {
    let (production, spare) = rehearsal();
    production.fill(5, 7);
    production.save();
    save_spare(&production, &spare);
    let refusal = failed(4, rekindle(["keys", &production.path("archive")]));
    let recommended = refusal.lines().find(|line| line.contains("(recommended)")).unwrap();
    assert!(recommended.contains(&latest_of(&production)), "{refusal}");
}
