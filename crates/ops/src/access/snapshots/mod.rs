//! Single snapshots in a directory or an object store, as `save` and `prune-snapshots` both see them.

mod encrypt;
mod newest;
mod recipients;
mod retention;
mod series;
mod storage;

pub use encrypt::is_encrypted;
pub(crate) use encrypt::{Encryption, configured_identities};
pub(crate) use newest::{LastSnapshot, NewestSnapshot, SnapshotList, Unpack};
pub(crate) use recipients::ArchiveRecipients;
pub use recipients::job_encrypts;
pub(crate) use retention::{MarkerChanges, keep_abandoned_histories};
pub use series::newest_snapshot;
pub(crate) use series::{DatedSnapshot, ListingScope, Series};
pub(crate) use storage::{SnapshotHistory, SnapshotMetadata, Storage};
