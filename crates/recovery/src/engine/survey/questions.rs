//! The facts that are collected only if a plan depends on them.

use super::{ArchiveComparison, Commits, Comparison, CopyId, Survey, look_step};
use crate::engine::RecoverOptions;
use crate::engine::backup::Backup;
use crate::engine::goal::Goal;
use crate::engine::world::{Fetch, World, all_or_first_failure, for_each};
use crate::etcd_calls::{Query, Reply};
use crate::member::HostStep;
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;

/// A fact that the planner needs. A number is the index of a host.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Question {
    /// The data of the members that are running. The answer is in the hosts' reports.
    LiveData,
    /// Whether these hosts can start etcd with `initial_cluster`: `Lines` that will change on each.
    Settings { hosts: Vec<usize>, initial_cluster: String, joins: bool },
    /// What can be salvaged from a host's corrupt data: `Backup`.
    Salvage { host: usize, accept_loss: bool },
    /// Whether the archive can be read, and fits the quota.
    Restorable,
    /// Whether a restore of a host's data fits the quota.
    Fits(usize),
    /// Whether the connections to these hosts carry binary data in both directions.
    Carries(Vec<usize>),
    /// Whether a server accepts connections at these peer URLs: `Flag`.
    Listening(Vec<String>),
    /// Whether one of these URLs has an address, or a name that resolves on this host: `Flag`.
    Resolves(Vec<String>),
    /// Whether automatic recovery has replaced this cluster: `Flag`.
    Superseded(u64),
    /// The state of a cluster that gives no answer, after a short time. The answer is in the survey.
    Service,
    /// How two copies relate: `Comparison`.
    Compare([CopyId; 2]),
    /// The `Commits` that reach the archives while the command watches, or `Done` if there are none.
    Commits,
    /// How the available cluster relates to the readable archives: `Archived`.
    Archived,
    /// Whether the archives show that the cluster `by`, or any other, has succeeded `cluster`: `Flag`.
    Succeeded { cluster: u64, by: Option<u64> },
    /// Whether the archives have later revisions of the restored cluster than its disks: `Flag`.
    RestoredWasSetBack,
    /// A query to these endpoints: `Flag`, `Revision` or `Relation`.
    Etcd(Vec<String>, Query),
}

/// The answer to a [`Question`].
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Done,
    Flag(bool),
    Revision(i64),
    Lines(Vec<Vec<String>>),
    Backup(Box<Backup>),
    Comparison(Box<Comparison>),
    Commits(Commits),
    Archived(ArchiveComparison),
    Relation(Relation),
}

impl Question {
    /// Whether the answer takes a pass over the data that would be restored.
    pub(crate) fn reads_source(&self) -> bool {
        matches!(self, Self::Salvage { .. } | Self::Restorable | Self::Fits(_))
    }

    /// Whether the answer outlasts a new observation of the cluster.
    pub(super) fn is_lasting(&self) -> bool {
        matches!(
            self,
            Self::Settings { .. }
                | Self::Salvage { .. }
                | Self::Restorable
                | Self::Fits(_)
                | Self::Carries(_)
                | Self::Service
                | Self::Compare(_)
                | Self::Commits
                | Self::Archived
                | Self::Succeeded { .. }
        )
    }
}

impl Survey {
    /// Adds the answer to `question`. A failure to get it is an answer too, unless the user interrupts.
    pub(crate) fn ask(
        &mut self,
        world: &dyn World,
        ui: &Context,
        goal: &Goal,
        question: Question,
    ) -> Result<(), Failure> {
        match self.find_answer(world, ui, goal, &question) {
            Err(failure) if failure.code == Code::Interrupted => return Err(failure),
            answer => self.answers.push((question, answer)),
        }
        Ok(())
    }

    fn find_answer(
        &mut self,
        world: &dyn World,
        ui: &Context,
        goal: &Goal,
        question: &Question,
    ) -> Result<Answer, Failure> {
        Ok(match question {
            Question::LiveData => {
                let unread = self.select(|host| host.is_running && host.data.is_none());
                self.look_at(world, &unread, &look_step(goal, true))?;
                Answer::Done
            }
            Question::Settings { .. } if self.skips_settings => Answer::Done,
            Question::Settings { hosts, initial_cluster, joins } => {
                let lines = for_each(world, hosts, |at| {
                    let host = &self.hosts[*at];
                    let (initial_cluster, join) = (initial_cluster.clone(), *joins);
                    world.inspect(&host.host, &HostStep::Compare { initial_cluster, join })
                });
                Answer::Lines(all_or_first_failure(ui, lines)?)
            }
            Question::Salvage { host, accept_loss } => {
                let host = &self.hosts[*host];
                let step = HostStep::Salvage { id: goal.id.clone(), accept_loss: *accept_loss };
                // Hosts store this label, so it must not change.
                let name = format!("the salvaged data of {}", host.name);
                Answer::Backup(Box::new(world.fetch(name, Fetch::Step(&host.host, step))?))
            }
            Question::Restorable => {
                if let Some(backup) = self.backup() {
                    let options = backup.transfer_options(&goal.options, self.reports());
                    world.check_archive(&options, self.exports_archive(goal))?;
                }
                Answer::Done
            }
            Question::Fits(at) => {
                let RecoverOptions { compact, bump_revision, quota_backend_bytes, .. } =
                    goal.options;
                let id = goal.id.clone();
                let step = HostStep::Measure { id, compact, bump_revision, quota_backend_bytes };
                world.inspect(&self.hosts[*at].host, &step)?;
                Answer::Done
            }
            Question::Carries(hosts) => {
                let echo = |at: &usize| world.inspect(&self.hosts[*at].host, &HostStep::Echo);
                all_or_first_failure(ui, for_each(world, hosts, echo))?;
                Answer::Done
            }
            Question::Listening(peer_urls) => Answer::Flag(world.is_listening(peer_urls)),
            Question::Resolves(urls) => Answer::Flag(world.resolves(urls)),
            Question::Superseded(cluster) => Answer::Flag(world.is_superseded(*cluster)),
            Question::Archived => Answer::Archived(self.compare_with_archives(world)?),
            Question::Succeeded { cluster, by } => {
                Answer::Flag(self.has_successor(world, *cluster, *by))
            }
            Question::RestoredWasSetBack => Answer::Flag(self.was_restored_set_back(world)),
            Question::Service => {
                self.observe_until_known(world, goal)?;
                Answer::Done
            }
            Question::Compare(copies) => {
                Answer::Comparison(Box::new(self.compare(world, goal, *copies)?))
            }
            Question::Commits => {
                self.watch_commits(world, goal)?.map_or(Answer::Done, Answer::Commits)
            }
            Question::Etcd(endpoints, query) => {
                match world.query(self.via.as_ref(), endpoints, query.clone())? {
                    Reply::Flag(flag) => Answer::Flag(flag),
                    Reply::Revision(revision) => Answer::Revision(revision),
                    Reply::Relation(relation) => Answer::Relation(relation),
                    _ => Answer::Done,
                }
            }
        })
    }
}
