//! The [`World`] of a scenario. It answers from the scenario's facts, and cannot be changed.

#![cfg(test)]

use super::facts::{ArchiveFacts, Facts, History, HostFacts};
use crate::advice::{Topic, advise_unobserved};
use crate::engine::execute::Permit;
use crate::engine::world::{Archived, DataCopy, Fetch, Host, HostChange, Note, Target, World};
use crate::engine::{Backup, Goal, Intent, RecoverOptions};
use crate::etcd_calls::{Change, ClusterView, Query, Reply, Write};
use crate::member::copies::Origin;
use crate::member::history::{HistoryReply, HistoryRequest};
use crate::member::join::can_take_over;
use crate::member::{HostReport, HostStep, VoterSets, VotersAt};
use crate::remedy::Remedy;
use crate::test_history::history_end;
use parking_lot::Mutex;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::MemberEvidence;
use rekindle_ops::restore::data_dir::RestoreOptions;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::options::PointOptions;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::time::Duration;

pub(super) const ARCHIVE: &str = "/backups";
/// The member on whose host the command runs.
const LOCAL_MEMBER: &str = "m1";

#[derive(Clone, Copy)]
pub(super) struct ScenarioWorld<'a> {
    pub facts: &'a Facts,
    pub goal: &'a Goal,
    pub ui: &'a Context,
    /// The time that the command has waited.
    pub clock: &'a Mutex<Duration>,
}

impl ScenarioWorld<'_> {
    fn facts_of(&self, host: &Host) -> &HostFacts {
        self.facts.hosts.values().nth(host.connection).unwrap()
    }

    fn archive(&self) -> Result<&ArchiveFacts, Failure> {
        match &self.facts.archive {
            None => Err(Failure::new(Code::NotFound, format!("{ARCHIVE} does not exist"))),
            Some(archive) if archive.unreachable => {
                Err(Failure::new(Code::Transient, format!("{ARCHIVE}: the storage timed out")))
            }
            Some(archive) => Ok(archive),
        }
    }
}

