//! Resolves a selector to a base backup and a revision. Among the histories that the records and the
//! evidence leave, that takes three steps:
//!
//! 1. [`Resolver::choose_cluster`] adds the cluster if the archive has several.
//! 2. [`Resolver::find`] looks for the position, and treats each timeline as a history of its own.
//! 3. [`Resolver::find_across_restarts`] corrects that answer if the timelines continue each other.
//!    Comparing timelines is expensive, so it happens only if the answer depends on it.

use super::candidates::{Candidate, Candidates};
use super::catalog::{Catalog, ClusterSpan, Narrowed};
use super::lineage::original_of;
use super::resolution::{
    Ambiguity, AmbiguityCause, Note, Outcome, Reason, Resolution, ResolvedPoint,
};
use super::selector::{Position, Selector};
use super::view::END_OF_TIME;
use crate::catalog::Listing;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::format::segment::{RevisionAtTime, RevisionTime, last_monotonic_index};
use crate::plan::entry::BaseEntry;
use rekindle_etcd::Revision;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Minimum time without a backup, in milliseconds, after which a cluster counts as retired while
/// others are still backed up. Two days allow a nightly backup to fail once.
pub(super) const RETIRED_AFTER_MS: i64 = 2 * 24 * 3_600_000;

/// Finds the restore point that a selector names.
///
/// # Errors
/// Fails if the catalogue cannot read a fact on which the answer depends.
pub fn resolve(
    catalog: &Catalog<'_>,
    selector: &Selector,
    now: Moment,
) -> Result<Resolution, Error> {
    let listing = catalog.listing();
    if selector.names_timeline() {
        return infer(catalog, listing, selector, now);
    }
    let narrowed = catalog.narrowed(selector.at, now, |it| selector.is_in_scope(it))?;
    let mut resolution = match (contest(catalog, selector, now)?, narrowed) {
        (Some(ambiguity), _) => ambiguity.into(),
        (None, Some(narrowed)) => resolve_narrowed(catalog, &narrowed, selector, now)?,
        (None, None) => infer(catalog, listing, selector, now)?,
    };
    if let Outcome::Point(point) = &resolution.outcome
        && let Some(ambiguity) = doubt(catalog, selector, point, now)?
    {
        resolution = ambiguity.into();
    }
    resolution.notes.extend(catalog.records()?.ignored.iter().cloned().map(Note::RecordIgnored));
    Ok(resolution)
}

impl From<Ambiguity> for Resolution {
    fn from(ambiguity: Ambiguity) -> Self {
        Self { outcome: Outcome::Ambiguous(ambiguity), notes: Vec::new() }
    }
}

/// An ambiguity with the histories of a catalogue as its choices.
fn choices_of(
    catalog: &Catalog<'_>,
    cause: AmbiguityCause,
    selector: &Selector,
    now: Moment,
) -> Result<Ambiguity, Error> {
    Ok(Ambiguity { cause, choices: Candidates::of_histories(catalog, now)?.choices(selector)? })
}

/// The choice between a history that has run again after a record gave it up, and its successor.
fn contest(
    catalog: &Catalog<'_>,
    selector: &Selector,
    now: Moment,
) -> Result<Option<Ambiguity>, Error> {
    let standing = catalog.standing(now)?.filter(|_| !selector.has_scope());
    let Some(standing) = standing else { return Ok(None) };
    let Some(history) = standing.contested(selector.at) else { return Ok(None) };
    let candidates = Candidates::of_histories(catalog, now)?;
    let is_complete = catalog.records()?.corrupt == 0;
    let successor = standing.instead_of(&candidates, history, selector.at).filter(|_| is_complete);
    let cause = AmbiguityCause::Returned(history.span.cluster);
    let ambiguity = Ambiguity { cause, choices: candidates.choices(selector)? };
    Ok(Some(ambiguity.recommending(successor.map(|history| history.span))))
}

