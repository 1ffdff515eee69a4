//! Reports the gaps in the saved host files. They are warnings, because the agent works with them.

use crate::access::agent::is_agent_job;
use crate::access::archive::read_configured;
use crate::backup::host_files::{check_archive, gap_advice, summary};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use rekindle_config::{Archive, Cluster};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

/// The part of the report about the host files.
#[derive(Default)]
pub(super) struct HostFilesReport {
    /// Labels and texts.
    pub rows: Vec<(String, String)>,
    pub gaps: usize,
}

/// The checks of a cluster's archives, each with its subject. Each runs on its own thread.
pub(super) struct RunningChecks(Vec<(String, Receiver<Result<HostFilesReport, Failure>>)>);

pub(super) fn start(context: &Context, path: &Path, cluster: &Cluster) -> RunningChecks {
    // `init` runs this command, and has checked the files itself.
    let archives = cluster.archives.iter().filter(|it| it.host_files.is_some() && !is_agent_job());
    let start = |archive: &Archive| {
        let subject = format!("host files {}", archive.name);
        let context = context.with_config(path, Some(&cluster.name));
        let (archive, own_subject) = (archive.clone(), subject.clone());
        let (sender, result) = channel();
        let check = move || check(&context?, &archive, &own_subject);
        std::thread::spawn(move || _ = sender.send(check()));
        (subject, result)
    };
    RunningChecks(archives.map(start).collect())
}

fn check(context: &Context, archive: &Archive, subject: &str) -> Result<HostFilesReport, Failure> {
    let check =
        check_archive(context, &read_configured(archive)?, &ReadKeyOptions::default(), None)?;
    let mut rows = Vec::new();
    for gap in &check.gaps {
        let advice = gap_advice(context, &archive.place, gap);
        rows.push((
            format!("  WARNING {subject}"),
            format!("{}\nwhat to do: {advice}", gap.message),
        ));
    }
    if rows.is_empty() {
        let is_checked = check.unread.is_none() && !check.objects.is_empty();
        let status = if is_checked { "OK" } else { "SKIPPED" };
        rows.push((format!("  {status:<7} {subject}"), summary(&check)));
    }
    Ok(HostFilesReport { rows, gaps: check.gaps.len() })
}

impl RunningChecks {
    pub(super) fn finish(self, deadline: Instant) -> HostFilesReport {
        let mut all = HostFilesReport::default();
        for (subject, result) in self.0 {
            let why = match result.recv_timeout(deadline.saturating_duration_since(Instant::now()))
            {
                Ok(Ok(report)) => {
                    all.rows.extend(report.rows);
                    all.gaps += report.gaps;
                    continue;
                }
                Ok(Err(failure)) => failure.message,
                Err(_) => "the time limit was reached".to_owned(),
            };
            all.rows.push((format!("  SKIPPED {subject}"), format!("not checked: {why}")));
        }
        all
    }
}
