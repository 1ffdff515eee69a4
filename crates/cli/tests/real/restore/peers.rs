//! Tests restores while other servers are running at the new cluster's peer URLs.

use crate::harness::{done, failed};
use crate::restore::command::{BUMP, restore, restore_alone};
use crate::restore::sources::Source;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Member, Members, Sites};
use std::path::Path;

#[test]
fn a_cluster_that_still_runs_is_not_restored_over() {
    let old = Cluster::start(Version::LATEST, Members(1));
    let snapshot = old.sites().dir().join("snapshot.db");
    done(["save", snapshot.to_str().unwrap(), "--endpoints", old.member(0).client_url()]);
    let elsewhere = old.sites().dir().join("elsewhere");
    // Use another data directory, because the running member's own is locked.
    let mut args = restore_alone(&snapshot, old.sites(), &[]);
    args.retain(|arg| !arg.starts_with("--data-dir"));
    args.push(format!("--data-dir={}", elsewhere.display()));
    let status = old.etcdctl_json(["endpoint", "status"]);
    let old_id = status[0]["Status"]["header"]["cluster_id"].as_u64().unwrap();
    for dry_run in [Some("--dry-run"), None] {
        let told = failed(4, args.iter().map(String::as_str).chain(dry_run));
        let url = old.member(0).peer_url();
        assert!(told.contains(&format!("peer URL {url} is in use: ")), "{told}");
        assert!(told.contains("Member m0 of the restored cluster"), "{told}");
        assert!(
            told.contains(&format!("a member of cluster {old_id:x} is running there")),
            "{told}"
        );
        assert!(told.contains("--allow-live-peers"), "{told}");
        assert!(!elsewhere.exists());
    }
    args.push("--allow-live-peers".to_owned());
    done(&args);
}

#[test]
fn members_of_the_same_restore_may_run_already() {
    let source = Source::of(Version::LATEST);
    let sites = Sites::new(Members(3));
    let snapshot = source.write(sites.dir());
    for site in sites.iter() {
        done(restore(&snapshot, &sites, site));
    }
    let cluster = Cluster::with(Version::LATEST).on(sites).auth_is_on().start();
    cluster.take_down(2, Member::stop);

    // The member has already run, so restoring it again would lose acknowledged writes.
    let sites = cluster.sites();
    let third = sites.iter().nth(2).unwrap();
    let args = restore(&snapshot, sites, third);
    let told = failed(4, args.iter().map(String::as_str).chain(["--yes"]));
    assert!(told.contains("again with the same cluster ID"), "{told}");

    // The restore is also refused after a disk loss, because the other members know that it had
    // started.
    std::fs::rename(third.data_dir(), sites.dir().join("lost")).unwrap();
    let told = failed(4, &args);
    assert!(told.contains("rekindle replace"), "{told}");
}

/// A member that never started can be restored while the other members of the new cluster are
/// running.
#[test]
fn a_member_that_never_started_is_restored_later() {
    let source = Source::of(Version::LATEST);
    let sites = Sites::new(Members(3));
    let snapshot = source.write(sites.dir());
    for site in sites.iter().take(2) {
        done(restore(&snapshot, &sites, site));
    }
    let setup = Cluster::with(Version::LATEST).on(sites).only_first(2);
    let cluster = setup.auth_is_on().start();
    let sites = cluster.sites();
    let mut args = restore(&snapshot, sites, sites.iter().nth(2).unwrap());
    args.push("--dry-run".to_owned());
    done(&args);
    // With another token, the running members belong to a different cluster and block the restore.
    args.push("--initial-cluster-token=another".to_owned());
    let told = failed(4, &args);
    let serves = |index: usize| {
        let url = cluster.member(index).peer_url();
        told.contains(&format!("peer URL {url} is in use: "))
            && told.contains(&format!("Member m{index} of the restored cluster"))
    };
    assert!(serves(0) || serves(1), "{told}");
    assert!(told.contains("in use: a member of cluster "), "{told}");
}

/// If `latest` selects different revisions on two hosts, their members must not join one cluster,
/// even with the same token.
#[test]
fn different_restore_points_get_different_cluster_ids() {
    let place = tempfile::tempdir().unwrap();
    let (archive, spool) = (place.path().join("archive"), place.path().join("spool"));
    done(["archive", "init", archive.to_str().unwrap(), "--unencrypted"]);
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let sites = Sites::new(Members(3));
    let id_of_next = |site| {
        cluster.etcdctl(["put", "key", "value"]);
        let (archive, spool) = (archive.to_str().unwrap(), spool.to_str().unwrap());
        done(["save", archive, "--endpoints", cluster.member(0).client_url(), "--spool", spool]);
        let mut args = restore(Path::new(archive), &sites, site);
        args.extend(["--dry-run".to_owned(), "--initial-cluster-token=mine".to_owned()]);
        let told = done(&args);
        let line = told.lines().find(|line| line.starts_with("cluster ")).unwrap().to_owned();
        line.split_whitespace().nth(1).unwrap().to_owned()
    };
    let ids: Vec<_> = sites.iter().take(2).map(id_of_next).collect();
    assert_ne!(ids[0], ids[1]);
}

/// The first two members back up to the archive before the third is restored, which makes their
/// cluster the newest one there.
#[test]
fn late_host_is_told_which_cluster_to_restore() {
    let place = tempfile::tempdir().unwrap();
    let (archive, spool) = (place.path().join("archive"), place.path().join("spool"));
    done(["archive", "init", archive.to_str().unwrap(), "--unencrypted"]);
    let save = |cluster: &Cluster| {
        let (archive, spool) = (archive.to_str().unwrap(), spool.to_str().unwrap());
        done(["save", archive, "--endpoints", cluster.member(0).client_url(), "--spool", spool]);
        let status = cluster.etcdctl_json(["endpoint", "status"]);
        status[0]["Status"]["header"]["cluster_id"].as_u64().unwrap()
    };
    let old = Cluster::start(Version::LATEST, Members(1));
    old.etcdctl(["put", "key", "value"]);
    let old_id = save(&old);
    drop(old);
    let sites = Sites::new(Members(3));
    for site in sites.iter() {
        done(restore(&archive, &sites, site));
    }
    let cluster = Cluster::with(Version::LATEST).on(sites).only_first(2).start();
    cluster.etcdctl(["put", "key", "later"]);
    save(&cluster);
    let sites = cluster.sites();
    let third = sites.iter().nth(2).unwrap();
    std::fs::rename(third.data_dir(), sites.dir().join("lost")).unwrap();
    let point = format!("@{old_id:x}:latest");
    let told = failed(4, restore(&archive, sites, third));
    assert!(told.contains(&point), "{told}");
    let same = format!("{}{point}", archive.display());
    done(restore(Path::new(&same), sites, third));
    // The archive has the bumped revisions by now, but the member takes the bump of the others.
    let status = done(["status", third.data_dir().to_str().unwrap(), "-w=json"]);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&status).unwrap()["revision"], BUMP + 2);
}
