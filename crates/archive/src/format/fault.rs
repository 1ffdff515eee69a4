//! Why bytes are no object of an archive.

use super::header::{Kind, VERSION};

/// What is wrong with an object's bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormatFault {
    /// Another magic.
    #[error("not an archive object: the data does not start with the magic bytes \"rekindle\"")]
    NotOurs,
    /// Written by a later version of this program.
    #[error(
        "unsupported format version {got}: this version of Rekindle reads format versions up to \
         {VERSION}"
    )]
    Version {
        /// What stands there.
        got: u16,
    },
    /// A kind of object that this version does not know.
    #[error("unsupported object kind {got}: this version of Rekindle cannot read the object")]
    UnknownKind {
        /// What stands there.
        got: u8,
    },
    /// Another kind than its place says.
    #[error("wrong object kind: expected {want}, found {got}")]
    Kind {
        /// What it is.
        got: Kind,
        /// What was wanted.
        want: Kind,
    },
    /// Flags that this version does not know.
    #[error("unsupported header flags {got:#04x}: this version of Rekindle cannot read the object")]
    Flags {
        /// What stands there.
        got: u8,
    },
    /// The key of its generation does not open it.
    #[error("cannot decrypt the object with the key generation named in its header: {cause}")]
    Sealed {
        /// What the opening came to.
        cause: String,
    },
    /// Something that only a later version of this program writes.
    #[error("unsupported format: this version of Rekindle cannot read {what}")]
    NotYet {
        /// What it is.
        what: &'static str,
    },
    /// It ends too early.
    #[error("unexpected end of data in {what}")]
    Ends {
        /// What was being read.
        what: &'static str,
    },
    /// There is more than there should be.
    #[error("{extra} unexpected bytes after {what}")]
    Extra {
        /// What should have been the end.
        what: &'static str,
        /// How many bytes are left.
        extra: usize,
    },
    /// A digest says that bytes were changed.
    #[error("checksum mismatch in {what}")]
    Digest {
        /// What was digested.
        what: &'static str,
    },
    /// The body belongs to another header.
    #[error("the object body does not match the header: the body belongs to a different object")]
    Foreign,
    /// Something that no writer writes.
    #[error("invalid data in {what}")]
    Senseless {
        /// What it is.
        what: &'static str,
    },
    /// More than is ever written, and more than is read.
    #[error("size limit exceeded: {what} would have {got} bytes (maximum: {max})")]
    TooLarge {
        /// What it is.
        what: &'static str,
        /// What stands there.
        got: u64,
        /// The most that there may be.
        max: u64,
    },
    /// Compressed bytes that do not come apart.
    #[error("cannot decompress {what}")]
    Compression {
        /// What it is.
        what: &'static str,
    },
}

impl FormatFault {
    /// Nothing is wrong with the object: a later version of this program has written it.
    #[must_use]
    pub fn is_too_new(&self) -> bool {
        match self {
            Self::Version { got } => *got > VERSION,
            Self::UnknownKind { .. } | Self::Flags { .. } | Self::NotYet { .. } => true,
            _ => false,
        }
    }
}
