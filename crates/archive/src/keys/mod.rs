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

mod armor;
mod public;
mod rekey;
mod seal;
mod secrets;
mod sign;
mod snapshot;
mod statement;
mod stream;

use crate::error::{Error, KeyUnavailableReason};
use crate::format::header::{FLAG_ENCRYPTED, FLAG_SIGNED};
use crate::format::{Generation, Header};
pub(crate) use public::{ArchiveKeys, GenerationKeys, load_later_generations, parse_generation};
pub use rekey::{RekeyPlan, RekeyRequest};
pub(crate) use rekey::{execute, plan};
pub(crate) use seal::{
    DecryptFailure, RangeDecryptor, decrypt_body, encrypt_in_place, encrypt_stream,
};
pub use seal::{Identity, KeyError, Recipient, decrypt_stream};
pub(crate) use secrets::{Secret, Secrets, check_key_file, create_key_file};
pub use sign::{Signer, SigningKey};
pub use snapshot::{EncryptedHeader, SnapshotEncryptor};
pub use statement::verify_statement;

/// The encryption and signing settings for a new archive.
#[derive(Clone, Debug)]
pub struct Protection {
    /// Whether the archive is encrypted, and to which recipients.
    pub encryption: EncryptionMode,
    /// Public keys that may sign objects. If empty, objects are not signed.
    pub signers: Vec<Signer>,
}

/// The encryption setting for a new archive.
#[derive(Clone, Debug)]
pub enum EncryptionMode {
    /// No encryption. Anyone who can read the store can read the cluster's secrets.
    Unencrypted,
    /// Objects are encrypted with the archive's own key pair, whose private key is encrypted to
    /// these recipients.
    Recipients(Vec<Recipient>),
}

/// The public and private keys of an open archive.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    first: GenerationKeys,
    /// The generations after the first, in order.
    later: Vec<GenerationKeys>,
    pub secrets: Secrets,
    pub signing: Option<SigningKey>,
}

impl Keys {
    /// Creates a key set that has only public keys.
    pub(crate) fn new(first: GenerationKeys, later: Vec<GenerationKeys>) -> Self {
        Self { first, later, secrets: Secrets::default(), signing: None }
    }

    /// The newest generation, whose keys apply to new objects.
    pub(crate) fn newest(&self) -> &GenerationKeys {
        self.later.last().unwrap_or(&self.first)
    }

    /// Iterates over all key generations, oldest first.
    pub(crate) fn generations(&self) -> impl Iterator<Item = &GenerationKeys> {
        std::iter::once(&self.first).chain(&self.later)
    }

    fn generation(&self, wanted: Generation) -> Option<&GenerationKeys> {
        self.generations().find(|public| public.keys.generation == wanted)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.first.recipient.is_some()
    }

    /// The header flags and key generation for a new object.
    pub(crate) fn flags_and_generation(&self) -> (u8, Generation) {
        let newest = self.newest();
        let signed = if newest.signers.is_empty() { 0 } else { FLAG_SIGNED };
        match newest.recipient {
            Some(_) => (FLAG_ENCRYPTED | signed, newest.keys.generation),
            None => (signed, Generation::NONE),
        }
    }

    /// Checks that an object is encrypted and signed as this archive requires. `object` must start
    /// with `header`; `name` is used in errors.
    pub(crate) fn check(&self, name: &str, header: &Header, object: &[u8]) -> Result<(), Error> {
        let (name, is) = (name.to_owned(), |flag| header.flags & flag != 0);
        let public = match (self.is_encrypted(), is(FLAG_ENCRYPTED)) {
            (false, false) => &self.first,
            (true, false) => return Err(Error::NotEncrypted { object: name }),
            (false, true) => return Err(misplaced(name, "an encrypted archive")),
            (true, true) => {
                let generation = header.generation;
                let unknown = || Error::KeyUnavailable {
                    object: name.clone(),
                    generation,
                    why: KeyUnavailableReason::UnknownGeneration,
                };
                self.generation(generation).ok_or_else(unknown)?
            }
        };
        match (public.signers.is_empty(), header.signature(object)) {
            (true, None) => Ok(()),
            (true, Some(_)) => Err(misplaced(name, "an archive that requires signatures")),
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
        found.map(|secret| &secret.identity).map_err(|why| Error::KeyUnavailable {
            object: object.to_owned(),
            generation,
            why,
        })
    }
}

fn misplaced(object: String, got: &str) -> Error {
    Error::Misplaced { object, got: got.to_owned(), want: "this archive".to_owned() }
}
