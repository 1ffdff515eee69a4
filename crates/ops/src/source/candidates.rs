//! The histories of an archive that a restore point may mean, and their listing in a refusal.

use super::point::PointSpec;
use crate::error::Failure;
use crate::text::group_digits;
use crate::time::{format_time, now};
use rekindle_archive::ancestry::{is_unrelated, shows_restore};
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::{ObjectFacts, TimelineId};
use rekindle_archive::{Archive, BaseEntry, Error, Histories, Listing};
use rekindle_etcd::{ClusterId, Revision};
use rekindle_os::command::quote_for_display;
use std::collections::BTreeMap;

/// Minimum time without a backup, in milliseconds, after which a cluster counts as retired while
/// others are still backed up. Two days allow a nightly backup to fail once.
const RETIRED_AFTER_MS: i64 = 2 * 24 * 3_600_000;
/// Like [`RETIRED_AFTER_MS`], but for a recommendation, which need not be certain.
const PROBABLY_STOPPED_AFTER_MS: i64 = 3_600_000;
/// Maximum bytes of a candidate's change log that are read to count its keys.
const MAX_COUNT_SCAN_BYTES: u64 = 16 << 20;
/// The remedy of a refusal that [`list_candidates`] has not completed.
const SELECT_REMEDY: &str = "select a restore point with ARCHIVE@CLUSTER:POINT or \
     ARCHIVE@TIMELINE:POINT; rekindle archive list ARCHIVE shows the IDs";

/// The period during which an archive has backups of one cluster or history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterSpan {
    pub cluster: ClusterId,
    /// Time of the first base backup.
    pub first_seen: Moment,
    /// Time at which the cluster was last seen.
    pub last_seen: Moment,
    /// The highest revision seen in the cluster.
    pub last_revision: Revision,
    /// The longest interval between two consecutive base backups, in milliseconds.
    pub max_interval_ms: i64,
}

impl ClusterSpan {
    /// The period that some base backups of one cluster cover. `None` if there are none.
    pub(super) fn of_bases<'a>(bases: impl Iterator<Item = &'a BaseEntry>) -> Option<Self> {
        let mut bases: Vec<_> = bases.map(|base| &base.header.facts).collect();
        bases.sort_by_key(|facts| facts.state_at);
        let intervals =
            bases.array_windows().map(|[a, b]| b.state_at.0.saturating_sub(a.state_at.0));
        Some(Self {
            cluster: bases.first()?.cluster,
            first_seen: bases.first()?.state_at,
            last_seen: bases.last()?.state_at,
            last_revision: bases.iter().map(|facts| facts.last).max()?,
            max_interval_ms: intervals.max().unwrap_or_default(),
        })
    }

    /// Whether the cluster counts as retired at `now`.
    pub(super) fn is_retired(&self, now: Moment) -> bool {
        self.is_silent(now, RETIRED_AFTER_MS)
    }

    /// Whether the cluster was last seen more than `min_ms` before `now`. The threshold grows with
    /// the longest backup interval, so that a weekly backup does not look silent.
    fn is_silent(&self, now: Moment, min_ms: i64) -> bool {
        now.0.saturating_sub(self.last_seen.0) > min_ms.max(self.max_interval_ms.saturating_mul(2))
    }

    /// Whether two different clusters were backed up at the same time.
    pub(super) fn runs_beside(&self, other: &Self) -> bool {
        self.cluster != other.cluster
            && self.first_seen <= other.last_seen
            && other.first_seen <= self.last_seen
    }
}

/// One history, or all histories of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub span: ClusterSpan,
    /// The newest timeline, which identifies a history.
    pub id: TimelineId,
    /// Whether it is proven to have started with a restore.
    pub is_restored: bool,
    /// Time of the newest change or base backup. Unlike `span.last_seen`, it may be in the future.
    pub last_written: Moment,
}

/// The candidates of an archive.
pub(super) struct Candidates<'a> {
    archive: &'a Archive,
    /// The base backups of each candidate, oldest first.
    bases: BTreeMap<TimelineId, Vec<&'a BaseEntry>>,
    /// The candidates in the order in which they started.
    pub all: Vec<Candidate>,
}

