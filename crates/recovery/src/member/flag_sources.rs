//! Compares etcd's flags in the places that state them. Pure.

use crate::health::{Finding, FindingKind};
use crate::remedy::Action;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// etcd's flags according to one source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlagSource {
    /// Description of the source, such as a manifest, a process or the member list.
    pub description: String,
    /// Flag values by name, without leading dashes.
    pub flags: BTreeMap<String, String>,
}

/// Flags that must have the same value in every source.
pub(crate) const MUST_MATCH_FLAGS: [&str; 6] = [
    "name",
    "data-dir",
    "wal-dir",
    "initial-advertise-peer-urls",
    "advertise-client-urls",
    "quota-backend-bytes",
];

/// Reports the flags whose values differ between the sources.
pub(crate) fn check_flag_sources(claims: &[FlagSource]) -> Vec<Finding> {
    let mut found = Vec::new();
    for flag in MUST_MATCH_FLAGS {
        let described: Vec<_> = claims
            .iter()
            .filter_map(|it| Some((&it.description, normalize(flag, it.flags.get(flag)?))))
            .collect();
        let Some((first, value)) = described.first() else { continue };
        if let Some((other, differs)) = described.iter().find(|(_, it)| it != value) {
            let message =
                format!("--{flag} mismatch: {value} in {first}, but {differs} in {other}");
            let remedy = remedy![
                "use the same value in both places. Restart etcd to apply changed flags. Use ",
                Action::MemberUpdate,
                " to change the listed peer URLs"
            ];
            found.push(Finding::new(FindingKind::Flags, message, remedy));
        }
    }
    found
}

/// Gives equal paths and equal lists of URLs the same spelling.
fn normalize(flag: &str, value: &str) -> String {
    if flag.ends_with("-dir") {
        return Path::new(value).components().collect::<PathBuf>().display().to_string();
    }
    if !flag.ends_with("-urls") {
        return value.to_owned();
    }
    let urls = value.split(',').map(|url| url.trim().trim_end_matches('/').to_ascii_lowercase());
    Vec::from_iter(urls.collect::<BTreeSet<_>>()).join(",")
}
