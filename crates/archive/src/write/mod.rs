//! Writes a snapshot to an archive as a base backup.
//!
//! One thread walks the snapshot in record order, and workers hash and compress its blocks. Another
//! thread compares the records with the cluster's last base backup and writes the new ones to packs
//! and segments. The base backup object is written last, after everything that it refers to.

mod compare;
mod continuity;
mod digest_table;
mod last_base;
mod log_reuse;
mod pack;
mod sizes;
mod timeline;
mod walk;

use crate::catalog::dependencies::find_missing_in;
use crate::catalog::{Archive, Listing, object};
use crate::error::{Contradiction, Error};
use crate::format::base::{Base, Part};
use crate::format::header::{Moment, ObjectFacts};
use crate::format::segment::{RevisionTimes, SegmentMeta};
use crate::format::{Header, ObjectKind, TimelineId};
use crate::log::JournalView;
use crate::log::digest_row::ValueHasher;
use crate::names;
use crate::plan::cover::{LogRange, SegmentEntry};
use crate::plan::reuse::{PreviousBase, Route, RouteTarget, routes};
use crate::read::log_tail::{self};
pub use compare::RecordCounts;
use compare::{JoinBounds, MergeJoin};
use continuity::ContinuityDecision;
pub use continuity::{ContinuityNotice, ContinuityOptions};
use digest_table::TableWriter;
pub(crate) use last_base::parts_in_table;
use last_base::{LastBase, find_last_base, table_path, with_log};
use log_reuse::{LogComparison, TailState};
pub(crate) use pack::PACK_TARGET_BYTES;
use pack::{PackContext, PackOutput, Packer};
use parking_lot::Mutex;
use rekindle_bolt::ReadAt;
use rekindle_etcd::{Backend, ClusterId, MemberId, Revision, Status};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use timeline::TimelineChoice;
use walk::{SnapshotWalker, WalkResult, WalkTotals};

/// The number of threads that hash and compress blocks.
const WORKERS: usize = 2;
/// The capacity of the queues between threads, in blocks.
const QUEUE_CAPACITY: usize = 2;
/// The time limit for publishing a base backup, in milliseconds. Half of prune's grace period for
/// unreferenced objects.
pub(crate) const TIME_LIMIT_MS: i64 = 12 * 60 * 60 * 1000;

/// The clock skew tolerated when ordering events of two hosts, in milliseconds.
const CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

/// Information about a snapshot that the snapshot itself does not contain.
#[derive(Clone, Debug)]
pub struct SnapshotOrigin {
    /// The ID of the snapshot's cluster.
    pub cluster: ClusterId,
    /// The ID of the member that sent the snapshot.
    pub member: MemberId,
    /// The etcd version of the member that sent the snapshot.
    pub etcd_version: String,
    /// The time when the first bytes arrived. The snapshot's state is from this time or earlier.
    pub state_at: Moment,
    /// Whether a linearizable read succeeded first, so that the snapshot cannot lag behind an
    /// earlier one.
    pub is_linearizable: bool,
}

/// The progress counter and stop flag for writing a base backup.
#[derive(Clone, Copy, Debug)]
pub struct WriteProgress<'a> {
    /// The bytes of the records processed so far.
    pub bytes_done: &'a AtomicU64,
    /// Set to true to interrupt the backup.
    pub stop: &'a AtomicBool,
}

