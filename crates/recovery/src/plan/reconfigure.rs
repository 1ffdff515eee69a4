//! Decides how etcd must start: as a new cluster, unchanged, as a new member, or restored. Pure.
//!
//! Invariant: etcd never bootstraps from an empty directory if a cluster existed before. With the
//! same flags, it would form a healthy, empty cluster with the same IDs.

use super::members::share_url;
use crate::remedy::{Action, Host, Remedy};
use rekindle_archive::position::Relation;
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
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LocalData {
    /// No member data.
    Empty,
    /// A member's data.
    Member {
        /// The cluster ID in the WAL.
        cluster: u64,
        /// The member ID in the WAL.
        id: u64,
        /// Revision of the database. `None` if it cannot be read.
        revision: Option<i64>,
    },
    /// Data whose identity cannot be read.
    Unreadable,
    /// A fence with this ID.
    Fenced(String),
}

/// The result of querying the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClusterAnswer {
    /// No member is known to be available. A timeout also gives this answer, so no decision relies on
    /// it alone: a restore needs every host's report, and a new cluster an empty archive.
    Unavailable,
    /// The cluster is available.
    Serving {
        /// The cluster ID.
        cluster: u64,
        /// The current revision. `None` if the user may not query it.
        revision: Option<i64>,
        /// How this host's data relates to the cluster's.
        relation: Relation,
        /// The member list.
        members: Vec<ListedMember>,
    },
}

/// The archives' knowledge of an earlier cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveState {
    /// No archive is configured.
    NoArchive,
    /// An archive is unreachable or unreadable, for this reason.
    Unreachable(String),
    /// The archives are empty, so no cluster existed before.
    Empty,
    /// An archive holds the cluster.
    Cluster {
        /// Number of hosts that have reported their data as lost.
        gone: usize,
        /// Total number of hosts in the cluster.
        all: usize,
    },
}

/// The decision on how etcd starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartDecision {
    /// Bootstrap a new, empty cluster.
    Bootstrap,
    /// Start with the existing data.
    Restart,
    /// Join the running cluster as a new member.
    Join,
    /// Restore from the archive, as all other members do.
    Restore,
    /// Do not start yet, for the given reason.
    Wait(String),
    /// Do not start. Holds the reason and the remedy.
    Refuse(String, Remedy),
}

fn replace_remedy() -> Remedy {
    remedy!["run ", Action::Replace, " on this host"]
}

/// The remedy for data that is ahead of the running cluster, and so may be the only copy left.
pub(crate) fn keep_data_remedy() -> Remedy {
    remedy![
        "do not replace or start this member. Run ",
        Action::RecoverNewest,
        ". It restores the cluster from the newest data, and keeps each member's current data in \
         another directory"
    ]
}

/// The remedy for data with another history than the running cluster's. Revisions cannot select the source.
pub(crate) fn compare_data_remedy() -> Remedy {
    remedy![
        "do not replace or start this member. Run ",
        Action::Recover,
        ". It compares the data of all members, and prints the command that keeps these writes"
    ]
}

/// Refuses a member whose data has writes that the running cluster lacks. The cluster was then
/// started empty or from older data, and the member would stay inconsistent with it forever.
fn refuse_other_writes(
    relation: Relation,
    own: Option<i64>,
    serving: Option<i64>,
) -> Option<StartDecision> {
    const CAUSE: &str = "The cluster was started with an empty or old data directory";
    // A higher revision proves other writes, whatever the histories are.
    if let Some((own, serving)) = own.zip(serving).filter(|(own, serving)| own > serving) {
        let why = format!(
            "the member's data is at revision {own}, but the running cluster is only at revision \
             {serving}. {CAUSE}"
        );
        return Some(StartDecision::Refuse(why, keep_data_remedy()));
    }
    matches!(relation, Relation::Forked { .. }).then(|| {
        let why =
            format!("the member's data has writes that are not in the running cluster. {CAUSE}");
        StartDecision::Refuse(why, compare_data_remedy())
    })
}

