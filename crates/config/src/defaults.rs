//! Default values of configuration keys.

use crate::units::{Bytes, Period};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) fn state_dir() -> PathBuf {
    PathBuf::from("/var/lib/rekindle")
}

pub(crate) fn listen() -> String {
    "127.0.0.1:8379".to_owned()
}

pub(crate) fn archive_name() -> String {
    "main".to_owned()
}

pub(crate) fn enabled() -> bool {
    true
}

pub(crate) fn seconds<const N: u64>() -> Period {
    Period(Duration::from_secs(N))
}

pub(crate) fn days<const N: u64>() -> Period {
    Period(Duration::from_secs(N * 86_400))
}

pub(crate) fn count<const N: u32>() -> u32 {
    N
}

pub(crate) fn journal_size() -> Bytes {
    Bytes(NonZeroU64::MIN.saturating_add((2 << 30) - 1))
}

pub(crate) fn base_schedule() -> String {
    "@every 1h".to_owned()
}

pub(crate) fn host_files_schedule() -> String {
    "@every 15m".to_owned()
}

pub(crate) fn defragment_schedule() -> String {
    "23 2 * * *".to_owned()
}

pub(crate) fn defragment_free_bytes() -> Bytes {
    Bytes(NonZeroU64::MIN.saturating_add((100 << 20) - 1))
}

pub(crate) fn defragment_free_percent() -> u64 {
    45
}

pub(crate) fn prune_schedule() -> String {
    "17 3 * * *".to_owned()
}

pub(crate) fn drill_schedule() -> String {
    "29 5 * * *".to_owned()
}

pub(crate) fn verify_schedule() -> String {
    "41 4 * * 0".to_owned()
}
