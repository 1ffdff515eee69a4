//! The formats of an archive's keys: the fingerprint of the public keys, and the plaintext of a key
//! file.
//!
//! An archive's keys come in *generations*, numbered from 1. Each generation has a key pair that
//! encrypts object bodies. A second key pair, derived from that private key, *endorses* the next
//! generation. A generation's *fingerprint* is the digest of all its public data and of the
//! previous fingerprint, so the newest fingerprint authenticates all generations.
//!
//! ```text
//! input of a fingerprint
//!   16      archive ID
//!    4      generation
//!   32      fingerprint of the previous generation; zeros for the first
//!   sized   public encryption key in age's text format; empty if unencrypted
//!   32      public key that endorses the next generation; zeros if unencrypted
//!   varint  number of signers
//!   32      public key of each signer, in ascending order
//!
//! plaintext of a key file, which is also a valid age identity file
//!   # rekindle archive <id>
//!   # generation <number>
//!   # recipient <public key>         one line for each recipient
//!   AGE-SECRET-KEY-1<...>
//! ```
//!
//! Invariant: a private key never appears in `{:?}` output, and every copy of it is wiped.

use super::cursor::EncodeExt;
use super::digest::{DIGEST_LEN, DigestDomain};
use super::error::FormatError;
use super::id::{ArchiveId, parse_hex, write_hex};
use std::fmt;
use zeroize::Zeroizing;

/// Length of an Ed25519 public key, in bytes.
pub(crate) const PUBLIC_KEY_LEN: usize = 32;
/// Maximum size of an encrypted key file, in bytes. This allows a few thousand recipients.
pub const MAX_KEY_FILE_BYTES: u64 = 1 << 20;

const ERROR_SUBJECT: &str = "the decrypted archive key";
const ARCHIVE_PREFIX: &str = "# rekindle archive ";
const GENERATION_PREFIX: &str = "# generation ";
const RECIPIENT_PREFIX: &str = "# recipient ";

/// The number of a key generation of an archive, starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u32);

impl Generation {
    /// The generation number of unencrypted objects.
    pub const NONE: Self = Self(0);
    /// The generation that an archive is created with.
    pub const FIRST: Self = Self(1);

    /// The generation that follows this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A digest that uniquely identifies the public keys of one key generation of one archive.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub [u8; DIGEST_LEN]);

impl Fingerprint {
    /// Parses a fingerprint from 64 lower-case hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        parse_hex(text).map(Self)
    }

    /// The message that the previous generation signs to endorse the generation with this
    /// fingerprint.
    pub(crate) fn endorsement_message(&self) -> Vec<u8> {
        [b"rekindle 2026 endorsement".as_slice(), &self.0].concat()
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The public keys of one generation of an encrypted archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncryptionKeys {
    /// The public key that encrypts object bodies, in age's text format.
    pub recipient: String,
    /// The public key that verifies the endorsement of the next generation.
    pub endorser: [u8; PUBLIC_KEY_LEN],
}

/// All public data of one key generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKeys {
    /// The archive that the keys belong to.
    pub archive: ArchiveId,
    /// The generation that the keys belong to.
    pub generation: Generation,
    /// Fingerprint of the previous generation, or `None` for the first generation.
    pub previous: Option<Fingerprint>,
    /// The encryption and endorsement keys, or `None` if the archive is unencrypted.
    pub encryption: Option<EncryptionKeys>,
    /// Public keys that may sign objects, in ascending order. If empty, objects are not signed.
    pub signers: Vec<[u8; PUBLIC_KEY_LEN]>,
}

impl PublicKeys {
    /// Computes the fingerprint, which covers every field.
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&self.archive.0);
        bytes.extend_from_slice(&self.generation.0.to_le_bytes());
        bytes.extend_from_slice(&self.previous.map_or([0; DIGEST_LEN], |before| before.0));
        let sealing = self.encryption.as_ref();
        bytes.put_length_prefixed(sealing.map_or(&[][..], |keys| keys.recipient.as_bytes()));
        bytes.extend_from_slice(&sealing.map_or([0; PUBLIC_KEY_LEN], |keys| keys.endorser));
        bytes.put_varint(self.signers.len() as u64);
        self.signers.iter().for_each(|signer| bytes.extend_from_slice(signer));
        Fingerprint(DigestDomain::Fingerprint.digest(&[&bytes]))
    }
}

/// The plaintext of a key file, which holds one generation's private key.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyFileText<'a> {
    /// The archive that the key belongs to.
    pub archive: ArchiveId,
    /// The generation that the key belongs to.
    pub generation: Generation,
    /// The recipients that the key file is encrypted to; at least one.
    pub recipients: Vec<&'a str>,
    /// The private key, in age's text format.
    pub secret: &'a str,
}

impl fmt::Debug for KeyFileText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "private key of generation {} of archive {}", self.generation, self.archive)
    }
}

