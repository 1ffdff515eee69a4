//! Summarises the changes to many keys as a bounded number of bursts.
//!
//! Each incident is a burst of its own. Writes and the remaining deletions are summarised by their rates.

use rekindle_archive::WriteTime;
use rekindle_archive::format::header::Moment;
use rekindle_browse::undo::IncidentStream;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::Decoder;
use std::collections::{BTreeMap, HashMap};

/// Length of the windows in which the rate of changes is measured, in milliseconds.
const WINDOW_MS: u64 = 1000;
/// A longer pause ends a burst, in milliseconds.
const PAUSE_MS: u64 = 10_000;
/// Milliseconds that stand for one revision if the times of the changes are unknown.
const UNTIMED_REVISION_MS: i64 = 100;
/// A rate that rises or falls by this factor starts a new burst.
const RATE_FACTOR: u64 = 10;
/// Maximum number of bursts of each kind. Beyond it, the quietest neighbours are joined.
const BURSTS_MAX: usize = 25;
/// Number of the newest incidents that are listed whatever their size.
const NEWEST_INCIDENTS: usize = 10;

/// The revision and time of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChangePoint {
    /// The revision of the change.
    pub revision: Revision,
    /// The time of the change, if the source has times.
    pub time: Option<WriteTime>,
}

impl ChangePoint {
    /// The time in milliseconds, unless only an upper bound is known.
    pub(super) fn millisecond(self) -> Option<i64> {
        match self.time? {
            WriteTime::Observed(at) | WriteTime::Estimated(at) => Some(at.0),
            WriteTime::NotAfter(_) => None,
        }
    }

    /// Milliseconds until a later change. `u64::MAX` if the two cannot be compared.
    fn distance_to(self, later: Self) -> u64 {
        let revisions = later.revision.get().saturating_sub(self.revision.get());
        match (self.millisecond(), later.millisecond()) {
            _ if revisions < 0 => u64::MAX,
            (Some(one), Some(other)) => one.abs_diff(other),
            (None, None) => revisions.saturating_mul(UNTIMED_REVISION_MS).unsigned_abs(),
            _ => u64::MAX,
        }
    }
}

/// Deletions, or writes, that belong together in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Burst {
    /// The first change.
    pub first: ChangePoint,
    /// The last change.
    pub last: ChangePoint,
    /// Number of writes that created a key.
    pub created: u64,
    /// Number of writes to existing keys.
    pub modified: u64,
    /// Number of deleted keys.
    pub deleted: u64,
    /// The most changes in one window.
    pub peak: u64,
    /// If the burst is one incident, the time at which its last deletion began, in milliseconds.
    pub incident_end: Option<i64>,
}

impl Burst {
    fn count(&self) -> u64 {
        self.created + self.modified + self.deleted
    }

    fn join(self, later: Self) -> Self {
        Self {
            first: if later.first.revision < self.first.revision {
                later.first
            } else {
                self.first
            },
            last: if later.last.revision < self.last.revision { self.last } else { later.last },
            created: self.created + later.created,
            modified: self.modified + later.modified,
            deleted: self.deleted + later.deleted,
            peak: self.peak.max(later.peak),
            incident_end: self.incident_end.max(later.incident_end),
        }
    }
}

/// A burst that may still grow.
#[derive(Clone, Copy)]
struct OpenBurst {
    /// All windows except the newest.
    earlier: Option<Burst>,
    newest: Burst,
    /// The end of the last window whose rate was near the peak.
    busy_until: ChangePoint,
}

impl OpenBurst {
    fn whole(&self) -> Burst {
        self.earlier.map_or(self.newest, |earlier| earlier.join(self.newest))
    }
}

/// The bursts of one kind of change.
#[derive(Default)]
struct Track {
    /// Finished bursts, by first revision.
    bursts: Vec<Burst>,
    open: Option<OpenBurst>,
    window: Option<Burst>,
}

impl Track {
    fn add(&mut self, change: Burst) {
        self.window = Some(match self.window {
            Some(window) if window.first.distance_to(change.first) < WINDOW_MS => {
                Burst { peak: window.count() + 1, ..window.join(change) }
            }
            Some(window) => {
                self.add_window(window);
                change
            }
            None => change,
        });
    }