/// Why the history of `point` may not be the one that `latest` or a time means.
fn doubt(
    catalog: &Catalog<'_>,
    selector: &Selector,
    point: &ResolvedPoint,
    now: Moment,
) -> Result<Option<Ambiguity>, Error> {
    let continued = catalog.standing(now)?.and_then(|standing| standing.continued_history());
    let is_continued = continued.is_some_and(|it| it.timelines.contains(&point.timeline()));
    let time = match selector.at {
        Position::Revision(_) => return Ok(None),
        Position::Latest | Position::Base if is_continued => return Ok(None),
        Position::Latest | Position::Base => END_OF_TIME,
        Position::Time(time) => time,
    };
    if catalog.records()?.corrupt > 0 {
        let ambiguity = choices_of(catalog, AmbiguityCause::CorruptRecord, selector, now)?;
        if ambiguity.choices.iter().filter(|choice| choice.span.first_seen <= time).count() > 1 {
            // An estimate would prefer the last history, which the record may have discarded.
            return Ok(Some(ambiguity.recommending(None)));
        }
    }
    if time < END_OF_TIME
        && let Some(fork) = catalog.misdated_fork(&point.entry, time, now)?
    {
        let ambiguity = choices_of(catalog, AmbiguityCause::Forked(fork), selector, now)?;
        return Ok(Some(ambiguity.recommending(None)));
    }
    if selector.has_scope() || is_continued {
        return Ok(None);
    }
    let Some(original) = original_of(catalog, &point.entry, now)? else { return Ok(None) };
    let cause = AmbiguityCause::RestoredElsewhere(point.entry.cluster());
    Ok(Some(choices_of(catalog, cause, selector, now)?.recommending(Some(original))))
}

/// Resolves a selector in a part of the catalogue `whole`, and notes what was left out.
fn resolve_narrowed(
    whole: &Catalog<'_>,
    narrowed: &Narrowed<'_>,
    selector: &Selector,
    now: Moment,
) -> Result<Resolution, Error> {
    let Narrowed { catalog, restored } = narrowed;
    let Resolution { outcome, mut notes } = infer(catalog, whole.listing(), selector, now)?;
    let (mut point, standing) = match (outcome, whole.standing(now)?, selector.at) {
        (Outcome::Point(point), Some(standing), _) => (point, standing),
        // A revision that only a copy or a discarded history has can mean nothing else.
        (Outcome::Unavailable(_), _, Position::Revision(_)) => {
            return infer(whole, whole.listing(), selector, now);
        }
        (Outcome::Ambiguous(ambiguity), ..) => {
            return infer_within(whole, catalog, selector, ambiguity, now);
        }
        (outcome, ..) => return Ok(Resolution { outcome, notes }),
    };
    if selector.has_scope() || matches!(selector.at, Position::Revision(_)) {
        return Ok(Resolution { outcome: Outcome::Point(point), notes });
    }
    let history = standing.history_with(point.timeline());
    let source = restored.map(|(_, source)| standing.history_with(source.timeline));
    // Records settle no choice in favour of a history that they do not explain, or by wrong dates.
    let is_doubted = match history.filter(|it| standing.is_unexplained(it)) {
        Some(history) => {
            let interruptions = standing.interruptions_of(history, selector.at);
            !is_inferred_without(whole, &interruptions, selector, &point, now)?
        }
        None => false,
    };
    let is_unexplained = is_doubted
        || standing.is_last_by_wrong_dates(point.timeline(), selector.at)
        || source.is_some_and(|source| source != history)
        || standing.has_wrong_dates(selector.at);
    if is_unexplained {
        let choices = |catalog| choices_of(catalog, AmbiguityCause::Clusters, selector, now);
        let refusal = choices(whole)?.recommending(choices(catalog)?.recommended());
        return infer_within(whole, catalog, selector, refusal, now);
    }
    let cluster = point.entry.cluster();
    let others = standing.spans_except(cluster);
    notes.retain(|note| !matches!(note, Note::ClusterChosen { .. }));
    notes.extend((!others.is_empty()).then_some(Note::ClusterChosen { cluster, others }));
    if let Position::Time(time) = selector.at
        && let Some(discarded) = standing.discarded_at(time)
    {
        notes.push(Note::Discarded(Selector::in_timeline(discarded.id, selector.at)));
    }
    if let Some((cluster, source)) = *restored
        && point.revision() > source.revision
        && standing.history_with(source.timeline) == history
    {
        let exact = Selector::in_timeline(source.timeline, Position::Revision(source.revision));
        if let Outcome::Point(origin) = infer(catalog, whole.listing(), &exact, now)?.outcome {
            let given_up =
                Selector::in_timeline(point.timeline(), Position::Revision(point.revision()));
            notes.push(Note::RestoredWithoutBackup {
                cluster,
                revision: source.revision,
                given_up,
            });
            point = Box::new(ResolvedPoint { has_given_up_later: true, ..*origin });
        }
    }
    Ok(Resolution { outcome: Outcome::Point(point), notes })
}

