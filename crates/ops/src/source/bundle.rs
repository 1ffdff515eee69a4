//! Snapshots in pipes, in encrypted or compressed files, and in bundles (tar or zip). `FILE#ENTRY`
//! selects one database of a bundle.

use super::download::unnamed_file;
use super::foreign::objects::{available_space, too_large_error};
use super::{Omission, SourceOptions};
use crate::access::key_files::{BackupKind, load_identities, with_default_identities};
use crate::access::snapshots::configured_identities;
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::FailureKind;
use crate::runtime::options::ReadKeyOptions;
use crate::runtime::text;
use rekindle_archive::decrypt_stream;
use rekindle_bolt::salvage::Pages;
use rekindle_datadir::FileSource;
use rekindle_etcd::header::is_age_file;
use rekindle_etcd::{Backend, Error};
use rekindle_import::{
    BundleSelection, Database, SelectError, UnpackError, Unpacked, is_packed, is_zip, peek, unpack,
    unpack_stream,
};
use rekindle_os::advice;
use rekindle_os::command::quote_for_display;
use rekindle_os::gentle::FileWriter;
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;

/// Splits `FILE#ENTRY` or `URL#ENTRY`. An existing file whose own name contains `#` is not split.
pub fn split_entry(text: &str) -> (&str, Option<&str>) {
    let local = |text| Path::new(str::strip_prefix(text, "file://").unwrap_or(text));
    let is_url = text.contains("://") && !text.starts_with("file://");
    if !text.contains('#') || (!is_url && local(text).exists()) {
        return (text, None);
    }
    let mut splits = text.match_indices('#').map(|(at, _)| (&text[..at], &text[at + 1..]));
    let split = splits
        .find(|(file, _)| is_url || local(file).metadata().is_ok_and(|found| !found.is_dir()));
    split.map_or((text, None), |(file, entry)| (file, Some(entry)))
}

/// A database that was unpacked into the staging directory.
pub(super) struct ExtractedDatabase {
    pub file: FileSource,
    /// The database's name in the tar or zip file; `None` if the file was only compressed.
    pub entry: Option<String>,
    /// The data of the tar or zip file that the database may lack.
    pub omitted: Vec<Omission>,
}

/// Which irregularities of a source are errors.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Strictness {
    /// All of them.
    Strict,
    /// A compressed file may be truncated, and a database may begin with any bytes. Keys that the
    /// source does not need are ignored, because they may be meant for another source.
    Lenient,
}

impl Strictness {
    /// Rejects key flags for an unencrypted source: the user may have named the wrong file.
    pub(super) fn refuse_keys(self, path: &Path, keys: &ReadKeyOptions) -> Result<(), Failure> {
        if self == Self::Lenient || (keys.identities.is_empty() && keys.fingerprint.is_none()) {
            return Ok(());
        }
        let message = format!(
            "{} is not an archive or an encrypted snapshot, so encryption keys cannot be used with it",
            path.display()
        );
        Err(Failure::usage(message).remedy("remove --identity and --fingerprint"))
    }
}

/// Unpacks one source into the staging directory.
pub(super) struct Unpacker<'a> {
    pub context: &'a Context,
    /// The name of the source, for messages.
    pub path: &'a Path,
    /// The database to take from a tar or zip.
    pub entry: Option<&'a str>,
    pub options: &'a SourceOptions<'a>,
    pub strictness: Strictness,
}

