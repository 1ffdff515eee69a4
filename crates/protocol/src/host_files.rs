//! What `save-files` reports to the agent: the certificates, and the check of the saved files.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A certificate found in a host file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    /// Path of the file that contains the certificate.
    pub path: String,
    /// Subject name of the certificate.
    pub subject: String,
    /// Expiry time of the certificate.
    pub not_after: Timestamp,
}

/// The result of checking the newest host files of all hosts in an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostFilesCheck {
    /// Location of the archive.
    pub archive: String,
    /// Time when the archive was read.
    pub checked_at: Timestamp,
    /// Names of the objects that were checked: each host's newest, in the order of the hosts.
    pub objects: Vec<String>,
    /// What a rebuild of the hosts would lack.
    pub gaps: Vec<Gap>,
    /// The reason why the contents of the files were not checked, such as a missing private key.
    pub unread: Option<String>,
    /// Other parts of the check that could not be done, each with the reason.
    pub not_checked: Vec<String>,
    /// The certificates of kubeadm's CAs whose keys a host does not have. No new host can issue from them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub external_authorities: BTreeSet<PathBuf>,
}

impl HostFilesCheck {
    /// The file in a cluster's state directory in which `save-files` leaves its last result for the
    /// agent. `archive` is the archive's name in the configuration.
    pub fn path(state_dir: &Path, archive: &str) -> PathBuf {
        state_dir.join(format!("host-files-{archive}.json"))
    }
}

/// Something that the saved host files lack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gap {
    /// The kind of gap.
    pub kind: GapKind,
    /// The name under which the host saves its files. For [`GapKind::HostNotSaved`], the name and
    /// address of the member.
    pub host: String,
    /// Path of the file concerned, if there is one.
    pub path: Option<String>,
    /// Description that names the host and the file.
    pub message: String,
}

/// The kinds of [`Gap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GapKind {
    /// The host of a member has saved no files.
    HostNotSaved,
    /// The host's newest backup is corrupt.
    Corrupt,
    /// A needed file is not in the host's newest backup.
    FileMissing,
    /// A private key does not belong to its certificate.
    KeyMismatch,
    /// Kubernetes's CA in the files is not the one in etcd's data.
    OtherCa,
    /// A certificate without which etcd does not start has expired.
    Expired,
    /// The agent's configuration was left out, because it contains a secret.
    ConfigNotSaved,
    /// A kind that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl Gap {
    /// Advice for the user, which the command `rekindle save-files` completes.
    pub fn advice_before_command(&self) -> String {
        let host = &self.host;
        match self.kind {
            GapKind::HostNotSaved => format!(
                "on the host of member {host}, add this archive and the hostFiles setting to \
                 Rekindle's configuration. Then run "
            ),
            GapKind::FileMissing => format!(
                "on host {host}, make sure that the file exists, that the agent can read it, and \
                 that hostFiles.paths includes it or is not set. Then run "
            ),
            GapKind::KeyMismatch => {
                format!("on host {host}, install a matching key and certificate. Then run ")
            }
            GapKind::OtherCa => {
                format!("on host {host}, install the CA that the cluster uses. Then run ")
            }
            GapKind::Expired => format!("on host {host}, renew the certificate. Then run "),
            GapKind::ConfigNotSaved => format!(
                "on host {host}, move each password, token and chat URL to a file of its own, and \
                 write file:PATH in its place. Then run "
            ),
            GapKind::Corrupt | GapKind::Unknown => format!("on host {host}, run "),
        }
    }
}
