//! Finds the base backup from which a restore point is restored.

use super::candidates::{ambiguous, list_candidates};
use super::lineage::infer_cluster;
use super::point::PointSpec;
use super::restarts::HistorySearch;
use crate::context::Context;
use crate::error::Failure;
use crate::time::{format_time, now};
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::RevisionTime;
use rekindle_archive::{Archive, BaseEntry, Error, Listing, RevisionAtTime, last_monotonic_index};
use rekindle_etcd::Revision;
use rekindle_protocol::exit::Code;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The base backup and revision that a restore point resolves to.
pub struct ResolvedPoint {
    /// The base backup to read.
    pub entry: BaseEntry,
    /// The target revision, if it is not the base backup's own. It may be earlier or later.
    pub target: Option<Revision>,
    /// If the restore point is a time: the newest revision after the target that may also have been
    /// written before that time.
    pub uncertain_until: Option<Revision>,
}

/// The largest cluster ID that may be a misread hour. A time without a date, such as `23:59`, is
/// parsed as `CLUSTER:REVISION` with a hexadecimal cluster ID.
const LAST_HOUR: u64 = 0x23;

impl PointSpec {
    /// Resolves the point to a base backup and a revision.
    pub fn resolve(
        &self,
        context: &Context,
        archive: &Archive,
        listing: &Listing,
    ) -> Result<ResolvedPoint, Failure> {
        self.check_cluster(listing)?;
        let point = &infer_cluster(context, archive, listing, self)?;
        let resolve = &|point: &Self| point.resolve_in_cluster(context, archive, listing);
        let resolved = HistorySearch { archive, listing, point, resolve }.run();
        let resolved = resolved.map_err(|it| list_candidates(it, archive, listing, point));
        resolved.map_err(|failure| self.explain_time(failure))
    }

    /// The base backup at or before this point.
    pub(crate) fn find_base(
        &self,
        context: &Context,
        archive: &Archive,
    ) -> Result<BaseEntry, Failure> {
        let listing = archive.list()?;
        self.check_cluster(&listing)?;
        let point = infer_cluster(context, archive, &listing, self)?;
        let base = point.select_base(&listing).cloned();
        let base = base.map_err(|it| list_candidates(it, archive, &listing, &point));
        base.map_err(|failure| self.explain_time(failure))
    }

    fn matches_base(&self, base: &BaseEntry) -> bool {
        let facts = &base.header.facts;
        match self {
            Self::Latest => true,
            Self::Revision(revision) => facts.last == *revision,
            Self::Time(time) => facts.state_at <= *time,
            Self::BaseName(name) => base.name.rsplit('/').next() == Some(name.as_str()),
            Self::InCluster(_, point) | Self::InTimeline(_, point) | Self::FromBase(_, point) => {
                self.is_in_scope(base) && point.matches_base(base)
            }
        }
    }

    /// Whether a base backup belongs to the selected cluster and timeline.
    pub(super) fn is_in_scope(&self, base: &BaseEntry) -> bool {
        let facts = &base.header.facts;
        match self {
            Self::InCluster(cluster, point) => facts.cluster == *cluster && point.is_in_scope(base),
            Self::InTimeline(timeline, point) => {
                facts.timeline == *timeline && point.is_in_scope(base)
            }
            Self::FromBase(name, _) => Self::BaseName(name.clone()).matches_base(base),
            _ => true,
        }
    }

    fn check_cluster(&self, listing: &Listing) -> Result<(), Failure> {
        let Self::InCluster(cluster, _) = self else { return Ok(()) };
        if listing.bases.iter().any(|base| base.header.facts.cluster == *cluster) {
            return Ok(());
        }
        let missing = format!("the archive has no backups of cluster {cluster}");
        if cluster.0 <= LAST_HOUR {
            let what = format!(
                "a time must include the date: without a date, the value after @ is read as \
                 CLUSTER:REVISION, and {missing}"
            );
            return Err(Failure::new(Code::NotFound, what)
                .remedy("include the date, for example ARCHIVE@2026-11-20T10:00"));
        }
        Err(Failure::new(Code::NotFound, missing)
            .remedy("run rekindle archive list ARCHIVE to see the cluster IDs"))
    }

