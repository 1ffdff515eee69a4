//! Writes the database of a restored member sequentially, in one pass over the source.
//!
//! Every page and record of the source is validated during the pass. Corruption that loses keys or
//! values ends the rebuild. The output has the content of the source, with these changes:
//!
//! - `members` lists the new cluster, and `members_removed` is empty.
//! - `meta` has the raft index, term and voters of the new log (etcdutl keeps the old cluster's
//!   voters). With a revision bump, it also schedules a compaction at the new revision.
//! - `cluster` has no downgrade.
//! - `alarm` lacks the alarms that the plan clears.
//! - `lease` follows the plan. Leases that external records need are added
//!   ([`Source::leased_from`]).
//! - With [`Plan::root_password_hash`], `authUsers` has that password, and `auth` the next revision.
//! - With a revision bump, `key` has one additional empty record, as with etcdutl.
//!
//! With [`Source::survivors`], `key` has only those records, and `meta` records the finished compaction.

use super::compact::Survivors;
use super::plan::{AlarmAction, Bump, LeaseAction, Plan};
use super::unknown_leases::{AttachedLeases, KnownLeases, LeaseKey, UNKNOWN_LEASE_S};
use crate::backend::{Alarm, AlarmKind};
use crate::error::{Error, RecordDamage, RecordFault};
use crate::lease::Lease;
use crate::records::{Records, RecordsFault};
use crate::revision::{RecordKey, Revision};
use crate::schema;
use crate::status::read_record;
use crate::user;
use rekindle_bolt::{
    BucketWriter, BulkError, BulkWriter, Damage, Db, Finished, Halt, Layout, Pair, Part, ReadAt,
    Visit, check,
};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::Write;

/// Why a database could not be rebuilt.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RebuildError {
    /// The source is corrupt or cannot be read.
    #[error(transparent)]
    Source(#[from] Error),
    /// Writing the output failed.
    #[error("cannot write the database: {0}")]
    Write(#[from] BulkError),
    /// A metadata bucket of the source exceeds the size limit.
    #[error(
        "database bucket {bucket} is too large for a valid etcd database (more than {max} bytes)"
    )]
    BucketTooLarge {
        /// The name of the bucket.
        bucket: String,
        /// The limit, in bytes.
        max: usize,
    },
    /// The external record source failed.
    #[error("{0}")]
    Records(RecordsFault),
}

/// The input of a rebuild.
pub struct Source<'a, S> {
    /// The database, which provides all buckets other than `key`.
    pub db: &'a Db<S>,
    /// An external record source. If set, it replaces the `key` bucket of `db`.
    pub records: Option<&'a mut dyn Records>,
    /// Records from this revision on may be attached to leases that existed but are missing from
    /// `db`. For live keys, such leases are added.
    pub leased_from: Option<Revision>,
    /// Where added leases come from. Any other is granted for [`UNKNOWN_LEASE_S`].
    pub known_leases: Option<&'a KnownLeases>,
    /// The records that a compaction has selected from this source; `None` writes all records.
    pub survivors: Option<&'a Survivors>,
}

impl<'a, S> From<&'a Db<S>> for Source<'a, S> {
    fn from(db: &'a Db<S>) -> Self {
        Self { db, records: None, leased_from: None, known_leases: None, survivors: None }
    }
}

/// A rebuilt database.
#[derive(Debug)]
pub struct Rebuilt<W> {
    /// The file, which is complete except for its meta pages.
    pub file: Finished<W>,
    /// Number of records written.
    pub records: u64,
    /// Number of leases whose original TTL is unknown, and that were granted for
    /// [`UNKNOWN_LEASE_S`] instead.
    pub unknown_leases: u64,
    /// Corruption in the source that lost no keys or values. The rebuilt file does not have it.
    pub repaired: Vec<Damage>,
}

/// Maximum size of a bucket that is edited in memory before it is written, in bytes.
const EDITED_BUCKET_MAX: usize = 16 << 20;

/// The TTL for leases that are to expire. etcd raises it to its minimum TTL of a few seconds.
const SHORTEST_LEASE_S: i64 = 1;

