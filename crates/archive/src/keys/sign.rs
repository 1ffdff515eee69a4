//! Ed25519 signing keys and signature verification.
//!
//! Invariant: a private key never appears in an error or in `{:?}` output.

use super::seal::{Identity, KeyError};
use crate::error::Error;
use crate::format::DigestDomain;
use crate::format::header::SIGNATURE_LEN;
use crate::format::keys::{Fingerprint, PUBLIC_KEY_LEN};
use crate::format::{hex, parse_hex};
use ed25519_dalek::{Signature, Signer as _, VerifyingKey};
use std::fmt;
use std::str::FromStr;
use zeroize::Zeroizing;

/// Prefix of a signing key in text form, which makes a stray key recognizable.
const PREFIX: &str = "REKINDLE-SIGNING-KEY-";

/// A private Ed25519 key that signs objects. Its memory is wiped on drop.
#[derive(Clone)]
pub struct SigningKey(ed25519_dalek::SigningKey);

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "signing key for {}", self.public())
    }
}

impl SigningKey {
    /// Generates a random signing key.
    ///
    /// # Errors
    /// [`Error::Os`] if the operating system provides no random bytes.
    pub fn generate() -> Result<Self, Error> {
        let mut seed = Zeroizing::new([0; PUBLIC_KEY_LEN]);
        getrandom::fill(seed.as_mut()).map_err(|error| Error::Os {
            what: "getting random bytes from the operating system",
            cause: error.to_string(),
        })?;
        Ok(Self(ed25519_dalek::SigningKey::from_bytes(&seed)))
    }

    /// Derives, from a generation's private key, the key that endorses the next generation.
    pub(crate) fn endorser(secret: &Identity) -> Self {
        let seed = Zeroizing::new(DigestDomain::Endorser.digest(&[secret.text().as_bytes()]));
        Self(ed25519_dalek::SigningKey::from_bytes(&seed))
    }

    /// The public key that verifies this key's signatures.
    pub fn public(&self) -> Signer {
        Signer(self.0.verifying_key())
    }

    /// The content of a signing key file for this key.
    pub fn file_text(&self) -> Zeroizing<String> {
        let digits = Zeroizing::new(hex(self.0.as_bytes()));
        let head = format!("# public key: {}\n", self.public());
        let mut text = Zeroizing::new(String::with_capacity(head.len() + PREFIX.len() + 65));
        for part in [&head, PREFIX, &digits, "\n"] {
            text.push_str(part);
        }
        text
    }

    /// Parses the output of [`Self::file_text`].
    ///
    /// # Errors
    /// [`KeyError::NotASigningKey`] unless the text contains exactly one valid key.
    pub fn parse_file(text: &str) -> Result<Self, KeyError> {
        let lines = text.lines().map(str::trim);
        let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let seed = lines.next().and_then(|line| line.strip_prefix(PREFIX)).and_then(parse_hex);
        match (seed.map(Zeroizing::new), lines.next()) {
            (Some(seed), None) => Ok(Self(ed25519_dalek::SigningKey::from_bytes(&seed))),
            _ => Err(KeyError::NotASigningKey),
        }
    }

    pub(crate) fn sign(&self, bytes: &[u8]) -> [u8; SIGNATURE_LEN] {
        self.0.sign(bytes).to_bytes()
    }

    pub(crate) fn endorse(&self, next: &Fingerprint) -> [u8; SIGNATURE_LEN] {
        self.sign(&next.endorsement_message())
    }
}

/// The public key of a [`SigningKey`], used to verify signatures.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Signer(VerifyingKey);

impl FromStr for Signer {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        match parse_hex(text).and_then(|bytes| Self::from_bytes(&bytes)) {
            Some(signer) => Ok(signer),
            None if text.starts_with(PREFIX) => Err(KeyError::IsSecret),
            None => Err(KeyError::NotASigner),
        }
    }
}

impl Signer {
    /// Returns `None` if the bytes are not a valid public key, or are a weak key for which anyone
    /// can forge signatures.
    pub(crate) fn from_bytes(bytes: &[u8; PUBLIC_KEY_LEN]) -> Option<Self> {
        VerifyingKey::from_bytes(bytes).ok().filter(|key| !key.is_weak()).map(Self)
    }

    pub(crate) fn to_bytes(self) -> [u8; PUBLIC_KEY_LEN] {
        self.0.to_bytes()
    }

    pub(crate) fn has_signed(&self, bytes: &[u8], signature: &[u8; SIGNATURE_LEN]) -> bool {
        self.0.verify_strict(bytes, &Signature::from_bytes(signature)).is_ok()
    }
}

impl fmt::Display for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(self.0.as_bytes()))
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signer_accepts_only_its_own_signatures() {
        let (key, other) = (SigningKey::generate().unwrap(), SigningKey::generate().unwrap());
        let mut signature = key.sign(b"bytes");
        assert!(key.public().has_signed(b"bytes", &signature));
        assert!(!key.public().has_signed(b"byteS", &signature));
        assert!(!other.public().has_signed(b"bytes", &signature));
        for bit in 0..SIGNATURE_LEN * 8 {
            signature[bit / 8] ^= 1 << (bit % 8);
            assert!(!key.public().has_signed(b"bytes", &signature), "bit {bit}");
            signature[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn a_signing_key_is_read_from_its_file() {
        let key = SigningKey::generate().unwrap();
        let text = key.file_text();
        let read = SigningKey::parse_file(&text).unwrap();
        assert_eq!(read.public(), key.public());
        assert_eq!(key.public().to_string().parse(), Ok(key.public()));
        let secret = text.lines().nth(1).unwrap();
        assert!(!format!("{key:?}").contains(&secret[PREFIX.len()..]));
        assert_eq!(secret.parse::<Signer>(), Err(KeyError::IsSecret));
        let twice = format!("{0}\n{0}", text.as_str());
        for bad in ["", "# nothing", &secret[..80], &secret.to_lowercase(), &twice] {
            assert_eq!(SigningKey::parse_file(bad).unwrap_err(), KeyError::NotASigningKey);
        }
        // The identity element is a weak key: anyone can forge its signatures.
        let weak = format!("01{}", "0".repeat(62));
        for bad in ["", "00", &key.public().to_string().to_uppercase(), &weak] {
            assert_eq!(bad.parse::<Signer>(), Err(KeyError::NotASigner), "{bad}");
        }
    }

    #[test]
    fn endorser_is_derived_from_secret() {
        let secret = Identity::generate();
        let endorser = SigningKey::endorser(&secret).public();
        assert_eq!(SigningKey::endorser(&secret).public(), endorser);
        assert_ne!(SigningKey::endorser(&Identity::generate()).public(), endorser);
    }
}
