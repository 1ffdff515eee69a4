//! Tests of the work that `recover` does before it stops etcd, and of the order in which it stops the members.

use crate::harness::{BINARY, done, failed, rekindle};

use crate::recovery::harness::{KILL_COORDINATOR, member};
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

/// Logs each step as `HOST STEP`. `cases` are further cases of a shell's `case "$NAME $1"`.
fn log_steps(scene: &Scene, cases: &str) {
    let log = scene.path("steps");
    let step = "$(echo \"$1\" | sed 's/.* on-host \\([a-z]*\\) .*/\\1/')";
    let text = format!(
        "echo \"$NAME {step}\" >>{log}\ncase \"$NAME $1\" in {cases} esac\nexec /bin/sh -c \"$1\""
    );
    scene.script("lie", &text);
    fs::write(log, "").unwrap();
}

/// The logged steps that change a host, without repetitions.
fn steps(scene: &Scene) -> Vec<String> {
    let log = fs::read_to_string(scene.path("steps")).unwrap();
    let mut steps: Vec<_> = log.lines().map(|line| line[3..].to_owned()).collect();
    let reads = ["look", "compare", "history", "etcd", "echo", "readyz", "last-exit"];
    // Whether a host has a complete copy to discard depends on timing.
    steps.retain(|step| step != "discard");
    steps.retain(|step| !reads.contains(&step.as_str()));
    steps.dedup();
    steps
}

fn etcdctl(scene: &Scene) -> String {
    format!(
        "{} --endpoints={}",
        Version::LATEST.binary("etcdctl").display(),
        scene.hosts.endpoints()
    )
}

/// An etcdctl command whose effect reaches the database at once, because a snapshot makes etcd commit it.
fn committed(scene: &Scene, words: &str) -> String {
    format!("{0} {words} && {0} snapshot save {1}", etcdctl(scene), scene.path("commit.db"))
}

/// The names beside the data directories that contain `part`.
pub(super) fn files_with(scene: &Scene, part: &str) -> Vec<String> {
    let entries =
        scene.hosts.iter().flat_map(|it| it.data_dir.parent().unwrap().read_dir().unwrap());
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.contains(part)).collect()
}

