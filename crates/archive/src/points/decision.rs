//! Turns the decision of a recovery into a history record.

use super::candidates::{Candidate, Candidates};
use super::catalog::Catalog;
use super::evidence::MemberEvidence;
use super::lineage::unrecorded_bump;
use super::resolve::RETIRED_AFTER_MS;
use super::standing::Standing;
use super::view::END_OF_TIME;
use crate::catalog::history_record::{GivenUp, HistoryEvent, HistoryPoint, HistoryRecord};
use crate::error::Error;
use crate::format::header::Moment;
use rekindle_etcd::{ClusterId, Revision};
use std::collections::BTreeMap;

/// What a recovery has done.
#[derive(Clone, Debug)]
pub struct Decision {
    /// What happened.
    pub event: HistoryEvent,
    /// The ID of the recovery.
    pub operation: String,
    /// The cluster that was created, kept or rolled back. For a rollback, `None` means the one
    /// that the operation's earlier record names.
    pub cluster: Option<ClusterId>,
    /// The data from which the real history continues, unless that is a plain snapshot.
    pub source: Option<DecisionSource>,
    /// The data that the members had, and that was moved aside.
    pub replaced: Vec<MemberEvidence>,
}

impl Decision {
    /// A decision without a source and without replaced data.
    pub fn new(event: HistoryEvent, operation: &str, cluster: Option<ClusterId>) -> Self {
        Self { event, operation: operation.to_owned(), cluster, source: None, replaced: Vec::new() }
    }

    /// Whether the user has chosen the cluster's current data over its earlier histories.
    fn keeps_data(&self) -> bool {
        self.event == HistoryEvent::Start && self.replaced.is_empty()
    }
}

/// The data from which a history continues.
#[derive(Clone, Debug)]
pub enum DecisionSource {
    /// A restore point.
    Point(HistoryPoint),
    /// The data of a member.
    Member(MemberEvidence),
}

/// Stores the record of a decision, unless the archive has it already or it concerns no backup.
///
/// # Errors
/// The archive cannot be read or written, or requires a signing key.
pub fn record_decision(
    catalog: &Catalog<'_>,
    decision: &Decision,
    now: Moment,
) -> Result<(), Error> {
    let earlier = &catalog.records()?.valid;
    let last = earlier.iter().rfind(|record| record.operation == decision.operation);
    let Some(cluster) = decision.cluster.or(last.map(|record| record.cluster)) else {
        return Ok(());
    };
    let is_repeated =
        last.is_some_and(|last| (last.event, last.cluster) == (decision.event, cluster));
    // The same data may be kept again, in place of a cluster that has run since.
    if is_repeated && !decision.keeps_data() || catalog.bases().is_empty() {
        return Ok(());
    }
    let candidates = Candidates::of_histories(catalog, now)?;
    let mut standing = Standing::of_records(&candidates, earlier);
    let source = decision.source.as_ref().and_then(|source| match source {
        DecisionSource::Point(point) => Some((candidates.with_timeline(point.timeline)?, *point)),
        DecisionSource::Member(member) => {
            let history = candidates.history_of(member)?;
            let revision = Revision::new(member.revision)?;
            Some((history, HistoryPoint { timeline: history.id, revision }))
        }
    });
    let history = source.map(|(history, _)| history);
    let kept = history.filter(|_| decision.event == HistoryEvent::Start);
    standing.on_members = kept.map(|history| history.id);
    let plan = RecordPlan { candidates: &candidates, standing: &standing, decision, history, now };
    let event = if plan.recovers_copy() { HistoryEvent::Copy } else { decision.event };
    let given_up = match event {
        HistoryEvent::Restore => plan.replaced_by(cluster),
        HistoryEvent::Start if decision.keeps_data() => plan.displaced(),
        HistoryEvent::Start => plan.left_on_hosts(),
        HistoryEvent::Rollback => plan.rolled_back(cluster),
        HistoryEvent::Origin | HistoryEvent::Copy => Vec::new(),
    };
    let is_relevant = match event {
        HistoryEvent::Start => {
            // Without the private key, a fork may look like a restart of `capture`.
            let may_have_forked = history.is_some_and(|it| it.timelines.len() > 1);
            let is_bumped = unrecorded_bump(catalog, cluster, now)?.is_some();
            !given_up.is_empty()
                || decision.keeps_data() && (may_have_forked && !is_repeated || is_bumped)
        }
        // In the copy's own archive, it is the real cluster.
        HistoryEvent::Copy => history.is_some() || decision.event != HistoryEvent::Copy,
        HistoryEvent::Restore | HistoryEvent::Rollback | HistoryEvent::Origin => true,
    };
    if !is_relevant {
        return Ok(());
    }
    // A record must follow those that it cancels, whatever the clocks of the hosts show.
    let cancelled = earlier.iter().filter(|record| kept.is_some_and(|it| record.gives_up(it)));
    let times = cancelled.chain(last).map(|record| Moment(record.time.0.saturating_add(1)));
    catalog.archive().add_history_record(&HistoryRecord {
        event,
        cluster,
        time: times.fold(now, Moment::max),
        operation: decision.operation.clone(),
        continues_from: source.map(|(_, point)| point),
        first_timeline: None,
        given_up,
    })
}

/// The facts from which the histories to give up follow.
struct RecordPlan<'a> {
    candidates: &'a Candidates<'a>,
    standing: &'a Standing,
    decision: &'a Decision,
    /// The history of the decision's source.
    history: Option<&'a Candidate>,
    now: Moment,
}

