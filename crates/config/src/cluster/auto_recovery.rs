//! Settings for automatic recovery: the participating hosts and the timeouts.

use crate::{Cluster, Period, defaults};
use rekindle_archive::Signer;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Automatic recovery of the entire cluster after quorum loss. Every member's host needs this
/// section with the same `hosts` list: recovery starts only if the lists agree. See
/// `docs/recovery-protocol.md` for the rules.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AutoRecovery {
    /// Name of the archive whose storage the hosts use to coordinate.
    #[serde(default = "defaults::archive_name")]
    pub archive: String,
    /// Key file that signs this host's coordination messages. Create it with `rekindle unattended
    /// --generate-key FILE`.
    pub signing_key: PathBuf,
    /// All hosts that can run a member of the cluster.
    pub hosts: Vec<AutoRecoveryHost>,
    /// How long the cluster must have no leader before recovery starts. Use at least ten times
    /// etcd's election timeout.
    #[serde(rename = "leaderlessTimeout", alias = "after", default = "defaults::seconds::<30>")]
    pub after: Period,
    /// How long automatic recovery is blocked after this host boots.
    #[serde(rename = "bootGracePeriod", alias = "afterBoot", default = "defaults::seconds::<600>")]
    pub after_boot: Period,
    /// Maximum time that the hosts wait for each other.
    #[serde(
        rename = "coordinationTimeout",
        alias = "within",
        default = "defaults::seconds::<600>"
    )]
    pub within: Period,
    /// Path of an etcd binary with the same version as the cluster. Recovery runs this binary on a
    /// copy of the surviving data if its WAL has entries that Rekindle cannot apply itself.
    /// The default is `etcd` in `PATH`.
    pub etcd: Option<PathBuf>,
}

/// A host that takes part in automatic recovery.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AutoRecoveryHost {
    /// Name of the host's member, as in etcd's `--name`.
    pub name: String,
    /// Peer URLs of the host's member.
    pub peer_urls: Vec<String>,
    /// Public key that matches the host's `signingKey`.
    pub key: String,
}

impl AutoRecovery {
    /// Validates the section. Each error is a key path relative to the section, and a message.
    pub(crate) fn validate(&self, cluster: &Cluster) -> Vec<(String, String)> {
        let mut errors = Vec::new();
        let mut reject = |field: &str, message: String| errors.push((field.to_owned(), message));
        if cluster.member.is_none() && !cluster.names_local_etcd() {
            reject(
                "",
                "automatic recovery requires a local etcd member: set `member` or `manifest`"
                    .to_owned(),
            );
        }
        if !cluster.archives.iter().any(|archive| archive.name == self.archive) {
            reject(".archive", format!("the cluster has no archive named {}", self.archive));
        }
        let (mut names, mut keys) = (BTreeSet::new(), BTreeSet::new());
        for (number, host) in self.hosts.iter().enumerate() {
            if !names.insert(&host.name) || host.name.is_empty() || host.name.contains('/') {
                reject(
                    &format!(".hosts[{number}].name"),
                    "each host needs a unique, non-empty name without slashes".to_owned(),
                );
            }
            if host.peer_urls.is_empty() {
                reject(
                    &format!(".hosts[{number}].peerUrls"),
                    "at least one peer URL is required".to_owned(),
                );
            }
            if let Err(why) = host.key.parse::<Signer>() {
                reject(&format!(".hosts[{number}].key"), why.to_string());
            } else if !keys.insert(&host.key) {
                reject(
                    &format!(".hosts[{number}].key"),
                    "duplicate key: each host needs its own signing key".to_owned(),
                );
            }
        }
        let own = cluster.member.as_ref().map(|member| &member.name);
        if let Some(own) = own.filter(|own| !names.contains(own)) {
            reject(".hosts", format!("the local member {own} is missing from this list"));
        }
        if self.after.0 < Duration::from_secs(1) {
            reject(".leaderlessTimeout", "must be at least 1s".to_owned());
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    const VALID: &str = "\
clusters:
- name: a
  endpoints: ['h:1']
  archives: [{place: /a}]
  member: {name: m0, peerUrls: ['http://h:2'], dataDir: /d, unit: etcd.service}
  unattended:
    signingKey: /k
    hosts:
    - {name: m0, peerUrls: ['http://h:2'], key: KEY0}
    - {name: m1, peerUrls: ['http://i:2'], key: KEY1}
";

    #[test]
    fn hosts_must_be_distinct() {
        let keys = [(); 2].map(|()| rekindle_archive::SigningKey::generate().unwrap().public());
        let keys = keys.map(|key| key.to_string());
        let text = VALID.replace("KEY0", &keys[0]).replace("KEY1", &keys[1]);
        let config = Config::parse(&text).unwrap();
        let settings = config.clusters[0].auto_recovery.as_ref().unwrap();
        assert_eq!((settings.after.to_string(), &*settings.archive), ("30s".to_owned(), "main"));
        let check = |from: &str, to: &str, want: &str| {
            let errors = Config::parse(&text.replace(from, to)).unwrap_err();
            assert!(errors[0].to_string().contains(want), "{errors:?}");
        };
        check(&keys[1], &keys[0], "each host needs its own signing key");
        check(&keys[1], "0", ".hosts[1].key");
        check("- {name: m1", "- {name: m0", "each host needs a unique");
        check("- {name: m0", "- {name: m2", "the local member m0 is missing");
        check("signingKey", "archive: other\n    signingKey", "has no archive named other");
    }
}
