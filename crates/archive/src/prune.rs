//! Pruning: bases that nothing keeps go, and later what they alone needed.
//!
//! A writer makes use of what a base needs that it has listed, and has at most half of the grace for
//! it. So data go in two steps: what no base needs is written into `prune/`, and goes when it has
//! stood there for the whole grace, by the store's clock and by this machine's, and still no base
//! needs it.
//!
//! What may never happen here: the newest base of a cluster taken away, the newest one that was proven, that of a
//! history that got further, or the newest one of which nothing is missing;
//! data taken away that a base needs, or that one may be being made of; anything while a base cannot be read, for
//! nobody knows what it needs.

use crate::archive::{Archive, BaseEntry, Listing, Stock, from_json, shown, to_json};
use crate::error::Error;
use crate::format::base::{Base, Part, PartKind};
use crate::format::header::{HEADER_MAX, Moment};
use crate::format::{Domain, Facts, Kind, TimelineId, hex};
use crate::plan::cover::{SegmentEntry, only_in, reach};
use crate::plan::retain::{Known, Standing, newest_first, retain};
pub use crate::plan::retain::{Policy, Reason};
use crate::plan::standing::{Range, brought_back, restorable, standing};
use crate::plan::verdict::Level;
use crate::read::read_base;
use crate::store::{Listed, Store, StoreFaultKind};
use crate::tail::LogRange;
use crate::write::missing_of;
use crate::{host, names, object};
use rekindle_etcd::Revision;
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// How long what nobody needs stays, in milliseconds.
pub const GRACE: i64 = 24 * 60 * 60 * 1000;
/// So many milliseconds the clock of whoever prunes may be ahead of the store's.
const AHEAD_MAX: i64 = 60 * 60 * 1000;
/// Most bytes of a mark.
const MARK_MAX: u64 = 256 << 20;
/// The version of marks.
const FORMAT: u16 = 1;

/// What a prune is to do.
#[derive(Clone, Debug)]
pub struct PruneRequest {
    /// What stays.
    pub policy: Policy,
    /// The most bases that go at once; the oldest go first.
    pub bases_max: usize,
    /// How long what nobody needs stays, in milliseconds: [`GRACE`], but for tests.
    pub grace: i64,
    /// The clock.
    pub now: Moment,
}

/// What a prune would do.
#[derive(Clone, Debug)]
pub struct PrunePlan {
    /// Every base, in the order of time, and why it stays or goes.
    pub bases: Vec<(BaseEntry, Reason)>,
    /// Bases that would go and wait for the next time.
    pub postponed: usize,
    /// What no base will need: it is marked now, and goes after the grace.
    pub marked: Vec<Listed>,
    /// What was marked before, for so long that it goes now.
    pub collected: Vec<Listed>,
    /// Revisions of the log that are in no segment any more afterwards.
    pub log: Vec<LogRange>,
    /// Revisions that a later base has, and of which nobody knows any more when they came.
    pub undated: Vec<LogRange>,
    /// Files of hosts that no restore point is as old as.
    pub files: Vec<Listed>,
    /// Files in a directory that somebody began before the grace and never finished.
    pub staged: usize,
    /// What was needed by any base when it was made.
    before: BTreeSet<String>,
    /// Marks that name any of that.
    void: Vec<Mark>,
    parts: Parts,
    request: PruneRequest,
}

/// What a prune did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Bases that went.
    pub bases: usize,
    /// Objects that are marked now.
    pub marked: usize,
    /// Objects that went.
    pub collected: usize,
    /// Their bytes.
    pub collected_bytes: u64,
    /// Files that somebody began and never finished.
    pub staged: usize,
    /// What the store does not let go, with its reason.
    pub held: Vec<(String, String)>,
}

/// `prune/<id>.json`.
#[derive(Debug, Serialize, Deserialize)]
struct MarkFile {
    format: u16,
    requires: Vec<String>,
    /// When, by the clock of who marked.
    marked: String,
    objects: Vec<String>,
    /// They hold what was to be erased: no rule that keeps the log keeps them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    erased: bool,
    /// Of all this: what is erased by a mark would come back with a letter of it that has changed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    digest: String,
}

impl MarkFile {
    fn digest(&self) -> String {
        let kind: &[u8] = if self.erased { b"erased" } else { b"pruned" };
        let names = self.objects.join("\n");
        hex(&Domain::Statement.digest(&[kind, self.marked.as_bytes(), names.as_bytes()]))
    }
}

