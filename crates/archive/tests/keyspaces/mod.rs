//! Keyspaces of a member, and an archive that they are saved into.

#![allow(dead_code, reason = "not every test needs all of it")]

use rekindle_archive::format::ObjectId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseComparison, BaseEntry, BaseRecords, BaseRequest, Change, Error, ForgetRequest,
    ForgetSummary, KeySelector, PendingSegment, PreparedBase, PublishedBase, SegmentBuilder,
    SnapshotOrigin, SourceMember, Store, Verdict, Verification, VerificationLevel, VerifyProgress,
    VerifyRequest, WriteProgress, plan_forget, prepare_base, read_base,
};
use rekindle_bolt::{BulkWriter, Layout};
use rekindle_etcd::restore::Records;
use rekindle_etcd::{
    Backend, ClusterId, HashRequest, KeyValue, MemberId, RaftTerm, RecordKey, Revision, schema,
};
use rekindle_testkit::content::noise;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64};

pub const CLUSTER: ClusterId = ClusterId(1);

pub const HOST: ObjectId = ObjectId([7; 16]);

pub fn revision(number: i64) -> Revision {
    Revision::new(number).unwrap()
}

pub fn witness() -> SourceMember {
    SourceMember { cluster: CLUSTER, member: MemberId(2), term: RaftTerm(5) }
}

/// A pending segment with the keyspace's revisions from `first` to `last`, as a watch delivers
/// them.
pub fn cut(keyspace: &Keyspace, first: i64, last: i64) -> PendingSegment {
    cut_at(keyspace, first, last, |_| now())
}

/// Like [`cut`], with a given time for each revision.
pub fn cut_at(
    keyspace: &Keyspace,
    first: i64,
    last: i64,
    at: impl FnMut(i64) -> Moment,
) -> PendingSegment {
    cut_received(keyspace, (first, last), at, false)
}

/// Like [`cut_at`]. A capture receives revisions late while it catches up.
pub fn cut_received(
    keyspace: &Keyspace,
    (first, last): (i64, i64),
    mut at: impl FnMut(i64) -> Moment,
    is_late: bool,
) -> PendingSegment {
    let mut cutter = SegmentBuilder::new(revision(first));
    for number in first..=last {
        let records = keyspace.records.range((number, 0, false)..(number + 1, 0, false));
        let changes: Vec<_> = records
            .map(|((_, _, is_delete), (name, value))| {
                let key = name.as_bytes();
                let kv = match is_delete {
                    true => KeyValue { key, mod_revision: number, ..KeyValue::default() },
                    false => KeyValue { key, value, mod_revision: number, ..KeyValue::default() },
                };
                Change { kv, is_delete: *is_delete }
            })
            .collect();
        cutter.add(&changes, at(number)).unwrap();
        if is_late {
            cutter.mark_last_unobserved();
        }
    }
    let end = at(last);
    cutter.take_segment(witness(), end).unwrap()
}

thread_local! {
    /// The test's clock. It is thread-local, because tests run in parallel.
    static NOW: Cell<i64> = const { Cell::new(1_790_000_000_000) };
}

/// Reads the test's clock, which advances by one second on each call.
pub fn now() -> Moment {
    advance(1000);
    now_is()
}

/// Reads the test's clock without advancing it.
pub fn now_is() -> Moment {
    Moment(NOW.get())
}

/// Advances the test's clock by `ms` milliseconds.
pub fn advance(ms: i64) {
    NOW.set(NOW.get() + ms);
}

/// Records as etcd keeps them.
pub type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// A member's keyspace: the records that it holds, and how far it has compacted.
#[derive(Clone, Default)]
pub struct Keyspace {
    pub records: BTreeMap<(i64, i64, bool), (String, Vec<u8>)>,
    pub revision: i64,
    pub scheduled: i64,
    /// The compaction that the database records as finished, or 0. Without it, a base backup of a
    /// compacted keyspace has no key count.
    pub finished: i64,
    /// The revisions whose records have version 1.
    created: BTreeSet<i64>,
    /// The contents of the other buckets, by bucket name and key.
    pub small: BTreeMap<(&'static [u8], Vec<u8>), Vec<u8>>,
    /// Elections since the cluster started.
    pub elections: u64,
    index: u64,
    /// The cluster ID, if it is not [`CLUSTER`].
    cluster: Option<ClusterId>,
}

impl Keyspace {
    pub fn new() -> Self {
        Self { revision: 1, index: 10, ..Self::default() }
    }

