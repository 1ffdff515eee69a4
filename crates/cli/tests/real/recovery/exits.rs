//! An etcd that exits at its start: the cause is named, the wait ends, and intact data stays in place.

use crate::harness::{BINARY, DEADLINE, done, exits, failed, rekindle};
use crate::recovery::harness::member;
use crate::recovery::scene::Scene;
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// With this timeout, a test ends only if the wait does.
const FOR_EVER: &str = "--ready-timeout=15m";

fn run_script(host: &Host) -> PathBuf {
    Path::new(&host.start).with_file_name("run")
}

/// Replaces `old` in the command line of the host's etcd.
fn edit(host: &Host, old: &str, new: &str) {
    let text = fs::read_to_string(run_script(host)).unwrap();
    assert!(text.contains(old), "{text}");
    program(&run_script(host), &text.replace(old, new));
}

fn install(host: &Host, old: Version, new: Version) {
    let [old, new] = [old, new].map(|version| version.binary("etcd").display().to_string());
    edit(host, &old, &new);
}

fn doctor(hosts: &Hosts, host: &Host) -> String {
    exits(10, rekindle(["doctor", "--timeout=1s"]).args(member(hosts, host))).stdout
}

/// Each row of the table of causes, except v2 keys. etcd runs on a copy of its data, on a file system of its own.
fn check_messages(version: Version, older: Option<Version>) {
    rekindle_testkit::require_root();
    let hosts = Hosts::with(version, Members(2)).flag("--snapshot-count=5").start();
    (0..8).for_each(|number| hosts.put(&format!("k{number}"), "recognisable"));
    hosts.move_leader(1);
    let host = hosts.host(0);
    host.end();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let in_use = format!("F=--listen-peer-urls=http://{}", taken.local_addr().unwrap());
    let emptied = format!("rm -r $D; F=--initial-cluster={}", hosts.initial_cluster());
    let downgrade = older.map(|older| format!("E={}", older.binary("etcd").display()));
    let cases = [
        (
            "F=--removed=1",
            "settings is invalid. It logged: flag provided but not defined: -removed",
        ),
        ("F=--heartbeat-interval=9000", "settings is invalid"),
        ("F=--listen-peer-urls=http://192.0.2.7:2380", "listen address does not exist on the host"),
        (&in_use, "another process uses its port"),
        ("F='--peer-cert-file=/missing --peer-key-file=/missing'", "cannot use a file"),
        ("mount -o remount,size=20m disk", "disk is full"),
        ("dd if=/dev/zero of=$D/snap/db bs=8k count=1 conv=notrunc", "its database is corrupt"),
        ("rm $D/snap/db", "outdated, empty or missing"),
        (
            "W=$(ls $D/wal/*.wal); at=$(grep -abo -m1 recognisable $W | head -1); \
             echo x | dd of=$W bs=1 seek=${at%:*} conv=notrunc",
            "its WAL is corrupt",
        ),
        (&emptied, "too old to rejoin the cluster"),
    ];
    let joining = downgrade
        .iter()
        .map(|older| format!("{older}; {emptied}' --initial-cluster-state=existing'"));
    let downgrades = Vec::from_iter(joining.chain(downgrade.clone()));
    let downgrades = downgrades.iter().map(|change| (&**change, "too old for its data"));
    for (change, cause) in cases.into_iter().chain(downgrades) {
        let Host { name, peer_url, client_url, data_dir, .. } = host;
        let script = format!(
            "mkdir disk; mount -t tmpfs tmpfs disk; cp -a --sparse=always {} disk/data
             D=disk/data/member E={}; {change}
             M=\"--name {name} --data-dir $PWD/disk/data --initial-advertise-peer-urls {peer_url}\"
             timeout 60 $E $M --listen-peer-urls {peer_url} --listen-client-urls {client_url} \
                 --advertise-client-urls {client_url} $F >log 2>&1
             {BINARY} doctor $M --endpoints {client_url} --timeout 200ms --stop-command false \
                 --start-command \"false >$PWD/log\"; tail -5 log >&2",
            data_dir.display(),
            version.binary("etcd").display(),
        );
        let directory = tempfile::tempdir().unwrap();
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "sh", "-c", &script]).env("REKINDLE_LOCAL_ETCD", "none");
        let printed = exits(0, shell.current_dir(directory.path()));
        assert!(printed.stdout.contains(cause), "{version}: {change}: {}", printed.all());
    }
}

