//! Applies the history records and the members' evidence to the histories of an archive.
//!
//! They only remove histories from consideration. The inference in `resolve.rs` chooses among
//! those that remain, so it still decides for archives and periods without records.

use super::candidates::{Candidate, Candidates};
use super::catalog::{Catalog, ClusterSpan};
use super::evidence::MemberEvidence;
use super::view::END_OF_TIME;
use crate::catalog::history_record::{GivenUp, HistoryEvent, HistoryRecord};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use rekindle_etcd::{ClusterId, Revision};
use std::collections::{BTreeMap, BTreeSet};

/// What is known about each history of an archive.
#[derive(Debug)]
pub(super) struct Standing {
    /// The histories in the order in which they started.
    pub histories: Vec<Candidate>,
    /// The records that still hold, oldest first.
    pub records: Vec<HistoryRecord>,
    /// The cluster that the surveyed members continue, and its history if it has backups.
    pub continued: Option<(ClusterId, Option<TimelineId>)>,
    /// A history that the members have, although another one may have replaced it.
    pub on_members: Option<TimelineId>,
    /// The histories that began on an empty or reverted disk, and that no recovery has chosen.
    pub started_over: BTreeSet<TimelineId>,
    /// The histories that seem to have run beside a restored cluster, because an empty start has
    /// continued their timeline.
    pub spliced: BTreeSet<TimelineId>,
    /// The clusters that an offline restore created before the backups of their source had ended, and
    /// that are not known to be on other hosts.
    pub early_restores: BTreeSet<ClusterId>,
    /// The time of the query.
    pub now: Moment,
}

impl GivenUp {
    fn concerns(&self, record: &HistoryRecord, history: &Candidate) -> bool {
        self.cluster == history.span.cluster
            && match self.timeline {
                Some(timeline) => history.timelines.contains(&timeline),
                None => history.span.first_seen <= record.time,
            }
    }
}

impl HistoryRecord {
    fn entries_for<'a>(&'a self, history: &'a Candidate) -> impl Iterator<Item = &'a GivenUp> {
        self.given_up.iter().filter(|entry| entry.concerns(self, history))
    }

    pub(super) fn gives_up(&self, history: &Candidate) -> bool {
        self.entries_for(history).next().is_some()
    }

    /// Whether a history that this record gave up has run again. Its last writes may reach the
    /// archive after the record, but are dated before it. If the clocks are evidently wrong, a
    /// later election shows that the history has run again.
    pub(super) fn is_contradicted_by(&self, history: &Candidate, now: Moment) -> bool {
        let entries = || self.entries_for(history);
        let Some(last_seen) = entries().map(|entry| entry.last_seen).max() else { return false };
        let has_restarted = |entry: &GivenUp| {
            let is_clock_wrong = self.time > now || history.span.last_active <= entry.last_seen;
            entry.timeline.is_some() && is_clock_wrong && (1..history.term).contains(&entry.term)
        };
        history.span.last_active > last_seen.max(self.time) || entries().any(has_restarted)
    }

