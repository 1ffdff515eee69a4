//! The format of a block: a group of records that is compressed, read and verified as a unit.
//!
//! ```text
//! stored block: one zstd frame that contains
//!    varint  number of records
//!    varint  total size of the entries
//!    one entry for each record
//!       varint  revision minus the previous record's revision (absolute for the first record)
//!       varint  2 x sub-revision, + 1 for a tombstone
//!       varint  size of the value
//!    the concatenated values: KeyValue bytes exactly as etcd stores them
//! ```

use super::cursor::{Cursor, EncodeExt};
use super::digest::{DIGEST_LEN, DigestDomain};
use super::error::FormatError;
use super::filter::{self, KeyHash};
use rekindle_etcd::{RecordKey, Revision};
use std::io;
use std::ops::Range;
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::CParameter;

/// Maximum uncompressed size of a block, in bytes. Only a block with a single large record comes
/// close: by default, etcd rejects requests above 1.5 MiB.
pub(crate) const MAX_RAW_BYTES: usize = 256 << 20;

/// Maximum size of a record's entry in a block (three varints), in bytes. This is also an upper
/// bound for the fields before the entries.
const MAX_ENTRY_BYTES: usize = 30;

const ERROR_SUBJECT: &str = "a data block";

/// Block size and zstd settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockSettings {
    /// Maximum uncompressed size of a block, in bytes, unless a single record is larger.
    pub bytes: usize,
    /// The zstd compression level.
    pub level: i32,
    /// Base-2 logarithm of the size of zstd's hash and chain tables; `None` keeps the level's
    /// defaults. If set, the window covers the entire block.
    pub table_log: Option<u32>,
}

impl BlockSettings {
    /// Fast settings, for writes that a caller is waiting for.
    pub const FAST: Self = Self { bytes: 1 << 20, level: 1, table_log: None };
    /// Settings for long-term storage. A busy cluster rewrites the same keys every few seconds, so
    /// larger blocks compress better.
    pub const DENSE: Self = Self { bytes: 8 << 20, level: 3, table_log: Some(20) };

    fn compressor(&self) -> io::Result<Compressor<'static>> {
        let mut zstd = Compressor::new(self.level)?;
        if let Some(tables) = self.table_log {
            zstd.set_parameter(CParameter::WindowLog(self.bytes.ilog2()))?;
            zstd.set_parameter(CParameter::HashLog(tables))?;
            zstd.set_parameter(CParameter::ChainLog(tables))?;
        }
        Ok(zstd)
    }
}

/// The index entry of one block in a pack or segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockEntry {
    /// Key of the block's first record.
    pub first: RecordKey,
    /// Key of the block's last record.
    pub last: RecordKey,
    /// Number of records in the block; at least 1.
    pub records: u64,
    /// Compressed size of the block, in bytes.
    pub stored_bytes: usize,
    /// Uncompressed size of the block, in bytes.
    pub raw_bytes: usize,
    /// BLAKE3 digest of the compressed block.
    pub digest: [u8; DIGEST_LEN],
    /// Bloom filter of the block's etcd keys; see [`filter`].
    pub filter: Vec<u8>,
}

/// Collects records for the next block.
#[derive(Debug, Default)]
pub struct Builder {
    records: Vec<RecordInfo>,
    entries: Vec<u8>,
    values: Vec<u8>,
}

/// Metadata of one record in a block that is being built.
#[derive(Clone, Copy, Debug)]
struct RecordInfo {
    key: RecordKey,
    /// Hash of the record's etcd key.
    key_hash: KeyHash,
    /// Length of the record's value, in bytes.
    len: usize,
}

/// A complete block that has not been compressed yet.
#[derive(Debug)]
pub struct RawBlock {
    first: RecordKey,
    last: RecordKey,
    records: Vec<RecordInfo>,
    entries: Vec<u8>,
    values: Vec<u8>,
}

