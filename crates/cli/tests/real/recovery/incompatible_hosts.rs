//! A host that lacks Rekindle, or has a version with another protocol, gets a refusal of its own.

use crate::harness::{BINARY, done, exits, rekindle};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use rekindle_recovery::member::protocol::PROTOCOL;
use rekindle_testkit::etcd::Host;
use serde_json::Value;
use std::fs;
use std::process::Command;

/// What `rekindle` is on the hosts of m1 and m2: missing, missing behind a wrapper, a version without the
/// protocol number with and without a terminal, and a version with another number.
const PROGRAMS: [&str; 5] = [
    "exec /nonexistent/rekindle",
    "/nonexistent/rekindle || exit 1",
    "echo \"error: unexpected argument '--protocol' found\"; exit 2",
    "echo \"error: unexpected argument '--protocol' found\" >&2; exit 2",
    "exec sh -c \"$(printf %s \"$2\" | sed 's/--protocol=/--protocol=99/')\"",
];

/// Runs a line on the host of m0. The other hosts run `program`, except from their home directories.
fn on_m0(scene: &Scene, program: &str, line: &str) -> Command {
    let (bin, home) = (scene.path("bin"), scene.path("home"));
    fs::create_dir_all(&bin).unwrap();
    scene.script(
        "bin/ssh",
        &format!(
            "while [ \"$1\" = -o ]; do shift 2; done\n\
             mkdir -p {home}-$1; cd {home}-$1\n\
             set -- \"$1\" \"$(printf %s \"$2\" | sed \"s/m0.yaml/$1.yaml/\")\"\n\
             case \"$2\" in ./rekindle-* | cat*) exec sh -c \"$2\";; esac\n{program}"
        ),
    );
    let line = format!("PATH={bin}:$PATH; {line}");
    pasted(&line, scene.path("").as_ref())
}

fn command(scene: &Scene, words: &str) -> String {
    format!("rekindle {words} --config {}", scene.path("m0.yaml"))
}

/// Runs each command that copies the binary. `suggestions` has one for each of the two other hosts.
fn copy_binary(scene: &Scene, suggestions: &[&Value]) {
    let copies = suggestions.iter().filter(|it| it.to_string().contains(BINARY));
    let lines = copies.map(|suggestion| {
        let words = suggestion["argv"].as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        Vec::from_iter(words.map(rekindle_os::exec::shell_quote)).join(" ")
    });
    let copied: Vec<_> = lines.map(|line| done(on_m0(scene, "", &line))).collect();
    assert_eq!(copied.len(), 2, "{suggestions:?}");
}

fn remove_copies(scene: &Scene) {
    for host in ["m1", "m2"] {
        fs::remove_dir_all(scene.path(&format!("home-{host}"))).unwrap();
    }
}

#[test]
fn a_recovery_is_refused_until_the_printed_commands_have_copied_the_binary() {
    let scene = Scene::new(3).with_later_writes();
    let other_ssh = format!("--ssh={}", scene.path("bin/ssh"));
    for (program, flags) in PROGRAMS.into_iter().zip(["", &other_ssh].into_iter().cycle()) {
        let words =
            format!("recover {}@6 --allow-healthy-cluster --yes {flags}", scene.path("archive"));
        let (recover, before) = (command(&scene, &words), scene.revision());
        let refusal = exits(4, on_m0(&scene, program, &format!("{recover} -w=json")));
        let mut lines = refusal.stderr.lines().chain(refusal.stdout.lines());
        let error: Value = lines.find_map(|line| serde_json::from_str(line).ok()).unwrap();
        let error = error.get("error").unwrap_or(&error);
        assert_eq!(error["kind"], "IncompatibleHost", "{error}");
        assert!(!error.to_string().contains("--exclude-member"), "{error}");
        assert!(scene.hosts.iter().all(Host::runs) && scene.revision() == before);

        copy_binary(&scene, &Vec::from_iter(error["suggestions"].as_array().unwrap()));
        done(on_m0(&scene, program, &recover));
        scene.has(5);
        remove_copies(&scene);
    }
}

#[test]
fn this_hosts_member_is_repaired_although_the_healthy_hosts_lack_rekindle() {
    let scene = Scene::new(3).with_later_writes();
    scene.hosts.take_down(0, Host::lose);
    done(on_m0(&scene, PROGRAMS[0], &command(&scene, "recover --yes")));
    scene.has(7);
}

#[test]
fn doctor_warns_of_such_hosts_on_a_healthy_cluster() {
    let scene = Scene::new(3);
    scene.save();
    for program in PROGRAMS {
        let findings = || {
            let report =
                exits(0, on_m0(&scene, program, &command(&scene, "doctor -w=json"))).stdout;
            let report: Value = serde_json::from_str(&report).unwrap();
            let mut findings = report["findings"].as_array().unwrap().clone();
            assert!(findings.iter().all(|it| it["name"] != "HostUnreachable"), "{report}");
            findings.retain(|it| it["name"] == "RekindleVersions");
            findings
        };
        let found = findings();
        let suggestions = found.iter().flat_map(|it| it["suggestions"].as_array().unwrap());
        copy_binary(&scene, &Vec::from_iter(suggestions));
        assert_eq!(findings(), [Value::Null; 0]);
        remove_copies(&scene);
    }
}

#[test]
fn a_host_refuses_a_coordinator_with_another_protocol() {
    let scene = Scene::new(1);
    let step = |words: &[&str]| {
        let mut command = rekindle(["--config", &scene.path("m0.yaml"), "on-host"]);
        command.args(words);
        command
    };
    let other = format!("--protocol={}", PROTOCOL + 1);
    for words in [&["look", "--id=r1"][..], &["rebuild"], &["fence", "--id=r1", &other]] {
        exits(4, step(words));
    }
    assert!(scene.hosts.host(0).runs());
}
