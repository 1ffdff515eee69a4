//! The kinds of failure. Their names appear in JSON, so they must not change.

use crate::exit::Code;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What kind of failure occurred. Code that reacts to a failure looks at its kind, never at its
/// wording. A failure without a specific kind has the kind of its exit code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FailureKind {
    /// Exit code 1.
    Failed,
    /// Exit code 2.
    Usage,
    /// Exit code 3.
    BadData,
    /// Exit code 4.
    Refused,
    /// Exit code 5.
    Transient,
    /// Exit code 6.
    NotFound,
    /// Exit code 10.
    Degraded,
    /// Exit code 11.
    NoQuorum,
    /// Exit code 12.
    Unreachable,
    /// Exit code 130.
    Interrupted,
    /// The user did not confirm the plan.
    NotConfirmed,
    /// The selector matches restore points of several clusters or histories.
    Ambiguous,
    /// A snapshot or a member's database is corrupt.
    CorruptDatabase,
    /// A member's write-ahead log is corrupt.
    CorruptWal,
    /// An object of an archive is corrupt or missing.
    CorruptArchive,
    /// The location has no archive.
    NoArchive,
    /// A private key or a signing key is missing, or does not belong to the archive.
    WrongKey,
    /// The storage rejected the credentials or the request, or there are no credentials.
    StorageDenied,
    /// The storage service cannot be reached or does not serve requests.
    StorageUnavailable,
    /// No connection to etcd could be opened.
    EtcdUnreachable,
    /// The TLS handshake with etcd failed.
    EtcdTls,
    /// etcd rejected the user, the password or the request.
    EtcdDenied,
    /// etcd did not answer a request in time.
    EtcdTimeout,
    /// A file or directory may not be accessed.
    PermissionDenied,
    /// A file system or a bucket has too little free space.
    NoSpace,
    /// The restored database would exceed etcd's quota.
    QuotaExceeded,
    /// The restore may grant access that was revoked after the restore point.
    RevokedAccess,
    /// etcd is running on the data directory.
    DataDirInUse,
    /// An earlier restore must be resumed or rolled back first.
    UnfinishedRestore,
    /// ssh cannot connect to a host.
    HostUnreachable,
    /// A host lacks Rekindle, or has a version with another protocol.
    IncompatibleHost,
    /// No host has usable data, and there is no backup.
    NothingToRecover,
    /// etcd was recovered and needs no further repair, but an API server or a Node is not ready.
    KubernetesNotReady,
    /// A member's data belongs to a cluster that automatic recovery does not know.
    UnknownCluster,
    /// An object in the ledger of automatic recovery is invalid.
    InvalidLedger,
    /// An `EtcdRestore` would replace a cluster that has quorum, or may have it.
    LiveCluster,
    /// An `EtcdRestore` cannot resolve a member or a directory without valid `spec.overrides`.
    NeedsOverrides,
    /// The failure comes from a release that reports no kind, or a kind that this one lacks.
    #[default]
    #[serde(other)]
    Unknown,
}

impl From<Code> for FailureKind {
    fn from(code: Code) -> Self {
        match code {
            Code::Failed => Self::Failed,
            Code::Usage => Self::Usage,
            Code::BadData => Self::BadData,
            Code::Refused => Self::Refused,
            Code::Transient => Self::Transient,
            Code::NotFound => Self::NotFound,
            Code::Degraded => Self::Degraded,
            Code::NoQuorum => Self::NoQuorum,
            Code::Unreachable => Self::Unreachable,
            Code::Interrupted => Self::Interrupted,
        }
    }
}
