//! Compares each deleted key with the series of its kind. Rate and age alone can mistake one for the other.
//!
//! A series is the keys of one kind that have similar names, and are created and deleted again and again.

use super::deletions::{Deletion, kind_of};
use super::facts::is_container;
use super::grouping::PAUSE_MS;
use super::name_pattern::{NameShape, first_word, pattern};
use super::rates::{MEMORY_MS, Pace, ROUTINE_PAUSE_MS, WINDOWS_OF_HOUR_MIN, hash};
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::{Decoder, Object};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// The number of windows with deletions from which a name pattern, or a set of traits, recurs.
const RECURRENCES_MIN: usize = 3;

/// The labels, the type and the owners of an object: the hash of each name, and that of its value.
type Traits = BTreeMap<u64, u64>;

fn traits_of(object: &Object) -> Traits {
    let labels = object.labels().map(|(name, value)| (hash(("label", name)), hash(value)));
    let own_type = object.value.get("type").map(|it| (hash(("type", it.as_str())), 0));
    let owners = object.owners().into_iter().map(|it| (hash(("owner", it.kind)), hash(it.name)));
    labels.chain(own_type).chain(owners).collect()
}

/// A deletion that may belong to a series.
#[derive(Debug)]
struct Member {
    /// Its position among all deletions.
    index: usize,
    revision: Revision,
    at: i64,
    pace: Pace,
    /// The revision of the last known version before the deletion, and its traits if it can be decoded.
    version: Option<(Revision, Option<Traits>)>,
}

impl Member {
    fn traits(&self) -> Option<&Traits> {
        self.version.as_ref()?.1.as_ref()
    }
}

#[derive(Debug)]
struct Creation {
    name: Box<[u8]>,
    revision: Revision,
    /// Whether the key was deleted before. An undo creates such keys too.
    is_repeated: bool,
}

/// Keys of one kind. A name is the rest of a key.
#[derive(Debug, Default)]
struct Group<'a> {
    deleted: Vec<(&'a [u8], &'a Member)>,
    created: Vec<&'a Creation>,
}

/// The windows of [`PAUSE_MS`] in which some of `members` were deleted.
fn windows<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<i64> {
    Vec::from_iter(BTreeSet::from_iter(members.map(|member| member.at / PAUSE_MS)))
}

impl<'a> Group<'a> {
    fn members(&self) -> impl Iterator<Item = &'a Member> {
        self.deleted.iter().map(|(_, member)| *member)
    }

    /// Whether the keys were deleted at several times, and those that `is_new` accepts took their places.
    fn recurs(&self, is_new: fn(&Creation) -> bool) -> bool {
        let count = windows(self.members()).len();
        let first = self.members().map(|member| member.revision).min();
        let new = self.created.iter().filter(|it| Some(it.revision) > first && is_new(it));
        count >= RECURRENCES_MIN && 2 * new.count() >= count
    }

    /// Whether the deletions are too frequent to be single accidents among `total` deletions.
    fn is_frequent(&self, total: usize) -> bool {
        let is_within_hour = |run: &[i64]| {
            run.first().zip(run.last()).is_some_and(|(a, b)| b - a < MEMORY_MS / PAUSE_MS)
        };
        let regular = || self.members().filter(|member| member.pace.is_of_series());
        2 * regular().count() > total
            || windows(regular()).windows(WINDOWS_OF_HOUR_MIN).any(is_within_hour)
    }

    /// Removes and returns the series among the keys whose names have the same `class`.
    fn take_series(
        &mut self,
        class: impl Fn(&[u8]) -> u64,
        is_series: impl Fn(&Self) -> bool,
    ) -> Vec<Self> {
        let mut groups: BTreeMap<u64, Self> = BTreeMap::new();
        let Self { deleted, created } = std::mem::take(self);
        deleted.into_iter().for_each(|it| groups.entry(class(it.0)).or_default().deleted.push(it));
        created
            .into_iter()
            .for_each(|it| groups.entry(class(&it.name)).or_default().created.push(it));
        let (series, others): (Vec<_>, Vec<_>) = groups.into_values().partition(is_series);
        for other in others {
            self.deleted.extend(other.deleted);
            self.created.extend(other.created);
        }
        series
    }

    /// Takes those keys of `others` whose names could have been generated like its own.
    fn absorb(&mut self, others: &mut Self) {
        let names =
            self.deleted.iter().map(|it| it.0).chain(self.created.iter().map(|it| &*it.name));
        let shape = NameShape::of(names);
        self.deleted.extend(others.deleted.extract_if(.., |(name, _)| shape.fits(name)));
        others.created.retain(|it| !shape.fits(&it.name));
    }

    /// Separates the members that are like the others from those whose traits do not recur. The value of a trait
    /// counts only if most members share one.
    fn split_by_traits(mut self) -> (Vec<&'a Member>, Vec<&'a Member>) {
        let known = Vec::from_iter(self.members().filter_map(Member::traits));
        let mut values: HashMap<_, usize> = HashMap::new();
        known.iter().copied().flatten().for_each(|value| *values.entry(value).or_default() += 1);
        let is_usual = |value| values.get(&value).is_some_and(|count| 2 * count > known.len());
        self.created.sort_by_key(|creation| creation.revision);
        let mut alike: HashMap<_, Vec<_>> = HashMap::new();
        for &(name, member) in &self.deleted {
            // Helm does not prune the newest revision of a release. That shows even if the values are encrypted.
            let earlier = self.created.partition_point(|it| it.revision < member.revision);
            let newest = earlier.checked_sub(1).and_then(|last| self.created.get(last));
            let is_newest =
                Decoder::is_helm_release(name) && newest.is_some_and(|it| *it.name == *name);
            let traits = member
                .traits()
                .map(|all| Vec::from_iter(all.iter().map(|it| (it.0, is_usual(it)))));
            alike.entry((is_newest, traits)).or_default().push(member);
        }
        let (mut like, mut unlike) = (Vec::new(), Vec::new());
        for ((is_newest, traits), members) in alike {
            let is_common = (!is_newest && (traits.is_none() || 2 * members.len() > known.len()))
                || windows(members.iter().copied()).len() >= RECURRENCES_MIN;
            if is_common { &mut like } else { &mut unlike }.extend(members);
        }
        (like, unlike)
    }
}

