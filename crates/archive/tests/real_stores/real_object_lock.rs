//! S3 object lock on MinIO: saved objects cannot be deleted before their retention ends.

use crate::keyspaces::{
    HOST, Keyspace, a_spool, advance, cut, now, now_is, prepare, read_back, read_up_to,
};
use http::{HeaderMap, Method, Request};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector, HttpRequestBody, ReqwestConnector};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, EncryptionMode, Identity, Journal, Location, MergeScheduler, Probe, Protection,
    PruneRequest, Retention, RetentionMode, RetentionPolicy, Store, StoreCapability, StoreOptions,
    Transfer, VerificationLevel, VerifyProgress, VerifyRequest, plan_prune,
};
use rekindle_testkit::stores::{Bucket, Minio};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::runtime::Runtime;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The period whose segments are merged first.
const MERGE_PERIOD_MS: i64 = 5 * 60_000;

/// A raw S3 client, for requests that `Store` does not support.
pub(crate) struct S3 {
    runtime: Runtime,
    client: HttpClient,
    pub bucket: Bucket,
}

impl S3 {
    fn new(bucket: Bucket) -> Self {
        // Another test may have installed the provider already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let options = ClientOptions::new().with_allow_http(true);
        let client = ReqwestConnector::default().connect(&options).unwrap();
        Self { runtime, client, bucket }
    }

    /// Sends a request for a path below the endpoint, and returns the response's status and
    /// headers.
    fn ask(&self, method: Method, path: &str, header: Option<(&str, &str)>) -> (u16, HeaderMap) {
        self.send(method, path, header, "")
    }

    fn send(
        &self,
        method: Method,
        path: &str,
        header: Option<(&str, &str)>,
        body: &str,
    ) -> (u16, HeaderMap) {
        let mut request =
            Request::builder().method(method).uri(format!("{}/{path}", self.bucket.endpoint_url));
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let mut request = request.body(HttpRequestBody::from(body.to_owned())).unwrap();
        let variable = |name: &str| {
            let mut known = self.bucket.variables.iter();
            known.find(|(known, _)| known == name).unwrap().1.clone()
        };
        let credential = AwsCredential {
            key_id: variable("AWS_ACCESS_KEY_ID"),
            secret_key: variable("AWS_SECRET_ACCESS_KEY"),
            token: None,
        };
        let authorizer = AwsAuthorizer::new(&credential, "s3", "us-east-1");
        authorizer.try_authorize(&mut request, None).unwrap();
        let answer = self.runtime.block_on(self.client.execute(request)).unwrap();
        (answer.status().as_u16(), answer.headers().clone())
    }

    /// Creates the bucket `locked`, with object lock enabled.
    pub(crate) fn with_locked_bucket(minio: &Minio) -> Self {
        let s3 = Self::new(minio.unmade_bucket("locked"));
        let enabled = Some(("x-amz-bucket-object-lock-enabled", "true"));
        assert_eq!(s3.ask(Method::PUT, "locked", enabled).0, 200);
        s3
    }

    /// The mode of an archive object's lock, and the whole days until it expires.
    fn lock_days(&self, name: &str) -> Option<(String, i64)> {
        self.lock_days_at("backups", name)
    }

    fn lock_days_at(&self, prefix: &str, name: &str) -> Option<(String, i64)> {
        let (mode, until) = self.lock_of(&format!("locked/{prefix}/{name}"))?;
        // The minute covers the duration of the test.
        Some((mode, (jiff::Timestamp::now().duration_until(until).as_mins() + 1) / (24 * 60)))
    }

    /// Mode and end of an object's lock.
    fn lock_of(&self, path: &str) -> Option<(String, jiff::Timestamp)> {
        let (status, headers) = self.ask(Method::HEAD, path, None);
        assert_eq!(status, 200, "{path}");
        let text = |name: &str| Some(headers.get(name)?.to_str().unwrap().to_owned());
        let until = text("x-amz-object-lock-retain-until-date")?.parse().unwrap();
        Some((text("x-amz-object-lock-mode")?, until))
    }
}

fn open(bucket: &Bucket, retention: Option<(RetentionMode, Duration)>) -> Store {
    open_at(bucket, "backups", retention)
}

fn open_at(bucket: &Bucket, prefix: &str, retention: Option<(RetentionMode, Duration)>) -> Store {
    let options = StoreOptions {
        endpoint_url: Some(bucket.endpoint_url.clone()),
        variables: bucket.variables.iter().cloned().collect(),
        retention: retention.map(|(mode, period)| Retention { mode, period }),
        ..StoreOptions::default()
    };
    Store::open(&Location::parse(&bucket.url(prefix)).unwrap(), &options).unwrap()
}

