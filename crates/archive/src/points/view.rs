//! Selects the histories that a position may mean, from their [`Standing`].

use super::candidates::Candidate;
use super::catalog::ClusterSpan;
use super::selector::Position;
use super::standing::Standing;
use crate::catalog::history_record::{HistoryEvent, HistoryPoint, HistoryRecord};
use crate::format::TimelineId;
use crate::format::header::Moment;
use rekindle_etcd::ClusterId;
use std::collections::BTreeSet;

/// The time that `latest` stands for.
pub(super) const END_OF_TIME: Moment = Moment(i64::MAX);

pub(super) fn time_of(at: Position) -> Moment {
    match at {
        Position::Latest | Position::Base => END_OF_TIME,
        Position::Time(time) => time,
        Position::Revision(_) => Moment(i64::MIN),
    }
}

/// The histories that a position may mean.
#[derive(Debug)]
pub(super) struct View {
    pub timelines: BTreeSet<TimelineId>,
    /// A restored cluster that had no backup yet, and the point that it was restored from. That
    /// point is its last known state.
    pub restored: Option<(ClusterId, HistoryPoint)>,
}

impl Standing {
    /// When the cluster that a record has created was first backed up.
    fn first_backup(&self, record: &HistoryRecord) -> Option<Moment> {
        let own = self.histories.iter().filter(|it| it.span.cluster == record.cluster);
        own.map(|history| history.span.first_seen).min()
    }

    /// Whether a record's decision had taken effect at a time.
    pub(super) fn is_in_effect(&self, record: &HistoryRecord, time: Moment) -> bool {
        let first_backup = self.first_backup(record).filter(|_| record.is_restore());
        // A time before the end of what the record gave up is from a wrong clock.
        let end = record.end_of_given_up();
        let mut dates = first_backup.into_iter().chain([record.time, END_OF_TIME]);
        dates.any(|date| (end..=time).contains(&date))
    }

    /// The cluster that the last recovery before `time` created, and the point that it was restored
    /// from, if it had no backup by then.
    pub(super) fn origin_at(&self, time: Moment) -> Option<(ClusterId, HistoryPoint)> {
        let is_successor =
            |it: &&HistoryRecord| matches!(it.event, HistoryEvent::Restore | HistoryEvent::Origin);
        let restores = self.records.iter().filter(is_successor);
        let mut restores = restores.filter(|record| self.is_in_effect(record, time));
        // A recovery gives up all earlier ones, whatever their dates.
        let all = restores.clone();
        let last = restores.rfind(|record| {
            let own = self.histories.iter().rfind(|it| it.span.cluster == record.cluster);
            own.is_none_or(|own| !all.clone().any(|other| other.gives_up(own)))
        });
        let last = last.filter(|record| record.event == HistoryEvent::Restore)?;
        let is_later = |history: &Candidate| {
            let cluster = history.span.cluster;
            self.records.iter().any(|it| it.event == HistoryEvent::Restore && it.cluster == cluster)
                && history.span.first_seen <= time
                && !last.gives_up(history)
        };
        if self.histories.iter().any(is_later) {
            return None;
        }
        let point = last.continues_from.filter(|it| self.history_with(it.timeline).is_some())?;
        self.first_backup(last).is_none_or(|first| first > time).then_some((last.cluster, point))
    }

    /// Whether a history had been replaced at a time by one that the archive can restore.
    fn is_replaced(&self, history: &Candidate, time: Moment) -> bool {
        let replaces = |record: &HistoryRecord| {
            let is_restorable = self.first_backup(record).is_some_and(|first| first <= time)
                || self.origin_at(time).is_some_and(|(cluster, _)| cluster == record.cluster);
            record.gives_up(history) && self.is_in_effect(record, time) && is_restorable
        };
        history.span.last_seen < time && self.records.iter().any(replaces)
    }

    /// The timelines of the restores that interrupted a restored cluster, and that were rolled back
    /// before a position.
    pub(super) fn interruptions_of(&self, history: &Candidate, at: Position) -> Vec<TimelineId> {
        let rollbacks = self.records.iter().filter(|it| it.event == HistoryEvent::Rollback);
        let has_interrupted = |other: &&Candidate| {
            history.is_restored
                && history.span.first_seen < other.span.first_seen
                && other.span.last_seen < history.span.last_seen.min(time_of(at))
                && self.is_aside(other)
                && rollbacks.clone().any(|record| record.gives_up(other))
        };
        self.histories.iter().filter(has_interrupted).flat_map(|it| it.timelines.clone()).collect()
    }

