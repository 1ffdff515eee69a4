//! Tests restore points between the base backups of an archive.

use crate::harness::{done, failed, rekindle};
use crate::restore::booted::{self, KvHash, ask, hashes};
use crate::restore::command::{BUMP, KEEP_REVISION, only, restore, restore_alone};
use crate::restore::sources::{revision_of, transaction};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites, etcdutl};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// An archive with two base backups, and the member's HashKV for revisions between them.
struct Between {
    directory: tempfile::TempDir,
    hashes: BTreeMap<i64, KvHash>,
    /// Revisions of the two base backups.
    bases: [i64; 2],
    /// The ID of a lease that was granted between the base backups.
    lease: String,
}

impl Between {
    fn of(version: Version) -> Self {
        let cluster = Cluster::with(version).start();
        let directory = tempfile::tempdir().unwrap();
        let archive = directory.path().join("archive");
        done(["archive", "init", "--unencrypted", archive.to_str().unwrap()]);
        let save = || {
            let spool = directory.path().join("spool");
            let client = cluster.member(0).client_url();
            let (archive, spool) = (archive.to_str().unwrap(), spool.to_str().unwrap());
            done(["save", archive, "--endpoints", client, "--spool", spool, "-w=json"])
        };
        for round in 0..5 {
            let put = |number| format!("put key-{number} {round}\n");
            transaction(&cluster, &(0..5).map(put).collect::<String>());
        }
        cluster.etcdctl(["compact", "--physical", "3"]);
        save();
        let mut known = BTreeMap::new();
        let mut first = 0;
        let granted = cluster.etcdctl(["lease", "grant", "600"]);
        let id = granted.split(' ').nth(1).unwrap().to_owned();
        let lease = format!("--lease={id}");
        for round in 0..8 {
            transaction(
                &cluster,
                &format!("put z {round}\ndel key-1\nput a {round}\nput key-9 x\n"),
            );
            cluster.etcdctl(["put", &format!("key-{round}"), "leased", &lease]);
            cluster.etcdctl(["put", "empty", ""]);
            let deleted = cluster.etcdctl_json(["del", "--prefix", "key-"]);
            let last = revision_of(&deleted);
            for revision in last - 3..=last {
                let [hash] = hashes(&cluster, revision)[..] else { panic!("it has one member") };
                known.insert(revision, hash);
            }
            first = if round == 0 { last - 4 } else { first };
        }
        save();
        let last = *known.last_key_value().unwrap().0;
        Self { directory, hashes: known, bases: [first, last], lease: id }
    }

    fn archive(&self) -> PathBuf {
        self.directory.path().join("archive")
    }

    fn at(&self, point: impl std::fmt::Display) -> String {
        format!("{}@{point}", self.archive().display())
    }
}

/// Whether the `revision` row of a restore plan shows exactly `revision`.
fn plans_revision(plan: &str, revision: i64) -> bool {
    let words = ["revision", &format!("{revision},")];
    plan.lines().any(|line| line.split_whitespace().take(2).eq(words))
}

fn hash_of(path: &str) -> KvHash {
    let told: Value = serde_json::from_str(&done(["hashkv", "-w=json", path])).unwrap();
    let number = |field: &str| told[field].as_i64().unwrap();
    let hash = number("hash").unsigned_abs();
    KvHash { hash, compact_revision: number("compactRevision") }
}

#[test]
fn each_revision_matches_member_hash() {
    for version in Version::OLDEST_AND_LATEST {
        let between = Between::of(version);
        assert!(between.hashes.len() >= 32);
        for (revision, hash) in &between.hashes {
            assert_eq!(hash_of(&between.at(revision)), *hash, "{version}, revision {revision}");
        }
        // Try a revision that was compacted before the first base backup, and one after the last.
        for beyond in [2, between.bases[1] + 1] {
            let told = failed(6, ["hashkv", &between.at(beyond)]);
            assert!(told.contains(&format!("revision {beyond} is not in the archive")), "{told}");
        }
    }
}

