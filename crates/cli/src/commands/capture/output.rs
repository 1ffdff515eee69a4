//! The output of `capture`: a log line for each event, and a live status line on a terminal.

use super::failures::ArchiveFailures;
use crate::progress;
use indicatif::ProgressBar;
use jiff::Timestamp;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{BaseComparison, PublishedBase};
use rekindle_capture::{
    ArchiveStatus, CaptureEvent, CaptureStatus, Disagreement, Notice, WriteActivity,
};
use rekindle_client::Endpoint;
use rekindle_etcd::{MemberId, Revision};
use rekindle_ops::runtime::text::{self, group_digits};
use rekindle_ops::runtime::time::format_time;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::capture::{
    ActivityLine, ArchiveLine, CaptureLine, FirstDeleteLine, IncidentLine, MassDeletion,
};
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Interval between status lines if there is no terminal.
const STATUS_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Interval between status lines while an archive fails.
const FAILING_STATUS_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which an ongoing failure is logged again.
const FAILURE_REPEAT_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Maximum number of distinct failure messages remembered to suppress repeats.
const MAX_TRACKED_FAILURES: usize = 32;

const SPOOL_FULL_MESSAGE: &str = "the disk of the staging directory (--spool) is full. Changes \
     are buffered in memory only. If continuous backup stops now, the archives will lack the \
     buffered changes. Free some space on that disk";

const STOPPING_MESSAGE: &str =
    "stopping after pending changes are written; interrupt again to exit immediately";
const FOREIGN_ENDPOINTS_MESSAGE: &str = "ignoring endpoints that belong to a different cluster. \
     To back up that cluster instead, start capture with only its endpoints";
const AUTH_REQUIRED_MESSAGE: &str = "cannot take base backups: etcd requires a user with the root \
     role. The user is missing, lacks this role, or has a new password. Key changes are still \
     backed up, but users and passwords are not. A restored cluster may therefore have no access \
     control. Update the password file, or configure such a user (for capture: --user root)";

