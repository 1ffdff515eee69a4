//! The printed advice for lost data leads to a clean archive, and costs no intact restore point.

use crate::agent::alerts::{cluster_view, packs, run_job, wait_for_alerts};
use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done, exits, failed, rekindle, told};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The arguments of the command in `text` that has `word`.
#[track_caller]
fn printed(text: &str, word: &str) -> Vec<String> {
    let mut commands = text.split('`').filter_map(|part| part.strip_prefix("rekindle "));
    let command = commands.find(|it| it.contains(word)).unwrap_or_else(|| panic!("{text}"));
    command.split(' ').map(str::to_owned).collect()
}

fn with(command: &[String], flags: &[&str]) -> Vec<String> {
    command.iter().cloned().chain(flags.iter().map(|flag| (*flag).to_owned())).collect()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn files(directory: &Path, extension: &str) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let all = entries.flat_map(|it| if it.is_dir() { files(&it, extension) } else { [it].into() });
    all.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

fn corrupt(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::remove_file(path).unwrap();
    fs::write(path, bytes).unwrap();
}

#[test]
fn the_printed_command_ends_the_alert_on_every_agent() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (archive, key) = (place.path("sealed"), place.path("key"));
    done(["archive", "init", &archive, "--generate-keys", &key]);
    let fields = "  archives:
  - url: HERE/sealed
    identityFiles: [HERE/key]
    prune: {schedule: '@every 1000h'}
    verify: {schedule: '@every 1000h'}
  capture: {flushInterval: 1s, baseBackupSchedule: '@every 1000h'}
";
    let configs = ["agent", "other"].map(|name| place.configure(name, &cluster, "", fields));
    let config = format!("--config={}", configs[0].display());
    cluster.etcdctl(["put", "a", "2"]);
    done(["save", &config]);
    packs(archive.as_ref()).iter().for_each(|pack| fs::remove_file(pack).unwrap());
    let advice = failed(3, ["archive", "verify", &config]);
    let from_verify = with(&printed(&advice, "--accept-loss"), &["--yes"]);
    cluster.etcdctl(["put", "a", "3"]);
    done(printed(&failed(4, &from_verify), "save"));

    let mut agents = configs.map(|config| Guarding::start(&config));
    let addresses = agents.each_mut().map(Guarding::address);
    for job in ["verify-main", "prune-main"] {
        run_job(&mut agents[0], &place, job, "was refused");
    }
    let firing = ["BackupLost", "IdentitiesOnHost", "JobFailed", "JobFailed"];
    addresses.iter().for_each(|address| wait_for_alerts(address, DEADLINE, &firing));
    let view = cluster_view(&addresses[0]);
    let alerts = view["alarms"].as_array().unwrap().iter();
    let alerts = alerts.filter(|it| it["name"] == "BackupLost" || it["name"] == "JobFailed");
    let mut advice: Vec<_> = alerts.map(|it| it["remedy"].as_str().unwrap().to_owned()).collect();
    advice.push(told(&rekindle(["doctor", &config]).output().unwrap()));
    for text in &advice {
        let plan = json(&done(with(&printed(text, "--accept-loss"), &["--dry-run", "-w=json"])));
        assert_eq!((&plan["objects"], &plan["executed"]), (&1.into(), &false.into()), "{text}");
    }
    let command = printed(&advice[0], "--accept-loss");
    failed(4, &command);
    failed(3, ["archive", "verify", &config]);

    done(with(&command, &["--yes"]));
    addresses.iter().for_each(|address| wait_for_alerts(address, DEADLINE, &["IdentitiesOnHost"]));
    done(["archive", "verify", &config, "--level=proven"]);
    for point in ["@2", "@3"] {
        done(["keys", point, &config]);
    }
    agents.into_iter().for_each(|agent| drop(agent.stop()));
}

