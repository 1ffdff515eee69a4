//! Serves the dashboard for simulated clusters, for screenshots and measurements. Each cluster has
//! one restore point per minute for 30 days, and some clusters have alerts.
//!
//! Run `cargo run -p xtask-programs --bin fleet -- COUNT [ADDRESS] [--no-users]`. The printed
//! token has all roles. `cluster-002` has lost its quorum.

mod activity;
mod cluster_health;
#[path = "../../../../../crates/agent/src/http/tests/inside.rs"]
mod inside;

use jiff::{SignedDuration, Timestamp};
use rekindle_agent::http::{ServerSettings, start};
use rekindle_agent::jobs::records::{AgentIdentity, JobRun, Outcome, Record, put};
use rekindle_agent::state::alert::{Alarm, AlertName, Severity};
use rekindle_agent::state::restore_points::{ArchivePoints, BasePoint, GapPeriod, Span, Stored};
use rekindle_agent::state::usage::DayUse;
use rekindle_agent::state::{
    AgentState, ArchiveListing, ArchiveState, CaptureState, ClusterState, JobState, SharedState,
};
use rekindle_archive::Store;
use rekindle_config::Config;
use rekindle_os::child::ChildOutput;
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

const MINUTES: i64 = 30 * 24 * 60;
/// The flag that selects the default configuration, which has no users.
const NO_USERS: &str = "--no-users";
const TOKEN: &str = "made-up-0123456789";
const ACCESS: &str =
    "access: [{name: carol, token: made-up-0123456789, roles: [operate, readSecrets]}]";

fn ago(minutes: i64) -> Timestamp {
    let then = Timestamp::now().checked_sub(SignedDuration::from_mins(minutes));
    then.unwrap_or(Timestamp::UNIX_EPOCH)
}

fn points() -> ArchivePoints {
    let base = |number: i64| BasePoint {
        id: number.unsigned_abs(),
        at: ago(MINUTES - number),
        revision: 1000 + 120 * number,
        size: 400 << 20,
        new_bytes: 90 << 10,
        erased: false,
    };
    let span = |from: i64, to: i64| Span {
        from: ago(from),
        to: ago(to),
        first: 1000 + 120 * (MINUTES - from),
        last: 1000 + 120 * (MINUTES - to),
    };
    let (before, after) = (span(7 * 1440, 800), span(700, 0));
    let gap = GapPeriod {
        from: before.to,
        to: after.from,
        first: before.last + 1,
        last: after.first - 1,
    };
    ArchivePoints {
        bases: Arc::new((0..MINUTES).map(base).collect()),
        spans: vec![before, after],
        gaps: vec![gap],
        stored: Stored { packs: 300 << 20, log: 2 << 30, bases: 40 << 20, others: 1 << 20 },
        ..ArchivePoints::default()
    }
}

/// Returns an archive's simulated storage usage on its `day`th day, with a weekly prune.
fn daily_usage_on(day: i64) -> DayUse {
    let [day, since] = [day, day % 7].map(i64::unsigned_abs);
    DayUse {
        stored: (1500 + 25 * day + 60 * since) << 20,
        size: (380 + day) << 20,
        dead: Some((90 + 45 * since) << 20),
    }
}

fn record(cluster: &str, name: &str, minutes: i64, output: serde_json::Value) -> Record {
    let run = JobRun {
        cluster: cluster.to_owned(),
        job: name.to_owned(),
        slot: ago(minutes),
        attempt: 1,
    };
    let agent = AgentIdentity { id: "1".to_owned(), host: "node-1".to_owned() };
    let mut record = Record::new(&run, &agent, ago(minutes), ago(minutes), Outcome::Done);
    record.output = Some(output);
    record
}

/// Writes a sample job history to the cluster's state directory.
fn write_job_history(state: &Path, cluster: &str) -> Result<(), Box<dyn std::error::Error>> {
    let directory = state.join("clusters").join(cluster);
    std::fs::create_dir_all(&directory)?;
    let store = Store::directory(&directory)?;
    let drill = json!({ "booted": true, "revision": 5_180_000, "seconds": 6.3, "restoreSeconds": 2.1,
        "verdict": "OK", "level": "drilled", "hash": 3_141_592_653_u32, "probes": [{"prefix": "/registry/pods/", "keys": 90}] });
    for day in 0..30 {
        let mut run = record(cluster, "drill-main", 190 + 1440 * day, drill.clone());
        if day == 4 {
            (run.outcome, run.output) = (Outcome::Failed, None);
            run.reason = Some("cannot read from object storage: timed out".to_owned());
        }
        put(&store, &run)?;
    }
    let mut failed = record(cluster, "verify-main", 2000, json!({}));
    failed.outcome = Outcome::Failed;
    failed.reason = Some(
        "cannot read from object storage: access denied\nwhat to do: check the bucket policy"
            .to_owned(),
    );
    failed.command = ["rekindle", "archive", "verify", "s3://backups"].map(str::to_owned).to_vec();
    Ok(put(&store, &failed)?)
}

fn job(cluster: &str, name: &str, minutes: i64, output: serde_json::Value) -> JobState {
    let record = record(cluster, name, minutes, output);
    let mut job = JobState { next_run: Some(ago(minutes - 1440)), ..JobState::default() };
    job.apply_record(record, true);
    job
}

