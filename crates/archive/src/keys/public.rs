//! The public keys of an archive, as stored in `archive.json` and `keys/<generation>.json`.

use super::seal::{Identity, Recipient};
use super::sign::{Signer, SigningKey};
use crate::error::Error;
use crate::format::header::{Moment, SIGNATURE_LEN};
use crate::format::keys::{EncryptionKeys, PublicKeys};
use crate::format::{ArchiveId, Fingerprint, Generation, hex, parse_hex};
use crate::json::{
    ENCRYPTED, FORMAT_VERSION, MAX_JSON_BYTES, SIGNED, UNENCRYPTED, format_time, from_json, to_json,
};
use crate::names::{self, KeyName};
use crate::store::Store;
use serde::{Deserialize, Serialize};

/// The validated public keys of one generation.
#[derive(Clone, Debug)]
pub(crate) struct GenerationKeys {
    pub keys: PublicKeys,
    pub fingerprint: Fingerprint,
    /// The public key that encrypts object bodies, or `None` if the archive is unencrypted.
    pub recipient: Option<Recipient>,
    /// The public key that verifies the endorsement of the next generation.
    endorser: Option<Signer>,
    /// Public keys that may sign objects. If empty, objects are not signed.
    pub signers: Vec<Signer>,
}

impl GenerationKeys {
    /// Derives a generation's public keys from its private key, which is `None` for an unencrypted
    /// archive.
    pub(crate) fn derive(
        archive: ArchiveId,
        previous: Option<&Self>,
        secret: Option<&Identity>,
        signers: &[Signer],
    ) -> Self {
        let mut signers = signers.to_vec();
        signers.sort_by_key(|signer| signer.to_bytes());
        signers.dedup();
        let recipient = secret.map(Identity::public);
        let endorser = secret.map(|secret| SigningKey::endorser(secret).public());
        let sealing = recipient.as_ref().zip(endorser).map(|(recipient, endorser)| {
            EncryptionKeys { recipient: recipient.to_string(), endorser: endorser.to_bytes() }
        });
        let keys = PublicKeys {
            archive,
            generation: previous.map_or(Generation::FIRST, |before| before.keys.generation.next()),
            previous: previous.map(|before| before.fingerprint),
            encryption: sealing,
            signers: signers.iter().map(|signer| signer.to_bytes()).collect(),
        };
        let fingerprint = keys.fingerprint();
        Self { keys, fingerprint, recipient, endorser, signers }
    }

    /// The `requires` list for this generation's file: the features that a reader must support.
    pub(crate) fn requires(&self) -> Vec<String> {
        let sealing = if self.recipient.is_some() { ENCRYPTED } else { UNENCRYPTED };
        let signed = (!self.signers.is_empty()).then_some(SIGNED);
        [sealing].into_iter().chain(signed).map(str::to_owned).collect()
    }

    /// Whether `endorsement` is this generation's valid signature of the next generation's
    /// fingerprint.
    fn has_endorsed(&self, next: &Fingerprint, endorsement: &[u8; SIGNATURE_LEN]) -> bool {
        self.endorser.is_some_and(|key| key.has_signed(&next.endorsement_message(), endorsement))
    }
}

/// The key fields that `archive.json` and `keys/<generation>.json` have in common.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ArchiveKeys {
    #[serde(skip_serializing_if = "Option::is_none")]
    sealing: Option<EncryptionKeysFile>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    signers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct EncryptionKeysFile {
    recipient: String,
    endorser: String,
}

impl ArchiveKeys {
    pub(crate) fn from_generation(public: &GenerationKeys) -> Self {
        let sealing = public.keys.encryption.as_ref().map(|keys| EncryptionKeysFile {
            recipient: keys.recipient.clone(),
            endorser: hex(&keys.endorser),
        });
        let signers: Vec<_> = public.signers.iter().map(ToString::to_string).collect();
        let says_something = sealing.is_some() || !signers.is_empty();
        let fingerprint = says_something.then(|| public.fingerprint.to_string());
        Self { sealing, signers, fingerprint }
    }

