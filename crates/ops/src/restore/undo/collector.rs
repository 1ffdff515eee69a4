//! Makes the Kubernetes garbage collector forget which owners were deleted.
//!
//! The collector caches the UIDs of deleted owners, and deletes their dependents without looking again
//! (`absentOwnerCache` in `pkg/controller/garbagecollector`). The cache keeps the 500 newest entries. The
//! collector deletes a Lease whose owners are all missing only after it has cached each of them.

use crate::inspect::browse::live::LiveCluster;
use crate::restore::put_back::api::{KubeClient, WriteOutcome};
use crate::restore::put_back::read::read_states;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_browse::KeyFilter;
use rekindle_browse::undo::KeyState;
use rekindle_client::{Compare, CompareIs, Op, Put, Txn};
use rekindle_k8s::{Decoder, SYSTEM_NAMESPACE, encryption_key_of};
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Number of missing owners. It exceeds the size of the cache.
const OWNERS: usize = 520;
/// Time to wait for the collector, which looks up 20 to 40 owners a second.
const TIMEOUT: Duration = Duration::from_secs(75);
/// Time after which etcd removes the Lease if this process has died.
const TTL: Duration = Duration::from_secs(85);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const API_VERSION: &str = "coordination.k8s.io/v1";
/// The Lease that the leading controller manager renews every few seconds.
const LEADER: &str = "kube-controller-manager";

pub(super) struct Collector<'a> {
    pub context: &'a Context,
    pub live: &'a LiveCluster,
    pub decoder: &'a Decoder,
}

impl Collector<'_> {
    /// Clears the cache. Fails if a controller manager runs and may still have the old entries.
    pub(super) fn reset(&self) -> Result<(), Failure> {
        self.context.info(
            "making sure that the Kubernetes garbage collector will not delete the restored \
            objects again",
        );
        let renewal =
            || Ok::<_, Failure>(self.get(&self.key_of(LEADER))?.map(|it| it.entry.mod_revision));
        let (renewed_at, began) = (renewal()?, Instant::now());
        let has_reacted = self.live.with_lease(TTL, |lease| {
            let key = self.create_lease(lease)?;
            let calls = self.context.calls()?;
            while self.get(&key)?.is_some() && began.elapsed() < TIMEOUT {
                calls.sleep(POLL_INTERVAL)?;
            }
            Ok(began.elapsed() < TIMEOUT)
        })?;
        if has_reacted {
            return Ok(());
        }
        let message = format!("the garbage collector did not react within {} s", TIMEOUT.as_secs());
        if renewal()? != renewed_at {
            return Err(refusal(&message, ""));
        }
        self.context.warn(format!(
            "{message}, and no controller manager renews its lease. If a controller manager is \
             running, it may delete restored objects that have an owner. Restart \
             kube-controller-manager to prevent this"
        ));
        Ok(())
    }

    fn key_of(&self, lease: &str) -> Vec<u8> {
        format!("{}/leases/kube-system/{lease}", self.decoder.prefix()).into_bytes()
    }

    fn get(&self, key: &[u8]) -> Result<Option<KeyState>, Failure> {
        self.live.refresh();
        let mut found = None;
        read_states((self.live, self.decoder), &KeyFilter::single(key), |state| {
            found = Some(state);
            Ok(())
        })?;
        Ok(found)
    }

    /// Whether the API server may be unable to read a Lease that is not encrypted. One such value
    /// would make every list of Leases fail.
    fn encrypts_leases(&self) -> Result<bool, Failure> {
        let mut encrypts = false;
        read_states((self.live, self.decoder), &KeyFilter::prefix(&self.key_of("")), |state| {
            encrypts |= encryption_key_of(state.value()).is_some();
            Ok(())
        })?;
        Ok(encrypts)
    }

    /// Creates the Lease, attaches it to the etcd lease `lease`, and returns its key.
    fn create_lease(&self, lease: i64) -> Result<Vec<u8>, Failure> {
        let (key, object) = (self.key_of(&name_of(lease)), lease_object(lease));
        let (mut value, mut revision) = (object.to_string().into_bytes(), 0);
        if self.encrypts_leases()? {
            self.create_through_api(&key, &object).map_err(|failure| match failure.code {
                Code::Interrupted => failure,
                _ => refusal(&format!(
                    "cannot create a temporary Lease through the Kubernetes API ({})",
                    failure.message
                ), "set KUBECONFIG to an administrator's kubeconfig of this cluster, and run the command again.\nIf you have no kubeconfig, "),
            })?;
            let Some(created) = self.get(&key)? else { return Ok(key) };
            (value, revision) = (created.value().to_vec(), created.entry.mod_revision);
        }
        let is_unchanged = Compare::mod_revision(key.clone(), CompareIs::Equal, revision);
        let put = Op::Put(Put::new(key.clone(), value).lease(lease));
        self.live.commit(Txn::new().when(is_unchanged).then(put))?;
        Ok(key)
    }

    fn create_through_api(&self, key: &[u8], object: &Value) -> Result<(), Failure> {
        let failed = |message: String| Failure::new(Code::Failed, message);
        let api = KubeClient::connect(self.context, None, None)?;
        let system = [self.decoder.prefix(), SYSTEM_NAMESPACE].concat();
        let (Some(name), Some(system)) = (self.decoder.key(key), self.get(system.as_bytes())?)
        else {
            return Err(failed("the namespace kube-system is missing".to_owned()));
        };
        let served = system.name.as_ref().map(|name| api.get(name, "v1")).transpose()?.flatten();
        // The resource version is the revision in etcd, so this works without the key.
        let version = served.as_ref().and_then(|it| it.value.pointer("/metadata/resourceVersion"));
        let uid = system.facts.as_ref().and_then(|facts| facts.uid.as_deref());
        if version != Some(&system.entry.mod_revision.to_string().into())
            || uid.is_some_and(|uid| served.as_ref().and_then(|it| it.uid()) != Some(uid))
        {
            return Err(failed(format!("{} belongs to another cluster", api.server)));
        }
        match api.create(&name, API_VERSION, object)? {
            WriteOutcome::Rejected(message) => Err(failed(message)),
            WriteOutcome::Done(_) | WriteOutcome::Conflict => Ok(()),
        }
    }
}

fn refusal(why: &str, first_choice: &str) -> Failure {
    Failure::refused(format!("cannot make sure that the Kubernetes garbage collector keeps the \
         restored objects\nCause: {why}"))
        .remedy(format!(
            "{first_choice}restart the controller manager (kube-controller-manager) on every control-plane node, and \
             then run the command again with --skip-gc-reset"))
        .or_again_with(["--skip-gc-reset"], "undo the deletion after a restart of the controller manager")
}

fn name_of(id: i64) -> String {
    format!("rekindle-undo-{id:x}")
}

/// A Lease whose owners do not exist. `id` makes its name and all UIDs unique.
fn lease_object(id: i64) -> Value {
    let name = name_of(id);
    let owner = |number: usize| {
        let name = format!("{name}-{number}");
        json!({"apiVersion": API_VERSION, "kind": "Lease", "name": name, "uid": name})
    };
    let metadata = json!({
        "name": name,
        "namespace": "kube-system",
        "uid": name,
        "creationTimestamp": format!("{:.0}", jiff::Timestamp::now()),
        "ownerReferences": (0..OWNERS).map(owner).collect::<Value>(),
    });
    json!({"apiVersion": API_VERSION, "kind": "Lease", "metadata": metadata, "spec": {}})
}
