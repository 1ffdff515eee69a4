//! Saves a snapshot as a base backup in an archive.

use super::{Checked, Saved, of_member};
use crate::archive::{Pin, ReadKeys, now, shown, unlock, with_signing_key};
use crate::args::SaveArgs;
use crate::failure::{Code, Failure};
use crate::output::{self, Output, grouped};
use crate::source::Source;
use crate::spool::Spool;
use crate::terminal;
use rekindle_archive::{
    Archive, BaseRequest, BaseWritten, Comparison, Continuity, ContinuityNotice, Counts, Error,
    LogRange, Origin, Progress, prepare_base,
};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Minimum wait for a running `capture` to confirm a timeline: four default flush intervals.
const CAPTURE_WAIT: Duration = Duration::from_secs(20);

/// The archive that a base backup is saved to.
pub(super) struct Place {
    archive: Archive,
    /// The same archive, opened with a private key if this host is configured with one.
    reader: Archive,
    pin: Pin,
    /// Whether to write all key versions again instead of sharing stored ones.
    full: bool,
    /// The ranges of the change log, read before the first request to the cluster.
    logged: Vec<LogRange>,
    /// The staging file for the snapshot.
    pub spool: Spool,
}

impl Place {
    pub(super) fn new(archive: Archive, args: &SaveArgs) -> Result<Self, Failure> {
        // The file name is per archive, so a second concurrent save on this host is refused.
        let spool = Spool::new(args.spool.directory(), &format!("{}.db", archive.id()))?;
        // The keys are checked before the first request to the cluster.
        let said = crate::configured::fingerprint(args.keys.fingerprint, archive.store());
        let pin = Pin::check(spool.directory(), &archive, said)?;
        let archive = with_signing_key(archive, &args.keys)?;
        let logged = archive.log()?;
        // Saving must work without a private key, and with one that no longer fits.
        let reader =
            unlock(archive.clone(), &ReadKeys::default()).unwrap_or_else(|_| archive.clone());
        Ok(Self { archive, reader, pin, full: args.full, logged, spool })
    }