    /// The same state in a cluster with another ID.
    pub fn with_id(self, cluster: u64) -> Self {
        Self { cluster: Some(ClusterId(cluster)), ..self }
    }

    /// The cluster that a restore creates: it has the same records, and a new raft log.
    pub fn restored_as(&self, cluster: u64) -> Self {
        Self { index: 4, ..self.clone().with_id(cluster) }
    }

    /// A transaction that puts or deletes each of these keys.
    pub fn write(&mut self, changes: &[(&str, bool)], len: usize) {
        self.revision += 1;
        self.index += 1;
        for ((name, delete), sub) in changes.iter().zip(0..) {
            let value = match delete {
                true => Vec::new(),
                false => noise(self.revision.unsigned_abs() * 100 + sub, len),
            };
            let key = (self.revision, sub.cast_signed(), *delete);
            self.records.insert(key, ((*name).to_owned(), value));
        }
    }

    /// Puts one key. Unlike [`Self::write`], this marks a new key as created, so that a base backup
    /// counts it.
    pub fn put(&mut self, name: &str) {
        let last = self.records.iter().rfind(|(_, (key, _))| key == name);
        if last.is_none_or(|((.., is_delete), _)| *is_delete) {
            self.created.insert(self.revision + 1);
        }
        self.write(&[(name, false)], 10);
    }

    /// Bumps the revision as a restore does, with an empty record.
    pub fn raise(&mut self, by: i64) {
        self.revision += by;
        self.records.insert((self.revision, 0, false), (String::new(), Vec::new()));
    }

    /// Schedules a compaction without removing any records.
    pub fn schedule(&mut self, compact: i64) {
        self.scheduled = compact;
        self.index += 1;
    }

    /// Removes the records that the scheduled compaction makes obsolete, at the revisions that
    /// `picked` selects.
    pub fn remove(&mut self, at_revision: bool, mut picked: impl FnMut(i64) -> bool) {
        let compact = self.scheduled;
        let mut newest: BTreeMap<String, (i64, i64, bool)> = BTreeMap::new();
        for (key, (name, _)) in self.records.range(..(compact + 1, 0, false)) {
            newest.insert(name.clone(), *key);
        }
        self.records.retain(|key, (name, _)| {
            let (revision, _, tombstone) = *key;
            let kept_tombstone = at_revision && revision == compact;
            revision > compact
                || newest.get(name) == Some(key) && (!tombstone || kept_tombstone)
                || !picked(revision)
        });
    }

    pub fn compact(&mut self, compact: i64) {
        self.schedule(compact);
        self.remove(false, |_| true);
    }

    pub fn pairs(&self) -> Pairs {
        let pair = |((revision, sub, tombstone), (name, value)): (
            &(i64, i64, bool),
            &(String, Vec<u8>),
        )| {
            let (sub, tombstone) = (*sub, *tombstone);
            let key = RecordKey { revision: Revision::new(*revision).unwrap(), sub, tombstone };
            let name = name.as_bytes();
            let kv = match tombstone {
                true => KeyValue { key: name, ..KeyValue::default() },
                false => {
                    let version = i64::from(self.created.contains(revision));
                    KeyValue {
                        key: name,
                        value,
                        version,
                        mod_revision: *revision,
                        ..KeyValue::default()
                    }
                }
            };
            let value = if name.is_empty() { Vec::new() } else { kv.to_bytes() };
            (key.to_bytes(), value)
        };
        self.records.iter().map(pair).collect()
    }

