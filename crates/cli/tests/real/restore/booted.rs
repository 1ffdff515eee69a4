//! Checks that run against a restored cluster.

use crate::restore::command::{BUMP, database};
use crate::restore::sources::{DELETED, KEYS, LEASED, READER, Source, revision_of};
use rekindle_client::{
    Client, Config, Credentials, Error, Event, EventType, Keys, Op, Range, Txn, WatchMessage,
    WatchRequest,
};
use rekindle_testkit::etcd::{Cluster, Member, ROOT_PASSWORD, ROOT_USER, Sites, etcdutl};
use rekindle_testkit::{Version, oracle};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// Timeout for a lease to expire. Expiry takes seconds unless the machine is busy.
const EXPIRES_WITHIN: Duration = Duration::from_secs(60);

/// A HashKV as a server reports it. Two values are comparable at the same revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    pub hash: u64,
    pub compact_revision: i64,
}

/// Runs etcdctl against a single member. Other members do not know an auth token immediately, and
/// some etcdctl calls do not retry with a new one.
pub fn ask(cluster: &Cluster, member: &Member, args: &[&str]) -> String {
    let output = cluster.etcdctl_for(member).args(args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs etcdctl against the first member, and parses its JSON output.
pub fn ask_json(cluster: &Cluster, args: &[&str]) -> Value {
    let args = [&["-w", "json"], args].concat();
    serde_json::from_str(&ask(cluster, cluster.member(0), &args)).unwrap()
}

/// Each member's HashKV at `revision`.
pub fn hashes(cluster: &Cluster, revision: i64) -> Vec<KvHash> {
    let revision = format!("--rev={revision}");
    let hash = |member| {
        let answer = ask(cluster, member, &["endpoint", "hashkv", &revision, "-w", "json"]);
        let answer: Value = serde_json::from_str(&answer).unwrap();
        let answer = &answer[0]["HashKV"];
        KvHash {
            hash: answer["hash"].as_u64().unwrap(),
            compact_revision: answer["compact_revision"].as_i64().unwrap(),
        }
    };
    cluster.members().iter().map(hash).collect()
}

/// All keys at `revision`, with their values, revisions and leases.
pub fn keys(cluster: &Cluster, revision: i64) -> Value {
    let keys =
        ask_json(cluster, &["get", "", "--from-key", &format!("--rev={revision}")])["kvs"].take();
    assert!(keys.is_array(), "no keys at revision {revision}");
    keys
}

/// Starts a cluster that was restored from [`Source::of`] with the default bump, and runs all checks
/// on it. `plans` holds the output of each restore.
pub fn check(version: Version, sites: Sites, source: &Source, plans: &[String]) {
    check_at(source.revision + BUMP, version, sites, source, plans);
}

/// Like [`check`], for a cluster that starts at `revision`.
pub fn check_at(revision: i64, version: Version, sites: Sites, source: &Source, plans: &[String]) {
    check_databases(version, &sites, revision);
    let cluster = Cluster::with(version).on(sites).auth_is_on().start();
    check_members(&cluster, plans);
    let members = cluster.members().len();
    assert_eq!(keys(&cluster, revision), source.keys, "{version}");
    if revision == source.revision {
        assert_eq!(hashes(&cluster, revision), vec![source.hash; members], "{version}");
    }
    let written = revision_of(&ask_json(&cluster, &["put", "written", "after the restore"]));
    let beyond = written - revision;
    // The lease may already have expired, which adds a revision.
    assert!((1..=2).contains(&beyond), "{version}: {beyond} revisions after the restored one");
    check_keys(&cluster, revision);
    let found = hashes(&cluster, written);
    assert_eq!(found, vec![found[0]; members], "{version}");
    check_users(&cluster);
    check_lease_expires(&cluster, revision);
    // After a restart, etcd must read the restored WAL and its own later entries as one log.
    cluster.member(0).kill();
    cluster.member(0).start();
    check_keys(&cluster, revision);
}

/// Checks that bbolt's checker accepts every member's database, and that etcdutl reads it.
pub fn check_databases(version: Version, sites: &Sites, revision: i64) {
    let databases: Vec<PathBuf> = sites.iter().map(|site| database(site.data_dir())).collect();
    for answer in oracle::check(databases.iter().map(PathBuf::as_path)) {
        assert_eq!(answer.verdict, Ok(()));
    }
    for database in &databases {
        let database = database.to_str().unwrap();
        let status = etcdutl(version, ["snapshot", "status", "-w", "json", database]);
        let status: Value = serde_json::from_str(&status).unwrap();
        assert_eq!(status["revision"], revision, "{version}: {status}");
    }
}

/// Checks that the cluster has exactly the sites' members, with the IDs that every plan printed.
pub fn check_members(cluster: &Cluster, plans: &[String]) {
    let list = ask(cluster, cluster.member(0), &["member", "list"]);
    let mut found = Vec::new();
    for line in list.lines() {
        let [id, "started", name, peer_url, client_url, "false"] =
            line.split(", ").collect::<Vec<_>>()[..]
        else {
            panic!("a voter that has started, not {line}");
        };
        let announced = format!("{id} {name} {peer_url}");
        assert!(plans.iter().all(|plan| plan.contains(&announced)), "{announced}: {plans:?}");
        found.push([name, peer_url, client_url].map(str::to_owned));
    }
    found.sort();
    let sites = cluster.sites().iter();
    let wanted: Vec<_> =
        sites.map(|site| [site.name().to_owned(), site.peer_url(), site.client_url()]).collect();
    assert_eq!(found, wanted);
}

/// Checks that every member has the source's keys and the write made after the restore.
fn check_keys(cluster: &Cluster, restored: i64) {
    let revision = format!("--rev={restored}");
    for member in cluster.members() {
        let get = |key: &str, more: &[&str]| {
            ask(cluster, member, &[&["get", "--print-value-only", key], more].concat())
        };
        assert_eq!(get("written", &[]), "after the restore\n");
        assert_eq!(get(&format!("{KEYS}05"), &[]), "anew\n");
        assert_eq!(get(DELETED, &[]), "");
        assert_eq!(get(LEASED, &[&revision]), "alive\n");
    }
}

/// Checks that users keep their passwords and permissions.
fn check_users(cluster: &Cluster) {
    let member = cluster.member(0);
    let refused = |user: &str, args: &[&str]| {
        let mut command = cluster.etcdctl_for(member);
        let output = command.arg(format!("--user={user}")).args(args).output().unwrap();
        assert!(!output.status.success(), "{user} {args:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let wrong = refused(&format!("{ROOT_USER}:not-{ROOT_PASSWORD}"), &["get", "written"]);
    assert!(wrong.contains("authentication failed, invalid user ID or password"), "{wrong}");
    let denied = refused(READER, &["put", "key-00", "mine"]);
    assert!(denied.contains("permission denied"), "{denied}");
    let reader = format!("--user={READER}");
    assert_eq!(ask(cluster, member, &[&reader, "get", "key-06"]), "key-06\nagain\n");
}

/// Checks that the leased key is deleted when its lease expires.
fn check_lease_expires(cluster: &Cluster, restored: i64) {
    let request = WatchRequest::from_revision(restored + 1).keys(Keys::one(LEASED));
    let message = first_message(cluster, request).unwrap();
    let Some(WatchMessage::Changes(changes)) = &message else {
        panic!("the lease has not run out within {EXPIRES_WITHIN:?}: {message:?}");
    };
    let events: Vec<_> = changes.events.iter().map(Event::r#type).collect();
    assert_eq!(events, [EventType::Delete]);
}

/// The first message of a watch on the first member; `None` on timeout.
pub fn first_message(
    cluster: &Cluster,
    request: WatchRequest,
) -> Result<Option<WatchMessage>, Error> {
    let mut config = Config::new([cluster.member(0).client_url()]);
    config.credentials = Some(Credentials::new(ROOT_USER, ROOT_PASSWORD));
    let client = Client::new(config)?;
    wait_for(async {
        let mut watch = client.watch(request).await?;
        watch.next(EXPIRES_WITHIN).await
    })
}

/// Runs an async client call to completion.
pub fn wait_for<T>(call: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(call)
}

/// The member's database as it is now.
pub fn current_database(cluster: &Cluster) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("snapshot.db");
    cluster.etcdctl(["snapshot", "save", path.to_str().unwrap()]);
    let mut bytes = std::fs::read(path).unwrap();
    bytes.truncate(bytes.len() - rekindle_etcd::digest::DIGEST_BYTES);
    bytes
}

/// Adds an entry to the WAL whose outcome only etcd knows: a transaction that reads a future
/// revision. It changes no key.
pub fn write_undecidable_entry(endpoint: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = Client::new(Config::new([endpoint])).unwrap();
    let read = Op::Range(Range::new(Keys::one("absent")).at_revision(i64::MAX));
    let txn = Txn::new().then(read).then(Op::Delete(Keys::one("absent")));
    runtime.block_on(client.txn(txn)).unwrap_err();
}
