//! etcd transactions: conditions, and the operations to run if they hold and if they do not.

use bytes::Bytes;

use crate::client::Client;
use crate::error::Error;
use crate::kv::{Deleted, Header, Keys, Put, Range, RangeResult};
use crate::method::Method;
use crate::proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;

/// Maximum size of a response, in bytes. It equals that of a range, which a transaction may
/// contain.
const TXN_BYTES_MAX: usize = i32::MAX as usize;

const TXN: Method<pb::TxnRequest, pb::TxnResponse> = pb::TXN.up_to(TXN_BYTES_MAX);

/// A transaction. All of its changes get the same revision.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Txn(pb::TxnRequest);

impl Txn {
    /// A transaction without conditions or operations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    pub fn when(mut self, condition: Compare) -> Self {
        self.0.compare.push(condition.0);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    pub fn then(mut self, op: Op) -> Self {
        self.0.success.push(op.into_request());
        self
    }

    /// Adds an operation that runs if any condition fails.
    pub fn otherwise(mut self, op: Op) -> Self {
        self.0.failure.push(op.into_request());
        self
    }
}

/// A condition on one key.
#[derive(Debug, Clone, PartialEq)]
pub struct Compare(pb::Compare);

/// The operator of a [`Compare`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareIs {
    /// The key's field equals the given value.
    Equal,
    /// The key's field is greater than the given value.
    Greater,
    /// The key's field is less than the given value.
    Less,
    /// The key's field differs from the given value.
    NotEqual,
}

impl Compare {
    /// Compares the key's version, which is 0 if the key does not exist.
    pub fn version(key: impl Into<Bytes>, is: CompareIs, version: i64) -> Self {
        Self::new(key.into(), is, CompareTarget::Version, TargetUnion::Version(version))
    }

    /// Compares the key's create revision, which is 0 if the key does not exist.
    pub fn create_revision(key: impl Into<Bytes>, is: CompareIs, revision: i64) -> Self {
        Self::new(key.into(), is, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    /// Compares the key's mod revision, which is 0 if the key does not exist.
    pub fn mod_revision(key: impl Into<Bytes>, is: CompareIs, revision: i64) -> Self {
        Self::new(key.into(), is, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Compares the key's value. The condition fails if the key does not exist.
    pub fn value(key: impl Into<Bytes>, is: CompareIs, value: impl Into<Bytes>) -> Self {
        Self::new(key.into(), is, CompareTarget::Value, TargetUnion::Value(value.into()))
    }

    fn new(key: Bytes, is: CompareIs, target: CompareTarget, value: TargetUnion) -> Self {
        let result = match is {
            CompareIs::Equal => CompareResult::Equal,
            CompareIs::Greater => CompareResult::Greater,
            CompareIs::Less => CompareResult::Less,
            CompareIs::NotEqual => CompareResult::NotEqual,
        };
        Self(pb::Compare {
            result: result.into(),
            target: target.into(),
            key,
            target_union: Some(value),
        })
    }
}

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Writes a key.
    Put(Put),
    /// Deletes keys.
    Delete(Keys),
    /// Reads keys, including the changes of the preceding operations.
    Range(Range),
}

impl Op {
    fn into_request(self) -> pb::RequestOp {
        let request = match self {
            Self::Put(put) => Request::RequestPut(put.0),
            Self::Delete(Keys { key, range_end }) => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end })
            }
            Self::Range(range) => Request::RequestRange(range.into_request()),
        };
        pb::RequestOp { request: Some(request) }
    }
}

/// The response to a transaction.
#[derive(Debug, Clone, PartialEq)]
pub struct TxnResult {
    /// The response header.
    pub header: Header,
    /// Whether every condition held.
    pub succeeded: bool,
    /// The result of each executed operation, in order.
    pub results: Vec<OpResult>,
}

/// The result of one operation of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub enum OpResult {
    /// The key was written.
    Put,
    /// The keys were deleted.
    Delete(Deleted),
    /// The keys were read.
    Range(RangeResult),
}

impl OpResult {
    fn from_response(op: pb::ResponseOp) -> Option<Self> {
        Some(match op.response? {
            Response::ResponsePut(_) => Self::Put,
            Response::ResponseDeleteRange(deleted) => Self::Delete(deleted.into()),
            Response::ResponseRange(found) => Self::Range(found.into()),
        })
    }
}

impl Client {
    /// Executes a transaction. Fails over as a write, even if it only reads.
    ///
    /// # Errors
    /// [`EtcdFault::TooManyOps`](crate::EtcdFault::TooManyOps),
    /// [`EtcdFault::DuplicateKey`](crate::EtcdFault::DuplicateKey),
    /// [`EtcdFault::RequestTooLarge`](crate::EtcdFault::RequestTooLarge) and those of a write.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResult, Error> {
        let answer = self.write(&TXN, txn.0).await?;
        Ok(TxnResult {
            header: answer.header.into(),
            succeeded: answer.succeeded,
            results: answer.responses.into_iter().filter_map(OpResult::from_response).collect(),
        })
    }
}
