//! The catalogue of problems that `rekindle check` and `rekindle doctor` report.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The severity of a finding. The more severe sorts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// The problem is critical now.
    Urgent,
    /// The problem needs attention before it becomes critical.
    #[default]
    #[serde(other)]
    Warning,
}

/// Defines [`FindingKind`] from rows of description, released name and usual severity.
macro_rules! findings {
    ($(#[$description:meta] $name:ident: $severity:ident,)+) => {
        /// The kind of a finding. Each variant is spelled like its released name.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum FindingKind {
            $(#[$description] $name,)+
            /// A kind that only a newer version knows.
            #[serde(untagged)]
            Unknown(String),
        }

        impl FindingKind {
            /// The released name.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$name => stringify!($name),)+
                    Self::Unknown(name) => name,
                }
            }

            /// The usual severity. A check may choose another one from its evidence.
            pub fn severity(&self) -> Severity {
                match self {
                    $(Self::$name => Severity::$severity,)+
                    Self::Unknown(_) => Severity::Warning,
                }
            }
        }
    };
}

findings! {
    /// The agent's user cannot use a file that the agent needs.
    AgentFiles: Urgent,
    /// An archive has several candidates for the newest restore point.
    AmbiguousLatest: Warning,
    /// An archive is inaccessible.
    ArchiveAway: Urgent,
    /// An archive depends on the cluster that it backs up.
    ArchiveInCluster: Warning,
    /// The keys for Kubernetes encryption at rest are not backed up.
    AtRestKeysUnsaved: Warning,
    /// No trusted CA has signed a member's certificate.
    Authority: Urgent,
    /// The CA of a member's certificate has expired.
    AuthorityExpired: Urgent,
    /// The CA of a member's certificate is not valid yet.
    AuthorityNotYetValid: Urgent,
    /// A verification has found missing or corrupt data in an archive.
    BackupLost: Urgent,
    /// A member is far behind the other members.
    Behind: Urgent,
    /// The certificate that a member presents has expired, or expires soon.
    Certificate: Urgent,
    /// A member's clock differs from this host's.
    Clock: Warning,
    /// A member reports an error or an unknown alarm.
    Complains: Urgent,
    /// The connection settings are unusable.
    Connection: Urgent,
    /// etcd has raised the CORRUPT alarm.
    Corrupt: Urgent,
    /// The member's data directory is corrupt or unreadable.
    Damaged: Urgent,
    /// Other users may be able to read the data directory.
    DataReadable: Warning,
    /// The data directory's file system is almost full.
    DiskFull: Urgent,
    /// Members have different revisions at the same raft index.
    Diverged: Urgent,
    /// A member does not respond.
    Down: Urgent,
    /// The leader changes frequently.
    Elections: Warning,
    /// An archive cannot be decrypted on this host.
    Encrypted: Warning,
    /// A member's certificate file has expired.
    Expired: Urgent,
    /// A replacement or a recovery has fenced the data directory.
    Fenced: Urgent,
    /// etcd is running, but its files were deleted.
    FilesGone: Urgent,
    /// etcd exits for a known reason that a replacement would not cure.
    FailsToStart: Urgent,
    /// Two sources disagree about one of etcd's settings.
    Flags: Warning,
    /// A member's settings have `force-new-cluster`.
    ForceNewCluster: Warning,
    /// A member belongs to another cluster.
    Foreign: Urgent,
    /// Much of a member's database file is unused.
    Fragmented: Warning,
    /// Members have different data.
    Hashes: Urgent,
    /// Static pod manifests were moved out of the kubelet's directory.
    Held: Urgent,
    /// The saved host files are not enough to rebuild the hosts.
    HostFilesIncomplete: Warning,
    /// A member's certificate is not valid for its URLs.
    HostName: Urgent,
    /// A recovery from this host could not use a member's host.
    HostUnreachable: Warning,
    /// All private keys of an archive are on a member's host.
    IdentitiesOnHost: Warning,
    /// Other users can access a member's private key.
    KeyReadable: Warning,
    /// A member's certificate lacks an extended key usage.
    KeyUsage: Urgent,
    /// A stopped member has later revisions than the running cluster.
    KnowsMore: Urgent,
    /// A member rejects writes, because too many raft entries are not applied.
    Lags: Urgent,
    /// Members report different leaders.
    Leaders: Urgent,
    /// A member is a learner.
    Learner: Warning,
    /// A member of several would start a new cluster if its data were lost.
    ListsOnlyItself: Warning,
    /// The running cluster has no backup in an archive yet.
    NewCluster: Warning,
    /// A newer etcd version has written the member's data.
    NewerData: Urgent,
    /// An archive has no restore point.
    NoBackup: Urgent,
    /// A member's certificate file has no certificate.
    NoCertificate: Urgent,
    /// The data directory has no member data.
    NoData: Urgent,
    /// No backup is configured or known on this host.
    NoKnownBackup: Warning,
    /// The cluster has no leader.
    NoLeader: Urgent,
    /// No member serves linearizable reads.
    NoQuorum: Urgent,
    /// etcd has raised the NOSPACE alarm.
    NoSpace: Urgent,
    /// A member responds, but fails linearizable reads.
    NotServing: Urgent,
    /// A member was added, but has never started.
    NotStarted: Urgent,
    /// The data directory's file system refuses writes.
    NotWritable: Urgent,
    /// A member's certificate is not valid yet.
    NotYetValid: Urgent,
    /// All backups are on one disk or in one bucket.
    OneDestination: Warning,
    /// The member's data belongs to another cluster.
    OtherCluster: Urgent,
    /// A file in the data directory has another owner than the directory.
    Owner: Urgent,
    /// The endpoint is a gRPC proxy that hides the members.
    Proxy: Warning,
    /// A member's database is close to its quota.
    Quota: Urgent,
    /// The newest raft snapshot is unusable, but etcd can replay the WAL.
    RaftSnapshot: Warning,
    /// The hosts run different versions of Rekindle.
    RekindleVersions: Warning,
    /// The member's data belongs to a member that was removed.
    Removed: Urgent,
    /// A member serves reads slowly.
    Slow: Warning,
    /// The data directory's disk is too slow for etcd.
    SlowDisk: Warning,
    /// The members or the endpoints form separate clusters.
    Split: Urgent,
    /// An archive's newest restore point is out of date.
    Stale: Urgent,
    /// The kubelet runs a second manifest for etcd.
    StrayManifest: Warning,
    /// A member is running, but refuses the credentials or the status request.
    Unasked: Urgent,
    /// A restore into the data directory has not finished.
    Unfinished: Urgent,
    /// A member's data was not compared with the others'.
    Unhashed: Warning,
    /// The member list is unavailable.
    Unlisted: Urgent,
    /// An archive has not been fully verified recently.
    Unproven: Warning,
    /// No endpoint is reachable.
    Unreached: Urgent,
    /// Rekindle cannot verify a member's certificate.
    UnsupportedAlgorithm: Warning,
    /// The member has v2 data on which etcd 3.6 does not start.
    V2BlocksUpgrade: Warning,
    /// The v2 store has keys, which no backup contains.
    V2Keys: Warning,
    /// Members run different etcd versions.
    Versions: Warning,
    /// The cluster's revision went backwards.
    WentBack: Urgent,
    /// An archive records different member hashes for one revision.
    WitnessesDiffer: Urgent,
}