/// The buckets that etcd needs to start. A restore writes them even if the source lacks them.
const REQUIRED_BUCKETS: [&[u8]; 5] =
    [schema::CLUSTER, schema::KEY, schema::MEMBERS, schema::MEMBERS_REMOVED, schema::META];

/// Writes the database that `plan` describes from `source` into `out`.
///
/// # Errors
/// After an error, the output is incomplete and must be discarded.
pub fn rebuild<S: ReadAt, W: Write>(
    source: Source<'_, S>,
    plan: &Plan,
    layout: Layout,
    out: W,
) -> Result<Rebuilt<W>, RebuildError> {
    write(source, Some(plan), plan.bump, layout, out)
}

/// Writes a database with the same buckets and pairs as `source` into `out`. A compacted copy has
/// no NOSPACE alarm: etcd raises it again if the database still exceeds the quota.
///
/// With `bump`, the copy is at the bumped revision. [`Source::survivors`] must then be those of a
/// compaction at that revision.
///
/// # Errors
/// After an error, the output is incomplete and must be discarded.
pub fn copy<S: ReadAt, W: Write>(
    source: Source<'_, S>,
    bump: Option<Bump>,
    layout: Layout,
    out: W,
) -> Result<Rebuilt<W>, RebuildError> {
    write(source, None, bump, layout, out)
}

fn write<S: ReadAt, W: Write>(
    source: Source<'_, S>,
    plan: Option<&Plan>,
    bump: Option<Bump>,
    layout: Layout,
    out: W,
) -> Result<Rebuilt<W>, RebuildError> {
    let restores_leases = plan.is_none_or(|plan| plan.leases != LeaseAction::Detach);
    let mut rebuild = Rebuild {
        plan,
        bump,
        external: source.records,
        survivors: source.survivors,
        position: 0,
        attached_leases: source.leased_from.filter(|_| restores_leases).map(AttachedLeases::new),
        missing_leases: BTreeSet::new(),
        known_leases: source.known_leases,
        unknown_leases: 0,
        writer: Writer::Between(BulkWriter::new(out, layout)?),
        bucket: Vec::new(),
        treatment: Treatment::Copy,
        edited: BTreeMap::new(),
        edited_bytes: 0,
        required: if plan.is_some() { &REQUIRED_BUCKETS } else { &[] },
        records: 0,
    };
    let report = check(source.db, &mut rebuild).map_err(|halt| match halt {
        Halt::Read(error) => Error::from(error).into(),
        Halt::Stopped(error) => error,
    })?;
    rebuild.end_bucket()?;
    rebuild.write_required_buckets(None)?;
    let (records, unknown_leases) = (rebuild.records, rebuild.unknown_leases);
    // If the external records were not consumed, the source has no `key` bucket.
    let (Writer::Between(writer), None) = (rebuild.writer, rebuild.external) else {
        return Err(Error::NotEtcd.into());
    };
    Ok(Rebuilt { file: writer.finish()?, records, unknown_leases, repaired: report.findings })
}

struct Rebuild<'a, 'r, W> {
    /// `None` for a plain copy.
    plan: Option<&'a Plan>,
    bump: Option<Bump>,
    /// The external record source, until the `key` bucket has consumed it.
    external: Option<&'r mut dyn Records>,
    survivors: Option<&'a Survivors>,
    /// The position of the source's next record, counted from 0.
    position: u64,
    /// Tracks the leases of live keys until all records have been read.
    attached_leases: Option<AttachedLeases>,
    /// The leases of live keys that have not been found in the source's `lease` bucket so far.
    missing_leases: BTreeSet<LeaseKey>,
    known_leases: Option<&'a KnownLeases>,
    unknown_leases: u64,
    writer: Writer<W>,
    /// The bucket that is being written.
    bucket: Vec<u8>,
    treatment: Treatment,
    /// The pairs of the current bucket, if it is edited in memory.
    edited: BTreeMap<Vec<u8>, Vec<u8>>,
    edited_bytes: usize,
    /// The [`REQUIRED_BUCKETS`] that have not been written yet.
    required: &'a [&'a [u8]],
    records: u64,
}

