//! Snapshots and archives in a directory. `cargo xtask stores mounts` runs these tests on FUSE mounts
//! that lack links, locks, owners or file modes. Otherwise they use a local directory.

use crate::harness::{Background, DEADLINE, done, failed};
use crate::stores::command::{endpoints_flag, verbose};
use rekindle_testkit::etcd::{Cluster, Members, etcdutl};
use rekindle_testkit::{Version, poll_again};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// A file system, which is unmounted on drop.
struct Mount {
    kind: String,
    daemon: Option<Background>,
    directory: tempfile::TempDir,
}

impl Mount {
    fn each() -> impl Iterator<Item = Self> {
        let kinds = std::env::var("REKINDLE_TEST_MOUNTS").unwrap_or_else(|_| "local".to_owned());
        kinds.split(',').map(str::to_owned).collect::<Vec<_>>().into_iter().map(Self::new)
    }

    fn new(kind: String) -> Self {
        eprintln!("file system: {kind}");
        let mut this = Self { kind, daemon: None, directory: tempfile::tempdir().unwrap() };
        let backing = this.local("backing");
        let point = this.local("mount");
        fs::create_dir(&backing).unwrap();
        fs::create_dir(&point).unwrap();
        let cache = format!("--cache-dir={}", this.local("cache"));
        let sftp = format!("ssh_command={}", this.local("sftp"));
        fs::write(this.local("sftp"), "#!/bin/sh\nexec /usr/lib/openssh/sftp-server\n").unwrap();
        fs::set_permissions(this.local("sftp"), fs::Permissions::from_mode(0o700)).unwrap();
        let remote = format!("localhost:{backing}");
        let rclone = ["rclone", "mount", "--config=/dev/null", &cache, &backing];
        let words: Vec<&str> = match &*this.kind {
            "local" => return this,
            "rclone" => rclone.to_vec(),
            "rclone-cached" => [&rclone[..], &["--vfs-cache-mode=writes"]].concat(),
            // Every file has one owner and mode, as on an SMB share.
            "bindfs" => {
                let fixed = ["--force-user=nobody", "--perms=0755", "--chmod-deny", "--chown-deny"];
                [&["bindfs", "-f"][..], &fixed, &[&backing]].concat()
            }
            "sshfs" => vec!["sshfs", "-f", "-o", &sftp, &remote],
            other => panic!("unknown file system {other}"),
        };
        let daemon = Command::new(words[0]).args(&words[1..]).arg(&point).spawn().unwrap();
        this.daemon = Some(Background(daemon));
        let device = |path: &str| fs::metadata(path).unwrap().dev();
        let deadline = Instant::now() + DEADLINE;
        while device(&point) == device(&backing) {
            assert!(poll_again(deadline), "{} was not mounted", this.kind);
        }
        this
    }

    /// A path on the file system.
    fn path(&self, name: &str) -> String {
        self.local(&format!("mount/{name}"))
    }

    /// A path on the host's own disk.
    fn local(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn rekindle(&self, words: &[&str]) -> Command {
        let mut command = verbose();
        command.args(words).env_remove("RUST_LOG");
        command
    }

    /// A command that reads from the cluster.
    fn backup(&self, cluster: &Cluster, words: &[&str]) -> Command {
        let mut command = self.rekindle(words);
        command.args([&endpoints_flag(cluster), "--spool", &self.local("spool")]);
        command
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.daemon.is_some() {
            let _ = Command::new("umount").args(["--lazy", &self.local("mount")]).status();
        }
    }
}

#[test]
fn save_works_wherever_etcdctl_does() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "key", "value"]);
    for mount in Mount::each() {
        cluster.etcdctl(["snapshot", "save", &mount.path("etcdctl.db")]);
        let file = mount.path("new/snapshot.db");
        done(mount.backup(&cluster, &["save", &file]));
        // The second save replaces a snapshot, and the partial file of a killed save.
        fs::write(format!("{file}.part"), "partial").unwrap();
        done(mount.backup(&cluster, &["save", &file]));
        let names = fs::read_dir(mount.path("new")).unwrap().map(|it| it.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["snapshot.db"], "{}", mount.kind);
        etcdutl(Version::LATEST, ["snapshot", "restore", &file, "--data-dir", &mount.local("a")]);

        let identity = mount.local("identity");
        done(mount.rekindle(&[
            "archive",
            "init",
            &mount.local("keys"),
            "--generate-keys",
            &identity,
        ]));
        let keys = fs::read_to_string(&identity).unwrap();
        let recipient = keys.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
        let encrypted = mount.path("encrypted.db");
        done(mount.backup(&cluster, &["save", &encrypted, "--recipient", recipient]));
        let restore = ["restore", &encrypted, "--identity", &identity];
        done(mount.rekindle(&restore).args(["--data-dir", &mount.local("b")]));
    }
}

