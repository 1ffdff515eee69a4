//! The members of a cluster and which of them vote, reconciled from all evidence on a disk.
//!
//! No single source can be trusted:
//!
//! - The `members` bucket has the names and URLs. But etcd 3.5.1 to 3.5.19 never update an entry, so a promoted member stays a
//!   learner without a name (etcd issue 19557), and before 3.5.26 removed members can remain.
//! - `meta/confState` has raft's voters. But 3.4 neither writes it nor updates the one that a restore wrote. After
//!   `etcdutl snapshot restore`, it describes the old cluster until the next membership change.
//! - The WAL is what etcd starts from. But a backup has none, and it also holds changes that etcd rejected.

use crate::backend::Backend;
use crate::error::Error;
use crate::ids::{MemberId, RaftIndex};
use crate::log::LogState;
use crate::membership::Member;
use crate::raft::{ConfChange, ConfChangeKind, ConfState};
use crate::schema;
use crate::version::{Line, Version};
use rekindle_bolt::ReadAt;
use std::collections::BTreeSet;

/// The membership of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The best-supported membership. A member that only raft's state lists has no name and no URLs.
    pub members: Vec<Member>,
    /// Other memberships that the evidence allows. A decision that needs the voters must be safe for each of these too.
    pub alternatives: Vec<Vec<Member>>,
    /// Number of membership changes in the WAL that `members` does not include: uncommitted or unreadable ones.
    pub pending_changes: usize,
}

/// What a database records about membership.
#[derive(Clone, Debug, Default)]
struct Evidence {
    bucket: Vec<Member>,
    conf_state: Option<ConfState>,
    /// Whether `members_removed` has an entry.
    has_removed: bool,
}

impl<S: ReadAt> Backend<S> {
    /// The membership according to the database alone.
    ///
    /// # Errors
    /// Those of [`Backend::facts`].
    pub fn roster(&self) -> Result<Roster, Error> {
        Ok(self.evidence()?.roster())
    }

    /// The membership according to the database, which has applied the entries up to `applied`, and its member's WAL.
    ///
    /// # Errors
    /// Those of [`Backend::facts`].
    pub fn roster_with_log(&self, log: &LogState, applied: RaftIndex) -> Result<Roster, Error> {
        Ok(self.evidence()?.roster_with_log(log, applied))
    }

    fn evidence(&self) -> Result<Evidence, Error> {
        let has_removed = match self.bucket(schema::MEMBERS_REMOVED)? {
            Some(removed) => self.db().last_key(&removed)?.is_some(),
            None => false,
        };
        Ok(Evidence { bucket: self.members_bucket()?, conf_state: self.conf_state()?, has_removed })
    }

    /// `meta/confState`, unless the database shows that etcd has not kept it up to date.
    fn conf_state(&self) -> Result<Option<ConfState>, Error> {
        let version = self.value(schema::CLUSTER, schema::cluster::VERSION)?;
        let version = version.and_then(|text| Version::parse(&String::from_utf8_lossy(&text)));
        if version.map(Version::line) == Some(Line::V3_4) {
            return Ok(None);
        }
        let json = self.value(schema::META, schema::meta::CONF_STATE)?;
        let state = json.and_then(|json| ConfState::parse_json(&json));
        // An outdated value can survive an upgrade. A removed ID never returns to a cluster.
        for id in state.iter().flat_map(|state| state.voters.iter().chain(&state.learners)) {
            if self.value(schema::MEMBERS_REMOVED, id.to_string().as_bytes())?.is_some() {
                return Ok(None);
            }
        }
        Ok(state)
    }

    fn value(&self, bucket: &[u8], key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let Some(bucket) = self.bucket(bucket)? else { return Ok(None) };
        Ok(self.db().get(&bucket, key)?)
    }
}

