//! Reads the records and the page layout of an intact database.

use rekindle_bolt::salvage::{BucketRoot, Page, Pages};
use rekindle_bolt::{Bucket, Db, Meta, PageId, Scan, format};
use rekindle_etcd::{Backend, Facts, HashKv, HashRequest, KeyValue, RecordKey, schema};
use std::collections::BTreeMap;
use std::ops::Range;

/// The pairs of each bucket, by its name.
pub type Buckets = BTreeMap<Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>>;

/// Reads all buckets of an intact database.
pub fn read_buckets(bytes: &[u8]) -> Buckets {
    let db = Db::open(bytes).unwrap();
    let pairs = |bucket: &Bucket| {
        let (mut scan, mut pairs) = (Scan::new(&db, bucket), Vec::new());
        while let Some(leaf) = scan.next_leaf().unwrap() {
            pairs.extend(leaf.pairs().map(|pair| (pair.key.to_vec(), pair.value.to_vec())));
        }
        pairs
    };
    let read = |(name, _): (Vec<u8>, _)| {
        let bucket = db.bucket(&db.root(), &name).unwrap().unwrap();
        (name, pairs(&bucket))
    };
    pairs(&db.root()).into_iter().map(read).collect()
}

/// A key version or a tombstone.
pub struct Record {
    pub message: Vec<u8>,
    /// The page numbers of the record's leaf, with its overflow.
    pub leaf: Range<usize>,
}

/// An intact db file or snapshot.
pub struct Database {
    pub bytes: Vec<u8>,
    pub meta: Meta,
    pub facts: Facts,
    pub hash: HashKv,
    pub records: BTreeMap<RecordKey, Record>,
    /// The last record of each key, which may be a tombstone.
    pub last: BTreeMap<Vec<u8>, RecordKey>,
}

impl Database {
    pub fn new(bytes: Vec<u8>) -> Self {
        let backend = Backend::open(&bytes).unwrap();
        let (meta, facts) = (*backend.db().meta(), backend.facts().unwrap());
        let hash = backend.hash_kv(&HashRequest::default()).unwrap();
        let (mut records, mut last) = (BTreeMap::new(), BTreeMap::new());
        let bucket = backend.bucket(schema::KEY).unwrap().unwrap();
        let mut scan = Scan::new(backend.db(), &bucket);
        while let Some(leaf) = scan.next_leaf().unwrap() {
            let first = leaf.page().0 as usize;
            let overflow = bytes[first * meta.page_size + format::page::OVERFLOW..].first_chunk();
            let end = first + 1 + u32::from_le_bytes(*overflow.unwrap()) as usize;
            for pair in leaf.pairs() {
                let at = RecordKey::parse(pair.key).unwrap();
                records.insert(at, Record { message: pair.value.to_vec(), leaf: first..end });
                last.insert(KeyValue::parse(pair.value).unwrap().key.to_vec(), at);
            }
        }
        drop(scan);
        Self { bytes, meta, facts, hash, records, last }
    }

    /// The compact revision, or 0.
    pub fn compact_revision(&self) -> i64 {
        self.hash.compact_revision.unwrap_or_default().get()
    }

    /// The current value of a key.
    pub fn value(&self, key: &[u8]) -> Option<&[u8]> {
        let at = self.last.get(key).filter(|at| !at.tombstone && !key.is_empty())?;
        Some(KeyValue::parse(&self.records[at].message).unwrap().value)
    }

    /// The first page of each leaf of the `key` bucket, in key order.
    pub fn leaves(&self) -> Vec<usize> {
        let mut leaves: Vec<_> = self.records.values().map(|record| record.leaf.start).collect();
        leaves.dedup();
        leaves
    }

    /// The branch pages of the `key` bucket, starting with the top one.
    pub fn branches(&self) -> Vec<usize> {
        let bucket = Backend::open(&self.bytes).unwrap().bucket(schema::KEY).unwrap().unwrap();
        let Some(BucketRoot::Page(top)) = bucket.locate() else { return Vec::new() };
        let pages = Pages::open(&self.bytes).unwrap();
        let (mut pending, mut branches, mut buffer) = (vec![top], Vec::new(), Vec::new());
        while let Some(id) = pending.pop() {
            if let Some(Page::Branch(branch)) = pages.read(id, &mut buffer).unwrap() {
                branches.push(id.0 as usize);
                pending.extend(branch.children().map(|(_, child)| child));
            }
        }
        branches
    }

    /// The leaves, in use or freed, that have a pair for which `matches(key, value)` is true.
    pub fn leaves_with(&self, matches: impl Fn(&[u8], &[u8]) -> bool) -> Vec<usize> {
        let mut found = Vec::new();
        let visit = |id: PageId, page: Page<'_>| {
            let Page::Leaf { leaf, .. } = page else { return };
            if leaf.pairs().any(|pair| matches(pair.key, pair.value)) {
                found.push(id.0 as usize);
            }
        };
        Pages::open(&self.bytes).unwrap().scan(visit).unwrap();
        found
    }

    /// The leaves, in use or freed, that have a record of one of these revisions.
    pub fn leaves_of(&self, revisions: Range<i64>) -> Vec<usize> {
        self.leaves_with(|key, _| {
            RecordKey::parse(key).is_ok_and(|at| revisions.contains(&at.revision.get()))
        })
    }

    /// The byte offsets of a range of pages.
    pub fn offsets(&self, pages: Range<usize>) -> Range<usize> {
        pages.start * self.meta.page_size..pages.end * self.meta.page_size
    }

    /// A copy of the file with these pages zeroed.
    pub fn without(&self, pages: impl IntoIterator<Item = usize>) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        for page in pages {
            bytes[self.offsets(page..page + 1)].fill(0);
        }
        bytes
    }
}
