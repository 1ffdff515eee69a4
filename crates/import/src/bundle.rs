//! Selects and extracts one database from a tar or zip file, which may contain several. Entries that
//! are compressed, or are tar or zip files themselves, are searched too.

use crate::packing::{
    Codec, MAX_LAYERS, MAX_UNPACKED_BYTES, OuterFormat, UnpackError, copy_snapshot, peek,
};
use rekindle_etcd::digest::has_digest;
use rekindle_etcd::header::has_magic;
use std::io::{self, BufReader, Read, Seek, Write};

/// Size limit of a zip file inside a bundle, in bytes. It is read into memory, because its list of
/// entries is at its end.
const NESTED_ZIP_BYTES_MAX: u64 = 64 << 20;

/// An entry of a bundle that begins like a bbolt database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    /// The entry's path without a leading `./`, after that of a nested tar or zip file that contains
    /// it. Unprintable bytes are escaped.
    pub name: String,
    /// The size after decompression.
    pub bytes: u64,
    /// The entry's position among all databases.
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
    /// The names of the encrypted entries, and of the packed ones that cannot be unpacked. They may
    /// contain snapshots.
    pub unopened: Vec<String>,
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
    unopened: Vec<String>,
    /// Number of databases that were found, including replaced ones.
    seen: usize,
    /// The position of the entry that is in the output, if it was copied completely.
    extracted: Option<usize>,
    /// The first read error.
    read_error: Option<io::Error>,
}

