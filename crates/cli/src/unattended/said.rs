//! The JSON objects that hosts write to the ledger, and their conversion for the protocol.
//!
//! ```text
//! ledger                        the ledger's ID
//! hosts/<host>/<n>              a host's registration, with the hosts that it knows
//! <epoch>/suspects/<host>/<n>   the host reports or withdraws a suspicion of no leader
//! <epoch>/votes/<host>          the host is fenced, and reports its data
//! <epoch>/called/<host>/<n>     an administrator's liveness call to the host
//! <epoch>/answers/<host>/<n>    the host's reply to that call
//! <epoch>/dead/<host>           an administrator declares the host permanently off
//! <epoch>/published/<host>      the host's data was saved to an archive
//! <epoch>/decision              the outcome of the epoch
//! <epoch>/begun/<host>          the restore that the host's member starts from
//! ```

use crate::failure::{Code, Failure};
use crate::member::Staged;
use rekindle_agent::config::UnattendedHost;
use rekindle_etcd::Revision;
use rekindle_etcd::restore::bump_above;
use rekindle_recovery::unattended::{Data, Decision, Epoch, Mark, Plan, Round, Seen, Source};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Id {
    pub id: String,
}

/// A host's registration: its configured host list, and the cluster that its data belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Hello {
    /// The name, peer URLs and public key of each host.
    pub hosts: Vec<(String, Vec<String>, String)>,
    pub cluster: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Suspicion {
    pub stuck: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Vote {
    pub data: Option<Disk>,
    /// Why the host has no usable data.
    pub fault: Option<String>,
}

/// Summary of a fenced member's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Disk {
    pub cluster: u64,
    pub member: u64,
    /// Term of the last WAL entry. `index` is the index of that entry.
    pub term: u64,
    pub index: u64,
    /// Upper bound of the revision, including entries that are only in the WAL.
    pub revision: i64,
    pub memberships: BTreeSet<BTreeSet<String>>,
}

/// A liveness call or its reply. The object's name carries all the information.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Call {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Dead {
    pub reason: String,
}

/// A restore point in an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Point {
    pub place: String,
    pub timeline: String,
    pub revision: i64,
    /// ID of the cluster that the point belongs to.
    pub cluster: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "decision", rename_all = "camelCase")]
pub(super) enum Decided {
    Resume,
    GiveUp,
    Plan(Planned),
    /// An administrator recovered the cluster manually and registered it as the current one.
    Adopted(Adopted),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Adopted {
    pub members: BTreeSet<String>,
    pub succession: Succession,
}

/// The cluster that an epoch's decision made current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Succession {
    pub cluster: u64,
    /// IDs of the earlier clusters. etcd must never start again with their data.
    pub replaces: BTreeSet<u64>,
}

/// A recovery plan, with everything that the hosts need to restore identical data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Planned {
    pub point: Point,
    /// The member whose data the point was saved from, if any.
    pub member: Option<String>,
    pub members: BTreeSet<String>,
    pub initial_cluster: String,
    pub succession: Succession,
    /// Summary of the deciding host's restore. Every host must get the same result.
    pub restored: Staged,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Begun {
    pub mark: u64,
}

/// The ledger objects of one epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct Page {
    suspicions: BTreeMap<String, (u32, Suspicion)>,
    votes: BTreeMap<String, Vote>,
    called: BTreeMap<String, (u32, Call)>,
    answers: BTreeMap<String, (u32, Call)>,
    dead: BTreeMap<String, Dead>,
    pub published: BTreeMap<String, Point>,
    pub decision: Option<Decided>,
    begun: BTreeMap<String, Begun>,
}

/// The parsed contents of the ledger.
#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    pub id: Option<String>,
    hellos: BTreeMap<String, (u32, Hello)>,
    pub epochs: Vec<Page>,
}

/// The origin of a cluster ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Descent {
    /// The cluster was created by this epoch's plan. `None` for a cluster from before all plans.
    Of(Option<Epoch>),
    /// The cluster was created manually after the last plan.
    Unknown,
}

impl Pages {
    /// Parses one ledger object, given the components of its name. Unknown names from later
    /// versions are ignored.
    pub(super) fn add(&mut self, name: &[&str], said: &[u8]) -> Result<(), String> {
        let (first, rest) = name.split_first().ok_or("the object name is empty")?;
        match (*first, rest) {
            ("ledger", []) => self.id = Some(read::<Id>(said)?.id),
            ("hosts", [host, number]) => latest(&mut self.hellos, host, number, said)?,
            (epoch, rest) => {
                let Ok(epoch) = epoch.parse::<u16>() else { return Ok(()) };
                let place = usize::from(epoch);
                self.epochs.resize_with(self.epochs.len().max(place + 1), Page::default);
                if let Some(page) = self.epochs.get_mut(place) {
                    page.add(rest, said)?;
                }
            }
        }
        Ok(())
    }

