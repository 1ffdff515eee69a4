//! Tests which directories a restore writes, which it leaves alone, and how it is rolled back.

use crate::harness::{done, failed, rekindle};
use crate::restore::booted::hashes;
use crate::restore::command::{only, restore_alone};
use crate::restore::listing::{aside, listing, names};
use crate::restore::sources::Source;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Setup, Sites};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

/// A stopped single-member cluster with a key that the snapshot does not have.
pub fn stopped(flags: &[String]) -> Cluster {
    let setup = flags.iter().fold(Cluster::with(Version::LATEST), Setup::flag);
    let cluster = setup.start();
    cluster.etcdctl(["put", "old", "content"]);
    cluster.member(0).stop();
    cluster
}

/// Writes a snapshot with Kubernetes keys to a temporary directory outside any data directory.
pub fn snapshot() -> (tempfile::TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = Source::kubernetes().write(directory.path());
    (directory, path)
}

/// Starts the cluster, checks that it has the snapshot's data, and stops it.
pub fn check_is_restored(cluster: &Cluster) {
    let source = Source::kubernetes();
    cluster.member(0).start();
    assert_eq!(hashes(cluster, source.revision), [source.hash]);
    assert_eq!(cluster.etcdctl(["get", "old"]), "");
    cluster.etcdctl(["put", "written", "after the restore"]);
    cluster.member(0).stop();
}

/// Starts the cluster, and checks that it has its data from before the restore.
pub fn check_is_the_old_one(cluster: &Cluster) {
    cluster.member(0).start();
    assert_eq!(cluster.etcdctl(["get", "old", "--print-value-only"]), "content\n");
    assert_eq!(cluster.etcdctl(["get", "written"]), "");
    assert_eq!(cluster.etcdctl(["get", "/registry", "--prefix"]), "");
}

/// The single directory that was moved aside with the suffix `word`.
fn only_aside(directory: &Path, word: &str) -> PathBuf {
    let found = aside(directory, word);
    assert_eq!(found.len(), 1, "{found:?}");
    found.into_iter().next().unwrap()
}

/// Restores over an existing data directory, then rolls the restore back.
fn check_there_and_back(cluster: &Cluster, directories: &[&Path], flags: &[&str]) {
    let (_kept, snapshot) = snapshot();
    let data_dir = cluster.member(0).data_dir();
    let before: Vec<_> = directories.iter().map(|directory| listing(directory)).collect();
    let args = restore_alone(&snapshot, cluster.sites(), &[&["--bump-revision=0"], flags].concat());
    let unasked = failed(4, &args);
    assert!(unasked.contains("with --yes"), "{unasked}");
    let told = done(args.iter().map(String::as_str).chain(["--yes"]));
    for (directory, before) in directories.iter().zip(&before) {
        let aside = only_aside(directory, "before");
        assert_eq!(listing(&aside), *before);
        assert!(told.contains(aside.to_str().unwrap()), "{told}");
    }
    check_is_restored(cluster);
    let data_dir_flag = format!("--data-dir={}", data_dir.display());
    let back = [&["restore", "--rollback", "--yes", &data_dir_flag], flags].concat();
    let told = done(back);
    for (directory, before) in directories.iter().zip(&before) {
        assert_eq!(listing(directory), *before);
        assert_eq!(aside(directory, "before"), [""; 0].map(PathBuf::from));
        assert!(only_aside(directory, "undone").is_dir());
    }
    let undone = only_aside(data_dir, "undone");
    assert!(told.contains(undone.to_str().unwrap()), "{told}");
    check_is_the_old_one(cluster);
}

#[test]
fn existing_directory_is_moved_aside_and_rolled_back() {
    let cluster = stopped(&[]);
    let data_dir = cluster.member(0).data_dir().to_owned();
    check_there_and_back(&cluster, &[&data_dir], &[]);
}