/// Writes the database called `entry` in a tar to `out`. Without a name it is the only database, or
/// else the only complete snapshot.
pub(crate) fn from_tar(
    mut input: impl Read,
    entry: Option<&str>,
    out: &mut (impl Write + Seek),
    max_bytes: u64,
) -> Result<BundleSelection, UnpackError> {
    let mut scan = BundleScan::new(entry, out, max_bytes);
    let result = scan.scan_tar(&mut input, "", 0);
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
    let result = scan.scan_zip(BufReader::new(input), "", 0);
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
            unopened: contents.unopened,
        })
    }

    /// Whether a database would be selected if the bundle ended with it. `bytes` is unknown for a
    /// compressed one, which is taken for a snapshot.
    fn is_wanted(&self, name: &str, bytes: Option<u64>) -> bool {
        let earlier = &self.contents.databases;
        match self.entry {
            Some(wanted) => wanted == name,
            None if bytes.is_none_or(has_digest) => !earlier.iter().any(Database::is_snapshot),
            None => earlier.is_empty(),
        }
    }

    /// Visits the entries of a zip file that is inside `layers` packed entries.
    fn scan_zip(
        &mut self,
        input: impl Read + Seek,
        prefix: &str,
        layers: usize,
    ) -> Result<(), UnpackError> {
        let damaged = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let mut archive = zip::ZipArchive::new(input).map_err(damaged)?;
        for position in 0..archive.len() {
            let result = match archive.by_index(position) {
                Ok(mut file) => {
                    let name = format!("{prefix}{}", printable(file.name_raw()));
                    self.visit(&name, Some(file.size()), &mut file, layers)
                }
                Err(error) => Err(damaged(error).into()),
            };
            // Entries of a zip file are independent, so the later ones may still be readable.
            self.record_read_error(result)?;
        }
        Ok(())
    }

    /// Like [`Self::scan_zip`], for a tar.
    fn scan_tar(
        &mut self,
        input: &mut dyn Read,
        prefix: &str,
        layers: usize,
    ) -> Result<(), UnpackError> {
        for file in tar::Archive::new(input).entries()? {
            let mut file = file?;
            let name = format!("{prefix}{}", printable(&file.path_bytes()));
            let is_velero = [&b"metadata/version"[..], b"resources/"]
                .iter()
                .any(|start| file.path_bytes().starts_with(start));
            if is_velero && layers == 0 && self.contents.databases.is_empty() {
                return Err(UnpackError::Unsupported {
                    what: "a Velero backup, which contains Kubernetes objects as JSON and no etcd \
                           database",
                    remedy: "restore this backup with Velero",
                });
            }
            self.visit(&name, Some(file.size()), &mut file, layers)?;
        }
        Ok(())
    }

    /// Looks for databases in an entry. Its size `bytes` is unknown once it has been decompressed.
    fn visit(
        &mut self,
        name: &str,
        bytes: Option<u64>,
        mut content: &mut dyn Read,
        layers: usize,
    ) -> Result<(), UnpackError> {
        if let Some((parent, _)) = name.rsplit_once("wal/").filter(|_| name.ends_with(".wal")) {
            self.contents.wal_parents.push(parent.to_owned());
        }
        let head = peek(&mut content)?;
        let mut whole = head.as_slice().chain(content);
        if has_magic(&head) {
            let copied = self.copy_database(name, bytes, &mut whole);
            // The entries after a corrupt compressed one are still readable.
            return if bytes.is_none() { self.record_read_error(copied) } else { copied };
        }
        let opened = match OuterFormat::detect(&head) {
            Ok(None) => return Ok(()),
            Ok(Some(format)) if layers < MAX_LAYERS => {
                self.open(name, format, &mut whole, layers + 1)
            }
            _ => Ok(false),
        };
        match opened {
            Ok(true) => {}
            Err(UnpackError::Io(error)) if error.kind() == io::ErrorKind::StorageFull => {
                return Err(error.into());
            }
            Err(error @ UnpackError::TooLarge { .. }) => return Err(error),
            // The two bytes that mark zlib also begin other files.
            Err(_)
                if matches!(
                    OuterFormat::detect(&head),
                    Ok(Some(OuterFormat::Stream(Codec::Zlib)))
                ) => {}
            Ok(false) | Err(_) => self.contents.unopened.push(name.to_owned()),
        }
        Ok(())
    }

    /// Visits the content of a packed entry. Returns `false` if it is too large for that.
    fn open(
        &mut self,
        name: &str,
        format: OuterFormat,
        content: &mut dyn Read,
        layers: usize,
    ) -> Result<bool, UnpackError> {
        let prefix = format!("{name}/");
        match format {
            OuterFormat::Stream(codec) => {
                self.visit(name, None, &mut codec.decompress(BufReader::new(content))?, layers)?;
            }
            OuterFormat::Tar => self.scan_tar(content, &prefix, layers)?,
            OuterFormat::Zip => {
                let mut zip = Vec::new();
                if content.take(NESTED_ZIP_BYTES_MAX).read_to_end(&mut zip)? as u64
                    == NESTED_ZIP_BYTES_MAX
                {
                    return Ok(false);
                }
                self.scan_zip(io::Cursor::new(zip), &prefix, layers)?;
            }
        }
        Ok(true)
    }

    /// Lists a database, and writes it to the output if it is wanted.
    fn copy_database(
        &mut self,
        name: &str,
        bytes: Option<u64>,
        content: &mut dyn Read,
    ) -> Result<(), UnpackError> {
        // As with tar itself, an appended entry replaces an earlier one with the same name.
        self.contents.databases.retain(|earlier| earlier.name != name);
        let is_wanted =
            self.is_wanted(name, bytes) && bytes.is_none_or(|bytes| bytes <= self.max_bytes);
        let position = self.contents.seen;
        self.contents.seen += 1;
        let copied = if is_wanted {
            self.contents.extracted = None;
            self.out.rewind()?;
            copy_snapshot(content, self.out, bytes.unwrap_or(self.max_bytes))
        } else {
            bytes.map_or_else(|| copy_snapshot(content, &mut io::sink(), MAX_UNPACKED_BYTES), Ok)
        };
        let size = bytes.or(copied.as_ref().ok().copied()).unwrap_or(0);
        self.contents.databases.push(Database { name: name.to_owned(), bytes: size, position });
        match copied {
            Ok(copied) if copied == size => {}
            Ok(_) | Err(UnpackError::TooLarge { .. }) if bytes.is_some() => {
                let what = format!(
                    "size mismatch: {name} should have {size} bytes, but has a different size"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, what).into());
            }
            other => return other.map(drop),
        }
        if is_wanted {
            self.contents.extracted = Some(position);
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