#[test]
fn restores_point_between_two_bases() {
    for version in Version::OLDEST_AND_LATEST {
        let between = Between::of(version);
        // Pick a revision that follows a transaction with several deletes and puts.
        let (revision, hash) = between.hashes.iter().nth(17).unwrap();
        let to = format!("--to-revision={revision}");
        let sites = Sites::new(Members(1));
        let plan = done(restore_alone(&between.archive(), &sites, &[&to, KEEP_REVISION]));
        assert!(plan.contains("plus the change log"), "{plan}");
        assert!(plan.contains(&format!("up to revision {revision} (about ")), "{plan}");
        booted::check_databases(version, &sites, *revision);
        let exported = between.directory.path().join("exported.db");
        let (archive, file) = (between.archive(), exported.to_str().unwrap());
        let told = done(["archive", "export", archive.to_str().unwrap(), file, &to]);
        assert!(told.contains(&format!("{revision}, as of about ")), "{told}");
        assert_eq!(hash_of(file), *hash);
        let status = etcdutl(version, ["snapshot", "status", "-w", "json", file]);
        let status: Value = serde_json::from_str(&status).unwrap();
        assert_eq!(status["revision"], *revision);
        let cluster = Cluster::with(version).on(sites).start();
        assert_eq!(hashes(&cluster, *revision), [*hash], "{version}");
        // The lease was granted after the first base backup, and is recorded in the second.
        let leases = ask(&cluster, cluster.member(0), &["lease", "list"]);
        assert!(leases.contains(&between.lease), "{version}: {leases}");
        let told = ["lease", "timetolive", &between.lease, "--keys"];
        let told = ask(&cluster, cluster.member(0), &told);
        assert!(
            told.contains("granted with TTL(600s)") && told.contains("[key-4]"),
            "{version}: {told}"
        );
        let key = ask(&cluster, cluster.member(0), &["get", "a", "--print-value-only"]);
        assert!(!key.is_empty());
    }
}

/// A corrupt base backup must not block revisions that another base backup also provides.
#[test]
fn falls_back_from_corrupt_base_to_another() {
    let between = Between::of(Version::LATEST);
    let list = done(["archive", "list", "-w=json", between.archive().to_str().unwrap()]);
    let list: Value = serde_json::from_str(&list).unwrap();
    let middle = *between.hashes.keys().nth(9).unwrap();
    for (damaged, revision) in [(1, between.bases[1]), (0, middle)] {
        let object = list["restorePoints"][damaged]["object"].as_str().unwrap();
        let path = between.archive().join(object);
        let whole = std::fs::read(&path).unwrap();
        let mut changed = whole.clone();
        *changed.last_mut().unwrap() ^= 1;
        std::fs::write(&path, changed).unwrap();
        assert_eq!(hash_of(&between.at(revision)), between.hashes[&revision], "{revision}");
        std::fs::write(&path, whole).unwrap();
    }
}