fn save(archive: &Archive, keyspace: &Keyspace, spool: &Path) {
    prepare(archive, keyspace, Some(spool), &now, |prepared| prepared.publish(now())).unwrap();
}

fn copy(from: &Archive, to: Store) -> Archive {
    let to = from.open_or_init_copy(to).unwrap();
    let request = VerifyRequest { level: VerificationLevel::Read, only: None, now: now() };
    let transfer = Transfer::copy(from, to.store(), &request).unwrap();
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    assert_eq!(transfer.run(progress).unwrap().skipped, []);
    to
}

/// The name, lock mode and lock duration in days of each object in the archive.
fn locks(s3: &S3, archive: &Archive) -> Vec<(String, String, i64)> {
    let found = archive.store().list("timelines").unwrap();
    let lock = |name: String| {
        let (mode, days) = s3.lock_days(&name).expect("a lock");
        (name, mode, days)
    };
    found.into_iter().map(|it| lock(it.name)).collect()
}

/// The probe tests object lock, and its own object is locked for minutes only.
fn check_probe(s3: &S3, store: &Store) {
    let probe = Probe::run_with_snapshots(store, "x").unwrap();
    assert!(probe.is_ok(), "{probe:?}");
    assert!(probe.findings.iter().any(|finding| finding.capability == StoreCapability::ObjectLock));
    store.create("probe/y.lock-probe", Vec::new()).unwrap();
    let (_, until) = s3.lock_of("locked/backups/probe/y.lock-probe").unwrap();
    assert_eq!(jiff::Timestamp::now().duration_until(until).as_hours(), 0);
    store.remove("probe/y.lock-probe").unwrap();
}

#[test]
fn save_locks_new_and_shared_objects() {
    let minio = Minio::start();
    let s3 = S3::with_locked_bucket(&minio);
    let compliance = RetentionMode::Compliance;
    let store = open(&s3.bucket, Some((compliance, DAY)));
    check_probe(&s3, &store);
    let archive = Archive::init_unencrypted(store, Moment(0)).unwrap();
    assert_eq!(s3.lock_of("locked/backups/archive.json").unwrap().0, "COMPLIANCE");
    let (mut keyspace, spool) = (Keyspace::new(), a_spool());
    (0..50).for_each(|n| keyspace.write(&[(&format!("/key/{n}"), false)], 100));
    save(&archive, &keyspace, spool.path());
    let first = locks(&s3, &archive);
    assert_eq!(first.len(), 3, "timeline, pack, base: {first:?}");
    assert!(first.iter().all(|(_, mode, days)| (mode.as_str(), *days) == ("COMPLIANCE", 1)));

    // Objects shared with the next base backup get its longer lock. So does the older base backup,
    // because the revisions between the two are restored from it.
    let archive = Archive::open(open(&s3.bucket, Some((compliance, 10 * DAY)))).unwrap();
    keyspace.write(&[("/key/new", false)], 100);
    save(&archive, &keyspace, spool.path());
    let second = locks(&s3, &archive);
    let mut days: Vec<_> =
        second.iter().map(|(name, _, days)| (name.rsplit_once('.').unwrap().1, *days)).collect();
    days.sort_unstable();
    assert_eq!(days, [("base", 10), ("base", 10), ("json", 10), ("pack", 10), ("seg", 10)]);

    // A prune only hides a base backup: the locked version remains and cannot be deleted. Marks are
    // deleted.
    let old = second.iter().find(|it| it.0.ends_with(".base")).unwrap();
    let path = format!("locked/backups/{}", old.0);
    let (_, headers) = s3.ask(Method::HEAD, &path, None);
    let version = headers["x-amz-version-id"].to_str().unwrap();
    let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
    let request = PruneRequest { policy, max_deletions: 10, grace_ms: 0, now: now() };
    let done = plan_prune(&archive, &request).unwrap().execute(&archive).unwrap();
    assert_eq!((done.bases, done.undeletable), (1, Vec::new()));
    assert_eq!(archive.list().unwrap().bases.len(), 1);
    let versioned = format!("{path}?versionId={version}");
    assert_eq!(s3.ask(Method::HEAD, &versioned, None).0, 200);
    assert_ne!(s3.ask(Method::DELETE, &versioned, None).0, 204, "it is locked");
    assert_eq!(s3.ask(Method::HEAD, &versioned, None).0, 200);

    // Multipart uploads are locked too.
    let governed = open(&s3.bucket, Some((RetentionMode::Governance, DAY)));
    let mut upload = governed.upload("snapshot.db");
    (0..3).for_each(|_| upload.write(vec![1; 8 << 20].into()).unwrap());
    upload.complete().unwrap();
    assert_eq!(s3.lock_of("locked/backups/snapshot.db").unwrap().0, "GOVERNANCE");
}