    fn resolve_in_cluster(
        &self,
        context: &Context,
        archive: &Archive,
        listing: &Listing,
    ) -> Result<ResolvedPoint, Failure> {
        if let Self::FromBase(name, point) = self {
            return point
                .resolve_after_base(archive, Self::BaseName(name.clone()).select_base(listing)?);
        }
        if let Self::Revision(revision) = self.unscoped()
            && !listing.bases.iter().any(|base| self.matches_base(base))
        {
            let entry = self.find_base_for_revision(archive, listing, *revision)?;
            return Ok(ResolvedPoint { entry, target: Some(*revision), uncertain_until: None });
        }
        if let Self::Time(time) = self.unscoped() {
            let resolved = self.resolve_time(context, archive, listing, *time)?;
            self.ensure_no_timeline_overlap(archive, listing, &resolved, *time)?;
            return Ok(resolved);
        }
        let entry = self.select_base(listing)?.clone();
        if let Self::Revision(revision) = self.unscoped() {
            self.ensure_unique_revision(archive, listing, &entry, *revision)?;
        }
        let to = match self.unscoped() {
            Self::BaseName(_) | Self::Revision(_) => None,
            _ => Some(archive.log_after(&entry)?.last()),
        };
        let to = to.filter(|to| *to > entry.header.facts.last);
        Ok(ResolvedPoint { entry, target: to, uncertain_until: None })
    }

    /// Resolves the point using only the given base backup and the change log after it.
    fn resolve_after_base(
        &self,
        archive: &Archive,
        entry: &BaseEntry,
    ) -> Result<ResolvedPoint, Failure> {
        let (own, following) = (entry.header.facts.last, archive.log_after(entry)?);
        // A base backup also holds the earlier revisions that were not compacted.
        let is_inside =
            |to| Revision::FIRST < to && to < own && entry.header.facts.compact <= Some(to);
        let (to, possible) = match self {
            Self::Revision(to) if is_inside(*to) => {
                return Ok(ResolvedPoint {
                    entry: entry.clone(),
                    target: Some(*to),
                    uncertain_until: None,
                });
            }
            Self::Latest => (Some(following.last()), None),
            Self::Revision(to) if (own..=following.last()).contains(to) => (Some(*to), None),
            Self::Time(time) if entry.header.facts.state_at <= *time => {
                let RevisionAtTime { certain: seen, possible } = following.revision_at(*time)?;
                (seen.map(|seen| seen.revision), possible)
            }
            _ => {
                let message = format!(
                    "restore point not found: the selected base backup and its change log cover \
                     only revisions {own} to {}",
                    following.last()
                );
                return Err(Failure::new(Code::NotFound, message)
                    .remedy("run rekindle archive list ARCHIVE to see the restore points"));
            }
        };
        Ok(ResolvedPoint {
            entry: entry.clone(),
            target: to.filter(|to| *to > own),
            uncertain_until: possible,
        })
    }

    /// Finds the last revision that was certainly written before `time`. Searches the change log
    /// after the newest earlier base backup. If the log ends too early, or no earlier base backup
    /// remains, searches the first later one.
    fn resolve_time(
        &self,
        context: &Context,
        archive: &Archive,
        listing: &Listing,
        time: Moment,
    ) -> Result<ResolvedPoint, Failure> {
        let before = match self.select_base(listing) {
            Err(failure) if failure.code == Code::NotFound => None,
            chosen => Some(chosen?),
        };
        let (mut known, mut resolved) = (None, None);
        if let Some(entry) = before {
            let following = archive.log_after(entry)?;
            let RevisionAtTime { certain: seen, possible } = following.revision_at(time)?;
            // If clocks disagree, a base backup dated before `time` may hold later revisions.
            let dated = bases_in_scope(listing, self).filter(|base| {
                self.matches_base(base) && base.header.facts.timeline == entry.header.facts.timeline
            });
            let possible = possible.max(dated.map(|base| base.header.facts.last).max());
            let to = seen.map(|seen| seen.revision);
            known = to.or(Some(entry.header.facts.last));
            let found =
                ResolvedPoint { entry: entry.clone(), target: to, uncertain_until: possible };
            if Some(following.last()) > known {
                return Ok(found);
            }
            resolved = Some(found);
        }
        if let Some(later) = self.next_base(listing, before, time) {
            match archive.revision_at_time(later, time) {
                Ok(RevisionAtTime { certain: Some(seen), possible })
                    if Some(seen.revision) > known =>
                {
                    let to = Some(seen.revision).filter(|to| *to < later.header.facts.last);
                    return Ok(ResolvedPoint {
                        entry: later.clone(),
                        target: to,
                        uncertain_until: possible,
                    });
                }
                Ok(_) => {}
                Err(Error::Store(error)) => return Err(error.into()),
                Err(error) => context.warn(format!("cannot read a later restore point: {error}")),
            }
        }
        let first = bases_in_scope(listing, self).map(|base| base.header.facts.state_at).min();
        resolved.ok_or_else(|| match first.map(format_time) {
            Some(first) => self.no_base_error().remedy(format!(
                "choose a time after the first base backup ({first}); rekindle archive list \
                 ARCHIVE shows the restore points"
            )),
            None => self.no_base_error(),
        })
    }

