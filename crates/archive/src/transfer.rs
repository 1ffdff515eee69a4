//! Transfers objects between stores, to copy an archive or to repair one from a copy.
//!
//! Data objects are transferred before the base backups that refer to them. An interrupted transfer
//! resumes, because existing objects are not fetched again.
//!
//! Invariants: an object is verified before it is created, a corrupt object is removed only when an
//! intact one is available, and a base backup never appears before its data.

use crate::archive::{Archive, BaseEntry};
use crate::error::Error;
use crate::names::{self, KeyName};
use crate::plan::cover::{SegmentEntry, cover};
use crate::plan::retain::{is_twin, stands_for};
use crate::plan::standing::{Range, lost};
use crate::plan::verdict::{Level, Seen, Sight, Verdict, Word};
use crate::prune;
use crate::read::read_base;
use crate::stand_in::{Whose, others};
use crate::stock::Stock;
use crate::store::{Listed, Store, StoreFaultKind};
use crate::tail::Erased;
use crate::verify::reading::{Reading, What, read_all};
use crate::verify::{Verification, VerifyProgress, VerifyRequest, sight_of};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An object to transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The object name, relative to the archive.
    pub name: String,
    /// The size of the object in bytes, or 0 if unknown.
    pub bytes: u64,
    /// Whether the object replaces a corrupt one in the destination.
    pub replaces: bool,
}

/// An object that is not transferred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Left {
    /// The object name, relative to the archive.
    pub name: String,
    /// A human-readable reason.
    pub reason: String,
    /// Whether skipping the object is expected, because it was erased or pruned on purpose.
    pub is_meant: bool,
}

/// A planned transfer from an archive to another store.
pub struct Transfer<'a> {
    from: &'a Archive,
    /// The source archive's packs and segments.
    stock: Stock,
    to: Store,
    /// The objects to transfer. Data objects are transferred before base backups.
    items: Vec<Item>,
    readings: BTreeMap<Arc<str>, Reading>,
    /// The objects that each transferred base backup needs.
    needs: BTreeMap<Arc<str>, Vec<Arc<str>>>,
    /// The objects known at planning time to be skipped.
    left: Vec<Left>,
    /// The segments skipped because they may contain records that were erased from the destination.
    withheld: BTreeMap<Arc<str>, Reading>,
    /// Whether this is a copy rather than a repair. A copy may skip objects that are pruned from
    /// the source meanwhile.
    is_copy: bool,
}

/// The result of a transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transferred {
    /// The number of objects transferred.
    pub objects: u64,
    /// The total size of those objects in bytes, as far as known.
    pub bytes: u64,
    /// The objects that were not transferred.
    pub left: Vec<Left>,
}

impl<'a> Transfer<'a> {
    /// Plans to copy the objects that `to` lacks, for the whole archive or for the requested base
    /// backups. Unreferenced objects are not copied.
    ///
    /// # Errors
    /// [`Error::Store`]; the errors of [`Verification::begin`].
    pub fn copy(from: &'a Archive, to: &Store, request: &VerifyRequest) -> Result<Self, Error> {
        let source = Verification::begin(from, request)?;
        let there = sizes(to)?;
        let mut transfer = Self::new(from, to, &source);
        transfer.is_copy = true;
        transfer.leave_bad(&source);
        let needs = source.observed.points.iter().flat_map(|point| &point.needs);
        let needs: BTreeSet<_> = needs.collect();
        let pruned = prune::marked_objects(from)?.into_iter().map(Arc::<str>::from);
        let pruned = pruned.filter(|name| !needs.contains(name)).collect();
        let mut unwanted = transfer.leave_forgotten(&source, &pruned)?;
        unwanted.extend(pruned);
        let is_there = |point: &&Seen| there.contains_key(&point.entry.name);
        let of_there = source.observed.points.iter().filter(is_there);
        let of_there = of_there.flat_map(|point| &point.needs).map(ToString::to_string).collect();
        let going = prune::about_to_go(&Archive::open(to.clone())?, &of_there, request.now)?;
        for (name, reading) in &source.readings {
            if unwanted.contains(name) {
                continue;
            }
            match there.get(&**name) {
                None => transfer.add(name, reading, false),
                Some(bytes) if *bytes == reading.bytes => {}
                Some(_) if matches!(reading.what, What::Timeline) => {}
                Some(bytes) => transfer.leave(
                    name,
                    &format!(
                        "the destination already has this object with a different size ({bytes} \
                         bytes) and needs repair"
                    ),
                ),
            }
        }
        transfer.add_bases(&source, &there, &unwanted, &going);
        Ok(transfer)
    }

