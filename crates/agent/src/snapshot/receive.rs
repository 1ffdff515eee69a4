//! Streams a snapshot to a file and optionally to object storage, and verifies its checksum.
//!
//! Receiving, hashing, writing and uploading run concurrently. Blocks are shared without copying,
//! and are passed in batches so that threads rarely wake each other. Each thread has a short queue.

use bytes::Bytes;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{StoreFault, Upload};
use rekindle_client::{Error, SnapshotStream};
use rekindle_datadir::NewSnapshot;
use rekindle_etcd::Crc32c;
use rekindle_etcd::digest::{Sha256Digest, SnapshotDigest};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

/// Size of a batch in bytes. etcd sends blocks of 32 KiB.
const BATCH: usize = 2 << 20;
/// Number of batches that can be queued for a thread.
const WAITING: usize = 4;

/// Timeout for a disk or store that accepts no data. The member holds a read transaction during the
/// stream, which makes its database grow, so it must not wait indefinitely.
const PATIENCE: Duration = Duration::from_secs(60);
/// Interval for retrying a full queue.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// Consecutive blocks of a snapshot.
type Batch = Arc<Vec<Bytes>>;

/// A snapshot that was received completely.
#[derive(Clone, Debug)]
pub struct Received {
    /// SHA-256 of the database, as sent at the end of the stream.
    pub digest: Sha256Digest,
    /// CRC-32C of all received bytes.
    pub crc: u32,
    /// Arrival time of the first bytes. The snapshot has no changes from after this time.
    pub state: Moment,
}

/// The destinations of a snapshot stream.
pub struct Sinks<'a, 'd> {
    /// The local file.
    pub snapshot: &'a mut NewSnapshot<'d>,
    /// The upload to object storage, if any.
    pub upload: Option<&'a mut Upload>,
}

/// The reason why receiving a snapshot failed.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveFault<E> {
    /// The member or the connection failed.
    #[error("{0}")]
    Stream(E),
    /// The file could not be written.
    #[error(transparent)]
    File(#[from] rekindle_datadir::Error),
    /// The upload failed.
    #[error(transparent)]
    Store(#[from] StoreFault),
    /// The received data does not match its checksum.
    #[error("the received snapshot is corrupt or incomplete: {0}")]
    Damaged(String),
    /// The disk or the store accepted no data for this long.
    #[error("writing the snapshot timed out: the disk or object storage accepted no data for {} s", .0.as_secs())]
    Stuck(Duration),
    /// A thread panicked.
    #[error("internal error: a thread panicked while receiving the snapshot")]
    Panicked,
}

/// Receives a snapshot and verifies its checksum. `next` returns the next batch, or an empty one at
/// the end, and is dropped as soon as it is no longer needed. `now` is the clock.
///
/// # Errors
/// See [`ReceiveFault`].
pub fn receive<E>(
    next: impl FnMut() -> Result<Vec<Bytes>, E>,
    now: impl Fn() -> Moment,
    sinks: Sinks<'_, '_>,
    received: &AtomicU64,
) -> Result<Received, ReceiveFault<E>> {
    let Sinks { snapshot, upload } = sinks;
    std::thread::scope(|threads| {
        let (to_digest, batches) = sync_channel::<Batch>(WAITING);
        let digest = threads.spawn(move || {
            let (mut digest, mut crc) = (SnapshotDigest::new(), Crc32c::new());
            for block in batches.iter().flat_map(|batch| batch.to_vec()) {
                digest.update(&block);
                crc.update(&block);
            }
            digest.finish().map(|digest| (digest, crc.value()))
        });
        let (to_file, batches) = sync_channel::<Batch>(WAITING);
        let written = threads.spawn(move || -> Result<(), rekindle_datadir::Error> {
            batches.iter().try_for_each(|batch| snapshot.write(&batch))
        });
        let mut consumers = vec![to_digest, to_file];
        let uploaded = upload.map(|upload| {
            let (to_store, batches) = sync_channel::<Batch>(WAITING);
            consumers.push(to_store);
            threads.spawn(move || -> Result<(), StoreFault> {
                let mut blocks = batches.iter().flat_map(|batch| batch.to_vec());
                blocks.try_for_each(|block| upload.write(block))
            })
        });
        let streamed = hand_out(next, now, &consumers, received, PATIENCE);
        drop(consumers);
        // A full disk also ends the stream, so its error takes precedence.
        joined(written)??;
        uploaded.map_or(Ok(Ok(())), joined)??;
        let state = streamed?;
        let digested = joined(digest)?;
        let (digest, crc) = digested.map_err(|fault| ReceiveFault::Damaged(fault.to_string()))?;
        Ok(Received { digest, crc, state })
    })
}

fn joined<T, E>(thread: ScopedJoinHandle<'_, T>) -> Result<T, ReceiveFault<E>> {
    thread.join().map_err(|_| ReceiveFault::Panicked)
}

fn hand_out<E>(
    mut next: impl FnMut() -> Result<Vec<Bytes>, E>,
    now: impl Fn() -> Moment,
    consumers: &[SyncSender<Batch>],
    received: &AtomicU64,
    patience: Duration,
) -> Result<Moment, ReceiveFault<E>> {
    let mut state = None;
    loop {
        let batch = Arc::new(next().map_err(ReceiveFault::Stream)?);
        let state = *state.get_or_insert_with(&now);
        if batch.is_empty() {
            return Ok(state);
        }
        let bytes: usize = batch.iter().map(Bytes::len).sum();
        received.fetch_add(bytes as u64, Ordering::Relaxed);
        for consumer in consumers {
            let began = Instant::now();
            while let Err(error) = consumer.try_send(Arc::clone(&batch)) {
                match error {
                    // The consumer has failed. Its error is reported when its thread is joined.
                    TrySendError::Disconnected(_) => return Ok(state),
                    TrySendError::Full(_) if began.elapsed() >= patience => {
                        return Err(ReceiveFault::Stuck(patience));
                    }
                    TrySendError::Full(_) => std::thread::sleep(LOOK_EVERY),
                }
            }
        }
    }
}

/// Reads the next batch of blocks. The batch is empty at the end of the stream.
///
/// # Errors
/// Fails if the member or the connection fails.
pub async fn next_batch(stream: &mut SnapshotStream) -> Result<Vec<Bytes>, Error> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH {
        let Some(chunk) = stream.next().await? else { break };
        bytes += chunk.blob.len();
        batch.push(chunk.blob);
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hung network disk must not keep the stream, and thus the member's read transaction, open.
    #[test]
    fn a_member_waits_for_no_disk_that_takes_nothing() {
        let (to_disk, taken) = sync_channel(WAITING);
        let stream = Arc::new(());
        let held = Arc::clone(&stream);
        let next = move || {
            let _held = &held;
            Ok::<_, String>(vec![Bytes::from_static(b"block")])
        };
        let patience = Duration::from_millis(20);
        let received = AtomicU64::new(0);
        let fault = hand_out(next, || Moment(0), &[to_disk], &received, patience).unwrap_err();
        assert!(matches!(fault, ReceiveFault::Stuck(_)), "{fault}");
        assert_eq!(Arc::strong_count(&stream), 1, "the stream has ended");
        assert_eq!(taken.iter().count(), WAITING);
    }
}
