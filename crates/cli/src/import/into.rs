//! Writes another tool's backup into an archive as a base backup and a change log.

use super::objects::{changes, fetch_full};
use crate::archive::now;
use crate::failure::{Code, Failure};
use crate::output::grouped;
use crate::source::Source;
use crate::spool::Spool;
use rekindle_archive::format::ObjectId;
use rekindle_archive::format::header::{Facts, Moment};
use rekindle_archive::format::segment::LeaseGrant;
use rekindle_archive::{
    Archive, BaseRequest, Change as Told, Cutter, LogWriter, Origin, Progress, Store, Witness,
    prepare_base,
};
use rekindle_etcd::restore::UNKNOWN_LEASE_S;
use rekindle_etcd::{ClusterId, MemberId, Revision};
use rekindle_import::{Change, Set, SetName};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Approximate size of a change log segment, in bytes.
const SEGMENT_BYTES: usize = 4 << 20;

/// The destination and options of an import.
#[derive(Clone, Copy)]
pub(crate) struct Into<'a> {
    pub archive: &'a Archive,
    pub spool: &'a Spool,
    /// Overrides the cluster ID, which is otherwise computed from the snapshot's members.
    pub cluster: Option<ClusterId>,
    /// Whether a snapshot without a SHA-256 is accepted.
    pub skip_hash_check: bool,
    /// Progress counter: bytes of key versions processed so far.
    pub done: &'a AtomicU64,
    pub stop: &'a AtomicBool,
}

/// The result of importing one full snapshot and its delta snapshots.
#[derive(Clone, Debug)]
pub(crate) struct Imported {
    /// Metadata of the base backup.
    pub base: Facts,
    /// The last revision in the change log after the base backup.
    pub last: Revision,
    /// Time of revision `last`, or of the base backup if no changes were imported.
    pub at: Moment,
    /// Number of imported leases whose TTL is unknown.
    pub leases: usize,
    /// Whether the import added anything to the archive.
    pub is_new: bool,
    /// Whether the full snapshot has no SHA-256.
    pub lacks_hash: bool,
}

impl Into<'_> {
    /// Imports a full snapshot and its delta snapshots. Resumes after whatever an earlier run
    /// imported.
    pub(crate) fn add(&self, store: &Store, set: &Set) -> Result<Imported, Failure> {
        let name = store.full_name(&set.full.name);
        let source = Source::of_file(Path::new(&name), fetch_full(store, &set.full, self.spool)?)?;
        let (base, is_new) = self.base_of(&source, Moment(set.full.made.saturating_mul(1000)))?;
        let lacks_hash = source.require_hash().is_err();
        let end = self.archive.timeline_end(&self.archive.list()?, base.timeline)?;
        let (last, at) = (end.map_or(base.last, |end| end.last), base.state);
        let imported = Imported { last, at, leases: 0, is_new, lacks_hash, base };
        let deltas: Vec<_> = set.deltas.iter().filter(|it| it.last > last).cloned().collect();
        match deltas.is_empty() {
            true => Ok(imported),
            false => self.log(store, &deltas, Imported { is_new: true, ..imported }),
        }
    }

    /// Imports a snapshot taken at time `state` as a base backup, unless the archive already has
    /// it. Returns the base backup's metadata and whether it was created.
    pub(crate) fn base_of(&self, source: &Source, state: Moment) -> Result<(Facts, bool), Failure> {
        match source.require_hash() {
            Ok(()) => {}
            Err(failure) if self.skip_hash_check => eprintln!("warning: {}", failure.what),
            Err(failure) => return Err(failure),
        }
        if let crate::source::Kind::Snapshot(_) = source.kind {
            source.verify_digest(self.stop)?;
        }
        let backend = source.backend()?;
        let own = backend.facts()?;
        let of_members = || ClusterId::of_members(own.members.iter().map(|it| it.id));
        let cluster = self.cluster.unwrap_or_else(of_members);
        let is_it =
            |it: &&Facts| it.cluster == cluster && it.last == own.revision() && it.state == state;
        let listing = self.archive.list()?;
        if let Some(known) = listing.bases.iter().map(|it| &it.header.facts).find(is_it) {
            return Ok((known.clone(), false));
        }
        if let Some(end) = self.archive.log_end(cluster)?.filter(|end| end.last > own.revision()) {
            let what = format!(
                "cannot import an older backup: archive {} already contains cluster {cluster} up \
                 to revision {}",
                self.archive.store().place(),
                end.last
            );
            return Err(Failure::refused(what).remedy(
                "create a separate archive with rekindle archive init, and import into that \
                 archive",
            ));
        }
        let (member, etcd) = (MemberId(0), String::new());
        let origin = Origin { cluster, member, etcd, state, current: true };
        let progress = Progress { walked: self.done, stop: self.stop };
        let plain = BaseRequest::new(self.archive, &origin, &now, progress);
        let request = BaseRequest { tables: Some(self.spool.directory()), ..plain };
        let prepared = prepare_base(&request, &backend)?;
        if !prepared.status().is_sound() {
            let what = format!("snapshot {} is corrupt", source.path.display());
            return Err(Failure::new(Code::BadData, what)
                .remedy("use an older backup; run rekindle status on this snapshot for details"));
        }
        Ok((prepared.publish(now())?.facts, true))
    }

    fn log(
        &self,
        store: &Store,
        deltas: &[SetName],
        mut imported: Imported,
    ) -> Result<Imported, Failure> {
        let Facts { timeline, cluster, member, term, .. } = imported.base;
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| {
            Failure::new(
                Code::Failed,
                format!("cannot get random numbers from the operating system: {error}"),
            )
        })?;
        let writer = self.archive.claim(timeline, ObjectId(id), "import", now())?;
        let next = imported.last.later(1).unwrap_or(imported.last);
        let mut log = Log {
            cutter: Cutter::new(next),
            writer,
            witness: Witness { cluster, member, term },
            revision: Vec::new(),
            at: imported.at,
            leases: BTreeSet::new(),
        };
        for batch in changes(store, deltas) {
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
                self.done
                    .fetch_add((change.key.len() + change.value.len()) as u64, Ordering::Relaxed);
                log.take(change)?;
            }
        }
        log.end_revision()?;
        log.cut()?;
        imported.last = Revision::new(log.cutter.next().get() - 1).unwrap_or_default();
        (imported.at, imported.leases) = (log.at, log.leases.len());
        Ok(imported)
    }
}

