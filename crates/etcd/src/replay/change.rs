//! What a replayed request changes outside the `key` bucket.

use crate::lease::Lease;
use crate::revision::{RecordKey, Revision};
use crate::schema::{self, auth, meta};
use std::collections::BTreeMap;

/// The content of a bucket other than `key`.
pub(crate) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// A change outside the `key` bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Granted(Lease),
    Revoked(i64),
    Compacted(i64),
    /// Authentication was turned on or off.
    Auth(bool),
    AuthRevision(u64),
    /// A user was written, or deleted if `value` is `None`.
    User {
        name: Vec<u8>,
        value: Option<Vec<u8>>,
    },
    /// A role was written, or deleted if `value` is `None`.
    Role {
        name: Vec<u8>,
        value: Option<Vec<u8>>,
    },
}

impl Change {
    /// The name of the bucket that changes.
    pub(crate) fn bucket(&self) -> &'static [u8] {
        match self {
            Self::Granted(_) | Self::Revoked(_) => schema::LEASE,
            Self::Compacted(_) => schema::META,
            Self::Auth(_) | Self::AuthRevision(_) => schema::AUTH,
            Self::User { .. } => schema::AUTH_USERS,
            Self::Role { .. } => schema::AUTH_ROLES,
        }
    }

    /// Edits the pairs of [`Self::bucket`]. A compaction is only scheduled: etcd runs it at start-up.
    pub(crate) fn apply(&self, pairs: &mut Pairs) {
        match self {
            Self::Granted(lease) => {
                pairs.entry(lease.key().to_vec()).or_insert_with(|| lease.to_bytes());
            }
            Self::Revoked(id) => _ = pairs.remove(&id.to_be_bytes()[..]),
            Self::Compacted(revision) => {
                let value = Revision::new(*revision).map(|at| RecordKey::first_of(at).to_bytes());
                pairs.extend(value.map(|value| (meta::SCHEDULED_COMPACTION.to_vec(), value)));
            }
            Self::Auth(is_on) => _ = pairs.insert(auth::ENABLED.to_vec(), vec![u8::from(*is_on)]),
            Self::AuthRevision(revision) => {
                pairs.insert(auth::REVISION.to_vec(), revision.to_be_bytes().to_vec());
            }
            Self::User { name, value } | Self::Role { name, value } => {
                pairs.remove(name);
                pairs.extend(value.clone().map(|value| (name.clone(), value)));
            }
        }
    }
}
