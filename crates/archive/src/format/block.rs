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

use super::cursor::{Cursor, Put};
use super::digest::{DIGEST, Domain};
use super::fault::FormatFault;
use super::filter::{self, KeyHash};
use rekindle_etcd::{RecordKey, Revision};
use std::io;
use std::ops::Range;
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::CParameter;

/// Maximum uncompressed size of a block, in bytes. Only a block with a single large record comes
/// close: by default, etcd rejects requests above 1.5 MiB.
pub const RAW_MAX: usize = 256 << 20;

/// Maximum size of an entry (three varints), in bytes. This is also an upper bound for the fields
/// before the entries.
const ENTRY_MAX: usize = 30;

const WHAT: &str = "a data block";

/// Block size and zstd settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packing {
    /// Maximum uncompressed size of a block, in bytes, unless a single record is larger.
    pub bytes: usize,
    /// The zstd compression level.
    pub level: i32,
    /// Base-2 logarithm of the size of zstd's hash and chain tables; `None` keeps the level's
    /// defaults. If set, the window covers the entire block.
    pub tables: Option<u32>,
}

impl Packing {
    /// Fast settings, for writes that a caller is waiting for.
    pub const QUICK: Self = Self { bytes: 1 << 20, level: 1, tables: None };
    /// Settings for long-term storage. A busy cluster rewrites the same keys every few seconds, so
    /// larger blocks compress better.
    pub const DENSE: Self = Self { bytes: 8 << 20, level: 3, tables: Some(20) };

    fn compressor(&self) -> io::Result<Compressor<'static>> {
        let mut zstd = Compressor::new(self.level)?;
        if let Some(tables) = self.tables {
            zstd.set_parameter(CParameter::WindowLog(self.bytes.ilog2()))?;
            zstd.set_parameter(CParameter::HashLog(tables))?;
            zstd.set_parameter(CParameter::ChainLog(tables))?;
        }
        Ok(zstd)
    }
}

/// The index entry of one block in a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Key of the block's first record.
    pub first: RecordKey,
    /// Key of the block's last record.
    pub last: RecordKey,
    /// Number of records in the block; at least 1.
    pub records: u64,
    /// Compressed size of the block, in bytes.
    pub stored: usize,
    /// Uncompressed size of the block, in bytes.
    pub raw: usize,
    /// BLAKE3 digest of the compressed block.
    pub digest: [u8; DIGEST],
    /// Bloom filter of the block's etcd keys; see [`filter`].
    pub filter: Vec<u8>,
}

/// Collects records for the next block.
#[derive(Debug, Default)]
pub struct Builder {
    records: Vec<Listed>,
    entries: Vec<u8>,
    values: Vec<u8>,
}

/// Metadata of one record in a block that is being built.
#[derive(Clone, Copy, Debug)]
struct Listed {
    key: RecordKey,
    /// Hash of the record's etcd key.
    name: KeyHash,
    /// Length of the record's value, in bytes.
    len: usize,
}

/// A complete block that has not been compressed yet.
#[derive(Debug)]
pub struct Filled {
    first: RecordKey,
    last: RecordKey,
    records: Vec<Listed>,
    entries: Vec<u8>,
    values: Vec<u8>,
}

impl Builder {
    /// Appends a record. `value` is its KeyValue bytes and `name` its etcd key. Records must be
    /// added in ascending order.
    ///
    /// # Errors
    /// [`FormatFault::Senseless`] if the record is out of order; [`FormatFault::TooLarge`] if the
    /// block would exceed [`RAW_MAX`].
    pub fn add(&mut self, key: RecordKey, value: &[u8], name: &[u8]) -> Result<(), FormatFault> {
        let before = match self.last() {
            Some(last) if key <= last => {
                return Err(FormatFault::Senseless { what: "the revision order of a data block" });
            }
            Some(last) => last.revision.get(),
            None => 0,
        };
        let bytes = self.bytes() + value.len() + ENTRY_MAX;
        if bytes > RAW_MAX - ENTRY_MAX {
            let (got, max) = (bytes as u64, RAW_MAX as u64);
            return Err(FormatFault::TooLarge { what: WHAT, got, max });
        }
        self.entries.put_varint(key.revision.get().abs_diff(before));
        self.entries.put_varint(packed_sub(key));
        self.entries.put_varint(value.len() as u64);
        self.values.extend_from_slice(value);
        self.records.push(Listed { key, name: KeyHash::of(name), len: value.len() });
        Ok(())
    }

