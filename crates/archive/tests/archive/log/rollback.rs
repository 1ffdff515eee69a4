//! etcd's disk is rolled back, so that the cluster reuses revisions that an encrypted archive already holds.

use super::following::{Following, save_as, save_plainly};
use crate::keyspaces::{
    CLUSTER, Keyspace, Saving, a_spool, cut, now, now_is, revision, verdict, witness,
};
use parking_lot::Mutex;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Catalog;
use rekindle_archive::{
    Archive, BaseComparison, BaseRequest, ContinuityNotice, ContinuityOptions, EncryptionMode,
    FindingKind, HistoryReader, Identity, Protection, PublishedBase, SegmentBuilder,
    SnapshotOrigin, Store, WriteProgress, prepare_base,
};
use std::path::Path;
use std::time::Duration;

/// The revision of the first base backup, of the disk image, and of the end of the log.
const BASE: i64 = 21;
const IMAGE: i64 = 24;
const LOGGED: i64 = 34;

/// An encrypted archive whose `capture` has stopped.
struct Scene {
    capture: Following,
    /// The archive with its private key.
    reader: Archive,
    /// The keyspace on the disk image.
    image: Keyspace,
}

/// Writes one key per revision. Two histories differ only in key names of equal length.
fn write_up_to(keyspace: &mut Keyspace, prefix: &str, last: i64) {
    while keyspace.revision < last {
        keyspace.write(&[(&format!("/{prefix}/{}", keyspace.revision), false)], 20);
    }
}

fn restarted(mut keyspace: Keyspace) -> Keyspace {
    keyspace.elections += 1;
    keyspace
}

impl Scene {
    fn new() -> Self {
        let owner = Identity::generate();
        let protection = Protection {
            encryption: EncryptionMode::Recipients(vec![owner.public()]),
            signers: vec![],
        };
        let archive = Archive::init(Store::memory().unwrap(), now_is(), &protection).unwrap();
        let reader = archive.clone().with_identities(&[owner]).unwrap();
        let mut capture = Following::into(Saving { archive, spool: a_spool() });
        write_up_to(&mut capture.keyspace, "all", IMAGE);
        let image = capture.keyspace.clone();
        write_up_to(&mut capture.keyspace, "old", LOGGED);
        capture.follow();
        Self { capture, reader, image }
    }

    fn archive(&self) -> &Archive {
        &self.capture.saving.archive
    }

    fn spool(&self) -> &Path {
        self.capture.saving.spool.path()
    }

    /// The cluster at a revision, with or without a rollback.
    fn cluster(&self, is_rolled_back: bool, last: i64) -> Keyspace {
        let mut keyspace =
            if is_rolled_back { &self.image } else { &self.capture.keyspace }.clone();
        write_up_to(&mut keyspace, "new", last);
        keyspace
    }

    fn is_same_timeline(&self, base: &PublishedBase) -> bool {
        base.facts.timeline == self.capture.writer.timeline()
    }

    /// Whether restoring a revision from the base backup of another is contradicted.
    fn is_contradicted(&self, base: i64, to: i64) -> bool {
        let listing = self.reader.list().unwrap();
        let entry = listing.bases.iter().find(|it| it.header.facts.last.get() == base).unwrap();
        let found = self.reader.check_point(&listing, entry, revision(to)).unwrap();
        assert!(found.not_compared.iter().all(|it| it.error.is_none()), "{found:?}");
        !found.conflicts.is_empty()
    }

    fn findings(&self) -> Vec<FindingKind> {
        verdict(&self.reader, now_is()).unwrap().findings.iter().map(|it| it.kind).collect()
    }
}

/// What `rekindle save` does.
struct Save<'a> {
    archive: &'a Archive,
    reader: &'a Archive,
    spool: &'a Path,
    full: bool,
    notify: &'a (dyn Fn(ContinuityNotice) + Sync),
}

impl<'a> Save<'a> {
    fn without_key(archive: &'a Archive, spool: &'a Path) -> Self {
        Self { archive, reader: archive, spool, full: false, notify: &|_| {} }
    }

    fn run(&self, keyspace: &Keyspace) -> PublishedBase {
        let Self { archive, reader, spool, full, notify } = *self;
        let (member, etcd, state) = (witness().member, String::new(), now());
        let origin = SnapshotOrigin {
            cluster: CLUSTER,
            member,
            etcd_version: etcd,
            state_at: state,
            is_linearizable: true,
        };
        let progress = WriteProgress { bytes_done: &0.into(), stop: &false.into() };
        let (clock, logged) = (move || state, &archive.log_ranges().unwrap());
        let continuity = Some(ContinuityOptions { reader, wait: Duration::ZERO, notify });
        let plain = BaseRequest::new(archive, &origin, &clock, progress);
        let request =
            BaseRequest { table_dir: Some(spool), continuity, prior_log: logged, full, ..plain };
        prepare_base(&request, &keyspace.backend()).unwrap().publish(now()).unwrap()
    }
}

