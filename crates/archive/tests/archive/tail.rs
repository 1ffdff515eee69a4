//! Restores revisions between base backups from a base backup and the log after it.

use crate::keyspaces::{
    Keyspace, Pairs, Saving, advance, all_of, forget, now, now_is, read_back, verdict,
};
use rekindle_archive::format::base::Base;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseEntry, BaseRecords, Error, ListedObject, RevisionAtTime, Tail, TruncatedBase,
    objects_to_read, read_base,
};
use rekindle_etcd::{Backend, HashRequest, Lease, Records, Revision, schema};
use rekindle_testkit::seeds;
use std::collections::BTreeMap;

const HOUR: i64 = 3_600_000;

fn revision(number: i64) -> Revision {
    Revision::new(number).unwrap()
}

/// Plans a restore of revision `to` from a base backup and the log after it.
fn up_to(archive: &Archive, entry: &BaseEntry, to: i64) -> Result<(Base, Tail), Error> {
    archive.log_after(entry)?.plan_restore(read_base(archive, entry)?, revision(to))
}

fn records(archive: &Archive, entry: &BaseEntry, base: &Base, tail: &Tail) -> Pairs {
    let mut records = BaseRecords::with_tail(archive, entry, base, Some(tail)).unwrap();
    let mut pairs = Vec::new();
    while let Some(pair) = records.next_record().unwrap() {
        pairs.push((pair.key.to_vec(), pair.value.to_vec()));
    }
    pairs
}

/// Checks that the archive restores the keyspace with the same records, revision and HashKV.
fn check(archive: &Archive, entry: &BaseEntry, want: &Keyspace) {
    let (base, tail) = up_to(archive, entry, want.revision).unwrap();
    assert!(records(archive, entry, &base, &tail) == want.pairs(), "revision {}", want.revision);
    let backend = Backend::open(base.frame.as_slice()).unwrap();
    assert_eq!(backend.facts().unwrap().revision().get(), want.revision);
    let mut read = BaseRecords::with_tail(archive, entry, &base, Some(&tail)).unwrap();
    let hash = backend.hash_kv_of(&mut read, &HashRequest::default()).unwrap();
    assert_eq!(hash, want.backend().hash_kv(&HashRequest::default()).unwrap());
    assert!(tail.records >= (want.revision - entry.header.facts.last.get()).unsigned_abs());
}

/// Base backups with several revisions between them, and the expected state at each revision.
struct History {
    saving: Saving,
    keyspace: Keyspace,
    /// What the keyspace was at each revision.
    states: BTreeMap<i64, Keyspace>,
}

impl History {
    fn new(seed: u64) -> Self {
        let (saving, keyspace) = (Saving::new(), Keyspace::new());
        let mut this = Self { saving, keyspace, states: BTreeMap::new() };
        for round in 0..6 {
            for n in 0..10 {
                let number = (seed * 7 + n * 3 + round) % 9;
                let names = [format!("/key/{number}"), format!("/other/{}", number % 4)];
                let changes = [(&*names[0], number == 5), (&*names[1], false), ("/always", n == 4)];
                this.write(&changes[..1 + (number as usize) % 3], 300);
            }
            // Do not compact past the last base backup.
            let compact = this.keyspace.revision - 10;
            this.keyspace.compact(compact.max(1));
            this.save();
        }
        this
    }

    fn write(&mut self, changes: &[(&str, bool)], len: usize) {
        self.keyspace.write(changes, len);
        self.states.insert(self.keyspace.revision, self.keyspace.clone());
    }

    fn save(&mut self) {
        self.saving.save(&self.keyspace);
        self.states.insert(self.keyspace.revision, self.keyspace.clone());
        advance(HOUR);
    }

    fn bases(&self) -> Vec<BaseEntry> {
        self.saving.archive.list().unwrap().bases
    }
}