#[test]
fn each_member_directory_is_moved_aside() {
    let sites = Sites::new(Members(3));
    let (_kept, snapshot) = snapshot();
    let (members, cluster) = (sites.dir().display(), sites.initial_cluster());
    let flags = [format!("--members={members}"), format!("--initial-cluster={cluster}")];
    let args = ["restore", snapshot.to_str().unwrap(), &flags[0], &flags[1], "--bump-revision=0"];
    done(args);
    let listings = || sites.iter().map(|site| listing(site.data_dir())).collect::<Vec<_>>();
    let before = listings();
    let unasked = failed(4, args);
    assert!(unasked.contains("with --yes"), "{unasked}");
    assert_eq!(listings(), before);
    done(args.into_iter().chain(["--yes"]));
    for (site, before) in sites.iter().zip(before) {
        assert_eq!(listing(&only_aside(site.data_dir(), "before")), before);
    }
    let cluster = Cluster::with(Version::LATEST).on(sites).start();
    let source = Source::kubernetes();
    assert_eq!(hashes(&cluster, source.revision), [source.hash; 3]);
}

#[test]
fn separate_wal_directory_is_moved_aside_and_rolled_back() {
    let logs = tempfile::tempdir().unwrap();
    let wal_dir = logs.path().join("wal");
    let flag = format!("--wal-dir={}", wal_dir.display());
    let cluster = stopped(std::slice::from_ref(&flag));
    let data_dir = cluster.member(0).data_dir().to_owned();
    assert!(!data_dir.join("member/wal").exists() && wal_dir.exists());
    check_there_and_back(&cluster, &[&data_dir, &wal_dir], &[&flag]);
}

#[test]
fn a_running_etcd_is_left_alone() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let (_kept, snapshot) = snapshot();
    let data_dir = cluster.member(0).data_dir().to_str().unwrap();
    let there = names(cluster.sites().dir());
    let told = failed(4, restore_alone(&snapshot, cluster.sites(), &["--yes"]));
    assert!(told.contains(data_dir) && told.contains("stop etcd first"), "{told}");
    let dry_run =
        rekindle(restore_alone(&snapshot, cluster.sites(), &["--dry-run"])).output().unwrap();
    assert!(
        dry_run.stdout.starts_with(b"Restore plan") && dry_run.status.code() == Some(4),
        "{dry_run:?}"
    );
    let data_dir_flag = format!("--data-dir={data_dir}");
    fs::create_dir(cluster.sites().dir().join("m0.before-20200101T000000Z")).unwrap();
    let told = failed(4, ["restore", "--rollback", "--yes", &data_dir_flag]);
    assert!(told.contains(data_dir) && told.contains("stop etcd first"), "{told}");
    fs::remove_dir(cluster.sites().dir().join("m0.before-20200101T000000Z")).unwrap();
    let elsewhere = Sites::new(Members(1));
    let told = failed(4, restore_alone(Path::new(data_dir), &elsewhere, &[]));
    assert!(told.contains("etcd is running on this data directory"), "{told}");
    assert_eq!(names(cluster.sites().dir()), there);
    assert!(names(elsewhere.dir()).is_empty());
    cluster.etcdctl(["put", "still", "alive"]);
}

#[test]
fn dry_run_prints_same_plan_and_changes_nothing() {
    let cluster = stopped(&[]);
    let (_kept, snapshot) = snapshot();
    let before = listing(cluster.sites().dir());
    let plan = done(restore_alone(&snapshot, cluster.sites(), &["--dry-run"]));
    assert!(plan.contains("the existing data (revision 2) will be moved to "), "{plan}");
    assert_eq!(listing(cluster.sites().dir()), before);
    let sites = Sites::new(Members(1));
    let plan = done(restore_alone(&snapshot, &sites, &["--dry-run"]));
    assert!(names(sites.dir()).is_empty());
    let told = done(restore_alone(&snapshot, &sites, &[]));
    assert!(told.starts_with(&plan), "planned\n{plan}and did\n{told}");
    let data_dir = format!("--data-dir={}", only(&sites).data_dir().display());
    let before = listing(sites.dir());
    failed(6, ["restore", "--rollback", "--dry-run", &data_dir]);
    assert_eq!(listing(sites.dir()), before);
    Cluster::with(Version::LATEST).on(sites).start();
}

