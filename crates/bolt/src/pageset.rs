//! A bitmap of page IDs.

use crate::format::PageId;

/// A set of page IDs, with one bit for each page of the file. It never grows.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageSet {
    words: Vec<u64>,
    count: u64,
}

impl PageSet {
    /// An empty set for page ids below `pages`.
    pub(crate) fn for_pages(pages: u64) -> Self {
        let words = usize::try_from(pages.div_ceil(64)).unwrap_or(usize::MAX);
        Self { words: vec![0; words], count: 0 }
    }

    /// Adds a page. Returns `false` if the page was already in the set, or is out of range.
    pub(crate) fn insert(&mut self, page: PageId) -> bool {
        let bit = 1 << (page.0 % 64);
        let word = usize::try_from(page.0 / 64).ok().and_then(|at| self.words.get_mut(at));
        match word {
            Some(word) if *word & bit == 0 => {
                *word |= bit;
                self.count += 1;
                true
            }
            _ => false,
        }
    }

    pub(crate) fn contains(&self, page: PageId) -> bool {
        let word = usize::try_from(page.0 / 64).ok().and_then(|at| self.words.get(at));
        word.is_some_and(|word| word & (1 << (page.0 % 64)) != 0)
    }

    /// Number of pages in the set.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }
}