    /// The history in whose favour this record has given up the others.
    pub(super) fn successor<'a>(&self, histories: &'a [Candidate]) -> Option<&'a Candidate> {
        if self.event == HistoryEvent::Rollback {
            let resumed = self.continues_from?.timeline;
            return histories.iter().find(|history| history.timelines.contains(&resumed));
        }
        histories.iter().rfind(|history| history.span.cluster == self.cluster)
    }

    /// Whether a history stays given up even if it runs again. That needs an alternative: backups of
    /// another cluster, which a wrong clock has not dated before all of this cluster's.
    pub(super) fn binds(&self, history: &Candidate, histories: &[Candidate]) -> bool {
        self.successor(histories).is_some_and(|successor| {
            let first = histories.iter().find(|own| own.span.cluster == history.span.cluster);
            successor.span.cluster != history.span.cluster
                && first.is_some_and(|first| first.span.first_seen <= successor.span.last_active)
        })
    }

    /// The time of the last backup that this record gave up.
    pub(super) fn end_of_given_up(&self) -> Moment {
        let archived = self.given_up.iter().filter(|entry| entry.timeline.is_some());
        archived.map(|entry| entry.last_seen).max().unwrap_or_default()
    }

    /// Removes the entries that give up a history.
    fn release(&mut self, history: &Candidate) {
        let others = self.given_up.iter().filter(|entry| !entry.concerns(self, history));
        self.given_up = others.copied().collect();
    }

    /// Applies the later ones of `records`. A history is no longer given up if one has kept it, or has
    /// created its cluster again. Otherwise the histories that began on its data are given up too.
    fn update(&mut self, candidates: &Candidates<'_>, records: &[Self]) {
        let time = self.time;
        let later = |history: &Candidate| {
            let cluster = history.span.cluster;
            records.iter().filter(move |record| {
                record.time > time
                    && record.cluster == cluster
                    && record.event != HistoryEvent::Rollback
            })
        };
        for history in &candidates.all {
            let has_run = self.is_contradicted_by(history, candidates.now);
            if later(history).any(|record| record.keeps(history) || has_run) {
                self.release(history);
            }
            let Some(entry) = self.entries_for(history).find(|it| !it.is_discarded).copied() else {
                continue;
            };
            let is_revival = |other: &&Candidate| {
                other.span.first_seen > time
                    && later(other).next().is_none()
                    && self.binds(history, &candidates.all)
                    && !self.gives_up(other)
                    && candidates.revives(other, history)
            };
            let revivals = candidates.of_cluster(history.span.cluster).filter(is_revival);
            let entries: Vec<_> =
                revivals.map(|other| GivenUp { timeline: Some(other.id), ..entry }).collect();
            self.given_up.extend(entries);
        }
    }

    /// Whether this recovery has continued a history that an `earlier` record gave up, and has found
    /// the successor already discarded.
    fn overrules(&self, earlier: &Self, history: &Candidate, histories: &[Candidate]) -> bool {
        self.event == HistoryEvent::Restore
            && self.time > earlier.time
            && self.continues(history)
            && earlier.successor(histories).is_some_and(|successor| !self.gives_up(successor))
    }

    fn continues(&self, history: &Candidate) -> bool {
        self.continues_from.is_some_and(|point| history.timelines.contains(&point.timeline))
    }

    /// Whether this record has kept a history, with whatever it lacks.
    fn keeps(&self, history: &Candidate) -> bool {
        self.event == HistoryEvent::Start && self.continues(history)
    }

    /// Whether the event created the cluster that the record names.
    pub(super) fn is_restore(&self) -> bool {
        matches!(self.event, HistoryEvent::Restore | HistoryEvent::Origin | HistoryEvent::Copy)
    }
}

impl Standing {
    /// `None` if nothing is known beyond what the backups show.
    pub(super) fn read(catalog: &Catalog<'_>, now: Moment) -> Result<Option<Self>, Error> {
        if catalog.records()?.valid.is_empty()
            && (catalog.evidence().is_empty() || !catalog.may_have_several_histories()?)
        {
            return Ok(None);
        }
        let candidates = Candidates::of_histories(catalog, now)?;
        let mut standing = Self::of_records(&candidates, &catalog.records()?.valid);
        let has_started_over = |history: &&Candidate| {
            !standing.is_chosen(history)
                && candidates.has_started_over(history, |other| !standing.is_aside(other))
        };
        standing.started_over =
            candidates.all.iter().filter(has_started_over).map(|history| history.id).collect();
        let is_spliced = |history: &&Candidate| {
            candidates.all.iter().any(|it| it.is_restored && it.span.runs_beside(&history.span))
                && candidates.is_spliced(history)
        };
        standing.spliced = candidates.all.iter().filter(is_spliced).map(|it| it.id).collect();
        let is_early = |record: &&HistoryRecord| standing.is_early_restore(&candidates, record);
        standing.early_restores =
            standing.records.iter().filter(is_early).map(|record| record.cluster).collect();
        standing.continued = standing.find_continued(&candidates, catalog.evidence());
        if let Some(history) = standing.continued_history().cloned() {
            let is_binding = |record: &HistoryRecord| {
                record.entries_for(&history).any(|entry| !entry.is_discarded)
                    && record.binds(&history, &candidates.all)
            };
            if standing.records.iter().any(is_binding) {
                standing.continued = None;
                standing.on_members = Some(history.id);
            } else {
                standing.records.retain(|record| !record.gives_up(&history));
            }
        }
        Ok(Some(standing))
    }

