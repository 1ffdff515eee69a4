//! Copies of an archive, and repairs from one.

use super::fixture::{Fixture, Outcome, verify};
use crate::keyspaces::unwatched;
use rekindle_archive::format::ObjectKind;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, Error, Store, Transfer, TransferItem, TransferSummary, VerificationLevel,
    VerifyProgress, VerifyRequest, stats,
};
use std::sync::atomic::{AtomicBool, AtomicU64};

pub fn request(only: Option<Vec<String>>) -> VerifyRequest {
    VerifyRequest { level: VerificationLevel::HashVerified, only, now: Moment(10_000) }
}

pub fn run(transfer: Transfer<'_>, stop: bool) -> Result<TransferSummary, Error> {
    let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(stop) };
    transfer.run(progress)
}

fn copy(fixture: &Fixture, to: &Archive, only: Option<Vec<String>>) -> TransferSummary {
    run(Transfer::copy(&fixture.archive, to.store(), &request(only)).unwrap(), false).unwrap()
}

fn begin(fixture: &Fixture) -> Archive {
    fixture.archive.open_or_init_copy(Store::memory().unwrap()).unwrap()
}

fn objects(archive: &Archive) -> Vec<(String, Vec<u8>)> {
    let listed = archive.store().list("timelines").unwrap().into_iter();
    let read =
        |name: String| (name.clone(), archive.store().read(&name, 1 << 20).unwrap().to_vec());
    listed.map(|found| read(found.name)).collect()
}

/// Plans a repair from another archive.
fn repair<'a>(fixture: &Fixture, from: &'a Archive) -> (Vec<TransferItem>, Transfer<'a>) {
    let verdict = fixture.verify(VerificationLevel::Read).unwrap();
    let transfer =
        Transfer::repair(&fixture.archive, &verdict, from, &request(None), unwatched()).unwrap();
    (transfer.items().to_vec(), transfer)
}

#[test]
fn copy_is_complete_and_verifies() {
    let fixture = Fixture::new();
    let to = begin(&fixture);
    let only_first = Some(vec![fixture.base(5)]);
    let first = copy(&fixture, &to, only_first);
    assert_eq!((first.objects, first.skipped.len()), (3, 0), "a timeline, a pack, a base");
    let verdict = verify(&to, request(None)).unwrap();
    assert_eq!((verdict.points.len(), verdict.findings.len()), (1, 0));

    let rest = copy(&fixture, &to, None);
    assert_eq!((rest.objects, rest.skipped.len()), (2, 0), "a segment, a base");
    assert_eq!(copy(&fixture, &to, None).objects, 0, "all is there");
    assert_eq!(objects(&to), objects(&fixture.archive));
    assert_eq!(verify(&to, request(None)).unwrap().findings, []);
    assert_eq!(to.id(), fixture.archive.id());
    let again = fixture.archive.open_or_init_copy(to.store().clone()).unwrap();
    assert_eq!(again.id(), to.id());
}

#[test]
fn rejects_location_that_is_not_a_copy() {
    let fixture = Fixture::new();
    let other = Fixture::new();
    let stranger = fixture.archive.open_or_init_copy(other.archive.store().clone()).unwrap_err();
    assert!(matches!(stranger, Error::Misplaced { .. }), "{stranger}");
    let store = Store::memory().unwrap();
    store.create("something", Vec::new()).unwrap();
    let full = fixture.archive.open_or_init_copy(store).unwrap_err();
    assert!(matches!(full, Error::NotEmpty { .. }), "{full}");
    let verdict = fixture.verify(VerificationLevel::Read).unwrap();
    let strange =
        Transfer::repair(&fixture.archive, &verdict, &other.archive, &request(None), unwatched());
    assert!(matches!(strange.err().unwrap(), Error::Misplaced { .. }));
}

/// Neither a corrupt object nor a base backup that needs it is copied.
#[test]
fn corrupt_objects_are_not_copied() {
    let fixture = Fixture::new();
    let segment = fixture.object(".seg");
    let mut bytes = fixture.read(&segment);
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fixture.put(&segment, Some(&bytes));
    let to = begin(&fixture);
    let done = copy(&fixture, &to, None);
    let left: Vec<_> = done.skipped.iter().map(|left| left.name.as_str()).collect();
    assert_eq!(left, [segment.as_str(), &fixture.base(9)]);
    assert!(
        done.skipped[0].reason.contains("checksum mismatch in the object body"),
        "{:?}",
        done.skipped
    );
    let verdict = verify(&to, request(None)).unwrap();
    assert_eq!((verdict.points.len(), verdict.findings.len()), (1, 0));
}

#[test]
fn interrupted_copy_resumes() {
    let fixture = Fixture::new();
    let to = begin(&fixture);
    let transfer = Transfer::copy(&fixture.archive, to.store(), &request(None)).unwrap();
    let stopped = run(transfer, true).unwrap_err();
    assert!(matches!(stopped, Error::Interrupted), "{stopped}");
    assert_eq!(verify(&to, request(None)).unwrap().findings, []);
    copy(&fixture, &to, None);
    assert_eq!(objects(&to), objects(&fixture.archive));
}