/// Writes imported changes as change log segments.
struct Log {
    cutter: Cutter,
    writer: LogWriter,
    witness: Witness,
    /// The changes read so far for the current revision.
    revision: Vec<Change>,
    at: Moment,
    /// IDs of the leases that imported keys are attached to.
    leases: BTreeSet<i64>,
}

impl Log {
    fn take(&mut self, change: Change) -> Result<(), Failure> {
        // Skip repeated revisions: a snapshot can be newer than its name says, and delta snapshots
        // overlap.
        if change.revision < self.cutter.next().get() {
            return Ok(());
        }
        if self.revision.first().is_some_and(|first| first.revision != change.revision) {
            self.end_revision()?;
        }
        if change.revision != self.cutter.next().get() {
            let what = format!(
                "revisions {} to {} are missing from the delta snapshots",
                grouped(self.cutter.next().get()),
                grouped(change.revision - 1)
            );
            return Err(Failure::new(Code::BadData, what)
                .remedy("set --to-revision to a revision before the gap"));
        }
        self.revision.push(change);
        Ok(())
    }

    fn end_revision(&mut self) -> Result<(), Failure> {
        let Some(last) = self.revision.last() else { return Ok(()) };
        self.at = self.at.max(Moment(last.at));
        let told = |change| Told { kv: Change::kv(change), is_delete: change.is_delete };
        self.cutter.add(&self.revision.iter().map(told).collect::<Vec<_>>(), self.at)?;
        for change in self.revision.drain(..).filter(|change| change.lease != 0) {
            if self.leases.insert(change.lease) {
                self.cutter
                    .add_lease(LeaseGrant { id: change.lease, ttl_s: UNKNOWN_LEASE_S.into() });
            }
        }
        match self.cutter.bytes() >= SEGMENT_BYTES {
            true => self.cut(),
            false => Ok(()),
        }
    }

    fn cut(&mut self) -> Result<(), Failure> {
        if !self.cutter.is_empty() {
            let cut = self.cutter.cut(self.witness, self.at)?;
            self.writer.append(&cut, now())?;
        }
        Ok(())
    }
}
