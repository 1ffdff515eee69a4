//! After a recovery, an archive knows which of its histories is the real one.

use crate::harness::{done, exits, failed, rekindle};
use crate::recovery::all_members::{advised, recover};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use crate::restore::command::KEEP_REVISION;
use rekindle_testkit::etcd::Host;
use serde_json::Value;
use std::fs;
use std::process::Command;

const ANYWAY: &str = "--allow-healthy-cluster";

/// Loses all disks, and starts etcd on the empty directories with its old IDs.
fn start_empty(scene: &Scene) {
    scene.hosts.iter().for_each(Host::lose);
    let initial: Vec<_> = scene.hosts.iter().map(Host::initial).collect();
    scene.hosts.iter().for_each(|host| host.begin_as(&initial.join(","), "new"));
    scene.hosts.wait_until_they_serve();
}

fn cluster_id(scene: &Scene) -> String {
    let id = &scene.hosts.etcdctl_json(&["member", "list"])["header"]["cluster_id"];
    format!("{:x}", id.as_u64().unwrap())
}

/// The number of keys that a restore of this point would have.
fn keys_at(archive: &str, point: &str) -> usize {
    let source = format!("{archive}@{point}");
    done(rekindle(["restore", &source, "--dry-run", "--allow-live-peers"]));
    done(rekindle(["keys", &source, "-w=simple"])).lines().filter(|it| it.contains('/')).count()
}

fn lose_records(scene: &Scene) {
    fs::remove_dir_all(scene.path("archive/records/_history")).unwrap();
    fs::remove_dir_all(scene.path("archive/copies")).unwrap();
}

/// Takes a backup on the host of m0, with the spool of its configuration.
fn save_on_host(scene: &Scene, archive: &str) {
    let config = scene.path("m0.yaml");
    done(rekindle(["save", archive, "--config", &config]));
}

fn recovery_id(printed: &str) -> &str {
    printed.split("Recovery ID: ").nth(1).unwrap().lines().next().unwrap()
}

/// The real history has 8 keys. A restored cluster has succeeded an empty start, and has 9.
fn recovered_after_empty_start(members: usize) -> (Scene, String) {
    let scene = Scene::new(members);
    scene.fill(0, 8);
    scene.save();
    let old = cluster_id(&scene);
    start_empty(&scene);
    assert_eq!(cluster_id(&scene), old);
    scene.fill(100, 102);
    scene.save();
    let while_empty = rekindle_ops::runtime::time::format_time(rekindle_ops::runtime::time::now());
    done(recover(&scene, &[&scene.path("archive@9"), ANYWAY]));
    scene.fill(8, 9);
    scene.save();
    (scene, while_empty)
}

#[test]
fn the_choice_after_an_empty_start_is_made_once() {
    let (scene, while_empty) = recovered_after_empty_start(3);
    let archive = scene.path("archive");
    assert_eq!((keys_at(&archive, "latest"), keys_at(&archive, &while_empty)), (9, 8));
    let doctor = rekindle(["doctor", "--config", &scene.path("m0.yaml")]).output().unwrap();
    let report = String::from_utf8(doctor.stdout).unwrap();
    assert!(report.starts_with("Healthy") && !report.contains("(AmbiguousLatest)"), "{report}");
    let listed = done(rekindle(["archive", "list", &archive]));
    assert!(listed.contains(&format!("cluster {} was restored", cluster_id(&scene))), "{listed}");

    scene.hosts.iter().for_each(Host::lose);
    done(recover(&scene, &[]));
    scene.has(9);
}

/// The second empty start continues the timeline of the first.
#[test]
fn a_second_empty_start_is_reported_and_recovered() {
    let scene = Scene::new(1);
    scene.fill(0, 8);
    scene.save();
    for keys in [8, 9] {
        start_empty(&scene);
        scene.save();
        let report = exits(10, rekindle(["doctor", "--config", &scene.path("m0.yaml")])).all();
        let command = advised(&report, "rekindle recover");
        done(pasted(&format!("{command} --yes"), scene.path("").as_ref()));
        scene.has(keys);
        scene.fill(keys, keys + 1);
        scene.save();
    }
    assert_eq!(keys_at(&scene.path("archive"), "latest"), 10);
}

