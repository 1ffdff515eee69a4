//! Something else deletes an archive's oldest files while an agent runs. The agent reports that and
//! heals the archive, unless the archive is being deleted on purpose.

use crate::agent::harness::{Guarding, Place};
use crate::agent::protection::{alert, get, in_bucket, wait_until};
use crate::harness::{DEADLINE, done, rekindle};
use crate::save::cleanup::{delete, files_in};
use rekindle_archive::{Archive, Location, RecordedLog, Store, StoreOptions};
use rekindle_protocol::exit::Code;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::S3Server;
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

/// An agent of one cluster, with an encrypted archive.
struct Scene {
    cluster: Cluster,
    place: Place,
    config: PathBuf,
    agent: Guarding,
    address: String,
}

impl Scene {
    fn start(url: &str, has_key: bool, command: impl Fn(&[&str]) -> Command) -> Self {
        let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
        let (key, recovery_key) = (place.path("key.txt"), place.path("recovery-key.txt"));
        let archive = url.replace("HERE/", &place.path(""));
        done(command(&[
            "archive",
            "init",
            &archive,
            "--generate-keys",
            &key,
            "--generate-keys",
            &recovery_key,
        ]));
        fs::write(place.path("ca.crt"), "certificate").unwrap();
        let key = if has_key { &key } else { "" };
        let fields = format!(
            "  archives: [{{url: '{archive}', identityFiles: [{key}], hostFiles: {{host: node, paths: [HERE/ca.crt]}}}}]\n  \
             capture: {{flushInterval: 1s, baseBackupSchedule: '@yearly'}}\n"
        );
        let config = place.configure("agent", &cluster, "alerts: {maxLag: 20s}\n", &fields);
        cluster.etcdctl(["put", "first", "value"]);
        let mut agent = Guarding::run(command(&["agent", "--config", config.to_str().unwrap()]));
        let address = agent.address();
        agent.wait_for("saved base backup");
        let scene = Self { cluster, place, config, agent, address };
        scene.put("one");
        scene
    }

    fn in_directory() -> Self {
        let scene = Self::start("HERE/sealed", true, |words| rekindle(words));
        scene.wait_for_files("sealed/host");
        scene
    }

    /// Writes a key, and waits until the agent reports it as restorable.
    fn put(&self, value: &str) {
        let revision =
            self.cluster.etcdctl_json(["put", "last", value])["header"]["revision"].as_i64();
        wait_until(&self.address, |view| {
            view["newest"]["revision"].as_i64() >= revision
                && view["protection"]["state"] == "current"
        });
    }

    fn files(&self, folder: &str) -> BTreeSet<PathBuf> {
        files_in(Path::new(&self.place.path(folder)))
    }

    /// Waits for a complete object. A temporary file is named `NAME#NUMBER`.
    fn wait_for_files(&self, folder: &str) {
        let deadline = Instant::now() + DEADLINE;
        while self.files(folder).iter().all(|path| path.to_string_lossy().contains('#')) {
            assert!(poll_again(deadline), "{folder} stays empty");
        }
    }

    fn take_backup(&self) {
        done(["agent", "backup-now", "--wait", "--config", self.config.to_str().unwrap()]);
    }

    /// Waits for the alert about the lost data, and for the full backup.
    fn wait_until_healed(&mut self) -> Value {
        self.agent.wait_for("taking a base backup now");
        let view = wait_until(&self.address, |view| {
            alert(view, "BackupLost").is_some() && view["protection"]["state"] == "current"
        });
        self.put("healed");
        view
    }

    /// Checks what an administrator with only the recovery key can restore.
    fn check_restore(&self, value: &str) {
        let (archive, key) = (self.place.path("sealed"), self.place.path("recovery-key.txt"));
        assert_eq!(done(["get", &archive, "first", "--identity", &key]), "value");
        assert_eq!(done(["get", &archive, "last", "--identity", &key]), value);
        self.wait_for_files("sealed/host");
        done([
            "restore-files",
            &archive,
            "--host=node",
            "--identity",
            &key,
            "--to",
            &self.place.path("files"),
        ]);
    }
}

#[test]
fn a_cleanup_by_age_is_reported_and_healed() {
    let mut scene = Scene::in_directory();
    let (old, original) =
        (scene.files("sealed"), fs::read(scene.place.path("sealed/archive.json")).unwrap());
    scene.put("two");
    scene.take_backup();
    delete(&old);

    scene.wait_until_healed();
    assert_eq!(fs::read(scene.place.path("sealed/archive.json")).unwrap(), original);
    // An agent of an earlier release reads no copies.
    fs::remove_dir_all(scene.place.path("sealed/copies")).unwrap();
    scene.check_restore("healed");
    scene.agent.stop();
}

/// The agent knows the packs of its last base backup only, and the one before shares them.
#[test]
fn an_agent_without_a_private_key_heals_too() {
    let mut scene = Scene::start("HERE/sealed", false, |words| rekindle(words));
    scene.take_backup();
    scene.put("two");
    scene.take_backup();
    delete(scene.files("sealed").iter().filter(|it| it.extension().is_some_and(|it| it == "pack")));
    scene.wait_until_healed();
    scene.check_restore("healed");
    scene.agent.stop();
}