/// Whether the backups suggest `point` once some rolled-back timelines are left out. These seem to
/// run beside the cluster that the rollback resumed.
fn is_inferred_without(
    whole: &Catalog<'_>,
    rolled_back: &[TimelineId],
    selector: &Selector,
    point: &ResolvedPoint,
    now: Moment,
) -> Result<bool, Error> {
    if rolled_back.is_empty() {
        return Ok(false);
    }
    let remaining = whole.of_histories(|timeline| !rolled_back.contains(&timeline));
    let inferred = infer(&remaining, whole.listing(), selector, now)?.outcome;
    Ok(matches!(inferred, Outcome::Point(it) if it.entry == point.entry))
}

/// The restore point that the backups of the catalogue `whole` suggest, if its `part` has it.
/// Otherwise `refusal`, which recommends nothing if the backups favour another history of `part`,
/// if the dates are wrong, or in place of a history that has started over.
fn infer_within(
    whole: &Catalog<'_>,
    part: &Catalog<'_>,
    selector: &Selector,
    refusal: Ambiguity,
    now: Moment,
) -> Result<Resolution, Error> {
    let inferred = infer(whole, whole.listing(), selector, now)?;
    let Some(standing) = whole.standing(now)? else { return Ok(inferred) };
    let is_contradicted = match &inferred.outcome {
        Outcome::Point(it) if standing.is_last_by_wrong_dates(it.timeline(), selector.at) => true,
        Outcome::Point(point) if part.bases().contains(&point.entry) => return Ok(inferred),
        Outcome::Ambiguous(other) if other.recommended() != refusal.recommended() => {
            let remaining = Candidates::of_histories(part, now)?.all;
            other.recommended().is_none_or(|span| remaining.iter().any(|it| it.span == span))
        }
        _ => false,
    };
    let mut accidents =
        standing.histories.iter().filter(|it| standing.started_over.contains(&it.id));
    let is_doubtful = is_contradicted
        || standing.has_wrong_dates(selector.at)
        || accidents.any(|history| Some(history.span) == refusal.recommended());
    Ok(if is_doubtful { refusal.recommending(None) } else { refusal }.into())
}

/// Resolves a selector from the backups alone. `listing` has the unreadable base backups.
fn infer(
    catalog: &Catalog<'_>,
    listing: &Listing,
    selector: &Selector,
    now: Moment,
) -> Result<Resolution, Error> {
    let mut resolver = Resolver { catalog, listing, now, notes: Vec::new() };
    let selector = &resolver.choose_cluster(selector)?;
    let found = resolver.find(selector);
    let outcome = match resolver.find_across_restarts(selector, found) {
        Ok(point) => Outcome::Point(Box::new(point)),
        Err(Miss::Unavailable(reason)) => Outcome::Unavailable(reason),
        Err(Miss::Ambiguous(cause @ AmbiguityCause::Overlap { .. })) => {
            Outcome::Ambiguous(Ambiguity { cause, choices: Vec::new() })
        }
        Err(Miss::Ambiguous(cause)) => {
            // The selector is ambiguous even if the choices cannot be described.
            let choices = Candidates::of_histories(catalog, now)
                .and_then(|candidates| candidates.choices(selector))
                .unwrap_or_default();
            Outcome::Ambiguous(Ambiguity { cause, choices })
        }
        Err(Miss::Failed(error)) => return Err(error),
    };
    Ok(Resolution { outcome, notes: resolver.notes })
}

/// Why a step found no single restore point.
#[derive(Debug)]
pub(super) enum Miss {
    Ambiguous(AmbiguityCause),
    Unavailable(Reason),
    Failed(Error),
}

