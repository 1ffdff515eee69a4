//! Ends the waits for members whose etcd keeps exiting.

use super::Executor;
use crate::engine::goal::Intent;
use crate::engine::plan::Expected;
use crate::engine::survey::SurveyedHost;
use crate::engine::world::for_each;
use crate::host::{EtcdExit, ExitWatch, full_disk_failure};
use crate::plan::members::is_quorum;
use crate::remedy::Action;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time before the hosts are first asked, and between two questions. Most waits end before it.
const INTERVAL: Duration = Duration::from_secs(3);

/// What one wait knows about the exits on each host.
pub(super) struct Exits {
    asked_at: Duration,
    watches: BTreeMap<usize, ExitWatch>,
}

impl Executor<'_> {
    pub(super) fn watch_exits(&self) -> Exits {
        Exits { asked_at: self.world.elapsed(), watches: BTreeMap::new() }
    }

    fn last_exit(&self, at: usize) -> Option<EtcdExit> {
        self.world.last_exit(&self.survey.hosts[at].host)
    }

    fn since_start(&self) -> Duration {
        self.world.elapsed().saturating_sub(self.started_at)
    }

    /// Fails if the members that keep exiting rule out the `expected` outcome.
    pub(super) fn check_exits(
        &self,
        exits: &mut Exits,
        expected: &Expected,
    ) -> Result<(), Failure> {
        let survey = &self.survey;
        if self.world.elapsed() < exits.asked_at + INTERVAL || expected.revision == 0 {
            return Ok(());
        }
        let mut down = survey.select(|_| true);
        down.retain(|at| !survey.member_of(*at).is_some_and(|it| it.is_voter && it.is_serving()));
        let found = for_each(self.world, &down, |at| Ok((self.last_exit(*at), self.since_start())));
        exits.asked_at = self.world.elapsed();
        let mut failed = BTreeMap::new();
        for (at, found) in down.iter().zip(found) {
            let (exit, waited) = found?;
            let exit = exits.watches.entry(*at).or_default().add(exit, waited);
            failed.extend(exit.map(|exit| (*at, exit.failure(&survey.hosts[*at].name))));
        }
        let votes = |at: &&usize| !survey.learners.iter().any(|it| survey.hosts[**at].has(it));
        let is_lost = |at: &&usize| failed.contains_key(at) || survey.hosts[**at].has_exited();
        let lost = down.iter().filter(votes).filter(is_lost).count();
        let voters =
            survey.cluster.voters().count().max(survey.hosts.len() + expected.listed.len());
        let may_serve = survey.cluster.is_serving || is_quorum(voters - lost, voters);
        if may_serve && !expected.serving.iter().any(|at| failed.contains_key(at)) {
            return Ok(());
        }
        failed.into_values().reduce(|all, next| all.append(&next.message)).map_or(Ok(()), Err)
    }

    /// The failure for a member with intact data whose etcd has just logged a fatal line that is not known.
    /// A new member may fail in the same way, so only the user's `replace` removes this one.
    pub(super) fn unknown_exit(&self, at: usize, exit: Option<&EtcdExit>) -> Option<Failure> {
        let exit = exit.filter(|it| it.cause().is_none() && self.goal.intent != Intent::Replace)?;
        let SurveyedHost { host, report, .. } = &self.survey.hosts[at];
        let failure = exit.failure(&report.name).append(&format!(
            "{} was not replaced, because its data is intact, and a new member may fail for the same reason",
            report.name
        ));
        Some(failure.remedy(advice!(
            exit.remedy(),
            ", and run ",
            self.continuation(),
            "\n  - Only if the cause is in the member's data, run ",
            host.suggest("replace", Action::Replace),
            " on its host"
        )))
    }

    /// The exit with which the last start of the host's etcd has ended.
    pub(super) fn exit_since_start(&self, at: usize) -> Option<EtcdExit> {
        self.last_exit(at).filter(|exit| exit.is_within(self.since_start()))
    }

    /// Reports that the host's etcd has exited with its own data. Fails if a new member may exit too.
    pub(super) fn ensure_replacement_can_help(&self, at: usize) -> Result<(), Failure> {
        let name = &self.survey.hosts[at].name;
        let kept = format!(
            "{name} was not replaced, because a new member would fail for the same reason. Its data is kept"
        );
        let exit = self.exit_since_start(at);
        self.unknown_exit(at, exit.as_ref()).map_or(Ok(()), Err)?;
        match exit {
            Some(exit) if exit.cause_outside_data().is_some() => {
                return Err(exit.failure(name).append(&kept));
            }
            Some(exit) => self.ui.info(format!("{name}: {}", exit.describe())),
            None if self.survey.hosts[at].is_disk_full => {
                return Err(full_disk_failure(name).append(&kept));
            }
            None => self.ui.info(format!("{name}: etcd has exited")),
        }
        Ok(())
    }
}
