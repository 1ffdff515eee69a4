//! Why this host's member has exited, or would exit.

use super::built::is_disk_full;
use super::{LocalMember, Obstacle, data_dir};
use crate::host::{EtcdExit, ExitWatch, StartSettings, full_disk_failure};
use rekindle_datadir::FileSource;
use rekindle_etcd::{Backend, Line, Version};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::find_database;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::{Duration, Instant};

/// Minimum time between two reads of etcd's log during a wait.
const READ_INTERVAL: Duration = Duration::from_millis(400);
/// Time in which an etcd that restarts in a loop gets from its database to its fatal line.
const RESTART_TIME: Duration = Duration::from_secs(2);
/// Time for which etcd may still write to its database after its fatal line, on a slow host.
const EXIT_TIME: Duration = Duration::from_secs(2);
/// Time in which etcd must start on a full disk.
const FULL_DISK_PATIENCE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(30);

impl LocalMember {
    /// The end of etcd's last failed start, if etcd has logged a fatal line.
    pub(crate) fn last_exit(&self) -> Option<EtcdExit> {
        let database = self.paths.data_dir.join("member/snap/db").metadata().ok();
        let changed = database.and_then(|file| {
            let written = file.modified().ok().and_then(|at| at.checked_sub(EXIT_TIME));
            written.max(file.created().ok())
        });
        let exit = self.host.last_exit(changed)?;
        (exit.is_followed || data_dir::is_running(&self.paths) != Ok(true)).then_some(exit)
    }

    /// Like [`Self::last_exit`], but waits a moment. The line reaches the log after etcd has closed its database.
    pub(crate) fn awaited_exit(&self) -> Option<EtcdExit> {
        let deadline = Instant::now() + RESTART_TIME;
        loop {
            let exit = self.last_exit();
            let has_ended = exit.as_ref().is_some_and(|exit| !exit.is_followed);
            if has_ended || Instant::now() >= deadline || !self.host.may_be_exiting() {
                return exit;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The last exit, as a warning for a plan.
    pub(super) fn exit_warning(&self) -> Option<Obstacle> {
        let exit = self.last_exit().filter(EtcdExit::is_current)?;
        let remedy = match exit.cause_outside_data() {
            Some(cause) => {
                format!(
                    "etcd will exit again unless you fix the cause. To fix it: {}",
                    cause.remedy
                )
            }
            None if exit.cause().is_none() => {
                "a new member will exit too, unless the cause is in this member's data".to_owned()
            }
            None => String::new(),
        };
        Some(Obstacle::new(format!("{}: {}", self.name, exit.describe()), &remedy.into(), false))
    }

    /// Starts etcd. The returned check fails once etcd keeps exiting.
    pub(super) fn start_and_watch(
        &self,
        settings: &StartSettings,
    ) -> Result<impl FnMut() -> Result<(), Failure> + use<'_>, Failure> {
        let began = Instant::now();
        // A start command that waits for etcd fails with it.
        self.host.start(settings).map_err(|error| {
            let exit = self.last_exit().filter(|exit| exit.is_within(began.elapsed()));
            exit.map_or_else(|| error.into(), |exit| exit.failure(&self.name))
        })?;
        Ok(self.watch_exits(began))
    }

    /// A check that fails once an etcd that was started at `began` keeps exiting.
    pub(super) fn watch_exits(
        &self,
        began: Instant,
    ) -> impl FnMut() -> Result<(), Failure> + use<'_> {
        let mut watch = ExitWatch::default();
        let mut last_read = began;
        move || {
            if last_read.elapsed() < READ_INTERVAL {
                return Ok(());
            }
            let exit = watch.add(self.last_exit(), began.elapsed());
            last_read = Instant::now();
            match exit {
                Some(exit) => Err(exit.failure(&self.name)),
                None if began.elapsed() >= FULL_DISK_PATIENCE && is_disk_full(self) => {
                    Err(full_disk_failure(&self.name))
                }
                None => Ok(()),
            }
        }
    }
}

/// The etcd that a host will start.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InstalledEtcd {
    pub version: String,
    /// The release line of the member's data, if this etcd refuses it as too new.
    pub newer_data: Option<String>,
}

impl InstalledEtcd {
    /// Compares an etcd with the directory `data`, which may be in use.
    pub(crate) fn new(version: Version, data: Option<&Path>) -> Self {
        let newer = || {
            let backend =
                Backend::open(FileSource::open(&find_database(data?).ok()?).ok()?).ok()?;
            let marks = backend.facts().ok()?.marks;
            // Older versions do not read the storage version.
            let storage = marks.storage.filter(|_| version.line() >= Line::V3_6);
            marks.cluster.max(storage).map(Version::line).filter(|line| *line > version.line())
        };
        Self { version: version.to_string(), newer_data: newer().map(|line| line.to_string()) }
    }

    pub(crate) fn line(&self) -> Option<Line> {
        Version::parse(&self.version).map(Version::line)
    }
}
