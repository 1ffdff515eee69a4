//! The request in a WAL entry, decoded.
//!
//! Source: etcd `api/etcdserverpb/raft_internal.proto` and `rpc.proto`.

use crate::lease::Lease;
use crate::raft::{Entry, EntryKind};
use crate::wire::{Fields, WireFault};
use std::cmp::Ordering;

/// Transactions that are nested deeper are not decoded.
pub(super) const DEPTH_MAX: usize = 32;

/// The end of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Vec<u8>),
    Unbounded,
}

impl End {
    /// The end of the range that has only `key`.
    pub(crate) fn after(key: &[u8]) -> Self {
        Self::Before([key, &[0]].concat())
    }

    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end.as_slice(),
            Self::Unbounded => true,
        }
    }
}

/// A range of keys: its first key, and its end.
pub(crate) type Span<'a> = (&'a [u8], End);

/// The keys that a key and a range end of etcd's API stand for.
pub(super) fn span<'a>(key: &'a [u8], range_end: &[u8]) -> Span<'a> {
    match range_end {
        [] => (key, End::after(key)),
        [0] => (key, End::Unbounded),
        _ => (key, End::Before(range_end.to_vec())),
    }
}

/// A write operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op<'a> {
    /// `value` and `lease` are `None` if the put keeps the current one.
    Put {
        key: &'a [u8],
        value: Option<&'a [u8]>,
        lease: Option<i64>,
    },
    Delete {
        key: &'a [u8],
        range_end: &'a [u8],
    },
}

impl<'a> Op<'a> {
    /// The keys that the operation may change.
    pub(crate) fn span(&self) -> Span<'a> {
        match *self {
            Self::Put { key, .. } => span(key, &[]),
            Self::Delete { key, range_end } => span(key, range_end),
        }
    }
}

/// The property of a key that a comparison reads, and its operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target<'a> {
    Version(i64),
    Created(i64),
    Modified(i64),
    Value(&'a [u8]),
    Lease(i64),
}

/// A condition of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Compare<'a> {
    key: &'a [u8],
    range_end: &'a [u8],
    pub target: Target<'a>,
    /// How the property must compare with the operand; with `is_negated`, how it must not.
    pub ordering: Ordering,
    pub is_negated: bool,
}

impl<'a> Compare<'a> {
    /// `None` for an unknown target or operator. An operand of another target counts as 0.
    fn parse(message: &'a [u8]) -> Result<Option<Self>, WireFault> {
        let (ordering, is_negated) = match int(message, 1)? {
            0 => (Ordering::Equal, false),
            1 => (Ordering::Greater, false),
            2 => (Ordering::Less, false),
            3 => (Ordering::Equal, true),
            _ => return Ok(None),
        };
        let target = match int(message, 2)? {
            0 => Target::Version(int(message, 4)?),
            1 => Target::Created(int(message, 5)?),
            2 => Target::Modified(int(message, 6)?),
            3 => Target::Value(bytes(message, 7)?),
            4 => Target::Lease(int(message, 8)?),
            _ => return Ok(None),
        };
        let (key, range_end) = (bytes(message, 3)?, bytes(message, 64)?);
        Ok(Some(Self { key, range_end, target, ordering, is_negated }))
    }

    /// The keys that the comparison reads.
    pub(crate) fn span(&self) -> Span<'a> {
        span(self.key, self.range_end)
    }
}

/// A part of a request that writes, or that can fail the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// A read of a past revision.
    ReadAt(i64),
    Write(Op<'a>),
    Txn {
        compares: Vec<Compare<'a>>,
        success: Vec<Step<'a>>,
        failure: Vec<Step<'a>>,
    },
}

impl Step<'_> {
    /// Upper bound of the number of records that `steps` write.
    fn records_max(steps: &[Self]) -> i64 {
        let of = |step: &Self| match step {
            Self::ReadAt(_) => 0,
            Self::Write(Op::Put { .. } | Op::Delete { range_end: [], .. }) => 1,
            Self::Write(Op::Delete { .. }) => i64::MAX,
            Self::Txn { success, failure, .. } => {
                Self::records_max(success).max(Self::records_max(failure))
            }
        };
        steps.iter().map(of).fold(0, i64::saturating_add)
    }
}

/// A set of keys, as ascending ranges that do not overlap.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySet(Vec<(Vec<u8>, End)>);

