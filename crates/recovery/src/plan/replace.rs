//! Plans the replacement of one member. Pure.
//!
//! Each step is derived from the member list and the local data directory, so an interrupted
//! replacement resumes by computing the next step again.
//!
//! Invariants: a member is removed only if the other members have a quorum. A member ID that has
//! already started is never started again on an empty directory.

use rekindle_etcd::Version;
use std::collections::BTreeSet;

/// An entry of the cluster's member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedMember {
    /// The member ID.
    pub id: u64,
    /// The member's name. Empty if it was added and has not started.
    pub name: String,
    /// Whether the member has started, judged by its client URLs. The name cannot show this,
    /// because founding members have one from the beginning.
    pub has_started: bool,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether the member is a voter, and not a learner.
    pub is_voter: bool,
}

/// The contents of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataDirState {
    /// No member data.
    Empty,
    /// The data of the member with this ID.
    Member(u64),
    /// Data whose identity cannot be read, or a learner's corrupt data.
    Unreadable,
    /// The directory is fenced.
    Fenced,
}

/// The inputs for planning a replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplaceInputs {
    /// The cluster's member list.
    pub members: Vec<ListedMember>,
    /// IDs of the available members.
    pub serving: BTreeSet<u64>,
    /// Name of the member to replace.
    pub name: String,
    /// Peer URLs of the member to replace.
    pub peer_urls: Vec<String>,
    /// The contents of the data directory of the member to replace.
    pub data_dir: DataDirState,
    /// Whether etcd is running on the host of the member to replace.
    pub is_running: bool,
    /// Whether etcd adds a member only while all voters are available; see [`needs_all_voters`].
    pub needs_all_voters: bool,
}

/// Whether this version of etcd rejects a new member, even a learner, while any voter is down.
/// Later versions need only a quorum (etcd issue 21640).
pub(crate) fn needs_all_voters(version: Version) -> bool {
    version < Version::new(3, 5, 30)
        || (Version::new(3, 6, 0)..Version::new(3, 6, 11)).contains(&version)
}

/// One step of a replacement. The number is a member ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplaceStep {
    /// Stop etcd, move its data aside, and fence the data directory.
    Fence,
    /// Remove the member from the cluster.
    Remove(u64),
    /// Add the member as a learner.
    AddLearner,
    /// Start the learner with an empty data directory.
    Start(u64),
    /// Restart the learner with the data that it has received so far.
    Restart(u64),
    /// Promote the learner when it has caught up.
    Promote(u64),
}

/// The reason why a member is not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The member is healthy.
    Healthy,
    /// The other members have no quorum.
    NoQuorum {
        /// Number of other voting members that are available.
        serving: usize,
        /// Number of voting members that form a quorum.
        quorum: usize,
    },
    /// etcd would not add the new member, because the voter with this ID is down too.
    OtherVoterDown(u64),
    /// The member with this ID is down, and has the same name at another address.
    NameTaken(u64),
}

impl ReplaceInputs {
    /// The listed member that shares a peer URL with the member to replace.
    #[must_use]
    pub(crate) fn listed_member(&self) -> Option<&ListedMember> {
        let is_it =
            |it: &&ListedMember| it.peer_urls.iter().any(|url| self.peer_urls.contains(url));
        self.members.iter().find(is_it)
    }

