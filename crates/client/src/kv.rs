//! Reading and writing keys.

use bytes::Bytes;

use crate::client::Client;
use crate::error::Error;
use crate::member::Member;
use crate::method::Method;
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb::KeyValue;

/// Maximum size of a range response in bytes, as in etcd's own client. Callers limit the size with
/// [`Range::limit`].
const RANGE_BYTES_MAX: usize = i32::MAX as usize;

const RANGE: Method<pb::RangeRequest, pb::RangeResponse> = pb::RANGE.up_to(RANGE_BYTES_MAX);

/// A key that sorts after almost all real keys, so a range from it is cheap to read.
const HIGH_KEY: &[u8] = b"\xff";

/// The header of every etcd response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The ID of the member that answered.
    pub member_id: u64,
    /// The member's revision at the time of the response.
    pub revision: i64,
    /// The member's raft term.
    pub raft_term: u64,
}

impl From<Option<pb::ResponseHeader>> for Header {
    fn from(header: Option<pb::ResponseHeader>) -> Self {
        let pb::ResponseHeader { cluster_id, member_id, revision, raft_term } =
            header.unwrap_or_default();
        Self { cluster_id, member_id, revision, raft_term }
    }
}

/// A selection of keys: one key, a range, or all keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Keys {
    pub(crate) key: Bytes,
    /// The exclusive end. It is empty for a single key, and one zero byte for an unbounded range.
    pub(crate) range_end: Bytes,
}

impl Keys {
    /// Only `key`.
    pub fn one(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), range_end: Bytes::new() }
    }

    /// All keys.
    pub fn all() -> Self {
        Self { key: Bytes::from_static(b"\0"), range_end: Bytes::from_static(b"\0") }
    }

    /// All keys from `first` on, including `first`.
    pub fn from(first: impl Into<Bytes>) -> Self {
        Self { key: first.into(), range_end: Bytes::from_static(b"\0") }
    }

    /// The part of this range after `key`, which must be in the range.
    pub fn after(&self, key: &[u8]) -> Self {
        Self { key: [key, b"\0"].concat().into(), range_end: self.range_end.clone() }
    }

    /// All keys from `first` (inclusive) to `end` (exclusive).
    pub fn between(first: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { key: first.into(), range_end: end.into() }
    }

    /// Every key that begins with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        // The range ends at the prefix with its last byte below 0xff incremented, and the rest
        // removed.
        match prefix.iter().rposition(|byte| *byte < 0xff) {
            None if prefix.is_empty() => Self::all(),
            None => Self::from(prefix),
            Some(last) => {
                let mut end = prefix[..=last].to_vec();
                end[last] += 1;
                Self { key: prefix, range_end: end.into() }
            }
        }
    }
}

/// A range request. By default it is linearizable and reads the newest revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range(pb::RangeRequest);

impl Range {
    /// Requests these keys and their values.
    pub fn new(Keys { key, range_end }: Keys) -> Self {
        Self(pb::RangeRequest { key, range_end, ..Default::default() })
    }

    /// Limits the number of keys in the response.
    pub fn limit(mut self, keys: i64) -> Self {
        self.0.limit = keys;
        self
    }

    /// Reads the keys as of `revision`.
    pub fn at_revision(mut self, revision: i64) -> Self {
        self.0.revision = revision;
        self
    }

    /// Reads the member's local state, which may be stale. This needs no quorum.
    pub fn serializable(mut self) -> Self {
        self.0.serializable = true;
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Self {
        self.0.keys_only = true;
        self
    }

    /// Requests only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.0.count_only = true;
        self
    }

    pub(crate) fn into_request(self) -> pb::RangeRequest {
        self.0
    }
}

/// The response to a [`Range`].
#[derive(Debug, Clone, PartialEq)]
pub struct RangeResult {
    /// The response header.
    pub header: Header,
    /// The keys, in ascending order.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit excluded some keys.
    pub more: bool,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
}

impl From<pb::RangeResponse> for RangeResult {
    fn from(answer: pb::RangeResponse) -> Self {
        let pb::RangeResponse { header, kvs, more, count } = answer;
        Self { header: header.into(), kvs, more, count }
    }
}

/// A put request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Put(pub(crate) pb::PutRequest);

impl Put {
    /// Sets `key` to `value`, without a lease.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self(pb::PutRequest { key: key.into(), value: value.into(), lease: 0 })
    }

    /// Attaches the key to the lease `id`.
    pub fn lease(mut self, id: i64) -> Self {
        self.0.lease = id;
        self
    }
}

/// The response to a delete request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deleted {
    /// The response header.
    pub header: Header,
    /// Number of deleted keys.
    pub count: i64,
}

impl From<pb::DeleteRangeResponse> for Deleted {
    fn from(answer: pb::DeleteRangeResponse) -> Self {
        Self { header: answer.header.into(), count: answer.deleted }
    }
}

