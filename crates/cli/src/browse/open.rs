//! Whatever can be looked into, as one: its records in the order of their revisions.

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

/// The source that is the cluster which the flags of the connection name.
const LIVE: &str = "live";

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

/// Hears of each record; may end it.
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

    /// The same where another source may be the archive that the keys are for.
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

    /// Refuses flags that name a cluster where none is looked into.
    pub(crate) fn check(&self, sources: &[&Path]) -> Result<(), Failure> {
        let named = self.connect.endpoints.is_some() || self.connect.from_manifest.is_some();
        if named && !sources.contains(&Path::new(LIVE)) {
            let what = "connection flags for a cluster were given, but this command is not reading from \
                 a running cluster";
            return Err(Failure::usage(what).remedy(
                "remove the connection flags, or use `live` as the source: rekindle keys live \
                 --endpoints URLS",
            ));
        }
        Ok(())
    }
}

impl Opened {
    /// Its revision.
    pub(crate) fn revision(&self) -> Result<Revision, Failure> {
        match self {
            Self::Live(live) => Ok(live.revision()),
            Self::At(source) => match &source.kind {
                Kind::Base(base) => Ok(base.revision()),
                _ => Ok(source.backend()?.facts()?.revision()),
            },
        }
    }

    /// The point of an archive that it is.
    pub(crate) fn archived(&self) -> Option<&ArchivedBase> {
        match self {
            Self::At(source) => match &source.kind {
                Kind::Base(base) => Some(base),
                _ => None,
            },
            Self::Live(_) => None,
        }
    }

    /// Whether it knows of the versions of a key the newest only.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self, Self::Live(_))
    }

    /// Shows the records of some keys in the order of their revisions, and perhaps others; a running cluster, and whoever
    /// is asked for few keys, show only the newest of each, and in the order of their keys.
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
                // It was read when it was found.
                let kv = KeyValue::parse(&value).unwrap_or_default();
                hear(key, &kv)?;
            }
            return Ok(());
        }
        self.each_version(hear)
    }

    /// Shows all that there is, but of a running cluster.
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