/// The digest table, which names the packs, is saved after its base backup.
#[test]
fn an_agent_without_a_private_key_reads_a_digest_table_that_appears_after_the_listing() {
    let mut scene = Scene::start("HERE/sealed", false, |words| rekindle(words));
    scene.wait_for_files("sealed/host");
    scene.agent.stop();
    let (files, hidden) = (files_in(Path::new(&scene.place.path(""))), scene.place.path("hidden"));
    let ending_in = |end| files.iter().filter(move |it| it.extension().is_some_and(|it| it == end));
    let table = ending_in("table").next().unwrap();
    fs::rename(table, &hidden).unwrap();
    scene.agent = Guarding::run(rekindle(["agent", "--config", scene.config.to_str().unwrap()]));
    scene.address = scene.agent.address();
    scene.put("two");

    fs::rename(&hidden, table).unwrap();
    delete(ending_in("pack"));
    // This causes the listing that otherwise follows the end of the backup.
    delete(&scene.files("sealed/host"));
    scene.wait_until_healed();
    scene.check_restore("healed");
    scene.agent.stop();
}

/// No base backup is younger than the deleted files, so the copies are gone too.
#[test]
fn files_without_a_copy_are_written_back_from_memory() {
    let mut scene = Scene::in_directory();
    // The agent lists the archive after a backup, and so has seen the last segment with the rest.
    scene.take_backup();
    let deadline = Instant::now() + DEADLINE;
    while get(&scene.address, "/api/v1/clusters/prod/points")["bases"][1].is_null() {
        assert!(poll_again(deadline));
    }
    let mut old = scene.files("sealed");
    old.retain(|path| path.extension().is_none_or(|it| it != "seg"));
    delete(&old);

    scene.agent.wait_for("Wrote back");
    wait_until(&scene.address, |view| view["protection"]["state"] == "current");
    scene.put("healed");
    scene.check_restore("healed");
    scene.agent.stop();
}

#[test]
fn deleted_keys_are_reported_and_written_back() {
    let mut scene = Scene::in_directory();
    let (keys, bases) = (scene.files("sealed/keys"), scene.files("sealed/timelines"));
    delete(&keys);
    let view = wait_until(&scene.address, |view| alert(view, "FilesDeleted").is_some());
    assert_eq!(alert(&view, "BackupLost"), None);
    scene.wait_for_files("sealed/keys");
    assert_eq!(scene.files("sealed/keys"), keys);
    assert!(
        bases
            .iter()
            .filter(|it| it.extension().is_some_and(|it| it == "base"))
            .all(|it| it.exists())
    );
    // A cleanup by age deletes the packs next, so the early backup must not need them.
    scene.agent.wait_for("taking a base backup now");
    scene.agent.wait_for("saved base backup");
    delete(bases.iter().filter(|it| it.extension().is_some_and(|it| it == "pack")));
    scene.check_restore("one");
    scene.agent.stop();
}

#[test]
fn a_cleanup_that_only_breaks_an_older_backup_is_a_loss() {
    let scene = Scene::in_directory();
    scene.take_backup();
    let mut old = scene.files("sealed/timelines");
    old.retain(|path| path.extension().is_some_and(|it| it == "pack"));
    scene.cluster.etcdctl(["del", "--prefix", ""]);
    let revision = scene.cluster.etcdctl_json(["put", "new", "value"])["header"]["revision"].take();
    scene.cluster.etcdctl(["compact", "--physical", &revision.to_string()]);
    scene.take_backup();
    delete(&old);
    delete(&scene.files("sealed/keys"));
    wait_until(&scene.address, |view| alert(view, "BackupLost").is_some());
}

#[test]
fn small_files_that_are_cut_off_are_read_from_their_copies_and_replaced() {
    let scene = Scene::in_directory();
    let mut small = scene.files("sealed/keys");
    small.insert(scene.place.path("sealed/archive.json").into());
    small.extend(
        scene.files("sealed/timelines").into_iter().filter(|it| it.ends_with("timeline.json")),
    );
    let intact: Vec<_> = small.iter().map(|path| fs::read(path).unwrap()).collect();
    for (path, bytes) in small.iter().zip(&intact) {
        fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
    }
    scene.check_restore("one");
    scene.put("two");
    scene.take_backup();
    assert_eq!(Vec::from_iter(small.iter().map(|path| fs::read(path).unwrap())), intact);
}

#[test]
fn an_archive_that_was_deleted_on_purpose_is_not_healed() {
    let scene = Scene::in_directory();
    delete(&scene.files("sealed"));
    scene.cluster.etcdctl(["put", "last", "two"]);
    // The alert fires after `alerts.maxLag`, which is longer than two checks take.
    wait_until(&scene.address, |view| alert(view, "ArchiveBehind").is_some());
    // A segment, or the record of the first job, may have been on its way.
    let left = &scene.files("sealed") - &scene.files("sealed/records/prod");
    scene.agent.stop();
    assert!(left.iter().all(|path| path.extension().is_some_and(|it| it == "seg")), "{left:?}");
}

