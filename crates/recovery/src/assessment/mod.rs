//! Answers the [questions](rekindle_protocol::assessment) about a cluster, for `doctor`, `check` and the agent.
//!
//! The members' responses answer two of them. The others need a [`Comparison`] of the cluster with its
//! archives, and with whatever else answers at the addresses of its members.

mod answering;
mod archives;
mod findings;
mod peer_ports;
mod repair;
mod second_cluster;
mod succession;
mod writes;

use crate::archived::Histories;
use crate::deployment::related_etcd;
use crate::health::{
    Finding, FindingKind, ObservedCluster, ObservedMember, Severity, defer_to, split_finding,
};
use crate::member::{LocalMember, MemberOptions};
use crate::remedy::Action;
pub use archives::LastVerified;
pub(crate) use archives::{ArchiveReader, Depth};
pub(crate) use findings::{ArchiveFacts, check_archive, check_snapshot, check_without_snapshot};
pub(crate) use peer_ports::check_peer_ports;
use rekindle_client::Client;
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_protocol::assessment::{Answer, Assessment, Outcome, Question};
use rekindle_protocol::exit::Code;
use rekindle_protocol::protection::{self, CheckResult, Evidence, Protection};
pub(crate) use repair::advise_on_hosts;
use second_cluster::{SecondCluster, check_second_cluster};
use serde::{Deserialize, Serialize};
use std::cell::LazyCell;

const NO_MEMBER: &str = "no member is available";

/// The answers that a [`Comparison`] gives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ComparedAnswers {
    pub only_cluster: Answer,
    pub has_archived_writes: Answer,
    pub backed_up: Answer,
    pub readable: Answer,
}

impl ComparedAnswers {
    pub(crate) fn has(&self, outcome: Outcome) -> bool {
        let Self { only_cluster, has_archived_writes, backed_up, readable } = self;
        [only_cluster, has_archived_writes, backed_up, readable]
            .iter()
            .any(|answer| answer.outcome == outcome)
    }
}

/// The result of [`compare`].
#[derive(Default)]
pub(crate) struct Comparison {
    pub answers: ComparedAnswers,
    /// What was read from each archive.
    pub archives: Vec<ArchiveFacts>,
    /// The recent timelines of the archives that could be read.
    pub histories: Histories,
    /// What could be restored from the archives, if they were read for that.
    pub protection: Option<Protection>,
}