#[test]
fn an_archive_works_with_or_without_conditional_writes() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let put = || cluster.etcdctl_json(["put", "key", "value"])["header"]["revision"].clone();
    for mount in Mount::each() {
        let archive = mount.path("archive");
        let mut init = mount.rekindle(&["archive", "init", &archive, "--unencrypted"]);
        if mount.kind.starts_with("rclone") {
            assert!(failed(4, &mut init).contains("--single-writer"));
            init.arg("--single-writer");
        }
        done(&mut init);
        done(mount.backup(&cluster, &["save", &archive]));

        let mut capture = mount.backup(&cluster, &["capture", "--archive", &archive]);
        capture.arg("--flush-interval=1s").stdout(Stdio::null()).stderr(Stdio::null());
        let capture = Background(capture.spawn().unwrap());
        let deadline = Instant::now() + DEADLINE;
        let mut point = String::new();
        // The first change may arrive with a base backup. The second arrives in the change log.
        for _ in 0..2 {
            point = format!("{archive}@{}", put());
            while !mount.rekindle(&["hashkv", &point]).output().unwrap().status.success() {
                assert!(poll_again(deadline), "{point} did not reach the archive");
            }
        }
        drop(capture);
        done(mount.rekindle(&["archive", "verify", &archive, "--level=proven"]));
        done(mount.rekindle(&["archive", "prune", &archive, "--pitr-window=7d", "--yes"]));
        done(mount.rekindle(&["restore", &point, "--data-dir", &mount.local("restored")]));
        // An export writes its first pages last, which rclone allows only with a cache.
        if mount.kind != "rclone" {
            let export = mount.path("export.db");
            done(mount.rekindle(&["archive", "export", &point, &export]));
            etcdutl(
                Version::LATEST,
                ["snapshot", "restore", &export, "--data-dir", &mount.local("c")],
            );
        }
    }
}

/// A link to itself makes stat(2) fail, as a stale NFS handle does.
#[test]
fn a_restore_never_skips_a_backup_that_cannot_be_inspected() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let mount = Mount::new("local".to_owned());
    let break_file = |path: &Path| {
        fs::remove_file(path).unwrap();
        std::os::unix::fs::symlink(path, path).unwrap();
    };
    let archive = mount.path("archive");
    done(mount.rekindle(&["archive", "init", &archive, "--unencrypted"]));
    let dated = |day: u8| mount.path(&format!("folder/snapshot_2026-01-0{day}_120000.db"));
    for day in [1, 2] {
        cluster.etcdctl(["put", "key", "value"]);
        done(mount.backup(&cluster, &["save", &archive]));
        done(mount.backup(&cluster, &["save", &dated(day)]));
    }
    let children = |path: &Path| fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let timeline = children(&Path::new(&archive).join("timelines")).next().unwrap();
    break_file(&children(&timeline.join("bases")).max().unwrap());
    break_file(Path::new(&dated(2)));
    for source in [archive, mount.path("folder")] {
        let mut restore = mount.rekindle(&["restore", &source, "--data-dir", &mount.local("data")]);
        assert!(failed(1, &mut restore).contains("symbolic links"));
    }
}
