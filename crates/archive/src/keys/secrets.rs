//! The private keys of an archive's generations. They are stored in `keys/`, encrypted to the
//! archive's recipients, and decrypted only in memory.

use super::public::GenerationKeys;
use super::seal::{DecryptFailure, Identity, Recipient, decrypt, encrypt};
use crate::error::{Error, KeyUnavailableReason};
use crate::format::keys::{KeyFileText, MAX_KEY_FILE_BYTES};
use crate::format::{ArchiveId, DigestDomain, Generation, ObjectId};
use crate::names::{self, KeyName};
use crate::store::{Store, StoreErrorKind};
use std::collections::{BTreeMap, BTreeSet};

/// The decrypted private key of one generation.
#[derive(Clone, Debug)]
pub(crate) struct Secret {
    pub identity: Identity,
    /// The generation's recipients, combined from all key files that could be decrypted.
    pub recipients: Vec<Recipient>,
}

/// The generations' private keys that the given identities could decrypt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Secrets {
    open: BTreeMap<Generation, Secret>,
    /// For each generation with an unusable key file, the error from the first such file.
    corrupt: BTreeMap<Generation, String>,
    /// Generations that have at least one key file.
    with_key_file: BTreeSet<Generation>,
}

impl Secrets {
    pub(crate) fn get(&self, generation: Generation) -> Result<&Secret, KeyUnavailableReason> {
        self.open.get(&generation).ok_or_else(|| match self.corrupt.get(&generation) {
            Some(error) => KeyUnavailableReason::Corrupt { fault: error.clone() },
            // If identities were given, at least one generation was decrypted.
            None if self.open.is_empty() => KeyUnavailableReason::NoIdentity,
            None if !self.with_key_file.contains(&generation) => KeyUnavailableReason::Missing,
            None => {
                KeyUnavailableReason::OtherRecipients { open: self.open.keys().copied().collect() }
            }
        })
    }

    /// Decrypts all key files that the identities match, and fails if they match none. The first
    /// store is the archive's own. The others hold copies, which can supply key files that the
    /// first has lost.
    pub(crate) fn open<'a>(
        stores: &[&Store],
        generations: impl Iterator<Item = &'a GenerationKeys>,
        identities: &[Identity],
    ) -> Result<Self, Error> {
        let publics: BTreeMap<_, _> =
            generations.map(|public| (public.keys.generation, public)).collect();
        let (mut secrets, mut first_fault) = (Self::default(), None);
        let mut found = Vec::new();
        for store in stores {
            found.extend(store.list(names::KEYS)?.into_iter().map(|found| (*store, found.name)));
        }
        for (store, name) in found {
            let Some(KeyName::Secret(generation, _)) = names::parse_key(&name) else {
                continue;
            };
            // Skip a key file left by a writer that was killed while creating a generation.
            let Some(public) = publics.get(&generation) else { continue };
            let object = store.full_name(&name);
            let secret = match store.read(&name, MAX_KEY_FILE_BYTES) {
                // The file was listed for a copy that has been deleted since.
                Err(fault) if fault.kind == StoreErrorKind::NotFound => continue,
                Err(fault) if fault.kind == StoreErrorKind::TooLarge => {
                    Err(Error::InvalidKeyFile { object, fault: fault.cause })
                }
                sealed => read_key_file(&object, &sealed?, public, identities),
            };
            secrets.with_key_file.insert(generation);
            match secret {
                Ok(Some(secret)) => secrets.add(generation, secret),
                Ok(None) => {}
                Err(error) => {
                    secrets.corrupt.entry(generation).or_insert_with(|| error.to_string());
                    first_fault = first_fault.or(Some(error));
                }
            }
        }
        let place = stores.first().map(|store| store.location().to_owned()).unwrap_or_default();
        match (secrets.open.is_empty(), first_fault) {
            (false, _) => Ok(secrets),
            (true, Some(fault)) => Err(fault),
            (true, None) if secrets.with_key_file.is_empty() => {
                Err(Error::KeyFileMissing { place })
            }
            (true, None) => Err(Error::WrongIdentity { place }),
        }
    }

    fn add(&mut self, generation: Generation, found: Secret) {
        let known = self
            .open
            .entry(generation)
            .or_insert_with(|| Secret { identity: found.identity.clone(), recipients: Vec::new() });
        for recipient in found.recipients {
            if !known.recipients.contains(&recipient) {
                known.recipients.push(recipient);
            }
        }
    }
}

