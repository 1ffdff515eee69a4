//! Fails the check of each archive whose objects the storage will delete. No answer is no finding.

use super::FinishedCheck;
use crate::access::agent::is_agent_job;
use crate::access::expiry::find_configured;
use crate::runtime::error::Failure;
use rekindle_archive::Expiry;
use rekindle_config::{Archive, Cluster, Config};
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::FindingKind;
use std::sync::mpsc::{Receiver, channel};
use std::time::Instant;

/// The checks of a cluster's archives. Each runs on its own thread.
pub(super) struct RunningChecks(Vec<Receiver<Option<FinishedCheck>>>);

pub(super) fn start(config: &Config, cluster: &Cluster) -> RunningChecks {
    // `init` runs this command, and only warns of an expiry.
    if is_agent_job() || config.alarms.accepts(FindingKind::ArchiveExpires.as_str()) {
        return RunningChecks(Vec::new());
    }
    let start = |archive: Archive| {
        let (sender, result) = channel();
        std::thread::spawn(move || _ = sender.send(check(&archive)));
        result
    };
    RunningChecks(cluster.archives.iter().cloned().map(start).collect())
}

fn check(archive: &Archive) -> Option<FinishedCheck> {
    let message = find_configured(archive)?.describe(&archive.place);
    Some(FinishedCheck {
        subject: format!("expiry in \"{}\"", archive.name),
        result: Err(Failure::new(Code::Failed, message).remedy(Expiry::REMEDY)),
    })
}

impl RunningChecks {
    /// The checks that have failed by `deadline`.
    pub(super) fn finish(self, deadline: Instant) -> Vec<FinishedCheck> {
        let wait = |result: Receiver<_>| {
            result.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()?
        };
        self.0.into_iter().filter_map(wait).collect()
    }
}
