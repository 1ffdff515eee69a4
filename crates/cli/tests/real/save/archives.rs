//! Saving base backups to an archive.

use crate::harness::{Printed, bare, done, endpoints, exits, failed};
use crate::save::command::Target;
use rekindle_testkit::Version;
use rekindle_testkit::content::files;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

fn archive(words: &[&str], place: &Path) -> Command {
    let mut command = bare();
    command.arg("archive").args(words).arg(place);
    command
}

fn save(cluster: &Cluster, place: &Path, spool: &Path) -> Command {
    let mut command = bare();
    command.arg("save").arg(place).arg("--spool").arg(spool);
    command.arg(format!("--endpoints={}", endpoints(cluster)));
    command
}

fn listed(place: &Path) -> Vec<Value> {
    let json = done(archive(&["list", "-w=json"], place));
    let json: Value = serde_json::from_str(&json).unwrap();
    json["restorePoints"].as_array().unwrap().clone()
}

#[test]
fn bases_are_listed_with_their_contents() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let target = Target::new();
    let (place, spool) = (target.dir().join("archive"), target.dir().join("spool"));
    done(archive(&["init", "--unencrypted"], &place));
    assert_eq!(fs::metadata(&place).unwrap().permissions().mode() & 0o777, 0o700);
    let nothing = done(archive(&["list"], &place));
    assert_eq!(nothing, "The archive contains no backups.\n");

    cluster.etcdctl(["put", "a", "1"]);
    done(save(&cluster, &place, &spool));
    cluster.etcdctl(["put", "b", "2"]);
    cluster.etcdctl(["del", "a"]);
    let told = done(save(&cluster, &place, &spool));
    assert!(told.contains("base backup of revision 4 to"), "{told}");
    assert!(told.contains("consistent with the base backup of revision 2 ("), "{told}");
    assert!(told.contains("(1 key version already in the archive, 2 new)"), "{told}");
    let points = listed(&place);
    let numbers =
        |field: &str| points.iter().map(|point| point[field].as_i64().unwrap()).collect::<Vec<_>>();
    assert_eq!(numbers("revision"), [2, 4]);
    assert_eq!(numbers("records"), [1, 3]);
    assert_eq!(numbers("keys"), [1, 1]);
    assert_eq!(points[0]["timeline"], points[1]["timeline"]);
    let modes = files(&place)
        .into_iter()
        .map(|path| fs::metadata(&path).unwrap().permissions().mode() & 0o777);
    assert!(modes.into_iter().all(|mode| mode == 0o600), "they hold all the cluster's secrets");
    let left: Vec<_> = fs::read_dir(&spool).unwrap().map(|file| file.unwrap().path()).collect();
    let ends = |end: &str| left.iter().filter(|path| path.extension().unwrap() == end).count();
    assert_eq!((left.len(), ends("table"), ends("pin")), (2, 1, 1), "{left:?}");
    for path in left {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    // etcdbrctl's flags also select the archive.
    let local = format!("--store-container={}", target.dir().display());
    for verb in ["list", "stats", "verify", "prune"] {
        done(bare().args(["archive", verb, "archive", "--storage-provider=Local", &local]));
    }
    let mut export = bare();
    export.args(["archive", "export", "archive", "--storage-provider=Local", &local]);
    done(export.arg(target.dir().join("exported.db")));
    let mut copy = bare();
    copy.args(["archive", "copy", "archive", "copied", "--storage-provider=Local", &local]);
    let told = failed(2, &mut copy);
    assert!(told.contains("--storage-provider cannot be used"), "{told}");
    // No plain snapshot is written at the path of a missing archive, because a mount may be
    // missing.
    let gone = target.dir().join("gone");
    fs::rename(&place, &gone).unwrap();
    let told = failed(4, save(&cluster, &place, &spool));
    assert!(told.contains("this host has saved backups to an archive there"), "{told}");
    assert!(!place.exists());
    fs::rename(&gone, &place).unwrap();
    let told = done(save(&cluster, &place, &spool).arg("--full"));
    assert!(told.contains("because a full backup was requested. All data was written"), "{told}");
}

