//! Chooses the source for recovering a whole cluster. Pure.

use super::members::{is_quorum, share_url};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The facts about one host of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostFacts {
    /// The member's data, if any is readable.
    pub data: Option<MemberData>,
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
}

impl MemberData {
    /// Whether both members have the same history, possibly of different lengths. IDs cannot show
    /// this, because a member that restarts empty keeps its IDs.
    pub(crate) fn shares_history(&self, other: &Self) -> bool {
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

    /// Whether this member's cluster began without data. The log of a restored cluster does not begin
    /// at index 1.
    pub(crate) fn has_started_empty(&self) -> bool {
        self.first_index == 1
    }

    /// Whether this member is alone, and `original` may be the cluster that it belonged to.
    fn has_left(&self, original: &Self) -> bool {
        self.voters.len() == 1 && original.voters.len() > 1 && self.revision < original.revision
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

/// The facts about a backup that the choice of a recovery source needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BackupFacts {
    /// Revision of the restore point.
    pub revision: i64,
    /// The ID of its cluster, if the backup has one.
    pub cluster: Option<u64>,
    /// Whether the user selected this exact point.
    pub is_explicit: bool,
}

/// The source of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoverySource {
    /// No restore: the members with intact data form a quorum, and are started.
    Restart,
    /// Restore from the data of the host at this index.
    Host(usize),
    /// Restore from the backup.
    BackupFacts,
}

/// The reason why no source can be chosen automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoSource {
    /// The members' data belongs to several clusters, and the most advanced one has no quorum.
    SeveralClusters,
    /// There is no intact data and no backup.
    NoData,
    /// The backup is newer than the database of the host at this index, but that host's unapplied
    /// WAL may be newer still.
    WalMayBeNewer(usize),
    /// A quorum has intact data, but its members would look for each other at outdated addresses.
    /// The host at this index has the newest data.
    AddressesChanged(usize),
}

/// Chooses the source that loses the least data, unless the user selected a restore point.
///
/// A member that was started on an empty directory has intact but almost empty data. Members
/// therefore do not count as a quorum if they are behind the backup, or if their history differs
/// from the most advanced member's.
///
/// # Errors
/// Returns [`NoSource`] if there is no source, or if the best one is ambiguous.
pub(crate) fn choose_source(
    hosts: &[HostFacts],
    backup: Option<BackupFacts>,
) -> Result<RecoverySource, NoSource> {
    if backup.is_some_and(|backup| backup.is_explicit) {
        return Ok(RecoverySource::BackupFacts);
    }
    let fit = startable_hosts(hosts);
    let good = || fit.iter().filter_map(|at| Some((*at, intact_data(hosts.get(*at)?)?)));
    // The most advanced member decides how many voters there were.
    let best = good().max_by_key(|(_, data)| (data.last_known_entry(), data.revision));
    if let Some((newest, best)) = best.filter(|_| !is_older_than_backup(hosts, backup)) {
        let voting_hosts = hosts.len().saturating_sub(best.learners);
        let voters = (best.voters.len() + best.pending_conf_changes).max(voting_hosts);
        let voting = || good().filter(|(_, data)| best.may_be_voter(data.member));
        // A quorum lacks a committed entry only if its disks were set back. It could elect a leader
        // that overwrites the entry.
        let committed = good().map(|(at, data)| (data.committed_index, at)).max();
        if let Some((committed, at)) = committed {
            let behind =
                || good().map(|(_, data)| data).filter(|data| data.last_entry.1 < committed);
            // They act on their own member list, which may be older too.
            let is_own_quorum = |own: &MemberData| {
                let listed = behind().filter(|data| own.voters.contains(&data.member));
                own.pending_conf_changes == 0 && is_quorum(listed.count(), own.voters.len())
            };
            let listed = behind().filter(|data| best.may_be_voter(data.member));
            if is_quorum(listed.count(), voters) || behind().any(is_own_quorum) {
                return Ok(RecoverySource::Host(at));
            }
        }
        // The only member of a cluster does not use its peer URL.
        let reachable = voting().filter(|(at, _)| voters == 1 || !hosts[*at].has_moved);
        if is_quorum(reachable.count(), voters) {
            return Ok(RecoverySource::Restart);
        }
        if is_quorum(voting().count(), voters) {
            return Err(NoSource::AddressesChanged(newest));
        }
    }
    // Without a quorum, the correct cluster is unknown. The other one may have restarted empty, or
    // may be a successor.
    let is_stray = |data: &MemberData| {
        let is_outdated = |backup: BackupFacts| {
            let is_other = backup.cluster.is_some_and(|cluster| cluster != data.cluster);
            (is_other || data.voters.len() == 1) && data.revision_max() < backup.revision
        };
        data.has_started_empty()
            && (backup.is_some_and(is_outdated) || best.is_some_and(|(_, it)| data.has_left(it)))
    };
    let rivals = hosts.iter().filter_map(intact_data).filter(|data| !is_stray(data));
    let clusters: BTreeSet<_> = rivals.map(|data| data.cluster).collect();
    if clusters.len() > 1 {
        return Err(NoSource::SeveralClusters);
    }
    match (best, backup) {
        (Some((at, data)), Some(backup)) if backup.revision > data.revision => {
            let beyond = i64::try_from(data.unapplied_entries).unwrap_or(i64::MAX);
            match data.revision.saturating_add(beyond) > backup.revision {
                true => Err(NoSource::WalMayBeNewer(at)),
                false => Ok(RecoverySource::BackupFacts),
            }
        }
        (Some((at, _)), _) => Ok(RecoverySource::Host(at)),
        (None, Some(_)) => Ok(RecoverySource::BackupFacts),
        (None, None) => Err(NoSource::NoData),
    }
}