#[test]
fn copy_locks_new_and_existing_objects() {
    let minio = Minio::start();
    let s3 = S3::with_locked_bucket(&minio);
    let (mut keyspace, spool, place) = (Keyspace::new(), a_spool(), tempfile::tempdir().unwrap());
    let from = Store::directory(place.path()).unwrap();
    let from = Archive::init_unencrypted(from, Moment(0)).unwrap();
    let mut seen = Vec::new();
    for days in [1, 10] {
        keyspace.write(&[(&format!("/key/{days}"), false)], 100);
        save(&from, &keyspace, spool.path());
        let to = open(&s3.bucket, Some((RetentionMode::Compliance, days * DAY)));
        let to = copy(&from, to);
        let ends = locks(&s3, &to).into_iter();
        seen = ends
            .map(|(name, _, days)| (name.rsplit_once('.').unwrap().1.to_owned(), days))
            .collect();
        seen.sort_unstable();
        let archive_ends = s3.lock_of("locked/backups/archive.json").unwrap().1;
        let hours = jiff::Timestamp::now().duration_until(archive_ends).as_hours();
        assert_eq!((hours + 1) / 24, i64::from(days));
    }
    let seen: Vec<_> = seen.iter().map(|(kind, days)| (kind.as_str(), *days)).collect();
    assert_eq!(seen, [("base", 10), ("base", 10), ("json", 10), ("pack", 10), ("seg", 10)]);
}

/// The archive that remains when every object is destroyed whose lock lasts less than `days`.
fn survivors(s3: &S3, prefix: &str, days: i64) -> Archive {
    let (from, to) = (open_at(&s3.bucket, prefix, None), Store::memory().unwrap());
    let listed = ["keys", "timelines"].into_iter().flat_map(|folder| from.list(folder).unwrap());
    for name in listed.map(|it| it.name).chain(["archive.json".to_owned()]) {
        if s3.lock_days_at(prefix, &name).is_some_and(|(_, left)| left >= days) {
            to.create(&name, from.read(&name, u64::MAX).unwrap().into()).unwrap();
        }
    }
    Archive::open(to).unwrap()
}

/// The writer has no private key, and only the permissions that the manual lists. It merges
/// its segments, and each new restore point is also copied to a second archive.
#[test]
fn point_in_the_log_outlives_older_locks() {
    let minio = Minio::start();
    let s3 = S3::with_locked_bucket(&minio);
    let (_, policy) = include_str!("../../../../docs/security.md").split_once("```json\n").unwrap();
    let policy = policy.split("```").next().unwrap();
    let policy = policy.replace("BUCKET", "locked").replace("PREFIX", "backups");
    let host = minio.limited(&s3.bucket, &policy);
    let identities = [Identity::generate()];
    let encryption = EncryptionMode::Recipients(vec![identities[0].public()]);
    let protection = Protection { encryption, signers: Vec::new() };
    // The archive and its base backup were written before the lock was turned on.
    let unlocked = Archive::init(open(&s3.bucket, None), Moment(0), &protection).unwrap();
    let (mut keyspace, spool) = (Keyspace::new(), a_spool());
    (0..50).for_each(|n| keyspace.write(&[(&format!("/key/{n}"), false)], 100));
    save(&unlocked, &keyspace, spool.path());
    let timeline = unlocked.list().unwrap().bases[0].header.facts.timeline;
    let locked = |days: u32| {
        Archive::open(open(&host, Some((RetentionMode::Compliance, days * DAY)))).unwrap()
    };
    let check = |prefix: &str, keyspace: &Keyspace, days: u32| {
        let left = survivors(&s3, prefix, days.into()).with_identities(&identities).unwrap();
        let base = left.list().unwrap().bases.pop().expect("a base backup");
        let restored = match base.header.facts.last.get() == keyspace.revision {
            true => read_back(&left, &base),
            false => read_up_to(&left, &base, keyspace.revision),
        };
        assert_eq!(restored.unwrap(), keyspace.pairs());
    };
    let check_copy = |keyspace: &Keyspace, days: u32| {
        let from = Archive::open(open(&s3.bucket, None)).unwrap();
        let from = from.with_identities(&identities).unwrap();
        copy(&from, open_at(&s3.bucket, "copy", Some((RetentionMode::Compliance, days * DAY))));
        check("copy", keyspace, days);
    };
    let mut journal = Journal::open(&spool.path().join("journal"), 1 << 30).unwrap();
    // A longer period has the same effect as the passing of time.
    for days in [1, 5] {
        let mut writer = locked(days).claim(timeline, HOST, "here", now()).unwrap();
        let mut scheduler = MergeScheduler::default();
        advance(MERGE_PERIOD_MS - now_is().0 % MERGE_PERIOD_MS);
        for _ in 0..2 {
            keyspace.write(&[("/key/new", false)], 100);
            let segment = cut(&keyspace, keyspace.revision, keyspace.revision);
            journal.add(&segment).unwrap();
            let entry = journal.newest().unwrap().clone();
            scheduler.record_segment(entry, writer.append(&segment, now()).unwrap());
        }
        advance(MERGE_PERIOD_MS);
        writer.merger().merge(&scheduler.next_due(now()).expect("a merge"), now).unwrap();
        check("backups", &keyspace, days);
        check_copy(&keyspace, days);
    }
    let heartbeat = cut(&keyspace, keyspace.revision + 1, keyspace.revision);
    locked(10).claim(timeline, HOST, "here", now()).unwrap().append(&heartbeat, now()).unwrap();
    check("backups", &keyspace, 10);
    let log = survivors(&s3, "backups", 10).store().list("timelines").unwrap();
    let log = log.iter().filter(|it| it.name.ends_with(".seg"));
    assert_eq!(log.map(|it| it.name.contains("/log/1/")).collect::<Vec<_>>(), [true, true]);
    keyspace.write(&[("/key/last", false)], 100);
    save(&locked(14), &keyspace, spool.path());
    check("backups", &keyspace, 14);
    check_copy(&keyspace, 14);
}

