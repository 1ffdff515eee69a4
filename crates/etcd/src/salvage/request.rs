//! The request in a WAL entry, decoded far enough to tell what it may write.
//!
//! Source: etcd `api/etcdserverpb/raft_internal.proto` and `rpc.proto`.

use crate::lease::Lease;
use crate::raft::{Entry, EntryKind};
use crate::wire::{Fields, WireFault};

/// Transactions that are nested deeper are not decoded.
const DEPTH_MAX: usize = 32;

/// The end of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End {
    Before(Vec<u8>),
    Unbounded,
}

impl End {
    pub(super) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end.as_slice(),
            Self::Unbounded => true,
        }
    }
}

/// A write operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op<'a> {
    /// `value` is `None` if the put keeps the current value.
    Put {
        key: &'a [u8],
        value: Option<&'a [u8]>,
        lease: i64,
    },
    Delete {
        key: &'a [u8],
        range_end: &'a [u8],
    },
}

impl<'a> Op<'a> {
    /// The keys that the operation may change.
    pub(super) fn span(&self) -> (&'a [u8], End) {
        match *self {
            Self::Put { key, .. } | Self::Delete { key, range_end: [] } => {
                (key, End::Before([key, &[0]].concat()))
            }
            Self::Delete { key, range_end: [0] } => (key, End::Unbounded),
            Self::Delete { key, range_end } => (key, End::Before(range_end.to_vec())),
        }
    }
}

/// A set of keys, as ascending ranges that do not overlap.
#[derive(Clone, Debug, Default)]
pub(super) struct KeySet(Vec<(Vec<u8>, End)>);

impl<'a> FromIterator<Op<'a>> for KeySet {
    fn from_iter<I: IntoIterator<Item = Op<'a>>>(ops: I) -> Self {
        let spans = ops.into_iter().map(|op| op.span());
        let mut spans: Vec<_> = spans.map(|(key, end)| (key.to_vec(), end)).collect();
        spans.sort_unstable();
        spans.dedup_by(|next, kept| {
            let overlaps = kept.1.is_after(&next.0);
            if overlaps && next.1 > kept.1 {
                kept.1 = next.1.clone();
            }
            overlaps
        });
        Self(spans)
    }
}

impl KeySet {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let after = self.0.partition_point(|(start, _)| start.as_slice() <= key);
        after.checked_sub(1).and_then(|at| self.0.get(at)).is_some_and(|(_, end)| end.is_after(key))
    }
}

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The request changes nothing that a snapshot must contain.
    Harmless,
    /// The request runs all of its operations in order.
    Simple,
    /// The effect depends on etcd logic that is not reimplemented here. The text describes the
    /// request.
    Complex(&'static str),
    Grant(Lease),
    Revoke(i64),
    /// The request changes users or roles.
    Permissions,
    /// The request turns authentication or an alarm on or off. The text describes the request.
    Switch(&'static str),
    /// The request cannot be decoded, and may have changed any key.
    Unknown,
}

/// A decoded entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request<'a> {
    pub index: u64,
    pub kind: Kind,
    /// The operations of all branches that can run.
    pub ops: Vec<Op<'a>>,
    /// Upper bound of the number of records that it writes.
    pub records_max: i64,
    /// The auth revision in its header, if the header names the user root.
    pub root_revision: Option<u64>,
}

impl<'a> Request<'a> {
    pub(super) fn of(entry: &Entry<'a>) -> Self {
        let is_membership = matches!(entry.kind, EntryKind::ConfChange | EntryKind::ConfChangeV2);
        Self::parse(entry.index.0, if is_membership { &[] } else { entry.data })
    }

    /// Decodes the data of a normal entry.
    pub(super) fn parse(index: u64, data: &'a [u8]) -> Self {
        let (kind, ops) = (Kind::Harmless, Vec::new());
        let mut request = Self { index, kind, ops, records_max: 0, root_revision: None };
        if request.read(data).is_err() || request.kind == Kind::Unknown {
            (request.kind, request.records_max) = (Kind::Unknown, i64::MAX);
        } else if request.records_max == 0
            && matches!(request.kind, Kind::Simple | Kind::Complex(_))
        {
            request.kind = Kind::Harmless;
        }
        request
    }

