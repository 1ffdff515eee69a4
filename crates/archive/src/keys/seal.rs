//! Encryption in the age format: data is encrypted to recipients and decrypted with their
//! identities. The age crate handles the keys and the header. For speed, the payload is handled by
//! [`super::stream`].
//!
//! Invariant: a private key never appears in an error or in `{:?}` output.

use super::stream::{
    CHUNK_LEN, CorruptPayload, FILE_KEY_LEN, PAYLOAD_NONCE_LEN, PayloadKey, TAG_LEN,
};
use age::secrecy::ExposeSecret;

use age_core::format::{FileKey, Stanza};
use bytes::{Buf, Bytes, BytesMut};
use std::cell::RefCell;
use std::collections::HashSet;
use std::fmt;
use std::io::{self, BufRead, Read, Write};
use std::iter;
use std::ops::Range;
use std::str::FromStr;
use zeroize::{Zeroize, Zeroizing};

/// Upper bound, in bytes, for age's header and nonce. The bound excludes the 16-byte tag of each 64
/// KiB chunk.
const MAX_HEADER_BYTES: usize = 1024;

/// The reason why text is not a key of the expected type. The error never includes the text, which
/// may be a misplaced private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The text is not an age public key, and no more specific variant applies.
    #[error("invalid recipient: expected an age public key, which starts with age1")]
    NotARecipient,
    /// A private key was given instead of a public key.
    #[error("expected a public key, but got a private key")]
    IsSecret,
    /// A public key was given instead of a private key.
    #[error("expected a private key, but got a public key")]
    IsPublic,
    /// The text is an SSH key, which is not supported.
    #[error("SSH keys are not supported")]
    Ssh,
    /// The key requires an age plugin, which is not supported.
    #[error("keys that require an age plugin are not supported")]
    Plugin,
    /// The identity file is protected with a passphrase, which is not supported.
    #[error("passphrase-protected identity files are not supported")]
    Passphrase,
    /// The identity file contains no age private key.
    #[error("no age private key was found (expected a line that starts with AGE-SECRET-KEY-1)")]
    NoIdentity,
    /// A line of the identity file is not a valid key.
    #[error("line {line} is not a valid age private key")]
    InvalidLine {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The file does not contain exactly one valid signing key.
    #[error(
        "invalid signing key file: expected exactly one key, which starts with \
         REKINDLE-SIGNING-KEY-"
    )]
    NotASigningKey,
    /// The text is not a valid public signing key.
    #[error("invalid public signing key: expected 64 lower-case hexadecimal digits")]
    NotASigner,
}

/// An age X25519 public key that data can be encrypted to.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Recipient(pub(super) age::x25519::Recipient);

impl FromStr for Recipient {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let error = match text {
            _ if text.to_ascii_uppercase().starts_with("AGE-SECRET-KEY-") => KeyError::IsSecret,
            _ if text.starts_with("ssh-") => KeyError::Ssh,
            // A native age key has no other "1" after "age1", because "1" is not a Bech32 digit.
            _ if text.strip_prefix("age1").is_some_and(|rest| rest.contains('1')) => {
                KeyError::Plugin
            }
            _ => KeyError::NotARecipient,
        };
        let recipient = text.parse().map(Self).map_err(|_| error)?;
        // Accept only the canonical form, so that keys can be compared as text.
        if recipient.to_string() == text { Ok(recipient) } else { Err(KeyError::NotARecipient) }
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An age X25519 private key. Its memory is wiped on drop.
#[derive(Clone)]
pub struct Identity(age::x25519::Identity);

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "private key for {}", self.public())
    }
}

impl Identity {
    /// Generates a random private key.
    pub fn generate() -> Self {
        Self(age::x25519::Identity::generate())
    }

    /// The public key that corresponds to this private key.
    pub fn public(&self) -> Recipient {
        Recipient(self.0.to_public())
    }

    /// The content of an identity file for this key, compatible with the age tools.
    pub fn file_text(&self) -> Zeroizing<String> {
        let secret = self.text();
        let head = format!("# public key: {}\n", self.public());
        let mut text = Zeroizing::new(String::with_capacity(head.len() + secret.len() + 1));
        text.push_str(&head);
        text.push_str(&secret);
        text.push('\n');
        text
    }

    /// The private key in age's text format.
    pub(crate) fn text(&self) -> Zeroizing<String> {
        Zeroizing::new(self.0.to_string().expose_secret().to_owned())
    }