impl<'a> FromIterator<Span<'a>> for KeySet {
    fn from_iter<I: IntoIterator<Item = Span<'a>>>(spans: I) -> Self {
        let spans = spans.into_iter().filter(|(key, end)| end.is_after(key));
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
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let after = self.0.partition_point(|(start, _)| start.as_slice() <= key);
        after.checked_sub(1).and_then(|at| self.0.get(at)).is_some_and(|(_, end)| end.is_after(key))
    }

    pub(crate) fn overlaps(&self, (start, end): &Span<'_>) -> bool {
        let first = self.0.partition_point(|(_, own_end)| !own_end.is_after(start));
        self.0.get(first).is_some_and(|(own_start, _)| end.is_after(own_start))
    }
}

/// What a request turns on or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Switch {
    Alarm,
    /// Authentication, and whether it is turned on.
    Auth(bool),
}

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The request changes nothing that a snapshot must contain.
    Harmless,
    /// The request runs all of its operations in order.
    Simple,
    /// The request writes, depending on the state of keys. The text describes the request.
    Complex(&'static str),
    Grant(Lease),
    Revoke(i64),
    Compact(i64),
    /// The request changes users or roles.
    Permissions,
    Switch(Switch),
    /// The request cannot be decoded, and may have changed any key.
    Unknown,
}

/// The header of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller<'a> {
    pub request_id: u64,
    /// Empty if the request has no user.
    pub user: &'a [u8],
    /// The auth revision at which the user was authenticated.
    pub auth_revision: u64,
}

/// A decoded entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request<'a> {
    pub index: u64,
    pub kind: Kind,
    /// The operations of all branches that can run.
    pub ops: Vec<Op<'a>>,
    /// The comparisons of all transactions in it.
    pub compares: Vec<Compare<'a>>,
    /// The put, delete or transaction, if it is one.
    pub steps: Vec<Step<'a>>,
    /// Upper bound of the number of records that it writes.
    pub records_max: i64,
    pub caller: Caller<'a>,
    /// The field number and the message of a write, or of a change of users or roles.
    pub body: (u32, &'a [u8]),
}

impl<'a> Request<'a> {
    pub(crate) fn of(entry: &Entry<'a>) -> Self {
        let is_membership = matches!(entry.kind, EntryKind::ConfChange | EntryKind::ConfChangeV2);
        Self::parse(entry.index.0, if is_membership { &[] } else { entry.data })
    }

