//! What Rekindle, its manual and other tools print is accepted as input.

use crate::harness::{BINARY, CleanEnv, DEADLINE, bare, done, endpoints, exits, failed};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use rekindle_testkit::stores::Minio;
use rekindle_testkit::{Version, poll_again};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;
use std::time::Instant;

/// A cluster, and a working directory with an archive named `archive`.
struct Scene {
    cluster: Cluster,
    directory: tempfile::TempDir,
}

impl Scene {
    fn new() -> Self {
        let cluster = Cluster::start(Version::LATEST, Members(1));
        let scene = Self { cluster, directory: tempfile::tempdir().unwrap() };
        done(scene.command(&["archive", "init", "archive", "--unencrypted"]));
        scene
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = bare();
        command
            .args(words)
            .current_dir(&self.directory)
            .env("ETCDCTL_ENDPOINTS", endpoints(&self.cluster));
        command
    }

    fn save(&self, name: &str) {
        done(self.command(&["save", "archive", "--spool=spool", "--name", name]));
    }
}

#[test]
fn printed_keys_are_accepted() {
    let scene = Scene::new();
    scene.save("empty");
    let keys: [&[u8]; 4] = [b"/a\x1b[2J", b"/b\\c", b"/d\xff\n", "/e\u{202e}".as_bytes()];
    for (index, key) in keys.iter().enumerate() {
        scene.cluster.etcdctl([
            OsStr::new("put"),
            OsStr::from_bytes(key),
            index.to_string().as_ref(),
        ]);
    }
    scene.save("full");
    let listed = done(scene.command(&["keys", "archive", "-w=simple"]));
    assert_eq!(listed.lines().count(), keys.len());
    for (index, key) in listed.lines().enumerate() {
        for source in ["archive", "live"] {
            assert_eq!(done(scene.command(&["get", source, key])), index.to_string());
            assert_eq!(done(scene.command(&["keys", source, key, "-w=simple"])).trim_end(), key);
        }
        assert!(done(scene.command(&["history", "archive", key])).contains("created"));
        done(scene.command(&["history", "archive", "--prefix", key]));
        assert!(done(scene.command(&["diff", "archive@empty", "archive@full", key])).contains(key));
        scene.cluster.etcdctl([OsStr::new("del"), OsStr::from_bytes(keys[index])]);
        done(scene.command(&["put-back", "archive", key, "--as=raw", "--yes"]));
    }
    assert_eq!(done(scene.command(&["keys", "live", "-w=simple"])), listed);
    // A key that looks like the printed form of another one is still found by its own bytes.
    scene.cluster.etcdctl(["put", r"/b\\c", "literal"]);
    for (key, value) in [(r"/b\c", "1"), (r"/b\\c", "literal"), (r"/b\\\\c", "literal")] {
        assert_eq!(done(scene.command(&["get", "live", key])), value);
    }
}

#[test]
fn diff_escapes_the_names_in_its_summary() {
    let scene = Scene::new();
    scene.save("empty");
    scene.cluster.etcdctl(["put", "/registry/pods/a\x1b[2J\n\u{9b}b/web", "x"]);
    scene.save("full");
    let diff = |flag| done(scene.command(&["diff", "archive@empty", "archive@full", flag]));
    assert!(
        diff("--summary").contains(r"pods in a\x1b[2J\x0a\xc2\x9bb"),
        "{:?}",
        diff("--summary")
    );
    assert!(!diff("-w=json").contains(['\x1b', '\u{9b}']));
}

#[test]
fn an_unknown_name_is_not_called_a_time() {
    let scene = Scene::new();
    scene.save("before-upgrade");
    for source in ["archive@before-upgarde", "archive@Before_Upgrade"] {
        let error = failed(2, scene.command(&["keys", source]));
        assert!(error.contains("Available names: before-upgrade"), "{error}");
        assert!(!error.contains("invalid time"), "{error}");
    }
}

