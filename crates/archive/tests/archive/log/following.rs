//! Simulates the capture of a cluster into an archive, without a server.

use crate::keyspaces::{
    CLUSTER, HOST, Keyspace, Saving, a_spool, advance, cut, now, now_is, revision,
};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseComparison, BaseRequest, Error, Journal, JournalView, LogRange, LogWriter,
    MergeScheduler, PublishedBase, SnapshotOrigin, Store, WriteProgress, WrittenSegment,
    prepare_base,
};
use rekindle_etcd::MemberId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// A simulated cluster that is captured into an archive.
pub struct Following {
    pub saving: Saving,
    pub keyspace: Keyspace,
    pub journal: Journal,
    pub writer: LogWriter,
    /// The last captured revision.
    pub end: i64,
}

impl Following {
    pub fn new() -> Self {
        Self::into(Saving::new())
    }

    pub fn into(saving: Saving) -> Self {
        let mut keyspace = Keyspace::new();
        for number in 0..20 {
            keyspace.write(&[(&format!("/key/{}", number % 7), false)], 200);
        }
        let base = saving.save(&keyspace);
        let journal = Journal::open(&saving.spool.path().join("journal"), 1 << 30).unwrap();
        let writer = saving.archive.claim(base.facts.timeline, HOST, "here", now()).unwrap();
        let end = keyspace.revision;
        Self { saving, keyspace, journal, writer, end }
    }

    pub fn write(&mut self, count: i64) {
        for number in 0..count {
            let number = self.keyspace.revision + number;
            let changes = [
                (&*format!("/key/{}", number % 7), number % 5 == 0),
                ("/always", false),
                (&*format!("/other/{}", number % 3), number % 4 == 0),
            ];
            self.keyspace.write(&changes[..1 + (number as usize) % 3], 300);
        }
    }

    /// Appends the new revisions to the log.
    pub fn follow(&mut self) -> WrittenSegment {
        let cut = cut(&self.keyspace, self.end + 1, self.keyspace.revision);
        self.end = self.keyspace.revision;
        self.journal.add(&cut).unwrap();
        self.writer.append(&cut, now()).unwrap()
    }

    /// Restarts the capture, as after a reboot of the host.
    pub fn restart(self) -> Self {
        let Self { saving, keyspace, journal, writer, end } = self;
        let timeline = writer.timeline();
        drop((journal, writer));
        let directory = saving.spool.path().join("journal");
        let journal = Journal::open(&directory, 1 << 30).unwrap();
        let writer = saving.archive.claim(timeline, HOST, "here", now()).unwrap();
        Self { saving, keyspace, journal, writer, end }
    }

    pub fn view(&self) -> JournalView {
        self.journal.view(self.writer.timeline(), revision(self.end))
    }

    pub fn try_save(
        &self,
        keyspace: &Keyspace,
        log: Option<&JournalView>,
    ) -> Result<PublishedBase, Error> {
        save(&self.saving.archive, keyspace, self.saving.spool.path(), log)
    }
}

pub fn save(
    archive: &Archive,
    keyspace: &Keyspace,
    tables: &Path,
    log: Option<&JournalView>,
) -> Result<PublishedBase, Error> {
    save_as(archive, keyspace, tables, (log, true))
}

/// Saves as a capture that knows of no base backup and does not write the log yet.
pub fn save_first(
    archive: &Archive,
    keyspace: &Keyspace,
    tables: &Path,
) -> Result<PublishedBase, Error> {
    save_knowing(archive, keyspace, tables, (None, false, true), &[])
}

/// Saves as `rekindle save` does: without capturing, and after listing the log before its first
/// request to the cluster.
pub fn save_plainly(
    archive: &Archive,
    keyspace: &Keyspace,
    tables: &Path,
) -> Result<PublishedBase, Error> {
    save_knowing(archive, keyspace, tables, (None, true, false), &archive.log_ranges()?)
}

/// Saves with the given knowledge of the log: a journal view, and whether the log is claimed to
/// belong to this timeline.
pub fn save_as(
    archive: &Archive,
    keyspace: &Keyspace,
    tables: &Path,
    (log, followed): (Option<&JournalView>, bool),
) -> Result<PublishedBase, Error> {
    save_knowing(archive, keyspace, tables, (log, followed, false), &[])
}

fn save_knowing(
    archive: &Archive,
    keyspace: &Keyspace,
    tables: &Path,
    (log, followed, first): (Option<&JournalView>, bool, bool),
    logged: &[LogRange],
) -> Result<PublishedBase, Error> {
    let (cluster, member) = (CLUSTER, MemberId(2));
    let (etcd, state) = ("3.6.16".to_owned(), now());
    let origin = SnapshotOrigin {
        cluster,
        member,
        etcd_version: etcd,
        state_at: state,
        is_linearizable: true,
    };
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let at = now();
    let clock = move || at;
    let plain = BaseRequest::new(archive, &origin, &clock, progress);
    let request = BaseRequest {
        table_dir: Some(tables),
        journal: log,
        is_continuous: followed,
        prior_log: logged,
        expects_first: first,
        ..plain
    };
    prepare_base(&request, &keyspace.backend())?.publish(now())
}

pub fn agreed(base: &PublishedBase) -> rekindle_archive::RecordCounts {
    match &base.comparison {
        BaseComparison::Agreed { counts, .. } => *counts,
        other => panic!("{other:?}"),
    }
}

/// Captures the same keyspace into a new archive.
pub fn again(keyspace: &Keyspace) -> Following {
    let mut following = Following::new();
    following.keyspace = keyspace.clone();
    following.follow();
    following
}

/// Captures for `hours` hours and merges segments when due. Returns the time of each revision.
pub fn follow_and_merge(following: &mut Following, hours: i64) -> BTreeMap<i64, Moment> {
    let (mut merging, mut came) = (MergeScheduler::default(), BTreeMap::new());
    merging.load_unmerged(&following.writer.merger(), &following.view()).unwrap();
    for _ in 0..hours * 60 {
        following.write(1);
        let written = following.follow();
        let kept = following.journal.newest().unwrap().clone();
        came.insert(kept.last.get(), kept.state_at);
        merging.record_segment(kept, written);
        advance(60_000);
        merge_due(following, &mut merging);
    }
    came
}

/// Merges all that is due.
pub fn merge_due(following: &Following, merging: &mut MergeScheduler) {
    while let Some(merge) = merging.next_due(now_is()) {
        let merged = following.writer.merger().merge(&merge, now);
        merging.record_result(&merge, merged, now_is());
    }
}

/// Names of all segments.
pub fn segments(archive: &Archive) -> BTreeSet<String> {
    let listed = archive.store().list("timelines").unwrap().into_iter().map(|it| it.name);
    listed.filter(|name| name.ends_with(".seg")).collect()
}

pub fn of_level(segments: &BTreeSet<String>, level: u8) -> usize {
    segments.iter().filter(|name| name.contains(&format!("/log/{level}/"))).count()
}

/// Returns a temporary directory, the path of an archive in it, and that archive.
pub fn a_place() -> (tempfile::TempDir, std::path::PathBuf, Saving) {
    let directory = a_spool();
    let place = directory.path().join("archive");
    std::fs::create_dir(&place).unwrap();
    let mut saving = Saving::new();
    let store = Store::directory(&place).unwrap();
    saving.archive = Archive::init_unencrypted(store, now()).unwrap();
    (directory, place, saving)
}
