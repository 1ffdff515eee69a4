//! Parses and validates branch and leaf pages.
//!
//! A [`Branch`] or [`Leaf`] is constructed only if every element is inside the page, in key order,
//! and between the separators in the parent page. Their methods therefore cannot fail.

use crate::error::{Damage, Reason};
use crate::format::{self, PageId, branch, leaf, page};
use std::cmp::Ordering;
use std::sync::Arc;

/// The location of a page in the file, for error messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageLocation {
    pub page: PageId,
    /// Byte offset of the page's first byte in the file.
    pub offset: u64,
}

impl PageLocation {
    pub(crate) fn damage(self, reason: Reason) -> Damage {
        Damage::new(self.page, self.offset, reason)
    }

    /// Damage at an offset inside the page.
    fn damage_at(self, inside: usize, reason: Reason) -> Damage {
        Damage::new(self.page, self.offset.saturating_add(inside as u64), reason)
    }
}

/// The key range that the parent page's separators allow for a page.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bounds<'a> {
    /// The inclusive lower bound.
    pub lower: Option<&'a [u8]>,
    /// The exclusive upper bound.
    pub upper: Option<&'a [u8]>,
}

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..)?.first_chunk().map(|chunk| u16::from_le_bytes(*chunk))
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|chunk| u32::from_le_bytes(*chunk))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().map(|chunk| u64::from_le_bytes(*chunk))
}

/// The 16-byte page header, not yet validated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub id: u64,
    pub flags: u16,
    pub count: usize,
    pub overflow: u32,
}

impl Header {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            id: u64_at(bytes, page::ID)?,
            flags: u16_at(bytes, page::FLAGS)?,
            count: usize::from(u16_at(bytes, page::COUNT)?),
            overflow: u32_at(bytes, page::OVERFLOW)?,
        })
    }
}

/// The location of an element's key and value in its page.
#[derive(Clone, Copy)]
struct Element {
    /// Offset of the key in the page; the value follows it.
    key: usize,
    key_size: usize,
    value_size: usize,
    flags: u32,
}

impl Element {
    fn leaf(bytes: &[u8], index: usize) -> Option<Self> {
        let at = page::SIZE + index * leaf::SIZE;
        let element: &[u8; leaf::SIZE] = bytes.get(at..)?.first_chunk()?;
        Some(Self {
            key: at.checked_add(u32_at(element, leaf::POSITION)? as usize)?,
            key_size: u32_at(element, leaf::KEY_SIZE)? as usize,
            value_size: u32_at(element, leaf::VALUE_SIZE)? as usize,
            flags: u32_at(element, leaf::FLAGS)?,
        })
    }

    fn branch(bytes: &[u8], index: usize) -> Option<Self> {
        let at = page::SIZE + index * branch::SIZE;
        let element: &[u8; branch::SIZE] = bytes.get(at..)?.first_chunk()?;
        Some(Self {
            key: at.checked_add(u32_at(element, branch::POSITION)? as usize)?,
            key_size: u32_at(element, branch::KEY_SIZE)? as usize,
            value_size: 0,
            flags: 0,
        })
    }

    fn key(self, bytes: &[u8]) -> Option<&[u8]> {
        bytes.get(self.key..)?.get(..self.key_size)
    }

    fn value(self, bytes: &[u8]) -> Option<&[u8]> {
        bytes.get(self.key..)?.get(self.key_size..)?.get(..self.value_size)
    }

    /// The offset of the first byte after the element's key and value.
    fn end(self) -> Option<usize> {
        self.key.checked_add(self.key_size)?.checked_add(self.value_size)
    }
}

/// The checks that branch and leaf pages share. Each element's data must be inside the page and
/// after the previous element's data. Keys must ascend and be within `bounds`.
fn check_elements(
    bytes: &[u8],
    place: PageLocation,
    count: usize,
    element_size: usize,
    bounds: Bounds<'_>,
    element: impl Fn(usize) -> Option<Element>,
) -> Result<(), Damage> {
    let room = bytes.len().saturating_sub(page::SIZE);
    let array_end = page::SIZE + count * element_size;
    if array_end > bytes.len() {
        return Err(place.damage_at(page::COUNT, Reason::Elements { count, room }));
    }
    let mut data_end = array_end;
    let mut previous: Option<&[u8]> = None;
    for index in 0..count {
        let at = page::SIZE + index * element_size;
        let outside = |found: Option<Element>| {
            let (position, size) =
                found.map_or((0, 0), |e| (e.key, e.key_size as u64 + e.value_size as u64));
            place.damage_at(at, Reason::ElementBounds { index, position, size })
        };
        let found = element(index).ok_or_else(|| outside(None))?;
        let end = found.end().filter(|end| *end <= bytes.len() && found.key >= data_end);
        let (Some(end), Some(key)) = (end, found.key(bytes)) else {
            return Err(outside(Some(found)));
        };
        data_end = end;
        if key.is_empty() {
            return Err(place.damage_at(at, Reason::EmptyKey { index }));
        }
        if previous.is_some_and(|previous| key <= previous) {
            return Err(place.damage_at(at, Reason::KeyOrder { index }));
        }
        if previous.is_none() && bounds.lower.is_some_and(|lower| key < lower) {
            return Err(place.damage_at(at, Reason::BelowSeparator));
        }
        previous = Some(key);
    }
    match (previous, bounds.upper) {
        (Some(last), Some(upper)) if last >= upper => Err(place.damage(Reason::AboveSeparator)),
        _ => Ok(()),
    }
}

