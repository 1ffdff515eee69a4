//! Completes remedies: builds the command for each action, and names the host that must run it.

mod commands;
pub(crate) mod flags;
pub(crate) mod pods;
mod split;
#[cfg(test)]
mod tests;

use crate::deployment::distribution_remedy;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember};
use crate::member::{LocalMember, MemberOptions};
use crate::plan::members::share_url;
use crate::remedy::{Action, Host, Part, Remedy, input};
use flags::{PeerList, member_hosts};
use rekindle_config::static_pod::{KUBEADM_PATH, held_path};
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions};
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::assessment::{Answer, Question};
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::Finding as ReportedFinding;
use rekindle_protocol::suggestion::{Argument, Suggestion};
use std::path::Path;

/// The circumstances of the command that gives advice.
pub(crate) struct Advisor<'a> {
    pub context: &'a Context,
    pub connect: &'a ConnectOptions,
    pub observed: &'a ObservedCluster,
    /// This host's etcd, if it belongs to the cluster.
    pub etcd: Option<&'a LocalEtcd>,
    /// This host's member, if it was resolved.
    pub local: Option<&'a LocalMember>,
    /// The flags that describe this host's member.
    pub member: &'a MemberOptions,
    /// The values of `local` and `member` that the user must supply.
    pub unknown: UnknownIdentity,
    /// The flags that read the archives.
    pub keys: &'a ReadKeyOptions,
    /// The agent's last snapshot, if the configuration has no archive.
    pub snapshot: Option<&'a str>,
    /// Where an administrator has moved etcd's manifest to stop it.
    pub moved_manifest: Option<&'a Path>,
}

/// The parts of a member's identity that neither the flags, the cluster nor its data reveal.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnknownIdentity {
    pub name: bool,
    pub peer_urls: bool,
}

/// What one piece of advice is about.
#[derive(Clone, Copy, Default)]
pub(crate) struct Topic<'a> {
    /// The label of a member. Without one, the advice is about this host's member.
    pub member: Option<&'a str>,
    /// See [`Finding::subject`].
    pub subject: Option<&'a str>,
    /// Whether the archive needs a private key that this host lacks.
    pub is_locked: bool,
}

/// Completes the remedy of a command that has not observed the cluster. `peers` are the members
/// that it knows.
pub(crate) fn advise_unobserved(
    context: &Context,
    connect: &ConnectOptions,
    member: &MemberOptions,
    peers: PeerList,
    remedy: &Remedy,
    topic: Topic<'_>,
) -> Advice {
    let members = peers.into_iter().map(|(name, peer_urls)| ObservedMember {
        name,
        peer_urls,
        ..ObservedMember::default()
    });
    let advisor = Advisor {
        context,
        connect,
        observed: &ObservedCluster { members: members.collect(), ..ObservedCluster::default() },
        etcd: None,
        local: None,
        member,
        unknown: UnknownIdentity::default(),
        keys: &ReadKeyOptions::default(),
        snapshot: None,
        moved_manifest: None,
    };
    advisor.advise(remedy, topic)
}

/// Whether a command can name this snapshot. One in object storage is assumed to exist.
pub(crate) fn is_available_snapshot(file: &str) -> bool {
    file.contains("://") || Path::new(file).exists()
}

/// The failure with which a command ends because of `finding`.
pub(crate) fn finding_failure(code: Code, message: String, finding: &ReportedFinding) -> Failure {
    let advice = Advice::from(&finding.remedy).describing(finding.suggestions.clone());
    Failure::new(code, message).remedy(advice)
}

