//! Evaluates a put, a delete or a transaction.
//!
//! etcd first evaluates all comparisons, also those of nested transactions, on the state before the
//! request. It then checks the chosen operations on that state, and runs either all or none.
//!
//! Source: etcd `server/etcdserver/txn/txn.go`.

use super::Undecided;
use super::keyspace::{KeyState, Keyspace, Record};
use super::request::{Compare, Op, Request, Step, Target};

/// The state outside the keyspace that a write depends on.
pub(crate) struct Conditions<'a> {
    /// The revision that the request gets if it changes a key.
    pub revision: i64,
    /// No compaction had removed this revision or a later one.
    pub readable_from: i64,
    /// Whether a lease exists; `None` if that is unknown.
    pub has_lease: &'a dyn Fn(i64) -> Option<bool>,
}

/// Runs `request`, and returns its records. There are none if etcd refused it.
pub(crate) fn execute(
    keyspace: &mut Keyspace,
    request: &Request<'_>,
    conditions: &Conditions<'_>,
) -> Result<Vec<Record>, Undecided> {
    let mut ops = Vec::new();
    choose(keyspace, &request.steps, conditions, &mut ops)?;
    let mut records = Vec::new();
    for op in &ops {
        if is_refused(keyspace, op, conditions)? {
            return Ok(records);
        }
    }
    for op in &ops {
        match *op {
            Op::Put { key, value: Some(value), lease: Some(lease) } => {
                keyspace.write(key, Some((value, lease)), conditions.revision, &mut records)?;
            }
            Op::Put { key, value, lease } => {
                let current = keyspace.read(&op.span())?.first().map(|(_, state)| (*state).clone());
                let current = current.ok_or(Undecided::Unsupported)?;
                let value = value.or(current.value.as_deref()).ok_or(Undecided::Key)?;
                let put = (value, lease.unwrap_or(current.lease));
                keyspace.write(key, Some(put), conditions.revision, &mut records)?;
            }
            Op::Delete { .. } => {
                let found = keyspace.read(&op.span())?;
                let keys: Vec<_> = found.into_iter().map(|(key, _)| key.to_vec()).collect();
                for key in keys {
                    keyspace.write(&key, None, conditions.revision, &mut records)?;
                }
            }
        }
    }
    Ok(records)
}

/// Collects the operations of the branches that the comparisons select.
fn choose<'a>(
    keyspace: &Keyspace,
    steps: &[Step<'a>],
    conditions: &Conditions<'_>,
    ops: &mut Vec<Op<'a>>,
) -> Result<(), Undecided> {
    for step in steps {
        match step {
            Step::ReadAt(revision) => {
                if !(conditions.readable_from.max(1)..conditions.revision).contains(revision) {
                    return Err(Undecided::Revision);
                }
            }
            Step::Write(op) => ops.push(*op),
            Step::Txn { compares, success, failure } => {
                let results: Vec<_> = compares.iter().map(|it| holds(keyspace, it)).collect();
                // One false comparison decides, even if another is uncertain.
                let branch = if results.contains(&Ok(false)) {
                    failure
                } else {
                    results.into_iter().try_for_each(|result| result.map(drop))?;
                    success
                };
                choose(keyspace, branch, conditions, ops)?;
            }
        }
    }
    Ok(())
}

/// Whether the comparison holds for every key in its range. Without a key, numbers are compared
/// with 0, and no comparison of a value holds.
fn holds(keyspace: &Keyspace, compare: &Compare<'_>) -> Result<bool, Undecided> {
    let absent = KeyState::default();
    let mut found = keyspace.read(&compare.span())?;
    if found.is_empty() {
        if matches!(compare.target, Target::Value(_)) {
            return Ok(false);
        }
        found.push((&[], &absent));
    }
    for (key, state) in found {
        let ordering = match compare.target {
            Target::Version(_) | Target::Created(_) if keyspace.is_miscounted(key) => {
                return Err(Undecided::Key);
            }
            Target::Version(version) => state.version.cmp(&version),
            Target::Created(revision) => state.created.cmp(&revision),
            Target::Modified(revision) => state.changed.cmp(&revision),
            Target::Lease(lease) => state.lease.cmp(&lease),
            Target::Value(value) => state.value.as_deref().ok_or(Undecided::Key)?.cmp(value),
        };
        if (ordering == compare.ordering) == compare.is_negated {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether `op` fails its request: it names a lease that does not exist, or keeps the value or the
/// lease of a key that does not exist.
fn is_refused(
    keyspace: &Keyspace,
    op: &Op<'_>,
    conditions: &Conditions<'_>,
) -> Result<bool, Undecided> {
    let Op::Put { value, lease, .. } = *op else { return Ok(false) };
    let has_lease = |lease| (conditions.has_lease)(lease).ok_or(Undecided::Lease);
    if value.is_none() || lease.is_none() {
        let found = keyspace.read(&op.span())?;
        let Some((_, current)) = found.first() else { return Ok(true) };
        // A restore can detach keys from their leases. etcd's versions differ in such a put.
        if lease.is_none() && current.lease != 0 && !has_lease(current.lease)? {
            return Err(Undecided::Lease);
        }
    }
    match lease {
        None | Some(0) => Ok(false),
        Some(lease) => Ok(!has_lease(lease)?),
    }
}