    /// Key of the most recently added record.
    #[must_use]
    pub fn last(&self) -> Option<RecordKey> {
        self.records.last().map(|record| record.key)
    }

    /// Whether the block must be closed before a value of `value` bytes is added. An empty block is
    /// never full.
    #[must_use]
    pub fn is_full_before(&self, value: usize, packing: Packing) -> bool {
        !self.records.is_empty() && self.bytes().saturating_add(value) > packing.bytes
    }

    /// Approximate uncompressed size of the block, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.entries.len() + self.values.len()
    }

    /// Returns the collected records as a block and resets the builder. Returns `None` if the
    /// builder is empty.
    pub fn take(&mut self) -> Option<Filled> {
        // The next block will be about the same size, so preallocate its buffers.
        let next = Self {
            records: Vec::with_capacity(self.records.len()),
            entries: Vec::with_capacity(self.entries.len()),
            values: Vec::with_capacity(self.values.len()),
        };
        let Self { records, entries, values } = std::mem::replace(self, next);
        let (first, last) = (records.first()?.key, records.last()?.key);
        Some(Filled { first, last, records, entries, values })
    }
}

impl Filled {
    /// Approximate uncompressed size of the block, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        (self.entries.len() + self.values.len()) as u64
    }

    /// Iterates over the records in order, yielding the record key, the hash of the etcd key and
    /// the KeyValue bytes.
    pub fn records(&self) -> impl Iterator<Item = (RecordKey, KeyHash, &[u8])> {
        let mut rest = self.values.as_slice();
        self.records.iter().map(move |record| {
            let (value, behind) = rest.split_at_checked(record.len).unwrap_or_default();
            rest = behind;
            (record.key, record.name, value)
        })
    }

    /// Compresses the block. Returns the bytes to store and the block's index entry.
    ///
    /// # Errors
    /// [`FormatFault::Compression`] if zstd runs out of memory.
    pub fn compress(self, packing: Packing) -> Result<(Vec<u8>, Entry), FormatFault> {
        Press::new(packing)?.compress(&self)
    }
}

/// A block compressor that reuses its zstd context and buffer between blocks.
pub struct Press {
    zstd: Compressor<'static>,
    raw: Vec<u8>,
    /// Number of upcoming blocks that are stored uncompressed unless a sample from their end
    /// compresses.
    in_vain: u32,
}

/// Data counts as incompressible unless compression saves at least 1/`WORTH` of its size. Encrypted
/// Secrets and images are typical examples.
const WORTH: usize = 16;
/// After an incompressible block, the next `TRIED_AGAIN` blocks are first tested on a sample of
/// this many bytes. The block after those is compressed in full again.
const SAMPLE: usize = 32 << 10;
const TRIED_AGAIN: u32 = 16;

impl Press {
    /// Creates a compressor with the given settings.
    ///
    /// # Errors
    /// [`FormatFault::Compression`] if zstd runs out of memory.
    pub fn new(packing: Packing) -> Result<Self, FormatFault> {
        let zstd = packing.compressor().map_err(|_| FormatFault::Compression { what: WHAT })?;
        Ok(Self { zstd, raw: Vec::new(), in_vain: 0 })
    }

    /// Compresses a block. Returns the bytes to store and the block's index entry.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn compress(&mut self, block: &Filled) -> Result<(Vec<u8>, Entry), FormatFault> {
        let raw = &mut self.raw;
        raw.clear();
        raw.reserve(block.entries.len() + block.values.len() + ENTRY_MAX);
        raw.put_varint(block.records.len() as u64);
        raw.put_sized(&block.entries);
        raw.extend_from_slice(&block.values);
        let stored = self.pack().map_err(|_| FormatFault::Compression { what: WHAT })?;
        let raw = &self.raw;
        let entry = Entry {
            first: block.first,
            last: block.last,
            records: block.records.len() as u64,
            stored: stored.len(),
            raw: raw.len(),
            digest: Domain::Block.digest(&[&stored]),
            filter: filter::build(block.records.iter().map(|record| record.name).collect()),
        };
        Ok((stored, entry))
    }

    fn pack(&mut self) -> io::Result<Vec<u8>> {
        let Self { zstd, raw, in_vain } = self;
        let gains = |raw: usize, stored: usize| stored <= raw - raw / WORTH;
        // Sample the end: the entries at the start do not show how well the values compress.
        let sample = raw.len().checked_sub(SAMPLE).and_then(|at| raw.get(at..));
        if let Some(sample) = sample.filter(|_| *in_vain > 0)
            && !gains(SAMPLE, zstd.compress(sample)?.len())
        {
            *in_vain -= 1;
            return Ok(uncompressed(raw));
        }
        let stored = zstd.compress(raw)?;
        *in_vain = if gains(raw.len(), stored.len()) { 0 } else { TRIED_AGAIN };
        Ok(stored)
    }
}