/// Selects restore points by time, and rejects invalid or contradictory flags.
#[test]
fn flags_select_restore_points() {
    let between = Between::of(Version::LATEST);
    let archive = between.archive();
    let sites = Sites::new(Members(1));
    let plan = |path: &Path, flags: &[&str]| {
        let mut flags = flags.to_vec();
        flags.push("--dry-run");
        let output = rekindle(restore_alone(path, &sites, &flags)).output().unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        (output.status.code().unwrap(), stdout + &stderr)
    };
    let list = done(["archive", "list", "-w=json", archive.to_str().unwrap()]);
    let list: Value = serde_json::from_str(&list).unwrap();
    let time = |place: usize| -> jiff::Timestamp {
        list["restorePoints"][place]["time"].as_str().unwrap().parse().unwrap()
    };
    let middle = time(0) + time(1).duration_since(time(0)) / 2;
    let (code, told) = plan(&archive, &[&format!("--to-time={middle}")]);
    assert_eq!(code, 0, "{told}");
    // The revisions in between have no exact timestamps, and one of them may be the mistake to
    // undo.
    let certain = format!("selected revision {}, ", between.bases[0]);
    assert!(told.contains("requested time ") && told.contains(&certain), "{told}");
    let others = rekindle_os::text::revision_range(between.bases[0] + 1, between.bases[1]);
    assert!(
        told.contains("before or after the requested time") && told.contains(&others),
        "{told}"
    );
    let goes_to = format!("the newest revision in the archive is {} (", between.bases[1]);
    assert!(told.contains("not restored") && told.contains(&goes_to), "{told}");
    let (code, told) = plan(&archive, &["--latest"]);
    assert!(code == 0 && plans_revision(&told, between.bases[1]), "{told}");
    assert!(!told.contains("not restored"), "{told}");
    assert!(told.contains("download  ") && told.contains(" from the archive (at most"), "{told}");
    let at = PathBuf::from(between.at(between.bases[1]));
    // A user who is asked for the cluster ID can add it and keep the other flags.
    let cluster = list["restorePoints"][0]["cluster"].as_str().unwrap();
    let of_it = PathBuf::from(format!("{}@{cluster}", archive.display()));
    let (code, told) = plan(&of_it, &[&format!("--to-revision={}", between.bases[0])]);
    assert!(code == 0 && plans_revision(&told, between.bases[0]), "{told}");
    let newest = PathBuf::from(format!("{}:latest", of_it.display()));
    let other = PathBuf::from(format!("{}@0123456789abcdef", archive.display()));
    for (path, flags, code, want) in [
        (&newest, &["--latest"][..], 2, "specified twice"),
        (&other, &["--latest"], 6, "no backups of cluster 123456789abcdef"),
        (&at, &["--latest"], 2, "specified twice"),
        (&archive, &["--to-revision=0x5"], 2, "invalid revision for --to-revision: \"0x5\""),
        (&archive, &["--to-revision=10m"], 2, "invalid revision for --to-revision: \"10m\""),
        (&archive, &["--to-time=latest"], 2, "invalid time \"latest\""),
        (&archive, &["--to-time=2026-02-30"], 2, "invalid time \"2026-02-30\""),
        (&archive, &["--to-time=9999d"], 6, "no base backup from before"),
        (&archive, &["--to-revision=1"], 6, "revision 1 is not in the archive"),
    ] {
        let (got, told) = plan(path, flags);
        assert!(got == code && told.contains(want), "{got}: {told}");
    }
    let told = failed(6, restore_alone(Path::new("/nowhere"), &sites, &["--to-revision=5"]));
    assert!(told.contains("opening /nowhere"), "{told}");
    let skipped = restore_alone(&archive, &sites, &["--to-time=2026-03-29T02:30:00"]);
    let output = rekindle(skipped).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3").output().unwrap();
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(told.contains("twice or not at all"), "{told}");
    let file = between.directory.path().join("file");
    std::fs::write(&file, "no archive").unwrap();
    let (code, told) = plan(&file, &["--to-revision=5"]);
    assert!(code == 2 && told.contains("it is not an archive"), "{told}");
    // After the earlier base backup is pruned, the later one still provides the revision.
    let first = list["restorePoints"][0]["object"].as_str().unwrap();
    std::fs::remove_file(archive.join(first)).unwrap();
    let (code, told) = plan(&archive, &[&format!("--to-time={middle}")]);
    assert!(code == 0 && told.contains("rolled back to revision"), "{told}");
    assert!(told.contains(&certain) && !told.contains("the archive has no"), "{told}");
    assert!(!only(&sites).data_dir().exists());
}

/// A local time that occurred twice is ambiguous, but is accepted with an explicit offset.
#[test]
fn time_with_offset_is_unambiguous() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    done(["archive", "init", "--unencrypted", place]);
    for (offset, code) in [("", 2), ("+01:00", 6)] {
        let time = format!("--to-time=2020-10-25T02:30:00{offset}");
        let args = restore_alone(Path::new(place), &Sites::new(Members(1)), &[&time]);
        let output = rekindle(args).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3").output().unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{told}");
        assert_eq!(told.contains("twice or not at all"), code == 2, "{told}");
    }
}