impl Advisor<'_> {
    /// What the advice for `finding`, which is one of `findings`, is about.
    pub(crate) fn topic<'a>(&self, finding: &'a Finding, findings: &[Finding]) -> Topic<'a> {
        let subject = finding.subject.as_deref();
        let archives = self.context.cluster().map_or(&[][..], |cluster| &cluster.archives);
        // Commands read the first archive, unless the finding is about another one.
        let names = [subject, subject.and_then(|point| Some(point.rsplit_once('@')?.0))];
        let own = archives.iter().find(|archive| names.contains(&Some(&*archive.place)));
        let archive = own.or(archives.first()).map(|archive| &*archive.place);
        let is_locked = findings.iter().any(|other| {
            other.kind == FindingKind::Encrypted && other.subject.as_deref() == archive
        });
        Topic { member: finding.member.as_deref(), subject, is_locked }
    }

    /// The remedy of `finding` that suits the way in which etcd is run.
    pub(crate) fn remedy_for(&self, finding: &Finding, is_owned: bool) -> Remedy {
        let replacement = distribution_remedy(finding).filter(|_| is_owned);
        replacement.or_else(|| self.pod_remedy(finding)).unwrap_or_else(|| finding.remedy.clone())
    }

    /// The findings with complete remedies. `is_owned` says whether a distribution owns etcd.
    pub(crate) fn report(&self, findings: &[Finding], is_owned: bool) -> Vec<ReportedFinding> {
        let report = |finding: &Finding| {
            let topic = self.topic(finding, findings);
            let advice = self.advise(&self.remedy_for(finding, is_owned), topic);
            ReportedFinding {
                name: finding.kind.clone(),
                severity: finding.severity,
                member: finding.member.clone(),
                what: finding.what.clone(),
                remedy: self.shortened(advice.clone()).to_string(),
                kind: finding.kind.clone(),
                suggestions: advice.suggestions().cloned().collect(),
            }
        };
        findings.iter().map(report).collect()
    }

    /// The advice for a question whose answer is unknown.
    pub(crate) fn on_unknown(&self, question: Question, answer: &Answer) -> Advice {
        let remedy = match (question, &answer.location) {
            (Question::BackedUp, _) => remedy![
                "check that the agent is running (",
                Action::AgentStatus,
                "), and run this command again. To back up the cluster now, run ",
                Action::Save
            ],
            (_, Some(_)) => {
                remedy![
                    "run this command again. To diagnose the storage, run ",
                    Action::ArchiveProbe,
                    ". To look for corrupt data, run ",
                    Action::ArchiveVerify
                ]
            }
            (_, None) => remedy!["remove the cause, and run this command again"],
        };
        let topic = Topic { subject: answer.location.as_deref(), ..Topic::default() };
        self.shortened(self.advise(&remedy, topic))
    }

    /// `advice` with the short form of the commands for this host.
    pub(crate) fn shortened(&self, advice: Advice) -> Advice {
        advice.display_as(|command| self.context.shorten(command))
    }

    /// Completes one remedy. A command for several hosts is shown once.
    pub(crate) fn advise(&self, remedy: &Remedy, topic: Topic<'_>) -> Advice {
        let mut advice = Advice::default();
        for part in remedy.parts() {
            advice = match (part, self.moved_manifest) {
                (Part::Complete(complete), _) => advice.then(complete.clone()),
                (Part::Command { action, host: Host::Here, is_shown: true }, Some(manifest))
                    if action.starts_member() =>
                {
                    advice.then(self.after_handover(manifest, *action, topic))
                }
                (Part::Command { action: action @ Action::SaveSplit, .. }, _) => {
                    advice.then(Advice::sequence(self.save_each_side(), action.purpose()))
                }
                (Part::Command { action, host, is_shown }, _) => {
                    let command = self.command(*action, topic).purpose(action.purpose());
                    let hosts = self.hosts(*host, topic).into_iter();
                    let mut suggestions = hosts.map(|host| Suggestion { host, ..command.clone() });
                    if *is_shown && let Some(first) = suggestions.next() {
                        advice = advice.then(first);
                    }
                    advice.describing(suggestions)
                }
            };
        }
        advice
    }

    /// `action`, after the commands that move `manifest` to where Rekindle keeps it while etcd is
    /// stopped. In the kubelet's directory, it could start etcd on an empty data directory.
    fn after_handover(&self, manifest: &Path, action: Action, topic: Topic<'_>) -> Advice {
        let held = held_path(Path::new(KUBEADM_PATH));
        let commands = vec![
            ShellCommand::new("mkdir").arg("-p").args(held.parent().map(Path::display)),
            ShellCommand::new("mv").args([manifest.display(), held.display()]),
            self.command(action, topic),
        ];
        Advice::sequence(commands, action.purpose())
    }

    /// The values of [`Suggestion::host`] for `host`. There is at least one.
    fn hosts(&self, host: Host, topic: Topic<'_>) -> Vec<Option<Argument>> {
        let peers = match host {
            Host::OfSide(_) => self.sides().iter().flat_map(|side| side.running.clone()).collect(),
            Host::Here | Host::OfMember | Host::Each => self.peers(),
        };
        let subject = self.observed.members.iter().filter(|it| topic.member == Some(&*it.label()));
        let is_meant = |urls: &[String]| match host {
            Host::Here => false,
            Host::OfMember => subject.clone().any(|member| member.peer_urls == urls),
            Host::Each => true,
            Host::OfSide(index) => {
                self.sides().get(index).is_some_and(|it| it.running.iter().any(|own| own.1 == urls))
            }
        };
        let own_urls = self.local.map_or(&[][..], |local| &local.peer_urls);
        let mut hosts = Vec::new();
        for ((_, urls), destination) in peers.iter().zip(member_hosts(self.context, &peers)) {
            let is_local = destination == Argument::from(LOCAL_HOST) || share_url(urls, own_urls);
            let destination = (!is_local).then_some(destination);
            if is_meant(urls) && !hosts.contains(&destination) {
                hosts.push(destination);
            }
        }
        if hosts.is_empty() {
            hosts.push((host != Host::Here).then(|| input::HOST.into()));
        }
        hosts
    }

    /// The listed members.
    fn peers(&self) -> PeerList {
        let members = self.observed.members.iter().filter(|member| !member.peer_urls.is_empty());
        members.map(|member| (member.name.clone(), member.peer_urls.clone())).collect()
    }
}
