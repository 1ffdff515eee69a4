//! Bringing a whole cluster back: from what, pure.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A host that is to have a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFacts {
    /// Its member's name.
    pub name: String,
    /// Its data, where there are any that can be read.
    pub data: Option<Data>,
    /// Its etcd runs.
    pub runs: bool,
    /// Where peers reach it.
    pub peer_urls: Vec<String>,
}

/// A voter of the last configuration that anybody knows of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Voter {
    /// Its id.
    pub id: u64,
    /// Its name; empty if it has never started, or if etcd did not record it (3.5.1 to 3.5.19).
    pub name: String,
    /// Where peers reach it.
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

/// Those that none of these hosts has: nobody stops their etcds.
#[must_use]
pub fn left_out<'a>(hosts: &[HostFacts], voters: &'a [Voter]) -> Vec<&'a Voter> {
    voters.iter().filter(|voter| !hosts.iter().any(|host| voter.is_on(host))).collect()
}

/// So many of them, of so many, may be a quorum and write on by themselves, beside whatever is restored.
#[must_use]
pub fn may_write_on(left_out: usize, voters: usize) -> bool {
    left_out > voters / 2
}

/// What is in a stopped member's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    /// The cluster's id.
    pub cluster: u64,
    /// Whose they are.
    pub member: u64,
    /// The voters, including the committed membership changes in its WAL.
    pub voters: Vec<u64>,
    /// Number of membership changes in its WAL that `voters` does not include.
    pub changes: usize,
    /// Term and index of the last entry of its log.
    pub last: (u64, u64),
    /// Index of the last entry that its database has.
    pub applied: u64,
    /// Entries that are in the log, and not in the database: writes that were acknowledged may be among them.
    pub beyond: u64,
    /// Revision of the database.
    pub revision: i64,
    /// Database and log pass their checks.
    pub sound: bool,
    /// Prints of entries that its log has, by their indexes: where two have one of the same index, they are equal, or the two
    /// are of different histories.
    pub prints: BTreeMap<u64, u32>,
    /// Index of the first entry of its log.
    pub first: u64,
}

impl Data {
    /// Both know the same history, one of them perhaps less of it. Ids do not tell: an emptied member that is started anew
    /// has those that it had.
    fn is_of_one_history(&self, other: &Self) -> bool {
        if self.cluster != other.cluster {
            return false;
        }
        let mut shared =
            self.prints.iter().filter_map(|(at, print)| Some((print, other.prints.get(at)?)));
        match shared.next_back() {
            Some((one, other)) => one == other,
            // So it is where neither has written anything yet, or both have joined late; one that began anew has done neither.
            None => {
                let is_new = self.prints.is_empty() && other.prints.is_empty();
                is_new || (self.first > 1 && other.first > 1)
            }
        }
    }

    /// Whether the one with this id votes, as far as these know.
    fn counts(&self, member: u64) -> bool {
        self.voters.is_empty() || self.changes > 0 || self.voters.contains(&member)
    }

    /// The highest revision that it may have with what its log has: an entry makes one at most.
    fn revision_max(&self) -> i64 {
        let beyond = self.last.1.saturating_sub(self.applied);
        self.revision.saturating_add(i64::try_from(beyond).unwrap_or(i64::MAX))
    }
}

/// A backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Its revision.
    pub revision: i64,
    /// Somebody has named this very point.
    pub is_named: bool,
}

/// What a cluster is brought back from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// Nothing is restored: those with good data are started, and are a quorum.
    Start,
    /// The data of this host.
    Host(usize),
    /// The backup.
    Backup,
}

/// Why nothing can be chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hopeless {
    /// Members' data are of more than one cluster, and that which got furthest has no quorum.
    SeveralClusters,
    /// There are neither good data nor a backup.
    NothingLeft,
    /// The backup is newer than the database of this host, and its log, which no etcd has applied yet, may know more than both.
    LogMayKnowMore(usize),
}

