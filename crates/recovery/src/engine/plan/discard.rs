//! Answers whether the available cluster can replace a member without losing its writes.
//!
//! Revisions alone cannot tell. A quorum that starts empty gets its old IDs again, and its clients
//! soon take it past the old revision.

use super::rules::half_replaced;
use super::{Objection, Planner, Reason, Stop, member_source_label};
use crate::engine::goal::{Intent, Statement};
use crate::engine::survey::{Answer, CopyId, Question, SurveyedHost};
use crate::etcd_calls::Query;
use crate::member::data_dir::DataDirState;
use crate::plan::members::is_quorum;
use crate::plan::recover::MemberData;
use crate::remedy::Action;
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::source::salvage_command;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;

const FORKED: &str = "has committed writes that the other members do not have. Those members may \
     have been started empty or from older data";
const RECOVERED: &str = "is the result of a recovery, which gave up the cluster at the endpoints";

impl Planner<'_> {
    /// The revision of the available cluster, if that is below `revision` even now.
    pub(super) fn cluster_revision_below(&self, revision: i64) -> Result<Option<i64>, Stop> {
        if self.survey.cluster.healthy().any(|member| member.revision >= Some(revision)) {
            return Ok(None);
        }
        // The cluster may have advanced since it was observed.
        let endpoints = self.survey.healthy_endpoints();
        Ok(match self.ask(Question::Etcd(endpoints, Query::Revision))? {
            Answer::Revision(present) if *present < revision => Some(*present),
            _ => None,
        })
    }

    /// Whether the data of the host at index `at` is known to be ahead of the available cluster.
    pub(super) fn has_own_writes(&self, at: usize) -> Result<bool, Stop> {
        let objection = self.objection_to_discarding(at)?;
        Ok(objection.is_some_and(|objection| objection.reason != Reason::ComparisonDenied))
    }

    /// The objection to continuing the available cluster without the data of the host at index `at`.
    pub(super) fn objection_to_discarding(&self, at: usize) -> Result<Option<Objection>, Stop> {
        let (host, cluster) = (&self.survey.hosts[at], &self.survey.cluster);
        let Some(own) = host.evidence().filter(|_| !host.is_activated) else { return Ok(None) };
        // The WAL may hold writes that were never committed.
        let revision = host.data.as_ref().map_or(own.revision, |data| data.revision);
        let has_begun = host.is_being_replaced()
            || (self.goal.intent == Intent::Replace && host.contents == Some(DataDirState::Fenced));
        let may_serve = host.is_running && host.proof.is_none();
        if cluster.id.is_some_and(|id| host.has_replaced(id))
            && (own.voters == 1 || may_serve)
            && !has_begun
        {
            return Ok(Some(self.other_history(host, RECOVERED)));
        }
        // A restored cluster may lack the writes of its predecessor on purpose, but not those that the
        // excluded members have accepted since.
        let other = cluster.id.filter(|id| *id != own.cluster);
        // The archive also expects the predecessor of restored data after a rollback that missed this host.
        let is_given_up = other.is_some_and(|id| !host.predecessors.contains(&id))
            && host.data.as_ref().is_none_or(|data| !data.restored)
            && self.is_true(Question::Succeeded { cluster: own.cluster, by: other })?;
        let restored = other.filter(|_| cluster.is_restored || is_given_up);
        let excluded = own.voters.saturating_sub(cluster.voters().count());
        if restored.is_some_and(|id| !host.predecessors.contains(&id))
            && !(may_serve && is_quorum(excluded, own.voters))
        {
            return Ok(None);
        }
        // It may accept a write at any time, so no comparison helps.
        if is_given_up && !has_begun {
            return Ok(Some(given_up(host)));
        }
        // The cluster has seen this member start, or has grown from it, so the member's cluster of its own
        // is the younger one. A replacement that has begun has passed this check.
        let was_member = self.survey.member_of(at).is_some_and(|it| !it.client_urls.is_empty())
            || Some(own.cluster) == cluster.id
            || has_begun;
        if host.is_founded_alone && was_member {
            return Ok(None);
        }
        // The revisions of two restored clusters tell nothing about their order.
        if let Some(present) = self.cluster_revision_below(revision)?.filter(|_| restored.is_none())
        {
            return Ok(Some(self.higher_revision(host, revision, present)));
        }
        let has_left = host.is_founded_alone && cluster.members.len() > 1;
        if revision <= 1 || host.has_corrupt_data() || has_left {
            return Ok(None);
        }
        if self.has_forked(at)? {
            return Ok(Some(self.other_history(host, FORKED)));
        }
        if host.writes.is_empty() {
            return Ok(None);
        }
        let lacks = Query::Lacks(host.writes.clone());
        match self.answer(Question::Etcd(self.survey.healthy_endpoints(), lacks))? {
            Ok(Answer::Flag(true)) => Ok(Some(self.other_history(host, FORKED))),
            Ok(_) => Ok(None),
            Err(failure) if failure.kind == FailureKind::EtcdDenied => Ok(Some(denied(host))),
            Err(failure) => Err(Objection::passed_on(failure.clone()).into()),
        }
    }

    /// Whether the log or the last deletions of the host at index `at` show writes that the cluster lacks.
    fn has_forked(&self, at: usize) -> Result<bool, Stop> {
        let host = &self.survey.hosts[at];
        let conflicts =
            |data: MemberData| self.serving_data().iter().any(|it| data.conflicts_with(it));
        if let Some(serving) = self.serving_host().filter(|_| host.facts().is_some_and(conflicts)) {
            let relation = self.compare(CopyId::Member(at), CopyId::Member(serving))?.relation;
            return Ok(!matches!(relation, Relation::Same | Relation::Behind));
        }
        Ok(!host.deletions.is_empty()
            && matches!(self.relation_to_cluster(at)?, Relation::Forked { .. }))
    }

    /// How the sampled writes of the host at index `at` relate to the available cluster.
    pub(super) fn relation_to_cluster(&self, at: usize) -> Result<Relation, Stop> {
        let host = &self.survey.hosts[at];
        let writes = [&*host.writes, &*host.deletions].concat();
        let Some(last) = writes.last() else { return Ok(Relation::Unknown) };
        let query = Query::Compare(last.revision, writes);
        Ok(match self.answer(Question::Etcd(self.survey.healthy_endpoints(), query))? {
            Ok(Answer::Relation(relation)) => *relation,
            _ => Relation::Unknown,
        })
    }

    /// The objection to giving up data at the revision `own` for a cluster at a lower one.
    pub(super) fn higher_revision(&self, host: &SurveyedHost, own: i64, cluster: i64) -> Objection {
        if host.is_being_replaced() {
            return half_replaced::objection(*self, host);
        }
        let source = member_source_label(&host.name);
        if !host.has_corrupt_data() || self.goal.intent == Intent::Replace {
            let objection = self.outdated_cluster(Reason::MemberIsAhead, cluster, &source, own);
            return objection.naming([&host.name]);
        }
        let failure = Failure::refused(format!(
            "{source} is corrupt, but reaches revision {own}, and the other members have only revision \
             {cluster}. They were started with an empty or old data directory"
        ));
        let salvage = salvage_command(&host.data_dir).purpose(Action::Salvage.purpose());
        let discard = self.goal.stating(&Statement::AcceptLoss).same_command();
        let remedy = advice!(
            "run ",
            host.host.locate(salvage),
            " on that member's host, and recover from that file. To continue without those writes, run ",
            discard.purpose("continue without those writes")
        );
        Objection::new(Reason::CorruptMemberIsAhead, failure.remedy(remedy))
            .naming([&host.name])
            .unless(Statement::AcceptLoss)
    }

    /// The objection to giving up data of another history. `why` continues a sentence about that data.
    fn other_history(&self, host: &SurveyedHost, why: &str) -> Objection {
        if host.is_being_replaced() {
            return half_replaced::objection(*self, host);
        }
        let source = member_source_label(&host.name);
        let failure = Failure::refused(format!("{source} {why}"));
        self.keep_or_discard(Reason::MemberHasOtherWrites, failure, &source, Some(&host.name))
            .naming([&host.name])
    }

    /// The data of the hosts whose members are healthy, as far as it was read.
    pub(super) fn serving_data(&self) -> Vec<MemberData> {
        let cluster = &self.survey.cluster;
        let is_healthy = |host: &&SurveyedHost| cluster.healthy().any(|it| host.has(&it.identity));
        let data = self.survey.hosts.iter().filter(is_healthy).filter_map(SurveyedHost::facts);
        data.filter(|data| Some(data.cluster) == cluster.id).collect()
    }
}

