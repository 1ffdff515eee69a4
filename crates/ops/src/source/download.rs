//! Downloads a snapshot from object storage for commands that read files.
//!
//! The object is downloaded once, sequentially, so repeated random reads cost no requests. The file
//! is in the staging directory and is unlinked before the first write, so nothing is left behind
//! however the command ends.

use super::SourceOptions;
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_archive::{Location, ObjectReader, Traffic};
use rekindle_datadir::FileSource;
use rekindle_os::directory::Directory;
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Downloads an object into a temporary file.
pub(crate) fn fetch(
    context: &Context,
    object: &Location,
    options: &SourceOptions<'_>,
) -> Result<FileSource, Failure> {
    let Some((folder, name)) = object.split_object() else {
        return Err(Failure::usage(format!(
            "{object} is a bucket that contains no archive at its top level"
        ))
        .remedy("specify a snapshot object in the bucket, or the prefix of an archive"));
    };
    let start = Traffic::total();
    let reader = options.store.open(context, &folder)?.reader(&name).map_err(Failure::from)?;
    let spool = Spool::new(context, options.spool, &format!("fetch-{}.db", std::process::id()))?;
    spool.check_space(reader.size())?;
    let file = unnamed_file(&spool)?;
    let stop = context.stop_flag()?;
    let (size, fetched) = (reader.size(), AtomicU64::new(0));
    // Pieces arrive in megabytes, too rarely to move the bar on a slow link.
    let position = || fetched.load(Ordering::Relaxed).max(Traffic::since(start).downloaded);
    let work =
        || download_into(reader, context.staging_writer(&file), spool.directory(), &stop, &fetched);
    context.with_progress("downloading", Some(size), position, work)?;
    FileSource::of(file).map_err(|error| Failure::io("opening", &spool.file, &error))
}

/// Creates an unlinked file with mode 0600, which disappears when it is closed.
pub(crate) fn unnamed_file(spool: &Spool) -> Result<File, Failure> {
    let directory = spool.directory();
    Directory::create(directory).map_err(|error| Failure::io("creating", directory, &error))?;
    let failed = |error| Failure::io("creating", &spool.file, &error);
    // A file of this name can only be left over from a killed process that had the same ID.
    let _ = std::fs::remove_file(&spool.file);
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&spool.file)
        .map_err(failed)?;
    std::fs::remove_file(&spool.file).map_err(failed)?;
    Ok(file)
}

fn download_into(
    reader: ObjectReader,
    mut file: impl Write,
    directory: &Path,
    stop: &AtomicBool,
    fetched: &AtomicU64,
) -> Result<(), Failure> {
    let size = reader.size();
    for piece in reader {
        if stop.load(Ordering::Relaxed) {
            return Err(Failure::interrupted());
        }
        let piece = piece.map_err(Failure::from)?;
        file.write_all(&piece).map_err(|error| Failure::io("writing to", directory, &error))?;
        fetched.fetch_add(piece.len() as u64, Ordering::Relaxed);
    }
    match fetched.load(Ordering::Relaxed) {
        got if got == size => Ok(()),
        got => {
            let message =
                format!("incomplete download: received {got} of {size} bytes from object storage");
            Err(Failure::new(Code::Transient, message))
        }
    }
}