    /// Adds the base backups that the destination lacks, unless they need objects that are about to
    /// be pruned there. A running prune would not see the new backup.
    fn add_bases(
        &mut self,
        source: &Verification<'_>,
        there: &BTreeMap<String, u64>,
        unwanted: &BTreeSet<Arc<str>>,
        going: &BTreeSet<String>,
    ) {
        let points = &source.observed.points;
        for point in points {
            let name: Arc<str> = point.entry.name.as_str().into();
            let is_good = source.observed.objects.get(&name) == Some(&Sight::Good);
            if !is_good || there.contains_key(&*name) || unwanted.contains(&name) {
                continue;
            }
            if let Some(trouble) = &point.trouble {
                self.leave(&name, &trouble.reason);
                continue;
            }
            let is_going = |need: &Arc<str>| going.contains(&**need) && there.contains_key(&**need);
            if point.needs.iter().any(is_going) {
                self.left.push(Left {
                    name: name.to_string(),
                    reason: "this base backup requires objects that are about to be pruned from \
                             the destination. To copy it, wait for the 24-hour grace period to \
                             end, run rekindle archive prune on the destination, then copy again"
                        .to_owned(),
                    // Older backups were or would be pruned in the destination anyway. Only the
                    // newest is a real loss.
                    is_meant: !is_newest(&point.entry, points),
                });
                continue;
            }
            let reading = Reading::new(What::Base, point.entry.bytes);
            self.add(&name, &reading, false);
            let mut needs = point.needs.clone();
            // A corrupt timeline file does not block the backup, but one that is being transferred
            // must arrive first.
            let timeline: Arc<str> = names::timeline(point.entry.header.facts.timeline).into();
            needs.extend(Some(timeline).filter(|it| self.readings.contains_key(it)));
            self.needs.insert(name, needs);
        }
    }

    /// Plans to repair `archive` from `from`, a copy with the same ID. Transfers the objects that
    /// `verdict` reports as lost, and log revisions that only the copy has. The dependencies of
    /// lost base backups are verified at the requested level.
    ///
    /// # Errors
    /// [`Error::Stranger`] if the archive IDs differ; [`Error::Stopped`]; the errors of
    /// [`Self::copy`].
    pub fn repair(
        archive: &Archive,
        verdict: &Verdict,
        from: &'a Archive,
        request: &VerifyRequest,
        progress: VerifyProgress<'_>,
    ) -> Result<Self, Error> {
        same_archive(from, archive)?;
        let all = VerifyRequest { level: Level::Listed, only: None, now: request.now };
        let source = Verification::begin(from, &all)?;
        let here = Verification::begin(archive, &all)?;
        let there = sizes(archive.store())?;
        let mut transfer = Self::new(from, archive.store(), &source);
        let mut wanted = transfer.lost_log(&here, &source)?;
        wanted.extend(lost_keys(&source, &there));
        let mut bases = Vec::new();
        for found in verdict.findings.iter().filter(|found| found.word == Word::Lost) {
            let name: Arc<str> = found.object.as_str().into();
            match (source.reading_of(&name), found.revisions) {
                // The base backup is intact, but a range of the log that it needs is missing.
                (_, Some((first, last))) if found.is_gap => {
                    let segments = source.segments_of(first, last).into_iter();
                    wanted.extend(segments.filter(|name| !there.contains_key(&**name)));
                    if !has_log(&[&here, &source], &name, (first, last)) {
                        transfer.leave(
                            &name,
                            "part of this change log range is also missing from the other archive",
                        );
                    }
                }
                (Some(_), _) => {
                    let mut points = source.observed.points.iter();
                    let base = points.find(|point| *point.entry.name == *name);
                    if let Some(point) = base.filter(|_| !there.contains_key(&*name)) {
                        transfer.needs.insert(Arc::clone(&name), point.needs.clone());
                    }
                    bases.extend(base);
                    wanted.insert(name);
                }
                // Gaps in the log were already handled above.
                (None, _)
                    if names::timeline_of(&name).map(names::log).as_deref() == Some(&*name) => {}
                (None, _) => transfer.leave(&name, "the object is missing from the other archive"),
            }
        }
        wanted.extend(source.lost_in(&here, &bases, request.level, progress)?);
        for name in wanted {
            // An object that a restore point needs is a real loss, whatever the reason for skipping
            // it.
            let left = transfer.left.iter_mut().find(|left| *left.name == *name);
            left.into_iter().for_each(|left| left.is_meant = false);
            let Some(reading) = source.reading_of(&name) else { continue };
            match source.observed.objects.get(&name) {
                Some(Sight::Good) => {
                    transfer.add(&name, &reading, there.contains_key(&*name));
                }
                _ => transfer.leave(&name, "the object is also corrupt in the other archive"),
            }
        }
        Ok(transfer)
    }

