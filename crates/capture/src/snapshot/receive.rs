//! Streams a snapshot to a file and optionally to object storage, and verifies its checksum.
//!
//! Receiving, hashing, writing and uploading run concurrently. Blocks are shared without copying,
//! and are passed in batches so that threads rarely wake each other. Each thread has a short queue.

use bytes::Bytes;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{StoreError, Upload};
use rekindle_client::{Error, SnapshotStream};
use rekindle_datadir::{NewSnapshot, SnapshotDigest};
use rekindle_etcd::Crc32c;
use rekindle_etcd::digest::Sha256Digest;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

/// Size of a batch of snapshot blocks, in bytes. etcd sends blocks of 32 KiB.
const BATCH_BYTES: usize = 2 << 20;
/// Number of batches that can be queued for a thread.
const QUEUE_CAPACITY: usize = 4;

/// Timeout for a disk or store that accepts no data. The member holds a read transaction during the
/// stream, which makes its database grow, so it must not wait indefinitely.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval for retrying a full queue.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Consecutive blocks of a snapshot.
type Batch = Arc<Vec<Bytes>>;

/// A snapshot that was received completely.
#[derive(Clone, Debug)]
pub struct ReceivedSnapshot {
    /// SHA-256 of the database, as sent at the end of the stream.
    pub digest: Sha256Digest,
    /// CRC-32C of all received bytes.
    pub crc: u32,
    /// Arrival time of the first bytes. The snapshot has no changes from after this time.
    pub state_time: Moment,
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
pub enum ReceiveError<E> {
    /// The member or the connection failed.
    #[error("{0}")]
    Stream(E),
    /// The file could not be written.
    #[error(transparent)]
    File(#[from] rekindle_datadir::Error),
    /// The upload failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The received data does not match its checksum.
    #[error("the received snapshot is corrupt or incomplete: {0}")]
    Corrupt(String),
    /// The disk or the store accepted no data for this long.
    #[error("writing the snapshot timed out: the disk or object storage accepted no data for {} s", .0.as_secs())]
    Stalled(Duration),
    /// A thread panicked.
    #[error("internal error: a thread panicked while receiving the snapshot")]
    Panicked,
}

/// Receives a snapshot and verifies its checksum. `next` returns the next batch, or an empty one at
/// the end, and is dropped as soon as it is no longer needed. `now` is the clock.
pub fn receive<E>(
    next: impl FnMut() -> Result<Vec<Bytes>, E>,
    now: impl Fn() -> Moment,
    sinks: Sinks<'_, '_>,
    received: &AtomicU64,
) -> Result<ReceivedSnapshot, ReceiveError<E>> {
    let Sinks { snapshot, upload } = sinks;
    std::thread::scope(|threads| {
        let (to_digest, batches) = sync_channel::<Batch>(QUEUE_CAPACITY);
        let digest = threads.spawn(move || {
            let (mut digest, mut crc) = (SnapshotDigest::new(), Crc32c::new());
            for block in batches.iter().flat_map(|batch| batch.to_vec()) {
                digest.update(&block);
                crc.update(&block);
            }
            digest.finish().map(|digest| (digest, crc.value()))
        });
        let (to_file, batches) = sync_channel::<Batch>(QUEUE_CAPACITY);
        let written = threads.spawn(move || -> Result<(), rekindle_datadir::Error> {
            batches.iter().try_for_each(|batch| snapshot.write(&batch))
        });
        let mut consumers = vec![to_digest, to_file];
        let uploaded = upload.map(|upload| {
            let (to_store, batches) = sync_channel::<Batch>(QUEUE_CAPACITY);
            consumers.push(to_store);
            threads.spawn(move || -> Result<(), StoreError> {
                let mut blocks = batches.iter().flat_map(|batch| batch.to_vec());
                blocks.try_for_each(|block| upload.write(block))
            })
        });
        let streamed = distribute(next, now, &consumers, received, STALL_TIMEOUT);
        drop(consumers);
        // A full disk also ends the stream, so its error takes precedence.
        join_thread(written)??;
        uploaded.map_or(Ok(Ok(())), join_thread)??;
        let state = streamed?;
        let digested = join_thread(digest)?;
        let (digest, crc) = digested.map_err(|fault| ReceiveError::Corrupt(fault.to_string()))?;
        Ok(ReceivedSnapshot { digest, crc, state_time: state })
    })
}

fn join_thread<T, E>(thread: ScopedJoinHandle<'_, T>) -> Result<T, ReceiveError<E>> {
    thread.join().map_err(|_| ReceiveError::Panicked)
}

fn distribute<E>(
    mut next: impl FnMut() -> Result<Vec<Bytes>, E>,
    now: impl Fn() -> Moment,
    consumers: &[SyncSender<Batch>],
    received: &AtomicU64,
    stall_timeout: Duration,
) -> Result<Moment, ReceiveError<E>> {
    let mut state = None;
    loop {
        let batch = Arc::new(next().map_err(ReceiveError::Stream)?);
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
                    TrySendError::Full(_) if began.elapsed() >= stall_timeout => {
                        return Err(ReceiveError::Stalled(stall_timeout));
                    }
                    TrySendError::Full(_) => std::thread::sleep(POLL_INTERVAL),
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
    while bytes < BATCH_BYTES {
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
    fn stalled_sink_times_out() {
        let (to_disk, taken) = sync_channel(QUEUE_CAPACITY);
        let stream = Arc::new(());
        let held = Arc::clone(&stream);
        let next = move || {
            let _held = &held;
            Ok::<_, String>(vec![Bytes::from_static(b"block")])
        };
        let stall_timeout = Duration::from_millis(20);
        let received = AtomicU64::new(0);
        let fault =
            distribute(next, || Moment(0), &[to_disk], &received, stall_timeout).unwrap_err();
        assert!(matches!(fault, ReceiveError::Stalled(_)), "{fault}");
        assert_eq!(Arc::strong_count(&stream), 1, "the stream has ended");
        assert_eq!(taken.iter().count(), QUEUE_CAPACITY);
    }
}