    /// Stores the snapshot at `part` as a base backup if `judge` accepts it. The outer error is a
    /// problem with the snapshot, so another member may succeed. The inner error is any other
    /// problem.
    pub(super) fn add(
        &self,
        part: &Path,
        origin: &Origin,
        crc: u32,
        judge: &dyn Fn(&Checked) -> Result<(), Failure>,
        stop: &AtomicBool,
    ) -> Result<Result<(Checked, Base<'_>), Failure>, Failure> {
        let source = Source::open(part, None)?;
        let backend = source.backend().map_err(of_member)?;
        let facts = backend.facts().map_err(|error| of_member(error.into()))?;
        let walked = AtomicU64::new(0);
        let position = || walked.load(Ordering::Relaxed);
        let work = || {
            Ok::<_, Failure>(std::thread::scope(|threads| {
                // Confirms that the archived file matches the bytes that were received.
                let same = threads.spawn(|| source.verify_crc(crc, stop));
                let progress = Progress { walked: &walked, stop };
                let plain = BaseRequest::new(&self.archive, origin, &now, progress);
                let tables = Some(self.spool.directory());
                let continuity =
                    Some(Continuity { reader: &self.reader, wait: CAPTURE_WAIT, notify: &report });
                let request = BaseRequest {
                    tables,
                    continuity,
                    full: self.full,
                    logged: &self.logged,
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
            Err(Error::Source(error)) => return Err(of_member(error.into())),
            Err(error) => return Ok(Err(error.into())),
        };
        let checked = Checked { status: prepared.status().clone(), facts };
        judge(&checked)?;
        for error in prepared.unreadable() {
            eprintln!("warning: a restore point cannot be read: {error}");
        }
        if stop.load(Ordering::Relaxed) {
            return Ok(Err(Error::Stopped.into()));
        }
        let written = match terminal::transferring("finishing", || prepared.publish(now())) {
            Ok(written) => written,
            Err(error) => return Ok(Err(error.into())),
        };
        // The base backup is already stored, so a failure here is only a warning.
        if let Err(failure) = self.pin.keep() {
            eprintln!("warning: {}", failure.what);
        }
        Ok(Ok((checked, Base { archive: &self.archive, written })))
    }
}

fn report(notice: ContinuityNotice) {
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
pub(super) struct Base<'a> {
    archive: &'a Archive,
    written: BaseWritten,
}

impl Base<'_> {
    pub(super) fn output(&self, saved: &Saved) -> Output {
        let (place, facts) = (self.archive.store().place().to_owned(), &self.written.facts);
        let revision = facts.last.get();
        let simple = format!("Base of revision {revision} saved into {place}");
        let mut out = Output { simple, ..Output::default() };
        out.add("archive", "Archive", place.clone());
        out.add("object", "Object", self.written.name.clone());
        out.add("revision", "Revision", revision);
        out.add("time", "Time", shown(facts.state));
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
        out.text = output::lines(&[
            ("saved", format!("base backup of revision {revision} to {place}")),
            ("keys", saved.keys_line()),
            (
                "size",
                format!(
                    "{} of key versions, {} written ({} objects)",
                    output::bytes(facts.logical_bytes),
                    output::bytes(facts.new_bytes),
                    grouped(self.written.objects)
                ),
            ),
            ("SHA-256", format!("{} (snapshot checksum, verified)", saved.digest)),
            ("integrity", saved.checker_line()),
            ("timeline", facts.timeline.to_string()),
            ("comparison", compared(&self.written.comparison)),
            ("etcd", format!("{}, {} {}", saved.version, saved.role, saved.endpoint)),
        ]);
        out
    }

    /// The failure to exit with if the snapshot conflicts with the archive. The base backup was
    /// saved, but the conflict must be investigated.
    pub(super) fn alarm(&self) -> Option<Failure> {
        let Comparison::Contradicted { older, contradiction } = &self.written.comparison else {
            return None;
        };
        let what = format!(
            "the snapshot conflicts with the base backup of revision {older} or with the change \
             log: {contradiction}. The new base backup was saved in full as a new timeline"
        );
        Some(Failure::new(Code::BadData, what).remedy(
            "find the faulty member: save from each member in turn (list only that member in \
             --endpoints), and compare the results of `rekindle hashkv`. If the cluster was \
             restored from another backup, no action is needed",
        ))
    }

    fn add_comparison(&self, out: &mut Output) {
        let none = Counts::default();
        let (result, counts) = match &self.written.comparison {
            Comparison::First => ("first", &none),
            Comparison::Unknown { .. } => ("unknown", &none),
            Comparison::Agreed { counts, .. } => ("agreed", counts),
            Comparison::Contradicted { .. } => ("contradicted", &none),
        };
        out.add("comparison", "Comparison", result);
        out.add("knownRecords", "Known records", counts.known);
        out.add("newRecords", "New records", counts.new);
        out.add("unverifiedRecords", "Unverified records", counts.unverified);
    }
}

/// Describes the comparison with the previous base backup.
fn compared(comparison: &Comparison) -> String {
    match comparison {
        Comparison::First => "none: this is the first base backup of its timeline".to_owned(),
        Comparison::Unknown { reason } => {
            format!("not compared, so the backup was written in full: {reason}")
        }
        Comparison::Agreed { older, counts, .. } => {
            let mut text = format!(
                "consistent with the base backup of revision {older}; {} key versions already \
                 stored, {} new",
                grouped(counts.known),
                grouped(counts.new)
            );
            if counts.unverified > 0 {
                text += &format!(
                    "; {} key version(s) could not be verified, because etcd had compacted them",
                    grouped(counts.unverified)
                );
            }
            text
        }
        Comparison::Contradicted { older, .. } => {
            format!(
                "the snapshot CONFLICTS with the base backup of revision {older}; saved as a full \
                 backup"
            )
        }
    }
}
