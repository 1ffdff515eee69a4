//! Leader election: only the operator that holds the Lease is active.
//!
//! Clocks are never compared. A Lease expires when an observer has seen no renewal for the lease
//! duration, measured on the observer's own clock. A stalled leader may briefly overlap with its
//! successor, which is harmless because reconciliation is idempotent.

use k8s_openapi::api::coordination::v1::{Lease as Object, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use std::time::{Duration, Instant};

const LEASE_NAME: &str = "rekindle-operator";
const LEASE_DURATION: Duration = Duration::from_secs(30);
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// One operator's view of the leader-election Lease.
pub struct Lease {
    api: Api<Object>,
    identity: String,
    /// The Lease as last read, and the time since which it has not changed.
    observed: Option<(Object, Instant)>,
}

impl Lease {
    /// Creates a candidate for the Lease. `identity` must be unique among the operators.
    pub fn new(client: Client, namespace: &str, identity: String) -> Self {
        Self { api: Api::namespaced(client, namespace), identity, observed: None }
    }

    /// Waits until this operator holds the Lease.
    pub async fn acquire(&mut self) {
        while !matches!(self.try_acquire_or_renew().await, Ok(true)) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Renews the Lease periodically, and returns when it is lost.
    pub async fn renew_until_lost(&mut self) {
        let mut held = Instant::now();
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            match self.try_acquire_or_renew().await {
                Ok(true) => held = Instant::now(),
                Ok(false) => return,
                Err(_) if held.elapsed() >= LEASE_DURATION => return,
                Err(_) => {}
            }
        }
    }

    /// Releases the Lease, so that the next operator does not have to wait for it to expire.
    pub async fn release(&mut self) {
        if let Some((lease, _)) = self.observed.take()
            && holder(&lease) == Some(&self.identity)
        {
            let mut free = lease;
            if let Some(spec) = &mut free.spec {
                spec.holder_identity = None;
            }
            // If this fails, the Lease expires.
            let _ = self.api.replace(LEASE_NAME, &PostParams::default(), &free).await;
        }
    }

    /// Acquires or renews the Lease, and returns whether this operator holds it.
    async fn try_acquire_or_renew(&mut self) -> Result<bool, kube::Error> {
        let is_own =
            self.observed.as_ref().is_some_and(|(it, _)| holder(it) == Some(&self.identity));
        if !is_own {
            let found = self.api.get_opt(LEASE_NAME).await?;
            let Some(found) = found else {
                let made =
                    self.api.create(&PostParams::default(), &self.with_self_as_holder(None)).await;
                return self.on_write_result(made);
            };
            let before = self.observed.take();
            let since = before.filter(|(old, _)| old.metadata == found.metadata);
            let since = since.map_or_else(Instant::now, |(_, since)| since);
            let is_free = holder(&found).is_none_or(|it| *it == self.identity);
            let is_over = since.elapsed() >= LEASE_DURATION;
            self.observed = Some((found, since));
            if !(is_free || is_over) {
                return Ok(false);
            }
        }
        let next = self.with_self_as_holder(self.observed.as_ref().map(|(lease, _)| lease));
        let written = self.api.replace(LEASE_NAME, &PostParams::default(), &next).await;
        self.on_write_result(written)
    }

    fn on_write_result(
        &mut self,
        written: Result<Object, kube::Error>,
    ) -> Result<bool, kube::Error> {
        match written {
            Ok(lease) => {
                self.observed = Some((lease, Instant::now()));
                Ok(true)
            }
            // Another operator wrote first, or the Lease was deleted.
            Err(kube::Error::Api(answer)) if [404, 409].contains(&answer.code) => {
                self.observed = None;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Builds the Lease object with this operator as its holder.
    fn with_self_as_holder(&self, before: Option<&Object>) -> Object {
        let now = MicroTime(Timestamp::now());
        let old = before.and_then(|lease| lease.spec.clone()).unwrap_or_default();
        let goes_on = old.holder_identity.as_ref() == Some(&self.identity);
        let transitions = old.lease_transitions.unwrap_or(0) + i32::from(!goes_on);
        let spec = LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
            acquire_time: old.acquire_time.filter(|_| goes_on).or_else(|| Some(now.clone())),
            renew_time: Some(now),
            lease_transitions: Some(transitions),
            ..LeaseSpec::default()
        };
        let metadata = before.map(|lease| lease.metadata.clone()).unwrap_or_else(|| ObjectMeta {
            name: Some(LEASE_NAME.to_owned()),
            ..ObjectMeta::default()
        });
        Object { metadata, spec: Some(spec) }
    }
}

fn holder(lease: &Object) -> Option<&String> {
    lease.spec.as_ref()?.holder_identity.as_ref().filter(|holder| !holder.is_empty())
}