#[test]
fn extension_never_weakens_a_lock() {
    use RetentionMode::{Compliance, Governance};
    let minio = Minio::start();
    let s3 = S3::with_locked_bucket(&minio);
    Archive::init_unencrypted(open(&s3.bucket, None), Moment(0)).unwrap();
    let (mut keyspace, spool) = (Keyspace::new(), a_spool());
    let mut save_with = |mode, days: u32| {
        let archive = Archive::open(open(&s3.bucket, Some((mode, days * DAY)))).unwrap();
        keyspace.write(&[("/key", false)], 100);
        save(&archive, &keyspace, spool.path());
        archive.list().unwrap().bases.pop().unwrap().name
    };
    for (mode, days, want) in [
        (Governance, 5, ("GOVERNANCE", 5)),
        (Governance, 2, ("GOVERNANCE", 5)),
        (Compliance, 6, ("COMPLIANCE", 6)),
        (Compliance, 1, ("COMPLIANCE", 6)),
        (Governance, 7, ("COMPLIANCE", 7)),
    ] {
        save_with(mode, days);
        assert_eq!(s3.lock_days("archive.json"), Some((want.0.to_owned(), want.1)));
    }

    // The first version is extended, although a later one hides it.
    let (_, headers) = s3.ask(Method::HEAD, "locked/backups/archive.json", None);
    let first = format!("archive.json?versionId={}", headers["x-amz-version-id"].to_str().unwrap());
    let content = open(&s3.bucket, None).read("archive.json", u64::MAX).unwrap();
    let content = std::str::from_utf8(&content).unwrap();
    assert_eq!(s3.send(Method::PUT, "locked/backups/archive.json", None, content).0, 200);
    save_with(Compliance, 8);
    assert_eq!(s3.lock_days(&first).unwrap().1, 8);

    let default = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                   <DefaultRetention><Mode>COMPLIANCE</Mode><Days>12</Days></DefaultRetention>\
                   </Rule></ObjectLockConfiguration>";
    assert_eq!(s3.send(Method::PUT, "locked?object-lock=", None, default).0, 200);
    let base = save_with(Governance, 1);
    for name in [&base, &first] {
        assert_eq!(s3.lock_days(name), Some(("COMPLIANCE".to_owned(), 12)));
    }
}

#[test]
fn bucket_without_object_lock_is_reported() {
    let minio = Minio::start();
    let bucket = minio.bucket("plain");
    let store = open(&bucket, Some((RetentionMode::Compliance, DAY)));
    let fault = store.create("a", b"object".to_vec()).unwrap_err();
    assert!(fault.to_string().contains("ObjectLockConfiguration"), "{fault}");
    let azure = Location::parse("az://container/x").unwrap();
    let retention = Some(Retention { mode: RetentionMode::Compliance, period: DAY });
    for place in [azure, Location::parse("/nowhere").unwrap()] {
        let options = StoreOptions { retention, ..StoreOptions::default() };
        let fault = Store::open(&place, &options).unwrap_err();
        assert!(fault.to_string().contains("only for S3 buckets"), "{fault}");
    }
}
