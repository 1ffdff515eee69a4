//! Measures the live keys of a full cluster. Neither compaction nor defragmentation frees their space.

use crate::inspect::browse::halt::{Halt, ignore_early_stop};
use crate::inspect::browse::live::LiveCluster;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::format_bytes;
use rekindle_browse::{PrefixUsage, UsageTree, printable};
use rekindle_client::Client;
use std::cmp::Reverse;
use std::fmt;
use std::time::{Duration, Instant};

/// The advice for a quota that live keys fill.
pub const REMEDY: &str = "delete the keys that you do not need, or raise --quota-backend-bytes \
     and restart the members one at a time";
/// Share of the quota, in percent, from which a cleared NOSPACE alarm soon returns.
const FULL_PERCENT: u64 = 90;
/// Time limit for reading the keys, so that a large database does not delay the advice.
const SCAN_TIMEOUT: Duration = Duration::from_secs(15);
const PREFIX_DEPTH: usize = 2;
const PREFIXES_SHOWN: usize = 5;

/// Whether `bytes` leave almost nothing of `quota`, which is 0 if it is unknown or disabled.
pub fn fills_quota(bytes: u64, quota: u64) -> bool {
    bytes.saturating_mul(100).checked_div(quota).is_some_and(|share| share >= FULL_PERCENT)
}

/// The size of a cluster's current keys and values.
#[derive(Debug)]
pub struct LiveKeys {
    /// The total of the keys that were read, in bytes.
    pub bytes: u64,
    largest: Vec<PrefixUsage>,
    is_complete: bool,
}

impl LiveKeys {
    /// Reads all keys, which is too much load for a periodic check.
    pub fn scan(context: &Context, client: &Client) -> Result<Self, Failure> {
        let deadline = Instant::now() + SCAN_TIMEOUT;
        let mut tree = UsageTree::new(b"", PREFIX_DEPTH);
        let cluster = LiveCluster::of(context, client)?;
        let read = cluster.for_each(&tree.key_filter(), &mut |key, kv| {
            tree.add(key, kv);
            if Instant::now() < deadline { Ok(()) } else { Err(Halt::Stopped) }
        });
        let is_complete = read.is_ok();
        ignore_early_stop(read)?;
        let mut largest = tree.finish();
        let bytes = largest.first().map_or(0, |all| all.total.bytes);
        largest.retain(|level| level.depth > 0);
        largest.sort_by_key(|level| Reverse(level.total.bytes));
        largest.truncate(PREFIXES_SHOWN);
        Ok(Self { bytes, largest, is_complete })
    }
}

impl fmt::Display for LiveKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("The current keys (not counting old revisions)")?;
        if !self.is_complete {
            write!(f, " that were read within {} s", SCAN_TIMEOUT.as_secs())?;
        }
        write!(f, " use {}", format_bytes(self.bytes))?;
        let mut separator = ". Largest prefixes:";
        for PrefixUsage { prefix, total, .. } in &self.largest {
            write!(f, "{separator} {} ({})", printable(prefix), format_bytes(total.bytes))?;
            separator = ",";
        }
        Ok(())
    }
}