#[test]
fn seeded_restores_every_revision_between_two_bases() {
    for seed in seeds(10) {
        let history = History::new(seed);
        let bases = history.bases();
        for pair in bases.windows(2) {
            let [from, to] = [0, 1].map(|place: usize| pair[place].header.facts.last.get());
            let following = history.saving.archive.log_after(&pair[0]).unwrap();
            assert!(following.last().get() >= to);
            // The later base backup's own revision is excluded. It is compacted further, so its
            // state differs.
            for (_, want) in history.states.range(from + 1..to) {
                check(&history.saving.archive, &pair[0], want);
            }
        }
        let last = history.saving.archive.log_after(bases.last().unwrap()).unwrap();
        assert_eq!(last.last(), bases.last().unwrap().header.facts.last, "nothing follows");
    }
}

/// A restore plan lists the objects that it reads. They are sufficient, and each is necessary.
#[test]
fn objects_to_read_are_known_in_advance() {
    let history = History::new(3);
    let archive = &history.saving.archive;
    let entry = &history.bases()[1];
    let want = entry.header.facts.last.get() + 3;
    let (base, tail) = up_to(archive, entry, want).unwrap();
    let objects = objects_to_read(archive, entry, &base, Some(&tail)).unwrap();
    let read = |name: &str| archive.store().read(name, 1 << 20);
    for object in &objects {
        assert_eq!(read(&object.name).unwrap().len() as u64, object.bytes);
    }
    let is_data = |name: &str| name.ends_with(".pack") || name.ends_with(".seg");
    let all = archive.store().list("").unwrap();
    let is_other = |name: &str| is_data(name) && objects.iter().all(|object| object.name != name);
    let others = all.iter().filter(|it| is_other(&it.name));
    assert!(others.map(|it| archive.store().remove(&it.name).unwrap()).count() > 0);
    let pairs = history.states[&want].pairs();
    assert!(records(archive, entry, &base, &tail) == pairs);
    for ListedObject { name, .. } in &objects {
        let bytes = read(name).unwrap();
        archive.store().remove(name).unwrap();
        let read = BaseRecords::with_tail(archive, entry, &base, Some(&tail));
        let ends = read.is_ok_and(|mut records| {
            loop {
                match records.next_record() {
                    Ok(Some(_)) => {}
                    end => break end.is_ok(),
                }
            }
        });
        assert!(!ends, "without {name}");
        archive.store().create(name, bytes.to_vec()).unwrap();
    }
}

/// Revisions compacted before the later base backup was saved are reported as missing, and nothing
/// is substituted.
#[test]
fn gap_is_reported() {
    let mut history = History::new(1);
    let before = history.bases().pop().unwrap();
    let begin = history.keyspace.revision;
    (0..10).for_each(|_| history.write(&[("/key/1", false)], 100));
    history.keyspace.compact(begin + 4);
    history.save();
    let archive = &history.saving.archive;
    assert_eq!(archive.log_after(&before).unwrap().last(), before.header.facts.last);
    for to in [begin + 1, begin + 4, begin + 5, begin + 10, begin + 100] {
        let refused = up_to(archive, &before, to).unwrap_err();
        let Error::LogMissing { missing, .. } = refused else { panic!("{refused}") };
        assert_eq!(missing.get(), begin + 1);
    }
    let refused = up_to(archive, &before, begin).unwrap_err();
    assert!(matches!(refused, Error::LogMissing { .. }), "that is the base itself");
}

/// Revisions between two base backups have no observed timestamp. An estimate must not be used for
/// them, because it could select a revision after the user's mistake.
#[test]
fn times_resolve_to_revisions() {
    let mut history = History::new(2);
    let archive = history.saving.archive.clone();
    let from = history.bases().pop().unwrap();
    let begin = history.keyspace.revision;
    (0..100).for_each(|_| history.write(&[("/key/1", false)], 100));
    history.save();
    let to = history.bases().pop().unwrap();
    let following = archive.log_after(&from).unwrap();
    let [before, after] = [&from, &to].map(|base| base.header.facts.state_at.0);
    let at = |ms: i64| {
        let RevisionAtTime { certain: seen, possible: perhaps } =
            following.revision_at(Moment(ms)).unwrap();
        let seen = seen.map(|it| (it.revision.get() - begin, it.at.0 - ms, it.is_estimated));
        (seen, perhaps.map(|it| it.get() - begin))
    };
    assert_eq!(at(before - 1), (None, None));
    assert_eq!(at(before), (None, Some(100)), "that is the base itself");
    assert_eq!(at(before + (after - before) / 2), (None, Some(100)));
    assert_eq!(at(after - 1), (None, Some(100)));
    assert_eq!(at(after), (Some((100, 0, false)), None));
    assert_eq!(at(after + 1000), (Some((100, -1000, false)), None));
    let (_, tail) = up_to(&archive, &from, begin + 25).unwrap();
    assert_eq!((tail.at.0, tail.is_estimated), (before + (after - before) / 4, true));
}