    /// Parses a single private key in age's text format.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
    }

    /// Parses the private keys in an identity file. The result is never empty.
    ///
    /// # Errors
    /// [`KeyError`] if the file has no key, or has an invalid or unsupported one.
    pub fn parse_file(text: &str) -> Result<Vec<Self>, KeyError> {
        let begins = |head: &str| text.trim_start().starts_with(head);
        if begins("age-encryption.org/") || begins("-----BEGIN AGE ENCRYPTED FILE-----") {
            return Err(KeyError::Passphrase);
        }
        if begins("-----BEGIN ") {
            return Err(KeyError::Ssh);
        }
        let mut identities = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            identities.push(Self::parse(line).ok_or(match line {
                _ if line.starts_with("AGE-PLUGIN-") => KeyError::Plugin,
                _ if line.starts_with("age1") => KeyError::IsPublic,
                _ => KeyError::InvalidLine { line: index + 1 },
            })?);
        }
        if identities.is_empty() { Err(KeyError::NoIdentity) } else { Ok(identities) }
    }
}

/// Decrypts a standard age file, binary or armored, as a stream. The returned reader fails when it
/// reaches a corrupt chunk.
///
/// # Errors
/// Returns a message if none of the identities matches, or if the input is not a valid age file.
pub fn decrypt_stream<'a>(
    identities: &[Identity],
    ciphertext: impl BufRead + 'a,
) -> Result<impl Read + 'a, &'static str> {
    let ciphertext =
        super::armor::dearmor(ciphertext).map_err(|error| describe_age_error(&error.into()))?;
    let decryptor =
        age::Decryptor::new_buffered(ciphertext).map_err(|error| describe_age_error(&error))?;
    let identities = identities.iter().map(|it| &it.0 as &dyn age::Identity);
    decryptor.decrypt(identities).map_err(|error| match error {
        age::DecryptError::NoMatchingKeys => {
            "cannot decrypt the file: none of the private keys (--identity) fits this file"
        }
        error => describe_age_error(&error),
    })
}

/// The reason why decryption failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DecryptFailure {
    /// None of the identities matches a recipient of the data.
    NoMatchingIdentity,
    /// The data is corrupt or is not in the age format.
    Corrupt(String),
}

/// Wraps recipients or identities for the age crate, and records the file key that passes through.
/// The file key lets this module encrypt and decrypt the payload itself.
struct FileKeyRecorder<'a, T> {
    inner: &'a [T],
    file_key: RefCell<Option<Zeroizing<[u8; FILE_KEY_LEN]>>>,
}

impl<'a, T> FileKeyRecorder<'a, T> {
    fn new(inner: &'a [T]) -> Self {
        Self { inner, file_key: RefCell::default() }
    }

    fn record_file_key(&self, file_key: &FileKey) {
        *self.file_key.borrow_mut() = Some(Zeroizing::new(*file_key.expose_secret()));
    }

    /// Derives the payload key from the recorded file key and the payload's nonce.
    fn payload_key(self, nonce: Option<&[u8; PAYLOAD_NONCE_LEN]>) -> Option<PayloadKey> {
        let file_key = self.file_key.into_inner()?;
        PayloadKey::new(&file_key, nonce?).ok()
    }
}

impl age::Recipient for FileKeyRecorder<'_, Recipient> {
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
        self.record_file_key(file_key);
        let mut stanzas = Vec::new();
        for recipient in self.inner {
            stanzas.extend(recipient.0.wrap_file_key(file_key)?.0);
        }
        // X25519 recipients have no labels.
        Ok((stanzas, HashSet::new()))
    }
}

impl age::Identity for FileKeyRecorder<'_, Identity> {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, age::DecryptError>> {
        let found = self.inner.iter().find_map(|identity| identity.0.unwrap_stanza(stanza))?;
        if let Ok(file_key) = &found {
            self.record_file_key(file_key);
        }
        Some(found)
    }
}

/// Encrypts the concatenation of `parts` to all recipients, and appends the result to `out`.
///
/// # Errors
/// Returns age's error message if `recipients` is empty.
pub(crate) fn encrypt(
    recipients: &[Recipient],
    parts: &[&[u8]],
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    // Preallocate, because reallocation would leave an unwiped copy of the plaintext in memory.
    out.reserve_exact(len + len / CHUNK_LEN * TAG_LEN + recipients.len() * 128 + MAX_HEADER_BYTES);
    let start = out.len();
    parts.iter().for_each(|part| out.extend_from_slice(part));
    encrypt_in_place(recipients, out, start).inspect_err(|_| out.zeroize())
}

