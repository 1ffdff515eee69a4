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

/// Defines [`FindingKind`] from rows of description, released name, usual severity and title.
macro_rules! findings {
    ($(#[$description:meta] $name:ident: $severity:ident, $title:literal;)+) => {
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

            /// The problem in a few plain words, for people.
            pub fn title(&self) -> &'static str {
                match self {
                    $(Self::$name => $title,)+
                    Self::Unknown(_) => "Finding of a newer version",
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
    /// This host's agent has an alert.
    AgentAlert: Urgent, "Agent has an alert";
    /// The agent's user cannot use a file that the agent needs.
    AgentFiles: Urgent, "Agent cannot use its files";
    /// An archive has several candidates for the newest restore point.
    AmbiguousLatest: Warning, "Newest restore point is unclear";
    /// An archive is inaccessible.
    ArchiveAway: Urgent, "Archive cannot be read";
    /// The storage has announced that it will delete objects of an archive.
    ArchiveExpires: Warning, "Storage will delete backup data";
    /// An archive depends on the cluster that it backs up.
    ArchiveInCluster: Warning, "Archive depends on the cluster";
    /// The keys for Kubernetes encryption at rest are not backed up.
    AtRestKeysUnsaved: Warning, "Encryption keys are not backed up";
    /// No trusted CA has signed a member's certificate.
    Authority: Urgent, "Certificate is not trusted";
    /// The CA of a member's certificate has expired.
    AuthorityExpired: Urgent, "CA certificate has expired";
    /// The CA of a member's certificate is not valid yet.
    AuthorityNotYetValid: Urgent, "CA certificate is not valid yet";
    /// A verification has found missing or corrupt data in an archive.
    BackupLost: Urgent, "Backup is corrupt or incomplete";
    /// A member is far behind the other members.
    Behind: Urgent, "Member is far behind";
    /// The certificate that a member presents has expired, or expires soon.
    Certificate: Urgent, "Certificate expires";
    /// A member's clock differs from this host's.
    Clock: Warning, "Clocks differ";
    /// A member reports an error or an unknown alarm.
    Complains: Urgent, "Member reports an error";
    /// The connection settings are unusable.
    Connection: Urgent, "Connection settings are unusable";
    /// etcd has raised the CORRUPT alarm.
    Corrupt: Urgent, "CORRUPT alarm is active";
    /// The member's data directory is corrupt or unreadable.
    Damaged: Urgent, "Member data is corrupt";
    /// etcd's data is on storage that ends with its container or unit.
    DataNotPersistent: Urgent, "Data is not on a volume";
    /// Other users may be able to read the data directory.
    DataReadable: Warning, "Other users can read the data";
    /// The data directory's file system is almost full.
    DiskFull: Urgent, "Disk is almost full";
    /// Members have different revisions at the same raft index.
    Diverged: Urgent, "Members have diverged";
    /// A member does not respond.
    Down: Urgent, "Member is down";
    /// The leader changes frequently.
    Elections: Warning, "Leader changes often";
    /// An archive cannot be decrypted on this host.
    Encrypted: Warning, "Private key is missing";
    /// A member's certificate file has expired.
    Expired: Urgent, "Certificate has expired";
    /// A replacement or a recovery has fenced the data directory.
    Fenced: Urgent, "Recovery is not finished";
    /// etcd is running, but its files were deleted.
    FilesGone: Urgent, "Files of a running etcd were deleted";
    /// etcd exits for a known reason that a replacement would not cure.
    FailsToStart: Urgent, "etcd does not start";
    /// Two sources disagree about one of etcd's settings.
    Flags: Warning, "Settings disagree";
    /// A member's settings have `force-new-cluster`.
    ForceNewCluster: Warning, "force-new-cluster is set";
    /// A member belongs to another cluster.
    Foreign: Urgent, "Member is in another cluster";
    /// Much of a member's database file is unused.
    Fragmented: Warning, "Database is fragmented";
    /// Members have different data.
    Hashes: Urgent, "Members have different data";
    /// Static pod manifests were moved out of the kubelet's directory.
    Held: Urgent, "Static pods are stopped";
    /// The saved host files are not enough to rebuild the hosts.
    HostFilesIncomplete: Warning, "Saved host files are incomplete";
    /// A member's certificate is not valid for its URLs.
    HostName: Urgent, "Certificate lacks an address";
    /// etcd's settings are gone from this host, and an archive has its files.
    HostReset: Urgent, "etcd was removed from this host";
    /// A recovery from this host could not use a member's host.
    HostUnreachable: Warning, "Recovery cannot use a host";
    /// All private keys of an archive are on a member's host.
    IdentitiesOnHost: Warning, "Private keys are only on an etcd host";
    /// Other users can access a member's private key.
    KeyReadable: Warning, "Other users can read a private key";
    /// A member's certificate lacks an extended key usage.
    KeyUsage: Urgent, "Certificate lacks a key usage";
    /// A stopped member has later revisions than the running cluster.
    KnowsMore: Urgent, "Stopped member has newer data";
    /// A member rejects writes, because too many raft entries are not applied.
    Lags: Urgent, "Member is overloaded";
    /// Members report different leaders.
    Leaders: Urgent, "Members report different leaders";
    /// A member is a learner.
    Learner: Warning, "Member does not vote";
    /// A member of several would start a new cluster if its data were lost.
    ListsOnlyItself: Warning, "Member could start a new cluster";
    /// The member list contradicts itself.
    MemberListConflict: Urgent, "Member list contradicts itself";
    /// The running cluster has no backup in an archive yet.
    NewCluster: Warning, "Cluster has no backup yet";
    /// A newer etcd version has written the member's data.
    NewerData: Urgent, "Data needs a newer etcd";
    /// An archive has no restore point.
    NoBackup: Urgent, "Archive has no restore point";
    /// A member's certificate file has no certificate.
    NoCertificate: Urgent, "Certificate file has no certificate";
    /// The data directory has no member data.
    NoData: Urgent, "Member has no data";
    /// No backup is configured or known on this host.
    NoKnownBackup: Warning, "No backup is known";
    /// The cluster has no leader.
    NoLeader: Urgent, "Cluster has no leader";
    /// No member serves linearizable reads.
    NoQuorum: Urgent, "Quorum is lost or unreachable";
    /// etcd has raised the NOSPACE alarm.
    NoSpace: Urgent, "Database is full";
    /// A member responds, but fails linearizable reads.
    NotServing: Urgent, "Member does not serve requests";
    /// A member was added, but has never started.
    NotStarted: Urgent, "Member has never started";
    /// The data directory's file system refuses writes.
    NotWritable: Urgent, "Disk rejects writes";
    /// A member's certificate is not valid yet.
    NotYetValid: Urgent, "Certificate is not valid yet";
    /// All backups are on one disk or in one bucket.
    OneDestination: Warning, "Only one backup location";
    /// The member's data belongs to another cluster.
    OtherCluster: Urgent, "Data belongs to another cluster";
    /// A file in the data directory has another owner than the directory.
    Owner: Urgent, "File has the wrong owner";
    /// Running members lack a leader, and their peer ports accept no connections.
    PeerBlocked: Urgent, "Members cannot reach each other";
    /// The endpoint is a gRPC proxy that hides the members.
    Proxy: Warning, "Endpoint is a proxy";
    /// A member's database is close to its quota.
    Quota: Urgent, "Database is near or over its quota";
    /// The newest raft snapshot is unusable, but etcd can replay the WAL.
    RaftSnapshot: Warning, "Raft snapshot is unusable";
    /// Another member's host lacks Rekindle, or has a version that a recovery cannot use.
    RekindleVersions: Warning, "Rekindle versions differ";
    /// The member's data belongs to a member that was removed.
    Removed: Urgent, "Member was removed";
    /// A member serves reads slowly.
    Slow: Warning, "Member is slow";
    /// The data directory's disk is too slow for etcd.
    SlowDisk: Warning, "Disk is slow";
    /// The members or the endpoints form separate clusters.
    Split: Urgent, "Cluster is split";
    /// An archive's newest restore point is out of date.
    Stale: Urgent, "Backup is out of date";
    /// The kubelet runs a second manifest for etcd.
    StrayManifest: Warning, "etcd has a second manifest";
    /// A member is running, but the TLS handshake, the login or the status request fails.
    Unasked: Urgent, "Member cannot be checked";
    /// A restore into the data directory has not finished.
    Unfinished: Urgent, "Restore is not finished";
    /// A rebuild of this host has not finished.
    UnfinishedRebuild: Urgent, "Rebuild is not finished";
    /// A member's data was not compared with the others'.
    Unhashed: Warning, "Member data was not compared";
    /// The member list is unavailable.
    Unlisted: Urgent, "Member list is unavailable";
    /// An archive has not been fully verified recently.
    Unproven: Warning, "Archive was not verified recently";
    /// No endpoint is reachable.
    Unreached: Urgent, "Cluster does not answer";
    /// Rekindle cannot verify a member's certificate.
    UnsupportedAlgorithm: Warning, "Certificate cannot be verified";
    /// The member has v2 data on which etcd 3.6 does not start.
    V2BlocksUpgrade: Warning, "v2 data blocks the upgrade";
    /// The v2 store has keys, which no backup contains.
    V2Keys: Warning, "v2 keys are not backed up";
    /// Members run different etcd versions.
    Versions: Warning, "etcd versions differ";
    /// The cluster's revision went backwards.
    WentBack: Urgent, "Cluster has lost recent data";
    /// An archive records different member hashes for one revision.
    WitnessesDiffer: Urgent, "Member hashes differ";
}

impl FindingKind {
    /// Whether the cluster contradicts its backups, its settings or itself. No automatic repair
    /// runs while such a finding lasts.
    pub fn is_contradiction(&self) -> bool {
        matches!(
            self,
            Self::Split
                | Self::WentBack
                | Self::DataNotPersistent
                | Self::MemberListConflict
                | Self::PeerBlocked
        )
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