#[test]
fn needs_root_owner_and_mode_of_the_old_directory_are_kept() {
    rekindle_testkit::require_root();
    let cluster = stopped(&[]);
    let data_dir = cluster.member(0).data_dir();
    fs::set_permissions(data_dir, fs::Permissions::from_mode(0o750)).unwrap();
    chown(data_dir, Some(12_345), Some(23_456)).unwrap();
    let owner = listing(data_dir)[0].owner;
    let (_kept, snapshot) = snapshot();
    done(restore_alone(&snapshot, cluster.sites(), &["--bump-revision=0", "--yes"]));
    let restored = listing(data_dir);
    assert!(restored.iter().all(|entry| entry.owner == owner), "{restored:?}");
    assert_eq!(restored[0].mode, 0o750);
    check_is_restored(&cluster);
}

/// etcd often runs as its own user, and must be able to open a directory that root restored.
#[test]
fn needs_root_new_directory_inherits_owner_of_parent() {
    rekindle_testkit::require_root();
    let (sites, (_kept, snapshot)) = (Sites::new(Members(1)), snapshot());
    chown(sites.dir(), Some(12_345), Some(23_456)).unwrap();
    let owner = listing(sites.dir())[0].owner;
    done(restore_alone(&snapshot, &sites, &[]));
    let restored = listing(only(&sites).data_dir());
    assert!(restored.iter().all(|entry| entry.owner == owner), "{restored:?}");
}

/// The plan warns before an intact member is replaced with an older backup.
#[test]
fn warns_if_data_directory_is_newer_than_backup() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let kept = tempfile::tempdir().unwrap();
    let path = kept.path().join("backup.db");
    let endpoints = cluster.client_urls().join(",");
    done(["save", path.to_str().unwrap(), "--endpoints", &endpoints]);
    let plan = || done(restore_alone(&path, cluster.sites(), &["--dry-run"]));
    let newer = "is at revision 3, which is newer than this backup (revision 1)";
    cluster.etcdctl(["put", "key", "1"]);
    cluster.etcdctl(["put", "key", "2"]);
    cluster.member(0).stop();
    let told = plan();
    assert!(
        told.contains("the existing data (revision 3) will be moved to") && told.contains(newer),
        "{told}"
    );
}

#[test]
fn contradictions_are_refused_with_both_values() {
    let sites = Sites::new(Members(1));
    let (_kept, snapshot) = snapshot();
    let (snapshot, url) = (snapshot.to_str().unwrap(), only(&sites).peer_url());
    let cluster = format!("--initial-cluster=m0={url}");
    let data_dir = format!("--data-dir={}", only(&sites).data_dir().display());
    let args = ["restore", snapshot, &cluster, &data_dir];
    let told = failed(4, args.into_iter().chain(["--name=m7"]));
    assert!(
        told.contains(&format!("\"m7\", which is not in --initial-cluster \"m0={url}\"")),
        "{told}"
    );
    let other = "--initial-advertise-peer-urls=http://127.0.0.1:1";
    let told = failed(4, args.into_iter().chain(["--name=m0", other]));
    assert!(told.contains("http://127.0.0.1:1") && told.contains(&url), "{told}");
    assert!(names(sites.dir()).is_empty());
}

/// The static pod manifest that kubeadm would have written for the one member.
fn manifest(sites: &Sites, directory: &Path) -> PathBuf {
    let site = only(sites);
    let (name, url, data) = (site.name(), site.peer_url(), site.data_dir().display());
    let yaml = format!(
        "apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
spec:
  containers:
  - command:
    - etcd
    - --data-dir=/var/lib/etcd
    - --initial-advertise-peer-urls={url}
    - --initial-cluster={name}={url}
    - --name={name}
    - --snapshot-count=10000
    image: etcd
    name: etcd
    volumeMounts:
    - mountPath: /var/lib/etcd
      name: etcd-data
  hostNetwork: true
  volumes:
  - hostPath:
      path: {data}
      type: DirectoryOrCreate
    name: etcd-data
"
    );
    let path = directory.join("etcd.yaml");
    fs::write(&path, yaml).unwrap();
    path
}