/// Compares the cluster with its archives, and looks for a second cluster. Adds the problems to
/// `findings`, and the sides of a split to `observed`.
///
/// # Errors
/// The user interrupts. Every other error becomes an unknown answer.
pub(crate) fn compare(
    reader: &ArchiveReader,
    calls: &CallRunner,
    client: Option<&Client>,
    local: Option<&LocalMember>,
    observed: &mut ObservedCluster,
    findings: &mut Vec<Finding>,
) -> Result<Comparison, Failure> {
    let (context, now) = (&reader.context, reader.now);
    let is_serving = observed.members.iter().any(ObservedMember::is_serving);
    let archives = LazyCell::new(|| reader.read_all(calls, client));
    // An archive that cannot be read makes the answer unknown, below.
    let histories =
        LazyCell::new(|| archives.iter().flat_map(|(_, it)| it.clone()).collect::<Histories>());
    let search =
        |client| check_second_cluster(context, calls, client, local, || &*histories, observed);
    let second = client.map(search).transpose()?.flatten();
    let mut result = Comparison::default();
    // The storage may be part of an outage, and must not delay the news of it.
    let needs_archives = is_serving || matches!(reader.depth, Depth::Diagnosis(_));
    let read = if needs_archives { &archives[..] } else { &[] };
    calls.check_interrupted()?;

    let mut only_cluster = match &observed.list_error {
        _ if !is_serving => Answer::unknown(NO_MEMBER),
        _ if observed.is_behind_proxy() => Answer::not_applicable("a gRPC proxy hides the members"),
        Some(why) => Answer::unknown(format!("cannot get the member list: {why}")),
        None => Answer::passed("no other cluster answers at the known addresses of members"),
    };
    let mut evidence = Evidence { destinations: Vec::new(), host_files: CheckResult::NotChecked };
    for (facts, timelines) in read {
        if let Err(failure) = timelines {
            only_cluster = only_cluster.and(facts.unread(&failure.message));
        }
        let mut facts = facts.clone();
        // Each side of a split lacks the writes of the other.
        facts.lost_writes.take_if(|_| observed.is_split());
        let destination = reader.evidence(&facts);
        findings.extend(check_archive(&facts, &destination.assess(now), facts.revision, now));
        evidence.destinations.push(destination);
        result.archives.push(facts);
    }
    add_second_cluster(findings, second, observed);

    let has_archives = context.cluster().is_some_and(|cluster| !cluster.archives.is_empty());
    let without_archives = || match has_archives {
        true => Answer::unknown(NO_MEMBER),
        false => Answer::not_applicable("no archive is configured"),
    };
    let of_backups = |answer: Option<Answer>| match reader.depth {
        Depth::Histories => Answer::not_applicable("the agent has its own evidence"),
        _ => answer.unwrap_or_else(without_archives),
    };
    let written = result.archives.iter().map(ArchiveFacts::has_archived_writes);
    result.answers = ComparedAnswers {
        only_cluster,
        has_archived_writes: written.reduce(Answer::and).unwrap_or_else(without_archives),
        backed_up: of_backups(evidence.backed_up(now)),
        readable: of_backups(evidence.readable(now)),
    };
    for facts in &result.archives {
        if let Some(failure) = facts.access_error.as_ref().filter(|it| it.code == Code::NotFound)
            && !matches!(reader.depth, Depth::Histories)
        {
            result.answers.readable = Answer::failed(&failure.message).about(&facts.location);
        }
    }
    if !read.is_empty() {
        result.histories = histories.clone();
        result.protection = Some(protection::assess(&evidence, now));
    }
    Ok(result)
}

/// The answers to all questions. Each critical one of `findings` counts against its question. Pure.
pub(crate) fn assess<'a>(
    observed: &ObservedCluster,
    compared: ComparedAnswers,
    findings: impl IntoIterator<Item = &'a Finding>,
) -> Assessment {
    let ComparedAnswers { only_cluster, has_archived_writes, backed_up, readable } = compared;
    let (quorum, members) = (answer_quorum(observed), answer_members(observed));
    let mut assessment =
        Assessment { quorum, members, only_cluster, has_archived_writes, backed_up, readable };
    for finding in findings.into_iter().filter(|finding| finding.severity == Severity::Urgent) {
        use FindingKind as K;
        let member = finding.member.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
        let what = format!("{member}{}", finding.what);
        let (question, answer) = match finding.kind {
            // These repeat an answer, or are about the setup of the backups.
            K::NoQuorum | K::Unreached | K::ArchiveAway | K::Encrypted => continue,
            K::AgentAlert | K::AgentFiles => continue,
            K::Connection | K::Unasked | K::Unlisted | K::Unhashed => {
                (Question::Members, Answer::unknown(what))
            }
            K::Split | K::Foreign | K::Leaders => (Question::OnlyCluster, Answer::failed(what)),
            K::WentBack => (Question::HasArchivedWrites, Answer::failed(what)),
            K::Stale | K::NoBackup => (Question::BackedUp, Answer::failed(what)),
            K::BackupLost => (Question::Readable, Answer::failed(what)),
            _ => (Question::Members, Answer::failed(what)),
        };
        assessment.add(question, answer);
    }
    assessment
}

fn answer_quorum(observed: &ObservedCluster) -> Answer {
    if let Some(member) = observed.members.iter().find(|member| member.is_serving()) {
        Answer::passed(format!("{} has served a linearizable read", member.label()))
    } else if observed.lacks_quorum_without(&[]) {
        Answer::failed("most voting members are down, or have no leader")
    } else {
        Answer::unknown(NO_MEMBER)
    }
}

