//! Determines which objects the base backups and the retained log need.

use super::successors::find_successors;
use crate::catalog::dependencies::{find_missing_in, is_listed, required_objects};
use crate::catalog::inventory::Inventory;
use crate::catalog::marks::{DeletionMark, age, is_data_name, marks, remove};
use crate::catalog::verified::VerificationHistory;
use crate::catalog::{Archive, Listing, object};
use crate::error::Error;
use crate::format::base::Part;
use crate::format::header::{MAX_HEADER_LEN, Moment};
use crate::format::{ObjectFacts, ObjectKind, TimelineId};
use crate::names;
use crate::plan::cover::{LogRange, SegmentEntry, cover_from, subtract_ranges, superseding};
use crate::plan::entry::BaseEntry;
use crate::plan::log_needs::{Range, log_dependencies};
use crate::plan::retain::{LogAnchors, RetentionContext, newest_first};
use crate::plan::succession::successions;
use crate::plan::verdict::VerificationLevel;
use crate::prune::{MAX_CLOCK_SKEW_MS, PruneRequest, PruneSummary};
use crate::read::read_base;
use crate::store::{ListedObject, StoreErrorKind};
use rekindle_etcd::Revision;
use roaring::RoaringBitmap;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The parts (packs and log ranges) of each base backup, by name. Parts never change and can be
/// cached, unlike the segments that hold them, which are merged.
pub(super) type PartsByBase = BTreeMap<String, Vec<Part>>;

/// The state of the archive as a prune sees it.
pub(super) struct PruneState {
    pub bases: Vec<BaseEntry>,
    pub parts: PartsByBase,
    /// The objects that each base backup needs, by the backup's name.
    needs: BTreeMap<String, BTreeSet<String>>,
    /// All packs, segments and member hashes.
    pub data: Vec<ListedObject>,
    /// The segments within the point-in-time recovery window, and those needed to restore them.
    log: BTreeSet<String>,
    pub retention: RetentionContext,
    /// The segments after the last base backup of each timeline and after the newest complete one,
    /// by the backup's name. They hold the newest data, so they are kept as long as the backup that
    /// they follow.
    tails: BTreeMap<String, BTreeSet<String>>,
    pub marks: Vec<DeletionMark>,
}