/// Wraps `raw` in a zstd frame without compression (RFC 8878, 3.1.1): the content size, then raw
/// blocks of at most 128 KiB.
fn uncompressed(raw: &[u8]) -> Vec<u8> {
    const MAGIC: u32 = 0xFD2F_B528;
    /// Frame header descriptor: an 8-byte content size, and a window as large as the content.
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

impl Entry {
    /// Verifies the compressed block against the digest in this entry.
    pub(crate) fn check(&self, stored: &[u8]) -> Result<(), FormatFault> {
        match Domain::Block.digest(&[stored]) == self.digest {
            true => Ok(()),
            false => Err(FormatFault::Digest { what: WHAT }),
        }
    }

    /// Whether the block overlaps the inclusive revision range.
    pub(crate) fn overlaps(&self, (first, last): (Revision, Revision)) -> bool {
        self.last.revision >= first && self.first.revision <= last
    }

    /// Whether the block did not compress, and is large enough for that result to be meaningful.
    pub(crate) fn is_incompressible(&self) -> bool {
        self.raw >= Packing::QUICK.bytes / 2 && self.stored > self.raw - self.raw / WORTH
    }

    /// Verifies the block's digest and decompresses its records.
    ///
    /// # Errors
    /// Fails if the block is corrupt or does not match this entry.
    pub fn open(&self, stored: &[u8]) -> Result<Records, FormatFault> {
        self.check(stored)?;
        self.open_unchecked(stored)
    }

    /// Like [`Self::open`], but skips the digest check. Use it only for a block from a body whose
    /// digest was verified.
    ///
    /// # Errors
    /// Fails if the block is malformed or does not match this entry.
    pub fn open_unchecked(&self, stored: &[u8]) -> Result<Records, FormatFault> {
        self.open_with(&mut Decompressor::default(), stored, Vec::with_capacity)
    }

    /// Like [`Self::open_unchecked`], but reuses a decompressor and a buffer across blocks.
    /// `memory` must return a buffer with the requested capacity, for example one from
    /// [`Records::into_memory`].
    ///
    /// # Errors
    /// Fails if the block is malformed or does not match this entry.
    pub fn open_with(
        &self,
        zstd: &mut Decompressor<'_>,
        stored: &[u8],
        memory: impl FnOnce(usize) -> Vec<u8>,
    ) -> Result<Records, FormatFault> {
        if self.raw > RAW_MAX {
            let (got, max) = (self.raw as u64, RAW_MAX as u64);
            return Err(FormatFault::TooLarge { what: WHAT, got, max });
        }
        let mut raw = memory(self.raw);
        zstd.decompress_to_buffer(stored, &mut raw)
            .map_err(|_| FormatFault::Compression { what: WHAT })?;
        Records::new(self, raw)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for key in [self.first, self.last] {
            put_key(out, key);
        }
        out.put_varint(self.records);
        out.put_varint(self.stored as u64);
        out.put_varint(self.raw as u64);
        out.extend_from_slice(&self.digest);
        out.put_sized(&self.filter);
    }

    pub(crate) fn parse(cursor: &mut Cursor<'_>) -> Result<Self, FormatFault> {
        let entry = Self {
            first: key(cursor)?,
            last: key(cursor)?,
            records: cursor.varint()?,
            stored: cursor.length()?,
            raw: cursor.length()?,
            digest: cursor.array()?,
            filter: cursor.sized()?.to_vec(),
        };
        match entry.first <= entry.last && entry.records > 0 {
            true => Ok(entry),
            false => Err(cursor.senseless()),
        }
    }
}

/// A cursor over the records of a decompressed block. All entries are validated on construction.
#[derive(Debug)]
pub struct Records {
    raw: Vec<u8>,
    at: Place,
}

/// The read position within a decompressed block.
#[derive(Clone, Debug)]
struct Place {
    /// Byte range of the unread entries.
    entries: Range<usize>,
    /// Byte range of the current record's value. Before the first record, an empty range at the
    /// start of the values.
    value: Range<usize>,
    before: Revision,
}

impl Records {
    fn new(entry: &Entry, raw: Vec<u8>) -> Result<Self, FormatFault> {
        let senseless = FormatFault::Senseless { what: WHAT };
        if raw.len() != entry.raw {
            return Err(senseless);
        }
        let mut cursor = Cursor::new(&raw, WHAT);
        let count = cursor.varint()?;
        let entries_len = cursor.sized()?.len();
        let values = raw.len() - cursor.rest().len();
        let (entries, value) = (values - entries_len..values, values..values);
        let at = Place { entries, value, before: Revision::default() };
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
        Ok(Self { raw, at })
    }

    /// Moves to the next record and returns its key, or `None` at the end of the block.
    pub fn advance(&mut self) -> Option<RecordKey> {
        // Cannot fail: the constructor has validated every entry.
        self.at.step(&self.raw).ok().flatten()
    }

    /// The KeyValue bytes of the record that [`Self::advance`] last returned.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.at.value(&self.raw)
    }

    /// Calls `look` with the value of each remaining record, without advancing the cursor.
    pub fn for_each_value(&self, mut look: impl FnMut(&[u8])) {
        let mut place = self.at.clone();
        while let Ok(Some(_)) = place.step(&self.raw) {
            look(place.value(&self.raw));
        }
    }

    /// Returns the block's buffer for reuse.
    #[must_use]
    pub fn into_memory(self) -> Vec<u8> {
        self.raw
    }
}