/// Whether all members could be asked. The findings say what is wrong with those that were.
fn answer_members(observed: &ObservedCluster) -> Answer {
    let serving =
        observed.members.iter().filter_map(|it| it.best_probe().filter(|_| it.is_serving()));
    // A client that was set up for a plain listener has no TLS files for the other members.
    let has_tls = serving.clone().any(|probe| probe.endpoint.starts_with("https://"));
    let rejection = observed.members.iter().find_map(ObservedMember::credentials_error);
    match (observed.describe_unasked(), rejection.filter(|_| has_tls)) {
        _ if serving.count() == 0 => Answer::unknown(NO_MEMBER),
        (Some(unchecked), Some(why)) => Answer::unknown(format!("{unchecked}: {why}")),
        (Some(unchecked), None) => Answer::not_applicable(unchecked),
        (None, _) => Answer::passed("no member has a confirmed problem"),
    }
}

/// The lines that say what is unknown, and which questions do not apply.
pub(crate) fn unanswered_text(assessment: &Assessment) -> String {
    let lines = [(Outcome::Unknown, "?  unknown"), (Outcome::NotApplicable, "note: not asked")];
    let lines = lines.into_iter().flat_map(|(outcome, label)| {
        assessment.clauses(outcome).into_iter().map(move |clause| {
            let clause = rekindle_os::text::join_lines(&clause);
            format!("{label} {}\n", rekindle_os::text::escape_controls(&clause))
        })
    });
    lines.collect()
}

/// This host's etcd and its member, as far as they are known to belong to the observed cluster.
pub(crate) fn related_member(
    context: &Context,
    connect: &ConnectOptions,
    observed: &ObservedCluster,
) -> (Option<LocalEtcd>, Option<LocalMember>) {
    let peer_urls = observed.members.iter().flat_map(|member| &member.peer_urls);
    let etcd = related_etcd(context, connect, None, peer_urls).ok().flatten();
    let is_member = etcd.is_some() || context.cluster().is_some_and(|it| it.member.is_some());
    let local = is_member.then(|| MemberOptions::default().resolve_paths(context, connect).ok());
    let local = local.flatten().map(|local| with_settings(local, etcd.as_ref()));
    (etcd, local)
}

/// Adds the settings of `etcd` to a member that flags or the configuration describe completely.
pub(crate) fn with_settings(mut local: LocalMember, etcd: Option<&LocalEtcd>) -> LocalMember {
    let own = etcd.filter(|etcd| etcd.flag("name") == Some(&local.name));
    local.etcd = local.etcd.or_else(|| own.cloned());
    local
}

/// Reports data that the next restart of `etcd` will discard.
pub(crate) fn check_persistence(etcd: &LocalEtcd, observed: &ObservedCluster) -> Option<Finding> {
    let failure = etcd.ensure_persistent().err()?;
    let save = match observed.revision() {
        Some(_) => remedy![
            "do not restart etcd, and do not edit its manifest yet. First save its data with ",
            Action::SaveRunning,
            ". Then "
        ],
        None => remedy![],
    };
    let remedy =
        remedy![save, LocalEtcd::PERSISTENCE_REMEDY, ". Then check the data with ", Action::Doctor];
    Some(Finding::new(FindingKind::DataNotPersistent, failure.message, remedy))
}

/// Adds the finding about a `second` cluster, and keeps one finding for each cause.
fn add_second_cluster(
    findings: &mut Vec<Finding>,
    second: Option<SecondCluster>,
    observed: &mut ObservedCluster,
) {
    let is_behind =
        !observed.is_split() && findings.iter().any(|it| it.kind == FindingKind::WentBack);
    let split = match second {
        Some(SecondCluster::Succession(split)) => {
            // A restore would create a third cluster.
            findings.retain(|finding| finding.kind != FindingKind::WentBack);
            defer_to(findings, &FindingKind::Split);
            split
        }
        // No member must join a cluster that has itself lost data, so the restore comes first.
        _ if is_behind => return,
        Some(SecondCluster::Separation(split)) => split,
        Some(SecondCluster::Equals(split)) => split_finding(observed.split.insert(split)),
        None => return,
    };
    // This finding also knows which member has left the others.
    findings.retain(|finding| finding.kind != FindingKind::Split);
    findings.push(split);
}
