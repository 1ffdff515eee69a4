//! The raft messages that are stored in WAL and `.snap` files.
//!
//! They are encoded as by etcd 3.4 to 3.6, including zero values; 3.7 omits zero values and reads
//! both forms. Source: `raft/raftpb/raft.proto`, etcd `api/etcdserverpb/raft_internal.proto`
//! (Metadata).

use crate::ids::{ClusterId, MemberId, RaftIndex, RaftTerm};
use crate::membership::Member;
use crate::wire::{self, Fields, WireFault};
use serde_json::Value;

/// The metadata record of a WAL, which identifies its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The member that writes the WAL.
    pub member: MemberId,
    /// The member's cluster.
    pub cluster: ClusterId,
}

impl Metadata {
    pub(crate) fn parse(message: &[u8]) -> Result<Self, WireFault> {
        let mut metadata = Self { member: MemberId(0), cluster: ClusterId(0) };
        for field in Fields::of(message) {
            let field = field?;
            match field.number {
                1 => metadata.member = MemberId(field.uint64()?),
                2 => metadata.cluster = ClusterId(field.uint64()?),
                _ => {}
            }
        }
        Ok(metadata)
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        wire::put_uint64(&mut out, 1, self.member.0);
        wire::put_uint64(&mut out, 2, self.cluster.0);
        out
    }
}

/// The raft state that a member must persist across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The current term.
    pub term: RaftTerm,
    /// The member that this member voted for in that term, or 0 for none.
    pub vote: u64,
    /// The index of the last entry that is known to be committed.
    pub commit: RaftIndex,
}

impl HardState {
    pub(crate) fn parse(message: &[u8]) -> Result<Self, WireFault> {
        let mut state = Self::default();
        for field in Fields::of(message) {
            let field = field?;
            match field.number {
                1 => state.term = RaftTerm(field.uint64()?),
                2 => state.vote = field.uint64()?,
                3 => state.commit = RaftIndex(field.uint64()?),
                _ => {}
            }
        }
        Ok(state)
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        wire::put_uint64(&mut out, 1, self.term.0);
        wire::put_uint64(&mut out, 2, self.vote);
        wire::put_uint64(&mut out, 3, self.commit.0);
        out
    }
}

/// The type of a raft entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A request to the store, or the empty entry of a new leader.
    Normal,
    /// A membership change.
    ConfChange,
    /// A membership change in raft's newer format.
    ConfChangeV2,
    /// An unknown entry type.
    Other(i64),
}

/// An entry of the raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The type of the entry.
    pub kind: EntryKind,
    /// The term in which the entry was proposed.
    pub term: RaftTerm,
    /// The index of the entry in the log.
    pub index: RaftIndex,
    /// The encoded request or membership change.
    pub data: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(crate) fn parse(message: &'a [u8]) -> Result<Self, WireFault> {
        let mut entry =
            Self { kind: EntryKind::Normal, term: RaftTerm(0), index: RaftIndex(0), data: &[] };
        for field in Fields::of(message) {
            let field = field?;
            match field.number {
                1 => {
                    entry.kind = match field.int64()? {
                        0 => EntryKind::Normal,
                        1 => EntryKind::ConfChange,
                        2 => EntryKind::ConfChangeV2,
                        other => EntryKind::Other(other),
                    }
                }
                2 => entry.term = RaftTerm(field.uint64()?),
                3 => entry.index = RaftIndex(field.uint64()?),
                4 => entry.data = field.bytes()?,
                _ => {}
            }
        }
        Ok(entry)
    }

    /// The member that this entry adds, updates, promotes or removes, if it is a membership change.
    pub fn changed_member(&self) -> Option<Member> {
        let data = (self.kind == EntryKind::ConfChange).then_some(self.data)?;
        Some(ConfChange::parse(data)?.member)
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let kind = match self.kind {
            EntryKind::Normal => 0,
            EntryKind::ConfChange => 1,
            EntryKind::ConfChangeV2 => 2,
            EntryKind::Other(other) => other.cast_unsigned(),
        };
        let mut out = Vec::new();
        wire::put_uint64(&mut out, 1, kind);
        wire::put_uint64(&mut out, 2, self.term.0);
        wire::put_uint64(&mut out, 3, self.index.0);
        wire::put_bytes(&mut out, 4, self.data);
        out
    }
}

