//! A read-only view of a journal's entries, which another thread can use.

use super::journal_entry::JournalEntry;
use super::journal_link::ArchiveLink;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use rekindle_etcd::{ClusterId, Revision};

/// A view of the journal for comparing it with a timeline. Segments that were written from the view's
/// entries can be compared without reading the archive.
#[derive(Clone, Debug)]
pub struct JournalView {
    /// The timeline that the journal entries belong to.
    pub timeline: TimelineId,
    pub(super) entries: Vec<JournalEntry>,
    /// The first entry with revisions after the view's last revision.
    pub(crate) next: Option<JournalEntry>,
    /// The period in which the journal's host has watched the cluster, if it is watching.
    pub(crate) watched: Option<WatchedPeriod>,
    /// The journal's link to the archive that holds the timeline.
    pub(super) link: ArchiveLink,
}

/// A period in which a host has watched one history of a cluster, without missing a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchedPeriod {
    /// The ID of the watched cluster.
    pub cluster: ClusterId,
    /// The cluster's revision at the start of the period.
    pub revision: Revision,
    /// The first time at which the watch was up to date.
    pub since: Moment,
    /// The last time at which the watch was up to date.
    pub until: Moment,
}

impl JournalView {
    /// A view of all `entries`.
    pub(super) fn new(timeline: TimelineId, entries: Vec<JournalEntry>) -> Self {
        Self { timeline, entries, next: None, watched: None, link: ArchiveLink::default() }
    }

    pub(super) fn with_next(self, next: Option<JournalEntry>) -> Self {
        Self { next, ..self }
    }

    /// Adds the journal's link to the archive that holds the timeline.
    #[must_use]
    pub fn with_link(self, link: ArchiveLink) -> Self {
        Self { link, ..self }
    }

    /// The entry that contains `revision`.
    pub(super) fn entry_containing(&self, revision: Revision) -> Option<&JournalEntry> {
        let entry = self.entries_covering(revision, revision).and_then(<[JournalEntry]>::first);
        entry.or(self.next.as_ref().filter(|next| (next.first..=next.last).contains(&revision)))
    }

    /// The time at which this host received a revision. `None` if the journal lacks the revision.
    pub(crate) fn received_at(&self, revision: Revision) -> Result<Option<Moment>, Error> {
        self.entry_containing(revision).map_or(Ok(None), |entry| entry.received_at(revision))
    }

    /// Adds the period in which the journal's host has watched the cluster. The journal cannot show
    /// that period if the cluster was idle.
    #[must_use]
    pub fn with_watched(self, watched: Option<WatchedPeriod>) -> Self {
        Self { watched, ..self }
    }

    /// The first revision from which the journal has no gap up to `last`.
    pub(crate) fn contiguous_start(&self, last: Revision) -> Option<Revision> {
        let mut runs = self.entries.chunk_by(|one, next| one.last.later(1) == Some(next.first));
        let run =
            runs.find(|run| run.iter().any(|kept| (kept.first..=kept.last).contains(&last)))?;
        run.first().map(|kept| kept.first)
    }

    /// Contiguous journal entries that cover a range of revisions. The first and last may extend
    /// beyond it.
    pub(crate) fn entries_covering(
        &self,
        first: Revision,
        last: Revision,
    ) -> Option<&[JournalEntry]> {
        let begin = self.entries.partition_point(|kept| kept.last < first);
        let end = self.entries.partition_point(|kept| kept.first <= last);
        let pieces = self.entries.get(begin..end)?;
        let goes_on = pieces.is_sorted_by(|one, next| one.last.later(1) == Some(next.first));
        let ends = (pieces.first()?.first <= first, pieces.last()?.last >= last);
        (goes_on && ends == (true, true)).then_some(pieces)
    }

    /// The contiguous journal entries that cover exactly this range of revisions. Empty if there
    /// are none.
    pub(crate) fn exact_entries(&self, first: Revision, last: Revision) -> &[JournalEntry] {
        let begin = self.entries.partition_point(|kept| kept.first < first);
        let end = self.entries.partition_point(|kept| kept.last <= last);
        let pieces = self.entries.get(begin..end).unwrap_or_default();
        let goes_on = pieces.windows(2).all(|pair| match pair {
            [one, next] => one.last.later(1) == Some(next.first),
            _ => true,
        });
        let ends = pieces.first().map(|kept| kept.first).zip(pieces.last().map(|kept| kept.last));
        if goes_on && ends == Some((first, last)) { pieces } else { &[] }
    }
}