impl Evidence {
    fn roster(&self) -> Roster {
        let bucket = self.bucket.clone();
        let Some(state) = &self.conf_state else {
            // Nothing confirms that a learner is still one.
            let promote = |member: &Member| Member { is_learner: false, ..member.clone() };
            return Roster::new(bucket, [self.bucket.iter().map(promote).collect()]);
        };
        let by_raft = self.members_of(state);
        if !self.may_be_restored() {
            Roster::new(by_raft, [])
        } else if by_raft.iter().any(|member| !self.lists(member.id)) {
            // A restore has replaced the bucket and left the old cluster's state.
            Roster::new(bucket, [])
        } else {
            // Additional members were either removed, or added by a restore that reused the old cluster's token.
            Roster::new(bucket, [by_raft])
        }
    }

    fn roster_with_log(&self, log: &LogState, applied: RaftIndex) -> Roster {
        let (mut roster, known_until) = match log.base_configuration() {
            Some((base, state)) => {
                let mut members = self.members_of(&state);
                let applied_changes = log.conf_changes(base).filter(|(index, _)| *index <= applied);
                for change in applied_changes.filter_map(|(_, change)| change) {
                    // An addition that etcd rejected has not reached the bucket.
                    if change.kind == ConfChangeKind::Remove || self.lists(change.member.id) {
                        apply(&mut members, &self.with_bucket_entry(change));
                    }
                }
                let is_current = base <= applied && !self.may_be_restored();
                let recorded = self.conf_state.as_ref().filter(|_| is_current);
                let recorded = recorded.map(|state| self.members_of(state));
                (Roster::new(members, recorded), base.max(applied))
            }
            None => (self.roster(), applied),
        };
        let mut proposed = roster.members.clone();
        for (index, change) in log.conf_changes(known_until) {
            let Some(change) = change else {
                roster.pending_changes += 1;
                continue;
            };
            apply(&mut proposed, change);
            if index <= log.hard_state.commit {
                roster.members.clone_from(&proposed);
                roster.alternatives.iter_mut().for_each(|members| apply(members, change));
            } else {
                roster.pending_changes += 1;
                roster.alternatives.push(proposed.clone());
            }
        }
        let Roster { members, alternatives, pending_changes } = roster;
        Roster { pending_changes, ..Roster::new(members, alternatives) }
    }

    /// Whether the bucket can be exactly what a restore wrote: no learner, no removal, no peer URL twice. Otherwise the
    /// membership has changed since any restore, and that has rewritten `confState`.
    fn may_be_restored(&self) -> bool {
        let mut urls = BTreeSet::new();
        let is_plain = |member: &Member| {
            !member.is_learner && member.peer_urls.iter().all(|url| urls.insert(url.clone()))
        };
        !self.has_removed && !self.bucket.is_empty() && self.bucket.iter().all(is_plain)
    }

    fn lists(&self, id: MemberId) -> bool {
        self.bucket.iter().any(|member| member.id == id)
    }

    /// The members of a raft configuration, with the bucket's names and URLs and in its order.
    fn members_of(&self, state: &ConfState) -> Vec<Member> {
        let ids: BTreeSet<_> = state.voters.iter().chain(&state.learners).copied().collect();
        let voters: BTreeSet<_> = state.voters.iter().collect();
        let listed: BTreeSet<_> = self.bucket.iter().map(|member| member.id).collect();
        let known = self.bucket.iter().filter(|member| ids.contains(&member.id)).cloned();
        let unknown = ids.difference(&listed).map(|id| Member::with_id(*id));
        let with_role =
            |member: Member| Member { is_learner: !voters.contains(&member.id), ..member };
        known.chain(unknown).map(with_role).collect()
    }

    /// The change with the bucket's name and URLs, which are later than those in the entry.
    fn with_bucket_entry(&self, change: &ConfChange) -> ConfChange {
        let listed = self.bucket.iter().find(|member| member.id == change.member.id);
        ConfChange { kind: change.kind, member: listed.unwrap_or(&change.member).clone() }
    }
}

