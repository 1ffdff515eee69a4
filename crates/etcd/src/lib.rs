//! etcd's on-disk formats: the backend database, the WAL, and raft snapshot files.
//!
//! A *record* is one entry of the `key` bucket: a version of a key, or a tombstone. This crate also
//! computes HashKV, and plans and writes restored and salvaged databases.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        clippy::cast_sign_loss
    )
)]

mod backend;
mod bits;
mod changed;
mod crc;
pub mod digest;
mod error;
mod hashkv;
pub mod header;
mod ids;
mod keytable;
mod kv;
mod lease;
mod lineage;
mod log;
mod membership;
pub mod raft;
mod records;
pub mod replay;
pub mod restore;
mod revision;
mod roster;
pub mod salvage;
pub mod schema;
pub mod snap;
mod status;
mod user;
pub mod v2;
mod version;
pub mod wal;
pub mod wire;

pub use backend::{Alarm, AlarmKind, Auth, Backend, Compaction, Downgrade, Facts};
pub use changed::{Changed, Changes, kind_of};
pub use crc::Crc32c;
pub use error::{Error, PairFault, RecordDamage, RecordFault};
pub use hashkv::{HashKv, HashKvHasher, HashRequest, TombstonesAtCompaction};
pub use ids::{ClusterId, MemberId, RaftIndex, RaftTerm};
pub use kv::KeyValue;
pub use lease::Lease;
pub use lineage::Lineage;
pub use log::LogState;
pub use membership::{Cluster, ClusterFault, InitialCluster, Member, Url, UrlFault};
pub use records::{Records, RecordsError, RecordsFault};
pub use rekindle_bolt::{Error as BoltError, Reason as BoltReason};
pub use revision::{RecordKey, RecordKeyFault, Revision};
pub use roster::Roster;
pub use status::{BucketUse, Ended, KeyCount, Share, Status, read_record};
pub use user::User;
pub use version::{Advisory, Boots, Line, Marks, Version, advisories};
pub use wire::WireFault;
