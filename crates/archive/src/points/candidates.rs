//! The histories of an archive that a selector may mean, and the one to recommend.

use super::catalog::{Catalog, ClusterSpan};
use super::resolution::Choice;
use super::selector::{Position, Selector};
use super::standing::Standing;
use crate::ancestry::{RecordSample, peer_urls};
use crate::catalog::history_record::{HistoryEvent, HistoryRecord};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::{ClusterId, Revision};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Minimum time without a backup, in milliseconds, after which a recommendation assumes that a
/// cluster has stopped.
pub(super) const PROBABLY_STOPPED_AFTER_MS: i64 = 3_600_000;
/// Maximum bytes of a candidate's change log that are read to count its keys.
const MAX_COUNT_SCAN_BYTES: u64 = 16 << 20;

/// One history, or all histories of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub span: ClusterSpan,
    /// The newest timeline, which identifies a history.
    pub id: TimelineId,
    /// The timelines that have base backups.
    pub timelines: Vec<TimelineId>,
    /// The raft term of its last write, or 0 if that is unknown.
    pub term: u64,
    /// Whether it is proven to have started with a restore.
    pub is_restored: bool,
    /// Time of the newest change or base backup. Unlike `span.last_seen`, it may be in the future.
    pub last_written: Moment,
}

/// The candidates of an archive.
pub(super) struct Candidates<'a> {
    pub catalog: &'a Catalog<'a>,
    /// The base backups of each candidate, oldest first.
    bases: BTreeMap<TimelineId, Vec<&'a BaseEntry>>,
    /// The candidates in the order in which they started.
    pub all: Vec<Candidate>,
    /// The time of the query.
    pub now: Moment,
    /// The history records of restores.
    restores: Vec<&'a HistoryRecord>,
    /// The results of [`Self::sample`].
    samples: RefCell<BTreeMap<TimelineId, Option<RecordSample>>>,
}

impl<'a> Candidates<'a> {
    /// One candidate for each history.
    pub(super) fn of_histories(catalog: &'a Catalog<'a>, now: Moment) -> Result<Self, Error> {
        let histories = catalog.histories()?;
        let records = &catalog.records()?.valid;
        Self::read(catalog, records, now, |base| histories.newest_of(base.timeline()))
    }

    /// One candidate for each cluster, which saves comparing timelines.
    pub(super) fn of_clusters(catalog: &'a Catalog<'a>, now: Moment) -> Result<Self, Error> {
        let newest = |base: &'a BaseEntry| catalog.bases_of_cluster(base.cluster()).next_back();
        Self::read(catalog, &[], now, |base| newest(base).unwrap_or(base).timeline())
    }

