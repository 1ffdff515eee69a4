//! Runs one command on a host's terminal, and confirms every prompt.

use crate::world::{PASSWORDS, World, log};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::suggestion::Suggestion;
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::atomic::Ordering;

/// The file on the host that has the process ID of the command.
pub const PID_FILE: &str = "/run/command.pid";
/// The end of a question that `yes` answers.
pub const PROMPT: &str = "Type yes to continue";

/// The result of a command.
pub struct CommandResult {
    pub code: Option<i32>,
    pub output: String,
    /// The error's `kind`.
    pub kind: String,
    pub suggestions: Vec<Suggestion>,
}

impl CommandResult {
    /// The ID of the recovery, if the command printed one.
    pub fn recovery_id(&self) -> Option<&str> {
        self.output.split([' ', '(', ')', '`', '\n']).find(|word| word.starts_with("recover-2"))
    }
}

/// Runs `argv`, and passes each line of its output to `observe`.
pub fn run(
    world: &World,
    host: usize,
    argv: &[String],
    mut observe: impl FnMut(&str),
) -> CommandResult {
    let command = ShellCommand::new(&argv[0]).args(&argv[1..]);
    log(format!("m{host}$ {command}"));
    let mut terminal = world
        .node(host)
        .shell("exec script --quiet --return --echo never --command \"$0\" /dev/null");
    terminal.arg(format!("echo $$ >{PID_FILE}; exec {command}"));
    terminal.envs([("REKINDLE_WRITE_OUT", "json"), ("NO_COLOR", "1"), ("TERM", "dumb")]);
    if argv.iter().any(|word| word == "etcdctl") && world.deployment.has_auth {
        terminal.env("ETCDCTL_PASSWORD", PASSWORDS[world.password.load(Ordering::SeqCst)]);
    }
    terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = terminal.spawn().unwrap();
    let mut keyboard = child.stdin.take().unwrap();
    let _ = keyboard.write_all("yes\n".repeat(5).as_bytes());
    let (mut output, mut failure) = (String::new(), Value::Null);
    for line in BufReader::new(child.stdout.take().unwrap()).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        let line = line.trim_end();
        match line.find(r#"{"rekindle":"failure""#) {
            Some(start) => failure = serde_json::from_str(&line[start..]).unwrap_or_default(),
            None => log(format!("    {line}")),
        }
        output.extend([line, "\n"]);
        observe(line);
    }
    let code = child.wait().unwrap().code();
    log(format!("    exit code {code:?}"));
    let kind = failure["kind"].as_str().unwrap_or_default().to_owned();
    let suggestions = serde_json::from_value(failure["suggestions"].take()).unwrap_or_default();
    CommandResult { code, output, kind, suggestions }
}