/// The state of the output. At most one bucket is open at a time.
enum Writer<W> {
    Between(BulkWriter<W>),
    In(BucketWriter<W>),
    /// A placeholder during the transition between the other two states.
    Transitioning,
}

/// How a bucket is transferred from the source to the output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Treatment {
    /// Each pair is copied unchanged.
    Copy,
    /// Each pair is parsed as a record while it is copied.
    Records,
    /// The pairs are collected, edited, and written when the bucket ends.
    Edit,
    /// Each lease is copied with the shortest TTL.
    Expire,
    /// The bucket's pairs are not copied; new ones are written when the bucket ends.
    Replace,
}

impl Treatment {
    fn of(bucket: &[u8], plan: Option<&Plan>, compacts: bool) -> Self {
        let Some(plan) = plan else {
            return match bucket {
                schema::KEY => Self::Records,
                schema::META | schema::ALARM if compacts => Self::Edit,
                _ => Self::Copy,
            };
        };
        match bucket {
            schema::KEY => Self::Records,
            schema::LEASE => match plan.leases {
                LeaseAction::Restore => Self::Copy,
                LeaseAction::Expire => Self::Expire,
                LeaseAction::Detach => Self::Replace,
            },
            schema::META | schema::CLUSTER | schema::ALARM => Self::Edit,
            schema::AUTH | schema::AUTH_USERS if plan.root_password_hash.is_some() => Self::Edit,
            schema::MEMBERS | schema::MEMBERS_REMOVED => Self::Replace,
            _ => Self::Copy,
        }
    }
}

impl<W: Write> Visit for Rebuild<'_, '_, W> {
    type Stop = RebuildError;

    fn bucket(&mut self, name: &[u8]) -> Result<(), RebuildError> {
        self.end_bucket()?;
        self.write_required_buckets(Some(name))?;
        self.begin_bucket(name)?;
        if name != schema::KEY {
            return Ok(());
        }
        match (self.survivors.and_then(Survivors::cached), self.external.take()) {
            (Some(mut cached), _) => cached.try_for_each(|pair| self.record(pair, None))?,
            (None, Some(records)) => {
                while let Some(pair) = records.next_record().map_err(RebuildError::Records)? {
                    self.record(pair, self.survivors)?;
                }
            }
            (None, None) => return Ok(()),
        }
        // The records have been written, so those in the database's own bucket are skipped.
        self.treatment = Treatment::Replace;
        Ok(())
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), RebuildError> {
        if pair.is_bucket {
            let damage = RecordDamage { key: pair.key.to_vec(), fault: RecordFault::Bucket };
            return Err(Error::from(damage).into());
        }
        if self.bucket == schema::LEASE {
            self.add_missing_leases(Some(pair.key))?;
        }
        match self.treatment {
            Treatment::Replace => Ok(()),
            Treatment::Copy => self.put(pair.key, pair.value),
            Treatment::Records => self.record(pair, self.survivors),
            Treatment::Expire => match pair.key.try_into().map(i64::from_be_bytes) {
                Ok(id) => self.put(pair.key, &Lease { id, ttl_s: SHORTEST_LEASE_S }.to_bytes()),
                Err(_) => self.put(pair.key, pair.value),
            },
            Treatment::Edit => {
                self.edited_bytes += pair.key.len() + pair.value.len();
                if self.edited_bytes > EDITED_BUCKET_MAX {
                    let bucket = String::from_utf8_lossy(&self.bucket).into_owned();
                    return Err(RebuildError::BucketTooLarge { bucket, max: EDITED_BUCKET_MAX });
                }
                self.edited.insert(pair.key.to_vec(), pair.value.to_vec());
                Ok(())
            }
        }
    }

    fn damage(&mut self, part: Part, damage: &Damage) -> Result<(), RebuildError> {
        match part {
            Part::Bookkeeping => Ok(()),
            Part::Content => Err(Error::from(rekindle_bolt::Error::from(damage.clone())).into()),
        }
    }
}

