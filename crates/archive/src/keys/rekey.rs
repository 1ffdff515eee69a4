//! Changes an archive's recipients and signers. Planning has no side effects; execution follows the
//! plan.

use super::Keys;
use super::public::{GenerationKeys, encode_generation_file};
use super::seal::{Identity, Recipient};
use super::secrets::{Secret, create_key_file};
use super::sign::Signer;
use crate::error::{Error, RekeyError};
use crate::format::header::Moment;
use crate::format::{ArchiveId, Generation};
use crate::names;
use crate::store::{Store, StoreErrorKind};

/// The recipients and signers to add to an archive or remove from it.
#[derive(Clone, Debug, Default)]
pub struct RekeyRequest {
    /// Recipients to add.
    pub add: Vec<Recipient>,
    /// Recipients to remove.
    pub remove: Vec<Recipient>,
    /// Signers to add.
    pub add_signers: Vec<Signer>,
    /// Signers to remove.
    pub remove_signers: Vec<Signer>,
}

/// The planned effects of a key change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RekeyPlan {
    /// The newest key generation before the change.
    pub newest: Generation,
    /// The generation to create, with a new key pair. Set if a recipient is removed or the signers
    /// change.
    pub new_generation: Option<Generation>,
    /// The recipients that can decrypt objects written after the change.
    pub recipients: Vec<Recipient>,
    /// The signers that may sign objects after the change.
    pub signers: Vec<Signer>,
    /// The recipients being added.
    pub added: Vec<Recipient>,
    /// The recipients being removed. They can still decrypt the generations that they had access
    /// to.
    pub removed: Vec<Recipient>,
    /// Existing generations that the added recipients will be able to decrypt.
    pub shared: Vec<Generation>,
    /// Existing generations that cannot be shared with the added recipients, because the given
    /// identities do not decrypt them.
    pub withheld: Vec<Generation>,
}

/// Validates a key change and computes its plan. `location` is the archive's location, used in
/// errors.
pub(crate) fn plan(
    keys: &Keys,
    location: &str,
    request: &RekeyRequest,
) -> Result<RekeyPlan, Error> {
    if !keys.is_encrypted() {
        return Err(RekeyError::Unencrypted.into());
    }
    let newest = keys.newest();
    let generation = newest.keys.generation;
    let secret = keys.secrets.get(generation).map_err(|why| Error::KeyUnavailable {
        object: location.to_owned(),
        generation,
        why,
    })?;
    let recipients = apply_changes(&secret.recipients, &request.add, &request.remove)?;
    let signers = apply_changes(&newest.signers, &request.add_signers, &request.remove_signers)?;
    if recipients.is_empty() {
        return Err(RekeyError::LastRecipient.into());
    }
    let begins = !request.remove.is_empty() || signers != newest.signers;
    if !begins && request.add.is_empty() {
        return Err(RekeyError::NoChange.into());
    }
    let all = keys.generations().map(|public| public.keys.generation);
    let (shared, withheld) = match request.add.is_empty() {
        true => (Vec::new(), Vec::new()),
        false => all.partition(|generation| keys.secrets.get(*generation).is_ok()),
    };
    Ok(RekeyPlan {
        newest: generation,
        new_generation: begins.then(|| generation.next()),
        recipients,
        signers,
        added: request.add.clone(),
        removed: request.remove.clone(),
        shared,
        withheld,
    })
}

/// Applies additions and removals to a list of keys. Fails if a key to add is present or a key to
/// remove is absent.
fn apply_changes<T: Clone + PartialEq + ToString>(
    now: &[T],
    add: &[T],
    remove: &[T],
) -> Result<Vec<T>, RekeyError> {
    if let Some(missing) = remove.iter().find(|who| !now.contains(who)) {
        return Err(RekeyError::NotPresent { who: missing.to_string() });
    }
    let mut then: Vec<_> = now.iter().filter(|who| !remove.contains(who)).cloned().collect();
    for who in add {
        if now.contains(who) || then.contains(who) {
            return Err(RekeyError::AlreadyPresent { who: who.to_string() });
        }
        then.push(who.clone());
    }
    Ok(then)
}

/// Executes a key change. The private key is stored before the public file that refers to it, so a
/// new generation is either complete or absent.
pub(crate) fn execute(
    store: &Store,
    archive: ArchiveId,
    keys: &Keys,
    plan: &RekeyPlan,
    now: Moment,
) -> Result<(), Error> {
    if keys.newest().keys.generation != plan.newest {
        return Err(RekeyError::ConcurrentChange.into());
    }
    for generation in &plan.shared {
        share_generation(store, archive, keys, plan, *generation)?;
    }
    match plan.new_generation {
        Some(generation) => create_generation(store, archive, keys, plan, generation, now),
        None => Ok(()),
    }
}

/// Gives the added recipients access to an existing generation, by writing another key file.
fn share_generation(
    store: &Store,
    archive: ArchiveId,
    keys: &Keys,
    plan: &RekeyPlan,
    generation: Generation,
) -> Result<(), Error> {
    let closed =
        |why| Error::KeyUnavailable { object: store.location().to_owned(), generation, why };
    let mut secret = keys.secrets.get(generation).map_err(closed)?.clone();
    // Encrypt to all recipients, so that each of them can see the full recipient list.
    secret.recipients.retain(|who| !plan.removed.contains(who) && !plan.added.contains(who));
    secret.recipients.extend(plan.added.iter().cloned());
    create_key_file(store, archive, generation, &secret).map(drop)
}

fn create_generation(
    store: &Store,
    archive: ArchiveId,
    keys: &Keys,
    plan: &RekeyPlan,
    generation: Generation,
    now: Moment,
) -> Result<(), Error> {
    let before = keys.newest();
    let endorser = keys.secret(store.location(), before.keys.generation)?;
    let identity = Identity::generate();
    let public = GenerationKeys::derive(archive, Some(before), Some(&identity), &plan.signers);
    let secret = Secret { identity, recipients: plan.recipients.clone() };
    let object = create_key_file(store, archive, generation, &secret)?;
    let file = encode_generation_file(&public, &before.fingerprint, endorser, now);
    match store.create(&names::public_keys(generation), file) {
        Err(error) if error.kind == StoreErrorKind::Exists => {
            // A leftover key file is harmless: no public key refers to it.
            let _ = store.remove(&object);
            Err(RekeyError::ConcurrentChange.into())
        }
        created => Ok(created?),
    }
}
