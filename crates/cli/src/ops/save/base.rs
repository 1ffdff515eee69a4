//! Saves a snapshot as a base backup in an archive.

use super::{CheckedSnapshot, SavedSnapshot, member_failure};
use crate::args::SaveArgs;
use crate::args::keys::ReadKeyArgs;
use crate::ops::access::key_files::{unlock, with_signing_key};
use crate::ops::access::key_pin::KeyPin;
use crate::ops::access::spool::Spool;
use crate::ops::error::Failure;
use crate::ops::source::Source;
use crate::ops::text;
use crate::ops::text::group_digits;
use crate::ops::time::{format_time, now};
use crate::output::Output;
use crate::terminal;
use rekindle_archive::{
    Archive, BaseComparison, BaseRequest, ContinuityNotice, ContinuityOptions, Error, LogRange,
    PublishedBase, RecordCounts, SnapshotOrigin, WriteProgress, prepare_base,
};
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Minimum wait for a running `capture` to confirm a timeline: four default flush intervals.
const CAPTURE_WAIT: Duration = Duration::from_secs(20);

/// The archive that a base backup is saved to.
pub(super) struct ArchiveTarget {
    archive: Archive,
    /// The same archive, opened with a private key if this host is configured with one.
    reader: Archive,
    pin: KeyPin,
    /// Whether to write all key versions again instead of sharing stored ones.
    is_full: bool,
    /// The ranges of the change log, read before the first request to the cluster.
    initial_log_ranges: Vec<LogRange>,
    /// The staging file for the snapshot.
    pub spool: Spool,
}

impl ArchiveTarget {
    pub(super) fn new(archive: Archive, args: &SaveArgs) -> Result<Self, Failure> {
        // The file name is per archive, so a second concurrent save on this host is refused.
        let spool = Spool::new(args.spool.directory(), &format!("{}.db", archive.id()))?;
        // The keys are checked before the first request to the cluster.
        let said = crate::ops::configured::fingerprint(args.keys.fingerprint, archive.store());
        let pin = KeyPin::check(spool.directory(), &archive, said)?;
        let archive = with_signing_key(archive, &args.keys)?;
        let logged = archive.log_ranges()?;
        // Saving must work without a private key, and with one that no longer fits.
        let reader =
            unlock(archive.clone(), &ReadKeyArgs::default()).unwrap_or_else(|_| archive.clone());
        Ok(Self { archive, reader, pin, is_full: args.full, initial_log_ranges: logged, spool })
    }

    /// Stores the snapshot at `part` as a base backup if `judge` accepts it. The outer error is a
    /// problem with the snapshot, so another member may succeed. The inner error is any other
    /// problem.
    pub(super) fn add_base(
        &self,
        part: &Path,
        origin: &SnapshotOrigin,
        crc: u32,
        validate: &dyn Fn(&CheckedSnapshot) -> Result<(), Failure>,
        stop: &AtomicBool,
    ) -> Result<Result<(CheckedSnapshot, SavedBase<'_>), Failure>, Failure> {
        let source = Source::open(part, None)?;
        let backend = source.backend().map_err(member_failure)?;
        let facts = backend.facts().map_err(|error| member_failure(error.into()))?;
        let walked = AtomicU64::new(0);
        let position = || walked.load(Ordering::Relaxed);
        let work = || {
            Ok::<_, Failure>(std::thread::scope(|threads| {
                // Confirms that the archived file matches the bytes that were received.
                let same = threads.spawn(|| source.verify_crc(crc, stop));
                let progress = WriteProgress { bytes_done: &walked, stop };
                let plain = BaseRequest::new(&self.archive, origin, &now, progress);
                let tables = Some(self.spool.directory());
                let continuity = Some(ContinuityOptions {
                    reader: &self.reader,
                    wait: CAPTURE_WAIT,
                    notify: &print_notice,
                });
                let request = BaseRequest {
                    table_dir: tables,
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
                (prepared, same.join().unwrap_or_else(panicked))
            }))
        };
        let (prepared, same) = terminal::watching("archiving", None, position, work)?;
        if let Err(failure) = same {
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
            eprintln!("warning: a restore point cannot be read: {error}");
        }
        if stop.load(Ordering::Relaxed) {
            return Ok(Err(Error::Interrupted.into()));
        }
        let written = match terminal::transferring("finishing", || prepared.publish(now())) {
            Ok(written) => written,
            Err(error) => return Ok(Err(error.into())),
        };
        // The base backup is already stored, so a failure here is only a warning.
        if let Err(failure) = self.pin.save() {
            eprintln!("warning: {}", failure.message);
        }
        Ok(Ok((checked, SavedBase { archive: &self.archive, written })))
    }
}

fn print_notice(notice: ContinuityNotice) {
    match notice {
        ContinuityNotice::Waiting(limit) => eprintln!(
            "cannot compare the snapshot with the change log on this host; waiting up to {} s for a running capture to \
             confirm the timeline",
            limit.as_secs()
        ),
        ContinuityNotice::Unconfirmed(timeline) => eprintln!(
            "warning: cannot confirm that the cluster continues timeline {timeline}, so this base backup starts a new timeline"
        ),
    }
}

/// A stored base backup.
pub(super) struct SavedBase<'a> {
    archive: &'a Archive,
    written: PublishedBase,
}