/// If the base backup before a time is gone, the later one resolves the time, provided that it has
/// all records of that revision.
#[test]
fn later_base_resolves_times() {
    let mut history = History::new(2);
    let archive = history.saving.archive.clone();
    let before = history.bases().pop().unwrap();
    let begin = history.keyspace.revision;
    (0..100).for_each(|_| history.write(&[("/key/1", false)], 100));
    history.save();
    let later = history.bases().pop().unwrap();
    let seen = |later: &BaseEntry, ms: i64| {
        let RevisionAtTime { certain: seen, possible: perhaps } =
            archive.revision_at_time(later, Moment(ms)).unwrap();
        let seen = seen.map(|it| (it.revision.get() - begin, it.at.0));
        (seen, perhaps.map(|it| it.get() - begin))
    };
    let [from, to] = [&before, &later].map(|base| base.header.facts.state_at.0);
    let middle = from + (to - from) / 2;
    assert_eq!(seen(&later, from - 1).0.map(|it| it.0), Some(-10), "that of the base before");
    assert_eq!(seen(&later, middle), (Some((0, from)), Some(100)));
    assert_eq!(seen(&later, to), (Some((100, to)), None), "that is the base itself");
    // The truncated base backup has the time at which the cluster was at that revision.
    let base = read_base(&archive, &later).unwrap();
    let earlier = archive.truncate_base(&later, base, revision(begin), None).unwrap();
    assert_eq!((earlier.entry.header.facts.state_at.0, earlier.is_estimated), (from, false));
    history.keyspace.compact(begin + 60);
    history.write(&[("/key/1", false)], 100);
    history.save();
    let later = history.bases().pop().unwrap();
    assert_eq!(seen(&later, middle).0, None, "of then it has not everything any more");
}

/// Only base backups hold users, roles and passwords, so a revision before a base backup gets those
/// of the previous one. It gets the leases of both, because keys may be attached to them.
#[test]
fn truncated_base_has_earlier_users_and_leases_of_both() {
    let mut history = History::new(2);
    let archive = history.saving.archive.clone();
    let leases = [(1, 60), (2, 600)].map(|(id, ttl_s)| Lease { id, ttl_s });
    let set = |history: &mut History, user: &str, lease: &Lease| {
        let small = [
            ((schema::AUTH_USERS, user.as_bytes().to_vec()), user.as_bytes().to_vec()),
            ((schema::AUTH_ROLES, b"ops".to_vec()), user.as_bytes().to_vec()),
            ((schema::LEASE, lease.key().to_vec()), lease.to_bytes()),
        ];
        history.keyspace.small = small.into_iter().collect();
        history.write(&[("/key/1", false)], 100);
        history.save();
        history.bases().pop().unwrap()
    };
    let before = set(&mut history, "eve", &leases[0]);
    let to = history.keyspace.revision + 5;
    (0..10).for_each(|_| history.write(&[("/key/1", false)], 100));
    let later = set(&mut history, "adam", &leases[1]);
    let check = |before: Option<&BaseEntry>, want: [(&str, bool); 2], has: [bool; 2]| {
        let base = read_base(&archive, &later).unwrap();
        let TruncatedBase { base, .. } =
            archive.truncate_base(&later, base, revision(to), before).unwrap();
        let backend = Backend::open(base.frame.as_slice()).unwrap();
        assert_eq!(backend.facts().unwrap().revision(), revision(to));
        let get = |bucket: &[u8], key: &[u8]| {
            let bucket = backend.bucket(bucket).unwrap().unwrap();
            backend.db().get(&bucket, key).unwrap()
        };
        for (user, is_there) in want {
            assert_eq!(get(schema::AUTH_USERS, user.as_bytes()).is_some(), is_there, "{user}");
            let of_role = get(schema::AUTH_ROLES, b"ops");
            assert_eq!(of_role.as_deref() == Some(user.as_bytes()), is_there, "{user}");
        }
        for (lease, is_there) in leases.iter().zip(has) {
            let there = get(schema::LEASE, &lease.key());
            assert_eq!(there, is_there.then(|| lease.to_bytes()), "lease {}", lease.id);
        }
    };
    check(Some(&before), [("eve", true), ("adam", false)], [true, true]);
    check(None, [("eve", false), ("adam", true)], [false, true]);
}

