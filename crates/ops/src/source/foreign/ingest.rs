//! Writes another tool's backup into an archive as a base backup and a change log.

use super::objects::{fetch_full_snapshot, stream_changes};
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::text::revision_range;
use crate::runtime::time::now;
use crate::source::{Source, SourceKind};
use rekindle_archive::format::ObjectId;
use rekindle_archive::format::header::{Moment, ObjectFacts};
use rekindle_archive::format::segment::LeaseGrant;
use rekindle_archive::{
    Archive, BaseRequest, Change, HistoryRecord, LogWriter, SegmentBuilder, SnapshotOrigin,
    SourceMember, Store, WriteProgress, prepare_base,
};
use rekindle_etcd::restore::UNKNOWN_LEASE_S;
use rekindle_etcd::{ClusterId, MemberId, Revision};
use rekindle_import::{DeltaChange, SnapshotChain, SnapshotName};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Approximate size of a change log segment, in bytes.
const SEGMENT_BYTES: usize = 4 << 20;

/// The destination and options of an import.
#[derive(Clone, Copy)]
pub(crate) struct Importer<'a> {
    /// Receives the warnings.
    pub context: &'a Context,
    /// The archive to import into.
    pub archive: &'a Archive,
    /// The staging file for full snapshots.
    pub spool: &'a Spool,
    /// Overrides the cluster ID, which is otherwise computed from the snapshot's members.
    pub cluster: Option<ClusterId>,
    /// Whether a snapshot without a SHA-256 is accepted.
    pub skip_hash_check: bool,
    /// Progress counter: bytes of key versions processed so far.
    pub progress_bytes: &'a AtomicU64,
    /// Interrupts the import when it is set.
    pub stop: &'a AtomicBool,
}

/// The result of importing one full snapshot and its delta snapshots.
#[derive(Clone, Debug)]
pub(crate) struct ImportedSet {
    /// Metadata of the base backup.
    pub base: ObjectFacts,
    /// The last revision in the change log after the base backup.
    pub last_revision: Revision,
    /// Time of `last_revision`, or of the base backup if no changes were imported.
    pub at: Moment,
    /// Number of imported leases whose TTL is unknown.
    pub unknown_leases: usize,
    /// Whether the import added anything to the archive.
    pub is_new: bool,
    /// Whether the full snapshot has no SHA-256.
    pub lacks_hash: bool,
}