    pub fn backend(&self) -> Backend<Vec<u8>> {
        let at = |revision| RecordKey::first_of(Revision::new(revision).unwrap()).to_bytes();
        let mut meta = vec![
            (schema::meta::CONSISTENT_INDEX.to_vec(), self.index.to_be_bytes().to_vec()),
            (schema::meta::TERM.to_vec(), (5 + self.elections).to_be_bytes().to_vec()),
        ];
        if self.scheduled > 0 {
            meta.push((schema::meta::SCHEDULED_COMPACTION.to_vec(), at(self.scheduled)));
        }
        if self.finished > 0 {
            meta.push((schema::meta::FINISHED_COMPACTION.to_vec(), at(self.finished)));
        }
        meta.sort();
        let mut buckets = BTreeMap::from([(schema::KEY, self.pairs()), (schema::META, meta)]);
        for ((bucket, key), value) in &self.small {
            buckets.entry(bucket).or_default().push((key.clone(), value.clone()));
        }
        let mut writer = BulkWriter::new(Vec::new(), Layout::new(4096, 4096).unwrap()).unwrap();
        for (name, pairs) in buckets {
            let mut bucket = writer.bucket(name).unwrap();
            pairs.iter().for_each(|(key, value)| bucket.put(key, value).unwrap());
            writer = bucket.finish().unwrap();
        }
        let finished = writer.finish().unwrap();
        let mut bytes = finished.out;
        bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
        Backend::open(bytes).unwrap()
    }
}

/// Prepares a base backup with the test's clock, and passes it to a closure.
pub fn prepare<T>(
    archive: &Archive,
    keyspace: &Keyspace,
    tables: Option<&Path>,
    now: &(dyn Fn() -> Moment + Sync),
    then: impl FnOnce(PreparedBase<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let origin = SnapshotOrigin {
        cluster: keyspace.cluster.unwrap_or(CLUSTER),
        member: MemberId(2),
        etcd_version: "3.6.16".to_owned(),
        state_at: now(),
        is_linearizable: true,
    };
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let request =
        BaseRequest { table_dir: tables, ..BaseRequest::new(archive, &origin, now, progress) };
    then(prepare_base(&request, &keyspace.backend())?)
}

/// The records restored from a base backup.
pub fn read_back(archive: &Archive, entry: &BaseEntry) -> Result<Pairs, Error> {
    let base = read_base(archive, entry)?;
    all_pairs(BaseRecords::new(archive, entry, &base)?)
}

/// The records restored from a base backup and the log after it, up to revision `last`.
pub fn read_up_to(archive: &Archive, entry: &BaseEntry, last: i64) -> Result<Pairs, Error> {
    let following = archive.log_after(entry)?;
    let (base, tail) = following.plan_restore(read_base(archive, entry)?, revision(last))?;
    all_pairs(BaseRecords::with_tail(archive, entry, &base, Some(&tail))?)
}

fn all_pairs(mut records: BaseRecords) -> Result<Pairs, Error> {
    let mut pairs = Vec::new();
    loop {
        match records.next_record() {
            Ok(Some(pair)) => pairs.push((pair.key.to_vec(), pair.value.to_vec())),
            Ok(None) => return Ok(pairs),
            Err(fault) => return Err(*fault.downcast().expect("an error of the archive's")),
        }
    }
}

/// Describes all base backups in the format of the golden files: one line for each backup with its
/// HashKV, and one for each record with its position and digest.
pub fn told(archive: &Archive) -> Result<String, Error> {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let mut told = Vec::new();
    for entry in archive.list()?.bases {
        let hash = read_base(archive, &entry)?.hash;
        told.push(format!("base {} hashkv {hash}", entry.header.facts.last));
        for (key, value) in read_back(archive, &entry)? {
            let digest = blake3::hash(&value);
            told.push(format!("{} {}", hex(&key), hex(&digest.as_bytes()[..16])));
        }
    }
    Ok(told.join("\n") + "\n")
}

/// Describes the log after the last base backup: one line for each revision with its time and
/// HashKV, and one for each host file.
pub fn told_followed(archive: &Archive) -> Result<String, Error> {
    let entry = archive.list()?.bases.pop().expect("a base");
    let following = archive.log_after(&entry)?;
    let mut told = Vec::new();
    for number in entry.header.facts.last.get() + 1..=following.last().get() {
        let (base, tail) = following.plan_restore(read_base(archive, &entry)?, revision(number))?;
        let mut records = BaseRecords::with_tail(archive, &entry, &base, Some(&tail))?;
        let backend = Backend::open(base.frame.as_slice())?;
        let hash = backend.hash_kv_of(&mut records, &HashRequest::default()).expect("a hash").hash;
        told.push(format!("revision {number} of {} hashkv {hash}", tail.at.0));
    }
    for found in archive.list_host_files()?.0 {
        let files = archive.read_host_files(&found)?;
        told.push(format!("host {} of {}: {:?}", files.host, found.saved_at.0, files.skipped));
        for entry in &files.entries {
            // The golden file has these labels, whatever the fields are called.
            told.push(format!(
                "FileEntry {{ path: {:?}, mode: {}, owner: {}, group: {}, what: {:?} }}",
                entry.path, entry.mode, entry.uid, entry.gid, entry.kind
            ));
        }
    }
    Ok(told.join("\n") + "\n")
}

/// Progress for an operation that is neither observed nor stopped.
pub fn unwatched() -> VerifyProgress<'static> {
    static DONE: AtomicU64 = AtomicU64::new(0);
    static STOP: AtomicBool = AtomicBool::new(false);
    VerifyProgress { done: &DONE, stop: &STOP }
}

/// The verdict of a full verification, including hashes.
pub fn verdict(archive: &Archive, now: Moment) -> Result<Verdict, Error> {
    let request = VerifyRequest { level: VerificationLevel::HashVerified, only: None, now };
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    Verification::begin(archive, &request)?.run(progress)
}

/// Selects all keys with this prefix.
pub fn all_of(prefix: &str) -> KeySelector {
    KeySelector { key: prefix.as_bytes().to_vec(), is_prefix: true, max_revision: None }
}

/// Erases the keys with this prefix from the expected records. An erased last record leaves a
/// placeholder.
pub fn forget_in(pairs: &mut Pairs, prefix: &str) {
    let last = pairs.last().map(|(key, _)| key.clone());
    let is_gone = |value: &[u8]| KeyValue::parse(value).unwrap().key.starts_with(prefix.as_bytes());
    pairs.retain_mut(|(key, value)| {
        let gone = is_gone(value);
        if gone && Some(&*key) == last.as_ref() {
            value.clear();
        }
        !gone || value.is_empty()
    });
}

/// Erases records from an archive.
pub fn forget(
    archive: &Archive,
    what: &KeySelector,
    now: &dyn Fn() -> Moment,
) -> Result<ForgetSummary, Error> {
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let request = ForgetRequest { selector: what, now, progress };
    plan_forget(archive, &request)?.execute(archive, &request)
}

/// A spool directory. It is on tmpfs if available, because digest tables are synced to disk.
pub fn a_spool() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    let place = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    tempfile::tempdir_in(place).unwrap()
}