    /// Whether a history started over, and a position is before that or after the next restore.
    /// A restore without a record does not count, because it may have created a copy.
    pub(super) fn is_start_of_other_time(&self, history: &Candidate, at: Position) -> bool {
        let ClusterSpan { first_seen, last_seen, .. } = history.span;
        let period = match at {
            Position::Time(time) => first_seen..=time,
            Position::Latest | Position::Base => last_seen..=END_OF_TIME,
            Position::Revision(_) => return false,
        };
        let has_followed = |other: &Candidate| {
            other.is_restored
                && period.contains(&other.span.first_seen)
                && self.is_recorded(other)
                && !self.is_aside(other)
        };
        [&self.started_over, &self.spliced].iter().any(|ids| ids.contains(&history.id))
            && (period.is_empty() || self.histories.iter().any(has_followed))
    }

    /// Whether the dates of a restored cluster and of its predecessor conflict, and it may still have
    /// been the real one at a position. For `latest`, the record of a recovery needs no dates.
    pub(super) fn has_wrong_dates(&self, at: Position) -> bool {
        let time = time_of(at);
        let is_misdated = |record: &&HistoryRecord| {
            let Some(first) = self.first_backup(record) else { return false };
            let has_future_backups = |history: &Candidate| {
                history.span.last_active > self.now && record.is_contradicted_by(history, self.now)
            };
            match record.event {
                HistoryEvent::Restore if time < END_OF_TIME => {
                    first.min(record.time) <= record.end_of_given_up()
                        || self.histories.iter().any(has_future_backups)
                }
                HistoryEvent::Origin => self.early_restores.contains(&record.cluster),
                _ => false,
            }
        };
        self.records.iter().filter(is_misdated).any(|record| {
            let mut own = self.histories.iter().filter(|it| it.span.cluster == record.cluster);
            !own.all(|history| self.is_replaced(history, time))
        })
    }

    /// Whether the history of a timeline may only seem to be the one that `latest` means, because a
    /// wrong clock has dated a restored cluster before its predecessor.
    pub(super) fn is_last_by_wrong_dates(&self, timeline: TimelineId, at: Position) -> bool {
        let history = self.history_with(timeline).filter(|_| at == Position::Latest);
        let Some(history) = history else { return false };
        if self.started_over.contains(&history.id) {
            return self.has_wrong_dates(Position::Time(self.now));
        }
        let is_misdated = |record: &HistoryRecord| {
            let source = self.history_with(record.continues_from?.timeline)?;
            let own = self.histories.iter().find(|it| it.span.cluster == record.cluster)?;
            let is_predecessor = history == source
                || self
                    .records
                    .iter()
                    .any(|other| other.cluster == history.span.cluster && other.gives_up(source));
            let is_rival = own != history && is_predecessor && !self.is_given_up(own);
            Some(is_rival && own.span.first_seen < source.span.first_seen)
        };
        let mut origins = self.records.iter().filter(|it| it.event == HistoryEvent::Origin);
        self.continued.is_none()
            && !self.is_kept(history)
            && origins.any(|record| is_misdated(record) == Some(true))
    }

    /// The histories that a position may mean. A revision may mean any that was once the real one.
    pub(super) fn view(&self, at: Position) -> View {
        let time = time_of(at);
        let continued = self.continued_history();
        let restored = self.origin_at(time);
        let restored = restored.filter(|_| continued.is_none_or(|it| time < it.span.first_seen));
        let source = restored.and_then(|(_, point)| self.history_with(point.timeline));
        let current = continued.or(source.filter(|_| self.continued.is_some()));
        let is_meant = |history: &&Candidate| {
            let is_rival = current.is_some_and(|current| {
                current.span.first_seen <= time || current.span.first_seen <= history.span.last_seen
            });
            [current, source].contains(&Some(history))
                || !(is_rival
                    || self.is_start_of_other_time(history, at)
                    || self.is_aside(history)
                    || self.is_replaced(history, time))
        };
        let meant = self.histories.iter().filter(is_meant);
        View { timelines: meant.flat_map(|it| it.timelines.iter().copied()).collect(), restored }
    }
}
