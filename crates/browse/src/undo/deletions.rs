//! Finds deletions in a change log, and groups them into bursts.

use super::facts::{containers_of, is_container};
use crate::text::printable;
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::{Decoder, ObjectKey, is_routine, is_transient};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;

/// A longer pause ends a burst, in milliseconds.
pub const PAUSE_MS: i64 = 10_000;
/// Time for which the contents of a deleted namespace or CRD belong to its burst, in milliseconds.
pub(super) const SWEEP_MS: i64 = 600_000;
/// Maximum number of names in the description of a burst.
const NAMES_SHOWN_MAX: usize = 3;

/// The start of a key's deletion: the write that marked its object as terminating, or else its removal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Deletion {
    /// The etcd key.
    pub key: Box<[u8]>,
    /// The object that the key names.
    pub name: Option<ObjectKey>,
    /// The revision at which the deletion began.
    pub revision: Revision,
    /// The time of that revision, in milliseconds since the Unix epoch.
    pub at: i64,
    /// Whether such keys are deleted in normal operation, as pods and keys with a lease are.
    pub is_routine: bool,
    /// Whether the key's namespace or CRD was being deleted.
    pub is_swept: bool,
    /// Whether `at` is only the latest possible time, because the deletion was not observed.
    pub is_undated: bool,
    /// The time at which a `helm uninstall` began that had not finished.
    pub uninstall_began: Option<i64>,
}

/// Detects the deletions in records that arrive in revision order.
#[derive(Debug, Default)]
pub struct DeletionLog {
    terminating: HashSet<Box<[u8]>>,
    leased: HashSet<Box<[u8]>>,
    /// The namespaces and CRDs that were deleted and have not returned.
    swept: HashSet<ObjectKey>,
    /// The keys of those. Most records need not be parsed.
    swept_keys: HashSet<Box<[u8]>>,
    /// The Helm releases that are being uninstalled, with the time at which that began.
    uninstalls: HashMap<Box<[u8]>, i64>,
}

impl DeletionLog {
    /// Adds a record that was written at the time `at`. Returns the deletion that it begins.
    pub fn add(
        &mut self,
        decoder: &Decoder,
        (record, kv): (RecordKey, &KeyValue<'_>),
        at: i64,
    ) -> Option<Deletion> {
        let had_lease = self.leased.contains(kv.key);
        if kv.lease != 0 && !had_lease {
            self.leased.insert(kv.key.into());
        } else if kv.lease == 0 && had_lease {
            self.leased.remove(kv.key);
        }
        let begins = if !record.tombstone && decoder.is_terminating(kv.key, kv.value) == Some(true)
        {
            self.terminating.insert(kv.key.into())
        } else {
            if !record.tombstone && self.swept_keys.remove(kv.key) {
                decoder.key(kv.key).map(|name| self.swept.remove(&name));
            }
            let was_terminating = self.terminating.remove(kv.key);
            if was_terminating {
                self.uninstalls.remove(kv.key);
            }
            !was_terminating && record.tombstone
        };
        if !begins {
            return None;
        }
        let name = decoder.key(kv.key);
        let is_ignored = name.as_ref().map_or_else(|| decoder.is_internal(kv.key), is_transient);
        let mut containers = name.iter().flat_map(containers_of);
        let is_swept = containers.any(|container| self.swept.contains(&container));
        if let Some(container) = name.clone().filter(is_container) {
            self.swept.insert(container);
            self.swept_keys.insert(kv.key.into());
        }
        let uninstall_began = self.uninstalls.values().max().copied();
        if !record.tombstone && Decoder::is_helm_release(kv.key) {
            self.uninstalls.insert(kv.key.into(), at);
        }
        (!is_ignored).then(|| Deletion {
            uninstall_began,
            is_swept,
            is_undated: false,
            key: kv.key.into(),
            is_routine: had_lease || name.as_ref().is_some_and(is_routine),
            name,
            revision: record.revision,
            at,
        })
    }
}

/// Deletions that belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeletionBurst<'a> {
    /// The deletion that started the burst.
    pub first: &'a Deletion,
    /// The time of the last deletion that is not routine.
    pub last_at: i64,
    /// The deletions that are not routine, and all those in a namespace or of a CRD among them.
    pub deletions: Vec<&'a Deletion>,
}

