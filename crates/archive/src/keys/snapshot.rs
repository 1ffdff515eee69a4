//! Encryption of single snapshots as standard age files.
//!
//! The header has one extra stanza, which age ignores. It carries the snapshot's [`Lineage`], so that retention works on a
//! host that has no private key.

use super::seal::Recipient;
use age::stream::StreamWriter;
use age_core::format::{FileKey, Stanza};
use rekindle_etcd::Lineage;
use rekindle_etcd::header::is_age_file;
use std::cell::RefCell;
use std::collections::HashSet;
use std::io::{self, Write};
use std::rc::Rc;

/// The first line of every age file.
const MAGIC: &[u8] = b"age-encryption.org/v1\n";
/// Type of the age header stanza whose only argument is the snapshot's [`Lineage`]: the revision,
/// raft position and sampled records by which retention compares snapshots.
const LINEAGE_TAG: &str = "rekindle-lineage";

/// The information at the start of an encrypted snapshot that is readable without a private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptedHeader {
    /// The snapshot's revision, raft position and sampled records, for retention. `None` if another
    /// program encrypted the file.
    pub lineage: Option<Lineage>,
}

impl EncryptedHeader {
    /// Number of bytes to read from the start of an encrypted snapshot to get the first age header
    /// stanza, which holds the [`Lineage`].
    pub const BYTES: usize = 32 << 10;

    /// Parses the start of a file. Returns `None` if it is not an age file.
    pub fn parse(start: &[u8]) -> Option<Self> {
        if !start.starts_with(MAGIC) && is_age_file(start) {
            // Rekindle never writes armor.
            return Some(Self { lineage: None });
        }
        let stanza = start.strip_prefix(MAGIC)?.split(|byte| *byte == b'\n').next()?;
        let text = stanza.strip_prefix(format!("-> {LINEAGE_TAG} ").as_bytes());
        Some(Self { lineage: text.and_then(Lineage::parse) })
    }
}

/// Encrypts a snapshot piece by piece.
pub struct SnapshotEncryptor {
    writer: StreamWriter<Ciphertext>,
    ciphertext: Ciphertext,
}

impl SnapshotEncryptor {
    /// Starts an encrypted snapshot file that each of `recipients` can decrypt.
    ///
    /// # Errors
    /// `recipients` is empty.
    pub fn new(recipients: &[Recipient], lineage: &Lineage) -> io::Result<Self> {
        if recipients.is_empty() {
            return Err(io::Error::other(
                "cannot encrypt the snapshot: no recipient (public key) was given",
            ));
        }
        let stanza = LineageStanza(lineage);
        let keys = recipients.iter().map(|recipient| &recipient.0 as &dyn age::Recipient);
        let all = std::iter::once(&stanza as &dyn age::Recipient).chain(keys);
        let encryptor = age::Encryptor::with_recipients(all).map_err(io::Error::other)?;
        let ciphertext = Ciphertext::default();
        Ok(Self { writer: encryptor.wrap_output(ciphertext.clone())?, ciphertext })
    }

    /// Adds the next piece of the snapshot, and returns the next bytes of the encrypted file.
    ///
    /// # Errors
    /// The cipher failed.
    pub fn update(&mut self, plaintext: &[u8]) -> io::Result<Vec<u8>> {
        self.writer.write_all(plaintext)?;
        Ok(self.ciphertext.0.take())
    }

    /// Returns the last bytes of the encrypted file.
    ///
    /// # Errors
    /// The cipher failed.
    pub fn finish(self) -> io::Result<Vec<u8>> {
        Ok(self.writer.finish()?.0.take())
    }
}

/// Output of age's writer that has not been returned yet. It is shared because the writer gives no access to its output.
#[derive(Clone, Default)]
struct Ciphertext(Rc<RefCell<Vec<u8>>>);

impl Write for Ciphertext {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A pseudo-recipient that adds a snapshot's [`Lineage`] to the age header. It does not wrap the
/// file key.
struct LineageStanza<'a>(&'a Lineage);

impl age::Recipient for LineageStanza<'_> {
    fn wrap_file_key(
        &self,
        _: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
        let (tag, args) = (LINEAGE_TAG.to_owned(), vec![self.0.encode()]);
        Ok((vec![Stanza { tag, args, body: Vec::new() }], HashSet::new()))
    }
}
