//! Continues an intact database with the entries of its member's WAL.

use super::access::Access;
use super::change::Pairs;
use super::entries::{Log, UnreadableWal, Wal};
use super::keyspace::{Keyspace, Record};
use super::replayer::{Leases, Replayer};
use super::request::Request;
use super::{HashPassword, Undecided};
use crate::backend::{Backend, Facts};
use crate::error::{Error, RecordDamage, RecordFault};
use crate::ids::RaftIndex;
use crate::records::RecordsError;
use crate::restore::RebuildError;
use crate::revision::Revision;
use crate::schema;
use crate::status::read_record;
use rekindle_bolt::{
    BulkWriter, Damage, Finished, Halt, Layout, Pair, Part, ReadAt, Scan, Visit, check,
};
use std::collections::BTreeMap;
use std::io::Write;

/// The first entry that a replay did not apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The outcome of the entry cannot be known.
    #[error("the entry at WAL index {index} is {request}, and {reason}")]
    Undecided {
        /// The index of the entry.
        index: RaftIndex,
        /// A noun phrase for the request.
        request: &'static str,
        /// Why its outcome is unknown.
        reason: Undecided,
    },
    /// The WAL does not continue the database at this entry.
    #[error("entry {0} is not in the WAL")]
    Missing(RaftIndex),
    /// Corruption hides this entry, or whether another one has replaced it.
    #[error("the WAL is corrupt from entry {0} on")]
    Corrupt(RaftIndex),
}

impl Stop {
    /// The index of the entry.
    pub fn index(self) -> RaftIndex {
        let (Self::Undecided { index, .. } | Self::Missing(index) | Self::Corrupt(index)) = self;
        index
    }
}

/// What a replay achieves. Entries are counted as by [`crate::LogState::beyond`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The revision after the replay.
    pub revision: Revision,
    /// Number of entries that are applied.
    pub applied: u64,
    /// Number of applied entries that the member did not know to be committed.
    pub uncommitted: u64,
    /// Number of entries from [`Self::stop`] on.
    pub not_applied: u64,
    /// `None` if the replay reaches the end of the WAL.
    pub stop: Option<Stop>,
}

/// The effect of the entries that a database lacks.
///
/// Entries after the commit index are applied too. A member learns last that an entry is committed,
/// so it may have been acknowledged. If it was not, its client got no answer, and must expect
/// either result.
#[derive(Debug)]
pub struct Replay {
    /// What the replay achieves.
    pub outcome: Outcome,
    /// All buckets after the replay, with `key` left empty. `None` if no entry changes any.
    buckets: Option<BTreeMap<Vec<u8>, Pairs>>,
    /// The records that follow those of the database.
    records: Vec<Record>,
}

impl Replay {
    /// The key versions that follow those of the database, in order.
    pub fn records(&self) -> impl Iterator<Item = (crate::RecordKey, crate::KeyValue<'_>)> {
        let parsed = self.records.iter().map(|(key, value)| (key, crate::KeyValue::parse(value)));
        parsed.filter_map(|(key, kv)| Some((*key, kv.ok()?)))
    }

    /// Replays the entries after the database's consistent index. Reads the whole database, unless
    /// none of them can change it.
    ///
    /// # Errors
    /// The database is corrupt, or a file cannot be read.
    pub fn of<S: ReadAt>(backend: &Backend<S>, wal: Wal<'_>) -> Result<Self, RecordsError> {
        let unreadable = |UnreadableWal(fault)| RecordsError::Records(fault);
        let facts = backend.facts()?;
        let consistent = facts.consistent_index.unwrap_or_default();
        let first = consistent.0.saturating_add(1);
        let mut log = Log::open(wal, None).map_err(unreadable)?;
        log.load(Vec::new(), first).map_err(unreadable)?;
        let voters = facts.members.iter().filter(|member| !member.is_learner);
        let voters: Vec<_> = voters.map(|member| Some(member.id)).collect();
        let committed = wal.committed(consistent, &voters);
        let (end, mut stop) = if consistent.0 == 0 && facts.last_record.is_some() {
            // Nothing shows which entries made these records.
            (first, Some(Stop::Missing(RaftIndex(first))))
        } else {
            readable_end(&log, first, wal.is_corrupt.then_some(committed))
        };

        let (mut records, mut changes) = (Vec::new(), Vec::new());
        let mut keyspace = Keyspace::of(log.requests(first..end));
        let mut buckets = match log.requests(first..end).next() {
            Some(_) => read_database(backend, &mut keyspace)?,
            None => BTreeMap::new(),
        };
        let mut replayer = start(&facts, &buckets, &mut keyspace, wal.hash_password);
        for request in log.requests(first..end) {
            match replayer.apply(&request) {
                Ok(effect) => {
                    records.extend(effect.records);
                    changes.extend(effect.changes);
                }
                Err(reason) => {
                    stop = Some(undecided(&request, reason));
                    break;
                }
            }
        }
        let is_changed = !records.is_empty() || !changes.is_empty();
        for change in changes {
            change.apply(buckets.entry(change.bucket().to_vec()).or_default());
        }

        let from = |stop: Stop| wal.state.beyond(RaftIndex(stop.index().0.saturating_sub(1)));
        let not_applied = stop.map_or(0, from);
        let outcome = Outcome {
            revision: records.last().map_or(facts.revision(), |(key, _)| key.revision),
            applied: wal.state.beyond(consistent).saturating_sub(not_applied),
            uncommitted: wal.state.beyond(RaftIndex(committed)).saturating_sub(not_applied),
            not_applied,
            stop,
        };
        Ok(Self { outcome, buckets: is_changed.then_some(buckets), records })
    }