#[test]
fn needs_root_the_messages_of_3_4_are_known() {
    check_messages(Version::V3_4, None);
}

#[test]
fn needs_root_the_messages_of_3_5_are_known() {
    check_messages(Version::V3_5, Some(Version::V3_4));
}

#[test]
fn needs_root_the_messages_of_3_6_are_known() {
    check_messages(Version::V3_6, Some(Version::V3_5));
}

#[test]
fn needs_root_the_messages_of_3_7_are_known() {
    check_messages(Version::V3_7, Some(Version::V3_6));
}

/// On a slow host, etcd commits once more between its fatal line and its exit.
#[test]
fn only_a_later_change_of_the_data_outdates_an_exit() {
    let hosts = Hosts::start(Version::V3_6, Members(1), false);
    let (host, log) = (hosts.host(0), tempfile::NamedTempFile::new().unwrap());
    host.end();
    edit(host, "--name", "--removed=1 --name");
    let start = format!("{} >{} 2>&1", run_script(host).display(), log.path().display());
    program(host.start.as_ref(), &start);
    assert!(!Command::new(&host.start).status().unwrap().success());
    let exited = log.path().metadata().unwrap().modified().unwrap();
    let database = fs::File::open(host.data_dir.join("member/snap/db")).unwrap();
    // A database that was created after the exit is new, whatever its modification time.
    if let Ok(created) = database.metadata().unwrap().created() {
        for file in [log.as_file(), &database] {
            file.set_modified(created - Duration::from_secs(5)).unwrap();
        }
        let report = doctor(&hosts, host);
        assert!(!report.contains("not defined: -removed"), "{report}");
        log.as_file().set_modified(exited).unwrap();
    }
    for (seconds, is_reported) in [(1, true), (60, false)] {
        database.set_modified(exited + Duration::from_secs(seconds)).unwrap();
        let report = doctor(&hosts, host);
        assert_eq!(report.contains("not defined: -removed"), is_reported, "{seconds}: {report}");
    }
}

#[test]
fn a_wrong_setting_ends_each_wait_and_moves_no_data() {
    let scene = Scene::of(Hosts::start(Version::V3_6, Members(3), false), None);
    let hosts = &scene.hosts;
    scene.fill(0, 3);
    scene.save();
    scene.fill(3, 5);
    let id = hosts.member_id(2);
    let wrong = "--removed=1 --name";
    hosts.iter().for_each(|host| edit(host, "--name", wrong));
    let ends = |more: &[&str]| {
        let error = failed(1, scene.recover(&[more, &["--all-members", FOR_EVER]].concat()));
        assert!(error.contains("not defined: -removed") && !error.contains("timed out"), "{error}");
    };
    hosts.take_down(2, Host::end);
    ends(&[]);
    assert!(doctor(hosts, hosts.host(2)).starts_with("Critical: etcd exited, because one of its"));
    let plan = done(rekindle(["replace", "--dry-run"]).args(member(hosts, hosts.host(2))));
    assert!(plan.contains("etcd will exit again"), "{plan}");
    ends(&[&scene.path("archive"), "--from=backup", "--allow-healthy-cluster"]);
    ends(&[]);

    // The old lines are still the last ones in the logs.
    hosts.iter().for_each(|host| edit(host, wrong, "--name"));
    done(scene.recover(&["--all-members"]));
    scene.has(5);
    assert_eq!(hosts.member_id(2), id);
}

#[test]
fn a_member_that_rejects_v2_keys_is_not_replaced() {
    let setup = Hosts::with(Version::V3_5, Members(3)).flag("--enable-v2 --snapshot-count=5");
    let scene = Scene::of(setup.start(), None);
    let (hosts, host) = (&scene.hosts, scene.hosts.host(2));
    let mut v2 = Command::new(Version::V3_5.binary("etcdctl"));
    done(v2.env("ETCDCTL_API", "2").args(["--endpoints", &host.client_url, "set", "/old", "1"]));
    (0..12).for_each(|number| hosts.put(&format!("/k{number}"), "v"));
    let id = hosts.member_id(2);
    hosts.take_down(2, Host::end);
    edit(host, "--enable-v2", "");
    install(host, Version::V3_5, Version::V3_6);
    let error = failed(1, scene.recover(&["--all-members", FOR_EVER]));
    assert!(error.contains("the cluster has v2 keys"), "{error}");
    assert!(doctor(hosts, host).starts_with("Critical: etcd exited, because the cluster has v2"));

    install(host, Version::V3_6, Version::V3_5);
    done(scene.recover(&["--all-members"]));
    assert_eq!(hosts.member_id(2), id);
}

