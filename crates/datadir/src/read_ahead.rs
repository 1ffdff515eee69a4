//! Reads a file ahead in a background thread. Copying data out of the page cache takes as long as
//! hashing it, so it pays to do both in parallel.

use crate::source::FileSource;
use rekindle_bolt::{Piece, ReadAt};
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

/// Maximum number of queued or ready batches. Beyond that, the oldest is dropped.
const BATCHES_MAX: usize = 4;
/// Maximum size of a batch that is read ahead, in bytes. Larger batches gain little. The batches of
/// a scan have about 128 KiB each.
const LEN_MAX: usize = 1 << 20;
/// Number of spins while waiting for a batch, about 20 µs. Sleeping and being woken takes longer.
const SPINS: usize = 2000;

/// A thread that prefetches parts of one file.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    /// The file. This handle has no read-ahead of its own.
    source: FileSource,
    queue: Mutex<Queue>,
    /// Signalled when a batch is requested, and at shutdown.
    requested: Condvar,
    /// Signalled when a batch has been read.
    read: Condvar,
    /// Number of batches that have been read.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<Batch>,
    /// Unused buffers, kept for reuse.
    spare: Vec<Vec<u8>>,
    /// The number of the next batch.
    number: usize,
    /// Whether a thread is waiting on [`Shared::read`].
    waits: bool,
    ended: bool,
}

#[derive(Debug)]
struct Batch {
    number: usize,
    pieces: Vec<Piece>,
    state: State,
}

#[derive(Debug)]
enum State {
    Waiting,
    Reading,
    Ready(Vec<u8>),
}

impl ReadAhead {
    /// # Errors
    /// The thread cannot be started.
    pub(crate) fn start(source: FileSource) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            source,
            queue: Mutex::default(),
            requested: Condvar::new(),
            read: Condvar::new(),
            count: AtomicUsize::new(0),
        });
        let theirs = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("read-ahead".to_owned())
            .spawn(move || theirs.work())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Queues a batch for reading, unless it is too large.
    pub(crate) fn request(&self, pieces: &[Piece]) {
        if Piece::sum(pieces) > LEN_MAX {
            return;
        }
        let mut queue = self.shared.lock();
        let number = queue.number;
        queue.number += 1;
        queue.batches.push_back(Batch { number, pieces: pieces.to_vec(), state: State::Waiting });
        if queue.batches.len() > BATCHES_MAX {
            queue.drop_first();
        }
        self.shared.requested.notify_one();
    }

    /// Moves the content of a requested batch into `buf`, and drops all earlier batches. Returns
    /// `false` if the batch was not requested, not started yet, or unreadable.
    pub(crate) fn take(&self, buf: &mut Vec<u8>, pieces: &[Piece]) -> bool {
        let mut queue = self.shared.lock();
        let Some(place) = queue.batches.iter().position(|batch| batch.pieces == pieces) else {
            return false;
        };
        (0..place).for_each(|_| queue.drop_first());
        while let Some(mut batch) = queue.batches.pop_front_if(|first| first.pieces == pieces) {
            match batch.state {
                State::Ready(bytes) => {
                    let given = std::mem::replace(buf, bytes);
                    queue.keep(given);
                    return true;
                }
                State::Waiting => return false,
                State::Reading => {
                    batch.state = State::Reading;
                    queue.batches.push_front(batch);
                    queue = self.shared.wait(queue);
                }
            }
        }
        // The read failed.
        false
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.shared.lock().ended = true;
        self.shared.requested.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Locks the queue. Poisoning is ignored, because every state of the queue is valid.
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        let mut queue = self.lock();
        while !queue.ended {
            let waiting = |batch: &&mut Batch| matches!(batch.state, State::Waiting);
            let Some(next) = queue.batches.iter_mut().find(waiting) else {
                queue = self.requested.wait(queue).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            next.state = State::Reading;
            let (number, pieces) = (next.number, next.pieces.clone());
            let mut bytes = queue.spare.pop().unwrap_or_default();
            drop(queue);

            let read = self.source.read_pieces(&mut bytes, &pieces);

            queue = self.lock();
            queue.finish(number, read.is_ok(), bytes);
            self.count.fetch_add(1, Ordering::Release);
            if std::mem::take(&mut queue.waits) {
                self.read.notify_all();
            }
        }
    }

    /// Waits until the thread has read another batch.
    fn wait<'q>(&'q self, queue: MutexGuard<'q, Queue>) -> MutexGuard<'q, Queue> {
        let count = self.count.load(Ordering::Acquire);
        drop(queue);
        for _ in 0..SPINS {
            if self.count.load(Ordering::Acquire) != count {
                return self.lock();
            }
            std::hint::spin_loop();
        }
        let mut queue = self.lock();
        while self.count.load(Ordering::Acquire) == count {
            queue.waits = true;
            queue = self.read.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        queue
    }
}

impl Queue {
    /// Keeps a buffer for reuse, unless a very large page has inflated it.
    fn keep(&mut self, bytes: Vec<u8>) {
        if bytes.capacity() <= 2 * LEN_MAX && self.spare.len() < BATCHES_MAX {
            self.spare.push(bytes);
        }
    }

    fn drop_first(&mut self) {
        if let Some(Batch { state: State::Ready(bytes), .. }) = self.batches.pop_front() {
            self.keep(bytes);
        }
    }

    /// Stores the result of a read in its batch, if that is still queued. A failed batch is
    /// dropped, so the caller repeats the read and gets the error itself.
    fn finish(&mut self, number: usize, read: bool, bytes: Vec<u8>) {
        match self.batches.iter().position(|batch| batch.number == number) {
            Some(place) if read => self.batches[place].state = State::Ready(bytes),
            Some(place) => {
                self.batches.remove(place);
                self.keep(bytes);
            }
            None => self.keep(bytes),
        }
    }
}