/// Encrypts `bytes[start..]` in place to all recipients.
pub(crate) fn encrypt_in_place(
    recipients: &[Recipient],
    bytes: &mut Vec<u8>,
    start: usize,
) -> Result<(), String> {
    let joint = FileKeyRecorder::new(recipients);
    let to = (!recipients.is_empty()).then_some(&joint as &dyn age::Recipient);
    let encryptor = age::Encryptor::with_recipients(to.into_iter());
    let encryptor = encryptor.map_err(|error| error.to_string())?;
    // age writes the header and the nonce immediately, and nothing else until it gets plaintext.
    let mut head = Vec::new();
    drop(encryptor.wrap_output(&mut head).map_err(|error| error.to_string())?);
    let key = joint.payload_key(head.last_chunk());
    let ciphertext = key.ok_or(CorruptPayload).and_then(|key| key.encrypt(&head, bytes, start));
    ciphertext.map_err(|CorruptPayload| "encryption failed in the cipher library".to_owned())
}

/// Encrypts `plaintext` to `out`, one chunk at a time.
pub(crate) fn encrypt_stream(
    recipient: &Recipient,
    plaintext: &mut impl Read,
    out: &mut impl Write,
) -> io::Result<()> {
    let encryptor =
        age::Encryptor::with_recipients(iter::once(&recipient.0 as &dyn age::Recipient));
    let encryptor = encryptor.map_err(|error| io::Error::other(error.to_string()))?;
    let mut ciphertext = encryptor.wrap_output(out)?;
    io::copy(plaintext, &mut ciphertext)?;
    ciphertext.finish().map(drop)
}

/// Decrypts an entire age file into a buffer that is wiped on drop.
pub(crate) fn decrypt(
    identities: &[Identity],
    ciphertext: &[u8],
) -> Result<Zeroizing<Vec<u8>>, DecryptFailure> {
    // Preallocate, because reallocation would leave an unwiped copy of the plaintext in memory.
    let mut opened = Zeroizing::new(Vec::with_capacity(ciphertext.len()));
    decrypt_into(identities, ciphertext, &mut opened)?;
    Ok(opened)
}

/// Decrypts an object's body. The plaintext is not wiped: it consists of the cluster's records,
/// which are held elsewhere in memory anyway.
pub(crate) fn decrypt_body(
    identity: &Identity,
    ciphertext: Bytes,
) -> Result<Bytes, DecryptFailure> {
    let (key, head) = payload_key(std::slice::from_ref(identity), &ciphertext)?;
    match ciphertext.try_into_mut() {
        // The buffer is not shared, so decrypt in place.
        Ok(mut bytes) => {
            bytes.advance(head);
            let opened = key.decrypt_in_place(&mut bytes).map_err(corrupt_payload)?;
            bytes.truncate(opened);
            Ok(bytes.freeze())
        }
        Err(ciphertext) => {
            let mut opened = Vec::with_capacity(ciphertext.len());
            let payload = ciphertext.get(head..).unwrap_or_default();
            key.decrypt(payload, &mut opened).map_err(corrupt_payload)?;
            Ok(opened.into())
        }
    }
}

/// Decrypts ranges of an encrypted body without reading the rest. Each chunk has its own tag, which
/// authenticates its position and whether it is the last chunk (age-encryption.org/v1, "Payload").
pub(crate) struct RangeDecryptor {
    key: PayloadKey,
    /// Byte range of the encrypted chunks within the body.
    payload: Range<usize>,
}

impl RangeDecryptor {
    /// Parses the age header in `start`, the first bytes of an encrypted body of `len` bytes.
    pub(crate) fn new(
        identity: &Identity,
        start: &[u8],
        len: usize,
    ) -> Result<Self, DecryptFailure> {
        let (key, head) = payload_key(std::slice::from_ref(identity), start)?;
        Ok(Self { key, payload: head..len })
    }

    /// Length of the plaintext, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.payload.len().saturating_sub(self.chunk_count() * TAG_LEN)
    }

    /// Byte range, within the encrypted body, of the chunks that contain the plaintext `range`.
    pub(crate) fn ciphertext_range(&self, range: &Range<usize>) -> Range<usize> {
        let at =
            |piece: usize| self.payload.end.min(self.payload.start + piece * (CHUNK_LEN + TAG_LEN));
        at(range.start / CHUNK_LEN)..at(range.end.div_ceil(CHUNK_LEN))
    }

    /// Decrypts the plaintext `range` from the chunks that [`Self::ciphertext_range`] selected.
    pub(crate) fn decrypt_range(
        &self,
        range: &Range<usize>,
        pieces: Bytes,
    ) -> Result<Bytes, DecryptFailure> {
        let (mut bytes, skip) = (BytesMut::from(pieces), range.start % CHUNK_LEN);
        let opened = self.key.decrypt_part(range.start / CHUNK_LEN..self.chunk_count(), &mut bytes);
        match opened.map_err(corrupt_payload)? >= skip + range.len() {
            true => Ok(bytes.freeze().slice(skip..skip + range.len())),
            false => Err(corrupt_payload(CorruptPayload)),
        }
    }

    fn chunk_count(&self) -> usize {
        self.payload.len().div_ceil(CHUNK_LEN + TAG_LEN)
    }
}

