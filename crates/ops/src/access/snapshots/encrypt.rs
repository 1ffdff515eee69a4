//! Encrypting a snapshot on its way to a file or an object, and finding the keys that decrypt it.

use super::Storage;
use crate::access::key_files::variable_identities;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use bytes::Bytes;
use rekindle_archive::{Location, Recipient, SnapshotEncryptor};
use rekindle_etcd::Lineage;
use rekindle_protocol::exit::Code;
use std::path::{Path, PathBuf};

/// How one snapshot is encrypted.
#[derive(Clone, Copy)]
pub(crate) struct Encryption<'a> {
    /// The public keys to encrypt to.
    pub recipients: &'a [Recipient],
    /// The snapshot's lineage (a summary that identifies its history), which stays readable without
    /// a private key.
    pub lineage: &'a Lineage,
}

impl Encryption<'_> {
    /// Encrypts `chunks` into `write`, and returns the number of bytes written.
    pub(crate) fn encrypt(
        self,
        chunks: impl Iterator<Item = Result<Bytes, Failure>>,
        mut write: impl FnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<u64, Failure> {
        let failed = |error| Failure::new(Code::Failed, format!("encryption failed: {error}"));
        let mut encryptor =
            SnapshotEncryptor::new(self.recipients, self.lineage).map_err(failed)?;
        let mut size = 0;
        let mut emit = |ciphertext: Vec<u8>| {
            size += ciphertext.len() as u64;
            write(ciphertext.into())
        };
        for piece in chunks {
            emit(encryptor.update(&piece?).map_err(failed)?)?;
        }
        emit(encryptor.finish().map_err(failed)?)?;
        Ok(size)
    }
}

/// Whether a path or URL names an encrypted snapshot. Errors are left to the command that opens it.
pub fn is_encrypted(context: &Context, source: &Path, store: &StorageOptions) -> bool {
    let inspect = || {
        let (storage, name) = match Location::parse(source.to_str()?).ok()? {
            Location::Directory(path) => (Storage::Files, path.to_str()?.to_owned()),
            object => {
                let (folder, name) = object.split_object()?;
                (Storage::Objects(store.open(context, &folder).ok()?), name)
            }
        };
        storage.inspect(&name, None).ok()?
    };
    inspect().is_some_and(|stored| stored.is_encrypted)
}

/// Identity files to try on an encrypted snapshot when no flag names one: those of the configured archives that exist on
/// this host, and those of the environment. The operator encrypts snapshots and archives to the same recipients.
pub(crate) fn configured_identities(context: &Context) -> Vec<PathBuf> {
    let archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
    let files = archives.flat_map(|archive| &archive.identities).filter(|file| file.exists());
    files.cloned().chain(variable_identities()).collect()
}
