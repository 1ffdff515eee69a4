//! Scheduled jobs, pauses and the job history.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done, rekindle, told};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use rekindle_agent::jobs::records;
use rekindle_archive::Store;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Instant;

/// Asserts that no job has more than one record for a slot.
#[track_caller]
fn check_once(records: &[Value]) {
    let slots: Vec<_> =
        records.iter().map(|it| (it["job"].to_string(), it["slot"].to_string())).collect();
    let different: BTreeSet<_> = slots.iter().collect();
    assert_eq!(different.len(), slots.len(), "{records:#?}");
}

#[test]
fn due_jobs_run_and_are_recorded() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let place = Place::new();
    let config = place.configure(
        "agent",
        &cluster,
        "",
        "  archives:
  - place: HERE/archive
    verify: {schedule: '@every 2s', level: proven}
    prune: {schedule: '@every 2s'}
  capture: {flushInterval: 1s}
  snapshots:
  - name: dated
    schedule: '@every 1s'
    to: ['HERE/snapshots/%Y/etcd-%Y%m%dT%H%M%SZ.db', HERE/snapshot.db]
    keep: {last: 2}
",
    );
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    agent.wait_for("writing to archive");
    cluster.etcdctl(["put", "a", "1"]);
    for _ in 0..4 {
        agent.wait_for("snapshot-dated: job succeeded");
    }
    agent.wait_for("verify-main: job succeeded");
    agent.wait_for("prune-main: job succeeded");
    Guarding::wait_for_metric(&address, "rekindle_archive_revision{cluster=\"prod\",archive=");
    let page = Guarding::metrics(&address);
    assert!(page.contains("rekindle_capture_running{cluster=\"prod\"} 1\n"), "{page}");
    let printed = agent.stop();
    // OneDestination is expected, because all backups are on one disk.
    let is_bad = |line: &String| line.contains("ALERT") && !line.contains("OneDestination");
    assert!(!printed.iter().any(is_bad), "{printed:#?}");

    let kept = || {
        let years = fs::read_dir(place.path("snapshots")).unwrap().map(|it| it.unwrap().path());
        let kept = years.flat_map(|year| fs::read_dir(year).unwrap());
        kept.map(|entry| entry.unwrap().path()).collect::<Vec<_>>()
    };
    // The agent may have stopped between a save and the following prune.
    assert!((2..=3).contains(&kept().len()), "{:?}", kept());
    let pattern = place.path("snapshots/%Y/etcd-%Y%m%dT%H%M%SZ.db");
    let two = ["prune-snapshots", &pattern, "--keep-last=2", "--yes", "-w=simple"];
    done(two);
    assert_eq!(done(two), "0, 2\n");
    let kept = kept();
    done(["status".as_ref(), kept[0].as_os_str()]);
    let records = place.records();
    check_once(&records);
    assert_eq!(
        records,
        place.records_in("agent/clusters/prod"),
        "the local job history must match the archive's"
    );
    let of = |job: &str| records.iter().filter(|it| it["job"] == job).collect::<Vec<_>>();
    assert!(of("snapshot-dated").len() >= 4 && of("snapshot-dated-2").len() >= 3);
    let first = of("snapshot-dated")[0];
    assert_eq!((&first["outcome"], &first["attempt"]), (&Value::from("done"), &Value::from(1)));
    assert!(first["output"]["fileSize"].as_i64().unwrap() > 0, "{first}");
    assert_eq!(first["command"][0], "rekindle");
    let at = format!("{}@latest", place.path("archive"));
    let hash: Value = serde_json::from_str(&done(["hashkv", "-w=json", &at])).unwrap();
    let revision = hash["hashRevision"].as_i64().or(hash["revision"].as_i64());
    assert_eq!(revision, Some(2), "{hash}");
}