fn corrupt_payload(_: CorruptPayload) -> DecryptFailure {
    DecryptFailure::Corrupt("the encrypted data is corrupt or truncated".to_owned())
}

fn decrypt_into(
    identities: &[Identity],
    ciphertext: &[u8],
    opened: &mut Vec<u8>,
) -> Result<(), DecryptFailure> {
    let (key, head) = payload_key(identities, ciphertext)?;
    key.decrypt(ciphertext.get(head..).unwrap_or_default(), opened).map_err(corrupt_payload)
}

/// Decrypts the age header. Returns the payload key and the length of the header, including the
/// nonce.
fn payload_key(
    identities: &[Identity],
    ciphertext: &[u8],
) -> Result<(PayloadKey, usize), DecryptFailure> {
    let damaged = |error: age::DecryptError| match error {
        age::DecryptError::NoMatchingKeys => DecryptFailure::NoMatchingIdentity,
        error => DecryptFailure::Corrupt(describe_age_error(&error).to_owned()),
    };
    let mut payload = ciphertext;
    let decryptor = age::Decryptor::new_buffered(&mut payload).map_err(damaged)?;
    if decryptor.is_scrypt() {
        return Err(DecryptFailure::NoMatchingIdentity);
    }
    // This verifies the header's MAC. The reader that it returns has not consumed any payload.
    let joint = FileKeyRecorder::new(identities);
    let head = decryptor.decrypt(iter::once(&joint as &dyn age::Identity)).map(drop);
    head.map_err(damaged)?;
    let len = ciphertext.len() - payload.len();
    let key = joint.payload_key(ciphertext.get(..len).and_then(<[u8]>::last_chunk));
    Ok((key.ok_or(CorruptPayload).map_err(corrupt_payload)?, len))
}