impl World for ScenarioWorld<'_> {
    fn connect(&self, target: Target<'_>, look: &HostStep) -> Result<(Host, HostReport), Failure> {
        let address = match target {
            Target::Named(LOCAL_HOST) => &self.facts.hosts[LOCAL_MEMBER].address(),
            Target::Named(address) => address,
            Target::Member(member, _) => member.peer_urls[0].split(['/', ':']).nth(3).unwrap(),
        };
        let mut hosts = self.facts.hosts.values().enumerate();
        let found = hosts.find(|(_, host)| host.address() == address && !host.off && !host.no_ssh);
        let (connection, facts) = found.ok_or_else(|| {
            Failure::new(Code::Transient, format!("ssh to {address} failed"))
                .of_kind(FailureKind::HostUnreachable)
                .remedy("check that ssh reaches the host")
        })?;
        if facts.incompatible {
            return Err(Failure::refused(format!("{address}: that host has another version"))
                .of_kind(FailureKind::IncompatibleHost)
                .remedy(format!("copy this binary to {address}")));
        }
        let host = Host {
            connection,
            target: if facts.name == LOCAL_MEMBER { LOCAL_HOST } else { address }.to_owned(),
            program: ShellCommand::new("rekindle"),
            member_flags: Vec::new(),
        };
        Ok((host.clone(), self.look(&host, look)?))
    }

    fn look(&self, host: &Host, look: &HostStep) -> Result<HostReport, Failure> {
        let HostStep::Look { id, allow_running, .. } = look else { panic!("{look:?}") };
        let host = self.facts_of(host);
        if matches!(self.goal.intent, Intent::Replace | Intent::RollbackReplace) {
            let id = host.fenced.as_deref().filter(|id| can_take_over(id));
            return Ok(self.facts.report(host, id.unwrap_or("replace-1"), false));
        }
        if host.corrupt_record {
            let message = format!("{}: the record of {id} is corrupt", host.name);
            return Err(Failure::new(Code::BadData, message).remedy("restore that file"));
        }
        let mut report = self.facts.report(host, id, *allow_running);
        report.proof = self.facts.own_proof(host);
        report.availability = host.is_running().then(|| self.facts.availability(host));
        Ok(report)
    }

    fn inspect(&self, host: &Host, _: &HostStep) -> Result<Vec<String>, Failure> {
        let host = self.facts_of(host);
        if host.force_new_cluster {
            return Err(Failure::refused(format!("{}: etcd has --force-new-cluster", host.name)));
        }
        Ok(Vec::new())
    }

    fn change_host(&self, _: &Permit, _: &Host, _: HostChange) -> Result<Vec<u8>, Failure> {
        unreachable!("the planner has no permit")
    }

    fn build_on(
        &self,
        _: &Permit,
        _: &[&Host],
        _: &HostStep,
        _: &RestoreOptions,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        unreachable!("the planner has no permit")
    }

    fn is_listening(&self, peer_urls: &[String]) -> bool {
        let mut hosts = self.facts.hosts.values();
        let url = |host: &HostFacts| if host.blocked { host.client_url() } else { host.peer_url() };
        hosts.any(|host| host.is_running() && peer_urls.contains(&url(host)))
    }

    fn resolves(&self, urls: &[String]) -> bool {
        !self.facts.hosts.values().any(|host| host.unresolved && urls.contains(&host.peer_url()))
    }

    fn recorded_peers(&self) -> Vec<String> {
        Vec::new()
    }

    fn earlier_peer_lists(&self) -> Vec<Vec<String>> {
        Vec::new()
    }

    fn query(&self, _: Option<&Host>, at: &[String], query: Query) -> Result<Reply, Failure> {
        self.facts.answer(at, &query)
    }

    fn change_cluster(
        &self,
        _: &Permit,
        _: Option<&Host>,
        _: &[String],
        _: Change,
    ) -> Result<(), Failure> {
        unreachable!("the planner has no permit")
    }

    fn offer_endpoints(&self, _: &[&HostReport]) {}

    fn open_backup(
        &self,
        location: &Path,
        _: &PointOptions,
        _: &[MemberEvidence],
    ) -> Result<Backup, Failure> {
        let data = &self.archive()?.data;
        let point = location.to_str().unwrap().split_once('@').map(|it| it.1.parse().unwrap());
        let revision = point.unwrap_or(data.revision);
        let name = format!("{ARCHIVE}@{revision}");
        let [likely, learners] = self.facts.roster(data);
        let voters = VoterSets { likely, learners, ..VoterSets::default() };
        let voters = (!self.goal.options.copy).then_some(VotersAt { revision, voters });
        let mut omissions = rekindle_ops::source::Omissions::default();
        let later =
            || rekindle_ops::source::Omission::new("a journal has later writes", "Upload them");
        omissions.extend((self.archive()?.omits && point.is_none()).then(later));
        Ok(Backup {
            omissions,
            cluster: Some(data.cluster),
            highest_revision: data.revision,
            is_explicit: point.is_some() && !self.goal.options.data.unless_newer,
            is_kubernetes: Some(true),
            marks: rekindle_etcd::Marks {
                storage: rekindle_etcd::Version::parse("3.7"),
                ..Default::default()
            },
            missing_key: self
                .archive()?
                .old_key
                .then(|| "the API server lacks the key key1".to_owned()),
            restore: RestoreOptions { source: Some(name.clone().into()), ..Default::default() },
            voters: Vec::from_iter(voters),
            ..Backup::new(name, revision)
        })
    }

    fn read_history(
        &self,
        copy: DataCopy<'_>,
        request: HistoryRequest,
    ) -> Result<HistoryReply, Failure> {
        let data = match copy {
            DataCopy::Member(host) => self.facts_of(host).data.clone(),
            DataCopy::Restored(host) => self.facts_of(host).present_data(),
            DataCopy::Kept(host, _) if self.facts_of(host).kept_corrupt => {
                return Err(Failure::new(Code::BadData, "HashKV mismatch"));
            }
            DataCopy::Kept(host, _) => {
                let HostFacts { data, kept, .. } = self.facts_of(host);
                History { revision: kept.unwrap(), fork: None, ..data.clone() }
            }
            DataCopy::Backup(backup) => {
                History { revision: backup.revision, ..self.archive()?.data.clone() }
            }
        };
        Ok(data.answer(request))
    }

    fn read_archives(
        &self,
        cluster: &ClusterView,
        _: &[MemberEvidence],
        _: Option<&Backup>,
    ) -> Vec<Result<Archived, Failure>> {
        let read = |archive: &ArchiveFacts| {
            let revision = archive.data.revision;
            let growing = revision + self.elapsed().as_secs() as i64;
            let newest = match archive.receives.as_deref() {
                Some("live") => (growing, self.now()),
                Some(_) => (growing, Moment(0)),
                None => (revision, Moment(0)),
            };
            let is_own = cluster.id == Some(archive.data.cluster);
            let is_expected = is_own || !cluster.is_restored || archive.succeeds == cluster.id;
            let end = is_expected.then(|| history_end(archive.data.cluster, revision));
            let digest = archive.data.write_at(revision);
            let last = Write { revision, created: revision, key: Vec::new(), digest };
            Archived {
                expected: end,
                left: None,
                continued: end.map(|end| (end, Ok(vec![last]))),
                newest: is_own.then_some(newest),
            }
        };
        self.facts.archive.iter().map(|_| self.archive().map(read)).collect()
    }

    fn check_archive(&self, restore: &RestoreOptions, _: bool) -> Result<(), Failure> {
        if self.archive()?.too_large && !restore.revisions.compact {
            return Err(Failure::refused("the database would exceed the quota"));
        }
        Ok(())
    }

    fn can_read_backup(&self, _: &Origin) -> bool {
        unreachable!("the planner discards nothing")
    }

    fn fetch(&self, name: String, what: Fetch<'_>) -> Result<Backup, Failure> {
        let Fetch::Step(host, HostStep::Salvage { accept_loss, .. }) = what else {
            panic!("the planner fetches only a salvage");
        };
        let host = self.facts_of(host);
        match host.salvage.as_deref() {
            None => Err(Failure::new(Code::BadData, "no key can be salvaged")),
            Some("lossy") if !accept_loss => Err(Failure::refused("the salvage loses keys")),
            Some(_) => Ok(Backup {
                is_salvaged: true,
                is_kubernetes: Some(true),
                file: Some("salvaged.db".into()),
                ..Backup::new(name, host.data.revision)
            }),
        }
    }

    fn is_superseded(&self, _: u64) -> bool {
        self.facts.cluster.superseded
    }

    fn note(&self, _: Note<'_>) -> bool {
        unreachable!("the planner stores nothing")
    }

    fn advise(&self, remedy: &Remedy, _: &ClusterView) -> Advice {
        let RecoverOptions { connect, member, .. } = &self.goal.options;
        advise_unobserved(self.ui, connect, member, Vec::new(), remedy, Topic::default())
    }

    fn health_text(&self) -> String {
        String::new()
    }

    fn now(&self) -> Moment {
        Moment(self.elapsed().as_millis() as i64)
    }

    fn elapsed(&self) -> Duration {
        *self.clock.lock()
    }

    fn pause(&self, time: Duration) -> Result<(), Failure> {
        *self.clock.lock() += time;
        Ok(())
    }

    fn concurrently(&self, count: usize, task: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(task);
    }
}
