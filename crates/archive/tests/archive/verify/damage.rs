//! Verification finds every corruption, and reports no false positives.

use super::fixture::{Fixture, Outcome, verify};
use crate::keyspaces::{Keyspace, Saving, now_is, read_back};
use rekindle_archive::format::header::{Moment, at};
use rekindle_archive::{
    BaseEntry, Error, FindingKind, Verification, VerificationLevel, VerifyProgress, VerifyRequest,
};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};

const LEVELS: [VerificationLevel; 3] =
    [VerificationLevel::Listed, VerificationLevel::Read, VerificationLevel::HashVerified];

#[test]
fn intact_archive_passes() {
    let fixture = Fixture::new();
    for level in LEVELS {
        let verdict = fixture.verify(level).unwrap();
        assert_eq!(verdict.findings, [], "{level:?}");
        let levels: Vec<_> = verdict.points.iter().map(|point| point.level).collect();
        assert_eq!(levels, [Some(level); 2]);
    }
}

/// Flips every bit of one object, and checks which restore points remain.
fn flip_every_bit(object: fn(&Fixture) -> String, remains: &[i64], level: VerificationLevel) {
    let fixture = Fixture::new();
    let path = object(&fixture);
    let whole = fixture.read(&path);
    for bit in 0..whole.len() * 8 {
        let mut changed = whole.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        match fixture.with(&path, Some(&changed), level) {
            Outcome::Remains(got) => assert_eq!(got, remains, "{path:?}, bit {bit}"),
            other => panic!("{path:?}, bit {bit}: {other:?}"),
        }
    }
    assert_eq!(Outcome::of(fixture.verify(VerificationLevel::HashVerified)), Outcome::Good);
}

#[test]
fn any_flipped_bit_of_a_pack_is_detected() {
    flip_every_bit(|fixture| fixture.object(".pack"), &[], VerificationLevel::Read);
}

#[test]
fn any_flipped_bit_of_a_segment_is_detected() {
    flip_every_bit(|fixture| fixture.object(".seg"), &[5], VerificationLevel::Read);
}

#[test]
fn any_flipped_bit_of_the_first_base_backup_is_detected() {
    flip_every_bit(|fixture| fixture.base(5), &[9], VerificationLevel::Listed);
}

#[test]
fn any_flipped_bit_of_the_last_base_backup_is_detected() {
    flip_every_bit(|fixture| fixture.base(9), &[5], VerificationLevel::Listed);
}

/// A corrupt version number is not mistaken for a newer format, which would block all saves and
/// verifications.
#[test]
fn a_flipped_bit_of_one_version_does_not_stop_saves() {
    let fixture = Fixture::new();
    let base = fixture.base(5);
    let mut bytes = fixture.read(&base);
    bytes[at::VERSION] ^= 2;
    fixture.put(&base, Some(&bytes));
    fixture.save(12);
    assert_eq!(Outcome::of(fixture.verify(VerificationLevel::Read)), Outcome::Remains(vec![9, 12]));
}

/// In the JSON files, only informational fields may change undetected.
#[test]
fn flipped_bit_in_significant_json_is_detected() {
    let fixture = Fixture::new();
    crate::keyspaces::remove_copies(fixture.archive.store());
    for (path, told_only) in [
        ("archive.json".to_owned(), &["created"][..]),
        (fixture.object("timeline.json"), &["began", "reason"]),
    ] {
        let whole = fixture.read(&path);
        let parsed = |bytes: &[u8]| -> Option<serde_json::Value> {
            let mut file: serde_json::Value = serde_json::from_slice(bytes).ok()?;
            told_only.iter().for_each(|field| _ = file[*field].take());
            Some(file)
        };
        for bit in 0..whole.len() * 8 {
            let mut changed = whole.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let outcome = fixture.with(&path, Some(&changed), VerificationLevel::Read);
            let harmless = parsed(&changed) == parsed(&whole);
            assert!(harmless || outcome != Outcome::Good, "{path:?}, bit {bit}");
        }
        for length in 0..whole.len() - 1 {
            let outcome = fixture.with(&path, Some(&whole[..length]), VerificationLevel::Read);
            assert_ne!(outcome, Outcome::Good, "{path:?} cut to {length}");
        }
        assert_ne!(
            fixture.with(&path, None, VerificationLevel::Listed),
            Outcome::Good,
            "{path:?} is gone"
        );
    }
}