/// Decrypts and validates a key file. Returns `None` if it is encrypted to other recipients.
fn read_key_file(
    object: &str,
    sealed: &[u8],
    public: &GenerationKeys,
    identities: &[Identity],
) -> Result<Option<Secret>, Error> {
    let bad = |error: String| Error::InvalidKeyFile { object: object.to_owned(), fault: error };
    check_key_file(object, sealed)?;
    let text = match decrypt(identities, sealed) {
        Ok(text) => text,
        Err(DecryptFailure::NoMatchingIdentity) => return Ok(None),
        Err(DecryptFailure::Corrupt(error)) => return Err(bad(error)),
    };
    let text = KeyFileText::parse(&text).map_err(|error| bad(error.to_string()))?;
    let (archive, generation) = (public.keys.archive, public.keys.generation);
    if text.archive != archive {
        return Err(Error::Misplaced {
            object: object.to_owned(),
            got: format!("archive {}", text.archive),
            want: format!("archive {archive}"),
        });
    }
    if text.generation != generation {
        return Err(bad(format!(
            "the key file contains the key of a different generation ({})",
            text.generation
        )));
    }
    let recipients: Option<_> = text.recipients.iter().map(|text| text.parse().ok()).collect();
    match (Identity::parse(text.secret), recipients) {
        (Some(identity), Some(recipients)) if Some(identity.public()) == public.recipient => {
            Ok(Some(Secret { identity, recipients }))
        }
        (Some(_), Some(_)) => Err(Error::KeyMismatch { object: object.to_owned(), generation }),
        _ => Err(bad("the decrypted key file does not contain a valid key".to_owned())),
    }
}

/// Verifies a key file against the digest in its name. This requires no identity.
pub(crate) fn check_key_file(object: &str, sealed: &[u8]) -> Result<(), Error> {
    match object.ends_with(&format!("-{}.age", key_file_id(sealed))) {
        true => Ok(()),
        false => Err(Error::InvalidKeyFile {
            object: object.to_owned(),
            fault: "checksum mismatch: this file of the archive is corrupt or was modified"
                .to_owned(),
        }),
    }
}

/// Derives a key file's ID from its content, so that corruption can be detected without decrypting
/// the file.
fn key_file_id(sealed: &[u8]) -> ObjectId {
    let digest = DigestDomain::KeyFile.digest(&[sealed]);
    let mut id = [0; 16];
    id.iter_mut().zip(digest).for_each(|(byte, digit)| *byte = digit);
    ObjectId(id)
}

/// Encrypts a generation's private key to its recipients and stores it. Returns the name of the new
/// object.
pub(crate) fn create_key_file(
    store: &Store,
    archive: ArchiveId,
    generation: Generation,
    secret: &Secret,
) -> Result<String, Error> {
    let recipients: Vec<_> = secret.recipients.iter().map(ToString::to_string).collect();
    let text = secret.identity.text();
    let recipients = recipients.iter().map(String::as_str).collect();
    let text = KeyFileText { archive, generation, recipients, secret: &text }.encode();
    let mut sealed = Vec::new();
    encrypt(&secret.recipients, &[&text], &mut sealed)
        .map_err(|cause| Error::Encryption { what: "an archive key", cause })?;
    let name = names::key_file(generation, key_file_id(&sealed));
    store.create(&name, sealed)?;
    Ok(name)
}
