//! Counts the bytes that this process exchanges with object storage, for progress displays.
//!
//! Objects and upload parts are megabytes in size, so on a slow link their completion is too rare
//! to show progress. The counters are per process, like the runtime that all stores share.

use std::sync::atomic::{AtomicU64, Ordering};

static UPLOADED: AtomicU64 = AtomicU64::new(0);
static DOWNLOADED: AtomicU64 = AtomicU64::new(0);

/// Bytes of HTTP bodies, including those of repeated requests. Local directories are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes sent.
    pub uploaded: u64,
    /// Bytes received.
    pub downloaded: u64,
}

impl Traffic {
    /// The traffic since the process started.
    pub fn total() -> Self {
        Self {
            uploaded: UPLOADED.load(Ordering::Relaxed),
            downloaded: DOWNLOADED.load(Ordering::Relaxed),
        }
    }

    /// The traffic since `start`, an earlier result of [`Self::total`].
    pub fn since(start: Self) -> Self {
        let now = Self::total();
        Self {
            uploaded: now.uploaded.saturating_sub(start.uploaded),
            downloaded: now.downloaded.saturating_sub(start.downloaded),
        }
    }
}

pub(super) fn count_upload(bytes: usize) {
    UPLOADED.fetch_add(bytes as u64, Ordering::Relaxed);
}

pub(super) fn count_download(bytes: usize) {
    DOWNLOADED.fetch_add(bytes as u64, Ordering::Relaxed);
}
