//! A pool of reusable buffers. Fresh memory is faulted in page by page, which takes about as long
//! as reading data into it.

use parking_lot::Mutex;
use std::sync::Arc;

/// The maximum number of idle buffers in the pool.
const MAX_IDLE_BUFFERS: usize = 2;
/// Capacities are rounded up to a multiple of this many bytes, so that a buffer also fits a
/// slightly larger request.
const CAPACITY_STEP: usize = 256 << 10;
/// The maximum capacity of a pooled buffer, in bytes. Larger buffers are needed too rarely to keep.
const MAX_BUFFER_BYTES: usize = 32 << 20;

/// A shared pool of idle buffers.
#[derive(Clone, Debug, Default)]
pub(crate) struct BufferPool(Arc<Mutex<Vec<Vec<u8>>>>);

impl BufferPool {
    /// Returns an empty buffer with a capacity of at least `bytes`.
    pub(crate) fn take(&self, bytes: usize) -> Vec<u8> {
        if bytes < CAPACITY_STEP {
            return Vec::with_capacity(bytes);
        }
        let mut kept = self.0.lock();
        let fitting = kept.iter().position(|buffer| buffer.capacity() >= bytes);
        if let Some(fitting) = fitting {
            return kept.swap_remove(fitting);
        }
        // Evict a buffer that is too small, because it would not fit the next request either.
        drop(kept.pop());
        drop(kept);
        Vec::with_capacity(bytes.next_multiple_of(CAPACITY_STEP))
    }

    /// Returns a buffer to the pool.
    pub(crate) fn recycle(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        let mut kept = self.0.lock();
        if kept.len() < MAX_IDLE_BUFFERS
            && (CAPACITY_STEP..=MAX_BUFFER_BYTES).contains(&buffer.capacity())
        {
            kept.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reuses_recycled_buffers() {
        let spare = BufferPool::default();
        let mut buffer = spare.take(CAPACITY_STEP + 1);
        buffer.extend_from_slice(b"before");
        let place = buffer.as_ptr();
        spare.recycle(buffer);
        let buffer = spare.take(CAPACITY_STEP + 2);
        assert!(buffer.is_empty() && buffer.as_ptr() == place);
        // Small buffers are not pooled, and the pool's size is limited.
        spare.recycle(vec![0; 10]);
        assert_eq!(spare.0.lock().len(), 0);
        (0..9).for_each(|_| spare.recycle(Vec::with_capacity(CAPACITY_STEP)));
        assert_eq!(spare.0.lock().len(), MAX_IDLE_BUFFERS);
        assert!(spare.take(4 * CAPACITY_STEP).capacity() >= 4 * CAPACITY_STEP);
        assert_eq!(spare.0.lock().len(), MAX_IDLE_BUFFERS - 1);
    }
}
