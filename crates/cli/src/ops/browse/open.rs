//! A common interface for reading the records of any source in revision order.

use super::live::LiveCluster;
use crate::args::keys::ReadKeyArgs;
use crate::args::{ConnectArgs, SpoolArgs, StoreArgs};
use crate::ops::access::archive::parse_source;
use crate::ops::error::Failure;
use crate::ops::snapshots::is_encrypted;
use crate::ops::source::{ArchivePoint, AuthPolicy, Source, SourceKind, SourceOptions};
use crate::output::Halt;
use clap::Args as ClapArgs;
use rekindle_archive::FoundRecord;
use rekindle_browse::KeyFilter;
use rekindle_etcd::{Error, KeyValue, RecordKey, RecordsError, Revision, read_record};
use std::path::Path;

/// Source name for the running cluster that the connection flags select.
pub(crate) const LIVE_SOURCE: &str = "live";

/// Flags for opening a source: the spool, private keys and the cluster connection.
#[derive(Debug, ClapArgs)]
pub(crate) struct SourceArgs {
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// Callback for each record. It can stop the iteration by returning an error.
pub(crate) type RecordVisitor<'a> = dyn FnMut(RecordKey, &KeyValue<'_>) -> Result<(), Halt> + 'a;

/// An opened source.
pub(crate) enum BrowseSource {
    Stored(Box<Source>),
    Live(Box<LiveCluster>),
}

impl SourceArgs {
    pub(crate) fn open(&self, source: &Path, store: &StoreArgs) -> Result<BrowseSource, Failure> {
        self.open_with(&self.keys, source, store)
    }

    /// Opens one of two sources. The private keys may be meant for the other source, so they are
    /// applied only to an archive or an encrypted snapshot.
    pub(crate) fn open_one_of_two(
        &self,
        source: &Path,
        store: &StoreArgs,
    ) -> Result<BrowseSource, Failure> {
        let is_archive = match source.to_str() {
            Some(text) if source != Path::new(LIVE_SOURCE) => parse_source(text, store)?.is_some(),
            _ => false,
        };
        match is_archive {
            true => self.open(source, store),
            false if !self.keys.identities.is_empty() && is_encrypted(source, store) => self
                .open_with(&ReadKeyArgs { fingerprint: None, ..self.keys.clone() }, source, store),
            false => self.open_with(&ReadKeyArgs::default(), source, store),
        }
    }

    fn open_with(
        &self,
        keys: &ReadKeyArgs,
        source: &Path,
        store: &StoreArgs,
    ) -> Result<BrowseSource, Failure> {
        if source == Path::new(LIVE_SOURCE) {
            return Ok(BrowseSource::Live(Box::new(LiveCluster::connect(&self.connect)?)));
        }
        let access = SourceOptions {
            store,
            spool: self.spool.directory(),
            keys,
            point: None,
            auth_policy: AuthPolicy::Unchecked,
        };
        Ok(BrowseSource::Stored(Box::new(
            Source::open_any(source, None, &access)?.with_read_ahead(),
        )))
    }

    /// Rejects connection flags if no source is `live`. `sources` is empty for a command that
    /// cannot read a running cluster.
    pub(crate) fn check_connect_flags(&self, sources: &[&Path]) -> Result<(), Failure> {
        let named = self.connect.endpoints.is_some() || self.connect.from_manifest.is_some();
        if named && !sources.contains(&Path::new(LIVE_SOURCE)) {
            let message = "connection flags for a cluster were given, but this command is not reading \
                        from a running cluster";
            let remedy = match sources.is_empty() {
                true => "remove --endpoints and --from-manifest",
                false => {
                    "remove --endpoints and --from-manifest to read the backup, or give `live` \
                     as the source to read the running cluster"
                }
            };
            return Err(Failure::usage(message).remedy(remedy));
        }
        Ok(())
    }
}

impl BrowseSource {
    /// Returns the revision of the source.
    pub(crate) fn revision(&self) -> Result<Revision, Failure> {
        match self {
            Self::Live(live) => Ok(live.revision()),
            Self::Stored(source) => match &source.kind {
                SourceKind::Base(base) => Ok(base.revision()),
                _ => Ok(source.backend()?.facts()?.revision()),
            },
        }
    }

    /// Returns the restore point, if the source is an archive.
    pub(crate) fn archived(&self) -> Option<&ArchivePoint> {
        match self {
            Self::Stored(source) => match &source.kind {
                SourceKind::Base(base) => Some(base),
                _ => None,
            },
            Self::Live(_) => None,
        }
    }

    /// Whether the source is a running cluster, which provides only the newest version of each key.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self, Self::Live(_))
    }

    /// Calls `hear` for the records of the wanted keys, and possibly others, in revision order. A
    /// running cluster, or an archive queried for exact keys, yields only the newest version of
    /// each key, in key order.
    pub(crate) fn for_each(
        &self,
        key_filter: &KeyFilter,
        visit: &mut RecordVisitor<'_>,
    ) -> Result<(), Halt> {
        let source = match self {
            Self::Live(live) => return live.for_each(key_filter, visit),
            Self::Stored(source) => source,
        };
        if let (SourceKind::Base(base), KeyFilter::Keys(keys)) = (&source.kind, key_filter) {
            let ArchivePoint { archive, entry, base, tail, .. } = &**base;
            let found = archive.find_keys(entry, base, tail.as_ref(), keys);
            for FoundRecord { key, value } in
                found.map_err(|error| source.suggest_intact_point(error.into()))?
            {
                // The record was already parsed during the search.
                let kv = KeyValue::parse(&value).unwrap_or_default();
                visit(key, &kv)?;
            }
            return Ok(());
        }
        self.for_each_version(visit)
    }

    /// Calls `hear` for every record in revision order. Yields nothing for a running cluster.
    pub(crate) fn for_each_version(&self, visit: &mut RecordVisitor<'_>) -> Result<(), Halt> {
        let Self::Stored(source) = self else { return Ok(()) };
        let Some(mut records) = source.records()? else {
            return source.backend()?.for_each_record(&[], |key, kv| visit(key, &kv));
        };
        loop {
            use rekindle_etcd::Records;
            let next = records.next_record().map_err(RecordsError::Records);
            let next = next.map_err(|error| source.suggest_intact_point(error.into()))?;
            let Some(pair) = next else { return Ok(()) };
            let (key, kv) = read_record(pair).map_err(|fault| {
                Error::from(rekindle_etcd::RecordDamage { key: pair.key.to_vec(), fault })
            })?;
            visit(key, &kv)?;
        }
    }
}