    /// The names of the source's segments with revisions that the destination has lost rather than
    /// pruned. Segments that could reintroduce erased records are withheld.
    fn lost_log(
        &mut self,
        here: &Verification<'_>,
        source: &Verification<'_>,
    ) -> Result<BTreeSet<Arc<str>>, Error> {
        let marked = prune::marked_objects(here.archive)?;
        let erased = Erased::read(here.archive)?;
        let points = &here.observed.points;
        let needed: BTreeSet<&str> =
            points.iter().flat_map(|it| &it.needs).map(|it| &**it).collect();
        let mut wanted = BTreeSet::new();
        for timeline in source.stock.timelines() {
            let bases = points.iter().map(|point| &point.entry.header.facts);
            let bases = bases.filter(|facts| facts.timeline == timeline);
            let Some(newest) = bases.clone().map(|facts| facts.last).max() else { continue };
            let ours = erased.living_log(&here.stock, timeline);
            let is_good = |it: &&SegmentEntry| {
                source.observed.objects.get(it.name.as_str()) == Some(&Sight::Good)
            };
            let theirs: Vec<_> =
                source.stock.log(timeline).iter().filter(is_good).cloned().collect();
            let is_free = |it: &SegmentEntry| {
                !needed.contains(it.name.as_str()) && !marked.contains(&it.name)
            };
            let lost = lost(&ours, is_free, newest, &theirs);
            let was_erased = bases.clone().any(|facts| facts.erased)
                || here
                    .stock
                    .log(timeline)
                    .iter()
                    .any(|it| it.is_redacted() || erased.has(&it.name));
            for segment in lost {
                let reason = match (was_erased, segment.is_redacted()) {
                    (true, false) => {
                        let name: Arc<str> = segment.name.as_str().into();
                        let reading = source.reading_of(&name);
                        self.withheld.extend(reading.map(|reading| (name, reading)));
                        "this segment may contain keys that were erased from the archive being \
                         repaired. Erase them from the other archive too, then repeat the repair \
                         with --copy-already-erased"
                    }
                    // The erased segment would hide the deletion of a key that this archive still
                    // has.
                    (false, true) => {
                        "keys were erased from this segment in the other archive: erase them from \
                         the archive being repaired too"
                    }
                    _ => {
                        wanted.insert(segment.name.as_str().into());
                        continue;
                    }
                };
                let (name, reason) = (segment.name.clone(), reason.to_owned());
                self.left.push(Left { name, reason, is_meant: true });
            }
        }
        Ok(wanted)
    }

    fn new(from: &'a Archive, to: &Store, source: &Verification<'_>) -> Self {
        Self {
            from,
            stock: source.stock.clone(),
            to: to.clone(),
            items: Vec::new(),
            readings: BTreeMap::new(),
            needs: BTreeMap::new(),
            left: Vec::new(),
            withheld: BTreeMap::new(),
            is_copy: false,
        }
    }

    /// Includes the withheld segments, on the caller's assurance that the same records were erased
    /// from the source.
    #[must_use]
    pub fn erased_there(mut self) -> Self {
        for (name, reading) in std::mem::take(&mut self.withheld) {
            self.left.retain(|left| *left.name != *name);
            self.add(&name, &reading, false);
        }
        self
    }

