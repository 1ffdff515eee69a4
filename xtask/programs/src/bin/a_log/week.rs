//! An archive as the agent leaves it after a week, just before its daily prune.
//!
//! The week starts with the records of the files, one file per minute. After them, each flush has
//! one update. That gives the archive the number of objects of a busy cluster without its size.

use crate::kubernetes::{FLUSH, MINUTE, split};
use crate::merged::{DAY, Merged};
use crate::{Failure, WITNESS, backend, revision, save};
use rekindle_archive::format::ObjectId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, Change, GRACE_PERIOD_MS, Location, PruneRequest, RetentionPolicy, SegmentBuilder,
    Store, StoreOptions, plan_prune,
};
use rekindle_etcd::KeyValue;
use std::collections::BTreeMap;
use std::path::Path;

/// The time in which 1,000 nodes write the revisions after which a base backup is due.
const BASE_INTERVAL: i64 = 440 * MINUTE;
/// The time for which the inputs of a merge stay. A prune marks them within a day. The next prune
/// is too early for the grace period of a day, so the third deletes them.
const UNPRUNED: i64 = 3 * DAY;
const UPLOAD_THREADS: usize = 8;

/// The live keys of a cluster, each with its revision and its record.
struct Cluster {
    keys: BTreeMap<Vec<u8>, (i64, Vec<u8>)>,
    revision: i64,
}

impl Cluster {
    fn apply<'a>(&mut self, record: &KeyValue<'a>) -> Change<'a> {
        self.revision += 1;
        let is_delete = record.create_revision == 0;
        let kv =
            KeyValue { create_revision: self.revision, mod_revision: self.revision, ..*record };
        match is_delete {
            true => self.keys.remove(kv.key),
            false => self.keys.insert(kv.key.to_vec(), (self.revision, kv.to_bytes())),
        };
        Change { kv, is_delete }
    }

    /// The database after a compaction.
    fn database(&self) -> Result<rekindle_etcd::Backend<Vec<u8>>, Failure> {
        let records: BTreeMap<_, _> = self.keys.values().map(|(at, it)| (*at, it)).collect();
        backend(records.into_iter(), self.revision, Some(revision(self.revision)?))
    }
}

/// Fills an empty archive. Returns the time at which the week starts.
pub(crate) fn run(
    archive: &Archive,
    spool: &Path,
    files: &[String],
) -> Result<jiff::Timestamp, Failure> {
    let start = jiff::Timestamp::now().as_millisecond() / MINUTE * MINUTE - 7 * DAY;
    let (at_rest, minutes) = files.split_first().ok_or("a file is required")?;
    let mut cluster = Cluster { keys: BTreeMap::new(), revision: 1 };
    for record in split(&std::fs::read(at_rest)?)? {
        cluster.apply(&record);
    }
    let timeline = save(archive, &cluster.database()?, Moment(start), None)?;
    let mut writer = archive.claim(timeline, ObjectId([7; 16]), "bench", Moment(start))?;
    let mut log = Merged::new(&spool.join("journal"))?;
    let mut segment = SegmentBuilder::new(revision(cluster.revision + 1)?);
    let (key, value) = (b"/registry/leases/kube-system/kube-scheduler", &[7; 400]);
    let renewal = KeyValue { key, value, create_revision: 1, version: 1, ..KeyValue::default() };
    for minute in 0..7 * DAY / MINUTE {
        let (began, ended) = (minute * MINUTE, (minute + 1) * MINUTE);
        let file = minutes.get(usize::try_from(minute)?).map(std::fs::read).transpose()?;
        // Flushes that a prune deletes again need not all be written.
        let records = match &file {
            Some(file) => split(file)?,
            None if began >= 7 * DAY - UNPRUNED => vec![renewal; usize::try_from(MINUTE / FLUSH)?],
            None => vec![renewal; usize::from(ended % (20 * MINUTE) == 0)],
        };
        let per_flush = records.len().div_ceil(usize::try_from(MINUTE / FLUSH)?).max(1);
        for (flush, records) in (0..).zip(records.chunks(per_flush)) {
            let from = start + began + flush * FLUSH;
            for (number, record) in (1..).zip(records) {
                let at = from + number * FLUSH / i64::try_from(records.len())?;
                segment.add(&[cluster.apply(record)], Moment(at))?;
            }
            let now = Moment(from + FLUSH);
            log.append(&mut writer, &segment.take_segment(WITNESS, now)?, now)?;
        }
        let now = Moment(start + ended);
        if ended % BASE_INTERVAL == 0 {
            let journal = log.journal.view(timeline, revision(cluster.revision)?);
            if save(archive, &cluster.database()?, now, Some((spool, &journal)))? != timeline {
                return Err("a base backup started a new timeline".into());
            }
        }
        // The store's clock is not simulated, so only a prune without a grace period deletes.
        match 7 * DAY - ended {
            UNPRUNED => (0..2).try_for_each(|_| prune(archive, 0, now))?,
            left @ 1..UNPRUNED if left % DAY == 0 => prune(archive, GRACE_PERIOD_MS, now)?,
            _ => {}
        }
    }
    Ok(jiff::Timestamp::from_millisecond(start)?)
}

/// Prunes with the agent's default retention.
fn prune(archive: &Archive, grace_ms: i64, now: Moment) -> Result<(), Failure> {
    let (pitr_window, daily, weekly, monthly) = (Some(7 * DAY), 7, 4, 6);
    let policy = RetentionPolicy { pitr_window, daily, weekly, monthly, ..Default::default() };
    let request = PruneRequest { policy, max_deletions: usize::MAX, grace_ms, now };
    plan_prune(archive, &request)?.execute(archive)?;
    Ok(())
}

/// Copies every file of a directory to a bucket, and prints their number.
pub(crate) fn upload(directory: &str, url: &str, endpoint: &str) -> Result<(), Failure> {
    let (endpoint_url, variables) = (Some(endpoint.to_owned()), std::env::vars().collect());
    let options = StoreOptions { endpoint_url, variables, ..StoreOptions::default() };
    let from = &Store::scratch(Path::new(directory))?;
    let (to, listed) = (&Store::open(&Location::parse(url)?, &options)?, from.list("")?);
    std::thread::scope(|scope| {
        let shares = listed.chunks(listed.len().div_ceil(UPLOAD_THREADS).max(1)).map(|share| {
            scope.spawn(move || {
                share
                    .iter()
                    .try_for_each(|it| to.create(&it.name, from.read(&it.name, it.bytes)?.into()))
            })
        });
        for thread in Vec::from_iter(shares) {
            thread.join().map_err(|_| "an upload panicked")??;
        }
        println!("{}", listed.len());
        Ok(())
    })
}