#[test]
fn the_output_of_date_selects_a_restore_point() {
    let scene = Scene::new();
    scene.save("first");
    // Most formats have whole seconds. A time without a year must be in the past.
    let second = jiff::Timestamp::now().as_second() + 1;
    let deadline = Instant::now() + DEADLINE;
    while jiff::Timestamp::now().as_second() < second {
        assert!(poll_again(deadline));
    }

    // The last two are the formats of journalctl.
    for format in ["--", "-R", "-Ins", "+%a %b %e %r %Z %Y", "+%b %d %T", "+%FT%T%z"] {
        let mut date = Command::new("date");
        date.env("LC_ALL", "C").env("TZ", "UTC").args(["-d", &format!("@{second}"), format]);
        let source = format!("archive@{}", done(date).trim_end());
        done(scene.command(&["keys", &source]).env("TZ", "UTC"));
    }
}

#[test]
fn init_warns_if_a_copied_key_finds_no_archive() {
    let scene = Scene::new();
    let init = |host: &str| {
        let mut init = scene.command(&["init", &format!("{host}-archive"), "--listen=off"]);
        init.args([
            format!("--write-config={host}/config.yaml"),
            format!("--state-dir={host}-state"),
        ]);
        init
    };
    let warning = "a new, empty archive will be created";
    assert!(!exits(0, init("first").arg("--yes")).all().contains(warning));
    let path = |name| scene.directory.path().join(name);
    fs::create_dir(path("second")).unwrap();
    fs::copy(path("first/identity.txt"), path("second/identity.txt")).unwrap();
    assert!(exits(0, init("second").arg("--dry-run")).stderr.contains(warning));
}

/// The examples name a server with its own CA, which the test replaces with a real one.
#[test]
fn the_storage_examples_run_as_printed() {
    let scene = Scene::new();
    done(scene.command(&["archive", "init", "encrypted", "--generate-keys=identity.txt"]));
    done(scene.command(&["save", "encrypted", "--spool=spool"]));
    let ca = Ca::new("minio-ca");
    let minio = Minio::start_tls(&ca.issue("minio", &Leaf::server()));
    let bucket = minio.bucket("backups");
    fs::copy(ca.path(), scene.directory.path().join("ca.crt")).unwrap();
    let page = include_str!("../../../../docs/stores.md");
    let blocks = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let script = blocks
        .collect::<String>()
        .replace("https://minio.example:9000", &bucket.endpoint_url)
        .replace("%Y-%m-%d", "2026-11-20")
        .replace("/var/lib/etcd", "restored --allow-live-peers")
        .replace("/var/backups/etcd", "encrypted")
        .replace("/etc/rekindle/", "");
    let mut shell = Command::new("/bin/sh");
    shell.arg("-exc").arg(format!("rekindle() {{ '{BINARY}' \"$@\"; }}\n{script}"));
    shell.current_dir(&scene.directory).clean_env().envs(bucket.variables.clone());
    shell.envs(scene.command(&[]).get_envs().filter_map(|(name, value)| Some((name, value?))));
    done(shell.env("HOME", scene.directory.path()));
    assert!(scene.directory.path().join("restored/member/snap/db").exists());
}

#[test]
fn a_wrong_endpoint_gets_its_cause() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let (client, peer) = (endpoints(&cluster), cluster.member(0).peer_url().to_owned());
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("snapshot.db").display().to_string();
    for (list, cause) in [
        (format!("{client} {client}"), "contains a space"),
        (format!("{client},"), "extra comma"),
        (peer.clone(), "peer port"),
    ] {
        let error = failed(2, ["save", &file, "--endpoints", &list]);
        assert!(error.contains(cause) && !error.contains("again"), "{error}");
    }
    let split = failed(2, ["check", "--endpoints", &format!("{client},"), &client]);
    assert!(split.contains("space after a comma"), "{split}");
    done(["save", &file, "--endpoints", &format!("{peer}, {client}")]);
}

#[test]
fn a_health_check_names_a_peer_port_with_tls() {
    for version in Version::OLDEST_AND_LATEST {
        let sites = Sites::new(Members(1));
        let url = sites.iter().next().unwrap().peer_url().replace("http:", "https:");
        let setup = Cluster::with(version).on(sites).flag("--peer-auto-tls");
        let _cluster = setup.flag(format!("--listen-peer-urls={url}")).start();
        let check = ["check", "--endpoints", &url, "--insecure-skip-tls-verify"];
        let printed = exits(12, check).all();
        assert!(printed.contains("is the peer port"), "{version}: {printed}");
    }
}
