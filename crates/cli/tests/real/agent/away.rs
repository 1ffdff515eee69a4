//! Archives that are temporarily unreachable or have been replaced.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{done, rekindle, told};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::fs;

/// During an outage, job runs are saved locally. When the archive returns, it receives them, and
/// requested backups work again.
#[test]
fn job_records_are_uploaded_after_archive_outage() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let fields = "  archives: [{place: HERE/archive}]
  capture: {enabled: false, bases: '@daily'}
  snapshots: [{name: often, schedule: '@every 2s', to: [HERE/snapshot.db]}]
";
    let config = place.configure("agent", &cluster, "", fields);
    let config_flag = config.to_str().unwrap();
    let mut agent = Guarding::start(&config);
    agent.wait_for("snapshot-often: job succeeded");
    fs::rename(place.path("archive"), place.path("elsewhere")).unwrap();
    cluster.etcdctl(["put", "a", "1"]);
    agent.wait_for("snapshot-often: cannot save the job run in archive");
    let slots = |text: &str| {
        let told: Value = serde_json::from_str(text).unwrap();
        let records = told["records"].as_array().unwrap().iter();
        records.map(|it| it["slot"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let here = slots(&done(["records", "--config", config_flag, "-w=json"]));
    let last = here.last().unwrap();
    let there = slots(&done(["records", &place.path("elsewhere"), "-w=json"]));
    assert!(!there.contains(last), "{last} {there:?}");

    fs::rename(place.path("elsewhere"), place.path("archive")).unwrap();
    let asked = ["--config", config_flag, "agent", "backup-now", "--wait"];
    let asked = rekindle(asked).output().unwrap();
    assert!(asked.status.success(), "{}", told(&asked));
    agent.wait_for("copied delayed job runs");
    agent.stop();
    let there = slots(&done(["records", &place.path("archive"), "-w=json"]));
    assert!(here.iter().all(|slot| there.contains(slot)), "{here:?} {there:?}");
}

/// Without coordination, two agents could defragment two members at once and make both unavailable.
#[test]
fn skips_defragmentation_if_agents_cannot_coordinate() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let fields = "  archives: [{place: HERE/archive}]
  capture: {enabled: false, bases: '@daily'}
  snapshots: [{name: often, schedule: '@every 1s', to: [HERE/snapshot.db]}]
  defragment: {schedule: '@every 1s', freeBytes: 1, freePercent: 0}
";
    fs::rename(place.path("archive"), place.path("elsewhere")).unwrap();
    let mut agent = Guarding::start(&place.configure("agent", &cluster, "", fields));
    agent.wait_for("defragment: job postponed: cannot coordinate");
    (0..3).for_each(|_| _ = agent.wait_for("snapshot-often: job succeeded"));
    let printed = agent.stop();
    assert!(!printed.iter().any(|line| line.contains("defragment: job succeeded")), "{printed:#?}");
    fs::rename(place.path("elsewhere"), place.path("archive")).unwrap();
    let config = place.path("agent.yaml");
    let mut agent = Guarding::start(config.as_ref());
    agent.wait_for("defragment: job succeeded");
}

/// An archive that was replaced by one with other keys receives neither backups nor job runs.
#[test]
fn an_archive_with_other_keys_gets_no_records() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let sealed = place.path("sealed");
    let init = || {
        let (one, other) = (place.path("one.txt"), place.path("other.txt"));
        [&one, &other].iter().for_each(|path| _ = fs::remove_file(path));
        done(["archive", "init", &sealed, "--generate-keys", &one, "--generate-keys", &other]);
    };
    init();
    let fields = "  archives: [{place: HERE/sealed}]
  capture: {enabled: false, bases: '@daily'}
  snapshots: [{name: often, schedule: '@every 1s', to: [HERE/snapshot.db]}]
";
    let config = place.configure("agent", &cluster, "", fields);
    let mut agent = Guarding::start(&config);
    agent.wait_for("snapshot-often: job succeeded");
    let asked = ["--config", config.to_str().unwrap(), "agent", "backup-now", "--wait"];
    let asked = rekindle(asked).output().unwrap();
    assert!(asked.status.success(), "{}", told(&asked));
    agent.stop();
    assert!(fs::exists(format!("{sealed}/records")).unwrap());
    fs::remove_dir_all(&sealed).unwrap();
    init();
    let mut agent = Guarding::start(&config);
    let later = agent.wait_for("snapshot-often: cannot save the job run in archive");
    assert!(later.contains("fingerprint mismatch"), "{later}");
    agent.stop();
    assert!(!fs::exists(format!("{sealed}/records")).unwrap());
}
