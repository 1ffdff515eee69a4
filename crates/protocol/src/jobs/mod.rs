//! The JSON output of the commands that the agent runs.
//!
//! Fields are declared in the order in which they are printed. In the output of a job, missing
//! fields decode to their defaults, because job records outlive the version that wrote them.

pub mod browse;
mod defragment;
mod drill;
mod output;
mod prune;
mod save;
mod verify;

pub use defragment::{DefragmentOutput, MemberSpace};
pub use drill::{AtRestKey, DrillOutput, ProbeResult};
pub use output::{JobOutput, append_output, take_certificates};
pub use prune::{
    PruneOutput, PrunePlanOutput, PruneSnapshotsOutput, RestorePointDecision, SnapshotDecision,
    UndeletedObject,
};
pub use save::{
    BaseOutput, CapturedBase, CapturedBasesOutput, HostFilesOutput, SHARED_SPOOL_FILE,
    SnapshotOutput,
};
pub use verify::{
    LogDispute, LogGap, LogSpan, SkippedComparison, VerifiedPoint, VerifyFinding, VerifyOutput,
};
