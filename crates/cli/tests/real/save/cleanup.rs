//! A cleanup job deletes an archive's oldest files. A backup whose data is left must be readable.

use crate::harness::{done, exits, rekindle, shift_clock};
use rekindle_archive::Identity;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// All files below `directory`.
pub fn files_in(directory: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { [path].into() }).collect()
}

/// Deletes those of the files that still exist.
pub fn delete<'a>(files: impl IntoIterator<Item = &'a PathBuf>) {
    files.into_iter().for_each(|path| rekindle_os::fs::remove_if_exists(path).unwrap());
}

/// Writes a private key to a file that only its owner can read.
pub fn write_key(path: &Path, key: &Identity) {
    write_atomic(path, key.file_text().as_bytes(), 0o600, Durability::Cached).unwrap();
}

/// A host that `init` has set up, and the recovery key, which is kept elsewhere.
struct Scene {
    cluster: Cluster,
    directory: tempfile::TempDir,
    /// How many days the host's clock is in the past.
    days_ago: u32,
}

impl Scene {
    fn new(days_ago: u32) -> Self {
        let cluster = Cluster::start(Version::LATEST, Members(1));
        let scene = Self { cluster, directory: tempfile::tempdir().unwrap(), days_ago };
        scene.cluster.etcdctl(["put", "first", "value"]);
        fs::create_dir(scene.path("host")).unwrap();
        let endpoints = format!("--endpoints={}", scene.cluster.client_urls().join(","));
        let mut init = scene.command(&["init", &scene.path("archive"), &endpoints, "--yes"]);
        init.args(["--local-etcd=none", "--write-config", &scene.path("host/config.yaml")]);
        done(init.args(["--state-dir", &scene.path("host/state")]));
        fs::rename(scene.path("host/recovery-key.txt"), scene.path("recovery-key.txt")).unwrap();
        scene
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn files(&self, folder: &str) -> BTreeSet<PathBuf> {
        files_in(&self.directory.path().join(folder))
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = rekindle(words);
        if self.days_ago > 0 {
            shift_clock(&mut command, -i64::from(self.days_ago));
        }
        command
    }

    /// A command of the host, for the archive.
    fn on_host(&self, words: &[&str], flags: &[&str]) -> Command {
        let mut command = self.command(words);
        command
            .args([&self.path("archive"), "--config", &self.path("host/config.yaml")])
            .args(flags);
        command
    }

    /// A command of an administrator who has only the recovery key.
    fn elsewhere(&self, words: &[&str]) -> Command {
        let mut command = self.command(words);
        command.args(["--identity", &self.path("recovery-key.txt")]);
        command
    }

    fn check_value(&self, archive: &str, key: &str, value: &str) {
        assert_eq!(done(self.elsewhere(&["get", &self.path(archive), key])), value);
    }

    /// Writes a key, takes a full backup, and deletes everything older.
    fn outlive(&self, value: &str) {
        let old = self.files("archive");
        self.cluster.etcdctl(["put", "last", value]);
        done(self.on_host(&["save"], &["--full"]));
        delete(&old);
    }

    fn copies_of(&self, name: &str) -> Vec<PathBuf> {
        self.files("archive/copies").into_iter().filter(|path| path.ends_with(name)).collect()
    }

    fn new_recipient(&self, file: &str) -> String {
        let key = Identity::generate();
        write_key(Path::new(&self.path(file)), &key);
        key.public().to_string()
    }
}

#[test]
fn a_complete_backup_needs_no_older_file() {
    let scene = Scene::new(0);
    let recipient = scene.new_recipient("colleague.txt");
    done(scene.on_host(&["archive", "rekey"], &["--add", &recipient, "--yes"]));
    done(scene.on_host(&["archive", "rekey"], &["--remove", &recipient, "--yes"]));
    // An archive of an earlier release has no copies.
    fs::remove_dir_all(scene.path("archive/copies")).unwrap();
    let original = fs::read(scene.path("archive/archive.json")).unwrap();

    // The second backup copies the copies.
    for value in ["one", "two"] {
        scene.outlive(value);
        scene.check_value("archive", "last", value);
    }
    assert_eq!(fs::read(&scene.copies_of("archive.json")[0]).unwrap(), original);
    let archive = scene.path("archive");
    done(scene.elsewhere(&["archive", "verify", &archive, "--level=proven"]));
    done(scene.elsewhere(&["restore", &archive, "--data-dir", &scene.path("restored")]));

    assert!(scene.files("archive/keys").is_empty());
    done(scene.on_host(&["archive", "repair"], &["--accept-loss", "--yes"]));
    assert_eq!(fs::read(scene.path("archive/archive.json")).unwrap(), original);
    assert!(!scene.files("archive/keys").is_empty());

    done(scene.elsewhere(&["archive", "copy", &archive, &scene.path("copy")]));
    fs::remove_file(scene.path("copy/archive.json")).unwrap();
    fs::remove_dir_all(scene.path("copy/keys")).unwrap();
    scene.check_value("copy", "last", "two");
}

#[test]
fn a_copy_is_trusted_like_its_original() {
    let scene = Scene::new(0);
    let recipient = scene.new_recipient("attacker.txt");
    done(["archive", "init", &scene.path("forged"), "--recipient", &recipient]);
    let forged = scene.path("archive/copies/00000000000000000099");
    fs::rename(scene.path("forged"), &forged).unwrap();
    // The original takes precedence.
    done(scene.on_host(&["save"], &[]));
    fs::rename(&forged, scene.path("archive/copies/00000000000000000999")).unwrap();

    fs::remove_file(scene.path("archive/archive.json")).unwrap();
    let before = scene.files("archive");
    exits(4, scene.on_host(&["save"], &[]));
    assert_eq!(scene.files("archive"), before);
}

/// An administrator deletes a key file, so that a removed recipient cannot read older backups.
#[test]
fn a_revoked_key_file_does_not_return_and_prune_bounds_the_copies() {
    let scene = Scene::new(0);
    let before = scene.files("archive/keys");
    let recipient = scene.new_recipient("colleague.txt");
    done(scene.on_host(&["archive", "rekey"], &["--add", &recipient, "--yes"]));
    let added = scene.files("archive/keys").difference(&before).next().unwrap().clone();
    (0..3).for_each(|_| _ = done(scene.on_host(&["save"], &[])));
    let read =
        || rekindle(["keys", &scene.path("archive"), "--identity", &scene.path("colleague.txt")]);
    done(read());

    fs::remove_file(&added).unwrap();
    assert!(!read().output().unwrap().status.success());
    done(scene.on_host(&["archive", "prune"], &["--keep-last=9", "--yes"]));
    assert_eq!(scene.copies_of(added.file_name().unwrap().to_str().unwrap()), [] as [PathBuf; 0]);
    for name in ["archive.json", "timeline.json"] {
        assert_eq!(scene.copies_of(name).len(), 2, "{name}");
    }
}

/// `find ARCHIVE -mtime +30 -delete` runs every day, beside the default retention.
#[test]
fn seventy_days_with_a_daily_cleanup() {
    const DAYS: u32 = 70;
    let mut scene = Scene::new(DAYS);
    let (archive, certificate) = (scene.path("archive"), scene.path("host/ca.crt"));
    fs::write(&certificate, "certificate").unwrap();
    let retention =
        ["--pitr-window=7d", "--keep-daily=7", "--keep-weekly=4", "--keep-monthly=6", "--yes"];
    let (mut created, mut deleted) = (BTreeMap::new(), 0);
    for day in 0..DAYS {
        for path in scene
            .files("archive")
            .into_iter()
            .filter(|it| !created.contains_key(it))
            .collect::<Vec<_>>()
        {
            let file = fs::File::open(&path).unwrap();
            file.set_modified(SystemTime::now() - DAY * scene.days_ago).unwrap();
            created.insert(path, scene.days_ago);
        }
        scene.days_ago = DAYS - day - 1;
        let old = created.extract_if(.., |_, days_ago| *days_ago > scene.days_ago + 30);
        let old: Vec<_> = old.map(|(path, _)| path).filter(|path| path.exists()).collect();
        deleted += old.len();
        delete(&old);

        let value = day.to_string();
        scene.cluster.etcdctl(["put", "day", &value]);
        done(scene.on_host(&["save"], &[]));
        done(scene.on_host(&["save-files"], &[&certificate, "--host=node"]));
        // A prune deletes nothing while a restore point is incomplete.
        let pruned = scene.on_host(&["archive", "prune"], &retention).output().unwrap();
        assert!(
            pruned.status.success() || deleted > 0 && pruned.status.code() == Some(3),
            "{pruned:?}"
        );

        let (data, files) = (scene.path("restored"), scene.path("restored-files"));
        done(scene.elsewhere(&["restore", &archive, "--data-dir", &data, "--bump-revision=0"]));
        let restored: Value = serde_json::from_str(&done(["status", &data, "-w=json"])).unwrap();
        assert_eq!(restored["revision"], day + 3, "day {day}");
        assert_eq!(done(["get", &data, "first"]), "value", "day {day}");
        assert_eq!(done(["get", &data, "day"]), value);
        done(scene.elsewhere(&["restore-files", &archive, "--host=node", "--to", &files]));
        assert_eq!(fs::read_to_string(format!("{files}{certificate}")).unwrap(), "certificate");
        [data, files].iter().for_each(|path| fs::remove_dir_all(path).unwrap());
    }
    assert!(deleted > 0 && !Path::new(&archive).join("archive.json").exists());
}