#[test]
fn members_that_started_empty_are_no_rivals_of_a_surviving_disk() {
    let (scene, _) = recovered_after_empty_start(3);
    scene.fill(9, 10);
    scene.hosts.wait_until_they_serve();
    scene.hosts.host(2).end();
    scene.hosts.iter().take(2).for_each(Host::lose);
    let initial: Vec<_> = scene.hosts.iter().map(Host::initial).collect();
    scene.hosts.iter().take(2).for_each(|host| host.begin_as(&initial.join(","), "new"));
    scene.hosts.wait_until_serving(&["m0", "m1"]);
    done(recover(&scene, &["--all-members", ANYWAY]));
    scene.has(10);
}

#[test]
fn the_disks_tell_the_history_without_a_record() {
    let (scene, _) = recovered_after_empty_start(3);
    lose_records(&scene);
    failed(4, rekindle(["restore", &scene.path("archive"), "--dry-run"]));
    let doctor = rekindle(["doctor", "--config", &scene.path("m0.yaml")]).output().unwrap();
    let report = String::from_utf8(doctor.stdout).unwrap();
    let recommended = report.lines().find(|line| line.contains("(recommended)")).unwrap();
    assert!(recommended.contains(&cluster_id(&scene)), "{report}");

    // Only a host that must first be found has the newest write.
    scene.fill(9, 10);
    scene.hosts.wait_until_they_serve();
    scene.hosts.host(2).end();
    scene.hosts.iter().take(2).for_each(Host::lose);
    done(recover(&scene, &["--all-members"]));
    scene.has(10);
}

#[test]
fn the_advice_for_an_ambiguous_archive_keeps_newer_data() {
    let scene = Scene::new(1);
    scene.fill(0, 8);
    scene.save();
    start_empty(&scene);
    scene.fill(100, 102);
    scene.save();
    // An empty start with the old IDs continues no history, so the user must choose.
    let refusal = failed(4, recover(&scene, &[&scene.path("archive"), ANYWAY]));
    let command = advised(&refusal, "rekindle recover");
    assert!(command.contains("--unless-newer"), "{refusal}");
    done(pasted(&format!("{command} --yes"), scene.path("").as_ref()));
    scene.has(8);
}

#[test]
fn a_cluster_without_a_backup_is_known_by_its_origin() {
    let scene = Scene::new(1);
    scene.fill(0, 8);
    scene.save();
    let archive = scene.path("archive");
    done(recover(&scene, &[&scene.path("archive@4"), ANYWAY, KEEP_REVISION]));
    assert_eq!((keys_at(&archive, "latest"), keys_at(&archive, "9")), (3, 8));
    // The backup has a higher revision than the disk, but the disk is newer.
    scene.fill(100, 101);
    scene.hosts.host(0).end();
    done(recover(&scene, &[&archive]));
    scene.has(4);
}

#[test]
fn a_rollback_resumes_the_old_history_with_or_without_its_record() {
    for is_recorded in [true, false] {
        let scene = Scene::new(1);
        scene.fill(0, 4);
        scene.save();
        let archive = scene.path("archive");
        let old = format!("{archive}@{}:latest", cluster_id(&scene));
        let printed = done(recover(&scene, &[&scene.path("archive@3"), ANYWAY]));
        scene.fill(100, 110);
        scene.save();
        let records = || fs::read_dir(scene.path("archive/records/_history")).unwrap().flatten();
        let restore = records().next().unwrap().path();
        done(recover(&scene, &["--resume", recovery_id(&printed), "--rollback", ANYWAY]));
        if is_recorded {
            assert_eq!(keys_at(&archive, "latest"), 4);
        } else {
            let rollback = records().find(|found| found.path() != restore).unwrap();
            fs::remove_file(rollback.path()).unwrap();
        }
        // The disk contradicts the record of the restore, whose cluster has a higher revision.
        scene.fill(4, 5);
        scene.hosts.host(0).end();
        if is_recorded {
            done(recover(&scene, &[&archive]));
        } else {
            // An old data directory that has returned by accident looks the same.
            failed(4, recover(&scene, &[&archive]));
            done(recover(&scene, &[&old, "--unless-newer"]));
        }
        scene.has(5);
    }
}