#[test]
fn the_hosts_get_their_data_first_and_the_leader_stops_last() {
    let scene = Scene::new(3).with_later_writes();
    scene.hosts.move_leader(0);
    let (put, stopped) = (format!("{} put /7 value", etcdctl(&scene)), scene.path("stopped"));
    let cases = format!(
        "m0*' on-host stage '*) /bin/sh -c \"$1\" && {put} >/dev/null; exit;;\n\
         m0*' on-host fence '*) cp {stopped} {stopped}.before;;\n\
         *' on-host fence '*) /bin/sh -c \"$1\" && echo >>{stopped}; exit;;"
    );
    log_steps(&scene, &cases);
    let text = done(scene.go_back("r1"));
    assert!(text.contains("will restore into a temporary directory, stop etcd"), "{text}");
    assert!(text.contains("3 of 3 members report this HashKV"), "{text}");
    assert_eq!(steps(&scene), ["stage", "fence", "open", "finish"]);
    assert_eq!(fs::read_to_string(format!("{stopped}.before")).unwrap(), "\n\n");
    assert_eq!(files_with(&scene, "staged"), [""; 0]);
    scene.has(5);

    done(scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster"]));
    assert_eq!(files_with(&scene, "recovery"), [""; 0]);
    scene.has(8);
}

#[test]
fn without_room_etcd_stops_first() {
    let scene = Scene::new(2).with_later_writes();
    let report =
        |sed: &str| format!("m1*' on-host look '*) /bin/sh -c \"$1\" | sed '{sed}'; exit;;");
    log_steps(&scene, &report("s/\"spareBytes\":[0-9]*/\"spareBytes\":1/"));
    let text = done(scene.go_back("r1"));
    assert!(text.contains("because m1 has too little disk space"), "{text}");
    assert_eq!(steps(&scene), ["fence", "stage", "open", "finish"]);
    scene.has(5);
}

#[test]
fn a_bad_transfer_stops_no_member() {
    let scene = Scene::new(3).with_later_writes();
    for (filter, code, why) in [
        ("sed s/value/valuX/", 3, "m1: checksum mismatch"),
        ("head -c 9000", 1, "only part of the transferred data arrived"),
    ] {
        log_steps(&scene, &format!("m1*' on-host stage '*) {filter} | /bin/sh -c \"$1\"; exit;;"));
        let text = failed(code, scene.go_back("r1"));
        assert!(text.contains(why) && text.contains("etcd was not stopped"), "{text}");
        assert_eq!(steps(&scene), ["stage", "undo"]);
        assert_eq!(files_with(&scene, "-r1"), [""; 0]);
        scene.has(7);
    }
}

#[test]
fn the_data_of_a_killed_recovery_is_deleted_by_its_rollback_or_by_the_next_recovery() {
    let scene = Scene::new(2).with_later_writes();
    let kill = |id: &str| {
        log_steps(&scene, &format!("*' on-host fence '*) {KILL_COORDINATOR}; exit 1;;"));
        assert_eq!(scene.go_back(id).output().unwrap().status.code(), None);
        assert_eq!(files_with(&scene, &format!("staged-{id}")).len(), 2);
        fs::remove_file(scene.path("lie")).unwrap();
    };
    kill("r1");
    done(scene.recover(&["--resume=r1", "--rollback"]));
    assert_eq!(files_with(&scene, "-r1"), [""; 0]);
    scene.has(7);

    kill("r2");
    done(scene.go_back("r3"));
    assert_eq!(files_with(&scene, "-r2"), [""; 0]);
    scene.has(5);

    scene.fill(5, 7);
    kill("r4");
    done(rekindle(["recover", "--yes", "--resume=r4"]).env("HOME", scene.path("")));
    scene.has(5);
}

#[test]
fn a_partly_received_database_is_deleted_by_the_rollback() {
    let scene = Scene::new(1).with_later_writes();
    let partial = scene.hosts.host(0).data_dir.with_extension("staged-r1.db");
    let wait = format!("until [ -e {} ]; do sleep 0.05; done", partial.display());
    let fifo = scene.path("fifo");
    let kill =
        format!("mkfifo {fifo}; /bin/sh -c \"exec $1\" <>{fifo} & {wait}; kill -9 $! $PPID; exit");
    log_steps(&scene, &format!("*' on-host stage '*) {kill};;"));
    assert_eq!(scene.go_back("r1").output().unwrap().status.code(), None);
    assert!(partial.exists());
    done(scene.recover(&["--resume=r1", "--rollback"]));
    assert_eq!(files_with(&scene, "-r1"), [""; 0]);
}

#[test]
fn the_running_etcd_keeps_room_for_its_own_quota() {
    let setup =
        Hosts::with(Version::LATEST, Members(1)).flag("--quota-backend-bytes=8000000000000");
    let scene = Scene::of(setup.start(), None).with_later_writes();
    let text = done(scene.go_back("r1").arg("--dry-run"));
    assert!(text.contains("will be stopped during the whole restore"), "{text}");
}

/// The restored cluster would lack that member.
#[test]
fn a_member_that_joins_during_the_preparation_ends_the_recovery() {
    for (step, progress) in [("stage", "etcd was not stopped"), ("fence", "were rolled back")] {
        let setup = Hosts::with(Version::LATEST, Members(1)).flag("--strict-reconfig-check=false");
        let scene = Scene::of(setup.supervised().start(), None).with_later_writes();
        let add = committed(&scene, "member add late --learner --peer-urls=http://127.0.0.1:1");
        log_steps(&scene, &format!("*' on-host {step} '*) ({add}) >&2 </dev/null;;"));
        let text = failed(4, scene.go_back("r1").arg("--all-members"));
        assert!(text.contains("http://127.0.0.1:1") && text.contains(progress), "{text}");
        assert_eq!(files_with(&scene, "staged"), [""; 0]);
        assert!(scene.hosts.etcdctl(&["get", "/6"]).contains("value"));
    }
}

/// The bump leaves half a step above the old cluster's revision.
#[test]
fn the_data_is_restored_again_if_the_bump_no_longer_holds() {
    let scene = Scene::new(1);
    scene.hosts.put("/registry/namespaces/default", "value");
    let snapshot = scene.path("snapshot.db");
    done(rekindle(["save", &snapshot, "--endpoints", &scene.hosts.endpoints()]));
    let restore = |id| scene.recover(&["--allow-healthy-cluster", "--resume", id, &snapshot]);
    done(restore("r1").args(["--bump-revision=500000000", "--mark-compacted"]));

    let write = committed(&scene, "put /late value");
    log_steps(&scene, &format!("*' on-host fence '*) ({write}) >&2;;"));
    let text = done(restore("r2"));
    assert_eq!(steps(&scene), ["stage", "fence", "stage", "open", "finish"], "{text}");
    assert!(text.contains("revision 2000000002") && text.contains("will be bumped"), "{text}");
    assert!(text.contains("the writes on m0 after revision"), "{text}");
}

/// etcd would wait 7 s for the watch to end.
#[test]
fn a_watch_does_not_keep_the_old_etcd_running() {
    let scene = Scene::new(1).with_later_writes();
    let host = scene.hosts.host(0);
    scene.configure(host, &format!("PATIENCE=100000 {}", host.stop), "");
    let mut watch = Command::new(Version::LATEST.binary("etcdctl"));
    watch.args(["watch", "/6", "--rev=1", "--endpoints", &scene.hosts.endpoints()]);
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut events = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert_eq!(events.next().unwrap().unwrap(), "PUT");
    let result = scene.go_back("r1").output().unwrap();
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(result.status.success(), "{result:?}");

    let log = fs::read_to_string(host.data_dir.with_file_name("log")).unwrap();
    assert!(log.contains("closing etcd server") && !log.contains("closed etcd server"), "{log}");
    done(scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster"]));
    scene.has(7);
}

/// The directory's name has the time in seconds.
#[test]
fn a_replacement_uses_the_directory_that_its_plan_names() {
    let scene = Scene::new(3);
    scene.hosts.take_down(1, Host::end);
    let line = format!("{BINARY} replace {}", member(&scene.hosts, scene.hosts.host(1)).join(" "));
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(terminal.stdout.take().unwrap());
    let step =
        output.by_ref().lines().map(Result::unwrap).find(|it| it.contains(".fenced-")).unwrap();
    let second = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let (planned, deadline) = (second(), Instant::now() + Duration::from_mins(1));
    while second() == planned {
        assert!(poll_again(deadline));
    }
    terminal.stdin.as_ref().unwrap().write_all(b"yes\n").unwrap();
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert!(terminal.wait().unwrap().success(), "{rest}");
    assert!(fs::metadata(step.split_whitespace().last().unwrap()).unwrap().is_dir(), "{step}");
}
