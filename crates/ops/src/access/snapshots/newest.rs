//! Decides whether the newest of several snapshots is the one to restore.
//!
//! It is not if an earlier snapshot has a higher revision, unless a restore has replaced that
//! snapshot's history: etcd was then started empty or rolled back, and backed up again.

use super::{SnapshotHistory, Storage};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::text::count;
use rekindle_etcd::Revision;
use rekindle_os::command::quote_for_display;
use rekindle_protocol::diagnostics::PointCandidate;
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of earlier histories that are examined.
const HISTORIES_MAX: usize = 8;

/// Downloads and unpacks the snapshot at a path or URL, to read its history.
pub(crate) type Unpack<'a> = &'a dyn Fn(&str) -> Result<SnapshotHistory, Failure>;

/// Snapshots of one cluster, of which Rekindle selects one.
pub(crate) struct SnapshotList {
    /// Where the snapshots are stored.
    pub storage: Storage,
    /// The names in `storage`, newest first.
    pub names: Vec<String>,
    /// The names that are known to be the last ones before a rollback.
    pub marked: BTreeSet<String>,
}

/// The last snapshot of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LastSnapshot {
    /// The path or URL.
    pub location: String,
    /// The revision of the snapshot.
    pub revision: Revision,
}

/// The newest snapshot of a list.
pub(crate) struct NewestSnapshot {
    /// The path or URL.
    pub location: String,
    /// Why it must not be restored unless the user names it.
    pub refusal: Option<Failure>,
}

impl SnapshotList {
    /// The newest snapshot, if there is one. Without `unpack`, compressed snapshots are not compared.
    pub(crate) fn newest(
        mut self,
        context: &Context,
        unpack: Option<Unpack<'_>>,
    ) -> Result<Option<NewestSnapshot>, Failure> {
        let Some(name) = self.names.first() else { return Ok(None) };
        let location = self.storage.location(name);
        if self.names.len() == 1 {
            return Ok(Some(NewestSnapshot { location, refusal: None }));
        }
        let mut reader = Reader::new(context, &self.storage, unpack);
        let newest = reader.read(&self.names.remove(0))?;
        let mut refusal = None;
        if let Some(newest) = newest {
            let revision = newest.lineage.revision();
            let longer = self.longer_histories(&mut reader, newest)?;
            refusal = refuse(&longer, &LastSnapshot { location: location.clone(), revision });
        }
        reader.warn_of_skipped();
        Ok(Some(NewestSnapshot { location, refusal }))
    }

    /// The snapshot to restore instead of one that was just saved. Only a list with a marked
    /// snapshot is examined, so that a routine save reads nothing.
    pub(crate) fn recommended_instead_of(
        &self,
        context: &Context,
        saved: SnapshotHistory,
    ) -> Option<LastSnapshot> {
        if self.marked.is_empty() {
            return None;
        }
        let mut reader = Reader::new(context, &self.storage, None);
        self.longer_histories(&mut reader, saved).ok()?.into_iter().next()
    }

