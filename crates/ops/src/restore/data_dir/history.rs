//! How much history a restored database or an exported snapshot keeps.

use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::source::{Source, SourceKind, for_each_record};
use rekindle_archive::BaseRecords;
use rekindle_bolt::Pair;
use rekindle_etcd::restore::{Compactor, Records, Source as Content, Survivors};
use rekindle_etcd::{
    Backend, Facts, HashKv, HashKvHasher, HashRequest, RecordKey, Revision, TombstonesAtCompaction,
    Version,
};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum bytes of an archive's records that are kept in memory after the compaction pass, which
/// saves a second download.
const CACHE_BYTES: u64 = 48 << 20;

/// The amount of history that the user requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeepHistory {
    /// The history that the cluster had at the restore point.
    #[default]
    AsInCluster,
    /// Only the newest version of each live key.
    LiveOnly,
    /// The history from this revision on. If the source's history starts later, all of it.
    From(Revision),
}

impl KeepHistory {
    /// The history that the options select.
    pub fn from_flags(compact: bool, compact_revision: Option<i64>) -> Self {
        match (compact, compact_revision.and_then(Revision::new)) {
            (true, _) => Self::LiveOnly,
            (false, Some(revision)) => Self::From(revision),
            (false, None) => Self::AsInCluster,
        }
    }

    /// The revision at which the source must be compacted; `None` if it is written as it is.
    pub fn compact_revision(
        self,
        source: &Source,
        facts: &Facts,
    ) -> Result<Option<Revision>, Failure> {
        let revision = match (self, &source.kind) {
            (Self::From(revision), _) if revision < facts.revision() => Some(revision),
            // Also at the source's own compact revision: etcd may not have finished that compaction.
            (Self::LiveOnly | Self::From(_), _) => return Ok(Some(facts.revision())),
            (Self::AsInCluster, SourceKind::Base(base)) if !base.is_exactly_base() => {
                let timeline = base.entry.header.facts.timeline;
                base.archive.compact_revision_at(timeline, base.revision())?
            }
            (Self::AsInCluster, _) => None,
        };
        let own = facts.compaction.revision().unwrap_or_default();
        Ok(revision.filter(|revision| *revision > own))
    }
}

/// A source together with the compaction that selects which of its records are written.
pub(crate) struct CompactedSource<'a> {
    context: Context,
    /// The source of the records.
    pub source: &'a Source,
    /// The revision at which records are compacted while they are copied; `None` keeps all records.
    pub compact_revision: Option<Revision>,
    /// The result of the pass that selects the records to keep, which runs at most once.
    survivors: OnceLock<Survivors>,
}

impl<'a> CompactedSource<'a> {
    /// Selects the records of `source` that survive a compaction at `compact_revision`.
    pub fn new(context: &Context, source: &'a Source, compact_revision: Option<Revision>) -> Self {
        Self { context: context.clone(), source, compact_revision, survivors: OnceLock::new() }
    }

    /// Whether only the current version of each key is written.
    pub(crate) fn is_live_only(&self) -> bool {
        let facts = self.source.backend().ok().and_then(|backend| backend.facts().ok());
        facts.is_some_and(|facts| {
            self.compact_revision.max(facts.compaction.finished) >= Some(facts.revision())
        })
    }

    /// A lower bound of the new database's size. Reads all records.
    pub(crate) fn leaf_bytes(&self) -> Result<u64, Failure> {
        let read = || self.survivors(&AtomicBool::new(false));
        let survivors = match self.source.path.to_string_lossy().contains("://") {
            true => self.context.with_traffic("measuring the database", read),
            false => read(),
        };
        survivors.map(Survivors::leaf_bytes).map_err(|failure| match self.source.kind {
            SourceKind::Base(_) => failure,
            _ => failure.with_path(&self.source.path),
        })
    }

    /// Reads all records once and selects those that are written.
    fn survivors(&self, stop: &AtomicBool) -> Result<&Survivors, Failure> {
        if let Some(survivors) = self.survivors.get() {
            return Ok(survivors);
        }
        // A file is cheap to read twice.
        let cache = if matches!(self.source.kind, SourceKind::Base(_)) { CACHE_BYTES } else { 0 };
        let revision = self.compact_revision.unwrap_or_default();
        let mut compactor = Compactor::new(revision, self.tombstone_rule(), cache);
        for_each_record(self.source, |pair| match stop.load(Ordering::Relaxed) {
            true => Err(rekindle_datadir::Error::Interrupted.into()),
            false => Ok(compactor.add(pair)?),
        })?;
        Ok(self.survivors.get_or_init(|| compactor.finish()))
    }

    /// Calls `write` with the content of the new database.
    pub fn write<T>(
        &self,
        backend: &Backend<&Source>,
        stop: &AtomicBool,
        write: impl FnOnce(Content<'_, &Source>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let survivors = self.compact_revision.map(|_| self.survivors(stop)).transpose()?;
        let mut records: Option<BaseRecords> = match survivors.and_then(Survivors::cached) {
            Some(_) => None,
            None => self.source.records()?,
        };
        let records = records.as_mut().map(|records| records as &mut dyn Records);
        let leased_from = self.source.unknown_leases_from();
        let known_leases = self.source.later_leases();
        write(Content { db: backend.db(), records, leased_from, known_leases, survivors })
    }

    /// The HashKV that the new database must have. It is computed directly from the source,
    /// independently of [`Self::survivors`].
    pub(crate) fn expected_hash(&self) -> Result<HashKv, Failure> {
        let mut facts = self.source.backend()?.facts()?;
        let Some(bumped) = self.compact_revision.filter(|to| *to > facts.revision()) else {
            return self.source.hash_kv(&self.hash_request());
        };
        // A bump adds one empty record at the new revision.
        let key = RecordKey::first_of(bumped);
        facts.last_record = Some(key);
        let mut hasher = HashKvHasher::new(&self.hash_request(), &facts)?;
        let mut add = |pair: Pair<'_>| -> Result<(), Failure> { Ok(hasher.add(pair).map(drop)?) };
        for_each_record(self.source, &mut add)?;
        add(Pair { key: &key.to_bytes(), value: &[], is_bucket: false })?;
        Ok(hasher.finish())
    }

    /// The request whose result is comparable with [`Self::expected_hash`].
    pub(crate) fn hash_request(&self) -> HashRequest {
        match self.compact_revision {
            None => HashRequest::default(),
            compact_revision => {
                HashRequest { revision: None, compact_revision, tombstones: self.tombstone_rule() }
            }
        }
    }

    /// The compaction rule of the etcd release that wrote the source. Only an archive records that
    /// release.
    fn tombstone_rule(&self) -> TombstonesAtCompaction {
        let SourceKind::Base(base) = &self.source.kind else {
            return TombstonesAtCompaction::default();
        };
        let version = Version::parse(&base.entry.header.facts.etcd_version);
        version.map(TombstonesAtCompaction::of).unwrap_or_default()
    }
}
