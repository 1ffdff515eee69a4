//! Reserves the addresses of Services that are written directly to etcd, and checks them afterwards.

use super::format_object_key;
use super::read::read_states;
use crate::inspect::browse::live::LiveCluster;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::name_some;
use rekindle_browse::undo::{AddressState, KeyState, Reservation, ServiceAddresses};
use rekindle_client::{Compare, CompareIs, Op, Put, Txn};
use rekindle_k8s::Decoder;
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Maximum number of plans, if API servers change the reservations meanwhile.
const ATTEMPTS_MAX: usize = 20;
/// Time to wait for an API server, which repairs the reservations every three minutes.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(210);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The result of [`reserve`].
pub(super) struct Reserved {
    /// The revision of each key that was written.
    pub written: BTreeMap<Box<[u8]>, i64>,
    /// The keys of the Services that must not be written, because another object has an address.
    pub taken: BTreeSet<Box<[u8]>>,
}

fn read<'a>(cluster: (&LiveCluster, &'a Decoder)) -> Result<ServiceAddresses<'a>, Failure> {
    let mut addresses = ServiceAddresses::new(cluster.1);
    cluster.0.refresh();
    read_states(cluster, &addresses.keys_to_read(), |state| {
        addresses.add(state);
        Ok(())
    })?;
    Ok(addresses)
}

/// Reserves the addresses of the Services among `writes`. API servers free those that stay unused.
pub(super) fn reserve(
    cluster: (&LiveCluster, &Decoder),
    writes: &[&KeyState],
) -> Result<Reserved, Failure> {
    let mut written = BTreeMap::new();
    'attempts: for _ in 0..ATTEMPTS_MAX {
        let plan = read(cluster)?.plan(writes, &format!("{:.0}", jiff::Timestamp::now()));
        for Reservation { key, value, mod_revision } in plan.writes {
            let is_unchanged = Compare::mod_revision(key.to_vec(), CompareIs::Equal, mod_revision);
            let txn = Txn::new().when(is_unchanged).then(Op::Put(Put::new(key.to_vec(), value)));
            let Some(revision) = cluster.0.commit(txn)? else { continue 'attempts };
            written.insert(key, revision);
        }
        return Ok(Reserved { written, taken: plan.taken });
    }
    let message =
        "cannot reserve the addresses of the Services, because other Services keep changing";
    Err(Failure::new(Code::Transient, message))
}

/// Waits until each of the cluster's `services` has its addresses to itself. Fails if that cannot be
/// confirmed.
pub(crate) fn ensure_reserved(
    context: &Context,
    cluster: (&LiveCluster, &Decoder),
    services: &[&KeyState],
) -> Result<(), Failure> {
    if services.is_empty() {
        return Ok(());
    }
    let (context, deadline) = (context.without_repeats(), Instant::now() + REPAIR_TIMEOUT);
    loop {
        let addresses = read(cluster)?;
        let names = |wanted: AddressState| {
            let found = services.iter().filter(|it| addresses.state_of(&it.key) == Some(wanted));
            let names: Vec<_> = found.flat_map(|it| &it.name).map(format_object_key).collect();
            (!names.is_empty()).then(|| name_some(&names))
        };
        if let Some(names) = names(AddressState::Taken) {
            let message = format!(
                "these Services share an IP address or node port with another object: {names}"
            );
            return Err(Failure::new(Code::Failed, message).remedy(
                "find the other Service with `kubectl get services -A`. Delete one of the two, and \
                 create it again with another address",
            ));
        }
        let Some(free) = names(AddressState::Free) else {
            let Some(names) = names(AddressState::Unknown) else { return Ok(()) };
            let message = format!(
                "cannot check the IP addresses and node ports of these Services, because they \
                 cannot be decrypted: {names}"
            );
            return Err(Failure::new(Code::Failed, message).remedy(
                "check with `kubectl get services -A` that no two Services have the same IP \
                 address or node port. The Services already exist in the cluster. If the API \
                 server encrypts with a local key, --encryption-config FILE allows this check",
            ));
        };
        if Instant::now() >= deadline {
            let message = format!(
                "these Services exist, but a new Service could get their IP addresses or node ports: {free}"
            );
            return Err(Failure::new(Code::Failed, message).remedy(
                "check that an API server is running, and that its ranges for Services contain the \
                 addresses",
            ));
        }
        context.info(
            "waiting up to 3 minutes until the API server reserves the addresses of the Services",
        );
        context.calls()?.sleep(POLL_INTERVAL)?;
    }
}
