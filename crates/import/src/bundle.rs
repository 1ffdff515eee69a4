//! Selects and extracts one database from a tar or zip file, which may contain several.

use crate::packing::{UnpackError, copy_snapshot, peek};
use rekindle_etcd::digest::has_digest;
use rekindle_etcd::header::{has_magic, is_age_file};
use std::io::{self, BufReader, Read, Seek, Write};

/// The first bytes of gzip, zstd, zip, xz and bzip2 files.
const PACKED_MAGICS: [&[u8]; 5] =
    [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"PK\x03\x04", b"\xfd7zXZ", b"BZh"];

/// An entry of a bundle that begins like a bbolt database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    /// The entry's path without a leading `./`. Unprintable bytes are escaped.
    pub name: String,
    /// The size after decompression.
    pub bytes: u64,
    /// The entry's position among all entries.
    position: usize,
}

impl Database {
    /// Whether the entry's size is that of a complete snapshot, which ends with a SHA-256.
    pub fn is_snapshot(&self) -> bool {
        has_digest(self.bytes)
    }
}

/// The database that was extracted from a bundle, and the entries that were not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundleSelection {
    /// The extracted database.
    pub extracted: Database,
    /// The other databases.
    pub others: Vec<Database>,
    /// Whether the extracted database belongs to a data directory whose WAL is in the bundle, too.
    pub has_wal: bool,
    /// The names of compressed or encrypted entries. They may contain snapshots, and are not opened.
    pub packed_entries: Vec<String>,
}

/// Why no database of a bundle was selected.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    /// Several databases are equally suitable.
    #[error("the file contains more than one etcd database")]
    Ambiguous,
    /// No database has the requested name.
    #[error("the file contains no etcd database with the given name")]
    NoSuchEntry,
    /// Part of the bundle is unreadable, and may have held a more suitable database.
    #[error("part of the file is unreadable: {0}")]
    Incomplete(io::Error),
}

/// The result of one pass over a bundle.
#[derive(Default)]
struct BundleContents {
    databases: Vec<Database>,
    /// The directories that contain `wal/*.wal`, each with a trailing slash or empty.
    wal_parents: Vec<String>,
    packed_entries: Vec<String>,
    /// The position of the entry that is in the output, if it was copied completely.
    extracted: Option<usize>,
    /// The first read error.
    read_error: Option<io::Error>,
}

/// Writes the database called `entry` in a tar to `out`. Without a name it is the only database, or
/// else the only complete snapshot.
pub(crate) fn from_tar(
    input: impl Read,
    entry: Option<&str>,
    out: &mut (impl Write + Seek),
    max_bytes: u64,
) -> Result<BundleSelection, UnpackError> {
    let mut scan = BundleScan::new(entry, out, max_bytes);
    let result = scan.scan_tar(input);
    scan.finish(result)
}

/// Like [`from_tar`], for a zip file.
pub(crate) fn from_zip(
    input: impl Read + Seek,
    entry: Option<&str>,
    out: &mut (impl Write + Seek),
    max_bytes: u64,
) -> Result<BundleSelection, UnpackError> {
    let mut scan = BundleScan::new(entry, out, max_bytes);
    let result = scan.scan_zip(BufReader::new(input));
    scan.finish(result)
}

impl BundleContents {
    fn select(&mut self, entry: Option<&str>) -> Result<Database, UnpackError> {
        let all = &self.databases;
        if let Some(named) = all.iter().find(|found| Some(found.name.as_str()) == entry) {
            return Ok(named.clone());
        }
        let snapshots: Vec<_> = all.iter().filter(|found| found.is_snapshot()).collect();
        let fault = match (self.read_error.take(), all.as_slice(), snapshots.as_slice()) {
            (Some(damage), [], _) => return Err(damage.into()),
            (None, [], _) => return Err(UnpackError::NoSnapshot),
            (Some(damage), ..) => SelectError::Incomplete(damage),
            _ if entry.is_some() => SelectError::NoSuchEntry,
            (None, [only], _) | (None, _, &[only]) => return Ok(only.clone()),
            _ => SelectError::Ambiguous,
        };
        Err(UnpackError::NotSelected { fault, databases: all.clone() })
    }
}

/// The only pass over a bundle, which may come from a pipe. Each database that is more suitable
/// than the ones before it overwrites the output.
struct BundleScan<'a, W> {
    contents: BundleContents,
    /// The name of the requested database.
    entry: Option<&'a str>,
    out: &'a mut W,
    max_bytes: u64,
}

impl<'a, W: Write + Seek> BundleScan<'a, W> {
    fn new(entry: Option<&'a str>, out: &'a mut W, max_bytes: u64) -> Self {
        let entry = entry.map(|name| name.trim_start_matches("./"));
        Self { contents: BundleContents::default(), entry, out, max_bytes }
    }