impl Place {
    fn value<'a>(&self, raw: &'a [u8]) -> &'a [u8] {
        raw.get(self.value.clone()).unwrap_or_default()
    }

    fn step(&mut self, raw: &[u8]) -> Result<Option<RecordKey>, FormatFault> {
        let mut cursor = Cursor::new(raw.get(self.entries.clone()).unwrap_or_default(), WHAT);
        if cursor.rest().is_empty() {
            return Ok(None);
        }
        let senseless = FormatFault::Senseless { what: WHAT };
        let revision = self.before.later(cursor.varint()?).ok_or(senseless)?;
        let key = key_of(revision, cursor.varint()?);
        let len = cursor.length()?;
        self.entries.start = self.entries.end - cursor.rest().len();
        self.before = revision;
        let end = self.value.end.checked_add(len).filter(|end| *end <= raw.len());
        self.value = self.value.end..end.ok_or(FormatFault::Ends { what: WHAT })?;
        Ok(Some(key))
    }
}

/// Packs a record's sub-revision and tombstone flag: twice the sub-revision, plus 1 for a
/// tombstone.
pub(crate) fn packed_sub(key: RecordKey) -> u64 {
    key.sub.unsigned_abs() << 1 | u64::from(key.tombstone)
}

/// Builds a record key from a revision and the result of [`packed_sub`].
pub(crate) fn key_of(revision: Revision, packed: u64) -> RecordKey {
    RecordKey { revision, sub: (packed >> 1).cast_signed(), tombstone: packed & 1 == 1 }
}

pub(crate) fn put_key(out: &mut Vec<u8>, key: RecordKey) {
    out.put_varint(key.revision.get().unsigned_abs());
    out.put_varint(packed_sub(key));
}