impl<'a> KeyFileText<'a> {
    /// Serializes the key file's plaintext into a buffer that is wiped on drop.
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        let heads = [ARCHIVE_PREFIX, GENERATION_PREFIX, RECIPIENT_PREFIX, RECIPIENT_PREFIX];
        let recipients: usize =
            self.recipients.iter().map(|text| RECIPIENT_PREFIX.len() + text.len() + 1).sum();
        let room = heads.map(str::len).into_iter().sum::<usize>() + 64 + self.secret.len();
        // Preallocate, because reallocation would leave an unwiped copy of the secret in memory.
        let mut text = Zeroizing::new(Vec::with_capacity(room + recipients));
        let head =
            format!("{ARCHIVE_PREFIX}{}\n{GENERATION_PREFIX}{}\n", self.archive, self.generation);
        text.extend_from_slice(head.as_bytes());
        for recipient in &self.recipients {
            text.extend_from_slice(format!("{RECIPIENT_PREFIX}{recipient}\n").as_bytes());
        }
        text.extend_from_slice(self.secret.as_bytes());
        text.push(b'\n');
        text
    }

    /// Parses the output of [`Self::encode`], and rejects any other form.
    ///
    /// # Errors
    /// [`FormatError::Invalid`] if a line is invalid; [`FormatError::Truncated`] if the text is
    /// truncated.
    pub fn parse(text: &'a [u8]) -> Result<Self, FormatError> {
        let senseless = FormatError::Invalid { what: ERROR_SUBJECT };
        let text = std::str::from_utf8(text).map_err(|_| senseless.clone())?;
        let mut rest = text;
        let mut line = || {
            let (line, after) = rest.split_once('\n')?;
            rest = after;
            Some(line)
        };
        let ends = FormatError::Truncated { what: ERROR_SUBJECT };
        let archive = line().ok_or(ends.clone())?.strip_prefix(ARCHIVE_PREFIX);
        let archive = archive.and_then(ArchiveId::parse).ok_or(senseless.clone())?;
        let number = line().ok_or(ends.clone())?.strip_prefix(GENERATION_PREFIX);
        let generation = number.and_then(parse_generation).ok_or(senseless.clone())?;
        let mut recipients = Vec::new();
        let secret = loop {
            let line = line().ok_or(ends.clone())?;
            match line.strip_prefix(RECIPIENT_PREFIX) {
                Some(recipient) if is_valid_token(recipient) => recipients.push(recipient),
                Some(_) => return Err(senseless),
                None => break line,
            }
        };
        if recipients.is_empty() || !is_valid_token(secret) || line().is_some() || !rest.is_empty()
        {
            return Err(senseless);
        }
        Ok(Self { archive, generation, recipients, secret })
    }
}

fn is_valid_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
}

/// Parses a non-zero generation number in canonical form, without a sign or leading zeros.
fn parse_generation(text: &str) -> Option<Generation> {
    let number = text.parse().ok().map(Generation)?;
    (number != Generation::NONE && number.to_string() == text).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn public_keys() -> PublicKeys {
        PublicKeys {
            archive: ArchiveId([1; 16]),
            generation: Generation(2),
            previous: Some(Fingerprint([2; 32])),
            encryption: Some(EncryptionKeys { recipient: "age1x".to_owned(), endorser: [3; 32] }),
            signers: vec![[4; 32]],
        }
    }

    #[test]
    fn fingerprint_covers_every_field() {
        let keys = public_keys();
        let others = [
            PublicKeys { archive: ArchiveId([2; 16]), ..keys.clone() },
            PublicKeys { generation: Generation(3), ..keys.clone() },
            PublicKeys { previous: None, ..keys.clone() },
            PublicKeys { encryption: None, ..keys.clone() },
            PublicKeys {
                encryption: Some(EncryptionKeys {
                    recipient: "age1y".to_owned(),
                    endorser: [3; 32],
                }),
                ..keys.clone()
            },
            PublicKeys {
                encryption: Some(EncryptionKeys {
                    recipient: "age1x".to_owned(),
                    endorser: [4; 32],
                }),
                ..keys.clone()
            },
            PublicKeys { signers: vec![], ..keys.clone() },
            PublicKeys { signers: vec![[4; 32], [5; 32]], ..keys.clone() },
        ];
        let fingerprint = keys.fingerprint();
        for other in others {
            assert_ne!(other.fingerprint(), fingerprint, "{other:?}");
        }
        assert_eq!(Fingerprint::parse(&fingerprint.to_string()), Some(fingerprint));
        assert_eq!(Fingerprint::parse(&fingerprint.to_string()[1..]), None);
        // Hosts pin fingerprints, so this value must never change.
        let want = "9aac1698932f36a57941e00f3058535af97f3d7a14d56c73e846f8d5a1e3f41c";
        assert_eq!(fingerprint.to_string(), want);
    }

    fn sample_key_file() -> KeyFileText<'static> {
        KeyFileText {
            archive: ArchiveId([1; 16]),
            generation: Generation(7),
            recipients: vec!["age1a", "age1b"],
            secret: "AGE-SECRET-KEY-1CANARY",
        }
    }

    #[test]
    fn key_file_round_trips() {
        let text = sample_key_file().encode();
        assert_eq!(KeyFileText::parse(&text).unwrap(), sample_key_file());
        assert!(!format!("{:?}", sample_key_file()).contains("CANARY"));
        for len in 0..text.len() {
            assert!(KeyFileText::parse(&text[..len]).is_err(), "cut at {len}");
        }
    }

    #[test]
    fn rejects_malformed_key_files() {
        let text = String::from_utf8(sample_key_file().encode().to_vec()).unwrap();
        let check = |from: &str, to: &str| {
            let bad = text.replace(from, to);
            assert_ne!(bad, text);
            let error = KeyFileText::parse(bad.as_bytes()).unwrap_err();
            assert!(!error.to_string().contains("CANARY"), "{error}");
        };
        check("# generation 7", "# generation 07");
        check("# generation 7", "# generation 0");
        check("# generation 7", "# generation +7");
        check("# generation 7", "# generation 4294967296");
        check("archive 01", "archive 0");
        check("# recipient age1a\n# recipient age1b\n", "");
        check("age1a", "");
        check("age1a", "age 1a");
        check("AGE-", "# AGE-");
        check("CANARY\n", "CANARY\n\n");
        check("CANARY\n", "CANARY\nmore");
        check("\n", "\r\n");
        assert!(KeyFileText::parse(&[0xff]).is_err());
    }
}