#[test]
fn manifest_supplies_member_and_directories() {
    let sites = Sites::new(Members(1));
    let (kept, snapshot) = snapshot();
    let snapshot = snapshot.to_str().unwrap();
    let manifest = format!("--from-manifest={}", manifest(&sites, kept.path()).display());
    let args = ["restore", snapshot, &manifest, "--bump-revision=0"];
    let data_dir = only(&sites).data_dir().display().to_string();
    for (flag, given, listed) in [
        ("name", "m7", "m0"),
        ("data-dir", "/nowhere", data_dir.as_str()),
        ("initial-cluster", "m0=http://127.0.0.1:1", sites.initial_cluster().as_str()),
    ] {
        let told = failed(4, args.into_iter().chain([format!("--{flag}={given}").as_str()]));
        assert!(told.contains(&format!("--{flag} is \"{given}\", but manifest")), "{told}");
        assert!(told.contains(&format!("sets it to \"{listed}\"")), "{told}");
    }
    assert!(names(sites.dir()).is_empty());
    done(args);
    let cluster = Cluster::with(Version::LATEST).on(sites).start();
    let source = Source::kubernetes();
    assert_eq!(hashes(&cluster, source.revision), [source.hash]);
}

#[test]
fn unrelated_directory_is_not_moved_aside() {
    let (_kept, snapshot) = snapshot();
    let sites = Sites::new(Members(1));
    let home = only(&sites).data_dir();
    fs::create_dir(home).unwrap();
    fs::write(home.join("thesis.txt"), "all of it").unwrap();
    let before = listing(sites.dir());
    let told = failed(4, restore_alone(&snapshot, &sites, &["--yes"]));
    assert!(told.contains("not an etcd data directory") && told.contains("thesis.txt"), "{told}");
    assert_eq!(listing(sites.dir()), before);
    let args = ["restore", snapshot.to_str().unwrap(), "--yes", "--allow-live-peers"];
    let told = failed(2, args.into_iter().chain(["--data-dir=/"]));
    assert!(told.contains("must not be the root directory"), "{told}");
}

/// A rollback must also replace the separate WAL directory, or etcd panics at startup.
#[test]
fn data_and_wal_directories_move_together() {
    let logs = tempfile::tempdir().unwrap();
    let flag = format!("--wal-dir={}", logs.path().join("wal").display());
    let cluster = stopped(std::slice::from_ref(&flag));
    let (_kept, snapshot) = snapshot();
    let told = failed(4, restore_alone(&snapshot, cluster.sites(), &["--yes"]));
    assert!(told.contains("has a separate WAL directory"), "{told}");
    assert!(told.contains("--wal-dir"), "{told}");
    done(restore_alone(&snapshot, cluster.sites(), &["--yes", &flag]));
    let data_dir = format!("--data-dir={}", cluster.member(0).data_dir().display());
    let told = failed(4, ["restore", "--rollback", "--yes", &data_dir]);
    assert!(told.contains("--wal-dir"), "{told}");
    done(["restore", "--rollback", "--yes", &data_dir, &flag]);
    check_is_the_old_one(&cluster);
}

#[test]
fn rollback_prints_plan_first() {
    let cluster = stopped(&[]);
    let data_dir = format!("--data-dir={}", cluster.member(0).data_dir().display());
    for more in [&["--dry-run"][..], &[]] {
        let args = [&["restore", "--rollback", &data_dir], more].concat();
        let told = failed(6, args);
        assert!(told.contains("no previous data directory"), "{told}");
    }
    let (_kept, snapshot) = snapshot();
    done(restore_alone(&snapshot, cluster.sites(), &["--yes"]));
    let aside = only_aside(cluster.member(0).data_dir(), "before");
    let before = listing(cluster.sites().dir());
    let told = done(["restore", "--rollback", "--dry-run", &data_dir]);
    assert!(
        told.contains(&format!("will put back the old data from {}", aside.display())),
        "{told}"
    );
    let told = failed(6, ["restore", "--resume", "--dry-run", &data_dir]);
    assert!(told.contains("no interrupted restore was found"), "{told}");
    assert_eq!(listing(cluster.sites().dir()), before);
}