impl PruneState {
    /// Lists the archive, and reads the base backups whose lists of packs and log ranges are not in
    /// `known`.
    pub(super) fn load(
        archive: &Archive,
        request: &PruneRequest,
        mut known: PartsByBase,
    ) -> Result<Self, Error> {
        // List data before base backups, so that the objects of a backup that starts in between are
        // not listed.
        let listed = archive.store().list(names::TIMELINES)?;
        let data: Vec<_> = listed.into_iter().filter(|it| is_data_name(&it.name)).collect();
        let mut listing = archive.list()?;
        if let Some(unreadable) = listing.unreadable.pop() {
            return Err(unreadable);
        }
        let inventory = Inventory::from_listing(data.iter().cloned());
        let (mut parts, mut needs) = (PartsByBase::new(), BTreeMap::new());
        for entry in &listing.bases {
            let of_base = match known.remove(&entry.name) {
                Some(of_base) => of_base,
                None => {
                    let all = read_base(archive, entry)?.parts.into_iter();
                    all.map(|part| Part { dead: RoaringBitmap::new(), ..part }).collect()
                }
            };
            needs.insert(entry.name.clone(), required_objects(&of_base, &inventory));
            parts.insert(entry.name.clone(), of_base);
        }
        let (mut log, marks) =
            (retained_log(archive, request, (&inventory, &listing.bases))?, marks(archive)?);
        let current = current_timelines(archive, &listing)?;
        let VerificationHistory { points: verified, loss, .. } = archive.verification_history()?;
        let found = |is_it: &dyn Fn(Option<VerificationLevel>) -> bool| -> BTreeSet<String> {
            let found = verified.iter().filter(|(_, found)| is_it(found.level));
            found.map(|(name, _)| name.clone()).collect()
        };
        let (proven, read) =
            (found(&|it| it == Some(VerificationLevel::HashVerified)), found(&|it| it.is_some()));
        let mut lost = found(&|it| it.is_none());
        for base in &listing.bases {
            let is_listed = |part| is_listed(part, &inventory);
            if loss.as_ref().is_some_and(|loss| loss.affects_base(&base.name, base.time()))
                || !parts.get(&base.name).into_iter().flatten().all(is_listed)
            {
                lost.insert(base.name.clone());
            }
        }
        let not_lost = |base: &&BaseEntry| !lost.contains(&base.name);
        // Verification results are unsigned, so also keep the backups that would be kept without
        // them.
        let complete = |is_good: &dyn Fn(&&BaseEntry) -> bool| {
            newest_complete_bases(archive, &listing.bases, &current, (&inventory, is_good))
        };
        let mut whole = complete(&|_| true)?;
        whole.extend(complete(&not_lost)?);
        let good: Vec<_> = listing.bases.iter().filter(not_lost).cloned().collect();
        let mut tails = tails([&listing.bases, &good], &whole, &current, &inventory);
        let is_erased =
            |name: &str| marks.iter().any(|mark| mark.erased && mark.objects.contains(name));
        let logs = tails.values_mut().chain([&mut log]);
        logs.for_each(|names| names.retain(|name| !is_erased(name)));
        let merged = inventory.timelines().flat_map(|it| superseding(inventory.log(it)));
        archive.store().read_ahead(merged.map(|segment| segment.name.as_str()));
        let superseded = inventory.superseded(is_erased, |merged| is_intact(archive, merged))?;
        // Determine the retained log's dependencies among the segments that will remain.
        let lives = |it: &&ListedObject| !is_erased(&it.name) && !superseded.contains(&it.name);
        let living = Inventory::from_listing(data.iter().filter(lives).cloned());
        let mut standing = anchor_log(&listing.bases, &living, &mut log);
        standing.extend(anchor_log(&good, &living, &mut log));
        let all = needs.values_mut().chain(tails.values_mut()).chain([&mut log]);
        all.for_each(|names| names.retain(|name| !superseded.contains(name)));
        let reached = last_restorable_revisions([&listing.bases, &good], &inventory);
        let known = RetentionContext {
            anchors: standing,
            current,
            last_restorable: reached,
            lost,
            newest_complete: whole,
            verified: [proven, read],
            ..RetentionContext::default()
        };
        Ok(Self { bases: listing.bases, parts, needs, data, log, retention: known, tails, marks })
    }

    /// Relates the timelines and the clusters to each other, which only the retention of base backups
    /// needs.
    pub(super) fn load_histories(
        &mut self,
        archive: &Archive,
        request: &PruneRequest,
    ) -> Result<(), Error> {
        let listing = Listing { bases: self.bases.clone(), unreadable: Vec::new() };
        let histories = archive.histories(&listing)?;
        self.retention.continued = histories.continued();
        for &current in self.retention.current.iter().filter(|it| histories.link(**it).is_some()) {
            // A running `capture` moves to a new timeline only with its next base backup.
            for timeline in histories.back_from(current) {
                let Some(claim) = archive.activity(timeline)?.claim else { continue };
                self.retention.captured.extend((!claim.is_released).then_some(timeline));
                break;
            }
        }
        if let Some(window) = request.policy.pitr_window.filter(|_| request.policy.has_periods()) {
            let inventory = Inventory::from_listing(self.data.iter().cloned());
            let all = find_successors(archive, (&self.bases, &inventory), &histories, request.now)?;
            self.retention.successions = successions(&all, window);
        }
        Ok(())
    }

    /// The objects needed by the `wanted` base backups and by the retained log.
    pub(super) fn needed(&self, wanted: impl Fn(&String) -> bool) -> BTreeSet<String> {
        let needs = self.needs.iter().chain(&self.tails);
        let of_bases = needs.filter(|(name, _)| wanted(name)).flat_map(|(_, it)| it);
        let bases = self.bases.iter().filter(|base| wanted(&base.name));
        let witnesses = retained_witnesses(&self.data, bases);
        of_bases.chain(&self.log).chain(witnesses).cloned().collect()
    }

    /// The names of the base backups that need any of `objects`.
    pub(super) fn bases_needing(&self, objects: &BTreeSet<String>) -> BTreeSet<String> {
        let needs = self.needs.iter().chain(&self.tails);
        needs.filter(|(_, it)| !it.is_disjoint(objects)).map(|(name, _)| name.clone()).collect()
    }

