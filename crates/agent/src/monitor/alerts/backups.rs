//! Raises the alerts that follow from what could be restored from each destination.

use super::AlertEvaluator;
use crate::monitor::destinations::{Backups, Destination};
use crate::monitor::remedies::test_connections;
use crate::monitor::summary::one_line;
use crate::state::alert::AlertName;
use crate::state::cause::{Cause, Component};
use crate::state::{AgentState, ClusterState};
use jiff::Timestamp;
use rekindle_archive::Loss;
use rekindle_os::command::Input;
use rekindle_protocol::diagnostics::split_remedy;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::protection::{CheckResult, Restorable};

/// The cause of missing objects, as the end of a sentence.
const OTHER_DELETER: &str =
    "something else deletes objects there, such as a cleanup job or a lifecycle rule of the bucket";
/// How long the alert about a deleted small file fires.
const DELETED_FILE_TIME: std::time::Duration = std::time::Duration::from_secs(24 * 3600);

impl AlertEvaluator<'_> {
    pub(super) fn check_backups(&mut self, state: &ClusterState, agent: &AgentState) {
        let max_lag = self.config.alarms.behind.0;
        // After a start, continuous backup gets the usual time to catch up.
        let has_started = self.elapsed_since(state.started_at(agent)) >= max_lag;
        for destination in Backups::of(state, agent, self.now).destinations {
            let since = destination.complete_at(state, agent);
            if destination.is_archive && state.capture.is_some() {
                // A lag near the limit must not fire and resolve with every segment.
                let key =
                    (AlertName::ArchiveBehind, self.cluster.clone(), one_line(&destination.place));
                let is_firing = agent.alerts.iter().any(|alert| alert.key() == key);
                let limit = if is_firing { max_lag / 2 } else { max_lag };
                if has_started && self.elapsed_since(since) >= limit {
                    self.raise_for(AlertName::ArchiveBehind, &destination, state, since);
                }
            } else if let Some(since) = unavailable_since(&destination, state, since)
                && self.elapsed_since(since) >= max_lag
            {
                self.raise_for(AlertName::BackupUnavailable, &destination, state, since);
            }
            if destination.protection.verification == CheckResult::Failed {
                self.raise_loss(&destination, state);
            } else {
                self.raise_deleted_file(&destination.place, state);
            }
        }
    }

    /// Raises an alert for a destination that has not protected the cluster since `since`.
    fn raise_for(
        &mut self,
        name: AlertName,
        destination: &Destination,
        state: &ClusterState,
        since: Timestamp,
    ) {
        let Destination { place, failure, protection, .. } = destination;
        let capture = state.capture.as_ref().filter(|_| destination.is_archive);
        let is_incomplete =
            state.listings.get(place).is_some_and(|it| it.incomplete_since.is_some());
        let is_corrupt =
            state.cluster.as_ref().and_then(|it| it.archive(place)).is_some_and(|it| {
                protection.state == Restorable::Unknown && state.corruption_found_at(it).is_some()
            });
        let has_lost_data = failure.is_none() && (is_incomplete || is_corrupt);
        let of_capture = capture.and_then(|it| it.failure.as_ref()).filter(|(at, _)| *at >= since);
        let why = match (failure.as_ref().or(of_capture.map(|(_, why)| why)), capture) {
            _ if has_lost_data => "some of its data is missing or corrupt",
            (Some(why), _) => split_remedy(why).0,
            (None, _) if protection.state == Restorable::Unknown => "the storage does not respond",
            (None, None) => "its base backups are missing",
            (None, Some(capture)) if !capture.is_running => "continuous backup is not running",
            (None, Some(_)) if destination.stands_by => {
                "the host that writes to it has not caught up"
            }
            (None, Some(_)) => "continuous backup is running, but has not caught up",
        };
        let summary = match protection.state {
            Restorable::Nothing => format!("archive {place} has no usable backup: {why}"),
            Restorable::Unknown => format!("the backups in {place} cannot be confirmed: {why}"),
            Restorable::Until | Restorable::Current => {
                format!("archive {place} is missing recent changes of the cluster: {why}")
            }
        };
        let (remedy, cause) = if has_lost_data {
            (self.loss_remedy(destination, state), lost_data(place))
        } else if state
            .checks
            .get(place)
            .is_some_and(|it| it.failure.is_none() && it.key_failure.is_some())
        {
            let repair =
                self.command("archive repair").location(place).input_flag("--from", Input::COPY);
            let remedy = format!(
                "check that `identityFiles` has a private key of this archive. If a key file of the \
                 archive is missing, run `{repair}`, where COPY is a copy of the archive"
            );
            (remedy, Cause::new(Component::ArchiveKey, place, FailureKind::WrongKey))
        } else if capture.is_some() {
            (test_connections(self.config_path), state.cause_of_lag(place, since, self.now))
        } else {
            let backup = self.command("agent backup-now --wait");
            let remedy =
                format!("{}. If they work, run `{backup}`", test_connections(self.config_path));
            (remedy, state.with_outage(Cause::storage(place, FailureKind::Unknown)))
        };
        self.raise(name, place, &summary, &remedy, since).cause = Some(cause);
    }

    fn raise_deleted_file(&mut self, place: &str, state: &ClusterState) {
        let deleted = state.listings.get(place).and_then(|it| it.deletions.deleted_file.as_ref());
        let Some((at, name)) =
            deleted.filter(|(at, _)| self.elapsed_since(*at) < DELETED_FILE_TIME)
        else {
            return;
        };
        let summary = format!(
            "{name} was deleted from archive {place}: {OTHER_DELETER}. No restore point is known to be lost"
        );
        let remedy = "exclude the archive from that cleanup. The agent's retention deletes old backups safely";
        self.raise(AlertName::FilesDeleted, place, &summary, remedy, *at).cause =
            Some(lost_data(place));
    }

    fn raise_loss(&mut self, destination: &Destination, state: &ClusterState) {
        let place = &*destination.place;
        let archive = state.cluster.as_ref().and_then(|cluster| cluster.archive(place));
        let Some(since) = archive.and_then(|archive| state.data_loss_since(archive)) else {
            return;
        };
        let loss = state.checks.get(place).and_then(|checks| checks.loss.as_deref());
        let period = loss.map(|loss| describe_period(loss, place, state)).unwrap_or_default();
        let remedy = self.loss_remedy(destination, state);
        let is_deleted = state.listings.get(place).is_some_and(|it| it.deletions.is_confirmed());
        let (summary, remedy) = if is_deleted {
            let summary =
                format!("archive {place} has missing data, because {OTHER_DELETER}{period}");
            (summary, format!("exclude the archive from that cleanup. Then {remedy}"))
        } else {
            (format!("archive {place} has missing or corrupt data{period}"), remedy)
        };
        self.raise(AlertName::BackupLost, place, &summary, &remedy, since).cause =
            Some(lost_data(place));
    }

    /// The advice for an archive with missing or corrupt data.
    fn loss_remedy(&self, destination: &Destination, state: &ClusterState) -> String {
        let advice = state.advise_on_loss(self.command("archive repair"), &destination.place);
        let listing = state.listings.get(&destination.place);
        if destination.protection.is_protected
            && listing.is_none_or(|it| it.incomplete_since.is_none())
        {
            return advice;
        }
        format!("run `{}`. Then {advice}", self.command("agent backup-now --wait"))
    }
}

