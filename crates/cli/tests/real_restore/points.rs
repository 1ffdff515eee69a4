//! Points between the bases of an archive: a cluster as it was at any revision that the log has.

use crate::booted::{self, KvHash, ask, hashes};
use crate::command::{done, only, refused, rekindle, restore, restore_alone};
use crate::sources::{revision_of, transaction};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites, etcdutl};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// An archive with two bases of a cluster, and what its member said of revisions between them.
struct Between {
    directory: tempfile::TempDir,
    hashes: BTreeMap<i64, KvHash>,
    /// Revisions of the bases.
    bases: [i64; 2],
    /// The id of a lease that was granted between them.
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

fn hash_of(path: &str) -> KvHash {
    let told: Value = serde_json::from_str(&done(["hashkv", "-w=json", path])).unwrap();
    let number = |field: &str| told[field].as_i64().unwrap();
    let hash = number("hash").unsigned_abs();
    KvHash { hash, compact_revision: number("compactRevision") }
}

#[test]
fn each_revision_has_the_hash_that_the_member_gave() {
    for version in Version::ALL {
        let between = Between::of(version);
        assert!(between.hashes.len() >= 32);
        for (revision, hash) in &between.hashes {
            assert_eq!(hash_of(&between.at(revision)), *hash, "{version}, revision {revision}");
        }
        // Up to where it was compacted before the first base, and behind the last.
        for beyond in [2, between.bases[1] + 1] {
            let told = refused(6, ["hashkv", &between.at(beyond)]);
            assert!(told.contains(&format!("nothing of revision {beyond}")), "{told}");
        }
    }
}

#[test]
fn a_cluster_as_it_was_between_two_bases() {
    for version in Version::ALL {
        let between = Between::of(version);
        // Amid a transaction of several changes nothing ends: this one deletes, and puts anew.
        let (revision, hash) = between.hashes.iter().nth(17).unwrap();
        let to = format!("--to-revision={revision}");
        let sites = Sites::new(Members(1));
        let plan = done(restore_alone(&between.archive(), &sites, &[&to]));
        assert!(plan.contains("base of an archive and its log"), "{plan}");
        assert!(plan.contains(&format!("to revision {revision} of about ")), "{plan}");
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
        // The lease was granted after the first base, and is in the second.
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

/// One damaged base kept everybody from revisions that another one has, too, and the remedy named one from after them.
#[test]
fn a_damaged_base_is_passed_over_where_another_has_the_revision() {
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

/// What is asked for by the clock, and what cannot be meant.
#[test]
fn points_are_named_by_flags() {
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
    // Of those between nobody saw when they came, and the mistake may be one of them.
    let certain =
        format!("the archive has revision {}, at which the cluster was ", between.bases[0]);
    assert!(told.contains("asked for ") && told.contains(&certain), "{told}");
    let others = format!("revisions {} to {} came", between.bases[0] + 1, between.bases[1]);
    assert!(told.contains("it is not certain when") && told.contains(&others), "{told}");
    let goes_to = format!("the archive has the cluster up to revision {} of", between.bases[1]);
    assert!(told.contains("leaves out") && told.contains(&goes_to), "{told}");
    let (code, told) = plan(&archive, &["--latest"]);
    assert!(code == 0 && told.contains(&format!("revision  {}", between.bases[1])), "{told}");
    assert!(!told.contains("leaves out"), "{told}");
    assert!(told.contains("reads     ") && told.contains(" of the archive, "), "{told}");
    let at = PathBuf::from(between.at(between.bases[1]));
    // Whoever was asked for the cluster adds its id, and leaves the rest as it was.
    let cluster = list["restorePoints"][0]["cluster"].as_str().unwrap();
    let of_it = PathBuf::from(format!("{}@{cluster}", archive.display()));
    let (code, told) = plan(&of_it, &[&format!("--to-revision={}", between.bases[0])]);
    assert!(code == 0 && told.contains(&format!("revision    {}\n", between.bases[0])), "{told}");
    let newest = PathBuf::from(format!("{}:latest", of_it.display()));
    let other = PathBuf::from(format!("{}@0123456789abcdef", archive.display()));
    for (path, flags, code, want) in [
        (&newest, &["--latest"][..], 2, "names a point, and so does a flag"),
        (&other, &["--latest"], 6, "the archive has no cluster 123456789abcdef"),
        (&at, &["--latest"], 2, "names a point, and so does a flag"),
        (&archive, &["--to-revision=0x5"], 2, "--to-revision 0x5 is not valid"),
        (&archive, &["--to-revision=10m"], 2, "--to-revision 10m is not valid"),
        (&archive, &["--to-time=latest"], 2, "--to-time latest is not valid"),
        (&archive, &["--to-time=2026-11-20"], 2, "--to-time 2026-11-20 is not valid"),
        (&archive, &["--to-time=9999d"], 6, "holds no base from before"),
        (&archive, &["--to-revision=1"], 6, "nothing of revision 1"),
    ] {
        let (got, told) = plan(path, flags);
        assert!(got == code && told.contains(want), "{got}: {told}");
    }
    let told = refused(6, restore_alone(Path::new("/nowhere"), &sites, &["--to-revision=5"]));
    assert!(told.contains("opening /nowhere"), "{told}");
    let skipped = restore_alone(&archive, &sites, &["--to-time=2026-03-29T02:30:00"]);
    let output = rekindle(skipped).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3").output().unwrap();
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(told.contains("not once, but twice or never"), "{told}");
    let file = between.directory.path().join("file");
    std::fs::write(&file, "no archive").unwrap();
    let (code, told) = plan(&file, &["--to-revision=5"]);
    assert!(code == 2 && told.contains("is no archive, and holds one point only"), "{told}");
    // Once the base before that time was pruned, the later one has what it was made of.
    let first = list["restorePoints"][0]["object"].as_str().unwrap();
    std::fs::remove_file(archive.join(first)).unwrap();
    let (code, told) = plan(&archive, &[&format!("--to-time={middle}")]);
    assert!(code == 0 && told.contains("taken up to revision"), "{told}");
    assert!(told.contains(&certain) && !told.contains("knows no"), "{told}");
    assert!(!only(&sites).data_dir().exists());
}

/// An hour that came twice, with the offset that says which of the two is meant, was refused for having come twice.
#[test]
fn a_time_with_its_offset_came_once() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().to_str().unwrap();
    done(["archive", "init", "--unencrypted", place]);
    for (offset, code) in [("", 2), ("+01:00", 6)] {
        let time = format!("--to-time=2020-10-25T02:30:00{offset}");
        let args = restore_alone(Path::new(place), &Sites::new(Members(1)), &[&time]);
        let output = rekindle(args).env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3").output().unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{told}");
        assert_eq!(told.contains("twice or never"), code == 2, "{told}");
    }
}

/// Of two bases of one revision the next host was told to take the other one, and became another cluster.
#[test]
fn other_hosts_are_told_of_the_very_same_base() {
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
    // Its lease is in the second base only.
    cluster.etcdctl(["lease", "grant", "600"]);
    done(save);
    let sites = Sites::new(Members(2));
    let restored = |source: &Path, site, more: &[String]| {
        let told = done(restore(source, &sites, site).into_iter().chain(more.iter().cloned()));
        let line = told.lines().find(|line| line.starts_with("next: restore ")).unwrap().to_owned();
        line.strip_prefix("next: restore ").unwrap().to_owned()
    };
    let [first, second] = sites.iter().collect::<Vec<_>>()[..] else { panic!("two") };
    let next = restored(&archive, first, &[format!("--to-time={between}")]);
    let (point, rest) = next.split_once(", in the place").unwrap();
    let wanted = rest.split_once("must say cluster ").unwrap().1.split_once(' ').unwrap().0;
    let other = restored(Path::new(point), second, &[]);
    assert!(other.contains(&format!("must say cluster {wanted} ")), "{next}\n{other}");
}

/// No log leads to revisions behind a compaction that came between two saves; the later base has them. They were
/// refused.
#[test]
fn revisions_that_only_a_later_base_has() {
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
        let told = refused(6, ["hashkv", &at(lost)]);
        assert!(told.contains(&format!("nothing of revision {lost}")), "{told}");
        let exported = directory.path().join("exported.db");
        let told = done(["archive", "export", &at(found), exported.to_str().unwrap()]);
        assert!(told.contains("nobody has asked a member"), "{told}");

        // Of the revision up to which it was compacted nothing is missing yet.
        for (revision, then) in [(compact, "lost\n"), (found, "found\n")] {
            let sites = Sites::new(Members(1));
            let to = format!("--to-revision={revision}");
            let plan = done(restore_alone(&archive, &sites, &[&to]));
            assert!(plan.contains(&format!("taken up to revision {revision} of about ")), "{plan}");
            assert!(plan.contains("leaves out"), "{plan}");
            booted::check_databases(version, &sites, revision);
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