/// One of several log segments is corrupt or missing.
#[test]
fn corrupt_log_is_reported() {
    let mut history = History::new(3);
    let before = history.bases().pop().unwrap();
    let begin = history.keyspace.revision;
    (0..40).for_each(|_| history.write(&[("/key/1", false)], 1 << 19));
    history.save();
    let archive = history.saving.archive.clone();
    let want = &history.states[&(begin + 35)];
    check(&archive, &before, want);
    let log = archive.store().list("timelines").unwrap().into_iter();
    let mut log: Vec<_> = log.filter(|it| it.name.ends_with(".seg")).collect();
    let middle = log.swap_remove(log.len() - 2);
    let mut bytes = archive.store().read(&middle.name, middle.bytes).unwrap().to_vec();
    let place = bytes.len() / 2;
    bytes[place] ^= 1;
    archive.store().remove(&middle.name).unwrap();
    let missing = up_to(&archive, &before, begin + 35).unwrap_err();
    assert!(matches!(missing, Error::LogMissing { .. }), "{missing}");
    archive.store().create(&middle.name, bytes).unwrap();
    let (base, tail) = up_to(&archive, &before, begin + 35).unwrap();
    let mut records = BaseRecords::with_tail(&archive, &before, &base, Some(&tail)).unwrap();
    let damaged = loop {
        match records.next_record() {
            Ok(Some(_)) => {}
            Ok(None) => panic!("it was read to its end"),
            Err(fault) => break fault.to_string(),
        }
    };
    assert!(damaged.contains(&middle.name), "{damaged}");
    let verdict = verdict(&archive, now_is()).unwrap();
    assert!(verdict.findings.iter().any(|found| found.object == middle.name), "{verdict:?}");
}

/// Deletion marks record erasures from the log. If one is corrupt, only the base backups are
/// restorable.
#[test]
fn corrupt_deletion_mark_does_not_affect_bases() {
    let history = History::new(5);
    let archive = &history.saving.archive;
    let [first, second, ..] = &history.bases()[..] else { panic!("there are six") };
    let facts = |base: &BaseEntry| base.header.facts.last;
    assert!(archive.log_after(first).unwrap().last() >= facts(second));
    archive.store().create("prune/x.json", b"{".to_vec()).unwrap();
    assert_eq!(archive.log_after(first).unwrap().last(), facts(first));
    read_back(archive, second).unwrap();
}

/// The log holds erased records until the next prune, but they are never restored.
#[test]
fn erased_records_stay_erased() {
    let mut history = History::new(4);
    let begin = history.keyspace.revision;
    history.write(&[("/secret", false)], 40);
    history.write(&[("/key/1", false)], 40);
    history.save();
    let archive = history.saving.archive.clone();
    let of = |place: usize| history.bases()[place].clone();
    let count = history.bases().len();
    check(&archive, &of(count - 2), &history.states[&(begin + 1)]);
    forget(&archive, &all_of("/secret"), &now).unwrap();
    let (base, tail) = up_to(&archive, &of(count - 2), begin + 1).unwrap();
    let of_log = records(&archive, &of(count - 2), &base, &tail);
    assert_eq!(tail.to, revision(begin + 1));
    assert!(of_log.iter().all(|(_, value)| !value.windows(7).any(|it| it == b"/secret")));
    let left = read_back(&archive, &of(count - 1)).unwrap();
    assert!(left.iter().all(|(_, value)| !value.windows(7).any(|it| it == b"/secret")));
}

