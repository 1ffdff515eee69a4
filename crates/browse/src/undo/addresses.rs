//! Reserves the cluster IP addresses and node ports of Services that are written directly to etcd.
//!
//! An API server reserves them before it stores a Service, and a raw write must do the same. The repair
//! controllers in `pkg/registry/core/service` are no substitute. They may need three minutes to notice
//! a missing reservation. They also delete an IPAddress that is older than a minute, if their cache does
//! not have its Service yet. No order of writes prevents that, because each API server has its own caches.

use super::facts::KeyState;
use crate::KeyFilter;
use core::net::IpAddr;
use rekindle_k8s::{Decoder, IpReservation, RangeAllocation, ServiceAddress, encryption_key_of};
use std::collections::{BTreeMap, BTreeSet};

/// Whether the addresses of a Service are its own. A later variant is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressState {
    /// No other Service has one, or can get one.
    Reserved,
    /// The Service or its reservations cannot be decrypted.
    Unknown,
    /// A new Service could get one.
    Free,
    /// Another object has one.
    Taken,
}

/// A write that reserves addresses.
#[derive(Debug)]
pub struct Reservation {
    /// The key of an IPAddress or a range.
    pub key: Box<[u8]>,
    /// The new value.
    pub value: Vec<u8>,
    /// The modification revision that the key must still have, or 0 if it must be missing.
    pub mod_revision: i64,
}

/// What must happen before some Services are written.
#[derive(Debug, Default)]
pub struct ReservationPlan {
    /// The writes, each for a transaction of its own.
    pub writes: Vec<Reservation>,
    /// The keys of the Services that must not be written, because another object has an address.
    pub taken: BTreeSet<Box<[u8]>>,
}

/// The Services of a cluster and their reservations, at one revision.
#[derive(Debug)]
pub struct ServiceAddresses<'a> {
    decoder: &'a Decoder,
    services: BTreeMap<Box<[u8]>, KeyState>,
    /// The keys of the Services that have each address.
    holders: BTreeMap<ServiceAddress, BTreeSet<Box<[u8]>>>,
    /// The IPAddress objects. A cluster that uses them has at least that of the Service `kubernetes`.
    objects: BTreeMap<IpAddr, KeyState>,
    /// The stored ranges, each with its contents if it can be read.
    ranges: Vec<(KeyState, Option<RangeAllocation>)>,
}

impl<'a> ServiceAddresses<'a> {
    /// An empty state.
    pub fn new(decoder: &'a Decoder) -> Self {
        let (services, holders, objects, ranges) = Default::default();
        Self { decoder, services, holders, objects, ranges }
    }

    /// The keys that [`Self::add`] must be given.
    pub fn keys_to_read(&self) -> KeyFilter {
        let prefix = |path| format!("{}/{path}/", self.decoder.prefix()).into_bytes();
        KeyFilter::Prefixes(["ipaddresses", "ranges", "services/specs"].map(prefix).into())
    }

    /// Adds a key of the cluster.
    pub fn add(&mut self, state: KeyState) {
        if let Some(address) = state.reserved_address() {
            self.objects.insert(address, state);
        } else if state.is_service() {
            for address in state.service_addresses() {
                self.holders.entry(address).or_default().insert(state.key.clone());
            }
            self.services.insert(state.key.clone(), state);
        } else if state.name.is_none() {
            let object = self.decoder.decode(&state.key, state.value(), 0).ok();
            self.ranges.push((state, object.as_ref().and_then(RangeAllocation::of)));
        }
    }

    /// The state of the cluster's Service with this key. `None` if there is no such Service.
    pub fn state_of(&self, key: &[u8]) -> Option<AddressState> {
        let service = self.services.get(key)?;
        if service.facts.is_none() {
            return Some(AddressState::Unknown);
        }
        let states = service.service_addresses().map(|it| self.address_state(service, it));
        Some(states.max().unwrap_or(AddressState::Reserved))
    }

    fn address_state(&self, service: &KeyState, address: ServiceAddress) -> AddressState {
        if self.is_taken(service, address) {
            return AddressState::Taken;
        }
        match address {
            // The range of such a cluster may be a leftover that no API server updates.
            ServiceAddress::Ip(address) if !self.objects.is_empty() => {
                if self.objects.contains_key(&address) {
                    AddressState::Reserved
                } else {
                    AddressState::Free
                }
            }
            _ => self.state_in_ranges(address),
        }
    }

