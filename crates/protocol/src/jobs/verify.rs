//! Output of `archive verify`.

use serde::{Deserialize, Serialize};

/// Output of `archive verify`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VerifyOutput {
    /// The most severe finding that affects restore points, or `OK`.
    pub verdict: String,
    /// Verification level: `listed`, `read` or `proven`.
    pub level: String,
    /// Number of restore points that passed.
    pub restore_points_good: usize,
    /// Number of restore points checked.
    pub restore_points_verified: usize,
    /// Number of member hashes that match the archive.
    pub witnesses: usize,
    /// Number of member hashes whose state the verified restore points cannot reproduce.
    pub witnesses_not_compared: usize,
    /// Result for each restore point.
    pub restore_points: Vec<VerifiedPoint>,
    /// Problems found.
    pub findings: Vec<VerifyFinding>,
    /// Objects that could not be compared.
    pub not_compared: Vec<SkippedComparison>,
    /// Restorable change log ranges. Absent if only one restore point was verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<Vec<LogSpan>>,
    /// Revisions that cannot be restored. Absent whenever `log` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Vec<LogGap>>,
    /// Revisions that another timeline contradicts. Absent whenever `log` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disputed: Option<Vec<LogDispute>>,
}

/// Verification result for one restore point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VerifiedPoint {
    /// Time of the restore point, in RFC 3339 format.
    pub time: String,
    /// Revision of the restore point.
    pub revision: i64,
    /// Cluster ID.
    pub cluster: String,
    /// Timeline of the restore point.
    pub timeline: String,
    /// Name of the base backup's object.
    pub object: String,
    /// Level at which the restore point passed. `None` if it failed.
    pub level: Option<String>,
    /// Whether `archive forget` erased keys from the restore point.
    pub erased: bool,
}

/// A problem found in an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VerifyFinding {
    /// Kind of problem, such as `LOST` or `FORKED`.
    pub found: String,
    /// Name of the affected object.
    pub object: String,
    /// Description of the problem.
    pub why: String,
    /// First affected revision, if known.
    pub first_revision: Option<i64>,
    /// Last affected revision, if known.
    pub last_revision: Option<i64>,
    /// Base backups that the problem makes unusable.
    pub takes_away: Vec<String>,
}

/// An object that could not be compared with the rest of the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SkippedComparison {
    /// Name of the object.
    pub object: String,
    /// Reason why the comparison was skipped.
    pub why: String,
}

/// A restorable range of the change log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogSpan {
    /// Timeline of the range.
    pub timeline: String,
    /// Newest timeline of the range's history. Equal for timelines that only restarts separate.
    pub history: String,
    /// First revision.
    pub first: i64,
    /// Last revision.
    pub last: i64,
    /// End time, in RFC 3339 format. Set only for a timeline's last range.
    pub until: Option<String>,
}

/// A range of revisions that cannot be restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogGap {
    /// Timeline of the range.
    pub timeline: String,
    /// Newest timeline of the range's history. Equal for timelines that only restarts separate.
    pub history: String,
    /// First missing revision.
    pub first: i64,
    /// Last missing revision.
    pub last: i64,
}

/// Revisions of a timeline that are contradicted by another timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogDispute {
    /// The disputed timeline.
    pub timeline: String,
    /// First disputed revision.
    pub first: i64,
    /// The timeline that contradicts it.
    pub by: String,
}