impl From<Error> for Miss {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Miss {
    /// Whether the point is certainly not where it was sought, so that it may be sought elsewhere.
    fn is_absent(&self) -> bool {
        matches!(self, Self::Unavailable(reason) if !matches!(reason, Reason::Unreadable { .. }))
    }
}

type Found = Result<ResolvedPoint, Miss>;

pub(super) struct Resolver<'a> {
    pub catalog: &'a Catalog<'a>,
    /// The listing of the whole archive.
    pub listing: &'a Listing,
    pub now: Moment,
    pub notes: Vec<Note>,
}

/// Step 1: the cluster.
impl Resolver<'_> {
    /// Adds the intended cluster to a selector that has no scope, if the evidence is conclusive.
    /// Each restore creates a new cluster ID, and a later restore normally means that successor.
    fn choose_cluster(&mut self, selector: &Selector) -> Result<Selector, Error> {
        let spans = self.catalog.clusters();
        if selector.has_scope() || spans.len() < 2 {
            return Ok(selector.clone());
        }
        // etcd on an emptied directory has the ID of the original cluster again. That ID then seems
        // to run beside the clusters that were restored in between, but its histories do not.
        let candidates = if any_concurrent(spans.iter()) {
            Candidates::of_histories(self.catalog, self.now)?
        } else {
            Candidates::of_clusters(self.catalog, self.now)?
        };
        let matching = candidates.matching(selector)?;
        let at = match selector.at {
            Position::Time(time) => time,
            _ => Moment(i64::MAX),
        };
        let current =
            current_at(&matching, at, |later, earlier| candidates.is_unrelated(later, earlier));
        let Some(current) = current else { return Ok(selector.clone()) };
        let cluster = current.span.cluster;
        let others = matching.iter().filter(|other| other.span.cluster != cluster);
        if let Position::Revision(revision) = selector.at {
            let earlier: Vec<_> =
                others.map(|other| candidates.selector(other, selector.at)).collect();
            if !current.is_restored || earlier.is_empty() {
                return Ok(selector.clone());
            }
            self.notes.push(Note::RevisionAfterRestore { cluster, revision, earlier });
        } else {
            let others = others.map(|other| other.span).collect();
            self.notes.push(Note::ClusterChosen { cluster, others });
        }
        Ok(Selector::in_cluster(cluster, selector.at))
    }
}

/// The candidate that was current at time `at`, if it has replaced the earlier clusters. Retired
/// clusters, such as an abandoned restore, are ignored.
///
/// Only a restore explains a lower revision than that of an earlier cluster. Otherwise etcd was
/// probably started on an empty directory, and that cluster is unlikely to be the one to restore.
pub(super) fn current_at<'a>(
    all: &[&'a Candidate],
    at: Moment,
    is_unrelated: impl Fn(&Candidate, &Candidate) -> bool,
) -> Option<&'a Candidate> {
    // The latest time at which any cluster was seen, up to `then`.
    let seen = |then: Moment| {
        let begun = all.iter().filter(|candidate| candidate.span.first_seen <= then);
        begun.map(|candidate| candidate.span.last_seen.min(then)).max().unwrap_or_default()
    };
    let seen_by_then = seen(at);
    let seen_last = seen(Moment(i64::MAX));
    let is_active = |candidate: &&Candidate| {
        let now = if candidate.span.first_seen <= at { seen_by_then } else { seen_last };
        !candidate.span.is_silent(now, RETIRED_AFTER_MS)
    };
    let mut active = all.iter().copied().filter(is_active);
    let selected = active.clone().rfind(|candidate| candidate.span.first_seen <= at)?;
    // A cluster that was restored from the selected one later did not exist at that time. Any other
    // cluster may have been running long before its first backup.
    let is_later_restore = |other: &Candidate| {
        other.span.first_seen > at && other.is_restored && !is_unrelated(other, selected)
    };
    if active.any(|other| other.span.runs_beside(&selected.span) && !is_later_restore(other)) {
        return None;
    }
    let is_other = |other: &&Candidate| other.span.cluster != selected.span.cluster;
    let mut earlier: Vec<_> = all.iter().copied().take_while(|other| *other != selected).collect();
    // A retired cluster between two histories of the selected one is an abandoned restore.
    let began = all.iter().find(|other| !is_other(other))?.span.first_seen;
    earlier.retain(|other| is_other(other) && (is_active(other) || other.span.first_seen <= began));
    let recent: Vec<_> = earlier.iter().copied().filter(is_active).collect();
    let went_back =
        earlier.iter().any(|other| other.span.last_revision > selected.span.last_revision);
    let is_related = |other: &&Candidate| !is_unrelated(selected, other);
    let has_replaced = if any_concurrent(recent.iter().map(|other| &other.span)) {
        selected.is_restored && recent.iter().all(is_related)
    } else if went_back {
        selected.is_restored && earlier.iter().rev().any(is_related)
    } else {
        recent.is_empty() || earlier.iter().rev().any(is_related)
    };
    has_replaced.then_some(selected)
}

