//! The facts about members' data, and how the members of one history can continue it. Pure.

use super::members::{is_quorum, share_url};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The facts about a host with intact data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostFacts {
    /// The index of the host.
    pub at: usize,
    pub data: MemberData,
    /// Whether the member's data lists it at other addresses than the host has.
    pub has_moved: bool,
}

/// A voting member in the last known cluster configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Voter {
    /// The member ID.
    pub id: u64,
    /// The member's name. Empty if it has never started, or if etcd did not record it (3.5.1 to
    /// 3.5.19).
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
}

impl Voter {
    /// The name, else the first peer URL, else the ID.
    pub fn label(&self) -> String {
        let name = Some(&self.name).filter(|name| !name.is_empty());
        name.or(self.peer_urls.first()).cloned().unwrap_or_else(|| format!("{:x}", self.id))
    }

    /// Whether `word` is this voter's name, one of its peer URLs, or its hexadecimal ID.
    pub(crate) fn matches_name(&self, word: &str) -> bool {
        word == self.label()
            || word == format!("{:x}", self.id)
            || self.peer_urls.iter().any(|url| url == word)
    }

    /// Whether one of `urls` is a peer URL of this voter.
    pub(crate) fn has_any_url(&self, urls: &[String]) -> bool {
        share_url(urls, &self.peer_urls)
    }

    /// Whether a host with these peer URLs, and with the data of the member `data_of`, is this voter's
    /// machine. A name proves nothing, because a standby host may have the same one. Neither does data
    /// that `is_duplicate` of a member that still runs.
    pub(crate) fn is_at(
        &self,
        peer_urls: &[String],
        data_of: Option<u64>,
        is_duplicate: bool,
    ) -> bool {
        self.has_any_url(peer_urls) || (data_of == Some(self.id) && !is_duplicate)
    }
}

/// The facts about a stopped member's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberData {
    /// The cluster ID in the WAL.
    pub cluster: u64,
    /// The member ID in the WAL.
    pub member: u64,
    /// The voters, including the committed membership changes in its WAL.
    pub voters: Vec<u64>,
    /// Number of membership changes in its WAL that `voters` does not include.
    pub pending_conf_changes: usize,
    /// Term and index of the last WAL entry.
    pub last_entry: (u64, u64),
    /// Number of members that do not vote.
    pub learners: usize,
    /// Index of an entry that is known to be committed.
    pub committed_index: u64,
    /// Index of the last entry applied to the database.
    pub applied_index: u64,
    /// Number of WAL entries that the database lacks. They may include acknowledged writes.
    pub unapplied_entries: u64,
    /// Revision of the database.
    pub revision: i64,
    /// Whether the database and the WAL pass their integrity checks.
    pub is_intact: bool,
    /// Fingerprints of WAL entries by index. Two members with different fingerprints at one index
    /// have different histories.
    pub fingerprints: BTreeMap<u64, u32>,
    /// Index of the first WAL entry.
    pub first_index: u64,
    /// Whether the WAL is known to begin with a restore.
    pub is_restored: bool,
}

impl MemberData {
    /// Whether raft can run both members in one cluster. IDs cannot show this, because a member that
    /// restarts empty keeps its IDs. Neither can equal writes, because elections are entries too.
    pub(crate) fn fits_log_of(&self, other: &Self) -> bool {
        if self.cluster != other.cluster {
            return false;
        }
        // Equal ends prove nothing: raft appends to a foreign log if its last term and index fit.
        let mut shared = (self.fingerprints.iter())
            .filter_map(|(at, print)| Some(print == other.fingerprints.get(at)?))
            .peekable();
        if shared.peek().is_some() {
            return shared.all(|is_equal| is_equal);
        }
        // No shared entry is normal if neither has written yet, or if neither WAL starts at index 1.
        // A member that restarted empty fits neither case.
        let is_new = self.fingerprints.is_empty() && other.fingerprints.is_empty();
        is_new || (self.first_index > 1 && other.first_index > 1)
    }

    /// Whether both members have committed different entries at one index.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let differs = |(at, print)| other.fingerprints.get(at).is_some_and(|it| it != print);
        self.cluster == other.cluster && self.fingerprints.iter().any(differs)
    }

    /// Whether this member's cluster began without data. A restore also begins the log at index 1.
    pub(crate) fn has_started_empty(&self) -> bool {
        self.first_index == 1 && !self.is_restored
    }

    /// Whether `member` may be a voter according to this data.
    fn may_be_voter(&self, member: u64) -> bool {
        self.voters.is_empty() || self.pending_conf_changes > 0 || self.voters.contains(&member)
    }

    /// The WAL's last term, and the last index in the WAL or the database. A follower's database
    /// can be ahead of its WAL.
    pub(crate) fn last_known_entry(&self) -> (u64, u64) {
        (self.last_entry.0, self.last_entry.1.max(self.committed_index))
    }

    /// Upper bound of the revision after the WAL is applied. Each entry creates at most one
    /// revision.
    pub(crate) fn revision_max(&self) -> i64 {
        let beyond = self.last_entry.1.saturating_sub(self.applied_index);
        self.revision.saturating_add(i64::try_from(beyond).unwrap_or(i64::MAX))
    }
}

/// How the members of one history can continue it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Continuation {
    /// They form a quorum, and are started.
    Start,
    /// They form a quorum, but would look for each other at outdated addresses. The host at this index has
    /// the newest data.
    AddressesChanged(usize),
    /// All members are restored from the data of the host at this index.
    Restore(usize),
}

