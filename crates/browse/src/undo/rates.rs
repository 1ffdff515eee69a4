//! Learns at which rate each kind of key is usually deleted. A kind is a resource in one namespace, or a key prefix.

use super::deletions::Deletion;
use super::grouping::PAUSE_MS;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

/// Time for which a creation or a window is remembered, in milliseconds.
pub(super) const MEMORY_MS: i64 = 3_600_000;
/// Limits of what is remembered. Beyond them, deletions count as unusual.
const CREATIONS_MAX: usize = 100_000;
const KINDS_MAX: usize = 5000;
const WINDOWS_MAX: usize = 30;
/// A kind has a usual rate if this many windows of the last minute had deletions, or this many of the last hour.
const WINDOWS_OF_MINUTE_MIN: usize = 4;
pub(super) const WINDOWS_OF_HOUR_MIN: usize = 12;
/// Time after the first record in which an unseen creation says nothing about a key's age, in milliseconds.
const LEARNING_MS: i64 = 90_000;
/// Longest pause among the deletions with which a routine begins, in milliseconds.
pub(super) const ROUTINE_PAUSE_MS: i64 = 300_000;
/// A surge is noticed only after its first deletions, which precede it by at most this time.
pub(super) const SURGE_LEAD_MS: i64 = 2000;

/// How a deletion relates to the earlier ones of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Pace {
    /// The kind has no usual rate, and the key is known to be new.
    Early,
    /// The kind has no usual rate yet, but a new key has taken this one's place during the burst.
    Replaced,
    /// The kind has no usual rate, or the key is older than those that are usually deleted.
    Unusual,
    /// The kind is deleted much faster than usual.
    Surge,
    /// The kind has been deleted at this rate for minutes, but the keys are old or are not replaced. It may be a slow accident.
    Steady,
    /// Keys of the kind come and go at this rate.
    Routine,
    /// The kind has a series of deletions, but this key does not resemble it.
    Distinct,
}

impl Pace {
    /// Whether the deletion seems to continue a series, so that it joins no other incident.
    pub(super) fn is_of_series(self) -> bool {
        matches!(self, Self::Routine | Self::Steady | Self::Replaced)
    }
}

/// The deletions of one kind in [`PAUSE_MS`].
#[derive(Clone, Copy, Debug)]
struct Window {
    start: i64,
    deletions: i64,
    /// The longest life of a deleted key. It is `i64::MAX` if a creation was not seen.
    lifetime: i64,
    /// Whether a key was created since the previous window began.
    is_refilled: bool,
}

/// The limits of a kind's usual deletions.
#[derive(Clone, Copy, Debug)]
struct Usual {
    pace: Pace,
    deletions: i64,
    lifetime: i64,
}

#[derive(Debug, Default)]
struct Kind {
    windows: VecDeque<Window>,
    has_new_key: bool,
    usual: Option<Usual>,
    /// The time of the first deletion after an hour without any.
    began: i64,
    /// Whether the deletions may have begun before the first record.
    may_be_older: bool,
    last_deletion: i64,
    /// The keys that were created during the present burst, and have not replaced a deleted one.
    spare_keys: u64,
}

impl Kind {
    fn usual_at(&self, at: i64) -> Option<Usual> {
        let count = self.windows.len();
        let recent =
            self.windows.iter().filter(|it| at.saturating_sub(it.start) <= 7 * PAUSE_MS).count();
        let is_refilled = 2 * self.windows.iter().filter(|it| it.is_refilled).count() > count;
        let is_frequent = recent >= WINDOWS_OF_MINUTE_MIN;
        let doubled = |value: fn(&Window) -> i64, rank: usize| {
            let mut values: Vec<_> = self.windows.iter().map(value).collect();
            values.sort_unstable();
            values.get(rank).map(|value| value.saturating_mul(2))
        };
        let deletions = doubled(|it| it.deletions, count / 2)?.saturating_add(2);
        let lifetime = doubled(|it| it.lifetime, (count - 1) * 3 / 4)?.saturating_add(PAUSE_MS);
        let has_rate = is_frequent || count >= WINDOWS_OF_HOUR_MIN;
        let pace = if is_refilled && has_rate && self.has_outlasted(lifetime, at) {
            Pace::Routine
        } else {
            // Young keys that are replaced may still turn out to be routine.
            let may_be_accident = !is_refilled || lifetime == i64::MAX;
            (may_be_accident && is_frequent && count == WINDOWS_MAX).then_some(Pace::Steady)?
        };
        Some(Usual { pace, deletions, lifetime })
    }

    /// Whether the deletions have continued for longer than their keys live. A slow accident among new keys has
    /// not, because it deletes keys that are older than itself.
    fn has_outlasted(&self, lifetime: i64, at: i64) -> bool {
        self.usual.is_some_and(|usual| usual.pace == Pace::Routine)
            || at.saturating_sub(self.began) >= lifetime.min(MEMORY_MS)
            || (self.may_be_older && lifetime == i64::MAX)
    }

