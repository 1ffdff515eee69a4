//! The engine's only way to the hosts, etcd, the backups and the clock.
//!
//! Invariant: whatever changes a host or the membership needs a [`Permit`], which only the executor
//! can create.

use super::backup::Backup;
use super::execute::Permit;
use super::goal::Goal;
use super::plan::{Claim, Objection};
use crate::etcd_calls::{Change, ClusterView, Query, Reply, Write};
use crate::host::EtcdExit;
use crate::member::copies::Origin;
use crate::member::history::{HistoryReply, HistoryRequest};
use crate::member::{HostReport, HostStep, MemberIdentity};
use crate::plan::recover::Voter;
use crate::remedy::Remedy;
use parking_lot::Mutex;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Decision, HistoryEnd, MemberEvidence};
use rekindle_ops::restore::data_dir::RestoreOptions;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::PointOptions;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Suggestion;
use std::path::Path;
use std::time::Duration;

/// A host that has answered.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    /// The world's number for the connection.
    pub connection: usize,
    /// The value of `--host` that reaches it.
    pub target: String,
    /// The command that runs Rekindle there.
    pub program: ShellCommand,
    /// The flags that select its member.
    pub member_flags: Vec<String>,
}

/// The host to connect to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// A value of `--host`.
    Named(&'a str),
    /// The host at the address of the first member, which is one of the second.
    Member(&'a Voter, &'a [Voter]),
}

/// A change on one host.
#[derive(Clone, Debug)]
pub(crate) enum HostChange {
    /// A step of a cluster recovery.
    Step(HostStep),
    /// Runs `replace` on the host, with these client URLs of the cluster.
    Replace(Vec<String>),
    /// Stops this host's etcd, and moves its data aside for a replacement.
    SetAside,
    /// Starts this host's etcd as this learner, with this `--initial-cluster`.
    Join(MemberIdentity, String),
    /// Starts this host's etcd as this member, with the data that was moved aside.
    PutBack(MemberIdentity),
}

