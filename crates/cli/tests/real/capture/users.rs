//! Authentication changes during capture that no base backup records.

use crate::capture::harness::{Place, put};
use crate::harness::{DEADLINE, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER};
use rekindle_testkit::poll_again;
use std::time::Instant;

/// Waits until the plan for the latest point contains `text`, which takes until the next heartbeat.
/// Returns the plan's exit code.
fn plan_that_says(place: &Place, text: &str) -> Option<i32> {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let (code, told) = place.plan("latest", &[]);
        if told.contains(text) {
            return code;
        }
        assert!(poll_again(deadline), "{told}");
    }
}

/// If capture logs writes but cannot save users and passwords, a restore does not silently disable
/// authentication.
#[test]
fn restore_needs_auth_choice_after_capture_is_locked_out() {
    let (place, mut cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "a", "1"));
    assert_eq!(place.plan("latest", &[]).0, Some(0));
    cluster.enable_auth();
    capturing.wait_for("cannot take base backups");
    assert_eq!(plan_that_says(&place, "authentication was enabled after"), Some(4));
    capturing.stop();
    assert_eq!(place.plan("latest", &["--accept-auth-from=latest"]).0, Some(4));
    assert_eq!(place.plan("latest", &["--accept-auth-from=point"]).0, Some(0));
}

#[test]
fn restore_refuses_a_change_of_users_that_no_base_backup_has() {
    let (place, cluster) = (Place::new(), Cluster::with(Version::LATEST).auth().start());
    cluster.etcdctl(["user", "add", "backup:secret"]);
    cluster.etcdctl(["user", "grant-role", "backup", "root"]);
    let mut capturing = place.capture(&cluster, "host", &["--user=backup:secret"]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "a", "1"));
    let (warning, (_, told)) = ("users or roles were changed", place.plan("latest", &[]));
    assert!(!told.contains(warning), "{told}");
    cluster.etcdctl(["user", "delete", "backup"]);
    capturing.wait_for("cannot take base backups");
    assert_eq!(plan_that_says(&place, warning), Some(4));
    assert_eq!(place.plan("latest", &["--accept-auth-from=latest"]).0, Some(4));
    for consent in ["--accept-auth-from=point", "--accept-loss"] {
        assert_eq!(place.plan("latest", &[consent]).0, Some(0));
    }
}

/// An emptied etcd has the old IDs and no users. It does not count as the newest auth state, so
/// `latest` keeps authentication enabled.
#[test]
fn emptied_etcd_is_ignored_in_auth_comparison() {
    let (place, mut cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let (endpoint, archive) = (cluster.client_urls().join(","), place.archive());
    let save = || {
        let mut save = rekindle(["save", archive.to_str().unwrap(), "--endpoints", &endpoint]);
        save.arg(format!("--user={ROOT_USER}:{ROOT_PASSWORD}"))
            .arg("--spool")
            .arg(place.path().join("host"));
        assert!(save.output().unwrap().status.success());
    };
    let open = put(&cluster, "a", "1");
    save();
    cluster.enable_auth();
    put(&cluster, "a", "2");
    save();
    cluster.member(0).kill();
    std::fs::remove_dir_all(cluster.member(0).data_dir()).unwrap();
    cluster.member(0).start();
    save();
    assert_eq!(place.plan(open, &[]).0, Some(4));
    let (_, told) = place.plan(open, &["--accept-auth-from=latest"]);
    assert!(told.contains("authentication is enabled"), "{told}");
}

/// etcd 3.4 has no call that reports a change of users.
#[test]
fn revoked_access_reaches_the_archive_on_etcd_3_4() {
    let cluster = Cluster::with(Version::V3_4).flag("--bcrypt-cost=4").auth().start();
    cluster.etcdctl(["user", "add", "eve:secret"]);
    let place = Place::new();
    let mut capturing =
        place.capture(&cluster, "host", &[&format!("--user={ROOT_USER}:{ROOT_PASSWORD}")]);
    capturing.wait_for("writing to archive");
    let before = put(&cluster, "a", "1");
    place.wait_until_it_has(before);
    put(&cluster, "a", "2");
    cluster.etcdctl(["user", "delete", "eve"]);
    let deadline = Instant::now() + DEADLINE;
    while !place.plan(before, &[]).1.contains("user eve") {
        assert!(poll_again(deadline), "no base backup has the change");
    }
    assert_eq!(place.plan(before, &[]).0, Some(4));
    assert_eq!(place.plan("latest", &[]).0, Some(0));
}