    fn add_window(&mut self, window: Burst) {
        let alone = OpenBurst { earlier: None, newest: window, busy_until: window.last };
        let Some(open) = self.open.replace(alone) else { return };
        let whole = open.whole();
        let is_quiet = window.peak * RATE_FACTOR < whole.peak;
        let since = if is_quiet { open.busy_until } else { whole.last };
        if since.distance_to(window.first) > PAUSE_MS {
            return self.close(whole);
        }
        let is_routine = |earlier: &Burst| {
            earlier.peak * RATE_FACTOR < window.peak
                && earlier.first.distance_to(earlier.last) > PAUSE_MS
        };
        let earlier = match open.earlier.filter(is_routine) {
            // The surge may have begun at the end of the previous window.
            Some(routine) => {
                self.close(routine);
                open.newest
            }
            None => whole,
        };
        let busy_until = if is_quiet { open.busy_until } else { window.last };
        self.open = Some(OpenBurst { earlier: Some(earlier), newest: window, busy_until });
    }

    fn close(&mut self, burst: Burst) {
        let bursts = &mut self.bursts;
        let place = bursts.partition_point(|other| other.first.revision <= burst.first.revision);
        bursts.insert(place, burst);
        if bursts.len() > BURSTS_MAX {
            let weight = |index: &usize| {
                let (one, other) = (&bursts[index - 1], &bursts[*index]);
                (one.peak.max(other.peak), one.count() + other.count())
            };
            let index = (1..bursts.len()).min_by_key(weight).unwrap_or(1);
            let later = bursts.remove(index);
            bursts[index - 1] = bursts[index - 1].join(later);
        }
    }

    fn finish(mut self) -> Vec<Burst> {
        if let Some(window) = self.window.take() {
            self.add_window(window);
        }
        if let Some(open) = self.open.take() {
            self.close(open.whole());
        }
        self.bursts
    }
}

/// Collects changes, each once. They should arrive in long runs of rising revisions.
#[derive(Default)]
pub(super) struct Activity {
    writes: Track,
    /// The deletions that are routine, have no time, or belong to a small and old incident.
    deletions: Track,
    stream: IncidentStream,
    /// The incident of each key that is being deleted, and the start of its deletion.
    begun: HashMap<Box<[u8]>, (usize, ChangePoint)>,
    incidents: BTreeMap<usize, Burst>,
}

