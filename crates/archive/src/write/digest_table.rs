//! The digest table lists the records of a cluster's last base backup. It is kept in the spool of
//! the host that wrote the backup, so that the next snapshot can be compared record by record
//! without reading the archive. If the table is missing, the next base backup is written in full.
//!
//! ```text
//! 16   "rekindle table 2"
//! 32   key of the value hashes
//! rows, in record order
//!    varint  revision, minus that of the previous row
//!    varint  2 x sub-revision, + 1 for a tombstone
//!    varint  index of the record in its part
//!    16      KeyHash of the record's etcd key
//!    16      keyed hash of the record's value
//! sized  name of the base backup
//! 32     digest of the base backup's body
//! the base backup without its frame
//! 8    offset at which the rows end
//! 32   BLAKE3 of all preceding bytes
//! ```

use crate::error::Error;
use crate::format::base::{Base, Part};
use crate::format::block::{pack_sub_revision, unpack_record_key};
use crate::format::cursor::{Cursor, EncodeExt};
use crate::format::filter::KeyHash;
use crate::format::{DIGEST_LEN, DigestDomain, FormatError, Hasher};
use crate::log::digest_row::{DigestRow, HASH_KEY_LEN, VALUE_HASH_LEN, ValueHasher};
use rekindle_etcd::Revision;
use rekindle_os::directory::{Directory, recreate_file};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 16] = b"rekindle table 2";
const BUFFER_BYTES: usize = 1 << 20;
/// The digest table is synced after this many bytes. A large sync would delay etcd's own syncs if
/// its WAL is on the same disk.
const SYNC_INTERVAL_BYTES: u64 = 4 << 20;

/// Writes a new digest table to a temporary file next to the one that it replaces.
pub(crate) struct TableWriter {
    path: PathBuf,
    file: BufWriter<File>,
    digest: Hasher,
    row: Vec<u8>,
    prev_revision: Revision,
    bytes: u64,
    synced: u64,
}

impl TableWriter {
    /// Starts a digest table that will be renamed to `path`.
    pub(crate) fn create(path: &Path, hasher: &ValueHasher) -> Result<Self, Error> {
        let failed = |error| spool_error(path, &error);
        let part = temp_path(path);
        if let Some(folder) = path.parent() {
            Directory::create(folder).map_err(failed)?;
        }
        let file = recreate_file(&part).map_err(failed)?;
        let mut table = Self {
            path: path.to_owned(),
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            digest: DigestDomain::Table.hasher(),
            row: Vec::new(),
            prev_revision: Revision::default(),
            bytes: 0,
            synced: 0,
        };
        table.write(MAGIC)?;
        table.write(&hasher.0)?;
        Ok(table)
    }

    pub(crate) fn add(&mut self, row: &DigestRow) -> Result<(), Error> {
        let mut bytes = std::mem::take(&mut self.row);
        bytes.clear();
        bytes.put_varint(row.key.revision.get().abs_diff(self.prev_revision.get()));
        bytes.put_varint(pack_sub_revision(row.key));
        bytes.put_varint(row.index);
        bytes.extend_from_slice(&row.key_hash.to_bytes());
        bytes.extend_from_slice(&row.value_hash);
        self.prev_revision = row.key.revision;
        let written = self.write(&bytes);
        self.row = bytes;
        written
    }

    /// Appends the description of the base backup, syncs the table and renames it into place.
    pub(crate) fn commit(
        mut self,
        name: &str,
        body: &[u8; DIGEST_LEN],
        base: &Base,
    ) -> Result<(), Error> {
        let rows_end = self.bytes;
        let mut end = Vec::new();
        end.put_length_prefixed(name.as_bytes());
        end.extend_from_slice(body);
        let frameless = Base { frame: Vec::new(), parts: base.parts.clone(), ..*base };
        end.extend(frameless.encode().map_err(|fault| corrupt(&self.path, fault))?);
        end.extend_from_slice(&rows_end.to_le_bytes());
        self.write(&end)?;
        let digest = self.digest.finalize();
        let path = self.path.clone();
        let mut save = || -> io::Result<()> {
            self.file.write_all(&digest)?;
            self.file.flush()?;
            self.file.get_ref().sync_all()?;
            std::fs::rename(temp_path(&path), &path)
        };
        save().map_err(|error| spool_error(&path, &error))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        let mut write = || {
            self.file.write_all(bytes)?;
            if self.bytes - self.synced >= SYNC_INTERVAL_BYTES {
                self.synced = self.bytes;
                self.file.get_ref().sync_data()?;
            }
            Ok(())
        };
        write().map_err(|error| spool_error(&self.path, &error))
    }
}

