//! The record of one job run.

use jiff::Timestamp;
use rekindle_protocol::diagnostics::CommandFailure;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::host_files::Certificate;
use rekindle_protocol::jobs::{self, DrillOutput, JobOutput, VerifyOutput};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Format version of job run records, and of the claim objects with which agents reserve runs.
pub(super) const FORMAT: u32 = 1;

/// Result of a job run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// The job succeeded.
    Done,
    /// The job failed. A retry may succeed.
    Failed,
    /// The job was refused for safety, or its input is invalid or corrupt. A retry will not help.
    Refused,
    /// The cluster or a storage backend was unreachable.
    Away,
    /// The agent was stopped while the job was running.
    Interrupted,
}

impl Outcome {
    /// Maps the exit code of a `rekindle` command to a result. `None` means that a signal killed
    /// the process.
    pub(crate) fn from_exit_code(code: Option<i32>) -> Self {
        match code {
            Some(0) => Self::Done,
            Some(2..=4) => Self::Refused,
            Some(5) => Self::Away,
            Some(130) => Self::Interrupted,
            _ => Self::Failed,
        }
    }

    /// The result as used in JSON, CSV and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Refused => "refused",
            Self::Away => "away",
            Self::Interrupted => "interrupted",
        }
    }

    /// The result as shown to users. [`Self::name`] is the value for programs.
    pub fn label(self) -> &'static str {
        match self {
            Self::Done => "Succeeded",
            Self::Failed => "Failed",
            Self::Refused => "Refused",
            Self::Away => "Unreachable",
            Self::Interrupted => "Interrupted",
        }
    }
}

/// What a job run failed on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobFailure {
    /// The kind of the failure, as in the JSON errors of commands.
    pub kind: FailureKind,
    /// `etcd`, the file that the failure concerns, or else the job's archive or destination.
    pub subject: String,
}

impl JobFailure {
    /// The failure of a command that worked in `location`.
    pub(crate) fn new(failure: &CommandFailure, location: &str) -> Self {
        use FailureKind::{EtcdDenied, EtcdTimeout, EtcdTls, EtcdUnreachable};
        let subject = match failure.kind {
            EtcdUnreachable | EtcdTls | EtcdDenied | EtcdTimeout => "etcd",
            _ => failure.path.as_deref().unwrap_or(location),
        };
        Self { kind: failure.kind, subject: subject.to_owned() }
    }
}

/// One run of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// Format version, currently 1.
    pub format: u32,
    /// Name of the cluster in the configuration.
    pub cluster: String,
    /// Name of the job.
    pub job: String,
    /// Time for which the run was scheduled.
    pub slot: Timestamp,
    /// Attempt number, starting at 1.
    pub attempt: u32,
    /// ID of the agent that ran the job.
    pub agent: String,
    /// Name of the host that ran the job.
    pub host: String,
    /// Start time of the run.
    pub began: Timestamp,
    /// End time of the run.
    pub ended: Timestamp,
    /// Result of the run.
    pub outcome: Outcome,
    /// Command line that was run.
    pub command: Vec<String>,
    /// Error message, if the run did not succeed.
    pub reason: Option<String>,
    /// The kind and the subject of the failure, if the job's command reported them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<JobFailure>,
    /// Output of the command, as printed with `-w json`.
    pub output: Option<Value>,
}

impl Record {
    /// Removes the list of certificates from the output and returns it, so that details of host
    /// files are not stored in the job history.
    pub(crate) fn take_certificates(&mut self) -> Option<Vec<Certificate>> {
        jobs::take_certificates(self.output.as_mut()?)
    }

    /// Creates a record in the current format, without a command, reason or output.
    pub fn new(
        run: &JobRun,
        agent: &AgentIdentity,
        began: Timestamp,
        ended: Timestamp,
        outcome: Outcome,
    ) -> Self {
        Self {
            format: FORMAT,
            cluster: run.cluster.clone(),
            job: run.job.clone(),
            slot: run.slot,
            attempt: run.attempt,
            agent: agent.id.clone(),
            host: agent.host.clone(),
            began,
            ended,
            outcome,
            command: Vec::new(),
            reason: None,
            failure: None,
            output: None,
        }
    }

    /// Caps the end time at `now`, so that a record from a clock that was ahead does not outrank
    /// all later runs.
    #[must_use]
    pub(crate) fn not_later_than(mut self, now: Timestamp) -> Self {
        self.ended = self.ended.min(now);
        self
    }

    /// The output of the run's first command, if it is recognised.
    pub(crate) fn decoded_output(&self) -> Option<JobOutput> {
        JobOutput::decode(self.output.as_ref()?)
    }

    /// The results of a drill job: the newest restore point first, then a random older one.
    pub(crate) fn drills(&self) -> impl Iterator<Item = DrillOutput> {
        self.output.iter().flat_map(JobOutput::decode_all).filter_map(|output| match output {
            JobOutput::Drill(drill) => Some(drill),
            _ => None,
        })
    }

