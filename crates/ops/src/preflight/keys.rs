//! Names configuration keys in messages that were written for the command line. `rekindle agent` has no connection flags.

use crate::error::Failure;

/// Each flag, with the configuration key that has the same effect.
const KEYS: [(&str, &str); 16] = [
    ("--endpoints", "clusters[].endpoints"),
    ("--cacert", "clusters[].cacert"),
    ("--cert", "clusters[].cert"),
    ("--key", "clusters[].key"),
    ("--user", "clusters[].user"),
    ("--password", "clusters[].password"),
    ("--identity", "archives[].identityFiles"),
    ("--signing-key", "archives[].signingKey"),
    ("--fingerprint", "archives[].fingerprint"),
    ("--endpoint-url", "storage.endpointUrl"),
    ("--region", "storage.region"),
    ("--store-cacert", "storage.cacert"),
    ("--virtual-host-style", "storage.virtualHostStyle"),
    ("--sse", "storage.sse"),
    ("--storage-class", "storage.storageClass"),
    ("--bandwidth", "storage.bandwidth"),
];

/// Replaces flags with configuration keys. A suggested command keeps its flags, up to the end of its clause.
pub(super) fn instead_of_flags(text: &str) -> String {
    let (mut result, mut in_command) = (String::new(), false);
    for word in text.split_inclusive(char::is_whitespace) {
        let bare = word.trim_matches(|c: char| !c.is_alphanumeric() && c != '-');
        in_command |= ["rekindle", "etcdctl"].contains(&word.trim_start_matches('(').trim_end());
        match KEYS.iter().find(|(flag, _)| *flag == bare && !in_command) {
            Some(&(flag, key)) => result.push_str(&word.replace(flag, key)),
            None => result.push_str(word),
        }
        in_command &= !word.trim_end_matches(' ').ends_with([',', ';', '.', ')', '\n']);
    }
    result
}

/// Replaces a remedy that names `--command-timeout`, for which the configuration has no key.
pub(super) fn without_timeout_flag(failure: Failure) -> Failure {
    if failure.remedy_text().contains("--command-timeout") {
        return failure.remedy("check that the cluster has a leader, with etcdctl endpoint status");
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_become_keys_except_in_commands() {
        for (text, expected) in [
            (
                "set --cert and --key, or --keys",
                "set clusters[].cert and clusters[].key, or --keys",
            ),
            ("the keys (--identity)", "the keys (archives[].identityFiles)"),
            (
                "run rekindle save --user a; set --user",
                "run rekindle save --user a; set clusters[].user",
            ),
        ] {
            assert_eq!(instead_of_flags(text), expected);
        }
    }
}