impl<'a> Candidates<'a> {
    /// One candidate for each history.
    pub(super) fn of_histories(
        archive: &'a Archive,
        listing: &'a Listing,
        histories: &Histories,
    ) -> Result<Self, Error> {
        Self::read(archive, listing, |facts| histories.newest_of(facts.timeline))
    }

    /// One candidate for each cluster, which saves comparing timelines.
    pub(super) fn of_clusters(archive: &'a Archive, listing: &'a Listing) -> Result<Self, Error> {
        let all = listing.bases.iter().map(|base| &base.header.facts);
        let newest: BTreeMap<_, _> = all.map(|facts| (facts.cluster, facts.timeline)).collect();
        Self::read(archive, listing, |facts| *newest.get(&facts.cluster).unwrap_or(&facts.timeline))
    }

    fn read(
        archive: &'a Archive,
        listing: &'a Listing,
        id_of: impl Fn(&ObjectFacts) -> TimelineId,
    ) -> Result<Self, Error> {
        let mut bases: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for base in &listing.bases {
            bases.entry(id_of(&base.header.facts)).or_default().push(base);
        }
        let mut all = Vec::new();
        for (id, bases) in &bases {
            all.extend(read_candidate(archive, *id, bases)?);
        }
        all.sort_by_key(|candidate| (candidate.span.first_seen, candidate.span.cluster));
        let mut candidates = Self { archive, bases, all };
        let reverted: Vec<_> = candidates.all.iter().map(|it| candidates.is_reverted(it)).collect();
        for (candidate, is_reverted) in candidates.all.iter_mut().zip(reverted) {
            candidate.is_restored &= !is_reverted;
        }
        Ok(candidates)
    }

    fn bases_of(&self, candidate: &Candidate) -> &[&'a BaseEntry] {
        self.bases.get(&candidate.id).map(Vec::as_slice).unwrap_or_default()
    }

    /// The candidates of one cluster, oldest first.
    pub(super) fn of_cluster(&self, cluster: ClusterId) -> impl Iterator<Item = &Candidate> {
        self.all.iter().filter(move |candidate| candidate.span.cluster == cluster)
    }

    /// Whether a history may have inherited the signs of a restore from the cluster's previous
    /// history. Repeating a restore gives the same cluster ID and starts the raft term again,
    /// whereas etcd holds another election on a reverted disk.
    fn is_reverted(&self, candidate: &Candidate) -> bool {
        let earlier = self.of_cluster(candidate.span.cluster).take_while(|it| *it != candidate);
        let Some(previous) = earlier.last().filter(|it| it.is_restored) else { return false };
        let first = |it| self.bases_of(it).first().map(|base| &base.header.facts);
        let is_repeated = first(candidate).zip(first(previous)).is_some_and(|(own, other)| {
            (1..=other.term.0).contains(&own.term.0) && own.last <= previous.span.last_revision
        });
        !(is_repeated && previous.span.last_seen < candidate.span.first_seen)
    }

    /// The histories of a cluster that no later restore has replaced. A restore that reuses the ID of
    /// the original cluster replaces none: it is a rollback of that cluster.
    pub(super) fn not_replaced(&self, cluster: ClusterId) -> Vec<&Candidate> {
        let own: Vec<_> = self.of_cluster(cluster).collect();
        let is_id_from_restore = own.first().is_some_and(|first| first.is_restored);
        let last_restore = own.iter().rposition(|it| it.is_restored && is_id_from_restore);
        own.into_iter().skip(last_restore.unwrap_or_default()).collect()
    }

    /// Whether the records prove that `later` does not descend from `earlier`.
    pub(super) fn is_unrelated(&self, later: &Candidate, earlier: &Candidate) -> bool {
        // The first base backup of a cluster may be from before its first write.
        let with_records = self.bases_of(later).iter().find(|base| base.header.facts.records > 0);
        let pair = with_records.zip(self.bases_of(earlier).last());
        pair.is_some_and(|(later, earlier)| is_unrelated(self.archive, later, earlier))
    }

