//! Writes a database's transactions into pages, so that the same transactions always give the same
//! page numbers, in use and freed.
//!
//! etcd's own layout differs from run to run: it takes free pages from a hash map, and releases its
//! read transactions in the background. This writer follows the rules of bbolt that matter to a
//! salvage: copy on write, two alternating meta pages, and freed pages that keep their content until
//! a later transaction reuses them.

use super::database::Buckets;
use rekindle_bolt::format::{meta, page};
use rekindle_etcd::schema;
use std::collections::BTreeSet;
use std::ops::Range;

const PAGE_SIZE: usize = 4096;
/// The size of a leaf element and of a branch element.
const ELEMENT_SIZE: usize = 16;
/// etcd fills the pages of the `key` bucket to 90%.
const SPLIT_SIZE: usize = PAGE_SIZE * 9 / 10;

/// A key with its value or, in a branch, with the number of its child page.
type Entry = (Vec<u8>, Vec<u8>);

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Leaf,
    Branch,
    /// A leaf whose values are buckets.
    Root,
}

struct Node {
    pages: Range<usize>,
    entries: Vec<Entry>,
}

/// A db file, and the state of its writer.
#[derive(Default)]
pub struct Layout {
    bytes: Vec<u8>,
    /// The nodes of the `key` bucket, level by level, starting with the leaves.
    levels: Vec<Vec<Node>>,
    root: Range<usize>,
    committed: Buckets,
    txid: usize,
    free: BTreeSet<usize>,
    /// Freed pages that cannot be reused yet.
    pending: Vec<usize>,
    /// Whether freed pages stay unused, as they do while a read transaction is open.
    pub keeps_freed_pages: bool,
}

impl Layout {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Writes a transaction that changes the content to `buckets`, unless nothing has changed.
    pub fn commit(&mut self, buckets: Buckets) {
        if buckets == self.committed {
            return;
        }
        let is_first = self.bytes.is_empty();
        self.bytes.resize(self.bytes.len().max(2 * PAGE_SIZE), 0);
        if !self.keeps_freed_pages {
            self.free.extend(self.pending.drain(..));
        }
        let mut root = Vec::new();
        for (name, pairs) in &buckets {
            let value = if name == schema::KEY && !pairs.is_empty() {
                [self.write_tree(pairs.clone()), vec![0; 8]].concat()
            } else {
                [vec![0; 16], encode(Kind::Leaf, pairs)].concat()
            };
            root.push((name.clone(), value));
        }
        self.pending.extend(self.root.clone());
        self.root = self.write_node(Kind::Root, root).pages;
        self.write_meta();
        if is_first {
            self.write_meta();
        }
        self.committed = buckets;
    }

    /// Updates the `key` bucket, and returns the encoded number of its top page.
    fn write_tree(&mut self, mut entries: Vec<Entry>) -> Vec<u8> {
        let mut old = std::mem::take(&mut self.levels).into_iter();
        while self.levels.is_empty() || entries.len() > 1 {
            let kind = if self.levels.is_empty() { Kind::Leaf } else { Kind::Branch };
            let level = self.write_level(kind, old.next().unwrap_or_default(), &entries);
            let id = |node: &Node| (node.pages.start as u64).to_le_bytes().to_vec();
            entries = level.iter().map(|node| (node.entries[0].0.clone(), id(node))).collect();
            self.levels.push(level);
        }
        self.pending.extend(old.flatten().flat_map(|node| node.pages));
        entries.remove(0).1
    }

    /// Keeps the nodes whose entries are unchanged, and writes the other entries to new nodes.
    fn write_level(&mut self, kind: Kind, old: Vec<Node>, mut entries: &[Entry]) -> Vec<Node> {
        let (mut level, mut changed) = (Vec::new(), Vec::new());
        let mut old = old.into_iter().peekable();
        while let Some(node) = old.next() {
            let before = |next: &Node| entries.partition_point(|(key, _)| *key < next.entries[0].0);
            let own;
            (own, entries) = entries.split_at(old.peek().map_or(entries.len(), before));
            if own == node.entries {
                level.extend(self.write_split(kind, &std::mem::take(&mut changed)));
                level.push(node);
            } else {
                changed.extend_from_slice(own);
                self.pending.extend(node.pages);
            }
        }
        changed.extend_from_slice(entries);
        level.extend(self.write_split(kind, &changed));
        level
    }