    /// Refuses a time at which another timeline of the cluster has later changes. A `capture` that was stalled during a `save`
    /// continues its own timeline until its next base backup.
    fn ensure_no_timeline_overlap(
        &self,
        archive: &Archive,
        listing: &Listing,
        resolved: &ResolvedPoint,
        time: Moment,
    ) -> Result<(), Failure> {
        let own = &resolved.entry.header.facts;
        let is_other = |base: &&BaseEntry| {
            let facts = &base.header.facts;
            facts.cluster == own.cluster
                && facts.timeline != own.timeline
                && self.matches_base(base)
        };
        let Some(other) = listing.bases.iter().rfind(is_other) else { return Ok(()) };
        // An unreadable timeline does not block the one that is meant.
        let Ok(following) = archive.log_after(other) else { return Ok(()) };
        let revision = resolved.target.unwrap_or(own.last);
        let is_later = |seen: &RevisionTime| seen.at > own.ended_at && seen.revision > revision;
        if following.newest().ok().flatten().filter(is_later).is_none() {
            return Ok(());
        }
        let seen = following.revision_at(time).ok().and_then(|known| known.certain);
        let Some(later) = seen.filter(is_later) else { return Ok(()) };
        let message = format!(
            "two timelines cover the requested time: {} has revision {revision}, and {} has \
             revision {} from {}",
            own.timeline,
            other.header.facts.timeline,
            later.revision,
            format_time(later.at)
        );
        Err(Failure::refused(message).remedy(format!(
            "use @{}:{} to get the later changes. If etcd was rolled back before {}, use \
             @{}:{revision} instead",
            other.header.facts.timeline,
            later.revision,
            format_time(own.state_at),
            own.timeline
        )))
    }

