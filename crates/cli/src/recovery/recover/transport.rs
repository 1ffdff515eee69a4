//! Runs recovery steps on hosts, each as a `rekindle on-host` process, locally or over the user's
//! ssh.

use crate::ops::error::Failure;
use crate::recovery::member::HostStepArgs;
use rekindle_protocol::diagnostics::{Decoder, Diagnostic};
use rekindle_protocol::exit::Code;
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// How to run a step on a host.
#[derive(Clone, Debug)]
pub(crate) enum Transport {
    /// The local host, with extra arguments and environment variables for the program.
    Local { program: PathBuf, words: Vec<OsString>, env: Vec<(&'static str, String)> },
    /// A remote host, reached through ssh.
    Ssh { ssh: Vec<String>, target: String, command: String },
}

impl Transport {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Local { .. } => "this host",
            Self::Ssh { target, .. } => target,
        }
    }

    /// Builds the command that runs `step`.
    fn command(&self, step: &HostStepArgs) -> Command {
        match self {
            Self::Local { program, words, env } => {
                let mut command = Command::new(program);
                command.envs(env.iter().cloned());
                command.arg("on-host").args(words).args(&step.0);
                command
            }
            Self::Ssh { ssh, target, command: remote } => {
                let mut command = Command::new(&ssh[0]);
                command.args(&ssh[1..]).arg(target);
                let words: Vec<_> =
                    step.0.iter().map(|word| shell_quote(&word.to_string_lossy())).collect();
                command.arg(format!("{remote} on-host {}", words.join(" ")));
                command
            }
        }
    }

    /// Runs a step and returns its standard output. Its standard error is forwarded, prefixed with
    /// the host's name.
    pub(crate) fn run(
        &self,
        step: &HostStepArgs,
        input: Option<&Path>,
    ) -> Result<Vec<u8>, Failure> {
        let name = step.0.first().map(|name| name.to_string_lossy()).unwrap_or_default();
        tracing::debug!("running step {name} on {}", self.name());
        let mut command = self.command(step);
        let stdin = match input {
            Some(path) => {
                let file = std::fs::File::open(path);
                Stdio::from(file.map_err(|error| Failure::io("opening", path, &error))?)
            }
            None => Stdio::null(),
        };
        command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        // A separate process group lets a running step finish when the user presses Ctrl-C.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let child = command.spawn().map_err(|error| {
            Failure::new(
                Code::Failed,
                format!("{}: cannot run {:?}: {error}", self.name(), command.get_program()),
            )
        })?;
        self.collect_output(child)
    }

    fn collect_output(&self, mut child: Child) -> Result<Vec<u8>, Failure> {
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let reader = std::thread::spawn(move || {
            let mut bytes = Vec::new();
            let read = stdout.map_or(Ok(0), |mut stdout| stdout.read_to_end(&mut bytes));
            read.map(|_| bytes)
        });
        let (mut decoder, mut last_line) = (Decoder::default(), None);
        for line in
            stderr.into_iter().flat_map(|it| BufReader::new(it).lines()).map_while(Result::ok)
        {
            decoder.push(&line);
            if Diagnostic::parse(&line).is_none() {
                eprintln!("{}: {line}", self.name());
                last_line = Some(line);
            }
        }
        let failed = |why: String| Failure::new(Code::Failed, format!("{}: {why}", self.name()));
        let status = child.wait().map_err(|error| failed(error.to_string()))?;
        let bytes = reader.join().map_err(|_| {
            failed("internal error: the thread that reads the command's output panicked".to_owned())
        })?;
        if status.success() {
            return bytes.map_err(|error| failed(error.to_string()));
        }
        if let Some(failure) = decoder.finish() {
            let failure = Failure::of_child(Code::from_exit_code(status.code()), failure);
            return Err(Failure {
                message: format!("{}: {}", self.name(), failure.message),
                ..failure
            });
        }
        let why = last_line.unwrap_or_else(|| status.to_string());
        match (self, status.code()) {
            // Exit code 255 means that ssh itself failed.
            (Self::Ssh { .. }, Some(255)) => Err(Failure { code: Code::Transient, ..failed(why) }
                .remedy(format!(
                    "check that ssh can connect to {} without a password",
                    self.name()
                ))),
            _ => Err(failed(why)),
        }
    }

    /// Runs a step and parses the last line of its output as JSON.
    pub(crate) fn run_json<T: DeserializeOwned>(&self, step: &HostStepArgs) -> Result<T, Failure> {
        let printed = self.run(step, None)?;
        let last = printed.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
        serde_json::from_slice(last.unwrap_or_default()).map_err(|error| {
            Failure::new(
                Code::Failed,
                format!("{}: invalid reply from `rekindle on-host`: {error}", self.name()),
            )
            .remedy("install the same version of rekindle on that host")
        })
    }

    /// Runs a step and writes its standard output to the file `to`.
    pub(crate) fn run_to_file(&self, step: &HostStepArgs, to: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::io("writing", to, &error);
        let mut options = std::fs::OpenOptions::new();
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.write(true).create(true).truncate(true).open(to).map_err(failed)?;
        let mut command = self.command(step);
        command.stdin(Stdio::null()).stdout(file).stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| {
            Failure::new(
                Code::Failed,
                format!("{}: cannot run `rekindle on-host`: {error}", self.name()),
            )
        })?;
        self.collect_output(child).map(drop)
    }
}

/// Quotes a word for a POSIX shell, if necessary.
pub(crate) fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=:/.,@%+".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_preserves_arguments() {
        let ssh = vec!["/bin/sh".to_owned(), "-c".to_owned(), "eval \"$1\"".to_owned()];
        let command = "printf '%s\\n'".to_owned();
        let transport = Transport::Ssh { ssh, target: "h1".to_owned(), command };
        let words = ["look", "it's; rm", "", "a b", "$HOME"];
        let printed = transport.run(&HostStepArgs::new(words), None).unwrap();
        assert_eq!(String::from_utf8(printed).unwrap(), format!("on-host\n{}\n", words.join("\n")));
    }

    #[test]
    fn failures_of_new_and_released_hosts_are_understood() {
        let json = r#"{"rekindle":"failure","code":4,"message":"busy","remedy":"wait"}"#;
        for stderr in [&format!("{json}\nerror: reworded"), "error: busy\nwhat to do: wait"] {
            let script = "echo \"$0\" >&2; exit 4";
            let ssh = ["/bin/sh", "-c", script, stderr].map(str::to_owned).into();
            let transport = Transport::Ssh { ssh, target: "h1".to_owned(), command: String::new() };
            let failure = transport.run(&HostStepArgs::new(["look"]), None).unwrap_err();
            assert_eq!(failure, Failure::refused("h1: busy").remedy("wait"));
        }
    }
}