#[test]
fn a_recovery_succeeds_without_its_record() {
    let scene = Scene::new(1);
    scene.fill(0, 4);
    scene.save();
    let (archive, blocker) = (scene.path("archive"), scene.path("archive/records"));
    std::os::unix::fs::symlink(scene.path("unmounted/records"), &blocker).unwrap();
    let printed = exits(0, recover(&scene, &[&scene.path("archive@3"), ANYWAY])).all();
    assert!(printed.contains("cannot record this recovery in the archive"), "{printed}");
    scene.has(2);

    fs::remove_file(blocker).unwrap();
    save_on_host(&scene, &archive);
    save_on_host(&scene, &archive);
    let listed = done(rekindle(["archive", "list", &archive]));
    assert_eq!(listed.matches("was restored").count(), 1, "{listed}");
    assert!(!listed.contains("may lack some writes"), "{listed}");
}

#[test]
fn the_first_backup_records_an_offline_restore() {
    let scene = Scene::new(1);
    scene.fill(0, 8);
    scene.save();
    start_empty(&scene);
    scene.fill(100, 102);
    scene.save();
    let (archive, host) = (scene.path("archive"), scene.hosts.host(0));
    host.lose();
    let mut restore = rekindle(["restore", &scene.path("archive@9"), "--name", &host.name]);
    restore.args(["--config", &scene.path("m0.yaml"), "--initial-cluster", &host.initial()]);
    restore.arg("--data-dir").arg(&host.data_dir);
    done(restore);
    host.begin();
    scene.hosts.wait_until_they_serve();
    scene.fill(8, 9);
    save_on_host(&scene, &archive);
    assert_eq!(keys_at(&archive, "latest"), 9);
}

fn copy_to(staging: &Scene, source: &str) -> Command {
    staging.recover(&[source, "--copy", ANYWAY])
}

#[test]
fn a_copy_is_no_successor() {
    let (production, staging) = (Scene::new(3), Scene::new(3));
    production.fill(0, 5);
    production.save();
    let archive = production.path("archive");
    let refusal = failed(4, staging.recover(&[&archive, "--from=backup", ANYWAY]));
    assert!(refusal.contains("add --copy"), "{refusal}");

    for _ in 0..2 {
        done(copy_to(&staging, &archive));
        staging.has(5);
        production.has(5);
        staging.fill(100, 110);
        save_on_host(&staging, &archive);
        assert_eq!(keys_at(&archive, "latest"), 5);
    }
    // In its own archive, the copy is the real cluster.
    save_on_host(&staging, &staging.path("archive"));
    assert_eq!(keys_at(&staging.path("archive"), "latest"), 15);

    production.hosts.iter().for_each(Host::lose);
    done(recover(&production, &[]));
    production.has(5);
    staging.has(15);
}

#[test]
fn other_hosts_give_nothing_up_if_the_flag_is_forgotten() {
    let (production, staging) = (Scene::new(1), Scene::new(1));
    production.fill(0, 5);
    production.save();
    let archive = production.path("archive");
    let older = format!("{archive}@4");
    for was_copy in [false, true] {
        if was_copy {
            done(copy_to(&staging, &older));
        }
        // The host's own data is ahead of the backup, so its member list counts.
        staging.fill(100, 120);
        staging.hosts.host(0).end();
        done(staging.recover(&[&older]));
        if was_copy {
            save_on_host(&staging, &archive);
        }
        assert_eq!(keys_at(&archive, "latest"), 5);
    }
}