/// Decides how the member with these peer URLs starts. `allow_fresh` is the user's assurance that
/// no cluster existed, and applies only without an archive.
pub(crate) fn decide_start(
    local: &LocalData,
    answer: &ClusterAnswer,
    archives: &ArchiveState,
    peer_urls: &[String],
    allow_fresh: bool,
) -> StartDecision {
    match (local, answer) {
        (LocalData::Fenced(id), _) => StartDecision::Refuse(
            format!("the unfinished operation {id} has blocked the data directory"),
            remedy!["finish or roll back that operation"],
        ),
        (
            LocalData::Member { cluster, id, revision },
            ClusterAnswer::Serving { cluster: theirs, revision: serving, relation, members },
        ) => refuse_other_writes(*relation, *revision, *serving)
            .filter(|_| cluster == theirs)
            .unwrap_or_else(|| decide_with_data((*cluster, *id), *theirs, members)),
        (LocalData::Member { .. }, ClusterAnswer::Unavailable) => StartDecision::Restart,
        (LocalData::Unreadable, ClusterAnswer::Serving { .. }) => StartDecision::Refuse(
            "the data directory is unreadable, but the other members are available".to_owned(),
            replace_remedy(),
        ),
        (LocalData::Unreadable, ClusterAnswer::Unavailable) => StartDecision::Refuse(
            "the data directory is unreadable, and no healthy member has answered".to_owned(),
            remedy!["run ", Action::Recover, " to recover the cluster"],
        ),
        (LocalData::Empty, ClusterAnswer::Serving { members, .. }) => {
            decide_without_data(members, peer_urls)
        }
        (LocalData::Empty, ClusterAnswer::Unavailable) => {
            decide_without_cluster(archives, allow_fresh)
        }
    }
}

fn decide_with_data(
    (cluster, id): (u64, u64),
    theirs: u64,
    members: &[ListedMember],
) -> StartDecision {
    if cluster != theirs {
        let why = format!(
            "cluster ID mismatch: the member's data belongs to cluster {cluster:x}, but the \
             running cluster is {theirs:x}"
        );
        return StartDecision::Refuse(
            why,
            remedy![
                "find out which cluster is correct, then run ",
                Action::ReplaceOther.on(Host::OfMember),
                " on the hosts of the other cluster"
            ],
        );
    }
    match members.iter().any(|member| member.id == id) {
        true => StartDecision::Restart,
        false => {
            let why = format!("member {id:x} was removed from the cluster");
            StartDecision::Refuse(why, replace_remedy())
        }
    }
}

fn decide_without_data(members: &[ListedMember], peer_urls: &[String]) -> StartDecision {
    match members.iter().find(|member| share_url(&member.peer_urls, peer_urls)) {
        Some(member) if !member.has_started => StartDecision::Join,
        Some(_) => StartDecision::Refuse(
            "the member's data is lost, but the member is still registered in the cluster and has \
             run before"
                .to_owned(),
            replace_remedy(),
        ),
        None => StartDecision::Refuse(
            "the running cluster does not list this member".to_owned(),
            replace_remedy(),
        ),
    }
}

fn decide_without_cluster(archives: &ArchiveState, allow_fresh: bool) -> StartDecision {
    match archives {
        ArchiveState::Empty => StartDecision::Bootstrap,
        ArchiveState::NoArchive if allow_fresh => StartDecision::Bootstrap,
        ArchiveState::NoArchive => StartDecision::Refuse(
            "the data directory is empty, and no archive is configured to check whether a cluster \
             existed before"
                .to_owned(),
            remedy![
                "run ",
                Action::Recover,
                ". If this is a new cluster, add --allow-new-cluster once instead"
            ],
        ),
        ArchiveState::Unreachable(why) => StartDecision::Wait(format!(
            "cannot read an archive that may have the newest data of the cluster: {why}. If that \
             archive is permanently lost, give another archive as the argument of this command"
        )),
        ArchiveState::Cluster { gone, all } if gone >= all && *all > 0 => StartDecision::Restore,
        ArchiveState::Cluster { gone, all } => StartDecision::Wait(format!(
            "this host has lost its data. etcd will not start until the other members are \
             available\nRekindle will restore the backup only if all hosts report data loss \
             ({gone} of {all} hosts so far)"
        )),
    }
}

