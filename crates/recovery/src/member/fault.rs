//! Why a host reports no intact data.

use super::{LocalMember, data_dir};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};

/// The reason why a member's data is not known to be intact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DataFault {
    pub message: String,
    pub kind: FailureKind,
    /// Whether the disk could not be read, which says nothing about the data on it.
    pub is_unreadable: bool,
    /// The last raft index that the WAL is known to reach, if it is corrupt.
    pub corrupt_wal_index: Option<u64>,
}

/// Tells data that is corrupt or missing from a disk that cannot be read.
pub(super) fn classify_fault(local: &LocalMember, failure: Failure, has_data: bool) -> DataFault {
    let data_dir = &local.paths.data_dir;
    let is_unreadable = match failure.code {
        _ if has_data => false,
        Code::Failed | Code::Transient => true,
        Code::NotFound => data_dir::is_mount_missing(data_dir),
        _ => false,
    };
    let is_missing = failure.code == Code::NotFound && !is_unreadable && !data_dir.exists();
    let message =
        if is_missing { "the data directory does not exist".to_owned() } else { failure.message };
    DataFault { message, kind: failure.kind, is_unreadable, corrupt_wal_index: None }
}