    /// The last snapshots of the histories that reached further than `newest`, furthest first.
    fn longer_histories(
        &self,
        reader: &mut Reader<'_>,
        newest: SnapshotHistory,
    ) -> Result<Vec<LastSnapshot>, Failure> {
        let reached = newest.lineage.revision();
        let (mut last, mut start, mut longer) = (newest, 0, Vec::new());
        for _ in 0..HISTORIES_MAX {
            let earlier = self.names.get(start..).unwrap_or_default();
            let Some((index, previous)) = self.previous_history(reader, &last, earlier)? else {
                break;
            };
            let revision = previous.lineage.revision();
            if let Some(name) = earlier.get(index).filter(|_| revision > reached) {
                longer.push(LastSnapshot { location: self.storage.location(name), revision });
            }
            (last, start) = (previous, start + index + 1);
        }
        longer.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.revision));
        Ok(longer)
    }

    /// Finds the newest of the `earlier` snapshots that `last` does not continue, and returns it with
    /// its index. There is none if the history of `last` began with a restore, which is a decision
    /// to give up the ones before it.
    ///
    /// It samples the list at growing distances, and then bisects.
    fn previous_history(
        &self,
        reader: &mut Reader<'_>,
        last: &SnapshotHistory,
        earlier: &[String],
    ) -> Result<Option<(usize, SnapshotHistory)>, Failure> {
        let growth =
            |index: usize| if reader.has_unpacked { 7 * (index + 1) } else { index / 4 + 1 };
        let samples: BTreeSet<_> =
            std::iter::successors(Some(0), |index| Some(index + growth(*index)))
                .take_while(|index| *index < earlier.len())
                .chain(earlier.len().checked_sub(1))
                .collect();
        // The snapshots between the oldest continued one and the newest other one.
        let mut unknown: Vec<_> = earlier.iter().enumerate().collect();
        let (mut oldest_continued, mut found) = (None, None);
        loop {
            let oldest = oldest_continued.as_ref().unwrap_or(last);
            // The evidence of a restore is strongest in the first snapshots after it.
            if oldest.is_restored {
                return Ok(None);
            }
            let is_sample = |(index, name): &(usize, &String)| {
                samples.contains(index) || self.marked.contains(*name)
            };
            let next = match found {
                Some(_) => unknown.len().checked_sub(1).map(|end| end / 2),
                None => unknown.iter().position(is_sample),
            };
            let Some(next) = next else { return Ok(found) };
            let (index, name) = unknown.remove(next);
            let Some(other) = reader.read(name)? else { continue };
            if [last, oldest].iter().any(|later| other.lineage.is_abandoned_by(&later.lineage)) {
                unknown.truncate(next);
                found = Some((index, other));
            } else {
                unknown.drain(..next);
                oldest_continued = Some(other);
            }
        }
    }
}

/// Reads the histories of snapshots, and skips the unreadable ones.
struct Reader<'a> {
    context: &'a Context,
    storage: &'a Storage,
    unpack: Option<Unpack<'a>>,
    /// Whether a snapshot had to be read in full, so that fewer of them should be sampled.
    has_unpacked: bool,
    /// The reason why a snapshot could not be read, by name.
    skipped: BTreeMap<String, String>,
}

impl<'a> Reader<'a> {
    fn new(context: &'a Context, storage: &'a Storage, unpack: Option<Unpack<'a>>) -> Self {
        Self { context, storage, unpack, has_unpacked: false, skipped: BTreeMap::new() }
    }

    /// Fails only if the user interrupts.
    fn read(&mut self, name: &str) -> Result<Option<SnapshotHistory>, Failure> {
        match self.try_read(name) {
            Err(failure) if failure.code != Code::Interrupted => {
                self.skipped.insert(name.to_owned(), failure.message);
                Ok(None)
            }
            result => result,
        }
    }

    fn try_read(&mut self, name: &str) -> Result<Option<SnapshotHistory>, Failure> {
        let Some(stored) = self.storage.inspect(name, None)? else { return Ok(None) };
        match (stored.lineage, self.unpack) {
            (Some(lineage), _) => {
                Ok(Some(SnapshotHistory { lineage, is_restored: stored.is_restored }))
            }
            (None, Some(unpack)) => {
                self.has_unpacked = true;
                unpack(&self.storage.location(name)).map(Some)
            }
            (None, None) => Err(Failure::new(
                Code::BadData,
                "the file is corrupt, compressed, or was encrypted by another program",
            )),
        }
    }

    fn warn_of_skipped(&self) {
        if let Some((name, reason)) = self.skipped.last_key_value() {
            self.context.warn(format!(
                "cannot compare {} with the others to detect a cluster rollback, including {}: \
                 {reason}",
                count(self.skipped.len(), "snapshot"),
                self.storage.location(name)
            ));
        }
    }
}