/// The deletions with which a routine began, before its rate and the age of its keys were known.
fn beginnings(mut members: Vec<&Member>) -> Vec<&Member> {
    members.sort_by_key(|member| member.index);
    let mut crowds: HashMap<i64, usize> = HashMap::new();
    members.iter().for_each(|member| *crowds.entry(member.at / PAUSE_MS).or_default() += 1);
    let crowd = |member: &Member| crowds.get(&(member.at / PAUSE_MS)).copied().unwrap_or_default();
    let is_routine = |member: &Member| member.pace == Pace::Routine;
    let usual =
        members.iter().filter(|it| is_routine(it)).map(|it| crowd(it)).max().unwrap_or_default();
    let mut found = Vec::new();
    for run in members.chunk_by(|one, next| next.at.saturating_sub(one.at) <= ROUTINE_PAUSE_MS) {
        let start = run.iter().position(|member| is_routine(member)).unwrap_or_default();
        let earlier = run.iter().take(start).rev().take_while(|member| member.pace != Pace::Steady);
        found.extend(earlier.filter(|member| crowd(member) <= 2 * usual));
    }
    found
}

#[derive(Debug, Default)]
struct Kind {
    /// The deletions of each name, in revision order.
    deleted: BTreeMap<Box<[u8]>, Vec<Member>>,
    created: Vec<Creation>,
}

impl Kind {
    /// The members whose pace is wrong, with the right one.
    fn corrections(&self) -> Vec<(&Member, Pace)> {
        let deleted =
            self.deleted.iter().flat_map(|(name, all)| all.iter().map(|it| (&**name, it)));
        let mut rest = Group { deleted: deleted.collect(), created: self.created.iter().collect() };
        let total = rest.members().filter(|member| member.pace.is_of_series()).count();
        let mut named = rest.take_series(pattern, |group| group.recurs(|it| !it.is_repeated));
        for series in &mut named {
            series.absorb(&mut rest);
        }
        // Names can also be constant, or free text such as that of branches.
        let is_series = |group: &Group<'_>| group.recurs(|_| true) && group.is_frequent(total);
        named.extend(rest.take_series(first_word, is_series));
        // A slow accident has no named series, and stays one incident.
        let has_named = !named.is_empty();
        let is_doubtful =
            |it: &&Member| it.pace == Pace::Routine || (has_named && it.pace.is_of_series());
        let nameless = rest.take_series(|_| 0, is_series).into_iter();
        let mut unlike = Vec::from_iter(nameless.flat_map(|series| series.split_by_traits().1));
        unlike.extend(rest.members());
        let mut corrections = Vec::new();
        for (like, others) in named.into_iter().map(Group::split_by_traits) {
            corrections.extend(beginnings(like).into_iter().map(|member| (member, Pace::Routine)));
            unlike.extend(others);
        }
        corrections.extend(unlike.into_iter().filter(is_doubtful).map(|it| (it, Pace::Distinct)));
        corrections
    }
}