    pub(super) fn of_records(candidates: &Candidates<'_>, records: &[HistoryRecord]) -> Self {
        let now = candidates.now;
        let histories = candidates.all.clone();
        let mut valid = records.to_vec();
        for record in valid.iter_mut().filter(|record| record.event != HistoryEvent::Rollback) {
            // Another empty start may continue the timeline of the last one. That says nothing
            // about the other histories that the record gave up.
            for history in &histories {
                let is_empty = record.entries_for(history).any(|entry| entry.is_discarded);
                if is_empty && record.is_contradicted_by(history, now) {
                    record.release(history);
                }
            }
        }
        valid.retain(|record| {
            let mut members = candidates.catalog.evidence().iter();
            let is_running = record.event == HistoryEvent::Restore
                && members.any(|member| member.cluster() == record.cluster);
            let mut returned = histories.iter().filter(|it| record.is_contradicted_by(it, now));
            is_running
                || returned.all(|history| {
                    record.binds(history, &histories)
                        && !records.iter().any(|it| it.overrules(record, history, &histories))
                })
        });
        for record in &mut valid {
            record.update(candidates, records);
        }
        let rollbacks = valid.iter().filter(|record| record.event == HistoryEvent::Rollback);
        let rolled_back: BTreeMap<_, _> = rollbacks.map(|it| (it.cluster, it.time)).collect();
        valid.retain(|record| {
            record.event != HistoryEvent::Restore
                || rolled_back.get(&record.cluster).is_none_or(|time| *time < record.time)
        });
        Self {
            histories,
            records: valid,
            continued: None,
            on_members: None,
            started_over: BTreeSet::new(),
            spliced: BTreeSet::new(),
            early_restores: BTreeSet::new(),
            now,
        }
    }

    fn is_early_restore(&self, candidates: &Candidates<'_>, record: &HistoryRecord) -> bool {
        let source = record.continues_from.and_then(|point| self.history_with(point.timeline));
        let pair = source.zip(candidates.of_cluster(record.cluster).next());
        pair.is_some_and(|(source, own)| {
            record.event == HistoryEvent::Origin
                && own.span.first_seen < source.span.last_seen
                && !self.spliced.contains(&source.id)
                && !self.is_kept(own)
                && candidates.share_hosts(source, own) != Some(false)
        })
    }

    /// The one cluster that the members continue, if they agree on one.
    fn find_continued(
        &self,
        candidates: &Candidates<'_>,
        members: &[MemberEvidence],
    ) -> Option<(ClusterId, Option<TimelineId>)> {
        let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for member in members {
            let history = candidates.history_of(member).map(|history| history.id);
            found.entry((member.cluster(), history)).or_default().push(member);
        }
        found.retain(|(cluster, id), members| match id.and_then(|id| self.history_with(id)) {
            Some(history) => {
                !self.started_over.contains(&history.id)
                    && !candidates.is_spliced(history)
                    && self
                        .term_when_replaced(history)
                        .is_none_or(|term| candidates.has_outlived(history, term, members))
            }
            None => self.origin_at(END_OF_TIME).is_some_and(|(new, _)| new == *cluster),
        });
        found.keys().next().copied().filter(|_| found.len() == 1)
    }

    /// The raft term that a history had reached when another took its place, if one has.
    fn term_when_replaced(&self, history: &Candidate) -> Option<u64> {
        let is_successor = |other: &Candidate| {
            other.is_restored
                && other.span.first_seen > history.span.last_seen
                && !self.is_aside(other)
        };
        let recorded = self.records.iter().flat_map(|record| record.entries_for(history));
        let is_succeeded = !self.is_copy(history) && self.histories.iter().any(is_successor);
        let term = recorded.map(|entry| entry.term).max().or(is_succeeded.then_some(0));
        term.map(|term| term.max(history.term))
    }

