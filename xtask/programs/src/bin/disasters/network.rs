//! The network of one seed: a bridge in the seed's own namespace, with a link to each host.

use rekindle_testkit::node::{Node, succeed};
use std::process::Command;

/// A range reserved for documentation (RFC 5737). The hosts have no route to any other.
const NET: &str = "192.0.2";
/// The address at which the hosts reach the test itself.
pub const TEST_ADDRESS: &str = "192.0.2.1";
pub const STORE_ADDRESS: &str = "192.0.2.2";
/// A locally administered hardware address that no interface has.
const NOWHERE: &str = "02:00:00:00:00:01";

pub fn address(host: usize, has_moved: bool) -> String {
    format!("{NET}.{}", host + if has_moved { 21 } else { 11 })
}

fn ip(commands: &str) {
    succeed(Command::new("sh").args(["-ec", commands]));
}

pub fn create() {
    ip(&format!(
        "ip link set lo up
         ip link add hub address 02:00:00:00:00:02 up type bridge
         ip addr add {TEST_ADDRESS}/24 dev hub"
    ));
    set_store_reachable(true);
}

pub fn set_store_reachable(is_reachable: bool) {
    ip(&format!("ip addr {} {STORE_ADDRESS}/32 dev hub", if is_reachable { "add" } else { "del" }));
}

/// Links a node that has just booted. It keeps its hardware address, as a real host does.
pub fn connect(node: &Node, host: usize, address: &str) {
    let (name, pid) = (&node.name, node.pid().unwrap());
    ip(&format!(
        "ip link add name {name} up master hub type veth peer eth0 address 02:00:00:00:01:0{host} netns {pid}"
    ));
    node.run(&format!("ip addr add {address}/24 dev eth0; ip link set eth0 up"));
}

/// Removes a node's link, so that its peers do not learn that its processes end.
pub fn disconnect(node: &Node) {
    ip(&format!("ip link del {}", node.name));
}

/// Drops a node's packets to these addresses, and delivers those to all other addresses.
pub fn drop_packets(node: &Node, addresses: &[String]) {
    let drops =
        addresses.iter().map(|to| format!("ip neigh replace {to} lladdr {NOWHERE} dev eth0\n"));
    node.run(&format!("ip neigh flush dev eth0 nud permanent\n{}", drops.collect::<String>()));
}
