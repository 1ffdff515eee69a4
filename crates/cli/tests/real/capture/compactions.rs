//! A restore from the change log keeps the history that the cluster had, and fits the cluster's quota.

use crate::capture::harness::{Place, hash, put, revision_of};
use crate::harness::{DEADLINE, done, rekindle};
use crate::restore::command::KEEP_REVISION;
use rekindle_archive::{Archive, Store};
use rekindle_client::{Client, Compaction, Config, Put};
use rekindle_etcd::Revision;
use rekindle_testkit::content::noise;
use rekindle_testkit::etcd::{Cluster, Members, Sites, etcdutl};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Instant;

const QUOTA: &str = "--quota-backend-bytes=6291456";
const KEYS: u64 = 20;
const VALUE_BYTES: usize = 32_000;
/// About 1.3 MB, so that five rounds exceed the quota.
const PUTS_PER_ROUND: u64 = 40;

/// Updates all keys for some rounds, and returns the last revision. Stops at the first rejected put.
fn write(cluster: &Cluster, prefix: &str, rounds: Range<u64>, compact: bool) -> i64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = Client::new(Config::new(cluster.client_urls())).unwrap();
    runtime.block_on(async {
        let mut revision = 0;
        for round in rounds {
            for number in round * PUTS_PER_ROUND..(round + 1) * PUTS_PER_ROUND {
                let key = format!("{prefix}{}", number % KEYS);
                match client.put(Put::new(key, noise(number, VALUE_BYTES))).await {
                    Ok(header) => revision = header.revision,
                    Err(_) if !compact => return revision,
                    Err(error) => panic!("{error}"),
                }
            }
            if compact {
                client.compact(revision - 5, Compaction::Finished).await.unwrap();
            }
        }
        revision
    })
}

fn wait_for_recorded_compaction(place: &Place, revision: i64) {
    let archive = Archive::open(Store::directory(&place.archive()).unwrap()).unwrap();
    let timeline = archive.list().unwrap().bases[0].header.facts.timeline;
    let (at, deadline) = (Revision::new(revision).unwrap(), Instant::now() + DEADLINE);
    while archive.compact_revision_at(timeline, at).unwrap() != Revision::new(revision - 5) {
        assert!(poll_again(deadline), "no compaction was recorded at revision {revision}");
    }
}

fn restore(source: &str, sites: &Sites, flags: &[&str]) -> Output {
    let site = sites.iter().next().unwrap();
    let mut command = rekindle(["restore", source, "--yes", "--name", site.name()]);
    command.args(["--initial-cluster", &sites.initial_cluster()]).args(flags);
    command.arg("--data-dir").arg(site.data_dir()).output().unwrap()
}

fn database(sites: &Sites) -> PathBuf {
    sites.iter().next().unwrap().data_dir().join("member/snap/db")
}

/// Restores one member, checks the size of its database, and starts it with the quota.
fn boot(version: Version, source: &str, flags: &[&str], size_at_most: u64) -> Cluster {
    let sites = Sites::new(Members(1));
    let restored = restore(source, &sites, flags);
    assert!(restored.status.success(), "{restored:?}");
    let size = database(&sites).metadata().unwrap().len();
    assert!(size <= size_at_most, "{size} bytes");
    Cluster::with(version).flag(QUOTA).on(sites).start()
}

fn keys(cluster: &Cluster, revision: i64) -> Option<Value> {
    let mut get = cluster.etcdctl_command();
    let output = get.args(["get", "--prefix", "/", "-w=json", &format!("--rev={revision}")]);
    let answer = serde_json::from_slice::<Value>(&output.output().unwrap().stdout);
    answer.ok().map(|answer| answer["kvs"].clone())
}

fn drill(version: Version, source: &str, spool: &Path, flags: &[&str]) -> Output {
    let mut command = rekindle(["drill", source, "-w=json", "--etcd"]);
    command.arg(version.binary("etcd")).arg("--spool").arg(spool).args(flags).output().unwrap()
}

#[track_caller]
fn check_drill_writes(output: &Output) {
    assert!(output.status.success(), "{output:?}");
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["writable"], true);
}

/// Twice the live data.
const LIVE_ONLY: u64 = 2 * KEYS * VALUE_BYTES as u64;

fn check_history_is_the_clusters(version: Version) {
    let cluster = Cluster::with(version).flag(QUOTA).start();
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let middle = write(&cluster, "/app/", 0..2, true);
    wait_for_recorded_compaction(&place, middle);
    let (keys_in_middle, hash_in_middle) = (keys(&cluster, middle - 5), hash(&cluster, middle));
    let last = write(&cluster, "/app/", 2..7, true);
    wait_for_recorded_compaction(&place, last);
    capturing.stop();

    let latest = boot(version, &place.at("latest"), &[KEEP_REVISION], LIVE_ONLY);
    assert_eq!(hash(&latest, last), hash(&cluster, last));
    assert_eq!(keys(&latest, last - 5).unwrap(), keys(&cluster, last - 5).unwrap());
    assert_eq!(keys(&latest, last - 6), None);
    assert_eq!(put(&latest, "written", "1"), last + 1);

    // Later compactions do not apply to an earlier restore point.
    let earlier = boot(version, &place.at(middle), &[QUOTA, KEEP_REVISION], LIVE_ONLY);
    assert_eq!(hash(&earlier, middle), hash_in_middle);
    assert_eq!(keys(&earlier, middle - 5).unwrap(), keys_in_middle.unwrap());

    let exported = place.path().join("exported.db").display().to_string();
    let report = done(["archive", "export", &place.at("latest"), &exported, "-w=json"]);
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["compactRevision"], last - 5);
    assert_eq!(report["hash"], hash(&cluster, last).hash);
    check_drill_writes(&drill(version, &place.at("latest"), place.path(), &[QUOTA]));
    check_drill_writes(&drill(version, &place.at("latest"), place.path(), &["--compact"]));
}