/// The point at which a compaction request returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compaction {
    /// Return when the old revisions can no longer be read.
    Scheduled,
    /// Return when the member has removed the old revisions from its database (etcd's `physical`).
    Finished,
}

impl Client {
    /// Reads keys. Fails over as a read.
    ///
    /// # Errors
    /// [`EtcdFault::Compacted`](crate::EtcdFault::Compacted) or
    /// [`EtcdFault::FutureRevision`](crate::EtcdFault::FutureRevision) if the revision is not
    /// available.
    pub async fn range(&self, range: Range) -> Result<RangeResult, Error> {
        Ok(self.read(&RANGE, range.into_request()).await?.into())
    }

    /// The cluster's current revision, from a minimal linearizable read. Later responses have at
    /// least this revision, unless their member lags. Fails over as a read.
    ///
    /// # Errors
    /// [`EtcdFault::PermissionDenied`](crate::EtcdFault::PermissionDenied) if the user may read
    /// only some keys.
    pub async fn linearizable_revision(&self) -> Result<i64, Error> {
        Ok(self.header().await?.revision)
    }

    /// The response header of a minimal linearizable read. Fails over as a read.
    ///
    /// # Errors
    /// Those of [`Client::linearizable_revision`].
    pub async fn header(&self) -> Result<Header, Error> {
        // etcd counts every key in the range, whatever the limit, and blocks writes while it does
        // (`server/storage/mvcc/index.go`, `Revisions`). The range must therefore be nearly empty.
        let few = Range::new(Keys::from(HIGH_KEY)).keys_only().limit(1);
        Ok(self.range(few).await?.header)
    }

    /// Whether `revision` can still be read and watched, because it has not been compacted.
    ///
    /// # Errors
    /// Those of [`Client::range`], except for
    /// [`EtcdFault::Compacted`](crate::EtcdFault::Compacted).
    pub async fn has_revision(&self, revision: i64) -> Result<bool, Error> {
        match self.range(Range::new(Keys::from(HIGH_KEY)).count_only().at_revision(revision)).await
        {
            Err(error) if error.etcd_fault() == Some(crate::EtcdFault::Compacted) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Writes a key. Fails over as a write.
    ///
    /// # Errors
    /// For example [`EtcdFault::NoSpace`](crate::EtcdFault::NoSpace) or
    /// [`EtcdFault::LeaseNotFound`](crate::EtcdFault::LeaseNotFound).
    pub async fn put(&self, put: Put) -> Result<Header, Error> {
        Ok(self.write(&pb::PUT, put.0).await?.header.into())
    }

    /// Deletes keys. Fails over as a write.
    pub async fn delete(&self, Keys { key, range_end }: Keys) -> Result<Deleted, Error> {
        let request = pb::DeleteRangeRequest { key, range_end };
        Ok(self.write(&pb::DELETE_RANGE, request).await?.into())
    }

    /// Compacts the history before `revision`. Fails over as a write.
    ///
    /// # Errors
    /// [`EtcdFault::Compacted`](crate::EtcdFault::Compacted) if that revision is already compacted.
    pub async fn compact(&self, revision: i64, answer: Compaction) -> Result<Header, Error> {
        let physical = answer == Compaction::Finished;
        let request = pb::CompactionRequest { revision, physical };
        let call = async |member: &Member| {
            let timeouts = member.timeouts();
            let within = if physical { timeouts.scan } else { timeouts.command };
            member.call_within(within, &pb::COMPACT, request).await
        };
        Ok(self.first(Error::was_not_executed, call).await?.header.into())
    }
}

impl Member {
    /// A serializable read of no real key at `revision` (0: the newest). `None` if this member has
    /// compacted that revision.
    ///
    /// # Errors
    /// Those of [`Member::range`], except for [`EtcdFault::Compacted`](crate::EtcdFault::Compacted).
    pub async fn read_at(&self, revision: i64) -> Result<Option<Header>, Error> {
        let range =
            Range::new(Keys::from(HIGH_KEY)).count_only().serializable().at_revision(revision);
        match self.range(range).await {
            Err(error) if error.etcd_fault() == Some(crate::EtcdFault::Compacted) => Ok(None),
            answer => answer.map(|answer| Some(answer.header)),
        }
    }

    /// Reads keys through this member.
    ///
    /// # Errors
    /// Those of [`Client::range`].
    pub async fn range(&self, range: Range) -> Result<RangeResult, Error> {
        Ok(self.call(&RANGE, range.into_request()).await?.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        for (prefix, want) in [
            (&b"a"[..], &b"b"[..]),
            (b"a/", b"a0"),
            (b"a\xff", b"b"),
            (b"\xff\xff", b"\0"),
            (b"", b"\0"),
        ] {
            assert_eq!(Keys::prefix(prefix).range_end, want, "{prefix:?}");
        }
        assert_eq!(Keys::prefix(""), Keys::all());
    }
}
