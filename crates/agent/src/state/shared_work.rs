//! Counts work that others did for an archive: other agents, a `capture` without an agent, or an
//! administrator. No I/O and no clock.

use super::{ClusterState, JobState};
use crate::jobs::records::{Outcome, Record};
use crate::jobs::{BASE_JOB, Job, JobWork};
use jiff::Timestamp;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{ArchiveCheck, VerificationHistory, VerificationLevel};
use rekindle_config::{Archive, VerifyLevel};
use rekindle_protocol::jobs::JobOutput;
use std::sync::Arc;
use std::time::Duration;

/// Time that a run on another agent gets before this agent looks for it.
const RUN_ALLOWANCE: Duration = Duration::from_secs(20);

impl JobState {
    /// Whether the run after the last success should have ended `delay` ago.
    pub(crate) fn is_late(&self, delay: Duration, now: Timestamp) -> bool {
        let deadline = self.last_success.or(self.since).and_then(|at| self.deadline(at, 1, delay));
        deadline.is_some_and(|deadline| now > deadline)
    }
}

impl ClusterState {
    /// Whether a run of `job` on another agent would end or prevent an alert.
    pub(crate) fn awaits_success(&self, job: &Job, now: Timestamp) -> bool {
        self.jobs.get(&job.name).is_some_and(|job| {
            let is_late = self.paused.is_none() && job.is_late(RUN_ALLOWANCE, now);
            job.awaits_shared_runs || job.failing.is_some() || is_late
        })
    }

    /// Applies another agent's run of `job`, which was read from the archive at `place`.
    pub(crate) fn apply_shared_run(&mut self, job: &Job, place: &str, record: Record) {
        if job.work == JobWork::Base {
            // The writer's failures are its own alerts, and it may write to other archives too.
            if let Some(JobOutput::CapturedBases(output)) = record.decoded_output()
                && output.bases.iter().any(|base| base.archive == place)
            {
                self.record_base(place, record.ended);
            }
        } else if self.cluster.as_ref().is_some_and(|it| job.is_shared_through(it, place))
            && let Some(state) = self.jobs.get_mut(&job.name)
        {
            state.apply_record(record, false);
        }
    }

    /// Records that the archive at `place` received a base backup at `at`. The job is done as far
    /// as every archive has one.
    pub(crate) fn record_base(&mut self, place: &str, at: Timestamp) {
        let Some(archive) = self.archives.get_mut(place) else { return };
        archive.last_base_at = archive.last_base_at.max(Some(at));
        // The writer reports a conflict of its own base backups.
        archive.base_conflict.take_if(|(since, _)| archive.status.stands_by && *since < at);
        let oldest = self.archives.values().map(|archive| archive.last_base_at).min().flatten();
        if let Some((job, at)) = self.jobs.get_mut(BASE_JOB).zip(oldest) {
            job.record_success(at);
        }
    }

    /// Applies the verification results that `archive` stores. A verification of the whole archive
    /// counts as a run of the job if its level is at least the job's.
    pub(crate) fn apply_verifications(&mut self, archive: &Archive, history: &VerificationHistory) {
        let time = |at: Moment| Timestamp::from_millisecond(at.0).ok();
        let checks = self.checks.entry(archive.place.clone()).or_default();
        checks.passed =
            history.passed.iter().filter_map(|(check, at)| Some((*check, time(*at)?))).collect();
        checks.last_drill =
            history.last_drill.and_then(|(at, duration)| Some((time(at)?, duration.as_secs_f64())));
        checks.files_deleted_at = history.files_deleted_at.and_then(time);
        if checks.loss.as_deref() != history.loss.as_ref() {
            checks.loss = history.loss.clone().map(Arc::new);
        }
        let levels = [
            (ArchiveCheck::Read, VerificationLevel::Read),
            (ArchiveCheck::HashVerified, VerificationLevel::HashVerified),
        ];
        let last_point = |(check, level)| Some((check, time(history.last_point_passed(level)?)?));
        checks.point_passed = levels.into_iter().filter_map(last_point).collect();
        let Some(verify) = &archive.verify else { return };
        let sufficient: &[_] = match verify.level {
            VerifyLevel::Proven => &[ArchiveCheck::HashVerified],
            VerifyLevel::Read | VerifyLevel::Listed => &VERIFICATIONS,
        };
        let passed = self.last_passed(&archive.place, sufficient);
        // A verification from before the job was first scheduled must not make the job overdue.
        if let Some((job, at)) = self.jobs.get_mut(&format!("verify-{}", archive.name)).zip(passed)
            && (job.last_run.is_some() || Some(at) > job.since)
        {
            job.record_success(at);
        }
    }

    /// If `agent` should run the failing `job` again now, returns the time of the check that
    /// suggests a repair of the job's archive. The agent that made the last attempt repeats it.
    pub(crate) fn retry_reason(&self, job: &Job, agent: &str, now: Timestamp) -> Option<Timestamp> {
        let state = self.jobs.get(&job.name).filter(|state| state.failing.is_some())?;
        let last = state.last_run.as_ref().filter(|it| it.agent == agent)?;
        let drills: &[_] = if job.name.starts_with("drill-") { &DRILLS } else { &[] };
        let passed = self.last_passed(&job.location, &[&VERIFICATIONS[..], drills].concat())?;
        let may_run = self.paused.is_none()
            && state.running_since.is_none()
            && self.prune_blocker(job, &[], now).is_none();
        (may_run && last.outcome != Outcome::Done && last.ended < passed).then_some(passed)
    }

