//! The signature algorithms that Go accepts: ring's, and the ECDSA combinations that ring lacks.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::digest;
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use webpki::RawPublicKeyEntity;
use webpki::ring as builtin;

/// In TLS 1.3 a scheme means only its first algorithm. In TLS 1.2 it does not fix the curve.
pub static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[
        builtin::ECDSA_P256_SHA256,
        builtin::ECDSA_P256_SHA384,
        P256_SHA512,
        builtin::ECDSA_P384_SHA256,
        builtin::ECDSA_P384_SHA384,
        P384_SHA512,
        P521_SHA512,
        P521_SHA384,
        P521_SHA256,
        builtin::ED25519,
        builtin::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
        builtin::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
        builtin::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
        builtin::RSA_PKCS1_2048_8192_SHA256,
        builtin::RSA_PKCS1_2048_8192_SHA384,
        builtin::RSA_PKCS1_2048_8192_SHA512,
        builtin::RSA_PKCS1_2048_8192_SHA256_ABSENT_PARAMS,
        builtin::RSA_PKCS1_2048_8192_SHA384_ABSENT_PARAMS,
        builtin::RSA_PKCS1_2048_8192_SHA512_ABSENT_PARAMS,
    ],
    mapping: &[
        (
            SignatureScheme::ECDSA_NISTP384_SHA384,
            &[builtin::ECDSA_P384_SHA384, builtin::ECDSA_P256_SHA384, P521_SHA384],
        ),
        (
            SignatureScheme::ECDSA_NISTP256_SHA256,
            &[builtin::ECDSA_P256_SHA256, builtin::ECDSA_P384_SHA256, P521_SHA256],
        ),
        (SignatureScheme::ECDSA_NISTP521_SHA512, &[P521_SHA512, P384_SHA512, P256_SHA512]),
        (SignatureScheme::ED25519, &[builtin::ED25519]),
        (SignatureScheme::RSA_PSS_SHA512, &[builtin::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA384, &[builtin::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
        (SignatureScheme::RSA_PSS_SHA256, &[builtin::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
        (SignatureScheme::RSA_PKCS1_SHA512, &[builtin::RSA_PKCS1_2048_8192_SHA512]),
        (SignatureScheme::RSA_PKCS1_SHA384, &[builtin::RSA_PKCS1_2048_8192_SHA384]),
        (SignatureScheme::RSA_PKCS1_SHA256, &[builtin::RSA_PKCS1_2048_8192_SHA256]),
    ],
};

pub(super) type Algorithm = &'static dyn SignatureVerificationAlgorithm;

const P256_SHA512: Algorithm = &Ecdsa(Curve::P256, Hash::Sha512);
const P384_SHA512: Algorithm = &Ecdsa(Curve::P384, Hash::Sha512);
const P521_SHA256: Algorithm = &Ecdsa(Curve::P521, Hash::Sha256);
const P521_SHA384: Algorithm = &Ecdsa(Curve::P521, Hash::Sha384);
const P521_SHA512: Algorithm = &Ecdsa(Curve::P521, Hash::Sha512);

/// The size of an element of P-521's field.
const P521_BYTES: usize = 66;

/// Whether `key`, a DER `SubjectPublicKeyInfo`, has signed `message` with one of `algorithms`.
pub(super) fn is_signed(
    algorithms: &[Algorithm],
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(key);
    RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
        algorithms
            .iter()
            .any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
    })
}

#[derive(Debug)]
struct Ecdsa(Curve, Hash);

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Ecdsa {
    fn verify(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> p521::ecdsa::signature::Result<()> {
        let algorithm = match self.1 {
            Hash::Sha256 => &digest::SHA256,
            Hash::Sha384 => &digest::SHA384,
            Hash::Sha512 => &digest::SHA512,
        };
        let hash = digest::digest(algorithm, message);
        let hash = hash.as_ref();
        match self.0 {
            Curve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p256::ecdsa::Signature::from_der(signature)?),
            Curve::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p384::ecdsa::Signature::from_der(signature)?),
            Curve::P521 => {
                // The crate refuses a hash below half the field's size, as SHA-256 is. Leading
                // zeros do not change the number that was signed.
                let mut padded = [0; P521_BYTES];
                padded[P521_BYTES - hash.len()..].copy_from_slice(hash);
                p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                    .verify_prehash(&padded, &p521::ecdsa::Signature::from_der(signature)?)
            }
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        self.verify(public_key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self.1 {
            Hash::Sha256 => alg_id::ECDSA_SHA256,
            Hash::Sha384 => alg_id::ECDSA_SHA384,
            Hash::Sha512 => alg_id::ECDSA_SHA512,
        }
    }
}