/// Data that becomes a file on this host, so that it can be sent to the others.
#[derive(Debug)]
pub(crate) enum Fetch<'a> {
    /// The output of a `send` or `salvage` step.
    Step(&'a Host, HostStep),
    /// A restore point of an archive.
    Archive(&'a RestoreOptions),
    /// A data directory with its WAL applied, if necessary by this etcd binary.
    Directory(&'a Backup, Option<&'a Path>),
}

/// A copy of the data whose history can be read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DataCopy<'a> {
    /// A member's data, as it was before this recovery.
    Member(&'a Host),
    /// The data that this recovery has put in place on a host.
    Restored(&'a Host),
    /// The source of the copy that a host has kept in this directory.
    Kept(&'a Host, &'a Path),
    Backup(&'a Backup),
}

/// What an archive has of one cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Archived {
    /// The history whose revision the cluster has reached, unless it was emptied or set back.
    pub expected: Option<HistoryEnd>,
    /// The history that the cluster's backups have left.
    pub left: Option<HistoryEnd>,
    /// The history that an available cluster should continue, with its last writes.
    pub continued: Option<(HistoryEnd, Result<Vec<Write>, Failure>)>,
    /// The last revision of the cluster's newest history, and when the cluster was last seen.
    pub newest: Option<(i64, Moment)>,
}

/// What a later run, or the archive, must know.
#[derive(Debug)]
pub(crate) enum Note<'a> {
    /// The goal that the ID alone resumes.
    Begun(&'a Goal),
    /// There is nothing left to resume or roll back.
    Ended,
    /// A history record, with the archive's point that was restored and the peer URLs of a possible copy.
    Decided(&'a Decision, Option<&'a Backup>, &'a [String]),
    /// Automatic recovery must follow the available cluster.
    Recovered,
}

/// The executor's reaction to an interrupt while it changes hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnInterrupt {
    RollBack,
    /// No call fails because of an interrupt any more, whether it is pending or still to come.
    Finish,
    /// The command ends after the current step, and a repetition continues it.
    Stop,
}

/// Everything outside the engine.
pub(crate) trait World: Sync {
    /// Finds the way to run Rekindle on a host, and runs the `look` step there.
    fn connect(&self, target: Target<'_>, look: &HostStep) -> Result<(Host, HostReport), Failure>;
    /// Runs the `look` step again.
    fn look(&self, host: &Host, look: &HostStep) -> Result<HostReport, Failure>;
    /// Runs a step that does not change the member: `compare`, `read`, `deliver` or `echo`. Returns the lines
    /// that `compare` replies.
    fn inspect(&self, host: &Host, step: &HostStep) -> Result<Vec<String>, Failure>;
    /// The end of the last start of a host's etcd, if it has logged a fatal line and that can be read.
    fn last_exit(&self, _host: &Host) -> Option<EtcdExit> {
        None
    }
    /// Returns the standard output of a step.
    fn change_host(
        &self,
        permit: &Permit,
        host: &Host,
        change: HostChange,
    ) -> Result<Vec<u8>, Failure>;
    /// Builds the database of `restore` on this host, as the input of each host's step. Returns their
    /// standard outputs.
    fn build_on(
        &self,
        permit: &Permit,
        hosts: &[&Host],
        step: &HostStep,
        restore: &RestoreOptions,
    ) -> Result<Vec<Vec<u8>>, Failure>;
    /// Whether a server accepts connections at one of these peer URLs.
    fn is_listening(&self, peer_urls: &[String]) -> bool;
    /// Whether one of these URLs has an address, or a name that resolves.
    fn resolves(&self, _urls: &[String]) -> bool {
        true
    }
    /// The peers that this host's data names, even if it is too damaged for a report.
    fn recorded_peers(&self) -> Vec<String>;
    /// The lists of peer URLs that this host has kept outside its present data.
    fn earlier_peer_lists(&self) -> Vec<Vec<String>>;

    /// Asks etcd at `endpoints`, or else at the known ones. With `via`, that host asks.
    fn query(
        &self,
        via: Option<&Host>,
        endpoints: &[String],
        query: Query,
    ) -> Result<Reply, Failure>;
    fn change_cluster(
        &self,
        permit: &Permit,
        via: Option<&Host>,
        endpoints: &[String],
        change: Change,
    ) -> Result<(), Failure>;
    /// Offers the endpoints that the hosts advertise, in case only this host's own is known.
    fn offer_endpoints(&self, reports: &[&HostReport]);

    /// Opens a backup of the history that `members` continue.
    fn open_backup(
        &self,
        location: &Path,
        point: &PointOptions,
        members: &[MemberEvidence],
    ) -> Result<Backup, Failure>;
    /// Answers a question about a copy's history. A host must have `compares` in its report.
    fn read_history(
        &self,
        copy: DataCopy<'_>,
        request: HistoryRequest,
    ) -> Result<HistoryReply, Failure>;
    /// What each configured archive, and that of `backup`, has of `cluster` now.
    fn read_archives(
        &self,
        cluster: &ClusterView,
        members: &[MemberEvidence],
        backup: Option<&Backup>,
    ) -> Vec<Result<Archived, Failure>>;
    /// Checks that this host can read a restore point, and that it fits the quota. If it `is_exported`, it
    /// must also fit the spool.
    fn check_archive(&self, restore: &RestoreOptions, is_exported: bool) -> Result<(), Failure>;
    /// Whether this host can read all of the backup that `origin` names.
    fn can_read_backup(&self, origin: &Origin) -> bool;
    /// Returns a backup with the label `name`, whose file exists until it is dropped.
    fn fetch(&self, name: String, what: Fetch<'_>) -> Result<Backup, Failure>;
    /// Whether automatic recovery has registered a successor of this cluster.
    fn is_superseded(&self, cluster: u64) -> bool;
    /// Stores a note. Returns whether it could.
    fn note(&self, note: Note<'_>) -> bool;

    /// Completes the commands of a remedy. `cluster` has the members that are known.
    fn advise(&self, remedy: &Remedy, cluster: &ClusterView) -> Advice;
    /// The table of the members and their findings, as this host last saw them.
    fn health_text(&self) -> String;
    /// Observes the claims of a text that is printed.
    fn on_claims(&self, _: &[Claim]) {}
    /// Observes the objections of a failure that the user will read.
    fn on_objections(&self, _: &[Objection]) {}

    fn now(&self) -> Moment;
    /// The time since some start, on a clock that is never set.
    fn elapsed(&self) -> Duration;
    /// Fails if the user interrupts, or has done so.
    fn pause(&self, time: Duration) -> Result<(), Failure>;
    fn on_interrupt(&self, _: OnInterrupt) {}
    /// Whether the user has interrupted, whatever the reaction.
    fn is_interrupted(&self) -> bool {
        false
    }
    /// Runs `task` for each number below `count` at the same time, and waits for all.
    fn concurrently(&self, count: usize, task: &(dyn Fn(usize) + Sync));
}

/// Runs `action` for all items at the same time.
pub(super) fn for_each<I: Sync, T: Send>(
    world: &dyn World,
    items: &[I],
    action: impl Fn(&I) -> Result<T, Failure> + Sync,
) -> Vec<Result<T, Failure>> {
    let results: Vec<_> = items.iter().map(|_| Mutex::new(None)).collect();
    world.concurrently(items.len(), &|at| *results[at].lock() = Some(action(&items[at])));
    let panicked = || Err(Failure::new(Code::Failed, "internal error: a worker thread panicked"));
    results.into_iter().map(|result| result.into_inner().unwrap_or_else(panicked)).collect()
}

/// The values of all results, or the first failure. The other failures become warnings, with
/// their remedy if it is a different one.
pub(super) fn all_or_first_failure<T>(
    ui: &Context,
    results: impl IntoIterator<Item = Result<T, Failure>>,
) -> Result<Vec<T>, Failure> {
    let mut results = results.into_iter();
    results.by_ref().collect::<Result<_, _>>().inspect_err(|first| {
        for other in results.filter_map(Result::err).filter(|it| it.code != Code::Interrupted) {
            match other.remedy_text() {
                remedy if remedy.is_empty() || remedy == first.remedy_text() => {
                    ui.warn(other.message);
                }
                remedy => ui.warn(format!("{}. To fix this, {remedy}", other.message)),
            }
        }
    })
}

impl Host {
    pub(crate) fn is_local(&self) -> bool {
        self.target == LOCAL_HOST
    }

    /// The host's name in messages.
    pub(crate) fn name(&self) -> &str {
        if self.is_local() { "this host" } else { &self.target }
    }

    /// Makes a suggestion for this host valid on the coordinating host.
    pub(super) fn locate(&self, suggestion: Suggestion) -> Suggestion {
        if self.is_local() || suggestion.host.is_some() {
            return suggestion;
        }
        suggestion.on_host(&*self.target)
    }

    /// A suggestion to run `subcommand` for this host's member.
    pub(super) fn suggest(
        &self,
        subcommand: &'static str,
        action: crate::remedy::Action,
    ) -> Suggestion {
        let command = self.program.clone().arg(subcommand).args(&self.member_flags);
        self.locate(command.purpose(action.purpose()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_ops::runtime::recording::{Answer, RecordingUi, UiEvent};

    #[test]
    fn each_failure_of_several_hosts_is_reported_once() {
        let (ui, context) = RecordingUi::with_context(Answer::No);
        let failures =
            [("h2: full", "free space"), ("h3: full", "free space"), ("h4: busy", "wait")];
        let failures = failures.map(|(why, remedy)| Err(Failure::refused(why).remedy(remedy)));
        let results = [Ok(())].into_iter().chain(failures);
        assert_eq!(all_or_first_failure(&context, results).unwrap_err().message, "h2: full");
        let others = ["h3: full", "h4: busy. To fix this, wait"];
        assert_eq!(ui.events(), others.map(|it| UiEvent::Warning(it.to_owned())));
    }
}