impl SavedBase<'_> {
    pub(super) fn output(&self, saved: &SavedSnapshot) -> Output {
        let (place, facts) = (self.archive.store().location().to_owned(), &self.written.facts);
        let revision = facts.last.get();
        let simple = format!("Base of revision {revision} saved into {place}");
        let mut out = Output { simple, ..Output::default() };
        out.add("archive", "Archive", place.clone());
        out.add("object", "Object", self.written.name.clone());
        out.add("revision", "Revision", revision);
        out.add("time", "Time", format_time(facts.state_at));
        out.add("timeline", "Timeline", facts.timeline.to_string());
        out.add("records", "Records", facts.records);
        out.add("totalKey", "Keys", saved.checked.status.live_keys);
        out.add("size", "Size", facts.logical_bytes);
        out.add("newBytes", "New bytes", facts.new_bytes);
        out.add("objects", "Objects", self.written.objects);
        self.add_comparison(&mut out);
        out.add("sha256", "SHA-256", saved.digest.to_string());
        out.add("endpoint", "Endpoint", saved.endpoint.clone());
        out.add("role", "Role", saved.role);
        out.add("etcdVersion", "Etcd version", saved.version.clone());
        out.text = text::key_value_lines(&[
            ("saved", format!("base backup of revision {revision} to {place}")),
            ("keys", saved.keys_line()),
            (
                "size",
                format!(
                    "{} of key versions, {} written ({} objects)",
                    text::format_bytes(facts.logical_bytes),
                    text::format_bytes(facts.new_bytes),
                    group_digits(self.written.objects)
                ),
            ),
            ("SHA-256", format!("{} (snapshot checksum, verified)", saved.digest)),
            ("integrity", saved.checker_line()),
            ("timeline", facts.timeline.to_string()),
            ("comparison", format_comparison(&self.written.comparison)),
            ("etcd", format!("{}, {} {}", saved.version, saved.role, saved.endpoint)),
        ]);
        out
    }

    /// The failure to exit with if the snapshot conflicts with the archive. The base backup was
    /// saved, but the conflict must be investigated.
    pub(super) fn contradiction(&self) -> Option<Failure> {
        let BaseComparison::Contradicted { older, contradiction } = &self.written.comparison else {
            return None;
        };
        let message = format!(
            "the snapshot conflicts with the base backup of revision {older} or with the change \
             log: {contradiction}. The new base backup was saved in full as a new timeline"
        );
        Some(Failure::new(Code::BadData, message).remedy(
            "find the faulty member: save from each member in turn (list only that member in \
             --endpoints), and compare the results of `rekindle hashkv`. If the cluster was \
             restored from another backup, no action is needed",
        ))
    }

    fn add_comparison(&self, out: &mut Output) {
        let none = RecordCounts::default();
        let (result, counts) = match &self.written.comparison {
            BaseComparison::First => ("first", &none),
            BaseComparison::Unknown { .. } => ("unknown", &none),
            BaseComparison::Agreed { counts, .. } => ("agreed", counts),
            BaseComparison::Contradicted { .. } => ("contradicted", &none),
        };
        out.add("comparison", "Comparison", result);
        out.add("knownRecords", "Known records", counts.known);
        out.add("newRecords", "New records", counts.new);
        out.add("unverifiedRecords", "Unverified records", counts.unverified);
    }
}

/// Describes the comparison with the previous base backup.
fn format_comparison(comparison: &BaseComparison) -> String {
    match comparison {
        BaseComparison::First => "none: this is the first base backup of its timeline".to_owned(),
        BaseComparison::Unknown { reason } => {
            format!("not compared, so the backup was written in full: {reason}")
        }
        BaseComparison::Agreed { older, counts, .. } => {
            let mut text = format!(
                "consistent with the base backup of revision {older}; {} key versions already \
                 stored, {} new",
                group_digits(counts.known),
                group_digits(counts.new)
            );
            if counts.unverified > 0 {
                text += &format!(
                    "; {} key version(s) could not be verified, because etcd had compacted them",
                    group_digits(counts.unverified)
                );
            }
            text
        }
        BaseComparison::Contradicted { older, .. } => {
            format!(
                "the snapshot CONFLICTS with the base backup of revision {older}; saved as a full \
                 backup"
            )
        }
    }
}