/// A validated branch page. Clones share the bytes, because a crafted file can have branch pages of
/// hundreds of megabytes.
#[derive(Clone, Debug)]
pub struct Branch {
    bytes: Arc<[u8]>,
    count: usize,
}

impl Branch {
    /// Validates a page that has the branch flag.
    pub(crate) fn parse(
        bytes: &[u8],
        place: PageLocation,
        bounds: Bounds<'_>,
    ) -> Result<Self, Damage> {
        let count = Header::parse(bytes).map_or(0, |header| header.count);
        if count == 0 {
            return Err(place.damage_at(page::COUNT, Reason::EmptyBranch));
        }
        check_elements(bytes, place, count, branch::SIZE, bounds, |i| Element::branch(bytes, i))?;
        Ok(Self { bytes: bytes.into(), count })
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The children in key order, each with its separator. bbolt keeps a separator equal to the
    /// first key of the child.
    pub fn children(&self) -> impl Iterator<Item = (&[u8], PageId)> {
        (0..self.count).filter_map(|index| self.key(index).zip(self.child(index)))
    }

    /// The separator of child `index`: the lower bound of that child's keys.
    pub(crate) fn key(&self, index: usize) -> Option<&[u8]> {
        (index < self.count).then(|| Element::branch(&self.bytes, index)?.key(&self.bytes))?
    }

    /// The page ID of child `index`. The ID is not validated.
    pub(crate) fn child(&self, index: usize) -> Option<PageId> {
        let at = page::SIZE + index * branch::SIZE + branch::CHILD;
        (index < self.count).then(|| u64_at(&self.bytes, at).map(PageId))?
    }

    /// The index of the child whose key range includes `key`.
    pub(crate) fn position(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle).map(|separator| separator.cmp(key)) {
                Some(Ordering::Greater) | None => high = middle,
                Some(_) => low = middle + 1,
            }
        }
        low.saturating_sub(1)
    }
}

/// A validated leaf page.
#[derive(Clone, Copy, Debug)]
pub struct Leaf<'a> {
    bytes: &'a [u8],
    count: usize,
    place: PageLocation,
}

/// A key and its value in a leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair<'a> {
    /// The key, never empty.
    pub key: &'a [u8],
    /// The value. For a bucket, this is the bucket header, followed by its page if it is inline.
    pub value: &'a [u8],
    /// Whether the value is a bucket.
    pub is_bucket: bool,
}

impl<'a> Leaf<'a> {
    /// Validates a page that has the leaf flag.
    pub(crate) fn parse(
        bytes: &'a [u8],
        place: PageLocation,
        bounds: Bounds<'_>,
    ) -> Result<Self, Damage> {
        let count = Header::parse(bytes).map_or(0, |header| header.count);
        check_elements(bytes, place, count, leaf::SIZE, bounds, |i| Element::leaf(bytes, i))?;
        let leaf = Self { bytes, count, place };
        for index in 0..count {
            let at = page::SIZE + index * leaf::SIZE;
            let Some(element) = Element::leaf(bytes, index) else {
                continue;
            };
            if element.flags & !leaf::FLAG_BUCKET != 0 {
                let got = element.flags;
                return Err(place.damage_at(at, Reason::ElementFlags { index, got }));
            }
            if element.flags == leaf::FLAG_BUCKET && element.value_size < format::bucket::SIZE {
                let size = element.value_size;
                return Err(place.damage_at(at, Reason::BucketHeader { index, size }));
            }
        }
        Ok(leaf)
    }

    /// Wraps a page that [`Self::parse`] has already validated.
    pub(crate) fn trusted(bytes: &'a [u8], count: usize, place: PageLocation) -> Self {
        Self { bytes, count, place }
    }

    /// Number of pairs.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the leaf has no pairs. Only the root page of an empty bucket may be empty.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The leaf's first page. For an inline bucket, the page that contains the bucket.
    pub fn page(&self) -> PageId {
        self.place.page
    }

    pub(crate) fn place(&self) -> PageLocation {
        self.place
    }

    /// The offset after the last value.
    pub(crate) fn used_bytes(&self) -> usize {
        let last = self.count.checked_sub(1).and_then(|index| Element::leaf(self.bytes, index));
        last.and_then(Element::end).unwrap_or(page::SIZE)
    }

    /// Pair `index` in key order.
    pub fn get(&self, index: usize) -> Option<Pair<'a>> {
        if index >= self.count {
            return None;
        }
        let element = Element::leaf(self.bytes, index)?;
        Some(Pair {
            key: element.key(self.bytes)?,
            value: element.value(self.bytes)?,
            is_bucket: element.flags == leaf::FLAG_BUCKET,
        })
    }

    /// The pairs in key order.
    pub fn pairs(&self) -> impl DoubleEndedIterator<Item = Pair<'a>> + use<'a> {
        let leaf = *self;
        (0..self.count).filter_map(move |index| leaf.get(index))
    }

    /// The index of the first pair whose key is at least `key`.
    pub(crate) fn position(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            if self.get(middle).is_some_and(|pair| pair.key < key) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}