    /// The first base backup after `time` on the timeline of `before`. Without `before`, the
    /// archive must have only one timeline.
    fn next_base<'a>(
        &self,
        listing: &'a Listing,
        before: Option<&BaseEntry>,
        time: Moment,
    ) -> Option<&'a BaseEntry> {
        let timeline = |base: &BaseEntry| base.header.facts.timeline;
        let all = || listing.bases.iter().filter(|base| self.is_in_scope(base));
        let own = timeline(before.or_else(|| all().next())?);
        if before.is_none() && all().any(|base| timeline(base) != own) {
            return None;
        }
        let later = all().filter(|it| timeline(it) == own && it.header.facts.state_at > time);
        later.min_by_key(|base| (base.header.facts.last, base.header.facts.index))
    }

    /// Refuses a revision that also exists in another cluster or timeline, in its change log or
    /// inside a later base backup.
    fn ensure_unique_revision(
        &self,
        archive: &Archive,
        listing: &Listing,
        entry: &BaseEntry,
        revision: Revision,
    ) -> Result<(), Failure> {
        let own = entry.header.facts.timeline;
        let is_other = |base: &&BaseEntry| base.header.facts.timeline != own;
        if self.later_bases(listing, revision).iter().any(is_other) {
            return Err(ambiguous_revision_error(revision));
        }
        for base in self.bases_before(listing, revision).into_iter().filter(is_other) {
            if archive.log_after(base)?.last() >= revision {
                return Err(ambiguous_revision_error(revision));
            }
        }
        Ok(())
    }

    /// Finds the base backup for a revision that has none of its own: the newest earlier one whose
    /// change log reaches it, or a later one that contains it.
    fn find_base_for_revision(
        &self,
        archive: &Archive,
        listing: &Listing,
        revision: Revision,
    ) -> Result<BaseEntry, Failure> {
        let mut reach = Vec::new();
        let mut farthest = None;
        for base in self.bases_before(listing, revision) {
            let last = archive.log_after(base)?.last();
            farthest = farthest.max(Some(last));
            if last >= revision {
                reach.push(base);
            }
        }
        let later = self.later_bases(listing, revision);
        let timeline = |base: &BaseEntry| base.header.facts.timeline;
        match (&reach[..], &later[..]) {
            ([one], later) if later.iter().all(|it| timeline(it) == timeline(one)) => {
                Ok((*one).clone())
            }
            ([], [later]) => Ok((*later).clone()),
            ([], []) => {
                let message = format!("revision {revision} is not in the archive");
                let near = match farthest {
                    Some(last) => format!("; the nearest earlier revision is {last}"),
                    None => String::new(),
                };
                Err(Failure::new(Code::NotFound, message + &near).remedy(
                    "run rekindle archive list ARCHIVE to see the restore points; a base backup \
                     also contains the earlier revisions that etcd had not compacted",
                ))
            }
            _ => Err(ambiguous_revision_error(revision)),
        }
    }

    /// The newest base backup before `revision` on each timeline.
    fn bases_before<'a>(&self, listing: &'a Listing, revision: Revision) -> Vec<&'a BaseEntry> {
        let mut newest: BTreeMap<_, &BaseEntry> = BTreeMap::new();
        // If `archive forget` derived one base backup from another, prefer the one with more
        // erased. The change log was erased too, so the other would give a state that the cluster
        // never had.
        let position = |base: &BaseEntry| {
            let facts = &base.header.facts;
            (facts.last, facts.term, facts.index, facts.has_erased, Reverse(facts.records))
        };
        for base in &listing.bases {
            let facts = &base.header.facts;
            if self.is_in_scope(base) && facts.last < revision {
                let known = newest.entry(facts.timeline).or_insert(base);
                if position(known) < position(base) {
                    *known = base;
                }
            }
        }
        newest.into_values().collect()
    }

    /// The first base backup after `revision` on each timeline that still contains that revision.
    fn later_bases<'a>(&self, listing: &'a Listing, revision: Revision) -> Vec<&'a BaseEntry> {
        let mut first: BTreeMap<_, &BaseEntry> = BTreeMap::new();
        for base in listing.bases.iter().filter(|base| self.is_in_scope(base)) {
            let facts = &base.header.facts;
            // The first revision is an empty etcd and has no record.
            let is_behind = revision > Revision::FIRST && facts.compact <= Some(revision);
            if is_behind && facts.last > revision {
                let known = first.entry(facts.timeline).or_insert(base);
                if facts.last < known.header.facts.last {
                    *known = base;
                }
            }
        }
        first.into_values().collect()
    }

    fn no_base_error(&self) -> Failure {
        let message = match self {
            Self::InCluster(cluster, point) => {
                format!("{} for cluster {cluster}", point.no_base_error().message)
            }
            Self::InTimeline(timeline, point) => {
                format!("{} on timeline {timeline}", point.no_base_error().message)
            }
            Self::Latest => "the archive has no base backup".to_owned(),
            Self::Revision(revision) => {
                format!("the archive has no base backup at revision {revision}")
            }
            Self::Time(time) => {
                format!("the archive has no base backup from before {}", format_time(*time))
            }
            Self::BaseName(name) | Self::FromBase(name, _) => {
                format!("the archive has no base backup named {name}")
            }
        };
        Failure::new(Code::NotFound, message)
            .remedy("run rekindle archive list ARCHIVE to see the restore points")
    }

    /// Selects the base backup for this point. Refuses if the cluster is ambiguous, or if an
    /// unreadable object may be the right one.
    fn select_base<'a>(&self, listing: &'a Listing) -> Result<&'a BaseEntry, Failure> {
        let fitting = || listing.bases.iter().filter(|base| self.matches_base(base));
        let newest = fitting().next_back().ok_or_else(|| self.no_base_error())?;
        if matches!(self.unscoped(), Self::BaseName(_)) {
            return Ok(newest);
        }
        let name = newest.name.rsplit('/').next().unwrap_or_default();
        let by_name = format!(
            "select a base backup by name, for example ARCHIVE@{name}; to include its change log, \
             add :latest, :REVISION or :TIME. rekindle archive list ARCHIVE -w json shows the names"
        );
        let unreadable: Vec<_> = match self.unscoped() {
            Self::Revision(revision) => listing.unreadable_at(*revision).collect(),
            _ => listing.unreadable_not_older_than(newest).collect(),
        };
        if let Some(error) = unreadable.first() {
            let count = unreadable.len();
            let message = format!(
                "cannot read {count} archive object(s) that may hold the requested restore point; \
                 first error: {error}"
            );
            return Err(Failure::new(Code::BadData, message).remedy(by_name));
        }
        let facts = &newest.header.facts;
        // For a time, a cluster with no earlier base backup may still be the intended one.
        let is_time = matches!(self.unscoped(), Self::Time(_));
        let has_other = bases_in_scope(listing, self).any(|base| {
            base.header.facts.cluster != facts.cluster && (is_time || self.matches_base(base))
        });
        if has_other {
            let message = "the archive has matching backups of several cluster IDs";
            return Err(ambiguous(message.to_owned()));
        }
        // Order by raft position within a timeline, because clocks may differ.
        let of_timeline = |base: &&BaseEntry| base.header.facts.timeline == facts.timeline;
        if matches!(self.unscoped(), Self::Revision(_)) && !fitting().all(|base| of_timeline(&base))
        {
            let message = format!(
                "revision {} exists on several timelines, because the cluster was restored",
                facts.last
            );
            return Err(ambiguous(message));
        }
        let mut in_scope: Vec<_> = bases_in_scope(listing, self).filter(of_timeline).collect();
        in_scope.sort_by_cached_key(|base| base.sort_key());
        if !is_time {
            return Ok(in_scope
                .into_iter()
                .rfind(|base| self.matches_base(base))
                .unwrap_or(newest));
        }
        Ok(self.last_base_before_time(in_scope).unwrap_or(newest))
    }

    /// The last base backup that is certainly from before the time. `bases` is in timeline order,
    /// which overrides the hosts' clocks. Base backups dated in the future are ignored.
    fn last_base_before_time<'a>(&self, mut bases: Vec<&'a BaseEntry>) -> Option<&'a BaseEntry> {
        bases.retain(|base| base.header.facts.state_at <= now());
        let fitting = bases.into_iter().skip_while(|base| !self.matches_base(base));
        let fitting: Vec<_> = fitting.take_while(|base| self.matches_base(base)).collect();
        let certain = last_monotonic_index(fitting.iter().map(|base| base.header.facts.state_at));
        certain.and_then(|place| fitting.get(place).copied())
    }
}