/// Encodes the raftpb.ConfChange that adds `member` as a voter.
pub(crate) fn add_member(member: &Member) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_uint64(&mut out, 1, 0);
    wire::put_uint64(&mut out, 2, 0);
    wire::put_uint64(&mut out, 3, member.id.0);
    wire::put_bytes(&mut out, 4, member.to_json().as_bytes());
    out
}

/// Size limit of a membership change that is read, in bytes. Real ones have a few hundred.
const CONF_CHANGE_MAX: usize = 16 << 10;

/// A membership change in the raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfChange {
    pub kind: ConfChangeKind,
    /// The affected member. A promotion or removal has only its ID.
    pub member: Member,
}

/// The operation of a [`ConfChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConfChangeKind {
    AddVoter,
    AddLearner,
    Promote,
    Remove,
    Update,
}

/// The data of an [`EntryKind::ConfChange`] entry that promotes a learner.
pub fn promotion(learner: MemberId) -> Vec<u8> {
    let context = serde_json::json!({"id": learner.0, "isPromote": true});
    let mut out = Vec::new();
    wire::put_uint64(&mut out, 3, learner.0);
    wire::put_bytes(&mut out, 4, context.to_string().as_bytes());
    out
}

impl ConfChange {
    /// Reads a raftpb.ConfChange, whose context is the member as JSON.
    pub(crate) fn parse(message: &[u8]) -> Option<Self> {
        if message.len() > CONF_CHANGE_MAX {
            return None;
        }
        let (mut kind, mut id, mut context) = (0, None, [].as_slice());
        for field in Fields::of(message) {
            let field = field.ok()?;
            match field.number {
                2 => kind = field.uint64().ok()?,
                3 => id = Some(MemberId(field.uint64().ok()?)),
                4 => context = field.bytes().ok()?,
                _ => {}
            }
        }
        let json: Value = serde_json::from_slice(context).unwrap_or_default();
        let kind = match kind {
            0 if json.get("isPromote") == Some(&Value::Bool(true)) => ConfChangeKind::Promote,
            0 => ConfChangeKind::AddVoter,
            1 => ConfChangeKind::Remove,
            2 => ConfChangeKind::Update,
            3 => ConfChangeKind::AddLearner,
            _ => return None,
        };
        let id = id?;
        let member = Member::parse_json(context).filter(|member| member.id == id);
        Some(Self { kind, member: member.unwrap_or_else(|| Member::with_id(id)) })
    }
}

/// A raft configuration: the voters and the learners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// The voting members, in ascending order.
    pub voters: Vec<MemberId>,
    /// The learners, which do not vote.
    pub learners: Vec<MemberId>,
}

impl ConfState {
    /// The configuration in which all of `members` are voters.
    pub fn of_voters(members: &[Member]) -> Self {
        let mut voters: Vec<_> = members.iter().map(|member| member.id).collect();
        voters.sort_unstable();
        Self { voters, learners: Vec::new() }
    }

    pub(crate) fn parse(message: &[u8]) -> Result<Self, WireFault> {
        let mut state = Self::default();
        for field in Fields::of(message) {
            let field = field?;
            match field.number {
                1 => state.voters.push(MemberId(field.uint64()?)),
                2 => state.learners.push(MemberId(field.uint64()?)),
                _ => {}
            }
        }
        Ok(state)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.voters.iter().for_each(|id| wire::put_uint64(&mut out, 1, id.0));
        self.learners.iter().for_each(|id| wire::put_uint64(&mut out, 2, id.0));
        wire::put_uint64(&mut out, 5, 0);
        out
    }

    /// Reads the JSON of `confState`; `None` if it is invalid or has no voter.
    pub(crate) fn parse_json(json: &[u8]) -> Option<Self> {
        let value: Value = serde_json::from_slice(json).ok()?;
        let ids = |field: &str| -> Option<Vec<MemberId>> {
            value.get(field)?.as_array()?.iter().map(|id| id.as_u64().map(MemberId)).collect()
        };
        let voters = ids("voters").filter(|voters| !voters.is_empty())?;
        Some(Self { voters, learners: ids("learners").unwrap_or_default() })
    }

