//! Fuzzes the bbolt reader with files whose meta page checksums are valid.
//!
//! If the content is not corrupt, scans, lookups and the checker must return the same pairs. These
//! pairs must also survive a round trip through the bulk writer.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_bolt::{
    Bucket, BulkError, BulkWriter, Db, Error, Layout, Pair, ReadAt, Scan, Visit, check, format,
};
use std::convert::Infallible;

/// Each bucket's name and pairs, in the order in which they were visited.
type Content = Vec<(Vec<u8>, Vec<OwnedPair>)>;
/// A key, its value, and whether the value is a bucket.
type OwnedPair = (Vec<u8>, Vec<u8>, bool);

fuzz_target!(|bytes: &[u8]| {
    let mut file = bytes.to_vec();
    fix_meta_checksums(&mut file);
    let Ok(db) = Db::open(&file) else { return };
    let mut checked = Collect::default();
    let report = check(&db, &mut checked).expect("in-memory reads cannot fail");
    assert_eq!(report.is_sound(), report.findings.is_empty());
    let (scanned, damaged) = scan_buckets(&db);
    if report.content_damage > 0 {
        return;
    }
    assert!(!damaged && scanned == checked.0);
    look_up(&db, &scanned);
    let plain = without_nested_buckets(scanned);
    match write(&plain) {
        Ok(file) => {
            let db = Db::open(&file).expect("the written file must open");
            let mut reread = Collect::default();
            let report = check(&db, &mut reread).expect("in-memory reads cannot fail");
            assert_eq!((report.findings, report.usage.free_bytes()), (Vec::new(), 0));
            assert!(reread.0 == plain);
        }
        // bbolt rejects this key size when writing, but accepts it when reading.
        Err(BulkError::KeySize { .. }) => {}
        Err(error) => panic!("{error}"),
    }
});

/// Corrects the checksums of both meta pages. Otherwise only one input in 2^64 would pass them.
fn fix_meta_checksums(file: &mut [u8]) {
    let page_size = file.get(page_size_at()..).and_then(<[u8]>::first_chunk);
    let page_size = page_size.map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize);
    for page in [0, page_size] {
        let meta = file.get_mut(page..).and_then(|page| page.get_mut(format::page::SIZE..));
        let Some(meta) = meta.and_then(<[u8]>::first_chunk_mut::<{ format::meta::SIZE }>) else {
            continue;
        };
        let (body, sum) = meta.split_at_mut(format::meta::CHECKSUM);
        sum.copy_from_slice(&fnv1a(body).to_le_bytes());
    }
}

fn page_size_at() -> usize {
    format::page::SIZE + format::meta::PAGE_SIZE
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[derive(Default)]
struct Collect(Content);

impl Visit for Collect {
    type Stop = Infallible;

    fn bucket(&mut self, name: &[u8]) -> Result<(), Infallible> {
        self.0.push((name.to_vec(), Vec::new()));
        Ok(())
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), Infallible> {
        self.0.last_mut().expect("a bucket is visited before its pairs").1.push(owned_pair(pair));
        Ok(())
    }
}

fn owned_pair(pair: Pair<'_>) -> OwnedPair {
    (pair.key.to_vec(), pair.value.to_vec(), pair.is_bucket)
}

/// Scans all top-level buckets. Returns their content, and whether any scan found corruption.
fn scan_buckets<S: ReadAt>(db: &Db<S>) -> (Content, bool) {
    let (mut content, mut damaged) = (Content::new(), false);
    let root = db.root();
    let mut scan = Scan::new(db, &root);
    loop {
        match scan.next_leaf() {
            Ok(Some(leaf)) => {
                for pair in leaf.pairs() {
                    let Some(bucket) = Bucket::of(&pair, &leaf) else { continue };
                    let (pairs, damage) = scan_pairs(db, &bucket);
                    content.push((pair.key.to_vec(), pairs));
                    damaged |= damage;
                }
            }
            Ok(None) => return (content, damaged),
            Err(Error::Damaged(_)) => damaged = true,
            Err(error) => panic!("{error}"),
        }
    }
}

fn scan_pairs<S: ReadAt>(db: &Db<S>, bucket: &Bucket) -> (Vec<OwnedPair>, bool) {
    let (mut pairs, mut damaged) = (Vec::new(), false);
    let mut scan = Scan::new(db, bucket);
    loop {
        match scan.next_leaf() {
            Ok(Some(leaf)) => pairs.extend(leaf.pairs().map(owned_pair)),
            Ok(None) => return (pairs, damaged),
            Err(Error::Damaged(_)) => damaged = true,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Checks that lookups find the scanned keys, and find no adjacent key that the scan did not
/// return.
fn look_up<S: ReadAt>(db: &Db<S>, content: &Content) {
    for (name, pairs) in content {
        let bucket = db
            .bucket(&db.root(), name)
            .expect("the content is valid")
            .expect("a scanned bucket must exist");
        let last = pairs.last().map(|(key, ..)| key.clone());
        assert_eq!(db.last_key(&bucket), Ok(last));
        for (key, value, _) in pairs.iter().step_by(1 + pairs.len() / 8) {
            assert_eq!(db.get(&bucket, key).as_ref(), Ok(&Some(value.clone())));
            let successor = [key.as_slice(), &[0]].concat();
            let expected = pairs.iter().find(|(key, ..)| *key == successor);
            assert_eq!(
                db.get(&bucket, &successor),
                Ok(expected.map(|(_, value, _)| value.clone()))
            );
        }
    }
}

/// Removes nested buckets, which the bulk writer does not support.
fn without_nested_buckets(mut content: Content) -> Content {
    content.iter_mut().for_each(|(_, pairs)| pairs.retain(|(.., is_bucket)| !is_bucket));
    content
}

fn write(content: &Content) -> Result<Vec<u8>, BulkError> {
    let layout = Layout::new(1024, 4096).expect("the layout is valid");
    let mut writer = BulkWriter::new(Vec::new(), layout)?;
    for (name, pairs) in content {
        let mut bucket = writer.bucket(name)?;
        for (key, value, _) in pairs {
            bucket.put(key, value)?;
        }
        writer = bucket.finish()?;
    }
    let finished = writer.finish()?;
    let mut file = finished.out;
    file[..finished.metas.len()].copy_from_slice(&finished.metas);
    Ok(file)
}
