//! Names configuration keys in messages that were written for the command line. `rekindle agent` has no connection flags.

use crate::runtime::error::{Failure, FailureKind};
use rekindle_os::advice::Advice;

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

/// The message and the remedy of a failure, with configuration keys in place of flags. Suggested
/// commands keep their flags.
pub(super) fn describe(failure: &Failure) -> String {
    let message = Advice::from(&failure.message).replace_flags(key_of).to_string();
    match (failure.kind, failure.remedy.clone()) {
        (_, None) => message,
        // The usual remedy names `--command-timeout`, for which the configuration has no key.
        (FailureKind::EtcdTimeout, _) => {
            format!(
                "{message}\nwhat to do: check that the cluster has a leader, with etcdctl endpoint status"
            )
        }
        (_, Some(remedy)) => {
            format!("{message}\nwhat to do: {}", remedy.replace_flags(key_of))
        }
    }
}

fn key_of(flag: &str) -> Option<&'static str> {
    KEYS.iter().find(|(known, _)| *known == flag).map(|(_, key)| *key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_os::{advice, command::ShellCommand};

    #[test]
    fn flags_become_keys_except_in_commands() {
        let save = ShellCommand::rekindle("save").flag("--user", "a").purpose("save");
        let failure = Failure::usage("the keys (--identity)").remedy(advice!(
            "set --cert and --key, or --keys; run ",
            save,
            "; set --user"
        ));
        assert_eq!(
            describe(&failure),
            "the keys (archives[].identityFiles)\nwhat to do: set clusters[].cert and \
             clusters[].key, or --keys; run `rekindle save --user a`; set clusters[].user"
        );
    }
}
