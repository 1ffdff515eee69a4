//! The record of one job run.

use jiff::Timestamp;
use rekindle_protocol::host_files::Certificate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Format version of records and claims.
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
    #[must_use]
    pub fn from_exit_code(code: Option<i32>) -> Self {
        match code {
            Some(0) => Self::Done,
            Some(2..=4) => Self::Refused,
            Some(5) => Self::Away,
            Some(130) => Self::Interrupted,
            _ => Self::Failed,
        }
    }

    /// The result as used in JSON, CSV and metric labels.
    #[must_use]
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
    #[must_use]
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
    /// Output of the command, as printed with `-w json`.
    pub output: Option<Value>,
}

impl Record {
    /// Removes the list of certificates from the output and returns it, so that details of host
    /// files are not stored in the job history.
    pub(crate) fn take_certificates(&mut self) -> Option<Vec<Certificate>> {
        let seen = self.output.as_mut()?.as_object_mut()?.remove("certificates")?;
        serde_json::from_value(seen).ok()
    }

    /// Creates a record in the current format, without a command, reason or output.
    #[must_use]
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

    /// Summarizes the run's output: the file, the revision, the verification result or the number
    /// of removed items.
    #[must_use]
    pub fn summary(&self) -> Option<String> {
        let output = self.output.as_ref()?;
        let text = |name: &str| output.get(name).and_then(Value::as_str).map(str::to_owned);
        let number = |name: &str| output.get(name).and_then(Value::as_i64);
        // Always mention if a drill did not start etcd, because such a drill verifies less.
        let booted = output.get("booted").and_then(Value::as_bool);
        let unbooted = if booted == Some(false) { " (etcd was not started)" } else { "" };
        let revision =
            || number("revision").map(|revision| format!("revision {revision}{unbooted}"));
        let verdict = || {
            let (verdict, level) = text("verdict").zip(text("level"))?;
            let (good, all) = (number("restorePointsGood")?, number("restorePointsVerified")?);
            Some(format!(
                "{verdict}: {good} of {all} restore points passed verification (level: {level})"
            ))
        };
        let removed = || number("removed").map(|removed| format!("removed: {removed}"));
        text("file").or_else(revision).or_else(verdict).or_else(removed)
    }

    /// Whether the snapshot showed that the cluster was rolled back or replaced since the previous
    /// snapshot.
    pub(crate) fn shows_rollback(&self) -> bool {
        self.output.as_ref().is_some_and(|output| output.get("previousKept").is_some())
    }

    /// Returns the verdict of a verification: its most severe finding, or `OK`.
    pub(crate) fn verdict(&self) -> Option<&str> {
        self.output.as_ref()?.get("verdict")?.as_str()
    }

    /// Returns the bytes that the run added to an archive, or the size of its snapshot file.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        let output = self.output.as_ref()?;
        let number = |name: &str| output.get(name).and_then(Value::as_u64);
        number("newBytes").or_else(|| number("fileSize"))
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

/// Identifies one attempt to run a job for a slot.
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
        assert_eq!(record.summary().as_deref(), Some("revision 3 (etcd was not started)"));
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
