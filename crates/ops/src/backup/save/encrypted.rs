//! Encrypted snapshots. The plaintext is received and checked in the spool, and only ciphertext
//! reaches the target.

use super::SaveOptions;
use crate::access::key_files::read_recipients;
use crate::access::snapshots::Encryption;
use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use bytes::Bytes;
use rekindle_archive::{Location, Recipient};
use rekindle_etcd::Crc32c;
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Bytes that are read from the staging file at once.
const CHUNK_BYTES: u64 = 1 << 20;

/// The public keys to encrypt to: those of the flags, or else those that the configuration has for
/// the target. An empty list means no encryption.
pub(super) fn recipients(
    context: &Context,
    options: &SaveOptions,
    target: &str,
) -> Result<Vec<Recipient>, Failure> {
    let mut recipients = options.encryption.recipients.clone();
    for file in &options.encryption.recipients_files {
        let listed = read_recipients(file)?;
        if listed.is_empty() {
            return Err(Failure::usage(format!("{} contains no public key", file.display()))
                .remedy("write one age public key (age1...) on each line"));
        }
        recipients.extend(listed);
    }
    let Some(cluster) = context.cluster().filter(|_| recipients.is_empty()) else {
        return Ok(recipients);
    };
    if let Some(job) = cluster.snapshots_to(target) {
        return job.parsed_recipients().map_err(Failure::usage);
    }
    let encrypts = cluster.snapshots.iter().any(|job| !job.recipients.is_empty())
        || cluster.archives.iter().any(|archive| !archive.identities.is_empty());
    let is_remote = matches!(Location::parse(target), Ok(Location::Bucket { .. }));
    if encrypts && is_remote && cluster.archive(target).is_none() {
        context.warn(format!(
            "the snapshot file {target} will be unencrypted, although other \
                   backups of this cluster are encrypted. Add --recipient to encrypt it"
        ));
    }
    Ok(recipients)
}

/// A checked snapshot in the staging directory.
pub(super) struct SpooledSnapshot<'a> {
    path: &'a Path,
    file: File,
    /// CRC-32C of the bytes that the member sent.
    crc: u32,
}

impl<'a> SpooledSnapshot<'a> {
    /// Opens the staging file, which may then be removed.
    pub(super) fn open(path: &'a Path, crc: u32) -> Result<Self, Failure> {
        let file = File::open(path).map_err(|error| Failure::io("opening", path, &error))?;
        Ok(Self { path, file, crc })
    }

    /// Passes the snapshot to `write`, encrypted if there are recipients. Returns the number of
    /// bytes written.
    pub(super) fn copy(
        self,
        encryption: Encryption<'_>,
        calls: &CallRunner,
        mut write: impl FnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        let failed = |error| Failure::io("reading", self.path, &error);
        let mut crc = Crc32c::new();
        let mut next = || {
            calls.check_interrupted()?;
            let mut piece = Vec::new();
            (&self.file).take(CHUNK_BYTES).read_to_end(&mut piece).map_err(failed)?;
            crc.update(&piece);
            Ok::<_, Failure>((!piece.is_empty()).then(|| Bytes::from(piece)))
        };
        let mut pieces = std::iter::from_fn(|| next().transpose());
        let size = match encryption.recipients {
            [] => pieces.try_fold(0, |size, piece| {
                let piece = piece?;
                let size = size + piece.len() as u64;
                write(piece).map(|()| size)
            })?,
            _ => encryption.encrypt(pieces, write)?,
        };
        if crc.value() != self.crc {
            let message =
                format!("checksum mismatch: {} changed after it was written", self.path.display());
            return Err(Failure::new(Code::BadData, message).remedy(
                "check the disk of the staging directory, or choose another directory with --spool",
            ));
        }
        Ok(size)
    }
}
