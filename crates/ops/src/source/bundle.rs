//! Snapshots in compressed files and in bundles (tar or zip). `FILE#ENTRY` selects one database of a bundle.

use super::download::unnamed_file;
use super::foreign::objects::{available_space, too_large_error};
use crate::access::spool::Spool;
use crate::context::Context;
use crate::error::Failure;
use crate::text;
use rekindle_datadir::FileSource;
use rekindle_import::{
    BundleSelection, Database, SelectError, UnpackError, Unpacked, is_packed, unpack,
};
use rekindle_os::exec::shell_quote;
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::path::Path;

/// Splits `FILE#ENTRY` or `URL#ENTRY`. An existing file whose own name contains `#` is not split.
pub(crate) fn split_entry(text: &str) -> (&str, Option<&str>) {
    let local = |text| Path::new(str::strip_prefix(text, "file://").unwrap_or(text));
    let is_url = text.contains("://") && !text.starts_with("file://");
    if !text.contains('#') || (!is_url && local(text).exists()) {
        return (text, None);
    }
    let mut splits = text.match_indices('#').map(|(at, _)| (&text[..at], &text[at + 1..]));
    let split = splits.find(|(file, _)| is_url || local(file).is_file());
    split.map_or((text, None), |(file, entry)| (file, Some(entry)))
}

/// A database that was unpacked into the staging directory.
pub(super) struct ExtractedDatabase {
    pub file: FileSource,
    /// The database's name in the tar or zip file; `None` if the file was only compressed.
    pub entry: Option<String>,
}

/// Unpacks the database in `packed`, which the user named as `path`. Returns `None` if the file is not packed.
pub(super) fn extract(
    context: &Context,
    packed: &File,
    path: &Path,
    entry: Option<&str>,
    spool: Option<&Path>,
) -> Result<Option<ExtractedDatabase>, Failure> {
    let failed = |error| unpack_failure(error, path);
    // Most files are not packed, and need no spool.
    if !is_packed(packed).map_err(failed)? {
        return entry.map_or(Ok(None), |_| Err(not_a_bundle_error(path)));
    }
    let spool = Spool::new(context, spool, &format!("unpack-{}.db", std::process::id()))?;
    let mut file = unnamed_file(&spool)?;
    let Unpacked::Snapshot { bytes, selection, .. } =
        unpack(packed, entry, &mut file, available_space(&spool)?).map_err(failed)?
    else {
        return Ok(None);
    };
    match &selection {
        Some(selection) => report_selection(context, selection, path, entry.is_some()),
        None if entry.is_some() => return Err(not_a_bundle_error(path)),
        None => {}
    }
    let file = file.set_len(bytes).and_then(|()| FileSource::of(file));
    let file = file.map_err(|error| Failure::io("opening", &spool.file, &error))?;
    Ok(Some(ExtractedDatabase { file, entry: selection.map(|selection| selection.extracted.name) }))
}

fn report_selection(context: &Context, selection: &BundleSelection, path: &Path, was_named: bool) {
    let (bundle, name) = (path.display(), &selection.extracted.name);
    context.info(format!("note: using the file {name} inside {bundle}"));
    if !was_named && !selection.others.is_empty() {
        context.warn(format!(
            "{name} is the only complete snapshot in {bundle}, but the file contains \
             other databases that may be newer. To use one of them, specify it as the source:{}",
            list_databases(path, &selection.others)
        ));
    }
    if !was_named && !selection.packed_entries.is_empty() {
        context.warn(format!("{bundle} also contains compressed or encrypted files, which were not opened and may hold a newer \
             snapshot: {}. To use one, unpack it first",
            selection.packed_entries.join(", ")));
    }
    if selection.has_wal {
        context.warn(format!(
            "{bundle} contains a data directory, but its write-ahead log (WAL) is \
                   not read. Acknowledged writes that are only in the WAL are missing from \
                   {name}. To check for such writes, unpack the file and use the directory as the \
                   source"
        ));
    }
}

/// One line for each database, with the argument that selects it.
fn list_databases(path: &Path, databases: &[Database]) -> String {
    let line = |database: &Database| {
        let source = shell_quote(&format!("{}#{}", path.display(), database.name));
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
        UnpackError::TooLarge { most } => too_large_error(&name.to_string(), most),
        UnpackError::NotSelected { fault: error, databases } => {
            let code = match error {
                SelectError::Ambiguous => Code::Refused,
                SelectError::NoSuchEntry => Code::NotFound,
                SelectError::Incomplete(_) => Code::BadData,
            };
            Failure::new(code, format!("unpacking {name}: {error}")).remedy(format!(
                "specify one of these entries as the source (rekindle status shows the revision \
                 of each):{}",
                list_databases(path, &databases)
            ))
        }
        error => Failure::new(Code::BadData, format!("unpacking {name}: {error}"))
            .remedy("use another copy of this file, or another backup"),
    }
}