/// A base backup holds every revision between its compact revision and its own, so those are
/// restorable without a log.
#[test]
fn seeded_restores_uncompacted_revisions_before_base() {
    for seed in seeds(4) {
        let mut history = History::new(seed);
        let before = history.bases().pop().unwrap();
        let begin = history.keyspace.revision;
        for n in 0..20 {
            let names = [format!("/key/{}", (seed + n) % 5), format!("/more/{}", n % 3)];
            let changes = [(&*names[0], n % 7 == 3), (&*names[1], n == 8)];
            history.write(&changes[..1 + (n as usize) % 2], 200);
        }
        let compact = begin + 8;
        history.keyspace.compact(compact);
        history.save();
        let archive = &history.saving.archive;
        let later = history.bases().pop().unwrap();
        let as_of = |to: i64| {
            let base = read_base(archive, &later).unwrap();
            archive.truncate_base(&later, base, revision(to), Some(&before))
        };
        // The compact revision itself is still complete.
        for number in compact..history.keyspace.revision {
            let mut want = history.states[&number].clone();
            want.compact(compact);
            let TruncatedBase { entry, base, .. } = as_of(number).unwrap();
            let facts = &entry.header.facts;
            assert!(
                facts.state_at > before.header.facts.state_at
                    && facts.state_at < later.header.facts.state_at
            );
            let mut records = BaseRecords::new(archive, &entry, &base).unwrap();
            let mut pairs = Vec::new();
            while let Some(pair) = records.next_record().unwrap() {
                pairs.push((pair.key.to_vec(), pair.value.to_vec()));
            }
            assert!(pairs == want.pairs(), "revision {number} of seed {seed}");
            let backend = Backend::open(base.frame.as_slice()).unwrap();
            assert_eq!(backend.facts().unwrap().revision(), facts.last);
            let mut records = BaseRecords::new(archive, &entry, &base).unwrap();
            let hash = backend.hash_kv_of(&mut records, &HashRequest::default()).unwrap();
            assert_eq!(hash, want.backend().hash_kv(&HashRequest::default()).unwrap());
        }
        for number in [begin + 1, compact - 1, history.keyspace.revision] {
            let refused = as_of(number).unwrap_err();
            assert!(matches!(refused, Error::LogMissing { .. }), "{number}: {refused}");
        }
    }
}

/// A revision's last record proves that the revision existed. If it was erased, an empty
/// placeholder must keep the revision.
#[test]
fn restores_earlier_revision_with_erased_last_record() {
    let mut history = History::new(2);
    let before = history.bases().pop().unwrap();
    let begin = history.keyspace.revision;
    for _ in 0..6 {
        history.write(&[("/key/1", false), ("/secret", false)], 40);
    }
    history.keyspace.compact(begin + 2);
    history.save();
    let archive = &history.saving.archive;
    forget(archive, &all_of("/secret"), &now).unwrap();
    let later = history.bases().pop().unwrap();
    let to = begin + 4;
    let base = read_base(archive, &later).unwrap();
    let TruncatedBase { entry, base, .. } =
        archive.truncate_base(&later, base, revision(to), Some(&before)).unwrap();
    let mut records = BaseRecords::new(archive, &entry, &base).unwrap();
    let mut last = None;
    while let Some(pair) = records.next_record().unwrap() {
        assert!(!pair.value.windows(7).any(|it| it == b"/secret"));
        last = Some((pair.key.to_vec(), pair.value.len()));
    }
    let backend = Backend::open(base.frame.as_slice()).unwrap();
    assert_eq!(backend.facts().unwrap().revision(), revision(to));
    let told = backend.facts().unwrap().last_record.unwrap().to_bytes().to_vec();
    assert_eq!(last, Some((told, 0)));
}
