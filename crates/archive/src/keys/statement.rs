//! Signed messages that a host publishes in a store for other hosts. The signature covers the
//! object name, so a message is valid only under that name.
//!
//! ```text
//! rekindle-statement 1 <public key> <signature>     both in hexadecimal
//! the message, up to the end of the object
//! ```

use super::sign::{Signer, SigningKey};
use crate::format::header::SIGNATURE_LEN;
use crate::format::{DigestDomain, hex, parse_hex};

const STATEMENT_PREFIX: &str = "rekindle-statement 1 ";

impl SigningKey {
    /// Signs `message` for the object name `name`, and returns the content of that object.
    pub fn sign_statement(&self, name: &str, message: &[u8]) -> Vec<u8> {
        let signature = hex(&self.sign(&digest(name, message)));
        let mut object = format!("{STATEMENT_PREFIX}{} {signature}\n", self.public()).into_bytes();
        object.extend_from_slice(message);
        object
    }
}

/// Verifies an object that [`SigningKey::sign_statement`] created for `name`, and returns its signer and
/// message. Returns `None` if the object is malformed or its signature is invalid.
pub fn verify_statement<'a>(name: &str, object: &'a [u8]) -> Option<(Signer, &'a [u8])> {
    let end = object.iter().position(|byte| *byte == b'\n')?;
    let (head, message) = (object.get(..end)?, object.get(end + 1..)?);
    let head = std::str::from_utf8(head).ok()?.strip_prefix(STATEMENT_PREFIX)?;
    let (signer, signature) = head.split_once(' ')?;
    let signer: Signer = signer.parse().ok()?;
    let signature: [u8; SIGNATURE_LEN] = parse_hex(signature)?;
    signer.has_signed(&digest(name, message), &signature).then_some((signer, message))
}

fn digest(name: &str, message: &[u8]) -> [u8; 32] {
    DigestDomain::Statement.digest(&[&(name.len() as u64).to_le_bytes(), name.as_bytes(), message])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_is_bound_to_name_and_content() {
        let key = SigningKey::generate().unwrap();
        let object = key.sign_statement("a/votes/m0", b"{}\n");
        assert_eq!(verify_statement("a/votes/m0", &object), Some((key.public(), &b"{}\n"[..])));
        assert_eq!(verify_statement("a/votes/m1", &object), None);
        for at in 0..object.len() {
            let mut other = object.clone();
            other[at] ^= 1;
            assert_eq!(verify_statement("a/votes/m0", &other), None, "byte {at}");
            assert_eq!(verify_statement("a/votes/m0", &object[..at]), None);
        }
    }
}