/// The objection to discarding writes of a cluster that was given up. It does not offer to restore them,
/// because that would lose the writes of the present cluster.
fn given_up(host: &SurveyedHost) -> Objection {
    let failure = Failure::refused(format!(
        "{} still runs in a cluster that a restore has replaced. It may have writes that the \
         present cluster does not have",
        host.name
    ));
    let discard = ShellCommand::again().arg("--accept-loss");
    let remedy = remedy![
        "choose one:\n  - To see what each side would lose, run ",
        Action::Doctor,
        Advice::from("\n  - To keep the present cluster, and lose those writes, add --accept-loss")
            .describing([discard.purpose("continue without those writes")])
    ];
    Objection::advising(Reason::GivenUpClusterHasWrites, failure, remedy)
        .naming([&host.name])
        .unless(Statement::AcceptLoss)
}

fn denied(host: &SurveyedHost) -> Objection {
    let failure = Failure::refused(format!(
        "cannot compare {} with the cluster. The etcd user lacks permission to read the keys",
        member_source_label(&host.name)
    ))
    .remedy("choose one:\n  - Use an etcd user who can read all keys\n  - To continue without the comparison, add --accept-loss")
    .or_again_with(["--accept-loss"], "continue without the comparison");
    Objection::new(Reason::ComparisonDenied, failure)
        .naming([&host.name])
        .unless(Statement::AcceptLoss)
}
