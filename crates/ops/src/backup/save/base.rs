//! Saves a snapshot as a base backup in an archive.

use super::report::SavedSnapshot;
use super::{CheckedSnapshot, SaveOptions, member_failure};
use crate::access::host_pins::HostPins;
use crate::access::key_files::{unlock, with_signing_key};
use crate::access::spool::{Spool, host_spools};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::{format_time, now};
use crate::source::Source;
use crate::source::point_names::NameOptions;
use rekindle_archive::format::ObjectFacts;
use rekindle_archive::points::{Catalog, Decision, DecisionSource, record_decision};
use rekindle_archive::{
    Archive, BaseComparison, BaseRequest, ContinuityNotice, ContinuityOptions, Error, HistoryEvent,
    HistoryPoint, LogRange, PublishedBase, RecordCounts, SnapshotOrigin, WriteProgress,
    prepare_base,
};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::BaseOutput;
use serde::Serialize;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Minimum wait for a running `capture` to confirm a timeline: four default flush intervals.
const CAPTURE_WAIT: Duration = Duration::from_secs(20);

/// The archive that a base backup is saved to.
pub(super) struct ArchiveTarget {
    archive: Archive,
    /// The same archive, opened with a private key if this host is configured with one.
    pub reader: Archive,
    pin: HostPins,
    /// Whether to write all key versions again instead of sharing stored ones.
    is_full: bool,
    /// Whether the user gives up the archived writes that the cluster lacks.
    allows_history_loss: bool,
    /// The ranges of the change log, read before the first request to the cluster.
    initial_log_ranges: Vec<LogRange>,
    naming: NameOptions,
    /// The staging file for the snapshot.
    pub spool: Spool,
}

impl ArchiveTarget {
    pub(super) fn new(
        context: &Context,
        archive: Archive,
        options: &SaveOptions,
    ) -> Result<Self, Failure> {
        // The file name is per archive, so a second concurrent save on this host is refused.
        let spool =
            Spool::new(context, options.spool.directory(), &format!("{}.db", archive.id()))?;
        // The keys are checked before the first request to the cluster.
        let pin = HostPins::check(context, spool.directory(), &archive, options.keys.fingerprint)?;
        let archive = with_signing_key(context, archive, &options.keys)?;
        options.naming.ensure_free(&archive)?;
        let initial_log_ranges = archive.prior_log_ranges()?;
        // Saving must work without a private key, and with one that no longer fits.
        let reader = unlock(context, archive.clone(), &ReadKeyOptions::default())
            .unwrap_or_else(|_| archive.clone());
        Ok(Self {
            // The listings so far are older than the snapshot.
            archive: archive.uncached(),
            pin: pin.with_recipients(reader.recipients()),
            reader: reader.uncached(),
            is_full: options.full,
            allows_history_loss: options.allow_history_loss,
            initial_log_ranges,
            naming: options.naming.clone(),
            spool,
        })
    }

