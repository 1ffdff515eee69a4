//! Finds the histories that ran in several periods, because they returned after another cluster had
//! taken their place.
//!
//! From its first to its last backup, such a history seems to be the cluster that never stopped. It
//! may be an excluded host or an old data directory, or a rollback that left no record. The backups
//! cannot tell which, so it is never recommended.

use super::candidates::{Candidate, Candidates, PROBABLY_STOPPED_AFTER_MS};
use super::resolve::RETIRED_AFTER_MS;
use super::selector::Position;
use super::standing::Standing;
use super::view::{END_OF_TIME, time_of};
use crate::catalog::history_record::HistoryRecord;
use crate::format::header::Moment;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::Revision;

/// The largest assumed difference between the clocks of two hosts, in milliseconds.
const CLOCK_TOLERANCE_MS: i64 = 60_000;

/// A later period of a history that had been replaced.
pub(super) struct Return<'a> {
    /// The history that had taken its place.
    pub successor: &'a Candidate,
    /// Whether a record, the peer URLs or the periods rule out that `successor` is only a copy.
    pub is_certain: bool,
    /// Whether the archive has backups from the later period.
    pub is_backed_up: bool,
    /// Whether `successor` can be recommended, because no rollback to useful data explains the return.
    pub favours_successor: bool,
}

impl Standing {
    /// The last record that had given up a history at a time.
    fn record_against(&self, history: &Candidate, time: Moment) -> Option<&HistoryRecord> {
        self.records.iter().rfind(|it| it.gives_up(history) && self.is_in_effect(it, time))
    }

    /// Whether a history has backups from after the last record that gave it up.
    pub(super) fn has_returned(&self, history: &Candidate) -> bool {
        let record = self.record_against(history, END_OF_TIME);
        record.is_some_and(|record| record.is_contradicted_by(history, self.now))
    }

    /// The history that a record has given up, but that may have been running at a position. The
    /// members of another history settle that. With wrong dates, the backups alone resolve a time.
    pub(super) fn contested(&self, at: Position) -> Option<&Candidate> {
        let time = time_of(at);
        let is_settled = self.continued_history().is_some_and(|it| it.span.first_seen <= time);
        if is_settled || time < END_OF_TIME && self.has_wrong_dates(at) {
            return None;
        }
        self.histories.iter().rfind(|history| {
            let Some(record) = self.record_against(history, time) else { return false };
            let has_run = record.is_contradicted_by(history, self.now)
                && history.span.first_seen <= time
                && !self.is_start_of_other_time(history, at)
                && !self.has_stopped_again(history, record, time);
            record.binds(history, &self.histories)
                && (has_run || time == END_OF_TIME && self.on_members == Some(history.id))
        })
    }

    /// Whether a history that ran after `record` had ended by `time`: another restore has followed
    /// it, or only other clusters have been backed up for a while.
    fn has_stopped_again(&self, history: &Candidate, record: &HistoryRecord, time: Moment) -> bool {
        let end = history.span.last_active;
        let has_followed = |other: &Candidate| {
            let silence_ms = other.span.last_seen.min(time).0.saturating_sub(end.0);
            other.span.first_seen <= time
                && !self.is_aside(other)
                && (other.is_restored && other.span.first_seen > end
                    || silence_ms > PROBABLY_STOPPED_AFTER_MS)
        };
        // If only its raft term shows that it ran again, its dates are wrong.
        end > record.time.max(record.end_of_given_up()) && self.histories.iter().any(has_followed)
    }

    /// The last restored history that had followed `history` by a time, or else `history` itself.
    fn last_restore_after<'a>(&'a self, history: &'a Candidate, time: Moment) -> &'a Candidate {
        let has_followed = |other: &&Candidate| {
            other.is_restored
                && (history.span.last_active..=time).contains(&other.span.first_seen)
                && !self.is_aside(other)
                && self.record_against(other, time).is_none()
        };
        self.histories.iter().rfind(has_followed).unwrap_or(history)
    }

