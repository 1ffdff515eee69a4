//! A host's record of its rebuild, and what other commands conclude from it.

use super::{CONTROLLERS, Progress, Rejection, Stage, manifest_path, waiting_path};
use crate::member::steps::write_marker;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use rekindle_archive::format::header::Moment;
use rekindle_ops::local_etcd::hold::lacks_data;
use rekindle_ops::restore::data_dir::is_same_path;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::Path;

/// The file with this host's [`Progress`]. It is outside the directories that are saved with the host.
const PROGRESS_PATH: &str = "/var/lib/rekindle-rebuild.json";

/// The rebuild that has set up a host.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RebuildRecord {
    pub progress: Progress,
    /// Whether Kubernetes's controllers wait for the rebuild. No other command starts them.
    pub holds_controllers: bool,
}

impl RebuildRecord {
    /// This host's record, unless it is about another data directory than `data_dir`.
    pub(crate) fn read(data_dir: Option<&Path>) -> Option<Self> {
        let progress = current_progress().ok()??;
        let is_other = (progress.data_dir.as_deref().zip(data_dir))
            .is_some_and(|(recorded, own)| !is_same_path(recorded, own));
        let is_held = |name: &&str| waiting_path(name).exists() && !manifest_path(name).exists();
        (!is_other).then(|| Self { progress, holds_controllers: CONTROLLERS.iter().any(is_held) })
    }

    /// When the rebuild was started, by the clock of its coordinator.
    pub(crate) fn began(&self) -> Option<Moment> {
        let time = self.progress.choices.id.split_once('-')?.1.get(..15)?;
        let time = DateTime::strptime("%Y%m%dT%H%M%S", time).ok()?.to_zoned(TimeZone::UTC).ok()?;
        Some(Moment(time.timestamp().as_millisecond()))
    }

    /// A sentence with what is left, unless the rebuild has finished.
    pub(crate) fn what_is_left(&self) -> Option<String> {
        let Progress { choices, stage, postponed, .. } = &self.progress;
        let left = match postponed.values().flatten().next() {
            _ if *stage == Stage::Finished => return None,
            _ if *stage < Stage::Restored && choices.replaces.is_some() => {
                "the new member has not joined the cluster".to_owned()
            }
            _ if self.holds_controllers => {
                "the controller manager and the scheduler are not started".to_owned()
            }
            Some(Rejection { by, change }) => format!("{by} has blocked the step \"{change}\""),
            None => "it has not resumed the backups".to_owned(),
        };
        Some(format!("{} is not finished: {left}", choices.id))
    }

    /// How to finish the rebuild.
    pub(crate) fn remedy(&self) -> Advice {
        const PLACE: &str = "on the machine and in the directory where it was started, run ";
        let command = match &self.progress.command {
            Some(command) => advice!(command.clone()),
            None => advice!("the same ", advice::mention("rebuild"), " command again"),
        };
        let by_hand = if self.holds_controllers {
            format!(
                "move the files whose names end in .rebuild from {} to the kubelet's directory \
                 without that ending, and delete",
                waiting_path("etcd").with_file_name("").display()
            )
        } else {
            "delete".to_owned()
        };
        advice!(
            PLACE,
            command,
            format!(". To finish it by hand instead, {by_hand} {PROGRESS_PATH} on each host")
        )
    }
}

/// The progress, unless the host was reset since. It is then fresh again.
pub(super) fn current_progress() -> Result<Option<Progress>, Failure> {
    let is_reset = |progress: &Progress| {
        progress.stage >= Stage::Restored && progress.data_dir.as_deref().is_some_and(lacks_data)
    };
    Ok(read_progress()?.filter(|progress| !is_reset(progress)))
}

/// Records that the step to `stage` has run, and what it has left.
pub(super) fn advance(stage: Stage, rejected: Vec<Rejection>) -> Result<Progress, Failure> {
    let lost =
        || Failure::new(Code::Failed, format!("{PROGRESS_PATH} was deleted during the rebuild"));
    let mut progress = read_progress()?.ok_or_else(lost)?;
    progress.stage = progress.stage.max(stage);
    progress.postponed.insert(stage, rejected);
    progress.postponed.retain(|_, rejected| !rejected.is_empty());
    write_progress(&progress).map(|()| progress)
}

fn read_progress() -> Result<Option<Progress>, Failure> {
    let bytes = match rekindle_os::fs::read_small(PROGRESS_PATH) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| Failure::io("reading", Path::new(PROGRESS_PATH), &error))?,
    };
    serde_json::from_slice(&bytes).map(Some).map_err(|error| {
        Failure::new(Code::BadData, format!("{PROGRESS_PATH} is corrupt: {error}"))
            .remedy("copy that file from another new host, or reinstall this host")
    })
}

pub(super) fn write_progress(progress: &Progress) -> Result<(), Failure> {
    write_marker(Path::new(PROGRESS_PATH), &serde_json::to_string(progress).unwrap_or_default())
}