/// A note that a host writes to the shared storage before its etcd starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostNote {
    /// Name of the host's member.
    pub member: String,
    /// Time of the note by the host's clock, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The reported state.
    pub state: NoteState,
    /// The revision bump that the host offers for a restore, or that it restores with. `None` from a
    /// host with version 0.4 or earlier, and from one that restores as those do.
    pub bump: Option<u64>,
}

/// The restore that a host has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Choice {
    /// Revision of the restore point.
    pub revision: i64,
    /// As in [`HostNote::bump`].
    pub bump: Option<u64>,
}

/// The state of a host's data, as reported in a [`HostNote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoteState {
    /// The host's data is lost.
    DataLost,
    /// The host has data of this cluster. This overrides an earlier `DataLost`, for example after a
    /// disk was mounted late.
    HasData(u64),
    /// The host is restoring the archive's point at this revision.
    Restoring(i64),
    /// The host was restored from the archive, or joined members that were.
    Restored {
        /// Revision of the restore point.
        revision: i64,
        /// ID of the cluster that the restore created.
        cluster: u64,
    },
}

/// Age, in milliseconds, after which a host's note about its data no longer counts.
const NOTE_TTL_MS: i64 = 15 * 60 * 1000;
/// Age, in milliseconds, after which a host's note about its data is written again. A waiting etcd
/// restarts every few seconds, which is too often for a new note.
const NOTE_REFRESH_MS: i64 = NOTE_TTL_MS / 3;

impl HostNote {
    fn is_recent(&self, now: i64) -> bool {
        now.abs_diff(self.at_ms) <= NOTE_TTL_MS.unsigned_abs()
    }

    /// The note's object name, relative to the notes directory. It encodes all but the bump.
    pub(crate) fn name(&self) -> String {
        let Self { member, at_ms: at, state: noted, bump: _ } = self;
        match noted {
            NoteState::DataLost => format!("{member}/{at:020}-gone"),
            NoteState::HasData(cluster) => format!("{member}/{at:020}-here-{cluster:x}"),
            NoteState::Restoring(revision) => format!("{member}/{at:020}-restoring-{revision}"),
            NoteState::Restored { revision, cluster } => {
                format!("{member}/{at:020}-restored-{revision}-{cluster:x}")
            }
        }
    }

    /// The name of the object that announces the bump. It is separate from the note, because older
    /// releases ignore a name that they do not know.
    pub(crate) fn bump_name(&self) -> Option<String> {
        Some(format!("{}{}", self.bump_prefix(), self.bump?))
    }

    fn bump_prefix(&self) -> String {
        format!("{}/{:020}-bump-", self.member, self.at_ms)
    }

    /// Parses the object names in the notes directory, and ignores those that it does not know.
    pub(crate) fn parse_all(names: &[&str]) -> Vec<Self> {
        let with_bump = |note: Self| {
            let prefix = note.bump_prefix();
            let bump = names.iter().find_map(|name| name.strip_prefix(&*prefix)?.parse().ok());
            Self { bump, ..note }
        };
        names.iter().filter_map(|name| Self::parse(name)).map(with_bump).collect()
    }