    /// Stores the snapshot at `part` as a base backup if `validate` accepts it. The outer error is a
    /// problem with the snapshot, so another member may succeed. The inner error is any other
    /// problem.
    pub(super) fn add_base(
        &self,
        context: &Context,
        part: &Path,
        origin: &SnapshotOrigin,
        crc: u32,
        validate: &dyn Fn(&CheckedSnapshot) -> Result<(), Failure>,
        stop: &AtomicBool,
    ) -> Result<Result<(CheckedSnapshot, SavedBase<'_>), Failure>, Failure> {
        let source = Source::open(part, None)?;
        let backend = source.backend().map_err(member_failure)?;
        let facts = backend.facts().map_err(|error| member_failure(error.into()))?;
        let bytes_done = AtomicU64::new(0);
        let position = || bytes_done.load(Ordering::Relaxed);
        let notify = |notice| print_notice(context, self.archive.store().location(), notice);
        let work = || {
            std::thread::scope(|threads| {
                // Confirms that the archived file matches the bytes that were received.
                let crc_check = threads.spawn(|| source.verify_crc(crc, stop));
                let progress = WriteProgress { bytes_done: &bytes_done, stop };
                let plain = BaseRequest::new(&self.archive, origin, &now, progress);
                let continuity = Some(ContinuityOptions {
                    reader: &self.reader,
                    wait: CAPTURE_WAIT,
                    notify: &notify,
                });
                let request = BaseRequest {
                    table_dir: Some(self.spool.directory()),
                    continuity,
                    full: self.is_full,
                    prior_log: &self.initial_log_ranges,
                    ..plain
                };
                let prepared = prepare_base(&request, &backend);
                let panicked = |_| {
                    Err(Failure::new(
                        Code::Failed,
                        "internal error: the thread that reads the snapshot panicked",
                    ))
                };
                (prepared, crc_check.join().unwrap_or_else(panicked))
            })
        };
        let (prepared, crc_check) = context.with_progress("archiving", None, position, work);
        if let Err(failure) = crc_check {
            return Ok(Err(failure));
        }
        let prepared = match prepared {
            Ok(prepared) => prepared,
            Err(Error::InvalidSnapshot(error)) => return Err(member_failure(error.into())),
            Err(error) => return Ok(Err(error.into())),
        };
        let checked = CheckedSnapshot { status: prepared.status().clone(), facts };
        validate(&checked)?;
        for error in prepared.unreadable() {
            context.warn(format!("an older backup in the archive is unreadable: {error}"));
        }
        if stop.load(Ordering::Relaxed) {
            return Ok(Err(Error::Interrupted.into()));
        }
        let written = match context.with_traffic("finishing", || prepared.publish(now())) {
            Ok(written) => written,
            Err(error) => return Ok(Err(error.into())),
        };
        // The base backup is already stored, so a failure here is only a warning.
        if let Err(failure) = self.pin.save(context) {
            context.warn(&failure.message);
        }
        let spools = host_spools(context, Some(self.spool.directory()));
        if let Err(error) = self.archive.record_origin(&spools, &written.facts) {
            context.warn(format!("cannot update the archive's list of restores: {error}"));
        }
        let is_kept = self.allows_history_loss;
        if is_kept {
            if let Err(error) = self.record_kept(&written.facts) {
                return Ok(Err(error.into()));
            }
            context.info(
                "New backups will be based on the data that the cluster has now. The earlier \
                 backups stay in the archive.",
            );
        }
        Ok(Ok((
            checked,
            SavedBase { archive: &self.archive, naming: &self.naming, written, is_kept },
        )))
    }

    /// Records that the history of a base backup continues, in place of the earlier ones.
    fn record_kept(&self, base: &ObjectFacts) -> Result<(), Error> {
        let point = HistoryPoint { timeline: base.timeline, revision: base.last };
        let operation = format!("save-{}", base.timeline);
        let decision = Decision {
            source: Some(DecisionSource::Point(point)),
            ..Decision::new(HistoryEvent::Start, &operation, Some(base.cluster))
        };
        record_decision(&Catalog::read(&self.reader.uncached())?, &decision, now())
    }
}

fn print_notice(context: &Context, location: &str, notice: ContinuityNotice) {
    match notice {
        ContinuityNotice::Waiting(limit) => context.info(format!(
            "cannot compare the snapshot with the change log on this host; waiting up to {} s for \
             continuous backup to confirm the timeline",
            limit.as_secs()
        )),
        ContinuityNotice::Unconfirmed(timeline) => context.info(format!(
            "this host cannot compare the snapshot with the change log of timeline {timeline}, so \
             the backup starts a new timeline. Unless the cluster was restored or rolled back, \
              both timelines will be read as one history. To check, run `{}` with the private key",
            context.suggest(ShellCommand::rekindle("archive list").location(location))
        )),
        ContinuityNotice::Diverged(timeline) => context.warn(format!(
            "the cluster was restored or rolled back, so this backup starts a new series of \
             backups (a timeline). The earlier series is kept, with timeline ID {timeline}"
        )),
    }
}

/// A stored base backup.
pub(super) struct SavedBase<'a> {
    archive: &'a Archive,
    naming: &'a NameOptions,
    written: PublishedBase,
    /// Whether the user has accepted that the snapshot conflicts with the archive.
    is_kept: bool,
}

impl SavedBase<'_> {
    pub(super) fn output(&self, saved: &SavedSnapshot) -> Output {
        let location = self.archive.store().location();
        Output::of(&BaseReport { location, written: &self.written, saved })
    }

    /// Gives the backup its name, if it has one.
    pub(super) fn apply_name(&self) -> Result<(), Failure> {
        self.naming.apply(self.archive, &self.written.name)
    }

    /// The failure to exit with if the snapshot conflicts with the archive. The base backup was
    /// saved, but the conflict must be investigated.
    pub(super) fn contradiction(&self) -> Option<Failure> {
        if self.is_kept {
            return None;
        }
        let BaseComparison::Contradicted { older, contradiction } = &self.written.comparison else {
            return None;
        };
        let message = format!(
            "the snapshot conflicts with the earlier backups (since revision {older}). It was \
             saved in the archive as a new series of backups, and may contain wrong \
             data\nDetails: {contradiction}"
        );
        Some(Failure::new(Code::BadData, message).remedy(
            "if the cluster was restored from another backup, do nothing. Otherwise, find the \
             faulty member:\n  1. For each member, run `rekindle save --endpoints=MEMBER FILE` \
             with its client URL and a new file name.\n  2. For each file, run `rekindle hashkv \
             FILE`.\n  3. Compare the hashes at the same revision. A member with a different hash \
             is probably faulty.",
        ))
    }
}

