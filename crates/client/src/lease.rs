//! etcd's Lease API.

use bytes::Bytes;

use crate::client::Client;
use crate::error::Error;
use crate::method::Method;
use crate::proto::etcdserverpb as pb;

/// Maximum size of a response, in bytes. It fits a million leases, or a lease with a million keys.
const LEASES_BYTES_MAX: usize = 256 << 20;

const LEASES: Method<pb::LeaseLeasesRequest, pb::LeaseLeasesResponse> =
    pb::LEASE_LEASES.up_to(LEASES_BYTES_MAX);

const TIME_TO_LIVE: Method<pb::LeaseTimeToLiveRequest, pb::LeaseTimeToLiveResponse> =
    pb::LEASE_TIME_TO_LIVE.up_to(LEASES_BYTES_MAX);

/// A lease and its time to live (TTL).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The ID of the lease.
    pub id: i64,
    /// The granted TTL in seconds, to which each keep-alive resets the lease.
    pub granted_ttl_s: i64,
    /// The remaining TTL, in seconds.
    pub remaining_ttl_s: i64,
    /// The attached keys, if they were requested.
    pub keys: Vec<Bytes>,
}

/// Whether to also fetch the keys that are attached to a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseKeys {
    /// Fetch the attached keys.
    Listed,
    /// Do not fetch the attached keys.
    Omitted,
}

impl Client {
    /// Grants a lease with a TTL of `ttl_s` seconds. If `id` is 0, etcd chooses the ID. Fails over
    /// as a write.
    pub async fn lease_grant(&self, id: i64, ttl_s: i64) -> Result<Lease, Error> {
        let request = pb::LeaseGrantRequest { id, ttl: ttl_s };
        let granted = self.write(&pb::LEASE_GRANT, request).await?;
        // etcd raises a TTL that is below its minimum, which depends on the election timeout.
        let pb::LeaseGrantResponse { id, ttl, .. } = granted;
        Ok(Lease { id, granted_ttl_s: ttl, remaining_ttl_s: ttl, keys: Vec::new() })
    }

    /// Revokes a lease, which deletes its attached keys. Fails over as a write.
    pub async fn lease_revoke(&self, id: i64) -> Result<(), Error> {
        self.write(&pb::LEASE_REVOKE, pb::LeaseRevokeRequest { id }).await.map(drop)
    }

    /// Gets a lease, or `None` if it does not exist. Fails over as a read.
    pub async fn lease(&self, id: i64, keys: LeaseKeys) -> Result<Option<Lease>, Error> {
        let keys = keys == LeaseKeys::Listed;
        let found = self.read(&TIME_TO_LIVE, pb::LeaseTimeToLiveRequest { id, keys }).await?;
        let pb::LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys, .. } = found;
        // etcd returns a TTL of -1 for an unknown lease (`server/etcdserver/api/v3rpc/lease.go`).
        let lease = Lease { id, granted_ttl_s: granted_ttl, remaining_ttl_s: ttl, keys };
        Ok((ttl >= 0).then_some(lease))
    }

    /// Lists the IDs of all leases. Fails over as a read.
    pub async fn lease_ids(&self) -> Result<Vec<i64>, Error> {
        let answer = self.read(&LEASES, pb::LeaseLeasesRequest {}).await?;
        Ok(answer.leases.into_iter().map(|lease| lease.id).collect())
    }
}
