//! Reads a running cluster as a source, in pages at a single revision.

use super::open::Hear;
use crate::args::ConnectArgs;
use crate::connect::{connect, explain};
use crate::failure::{Code, Failure};
use crate::output::Halt;
use crate::terminal::{Calls, stop_flag};
use rekindle_browse::Wanted;
use rekindle_client::{Client, Error, EtcdFault, Keys, Range};
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use std::cell::Cell;

/// Number of keys in the first page, followed by the bounds for later pages.
const PAGE: i64 = 200;
const PAGE_MIN: i64 = 8;
const PAGE_MAX: i64 = 5000;
/// Target page size in bytes. etcd builds each response in memory before sending it.
const PAGE_BYTES: i64 = 2 << 20;

pub(crate) struct Live {
    calls: Calls,
    client: Client,
    /// The revision being read. It is 0 until the first page if the user may read only some keys,
    /// and so cannot query the revision.
    revision: Cell<i64>,
}

impl Live {
    pub(crate) fn connect(args: &ConnectArgs) -> Result<Self, Failure> {
        let client = connect(args)?.client;
        let calls = Calls::new(stop_flag()?)?;
        let client = calls.wait(crate::discovery::one_cluster(client))?;
        let asked = calls.wait(async { Ok::<_, Failure>(client.linearizable_revision().await) })?;
        let revision = match asked {
            Err(Error::Etcd { fault: EtcdFault::PermissionDenied, .. }) => 0,
            asked => asked.map_err(explain)?,
        };
        Ok(Self { calls, client, revision: Cell::new(revision) })
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision::new(self.revision.get()).unwrap_or_default()
    }

    pub(super) fn each(&self, wanted: &Wanted, hear: &mut Hear<'_>) -> Result<(), Halt> {
        match wanted {
            Wanted::Below(prefixes) => {
                let keys = prefixes.iter().map(|prefix| Keys::prefix(prefix.clone()));
                keys.into_iter().try_for_each(|keys| self.pages(keys, hear))
            }
            Wanted::Keys(keys) => {
                keys.iter().try_for_each(|key| self.pages(Keys::one(key.clone()), hear))
            }
        }
    }

    fn pages(&self, mut keys: Keys, hear: &mut Hear<'_>) -> Result<(), Halt> {
        let mut limit = PAGE;
        loop {
            let range = Range::new(keys.clone()).at_revision(self.revision.get()).limit(limit);
            let page =
                self.calls.wait(async { self.client.range(range).await.map_err(explained) })?;
            if self.revision.get() == 0 {
                self.revision.set(page.header.revision);
            }
            let mut bytes = 0;
            for kv in &page.kvs {
                bytes += i64::try_from(kv.key.len() + kv.value.len()).unwrap_or(i64::MAX);
                let revision = Revision::new(kv.mod_revision).unwrap_or_default();
                let kv = KeyValue {
                    key: &kv.key,
                    create_revision: kv.create_revision,
                    mod_revision: kv.mod_revision,
                    version: kv.version,
                    value: &kv.value,
                    lease: kv.lease,
                };
                hear(RecordKey::first_of(revision), &kv)?;
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            keys = keys.behind(&last.key);
            limit = (limit.saturating_mul(PAGE_BYTES) / bytes.max(1)).clamp(PAGE_MIN, PAGE_MAX);
        }
    }
}

fn explained(error: Error) -> Failure {
    match &error {
        Error::Etcd { fault: EtcdFault::Compacted, .. } => {
            let what = "the read failed because etcd compacted the revision that was being read";
            Failure::new(Code::Transient, what)
        }
        _ => explain(error),
    }
}
