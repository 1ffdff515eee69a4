//! Finds the roots of a file, and orders them by age.
//!
//! A root is the tree of bbolt's root bucket, whose pairs are etcd's buckets. It is one leaf, or a
//! branch if the inline buckets exceed a page. The roots of earlier transactions stay in the file
//! until their pages are reused. A page does not name its transaction, so the age of a root is
//! taken from the counters in its `meta` and `auth` buckets.

use super::content::{self, Content, KeyRange, NAMES};
use super::input::SalvageError;
use crate::backend::Compaction;
use crate::ids::RaftIndex;
use crate::revision::{RecordKey, Revision};
use crate::schema::{self, auth, meta};
use rekindle_bolt::format::KEY_SIZE_MAX;
use rekindle_bolt::salvage::{BucketRoot, Page, Pages};
use rekindle_bolt::{Bucket, PageId, ReadAt};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of roots that are kept.
const ROOTS_MAX: usize = 16;
/// Maximum number of pages that are read of a root, and of the buckets that give its age.
const ROOT_PAGES_MAX: usize = 32;
/// A restore sets the consistent index to the number of members, which is at most this.
const RESTORED_INDEX_MAX: RaftIndex = RaftIndex(15);

/// The scanned pages that may be roots, or leaves of buckets other than `key`.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    roots: Vec<PageId>,
    leaves: BTreeMap<&'static [u8], Vec<PageId>>,
}

impl Candidates {
    pub(super) fn add(&mut self, id: PageId, page: &Page<'_>) {
        let is_root = match page {
            Page::Branch(branch) => branch.children().any(|(key, _)| NAMES.contains(&key)),
            Page::Leaf { leaf, .. } => {
                if let Some(name) = leaf.get(0).as_ref().and_then(content::recognise) {
                    self.leaves.entry(name).or_default().push(id);
                }
                leaf.pairs().any(|pair| pair.is_bucket && NAMES.contains(&pair.key))
            }
        };
        if is_root {
            self.roots.push(id);
        }
    }
}

/// The buckets of one transaction.
#[derive(Clone, Debug)]
pub(super) struct Root {
    pub page: PageId,
    /// The `key` bucket, unless it is lost.
    pub key: Option<Bucket>,
    /// If the newest root has lost its `meta` bucket, this is the compaction of the next root.
    pub compaction: Compaction,
    pub consistent_index: Option<RaftIndex>,
    /// Whether a valid meta page names the root, and it is not outdated.
    pub is_named: bool,
    pub auth_revision: Option<u64>,
    buckets: BTreeMap<Vec<u8>, Bucket>,
    /// The ranges of names in which buckets may be missing.
    lost: Vec<KeyRange>,
    has_meta: bool,
}

/// The counters of a root. A newer root has greater ones, unless a restore has reset the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stamp {
    compaction: (Option<Revision>, Option<Revision>),
    auth_revision: Option<u64>,
    index: Option<RaftIndex>,
}

impl Root {
    fn read(pages: &Pages<&dyn ReadAt>, page: PageId) -> Result<Option<Self>, SalvageError> {
        let (mut buckets, mut is_leaf) = (BTreeMap::new(), false);
        let mut lost = content::walk(pages, page, ROOT_PAGES_MAX, |leaf| {
            is_leaf = leaf.page() == page;
            let pairs = leaf.pairs().filter(|pair| pair.key.len() <= KEY_SIZE_MAX);
            let before = buckets.len();
            buckets.extend(
                pairs.filter_map(|pair| Some((pair.key.to_vec(), Bucket::of(&pair, leaf)?))),
            );
            buckets.len() == before + leaf.len()
        })?;
        let known: Vec<&[u8]> = NAMES.into_iter().filter(|n| buckets.contains_key(*n)).collect();
        let (Some(first), Some(last)) = (known.first(), known.last()) else { return Ok(None) };
        if known.len() < NAMES.len() && buckets.len() >= NAMES.len() {
            // The name of a bucket is corrupt.
            lost = vec![KeyRange::default()];
        } else if is_leaf && lost.is_empty() && NAMES.windows(known.len()).any(|run| run == known) {
            // Consecutive buckets may be only one leaf of a larger root.
            let before = KeyRange { start: Vec::new(), end: Some(first.to_vec()) };
            lost = vec![before, KeyRange { start: last.to_vec(), end: None }];
        }
        let read = |name: &[u8]| match buckets.get(name) {
            Some(bucket) => Content::read(pages, name, bucket, ROOT_PAGES_MAX),
            None => Ok(Content::all_lost()),
        };
        let (counters, auth) = (read(schema::META)?, read(schema::AUTH)?);
        let revision = |key: &[u8]| Some(RecordKey::parse(counters.get(key)?).ok()?.revision);
        Ok(Some(Self {
            page,
            key: buckets.get(schema::KEY).cloned(),
            compaction: Compaction {
                scheduled: revision(meta::SCHEDULED_COMPACTION),
                finished: revision(meta::FINISHED_COMPACTION),
            },
            consistent_index: counters.number(meta::CONSISTENT_INDEX).map(RaftIndex),
            is_named: false,
            auth_revision: auth.number(auth::REVISION),
            has_meta: counters.lost.is_empty(),
            buckets,
            lost,
        }))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.buckets.keys().map(Vec::as_slice)
    }

