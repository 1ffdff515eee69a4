//! Describes a cluster's schedule and effective retention.

use jiff::Timestamp;
use rekindle_agent::jobs::{Job, jobs_of};
use rekindle_config::{Cluster, Config};
use rekindle_ops::backup::preflight::format_columns;
use rekindle_ops::restore::drill::{EtcdBinary, find_etcd};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::pause::Pause;
use std::path::Path;

pub(super) fn describe(
    context: &Context,
    path: &Path,
    config: &Config,
    cluster: &Cluster,
) -> Result<String, Failure> {
    let mut text = "\n  Schedule\n".to_owned();
    if let Some((why, remedy)) = pause_reason(path, config, cluster) {
        text += &format!("    paused: {why}; to resume: {remedy}\n");
    }
    let continuous = cluster.has_capture().then(|| {
        let archives: Vec<_> = cluster.archives.iter().map(|it| it.place.as_str()).collect();
        let when = format!("every {} to {}", cluster.capture.flush_interval, archives.join(", "));
        ("    continuous backup".to_owned(), when)
    });
    let jobs = jobs_of(cluster).map_err(Failure::usage)?;
    let jobs =
        jobs.iter().map(|job| (format!("    {}", label(job)), describe_job(context, cluster, job)));
    text += &format_columns(continuous.into_iter().chain(jobs));
    text += "\n  Retention\n";
    let retention = cluster.retention().into_iter();
    Ok(text + &format_columns(retention.map(|it| (quote_name(&it.subject), it.summary))))
}

/// Indents a subject such as `archive main`, and quotes its name.
fn quote_name(subject: &str) -> String {
    let (kind, name) = subject.split_once(' ').unwrap_or((subject, ""));
    format!("    {kind} {name:?}")
}

/// What the job does, followed by its name unless it is a base backup.
fn label(job: &Job) -> String {
    let action = match job.name.split('-').next() {
        Some("base") => return "base backup".to_owned(),
        Some("snapshot") => "save a snapshot",
        Some("prune") => "delete old backups",
        Some("verify") => "verify backups",
        Some("drill") => "test a restore",
        Some("files") => "save host files",
        _ => return job.name.clone(),
    };
    format!("{action} (job {})", job.name)
}

fn describe_job(context: &Context, cluster: &Cluster, job: &Job) -> String {
    let mut text = match job.schedule.next(Timestamp::now()) {
        Some(next) => format!("{}, next run {}", job.schedule, next.strftime("%Y-%m-%dT%H:%M:%SZ")),
        None => format!("{}, no further runs", job.schedule),
    };
    if !job.location.is_empty() {
        text += &format!(", {}", job.location);
    }
    if job.name == "base" && cluster.capture.bases == rekindle_config::Capture::AUTO {
        text += "\nauto: also runs after about 3 million revisions. On etcd 3.4 without metrics, runs every hour";
    }
    text + &drill_note(context, cluster, &job.name).unwrap_or_default()
}

/// Names the etcd that a drill starts. Returns `None` for other jobs.
fn drill_note(context: &Context, cluster: &Cluster, job: &str) -> Option<String> {
    let name = job.strip_prefix("drill-")?;
    let drill = cluster.archives.iter().find(|it| it.name == name)?.drill.as_ref()?;
    Some(match find_etcd(context, Some(cluster), drill.etcd.as_deref()).ok()? {
        EtcdBinary::Installed(etcd) => format!("\nstarts {} on the restored data", etcd.display()),
        EtcdBinary::StaticPod(_) => {
            "\nstarts the static pod's etcd binary on the restored data".to_owned()
        }
        _ if !drill.probes.is_empty() => return None,
        missing => format!(
            "\nchecks the restored data without starting etcd: {}",
            missing.missing_reason()?
        ),
    })
}

/// If a cluster's scheduled jobs are paused, returns the reason and how to resume them.
pub(super) fn pause_reason(
    path: &Path,
    config: &Config,
    cluster: &Cluster,
) -> Option<(String, String)> {
    if let Some(why) = &cluster.paused {
        return Some((why.clone(), "remove the paused key from the configuration".to_owned()));
    }
    let now = Timestamp::now();
    let own = Pause::read(&config.state_dir_of(cluster), now);
    let resume = || ShellCommand::rekindle("agent resume").flag("--config", path.display());
    let own = own.map(|it| (it, resume().flag("--config-cluster", &cluster.name)));
    let all = || Some((Pause::read(&config.state, now)?, resume()));
    own.or_else(all).map(|(pause, remedy)| (pause.to_string(), remedy.to_string()))
}
