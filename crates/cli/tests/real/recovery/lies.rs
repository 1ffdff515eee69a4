//! Tests of `rekindle recover` with hosts, supervisors and disks that misbehave.

use crate::harness::{done, exits, told};
use crate::recovery::scene::Scene;
use crate::restore::command::BUMP;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use std::fs;
use std::os::unix::fs::FileExt;

#[test]
fn detects_hosts_that_restored_different_data() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 6);
    scene.save();
    scene.fill(6, 7);
    let archive = scene.path("archive");
    let words = ["--resume=r1", "--from=backup", "--allow-healthy-cluster", &archive];
    scene.lie("m1", "stage", "s/\"hash\":[0-9]*/\"hash\":7/");
    let failed = scene.run(&words);
    assert_eq!(failed.status.code(), Some(3), "{}", told(&failed));
    assert!(told(&failed).contains("the restored data differs"), "{}", told(&failed));
    scene.has(7);
    // All hosts report the same hash, but their members report another.
    scene.lie("", "stage", "s/\"hash\":[0-9]*/\"hash\":7/");
    let failed = scene.run(&words);
    assert_eq!(failed.status.code(), Some(3), "{}", told(&failed));
    assert!(told(&failed).contains("but the restored data has 7"), "{}", told(&failed));
    fs::remove_file(scene.path("lie")).unwrap();
    // Resuming from a different point would create a second history.
    let failed = scene.run(&["--resume=r1", "--allow-healthy-cluster", &format!("{archive}@6")]);
    assert_eq!(failed.status.code(), Some(4), "{}", told(&failed));
    assert!(told(&failed).contains("cannot resume with a different source"), "{}", told(&failed));
}

/// A healthy cluster with authentication is not stopped by a user without the password.
#[test]
fn does_not_stop_cluster_that_requires_a_password() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.enable_users();
    let archive = scene.path("archive");
    for words in [&[&*archive][..], &[&archive, "--user=root:wrong"]] {
        let refused = scene.run(words);
        assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
        assert!(told(&refused).contains("add --user"), "{}", told(&refused));
        assert!(scene.hosts.iter().all(Host::runs));
    }
}

/// A database above the quota would reject all writes.
#[test]
fn refuses_database_above_quota() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let manifest = scene.path("etcd.yaml");
    let text = "kind: Pod\nspec:\n  containers:\n  - command:\n    - etcd\n    - --quota-backend-bytes=4096\n";
    fs::write(&manifest, text).unwrap();
    let host = scene.hosts.host(0);
    scene.configure(host, &host.stop, &format!("  manifest: {manifest}\n"));
    let words = ["--from=backup", "--allow-healthy-cluster", &scene.path("archive")];
    let refused = scene.run(&words);
    // A host's exit code and remedy reach the user.
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    let printed = told(&refused);
    assert!(printed.contains("database space exceeded"), "{printed}");
    assert!(printed.contains("\nwhat to do: set etcd's own --quota-backend-bytes"), "{printed}");
    scene.has(7);
}

/// If etcd's own settings name another data directory or member, it would not start on the restored
/// data.
#[test]
fn refuses_etcd_configured_as_another_member() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    let (host, manifest) = (scene.hosts.host(0), scene.path("etcd.yaml"));
    scene.configure(host, &host.stop, &format!("  manifest: {manifest}\n"));
    let data_dir = host.data_dir.display().to_string();
    let words = ["--from=backup", "--allow-healthy-cluster", &scene.path("archive")];
    for (flag, own) in [("data-dir", &data_dir), ("name", &host.name)] {
        let told_so =
            format!("kind: Pod\nspec: {{containers: [{{command: [etcd, --{flag}=/else]}}]}}");
        fs::write(&manifest, told_so).unwrap();
        let refused = scene.run(&words);
        assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
        let why = format!("--{flag} mismatch: /else in the static pod manifest, but {own} in");
        assert!(told(&refused).contains(&why), "{}", told(&refused));
        assert!(host.runs());
    }
}