#[test]
fn every_kind_of_object_is_given_up_and_a_copy_is_named() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (archive, copy, key) = (place.path("sealed"), place.path("copy"), place.path("key"));
    let root = Path::new(&archive);
    done(["archive", "init", &archive, "--generate-keys", &key]);
    let fields = "  archives:
  - {url: HERE/sealed, identityFiles: [HERE/key], hostFiles: {paths: [HERE/agent.yaml]}}
  - {name: copy, url: HERE/copy, identityFiles: [HERE/key]}
  - {name: unrelated, url: HERE/archive}
";
    let config = format!("--config={}", place.configure("agent", &cluster, "", fields).display());
    cluster.etcdctl(["put", "a", "2"]);
    done(["save", &archive, &config, "--name=first"]);
    done(["save-files", &archive, &config]);
    done(["archive", "copy", &archive, &copy, &config]);
    let old = ["pack", "files"].map(|extension| files(root, extension));
    cluster.etcdctl(["put", "a", "3"]);
    done(["save", &archive, &config, "--full"]);
    old.iter().flatten().for_each(|path| corrupt(path));
    let hashes = old[0].first().unwrap().ancestors().nth(2).unwrap().join("witnesses");
    fs::create_dir_all(&hashes).unwrap();
    fs::write(hashes.join(format!("{:020}-{:032}.witness", 2, 1)), "corrupt").unwrap();

    let accept = ["archive", "repair", &archive, "--accept-loss", &config].map(str::to_owned);
    let other_key = place.path("other-key");
    done(["archive", "init", &place.path("other"), "--generate-keys", &other_key]);
    let refused = rekindle(with(&accept, &["--yes", "--identity", &other_key])).output();
    assert!(!refused.unwrap().status.success());
    exits(2, ["archive", "repair", &archive, "--accept-loss", "--from", &copy]);
    exits(2, ["archive", "repair", &archive]);
    assert_eq!(files(root, "base").len(), 2);

    let from_copy = printed(&done(with(&accept, &["--dry-run"])), "--from");
    assert_eq!(json(&done(with(&from_copy, &["--dry-run", "-w=json"])))["objects"], 2);
    let result = json(&done(with(&accept, &["--yes", "-w=json"])));
    let given_up = result["givenUp"].as_array().unwrap().iter();
    let kinds: BTreeSet<_> = given_up.filter_map(|it| it["kind"].as_str()).collect();
    assert_eq!(kinds, ["base", "hostFiles", "memberHash", "name"].into(), "{result:#}");
    assert_eq!(result["sources"].as_array().unwrap().len(), 1, "{result:#}");
    done(["archive", "verify", &archive, &config, "--level=proven"]);
    done(["archive", "prune", &archive, &config, "--keep-last=1", "--pitr-window=0", "--yes"]);
}

/// A backup whose key file is missing may be intact.
#[test]
fn a_backup_that_cannot_be_decrypted_is_not_lost() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let (archive, old_key, key) = (place.path("sealed"), place.path("old-key"), place.path("key"));
    let root = Path::new(&archive);
    done(["archive", "init", &archive, "--generate-keys", &old_key, "--generate-keys", &key]);
    let fields = "  archives: [{url: HERE/sealed, identityFiles: [HERE/key]}]\n";
    let config = format!("--config={}", place.configure("agent", &cluster, "", fields).display());
    cluster.etcdctl(["put", "a", "2"]);
    done(["save", &config]);
    let old_key = fs::read_to_string(old_key).unwrap();
    let recipient = old_key.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    let rekeyed =
        json(&done(["archive", "rekey", &config, "--remove", recipient, "--yes", "-w=json"]));
    done(["save", &config, "--full", "--fingerprint", rekeyed["fingerprint"].as_str().unwrap()]);
    let is_first = |path: &&PathBuf| path.to_string_lossy().contains("00000000000000000001-");
    files(root, "age").iter().filter(is_first).for_each(|path| fs::remove_file(path).unwrap());
    failed(3, ["archive", "verify", &config]);
    failed(3, ["archive", "repair", "--accept-loss", &config, "--yes"]);
    assert_eq!(files(root, "base").len(), 2);
}