    /// Parses the keys, and checks that they match the `requires` list and the stored fingerprint.
    pub(crate) fn check(
        &self,
        object: &str,
        archive: ArchiveId,
        requires: &[String],
        previous: Option<&GenerationKeys>,
    ) -> Result<GenerationKeys, Error> {
        let bad = |error: &str| Error::Json { object: object.to_owned(), fault: error.to_owned() };
        let is_required = |what| requires.iter().any(|required| required == what);
        if is_required(ENCRYPTED) == is_required(UNENCRYPTED) {
            return Err(bad(
                "the \"requires\" list must contain exactly one of \"sealed\" and \"unencrypted\"",
            ));
        }
        let mut recipient = None;
        let mut endorser = None;
        if let Some(sealing) = &self.sealing {
            let keys = (sealing.recipient.parse().ok(), sealing.endorser.parse().ok());
            let (Some(to), Some(by)) = keys else {
                return Err(bad("the archive's public key is invalid"));
            };
            (recipient, endorser) = (Some(to), Some(by));
        }
        let signers: Option<Vec<Signer>> =
            self.signers.iter().map(|signer| signer.parse().ok()).collect();
        let signers = signers.ok_or_else(|| bad("the public key of a signer is invalid"))?;
        let sealing = recipient.as_ref().zip(endorser).map(|(to, by): (&Recipient, Signer)| {
            EncryptionKeys { recipient: to.to_string(), endorser: by.to_bytes() }
        });
        let keys = PublicKeys {
            archive,
            generation: previous.map_or(Generation::FIRST, |before| before.keys.generation.next()),
            previous: previous.map(|before| before.fingerprint),
            encryption: sealing,
            signers: signers.iter().map(|signer| signer.to_bytes()).collect(),
        };
        let fingerprint = keys.fingerprint();
        if !keys.signers.is_sorted_by(|a, b| a < b) {
            return Err(bad("the list of signers is not sorted, or has duplicates"));
        }
        let public = GenerationKeys { keys, fingerprint, recipient, endorser, signers };
        if public.requires() != requires {
            return Err(bad("the keys in the file do not match its \"requires\" list"));
        }
        let says_so = Self::from_generation(&public).fingerprint == self.fingerprint;
        if says_so {
            Ok(public)
        } else {
            Err(bad(
                "fingerprint mismatch: the keys in the file do not match its stored fingerprint",
            ))
        }
    }
}

/// The content of `keys/<generation>.json`.
#[derive(Debug, Serialize, Deserialize)]
struct GenerationFile {
    format: u16,
    requires: Vec<String>,
    archive: String,
    generation: u32,
    created: String,
    /// The fingerprint of the previous generation.
    previous: String,
    #[serde(flatten)]
    keys: ArchiveKeys,
    /// The previous generation's signature of this generation's fingerprint.
    endorsement: String,
}

/// Serializes the file of a new generation, endorsed with the previous generation's private key.
pub(crate) fn encode_generation_file(
    public: &GenerationKeys,
    previous: &Fingerprint,
    endorser: &Identity,
    created: Moment,
) -> Vec<u8> {
    to_json(&GenerationFile {
        format: FORMAT_VERSION,
        requires: public.requires(),
        archive: public.keys.archive.to_string(),
        generation: public.keys.generation.0,
        created: format_time(created),
        previous: previous.to_string(),
        keys: ArchiveKeys::from_generation(public),
        endorsement: hex(&SigningKey::endorser(endorser).endorse(&public.fingerprint)),
    })
}

/// Loads all generations after the first, and verifies that each is endorsed by its predecessor.
pub(crate) fn load_later_generations(
    store: &Store,
    archive: ArchiveId,
    first: &GenerationKeys,
) -> Result<Vec<GenerationKeys>, Error> {
    let mut stated = Vec::new();
    for found in store.list(names::KEYS)? {
        if let Some(KeyName::Public(generation)) = names::parse_key(&found.name) {
            stated.push((generation, found.name));
        }
    }
    let mut later: Vec<GenerationKeys> = Vec::new();
    for (generation, name) in stated {
        let object = store.full_name(&name);
        let before = later.last().unwrap_or(first);
        if generation != before.keys.generation.next() {
            let error = format!(
                "the previous encryption key generation ({}) is missing from the archive",
                before.keys.generation.next()
            );
            return Err(Error::Json { object, fault: error });
        }
        later.push(parse_generation(object, &store.read(&name, MAX_JSON_BYTES)?, archive, before)?);
    }
    Ok(later)
}

/// Parses the file of the generation that follows `before`, and verifies its endorsement.
pub(crate) fn parse_generation(
    object: String,
    bytes: &[u8],
    archive: ArchiveId,
    before: &GenerationKeys,
) -> Result<GenerationKeys, Error> {
    let file: GenerationFile = from_json(&object, bytes)?;
    file.check(object, archive, before)
}