/// If two base backups have the same revision, the next host must be directed to the same one, or
/// it would form another cluster.
#[test]
fn command_for_other_hosts_selects_same_base() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("archive");
    let (place, spool) = (archive.to_str().unwrap(), directory.path().join("spool"));
    done(["archive", "init", "--unencrypted", place]);
    cluster.etcdctl(["put", "key", "value"]);
    let client = cluster.member(0).client_url();
    let save = ["save", place, "--endpoints", client, "--spool", spool.to_str().unwrap()];
    done(save);
    let between = jiff::Timestamp::now();
    // This lease is only in the second base backup.
    cluster.etcdctl(["lease", "grant", "600"]);
    done(save);
    let sites = Sites::new(Members(2));
    let restored = |source: &Path, site, more: &[String]| {
        let told = done(restore(source, &sites, site).into_iter().chain(more.iter().cloned()));
        let steps = told.split_once("\nnext:\n").unwrap().1;
        steps.split_once("restore point: ").unwrap().1.to_owned()
    };
    let [first, second] = sites.iter().collect::<Vec<_>>()[..] else { panic!("two") };
    let next = restored(&archive, first, &[format!("--to-time={between}")]);
    let (point, rest) = next.split_once('\n').unwrap();
    let wanted = rest.split_once("shows cluster ").unwrap().1.split_once('.').unwrap().0;
    let other = restored(Path::new(point), second, &[]);
    assert!(other.contains(&format!("shows cluster {wanted}.")), "{next}\n{other}");
}

/// A compaction between two saves leaves a gap in the change log. The later base backup still
/// provides the revisions after the compaction.
#[test]
fn restores_revisions_found_only_in_later_base() {
    for version in Version::ALL {
        let cluster = Cluster::with(version).start();
        let directory = tempfile::tempdir().unwrap();
        let archive = directory.path().join("archive");
        let place = archive.to_str().unwrap();
        done(["archive", "init", "--unencrypted", place]);
        let save = || {
            let spool = directory.path().join("spool");
            let client = cluster.member(0).client_url();
            done(["save", place, "--endpoints", client, "--spool", spool.to_str().unwrap()])
        };
        let put = |key: &str, value: &str| revision_of(&cluster.etcdctl_json(["put", key, value]));
        put("key", "before");
        save();
        let lost = put("key", "lost");
        let compact = put("other", "x");
        let found = put("key", "found");
        let deleted = revision_of(&cluster.etcdctl_json(["del", "other"]));
        put("key", "later");
        cluster.etcdctl(["compact", "--physical", &compact.to_string()]);
        save();
        let at = |revision: i64| format!("{place}@{revision}");
        for revision in [found, deleted] {
            let [hash] = hashes(&cluster, revision)[..] else { panic!("it has one member") };
            assert_eq!(hash_of(&at(revision)), hash, "{version}, revision {revision}");
        }
        let told = failed(6, ["hashkv", &at(lost)]);
        assert!(told.contains(&format!("revision {lost} is not in the archive")), "{told}");
        let exported = directory.path().join("exported.db");
        let told = done(["archive", "export", &at(found), exported.to_str().unwrap()]);
        assert!(told.contains("etcd's own HashKV, which was not recorded"), "{told}");

        // The compact revision itself is still complete.
        for (revision, then) in [(compact, "lost\n"), (found, "found\n")] {
            let sites = Sites::new(Members(1));
            let to = format!("--to-revision={revision}");
            let plan = done(restore_alone(&archive, &sites, &[&to]));
            assert!(
                plan.contains(&format!("rolled back to revision {revision} (about ")),
                "{plan}"
            );
            assert!(plan.contains("not restored"), "{plan}");
            booted::check_databases(version, &sites, revision + BUMP);
            let restored = Cluster::with(version).on(sites).start();
            let value =
                |key| ask(&restored, restored.member(0), &["get", key, "--print-value-only"]);
            assert_eq!(
                (value("key").as_str(), value("other").as_str()),
                (then, "x\n"),
                "{version}"
            );
        }
    }
}