impl Unpacker<'_> {
    /// Whether a file that cannot be unpacked is to be used as it is. The first bytes of a corrupt
    /// database can be unreadable, or look like those of a compressed file.
    pub(super) fn is_corrupt_database(&self, file: &FileSource) -> bool {
        self.strictness == Strictness::Lenient && self.entry.is_none() && Pages::open(file).is_ok()
    }

    /// Decrypts and unpacks a file. Returns `None` if it is a plain file, which needs no spool.
    pub(super) fn unpack_file(
        &self,
        mut file: &File,
    ) -> Result<Option<ExtractedDatabase>, Failure> {
        let head = file.rewind().and_then(|()| peek(&mut file));
        let head = head.map_err(|error| Failure::io("reading", self.path, &error))?;
        if is_age_file(&head) {
            return self.decrypt(head.as_slice().chain(file)).map(Some);
        }
        self.strictness.refuse_keys(self.path, self.options.keys)?;
        if !is_packed(file).map_err(|error| unpack_failure(error, self.path))? {
            return self.entry.map_or(Ok(None), |_| Err(not_a_bundle_error(self.path)));
        }
        self.extract(Some(file), |out, most| unpack(file, self.entry, out, most)).map(Some)
    }

    /// Decrypts and unpacks input that can be read only once. Keys are ignored if it is not
    /// encrypted, because a caller cannot look at it first.
    pub(super) fn unpack_pipe(
        &self,
        mut pipe: impl Read + Send,
    ) -> Result<ExtractedDatabase, Failure> {
        let head = peek(&mut pipe).map_err(|error| Failure::io("reading", self.path, &error))?;
        let whole = head.as_slice().chain(pipe);
        if is_age_file(&head) { self.decrypt(whole) } else { self.unpack_plaintext(whole) }
    }

    fn decrypt(&self, encrypted: impl Read + Send) -> Result<ExtractedDatabase, Failure> {
        let (name, keys) = (self.path.display().to_string(), self.options.keys);
        if keys.fingerprint.is_some() && self.strictness == Strictness::Strict {
            let message =
                format!("--fingerprint requires an archive, but {name} is not an archive");
            return Err(Failure::usage(message).remedy("remove --fingerprint"));
        }
        let keys = &with_default_identities(self.context, &name, BackupKind::Snapshot, keys);
        let identities =
            load_identities(self.context, &name, keys, &configured_identities(self.context))?;
        let plaintext =
            decrypt_stream(&identities, BufReader::new(encrypted)).map_err(|error| {
                // A corrupt header cannot be told from one for other keys.
                let failure = Failure::new(Code::BadData, format!("{name}: {error}"));
                failure.of_kind(FailureKind::WrongKey).remedy(
                "set --identity to the private key that this snapshot was encrypted for, or use \
                 another copy of the snapshot",
            )
            })?;
        self.unpack_plaintext(plaintext)
    }

    fn unpack_plaintext(&self, mut input: impl Read + Send) -> Result<ExtractedDatabase, Failure> {
        let failed = |error: io::Error| unpack_failure(error.into(), self.path);
        let head = peek(&mut input).map_err(failed)?;
        let whole = head.as_slice().chain(input);
        if !is_zip(&head) {
            return self.extract(None, |out, most| unpack_stream(whole, self.entry, out, most));
        }
        // The list of entries is at the end of a zip file, so the file is stored first.
        let (zip, most) = self.staging_file()?;
        if io::copy(&mut whole.take(most + 1), &mut self.context.staging_writer(&zip))
            .map_err(failed)?
            > most
        {
            return Err(unpack_failure(UnpackError::TooLarge { most }, self.path));
        }
        self.extract(Some(&zip), |out, most| unpack(&zip, self.entry, out, most))
    }

    /// An unnamed file in the staging directory, and the number of bytes that it may take.
    fn staging_file(&self) -> Result<(File, u64), Failure> {
        let name = format!("unpack-{}.db", std::process::id());
        let spool = Spool::new(self.context, self.options.spool, &name)?;
        Ok((unnamed_file(&spool)?, available_space(&spool)?))
    }

    /// Accepts what was written to `out` before a truncated file ended, if the opening is lenient.
    fn keep_partial(&self, error: UnpackError, mut out: &File) -> Result<Unpacked, Failure> {
        let (bytes, name) = (out.stream_position().unwrap_or(0), self.path.display());
        match error {
            _ if self.strictness == Strictness::Strict => Err(unpack_failure(error, self.path)),
            UnpackError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof && bytes > 0 => {
                let size = text::format_bytes(bytes);
                self.context.warn(format!("{name} is truncated: only {size} could be unpacked"));
                Ok(Unpacked::Snapshot { packed: "truncated", bytes, selection: None })
            }
            UnpackError::NotDatabase(_)
            | UnpackError::Overlong { .. }
            | UnpackError::NoSnapshot => Err(unpack_failure(error, self.path)
                .remedy("unpack the database into a file, and specify that file instead")),
            _ => Err(unpack_failure(error, self.path)),
        }
    }

    /// Calls `write` with a staging file and its size limit, and opens the result. `bundle` is the
    /// input, if it can be read again.
    fn extract(
        &self,
        bundle: Option<&File>,
        write: impl FnOnce(&mut FileWriter<&File>, u64) -> Result<Unpacked, UnpackError>,
    ) -> Result<ExtractedDatabase, Failure> {
        let (file, most) = self.staging_file()?;
        let unpacked = write(&mut self.context.staging_writer(&file), most)
            .or_else(|error| self.keep_partial(error, &file))?;
        let Unpacked::Snapshot { bytes, selection, .. } = unpacked else {
            let message = format!("{} changed while it was read", self.path.display());
            return Err(Failure::new(Code::Failed, message));
        };
        if selection.is_none() && self.entry.is_some() {
            return Err(not_a_bundle_error(self.path));
        }
        let file = file.set_len(bytes).and_then(|()| FileSource::of(file));
        let file = file.map_err(|error| Failure::io("unpacking", self.path, &error))?;
        let Some(selection) = selection else {
            return Ok(ExtractedDatabase { file, entry: None, omitted: Vec::new() });
        };
        let name = selection.extracted.name.clone();
        self.context.info(format!("note: using the file {name} inside {}", self.path.display()));
        let omitted = self.omissions(selection, &file, bundle);
        Ok(ExtractedDatabase { file, entry: Some(name), omitted })
    }

    /// What the `extracted` database may lack of its bundle. An entry that the user named omits no other.
    fn omissions(
        &self,
        selection: BundleSelection,
        extracted: &FileSource,
        bundle: Option<&File>,
    ) -> Vec<Omission> {
        let BundleSelection { extracted: used, mut others, has_wal, unopened } = selection;
        let (path, name) = (self.path.display(), &used.name);
        let mut omitted = Vec::new();
        if has_wal {
            omitted.push(Omission::new(
                format!(
                    "{path} contains the WAL of {name}, which may have later acknowledged writes"
                ),
                "To apply the WAL, unpack the file, and specify the data directory as the source",
            ));
        }
        if self.entry.is_some() {
            return omitted;
        }
        others.retain(|other| {
            bundle.and_then(|bundle| self.is_newer(bundle, other, extracted)) != Some(false)
        });
        let keep = format!(
            "\n    To use {name}, specify {}",
            quote_for_display(&format!("{path}#{name}"))
        );
        if !others.is_empty() {
            omitted.push(Omission::new(
                format!("{path} contains a database that may be newer than {name}"),
                format!(
                    "Specify one of these as the source:{}{keep}",
                    list_databases(self.path, &others)
                ),
            ));
        }
        if !unopened.is_empty() {
            omitted.push(Omission::new(
                format!("{path} contains encrypted or unreadable files, which may hold a newer snapshot than {name}: {}", unopened.join(", ")),
                format!("To use one of those files, unpack {path}, and specify that file as the source.{keep}"),
            ));
        }
        omitted
    }

    /// Whether the entry `other` has a higher revision than `extracted`; `None` if either is unreadable.
    fn is_newer(&self, bundle: &File, other: &Database, extracted: &FileSource) -> Option<bool> {
        let (file, most) = self.staging_file().ok()?;
        unpack(bundle, Some(&other.name), &mut self.context.staging_writer(&file), most).ok()?;
        let revision = |file: &FileSource| Ok::<_, Error>(Backend::open(file)?.facts()?.revision());
        match revision(&FileSource::of(file).ok()?) {
            // Such as the database beside a snapshot of kubespray.
            Err(error) if error == Error::NotEtcd || error.is_empty_database() => Some(false),
            found => Some(found.ok()? > revision(extracted).ok()?),
        }
    }
}