    /// A noun phrase for the report.
    pub(super) fn name(&self) -> &'static str {
        match (self.kind, self.ops.as_slice()) {
            (Kind::Complex(name) | Kind::Switch(name), _) => name,
            (Kind::Simple, [Op::Put { .. }]) => "a put",
            (Kind::Simple, [Op::Delete { .. }]) => "a delete",
            (Kind::Simple, _) => "a transaction",
            (Kind::Grant(_), _) => "a lease grant",
            (Kind::Revoke(_), _) => "a lease revocation",
            (Kind::Permissions, _) => "a change of users or roles",
            (Kind::Harmless | Kind::Unknown, _) => "an unknown request",
        }
    }

    /// The key, value and lease of each put.
    pub(super) fn puts(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>, i64)> {
        self.ops.iter().filter_map(|op| match *op {
            Op::Put { key, value, lease } => Some((key, value, lease)),
            Op::Delete { .. } => None,
        })
    }

    fn read(&mut self, data: &'a [u8]) -> Result<(), WireFault> {
        for field in Fields::of(data) {
            let field = field?;
            match field.number {
                // A v2 request, or the method of one that is not wrapped.
                2 => break,
                // ID, range, compaction, lease checkpoint, login, auth reads, cluster attributes.
                1 | 3 | 7 | 11 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900 => {}
                4..=6 => {
                    self.kind = Kind::Simple;
                    // A RequestOp has the same operations, numbered from 2.
                    self.records_max = self.read_op(field.number - 2, field.bytes()?, 0)?;
                }
                8 => {
                    let grant = field.bytes()?;
                    self.kind = Kind::Grant(Lease { id: int(grant, 2)?, ttl_s: int(grant, 1)? });
                }
                9 => {
                    self.kind = Kind::Revoke(int(field.bytes()?, 1)?);
                    self.records_max = i64::MAX;
                }
                10 if int(field.bytes()?, 1)? == 0 => {}
                10 => self.kind = Kind::Switch("an alarm change"),
                100 => {
                    let header = field.bytes()?;
                    let revision = int(header, 3)?.cast_unsigned();
                    self.root_revision = (bytes(header, 2)? == b"root").then_some(revision);
                }
                1000 | 1011 => self.kind = Kind::Switch("a change of authentication"),
                1100..=1204 => self.kind = Kind::Permissions,
                _ => self.kind = Kind::Unknown,
            }
        }
        Ok(())
    }

    /// Reads the field `number` of a RequestOp, and returns how many records it can write.
    fn read_op(&mut self, number: u32, op: &'a [u8], depth: usize) -> Result<i64, WireFault> {
        match number {
            1 => {
                // A compacted or future revision fails the whole transaction.
                if int(op, 4)? != 0 {
                    self.mark_complex("a transaction that reads a past revision");
                }
                Ok(0)
            }
            2 => {
                let value = (int(op, 5)? == 0).then_some(bytes(op, 2)?);
                if value.is_none() || int(op, 6)? != 0 {
                    self.mark_complex("a put that keeps the value or lease");
                }
                self.ops.push(Op::Put { key: bytes(op, 1)?, value, lease: int(op, 3)? });
                Ok(1)
            }
            3 => {
                let range_end = bytes(op, 2)?;
                self.ops.push(Op::Delete { key: bytes(op, 1)?, range_end });
                Ok(if range_end.is_empty() { 1 } else { i64::MAX })
            }
            4 if depth < DEPTH_MAX => {
                if !Fields::of(op).flatten().any(|field| field.number == 1) {
                    return self.read_branch(op, 2, depth);
                }
                self.mark_complex("a conditional transaction");
                Ok(self.read_branch(op, 2, depth)?.max(self.read_branch(op, 3, depth)?))
            }
            _ => {
                self.kind = Kind::Unknown;
                Ok(0)
            }
        }
    }

    fn read_branch(&mut self, txn: &'a [u8], branch: u32, depth: usize) -> Result<i64, WireFault> {
        let mut records = 0_i64;
        for field in Fields::of(txn) {
            let field = field?;
            if field.number == branch {
                for op in Fields::of(field.bytes()?) {
                    let op = op?;
                    let more = self.read_op(op.number, op.bytes()?, depth + 1)?;
                    records = records.saturating_add(more);
                }
            }
        }
        Ok(records)
    }

    fn mark_complex(&mut self, name: &'static str) {
        if self.kind == Kind::Simple {
            self.kind = Kind::Complex(name);
        }
    }
}

fn int(message: &[u8], number: u32) -> Result<i64, WireFault> {
    Fields::of(message).try_fold(0, |found, field| {
        field.and_then(|field| if field.number == number { field.int64() } else { Ok(found) })
    })
}

fn bytes(message: &[u8], number: u32) -> Result<&[u8], WireFault> {
    Fields::of(message).try_fold([].as_slice(), |found, field| {
        field.and_then(|field| if field.number == number { field.bytes() } else { Ok(found) })
    })
}