impl Drop for TableWriter {
    fn drop(&mut self) {
        // After a commit, the temporary file no longer exists.
        let _ = std::fs::remove_file(temp_path(&self.path));
    }
}

/// A digest table whose checksum was verified.
pub(crate) struct DigestTable {
    /// The object name of the base backup that the table describes.
    pub base: String,
    /// The digest of the body of the base backup that the table describes.
    pub body_digest: [u8; DIGEST_LEN],
    /// The parts (packs and log ranges) of the base backup that the table describes.
    pub parts: Vec<Part>,
    rows: RowReader,
}

/// Reads the rows of a digest table, one per record, in order.
pub(crate) struct RowReader {
    /// The keyed hasher that produced the rows' value hashes.
    pub hasher: ValueHasher,
    file: io::Take<BufReader<File>>,
    path: PathBuf,
    prev_revision: Revision,
}

impl DigestTable {
    /// Opens and verifies the digest table at `path`. Returns `None` if the file does not exist.
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, Error> {
        let failed = |error: io::Error| spool_error(path, &error);
        let mut file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed)?,
        };
        let (rows_end, end) = read_trailer(&mut file).map_err(failed)?;
        let Some(end) = end else { return Err(corrupt(path, CHECKSUM_MISMATCH)) };
        let mut cursor = Cursor::new(&end, ERROR_SUBJECT);
        let mut parse = || {
            let base = String::from_utf8_lossy(cursor.length_prefixed()?).into_owned();
            let body = cursor.array()?;
            Ok((base, body, Base::parse(cursor.rest())?.parts))
        };
        let (base, body, parts) = parse().map_err(|fault| corrupt(path, fault))?;
        file.seek(SeekFrom::Start(MAGIC.len() as u64)).map_err(failed)?;
        let mut hasher = ValueHasher([0; HASH_KEY_LEN]);
        file.read_exact(&mut hasher.0).map_err(failed)?;
        let rows = rows_end.saturating_sub((MAGIC.len() + HASH_KEY_LEN) as u64);
        let file = BufReader::with_capacity(BUFFER_BYTES, file).take(rows);
        let rows =
            RowReader { hasher, file, path: path.to_owned(), prev_revision: Revision::default() };
        Ok(Some(Self { base, body_digest: body, parts, rows }))
    }

    pub(crate) fn into_rows(self) -> RowReader {
        self.rows
    }
}

const ERROR_SUBJECT: &str = "the digest table";
const CHECKSUM_MISMATCH: FormatError = FormatError::DigestMismatch { what: ERROR_SUBJECT };

/// Verifies a digest table's checksum. Returns the offset at which the rows end and the trailer
/// after them, which is `None` if the table is invalid.
fn read_trailer(file: &mut File) -> io::Result<(u64, Option<Vec<u8>>)> {
    let len = file.metadata()?.len();
    let Some(digested) = len.checked_sub(DIGEST_LEN as u64) else { return Ok((0, None)) };
    let mut digest = DigestDomain::Table.hasher();
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, &*file).take(digested);
    let mut magic = [0; MAGIC.len()];
    let begins = reader.read_exact(&mut magic).is_ok() && magic == *MAGIC;
    digest.update(&magic);
    loop {
        let bytes = reader.fill_buf()?;
        if bytes.is_empty() {
            break;
        }
        digest.update(bytes);
        let len = bytes.len();
        reader.consume(len);
    }
    let mut want = [0; DIGEST_LEN];
    reader.into_inner().read_exact(&mut want)?;
    if !begins || digest.finalize() != want {
        return Ok((0, None));
    }
    let mut number = [0; 8];
    file.seek(SeekFrom::Start(digested.saturating_sub(8)))?;
    file.read_exact(&mut number)?;
    let rows_end = u64::from_le_bytes(number);
    file.seek(SeekFrom::Start(rows_end))?;
    let mut end = Vec::new();
    Read::by_ref(file).take(digested.saturating_sub(rows_end + 8)).read_to_end(&mut end)?;
    Ok((rows_end, Some(end)))
}

impl RowReader {
    /// The next record's row, or `None` at the end of the digest table.
    pub(crate) fn next_row(&mut self) -> Result<Option<DigestRow>, Error> {
        let path = self.path.clone();
        self.read_row().map_err(|error| spool_error(&path, &error))
    }

    fn read_row(&mut self) -> io::Result<Option<DigestRow>> {
        if self.file.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let invalid = || io::Error::from(io::ErrorKind::InvalidData);
        let revision = self.prev_revision.later(self.varint()?).ok_or_else(invalid)?;
        let key = unpack_record_key(revision, self.varint()?);
        let number = self.varint()?;
        let (mut name, mut value) = ([0; 16], [0; VALUE_HASH_LEN]);
        self.file.read_exact(&mut name)?;
        self.file.read_exact(&mut value)?;
        self.prev_revision = revision;
        Ok(Some(DigestRow {
            key,
            index: number,
            key_hash: KeyHash::from_bytes(name),
            value_hash: value,
        }))
    }