fn join_endpoints(endpoints: &[Endpoint]) -> String {
    endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Prints the events and the status of a capture.
pub(super) struct CaptureReporter {
    locations: Vec<String>,
    bar: Option<ProgressBar>,
    line: Option<Instant>,
    failures: BTreeMap<String, Instant>,
    archive_failures: ArchiveFailures,
    /// The time of the last status line that reported a failing archive.
    warned_at: Option<Instant>,
    /// The stop flag, if JSON lines are printed. It is set when standard output is closed.
    stop_on_closed_stdout: Option<Arc<AtomicBool>>,
}

impl CaptureReporter {
    pub(super) fn new(locations: Vec<String>, listener: Option<Arc<AtomicBool>>) -> Self {
        let bar = progress::add_bar(None, "{spinner} {msg}");
        Self {
            locations,
            bar,
            line: None,
            failures: BTreeMap::new(),
            archive_failures: ArchiveFailures::default(),
            warned_at: None,
            stop_on_closed_stdout: listener,
        }
    }

    pub(super) fn report(&mut self, event: &CaptureEvent) {
        if let CaptureEvent::CaptureStatus(status) = event {
            return self.report_status(status);
        }
        let line = self.line(event);
        let is_repeated = self.archive_failures.is_repeated(event);
        self.archive_failures.apply(event);
        match &line {
            // The status line reports it.
            _ if is_repeated => {}
            CaptureLine::Note { failed: true, text, .. }
            | CaptureLine::Base { revision: None, text, .. } => {
                self.report_failure(text);
            }
            CaptureLine::Gap { text, .. }
            | CaptureLine::AnotherHistory { text }
            | CaptureLine::Base { contradicts: true, text, .. }
            | CaptureLine::Base { divergence: Some(_), text, .. } => {
                tracing::warn!("{text}");
            }
            CaptureLine::Members { differ: true, text } => tracing::error!("{text}"),
            CaptureLine::Note { text, .. }
            | CaptureLine::Base { text, .. }
            | CaptureLine::Members { text, .. } => {
                tracing::info!("{text}");
            }
            CaptureLine::Status { .. } => {}
        }
        self.print_line(&line);
    }

    /// Converts an event to its JSON line, which includes the message for people.
    fn line(&self, event: &CaptureEvent) -> CaptureLine {
        let note = |text: String| CaptureLine::Note { failed: false, archive: None, text };
        let failed = |text: String| CaptureLine::Note { failed: true, archive: None, text };
        let of_archive = |failed, archive, text| self.archive_note(failed, archive, text);
        match event {
            CaptureEvent::MembersChanged { endpoints } => {
                note(format!("cluster member endpoints: {}", join_endpoints(endpoints)))
            }
            CaptureEvent::HashesMatch { members, revision, lagging } => CaptureLine::Members {
                differ: false,
                text: format_agreement(*members, *revision, lagging),
            },
            CaptureEvent::Disagreement(disagreement) => {
                CaptureLine::Members { differ: true, text: format_disagreement(disagreement) }
            }
            CaptureEvent::HashScanSkipped { awaits_compactions } => skip_note(*awaits_compactions),
            CaptureEvent::HashCheckFailed { cause } => {
                failed(format!("cannot compare member hashes: {cause}"))
            }
            CaptureEvent::HashWriteFailed { archive, error } => {
                let location = self.location(*archive);
                failed(format!("cannot store the member hashes in {location}: {error}"))
            }
            CaptureEvent::Unreadable { archive, cause } => {
                let to = self.location(*archive);
                failed(format!("cannot reuse earlier data for the base backup in {to}: {cause}"))
            }
            CaptureEvent::BacklogUploaded { archive, cluster, timeline, until } => {
                let (location, until) = (self.location(*archive), group_digits(until.get()));
                let text = format!(
                    "wrote the missing changes of cluster {cluster} to {location}, up to revision \
                     {until} of timeline {timeline}"
                );
                of_archive(false, *archive, text)
            }
            CaptureEvent::BacklogTrimmed { until } => failed(format!(
                "the spool is full, so the changes up to revision {} were deleted from an old \
                 journal. An archive that had not received them has a gap",
                group_digits(until.get())
            )),
            CaptureEvent::BacklogKept { archive, directory, until, has_key } => {
                let text = format_kept(self.location(*archive), directory, *until, *has_key);
                of_archive(false, *archive, text)
            }
            CaptureEvent::Stopping => note(STOPPING_MESSAGE.to_owned()),
            CaptureEvent::Notice(notice) => self.notice_line(notice),
            CaptureEvent::ClusterUnreachable { cause, until } => failed(format!(
                "{cause}; waiting for the cluster. Meanwhile, the changes buffered on this host \
                 (up to revision {}) are written to the archives",
                group_digits(until.get())
            )),
            CaptureEvent::WatchFailed { cause } => failed(format!("the etcd watch ended: {cause}")),
            CaptureEvent::SpoolFull => failed(SPOOL_FULL_MESSAGE.to_owned()),
            CaptureEvent::Unauthenticated => failed(AUTH_REQUIRED_MESSAGE.to_owned()),
            CaptureEvent::ForeignEndpoints { endpoints } => {
                failed(format!("{FOREIGN_ENDPOINTS_MESSAGE}: {}", join_endpoints(endpoints)))
            }
            CaptureEvent::SnapshotFailed { cause } => {
                failed(format!("cannot take a snapshot: {cause}"))
            }
            CaptureEvent::ArchiveFailed { archive, cause } => {
                let text = format!("cannot write to archive {}: {cause}", self.location(*archive));
                of_archive(true, *archive, text)
            }
            CaptureEvent::ArchiveRecovered { archive } => {
                let text = format!("archive {} is writable again", self.location(*archive));
                of_archive(false, *archive, text)
            }
            CaptureEvent::StandingBy { archive, host } => {
                let location = self.location(*archive);
                let text = format!("standing by: host {host} is the writer of {location}");
                of_archive(false, *archive, text)
            }
            CaptureEvent::BecameWriter { archive } => {
                let text = format!("writing to archive {}", self.location(*archive));
                of_archive(false, *archive, text)
            }
            CaptureEvent::BaseWritten { archive, written, divergence } => {
                self.base_line(*archive, written, divergence.clone())
            }
            CaptureEvent::BaseFailed { archive, error } => self.base_failure_line(*archive, error),
            CaptureEvent::CaptureStatus(status) => self.status_line(status),
        }
    }

    fn base_failure_line(&self, archive: usize, error: &impl std::fmt::Display) -> CaptureLine {
        let archive = self.location(archive).to_owned();
        let text = format!("base backup to {archive} failed: {error}");
        let (revision, time, new_bytes, contradicts) = (None, None, 0, false);
        CaptureLine::Base {
            archive,
            object: None,
            revision,
            time,
            new_bytes,
            contradicts,
            divergence: None,
            text,
        }
    }

    fn archive_note(&self, failed: bool, archive: usize, text: String) -> CaptureLine {
        CaptureLine::Note { failed, archive: Some(self.location(archive).to_owned()), text }
    }

    fn status_line(&self, status: &CaptureStatus) -> CaptureLine {
        let archive = |(index, (location, it)): (usize, (&String, &ArchiveStatus))| ArchiveLine {
            archive: location.clone(),
            written: it.written.map(Revision::get),
            seen: it.seen.map(Revision::get),
            stands_by: it.is_standby,
            record_bytes: it.record_bytes,
            stored_bytes: it.stored_bytes,
            base: it.base.map(|(revision, _)| revision.get()),
            base_time: it.base.and_then(|(_, at)| Timestamp::from_millisecond(at.0).ok()),
            proven: it.verified.map(Revision::get),
            failure: self.archive_failures.cause(index, it).cloned(),
        };
        CaptureLine::Status {
            head: status.head.map(Revision::get),
            behind: status.lag_revisions,
            behind_seconds: status.lag_duration.as_secs_f64(),
            silent_seconds: status.silent_for.map(|silent| silent.as_secs_f64()),
            archives: self
                .locations
                .iter()
                .zip(&status.archives)
                .enumerate()
                .map(archive)
                .collect(),
            activity: activity_line(&status.activity),
        }
    }

    /// Prints a JSON line for the parent process. Stops the capture if the reader has gone.
    fn print_line(&self, line: &CaptureLine) {
        if let Some(stop) = &self.stop_on_closed_stdout
            && writeln!(std::io::stdout(), "{}", line.to_json()).is_err()
        {
            stop.store(true, Ordering::Relaxed);
        }
    }

    /// Removes the live status line.
    pub(super) fn finish(&mut self) {
        if let Some(bar) = self.bar.take() {
            progress::remove_bar(&bar);
        }
    }

    pub(super) fn location(&self, archive: usize) -> &str {
        self.locations.get(archive).map_or("an archive", String::as_str)
    }

    /// Logs a failure, unless the same message was logged recently.
    fn report_failure(&mut self, what: &str) {
        self.failures.retain(|_, event| event.elapsed() < FAILURE_REPEAT_INTERVAL);
        if !self.failures.contains_key(what) {
            tracing::warn!("{what}");
            if self.failures.len() >= MAX_TRACKED_FAILURES {
                self.failures.clear();
            }
            self.failures.insert(what.to_owned(), Instant::now());
        }
    }

    fn report_status(&mut self, status: &CaptureStatus) {
        if self.stop_on_closed_stdout.is_some() {
            self.print_line(&self.status_line(status));
        }
        let state = self.format_status(status);
        if let Some(bar) = &self.bar {
            bar.set_message(state);
            bar.tick();
        } else if !self.format_failures(status).is_empty() {
            if self.warned_at.is_none_or(|at| at.elapsed() >= FAILING_STATUS_INTERVAL) {
                self.warned_at = Some(Instant::now());
                tracing::warn!("{state}");
            }
        } else if self.line.is_none_or(|line| line.elapsed() >= STATUS_INTERVAL)
            && status.archives.iter().any(|archive| archive.written.is_some())
        {
            self.line = Some(Instant::now());
            tracing::info!("{state}");
        }
    }

    fn format_failures(&self, status: &CaptureStatus) -> String {
        let headline =
            |(index, archive)| self.archive_failures.headline(index, archive, self.location(index));
        status.archives.iter().enumerate().filter_map(headline).collect()
    }

    pub(super) fn format_status(&self, status: &CaptureStatus) -> String {
        let revision = |revision: Option<Revision>| {
            revision.map_or_else(|| "none".to_owned(), |revision| group_digits(revision.get()))
        };
        let mut text = match (status.is_silent, status.silent_for) {
            (false, _) => String::new(),
            (true, None) => "NOT BACKING UP: no member has responded yet; ".to_owned(),
            (true, Some(silent)) => {
                format!("NOT BACKING UP: no member has responded for {} s; ", silent.as_secs())
            }
        };
        text += &self.format_failures(status);
        text += &format!("last received revision: {}", revision(status.head));
        if status.lag_revisions > 0 {
            let seconds = status.lag_duration.as_secs_f64();
            text += &format!(
                ", {} ({seconds:.1} s) behind the cluster",
                text::count(status.lag_revisions, "revision")
            );
        }
        for (location, archive) in self.locations.iter().zip(&status.archives) {
            match archive.is_standby {
                true => text += &format!("; another host is the writer of {location}"),
                false if archive.written.is_none() => {
                    text += &format!("; no revision is confirmed in {location} yet");
                }
                false => {
                    text += &format!("; {location} is at revision {}", revision(archive.written));
                }
            }
            text += &format_archive_details(archive);
        }
        text
    }

    fn notice_line(&self, notice: &Notice) -> CaptureLine {
        match notice {
            Notice::WatchStarted { from } => {
                let text =
                    format!("continuous backup started at revision {}", group_digits(from.get()));
                CaptureLine::Note { failed: false, archive: None, text }
            }
            Notice::MemberUnresponsive { member } => {
                let text = format!(
                    "member {member} is not responding. The watch will restart, on another member if \
                     possible"
                );
                CaptureLine::Note { failed: true, archive: None, text }
            }
            Notice::WatchLagging { revisions } => {
                let text = format!(
                    "continuous backup is {} behind, and is catching up from a \
                     snapshot. The watch was stopped to reduce the load on etcd",
                    text::count(*revisions, "revision")
                );
                CaptureLine::Note { failed: true, archive: None, text }
            }
            Notice::MemberLagging { cluster } => {
                let text = format!(
                    "switching to another member: the watched member has not reached the \
                     cluster's revision {}",
                    group_digits(cluster.get())
                );
                CaptureLine::Note { failed: true, archive: None, text }
            }
            Notice::RevisionsSkipped { first } => {
                let first = group_digits(first.get());
                let text = format!(
                    "the watch skipped revision {first}; restarting the watch at that revision"
                );
                CaptureLine::Note { failed: true, archive: None, text }
            }
            Notice::Diverged { at } => CaptureLine::AnotherHistory {
                text: format!(
                    "the cluster's data at revision {} differs from what was recorded. The \
                     cluster was restored or replaced, or its members are inconsistent. The next \
                     base backup starts a new timeline",
                    group_digits(at.get())
                ),
            },
            Notice::NewTimeline { archive, timeline, is_unconfirmed } => {
                let location = self.location(*archive).to_owned();
                let text = new_timeline_text(*timeline, &location, *is_unconfirmed);
                CaptureLine::Note { failed: false, archive: Some(location), text }
            }
            Notice::Gap { archive, first, last } => {
                let (archive, first, last) =
                    (self.location(*archive).to_owned(), first.get(), last.get());
                let text = format!(
                    "{} cannot be restored from {archive} in this timeline. The changes \
                     were not written in time: etcd compacted them, or the journal (local buffer) \
                     dropped them. Another history in the archive may have them. To see the gaps, run `{}`",
                    text::revision_range(group_digits(first), group_digits(last)),
                    ShellCommand::rekindle("archive list").location(&archive),
                );
                CaptureLine::Gap { archive, first, last, text }
            }
        }
    }

    fn base_line(
        &self,
        archive: usize,
        written: &PublishedBase,
        divergence: Option<String>,
    ) -> CaptureLine {
        let facts = &written.facts;
        let compared = match &written.comparison {
            BaseComparison::First => "first base backup of this history".to_owned(),
            BaseComparison::Unknown { reason } => format!("written in full: {reason}"),
            BaseComparison::Agreed { older, counts, skips_log } => {
                let but = match (skips_log, counts.unverified) {
                    (true, _) => {
                        ", except for the later change log. This host cannot check that part"
                            .to_owned()
                    }
                    (false, 0) => String::new(),
                    (false, keys) => {
                        format!(
                            ", except for {} deleted while continuous backup was not running",
                            text::count(keys, "key")
                        )
                    }
                };
                format!(
                    "consistent with the archive since revision {}{but}",
                    group_digits(older.get())
                )
            }
            BaseComparison::Contradicted { older, contradiction } => format!(
                "the new backup CONFLICTS with the archive's data since revision {}: \
                 {contradiction}. It was saved as a full backup on a new timeline",
                group_digits(older.get())
            ),
        };
        let archive = self.location(archive).to_owned();
        let doubt =
            divergence.as_ref().map(|why| format!("; it may have wrong data, because {why}"));
        let doubt = doubt.unwrap_or_default();
        let text = format!(
            "saved base backup of revision {} ({}, {} written) to {archive}: {compared}{doubt}",
            group_digits(facts.last.get()),
            format_time(facts.state_at),
            text::format_bytes(facts.new_bytes),
        );
        CaptureLine::Base {
            archive,
            object: Some(written.name.clone()),
            revision: Some(facts.last.get()),
            time: Timestamp::from_millisecond(facts.state_at.0).ok(),
            new_bytes: facts.new_bytes,
            contradicts: matches!(written.comparison, BaseComparison::Contradicted { .. }),
            divergence,
            text,
        }
    }
}

fn new_timeline_text(timeline: TimelineId, location: &str, is_unconfirmed: bool) -> String {
    match is_unconfirmed {
        true => format!(
            "continuing in timeline {timeline} of {location}. This host cannot compare the \
             cluster with the earlier change log. Commands that read the archive join the \
             timelines, unless a restore or a rollback separates them. To check, run `{}` with \
             the private key",
            ShellCommand::rekindle("archive list").location(location)
        ),
        false => format!("started new timeline {timeline} in {location}"),
    }
}

/// Details of an archive for the status line: compression, last base backup and last verification.
fn format_archive_details(archive: &ArchiveStatus) -> String {
    let mut facts = Vec::new();
    let (records, stored) = (archive.record_bytes, archive.stored_bytes);
    if records > 0 && stored > 0 {
        #[expect(clippy::cast_precision_loss, reason = "one digit of it is shown")]
        let ratio = records as f64 / stored as f64;
        let (records, stored) = (text::format_bytes(records), text::format_bytes(stored));
        facts
            .push(format!("{records} of changes stored as {stored}, compression ratio {ratio:.1}"));
    }
    if let Some((revision, at)) = archive.base {
        facts.push(format!(
            "base backup of revision {} at {}",
            group_digits(revision.get()),
            format_time(at)
        ));
    }
    if let Some(proven) = archive.verified {
        facts.push(format!(
            "verified against the cluster at revision {}",
            group_digits(proven.get())
        ));
    }
    match facts.is_empty() {
        true => String::new(),
        false => format!(" ({})", facts.join("; ")),
    }
}

/// The message for members whose hashes match.
fn format_agreement(members: usize, revision: Revision, lagging: &[MemberId]) -> String {
    let names: Vec<_> = lagging.iter().map(ToString::to_string).collect();
    let lagging = match lagging.len() {
        0 => String::new(),
        _ => format!("; lagging members: {}", names.join(", ")),
    };
    let revision = group_digits(revision.get());
    format!(
        "all checked members reported the same HashKV at revision {revision} (members checked: \
         {members}){lagging}"
    )
}

/// Explains that no member hashes are recorded, which is not a failure.
fn skip_note(awaits_compactions: bool) -> CaptureLine {
    let (until, reason) = match awaits_compactions {
        true => (" until etcd has compacted twice more", "no usable compaction hash is available"),
        false => ("", "etcd before 3.5.10 has no reliable compaction hashes"),
    };
    let text = format!(
        "member hashes are not recorded{until}: {reason}. A HashKV scan could block writes for \
         more than {} ms. Verification relies on the comparison with each base backup. To scan \
         anyway, use --force-hash-scan (agent: capture.forceHashScan)",
        rekindle_capture::hashes::SCAN_TIME_MAX.as_millis()
    );
    CaptureLine::Note { failed: false, archive: None, text }
}

fn format_disagreement(disagreement: &Disagreement) -> String {
    let hashes = |(member, hash): &(_, _)| format!("{member} has HashKV {hash}");
    let hashes: Vec<_> = disagreement.hashes.iter().map(hashes).collect();
    let suspects: Vec<_> = disagreement.suspects.iter().map(ToString::to_string).collect();
    let what = match suspects.is_empty() {
        true => "cannot determine which member is correct".to_owned(),
        false => format!(
            "no snapshots will be taken from member {}. Do not replace it yet: it may have the \
             only complete copy",
            suspects.join(", ")
        ),
    };
    format!(
        "ALERT: members have inconsistent data at revision {}: {}; {what}",
        group_digits(disagreement.revision.get()),
        hashes.join(", ")
    )
}

fn activity_line(activity: &WriteActivity) -> Option<ActivityLine> {
    let time = |at: Moment| Timestamp::from_millisecond(at.0).ok();
    let line = |first: rekindle_capture::FirstDelete| {
        let (revision, delayed) = (first.revision.get(), first.is_delayed);
        Some(FirstDeleteLine { at: time(first.at)?, revision, delayed })
    };
    Some(ActivityLine {
        observed_since: activity.observed_since.and_then(time),
        until: time(activity.until?)?,
        cluster_id: activity.cluster.map(|id| id.to_string()),
        puts: activity.puts,
        deletes: activity.deletes,
        object_deletes: activity.object_deletes,
        first_delete: activity.first_delete.and_then(line),
        incident: activity
            .incident
            .and_then(|(first, keys)| Some(IncidentLine { first: line(first)?, keys })),
        mass_deletion: activity.mass_deletion.and_then(|it| {
            Some(MassDeletion {
                first: time(it.began)?,
                last: time(activity.until?)?,
                objects: it.objects,
            })
        }),
    })
}

/// Describes an old journal that cannot be uploaded to the archive at `location`.
fn format_kept(
    location: &str,
    directory: &std::path::Path,
    until: Revision,
    has_key: bool,
) -> String {
    let upload = if has_key {
        ""
    } else {
        " To compare and upload them, restart continuous backup with a private key \
         (`identityFiles` or REKINDLE_IDENTITY)."
    };
    format!(
        "{location} may lack the changes in {} (up to revision {}), and they are not known to \
         continue any of its timelines. They are kept there, unencrypted.{upload} If you do not \
         need them, delete that directory",
        directory.display(),
        group_digits(until.get())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_shows_potential_data_loss() {
        let reporter = CaptureReporter::new(vec!["/a".to_owned(), "/b".to_owned()], None);
        let revision = |number| Revision::new(number).unwrap();
        let here = ArchiveStatus {
            written: Some(revision(4700)),
            record_bytes: 4_200_000,
            stored_bytes: 1_000_000,
            base: Some((revision(4000), Moment(0))),
            verified: Some(revision(4000)),
            ..ArchiveStatus::default()
        };
        let elsewhere = ArchiveStatus { is_standby: true, ..ArchiveStatus::default() };
        let status = CaptureStatus {
            head: Some(revision(4711)),
            lag_revisions: 12,
            lag_duration: Duration::from_millis(1500),
            silent_for: None,
            is_silent: false,
            archives: vec![here, elsewhere],
            activity: WriteActivity::default(),
        };
        let base = format_time(Moment(0));
        assert_eq!(
            reporter.format_status(&status),
            format!(
                "last received revision: 4,711, 12 revisions (1.5 s) behind the cluster; /a \
                     is at revision 4,700 (4.2 MB of changes stored as 1.0 MB, compression ratio 4.2; base backup \
                     of revision 4,000 at {base}; verified against the cluster at revision \
                     4,000); another host is the writer of /b"
            )
        );
        let nothing =
            CaptureStatus { head: None, lag_revisions: 0, archives: Vec::new(), ..status };
        assert_eq!(reporter.format_status(&nothing), "last received revision: none");
    }
}
