//! The keys that replayed requests touch, and how much is known about each of them.

use super::Undecided;
use super::needs::Right;
use super::request::{End, KeySet, Kind, Op, Request, Span, Target};
use crate::kv::KeyValue;
use crate::revision::{RecordKey, Revision};
use crate::user::ROOT;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Limit of the tracked keys and values, in bytes. A range delete can touch every key.
const TRACKED_BYTES_MAX: usize = 256 << 20;
/// Limit of the written records, in bytes. A short request can write large or many records.
const WRITTEN_BYTES_MAX: usize = 512 << 20;
/// Approximate memory that a key or a record needs beyond its bytes.
const KEY_OVERHEAD: usize = 128;

/// A record and its value in the `key` bucket.
pub(crate) type Record = (RecordKey, Vec<u8>);

/// The last change of a key. The default is a key that never existed.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyState {
    /// The revision of the last put or delete.
    pub changed: i64,
    pub created: i64,
    /// 0 if the key does not exist.
    pub version: i64,
    pub lease: i64,
    /// `None` if no request needs the value, or if it is corrupt.
    pub value: Option<Vec<u8>>,
}

impl KeyState {
    fn size(&self, key: &[u8]) -> usize {
        key.len() + self.value.as_ref().map_or(0, Vec::len) + KEY_OVERHEAD
    }
}

/// Records that are missing from the history.
struct Loss {
    /// The last revision of which a part is missing.
    last: i64,
    /// The keys that the records may have changed; `None` for any key.
    keys: Option<KeySet>,
}

/// The state of some keys during a pass over the records.
#[derive(Default)]
pub(crate) struct Keyspace {
    tracked: KeySet,
    /// The keys whose values are needed.
    valued: KeySet,
    /// The leases whose keys are needed, and the keys that have been attached to one of them.
    leased: (BTreeSet<i64>, BTreeSet<Vec<u8>>),
    keys: BTreeMap<Vec<u8>, KeyState>,
    /// Each lease with each tracked key that is attached to it.
    attached: BTreeSet<(i64, Vec<u8>)>,
    /// The changes of `revision`. They are held back because a gap can start inside it.
    pending: Vec<(Vec<u8>, KeyState)>,
    revision: i64,
    /// The previous state of the keys that [`Self::write`] changed.
    undo: Vec<(Vec<u8>, KeyState)>,
    losses: Vec<Loss>,
    /// The first revision that [`Self::write`] wrote for a request that etcd may have refused.
    assumed_from: Option<i64>,
    /// The keys that were put while they were uncertain. Their version and create revision may be
    /// wrong.
    miscounted: BTreeSet<Vec<u8>>,
    tracked_bytes: usize,
    written_bytes: usize,
}

