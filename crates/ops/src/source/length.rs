//! Explains a file that is shorter or longer than the database and the SHA-256 in it.

use super::{Source, SourceKind};
use crate::runtime::error::Failure;
use rekindle_bolt::{Db, ReadAt};
use rekindle_datadir::SnapshotDigest;
use rekindle_etcd::digest::DIGEST_BYTES;
use rekindle_etcd::header::{HEAD_BYTES, LeadingBytes};
use rekindle_os::command::quote_for_display;
use rekindle_protocol::exit::Code;
use std::os::unix::fs::MetadataExt;

/// `1 byte follows`, or `2 bytes follow`.
fn follow(number: u64, noun: &str) -> String {
    if number == 1 { format!("1 {noun} follows") } else { format!("{number} {noun}s follow") }
}

/// What is known about a file whose length is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LengthFault {
    /// The file ends inside the database, or inside its matching SHA-256.
    #[error("the file is truncated: it has {size} bytes, but needs at least {expected}")]
    Truncated {
        /// File size in bytes.
        size: u64,
        /// The offset at which the incomplete part should end.
        expected: u64,
    },
    /// A snapshot whose SHA-256 matches is followed by other data.
    #[error(
        "{} the snapshot; the first {snapshot} bytes are a complete snapshot with a matching \
         SHA-256", follow(*.extra, "extra byte")
    )]
    ExtraBytes {
        /// Size of the snapshot in bytes, with its SHA-256.
        snapshot: u64,
        /// Number of bytes after the snapshot.
        extra: u64,
    },
    /// The bytes after the last page are neither whole pages nor a matching SHA-256.
    #[error(
        "unexpected file size: {} the last page of the database, and the database's SHA-256 \
         checksum is not there", follow(*.extra, "byte")
    )]
    Unexplained {
        /// Number of bytes after the last page.
        extra: u64,
    },
}

impl Source {
    /// Compares the file's length with the database in it. The first call may read the whole file.
    pub(crate) fn length_fault(&self) -> Option<LengthFault> {
        if matches!(self.kind, SourceKind::DataDir(_) | SourceKind::Base(_)) {
            return None;
        }
        *self.length_fault.get_or_init(|| self.find_length_fault())
    }

    /// Whether the file consists of whole pages, with or without a SHA-256.
    pub(crate) fn has_whole_pages(&self, page_size: usize) -> bool {
        [0, DIGEST_BYTES as u64].contains(&(self.size() % page_size as u64))
    }

    fn find_length_fault(&self) -> Option<LengthFault> {
        let (db, size) = (Db::open(self).ok()?, self.size());
        let is_whole = self.has_whole_pages(db.page_size());
        let Some(extra) = size.checked_sub(db.size()) else {
            // The integrity check reports missing pages.
            return (!is_whole).then_some(LengthFault::Truncated { size, expected: db.size() });
        };
        let digest = DIGEST_BYTES as u64;
        if extra == 0 || extra == digest {
            return None;
        }
        let mut stored = vec![0; extra.min(digest) as usize];
        self.read_exact_at(&mut stored, db.size()).ok()?;
        // A db file has unused pages of zeros at its end, and need not be read.
        let is_unused = is_whole && stored.iter().all(|byte| *byte == 0);
        if is_unused || !self.digest_of_first(db.size())?.starts_with(&stored) {
            return (!is_whole).then_some(LengthFault::Unexplained { extra });
        }
        let snapshot = db.size() + digest;
        Some(match size.checked_sub(snapshot) {
            Some(extra) => LengthFault::ExtraBytes { snapshot, extra },
            None => LengthFault::Truncated { size, expected: snapshot },
        })
    }

    fn digest_of_first(&self, length: u64) -> Option<[u8; DIGEST_BYTES]> {
        let (mut digest, mut buffer) = (SnapshotDigest::new(), vec![0; super::DIGEST_CHUNK_BYTES]);
        while digest.length() < length {
            let count = (length - digest.length()).min(buffer.len() as u64) as usize;
            self.read_exact_at(&mut buffer[..count], digest.length()).ok()?;
            digest.update(&buffer[..count]);
        }
        Some(digest.of_all().0)
    }

    /// The failure for an intact snapshot that is followed by other data, if the source is one.
    pub(crate) fn extra_bytes_error(&self) -> Option<Failure> {
        let fault = self.length_fault()?;
        let LengthFault::ExtraBytes { snapshot, .. } = fault else { return None };
        let failure = Failure::new(Code::BadData, fault.to_string()).with_path(&self.path);
        Some(failure.remedy(self.trim_remedy(&format!("head -c {snapshot}"))))
    }

    /// The failure for a database that does not begin at the start of the file, if the source is one.
    pub(super) fn leading_bytes_error(&self) -> Option<Failure> {
        let mut head = vec![0; self.size().min(HEAD_BYTES as u64) as usize];
        self.read_exact_at(&mut head, 0).ok()?;
        let leading = LeadingBytes::find(&head)?;
        let failure = Failure::new(Code::BadData, leading.to_string()).with_path(&self.path);
        Some(failure.remedy(self.trim_remedy(&format!("tail -c +{}", leading.count + 1))))
    }

    /// Advises to run the file through `filter`.
    fn trim_remedy(&self, filter: &str) -> String {
        // A file in the staging directory is unlinked, and is not the one that the user named.
        let found = self.file().and_then(|file| file.metadata().ok());
        if found.is_none_or(|found| found.nlink() == 0) {
            return format!("remove them by piping the unpacked snapshot through: {filter}");
        }
        let path = self.path.display().to_string();
        let trimmed = quote_for_display(&format!("{path}.trimmed"));
        format!("write a copy without them: {filter} {} > {trimmed}", quote_for_display(&path))
    }
}
