//! The cluster's availability in a host's report. The JSON is a released interface.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The text of [`Rejection::NeedsPassword`]. Released hosts send and expect these words.
const NEEDS_PASSWORD: &str =
    "the cluster is available, but requires a user and password to report its status";

/// The cluster's availability, as seen from a host on which etcd is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Availability {
    /// No member serves a linearizable read.
    Silent,
    /// The cluster is available at this revision.
    Serves(i64),
    /// The query was rejected, so the revision is unknown.
    #[serde(rename = "barred")]
    Rejected(Rejection),
}

/// Why a host's query was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Rejection {
    /// The cluster is available, but rejects the password.
    NeedsPassword,
    /// The query failed with this message, so availability is unknown.
    Other(String),
}

impl From<String> for Rejection {
    fn from(text: String) -> Self {
        if text == NEEDS_PASSWORD { Self::NeedsPassword } else { Self::Other(text) }
    }
}

impl From<Rejection> for String {
    fn from(rejection: Rejection) -> Self {
        rejection.to_string()
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NeedsPassword => NEEDS_PASSWORD,
            Self::Other(message) => message,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_keep_their_released_text() {
        for (rejection, text) in [
            (
                Rejection::NeedsPassword,
                "the cluster is available, but requires a user and password to report its status",
            ),
            (Rejection::Other("bad certificate".to_owned()), "bad certificate"),
        ] {
            let availability = Availability::Rejected(rejection);
            let json = serde_json::json!({"barred": text});
            assert_eq!(serde_json::json!(availability), json);
            assert_eq!(serde_json::from_value::<Availability>(json).unwrap(), availability);
        }
    }
}