/// A key change has locked out a thief, and then every file of the new keys is deleted.
#[test]
fn keys_that_are_older_than_the_pin_are_not_used() {
    let scene = Scene::in_directory();
    let (archive, config) = (scene.place.path("sealed"), scene.config.display().to_string());
    let thief = rekindle_archive::Identity::generate().public().to_string();
    done(["archive", "rekey", &archive, "--config", &config, "--add", &thief, "--yes"]);
    let before = scene.files("sealed");
    done(["archive", "rekey", &archive, "--config", &config, "--remove", &thief, "--yes"]);
    let mut doomed: BTreeSet<_> = scene.files("sealed").difference(&before).cloned().collect();
    doomed.retain(|path| path.components().any(|it| it.as_os_str() == "keys"));
    doomed.insert(scene.place.path("sealed/archive.json").into());
    delete(&doomed);

    wait_until(&scene.address, |view| alert(view, "ArchiveBehind").is_some());
    assert!(doomed.iter().all(|path| !path.exists()));
    scene.agent.stop();
}

#[test]
fn a_bucket_is_healed_and_its_old_versions_can_still_be_undeleted() {
    let server = S3Server::start();
    let bucket = server.locked_bucket("backup");
    let mut scene = Scene::start("s3://backup/etcd", true, |words| in_bucket(&bucket, words));
    let options = StoreOptions {
        endpoint_url: Some(bucket.endpoint_url.clone()),
        variables: bucket.variables.iter().cloned().collect(),
        ..StoreOptions::default()
    };
    let store = Store::open(&Location::parse("s3://backup").unwrap(), &options).unwrap();
    let old = store.list("etcd").unwrap();
    scene.put("two");
    scene.take_backup();
    old.iter().for_each(|object| store.remove(&object.name).unwrap());
    scene.wait_until_healed();

    let key = format!("--identity={}", scene.place.path("recovery-key.txt"));
    let get = |point: &str| {
        in_bucket(&bucket, &["get", &format!("s3://backup/etcd@{point}"), "last", &key])
    };
    assert_eq!(done(get("latest")), "healed");
    done(in_bucket(&bucket, &["archive", "undelete", "s3://backup/etcd", "--yes", &key]));
    done(in_bucket(&bucket, &["archive", "verify", "s3://backup/etcd", "--level=proven", &key]));
    assert_eq!(done(get("3")), "one");
    assert_eq!(done(get("latest")), "healed");
    scene.agent.stop();
}

impl Scene {
    /// Two base backups, of which the later one needs none of the change log between them. Returns its
    /// segments once the agent has recorded them.
    fn with_log_between_backups(&self) -> BTreeSet<PathBuf> {
        self.put("two");
        let mut log = self.files("sealed/timelines");
        log.retain(|path| path.extension().is_some_and(|it| it == "seg"));
        self.cluster.etcdctl(["del", "--prefix", ""]);
        self.put("three");
        let status = self.cluster.etcdctl_json(["get", "last"]);
        self.cluster.etcdctl(["compact", "--physical", &status["header"]["revision"].to_string()]);
        done(["save", "--full", "--config", self.config.to_str().unwrap()]);
        // The agent lists the archive after each of its base backups.
        self.take_backup();
        let archive =
            Archive::open(Store::directory(Path::new(&self.place.path("sealed"))).unwrap());
        let (archive, deadline) = (archive.unwrap(), Instant::now() + DEADLINE);
        while archive.verification_history().unwrap().log == RecordedLog::default() {
            assert!(poll_again(deadline), "the change log is not recorded");
        }
        log
    }
}

#[test]
fn change_log_that_is_deleted_between_backups_is_a_loss_until_it_is_given_up() {
    let scene = Scene::in_directory();
    delete(&scene.with_log_between_backups());
    scene.take_backup();
    wait_until(&scene.address, |view| alert(view, "BackupLost").is_some());
    let (archive, config) = (scene.place.path("sealed"), scene.config.to_str().unwrap());
    let verify = || rekindle(["archive", "verify", "--config", config]).status().unwrap().code();
    assert_eq!(verify(), Some(Code::BadData as i32));
    done(["archive", "repair", &archive, "--accept-loss", "--yes", "--config", config]);
    assert_eq!(verify(), Some(0));
}

#[test]
fn change_log_that_a_prune_has_released_is_no_loss() {
    let scene = Scene::in_directory();
    let log = scene.with_log_between_backups();
    let (archive, config) = (scene.place.path("sealed"), scene.config.to_str().unwrap());
    done([
        "archive",
        "prune",
        &archive,
        "--keep-last=1",
        "--pitr-window=0s",
        "--yes",
        "--config",
        config,
    ]);
    // A later prune deletes what this one has marked, and then the mark.
    delete(&log);
    delete(&scene.files("sealed/prune"));
    done(["archive", "verify", "--config", config]);
}