    pub(super) fn history_with(&self, timeline: TimelineId) -> Option<&Candidate> {
        self.histories.iter().find(|history| history.timelines.contains(&timeline))
    }

    /// The history that the surveyed members continue.
    pub(super) fn continued_history(&self) -> Option<&Candidate> {
        self.history_with(self.continued?.1?)
    }

    pub(super) fn is_copied_cluster(&self, cluster: ClusterId) -> bool {
        self.records.iter().any(|it| it.event == HistoryEvent::Copy && it.cluster == cluster)
    }

    pub(super) fn is_copy(&self, history: &Candidate) -> bool {
        self.is_copied_cluster(history.span.cluster)
    }

    /// The newest history of a cluster, if that is a copy or has returned after it was given up.
    pub(super) fn outsider_with_id(&self, cluster: ClusterId) -> Option<&Candidate> {
        let newest = self.histories.iter().rfind(|history| history.span.cluster == cluster);
        newest.filter(|history| self.is_copy(history) || self.has_returned(history))
    }

    pub(super) fn is_given_up(&self, history: &Candidate) -> bool {
        self.records.iter().any(|record| record.gives_up(history))
    }

    fn is_discarded(&self, history: &Candidate) -> bool {
        let mut entries = self.records.iter().flat_map(|record| record.entries_for(history));
        entries.any(|entry| entry.is_discarded) && !self.is_ancestor(history)
    }

    /// Whether a restore has continued a history, which makes it part of the real one.
    fn is_ancestor(&self, history: &Candidate) -> bool {
        self.records.iter().any(|it| it.event == HistoryEvent::Restore && it.continues(history))
    }

    /// Whether an administrator has chosen to continue from a history.
    fn is_chosen(&self, history: &Candidate) -> bool {
        let is_choice = |record: &&HistoryRecord| {
            !matches!(record.event, HistoryEvent::Rollback | HistoryEvent::Copy)
        };
        self.records.iter().filter(is_choice).any(|record| record.continues(history))
    }

    /// Whether an administrator has chosen to keep a history, with whatever it lacks.
    pub(super) fn is_kept(&self, history: &Candidate) -> bool {
        self.records.iter().any(|record| record.keeps(history))
    }

    /// Whether a history began on an empty or reverted disk of its cluster, and nobody has chosen it.
    /// It may since have outgrown the history whose data it lacks.
    pub(super) fn has_lost_data(&self, candidates: &Candidates<'_>, history: &Candidate) -> bool {
        let is_rival = |other: &Candidate| {
            other.span.cluster == history.span.cluster
                && other.span.last_revision > Revision::FIRST
                && !self.is_aside(other)
        };
        !self.is_chosen(history) && candidates.has_started_over(history, is_rival)
    }

    /// Whether a record has created or chosen a history.
    pub(super) fn is_recorded(&self, history: &Candidate) -> bool {
        self.records.iter().any(|it| it.cluster == history.span.cluster) || self.is_chosen(history)
    }

    /// Whether a history began in a way that neither the records nor the members explain: with an
    /// empty start, or with a restore whose record is missing.
    pub(super) fn is_unexplained(&self, history: &Candidate) -> bool {
        let lacks_record = history.is_restored
            && self.records.first().is_some_and(|first| first.time < history.span.first_seen)
            && !self.is_recorded(history);
        (lacks_record || self.started_over.contains(&history.id))
            && self.continued_history() != Some(history)
    }

    /// Whether a history was never the real one.
    pub(super) fn is_aside(&self, history: &Candidate) -> bool {
        self.is_copy(history) || self.is_discarded(history)
    }

    /// The periods of the histories of all other clusters.
    pub(super) fn spans_except(&self, cluster: ClusterId) -> Vec<ClusterSpan> {
        self.histories.iter().map(|it| it.span).filter(|span| span.cluster != cluster).collect()
    }

    /// The discarded history that ran at a time.
    pub(super) fn discarded_at(&self, time: Moment) -> Option<&Candidate> {
        let ran = |it: &&Candidate| (it.span.first_seen..=it.span.last_seen).contains(&time);
        self.histories.iter().filter(ran).find(|history| self.is_discarded(history))
    }
}
