//! Signed messages that a host publishes in a store for other hosts. The signature covers the
//! object name, so a message is valid only under that name.
//!
//! ```text
//! rekindle-statement 1 <public key> <signature>     both in hexadecimal
//! the message, up to the end of the object
//! ```

use super::sign::{Signer, SigningKey};
use crate::format::header::SIGNATURE;
use crate::format::{Domain, hex, parse_hex};

const HEAD: &str = "rekindle-statement 1 ";

impl SigningKey {
    /// Signs the message `said` for the object name `name`, and returns the content of that object.
    #[must_use]
    pub fn state(&self, name: &str, said: &[u8]) -> Vec<u8> {
        let signature = hex(&self.sign(&digest(name, said)));
        let mut object = format!("{HEAD}{} {signature}\n", self.public()).into_bytes();
        object.extend_from_slice(said);
        object
    }
}

/// Verifies an object that [`SigningKey::state`] created for `name`, and returns its signer and
/// message. Returns `None` if the object is malformed or its signature is invalid.
#[must_use]
pub fn stated<'a>(name: &str, object: &'a [u8]) -> Option<(Signer, &'a [u8])> {
    let end = object.iter().position(|byte| *byte == b'\n')?;
    let (head, said) = (object.get(..end)?, object.get(end + 1..)?);
    let head = std::str::from_utf8(head).ok()?.strip_prefix(HEAD)?;
    let (signer, signature) = head.split_once(' ')?;
    let signer: Signer = signer.parse().ok()?;
    let signature: [u8; SIGNATURE] = parse_hex(signature)?;
    signer.has_signed(&digest(name, said), &signature).then_some((signer, said))
}

fn digest(name: &str, said: &[u8]) -> [u8; 32] {
    Domain::Statement.digest(&[&(name.len() as u64).to_le_bytes(), name.as_bytes(), said])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_stated_is_good_under_its_name_as_it_is() {
        let key = SigningKey::generate().unwrap();
        let object = key.state("a/votes/m0", b"{}\n");
        assert_eq!(stated("a/votes/m0", &object), Some((key.public(), &b"{}\n"[..])));
        assert_eq!(stated("a/votes/m1", &object), None);
        for at in 0..object.len() {
            let mut other = object.clone();
            other[at] ^= 1;
            assert_eq!(stated("a/votes/m0", &other), None, "byte {at}");
            assert_eq!(stated("a/votes/m0", &object[..at]), None);
        }
    }
}
