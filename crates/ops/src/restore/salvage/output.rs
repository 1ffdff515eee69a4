//! The snapshot file of a salvage. It never replaces a file, and is never written into a source.

use super::SalvageOptions;
use crate::access::spool::free_space;
use crate::runtime::error::Failure;
use crate::runtime::text::format_bytes;
use crate::runtime::ui::STANDARD_STREAM;
use rekindle_datadir::{NewSnapshot, RealDisk, file_digest};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Where the snapshot will be. The paths are absolute and contain no symbolic links.
pub(super) struct Destination {
    directory: PathBuf,
    file: PathBuf,
}

impl Destination {
    /// Refuses an output that is not a new file in an existing directory.
    pub(super) fn check(options: &SalvageOptions) -> Result<Self, Failure> {
        let (path, text) = (&options.output, options.output.to_string_lossy());
        let is_file = !(text.contains("://") || text == STANDARD_STREAM || text.ends_with('/'));
        let Some(name) = path.file_name().filter(|_| is_file) else {
            let message = format!("invalid output {text}: it must be a local file");
            return Err(Failure::usage(message).remedy("set --output to a new file name"));
        };
        if path.symlink_metadata().is_ok() {
            return Err(Failure::refused(format!("{text} already exists"))
                .remedy("set --output to a new file name"));
        }
        let parent = path.with_file_name(".");
        let directory =
            parent.canonicalize().map_err(|error| Failure::io("opening", &parent, &error))?;
        Ok(Self { file: directory.join(name), directory })
    }

    /// Refuses an output that is, or is inside, one of `sources`.
    pub(super) fn ensure_outside(&self, sources: Vec<PathBuf>) -> Result<(), Failure> {
        let part = self.staged().with_added_extension("part");
        let mut sources = sources.into_iter().filter_map(|path| path.canonicalize().ok());
        let Some(source) = sources.find(|source| part.starts_with(source)) else { return Ok(()) };
        let message = format!(
            "cannot write {}: it is inside the source {}, which must stay unchanged",
            self.file.display(),
            source.display()
        );
        Err(Failure::refused(message).remedy("set --output to a file in another directory"))
    }

    /// Refuses if fewer than `need` bytes are free.
    pub(super) fn ensure_space(&self, need: u64) -> Result<(), Failure> {
        let free = free_space(&self.directory)?;
        if free > need {
            return Ok(());
        }
        let message = format!(
            "not enough free space in {}: {} is free, and the snapshot needs {}",
            self.directory.display(),
            format_bytes(free),
            format_bytes(need)
        );
        Err(Failure::refused(message).remedy("set --output to a file on another file system"))
    }

    /// Creates the temporary file, which is removed unless it is published.
    pub(super) fn create(&self) -> Result<NewSnapshot<'static>, Failure> {
        Ok(NewSnapshot::create(&RealDisk, &self.staged())?)
    }

    /// Appends the SHA-256, and gives the file its name.
    pub(super) fn publish(
        &self,
        mut snapshot: NewSnapshot<'_>,
        stop: &AtomicBool,
        read: &AtomicU64,
    ) -> Result<(), Failure> {
        snapshot.close()?;
        let digest = file_digest(snapshot.part(), stop, read)?;
        snapshot.append_digest(&digest)?;
        Ok(snapshot.publish_new(&self.file)?)
    }

    /// The name of the temporary file without `.part`. `FILE.part` itself can be a source: an
    /// interrupted `etcdctl snapshot save` leaves such a file.
    fn staged(&self) -> PathBuf {
        self.file.with_added_extension("salvage")
    }
}
