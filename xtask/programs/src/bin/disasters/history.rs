//! The record of all writes, as a tree.
//!
//! Every write is a transaction that succeeds only if [`HEAD`] still names the write that its
//! client has read. The value of that key therefore identifies the entire history of any copy of
//! the data, whether or not each write was acknowledged.

use std::collections::BTreeMap;
use std::time::Instant;

/// The key that holds the number of the last write.
pub const HEAD: &str = "/head";
/// The ID of the lease that some keys are attached to.
pub const LEASE: i64 = 7;

/// The number of a write. `None` stands for an empty cluster.
pub type Tip = Option<usize>;

/// One attempt to write.
#[derive(Clone, Debug)]
pub struct Write {
    pub parent: Tip,
    /// The revision that the write has, if it was committed.
    pub revision: i64,
    pub cluster: u64,
    pub has_lease: bool,
    /// The size of an additional value, which fills the database.
    pub padding: usize,
    pub began: Instant,
}

/// A value and its lease, or `None` for a deletion.
pub type Change = Option<(String, i64)>;

/// An acknowledged write whose history lacks the write that was acknowledged before it.
#[derive(Clone, Copy, Debug)]
pub struct Fork {
    pub abandoned: usize,
    pub next: usize,
}

#[derive(Default)]
pub struct History {
    writes: Vec<Write>,
    /// The newest acknowledged write, apart from strays.
    pub tip: Tip,
    pub forks: Vec<Fork>,
    /// A write that survived the current disaster, and the IDs of the clusters that existed before.
    survivor: Option<(usize, Vec<u64>)>,
    /// The acknowledged writes of clusters that lack the survivor, and that no restore has created.
    pub strays: Vec<usize>,
}

impl History {
    pub fn add(&mut self, write: Write) -> usize {
        self.writes.push(write);
        self.writes.len() - 1
    }

    pub fn write(&self, number: usize) -> &Write {
        &self.writes[number]
    }

    pub fn acknowledge(&mut self, number: usize) {
        if self.is_stray(Some(number), self.writes[number].cluster) {
            return self.strays.push(number);
        }
        match self.tip {
            // Clients may report their writes out of order.
            tip if self.contains(tip, Some(number)) => return,
            Some(tip) if !self.contains(Some(number), self.tip) => {
                self.forks.push(Fork { abandoned: tip, next: number });
            }
            _ => {}
        }
        self.tip = Some(number);
    }

    /// Begins the record of a disaster after which a copy of the write `survivor` is left.
    pub fn begin_disaster(&mut self, survivor: Tip) {
        let mut clusters: Vec<_> = self.writes.iter().map(|write| write.cluster).collect();
        clusters.dedup();
        self.survivor = survivor.map(|write| (write, clusters));
        self.forks.clear();
        self.strays.clear();
    }

    /// Whether a cluster at `tip` was started empty or on old data, although newer data survived.
    pub fn is_stray(&self, tip: Tip, cluster: u64) -> bool {
        self.survivor.as_ref().is_some_and(|(survivor, clusters)| {
            let is_empty = self.lineage(tip).last() != self.lineage(Some(*survivor)).last();
            is_empty || (clusters.contains(&cluster) && !self.contains(tip, Some(*survivor)))
        })
    }

    /// The writes from `tip` back to the first one.
    pub fn lineage(&self, tip: Tip) -> impl Iterator<Item = usize> {
        std::iter::successors(tip, |number| self.writes[*number].parent)
    }

    /// Whether a cluster at `tip` has the write `other`.
    pub fn contains(&self, tip: Tip, other: Tip) -> bool {
        // A parent always has a lower number.
        other.is_none_or(|other| self.lineage(tip).find(|number| *number <= other) == Some(other))
    }

    /// The newest write that both histories have.
    pub fn common(&self, one: Tip, other: Tip) -> Tip {
        self.lineage(one).find(|number| self.contains(other, Some(*number)))
    }

    /// Returns a fork that resumes the writes that an earlier fork abandoned. Such a fork shows
    /// that two clusters were accepting writes.
    pub fn split(&self) -> Option<Fork> {
        let returns = |earlier: &Fork, later: &Fork| {
            let abandoned = Some(earlier.abandoned);
            self.common(Some(later.next), abandoned) > self.common(Some(earlier.next), abandoned)
        };
        let mut forks = self.forks.iter().enumerate();
        let found = forks.find(|(at, later)| self.forks[..*at].iter().any(|it| returns(it, later)));
        found.map(|(_, fork)| *fork)
    }

    /// The keys that a write changes.
    pub fn changes(&self, number: usize) -> BTreeMap<String, Change> {
        let Write { has_lease, padding, .. } = self.writes[number];
        let mut changes = BTreeMap::new();
        if number.is_multiple_of(3) {
            changes.insert(format!("/key/{}", number * 7 % 20), None);
        }
        let value = format!("{number:<100}");
        changes.insert(
            format!("/key/{}", number % 20),
            Some((value.clone(), if has_lease { LEASE } else { 0 })),
        );
        if number.is_multiple_of(4) {
            changes.insert(format!("/log/{number}"), Some((value, 0)));
        }
        if padding > 0 {
            changes.insert("/padding".to_owned(), Some(("x".repeat(padding), 0)));
        }
        changes.insert(HEAD.to_owned(), Some((number.to_string(), 0)));
        changes
    }

    /// All keys of a cluster at `tip`, with their values and leases.
    pub fn keys(&self, tip: Tip) -> BTreeMap<String, (String, i64)> {
        let mut newest = BTreeMap::new();
        for (key, change) in self.lineage(tip).flat_map(|number| self.changes(number)) {
            newest.entry(key).or_insert(change);
        }
        newest.into_iter().filter_map(|(key, change)| Some((key, change?))).collect()
    }

    /// Whether some write has given `key` this value.
    pub fn has_written(&self, key: &str, value: &str) -> bool {
        let gives =
            |number| self.changes(number).remove(key).flatten().is_some_and(|it| it.0 == value);
        (0..self.writes.len()).any(gives)
    }

    pub fn describe(&self, tip: Tip) -> String {
        let Some(number) = tip else { return "no write".to_owned() };
        let Write { revision, cluster, .. } = self.writes[number];
        format!("write {number} (revision {revision} of cluster {cluster:x})")
    }
}