    /// The result of a verification job.
    pub(crate) fn verification(&self) -> Option<VerifyOutput> {
        match self.decoded_output()? {
            JobOutput::Verify(verification) => Some(verification),
            _ => None,
        }
    }

    /// Summarizes the run's output: the file, the revision, the verification result or the number
    /// of removed items.
    pub fn summary(&self) -> Option<String> {
        Some(match self.decoded_output()? {
            JobOutput::Snapshot(snapshot) => snapshot.file,
            JobOutput::HostFiles(files) => files.file,
            JobOutput::Base(base) => format!("revision {}", base.revision),
            JobOutput::CapturedBases(bases) => format!("revision {}", bases.revision?),
            JobOutput::Drill(drill) if drill.booted => format!("revision {}", drill.revision),
            JobOutput::Drill(drill) => {
                format!("revision {} (only the files were checked)", drill.revision)
            }
            JobOutput::Verify(verify) => format!(
                "{}: {} of {} passed verification (level: {})",
                verify.verdict,
                verify.restore_points_good,
                rekindle_os::text::count(verify.restore_points_verified, "restore point"),
                verify.level
            ),
            JobOutput::Prune(prune) => format!("removed: {}", prune.removed),
            JobOutput::PruneSnapshots(prune) => format!("removed: {}", prune.removed),
            JobOutput::Defragment(_) => return None,
        })
    }

    /// Whether the snapshot showed that the cluster was rolled back or replaced since the previous
    /// snapshot.
    pub(crate) fn shows_rollback(&self) -> bool {
        matches!(self.decoded_output(), Some(JobOutput::Snapshot(it)) if it.previous_kept.is_some())
    }

    /// The snapshot to restore: the one that the run saved, or an earlier one that reached further.
    pub(crate) fn recommended_snapshot(&self) -> Option<String> {
        match self.decoded_output()? {
            JobOutput::Snapshot(snapshot) => Some(snapshot.into_recommended().0),
            _ => None,
        }
    }

    /// Returns the bytes that the run added to an archive, or the size of its snapshot file.
    pub fn bytes(&self) -> Option<u64> {
        self.decoded_output()?.bytes()
    }
}

/// Identity of an agent that runs jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentIdentity {
    /// Unique ID of the agent, which persists across restarts.
    pub id: String,
    /// Host name shown to users.
    pub host: String,
}

/// Identifies one attempt to run a job for one scheduled time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRun {
    /// Name of the cluster in the configuration.
    pub cluster: String,
    /// Name of the job.
    pub job: String,
    /// Time for which the run was scheduled.
    pub slot: Timestamp,
    /// Attempt number, starting at 1.
    pub attempt: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn successful_run() -> Record {
        let at = Timestamp::UNIX_EPOCH;
        let run =
            JobRun { cluster: "prod".to_owned(), job: "job".to_owned(), slot: at, attempt: 1 };
        let agent = AgentIdentity { id: "a".to_owned(), host: "host".to_owned() };
        Record::new(&run, &agent, at, at, Outcome::Done)
    }

    #[test]
    fn summarizes_output_of_each_job_kind() {
        let mut record = successful_run();
        assert_eq!((record.summary(), record.bytes()), (None, None));
        record.output = Some(json!({ "file": "/x.db", "fileSize": 7, "revision": 3 }));
        assert_eq!((record.summary().as_deref(), record.bytes()), (Some("/x.db"), Some(7)));
        record.output = Some(json!({ "revision": 3, "newBytes": 5 }));
        assert_eq!((record.summary().as_deref(), record.bytes()), (Some("revision 3"), Some(5)));
        record.output = Some(json!({ "revision": 3, "booted": false }));
        assert_eq!(record.summary().as_deref(), Some("revision 3 (only the files were checked)"));
        record.output = Some(json!({ "removed": 2, "collectedBytes": 5 }));
        assert_eq!((record.summary().as_deref(), record.bytes()), (Some("removed: 2"), None));
        record.output = Some(json!({
            "verdict": "OK", "level": "read", "restorePointsGood": 3, "restorePointsVerified": 4,
        }));
        assert_eq!(
            record.summary().as_deref(),
            Some("OK: 3 of 4 restore points passed verification (level: read)")
        );
    }

    #[test]
    fn maps_exit_codes_to_outcomes() {
        let of = |code| Outcome::from_exit_code(code);
        assert_eq!(
            [of(Some(0)), of(Some(1)), of(Some(5))],
            [Outcome::Done, Outcome::Failed, Outcome::Away]
        );
        for code in [2, 3, 4] {
            assert_eq!(of(Some(code)), Outcome::Refused);
        }
        assert_eq!([of(Some(130)), of(None)], [Outcome::Interrupted, Outcome::Failed]);
    }
}
