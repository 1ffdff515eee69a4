//! How routine jobs write and delete large files on a disk that etcd may use too.

use crate::harness::{BINARY, CleanEnv, done, endpoints};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, tool};
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use tempfile::TempDir;

/// An etcd with 20 MB, and an empty directory.
struct Scene {
    cluster: Cluster,
    directory: TempDir,
}

impl Scene {
    fn new() -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let scene = Self { cluster: Cluster::start(Version::LATEST, Members(1)), directory };
        scene.run(r#"for key in $(seq 20); do head -c 1000000 /dev/urandom | "$1" put $key; done"#);
        scene
    }

    /// Runs a script in which `$0` is rekindle and `$1` is etcdctl.
    fn run(&self, script: &str) -> String {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", script, BINARY]).arg(tool("etcd-3.6", "etcdctl"));
        shell.clean_env().env("REKINDLE_LOCAL_ETCD", "none").current_dir(&self.directory);
        shell.env("ETCDCTL_ENDPOINTS", endpoints(&self.cluster));
        done(shell)
    }
}

/// Data that waits for the disk delays etcd's next fsync. The kernel counts what is deleted while it still waits.
#[test]
fn a_staged_snapshot_does_not_pile_up_in_front_of_the_disk() {
    let waiting = Scene::new().run(
        r#""$0" archive init archive --unencrypted >&2
"$0" save archive --spool spool >&2
"$0" save - --spool spool >/dev/null
sed -n 's/cancelled_write_bytes: //p' /proc/$$/io"#,
    );
    assert!(waiting.trim().parse::<u64>().unwrap() < 12_000_000, "{waiting}");
}

/// Like a bind mount, an `O_PATH` descriptor keeps a file, and does not count as a reader.
#[test]
fn a_replaced_or_pruned_snapshot_stays_whole() {
    let scene = Scene::new();
    scene.run(r#""$0" save 20200102.db; "$0" save 20200101.db"#);
    let old = scene.directory.path().join("20200101.db");
    for job in ["save 20200101.db", "prune-snapshots %Y%m%d.db --keep-last 1 --yes"] {
        let file = rustix::fs::open(&old, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let file = File::from(file.unwrap());
        let size = file.metadata().unwrap().len();
        scene.run(&format!(r#""$0" {job}"#));
        let after = file.metadata().unwrap();
        assert_eq!((after.nlink(), after.len()), (0, size), "{job}");
    }
}