impl FindingKind {
    /// Whether the endpoints lead to other data than before, so that their member list is not
    /// trusted.
    pub fn is_replaced_cluster(&self) -> bool {
        matches!(self, Self::Split | Self::WentBack)
    }
}

impl Default for FindingKind {
    fn default() -> Self {
        Self::Unknown(String::new())
    }
}

impl fmt::Display for FindingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Decision, HealthReport};
    use serde_json::json;

    #[test]
    fn names_from_a_newer_version_survive() {
        let report = json!({
            "findings": [
                { "name": "NoQuorum", "severity": "urgent" },
                { "name": "Flooded", "severity": "notice" },
            ],
            "next": { "decision": "escalate", "step": "drain" },
        });
        let report: HealthReport = serde_json::from_value(report).unwrap();
        let [known, newer] = &report.findings[..] else { panic!("{report:?}") };
        assert_eq!((&known.name, known.severity), (&FindingKind::NoQuorum, Severity::Urgent));
        assert_eq!((newer.name.as_str(), newer.severity), ("Flooded", Severity::Warning));
        assert_eq!(serde_json::to_value(newer).unwrap()["name"], "Flooded");
        let next = report.next.unwrap();
        assert_eq!(next.decision, Decision::Unknown("escalate".to_owned()));
        assert_eq!(next.step.unwrap().to_string(), "drain");
    }
}