impl<W: Write> Rebuild<'_, '_, W> {
    fn begin_bucket(&mut self, name: &[u8]) -> Result<(), RebuildError> {
        if let Writer::Between(writer) = std::mem::replace(&mut self.writer, Writer::Transitioning)
        {
            self.writer = Writer::In(writer.bucket(name)?);
        }
        self.bucket = name.to_vec();
        self.treatment = Treatment::of(name, self.plan, self.survivors.is_some());
        self.edited.clear();
        self.edited_bytes = 0;
        Ok(())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), RebuildError> {
        if let Writer::In(bucket) = &mut self.writer {
            bucket.put(key, value)?;
        }
        Ok(())
    }

    /// Writes the next record, unless `filter` leaves it out.
    fn record(&mut self, pair: Pair<'_>, filter: Option<&Survivors>) -> Result<(), RebuildError> {
        let (key, kv) = read_record(pair)
            .map_err(|fault| Error::from(RecordDamage { key: pair.key.to_vec(), fault }))?;
        let position = self.position;
        self.position += 1;
        if filter.is_some_and(|survivors| !survivors.contains(position, key.revision)) {
            return Ok(());
        }
        if let Some(attached_leases) = &mut self.attached_leases {
            attached_leases.add(&key, &kv);
        }
        self.records += 1;
        self.put(pair.key, pair.value)
    }

    /// Adds the missing leases that sort before the source's lease `next`. With `None`, adds all
    /// remaining ones.
    fn add_missing_leases(&mut self, next: Option<&[u8]>) -> Result<(), RebuildError> {
        while let Some(lease) = self.missing_leases.pop_first() {
            match next.map(|next| next.cmp(&lease)) {
                Some(Ordering::Equal) => return Ok(()),
                Some(Ordering::Less) => {
                    self.missing_leases.insert(lease);
                    return Ok(());
                }
                Some(Ordering::Greater) | None => {}
            }
            let id = i64::from_be_bytes(lease);
            let known = self.known_leases.and_then(|known| known.get(lease.as_slice()));
            let value = match known {
                _ if self.treatment == Treatment::Expire => {
                    Lease { id, ttl_s: SHORTEST_LEASE_S }.to_bytes()
                }
                Some(known) => known.clone(),
                None => {
                    self.unknown_leases += 1;
                    Lease { id, ttl_s: UNKNOWN_LEASE_S.into() }.to_bytes()
                }
            };
            self.put(&lease, &value)?;
        }
        Ok(())
    }

    /// Applies the plan's changes to the open bucket, if there is one, and finishes it.
    fn end_bucket(&mut self) -> Result<(), RebuildError> {
        if self.bucket == schema::LEASE {
            self.add_missing_leases(None)?;
        }
        if self.bucket == schema::KEY {
            let attached_leases = self.attached_leases.take().map(AttachedLeases::into_leases);
            self.missing_leases = attached_leases.unwrap_or_default();
            self.add_bump_record()?;
        }
        if let Some(plan) = self.plan {
            match self.bucket.as_slice() {
                schema::META => self.edit_meta(plan),
                schema::CLUSTER => drop(self.edited.remove(schema::cluster::DOWNGRADE)),
                schema::ALARM => self.clear_alarms(plan),
                schema::MEMBERS => self.replace_members(plan),
                schema::AUTH | schema::AUTH_USERS => self.set_root_password(plan),
                _ => {}
            }
        }
        if let Some(survivors) = self.survivors {
            self.mark_compacted(survivors.compact_revision());
        }
        self.bucket.clear();
        for (key, value) in std::mem::take(&mut self.edited) {
            self.put(&key, &value)?;
        }
        match std::mem::replace(&mut self.writer, Writer::Transitioning) {
            Writer::In(bucket) => self.writer = Writer::Between(bucket.finish()?),
            between => self.writer = between,
        }
        Ok(())
    }

    /// Writes the required buckets that the source lacks and that sort before `next`.
    fn write_required_buckets(&mut self, next: Option<&[u8]>) -> Result<(), RebuildError> {
        while let Some((first, rest)) = self.required.split_first() {
            match next {
                Some(next) if *first == next => {
                    self.required = rest;
                    return Ok(());
                }
                Some(next) if *first > next => return Ok(()),
                _ => {
                    self.required = rest;
                    self.begin_bucket(first)?;
                    self.end_bucket()?;
                }
            }
        }
        Ok(())
    }

