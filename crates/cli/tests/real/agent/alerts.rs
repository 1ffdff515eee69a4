//! Alerts end soon after their cause, and count the work of other agents and of administrators.

use crate::agent::harness::{Guarding, Place};
use crate::agent::told::listener;
use crate::harness::{BINARY, CleanEnv, DEADLINE, done, rekindle};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Time within which an alert about a present state must end.
const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

pub(super) fn cluster_view(address: &str) -> Value {
    serde_json::from_str(&get(address, "/api/v1/clusters/prod")).unwrap()
}

/// Waits until exactly these alerts are firing, apart from `OneDestination`.
#[track_caller]
pub(super) fn wait_for_alerts(address: &str, within: Duration, want: &[&str]) {
    let deadline = Instant::now() + within;
    loop {
        let page = Guarding::metrics(address);
        let alerts = page.lines().filter_map(|it| it.strip_prefix("rekindle_alarm{name=\""));
        let mut names: Vec<_> = alerts.filter_map(|it| Some(it.split_once('"')?.0)).collect();
        names.retain(|name| *name != "OneDestination");
        names.sort_unstable();
        if names == want {
            return;
        }
        assert!(poll_again(deadline), "{names:?} are firing, not {want:?}");
    }
}

/// Asks the agent to run a job that is not due, and waits for its result.
pub(super) fn run_job(agent: &mut Guarding, place: &Place, job: &str, result: &str) {
    let asked = jiff::Timestamp::now();
    let request = rekindle_agent::supervisor::JobRequest {
        asked,
        job: Some(job.to_owned()),
        ..Default::default()
    };
    request.submit(place.path("agent/clusters/prod").as_ref()).unwrap();
    agent.wait_for(&format!("{job}: job {result}"));
}

pub(super) fn packs(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.flat_map(|path| if path.is_dir() { packs(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|it| it == "pack")).collect()
}

#[test]
fn alerts_about_this_host_end_without_a_job_run_or_a_signal() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (own, recovery) = (place.path("identity.txt"), place.path("recovery-key.txt"));
    let sealed = place.path("sealed");
    done(["archive", "init", &sealed, "--generate-keys", &own, "--generate-keys", &recovery]);
    let (ca, certificate) = (Ca::new("ca"), place.path("server.crt"));
    fs::copy(ca.issue("old", &Leaf::server().expired()).cert, &certificate).unwrap();
    let fields = "  archives:
  - url: HERE/sealed
    identityFiles: [HERE/identity.txt]
    hostFiles: {schedule: '@every 1000h', paths: [HERE/server.crt]}
  capture: {enabled: false, baseBackupSchedule: '@every 1000h'}
";
    let config = place.configure("agent", &cluster, "", fields);
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    run_job(&mut agent, &place, "files-main", "succeeded");
    let valid = fs::read(&config).unwrap();
    fs::write(&config, "clusters: 3").unwrap();
    agent.reload(&config);
    let firing = ["CertificateExpires", "ConfigurationBad", "IdentitiesOnHost"];
    wait_for_alerts(&address, DEADLINE, &firing);

    fs::write(&config, valid).unwrap();
    fs::remove_file(recovery).unwrap();
    fs::copy(ca.issue("new", &Leaf::server().valid_for_a_year()).cert, &certificate).unwrap();
    wait_for_alerts(&address, MINUTE, &[]);
    agent.stop();
}

#[test]
fn a_manual_verification_ends_the_alerts_of_a_repaired_archive() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let fields = "  archives:
  - url: HERE/archive
    prune: {schedule: '@every 1000h'}
    verify: {schedule: '@every 1000h'}
    drill: {schedule: '@every 1000h'}
  capture: {enabled: false, baseBackupSchedule: '@every 1000h'}