/// The base backups of the cluster and timeline that a point selects.
fn bases_in_scope<'a>(
    listing: &'a Listing,
    point: &PointSpec,
) -> impl Iterator<Item = &'a BaseEntry> {
    listing.bases.iter().filter(|base| point.is_in_scope(base))
}

fn ambiguous_revision_error(revision: Revision) -> Failure {
    ambiguous(format!("revision {revision} exists in several clusters or timelines"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording::test_context;
    use rekindle_archive::format::{
        ArchiveId, Generation, Header, ObjectFacts, ObjectId, ObjectKind, TimelineId,
    };
    use rekindle_archive::{EncryptionMode, Protection, Store};
    use rekindle_etcd::{ClusterId, MemberId, RaftIndex, RaftTerm};

    /// A base backup with the given cluster, timeline, revision and time.
    fn base_entry(cluster: u64, timeline: u8, revision: i64, state: i64) -> BaseEntry {
        let last = Revision::new(revision).unwrap();
        let facts = ObjectFacts {
            kind: ObjectKind::Base,
            archive: ArchiveId([0; 16]),
            timeline: TimelineId([timeline; 16]),
            id: ObjectId([0; 16]),
            first: last,
            last,
            compact: None,
            term: RaftTerm(1),
            index: RaftIndex(revision.unsigned_abs() + 100),
            state_at: Moment(state),
            ended_at: Moment(state),
            records: 1,
            keys: 1,
            logical_bytes: 1,
            new_bytes: 1,
            cluster: ClusterId(cluster),
            member: MemberId(1),
            etcd_version: String::new(),
            has_erased: false,
        };
        let name = format!("timelines/{timeline}/bases/{cluster}-{revision}-{state}.base");
        let header = Header {
            facts,
            flags: 0,
            generation: Generation::NONE,
            body_bytes: 0,
            body_digest: [0; 32],
        };
        BaseEntry { name, bytes: 0, header }
    }

    /// Checks the name of the chosen base backup, or the error message.
    fn check_choice(bases: &[BaseEntry], point: &str, want: &str) {
        let listing = Listing { bases: bases.to_vec(), unreadable: Vec::new() };
        let got = match PointSpec::parse(point, Moment(0)).unwrap().select_base(&listing) {
            Ok(base) => base.name.clone(),
            Err(failure) => failure.message,
        };
        assert!(got.contains(want), "{point}: {got}");
    }

    #[test]
    fn point_selects_one_base_or_is_refused() {
        let one = [base_entry(1, 1, 5, 100), base_entry(1, 1, 7, 200), base_entry(1, 1, 9, 300)];
        check_choice(&one, "latest", "1-9-300.base");
        check_choice(&one, "7", "1-7-200.base");
        check_choice(&one, "1970-01-01T00:00:00.200Z", "1-7-200.base");
        check_choice(&one, "1970-01-01T00:00:00.199Z", "1-5-100.base");
        check_choice(&one, "1-5-100.base", "1-5-100.base");
        check_choice(&one, "timelines/1/bases/1-5-100.base", "1-5-100.base");
        // A suffix of a name is not enough.
        check_choice(&one, ".base", "no base backup named .base");
        check_choice(&one, "00.base", "no base backup named 00.base");
        // A later base backup is not chosen, even if a slow clock dates it earlier.
        let slow = [base_entry(1, 1, 5, 100), base_entry(1, 1, 7, 300), base_entry(1, 1, 9, 90)];
        check_choice(&slow, "1970-01-01T00:00:00.200Z", "1-5-100.base");
        let fast = [base_entry(1, 1, 5, 900), base_entry(1, 1, 7, 100), base_entry(1, 1, 9, 300)];
        check_choice(&fast, "1970-01-01T00:00:00.200Z", "1-7-100.base");
        let reset = [base_entry(1, 1, 5, 100), base_entry(1, 1, 7, 0), base_entry(1, 1, 9, 300)];
        check_choice(&reset, "1970-01-01T00:00:00.200Z", "1-5-100.base");
        let ahead =
            [base_entry(1, 1, 5, 100), base_entry(1, 1, 7, i64::MAX), base_entry(1, 1, 9, 300)];
        check_choice(&ahead, "1970-01-01T00:00:00.400Z", "1-9-300.base");
        // A clock that went wrong does not make an old state the newest.
        check_choice(
            &[base_entry(1, 1, 9, 100), base_entry(1, 1, 7, 200)],
            "latest",
            "1-9-100.base",
        );
        // An interrupted `archive forget` leaves the erased base backup beside the original.
        let mut erased = base_entry(1, 1, 9, 300);
        erased.header.facts.has_erased = true;
        erased.name.insert(0, 'x');
        let [_, _, whole] = one;
        check_choice(&[erased.clone(), whole.clone()], "latest", "xtimelines/1/bases/1-9-300.base");
        check_choice(&[whole, erased], "latest", "xtimelines/1/bases/1-9-300.base");
    }

    #[test]
    fn unreadable_base_blocks_only_points_it_may_match() {
        for (timeline, revision, blocks) in
            [(1, 5, false), (1, 9, true), (1, 12, true), (2, 5, true)]
        {
            let timeline = TimelineId([timeline; 16]);
            let object = format!("/place/timelines/{timeline}/bases/{revision:020}-7-x.base");
            let unreadable = vec![Error::Missing { object }];
            let listing = Listing { bases: vec![base_entry(1, 1, 9, 300)], unreadable };
            let chosen = PointSpec::Latest.select_base(&listing);
            assert_eq!(chosen.is_err(), blocks, "{timeline}, {revision}");
        }
    }

    /// One timeline has a base backup at the revision. Another has the revision inside a later one.
    #[test]
    fn refuses_revision_in_two_timelines() {
        let protection =
            Protection { encryption: EncryptionMode::Unencrypted, signers: Vec::new() };
        let store = Store::memory().unwrap();
        let archive = Archive::init(store, Moment(0), &protection).unwrap();
        let check = |bases: &[BaseEntry], point: &str, want: &str| {
            let listing = Listing { bases: bases.to_vec(), unreadable: Vec::new() };
            let got = match PointSpec::parse(point, Moment(0)).unwrap().resolve(
                &test_context(),
                &archive,
                &listing,
            ) {
                Ok(resolved) => resolved.entry.name,
                Err(failure) => failure.message,
            };
            assert!(got.contains(want), "{point}: {got}");
        };
        let several = "in several clusters or timelines";
        let histories = [base_entry(1, 1, 5, 100), base_entry(1, 2, 9, 200)];
        check(&histories, "5", several);
        check(&histories, &format!("{}:5", TimelineId([1; 16])), "1-5-100.base");
        check(&histories, &format!("{}:5", TimelineId([2; 16])), "1-9-200.base");
        check(&histories, "9", "1-9-200.base");
        check(&histories, "7", "1-9-200.base");
        let clusters = [base_entry(1, 1, 5, 100), base_entry(2, 2, 9, 200)];
        check(&clusters, "5", several);
        check(&clusters, "0000000000000002:5", "2-9-200.base");
        let mut compacted = base_entry(1, 2, 9, 200);
        compacted.header.facts.compact = Revision::new(6);
        check(&[base_entry(1, 1, 5, 100), compacted], "5", "1-5-100.base");
    }

    #[test]
    fn refuses_ambiguous_cluster_or_timeline() {
        let clusters = [base_entry(1, 1, 5, 100), base_entry(2, 2, 5, 200)];
        check_choice(&clusters, "latest", "several cluster IDs");
        check_choice(&clusters, "1-5-100.base", "1-5-100.base");
        check_choice(&clusters, "0000000000000001:latest", "1-5-100.base");
        check_choice(&clusters, "0000000000000002:5", "2-5-200.base");
        check_choice(&clusters, "0000000000000001", "1-5-100.base");
        check_choice(&clusters, "0000000000000001:1970-01-01T00:00:09Z", "1-5-100.base");
        check_choice(&clusters, "0000000000000003:latest", "no base backup for cluster 3");
        // IDs are printed without leading zeros, as etcd prints them.
        check_choice(&clusters, &format!("{}:5", ClusterId(2)), "2-5-200.base");
        let histories =
            [base_entry(1, 1, 5, 100), base_entry(1, 1, 8, 150), base_entry(1, 2, 5, 200)];
        check_choice(&histories, "5", "revision 5 exists on several timelines");
        check_choice(&histories, "8", "1-8-150.base");
        check_choice(&histories, "latest", "1-5-200.base");
        let timeline = |number: u8| TimelineId([number; 16]);
        check_choice(&histories, &format!("{}:latest", timeline(1)), "1-8-150.base");
        check_choice(&histories, &timeline(1).to_string(), "1-8-150.base");
        check_choice(&histories, &format!("{}:5", timeline(1)), "1-5-100.base");
        check_choice(&histories, &format!("{}:5", timeline(2)), "1-5-200.base");
        check_choice(
            &histories,
            &format!("{}:8", timeline(2)),
            "no base backup at revision 8 on timeline",
        );
    }
}
