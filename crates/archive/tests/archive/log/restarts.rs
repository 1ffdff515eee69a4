//! A writer without the private key or a journal starts a new timeline. Readers join it to the
//! previous one, unless the cluster was rolled back.

use super::following::{Following, save_as};
use crate::keyspaces::{HOST, Keyspace, Saving, a_spool, advance, now_is, revision};
use rekindle_archive::format::TimelineId;
use rekindle_archive::points::Catalog;
use rekindle_archive::{
    Archive, EncryptionMode, Histories, Identity, Protection, PruneRequest, RetentionPolicy,
    RetentionReason, Store, plan_prune,
};

/// The revision of the disk image, and the end of the first timeline's log.
const IMAGE: i64 = 24;
const LOGGED: i64 = 34;

/// An encrypted archive whose `capture` has stopped and lost its spool.
struct Scene {
    capture: Following,
    reader: Archive,
    image: Keyspace,
}

fn write_up_to(keyspace: &mut Keyspace, prefix: &str, last: i64) {
    while keyspace.revision < last {
        keyspace.write(&[(&format!("/{prefix}/{}", keyspace.revision), false)], 20);
    }
}

fn histories(archive: &Archive) -> Histories {
    Catalog::read(archive).unwrap().histories().unwrap().clone()
}

impl Scene {
    fn new() -> Self {
        let owner = Identity::generate();
        let encryption = EncryptionMode::Recipients(vec![owner.public()]);
        let protection = Protection { encryption, signers: vec![] };
        let archive = Archive::init(Store::memory().unwrap(), now_is(), &protection).unwrap();
        let reader = archive.clone().with_identities(&[owner]).unwrap();
        let mut capture = Following::into(Saving { archive, spool: a_spool() });
        write_up_to(&mut capture.keyspace, "all", IMAGE);
        let image = capture.keyspace.clone();
        write_up_to(&mut capture.keyspace, "old", LOGGED);
        capture.follow();
        Self { capture, reader, image }
    }

    fn first(&self) -> TimelineId {
        self.capture.writer.timeline()
    }

    /// Starts a `capture` with an empty spool.
    fn restart(&self, cluster: &Keyspace) -> TimelineId {
        let timeline = self.save(cluster);
        self.capture.saving.archive.claim(timeline, HOST, "elsewhere", now_is()).unwrap();
        timeline
    }

    /// Takes a base backup on a host that knows nothing about the change log.
    fn save(&self, cluster: &Keyspace) -> TimelineId {
        let archive = &self.capture.saving.archive;
        let base = save_as(archive, cluster, a_spool().path(), (None, false)).unwrap();
        assert!(base.is_unconfirmed && base.facts.timeline != self.first());
        base.facts.timeline
    }

    /// Whether the link of a timeline is confirmed, or `None` if it has none.
    fn link(&self, timeline: TimelineId) -> Option<bool> {
        histories(&self.reader).link(timeline).map(|link| link.is_confirmed)
    }

    /// The decision of `--keep-last 1` about the first base backup.
    fn retention(&self) -> RetentionReason {
        let policy = RetentionPolicy { last: 1, ..RetentionPolicy::default() };
        let request = PruneRequest { policy, max_deletions: 100, grace_ms: 0, now: now_is() };
        plan_prune(&self.reader, &request).unwrap().bases.remove(0).1
    }
}

#[test]
fn a_restart_is_joined_and_a_rollback_is_not() {
    for is_rolled_back in [false, true] {
        for (last, compact) in [(LOGGED, 0), (LOGGED, LOGGED), (44, 0), (44, 30), (44, 40)] {
            let (scene, case) = (Scene::new(), format!("{is_rolled_back} {last} {compact}"));
            let mut cluster =
                if is_rolled_back { &scene.image } else { &scene.capture.keyspace }.clone();
            write_up_to(&mut cluster, "new", last);
            cluster.compact(compact);
            let second = scene.restart(&cluster);
            let (link, reason) = match is_rolled_back {
                true => (None, RetentionReason::RecentlyAbandoned),
                false => (Some(true), RetentionReason::NotRetained),
            };
            assert_eq!((scene.link(second), scene.retention()), (link, reason), "{case}");
            let without_key = histories(&scene.capture.saving.archive);
            assert!(!without_key.link(second).unwrap().is_confirmed, "{case}");
        }
    }
}

#[test]
fn a_rollback_without_new_writes_is_not_joined() {
    let scene = Scene::new();
    let second = scene.restart(&scene.image);
    assert_eq!(scene.link(second), None);
    assert!(histories(&scene.capture.saving.archive).link(second).is_none());
}

/// The last keys are gone. They were either deleted or lost in a rollback.
#[test]
fn a_junction_without_evidence_stays_unconfirmed() {
    let scene = Scene::new();
    let mut cluster = scene.capture.keyspace.clone();
    cluster.write(&[(&format!("/old/{}", LOGGED - 1), true)], 0);
    write_up_to(&mut cluster, "new", 44);
    cluster.compact(40);
    let second = scene.restart(&cluster);
    assert_eq!(scene.link(second), Some(false));
    assert_eq!(scene.retention(), RetentionReason::UnconfirmedRestart);
    let gaps: Vec<_> =
        histories(&scene.reader).gaps().iter().map(|it| (it.first, it.last)).collect();
    assert_eq!(gaps, [(revision(LOGGED + 1), revision(39))]);
}

#[test]
fn a_capture_that_outlives_the_new_timeline_is_joined() {
    let mut scene = Scene::new();
    let second = scene.save(&scene.capture.keyspace);
    assert_eq!(scene.retention(), RetentionReason::Captured);
    advance(60_000);
    write_up_to(&mut scene.capture.keyspace, "later", 44);
    scene.capture.follow();
    assert_eq!(scene.link(second), Some(true));
    assert_eq!(histories(&scene.reader).link(second).unwrap().previous_end, revision(44));
}

#[test]
fn timelines_split_by_the_first_release_are_joined() {
    let scene = Scene::new();
    let second = scene.restart(&scene.capture.keyspace);
    let (store, name) = (scene.reader.store(), format!("timelines/{second}/timeline.json"));
    let mut file: serde_json::Value =
        serde_json::from_slice(&store.read(&name, 10_000).unwrap()).unwrap();
    for (reason, link) in [
        ("nothing shows that the cluster has what was followed before", Some(true)),
        ("the cluster went back behind the newest base: it was restored", None),
    ] {
        file["reason"] = reason.into();
        store.remove(&name).unwrap();
        store.create(&name, file.to_string().into_bytes()).unwrap();
        assert_eq!(scene.link(second), link, "{reason}");
    }
}
