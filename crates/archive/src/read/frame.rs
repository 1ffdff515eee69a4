//! The frame of a base backup: all buckets of the snapshot, with only the last record in the `key`
//! bucket.

use crate::error::Error;
use crate::format::base::MAX_FRAME_BYTES;
use rekindle_bolt::{BulkWriter, Damage, Db, Halt, Layout, Pair, Part, Visit, check};
use rekindle_etcd::schema;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Maximum total size of the keys and values in a base backup's frame (its metadata buckets), in
/// bytes.
const MAX_CONTENT_BYTES: usize = MAX_FRAME_BYTES / 2;

/// The key-value pairs of a bucket, sorted by key.
type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// The frame of a base backup, held in memory: all buckets of the snapshot, with only the last
/// record in the `key` bucket.
#[derive(Default)]
pub(crate) struct Frame {
    buckets: BTreeMap<Vec<u8>, Pairs>,
    bytes: usize,
}

impl Frame {
    /// Parses a file written by [`Self::to_file`], and returns the frame and its page size.
    ///
    /// # Errors
    /// Fails if the file is corrupt.
    pub(crate) fn parse(file: &[u8]) -> Result<(Self, usize), Error> {
        let db = Db::open(file).map_err(rekindle_etcd::Error::from)?;
        let mut reading = FrameVisitor { frame: Self::default(), bucket: Vec::new() };
        check(&db, &mut reading).map_err(|halt| match halt {
            Halt::Read(error) => rekindle_etcd::Error::from(error).into(),
            Halt::Stopped(error) => error,
        })?;
        Ok((reading.frame, db.page_size()))
    }

    /// Creates an empty bucket unless it exists.
    pub(crate) fn ensure_bucket(&mut self, name: &[u8]) {
        self.buckets.entry(name.to_vec()).or_default();
    }

    /// Appends a pair to a bucket. Pairs must be added in key order.
    pub(crate) fn add(&mut self, bucket: &[u8], pair: Pair<'_>) -> Result<(), Error> {
        self.bytes += pair.key.len() + pair.value.len();
        if self.bytes > MAX_CONTENT_BYTES {
            return Err(Error::FrameTooLarge { max: MAX_CONTENT_BYTES });
        }
        let pairs = self.buckets.entry(bucket.to_vec()).or_default();
        pairs.push((pair.key.to_vec(), pair.value.to_vec()));
        Ok(())
    }

    /// Replaces the single record in the `key` bucket, from which a restore reads the revision.
    pub(crate) fn set_last_record(&mut self, key: &[u8], value: &[u8]) {
        let pairs = self.buckets.entry(schema::KEY.to_vec()).or_default();
        match pairs.first_mut() {
            Some((its_key, its_value)) => {
                its_key.clear();
                its_value.clear();
                its_key.extend_from_slice(key);
                its_value.extend_from_slice(value);
            }
            None => pairs.push((key.to_vec(), value.to_vec())),
        }
    }

    /// Copies the pairs of `bucket` from `other` whose keys this frame lacks.
    pub(crate) fn add_missing(&mut self, bucket: &[u8], mut other: Self) -> Result<(), Error> {
        let Some(theirs) = other.buckets.remove(bucket) else { return Ok(()) };
        let mut all: BTreeMap<_, _> = self.buckets.remove(bucket).into_iter().flatten().collect();
        for (key, value) in theirs {
            if let Entry::Vacant(missing) = all.entry(key) {
                self.bytes += missing.key().len() + value.len();
                missing.insert(value);
            }
        }
        self.buckets.insert(bucket.to_vec(), all.into_iter().collect());
        match self.bytes > MAX_CONTENT_BYTES {
            true => Err(Error::FrameTooLarge { max: MAX_CONTENT_BYTES }),
            false => Ok(()),
        }
    }

    /// The pairs of a bucket in key order. Empty if the bucket does not exist.
    pub(crate) fn pairs(&self, bucket: &[u8]) -> &[(Vec<u8>, Vec<u8>)] {
        self.buckets.get(bucket).map_or(&[], Vec::as_slice)
    }

    /// Replaces the contents of a bucket. `pairs` must be sorted by key.
    pub(crate) fn replace(&mut self, bucket: &[u8], pairs: Pairs) {
        self.buckets.insert(bucket.to_vec(), pairs);
    }

    /// Encodes the base backup's metadata buckets as a bbolt file.
    ///
    /// # Errors
    /// [`Error::InvalidSnapshot`] if bbolt does not support the page size or cannot store a pair.
    pub(crate) fn to_file(&self, page_size: usize) -> Result<Vec<u8>, Error> {
        let layout = Layout::new(page_size, page_size).ok_or(rekindle_etcd::Error::NotEtcd)?;
        let mut writer = BulkWriter::new(Vec::new(), layout)?;
        for (name, pairs) in &self.buckets {
            let mut bucket = writer.bucket(name)?;
            for (key, value) in pairs {
                bucket.put(key, value)?;
            }
            writer = bucket.finish()?;
        }
        let finished = writer.finish()?;
        let mut frame = finished.out;
        let metas = frame.iter_mut().zip(&finished.metas);
        metas.for_each(|(byte, meta)| *byte = *meta);
        Ok(frame)
    }
}

/// A visitor that builds a [`Frame`] from a bbolt file.
struct FrameVisitor {
    frame: Frame,
    bucket: Vec<u8>,
}

impl Visit for FrameVisitor {
    type Stop = Error;

    fn bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.bucket = name.to_vec();
        self.frame.ensure_bucket(name);
        Ok(())
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), Error> {
        if self.bucket == schema::KEY {
            // As on writing, the last record does not count towards the size limit.
            self.frame.set_last_record(pair.key, pair.value);
            return Ok(());
        }
        self.frame.add(&self.bucket, pair)
    }

    fn damage(&mut self, part: Part, damage: &Damage) -> Result<(), Error> {
        reject_corruption(part, damage)
    }
}

/// Rejects corruption of a database's contents. Corrupt bookkeeping, such as the freelist, is
/// tolerated.
///
/// # Errors
/// [`Error::InvalidSnapshot`] if the contents are corrupt.
pub(crate) fn reject_corruption(part: Part, damage: &Damage) -> Result<(), Error> {
    match part {
        Part::Bookkeeping => Ok(()),
        Part::Content => {
            let damage = rekindle_bolt::Error::from(damage.clone());
            Err(rekindle_etcd::Error::from(damage).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_round_trips() {
        let mut frame = Frame::default();
        frame.ensure_bucket(b"empty");
        let pair = |key, value| Pair { key, value, is_bucket: false };
        frame.add(b"lease", pair(b"a", b"1")).unwrap();
        frame.add(b"lease", pair(b"b", b"")).unwrap();
        frame.set_last_record(b"first", b"x");
        frame.set_last_record(b"last", b"");
        let mut other = Frame::default();
        other.add(b"lease", pair(b"aa", b"3")).unwrap();
        other.add(b"lease", pair(b"b", b"4")).unwrap();
        frame.add_missing(b"lease", other).unwrap();
        let leases = [(b"a", b"1".as_slice()), (b"b", b"")]
            .map(|(key, value)| (key.to_vec(), value.to_vec()));
        let mut want = leases.to_vec();
        want.insert(1, (b"aa".to_vec(), b"3".to_vec()));
        assert_eq!(frame.buckets[b"lease".as_slice()], want);
        let file = frame.to_file(4096).unwrap();
        let (read, page_size) = Frame::parse(&file).unwrap();
        assert_eq!((read.buckets, page_size), (frame.buckets, 4096));
    }
}
