//! A stopped member's data directory as a source, and a database copied out of one.

use crate::harness::{done, failed};
use crate::restore::booted::{current_database, hashes, keys, write_undecidable_entry};
use crate::restore::command::{BUMP, database, restore_alone};
use crate::restore::listing::listing;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use std::path::Path;

/// Restores into a single-member cluster, and returns the output and the running cluster.
fn restored(source: &Path, more: &[&str]) -> (String, Cluster) {
    let sites = Sites::new(Members(1));
    let plan = done(restore_alone(source, &sites, more));
    (plan, Cluster::with(Version::LATEST).on(sites).start())
}

#[test]
fn a_data_directory_is_a_source() {
    for version in Version::ALL {
        let source = Cluster::start(version, Members(1));
        source.etcdctl(["put", "a", "1"]);
        source.etcdctl(["put", "a", "2"]);
        let wanted = keys(&source, 3);
        source.member(0).stop();
        let before = listing(source.member(0).data_dir());
        let (plan, cluster) = restored(source.member(0).data_dir(), &[]);
        assert!(plan.contains("data directory of a stopped member"), "{plan}");
        assert!(!plan.contains("will be lost"), "{version}: {plan}");
        assert_eq!(keys(&cluster, BUMP + 3), wanted, "{version}");
        assert_eq!(listing(source.member(0).data_dir()), before, "{version}");
        cluster.etcdctl(["put", "written", "after the restore"]);
    }
}

#[test]
fn applies_the_wal_and_refuses_to_lose_the_rest() {
    let source = Cluster::start(Version::LATEST, Members(1));
    let older = current_database(&source);
    for value in ["1", "2", "3"] {
        source.etcdctl(["put", "a", value]);
    }
    write_undecidable_entry(source.member(0).client_url());
    source.etcdctl(["put", "a", "4"]);
    source.member(0).kill();
    std::fs::write(database(source.member(0).data_dir()), older).unwrap();
    let before = listing(source.member(0).data_dir());
    failed(4, restore_alone(source.member(0).data_dir(), &Sites::new(Members(1)), &[]));
    let (plan, cluster) = restored(source.member(0).data_dir(), &["--allow-wal-loss"]);
    for part in ["will be applied to the database", "reads a past revision"] {
        assert!(plan.contains(part), "{part} in {plan}");
    }
    assert_eq!(cluster.etcdctl(["get", "a", "--print-value-only"]), "3\n");
    assert_eq!(listing(source.member(0).data_dir()), before);
    // As the refusal advises, the source's own etcd applies the rest at startup.
    source.member(0).start();
    assert_eq!(source.etcdctl(["get", "a", "--print-value-only"]), "4\n");
}

/// Logins, denied writes and changes of users do not hide the writes after them.
#[test]
fn the_writes_of_ordinary_users_are_restored_and_exported() {
    let mut source = Cluster::with(Version::LATEST).flag("--bcrypt-cost=4").start();
    let older = current_database(&source);
    source.etcdctl(["user", "add", "app:a"]);
    source.etcdctl(["role", "add", "app"]);
    source.etcdctl(["role", "grant-permission", "app", "--prefix", "readwrite", "/app/"]);
    source.etcdctl(["user", "grant-role", "app", "app"]);
    source.enable_auth();
    let put = |key: &str| {
        let mut command = source.etcdctl_command();
        command.args(["--user=app:a", "put", key, "v"]).output().unwrap().status.success()
    };
    assert!(put("/app/1") && !put("/other") && put("/app/2"));
    source.etcdctl(["role", "revoke-permission", "app", "--prefix", "/app/"]);
    assert!(!put("/app/3"));
    source.etcdctl(["put", "/root", "v"]);
    let wanted = hashes(&source, 4);
    source.member(0).kill();
    let data = source.member(0).data_dir();
    std::fs::write(database(data), older).unwrap();

    let exports = tempfile::tempdir().unwrap();
    let export = exports.path().join("export.db");
    done(["archive", "export", data.to_str().unwrap(), export.to_str().unwrap()]);
    for path in [data, &export] {
        let sites = Sites::new(Members(1));
        done(restore_alone(path, &sites, &["--bump-revision=0"]));
        let cluster = Cluster::with(Version::LATEST).on(sites).auth_is_on().start();
        assert_eq!(hashes(&cluster, 4), wanted);
        assert!(!cluster.etcdctl(["role", "get", "app"]).contains("/app/"));
    }
}

#[test]
fn a_bare_database_is_a_source_with_a_warning() {
    let source = Cluster::start(Version::LATEST, Members(1));
    source.etcdctl(["put", "a", "1"]);
    let wanted = keys(&source, 2);
    source.member(0).stop();
    let copies = tempfile::tempdir().unwrap();
    let copy = copies.path().join("db");
    std::fs::copy(database(source.member(0).data_dir()), &copy).unwrap();
    let told = failed(3, restore_alone(&copy, &Sites::new(Members(1)), &[]));
    assert!(told.contains("add --skip-hash-check"), "{told}");
    let (plan, cluster) = restored(&copy, &["--skip-hash-check"]);
    let warning = "integrity cannot be verified";
    assert!(plan.contains(warning), "{plan}");
    assert_eq!(keys(&cluster, BUMP + 2), wanted);
    cluster.etcdctl(["put", "written", "after the restore"]);
}

#[test]
fn reports_missing_external_wal() {
    let logs = tempfile::tempdir().unwrap();
    let wal_dir = logs.path().join("wal");
    let source = Cluster::with(Version::LATEST)
        .flag(format!("--wal-dir={}", wal_dir.display()))
        .flag("--backend-batch-interval=1h")
        .start();
    source.etcdctl(["put", "a", "1"]);
    source.member(0).kill();
    let plan = |code, more: &[&str]| {
        let flags = [&["--dry-run"], more].concat();
        let sites = Sites::new(Members(1));
        crate::harness::exits(code, restore_alone(source.member(0).data_dir(), &sites, &flags))
            .stdout
    };
    assert!(plan(4, &[]).contains("the member's WAL is missing"));
    plan(0, &["--allow-wal-loss"]);
    let told = plan(0, &[&format!("--source-wal-dir={}", wal_dir.display())]);
    assert!(told.contains("will be applied") && !told.contains("WAL is missing"), "{told}");
}
