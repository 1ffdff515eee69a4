//! Writes the changes that only a journal has to an archive, without a cluster or a capture.
//!
//! The changes extend the timeline whose end they continue. If the journal has returned from the
//! past and left its timeline, they start another one.
//!
//! The journal is not changed, so a capture may be running. A writer's claim is taken over at once,
//! which loses nothing: the writer notices after its next segment.

use super::branch::{Branch, BranchKind, Comparison};
use super::continuation::SIMULTANEOUS_MS;
use super::{ArchiveLink, JournalContents, JournalEntry, JournalView, LogEnd, WatchedPeriod};
use crate::catalog::{Archive, Listing, marks, object};
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{ObjectFacts, TimelineId};
use crate::plan::cover::SegmentEntry;
use crate::read::log_tail;
use rekindle_etcd::{ClusterId, Revision};
use std::cmp::Reverse;

/// The number of a cluster's newest timelines that a journal is compared with, besides those that
/// its link names.
const TIMELINES_COMPARED: usize = 4;

/// The revisions that a journal has and an archive lacks.
#[derive(Debug)]
pub struct Backlog {
    timeline: TimelineId,
    /// The timeline's last revision.
    archived: Revision,
    /// The contiguous entries that are known to continue the timeline.
    deliverable: Vec<JournalEntry>,
    /// The start of the timeline, if it does not exist yet.
    branch: Option<Branch>,
    /// See [`Self::is_assumed`].
    is_assumed: bool,
}

impl Backlog {
    /// Compares a journal with an archive. `None` if no timeline can take its changes, and the one
    /// that it was written to reaches its end. Without the private key, only times and sizes are
    /// compared.
    pub fn find(
        archive: &Archive,
        journal: &JournalContents,
        now: Moment,
    ) -> Result<Option<Self>, Error> {
        let Some(newest) = journal.newest() else { return Ok(None) };
        let search = Search::new(archive, journal, newest)?;
        let may_upload = search.may_upload(newest, now)?;
        if let Some(backlog) = search.continuation(newest, may_upload)? {
            return Ok(Some(backlog));
        }
        if may_upload && let Some(backlog) = search.branch(newest, BranchKind::Child)? {
            return Ok(Some(backlog));
        }
        let current = archive.current_timeline(&search.listing, newest.source.cluster)?;
        let own = search.ends.iter().find(|end| Some(end.timeline) == current);
        let own = own.filter(|end| search.link.names(end.timeline) && end.last < newest.last);
        Ok(own.map(|end| Self::after(end, &[])))
    }

    /// Plans a detached timeline for a journal that differs from the archive, and for which
    /// [`Self::find`] has found nothing to deliver. Needs the private key.
    pub fn detach(
        archive: &Archive,
        journal: &JournalContents,
        now: Moment,
    ) -> Result<Option<Self>, Error> {
        let Some(newest) = journal.newest() else { return Ok(None) };
        let search = Search::new(archive, journal, newest)?;
        if !search.may_upload(newest, now)? {
            return Ok(None);
        }
        search.branch(newest, BranchKind::Detached)
    }

    /// Whether the archive has received the journal's last changes, so that it may be deleted.
    pub fn is_empty(archive: &Archive, journal: &JournalContents) -> Result<bool, Error> {
        let Some(newest) = journal.newest() else { return Ok(true) };
        let written = journal.link_to(archive.id()).writer.and_then(|link| link.common);
        if Some(newest.last) <= written {
            return Ok(true);
        }
        let search = Search::new(archive, journal, newest)?;
        Ok(search.is_archived(newest)? || search.was_written_beyond(newest)?)
    }

    fn after(end: &LogEnd, entries: &[JournalEntry]) -> Self {
        let deliverable = entries.to_vec();
        Self {
            timeline: end.timeline,
            archived: end.last,
            deliverable,
            branch: None,
            is_assumed: false,
        }
    }