impl RecordPlan<'_> {
    fn was_on_hosts(&self, history: &Candidate) -> bool {
        self.decision.replaced.iter().any(|member| member.cluster() == history.span.cluster)
    }

    /// Whether one of two histories has returned after the other had taken its place.
    fn are_rivals(&self, one: &Candidate, other: &Candidate) -> bool {
        [(one, other), (other, one)].into_iter().any(|(history, successor)| {
            let returns = self.standing.returns(self.candidates, history, END_OF_TIME);
            returns.iter().any(|it| it.is_certain && it.successor == successor)
        })
    }

    /// Whether the hosts ran a copy, or got the data of one, and the result is a copy again. Only a
    /// recovery that takes the place of the original's members makes it the real cluster.
    fn recovers_copy(&self) -> bool {
        let Self { decision, standing, history, .. } = self;
        let was_copy = decision.replaced.iter().any(|it| standing.is_copied_cluster(it.cluster()));
        let mut on_hosts = self.candidates.all.iter().filter(|history| self.was_on_hosts(history));
        let is_source_copy = history.map_or(was_copy, |history| standing.is_copy(history));
        match decision.event {
            HistoryEvent::Restore => is_source_copy && on_hosts.all(|it| standing.is_copy(it)),
            HistoryEvent::Origin => was_copy || is_source_copy,
            HistoryEvent::Start | HistoryEvent::Rollback | HistoryEvent::Copy => false,
        }
    }

    /// Everything that a restored cluster takes the place of: all histories, except copies and the
    /// clusters that run beside it.
    fn replaced_by(&self, cluster: ClusterId) -> Vec<GivenUp> {
        let Self { candidates, standing, .. } = self;
        let real = || candidates.all.iter().filter(|history| !standing.is_aside(history));
        let is_other_cluster = |history: &Candidate| {
            self.history.is_none_or(|source| source.span.cluster != history.span.cluster)
                && !self.was_on_hosts(history)
                && candidates.of_cluster(history.span.cluster).next() == Some(history)
                && !standing.is_given_up(history)
                && !history.span.is_silent(self.now, RETIRED_AFTER_MS)
                && real().any(|other| {
                    other.span.runs_beside(&history.span) && !self.are_rivals(history, other)
                })
        };
        let replaced = real().filter(|it| it.span.cluster != cluster && !is_other_cluster(it));
        let mut terms = BTreeMap::new();
        for member in self.decision.replaced.iter().filter(|member| member.cluster() != cluster) {
            let term = terms.entry(member.cluster()).or_default();
            *term = member.term.max(*term);
        }
        let on_disks = terms.into_iter().map(|(cluster, term)| self.on_disk(cluster, term, false));
        replaced.map(|it| entry(it, self.is_empty_start(it))).chain(on_disks).collect()
    }

    /// The rivals of the source's history, and the histories in whose place it has started without a
    /// recorded restore of another cluster.
    fn displaced(&self) -> Vec<GivenUp> {
        let Some(kept) = self.history else { return Vec::new() };
        let all = &self.candidates.all;
        let earlier: Vec<_> = all.iter().take_while(|history| *history != kept).collect();
        let is_recorded_restore = kept.is_restored && self.standing.is_recorded(kept);
        let misdated = self.candidates.misdated_predecessor(kept).filter(|_| !is_recorded_restore);
        let displaced = all.iter().filter(|history| {
            let has_ended = !is_recorded_restore && !history.span.runs_beside(&kept.span);
            let is_earlier = earlier.contains(history)
                && (history.span.cluster == kept.span.cluster || has_ended);
            let is_left = (is_earlier || misdated == Some(history))
                && !self.standing.is_given_up(history)
                && !self.standing.is_aside(history);
            is_left || self.are_rivals(kept, history)
        });
        displaced.map(|history| entry(history, false)).collect()
    }

    /// The histories of the replaced members that began on an empty data directory, or that are rivals
    /// of the source's history.
    fn left_on_hosts(&self) -> Vec<GivenUp> {
        let on_hosts = self.candidates.all.iter().filter(|history| self.was_on_hosts(history));
        let left = on_hosts.filter_map(|history| {
            let is_rival = self.history.is_some_and(|kept| self.are_rivals(kept, history));
            let is_empty =
                !is_rival && !self.standing.is_given_up(history) && self.is_empty_start(history);
            (is_rival || is_empty).then(|| entry(history, is_empty))
        });
        left.collect()
    }

    fn rolled_back(&self, cluster: ClusterId) -> Vec<GivenUp> {
        let histories = self.candidates.of_cluster(cluster).map(|history| entry(history, true));
        histories.chain([self.on_disk(cluster, 0, true)]).collect()
    }

    /// Whether a history began on an empty data directory, and ran after the real one had begun.
    fn is_empty_start(&self, history: &Candidate) -> bool {
        let is_real = |other: &Candidate| !self.standing.is_aside(other);
        let recommended = || {
            let real: Vec<_> = self.candidates.all.iter().filter(|it| is_real(it)).collect();
            self.candidates.recommend(&real)
        };
        !history.is_restored
            && self.history.or_else(recommended).is_some_and(|real| {
                real != history
                    && real.span.first_seen < history.span.last_seen
                    && self.candidates.lacks_data_of(history, real)
            })
    }

    /// An entry for data whose last backups may still be on their way to the archive.
    fn on_disk(&self, cluster: ClusterId, term: u64, is_discarded: bool) -> GivenUp {
        GivenUp { cluster, timeline: None, term, last_seen: self.now, is_discarded }
    }
}

fn entry(history: &Candidate, is_discarded: bool) -> GivenUp {
    GivenUp {
        cluster: history.span.cluster,
        timeline: Some(history.id),
        term: history.term,
        last_seen: history.span.last_active,
        is_discarded,
    }
}