#[test]
fn non_archive_is_refused_with_both_remedies() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let target = Target::new();
    let told = failed(2, save(&cluster, target.dir(), target.dir()));
    assert!(told.contains("is a directory, but not an archive"), "{told}");
    assert!(told.contains("rekindle archive init"), "{told}");
    assert!(told.contains("specify a file name"), "{told}");

    let place = target.dir().join("archive");
    let told = failed(2, archive(&["init"], &place));
    for way in ["--recipient PUBLIC-KEY", "--generate-keys FILE", "pass --unencrypted"] {
        assert!(told.contains(way), "{told}");
    }
    assert!(!place.exists(), "nothing initialises itself");
    done(archive(&["init", "--unencrypted"], &place));
    let told = failed(4, archive(&["init", "--unencrypted"], &place));
    assert!(told.contains("an archive already exists"), "{told}");
    let told = failed(4, archive(&["init", "--unencrypted"], target.dir()));
    assert!(told.contains("is not empty"), "{told}");
    let told = failed(6, archive(&["list"], &target.dir().join("missing")));
    assert!(told.contains("No such file or directory"), "{told}");
    let told = failed(6, archive(&["list"], target.dir()));
    assert!(told.contains("no archive found"), "{told}");

    fs::write(place.join("archive.json"), "{\"format\": 9}").unwrap();
    let told = failed(4, save(&cluster, &place, target.dir()));
    assert!(told.contains("format version 9") && told.contains("up to 1"), "{told}");
    let told = failed(4, bare().arg("status").arg(&place));
    assert!(told.contains("format version 9") && told.contains("up to 1"), "{told}");
}

/// A corrupt archive does not make `save` try every member, and a corrupt restore point does not
/// block new backups.
#[test]
fn corrupt_archive_is_not_blamed_on_members() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let target = Target::new();
    let place = target.dir().join("archive");
    done(archive(&["init", "--unencrypted"], &place));
    done(save(&cluster, &place, target.dir()));
    let base = listed(&place)[0]["object"].as_str().unwrap().to_owned();
    fs::write(place.join(&base), "rekindle").unwrap();
    let warned = exits(0, save(&cluster, &place, target.dir())).stderr;
    assert!(
        warned.contains("an older backup in the archive is unreadable") && warned.contains(&base),
        "{warned}"
    );
    // An object in a newer format cannot be interpreted, so the save is refused.
    let id = fs::read_dir(place.join("timelines")).unwrap().next().unwrap().unwrap().file_name();
    let newer = format!("timelines/{}/bases/x.base", id.to_str().unwrap());
    fs::write(place.join(newer), [b"rekindle", &[9; 400][..]].concat()).unwrap();
    let told = failed(4, save(&cluster, &place, target.dir()));
    assert_eq!(told.matches("saving from").count(), 1, "{told}");
}

/// A partial file that a killed run left behind does not count as in use.
#[test]
fn leftover_spool_file_is_replaced() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let target = Target::new();
    let place = target.dir().join("archive");
    let told = done(archive(&["init", "--unencrypted"], &place));
    let id = told.lines().find_map(|line| line.strip_prefix("id")).unwrap().trim();
    let spool = target.dir().join("spool");
    fs::create_dir(&spool).unwrap();
    let leftover = fs::File::create(spool.join(format!("{id}.db.part"))).unwrap();
    leftover.set_len(1 << 60).or_else(|_| leftover.set_len(1 << 40)).unwrap();
    done(save(&cluster, &place, &spool));
    assert!(!spool.join(format!("{id}.db.part")).exists());
}

#[test]
fn an_unreadable_base_is_named_and_the_others_are_listed() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let target = Target::new();
    let place = target.dir().join("archive");
    done(archive(&["init", "--unencrypted"], &place));
    for value in ["1", "2"] {
        cluster.etcdctl(["put", "a", value]);
        done(save(&cluster, &place, target.dir()));
    }
    let object = listed(&place)[0]["object"].as_str().unwrap().to_owned();
    fs::write(place.join(&object), "rekindle").unwrap();
    let output = archive(&["list", "-w=json"], &place).output().unwrap();
    assert_eq!(output.status.code(), Some(3));
    let json: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(json["restorePoints"].as_array().unwrap().len(), 1);
    assert_eq!(json["restorePoints"][0]["revision"], 3);
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(told.contains(&format!("{object}: unexpected end of data")), "{told}");
}

