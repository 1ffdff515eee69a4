//! Applies the entries of a WAL without etcd.
//!
//! The replayer writes the records that etcd wrote for puts, deletes, transactions and lease
//! revocations, and follows lease grants, compactions, users, roles and the authentication switch.
//! It stops at the first entry whose outcome it cannot know.
//!
//! 1. `entries` reads the entries that were not overwritten, and `request` decodes them.
//! 2. `keyspace` holds the keys that the requests touch, and knows which of them are uncertain.
//! 3. `access` compares what a request `needs` with the users and roles, which `accounts` edits.
//! 4. `transaction` evaluates a write, and `replayer` adds leases and compaction.
//! 5. `database` continues an intact database. A salvage has its own way to find the first entry.

pub(crate) mod access;
mod accounts;
pub(crate) mod change;
mod database;
pub(crate) mod entries;
pub(crate) mod keyspace;
mod needs;
pub(crate) mod replayer;
pub(crate) mod request;
pub(crate) mod transaction;

pub use database::{Outcome, Replay, Stop};
pub use entries::{HashPassword, ReadEntries, UnreadableWal, Wal};

/// Why the outcome of an entry cannot be known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecided {
    /// The outcome depends on a key that lost or corrupt records may have changed.
    #[error("it depends on a key whose latest value may have been lost")]
    Key,
    /// The outcome depends on whether a lease exists, or on which keys are attached to it.
    #[error("it depends on a lease whose state is unknown")]
    Lease,
    /// The outcome depends on users or roles that corruption has made uncertain.
    #[error("it depends on users or roles that may have been lost")]
    Permission,
    /// Some patch releases of the database's etcd version refuse the request, and others accept it.
    /// A data directory does not record the patch release.
    #[error("only some patch releases of this etcd version permit it")]
    Release,
    /// An alarm is active. What etcd then refuses differs between its versions.
    #[error("its result is unknown because an etcd alarm was active")]
    Alarm,
    /// A transaction reads a compacted or future revision. Before 3.7, it fails on the member that
    /// received it, and succeeds on the others.
    #[error("it reads a revision that does not exist")]
    Revision,
    /// The request changes alarms, or cannot be decoded.
    #[error("only etcd can apply it")]
    Unsupported,
    /// The entries, or the keys that they touch, need too much memory.
    #[error("the replay has reached its memory limit")]
    Memory,
}

impl From<crate::WireFault> for Undecided {
    fn from(_: crate::WireFault) -> Self {
        Self::Unsupported
    }
}
