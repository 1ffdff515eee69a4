//! Starts the downloads of a series of objects before their turn, so that a distant storage keeps sending.

use super::{MAX_CONCURRENT_REQUESTS, PendingRequest, Store};
use bytes::Bytes;
use std::collections::VecDeque;

/// The number of bytes that are requested ahead. It hides 100 ms of latency at 300 MB/s.
const AHEAD_BYTES: u64 = 32 << 20;

/// The items that have been taken from a series, each with its size and its download.
pub(crate) struct ReadAhead<T>(VecDeque<(T, u64, Option<PendingRequest<Bytes>>)>);

impl<T> Default for ReadAhead<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> ReadAhead<T> {
    /// The next of `items`, with its download if that has begun. `start` may begin an item's download, and
    /// also returns its size. Nothing is read ahead from a directory.
    pub(crate) fn next(
        &mut self,
        store: &Store,
        items: &mut impl Iterator<Item = T>,
        start: impl Fn(&T) -> (Option<PendingRequest<Bytes>>, u64),
    ) -> Option<(T, Option<PendingRequest<Bytes>>)> {
        if store.is_directory() {
            return Some((items.next()?, None));
        }
        while self.0.len() < MAX_CONCURRENT_REQUESTS
            && self.0.iter().map(|(_, bytes, _)| bytes).sum::<u64>() < AHEAD_BYTES
            && let Some(item) = items.next()
        {
            let (download, bytes) = start(&item);
            self.0.push_back((item, bytes.min(AHEAD_BYTES), download));
        }
        self.0.pop_front().map(|(item, _, download)| (item, download))
    }
}