/// A member whose hash cannot be compared is reported. Here it appears to have been compacted.
#[test]
fn reports_member_whose_hash_cannot_be_verified() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    let other = "s/\"hash\":[0-9]*/\"hash\":7/;s/\"compactRevision\":[0-9]*/\"compactRevision\":3/";
    scene.lie("", "stage", other);
    let words = ["--from=backup", "--allow-healthy-cluster", &scene.path("archive")];
    let text = exits(0, scene.recover(&words)).all();
    assert!(text.contains("0 of 1 members report this HashKV"), "{text}");
    assert!(text.contains(&format!("different revisions ({} and 3)", BUMP + 6)), "{text}");
    scene.has(5);
}

/// Old releases of etcd hash their compact revision only until the next write.
#[test]
fn explains_a_hash_that_an_early_write_prevents() {
    let scene = Scene::of(Hosts::start(Version::V3_4, Members(1), true), None);
    scene.fill(0, 5);
    scene.save();
    let (host, etcdctl) = (scene.hosts.host(0), Version::LATEST.binary("etcdctl"));
    let put = format!("{} --endpoints={} put early 1", etcdctl.display(), scene.hosts.endpoints());
    let start = scene.script("start", &format!("{}\nuntil {put}; do sleep 0.05; done", host.start));
    let config = scene.path("m0.yaml");
    fs::write(&config, fs::read_to_string(&config).unwrap().replace(&host.start, &start)).unwrap();

    let words = ["--from=backup", "--allow-healthy-cluster", &scene.path("archive")];
    let text = done(scene.recover(&words));
    assert!(text.contains("0 of 1 members") && text.contains("not a sign of corruption"), "{text}");
}

/// A supervisor restarts etcd after each of the first two stop commands.
#[test]
fn stops_etcd_again_after_supervisor_restart() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let host = scene.hosts.host(0);
    let (count, at) = (scene.path("count"), host.data_dir.parent().unwrap().display().to_string());
    let stop = format!(
        "echo x >> {count}\n[ $(wc -l < {count}) -gt 2 ] && exec {}\n\
         old=$(cat {at}/child); kill $old; while [ \"$(cat {at}/child)\" = $old ]; do sleep 0.05; done\n\
         while flock --nonblock {at}/data/member/snap/db true; do sleep 0.05; done",
        host.stop
    );
    scene.configure(host, &scene.script("stop", &stop), "");
    done(scene.recover(&["--from=backup", "--allow-healthy-cluster", &scene.path("archive")]));
    scene.has(5);
    assert!(fs::read_to_string(&count).unwrap().lines().count() > 2);
}

/// The stop command returns at once, and acts 4 s later. A second one would end the restored etcd.
#[test]
fn does_not_repeat_stop_while_etcd_is_exiting() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let (host, count) = (scene.hosts.host(0), scene.path("count"));
    let stop = format!("echo x >> {count}\n(sleep 4; exec {}) >/dev/null 2>&1 &", host.stop);
    scene.configure(host, &scene.script("stop", &stop), "");
    done(scene.recover(&["--from=backup", "--allow-healthy-cluster", &scene.path("archive")]));
    assert_eq!(fs::read_to_string(&count).unwrap(), "x\n");
    scene.has(5);
}

/// The last disk has newer data than the backup, but that data is corrupt.
#[test]
fn never_recovers_from_corrupt_data() {
    let scene = Scene::new(3);
    scene.fill(0, 50);
    scene.save();
    scene.fill(50, 60);
    scene.hosts.iter().for_each(Host::end);
    scene.hosts.host(0).lose();
    scene.hosts.host(2).lose();
    let database = scene.hosts.host(1).data_dir.join("member/snap/db");
    let file = fs::OpenOptions::new().write(true).open(database).unwrap();
    let page = 4096;
    for number in 2..file.metadata().unwrap().len() / page {
        file.write_all_at(&[0xff; 64], number * page).unwrap();
    }
    let text = exits(0, scene.recover(&[&scene.path("archive")])).all();
    assert!(text.contains("will be restored from the backup"), "{text}");
    scene.has(50);
}