/// The refusal of the `newest` snapshot, if there are `longer` histories.
fn refuse(longer: &[LastSnapshot], newest: &LastSnapshot) -> Option<Failure> {
    let best = longer.first()?;
    let message = format!(
        "data may be missing from the newest snapshot (revision {}), because an older one has a \
         higher revision ({}). etcd was started empty or rolled back",
        newest.revision, best.revision
    );
    let mut failure = Failure::refused(message).of_kind(FailureKind::Ambiguous);
    for snapshot in longer.iter().chain([newest]) {
        let which = if snapshot == newest {
            "the newest snapshot"
        } else {
            "the last snapshot before etcd was emptied or rolled back"
        };
        let description = format!("revision {}, {which}", snapshot.revision);
        let (point, recommended) = (snapshot.location.clone(), snapshot == best);
        let mark = if recommended { " (recommended)" } else { "" };
        failure = failure.append(&format!("  {}  {description}{mark}", quote_for_display(&point)));
        failure.candidates.push(PointCandidate { point, description, recommended });
    }
    Some(failure.remedy(format!(
        "run the command again with the path of one snapshot file, not the folder:\n  - If etcd \
         was emptied on purpose, use the newest snapshot.\n  - Otherwise, use {}",
        quote_for_display(&best.location)
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::recording::test_context;
    use rekindle_etcd::Lineage;
    use std::cell::Cell;

    /// A snapshot with this revision and raft index.
    fn history((revision, index): (i64, u64)) -> SnapshotHistory {
        let text = format!("[1,{revision},[{index},2],[0,0],[],[]]");
        SnapshotHistory::of_lineage(Lineage::parse(text.as_bytes()).unwrap())
    }

    /// Snapshots of a cluster that was started empty, at these revisions.
    fn started_empty(revisions: impl IntoIterator<Item = i64>) -> Vec<(i64, u64)> {
        revisions.into_iter().map(|revision| (revision, revision.unsigned_abs() + 10)).collect()
    }

    /// The revisions of the candidates, and the number of reads, for compressed snapshots that are
    /// given oldest first. Revision 0 stands for a corrupt snapshot.
    fn candidates(snapshots: &[(i64, u64)], marked: &[usize]) -> (Vec<i64>, usize) {
        let folder = tempfile::tempdir().unwrap();
        let name = |number: usize| folder.path().join(number.to_string()).display().to_string();
        let names: Vec<_> = (0..snapshots.len()).rev().map(name).collect();
        names.iter().for_each(|name| std::fs::write(name, "compressed").unwrap());
        let find =
            |path: &str| snapshots[path.rsplit('/').next().unwrap().parse::<usize>().unwrap()];
        let reads = Cell::new(0);
        let unpack = |path: &str| {
            reads.set(reads.get() + 1);
            let found = Some(find(path)).filter(|(revision, _)| *revision > 0);
            found.map(history).ok_or_else(|| Failure::new(Code::BadData, "corrupt"))
        };
        let marked = marked.iter().copied().map(name).collect();
        let list = SnapshotList { storage: Storage::Files, names, marked };
        let refusal = list.newest(&test_context(), Some(&unpack)).unwrap().unwrap().refusal;
        let listed = refusal.map(|failure| failure.candidates).unwrap_or_default();
        assert!(listed.iter().enumerate().all(|(at, it)| it.recommended == (at == 0)));
        (listed.iter().map(|candidate| find(&candidate.point).0).collect(), reads.get())
    }

    #[test]
    fn only_a_longer_history_that_no_restore_replaced_is_a_rival() {
        let old = started_empty([50, 100]);
        for (case, later, want) in [
            ("continued", started_empty([100, 200]), vec![]),
            ("emptied", started_empty([1]), vec![100, 1]),
            ("emptied, and saved often", started_empty([1, 1, 3, 60]), vec![100, 60]),
            ("emptied twice", started_empty([9, 2, 5]), vec![100, 9, 5]),
            (
                "emptied twice, and further than the first time",
                started_empty([3, 2, 5]),
                vec![100, 5],
            ),
            ("emptied, and has passed the old revision", started_empty([1, 101]), vec![]),
            ("a corrupt snapshot in between", started_empty([0, 1]), vec![100, 1]),
            ("restored", vec![(1, 4), (50, 3)], vec![]),
            ("restored, and then mostly idle", vec![(50, 3), (51, 900)], vec![]),
            ("restored, and then emptied", vec![(50, 3), (60, 13), (1, 4)], vec![60, 1]),
        ] {
            assert_eq!(candidates(&[old.clone(), later].concat(), &[]).0, want, "{case}");
        }
    }

    #[test]
    fn a_large_folder_is_only_sampled() {
        let (healthy, reads) = candidates(&started_empty(2..1000), &[]);
        assert!(healthy.is_empty() && reads <= 6, "{reads}");
        let (emptied, reads) = candidates(&started_empty((2..700).chain(1..300)), &[]);
        assert!(emptied == [699, 299] && reads <= 20, "{emptied:?} {reads}");
    }

    /// The newest snapshot continues all others but one, which no sample hits.
    #[test]
    fn a_marker_reveals_a_short_history() {
        let snapshots = started_empty((2..50).chain([900]).chain(50..70));
        assert_eq!(candidates(&snapshots, &[48]).0, [900, 69]);
    }
}