/// The parameters for writing a base backup.
#[derive(Clone, Copy)]
pub struct BaseRequest<'a> {
    /// The destination archive.
    pub archive: &'a Archive,
    /// The source and time of the snapshot.
    pub origin: &'a SnapshotOrigin,
    /// The directory of this host's digest tables. If `None`, every base backup is written in full.
    pub table_dir: Option<&'a Path>,
    /// The journal entries that `capture` has written to the archive's log and still holds.
    pub journal: Option<&'a JournalView>,
    /// A timeline that the cluster is known to have left. The base backup never continues it.
    pub abandoned: Option<TimelineId>,
    /// Whether the cluster is known to continue the archive's log. If false, continuity is checked,
    /// and a new timeline starts if it cannot be confirmed.
    pub is_continuous: bool,
    /// Set by a writer that does not watch the cluster: the snapshot then joins a timeline only with evidence that it continues
    /// the timeline's log.
    pub continuity: Option<ContinuityOptions<'a>>,
    /// Adds the private key to the archive, if this host has it. Called only if nothing else shows
    /// whether the snapshot continues the newest base backup.
    pub unlock: &'a (dyn Fn(Archive) -> Archive + Sync),
    /// The result of [`Archive::log_ranges`] from before the snapshot was requested. A cluster
    /// below the end of these ranges was rolled back.
    pub prior_log: &'a [LogRange],
    /// Whether the cluster is expected to have no base backup yet. If it has one, another host was
    /// faster and the backup fails, because this host does not know the other host's history.
    pub expects_first: bool,
    /// Whether to write all records again instead of sharing them with an older base backup.
    pub full: bool,
    /// Whether a snapshot that contradicts the last base backup starts a new timeline. If false,
    /// the backup fails and nothing is written.
    pub allows_fork: bool,
    /// Returns the current time.
    pub now: &'a (dyn Fn() -> Moment + Sync),
    /// The progress counter and stop flag.
    pub progress: WriteProgress<'a>,
}

impl<'a> BaseRequest<'a> {
    /// Creates a request without a journal: all changes since the last base backup are taken from
    /// the snapshot.
    pub fn new(
        archive: &'a Archive,
        origin: &'a SnapshotOrigin,
        now: &'a (dyn Fn() -> Moment + Sync),
        progress: WriteProgress<'a>,
    ) -> Self {
        let (tables, log, leaves, followed) = (None, None, None, true);
        let (first, full, forks, logged) = (false, false, true, &[]);
        Self {
            archive,
            origin,
            table_dir: tables,
            journal: log,
            abandoned: leaves,
            is_continuous: followed,
            continuity: None,
            unlock: &std::convert::identity,
            prior_log: logged,
            expects_first: first,
            full,
            allows_fork: forks,
            now,
            progress,
        }
    }
}

/// The result of comparing a new base backup with the previous one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaseComparison {
    /// The backup is the first of its timeline.
    First,
    /// This host has no usable digest table of an older backup, or was told to ignore it, so the
    /// backup was written in full.
    Unknown {
        /// A human-readable reason.
        reason: String,
    },
    /// The backup continues an older one, as verified record by record.
    Agreed {
        /// The older base backup's revision.
        older: Revision,
        /// The record counts of the comparison.
        counts: RecordCounts,
        /// Whether the log between the two backups has records that this host could not compare.
        skips_log: bool,
    },
    /// The backup contradicts the previous one, and was written in full to a new timeline.
    Contradicted {
        /// The older base backup's revision.
        older: Revision,
        /// The first contradicting record.
        contradiction: Contradiction,
    },
}

impl BaseComparison {
    /// Whether everything archived since the older base backup was verified against the cluster.
    pub fn is_fully_verified(&self) -> bool {
        matches!(self, Self::Agreed { counts, skips_log: false, .. } if counts.unverified == 0)
    }
}

/// A base backup that was published.
#[derive(Clone, Debug)]
pub struct PublishedBase {
    /// The object name, relative to the archive.
    pub name: String,
    /// The fields of the backup's header.
    pub facts: ObjectFacts,
    /// The number of packs and segments written.
    pub objects: usize,
    /// The result of the comparison with the previous base backup.
    pub comparison: BaseComparison,
    /// Whether the backup started a timeline only for lack of evidence that it continues the
    /// previous one. Nothing indicates a rollback.
    pub is_unconfirmed: bool,
    /// Whether the backup started a timeline because the cluster has left the previous one.
    pub has_diverged: bool,
}