    /// As in bbolt, a split leaves at least two entries on each side.
    fn write_split(&mut self, kind: Kind, mut entries: &[Entry]) -> Vec<Node> {
        let mut nodes = Vec::new();
        while !entries.is_empty() {
            let is_full = |count: &usize| encoded_size(kind, &entries[..=*count]) > SPLIT_SIZE;
            let count = (2..entries.len().saturating_sub(1)).find(is_full);
            let own;
            (own, entries) = entries.split_at(count.unwrap_or(entries.len()));
            nodes.push(self.write_node(kind, own.to_vec()));
        }
        nodes
    }

    /// Writes a node to the first free pages that it fits into, or to the end of the file.
    fn write_node(&mut self, kind: Kind, entries: Vec<Entry>) -> Node {
        let mut encoded = encode(kind, &entries);
        let count = encoded.len().div_ceil(PAGE_SIZE);
        let fits = |first: &usize| (*first..first + count).all(|id| self.free.contains(&id));
        let first = self.free.iter().copied().find(fits).unwrap_or(self.bytes.len() / PAGE_SIZE);
        let pages = first..first + count;
        self.free.retain(|id| !pages.contains(id));
        encoded[..page::FLAGS].copy_from_slice(&(first as u64).to_le_bytes());
        encoded[page::OVERFLOW..page::SIZE].copy_from_slice(&(count as u32 - 1).to_le_bytes());
        encoded.resize(count * PAGE_SIZE, 0);
        self.bytes.resize(self.bytes.len().max(pages.end * PAGE_SIZE), 0);
        self.bytes[first * PAGE_SIZE..pages.end * PAGE_SIZE].copy_from_slice(&encoded);
        Node { pages, entries }
    }

    fn write_meta(&mut self) {
        self.txid += 1;
        let (slot, high_water) = (self.txid % 2, self.bytes.len() / PAGE_SIZE);
        let mut encoded = [slot as u64, page::FLAG_META.into()].map(u64::to_le_bytes).concat();
        let format = [meta::MAGIC_VALUE, meta::VERSION_VALUE, PAGE_SIZE as u32, 0];
        encoded.extend(format.map(u32::to_le_bytes).concat());
        let state = [self.root.start as u64, 0, meta::NO_FREELIST, high_water as u64];
        encoded.extend(state.map(u64::to_le_bytes).concat());
        encoded.extend((self.txid as u64).to_le_bytes());
        encoded.extend(meta_checksum(&encoded[page::SIZE..]).to_le_bytes());
        self.bytes[slot * PAGE_SIZE..][..encoded.len()].copy_from_slice(&encoded);
    }
}

/// The checksum of a meta structure (FNV-1a).
pub fn meta_checksum(body: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    body[..meta::CHECKSUM].iter().fold(0xcbf2_9ce4_8422_2325, step)
}

fn encoded_size(kind: Kind, entries: &[Entry]) -> usize {
    let data =
        |(key, value): &Entry| key.len() + if kind == Kind::Branch { 0 } else { value.len() };
    page::SIZE + entries.iter().map(|entry| ELEMENT_SIZE + data(entry)).sum::<usize>()
}

/// A page with the number 0, without padding.
fn encode(kind: Kind, entries: &[Entry]) -> Vec<u8> {
    let flags = if kind == Kind::Branch { page::FLAG_BRANCH } else { page::FLAG_LEAF };
    let mut head = [0, 0, 0, 0, flags, entries.len() as u16, 0, 0].map(u16::to_le_bytes).concat();
    let mut data = Vec::<u8>::new();
    for (index, (key, value)) in entries.iter().enumerate() {
        let position = (entries.len() - index) * ELEMENT_SIZE + data.len();
        let field = |number: usize| (number as u32).to_le_bytes();
        data.extend(key);
        if kind == Kind::Branch {
            head.extend([position, key.len()].map(field).concat());
            head.extend(value);
        } else {
            let is_bucket = usize::from(kind == Kind::Root);
            head.extend([is_bucket, position, key.len(), value.len()].map(field).concat());
            data.extend(value);
        }
    }
    [head, data].concat()
}
