//! The certificates that `save-files` reports to the agent.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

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