/// A base backup whose data is written but that is not published yet. Dropping it unpublished
/// deletes that data.
pub struct PreparedBase<'a> {
    request: BaseRequest<'a>,
    started_at: Moment,
    facts: ObjectFacts,
    base: Base,
    status: Status,
    written: Vec<String>,
    comparison: BaseComparison,
    table: Option<TableWriter>,
    unreadable: Vec<Error>,
    is_unconfirmed: bool,
    has_diverged: bool,
    is_published: bool,
}

/// Compares `backend` with the cluster's last base backup, writes the records that the archive
/// lacks, and prepares a base backup.
///
/// # Errors
/// Any [`Error`]. No base backup then refers to the objects that were written.
pub fn prepare_base<'a, S: ReadAt>(
    request: &BaseRequest<'a>,
    backend: &Backend<S>,
) -> Result<PreparedBase<'a>, Error> {
    let began = (request.now)();
    let etcd = backend.facts()?;
    let (listing, mut unreadable) = check_and_list(request.archive)?;
    let mut choice = timeline::choose(request.archive, &listing, request.origin, &etcd)?;
    if let (true, TimelineChoice::Continue(timeline)) = (request.expects_first, &choice) {
        return Err(superseded_error(request.archive, *timeline)?);
    }
    let (mut last, mut comparison) = find_last_base(request, &listing, &choice, etcd.revision())?;
    let (mut tail, mut is_apart) = (TailState::Empty, false);
    let followed = is_followed(request, &choice)?;
    if let TimelineChoice::Continue(timeline) = choice {
        let from = last.as_ref().map(|last| last.revision);
        let of = (timeline, &listing, from);
        match relate_to_timeline(request, backend, of, followed, &mut unreadable)? {
            TimelineRelation::Continues(found) => tail = found,
            TimelineRelation::Leaves(found, new) => (tail, choice) = (found, new),
            TimelineRelation::Contradicts(older, contradiction, fork) if request.allows_fork => {
                (last, choice) = (None, fork);
                comparison = Some(BaseComparison::Contradicted { older, contradiction });
            }
            TimelineRelation::Contradicts(_, found, _) => return Err(Error::Contradiction(found)),
        }
    }
    let header = header(request, &etcd)?;
    loop {
        let timeline = choice.open(request.archive, &listing, request.origin.cluster, began)?;
        let facts = ObjectFacts { timeline, ..header.clone() };
        let older = last.as_ref().map(|last| (last.revision, last.timeline));
        let making = BaseWriter { request, backend, facts: &facts };
        let has_moved = older.is_some_and(|(older, _)| older < facts.last);
        let skips_log = has_moved && matches!(tail, TailState::Unusable);
        let made =
            making.write_records(last.take(), std::mem::replace(&mut tail, TailState::Empty));
        match (made, older) {
            // Retry without the unreadable log.
            (Err(error @ Error::Journal { .. }), Some((_, timeline))) if !is_apart => {
                unreadable.push(error);
                (tail, is_apart) = (TailState::Unusable, true);
                match LastBase::find(request, &listing, timeline, etcd.revision())? {
                    Ok(found) => last = Some(found),
                    Err(reason) => comparison = Some(BaseComparison::Unknown { reason }),
                }
                if !followed && matches!(choice, TimelineChoice::Continue(_)) {
                    choice = TimelineChoice::unconfirmed(timeline);
                }
            }
            (Err(Error::Contradiction(contradiction)), Some((older, timeline)))
                if request.allows_fork =>
            {
                choice = TimelineChoice::fork(request, (older, timeline), contradiction);
                comparison = Some(BaseComparison::Contradicted { older, contradiction });
            }
            (made, older) => {
                let made = made?;
                let counts = made.packed.counts;
                let agreed = |(older, _)| BaseComparison::Agreed { older, counts, skips_log };
                let comparison = comparison.or(older.map(agreed)).unwrap_or(BaseComparison::First);
                let mut prepared = made.prepare(*request, backend, facts, began, comparison)?;
                (prepared.unreadable, prepared.is_unconfirmed) =
                    (unreadable, choice.is_unconfirmed());
                prepared.has_diverged = choice.has_diverged();
                return Ok(prepared);
            }
        }
    }
}

