//! Restores snapshots of each etcd version on each later version, and checks a refused downgrade.

use crate::harness::done;
use crate::restore::booted;
use crate::restore::command::restore_alone;
use crate::restore::sources::Source;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};

/// Restores a snapshot of version `from` into a single-member cluster, without starting it.
fn restored(from: Version) -> (Sites, String) {
    let sites = Sites::new(Members(1));
    let snapshot = Source::of(from).write(sites.dir());
    let plan = done(restore_alone(&snapshot, &sites, &[]));
    (sites, plan)
}

/// Checks the plan's line about the etcd versions that can start on the restored directory.
fn check_plan(from: Version, want: &str) {
    let (_, plan) = restored(from);
    let line = plan.lines().find(|line| line.starts_with("etcd ")).unwrap();
    assert_eq!(line.trim_start_matches("etcd").trim_start(), want);
}

fn check_boots_on(from: Version, later: &[Version]) {
    for version in later {
        let (sites, plan) = restored(from);
        booted::check(*version, sites, Source::of(from), &[plan]);
    }
}

#[test]
fn etcd_3_4_snapshot_starts_on_later_versions() {
    check_plan(Version::V3_4, "data written by etcd 3.4; usable with etcd 3.4, 3.5, 3.6, 3.7");
    check_boots_on(Version::V3_4, &[Version::V3_5, Version::V3_6, Version::V3_7]);
}

#[test]
fn etcd_3_5_snapshot_starts_on_later_versions() {
    check_plan(Version::V3_5, "data written by etcd 3.5; usable with etcd 3.5, 3.6, 3.7");
    check_boots_on(Version::V3_5, &[Version::V3_6, Version::V3_7]);
}

#[test]
fn etcd_3_6_snapshot_starts_on_3_7() {
    check_plan(Version::V3_6, "data written by etcd 3.6; usable with etcd 3.6, 3.7");
    check_boots_on(Version::V3_6, &[Version::V3_7]);
}

#[test]
fn etcd_3_7_snapshot_is_refused_by_3_6_as_reported() {
    check_plan(
        Version::V3_7,
        "data written by etcd 3.7; usable with etcd 3.7; not usable with etcd 3.6",
    );
    let (sites, _) = restored(Version::V3_7);
    let reason = Cluster::with(Version::V3_6).on(sites).start_in_vain();
    // etcd rejects the storage version or, if that was not written yet, the cluster version.
    let reasons = ["is not supported", "invalid downgrade"];
    assert!(reasons.iter().any(|text| reason.contains(text)), "{reason}");
}
