//! The format of a run: blocks of records in revision order, followed by their index. A pack
//! contains one run, and so does a segment.
//!
//! ```text
//! run
//!    the concatenated blocks
//!    index
//!       varint  number of blocks
//!       for each block
//!          varint  revision of the first record
//!          varint  2 x its sub-revision, + 1 for a tombstone
//!          the same two fields for the last record
//!          varint  number of records
//!          varint  compressed size
//!          varint  uncompressed size
//!          32      BLAKE3 of the compressed block
//!          varint  size of the Bloom filter
//!          Bloom filter
//!    8   size of the index
//!    32  BLAKE3 of the index
//! ```

use super::block::{self, BlockEntry};
use super::cursor::{Cursor, EncodeExt};
use super::digest::{DIGEST_LEN, DigestDomain};
use super::error::FormatError;
use super::header::ObjectFacts;
use rekindle_etcd::{RecordKey, Revision};
use std::ops::Range;

const ERROR_SUBJECT: &str = "the block index";

/// Assembles a run (the blocks and index of a pack or segment) from compressed blocks.
#[derive(Debug, Default)]
pub struct Builder {
    content: Vec<u8>,
    index: Vec<BlockEntry>,
}

impl Builder {
    /// Creates a builder that reuses an existing buffer, such as the content of the previous run.
    pub(crate) fn with_buffer(mut content: Vec<u8>) -> Self {
        content.clear();
        Self { content, index: Vec::new() }
    }

    /// Appends a block. Its records must sort after those of all earlier blocks.
    pub fn add(&mut self, stored: &[u8], entry: BlockEntry) {
        self.content.extend_from_slice(stored);
        self.index.push(entry);
    }

    /// Removes the blocks added so far, but keeps their index entries. The run consists of these
    /// bytes, followed by the result of [`Self::finish`].
    pub(crate) fn take_blocks(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.content)
    }

    /// Total size of the blocks that the builder holds, in bytes.
    pub fn bytes(&self) -> usize {
        self.content.len()
    }

    /// The index entries of the blocks added so far.
    pub fn entries(&self) -> &[BlockEntry] {
        &self.index
    }

    /// Appends the index. Returns the encoded blocks with their index, and the digest of the index.
    pub fn finish(self) -> (Vec<u8>, [u8; DIGEST_LEN]) {
        let Self { mut content, index } = self;
        let blocks = content.len();
        content.put_varint(index.len() as u64);
        index.iter().for_each(|entry| entry.encode_into(&mut content));
        let bytes = (content.len() - blocks) as u64;
        let digest = DigestDomain::Index.digest(&[content.get(blocks..).unwrap_or_default()]);
        content.extend_from_slice(&bytes.to_le_bytes());
        content.extend_from_slice(&digest);
        (content, digest)
    }
}

/// The parsed block index of a pack or segment, verified against its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunIndex {
    blocks: Vec<(Range<usize>, BlockEntry)>,
    index_digest: [u8; DIGEST_LEN],
}

impl RunIndex {
    /// Parses the index from a run's content, and checks it against the object's header.
    ///
    /// # Errors
    /// Fails if the index is corrupt or contradicts the header.
    pub fn parse(content: &[u8], facts: &ObjectFacts) -> Result<Self, FormatError> {
        Self::parse_index(content)?.validate(facts)
    }

    /// Returns this index if its record count and revision range match the header.
    fn validate(self, facts: &ObjectFacts) -> Result<Self, FormatError> {
        let span = self.span().map(|(first, last)| (first.revision, last.revision));
        let own = Some((facts.first, facts.last)).filter(|(first, last)| first <= last);
        match self.records() == facts.records && span == own {
            true => Ok(self),
            false => Err(FormatError::Invalid { what: ERROR_SUBJECT }),
        }
    }

    /// Parses the index from a run's content, without comparing it with a header.
    ///
    /// # Errors
    /// Fails if the index is corrupt or does not match the length of the content.
    pub fn parse_index(content: &[u8]) -> Result<Self, FormatError> {
        let run = Self::parse_trailer(content)?;
        let blocks = usize::try_from(run.stored_bytes()).ok();
        let whole = blocks.and_then(|blocks| blocks.checked_add(trailer_len(content)?));
        match whole == Some(content.len()) {
            true => Ok(run),
            false => Err(FormatError::Invalid { what: ERROR_SUBJECT }),
        }
    }

    /// Parses the index from the end of a run, and checks it against the object's header. `end`
    /// must contain at least the last [`trailer_len`] bytes.
    ///
    /// # Errors
    /// Fails if the index is truncated or corrupt, or contradicts the header.
    pub(crate) fn parse_from_end(end: &[u8], facts: &ObjectFacts) -> Result<Self, FormatError> {
        Self::parse_trailer(end)?.validate(facts)
    }

