//! Finds the history that a running cluster or the members' disks continue.

use super::candidates::{Candidate, Candidates};
use crate::ancestry::RecordSample;
use rekindle_etcd::ClusterId;
use serde::{Deserialize, Serialize};

/// What one member, or its disk, shows about its history. Hosts exchange it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberEvidence {
    /// The cluster ID.
    pub cluster: u64,
    /// The member ID.
    pub member: u64,
    /// The revision of the member's data, or 0 if that is unknown.
    pub revision: i64,
    /// The raft term of the member's last entry, or 0 if that is unknown.
    pub term: u64,
    /// The number of voting members according to the member's data.
    pub voters: usize,
    /// The oldest key versions. Empty if the data was not read.
    pub sample: RecordSample,
}

impl MemberEvidence {
    /// The evidence of a member that has only reported its status.
    pub fn of_status(cluster: u64, revision: i64) -> Self {
        Self { cluster, revision, ..Self::default() }
    }

    pub(super) fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster)
    }
}

impl Candidates<'_> {
    /// The history that a member's data belongs to: of those with its cluster ID and no other key
    /// versions, the one that ends nearest to its revision.
    pub(super) fn history_of(&self, member: &MemberEvidence) -> Option<&Candidate> {
        let own = self.of_cluster(member.cluster()).filter(|_| member.revision > 0);
        let mut own: Vec<_> =
            own.filter(|history| self.has_records_of(history, member) != Some(false)).collect();
        own.reverse();
        own.into_iter().min_by_key(|it| it.span.last_revision.get().abs_diff(member.revision))
    }

    /// Whether `members`, which belong to a history that has a successor, prove that it ran again
    /// or never stopped. The disk of a host that took no part in the recovery proves neither, and
    /// an etcd that started empty may have the same IDs.
    pub(super) fn has_outlived(
        &self,
        history: &Candidate,
        last_term: u64,
        members: &[&MemberEvidence],
    ) -> bool {
        let mut proven = members.to_vec();
        proven.retain(|member| self.has_records_of(history, member) == Some(true));
        proven.iter().any(|member| {
            // Only a quorum can elect a leader, whose entries then have a higher term.
            let has_new_leader = last_term > 0 && member.term > last_term;
            member.revision >= history.span.last_revision.get()
                && (has_new_leader || proven.len() > member.voters / 2)
        })
    }

    fn has_records_of(&self, history: &Candidate, member: &MemberEvidence) -> Option<bool> {
        if member.sample.is_empty() {
            return None;
        }
        member.sample.agrees_with(&self.sample(history)?)
    }
}
