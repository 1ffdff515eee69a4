//! Why a value cannot be read as an object.

use rekindle_etcd::wire::WireFault;

/// Why a value cannot be read as an object. None of these is worth another try.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// Neither Kubernetes' protobuf envelope nor JSON with a kind.
    #[error("the value is not a Kubernetes object")]
    Foreign,
    /// CBOR, which API servers write where the feature gate `CBORServingAndStorage` is on.
    #[error("the value is encoded as CBOR, which is not supported")]
    Cbor,
    /// It is encrypted, and no key was given that opens it.
    #[error(
        "the value is encrypted at rest (provider {provider:?}, key {key:?}), and this \
             encryption key was not given"
    )]
    Sealed {
        /// `aescbc`, `aesgcm`, `secretbox` or `kms`.
        provider: String,
        /// The key's name in the EncryptionConfiguration; of KMS, the provider's.
        key: String,
    },
    /// It is encrypted, and the key of that name does not open it.
    #[error(
        "cannot decrypt the value with key {key:?} of provider {provider:?}: the key is wrong \
             or the value is corrupt"
    )]
    NotOpened {
        /// `aescbc`, `aesgcm` or `secretbox`.
        provider: String,
        /// The key's name in the EncryptionConfiguration.
        key: String,
    },
    /// The protobuf in it breaks off or is none.
    #[error("the Kubernetes object has invalid protobuf data: {0}")]
    Wire(#[from] WireFault),
    /// The JSON in it breaks off or is none.
    #[error("the Kubernetes object has invalid JSON at line {line}, column {column}")]
    Json {
        /// Counted from 1.
        line: usize,
        /// Counted from 1.
        column: usize,
    },
    /// More in it than in any real object.
    #[error("the Kubernetes object is too large: it has more than {structs_max} nested structures")]
    Large {
        /// How many an object may have.
        structs_max: usize,
    },
    /// Nested deeper than any real object.
    #[error("the Kubernetes object is nested more than {depth_max} levels deep")]
    Deep {
        /// How deep an object may be.
        depth_max: usize,
    },
}