/// Groups deletions, which are in revision order. Routine deletions never start or prolong a burst.
pub(super) fn find_bursts<'a>(
    deletions: impl IntoIterator<Item = &'a Deletion>,
) -> Vec<DeletionBurst<'a>> {
    let mut bursts: Vec<DeletionBurst<'a>> = Vec::new();
    let mut sweeps: BTreeMap<&ObjectKey, (usize, i64)> = BTreeMap::new();
    for deletion in deletions {
        let containers = deletion.name.iter().filter(|_| deletion.is_swept).flat_map(containers_of);
        let sweep = containers.filter_map(|container| sweeps.get(&container).copied());
        let sweep = sweep.filter(|(_, began)| deletion.at.saturating_sub(*began) <= SWEEP_MS).max();
        // Helm pauses for the hooks of a chart.
        let is_uninstall = deletion
            .uninstall_began
            .is_some_and(|began| deletion.at.saturating_sub(began) <= SWEEP_MS);
        let index = match (sweep, bursts.last()) {
            (Some((index, _)), _) => index,
            _ if deletion.is_routine => continue,
            (_, Some(last))
                if (is_uninstall || deletion.at.saturating_sub(last.last_at) <= PAUSE_MS)
                    && last.first.is_undated == deletion.is_undated =>
            {
                bursts.len() - 1
            }
            _ => {
                let last_at = deletion.at;
                bursts.push(DeletionBurst { first: deletion, last_at, deletions: Vec::new() });
                bursts.len() - 1
            }
        };
        if let Some(name) = deletion.name.as_ref().filter(|name| is_container(name)) {
            sweeps.insert(name, (index, deletion.at));
        }
        let Some(burst) = bursts.get_mut(index) else { continue };
        burst.deletions.push(deletion);
        if !deletion.is_routine {
            burst.last_at = burst.last_at.max(deletion.at);
        }
    }
    bursts
}

/// The deletions in `period`, and those of the namespaces and CRDs whose sweep reaches into it.
/// `deletions` are in revision order.
pub(super) fn deletions_during<'a>(
    deletions: &[&'a Deletion],
    period: &RangeInclusive<i64>,
) -> Vec<&'a Deletion> {
    let mut swept = BTreeSet::new();
    let is_during = |deletion: &&Deletion| {
        let is_inside = period.contains(&deletion.at);
        let is_sweeping = deletion.name.as_ref().is_some_and(|name| swept.remove(name));
        if is_inside && deletion.is_swept {
            swept.extend(deletion.name.iter().flat_map(containers_of));
        }
        is_inside || is_sweeping
    };
    let mut found: Vec<_> = deletions.iter().rev().copied().filter(is_during).collect();
    found.reverse();
    found
}

impl DeletionBurst<'_> {
    /// What was deleted, such as `namespace shop, 125 objects`.
    pub(super) fn describe(&self) -> String {
        let names = || self.deletions.iter().filter_map(|deletion| deletion.name.as_ref());
        let count = self.deletions.len();
        if names().next().is_none() {
            let keys = self.deletions.iter().map(|deletion| &*deletion.key);
            let shared = keys.reduce(|shared, key| {
                let length = shared.iter().zip(key).take_while(|(one, other)| one == other).count();
                shared.get(..length).unwrap_or_default()
            });
            let shared = printable(shared.unwrap_or_default());
            return if count == 1 {
                format!("key {shared}")
            } else {
                format!("{shared}*, {count} keys")
            };
        }
        let containers: BTreeSet<_> = names().filter(|name| is_container(name)).collect();
        let subject = |name: &ObjectKey| {
            if containers_of(name).any(|container| containers.contains(&container)) {
                return None;
            }
            Some(match (&name.namespace, name.resource.as_str()) {
                (None, "namespaces") => (0, format!("namespace {}", name.name)),
                (None, "customresourcedefinitions") => (1, format!("CRD {}", name.name)),
                (Some(namespace), resource) if count == 1 => {
                    (2, format!("{resource}/{} in {namespace}", name.name))
                }
                (None, resource) if count == 1 => (2, format!("{resource}/{}", name.name)),
                (Some(namespace), _) => (2, format!("objects in {namespace}")),
                (None, resource) => (3, resource.to_owned()),
            })
        };
        let subjects: BTreeSet<_> = names().filter_map(subject).collect();
        let shown = subjects.iter().take(NAMES_SHOWN_MAX).map(|(_, text)| text.as_str());
        let mut text = shown.collect::<Vec<_>>().join(", ");
        if subjects.len() > NAMES_SHOWN_MAX {
            text += " and more";
        }
        let unit = if count == 1 { "object" } else { "objects" };
        format!("{}, {count} {unit}", printable(text.as_bytes()))
    }
}
