//! The dashboard's commands run as printed, in the state for which they are shown.

use crate::agent::alerts::get;
use crate::agent::harness::{Guarding, Place};
use crate::harness::{BINARY, CleanEnv, DEADLINE, done};
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use std::fs;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Writes each host's configuration, and the programs for the shell's PATH.
fn install(place: &Place, hosts: &Hosts) {
    for host in hosts.iter() {
        let member = member_setting(host);
        let text = format!(
            "state: {}\nlisten: 127.0.0.1:0\nclusters:\n- name: prod\n  endpoints: [{}]\n  \
             archives: [{{place: {}}}]\n  capture: {{enabled: false}}\n  member: {member}\n  \
             check: {{every: 1s}}\n",
            place.path(&format!("state-{}", host.name)),
            hosts.endpoints(),
            place.path("archive"),
        );
        fs::write(place.path(&format!("{}.yaml", host.name)), text).unwrap();
    }
    install_programs(place);
}

/// The value of `member` in the configuration of this host.
pub fn member_setting(host: &Host) -> serde_json::Value {
    serde_json::json!({
        "name": host.name, "peerUrls": [host.peer_url], "dataDir": host.data_dir,
        "start": host.start, "stop": host.stop,
    })
}

/// Writes `rekindle` and a stand-in for `ssh`, which uses the configuration of its target.
pub fn install_programs(place: &Place) {
    std::os::unix::fs::symlink(BINARY, place.path("rekindle")).unwrap();
    let ssh = "while [ \"$1\" = -o ]; do shift 2; done\n\
               exec sh -c \"$(printf %s \"$2\" | sed \"s/m[0-9].yaml/$1.yaml/g\")\"";
    program(place.path("ssh").as_ref(), ssh);
}

/// A shell that runs a printed line with the programs of [`install_programs`].
pub fn shell(place: &Place, line: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line]).stdin(Stdio::null()).clean_env();
    shell.env("PATH", format!("{}:/usr/bin:/bin", place.path("")));
    shell.env("HOME", place.path("")).env("REKINDLE_LOCAL_ETCD", "none");
    shell
}

/// The commands that a page offers.
pub fn commands_in(html: &str) -> Vec<String> {
    let html = html.replace("<span>", "").replace("</span>", "");
    let blocks = html.split("<div class=\"command\"><code>").skip(1);
    blocks.map(|block| block.split_once("</code>").unwrap().0.to_owned()).collect()
}

/// Waits until a page contains `text`, and returns its `recover` commands.
fn recover_lines(address: &str, page: &str, text: &str) -> Vec<String> {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let html = get(address, &format!("/clusters/prod{page}"));
        if html.contains(text) {
            let lines = commands_in(&html).into_iter();
            return lines.filter(|line| line.starts_with("rekindle recover ")).collect();
        }
        assert!(poll_again(deadline), "{text} is not in {html}");
    }
}

/// Runs a line in a shell, with `--dry-run` if it lacks the flag.
#[track_caller]
fn preview(place: &Place, line: &str) {
    let dry_run = if line.contains("--dry-run") { "" } else { " --dry-run" };
    let plan = done(shell(place, &format!("{line}{dry_run}")));
    assert!(["m0", "m1", "m2"].iter().all(|member| plan.contains(member)), "{line}: {plan}");
}

#[test]
fn recover_lines_run_when_healthy_and_without_quorum() {
    let (hosts, place) = (Hosts::start(Version::LATEST, Members(3), false), Place::new());
    install(&place, &hosts);
    let config = place.path("m0.yaml");
    hosts.put("/a", "1");
    done(["save", &place.path("archive"), "--config", &config]);
    let mut agent = Guarding::start(config.as_ref());
    let healthy = recover_lines(&agent.address(), "/points", "--allow-healthy-cluster");
    assert_eq!(healthy.len(), 2, "{healthy:?}");
    assert_eq!(healthy[0].replace(" --dry-run", ""), healthy[1]);
    preview(&place, &healthy[1]);
    agent.stop();

    // The agent restarts during the outage, so no member can tell it the member list.
    hosts.host(0).end();
    hosts.host(1).lose();
    hosts.host(2).lose();
    let mut agent = Guarding::start(config.as_ref());
    let address = agent.address();
    let card = recover_lines(&address, "", "Choose another restore point");
    let down = recover_lines(&address, "/points", "whichever loses less");
    preview(&place, &card[0]);
    assert!(!down[1].contains("--allow-healthy-cluster"), "{down:?}");
    preview(&place, &down[1]);
    agent.stop();
}
