//! A simulated cluster: its revisions, and a watch that may misbehave.

use super::chance::Chance;
use rekindle_archive::SourceMember;
use rekindle_archive::format::segment::Compaction;
use rekindle_capture::{WatchStart, WatchUpdate};
use rekindle_client::{Event, EventType, KeyValue};
use rekindle_etcd::{ClusterId, MemberId, RaftTerm, Revision};

/// A revision's changes as text, which distinguishes it from every other revision.
pub(crate) type Content = String;

/// A simulated cluster. Revisions start at 2, as in etcd, and index 0 holds that revision.
pub(crate) struct Cluster {
    /// All revisions of each timeline. The last timeline is the current one.
    pub histories: Vec<Vec<Content>>,
    pub compact: i64,
    pub term: u64,
    /// Whether faults and restores have stopped.
    pub good: bool,
    /// Whether faults are more frequent.
    wild: bool,
    watch: Option<Watch>,
}

/// A watch, as the server sees it.
struct Watch {
    number: u64,
    from: WatchStart,
    /// The next revision to deliver, once the watch has started.
    next: Option<i64>,
    /// Whether the watch has yet to deliver a revision.
    begins: bool,
    asked: bool,
    /// The compact revision that was last reported during this watch.
    compact: i64,
}

impl Cluster {
    pub(crate) fn new(wild: bool) -> Self {
        let histories = vec![Vec::new()];
        Self { histories, compact: 0, term: 2, good: false, wild, watch: None }
    }

    fn now(&self) -> &Vec<Content> {
        self.histories.last().unwrap()
    }

    pub(crate) fn head(&self) -> i64 {
        1 + self.now().len() as i64
    }

    pub(crate) fn write(&mut self, count: i64, chance: &mut Chance) {
        for _ in 0..count {
            let (number, many) = (chance.number(), chance.once_in(4));
            // Number of the revision's changes that are deletes.
            let deletes = if chance.once_in(4) { 1 + chance.below(3) } else { 0 };
            let change = |at: i64| match at < deletes {
                true => format!("-{number}.{at}"),
                false => format!("+{number}.{at}"),
            };
            let changes: Vec<_> = (0..if many { 3 } else { 1 }).map(change).collect();
            self.histories.last_mut().unwrap().push(changes.join(" "));
        }
    }

    /// Restores the cluster: the revisions after some point are lost, and different ones follow.
    pub(crate) fn go_back(&mut self, chance: &mut Chance) {
        // Often only the last revisions are lost.
        let gone = if chance.once_in(2) { chance.below(self.head()) } else { chance.below(8) };
        let keep = (self.head() - gone).max(1) as usize - 1;
        let mut history = self.now().clone();
        history.truncate(keep);
        self.histories.push(history);
        self.compact = self.compact.min(self.head());
        self.term = 2 + chance.below(self.term as i64 + 2).unsigned_abs();
        let count = chance.below(40);
        self.write(count, chance);
        // A restore ends the watch.
        if let Some(watch) = &mut self.watch {
            watch.next = Some(i64::MAX);
        }
    }

    pub(crate) fn open_watch(&mut self, number: u64, from: WatchStart) {
        self.watch =
            Some(Watch { number, from, next: None, begins: true, asked: false, compact: 0 });
    }

    pub(crate) fn end_watch(&mut self) {
        self.watch = None;
    }

    pub(crate) fn ask(&mut self) {
        if let Some(watch) = &mut self.watch {
            watch.asked = true;
        }
    }

    /// Reports a new compaction during a watch. Polls are rare, so some compactions are missed.
    pub(crate) fn poll_compaction(&mut self, chance: &mut Chance) -> Option<(u64, Compaction)> {
        let (compact, seen_at) = (self.compact, revision(self.head()));
        let watch = self.watch.as_mut().filter(|it| it.compact < compact && chance.once_in(3))?;
        watch.compact = compact;
        Some((watch.number, Compaction { revision: revision(compact), seen_at }))
    }

