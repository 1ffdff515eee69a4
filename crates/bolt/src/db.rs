//! An open bbolt file: its page size, its current meta page, and lookups in its buckets.

use crate::error::{Damage, Error, Reason};
use crate::format::{self, PageId, meta, page};
use crate::meta::Meta;
use crate::page::{Header, Leaf, PageLocation, Pair, u64_at};
use crate::scan::Scan;
use crate::source::ReadAt;

/// The size of a page header and a meta structure together, in bytes.
const META_END: usize = page::SIZE + meta::SIZE;

/// An open bbolt file. Opening validates only the meta pages; every other page is validated when it
/// is read.
#[derive(Debug)]
pub struct Db<S> {
    source: S,
    meta: Meta,
    /// Number of pages that are below the high-water mark and present in the file.
    pages: u64,
    damage: Vec<Damage>,
}

impl<S: ReadAt> Db<S> {
    /// Finds the page size and the newest valid meta page, as bbolt does (`db.go`, `getPageSize`
    /// and `meta`).
    ///
    /// If the first meta page is invalid, the second one is searched for at 1 KiB, 2 KiB … 16 MiB.
    /// If both are valid, the one with the later transaction is used. The file may have bytes after
    /// its last page: bbolt preallocates space, and a snapshot ends with a SHA-256.
    pub fn open(source: S) -> Result<Self, Error> {
        let size = source.size();
        if size == 0 {
            return Err(Error::Empty);
        }
        let first = read_meta(&source, 0, 0)?;
        let page_size = match &first {
            Ok(meta) => meta.page_size,
            Err(damage) => second_meta_page_size(&source)?.ok_or_else(|| Error::NotBolt {
                first: damage.clone(),
                looks_like: looks_like(&source),
            })?,
        };
        let second = read_meta(&source, 1, page_size as u64)?;
        let (meta, mut damage) = newest(first, second, page_size)?;

        let in_file = size / page_size as u64;
        if in_file < meta.high_water.0 {
            let want = meta.high_water.0.saturating_mul(page_size as u64);
            damage.push(Damage::new(PageId(in_file), size, Reason::FileEnds { have: size, want }));
        }
        Ok(Self { source, meta, pages: in_file.min(meta.high_water.0), damage })
    }

    /// The newest valid meta page.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The page size, in bytes.
    pub fn page_size(&self) -> usize {
        self.meta.page_size
    }

    /// Logical size in bytes: all pages below the high-water mark. The file may be longer.
    pub fn size(&self) -> u64 {
        self.meta.high_water.0.saturating_mul(self.meta.page_size as u64)
    }

    /// Corruption that did not prevent opening the file: one invalid meta page, or a file that is
    /// shorter than its high-water mark. Empty for an intact file.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// The source that the file is read from.
    pub fn source(&self) -> &S {
        &self.source
    }

    /// Number of pages that are below the high-water mark and present in the file.
    pub(crate) fn pages(&self) -> u64 {
        self.pages
    }

    pub(crate) fn place(&self, page: PageId) -> PageLocation {
        PageLocation { page, offset: page.0.saturating_mul(self.meta.page_size as u64) }
    }

    /// The root bucket, whose pairs are the top-level buckets.
    pub fn root(&self) -> Bucket {
        Bucket { root: Root::Page(self.meta.root), sequence: 0 }
    }

    /// Looks up the bucket `name` in `parent`.
    ///
    /// # Errors
    /// [`Error::Read`], or [`Error::Damaged`] if a page on the search path is corrupt.
    pub fn bucket(&self, parent: &Bucket, name: &[u8]) -> Result<Option<Bucket>, Error> {
        let mut scan = Scan::starting_at(self, parent, name);
        let Some(leaf) = scan.next_leaf()? else {
            return Ok(None);
        };
        let found = leaf.get(leaf.position(name));
        Ok(found.filter(|pair| pair.key == name).and_then(|pair| Bucket::of(&pair, &leaf)))
    }

    /// Looks up the value of `key` in `bucket`.
    ///
    /// # Errors
    /// [`Error::Read`], or [`Error::Damaged`] if a page on the search path is corrupt.
    pub fn get(&self, bucket: &Bucket, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut scan = Scan::starting_at(self, bucket, key);
        let Some(leaf) = scan.next_leaf()? else {
            return Ok(None);
        };
        let found = leaf.get(leaf.position(key));
        Ok(found.filter(|pair| pair.key == key).map(|pair| pair.value.to_vec()))
    }

    /// The greatest key of a bucket.
    ///
    /// # Errors
    /// [`Error::Read`], or [`Error::Damaged`] if a page on the search path is corrupt.
    pub fn last_key(&self, bucket: &Bucket) -> Result<Option<Vec<u8>>, Error> {
        let mut scan = Scan::at_last_leaf(self, bucket);
        let Some(leaf) = scan.next_leaf()? else {
            return Ok(None);
        };
        Ok(leaf.pairs().next_back().map(|pair| pair.key.to_vec()))
    }
}

