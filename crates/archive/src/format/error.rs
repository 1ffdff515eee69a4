//! Errors from parsing and encoding archive objects.

use super::header::{ObjectKind, VERSION};

/// The reason why an archive object cannot be parsed or encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// The object does not start with the archive's magic bytes.
    #[error("not an archive object: the data does not start with the magic bytes \"rekindle\"")]
    BadMagic,
    /// The object has an unsupported format version.
    #[error(
        "unsupported format version {got}: this version of Rekindle reads format versions up to \
         {VERSION}"
    )]
    UnsupportedVersion {
        /// The format version in the header.
        got: u16,
    },
    /// The object's kind is unknown to this version of Rekindle.
    #[error("unsupported object kind {got}: this version of Rekindle cannot read the object")]
    UnknownKind {
        /// The kind byte in the header.
        got: u8,
    },
    /// The kind in the header differs from the kind that the object's name implies.
    #[error("wrong object kind: expected {want}, found {got}")]
    WrongKind {
        /// The kind in the header.
        got: ObjectKind,
        /// The expected kind.
        want: ObjectKind,
    },
    /// The header has flags that are unknown to this version of Rekindle.
    #[error("unsupported header flags {got:#04x}: this version of Rekindle cannot read the object")]
    UnknownFlags {
        /// The flags byte in the header.
        got: u8,
    },
    /// The body cannot be decrypted with the key generation that the header names.
    #[error("cannot decrypt the object with the key generation named in its header: {cause}")]
    Decryption {
        /// The decryption error.
        cause: String,
    },
    /// The object uses a feature of a newer version of Rekindle.
    #[error("unsupported format: this version of Rekindle cannot read {what}")]
    Unsupported {
        /// Description of the unsupported feature.
        what: &'static str,
    },
    /// The data is truncated.
    #[error("unexpected end of data in {what}")]
    Truncated {
        /// Name of the truncated structure.
        what: &'static str,
    },
    /// Unexpected bytes follow the end of a structure.
    #[error("{} after {what}", rekindle_os::text::count(.extra, "unexpected byte"))]
    TrailingBytes {
        /// Name of the structure that should have been last.
        what: &'static str,
        /// Number of trailing bytes.
        extra: usize,
    },
    /// The data does not match its digest.
    #[error("checksum mismatch in {what}")]
    DigestMismatch {
        /// Name of the corrupt structure.
        what: &'static str,
    },
    /// The body belongs to a different object's header.
    #[error("the object body does not match the header: the body belongs to a different object")]
    BodyMismatch,
    /// A field has a value that no valid writer produces.
    #[error("invalid data in {what}")]
    Invalid {
        /// Name of the invalid structure or field.
        what: &'static str,
    },
    /// A structure exceeds the size limit that applies to both writing and reading.
    #[error("size limit exceeded: {what} would have {got} bytes (maximum: {max})")]
    TooLarge {
        /// Name of the oversized structure.
        what: &'static str,
        /// The structure's size, in bytes.
        got: u64,
        /// The size limit, in bytes.
        max: u64,
    },
    /// zstd failed: the compressed data is invalid, or memory ran out.
    #[error("cannot decompress {what}")]
    Compression {
        /// Name of the compressed structure.
        what: &'static str,
    },
}

impl FormatError {
    /// Whether a newer version of Rekindle wrote the object. Such an object is unreadable, but not
    /// corrupt.
    pub fn is_too_new(&self) -> bool {
        match self {
            Self::UnsupportedVersion { got } => *got > VERSION,
            Self::UnknownKind { .. } | Self::UnknownFlags { .. } | Self::Unsupported { .. } => true,
            _ => false,
        }
    }
}