/// Collects what is known of the kinds that have a series of deletions. Records may arrive in any order.
#[derive(Debug)]
pub struct SeriesLog<'a> {
    decoder: &'a Decoder,
    kinds: HashMap<Box<[u8]>, Kind>,
}

impl<'a> SeriesLog<'a> {
    /// A log for `deletions`, which are in revision order. It is `None` if they have no series.
    pub fn new(decoder: &'a Decoder, deletions: &[Deletion]) -> Option<Self> {
        // The deletion of a namespace or an owner decides for its objects.
        let is_open = |(_, it): &(usize, &Deletion)| {
            !(it.is_routine
                || it.is_swept
                || it.owner_deletion.is_some()
                || it.is_undated
                || it.pace == Pace::Surge)
        };
        let open = || deletions.iter().enumerate().filter(is_open);
        let busy: HashSet<_> =
            open().filter(|(_, it)| it.pace.is_of_series()).map(|(_, it)| it.kind()).collect();
        let mut kinds: HashMap<Box<[u8]>, Kind> = HashMap::new();
        for (index, deletion) in open().filter(|(_, it)| busy.contains(it.kind())) {
            let Deletion { revision, at, pace, .. } = *deletion;
            // Only its age tells a short-lived namespace from production.
            if pace == Pace::Unusual && deletion.name.as_ref().is_some_and(is_container) {
                continue;
            }
            let (kind, name) = deletion.key.split_at(deletion.kind().len());
            let members =
                kinds.entry(kind.into()).or_default().deleted.entry(name.into()).or_default();
            members.push(Member { index, revision, at, pace, version: None });
        }
        (!kinds.is_empty()).then_some(Self { decoder, kinds })
    }

    /// Adds a record.
    pub fn add(&mut self, record: RecordKey, kv: &KeyValue<'_>) {
        // Parsing every key would take longer than reading it.
        let is_object = || self.decoder.key(kv.key).is_some();
        let kind_as =
            |object| Some(kind_of(kv.key, object)).filter(|it| self.kinds.contains_key(*it));
        let prefix =
            [true, false].into_iter().find_map(|it| kind_as(it).filter(|_| is_object() == it));
        let Some(prefix) = prefix.filter(|_| !record.tombstone) else { return };
        let (Some(kind), Some(name)) = (self.kinds.get_mut(prefix), kv.key.get(prefix.len()..))
        else {
            return;
        };
        let members = kind.deleted.get_mut(name).map(Vec::as_mut_slice).unwrap_or_default();
        let next = members.partition_point(|member| member.revision <= record.revision);
        let creation =
            || Creation { name: name.into(), revision: record.revision, is_repeated: next > 0 };
        kind.created.extend((kv.version == 1).then(creation));
        if let Some(member) = members.get_mut(next)
            && member.version.as_ref().is_none_or(|(revision, _)| *revision < record.revision)
        {
            let object = self.decoder.decode(kv.key, kv.value, 0).ok();
            member.version = Some((record.revision, object.as_ref().map(traits_of)));
        }
    }

    /// The keys of the objects that were deleted from the time `since` on, and of which no version was added.
    pub fn keys_without_version(&self, since: i64) -> BTreeSet<Vec<u8>> {
        let lacks_version = |member: &Member| member.version.is_none() && member.at >= since;
        let keys = self.kinds.iter().flat_map(|(prefix, kind)| {
            let names = kind.deleted.iter().filter(move |(_, all)| all.iter().any(lacks_version));
            names.map(move |(name, _)| [&**prefix, name].concat())
        });
        keys.filter(|key| self.decoder.key(key).is_some()).collect()
    }

    /// Corrects the pace of the `deletions` that do not resemble a series, and of those with which one began.
    pub fn correct(&self, deletions: &mut [Deletion]) {
        for (member, pace) in self.kinds.values().flat_map(Kind::corrections) {
            deletions.get_mut(member.index).into_iter().for_each(|deletion| deletion.pace = pace);
        }
    }
}
