//! The file through which `rekindle agent pause` suspends scheduled jobs and automatic recovery.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

/// Name of the pause file in the state directory of an agent or of one cluster.
pub const PAUSE_FILE: &str = "pause.json";

/// A pause of scheduled jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// Reason that the user gave for the pause.
    pub reason: String,
    /// End of the pause. If `None`, the pause lasts until it is ended manually.
    pub until: Option<Timestamp>,
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        match self.until {
            Some(until) => write!(f, " (until {until})"),
            None => Ok(()),
        }
    }
}

impl Pause {
    /// Returns the pause in effect at `now`. An unreadable pause file counts as no pause.
    pub fn read(state: &Path, now: Timestamp) -> Option<Self> {
        let bytes = std::fs::read(state.join(PAUSE_FILE)).ok()?;
        let pause: Self = serde_json::from_slice(&bytes).ok()?;
        pause.until.is_none_or(|until| now < until).then_some(pause)
    }
}