/// A reference to a bucket: the root of its tree, and its sequence number.
#[derive(Clone, Debug)]
pub struct Bucket {
    pub(crate) root: Root,
    sequence: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Root {
    Page(PageId),
    /// The only page of an inline bucket, and the location of the leaf that contains it.
    Inline(Vec<u8>, PageLocation),
}

impl Bucket {
    /// The bucket that `pair` of `leaf` refers to; `None` if the pair is a plain value.
    pub fn of(pair: &Pair<'_>, leaf: &Leaf<'_>) -> Option<Self> {
        if !pair.is_bucket {
            return None;
        }
        let root = u64_at(pair.value, format::bucket::ROOT)?;
        let sequence = u64_at(pair.value, format::bucket::SEQUENCE)?;
        let root = match root {
            0 => Root::Inline(pair.value.get(format::bucket::SIZE..)?.to_vec(), leaf.place()),
            page => Root::Page(PageId(page)),
        };
        Some(Self { root, sequence })
    }

    /// The bucket's sequence number.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }
}

/// Reads meta page `slot` (0 or 1) at `offset`. The outer error is a failed read, and the inner
/// error is an invalid page.
pub(crate) fn read_meta<S: ReadAt>(
    source: &S,
    slot: u64,
    offset: u64,
) -> Result<Result<Meta, Damage>, Error> {
    let damage = |reason| Damage::new(PageId(slot), offset, reason);
    let have = source.size();
    let want = offset.saturating_add(META_END as u64);
    if have < want {
        return Ok(Err(damage(Reason::FileEnds { have, want })));
    }
    let mut bytes = [0; META_END];
    source
        .read_exact_at(&mut bytes, offset)
        .map_err(|error| Error::read(&error, offset, META_END))?;
    let meta = Meta::parse(&bytes).and_then(|meta| match Header::parse(&bytes) {
        Some(header) if header.id != slot => Err(Reason::PageId { got: header.id }),
        _ => Ok(meta),
    });
    Ok(meta.map_err(damage))
}

/// Finds the page size by searching for the second meta page at each possible page size.
fn second_meta_page_size<S: ReadAt>(source: &S) -> Result<Option<usize>, Error> {
    let mut page_size = format::PAGE_SIZE_MIN;
    while page_size <= format::PAGE_SIZE_MAX {
        if let Ok(meta) = read_meta(source, 1, page_size as u64)?
            && meta.page_size == page_size
        {
            return Ok(Some(page_size));
        }
        page_size *= 2;
    }
    Ok(None)
}

/// Selects the newest valid meta page, and reports the other one if it is invalid.
fn newest(
    first: Result<Meta, Damage>,
    second: Result<Meta, Damage>,
    page_size: usize,
) -> Result<(Meta, Vec<Damage>), Error> {
    match (first, second) {
        (Ok(a), Ok(b)) if a.page_size != b.page_size => {
            let got = u32::try_from(b.page_size).unwrap_or(0);
            let damage = Damage::new(PageId(1), page_size as u64, Reason::MetaPageSize { got });
            Ok((a, vec![damage]))
        }
        (Ok(a), Ok(b)) => Ok((if b.txid > a.txid { b } else { a }, Vec::new())),
        (Ok(meta), Err(damage)) | (Err(damage), Ok(meta)) => Ok((meta, vec![damage])),
        (Err(damage), Err(_)) => Err(Error::Damaged(damage)),
    }
}

/// Guesses the type of a file that has no meta page, for the error message.
fn looks_like<S: ReadAt>(source: &S) -> Option<&'static str> {
    let mut head = [0; 512];
    let len = usize::try_from(source.size()).unwrap_or(usize::MAX).min(head.len());
    let head = head.get_mut(..len)?;
    source.read_exact_at(head, 0).ok()?;
    const SIGNATURES: [(&[u8], &str); 8] = [
        (b"\x1f\x8b", "a gzip file (decompress it first)"),
        (b"\x28\xb5\x2f\xfd", "a zstd file (decompress it first)"),
        (b"PK\x03\x04", "a zip archive (unpack it first)"),
        (b"\xfd7zXZ\x00", "an xz file (decompress it first)"),
        (b"BZh", "a bzip2 file (decompress it first)"),
        (b"age-encryption.org/", "an age-encrypted file (decrypt it first)"),
        (b"-----BEGIN AGE ", "an age-encrypted file (decrypt it first)"),
        (b"-----BEGIN ", "a PEM file (a certificate or a key)"),
    ];
    if let Some((_, what)) = SIGNATURES.iter().find(|(signature, _)| head.starts_with(signature)) {
        return Some(what);
    }
    if head.get(257..262) == Some(b"ustar") {
        return Some("a tar archive (unpack it first)");
    }
    if head.iter().all(|byte| *byte == 0) {
        return Some("a file that is filled with zeros");
    }
    let text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    head.iter().all(text).then_some("a text file")
}
