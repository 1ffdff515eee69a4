//! Private keys: those that ring loads, and the others that Go accepts.

use std::fmt;
use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::elliptic_curve::sec1::ToEncodedPoint;
use p521::pkcs8::DecodePrivateKey;
use ring::digest;
use rsa::pkcs1::{DecodeRsaPrivateKey, EncodeRsaPublicKey};
use rsa::rand_core::OsRng;
use rsa::sha2::Sha256;
use rsa::{Pkcs1v15Sign, Pss, RsaPrivateKey};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, PrivateSec1KeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// Loads a key in PKCS #1, SEC 1 or PKCS #8. As in Go, the content decides, not the PEM label.
pub(super) fn load(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let with_ring = PrivateKeyDer::try_from(der).ok().and_then(|key| any_supported_type(&key).ok());
    with_ring.or_else(|| with_public_key(der)).or_else(|| load_p521(der)).or_else(|| load_rsa(der))
}

/// The SubjectPublicKeyInfo of a private key in DER. `None` if the key is invalid or unsupported.
pub fn public_key_of(der: &[u8]) -> Option<Vec<u8>> {
    Some(load(der)?.public_key()?.to_vec())
}

/// ring needs the public half of an ECDSA key, which is optional in the file.
fn with_public_key(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let p256 = p256::SecretKey::from_sec1_der(der).ok();
    let complete = match p256.or_else(|| p256::SecretKey::from_pkcs8_der(der).ok()) {
        Some(key) => key.to_sec1_der(),
        None => {
            let p384 = p384::SecretKey::from_sec1_der(der).ok();
            p384.or_else(|| p384::SecretKey::from_pkcs8_der(der).ok())?.to_sec1_der()
        }
    };
    let complete = complete.ok()?;
    any_supported_type(&PrivateSec1KeyDer::from(complete.as_slice()).into()).ok()
}

fn load_p521(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let key = p521::SecretKey::from_sec1_der(der).ok();
    let key = key.or_else(|| p521::SecretKey::from_pkcs8_der(der).ok())?;
    let public = public_key_to_spki(&alg_id::ECDSA_P521, key.public_key().to_encoded_point(false));
    let secret = Secret::P521(Arc::new(p521::ecdsa::SigningKey::from_bytes(&key.to_bytes()).ok()?));
    Some(Arc::new(Key { secret, public }))
}

/// ring signs only with RSA keys of 2048, 3072 or 4096 bits and an exponent of at least 65537.
fn load_rsa(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let key = RsaPrivateKey::from_pkcs1_der(der).ok();
    let key = key.or_else(|| RsaPrivateKey::from_pkcs8_der(der).ok())?;
    let public = key.to_public_key().to_pkcs1_der().ok()?;
    let public = public_key_to_spki(&alg_id::RSA_ENCRYPTION, public.as_bytes());
    Some(Arc::new(Key { secret: Secret::Rsa(Arc::new(key)), public }))
}

#[derive(Debug)]
struct Key {
    secret: Secret,
    public: SubjectPublicKeyInfoDer<'static>,
}

#[derive(Clone)]
enum Secret {
    P521(Arc<p521::ecdsa::SigningKey>),
    Rsa(Arc<RsaPrivateKey>),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let schemes: &[_] = match self.secret {
            Secret::P521(_) => &[SignatureScheme::ECDSA_NISTP521_SHA512],
            Secret::Rsa(_) => &[SignatureScheme::RSA_PSS_SHA256, SignatureScheme::RSA_PKCS1_SHA256],
        };
        let scheme = *schemes.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(KeySigner { secret: self.secret.clone(), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.secret {
            Secret::P521(_) => SignatureAlgorithm::ECDSA,
            Secret::Rsa(_) => SignatureAlgorithm::RSA,
        }
    }
}

#[derive(Debug)]
struct KeySigner {
    secret: Secret,
    scheme: SignatureScheme,
}

impl Signer for KeySigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = match &self.secret {
            Secret::P521(key) => {
                let signature: Option<p521::ecdsa::Signature> = key.try_sign(message).ok();
                signature.map(|signature| signature.to_der().as_bytes().to_vec())
            }
            Secret::Rsa(key) => {
                // Both forms blind the private key operation with the random numbers.
                let hash = digest::digest(&digest::SHA256, message);
                if self.scheme == SignatureScheme::RSA_PSS_SHA256 {
                    key.sign_with_rng(&mut OsRng, Pss::new_blinded::<Sha256>(), hash.as_ref()).ok()
                } else {
                    key.sign_with_rng(&mut OsRng, Pkcs1v15Sign::new::<Sha256>(), hash.as_ref()).ok()
                }
            }
        };
        signature.ok_or_else(|| Error::General("cannot sign with the client key".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