    /// Decodes the data of a normal entry.
    pub(crate) fn parse(index: u64, data: &'a [u8]) -> Self {
        let mut request = Self {
            index,
            kind: Kind::Harmless,
            ops: Vec::new(),
            compares: Vec::new(),
            steps: Vec::new(),
            records_max: 0,
            caller: Caller::default(),
            body: (0, &[]),
        };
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
    pub(crate) fn name(&self) -> &'static str {
        match (self.kind, self.ops.as_slice()) {
            (Kind::Complex(name), _) => name,
            (Kind::Switch(Switch::Alarm), _) => "an alarm change",
            (Kind::Switch(Switch::Auth(_)), _) => "a change of authentication",
            (Kind::Compact(_), _) => "a compaction",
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
    pub(crate) fn puts(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>, i64)> {
        self.ops.iter().filter_map(|op| match *op {
            Op::Put { key, value, lease } => Some((key, value, lease.unwrap_or(0))),
            Op::Delete { .. } => None,
        })
    }

    fn read(&mut self, data: &'a [u8]) -> Result<(), WireFault> {
        for field in Fields::of(data) {
            let field = field?;
            match field.number {
                // A v2 request, or the method of one that is not wrapped.
                2 => break,
                // ID, range, lease checkpoint, login, auth reads, cluster attributes.
                1 | 3 | 11 | 1012 | 1013 | 1102 | 1106 | 1107 | 1202 | 1300..=1302 | 9900 => {}
                4..=6 => {
                    self.kind = Kind::Simple;
                    self.body = (field.number, field.bytes()?);
                    // A RequestOp has the same operations, numbered from 2.
                    self.steps =
                        Vec::from_iter(self.read_op(field.number - 2, field.bytes()?, 0)?);
                    self.records_max = Step::records_max(&self.steps);
                }
                7 => self.kind = Kind::Compact(int(field.bytes()?, 1)?),
                8 => {
                    let grant = field.bytes()?;
                    self.kind = Kind::Grant(Lease { id: int(grant, 2)?, ttl_s: int(grant, 1)? });
                }
                9 => {
                    self.kind = Kind::Revoke(int(field.bytes()?, 1)?);
                    self.records_max = i64::MAX;
                }
                10 if int(field.bytes()?, 1)? == 0 => {}
                10 => self.kind = Kind::Switch(Switch::Alarm),
                100 => {
                    let header = field.bytes()?;
                    self.caller = Caller {
                        request_id: int(header, 1)?.cast_unsigned(),
                        user: bytes(header, 2)?,
                        auth_revision: int(header, 3)?.cast_unsigned(),
                    };
                }
                1000 | 1011 => self.kind = Kind::Switch(Switch::Auth(field.number == 1000)),
                1100..=1204 => {
                    self.kind = Kind::Permissions;
                    self.body = (field.number, field.bytes()?);
                }
                _ => self.kind = Kind::Unknown,
            }
        }
        Ok(())
    }

    /// Reads the field `number` of a RequestOp. Returns `None` if it has no effect on the request.
    fn read_op(
        &mut self,
        number: u32,
        op: &'a [u8],
        depth: usize,
    ) -> Result<Option<Step<'a>>, WireFault> {
        let write = match number {
            1 => {
                let revision = int(op, 4)?;
                if revision != 0 {
                    self.mark_complex("a transaction that reads a past revision");
                }
                return Ok((revision != 0).then_some(Step::ReadAt(revision)));
            }
            2 => {
                let value = (int(op, 5)? == 0).then_some(bytes(op, 2)?);
                let lease = (int(op, 6)? == 0).then_some(int(op, 3)?);
                if value.is_none() || lease.is_none() {
                    self.mark_complex("a put that keeps the value or lease");
                }
                Op::Put { key: bytes(op, 1)?, value, lease }
            }
            3 => Op::Delete { key: bytes(op, 1)?, range_end: bytes(op, 2)? },
            4 if depth < DEPTH_MAX => return self.read_txn(op, depth).map(Some),
            _ => {
                self.kind = Kind::Unknown;
                return Ok(None);
            }
        };
        self.ops.push(write);
        Ok(Some(Step::Write(write)))
    }

    fn read_txn(&mut self, txn: &'a [u8], depth: usize) -> Result<Step<'a>, WireFault> {
        let mut compares = Vec::new();
        for field in Fields::of(txn) {
            let field = field?;
            if field.number == 1 {
                self.mark_complex("a conditional transaction");
                match Compare::parse(field.bytes()?)? {
                    Some(compare) => compares.push(compare),
                    None => self.kind = Kind::Unknown,
                }
            }
        }
        self.compares.extend(&compares);
        let success = self.read_branch(txn, 2, depth)?;
        let failure =
            if compares.is_empty() { Vec::new() } else { self.read_branch(txn, 3, depth)? };
        Ok(Step::Txn { compares, success, failure })
    }

    fn read_branch(
        &mut self,
        txn: &'a [u8],
        branch: u32,
        depth: usize,
    ) -> Result<Vec<Step<'a>>, WireFault> {
        let mut steps = Vec::new();
        for field in Fields::of(txn) {
            let field = field?;
            if field.number == branch {
                for op in Fields::of(field.bytes()?) {
                    let op = op?;
                    steps.extend(self.read_op(op.number, op.bytes()?, depth + 1)?);
                }
            }
        }
        Ok(steps)
    }

    fn mark_complex(&mut self, name: &'static str) {
        if self.kind == Kind::Simple {
            self.kind = Kind::Complex(name);
        }
    }
}

pub(super) fn int(message: &[u8], number: u32) -> Result<i64, WireFault> {
    Fields::of(message).try_fold(0, |found, field| {
        field.and_then(|field| if field.number == number { field.int64() } else { Ok(found) })
    })
}

pub(super) fn bytes(message: &[u8], number: u32) -> Result<&[u8], WireFault> {
    Fields::of(message).try_fold([].as_slice(), |found, field| {
        field.and_then(|field| if field.number == number { field.bytes() } else { Ok(found) })
    })
}

/// The values of a repeated field.
pub(super) fn repeated(message: &[u8], number: u32) -> Result<Vec<&[u8]>, WireFault> {
    let fields = Fields::of(message)
        .filter(|field| field.is_err() || field.is_ok_and(|field| field.number == number));
    fields.map(|field| field?.bytes()).collect()
}