    fn parse(name: &str) -> Option<Self> {
        let (member, rest) = name.rsplit_once('/')?;
        let (at, noted) = rest.split_once('-')?;
        let cluster = |text| u64::from_str_radix(text, 16).ok();
        let noted = match *noted.split('-').collect::<Vec<_>>() {
            ["gone"] => NoteState::DataLost,
            ["here", of] => NoteState::HasData(cluster(of)?),
            ["restoring", revision] => NoteState::Restoring(revision.parse().ok()?),
            ["restored", revision, of] => {
                NoteState::Restored { revision: revision.parse().ok()?, cluster: cluster(of)? }
            }
            _ => return None,
        };
        Some(Self { member: member.to_owned(), at_ms: at.parse().ok()?, state: noted, bump: None })
    }
}

/// The note that a host with data of `cluster` must write, unless its last note already says so.
/// Otherwise other hosts could count its data as lost, and after a total loss the cluster ID would
/// be unknown.
pub(crate) fn correcting_note(notes: &[HostNote], own: &str, cluster: u64) -> Option<NoteState> {
    let last = last_note(notes, own);
    match last.map(|note| note.state) {
        // The restore succeeded, but was interrupted before it wrote its note.
        Some(NoteState::Restoring(revision)) => Some(NoteState::Restored { revision, cluster }),
        Some(NoteState::HasData(noted) | NoteState::Restored { cluster: noted, .. })
            if noted == cluster =>
        {
            None
        }
        _ => Some(NoteState::HasData(cluster)),
    }
}

/// Whether the member's last note in shared storage reports lost data, offers `bump`, and is recent
/// enough not to need repeating.
pub(crate) fn is_loss_noted(notes: &[HostNote], own: &str, bump: u64, now: i64) -> bool {
    last_note(notes, own).is_some_and(|last| {
        (last.state, last.bump) == (NoteState::DataLost, Some(bump))
            && now.abs_diff(last.at_ms) < NOTE_REFRESH_MS.unsigned_abs()
    })
}

/// The revision bump that the last notes of all hosts announce. `None` unless they are equal.
pub(crate) fn announced_bump(notes: &[HostNote], all: &[String]) -> Option<u64> {
    let mut bumps = all.iter().map(|name| last_note(notes, name)?.bump);
    let first = bumps.next()??;
    bumps.all(|bump| bump == Some(first)).then_some(first)
}

/// The cluster ID that these hosts reported most recently. Each restore creates a new ID, so an
/// archive may hold several.
pub(crate) fn last_cluster(notes: &[HostNote], all: &[String]) -> Option<u64> {
    let of = |note: &HostNote| match note.state {
        NoteState::HasData(cluster) | NoteState::Restored { cluster, .. } => {
            Some((note.at_ms, cluster))
        }
        NoteState::DataLost | NoteState::Restoring(_) => None,
    };
    let notes = notes.iter().filter(|note| all.contains(&note.member));
    notes.filter_map(of).max().map(|(_, cluster)| cluster)
}

/// The restores of `cluster` that hosts other than `own` are running or have just finished. The
/// first is the one to adopt: that of a finished restore, or else the one that was chosen first.
pub(crate) fn chosen_restores(
    notes: &[HostNote],
    own: &str,
    all: &[String],
    cluster: u64,
    now: i64,
) -> Vec<Choice> {
    let choice = |name: &String| {
        let note = last_note(notes, name).filter(|note| name != own && note.is_recent(now))?;
        match note.state {
            // The restore that created `cluster` belongs to an earlier loss.
            NoteState::Restored { revision, cluster: created } if created != cluster => {
                Some((0, note.at_ms, Choice { revision, bump: note.bump }))
            }
            NoteState::Restoring(revision) => {
                Some((1, note.at_ms, Choice { revision, bump: note.bump }))
            }
            _ => None,
        }
    };
    let choices = BTreeSet::from_iter(all.iter().filter_map(choice));
    choices.into_iter().map(|(_, _, choice)| choice).collect()
}

/// The newest note of `member`.
pub(crate) fn last_note<'a>(notes: &'a [HostNote], member: &str) -> Option<&'a HostNote> {
    notes.iter().filter(|note| note.member == member).max_by_key(|note| note.at_ms)
}

