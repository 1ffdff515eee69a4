//! The keys that replayed requests touch, and the records that those requests write.

use super::ranges::Position;
use super::request::{KeySet, Op};
use crate::kv::KeyValue;
use crate::revision::{RecordKey, Revision};
use std::collections::BTreeMap;
use std::ops::Bound;

/// Limit of the tracked keys, in bytes. A range delete can touch every key of the database.
const TRACKED_BYTES_MAX: usize = 48 << 20;
/// Approximate memory that a tracked key needs beyond its bytes.
const KEY_OVERHEAD: usize = 96;

/// A key with its create revision and version, or with `None` if it does not exist.
type Change = (Vec<u8>, Option<(i64, i64)>);

/// A record and its value in the `key` bucket.
pub(super) type Record = (RecordKey, Vec<u8>);

/// The state of some keys during a pass over the records.
#[derive(Default)]
pub(super) struct Keyspace {
    tracked: KeySet,
    live: BTreeMap<Vec<u8>, (i64, i64)>,
    /// The changes of `revision`. They are held back because a gap can start inside it.
    pending: Vec<Change>,
    revision: i64,
    /// The previous state of the keys that [`Self::run`] changed.
    undo: Vec<Change>,
    bytes: usize,
}

impl Keyspace {
    pub(super) fn of(tracked: KeySet) -> Self {
        Self { tracked, ..Self::default() }
    }

    /// Adds the next record of the history.
    pub(super) fn observe(&mut self, key: RecordKey, kv: &KeyValue<'_>) {
        if self.bytes <= TRACKED_BYTES_MAX && self.tracked.contains(kv.key) {
            self.seek(Position::from(key).revision);
            let state = (!key.tombstone).then_some((kv.create_revision, kv.version));
            if state.is_some() && !self.live.contains_key(kv.key) {
                self.bytes += kv.key.len() + KEY_OVERHEAD;
            }
            self.pending.push((kv.key.to_vec(), state));
        }
    }

    /// Moves to the state before `revision`, and discards the effects of [`Self::run`].
    pub(super) fn seek(&mut self, revision: i64) {
        while let Some(change) = self.undo.pop() {
            self.set(change);
        }
        if revision > self.revision {
            self.revision = revision;
            for change in std::mem::take(&mut self.pending) {
                self.set(change);
            }
        }
    }

    fn set(&mut self, (key, state): Change) -> Option<(i64, i64)> {
        match state {
            Some(state) => self.live.insert(key, state),
            None => self.live.remove(&key),
        }
    }

    /// The records that `ops` write as `revision`; `None` if too many keys are touched.
    pub(super) fn run(&mut self, ops: &[Op<'_>], revision: i64) -> Option<Vec<Record>> {
        let record_revision =
            Revision::new(revision).filter(|_| self.bytes <= TRACKED_BYTES_MAX)?;
        let mut records = Vec::new();
        for op in ops {
            let (start, end) = op.span();
            let keys = match op {
                Op::Put { .. } => vec![start.to_vec()],
                Op::Delete { .. } => {
                    let from =
                        self.live.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
                    from.map(|(key, _)| key).take_while(|key| end.is_after(key)).cloned().collect()
                }
            };
            for key in keys {
                let mut kv = KeyValue { key: &key, ..KeyValue::default() };
                let mut state = None;
                if let Op::Put { value, lease, .. } = *op {
                    let (created, version) = self.live.get(&key).copied().unwrap_or((revision, 0));
                    (kv.create_revision, kv.mod_revision) = (created, revision);
                    (kv.version, kv.value, kv.lease) = (version.saturating_add(1), value?, lease);
                    state = Some((created, kv.version));
                }
                let (sub, tombstone) = (i64::try_from(records.len()).ok()?, state.is_none());
                records
                    .push((RecordKey { revision: record_revision, sub, tombstone }, kv.to_bytes()));
                let previous = self.set((key.clone(), state));
                self.undo.push((key, previous));
            }
        }
        Some(records)
    }
}