/// What was marked before.
#[derive(Clone, Debug)]
struct Mark {
    name: String,
    /// By the clock of who marked, and by the store's.
    marked: (Moment, Moment),
    objects: BTreeSet<String>,
    erased: bool,
}

impl Mark {
    /// Half of the grace is over: who saves now may need more than the other half.
    fn is_old(&self, now: Moment) -> bool {
        let (own, stores) = self.marked;
        age(now, own).max(age(now, stores)) >= GRACE / 2
    }
}

/// Plans a prune. Touches nothing.
///
/// # Errors
/// What of the archive cannot be read: nothing is removed then.
pub fn plan_prune(archive: &Archive, request: &PruneRequest) -> Result<PrunePlan, Error> {
    let look = Look::at(archive, request, Parts::new())?;
    let mut reasons = retain(&look.bases, &request.policy, &look.known, request.now);
    for (base, reason) in look.bases.iter().zip(&mut reasons) {
        if let Reason::Twin { base: other } = &reason
            && !(is_settled(archive, other, request.now, request.grace)?
                && is_same(archive, base, look.bases.iter().find(|base| base.name == *other))?)
        {
            *reason = Reason::Replaced;
        }
    }
    let mut left = request.bases_max;
    let mut postponed = 0;
    for reason in reasons.iter_mut().filter(|reason| !reason.stays()) {
        match left.checked_sub(1) {
            Some(fewer) => left = fewer,
            None => {
                *reason = Reason::Postponed;
                postponed += 1;
            }
        }
    }
    let bases: Vec<_> = look.bases.iter().cloned().zip(reasons).collect();
    let stays = |name: &String| bases.iter().any(|(base, it)| base.name == *name && it.stays());
    let needed_later = look.needed(stays);
    let before = look.needed(|_| true);
    // What the store's clock says of it shows when it goes.
    let is_ripe = |mark: &Mark| age(request.now, mark.marked.0) >= request.grace;
    let (ripe, marked) = look.marked(&before, is_ripe);
    let unneeded = |found: &&Listed| !needed_later.contains(&found.name);
    let marks = |found: &&Listed| !marked.contains(&found.name) && !ripe.contains(&found.name);
    let unneeded: Vec<_> = look.data.iter().filter(unneeded).collect();
    let marked = unneeded.iter().filter(|it| marks(it)).map(|it| (*it).clone()).collect();
    let ripe = unneeded.iter().filter(|it| ripe.contains(&it.name));
    let collected = ripe.map(|it| (*it).clone()).collect();
    let void = look.marks.iter().filter(|mark| !mark.objects.is_disjoint(&before));
    let void = void.cloned().collect();
    let staged = staged(archive, request)?.len();
    let files = archive.store().list(names::HOSTS)?;
    let kept = bases.iter().filter(|(_, reason)| reason.stays());
    let files = host::unneeded(&files, kept.map(|(base, _)| base.header.facts.state).min());
    let log = look.log_without(&needed_later, &stays, brought_back);
    let undated = look.log_without(&needed_later, &stays, |log, bases| {
        restorable(log, &bases.iter().map(|(_, last)| *last).collect())
    });
    let is_gone = |it: &LogRange| {
        log.iter().any(|gone| {
            gone.timeline == it.timeline && gone.last >= it.first && gone.first <= it.last
        })
    };
    let undated = undated.into_iter().filter(|it| it.first < it.last && !is_gone(it)).collect();
    let (parts, request) = (look.parts, request.clone());
    Ok(PrunePlan {
        bases,
        postponed,
        marked,
        collected,
        log,
        undated,
        files,
        staged,
        before,
        void,
        parts,
        request,
    })
}

