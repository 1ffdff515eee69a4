//! Shared steps of the benchmarks of capture's overhead: write stalls, S3 requests and memory.
//!
//! These benchmarks need no program of `xtask/programs` and no cached snapshot.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use xtask::background::Background;
use xtask::etcd;

use super::Bench;
use super::archive_rows::Kept;
use super::data::Server;

/// The objects of an archive by kind. Temporary files are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Objects {
    pub witnesses: usize,
    pub merged_segments: usize,
}

impl Objects {
    /// Counts the objects in a local archive, or in MinIO's drive, where each object is a directory.
    pub fn count(archive: &Kept) -> Self {
        let names = object_names(&archive.files);
        let is_merged = |name: &&String| name.ends_with(".seg") && !name.contains("/log/0/");
        Self {
            witnesses: names.iter().filter(|name| name.ends_with(".witness")).count(),
            merged_segments: names.iter().filter(is_merged).count(),
        }
    }

    /// The objects that were added after `earlier` was counted.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            witnesses: self.witnesses.saturating_sub(earlier.witnesses),
            merged_segments: self.merged_segments.saturating_sub(earlier.merged_segments),
        }
    }
}

/// Lists all paths below a directory. Entries that a running capture removes meanwhile are skipped.
pub fn object_names(directory: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        names.push(entry.path().display().to_string());
        names.extend(object_names(&entry.path()));
    }
    names
}

impl Bench<'_> {
    /// Starts a capture with default settings except for `flags`. Each `host` has its own spool and log.
    pub fn start_capture(
        &self,
        host: &str,
        server: &Server,
        archive: &Kept,
        flags: &[&str],
    ) -> Result<Background> {
        let (endpoint, spool) = (server.endpoint(), format!("{}-{host}", archive.spool));
        let words =
            ["capture", "--endpoints", &endpoint, "--archive", &archive.place, "--spool", &spool];
        let words = archive.command(&self.programs.rekindle, &[&words[..], flags].concat());
        Background::start(etcd::command(&words), Path::new(&format!("{spool}.log")))
    }

    /// Requests a base backup and waits until it is stored.
    pub fn take_base_backup(&self, capture: &Background) -> Result<()> {
        let saved =
            || Ok::<_, anyhow::Error>(capture.printed()?.matches("saved base backup").count());
        let before = saved()?;
        capture.signal("-USR1")?;
        let is_saved = || Ok((saved()? > before).then_some(()));
        self.runner.interrupt.until("no base backup was saved", Duration::from_secs(180), is_saved)
    }

    /// Sleeps, but fails on an interrupt.
    pub fn pause(&self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.runner.interrupt.check()?;
            thread::sleep(left.min(Duration::from_millis(100)));
        }
        Ok(())
    }
}