/// An archive and a spool beside it.
pub struct Saving {
    pub archive: Archive,
    pub spool: tempfile::TempDir,
}

impl Saving {
    pub fn new() -> Self {
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), Moment(0)).unwrap();
        Self { archive, spool: a_spool() }
    }

    pub fn save(&self, keyspace: &Keyspace) -> PublishedBase {
        self.try_save(keyspace, Some(self.spool.path())).unwrap()
    }

    pub fn try_save(
        &self,
        keyspace: &Keyspace,
        tables: Option<&Path>,
    ) -> Result<PublishedBase, Error> {
        self.prepare(keyspace, tables, |prepared| prepared.publish(now()))
    }

    /// Saves, and calls `meanwhile` between preparing and publishing.
    pub fn prepare_between(
        &self,
        keyspace: &Keyspace,
        meanwhile: impl FnOnce(),
    ) -> Result<PublishedBase, Error> {
        self.prepare(keyspace, Some(self.spool.path()), |prepared| {
            meanwhile();
            prepared.publish(now())
        })
    }

    fn prepare<T>(
        &self,
        keyspace: &Keyspace,
        tables: Option<&Path>,
        then: impl FnOnce(PreparedBase<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        // The test's clock is thread-local, so pass a fixed time to other threads.
        let began = now();
        prepare(&self.archive, keyspace, tables, &move || began, then)
    }

    /// The digest table in the spool.
    pub fn table(&self) -> PathBuf {
        std::fs::read_dir(self.spool.path()).unwrap().next().unwrap().unwrap().path()
    }

    pub fn save_agrees(&self, keyspace: &Keyspace) -> PublishedBase {
        let written = self.save(keyspace);
        let agreed = matches!(written.comparison, BaseComparison::Agreed { .. });
        assert!(agreed, "{:?}", written.comparison);
        written
    }

    /// The records restored from a published base backup.
    pub fn read(&self, written: &PublishedBase) -> Pairs {
        let listing = self.archive.list().unwrap();
        let entry = listing.bases.iter().find(|entry| entry.name == written.name).unwrap();
        read_back(&self.archive, entry).unwrap()
    }

    pub fn check_agrees(&self, keyspace: &Keyspace, want: &str) -> PublishedBase {
        let written = self.save(keyspace);
        let BaseComparison::Agreed { counts, .. } = written.comparison else {
            panic!("{:?}", written.comparison)
        };
        let got = format!(
            "{} known, {} new, {} garbage, {} unverified",
            counts.known, counts.new, counts.garbage, counts.unverified
        );
        assert_eq!(got, want);
        assert!(self.read(&written) == keyspace.pairs(), "{want}");
        written
    }
}

/// Deletes the copies of the small files, so that a deleted original is missing.
pub fn remove_copies(store: &Store) {
    store.list("copies").unwrap().iter().for_each(|copy| store.remove(&copy.name).unwrap());
}