fn any_concurrent<'a>(spans: impl Iterator<Item = &'a ClusterSpan> + Clone) -> bool {
    spans.clone().any(|one| spans.clone().any(|other| one.runs_beside(other)))
}

/// Step 2: the position, with each timeline on its own.
impl<'a> Resolver<'a> {
    fn find(&mut self, selector: &Selector) -> Found {
        if let Some(cluster) = selector.cluster
            && !self.catalog.has_cluster(cluster)
        {
            return Err(Miss::Unavailable(Reason::NoCluster(cluster)));
        }
        if selector.base.is_some() {
            let named = self.catalog.bases_in_scope(selector).pop();
            let named = named.ok_or_else(|| Miss::Unavailable(Reason::NoBase(selector.clone())))?;
            return self.find_from_base(named, selector.at);
        }
        match selector.at {
            Position::Latest | Position::Base => {
                self.find_from_base(self.select_base(selector)?, selector.at)
            }
            Position::Revision(revision) => self.find_revision(selector, revision),
            Position::Time(time) => {
                let point = self.find_time(selector, time)?;
                match self.overlap(selector, &point, time) {
                    Some(cause) => Err(Miss::Ambiguous(cause)),
                    None => Ok(point),
                }
            }
        }
    }

    /// Finds a position using only the given base backup and the change log after it.
    fn find_from_base(&self, base: &BaseEntry, at: Position) -> Found {
        if at == Position::Base {
            return Ok(ResolvedPoint::new(base, base.revision()));
        }
        let log = self.catalog.log_after(base)?;
        let first = base.revision();
        let last = log.last();
        match at {
            Position::Latest => Ok(ResolvedPoint::new(base, last)),
            Position::Revision(revision)
                if base.holds_earlier(revision) || (first..=last).contains(&revision) =>
            {
                Ok(ResolvedPoint::new(base, revision))
            }
            Position::Time(time) if base.time() <= time => {
                Ok(point_at_time(base, log.revision_at(time)?))
            }
            _ => Err(Miss::Unavailable(Reason::OutsideBase { first, last })),
        }
    }

    /// Finds the last revision that was certainly written before `time`. Searches the change log
    /// after the newest earlier base backup. If the log ends too early, or no earlier base backup
    /// remains, searches the first later one.
    fn find_time(&mut self, selector: &Selector, time: Moment) -> Found {
        let before = match self.select_base(selector) {
            Err(miss) if miss.is_absent() => None,
            selected => Some(selected?),
        };
        let mut found = None;
        if let Some(base) = before {
            let log = self.catalog.log_after(base)?;
            let mut point = point_at_time(base, log.revision_at(time)?);
            // If clocks disagree, a base backup dated before `time` may hold later revisions.
            let own = self.catalog.bases_of_timeline(base.timeline());
            let dated = own.filter(|other| selector.matches(other)).map(BaseEntry::revision);
            point.uncertain_until = point.uncertain_until.max(dated.max());
            if log.last() > point.revision() {
                return Ok(point);
            }
            found = Some(point);
        }
        if let Some(later) = self.base_after_time(selector, before, time) {
            let known = found.as_ref().map(ResolvedPoint::revision);
            match self.catalog.revision_inside(later, time) {
                Ok(inside) if inside.certain.map(|certain| certain.revision) > known => {
                    return Ok(point_at_time(later, inside));
                }
                Ok(_) => {}
                Err(error @ Error::Store(_)) => return Err(error.into()),
                Err(error) => self.notes.push(Note::LaterBaseUnreadable(error)),
            }
        }
        found.ok_or_else(|| {
            let times = self.catalog.bases_in_scope(selector).into_iter().map(BaseEntry::time);
            Miss::Unavailable(match times.min() {
                Some(first) => Reason::TooEarly { selector: selector.clone(), first },
                None => Reason::NoBase(selector.clone()),
            })
        })
    }

