//! A recovery finishes and reports its outcome, even if its circumstances change or its host cannot
//! log in to the result.

use crate::harness::{DEADLINE, Logged, done, exits, failed, rekindle, told};
use crate::recovery::all_members::{advised, make_unreachable, recover};
use crate::recovery::harness::{member, pasted};
use crate::recovery::scene::Scene;
use crate::recovery::wrong_commands::served_by;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Certificates, Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

/// Restores three members from the 7 keys of m0, as recovery `r1`. When m2 receives `step`, it
/// calls `meanwhile`. Then the command is killed, and the host of m2 dies.
fn lose_a_host_during(step: &str, meanwhile: impl FnOnce(&Scene)) -> Scene {
    lose_a_host_with(&[], step, meanwhile)
}

fn lose_a_host_with(flags: &[&str], step: &str, meanwhile: impl FnOnce(&Scene)) -> Scene {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    scene.hosts.iter().skip(1).for_each(Host::lose);
    scene.hosts.host(0).end();
    let held = scene.path("held");
    let hang = format!("touch {held}; while [ -e {held} ]; do sleep 0.05; done; exit 255");
    scene.instead("m2", step, &hang);

    let command =
        Logged::start(recover(&scene, &[&["--all-members", "--resume=r1"], flags].concat()));
    let deadline = Instant::now() + DEADLINE;
    while !Path::new(&held).exists() {
        assert!(poll_again(deadline), "m2 was not told to {step}");
    }
    meanwhile(&scene);
    command.kill();
    fs::remove_file(held).unwrap();
    make_unreachable(&scene, "m2");
    scene
}

#[track_caller]
fn assert_resumes_without_the_dead_host(scene: &Scene, keys: u64) {
    done(recover(scene, &["--resume=r1", "--all-members", "--exclude-member=m2"]));
    let [first, second] = [0, 1].map(|number| served_by(&scene.hosts, number));
    assert_eq!((first, first.1), (second, keys));
    assert_eq!(scene.hosts.voters(), ["m0", "m1"]);
}

#[test]
fn a_resume_excludes_a_host_that_died_before_the_data_was_in_place() {
    let scene = lose_a_host_during("stage", |_| {});
    assert_resumes_without_the_dead_host(&scene, 7);
}

#[test]
fn a_resume_from_another_host_does_not_drop_the_chosen_backup() {
    let scene = lose_a_host_with(&["--latest"], "stage", |_| {});
    let mut elsewhere = recover(&scene, &["--resume=r1", "--all-members", "--exclude-member=m2"]);
    elsewhere.env("HOME", scene.path("elsewhere"));
    let refusal = failed(4, elsewhere);
    assert!(
        refusal.contains("must include the backup that the recovery started with"),
        "{refusal}"
    );

    // The ID alone recalls the configuration, and so must the command that it prints.
    let mut by_id = rekindle(["recover", "--resume=r1", "--yes"]);
    by_id.env("HOME", scene.path(""));
    let refusal = failed(5, by_id);
    let command = format!("{} --yes", advised(&refusal, "--exclude-member"));
    done(pasted(&command, scene.path("").as_ref()));
    assert_eq!(served_by(&scene.hosts, 0).1, 5);
}

#[test]
fn a_resume_excludes_a_host_that_died_after_the_others_began_to_serve() {
    let scene = lose_a_host_during("open", |scene| scene.hosts.wait_until_serving(&["m0", "m1"]));
    scene.fill(7, 9);
    assert_resumes_without_the_dead_host(&scene, 9);
}

/// The archive's latest point is by then a backup of the recovered cluster.
#[test]
fn a_resume_after_a_new_backup_keeps_the_later_writes() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.iter().for_each(Host::lose);
    let archive = scene.path("archive");
    let cut = scene.path("cut");
    let script = format!(
        "case \"$NAME $1\" in m2*' on-host open '*) touch {cut};; esac\n\
         [ $NAME != m2 ] || [ ! -e {cut} ] || exit 255\nexec /bin/sh -c \"$1\""
    );
    scene.script("lie", &script);
    let interrupted = scene.run(&[&archive, "--resume=r1"]);
    assert!(!interrupted.status.success(), "{}", told(&interrupted));
    scene.hosts.wait_until_serving(&["m0", "m1"]);
    scene.fill(5, 7);
    scene.save();

    fs::remove_file(scene.path("lie")).unwrap();
    done(scene.recover(&[&archive, "--resume=r1"]));
    scene.has(7);
}