    fn add_bump_record(&mut self) -> Result<(), RebuildError> {
        let Some(bump) = self.bump else { return Ok(()) };
        self.records += 1;
        self.put(&RecordKey::first_of(bump.to).to_bytes(), &[])
    }

    fn edit_meta(&mut self, plan: &Plan) {
        let state = plan.hard_state();
        let mut set = |key: &[u8], value: Vec<u8>| self.edited.insert(key.to_vec(), value);
        set(schema::meta::CONSISTENT_INDEX, state.commit.0.to_be_bytes().to_vec());
        set(schema::meta::TERM, state.term.0.to_be_bytes().to_vec());
        set(schema::meta::CONF_STATE, plan.conf_state().to_json().into_bytes());
        if let Some(bump) = plan.bump {
            let compaction = RecordKey::first_of(bump.to).to_bytes();
            set(schema::meta::SCHEDULED_COMPACTION, compaction);
        }
    }

    /// Edits the open bucket as a finished compaction requires.
    fn mark_compacted(&mut self, revision: Revision) {
        match self.bucket.as_slice() {
            schema::META => {
                for key in [schema::meta::SCHEDULED_COMPACTION, schema::meta::FINISHED_COMPACTION] {
                    self.edited.insert(key.to_vec(), RecordKey::first_of(revision).to_bytes());
                }
            }
            // In a restore, the plan decides about alarms.
            schema::ALARM if self.plan.is_none() => self.edited.retain(|key, _| {
                !Alarm::parse(key).is_ok_and(|alarm| alarm.kind == AlarmKind::NoSpace)
            }),
            _ => {}
        }
    }

    fn clear_alarms(&mut self, plan: &Plan) {
        let cleared = |action: &AlarmAction| match action {
            AlarmAction::Cleared(alarm) => Some(*alarm),
            AlarmAction::Kept(_) => None,
        };
        let cleared: HashSet<_> = plan.alarms.iter().filter_map(cleared).collect();
        // Compare parsed alarms, because one alarm has several valid encodings.
        self.edited.retain(|key, _| !Alarm::parse(key).is_ok_and(|alarm| cleared.contains(&alarm)));
    }

    /// Edits the open bucket as `etcdctl user passwd root` would.
    fn set_root_password(&mut self, plan: &Plan) {
        let Some(hash) = &plan.root_password_hash else { return };
        if self.bucket == schema::AUTH_USERS {
            if let Some(root) = self.edited.get_mut(user::ROOT) {
                *root = user::with_password(root, hash.as_bytes());
            }
        } else if let Some(value) = self.edited.get_mut(schema::auth::REVISION)
            && let Ok(revision) = value.as_slice().try_into().map(u64::from_be_bytes)
        {
            *value = revision.saturating_add(1).to_be_bytes().to_vec();
        }
    }

