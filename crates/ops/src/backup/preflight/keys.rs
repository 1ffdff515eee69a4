//! Names configuration keys in messages that were written for the command line. `rekindle agent` has no connection flags.

use crate::runtime::error::{Failure, FailureKind};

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
    let message = instead_of_flags(&failure.message);
    match (failure.kind, failure.remedy.clone()) {
        (_, None) => message,
        // The usual remedy names `--command-timeout`, for which the configuration has no key.
        (FailureKind::EtcdTimeout, _) => {
            format!(
                "{message}\nwhat to do: check that the cluster has a leader, with etcdctl endpoint status"
            )
        }
        (_, Some(remedy)) => {
            format!("{message}\nwhat to do: {}", remedy.map_text(instead_of_flags))
        }
    }
}

fn instead_of_flags(text: &str) -> String {
    let replace = |word: &str| {
        let bare = word.trim_matches(|letter: char| !letter.is_alphanumeric() && letter != '-');
        match KEYS.iter().find(|(flag, _)| *flag == bare) {
            Some((flag, key)) => word.replace(flag, key),
            None => word.to_owned(),
        }
    };
    text.split_inclusive(char::is_whitespace).map(replace).collect()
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
