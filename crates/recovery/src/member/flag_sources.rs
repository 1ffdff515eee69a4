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

/// The flags that describe a member to Rekindle, each with its key below `member` in the configuration.
const MEMBER_KEYS: [(&str, &str); 4] = [
    ("name", "name"),
    ("data-dir", "dataDir"),
    ("wal-dir", "walDir"),
    ("initial-advertise-peer-urls", "peerUrls"),
];

const MEMBER_LIST: &str = "the cluster's member list";

impl FlagSource {
    /// The member as Rekindle's flags or configuration describe it.
    pub(crate) fn given<const N: usize>(flags: [(&str, String); N]) -> Self {
        let flags = flags.map(|(name, value)| (name.to_owned(), value)).into();
        Self { description: "Rekindle's flags or configuration".to_owned(), flags }
    }

    /// The member as the cluster lists it.
    pub(crate) fn listed(flags: BTreeMap<String, String>) -> Self {
        Self { description: MEMBER_LIST.to_owned(), flags }
    }

    /// Describes the difference, if both sources have the flag.
    fn mismatch(&self, other: &Self, flag: &str) -> Option<String> {
        let [own, theirs] = [self, other].map(|it| Some(normalize(flag, it.flags.get(flag)?)));
        let (own, theirs) = own.zip(theirs).filter(|(own, theirs)| own != theirs)?;
        let (first, second) = (&self.description, &other.description);
        Some(format!("--{flag} mismatch: {own} in {first}, but {theirs} in {second}"))
    }
}

/// Reports the flags whose values differ between etcd's own sources.
pub(crate) fn check_flag_sources(sources: &[FlagSource]) -> Vec<Finding> {
    let check = |flag: &str| {
        let first = sources.iter().find(|it| it.flags.contains_key(flag))?;
        let message = sources.iter().find_map(|other| first.mismatch(other, flag))?;
        let remedy = remedy![
            "use the same value in both places. Restart etcd to apply changed flags. Use ",
            Action::MemberUpdate,
            " to change the listed peer URLs"
        ];
        Some(Finding::new(FindingKind::Flags, message, remedy))
    };
    MUST_MATCH_FLAGS.into_iter().filter_map(check).collect()
}

/// Reports the `given` values that differ from the first of etcd's own sources that has the flag. The
/// remedy never changes the cluster, because the configuration may be older than etcd's settings.
pub(crate) fn check_given_flags(given: &FlagSource, sources: &[FlagSource]) -> Vec<Finding> {
    let check = |(flag, key): (&str, &str)| {
        let source = sources.iter().find(|it| it.flags.contains_key(flag))?;
        let message = source.mismatch(given, flag)?;
        let mut remedy = format!(
            "set `member.{key}` in the configuration, or this command's --{flag}, to the value that etcd uses"
        );
        // Without etcd's own settings, it is unknown which side is outdated.
        if source.description == MEMBER_LIST {
            remedy +=
                ". If the member list is outdated instead, start etcd and repeat this command";
        }
        Some(Finding::new(FindingKind::Flags, message, remedy![&*remedy]))
    };
    MEMBER_KEYS.into_iter().filter_map(check).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    fn source(flag: &str, value: &str) -> FlagSource {
        FlagSource::given([(flag, value.to_owned())])
    }

    #[test]
    fn compares_paths_and_urls_by_meaning() {
        for (flag, one, other, is_equal) in [
            ("data-dir", "/var/lib/etcd/", "/var//lib/./etcd", true),
            ("data-dir", "/var/lib/etcd", "/var/lib/Etcd", false),
            ("advertise-client-urls", "http://A:1/, http://b:1", "http://b:1,http://a:1", true),
            ("advertise-client-urls", "http://a:1", "https://a:1", false),
        ] {
            let sources = [one, other].map(|value| source(flag, value));
            assert_eq!(check_flag_sources(&sources).is_empty(), is_equal, "{one} {other}");
        }
    }

    #[test]
    fn an_outdated_configuration_does_not_lead_to_a_member_update() {
        let [old, new] =
            ["http://a:1", "http://b:1"].map(|url| source("initial-advertise-peer-urls", url));
        let actions = |found: Vec<Finding>| {
            Vec::from_iter(found.iter().map(|finding| finding.remedy.actions().count()))
        };
        assert_eq!(actions(check_given_flags(&old, std::slice::from_ref(&new))), [0]);
        assert_eq!(actions(check_flag_sources(&[old, new])), [1]);
    }
}
