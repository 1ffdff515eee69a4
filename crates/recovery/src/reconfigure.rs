//! Decides how etcd must start: as a new cluster, unchanged, as a new member, or restored. Pure.
//!
//! Invariant: etcd never bootstraps from an empty directory if a cluster existed before. With the
//! same flags, it would form a healthy, empty cluster with the same IDs.

use crate::replace::Listed;

/// The contents of the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Local {
    /// No member data.
    Nothing,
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
pub enum Answer {
    /// No member is available.
    Nobody,
    /// The cluster is available.
    Serves {
        /// The cluster ID.
        cluster: u64,
        /// The current revision. `None` if the user may not query it.
        revision: Option<i64>,
        /// The member list.
        members: Vec<Listed>,
    },
}

/// The archives' knowledge of an earlier cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Known {
    /// No archive is configured.
    NoArchive,
    /// An archive is unreachable or unreadable, for this reason.
    Away(String),
    /// The archives are empty, so no cluster existed before.
    Nothing,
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
pub enum Start {
    /// Bootstrap a new, empty cluster.
    Fresh,
    /// Start with the existing data.
    Restart,
    /// Join the running cluster as a new member.
    Join,
    /// Restore from the archive, as all other members do.
    Restore,
    /// Do not start yet, for the given reason.
    Wait(String),
    /// Do not start. Holds the reason and the remedy.
    Refuse(String, &'static str),
}

const REPLACE: &str = "run `rekindle replace` on this host";
const RECOVER: &str = "run `rekindle recover` to recover the cluster";
/// Remedy for data that is ahead of the running cluster, and so may be the only copy left.
pub(crate) const KEEP: &str = "do not replace or start this member. Copy its data directory to a safe location, then run \
     `rekindle recover COPY --allow-healthy-cluster` with all hosts to restore the cluster from \
     that copy";

/// Describes the problem if a member's data has a higher revision than the running cluster. The
/// cluster was then started empty or from older data, and the member would stay inconsistent with
/// it forever.
#[must_use]
pub fn ahead(own: Option<i64>, serving: Option<i64>) -> Option<String> {
    let (own, serving) = own.zip(serving).filter(|(own, serving)| own > serving)?;
    Some(format!(
        "the member's data is at revision {own}, but the running cluster is only at revision \
         {serving}. The cluster was started empty or from older data"
    ))
}

/// Decides how the member with these peer URLs starts. `allow_fresh` is the user's assurance that
/// no cluster existed, and applies only without an archive.
#[must_use]
pub fn reconfigure(
    local: &Local,
    answer: &Answer,
    known: &Known,
    peer_urls: &[String],
    allow_fresh: bool,
) -> Start {
    match (local, answer) {
        (Local::Fenced(id), _) => Start::Refuse(
            format!("the data directory is fenced by operation {id}"),
            "finish or roll back that operation",
        ),
        (
            Local::Member { cluster, id, revision },
            Answer::Serves { cluster: theirs, revision: serving, members },
        ) => match ahead(*revision, *serving).filter(|_| cluster == theirs) {
            Some(why) => Start::Refuse(why, KEEP),
            None => of_member((*cluster, *id), *theirs, members),
        },
        (Local::Member { .. }, Answer::Nobody) => Start::Restart,
        (Local::Unreadable, Answer::Serves { .. }) => Start::Refuse(
            "the data directory is unreadable, but the other members are available".to_owned(),
            REPLACE,
        ),
        (Local::Unreadable, Answer::Nobody) => Start::Refuse(
            "the data directory is unreadable, and no other member is available".to_owned(),
            RECOVER,
        ),
        (Local::Nothing, Answer::Serves { members, .. }) => of_nothing(members, peer_urls),
        (Local::Nothing, Answer::Nobody) => alone(known, allow_fresh),
    }
}

fn of_member((cluster, id): (u64, u64), theirs: u64, members: &[Listed]) -> Start {
    if cluster != theirs {
        let why = format!(
            "cluster ID mismatch: the member's data belongs to cluster {cluster:x}, but the \
             running cluster is {theirs:x}"
        );
        return Start::Refuse(
            why,
            "find out which cluster is correct, then run `rekindle replace` on the hosts of the \
             other cluster",
        );
    }
    match members.iter().any(|member| member.id == id) {
        true => Start::Restart,
        false => {
            let why = format!("member {id:x} was removed from the cluster");
            Start::Refuse(why, REPLACE)
        }
    }
}

fn of_nothing(members: &[Listed], peer_urls: &[String]) -> Start {
    let is_own = |it: &&Listed| it.peer_urls.iter().any(|url| peer_urls.contains(url));
    match members.iter().find(is_own) {
        Some(member) if !member.started => Start::Join,
        Some(_) => Start::Refuse(
            "the member's data is lost, but the member is still registered in the cluster and has \
             run before"
                .to_owned(),
            REPLACE,
        ),
        None => Start::Refuse(
            "the running cluster does not list this member".to_owned(),
            "run `rekindle replace` on this host",
        ),
    }
}

fn alone(known: &Known, allow_fresh: bool) -> Start {
    match known {
        Known::Nothing => Start::Fresh,
        Known::NoArchive if allow_fresh => Start::Fresh,
        Known::NoArchive => Start::Refuse(
            "the data directory is empty, and no archive is configured to check whether a cluster \
             existed before"
                .to_owned(),
            "add --allow-new-cluster once if this is a new cluster. Otherwise, run `rekindle \
             recover`",
        ),
        Known::Away(why) => Start::Wait(format!(
            "cannot read an archive that may have the newest data of the cluster: {why}. If that \
             archive is permanently lost, select another with `rekindle reconfigure ARCHIVE`"
        )),
        Known::Cluster { gone, all } if gone >= all && *all > 0 => Start::Restore,
        Known::Cluster { gone, all } => Start::Wait(format!(
            "this host's data is lost, and {gone} of {all} hosts have reported lost data. Waiting \
             until the other members are available, or until all hosts report lost data"
        )),
    }
}

/// A note that a host writes to the shared storage before its etcd starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// Name of the host's member.
    pub member: String,
    /// Time of the note by the host's clock, in milliseconds since the Unix epoch.
    pub at: i64,
    /// The reported state.
    pub said: Said,
}

