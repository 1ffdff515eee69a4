//! The output of `capture`: a log line for each event, and a live status line on a terminal.

use crate::archive::shown;
use crate::output::{self, grouped};
use crate::progress;
use indicatif::ProgressBar;
use jiff::Timestamp;
use rekindle_agent::capture::{ArchiveStatus, Disagreement, Notice, Status, Told};
use rekindle_agent::lines::{ArchiveLine, Line};
use rekindle_archive::{BaseWritten, Comparison};
use rekindle_client::Endpoint;
use rekindle_etcd::MemberId;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Interval between status lines if there is no terminal.
const LINE_EVERY: Duration = Duration::from_secs(10 * 60);
/// Interval at which an ongoing failure is logged again.
const FAILURE_EVERY: Duration = Duration::from_secs(10 * 60);
/// Maximum number of distinct failure messages remembered to suppress repeats.
const FAILURES_MAX: usize = 32;

const SPOOL_FULL: &str = "the disk of the staging directory (--spool) is full: changes are buffered in memory only, \
     and are lost if capture stops before they reach the archives; free up space on that disk";

const STOPPING: &str =
    "stopping after pending changes are written; interrupt again to exit immediately";
const STRANGERS: &str = "ignoring endpoints that belong to a different cluster (to back up that cluster instead, \
     start capture with only its endpoints)";
const NO_USER: &str = "cannot take base backups: etcd requires a user with the root role. The user is missing, \
     lacks this role, or has a new password. Key changes are still backed up, but users and \
     passwords are not, so a restored cluster may have no access control. Restart capture with \
     --user root";