#[test]
fn a_copy_never_touches_its_original() {
    let (production, staging) = (Scene::new(1), Scene::new(1));
    production.fill(0, 5);
    production.save();
    let (archive, snapshot) = (production.path("archive"), production.path("snapshot.db"));
    production.hosts.etcdctl(&["snapshot", "save", &snapshot]);
    let (own, other) = (production.hosts.host(0), staging.hosts.host(0));
    let restore = |source: &str, initial: &str| {
        let mut restore = rekindle(["restore", source, "--copy", "--yes", "--name", "m0"]);
        restore.args(["--initial-cluster", initial, "--allow-live-peers", "--data-dir"]);
        restore.arg(&other.data_dir);
        restore
    };
    for source in [&archive, &snapshot] {
        assert!(failed(4, copy_to(&production, source)).contains("peer URL of the original"));
        let misdirected =
            staging.recover_reaching(&production.reaching(), &[source, "--copy", ANYWAY]);
        assert!(failed(4, misdirected).contains("reaches the original"));
    }
    failed(2, staging.recover(&[&archive, "--copy", "--all-members"]));
    failed(2, staging.recover(&[&archive, "--copy", "--from=m0"]));
    production.has(5);

    own.end();
    other.lose();
    fs::rename(&own.data_dir, &other.data_dir).unwrap();
    for source in [&archive, &snapshot] {
        assert!(failed(4, copy_to(&staging, source)).contains("data of the original"));
        assert!(failed(4, restore(source, &other.initial())).contains("data of the original"));
        assert!(failed(4, restore(source, &own.initial())).contains("peer URL of the original"));
    }
}

#[test]
fn init_warns_of_another_cluster_in_the_archive() {
    let (production, staging) = (Scene::new(1), Scene::new(1));
    production.fill(0, 5);
    let (archive, keys) = (production.path("shared"), production.path("keys"));
    let init = |scene: &Scene| {
        let mut init =
            rekindle(["init", &archive, "--yes", "--listen=127.0.0.1:0", "--keys-dir", &keys]);
        init.args(["--write-config", &scene.path("init/config.yaml")]).args(scene.reaching());
        init.args(["--state-dir", &scene.path("init-state")]);
        exits(0, init).all()
    };
    assert!(!init(&production).contains("another cluster"));
    let mut copy = copy_to(&staging, &archive);
    copy.args(["--identity", &format!("{keys}/identity.txt")]);
    done(copy);
    let printed = init(&staging);
    assert!(
        printed.contains(&format!("cluster {} was last", cluster_id(&production))),
        "{printed}"
    );
}

#[test]
fn verify_copy_and_repair_cover_records_and_names() {
    let (scene, _) = recovered_after_empty_start(1);
    let (archive, copy) = (scene.path("archive"), scene.path("copy"));
    let save = || {
        let mut save = rekindle(["save", &archive]);
        save.args(scene.reaching());
        save
    };
    scene.fill(9, 10);
    let saved = done(save().args(["--name", "before", "-w=json"]));
    let named: Value = serde_json::from_str(&saved).unwrap();
    let named = format!("{archive}/{}", named["object"].as_str().unwrap());
    scene.fill(10, 11);
    done(save());
    done(rekindle(["archive", "copy", &archive, &copy]));
    assert_eq!(keys_at(&copy, "latest"), 11);

    let name = scene.path("archive/names/before.json");
    let records = fs::read_dir(scene.path("archive/records/_history")).unwrap();
    let record = records.flatten().next().unwrap().path();
    let change = |path: &std::path::Path, from: &str, to: &str| {
        fs::write(path, fs::read_to_string(path).unwrap().replacen(from, to, 1)).unwrap();
    };
    let damages: [(&dyn Fn(), bool); 4] = [
        (&|| fs::write(&name, "").unwrap(), true),
        (&|| change(name.as_ref(), "bases/0", "bases/1"), true),
        (&|| fs::remove_file(&named).unwrap(), true),
        (&|| change(&record, "true", "false"), false),
    ];
    let prune = || rekindle(["archive", "prune", &archive, "--keep-last=1", "--dry-run"]);
    for (damage, stops_prune) in damages {
        damage();
        let refusal = failed(3, rekindle(["archive", "verify", &archive, "--level=listed"]));
        assert_eq!(refusal.contains("--full"), !fs::exists(&named).unwrap(), "{refusal}");
        let pruned = exits(if stops_prune { 3 } else { 0 }, prune()).all();
        assert_eq!(pruned.contains("remove-name"), stops_prune, "{pruned}");
        done(rekindle(["archive", "repair", &archive, "--from", &copy, "--yes"]));
        done(rekindle(["archive", "verify", &archive]));
        assert_eq!((keys_at(&archive, "before"), keys_at(&archive, "latest")), (10, 11));
    }
    lose_records(&scene);
    done(rekindle(["archive", "repair", &archive, "--from", &copy]));
    assert_eq!(keys_at(&archive, "latest"), 11);
}
