//! Writes the changes that only a journal has to the change log, without a cluster or a capture.
//!
//! The journal is read without its lock and is not changed, so a capture may be running. A writer's
//! claim is taken over at once, which loses nothing: the writer notices after its next segment.

use super::journal::{Journal, JournalView, WatchedPeriod};
use super::journal_entry::JournalEntry;
use super::writer::LogEnd;
use crate::catalog::{Archive, object};
use crate::error::Error;
use crate::format::header::Moment;
use crate::read::read_base;
use rekindle_etcd::{KeyValue, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The maximum number of key versions that are compared with the archive.
const MAX_RECORDS_COMPARED: usize = 100;

/// The revisions that a journal has beyond the end of its cluster's timeline in an archive.
#[derive(Debug)]
pub struct Backlog {
    end: LogEnd,
    /// The contiguous entries that are known to continue the timeline.
    deliverable: Vec<JournalEntry>,
}

impl Backlog {
    /// Compares the journal in `directory` with an archive. `None` if the archive lacks nothing, or
    /// if the journal has expired or belongs to another history.
    ///
    /// The journal continues the timeline if this host is its writer, if it observed the timeline's
    /// end together with the writer, or if it stood by and has the same last key versions. Only the
    /// last needs the private key.
    pub fn find(archive: &Archive, directory: &Path, now: Moment) -> Result<Option<Self>, Error> {
        let entries = Journal::entries_in(directory)?;
        let Some(newest) = entries.last().filter(|newest| !newest.is_old(now)) else {
            return Ok(None);
        };
        let last = newest.last;
        let Some(end) = archive.log_end(newest.source.cluster)?.filter(|end| end.last < last)
        else {
            return Ok(None);
        };
        let link = Journal::link_in(directory, archive.id());
        let link = link.filter(|(timeline, _)| *timeline == end.timeline);
        let is_standby =
            Journal::standby_timeline_in(directory, archive.id()) == Some(end.timeline);
        let continues_log =
            |entry: &JournalEntry| Some(entry.first) <= end.last.later(1) && end.last < entry.last;
        let mut runs = entries.chunk_by(|one, next| one.last.later(1) == Some(next.first));
        // Revisions in a gap may have been erased, and must not return.
        let run = runs.find(|run| !end.has_gap && run.iter().any(continues_log));
        let run = run.unwrap_or_default();
        let unless_corrupt = |evidence: Result<bool, Error>| match evidence {
            Err(Error::Journal { .. }) => Ok(false),
            evidence => evidence,
        };
        let is_same_history = link.is_some()
            || unless_corrupt(has_observed_end(archive, &end, run))?
            || is_standby && unless_corrupt(has_same_last_records(archive, &end, run))?;
        if !is_same_history && !is_standby {
            return Ok(None);
        }
        let limit = link.and_then(|(_, limit)| limit).unwrap_or(last);
        let is_deliverable =
            |entry: &&JournalEntry| is_same_history && end.last < entry.last && entry.last <= limit;
        let deliverable = run.iter().filter(is_deliverable).cloned().collect();
        Ok(Some(Self { end, deliverable }))
    }

    /// The last revision that the archive has.
    pub fn archived(&self) -> Revision {
        self.end.last
    }

    /// Whether the first revision can be written: no gap precedes it, and it is known to continue
    /// the timeline.
    pub fn is_deliverable(&self) -> bool {
        !self.deliverable.is_empty()
    }

    /// Writes the deliverable revisions up to the first corrupt entry, and returns the last revision
    /// that the timeline is then known to have. `host` names this host in the claim.
    ///
    /// # Errors
    /// [`Error::WriterSuperseded`] if another writer took over meanwhile; [`Error::Store`]. The
    /// revisions before the failure remain written.
    pub fn deliver(
        &self,
        archive: &Archive,
        host: &str,
        now: fn() -> Moment,
    ) -> Result<Revision, Error> {
        // With an ID of its own, this writer makes a capture on the same host stand by.
        let mut writer = archive.claim(self.end.timeline, object::random_id()?, host, now())?;
        let mut intact = self.deliverable.iter().map_while(|entry| entry.read().ok());
        let reached = intact.try_fold(self.end.last, |_, pending| {
            writer.append(&pending, now()).map(|_| pending.last)
        });
        // After a failed release, the next writer waits for the takeover timeout.
        let _ = writer.claim_handle().release(host, now());
        reached
    }
}

/// Whether this host was receiving the contiguous entries `run` when the timeline's end was written.
fn has_observed_end(archive: &Archive, end: &LogEnd, run: &[JournalEntry]) -> Result<bool, Error> {
    let Some((first, last)) = run.first().zip(run.last()) else { return Ok(false) };
    let watched = first.received_at(first.first)?.map(|since| WatchedPeriod {
        cluster: last.source.cluster,
        revision: first.first,
        since,
        until: last.state_at,
    });
    archive
        .has_observed_log_end(&JournalView::new(end.timeline, run.to_vec()).with_watched(watched))
}

/// Whether the keys that `run` changed last before the timeline's end have the same versions in the
/// archive. Deletions alone prove nothing.
fn has_same_last_records(
    archive: &Archive,
    end: &LogEnd,
    run: &[JournalEntry],
) -> Result<bool, Error> {
    if !archive.can_decrypt() {
        return Ok(false);
    }
    let mut recent = Vec::new();
    for entry in run.iter().rev().filter(|entry| entry.first <= end.last) {
        let records = entry.records()?.into_iter().rev();
        let archived = records.filter(|(key, _)| key.revision <= end.last);
        recent.extend(archived.take(MAX_RECORDS_COMPARED - recent.len()));
        if recent.len() == MAX_RECORDS_COMPARED {
            break;
        }
    }
    let (mut keys, mut expected) = (BTreeSet::new(), BTreeMap::new());
    for (key, value) in recent {
        let Ok(name) = KeyValue::parse(&value).map(|kv| kv.key.to_vec()) else { return Ok(false) };
        if keys.insert(name) && !key.tombstone {
            expected.insert(key, value);
        }
    }
    let listing = archive.list()?;
    let entry = listing.bases.iter().rev().find(|base| base.timeline() == end.timeline);
    let Some(entry) = entry.filter(|_| !expected.is_empty()) else { return Ok(false) };
    let base = read_base(archive, entry)?;
    let found = if entry.header.facts.last < end.last {
        let (base, tail) = archive.log_after(entry)?.plan_restore(base, end.last)?;
        archive.find_keys(entry, &base, Some(&tail), &keys)?
    } else {
        archive.find_keys(entry, &base, None, &keys)?
    };
    Ok(found.into_iter().map(|record| (record.key, record.value)).eq(expected))
}
