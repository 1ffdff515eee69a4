//! If an object cannot be read or must not be written, nothing is erased, and no intact object is
//! treated as corrupt.

use super::{HOUR, names};
use crate::keyspaces::{Keyspace, Saving, advance, all_of, forget, now, now_is};
use rekindle_archive::{
    Archive, EncryptionMode, Error, Identity, KeySelector, Protection, PruneRequest, RekeyRequest,
    RetentionPolicy, Signer, SigningKey, Store, plan_prune,
};

fn sealed_to(owner: &Identity, signers: Vec<Signer>) -> Archive {
    let protection =
        Protection { encryption: EncryptionMode::Recipients(vec![owner.public()]), signers };
    Archive::init(Store::memory().unwrap(), now_is(), &protection).unwrap()
}

fn all_objects(archive: &Archive) -> Vec<(String, u64)> {
    let listed = archive.store().list("").unwrap();
    listed.into_iter().map(|it| (it.name, it.bytes)).collect()
}

#[track_caller]
fn check_refused(archive: &Archive, what: &KeySelector, want: &str) -> Error {
    let before = all_objects(archive);
    let refused = forget(archive, what, &now).unwrap_err();
    assert!(refused.to_string().contains(want), "{refused}");
    assert!(all_objects(archive) == before, "something was changed");
    refused
}

/// A segment that is encrypted to an unavailable key is not treated as corrupt, and is not deleted.
#[test]
fn object_for_another_identity_is_not_corrupt() {
    let (one, two) = (Identity::generate(), Identity::generate());
    let mut saving = Saving::new();
    saving.archive = sealed_to(&one, Vec::new());
    let mut keyspace = Keyspace::new();
    for _ in 0..2 {
        keyspace.write(&[("/key", false)], 40);
        saving.save(&keyspace);
        advance(HOUR);
    }
    assert_eq!(names(&saving.archive, ".seg").len(), 1);
    let owned = saving.archive.clone().with_identities(std::slice::from_ref(&one)).unwrap();
    let (add, remove) = (vec![two.public()], vec![one.public()]);
    let plan = owned.plan_rekey(&RekeyRequest { add, remove, ..RekeyRequest::default() }).unwrap();
    saving.archive = owned.rekey(&plan, now_is()).unwrap();
    keyspace.write(&[("/key", false)], 40);
    saving.try_save(&keyspace, None).unwrap();
    // Prune the older base backups but keep the log.
    let policy = RetentionPolicy {
        pitr_window: Some(30 * 24 * HOUR),
        last: 1,
        ..RetentionPolicy::default()
    };
    let owned = saving.archive.clone().with_identities(&[one, two.clone()]).unwrap();
    for _ in 0..3 {
        let policy = policy.clone();
        let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now_is() };
        plan_prune(&owned, &request).unwrap().execute(&owned).unwrap();
        advance(25 * HOUR);
    }
    crate::keyspaces::remove_copies(saving.archive.store());
    for key in saving.archive.store().list("keys").unwrap() {
        if key.name.starts_with("keys/00000000000000000001-") {
            saving.archive.store().remove(&key.name).unwrap();
        }
    }
    let reopened = Archive::open(saving.archive.store().clone()).unwrap();
    let second = reopened.with_identities(&[two]).unwrap();
    check_refused(&second, &all_of("/no/such/key"), "encryption key generation 1");
}

#[test]
fn fails_on_unreadable_required_object() {
    for end in [".base", ".pack"] {
        let saving = Saving::new();
        let mut keyspace = Keyspace::new();
        keyspace.write(&[("/secret", false), ("/key", false)], 40);
        saving.save(&keyspace);
        let name = names(&saving.archive, end).remove(0);
        saving.archive.store().remove(&name).unwrap();
        saving.archive.store().create(&name, b"rekindle".to_vec()).unwrap();
        check_refused(&saving.archive, &all_of("/secret"), &name);
    }
}

#[test]
fn fails_without_keys_to_write() {
    let (owner, key) = (Identity::generate(), SigningKey::generate().unwrap());
    let mut saving = Saving::new();
    let archive = sealed_to(&owner, vec![key.public()]);
    saving.archive = archive.with_signing_key(key).unwrap();
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/secret", false), ("/key", false)], 40);
    saving.save(&keyspace);
    let reopened = Archive::open(saving.archive.store().clone()).unwrap();
    let unsigned = reopened.with_identities(std::slice::from_ref(&owner)).unwrap();
    let refused = check_refused(&unsigned, &all_of("/secret"), "no signing key was given");
    assert!(matches!(refused, Error::NoSigningKey { .. }));

    let open = saving.archive.clone().with_identities(&[owner]).unwrap();
    for key in open.store().list("keys").unwrap() {
        open.store().remove(&key.name).unwrap();
    }
    let refused = check_refused(&open, &all_of("/secret"), "an encryption key file is missing");
    assert!(matches!(refused, Error::KeyFileMissing { .. }));
}