impl PrunePlan {
    /// Whether nothing would be done.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.going().next().is_none()
            && self.marked.is_empty()
            && self.collected.is_empty()
            && self.files.is_empty()
            && self.staged == 0
    }

    /// The bases that go.
    pub fn going(&self) -> impl Iterator<Item = &BaseEntry> {
        self.bases.iter().filter(|(_, reason)| !reason.stays()).map(|(base, _)| base)
    }

    /// Carries it out. What is there is looked at once more, so that what has come meanwhile counts.
    ///
    /// # Errors
    /// [`Error::ClockAhead`], and nothing is removed. What of the archive cannot be read: what went is gone, and the next
    /// prune goes on.
    pub fn carry_out(self, archive: &Archive) -> Result<Pruned, Error> {
        let mut done = Pruned::default();
        // The time before the look: what takes long does not make a mark older.
        let told = store_time(archive.store(), self.request.now);
        let is_full =
            matches!(&told, Err(Error::Store(fault)) if fault.kind == StoreFaultKind::Full);
        let store_now = match told {
            Err(full) if is_full => self.time_of_full(archive, full)?,
            told => told?,
        };
        // Once their bases are gone, nothing shows that these marks have begun too early.
        for mark in &self.void {
            void(archive, mark, &self.before, self.request.now)?;
        }
        let going = self.going().map(|base| base.name.clone()).collect();
        if !is_full {
            archive.leave_out(&going)?;
        }
        for (base, reason) in self.bases.iter().filter(|(_, reason)| !reason.stays()) {
            if let Reason::Twin { base: other } = reason
                && !is_settled(archive, other, store_now, self.request.grace)?
            {
                continue;
            }
            match remove(archive, &base.name)? {
                None => done.bases += 1,
                Some(reason) => done.held.push((base.name.clone(), reason)),
            }
        }
        if !is_full {
            // A verification that had still seen them may have said so meanwhile.
            archive.leave_out(&going)?;
        }
        for found in &self.files {
            match remove(archive, &found.name)? {
                None => {
                    done.collected += 1;
                    done.collected_bytes += found.bytes;
                }
                Some(reason) => done.held.push((found.name.clone(), reason)),
            }
        }
        let Self { parts, request, before, .. } = self;
        let look = Look::at(archive, &request, parts)?;
        let needed = look.needed(|_| true);
        // A mark says that nobody needed any of it since then; where somebody did, it begins again.
        let before: BTreeSet<_> = before.union(&needed).cloned().collect();
        let (_, still) = look.marked(&before, |_| false);
        let is_new = |it: &&Listed| !needed.contains(&it.name) && !still.contains(&it.name);
        let fresh: Vec<_> = look.data.iter().filter(is_new).map(|it| it.name.clone()).collect();
        look.remove_ripe(archive, &before, (request.now, store_now, request.grace), &mut done)?;
        look.remove_marks(archive, &before)?;
        // By now there is room.
        if is_full {
            archive.leave_out(&going)?;
        }
        // Last of all: a store that is full has room for it by now.
        done.marked = fresh.len();
        if !fresh.is_empty() {
            write_mark(archive, fresh, false, request.now)?;
        }
        for file in staged(archive, &request)? {
            archive.store().remove_staged(&file)?;
            done.staged += 1;
        }
        Ok(done)
    }

    /// One that is full takes nothing that would tell its time, and no base either that could need what goes. This host's clock
    /// is believed as long as it is no more than a day behind the last base: of one that was ahead all might be old.
    fn time_of_full(&self, archive: &Archive, full: Error) -> Result<Moment, Error> {
        let newest = self.bases.iter().max_by_key(|(base, _)| base.header.facts.ended);
        let Some((newest, _)) = newest else { return Err(full) };
        match age(self.request.now, archive.store().modified(&newest.name)?) {
            ..=GRACE => Ok(self.request.now),
            _ => Err(full),
        }
    }
}

/// Whether nobody will take a base away again that he has made of another one: it is there for the
/// grace, by the clock that says `now`.
fn is_settled(archive: &Archive, base: &str, now: Moment, grace: i64) -> Result<bool, Error> {
    match archive.store().modified(base) {
        Err(fault) if fault.kind == StoreFaultKind::NotFound => Ok(false),
        // Clocks differ, and nothing is younger than nothing.
        made => Ok(age(now, made?).max(0) >= grace),
    }
}

/// Whether two bases of which all facts are the same bring back the same.
fn is_same(archive: &Archive, one: &BaseEntry, other: Option<&BaseEntry>) -> Result<bool, Error> {
    let Some(other) = other else { return Ok(false) };
    let (one, other) = (read_base(archive, one)?, read_base(archive, other)?);
    let content = |base: &Base| (base.hash, base.kubernetes, base.erased);
    Ok(content(&one) == content(&other) && one.frame == other.frame)
}

/// Files that were begun before the grace: no save takes that long. By the clock of files.
fn staged(archive: &Archive, request: &PruneRequest) -> Result<Vec<PathBuf>, Error> {
    let grace = Duration::from_millis(request.grace.unsigned_abs());
    let before = SystemTime::now().checked_sub(grace);
    Ok(archive.store().staged(before.unwrap_or(SystemTime::UNIX_EPOCH))?)
}

