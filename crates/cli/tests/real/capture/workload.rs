//! A varied workload that writes one revision at a time. It records the changes and the member hash
//! of each revision.

use crate::capture::harness::KvHash;
use rekindle_browse::Entry;
use rekindle_client::{
    Client, Compaction, Config, Credentials, Keys, Op, Put, Txn, WatchMessage, WatchRequest,
};
use rekindle_etcd::{TombstonesAtCompaction, Version};
use rekindle_testkit::content::noise;
use rekindle_testkit::etcd::{Cluster, ROOT_PASSWORD, ROOT_USER};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// etcd's limit on operations in one transaction.
const CHANGES_MAX: i64 = 128;
/// Just below etcd's request size limit of 1.5 MiB.
const LARGE: usize = 1_500_000;
/// TTL of a lease that expires during the test. `ENDS_WITHIN` is the timeout for that on a busy
/// machine.
const TTL_S: i64 = 2;
const ENDS_WITHIN: Duration = Duration::from_secs(60);

/// The existing keys, with their values and metadata.
pub type Keyspace = BTreeMap<Box<[u8]>, Entry>;

/// A change to the keyspace.
#[derive(Clone, Debug)]
pub enum Change {
    /// Key, value and lease ID (0 for no lease).
    Put(Vec<u8>, Vec<u8>, i64),
    Delete(Vec<u8>),
    /// Deletes all keys with this prefix.
    DeleteBelow(Vec<u8>),
    /// This lease expired.
    End(i64),
}

fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Change {
    Change::Put(key.into(), value.into(), 0)
}

impl Change {
    /// Applies the change to `keys`, following our model of etcd's rules.
    pub fn make(&self, revision: i64, keys: &mut Keyspace) {
        match self {
            Self::Put(key, value, lease) => {
                let before = keys.get(&key[..]);
                let entry = Entry {
                    create_revision: before.map_or(revision, |it| it.create_revision),
                    mod_revision: revision,
                    version: before.map_or(0, |it| it.version) + 1,
                    lease: *lease,
                    bytes: value.len() as u64,
                    value: Some(value.as_slice().into()),
                };
                keys.insert(key.as_slice().into(), entry);
            }
            Self::Delete(key) => _ = keys.remove(&key[..]),
            Self::DeleteBelow(prefix) => keys.retain(|key, _| !key.starts_with(prefix)),
            Self::End(lease) => keys.retain(|_, entry| entry.lease != *lease),
        }
    }

    /// The etcd operation for this change.
    fn op(&self) -> Op {
        match self.clone() {
            Self::Put(key, value, lease) => Op::Put(Put::new(key, value).lease(lease)),
            Self::Delete(key) => Op::Delete(Keys::one(key)),
            Self::DeleteBelow(prefix) => Op::Delete(Keys::prefix(prefix)),
            Self::End(_) => unreachable!("nobody asks for it"),
        }
    }
}

/// The changes and the member hash of one revision.
pub struct Done {
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The member's HashKV right after the changes.
    pub hash: KvHash,
}

/// The only writer to a single-member cluster.
pub struct Workload {
    runtime: Runtime,
    client: Client,
    /// How the member treats tombstones in its hashes.
    pub tombstones: TombstonesAtCompaction,
    /// Every revision, from the first one on.
    pub done: BTreeMap<i64, Done>,
    steps: i64,
    /// A lease that outlives the test.
    lasting: i64,
    /// A lease that will expire. The revision of its expiry is known only afterwards.
    ending: Option<i64>,
}