/// The result of a save to an archive.
struct BaseReport<'a> {
    location: &'a str,
    written: &'a PublishedBase,
    saved: &'a SavedSnapshot,
}

impl Report for BaseReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("archive", "Archive"),
        ("object", "Object"),
        ("revision", "Revision"),
        ("time", "Time"),
        ("timeline", "Timeline"),
        ("records", "Records"),
        ("totalKey", "Keys"),
        ("size", "Size"),
        ("newBytes", "New bytes"),
        ("objects", "Objects"),
        ("comparison", "Comparison"),
        ("knownRecords", "Known records"),
        ("newRecords", "New records"),
        ("unverifiedRecords", "Unverified records"),
        ("sha256", "SHA-256"),
        ("endpoint", "Endpoint"),
        ("role", "Role"),
        ("etcdVersion", "Etcd version"),
    ];

    fn json(&self) -> impl Serialize {
        let saved = self.saved;
        let facts = &self.written.facts;
        let none = RecordCounts::default();
        let (comparison, counts) = match &self.written.comparison {
            BaseComparison::First => ("first", &none),
            BaseComparison::Unknown { .. } => ("unknown", &none),
            BaseComparison::Agreed { counts, .. } => ("agreed", counts),
            BaseComparison::Contradicted { .. } => ("contradicted", &none),
        };
        BaseOutput {
            archive: self.location.to_owned(),
            object: self.written.name.clone(),
            revision: facts.last.get(),
            time: format_time(facts.state_at),
            timeline: facts.timeline.to_string(),
            records: facts.records,
            total_key: saved.checked.status.live_keys,
            size: facts.logical_bytes,
            new_bytes: facts.new_bytes,
            objects: self.written.objects,
            comparison: comparison.to_owned(),
            known_records: counts.known,
            new_records: counts.new,
            unverified_records: counts.unverified,
            sha256: saved.digest.to_string(),
            endpoint: saved.endpoint.clone(),
            role: saved.role.clone(),
            etcd_version: saved.version.clone(),
        }
    }

    fn text(&self) -> String {
        let saved = self.saved;
        let facts = &self.written.facts;
        text::key_value_lines(&[
            ("saved", format!("base backup of revision {} to {}", facts.last, self.location)),
            ("keys", saved.keys_line()),
            (
                "size",
                format!(
                    "{} of keys and values\n{} added to the archive after deduplication and \
                     compression ({})",
                    text::format_bytes(facts.logical_bytes),
                    text::format_bytes(facts.new_bytes),
                    text::count(self.written.objects, "object")
                ),
            ),
            ("SHA-256", format!("{} (snapshot checksum, verified)", saved.digest)),
            ("integrity", saved.checker_line()),
            ("timeline", facts.timeline.to_string()),
            ("comparison", format_comparison(&self.written.comparison)),
            ("etcd", format!("{}, {} {}", saved.version, saved.role, saved.endpoint)),
        ])
    }

    fn simple(&self) -> String {
        format!("Base of revision {} saved into {}", self.written.facts.last, self.location)
    }
}

/// Describes the comparison with the previous base backup.
fn format_comparison(comparison: &BaseComparison) -> String {
    match comparison {
        BaseComparison::First => {
            "skipped (not an error): there is no comparable earlier backup".to_owned()
        }
        BaseComparison::Unknown { reason } => {
            format!("skipped, because {reason}. All data was written to the archive")
        }
        BaseComparison::Agreed { older, counts, .. } => {
            let mut text = format!(
                "OK: consistent with the base backup of revision {older} ({} already in the \
                 archive, {} new)",
                text::count(counts.known, "key version"),
                group_digits(counts.new)
            );
            if counts.unverified > 0 {
                text += &format!(
                    ". {} could not be verified, because etcd had compacted the old revisions",
                    text::count(counts.unverified, "key version")
                );
            }
            text
        }
        BaseComparison::Contradicted { older, .. } => {
            format!(
                "CONFLICT: this backup and the earlier backups (since revision {older}) have \
                 different data for the same revision. Both are kept"
            )
        }
    }
}