    fn parse_trailer(end: &[u8]) -> Result<Self, FormatError> {
        let senseless = FormatError::Invalid { what: ERROR_SUBJECT };
        let ends = FormatError::Truncated { what: ERROR_SUBJECT };
        let start = trailer_len(end).and_then(|bytes| end.len().checked_sub(bytes));
        let index = start.and_then(|start| end.get(start..)).ok_or(ends.clone())?;
        let (index, index_digest) = index.split_last_chunk::<DIGEST_LEN>().ok_or(ends.clone())?;
        let (index, _) = index.split_last_chunk::<8>().ok_or(ends)?;
        if DigestDomain::Index.digest(&[index]) != *index_digest {
            return Err(FormatError::DigestMismatch { what: ERROR_SUBJECT });
        }
        let mut cursor = Cursor::new(index, ERROR_SUBJECT);
        let mut blocks: Vec<(Range<usize>, BlockEntry)> = Vec::new();
        let mut at = 0_usize;
        for _ in 0..cursor.varint()? {
            let entry = BlockEntry::parse(&mut cursor)?;
            if blocks.last().is_some_and(|(_, before)| before.last >= entry.first) {
                return Err(senseless);
            }
            let end = at.checked_add(entry.stored_bytes).ok_or_else(|| senseless.clone())?;
            blocks.push((at..end, entry));
            at = end;
        }
        cursor.expect_end()?;
        let run = Self { blocks, index_digest: *index_digest };
        let sum = run.blocks.iter().try_fold(0_u64, |sum, (_, e)| sum.checked_add(e.records));
        sum.map(|_| run).ok_or(senseless)
    }

    /// Total compressed size of the blocks of the pack or segment, in bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.blocks.last().map_or(0, |(range, _)| range.end as u64)
    }

    /// BLAKE3 digest of the index. A base backup stores this digest to verify its packs.
    pub(crate) fn index_digest(&self) -> &[u8; DIGEST_LEN] {
        &self.index_digest
    }

    /// Number of records in the pack or segment.
    pub fn records(&self) -> u64 {
        self.blocks.iter().map(|(_, entry)| entry.records).sum()
    }

    /// Keys of the first and the last record, or `None` if the pack or segment is empty.
    pub fn span(&self) -> Option<(RecordKey, RecordKey)> {
        let (_, first) = self.blocks.first()?;
        let (_, last) = self.blocks.last()?;
        Some((first.first, last.last))
    }

    /// Iterates over the blocks in order, yielding each block's byte range in the content and its
    /// index entry.
    pub fn blocks(&self) -> impl ExactSizeIterator<Item = (Range<usize>, &BlockEntry)> {
        self.blocks.iter().map(|(range, entry)| (range.clone(), entry))
    }

    /// Selects the blocks that overlap the inclusive revision range. Returns their byte range in
    /// the content, and an index of only those blocks.
    pub(crate) fn select_blocks(&self, revisions: (Revision, Revision)) -> (Range<usize>, Self) {
        let blocks = || self.blocks().filter(|(_, entry)| entry.overlaps(revisions));
        let place = blocks().map(|(range, _)| range).reduce(|all, next| all.start..next.end);
        let Range { start, end } = place.unwrap_or_default();
        let moved = blocks().map(|(it, entry)| (it.start - start..it.end - start, entry.clone()));
        (start..end, Self { blocks: moved.collect(), index_digest: self.index_digest })
    }

    /// Splits a revision range into subranges. Each subrange except the last covers at least
    /// `bytes` of compressed blocks.
    pub(crate) fn split(
        &self,
        (first, last): (Revision, Revision),
        bytes: usize,
    ) -> Vec<(Revision, Revision)> {
        let (mut ranges, mut from, mut stored) = (Vec::new(), first, 0_usize);
        for (_, entry) in self.blocks().filter(|(_, entry)| entry.overlaps((first, last))) {
            stored = stored.saturating_add(entry.stored_bytes);
            let end = entry.last.revision;
            if let Some(next) =
                end.later(1).filter(|_| stored >= bytes && (from..last).contains(&end))
            {
                ranges.push((from, end));
                (from, stored) = (next, 0);
            }
        }
        ranges.push((from, last));
        ranges
    }

    /// Returns the compressed block at `range` in the run's content.
    ///
    /// # Errors
    /// [`FormatError::Truncated`] if the range is outside the content.
    pub(crate) fn stored_block<'a>(
        content: &'a [u8],
        range: &Range<usize>,
    ) -> Result<&'a [u8], FormatError> {
        content.get(range.clone()).ok_or(FormatError::Truncated { what: "a data block" })
    }

    /// Decompresses one block of a pack or segment. The caller must have verified the digest of
    /// `content`.
    ///
    /// # Errors
    /// Fails if the block is malformed or does not match its index entry.
    pub fn open_block(
        content: &[u8],
        range: &Range<usize>,
        entry: &BlockEntry,
    ) -> Result<block::Records, FormatError> {
        entry.open_unchecked(Self::stored_block(content, range)?)
    }
}