impl Builder {
    /// Appends a record. `value` is its KeyValue bytes and `name` its etcd key. Records must be
    /// added in ascending order.
    ///
    /// # Errors
    /// [`FormatError::Invalid`] if the record is out of order; [`FormatError::TooLarge`] if the
    /// block would exceed [`MAX_RAW_BYTES`].
    pub fn add(&mut self, key: RecordKey, value: &[u8], name: &[u8]) -> Result<(), FormatError> {
        let before = match self.last() {
            Some(last) if key <= last => {
                return Err(FormatError::Invalid { what: "the revision order of a data block" });
            }
            Some(last) => last.revision.get(),
            None => 0,
        };
        let bytes = self.bytes() + value.len() + MAX_ENTRY_BYTES;
        if bytes > MAX_RAW_BYTES - MAX_ENTRY_BYTES {
            let (got, max) = (bytes as u64, MAX_RAW_BYTES as u64);
            return Err(FormatError::TooLarge { what: ERROR_SUBJECT, got, max });
        }
        self.entries.put_varint(key.revision.get().abs_diff(before));
        self.entries.put_varint(pack_sub_revision(key));
        self.entries.put_varint(value.len() as u64);
        self.values.extend_from_slice(value);
        self.records.push(RecordInfo { key, key_hash: KeyHash::of(name), len: value.len() });
        Ok(())
    }

    /// Key of the most recently added record.
    pub fn last(&self) -> Option<RecordKey> {
        self.records.last().map(|record| record.key)
    }

    /// Whether the block must be closed before a value of `value` bytes is added. An empty block is
    /// never full.
    pub fn is_full_before(&self, value: usize, packing: BlockSettings) -> bool {
        !self.records.is_empty() && self.bytes().saturating_add(value) > packing.bytes
    }

    /// Approximate uncompressed size of the block, in bytes.
    pub fn bytes(&self) -> usize {
        self.entries.len() + self.values.len()
    }

    /// Returns the collected records as a block and resets the builder. Returns `None` if the
    /// builder is empty.
    pub fn take(&mut self) -> Option<RawBlock> {
        // The next block will be about the same size, so preallocate its buffers.
        let next = Self {
            records: Vec::with_capacity(self.records.len()),
            entries: Vec::with_capacity(self.entries.len()),
            values: Vec::with_capacity(self.values.len()),
        };
        let Self { records, entries, values } = std::mem::replace(self, next);
        let (first, last) = (records.first()?.key, records.last()?.key);
        Some(RawBlock { first, last, records, entries, values })
    }
}

impl RawBlock {
    /// Approximate uncompressed size of the block, in bytes.
    pub fn bytes(&self) -> u64 {
        (self.entries.len() + self.values.len()) as u64
    }

    /// Iterates over the records in order, yielding the record key, the hash of the etcd key and
    /// the KeyValue bytes.
    pub fn records(&self) -> impl Iterator<Item = (RecordKey, KeyHash, &[u8])> {
        let mut rest = self.values.as_slice();
        self.records.iter().map(move |record| {
            let (value, after) = rest.split_at_checked(record.len).unwrap_or_default();
            rest = after;
            (record.key, record.key_hash, value)
        })
    }

    /// Compresses the block. Returns the bytes to store and the block's index entry.
    ///
    /// # Errors
    /// [`FormatError::Compression`] if zstd runs out of memory.
    pub fn compress(
        mut self,
        packing: BlockSettings,
    ) -> Result<(Vec<u8>, BlockEntry), FormatError> {
        let mut compressor = BlockCompressor::new(packing)?;
        compressor.load(&self);
        // Free the values before zstd allocates its tables and its output.
        self.values = Vec::new();
        compressor.compress_loaded(&self)
    }
}

/// A block compressor that reuses its zstd context and buffer between blocks.
pub(crate) struct BlockCompressor {
    zstd: Compressor<'static>,
    raw: Vec<u8>,
    /// Number of upcoming blocks that are stored uncompressed unless a sample from their end
    /// compresses.
    blocks_to_sample: u32,
}

/// Data counts as incompressible unless compression saves at least 1/`MIN_SAVING_DIVISOR` of its size. Encrypted
/// Secrets and images are typical examples.
const MIN_SAVING_DIVISOR: usize = 16;
/// After an incompressible block, the next `SAMPLED_BLOCKS` blocks are first tested on a sample of
/// this many bytes. The block after the sampled ones is compressed in full again.
const SAMPLE_BYTES: usize = 32 << 10;
const SAMPLED_BLOCKS: u32 = 16;