    /// The timeline that lacks the revisions.
    pub fn timeline(&self) -> TimelineId {
        self.timeline
    }

    /// The last revision that the timeline has.
    pub fn archived(&self) -> Revision {
        self.archived
    }

    /// Whether the revisions start a timeline, because they continue none.
    pub fn starts_timeline(&self) -> bool {
        self.branch.is_some()
    }

    /// Whether the first revision can be written: no gap precedes it, and it is known to continue
    /// the timeline.
    pub fn is_deliverable(&self) -> bool {
        !self.deliverable.is_empty()
    }

    /// Whether only times and raft terms show that the revisions continue the timeline, because the
    /// private key is missing. A caller that can wait for the key should not deliver them.
    pub fn is_assumed(&self) -> bool {
        self.is_assumed
    }

    /// Writes the deliverable revisions up to the first corrupt entry, and returns the last revision
    /// that the timeline is then known to have. `host` names this host in the claim.
    ///
    /// # Errors
    /// [`Error::WriterSuperseded`] if another writer extended the timeline meanwhile;
    /// [`Error::Store`]. The revisions before the failure remain written.
    pub fn deliver(
        &self,
        archive: &Archive,
        host: &str,
        now: fn() -> Moment,
    ) -> Result<Revision, Error> {
        self.branch.iter().try_for_each(|branch| branch.create(archive))?;
        // With an ID of its own, this writer makes a capture on the same host stand by.
        let mut writer = archive.claim(self.timeline, object::random_id()?, host, now())?;
        // Only after the claim can the end no longer move.
        let reached = archive.timeline_end(&archive.list()?, self.timeline).and_then(|end| {
            if end.map(|end| end.last) != Some(self.archived) {
                let (place, host) = (archive.store().location().into(), "another host".into());
                return Err(Error::WriterSuperseded { place, host });
            }
            let mut intact = self.deliverable.iter().map_while(|entry| entry.read().ok());
            intact.try_fold(self.archived, |_, pending| {
                writer.append(&pending, now()).map(|_| pending.last)
            })
        });
        // After a failed release, the next writer waits for the takeover timeout.
        let _ = writer.claim_handle().release(host, now());
        reached
    }
}

/// The ends of the timelines that a journal may belong to. The one that this host has written comes
/// first, and then the longer before the shorter.
fn timeline_ends(
    archive: &Archive,
    listing: &Listing,
    cluster: ClusterId,
    link: ArchiveLink,
) -> Result<Vec<LogEnd>, Error> {
    let mut timelines = Vec::new();
    for base in listing.bases.iter().rev().filter(|base| base.header.facts.cluster == cluster) {
        let is_relevant = timelines.len() < TIMELINES_COMPARED || link.names(base.timeline());
        if is_relevant && !timelines.contains(&base.timeline()) {
            timelines.push(base.timeline());
        }
    }
    let ends = timelines.into_iter().map(|timeline| archive.timeline_end(listing, timeline));
    let mut ends = ends.filter_map(Result::transpose).collect::<Result<Vec<_>, _>>()?;
    ends.sort_by_key(|end| (link.writer_of(end.timeline).is_none(), Reverse(end.last)));
    Ok(ends)
}

/// The search for the timeline of one journal.
struct Search<'a> {
    archive: &'a Archive,
    listing: Listing,
    entries: &'a [JournalEntry],
    link: ArchiveLink,
    ends: Vec<LogEnd>,
}

impl<'a> Search<'a> {
    fn new(
        archive: &'a Archive,
        journal: &'a JournalContents,
        newest: &JournalEntry,
    ) -> Result<Self, Error> {
        archive.check_location()?;
        let (listing, link) = (archive.list()?, journal.link_to(archive.id()));
        let ends = timeline_ends(archive, &listing, newest.source.cluster, link)?;
        Ok(Self { archive, listing, entries: &journal.entries, link, ends })
    }