    fn varint(&mut self) -> io::Result<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let mut byte = [0];
            self.file.read_exact(&mut byte)?;
            let [byte] = byte;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }
}

fn temp_path(path: &Path) -> PathBuf {
    path.with_added_extension("part")
}

fn corrupt(path: &Path, error: FormatError) -> Error {
    Error::corrupt(&path.display().to_string(), error)
}

fn spool_error(path: &Path, error: &io::Error) -> Error {
    Error::Spool { path: path.display().to_string(), cause: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::block::tests::record_key;
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::Index;

    fn rows() -> Vec<DigestRow> {
        let row = |n: i64| DigestRow {
            key: record_key(n * n, n % 3, n % 7 == 0),
            index: n.unsigned_abs() * 1000,
            key_hash: KeyHash::of(&n.to_le_bytes()),
            value_hash: [n as u8; VALUE_HASH_LEN],
        };
        (1..100).map(row).collect()
    }

    fn write(path: &Path) {
        let mut table = TableWriter::create(path, &ValueHasher([3; HASH_KEY_LEN])).unwrap();
        rows().iter().for_each(|row| table.add(row).unwrap());
        let (parts, frame) = (Vec::new(), vec![1; 100]);
        let base = Base { hash: 1, is_kubernetes: true, erased: 0, parts, frame };
        table.commit("its name", &[7; DIGEST_LEN], &base).unwrap();
    }

    #[test]
    fn table_round_trips() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("spool/a.table");
        assert!(DigestTable::open(&path).unwrap().is_none());
        drop(TableWriter::create(&path, &ValueHasher([3; HASH_KEY_LEN])).unwrap());
        assert!(DigestTable::open(&path).unwrap().is_none(), "the table was not committed");
        write(&path);
        let table = DigestTable::open(&path).unwrap().unwrap();
        assert_eq!((table.base.as_str(), table.body_digest), ("its name", [7; DIGEST_LEN]));
        let mut read = table.into_rows();
        assert_eq!(read.hasher.0, [3; HASH_KEY_LEN]);
        for row in rows() {
            assert_eq!(read.next_row().unwrap(), Some(row));
        }
        assert_eq!(read.next_row().unwrap(), None);
        let files = std::fs::read_dir(path.parent().unwrap()).unwrap();
        assert_eq!(files.count(), 1, "no .part file remains");
    }

    #[test]
    fn rejects_corrupt_table() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.table");
        write(&path);
        let whole = std::fs::read(&path).unwrap();
        for at in (0..whole.len()).step_by(3) {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            std::fs::write(&path, &changed).unwrap();
            assert!(DigestTable::open(&path).is_err(), "byte {at} changed");
            std::fs::write(&path, &whole[..at]).unwrap();
            assert!(DigestTable::open(&path).is_err(), "cut at {at}");
        }
    }
    /// Appends a valid checksum to arbitrary bytes.
    fn with_checksum(bytes: &[u8]) -> Vec<u8> {
        [bytes, &DigestDomain::Table.digest(&[bytes])].concat()
    }

    proptest! {
        /// Any table with a valid checksum is either read to its end or rejected.
        #[test]
        fn any_table_is_read_or_refused(
            changes in vec((any::<Index>(), any::<u8>()), 0..6),
            cut in option::of(any::<Index>()),
            rows_end in option::of(any::<u64>()),
        ) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("a.table");
            write(&path);
            let mut bytes = std::fs::read(&path).unwrap();
            bytes.truncate(bytes.len() - DIGEST_LEN);
            for (at, byte) in &changes {
                let at = MAGIC.len() + at.index(bytes.len() - MAGIC.len());
                bytes[at] = *byte;
            }
            if let Some(cut) = cut {
                bytes.truncate(MAGIC.len() + cut.index(bytes.len() - MAGIC.len()));
            }
            if let Some(rows_end) = rows_end {
                bytes.truncate(bytes.len().saturating_sub(8).max(MAGIC.len()));
                bytes.extend_from_slice(&rows_end.to_le_bytes());
            }
            std::fs::write(&path, with_checksum(&bytes)).unwrap();
            if let Ok(table) = DigestTable::open(&path) {
                let mut rows = table.unwrap().into_rows();
                let mut count = 0;
                while let Ok(Some(_)) = rows.next_row() {
                    count += 1;
                }
                prop_assert!(count <= bytes.len() / 34, "a row has at least 34 bytes");
            }
        }
    }
}
