//! Recoveries from a member whose database lacks entries of its WAL.

use crate::harness::{done, exits, rekindle};
use crate::recovery::harness::member;
use crate::recovery::scene::Scene;
use crate::restore::booted::write_undecidable_entry;
use crate::restore::command::database;
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// A cluster whose members keep their writes only in the WAL.
fn uncommitting(members: usize) -> Scene {
    let hosts = Hosts::with(Version::LATEST, Members(members))
        .flag("--backend-batch-interval=1h")
        .flag("--strict-reconfig-check=false");
    Scene::of(hosts.start(), None)
}

fn etcd_flag() -> String {
    format!("--etcd={}", Version::LATEST.binary("etcd").display())
}

/// Runs etcdctl with only this host's member, and returns its standard output if it succeeds.
fn ask(host: &Host, words: &[&str]) -> Option<String> {
    let mut etcdctl = Command::new(Version::LATEST.binary("etcdctl"));
    let output = etcdctl.args(["--endpoints", &host.client_url]).args(words).output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// Cuts the power of a host that has no supervisor.
fn cut_power(host: &Host) {
    host.signal(Signal::KILL);
    host.end();
}

/// The member's database as it is now. A test puts it back, so that all later entries are only in
/// the WAL. The member may be a learner.
fn current_database(scene: &Scene, host: &Host) -> Vec<u8> {
    let path = scene.path("older.db");
    done(rekindle([
        "save",
        &path,
        "--allow-no-quorum",
        "--endpoints",
        &host.client_url,
        "--spool",
        &scene.path("spool"),
    ]));
    let mut bytes = fs::read(path).unwrap();
    bytes.truncate(bytes.len() - rekindle_etcd::digest::DIGEST_BYTES);
    bytes
}

/// Simulates a write torn by a power failure: the frame has a length, but no data.
fn cut_off_the_last_write(log: &Path) {
    let segments = fs::read_dir(log).unwrap().map(|it| it.unwrap().path());
    let segment = segments.filter(|it| it.extension().is_some_and(|it| it == "wal")).max().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap().next_multiple_of(8);
    bytes[end..end + 8].copy_from_slice(&2048_u64.to_le_bytes());
    fs::write(&segment, bytes).unwrap();
}

/// The member is killed right after a write, which its WAL does not mark as committed.
#[test]
fn all_acknowledged_writes_are_recovered_without_etcd() {
    let scene = uncommitting(3);
    scene.hosts.take_down(0, Host::lose);
    // Each write is on both disks before it is acknowledged.
    scene.fill(0, 20);
    let survivor = scene.hosts.host(1);
    cut_power(survivor);
    scene.hosts.host(2).lose();
    cut_off_the_last_write(&survivor.data_dir.join("member/wal"));

    let text = exits(0, scene.recover(&[])).all();
    assert!(text.contains(" will be applied"), "{text}");
    scene.has(20);
    let left = fs::read_dir(survivor.data_dir.parent().unwrap()).unwrap();
    let left: Vec<_> = left.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    assert!(!left.iter().any(|name| name.contains("replay")), "{left:?}");
}

#[test]
fn an_entry_that_only_etcd_can_apply_needs_etcd_or_consent() {
    let scene = uncommitting(1);
    let host = scene.hosts.host(0);
    let older = current_database(&scene, host);
    scene.fill(0, 3);
    write_undecidable_entry(&host.client_url);
    scene.fill(3, 5);
    cut_power(host);
    fs::write(database(&host.data_dir), older).unwrap();
    let copy = scene.path("copy");
    assert!(
        Command::new("cp").arg("-a").arg(&host.data_dir).arg(&copy).status().unwrap().success()
    );

    for source in ["--from=m0", &copy] {
        let refused = exits(4, scene.recover(&[source])).all();
        assert!(refused.contains("reads a past revision"), "{refused}");
        assert!(
            refused.contains("--allow-wal-loss") && !refused.contains("stopped etcd"),
            "{refused}"
        );
    }
    done(scene.recover(&["--from=m0", "--allow-wal-loss"]));
    scene.has(3);
    let text = exits(0, scene.recover(&[&copy, "--allow-healthy-cluster", &etcd_flag()])).all();
    assert!(text.contains("will apply the WAL to a copy"), "{text}");
    scene.has(5);
}

#[test]
fn a_replay_by_etcd_must_reach_the_end_of_the_wal() {
    for version in [Version::V3_4, Version::V3_5, Version::V3_6, Version::LATEST] {
        let hosts = Hosts::with(version, Members(1)).flag("--backend-batch-interval=1h");
        let scene = Scene::of(hosts.start(), None);
        let host = scene.hosts.host(0);
        let older = current_database(&scene, host);
        write_undecidable_entry(&host.client_url);
        scene.fill(0, 5);
        // The last entry changes no key.
        scene.hosts.etcdctl(&["lease", "grant", "600"]);
        cut_power(host);
        fs::write(database(&host.data_dir), older).unwrap();
        let etcd = version.binary("etcd").display().to_string();
        // It answers like the real one, but from another data directory.
        let other = format!("exec {etcd} \"$@\" --data-dir {}", scene.path("other"));
        let other = format!("--etcd={}", scene.script("other-etcd", &other));
        let failure = exits(1, scene.recover(&["--from=m0", &other, "--resume=r1"])).all();
        assert!(failure.contains("a temporary etcd stopped at raft index"), "{failure}");
        done(scene.recover(&["--from=m0", &format!("--etcd={etcd}"), "--resume=r1"]));
        scene.has(5);
    }
}

/// The voter is lost, and the learner has the last write only in its WAL. `before` precedes that write.
/// Returns the output of the recovery.
fn recover_from_learner(before: impl FnOnce(&Host), flags: &[&str]) -> String {
    let scene = uncommitting(2);
    let (voter, learner) = (scene.hosts.host(0), scene.hosts.host(1));
    scene.hosts.move_leader(0);
    ask(voter, &["member", "remove", &scene.hosts.member_id(1)]).unwrap();
    learner.lose();
    ask(voter, &["member", "add", &learner.name, "--learner", "--peer-urls", &learner.peer_url])
        .unwrap();
    learner.begin_as(&format!("{},{}", voter.initial(), learner.initial()), "existing");
    let write = |value: &str| {
        ask(voter, &["put", "k", value]).unwrap();
        let deadline = Instant::now() + Duration::from_secs(90);
        let read = ["get", "k", "--consistency=s", "--print-value-only"];
        while ask(learner, &read).is_none_or(|found| found.trim() != value) {
            assert!(poll_again(deadline), "the learner has not caught up");
        }
    };
    write("first");
    let older = current_database(&scene, learner);
    before(voter);
    write("last");
    cut_power(learner);
    fs::write(database(&learner.data_dir), older).unwrap();
    voter.lose();
    // A member that has joined a cluster often keeps this flag. etcd exits if it also gets the variable.
    let edit =
        |path: &Path, old, new| program(path, &fs::read_to_string(path).unwrap().replace(old, new));
    let start = Path::new(&learner.start);
    edit(start, "/run ", "/run --initial-cluster-state=existing ");
    edit(&start.with_file_name("run"), " --name ", " \"$@\" --name ");

    let mut recover = rekindle(["recover", "--yes", "--exclude-member", &voter.name]);
    recover.args(member(&scene.hosts, learner)).args(flags);
    let text = exits(0, recover).all();
    assert_eq!(ask(learner, &["get", "k", "--print-value-only"]).unwrap(), "last\n");
    ask(learner, &["put", "k", "after the recovery"]).unwrap();
    text
}

#[test]
fn a_learner_is_a_source() {
    let text =
        recover_from_learner(|voter| drop(ask(voter, &["lease", "grant", "3600"]).unwrap()), &[]);
    assert!(text.contains(" will be applied"), "{text}");
}

#[test]
fn etcd_applies_the_wal_of_a_learner() {
    let text =
        recover_from_learner(|voter| write_undecidable_entry(&voter.client_url), &[&etcd_flag()]);
    assert!(text.contains("will apply the WAL to a copy"), "{text}");
}
