//! Plans the replacement of one member. Pure.
//!
//! Each step is derived from the member list and the local data directory, so an interrupted
//! replacement resumes by computing the next step again.
//!
//! Invariants: a member is removed only if the other members have a quorum. A member ID that has
//! already started is never started again on an empty directory.

use std::collections::BTreeSet;

/// An entry of the cluster's member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The member ID.
    pub id: u64,
    /// The member's name. Empty if it was added and has not started.
    pub name: String,
    /// Whether the member has started, judged by its client URLs. The name cannot show this,
    /// because founding members have one from the beginning.
    pub started: bool,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether the member is a voter, and not a learner.
    pub votes: bool,
}

/// The contents of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Local {
    /// No member data.
    Nothing,
    /// The data of the member with this ID.
    Member(u64),
    /// Data whose identity cannot be read.
    Unreadable,
    /// The directory is fenced.
    Fenced,
}

/// The inputs for planning a replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Situation {
    /// The cluster's member list.
    pub members: Vec<Listed>,
    /// IDs of the available members.
    pub serving: BTreeSet<u64>,
    /// Peer URLs of the member to replace.
    pub peer_urls: Vec<String>,
    /// The contents of that member's data directory.
    pub local: Local,
    /// Whether etcd is running on that member's host.
    pub runs: bool,
}

/// One step of a replacement. The number is a member ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Stop etcd, move its data aside, and fence the data directory.
    SetAside,
    /// Remove the member from the cluster.
    Remove(u64),
    /// Add the member as a learner.
    Add,
    /// Start the learner with an empty data directory.
    Start(u64),
    /// Restart the learner with the data that it has received so far.
    StartAgain(u64),
    /// Promote the learner when it has caught up.
    Promote(u64),
}

/// The reason why a member is not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member is healthy.
    Serves,
    /// The other members have no quorum.
    NoQuorum {
        /// Number of other voting members that are available.
        serving: usize,
        /// Number of voting members that form a quorum.
        quorum: usize,
    },
}

impl Situation {
    /// The listed member that shares a peer URL with the member to replace.
    #[must_use]
    pub fn listed(&self) -> Option<&Listed> {
        let is_it = |it: &&Listed| it.peer_urls.iter().any(|url| self.peer_urls.contains(url));
        self.members.iter().find(is_it)
    }

    /// The next step of the replacement.
    ///
    /// # Errors
    /// Returns a [`Refusal`] if the member is healthy or the other members have no quorum.
    pub fn next(&self) -> Result<Step, Refusal> {
        let fenced = self.local == Local::Fenced;
        let aside_or = |step| if fenced { step } else { Step::SetAside };
        let Some(listed) = self.listed() else {
            self.check_quorum(None)?;
            return Ok(aside_or(Step::Add));
        };
        let id = listed.id;
        if listed.votes {
            if self.serving.contains(&id) {
                return Err(Refusal::Serves);
            }
            self.check_quorum(Some(id))?;
            return Ok(aside_or(Step::Remove(id)));
        }
        match self.local {
            Local::Member(own) if own == id && self.runs => Ok(Step::Promote(id)),
            Local::Member(own) if own == id => Ok(Step::StartAgain(id)),
            // The learner has lost entries that it acknowledged, so its ID cannot be reused.
            _ if listed.started => Ok(aside_or(Step::Remove(id))),
            _ => Ok(aside_or(Step::Start(id))),
        }
    }

    /// Checks for a quorum of the current voters, which both removing and adding a member need.
    fn check_quorum(&self, without: Option<u64>) -> Result<(), Refusal> {
        let voters = self.members.iter().filter(|member| member.votes);
        let quorum = voters.clone().count() / 2 + 1;
        let others = voters.filter(|member| Some(member.id) != without);
        let serving = others.filter(|member| self.serving.contains(&member.id)).count();
        match serving >= quorum {
            true => Ok(()),
            false => Err(Refusal::NoQuorum { serving, quorum }),
        }
    }

    /// All remaining steps, assuming that each one succeeds.
    ///
    /// # Errors
    /// Returns a [`Refusal`] if the member is healthy or the other members have no quorum.
    pub fn plan(&self) -> Result<Vec<Step>, Refusal> {
        let (mut now, mut steps) = (self.clone(), Vec::new());
        loop {
            match now.next() {
                Err(Refusal::Serves) if !steps.is_empty() => return Ok(steps),
                next => {
                    let step = next?;
                    steps.push(step);
                    now.take(step);
                }
            }
        }
    }