    /// The returns of a history after the clusters that had replaced it by `time`, oldest first.
    pub(super) fn returns<'a>(
        &'a self,
        candidates: &Candidates<'_>,
        history: &Candidate,
        time: Moment,
    ) -> Vec<Return<'a>> {
        let is_on_members = self.on_members == Some(history.id);
        let describe = |successor: &'a Candidate, since: Moment, is_certain, is_backed_up: bool| {
            let is_running = |member: &_| candidates.history_of(member) == Some(successor);
            let has_stayed = candidates.resumed_after(history, since).is_some_and(|resumed| {
                let overlap_ms = successor.span.last_seen.0.saturating_sub(resumed.0);
                time < resumed || overlap_ms > CLOCK_TOLERANCE_MS
            });
            let favours_successor = is_certain
                && (!is_backed_up
                    || has_stayed
                    || candidates.catalog.evidence().iter().any(is_running)
                    || self.has_lost_data(candidates, history)
                    || candidates.is_spliced(history));
            Return { successor, is_certain, is_backed_up, favours_successor }
        };
        if let Some(record) = self.record_against(history, time) {
            let is_backed_up = record.is_contradicted_by(history, self.now);
            let successor = record.successor(&self.histories).filter(|successor| {
                successor.span.cluster != history.span.cluster && (is_backed_up || is_on_members)
            });
            let since = record.time.max(record.end_of_given_up());
            let newest = successor.map(|successor| self.last_restore_after(successor, time));
            return Vec::from_iter(newest.map(|it| describe(it, since, true, is_backed_up)));
        }
        let unrecorded = |other: &'a Candidate| {
            let is_backed_up = history.span.last_active > other.span.first_seen;
            let is_possible = (is_backed_up || is_on_members)
                && other.span.first_seen <= time
                && !other.span.is_silent(time.min(self.now), RETIRED_AFTER_MS)
                && !self.is_aside(history)
                && !self.is_aside(other)
                && self.record_against(other, time).is_none();
            let is_certain = is_possible.then(|| candidates.has_interrupted(other, history))??;
            Some(describe(other, other.span.first_seen, is_certain, is_backed_up))
        };
        self.histories.iter().filter_map(unrecorded).collect()
    }

    /// The history to recommend in place of `history`. `None` if only the user can choose.
    pub(super) fn instead_of<'a>(
        &'a self,
        candidates: &Candidates<'_>,
        history: &'a Candidate,
        at: Position,
    ) -> Option<&'a Candidate> {
        match self.returns(candidates, history, time_of(at)).pop() {
            Some(last) => last.favours_successor.then_some(last.successor),
            None => Some(history),
        }
    }
}

impl Candidates<'_> {
    /// Whether a history began on the data of an `earlier` one of its cluster, without a restore.
    /// A returning member that lacks the last archived writes starts such a history.
    pub(super) fn revives(&self, history: &Candidate, earlier: &Candidate) -> bool {
        history.span.cluster == earlier.span.cluster
            && history.span.first_seen > earlier.span.first_seen
            && !history.is_restored
            && earlier.span.last_revision > Revision::FIRST
            && !self.lacks_data_of(history, earlier)
    }

    fn first_base_after(&self, history: &Candidate, time: Moment) -> Option<&BaseEntry> {
        self.bases_of(history).iter().copied().find(|base| base.time() > time)
    }

    /// When a history was first known to run after a time.
    fn resumed_after(&self, history: &Candidate, time: Moment) -> Option<Moment> {
        let logged = Some(history.span.last_active).filter(|end| *end > time);
        self.first_base_after(history, time).map(BaseEntry::time).or(logged)
    }

    /// Whether `other` has certainly taken the place of `history` without a record. `None` if it has
    /// not: it ran on other hosts, it started empty, or `history` did not restart around its start.
    fn has_interrupted(&self, other: &Candidate, history: &Candidate) -> Option<bool> {
        let began = other.span.first_seen;
        let mut own = self.of_cluster(history.span.cluster);
        let before = own.find(|own| {
            other.span.cluster != own.span.cluster
                && own.span.first_seen < began
                && (*own == history || self.revives(history, own))
        })?;
        let term = |base: &BaseEntry| base.header.facts.term.0;
        let last = self.bases_of(before).iter().rfind(|base| base.time() <= began);
        let next = self.first_base_after(history, began);
        // A restart causes an election.
        let has_restarted = before != history
            || last.is_none_or(|last| {
                !last.header.facts.term.is_known() || term(last) < next.map_or(history.term, term)
            })
            || other.is_restored && self.is_spliced(history);
        let has_data = || {
            let is_new = self.of_cluster(other.span.cluster).next() == Some(other);
            other.is_restored || is_new && !self.lacks_data_of(other, before)
        };
        if history.span.last_active > began && !has_restarted || !has_data() {
            return None;
        }
        match self.share_hosts(before, other) {
            Some(is_shared) => is_shared.then_some(true),
            None => {
                let has_paused = next.is_some_and(|next| next.time() > other.span.last_active);
                Some(other.is_restored && has_paused)
            }
        }
    }
}
