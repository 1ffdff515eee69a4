//! What only a base backup holds: the members and the leases.

use crate::capture::harness::{Place, put};
use crate::harness::done;
use crate::restore::command::restore_alone;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use std::path::Path;
use std::time::Duration;

#[test]
fn a_change_of_members_causes_a_base_backup_even_if_capture_was_stopped() {
    let (cluster, place) = (Cluster::start(Version::V3_6, Members(1)), Place::new());
    let bases = || place.listed()["restorePoints"].as_array().unwrap().len();
    let mut capture = place.capture(&cluster, "host", &["--base-interval=auto"]);
    capture.wait_for("saved base backup");
    place.wait_until_it_has(put(&cluster, "a", "1"));
    let learner = ["member", "add", "new", "--learner", "--peer-urls=http://127.0.0.1:1"];
    let id = cluster.etcdctl_json(learner)["member"]["ID"].as_u64().unwrap();
    capture.wait_for("saved base backup");
    place.wait_until_it_has(put(&cluster, "a", "2"));
    capture.stop();
    assert_eq!(bases(), 2);
    cluster.etcdctl(["member", "remove", &format!("{id:x}")]);
    let mut capture = place.capture(&cluster, "host", &["--base-interval=auto"]);
    capture.wait_for("saved base backup");
    assert_eq!(bases(), 3);
}

/// A restart must not cost the cluster a snapshot, but the change log lacks etcd's version.
#[test]
fn only_an_upgrade_to_another_minor_version_causes_a_base_backup() {
    let (mut cluster, place) = (Cluster::start(Version::V3_5_16, Members(1)), Place::new());
    let bases = || place.listed()["restorePoints"].as_array().unwrap().len();
    let mut capture = place.capture(&cluster, "host", &["--base-interval=auto"]);
    capture.wait_for("saved base backup");
    place.wait_until_it_has(put(&cluster, "a", "1"));
    cluster.upgrade(Version::V3_5);
    place.wait_until_it_has(put(&cluster, "a", "2"));
    // A change is reported after two polls of the cluster, which are 10 seconds apart.
    capture.listen_for(Duration::from_secs(25));
    assert_eq!(bases(), 1, "{:#?}", capture.stop());
    cluster.upgrade(Version::V3_6);
    capture.wait_for("saved base backup");
    assert_eq!(bases(), 2);
}

#[test]
fn a_restore_keeps_the_leases_of_the_base_backup_and_of_live_keys() {
    let (cluster, place) = (Cluster::start(Version::V3_6, Members(1)), Place::new());
    let grant = |ttl: &str| {
        let id = cluster.etcdctl_json(["lease", "grant", ttl])["ID"].as_i64().unwrap();
        format!("{id:016x}")
    };
    let unused = grant("5000");
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    let mut revision = 0;
    let leases = ["6000", "6001", "6002"].map(|ttl| {
        let lease = grant(ttl);
        cluster.etcdctl(["put", "lock", "held", &format!("--lease={lease}")]);
        revision = put(&cluster, "mark", ttl);
        place.wait_until_it_has(revision);
        lease
    });
    capture.stop();
    let sites = Sites::new(Members(1));
    done(restore_alone(Path::new(&place.at(revision)), &sites, &[]));
    let restored = Cluster::with(Version::V3_6).on(sites).start();
    let listed = restored.etcdctl(["lease", "list"]);
    assert!(listed.contains("found 2 leases") && listed.contains(&unused), "{listed}");
    assert!(restored.etcdctl(["lease", "timetolive", &leases[2]]).contains("TTL(6002s)"));
}
