//! For any workload during capture, a restore to any revision has the keys and the member hash of
//! that revision.
//!
//! `REKINDLE_REVISIONS=N` (set by `cargo xtask soak --capture N`) compares N revisions for each
//! etcd version. The default is 100.

use crate::capture::harness::{KvHash, Place, hash, put};
use crate::capture::workload::{Done, Keyspace, Workload};
use crate::harness::done;
use crate::restore::command::KEEP_REVISION;
use rekindle_bolt::Scan;
use rekindle_browse::KeyFilter;
use rekindle_datadir::FileSource;
use rekindle_etcd::{Backend, HashRequest, Revision, TombstonesAtCompaction, read_record, schema};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER, Sites};
use std::collections::BTreeSet;

/// Default number of revisions to compare.
const REVISIONS: usize = 100;
/// Number of uncompacted revisions that exist before capture starts.
const BEFORE: usize = 5;
/// Number of revisions between restarts. It has no factor in common with the workload's cycles, so
/// the restarts meet every kind of change and compaction.
const RESTART_EVERY: usize = 9;

#[test]
fn restores_every_revision_of_etcd_3_4() {
    check_every_revision(Version::V3_4);
}

#[test]
fn restores_every_revision_of_etcd_3_5() {
    check_every_revision(Version::V3_5);
}

#[test]
fn restores_every_revision_of_etcd_3_6() {
    check_every_revision(Version::V3_6);
}

#[test]
fn restores_every_revision_of_etcd_3_7() {
    check_every_revision(Version::V3_7);
}

/// Each capture has an empty spool and no private key, so it may start a timeline. No restore names
/// one.
#[test]
fn restores_every_revision_across_restarts_with_an_empty_spool() {
    let revisions = revisions() / 4;
    let cluster = Cluster::start(Version::V3_6, Members(1));
    let keys = tempfile::tempdir().unwrap();
    let identity = keys.path().join("identity").display().to_string();
    let place = Place::with(&["--generate-keys", &identity]);
    let mut work = Workload::of(&cluster);
    work.go_on_until(BEFORE);
    let start = |number: usize| place.capture(&cluster, &format!("host-{number}"), &[]);
    let mut capturing = start(0);
    capturing.wait_for("saved base backup");
    for restart in 1..=revisions / RESTART_EVERY {
        work.go_on_until(restart * RESTART_EVERY);
        // A takeover waits for six flush intervals. The default number of revisions has none.
        capturing = if restart % 3 == 0 {
            let mut standby = start(restart);
            standby.wait_for("standing by");
            place.wait_until_it_has(work.last());
            capturing.kill();
            // A standby takes over when a change does not reach the archive.
            work.go_on_until(restart * RESTART_EVERY + 1);
            // Until its first base backup, a compaction would leave a gap.
            place.wait_until_restorable(work.last());
            standby
        } else {
            capturing.stop();
            let mut next = start(restart);
            next.wait_for("saved base backup");
            next
        };
    }
    work.go_on_until(revisions);
    capturing.stop();
    check_restores(&place, &work, &["--identity", &identity]);
}

/// The number of revisions to compare.
fn revisions() -> usize {
    std::env::var("REKINDLE_REVISIONS").map_or(REVISIONS, |text| text.parse().unwrap())
}

fn check_every_revision(version: Version) {
    let revisions = revisions();
    let mut cluster = Cluster::start(version, Members(1));
    let place = Place::new();
    let mut work = Workload::of(&cluster);
    // The archive gets these revisions only through its first base backup.
    work.go_on_until(BEFORE);
    let user = format!("--user={ROOT_USER}:{ROOT_PASSWORD}");
    let mut capturing = place.capture(&cluster, "host", &[&user]);
    capturing.wait_for("writing to archive");
    work.go_on_until(revisions / 2);
    cluster.enable_auth();
    work.go_on_until(revisions);
    work.wait_for_the_end_of_leases();
    let printed = capturing.stop();
    // Whether the cluster counts as slow depends on the load of the test machine.
    let is_warning =
        |line: &String| line.contains("warning") && !line.contains("responding slowly");
    assert!(!printed.iter().any(is_warning), "{printed:#?}");
    check_restores(&place, &work, &[]);
    check_it_goes_on(&cluster, restored(&place.at(work.last()), &[]));
}