impl BlockCompressor {
    /// Creates a compressor with the given settings.
    ///
    /// # Errors
    /// [`FormatError::Compression`] if zstd runs out of memory.
    pub(crate) fn new(packing: BlockSettings) -> Result<Self, FormatError> {
        let zstd =
            packing.compressor().map_err(|_| FormatError::Compression { what: ERROR_SUBJECT })?;
        Ok(Self { zstd, raw: Vec::new(), blocks_to_sample: 0 })
    }

    /// Compresses a block. Returns the bytes to store and the block's index entry.
    pub(crate) fn compress(
        &mut self,
        block: &RawBlock,
    ) -> Result<(Vec<u8>, BlockEntry), FormatError> {
        self.load(block);
        self.compress_loaded(block)
    }

    /// Encodes a block into the buffer.
    fn load(&mut self, block: &RawBlock) {
        let raw = &mut self.raw;
        raw.clear();
        raw.reserve(block.entries.len() + block.values.len() + MAX_ENTRY_BYTES);
        raw.put_varint(block.records.len() as u64);
        raw.put_length_prefixed(&block.entries);
        raw.extend_from_slice(&block.values);
    }

    /// Compresses the buffer, into which `block` was loaded.
    fn compress_loaded(&mut self, block: &RawBlock) -> Result<(Vec<u8>, BlockEntry), FormatError> {
        let stored =
            self.compress_buffer().map_err(|_| FormatError::Compression { what: ERROR_SUBJECT })?;
        let raw = &self.raw;
        let entry = BlockEntry {
            first: block.first,
            last: block.last,
            records: block.records.len() as u64,
            stored_bytes: stored.len(),
            raw_bytes: raw.len(),
            digest: DigestDomain::Block.digest(&[&stored]),
            filter: filter::build(block.records.iter().map(|record| record.key_hash).collect()),
        };
        Ok((stored, entry))
    }

    fn compress_buffer(&mut self) -> io::Result<Vec<u8>> {
        let Self { zstd, raw, blocks_to_sample: in_vain } = self;
        let gains = |raw: usize, stored: usize| stored <= raw - raw / MIN_SAVING_DIVISOR;
        // Sample the end: the entries at the start do not show how well the values compress.
        let sample = raw.len().checked_sub(SAMPLE_BYTES).and_then(|at| raw.get(at..));
        if let Some(sample) = sample.filter(|_| *in_vain > 0)
            && !gains(SAMPLE_BYTES, zstd.compress(sample)?.len())
        {
            *in_vain -= 1;
            return Ok(raw_zstd_frame(raw));
        }
        let stored = zstd.compress(raw)?;
        *in_vain = if gains(raw.len(), stored.len()) { 0 } else { SAMPLED_BLOCKS };
        Ok(stored)
    }
}

/// Wraps `raw` in a zstd frame without compression (RFC 8878, 3.1.1): the content size, then raw
/// blocks of at most 128 KiB.
fn raw_zstd_frame(raw: &[u8]) -> Vec<u8> {
    const MAGIC: u32 = 0xFD2F_B528;
    /// zstd frame header descriptor: an 8-byte content size, and a window as large as the content.
    const DESCRIPTOR: u8 = 0b1110_0000;
    const BLOCK: usize = 128 << 10;
    const HEADS: usize = 16;
    let blocks = raw.len().div_ceil(BLOCK);
    let mut frame = Vec::with_capacity(raw.len() + HEADS + blocks * 3);
    frame.extend_from_slice(&MAGIC.to_le_bytes());
    frame.push(DESCRIPTOR);
    frame.extend_from_slice(&(raw.len() as u64).to_le_bytes());
    for (number, block) in (1..).zip(raw.chunks(BLOCK)) {
        // Block header: the size, two zero bits for the raw block type, and the last-block bit.
        let head = (block.len() as u64) << 3 | u64::from(number == blocks);
        frame.extend_from_slice(head.to_le_bytes().get(..3).unwrap_or_default());
        frame.extend_from_slice(block);
    }
    frame
}

impl BlockEntry {
    /// Verifies the compressed block against the digest in this entry.
    pub(crate) fn check(&self, stored: &[u8]) -> Result<(), FormatError> {
        match DigestDomain::Block.digest(&[stored]) == self.digest {
            true => Ok(()),
            false => Err(FormatError::DigestMismatch { what: ERROR_SUBJECT }),
        }
    }