#[test]
fn a_save_joins_a_timeline_only_if_the_log_agrees() {
    for is_rolled_back in [false, true] {
        for compact in [0, 30, 40] {
            for (has_journal, full) in [(true, false), (true, true), (false, false)] {
                let case = format!("{is_rolled_back} {compact} {has_journal} {full}");
                let (scene, elsewhere) = (Scene::new(), a_spool());
                let mut cluster = scene.cluster(is_rolled_back, 44);
                cluster.compact(compact);
                let plain = Save { full, ..Save::without_key(scene.archive(), scene.spool()) };
                let with_key = Save { reader: &scene.reader, spool: elsewhere.path(), ..plain };
                let base = if has_journal { plain } else { with_key }.run(&cluster);
                assert_eq!(scene.is_same_timeline(&base), !is_rolled_back, "{case}");
                if has_journal && !full && !is_rolled_back {
                    assert!(matches!(base.comparison, BaseComparison::Agreed { .. }), "{case}");
                }
                assert_eq!(scene.findings(), [], "{case}");
            }
        }
    }
}

#[test]
fn a_save_without_evidence_starts_one_timeline_and_stays_incremental() {
    for is_rolled_back in [false, true] {
        let scene = Scene::new();
        std::fs::remove_dir_all(scene.spool().join("journal")).unwrap();
        let save = Save::without_key(scene.archive(), scene.spool());
        let [first, second] =
            [44, 50].map(|last| save.run(&restarted(scene.cluster(is_rolled_back, last))));
        assert!(!scene.is_same_timeline(&first));
        assert!(
            matches!(first.comparison, BaseComparison::Agreed { .. }),
            "{:?}",
            first.comparison
        );
        assert_eq!(second.facts.timeline, first.facts.timeline);
        assert_eq!(scene.findings(), []);
    }
}

/// The timeline ends with a base backup that this host cannot read, and etcd has restarted since.
#[test]
fn a_save_does_not_continue_an_unreadable_base_backup_after_an_election() {
    for has_restarted in [false, true] {
        let (scene, elsewhere) = (Scene::new(), a_spool());
        Save::without_key(scene.archive(), scene.spool()).run(&scene.capture.keyspace);
        let cluster = scene.cluster(has_restarted, 44);
        let cluster = if has_restarted { restarted(cluster) } else { cluster };
        let base = Save::without_key(scene.archive(), elsewhere.path()).run(&cluster);
        assert_eq!(scene.is_same_timeline(&base), !has_restarted);
        assert_eq!(scene.findings(), []);
    }
}

/// A virtual machine that is rolled back with its memory holds no election.
#[test]
fn without_an_election_the_sizes_of_segments_decide() {
    for is_rolled_back in [false, true] {
        let (scene, elsewhere) = (Scene::new(), a_spool());
        let mut cluster = scene.cluster(is_rolled_back, 0);
        write_up_to(&mut cluster, "longer", 44);
        let base = Save::without_key(scene.archive(), elsewhere.path()).run(&cluster);
        assert_eq!(scene.is_same_timeline(&base), !is_rolled_back);
    }
}

#[test]
fn a_running_capture_confirms_the_timeline_but_its_backlog_does_not() {
    for (offset, confirms) in [(60_000, true), (-60_000, false)] {
        let (mut scene, elsewhere) = (Scene::new(), a_spool());
        let (archive, cluster) = (scene.archive().clone(), restarted(scene.cluster(false, 44)));
        let (writer, at) = (Mutex::new(&mut scene.capture.writer), Moment(now_is().0 + offset));
        let notify = |notice| {
            if let ContinuityNotice::Waiting(_) = notice {
                let heartbeat =
                    SegmentBuilder::new(revision(LOGGED + 1)).take_segment(witness(), at).unwrap();
                writer.lock().append(&heartbeat, at).unwrap();
            }
        };
        let save = Save { notify: &notify, ..Save::without_key(&archive, elsewhere.path()) };
        let base = save.run(&cluster);
        assert_eq!(scene.is_same_timeline(&base), confirms);
    }
}

#[test]
fn a_save_does_not_wait_for_an_idle_capture() {
    let (scene, elsewhere, notices) = (Scene::new(), a_spool(), Mutex::new(Vec::new()));
    let notify = |notice| notices.lock().push(notice);
    let save = Save { notify: &notify, ..Save::without_key(scene.archive(), elsewhere.path()) };
    let base = save.run(&restarted(scene.cluster(false, LOGGED)));
    assert!(base.is_unconfirmed);
    assert_eq!(*notices.lock(), [ContinuityNotice::Unconfirmed(scene.capture.writer.timeline())]);
}

/// `--full` does not build on the digest table, but the table still shows that the cluster went back.
#[test]
fn a_full_save_is_compared_with_the_last_base_backup() {
    for is_rolled_back in [false, true] {
        let scene = Scene::new();
        let save = Save::without_key(scene.archive(), scene.spool());
        save.run(&scene.capture.keyspace);
        std::fs::remove_dir_all(scene.spool().join("journal")).unwrap();
        let base = Save { full: true, ..save }.run(&scene.cluster(is_rolled_back, 44));
        assert_eq!(scene.is_same_timeline(&base), !is_rolled_back);
    }
}