/// Every corrupt or missing object is repaired from a copy, unless it is corrupt there too.
#[test]
fn repair_restores_lost_objects() {
    let fixture = Fixture::new();
    let to = begin(&fixture);
    copy(&fixture, &to, None);
    let whole = objects(&to);
    for (name, bytes) in &whole {
        let mut changed = bytes.clone();
        changed[200] ^= 1;
        let cut = &bytes[..bytes.len() / 2];
        let is_base = name.ends_with(".base");
        for (bytes, replaces) in [(Some(&changed[..]), true), (Some(cut), true), (None, false)] {
            if is_base && bytes.is_none() {
                // A deleted base backup is not reported, so only a copy in the other direction
                // restores it.
                continue;
            }
            fixture.put(name, bytes);
            let (items, transfer) = repair(&fixture, &to);
            let items: Vec<_> =
                items.iter().map(|item| (item.name.as_str(), item.replaces)).collect();
            let is_harmless = items.is_empty() && name.ends_with(".json");
            assert!(is_harmless || items == [(name.as_str(), replaces)], "{name}: {items:?}");
            assert_eq!(run(transfer, false).unwrap().skipped, [], "{name}");
            if is_harmless {
                fixture.put(name, whole.iter().find(|it| it.0 == *name).map(|it| &it.1[..]));
            }
        }
    }
    assert_eq!(objects(&fixture.archive), whole);
    assert_eq!(Outcome::of(fixture.verify(VerificationLevel::HashVerified)), Outcome::Good);
    let (items, _) = repair(&fixture, &to);
    assert_eq!(items, []);

    let pack = fixture.object(".pack");
    let bytes = fixture.read(&pack);
    fixture.put(&pack, Some(&bytes[..300]));
    let bad = [&bytes[..400], &[0; 100], &bytes[500..]].concat();
    to.store().remove(&pack).unwrap();
    to.store().create(&pack, bad).unwrap();
    let (_, transfer) = repair(&fixture, &to);
    let done = run(transfer, false).unwrap();
    assert_eq!((done.objects, done.skipped.len()), (0, 1), "{done:?}");
    assert_eq!(fixture.read(&pack).len(), 300, "nothing was taken away");
}

/// One repair restores both the base backups and the objects that they need.
#[test]
fn one_repair_restores_bases_and_dependencies() {
    let fixture = Fixture::new();
    let to = begin(&fixture);
    copy(&fixture, &to, None);
    let whole = objects(&to);
    let flip = |name: &str, place: usize| {
        let mut bytes = fixture.read(name);
        // Much of a timeline's file is informational, so corrupt its first byte.
        bytes[if name.ends_with(".json") { 0 } else { place }] ^= 1;
        fixture.put(name, Some(&bytes));
    };
    // Corrupt the body, then the header.
    for place in [200, 20] {
        whole.iter().for_each(|(name, _)| flip(name, place));
        let (items, transfer) = repair(&fixture, &to);
        assert_eq!(items.len(), whole.len(), "{items:?}");
        assert_eq!(run(transfer, false).unwrap().skipped, []);
        assert_eq!(objects(&fixture.archive), whole);
    }
    // An object that the copy also lacks is reported.
    let segment = fixture.object(".seg");
    fixture.put(&segment, None);
    to.store().remove(&segment).unwrap();
    let left = run(repair(&fixture, &to).1, false).unwrap().skipped;
    assert!(matches!(&left[..], [left] if left.name == fixture.base(9)), "{left:?}");
    let pack = fixture.object(".pack");
    to.store().remove(&pack).unwrap();
    [&fixture.base(5), &fixture.base(9), &pack].iter().for_each(|name| flip(name, 200));
    let (_, transfer) = repair(&fixture, &to);
    let left = run(transfer, false).unwrap().skipped;
    assert!(left.iter().any(|left| left.name == pack && !left.is_expected), "{left:?}");
}

#[test]
fn stats_count_archive_contents() {
    let fixture = Fixture::new();
    let stats = stats(&fixture.archive, Moment(9000 + 3 * 24 * 3600 * 1000)).unwrap();
    let listed = fixture.archive.store().list("timelines").unwrap();
    let stored = |end: &str| -> u64 {
        listed.iter().filter(|found| found.name.ends_with(end)).map(|found| found.bytes).sum()
    };
    let kinds: Vec<_> = stats.kinds.iter().map(|it| (it.kind, it.objects, it.stored)).collect();
    let want = [
        (ObjectKind::Pack, 1, stored(".pack")),
        (ObjectKind::Segment, 1, stored(".seg")),
        (ObjectKind::Base, 2, stored(".base")),
        (ObjectKind::Witness, 0, 0),
        (ObjectKind::Files, 0, 0),
    ];
    assert_eq!(kinds, want);
    assert_eq!(stats.dead(), 0);
    assert_eq!(stats.stored(), want.iter().map(|it| it.2).sum::<u64>());
    let ages: Vec<_> = stats.ages.iter().map(|age| (age.max_days, age.bases)).collect();
    assert_eq!(ages, [(Some(1), 0), (Some(7), 2), (Some(30), 0), (None, 0)]);
    let bases = fixture.archive.list().unwrap().bases;
    let logical: u64 = bases.iter().map(|base| base.header.facts.logical_bytes).sum();
    assert_eq!((stats.bases_bytes, stats.unreadable), (logical, 0));
    assert!(stats.logical() < logical, "the second shares what the first has");
}
