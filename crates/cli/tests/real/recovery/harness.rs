//! Helpers for running the recovery commands.

use crate::harness::{BINARY, CleanEnv, told};
use rekindle_client::{Client, Config, Put};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts};
use rustix::process::{Pid, Signal};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// A shell command with which a stand-in for ssh kills the coordinator that has started it. If another
/// host's script was faster, the parent is the process that adopts orphans, and is left alone.
pub const KILL_COORDINATOR: &str = "grep -qsx rekindle /proc/$PPID/comm && kill -9 $PPID";

/// A shell that runs a printed line in `directory`, with `rekindle` and etcdctl in its `PATH`.
pub fn pasted(line: &str, directory: &Path) -> Command {
    let etcdctl = Version::LATEST.binary("etcdctl");
    let [own, tools] =
        [Path::new(BINARY), &etcdctl].map(|program| program.parent().unwrap().display());
    let mut bash = Command::new("/bin/bash");
    bash.clean_env().env("REKINDLE_LOCAL_ETCD", "none");
    bash.env("PATH", format!("{own}:{tools}:{}", std::env::var("PATH").unwrap()));
    bash.args(["-c", line]).current_dir(directory).stdin(Stdio::null());
    bash
}

/// The flags that describe a host's member.
pub fn member(hosts: &Hosts, host: &Host) -> Vec<String> {
    [
        ("endpoints", hosts.endpoints()),
        ("name", host.name.clone()),
        ("data-dir", host.data_dir.display().to_string()),
        ("initial-advertise-peer-urls", host.peer_url.clone()),
        ("start-command", host.start.clone()),
        ("stop-command", host.stop.clone()),
    ]
    .map(|(flag, value)| format!("--{flag}={value}"))
    .to_vec()
}

/// Kills the command after it has printed `lines` lines, and returns whether it printed that many.
pub fn killed_after(mut command: Command, lines: usize) -> bool {
    let mut child = command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let printed = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
    let heard = printed.take(lines).count();
    // The command may have exited already.
    let _ = child.kill();
    child.wait().unwrap();
    heard == lines
}

/// Sends SIGINT after the command has printed `lines` lines. Returns its exit code and standard
/// error.
pub fn interrupted_after(mut command: Command, lines: usize) -> (Option<i32>, String) {
    let mut child = command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let mut printed = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
    let mut heard: Vec<_> = printed.by_ref().take(lines).collect();
    rustix::process::kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    heard.extend(printed);
    (child.wait().unwrap().code(), heard.join("\n"))
}

/// Runs a command on a terminal with the given input, and returns the terminal's output.
pub fn at_a_terminal(command: &str, answers: &str) -> String {
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", command, "/dev/null"]);
    script.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = script.spawn().unwrap();
    child.stdin.take().unwrap().write_all(answers.as_bytes()).unwrap();
    told(&child.wait_with_output().unwrap())
}

/// Runs `work` while a client writes to `endpoint` as fast as it can.
pub fn while_busy(endpoint: &str, work: impl FnOnce() + Send) {
    rekindle_testkit::install_crypto_provider();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    std::thread::scope(|threads| {
        let worker = threads.spawn(work);
        runtime.block_on(async {
            let client = Client::new(Config::new([endpoint])).unwrap();
            while !worker.is_finished() {
                let _ = client.put(Put::new("/busy", "v")).await;
            }
        });
    });
}
