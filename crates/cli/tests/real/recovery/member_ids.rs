//! `recover` gives the members the IDs that their settings compute, if every host can.

use crate::harness::{done, exits, rekindle};
use crate::recovery::all_members::recover;
use crate::recovery::scene::Scene;
use rekindle_archive::format::witness::WitnessBody;
use rekindle_archive::{Archive, MemberHash, Store};
use rekindle_etcd::MemberId;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use std::fs;

const WARNING: &str = "set initial-cluster-state=existing in etcd's configuration on m0,";

/// Three members with the state `new` in their settings. The backup has five of their seven keys.
fn static_cluster(version: Version) -> Scene {
    let scene = Scene::of(Hosts::start(version, Members(3), false), None);
    for host in scene.hosts.iter() {
        let file = scene.path(&format!("{}.env", host.name));
        let settings = format!(
            "ETCD_NAME={}\nETCD_DATA_DIR={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\nETCD_INITIAL_CLUSTER={}\n",
            host.name,
            host.data_dir.display(),
            host.peer_url,
            scene.hosts.initial_cluster()
        );
        fs::write(&file, settings).unwrap();
        scene.configure(host, &host.stop, &format!("  localEtcd: {file}\n"));
    }
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    scene
}

fn restore(scene: &Scene, id: &str) -> String {
    let archive = format!("{}@latest", scene.path("archive"));
    let mut command = scene.recover(&["--allow-healthy-cluster", "--resume", id, &archive]);
    command.env("HOME", scene.path(""));
    done(command)
}

/// The cluster ID and the member IDs.
fn ids(scene: &Scene) -> (u64, [String; 3]) {
    let cluster = scene.hosts.etcdctl_json(&["member", "list"])["header"]["cluster_id"].as_u64();
    (cluster.unwrap(), [0, 1, 2].map(|number| scene.hosts.member_id(number)))
}

#[test]
fn two_emptied_members_exit_after_a_recovery() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = static_cluster(version);
        let (cluster, members) = ids(&scene);
        let text = restore(&scene, "r1");
        assert!(!text.contains(WARNING), "{text}");
        let restored = ids(&scene);
        assert!(restored.0 != cluster && restored.1 == members, "{restored:?}");
        scene.has(5);

        scene.hosts.iter().skip(1).for_each(Host::lose);
        for host in scene.hosts.iter().skip(1) {
            host.begin_as(&scene.hosts.initial_cluster(), "new");
            let log = host.wait_for_exit();
            assert!(log.contains("has already been bootstrapped"), "{log}");
        }
    }
}

/// etcd 3.4 never updates the list of voters that a restore writes into the database.
#[test]
fn a_backup_lists_a_member_that_was_replaced_after_a_recovery() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = static_cluster(version);
        restore(&scene, "r1");
        scene.hosts.take_down(2, Host::lose);
        done(["replace", "--yes", "--config", &scene.path("m2.yaml")]);
        scene.fill(5, 9);
        let snapshot = scene.path("replaced.db");
        done(["save", &snapshot, "--endpoints", &scene.hosts.endpoints()]);

        scene.hosts.iter().for_each(Host::lose);
        done(recover(&scene, &["--all-members", &snapshot]));
        scene.has(9);
    }
}

#[test]
fn a_rollback_tells_clusters_with_the_same_member_ids_apart() {
    let scene = static_cluster(Version::LATEST);
    let original = ids(&scene);
    restore(&scene, "r1");
    // The members of a snapshot give the ID of the original cluster.
    let (snapshot, archive) = (scene.path("restored.db"), scene.path("archive"));
    done(["save", &snapshot, "--endpoints", &scene.hosts.endpoints()]);
    let import = exits(3, ["archive", "import", &snapshot, &archive]);
    assert!(import.all().contains("--cluster-id"));
    let mut rollback = scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster"]);
    rollback.env("HOME", scene.path(""));
    done(rollback);
    scene.has(7);
    assert_eq!(ids(&scene), original);
}

#[test]
fn with_different_tokens_the_members_get_new_ids_and_the_plan_warns() {
    let scene = static_cluster(Version::LATEST);
    let (_, members) = ids(&scene);
    scene.lie("m1", "look", "s/\"emptyStart\":{[^}]*}/\"emptyStart\":{\"token\":\"other\"}/");
    let text = restore(&scene, "r1");
    assert!(text.contains(&format!("{WARNING} m1, m2")), "{text}");
    assert!(ids(&scene).1.iter().all(|id| !members.contains(id)));
    scene.has(5);
}

#[test]
fn a_recovery_settles_the_mismatched_hashes_of_the_old_members() {
    let scene = static_cluster(Version::LATEST);
    let archive = Archive::open(Store::directory(scene.path("archive").as_ref()).unwrap()).unwrap();
    let facts = archive.list().unwrap().bases.remove(0).header.facts;
    for (id, hash) in ids(&scene).1.iter().zip([5, 6]) {
        let reported = MemberHash {
            cluster: facts.cluster,
            member: MemberId(u64::from_str_radix(id, 16).unwrap()),
            term: facts.term,
            etcd_version: "3.7.3".to_owned(),
            revision: facts.last,
            compact: None,
            at: facts.state_at,
            response: WitnessBody { hash, duration_ms: 1 },
        };
        archive.add_witness(facts.timeline, &reported, facts.state_at).unwrap();
    }
    let report_mismatch = || {
        [&["doctor"][..], &["check", "--show-recorded-hashes"]].map(|words| {
            let output =
                rekindle([words[0], "--config", &scene.path("m0.yaml")]).args(&words[1..]).output();
            String::from_utf8(output.unwrap().stdout).unwrap().contains("HashKV mismatch")
        })
    };
    assert_eq!(report_mismatch(), [true; 2]);
    restore(&scene, "r1");
    scene.save();
    assert_eq!(report_mismatch(), [false; 2]);
}