impl Workload {
    /// Creates a workload for a cluster that has had no writes.
    pub fn of(cluster: &Cluster) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let mut config = Config::new(cluster.client_urls());
        config.credentials = Some(Credentials::new(ROOT_USER, ROOT_PASSWORD));
        let client = Client::new(config).unwrap();
        let lasting = runtime.block_on(client.lease_grant(0, 6000)).unwrap().id;
        let version = runtime.block_on(client.members()[0].status()).unwrap().version;
        let tombstones = TombstonesAtCompaction::of(Version::parse(&version).unwrap());
        let done = BTreeMap::new();
        Self { runtime, client, tombstones, done, steps: 0, lasting, ending: None }
    }

    /// The newest revision.
    pub fn last(&self) -> i64 {
        self.done.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    /// Runs until `revisions` revisions are recorded.
    pub fn go_on_until(&mut self, revisions: usize) {
        while self.done.len() < revisions {
            self.step();
        }
    }

    fn step(&mut self) {
        let changes = self.next_changes();
        let revision = self.runtime.block_on(async {
            // A single operation is sent without a transaction.
            let header = match &changes.iter().map(Change::op).collect::<Vec<_>>()[..] {
                [Op::Put(put)] => self.client.put(put.clone()).await,
                [Op::Delete(keys)] => self.client.delete(keys.clone()).await.map(|it| it.header),
                ops => {
                    let txn = ops.iter().cloned().fold(Txn::new(), Txn::then);
                    self.client.txn(txn).await.map(|it| it.header)
                }
            };
            header.unwrap().revision
        });
        if revision > self.last() + 1 {
            self.lease_has_ended();
        }
        self.note(revision, changes);
        self.maintain();
        self.steps += 1;
    }

    /// Cycles through the kinds of change. Deletes target only existing keys.
    fn next_changes(&mut self) -> Vec<Change> {
        let (round, step) = (self.steps / 10, self.steps % 10);
        match step {
            0 => many(round),
            1 => vec![Change::Put(b"leased".into(), b"1".into(), self.lasting)],
            2 => vec![put("empty", "")],
            3 => vec![put([0xff, 0, round as u8, b'\n'], [0, 0xff, 0x1b, round as u8])],
            4 => vec![put(b"below/\xff\0", "1"), put("below/again", "1")],
            5 => vec![Change::Delete(b"empty".into())],
            6 if round % 10 == 0 => vec![put("large", noise(round as u64, LARGE))],
            7 if self.ending.is_none() => {
                let lease = self.runtime.block_on(self.client.lease_grant(0, TTL_S)).unwrap().id;
                self.ending = Some(lease);
                let put = |key: &[u8]| Change::Put(key.into(), b"1".into(), lease);
                vec![put(b"ending/2"), put(b"ending/1")]
            }
            8 => vec![put("leased", "no more")],
            9 => vec![Change::DeleteBelow(b"below/".into())],
            _ => vec![put("below/again", round.to_string())],
        }
    }

    /// Compacts and defragments on schedule.
    fn maintain(&self) {
        let (client, last) = (&self.client, self.last());
        self.runtime.block_on(async {
            match self.steps % 20 {
                6 => _ = client.compact(last - 4, Compaction::Scheduled).await.unwrap(),
                13 => client.members()[0].defragment().await.unwrap(),
                16 => _ = client.compact(last, Compaction::Finished).await.unwrap(),
                _ => {}
            }
        });
    }

    /// Waits until the short-lived lease, if any, has expired.
    pub fn wait_for_the_end_of_leases(&mut self) {
        if self.ending.is_none() {
            return;
        }
        let watch = WatchRequest::from_revision(self.last() + 1);
        let told = self.runtime.block_on(async {
            self.client.watch(watch).await.unwrap().next(ENDS_WITHIN).await.unwrap()
        });
        assert!(matches!(told, Some(WatchMessage::Changes(_))), "{told:?}");
        self.lease_has_ended();
    }

    /// Records the lease expiry. There is no other writer, so it explains any unexpected revision.
    fn lease_has_ended(&mut self) {
        let lease = self.ending.take().unwrap();
        self.note(self.last() + 1, vec![Change::End(lease)]);
    }

    fn note(&mut self, revision: i64, changes: Vec<Change>) {
        assert_eq!(revision, self.last() + 1, "{changes:.200?}");
        let hash = self.runtime.block_on(self.client.members()[0].hash_kv(revision)).unwrap();
        let hash = KvHash { hash: hash.hash.into(), compact_revision: hash.compact_revision };
        self.done.insert(revision, Done { changes, hash });
    }
}

/// A transaction of the maximum size, with its keys out of order. Every fifth key is deleted, and
/// is recreated in the next round.
fn many(round: i64) -> Vec<Change> {
    let change = |n: i64| {
        let key = format!("many/{:03}", n * 37 % CHANGES_MAX).into_bytes();
        match round > 0 && n % 5 == round % 5 {
            true => Change::Delete(key),
            false => put(key, format!("{round} {n}")),
        }
    };
    (0..CHANGES_MAX).map(change).collect()
}
