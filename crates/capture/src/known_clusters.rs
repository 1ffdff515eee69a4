//! Remembers which cluster was backed up at which endpoint.
//!
//! A restore gives a cluster a new ID at its old endpoints. A new ID at any other endpoint is a
//! different cluster. Only this record tells the two apart when a backup starts during an outage.

use rekindle_client::Endpoint;
use rekindle_etcd::ClusterId;
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, read_small_text, write_atomic};
use std::collections::BTreeMap;
use std::path::Path;

/// The file in the spool. Each line has an endpoint and a hexadecimal cluster ID.
const FILE: &str = "known.endpoints";

/// The cluster that this host last backed up at each endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownClusters(BTreeMap<String, ClusterId>);

impl KnownClusters {
    /// Reads the record in `spool`. A missing or unreadable record is empty.
    pub fn read(spool: &Path) -> Self {
        let text = read_small_text(spool.join(FILE)).unwrap_or_default();
        let parse = |line: &str| {
            let (endpoint, cluster) = line.rsplit_once(' ')?;
            Some((endpoint.to_owned(), ClusterId(u64::from_str_radix(cluster, 16).ok()?)))
        };
        Self(text.lines().filter_map(parse).collect())
    }

    /// The cluster that was backed up at `endpoint`.
    pub fn at(&self, endpoint: &Endpoint) -> Option<ClusterId> {
        self.0.get(&endpoint.to_string()).copied()
    }

    /// Records which of the `given` endpoints belong to `cluster`, and forgets the others. A single
    /// endpoint leaves no choice, so it needs no record.
    ///
    /// A failure is ignored: without the record, the archive identifies the cluster.
    pub fn record(
        spool: &Path,
        cluster: ClusterId,
        given: &[Endpoint],
        is_own: impl Fn(&Endpoint) -> bool,
    ) {
        if given.len() < 2 {
            return;
        }
        let before = Self::read(spool);
        let mut known = before.0.clone();
        for endpoint in given {
            if is_own(endpoint) {
                known.insert(endpoint.to_string(), cluster);
            } else {
                known.remove(&endpoint.to_string());
            }
        }
        if known != before.0 && Directory::create(spool).is_ok() {
            let lines = known.iter().map(|(endpoint, cluster)| format!("{endpoint} {cluster}\n"));
            let _ = write_atomic(
                &spool.join(FILE),
                String::from_iter(lines),
                0o600,
                Durability::Cached,
            );
        }
    }
}
