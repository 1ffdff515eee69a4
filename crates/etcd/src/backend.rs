//! etcd's backend database, and the content of its metadata buckets, such as `meta` and `cluster`.

use crate::digest::Sha256Digest;
use crate::error::{Error, PairFault, RecordDamage, text_of};
use crate::ids::{MemberId, RaftIndex, RaftTerm};
use crate::membership::Member;
use crate::revision::{RecordKey, Revision};
use crate::schema;
use crate::status::read_record;
use crate::version::{Marks, Version};
use crate::wire::{Fields, WireFault};
use rekindle_bolt::{Bucket, Db, ReadAt, Scan};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Maximum total size of the keys and values in a metadata bucket, in bytes.
const METADATA_BUCKET_MAX: usize = 16 << 20;
/// Maximum number of pages that bbolt uses for a file without data.
const NEW_PAGES_MAX: u64 = 16;

/// An etcd database that is open for reading.
#[derive(Debug)]
pub struct Backend<S> {
    db: Db<S>,
}

/// The compaction state of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compaction {
    /// The revision of the last requested compaction. The records that it removes may still exist.
    pub scheduled: Option<Revision>,
    /// The revision of the last completed compaction.
    pub finished: Option<Revision>,
}

impl Compaction {
    /// The compact revision that etcd would report for this database. etcd resumes a scheduled
    /// compaction at start-up. `None` if there was never a compaction, which etcd reports as -1.
    pub fn revision(self) -> Option<Revision> {
        self.scheduled.max(self.finished)
    }
}

/// An alarm that a member has raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Alarm {
    /// The member that raised the alarm.
    pub member: MemberId,
    /// The type of the alarm.
    pub kind: AlarmKind,
}

impl Alarm {
    /// Parses a key of the `alarm` bucket. The key holds the whole alarm, and the value is empty
    /// (etcd `schema/alarm.go`).
    pub(crate) fn parse(key: &[u8]) -> Result<Self, WireFault> {
        let mut alarm = Self { member: MemberId(0), kind: AlarmKind::Other(0) };
        for field in Fields::of(key) {
            let field = field?;
            match field.number {
                1 => alarm.member = MemberId(field.uint64()?),
                2 => {
                    alarm.kind = match field.int64()? {
                        1 => AlarmKind::NoSpace,
                        2 => AlarmKind::Corrupt,
                        other => AlarmKind::Other(other),
                    };
                }
                _ => {}
            }
        }
        Ok(alarm)
    }
}

/// The type of an alarm (etcd `api/etcdserverpb/rpc.proto`, AlarmType).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AlarmKind {
    /// The database has reached its quota; writes are refused.
    NoSpace,
    /// The members' data is inconsistent; reads and writes are refused.
    Corrupt,
    /// An unknown alarm type.
    Other(i64),
}

/// The authentication state in the `auth` bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision, which increases with each change of users or roles.
    pub revision: Option<u64>,
}

/// The downgrade state in the `cluster` bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Downgrade {
    /// Whether a downgrade is in progress.
    pub enabled: bool,
    /// The target version of the downgrade.
    pub target: String,
}

/// The metadata of a database, which can be read without scanning its keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The greatest record key; `None` if the `key` bucket is empty.
    pub last_record: Option<RecordKey>,
    /// The compaction state.
    pub compaction: Compaction,
    /// The index of the last applied raft entry.
    pub consistent_index: Option<RaftIndex>,
    /// The raft term of that index (since 3.5).
    pub term: Option<RaftTerm>,
    /// The evidence of which etcd version wrote the database.
    pub marks: Marks,
    /// The members of the cluster, as in [`Roster::members`](crate::Roster::members).
    pub members: Vec<Member>,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
    /// The authentication state.
    pub auth: Auth,
    /// The downgrade state, if a downgrade was ever requested.
    pub downgrade: Option<Downgrade>,
}

impl Facts {
    /// The revision that etcd would report for this database. It is the revision of the last
    /// record, or the compact revision if compaction has removed later records (etcd issue 17780).
    pub fn revision(&self) -> Revision {
        let last = self.last_record.map(|key| key.revision);
        last.max(self.compaction.revision()).unwrap_or_default().max(Revision::FIRST)
    }
}

impl<S: ReadAt> Backend<S> {
    /// Opens a bbolt file, and checks that it has etcd's `key` bucket.
    pub fn open(source: S) -> Result<Self, Error> {
        let backend = Self { db: Db::open(source)? };
        match backend.bucket(schema::KEY)? {
            Some(_) => Ok(backend),
            None if backend.is_new()? => Err(Error::Empty),
            None => Err(Error::NotEtcd),
        }
    }

