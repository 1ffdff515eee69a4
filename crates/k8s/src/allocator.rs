//! The objects in which API servers record that a cluster IP address or a node port is in use.
//!
//! An IPAddress object reserves one address. Node ports are bits in a RangeAllocation, and so are
//! addresses before Kubernetes 1.33. Both are encoded as JSON, which every API server reads.

use crate::{Object, ObjectKey, scalar};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use core::net::IpAddr;
use serde_json::{Value, json};

/// The labels by which the allocator recognises its IPAddress objects.
pub(crate) const MANAGER_LABEL: &str = "ipaddress.kubernetes.io/managed-by";
pub(crate) const MANAGER: &str = "ipallocator.k8s.io";
/// Maximum size of an IPv4 range, in bits of the address. API servers accept only smaller ones.
const IPV4_BITS_MAX: u32 = 24;
/// Only this many bits of an IPv6 range are used.
const IPV6_BITS_MAX: u32 = 16;

/// Something that only one Service may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceAddress {
    /// A cluster IP address.
    Ip(IpAddr),
    /// A node port.
    NodePort(u16),
}

impl ServiceAddress {
    /// Parses one of the [`allocations`](crate::allocations) of a Service.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().map(Self::Ip).ok().or_else(|| text.parse().map(Self::NodePort).ok())
    }
}

/// A new IPAddress object.
#[derive(Clone, Copy, Debug)]
pub struct IpReservation<'a> {
    /// The API version in which the cluster stores such objects.
    pub api_version: &'a str,
    /// The reserved address.
    pub address: IpAddr,
    /// The Service that gets the address.
    pub service: &'a ObjectKey,
    /// The object's UID.
    pub uid: &'a str,
    /// The present time in RFC 3339. An API server waits a minute from then for the Service.
    pub created: &'a str,
}

impl IpReservation<'_> {
    /// The value to store.
    pub fn encode(&self) -> Vec<u8> {
        let family = if self.address.is_ipv4() { "IPv4" } else { "IPv6" };
        let metadata = json!({
            "name": self.address.to_string(),
            "uid": self.uid,
            "creationTimestamp": self.created,
            "labels": {"ipaddress.kubernetes.io/ip-family": family, MANAGER_LABEL: MANAGER},
        });
        let ObjectKey { namespace, name, .. } = self.service;
        let parent = json!({"resource": "services", "namespace": namespace, "name": name});
        let object = json!({
            "apiVersion": self.api_version,
            "kind": "IPAddress",
            "metadata": metadata,
            "spec": {"parentRef": parent},
        });
        object.to_string().into_bytes()
    }
}

/// A range of node ports or IP addresses, with a bit for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeAllocation {
    /// Such as `30000-32767` or `10.96.0.0/12`.
    range: String,
    /// The bits, least significant byte first.
    bits: Vec<u8>,
}

impl RangeAllocation {
    /// `None` if the object has another kind, or is invalid.
    pub fn of(object: &Object) -> Option<Self> {
        (object.kind == "RangeAllocation").then_some(())?;
        let text = |name| object.value.get(name).and_then(Value::as_str).unwrap_or_default();
        let mut bits = BASE64_STANDARD.decode(text("data")).ok()?;
        bits.reverse();
        Some(Self { range: text("range").to_owned(), bits })
    }