    /// `records` tell which candidates began again after they were discarded.
    fn read(
        catalog: &'a Catalog<'a>,
        records: &[HistoryRecord],
        now: Moment,
        id_of: impl Fn(&'a BaseEntry) -> TimelineId,
    ) -> Result<Self, Error> {
        let mut bases: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for base in catalog.bases().iter().filter(|base| !base.is_detached()) {
            bases.entry(id_of(base)).or_default().push(base);
        }
        let mut all = Vec::new();
        for (id, bases) in &bases {
            let Some(mut candidate) = read_candidate(catalog, *id, bases, now)? else { continue };
            skip_discarded_start(&mut candidate, bases, records);
            all.push(candidate);
        }
        all.sort_by_key(|candidate| (candidate.span.first_seen, candidate.span.cluster));
        let restores = catalog.records()?.valid.iter().filter(|it| it.is_restore()).collect();
        let mut candidates =
            Self { catalog, bases, all, now, restores, samples: RefCell::default() };
        let is_restored = |it: &Candidate| {
            candidates.records_of(it).next().is_some()
                || it.is_restored && !candidates.is_reverted(it)
        };
        let restored: Vec<_> = candidates.all.iter().map(is_restored).collect();
        for (candidate, is_restored) in candidates.all.iter_mut().zip(restored) {
            candidate.is_restored = is_restored;
        }
        Ok(candidates)
    }

    /// The records of the restore that began a candidate.
    fn records_of(&self, candidate: &Candidate) -> impl Iterator<Item = &HistoryRecord> {
        let cluster = candidate.span.cluster;
        let began = move |record: &&HistoryRecord| match record.first_timeline {
            // A backup continues an older timeline if it misses the restore.
            Some(timeline) => {
                candidate.timelines.contains(&timeline) && record.time <= candidate.span.first_seen
            }
            None => self.of_cluster(cluster).next() == Some(candidate),
        };
        self.restores.iter().copied().filter(move |record| record.cluster == cluster).filter(began)
    }

    pub(super) fn bases_of(&self, candidate: &Candidate) -> &[&'a BaseEntry] {
        self.bases.get(&candidate.id).map(Vec::as_slice).unwrap_or_default()
    }

    /// The candidate that has a timeline.
    pub(super) fn with_timeline(&self, timeline: TimelineId) -> Option<&Candidate> {
        self.all.iter().find(|candidate| candidate.timelines.contains(&timeline))
    }

    /// The candidates of one cluster, oldest first.
    pub(super) fn of_cluster(&self, cluster: ClusterId) -> impl Iterator<Item = &Candidate> {
        self.all.iter().filter(move |candidate| candidate.span.cluster == cluster)
    }

    /// Whether a history may have inherited the signs of a restore from the cluster's previous
    /// history. Repeating a restore gives the same cluster ID and starts the raft term again,
    /// whereas etcd holds another election on a reverted disk.
    fn is_reverted(&self, candidate: &Candidate) -> bool {
        let earlier =
            self.of_cluster(candidate.span.cluster).take_while(|other| *other != candidate);
        let Some(previous) = earlier.last().filter(|other| other.is_restored) else { return false };
        let first = |history| self.bases_of(history).first().map(|base| &base.header.facts);
        let is_repeated = first(candidate).zip(first(previous)).is_some_and(|(own, other)| {
            own.term.is_known() && own.term <= other.term && own.last <= previous.span.last_revision
        });
        !(is_repeated && previous.span.last_seen < candidate.span.first_seen)
    }

    /// The histories of a cluster that no later restore has replaced. A restore that reuses the ID of
    /// the original cluster replaces none: it is a rollback of that cluster.
    pub(super) fn not_replaced(&self, cluster: ClusterId) -> Vec<&Candidate> {
        let own: Vec<_> = self.of_cluster(cluster).collect();
        let is_id_from_restore = own.first().is_some_and(|first| first.is_restored);
        let last_restore =
            own.iter().rposition(|history| history.is_restored && is_id_from_restore);
        own.into_iter().skip(last_restore.unwrap_or_default()).collect()
    }

    /// Whether the records prove that `later` does not descend from `earlier`.
    pub(super) fn is_unrelated(&self, later: &Candidate, earlier: &Candidate) -> bool {
        let mut sources = self.records_of(later).filter_map(|record| record.continues_from);
        if sources.any(|source| earlier.timelines.contains(&source.timeline)) {
            return false;
        }
        // The first base backup of a cluster may be from before its first write.
        let with_records = self.bases_of(later).iter().find(|base| base.header.facts.records > 0);
        let pair = with_records.zip(self.bases_of(earlier).last());
        pair.is_some_and(|(later, earlier)| self.catalog.is_unrelated(later, earlier))
    }

    /// Whether `later` has none of the records of `earlier`, or fewer than half as many keys.
    pub(super) fn lacks_data_of(&self, later: &Candidate, earlier: &Candidate) -> bool {
        self.is_unrelated(later, earlier) || self.has_lost_keys(later, earlier)
    }

    fn has_lost_keys(&self, later: &Candidate, earlier: &Candidate) -> bool {
        self.count_keys(later).0.saturating_mul(2) < self.count_keys(earlier).0
    }

    /// Whether etcd appears to have begun a history on an empty or reverted disk, in place of one
    /// of the histories that `is_real` selects.
    pub(super) fn has_started_over(
        &self,
        history: &Candidate,
        is_real: impl Fn(&Candidate) -> bool,
    ) -> bool {
        let first = self.of_cluster(history.span.cluster).next();
        let has_left = |earlier: &Candidate| {
            let went_back = history.span.last_revision < earlier.span.last_revision;
            if earlier.span.cluster == history.span.cluster {
                (Some(earlier) == first || self.is_parent(earlier, history))
                    && (went_back || self.lacks_data_of(history, earlier))
            } else {
                !earlier.span.runs_beside(&history.span)
                    && (went_back || self.has_lost_keys(history, earlier))
            }
        };
        let is_earlier = |other: &&Candidate| {
            *other != history
                && (self.is_parent(other, history)
                    || other.span.first_seen <= history.span.first_seen
                        && !self.is_parent(history, other))
        };
        !history.is_restored
            && self.all.iter().filter(|other| is_real(other)).filter(is_earlier).any(has_left)
    }

    /// Whether a timeline of `child` branched off `parent`. Unlike their times, this shows their
    /// order even if a clock was wrong.
    pub(super) fn is_parent(&self, parent: &Candidate, child: &Candidate) -> bool {
        let parent_of = |timeline: &TimelineId| self.catalog.archive().parent_of(*timeline).ok()?;
        parent.span.cluster == child.span.cluster
            && child
                .timelines
                .iter()
                .filter_map(parent_of)
                .any(|(it, _)| parent.timelines.contains(&it))
    }

    /// Whether a history ends with other data than it began with. A backup that cannot be compared
    /// with the previous one continues its timeline, even after an empty start.
    pub(super) fn is_spliced(&self, history: &Candidate) -> bool {
        let bases = self.bases_of(history);
        let pair = bases.last().zip(bases.iter().find(|base| base.header.facts.records > 0));
        pair.is_some_and(|(last, first)| last != first && self.catalog.is_unrelated(last, first))
    }

    /// The peer URLs at the end of a history, if they can be read.
    pub(super) fn peer_urls(&self, history: &Candidate) -> Option<Vec<String>> {
        peer_urls(self.catalog.archive(), self.bases_of(history).last()?)
    }

    /// Whether two histories have a peer URL in common, if that can be read.
    pub(super) fn share_hosts(&self, one: &Candidate, other: &Candidate) -> Option<bool> {
        Some(share(&self.peer_urls(one)?, &self.peer_urls(other)?))
    }

    /// The oldest key versions at the end of a candidate, if they can be read.
    pub(super) fn sample(&self, candidate: &Candidate) -> Option<RecordSample> {
        let read = || self.catalog.sample(self.bases_of(candidate).last()?).ok();
        self.samples.borrow_mut().entry(candidate.id).or_insert_with(read).clone()
    }

    /// The candidates in the selector's scope. For a revision, only those that have it.
    pub(super) fn matching(&self, selector: &Selector) -> Result<Vec<&Candidate>, Error> {
        let mut found: Vec<_> = self.all.iter().collect();
        found.retain(|candidate| {
            self.bases_of(candidate).iter().any(|base| selector.is_in_scope(base))
        });
        let Position::Revision(revision) = selector.at else { return Ok(found) };
        let log = self.catalog.log_ranges()?;
        let is_logged = |timeline| {
            let mut own = log.iter().filter(|range| range.timeline == timeline);
            own.any(|range| (range.first..=range.last).contains(&revision))
        };
        let has_revision = |base: &&BaseEntry| {
            base.revision() == revision
                || base.holds_earlier(revision)
                || base.revision() < revision && is_logged(base.timeline())
        };
        found.retain(|candidate| self.bases_of(candidate).iter().any(has_revision));
        Ok(found)
    }

    /// A candidate's number of keys, and the revision at which they were counted. That is the last
    /// revision, unless the change log is too long or cannot be read.
    fn count_keys(&self, candidate: &Candidate) -> (u64, Revision) {
        let newest = self.bases_of(candidate).iter().max_by_key(|base| base.revision());
        let Some(base) = newest else { return Default::default() };
        let facts = &base.header.facts;
        let log = self.catalog.log_after(base);
        match log.and_then(|log| log.changes_after(facts.last, MAX_COUNT_SCAN_BYTES)) {
            Ok(Some(changed)) => {
                let keys = facts.keys.saturating_add(changed.created.len() as u64);
                (keys.saturating_sub(changed.deleted.len() as u64), changed.to)
            }
            Ok(None) | Err(_) => (facts.keys, facts.last),
        }
    }

    /// The candidate among `choices` that the user most likely wants.
    pub(super) fn recommend<'c>(&self, choices: &[&'c Candidate]) -> Option<&'c Candidate> {
        if let [only] = choices {
            return Some(only);
        }
        let counted = choices.iter().map(|candidate| (*candidate, self.count_keys(candidate).0));
        last_with_data(counted, |later, earlier| {
            // etcd on an emptied directory computes the ID of the original cluster again.
            self.of_cluster(later.span.cluster).next() != Some(later)
                || self.is_unrelated(later, earlier)
        })
    }

    /// The selector of a position in a candidate. It names the timeline only if the cluster has
    /// several histories.
    pub(super) fn selector(&self, candidate: &Candidate, at: Position) -> Selector {
        let at = match at {
            Position::Revision(_) => at,
            Position::Time(time) if candidate.span.first_seen <= time => at,
            _ => Position::Latest,
        };
        match self.of_cluster(candidate.span.cluster).count() {
            1 => Selector::in_cluster(candidate.span.cluster, at),
            _ => Selector::in_timeline(candidate.id, at),
        }
    }

    /// The choices for an ambiguous selector, with at most one recommended.
    pub(super) fn choices(&self, selector: &Selector) -> Result<Vec<Choice>, Error> {
        let matching = self.matching(selector)?;
        let mut begun = matching.clone();
        if let Position::Time(time) = selector.at {
            begun.retain(|candidate| candidate.span.first_seen <= time);
        }
        let standing = Standing::of_records(self, &self.catalog.records()?.valid);
        let mut recommended = self.recommend(&begun);
        if !selector.has_scope() {
            recommended = recommended
                .and_then(|history| standing.instead_of(self, history, selector.at))
                .filter(|history| !standing.has_lost_data(self, history));
        }
        let choice = |candidate: &Candidate| {
            let (keys, counted_at) = self.count_keys(candidate);
            Choice {
                selector: self.selector(candidate, selector.at),
                span: candidate.span,
                is_restored: candidate.is_restored,
                keys,
                counted_at,
                is_recommended: Some(candidate) == recommended,
            }
        };
        Ok(matching.into_iter().map(choice).collect())
    }
}