/// One line for each database, with the argument that selects it.
fn list_databases(path: &Path, databases: &[Database]) -> String {
    let line = |database: &Database| {
        let source = quote_for_display(&format!("{}#{}", path.display(), database.name));
        let kind = if database.is_snapshot() { "snapshot" } else { "no SHA-256" };
        format!("\n  {source}  ({kind}, {})", text::format_bytes(database.bytes))
    };
    databases.iter().map(line).collect()
}

fn not_a_bundle_error(path: &Path) -> Failure {
    Failure::usage(format!(
        "cannot select an entry of {}: it is not a tar or zip file",
        path.display()
    ))
    .remedy("remove the # and the entry name from the source")
}

fn unpack_failure(error: UnpackError, path: &Path) -> Failure {
    let name = path.display();
    match error {
        UnpackError::Unsupported { what, remedy } => {
            Failure::new(Code::BadData, format!("cannot use {name} as a snapshot: it is {what}"))
                .remedy(remedy)
        }
        UnpackError::Io(error) if error.kind() == io::ErrorKind::StorageFull => {
            Failure::io("unpacking", path, &error).remedy(advice::alternative(
                "use --spool to choose a staging directory with more free space",
            ))
        }
        UnpackError::Leading(leading) => Failure::new(Code::BadData, format!("{name}: {leading}"))
            .remedy(format!(
                "remove them by piping the unpacked snapshot through: tail -c +{}",
                leading.count + 1
            )),
        UnpackError::TooLarge { most } => too_large_error(&name.to_string(), most),
        UnpackError::NotSelected { fault: error, databases } => {
            let code = match error {
                SelectError::Ambiguous => Code::Refused,
                SelectError::NoSuchEntry => Code::NotFound,
                SelectError::Incomplete(_) => Code::BadData,
            };
            Failure::new(code, format!("unpacking {name}: {error}")).remedy(advice!(
                "specify one of these entries as the source (",
                advice::mention("status"),
                format!(" shows the revision of each):{}", list_databases(path, &databases))
            ))
        }
        UnpackError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Failure::new(Code::BadData, format!("unpacking {name}: the file is truncated"))
                .remedy("use another copy of this file, or another backup")
        }
        error => Failure::new(Code::BadData, format!("unpacking {name}: {error}"))
            .remedy("use another copy of this file, or another backup"),
    }
}
