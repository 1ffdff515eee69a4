//! Applies one request after another to the keys, the leases, the compaction and authentication.
//!
//! Source: etcd `server/etcdserver/apply` and `server/lease/lessor.go`.

use super::Undecided;
use super::access::Access;
use super::change::Change;
use super::keyspace::{Keyspace, Record};
use super::request::{Kind, Request, Switch};
use super::transaction::{Conditions, execute};
use crate::lease::Lease;
use std::collections::BTreeMap;

/// etcd refuses to grant a lease with a longer TTL.
const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

/// What is known about the leases.
#[derive(Default)]
pub(crate) struct Leases {
    /// Whether each lease exists; `None` if that is unknown.
    pub known: BTreeMap<i64, Option<bool>>,
    /// Whether no other lease exists.
    pub is_complete: bool,
}

impl Leases {
    fn has(&self, id: i64) -> Option<bool> {
        self.known.get(&id).copied().unwrap_or(self.is_complete.then_some(false))
    }
}

/// What a request changed. The default is no change.
#[derive(Default)]
pub(crate) struct Effect {
    pub records: Vec<Record>,
    pub changes: Vec<Change>,
}

/// A member's state between two entries.
pub(crate) struct Replayer<'a> {
    pub keyspace: &'a mut Keyspace,
    /// The revision of the next request that changes a key.
    pub revision: i64,
    /// The compact revision, or 0.
    pub compact: i64,
    pub leases: Leases,
    pub access: Access,
}

impl Replayer<'_> {
    /// Applies the next request. After an error, the state is valid for no further write.
    pub(crate) fn apply(&mut self, request: &Request<'_>) -> Result<Effect, Undecided> {
        let mut effect = Effect::default();
        match request.kind {
            Kind::Harmless => {}
            Kind::Simple | Kind::Complex(_) | Kind::Revoke(_) if !self.is_permitted(request)? => {}
            Kind::Simple | Kind::Complex(_) => {
                let conditions = Conditions {
                    revision: self.revision,
                    readable_from: self.compact,
                    has_lease: &|id| self.leases.has(id),
                };
                effect.records = execute(self.keyspace, request, &conditions)?;
            }
            Kind::Revoke(id) => effect = self.revoke(id)?,
            Kind::Grant(_) | Kind::Compact(_) if self.access.has_alarm => {
                return Err(Undecided::Alarm);
            }
            Kind::Grant(lease) => effect.changes.extend(self.grant(lease)?),
            Kind::Compact(revision) => {
                if self.compact < revision && revision < self.revision {
                    self.compact = revision;
                    effect.changes.push(Change::Compacted(revision));
                }
            }
            Kind::Switch(Switch::Auth(is_on)) => {
                effect.changes = self.access.switch(request, is_on)?;
            }
            Kind::Permissions => effect.changes = self.access.edit(request)?,
            Kind::Switch(Switch::Alarm) | Kind::Unknown => {
                return Err(Undecided::Unsupported);
            }
        }
        self.revision = self.revision.saturating_add(i64::from(!effect.records.is_empty()));
        Ok(effect)
    }

    fn grant(&mut self, lease: Lease) -> Result<Option<Change>, Undecided> {
        let exists = self.leases.has(lease.id);
        if lease.id == 0 || lease.ttl_s > LEASE_TTL_MAX_S || exists == Some(true) {
            return Ok(None);
        }
        // Keys that a restore has detached belong to the new lease only after a restart.
        if exists == Some(false) && self.keyspace.attached_to(lease.id).next().is_some() {
            return Err(Undecided::Lease);
        }
        self.leases.known.insert(lease.id, Some(true));
        Ok(Some(Change::Granted(lease)))
    }

    fn revoke(&mut self, id: i64) -> Result<Effect, Undecided> {
        let exists = self.leases.has(id);
        if exists == Some(false) {
            return Ok(Effect::default());
        }
        let records = self.keyspace.revoke(id, self.revision)?;
        if exists.is_none() && !records.is_empty() {
            return Err(Undecided::Lease);
        }
        self.leases.known.insert(id, Some(false));
        Ok(Effect { records, changes: vec![Change::Revoked(id)] })
    }

    fn is_permitted(&self, request: &Request<'_>) -> Result<bool, Undecided> {
        self.access.permits(request, &|id| match self.leases.has(id) {
            Some(false) => Ok(Vec::new()),
            _ => self.keyspace.leased_keys(id),
        })
    }
}
