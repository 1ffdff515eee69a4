//! Chooses the source for recovering a whole cluster. Pure.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The facts about one host of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFacts {
    /// Name of the host's member.
    pub name: String,
    /// The member's data, if any is readable.
    pub data: Option<Data>,
    /// Whether etcd is running on the host.
    pub runs: bool,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
}

/// A voting member in the last known cluster configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    #[must_use]
    pub fn label(&self) -> String {
        let name = Some(&self.name).filter(|name| !name.is_empty());
        name.or(self.peer_urls.first()).cloned().unwrap_or_else(|| format!("{:x}", self.id))
    }

    /// Whether `word` is this voter's name, one of its peer URLs, or its hexadecimal ID.
    #[must_use]
    pub fn is_called(&self, word: &str) -> bool {
        word == self.label()
            || word == format!("{:x}", self.id)
            || self.peer_urls.iter().any(|url| url == word)
    }

    fn is_on(&self, host: &HostFacts) -> bool {
        let urls = &self.peer_urls;
        host.name == self.name || host.peer_urls.iter().any(|url| urls.contains(url))
    }
}

/// The voters that are on none of `hosts`, and that a recovery therefore cannot stop.
#[must_use]
pub fn left_out<'a>(hosts: &[HostFacts], voters: &'a [Voter]) -> Vec<&'a Voter> {
    voters.iter().filter(|voter| !hosts.iter().any(|host| voter.is_on(host))).collect()
}

/// Whether `left_out` of `voters` members form a quorum, and so could keep accepting writes next to
/// a restored cluster.
#[must_use]
pub fn may_write_on(left_out: usize, voters: usize) -> bool {
    left_out > voters / 2
}

/// The facts about a stopped member's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    /// The cluster ID in the WAL.
    pub cluster: u64,
    /// The member ID in the WAL.
    pub member: u64,
    /// The voters, including the committed membership changes in its WAL.
    pub voters: Vec<u64>,
    /// Number of membership changes in its WAL that `voters` does not include.
    pub changes: usize,
    /// Term and index of the last WAL entry.
    pub last: (u64, u64),
    /// Index of the last entry applied to the database.
    pub applied: u64,
    /// Number of WAL entries that the database lacks. They may include acknowledged writes.
    pub beyond: u64,
    /// Revision of the database.
    pub revision: i64,
    /// Whether the database and the WAL pass their integrity checks.
    pub sound: bool,
    /// Fingerprints of WAL entries by index. Two members with different fingerprints at one index
    /// have different histories.
    pub prints: BTreeMap<u64, u32>,
    /// Index of the first WAL entry.
    pub first: u64,
}

impl Data {
    /// Whether both members have the same history, possibly of different lengths. IDs cannot show
    /// this, because a member that restarts empty keeps its IDs.
    fn is_of_one_history(&self, other: &Self) -> bool {
        if self.cluster != other.cluster {
            return false;
        }
        let mut shared =
            self.prints.iter().filter_map(|(at, print)| Some((print, other.prints.get(at)?)));
        match shared.next_back() {
            Some((one, other)) => one == other,
            // No shared entry is normal if neither has written yet, or if neither WAL starts at
            // index 1. A member that restarted empty fits neither case.
            None => {
                let is_new = self.prints.is_empty() && other.prints.is_empty();
                is_new || (self.first > 1 && other.first > 1)
            }
        }
    }

    /// Whether `member` may be a voter according to this data.
    fn counts(&self, member: u64) -> bool {
        self.voters.is_empty() || self.changes > 0 || self.voters.contains(&member)
    }

    /// Upper bound of the revision after the WAL is applied. Each entry creates at most one
    /// revision.
    fn revision_max(&self) -> i64 {
        let beyond = self.last.1.saturating_sub(self.applied);
        self.revision.saturating_add(i64::try_from(beyond).unwrap_or(i64::MAX))
    }
}

/// The facts about a backup that the choice needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Revision of the restore point.
    pub revision: i64,
    /// Whether the user selected this exact point.
    pub is_named: bool,
}

/// The source of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// No restore: the members with intact data form a quorum, and are started.
    Start,
    /// Restore from the data of the host at this index.
    Host(usize),
    /// Restore from the backup.
    Backup,
}