    /// Simulates the effect of a step.
    fn take(&mut self, step: Step) {
        /// Placeholder ID of the new member. No real member has the ID 0.
        const NEW: u64 = 0;
        match step {
            Step::SetAside => (self.local, self.runs) = (Local::Fenced, false),
            Step::Remove(id) => self.members.retain(|member| member.id != id),
            Step::Add => {
                let (name, peer_urls) = (String::new(), self.peer_urls.clone());
                let started = false;
                self.members.push(Listed { id: NEW, name, started, peer_urls, votes: false });
            }
            Step::Start(id) | Step::StartAgain(id) => {
                (self.local, self.runs) = (Local::Member(id), true);
            }
            Step::Promote(id) => {
                let learner = self.members.iter_mut().find(|member| member.id == id);
                learner.into_iter().for_each(|learner| learner.votes = true);
                self.serving.insert(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u64 = 3;

    fn listed(id: u64) -> Listed {
        let (name, peer_urls) = (format!("m{id}"), vec![format!("http://h{id}:2380")]);
        Listed { id, name, started: true, peer_urls, votes: true }
    }

    /// Three members, of which the third is unavailable.
    fn situation(local: Local) -> Situation {
        let members = [1, 2, OWN].map(listed).to_vec();
        let (serving, peer_urls) = (BTreeSet::from([1, 2]), listed(OWN).peer_urls);
        Situation { members, serving, peer_urls, local, runs: false }
    }

    fn learner(started: bool) -> Listed {
        Listed { id: 9, started, votes: false, ..listed(OWN) }
    }

    #[test]
    fn it_goes_on_from_wherever_it_was_interrupted() {
        use Step::{Add, Promote, Remove, SetAside, Start, StartAgain};
        let all = [SetAside, Remove(OWN), Add, Start(0), Promote(0)];
        for local in [Local::Nothing, Local::Member(OWN), Local::Unreadable] {
            assert_eq!(situation(local).plan(), Ok(all.to_vec()), "{local:?}");
        }
        assert_eq!(situation(Local::Fenced).plan(), Ok(all[1..].to_vec()));
        let mut now = situation(Local::Fenced);
        now.members.pop();
        assert_eq!(now.plan(), Ok(all[2..].to_vec()));
        now.local = Local::Nothing;
        assert_eq!(now.plan(), Ok(vec![SetAside, Add, Start(0), Promote(0)]));
        now.members.push(learner(false));
        assert_eq!(now.plan(), Ok(vec![SetAside, Start(9), Promote(9)]));
        now.local = Local::Fenced;
        assert_eq!(now.plan(), Ok(vec![Start(9), Promote(9)]));
        now.local = Local::Member(9);
        assert_eq!(now.plan(), Ok(vec![StartAgain(9), Promote(9)]));
        now.runs = true;
        assert_eq!(now.plan(), Ok(vec![Promote(9)]));
    }

    /// A learner that has started and then lost its data must not return with the same ID.
    #[test]
    fn a_learner_that_has_forgotten_is_taken_out() {
        let mut now = situation(Local::Nothing);
        now.members.pop();
        now.members.push(learner(true));
        for local in [Local::Nothing, Local::Unreadable, Local::Member(OWN)] {
            now.local = local;
            let steps = now.plan().unwrap();
            assert_eq!(steps[..3], [Step::SetAside, Step::Remove(9), Step::Add], "{local:?}");
        }
    }

    #[test]
    fn who_serves_is_not_replaced_and_neither_is_one_without_a_quorum_of_others() {
        let mut now = situation(Local::Member(OWN));
        now.serving.insert(OWN);
        assert_eq!(now.plan(), Err(Refusal::Serves));
        let mut now = situation(Local::Nothing);
        now.serving.remove(&2);
        assert_eq!(now.plan(), Err(Refusal::NoQuorum { serving: 1, quorum: 2 }));
        // In a two-member cluster, a removal needs both members.
        now.members.remove(1);
        assert_eq!(now.plan(), Err(Refusal::NoQuorum { serving: 1, quorum: 2 }));
        // A second member can be added to a healthy single-member cluster.
        now.members.pop();
        assert_eq!(now.plan().unwrap()[..2], [Step::SetAside, Step::Add]);
    }
}