pub(super) fn share(one: &[String], other: &[String]) -> bool {
    one.iter().any(|url| other.contains(url))
}

/// Summarises base backups, given oldest first, and the change logs after them.
fn read_candidate(
    catalog: &Catalog<'_>,
    id: TimelineId,
    bases: &[&BaseEntry],
    now: Moment,
) -> Result<Option<Candidate>, Error> {
    let Some(mut span) = ClusterSpan::of_bases(bases.iter().copied()) else { return Ok(None) };
    let mut by_revision = bases.to_vec();
    by_revision.sort_by_key(|base| base.revision());
    let newest: BTreeMap<_, _> =
        by_revision.into_iter().map(|base| (base.timeline(), base)).collect();
    let mut last_written = span.last_seen;
    let mut term = bases.iter().map(|base| base.header.facts.term).max().unwrap_or_default();
    let timelines = newest.keys().copied().collect();
    for (timeline, base) in newest {
        let log = catalog.log_after(base)?;
        let newest = match log.last_header() {
            Err(error @ Error::Store(_)) if !error.is_cold() => return Err(error),
            // Corrupt data of one cluster must not block the restore of another.
            newest => newest.ok().flatten(),
        };
        if let Some(newest) = newest {
            last_written = last_written.max(newest.facts.state_at);
            term = term.max(newest.facts.term);
        }
        span.last_seen = span.last_seen.max(log.end_time_and_gap()?.0.unwrap_or_default());
        span.last_revision = span.last_revision.max(log.last());
        // A prune may have deleted the first base backups, so use the timeline's recorded start.
        let began = catalog.timeline_start(timeline)?;
        span.first_seen = began.map_or(span.first_seen, |began| span.first_seen.min(began));
    }
    span.last_active = span.last_seen.max(last_written);
    // Clamp future timestamps: one clock that ran ahead would make all other clusters look retired.
    span.last_seen = span.last_active.min(now);
    let is_restored = bases.first().is_some_and(|first| catalog.shows_restore(first));
    Ok(Some(Candidate { span, id, timelines, term: term.0, is_restored, last_written }))
}