fn joined(endpoints: &[Endpoint]) -> String {
    endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Prints the events and the status of a capture.
pub(super) struct Words {
    places: Vec<String>,
    bar: Option<ProgressBar>,
    line: Option<Instant>,
    failures: BTreeMap<String, Instant>,
    /// The stop flag, if JSON lines are printed. It is set when standard output is closed.
    listener: Option<Arc<AtomicBool>>,
}

impl Words {
    pub(super) fn new(places: Vec<String>, listener: Option<Arc<AtomicBool>>) -> Self {
        let bar = progress::add_bar(None, "{spinner} {msg}");
        Self { places, bar, line: None, failures: BTreeMap::new(), listener }
    }

    pub(super) fn say(&mut self, told: &Told) {
        if let Told::Status(status) = told {
            return self.status(status);
        }
        let line = self.line(told);
        match &line {
            Line::Note { failed: true, text, .. } | Line::Base { revision: None, text, .. } => {
                self.fail(text);
            }
            Line::Gap { text, .. }
            | Line::AnotherHistory { text }
            | Line::Base { contradicts: true, text, .. } => {
                tracing::warn!("{text}");
            }
            Line::Members { differ: true, text } => tracing::error!("{text}"),
            Line::Note { text, .. } | Line::Base { text, .. } | Line::Members { text, .. } => {
                tracing::info!("{text}");
            }
            Line::Status { .. } => {}
        }
        self.print_line(&line);
    }

    /// Converts an event to its JSON line, which includes the message for people.
    fn line(&self, told: &Told) -> Line {
        let note = |text: String| Line::Note { failed: false, archive: None, text };
        let failed = |text: String| Line::Note { failed: true, archive: None, text };
        let of_archive = |failed: bool, archive: usize, text: String| {
            let archive = Some(self.place(archive).to_owned());
            Line::Note { failed, archive, text }
        };
        match told {
            Told::Members { endpoints } => {
                note(format!("cluster member endpoints: {}", joined(endpoints)))
            }
            Told::Witnesses { members, revision, lagging } => {
                Line::Members { differ: false, text: agreeing(*members, *revision, lagging) }
            }
            Told::Disagreement(disagreement) => {
                Line::Members { differ: true, text: contradicting(disagreement) }
            }
            Told::NoWitness { cause } => failed(format!("cannot compare member hashes: {cause}")),
            Told::WitnessFailed { archive, error } => {
                let place = self.place(*archive);
                failed(format!("cannot store the member hashes in {place}: {error}"))
            }
            Told::Unreadable { archive, cause } => {
                let place = self.place(*archive);
                failed(format!("cannot reuse earlier data for the base backup in {place}: {cause}"))
            }
            Told::Brought { archive, cluster, until } => {
                let (place, until) = (self.place(*archive), grouped(until.get()));
                let text = format!(
                    "wrote the missing changes of cluster {cluster} to {place}, up to revision \
                     {until}"
                );
                of_archive(false, *archive, text)
            }
            Told::Stopping => note(STOPPING.to_owned()),
            Told::Notice(notice) => self.notice(notice),
            Told::ClusterAway { cause, until } => failed(format!(
                "{cause}; waiting for the cluster. Meanwhile, the changes buffered on this host \
                 (up to revision {}) are written to the archives",
                grouped(until.get())
            )),
            Told::WatchFailed { cause } => failed(format!("the etcd watch ended: {cause}")),
            Told::SpoolFull => failed(SPOOL_FULL.to_owned()),
            Told::NoUser => failed(NO_USER.to_owned()),
            Told::Strangers { endpoints } => failed(format!("{STRANGERS}: {}", joined(endpoints))),
            Told::SnapshotFailed { cause } => failed(format!("cannot take a snapshot: {cause}")),
            Told::ArchiveFailed { archive, cause } => {
                let text = format!("cannot write to archive {}: {cause}", self.place(*archive));
                of_archive(true, *archive, text)
            }
            Told::ArchiveBack { archive } => {
                let text = format!("archive {} is writable again", self.place(*archive));
                of_archive(false, *archive, text)
            }
            Told::StandingBy { archive, host } => {
                let place = self.place(*archive);
                let text = format!("standing by: host {host} is writing to {place}");
                of_archive(false, *archive, text)
            }
            Told::Writing { archive } => {
                of_archive(false, *archive, format!("writing to archive {}", self.place(*archive)))
            }
            Told::Base { archive, written } => self.base(*archive, written),
            Told::BaseFailed { archive, error } => {
                let archive = self.place(*archive).to_owned();
                let text = format!("base backup to {archive} failed: {error}");
                let (revision, time, new_bytes, contradicts) = (None, None, 0, false);
                Line::Base { archive, revision, time, new_bytes, contradicts, text }
            }
            Told::Status(status) => self.status_line(status),
        }
    }

    fn status_line(&self, status: &Status) -> Line {
        let archive = |(place, it): (&String, &ArchiveStatus)| ArchiveLine {
            archive: place.clone(),
            written: it.written.map(rekindle_etcd::Revision::get),
            stands_by: it.stands_by,
            record_bytes: it.record_bytes,
            stored_bytes: it.stored_bytes,
            base: it.base.map(|(revision, _)| revision.get()),
            base_time: it.base.and_then(|(_, at)| Timestamp::from_millisecond(at.0).ok()),
            proven: it.proven.map(rekindle_etcd::Revision::get),
        };
        Line::Status {
            head: status.head.map(rekindle_etcd::Revision::get),
            behind: status.behind,
            behind_seconds: status.behind_for.as_secs_f64(),
            silent_seconds: status.silent_for.map(|silent| silent.as_secs_f64()),
            archives: self.places.iter().zip(&status.archives).map(archive).collect(),
        }
    }

    /// Prints a JSON line for the parent process. Stops the capture if the reader has gone.
    fn print_line(&self, line: &Line) {
        if let Some(stop) = &self.listener
            && writeln!(std::io::stdout(), "{}", line.print()).is_err()
        {
            stop.store(true, Ordering::Relaxed);
        }
    }

    /// Removes the live status line.
    pub(super) fn end(&mut self) {
        if let Some(bar) = self.bar.take() {
            progress::remove_bar(&bar);
        }
    }

    pub(super) fn place(&self, archive: usize) -> &str {
        self.places.get(archive).map_or("an archive", String::as_str)
    }

    /// Logs a failure, unless the same message was logged recently.
    fn fail(&mut self, what: &str) {
        self.failures.retain(|_, told| told.elapsed() < FAILURE_EVERY);
        if !self.failures.contains_key(what) {
            tracing::warn!("{what}");
            if self.failures.len() >= FAILURES_MAX {
                self.failures.clear();
            }
            self.failures.insert(what.to_owned(), Instant::now());
        }
    }

    fn status(&mut self, status: &Status) {
        if self.listener.is_some() {
            self.print_line(&self.status_line(status));
        }
        let state = self.state(status);
        if let Some(bar) = &self.bar {
            bar.set_message(state);
            bar.tick();
        } else if self.line.is_none_or(|line| line.elapsed() >= LINE_EVERY)
            && status.archives.iter().any(|archive| archive.written.is_some())
        {
            self.line = Some(Instant::now());
            tracing::info!("{state}");
        }
    }

    pub(super) fn state(&self, status: &Status) -> String {
        let revision = |revision: Option<rekindle_etcd::Revision>| {
            revision.map_or_else(|| "none".to_owned(), |revision| grouped(revision.get()))
        };
        let mut text = match (status.is_silent, status.silent_for) {
            (false, _) => String::new(),
            (true, None) => "NOT BACKING UP: no member has responded yet; ".to_owned(),
            (true, Some(silent)) => {
                format!("NOT BACKING UP: no member has responded for {} s; ", silent.as_secs())
            }
        };
        text += &format!("last received revision: {}", revision(status.head));
        if status.behind > 0 {
            let seconds = status.behind_for.as_secs_f64();
            text += &format!(
                ", {} revisions ({seconds:.1} s) behind the cluster",
                grouped(status.behind)
            );
        }
        for (place, archive) in self.places.iter().zip(&status.archives) {
            match archive.stands_by {
                true => text += &format!("; another host is writing to {place}"),
                false if archive.written.is_none() => {
                    text += &format!("; no revision is known to be stored in {place} yet");
                }
                false => text += &format!("; {place} is at revision {}", revision(archive.written)),
            }
            text += &facts(archive);
        }
        text
    }

    fn notice(&self, notice: &Notice) -> Line {
        match notice {
            Notice::Following { from } => {
                let text = format!("continuous backup started at revision {}", grouped(from.get()));
                Line::Note { failed: false, archive: None, text }
            }
            Notice::Silent { member } => {
                let text = format!(
                    "member {member} is not responding; restarting the watch, on another member \
                     if one is available"
                );
                Line::Note { failed: true, archive: None, text }
            }
            Notice::Behind { revisions } => {
                let text = format!(
                    "continuous backup is {} revisions behind; stopped the watch to reduce the \
                     load on etcd, and now catching up from a snapshot",
                    grouped(*revisions)
                );
                Line::Note { failed: true, archive: None, text }
            }
            Notice::Lagging { cluster } => {
                let text = format!(
                    "the watched member is lagging: it has not reached the cluster's revision {}; \
                     switching to another member",
                    grouped(cluster.get())
                );
                Line::Note { failed: true, archive: None, text }
            }
            Notice::Lost { first } => {
                let first = grouped(first.get());
                let text = format!(
                    "the watch skipped revision {first}; restarting the watch at that revision"
                );
                Line::Note { failed: true, archive: None, text }
            }
            Notice::AnotherHistory { at } => Line::AnotherHistory {
                text: format!(
                    "the cluster's data at revision {} differs from what was recorded. The \
                     cluster was restored or replaced, or its members are inconsistent. The next \
                     base backup starts a new timeline",
                    grouped(at.get())
                ),
            },
            Notice::Timeline { archive, timeline } => {
                let place = self.place(*archive).to_owned();
                let text = format!(
                    "started new timeline {timeline} in {place}: cannot confirm that the new base \
                     backup continues the history of an existing timeline"
                );
                Line::Note { failed: false, archive: Some(place), text }
            }
            Notice::Gap { archive, first, last } => {
                let (archive, first, last) =
                    (self.place(*archive).to_owned(), first.get(), last.get());
                let text = format!(
                    "revisions {} to {} cannot be restored from {archive}: they were never \
                     archived, because etcd compacted them or the journal (local buffer) dropped \
                     them first",
                    grouped(first),
                    grouped(last),
                );
                Line::Gap { archive, first, last, text }
            }
        }
    }

    fn base(&self, archive: usize, written: &BaseWritten) -> Line {
        let facts = &written.facts;
        let compared = match &written.comparison {
            Comparison::First => "first base backup of its timeline".to_owned(),
            Comparison::Unknown { reason } => format!("written in full: {reason}"),
            Comparison::Agreed { older, counts, skips_log } => {
                let but = match (skips_log, counts.unverified) {
                    (true, _) => {
                        ", except for the change log after that revision, which this host cannot \
                         check"
                            .to_owned()
                    }
                    (false, 0) => String::new(),
                    (false, keys) => {
                        format!(
                            ", except for {} keys that were deleted while capture was not running",
                            grouped(keys)
                        )
                    }
                };
                format!("consistent with the archive since revision {}{but}", grouped(older.get()))
            }
            Comparison::Contradicted { older, contradiction } => format!(
                "the new backup CONFLICTS with the archive's data since revision {}: \
                 {contradiction}; saved as a full backup on a new timeline",
                grouped(older.get())
            ),
        };
        let archive = self.place(archive).to_owned();
        let text = format!(
            "saved base backup of revision {} ({}, {} written) to {archive}: {compared}",
            grouped(facts.last.get()),
            shown(facts.state),
            output::bytes(facts.new_bytes),
        );
        Line::Base {
            archive,
            revision: Some(facts.last.get()),
            time: Timestamp::from_millisecond(facts.state.0).ok(),
            new_bytes: facts.new_bytes,
            contradicts: matches!(written.comparison, Comparison::Contradicted { .. }),
            text,
        }
    }
}

/// Details of an archive for the status line: compression, last base backup and last verification.
fn facts(archive: &ArchiveStatus) -> String {
    let mut facts = Vec::new();
    let (records, stored) = (archive.record_bytes, archive.stored_bytes);
    if records > 0 && stored > 0 {
        #[expect(clippy::cast_precision_loss, reason = "one digit of it is shown")]
        let ratio = records as f64 / stored as f64;
        let (records, stored) = (output::bytes(records), output::bytes(stored));
        facts.push(format!(
            "{records} of changes stored as {stored} (compression ratio {ratio:.1})"
        ));
    }
    if let Some((revision, at)) = archive.base {
        facts.push(format!("base backup of revision {} at {}", grouped(revision.get()), shown(at)));
    }
    if let Some(proven) = archive.proven {
        facts.push(format!("verified against the cluster at revision {}", grouped(proven.get())));
    }
    match facts.is_empty() {
        true => String::new(),
        false => format!(" ({})", facts.join("; ")),
    }
}

/// The message for members whose hashes match.
fn agreeing(members: usize, revision: rekindle_etcd::Revision, lagging: &[MemberId]) -> String {
    let names: Vec<_> = lagging.iter().map(ToString::to_string).collect();
    let lagging = match lagging.len() {
        0 => String::new(),
        _ => format!("; lagging members: {}", names.join(", ")),
    };
    let revision = grouped(revision.get());
    format!(
        "all checked members reported the same HashKV at revision {revision} (members checked: \
         {members}){lagging}"
    )
}

fn contradicting(disagreement: &Disagreement) -> String {
    let said = |(member, hash): &(_, _)| format!("{member} has HashKV {hash}");
    let said: Vec<_> = disagreement.hashes.iter().map(said).collect();
    let suspects: Vec<_> = disagreement.suspects.iter().map(ToString::to_string).collect();
    let what = match suspects.is_empty() {
        true => "cannot determine which member is correct".to_owned(),
        false => {
            format!("replace member {}; no snapshots will be taken from it", suspects.join(", "))
        }
    };
    format!(
        "ALERT: members have inconsistent data at revision {}: {}; {what}",
        grouped(disagreement.revision.get()),
        said.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_archive::format::header::Moment;
    use rekindle_etcd::Revision;

    #[test]
    fn the_state_tells_what_a_disaster_would_cost() {
        let words = Words::new(vec!["/a".to_owned(), "/b".to_owned()], None);
        let revision = |number| Revision::new(number).unwrap();
        let here = ArchiveStatus {
            written: Some(revision(4700)),
            record_bytes: 4_200_000,
            stored_bytes: 1_000_000,
            base: Some((revision(4000), Moment(0))),
            proven: Some(revision(4000)),
            ..ArchiveStatus::default()
        };
        let elsewhere = ArchiveStatus { stands_by: true, ..ArchiveStatus::default() };
        let status = Status {
            head: Some(revision(4711)),
            behind: 12,
            behind_for: Duration::from_millis(1500),
            silent_for: None,
            is_silent: false,
            archives: vec![here, elsewhere],
        };
        let base = shown(Moment(0));
        assert_eq!(
            words.state(&status),
            format!(
                "last received revision: 4,711, 12 revisions (1.5 s) behind the cluster; /a \
                     is at revision 4,700 (4.2 MB of changes stored as 1.0 MB, 4.2x; base backup \
                     of revision 4,000 at {base}; verified against the cluster at revision \
                     4,000); another host is writing to /b"
            )
        );
        let nothing = Status { head: None, behind: 0, archives: Vec::new(), ..status };
        assert_eq!(words.state(&nothing), "last received revision: none");
    }
}
