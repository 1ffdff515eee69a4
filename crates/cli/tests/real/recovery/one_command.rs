//! `doctor` leads with a verdict and one command, and that command recovers the cluster.

use crate::harness::{done, rekindle, told};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use std::fs;
use std::process::Command;

/// Runs a line on the host of m0. `ssh` is a stand-in that uses the configuration of its target.
fn on_m0(scene: &Scene, line: &str) -> Command {
    let bin = scene.path("bin");
    fs::create_dir_all(&bin).unwrap();
    let script = format!(
        "while [ \"$1\" = -o ]; do shift 2; done\n\
         [ ! -e {away}-$1 ] || {{ echo 'no route to host' >&2; exit 255; }}\n\
         exec /bin/sh -c \"$(printf %s \"$2\" | sed \"s/m0.yaml/$1.yaml/\")\"",
        away = scene.path("away")
    );
    if !fs::exists(scene.path("bin/ssh")).unwrap() {
        scene.script("bin/ssh", &script);
    }
    let mut command = pasted(&format!("PATH={bin}:$PATH; {line}"), scene.path("").as_ref());
    command.env("HOME", scene.path(""));
    command
}

/// The text report of `doctor`, which must exit with `code`.
#[track_caller]
fn doctor(scene: &Scene, code: i32, flags: &str) -> String {
    let output =
        on_m0(scene, &format!("rekindle doctor --config m0.yaml {flags}")).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", told(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Expects `verdict` in the first line and one command in the second, and runs that command.
#[track_caller]
fn follow_doctor(scene: &Scene, verdict: &str, subcommand: &str) {
    let report = doctor(scene, 10, "");
    let mut lines = report.lines();
    assert!(lines.next().unwrap().contains(verdict), "{report}");
    let commands: Vec<_> = lines.next().unwrap().split('`').skip(1).step_by(2).collect();
    let [command] = commands[..] else { panic!("{report}") };
    assert!(command.starts_with(&format!("rekindle {subcommand} ")), "{report}");
    assert!(!report.contains("--host") && !report.contains("rekindle restore"), "{report}");
    done(on_m0(scene, &format!("{command} --yes")));
}

#[test]
fn repairs_members_while_the_others_have_a_quorum() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 8);
    scene.hosts.take_down(2, Host::lose);
    follow_doctor(&scene, "2 of 3 voting members are available", "recover --all-members");
    scene.hosts.take_down(0, Host::lose);
    follow_doctor(&scene, "member has no data; 2 of 3 voting members", "replace");
    scene.has(8);
}

#[test]
fn recovers_a_cluster_without_a_quorum() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.hosts.iter().for_each(Host::end);
    follow_doctor(&scene, "the state of the cluster is unknown", "recover --all-members");
    scene.has(5);
    scene.save();
    scene.hosts.iter().for_each(Host::lose);
    follow_doctor(&scene, "this host's member has no data", "recover --all-members");
    scene.has(5);
}

#[test]
fn recovers_a_cluster_that_was_restarted_empty() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.iter().for_each(Host::lose);
    scene.hosts.iter().for_each(Host::begin_new);
    scene.hosts.wait_until_they_serve();
    // The newest backup is of an empty member.
    done(rekindle([
        "save",
        &scene.path("archive"),
        "--endpoints",
        &scene.hosts.host(0).client_url,
    ]));
    follow_doctor(&scene, "revision went backwards", "recover --all-members");
    scene.has(5);
}

#[test]
fn warns_about_a_host_that_a_recovery_could_not_use() {
    let scene = Scene::new(3);
    scene.save();
    assert!(!doctor(&scene, 0, "").contains("HostUnreachable"));
    fs::write(scene.path("away-m2"), "").unwrap();
    let report = doctor(&scene, 0, "");
    assert!(report.starts_with("Healthy, with "), "{report}");
    assert_eq!(report.matches("HostUnreachable").count(), 1, "{report}");
    assert!(report.contains("(HostUnreachable): m2: "), "{report}");
}

#[test]
fn does_not_repeat_a_wrong_key() {
    let scene = Scene::new(1);
    let [archive, other, right, wrong] =
        ["archive", "other", "right.txt", "wrong.txt"].map(|name| scene.path(name));
    fs::remove_dir_all(&archive).unwrap();
    done(rekindle(["archive", "init", &archive, "--generate-keys", &right]));
    done(rekindle(["archive", "init", &other, "--generate-keys", &wrong]));
    scene.fill(0, 5);
    scene.save();
    scene.hosts.host(0).lose();
    let report = doctor(&scene, 10, "--identity wrong.txt");
    let mut commands = report.split('`').skip(1).step_by(2);
    assert!(!commands.clone().any(|command| command.contains("wrong.txt")), "{report}");
    let command = commands.next().unwrap().replace("IDENTITY-FILE", &right);
    done(on_m0(&scene, &format!("{command} --yes")));
    scene.has(5);
}