    /// Whether the block overlaps the inclusive revision range.
    pub(crate) fn overlaps(&self, (first, last): (Revision, Revision)) -> bool {
        self.last.revision >= first && self.first.revision <= last
    }

    /// Whether the block did not compress, and is large enough to show that its data is
    /// incompressible.
    pub(crate) fn is_incompressible(&self) -> bool {
        self.raw_bytes >= BlockSettings::FAST.bytes / 2
            && self.stored_bytes > self.raw_bytes - self.raw_bytes / MIN_SAVING_DIVISOR
    }

    /// Verifies the block's digest and decompresses its records.
    ///
    /// # Errors
    /// Fails if the block is corrupt or does not match this entry.
    pub fn open(&self, stored: &[u8]) -> Result<Records, FormatError> {
        self.check(stored)?;
        self.open_unchecked(stored)
    }

    /// Like [`Self::open`], but skips the digest check. Use it only for a block from a body whose
    /// digest was verified.
    ///
    /// # Errors
    /// Fails if the block is malformed or does not match this entry.
    pub fn open_unchecked(&self, stored: &[u8]) -> Result<Records, FormatError> {
        self.open_with(&mut Decompressor::default(), stored, Vec::with_capacity)
    }

    /// Like [`Self::open_unchecked`], but reuses a decompressor and a buffer across blocks.
    /// `memory` must return a buffer with the requested capacity, for example one from
    /// [`Records::into_buffer`].
    ///
    /// # Errors
    /// Fails if the block is malformed or does not match this entry.
    pub fn open_with(
        &self,
        zstd: &mut Decompressor<'_>,
        stored: &[u8],
        memory: impl FnOnce(usize) -> Vec<u8>,
    ) -> Result<Records, FormatError> {
        if self.raw_bytes > MAX_RAW_BYTES {
            let (got, max) = (self.raw_bytes as u64, MAX_RAW_BYTES as u64);
            return Err(FormatError::TooLarge { what: ERROR_SUBJECT, got, max });
        }
        let mut raw = memory(self.raw_bytes);
        zstd.decompress_to_buffer(stored, &mut raw)
            .map_err(|_| FormatError::Compression { what: ERROR_SUBJECT })?;
        Records::new(self, raw)
    }

    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        for key in [self.first, self.last] {
            put_key(out, key);
        }
        out.put_varint(self.records);
        out.put_varint(self.stored_bytes as u64);
        out.put_varint(self.raw_bytes as u64);
        out.extend_from_slice(&self.digest);
        out.put_length_prefixed(&self.filter);
    }

    pub(crate) fn parse(cursor: &mut Cursor<'_>) -> Result<Self, FormatError> {
        let entry = Self {
            first: key(cursor)?,
            last: key(cursor)?,
            records: cursor.varint()?,
            stored_bytes: cursor.length()?,
            raw_bytes: cursor.length()?,
            digest: cursor.array()?,
            filter: cursor.length_prefixed()?.to_vec(),
        };
        match entry.first <= entry.last && entry.records > 0 {
            true => Ok(entry),
            false => Err(cursor.invalid()),
        }
    }
}

/// A cursor over the records of a decompressed block. All entries are validated on construction.
#[derive(Debug)]
pub struct Records {
    raw: Vec<u8>,
    position: ReadPosition,
}

/// The read position within a decompressed block.
#[derive(Clone, Debug)]
struct ReadPosition {
    /// Byte range of the block's unread record entries.
    entries: Range<usize>,
    /// Byte range of the current record's value. Before the first record, an empty range at the
    /// start of the values.
    value: Range<usize>,
    prev_revision: Revision,
}

impl Records {
    fn new(entry: &BlockEntry, raw: Vec<u8>) -> Result<Self, FormatError> {
        let senseless = FormatError::Invalid { what: ERROR_SUBJECT };
        if raw.len() != entry.raw_bytes {
            return Err(senseless);
        }
        let mut cursor = Cursor::new(&raw, ERROR_SUBJECT);
        let count = cursor.varint()?;
        let entries_len = cursor.length_prefixed()?.len();
        let values = raw.len() - cursor.rest().len();
        let (entries, value) = (values - entries_len..values, values..values);
        let at = ReadPosition { entries, value, prev_revision: Revision::default() };
        let mut place = at.clone();
        let mut span = None;
        let mut seen = 0;
        while let Some(key) = place.step(&raw)? {
            let (first, last) = span.unwrap_or((key, key));
            if seen > 0 && key <= last {
                return Err(senseless);
            }
            span = Some((first, key));
            seen += 1;
        }
        let whole = place.value.end == raw.len();
        if !whole || span != Some((entry.first, entry.last)) || [count, entry.records] != [seen; 2]
        {
            return Err(senseless);
        }
        Ok(Self { raw, position: at })
    }

