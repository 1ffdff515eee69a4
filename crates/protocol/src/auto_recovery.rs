//! Status reports of `rekindle unattended`. Each change is printed as a JSON line and saved in the
//! state directory.

use crate::suggestion::Suggestion;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Status of automatic recovery for a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Standing {
    /// Current phase of automatic recovery.
    pub phase: Phase,
    /// Description of the current activity, the missing prerequisite or the pending decision.
    pub what: String,
    /// Action that an administrator should take, if any.
    pub remedy: Option<String>,
    /// Time when this status began.
    pub since: Timestamp,
    /// The commands of `remedy`, in its order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suggestions: Vec<Suggestion>,
}

/// Phase of automatic recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The cluster has a leader, and automatic recovery is available.
    Ready,
    /// The cluster has a leader, but automatic recovery would not be possible.
    NotReady,
    /// Automatic recovery is in progress.
    AtWork,
    /// Automatic recovery is waiting for an administrator's decision.
    Asks,
}

/// Name of the status file in the state directory.
pub const STATUS_FILE: &str = "unattended.standing.json";

impl Standing {
    /// Parses a status line. Returns `None` for other text, or for a newer format that this version
    /// cannot read.
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// Formats the status as one line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}