    /// The sequence number of the host's next registration.
    pub(super) fn next_hello(&self, host: &str) -> u32 {
        self.hellos.get(host).map_or(0, |(number, _)| number + 1)
    }

    pub(super) fn next_suspicion(&self, epoch: Epoch, host: &str) -> u32 {
        let page = self.page(epoch);
        page.and_then(|page| page.suspicions.get(host)).map_or(0, |(number, _)| number + 1)
    }

    pub(super) fn page(&self, epoch: Epoch) -> Option<&Page> {
        self.epochs.get(usize::from(epoch.0))
    }

    pub(super) fn hello(&self, host: &str) -> Option<&Hello> {
        self.hellos.get(host).map(|(_, hello)| hello)
    }

    /// The clusters that plans and adoptions created, newest first.
    pub(super) fn successions(&self) -> impl Iterator<Item = (Epoch, &Succession)> {
        let decisions = (0..).zip(&self.epochs).map(|(epoch, page)| (Epoch(epoch), &page.decision));
        let begun = decisions.filter_map(|(epoch, decision)| match decision {
            Some(Decided::Plan(planned)) => Some((epoch, &planned.succession)),
            Some(Decided::Adopted(adopted)) => Some((epoch, &adopted.succession)),
            _ => None,
        });
        begun.collect::<Vec<_>>().into_iter().rev()
    }

    pub(super) fn planned(&self, epoch: Epoch) -> Option<&Planned> {
        match &self.page(epoch)?.decision {
            Some(Decided::Plan(planned)) => Some(planned),
            _ => None,
        }
    }

    /// The revision bump for restoring `point` in `epoch`. It exceeds the results of earlier plans,
    /// which may have restored the same point.
    pub(super) fn raised_by(&self, epoch: Epoch, point: &Point) -> u64 {
        let earlier = (0..epoch.0).filter_map(|epoch| self.planned(Epoch(epoch)));
        let highest = earlier.map(|planned| planned.restored.revision).max();
        let revision = |number| Revision::new(number).unwrap_or_default();
        bump_above(revision(point.revision), revision(highest.unwrap_or_default()))
    }

    pub(super) fn descent(&self, cluster: u64) -> Descent {
        if let Some((epoch, _)) = self.successions().find(|(_, it)| it.cluster == cluster) {
            return Descent::Of(Some(epoch));
        }
        match self.successions().next() {
            Some((_, newest)) if !newest.replaces.contains(&cluster) => Descent::Unknown,
            _ => Descent::Of(None),
        }
    }

    /// All cluster IDs that appear in the ledger.
    pub(super) fn clusters(&self) -> BTreeSet<u64> {
        let hellos = self.hellos.values().filter_map(|(_, hello)| hello.cluster);
        let votes = self.epochs.iter().flat_map(|page| page.votes.values());
        let votes = votes.filter_map(|vote| Some(vote.data.as_ref()?.cluster));
        let before =
            self.successions().flat_map(|(_, it)| it.replaces.iter().copied().chain([it.cluster]));
        hellos.chain(votes).chain(before).collect()
    }

    /// Converts the ledger into the input of the protocol.
    pub(super) fn seen(
        &self,
        hosts: &[UnattendedHost],
        archived: Option<i64>,
    ) -> Result<Seen<String>, Failure> {
        let roster = hosts.iter().map(|host| host.name.clone()).collect();
        let rounds = self.epochs.iter().map(|page| self.round(page)).collect::<Result<_, _>>()?;
        Ok(Seen { roster, rounds, archived })
    }

    fn round(&self, page: &Page) -> Result<Round<String>, Failure> {
        let mut votes = BTreeMap::new();
        for (host, vote) in &page.votes {
            let data = vote.data.as_ref().map(|disk| self.data(host, disk)).transpose()?;
            votes.insert(host.clone(), data);
        }
        let stuck = page.suspicions.iter().filter(|(_, (_, said))| said.stuck);
        let begun = page.begun.iter().map(|(host, begun)| (host.clone(), Mark(begun.mark)));
        Ok(Round {
            suspects: stuck.map(|(host, _)| host.clone()).collect(),
            votes,
            dead: page.dead.keys().cloned().collect(),
            published: page.published.keys().cloned().collect(),
            decision: page.decision.as_ref().map(Decided::plain),
            begun: begun.collect(),
        })
    }

    fn data(&self, host: &str, disk: &Disk) -> Result<Data<String>, Failure> {
        let Descent::Of(plan) = self.descent(disk.cluster) else {
            return Err(unknown_cluster(host, disk.cluster));
        };
        Ok(Data {
            plan,
            last: (disk.term, disk.index),
            revision: disk.revision,
            contradicts: false,
            memberships: disk.memberships.clone(),
        })
    }
}