/// The state of a host's data, as reported in a [`Note`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Said {
    /// The host's data is lost.
    Gone,
    /// The host has data of this cluster. This overrides an earlier `Gone`, for example after a
    /// disk was mounted late.
    Here(u64),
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

/// Age, in milliseconds, after which a note no longer counts.
const COUNTS_FOR_MS: i64 = 15 * 60 * 1000;
/// Age, in milliseconds, after which a note is written again. A waiting etcd restarts every few
/// seconds, which is too often for a new note.
const ANEW_AFTER_MS: i64 = COUNTS_FOR_MS / 3;

impl Note {
    /// The note's object name, relative to the notes directory. The name encodes the whole note.
    #[must_use]
    pub fn name(&self) -> String {
        let Self { member, at, said } = self;
        match said {
            Said::Gone => format!("{member}/{at:020}-gone"),
            Said::Here(cluster) => format!("{member}/{at:020}-here-{cluster:x}"),
            Said::Restoring(revision) => format!("{member}/{at:020}-restoring-{revision}"),
            Said::Restored { revision, cluster } => {
                format!("{member}/{at:020}-restored-{revision}-{cluster:x}")
            }
        }
    }

    /// Parses an object name. `None` if it is not a valid note.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (member, rest) = name.rsplit_once('/')?;
        let (at, said) = rest.split_once('-')?;
        let cluster = |text| u64::from_str_radix(text, 16).ok();
        let said = match *said.split('-').collect::<Vec<_>>() {
            ["gone"] => Said::Gone,
            ["here", of] => Said::Here(cluster(of)?),
            ["restoring", revision] => Said::Restoring(revision.parse().ok()?),
            ["restored", revision, of] => {
                Said::Restored { revision: revision.parse().ok()?, cluster: cluster(of)? }
            }
            _ => return None,
        };
        Some(Self { member: member.to_owned(), at: at.parse().ok()?, said })
    }
}

/// The note that a host with data of `cluster` must write, unless its last note already says so.
/// Otherwise other hosts could count its data as lost, and after a total loss the cluster ID would
/// be unknown.
#[must_use]
pub fn amends(notes: &[Note], own: &str, cluster: u64) -> Option<Said> {
    let last = notes.iter().filter(|note| note.member == own).max_by_key(|note| note.at);
    match last.map(|note| note.said) {
        // The restore succeeded, but was interrupted before it wrote its note.
        Some(Said::Restoring(revision)) => Some(Said::Restored { revision, cluster }),
        Some(Said::Here(said) | Said::Restored { cluster: said, .. }) if said == cluster => None,
        _ => Some(Said::Here(cluster)),
    }
}