    /// Reads a bucket; `None` if the transaction did not have it.
    pub(super) fn content(
        &self,
        pages: &Pages<&dyn ReadAt>,
        name: &[u8],
    ) -> Result<Option<Content>, SalvageError> {
        match self.buckets.get(name) {
            Some(bucket) => Content::read(pages, name, bucket, usize::MAX).map(Some),
            None => Ok(content::contains(&self.lost, name).then(Content::all_lost)),
        }
    }

    fn stamp(&self) -> Stamp {
        Stamp {
            compaction: (self.compaction.scheduled, self.compaction.finished),
            auth_revision: self.auth_revision,
            index: self.consistent_index,
        }
    }

    /// Compares only the counters that both roots have.
    fn is_older_than(&self, other: &Self) -> bool {
        let is_restored = self.consistent_index.is_some_and(|index| index <= RESTORED_INDEX_MAX)
            && self.has_same_records(other);
        let (mut own, theirs) = (self.stamp(), other.stamp());
        if own.auth_revision.is_none() || theirs.auth_revision.is_none() {
            own.auth_revision = theirs.auth_revision;
        }
        if !(self.has_meta && other.has_meta) {
            (own.compaction, own.index) = (theirs.compaction, theirs.index);
        } else if is_restored {
            own.index = theirs.index;
        }
        own < theirs
    }

    fn has_same_records(&self, other: &Self) -> bool {
        match [self, other].map(|root| root.key.as_ref().and_then(Bucket::locate)) {
            [Some(BucketRoot::Page(a)), Some(BucketRoot::Page(b))] => a == b,
            [Some(BucketRoot::Inline(a)), Some(BucketRoot::Inline(b))] => a.pairs().eq(b.pairs()),
            _ => false,
        }
    }
}

/// The roots of a file.
#[derive(Debug)]
pub(super) struct Roots {
    /// Newest first. If the first one is current, roots that seem newer than it come last: they
    /// are from before a restore, or were written while the snapshot was read.
    pub list: Vec<Root>,
    /// Whether both meta pages are valid, and the newer one refers to the first root.
    pub is_current: bool,
    /// Whether the root that the newest valid meta page names is invalid, outdated or without `key`.
    pub is_root_lost: bool,
    /// All leaves of leases, roles, users and members, reachable or not, by bucket.
    pub leaves: BTreeMap<&'static [u8], Vec<PageId>>,
}

/// Reads the roots that the meta pages name, and the newest of those that the scan has found.
pub(super) fn find(
    pages: &Pages<&dyn ReadAt>,
    candidates: Candidates,
) -> Result<Roots, SalvageError> {
    let named = |at: usize| match pages.metas().get(at) {
        Some(meta) => Root::read(pages, meta.root),
        None => Ok(None),
    };
    let (newest, previous) = (named(0)?, named(1)?);
    let newest = newest.filter(|root| !previous.as_ref().is_some_and(|p| root.is_older_than(p)));
    let is_current = newest.is_some() && pages.metas().len() == 2;
    let has_records = newest.as_ref().is_some_and(|root| root.key.is_some());
    let is_root_lost = !pages.metas().is_empty() && !has_records;

    let mut list: Vec<Root> = newest.into_iter().chain(previous).collect();
    list.dedup_by_key(|root| root.page);
    list.iter_mut().for_each(|root| root.is_named = true);
    let mut ranking = rank(pages, candidates.roots, &list)?;
    let current = list.first().filter(|_| is_current).map(|root| root.page);
    if let Some(at) = ranking.iter().position(|(_, page)| Some(*page) == current) {
        ranking.rotate_left(at);
    }
    // The newest `auth` bucket may be in a lone leaf, which has no other counter.
    let auth = ranking.iter().rev().max_by_key(|(stamp, _)| stamp.auth_revision);
    for (_, page) in auth.into_iter().chain(&ranking) {
        if list.len() < ROOTS_MAX && list.iter().all(|root| root.page != *page) {
            list.extend(Root::read(pages, *page)?);
        }
    }
    list.sort_by_cached_key(|root| match root.is_named && (is_current || !root.has_meta) {
        true => None,
        false => ranking.iter().position(|(_, page)| *page == root.page),
    });
    let compaction = list.iter().find(|root| root.has_meta).map(|root| root.compaction);
    if let (Some(first), Some(compaction)) = (list.first_mut(), compaction)
        && first.compaction.revision() <= compaction.revision()
    {
        first.compaction = compaction;
    }
    Ok(Roots { list, is_current, is_root_lost, leaves: candidates.leaves })
}