/// The restored cluster is healthy, but rejects the configured password.
#[test]
fn a_backup_from_before_a_password_change_is_recovered() {
    let hosts = Hosts::with(Version::LATEST, Members(1)).flag("--bcrypt-cost=4").start();
    let scene = Scene::of(hosts, None);
    let (host, snapshot) = (scene.hosts.host(0), scene.path("s.db"));
    scene.fill(0, 5);
    scene.hosts.enable_users();
    let old_login = format!("--endpoints={} --user=root:right", host.client_url);
    done(rekindle(["save", &snapshot]).args(old_login.split(' ')));
    let change = format!("echo new | etcdctl {old_login} user passwd root --interactive=false");
    done(pasted(&change, scene.path("").as_ref()));
    scene.configure(host, &host.stop, "  user: root\n  password: new\n");
    host.lose();

    done(recover(&scene, &[&snapshot, "--ready-timeout=30s"]));
    scene.hosts.etcdctl(&["--user=root:right", "auth", "disable"]);
    scene.has(5);
}

/// The command has ssh and the archive. Only the members' hosts have client certificates.
#[test]
fn a_bastion_without_a_certificate_recovers_the_cluster() {
    let ca = Ca::new("etcd-ca");
    let own = ca.issue("member", &Leaf::server());
    let files = [("cacert", &ca.path()), ("cert", &own.cert), ("key", &own.key)];
    let tls = files.map(|(name, path)| format!("  {name}: {}\n", path.display())).concat();
    let scene = Scene::with(3, Some(Certificates { ca: ca.path(), own }));
    scene.hosts.iter().for_each(|host| scene.configure(host, &host.stop, &tls));
    scene.fill(0, 2);
    scene.save();
    scene.hosts.iter().for_each(Host::lose);

    let mut command = rekindle(["recover", &scene.path("archive"), "--all-members", "--yes"]);
    command.args(["--endpoints", &scene.hosts.endpoints(), "--ready-timeout=30s"]);
    done(command.args(scene.hosts_reached_by()));
    scene.has(2);
}

/// Runs `command` with `-w json`, and checks the plan of its one object. Returns the outcome.
#[track_caller]
fn json_outcome(command: &mut Command, revision: i64) -> Value {
    let stdout = done(command.args(["-w", "json"]));
    let report: Value =
        serde_json::from_str(&stdout).unwrap_or_else(|error| panic!("{error}: {stdout}"));
    let plan = &report["plan"];
    let steps = plan["steps"].as_array().unwrap_or_else(|| panic!("{report}"));
    assert!(!steps.is_empty() && steps.iter().all(|step| step["step"].is_string()), "{report}");
    assert!(!plan["expected"]["members"].is_null(), "{report}");
    assert_eq!(plan["expected"]["revision"], revision, "{report}");
    report.get("outcome").unwrap_or_else(|| panic!("{report}")).clone()
}

/// Checks the JSON of a command that recovers the lost `host` at `revision`.
#[track_caller]
fn assert_prints_json(host: &Host, revision: i64, command: impl Fn() -> Command) {
    assert_eq!(json_outcome(command().arg("--dry-run"), revision), Value::Null);
    assert!(!host.data_dir.exists());
    let outcome = json_outcome(&mut command(), revision);
    assert!(!outcome["clusterId"].is_null() && !outcome["members"].is_null(), "{outcome}");
    assert!(outcome["revision"].as_i64() >= Some(revision), "{outcome}");
}

#[test]
fn recover_prints_its_plan_and_outcome_as_json() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    let host = scene.hosts.host(0);
    host.lose();
    assert_prints_json(host, 6, || recover(&scene, &[]));
    scene.has(5);

    // Only the flag selects the format. Scripts that set the variable for etcdctl read the text.
    host.end();
    let text = exits(0, recover(&scene, &[]).env("ETCDCTL_WRITE_OUT", "json")).stdout;
    assert!(text.contains("Recovered in"), "{text}");
}

#[test]
fn replace_prints_its_plan_and_outcome_as_json() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    let host = scene.hosts.host(2);
    scene.hosts.take_down(2, Host::lose);
    assert_prints_json(host, 6, || {
        let mut command = rekindle(["replace", "--yes"]);
        command.args(member(&scene.hosts, host));
        command
    });
    scene.has(5);
}
