//! The failures that currently keep `capture` from writing to each archive.

use rekindle_capture::{ArchiveStatus, CaptureEvent};
use std::collections::BTreeMap;

/// The last error of each archive, by the archive's index, until a write of that kind succeeds.
#[derive(Default)]
pub(super) struct ArchiveFailures {
    change_log: BTreeMap<usize, String>,
    base_backup: BTreeMap<usize, String>,
}

impl ArchiveFailures {
    pub(super) fn apply(&mut self, event: &CaptureEvent) {
        match event {
            CaptureEvent::ArchiveFailed { archive, cause } => {
                self.change_log.insert(*archive, cause.clone());
            }
            CaptureEvent::BaseFailed { archive, error } => {
                self.base_backup.insert(*archive, error.to_string());
            }
            CaptureEvent::ArchiveRecovered { archive } | CaptureEvent::BecameWriter { archive } => {
                self.change_log.remove(archive);
            }
            CaptureEvent::BaseWritten { archive, .. } => {
                self.base_backup.remove(archive);
            }
            CaptureEvent::StandingBy { archive, .. } => {
                self.change_log.remove(archive);
                self.base_backup.remove(archive);
            }
            _ => {}
        }
    }

    /// Whether `event` only reports another failed attempt of a known failure.
    pub(super) fn is_repeated(&self, event: &CaptureEvent) -> bool {
        matches!(event, CaptureEvent::ArchiveFailed { archive, .. } if self.change_log.contains_key(archive))
    }

    /// The archive's current error. A failed poll of a standby does not count, because the standby
    /// has nothing to write.
    pub(super) fn cause(&self, archive: usize, status: &ArchiveStatus) -> Option<&String> {
        let cause = self.change_log.get(&archive).or(self.base_backup.get(&archive));
        cause.filter(|_| !status.is_standby)
    }

    /// The start of the status line for an archive that fails.
    pub(super) fn headline(
        &self,
        archive: usize,
        status: &ArchiveStatus,
        location: &str,
    ) -> Option<String> {
        let cause = self.cause(archive, status)?;
        Some(if self.change_log.contains_key(&archive) || status.written.is_none() {
            format!("NOT BACKING UP to {location}: {cause}; ")
        } else {
            format!("NO BASE BACKUPS to {location}: {cause}; ")
        })
    }
}
