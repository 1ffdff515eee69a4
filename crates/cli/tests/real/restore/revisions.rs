//! Tests revision bumps, which keep clients of the lost cluster from treating restored data as
//! current.

use crate::harness::{done, failed};
use crate::restore::booted::{self, ask, ask_json, first_message, hashes};
use crate::restore::command::{BUMP, identity, only, restore_alone};
use crate::restore::sources::{Source, revision_of};
use rekindle_client::{Error, WatchRequest};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites, etcdutl};

/// Restores Kubernetes keys into a single-member cluster, with the extra flags `more`.
fn restored(more: &[&str]) -> (Sites, String) {
    let sites = Sites::new(Members(1));
    let snapshot = Source::kubernetes().write(sites.dir());
    let plan = done(restore_alone(&snapshot, &sites, more));
    (sites, plan)
}

/// Checks that the revision was bumped by `amount`, and that all earlier revisions are compacted.
fn check_raised(cluster: &Cluster, amount: i64) {
    let source = Source::kubernetes();
    let raised = source.revision + amount;
    let put = ask_json(cluster, &["put", "/registry/written", "after the restore"]);
    assert_eq!(revision_of(&put), raised + 1);
    let watch = first_message(cluster, WatchRequest::from_revision(source.revision));
    let Err(Error::WatchCompacted { compact_revision, .. }) = watch else {
        panic!("a watch from the past must be told so, not {watch:?}");
    };
    assert_eq!(compact_revision, raised);
    let past = format!("--rev={}", source.revision);
    let output = cluster.etcdctl_command().args(["get", "/registry/x", &past]).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("required revision has been compacted"), "{error}");
    for member in cluster.members() {
        let key = ask(cluster, member, &["get", "/registry/minions/n1", "--print-value-only"]);
        assert_eq!(key, "here\n");
    }
    let all = hashes(cluster, raised + 1);
    assert!(all.iter().all(|hash| *hash == all[0] && hash.compact_revision == raised), "{all:?}");
}

#[test]
fn bumps_revision_on_every_version() {
    for version in Version::ALL {
        let (sites, plan) = restored(&["--bump-revision=1000", "--mark-compacted"]);
        let from = Source::kubernetes().revision;
        let announced = format!("{from}, will be bumped by 1,000 to {}", from + 1000);
        assert!(plan.contains(&announced), "{plan}");
        check_raised(&Cluster::with(version).on(sites).start(), 1000);
    }
}

#[test]
fn a_bumped_export_is_restored_by_the_tools_of_every_version() {
    let (source, directory) = (Source::kubernetes(), tempfile::tempdir().unwrap());
    let paths = [source.write_archive(directory.path()), directory.path().join("bumped.db")];
    let [archive, file] = paths.each_ref().map(|path| path.to_str().unwrap());
    let export = ["archive", "export", archive, file, "-w=json", "--bump-revision=1000"];
    failed(2, export);
    let printed = done(export.into_iter().chain(["--mark-compacted"]));
    let printed: serde_json::Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(printed["revision"], source.revision);
    assert_eq!(printed["bumpedRevision"], source.revision + 1000);
    for version in Version::ALL {
        let sites = Sites::new(Members(1));
        let mut args = ["snapshot", "restore", file].map(str::to_owned).to_vec();
        args.extend(identity(&sites, only(&sites)));
        args.push(format!("--data-dir={}", only(&sites).data_dir().display()));
        etcdutl(version, args);
        check_raised(&Cluster::with(version).on(sites).start(), 1000);
    }
}

#[test]
fn bumps_kubernetes_revision_by_default() {
    let sites = Sites::new(Members(3));
    let snapshot = Source::kubernetes().write(sites.dir());
    let plan = done([
        "restore",
        snapshot.to_str().unwrap(),
        &format!("--members={}", sites.dir().display()),
        &format!("--initial-cluster={}", sites.initial_cluster()),
    ]);
    booted::check_databases(Version::LATEST, &sites, Source::kubernetes().revision + BUMP);
    let cluster = Cluster::with(Version::LATEST).on(sites).start();
    booted::check_members(&cluster, &[plan]);
    check_raised(&cluster, BUMP);
}

#[test]
fn kubernetes_keeps_its_revision_on_request() {
    let source = Source::kubernetes();
    let (sites, _) = restored(&["--bump-revision=0"]);
    let cluster = Cluster::with(Version::LATEST).on(sites).start();
    assert_eq!(hashes(&cluster, source.revision), [source.hash]);
    let put = ask_json(&cluster, &["put", "/registry/written", "after the restore"]);
    assert_eq!(revision_of(&put), source.revision + 1);
}

#[test]
fn bump_requires_mark_compacted() {
    let sites = Sites::new(Members(1));
    let snapshot = Source::kubernetes().write(sites.dir());
    for (flag, want) in [
        ("--bump-revision=1000", "error: --bump-revision requires --mark-compacted\n"),
        ("--mark-compacted", "error: --mark-compacted requires a --bump-revision greater than 0\n"),
    ] {
        assert_eq!(failed(2, restore_alone(&snapshot, &sites, &[flag])), want);
    }
    assert!(!sites.iter().any(|site| site.data_dir().exists()));
}

/// After a rollback, the next bump must exceed the revisions that clients saw from the rolled-back
/// restore.
#[test]
fn bump_exceeds_revision_of_rolled_back_restore() {
    let (sites, _) = restored(&[]);
    let snapshot = Source::kubernetes().write(sites.dir());
    done(restore_alone(&snapshot, &sites, &["--yes"]));
    let cluster = Cluster::with(Version::LATEST).on(sites).start();
    ask_json(&cluster, &["put", "/registry/written", "after the restore"]);
    cluster.member(0).stop();
    let data_dir = format!("--data-dir={}", cluster.member(0).data_dir().display());
    done(["restore", "--rollback", "--yes", &data_dir]);
    let plan = done(restore_alone(&snapshot, cluster.sites(), &["--yes"]));
    assert!(plan.contains("bumped by 2,000,000,000"), "{plan}");
}
