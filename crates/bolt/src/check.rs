//! The consistency check of a bbolt file. It reports every problem, not only the first.
//!
//! It includes the checks of bbolt's `tx_check.go`: every page is either referenced once or free,
//! has the expected type, and has its keys in order and within the range that its parent gives it.
//! It also checks both meta pages, the file length, the bounds of every element, empty keys and
//! pages, inline buckets, the order of the freelist, and cycles in trees.
//!
//! A [`Visit`] receives keys and values only from pages that passed the check.

use crate::db::{Bucket, Db};
use crate::error::{Damage, Error, Reason};
use crate::format::{self, PageId, page};
use crate::page::{Header, Leaf, Pair, u64_at};
use crate::pageset::PageSet;
use crate::scan::Scan;
use crate::source::ReadAt;
use std::convert::Infallible;

/// Maximum number of findings that a report lists. Further findings are only counted.
const FINDINGS_MAX: usize = 1000;
/// Number of freelist entries in each read.
const FREELIST_CHUNK: usize = 8192;

/// A visitor that receives the top-level buckets and their pairs, in key order, during a check.
pub trait Visit {
    /// The error with which the visitor ends the check; [`Infallible`] if it never does.
    type Stop;

    /// Called at the start of each top-level bucket, before its pairs.
    ///
    /// # Errors
    /// An error ends the check.
    fn bucket(&mut self, name: &[u8]) -> Result<(), Self::Stop>;

    /// Called for each pair of the current bucket.
    ///
    /// # Errors
    /// An error ends the check.
    fn pair(&mut self, pair: Pair<'_>) -> Result<(), Self::Stop>;

    /// Called for each finding. The check then continues after the corrupt page.
    ///
    /// # Errors
    /// An error ends the check.
    fn damage(&mut self, _: Part, _: &Damage) -> Result<(), Self::Stop> {
        Ok(())
    }
}

/// The part of a file that a finding affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Keys or values are lost.
    Content,
    /// Only bbolt's bookkeeping is affected: the other meta page, the freelist or the file length.
    /// All keys and values were read, so a file rebuilt from them is valid.
    Bookkeeping,
}

/// A visitor that ignores everything.
impl Visit for () {
    type Stop = Infallible;

    fn bucket(&mut self, _: &[u8]) -> Result<(), Infallible> {
        Ok(())
    }

    fn pair(&mut self, _: Pair<'_>) -> Result<(), Infallible> {
        Ok(())
    }
}

/// Why a check ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt<Stop> {
    /// The file could not be read. The error is always [`Error::Read`].
    Read(Error),
    /// The [`Visit`] returned this error.
    Stopped(Stop),
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The first 1,000 findings, in the order in which they were found.
    pub findings: Vec<Damage>,
    /// The total number of findings.
    pub findings_total: u64,
    /// The number of findings that lose keys or values.
    pub content_damage: u64,
    /// How many pages are in use.
    pub usage: Usage,
}

impl Report {
    /// Whether the check found no problem.
    pub fn is_sound(&self) -> bool {
        self.findings_total == 0
    }
}

/// The total and the used pages of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The page size, in bytes.
    pub page_size: u64,
    /// Number of pages below the high-water mark.
    pub total: u64,
    /// Number of pages in use: the meta pages, the freelist, and all pages that a tree reaches.
    pub in_use: u64,
}

impl Usage {
    /// Logical size of the file in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.total.saturating_mul(self.page_size)
    }

    /// The size of the pages in use, in bytes.
    pub fn in_use_bytes(&self) -> u64 {
        self.in_use.saturating_mul(self.page_size)
    }

    /// The size of the free pages, in bytes. Defragmentation reclaims at least this much.
    pub fn free_bytes(&self) -> u64 {
        self.total.saturating_sub(self.in_use).saturating_mul(self.page_size)
    }
}

/// Checks a whole file, and passes its buckets and pairs to `visit`.
///
/// # Errors
/// A read failed, or `visit` ended the check. Corruption is not an error: it goes into the report.
pub fn check<S: ReadAt, V: Visit>(db: &Db<S>, visit: &mut V) -> Result<Report, Halt<V::Stop>> {
    let usage =
        Usage { page_size: db.page_size() as u64, total: db.meta().high_water.0, in_use: 0 };
    let mut check = Check {
        db,
        visit,
        reached: PageSet::for_pages(db.pages()),
        report: Report { findings: Vec::new(), findings_total: 0, content_damage: 0, usage },
        part: Part::Bookkeeping,
    };
    for damage in db.damage() {
        check.add_finding(damage.clone())?;
    }
    check.part = Part::Content;
    check.top_level_buckets()?;
    check.part = Part::Bookkeeping;
    check.freelist()?;
    let in_use = check.reached.count().saturating_add(format::FIRST_DATA_PAGE.0);
    check.report.usage.in_use = in_use.min(usage.total);
    Ok(check.report)
}