/// Restores every revision of the workload and verifies the archive. `flags` decrypt the archive.
fn check_restores(place: &Place, work: &Workload, flags: &[&str]) {
    let (mut keys, listed) = (Keyspace::new(), place.listed());
    for (revision, Done { changes, hash }) in &work.done {
        changes.iter().for_each(|change| change.make(*revision, &mut keys));
        let sites = restored(&place.at(revision), flags);
        // A base backup at this revision may postdate a compaction that the member hash predates.
        // In that case only the keys are comparable.
        let bases = listed["restorePoints"].as_array().unwrap().iter();
        let bases = bases.filter(|base| base["revision"] == *revision);
        let compact = bases.filter_map(|base| base["compactRevision"].as_i64());
        let compact = compact.fold(hash.compact_revision, i64::max);
        let (found, found_hash) = read(&sites, compact, work.tombstones);
        // The compaction may have run while the cluster was at this revision, but not later.
        let next =
            work.done.get(&(revision + 1)).map_or(i64::MAX, |next| next.hash.compact_revision);
        assert!(found_hash.compact_revision <= next, "{revision}");
        let mut names = keys.keys().chain(found.keys());
        let another = names.find(|name| keys.get(*name) != found.get(*name));
        assert_eq!(another.map(|name| name.escape_ascii().to_string()), None, "{revision}");
        if found_hash.compact_revision == hash.compact_revision {
            assert_eq!(found_hash, *hash, "{revision}");
        }
    }
    let archive = place.archive();
    let verify = ["archive", "verify", "--level=proven", archive.to_str().unwrap()];
    let verdict = done(verify.iter().chain(flags));
    assert!(verdict.contains("OK"), "{verdict}");
}

/// Restores `point` into a data directory for a single-member cluster.
fn restored(point: &str, flags: &[&str]) -> Sites {
    let sites = Sites::new(Members(1));
    let site = sites.iter().next().unwrap();
    let restore: [&str; 8] = [
        "restore",
        point,
        &format!("--name={}", site.name()),
        &format!("--initial-cluster={}", sites.initial_cluster()),
        &format!("--initial-advertise-peer-urls={}", site.peer_url()),
        &format!("--data-dir={}", site.data_dir().display()),
        KEEP_REVISION,
        // The early revisions predate authentication.
        "--accept-auth-from=point",
    ];
    done(restore.iter().chain(flags));
    sites
}

/// Returns the keys in a database, and its HashKV for the given compact revision.
fn read(sites: &Sites, compact: i64, tombstones: TombstonesAtCompaction) -> (Keyspace, KvHash) {
    let database = sites.iter().next().unwrap().data_dir().join("member/snap/db");
    let backend = Backend::open(FileSource::open(&database).unwrap()).unwrap();
    let bucket = backend.bucket(schema::KEY).unwrap().unwrap();
    let mut scan = Scan::new(backend.db(), &bucket);
    let mut keys = rekindle_browse::Keyspace::with_values(KeyFilter::prefix(b""));
    while let Some(leaf) = scan.next_leaf().unwrap() {
        for pair in leaf.pairs() {
            let (key, kv) = read_record(pair).unwrap();
            keys.add(key, &kv);
        }
    }
    let compact_revision =
        Revision::new(compact).max(backend.facts().unwrap().compaction.revision());
    let request = HashRequest { revision: None, compact_revision, tombstones };
    let hash = backend.hash_kv(&request).unwrap();
    let compact_revision = hash.compact_revision.map_or(-1, Revision::get);
    (keys.finish(), KvHash { hash: hash.hash.into(), compact_revision })
}

/// Asserts that an etcd started on the restored data still matches the original after a compaction
/// and more writes.
fn check_it_goes_on(cluster: &Cluster, sites: Sites) {
    let restored = Cluster::with(cluster.version()).on(sites).auth_is_on().start();
    let hashes = [cluster, &restored].map(|cluster| {
        let compacted = put(cluster, "afterwards", "1");
        cluster.etcdctl(["compact", "--physical", &compacted.to_string()]);
        // For the compacted revision itself, etcd returns a hash that it computed earlier. Use a
        // later revision.
        let last = put(cluster, "afterwards", "2");
        (last, hash(cluster, last))
    });
    assert_eq!(hashes[0], hashes[1]);
    let leases = |cluster: &Cluster| -> BTreeSet<String> {
        cluster.etcdctl(["lease", "list"]).lines().skip(1).map(str::to_owned).collect()
    };
    // The restored cluster may have extra leases, whose end capture could not observe.
    assert!(leases(cluster).is_subset(&leases(&restored)));
}
