//! `rekindle agent --check`: finds what would stop the agent from taking backups, and prints what the agent will do.

mod access;
mod etcd;
mod expiry;
mod host;
mod host_files;
mod keys;

mod sandbox;
mod storage;

pub use access::{UnusableFiles, find_unusable_files};
pub(crate) use etcd::check_etcd;
pub use host::is_agent_running;
pub use storage::validate_destination;

use crate::access::agent::AgentWriter;
use crate::access::cluster;
use crate::backup::capture::OpenedArchives;
use crate::local_etcd::LocalEtcd;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text;
use rekindle_archive::Location;
use rekindle_config::{Cluster, Config, Snapshots};
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Time limit for all checks together, which run in parallel. It bounds the wait of a script that runs offline.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The result of a check that passed.
#[derive(Debug, Default)]
struct CheckSuccess {
    detail: String,
    /// Conflicts between the configuration and the archive. They are errors even without `--strict`.
    conflicts: Vec<String>,
}

impl From<String> for CheckSuccess {
    fn from(detail: String) -> Self {
        Self { detail, ..Self::default() }
    }
}

/// A check that runs on its own thread. A thread that misses the time limit ends with the process.
struct RunningCheck {
    subject: String,
    result: Receiver<Result<CheckSuccess, Failure>>,
}

impl RunningCheck {
    fn start(
        subject: String,
        check: impl FnOnce() -> Result<CheckSuccess, Failure> + Send + 'static,
    ) -> Self {
        let (sender, result) = channel();
        std::thread::spawn(move || _ = sender.send(check()));
        Self { subject, result }
    }

    fn finish(self, deadline: Instant) -> FinishedCheck {
        let result = self.result.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        let result = result.unwrap_or_else(|_| {
            let message = format!("timed out: no response within {} s", TIME_LIMIT.as_secs());
            Err(Failure::new(Code::Transient, message)
                .remedy("check the address, the credentials and the network"))
        });
        FinishedCheck { subject: self.subject, result }
    }
}

struct FinishedCheck {
    subject: String,
    result: Result<CheckSuccess, Failure>,
}

/// Checks a configuration and prints the report. Without `strict`, a failed connection or write does not affect the exit code.
/// `describe_schedule` returns the part of the report that lists the jobs of a cluster.
pub fn run(
    context: &Context,
    path: &Path,
    config: &Config,
    strict: bool,
    describe_schedule: impl Fn(&Config, &Cluster) -> Result<String, Failure>,
) -> Result<(), Failure> {
    ensure_no_problems(path, &host::find_problems(context, path, config)).map_err(|failure| {
        match find_unusable_files(config, path) {
            Ok(Some(files)) => failure.remedy(files.remedy),
            _ => failure,
        }
    })?;
    let deadline = Instant::now() + TIME_LIMIT;
    let finish = |checks: Vec<RunningCheck>| -> Vec<FinishedCheck> {
        checks.into_iter().map(|check| check.finish(deadline)).collect()
    };
    let of_host = start_host_checks(config, path);
    let start = |it| (start_cluster_checks(context, path, config, it), expiry::start(config, it));
    let of_clusters: Vec<_> = config.clusters.iter().map(start).collect();

    let of_files: Vec<_> =
        config.clusters.iter().map(|it| host_files::start(context, path, it)).collect();

    let mut all = finish(of_host);
    all.extend(config.likely_mistakes().into_iter().map(|mistake| FinishedCheck {
        subject: "configuration".to_owned(),
        result: Err(Failure::usage(mistake)),
    }));
    let mut gaps = 0;
    let mut text = format!("Configuration {} is valid.\n\nThis host\n", path.display());
    text += &format_report(&all, Vec::new());
    let mut conflicts = Vec::new();
    for ((cluster, (checks, expiry)), files) in
        config.clusters.iter().zip(of_clusters).zip(of_files)
    {
        let mut checks = finish(checks);
        checks.extend(expiry.finish(deadline));
        let passed = || checks.iter().filter_map(|check| check.result.as_ref().ok());
        let named = |conflict| format!("cluster {}: {conflict}", cluster.name);
        conflicts.extend(passed().flat_map(|it| &it.conflicts).map(named));
        let files = files.finish(deadline);
        gaps += files.gaps;
        text += &format!("\nCluster {}\n{}", cluster.name, format_report(&checks, files.rows));
        text += &describe_schedule(config, cluster)?;
        all.extend(checks);
    }
    if !config.alarms.accept.is_empty() {
        text += &format!(
            "\nThese alerts are turned off by the setting alerts.accept: {}\n",
            config.alarms.accept.join(", ")
        );
    }
    ensure_no_problems(path, &conflicts)?;
    context.print(&text)?;
    conclude(context, &all, gaps, strict)
}

/// Checks that the agent's HTTP server can start, unless the agent is already running.
pub(crate) fn check_dashboard(config: &Config) -> Result<(), Failure> {
    host::check_listener(config).map(drop)
}