/// The best of what is left: that which loses least, where nobody has named a point to go back to.
///
/// An etcd that was started on an emptied directory has good data, and next to nothing in them: what has not got as far as the
/// backup is no quorum of what the backup is of, and what is of another history none of the others'.
///
/// # Errors
/// [`Hopeless`].
pub fn choose(hosts: &[HostFacts], backup: Option<Backup>) -> Result<From, Hopeless> {
    if backup.is_some_and(|backup| backup.is_named) {
        return Ok(From::Backup);
    }
    let fit = fit(hosts);
    let good = || fit.iter().filter_map(|at| Some((*at, sound(hosts.get(*at)?)?)));
    // Whoever knew of most has the last word on how many there were.
    let best = good().max_by_key(|(_, data)| (data.last, data.revision));
    let is_quorum = best.is_some_and(|(_, best)| {
        let voters = (best.voters.len() + best.changes).max(hosts.len());
        good().filter(|(_, data)| best.counts(data.member)).count() > voters / 2
    });
    if is_quorum && !went_back(hosts, backup) {
        return Ok(From::Start);
    }
    // Which of them is meant nobody knows, where none is whole: the others may have begun anew, or gone on.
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

/// Hosts with good data of one history: of several that which has got furthest. Only these may be started with what they have.
#[must_use]
pub fn fit(hosts: &[HostFacts]) -> Vec<usize> {
    // A term says little: whoever is alone counts it up.
    let furthest =
        hosts.iter().filter_map(sound).max_by_key(|data| (data.revision_max(), data.last));
    let is_fit = |host: &HostFacts| {
        sound(host).zip(furthest).is_some_and(|(data, furthest)| data.is_of_one_history(furthest))
    };
    let all = hosts.iter().enumerate();
    all.filter(|(_, host)| is_fit(host)).map(|(at, _)| at).collect()
}

/// No host can have what the backup has: they were started empty, or restored from something older.
#[must_use]
pub fn went_back(hosts: &[HostFacts], backup: Option<Backup>) -> bool {
    let most = hosts.iter().filter_map(sound).map(Data::revision_max).max();
    most.zip(backup).is_some_and(|(most, backup)| most < backup.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of three voters, 0 to 2.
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
        // It has another name now, or other URLs, and is the same.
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
        // Two of what were five.
        let of_five = || Some(Data { voters: (0..5).collect(), ..data() });
        assert_eq!(choose(&hosts([of_five(), of_five(), None]), backup(90)), Ok(From::Backup));
        assert_eq!(choose(&hosts([None, None, None]), backup(1)), Ok(From::Backup));
        // Its database does not know yet who was in the cluster.
        let of_nobody = Some(Data { voters: Vec::new(), ..data() });
        assert_eq!(choose(&hosts([of_nobody, None, None]), None), Ok(From::Host(0)));
        assert_eq!(choose(&hosts([None, None, bad()]), None), Err(Hopeless::NothingLeft));
    }

    /// Empty ones that formed a cluster of the same ids would else be started once more.
    #[test]
    fn what_has_not_got_as_far_as_the_backup_is_not_what_it_is_of() {
        let all = |data: Data| hosts([Some(data.clone()), Some(data.clone()), Some(data)]);
        let empty = || all(Data { revision: 8, last: (2, 69), applied: 69, ..data() });
        assert_eq!(choose(&empty(), backup(423)), Ok(From::Backup));
        assert_eq!(choose(&empty(), backup(8)), Ok(From::Start));
        assert_eq!(choose(&empty(), None), Ok(From::Start));
        // Databases lag behind their logs.
        assert_eq!(choose(&all(data()), backup(90)), Ok(From::Start));
        assert_eq!(choose(&all(data()), backup(91)), Ok(From::Backup));
    }

    /// Two that were emptied and started anew have the same ids as before, and were "a quorum, nothing is lost": it came up
    /// with no key. Alone they had counted up their term, too.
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
        // The other's log has forgotten its beginning.
        let old = Data { first: 70_000, prints: BTreeMap::from([(70_016, 1)]), ..data() };
        let old = || Some(Data { last: (2, 80_000), applied: 80_000, ..old.clone() });
        assert_eq!(fit(&hosts([emptied(), old(), emptied()])), [1]);
        // Who was added late has few entries, and none of the old ones.
        let late = Data { first: 79_990, prints: BTreeMap::from([(79_991, 1)]), ..data() };
        assert_eq!(fit(&hosts([Some(late), old(), emptied()])), [0, 1]);
    }

    /// An entry makes one revision at most, and some make none: which of the two is newer only an etcd finds out.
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
        // Its log may know better.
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

    /// A cluster that was brought back has another id than it had: one that was emptied, and is told what it was told at the
    /// beginning, has that of before.
    #[test]
    fn whoever_is_of_another_cluster_is_no_part_of_this_one() {
        let own = || Some(data());
        let other = |revision| Some(Data { cluster: 2, revision, applied: 100, ..data() });
        let one = hosts([own(), own(), other(1)]);
        assert_eq!((fit(&one), choose(&one, None)), (vec![0, 1], Ok(From::Start)));
        // A quorum of emptied ones is none of what there was.
        let most = hosts([other(1), own(), other(1)]);
        assert_eq!(choose(&most, None), Err(Hopeless::SeveralClusters));
        assert_eq!(choose(&most, backup(60)), Err(Hopeless::SeveralClusters));
        // Or the quorum was brought back to something older, and the other one knows more.
        let older = hosts([own(), own(), other(500)]);
        assert_eq!(choose(&older, None), Err(Hopeless::SeveralClusters));
    }
}
