//! Opens the restore points at which a period begins and ends.

use super::open::{BrowseOptions, BrowseSource, FLUSH_TIMEOUT};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::time::{format_time, now};
use crate::source::ArchivePoint;
use crate::source::point::{absolute_point, parse_selector};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Position;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The restore points that have the same archive and cluster as `point`.
pub(crate) struct ClusterPoints<'a> {
    pub context: &'a Context,
    pub access: &'a BrowseOptions,
    pub store: &'a StorageOptions,
    pub point: &'a ArchivePoint,
}

/// The restore point at the end of a period.
pub(crate) struct PeriodEnd {
    pub source: BrowseSource,
    /// Whether the archive ends before the period. Either the cluster was idle, or changes are missing.
    pub is_early: bool,
}

/// The time that the text after an `@` names, if it names one.
pub(super) fn time_of(text: &str) -> Option<Moment> {
    match parse_selector(text, now()).ok()?.at {
        Position::Time(time) => Some(time),
        _ => None,
    }
}

impl ClusterPoints<'_> {
    /// Opens the restore point that `text` names after an `@`.
    pub(crate) fn open(&self, text: &str) -> Result<BrowseSource, Failure> {
        let mut text = absolute_point(text, &jiff::Zoned::now())?;
        // The name of a restore point takes no cluster ID.
        if parse_selector(&text, now()).is_ok_and(|it| !it.has_scope()) {
            text = format!("{}:{text}", self.point.entry.header.facts.cluster);
        }
        let location = format!("{}@{text}", self.point.archive.store().location());
        self.access.open(self.context, location.as_ref(), self.store)
    }

    /// Opens the restore point of `--until`. Continuous backup may not have uploaded a recent time yet.
    pub(crate) fn open_end(&self, until: &str) -> Result<PeriodEnd, Failure> {
        let until = absolute_point(until, &jiff::Zoned::now())?;
        let end = |is_early| self.open(&until).map(|source| PeriodEnd { source, is_early });
        let Some(time) = time_of(&until) else { return end(false) };
        if time > now() {
            return Err(Failure::usage(format!("--until is in the future: {}", format_time(time)))
                .remedy("use `--until latest` for everything up to the archive's end"));
        }
        while self.point.time() < time
            && let Some(newest) = self.open("latest")?.archived().filter(|it| it.time() < time)
        {
            if Duration::from_millis(now().0.abs_diff(time.0)) >= FLUSH_TIMEOUT {
                self.context.warn(format!(
                    "the archive's last change is from {}. Later changes are left out",
                    format_time(newest.time())
                ));
                return end(true);
            }
            self.context.calls()?.sleep(POLL_INTERVAL)?;
        }
        end(false)
    }
}
