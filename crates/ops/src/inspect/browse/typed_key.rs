//! Key arguments, which are literal bytes or have the escapes that `keys` prints.

use super::halt::{Halt, ignore_early_stop};
use super::open::BrowseSource;
use crate::runtime::error::Failure;
use rekindle_browse::{KeyFilter, printable, unescape_key};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// A key or prefix as it was typed. If both of its readings exist, the literal one is meant.
pub(crate) struct TypedKey<'a> {
    literal: &'a [u8],
    /// The other reading, if the argument has escapes.
    unescaped: Option<Vec<u8>>,
}

impl<'a> TypedKey<'a> {
    /// Reads an argument, which need not be UTF-8.
    pub fn new(argument: &'a OsStr) -> Self {
        let literal = argument.as_bytes();
        Self { literal, unescaped: unescape_key(literal) }
    }

    /// The keys that may be meant, in order of precedence.
    pub(crate) fn readings(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(self.literal).chain(self.unescaped.as_deref())
    }

    /// Whether `key` starts with one of the readings.
    pub(crate) fn is_prefix_of(&self, key: &[u8]) -> bool {
        self.readings().any(|prefix| key.starts_with(prefix))
    }

    /// The start that all readings have in common.
    pub(crate) fn common_prefix(&self) -> &'a [u8] {
        let Some(unescaped) = &self.unescaped else { return self.literal };
        let length = self.literal.iter().zip(unescaped).take_while(|(a, b)| a == b).count();
        &self.literal[..length]
    }

    /// The argument on one line, as `keys` prints it.
    pub(crate) fn printable(&self) -> String {
        printable(self.unescaped.as_deref().unwrap_or(self.literal))
    }

    /// The argument for a suggested command.
    pub fn argument(&self) -> String {
        std::str::from_utf8(self.literal).map_or_else(|_| self.printable(), str::to_owned)
    }

    /// The reading that is meant in `sources`. `filter` is [`KeyFilter::single`] for a key, and
    /// [`KeyFilter::prefix`] for a prefix. Only an argument with escapes needs a search.
    pub fn resolve(
        self,
        sources: &[&BrowseSource],
        filter: fn(&[u8]) -> KeyFilter,
    ) -> Result<Vec<u8>, Failure> {
        let Some(unescaped) = self.unescaped else { return Ok(self.literal.to_vec()) };
        let filter = filter(self.literal);
        let mut exists = false;
        for source in sources {
            ignore_early_stop(source.for_each(&filter, &mut |_, kv| {
                exists |= filter.matches(kv.key);
                if exists { Err(Halt::Stopped) } else { Ok(()) }
            }))?;
        }
        Ok(if exists { self.literal.to_vec() } else { unescaped })
    }
}
