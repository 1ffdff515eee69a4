//! Fuzzes the parsers of key material, both stored in an archive and supplied by a user. The first
//! byte selects the parser: the text of a secret, a key file, `archive.json`, or an encrypted key.
//!
//! Input that parses must survive a round trip through its encoder.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::keys::KeyFileText;
use rekindle_archive::format::{DigestDomain, Fingerprint};
use rekindle_archive::{
    Archive, EncryptionMode, Identity, Protection, Recipient, Signer, SigningKey, Store,
};
use std::sync::OnceLock;

fuzz_target!(|bytes: &[u8]| {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match kind % 4 {
        0 => secret(bytes),
        1 => key_file(bytes),
        2 => archive_file(bytes),
        _ => key_object(bytes),
    }
});

fn secret(bytes: &[u8]) {
    let Ok(text) = KeyFileText::parse(bytes) else { return };
    assert_eq!(text.encode().as_slice(), bytes, "a secret must have only one encoding");
}

fn key_file(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    for identity in Identity::parse_file(text).into_iter().flatten() {
        let reparsed =
            Identity::parse_file(&identity.file_text()).expect("an encoded key must parse");
        assert_eq!(reparsed.len(), 1);
        assert_eq!(reparsed.first().map(Identity::public), Some(identity.public()));
    }
    if let Ok(key) = SigningKey::parse_file(text) {
        let reparsed = SigningKey::parse_file(&key.file_text()).expect("an encoded key must parse");
        assert_eq!(reparsed.public(), key.public());
    }
    if let Ok(recipient) = text.parse::<Recipient>() {
        assert_eq!(recipient.to_string(), text);
    }
    if let Ok(signer) = text.parse::<Signer>() {
        assert_eq!(signer.to_string(), text);
    }
    if let Some(fingerprint) = Fingerprint::parse(text) {
        assert_eq!(fingerprint.to_string(), text);
    }
}

fn archive_file(bytes: &[u8]) {
    static STORE: OnceLock<Store> = OnceLock::new();
    let store = STORE.get_or_init(|| Store::memory().expect("the in-memory store cannot fail"));
    store.remove("archive.json").expect("the in-memory store cannot fail");
    store.create("archive.json", bytes.to_vec()).expect("the in-memory store cannot fail");
    if let Ok(archive) = Archive::open(store.clone()) {
        let opened = archive.clone().with_identities(&[]);
        assert_eq!(
            opened.is_err(),
            archive.is_encrypted(),
            "an encrypted archive must not open without keys"
        );
    }
}

/// Replaces the encrypted key of an archive with `bytes`, and checks that decryption fails.
fn key_object(bytes: &[u8]) {
    static ARCHIVE: OnceLock<(Archive, Identity)> = OnceLock::new();
    let (archive, private_key) = ARCHIVE.get_or_init(|| {
        let private_key =
            "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33";
        let private_key =
            Identity::parse_file(private_key).expect("the private key is valid").remove(0);
        let encryption = EncryptionMode::Recipients(vec![private_key.public()]);
        let protection = Protection { encryption, signers: Vec::new() };
        let store = Store::memory().expect("the in-memory store cannot fail");
        (
            Archive::init(store, Moment(0), &protection).expect("failed to create the archive"),
            private_key,
        )
    });
    let store = archive.store();
    for old in store.list("keys").expect("the in-memory store cannot fail") {
        store.remove(&old.name).expect("the in-memory store cannot fail");
    }
    let digest = DigestDomain::KeyFile.digest(&[bytes]);
    let id: String = digest[..16].iter().map(|byte| format!("{byte:02x}")).collect();
    store
        .create(&format!("keys/{:020}-{id}.age", 1), bytes.to_vec())
        .expect("the in-memory store cannot fail");
    let opened = archive.clone().with_identities(std::slice::from_ref(private_key));
    assert!(opened.is_err(), "the archive must not decrypt without its original key");
}
