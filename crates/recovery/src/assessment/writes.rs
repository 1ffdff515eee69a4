//! Compares the writes of the running cluster with those of an archive, in both directions.

use super::findings::LostWrites;
use crate::etcd_calls::{Write, has_last, is_compacted, relation_to_cluster};
use crate::health::observe;
use rekindle_archive::points::{HistoryEnd, UnrecordedRestore};
use rekindle_archive::position::Relation;
use rekindle_archive::{Archive, LogCursor};
use rekindle_client::Client;
use rekindle_etcd::Revision;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use std::time::{Duration, Instant};

/// Interval for looking at the end of a change log that has not reached the cluster's revision.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The connection to the running cluster.
#[derive(Clone, Copy)]
pub(super) struct RunningCluster<'a> {
    pub calls: &'a CallRunner,
    pub client: &'a Client,
    pub timeout: Duration,
}

impl RunningCluster<'_> {
    /// The highest revision that a member reports.
    pub(super) fn revision(self) -> Result<Option<i64>, Failure> {
        self.calls
            .wait(async { Ok::<_, Failure>(observe(self.client, self.timeout).await.revision()) })
    }

    /// Whether the cluster is proven to have other writes than the history of `archive` that ends at `end`.
    pub(super) fn has_left(self, archive: &Archive, end: HistoryEnd) -> Result<bool, Failure> {
        where_permitted(archive, end, |writes| {
            let compared = relation_to_cluster(self.client, end.revision.get(), writes);
            Ok(matches!(self.calls.wait(compared)?, Relation::Forked { .. }))
        })
    }

    /// The writes that a restore by hand has lost, or may have lost.
    pub(super) fn lost_by(
        self,
        archive: &Archive,
        restore: &UnrecordedRestore,
    ) -> Result<Option<LostWrites>, Failure> {
        let end = restore.previous;
        let is_proven =
            restore.first_revision < end.revision.get() || self.has_left(archive, end)?;
        let is_comparable = || -> Result<bool, Failure> {
            // A revision bump compacts the history, so only a surviving key shows what was restored.
            Ok(restore.first_revision == end.revision.get()
                || !self.calls.wait(is_compacted(self.client, end.revision.get()))?
                || where_permitted(archive, end, |it| self.calls.wait(has_last(self.client, it)))?)
        };
        Ok((is_proven || !is_comparable()?).then_some(LostWrites {
            end,
            is_restored: true,
            is_proven,
        }))
    }
}

/// Applies `test` to the last writes of a history. False if this host's credentials or its lack of a
/// private key leave only the revisions to compare.
fn where_permitted(
    archive: &Archive,
    end: HistoryEnd,
    test: impl FnOnce(&[Write]) -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    if !archive.can_decrypt() {
        return Ok(false);
    }
    match Write::last_in(archive, end).and_then(|writes| test(&writes)) {
        Err(failure)
            if matches!(failure.kind, FailureKind::StorageDenied | FailureKind::EtcdDenied) =>
        {
            Ok(false)
        }
        result => result,
    }
}

/// Waits for up to `patience` until the change log at `cursor` has `revision`. Returns the log's end.
pub(super) fn await_revision(
    calls: &CallRunner,
    archive: &Archive,
    mut cursor: LogCursor,
    revision: i64,
    patience: Duration,
) -> Result<Revision, Failure> {
    let began = Instant::now();
    while cursor.last().get() < revision && began.elapsed() < patience {
        calls.sleep(POLL_INTERVAL)?;
        archive.advance(&mut cursor)?;
    }
    Ok(cursor.last())
}
