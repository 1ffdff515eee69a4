//! Keeps a cluster's write activity in the state directory. Only the dashboard uses the file, so a
//! failure to read or write it affects nothing else.

use super::context::ClusterContext;
use crate::state::activity::Activity;
use rekindle_os::fs::{Durability, read_small, write_atomic};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const FILE_NAME: &str = "activity.json";
/// Interval between writes of the file. After a crash, the lost period is shown as not observed.
const SAVE_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Saves the activity periodically, and when the cluster's threads stop.
pub(super) fn run(context: &Arc<ClusterContext>) {
    loop {
        let is_stopping = context.stop.wait(SAVE_INTERVAL);
        let activity = context.with_state(|state| Arc::clone(&state.activity));
        // The state of a cluster that was removed from the configuration is empty.
        if !activity.is_empty()
            && let Err(error) = save(&context.directory, &activity)
        {
            tracing::debug!("cannot write {FILE_NAME}: {error}");
        }
        if is_stopping {
            return;
        }
    }
}

/// Reads the saved activity. A missing or corrupt file counts as empty.
pub(super) fn load(directory: &Path) -> Activity {
    let bytes = read_small(directory.join(FILE_NAME)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn save(directory: &Path, activity: &Activity) -> io::Result<()> {
    let bytes = serde_json::to_vec(activity)?;
    write_atomic(&directory.join(FILE_NAME), bytes, 0o600, Durability::Cached)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_protocol::capture::ActivityLine;

    #[test]
    fn activity_survives_restart_and_corruption_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        assert!(load(directory).is_empty());
        let mut activity = Activity::default();
        activity.record(&ActivityLine { puts: 3, ..ActivityLine::default() });
        save(directory, &activity).unwrap();
        assert_eq!(load(directory).buckets, activity.buckets);
        std::fs::write(directory.join(FILE_NAME), b"{\"buckets\":[{\xff").unwrap();
        assert!(load(directory).is_empty());
    }
}