#[test]
fn an_etcd_that_is_too_old_is_found_before_any_change() {
    let scene = Scene::of(Hosts::start(Version::V3_7, Members(1), false), None);
    let (hosts, host) = (&scene.hosts, scene.hosts.host(0));
    let deadline = Instant::now() + DEADLINE;
    while !hosts.etcdctl(&["endpoint", "status", "-w=json"]).contains("\"storageVersion\":\"3.7") {
        assert!(poll_again(deadline));
    }
    scene.fill(0, 3);
    scene.save();
    install(host, Version::V3_7, Version::V3_6);
    let restore = [&*scene.path("archive"), "--from=backup", "--allow-healthy-cluster"];
    let error = failed(4, scene.recover(&restore));
    assert!(error.contains("the backup is from etcd 3.7") && host.runs(), "{error}");
    assert!(doctor(hosts, host).contains("written by etcd 3.7, but this host has etcd 3.6"));
    host.end();
    assert!(failed(4, scene.recover(&[])).contains("install etcd 3.7"));
}

#[test]
fn an_etcd_that_is_older_than_the_cluster_does_not_replace_its_member() {
    let hosts = Hosts::start(Version::V3_6, Members(3), false);
    let (host, id) = (hosts.host(2), hosts.member_id(2));
    hosts.take_down(2, Host::lose);
    install(host, Version::V3_6, Version::V3_5);
    let error = failed(4, rekindle(["replace", "--yes"]).args(member(&hosts, host)));
    assert!(error.contains("install etcd 3.6"), "{error}");
    assert_eq!(hosts.member_id(2), id);
}

/// A log on the full disk has no fatal line.
#[test]
fn needs_root_a_member_on_a_full_disk_is_not_replaced() {
    rekindle_testkit::require_root();
    let scene = Scene::of(Hosts::start(Version::V3_6, Members(3), false), None);
    let (host, id) = (scene.hosts.host(2), scene.hosts.member_id(2));
    scene.hosts.take_down(2, Host::end);
    program(host.start.as_ref(), &format!("{} >/dev/null 2>&1 &", run_script(host).display()));
    let script = format!(
        "cd {0} && mount -t tmpfs -o size=20m tmpfs {0} && cp -a --sparse=always . {0} && cd / && \
         ! cat /dev/zero >{0}/other && exec \"$@\"",
        host.data_dir.display()
    );
    let recover = scene.recover(&["--all-members", FOR_EVER]);
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-c", &script, "sh", BINARY]).args(recover.get_args());
    let error = failed(1, shell.env("REKINDLE_LOCAL_ETCD", "none"));
    assert!(error.contains("its disk is full"), "{error}");
    assert_eq!(scene.hosts.member_id(2), id);
}

#[test]
fn the_output_of_a_start_command_is_read() {
    let hosts = Hosts::start(Version::V3_5, Members(1), false);
    let (host, temporary) = (hosts.host(0), tempfile::tempdir().unwrap());
    host.end();
    edit(
        host,
        &format!("--listen-peer-urls {}", host.peer_url),
        "--listen-peer-urls http://192.0.2.7:2380",
    );
    // The first command fails with etcd.
    for script in ["RUN", "true >/dev/null 2>&1; RUN &", "LOG=DIR/log; RUN >>$LOG 2>&1 &"] {
        let script = script.replace("RUN", run_script(host).to_str().unwrap());
        program(host.start.as_ref(), &script.replace("DIR", temporary.path().to_str().unwrap()));
        let mut recover = rekindle(["recover", "--yes", FOR_EVER]);
        let error = failed(1, recover.args(member(&hosts, host)).env("TMPDIR", temporary.path()));
        assert!(error.contains("192.0.2.7:2380: bind: cannot assign requested address"), "{error}");
        assert!(error.contains("listen address does not exist on the host"), "{error}");
    }
}