fn intact_data(host: &HostFacts) -> Option<&MemberData> {
    host.data.as_ref().filter(|data| data.is_intact)
}

/// Indexes of the hosts whose data is intact and shares the most advanced history. Only these may
/// start with their existing data.
pub(crate) fn startable_hosts(hosts: &[HostFacts]) -> Vec<usize> {
    // Compare revisions first, because an isolated member keeps raising its term.
    let furthest = hosts
        .iter()
        .filter_map(intact_data)
        .max_by_key(|data| (data.revision_max(), data.last_entry));
    let is_fit = |host: &HostFacts| {
        intact_data(host)
            .zip(furthest)
            .is_some_and(|(data, furthest)| data.shares_history(furthest))
    };
    let all = hosts.iter().enumerate();
    all.filter(|(_, host)| is_fit(host)).map(|(at, _)| at).collect()
}

/// Whether all intact data is older than the backup, which means that the members were started
/// empty or restored from older data.
pub(crate) fn is_older_than_backup(hosts: &[HostFacts], backup: Option<BackupFacts>) -> bool {
    let most = hosts.iter().filter_map(intact_data).map(MemberData::revision_max).max();
    most.zip(backup).is_some_and(|(most, backup)| most < backup.revision)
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
        }
    }

    fn backup(revision: i64) -> Option<BackupFacts> {
        Some(BackupFacts { revision, cluster: None, is_explicit: false })
    }

    fn hosts(data: [Option<MemberData>; 3]) -> Vec<HostFacts> {
        let host = |(number, data): (usize, Option<MemberData>)| {
            let data = data.map(|data| MemberData { member: number as u64, ..data });
            HostFacts { data, has_moved: false }
        };
        data.into_iter().enumerate().map(host).collect()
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
        let newest = || Some(MemberData { committed_index: 90, ..data() });
        let ends_at = |index| Some(MemberData { last_entry: (2, index), ..data() });
        let choose = |data| choose_source(&hosts(data), None);
        assert_eq!(choose([ends_at(80), newest(), ends_at(80)]), Ok(RecoverySource::Host(1)));
        assert_eq!(choose([ends_at(80), newest(), ends_at(90)]), Ok(RecoverySource::Restart));
    }

    #[test]
    fn a_log_that_another_cluster_has_continued_is_another_history() {
        let fingerprints = BTreeMap::from([(5, 9), (64, 2)]);
        let old = MemberData { fingerprints, revision: 55, ..data() };
        let hosts = hosts([Some(data()), Some(data()), Some(old)]);
        assert_eq!(choose_source(&hosts, None), Ok(RecoverySource::Host(2)));
    }

    #[test]
    fn a_member_that_restarted_alone_is_no_rival() {
        let alone =
            MemberData { cluster: 2, voters: vec![0], revision: 6, last_entry: (2, 9), ..data() };
        let restored = MemberData { first_index: 2, ..alone.clone() };
        let choose = |other| choose_source(&hosts([Some(other), Some(data()), None]), None);
        assert_eq!(choose(alone), Ok(RecoverySource::Host(1)));
        assert_eq!(choose(restored), Err(NoSource::SeveralClusters));
    }

    #[test]
    fn members_that_restarted_empty_behind_the_backup_are_no_rivals() {
        let empty = || Some(MemberData { revision: 2, last_entry: (2, 60), ..data() });
        let restored = Some(MemberData { cluster: 2, first_index: 2, ..data() });
        let hosts = hosts([empty(), empty(), restored]);
        let of = |id| backup(40).map(|backup| BackupFacts { cluster: Some(id), ..backup });
        assert_eq!(choose_source(&hosts, of(2)), Ok(RecoverySource::Host(2)));
        // The restore may have been rolled back.
        assert_eq!(choose_source(&hosts, of(1)), Err(NoSource::SeveralClusters));
    }

    #[test]
    fn members_at_new_addresses_are_not_only_started() {
        let mut hosts = hosts([Some(data()), Some(data()), Some(data())]);
        hosts[0].has_moved = true;
        assert_eq!(choose_source(&hosts, None), Ok(RecoverySource::Restart));
        hosts[1].has_moved = true;
        assert!(matches!(choose_source(&hosts, None), Err(NoSource::AddressesChanged(_))));
    }

    #[test]
    fn intact_quorum_is_preferred_to_a_backup() {
        let some = || Some(data());
        let bad = || Some(MemberData { is_intact: false, ..data() });
        assert_eq!(
            choose_source(&hosts([some(), some(), None]), backup(90)),
            Ok(RecoverySource::Restart)
        );
        assert_eq!(
            choose_source(&hosts([some(), bad(), bad()]), backup(90)),
            Ok(RecoverySource::BackupFacts)
        );
        assert_eq!(
            choose_source(&hosts([some(), bad(), None]), backup(40)),
            Ok(RecoverySource::Host(0))
        );
        assert_eq!(choose_source(&hosts([some(), None, None]), None), Ok(RecoverySource::Host(0)));
        // Two of five voters are not a quorum.
        let of_five = || Some(MemberData { voters: (0..5).collect(), ..data() });
        assert_eq!(
            choose_source(&hosts([of_five(), of_five(), None]), backup(90)),
            Ok(RecoverySource::BackupFacts)
        );
        assert_eq!(
            choose_source(&hosts([None, None, None]), backup(1)),
            Ok(RecoverySource::BackupFacts)
        );
        // The database has no member list yet.
        let of_nobody = Some(MemberData { voters: Vec::new(), ..data() });
        assert_eq!(
            choose_source(&hosts([of_nobody, None, None]), None),
            Ok(RecoverySource::Host(0))
        );
        assert_eq!(choose_source(&hosts([None, None, bad()]), None), Err(NoSource::NoData));
    }

    /// Otherwise, emptied members that formed a cluster with the same IDs would just be restarted.
    #[test]
    fn data_older_than_the_backup_is_not_restarted() {
        let all = |data: MemberData| hosts([Some(data.clone()), Some(data.clone()), Some(data)]);
        let empty =
            || all(MemberData { revision: 8, last_entry: (2, 69), applied_index: 69, ..data() });
        assert_eq!(choose_source(&empty(), backup(423)), Ok(RecoverySource::BackupFacts));
        assert_eq!(choose_source(&empty(), backup(8)), Ok(RecoverySource::Restart));
        assert_eq!(choose_source(&empty(), None), Ok(RecoverySource::Restart));
        // A database lags behind its WAL.
        assert_eq!(choose_source(&all(data()), backup(90)), Ok(RecoverySource::Restart));
        assert_eq!(choose_source(&all(data()), backup(91)), Ok(RecoverySource::BackupFacts));
    }

    /// Two members that restarted empty keep their IDs and may have a higher term. Counting them as
    /// a quorum would start a cluster without keys.
    #[test]
    fn emptied_members_form_no_quorum_with_intact_ones() {
        let emptied = || {
            let prints = BTreeMap::from([(5, 7), (9, 8)]);
            Some(MemberData {
                last_entry: (9, 12),
                applied_index: 12,
                revision: 1,
                fingerprints: prints,
                ..data()
            })
        };
        let mixed = || hosts([emptied(), Some(data()), emptied()]);
        assert_eq!(startable_hosts(&mixed()), [1]);
        assert_eq!(choose_source(&mixed(), None), Ok(RecoverySource::Host(1)));
        assert_eq!(choose_source(&mixed(), backup(40)), Ok(RecoverySource::Host(1)));
        assert_eq!(choose_source(&mixed(), backup(60)), Ok(RecoverySource::BackupFacts));
        let one = hosts([emptied(), Some(data()), Some(data())]);
        assert_eq!(
            (startable_hosts(&one), choose_source(&one, None)),
            (vec![1, 2], Ok(RecoverySource::Restart))
        );
        // The intact member's WAL no longer has its first entries.
        let old = MemberData {
            first_index: 70_000,
            fingerprints: BTreeMap::from([(70_016, 1)]),
            ..data()
        };
        let old =
            || Some(MemberData { last_entry: (2, 80_000), applied_index: 80_000, ..old.clone() });
        assert_eq!(startable_hosts(&hosts([emptied(), old(), emptied()])), [1]);
        // A member that was added late has only recent entries.
        let late = MemberData {
            first_index: 79_990,
            fingerprints: BTreeMap::from([(79_991, 1)]),
            ..data()
        };
        assert_eq!(startable_hosts(&hosts([Some(late), old(), emptied()])), [0, 1]);
    }

    /// An entry creates at most one revision, and some create none. Only applying the WAL shows
    /// which source is newer.
    #[test]
    fn wal_that_may_be_newer_than_the_backup_is_not_ignored() {
        let one =
            |beyond| hosts([Some(MemberData { unapplied_entries: beyond, ..data() }), None, None]);
        assert_eq!(choose_source(&one(10), backup(60)), Ok(RecoverySource::BackupFacts));
        assert_eq!(choose_source(&one(11), backup(60)), Err(NoSource::WalMayBeNewer(0)));
        assert_eq!(choose_source(&one(11), backup(50)), Ok(RecoverySource::Host(0)));
    }

    #[test]
    fn only_voters_count_towards_a_quorum() {
        let of_others = || Some(MemberData { voters: vec![1, 7, 8], ..data() });
        let found = choose_source(&hosts([of_others(), of_others(), None]), None);
        assert_eq!(found, Ok(RecoverySource::Host(1)));
        // A pending membership change in the WAL may add the voter.
        let changing =
            || Some(MemberData { voters: vec![1, 7], pending_conf_changes: 1, ..data() });
        assert_eq!(
            choose_source(&hosts([changing(), changing(), None]), None),
            Ok(RecoverySource::Restart)
        );
    }

    #[test]
    fn explicit_restore_point_takes_precedence() {
        let named = Some(BackupFacts { revision: 3, cluster: None, is_explicit: true });
        let all = hosts([Some(data()), Some(data()), Some(data())]);
        assert_eq!(choose_source(&all, named), Ok(RecoverySource::BackupFacts));
    }

    #[test]
    fn wal_determines_the_most_advanced_member() {
        let of_five = MemberData { voters: (0..5).collect(), ..data() };
        let ahead = MemberData { last_entry: (3, 90), revision: 45, ..of_five.clone() };
        let found = choose_source(&hosts([Some(of_five.clone()), Some(ahead), None]), backup(45));
        assert_eq!(found, Ok(RecoverySource::Host(1)));
        let other = MemberData { cluster: 2, ..of_five.clone() };
        let found = choose_source(&hosts([Some(of_five), Some(other), None]), None);
        assert_eq!(found, Err(NoSource::SeveralClusters));
    }

    /// A recovered cluster has a new ID. A member that restarts empty with its original flags gets
    /// the old ID again.
    #[test]
    fn data_of_another_cluster_is_excluded() {
        let own = || Some(data());
        let other =
            |revision| Some(MemberData { cluster: 2, revision, applied_index: 100, ..data() });
        let one = hosts([own(), own(), other(1)]);
        assert_eq!(
            (startable_hosts(&one), choose_source(&one, None)),
            (vec![0, 1], Ok(RecoverySource::Restart))
        );
        // A quorum of emptied members does not represent the original cluster.
        let most = hosts([other(1), own(), other(1)]);
        assert_eq!(choose_source(&most, None), Err(NoSource::SeveralClusters));
        assert_eq!(choose_source(&most, backup(60)), Err(NoSource::SeveralClusters));
        // The quorum may have been restored to an older point, while the other member has newer
        // data.
        let older = hosts([own(), own(), other(500)]);
        assert_eq!(choose_source(&older, None), Err(NoSource::SeveralClusters));
    }
}