    /// Selects the database once the scan has ended with `result`.
    fn finish(mut self, result: Result<(), UnpackError>) -> Result<BundleSelection, UnpackError> {
        self.record_read_error(result)?;
        let mut contents = self.contents;
        let used = contents.select(self.entry)?;
        if used.bytes > self.max_bytes {
            return Err(UnpackError::TooLarge { most: self.max_bytes });
        }
        if contents.extracted != Some(used.position) {
            let databases = contents.databases;
            let ambiguous = UnpackError::NotSelected { fault: SelectError::Ambiguous, databases };
            return Err(contents.read_error.map_or(ambiguous, UnpackError::Io));
        }
        let member = used.name.strip_suffix("snap/db");
        let has_wal = contents.wal_parents.iter().any(|parent| Some(parent.as_str()) == member);
        contents.databases.retain(|other| *other != used);
        Ok(BundleSelection {
            extracted: used,
            others: contents.databases,
            has_wal,
            packed_entries: contents.packed_entries,
        })
    }

    /// Whether `found` would be selected if the bundle ended with it.
    fn is_wanted(&self, found: &Database) -> bool {
        let earlier = &self.contents.databases;
        match self.entry {
            Some(name) => name == found.name,
            None if found.is_snapshot() => !earlier.iter().any(Database::is_snapshot),
            None => earlier.is_empty(),
        }
    }

    fn scan_zip(&mut self, input: impl Read + Seek) -> Result<(), UnpackError> {
        let damaged = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let mut archive = zip::ZipArchive::new(input).map_err(damaged)?;
        for position in 0..archive.len() {
            let result = match archive.by_index(position) {
                Ok(file) => self.visit(position, printable(file.name_raw()), file.size(), file),
                Err(error) => Err(damaged(error).into()),
            };
            // Entries of a zip file are independent, so the later ones may still be readable.
            self.record_read_error(result)?;
        }
        Ok(())
    }

    fn scan_tar(&mut self, input: impl Read) -> Result<(), UnpackError> {
        for (position, file) in tar::Archive::new(input).entries()?.enumerate() {
            let file = file?;
            let path = file.path_bytes();
            let is_velero =
                path.starts_with(b"metadata/version") || path.starts_with(b"resources/");
            if is_velero && self.contents.databases.is_empty() {
                return Err(UnpackError::Unsupported {
                    what: "a Velero backup, which contains Kubernetes objects as JSON and no etcd \
                           database",
                    remedy: "restore this backup with Velero",
                });
            }
            let name = printable(&path);
            self.visit(position, name, file.size(), file)?;
        }
        Ok(())
    }

    fn visit(
        &mut self,
        position: usize,
        name: String,
        bytes: u64,
        mut content: impl Read,
    ) -> Result<(), UnpackError> {
        if let Some((parent, _)) = name.rsplit_once("wal/").filter(|_| name.ends_with(".wal")) {
            self.contents.wal_parents.push(parent.to_owned());
        }
        let head = peek(&mut content)?;
        if !has_magic(&head) {
            if is_age_file(&head) || PACKED_MAGICS.iter().any(|magic| head.starts_with(magic)) {
                self.contents.packed_entries.push(name);
            }
            return Ok(());
        }
        let found = Database { name, bytes, position };
        // As with tar itself, an appended entry replaces an earlier one with the same name.
        self.contents.databases.retain(|earlier| earlier.name != found.name);
        let is_wanted = self.is_wanted(&found) && bytes <= self.max_bytes;
        self.contents.databases.push(found.clone());
        if !is_wanted {
            return Ok(());
        }
        self.contents.extracted = None;
        self.out.rewind()?;
        match copy_snapshot(head.as_slice().chain(content), self.out, bytes) {
            Ok(copied) if copied == bytes => self.contents.extracted = Some(position),
            Ok(_) | Err(UnpackError::TooLarge { .. }) => {
                let what = format!(
                    "size mismatch: {} should have {bytes} bytes, but has a different size",
                    found.name
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, what).into());
            }
            Err(fault) => return Err(fault),
        }
        Ok(())
    }

    /// Records a read error, which does not prevent the extraction of an entry that is selected by name.
    fn record_read_error(&mut self, result: Result<(), UnpackError>) -> Result<(), UnpackError> {
        match result {
            Err(UnpackError::Io(error)) if error.kind() != io::ErrorKind::StorageFull => {
                self.contents.read_error.get_or_insert(error);
                Ok(())
            }
            result => result,
        }
    }
}

fn printable(path: &[u8]) -> String {
    let name = match std::str::from_utf8(path) {
        Ok(name) if !name.contains(char::is_control) => name.to_owned(),
        _ => path.escape_ascii().to_string(),
    };
    name.trim_start_matches("./").to_owned()
}