/// The reason why no source can be chosen automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hopeless {
    /// The members' data belongs to several clusters, and the most advanced one has no quorum.
    SeveralClusters,
    /// There is no intact data and no backup.
    NothingLeft,
    /// The backup is newer than the database of the host at this index, but that host's unapplied
    /// WAL may be newer still.
    LogMayKnowMore(usize),
}

/// Chooses the source that loses the least data, unless the user selected a restore point.
///
/// A member that was started on an empty directory has intact but almost empty data. Members
/// therefore do not count as a quorum if they are behind the backup, or if their history differs
/// from the most advanced member's.
///
/// # Errors
/// Returns [`Hopeless`] if there is no source, or if the best one is ambiguous.
pub fn choose(hosts: &[HostFacts], backup: Option<Backup>) -> Result<From, Hopeless> {
    if backup.is_some_and(|backup| backup.is_named) {
        return Ok(From::Backup);
    }
    let fit = fit(hosts);
    let good = || fit.iter().filter_map(|at| Some((*at, sound(hosts.get(*at)?)?)));
    // The most advanced member decides how many voters there were.
    let best = good().max_by_key(|(_, data)| (data.last, data.revision));
    let is_quorum = best.is_some_and(|(_, best)| {
        let voters = (best.voters.len() + best.changes).max(hosts.len());
        good().filter(|(_, data)| best.counts(data.member)).count() > voters / 2
    });
    if is_quorum && !went_back(hosts, backup) {
        return Ok(From::Start);
    }
    // Without a quorum, the correct cluster is unknown. The other one may have restarted empty, or
    // may be a successor.
    let clusters: BTreeSet<_> = hosts.iter().filter_map(sound).map(|data| data.cluster).collect();
    if clusters.len() > 1 {
        return Err(Hopeless::SeveralClusters);
    }
    match (best, backup) {
        (Some((at, data)), Some(backup)) if backup.revision > data.revision => {
            let beyond = i64::try_from(data.beyond).unwrap_or(i64::MAX);
            match data.revision.saturating_add(beyond) > backup.revision {
                true => Err(Hopeless::LogMayKnowMore(at)),
                false => Ok(From::Backup),
            }
        }
        (Some((at, _)), _) => Ok(From::Host(at)),
        (None, Some(_)) => Ok(From::Backup),
        (None, None) => Err(Hopeless::NothingLeft),
    }
}

fn sound(host: &HostFacts) -> Option<&Data> {
    host.data.as_ref().filter(|data| data.sound)
}

/// Indexes of the hosts whose data is intact and shares the most advanced history. Only these may
/// start with their existing data.
#[must_use]
pub fn fit(hosts: &[HostFacts]) -> Vec<usize> {
    // Compare revisions first, because an isolated member keeps raising its term.
    let furthest =
        hosts.iter().filter_map(sound).max_by_key(|data| (data.revision_max(), data.last));
    let is_fit = |host: &HostFacts| {
        sound(host).zip(furthest).is_some_and(|(data, furthest)| data.is_of_one_history(furthest))
    };
    let all = hosts.iter().enumerate();
    all.filter(|(_, host)| is_fit(host)).map(|(at, _)| at).collect()
}