/// Describes an age error in English. age's own messages follow the locale.
fn describe_age_error(error: &age::DecryptError) -> &'static str {
    match error {
        age::DecryptError::InvalidMac => "the age encryption header is corrupt (MAC mismatch)",
        age::DecryptError::UnknownFormat => {
            "the data was encrypted with a newer, unsupported version of the age format"
        }
        age::DecryptError::Io(_) => "the age encryption header is truncated",
        _ => "the data is not in the age encryption format",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn each_recipient_can_decrypt() {
        let identities = [Identity::generate(), Identity::generate(), Identity::generate()];
        let recipients: Vec<_> = identities[..2].iter().map(Identity::public).collect();
        for len in [0, 1, CHUNK_LEN - 3, CHUNK_LEN, 3 * CHUNK_LEN + 1] {
            let body = vec![7; len];
            let mut ciphertext = b"before".to_vec();
            encrypt(&recipients, &[b"abc", &body], &mut ciphertext).unwrap();
            assert!(ciphertext.starts_with(b"before"));
            let ciphertext = &ciphertext[6..];
            let want = [&b"abc"[..], &body].concat();
            for identity in &identities[..2] {
                assert_eq!(decrypt_body(identity, ciphertext.to_vec().into()).unwrap(), want);
                let shared = Bytes::copy_from_slice(ciphertext);
                assert_eq!(decrypt_body(identity, shared.clone()).unwrap(), want);
                drop(shared);
            }
            assert_eq!(*decrypt(&identities, ciphertext).unwrap(), want);
            let nobody = decrypt_body(&identities[2], ciphertext.to_vec().into());
            assert_eq!(nobody.unwrap_err(), DecryptFailure::NoMatchingIdentity);
        }
        assert!(encrypt(&[], &[b"x"], &mut Vec::new()).is_err());
    }

    /// The age crate decrypts our output, and we decrypt its output.
    #[test]
    fn interoperates_with_age() {
        let (one, other) = (Identity::generate(), Identity::generate());
        let recipients = [one.public(), other.public()];
        for len in [1, CHUNK_LEN - 1, CHUNK_LEN, CHUNK_LEN + 1, 40 * CHUNK_LEN, 40 * CHUNK_LEN + 5]
        {
            let body: Vec<u8> = (0..len).map(|at| (at % 241) as u8).collect();
            let mut ours = Vec::new();
            encrypt(&recipients, &[&body[..len / 2], &body[len / 2..]], &mut ours).unwrap();
            let decryptor = age::Decryptor::new(&ours[..]).unwrap();
            let mut reader = decryptor.decrypt(iter::once(&other.0 as _)).unwrap();
            let mut opened = Vec::new();
            reader.read_to_end(&mut opened).unwrap();
            assert!(opened == body, "{len}");

            let to = recipients.iter().map(|recipient| &recipient.0 as _);
            let encryptor = age::Encryptor::with_recipients(to).unwrap();
            let mut theirs = Vec::new();
            let mut writer = encryptor.wrap_output(&mut theirs).unwrap();
            writer.write_all(&body).unwrap();
            writer.finish().unwrap();
            assert!(decrypt_body(&other, theirs.into()).unwrap() == body, "{len}");
        }
    }

    #[test]
    fn parses_age_recipients() {
        let identity = Identity::generate();
        let (secret, public) = (identity.text(), identity.public().to_string());
        assert_eq!(public.parse(), Ok(identity.public()));
        let check = |text: &str, want| assert_eq!(text.parse::<Recipient>(), Err(want), "{text}");
        check("", KeyError::NotARecipient);
        check(&public[..20], KeyError::NotARecipient);
        check(&public.to_uppercase(), KeyError::NotARecipient);
        check(&secret, KeyError::IsSecret);
        check("ssh-ed25519 AAAA", KeyError::Ssh);
        check("age1yubikey1qqqq", KeyError::Plugin);
        assert!(!format!("{identity:?}").contains(secret.as_str()));
    }

    #[test]
    fn parses_age_identity_files() {
        let (one, other) = (Identity::generate(), Identity::generate());
        let text = format!("{}\n\n  {}\n", one.file_text().as_str(), other.text().as_str());
        let read = Identity::parse_file(&text).unwrap();
        let publics: Vec<_> = read.iter().map(Identity::public).collect();
        assert_eq!(publics, [one.public(), other.public()]);
        let check = |text: &str, want| {
            let error = Identity::parse_file(text).unwrap_err();
            assert_eq!(error, want);
        };
        check("", KeyError::NoIdentity);
        check("# nothing\n", KeyError::NoIdentity);
        check("age-encryption.org/v1\n-> scrypt", KeyError::Passphrase);
        check("-----BEGIN AGE ENCRYPTED FILE-----\n", KeyError::Passphrase);
        check("-----BEGIN OPENSSH PRIVATE KEY-----\n", KeyError::Ssh);
        check("AGE-PLUGIN-YUBIKEY-1QQQ\n", KeyError::Plugin);
        check(&one.public().to_string(), KeyError::IsPublic);
        check("\nnonsense\n", KeyError::InvalidLine { line: 2 });
    }

    #[test]
    fn ranges_decrypt_only_at_their_own_offset() {
        let identity = Identity::generate();
        for len in [3 * CHUNK_LEN, 3 * CHUNK_LEN + 9] {
            let (plain, mut ciphertext) = (rekindle_testkit::content::noise(1, len), Vec::new());
            encrypt(&[identity.public()], &[&plain], &mut ciphertext).unwrap();
            let body =
                RangeDecryptor::new(&identity, &ciphertext[..MAX_HEADER_BYTES], ciphertext.len())
                    .unwrap();
            assert_eq!(body.len(), len);
            let pieces = |range| Bytes::copy_from_slice(&ciphertext[body.ciphertext_range(&range)]);
            let borders =
                [0, 1, CHUNK_LEN - 1, CHUNK_LEN, CHUNK_LEN + 1, 2 * CHUNK_LEN, len - 1, len];
            let ranges = borders.into_iter().flat_map(|start| borders.map(|end| start..end));
            for range in ranges.filter(|range| !range.is_empty()) {
                assert!(body.decrypt_range(&range, pieces(range.clone())).unwrap() == plain[range]);
            }
            body.decrypt_range(&(0..9), pieces(CHUNK_LEN..CHUNK_LEN + 9))
                .expect_err("another piece");
            body.decrypt_range(&(0..CHUNK_LEN + 1), pieces(0..9)).expect_err("too few pieces");
            let cut =
                RangeDecryptor::new(&identity, &ciphertext, body.ciphertext_range(&(0..9)).end)
                    .unwrap();
            cut.decrypt_range(&(0..9), pieces(0..9)).expect_err("it is not the last");
        }
    }
}
