//! Tests of Ctrl-C during `recover`, and of a coordinator that dies.

use crate::harness::{done, exits, failed, rekindle, told};
use crate::recovery::harness::{KILL_COORDINATOR, pasted};
use crate::recovery::scene::Scene;
use std::fs;
use std::process::Command;

/// Sends SIGINT to the coordinator, and then runs the step.
const INTERRUPT: &str = "kill -INT $PPID; exec /bin/sh -c \"$1\"";

/// The rollback waits for the previous cluster although the interrupt is still pending.
#[test]
fn an_interrupt_while_etcd_stops_rolls_back() {
    let scene = Scene::new(3).with_later_writes();
    scene.hosts.move_leader(0);
    for host in ["m1", "m0"] {
        scene.instead(host, "fence", INTERRUPT);
        let text = failed(130, scene.go_back(&format!("r-{host}")));
        assert!(text.contains("waiting for the previous cluster"), "{text}");
        assert!(text.contains("all hosts were rolled back\n"), "{text}");
        assert!(!text.contains("moved the restored data"), "{text}");
        scene.has(7);
    }
}

#[test]
fn an_interrupt_after_the_swap_finishes_the_recovery() {
    let scene = Scene::new(1).with_later_writes();
    scene.instead("m0", "open", INTERRUPT);
    let text = done(scene.go_back("r1"));
    assert!(text.contains("Recovered in") && text.contains("interrupt came too late"), "{text}");
    scene.has(5);

    // A rollback that has begun finishes too.
    scene.instead("m0", "undo", INTERRUPT);
    let rollback = text.rsplit('`').nth(1).unwrap();
    let text = done(pasted(&format!("exec {rollback} --yes"), scene.path("").as_ref()));
    assert!(text.contains("Rolled back r1") && text.contains("interrupt came too late"), "{text}");
    scene.has(7);
}

/// A command of the administrator on the host of m1, where no recovery was started.
fn on_second_host(scene: &Scene, words: &[&str]) -> Command {
    let mut command = rekindle(words);
    command.args(["--config", &scene.path("m1.yaml")]).env("HOME", scene.path("elsewhere"));
    command
}

/// Makes `host` run `script` in place of the step that starts etcd, and then kill the coordinator. The
/// other two hosts fail that step first, so that none of their steps outlives the coordinator.
pub(super) fn kill_at_open(scene: &Scene, host: &str, script: &str) {
    let failed = scene.path("failed");
    fs::write(&failed, "").unwrap();
    let kill = format!(
        "until [ $(wc -l <{failed}) -ge 2 ]; do sleep 0.1; done; {script}; {KILL_COORDINATOR}"
    );
    let fail = format!("echo >>{failed}; exit 1");
    scene.instead("", "open", &format!("if [ $NAME = {host} ]; then {kill}; else {fail}; fi"));
}

#[test]
fn one_refusal_gives_the_whole_command_after_the_coordinator_has_died() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    scene.save();
    kill_at_open(&scene, "m0", "true");
    let point = format!("{}@6", scene.path("archive"));
    let killed = scene.run(&["--allow-healthy-cluster", "--resume=r1", &point]);
    assert_eq!(killed.status.code(), None, "{}", told(&killed));
    scene.script("lie", "[ $NAME != m0 ] || exit 255; exec /bin/sh -c \"$1\"");

    let timeline = fs::read_dir(scene.path("archive/timelines")).unwrap().next().unwrap().unwrap();
    let exact = scene.path(&format!("archive@{}:6", timeline.file_name().display()));
    let refusal = |flag: &str| {
        let mut recover = on_second_host(&scene, &["recover", flag, "--yes"]);
        recover.args(scene.hosts_reached_by());
        let refusal = failed(4, recover);
        let whole = refusal.split('`').find(|part| part.contains("--exclude-member=m0"));
        let whole = whole.filter(|it| it.contains(&exact)).unwrap_or_else(|| panic!("{refusal}"));
        whole.to_owned()
    };
    let [of_new, of_resume] = ["--all-members", "--resume=r1"].map(refusal);
    for line in [of_new + " --dry-run", of_resume + " --yes"] {
        done(pasted(&line, scene.path("").as_ref()).env("HOME", scene.path("elsewhere")));
    }
    scene.hosts.wait_until_serving(&["m1", "m2"]);
    let mut count = Command::new(rekindle_testkit::Version::LATEST.binary("etcdctl"));
    count.args([
        "--endpoints",
        &scene.hosts.host(1).client_url,
        "get",
        "--prefix",
        "/",
        "--keys-only",
    ]);
    assert_eq!(done(count).split_whitespace().count(), 5);
}

/// This host has no fence any more, but its member waits for the others.
#[test]
fn doctor_names_a_recovery_that_has_started_only_this_member() {
    let scene = Scene::new(3).with_later_writes();
    kill_at_open(&scene, "m1", "/bin/sh -c \"$1\"");
    assert_eq!(scene.go_back("r1").output().unwrap().status.code(), None);
    fs::remove_file(scene.path("lie")).unwrap();

    let doctor = || told(&on_second_host(&scene, &["doctor"]).output().unwrap());
    let report = doctor();
    assert!(report.contains("--resume=r1") && report.contains("--rollback"), "{report}");
    exits(0, scene.go_back("r1"));
    assert!(!doctor().contains("--resume"));
}