/// Checks the archive's location and recipients, and lists its base backups. Returns the errors of
/// corrupt ones separately.
fn check_and_list(archive: &Archive) -> Result<(Listing, Vec<Error>), Error> {
    archive.check_location()?;
    archive.check_recipients_current()?;
    let mut listing = archive.list()?;
    let unreadable = std::mem::take(&mut listing.unreadable).into_iter();
    Ok((listing, unreadable.map(tolerate_corrupt_base).collect::<Result<_, _>>()?))
}

/// Whether this host has captured the cluster continuously, or its journal has observed the end of
/// the chosen timeline's log.
fn is_followed(request: &BaseRequest<'_>, choice: &TimelineChoice) -> Result<bool, Error> {
    if request.is_continuous {
        return Ok(true);
    }
    let TimelineChoice::Continue(timeline) = *choice else { return Ok(false) };
    let log = request.journal.filter(|_| request.abandoned != Some(timeline));
    let log = log.filter(|log| log.timeline == timeline);
    log.map_or(Ok(false), |log| request.archive.has_observed_log_end(log, request.unlock))
}

/// The error for a timeline that another host started first.
fn superseded_error(archive: &Archive, timeline: TimelineId) -> Result<Error, Error> {
    let claim = archive.activity(timeline)?.claim;
    let host = claim.map_or_else(|| "another host".to_owned(), |claim| claim.host);
    Ok(Error::WriterSuperseded { place: archive.store().location().to_owned(), host })
}

/// The relation of a snapshot to a timeline, judging by the log after the last base backup.
enum TimelineRelation {
    Continues(TailState),
    /// The snapshot does not belong to the timeline, or there is no evidence that it does. It starts
    /// the given timeline.
    Leaves(TailState, TimelineChoice),
    /// The snapshot contradicts the log after the base backup of this revision, and starts the
    /// given timeline.
    Contradicts(Revision, Contradiction, TimelineChoice),
}