    /// The JSON of `confState` in bucket `meta`.
    pub fn to_json(&self) -> String {
        let list =
            |ids: &[MemberId]| ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(",");
        let mut json = format!("{{\"voters\":[{}]", list(&self.voters));
        if !self.learners.is_empty() {
            json += &format!(",\"learners\":[{}]", list(&self.learners));
        }
        json + ",\"auto_leave\":false}"
    }
}

/// The position of a raft snapshot in the log, and the configuration at that position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMark {
    /// The index of the last entry that the snapshot covers; 0 for the empty snapshot of a new log.
    pub index: RaftIndex,
    /// The term of that entry.
    pub term: RaftTerm,
    /// The raft configuration at that entry; `None` in etcd 3.4's WAL and for the empty snapshot.
    pub conf_state: Option<ConfState>,
}

impl SnapshotMark {
    /// The snapshot before the first entry.
    pub fn empty() -> Self {
        Self { index: RaftIndex(0), term: RaftTerm(0), conf_state: None }
    }

    /// Parses a walpb.Snapshot.
    pub(crate) fn parse(message: &[u8]) -> Result<Self, WireFault> {
        let mut mark = Self::empty();
        for field in Fields::of(message) {
            let field = field?;
            match field.number {
                1 => mark.index = RaftIndex(field.uint64()?),
                2 => mark.term = RaftTerm(field.uint64()?),
                3 => mark.conf_state = Some(ConfState::parse(field.bytes()?)?),
                _ => {}
            }
        }
        Ok(mark)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        wire::put_uint64(&mut out, 1, self.index.0);
        wire::put_uint64(&mut out, 2, self.term.0);
        if let Some(conf_state) = &self.conf_state {
            wire::put_bytes(&mut out, 3, &conf_state.to_bytes());
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn messages_as_etcd_3_6_writes_them() {
        let conf_state =
            ConfState { voters: vec![MemberId(0x41f5_eef9_73fc_e2df)], learners: Vec::new() };
        assert_eq!(conf_state.to_bytes(), b"\x08\xdf\xc5\xf3\x9f\x97\xdf\xfb\xfa\x41\x28\x00");
        assert_eq!(conf_state.to_json(), "{\"voters\":[4752967736919646943],\"auto_leave\":false}");
        assert_eq!(SnapshotMark::empty().to_bytes(), b"\x08\x00\x10\x00");
        // 3.7 leaves field 5 out.
        let of_3_7 = ConfState::parse(b"\x08\xdf\xc5\xf3\x9f\x97\xdf\xfb\xfa\x41");
        assert_eq!(of_3_7, Ok(conf_state));
    }

    proptest! {
        #[test]
        fn reads_what_it_writes(a: u64, b: u64, c: u64, data: Vec<u8>, ids: Vec<u64>) {
            let metadata = Metadata { member: MemberId(a), cluster: ClusterId(b) };
            prop_assert_eq!(Metadata::parse(&metadata.to_bytes()), Ok(metadata));
            let state = HardState { term: RaftTerm(a), vote: b, commit: RaftIndex(c) };
            prop_assert_eq!(HardState::parse(&state.to_bytes()), Ok(state));
            let entry = Entry {
                kind: EntryKind::ConfChange, term: RaftTerm(a), index: RaftIndex(b), data: &data,
            };
            let bytes = entry.to_bytes();
            prop_assert_eq!(Entry::parse(&bytes), Ok(entry));
            let ids: Vec<_> = ids.into_iter().map(MemberId).collect();
            let conf_state = ConfState { voters: ids.clone(), learners: ids };
            prop_assert_eq!(ConfState::parse(&conf_state.to_bytes()), Ok(conf_state.clone()));
            let mark = SnapshotMark {
                index: RaftIndex(a), term: RaftTerm(b), conf_state: Some(conf_state),
            };
            prop_assert_eq!(SnapshotMark::parse(&mark.to_bytes()), Ok(mark));
        }
    }
}
