//! An etcd that cannot be given its settings, or that starts as another member than the expected one.

use crate::harness::{done, rekindle, told};
use crate::recovery::harness::member;
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::Host;
use std::fs;
use std::net::TcpStream;
use std::process::Command;

/// A command for a host's member, which is started as `how` says.
fn command(scene: &Scene, host: &Host, words: &[&str], how: &[&str]) -> Command {
    let mut command = rekindle(words);
    let flags = member(&scene.hosts, host);
    command.args(flags.iter().filter(|flag| !flag.contains("-command="))).args(how);
    command
}

#[track_caller]
fn ends_with(code: i32, mut command: Command) {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", told(&output));
}

fn accepts_clients(host: &Host) -> bool {
    TcpStream::connect(host.client_url.trim_start_matches("http://")).is_ok()
}

/// Refusals come before any change, so `systemctl` has only to describe `etcd.service`. `--dry-run` keeps a regression away from
/// this machine's units. The plan checks that the directory of units is writable.
#[test]
fn needs_root_units_that_cannot_join_are_refused() {
    rekindle_testkit::require_root();
    let scene = Scene::grown(Version::V3_5_16);
    let host = scene.hosts.host(0);
    scene.hosts.take_down(0, Host::lose);
    let (etcd, k3s) = (scene.script("etcd", "exec etcd3 \"$@\""), "/usr/local/bin/k3s server");
    let config = scene.path("missing.yml");
    for (argv, state, code) in [
        (&*etcd, "loaded", 0),
        (&format!("/bin/sh -c GOMAXPROCS=$(nproc) {etcd}"), "loaded", 0),
        (&format!("{etcd} --config-file {config}"), "loaded", 4),
        (&etcd, "masked", 4),
        ("/missing/bin/etcd", "loaded", 4),
        (k3s, "loaded", 4),
    ] {
        let path = argv.split(' ').next().unwrap();
        let exec = format!("{{ path={path} ; argv[]={argv} ; ignore_errors=no }}");
        let shown = format!("Id=etcd.service\nLoadState={state}\nExecStart={exec}");
        scene
            .script("systemctl", &format!("case \"$*\" in *--value*) ;; *) echo '{shown}';; esac"));
        let mut replace = command(&scene, host, &["replace", "--dry-run"], &["--unit=etcd"]);
        replace.env("PATH", scene.path(""));
        ends_with(code, replace);
    }
}

#[test]
fn replace_leaves_no_empty_cluster_at_the_clients_address() {
    let scene = Scene::grown(Version::V3_5_16);
    scene.fill(0, 5);
    let first = scene.hosts.host(0);
    scene.hosts.take_down(0, Host::lose);
    let manifest = scene.path("etcd.yaml");
    let yaml = "kind: Pod\nspec:\n  containers:\n  - command:\n    - etcd\n    - --config-file=/etcd.yml\n";
    fs::write(&manifest, yaml).unwrap();
    let how = format!("--from-manifest={manifest}");
    // Such a manifest takes no flags, so the member would join with unchanged settings.
    ends_with(0, command(&scene, first, &["replace", "--dry-run"], &[&how]));

    // The command seems to use the variables. But etcd starts as it did when it founded the cluster, and
    // so gets the same cluster ID.
    let founding = format!(
        "--start-command=: $ETCD_INITIAL_CLUSTER $ETCD_INITIAL_CLUSTER_STATE; \
         ETCD_INITIAL_CLUSTER={} ETCD_INITIAL_CLUSTER_STATE=new {}",
        first.initial(),
        first.start
    );
    let stop = format!("--stop-command={}", first.stop);
    let words = ["replace", "--yes", "--catch-up-timeout=5s"];
    ends_with(1, command(&scene, first, &words, &[&founding, &stop]));
    assert!(!accepts_clients(first));
    assert!(first.data_dir.is_file(), "the empty cluster's data is fenced");

    let mut replace = rekindle(["replace", "--yes"]);
    replace.args(member(&scene.hosts, first));
    done(replace);
    scene.has(5);
}

#[test]
fn recover_stops_an_etcd_that_starts_without_the_restored_data() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    let (host, archive) = (scene.hosts.host(0), scene.path("archive"));
    host.lose();
    let start = format!(
        "--start-command=rm -r {}; ETCD_INITIAL_CLUSTER_STATE=new {}",
        host.data_dir.join("member").display(),
        host.start
    );
    let stop = format!("--stop-command={}", host.stop);
    ends_with(
        1,
        command(&scene, host, &["recover", &archive, "--yes", "--resume=r1"], &[&start, &stop]),
    );
    assert!(!accepts_clients(host));
    done(scene.recover(&[&archive, "--resume=r2"]));
    scene.has(5);
}

#[test]
fn no_step_starts_a_member_of_several_with_force_new_cluster() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    let host = scene.hosts.host(0);
    let start = |value: &str| {
        scene.script("start", &format!("ETCD_FORCE_NEW_CLUSTER={value} {}", host.start))
    };
    let how =
        [format!("--start-command={}", start("true")), format!("--stop-command={}", host.stop)];
    let step = |words: &[&str]| {
        let mut step = command(&scene, host, &["on-host"], &[&how[0], &how[1]]);
        step.args(words);
        step
    };
    done(step(&["fence", "--id=r1"]));
    for words in [&["undo", "--id=r1"][..], &["undo", "--id=r1", "--then=started"], &["start"]] {
        let output = step(words).output().unwrap();
        let text = told(&output);
        assert_eq!(output.status.code(), Some(4), "{text}");
        assert!(
            text.contains(&format!("--force-new-cluster in {}", scene.path("start"))),
            "{text}"
        );
        assert!(!accepts_clients(host));
    }
    start("false");
    done(step(&["undo", "--id=r1"]));
    scene.has(5);
    assert_eq!(scene.hosts.voters().len(), 3);
}
