//! Derives a recovery decision from the hosts' votes.

use super::{Data, Plan, Round, Seen, Source};
use std::collections::BTreeSet;

/// The outcome of an epoch's votes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Choice<N: Ord> {
    /// A quorum of members has intact data, so restarting them loses nothing.
    Resume,
    /// The cluster must be restored with this plan.
    Plan(Plan<N>),
    /// These hosts must still vote or be declared dead.
    Missing(BTreeSet<N>),
    /// No plan is possible: there is no source, or the data has unknown members or conflicts with
    /// the archive.
    Nothing,
}

/// Chooses the outcome that loses the least data.
///
/// A plan needs the votes of all hosts, not just a quorum. A lost disk may have held the only
/// record of a membership change, so the cluster may be running elsewhere without these hosts.
#[must_use]
pub fn choose<N: Ord + Clone>(seen: &Seen<N>, round: &Round<N>) -> Choice<N> {
    let newest = seen.plan().map(|(epoch, ..)| epoch);
    // Data from before the last plan belongs to a replaced cluster, and is ignored.
    let of_it = |data: &&Data<N>| data.plan == newest;
    let votes = round.votes.iter();
    let readable: Vec<(&N, &Data<N>)> =
        votes.filter_map(|(name, vote)| Some((name, vote.as_ref().filter(of_it)?))).collect();
    let memberships: BTreeSet<_> =
        readable.iter().flat_map(|(_, data)| &data.memberships).collect();
    let has_quorum = |members: &&BTreeSet<N>| {
        let there = readable.iter().filter(|(name, _)| members.contains(name)).count();
        2 * there > members.len()
    };
    if !memberships.is_empty() && memberships.iter().all(has_quorum) {
        return Choice::Resume;
    }
    let has_voted = |name: &N| round.votes.contains_key(name) || round.dead.contains(name);
    let bound = seen.bound();
    let missing: BTreeSet<_> = bound.iter().filter(|name| !has_voted(name)).cloned().collect();
    if !missing.is_empty() {
        return Choice::Missing(missing);
    }
    let are_known = memberships.iter().all(|members| members.is_subset(&bound));
    if !are_known || readable.iter().any(|(_, data)| data.contradicts) {
        return Choice::Nothing;
    }
    let best = readable.iter().max_by_key(|(_, data)| (data.last, data.revision));
    let source = match (best, seen.archived) {
        (Some((name, data)), archived) if archived.is_none_or(|it| data.revision > it) => {
            Source::Member((*name).clone())
        }
        (_, Some(_)) => Source::Archive,
        _ => return Choice::Nothing,
    };
    let members = round.votes.keys().cloned().collect();
    Choice::Plan(Plan { source, members })
}