    fn witness(&self) -> SourceMember {
        SourceMember { cluster: ClusterId(1), member: MemberId(1), term: RaftTerm(self.term) }
    }

    /// The next message, if there is one.
    pub(crate) fn say(&mut self, chance: &mut Chance) -> Option<(u64, WatchUpdate)> {
        let (head, good, compact) = (self.head(), self.good, self.compact);
        let (witness, newest) = (self.witness(), revision(head));
        let watch = self.watch.as_mut()?;
        let number = watch.number;
        let lies = |chance: &mut Chance, times| !good && chance.once_in(times);
        let Some(next) = watch.next else {
            if lies(chance, 20) {
                return self.fall(number, false);
            }
            let from = match watch.from {
                WatchStart::Newest => revision((head - 1).max(compact).max(1)),
                WatchStart::Revision(revision) => revision,
            };
            // There is no first revision.
            watch.next = Some(from.get().max(2));
            return Some((number, WatchUpdate::Started { from, witness, newest }));
        };
        if next == i64::MAX || lies(chance, if self.wild { 12 } else { 60 }) {
            return self.fall(number, false);
        }
        if next < compact {
            return self.fall(number, true);
        }
        if watch.begins && next == compact && next <= head {
            // Deletes at the very revision of a compaction are gone.
            let mut events = events(next, &self.histories.last().unwrap()[(next - 2) as usize]);
            events.retain(|event| event.r#type == EventType::Put as i32);
            (watch.next, watch.begins) = (Some(next + 1), false);
            return (!events.is_empty())
                .then_some((number, WatchUpdate::Changes { events, witness, newest }));
        }
        if next > head {
            if !watch.asked && !lies(chance, 100) {
                return None;
            }
            watch.asked = false;
            // A watch at a future revision sends nothing.
            let printed = WatchUpdate::Progress { revision: newest };
            return (next == head + 1).then_some((number, printed));
        }
        if lies(chance, 100) {
            return Some((number, WatchUpdate::Progress { revision: newest }));
        }
        // If a watch's first revision is a delete and is not delivered, only the next base backup
        // shows whether it was compacted or the cluster is a different one.
        let begins = watch.begins;
        let passed = if lies(chance, 50) && !begins { 1 + chance.below(3) } else { 0 };
        let again = if lies(chance, 20) { chance.below(5) } else { 0 };
        let first = (next + passed - again).max(2).min(head);
        let last = (first + chance.below(60)).min(head);
        (watch.next, watch.begins) = (Some(last + 1), false);
        let events = (first..=last).flat_map(|number| {
            let content = &self.now()[(number - 2) as usize];
            events(number, content)
        });
        Some((number, WatchUpdate::Changes { events: events.collect(), witness, newest }))
    }

    /// Ends the watch because its next revision was compacted.
    pub(crate) fn lose_watch(&mut self) -> Option<(u64, WatchUpdate)> {
        let number = self.watch.as_ref()?.number;
        self.fall(number, true)
    }

    fn fall(&mut self, number: u64, compacted: bool) -> Option<(u64, WatchUpdate)> {
        self.watch = None;
        Some((number, WatchUpdate::Ended { compacted }))
    }
}

pub(crate) fn revision(number: i64) -> Revision {
    Revision::new(number).unwrap()
}

fn events(revision: i64, content: &str) -> Vec<Event> {
    let event = |change: &str| {
        let (kind, key) = change.split_at(1);
        let put = kind == "+";
        let kv = KeyValue {
            key: key.to_owned().into(),
            mod_revision: revision,
            version: i64::from(put),
            ..KeyValue::default()
        };
        let kind = if put { EventType::Put } else { EventType::Delete };
        Event { r#type: kind as i32, kv: Some(kv), prev_kv: None }
    };
    content.split(' ').map(event).collect()
}