";
    let (config, archive) = (place.configure("agent", &cluster, "", fields), place.path("archive"));
    cluster.etcdctl(["put", "a", "1"]);
    done(["save", &archive, "--config", config.to_str().unwrap()]);
    done(["archive", "copy", &archive, &place.path("copy")]);
    // `init` verifies its first backup like this.
    done(["archive", "verify", &archive, "--latest", "--level=proven"]);
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    Guarding::wait_for_metric(&address, "rekindle_archive_verified_time_seconds{");
    assert_eq!(cluster_view(&address)["proofs"][0]["how"], "proven");
    assert!(!get(&address, "/clusters/prod").contains("run a drill to verify"));

    packs(archive.as_ref()).iter().for_each(|pack| fs::remove_file(pack).unwrap());
    for job in ["verify-main", "prune-main", "drill-main"] {
        run_job(&mut agent, &place, job, "was refused");
    }
    wait_for_alerts(&address, DEADLINE, &["BackupLost", "JobFailed", "JobFailed", "JobFailed"]);
    done(["archive", "repair", &archive, "--from", &place.path("copy")]);
    done(["archive", "verify", &archive, "--level=proven"]);
    let etcd = Version::LATEST.binary("etcd");
    done(["drill", &archive, "--etcd", etcd.to_str().unwrap(), "--spool", &place.path("spool")]);
    wait_for_alerts(&address, MINUTE, &[]);
    let deadline = Instant::now() + MINUTE;
    while cluster_view(&address)["proofs"][0]["how"] != "drilled" {
        assert!(poll_again(deadline), "{:#}", cluster_view(&address));
    }
    agent.stop();
}

/// The archive keeps the duration, also when a verification rewrites its results.
#[test]
fn a_manual_drill_measures_the_restore_time() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let fields = "  archives: [{url: HERE/archive}]
  capture: {enabled: false, baseBackupSchedule: '@every 1000h'}
";
    let (config, archive) = (place.configure("agent", &cluster, "", fields), place.path("archive"));
    cluster.etcdctl(["put", "a", "1"]);
    done(["save", &archive, "--config", config.to_str().unwrap()]);
    let etcd = Version::LATEST.binary("etcd");
    done(["drill", &archive, "--etcd", etcd.to_str().unwrap(), "--spool", &place.path("spool")]);
    done(["archive", "verify", &archive, "--level=proven"]);
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    Guarding::wait_for_metric(&address, "rekindle_archive_verified_time_seconds{");
    let view = cluster_view(&address);
    assert!(view["restoreSeconds"].as_f64() > Some(0.0), "{view:#}");
    agent.stop();
}

#[test]
fn a_mass_deletion_alert_leads_to_undo() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let fields = "  archives: [{url: HERE/archive}]\n  capture: {flushInterval: 1s}\n";
    let config = place.configure("agent", &cluster, "", fields);
    let map = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{}}"#;
    for number in 0..30 {
        cluster.etcdctl(["put", &format!("/registry/configmaps/shop/m{number}"), map]);
    }
    cluster.etcdctl(["put", "/registry/namespaces/shop", &map.replace("ConfigMap", "Namespace")]);
    let mut agent = Guarding::start(&config);
    agent.wait_for("saved base backup");
    let backup_now = ["agent", "backup-now", "--name=early", "--config", config.to_str().unwrap()];
    done(backup_now);
    cluster.etcdctl(["del", "--prefix", "/registry/configmaps/"]);
    let alert = agent.wait_for("(MassDeletion): 30 ");
    let undo = alert.split('`').nth(1).unwrap().split(' ').skip(1).chain(["--dry-run"]);
    let (undo, deadline): (Vec<_>, _) = (undo.collect(), Instant::now() + MINUTE);
    // The archive receives the deletion with the next flush.
    while !rekindle(&undo).status().unwrap().success() {
        assert!(poll_again(deadline), "{alert}");
    }
    assert!(done(&undo).contains("create  30 configmaps"));
    done(["get", &format!("{}@early", place.path("archive")), "/registry/configmaps/shop/m0"]);

    // A second burst notifies too. It continues after the alert, whose command must cover all of it.
    let key = |number: usize| format!("/registry/configmaps/shop/second-{number:02}");
    (0..40).for_each(|number| _ = cluster.etcdctl(["put", &key(number), map]));
    agent.listen_for(Duration::from_secs(11));
    (0..30).for_each(|number| _ = cluster.etcdctl(["del", &key(number)]));
    let alert = agent.wait_for("MassDeletion");
    for number in 30..40 {
        agent.listen_for(Duration::from_millis(400));
        cluster.etcdctl(["del", &key(number)]);
    }
    let result = done(alert.split('`').nth(1).unwrap().split(' ').skip(1).chain(["--yes"]));
    assert!(result.contains("Restored 40 of 40 objects"), "{result}");
}