    /// The revisions that are restorable now, but not once only the `needed` objects and the kept
    /// base backups remain. `restorable_fn` defines which revisions count as restorable.
    pub(super) fn lost_revisions(
        &self,
        needed: &BTreeSet<String>,
        stays: &dyn Fn(&String) -> bool,
        restorable_fn: RestorableFn,
    ) -> Vec<LogRange> {
        let going: BTreeSet<_> = self.marks.iter().flat_map(|mark| &mark.objects).collect();
        let existing = self.data.iter().filter(|it| !going.contains(&it.name));
        let existing = Inventory::from_listing(existing.cloned());
        let left = Inventory::from_listing(
            self.data.iter().filter(|it| needed.contains(&it.name)).cloned(),
        );
        let of_timeline = |timeline| {
            let can = |inventory: &Inventory, stays: &dyn Fn(&BaseEntry) -> bool| {
                let own = |base: &&BaseEntry| base.header.facts.timeline == timeline && stays(base);
                let bases = self.bases.iter().filter(own).map(|base| &base.header.facts);
                let bases: Vec<_> = bases.map(|facts| (facts.compact, facts.last)).collect();
                restorable_fn(inventory.log(timeline), &bases)
            };
            let gone =
                subtract_ranges(&can(&existing, &|_| true), &can(&left, &|base| stays(&base.name)));
            gone.into_iter().map(move |(first, last)| LogRange { timeline, first, last })
        };
        existing.timelines().flat_map(of_timeline).collect()
    }

    /// Splits the objects marked for deletion into those whose grace period has ended and the rest.
    /// A mark that lists any needed object is ignored.
    pub(super) fn marked(
        &self,
        needed: &BTreeSet<String>,
        is_expired: impl Fn(&DeletionMark) -> bool,
    ) -> (BTreeSet<String>, BTreeSet<String>) {
        let (mut ripe, mut unripe) = (BTreeSet::new(), BTreeSet::new());
        for mark in self.marks.iter().filter(|mark| mark.objects.is_disjoint(needed)) {
            let names = if is_expired(mark) { &mut ripe } else { &mut unripe };
            names.extend(mark.objects.iter().cloned());
        }
        (ripe, unripe)
    }

    /// Deletes the objects marked for deletion whose grace period has ended by both this host's
    /// clock and the store's.
    pub(super) fn remove_expired(
        &self,
        archive: &Archive,
        needed: &BTreeSet<String>,
        (now, store_now, grace): (Moment, Moment, i64),
        done: &mut PruneSummary,
    ) -> Result<(), Error> {
        let (ripe, _) = self.marked(needed, |mark| {
            let (own, stores) = mark.marked_at;
            age(now, own).min(age(store_now, stores)).max(0) >= grace
        });
        done.collect(
            archive,
            &Vec::from_iter(self.data.iter().filter(|it| ripe.contains(&it.name))),
        )?;
        let is_erased = |name: &String| {
            self.marks.iter().any(|mark| mark.erased && mark.objects.contains(name))
        };
        done.retained_erased = done.retained.iter().filter(|(name, _)| is_erased(name)).count();
        Ok(())
    }

    /// Removes the deletion marks that are void (list a needed object) or whose objects are all
    /// deleted.
    pub(super) fn remove_marks(
        &self,
        archive: &Archive,
        needed: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let existing = archive.store().list(names::TIMELINES)?;
        let existing: BTreeSet<_> = existing.into_iter().map(|it| it.name).collect();
        for mark in &self.marks {
            if !mark.objects.is_disjoint(needed) || mark.objects.is_disjoint(&existing) {
                remove(archive, &mark.name)?;
            }
        }
        Ok(())
    }
}

/// Computes the restorable revisions from a log and from base backups, each given as compact
/// revision and revision.
type RestorableFn = fn(&[SegmentEntry], &[(Option<Revision>, Revision)]) -> Vec<Range>;

/// The current timeline of each cluster.
fn current_timelines(archive: &Archive, listing: &Listing) -> Result<BTreeSet<TimelineId>, Error> {
    let clusters = listing.bases.iter().map(|base| base.header.facts.cluster);
    let clusters: BTreeMap<_, _> = clusters.map(|cluster| (cluster.0, cluster)).collect();
    let current = clusters.into_values().map(|it| archive.current_timeline(listing, it));
    current.filter_map(Result::transpose).collect()
}