    /// The first base backup after `time` on the timeline of `before`. Without `before`, the
    /// selector's scope must have only one timeline.
    fn base_after_time(
        &self,
        selector: &Selector,
        before: Option<&BaseEntry>,
        time: Moment,
    ) -> Option<&'a BaseEntry> {
        let in_scope = self.catalog.bases_in_scope(selector);
        let timeline = before.or(in_scope.first().copied())?.timeline();
        if before.is_none() && in_scope.iter().any(|base| base.timeline() != timeline) {
            return None;
        }
        in_scope
            .into_iter()
            .filter(|base| base.timeline() == timeline && base.time() > time)
            .min_by_key(|base| (base.revision(), base.header.facts.index))
    }

    /// Checks whether another timeline of the cluster has changes that are later than `point` but
    /// not later than `time`. An unreadable timeline does not block the one that is meant.
    fn overlap(
        &self,
        selector: &Selector,
        point: &ResolvedPoint,
        time: Moment,
    ) -> Option<AmbiguityCause> {
        let own = &point.entry;
        let mut bases = self.catalog.bases_of_cluster(own.cluster());
        let other =
            bases.rfind(|base| base.timeline() != own.timeline() && selector.matches(base))?;
        let log = self.catalog.log_after(other).ok()?;
        let is_later = |written: &RevisionTime| {
            written.at > own.header.facts.ended_at && written.revision > point.revision()
        };
        // The end of the log costs one request, and usually settles the question.
        log.newest().ok()?.filter(is_later)?;
        Some(AmbiguityCause::Overlap {
            timeline: own.timeline(),
            saved_at: own.time(),
            revision: point.revision(),
            other: other.timeline(),
            later: log.revision_at(time).ok()?.certain.filter(is_later)?,
        })
    }

    /// Finds a revision in a base backup of its own, else in the change log after an earlier base
    /// backup, else inside a later one. Only one timeline may have it.
    fn find_revision(&self, selector: &Selector, revision: Revision) -> Found {
        let exact = match self.select_base(selector) {
            Err(miss) if miss.is_absent() => None,
            selected => Some(selected?),
        };
        let mut sources = Vec::from_iter(exact);
        let mut nearest = None;
        for base in self.bases_before(selector, revision) {
            if exact.is_some_and(|exact| exact.timeline() == base.timeline()) {
                continue;
            }
            let last = self.catalog.log_after(base)?.last();
            nearest = nearest.max(Some(last));
            if last >= revision {
                sources.push(base);
            }
        }
        sources.extend(self.bases_holding(selector, revision));
        let Some(best) = sources.first() else {
            return Err(Miss::Unavailable(Reason::NoRevision { revision, nearest }));
        };
        if sources.iter().any(|base| base.timeline() != best.timeline()) {
            return Err(Miss::Ambiguous(AmbiguityCause::Revision(revision)));
        }
        Ok(ResolvedPoint::new(best, revision))
    }

    /// The newest base backup before `revision` on each timeline.
    fn bases_before(&self, selector: &Selector, revision: Revision) -> Vec<&'a BaseEntry> {
        // If `archive forget` derived one base backup from another, prefer the one with more
        // erased. The change log was erased too, so the other would give a state that the cluster
        // never had.
        let position = |base: &BaseEntry| {
            let facts = &base.header.facts;
            (facts.last, facts.term, facts.index, facts.has_erased, Reverse(facts.records))
        };
        let mut newest = BTreeMap::new();
        for base in self.catalog.bases_in_scope(selector) {
            if base.revision() < revision {
                let known = newest.entry(base.timeline()).or_insert(base);
                if position(known) < position(base) {
                    *known = base;
                }
            }
        }
        newest.into_values().collect()
    }

    /// The first base backup after `revision` on each timeline that still holds that revision.
    fn bases_holding(&self, selector: &Selector, revision: Revision) -> Vec<&'a BaseEntry> {
        let mut first = BTreeMap::new();
        for base in self.catalog.bases_in_scope(selector) {
            if base.holds_earlier(revision) {
                let known = first.entry(base.timeline()).or_insert(base);
                if base.revision() < known.revision() {
                    *known = base;
                }
            }
        }
        first.into_values().collect()
    }

    /// The newest base backup that matches the selector. Refuses if its cluster is ambiguous, or if
    /// an unreadable base backup may be the right one.
    pub(super) fn select_base(&self, selector: &Selector) -> Result<&'a BaseEntry, Miss> {
        let in_scope = self.catalog.bases_in_scope(selector);
        let matching: Vec<_> =
            in_scope.iter().copied().filter(|base| selector.matches(base)).collect();
        let Some(&newest) = matching.last() else {
            return Err(Miss::Unavailable(Reason::NoBase(selector.clone())));
        };
        let listing = self.listing;
        let unreadable: Vec<_> = match selector.at {
            Position::Revision(revision) => listing.unreadable_at(revision).collect(),
            _ => (listing.unreadable_not_older_than(newest))
                .filter(|error| !self.catalog.archive().is_cold_before(error, newest))
                .collect(),
        };
        if let Some(error) = unreadable.first() {
            return Err(Miss::Unavailable(Reason::Unreadable {
                count: unreadable.len(),
                first_error: error.to_string(),
                readable: newest.file_name().to_owned(),
            }));
        }
        // For a time, a cluster with no earlier base backup may still be the intended one.
        let is_time = matches!(selector.at, Position::Time(_));
        let rivals = if is_time { &in_scope } else { &matching };
        if rivals.iter().any(|base| base.cluster() != newest.cluster()) {
            return Err(Miss::Ambiguous(AmbiguityCause::Clusters));
        }
        if let Position::Revision(revision) = selector.at
            && matching.iter().any(|base| base.timeline() != newest.timeline())
        {
            return Err(Miss::Ambiguous(AmbiguityCause::BasesAtRevision(revision)));
        }
        // Order by raft position within a timeline, because clocks may differ.
        let mut ordered = in_scope;
        ordered.retain(|base| base.timeline() == newest.timeline());
        ordered.sort_by_cached_key(|base| base.sort_key());
        let selected = if is_time {
            self.last_base_before_time(selector, ordered)
        } else {
            ordered.into_iter().rfind(|base| selector.matches(base))
        };
        Ok(selected.unwrap_or(newest))
    }

    /// The last base backup that is certainly from before the time. `bases` is in timeline order,
    /// which overrides the hosts' clocks. Base backups dated in the future are ignored.
    fn last_base_before_time(
        &self,
        selector: &Selector,
        bases: Vec<&'a BaseEntry>,
    ) -> Option<&'a BaseEntry> {
        let before: Vec<_> = bases
            .into_iter()
            .filter(|base| base.time() <= self.now)
            .skip_while(|base| !selector.matches(base))
            .take_while(|base| selector.matches(base))
            .collect();
        let certain = last_monotonic_index(before.iter().map(|base| base.time()))?;
        before.get(certain).copied()
    }
}

