//! Two hosts that a recovery has excluded start again, and are a majority of the old cluster.

use crate::harness::{done, failed, rekindle};
use crate::recovery::all_members::recover;
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use crate::recovery::wrong_commands::served_by;
use crate::restore::command::KEEP_REVISION;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Hosts, Members};
use serde_json::Value;
use std::process::Command;

const RECOVERED_KEYS: u64 = 1 + 3;
const STALE_KEYS: u64 = 1 + 8;

fn put(scene: &Scene, host: usize, keys: std::ops::Range<u64>) {
    let host = scene.hosts.host(host);
    for key in keys {
        let key = format!("/{}/{key}", host.name);
        scene.hosts.try_etcdctl_at(&host.client_url, &["put", &key, "v"]).unwrap();
    }
}

/// m2 was recovered alone, with these `flags`. Both sides have new writes, and the old cluster has more.
fn split(flags: &[&str]) -> Scene {
    let scene = Scene::of(Hosts::start(Version::LATEST, Members(3), false), None);
    scene.fill(0, 1);
    scene.save();
    served_by(&scene.hosts, 2);
    (0..2).for_each(|host| scene.hosts.host(host).end());
    scene.hosts.wait_until_leaderless(2);
    let mut recovery = rekindle(["recover", "--yes", "--config", &scene.path("m2.yaml")]);
    done(recovery.args(["--exclude-member=m0", "--exclude-member=m1"]).args(flags));
    put(&scene, 2, 1..RECOVERED_KEYS);
    done(["save", &scene.path("archive"), "--endpoints", &scene.hosts.host(2).client_url]);
    (0..2).for_each(|host| scene.hosts.host(host).begin());
    scene.hosts.wait_until_serving(&["m0", "m1"]);
    put(&scene, 0, 1..STALE_KEYS);
    scene
}

fn states(scene: &Scene) -> [(u64, u64); 3] {
    [0, 1, 2].map(|host| served_by(&scene.hosts, host))
}

fn replace(scene: &Scene, host: usize, joined: usize) -> Command {
    let config = scene.path(&format!("m{host}.yaml"));
    let endpoint = &scene.hosts.host(joined).client_url;
    rekindle(["replace", "--yes", "--config", &config, "--endpoints", endpoint])
}

/// The commands in the refusal of `recover` on a host of the old cluster. Both sides keep serving.
fn choices(scene: &Scene) -> Vec<String> {
    let before = states(scene);
    let refusal = failed(4, recover(scene, &[]));
    assert_eq!(states(scene), before);
    assert!(refusal.contains("8 new keys") && refusal.contains("3 new keys"), "{refusal}");
    let commands = refusal.split('`').filter(|part| part.contains("--from="));
    commands.map(|command| format!("{command} --yes -w=json")).collect()
}

#[test]
fn the_first_printed_command_keeps_the_recovered_side() {
    for flags in [&[][..], &[KEEP_REVISION]] {
        let scene = split(flags);
        failed(4, replace(&scene, 2, 0));
        let report = done(pasted(&choices(&scene)[0], scene.path("").as_ref()));
        scene.has(RECOVERED_KEYS as usize);
        assert_eq!(scene.hosts.voters(), ["m0", "m1", "m2"]);

        // A rollback does not split the cluster again.
        let report: Value = serde_json::from_str(&report).unwrap();
        let resume = format!("--resume={}", report["id"].as_str().unwrap());
        done(recover(&scene, &[&resume, "--rollback", "--allow-healthy-cluster"]));
        assert_eq!(served_by(&scene.hosts, 2).1, RECOVERED_KEYS);
        assert!(!scene.hosts.host(0).runs() && !scene.hosts.host(1).runs());
    }
}

#[test]
fn the_second_printed_command_keeps_the_old_cluster() {
    let scene = split(&[]);
    done(pasted(&choices(&scene)[1], scene.path("").as_ref()));
    scene.has(STALE_KEYS as usize);
    assert_eq!(scene.hosts.voters(), ["m0", "m1", "m2"]);
}

#[test]
fn the_returned_members_join_the_recovered_one_only_with_consent() {
    let scene = split(&[]);
    let recovered = served_by(&scene.hosts, 2);
    failed(4, replace(&scene, 0, 2));
    for host in 0..2 {
        done(replace(&scene, host, 2).arg("--accept-loss"));
    }
    assert_eq!(states(&scene), [recovered; 3]);
}
