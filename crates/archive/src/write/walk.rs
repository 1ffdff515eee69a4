//! Walks a snapshot. Records are grouped into blocks by destination, and the other buckets are
//! collected in the base backup's frame, a small bbolt file.

use super::pack::BlockJob;
use crate::error::Error;
use crate::format::block::{self, BlockSettings};
use crate::plan::reuse::{Route, RouteTarget};
use crate::read::frame::{self, Frame};
use crate::write::WriteProgress;
use rekindle_bolt::{Damage, Pair, Part, ReadAt, Visit};
use rekindle_etcd::{
    Backend, Ended, HashKvHasher, HashRequest, KeyCount, RecordDamage, RecordFault, RecordKey,
    Status, read_record, schema,
};
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;

/// The visitor that walks a snapshot.
pub(super) struct SnapshotWalker<'a> {
    jobs: &'a SyncSender<BlockJob>,
    progress: &'a WriteProgress<'a>,
    routes: &'a [Route],
    /// The index of the route (record range with one destination) of the block being filled.
    route: usize,
    block: block::Builder,
    blocks: u64,
    bucket: Vec<u8>,
    hasher: Option<HashKvHasher>,
    /// The snapshot's last record.
    last: Option<RecordKey>,
    pub(super) totals: WalkTotals,
}

/// The status and HashKV of a completely walked snapshot.
pub(super) struct WalkResult {
    pub status: Status,
    pub hash: u32,
}

/// The metadata buckets (frame) and the totals collected during the walk of a snapshot.
#[derive(Default)]
pub(super) struct WalkTotals {
    pub(super) frame: Frame,
    pub(super) is_kubernetes: bool,
    /// The uncompressed size of the record blocks in bytes.
    pub(super) record_bytes: u64,
}

impl<'a> SnapshotWalker<'a> {
    pub(super) fn new(
        to_work: &'a SyncSender<BlockJob>,
        routes: &'a [Route],
        progress: &'a WriteProgress<'a>,
    ) -> Self {
        Self {
            jobs: to_work,
            progress,
            routes,
            route: 0,
            block: block::Builder::default(),
            blocks: 0,
            bucket: Vec::new(),
            hasher: None,
            last: None,
            totals: WalkTotals::default(),
        }
    }

    /// Walks the whole snapshot, and computes its status and HashKV in the same pass.
    pub(super) fn run<S: ReadAt>(&mut self, backend: &Backend<S>) -> Result<WalkResult, Error> {
        let facts = backend.facts()?;
        self.hasher = Some(HashKvHasher::new(&HashRequest::default(), &facts)?);
        self.last = facts.last_record;
        // Estimating the key count keeps memory use constant.
        let status = backend.status_along(KeyCount::Computed, self);
        let status = status.map_err(|ended| match ended {
            Ended::Status(error) => Error::InvalidSnapshot(error),
            Ended::Along(error) => error,
        })?;
        self.submit_block()?;
        let hash = self.hasher.take().ok_or(Error::Panicked)?.finish().hash;
        Ok(WalkResult { status, hash })
    }

    fn add_record(&mut self, pair: Pair<'_>) -> Result<(), Error> {
        let (key, kv) =
            read_record(pair).map_err(|error| rekindle_etcd::Error::from(damage(pair, error)))?;
        self.totals.is_kubernetes |= schema::is_kubernetes_record(&kv);
        if let Some(hasher) = &mut self.hasher {
            // No record is later than the last revision, so the hasher accepts all of them.
            let _ = hasher.add(pair)?;
        }
        let bytes = (pair.key.len() + pair.value.len()) as u64;
        self.progress.bytes_done.fetch_add(bytes, Ordering::Relaxed);
        self.advance_route(key)?;
        if self.block.is_full_before(pair.value.len(), BlockSettings::FAST)
            && self.may_end_before(key)
        {
            self.submit_block()?;
        }
        let added = self.block.add(key, pair.value, kv.key);
        added.map_err(|error| Error::Record { record: key.to_string(), fault: error })?;
        if Some(key) == self.last {
            self.totals.frame.set_last_record(pair.key, pair.value);
        }
        Ok(())
    }

    /// Advances to the route (record range with one destination) that contains this record, and
    /// sends off the block of the previous route.
    fn advance_route(&mut self, key: RecordKey) -> Result<(), Error> {
        let is_after = |route: &Route| route.last.is_some_and(|last| last < key);
        if self.routes.get(self.route).is_some_and(is_after) {
            self.submit_block()?;
            let rest = self.routes.get(self.route..).unwrap_or_default();
            self.route += rest.iter().take_while(|route| is_after(route)).count();
        }
        Ok(())
    }

    fn target(&self) -> RouteTarget {
        self.routes.get(self.route).map_or(RouteTarget::Pack, |route| route.target)
    }

    /// Whether a block may end before this record. Blocks of a segment never split a revision.
    fn may_end_before(&self, key: RecordKey) -> bool {
        self.target() != RouteTarget::Log
            || self.block.last().is_none_or(|last| last.revision < key.revision)
    }

    fn submit_block(&mut self) -> Result<(), Error> {
        if self.progress.stop.load(Ordering::Relaxed) {
            return Err(Error::Interrupted);
        }
        let Some(block) = self.block.take() else { return Ok(()) };
        self.totals.record_bytes += block.bytes();
        let work =
            BlockJob { number: self.blocks, route: self.route, target: self.target(), block };
        self.blocks += 1;
        // The receiver exits only on failure, and its error is collected when its thread is joined.
        self.jobs.send(work).map_err(|_| Error::Interrupted)
    }
}

fn damage(pair: Pair<'_>, error: RecordFault) -> RecordDamage {
    RecordDamage { key: pair.key.to_vec(), fault: error }
}

impl Visit for SnapshotWalker<'_> {
    type Stop = Error;

    fn bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.bucket = name.to_vec();
        self.totals.frame.ensure_bucket(name);
        Ok(())
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), Error> {
        if pair.is_bucket {
            return Err(rekindle_etcd::Error::from(damage(pair, RecordFault::Bucket)).into());
        }
        if self.bucket == schema::KEY {
            return self.add_record(pair);
        }
        self.totals.frame.add(&self.bucket, pair)
    }

    fn damage(&mut self, part: Part, damage: &Damage) -> Result<(), Error> {
        frame::reject_corruption(part, damage)
    }
}
