//! Decides whether the buckets other than `key` are as recent as the recovered keys.
//!
//! The keys are merged from several transactions and sources, but each other bucket comes from one
//! root. Between that root and the last recovered key, anything in the bucket may have changed.

use super::input::SalvageError;
use crate::ids::RaftIndex;
use crate::replay::Wal;
use crate::replay::entries::Log;
use crate::replay::request::{Kind, Request};

/// The last revision that each part of a salvage is known to have reached.
#[derive(Debug, Default)]
pub(super) struct LastRevisions {
    /// Of the source's newest root. 0 if unknown.
    pub root: i64,
    /// Of all pages of the source, reachable or not.
    pub source: i64,
    /// Of the root of each fill source.
    pub fills: Vec<i64>,
}

impl LastRevisions {
    fn recovered(&self) -> i64 {
        self.fills.iter().copied().fold(self.source, i64::max)
    }

    /// Whether the fill source with this index has the last recovered revision.
    pub(super) fn is_fill_recent(&self, index: usize) -> bool {
        self.fills.get(index) == Some(&self.recovered())
    }

    /// Whether the buckets of the source's newest root, whose consistent index is `index`, still
    /// held at the last recovered revision.
    pub(super) fn is_root_recent(
        &self,
        index: Option<RaftIndex>,
        wal: Option<Wal<'_>>,
    ) -> Result<bool, SalvageError> {
        if self.root >= self.recovered() {
            return Ok(true);
        }
        // The WAL has the entries of all the source's pages, but not those of a newer fill source.
        match index.zip(wal) {
            Some((index, wal)) if self.source == self.recovered() => confirms_buckets(wal, index),
            _ => Ok(false),
        }
    }
}

/// Whether the WAL has every entry after `index`, and none of them changes authentication or an
/// alarm. The replay accounts for the leases of those entries.
fn confirms_buckets(wal: Wal<'_>, index: RaftIndex) -> Result<bool, SalvageError> {
    let log = Log::open(wal, None)?;
    if wal.is_corrupt || log.run_end(index.0.saturating_add(1)) != log.end {
        return Ok(false);
    }
    let mut is_changed = false;
    log.visit(|entry| {
        let changes = |kind| matches!(kind, Kind::Permissions | Kind::Switch(_) | Kind::Unknown);
        is_changed |= entry.index > index && changes(Request::of(entry).kind);
    })?;
    Ok(!is_changed)
}
