//! A restore point is planned from one listing, and whatever needs a later state lists again.

use super::generator::Event::{Capture, Save, Write};
use super::generator::{Generator, START, generate};
use super::keyspaces::{all_of, forget, verdict};
use rekindle_archive::points::{Position, Selector};
use rekindle_archive::{Archive, BaseRecords, Error, Store, objects_to_read};
use rekindle_etcd::Revision;
use rekindle_ops::restore::data_dir::later_changes;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_ops::runtime::recording::{Answer, RecordingUi};
use rekindle_ops::runtime::time::now;
use rekindle_ops::source::{ArchivePoint, AuthPolicy};
use rekindle_testkit::fault_store::{FaultStore, Op};

fn empty_archive() -> Archive {
    Archive::init_unencrypted(Store::memory().unwrap(), START).unwrap()
}

fn open(archive: &Archive, at: Position) -> ArchivePoint {
    let (_, context) = RecordingUi::with_context(Answer::No);
    let (keys, selector) = (ReadKeyOptions::default(), Selector { at, ..Selector::default() });
    ArchivePoint::open(&context, archive.clone(), &keys, &selector, AuthPolicy::Enforce(None))
        .unwrap()
}

#[test]
fn a_plan_lists_the_base_backups_the_marks_and_the_log_once() {
    let objects = FaultStore::in_memory();
    let store = Store::from_backend(objects.clone(), "counted").unwrap();
    let archive = Archive::init_unencrypted(store, START).unwrap();
    let script = [Write(1), Capture, Write(2), Write(2), Save, Write(2), Save, Write(2)];
    let contents = generate(&archive, &script);
    let (_, context) = RecordingUi::with_context(Answer::No);
    let oldest = Position::Revision(Revision::new(3).unwrap());
    for at in [Position::Latest, oldest, Position::Time(contents.times[3])] {
        let before = objects.log().len();
        let point = open(&archive, at);
        let ArchivePoint { archive, entry, base, tail, .. } = &point;
        later_changes::describe(&context, &point);
        archive.highest_revision().unwrap();
        archive.compact_revision_at(entry.timeline(), point.revision()).unwrap();
        objects_to_read(archive, entry, base, tail.as_ref()).unwrap();
        let listings =
            objects.log().split_off(before).into_iter().filter(|(op, _)| *op == Op::List);
        let mut folders: Vec<_> = listings.map(|(_, folder)| folder).collect();
        folders.retain(|folder| folder.starts_with("timelines") || folder == "prune");
        folders.sort();
        assert_eq!(folders, ["prune", "timelines", "timelines"], "{at:?}");
    }
}

#[test]
fn a_second_look_and_a_verification_see_later_backups() {
    let archive = empty_archive();
    let mut generator = Generator::new(&archive);
    [Write(1), Capture, Write(2)].into_iter().for_each(|event| generator.apply(event));
    let point = open(&archive, Position::Latest);
    [Save, Write(2)].into_iter().for_each(|event| generator.apply(event));
    let (cached, later) = (&point.archive, point.revision().later(2).unwrap());
    assert_eq!(cached.highest_revision().unwrap(), point.revision());
    assert_eq!(cached.uncached().highest_revision().unwrap(), later);
    assert_eq!(open(cached, Position::Latest).revision(), later);
    let verified = verdict(cached, now()).unwrap();
    assert_eq!(verified.points.len(), 2);
    archive.save_verdict(&verified, now()).unwrap();
    assert_eq!(cached.known_lost_bases(), []);
}

/// A listing can miss a segment that is written while it runs, and have the next one.
#[test]
fn a_gap_in_the_listing_is_not_lost_data() {
    let archive = empty_archive();
    generate(&archive, &[Write(1), Capture, Write(2), Write(2)]);
    let store = archive.store();
    let mut listed = store.list("timelines").unwrap().into_iter();
    let first = listed.find(|object| object.name.ends_with(".seg")).unwrap();
    let bytes = store.read(&first.name, first.bytes).unwrap();
    store.remove(&first.name).unwrap();
    let cached = archive.with_cached_listing().unwrap();
    let entry = &archive.list().unwrap().bases[0];
    assert!(cached.lost_revision_after(entry, entry.revision()).unwrap().is_some());
    store.create(&first.name, bytes.into()).unwrap();
    assert_eq!(cached.lost_revision_after(entry, entry.revision()).unwrap(), None);
}

#[test]
fn a_log_that_is_erased_after_the_plan_is_not_restored() {
    let archive = empty_archive();
    generate(&archive, &[Write(1), Capture, Write(2)]);
    let ArchivePoint { archive: cached, entry, base, tail, .. } = open(&archive, Position::Latest);
    let read = || BaseRecords::with_tail(&cached, &entry, &base, tail.as_ref()).map(drop);
    read().unwrap();
    forget(&archive, &all_of("/key/20"), &now).unwrap();
    assert!(matches!(read(), Err(Error::LogMissing { .. })));
}