/// Whether all intact data is older than the backup, which means that the members were started
/// empty or restored from older data.
#[must_use]
pub fn went_back(hosts: &[HostFacts], backup: Option<Backup>) -> bool {
    let most = hosts.iter().filter_map(sound).map(Data::revision_max).max();
    most.zip(backup).is_some_and(|(most, backup)| most < backup.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Data of a cluster with the voters 0 to 2.
    fn data() -> Data {
        Data {
            cluster: 1,
            member: 0,
            voters: vec![0, 1, 2],
            changes: 0,
            last: (2, 100),
            applied: 60,
            beyond: 0,
            revision: 50,
            sound: true,
            prints: BTreeMap::from([(5, 1), (64, 2)]),
            first: 1,
        }
    }

    fn backup(revision: i64) -> Option<Backup> {
        Some(Backup { revision, is_named: false })
    }

    fn hosts(data: [Option<Data>; 3]) -> Vec<HostFacts> {
        let host = |(number, data): (usize, Option<Data>)| {
            let data = data.map(|data| Data { member: number as u64, ..data });
            HostFacts { data, ..host(number) }
        };
        data.into_iter().enumerate().map(host).collect()
    }

    fn host(number: usize) -> HostFacts {
        let peer_urls = vec![format!("http://h{number}:2380")];
        HostFacts { name: format!("m{number}"), data: None, runs: false, peer_urls }
    }

    fn voter(number: usize) -> Voter {
        let HostFacts { name, peer_urls, .. } = host(number);
        Voter { id: number as u64, name, peer_urls }
    }

    #[test]
    fn whoever_is_on_no_host_is_left_out() {
        let voters: Vec<_> = (0..5).map(voter).collect();
        let left = |hosts: &[HostFacts]| left_out(hosts, &voters).len();
        assert_eq!(left(&[host(0), host(3)]), 3);
        // A host with a new name or new URLs still matches its voter.
        let renamed = HostFacts { name: "other".to_owned(), ..host(1) };
        let moved = HostFacts { peer_urls: vec!["http://h9:2380".to_owned()], ..host(2) };
        assert_eq!(left(&[host(0), renamed, moved]), 2);
        assert_eq!(left(&[]), 5);
        assert!(left_out(&[host(0)], &[]).is_empty());
    }

    #[test]
    fn a_quorum_that_is_left_out_may_write_on() {
        for (left, voters, may) in
            [(2, 3, true), (1, 3, false), (1, 2, false), (2, 4, false), (3, 5, true)]
        {
            assert_eq!(may_write_on(left, voters), may, "{left} of {voters}");
        }
        assert!(may_write_on(1, 1));
        assert!(!may_write_on(0, 0));
    }

    #[test]
    fn a_quorum_of_good_data_beats_every_backup() {
        let some = || Some(data());
        let bad = || Some(Data { sound: false, ..data() });
        assert_eq!(choose(&hosts([some(), some(), None]), backup(90)), Ok(From::Start));
        assert_eq!(choose(&hosts([some(), bad(), bad()]), backup(90)), Ok(From::Backup));
        assert_eq!(choose(&hosts([some(), bad(), None]), backup(40)), Ok(From::Host(0)));
        assert_eq!(choose(&hosts([some(), None, None]), None), Ok(From::Host(0)));
        // Two of five voters are not a quorum.
        let of_five = || Some(Data { voters: (0..5).collect(), ..data() });
        assert_eq!(choose(&hosts([of_five(), of_five(), None]), backup(90)), Ok(From::Backup));
        assert_eq!(choose(&hosts([None, None, None]), backup(1)), Ok(From::Backup));
        // The database has no member list yet.
        let of_nobody = Some(Data { voters: Vec::new(), ..data() });
        assert_eq!(choose(&hosts([of_nobody, None, None]), None), Ok(From::Host(0)));
        assert_eq!(choose(&hosts([None, None, bad()]), None), Err(Hopeless::NothingLeft));
    }

    /// Otherwise, emptied members that formed a cluster with the same IDs would just be restarted.
    #[test]
    fn what_has_not_got_as_far_as_the_backup_is_not_what_it_is_of() {
        let all = |data: Data| hosts([Some(data.clone()), Some(data.clone()), Some(data)]);
        let empty = || all(Data { revision: 8, last: (2, 69), applied: 69, ..data() });
        assert_eq!(choose(&empty(), backup(423)), Ok(From::Backup));
        assert_eq!(choose(&empty(), backup(8)), Ok(From::Start));
        assert_eq!(choose(&empty(), None), Ok(From::Start));
        // A database lags behind its WAL.
        assert_eq!(choose(&all(data()), backup(90)), Ok(From::Start));
        assert_eq!(choose(&all(data()), backup(91)), Ok(From::Backup));
    }

    /// Two members that restarted empty keep their IDs and may have a higher term. Counting them as
    /// a quorum would start a cluster without keys.
    #[test]
    fn who_began_anew_is_no_quorum_with_who_did_not() {
        let emptied = || {
            let prints = BTreeMap::from([(5, 7), (9, 8)]);
            Some(Data { last: (9, 12), applied: 12, revision: 1, prints, ..data() })
        };
        let mixed = || hosts([emptied(), Some(data()), emptied()]);
        assert_eq!(fit(&mixed()), [1]);
        assert_eq!(choose(&mixed(), None), Ok(From::Host(1)));
        assert_eq!(choose(&mixed(), backup(40)), Ok(From::Host(1)));
        assert_eq!(choose(&mixed(), backup(60)), Ok(From::Backup));
        let one = hosts([emptied(), Some(data()), Some(data())]);
        assert_eq!((fit(&one), choose(&one, None)), (vec![1, 2], Ok(From::Start)));
        // The intact member's WAL no longer has its first entries.
        let old = Data { first: 70_000, prints: BTreeMap::from([(70_016, 1)]), ..data() };
        let old = || Some(Data { last: (2, 80_000), applied: 80_000, ..old.clone() });
        assert_eq!(fit(&hosts([emptied(), old(), emptied()])), [1]);
        // A member that was added late has only recent entries.
        let late = Data { first: 79_990, prints: BTreeMap::from([(79_991, 1)]), ..data() };
        assert_eq!(fit(&hosts([Some(late), old(), emptied()])), [0, 1]);
    }

    /// An entry creates at most one revision, and some create none. Only applying the WAL shows
    /// which source is newer.
    #[test]
    fn a_log_that_may_know_more_than_the_backup_is_not_passed_over() {
        let one = |beyond| hosts([Some(Data { beyond, ..data() }), None, None]);
        assert_eq!(choose(&one(10), backup(60)), Ok(From::Backup));
        assert_eq!(choose(&one(11), backup(60)), Err(Hopeless::LogMayKnowMore(0)));
        assert_eq!(choose(&one(11), backup(50)), Ok(From::Host(0)));
    }

    #[test]
    fn only_who_votes_is_part_of_a_quorum() {
        let of_others = || Some(Data { voters: vec![1, 7, 8], ..data() });
        let found = choose(&hosts([of_others(), of_others(), None]), None);
        assert_eq!(found, Ok(From::Host(1)));
        // A pending membership change in the WAL may add the voter.
        let changing = || Some(Data { voters: vec![1, 7], changes: 1, ..data() });
        assert_eq!(choose(&hosts([changing(), changing(), None]), None), Ok(From::Start));
    }

    #[test]
    fn a_point_that_somebody_names_is_what_he_gets() {
        let named = Some(Backup { revision: 3, is_named: true });
        let all = hosts([Some(data()), Some(data()), Some(data())]);
        assert_eq!(choose(&all, named), Ok(From::Backup));
    }

    #[test]
    fn the_log_says_which_member_knew_most() {
        let of_five = Data { voters: (0..5).collect(), ..data() };
        let ahead = Data { last: (3, 90), revision: 45, ..of_five.clone() };
        let found = choose(&hosts([Some(of_five.clone()), Some(ahead), None]), backup(45));
        assert_eq!(found, Ok(From::Host(1)));
        let other = Data { cluster: 2, ..of_five.clone() };
        let found = choose(&hosts([Some(of_five), Some(other), None]), None);
        assert_eq!(found, Err(Hopeless::SeveralClusters));
    }

    /// A recovered cluster has a new ID. A member that restarts empty with its original flags gets
    /// the old ID again.
    #[test]
    fn whoever_is_of_another_cluster_is_no_part_of_this_one() {
        let own = || Some(data());
        let other = |revision| Some(Data { cluster: 2, revision, applied: 100, ..data() });
        let one = hosts([own(), own(), other(1)]);
        assert_eq!((fit(&one), choose(&one, None)), (vec![0, 1], Ok(From::Start)));
        // A quorum of emptied members does not represent the original cluster.
        let most = hosts([other(1), own(), other(1)]);
        assert_eq!(choose(&most, None), Err(Hopeless::SeveralClusters));
        assert_eq!(choose(&most, backup(60)), Err(Hopeless::SeveralClusters));
        // The quorum may have been restored to an older point, while the other member has newer
        // data.
        let older = hosts([own(), own(), other(500)]);
        assert_eq!(choose(&older, None), Err(Hopeless::SeveralClusters));
    }
}
