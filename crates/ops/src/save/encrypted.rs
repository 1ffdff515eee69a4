//! Encrypted snapshots. The plaintext is received and checked in the spool, and only ciphertext
//! reaches the target.

use super::SaveOptions;
use crate::access::key_files::read_recipients;
use crate::calls::CallRunner;
use crate::context::Context;
use crate::error::Failure;
use crate::snapshots::Encryption;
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
    pub path: &'a Path,
    /// CRC-32C of the bytes that the member sent.
    pub crc: u32,
}

impl SpooledSnapshot<'_> {
    /// Encrypts the snapshot into `write`, and returns the number of bytes written.
    pub(super) fn encrypt(
        &self,
        encryption: Encryption<'_>,
        calls: &CallRunner,
        write: impl FnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        let failed = |error| Failure::io("reading", self.path, &error);
        let file = File::open(self.path).map_err(failed)?;
        let mut crc = Crc32c::new();
        let mut next = || {
            calls.check_interrupted()?;
            let mut piece = Vec::new();
            (&file).take(CHUNK_BYTES).read_to_end(&mut piece).map_err(failed)?;
            crc.update(&piece);
            Ok((!piece.is_empty()).then(|| Bytes::from(piece)))
        };
        let size = encryption.encrypt(std::iter::from_fn(|| next().transpose()), write)?;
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