/// Applies a change, unless etcd would reject it (`membership/cluster.go`, ValidateConfigurationChange).
fn apply(members: &mut Vec<Member>, change: &ConfChange) {
    let id = change.member.id;
    let has_its_url = |other: &Member| {
        other.id != id && other.peer_urls.iter().any(|url| change.member.peer_urls.contains(url))
    };
    let is_url_taken = members.iter().any(has_its_url);
    match (change.kind, members.iter_mut().find(|member| member.id == id)) {
        (ConfChangeKind::Remove, _) => members.retain(|member| member.id != id),
        (ConfChangeKind::Promote, Some(member)) => member.is_learner = false,
        (ConfChangeKind::Update, Some(member)) if !is_url_taken => {
            member.peer_urls.clone_from(&change.member.peer_urls);
        }
        (ConfChangeKind::AddVoter | ConfChangeKind::AddLearner, None) if !is_url_taken => {
            let is_learner = change.kind == ConfChangeKind::AddLearner;
            members.push(Member { is_learner, ..change.member.clone() });
        }
        _ => {}
    }
}

impl Roster {
    /// Keeps only the alternatives that have other voters than `members`.
    fn new(members: Vec<Member>, alternatives: impl IntoIterator<Item = Vec<Member>>) -> Self {
        let voters = |members: &[Member]| -> BTreeSet<MemberId> {
            members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
        };
        let mut seen = BTreeSet::from([voters(&members)]);
        let alternatives = alternatives.into_iter().filter(|other| seen.insert(voters(other)));
        Self { alternatives: alternatives.collect(), members, pending_changes: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::RaftTerm;
    use crate::raft::{Entry, EntryKind, HardState, SnapshotMark};
    use crate::wal::Record;
    use crate::wire;

    /// Members written as `1 2L 7@1`: an ID, `L` for a learner, and the host after `@` if it is not the ID.
    fn members(text: &str) -> Vec<Member> {
        let member = |word: &str| {
            let (id, host) = word.split_once('@').unwrap_or((word, word.trim_end_matches('L')));
            Member {
                peer_urls: vec![format!("http://h{host}:2380")],
                is_learner: id.ends_with('L'),
                ..Member::with_id(MemberId(id.trim_end_matches('L').parse().unwrap()))
            }
        };
        text.split_whitespace().map(member).collect()
    }

    fn state(text: &str) -> ConfState {
        let ids = |is_learner| {
            let all = members(text).into_iter();
            all.filter(|member| member.is_learner == is_learner).map(|member| member.id).collect()
        };
        ConfState { voters: ids(false), learners: ids(true) }
    }

    fn evidence(bucket: &str, conf_state: Option<&str>) -> Evidence {
        Evidence { bucket: members(bucket), conf_state: conf_state.map(state), has_removed: false }
    }

    /// The members, then each alternative after `|`.
    fn shown(roster: &Roster) -> String {
        let word = |member: &Member| {
            format!("{}{}", member.id.0, if member.is_learner { "L" } else { "" })
        };
        let list = |members: &Vec<Member>| members.iter().map(word).collect::<Vec<_>>().join(" ");
        let lists = std::iter::once(&roster.members).chain(&roster.alternatives).map(list);
        lists.collect::<Vec<_>>().join(" | ")
    }

    /// A WAL whose entries follow `snapshot`: `+2` adds a member, `^2` promotes it, `-2` removes it.
    fn log(snapshot: Option<(u64, Option<&str>)>, changes: &str, commit: u64) -> LogState {
        let (mut log, term) = (LogState::default(), RaftTerm(1));
        let (base, conf_state) = snapshot.unwrap_or_default();
        let conf_state = conf_state.map(state);
        log.add(&Record::Snapshot(SnapshotMark { index: RaftIndex(base), term, conf_state }));
        for (index, word) in (base + 1..).zip(changes.split_whitespace()) {
            let (sign, member) = (&word[..1], members(&word[1..]).remove(0));
            let (kind, context) = match sign {
                "+" => (if member.is_learner { 3 } else { 0 }, member.to_json()),
                "^" => {
                    (0, format!("{{\"id\":{},\"peerURLs\":null,\"isPromote\":true}}", member.id.0))
                }
                _ => (1, String::new()),
            };
            let mut data = Vec::new();
            wire::put_uint64(&mut data, 2, kind);
            wire::put_uint64(&mut data, 3, member.id.0);
            wire::put_bytes(&mut data, 4, context.as_bytes());
            let (kind, index) = (EntryKind::ConfChange, RaftIndex(index));
            log.add(&Record::Entry(Entry { kind, term, index, data: &data }));
        }
        log.add(&Record::HardState(HardState {
            commit: RaftIndex(commit),
            ..HardState::default()
        }));
        log
    }

    #[test]
    fn a_database_is_reconciled_with_its_conf_state() {
        for (case, bucket, conf_state, want) in [
            ("static cluster", "1 2 3", Some("1 2 3"), "1 2 3"),
            ("stale learners", "1 2L 3L", Some("1 2 3"), "1 2 3"),
            ("a real learner", "1 2L 3L", Some("1 2 3L"), "1 2 3L"),
            ("a learner that lost its flag", "1 2", Some("1 2L"), "1 2 | 1 2L"),
            ("removed learners remain", "1 2L 3L", Some("1"), "1"),
            ("a replaced member remains", "1 2 7@2", Some("1 7"), "1 7"),
            ("a voter is missing from the bucket", "1 2L", Some("1 2 3"), "1 2 3"),
            ("restored by etcdutl", "4 5 6", Some("1 2 3"), "4 5 6"),
            ("restored with the old token", "1 5 6", Some("1 2 3"), "1 5 6"),
            ("removed, or restored to more", "1 2 3", Some("1"), "1 2 3 | 1"),
            ("etcd 3.4", "1 2 3", None, "1 2 3"),
            ("unconfirmed learners", "1 2L 3L", None, "1 2L 3L | 1 2 3"),
        ] {
            assert_eq!(shown(&evidence(bucket, conf_state).roster()), want, "{case}");
        }
        let after_a_removal = Evidence { has_removed: true, ..evidence("1 2 3", Some("1")) };
        assert_eq!(shown(&after_a_removal.roster()), "1");
    }

    #[test]
    fn the_wal_decides_and_knows_more_than_the_database() {
        let check = |evidence: Evidence, applied, log: LogState, want: (&str, usize)| {
            let roster = evidence.roster_with_log(&log, RaftIndex(applied));
            assert_eq!((&*shown(&roster), roster.pending_changes), want);
        };
        let grown = |commit| log(None, "+1 +2L ^2 +3L ^3", commit);
        check(evidence("1 2L 3L", Some("1 2 3")), 5, grown(5), ("1 2 3", 0));
        // The database is behind the WAL.
        check(evidence("1", Some("1")), 1, grown(5), ("1 2 3", 0));
        check(evidence("1", Some("1")), 1, grown(4), ("1 2 3L | 1 2 3", 1));
        // The database alone is ambiguous.
        check(evidence("1 2 3", Some("1")), 9, log(Some((3, Some("1 2 3"))), "", 9), ("1 2 3", 0));
        check(evidence("1 2 3", Some("1")), 9, log(Some((3, Some("1"))), "", 9), ("1", 0));
        // etcd rejects a second member at one URL, whether the database has applied that entry or not.
        for applied in [1, 2] {
            check(evidence("1", Some("1")), applied, log(None, "+1 +7@1", 2), ("1", 0));
        }
        check(evidence("1 7@2", Some("1 7")), 4, log(None, "+1 +2 -2 +7@2", 4), ("1 7", 0));
        // A snapshot record of etcd 3.4 has no configuration.
        check(evidence("1 2", None), 8, log(Some((8, None)), "+3", 9), ("1 2 3", 0));
        // The WAL and a current confState disagree.
        let alone = log(Some((8, Some("1"))), "", 8);
        check(evidence("1 2L 3L", Some("1 2 3")), 8, alone, ("1 | 1 2 3", 0));
    }
}