/// How `members`, whose logs fit each other, continue in a recovery of `hosts` hosts. `None` if there is
/// no member.
pub(crate) fn continuation(members: &[HostFacts], hosts: usize) -> Option<Continuation> {
    // The most advanced member decides how many voters there were.
    let newest = members.iter().max_by_key(|it| (it.data.last_known_entry(), it.data.revision))?;
    let best = &newest.data;
    let voting_hosts = hosts.saturating_sub(best.learners);
    let voters = (best.voters.len() + best.pending_conf_changes).max(voting_hosts);
    // A quorum lacks a committed entry only if its disks were set back. It could elect a leader
    // that overwrites the entry.
    let (committed, at) = members.iter().map(|it| (it.data.committed_index, it.at)).max()?;
    let behind = || members.iter().map(|it| &it.data).filter(|data| data.last_entry.1 < committed);
    // They act on their own member list, which may be older too.
    let is_own_quorum = |own: &MemberData| {
        let listed = behind().filter(|data| own.voters.contains(&data.member));
        own.pending_conf_changes == 0 && is_quorum(listed.count(), own.voters.len())
    };
    let listed = behind().filter(|data| best.may_be_voter(data.member));
    if is_quorum(listed.count(), voters) || behind().any(is_own_quorum) {
        return Some(Continuation::Restore(at));
    }
    let voting = || members.iter().filter(|it| best.may_be_voter(it.data.member));
    // The only member of a cluster does not use its peer URL.
    let reachable = voting().filter(|it| voters == 1 || !it.has_moved);
    Some(if is_quorum(reachable.count(), voters) {
        Continuation::Start
    } else if is_quorum(voting().count(), voters) {
        Continuation::AddressesChanged(newest.at)
    } else {
        Continuation::Restore(newest.at)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Data of a cluster with the voters 0 to 2.
    fn data() -> MemberData {
        MemberData {
            learners: 0,
            committed_index: 0,
            cluster: 1,
            member: 0,
            voters: vec![0, 1, 2],
            pending_conf_changes: 0,
            last_entry: (2, 100),
            applied_index: 60,
            unapplied_entries: 0,
            revision: 50,
            is_intact: true,
            fingerprints: BTreeMap::from([(5, 1), (64, 2)]),
            first_index: 1,
            is_restored: false,
        }
    }

    /// The continuation of a history that the first of three hosts have.
    fn of(data: &[MemberData]) -> Option<Continuation> {
        let host = |(at, data): (usize, &MemberData)| {
            let data = MemberData { member: at as u64, ..data.clone() };
            HostFacts { at, data, has_moved: false }
        };
        continuation(&Vec::from_iter(data.iter().enumerate().map(host)), 3)
    }

    #[test]
    fn a_host_is_a_voters_machine_by_address_or_by_data() {
        let [own, other] = ["h0", "h1"].map(|host| vec![format!("http://{host}:2380")]);
        let voter = Voter { id: 7, name: "m0".to_owned(), peer_urls: own.clone() };
        assert!(voter.is_at(&own, None, false));
        assert!(voter.is_at(&other, Some(7), false));
        assert!(!voter.is_at(&other, Some(7), true) && !voter.is_at(&other, Some(8), false));
    }

    #[test]
    fn a_quorum_that_lacks_committed_entries_is_not_started() {
        let newest = || MemberData { committed_index: 90, ..data() };
        let ends_at = |index| MemberData { last_entry: (2, index), ..data() };
        assert_eq!(of(&[ends_at(80), newest(), ends_at(80)]), Some(Continuation::Restore(1)));
        assert_eq!(of(&[ends_at(80), newest(), ends_at(90)]), Some(Continuation::Start));
    }

    #[test]
    fn logs_fit_only_if_every_shared_entry_is_equal() {
        let log = |first_index, prints: &[(u64, u32)]| MemberData {
            first_index,
            fingerprints: prints.iter().copied().collect(),
            ..data()
        };
        assert!(log(1, &[(5, 1)]).fits_log_of(&data()));
        assert!(!log(1, &[(5, 9), (64, 2)]).fits_log_of(&data()));
        assert!(!MemberData { cluster: 2, ..data() }.fits_log_of(&data()));
        // An old WAL has lost its first entries. It fits a member that was added late, but no emptied one.
        let old = log(70_000, &[(70_016, 1)]);
        assert!(log(79_990, &[(79_991, 1)]).fits_log_of(&old));
        assert!(!data().fits_log_of(&old));
    }

    #[test]
    fn only_voters_count_towards_a_quorum() {
        let two = |voters: &[u64], pending_conf_changes| {
            of(&vec![MemberData { voters: voters.to_vec(), pending_conf_changes, ..data() }; 2])
        };
        assert_eq!(two(&[0, 1, 2], 0), Some(Continuation::Start));
        assert_eq!(two(&[0, 1, 2, 3, 4], 0), Some(Continuation::Restore(1)));
        assert_eq!(two(&[1, 7, 8], 0), Some(Continuation::Restore(1)));
        // A pending membership change in the WAL may add the voter.
        assert_eq!(two(&[1, 7], 1), Some(Continuation::Start));
        // The database has no member list yet.
        let unlisted = MemberData { voters: Vec::new(), ..data() };
        assert_eq!(of(&[unlisted]), Some(Continuation::Restore(0)));
    }

    #[test]
    fn wal_determines_the_most_advanced_member() {
        let of_five = MemberData { voters: (0..5).collect(), ..data() };
        let ahead = MemberData { last_entry: (3, 90), revision: 45, ..of_five.clone() };
        assert_eq!(of(&[ahead, of_five]), Some(Continuation::Restore(0)));
    }
}
