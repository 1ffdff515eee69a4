//! Errors of decoding a value.

use rekindle_etcd::wire::WireFault;

/// Why a value cannot be decoded as a Kubernetes object. Retrying does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The value is neither Kubernetes' protobuf envelope nor JSON with a kind.
    #[error("the value is not a Kubernetes object")]
    Foreign,
    /// The value is CBOR, which API servers write if the feature gate `CBORServingAndStorage` is
    /// on.
    #[error("the value is encoded as CBOR, which is not supported")]
    Cbor,
    /// The value is encrypted, and its encryption key was not given.
    #[error(
        "the value is encrypted at rest (provider {provider:?}, key {key:?}), and this \
             encryption key was not given"
    )]
    Encrypted {
        /// `aescbc`, `aesgcm`, `secretbox` or `kms`.
        provider: String,
        /// The key's name in the EncryptionConfiguration. For KMS, the name of the provider.
        key: String,
    },
    /// The value is encrypted, and the given key with that name does not decrypt it.
    #[error(
        "cannot decrypt the value with key {key:?} of provider {provider:?}: the key is wrong \
             or the value is corrupt"
    )]
    DecryptionFailed {
        /// `aescbc`, `aesgcm` or `secretbox`.
        provider: String,
        /// The key's name in the EncryptionConfiguration.
        key: String,
    },
    /// The value's protobuf data is truncated or invalid.
    #[error("the Kubernetes object has invalid protobuf data: {0}")]
    Wire(#[from] WireFault),
    /// The value's JSON is truncated or invalid.
    #[error("the Kubernetes object has invalid JSON at line {line}, column {column}")]
    Json {
        /// The line of the error, counted from 1.
        line: usize,
        /// The column of the error, counted from 1.
        column: usize,
    },
    /// The object has more structures than any real object.
    #[error("the Kubernetes object is too large: it has more than {structs_max} nested structures")]
    Large {
        /// The maximum number of structures.
        structs_max: usize,
    },
    /// The object is nested more deeply than any real object.
    #[error("the Kubernetes object is nested more than {depth_max} levels deep")]
    Deep {
        /// The maximum depth.
        depth_max: usize,
    },
}
