//! The kinds of seeded damage.

use super::layout::meta_checksum;
use super::workload::{Original, Random};
use rekindle_bolt::format::{meta, page};

/// One change to a db file.
#[derive(Clone, Copy, Debug)]
pub enum Damage {
    Zeroed(Target),
    Noise(Target),
    /// The pages have their content from an earlier copy of the file, as after a lost write.
    Stale(Target),
    /// The top page of the `key` bucket holds another valid page of that bucket, as a lost write to
    /// a reused page leaves it.
    TopIs(Target),
    Truncated,
    /// Both meta pages have a valid checksum, and name a leaf as the freelist.
    FreelistIsLeaf,
    /// The freelist is a valid page, and lists leaves that are in use.
    FreelistHasUsedPages,
}

/// The pages that are damaged.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// Up to 16 pages anywhere after the meta pages.
    Scattered,
    /// Up to 32 consecutive pages.
    Run,
    /// The page after the header of a leaf with a large value.
    Overflow,
    NewestMeta,
    OlderMeta,
    Metas,
    Root,
    /// The top page of the `key` bucket.
    TopBranch,
    InnerBranch,
    /// A leaf without overflow pages.
    Leaf,
    LastLeaf,
}

use Damage::{FreelistHasUsedPages, FreelistIsLeaf, Noise, Stale, TopIs, Truncated, Zeroed};
use Target::{InnerBranch, LastLeaf, Leaf, Metas, NewestMeta, OlderMeta};
use Target::{Overflow, Root, Run, Scattered, TopBranch};

/// Each kind is a list of changes that are applied in order.
pub const KINDS: &[&[Damage]] = &[
    &[Zeroed(Scattered)],
    &[Noise(Scattered)],
    &[Stale(Scattered)],
    &[Zeroed(Run)],
    &[Zeroed(Overflow)],
    &[Noise(Overflow)],
    &[Truncated],
    &[Zeroed(NewestMeta)],
    &[Noise(OlderMeta)],
    &[Zeroed(Metas)],
    &[Zeroed(Root)],
    &[Noise(Metas), Noise(Root)],
    &[Zeroed(TopBranch)],
    &[Noise(InnerBranch)],
    &[Zeroed(LastLeaf)],
    &[FreelistIsLeaf],
    &[FreelistHasUsedPages],
    &[Stale(Root), Stale(TopBranch), Stale(LastLeaf)],
    &[Stale(Run), Noise(Scattered), Zeroed(InnerBranch)],
    &[Zeroed(Metas), Zeroed(Scattered), Truncated],
    &[TopIs(InnerBranch)],
    &[TopIs(Leaf)],
];

/// A damaged copy of the original's db file.
pub fn apply(original: &Original, kind: &[Damage], seed: u64) -> Vec<u8> {
    let (db, random) = (&original.db, &mut Random(seed));
    let offsets = |page: usize| db.offsets(page..page + 1);
    let mut bytes = db.bytes.clone();
    for damage in kind {
        match *damage {
            Zeroed(target) => {
                for page in target.pages(original, random) {
                    bytes[offsets(page)].fill(0);
                }
            }
            Noise(target) => {
                for page in target.pages(original, random) {
                    bytes[offsets(page)].copy_from_slice(&random.bytes(db.meta.page_size));
                }
            }
            Stale(target) => {
                for page in target.pages(original, random) {
                    let at = offsets(page);
                    let copies = original.earlier.iter().filter_map(|copy| copy.get(at.clone()));
                    let older: Vec<_> = copies.filter(|old| **old != bytes[at.clone()]).collect();
                    match older.is_empty() {
                        // The lost write was the first one to this page.
                        true => bytes[at].fill(0),
                        false => bytes[at].copy_from_slice(random.pick(&older)),
                    }
                }
            }
            TopIs(target) => {
                let (top, other) = (db.branches()[0], target.pages(original, random)[0]);
                bytes.copy_within(offsets(other), offsets(top).start);
                bytes[offsets(top)][..8].copy_from_slice(&(top as u64).to_le_bytes());
            }
            Truncated => {
                let used = offsets(db.meta.high_water.0 as usize).start;
                bytes.truncate(random.within(used / 3..used));
            }
            FreelistIsLeaf => {
                set_meta_field(&mut bytes, original, meta::FREELIST, random.pick(&db.leaves()));
            }
            FreelistHasUsedPages => add_freelist(&mut bytes, original, random.pick(&db.leaves())),
        }
    }
    bytes
}

impl Target {
    fn pages(self, original: &Original, random: &mut Random) -> Vec<usize> {
        let db = &original.db;
        let (end, newest) = (db.meta.high_water.0 as usize, db.meta.txid.0 as usize % 2);
        match self {
            Scattered => (0..random.within(4..17)).map(|_| random.within(2..end)).collect(),
            Run => (random.within(2..end)..end).take(random.within(8..33)).collect(),
            Overflow => {
                let leaves = db.records.values().map(|record| &record.leaf);
                let large: Vec<_> = leaves.filter(|leaf| leaf.len() > 2).collect();
                vec![random.pick(&large).start + 1]
            }
            NewestMeta => vec![newest],
            OlderMeta => vec![1 - newest],
            Metas => vec![0, 1],
            Root => vec![db.meta.root.0 as usize],
            TopBranch => vec![db.branches()[0]],
            InnerBranch => vec![random.pick(&db.branches()[1..])],
            Leaf => {
                let leaves = db.records.values().map(|record| &record.leaf);
                let small: Vec<_> = leaves.filter(|leaf| leaf.len() == 1).collect();
                vec![random.pick(&small).start]
            }
            LastLeaf => vec![*db.leaves().last().unwrap()],
        }
    }
}

/// Appends a freelist page that lists `listed`.
fn add_freelist(bytes: &mut Vec<u8>, original: &Original, listed: usize) {
    let id = original.db.meta.high_water.0 as usize;
    let at = original.db.offsets(id..id + 1);
    let flags = page::FLAG_FREELIST.to_le_bytes();
    let (count, overflow) = (1_u16.to_le_bytes(), 0_u32.to_le_bytes());
    bytes.resize(at.start, 0);
    bytes
        .extend([&id.to_le_bytes()[..], &flags, &count, &overflow, &listed.to_le_bytes()].concat());
    bytes.resize(at.end, 0);
    set_meta_field(bytes, original, meta::FREELIST, id);
    set_meta_field(bytes, original, meta::HIGH_WATER, id + 1);
}

/// Sets a field of both meta pages, and updates their checksums.
fn set_meta_field(bytes: &mut [u8], original: &Original, field: usize, value: usize) {
    for slot in 0..2 {
        let body = &mut bytes[slot * original.db.meta.page_size + page::SIZE..][..meta::SIZE];
        body[field..field + 8].copy_from_slice(&(value as u64).to_le_bytes());
        let checksum = meta_checksum(body);
        body[meta::CHECKSUM..].copy_from_slice(&checksum.to_le_bytes());
    }
}