fn age(now: Moment, at: Moment) -> i64 {
    now.0.saturating_sub(at.0)
}

/// Removes an object. Tells why the store does not let it go, where it may not.
pub(crate) fn remove(archive: &Archive, name: &str) -> Result<Option<String>, Error> {
    match archive.store().remove(name) {
        Err(fault) if fault.kind == StoreFaultKind::Denied => Ok(Some(fault.cause)),
        removed => Ok(removed.map(|()| None)?),
    }
}

/// Writes down what nobody needs; the mark's name.
pub(crate) fn write_mark(
    archive: &Archive,
    objects: Vec<String>,
    erased: bool,
    now: Moment,
) -> Result<String, Error> {
    let name = names::mark(object::random_id()?);
    let (requires, marked) = (Vec::new(), shown(now));
    let (format, digest) = (FORMAT, String::new());
    let file = MarkFile { format, requires, marked, objects, erased, digest };
    let file = MarkFile { digest: file.digest(), ..file };
    archive.store().create(&name, to_json(&file))?;
    Ok(name)
}

/// Names of all that waits for the grace.
pub(crate) fn marked_objects(archive: &Archive) -> Result<BTreeSet<String>, Error> {
    Ok(marks(archive)?.into_iter().flat_map(|mark| mark.objects).collect())
}