    /// False for an old journal if `archive forget` has erased keys, because it could restore them.
    fn may_upload(&self, newest: &JournalEntry, now: Moment) -> Result<bool, Error> {
        if !newest.is_old(now) {
            return Ok(true);
        }
        let inventory = self.archive.inventory(self.ends.iter().map(|end| end.timeline))?;
        let mut segments = self.ends.iter().flat_map(|end| inventory.log(end.timeline));
        let has_erased = self.listing.bases.iter().any(|base| base.header.facts.has_erased)
            || segments.any(SegmentEntry::is_redacted);
        Ok(!has_erased)
    }

    /// Whether `archive forget` ran after this host had received the first of `entries`. It could not
    /// erase a key from them.
    fn may_have_erased_keys(&self, entries: &[JournalEntry]) -> Result<bool, Error> {
        let Some(first) = entries.first() else { return Ok(false) };
        let marks = marks::unless_denied(marks::marks(self.archive))?.unwrap_or_default();
        Ok(marks.iter().any(|mark| mark.erased && mark.marked_at.0 > first.state_at))
    }

    /// The entries without a gap that include `revision`.
    fn run_with(&self, timeline: TimelineId, revision: Revision) -> JournalView {
        let mut runs = self.entries.chunk_by(|one, next| one.last.later(1) == Some(next.first));
        let run = runs.find(|run| run.iter().any(|it| (it.first..=it.last).contains(&revision)));
        JournalView::new(timeline, run.unwrap_or_default().to_vec()).with_link(self.link)
    }

    fn comparison<'b>(&'b self, run: &'b JournalView) -> Comparison<'b> {
        Comparison { archive: self.archive, listing: &self.listing, run }
    }

