//! Replaces addresses in the text of settings. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

/// Settings whose URLs are identifiers in tokens that exist already.
const IDENTIFIERS: [&str; 3] = ["service-account-issuer", "api-audiences", "oidc-issuer-url"];

/// The new address for each old address or DNS name.
#[derive(Clone, Debug, Default)]
pub(super) struct Moves(pub BTreeMap<String, String>);

impl Moves {
    /// Replaces all addresses in one pass, so that two hosts can exchange theirs.
    pub(super) fn apply(&self, text: &str) -> String {
        let mut changed = String::new();
        let mut previous = "";
        for line in text.split_inclusive('\n') {
            // kubeadm's configuration has a flag's name in the line before its value.
            let is_identifier =
                |name: &&str| line.contains(name) || previous.trim_end().ends_with(name);
            let is_kept = IDENTIFIERS.iter().any(is_identifier);
            previous = line;
            let mut at = 0;
            while let Some(letter) = line[at..].chars().next() {
                if let Some((old, new)) =
                    self.0.iter().find(|(old, _)| !is_kept && is_at(line, at, old))
                {
                    changed += new;
                    at += old.len();
                } else {
                    changed.push(letter);
                    at += letter.len_utf8();
                }
            }
        }
        changed
    }
}

pub(super) fn mentions(text: &str, address: &str) -> bool {
    text.match_indices(address).any(|(at, _)| is_at(text, at, address))
}

/// Whether the whole `address` begins at the offset `at`. A name counts only in a URL, because it may be a word
/// such as `etcd`.
fn is_at(text: &str, at: usize, address: &str) -> bool {
    let (before, rest) = text.split_at(at);
    let Some(after) = rest.strip_prefix(address).filter(|_| !address.is_empty()) else {
        return false;
    };
    let is_part = |letter: char| {
        letter.is_ascii_alphanumeric()
            || ".-".contains(letter)
            || (letter == ':' && address.contains(':'))
    };
    let begins = if is_ip(address) { !before.ends_with(is_part) } else { before.ends_with("://") };
    begins && !after.starts_with(is_part)
}

pub(super) fn is_ip(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

/// The host of `HOST[:PORT]` without brackets, and the port.
pub(super) fn split_endpoint(endpoint: &str) -> (&str, Option<&str>) {
    let has_port = endpoint.parse::<Ipv6Addr>().is_err() && !endpoint.ends_with(']');
    let (host, port) = endpoint.rsplit_once(':').filter(|_| has_port).unzip();
    (host.unwrap_or(endpoint).trim_matches(['[', ']']), port)
}

pub(super) fn join_endpoint(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_addresses_are_replaced() {
        let pairs = [
            ("10.0.0.1", "10.0.0.2"),
            ("10.0.0.2", "10.0.0.1"),
            ("fd00::1", "fd01::9"),
            ("etcd", "new"),
        ];
        let moves = Moves(pairs.map(|(old, new)| (old.to_owned(), new.to_owned())).into());
        for (text, want) in [
            ("ü https://10.0.0.1:1,10.0.0.2", "ü https://10.0.0.2:1,10.0.0.1"),
            ("[fd00::1]:2380 fd00::1:5 fd00::10", "[fd01::9]:2380 fd00::1:5 fd00::10"),
            (
                "/var/lib/etcd http://etcd:1 http://etcd-2",
                "/var/lib/etcd http://new:1 http://etcd-2",
            ),
        ] {
            assert_eq!(moves.apply(text), want);
        }
        for text in [
            "110.0.0.1 10.0.0.11",
            "- --service-account-issuer=https://10.0.0.1",
            "- name: api-audiences\n  value: https://10.0.0.1\n",
        ] {
            assert_eq!(moves.apply(text), text);
        }
    }
}
