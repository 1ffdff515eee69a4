//! Applies one request after another to the keys, the leases, the compaction and authentication.
//!
//! Source: etcd `server/etcdserver/apply`, `server/lease/lessor.go` and `server/auth/store.go`.

use super::Undecided;
use super::keyspace::{Keyspace, Record};
use super::request::{Kind, Request, Switch};
use super::transaction::{Conditions, execute};
use crate::lease::Lease;
use crate::revision::{RecordKey, Revision};
use crate::schema::{self, auth, meta};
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

/// The state that decides whether etcd executes a request at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Access {
    pub has_alarm: bool,
    /// Whether authentication is or may be on.
    pub is_auth_on: bool,
    pub auth_revision: u64,
    /// Whether the user root exists and has the root role; `None` if the auth buckets are uncertain.
    pub has_root: Option<bool>,
}

impl Access {
    /// Fails if an alarm or a permission can have stopped `request`.
    pub(crate) fn admit(&self, request: &Request<'_>) -> Result<(), Undecided> {
        if self.has_alarm {
            Err(Undecided::Alarm)
        } else if self.is_auth_on && request.root_revision < Some(self.auth_revision) {
            Err(Undecided::Permission)
        } else {
            Ok(())
        }
    }
}

/// What a request changed. The default is no change.
#[derive(Default)]
pub(crate) struct Effect {
    pub records: Vec<Record>,
    pub change: Option<Change>,
}

/// A change outside the `key` bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Granted(Lease),
    Revoked(i64),
    Compacted(i64),
    /// Authentication was turned on or off.
    Auth {
        is_on: bool,
        revision: u64,
    },
}

/// The content of a bucket other than `key`.
pub(crate) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

impl Change {
    /// The name of the bucket that changes.
    pub(crate) fn bucket(self) -> &'static [u8] {
        match self {
            Self::Granted(_) | Self::Revoked(_) => schema::LEASE,
            Self::Compacted(_) => schema::META,
            Self::Auth { .. } => schema::AUTH,
        }
    }

    /// Edits the pairs of [`Self::bucket`]. A compaction is only scheduled: etcd runs it at start-up.
    pub(crate) fn apply(self, pairs: &mut Pairs) {
        match self {
            Self::Granted(lease) => {
                pairs.entry(lease.key().to_vec()).or_insert_with(|| lease.to_bytes());
            }
            Self::Revoked(id) => _ = pairs.remove(&id.to_be_bytes()[..]),
            Self::Compacted(revision) => {
                let value = Revision::new(revision).map(|at| RecordKey::first_of(at).to_bytes());
                pairs.extend(value.map(|value| (meta::SCHEDULED_COMPACTION.to_vec(), value)));
            }
            Self::Auth { is_on, revision } => {
                pairs.insert(auth::ENABLED.to_vec(), vec![u8::from(is_on)]);
                pairs.insert(auth::REVISION.to_vec(), revision.to_be_bytes().to_vec());
            }
        }
    }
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
            Kind::Simple | Kind::Complex(_) => {
                self.access.admit(request)?;
                let conditions = Conditions {
                    revision: self.revision,
                    readable_from: self.compact,
                    has_lease: &|id| self.leases.has(id),
                };
                effect.records = execute(self.keyspace, request, &conditions)?;
            }
            Kind::Revoke(id) => {
                self.access.admit(request)?;
                effect = self.revoke(id)?;
            }
            Kind::Grant(_) | Kind::Compact(_) if self.access.has_alarm => {
                return Err(Undecided::Alarm);
            }
            Kind::Grant(lease) => effect.change = self.grant(lease)?,
            Kind::Compact(revision) => {
                if self.compact < revision && revision < self.revision {
                    self.compact = revision;
                    effect.change = Some(Change::Compacted(revision));
                }
            }
            Kind::Switch(Switch::Auth(is_on)) => {
                effect.change = self.switch_auth(request, is_on)?;
            }
            Kind::Switch(Switch::Alarm) | Kind::Permissions | Kind::Unknown => {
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
        Ok(Effect { records, change: Some(Change::Revoked(id)) })
    }

    fn switch_auth(
        &mut self,
        request: &Request<'_>,
        is_on: bool,
    ) -> Result<Option<Change>, Undecided> {
        let access = &mut self.access;
        let has_root = access.has_root.ok_or(Undecided::Permission)?;
        if is_on == access.is_auth_on || (is_on && !has_root) {
            return Ok(None);
        }
        access.admit(request)?;
        access.is_auth_on = is_on;
        // etcd raises the revision when it disables authentication, but not when it enables it.
        access.auth_revision = access.auth_revision.saturating_add(u64::from(!is_on));
        Ok(Some(Change::Auth { is_on, revision: access.auth_revision }))
    }
}
