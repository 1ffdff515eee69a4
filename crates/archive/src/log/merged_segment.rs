//! Builds a merged segment in temporary files, so that a merge needs memory for only a few blocks.
//!
//! The files are in the journal's directory. They have no names, so a killed process leaves
//! nothing behind.

use super::journal_entry::{JournalEntry, spool_error};
use super::segment_builder::{PendingSegment, SegmentBuilder};
use crate::catalog::{Archive, object};
use crate::error::Error;
use crate::format::header::ObjectFacts;
use crate::format::segment;
use rekindle_os::gentle::{WriteLimit, free_if_unlinked};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

/// A merged segment that is not stored yet.
pub(super) struct MergedSegment<'a> {
    /// The segment, without the blocks that are in `blocks`.
    pub pending: PendingSegment,
    /// The segment's leading blocks.
    blocks: File,
    directory: &'a Path,
}

impl<'a> MergedSegment<'a> {
    /// Merges consecutive journal entries.
    pub(super) fn build(entries: &[&'a JournalEntry]) -> Result<Self, Error> {
        let (first, last) = entries.first().zip(entries.last()).ok_or(Error::Panicked)?;
        let directory = first.path().parent().ok_or(Error::Panicked)?;
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => first.corrupt(&error),
            _ => spool_error(directory, &error),
        };
        let blocks = tempfile::tempfile_in(directory).map_err(failed)?;
        let mut limit = WriteLimit::default();
        let mut builder = SegmentBuilder::for_merge(first.first);
        for entry in entries {
            builder.add_segment(&entry.read()?)?;
            builder.move_blocks_to(&mut limit.writer(&blocks)).map_err(failed)?;
        }
        let pending = builder.take_segment(last.source, last.state_at)?;
        Ok(Self { pending, blocks, directory })
    }

    /// Stores the segment as the object `name`. Returns the size of the object in bytes.
    pub(super) fn store(
        &self,
        archive: &Archive,
        facts: &ObjectFacts,
        name: &str,
    ) -> Result<u64, Error> {
        archive.check_writable()?;
        let content = self.pending.content.as_slice();
        let (_, end) = segment::parse(content).map_err(|error| Error::corrupt(name, error))?;
        let sections = content.get(..content.len() - end.len()).unwrap_or_default();
        let encode = || -> io::Result<_> {
            let (mut blocks, mut file) = (&self.blocks, tempfile::tempfile_in(self.directory)?);
            blocks.rewind()?;
            let content = sections.chain(blocks).chain(end);
            let bytes = object::build_in_file(archive, facts, content, &mut file)?;
            // Free the space in the spool, because the upload may be slow.
            free_if_unlinked(blocks);
            Ok((file, bytes))
        };
        let (file, bytes) = encode().map_err(|error| spool_error(self.directory, &error))?;
        archive.store().create_from_file(name, &file, bytes)?;
        free_if_unlinked(&file);
        Ok(bytes)
    }
}
