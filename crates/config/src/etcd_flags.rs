//! Parses etcd's flags from command lines and environment variables.

use std::collections::BTreeMap;
use std::path::Path;

/// Flag values by name, without leading dashes.
pub type Flags = BTreeMap<String, String>;

/// The flags that etcd must start with, by name without leading dashes.
pub type StartSettings = BTreeMap<&'static str, String>;

/// Whether a word names etcd's binary, with or without a version: `etcd`, `etcd3`, `etcd-v3.5.16`.
pub fn is_etcd(word: &str) -> bool {
    let is_version = |rest: &str| rest.chars().all(|c| c.is_ascii_digit() || "-_.v".contains(c));
    let name = Path::new(word).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    !word.contains('=') && name.strip_prefix("etcd").is_some_and(is_version)
}

/// Parses the flags of a command line. Other words are ignored.
pub fn flags_from_args<'a>(words: impl IntoIterator<Item = &'a str>) -> Flags {
    let (mut flags, mut words) = (Flags::new(), words.into_iter().peekable());
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--").or(word.strip_prefix('-')) else { continue };
        let (name, value) = match flag.split_once('=') {
            Some(pair) => pair,
            None => (flag, words.next_if(|next| !next.starts_with('-')).unwrap_or("true")),
        };
        flags.insert(name.to_owned(), value.to_owned());
    }
    flags
}

/// Converts `ETCD_*` variables to flags: `ETCD_INITIAL_CLUSTER` becomes `initial-cluster`.
pub fn flags_from_env<'a>(variables: impl IntoIterator<Item = (&'a str, &'a str)>) -> Flags {
    let of_variable = |(name, value): (&str, &str)| {
        let name = name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-");
        Some((name, value.to_owned()))
    };
    variables.into_iter().filter_map(of_variable).collect()
}

/// Whether etcd removes all other members when it starts with these flags.
pub fn forces_new_cluster(flags: &Flags) -> bool {
    let is_true = |value: &String| ["1", "t", "true"].contains(&&*value.to_lowercase());
    flags.get("force-new-cluster").is_some_and(is_true)
}

/// The environment variable for a flag: `initial-cluster` becomes `ETCD_INITIAL_CLUSTER`.
pub fn env_var_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_as_etcd_reads_them() {
        let line = "/usr/bin/etcd --name m1 -data-dir=/d --force-new-cluster --quota-backend-bytes";
        let found = flags_from_args(line.split(' '));
        let want = [
            ("data-dir", "/d"),
            ("force-new-cluster", "true"),
            ("name", "m1"),
            ("quota-backend-bytes", "true"),
        ];
        assert!(found.iter().map(|(name, value)| (&**name, &**value)).eq(want), "{found:?}");
        let found = flags_from_env([("ETCD_DATA_DIR", "/d"), ("PATH", "/bin")]);
        assert_eq!(found, Flags::from([("data-dir".to_owned(), "/d".to_owned())]));
        assert_eq!(env_var_name("data-dir"), "ETCD_DATA_DIR");
    }
}
