//! Decides whether closed peer ports explain why running members lack a leader. Pure.
//!
//! A network policy may block only Rekindle's probe, so a closed port alone is no finding.

use super::finding::Finding;
use super::proof::may_lead_to;
use crate::plan::members::is_quorum;
use crate::remedy::Action;
use rekindle_os::url::authority;
use rekindle_protocol::health::FindingKind;

/// A voter whose etcd is known to run.
#[derive(Clone, Debug)]
pub(crate) struct RunningPeer {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// The client URLs that lead to the member's host. If those are closed too, the host is cut off
    /// or has another address.
    pub client_urls: Vec<String>,
    /// Whether it runs on the host that probes.
    pub is_local: bool,
    pub has_leader: bool,
}

impl RunningPeer {
    /// How to open the peer ports.
    pub(crate) const REMEDY: &str = "open the peer port between the members' hosts. Check the \
        firewalls, and etcd's --listen-peer-urls. The members will reconnect without a recovery";

    /// Another host's member without a leader.
    pub(crate) fn new(name: String, peer_urls: &[String], client_urls: &[String]) -> Self {
        let own = client_urls.iter().filter(|url| may_lead_to(peer_urls, url));
        let (peer_urls, client_urls) = (peer_urls.to_vec(), own.cloned().collect());
        Self { name, peer_urls, client_urls, is_local: false, has_leader: false }
    }

    /// Whether `running` are enough to elect a leader among `voters`, and one of them has none.
    pub(crate) fn need_probes(running: &[Self], voters: usize) -> bool {
        running.len() > 1
            && is_quorum(running.len(), voters)
            && running.iter().any(|peer| !peer.has_leader)
    }

    /// The finding about those of `running` that accept connections from clients, but not from peers.
    pub(crate) fn blocked_finding(running: &[Self], blocked: &[&Self]) -> Option<Finding> {
        let is_cut_off = running.iter().any(|peer| peer.is_local && !peer.has_leader);
        // The other members reach one that has a leader, so only this host does not.
        if blocked.is_empty() || (!is_cut_off && blocked.iter().any(|peer| peer.has_leader)) {
            return None;
        }
        let describe = |peer: &&Self| {
            let addresses: Vec<_> = peer.peer_urls.iter().map(|url| authority(url)).collect();
            format!("{} at {}", peer.name, addresses.join(" and "))
        };
        let leaderless = running.iter().filter(|peer| !peer.has_leader).map(|peer| &*peer.name);
        let message = format!(
            "the members cannot reach each other: etcd runs without a leader on {}, and this host \
             cannot connect to the peer port of {}",
            leaderless.collect::<Vec<_>>().join(", "),
            blocked.iter().map(describe).collect::<Vec<_>>().join(", ")
        );
        let remedy = remedy![
            Self::REMEDY,
            ". Only if you have changed the peer URLs on purpose, run ",
            Action::Recover
        ];
        Some(Finding::new(FindingKind::PeerBlocked, message, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first member is on this host, unless `is_remote`. `0` lacks a leader and `+` has one. With
    /// a closed peer port, they are `x` and `*`.
    fn is_reported(signs: &str, voters: usize, is_remote: bool) -> bool {
        let peer = |(at, sign): (usize, char)| RunningPeer {
            is_local: at == 0 && !is_remote,
            has_leader: "+*".contains(sign),
            ..RunningPeer::new(sign.to_string(), &[], &[])
        };
        let running: Vec<_> = signs.chars().enumerate().map(peer).collect();
        let blocked: Vec<_> = running.iter().filter(|it| "x*".contains(&it.name)).collect();
        RunningPeer::need_probes(&running, voters)
            && RunningPeer::blocked_finding(&running, &blocked).is_some()
    }

    #[test]
    fn a_closed_port_counts_only_if_it_explains_a_missing_leader() {
        for signs in ["0xx", "0x", "0**", "++x"] {
            assert!(is_reported(signs, 3, false), "{signs}");
        }
        for signs in ["+**", "+*x", "000", "x"] {
            assert!(!is_reported(signs, 3, false), "{signs}");
        }
        assert!(!is_reported("0x", 5, false) && !is_reported("**x", 3, true));
        assert!(is_reported("xxx", 3, true));
    }
}
