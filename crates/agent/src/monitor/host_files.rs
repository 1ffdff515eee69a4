//! The text of the alert about gaps in the saved host files.

use crate::state::ClusterState;
use crate::state::host_files::HostFilesEvidence;
use jiff::Timestamp;
use rekindle_os::command::ShellCommand;

/// Maximum number of gaps that an alert names.
const GAPS_SHOWN_MAX: usize = 3;

/// The gaps of one archive, as one alert.
pub(super) struct GapAlert<'a> {
    pub place: &'a str,
    pub summary: String,
    pub remedy: String,
    pub since: Timestamp,
}

/// Describes each archive that has gaps. `command` builds a command for the cluster.
pub(super) fn gap_alerts(
    state: &ClusterState,
    command: impl Fn(&'static str) -> ShellCommand,
) -> Vec<GapAlert<'_>> {
    let mut alerts = Vec::new();
    for archive in state.cluster.iter().flat_map(|cluster| &cluster.archives) {
        let place = &archive.place;
        let HostFilesEvidence::Checked { at, gaps: gaps @ [first, ..] } = state.host_files(archive)
        else {
            continue;
        };
        let shown: Vec<_> = gaps.iter().take(GAPS_SHOWN_MAX).map(|gap| &*gap.message).collect();
        let mut summary =
            format!("archive {place} is not enough to rebuild the hosts: {}", shown.join("; "));
        if gaps.len() > shown.len() {
            summary += &format!("; and {} more", gaps.len() - shown.len());
        }
        let save = command("save-files").location(place).arg("--force");
        let mut remedy = format!("{}`{save}`", first.advice_before_command());
        if gaps.len() > 1 {
            remedy += &format!(". Run `{}` to see how to fix each problem", command("doctor"));
        }
        let since = state.checked_host_files(place).map_or(at, |known| known.since);
        alerts.push(GapAlert { place, summary, remedy, since });
    }
    alerts
}
