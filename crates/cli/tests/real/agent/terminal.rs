//! Colour and key presses on a terminal.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{BINARY, CleanEnv, done};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

const GREEN: &str = "\x1b[1m\x1b[32m";
const RED: &str = "\x1b[1m\x1b[31m";

/// Starts a shell command on a pseudo-terminal.
fn on_terminal(command: &str) -> Child {
    let mut script = Command::new("script");
    script.args(["--quiet", "--command", command, "/dev/null"]);
    script
        .clean_env()
        .env("REKINDLE_LOCAL_ETCD", "none")
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env("TERM", "xterm");
    script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

fn screen_of(command: &str) -> String {
    String::from_utf8(on_terminal(command).wait_with_output().unwrap().stdout).unwrap()
}

#[test]
fn colour_is_used_only_for_people_at_a_terminal() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let (archive, file) = (place.path("archive"), place.path("snapshot.db"));
    let endpoints = format!("--endpoints={}", cluster.client_urls().join(","));
    for target in [&archive, &file] {
        done(["save", target, &endpoints, "--spool", &place.path("spool")]);
    }
    for (words, want) in [
        (format!("status {file}"), format!("{GREEN}OK")),
        (format!("archive verify {archive}"), format!("{GREEN}OK")),
        (format!("check {endpoints}"), format!("{GREEN}healthy")),
        (format!("status {file}.missing"), format!("{RED}error:")),
    ] {
        let screen = screen_of(&format!("{BINARY} {words}"));
        assert!(screen.contains(&want), "{screen:?}");
        for plain in [
            format!("NO_COLOR=1 {BINARY} {words}"),
            format!("TERM=dumb {BINARY} {words}"),
            format!("{BINARY} {words} 2>&1 | cat"),
            format!("{BINARY} {words} -w simple 2>/dev/null"),
            format!("{BINARY} {words} -w fields 2>/dev/null"),
        ] {
            let screen = screen_of(&plain);
            assert!(!screen.contains("\x1b[1m"), "{plain}: {screen:?}");
        }
    }
}

#[test]
fn top_restores_the_terminal_however_it_is_quit() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let fields = "  archives: [{url: HERE/archive}]\n";
    let mut agent = Guarding::start(&place.configure("agent", &cluster, "", fields));
    let (address, pid) = (agent.address(), place.path("pid"));
    let top = format!("echo $$ >{pid}; exec {BINARY} top --url http://{address} --interval 1h");
    for key in [Some(b"q"), Some(b"\x03"), None] {
        let mut script = on_terminal(&format!("stty -g; sh -c '{top}'; echo exit=$?; stty -g"));
        let mut screen = BufReader::new(script.stdout.take().unwrap());
        let mut lines = screen.by_ref().lines().map(Result::unwrap);
        let settings = lines.next().unwrap();
        lines.find(|line| line.starts_with("CLUSTER")).expect("top shows its table");
        if let Some(key) = key {
            script.stdin.as_ref().unwrap().write_all(key).unwrap();
        } else {
            let pid = std::fs::read_to_string(&pid).unwrap();
            assert!(Command::new("kill").args(["-QUIT", pid.trim()]).status().unwrap().success());
        }
        let mut rest = String::new();
        screen.read_to_string(&mut rest).unwrap();
        script.wait().unwrap();
        let restored = format!("\x1b[?25h\x1b[?1049lexit=0\r\n{settings}\r\n");
        assert!(rest.ends_with(&restored), "{key:?}: {rest:?}");
    }
    agent.stop();
}
