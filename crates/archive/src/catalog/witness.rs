//! Stores member hashes (witnesses): HashKV results from etcd members, which verification compares
//! with the archived data.

use super::{Archive, object};
use crate::error::Error;
use crate::format::header::{MAX_HEADER_LEN, Moment, ObjectFacts};
use crate::format::witness::WitnessBody;
use crate::format::{ObjectKind, TimelineId};
use crate::names;
use crate::store::ListedObject;
use rekindle_etcd::{ClusterId, MemberId, RaftIndex, RaftTerm, Revision};

/// A HashKV result reported by a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHash {
    /// The ID of the member's cluster.
    pub cluster: ClusterId,
    /// The member's ID.
    pub member: MemberId,
    /// The member's raft term.
    pub term: RaftTerm,
    /// The member's etcd version.
    pub etcd_version: String,
    /// The revision up to which the member hashed.
    pub revision: Revision,
    /// The member's compact revision. For a hash that it computed while compacting at `revision`,
    /// this is the previous compact revision.
    pub compact: Option<Revision>,
    /// The time of the HashKV request.
    pub at: Moment,
    /// The reported hash and the duration of the request.
    pub response: WitnessBody,
}

/// A member hash as listed in the archive, without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessEntry {
    /// The object name, relative to the archive.
    pub name: String,
    /// The size of the object in bytes.
    pub bytes: u64,
    /// The fields of the object's header.
    pub facts: ObjectFacts,
}

impl Archive {
    /// Stores a member hash in a timeline, and returns the object name.
    pub fn add_witness(
        &self,
        timeline: TimelineId,
        hash: &MemberHash,
        now: Moment,
    ) -> Result<String, Error> {
        let facts = ObjectFacts {
            kind: ObjectKind::Witness,
            archive: self.id(),
            timeline,
            id: object::random_id()?,
            first: hash.revision,
            last: hash.revision,
            compact: hash.compact,
            term: hash.term,
            index: RaftIndex::default(),
            state_at: hash.at,
            ended_at: now,
            records: 0,
            keys: 0,
            logical_bytes: 0,
            new_bytes: 0,
            cluster: hash.cluster,
            member: hash.member,
            etcd_version: hash.etcd_version.clone(),
            has_erased: false,
        };
        let built = object::build(self, &facts, &[&hash.response.encode()])?;
        let name = names::witness(timeline, facts.last, facts.id);
        self.store().create(&name, built.bytes)?;
        Ok(name)
    }

    /// Stores member hashes, except those of a revision for which the timeline has hashes already.
    pub fn add_new_witnesses(
        &self,
        timeline: TimelineId,
        hashes: &[MemberHash],
        now: Moment,
    ) -> Result<(), Error> {
        let listed = self.store().list(&names::witnesses(timeline))?;
        let is_stored =
            |revision| listed.iter().any(|it| names::parse_witness(&it.name) == Some(revision));
        for hash in hashes.iter().filter(|hash| !is_stored(hash.revision)) {
            self.add_witness(timeline, hash, now)?;
        }
        Ok(())
    }

    /// Lists the member hashes in revision order. Unreadable ones are skipped here and reported by
    /// verification.
    pub fn witnesses(&self) -> Result<Vec<WitnessEntry>, Error> {
        self.last_witnesses(usize::MAX)
    }

    /// Like [`Self::witnesses`], but only the `count` with the highest revisions.
    pub fn last_witnesses(&self, count: usize) -> Result<Vec<WitnessEntry>, Error> {
        let mut listed = self.list_without_unmerged(names::TIMELINES)?;
        listed.retain(|found| names::parse_witness(&found.name).is_some());
        listed.sort_by_key(|found| std::cmp::Reverse(names::parse_witness(&found.name)));
        listed.truncate(count);
        let starts = self.store().read_starts(listed.clone(), MAX_HEADER_LEN as u64);
        let entry = |(ListedObject { name, bytes }, start): (_, Result<bytes::Bytes, _>)| {
            let full_name = self.store().full_name(&name);
            let header = object::parse(self, &full_name, ObjectKind::Witness, &start.ok()?).ok()?;
            Some(WitnessEntry { name, bytes, facts: header.facts })
        };
        let mut found: Vec<_> = listed.into_iter().zip(starts).filter_map(entry).collect();
        found.sort_by_key(|entry| (entry.facts.last, entry.facts.state_at));
        Ok(found)
    }

    /// Reads the body of a member hash.
    ///
    /// # Errors
    /// [`Error::Store`]; [`Error::Corrupt`] or a signature or key error if the object cannot be
    /// trusted.
    pub fn read_witness(&self, entry: &WitnessEntry) -> Result<WitnessBody, Error> {
        read(self, entry)
    }
}

/// Fetches and verifies the body of a member hash.
pub(crate) fn read(archive: &Archive, entry: &WitnessEntry) -> Result<WitnessBody, Error> {
    let bytes = archive.store().read(&entry.name, entry.bytes)?;
    check(archive, &entry.name, bytes)
}

/// Verifies and parses a member hash object.
pub(crate) fn check(
    archive: &Archive,
    name: &str,
    bytes: bytes::Bytes,
) -> Result<WitnessBody, Error> {
    let full_name = archive.store().full_name(name);
    let opened = object::open(archive, &full_name, ObjectKind::Witness, bytes)?;
    let damaged = |error| Error::corrupt(&full_name, error);
    let facts = &opened.header.facts;
    let own = names::witness(facts.timeline, facts.last, facts.id);
    match own == name {
        true => WitnessBody::parse(&opened.content).map_err(damaged),
        false => Err(damaged(crate::format::FormatError::Invalid { what: "the object name" })),
    }
}