    /// Whether the result differs from the database.
    pub fn has_changes(&self) -> bool {
        self.buckets.is_some()
    }

    /// Writes `backend` with the changes of a replay that [has any](Self::has_changes). The result
    /// is a source for a restore: its members and its consistent index are still the old ones.
    ///
    /// # Errors
    /// After an error, the output is incomplete and must be discarded.
    pub fn write<S: ReadAt, W: Write>(
        &self,
        backend: &Backend<S>,
        out: W,
    ) -> Result<Finished<W>, RebuildError> {
        let page_size = backend.db().page_size();
        let layout = Layout::new(page_size, page_size).ok_or(Error::NotEtcd)?;
        let mut writer = BulkWriter::new(out, layout)?;
        for (name, pairs) in self.buckets.iter().flatten() {
            let mut bucket = writer.bucket(name)?;
            if name == schema::KEY {
                let own = backend.key_bucket()?;
                let mut scan = Scan::new(backend.db(), &own);
                while let Some(leaf) = scan.next_leaf().map_err(Error::from)? {
                    leaf.pairs().try_for_each(|pair| bucket.put(pair.key, pair.value))?;
                }
                for (key, value) in &self.records {
                    bucket.put(&key.to_bytes(), value)?;
                }
            }
            pairs.iter().try_for_each(|(key, value)| bucket.put(key, value))?;
            writer = bucket.finish()?;
        }
        Ok(writer.finish()?)
    }
}

fn undecided(request: &Request<'_>, reason: Undecided) -> Stop {
    Stop::Undecided { index: RaftIndex(request.index), request: request.name(), reason }
}

/// The index after the loaded entries that follow each other from `first` on, and the reason if
/// that is not the end of the WAL. Of a corrupt WAL, only entries up to `trusted` count.
fn readable_end(log: &Log<'_>, first: u64, trusted: Option<u64>) -> (u64, Option<Stop>) {
    let limit = trusted.map_or(log.end, |last| log.end.min(last.saturating_add(1)));
    let end = log.usable(first..limit).end.max(first);
    let index = RaftIndex(end);
    let stop = if end >= limit {
        trusted.map(|_| Stop::Corrupt(index))
    } else if end == log.run_end(first) {
        Some(Stop::Missing(index))
    } else {
        Some(Stop::Undecided { index, request: "a request", reason: Undecided::Memory })
    };
    (end, stop)
}

/// A replayer in the state of the database.
fn start<'a>(
    facts: &Facts,
    buckets: &BTreeMap<Vec<u8>, Pairs>,
    keyspace: &'a mut Keyspace,
    hasher: HashPassword,
) -> Replayer<'a> {
    let revision = facts.revision().get().saturating_add(1);
    keyspace.seek(revision);
    let leases = buckets.get(schema::LEASE).into_iter().flat_map(Pairs::keys);
    let leases = leases.filter_map(|key| key.as_slice().try_into().ok());
    let known = leases.map(|key| (i64::from_be_bytes(key), Some(true))).collect();
    let bucket = |name: &[u8]| Some(buckets.get(name).cloned().unwrap_or_default());
    Replayer {
        keyspace,
        revision,
        compact: facts.compaction.revision().map_or(0, Revision::get),
        leases: Leases { known, is_complete: true },
        access: Access {
            has_alarm: !facts.alarms.is_empty(),
            is_auth_on: facts.auth.enabled,
            auth_revision: facts.auth.revision.unwrap_or_default(),
            users: bucket(schema::AUTH_USERS),
            roles: bucket(schema::AUTH_ROLES),
            as_of: facts.consistent_index.unwrap_or_default().0,
            line: facts.marks.written_by(),
            hasher,
        },
    }
}

/// Checks the database, and shows its records to `keyspace`. Returns the pairs of the other buckets.
fn read_database<S: ReadAt>(
    backend: &Backend<S>,
    keyspace: &mut Keyspace,
) -> Result<BTreeMap<Vec<u8>, Pairs>, Error> {
    let mut reader = Reader { keyspace, buckets: Vec::new() };
    check(backend.db(), &mut reader).map_err(|halt| match halt {
        Halt::Read(error) => error.into(),
        Halt::Stopped(error) => error,
    })?;
    Ok(reader.buckets.into_iter().collect())
}

struct Reader<'a> {
    keyspace: &'a mut Keyspace,
    /// The last one is being read.
    buckets: Vec<(Vec<u8>, Pairs)>,
}

impl Visit for Reader<'_> {
    type Stop = Error;

    fn bucket(&mut self, name: &[u8]) -> Result<(), Error> {
        self.buckets.push((name.to_vec(), Pairs::new()));
        Ok(())
    }

    fn pair(&mut self, pair: Pair<'_>) -> Result<(), Error> {
        let invalid = |fault| Error::from(RecordDamage { key: pair.key.to_vec(), fault });
        match self.buckets.last_mut() {
            Some((name, pairs)) if !pair.is_bucket => {
                if name == schema::KEY {
                    let (key, kv) = read_record(pair).map_err(invalid)?;
                    self.keyspace.observe(key, &kv, false);
                } else {
                    pairs.insert(pair.key.to_vec(), pair.value.to_vec());
                }
                Ok(())
            }
            _ => Err(invalid(RecordFault::Bucket)),
        }
    }

    fn damage(&mut self, part: Part, damage: &Damage) -> Result<(), Error> {
        match part {
            Part::Bookkeeping => Ok(()),
            Part::Content => Err(rekindle_bolt::Error::from(damage.clone()).into()),
        }
    }
}