/// Problems that show in sizes and names are found without reading packs.
#[test]
fn listing_detects_truncated_extended_or_missing_objects() {
    let fixture = Fixture::new();
    for name in fixture.objects().iter().filter(|name| !name.ends_with(".json")) {
        let whole = fixture.read(name);
        let longer = [&whole[..], &[0]].concat();
        let cuts = (0..whole.len()).map(|length| &whole[..length]);
        for bytes in cuts.chain([&longer[..]]) {
            let outcome = fixture.with(name, Some(bytes), VerificationLevel::Listed);
            let lost = matches!(&outcome, Outcome::Remains(remains) if remains.len() < 2);
            assert!(lost, "{name}, {} bytes: {outcome:?}", bytes.len());
        }
        // A deleted base backup is not a restore point, so its absence is not reported.
        for level in LEVELS.into_iter().filter(|_| !name.ends_with(".base")) {
            let outcome = fixture.with(name, None, level);
            assert!(matches!(&outcome, Outcome::Remains(remains) if remains.len() < 2), "{name}");
        }
    }
}

/// Valid objects stored under the wrong names.
#[test]
fn swapped_or_replayed_objects_are_detected() {
    let (fixture, other) = (Fixture::new(), Fixture::new());
    let check = |name: &str, bytes: &[u8], remains: &[i64]| {
        let outcome = fixture.with(name, Some(bytes), VerificationLevel::Read);
        assert_eq!(outcome, Outcome::Remains(remains.to_vec()), "{name}");
    };
    let (pack, segment) = (fixture.object(".pack"), fixture.object(".seg"));
    check(&fixture.base(9), &fixture.read(&fixture.base(5)), &[5]);
    check(&pack, &fixture.read(&segment), &[]);
    check(&segment, &fixture.read(&pack), &[5]);
    // Objects with the same content from another archive.
    check(&pack, &other.read(&other.object(".pack")), &[]);
    check(&fixture.base(9), &other.read(&other.base(9)), &[5]);
    // A segment whose name claims more revisions than it has.
    let longer = segment.replace(&format!("-{:020}-", 9), &format!("-{:020}-", 99));
    let bytes = fixture.read(&segment);
    fixture.put(&segment, None);
    fixture.put(&longer, Some(&bytes));
    assert_eq!(Outcome::of(fixture.verify(VerificationLevel::Read)), Outcome::Remains(vec![5]));
    fixture.put(&longer, None);
    fixture.put(&segment, Some(&bytes));
    assert_eq!(Outcome::of(fixture.verify(VerificationLevel::HashVerified)), Outcome::Good);
}

/// Replaces each object with its counterpart from another archive that has the same records.
#[test]
fn objects_of_another_archive_are_found() {
    let (fixture, other) = (Fixture::new(), Fixture::new());
    for (part, remains) in [(".pack", &[][..]), (".seg", &[5])] {
        let (own, foreign) = (fixture.object(part), other.read(&other.object(part)));
        let outcome = fixture.with(&own, Some(&foreign), VerificationLevel::Read);
        assert_eq!(outcome, Outcome::Remains(remains.to_vec()), "{part}");
        check_refused(&fixture, &own, &foreign, remains);
    }
    for (revision, remains) in [(5, 9), (9, 5)] {
        let foreign = other.read(&other.base(revision));
        let outcome =
            fixture.with(&fixture.base(revision), Some(&foreign), VerificationLevel::Listed);
        assert_eq!(outcome, Outcome::Remains(vec![remains]), "{revision}");
    }
    let foreign = other.read("archive.json");
    let outcome = fixture.with("archive.json", Some(&foreign), VerificationLevel::Listed);
    assert_eq!(outcome, Outcome::Remains(Vec::new()), "all of it is of another archive then");
}

/// Checks that with the object replaced by `bytes`, only the base backups at `remains` are
/// restorable.
fn check_refused(fixture: &Fixture, name: &str, bytes: &[u8], remains: &[i64]) {
    let whole = fixture.read(name);
    fixture.put(name, Some(bytes));
    let bases = fixture.archive.list().unwrap().bases;
    let restores = |entry: &&BaseEntry| read_back(&fixture.archive, entry).is_ok();
    let restored: Vec<_> =
        bases.iter().filter(restores).map(|entry| entry.header.facts.last.get()).collect();
    assert_eq!(restored, remains, "{name}");
    fixture.put(name, Some(&whole));
}