    /// Moves to the next record and returns its key, or `None` at the end of the block.
    pub fn advance(&mut self) -> Option<RecordKey> {
        // Cannot fail: the constructor has validated every entry.
        self.position.step(&self.raw).ok().flatten()
    }

    /// The KeyValue bytes of the record that [`Self::advance`] last returned.
    pub fn value(&self) -> &[u8] {
        self.position.value(&self.raw)
    }

    /// Calls `look` with the value of each remaining record, without advancing the cursor.
    pub(crate) fn for_each_value(&self, mut look: impl FnMut(&[u8])) {
        let mut place = self.position.clone();
        while let Ok(Some(_)) = place.step(&self.raw) {
            look(place.value(&self.raw));
        }
    }

    /// Returns the block's buffer for reuse.
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.raw
    }
}

impl ReadPosition {
    fn value<'a>(&self, raw: &'a [u8]) -> &'a [u8] {
        raw.get(self.value.clone()).unwrap_or_default()
    }

    fn step(&mut self, raw: &[u8]) -> Result<Option<RecordKey>, FormatError> {
        let mut cursor =
            Cursor::new(raw.get(self.entries.clone()).unwrap_or_default(), ERROR_SUBJECT);
        if cursor.rest().is_empty() {
            return Ok(None);
        }
        let senseless = FormatError::Invalid { what: ERROR_SUBJECT };
        let revision = self.prev_revision.later(cursor.varint()?).ok_or(senseless)?;
        let key = unpack_record_key(revision, cursor.varint()?);
        let len = cursor.length()?;
        self.entries.start = self.entries.end - cursor.rest().len();
        self.prev_revision = revision;
        let end = self.value.end.checked_add(len).filter(|end| *end <= raw.len());
        self.value = self.value.end..end.ok_or(FormatError::Truncated { what: ERROR_SUBJECT })?;
        Ok(Some(key))
    }
}

/// Packs a record's sub-revision and tombstone flag: twice the sub-revision, plus 1 for a
/// tombstone.
pub(crate) fn pack_sub_revision(key: RecordKey) -> u64 {
    key.sub.unsigned_abs() << 1 | u64::from(key.tombstone)
}

/// Builds a record key from a revision and the result of [`pack_sub_revision`].
pub(crate) fn unpack_record_key(revision: Revision, packed: u64) -> RecordKey {
    RecordKey { revision, sub: (packed >> 1).cast_signed(), tombstone: packed & 1 == 1 }
}

pub(crate) fn put_key(out: &mut Vec<u8>, key: RecordKey) {
    out.put_varint(key.revision.get().unsigned_abs());
    out.put_varint(pack_sub_revision(key));
}

