//! The rights that a request needs. Both branches of a transaction count, whichever of them runs.
//!
//! Source: etcd `server/etcdserver/apply/auth.go`.

use super::request::{DEPTH_MAX, Kind, Request, Span, bytes, int, repeated, span};
use crate::wire::{Fields, WireFault};

/// A right that etcd checks.
pub(super) enum Right<'a> {
    Read(Span<'a>),
    Write(Span<'a>),
    /// To write every key that is attached to this lease.
    Lease(i64),
}

/// A right that a request needs.
pub(super) struct Need<'a> {
    pub right: Right<'a>,
    /// Whether all releases check the right. In a transaction, early releases of 3.4 to 3.6 check
    /// neither nested transactions, nor the lease and the `prev_kv` of a put.
    pub is_always_checked: bool,
}

impl<'a> Request<'a> {
    /// The rights that a write or a lease revocation needs.
    pub(super) fn needs(&self) -> Result<Vec<Need<'a>>, WireFault> {
        let mut needs = Vec::new();
        match self.kind {
            Kind::Revoke(id) => {
                needs.push(Need { right: Right::Lease(id), is_always_checked: true });
            }
            // A RequestOp has the same operations, numbered from 2.
            Kind::Simple | Kind::Complex(_) => {
                collect(self.body.0.saturating_sub(2), self.body.1, 0, &mut needs)?;
            }
            _ => {}
        }
        Ok(needs)
    }
}

/// Adds the needs of the field `number` of a RequestOp, which is inside `depth` transactions.
fn collect<'a>(
    number: u32,
    op: &'a [u8],
    depth: usize,
    needs: &mut Vec<Need<'a>>,
) -> Result<(), WireFault> {
    let mut need = |right, is_always_checked| needs.push(Need { right, is_always_checked });
    let range = || Ok::<_, WireFault>(span(bytes(op, 1)?, bytes(op, 2)?));
    match number {
        1 => need(Right::Read(range()?), depth <= 1),
        2 => {
            let key = span(bytes(op, 1)?, &[]);
            need(Right::Write(key.clone()), depth <= 1);
            let lease = int(op, 3)?;
            if lease != 0 {
                need(Right::Lease(lease), depth == 0);
            }
            if int(op, 4)? != 0 {
                need(Right::Read(key), depth == 0);
            }
        }
        3 => {
            need(Right::Write(range()?), depth <= 1);
            if int(op, 3)? != 0 {
                need(Right::Read(range()?), depth <= 1);
            }
        }
        _ if depth >= DEPTH_MAX => return Err(WireFault::Ends),
        _ => {
            for compare in repeated(op, 1)? {
                need(Right::Read(span(bytes(compare, 3)?, bytes(compare, 64)?)), depth == 0);
            }
            for field in
                [repeated(op, 2)?, repeated(op, 3)?].concat().into_iter().flat_map(Fields::of)
            {
                let field = field?;
                collect(field.number, field.bytes()?, depth + 1, needs)?;
            }
        }
    }
    Ok(())
}