/// Inspects the log after a timeline's last base backup, and decides whether the snapshot continues
/// the timeline. `from` is the revision of the last base backup, if this host has its digest table.
fn relate_to_timeline<S: ReadAt>(
    request: &BaseRequest<'_>,
    backend: &Backend<S>,
    (timeline, listing, from): (TimelineId, &Listing, Option<Revision>),
    followed: bool,
    unreadable: &mut Vec<Error>,
) -> Result<TimelineRelation, Error> {
    let newest = timeline::newest_base(listing, timeline);
    let begin = from.or(newest.map(|newest| newest.header.facts.last)).unwrap_or_default();
    let range = (begin, backend.facts()?.revision());
    let (mut tail, mut goes_on, may_name) =
        log_reuse::inspect_tail(request, timeline, followed, range)?;
    let mut has_diverged = log_reuse::has_left(request, timeline, range.1);
    if from.is_none() || !may_name {
        // Without a digest table, or if the new backup will not refer to the log, the join does not
        // compare the log, so do it here.
        let found = std::mem::replace(&mut tail, TailState::Unusable);
        // A plain save cannot distinguish a wrong log from a restore, so it leaves this comparison
        // to capture.
        if !followed || request.journal.is_some() {
            match found.compare(backend, unreadable)? {
                LogComparison::Same => {}
                LogComparison::Differs(found) if followed => {
                    let fork = TimelineChoice::fork(request, (begin, timeline), found);
                    return Ok(TimelineRelation::Contradicts(begin, found, fork));
                }
                LogComparison::Differs(_) => has_diverged = true,
                LogComparison::Compacted { .. } | LogComparison::Unreadable => goes_on &= followed,
            }
        }
    } else if !followed
        && let TailState::Readable(log) = &tail
        && let Some(found) = log_reuse::compare_surviving_keys(backend, log)?
    {
        return Ok(TimelineRelation::Contradicts(begin, found, TimelineChoice::abandon(timeline)));
    }
    goes_on &= !has_diverged;
    if goes_on
        && from.is_none()
        && let Some(found) = continuity::compare_unused_table(request, backend, listing, timeline)?
    {
        return Ok(TimelineRelation::Contradicts(begin, found, TimelineChoice::abandon(timeline)));
    }
    if let Some(continuity) = request.continuity.filter(|_| goes_on) {
        let check = continuity::ContinuityCheck {
            request,
            continuity,
            backend,
            listing,
            timeline,
            table_revision: from,
        };
        match check.run()? {
            ContinuityDecision::Continues => {}
            ContinuityDecision::Unconfirmed => goes_on = false,
            ContinuityDecision::Diverged => has_diverged = true,
            ContinuityDecision::Differs { contradiction, is_fork_known } => {
                let fork = match is_fork_known {
                    true => TimelineChoice::fork(request, (begin, timeline), contradiction),
                    false => TimelineChoice::abandon(timeline),
                };
                return Ok(TimelineRelation::Contradicts(begin, contradiction, fork));
            }
        }
    } else if let Some(newest) = newest
        && (from.is_none() || !followed && from < Some(newest.revision()))
    {
        let is_in_doubt = goes_on
            && !followed
            && timeline::may_have_restarted_before(request, newest, &backend.facts()?)?;
        let reader = request.archive.clone();
        let reader = if is_in_doubt { (request.unlock)(reader) } else { reader };
        has_diverged |= !log_reuse::continues_base(&reader, newest, backend)?;
        goes_on &= !is_in_doubt || reader.can_decrypt();
    }
    Ok(match (has_diverged, goes_on) {
        (true, _) => TimelineRelation::Leaves(tail, TimelineChoice::abandon(timeline)),
        (_, false) => TimelineRelation::Leaves(tail, TimelineChoice::unconfirmed(timeline)),
        (_, true) => TimelineRelation::Continues(tail),
    })
}

/// The header fields of a new base backup that are known before its records are read.
fn header(request: &BaseRequest<'_>, etcd: &rekindle_etcd::Facts) -> Result<ObjectFacts, Error> {
    Ok(ObjectFacts {
        kind: ObjectKind::Base,
        archive: request.archive.id(),
        timeline: TimelineId([0; 16]),
        id: object::random_id()?,
        first: Revision::default(),
        last: etcd.revision(),
        compact: etcd.compaction.revision(),
        term: etcd.term.unwrap_or_default(),
        index: etcd.consistent_index.unwrap_or_default(),
        state_at: request.origin.state_at,
        ended_at: Moment::default(),
        records: 0,
        keys: 0,
        logical_bytes: 0,
        new_bytes: 0,
        cluster: request.origin.cluster,
        member: request.origin.member,
        etcd_version: sanitize_version(&request.origin.etcd_version),
        has_erased: false,
    })
}

/// Returns `Ok` for errors of corrupt and cold base backups, which do not affect a new one. Other errors are
/// fatal, because the store may be hiding objects or a later release may have written them.
fn tolerate_corrupt_base(error: Error) -> Result<Error, Error> {
    match &error {
        Error::Corrupt { fault, .. } if fault.is_too_new() => Err(error),
        Error::Store(fault) if fault.is_cold() => Ok(error),
        Error::Corrupt { .. }
        | Error::Misplaced { .. }
        | Error::NotEncrypted { .. }
        | Error::Unsigned { .. }
        | Error::WrongSignature { .. } => Ok(error),
        _ => Err(error),
    }
}

/// Maximum length of the etcd version in a header, in bytes.
const MAX_ETCD_VERSION_LEN: usize = 16;

fn sanitize_version(text: &str) -> String {
    text.chars().filter(char::is_ascii_graphic).take(MAX_ETCD_VERSION_LEN).collect()
}

