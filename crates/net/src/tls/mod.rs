//! Verifies server certificates. It accepts what Go's `crypto/x509` accepts, because etcd,
//! Kubernetes and MinIO are set up with clients written in Go.

mod algorithms;
mod authorities;
mod certificate;
mod reason;
mod trust;
mod verify;

pub use algorithms::ALGORITHMS;
pub use authorities::{Authorities, CaBundle, InvalidBundle};
pub use certificate::{
    is_issued_by, parse, unsupported_algorithm, unsupported_key, unsupported_signature,
};
pub use reason::{INVALID_CERTIFICATE, UnsupportedAlgorithm, describe, in_words};
pub use trust::Trust;
pub use verify::Verifier;