pub(super) fn lost_data(place: &str) -> Cause {
    Cause::new(Component::ArchiveData, place, FailureKind::CorruptArchive)
}

/// The time since which the scheduled backups in `destination` cannot be found. A job that has not
/// succeeded yet has its own alerts.
fn unavailable_since(
    destination: &Destination,
    state: &ClusterState,
    complete_at: Timestamp,
) -> Option<Timestamp> {
    let has_succeeded = || {
        let job = state.jobs.get(&format!("base-{}", destination.name));
        destination.is_archive && job.is_some_and(|job| job.last_success.is_some())
    };
    match destination.protection.state {
        Restorable::Unknown => destination.protection.time,
        Restorable::Nothing if has_succeeded() => Some(complete_at),
        _ => None,
    }
}

/// The period of the lost restore points, as an addition to a sentence.
fn describe_period(loss: &Loss, place: &str, state: &ClusterState) -> String {
    let Some((first, last)) = loss.revisions() else { return String::new() };
    let points = state.listings.get(place).and_then(|listing| listing.points.as_ref());
    let (from, to) = points.map_or((None, None), |(_, points)| points.around(first, last));
    let time = |at: Timestamp| at.strftime("%Y-%m-%d %H:%M:%S UTC").to_string();
    let from = from.map_or_else(|| "the first backup".to_owned(), time);
    let to = to.map_or_else(|| "now".to_owned(), time);
    format!(". Restore points between {from} and {to} are lost (from revision {first})")
}
