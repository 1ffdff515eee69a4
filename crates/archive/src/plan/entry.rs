//! The listing entry of a base backup, which plans are computed from.

use crate::format::header::Header;

/// A base backup as listed in the archive, without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseEntry {
    /// The object name, relative to the archive.
    pub name: String,
    /// The size of the object in bytes.
    pub bytes: u64,
    /// The object's parsed header.
    pub header: Header,
}
