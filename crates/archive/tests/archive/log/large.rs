//! Segments that are too large to be held in memory are read as far as they are needed.

use super::following::{Following, follow_and_merge, merge_due, of_level, segments};
use crate::keyspaces::{
    HOST, Saving, a_spool, advance, cut, now, now_is, read_back, read_up_to, revision, unwatched,
    verdict,
};
use rekindle_archive::{
    Archive, EncryptionMode, Error, Identity, MergeScheduler, Protection, SigningKey, Store,
    plan_give_up, read_base,
};
use rekindle_testkit::fault_store::{FaultStore, Op};
use std::sync::Arc;

const VALUE: usize = 300_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kept {
    Plain,
    Sealed,
    Signed,
}

/// A 21 MB segment for one day, with a base backup before it and another that needs its beginning.
struct Day {
    following: Following,
    objects: Arc<FaultStore>,
    /// The revision of the first base.
    base: i64,
    name: String,
}

impl Day {
    fn new(kept: Kept) -> Self {
        let objects = FaultStore::in_memory();
        let archive = an_archive(Store::from_backend(objects.clone(), "store").unwrap(), kept);
        let mut following = Following::into(Saving { archive, spool: a_spool() });
        let (base, mut merging) = (following.end, MergeScheduler::default());
        for flush in 0..10 {
            (0..7).for_each(|key| {
                following.keyspace.write(&[(&format!("/{flush}/{key}"), false)], VALUE);
            });
            // Signed segments are never merged into large ones, but a single flush can be large.
            if kept == Kept::Signed && flush < 9 {
                continue;
            }
            let written = following.follow();
            merging.record_segment(following.journal.newest().unwrap().clone(), written);
            if flush == 0 {
                following.try_save(&following.keyspace, Some(&following.view())).unwrap();
            }
        }
        advance(24 * 3_600_000);
        merge_due(&following, &mut merging);
        let name = segments(&following.saving.archive).into_iter().next_back();
        Self { following, objects, base, name: name.unwrap() }
    }

    fn archive(&self) -> &Archive {
        &self.following.saving.archive
    }

    /// Deletes the merge inputs, as a prune would.
    fn remove_parts(&self) {
        let parts = segments(self.archive()).into_iter().filter(|name| *name != self.name);
        parts.for_each(|name| self.archive().store().remove(&name).unwrap());
    }

    /// Toggles one byte of the segment. A negative offset counts from the end.
    fn flip(&self, at: isize) {
        let store = self.archive().store();
        let mut bytes = store.read(&self.name, u64::MAX).unwrap().to_vec();
        let at = at.rem_euclid(bytes.len().cast_signed()).cast_unsigned();
        bytes[at] ^= 1;
        store.remove(&self.name).unwrap();
        store.create(&self.name, bytes).unwrap();
    }

    /// Checks that the state `behind` revisions after the first base backup is restored exactly.
    /// Returns read errors.
    fn check(&self, behind: i64) -> Result<(), Error> {
        let (entry, last) = (self.archive().list()?.bases.remove(0), self.base + behind);
        let got = read_up_to(self.archive(), &entry, last)?;
        let mut then = self.following.keyspace.clone();
        then.records.retain(|(revision, ..), _| *revision <= last);
        assert!(got == then.pairs(), "revision {last}");
        Ok(())
    }

    fn megabytes_of(&self, work: impl FnOnce()) -> u64 {
        let before = self.objects.bytes_read();
        work();
        (self.objects.bytes_read() - before).div_ceil(1_000_000)
    }
}

fn an_archive(store: Store, kept: Kept) -> Archive {
    if kept == Kept::Plain {
        return Archive::init_unencrypted(store, now()).unwrap();
    }
    let owner = Identity::generate();
    let key = (kept == Kept::Signed).then(|| SigningKey::generate().unwrap());
    let signers = key.iter().map(SigningKey::public).collect();
    let protection =
        Protection { encryption: EncryptionMode::Recipients(vec![owner.public()]), signers };
    let archive =
        Archive::init(store, now(), &protection).unwrap().with_identities(&[owner]).unwrap();
    key.into_iter().fold(archive, |archive, key| archive.with_signing_key(key).unwrap())
}

#[test]
fn restores_revisions_at_block_and_slice_boundaries() {
    for kept in [Kept::Plain, Kept::Sealed, Kept::Signed] {
        let day = Day::new(kept);
        day.remove_parts();
        [1, 3, 4, 13, 14, 15, 70].into_iter().for_each(|behind| day.check(behind).unwrap());
        assert_eq!(verdict(day.archive(), now_is()).unwrap().findings, [], "{kept:?}");
    }
}

