//! Selects keys by prefix or by name.

use std::collections::BTreeSet;

/// A selection of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyFilter {
    /// All keys that start with one of these prefixes.
    Prefixes(Vec<Vec<u8>>),
    /// Exactly these keys.
    Keys(BTreeSet<Vec<u8>>),
}

impl KeyFilter {
    /// Selects all keys that start with `prefix`. An empty prefix selects every key.
    pub fn prefix(prefix: &[u8]) -> Self {
        Self::Prefixes(vec![prefix.to_vec()])
    }

    /// Selects a single key.
    pub fn single(key: &[u8]) -> Self {
        Self::Keys(BTreeSet::from([key.to_vec()]))
    }

    /// Whether `key` is selected.
    pub fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::Prefixes(prefixes) => prefixes.iter().any(|prefix| key.starts_with(prefix)),
            Self::Keys(keys) => keys.contains(key),
        }
    }
}