fn start_host_checks(config: &Config, path: &Path) -> Vec<RunningCheck> {
    let state = config.state.clone();
    let own = config.clone();
    let mut checks = vec![
        RunningCheck::start("state directory".to_owned(), move || storage::check_directory(&state)),
        RunningCheck::start("dashboard".to_owned(), move || host::check_listener(&own)),
    ];
    if let Some(user) = access::user_to_check(config) {
        let config = config.clone();
        let path = path.to_owned();
        checks.push(RunningCheck::start(
            "permissions".to_owned(),
            move || match find_unusable_files(&config, &path)? {
                Some(files) => Err(files.into()),
                None => Ok(format!("found no file that user {} cannot use", user.name).into()),
            },
        ));
    }
    checks
}

fn start_cluster_checks(
    context: &Context,
    path: &Path,
    config: &Config,
    cluster: &Cluster,
) -> Vec<RunningCheck> {
    let (own, own_context) = (cluster.clone(), context.clone());
    let etcd = move || {
        let (client, local) = cluster::check(&own_context, &own)?;
        local.as_ref().map_or(Ok(()), LocalEtcd::ensure_persistent)?;
        check_etcd(&client).map(CheckSuccess::from)
    };
    let mut checks = vec![RunningCheck::start("etcd".to_owned(), etcd)];
    // Only continuous backup refuses an archive beside its copy.
    let opened = cluster.has_capture().then(Arc::<OpenedArchives>::default);
    for archive in cluster.archives.iter().cloned() {
        let opened = opened.clone();
        let subject = format!("archive \"{}\"", archive.name);
        let writer = AgentWriter::new(path, config, cluster, &archive);
        let context = context.clone();
        let ledger = cluster.auto_recovery.as_ref().map(|settings| settings.archive.clone());
        checks.push(RunningCheck::start(subject, move || {
            storage::check_archive(
                &context,
                &archive,
                &writer,
                ledger.as_deref(),
                opened.as_deref(),
            )
        }));
    }
    let uses_archive_keys =
        |job: &Snapshots| job.to.iter().any(|to| job.uses_archive_recipients(to));
    if !cluster.archives.is_empty() && cluster.snapshots.iter().any(uses_archive_keys) {
        let configured = context.with_config(path, Some(&cluster.name));
        let spool = config.spool_dir_of(cluster);
        checks.push(RunningCheck::start("snapshot encryption".to_owned(), move || {
            storage::check_snapshot_recipients(&configured?, &spool)
        }));
    }
    for job in &cluster.snapshots {
        for to in &job.to {
            let (subject, job, to) =
                (format!("snapshots \"{}\"", job.name), job.clone(), to.clone());
            let (context, path) = (context.clone(), path.to_owned());
            checks.push(RunningCheck::start(subject, move || {
                if let Location::Directory(folder) = Location::parse(storage::fixed_prefix(&to))? {
                    sandbox::ensure_writable(&path, &folder)?;
                }
                storage::check_destination(&context, &job, &to)
            }));
        }
    }
    checks
}

fn ensure_no_problems(path: &Path, problems: &[String]) -> Result<(), Failure> {
    if problems.is_empty() {
        return Ok(());
    }
    let problems: String = problems.iter().map(|fault| format!("\n  {fault}")).collect();
    let message =
        format!("configuration {} cannot be used on this host:{problems}", path.display());
    Err(Failure::usage(message).remedy(
        "correct the settings or add the missing files, and run the check as the agent's user",
    ))
}

fn format_report(checks: &[FinishedCheck], more: Vec<(String, String)>) -> String {
    let rows = checks.iter().map(|FinishedCheck { subject, result }| match result {
        Ok(passed) => (format!("  OK      {subject}"), passed.detail.clone()),
        Err(failure) => (format!("  FAILED  {subject}"), keys::describe(failure)),
    });
    format_columns(rows.chain(more))
}

/// Formats labels and values in two columns.
pub fn format_columns(rows: impl Iterator<Item = (String, String)>) -> String {
    let rows: Vec<_> = rows.collect();
    let rows: Vec<_> = rows.iter().map(|(label, value)| (label.as_str(), value.clone())).collect();
    text::key_value_lines(&rows)
}

fn conclude(
    context: &Context,
    checks: &[FinishedCheck],
    gaps: usize,
    strict: bool,
) -> Result<(), Failure> {
    let failed = checks.iter().filter(|check| check.result.is_err());
    let failed: Vec<_> = failed.map(|check| check.subject.as_str()).collect();
    if failed.is_empty() && gaps > 0 {
        return context.print("\nNo check failed, but the saved host files are incomplete.\n");
    }
    if failed.is_empty() {
        return context.print("\nAll checks passed.\n");
    }
    let message =
        format!("{} of {} checks failed: {}", failed.len(), checks.len(), failed.join(", "));
    if strict {
        return Err(Failure::new(Code::Failed, message)
            .remedy("fix each problem marked FAILED in the report, and run the check again"));
    }
    context.warn(format!("{message}. Add --strict to exit with an error if a check fails"));
    Ok(())
}
