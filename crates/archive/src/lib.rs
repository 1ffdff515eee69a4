//! The archive stores each record of a cluster's history once, verifiably, in any storage backend.
//!
//! - [`mod@format`]: the encoding of objects, without I/O.
//! - [`Store`]: the storage backend. Objects are created once and never modified.
//! - [`Protection`]: encryption and signing. An [`Identity`] decrypts, a [`SigningKey`] signs.
//! - [`Archive`]: the layout of objects in a store, and the listing of base backups.
//! - [`prepare_base`] writes a snapshot as a base backup, and [`BaseRecords`] reads one.
//! - [`Verification`] reports which base backups are restorable, and why the others are not.
//!
//! Invariants: an object is never modified, a base backup is published only after the objects that
//! it refers to, and records are returned only after their digests were verified.

mod archive;
mod changed;
mod compaction;
mod conflict;
mod dispute;
mod earlier;
mod error;
mod forget;
mod forks;
pub mod format;
mod frame;
mod host;
mod index;
mod keys;
mod log;
mod look;
mod names;
mod object;
mod plan;
mod prune;
mod read;
mod spare;
mod stand_in;
mod stats;
mod stock;
mod store;
mod tail;
mod transfer;
mod users;
mod verified;
mod verify;
mod witness;
mod write;

pub use archive::{Archive, BaseEntry, Listing};
pub use conflict::{Conflict, ConsistencyReport, SkippedComparison};
pub use dispute::Dispute;
pub use earlier::TruncatedBase;
pub use error::Error;
pub use forget::{ForgetPlan, ForgetPoint, ForgetRequest, ForgetSummary, KeySelector, plan_forget};
pub use format::segment::{RevisionAtTime, last_monotonic_index};
pub use host::HostFilesEntry;
pub use keys::{
    EncryptedHeader, EncryptionMode, Identity, KeyError, KeyUnavailableReason, Protection,
    Recipient, RekeyError, RekeyPlan, RekeyRequest, Signer, SigningKey, SnapshotEncryptor,
    decrypt_stream, verify_statement,
};
pub use log::{
    Change, Claim, Journal, JournalEntry, JournalView, LivenessWriter, LogEnd, LogWriter, MergeJob,
    MergeScheduler, Merger, PendingSegment, SegmentBuilder, SourceMember, WriterActivity,
    WrittenSegment,
};
pub use look::{FoundRecord, KeyVersions, WriteTime};
pub use names::Epoch;
pub use prune::{
    GRACE_PERIOD_MS, PrunePlan, PruneRequest, PruneSummary, RetentionPolicy, RetentionReason,
    plan_prune, store_time,
};
pub use read::{BaseRecords, objects_to_read, read_base};
pub use stats::{AgeUsage, KindUsage, Stats, dead, stats};
pub use store::RangedObject;
pub use store::{
    ListedObject, Location, ObjectReader, Probe, ProbeFinding, Provider, Retention, RetentionMode,
    Store, StoreCapability, StoreError, StoreErrorKind, StoreOptions, Traffic, Upload,
};
pub use tail::{LogAfterBase, LogRange, Tail};
pub use transfer::{SkippedObject, Transfer, TransferItem, TransferSummary};
pub use users::{UsersDrift, UsersSource};
pub use verified::VerificationRecord;
pub use verify::{
    Finding, FindingKind, PointResult, Verdict, Verification, VerificationLevel, VerifyProgress,
    VerifyRequest,
};
pub use witness::{MemberHash, WitnessEntry};
pub use write::{
    BaseComparison, BaseRequest, ContinuityNotice, ContinuityOptions, Contradiction,
    ContradictionKind, PreparedBase, PublishedBase, RecordCounts, SnapshotOrigin, WriteProgress,
    prepare_base,
};