/// Names of what a prune may take before a base that comes now counts: it has waited for half of the grace, and no base needs
/// anything of its mark.
pub(crate) fn about_to_go(
    archive: &Archive,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<BTreeSet<String>, Error> {
    let is_so = |mark: &Mark| mark.is_old(now) && mark.objects.is_disjoint(needed);
    Ok(marks(archive)?.into_iter().filter(is_so).flat_map(|mark| mark.objects).collect())
}

/// Names of what waits for the grace because it holds what was to be erased; and of what else a prune may take before a base
/// that comes now counts.
pub(crate) fn erased_and_going(
    archive: &Archive,
    now: Moment,
) -> Result<[BTreeSet<String>; 2], Error> {
    let (erased, others): (Vec<_>, Vec<_>) =
        marks(archive)?.into_iter().partition(|mark| mark.erased);
    let going = others.into_iter().filter(|mark| mark.is_old(now)).collect();
    let objects = |marks: Vec<Mark>| marks.into_iter().flat_map(|mark| mark.objects).collect();
    Ok([erased, going].map(objects))
}

/// Names of what waits for the grace because it holds what was to be erased.
pub(crate) fn erased_objects(archive: &Archive) -> Result<BTreeSet<String>, Error> {
    let erased = marks(archive)?.into_iter().filter(|mark| mark.erased);
    Ok(erased.flat_map(|mark| mark.objects).collect())
}

/// Removes marks of what a base needs that is about to go: nobody needed it is what they say.
pub(crate) fn void_marks(
    archive: &Archive,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<(), Error> {
    for mark in marks(archive)?.iter().filter(|mark| !mark.objects.is_disjoint(needed)) {
        void(archive, mark, needed, now)?;
    }
    Ok(())
}

/// Removes a mark. What it names beside is waiting from now on; that it holds what was erased stays
/// known.
fn void(
    archive: &Archive,
    mark: &Mark,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<(), Error> {
    let rest: Vec<_> = mark.objects.difference(needed).cloned().collect();
    if mark.erased && !rest.is_empty() {
        write_mark(archive, rest, true, now)?;
    }
    remove(archive, &mark.name).map(drop)
}

/// The store's time, by an empty object. To be asked before anything is removed by its age.
///
/// # Errors
/// [`Error::ClockAhead`] where `now` is more than an hour later: by the clock that is wrong all may be old.
/// [`Error::Store`].
pub fn store_time(store: &Store, now: Moment) -> Result<Moment, Error> {
    let name = format!("probe/{}", object::random_id()?);
    store.create(&name, Vec::new())?;
    let at = store.modified(&name);
    store.remove(&name)?;
    let (at, place) = (at?, store.place().to_owned());
    match age(now, at) {
        ahead if ahead > AHEAD_MAX => Err(Error::ClockAhead { place, ahead }),
        _ => Ok(at),
    }
}

/// What bases are made of, by their names: that never changes. Which segments have it does, when they are merged.
type Parts = BTreeMap<String, Vec<Part>>;

/// What there is.
struct Look {
    bases: Vec<BaseEntry>,
    parts: Parts,
    /// What each of them needs, by its name.
    needs: BTreeMap<String, BTreeSet<String>>,
    /// Packs and segments.
    data: Vec<Listed>,
    /// Of them what the kept log has, and what it takes to bring it back.
    log: BTreeSet<String>,
    known: Known,
    /// Of each base behind which no other of its timeline comes, or none of which nothing is missing: what the log has
    /// behind it. It is as new as nothing else, and stays as long as that base does.
    tails: BTreeMap<String, BTreeSet<String>>,
    marks: Vec<Mark>,
}

impl Look {
    /// Looks, and reads the bases of which is not known what they are made of.
    fn at(archive: &Archive, request: &PruneRequest, mut known: Parts) -> Result<Self, Error> {
        // Data before bases: what is named by a base that comes meanwhile is not listed.
        let listed = archive.store().list(names::TIMELINES)?;
        let data: Vec<_> = listed.into_iter().filter(|it| is_data_name(&it.name)).collect();
        let mut listing = archive.list()?;
        if let Some(unreadable) = listing.unreadable.pop() {
            return Err(unreadable);
        }
        let stock = Stock::of(data.iter().cloned());
        let (mut parts, mut needs) = (Parts::new(), BTreeMap::new());
        for entry in &listing.bases {
            let of_base = match known.remove(&entry.name) {
                Some(of_base) => of_base,
                None => {
                    let all = read_base(archive, entry)?.parts.into_iter();
                    all.map(|part| Part { dead: RoaringBitmap::new(), ..part }).collect()
                }
            };
            needs.insert(entry.name.clone(), needs_of(&of_base, &stock));
            parts.insert(entry.name.clone(), of_base);
        }
        let (mut log, marks) =
            (kept_log(archive, request, (&stock, &listing.bases))?, marks(archive)?);
        let current = current(archive, &listing)?;
        let verified = archive.verified()?;
        let found = |is_it: &dyn Fn(Option<Level>) -> bool| -> BTreeSet<String> {
            let found = verified.iter().filter(|(_, found)| is_it(found.level));
            found.map(|(name, _)| name.clone()).collect()
        };
        let (proven, read) = (found(&|it| it == Some(Level::Proven)), found(&|it| it.is_some()));
        let lost = found(&|it| it.is_none());
        let not_lost = |base: &&BaseEntry| !lost.contains(&base.name);
        // Anybody may have written that one is lost: what would stay without that stays, too.
        let mut whole = newest_whole(archive, &listing.bases, &current, (&stock, |_| true))?;
        whole.extend(newest_whole(archive, &listing.bases, &current, (&stock, not_lost))?);
        let mut tails = tails(&listing.bases, &whole, &current, &stock);
        let is_erased =
            |name: &str| marks.iter().any(|mark| mark.erased && mark.objects.contains(name));
        let logs = tails.values_mut().chain([&mut log]);
        logs.for_each(|names| names.retain(|name| !is_erased(name)));
        let superseded = stock.superseded(is_erased, |merged| is_whole(archive, merged))?;
        // What a kept log stands on is looked for in what will be there.
        let lives = |it: &&Listed| !is_erased(&it.name) && !superseded.contains(&it.name);
        let living = Stock::of(data.iter().filter(lives).cloned());
        let good: Vec<_> = listing.bases.iter().filter(not_lost).cloned().collect();
        let mut standing = stand(&listing.bases, &living, &mut log);
        standing.extend(stand(&good, &living, &mut log));
        let all = needs.values_mut().chain(tails.values_mut()).chain([&mut log]);
        all.for_each(|names| names.retain(|name| !superseded.contains(name)));
        let reached = reached(&listing.bases, &stock);
        let known = Known { standing, current, reached, whole, found: [proven, read] };
        Ok(Self { bases: listing.bases, parts, needs, data, log, known, tails, marks })
    }

    /// What the bases of these names need, and the kept log.
    fn needed(&self, wanted: impl Fn(&String) -> bool) -> BTreeSet<String> {
        let needs = self.needs.iter().chain(&self.tails);
        let of_bases = needs.filter(|(name, _)| wanted(name)).flat_map(|(_, it)| it);
        let bases = self.bases.iter().filter(|base| wanted(&base.name));
        let oldest = oldest_of_timelines(bases);
        let witnesses = self.data.iter().map(|it| &it.name).filter(|name| {
            // It speaks of a restore point that there is.
            let oldest = names::timeline_of(name).and_then(|timeline| oldest.get(&timeline));
            oldest.is_some_and(|oldest| names::parse_witness(name) >= Some(*oldest))
        });
        of_bases.chain(&self.log).chain(witnesses).cloned().collect()
    }

    /// The revisions that can be brought back now, and not any more of what is needed, by the log and by bases, each with that
    /// up to which it was compacted.
    fn log_without(
        &self,
        needed: &BTreeSet<String>,
        stays: &dyn Fn(&String) -> bool,
        brought_back: BroughtBack,
    ) -> Vec<LogRange> {
        let going: BTreeSet<_> = self.marks.iter().flat_map(|mark| &mark.objects).collect();
        let there = self.data.iter().filter(|it| !going.contains(&it.name));
        let there = Stock::of(there.cloned());
        let left = Stock::of(self.data.iter().filter(|it| needed.contains(&it.name)).cloned());
        let of_timeline = |timeline| {
            let can = |stock: &Stock, stays: &dyn Fn(&BaseEntry) -> bool| {
                let own = |base: &&BaseEntry| base.header.facts.timeline == timeline && stays(base);
                let bases = self.bases.iter().filter(own).map(|base| &base.header.facts);
                let bases: Vec<_> = bases.map(|facts| (facts.compact, facts.last)).collect();
                brought_back(stock.log(timeline), &bases)
            };
            let gone = only_in(&can(&there, &|_| true), &can(&left, &|base| stays(&base.name)));
            gone.into_iter().map(move |(first, last)| LogRange { timeline, first, last })
        };
        there.timelines().flat_map(of_timeline).collect()
    }

    /// Names that were marked: where the mark is ripe, and where it is not. A mark of which anything
    /// was needed counts for nothing.
    fn marked(
        &self,
        needed: &BTreeSet<String>,
        is_ripe: impl Fn(&Mark) -> bool,
    ) -> (BTreeSet<String>, BTreeSet<String>) {
        let (mut ripe, mut unripe) = (BTreeSet::new(), BTreeSet::new());
        for mark in self.marks.iter().filter(|mark| mark.objects.is_disjoint(needed)) {
            let names = if is_ripe(mark) { &mut ripe } else { &mut unripe };
            names.extend(mark.objects.iter().cloned());
        }
        (ripe, unripe)
    }

    /// Removes what has waited for the grace, by the clock of this host and by that of the store.
    fn remove_ripe(
        &self,
        archive: &Archive,
        needed: &BTreeSet<String>,
        (now, store_now, grace): (Moment, Moment, i64),
        done: &mut Pruned,
    ) -> Result<(), Error> {
        let (ripe, _) = self.marked(needed, |mark| {
            let (own, stores) = mark.marked;
            age(now, own).min(age(store_now, stores)).max(0) >= grace
        });
        for found in self.data.iter().filter(|it| ripe.contains(&it.name)) {
            match remove(archive, &found.name)? {
                None => {
                    done.collected += 1;
                    done.collected_bytes += found.bytes;
                }
                Some(reason) => done.held.push((found.name.clone(), reason)),
            }
        }
        Ok(())
    }

    /// Removes marks that count for nothing, or of which nothing is left.
    fn remove_marks(&self, archive: &Archive, needed: &BTreeSet<String>) -> Result<(), Error> {
        let there = archive.store().list(names::TIMELINES)?;
        let there: BTreeSet<_> = there.into_iter().map(|it| it.name).collect();
        for mark in &self.marks {
            if !mark.objects.is_disjoint(needed) || mark.objects.is_disjoint(&there) {
                remove(archive, &mark.name)?;
            }
        }
        Ok(())
    }
}

/// Revisions that a log and bases bring back, each with that up to which it was compacted.
type BroughtBack = fn(&[SegmentEntry], &[(Option<Revision>, Revision)]) -> Vec<Range>;

/// Names of what the parts of a base need: of the log every segment that has any of it.
pub(crate) fn needs_of(parts: &[Part], stock: &Stock) -> BTreeSet<String> {
    let mut needs = BTreeSet::new();
    for part in parts {
        if let PartKind::Pack { id, .. } = part.what {
            needs.insert(names::pack(part.timeline, id));
            continue;
        }
        needs.extend(stock.touching(part).map(|segment| segment.name.clone()));
    }
    needs
}

/// The histories that clusters are in.
fn current(archive: &Archive, listing: &Listing) -> Result<BTreeSet<TimelineId>, Error> {
    let clusters = listing.bases.iter().map(|base| base.header.facts.cluster);
    let clusters: BTreeMap<_, _> = clusters.map(|cluster| (cluster.0, cluster)).collect();
    let current = clusters.into_values().map(|it| archive.current_timeline(listing, it));
    current.filter_map(Result::transpose).collect()
}

/// Names of the newest base of each cluster of which all is there that it needs, in its size: what is damaged within shows
/// only where it is read, and whoever has read it last may have found it good or not.
fn newest_whole(
    archive: &Archive,
    bases: &[BaseEntry],
    current: &BTreeSet<TimelineId>,
    (stock, is_good): (&Stock, impl Fn(&&BaseEntry) -> bool),
) -> Result<BTreeSet<String>, Error> {
    let mut whole = BTreeSet::new();
    for places in newest_first(bases, current).into_values() {
        for base in places.into_iter().filter_map(|place| bases.get(place)).filter(&is_good) {
            if missing_of(archive, stock, &read_base(archive, base)?.parts)?.is_none() {
                whole.insert(base.name.clone());
                break;
            }
        }
    }
    Ok(whole)
}

/// Whether every byte of a segment is as it was written, sealed or not.
fn is_whole(archive: &Archive, segment: &SegmentEntry) -> Result<bool, Error> {
    let name = archive.store().full_name(&segment.name);
    let bytes = match archive.store().read(&segment.name, segment.bytes) {
        Err(fault) if matches!(fault.kind, StoreFaultKind::NotFound | StoreFaultKind::TooLarge) => {
            return Ok(false);
        }
        read => read?,
    };
    let header = object::parse(archive, &name, Kind::Segment, &bytes);
    Ok(header.is_ok_and(|header| header.body(&bytes).is_ok()))
}

fn oldest_of_timelines<'a>(
    bases: impl Iterator<Item = &'a BaseEntry>,
) -> BTreeMap<TimelineId, Revision> {
    let mut oldest = BTreeMap::new();
    for facts in bases.map(|base| &base.header.facts) {
        let revision = oldest.entry(facts.timeline).or_insert(facts.last);
        *revision = facts.last.min(*revision);
    }
    oldest
}

/// The revisions of bases, by their timelines.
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

/// The bases on which a kept log stands; the log gets what leads from there to it.
fn stand(bases: &[BaseEntry], living: &Stock, log: &mut BTreeSet<String>) -> Standing {
    let mut all = Standing::new();
    for (timeline, revisions) in revisions_of(bases) {
        let there = living.log(timeline);
        let kept: Vec<_> = there.iter().filter(|it| log.contains(&it.name)).cloned().collect();
        let found = standing(there, &kept, &revisions);
        all.extend(found.bases.into_iter().map(|base| (timeline, base)));
        log.extend(found.segments);
    }
    all
}

/// Names of the segments behind each base that no other of its timeline comes behind, and behind those of which nothing
/// is missing: where anything is of the newest one, the log leads on from these. Of a history that its cluster has left nothing
/// comes that could make restore points of what lies behind a gap.
fn tails(
    bases: &[BaseEntry],
    whole: &BTreeSet<String>,
    current: &BTreeSet<TimelineId>,
    stock: &Stock,
) -> BTreeMap<String, BTreeSet<String>> {
    let tail = |base: &BaseEntry| {
        let Facts { timeline, last, .. } = base.header.facts;
        let log = stock.log(timeline);
        let until = match current.contains(&timeline) {
            true => Revision::MAX,
            false => reached_from(base, stock),
        };
        let log = log.iter().filter(|it| !it.is_empty());
        let behind = log.filter(|it| it.last > last && it.first <= until);
        (base.name.clone(), behind.map(|segment| segment.name.clone()).collect())
    };
    let whole = bases.iter().filter(|base| whole.contains(&base.name));
    newest_of_timelines(bases).into_values().chain(whole).map(tail).collect()
}

/// The base of each timeline that got furthest.
fn newest_of_timelines(bases: &[BaseEntry]) -> BTreeMap<TimelineId, &BaseEntry> {
    let mut bases: Vec<_> = bases.iter().collect();
    bases.sort_by_key(|base| base.header.facts.last);
    bases.into_iter().map(|base| (base.header.facts.timeline, base)).collect()
}

/// Up to where the log leads on from a base.
fn reached_from(base: &BaseEntry, stock: &Stock) -> Revision {
    let Facts { timeline, last, .. } = base.header.facts;
    let reached = || reach(stock.log(timeline), last.later(1)?).last().map(|piece| piece.to);
    reached().unwrap_or(last)
}

/// Up to where each history can be brought back.
fn reached(bases: &[BaseEntry], stock: &Stock) -> BTreeMap<TimelineId, Revision> {
    let newest = newest_of_timelines(bases).into_iter();
    newest.map(|(timeline, base)| (timeline, reached_from(base, stock))).collect()
}

/// Names of the segments that are young enough for the kept log.
fn kept_log(
    archive: &Archive,
    request: &PruneRequest,
    (stock, bases): (&Stock, &[BaseEntry]),
) -> Result<BTreeSet<String>, Error> {
    let Some(kept) = request.policy.log else { return Ok(BTreeSet::new()) };
    let listed = |it: &SegmentEntry| Listed { name: it.name.clone(), bytes: it.bytes };
    let segments: Vec<_> = stock.segments().map(listed).collect();
    let starts = archive.store().read_starts(segments.clone(), HEADER_MAX as u64);
    let dated = |facts: &Facts| (facts.timeline, Reverse(facts.last), facts.state);
    let mut seen: Vec<_> = bases.iter().map(|it| (dated(&it.header.facts), None)).collect();
    // Nobody knows how old one is whose header is damaged: it stays, and ends no prune.
    let mut log = BTreeSet::new();
    for (found, start) in segments.into_iter().zip(starts) {
        let name = archive.store().full_name(&found.name);
        let is_empty = names::parse_segment(&found.name).is_some_and(|it| it.first > it.last);
        let start = match start {
            // Whoever writes the log takes away what said that nothing had come until earlier.
            Err(fault) if fault.kind == StoreFaultKind::NotFound && is_empty => continue,
            start => start?,
        };
        match object::parse(archive, &name, Kind::Segment, &start) {
            Ok(header) => seen.push((dated(&header.facts), Some(found.name))),
            Err(error) if error.is_damage() => _ = log.insert(found.name),
            Err(error) => return Err(error),
        }
    }
    seen.sort();
    let mut behind = None;
    for ((timeline, _, state), name) in seen {
        // Where a clock was ahead, what came next tells: else it would stay until its time comes.
        let is_to_come = age(request.now, state) < -AHEAD_MAX;
        let next = behind.filter(|(it, _)| *it == timeline).map(|(_, next)| next);
        let state = next.filter(|_| is_to_come).unwrap_or(state);
        if !is_to_come {
            behind = Some((timeline, state));
        }
        log.extend(name.filter(|_| age(request.now, state) <= kept));
    }
    Ok(log)
}

/// What was marked before.
fn marks(archive: &Archive) -> Result<Vec<Mark>, Error> {
    let store = archive.store();
    let mut marks = Vec::new();
    for found in store.list(names::PRUNE)? {
        let object = store.full_name(&found.name);
        let bytes = match store.read(&found.name, MARK_MAX) {
            // Another prune has taken it away: it allows nothing any more.
            Err(fault) if fault.kind == StoreFaultKind::NotFound => continue,
            read => read?,
        };
        let file: MarkFile = from_json(&object, &bytes)?;
        if !file.digest.is_empty() && file.digest != file.digest() {
            return Err(Error::Json {
                object,
                fault: "checksum mismatch: the deletion mark was modified after it was written"
                    .to_owned(),
            });
        }
        let marked = file
            .marked
            .parse::<jiff::Timestamp>()
            .map_err(|error| Error::Json { object: object.clone(), fault: error.to_string() })?;
        let created = match store.modified(&found.name) {
            Err(fault) if fault.kind == StoreFaultKind::NotFound => continue,
            created => created?,
        };
        let marked = (Moment(marked.as_millisecond()), created);
        let objects = file.objects.into_iter().filter(|name| is_data_name(name)).collect();
        marks.push(Mark { name: found.name, marked, objects, erased: file.erased });
    }
    Ok(marks)
}

/// A mark of somebody else must not name anything but data.
fn is_data_name(name: &str) -> bool {
    let is_below = name.starts_with(names::TIMELINES) && !name.contains("..");
    is_below && [".pack", ".seg", ".witness"].iter().any(|end| name.ends_with(end))
}