pub(super) fn unknown_cluster(host: &str, cluster: u64) -> Failure {
    Failure::refused(format!(
        "the data of {host} belongs to unknown cluster {cluster:x}, which was created manually \
         after the last automatic recovery"
    ))
    .remedy(
        "run `rekindle unattended --adopt` when the cluster is healthy. Until then, recover \
         manually with `rekindle recover`",
    )
}

impl Page {
    /// The data that a host reported in its vote.
    pub(super) fn disk(&self, host: &str) -> Option<&Disk> {
        self.votes.get(host)?.data.as_ref()
    }

    /// The sequence number of the last liveness call to `host`, and whether the host replied to it.
    pub(super) fn call(&self, host: &str) -> Option<(u32, bool)> {
        let (call, _) = self.called.get(host)?;
        Some((*call, self.answers.get(host).is_some_and(|(answer, _)| answer == call)))
    }

    pub(super) fn has_voted(&self, host: &str) -> bool {
        self.votes.contains_key(host)
    }

    fn add(&mut self, name: &[&str], said: &[u8]) -> Result<(), String> {
        match *name {
            ["suspects", host, number] => latest(&mut self.suspicions, host, number, said)?,
            ["called", host, number] => latest(&mut self.called, host, number, said)?,
            ["answers", host, number] => latest(&mut self.answers, host, number, said)?,
            ["votes", host] => _ = self.votes.insert(host.to_owned(), read(said)?),
            ["dead", host] => _ = self.dead.insert(host.to_owned(), read(said)?),
            ["published", host] => _ = self.published.insert(host.to_owned(), read(said)?),
            ["begun", host] => _ = self.begun.insert(host.to_owned(), read(said)?),
            ["decision"] => self.decision = Some(read(said)?),
            _ => {}
        }
        Ok(())
    }
}

impl Decided {
    fn plain(&self) -> Decision<String> {
        match self {
            Self::Resume => Decision::Resume,
            Self::GiveUp => Decision::GiveUp,
            Self::Plan(planned) => {
                let source = planned.member.clone().map_or(Source::Archive, Source::Member);
                Decision::Plan(Plan { source, members: planned.members.clone() })
            }
            Self::Adopted(Adopted { members, .. }) => {
                Decision::Plan(Plan { source: Source::Human, members: members.clone() })
            }
        }
    }
}

fn latest<T: DeserializeOwned>(
    all: &mut BTreeMap<String, (u32, T)>,
    host: &str,
    number: &str,
    said: &[u8],
) -> Result<(), String> {
    let number = number.parse::<u32>().map_err(|error| error.to_string())?;
    if all.get(host).is_none_or(|(last, _)| number > *last) {
        all.insert(host.to_owned(), (number, read(said)?));
    }
    Ok(())
}

fn read<T: DeserializeOwned>(said: &[u8]) -> Result<T, String> {
    serde_json::from_slice(said).map_err(|error| error.to_string())
}

/// The error for an invalid ledger object, which blocks automatic recovery.
pub(super) fn bad(object: &str, why: &str) -> Failure {
    Failure::new(Code::BadData, format!("invalid automatic recovery state: {object}: {why}"))
        .remedy(
            "find out who writes to this location. Automatic recovery is blocked until the invalid \
         object is removed; use `rekindle recover` until then",
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If all disks are lost again before the recovered cluster is backed up, the same point is
    /// restored twice. The second bump must be larger, because clients have seen later revisions.
    #[test]
    fn a_point_that_is_restored_twice_does_not_go_back() {
        let point =
            Point { place: "a".to_owned(), timeline: "t".to_owned(), revision: 42, cluster: 1 };
        let planned = Planned {
            point: point.clone(),
            member: None,
            members: BTreeSet::new(),
            initial_cluster: String::new(),
            succession: Succession { cluster: 2, replaces: BTreeSet::from([1]) },
            restored: Staged {
                revision: 1_000_000_042,
                compact_revision: 1_000_000_042,
                hash: 0,
                kinds: BTreeMap::new(),
            },
        };
        let mut pages = Pages::default();
        let decided = serde_json::to_vec(&Decided::Plan(planned)).unwrap();
        pages.add(&["00001", "decision"], &decided).unwrap();
        // A plan's own result does not count towards its bump.
        assert_eq!(pages.raised_by(Epoch(1), &point), 1_000_000_000);
        assert_eq!(pages.raised_by(Epoch(2), &point), 2_000_000_000);
        let saved_since = Point { revision: 1_000_000_050, ..point };
        assert_eq!(pages.raised_by(Epoch(2), &saved_since), 1_000_000_000);
    }
}