    /// Whether a timeline is known to have the journal's last revision.
    fn is_archived(&self, newest: &JournalEntry) -> Result<bool, Error> {
        for end in self.ends.iter().filter(|end| end.last >= newest.last) {
            let run = self.run_with(end.timeline, newest.last);
            if end.last == newest.last && self.continues_until(&run, end)?.is_some()
                || self.comparison(&run).is_same_at(newest.last)? == Some(true)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a timeline was written before and after the journal's end, has reached its last
    /// revision, and is not known to differ. A cluster has only one history at a time.
    fn was_written_beyond(&self, newest: &JournalEntry) -> Result<bool, Error> {
        for end in self.ends.iter().filter(|end| end.last >= newest.last) {
            let mut bases = self.listing.bases.iter();
            let has_begun = self.link.names(end.timeline)
                || bases.any(|it| it.timeline() == end.timeline && it.time() <= newest.state_at);
            let has_ended = end.time().0.saturating_add(SIMULTANEOUS_MS) < newest.state_at.0;
            let run = self.run_with(end.timeline, newest.last);
            if !has_begun || has_ended {
                continue;
            }
            let is_same = match self.comparison(&run).is_same_at(newest.last)? {
                Some(is_same) => is_same,
                None => self.archive.can_decrypt() || !self.may_follow_revert(end, newest)?,
            };
            if is_same {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a timeline has received the journal's last revision in another raft term. etcd
    /// holds an election when it starts from an earlier disk.
    fn may_follow_revert(&self, end: &LogEnd, newest: &JournalEntry) -> Result<bool, Error> {
        let mut segments = self.archive.readable_log(end.timeline)?;
        segments.retain(|segment| (segment.first..=segment.last).contains(&newest.last));
        let is_alike = |facts: ObjectFacts| facts.term == newest.source.term;
        let headers = log_tail::headers(self.archive, &segments).into_iter().flatten();
        Ok(!segments.is_empty() && !headers.map(|header| header.facts).any(is_alike))
    }

    /// The entries that continue the end of an existing timeline. They are not deliverable if they could
    /// bring back an erased key.
    fn continuation(
        &self,
        newest: &JournalEntry,
        may_upload: bool,
    ) -> Result<Option<Backlog>, Error> {
        // Revisions in a gap may have been erased, and must not return.
        for end in self.ends.iter().filter(|end| end.last < newest.last && !end.has_gap) {
            let run = self.run_with(end.timeline, end.last.later(1).unwrap_or(end.last));
            let Some(until) = self.continues_until(&run, end)? else { continue };
            let first = run.entries.partition_point(|entry| entry.last <= end.last);
            let after = run.entries.partition_point(|entry| entry.last <= until);
            let Some(entries) = run.entries.get(first..after).filter(|it| !it.is_empty()) else {
                continue;
            };
            // The writer's timeline is always completed, because only its log has the times.
            if self.link.writer_of(end.timeline).is_none() && self.is_archived(newest)? {
                return Ok(None);
            }
            if !may_upload || self.may_have_erased_keys(entries)? {
                return Ok(Some(Backlog::after(end, &[])));
            }
            let is_assumed = !self.archive.can_decrypt() && run.continues_until(end) != Some(until);
            return Ok(Some(Backlog { is_assumed, ..Backlog::after(end, entries) }));
        }
        Ok(None)
    }

    /// The last revision of `run` that is known to continue `end`.
    fn continues_until(&self, run: &JournalView, end: &LogEnd) -> Result<Option<Revision>, Error> {
        let Some((first, last)) = run.entries.first().zip(run.entries.last()) else {
            return Ok(None);
        };
        if let Some(until) = run.continues_until(end).filter(|until| *until > end.last) {
            return Ok(Some(until));
        }
        let has_observed = first.received_at(first.first).and_then(|since| {
            let watched = since.map(|since| WatchedPeriod {
                cluster: last.source.cluster,
                revision: first.first,
                since,
                until: last.state_at,
            });
            self.archive.has_observed_end(&run.clone().with_watched(watched), end)
        });
        let has_observed = match has_observed {
            Err(Error::Journal { .. }) => false,
            result => result?,
        };
        // A timeline that a rollback started can end in the past of an earlier journal.
        let may_be_own = self.link.names(end.timeline) || !run.had_passed(end.last, end.time());
        let is_continued = (has_observed || may_be_own)
            && self.comparison(run).is_same_at(end.last)?.unwrap_or(has_observed);
        let limit = self.link.writer_of(end.timeline).and_then(|link| link.until);
        Ok(is_continued.then_some(limit.unwrap_or(Revision::MAX)))
    }

    /// The entries that differ from a timeline. They start a child only if they were received after
    /// its end, because the cluster has then returned to the past.
    fn branch(&self, newest: &JournalEntry, kind: BranchKind) -> Result<Option<Backlog>, Error> {
        let may_branch = |end: &LogEnd, received: Option<Moment>| {
            kind == BranchKind::Detached
                || self.link.timeline().is_some() && received > Some(end.time())
        };
        for end in self.ends.iter().filter(|end| may_branch(end, Some(newest.state_at))) {
            let last = end.last.min(newest.last);
            let run = self.run_with(end.timeline, last);
            let comparison = self.comparison(&run);
            let Some(difference) = comparison.first_difference(last)? else { continue };
            if !may_branch(end, run.received_at(difference)?) {
                continue;
            }
            if self.is_archived(newest)? {
                return Ok(None);
            }
            let Some(branch) = comparison.branch_before(difference, kind)? else { continue };
            let (timeline, archived) = branch.end();
            let limit = self.link.writer_of(end.timeline).and_then(|link| link.until);
            let is_next = |entry: &&JournalEntry| {
                archived < entry.last && limit.is_none_or(|limit| entry.last <= limit)
            };
            let deliverable = run.entries.iter().filter(is_next).cloned().collect();
            return Ok(Some(Backlog {
                timeline,
                archived,
                deliverable,
                branch: Some(branch),
                is_assumed: false,
            }));
        }
        Ok(None)
    }
}