pub(crate) fn key(cursor: &mut Cursor<'_>) -> Result<RecordKey, FormatFault> {
    let revision = Revision::new(cursor.signed()?).ok_or_else(|| cursor.senseless())?;
    Ok(key_of(revision, cursor.varint()?))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn a_key(revision: i64, sub: i64, tombstone: bool) -> RecordKey {
        RecordKey { revision: Revision::new(revision).unwrap(), sub, tombstone }
    }

    fn a_block(records: &[(RecordKey, Vec<u8>)]) -> (Vec<u8>, Entry) {
        let mut builder = Builder::default();
        records.iter().for_each(|(key, value)| builder.add(*key, value, value).unwrap());
        builder.take().unwrap().compress(Packing::QUICK).unwrap()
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
        fn what_is_written_is_read(
            records in proptest::collection::btree_map(
                (0_i64..i64::MAX, 0_i64..i64::MAX, any::<bool>()),
                proptest::collection::vec(any::<u8>(), 0..100),
                1..50,
            )
        ) {
            let records: Vec<_> =
                records.into_iter().map(|((r, s, t), value)| (a_key(r, s, t), value)).collect();
            let (stored, entry) = a_block(&records);
            prop_assert_eq!(read(entry.open(&stored).unwrap()), records);
        }
    }

    /// Incompressible blocks are stored raw, and a compressible block that follows them is still
    /// compressed.
    #[test]
    fn what_compresses_is_compressed_whatever_came_before() {
        let mut press = Press::new(Packing::QUICK).unwrap();
        let mut revision = 0;
        let mut store = |value: &dyn Fn(u64) -> Vec<u8>| {
            let mut builder = Builder::default();
            let records: Vec<_> = (0..1000)
                .map(|_| {
                    revision += 1;
                    (a_key(revision, 0, false), value(revision.unsigned_abs()))
                })
                .collect();
            records.iter().for_each(|(key, value)| builder.add(*key, value, value).unwrap());
            let (stored, entry) = press.compress(&builder.take().unwrap()).unwrap();
            assert_eq!(read(entry.open(&stored).unwrap()), records);
            (stored.len(), entry.raw)
        };
        let noise = |seed: u64| {
            let mut digest = vec![0; 1000];
            blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut digest);
            digest
        };
        for _ in 0..3 {
            let (tried, _) = store(&noise);
            (1..TRIED_AGAIN).for_each(|_| {
                let (stored, raw) = store(&noise);
                assert!(tried < raw && (raw..raw + 100).contains(&stored), "{stored} of {raw}");
            });
            let (stored, raw) = store(&|seed| vec![seed as u8; 1000]);
            assert!(stored < raw / 10, "{stored} of {raw}");
        }
    }

    #[test]
    fn records_come_in_order_or_not_at_all() {
        let mut builder = Builder::default();
        builder.add(a_key(5, 1, false), b"", b"").unwrap();
        for key in [a_key(5, 1, false), a_key(5, 0, true), a_key(4, 9, false)] {
            let fault = builder.add(key, b"", b"").unwrap_err();
            assert_eq!(
                fault,
                FormatFault::Senseless { what: "the revision order of a data block" }
            );
        }
        builder.add(a_key(5, 1, true), b"", b"").unwrap();
    }

    #[test]
    fn a_block_that_its_index_does_not_know_is_refused() {
        let records = [(a_key(3, 0, false), b"one".to_vec()), (a_key(4, 0, true), b"two".to_vec())];
        let (stored, entry) = a_block(&records);
        let check = |entry: Entry| entry.open(&stored).unwrap_err();
        let senseless = FormatFault::Senseless { what: WHAT };
        let other = a_key(9, 9, false);
        assert_eq!(check(Entry { first: a_key(2, 0, false), ..entry.clone() }), senseless);
        assert_eq!(check(Entry { last: other, ..entry.clone() }), senseless);
        assert_eq!(check(Entry { records: 3, ..entry.clone() }), senseless);
        assert_eq!(check(Entry { raw: entry.raw + 1, ..entry.clone() }), senseless);
        let compression = FormatFault::Compression { what: WHAT };
        assert_eq!(check(Entry { raw: entry.raw - 1, ..entry.clone() }), compression);
        let (got, max) = (RAW_MAX as u64 + 1, RAW_MAX as u64);
        let large = FormatFault::TooLarge { what: WHAT, got, max };
        assert_eq!(check(Entry { raw: RAW_MAX + 1, ..entry.clone() }), large);
        let digest = FormatFault::Digest { what: WHAT };
        assert_eq!(check(Entry { digest: [0; DIGEST], ..entry.clone() }), digest);
        assert_eq!(entry.open(&stored[1..]).unwrap_err(), digest);
        assert_eq!(entry.open_unchecked(&stored[1..]).unwrap_err(), compression);
    }
}
