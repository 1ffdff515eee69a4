//! Ends the waits for members whose etcd keeps exiting.

use super::Executor;
use crate::engine::plan::Expected;
use crate::engine::world::for_each;
use crate::host::{EtcdExit, ExitWatch, full_disk_failure};
use crate::member::HostStep;
use crate::plan::members::is_quorum;
use rekindle_ops::runtime::error::Failure;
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
        let host = &self.survey.hosts[at];
        host.features.accepts(&HostStep::LastExit).then(|| self.world.last_exit(&host.host))?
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

    /// Reports that the host's etcd has exited with its own data. Fails if a new member would exit too.
    pub(super) fn ensure_replacement_can_help(&self, at: usize) -> Result<(), Failure> {
        let name = &self.survey.hosts[at].name;
        let kept = format!(
            "{name} was not replaced, because a new member would fail for the same reason. Its data is kept"
        );
        match self.last_exit(at).filter(|exit| exit.is_within(self.since_start())) {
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