pub(crate) fn key(cursor: &mut Cursor<'_>) -> Result<RecordKey, FormatError> {
    let revision = Revision::new(cursor.signed()?).ok_or_else(|| cursor.invalid())?;
    Ok(unpack_record_key(revision, cursor.varint()?))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn record_key(revision: i64, sub: i64, tombstone: bool) -> RecordKey {
        RecordKey { revision: Revision::new(revision).unwrap(), sub, tombstone }
    }

    fn build_block(records: &[(RecordKey, Vec<u8>)]) -> (Vec<u8>, BlockEntry) {
        let mut builder = Builder::default();
        records.iter().for_each(|(key, value)| builder.add(*key, value, value).unwrap());
        builder.take().unwrap().compress(BlockSettings::FAST).unwrap()
    }

    fn read(mut records: Records) -> Vec<(RecordKey, Vec<u8>)> {
        let mut all = Vec::new();
        while let Some(key) = records.advance() {
            all.push((key, records.value().to_vec()));
        }
        all
    }

    proptest! {
        #[test]
        fn block_round_trips(
            records in proptest::collection::btree_map(
                (0_i64..i64::MAX, 0_i64..i64::MAX, any::<bool>()),
                proptest::collection::vec(any::<u8>(), 0..100),
                1..50,
            )
        ) {
            let records: Vec<_> =
                records.into_iter().map(|((r, s, t), value)| (record_key(r, s, t), value)).collect();
            let (stored, entry) = build_block(&records);
            prop_assert_eq!(read(entry.open(&stored).unwrap()), records);
        }
    }

    /// Incompressible blocks are stored raw, and a compressible block that follows them is still
    /// compressed.
    #[test]
    fn compression_resumes_after_incompressible_blocks() {
        let mut press = BlockCompressor::new(BlockSettings::FAST).unwrap();
        let mut revision = 0;
        let mut store = |value: &dyn Fn(u64) -> Vec<u8>| {
            let mut builder = Builder::default();
            let records: Vec<_> = (0..1000)
                .map(|_| {
                    revision += 1;
                    (record_key(revision, 0, false), value(revision.unsigned_abs()))
                })
                .collect();
            records.iter().for_each(|(key, value)| builder.add(*key, value, value).unwrap());
            let (stored, entry) = press.compress(&builder.take().unwrap()).unwrap();
            assert_eq!(read(entry.open(&stored).unwrap()), records);
            (stored.len(), entry.raw_bytes)
        };
        let noise = |seed: u64| {
            let mut digest = vec![0; 1000];
            blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut digest);
            digest
        };
        for _ in 0..3 {
            let (tried, _) = store(&noise);
            (1..SAMPLED_BLOCKS).for_each(|_| {
                let (stored, raw) = store(&noise);
                assert!(tried < raw && (raw..raw + 100).contains(&stored), "{stored} of {raw}");
            });
            let (stored, raw) = store(&|seed| vec![seed as u8; 1000]);
            assert!(stored < raw / 10, "{stored} of {raw}");
        }
    }

    #[test]
    fn rejects_out_of_order_records() {
        let mut builder = Builder::default();
        builder.add(record_key(5, 1, false), b"", b"").unwrap();
        for key in [record_key(5, 1, false), record_key(5, 0, true), record_key(4, 9, false)] {
            let error = builder.add(key, b"", b"").unwrap_err();
            assert_eq!(error, FormatError::Invalid { what: "the revision order of a data block" });
        }
        builder.add(record_key(5, 1, true), b"", b"").unwrap();
    }

    #[test]
    fn rejects_block_that_mismatches_its_index() {
        let records =
            [(record_key(3, 0, false), b"one".to_vec()), (record_key(4, 0, true), b"two".to_vec())];
        let (stored, entry) = build_block(&records);
        let check = |entry: BlockEntry| entry.open(&stored).unwrap_err();
        let senseless = FormatError::Invalid { what: ERROR_SUBJECT };
        let other = record_key(9, 9, false);
        assert_eq!(
            check(BlockEntry { first: record_key(2, 0, false), ..entry.clone() }),
            senseless
        );
        assert_eq!(check(BlockEntry { last: other, ..entry.clone() }), senseless);
        assert_eq!(check(BlockEntry { records: 3, ..entry.clone() }), senseless);
        assert_eq!(
            check(BlockEntry { raw_bytes: entry.raw_bytes + 1, ..entry.clone() }),
            senseless
        );
        let compression = FormatError::Compression { what: ERROR_SUBJECT };
        assert_eq!(
            check(BlockEntry { raw_bytes: entry.raw_bytes - 1, ..entry.clone() }),
            compression
        );
        let (got, max) = (MAX_RAW_BYTES as u64 + 1, MAX_RAW_BYTES as u64);
        let large = FormatError::TooLarge { what: ERROR_SUBJECT, got, max };
        assert_eq!(check(BlockEntry { raw_bytes: MAX_RAW_BYTES + 1, ..entry.clone() }), large);
        let digest = FormatError::DigestMismatch { what: ERROR_SUBJECT };
        assert_eq!(check(BlockEntry { digest: [0; DIGEST_LEN], ..entry.clone() }), digest);
        assert_eq!(entry.open(&stored[1..]).unwrap_err(), digest);
        assert_eq!(entry.open_unchecked(&stored[1..]).unwrap_err(), compression);
    }
}