impl Importer<'_> {
    /// Imports a full snapshot and its delta snapshots. Resumes after whatever an earlier run
    /// imported.
    pub(crate) fn import_set(
        &self,
        store: &Store,
        set: &SnapshotChain,
    ) -> Result<ImportedSet, Failure> {
        let name = store.full_name(&set.full.name);
        let source = Source::from_file(
            Path::new(&name),
            fetch_full_snapshot(store, &set.full, self.spool)?,
        )?;
        let (base, is_new) =
            self.import_base(&source, Moment(set.full.created_secs.saturating_mul(1000)))?;
        let lacks_hash = source.require_hash().is_err();
        let end = self.archive.timeline_end(&self.archive.list()?, base.timeline)?;
        let (last, at) = (end.map_or(base.last, |end| end.last), base.state_at);
        let imported =
            ImportedSet { last_revision: last, at, unknown_leases: 0, is_new, lacks_hash, base };
        let deltas: Vec<_> = set.deltas.iter().filter(|it| it.last > last).cloned().collect();
        match deltas.is_empty() {
            true => Ok(imported),
            false => self.import_deltas(store, &deltas, ImportedSet { is_new: true, ..imported }),
        }
    }

    /// Imports a snapshot taken at time `state` as a base backup, unless the archive already has
    /// it. Returns the base backup's metadata and whether it was created.
    pub(crate) fn import_base(
        &self,
        source: &Source,
        state: Moment,
    ) -> Result<(ObjectFacts, bool), Failure> {
        match source.require_hash() {
            Ok(()) => {}
            Err(failure) if self.skip_hash_check => self.context.warn(failure.message),
            Err(failure) => return Err(failure),
        }
        if let SourceKind::Snapshot(_) = source.kind {
            source.verify_digest(self.stop)?;
        }
        let backend = source.backend()?;
        let own = backend.facts()?;
        let of_members = || ClusterId::of_members(own.members.iter().map(|it| it.id));
        let cluster = self.cluster.unwrap_or_else(of_members);
        let is_same = |it: &&ObjectFacts| {
            it.cluster == cluster && it.last == own.revision() && it.state_at == state
        };
        let listing = self.archive.list()?;
        if let Some(known) = listing.bases.iter().map(|it| &it.header.facts).find(is_same) {
            return Ok((known.clone(), false));
        }
        // A restore can keep the member IDs, from which that cluster ID was computed.
        let has_replaced = |record: &HistoryRecord| {
            record.time <= state
                && record.cluster != cluster
                && record.given_up.iter().any(|it| it.cluster == cluster)
        };
        if self.cluster.is_none() && self.archive.history_records()?.valid.iter().any(has_replaced)
        {
            return Err(Failure::refused(format!(
                "cannot tell which cluster {} is from. A restore before this snapshot may have \
                 changed the cluster ID, which was {cluster}",
                source.path.display()
            ))
            .remedy(
                "find the restored cluster's ID with `rekindle archive list`, and import again \
                 with --cluster-id",
            ));
        }
        if let Some(end) = self.archive.log_end(cluster)?.filter(|end| end.last > own.revision()) {
            let message = format!(
                "cannot import an older backup: archive {} already contains cluster {cluster} up \
                 to revision {}",
                self.archive.store().location(),
                end.last
            );
            return Err(Failure::refused(message).remedy(advice!(
                "create a separate archive with ",
                suggest::create_archive(),
                ", and import into that archive"
            )));
        }
        let (member, etcd) = (MemberId(0), String::new());
        let origin = SnapshotOrigin {
            cluster,
            member,
            etcd_version: etcd,
            state_at: state,
            is_linearizable: true,
        };
        let progress = WriteProgress { bytes_done: self.progress_bytes, stop: self.stop };
        let plain = BaseRequest::new(self.archive, &origin, &now, progress);
        let request = BaseRequest { table_dir: Some(self.spool.directory()), ..plain };
        let prepared = prepare_base(&request, &backend)?;
        if !prepared.status().is_sound() {
            let message = format!("snapshot {} is corrupt", source.path.display());
            return Err(Failure::new(Code::BadData, message).remedy(advice!(
                "use an older backup; run ",
                advice::mention("status"),
                " on this snapshot for details"
            )));
        }
        Ok((prepared.publish(now())?.facts, true))
    }

    fn import_deltas(
        &self,
        store: &Store,
        deltas: &[SnapshotName],
        mut imported: ImportedSet,
    ) -> Result<ImportedSet, Failure> {
        let ObjectFacts { timeline, cluster, member, term, .. } = imported.base;
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| {
            Failure::new(
                Code::Failed,
                format!("cannot get random numbers from the operating system: {error}"),
            )
        })?;
        let writer = self.archive.claim(timeline, ObjectId(id), "import", now())?;
        let next = imported.last_revision.later(1).unwrap_or(imported.last_revision);
        let mut log = LogImporter {
            builder: SegmentBuilder::new(next),
            writer,
            witness: SourceMember { cluster, member, term },
            pending_changes: Vec::new(),
            at: imported.at,
            leases: BTreeSet::new(),
        };
        for batch in stream_changes(store, deltas) {
            if self.stop.load(Ordering::Relaxed) {
                return Err(Failure::new(
                    Code::Interrupted,
                    "import interrupted; run the command again to resume",
                ));
            }
            let batch = batch?;
            // An empty batch ends a delta snapshot, and so a revision. The next one may repeat that
            // revision.
            if batch.is_empty() {
                log.end_revision()?;
            }
            for change in batch {
                self.progress_bytes
                    .fetch_add((change.key.len() + change.value.len()) as u64, Ordering::Relaxed);
                log.push(change)?;
            }
        }
        log.end_revision()?;
        log.flush_segment()?;
        imported.last_revision = Revision::new(log.builder.next().get() - 1).unwrap_or_default();
        (imported.at, imported.unknown_leases) = (log.at, log.leases.len());
        Ok(imported)
    }
}

/// Writes imported changes as change log segments.
struct LogImporter {
    builder: SegmentBuilder,
    writer: LogWriter,
    witness: SourceMember,
    /// The changes read so far for the current revision.
    pending_changes: Vec<DeltaChange>,
    at: Moment,
    /// IDs of the leases that imported keys are attached to.
    leases: BTreeSet<i64>,
}

impl LogImporter {
    fn push(&mut self, change: DeltaChange) -> Result<(), Failure> {
        // Skip repeated revisions: a snapshot can be newer than its name says, and delta snapshots
        // overlap.
        if change.revision < self.builder.next().get() {
            return Ok(());
        }
        if self.pending_changes.first().is_some_and(|first| first.revision != change.revision) {
            self.end_revision()?;
        }
        if change.revision != self.builder.next().get() {
            let message = format!(
                "the delta snapshots lack {}",
                revision_range(self.builder.next(), change.revision - 1)
            );
            return Err(Failure::new(Code::BadData, message)
                .remedy("set --to-revision to a revision before the gap"));
        }
        self.pending_changes.push(change);
        Ok(())
    }

    fn end_revision(&mut self) -> Result<(), Failure> {
        let Some(last) = self.pending_changes.last() else { return Ok(()) };
        self.at = self.at.max(Moment(last.received_ms));
        let to_event = |change| Change { kv: DeltaChange::kv(change), is_delete: change.is_delete };
        self.builder
            .add(&self.pending_changes.iter().map(to_event).collect::<Vec<_>>(), self.at)?;
        for change in self.pending_changes.drain(..).filter(|change| change.lease != 0) {
            if self.leases.insert(change.lease) {
                self.builder
                    .add_lease(LeaseGrant { id: change.lease, ttl_s: UNKNOWN_LEASE_S.into() });
            }
        }
        match self.builder.bytes() >= SEGMENT_BYTES {
            true => self.flush_segment(),
            false => Ok(()),
        }
    }

    fn flush_segment(&mut self) -> Result<(), Failure> {
        if !self.builder.is_empty() {
            let segment = self.builder.take_segment(self.witness, self.at)?;
            self.writer.append(&segment, now())?;
        }
        Ok(())
    }
}
