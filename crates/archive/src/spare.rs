//! Memory that has done its work, for whoever needs as much next. What the system gives anew it gives page by page, and
//! that takes about as long as reading something into it.

use std::sync::{Arc, Mutex, PoisonError};

/// Buffers that are kept; more than these wait for nobody.
const KEPT: usize = 2;
/// Buffers have whole steps, so that one that was a little smaller fits the next time.
const STEP: usize = 256 << 10;
/// Larger ones are needed too seldom to be worth their memory.
const KEPT_MAX: usize = 32 << 20;

/// Buffers that wait to be used again.
#[derive(Clone, Debug, Default)]
pub(crate) struct Spare(Arc<Mutex<Vec<Vec<u8>>>>);

impl Spare {
    /// An empty buffer that has room for so many bytes.
    pub(crate) fn take(&self, bytes: usize) -> Vec<u8> {
        if bytes < STEP {
            return Vec::with_capacity(bytes);
        }
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let fitting = kept.iter().position(|buffer| buffer.capacity() >= bytes);
        if let Some(fitting) = fitting {
            return kept.swap_remove(fitting);
        }
        // One that is too small makes way: it would be too small for the next one, too.
        drop(kept.pop());
        drop(kept);
        Vec::with_capacity(bytes.next_multiple_of(STEP))
    }

    /// Takes one back.
    pub(crate) fn give(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.len() < KEPT && (STEP..=KEPT_MAX).contains(&buffer.capacity()) {
            kept.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_given_back_is_taken_again() {
        let spare = Spare::default();
        let mut buffer = spare.take(STEP + 1);
        buffer.extend_from_slice(b"before");
        let place = buffer.as_ptr();
        spare.give(buffer);
        let buffer = spare.take(STEP + 2);
        assert!(buffer.is_empty() && buffer.as_ptr() == place);
        // Small ones are not kept, and of many only some.
        spare.give(vec![0; 10]);
        assert_eq!(spare.0.lock().unwrap().len(), 0);
        (0..9).for_each(|_| spare.give(Vec::with_capacity(STEP)));
        assert_eq!(spare.0.lock().unwrap().len(), KEPT);
        assert!(spare.take(4 * STEP).capacity() >= 4 * STEP);
        assert_eq!(spare.0.lock().unwrap().len(), KEPT - 1);
    }
}