/// The name of each cluster's newest base backup that passes `is_good` and whose objects all exist
/// with the expected size. Contents are not read here, so `is_good` supplies the result of the last
/// verification.
fn newest_complete_bases(
    archive: &Archive,
    bases: &[BaseEntry],
    current: &BTreeSet<TimelineId>,
    (inventory, is_good): (&Inventory, impl Fn(&&BaseEntry) -> bool),
) -> Result<BTreeSet<String>, Error> {
    let mut whole = BTreeSet::new();
    for places in newest_first(bases, current).into_values() {
        for base in places.into_iter().filter_map(|place| bases.get(place)).filter(&is_good) {
            if find_missing_in(archive, inventory, &read_base(archive, base)?.parts)?.is_none() {
                whole.insert(base.name.clone());
                break;
            }
        }
    }
    Ok(whole)
}

/// Whether a segment matches its digests. Needs no private key.
fn is_intact(archive: &Archive, segment: &SegmentEntry) -> Result<bool, Error> {
    let name = archive.store().full_name(&segment.name);
    let bytes = match archive.store().read(&segment.name, segment.bytes) {
        Err(error) if matches!(error.kind, StoreErrorKind::NotFound | StoreErrorKind::TooLarge) => {
            return Ok(false);
        }
        read => read?,
    };
    let header = object::parse(archive, &name, ObjectKind::Segment, &bytes);
    Ok(header.is_ok_and(|header| header.body(&bytes).is_ok()))
}

/// The member hashes to keep: those that are not older than their timeline's oldest base backup, and
/// the timeline's newest ones while that backup has their history. A compaction's hash is often
/// older than the base backup that verifies it.
fn retained_witnesses<'a>(
    data: &'a [ListedObject],
    bases: impl Iterator<Item = &'a BaseEntry>,
) -> impl Iterator<Item = &'a String> {
    let parse = |name: &str| names::timeline_of(name).zip(names::parse_witness(name));
    let mut newest = BTreeMap::new();
    for (timeline, revision) in data.iter().filter_map(|it| parse(&it.name)) {
        let known = newest.entry(timeline).or_insert(revision);
        *known = revision.max(*known);
    }
    let mut kept_from = BTreeMap::new();
    for facts in bases.map(|base| &base.header.facts) {
        let in_history = newest.get(&facts.timeline).filter(|it| Some(**it) > facts.compact);
        let from = in_history.map_or(facts.last, |newest| facts.last.min(*newest));
        let known = kept_from.entry(facts.timeline).or_insert(from);
        *known = from.min(*known);
    }
    data.iter().map(|it| &it.name).filter(move |name| {
        parse(name).is_some_and(|(timeline, revision)| {
            kept_from.get(&timeline).is_some_and(|from| revision >= *from)
        })
    })
}

/// The revisions of base backups, grouped by timeline.
fn revisions_of<'a>(
    bases: impl IntoIterator<Item = &'a BaseEntry>,
) -> BTreeMap<TimelineId, BTreeSet<Revision>> {
    let mut revisions: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for base in bases {
        let facts = &base.header.facts;
        revisions.entry(facts.timeline).or_default().insert(facts.last);
    }
    revisions
}

/// Returns the base backups that the retained log needs, and adds the connecting segments to `log`.
fn anchor_log(bases: &[BaseEntry], living: &Inventory, log: &mut BTreeSet<String>) -> LogAnchors {
    let mut all = LogAnchors::new();
    for (timeline, revisions) in revisions_of(bases) {
        let existing = living.log(timeline);
        let kept: Vec<_> = existing.iter().filter(|it| log.contains(&it.name)).cloned().collect();
        let found = log_dependencies(existing, &kept, &revisions);
        all.extend(found.bases.into_iter().map(|base| (timeline, base)));
        log.extend(found.segments);
    }
    all
}