    /// The candidates in the scope of `point`. For a revision, only those that have it.
    pub(super) fn matching(&self, point: &PointSpec) -> Result<Vec<&Candidate>, Error> {
        let mut found: Vec<_> = self.all.iter().collect();
        found.retain(|it| self.bases_of(it).iter().any(|base| point.is_in_scope(base)));
        let PointSpec::Revision(revision) = *point.unscoped() else { return Ok(found) };
        let mut log = self.archive.log_ranges()?;
        log.retain(|range| (range.first..=range.last).contains(&revision));
        let has_revision = |base: &&BaseEntry| {
            let facts = &base.header.facts;
            let is_inside = revision > Revision::FIRST && facts.compact <= Some(revision);
            facts.last == revision
                || facts.last > revision && is_inside
                || facts.last < revision && log.iter().any(|it| it.timeline == facts.timeline)
        };
        found.retain(|candidate| self.bases_of(candidate).iter().any(has_revision));
        Ok(found)
    }

    /// A candidate's number of keys, and the revision at which they were counted. That is the last
    /// revision, unless the change log is too long or cannot be read.
    fn count_keys(&self, candidate: &Candidate) -> (u64, Revision) {
        let newest = self.bases_of(candidate).iter().max_by_key(|base| base.header.facts.last);
        let Some(base) = newest else { return Default::default() };
        let facts = &base.header.facts;
        let log = self.archive.log_after(base);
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

    /// The argument that selects `point` in a candidate, as one shell word.
    pub(super) fn argument(&self, candidate: &Candidate, point: &PointSpec) -> String {
        let id = match self.of_cluster(candidate.span.cluster).count() {
            1 => candidate.span.cluster.to_string(),
            _ => candidate.id.to_string(),
        };
        let point = match point.unscoped() {
            PointSpec::Revision(revision) => revision.to_string(),
            PointSpec::Time(time) if candidate.span.first_seen <= *time => format_time(*time),
            _ => "latest".to_owned(),
        };
        quote_for_display(&format!("{}@{id}:{point}", self.archive.store().location()))
    }

    fn describe(&self, candidate: &Candidate) -> String {
        let ClusterSpan { cluster, first_seen, last_seen, last_revision, .. } = candidate.span;
        let (keys, counted_at) = self.count_keys(candidate);
        let noun = if keys == 1 { "key" } else { "keys" };
        let counted = match counted_at == last_revision {
            true => String::new(),
            false => format!(" at revision {counted_at}"),
        };
        format!(
            "{}cluster {cluster}, {} to {}, last revision {last_revision}, {} {noun}{counted}",
            if candidate.is_restored { "restored " } else { "" },
            format_time(first_seen),
            format_time(last_seen),
            group_digits(keys)
        )
    }

    /// Adds the candidates for `point` to a refusal, and recommends one.
    pub(super) fn explain(
        &self,
        mut failure: Failure,
        point: &PointSpec,
    ) -> Result<Failure, Error> {
        let choices = self.matching(point)?;
        let mut begun = choices.clone();
        if let PointSpec::Time(time) = point.unscoped() {
            begun.retain(|candidate| candidate.span.first_seen <= *time);
        }
        let best = self.recommend(&begun);
        for candidate in &choices {
            let mark = if Some(*candidate) == best { " (recommended)" } else { "" };
            let (argument, facts) = (self.argument(candidate, point), self.describe(candidate));
            failure = failure.append(&format!("  {argument}  {facts}{mark}"));
        }
        let Some(best) = best else { return Ok(failure) };
        let reason = match choices.iter().any(|other| other.span.runs_beside(&best.span)) {
            true => "Check its cluster ID first: another cluster was backed up at the same time",
            false => {
                "Check its times first: the recommendation is an estimate from the order, last \
                 revisions and key counts of the candidates"
            }
        };
        let flag = match self.of_cluster(best.span.cluster).count() {
            1 => "",
            _ => ". restore also accepts the timeline ID as --timeline",
        };
        Ok(failure.remedy(format!(
            "run the command again with {} in place of the archive and the restore point. \
             {reason}{flag}",
            self.argument(best, point)
        )))
    }
}

/// Summarises base backups, given oldest first, and the change logs after them.
fn read_candidate(
    archive: &Archive,
    id: TimelineId,
    bases: &[&BaseEntry],
) -> Result<Option<Candidate>, Error> {
    let Some(mut span) = ClusterSpan::of_bases(bases.iter().copied()) else { return Ok(None) };
    let mut by_revision = bases.to_vec();
    by_revision.sort_by_key(|base| base.header.facts.last);
    let newest: BTreeMap<_, _> =
        by_revision.into_iter().map(|base| (base.header.facts.timeline, base)).collect();
    let mut last_written = span.last_seen;
    for (timeline, base) in newest {
        let log = archive.log_after(base)?;
        let newest = match log.newest() {
            Err(error @ Error::Store(_)) => return Err(error),
            // Corrupt data of one cluster must not block the restore of another.
            newest => newest.ok().flatten(),
        };
        last_written = last_written.max(newest.map(|newest| newest.at).unwrap_or_default());
        span.last_seen = span.last_seen.max(log.end_time_and_gap()?.0.unwrap_or_default());
        span.last_revision = span.last_revision.max(log.last());
        // A prune may have deleted the first base backups, so use the timeline's recorded start.
        let began = archive.timeline_start(timeline)?;
        span.first_seen = began.map_or(span.first_seen, |began| span.first_seen.min(began));
    }
    // Clamp future timestamps: one clock that ran ahead would make all other clusters look retired.
    span.last_seen = span.last_seen.max(last_written).min(now());
    let is_restored = bases.first().is_some_and(|first| shows_restore(archive, first));
    Ok(Some(Candidate { span, id, is_restored, last_written }))
}

/// The last candidate that does not appear to have lost data. Of clusters that still run side by
/// side, the first: the others may be its copies. `counted` has each candidate's number of keys.
fn last_with_data<'c>(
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

/// A refusal because a restore point matches several clusters or histories.
pub(super) fn ambiguous(message: String) -> Failure {
    Failure::refused(message).remedy(SELECT_REMEDY)
}

/// Completes a refusal from [`ambiguous`] with the candidates. Returns other failures unchanged.
pub(super) fn list_candidates(
    failure: Failure,
    archive: &Archive,
    listing: &Listing,
    point: &PointSpec,
) -> Failure {
    if failure.remedy_text() != SELECT_REMEDY {
        return failure;
    }
    let explained = archive.histories(listing).and_then(|histories| {
        Candidates::of_histories(archive, listing, &histories)?.explain(failure.clone(), point)
    });
    explained.unwrap_or(failure)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A candidate with a cluster ID, the times of its first and last backup, and a last revision.
    pub fn born(cluster: u64, first: i64, until: i64, last: i64) -> Candidate {
        let span = ClusterSpan {
            cluster: ClusterId(cluster),
            first_seen: Moment(first),
            last_seen: Moment(until),
            last_revision: Revision::new(last).unwrap(),
            max_interval_ms: 0,
        };
        Candidate { span, id: TimelineId([0; 16]), is_restored: false, last_written: Moment(until) }
    }

    pub fn restored(cluster: u64, first: i64, until: i64, last: i64) -> Candidate {
        Candidate { is_restored: true, ..born(cluster, first, until, last) }
    }

    #[test]
    fn recommends_the_last_candidate_with_data() {
        let original = (born(1, 0, 20, 500), 100);
        let day = RETIRED_AFTER_MS / 2;
        for (case, later, want) in [
            (
                "two restores, then emptied",
                vec![
                    (restored(2, 30, 40, 90), 9),
                    (restored(3, 50, 60, 70), 4),
                    (born(1, 70, 80, 1), 0),
                ],
                2,
            ),
            ("emptied, then busy", vec![(born(2, 30, 40, 900), 10)], 0),
            ("rolled back", vec![(born(1, 30, 40, 400), 95)], 0),
            ("restored without proof", vec![(born(2, 30, 40, 400), 95)], 1),
            (
                "emptied, then restored",
                vec![(born(1, 30, 40, 1), 0), (restored(2, 50, 60, 90), 9)],
                2,
            ),
            ("a copy beside the original", vec![(restored(2, 10, 30, 600), 100)], 0),
            ("the original stopped after a move", vec![(restored(2, 10, day, 600), 100)], 1),
        ] {
            let all = [vec![original.clone()], later].concat();
            let counted = all.iter().map(|(candidate, keys)| (candidate, *keys));
            let got = last_with_data(counted, |later, _| later.span.cluster.0 == 1);
            assert_eq!(got, Some(&all[want].0), "{case}");
        }
    }
}