    /// The number of the bit for `address`. `None` if the range does not contain it.
    fn offset(&self, address: ServiceAddress) -> Option<usize> {
        let address = match address {
            ServiceAddress::NodePort(port) => {
                let (first, last) = self.range.split_once('-')?;
                let offset = port.checked_sub(first.parse().ok()?)?;
                return (port <= last.parse().ok()?).then_some(offset.into());
            }
            ServiceAddress::Ip(address) => address,
        };
        let (network, length) = self.range.split_once('/')?;
        let length: u32 = length.parse().ok()?;
        let (distance, last) = match (address, network.parse().ok()?) {
            (IpAddr::V4(address), IpAddr::V4(network)) => {
                let bits = 32_u32.checked_sub(length).filter(|bits| *bits <= IPV4_BITS_MAX)?;
                let distance = address.to_bits().checked_sub(network.to_bits())?;
                // The broadcast address has no bit.
                (u128::from(distance), (1_u128 << bits).checked_sub(2)?)
            }
            (IpAddr::V6(address), IpAddr::V6(network)) => {
                let bits = 128_u32.checked_sub(length)?.min(IPV6_BITS_MAX);
                (address.to_bits().checked_sub(network.to_bits())?, (1 << bits) - 1)
            }
            _ => return None,
        };
        // The network's own address has no bit.
        usize::try_from(distance.checked_sub(1).filter(|_| distance <= last)?).ok()
    }

    /// Whether the range contains `address`, and could give it to a new Service.
    pub fn is_free(&self, address: ServiceAddress) -> bool {
        let is_clear =
            |at: usize| self.bits.get(at / 8).is_none_or(|byte| byte >> (at % 8) & 1 == 0);
        self.offset(address).is_some_and(is_clear)
    }

    /// Marks `address` as used, if the range contains it.
    pub fn reserve(&mut self, address: ServiceAddress) {
        let Some(at) = self.offset(address) else { return };
        self.bits.resize(self.bits.len().max(at / 8 + 1), 0);
        if let Some(byte) = self.bits.get_mut(at / 8) {
            *byte |= 1 << (at % 8);
        }
    }

    /// The value to store.
    pub fn encode(&self) -> Vec<u8> {
        let data = scalar::base64(&Vec::from_iter(self.bits.iter().rev().copied()));
        let object = json!({
            "apiVersion": "v1",
            "kind": "RangeAllocation",
            "metadata": {},
            "range": self.range,
            "data": data,
        });
        object.to_string().into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Decoder;

    fn empty(range: &str) -> RangeAllocation {
        RangeAllocation { range: range.to_owned(), bits: Vec::new() }
    }

    #[test]
    fn only_the_usable_addresses_of_a_range_have_a_bit() {
        for (range, address, want) in [
            ("30000-32767", "30000", Some(0)),
            ("30000-32767", "32767", Some(2767)),
            ("30000-32767", "29999", None),
            ("30000-32767", "32768", None),
            ("30000-32767", "10.0.0.1", None),
            ("10.0.0.0/24", "10.0.0.0", None),
            ("10.0.0.0/24", "10.0.0.1", Some(0)),
            ("10.0.0.0/24", "10.0.0.254", Some(253)),
            ("10.0.0.0/24", "10.0.0.255", None),
            ("10.0.0.0/24", "fd00::1", None),
            ("10.0.0.0/32", "10.0.0.1", None),
            ("0.0.0.0/0", "250.0.0.1", None),
            ("fd00::/108", "fd00::ffff", Some(65534)),
            ("fd00::/108", "fd00::1:0", None),
            ("fd00::/200", "fd00::1", None),
            ("", "30000", None),
        ] {
            let offset = empty(range).offset(ServiceAddress::parse(address).unwrap());
            assert_eq!(offset, want, "{address} in {range}");
        }
    }

    #[test]
    fn bits_are_stored_as_a_big_endian_number() {
        let mut range = empty("30000-32767");
        range.reserve(ServiceAddress::NodePort(30000));
        range.reserve(ServiceAddress::NodePort(30009));
        let object = Decoder::default().decode(b"", &range.encode(), 1).unwrap();
        assert_eq!(object.value["data"], scalar::base64(&[2, 1]));
        let read = RangeAllocation::of(&object).unwrap();
        let is_free =
            [30000, 30001, 30009, 31000].map(|it| read.is_free(ServiceAddress::NodePort(it)));
        assert_eq!(is_free, [false, true, false, true]);
    }
}