impl Keyspace {
    /// An empty keyspace that tracks what `requests` read or write.
    pub(crate) fn of<'a>(requests: impl Iterator<Item = Request<'a>>) -> Self {
        let (mut tracked, mut valued, mut leases) = (Vec::new(), Vec::new(), BTreeSet::new());
        for request in requests {
            if let Kind::Revoke(lease) = request.kind {
                leases.insert(lease);
            } else if !request.caller.user.is_empty() && request.caller.user != ROOT {
                for need in request.needs().unwrap_or_default() {
                    if let Right::Lease(lease) = need.right {
                        leases.insert(lease);
                    }
                }
            }
            for compare in &request.compares {
                tracked.push(compare.span());
                valued.extend(matches!(compare.target, Target::Value(_)).then(|| compare.span()));
            }
            for op in &request.ops {
                tracked.push(op.span());
                valued.extend(matches!(op, Op::Put { value: None, .. }).then(|| op.span()));
            }
        }
        leases.remove(&0);
        Self {
            tracked: tracked.into_iter().collect(),
            valued: valued.into_iter().collect(),
            leased: (leases, BTreeSet::new()),
            ..Self::default()
        }
    }

    /// Whether the requests depend on any record.
    pub(crate) fn needs_records(&self) -> bool {
        !self.tracked.is_empty() || !self.leased.0.is_empty()
    }

    /// Adds the next record of the history.
    pub(crate) fn observe(&mut self, key: RecordKey, kv: &KeyValue<'_>, is_value_corrupt: bool) {
        if self.tracked_bytes > TRACKED_BYTES_MAX || kv.key.is_empty() {
            return;
        }
        let (leases, leased_keys) = &mut self.leased;
        if leases.contains(&kv.lease) && leased_keys.insert(kv.key.to_vec()) {
            self.tracked_bytes += kv.key.len() + KEY_OVERHEAD;
        }
        if leased_keys.contains(kv.key) || self.tracked.contains(kv.key) {
            self.seek(key.revision.get());
            let mut state = self.state_of(key, kv);
            state.value.take_if(|_| is_value_corrupt);
            self.pending.push((kv.key.to_vec(), state));
        }
    }

    /// Notes that records up to the revision `last` are missing, and may have changed `keys`.
    /// `None` stands for any key.
    pub(crate) fn lose(&mut self, last: i64, keys: Option<KeySet>) {
        self.losses.push(Loss { last, keys });
    }

    /// Whether records are missing.
    pub(crate) fn has_loss(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Makes the keys that are written from `revision` on uncertain, until the next [`Self::seek`].
    pub(crate) fn assume_from(&mut self, revision: i64) {
        self.assumed_from.get_or_insert(revision);
    }

    /// Moves to the state before `revision`, and discards the effects of [`Self::write`].
    pub(crate) fn seek(&mut self, revision: i64) {
        self.assumed_from = None;
        while let Some((key, state)) = self.undo.pop() {
            self.set(key, state);
        }
        if revision > self.revision {
            self.revision = revision;
            for (key, state) in std::mem::take(&mut self.pending) {
                self.set(key, state);
            }
        }
    }

    fn state_of(&self, key: RecordKey, kv: &KeyValue<'_>) -> KeyState {
        let changed = key.revision.get();
        if key.tombstone {
            return KeyState { changed, ..KeyState::default() };
        }
        KeyState {
            changed,
            created: kv.create_revision,
            version: kv.version.max(1),
            lease: kv.lease,
            value: self.valued.contains(kv.key).then(|| kv.value.to_vec()),
        }
    }

    /// Replaces the state of a key, and returns the previous one.
    fn set(&mut self, key: Vec<u8>, state: KeyState) -> KeyState {
        let lease = state.lease;
        self.tracked_bytes += state.size(&key);
        let previous = self.keys.insert(key.clone(), state);
        self.tracked_bytes -= previous.as_ref().map_or(0, |previous| previous.size(&key));
        let previous = previous.unwrap_or_default();
        if previous.lease != lease {
            self.attached.remove(&(previous.lease, key.clone()));
            self.attached.extend((lease != 0).then_some((lease, key)));
        }
        previous
    }

    /// Whether missing records may have changed `key` after its last known change.
    fn may_be_outdated(&self, key: &[u8]) -> bool {
        let changed = self.keys.get(key).map_or(0, |state| state.changed);
        let mut later = self.losses.iter().filter(|loss| loss.last >= changed);
        later.any(|loss| loss.keys.as_ref().is_none_or(|keys| keys.contains(key)))
    }

    fn ensure_within_limits(&self) -> Result<(), Undecided> {
        if self.tracked_bytes > TRACKED_BYTES_MAX || self.written_bytes > WRITTEN_BYTES_MAX {
            return Err(Undecided::Memory);
        }
        Ok(())
    }

    /// The keys in `span` that exist, ascending. Fails if any key in it is uncertain.
    pub(super) fn read(&self, span: &Span<'_>) -> Result<Vec<(&[u8], &KeyState)>, Undecided> {
        self.ensure_within_limits()?;
        let (start, end) = span;
        let is_outdated = if *end == End::after(start) {
            self.may_be_outdated(start)
        } else {
            self.losses.iter().any(|loss| loss.keys.as_ref().is_none_or(|keys| keys.overlaps(span)))
        };
        let from = self.keys.range::<[u8], _>((Bound::Included(*start), Bound::Unbounded));
        let found = from.take_while(|(key, _)| end.is_after(key));
        let is_assumed = |first| found.clone().any(|(_, state)| state.changed >= first);
        if is_outdated || self.assumed_from.is_some_and(is_assumed) {
            return Err(Undecided::Key);
        }
        let existing = found.filter(|(_, state)| state.version > 0);
        Ok(existing.map(|(key, state)| (key.as_slice(), state)).collect())
    }

    /// Whether the version and the create revision of `key` may be wrong.
    pub(super) fn is_miscounted(&self, key: &[u8]) -> bool {
        self.miscounted.contains(key)
    }

    /// The tracked keys that are known to be attached to `lease`, ascending.
    pub(super) fn attached_to(&self, lease: i64) -> impl Iterator<Item = &[u8]> {
        let from = self.attached.range((lease, Vec::new())..);
        from.take_while(move |(id, _)| *id == lease).map(|(_, key)| key.as_slice())
    }

    /// All keys that are attached to `lease`, ascending. Fails if they are uncertain.
    pub(super) fn leased_keys(&self, lease: i64) -> Result<Vec<&[u8]>, Undecided> {
        self.ensure_within_limits()?;
        if self.has_loss() || self.assumed_from.is_some() {
            return Err(Undecided::Lease);
        }
        Ok(self.attached_to(lease).collect())
    }

    /// Deletes the keys that are attached to `lease`, as `revision`.
    pub(crate) fn revoke(&mut self, lease: i64, revision: i64) -> Result<Vec<Record>, Undecided> {
        let keys: Vec<_> = self.leased_keys(lease)?.into_iter().map(<[u8]>::to_vec).collect();
        let mut records = Vec::new();
        keys.iter().try_for_each(|key| self.write(key, None, revision, &mut records))?;
        Ok(records)
    }

    /// Puts a value with a lease, or deletes the key, and adds the record to those of `revision`.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        put: Option<(&[u8], i64)>,
        revision: i64,
        records: &mut Vec<Record>,
    ) -> Result<(), Undecided> {
        self.ensure_within_limits()?;
        let mut kv = KeyValue { key, ..KeyValue::default() };
        if let Some((value, lease)) = put {
            if self.may_be_outdated(key) {
                self.miscounted.insert(key.to_vec());
            }
            let existing = self.keys.get(key).filter(|state| state.version > 0);
            kv.create_revision = existing.map_or(revision, |state| state.created);
            kv.version = existing.map_or(0, |state| state.version).saturating_add(1);
            kv.mod_revision = revision;
            kv.value = value;
            kv.lease = lease;
        }
        let record = RecordKey {
            revision: Revision::new(revision).ok_or(Undecided::Unsupported)?,
            sub: i64::try_from(records.len()).map_err(|_| Undecided::Memory)?,
            tombstone: put.is_none(),
        };
        self.written_bytes += key.len() + kv.value.len() + KEY_OVERHEAD;
        records.push((record, kv.to_bytes()));
        let previous = self.set(key.to_vec(), self.state_of(record, &kv));
        self.undo.push((key.to_vec(), previous));
        Ok(())
    }
}
