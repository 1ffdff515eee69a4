//! `rekindle agent --check`: finds what would stop the agent from taking backups, and prints what the agent will do.

mod etcd;
mod host;
mod keys;
mod schedule;
mod storage;

pub(crate) use etcd::check_etcd;

use crate::connect;
use crate::failure::{Code, Failure};
use crate::output::{self, print};
use rekindle_agent::config::{Cluster, Config};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Time limit for all checks together, which run in parallel. It bounds the wait of a script that runs offline.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The result of a check that passed.
#[derive(Debug, Default)]
struct Passed {
    detail: String,
    /// Whether the subject is an archive without encryption.
    is_unencrypted_archive: bool,
    /// Conflicts between the configuration and the archive. They are errors even without `--strict`.
    conflicts: Vec<String>,
}

impl From<String> for Passed {
    fn from(detail: String) -> Self {
        Self { detail, ..Self::default() }
    }
}

/// A check that runs on its own thread. A thread that misses the time limit ends with the process.
struct Running {
    subject: String,
    result: Receiver<Result<Passed, Failure>>,
}

impl Running {
    fn start(
        subject: String,
        check: impl FnOnce() -> Result<Passed, Failure> + Send + 'static,
    ) -> Self {
        let (sender, result) = channel();
        std::thread::spawn(move || _ = sender.send(check()));
        Self { subject, result }
    }

    fn finish(self, deadline: Instant) -> Finished {
        let result = self.result.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        let result = result.unwrap_or_else(|_| {
            let what = format!("timed out: no response within {} s", TIME_LIMIT.as_secs());
            Err(Failure::new(Code::Transient, what)
                .remedy("check the address, the credentials and the network"))
        });
        Finished { subject: self.subject, result }
    }
}

struct Finished {
    subject: String,
    result: Result<Passed, Failure>,
}

/// Checks a configuration and prints the report. Without `strict`, a failed connection or write does not affect the exit code.
pub(super) fn run(path: &Path, config: &Config, strict: bool) -> Result<(), Failure> {
    unusable(path, &host::faults(path, config))?;
    let deadline = Instant::now() + TIME_LIMIT;
    let finish = |checks: Vec<Running>| -> Vec<Finished> {
        checks.into_iter().map(|check| check.finish(deadline)).collect()
    };
    let of_host = start_host(config);
    let of_clusters: Vec<_> = config.clusters.iter().map(|it| start_cluster(config, it)).collect();

    let mut all = finish(of_host);
    let mut text = format!("Configuration {} is valid.\n\nThis host\n", path.display());
    text += &report(&all);
    let mut conflicts = Vec::new();
    for (cluster, checks) in config.clusters.iter().zip(of_clusters) {
        let checks = finish(checks);
        let passed = || checks.iter().filter_map(|check| check.result.as_ref().ok());
        // An archive that could not be opened is assumed to be encrypted, which is the default.
        if passed().filter(|it| it.is_unencrypted_archive).count() < cluster.archives.len() {
            host::warn_of_unencrypted_snapshots(cluster);
        }
        let named = |conflict| format!("cluster {}: {conflict}", cluster.name);
        conflicts.extend(passed().flat_map(|it| &it.conflicts).map(named));
        text += &format!("\nCluster {}\n{}", cluster.name, report(&checks));
        text += &schedule::describe(config, cluster)?;
        all.extend(checks);
    }
    unusable(path, &conflicts)?;
    print(&text)?;
    conclude(&all, strict)
}

/// Checks that the agent's HTTP server can start, unless the agent is already running.
pub(crate) fn check_dashboard(config: &Config) -> Result<(), Failure> {
    host::check_listener(config).map(drop)
}

fn start_host(config: &Config) -> Vec<Running> {
    let (state, config) = (config.state.clone(), config.clone());
    vec![
        Running::start("state directory".to_owned(), move || storage::check_directory(&state)),
        Running::start("dashboard".to_owned(), move || host::check_listener(&config)),
    ]
}

fn start_cluster(config: &Config, cluster: &Cluster) -> Vec<Running> {
    let own = cluster.clone();
    let etcd = move || {
        check_etcd(&connect::check(&own)?).map(Passed::from).map_err(keys::without_timeout_flag)
    };
    let mut checks = vec![Running::start("etcd".to_owned(), etcd)];
    for archive in cluster.archives.iter().cloned() {
        let (subject, spool) = (format!("archive {}", archive.name), config.spool_of(cluster));
        checks.push(Running::start(subject, move || storage::check_archive(&archive, &spool)));
    }
    for job in &cluster.snapshots {
        for to in &job.to {
            let (subject, job, to) = (format!("snapshots {}", job.name), job.clone(), to.clone());
            checks.push(Running::start(subject, move || storage::check_destination(&job, &to)));
        }
    }
    checks
}

fn unusable(path: &Path, faults: &[String]) -> Result<(), Failure> {
    if faults.is_empty() {
        return Ok(());
    }
    let faults: String = faults.iter().map(|fault| format!("\n  {fault}")).collect();
    let what = format!("configuration {} cannot be used on this host:{faults}", path.display());
    Err(Failure::usage(what).remedy(
        "correct the settings or add the missing files, and run the check as the agent's user",
    ))
}

fn report(checks: &[Finished]) -> String {
    let rows = checks.iter().map(|Finished { subject, result }| match result {
        Ok(passed) => (format!("  OK      {subject}"), passed.detail.clone()),
        Err(Failure { what, remedy, .. }) => {
            let remedy = remedy.as_ref().map(|remedy| format!("\nwhat to do: {remedy}"));
            let text = format!("{what}{}", remedy.unwrap_or_default());
            (format!("  FAILED  {subject}"), keys::instead_of_flags(&text))
        }
    });
    aligned(rows)
}

/// Formats labels and values in two columns.
fn aligned(rows: impl Iterator<Item = (String, String)>) -> String {
    let rows: Vec<_> = rows.collect();
    let rows: Vec<_> = rows.iter().map(|(label, value)| (label.as_str(), value.clone())).collect();
    output::lines(&rows)
}

fn conclude(checks: &[Finished], strict: bool) -> Result<(), Failure> {
    let failed = checks.iter().filter(|check| check.result.is_err());
    let failed: Vec<_> = failed.map(|check| check.subject.as_str()).collect();
    if failed.is_empty() {
        return print("\nAll checks passed.\n");
    }
    let what = format!("{} of {} checks failed: {}", failed.len(), checks.len(), failed.join(", "));
    if strict {
        return Err(Failure::new(Code::Failed, what)
            .remedy("fix each problem marked FAILED in the report, and run the check again"));
    }
    eprintln!("warning: {what}. Add --strict to exit with an error if a check fails");
    Ok(())
}
