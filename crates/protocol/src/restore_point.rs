//! The output of `rekindle archive resolve`, which the dashboard reads.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A restore point as a restore has found it. It never has the names of keys or users.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResolvedPoint {
    /// The text after the `@` that selects this data on any host.
    pub point: String,
    /// Unknown if only the private key can determine it.
    pub revision: Option<i64>,
    /// The time of that revision.
    pub time: Option<Timestamp>,
    /// The warnings that a restore would print.
    pub warnings: Vec<String>,
}