// The remaining tests save without a continuity check, as the released version did.

#[test]
fn a_log_that_a_later_base_backup_contradicts_is_found() {
    for is_rolled_back in [false, true] {
        for compact in [0, 30, 40] {
            let scene = Scene::new();
            let mut cluster = scene.cluster(is_rolled_back, 44);
            cluster.compact(compact);
            let base = save_plainly(scene.archive(), &cluster, scene.spool()).unwrap();
            assert!(scene.is_same_timeline(&base));
            assert_eq!(
                scene.findings(),
                Vec::from_iter(is_rolled_back.then_some(FindingKind::Forked))
            );
            for to in BASE..=LOGGED {
                assert_eq!(scene.is_contradicted(BASE, to), is_rolled_back && to > IMAGE, "{to}");
            }
            assert!(!scene.is_contradicted(44, 44));
            let (timeline, last) = (base.facts.timeline, revision(44));
            let doubts = scene.reader.versions(&[(timeline, last)], b"/old/30").unwrap().warnings;
            assert_eq!(doubts.len(), usize::from(is_rolled_back));
            let show = |_, _: &[u8]| Ok::<_, rekindle_archive::Error>(());
            let catalog = Catalog::read(&scene.reader).unwrap();
            let history = HistoryReader::new(&catalog).unwrap();
            let shown = history.for_each_change(timeline, revision(BASE), revision(LOGGED), show);
            assert_eq!(shown.unwrap(), !is_rolled_back);
        }
    }
}

/// The first difference that compaction left is after the revision to restore.
#[test]
fn compaction_does_not_hide_the_start_of_a_conflict() {
    let scene = Scene::new();
    let mut cluster = scene.image.clone();
    (0..20).for_each(|_| cluster.write(&[("/lock", false)], 20));
    cluster.compact(32);
    save_plainly(scene.archive(), &cluster, scene.spool()).unwrap();
    assert!(scene.is_contradicted(BASE, IMAGE + 1));
    assert!(!scene.is_contradicted(BASE, IMAGE));
}

#[test]
fn a_log_does_not_continue_a_base_backup_of_another_history() {
    let scene = Scene::new();
    save_as(scene.archive(), &scene.cluster(true, 30), scene.spool(), (None, true)).unwrap();
    assert!(scene.is_contradicted(30, LOGGED));
    assert!(!scene.is_contradicted(30, 30));
    assert_eq!(scene.findings(), [FindingKind::Forked]);
}

#[test]
fn the_log_after_the_new_base_backup_stays_usable() {
    let mut scene = Scene::new();
    save_plainly(scene.archive(), &scene.cluster(true, 44), scene.spool()).unwrap();
    let later = cut(&scene.cluster(true, 50), 45, 50);
    scene.capture.writer.append(&later, now()).unwrap();
    assert!(!scene.is_contradicted(44, 50));
}

#[test]
fn base_backups_of_two_histories_contradict_each_other() {
    let scene = Scene::new();
    scene.capture.try_save(&scene.capture.keyspace, Some(&scene.capture.view())).unwrap();
    save_plainly(scene.archive(), &scene.cluster(true, 44), a_spool().path()).unwrap();
    assert_eq!(scene.findings(), [FindingKind::Forked]);
    for (base, to) in [(BASE, 30), (LOGGED, 30), (LOGGED, LOGGED)] {
        assert!(scene.is_contradicted(base, to), "{base} {to}");
    }
    assert!(!scene.is_contradicted(LOGGED, IMAGE));
}

#[test]
fn a_comparison_that_cannot_run_is_reported() {
    let scene = Scene::new();
    let mut cluster = scene.image.clone();
    (0..20).for_each(|_| {
        cluster.write(&[("/all/21", false), ("/all/22", true), ("/all/23", true)], 1);
    });
    cluster.compact(40);
    let base = save_plainly(scene.archive(), &cluster, scene.spool()).unwrap();
    let skipped = verdict(&scene.reader, now_is()).unwrap().not_compared;
    assert_eq!(skipped.into_keys().collect::<Vec<_>>(), [base.name]);

    // Without the private key nothing can be read.
    let listing = scene.archive().list().unwrap();
    let found = scene.archive().check_point(&listing, &listing.bases[0], revision(30)).unwrap();
    assert!(found.not_compared[0].error.is_some());
}

#[test]
fn a_log_whose_end_cannot_be_compared_is_reported() {
    let scene = Scene::new();
    let mut cluster = scene.image.clone();
    // The records up to the disk image survive the compaction and agree. None after it does.
    (0..20).for_each(|_| cluster.write(&[("/hot", false)], 1));
    cluster.compact(40);
    let base = save_plainly(scene.archive(), &cluster, scene.spool()).unwrap();
    let skipped = verdict(&scene.reader, now_is()).unwrap().not_compared;
    assert_eq!(skipped.into_keys().collect::<Vec<_>>(), [base.name]);
}