/// The context for writing one base backup from a snapshot.
struct BaseWriter<'a, 'r, S> {
    request: &'r BaseRequest<'a>,
    backend: &'r Backend<S>,
    /// The header fields that all objects of the backup share.
    facts: &'r ObjectFacts,
}

/// The output of writing a base backup's records.
struct WrittenRecords {
    packed: PackOutput,
    totals: WalkTotals,
    walked: WalkResult,
    table: Option<TableWriter>,
}

impl<S: ReadAt> BaseWriter<'_, '_, S> {
    /// Writes the records that the last base backup lacks, or all records if there is none.
    fn write_records(
        &self,
        last: Option<LastBase>,
        tail: TailState,
    ) -> Result<WrittenRecords, Error> {
        let rest = match tail {
            TailState::Unusable => RouteTarget::Pack,
            _ => RouteTarget::Log,
        };
        let Some(last) = last.map(|last| with_log(last, tail)) else {
            let (routes, hasher) = (routes(None, None, rest), ValueHasher::random()?);
            let packer = self.packer(None, Vec::new(), SegmentMeta::default(), &hasher)?;
            return self.run(&routes, packer, &hasher);
        };
        let compact = self.facts.compact.max(last.compact);
        let bounds = JoinBounds { older: last.revision, compact };
        let hasher = vec![(last.revision, last.state_at), (self.facts.last, self.facts.state_at)];
        let times = RevisionTimes { is_estimated: true, marks: hasher };
        let older = PreviousBase { parts: last.parts, revision: last.revision };
        let rewritten = crate::plan::reuse::select_rewrites(&older.parts);
        let routes = routes(Some(&older), compact, rest);
        let parts = older.parts.into_iter().zip(rewritten);
        let kept = parts.filter(|(_, rewritten)| !rewritten).map(|(part, _)| part).collect();
        let hasher = last.rows.table.hasher;
        let join = MergeJoin::new(last.rows, bounds)?;
        let meta = SegmentMeta { times, ..SegmentMeta::default() };
        let packer = self.packer(Some(join), kept, meta, &hasher)?;
        self.run(&routes, packer, &hasher)
    }

    fn packer(
        &self,
        join: Option<MergeJoin>,
        kept: Vec<Part>,
        meta: SegmentMeta,
        hasher: &ValueHasher,
    ) -> Result<Packer<'_>, Error> {
        let (archive, facts, now) = (self.request.archive, self.facts, self.request.now);
        let table = table_path(self.request).map(|path| TableWriter::create(&path, hasher));
        let table = table.transpose()?;
        Ok(Packer::new(PackContext { archive, facts, now, segment_meta: meta }, join, kept, table))
    }

    fn run(
        &self,
        routes: &[Route],
        packer: Packer<'_>,
        hasher: &ValueHasher,
    ) -> Result<WrittenRecords, Error> {
        // Set when the walk completes. An incomplete walk must not be compared as if it were the
        // whole snapshot.
        let whole = &AtomicBool::new(false);
        std::thread::scope(|threads| {
            let (to_work, filled) = sync_channel(QUEUE_CAPACITY);
            let (to_pack, worked) = sync_channel(QUEUE_CAPACITY);
            // Only the workers hold the receiver, so the walk cannot block after they exit.
            let filled = Arc::new(Mutex::new(filled));
            for _ in 0..WORKERS {
                let (filled, to_pack) = (Arc::clone(&filled), to_pack.clone());
                threads.spawn(move || pack::run_worker(&filled, hasher, &to_pack));
            }
            drop((filled, to_pack));
            let packer = threads.spawn(move || packer.run(&worked, whole));
            let mut walk = SnapshotWalker::new(&to_work, routes, &self.request.progress);
            let walked = walk.run(self.backend);
            let small = walk.totals;
            whole.store(walked.is_ok(), Ordering::Relaxed);
            drop(to_work);
            let packed = packer.join().unwrap_or(Err(Error::Panicked));
            // A failure of the packer also stops the walk, so the packer's error takes precedence.
            match (packed, walked) {
                (Err(Error::Interrupted), Err(error)) | (Err(error), _) => Err(error),
                (Ok((packed, _)), Err(error)) => {
                    pack::remove(self.request.archive, &packed.written);
                    Err(error)
                }
                (Ok((packed, table)), Ok(walked)) => {
                    Ok(WrittenRecords { packed, totals: small, walked, table })
                }
            }
        })
    }
}