    fn replace_members(&mut self, plan: &Plan) {
        for member in &plan.cluster.members {
            self.edited.insert(member.id.to_string().into_bytes(), member.to_json().into_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Backend, Facts};
    use crate::kv::KeyValue;
    use crate::membership::InitialCluster;
    use crate::restore::{BumpRequest, Request, SourceFacts, plan};
    use crate::status::KeyCount;
    use rekindle_bolt::Scan;

    /// A database whose buckets hold these keys, with empty values.
    fn a_database(buckets: &[(&[u8], &[&[u8]])]) -> Vec<u8> {
        let mut writer = BulkWriter::new(Vec::new(), layout()).unwrap();
        for (name, keys) in buckets {
            let mut bucket = writer.bucket(name).unwrap();
            keys.iter().for_each(|key| bucket.put(key, &[]).unwrap());
            writer = bucket.finish().unwrap();
        }
        whole(writer.finish().unwrap())
    }

    /// A fake record source: it yields the given records, and then optionally fails.
    struct ExternalRecords(Vec<Vec<u8>>, bool, Vec<u8>);

    impl Records for ExternalRecords {
        fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
            match self.0.pop() {
                Some(key) => {
                    self.2 = key;
                    Ok(Some(Pair { key: &self.2, value: &[], is_bucket: false }))
                }
                None if self.1 => Err("cut off".into()),
                None => Ok(None),
            }
        }
    }

    /// External records replace the source's own record 7. A failing record source or a missing
    /// `key` bucket is an error.
    #[test]
    fn external_records_replace_the_key_bucket_or_fail() {
        let key = |number| RecordKey::first_of(Revision::new(number).unwrap()).to_bytes();
        let own = key(7);
        let check = |buckets: &[(&[u8], &[&[u8]])], cut_off| {
            let source = a_database(buckets);
            let db = Db::open(source).unwrap();
            let whole_source = a_database(&[(schema::KEY, &[&own])]);
            let plan = a_plan(&Backend::open(whole_source).unwrap(), BumpRequest::Never);
            let mut records =
                ExternalRecords((2..=6).rev().map(key).collect(), cut_off, Vec::new());
            let source = Source { records: Some(&mut records), ..Source::from(&db) };
            rebuild(source, &plan, layout(), Vec::new()).map(|rebuilt| rebuilt.records)
        };
        assert_eq!(check(&[(schema::KEY, &[&own])], false).unwrap(), 5);
        let cut_off = check(&[(schema::KEY, &[&own])], true).unwrap_err();
        assert_eq!(cut_off.to_string(), "cut off");
        let lost = check(&[(schema::META, &[])], false).unwrap_err();
        assert!(matches!(lost, RebuildError::Source(Error::NotEtcd)), "{lost}");
    }

    /// A copy adds, removes and changes no bucket, not even the raft metadata.
    #[test]
    fn copy_changes_no_bucket() {
        let key = |number| RecordKey::first_of(Revision::new(number).unwrap()).to_bytes();
        let buckets = |records: &[&[u8]]| {
            let voters = schema::meta::CONF_STATE;
            a_database(&[
                (schema::ALARM, &[&[8, 1, 16, 1]]),
                (schema::KEY, records),
                (schema::META, &[voters]),
            ])
        };
        let db = Db::open(buckets(&[&key(7)])).unwrap();
        let mut records = ExternalRecords((2..=6).rev().map(key).collect(), false, Vec::new());
        let source = Source { records: Some(&mut records), ..Source::from(&db) };
        let copied = copy(source, None, layout(), Vec::new()).unwrap();
        assert_eq!(copied.records, 5);
        let records: Vec<_> = (2..=6).map(key).collect();
        let records: Vec<&[u8]> = records.iter().map(Vec::as_slice).collect();
        assert_eq!(whole(copied.file), buckets(&records));
    }

    fn whole(finished: Finished<Vec<u8>>) -> Vec<u8> {
        let mut bytes = finished.out;
        bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
        bytes
    }

    fn layout() -> Layout {
        Layout::new(1024, 4096).unwrap()
    }

    /// An alarm is also cleared if it is not encoded exactly as etcd encodes it, for example with
    /// an unknown field.
    #[test]
    fn cleared_alarm_is_removed_in_any_encoding() {
        let no_space: [&[u8]; 3] =
            [b"\x08\x07\x10\x01", b"\x08\x07\x10\x81\x00", b"\x10\x01\x18\x05"];
        let source = a_database(&[(schema::ALARM, &no_space), (schema::KEY, &[])]);
        let source = Backend::open(source).unwrap();
        let facts = source.facts().unwrap();
        let cluster = InitialCluster::parse("a=http://h:1").unwrap().with_token("t").unwrap();
        let leases = LeaseAction::Restore;
        let request = Request { cluster, bump: BumpRequest::Never, leases };
        let source_facts = a_source(&facts);
        let plan = plan(&source_facts, &request).unwrap();
        assert_eq!(plan.alarms.len(), 3);
        let rebuilt = rebuild(source.db().into(), &plan, layout(), Vec::new()).unwrap();
        let restored = Backend::open(whole(rebuilt.file)).unwrap();
        assert!(restored.status(KeyCount::Computed).unwrap().is_sound());
        assert_eq!(restored.facts().unwrap().alarms, []);
    }

    /// A key and its value.
    type KeyAndValue<'a> = (&'a [u8], &'a [u8]);

    /// A database whose buckets hold these pairs. Buckets and keys must be sorted.
    fn pairs(buckets: &[(&[u8], &[KeyAndValue<'_>])]) -> Vec<u8> {
        let mut writer = BulkWriter::new(Vec::new(), layout()).unwrap();
        for (name, pairs) in buckets {
            let mut bucket = writer.bucket(name).unwrap();
            pairs.iter().for_each(|(key, value)| bucket.put(key, value).unwrap());
            writer = bucket.finish().unwrap();
        }
        whole(writer.finish().unwrap())
    }

    fn a_plan(source: &Backend<Vec<u8>>, bump: BumpRequest) -> Plan {
        let facts = source.facts().unwrap();
        let cluster = InitialCluster::parse("a=http://h:1,b=http://i:1").unwrap();
        let cluster = cluster.with_token("t").unwrap();
        let leases = LeaseAction::Restore;
        let request = Request { cluster, bump, leases };
        plan(&a_source(&facts), &request).unwrap()
    }

    fn a_source(facts: &Facts) -> SourceFacts<'_> {
        SourceFacts { facts, highest: Revision::default() }
    }

    /// An external record source whose records have values.
    struct ExternalPairs(std::vec::IntoIter<(Vec<u8>, Vec<u8>)>, (Vec<u8>, Vec<u8>));

    impl Records for ExternalPairs {
        fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
            let Some(next) = self.0.next() else { return Ok(None) };
            self.1 = next;
            Ok(Some(Pair { key: &self.1.0, value: &self.1.1, is_bucket: false }))
        }
    }

    /// A lock was acquired and released between two base backups, so neither has its lease. A
    /// restore to a revision in between must add the lease, or the lock is held forever.
    #[test]
    fn lease_missing_from_the_base_backup_is_granted() {
        let record = |revision: i64, key: &[u8], lease: i64| {
            let kv = KeyValue { key, mod_revision: revision, lease, ..KeyValue::default() };
            (RecordKey::first_of(Revision::new(revision).unwrap()).to_bytes(), kv.to_bytes())
        };
        let known = [3_i64, 7].map(|id| Lease { id, ttl_s: 60 });
        let known = known.map(|lease| (lease.key(), lease.to_bytes()));
        let leases: Vec<KeyAndValue<'_>> =
            known.iter().map(|(key, it)| (&key[..], &it[..])).collect();
        let source = pairs(&[(schema::KEY, &[]), (schema::LEASE, &leases)]);
        let check = |action: Option<LeaseAction>, want: &[(i64, i64)], unknown| {
            let records = vec![
                // A user who detached these keys from their leases intends them to stay.
                record(2, b"stays", 1),
                record(3, b"known", 3),
                record(4, b"lock", 5),
                record(5, b"other", 9),
                record(6, b"let go", 4),
                record(7, b"let go", 0),
            ];
            let mut records = ExternalPairs(records.into_iter(), Default::default());
            let (db, plain) = (Db::open(source.clone()).unwrap(), a_keyspace(200));
            let a_plan = a_plan(&plain, BumpRequest::Never);
            let plan = action.map(|leases| Plan { leases, ..a_plan });
            let leased_from = Revision::new(3);
            // No live key uses lease 4, so it is not added.
            let known = [4, 9].map(|id| Lease { id, ttl_s: 30 });
            let known = known.map(|lease| (lease.key().to_vec(), lease.to_bytes())).into();
            let source = Source {
                records: Some(&mut records),
                leased_from,
                known_leases: Some(&known),
                ..(&db).into()
            };
            let rebuilt = write(source, plan.as_ref(), None, layout(), Vec::new()).unwrap();
            assert_eq!(rebuilt.unknown_leases, unknown, "{action:?}");
            let want = want.iter().map(|(id, ttl_s)| Lease { id: *id, ttl_s: *ttl_s });
            let want: Vec<_> = want.map(|it| (it.key().to_vec(), it.to_bytes())).collect();
            let restored = Backend::open(whole(rebuilt.file)).unwrap();
            let bucket = restored.bucket(schema::LEASE).unwrap().unwrap();
            let (mut scan, mut there) = (Scan::new(restored.db(), &bucket), Vec::new());
            while let Some(leaf) = scan.next_leaf().unwrap() {
                there.extend(leaf.pairs().map(|pair| (pair.key.to_vec(), pair.value.to_vec())));
            }
            assert_eq!(there, want, "{action:?}");
        };
        let hour = i64::from(UNKNOWN_LEASE_S);
        // A plain copy gets the missing leases too.
        for action in [None, Some(LeaseAction::Restore)] {
            check(action, &[(3, 60), (5, hour), (7, 60), (9, 30)], 1);
        }
        check(Some(LeaseAction::Expire), &[(3, 1), (5, 1), (7, 1), (9, 1)], 0);
        check(Some(LeaseAction::Detach), &[], 0);
    }

    /// A restore wrote the voter 26, and etcd then changed the members without updating it.
    #[test]
    fn outdated_voters_of_a_restore_are_ignored() {
        for (version, removed, want) in [("3.4.0", "2", 7), ("3.5.0", "1a", 7), ("3.5.0", "2", 26)]
        {
            let database = pairs(&[
                (schema::CLUSTER, &[(schema::cluster::VERSION, version.as_bytes())]),
                (schema::KEY, &[]),
                (schema::MEMBERS, &[(b"7", br#"{"id":7,"peerURLs":["http://h:2380"]}"#)]),
                (schema::MEMBERS_REMOVED, &[(removed.as_bytes(), b"removed")]),
                (schema::META, &[(schema::meta::CONF_STATE, br#"{"voters":[26]}"#)]),
            ]);
            let members = Backend::open(database).unwrap().roster().unwrap().members;
            assert_eq!(Vec::from_iter(members.iter().map(|member| member.id.0)), [want]);
        }
    }

    #[test]
    fn restore_replaces_voters_and_cancels_a_downgrade() {
        let old_voters = br#"{"voters":[7],"auto_leave":false}"#;
        let downgrade = br#"{"target-version":"3.5.0","enabled":true}"#;
        let source = pairs(&[
            (schema::CLUSTER, &[(schema::cluster::DOWNGRADE, downgrade)]),
            (schema::KEY, &[]),
            (schema::META, &[(schema::meta::CONF_STATE, old_voters)]),
        ]);
        let source = Backend::open(source).unwrap();
        assert!(source.facts().unwrap().downgrade.is_some());
        let plan = a_plan(&source, BumpRequest::Never);
        let rebuilt = rebuild(source.db().into(), &plan, layout(), Vec::new()).unwrap();
        let restored = Backend::open(whole(rebuilt.file)).unwrap();
        assert_eq!(restored.facts().unwrap().downgrade, None);
        let meta = restored.bucket(schema::META).unwrap().unwrap();
        let voters = restored.db().get(&meta, schema::meta::CONF_STATE).unwrap().unwrap();
        assert_eq!(voters, plan.conf_state().to_json().into_bytes());
    }

    /// A database with revisions 2 to 200. Those from `kubernetes_from` on write a Kubernetes key.
    fn a_keyspace(kubernetes_from: i64) -> Backend<Vec<u8>> {
        let record = |number: i64| {
            let key = RecordKey::first_of(Revision::new(number).unwrap());
            let is_plain = number < kubernetes_from;
            let name = if is_plain { &b"plain"[..] } else { b"/registry/pods/default/p" };
            let kv = KeyValue { key: name, mod_revision: number, ..KeyValue::default() };
            (key.to_bytes(), kv.to_bytes())
        };
        let records: Vec<_> = (2..=200).map(record).collect();
        let records: Vec<_> = records.iter().map(|(key, kv)| (&key[..], &kv[..])).collect();
        Backend::open(pairs(&[(schema::KEY, &records)])).unwrap()
    }

    #[test]
    fn kubernetes_keys_are_found_in_the_last_leaf() {
        // In a large keyspace, only a sample of the leaves is checked.
        assert!(a_keyspace(120).holds_kubernetes().unwrap());
        assert!(a_keyspace(200).holds_kubernetes().unwrap());
        assert!(!a_keyspace(201).holds_kubernetes().unwrap());
    }
}