/// Length in bytes of the index and trailer that follow the blocks of a pack or segment, read from
/// the end of its content. Returns `None` if `end` is too short or the length is invalid.
pub(crate) fn trailer_len(end: &[u8]) -> Option<usize> {
    let (rest, _) = end.split_last_chunk::<DIGEST_LEN>()?;
    let (_, length) = rest.split_last_chunk::<8>()?;
    usize::try_from(u64::from_le_bytes(*length)).ok()?.checked_add(8 + DIGEST_LEN)
}

#[cfg(test)]
mod tests {
    use super::super::block::BlockSettings;
    use super::super::block::tests::record_key;
    use super::super::header::tests::sample_facts;
    use super::super::header::{ObjectFacts, ObjectKind};
    use super::*;
    use rekindle_etcd::Revision;

    /// Builds a run with two records in each block.
    fn sample_run(blocks: i64) -> (Vec<u8>, ObjectFacts) {
        let mut run = Builder::default();
        for n in 0..blocks {
            let mut block = block::Builder::default();
            block.add(record_key(10 + n, 0, false), &[n as u8; 100], b"a").unwrap();
            block.add(record_key(10 + n, 1, false), &[n as u8; 200], b"b").unwrap();
            let (stored, entry) = block.take().unwrap().compress(BlockSettings::FAST).unwrap();
            run.add(&stored, entry);
        }
        let revision = |number| Revision::new(number).unwrap();
        let (first, last) = (revision(10), revision(9 + blocks));
        let records = blocks as u64 * 2;
        (run.finish().0, ObjectFacts { first, last, records, ..sample_facts(ObjectKind::Pack) })
    }

    #[test]
    fn run_round_trips() {
        let (content, facts) = sample_run(5);
        let run = RunIndex::parse(&content, &facts).unwrap();
        assert_eq!(run.span(), Some((record_key(10, 0, false), record_key(14, 1, false))));
        let mut keys = Vec::new();
        for (range, entry) in run.blocks() {
            let mut records = RunIndex::open_block(&content, &range, entry).unwrap();
            while let Some(key) = records.advance() {
                keys.push(key);
            }
        }
        let want = (10..15).flat_map(|n| [record_key(n, 0, false), record_key(n, 1, false)]);
        assert_eq!(keys, want.collect::<Vec<_>>());
    }

    #[test]
    fn rejects_run_that_mismatches_its_header() {
        let (content, facts) = sample_run(2);
        let senseless = Err(FormatError::Invalid { what: ERROR_SUBJECT });
        let later = facts.last.later(1).unwrap();
        assert_eq!(
            RunIndex::parse(&content, &ObjectFacts { records: 3, ..facts.clone() }),
            senseless
        );
        assert_eq!(
            RunIndex::parse(&content, &ObjectFacts { last: later, ..facts.clone() }),
            senseless
        );
        assert_eq!(
            RunIndex::parse(&content, &ObjectFacts { first: later, ..facts.clone() }),
            senseless
        );
        let extra = [&[0], &content[..]].concat();
        assert_eq!(RunIndex::parse(&extra, &facts), senseless, "a byte before the blocks");
    }

    #[test]
    fn rejects_truncated_run() {
        let (content, facts) = sample_run(3);
        for length in 0..content.len() {
            assert!(RunIndex::parse(&content[..length], &facts).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn rejects_reordered_blocks() {
        let block = |n| {
            let mut block = block::Builder::default();
            block.add(record_key(n, 0, false), b"value", b"a").unwrap();
            block.take().unwrap().compress(BlockSettings::FAST).unwrap()
        };
        let mut run = Builder::default();
        for n in [8, 7] {
            let (stored, entry) = block(n);
            run.add(&stored, entry);
        }
        let facts = ObjectFacts { records: 2, ..sample_facts(ObjectKind::Pack) };
        let senseless = Err(FormatError::Invalid { what: ERROR_SUBJECT });
        assert_eq!(RunIndex::parse(&run.finish().0, &facts), senseless);
    }
}