/// Counts the hosts, including this one, that report lost data or a restore from `revision`.
/// Returns 0 if this host was already restored from that point, because a second restore would
/// discard writes that it has acknowledged since.
pub(crate) fn count_lost_hosts(
    notes: &[HostNote],
    own: &str,
    all: &[String],
    revision: i64,
    now: i64,
) -> usize {
    let is_restored = |note: &HostNote| matches!(note.state, NoteState::Restored { revision: of, .. } if of == revision);
    if notes.iter().any(|note| note.member == own && is_restored(note)) {
        return 0;
    }
    let is_gone = |name: &&String| {
        let last = last_note(notes, name).filter(|note| note.is_recent(now));
        let is_gone =
            |noted| noted == NoteState::DataLost || noted == NoteState::Restoring(revision);
        last.is_some_and(|note| is_gone(note.state) || is_restored(note))
    };
    all.iter().filter(is_gone).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://h1:2380";

    fn serving_cluster(id: u64, started: bool, url: &str) -> ClusterAnswer {
        let (name, peer_urls) = (format!("m{id}"), vec![url.to_owned()]);
        let listed = ListedMember { id, name, has_started: started, peer_urls, is_voter: true };
        ClusterAnswer::Serving {
            cluster: 7,
            revision: Some(11),
            relation: Relation::Unknown,
            members: vec![listed],
        }
    }

    /// The decision as one letter.
    fn letter(
        local: &LocalData,
        answer: &ClusterAnswer,
        archives: &ArchiveState,
        allow_fresh: bool,
    ) -> char {
        match decide_start(local, answer, archives, &[URL.to_owned()], allow_fresh) {
            StartDecision::Bootstrap => 'F',
            StartDecision::Restart => 'S',
            StartDecision::Join => 'J',
            StartDecision::Restore => 'R',
            StartDecision::Wait(_) => 'w',
            StartDecision::Refuse(..) => '-',
        }
    }

    /// Covers every combination of local data, cluster response and archive state.
    #[test]
    fn never_bootstraps_over_an_earlier_cluster() {
        let locals = [
            LocalData::Empty,
            LocalData::Member { cluster: 7, id: 1, revision: Some(11) },
            LocalData::Member { cluster: 8, id: 1, revision: Some(11) },
            LocalData::Member { cluster: 7, id: 2, revision: Some(11) },
            LocalData::Unreadable,
            LocalData::Fenced("r1".to_owned()),
        ];
        let answers = [
            ClusterAnswer::Unavailable,
            serving_cluster(1, true, URL),
            serving_cluster(1, false, URL),
            serving_cluster(1, true, "http://h2:2380"),
        ];
        let archives = [
            ArchiveState::NoArchive,
            ArchiveState::Unreachable(String::new()),
            ArchiveState::Empty,
            ArchiveState::Cluster { gone: 1, all: 3 },
            ArchiveState::Cluster { gone: 3, all: 3 },
        ];
        let want = [
            // Without local data: no cluster, already started, newly added, not listed.
            ["-wFwR", "-----", "JJJJJ", "-----"],
            ["SSSSS", "SSSSS", "SSSSS", "SSSSS"],
            ["SSSSS", "-----", "-----", "-----"],
            ["SSSSS", "-----", "-----", "-----"],
            ["-----", "-----", "-----", "-----"],
            ["-----", "-----", "-----", "-----"],
        ];
        for (local, want) in locals.iter().zip(want) {
            for (answer, want) in answers.iter().zip(want) {
                let got: String = archives
                    .iter()
                    .map(|archives| letter(local, answer, archives, false))
                    .collect();
                assert_eq!(got, want, "{local:?} {answer:?}");
            }
        }
        // `allow_fresh` matters only if no archive is configured.
        let got: String = archives
            .iter()
            .map(|archives| letter(&LocalData::Empty, &ClusterAnswer::Unavailable, archives, true))
            .collect();
        assert_eq!(got, "FwFwR");
    }

    /// The other members were emptied and bootstrapped again, so the cluster has the same ID but no
    /// history. This member's data may be the only copy, whether or not it is listed.
    #[test]
    fn keeps_data_that_is_ahead_of_the_cluster() {
        for id in [1, 2] {
            let of = |revision| LocalData::Member { cluster: 7, id, revision };
            let start = |local| {
                decide_start(
                    &local,
                    &serving_cluster(1, true, URL),
                    &ArchiveState::NoArchive,
                    &[],
                    false,
                )
            };
            let StartDecision::Refuse(why, remedy) = start(of(Some(41))) else {
                panic!("it starts")
            };
            assert!(
                why.contains("at revision 41, but the running cluster is only at revision 11"),
                "{why}"
            );
            assert_eq!(remedy, keep_data_remedy());
            assert_eq!(start(of(Some(11))), start(of(None)));
        }
    }

    fn note(member: &str, at: i64, noted: NoteState) -> HostNote {
        HostNote { member: member.to_owned(), at_ms: at, state: noted, bump: None }
    }

    #[test]
    fn only_the_latest_note_of_a_host_counts() {
        let all = ["a", "b", "c"].map(str::to_owned);
        let now = 10_000_000;
        let gone = |member, ago: i64| note(member, now - ago, NoteState::DataLost);
        let restored = |member, ago: i64, revision| {
            note(member, now - ago, NoteState::Restored { revision, cluster: 7 })
        };
        let count = |notes: &[HostNote]| count_lost_hosts(notes, "a", &all, 50, now);
        assert_eq!(count(&[]), 0);
        assert_eq!(count(&[gone("a", 0), gone("b", 60_000), gone("x", 0)]), 2);
        assert_eq!(count(&[gone("a", 0), gone("b", 0), gone("c", NOTE_TTL_MS + 1)]), 2);
        // A faster host has already restored the same point.
        assert_eq!(count(&[gone("a", 0), gone("b", 9), gone("c", 9), restored("c", 5, 50)]), 3);
        // A restore from another point does not count.
        assert_eq!(count(&[gone("a", 0), gone("b", 9), gone("c", 9), restored("c", 5, 40)]), 2);
        // This host was already restored from that point, and has lost its data again.
        let once_more = [restored("a", 9, 50), gone("a", 0), gone("b", 0), gone("c", 0)];
        assert_eq!(count(&once_more), 0);
        // One host's disk was mounted late, so it has data after all.
        let late =
            [gone("a", 9), gone("b", 9), gone("c", 9), note("c", now, NoteState::HasData(7))];
        assert_eq!(count(&late), 2);
        // A failed restore is retried, on this host and on others.
        let failed = |member| note(member, now - 5, NoteState::Restoring(50));
        assert_eq!(count(&[gone("a", 9), failed("a"), gone("a", 0), gone("b", 9), failed("c")]), 3);
        for note in once_more.into_iter().chain(late).chain([failed("a")]) {
            assert_eq!(HostNote::parse(&note.name()), Some(note));
        }
        assert_eq!(HostNote::parse("a/5-other"), None);
        assert_eq!(HostNote::parse("a/5-gone-5"), None);
    }

    #[test]
    fn a_host_adopts_the_point_that_others_have_chosen() {
        let all = ["a", "b", "c"].map(str::to_owned);
        let chosen = |notes: &[HostNote]| {
            let choices = chosen_restores(notes, "a", &all, 7, 100);
            choices.iter().map(|choice| choice.revision).collect::<Vec<_>>()
        };
        let restoring = |member, at, revision| note(member, at, NoteState::Restoring(revision));
        let restored = |cluster| note("c", 9, NoteState::Restored { revision: 60, cluster });
        assert_eq!(chosen(&[restoring("a", 1, 40), restoring("b", 3, 50)]), [50]);
        assert_eq!(chosen(&[restoring("b", 3, 50), restoring("c", 2, 60)]), [60, 50]);
        assert_eq!(chosen(&[restoring("b", 3, 50), restored(8)]), [60, 50]);
        let withdrawn = [restoring("b", 3, 50), note("b", 4, NoteState::DataLost)];
        let expired = [restoring("b", -NOTE_TTL_MS, 50)];
        for notes in [&withdrawn[..], &expired, &[restored(7)]] {
            assert!(chosen(notes).is_empty(), "{notes:?}");
        }
    }

    #[test]
    fn host_with_data_reports_its_cluster() {
        let restored = |cluster| NoteState::Restored { revision: 5, cluster };
        let amended = |noted: &[NoteState]| {
            let notes = noted.iter().zip(0..).map(|(noted, at)| note("a", at, *noted));
            let others = [note("b", 99, NoteState::DataLost)];
            correcting_note(&notes.chain(others).collect::<Vec<_>>(), "a", 7)
        };
        assert_eq!(amended(&[]), Some(NoteState::HasData(7)));
        assert_eq!(amended(&[NoteState::DataLost]), Some(NoteState::HasData(7)));
        assert_eq!(amended(&[NoteState::DataLost, NoteState::HasData(7)]), None);
        assert_eq!(amended(&[NoteState::DataLost, NoteState::Restoring(5)]), Some(restored(7)));
        assert_eq!(amended(&[NoteState::DataLost, NoteState::Restoring(5), restored(7)]), None);
        // The cluster was recovered manually in the meantime.
        assert_eq!(amended(&[restored(6)]), Some(NoteState::HasData(7)));
        assert_eq!(amended(&[NoteState::HasData(6)]), Some(NoteState::HasData(7)));
    }

    #[test]
    fn recent_note_is_not_repeated() {
        let lost = HostNote { bump: Some(5), ..note("a", 0, NoteState::DataLost) };
        let noted = [lost, note("b", 9, NoteState::HasData(7))];
        assert!(is_loss_noted(&noted, "a", 5, NOTE_REFRESH_MS - 1));
        assert!(!is_loss_noted(&noted, "a", 5, NOTE_REFRESH_MS));
        assert!(!is_loss_noted(&noted, "a", 6, 10));
        assert!(!is_loss_noted(&noted, "b", 5, 10));
        assert!(!is_loss_noted(&noted, "c", 5, 10));
    }

    #[test]
    fn bump_is_announced_only_by_the_last_notes_of_all_hosts() {
        let all = ["a", "b"].map(str::to_owned);
        let announced = |offers: &[(&str, i64, Option<u64>)]| {
            let mut names = Vec::new();
            for (member, at, bump) in offers {
                let lost = HostNote { bump: *bump, ..note(member, *at, NoteState::DataLost) };
                names.extend(lost.bump_name().into_iter().chain([lost.name()]));
            }
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            announced_bump(&HostNote::parse_all(&names), &all)
        };
        assert_eq!(announced(&[("a", 1, Some(5)), ("b", 1, Some(5))]), Some(5));
        assert_eq!(announced(&[("a", 1, Some(5)), ("b", 1, None), ("b", 2, Some(5))]), Some(5));
        assert_eq!(announced(&[("a", 1, Some(5)), ("b", 1, Some(5)), ("b", 2, None)]), None);
        assert_eq!(announced(&[("a", 1, Some(5)), ("b", 1, Some(6))]), None);
        assert_eq!(announced(&[("a", 1, Some(5))]), None);
    }

    #[test]
    fn last_cluster_is_the_most_recently_reported() {
        let all = ["a", "b"].map(str::to_owned);
        let noted = [
            note("a", 3, NoteState::HasData(1)),
            note("a", 5, NoteState::Restored { revision: 9, cluster: 2 }),
            note("b", 4, NoteState::HasData(1)),
            note("b", 6, NoteState::DataLost),
            note("other", 9, NoteState::HasData(3)),
        ];
        assert_eq!(last_cluster(&noted, &all), Some(2));
        assert_eq!(last_cluster(&noted[3..], &all), None);
    }
}
