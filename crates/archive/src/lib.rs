//! The archive stores each record of a cluster's history once, verifiably, in any storage backend.
//!
//! - [`mod@format`]: the encoding of objects, without I/O.
//! - [`Store`]: the storage backend. Objects are created once and never modified.
//! - [`Protection`]: encryption and signing. An [`Identity`] decrypts, a [`SigningKey`] signs.
//! - [`Archive`]: the layout of objects in a store, and the listing of base backups.
//! - [`points`]: the catalogue of restore points, and the choice of one.
//! - [`prepare_base`] writes a snapshot as a base backup, and [`BaseRecords`] reads one.
//! - [`Verification`] reports which base backups are restorable, and why the others are not.
//!
//! Invariants: an object is never modified, a base backup is published only after the objects that
//! it refers to, and records are returned only after their digests were verified.

pub mod ancestry;
mod buffer_pool;
mod catalog;
mod conflict;
mod copy;
mod coverage;
mod error;
mod forget;
pub mod format;
mod give_up;
mod history;
mod history_reader;
mod json;
mod keys;
mod locks;
mod log;
mod names;
mod needs;
mod plan;
pub mod points;
pub mod position;
mod prune;
mod read;
mod restore_note;
pub mod stats;
mod store;
pub mod undelete;
mod verify;
mod write;

pub use catalog::dispute::Dispute;
pub use catalog::history_record::{
    GivenUp, HistoryEvent, HistoryPoint, HistoryRecord, HistoryRecords,
};
pub use catalog::host_files::HostFilesEntry;
pub use catalog::loss::Loss;
pub use catalog::marks::GRACE_PERIOD_MS;
pub use catalog::point_names::NamedPoint;
pub use catalog::recorded_log::RecordedLog;
pub use catalog::small_files::{SmallFiles, is_archive_directory};
pub use catalog::verified::{ArchiveCheck, VerificationHistory, VerificationRecord};
pub use catalog::witness::{MemberHash, WitnessEntry};
pub use catalog::{Archive, Listing, now};
pub use conflict::{Conflict, ConsistencyReport, SkippedComparison};
pub use copy::{SkippedObject, Transfer, TransferItem, TransferSummary};
pub use error::{Contradiction, ContradictionKind, Error, KeyUnavailableReason, RekeyError};
pub use forget::{ForgetPlan, ForgetPoint, ForgetRequest, ForgetSummary, KeySelector, plan_forget};
pub use format::segment::{RevisionAtTime, last_monotonic_index};
pub use give_up::{GiveUpPlan, LostKind, LostObject, Obstacle, plan_give_up};
pub use history::{Histories, TimelineLink};
pub use history_reader::HistoryReader;
pub use keys::{
    EncryptedHeader, EncryptionMode, Identity, KeyError, Protection, Recipient, RekeyPlan,
    RekeyRequest, Signer, SigningKey, SnapshotEncryptor, decrypt_stream, verify_statement,
};
pub use log::{
    ArchiveLink, Backlog, Change, Claim, ClaimHandle, IDLE_HEARTBEAT_INTERVAL, Journal,
    JournalContents, JournalEntry, JournalView, LivenessWriter, LogEnd, LogWriter, MergeJob,
    MergeScheduler, Merger, PendingSegment, SegmentBuilder, SourceMember, WatchedPeriod,
    WriterActivity, WriterLink, WrittenSegment,
};
pub use names::{Epoch, is_archive_folder, parse_base as base_revision, parse_files_time};
pub use needs::BaseNeeds;
pub use plan::cover::{LogRange, merge_ranges, subtract_ranges};
pub use plan::entry::BaseEntry;
pub use prune::{
    PrunePlan, PruneRequest, PruneSummary, RetentionPolicy, RetentionReason, plan_prune, store_time,
};
pub use read::auth::{UsersDrift, UsersSource};
pub use read::log_tail::{BaseRevisions, LogAfterBase, Tail};
pub use read::lookup::{FoundRecord, KeyVersions, WriteTime};
pub use read::past_revision::TruncatedBase;
pub use read::survey::{LogCursor, Survey};
pub use read::{BaseRecords, check_stored, objects_to_read, read_base};
pub use rekindle_net::tls::CaBundle;
pub use restore_note::RestoreNote;
pub use stats::{AgeUsage, KindUsage, Stats, dead, stats};
pub use store::{Expiry, ExpiryCheck, ExpiryStatus, HiddenObjects, Omission};
pub use store::{
    ListedObject, Location, ObjectReader, Probe, ProbeFinding, Provider, Retention, RetentionMode,
    StorageMode, Store, StoreCapability, StoreError, StoreErrorKind, StoreOptions, Traffic, Upload,
};
pub use store::{ObjectSettings, RangedObject, ServerSideEncryption, decode_legacy_name};
pub use store::{check_credential, endpoint_variables, reads_variable};
pub use verify::{
    Finding, FindingKind, PointResult, Verdict, Verification, VerificationLevel, VerifyProgress,
    VerifyRequest,
};
pub use write::{
    BaseComparison, BaseRequest, ContinuityNotice, ContinuityOptions, PreparedBase, PublishedBase,
    RecordCounts, SnapshotOrigin, WriteProgress, prepare_base,
};
