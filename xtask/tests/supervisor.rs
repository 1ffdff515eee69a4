//! The supervisor of a test process, with shell scripts in place of tests.

use std::path::Path;
use std::process::{Command, Output};

fn supervise(script: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_xtask"));
    command.args(["test", "--supervise", "sh", "-c", script]).output().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap().trim()
}

#[test]
fn only_exit_code_0_is_a_success() {
    for (script, is_success) in [("true", true), ("exit 101", false), ("kill -9 $$", false)] {
        assert_eq!(supervise(script).status.success(), is_success, "{script}");
    }
}

#[test]
fn a_server_that_a_test_leaves_behind_is_killed_with_its_children() {
    let server = "tail -f /dev/null >/dev/null & echo $$ $!; exec >/dev/null; wait";
    let output = supervise(&format!("(setsid sh -c '{server}' &) | head -n 1"));

    assert!(output.status.success(), "{output:?}");
    let pids = Vec::from_iter(text(&output.stderr).split(' '));
    assert_eq!(pids.len(), 2, "{output:?}");
    assert!(pids.iter().all(|pid| !Path::new("/proc").join(pid).exists()), "{pids:?}");
}

#[test]
fn the_cpu_time_of_a_detached_process_counts() {
    // The kernel ends the loop after one second of CPU time, which closes the pipe.
    let output = supervise("(setsid sh -c 'ulimit -t 1; while :; do :; done' &) | cat");

    let milliseconds: u64 = text(&output.stdout).parse().unwrap();
    assert!(milliseconds >= 500, "{milliseconds}");
}