fn cluster(name: &str, points: &Arc<ArchivePoints>) -> ClusterState {
    let yaml = format!(
        "clusters:\n- {{name: {name}, endpoints: ['h:1'], archives: [{{place: 's3://backups/{name}', drill: {{}}, prune: {{}}}}, {{name: far, place: 's3://far/{name}'}}]}}\n"
    );
    let config = Config::parse(&yaml).map(|config| config.clusters.into_iter().next());
    let mut state = ClusterState {
        cluster: config.ok().flatten().map(Arc::new),
        capture: Some(CaptureState::new(ago(MINUTES))),
        activity: Arc::clone(&activity::MONTH),
        ..ClusterState::default()
    };
    for url in ["backups", "far"].map(|bucket| format!("s3://{bucket}/{name}")) {
        let mut archive = ArchiveState::default();
        archive.complete_at = Some(ago(0));
        let head = 1000 + 120 * MINUTES;
        archive.stored_revision = Some(head);
        (archive.status.written, archive.status.base) = (Some(head), Some(head - 60));
        (archive.status.proven, archive.status.base_time) = (Some(head - 60), Some(ago(1)));
        state.archives.insert(url.clone(), archive);
        let days = (0..30).map(|day| {
            (ago(1440 * (29 - day)).strftime("%Y-%m-%d").to_string(), daily_usage_on(day))
        });
        let points = Some((ago(1), Arc::clone(points)));
        let listing = ArchiveListing {
            points,
            daily_usage: Arc::new(days.collect()),
            ..ArchiveListing::default()
        };
        state.checks.entry(url.clone()).or_default().read_at = Some(ago(0));
        state.listings.insert(url, listing);
    }
    let drilled = json!({ "booted": true, "revision": 5_180_000, "seconds": 6.3 });
    let mut drill = job(name, "drill-main", 190, drilled);
    let outcome = |day| if day == 4 { Outcome::Failed } else { Outcome::Done };
    drill.recent_outcomes.extend((1..30).map(|day| (ago(190 + 1440 * day), outcome(day))));
    state.jobs.insert("drill-main".to_owned(), drill);
    let read = json!({ "verdict": "OK", "level": "read", "restorePointsGood": 43_200 });
    state.jobs.insert("verify-main".to_owned(), job(name, "verify-main", 2000, read));
    cluster_health::make_healthy(&mut state);
    state
}

fn add_alert(agent_state: &mut AgentState, name: &str, kind: usize) {
    let alerts = [
        (
            AlertName::ArchiveBehind,
            Severity::Critical,
            "archive s3://backups is missing recent changes of the cluster: access denied",
            "check the agent log, the storage backend and the cluster's health",
        ),
        (
            AlertName::JobFailed,
            Severity::Warning,
            "job verify-main failed at 2026-12-18T03:17:02Z: cannot read from object storage",
            "run the job manually: rekindle archive verify s3://backups --level read",
        ),
        (
            AlertName::OneDestination,
            Severity::Warning,
            "all backups are stored in one location",
            "add an archive in another location",
        ),
    ];
    let Some((alarm, severity, summary, remedy)) = alerts.get(kind) else { return };
    agent_state.alerts.push(Alarm {
        name: alarm.clone(),
        severity: *severity,
        cluster: name.to_owned(),
        subject: String::new(),
        summary: (*summary).to_owned(),
        remedy: (*remedy).to_owned(),
        since: ago(42),
        muted: false,
        cause: None,
    });
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1).filter(|arg| arg != NO_USERS);
    let count: usize = args.next().as_deref().unwrap_or("200").parse()?;
    let listen = args.next().as_deref().unwrap_or("127.0.0.1:8379").parse()?;
    let points = Arc::new(points());
    let mut agent_state = AgentState::new(ago(MINUTES));
    // Nothing renews the evidence of these clusters.
    agent_state.max_lag = std::time::Duration::from_hours(24);
    if !std::env::args().any(|arg| arg == NO_USERS) {
        agent_state.http = Arc::new(serde_saphyr::from_str(ACCESS)?);
    }
    let state = std::env::temp_dir().join(format!("rekindle-fleet-{}", std::process::id()));
    for number in 0..count {
        let name = format!("cluster-{number:03}");
        std::fs::create_dir_all(state.join("clusters").join(&name))?;
        if number < 3 {
            write_job_history(&state, &name)?;
        }
        let mut cluster_state = cluster(&name, &points);
        if number % 97 == 13 {
            let denied = Some((ago(9), "reading archive.json: access denied".to_owned()));
            cluster_state.archives.clear();
            cluster_state.listings.values_mut().for_each(|it| {
                *it = ArchiveListing { failure: denied.clone(), ..ArchiveListing::default() };
            });
        }
        if number == 2 {
            agent_state.alerts.extend(cluster_health::lose_quorum(&name, &mut cluster_state));
        }
        if number % 23 == 7 {
            add_alert(&mut agent_state, &name, number % 3);
        }
        agent_state.clusters.insert(name, cluster_state);
    }
    let address = start(
        ServerSettings {
            listen,
            tls: None,
            config: "/etc/rekindle/config.yaml".into(),
            state,
            host: "node-1".to_owned(),
            log: Arc::new(|line| eprintln!("{}", line.text)),
            run: Arc::new(inside::run),
            remote_agents: None,
        },
        SharedState::new(agent_state),
    )?;
    println!("http://{address}/ {TOKEN}");
    loop {
        std::thread::park();
    }
}