impl GenerationFile {
    fn check(
        self,
        object: String,
        archive: ArchiveId,
        before: &GenerationKeys,
    ) -> Result<GenerationKeys, Error> {
        if self.archive != archive.to_string() {
            let (got, want) = (format!("archive {}", self.archive), format!("archive {archive}"));
            return Err(Error::Misplaced { object, got, want });
        }
        let public = self.keys.check(&object, archive, &self.requires, Some(before))?;
        let endorsement = parse_hex(&self.endorsement);
        let endorsed = self.previous == before.fingerprint.to_string()
            && self.generation == public.keys.generation.0
            && public.recipient.is_some()
            && endorsement.is_some_and(|by| before.has_endorsed(&public.fingerprint, &by));
        if endorsed { Ok(public) } else { Err(Error::Unendorsed { object }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates the first key generation of an archive, and an empty store for later generations.
    fn first_generation() -> (Store, ArchiveId, Identity, GenerationKeys) {
        let (archive, secret) = (ArchiveId([1; 16]), Identity::generate());
        let first = GenerationKeys::derive(archive, None, Some(&secret), &[]);
        (Store::memory().unwrap(), archive, secret, first)
    }

    /// Checks the result of loading a second generation that is endorsed with the key that `by`
    /// returns.
    fn check_endorsed(by: impl Fn(&Identity) -> Identity, want: Result<u32, ()>) {
        let (store, archive, secret, first) = first_generation();
        let next = GenerationKeys::derive(archive, Some(&first), Some(&Identity::generate()), &[]);
        let file = encode_generation_file(&next, &first.fingerprint, &by(&secret), Moment(0));
        store.create(&names::public_keys(Generation(2)), file).unwrap();
        match (load_later_generations(&store, archive, &first), want) {
            (Ok(later), Ok(number)) => assert_eq!(later[0].keys.generation, Generation(number)),
            (Err(Error::Unendorsed { .. }), Err(())) => {}
            (got, _) => panic!("{got:?}"),
        }
    }

    #[test]
    fn next_generation_requires_endorsement() {
        check_endorsed(Identity::clone, Ok(2));
        check_endorsed(|_| Identity::generate(), Err(()));
    }

    /// If generation 1 endorses a different generation 2, a successor of the original generation 2
    /// is rejected.
    #[test]
    fn rejects_successor_of_a_replaced_generation() {
        let (store, archive, secret, first) = first_generation();
        let public =
            |previous, secret| GenerationKeys::derive(archive, Some(previous), Some(secret), &[]);
        let (one, other) = (Identity::generate(), Identity::generate());
        let (one_public, other_public) = (public(&first, &one), public(&first, &other));
        let file = encode_generation_file(&other_public, &first.fingerprint, &secret, Moment(0));
        store.create(&names::public_keys(Generation(2)), file).unwrap();
        let third = public(&one_public, &Identity::generate());
        let file = encode_generation_file(&third, &one_public.fingerprint, &one, Moment(0));
        store.create(&names::public_keys(Generation(3)), file).unwrap();
        let refused = load_later_generations(&store, archive, &first).unwrap_err();
        // The fingerprint covers the previous generation's fingerprint.
        assert!(refused.to_string().contains("fingerprint mismatch"), "{refused}");
    }

    #[test]
    fn generations_have_no_gaps() {
        let (store, archive, secret, first) = first_generation();
        let second = GenerationKeys::derive(archive, Some(&first), Some(&secret), &[]);
        let third = GenerationKeys::derive(archive, Some(&second), Some(&secret), &[]);
        let file = encode_generation_file(&third, &second.fingerprint, &secret, Moment(0));
        store.create(&names::public_keys(Generation(3)), file).unwrap();
        let refused = load_later_generations(&store, archive, &first).unwrap_err();
        assert!(refused.to_string().contains("key generation (2) is missing"), "{refused}");
    }

    #[test]
    fn keys_must_match_required_features() {
        let (_, archive, _, first) = first_generation();
        let check = |change: fn(&mut ArchiveKeys), requires: &[&str], want: &str| {
            let mut keys = ArchiveKeys::from_generation(&first);
            change(&mut keys);
            let requires: Vec<_> = requires.iter().map(ToString::to_string).collect();
            let refused = keys.check("it", archive, &requires, None).unwrap_err().to_string();
            assert!(refused.contains(want), "{refused}");
        };
        let whole: fn(&mut ArchiveKeys) = |_| {};
        check(whole, &[], "must contain exactly one of");
        check(whole, &["sealed", "unencrypted"], "must contain exactly one of");
        check(whole, &["unencrypted"], "do not match its \"requires\" list");
        check(whole, &["sealed", "signed"], "do not match its \"requires\" list");
        check(|keys| keys.sealing = None, &["sealed"], "do not match its \"requires\" list");
        check(|keys| keys.fingerprint = None, &["sealed"], "fingerprint mismatch");
        check(
            |keys| keys.signers.push("x".into()),
            &["sealed"],
            "the public key of a signer is invalid",
        );
        let bad = |keys: &mut ArchiveKeys| keys.sealing.as_mut().unwrap().recipient.push('x');
        check(bad, &["sealed"], "the archive's public key is invalid");
    }
}