    /// The next step of the replacement.
    ///
    /// # Errors
    /// Returns a [`Refusal`] if the member is healthy or the other members have no quorum.
    pub(crate) fn next_step(&self) -> Result<ReplaceStep, Refusal> {
        let fenced = self.data_dir == DataDirState::Fenced;
        let aside_or = |step| if fenced { step } else { ReplaceStep::Fence };
        let Some(listed) = self.listed_member() else {
            let mut down = self.members.iter().filter(|it| !self.serving.contains(&it.id));
            if let Some(old) = down.find(|it| it.name == self.name) {
                self.check_membership_changes(Some(old.id))?;
                return Err(Refusal::NameTaken(old.id));
            }
            self.check_membership_changes(None)?;
            return Ok(aside_or(ReplaceStep::AddLearner));
        };
        let id = listed.id;
        if listed.is_voter {
            if self.serving.contains(&id) {
                return Err(Refusal::Healthy);
            }
            self.check_membership_changes(Some(id))?;
            return Ok(aside_or(ReplaceStep::Remove(id)));
        }
        match self.data_dir {
            DataDirState::Member(own) if own == id && self.is_running => {
                Ok(ReplaceStep::Promote(id))
            }
            DataDirState::Member(own) if own == id => Ok(ReplaceStep::Restart(id)),
            // The learner has lost entries that it acknowledged, so its ID cannot be reused.
            _ if listed.has_started => Ok(aside_or(ReplaceStep::Remove(id))),
            _ => Ok(aside_or(ReplaceStep::Start(id))),
        }
    }

    /// Checks that etcd will accept both the removal and the addition of the member.
    fn check_membership_changes(&self, without: Option<u64>) -> Result<(), Refusal> {
        let voters = self.members.iter().filter(|member| member.is_voter);
        let quorum = voters.clone().count() / 2 + 1;
        let others = voters.filter(|member| Some(member.id) != without);
        let (serving, down): (Vec<&ListedMember>, Vec<_>) =
            others.partition(|member| self.serving.contains(&member.id));
        if serving.len() < quorum {
            return Err(Refusal::NoQuorum { serving: serving.len(), quorum });
        }
        match down.first() {
            Some(down) if self.needs_all_voters => Err(Refusal::OtherVoterDown(down.id)),
            _ => Ok(()),
        }
    }

    /// All remaining steps, assuming that each one succeeds.
    ///
    /// # Errors
    /// Returns a [`Refusal`] if the member is healthy or the other members have no quorum.
    pub(crate) fn plan(&self) -> Result<Vec<ReplaceStep>, Refusal> {
        let (mut now, mut steps) = (self.clone(), Vec::new());
        loop {
            match now.next_step() {
                Err(Refusal::Healthy) if !steps.is_empty() => return Ok(steps),
                next => {
                    let step = next?;
                    steps.push(step);
                    now.simulate(step);
                }
            }
        }
    }