impl Activity {
    /// Adds a record. One that is not selected only shows which deletions belong together.
    pub(super) fn add(
        &mut self,
        decoder: &Decoder,
        (key, kv): (RecordKey, &KeyValue<'_>),
        time: Option<WriteTime>,
        is_selected: bool,
    ) {
        let at = ChangePoint { revision: key.revision, time };
        let begun = at.millisecond().and_then(|at| self.stream.add(decoder, (key, kv), at));
        if !is_selected {
            return;
        }
        if let Some((incident, deletion)) = begun {
            let time = Some(WriteTime::Observed(Moment(deletion.at)));
            let earlier = ChangePoint { revision: deletion.revision, time };
            let start = if earlier.revision < at.revision { earlier } else { at };
            self.begun.insert(deletion.key, (incident, start));
        }
        let none = Burst {
            first: at,
            last: at,
            created: 0,
            modified: 0,
            deleted: 0,
            peak: 1,
            incident_end: None,
        };
        match (key.tombstone, kv.version) {
            (true, _) => self.add_deletion(kv.key, Burst { deleted: 1, ..none }),
            (false, 1) => self.writes.add(Burst { created: 1, ..none }),
            (false, _) => self.writes.add(Burst { modified: 1, ..none }),
        }
    }

    fn add_deletion(&mut self, key: &[u8], removal: Burst) {
        let Some((incident, first)) = self.begun.remove(key) else {
            return self.deletions.add(removal);
        };
        let own = Burst { first, incident_end: first.millisecond(), ..removal };
        self.incidents.entry(incident).and_modify(|all| *all = all.join(own)).or_insert(own);
        if self.incidents.len() > BURSTS_MAX {
            let older = self.incidents.iter().take(self.incidents.len() - NEWEST_INCIDENTS);
            let smallest = older.min_by_key(|(_, burst)| burst.deleted).map(|(number, _)| *number);
            if let Some(burst) = smallest.and_then(|number| self.incidents.remove(&number)) {
                self.deletions.close(Burst { incident_end: None, ..burst });
            }
        }
    }

    /// Returns the bursts by first revision. A burst of writes may overlap one of deletions.
    pub(super) fn finish(self) -> Vec<Burst> {
        let mut bursts = self.writes.finish();
        // Writes that only one snapshot dates have nothing that tells them apart.
        bursts.dedup_by(|later, earlier| {
            let is_same = earlier.first.millisecond().is_none()
                && [earlier.last.time, later.first.time, later.last.time]
                    == [earlier.first.time; 3];
            if is_same {
                *earlier = earlier.join(*later);
            }
            is_same
        });
        bursts.extend(self.deletions.finish());
        bursts.extend(self.incidents.into_values());
        bursts.sort_by_key(|burst| burst.first.revision);
        bursts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Summarises revisions, given as a time in milliseconds and a number of deleted keys. Returns
    /// the start time and size of each burst.
    fn summarise(resource: &str, mut revisions: Vec<(i64, u64)>) -> Vec<(i64, u64)> {
        revisions.sort_unstable();
        let (decoder, name) = (Decoder::default(), format!("/registry/{resource}/shop/a"));
        let kv = KeyValue { key: name.as_bytes(), ..KeyValue::default() };
        let mut activity = Activity::default();
        for (revision, (at, count)) in (2..).zip(revisions) {
            let first = RecordKey::first_of(Revision::new(revision).unwrap());
            let (key, time) = (RecordKey { tombstone: true, ..first }, Moment(at));
            for _ in 0..count {
                activity.add(&decoder, (key, &kv), Some(WriteTime::Observed(time)), true);
            }
        }
        let bursts = activity.finish().into_iter();
        bursts.map(|burst| (burst.first.millisecond().unwrap(), burst.deleted)).collect()
    }

    fn mass_deletion(start: i64) -> impl Iterator<Item = (i64, u64)> {
        (0..50_000).map(move |index| (start + index / 2, 1))
    }

    #[test]
    fn a_mass_deletion_is_one_burst() {
        assert_eq!(
            summarise("configmaps", vec![(0, 1), (60_000, 50_000)]),
            [(0, 1), (60_000, 50_000)]
        );
        assert_eq!(summarise("configmaps", mass_deletion(990).collect()), [(990, 50_000)]);
        assert_eq!(summarise("configmaps", vec![(0, 900), (3000, 1), (6000, 950)]), [(0, 1851)]);
    }

    #[test]
    fn churn_under_the_prefix_is_no_part_of_an_incident() {
        let (mut activity, mut revisions) = (Activity::default(), 2..);
        for second in 0..600 {
            let mut writes = Vec::from([false, true].map(|it| (format!("/app/jobs/{second}"), it)));
            let is_due = [20, 300, 303, 306].contains(&second);
            writes.extend(is_due.then(|| (format!("/app/orders/{second}"), true)));
            for ((key, tombstone), revision) in writes.into_iter().zip(&mut revisions) {
                let record = RecordKey {
                    tombstone,
                    ..RecordKey::first_of(Revision::new(revision).unwrap())
                };
                let kv = KeyValue { key: key.as_bytes(), version: 1, ..KeyValue::default() };
                let time = Some(WriteTime::Observed(Moment(second * 1000)));
                activity.add(&Decoder::default(), (record, &kv), time, true);
            }
        }
        let bursts = activity.finish();
        assert_eq!(bursts.iter().map(|it| it.deleted).sum::<u64>(), 604);
        let incidents = bursts.iter().filter_map(|it| Some((it.incident_end?, it.deleted)));
        assert_eq!(Vec::from_iter(incidents), [(0, 1), (20_000, 1), (306_000, 3)]);
    }

    #[test]
    fn routine_deletions_do_not_hide_a_mass_deletion() {
        for interval in [500, 60_000] {
            let routine = (0..2000).map(|index| (index * interval, 1));
            let bursts = summarise("events", routine.chain(mass_deletion(300_990)).collect());
            assert!(bursts.len() <= BURSTS_MAX);
            assert_eq!(bursts.iter().map(|burst| burst.1).sum::<u64>(), 52_000);
            let (start, size) = *bursts.iter().max_by_key(|burst| burst.1).unwrap();
            assert!((299_000..=300_990).contains(&start), "{bursts:?}");
            assert!((50_000..50_100).contains(&size), "{bursts:?}");
        }
    }
}
