//! The keys of an archive: its public keys, and the private keys that this process was able to
//! decrypt.
//!
//! A writer needs only the public keys, plus its own signing key if the archive requires
//! signatures. The private key of a generation is available only if an identity was given, and only
//! in memory.
//!
//! Invariants: an object is accepted only if it is encrypted and signed as the archive requires. A
//! generation is trusted only if the previous generation endorses it. A private key never reaches a
//! store unencrypted.

mod public;
mod rekey;
mod seal;
mod secrets;
mod sign;
mod snapshot;
mod statement;
mod stream;

pub(crate) use public::{ArchiveKeys, KNOWN, Public, later_generations};
pub use rekey::{RekeyFault, RekeyPlan, RekeyRequest};
pub(crate) use rekey::{execute, plan};
pub use seal::{Identity, KeyFault, Recipient, open_sealed};
pub(crate) use seal::{SealedBody, Unopened, seal_in_place, unseal_body};
pub use secrets::Closed;
pub(crate) use secrets::{Secret, Secrets, check_key_object, create_key_object};
pub use sign::{Signer, SigningKey};
pub use snapshot::{EncryptedHeader, SnapshotEncryptor};
pub use statement::stated;

use crate::error::Error;
use crate::format::header::{FLAG_SEALED, FLAG_SIGNED};
use crate::format::{Generation, Header};

/// The encryption and signing settings for a new archive.
#[derive(Clone, Debug)]
pub struct Protection {
    /// Whether the archive is encrypted, and to which recipients.
    pub sealing: Sealing,
    /// Public keys that may sign objects. If empty, objects are not signed.
    pub signers: Vec<Signer>,
}

/// The encryption setting for a new archive.
#[derive(Clone, Debug)]
pub enum Sealing {
    /// No encryption. Anyone who can read the store can read the cluster's secrets.
    Unencrypted,
    /// Objects are encrypted with the archive's own key pair, whose private key is encrypted to
    /// these recipients.
    To(Vec<Recipient>),
}

/// The public and private keys of an open archive.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    first: Public,
    /// The generations after the first, in order.
    later: Vec<Public>,
    pub secrets: Secrets,
    pub signing: Option<SigningKey>,
}

impl Keys {
    /// Creates a key set that has only public keys.
    pub(crate) fn new(first: Public, later: Vec<Public>) -> Self {
        Self { first, later, secrets: Secrets::default(), signing: None }
    }

    /// The newest generation, whose keys apply to new objects.
    pub(crate) fn newest(&self) -> &Public {
        self.later.last().unwrap_or(&self.first)
    }

    /// Iterates over all key generations, oldest first.
    pub(crate) fn generations(&self) -> impl Iterator<Item = &Public> {
        std::iter::once(&self.first).chain(&self.later)
    }

    fn generation(&self, wanted: Generation) -> Option<&Public> {
        self.generations().find(|public| public.keys.generation == wanted)
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.first.recipient.is_some()
    }

    /// The header flags and key generation for a new object.
    pub(crate) fn marks(&self) -> (u8, Generation) {
        let newest = self.newest();
        let signed = if newest.signers.is_empty() { 0 } else { FLAG_SIGNED };
        match newest.recipient {
            Some(_) => (FLAG_SEALED | signed, newest.keys.generation),
            None => (signed, Generation::NONE),
        }
    }

    /// Checks that an object is encrypted and signed as this archive requires. `object` must start
    /// with `header`; `name` is used in errors.
    pub(crate) fn check(&self, name: &str, header: &Header, object: &[u8]) -> Result<(), Error> {
        let (name, is) = (name.to_owned(), |flag| header.flags & flag != 0);
        let public = match (self.is_sealed(), is(FLAG_SEALED)) {
            (false, false) => &self.first,
            (true, false) => return Err(Error::NotSealed { object: name }),
            (false, true) => return Err(stranger(name, "an encrypted archive")),
            (true, true) => {
                let generation = header.generation;
                let unknown =
                    || Error::Closed { object: name.clone(), generation, why: Closed::Unknown };
                self.generation(generation).ok_or_else(unknown)?
            }
        };
        match (public.signers.is_empty(), header.signature(object)) {
            (true, None) => Ok(()),
            (true, Some(_)) => Err(stranger(name, "an archive that requires signatures")),
            (false, None) => Err(Error::Unsigned { object: name }),
            (false, Some((signed, signature))) => {
                let good = public.signers.iter().any(|key| key.has_signed(signed, signature));
                if good { Ok(()) } else { Err(Error::WrongSignature { object: name }) }
            }
        }
    }

    /// The private key that decrypts objects of `generation`. `object` is used in errors.
    pub(crate) fn secret(&self, object: &str, generation: Generation) -> Result<&Identity, Error> {
        let found = self.secrets.get(generation);
        found.map(|secret| &secret.identity).map_err(|why| Error::Closed {
            object: object.to_owned(),
            generation,
            why,
        })
    }
}

fn stranger(object: String, got: &str) -> Error {
    Error::Stranger { object, got: got.to_owned(), want: "this archive".to_owned() }
}