    /// Simulates the effect of a step.
    fn simulate(&mut self, step: ReplaceStep) {
        /// Placeholder ID of the new member. No real member has the ID 0.
        const NEW: u64 = 0;
        match step {
            ReplaceStep::Fence => (self.data_dir, self.is_running) = (DataDirState::Fenced, false),
            ReplaceStep::Remove(id) => self.members.retain(|member| member.id != id),
            ReplaceStep::AddLearner => {
                let (name, peer_urls) = (String::new(), self.peer_urls.clone());
                let started = false;
                self.members.push(ListedMember {
                    id: NEW,
                    name,
                    has_started: started,
                    peer_urls,
                    is_voter: false,
                });
            }
            ReplaceStep::Start(id) | ReplaceStep::Restart(id) => {
                (self.data_dir, self.is_running) = (DataDirState::Member(id), true);
            }
            ReplaceStep::Promote(id) => {
                let learner = self.members.iter_mut().find(|member| member.id == id);
                learner.into_iter().for_each(|learner| learner.is_voter = true);
                self.serving.insert(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_ID: u64 = 3;

    fn listed(id: u64) -> ListedMember {
        let (name, peer_urls) = (format!("m{id}"), vec![format!("http://h{id}:2380")]);
        ListedMember { id, name, has_started: true, peer_urls, is_voter: true }
    }

    /// Three members, of which the third is unavailable.
    fn situation(local: DataDirState) -> ReplaceInputs {
        let members = [1, 2, OWN_ID].map(listed).to_vec();
        let (serving, peer_urls) = (BTreeSet::from([1, 2]), listed(OWN_ID).peer_urls);
        ReplaceInputs {
            members,
            serving,
            name: listed(OWN_ID).name,
            peer_urls,
            data_dir: local,
            is_running: false,
            needs_all_voters: false,
        }
    }

    fn learner(started: bool) -> ListedMember {
        ListedMember { id: 9, has_started: started, is_voter: false, ..listed(OWN_ID) }
    }

    #[test]
    fn a_member_is_not_removed_if_etcd_would_not_add_it_again() {
        let mut inputs = situation(DataDirState::Empty);
        inputs.members.extend([listed(4), listed(5)]);
        inputs.serving.insert(4);
        for (version, is_refused) in [
            ("3.4.23", true),
            ("3.5.16", true),
            ("3.5.30", false),
            ("3.6.10", true),
            ("3.6.11", false),
        ] {
            inputs.needs_all_voters = needs_all_voters(Version::parse(version).unwrap());
            let expected = is_refused.then_some(Refusal::OtherVoterDown(5));
            assert_eq!(inputs.plan().err(), expected, "{version}");
        }
    }

    #[test]
    fn a_member_at_a_new_address_joins_only_after_its_old_entry_is_removed() {
        let peer_urls = vec!["http://new:2380".to_owned()];
        let mut inputs = ReplaceInputs { peer_urls, ..situation(DataDirState::Empty) };
        assert_eq!(inputs.plan(), Err(Refusal::NameTaken(OWN_ID)));
        inputs.members.pop();
        assert!(inputs.plan().is_ok());
    }

    #[test]
    fn resumes_from_any_step() {
        use ReplaceStep::{AddLearner, Fence, Promote, Remove, Restart, Start};
        let all = [Fence, Remove(OWN_ID), AddLearner, Start(0), Promote(0)];
        for local in [DataDirState::Empty, DataDirState::Member(OWN_ID), DataDirState::Unreadable] {
            assert_eq!(situation(local).plan(), Ok(all.to_vec()), "{local:?}");
        }
        assert_eq!(situation(DataDirState::Fenced).plan(), Ok(all[1..].to_vec()));
        let mut now = situation(DataDirState::Fenced);
        now.members.pop();
        assert_eq!(now.plan(), Ok(all[2..].to_vec()));
        now.data_dir = DataDirState::Empty;
        assert_eq!(now.plan(), Ok(vec![Fence, AddLearner, Start(0), Promote(0)]));
        now.members.push(learner(false));
        assert_eq!(now.plan(), Ok(vec![Fence, Start(9), Promote(9)]));
        now.data_dir = DataDirState::Fenced;
        assert_eq!(now.plan(), Ok(vec![Start(9), Promote(9)]));
        now.data_dir = DataDirState::Member(9);
        assert_eq!(now.plan(), Ok(vec![Restart(9), Promote(9)]));
        now.is_running = true;
        assert_eq!(now.plan(), Ok(vec![Promote(9)]));
    }

    /// A learner that has started and then lost its data must not return with the same ID.
    #[test]
    fn removes_learner_that_lost_its_data() {
        let mut now = situation(DataDirState::Empty);
        now.members.pop();
        now.members.push(learner(true));
        for local in [DataDirState::Empty, DataDirState::Unreadable, DataDirState::Member(OWN_ID)] {
            now.data_dir = local;
            let steps = now.plan().unwrap();
            assert_eq!(
                steps[..3],
                [ReplaceStep::Fence, ReplaceStep::Remove(9), ReplaceStep::AddLearner],
                "{local:?}"
            );
        }
    }

    #[test]
    fn refuses_healthy_member_or_missing_quorum() {
        let mut now = situation(DataDirState::Member(OWN_ID));
        now.serving.insert(OWN_ID);
        assert_eq!(now.plan(), Err(Refusal::Healthy));
        let mut now = situation(DataDirState::Empty);
        now.serving.remove(&2);
        assert_eq!(now.plan(), Err(Refusal::NoQuorum { serving: 1, quorum: 2 }));
        // In a two-member cluster, a removal needs both members.
        now.members.remove(1);
        assert_eq!(now.plan(), Err(Refusal::NoQuorum { serving: 1, quorum: 2 }));
        // A second member can be added to a healthy single-member cluster.
        now.members.pop();
        assert_eq!(now.plan().unwrap()[..2], [ReplaceStep::Fence, ReplaceStep::AddLearner]);
    }
}