/// The names of the segments after each timeline's last base backup, its last intact one, and each
/// backup in `whole`. `whole` names the newest complete base backups, from which a restore starts if the last
/// one is incomplete. In an abandoned timeline, segments after a gap are excluded, because no
/// future base backup can make them restorable.
fn tails(
    [bases, intact]: [&[BaseEntry]; 2],
    whole: &BTreeSet<String>,
    current: &BTreeSet<TimelineId>,
    inventory: &Inventory,
) -> BTreeMap<String, BTreeSet<String>> {
    let tail = |base: &BaseEntry| {
        let ObjectFacts { timeline, last, .. } = base.header.facts;
        let log = inventory.log(timeline);
        let until = match current.contains(&timeline) {
            true => Revision::MAX,
            false => last_restorable_from(base, inventory),
        };
        let log = log.iter().filter(|it| !it.is_empty());
        let after = log.filter(|it| it.last > last && it.first <= until);
        (base.name.clone(), after.map(|segment| segment.name.clone()).collect())
    };
    let whole = bases.iter().filter(|base| whole.contains(&base.name));
    let newest = [bases, intact].into_iter().flat_map(|it| newest_of_timelines(it).into_values());
    newest.chain(whole).map(tail).collect()
}

/// The base backup with the highest revision in each timeline.
fn newest_of_timelines(bases: &[BaseEntry]) -> BTreeMap<TimelineId, &BaseEntry> {
    let mut bases: Vec<_> = bases.iter().collect();
    bases.sort_by_key(|base| base.header.facts.last);
    bases.into_iter().map(|base| (base.header.facts.timeline, base)).collect()
}

/// The last revision that the log reaches from a base backup without a gap.
fn last_restorable_from(base: &BaseEntry, inventory: &Inventory) -> Revision {
    let ObjectFacts { timeline, last, .. } = base.header.facts;
    let reached =
        || cover_from(inventory.log(timeline), last.later(1)?).last().map(|piece| piece.to);
    reached().unwrap_or(last)
}

/// The last restorable revision after each timeline's last base backup in each set, by the backup's
/// name.
fn last_restorable_revisions(
    sets: [&[BaseEntry]; 2],
    inventory: &Inventory,
) -> BTreeMap<String, Revision> {
    let newest = sets.into_iter().flat_map(|bases| newest_of_timelines(bases).into_values());
    newest.map(|base| (base.name.clone(), last_restorable_from(base, inventory))).collect()
}

/// The names of the segments within the point-in-time recovery window.
fn retained_log(
    archive: &Archive,
    request: &PruneRequest,
    (inventory, bases): (&Inventory, &[BaseEntry]),
) -> Result<BTreeSet<String>, Error> {
    let Some(kept) = request.policy.pitr_window else { return Ok(BTreeSet::new()) };
    let listed = |it: &SegmentEntry| ListedObject { name: it.name.clone(), bytes: it.bytes };
    let segments: Vec<_> = inventory.segments().map(listed).collect();
    let starts = archive.store().read_starts(segments.clone(), MAX_HEADER_LEN as u64);
    let dated = |facts: &ObjectFacts| (facts.timeline, Reverse(facts.last), facts.state_at);
    let mut seen: Vec<_> = bases.iter().map(|it| (dated(&it.header.facts), None)).collect();
    // A segment with a corrupt header has an unknown age. It is kept, and does not fail the prune.
    let mut log = BTreeSet::new();
    for (found, start) in segments.into_iter().zip(starts) {
        let name = archive.store().full_name(&found.name);
        let is_empty = names::parse_segment(&found.name).is_some_and(|it| it.first > it.last);
        let start = match start {
            // The writer deletes superseded heartbeats at any time.
            Err(fault) if fault.kind == StoreErrorKind::NotFound && is_empty => continue,
            start => start?,
        };
        match object::parse(archive, &name, ObjectKind::Segment, &start) {
            Ok(header) => seen.push((dated(&header.facts), Some(found.name))),
            Err(error) if error.is_corrupt_or_missing() => _ = log.insert(found.name),
            Err(error) => return Err(error),
        }
    }
    seen.sort();
    let mut after = None;
    for ((timeline, _, state), name) in seen {
        // For a timestamp in the future, use the time of the next object. Otherwise the segment
        // would be kept until that date.
        let is_to_come = age(request.now, state) < -MAX_CLOCK_SKEW_MS;
        let next = after.filter(|(it, _)| *it == timeline).map(|(_, next)| next);
        let state = next.filter(|_| is_to_come).unwrap_or(state);
        if !is_to_come {
            after = Some((timeline, state));
        }
        log.extend(name.filter(|_| age(request.now, state) <= kept));
    }
    Ok(log)
}
