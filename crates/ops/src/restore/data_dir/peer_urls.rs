//! Compares peer URLs as etcd does: a host name equals the addresses that it resolves to.

use rekindle_os::url::{EtcdUrl, authority};
use std::net::{SocketAddr, ToSocketAddrs};

/// Whether two URLs lead to the same peer. Names are resolved only if the URLs differ in nothing
/// but the host. A name that cannot be resolved equals only itself.
pub fn is_same_peer(one: &str, other: &str) -> bool {
    let (Some(first), Some(second)) = (EtcdUrl::parse(one), EtcdUrl::parse(other)) else {
        return one == other;
    };
    let shares_address = || {
        let known = addresses(one);
        addresses(other).iter().any(|address| known.contains(address))
    };
    (first.scheme, first.port) == (second.scheme, second.port)
        && (first.host.eq_ignore_ascii_case(second.host) || shares_address())
}

/// Whether two lists have the same peers, in any order.
pub fn are_same_peers<U: AsRef<str>>(one: &[U], other: &[U]) -> bool {
    let covers = |all: &[U], wanted: &[U]| {
        wanted.iter().all(|url| all.iter().any(|found| is_same_peer(url.as_ref(), found.as_ref())))
    };
    one.len() == other.len() && covers(one, other) && covers(other, one)
}

fn addresses(url: &str) -> Vec<SocketAddr> {
    authority(url).to_socket_addrs().into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_equals_its_address() {
        for (one, other, want) in [
            ("http://localhost:1", "http://127.0.0.1:1", true),
            ("http://[::1]:1", "http://[0:0::1]:1", true),
            ("http://Host:1", "http://host:1", true),
            ("unix://a:1", "unix://a:1", true),
            ("http://localhost:1", "http://127.0.0.2:1", false),
            ("http://localhost:1", "http://127.0.0.1:2", false),
            ("http://localhost:1", "https://127.0.0.1:1", false),
            ("unix://localhost:1", "unix://127.0.0.1:1", false),
        ] {
            assert_eq!(is_same_peer(one, other), want, "{one} {other}");
        }
    }

    #[test]
    fn lists_need_a_match_for_every_url() {
        let by_name = ["http://localhost:1", "http://localhost:2"];
        assert!(are_same_peers(&by_name, &["http://127.0.0.1:2", "http://127.0.0.1:1"]));
        assert!(!are_same_peers(&by_name, &["http://127.0.0.1:1", "http://localhost:1"]));
        assert!(!are_same_peers(&by_name, &["http://127.0.0.1:1"]));
    }
}
