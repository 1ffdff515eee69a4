//! Answers whether a host's data has writes that a cluster lacks.
//!
//! Revisions alone cannot tell. A quorum that starts empty gets its old IDs again, and its clients
//! soon take it past the old revision.

use super::{Objection, Planner, Stop};
use crate::engine::goal::Intent;
use crate::engine::survey::{Answer, Question, SurveyedHost};
use crate::etcd_calls::Query;
use crate::member::data_dir::DataDirState;
use crate::plan::recover::MemberData;
use rekindle_archive::points::MemberEvidence;
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::error::FailureKind;

/// How a copy of the data is ahead of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lead {
    /// The copy has a higher revision.
    Revision { own: i64, cluster: i64 },
    /// The copy has committed writes of another history.
    History,
    /// The cluster does not let this user compare the writes.
    Unknown,
}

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

    /// Compares the data of the host at index `at` with the available cluster.
    pub(super) fn lead_over_cluster(&self, at: usize) -> Result<Option<Lead>, Stop> {
        let (host, cluster) = (&self.survey.hosts[at], &self.survey.cluster);
        let Some(own) = committed(host) else { return Ok(None) };
        // A restored cluster may lack the writes of its predecessor on purpose.
        let restored = cluster.id.filter(|id| cluster.is_restored && *id != own.cluster);
        if host.is_activated || restored.is_some_and(|id| !host.may_succeed(id)) {
            return Ok(None);
        }
        // The cluster has seen this member start, or has grown from it, so the member's cluster of its own
        // is the younger one. A replacement that has begun has passed this check.
        let was_member = self.survey.member_of(at).is_some_and(|it| !it.client_urls.is_empty())
            || Some(own.cluster) == cluster.id
            || host.is_being_replaced()
            || (self.goal.intent == Intent::Replace && host.contents == Some(DataDirState::Fenced));
        if host.is_founded_alone && was_member {
            return Ok(None);
        }
        // The revisions of two restored clusters tell nothing about their order.
        if let Some(present) =
            self.cluster_revision_below(own.revision)?.filter(|_| restored.is_none())
        {
            return Ok(Some(Lead::Revision { own: own.revision, cluster: present }));
        }
        if !has_own_history(host, &own, cluster.members.len()) {
            return Ok(None);
        }
        let conflicts =
            |data: MemberData| self.serving_data().iter().any(|it| data.conflicts_with(it));
        let endpoints = self.survey.healthy_endpoints();
        let lacks = Question::Etcd(endpoints, Query::Lacks(host.writes.clone()));
        // A released host does not report its writes.
        let is_unknown = !host.features.relays && Some(own.cluster) != cluster.id;
        if is_unknown || host.facts().is_some_and(conflicts) {
            return Ok(Some(Lead::History));
        }
        if !host.deletions.is_empty()
            && matches!(self.relation_to_cluster(at)?, Relation::Forked { .. })
        {
            return Ok(Some(Lead::History));
        }
        if host.writes.is_empty() {
            return Ok(None);
        }
        match self.answer(lacks)? {
            Ok(answer) => Ok(matches!(answer, Answer::Flag(true)).then_some(Lead::History)),
            Err(failure) if failure.kind == FailureKind::EtcdDenied => Ok(Some(Lead::Unknown)),
            Err(failure) => Err(Objection::passed_on(failure.clone()).into()),
        }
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

    /// Compares the data of the host at index `at` with that of the stopped member `kept`, whose revision
    /// is the highest.
    pub(super) fn lead_over_data(&self, at: usize, kept: &MemberData) -> Option<Lead> {
        let host = &self.survey.hosts[at];
        let (own, data) = (committed(host)?, host.facts()?);
        // Such data would be refused only after the start, when its member is replaced.
        if !data.is_intact && data.cluster == kept.cluster && own.revision > kept.revision_max() {
            return Some(Lead::Revision { own: own.revision, cluster: kept.revision });
        }
        // Only a restored cluster can succeed another one, and only until it is rolled back.
        let mut left_out = self.survey.hosts.iter().filter(|it| it.is_left_out);
        let is_given_up = !host.is_left_out
            && left_out
                .any(|it| it.facts().is_some_and(|it| it.is_intact && it.shares_history(kept)));
        let is_unrelated = data.cluster != kept.cluster
            && (kept.has_started_empty() || is_given_up || host.may_succeed(kept.cluster));
        (has_own_history(host, &own, kept.voters.len())
            && (is_unrelated || data.conflicts_with(kept)))
        .then_some(Lead::History)
    }

    /// The data of the hosts whose members are healthy, as far as it was read.
    pub(super) fn serving_data(&self) -> Vec<MemberData> {
        let cluster = &self.survey.cluster;
        let is_healthy = |host: &&SurveyedHost| cluster.healthy().any(|it| host.has(&it.identity));
        let data = self.survey.hosts.iter().filter(is_healthy).filter_map(SurveyedHost::facts);
        data.filter(|data| Some(data.cluster) == cluster.id).collect()
    }
}

/// The evidence of a host's data, at the revision of its database. Its WAL may hold writes that were
/// never committed.
fn committed(host: &SurveyedHost) -> Option<MemberEvidence> {
    let own = host.evidence()?;
    Some(MemberEvidence {
        revision: host.data.as_ref().map_or(own.revision, |it| it.revision),
        ..own
    })
}

/// Whether the data is intact, and has writes that a cluster of several `members` must not drop
/// silently. A member that has left it to found a cluster of its own has none.
fn has_own_history(host: &SurveyedHost, own: &MemberEvidence, members: usize) -> bool {
    let is_corrupt = host.data.as_ref().is_some_and(|data| !data.sound);
    let is_alone = if host.features.relays { host.is_founded_alone } else { own.voters == 1 };
    own.revision > 1 && !is_corrupt && !(is_alone && members > 1)
}
