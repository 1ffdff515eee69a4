//! `init` adds a second archive, and the commands of an incident choose between the two.

use super::expiry::{ARCHIVE, Scene};
use crate::agent::harness::Guarding;
use crate::agent::protection::wait_until;
use crate::harness::{done, exits, rekindle, wait_until_found};
use crate::save::cleanup::{delete, files_in};
use rekindle_protocol::exit::Code;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use std::fs;
use std::path::Path;
use std::process::Command;

const RESTORE: [&str; 3] = ["--data-dir=restored", "--allow-live-peers", "--yes"];

fn add(scene: &Scene, location: &str) -> Command {
    let mut init = rekindle(["init", location, "--yes", "--write-config"]);
    init.arg(scene.path("config.yaml"));
    init
}

/// A host whose first archive is a bucket, and whose second is a directory.
fn with_two_archives() -> (Scene, String) {
    let scene = Scene::start();
    scene.cluster.etcdctl(["put", "/app/a", "one"]);
    scene.init("--yes");
    let second = scene.path("second-disk").display().to_string();
    done(add(&scene, &second));
    (scene, second)
}

/// Sets up a host with two archives in directories.
fn set_up_directories(scene: &Scene) -> [String; 2] {
    scene.cluster.etcdctl(["put", "/app/a", "one"]);
    let [first, second] = ["one", "two"].map(|name| scene.path(name).display().to_string());
    let mut init = add(scene, &first);
    init.arg(super::command::endpoints_flag(&scene.cluster)).arg("--listen=127.0.0.1:0");
    init.arg("--state-dir").arg(scene.path("state"));
    done(init);
    done(add(scene, &second));
    [first, second]
}

fn restore(scene: &Scene, point: &str) -> Command {
    _ = fs::remove_dir_all(scene.path("restored"));
    scene.configured(&[&["restore", point][..], &RESTORE].concat())
}

#[test]
fn init_keeps_the_configuration_and_the_keys() {
    let scene = Scene::start();
    scene.cluster.etcdctl(["put", "/app/a", "one"]);
    scene.init("--yes");
    scene.configure("# ticket 4711");
    let read = |name: &str| fs::read_to_string(scene.path(name)).unwrap();
    let (before, second) = (read("config.yaml"), scene.path("two").display().to_string());
    let permissions = || fs::metadata(scene.path("config.yaml")).unwrap().permissions();
    let readable = permissions();
    done(add(&scene, &second));
    assert_eq!(permissions(), readable);
    let after = read("config.yaml");
    assert_eq!(read("config.yaml.before-second"), before);
    let mut lines = after.lines();
    assert!(before.lines().all(|line| lines.any(|it| it == line)), "{after}");

    done(add(&scene, &second));
    assert_eq!(read("config.yaml"), after);
    done(scene.configured(&["agent", "--check", "--strict"]));
    let key = scene.path("recovery-key.txt").display().to_string();
    assert_eq!(done(["get", &second, "/app/a", "--identity", &key]), "one");
}

#[test]
fn the_commands_of_an_incident_work_without_an_archive_argument() {
    let (scene, _) = with_two_archives();
    let mut agent = Guarding::run(scene.configured(&["agent"]));
    let address = agent.address();
    scene.cluster.etcdctl(["put", "/app/b", "two"]);
    let deleted = scene.cluster.etcdctl_json(["del", "--prefix", "/app/"]);
    wait_until(&address, |view| view["newest"]["revision"] == deleted["header"]["revision"]);
    done(scene.configured(&["undo", "--prefix", "/app/", "--yes"]));
    assert_eq!(scene.cluster.etcdctl_json(["get", "--prefix", "/app/"])["count"], 2);
    for words in [
        &["history", "--since", "30m"][..],
        &["keys", "@latest"],
        &["put-back", "@2", "/app/a", "--as=raw", "--dry-run"],
        &["archive", "list"],
        &["archive", "verify"],
    ] {
        done(scene.configured(words));
    }
    let prune = ["archive", "prune", "--keep-last=1", "--yes"];
    exits(Code::Usage as i32, scene.configured(&prune));
    done(scene.configured(&[&prune[..], &["second"]].concat()));
}

#[test]
fn the_newest_archive_serves_unless_one_is_named() {
    let (scene, second) = with_two_archives();
    scene.cluster.etcdctl(["put", "/app/a", "two"]);
    done(scene.configured(&["save", &second]));
    let get = |point: &str| done(scene.configured(&["get", point, "/app/a"]));
    assert_eq!([get("@latest"), get("@3"), get("second@latest")], ["two"; 3]);
    assert_eq!([get("@2"), get(&format!("{ARCHIVE}@latest"))], ["one"; 2]);
    done(restore(&scene, "@latest"));
    assert_eq!(done(["get", scene.path("restored").to_str().unwrap(), "/app/a"]), "two");
}