/// Two empty starts have the same IDs and the same first revision, so the second may continue the
/// timeline of the first. If a recovery has discarded the first, the history begins with the second.
fn skip_discarded_start(history: &mut Candidate, bases: &[&BaseEntry], records: &[HistoryRecord]) {
    let is_own = |timeline| bases.iter().any(|base| base.timeline() == timeline);
    let recoveries = records.iter().filter(|record| record.event != HistoryEvent::Rollback);
    let ends = recoveries.flat_map(|record| {
        let discarded = record.given_up.iter().filter(|entry| entry.is_discarded);
        let own = discarded.filter(|entry| entry.timeline.is_some_and(is_own));
        own.map(|entry| entry.last_seen.max(record.time))
    });
    if let Some(end) = ends.filter(|end| *end < history.span.last_seen).max() {
        let later = bases.iter().map(|base| base.time()).filter(|time| *time > end);
        history.span.first_seen = later.fold(history.span.last_seen, Moment::min);
    }
}

/// The last candidate that does not appear to have lost data. Of clusters that still run side by
/// side, the first: the others may be its copies. `counted` has each candidate's number of keys.
pub(super) fn last_with_data<'c>(
    counted: impl Iterator<Item = (&'c Candidate, u64)>,
    started_over: impl Fn(&Candidate, &Candidate) -> bool,
) -> Option<&'c Candidate> {
    let chosen = counted.reduce(|(best, best_keys), (next, keys)| {
        let is_best_running = best.span.runs_beside(&next.span)
            && !best.span.is_silent(next.span.last_seen, PROBABLY_STOPPED_AFTER_MS);
        let has_data = || {
            let went_back = next.span.last_revision < best.span.last_revision;
            keys.saturating_mul(2) >= best_keys && !(went_back && started_over(next, best))
        };
        let replaces =
            best_keys == 0 && keys > 0 || !is_best_running && (next.is_restored || has_data());
        if replaces { (next, keys) } else { (best, best_keys) }
    });
    chosen.map(|(candidate, _)| candidate)
}