/// A pause stops scheduled jobs, but not requested backups.
#[test]
fn pause_stops_schedule_but_not_requested_backup() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let config = place.configure(
        "agent",
        &cluster,
        "",
        "  archives: [{place: HERE/archive}]
  capture: {enabled: false, bases: '@every 1s'}
",
    );
    let config_flag = config.to_str().unwrap();
    let agent = |words: &[&str]| {
        rekindle(["--config", config_flag, "agent"].iter().chain(words)).output().unwrap()
    };
    let idle = agent(&["backup-now"]);
    assert_eq!(idle.status.code(), Some(6), "{}", told(&idle));
    for refused in [["--reason", "", "--for", "1h"], ["--reason", "upgrade", "--for", "0s"]] {
        let refused = agent(&[&["pause"], &refused[..]].concat());
        assert_eq!(refused.status.code(), Some(2), "{}", told(&refused));
    }
    let paused = agent(&["pause", "--reason", "upgrade", "--for", "1h"]);
    assert!(paused.status.success(), "{}", told(&paused));
    assert!(told(&paused).contains("no agent is running"), "{}", told(&paused));
    let checked = agent(&["--check"]);
    assert!(told(&checked).contains("  paused: upgrade (until "), "{}", told(&checked));
    let mut guarding = Guarding::start(&config);
    let address = guarding.address();
    Guarding::wait_for_metric(&address, "rekindle_cluster_paused{cluster=\"prod\"} 1");
    assert_eq!(place.records(), Vec::<Value>::new());
    let asked = agent(&["backup-now", "--wait"]);
    assert!(asked.status.success(), "{}", told(&asked));
    assert!(told(&asked).contains("base-main: done revision 1"), "{}", told(&asked));
    assert_eq!(place.records().len(), 1, "only the requested job may run");
    let listed: Value =
        serde_json::from_str(&done(["archive", "list", &place.path("archive"), "-w=json"]))
            .unwrap();
    assert_eq!(listed["restorePoints"].as_array().unwrap().len(), 1);
    // Pausing works even if the configuration file is invalid. Resuming reports a pause that the
    // configuration still sets.
    let good = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("{good}  no: [")).unwrap();
    let more = agent(&["pause", "--reason", "moving"]);
    assert!(more.status.success() && told(&more).contains("is invalid"), "{}", told(&more));
    fs::write(&config, format!("{good}  paused: by hand\n")).unwrap();
    let resumed = agent(&["resume"]);
    assert!(resumed.status.success(), "{}", told(&resumed));
    assert!(told(&resumed).contains("prod is still paused: by hand"), "{}", told(&resumed));
    fs::write(&config, good).unwrap();
    guarding.wait_for("base-main: job succeeded");
    guarding.wait_for("base-main: job succeeded");
    guarding.stop();
    check_once(&place.records());
}

/// Stores a successful run of `job` for `slot` from another agent.
fn put_done(store: &Store, job: &str, slot: Timestamp) {
    let agent = records::AgentIdentity { id: "0".repeat(16), host: "earlier-host".to_owned() };
    let (cluster, job) = ("prod".to_owned(), job.to_owned());
    let run = records::JobRun { cluster, job, slot, attempt: 1 };
    let record = records::Record::new(&run, &agent, slot, slot, records::Outcome::Done);
    records::put(store, &record).unwrap();
}

/// Changing only the job history retention takes effect without restarting the cluster's tasks.
#[test]
fn record_retention_follows_reloaded_config() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let fields = "  snapshots: [{name: one, schedule: '@yearly', to: [HERE/one.db]}]\n";
    let config = place.configure("agent", &cluster, "keepRecords: 40d\n", fields);
    let own = place.path("agent/clusters/prod");
    fs::create_dir_all(&own).unwrap();
    let store = Store::directory(own.as_ref()).unwrap();
    let ago =
        |days: i64| records::now().checked_sub(SignedDuration::from_hours(24 * days)).unwrap();
    for days in [60, 20, 1] {
        put_done(&store, "snapshot-one", ago(days));
    }
    let wait_for = |want: usize| {
        let deadline = Instant::now() + DEADLINE;
        let count = || {
            let all = records::since(&store, Some("prod"), Timestamp::UNIX_EPOCH).unwrap();
            all.len()
        };
        while count() != want {
            assert!(poll_again(deadline), "{} records are left", count());
        }
    };
    let mut agent = Guarding::start(&config);
    wait_for(2);
    place.configure("agent", &cluster, "keepRecords: 10d\n", fields);
    agent.reload(&config);
    agent.wait_for("reloaded the configuration");
    wait_for(1);
    let printed = agent.stop();
    assert!(!printed.iter().any(|line| line.contains("stopping its tasks")), "{printed:#?}");
}