#[test]
fn a_restore_has_the_clusters_history_on_etcd_3_4() {
    check_history_is_the_clusters(Version::V3_4);
}

#[test]
fn a_restore_has_the_clusters_history_on_the_latest_etcd() {
    check_history_is_the_clusters(Version::LATEST);
}

#[test]
fn a_restore_of_kubernetes_writes_only_live_records() {
    let cluster = Cluster::start(Version::V3_5_16, Members(1));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    write(&cluster, "/registry/pods/default/", 0..6, false);
    cluster.etcdctl(["del", "/registry/pods/default/0"]);
    capturing.stop();
    let snapshot = place.path().join("snapshot.db").display().to_string();
    cluster.etcdctl(["snapshot", "save", &snapshot]);

    for source in [place.at("latest"), snapshot] {
        let restored = boot(cluster.version(), &source, &[QUOTA], LIVE_ONLY);
        assert_eq!(keys(&restored, 0).unwrap(), keys(&cluster, 0).unwrap());
        put(&restored, "written", "1");
        check_drill_writes(&drill(cluster.version(), &source, place.path(), &[QUOTA]));
    }
}

#[test]
fn a_backup_at_nospace_is_refused_and_fits_with_compact() {
    let version = Version::LATEST;
    let cluster = Cluster::with(version).flag(QUOTA).start();
    write(&cluster, "/app/", 0..50, false);
    assert!(cluster.etcdctl(["alarm", "list"]).contains("NOSPACE"));
    // etcd can apply the put that exceeds the quota and still answer it with an error.
    let last = revision_of(&cluster.etcdctl_json(["get", "missing"]));
    let place = Place::new();
    let snapshot = place.path().join("snapshot.db").display().to_string();
    cluster.etcdctl(["snapshot", "save", &snapshot]);
    done(["save", place.archive().to_str().unwrap(), "--endpoints", &cluster.client_urls()[0]]);

    let small = "--quota-backend-bytes=3145728";
    for source in [&snapshot, &place.at("latest")] {
        let sites = Sites::new(Members(1));
        assert!(restore(source, &sites, &[small]).status.success());
        let before = std::fs::read(database(&sites)).unwrap();
        for flags in [&[small, KEEP_REVISION][..], &[small, KEEP_REVISION, "--dry-run"]] {
            assert_eq!(restore(source, &sites, flags).status.code(), Some(4), "{flags:?}");
            assert!(std::fs::read(database(&sites)).unwrap() == before);
        }
        assert_eq!(drill(version, source, place.path(), &[small]).status.code(), Some(4));

        let restored = boot(version, source, &[small, KEEP_REVISION, "--compact"], LIVE_ONLY);
        assert_eq!(keys(&restored, last).unwrap(), keys(&cluster, last).unwrap());
        put(&restored, "written", "1");
    }

    let exported = place.path().join("exported.db").display().to_string();
    done(["archive", "export", &place.at("latest"), &exported, "--compact"]);
    let sites = Sites::new(Members(1));
    let site = sites.iter().next().unwrap();
    let member = [
        format!("--name={}", site.name()),
        format!("--data-dir={}", site.data_dir().display()),
        format!("--initial-cluster={}", sites.initial_cluster()),
        format!("--initial-advertise-peer-urls={}", site.peer_url()),
    ];
    etcdutl(
        version,
        ["snapshot", "restore", &exported].map(str::to_owned).into_iter().chain(member),
    );
    let restored = Cluster::with(version).flag(QUOTA).on(sites).start();
    assert_eq!(keys(&restored, last).unwrap(), keys(&cluster, last).unwrap());
    put(&restored, "written", "1");
}

/// Pages are only partly filled, so the records fit the quota and the database does not.
#[test]
fn the_written_size_is_checked_before_the_data_directory_is_replaced() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    (0..20).for_each(|number| _ = put(&cluster, &format!("/{number}"), &"x".repeat(8200)));
    let sites = Sites::new(Members(1));
    let snapshot = sites.dir().join("snapshot.db").display().to_string();
    cluster.etcdctl(["snapshot", "save", &snapshot]);
    let quota = "--quota-backend-bytes=200000";
    assert!(restore(&snapshot, &sites, &[quota, "--dry-run"]).status.success());
    assert_eq!(restore(&snapshot, &sites, &[quota]).status.code(), Some(4));
    assert!(!database(&sites).exists());
}

#[test]
fn a_drill_fails_if_etcd_rejects_writes() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    put(&cluster, "key", "value");
    let place = Place::new();
    let snapshot = place.path().join("snapshot.db").display().to_string();
    cluster.etcdctl(["snapshot", "save", &snapshot]);
    let etcd = place.path().join("etcd-with-a-full-quota");
    let real = cluster.version().binary("etcd");
    let script = format!("exec {} \"$@\" --quota-backend-bytes=1", real.display());
    rekindle_testkit::content::program(&etcd, &script);
    let mut command = rekindle(["drill", &snapshot, "-w=json", "--etcd"]);
    let output = command.arg(etcd).arg("--spool").arg(place.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["writable"], false);
}