impl WrittenRecords {
    fn prepare<'a, S: ReadAt>(
        self,
        request: BaseRequest<'a>,
        backend: &Backend<S>,
        mut facts: ObjectFacts,
        began: Moment,
        comparison: BaseComparison,
    ) -> Result<PreparedBase<'a>, Error> {
        let Self { packed, totals: small, walked: WalkResult { status, hash }, table } = self;
        let PackOutput { parts, written, records, new_bytes, .. } = packed;
        facts.first = parts.first().map_or(facts.last, |part| part.first.revision);
        facts.records = records;
        facts.keys = status.live_keys.unwrap_or_default();
        facts.logical_bytes = small.record_bytes;
        facts.new_bytes = new_bytes;
        let kubernetes = small.is_kubernetes;
        let base = Base { hash, is_kubernetes: kubernetes, erased: 0, parts, frame: Vec::new() };
        let (published, unreadable) = (false, Vec::new());
        let mut prepared = PreparedBase {
            request,
            started_at: began,
            facts,
            base,
            status,
            written,
            comparison,
            table,
            unreadable,
            is_unconfirmed: false,
            has_diverged: false,
            is_published: published,
        };
        if prepared.base.live_records() != Some(records) {
            return Err(Error::Panicked);
        }
        prepared.base.frame = small.frame.to_file(backend.db().page_size())?;
        Ok(prepared)
    }
}

impl PreparedBase<'_> {
    /// The errors of older base backups and log ranges that could not be read.
    pub fn unreadable(&self) -> &[Error] {
        &self.unreadable
    }

    /// The snapshot's status, including the result of its integrity check.
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Publishes the base backup.
    ///
    /// # Errors
    /// Any [`Error`]. The backup must then be treated as not written.
    pub fn publish(mut self, now: Moment) -> Result<PublishedBase, Error> {
        if now.0.saturating_sub(self.started_at.0) > TIME_LIMIT_MS {
            return Err(Error::TimeLimitExceeded);
        }
        self.facts.ended_at = now;
        let (archive, facts) = (self.request.archive, &self.facts);
        let name = names::base(facts.timeline, facts.last, facts.index, facts.id);
        let content = self.base.encode().map_err(|fault| Error::corrupt(&name, fault))?;
        let object = object::build(archive, facts, &[&content])?;
        archive.check_newest_keys()?;
        // Extend the locks first, so that an existing base backup is always locked together with
        // its dependencies.
        archive.lock_base(facts.timeline, &self.base.parts)?;
        archive.lock_new_segments(facts.timeline, &self.written)?;
        archive.copy_small_files(Some(facts.timeline));
        let created = archive.store().create(&name, object.bytes);
        // After an ambiguous failure the backup may exist anyway, so its packs must be kept.
        self.is_published = match &created {
            Ok(()) => true,
            Err(fault) => fault.may_have_succeeded(),
        };
        created?;
        // The path may now refer to another directory, for example after an unmount.
        archive.check_location()?;
        // A recipient who was removed in the meantime must not be able to read this backup.
        if let Err(error) = archive.check_newest_keys() {
            self.withdraw(&name)?;
            return Err(error);
        }
        self.withdraw_if_invalidated(&name)?;
        if let Some(table) = self.table.take() {
            // The backup is published. If its table cannot be saved, the next backup is compared
            // with the previous one.
            let _ = table.commit(&name, &object.body_digest, &self.base);
        }
        Ok(PublishedBase {
            name,
            facts: self.facts.clone(),
            objects: self.written.len(),
            comparison: self.comparison.clone(),
            is_unconfirmed: self.is_unconfirmed,
            has_diverged: self.has_diverged,
        })
    }

    fn withdraw(&self, name: &str) -> Result<(), Error> {
        self.request.archive.store().remove(name)?;
        pack::remove(self.request.archive, &self.written);
        Ok(())
    }

    /// Withdraws the backup if a concurrent prune or erasure, which did not know about it, has
    /// invalidated it. A prune may have deleted its objects. An erasure may have emptied a delete
    /// in the later log, which would revive a key that this backup still contains.
    fn withdraw_if_invalidated(&self, name: &str) -> Result<(), Error> {
        let (archive, parts, facts) = (self.request.archive, &self.base.parts, &self.facts);
        let timelines = parts.iter().map(|part| part.timeline).chain([facts.timeline]);
        let inventory = archive.inventory(timelines)?;
        let is_erased = |it: &&SegmentEntry| it.is_redacted() && it.last > facts.last;
        let erased: Vec<_> =
            inventory.log(facts.timeline).iter().filter(is_erased).cloned().collect();
        let came = |header: &Header| header.facts.ended_at.0 > self.started_at.0 - CLOCK_SKEW_MS;
        let mut headers = erased.iter().zip(log_tail::headers(archive, &erased));
        let erased = headers.find(|(_, header)| header.as_ref().is_ok_and(came));
        let gone = match erased {
            Some((segment, _)) => Some(segment.name.clone()),
            None => find_missing_in(archive, &inventory, parts)?,
        };
        let Some(object) = gone else { return Ok(()) };
        self.withdraw(name)?;
        Err(Error::Vanished { object })
    }
}