    fn state_in_ranges(&self, address: ServiceAddress) -> AddressState {
        let is_port = matches!(address, ServiceAddress::NodePort(_));
        let states = self.ranges.iter().map(|(stored, range)| match range {
            Some(range) if range.is_free(address) => AddressState::Free,
            None if stored.key.ends_with(b"nodeports") == is_port => AddressState::Unknown,
            _ => AddressState::Reserved,
        });
        states.max().unwrap_or(AddressState::Reserved)
    }

    fn is_taken(&self, service: &KeyState, address: ServiceAddress) -> bool {
        let object = match address {
            ServiceAddress::Ip(address) => self.objects.get(&address),
            ServiceAddress::NodePort(_) => None,
        };
        self.holders.get(&address).into_iter().flatten().any(|holder| *holder != service.key)
            || object.is_some_and(|object| object.is_reserved_for_other(service))
    }

    /// Plans the reservations for the Services among `writes`. `now` is the present time in RFC 3339.
    /// Reservations that are encrypted at rest are left to the API server.
    pub fn plan(&self, writes: &[&KeyState], now: &str) -> ReservationPlan {
        let mut plan = ReservationPlan::default();
        let mut wanted = BTreeMap::new();
        for &service in writes.iter().filter(|state| state.is_service()) {
            let live = self.services.get(&service.key);
            let held: BTreeSet<_> =
                live.into_iter().flat_map(KeyState::service_addresses).collect();
            let mut new = service.service_addresses().filter(|address| !held.contains(address));
            if new.any(|address| self.is_taken(service, address) || wanted.contains_key(&address)) {
                plan.taken.insert(service.key.clone());
            } else {
                wanted.extend(service.service_addresses().map(|address| (address, service)));
            }
        }
        // The ranges come first, because they change more often.
        for (stored, range) in self.ranges.iter().filter(|(stored, _)| !is_encrypted(stored)) {
            let Some(range) = range else { continue };
            let mut changed = range.clone();
            wanted.keys().for_each(|address| changed.reserve(*address));
            if changed != *range {
                let (key, mod_revision) = (stored.key.clone(), stored.entry.mod_revision);
                plan.writes.push(Reservation { key, value: changed.encode(), mod_revision });
            }
        }
        plan.writes.extend(self.new_objects(&wanted, writes, now));
        plan
    }

    /// The missing IPAddress objects. Each keeps the UID of its earlier version among `writes`.
    fn new_objects(
        &self,
        wanted: &BTreeMap<ServiceAddress, &KeyState>,
        writes: &[&KeyState],
        now: &str,
    ) -> Vec<Reservation> {
        let earlier = writes.iter().filter_map(|state| Some((state.reserved_address()?, *state)));
        let earlier: BTreeMap<_, _> = earlier.collect();
        let newest = self.objects.values().max_by_key(|state| state.entry.mod_revision);
        let model = newest.or_else(|| earlier.values().next().copied());
        let Some(model) = model.filter(|it| !is_encrypted(it)).and_then(|it| it.facts.as_ref())
        else {
            return Vec::new();
        };
        let new_object = |(address, service): (&ServiceAddress, &&KeyState)| {
            let ServiceAddress::Ip(ip) = *address else { return None };
            // An API server at once deletes an IPAddress that its Service does not have yet.
            let live = self.services.get(&service.key);
            let is_changed =
                live.is_some_and(|live| live.service_addresses().all(|it| it != *address));
            if is_changed || self.objects.contains_key(&ip) {
                return None;
            }
            let uid = earlier.get(&ip).and_then(|state| state.uid()).map(str::to_owned);
            let uid = uid.unwrap_or_else(|| format!("{}-{ip}", service.uid().unwrap_or_default()));
            let object = IpReservation {
                api_version: &model.api_version,
                address: ip,
                service: service.name.as_ref()?,
                uid: &uid,
                created: now,
            };
            let key = address_key(self.decoder, ip).into();
            Some(Reservation { key, value: object.encode(), mod_revision: 0 })
        };
        wanted.iter().filter_map(new_object).collect()
    }
}

/// The etcd key of an IPAddress object.
pub(super) fn address_key(decoder: &Decoder, address: IpAddr) -> Vec<u8> {
    format!("{}/ipaddresses/{address}", decoder.prefix()).into_bytes()
}

fn is_encrypted(state: &KeyState) -> bool {
    encryption_key_of(state.value()).is_some()
}