    fn delete(&mut self, at: i64, lifetime: i64, is_learning: bool) -> Pace {
        let pause = at.saturating_sub(std::mem::replace(&mut self.last_deletion, at));
        if pause > PAUSE_MS {
            self.spare_keys = 0;
        }
        let age = |window: &Window| at.saturating_sub(window.start);
        let is_new_window = self.windows.back().is_none_or(|last| age(last) >= PAUSE_MS);
        if is_new_window {
            self.windows.retain(|window| age(window) < MEMORY_MS);
            if self.windows.is_empty() {
                (self.began, self.may_be_older) = (at, is_learning);
            }
            self.usual = self.usual_at(at);
        }
        if self.usual.is_some_and(|usual| lifetime > usual.lifetime) {
            return Pace::Unusual;
        }
        if is_new_window {
            self.windows.drain(..self.windows.len().saturating_sub(WINDOWS_MAX - 1));
            let is_refilled = std::mem::take(&mut self.has_new_key);
            self.windows.push_back(Window { start: at, deletions: 0, lifetime, is_refilled });
        }
        if let Some(window) = self.windows.back_mut() {
            (window.deletions, window.lifetime) =
                (window.deletions + 1, window.lifetime.max(lifetime));
        }
        let mut recent = self.windows.iter().rev().take_while(|window| age(window) < 2 * PAUSE_MS);
        match self.usual {
            Some(usual) if recent.any(|window| window.deletions > usual.deletions) => Pace::Surge,
            Some(usual) => usual.pace,
            None if self.spare_keys > 0 && (lifetime < i64::MAX || is_learning) => {
                self.spare_keys -= 1;
                Pace::Replaced
            }
            None if lifetime < i64::MAX => Pace::Early,
            None => Pace::Unusual,
        }
    }
}

/// The recent creations and deletions. Its memory is bounded.
#[derive(Debug, Default)]
pub(super) struct Rates {
    /// The time at which each key was created, by the key's hash.
    created: HashMap<u64, i64>,
    kinds: HashMap<u64, Kind>,
    pruned_at: i64,
    began: Option<i64>,
}

pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl Rates {
    pub(super) fn create(&mut self, key: &[u8], kind: &[u8], at: i64) {
        if at.saturating_sub(self.pruned_at) > MEMORY_MS / 6 {
            self.pruned_at = at;
            let is_recent = |time: i64| at.saturating_sub(time) < MEMORY_MS;
            self.created.retain(|_, time| is_recent(*time));
            self.kinds.retain(|_, kind| kind.windows.back().is_some_and(|it| is_recent(it.start)));
        }
        if self.created.len() < CREATIONS_MAX {
            self.created.insert(hash(key), at);
        }
        self.kinds.entry(hash(kind)).and_modify(|kind| {
            kind.has_new_key = true;
            kind.spare_keys += 1;
        });
        self.began.get_or_insert(at);
    }

    /// Returns the pace, and the time for which the key has existed.
    pub(super) fn delete(&mut self, key: &[u8], kind: &[u8], at: i64) -> (Pace, i64) {
        let lifetime =
            self.created.remove(&hash(key)).map_or(i64::MAX, |time| at.saturating_sub(time));
        if self.kinds.len() >= KINDS_MAX && !self.kinds.contains_key(&hash(kind)) {
            return (Pace::Unusual, lifetime);
        }
        let is_learning = at.saturating_sub(*self.began.get_or_insert(at)) < LEARNING_MS;
        (self.kinds.entry(hash(kind)).or_default().delete(at, lifetime, is_learning), lifetime)
    }
}

/// Corrects the deletions with which a routine or a surge began. Only later ones show that.
pub fn correct_beginnings(deletions: &mut [Deletion]) {
    let mut later: HashMap<u64, (Pace, i64, i64)> = HashMap::new();
    for deletion in deletions.iter_mut().rev() {
        let next = later.entry(hash(deletion.kind())).or_insert((Pace::Unusual, 0, 0));
        let (pace, at, lifetime) = *next;
        let lead = at.saturating_sub(deletion.at);
        let is_as_old = deletion.lifetime <= lifetime.saturating_mul(2).saturating_add(PAUSE_MS);
        match (deletion.pace, pace) {
            (Pace::Routine, Pace::Surge) if lead <= SURGE_LEAD_MS => deletion.pace = Pace::Surge,
            (Pace::Early | Pace::Replaced, Pace::Routine)
                if lead <= ROUTINE_PAUSE_MS && is_as_old =>
            {
                deletion.pace = Pace::Routine;
                *next = (pace, deletion.at, lifetime);
            }
            (Pace::Routine | Pace::Surge, _) => {
                *next = (deletion.pace, deletion.at, deletion.lifetime);
            }
            _ => {}
        }
    }
}
