//! Progress of an on-demand backup or drill.
//!
//! Each agent gets the request under the resource's UID, runs it once, and returns exactly its job
//! runs. An operator that restarts therefore starts no second backup, and no other run can count.

use crate::agent_status::JobRecord;
use crate::report::{to_run, truncate_message};
use crate::resources::{Phase, RunStatus};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rekindle_agent::state::cause::{Cause, Component};
use rekindle_protocol::failure_kind::FailureKind;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Time after which a request fails if it cannot be delivered, or its results cannot be read.
const DELIVERY_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);

/// One agent's progress, as returned by `POST /api/v1/clusters/{cluster}/requests`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct AgentProgress {
    /// The finished job runs of the request.
    pub records: Vec<JobRecord>,
    /// Names of the jobs whose results are not available yet.
    pub pending: Vec<String>,
}

/// The last reply of each agent that must run a request, or why there is none, by agent name.
pub type Replies = BTreeMap<String, Result<AgentProgress, String>>;

/// The state of one request.
#[derive(Clone, Debug, Default)]
pub struct RequestState {
    /// The agents' replies.
    pub replies: Replies,
    /// Start of the current period in which the request is blocked.
    blocked_since: Option<Timestamp>,
}

impl RequestState {
    /// Returns the status of the request. `jobs` is the number of jobs for each agent, or `None` if
    /// no agent runs the configuration.
    pub fn status(&mut self, jobs: Option<usize>, now: Timestamp) -> RunStatus {
        let replies =
            || self.replies.iter().filter_map(|(node, it)| Some((node, it.as_ref().ok()?)));
        let runs =
            || replies().flat_map(|(node, it)| it.records.iter().map(move |run| (node, run)));
        let records: Vec<_> = runs().map(|(node, run)| to_run(node, run)).collect();
        let failed: Vec<_> = runs().map(|(_, run)| run).filter(|run| !run.is_done()).collect();
        let pending: usize = replies().map(|(_, reply)| reply.pending.len()).sum();
        let last_end = runs().map(|(_, run)| run.ended).max();
        let (done, all) = (records.len(), records.len() + pending);
        let obstacle = self.obstacle(jobs);
        let blocked_since = obstacle.as_ref().map(|_| self.blocked_since.unwrap_or(now));
        let is_overdue = blocked_since.is_some_and(|at| now.duration_since(at) >= DELIVERY_TIMEOUT);
        let total = rekindle_os::text::count(all, "job");
        let (phase, message) = match (obstacle, failed.first()) {
            _ if jobs == Some(0) => (
                Phase::Failed,
                "the EtcdBackupConfiguration defines no job of this kind".to_owned(),
            ),
            (Some(why), _) if is_overdue => (Phase::Failed, format!("request timed out: {why}")),
            (Some(why), _) if all == 0 => (Phase::Waiting, why),
            (Some(why), _) => (Phase::Running, why),
            _ if pending > 0 => (Phase::Running, format!("{done} of {total} done")),
            _ if all == 0 => {
                (Phase::Failed, "the jobs were removed from the configuration".to_owned())
            }
            (None, None) => (Phase::Done, format!("{all} of {total} done")),
            (None, Some(JobRecord { job, reason, .. })) => {
                let why = reason.as_deref().unwrap_or_default();
                (Phase::Failed, format!("{} of {total} failed: {job}: {why}", failed.len()))
            }
        };
        self.blocked_since = blocked_since;
        let ended = last_end.filter(|_| !is_overdue).unwrap_or(now);
        let completion_time = phase.is_final().then_some(ended);
        RunStatus { phase, message: truncate_message(&message), completion_time, records }
    }

    /// The causes of the failed runs.
    pub fn causes(&self) -> Vec<Cause> {
        let runs = self.replies.values().flatten().flat_map(|reply| &reply.records);
        let cause = |run: &JobRecord| {
            run.cause()
                .unwrap_or_else(|| Cause::new(Component::Job, &run.job, FailureKind::Unknown))
        };
        runs.filter(|run| !run.is_done()).map(cause).collect()
    }

    /// Returns why the request cannot make progress on every agent.
    fn obstacle(&self, jobs: Option<usize>) -> Option<String> {
        if jobs.is_none() || self.replies.is_empty() {
            let why = "no agent runs this configuration; check the conditions of the \
                       EtcdBackupConfiguration";
            return Some(why.to_owned());
        }
        self.replies.iter().find_map(|(node, reply)| {
            reply.as_ref().err().map(|why| format!("waiting for the agent on {node}: {why}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn reply(outcomes: &[&str], pending: &[&str]) -> AgentProgress {
        let record = |outcome| json!({"job": "base", "began": at(0), "ended": at(1), "outcome": outcome, "reason": "why"});
        let records: Vec<_> = outcomes.iter().map(record).collect();
        serde_json::from_value(json!({"records": records, "pending": pending})).unwrap()
    }

    #[test]
    fn request_ends_with_the_replies_of_all_agents() {
        let cases = [
            (reply(&[], &["base"]), Phase::Running, "1 of 2 jobs done"),
            (reply(&["done"], &[]), Phase::Done, "2 of 2 jobs done"),
            (reply(&["away"], &[]), Phase::Failed, "1 of 2 jobs failed: base: why"),
        ];
        for (second, phase, message) in cases {
            let replies =
                [("a".to_owned(), Ok(reply(&["done"], &[]))), ("b".to_owned(), Ok(second))];
            let mut state = RequestState { replies: replies.into(), blocked_since: None };
            let status = state.status(Some(1), at(60));
            assert_eq!((status.phase, status.message.as_str()), (phase, message));
        }
    }

    #[test]
    fn request_fails_after_ten_minutes_without_contact() {
        let mut state = RequestState::default();
        let mut phase = |reply: Result<AgentProgress, String>, minute| {
            state.replies.insert("a".to_owned(), reply);
            state.status(Some(1), at(minute)).phase
        };
        assert_eq!(phase(Err("refused".to_owned()), 0), Phase::Waiting);
        assert_eq!(phase(Ok(reply(&[], &["base"])), 9), Phase::Running);
        assert_eq!(phase(Err("refused".to_owned()), 30), Phase::Waiting);
        assert_eq!(phase(Err("refused".to_owned()), 40), Phase::Failed);

        let mut state = RequestState::default();
        assert_eq!(state.status(None, at(0)).phase, Phase::Waiting);
        assert_eq!(state.status(None, at(10)).completion_time, Some(at(10)));
    }
}
