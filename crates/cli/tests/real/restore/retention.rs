//! Prune recognises a real restore in the backups of the restored cluster.

use crate::harness::done;
use crate::restore::command::{KEEP_REVISION, restore_alone};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use serde_json::Value;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Changes the cluster, and adds a backup from `days` ago to the archive. Returns the snapshot.
fn back_up(cluster: &Cluster, archive: &Path, days: u64) -> PathBuf {
    let put = cluster.etcdctl_json(["put", "busy", &days.to_string()]);
    let id = format!("--cluster-id={:x}", put["header"]["cluster_id"].as_u64().unwrap());
    let snapshot = archive.with_file_name(format!("{days}.db"));
    let spool = archive.with_file_name("spool");
    let [from, to, spool] = [&*snapshot, archive, &spool].map(|path| path.to_str().unwrap());
    cluster.etcdctl(["snapshot", "save", from]);
    let time = SystemTime::now() - Duration::from_secs(days * 24 * 3600);
    File::options().append(true).open(from).unwrap().set_modified(time).unwrap();
    done(["archive", "import", from, to, &id, "--spool", spool]);
    snapshot
}

/// Prunes the archive, and returns the number of restore points that were deleted.
fn prune(archive: &str) -> u64 {
    let rules = ["--keep-daily=7"];
    let result = done([&["archive", "prune", archive, "--yes", "-w=json"][..], &rules].concat());
    serde_json::from_str::<Value>(&result).unwrap()["removed"].as_u64().unwrap()
}

#[test]
fn backups_of_a_replaced_cluster_age_out() {
    for flags in [&[][..], &[KEEP_REVISION]] {
        let directory = tempfile::tempdir().unwrap();
        let archive = directory.path().join("archive");
        let location = archive.to_str().unwrap();
        done(["archive", "init", "--unencrypted", location]);
        let original = Cluster::start(Version::LATEST, Members(1));
        (0..5).for_each(|number| _ = original.etcdctl(["put", &format!("key/{number}"), "value"]));
        let [.., last] = [34, 33, 32].map(|days| back_up(&original, &archive, days));
        drop(original);

        let sites = Sites::new(Members(1));
        done(restore_alone(&last, &sites, flags));
        let restored = Cluster::with(Version::LATEST).on(sites).start();
        back_up(&restored, &archive, 30);
        back_up(&restored, &archive, 24);
        assert_eq!(prune(location), 0, "{flags:?}: the restore has run for six days");
        back_up(&restored, &archive, 22);
        assert_eq!(prune(location), 2, "{flags:?}");
        done(["archive", "verify", location, "--level=proven"]);
    }
}