    /// The objects that will be transferred.
    #[must_use]
    pub fn items(&self) -> &[Item] {
        &self.items
    }

    /// The objects that will be skipped, with the reasons.
    #[must_use]
    pub fn left(&self) -> &[Left] {
        &self.left
    }

    /// The path or URL that objects are written to.
    #[must_use]
    pub fn destination(&self) -> &str {
        self.to.place()
    }

    /// The approximate number of bytes to transfer.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.items.iter().map(|item| item.bytes).sum()
    }

    /// Executes the transfer.
    ///
    /// # Errors
    /// [`Error::Stopped`]; any failure of this host or of the destination. Objects already
    /// transferred are kept.
    pub fn run(self, progress: VerifyProgress<'_>) -> Result<Transferred, Error> {
        let mut done = Transferred { left: self.left.clone(), ..Transferred::default() };
        let mut lost: BTreeSet<Arc<str>> =
            self.left.iter().map(|it| it.name.as_str().into()).collect();
        let replaced = self.items.iter().filter(|item| item.replaces);
        let replaced: BTreeSet<_> = replaced.map(|item| item.name.as_str()).collect();
        for bases in [false, true] {
            let mut now: Vec<(&Arc<str>, &Reading)> = Vec::new();
            let of_sort = |it: &(&Arc<str>, &Reading)| matches!(it.1.what, What::Base) == bases;
            for (name, reading) in self.readings.iter().filter(of_sort) {
                let needs = self.needs.get(name).map_or(&[][..], Vec::as_slice);
                let is_lost = |name: &&Arc<str>| {
                    lost.contains(*name) && !self.has_others(name, |it| !lost.contains(it))
                };
                match needs.iter().find(is_lost) {
                    None => now.push((name, reading)),
                    Some(need) => done.left.push(Left {
                        name: name.to_string(),
                        reason: format!("the required object {need} was not copied"),
                        is_meant: false,
                    }),
                }
            }
            let create = |name: &str, bytes: bytes::Bytes| match replaced.contains(name) {
                true => Ok(self.to.replace(name, bytes)?),
                false => match self.to.create(name, bytes.into()) {
                    // A concurrent copy has created the object.
                    Err(fault) if fault.kind == StoreFaultKind::Exists => Ok(()),
                    created => Ok(created?),
                },
            };
            if bases && self.to.locks() {
                self.lock_what_was_there(now.iter().map(|(base, _)| *base))?;
            }
            for (name, outcome) in read_all(self.from, &now, progress, &create)? {
                match outcome {
                    Ok(()) => {
                        done.objects += 1;
                        done.bytes += self.readings.get(&name).map_or(0, |reading| reading.bytes);
                    }
                    Err(error) => {
                        let reason = error.to_string();
                        sight_of(Err(error))?;
                        done.left.push(Left { name: name.to_string(), reason, is_meant: false });
                        lost.insert(name);
                    }
                }
            }
        }
        self.withdraw(&mut done)?;
        self.leave_out_pruned(&mut done)?;
        Ok(done)
    }

    /// Marks skipped objects as expected if they have left the source and no remaining restore
    /// point needs them, which means that they were pruned.
    fn leave_out_pruned(&self, done: &mut Transferred) -> Result<(), Error> {
        if !self.is_copy || done.left.iter().all(|left| left.is_meant) {
            return Ok(());
        }
        let there = sizes(self.from.store())?;
        let left = self.needs.iter().filter(|(base, _)| there.contains_key(&***base));
        let needed: BTreeSet<&str> = left.flat_map(|(_, needs)| needs).map(|it| &**it).collect();
        let is_pruned = |left: &&mut Left| {
            let name = left.name.as_str();
            !there.contains_key(name) && !needed.contains(name)
        };
        for left in done.left.iter_mut().filter(|left| !left.is_meant).filter(is_pruned) {
            (left.is_meant, left.reason) =
                (true, "the object was pruned from the source during the copy".to_owned());
        }
        Ok(())
    }

    /// Whether other segments, such as the inputs of a merge, can substitute for this segment.
    fn has_others(&self, name: &str, is_there: impl Fn(&str) -> bool) -> bool {
        let timeline = names::timeline_of(name);
        let Some((timeline, it)) = timeline.zip(names::parse_segment(name)) else { return false };
        let log = self.stock.log(timeline).iter().filter(|it| is_there(&it.name));
        others(log, name, (it.first, it.last), Whose::SameTurn).is_some()
    }

    /// Extends the object lock of existing objects that the new base backups need, to match the
    /// lock of those backups.
    fn lock_what_was_there<'b>(
        &self,
        bases: impl Iterator<Item = &'b Arc<str>>,
    ) -> Result<(), Error> {
        let mut names = BTreeSet::new();
        for base in bases {
            names.extend(names::timeline_of(base).map(names::timeline));
            names.extend(self.needs.get(base).into_iter().flatten().map(ToString::to_string));
        }
        if names.is_empty() {
            return Ok(());
        }
        names.retain(|name| !self.readings.contains_key(name.as_str()));
        names.insert(names::ARCHIVE.to_owned());
        names.extend(self.to.list(names::KEYS)?.into_iter().map(|key| key.name));
        Ok(self.to.lock_for_longer(&names.into_iter().collect::<Vec<_>>())?)
    }

    /// Removes transferred base backups whose objects were pruned from the destination before the
    /// backup arrived. Such a backup is not restorable.
    fn withdraw(&self, done: &mut Transferred) -> Result<(), Error> {
        let there = if self.needs.is_empty() { BTreeMap::new() } else { sizes(&self.to)? };
        for (base, needs) in self.needs.iter().filter(|(base, _)| there.contains_key(&***base)) {
            let is_there = |name: &str| there.contains_key(name);
            let is_gone = |name: &&Arc<str>| !is_there(name) && !self.has_others(name, is_there);
            let Some(gone) = needs.iter().find(is_gone) else { continue };
            self.to.remove(base)?;
            done.objects -= 1;
            done.bytes -= self.readings.get(base).map_or(0, |reading| reading.bytes);
            let reason = format!(
                "the required object {gone} was pruned from the destination during the copy"
            );
            done.left.push(Left { name: base.to_string(), reason, is_meant: false });
        }
        Ok(())
    }

    fn add(&mut self, name: &Arc<str>, reading: &Reading, replaces: bool) {
        if self.left.iter().any(|left| *left.name == **name) {
            return;
        }
        self.items.push(Item { name: name.to_string(), bytes: reading.bytes, replaces });
        self.readings.insert(Arc::clone(name), reading.clone());
    }

    fn leave(&mut self, name: &str, reason: &str) {
        let (name, reason) = (name.to_owned(), reason.to_owned());
        self.left.push(Left { name, reason, is_meant: false });
    }

    /// Keeps records that were erased from the destination from being copied again. Returns the
    /// names of the objects to skip. Objects in `pruned` are not reported.
    fn leave_forgotten(
        &mut self,
        source: &Verification<'_>,
        pruned: &BTreeSet<Arc<str>>,
    ) -> Result<BTreeSet<Arc<str>>, Error> {
        let archive = Archive::open(self.to.clone())?;
        let there = archive.list()?.bases;
        let erased: Vec<_> = there.iter().filter(|base| base.header.facts.erased).collect();
        let instead = |point: &Seen| {
            let facts = &point.entry.header.facts;
            erased.iter().copied().find(|base| stands_for(&base.header.facts, facts))
        };
        let points = source.observed.points.iter().map(|point| (point, instead(point)));
        let (forgotten, others): (Vec<_>, Vec<_>) = points.partition(|(_, base)| base.is_some());
        let mut unwanted: BTreeSet<Arc<str>> =
            forgotten.iter().flat_map(|(point, _)| point.needs.iter().cloned()).collect();
        for need in others.iter().flat_map(|(point, _)| &point.needs) {
            unwanted.remove(need);
        }
        let needed: BTreeSet<_> = others.iter().flat_map(|(point, _)| &point.needs).collect();
        for segment in whole_again(&source.stock, &archive.stock(source.stock.timelines())?) {
            let name = Arc::from(&*segment.name);
            if needed.contains(&name) || pruned.contains(&name) {
                continue;
            }
            let reason = "this segment may contain keys that were erased from the destination: erase them \
                 from the source too";
            unwanted.insert(name);
            let (name, reason) = (segment.name.clone(), reason.to_owned());
            self.left.push(Left { name, reason, is_meant: true });
        }
        for (point, instead) in forgotten {
            let name = point.entry.name.clone();
            unwanted.insert(name.as_str().into());
            if !instead.is_some_and(|base| self.has_lost_the_same(&point.entry, base)) {
                let reason =
                    "keys were erased from this base backup in the destination: erase them from \
                     the source too"
                        .to_owned();
                self.left.push(Left { name, reason, is_meant: true });
            }
        }
        Ok(unwanted)
    }

    /// Whether the same records were erased from the source's and the destination's version of a
    /// base backup.
    fn has_lost_the_same(&self, here: &BaseEntry, there: &BaseEntry) -> bool {
        if !is_twin(&here.header.facts, &there.header.facts) {
            return false;
        }
        let copy = self.from.elsewhere(self.to.clone());
        let read = read_base(self.from, here).and_then(|one| Ok((one, read_base(&copy, there)?)));
        read.is_ok_and(|(one, other)| (one.hash, one.erased) == (other.hash, other.erased))
    }

    /// Skips the objects that are corrupt or unavailable in the source.
    fn leave_bad(&mut self, source: &Verification<'_>) {
        for (name, sight) in &source.observed.objects {
            if let Sight::Bad(reason) | Sight::Withheld(reason) = sight
                && !source.observed.is_left_over(name)
            {
                self.leave(name, reason);
            }
        }
    }
}