struct Check<'a, S, V> {
    db: &'a Db<S>,
    visit: &'a mut V,
    reached: PageSet,
    report: Report,
    /// The part of the file that is being checked.
    part: Part,
}

type Checked<V> = Result<(), Halt<<V as Visit>::Stop>>;

impl<S: ReadAt, V: Visit> Check<'_, S, V> {
    fn add_finding(&mut self, damage: Damage) -> Checked<V> {
        self.report.findings_total += 1;
        self.report.content_damage += u64::from(self.part == Part::Content);
        self.visit.damage(self.part, &damage).map_err(Halt::Stopped)?;
        if self.report.findings.len() < FINDINGS_MAX {
            self.report.findings.push(damage);
        }
        Ok(())
    }

    /// Records corruption as a finding. A read error ends the check.
    fn handle_error(&mut self, error: Error) -> Checked<V> {
        match error {
            Error::Damaged(damage) => self.add_finding(damage),
            other => Err(Halt::Read(other)),
        }
    }

    fn top_level_buckets(&mut self) -> Checked<V> {
        let root = self.db.root();
        self.leaves(&root, |check, leaf| {
            for (index, pair) in leaf.pairs().enumerate() {
                let Some(bucket) = Bucket::of(&pair, &leaf) else {
                    check.add_finding(leaf.place().damage(Reason::PlainValueInRoot { index }))?;
                    continue;
                };
                check.visit.bucket(pair.key).map_err(Halt::Stopped)?;
                check.bucket(&bucket, 1)?;
            }
            Ok(())
        })
    }

    /// Checks a bucket and the buckets nested in it. `nesting` is 1 for a top-level bucket, and
    /// only the pairs of that level are passed to the visitor.
    fn bucket(&mut self, bucket: &Bucket, nesting: usize) -> Checked<V> {
        self.leaves(bucket, |check, leaf| {
            for pair in leaf.pairs() {
                if nesting == 1 {
                    check.visit.pair(pair).map_err(Halt::Stopped)?;
                }
                let Some(inner) = Bucket::of(&pair, &leaf) else {
                    continue;
                };
                if nesting >= format::NESTING_MAX {
                    let max = format::NESTING_MAX;
                    check.add_finding(leaf.place().damage(Reason::NestedTooDeep { max }))?;
                } else {
                    check.bucket(&inner, nesting + 1)?;
                }
            }
            Ok(())
        })
    }

    /// Calls `each` for every leaf of a bucket that can be read.
    fn leaves(
        &mut self,
        bucket: &Bucket,
        mut each: impl FnMut(&mut Self, Leaf<'_>) -> Checked<V>,
    ) -> Checked<V> {
        let mut scan = Scan::untracked(self.db, bucket);
        loop {
            let mut reached = std::mem::take(&mut self.reached);
            let next = scan.next_leaf_tracked(&mut reached);
            self.reached = reached;
            match next {
                Ok(Some(leaf)) => each(self, leaf)?,
                Ok(None) => return Ok(()),
                Err(error) => self.handle_error(error)?,
            }
        }
    }

    /// Checks that every page is either in use or on the stored freelist, and never both.
    fn freelist(&mut self) -> Checked<V> {
        let db = self.db;
        let Some(id) = db.meta().freelist else {
            return Ok(());
        };
        let stored = match StoredFreelist::open(db, id) {
            Ok(stored) => stored,
            Err(error) => return self.handle_error(error),
        };
        for page in stored.pages() {
            if !self.reached.insert(page) {
                self.add_finding(db.place(page).damage(Reason::ReachedTwice))?;
            }
        }
        let mut free = PageSet::for_pages(db.pages());
        self.free_ids(&stored, &mut free)?;
        for page in (format::FIRST_DATA_PAGE.0..db.pages()).map(PageId) {
            match (self.reached.contains(page), free.contains(page)) {
                (true, true) => self.add_finding(db.place(page).damage(Reason::ReachedButFree))?,
                (false, false) => self.add_finding(db.place(page).damage(Reason::Lost))?,
                _ => {}
            }
        }
        Ok(())
    }

    fn free_ids(&mut self, stored: &StoredFreelist, free: &mut PageSet) -> Checked<V> {
        let high_water = self.db.pages();
        let mut previous = 0;
        let mut chunk = Vec::new();
        for first in (0..stored.count).step_by(FREELIST_CHUNK) {
            stored.read(self.db, first, &mut chunk).map_err(Halt::Read)?;
            for (index, entry) in (first..).zip(chunk.chunks_exact(FREELIST_ENTRY_BYTES)) {
                let got = u64_at(entry, 0).unwrap_or(0);
                let damage = |reason| Damage::new(stored.page, stored.offset_of(index), reason);
                if got < format::FIRST_DATA_PAGE.0 || got >= high_water {
                    self.add_finding(damage(Reason::PageOutside { got, high_water }))?;
                } else if got <= previous || !free.insert(PageId(got)) {
                    self.add_finding(damage(Reason::FreelistOrder { index, got }))?;
                }
                previous = previous.max(got);
            }
        }
        Ok(())
    }
}

