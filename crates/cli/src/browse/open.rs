//! A common interface for reading the records of any source in revision order.

use super::live::Live;
use crate::archive::{ReadKeys, parse_source};
use crate::args::{ConnectArgs, SpoolArgs, StoreArgs};
use crate::failure::Failure;
use crate::output::Halt;
use crate::snapshots::is_encrypted;
use crate::source::{Access, ArchivedBase, Kind, Source, Users};
use clap::Args as ClapArgs;
use rekindle_archive::FoundRecord;
use rekindle_browse::Wanted;
use rekindle_etcd::{Error, KeyValue, RecordKey, RecordsError, Revision, read_record};
use std::path::Path;

/// Source name for the running cluster that the connection flags select.
pub(crate) const LIVE: &str = "live";

/// Flags for opening a source: the spool, private keys and the cluster connection.
#[derive(Debug, ClapArgs)]
pub(crate) struct Reach {
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub keys: ReadKeys,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// Callback for each record. It can stop the iteration by returning an error.
pub(crate) type Hear<'a> = dyn FnMut(RecordKey, &KeyValue<'_>) -> Result<(), Halt> + 'a;

/// An opened source.
pub(crate) enum Opened {
    At(Box<Source>),
    Live(Box<Live>),
}

impl Reach {
    pub(crate) fn open(&self, source: &Path, store: &StoreArgs) -> Result<Opened, Failure> {
        self.open_with(&self.keys, source, store)
    }

    /// Opens one of two sources. The private keys may be meant for the other source, so they are
    /// applied only to an archive or an encrypted snapshot.
    pub(crate) fn open_beside(&self, source: &Path, store: &StoreArgs) -> Result<Opened, Failure> {
        let is_archive = match source.to_str() {
            Some(text) if source != Path::new(LIVE) => parse_source(text, store)?.is_some(),
            _ => false,
        };
        match is_archive {
            true => self.open(source, store),
            false if !self.keys.identities.is_empty() && is_encrypted(source, store) => {
                self.open_with(&ReadKeys { fingerprint: None, ..self.keys.clone() }, source, store)
            }
            false => self.open_with(&ReadKeys::default(), source, store),
        }
    }

    fn open_with(
        &self,
        keys: &ReadKeys,
        source: &Path,
        store: &StoreArgs,
    ) -> Result<Opened, Failure> {
        if source == Path::new(LIVE) {
            return Ok(Opened::Live(Box::new(Live::connect(&self.connect)?)));
        }
        let access = Access {
            store,
            spool: self.spool.directory(),
            keys,
            point: None,
            users: Users::OfPoint,
        };
        Ok(Opened::At(Box::new(Source::open_any(source, None, &access)?.reading_ahead())))
    }

    /// Rejects connection flags if no source is `live`. `sources` is empty for a command that
    /// cannot read a running cluster.
    pub(crate) fn check(&self, sources: &[&Path]) -> Result<(), Failure> {
        let named = self.connect.endpoints.is_some() || self.connect.from_manifest.is_some();
        if named && !sources.contains(&Path::new(LIVE)) {
            let what = "connection flags for a cluster were given, but this command is not reading \
                        from a running cluster";
            let remedy = match sources.is_empty() {
                true => "remove --endpoints and --from-manifest",
                false => {
                    "remove --endpoints and --from-manifest to read the backup, or give `live` \
                     as the source to read the running cluster"
                }
            };
            return Err(Failure::usage(what).remedy(remedy));
        }
        Ok(())
    }
}

impl Opened {
    /// Returns the revision of the source.
    pub(crate) fn revision(&self) -> Result<Revision, Failure> {
        match self {
            Self::Live(live) => Ok(live.revision()),
            Self::At(source) => match &source.kind {
                Kind::Base(base) => Ok(base.revision()),
                _ => Ok(source.backend()?.facts()?.revision()),
            },
        }
    }

    /// Returns the restore point, if the source is an archive.
    pub(crate) fn archived(&self) -> Option<&ArchivedBase> {
        match self {
            Self::At(source) => match &source.kind {
                Kind::Base(base) => Some(base),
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
    pub(crate) fn each(&self, wanted: &Wanted, hear: &mut Hear<'_>) -> Result<(), Halt> {
        let source = match self {
            Self::Live(live) => return live.each(wanted, hear),
            Self::At(source) => source,
        };
        if let (Kind::Base(base), Wanted::Keys(keys)) = (&source.kind, wanted) {
            let ArchivedBase { archive, entry, base, tail, .. } = &**base;
            let found = archive.find(entry, base, tail.as_ref(), keys);
            for FoundRecord { key, value } in
                found.map_err(|error| source.with_what_remains(error.into()))?
            {
                // The record was already parsed during the search.
                let kv = KeyValue::parse(&value).unwrap_or_default();
                hear(key, &kv)?;
            }
            return Ok(());
        }
        self.each_version(hear)
    }

    /// Calls `hear` for every record in revision order. Yields nothing for a running cluster.
    pub(crate) fn each_version(&self, hear: &mut Hear<'_>) -> Result<(), Halt> {
        let Self::At(source) = self else { return Ok(()) };
        let Some(mut records) = source.records()? else {
            return source.backend()?.for_each_record(&[], |key, kv| hear(key, &kv));
        };
        loop {
            use rekindle_etcd::Records;
            let next = records.next_record().map_err(RecordsError::Records);
            let next = next.map_err(|error| source.with_what_remains(error.into()))?;
            let Some(pair) = next else { return Ok(()) };
            let (key, kv) = read_record(pair).map_err(|fault| {
                Error::from(rekindle_etcd::RecordDamage { key: pair.key.to_vec(), fault })
            })?;
            hear(key, &kv)?;
        }
    }
}