impl Drop for PreparedBase<'_> {
    fn drop(&mut self) {
        if !self.is_published {
            pack::remove(self.request.archive, &self.written);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Store, StoreErrorKind};
    use rekindle_bolt::{BulkWriter, Layout};
    use rekindle_etcd::{RecordKey, schema};

    /// A backend with a single record.
    fn sample_backend() -> Backend<Vec<u8>> {
        let layout = Layout::new(4096, 4096).unwrap();
        let mut bucket = BulkWriter::new(Vec::new(), layout).unwrap().bucket(schema::KEY).unwrap();
        let at = RecordKey::first_of(Revision::new(2).unwrap());
        let kv = rekindle_etcd::KeyValue { key: b"k", mod_revision: 2, ..Default::default() };
        bucket.put(&at.to_bytes(), &kv.to_bytes()).unwrap();
        let finished = bucket.finish().unwrap().finish().unwrap();
        let mut bytes = finished.out;
        bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
        Backend::open(bytes).unwrap()
    }

    /// The error tells the user that the packs were removed, so none may remain.
    #[test]
    fn failed_publish_removes_its_packs() {
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), Moment(0)).unwrap();
        let origin = SnapshotOrigin {
            cluster: ClusterId(1),
            member: MemberId(2),
            etcd_version: String::new(),
            state_at: Moment(0),
            is_linearizable: true,
        };
        let progress =
            WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
        let now = || Moment(1);
        let request = BaseRequest::new(&archive, &origin, &now, progress);
        let prepared = prepare_base(&request, &sample_backend()).unwrap();
        let facts = &prepared.facts;
        let [pack] = &prepared.written[..] else { panic!("{:?}", prepared.written) };
        let pack = pack.clone();
        let name = names::base(facts.timeline, facts.last, facts.index, facts.id);
        archive.store().create(&name, b"in the way".to_vec()).unwrap();
        archive.store().read(&pack, 1000).unwrap();
        let failed = prepared.publish(now()).unwrap_err();
        assert!(matches!(&failed, Error::Store(error) if error.kind == StoreErrorKind::Exists));
        let gone = archive.store().read(&pack, 1000).unwrap_err();
        assert_eq!(gone.kind, StoreErrorKind::NotFound);
    }
}
