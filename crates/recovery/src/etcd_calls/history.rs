//! Compares a copy of the data with a running cluster, by reading some of the copy's writes from it.

use rekindle_archive::Archive;
use rekindle_archive::points::HistoryEnd;
use rekindle_archive::position::{Position, Relation};
use rekindle_client::{Client, Error, EtcdFault, Keys, Range};
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};

/// Longer keys would not fit into a command line.
const KEY_BYTES_MAX: usize = 512;
/// Number of an archive's last revisions whose writes the cluster is asked for.
const ARCHIVED_REVISIONS: i64 = 32;

/// A write that identifies a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Write {
    pub revision: i64,
    /// The revision at which the key was created, or 0 for a deletion.
    pub created: i64,
    pub key: Vec<u8>,
    /// The first bytes of the value's BLAKE3 hash.
    pub digest: u32,
}

/// What a cluster shows of a [`Write`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteState {
    Present,
    /// The cluster had another version of the key at that revision, or none.
    Contradicted,
    /// The cluster has not reached that revision.
    Future,
    /// The revision is compacted, and the key has a later version.
    Overwritten,
    /// Nothing is left of the key, which proves nothing: the revision is compacted, or the write is a deletion.
    Absent,
}

impl Write {
    /// `None` unless the key version has a short key.
    pub(crate) fn of(record: RecordKey, kv: &KeyValue<'_>) -> Option<Self> {
        (1..=KEY_BYTES_MAX).contains(&kv.key.len()).then(|| Self {
            revision: record.revision.get(),
            created: if record.tombstone { 0 } else { kv.create_revision },
            key: kv.key.to_vec(),
            digest: digest_of(kv.value),
        })
    }

    /// One write of each of a history's last revisions. A put is the better evidence.
    pub(crate) fn last_in(archive: &Archive, end: HistoryEnd) -> Result<Vec<Self>, Failure> {
        let unread = |why: &str| {
            Failure::new(Code::Failed, format!("{why}, so only the revision was checked"))
        };
        if !archive.can_decrypt() {
            return Err(unread("this command has no private key of the archive"));
        }
        let first = Revision::new(end.revision.get() - ARCHIVED_REVISIONS).unwrap_or_default();
        let mut writes = std::collections::BTreeMap::new();
        let add = |record: RecordKey, kv: &KeyValue<'_>, _| {
            if !record.tombstone || !writes.contains_key(&record.revision) {
                writes.extend(Self::of(record, kv).map(|write| (record.revision, write)));
            }
        };
        let faults =
            match archive.scan_versions(&[(end.timeline, end.revision)], first, |_| true, add) {
                // A full backup has taken the place of the objects in cold storage.
                Err(error) if error.is_cold() && !writes.is_empty() => Vec::new(),
                faults => faults?,
            };
        if !faults.is_empty() {
            return Err(unread("the last archived writes are corrupt, or belong to two histories"));
        }
        Ok(writes.into_values().collect())
    }

    async fn state_in(&self, client: &Client) -> Result<WriteState, Error> {
        let range = Range::new(Keys::one(self.key.clone()));
        let version = match client.range(range.clone().at_revision(self.revision)).await {
            Err(error) if error.etcd_fault() == Some(EtcdFault::FutureRevision) => {
                return Ok(WriteState::Future);
            }
            Err(error) if error.etcd_fault() == Some(EtcdFault::Compacted) => {
                // A compaction keeps the current version of each key, and its creation revision.
                let current = client.range(range).await?.kvs.pop();
                let Some(kv) = current.filter(|kv| kv.create_revision <= self.revision) else {
                    return Ok(WriteState::Absent);
                };
                if kv.mod_revision > self.revision && kv.create_revision == self.created {
                    return Ok(WriteState::Overwritten);
                }
                Some(kv)
            }
            found => found?.kvs.pop(),
        };
        if version.is_none() && self.created == 0 {
            return Ok(WriteState::Absent);
        }
        let is_same = version.is_some_and(|kv| {
            kv.mod_revision == self.revision && digest_of(&kv.value) == self.digest
        });
        Ok(if is_same { WriteState::Present } else { WriteState::Contradicted })
    }
}

fn digest_of(value: &[u8]) -> u32 {
    u32::from_le_bytes(blake3::hash(value).as_bytes().first_chunk().copied().unwrap_or_default())
}

/// How a copy at `revision`, which has `writes`, relates to the cluster.
pub(crate) async fn relation_to_cluster(
    client: &Client,
    revision: i64,
    writes: &[Write],
) -> Result<Relation, Error> {
    let is_denial = |error: &Error| error.etcd_fault() == Some(EtcdFault::PermissionDenied);
    // A user who may read only some keys gets no revision, but those keys can prove a fork.
    let (present, mut denial) = match client.linearizable_revision().await {
        Err(error) if is_denial(&error) => (revision, Some(error)),
        present => (present?, None),
    };
    let [mut own, mut cluster] = [revision, present].map(Position::at);
    for write in writes {
        let differs = match write.state_in(client).await {
            Ok(WriteState::Present) => false,
            Ok(WriteState::Contradicted) => true,
            Ok(WriteState::Future | WriteState::Overwritten | WriteState::Absent) => continue,
            Err(error) if is_denial(&error) => {
                denial = Some(error);
                continue;
            }
            Err(error) => return Err(error),
        };
        own.add_digest(write.revision, 0);
        cluster.add_digest(write.revision, differs.into());
        // A later request may fail, and cannot change the result.
        if differs {
            break;
        }
    }
    match (own.compare(&cluster), denial) {
        (relation @ Relation::Forked { .. }, _) | (relation, None) => Ok(relation),
        (_, Some(denial)) => Err(denial),
    }
}

/// Whether the cluster no longer has `revision`.
pub(crate) async fn is_compacted(client: &Client, revision: i64) -> Result<bool, Error> {
    match client.range(Range::new(Keys::one(vec![0])).at_revision(revision)).await {
        Err(error) if error.etcd_fault() == Some(EtcdFault::PermissionDenied) => Ok(true),
        Err(error) if error.etcd_fault() == Some(EtcdFault::Compacted) => Ok(true),
        found => found.map(|_| false),
    }
}

/// Whether the cluster proves that it has the last put of `writes`, and contradicts no later deletion.
pub(crate) async fn has_last(client: &Client, writes: &[Write]) -> Result<bool, Error> {
    let mut deleted = Vec::new();
    for write in writes.iter().rev() {
        match write.state_in(client).await? {
            WriteState::Absent if write.created == 0 => deleted.push(&write.key),
            WriteState::Absent if deleted.contains(&&write.key) => {}
            WriteState::Overwritten => return Ok(write.created == write.revision),
            state => return Ok(state == WriteState::Present),
        }
    }
    Ok(false)
}

/// Whether the cluster contradicts one of `writes`, or has no trace of any. The last one proves all others.
pub(crate) async fn lacks(client: &Client, writes: &[Write]) -> Result<bool, Error> {
    let mut has_trace = writes.is_empty();
    for write in writes.iter().rev() {
        match write.state_in(client).await? {
            WriteState::Contradicted | WriteState::Future => return Ok(true),
            WriteState::Present if writes.last() == Some(write) => return Ok(false),
            WriteState::Present | WriteState::Overwritten => has_trace = true,
            WriteState::Absent => {}
        }
    }
    Ok(!has_trace)
}
