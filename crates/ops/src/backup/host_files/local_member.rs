//! Records which etcd members this host runs, because its files do not always show that.

use super::needs::{MemberIdentity, Needs};
use crate::local_etcd::{LocalEtcd, Supervisor};
use rekindle_archive::format::files::{HostFilesBackup, Note};
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

/// Adds the notes about this host's members. `members` is the cluster's list, if it is known.
pub(super) fn record(
    files: &mut HostFilesBackup,
    needs: &Needs,
    etcd: Option<&LocalEtcd>,
    members: Option<&[MemberIdentity]>,
) {
    let etcd = etcd.filter(|etcd| etcd.supervisor != Supervisor::External);
    let discovered = etcd.and_then(|etcd| {
        MemberIdentity::new(etcd.flag("name"), etcd.flag("initial-advertise-peer-urls"))
    });
    let local = match members {
        None => discovered.iter().collect(),
        Some(members) => {
            let described: Vec<_> = needs.members.iter().chain(&discovered).collect();
            local_members(&files.host, &described, members)
        }
    };
    for member in &local {
        files.add_note(Note::Member { name: &member.name, peer_urls: &member.peer_urls.join(",") });
    }
    if local.is_empty() && members.is_some() {
        files.add_note(Note::NoMember);
    }
}

/// The members on this host: by etcd's settings, else by the host's name, else by its addresses.
fn local_members<'a>(
    host: &str,
    described: &[&MemberIdentity],
    members: &'a [MemberIdentity],
) -> Vec<&'a MemberIdentity> {
    let is_described = |member: &MemberIdentity| described.iter().any(|it| it.describes(member));
    let is_named = |member: &MemberIdentity| described.is_empty() && member.is_named_after(host);
    // The settings may still have a peer URL that was changed later.
    let is_at_address = |member: &MemberIdentity| {
        (described.is_empty() || described.iter().any(|it| it.name == member.name))
            && member.addresses().any(is_local_address)
    };
    let rules: [&dyn Fn(&MemberIdentity) -> bool; 3] = [&is_described, &is_named, &is_at_address];
    let mut found = rules.into_iter().map(|rule| members.iter().filter(|it| rule(it)).collect());
    found.find(|local: &Vec<_>| !local.is_empty()).unwrap_or_default()
}

/// Whether `host` is an address of this host, or resolves to one. No packet is sent to it. Binding alone
/// would prove nothing, because hosts with a virtual IP address may bind to any address.
pub fn is_local_address(host: &str) -> bool {
    let is_source = |address: SocketAddr| {
        let socket = match address {
            // Linux would choose the primary address of the subnet. It connects only from an address of its own.
            SocketAddr::V4(address) => UdpSocket::bind((*address.ip(), 0)),
            SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let source = socket.and_then(|it| it.connect(address).and_then(|()| it.local_addr()));
        source.is_ok_and(|source| source.ip() == address.ip())
    };
    let mut addresses = (host.trim_matches(['[', ']']), 1).to_socket_addrs().into_iter().flatten();
    addresses.any(|address| address.ip().is_loopback() || is_source(address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// The test runs itself again in a network namespace.
    #[test]
    fn needs_root_a_secondary_address_is_local_and_a_bindable_one_is_not() {
        const SETUP: &str = "ip link set lo up; ip link add name v0 type veth peer name v1; ip link set v0 up; \
            ip address add 192.0.2.4/24 dev v0; ip address add 192.0.2.1/24 dev v0; \
            echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind; IN_NAMESPACE=1 exec \"$0\" a_secondary_address_is_local";
        rekindle_testkit::require_root();
        if std::env::var_os("IN_NAMESPACE").is_some() {
            let found = ["192.0.2.4", "192.0.2.1", "192.0.2.9"].map(is_local_address);
            return assert_eq!(found, [true, true, false]);
        }
        let mut again = Command::new("unshare");
        again.args(["--net", "sh", "-ec", SETUP]).arg(std::env::current_exe().unwrap());
        let output = again.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
