//! Encrypted snapshots. The plaintext is received and checked in the spool, and only ciphertext
//! reaches the target.

use crate::access::snapshots::Encryption;
use crate::runtime::calls::CallRunner;
use crate::runtime::error::Failure;
use bytes::Bytes;
use rekindle_etcd::Crc32c;
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Bytes that are read from the staging file at once.
const CHUNK_BYTES: u64 = 1 << 20;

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