#[test]
fn a_standby_counts_the_base_backups_of_the_writer() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let fields = "  archives: [{url: HERE/archive}]\n  capture: {flushInterval: 1s}\n";
    let config = place.configure("agent", &cluster, "", fields);
    let mut writer = Guarding::start(&config);
    writer.wait_for("saved base backup");
    let mut standby = Guarding::start(&place.configure("standby", &cluster, "", fields));
    let address = standby.address();
    standby.wait_for("standing by");
    let metric = "rekindle_job_success_time_seconds{cluster=\"prod\",job_name=\"base\"} ";
    Guarding::wait_for_metric(&address, metric);

    let requested = jiff::Timestamp::now().as_duration().as_secs_f64();
    cluster.etcdctl(["put", "a", "1"]);
    done(["agent", "backup-now", "--wait", "--config", config.to_str().unwrap()]);
    let deadline = Instant::now() + MINUTE;
    loop {
        let page = Guarding::metrics(&address);
        let succeeded = page.lines().find_map(|line| line.strip_prefix(metric)).unwrap();
        if succeeded.parse::<f64>().unwrap() >= requested {
            break;
        }
        assert!(poll_again(deadline), "{page}");
    }
    Guarding::wait_for_metric(&address, "rekindle_base_revision{");
}

#[test]
fn an_incident_is_resolved_after_the_host_is_renamed() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (address, requests) = listener();
    let webhook =
        format!("webhooks: [{{url: 'http://{address}', format: pagerduty, routingKey: k}}]\n");
    let fields = "  snapshots: [{name: s, schedule: '@every 1000h', destinations: [HERE/s.db]}]\n";
    let config = place.configure("agent", &cluster, &webhook, fields);
    let event_as = |host: &str| {
        let script = "hostname \"$1\" && exec \"$0\" agent --config \"$2\"";
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--uts", "sh", "-c", script]);
        command.args([BINARY, host]).arg(&config);
        command.clean_env().env("PATH", std::env::var_os("PATH").unwrap());
        command.env("REKINDLE_LOCAL_ETCD", "none");
        let agent = Guarding::run(command);
        let mut bodies = std::iter::repeat_with(|| requests.recv_timeout(DEADLINE).unwrap().1);
        let body = bodies.find(|body| body.contains("rekindle-Paused-")).unwrap();
        agent.stop();
        serde_json::from_str::<Value>(&body).unwrap()
    };
    let agent = |words: &[&str]| {
        assert!(rekindle(words).arg("--config").arg(&config).output().unwrap().status.success());
    };
    agent(&["agent", "pause", "--reason=test"]);
    let opened = event_as("first-pod");
    let repeated = event_as("second-pod");
    agent(&["agent", "resume"]);
    let resolved = event_as("third-pod");
    assert_eq!(repeated["payload"]["custom_details"]["agent"], "second-pod");
    assert_eq!(resolved["event_action"], "resolve");
    assert_eq!([&repeated["dedup_key"], &resolved["dedup_key"]], [&opened["dedup_key"]; 2]);
}

#[test]
fn an_emptied_single_member_raises_an_alert_until_the_advice_is_followed() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    cluster.etcdctl(["put", "a", "1"]);
    let fields = "  healthCheck: {interval: 1s, failureThreshold: 1, successThreshold: 1}
  snapshots: [{name: s, schedule: '@every 1000h', destinations: [HERE/s.db]}]
";
    let config = place.configure("agent", &cluster, "", fields);
    let mut agent = Guarding::start(&config);
    Guarding::wait_for_metric(&agent.address(), "rekindle_member_revision{");
    agent.stop();
    cluster.member(0).stop();
    fs::remove_dir_all(cluster.member(0).data_dir()).unwrap();
    cluster.member(0).start();
    let mut agent = Guarding::start(&config);
    let alert = agent.wait_for("ClusterUnwell WentBack");
    // A check that is in progress would write the file again.
    agent.stop();
    let command = alert.split('`').find(|part| part.starts_with("rm ")).unwrap();
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
    let mut agent = Guarding::start(&config);
    let address = agent.address();
    Guarding::wait_for_metric(&address, "rekindle_member_revision{");
    let printed = agent.stop();
    assert!(!printed.iter().any(|line| line.contains("WentBack")), "{printed:#?}");
}