/// The size of a freelist entry, in bytes.
const FREELIST_ENTRY_BYTES: usize = 8;

/// A freelist page whose header was checked.
struct StoredFreelist {
    page: PageId,
    /// The freelist's last overflow page, or `page` if it has none.
    last: PageId,
    /// Byte offset of the first entry in the file.
    start: u64,
    /// Number of entries.
    count: u64,
}

impl StoredFreelist {
    fn open<S: ReadAt>(db: &Db<S>, id: PageId) -> Result<Self, Error> {
        let (place, high_water) = (db.place(id), db.pages());
        if id < format::FIRST_DATA_PAGE || id.0 >= high_water {
            return Err(place.damage(Reason::PageOutside { got: id.0, high_water }).into());
        }
        let mut head = [0; page::SIZE + FREELIST_ENTRY_BYTES];
        read(db, &mut head, place.offset)?;
        let Some(header) = Header::parse(&head) else {
            let (have, want) = (head.len() as u64, page::SIZE as u64);
            return Err(place.damage(Reason::FileEnds { have, want }).into());
        };
        if header.id != id.0 {
            return Err(place.damage(Reason::PageId { got: header.id }).into());
        }
        if header.flags != page::FLAG_FREELIST {
            let (got, want) = (header.flags, "freelist (0x0010)");
            return Err(place.damage(Reason::PageKind { got, want }).into());
        }
        let overflow = header.overflow;
        let last = PageId(id.0.saturating_add(u64::from(overflow)));
        if last.0 >= high_water {
            return Err(place.damage(Reason::Overflow { overflow, high_water }).into());
        }
        // A count that does not fit into the header is stored as the first entry (bbolt `page.go`,
        // FreelistPageCount).
        let (skip, count) = match header.count {
            format::ELEMENTS_MAX => (FREELIST_ENTRY_BYTES, u64_at(&head, page::SIZE).unwrap_or(0)),
            count => (0, count as u64),
        };
        let skip = (page::SIZE + skip) as u64;
        let pages = u64::from(overflow).saturating_add(1);
        let room = pages.saturating_mul(db.page_size() as u64).saturating_sub(skip);
        if count > room / FREELIST_ENTRY_BYTES as u64 {
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            let room = usize::try_from(room).unwrap_or(usize::MAX);
            return Err(place.damage(Reason::Elements { count, room }).into());
        }
        Ok(Self { page: id, last, start: place.offset.saturating_add(skip), count })
    }

    fn pages(&self) -> impl Iterator<Item = PageId> + use<> {
        (self.page.0..=self.last.0).map(PageId)
    }

    fn offset_of(&self, index: u64) -> u64 {
        self.start.saturating_add(index.saturating_mul(FREELIST_ENTRY_BYTES as u64))
    }

    /// Reads at most [`FREELIST_CHUNK`] entries, starting at index `first`.
    fn read<S: ReadAt>(&self, db: &Db<S>, first: u64, chunk: &mut Vec<u8>) -> Result<(), Error> {
        let left = usize::try_from(self.count.saturating_sub(first)).unwrap_or(usize::MAX);
        chunk.resize(left.min(FREELIST_CHUNK) * FREELIST_ENTRY_BYTES, 0);
        read(db, chunk, self.offset_of(first))
    }
}

fn read<S: ReadAt>(db: &Db<S>, buf: &mut [u8], offset: u64) -> Result<(), Error> {
    let len = buf.len();
    db.source().read_exact_at(buf, offset).map_err(|error| Error::read(&error, offset, len))
}