/// After downtime, the agent runs each missed job once. Expired job runs are deleted locally and in
/// the archive.
#[test]
fn missed_jobs_catch_up_and_old_data_is_pruned() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let (own, now) = (place.path("agent/clusters/prod"), records::now());
    let ago = |days: i64| now.checked_sub(SignedDuration::from_hours(24 * days)).unwrap();
    let missed = ago(60).to_zoned(TimeZone::UTC);
    let config = place.configure(
        "agent",
        &cluster,
        "keepRecords: 40d\n",
        &format!(
            "  archives: [{{place: HERE/archive}}]
  capture: {{enabled: false}}
  snapshots:
  - {{name: daily, schedule: '@daily', to: [HERE/daily.db]}}
  - {{name: yearly, schedule: '@every 8000h', to: [HERE/yearly.db]}}
  - {{name: missed, schedule: '0 0 {} {} *', to: [HERE/missed.db]}}
",
            missed.day(),
            missed.month()
        ),
    );
    fs::create_dir_all(&own).unwrap();
    let stores =
        [&own, &place.path("archive")].map(|path| Store::directory(path.as_ref()).unwrap());
    let put = |job: &str, slot| stores.iter().for_each(|store| put_done(store, job, slot));
    // Three runs were missed since this one.
    let daily = "snapshot-daily";
    put(daily, ago(3));
    put("snapshot-yearly", ago(1));
    put(daily, ago(42));
    // The last success is older than the job history retention.
    put("snapshot-missed", ago(70));
    let mut guarding = Guarding::start(&config);
    guarding.wait_for("snapshot-daily: job succeeded");
    guarding.wait_for("snapshot-missed: job succeeded");
    guarding.stop();
    for store in &stores {
        let kept = records::since(store, Some("prod"), Timestamp::UNIX_EPOCH).unwrap();
        let of = |job: &str| kept.iter().filter(|it| it.job == job).count();
        assert_eq!((of(daily), of("snapshot-yearly")), (2, 1), "{kept:#?}");
    }
    assert!(!Path::new(&place.path("yearly.db")).exists());
}

/// After repeated kills at different stages, no slot has run twice, no incomplete backup is
/// visible, and the agent resumes.
#[test]
fn killed_processes_resume() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let config = place.configure(
        "agent",
        &cluster,
        "",
        "  archives:
  - place: HERE/archive
    verify: {schedule: '@every 1s', level: read}
  capture: {flushInterval: 1s}
  snapshots:
  - {name: often, schedule: '@every 1s', to: [HERE/snapshots/%Y%m%dT%H%M%SZ.db]}
",
    );
    let waits = [
        "agent started",
        "continuous backup started",
        "saving from",
        "verify-main: job succeeded",
        "snapshot-often: job succeeded",
    ];
    for (round, wait) in waits.into_iter().cycle().take(8).enumerate() {
        let mut agent = Guarding::start(&config);
        cluster.etcdctl(["put", "round", &round.to_string()]);
        agent.wait_for(wait);
        agent.kill();
    }
    let mut agent = Guarding::start(&config);
    agent.wait_for("writing to archive");
    agent.wait_for("snapshot-often: job succeeded");
    agent.stop();
    let records = place.records_in("agent/clusters/prod");
    let done_runs: Vec<_> = records.iter().filter(|it| it["outcome"] == "done").cloned().collect();
    check_once(&done_runs);
    assert!(done_runs.len() >= 3, "{records:#?}");
    for entry in fs::read_dir(place.path("snapshots")).unwrap() {
        let path = entry.unwrap().path();
        // A partial file of an abandoned slot stays until the next save to the same name.
        if path.extension().is_some_and(|extension| extension == "db") {
            done(["status".as_ref(), path.as_os_str()]);
        }
    }
    let verified = done(["archive", "verify", "--level=proven", "-w=json", &place.path("archive")]);
    assert_eq!(serde_json::from_str::<Value>(&verified).unwrap()["verdict"], "OK", "{verified}");
    let at = format!("{}@latest", place.path("archive"));
    let hash: Value = serde_json::from_str(&done(["hashkv", "-w=json", &at])).unwrap();
    let revision = hash["hashRevision"].as_i64().or(hash["revision"].as_i64());
    assert_eq!(revision, Some(9), "{hash}");
}

/// A slot runs only once, even if its record cannot be saved.
#[test]
fn job_is_not_repeated_if_its_record_cannot_be_written() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let config = place.configure(
        "agent",
        &cluster,
        "",
        "  snapshots:
  - {name: often, schedule: '@every 4s', to: [HERE/snapshot.db]}
",
    );
    fs::create_dir_all(place.path("agent/clusters/prod")).unwrap();
    fs::write(place.path("agent/clusters/prod/records"), "no directory").unwrap();
    let (began, mut agent) = (Timestamp::now(), Guarding::start(&config));
    let mut time = || {
        let line = agent.wait_for("snapshot-often: job succeeded");
        line.split(' ').next().unwrap().parse::<Timestamp>().unwrap()
    };
    // The first run may be due at once, but the next two are a period apart.
    let [.., third] = [time(), time(), time()];
    assert!(third.duration_since(began).as_millis() > 4000, "{began} {third}");
    let printed = agent.stop();
    assert!(
        printed.iter().any(|line| line.contains("cannot save the job run in the local")),
        "{printed:#?}"
    );
}
