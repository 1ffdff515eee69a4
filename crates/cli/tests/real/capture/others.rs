//! A save or another host's capture writes to the same archive. The changes pending on this host
//! must not be lost.

use crate::capture::harness::{Capturing, Place, archived_hash, hash, put};
use crate::harness::{DEADLINE, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Hosts, Members};
use rekindle_testkit::poll_again;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long two captures must observe the same changes before one may continue the other's change
/// log.
const TOGETHER: Duration = Duration::from_secs(6);

/// Waits until a capture has put something into its journal.
fn wait_until_it_keeps(spool: &Path) {
    let entries = |of: &Path| fs::read_dir(of).into_iter().flatten().flatten().map(|it| it.path());
    let is_piece = |path: PathBuf| path.extension().is_some_and(|it| it == "cut");
    let deadline = Instant::now() + DEADLINE;
    while !entries(spool).any(|journal| entries(&journal).any(is_piece)) {
        assert!(poll_again(deadline), "nothing came into {}", spool.display());
    }
}

/// If a save runs after an archive outage and before capture resumes writing, the earlier changes
/// still leave the journal for the archive.
#[test]
fn changes_before_a_save_are_not_skipped() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let (followed, away) = place.follow_while_away(&cluster);
    let compact = put(&cluster, "a", "later").to_string();
    cluster.etcdctl(["compact", "--physical", &compact]);
    fs::rename(&away, place.archive()).unwrap();
    let (archive, endpoints) = (place.archive(), cluster.client_urls().join(","));
    let mut save = rekindle(["save", archive.to_str().unwrap(), "--endpoints", &endpoints]);
    assert!(save.arg("--spool").arg(place.path().join("other")).status().unwrap().success());
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "a", "last"));
    capturing.stop();
    for (revision, hash) in followed {
        assert_eq!(archived_hash(&place.at(revision)), hash, "revision {revision}");
    }
}

/// If the cluster is restored while two captures run, the one that takes over continues the new
/// timeline and starts no third.
#[test]
fn takeover_after_restore_continues_its_timeline() {
    let hosts = Hosts::start(Version::LATEST, Members(1), true);
    let (place, host) = (Place::new(), hosts.host(0));
    let capture = |name: &str| {
        let endpoints = hosts.endpoints();
        let mut capture = rekindle(["capture", "--flush-interval=1s", "--endpoints", &endpoints]);
        capture.arg("--spool").arg(place.path().join(name)).arg("--archive").arg(place.archive());
        Capturing::start(capture)
    };
    hosts.put("/a", "1");
    let mut first = capture("one");
    first.wait_for("writing to archive");
    let mut second = capture("two");
    second.wait_for_all(&["standing by", "continuous backup started"]);
    hosts.put("/a", "2");
    wait_until_it_keeps(&place.path().join("two"));
    host.lose();
    // Restart with the same IDs.
    host.begin_with(&[
        ("ETCD_INITIAL_CLUSTER", &host.initial()),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster"),
    ]);
    hosts.wait_until_they_serve();
    hosts.put("/b", "1");
    second.wait_for("differs from what was recorded");
    first.wait_for_all(&["saved base backup", "writing to archive"]);
    second.wait_for("standing by");
    first.kill();
    hosts.put("/b", "2");
    second.wait_for("writing to archive");
    second.make_base();
    second.wait_for("saved base backup");
    second.stop();
    let listed = place.listed();
    let points = listed["restorePoints"].as_array().unwrap();
    let histories: BTreeSet<_> = points.iter().map(|it| it["timeline"].as_str()).collect();
    assert_eq!(histories.len(), 2, "{listed:#}");
}

/// The cluster and the writing host are lost during an archive outage. The standby must write its
/// pending changes to the archive without a cluster.
#[test]
fn standby_changes_survive_loss_of_cluster_and_writer() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut first = place.capture(&cluster, "one", &[]);
    first.wait_for("writing to archive");
    let mut second = place.capture(&cluster, "two", &[]);
    second.wait_for("standing by");
    let began = Instant::now();
    while began.elapsed() < TOGETHER {
        place.wait_until_it_has(put(&cluster, "a", "x"));
    }
    let away = place.path().join("away");
    fs::rename(place.archive(), &away).unwrap();
    let last = put(&cluster, "a", "last");
    let want = hash(&cluster, last);
    first.wait_for("cannot write to archive");
    first.kill();
    second.stop();
    cluster.member(0).kill();
    fs::rename(&away, place.archive()).unwrap();
    let restore = || {
        let (archive, target) = (place.archive(), place.path().join("restored"));
        let mut restore = rekindle(["restore", archive.to_str().unwrap(), "--dry-run"]);
        restore.arg("--spool").arg(place.path().join("two")).arg("--data-dir").arg(target);
        String::from_utf8(restore.output().unwrap().stderr).unwrap()
    };
    let warning = format!("journal has changes up to revision {last}");
    let told = restore();
    assert!(told.contains(&warning), "{told}");
    let capturing = place.capture(&cluster, "two", &[]);
    place.wait_until_it_has(last);
    capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), want);
    let told = restore();
    assert!(!told.contains(&warning), "{told}");
}

/// A save of a restored cluster before capture restarts keeps the journaled changes of the previous
/// timeline.
#[test]
fn pending_changes_survive_save_of_restored_cluster() {
    let hosts = Hosts::start(Version::LATEST, Members(1), true);
    let (place, host) = (Place::new(), hosts.host(0));
    let run = |words: [&str; 2], spool: &str| {
        let endpoints = hosts.endpoints();
        let mut command = rekindle(words);
        command.args(["--endpoints", &endpoints]).arg("--spool").arg(place.path().join(spool));
        command
    };
    let (archive, away) = (place.archive(), place.path().join("away"));
    let capture = || {
        let mut capture = run(["capture", "--flush-interval=1s"], "host");
        capture.arg("--archive").arg(&archive);
        Capturing::start(capture)
    };
    hosts.put("/a", "1");
    let mut capturing = capture();
    capturing.wait_for("writing to archive");
    fs::rename(&archive, &away).unwrap();
    (2..=9).for_each(|number| hosts.put("/a", &number.to_string()));
    capturing.wait_for("cannot write to archive");
    let last = hosts.etcdctl_json(&["get", "/a"])["header"]["revision"].as_i64().unwrap();
    capturing.stop_with(5);
    host.lose();
    let initial = host.initial();
    let token = ("ETCD_INITIAL_CLUSTER_TOKEN", "etcd-cluster");
    host.begin_with(&[("ETCD_INITIAL_CLUSTER", &initial), token]);
    hosts.wait_until_they_serve();
    hosts.put("/b", "1");
    fs::rename(&away, &archive).unwrap();
    let save = run(["save", archive.to_str().unwrap()], "other").output().unwrap();
    assert!(save.status.success(), "{save:?}");
    let mut capturing = capture();
    place.wait_until_it_has(last);
    capturing.wait_for("saved base backup");
    hosts.put("/b", "2");
    capturing.stop();
}