/// The restore point for the result of a search in or after `base`.
fn point_at_time(base: &BaseEntry, found: RevisionAtTime) -> ResolvedPoint {
    let revision = found.certain.map_or(base.revision(), |certain| certain.revision);
    ResolvedPoint { uncertain_until: found.possible, ..ResolvedPoint::new(base, revision) }
}

/// Step 3: a history that restarts of `capture` have split into timelines.
impl Resolver<'_> {
    /// Replaces the result of [`Self::find`] if the cluster's other timelines give a better one.
    fn find_across_restarts(&mut self, selector: &Selector, found: Found) -> Found {
        let in_scope = self.catalog.bases_in_scope(selector);
        let Some(newest) = in_scope.last() else { return found };
        let timelines = &self.catalog.timelines_of(newest.cluster());
        if selector.base.is_some()
            || timelines.len() < 2
            || in_scope.iter().any(|base| base.cluster() != newest.cluster())
        {
            return found;
        }
        let at = selector.at;
        let is_absent = found.as_ref().is_err_and(Miss::is_absent);
        let better = match (at, &found) {
            (Position::Time(_), _) if is_absent => {
                self.in_earlier_timeline(timelines, newest.timeline(), at)?
            }
            (Position::Revision(_), _) if is_absent && selector.timeline.is_some() => {
                self.in_earlier_timeline(timelines, newest.timeline(), at)?
            }
            _ if selector.timeline.is_some() => None,
            (Position::Revision(_), Err(Miss::Ambiguous(_))) => self.shared(timelines, at)?,
            (Position::Time(_), Err(Miss::Ambiguous(_))) => self.farthest(timelines, at)?,
            (Position::Latest, Ok(point)) if self.has_longer_log(timelines, point)? => {
                self.farthest(timelines, at)?
            }
            _ => None,
        };
        better.map_or(found, Ok)
    }

    /// Finds the position in each timeline that has it.
    fn in_each(
        &mut self,
        timelines: &[TimelineId],
        at: Position,
    ) -> Result<Vec<ResolvedPoint>, Miss> {
        let mut points = Vec::new();
        for timeline in timelines {
            match self.find(&Selector::in_timeline(*timeline, at)) {
                Err(miss) if miss.is_absent() => {}
                found => points.push(found?),
            }
        }
        Ok(points)
    }

    /// Finds the position in the timelines that `own` continues.
    fn in_earlier_timeline(
        &mut self,
        timelines: &[TimelineId],
        own: TimelineId,
        at: Position,
    ) -> Result<Option<ResolvedPoint>, Miss> {
        let mut points = self.in_each(timelines, at)?;
        let related = points.iter().map(ResolvedPoint::timeline).chain([own]);
        let histories = self.catalog.histories_among(related)?;
        points.retain(|point| histories.back_from(own).any(|earlier| earlier == point.timeline()));
        Ok(best(points))
    }

    /// Finds a revision that several timelines have, if they are confirmed to be one history.
    fn shared(
        &mut self,
        timelines: &[TimelineId],
        at: Position,
    ) -> Result<Option<ResolvedPoint>, Miss> {
        let points = self.in_each(timelines, at)?;
        let histories = self.catalog.histories_among(points.iter().map(ResolvedPoint::timeline))?;
        let is_one_history = points
            .array_windows()
            .all(|[one, next]| histories.is_confirmed(one.timeline(), next.timeline()));
        Ok(best(points).filter(|_| is_one_history))
    }

    /// Finds the highest revision at the position, if the timelines that overlap there are
    /// confirmed to be one history. They overlap if a `save` starts a timeline while `capture`
    /// extends the previous one.
    fn farthest(
        &mut self,
        timelines: &[TimelineId],
        at: Position,
    ) -> Result<Option<ResolvedPoint>, Miss> {
        let mut points = self.in_each(timelines, at)?;
        if let Position::Time(time) = at {
            points.retain(|point| point.entry.time() <= time);
        }
        let Some(last) = points.last() else { return Ok(None) };
        let newest = last.timeline();
        let floor = last.revision();
        points.retain(|point| point.revision() > floor || point.timeline() == newest);
        let histories = self.catalog.histories_among(points.iter().map(ResolvedPoint::timeline))?;
        points.retain(|point| histories.is_confirmed(point.timeline(), newest));
        Ok(best(points).filter(|point| point.timeline() != newest))
    }

    /// Whether the change log of one of `timelines` goes beyond a restore point.
    fn has_longer_log(
        &self,
        timelines: &[TimelineId],
        point: &ResolvedPoint,
    ) -> Result<bool, Error> {
        let mut ranges = self.catalog.log_ranges()?.iter();
        Ok(ranges.any(|range| timelines.contains(&range.timeline) && range.last > point.revision()))
    }
}

/// Chooses the highest revision among points of one history, given oldest timeline first. Of equal
/// revisions, prefers the newest base backup at that revision, as within a timeline. Otherwise
/// prefers the oldest timeline, which knows when the revision was written.
fn best(points: Vec<ResolvedPoint>) -> Option<ResolvedPoint> {
    points.into_iter().reduce(|best, next| {
        let is_newer_base = next.revision() == best.revision() && next.target.is_none();
        if is_newer_base || next.revision() > best.revision() { next } else { best }
    })
}
