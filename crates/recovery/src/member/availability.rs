//! The cluster's availability in a host's report.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The cluster's availability, as seen from a host on which etcd is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Availability {
    /// No member serves a linearizable read.
    Silent,
    /// The cluster is available at this revision.
    Serves(i64),
    /// The query was rejected, so the revision is unknown.
    Rejected(Rejection),
}

/// Why a host's query was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Rejection {
    /// The cluster is available, but rejects the password.
    NeedsPassword,
    /// The query failed with this message, so availability is unknown.
    Other(String),
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NeedsPassword => {
                "the cluster is available, but requires a user and password to report its status"
            }
            Self::Other(message) => message,
        })
    }
}
