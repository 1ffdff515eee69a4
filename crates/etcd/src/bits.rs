//! A set of record numbers.

/// A set of small numbers, one bit each.
#[derive(Debug, Default)]
pub(crate) struct Bits {
    words: Vec<u64>,
}

impl Bits {
    /// The set of `numbers`, which must all be below `end`.
    pub(crate) fn of(numbers: impl Iterator<Item = u64>, end: u64) -> Self {
        let mut words = vec![0; usize::try_from(end.div_ceil(64)).unwrap_or_default()];
        for number in numbers {
            if let Some(word) = words.get_mut(word_of(number)) {
                *word |= 1 << (number % 64);
            }
        }
        Self { words }
    }

    pub(crate) fn set(&mut self, number: u64, is_member: bool) {
        let at = word_of(number);
        self.words.resize(self.words.len().max(at.saturating_add(1)), 0);
        if let Some(word) = self.words.get_mut(at) {
            *word = *word & !(1 << (number % 64)) | u64::from(is_member) << (number % 64);
        }
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        let word = self.words.get(word_of(number));
        word.is_some_and(|word| word & (1 << (number % 64)) != 0)
    }
}

fn word_of(number: u64) -> usize {
    usize::try_from(number / 64).unwrap_or(usize::MAX)
}