/// A single request would need the whole segment in memory.
#[test]
fn large_merged_segment_is_uploaded_in_parts() {
    let day = Day::new(Kept::Sealed);
    assert!(day.objects.log().iter().filter(|(op, _)| *op == Op::Part).count() > 1);
}

#[test]
fn merged_segment_is_signed() {
    let archive = an_archive(Store::memory().unwrap(), Kept::Signed);
    let mut following = Following::into(Saving { archive, spool: a_spool() });
    follow_and_merge(&mut following, 1);
    let archive = &following.saving.archive;
    assert!(of_level(&segments(archive), 1) > 0);
    assert_eq!(verdict(archive, now_is()).unwrap().findings, []);
}

#[test]
fn small_range_reads_few_bytes() {
    for kept in [Kept::Plain, Kept::Sealed] {
        let day = Day::new(kept);
        day.remove_parts();
        let (archive, timeline) = (day.archive(), day.following.writer.timeline());
        let bases = archive.list().unwrap().bases;
        assert!(day.megabytes_of(|| day.check(2).unwrap()) <= 4, "{kept:?}");
        assert!(day.megabytes_of(|| drop(read_back(archive, &bases[1]).unwrap())) <= 4, "{kept:?}");
        let versions =
            || archive.versions(&[(timeline, revision(i64::MAX))], b"/5/1").unwrap().found;
        assert!(day.megabytes_of(|| assert_eq!(versions().len(), 1)) <= 2, "{kept:?}");
        let behind = archive.log_after(&bases[0]).unwrap();
        let base = read_base(archive, &bases[0]).unwrap();
        let (_, tail) = behind.plan_restore(base, revision(day.base + 2)).unwrap();
        assert_eq!(tail.records, 3, "room is wanted for one block");
        assert!(behind.changes_after(revision(day.base + 68), 2 << 20).unwrap().is_some());
    }
}

/// Corrupts the header, the timestamps or age header, a block, the index, and the last byte.
#[test]
fn corruption_is_detected_and_substitutes_are_used() {
    let places = [100, 297, 15_000_000, -100, -1];
    for kept in [Kept::Plain, Kept::Sealed] {
        let day = Day::new(kept);
        for has_parts in [true, false] {
            for at in places {
                day.flip(at);
                assert_eq!(day.check(70).is_ok(), has_parts, "{kept:?}, byte {at}");
                day.flip(at);
            }
            day.remove_parts();
        }
    }
}

/// Verifying the base backup alone reads only the beginning of the segment.
#[test]
fn verification_reads_unreferenced_slices() {
    let day = Day::new(Kept::Plain);
    day.remove_parts();
    day.flip(15_000_000);
    day.check(7).expect("what lies before the damage comes back");
    let findings = format!("{:?}", verdict(day.archive(), now_is()).unwrap().findings);
    assert!(findings.contains(&day.name), "{findings}");
}

/// Giving up a corrupt segment keeps the revisions and the base backups that need only its other
/// blocks.
#[test]
fn intact_slices_are_not_given_up() {
    let day = Day::new(Kept::Sealed);
    day.remove_parts();
    day.flip(15_000_000);
    day.following.writer.claim_handle().release("here", now()).unwrap();
    let archive = day.archive();
    let plan = plan_give_up(archive, now_is(), unwatched()).unwrap();
    let done = plan.execute(archive, now_is(), unwatched()).unwrap();
    assert_eq!((&done.obstacle, done.objects.len(), done.intact_bases), (&None, 1, 2));
    let found = verdict(archive, now_is()).unwrap();
    assert_eq!((found.findings, found.points.len()), (Vec::new(), 2));
    let behind = done.newest.unwrap().get() - day.base;
    assert!((45..50).contains(&behind), "{behind}");
    day.check(behind).unwrap();
}

/// Anyone can encrypt a body, and the signature covers only the digest of the whole body.
#[test]
fn signed_segment_is_fully_verified_before_use() {
    let day = Day::new(Kept::Signed);
    day.remove_parts();
    day.flip(15_000_000);
    day.check(7).unwrap_err();
}

/// The segment's intact slices are restorable, so they must be compared too.
#[test]
fn corrupt_slice_does_not_hide_fork() {
    let day = Day::new(Kept::Plain);
    day.remove_parts();
    day.flip(15_000_000);
    let (mut theirs, fork) = (day.following.keyspace.clone(), day.base + 25);
    theirs.records.get_mut(&(fork, 0, false)).unwrap().1.clear();
    let mut writer =
        day.archive().claim(day.following.writer.timeline(), HOST, "there", now()).unwrap();
    writer.append(&cut(&theirs, day.base + 5, fork), now()).unwrap();
    day.check(24).unwrap();
    assert!(matches!(day.check(30), Err(Error::Forked { revision, .. }) if revision.get() == fork));
}
