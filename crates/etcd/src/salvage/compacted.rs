//! Names the keys that were lost at or below the compact revision.
//!
//! Compaction has removed most records around such a gap, so its entries cannot be assigned to
//! revisions, and are not replayed. The puts that survived on both sides still enclose them.

use super::input::SalvageError;
use super::ranges::Position;
use crate::replay::entries::Log;
use crate::replay::request::{Kind, Op, Request};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};

/// Limit of the collected keys, in bytes.
const KEY_BYTES_MAX: usize = 32 << 20;
/// Approximate memory that a collected key needs beyond its bytes.
const KEY_OVERHEAD: usize = 96;

/// The last entry that may have put a key inside a compacted gap.
#[derive(Clone, Copy)]
pub(super) struct CompactedPut {
    pub index: u64,
    /// See [`Request::name`].
    pub name: &'static str,
    /// The end of the gap. A record from here on supersedes the put.
    pub until: Position,
}

/// The candidate puts, by key. Some of these keys may be present in the output.
pub(super) type CompactedPuts = BTreeMap<Vec<u8>, CompactedPut>;

/// The keys that the entries in `windows` may have put, and that no later entry certainly deleted.
///
/// Each window is paired with the end of its gap. `must_run` identifies the requests that cannot
/// have failed, given the authentication state and the alarms at the index `consistent`.
pub(super) fn find_puts(
    log: &Log<'_>,
    windows: &[(Range<u64>, Position)],
    consistent: u64,
    must_run: impl Fn(&Request<'_>) -> bool,
) -> Result<CompactedPuts, SalvageError> {
    let mut last_switch = 0;
    log.visit(|entry| {
        if entry.index.0 <= consistent && matches!(Request::of(entry).kind, Kind::Switch(_)) {
            last_switch = entry.index.0;
        }
    })?;
    let (mut puts, mut bytes) = (CompactedPuts::new(), 0);
    log.visit(|entry| {
        let request = Request::of(entry);
        let index = request.index;
        let has_same_rules =
            last_switch < index && index <= consistent && consistent < log.run_end(index);
        if has_same_rules && must_run(&request) {
            for delete in request.ops.iter().filter(|op| matches!(op, Op::Delete { .. })) {
                let (start, end) = delete.span();
                let from = puts.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
                let keys = from.map(|(key, _)| key).take_while(|key| end.is_after(key));
                let deleted: Vec<_> = keys.cloned().collect();
                for key in deleted {
                    puts.remove(&key);
                    bytes -= key.len() + KEY_OVERHEAD;
                }
            }
        }
        let Some((_, until)) = windows.iter().rfind(|(window, _)| window.contains(&index)) else {
            return;
        };
        for (key, ..) in request.puts() {
            let put = CompactedPut { index, name: request.name(), until: *until };
            if let Some(known) = puts.get_mut(key) {
                *known = CompactedPut { until: put.until.max(known.until), ..put };
            } else if bytes < KEY_BYTES_MAX {
                puts.insert(key.to_vec(), put);
                bytes += key.len() + KEY_OVERHEAD;
            }
        }
    })?;
    Ok(puts)
}
