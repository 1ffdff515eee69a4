//! Opens a cluster's archives, and skips those that recently failed to respond.

use parking_lot::Mutex;
use rekindle_archive::Archive;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum time for which an unresponsive archive is skipped.
const SKIP_DURATION_MAX: Duration = Duration::from_secs(600);

/// Opens a configured archive, given the cluster's spool directory. Fails if the archive is
/// missing, or if its keys differ from those that this host has recorded (pinned) for it.
pub type OpenArchive =
    Arc<dyn Fn(&rekindle_config::Archive, &Path) -> Result<Archive, OpenFailure> + Send + Sync>;

/// Fails if an open archive's keys differ from those that this host has pinned, given the cluster's
/// spool directory.
pub type CheckPin = fn(&rekindle_config::Archive, &Path, &Archive) -> Result<(), String>;

/// The reason why an archive cannot be opened.
#[derive(Clone, Debug)]
pub struct OpenFailure {
    /// The error, on one line.
    pub message: String,
    /// Whether the storage has answered that no archive is there.
    pub is_missing: bool,
}

impl From<String> for OpenFailure {
    fn from(message: String) -> Self {
        Self { message, is_missing: false }
    }
}

/// Opens the archives of one cluster.
pub(super) struct ArchiveOpener {
    open: OpenArchive,
    check_pin: CheckPin,
    /// The cluster's spool directory.
    pub spool: PathBuf,
    unreachable: UnreachableArchives,
}

impl ArchiveOpener {
    pub(super) fn new(open: OpenArchive, check_pin: CheckPin, spool: PathBuf) -> Self {
        Self { open, check_pin, spool, unreachable: UnreachableArchives::default() }
    }

    /// Checks that an archive that was opened earlier still has the keys that this host has pinned.
    pub(super) fn check_pin(
        &self,
        config: &rekindle_config::Archive,
        archive: &Archive,
    ) -> Result<(), String> {
        (self.check_pin)(config, &self.spool, archive)
    }

    /// Opens an archive. After an attempt that hung, further attempts fail immediately for a while.
    pub(super) fn open(&self, archive: &rekindle_config::Archive) -> Result<Archive, String> {
        if let Some(why) = self.unreachable.skip_reason(&archive.place, Instant::now()) {
            return Err(why);
        }
        self.open_now(archive).map_err(|failure| failure.message)
    }

    /// Opens an archive even if it is being skipped. A success ends the skipping.
    pub(super) fn open_now(
        &self,
        archive: &rekindle_config::Archive,
    ) -> Result<Archive, OpenFailure> {
        let began = Instant::now();
        let opened = (self.open)(archive, &self.spool);
        match &opened {
            Ok(_) => _ = self.unreachable.0.lock().remove(&archive.place),
            Err(why) => {
                self.unreachable.add(&archive.place, &why.message, began.elapsed(), Instant::now());
            }
        }
        opened
    }

    /// Whether [`Self::open`] currently skips the archive at `place`.
    pub(super) fn is_skipped(&self, place: &str) -> bool {
        self.unreachable.skip_reason(place, Instant::now()).is_some()
    }
}

/// Archives that failed to open, each with the error and the time until which it is skipped. The
/// delay is five times the duration of the failed attempt, up to [`SKIP_DURATION_MAX`].
#[derive(Debug, Default)]
struct UnreachableArchives(Mutex<BTreeMap<String, (String, Instant)>>);

impl UnreachableArchives {
    fn skip_reason(&self, place: &str, now: Instant) -> Option<String> {
        let mut unreachable = self.0.lock();
        unreachable.retain(|_, (_, until)| *until > now);
        unreachable.get(place).map(|(why, _)| why.clone())
    }

    fn add(&self, place: &str, why: &str, took: Duration, now: Instant) {
        let until = now + took.saturating_mul(5).min(SKIP_DURATION_MAX);
        let mut unreachable = self.0.lock();
        unreachable.insert(place.to_owned(), (why.to_owned(), until));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_archive_is_skipped_temporarily() {
        let (unreachable, now) = (UnreachableArchives::default(), Instant::now());
        let second = Duration::from_secs(1);
        unreachable.add("/hangs", "why", 120 * second, now);
        unreachable.add("/gone", "why", Duration::ZERO, now);
        assert_eq!(unreachable.skip_reason("/gone", now), None);
        assert_eq!(unreachable.skip_reason("/hangs", now + 599 * second).as_deref(), Some("why"));
        assert_eq!(unreachable.skip_reason("/hangs", now + 600 * second), None);
    }
}