#[test]
fn the_other_archive_serves_if_one_is_corrupt() {
    let scene = Scene::start();
    let [first, _] = set_up_directories(&scene);
    for pack in
        files_in(Path::new(&first)).iter().filter(|it| it.extension() == Some("pack".as_ref()))
    {
        let mut bytes = fs::read(pack).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::remove_file(pack).unwrap();
        fs::write(pack, bytes).unwrap();
    }
    exits(Code::BadData as i32, restore(&scene, &format!("{first}@latest")));
    assert_eq!(done(scene.configured(&["get", "@latest", "/app/a"])), "one");
    done(restore(&scene, "@latest"));
    assert_eq!(done(["get", scene.path("restored").to_str().unwrap(), "/app/a"]), "one");
}

#[test]
fn an_archive_that_does_not_answer_blocks_only_a_restore_of_the_newest_point() {
    let (scene, _) = with_two_archives();
    scene.server.proxy().reject(|_| Some((503, "ServiceUnavailable")));
    assert_eq!(done(scene.configured(&["get", "@latest", "/app/a"])), "one");
    exits(Code::Refused as i32, restore(&scene, "@latest"));
    assert!(!scene.path("restored").exists());
    done(restore(&scene, "second@latest"));
    done(restore(&scene, "@2"));
}

#[test]
fn a_point_that_a_missing_archive_may_have_is_not_reported_as_absent() {
    let (scene, _) = with_two_archives();
    scene.server.proxy().reject(|_| Some((403, "AccessDenied")));
    let output = scene.configured(&["keys", "@99"]).output().unwrap();
    assert!(![Some(0), Some(Code::NotFound as i32)].contains(&output.status.code()));
}

#[test]
fn a_young_archive_hides_no_earlier_change() {
    let scene = Scene::start();
    scene.cluster.etcdctl(["put", "/app/a", "one"]);
    scene.init("--yes");
    let mut agent = Guarding::run(scene.configured(&["agent"]));
    let address = agent.address();
    scene.cluster.etcdctl(["del", "/app/a"]);
    let revision =
        scene.cluster.etcdctl_json(["put", "/other", "one"])["header"]["revision"].take();
    wait_until(&address, |view| view["newest"]["revision"] == revision);
    drop(agent);
    scene.cluster.etcdctl(["compact", "--physical", &revision.to_string()]);
    scene.cluster.etcdctl(["put", "/other", "two"]);
    done(add(&scene, scene.path("two").to_str().unwrap()));
    for words in [&["history", "/app/a"][..], &["undo", "--prefix", "/app/", "--dry-run"]] {
        done(scene.configured(words));
    }
}

#[test]
fn undo_uses_the_archive_without_a_gap() {
    let scene = Scene::start();
    let [first, second] = set_up_directories(&scene);
    let mut agent = Guarding::run(scene.configured(&["agent"]));
    let address = agent.address();
    let write = |words: &[&str]| {
        let revision = scene.cluster.etcdctl_json(words)["header"]["revision"].take();
        for archive in [&first, &second] {
            let point = format!("{archive}@{revision}");
            wait_until_found(|| scene.configured(&["keys", &point]));
        }
        revision.as_i64().unwrap()
    };
    wait_until(&address, |view| view["protection"]["protected"] == true);
    write(&["del", "/app/a"]);
    write(&["put", "/app/a", "two"]);
    let deleted = write(&["del", "/app/a"]);
    let last = write(&["put", "/other", "one"]);
    drop(agent);
    scene.cluster.etcdctl(["compact", "--physical", &last.to_string()]);
    done(scene.configured(&["save", "--full"]));
    let mut lost = files_in(Path::new(&first));
    lost.retain(|path| path.to_string_lossy().contains(&format!("-{deleted:020}-{deleted:020}-")));
    delete(&lost);
    done(scene.configured(&["undo", "--prefix", "/app/", "--yes"]));
    assert_eq!(scene.cluster.etcdctl(["get", "/app/a", "--print-value-only"]).trim(), "two");
}

#[test]
fn archives_of_different_histories_are_a_refusal() {
    let (scene, second) = with_two_archives();
    let other = Cluster::start(Version::LATEST, Members(1));
    other.etcdctl(["put", "/app/a", "other"]);
    other.etcdctl(["put", "/app/a", "another"]);
    fs::remove_dir_all(Path::new(&second).join("timelines")).unwrap();
    _ = fs::remove_dir_all(Path::new(&second).join("verified"));
    let mut save = rekindle(["save", &second, "--spool"]);
    save.arg(scene.path("spool")).arg(super::command::endpoints_flag(&other));
    done(save);
    exits(Code::Refused as i32, scene.configured(&["get", "@latest", "/app/a"]));
    exits(Code::Refused as i32, restore(&scene, "@latest"));
    assert_eq!(done(scene.configured(&["get", "second@latest", "/app/a"])), "another");
}

#[test]
fn a_copy_of_the_first_archive_is_no_second_archive() {
    let (scene, second) = with_two_archives();
    let before = fs::read_to_string(scene.path("config.yaml")).unwrap();
    let first = scene.path("copy-of-first").display().to_string();
    done(scene.configured(&["archive", "copy", ARCHIVE, &first]));
    assert!(!add(&scene, &first).output().unwrap().status.success());
    assert_eq!(fs::read_to_string(scene.path("config.yaml")).unwrap(), before);
    fs::write(scene.path("config.yaml"), before.replace(&second, &first)).unwrap();
    exits(1, scene.configured(&["agent", "--check", "--strict"]));
}
