//! Rolls back a recovery after a failure, a declined plan or `--rollback`.

use super::{POLL_INTERVAL, Recovery};
use crate::auto_recovery;
use crate::member::{Availability, HostReport, HostStep, StateAfterUndo};
use crate::plan::recover::can_form_quorum;
use crate::remedy::Action;
use rekindle_ops::error::Failure;
use rekindle_protocol::exit::Code;
use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Recovery<'_> {
    /// Implements `--rollback`: prints the plan, asks for confirmation, and rolls back.
    pub(super) fn undo(&self, reports: &[HostReport]) -> Result<(), Failure> {
        let id = &self.id;
        // The hosts that the user named took part, and may run the recovered cluster.
        let named = || self.unsurveyed.iter().filter(|host| host.member.is_none());
        let unreachable = named().next().map(|host| host.failure.clone());
        let left = named().count();
        if let Some(failure) =
            unreachable.as_ref().filter(|_| can_form_quorum(left, left + reports.len()))
        {
            return Err(failure.clone());
        }
        if reports.iter().all(|report| report.was_running.is_none()) {
            let message = format!("recovery {id} was not found on these hosts");
            return Err(Failure::new(Code::NotFound, message).remedy(
                "check the ID. It is in the output of the recovery, and in the names of the old \
                 data directories (*.fenced-ID)",
            ));
        }
        let mut old_data = reports.iter().filter_map(|report| report.data.as_ref());
        if reports.iter().any(|report| report.is_activated)
            && old_data
                .any(|data| auto_recovery::is_superseded(self.context, data.to_facts().cluster))
        {
            return Err(self.superseded_failure());
        }
        self.context.print(&self.rollback_plan_text(reports))?;
        if !self.options.allow_healthy_cluster
            && let Some(revision) = self.serving_revision(reports)?
        {
            return Err(Failure::refused(format!(
                "the cluster is serving requests (revision {revision}): a rollback would remove \
                 all writes since the recovery from the cluster. The current data would be moved \
                 aside"
            ))
            .remedy("add --allow-healthy-cluster to roll back anyway")
            .or_again_with(["--allow-healthy-cluster"], Action::RecoverRollback.purpose()));
        }
        if self.options.dry_run {
            return Ok(());
        }
        self.confirm("The recovery will be rolled back as shown above.")?;
        self.roll_back()?;
        self.record_rollback(reports);
        let state = self.wait_for_previous_cluster()?;
        match unreachable {
            Some(failure) => Err(failure.with_progress(&format!(
                "the other hosts were rolled back. {state} Run this command again when the host \
                 is back"
            ))),
            None => self.context.print(&format!("Rolled back {id}. {state}\n")),
        }
    }

    fn rollback_plan_text(&self, reports: &[HostReport]) -> String {
        let mut text = format!("Rollback plan ({}):\n", self.id);
        for report in reports {
            let then = match report.was_running {
                None => "nothing to roll back on this host",
                Some(true) => {
                    "will move the old data back and start etcd with its earlier settings"
                }
                Some(false) => {
                    "will move the old data back. etcd was not running before, and will stay \
                     stopped"
                }
            };
            let first = if report.is_activated {
                "will stop etcd and move the restored data aside, then "
            } else {
                ""
            };
            let _ =
                writeln!(text, "  {} ({}): {first}{then}", report.name, report.data_dir.display());
        }
        for host in &self.unsurveyed {
            let _ = writeln!(text, "  warning: {}", host.describe());
        }
        text
    }

    /// Puts the old data back on all hosts, and restarts the members that were running.
    fn roll_back(&self) -> Result<(), Failure> {
        let undo = HostStep::Undo { id: self.id.clone(), then: StateAfterUndo::AsBefore };
        self.report_on_all("rolled back", |_, host| host.run(&undo, None))?;
        self.has_begun.store(false, Ordering::Relaxed);
        if self.unsurveyed.iter().all(|host| host.member.is_some()) {
            self.remove_record();
        }
        Ok(())
    }

    /// After a rollback, waits until a cluster that served requests before does so again. Returns a
    /// sentence about its state.
    fn wait_for_previous_cluster(&self) -> Result<&'static str, Failure> {
        if !self.was_serving.load(Ordering::Relaxed) || self.calls.check_interrupted().is_err() {
            return Ok("The members have their previous data.");
        }
        self.context.info("waiting for the previous cluster to serve requests");
        let deadline = Instant::now() + self.options.ready_timeout;
        while !self.is_serving()? {
            if Instant::now() >= deadline {
                let message = "the members have their previous data, but no member was seen to \
                               serve requests";
                let remedy = self.advise(&remedy!["run ", Action::Doctor]);
                return Err(Failure::new(Code::Failed, message).remedy(remedy));
            }
            self.calls.sleep(POLL_INTERVAL)?;
        }
        Ok("The previous cluster is serving requests again.")
    }

    /// Whether this host, or a member's host, sees the cluster serve requests.
    fn is_serving(&self) -> Result<bool, Failure> {
        if self.observe()?.1.serving > 0 {
            return Ok(true);
        }
        let reports = self.inspect_hosts(None, false)?;
        Ok(reports
            .iter()
            .any(|report| matches!(report.availability, Some(Availability::Serves(_)))))
    }

    /// Rolls back if `done` is a failure. Once restored data is in place, it does so only if the
    /// cluster certainly does not serve, because clients may otherwise have written to it.
    pub(super) fn roll_back_on_error<T>(&self, done: Result<T, Failure>) -> Result<T, Failure> {
        let failure = match done {
            Ok(done) => return Ok(done),
            Err(failure) => failure,
        };
        if self.is_activated.load(Ordering::Relaxed) {
            if failure.code == Code::Interrupted {
                return Err(failure);
            }
            match self
                .inspect_hosts(None, false)
                .and_then(|reports| self.serving_revision(&reports))
            {
                Ok(None) => {}
                Ok(Some(_)) => return Err(failure),
                Err(unknown) => {
                    let why = format!(
                        "the recovery was not rolled back, because the cluster may be serving \
                         requests: {}",
                        unknown.message
                    );
                    return Err(failure.append(&why));
                }
            }
        }
        self.context.info(&failure.message);
        self.context.info("rolling back all hosts");
        let rolled_back = self.roll_back();
        if rolled_back.is_ok() && self.is_activated.load(Ordering::Relaxed) {
            self.record_rollback(&[]);
        }
        let outcome = match rolled_back.map(|()| self.wait_for_previous_cluster()) {
            Ok(Ok(_)) => "all hosts were rolled back".to_owned(),
            Ok(Err(down)) => format!("all hosts were rolled back: {}", down.message),
            Err(undo) => format!("the rollback also failed: {}", undo.message),
        };
        Err(failure.with_progress(&outcome))
    }

    /// Restarts the members that were stopped for inspection when the recovery is abandoned before
    /// any restore.
    pub(super) fn restart_stopped(&self, reports: &[HostReport], failure: Failure) -> Failure {
        let restored = reports.iter().any(|report| report.restored_from.is_some());
        if restored || !self.stopped_to_inspect.load(Ordering::Relaxed) {
            return failure;
        }
        match self.roll_back().and_then(|()| self.wait_for_previous_cluster()) {
            Ok(_) => failure
                .with_progress("the members that were stopped for inspection are running again"),
            Err(undo) => failure.with_progress(&format!(
                "restarting the members that were stopped for inspection failed: {}",
                undo.message
            )),
        }
    }

    /// Adds the last completed step to a failure, and how to resume or roll back.
    pub(super) fn with_resume_advice(&self, failure: Failure) -> Failure {
        if !self.has_begun.load(Ordering::Relaxed) {
            return failure;
        }
        let done = self.last_step.lock().clone();
        let done = done.map(|done| format!("last step completed on all hosts: {done}\n"));
        let done = done.unwrap_or_default();
        let id = &self.id;
        let command =
            if self.has_record() { "`rekindle recover` with" } else { "the same command with" };
        let commands = [self.resume_command(id), self.rollback_command(id)];
        let remedy =
            failure.remedy.clone().unwrap_or_else(|| "resume the recovery, or roll it back".into());
        failure.remedy(remedy.describing(commands)).with_progress(&format!(
            "{done}To continue, run {command} `--resume {id}`. To roll back, use `--resume {id} \
             --rollback`."
        ))
    }
}
