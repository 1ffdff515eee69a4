//! Time series of a cluster for the dashboard's charts. They are informational: nothing else reads
//! them, so a lost or corrupt file only empties the charts.

use jiff::Timestamp;
use rekindle_os::fs::{Durability, write_atomic};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// Name of the file in a cluster's state directory.
pub(crate) const TRENDS_FILE: &str = "trends.json";
/// Seconds that one point of the last day covers.
pub(crate) const FINE_STEP: i64 = 300;
/// Seconds that one older point covers.
pub(crate) const HOUR: i64 = 3600;
/// Age in seconds at which points are merged into hours.
pub(crate) const DAY: i64 = 24 * HOUR;
/// Maximum number of points of a series: one day of fine points, and 35 days of hours.
const POINTS_MAX: usize = 288 + 35 * 24;

/// The highest value of each interval, with the interval's start in Unix seconds, oldest first. An
/// interval without a measurement has no point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series(Vec<(i64, u64)>);

impl Series {
    /// Adds a measurement.
    pub fn record(&mut self, at: Timestamp, value: u64) {
        let start = at.as_second() - at.as_second().rem_euclid(FINE_STEP);
        let place = self.0.partition_point(|(time, _)| *time < start);
        if let Some((_, highest)) = self.0.get_mut(place).filter(|(time, _)| *time == start) {
            *highest = value.max(*highest);
            return;
        }
        self.0.insert(place, (start, value));
        self.0.dedup_by(|next, kept| {
            let is_merged =
                next.0 < start - DAY && next.0.div_euclid(HOUR) == kept.0.div_euclid(HOUR);
            if is_merged {
                kept.1 = kept.1.max(next.1);
            }
            is_merged
        });
        self.0.drain(..self.0.len().saturating_sub(POINTS_MAX));
    }

    /// The points, oldest first.
    pub fn points(&self) -> &[(i64, u64)] {
        &self.0
    }
}

/// All series of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Trends {
    /// Backup lag in milliseconds, by archive name.
    pub lag: BTreeMap<String, Series>,
    /// Stored bytes, by archive name.
    pub stored: BTreeMap<String, Series>,
    /// Size of the largest member's database file, in bytes.
    pub db_size: Series,
    /// The smallest quota of the members, in bytes.
    pub quota: Series,
}

impl Trends {
    /// Loads the file. A missing or corrupt file gives empty series.
    pub(crate) fn read(path: &Path) -> Self {
        let bytes = std::fs::read(path).unwrap_or_default();
        serde_json::from_slice(&bytes).ok().filter(Self::is_sorted).unwrap_or_default()
    }

    /// Saves the file. If that fails, the previous file stays.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        write_atomic(path, serde_json::to_vec(self)?, 0o666, Durability::Synced)
    }

    fn is_sorted(&self) -> bool {
        let archives = self.lag.values().chain(self.stored.values());
        archives.chain([&self.db_size, &self.quota]).all(|series| series.0.is_sorted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_series_is_bounded_and_keeps_a_month_of_peaks() {
        let (mut series, spike) = (Series::default(), 8 * DAY + 2 * FINE_STEP);
        for second in (0..40 * DAY).step_by(300) {
            series.record(at(second), if second == spike { 99 } else { 1 });
        }
        assert_eq!(series.points().len(), POINTS_MAX);
        assert!(series.points().contains(&(8 * DAY, 99)));
        // A clock that steps back leaves the series sorted.
        series.record(at(38 * DAY + FINE_STEP), 5);
        assert!(series.points().is_sorted());
    }

    #[test]
    fn a_missing_or_corrupt_file_gives_empty_series() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(TRENDS_FILE);
        assert_eq!(Trends::read(&path), Trends::default());
        let mut trends = Trends::default();
        trends.db_size.record(at(DAY), 7);
        trends.write(&path).unwrap();
        assert_eq!(Trends::read(&path), trends);
        for corrupt in ["", "{\"dbSize\":[[1,", "{\"dbSize\":[[2,1],[1,1]]}"] {
            std::fs::write(&path, corrupt).unwrap();
            assert_eq!(Trends::read(&path), Trends::default(), "{corrupt}");
        }
    }
}
