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
pub use conflict::{Conflict, Consistency, NotCompared};
pub use dispute::Dispute;
pub use earlier::Earlier;
pub use error::Error;
pub use forget::{ForgetPlan, ForgetPoint, ForgetRequest, Forgot, Forgotten, plan_forget};
pub use format::segment::{AtMoment, last_certain};
pub use host::FilesEntry;
pub use keys::{
    Closed, EncryptedHeader, Identity, KeyFault, Protection, Recipient, RekeyFault, RekeyPlan,
    RekeyRequest, Sealing, Signer, SigningKey, SnapshotEncryptor, open_sealed, stated,
};
pub use log::{
    Activity, Change, Claim, Cut, Cutter, Journal, Kept, LogEnd, LogView, LogWriter, Merge, Merger,
    Merging, Signs, Witness, Written,
};
pub use look::{FoundRecord, Versions, When};
pub use names::Epoch;
pub use prune::{GRACE, Policy, PrunePlan, PruneRequest, Pruned, Reason, plan_prune, store_time};
pub use read::{BaseRecords, objects_of, read_base};
pub use stats::{AgeUse, KindUse, Stats, dead, stats};
pub use store::RangedObject;
pub use store::{
    Finding as ProbeFinding, Listed, Place, Probe, Provider, Reader, Retention, RetentionMode,
    Store, StoreFault, StoreFaultKind, StoreOptions, Traffic, Upload, Wanted,
};
pub use tail::{Following, LogRange, Tail};
pub use transfer::{Item, Left, Transfer, Transferred};
pub use users::{UsersDrift, UsersFrom};
pub use verified::Verified;
pub use verify::{
    Finding, Level, Point, Verdict, Verification, VerifyProgress, VerifyRequest, Word,
};
pub use witness::{MemberHash, WitnessEntry};
pub use write::{
    BaseRequest, BaseWritten, Comparison, Continuity, ContinuityNotice, Contradiction,
    ContradictionKind, Counts, Origin, PreparedBase, Progress, prepare_base,
};