/// The original segments in `here` that `there` lacks and that overlap a segment rewritten by an
/// erasure in `there`.
fn whole_again<'a>(here: &'a Stock, there: &'a Stock) -> impl Iterator<Item = &'a SegmentEntry> {
    here.timelines().flat_map(|timeline| {
        let log = there.log(timeline);
        let redacted: Vec<_> = log.iter().filter(|it| it.is_redacted()).collect();
        let was_erased = move |it: &SegmentEntry| {
            redacted.iter().any(|other| other.first <= it.last && it.first <= other.last)
        };
        let is_there = move |it: &SegmentEntry| log.iter().any(|other| other.name == it.name);
        let whole = here.log(timeline).iter().filter(|it| !it.is_redacted() && !it.is_empty());
        whole.filter(move |it| was_erased(it) && !is_there(it))
    })
}

/// Whether the archives together cover a range of the log that a base backup needs.
fn has_log(archives: &[&Verification<'_>], base: &str, (first, last): Range) -> bool {
    let Some(timeline) = names::timeline_of(base) else { return false };
    cover(archives.iter().flat_map(|it| it.stock.log(timeline)), first, last).is_ok()
}

/// Whether `base` is the newest restore point of its cluster.
fn is_newest(base: &BaseEntry, points: &[Seen]) -> bool {
    let facts = &base.header.facts;
    let mut others = points.iter().map(|point| &point.entry.header.facts);
    !others.any(|other| other.cluster == facts.cluster && other.state > facts.state)
}

/// The names of the key files of generations that have no key file left in the destination. If one
/// is left, the copy's other key files are not restored, because they may be for recipients of the
/// copy only.
fn lost_keys(source: &Verification<'_>, there: &BTreeMap<String, u64>) -> Vec<Arc<str>> {
    let generation = |name: &str| match names::parse_key(name) {
        Some(KeyName::Object(generation, _)) => Some(generation),
        _ => None,
    };
    let left: BTreeSet<_> = there.keys().filter_map(|name| generation(name)).collect();
    let is_lost = |name: &&Arc<str>| generation(name).is_some_and(|it| !left.contains(&it));
    source.readings.keys().filter(is_lost).cloned().collect()
}

fn sizes(store: &Store) -> Result<BTreeMap<String, u64>, Error> {
    let mut listed = store.list(names::TIMELINES)?;
    listed.extend(store.list(names::KEYS)?);
    listed.extend(store.list(names::HOSTS)?);
    Ok(listed.into_iter().map(|Listed { name, bytes }| (name, bytes)).collect())
}

fn same_archive(one: &Archive, other: &Archive) -> Result<(), Error> {
    match one.id() == other.id() {
        true => Ok(()),
        false => Err(Error::Stranger {
            object: one.store().full_name(names::ARCHIVE),
            got: format!("archive {}", one.id()),
            want: format!("archive {}", other.id()),
        }),
    }
}