    pub(super) fn last_passed(&self, place: &str, checks: &[ArchiveCheck]) -> Option<Timestamp> {
        let passed = &self.checks.get(place)?.passed;
        checks.iter().filter_map(|check| passed.get(check)).max().copied()
    }
}

pub(super) const VERIFICATIONS: [ArchiveCheck; 2] =
    [ArchiveCheck::Read, ArchiveCheck::HashVerified];
const DRILLS: [ArchiveCheck; 2] = [ArchiveCheck::OfflineDrill, ArchiveCheck::Drill];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::jobs_of;
    use crate::jobs::records::{AgentIdentity, JobRun};
    use crate::state::ArchiveState;
    use serde_json::json;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    /// A cluster with the archives `/shared` and `/near`, and its jobs.
    fn cluster() -> (ClusterState, Vec<Job>) {
        let yaml = "clusters:
- name: a
  endpoints: ['h:1']
  archives:
  - {url: /shared, prune: {}, verify: {}, drill: {}, hostFiles: {}}
  - {name: near, url: /near, verify: {}}
  snapshots: [{name: s, schedule: '@daily', destinations: [/s.db, 's3://b/s.db']}]
";
        let cluster = rekindle_config::Config::parse(yaml).unwrap().clusters.remove(0);
        let jobs = jobs_of(&cluster).unwrap();
        let state = ClusterState {
            jobs: jobs
                .iter()
                .map(|it| (it.name.clone(), JobState::new(it, &cluster, at(0))))
                .collect(),
            archives: ["/shared", "/near"]
                .map(|it| (it.to_owned(), ArchiveState::default()))
                .into(),
            cluster: Some(Arc::new(cluster)),
            ..ClusterState::default()
        };
        (state, jobs)
    }

    fn run(job: &str, outcome: Outcome, second: i64) -> Record {
        let run = JobRun { cluster: "a".into(), job: job.into(), slot: at(second), attempt: 1 };
        let agent = AgentIdentity { id: "1".to_owned(), host: "h".to_owned() };
        Record::new(&run, &agent, at(second), at(second), outcome)
    }

    fn failing(state: &ClusterState) -> Vec<&str> {
        state
            .jobs
            .iter()
            .filter(|(_, job)| job.failing.is_some())
            .map(|(name, _)| &**name)
            .collect()
    }

    #[test]
    fn a_run_of_another_agent_counts_only_for_the_same_work() {
        let (mut state, jobs) = cluster();
        for job in &jobs {
            state.apply_shared_run(job, "/shared", run(&job.name, Outcome::Refused, 1));
        }
        assert_eq!(failing(&state), ["drill-main", "prune-main", "snapshot-s-2", "verify-main"]);
    }

    #[test]
    fn base_backups_are_done_when_every_archive_has_one() {
        let (mut state, _) = cluster();
        state.jobs.get_mut("base").unwrap().apply_record(run("base", Outcome::Refused, 5), true);
        state.record_base("/shared", at(9));
        state.record_base("/near", at(4));
        assert_eq!((state.jobs["base"].last_success, failing(&state)), (Some(at(4)), vec!["base"]));
        state.record_base("/near", at(8));
        assert_eq!((state.jobs["base"].last_success, failing(&state)), (Some(at(8)), vec![]));
    }

    #[test]
    fn a_later_verification_ends_the_data_loss_or_causes_a_retry() {
        let (mut state, jobs) = cluster();
        let archive = state.cluster.as_ref().unwrap().archives[0].clone();
        for name in ["verify-main", "prune-main", "drill-main"] {
            let output = (name == "verify-main").then(|| json!({"verdict": "LOST"}));
            let record = Record { output, ..run(name, Outcome::Refused, 10) };
            state.jobs.get_mut(name).unwrap().apply_record(record, true);
        }
        let mut retried_after = |check, second| {
            let passed = [(check, Moment(at(second).as_millisecond()))].into();
            state.apply_verifications(
                &archive,
                &VerificationHistory { passed, ..Default::default() },
            );
            assert!(jobs.iter().all(|job| state.retry_reason(job, "another", at(99)).is_none()));
            let retried = jobs.iter().filter(|job| state.retry_reason(job, "1", at(99)).is_some());
            let retried: Vec<_> = retried.map(|job| &*job.name).collect();
            (retried, state.data_loss_since(&archive).is_some())
        };
        assert_eq!(retried_after(ArchiveCheck::HashVerified, 9), (vec![], true));
        assert_eq!(retried_after(ArchiveCheck::Drill, 11), (vec!["drill-main"], true));
        assert_eq!(
            retried_after(ArchiveCheck::Read, 12),
            (vec!["verify-main", "drill-main"], true)
        );
        let retried = retried_after(ArchiveCheck::HashVerified, 13);
        assert_eq!(retried, (vec!["prune-main", "drill-main"], false));
    }
}