    /// Whether the file has never grown, and has no bucket but `meta`, which etcd creates first.
    fn is_new(&self) -> Result<bool, Error> {
        let root = self.db.root();
        let mut scan = Scan::new(&self.db, &root);
        while let Some(leaf) = scan.next_leaf()? {
            if leaf.pairs().any(|pair| pair.key != schema::META) {
                return Ok(false);
            }
        }
        Ok(self.db.meta().high_water.0 <= NEW_PAGES_MAX)
    }

    /// The underlying bbolt file.
    pub fn db(&self) -> &Db<S> {
        &self.db
    }

    /// Identifies a database that has no snapshot checksum, by a SHA-256 of its current meta page.
    /// Copies of one file have the same identity; the members of one cluster do not.
    pub fn identity(&self) -> Sha256Digest {
        let meta = self.db.meta();
        let mut sha = Sha256::new();
        for number in [meta.root.0, meta.high_water.0, meta.txid.0, meta.page_size as u64] {
            sha.update(number.to_be_bytes());
        }
        Sha256Digest(sha.finalize().into())
    }

    /// Looks up the top-level bucket `name`.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, Error> {
        Ok(self.db.bucket(&self.db.root(), name)?)
    }

    /// The `key` bucket, which holds the records.
    pub(crate) fn key_bucket(&self) -> Result<Bucket, Error> {
        self.bucket(schema::KEY)?.ok_or(Error::NotEtcd)
    }

    /// Reads the metadata of the database.
    ///
    /// # Errors
    /// [`Error::Bolt`]; [`Error::Pair`] for a value that etcd could not parse; [`Error::Record`] if
    /// the last record has an invalid key; [`Error::BucketTooLarge`].
    pub fn facts(&self) -> Result<Facts, Error> {
        let meta = MetadataBucket::read(self, schema::META, "meta")?;
        let cluster = MetadataBucket::read(self, schema::CLUSTER, "cluster")?;
        let auth = MetadataBucket::read(self, schema::AUTH, "auth")?;
        let has_term = meta.get(schema::meta::TERM).is_some();
        Ok(Facts {
            last_record: self.last_record()?,
            compaction: Compaction {
                scheduled: meta.revision(schema::meta::SCHEDULED_COMPACTION)?,
                finished: meta.revision(schema::meta::FINISHED_COMPACTION)?,
            },
            consistent_index: meta.number(schema::meta::CONSISTENT_INDEX)?.map(RaftIndex),
            term: meta.number(schema::meta::TERM)?.map(RaftTerm),
            marks: Marks {
                storage: meta.version(schema::meta::STORAGE_VERSION)?,
                cluster: cluster.version(schema::cluster::VERSION)?,
                has_term,
            },
            members: self.roster()?.members,
            alarms: self.alarms()?,
            auth: Auth {
                enabled: auth.get(schema::auth::ENABLED) == Some(&[1]),
                revision: auth.number(schema::auth::REVISION)?,
            },
            downgrade: cluster.downgrade()?,
        })
    }

    /// Whether the database has Kubernetes keys. To stay fast, this samples only the first 64
    /// leaves, the last leaf, and 63 leaves in between.
    ///
    /// # Errors
    /// [`Error::Bolt`] or [`Error::Record`] if a sampled page or record is corrupt.
    pub fn holds_kubernetes(&self) -> Result<bool, Error> {
        let bucket = self.key_bucket()?;
        let mut scan = Scan::new(&self.db, &bucket);
        for _ in 0..KUBERNETES_SAMPLES {
            if leaf_holds_kubernetes(&mut scan)? {
                return Ok(true);
            }
        }
        let last = self.last_record()?.map_or(0, |key| key.revision.get());
        for sample in (1..=KUBERNETES_SAMPLES).rev() {
            // Counting back from `last` includes the last leaf despite rounding, and cannot
            // overflow.
            let revision = last - last / KUBERNETES_SAMPLES * (KUBERNETES_SAMPLES - sample);
            let revision = Revision::new(revision).unwrap_or_default();
            let key = RecordKey::first_of(revision).to_bytes();
            if leaf_holds_kubernetes(&mut Scan::starting_at(&self.db, &bucket, &key))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn last_record(&self) -> Result<Option<RecordKey>, Error> {
        let last = self.db.last_key(&self.key_bucket()?)?;
        last.map(|key| {
            RecordKey::parse(&key).map_err(|fault| RecordDamage { key, fault: fault.into() }.into())
        })
        .transpose()
    }

    pub(crate) fn members_bucket(&self) -> Result<Vec<Member>, Error> {
        let metadata = MetadataBucket::read(self, schema::MEMBERS, "members")?;
        let parse = |(key, value): &(Vec<u8>, Vec<u8>)| {
            let what = "a member object with \"id\" and \"peerURLs\"";
            Member::parse_json(value).ok_or_else(|| metadata.fault(key, PairFault::Json { what }))
        };
        metadata.pairs.iter().map(parse).collect()
    }

    fn alarms(&self) -> Result<Vec<Alarm>, Error> {
        let metadata = MetadataBucket::read(self, schema::ALARM, "alarm")?;
        let parse = |(key, _): &(Vec<u8>, Vec<u8>)| {
            Alarm::parse(key).map_err(|fault| metadata.fault(key, fault))
        };
        metadata.pairs.iter().map(parse).collect()
    }
}

/// Number of leaves in each of the two samples of [`Backend::holds_kubernetes`].
const KUBERNETES_SAMPLES: i64 = 64;

fn leaf_holds_kubernetes<S: ReadAt>(scan: &mut Scan<'_, S>) -> Result<bool, Error> {
    let Some(leaf) = scan.next_leaf()? else { return Ok(false) };
    for pair in leaf.pairs() {
        let (_, kv) =
            read_record(pair).map_err(|fault| RecordDamage { key: pair.key.to_vec(), fault })?;
        if schema::is_kubernetes_record(&kv) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A metadata bucket that has been read into memory.
struct MetadataBucket {
    name: &'static str,
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl MetadataBucket {
    /// Reads a bucket. A missing bucket is treated as empty.
    fn read<S: ReadAt>(
        backend: &Backend<S>,
        bucket: &[u8],
        name: &'static str,
    ) -> Result<Self, Error> {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        if let Some(bucket) = backend.bucket(bucket)? {
            let mut scan = Scan::new(&backend.db, &bucket);
            while let Some(leaf) = scan.next_leaf()? {
                for pair in leaf.pairs() {
                    bytes += pair.key.len() + pair.value.len();
                    if bytes > METADATA_BUCKET_MAX {
                        return Err(Error::BucketTooLarge {
                            bucket: name,
                            max: METADATA_BUCKET_MAX,
                        });
                    }
                    pairs.push((pair.key.to_vec(), pair.value.to_vec()));
                }
            }
        }
        Ok(Self { name, pairs })
    }

    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.pairs.iter().find(|(found, _)| found == key).map(|(_, value)| value.as_slice())
    }

    fn fault(&self, key: &[u8], fault: impl Into<PairFault>) -> Error {
        Error::Pair { bucket: self.name, key: text_of(key), fault: fault.into() }
    }

    fn number(&self, key: &[u8]) -> Result<Option<u64>, Error> {
        let parse = |value: &[u8]| {
            let bytes = value
                .try_into()
                .map_err(|_| self.fault(key, PairFault::Length { got: value.len(), want: 8 }))?;
            Ok(u64::from_be_bytes(bytes))
        };
        self.get(key).map(parse).transpose()
    }

    fn revision(&self, key: &[u8]) -> Result<Option<Revision>, Error> {
        let parse = |value| RecordKey::parse(value).map_err(|fault| self.fault(key, fault));
        Ok(self.get(key).map(parse).transpose()?.map(|key| key.revision))
    }

    fn version(&self, key: &[u8]) -> Result<Option<Version>, Error> {
        let parse = |value| {
            let text = String::from_utf8_lossy(value).into_owned();
            Version::parse(&text).ok_or_else(|| self.fault(key, PairFault::Version { got: text }))
        };
        self.get(key).map(parse).transpose()
    }

    /// Source: etcd `server/etcdserver/version/downgrade.go`, DowngradeInfo.
    fn downgrade(&self) -> Result<Option<Downgrade>, Error> {
        let key = schema::cluster::DOWNGRADE;
        let parse = |value| {
            let what = "an object with \"target-version\" and \"enabled\"";
            let object = serde_json::from_slice::<Value>(value).ok().filter(Value::is_object);
            let object = object.ok_or_else(|| self.fault(key, PairFault::Json { what }))?;
            let target = object.get("target-version").and_then(Value::as_str).unwrap_or_default();
            let enabled = object.get("enabled").and_then(Value::as_bool).unwrap_or_default();
            Ok(Downgrade { enabled, target: target.to_owned() })
        };
        self.get(key).map(parse).transpose()
    }
}