/// Whether the member's last note equals `said` and is recent enough not to need repeating.
#[must_use]
pub fn is_said(notes: &[Note], own: &str, said: Said, now: i64) -> bool {
    let last = notes.iter().filter(|note| note.member == own).max_by_key(|note| note.at);
    last.is_some_and(|last| {
        last.said == said && now.abs_diff(last.at) < ANEW_AFTER_MS.unsigned_abs()
    })
}

/// The cluster ID that these hosts reported most recently. Each restore creates a new ID, so an
/// archive may hold several.
#[must_use]
pub fn last_cluster(notes: &[Note], all: &[String]) -> Option<u64> {
    let of = |note: &Note| match note.said {
        Said::Here(cluster) | Said::Restored { cluster, .. } => Some((note.at, cluster)),
        Said::Gone | Said::Restoring(_) => None,
    };
    let notes = notes.iter().filter(|note| all.contains(&note.member));
    notes.filter_map(of).max().map(|(_, cluster)| cluster)
}

/// Counts the hosts, including this one, that report lost data or a restore from `revision`.
/// Returns 0 if this host was already restored from that point, because a second restore would
/// discard writes that it has acknowledged since.
#[must_use]
pub fn count_gone(notes: &[Note], own: &str, all: &[String], revision: i64, now: i64) -> usize {
    let is_restored =
        |note: &Note| matches!(note.said, Said::Restored { revision: of, .. } if of == revision);
    if notes.iter().any(|note| note.member == own && is_restored(note)) {
        return 0;
    }
    let is_gone = |name: &&String| {
        let last = notes.iter().filter(|note| note.member == **name).max_by_key(|note| note.at);
        let is_recent = |note: &&Note| now.abs_diff(note.at) <= COUNTS_FOR_MS.unsigned_abs();
        let is_gone = |said| said == Said::Gone || said == Said::Restoring(revision);
        last.filter(is_recent).is_some_and(|note| is_gone(note.said) || is_restored(note))
    };
    all.iter().filter(is_gone).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://h1:2380";

    fn serves(id: u64, started: bool, url: &str) -> Answer {
        let (name, peer_urls) = (format!("m{id}"), vec![url.to_owned()]);
        let listed = Listed { id, name, started, peer_urls, votes: true };
        Answer::Serves { cluster: 7, revision: Some(11), members: vec![listed] }
    }

    /// The decision as one letter.
    fn letter(local: &Local, answer: &Answer, known: &Known, allow_fresh: bool) -> char {
        match reconfigure(local, answer, known, &[URL.to_owned()], allow_fresh) {
            Start::Fresh => 'F',
            Start::Restart => 'S',
            Start::Join => 'J',
            Start::Restore => 'R',
            Start::Wait(_) => 'w',
            Start::Refuse(..) => '-',
        }
    }

    /// Covers every combination of local data, cluster response and archive state.
    #[test]
    fn nothing_is_begun_where_there_was_something() {
        let locals = [
            Local::Nothing,
            Local::Member { cluster: 7, id: 1, revision: Some(11) },
            Local::Member { cluster: 8, id: 1, revision: Some(11) },
            Local::Member { cluster: 7, id: 2, revision: Some(11) },
            Local::Unreadable,
            Local::Fenced("r1".to_owned()),
        ];
        let answers = [
            Answer::Nobody,
            serves(1, true, URL),
            serves(1, false, URL),
            serves(1, true, "http://h2:2380"),
        ];
        let known = [
            Known::NoArchive,
            Known::Away(String::new()),
            Known::Nothing,
            Known::Cluster { gone: 1, all: 3 },
            Known::Cluster { gone: 3, all: 3 },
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
                let got: String =
                    known.iter().map(|known| letter(local, answer, known, false)).collect();
                assert_eq!(got, want, "{local:?} {answer:?}");
            }
        }
        // `allow_fresh` matters only if no archive is configured.
        let got: String = known
            .iter()
            .map(|known| letter(&Local::Nothing, &Answer::Nobody, known, true))
            .collect();
        assert_eq!(got, "FwFwR");
    }

    /// The other members were emptied and bootstrapped again, so the cluster has the same ID but no
    /// history. This member's data may be the only copy, whether or not it is listed.
    #[test]
    fn data_that_know_more_than_the_cluster_are_kept() {
        for id in [1, 2] {
            let of = |revision| Local::Member { cluster: 7, id, revision };
            let start =
                |local| reconfigure(&local, &serves(1, true, URL), &Known::NoArchive, &[], false);
            let Start::Refuse(why, remedy) = start(of(Some(41))) else { panic!("it starts") };
            assert!(
                why.contains("at revision 41, but the running cluster is only at revision 11"),
                "{why}"
            );
            assert_eq!(remedy, KEEP);
            assert_eq!(start(of(Some(11))), start(of(None)));
        }
    }

    fn note(member: &str, at: i64, said: Said) -> Note {
        Note { member: member.to_owned(), at, said }
    }

    #[test]
    fn a_host_counts_by_what_it_has_said_last() {
        let all = ["a", "b", "c"].map(str::to_owned);
        let now = 10_000_000;
        let gone = |member, ago: i64| note(member, now - ago, Said::Gone);
        let restored = |member, ago: i64, revision| {
            note(member, now - ago, Said::Restored { revision, cluster: 7 })
        };
        let count = |notes: &[Note]| count_gone(notes, "a", &all, 50, now);
        assert_eq!(count(&[]), 0);
        assert_eq!(count(&[gone("a", 0), gone("b", 60_000), gone("x", 0)]), 2);
        assert_eq!(count(&[gone("a", 0), gone("b", 0), gone("c", COUNTS_FOR_MS + 1)]), 2);
        // A faster host has already restored the same point.
        assert_eq!(count(&[gone("a", 0), gone("b", 9), gone("c", 9), restored("c", 5, 50)]), 3);
        // A restore from another point does not count.
        assert_eq!(count(&[gone("a", 0), gone("b", 9), gone("c", 9), restored("c", 5, 40)]), 2);
        // This host was already restored from that point, and has lost its data again.
        let once_more = [restored("a", 9, 50), gone("a", 0), gone("b", 0), gone("c", 0)];
        assert_eq!(count(&once_more), 0);
        // One host's disk was mounted late, so it has data after all.
        let late = [gone("a", 9), gone("b", 9), gone("c", 9), note("c", now, Said::Here(7))];
        assert_eq!(count(&late), 2);
        // A failed restore is retried, on this host and on others.
        let failed = |member| note(member, now - 5, Said::Restoring(50));
        assert_eq!(count(&[gone("a", 9), failed("a"), gone("a", 0), gone("b", 9), failed("c")]), 3);
        for note in once_more.into_iter().chain(late).chain([failed("a")]) {
            assert_eq!(Note::parse(&note.name()), Some(note));
        }
        assert_eq!(Note::parse("a/5-other"), None);
        assert_eq!(Note::parse("a/5-gone-5"), None);
    }

    #[test]
    fn who_has_data_says_so_and_of_which_cluster() {
        let restored = |cluster| Said::Restored { revision: 5, cluster };
        let amended = |said: &[Said]| {
            let notes = said.iter().zip(0..).map(|(said, at)| note("a", at, *said));
            let others = [note("b", 99, Said::Gone)];
            amends(&notes.chain(others).collect::<Vec<_>>(), "a", 7)
        };
        assert_eq!(amended(&[]), Some(Said::Here(7)));
        assert_eq!(amended(&[Said::Gone]), Some(Said::Here(7)));
        assert_eq!(amended(&[Said::Gone, Said::Here(7)]), None);
        assert_eq!(amended(&[Said::Gone, Said::Restoring(5)]), Some(restored(7)));
        assert_eq!(amended(&[Said::Gone, Said::Restoring(5), restored(7)]), None);
        // The cluster was recovered manually in the meantime.
        assert_eq!(amended(&[restored(6)]), Some(Said::Here(7)));
        assert_eq!(amended(&[Said::Here(6)]), Some(Said::Here(7)));
    }

    #[test]
    fn what_is_said_is_said_once() {
        let said = [note("a", 0, Said::Gone), note("b", 9, Said::Here(7))];
        assert!(is_said(&said, "a", Said::Gone, ANEW_AFTER_MS - 1));
        assert!(!is_said(&said, "a", Said::Gone, ANEW_AFTER_MS));
        assert!(!is_said(&said, "b", Said::Gone, 10));
        assert!(!is_said(&said, "c", Said::Gone, 10));
    }

    #[test]
    fn the_last_cluster_is_the_one_that_was_last_spoken_of() {
        let all = ["a", "b"].map(str::to_owned);
        let said = [
            note("a", 3, Said::Here(1)),
            note("a", 5, Said::Restored { revision: 9, cluster: 2 }),
            note("b", 4, Said::Here(1)),
            note("b", 6, Said::Gone),
            note("other", 9, Said::Here(3)),
        ];
        assert_eq!(last_cluster(&said, &all), Some(2));
        assert_eq!(last_cluster(&said[3..], &all), None);
    }
}
