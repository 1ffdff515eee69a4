//! Daily storage usage of archives. Storage backends do not report past usage, so the agent records
//! it locally.

use rekindle_os::fs::{Durability, write_atomic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

/// Maximum number of days kept per archive.
const DAYS_MAX: usize = 400;

/// Storage usage of an archive at the end of a day, or so far today.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DayUse {
    /// Stored bytes of the archive.
    pub stored: u64,
    /// Size of the newest base backup, in bytes before compression.
    pub size: u64,
    /// Estimated stored bytes that no restore point uses any more. Absent if the restore points
    /// could not be read, for example in an encrypted archive without a private key.
    pub dead: Option<u64>,
}

/// Storage usage by UTC date, such as `2026-11-20`.
pub type DailyUsage = BTreeMap<String, DayUse>;

/// Daily storage usage of all archives of a cluster, by archive URL.
#[derive(Debug, Default)]
pub(crate) struct UsageHistory {
    path: PathBuf,
    archives: BTreeMap<String, DailyUsage>,
}

impl UsageHistory {
    /// Loads the usage file. A missing or unreadable file gives an empty history.
    pub(crate) fn read(path: PathBuf) -> Self {
        let places = std::fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        Self { path, archives: places.unwrap_or_default() }
    }

    /// Returns the daily usage of the archive at `place`.
    pub(crate) fn for_archive(&self, place: &str) -> DailyUsage {
        self.archives.get(place).cloned().unwrap_or_default()
    }

    /// Records an archive's usage for `today` and saves the file.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The entry then stays in memory until the agent exits.
    pub(crate) fn record(&mut self, place: &str, today: &str, found: DayUse) -> io::Result<()> {
        let days = self.archives.entry(place.to_owned()).or_default();
        if days.insert(today.to_owned(), found) == Some(found) {
            return Ok(());
        }
        while days.len() > DAYS_MAX {
            days.pop_first();
        }
        write_atomic(&self.path, serde_json::to_vec(&self.archives)?, 0o666, Durability::Synced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persists_days_and_drops_the_oldest() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("usage.json");
        let mut usage = UsageHistory::read(path.clone());
        assert_eq!(usage.for_archive("/a"), DailyUsage::new());
        let found = |stored| DayUse { stored, size: 7, dead: None };
        for day in 0..=DAYS_MAX as u64 {
            usage.record("/a", &format!("day {day:03}"), found(day)).unwrap();
        }
        usage.record("/a", "day 400", found(5)).unwrap();
        let days = UsageHistory::read(path.clone()).for_archive("/a");
        assert_eq!((days.len(), days["day 400"].stored), (DAYS_MAX, 5));
        assert!(!days.contains_key("day 000"));
        std::fs::write(&path, "{").unwrap();
        assert_eq!(UsageHistory::read(path).for_archive("/a"), DailyUsage::new());
    }
}
