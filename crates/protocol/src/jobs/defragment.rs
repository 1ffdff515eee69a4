//! Output of `defragment`.

use serde::{Deserialize, Serialize};

/// Output of `defragment`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DefragmentOutput {
    /// Number of members defragmented.
    pub defragmented: usize,
    /// Bytes freed on all members.
    pub freed_bytes: u64,
    /// Database sizes of every member.
    pub members: Vec<MemberSpace>,
}

/// Database sizes of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberSpace {
    /// Endpoint of the member.
    pub endpoint: String,
    /// Size of the database before defragmentation, in bytes.
    pub db_size: u64,
    /// Bytes in use before defragmentation.
    pub db_size_in_use: u64,
    /// Size of the database afterwards, in bytes. `None` if it was not defragmented.
    pub db_size_after: Option<u64>,
    /// Whether the member was selected for defragmentation.
    pub chosen: bool,
}