/// If a restore point is corrupt, the error names an intact one.
#[test]
fn corruption_error_names_intact_restore_point() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let target = Target::new();
    let place = target.dir().join("archive");
    done(archive(&["init", "--unencrypted"], &place));
    for key in ["a", "b"] {
        cluster.etcdctl(["put", key, "1"]);
        done(save(&cluster, &place, target.dir()));
    }
    let restore = |point: &str| {
        let mut command = bare();
        let data_dir = target.dir().join("restored").display().to_string();
        command.args(["restore", point, "--name=a", "--initial-cluster=a=http://127.0.0.1:1"]);
        command.args(["--initial-advertise-peer-urls=http://127.0.0.1:1", "--data-dir", &data_dir]);
        command
    };
    let damage = |kind: &str| {
        let objects = files(&place);
        let object = objects.iter().find(|path| path.extension().unwrap() == kind).unwrap();
        let mut bytes = fs::read(object).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(object, bytes).unwrap();
    };
    let latest = place.to_str().unwrap();
    damage("seg");
    let mut export = bare();
    export.args(["archive", "export", latest]).arg(target.dir().join("exported.db"));
    for command in [&mut restore(latest), &mut export] {
        let told = failed(3, command);
        assert!(told.contains("This cluster has 1 intact restore point"), "{told}");
        assert!(told.contains("restore point (revision 2 from "), "{told}");
        assert!(told.contains(&format!("rekindle archive repair {latest} --from")), "{told}");
    }
    let told = failed(3, restore(latest));
    let name = told.split_once(&format!("{latest}@")).unwrap().1.split_once(".base").unwrap().0;
    let older = format!("{latest}@{name}.base");
    done(restore(&older));
    fs::remove_dir_all(target.dir().join("restored")).unwrap();
    damage("pack");
    let told = failed(3, restore(latest));
    assert!(told.contains("has no other intact restore point"), "{told}");
}

#[test]
fn prune_deletes_old_points_after_confirmation() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let target = Target::new();
    let (place, spool) = (target.dir().join("archive"), target.dir().join("spool"));
    done(archive(&["init", "--unencrypted"], &place));
    for value in ["1", "2", "3"] {
        cluster.etcdctl(["put", "a", value]);
        done(save(&cluster, &place, &spool));
    }
    let before = files(&place);
    // The default window of the change log starts at the oldest base backup.
    let plan = done(archive(&["prune", "--keep-last=1", "--dry-run", "-w=json"], &place));
    let plan: Value = serde_json::from_str(&plan).unwrap();
    let points = plan["restorePoints"].as_array().unwrap();
    assert!(points.iter().any(|point| point["revision"] == 2 && point["stays"] == true), "{plan}");
    let rules = ["prune", "--keep-last=1", "--pitr-window=0"];
    let plan = done(archive(&rules, &place).arg("--dry-run"));
    assert!(plan.contains("newest backup") && plan.contains("matches no retention rule"), "{plan}");
    let told = failed(4, archive(&rules, &place));
    assert!(told.contains("confirmation is required"), "{told}");
    assert_eq!(files(&place), before, "a plan touches nothing");

    let json = done(archive(&rules, &place).args(["--yes", "-w=json"]));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["removed"], &json["collected"]), (&2.into(), &0.into()), "{json}");
    let points = listed(&place);
    assert_eq!(points.len(), 1);
    assert_eq!(points[0]["revision"], 4);
    // The newest base backup still has the data that it shares with older ones, and the next save
    // builds on it.
    done(archive(&["verify", "--level=proven"], &place));
    cluster.etcdctl(["put", "a", "4"]);
    let told = done(save(&cluster, &place, &spool));
    assert!(told.contains("consistent with the base backup of revision 4 ("), "{told}");
    // Without a retention rule nothing is deleted. With the daily rule, one backup per day is kept.
    let prune = |words: &[&str]| {
        let Printed { stdout: json, stderr: warned } =
            exits(0, archive(words, &place).args(["--yes", "-w=json"]));
        (serde_json::from_str::<Value>(&json).unwrap()["removed"].clone(), warned)
    };
    let (removed, warned) = prune(&["prune"]);
    assert_eq!(removed, 0);
    assert!(warned.contains("no retention rule applies"), "{warned}");
    let daily = ["prune", "--keep-daily=7", "--pitr-window=0"];
    assert_eq!(prune(&daily).0, 0, "the older backup is the newest verified one");
    done(archive(&["verify", "--level=proven"], &place));
    let day = |point: &Value| point["time"].as_str().unwrap().split_once('T').unwrap().0.to_owned();
    let days: BTreeSet<_> = listed(&place).iter().map(day).collect();
    assert_eq!(prune(&daily).0, 2 - days.len());
    let told = failed(2, archive(&["prune", "--keep-within=soon"], &place).arg("--yes"));
    assert!(told.contains("invalid duration"), "{told}");
}