/// An archive has two timelines of one cluster. An object of one is invalid in the other.
#[test]
fn objects_of_another_timeline_are_found() {
    let saving = two_timelines();
    let store = saving.archive.store();
    let bases = saving.archive.list().unwrap().bases;
    let timelines: BTreeSet<_> = bases.iter().map(|base| base.header.facts.timeline).collect();
    let [one, other] = &timelines.into_iter().collect::<Vec<_>>()[..] else { panic!("two") };
    let (one, other) = (format!("timelines/{one}"), format!("timelines/{other}"));
    let names = |folder: &str| store.list(folder).unwrap().into_iter().map(|found| found.name);
    for (from, to) in [(&one, &other), (&other, &one)] {
        // Replace existing objects of the same kind.
        for kind in ["packs", "log", "timeline.json"] {
            let is_so = |name: &String| name.contains(kind);
            let found = names(from).find(is_so).unwrap();
            for place in names(to).filter(is_so) {
                let whole = store.read(&place, 1 << 20).unwrap();
                let strange = store.read(&found, 1 << 20).unwrap();
                check_found(&saving, &place, &strange, &whole, VerificationLevel::Read);
            }
        }
        // Add the object under its own file name in the other timeline.
        for kind in ["bases", "log"] {
            let found = names(&format!("{from}/{kind}")).next_back().unwrap();
            let place = found.replace(from.as_str(), to);
            let strange = store.read(&found, 1 << 20).unwrap();
            let level =
                if kind == "bases" { VerificationLevel::Listed } else { VerificationLevel::Read };
            store.create(&place, strange.to_vec()).unwrap();
            assert!(words(&saving, level).contains(&FindingKind::Lost), "{place}");
            store.remove(&place).unwrap();
        }
    }
    assert_eq!(words(&saving, VerificationLevel::HashVerified), []);
}

/// Checks that an object replaced by `strange` is reported as lost, then undoes the change.
fn check_found(
    saving: &Saving,
    place: &str,
    strange: &[u8],
    whole: &[u8],
    level: VerificationLevel,
) {
    let store = saving.archive.store();
    store.remove(place).unwrap();
    store.create(place, strange.to_vec()).unwrap();
    assert!(words(saving, level).contains(&FindingKind::Lost), "{place}");
    let bases = saving.archive.list().unwrap().bases;
    let harmless = place.ends_with(".json");
    let restore = |entry: &BaseEntry| read_back(&saving.archive, entry);
    assert!(harmless || bases.iter().any(|entry| restore(entry).is_err()), "{place}");
    store.remove(place).unwrap();
    store.create(place, whole.to_vec()).unwrap();
}

fn words(saving: &Saving, level: VerificationLevel) -> Vec<FindingKind> {
    let request = VerifyRequest { level, only: None, now: now_is() };
    let verdict = verify(&saving.archive, request).unwrap();
    verdict.findings.iter().map(|found| found.kind).collect()
}

/// Two timelines, each with a pack and a later log range.
fn two_timelines() -> Saving {
    let saving = Saving::new();
    let mut keyspace = Keyspace::new();
    (0..8).for_each(|n| keyspace.write(&[(&format!("/key/{n}"), false)], 30));
    for round in 0..4 {
        saving.save(&keyspace);
        if round == 1 {
            // Change the cluster's history.
            keyspace.records.values_mut().next().unwrap().1.push(1);
        }
        keyspace.write(&[(&format!("/later/{round}"), false)], 30);
    }
    saving
}

#[test]
fn unreferenced_objects_are_reported_and_harmless() {
    let fixture = Fixture::new();
    fixture.put(&fixture.base(5), None);
    fixture.put(&fixture.base(9), None);
    let words = |now| {
        let verdict = fixture.verify_at(VerificationLevel::Read, now).unwrap();
        let packs = verdict.findings.iter().filter(|found| found.object.ends_with(".pack"));
        packs.map(|found| found.kind).collect::<Vec<_>>()
    };
    assert_eq!(words(Moment(10_000)), [FindingKind::Uploading]);
    assert_eq!(words(Moment(10_000 + 24 * 3600 * 1000)), [FindingKind::Orphan]);
}

#[test]
fn verification_can_be_interrupted_or_limited_to_one_point() {
    let fixture = Fixture::new();
    let archive = &fixture.archive;
    fixture.put(&fixture.object(".seg"), None);
    let listing = archive.list().unwrap();
    let only = |index: usize| Some(vec![listing.bases[index].name.clone()]);
    let verify = |only, stop| {
        let request =
            VerifyRequest { level: VerificationLevel::HashVerified, only, now: Moment(10_000) };
        let progress = VerifyProgress { done: &AtomicU64::new(0), stop: &AtomicBool::new(stop) };
        Verification::begin(archive, &request).unwrap().run(progress)
    };
    let first = verify(only(0), false).unwrap();
    assert_eq!((first.points.len(), first.findings.len()), (1, 0));
    let second = verify(only(1), false).unwrap();
    let [found] = &second.findings[..] else { panic!("{second:?}") };
    let (from, to) = found.revisions.unwrap();
    assert_eq!((found.kind, from.get(), to.get()), (FindingKind::Lost, 6, 9));
    assert!(found.reason.contains("revision 6 is missing"), "{found:?}");
    let stopped = verify(only(0), true).unwrap_err();
    assert!(matches!(stopped, Error::Interrupted), "{stopped}");
}
