//! Reads the time from the storage. Unlike this host's clocks, it does not return to the past when
//! a virtual machine is reverted.

use super::Store;
use http::HeaderMap;
use http::header::DATE;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::fs::File;
use std::time::{SystemTime, UNIX_EPOCH};

/// The time in the latest response of a storage server.
#[derive(Debug, Default)]
pub(super) struct ServerClock(Mutex<Option<Timestamp>>);

impl ServerClock {
    /// Records the headers of a response.
    pub(super) fn record(&self, headers: &HeaderMap) {
        let parse = |date| DateTimeParser::new().relaxed_weekday(true).parse_timestamp(date).ok();
        *self.0.lock() = headers.get(DATE).and_then(|date| parse(date.as_bytes()));
    }
}

/// A time that the storage has reported.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StorageTime {
    /// The time of a server's latest response, in whole seconds.
    Server(Timestamp),
    /// The last change to a folder in a directory.
    Folder(SystemTime),
}

impl StorageTime {
    /// Whether the folder has not changed since `earlier`, or less than `limit` has passed on the
    /// server.
    pub(crate) fn is_close_to(self, earlier: Self, limit: SignedDuration) -> bool {
        match (self, earlier) {
            (Self::Server(now), Self::Server(earlier)) => now.duration_since(earlier).abs() < limit,
            (Self::Folder(changed), Self::Folder(earlier)) => changed == earlier,
            _ => false,
        }
    }
}

impl Store {
    /// Whether the store is a bucket on a server.
    pub(crate) fn has_server(&self) -> bool {
        self.inner.server_clock.is_some()
    }

    /// The latest time that the storage has reported for `folder`. Sends no request to a server.
    pub(crate) fn time_of(&self, folder: &str) -> Option<StorageTime> {
        if let Some(clock) = &self.inner.server_clock {
            return clock.0.lock().map(StorageTime::Server);
        }
        // A store in memory returns to the past together with its process.
        let Some(root) = &self.inner.root else { return Some(StorageTime::Folder(UNIX_EPOCH)) };
        // Opening the folder makes NFS ask the server.
        let folder = File::open(root.path().join(folder)).ok()?;
        folder.metadata().and_then(|found| found.modified()).ok().map(StorageTime::Folder)
    }
}