/// Orders the valid roots among `candidates` and `named`, newest first.
fn rank(
    pages: &Pages<&dyn ReadAt>,
    mut candidates: Vec<PageId>,
    named: &[Root],
) -> Result<Vec<(Stamp, PageId)>, SalvageError> {
    candidates.retain(|page| named.iter().all(|root| root.page != *page));
    let entry = |root: &Root| (root.stamp(), (root.is_named, root.buckets.len()), root.page);
    let mut entries: Vec<_> = named.iter().map(entry).collect();
    for page in candidates {
        entries.extend(Root::read(pages, page)?.as_ref().map(entry));
    }
    // A root that has lost `auth` had at least the auth revision of the roots before it.
    let by_index = |stamp: &Stamp| (stamp.compaction, stamp.index, Reverse(stamp.auth_revision));
    entries.sort_by_key(|(stamp, ..)| by_index(stamp));
    let mut highest = None;
    for (stamp, ..) in entries.iter_mut().filter(|(stamp, ..)| stamp.index.is_some()) {
        highest = highest.max(stamp.auth_revision);
        stamp.auth_revision = stamp.auth_revision.or(highest);
    }
    // A lone leaf without counters has the lowest rank, whatever its auth revision.
    entries.sort_by_key(|(stamp, merit, _)| Reverse((stamp.index.is_some(), *stamp, *merit)));
    Ok(entries.into_iter().map(|(stamp, _, page)| (stamp, page)).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use rekindle_bolt::{BulkWriter, Layout};

    const PAGE: usize = 4096;
    pub(crate) type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

    /// The buckets of one transaction.
    #[derive(Clone)]
    pub(crate) struct State(pub BTreeMap<&'static [u8], Pairs>);

    impl State {
        pub(crate) fn at(index: u64) -> Self {
            let index = (meta::CONSISTENT_INDEX.to_vec(), index.to_be_bytes().to_vec());
            let empty = Self(NAMES.into_iter().map(|name| (name, Vec::new())).collect());
            empty.with(schema::META, vec![index]).auth(false, 1)
        }

        pub(crate) fn with(mut self, name: &'static [u8], pairs: Pairs) -> Self {
            self.0.insert(name, pairs);
            self
        }

        pub(crate) fn auth(self, is_on: bool, revision: u64) -> Self {
            let enabled = (auth::ENABLED.to_vec(), vec![u8::from(is_on)]);
            let revision = (auth::REVISION.to_vec(), revision.to_be_bytes().to_vec());
            self.with(schema::AUTH, vec![enabled, revision])
        }

        pub(crate) fn file(&self) -> TestFile {
            let mut writer = BulkWriter::new(Vec::new(), Layout::new(PAGE, PAGE).unwrap()).unwrap();
            for (name, pairs) in &self.0 {
                let mut bucket = writer.bucket(name).unwrap();
                pairs.iter().for_each(|(key, value)| bucket.put(key, value).unwrap());
                writer = bucket.finish().unwrap();
            }
            let mut file = writer.finish().unwrap();
            file.out[..2 * PAGE].copy_from_slice(&file.metas);
            TestFile(file.out)
        }
    }

    pub(crate) struct TestFile(pub Vec<u8>);

    impl TestFile {
        pub(crate) fn page(&mut self, id: u64) -> &mut [u8] {
            &mut self.0[id as usize * PAGE..][..PAGE]
        }

        pub(crate) fn root(&self) -> u64 {
            u64::from_le_bytes(self.0[32..40].try_into().unwrap())
        }

        /// Writes a valid copy of `page` at `id`.
        pub(crate) fn put(&mut self, id: u64, page: &[u8]) {
            self.page(id).copy_from_slice(page);
            self.page(id)[..8].copy_from_slice(&id.to_le_bytes());
        }

        pub(crate) fn append(&mut self, page: &[u8]) -> u64 {
            let id = (self.0.len() / PAGE) as u64;
            self.0.resize(self.0.len() + PAGE, 0);
            self.put(id, page);
            id
        }

        pub(crate) fn append_root(&mut self, state: &State) -> u64 {
            let mut other = state.file();
            self.append(other.page(other.root()))
        }

        /// Appends a root of two leaves, of which the second starts with `cluster`.
        pub(crate) fn append_split_root(&mut self, state: &State) -> [u64; 3] {
            let mut left = state.clone();
            let right = State(left.0.split_off(schema::CLUSTER));
            let (left, right) = (self.append_root(&left), self.append_root(&right));
            let mut page = vec![0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 2, 0, 0, 0, 0, 0];
            for (position, size, child) in [(32_u32, 5_u32, left), (21, 7, right)] {
                page.extend([position.to_le_bytes(), size.to_le_bytes()].concat());
                page.extend(child.to_le_bytes());
            }
            page.extend(b"alarmcluster");
            page.resize(PAGE, 0);
            [self.append(&page), left, right]
        }

        /// Makes a meta page name `root`. Slot 0 is the newer one.
        pub(crate) fn name(&mut self, slot: u64, root: u64) {
            let high_water = (self.0.len() / PAGE) as u64;
            let meta = self.page(slot);
            meta[32..40].copy_from_slice(&root.to_le_bytes());
            meta[56..64].copy_from_slice(&high_water.to_le_bytes());
            let fnv =
                |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            let checksum = meta[16..72].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
            meta[72..80].copy_from_slice(&checksum.to_le_bytes());
        }

        pub(crate) fn open(&self) -> (Pages<&dyn ReadAt>, Roots) {
            let pages = Pages::open(&self.0 as &dyn ReadAt).unwrap();
            let mut candidates = Candidates::default();
            pages.scan(|id, page| candidates.add(id, &page)).unwrap();
            let roots = find(&pages, candidates).unwrap();
            (pages, roots)
        }

        /// The consistent indexes of the roots, `is_current` and `is_root_lost`.
        fn order(&self) -> (Vec<u64>, bool, bool) {
            let (_, roots) = self.open();
            let indexes = roots.list.iter().filter_map(|root| Some(root.consistent_index?.0));
            (indexes.collect(), roots.is_current, roots.is_root_lost)
        }
    }

    #[test]
    fn the_named_root_is_first_until_a_meta_page_is_lost() {
        let mut file = State::at(100).file();
        for index in [90, 110, 95] {
            file.append_root(&State::at(index));
        }
        assert_eq!(file.order(), (vec![100, 95, 90, 110], true, false));
        file.page(0).fill(0);
        assert_eq!(file.order(), (vec![110, 100, 95, 90], false, false));
        file.page(1).fill(0);
        assert_eq!(file.order(), (vec![110, 100, 95, 90], false, false));
    }

    #[test]
    fn an_outdated_root_is_lost_but_a_restored_one_is_not() {
        for (index, want) in [(50, (vec![100, 50], false, true)), (3, (vec![3, 100], true, false))]
        {
            let mut file = State::at(index).file();
            let previous = file.append_root(&State::at(100));
            file.name(1, previous);
            assert_eq!(file.order(), want);
        }
    }

    #[test]
    fn only_the_newest_roots_are_kept() {
        let mut file = State::at(100).file();
        for index in 20..60 {
            file.append_root(&State::at(index));
        }
        file.page(file.root()).fill(0);
        assert_eq!(file.order(), ((44..60).rev().collect(), false, true));
    }

    #[test]
    fn a_lone_leaf_is_ordered_by_the_counters_that_it_has() {
        let mut file = State::at(100).auth(true, 7).file();
        let [branch, left, _] = file.append_split_root(&State::at(101).auth(true, 7));
        for page in [0, 1, branch, left] {
            file.page(page).fill(0);
        }
        assert_eq!(file.order(), (vec![101, 100], false, false));
    }
}
