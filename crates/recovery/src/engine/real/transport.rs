//! Runs recovery steps on hosts, each as a `rekindle on-host` process, locally or over the user's
//! ssh.

use super::addresses;
use super::deadlines::{Activity, Deadlines};
use crate::engine::world::Host;
use crate::member::framing::{HEARTBEAT, copy_frames, framed, parse_reply};
use crate::member::protocol::{PROTOCOL, PROTOCOL_FLAG};
use crate::member::{HostReport, HostStep};
use crate::prompts::{self, PromptWatch, WatchedOutput};
use rekindle_client::Credentials;
use rekindle_ops::access::arguments::{Audience, ToArgs};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::exec::shell_quote;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::diagnostics::{
    Decoder, Diagnostic, ERROR_PREFIX, REMEDY_PREFIX, TRANSIENT_LINE,
};
use rekindle_protocol::exit::Code;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval for polling a command that has closed its standard error.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// On a busy machine, the error of a step can be read this long after its exit.
const ERROR_DELAY_MAX: Duration = Duration::from_secs(3);

/// Runs its arguments with the etcd user and password from standard input. In a command line, other
/// users could read them.
const WITH_LOGIN: &str = "sh -c 'IFS= read -r ETCDCTL_USER; IFS= read -r ETCDCTL_PASSWORD; \
                          export ETCDCTL_USER ETCDCTL_PASSWORD; exec \"$@\"' sh ";

/// Runs steps on one host.
#[derive(Debug)]
pub(super) struct Transport {
    context: Context,
    route: Route,
    /// False once it is known that no heartbeats arrive from the host.
    expects_heartbeats: AtomicBool,
    /// The value of `--ready-timeout`, which extends the deadlines.
    ready_timeout: Duration,
}

/// How one command is supervised.
#[derive(Clone, Copy)]
struct Run<'a> {
    /// Whether its standard error is forwarded.
    is_shown: bool,
    deadlines: Deadlines,
    activity: &'a Activity,
}

/// A command's standard output, which counts as activity.
struct Output(WatchedOutput, Activity);

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(buffer).inspect(|_| self.1.record_output())
    }
}

/// How the steps of one host are started.
#[derive(Clone, Debug)]
pub(super) enum Route {
    /// The local host, with extra arguments and environment variables for the program.
    Local { program: PathBuf, args: Vec<OsString>, env: Vec<(&'static str, String)> },
    /// A remote host, reached through ssh.
    Ssh {
        ssh: Vec<String>,
        target: String,
        command: String,
        args: Vec<OsString>,
        login: Option<Credentials>,
    },
}

impl Transport {
    pub(super) fn new(context: &Context, route: Route, ready_timeout: Duration) -> Self {
        Self {
            context: context.clone(),
            expects_heartbeats: AtomicBool::new(matches!(route, Route::Ssh { .. })),
            route,
            ready_timeout,
        }
    }

    /// Runs a `look` step.
    pub(super) fn look(&self, step: &HostStep) -> Result<HostReport, Failure> {
        let printed = self.run(step)?;
        let mut report: HostReport = self.parse(&printed)?;
        report.has_terminal = has_terminal(&printed);
        report.has_moved = addresses::has_moved(&report);
        report.old_address = addresses::old_address(&report);
        for suggestion in report.obstacles.iter_mut().flat_map(|it| &mut it.suggestions) {
            *suggestion = self.host(0).locate(suggestion.clone());
        }
        Ok(report)
    }

    fn is_local(&self) -> bool {
        matches!(self.route, Route::Local { .. })
    }

    pub(super) fn name(&self) -> &str {
        match &self.route {
            Route::Local { .. } => "this host",
            Route::Ssh { target, .. } => target,
        }
    }

    /// Describes this transport's host for the engine, which knows it as `connection`.
    pub(super) fn host(&self, connection: usize) -> Host {
        let (target, program, args) = match &self.route {
            Route::Local { args, .. } => (LOCAL_HOST, ShellCommand::new("rekindle"), args),
            Route::Ssh { target, command, args, .. } => (&**target, remote_program(command), args),
        };
        let member_flags = args.iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
        Host { connection, target: target.to_owned(), program, member_flags }
    }

    /// Builds the command that runs `subcommand` for this host's member. Without `stdin`, it is one
    /// that queries the cluster, and gets the route's login.
    fn command(&self, subcommand: &str, step: &[OsString], stdin: Option<Stdio>) -> Command {
        match &self.route {
            Route::Local { program, args, env } => {
                let mut command = Command::new(program);
                command.envs(env.iter().cloned());
                command
                    .arg(subcommand)
                    .args(args)
                    .args(step)
                    .stdin(stdin.unwrap_or_else(Stdio::null));
                command
            }
            Route::Ssh { ssh, target, command: remote, args, login } => {
                let mut command = Command::new(&ssh[0]);
                command.args(&ssh[1..]).arg(target);
                let quoted: Vec<_> = args
                    .iter()
                    .chain(step)
                    .map(|arg| shell_quote(&arg.to_string_lossy()))
                    .collect();
                let login = login.as_ref().filter(|_| stdin.is_none()).and_then(login_input);
                let prefix = if login.is_some() { WITH_LOGIN } else { "" };
                command.arg(format!("{prefix}{remote} {subcommand} {}", quoted.join(" ")));
                command.stdin(stdin.or(login).unwrap_or_else(Stdio::null));
                command
            }
        }
    }

    /// Runs a step and returns its standard output. Its standard error is forwarded, prefixed with
    /// the host's name.
    pub(super) fn run(&self, step: &HostStep) -> Result<Vec<u8>, Failure> {
        self.run_with(step, Stdio::null(), &Activity::new())
    }

    /// Like [`Self::run`], with any standard input. Its writer reports to `activity`.
    pub(super) fn run_with(
        &self,
        step: &HostStep,
        stdin: Stdio,
        activity: &Activity,
    ) -> Result<Vec<u8>, Failure> {
        self.execute(step, stdin, activity, read_all)
    }

    /// Sends a request of a rebuild through standard input, and parses the reply.
    pub(super) fn exchange<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
    ) -> Result<T, Failure> {
        let line = serde_json::to_string(request).map_err(|error| self.failure(error))? + "\n";
        let (reader, mut writer) = std::io::pipe().map_err(|error| self.failure(error))?;
        // A host that stops reading reports the cause itself.
        std::thread::spawn(move || writer.write_all(line.as_bytes()));
        let printed = self.run_with(&HostStep::Rebuild, reader.into(), &Activity::new())?;
        if has_terminal(&printed) {
            let message = format!("{}: a terminal cannot carry keys or a database", self.name());
            return Err(Failure::refused(message).remedy("remove -t from --ssh"));
        }
        self.parse(&printed)
    }

    /// Fails unless every byte value reaches the host, and comes back unchanged.
    pub(super) fn check_binary_data(&self) -> Result<(), Failure> {
        let sample: Vec<u8> = (0..=u8::MAX).chain(*b"\r\n\r\n").collect();
        let input = framed(&sample).and_then(|bytes| piped(&bytes));
        let input = input.map_err(|error| self.failure(error))?;
        let printed = self.run_with(&HostStep::Echo, input, &Activity::new())?;
        let mut returned = Vec::new();
        copy_frames(&printed[..], &mut returned).map_err(|error| self.failure(error))?;
        if returned == sample {
            Ok(())
        } else {
            Err(self.failure("the data was changed in transit"))
        }
    }

    /// Runs `rekindle replace`, and forwards its standard error.
    pub(super) fn replace(&self, args: &[String]) -> Result<(), Failure> {
        let args: Vec<_> = args.iter().map(OsString::from).collect();
        let deadlines = Deadlines::of(None, self.ready_timeout, false);
        let run = Run { is_shown: true, deadlines, activity: &Activity::new() };
        self.spawn(self.command("replace", &args, None), run, read_all).map(drop)
    }

    /// Runs a step, and passes its standard output to `read`.
    fn execute<T: Send + 'static>(
        &self,
        step: &HostStep,
        stdin: Stdio,
        activity: &Activity,
        read: impl FnOnce(Output) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut args = step.to_args(Audience::Child);
        args.insert(1, format!("{PROTOCOL_FLAG}={PROTOCOL}").into());
        tracing::debug!("running step {} on {}", step.name(), self.name());
        // What a host prints during a query is ssh's banner, or repeats its failure.
        let is_query = matches!(
            step,
            HostStep::Look { .. } | HostStep::Etcd { .. } | HostStep::History { .. }
        );
        let is_shown = !is_query && !matches!(step, HostStep::Echo);
        let command = self.command("on-host", &args, (!is_query).then_some(stdin));
        let expects_heartbeats = self.expects_heartbeats.load(Ordering::Relaxed);
        let deadlines = Deadlines::of(Some(step), self.ready_timeout, expects_heartbeats);
        let output = self.spawn(command, Run { is_shown, deadlines, activity }, read)?;
        if !activity.has_heartbeat() {
            // A wrapper discards the heartbeats, or merges them into standard output.
            self.expects_heartbeats.store(false, Ordering::Relaxed);
        }
        Ok(output)
    }

    /// Runs a command to its end.
    fn spawn<T: Send + 'static>(
        &self,
        mut command: Command,
        run: Run<'_>,
        read: impl FnOnce(Output) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        // A separate process group lets a running step finish when the user presses Ctrl-C.
        let mut child = command.process_group(0).spawn().map_err(|error| {
            self.failure(format!("cannot run {:?}: {error}", command.get_program()))
        })?;
        let watch = PromptWatch::default();
        let stdout = child.stdout.take().map(|it| Output(watch.output(it), run.activity.clone()));
        let stdout = stdout.ok_or(std::io::ErrorKind::BrokenPipe);
        let reader = std::thread::spawn(move || read(stdout?));
        let ended = self.wait(child, run, &watch, &reader);
        if ended.is_err() && !reader.is_finished() {
            // A process that the step started may keep the pipe open.
            ended.clone()?;
        }
        let output = reader.join().map_err(|_| {
            self.failure("internal error: the thread that reads the command's output panicked")
        })?;
        match (ended, output) {
            // The step failed only because its output could not be stored.
            (Err(_), Err(error)) if error.kind() == std::io::ErrorKind::StorageFull => {
                Err(self
                    .failure(format!("cannot store the command's output on this host: {error}")))
            }
            (Err(failure), _) => Err(failure),
            (Ok(()), output) => output.map_err(|error| self.failure(error)),
        }
    }

    fn failure(&self, why: impl std::fmt::Display) -> Failure {
        Failure::new(Code::Failed, format!("{}: {why}", self.name()))
    }

    /// Forwards a command's standard error until it prompts, exceeds a deadline, or ends. After a success,
    /// `reader` has finished too.
    fn wait<T>(
        &self,
        mut child: Child,
        run: Run<'_>,
        watch: &PromptWatch,
        reader: &JoinHandle<T>,
    ) -> Result<(), Failure> {
        let (sender, lines) = channel();
        let stderr = child.stderr.take().map(BufReader::new);
        std::thread::spawn(move || {
            let mut lines = stderr.into_iter().flat_map(|it| it.split(b'\n')).map_while(Result::ok);
            lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned()))
        });
        let mut decoder = Decoder::default();
        let (mut last_line, mut failed_at, mut is_shown) = (None, None, run.is_shown);
        let (mut checked_at, mut unshown) = (Instant::now(), Vec::new());
        let status = loop {
            match lines.recv_timeout(prompts::POLL_INTERVAL) {
                Ok(line) if line.trim_end_matches('\r').ends_with(HEARTBEAT) => {
                    run.activity.record_heartbeat();
                }
                Ok(line) => {
                    run.activity.record_output();
                    let line = line.trim_end_matches('\r');
                    decoder.push(line);
                    match Diagnostic::parse(line) {
                        // The text of the failure follows, and the caller reports it.
                        Some(Diagnostic::Failure(_)) => is_shown = false,
                        Some(Diagnostic::Log(_)) => {}
                        None => {
                            unshown.extend(is_shown.then(|| format!("{}: {line}", self.name())));
                            // The caller reports the error with which the output ends.
                            if ![ERROR_PREFIX, REMEDY_PREFIX, TRANSIENT_LINE]
                                .iter()
                                .any(|it| line.starts_with(it))
                            {
                                unshown.drain(..).for_each(|line| self.context.info(line));
                            }
                            last_line = Some(line.to_owned());
                        }
                    }
                }
                Err(quiet) => {
                    // A process that the command started may keep standard error open.
                    let status = child.try_wait().map_err(|error| self.failure(error))?;
                    let is_read = |status: &ExitStatus| {
                        if status.success() {
                            return reader.is_finished();
                        }
                        quiet == RecvTimeoutError::Disconnected
                            || failed_at.get_or_insert_with(Instant::now).elapsed()
                                > ERROR_DELAY_MAX
                    };
                    if let Some(status) = status.filter(is_read) {
                        break status;
                    }
                    if quiet == RecvTimeoutError::Disconnected {
                        std::thread::sleep(EXIT_POLL_INTERVAL);
                    }
                }
            }
            if failed_at.is_some() || checked_at.elapsed() < prompts::POLL_INTERVAL {
                continue;
            }
            checked_at = Instant::now();
            let is_prompting = !self.is_local() && watch.is_waiting(child.id());
            let prompt = "the ssh command asked for a password, a passphrase or a confirmation, \
                          which Rekindle cannot answer";
            let prompt = is_prompting.then(|| prompt.to_owned());
            if let Some(why) = prompt.or_else(|| run.deadlines.exceeded(run.activity)) {
                kill(child);
                return Err(self.unreachable(&why));
            }
        };
        if status.success() || !is_shown {
            unshown.into_iter().for_each(|line| self.context.info(line));
        }
        if status.success() { Ok(()) } else { Err(self.explain_exit(status, decoder, last_line)) }
    }

    /// The failure of a command that has ended with `status`.
    fn explain_exit(
        &self,
        status: ExitStatus,
        decoder: Decoder,
        last_line: Option<String>,
    ) -> Failure {
        if let Some(failure) = decoder.finish() {
            let failure = Failure::of_child(Code::from_exit_code(status.code()), failure);
            // A version without the protocol number rejects the flag.
            if failure.kind == FailureKind::IncompatibleHost
                || failure.message.contains(PROTOCOL_FLAG)
            {
                return self.incompatible("that host has another version of Rekindle");
            }
            // The message may already start with the member's name, which is often the host's.
            let prefix = format!("{}: ", self.name());
            return Failure {
                message: format!(
                    "{prefix}{}",
                    failure.message.strip_prefix(&prefix).unwrap_or(&failure.message)
                ),
                remedy: failure.remedy.map(|advice| {
                    advice.map_suggestions(|suggestion| self.host(0).locate(suggestion))
                }),
                ..failure
            };
        }
        if let Some(line) = last_line.as_ref().filter(|line| is_unknown_to_sudo(line)) {
            let cause = "sudo searches only its secure_path, which omits /usr/local/bin on RHEL";
            return self.incompatible(format!("{line} ({cause})")).remedy(
                "if rekindle is installed on that host, give its full path, as in --remote-command \
                 'sudo /usr/local/bin/rekindle'",
            );
        }
        // The loader, and wrappers such as doas, name the program that they cannot run.
        let names_program = last_line.as_ref().is_some_and(|line| line.contains("rekindle: "));
        let why = |silent: &str| {
            let why = last_line.filter(|_| status.code().is_some());
            why.unwrap_or_else(|| format!("{silent} ({status})"))
        };
        match (&self.route, status.code()) {
            // Exit code 255 means that ssh itself failed.
            (Route::Ssh { .. }, Some(255)) => {
                self.unreachable(&why("ssh could not connect, or lost the connection"))
            }
            // A usage error on standard output, or a program that is missing, not executable or truncated.
            (Route::Ssh { .. }, Some(code))
                if names_program || matches!(code, 2 | 126 | 127 | 135 | 139) =>
            {
                self.incompatible(why("that host cannot run this version of Rekindle"))
            }
            _ => self
                .failure(why("the call to Rekindle on that host failed without an error message")),
        }
    }

    fn incompatible(&self, why: impl std::fmt::Display) -> Failure {
        Failure::refused(format!("{}: {why}", self.name())).of_kind(FailureKind::IncompatibleHost)
    }

    fn unreachable(&self, why: &str) -> Failure {
        let Route::Ssh { ssh, target, .. } = &self.route else { return self.failure(why) };
        let connect = ShellCommand::new(&ssh[0]).args(&ssh[1..]).arg(target).arg("true");
        let remedy = advice!(
            format!(
                "check that ssh can connect to {target} without a password or another prompt: "
            ),
            connect.purpose("test the connection to the host")
        );
        let failure = Failure::new(Code::Transient, format!("{target}: {why}"));
        failure.of_kind(FailureKind::HostUnreachable).remedy(remedy)
    }

    /// Runs a step and parses its reply.
    pub(super) fn run_json<T: DeserializeOwned>(&self, step: &HostStep) -> Result<T, Failure> {
        self.parse(&self.run(step)?)
    }

    fn parse<T: DeserializeOwned>(&self, printed: &[u8]) -> Result<T, Failure> {
        parse_reply(printed).map_err(|error| {
            self.failure(format!("invalid reply from `rekindle on-host`: {error}"))
        })
    }

    /// Runs a step and writes its standard output to the file `to`.
    pub(super) fn run_to_file(&self, step: &HostStep, to: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::io("writing", to, &error);
        let mut options = std::fs::OpenOptions::new();
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.write(true).create(true).truncate(true).open(to).map_err(failed)?;
        self.execute(step, Stdio::null(), &Activity::new(), move |stdout| {
            copy_frames(BufReader::with_capacity(1 << 20, stdout), &mut file)
        })
    }
}

/// A terminal adds a carriage return to each line of a reply.
fn has_terminal(printed: &[u8]) -> bool {
    printed.windows(3).any(|bytes| bytes == b"}\r\n")
}

/// Kills a step with its descendants.
fn kill(mut child: Child) {
    let tree = prompts::process_tree(child.id());
    let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
    for pid in tree.into_iter().filter_map(|pid| Pid::from_raw(pid.try_into().ok()?)) {
        let _ = kill_process(pid, Signal::KILL);
    }
    // `sudo` may belong to root, and then outlives the signal.
    std::thread::spawn(move || child.wait());
}

/// Whether `line` is sudo's report of a missing program. Its exit code is the same for every failure, and
/// its text may be translated.
fn is_unknown_to_sudo(line: &str) -> bool {
    line.starts_with("sudo: rekindle")
        || line.starts_with("sudo") && line.ends_with("command not found")
}

/// The input of [`WITH_LOGIN`]. `None` unless it is two lines that fit into a pipe.
fn login_input(login: &Credentials) -> Option<Stdio> {
    const PIPE_BYTES_MIN: usize = 4096;
    let text = format!("{}\n{}\n", login.user(), login.password());
    let fits = text.len() <= PIPE_BYTES_MIN && text.matches('\n').count() == 2;
    fits.then(|| piped(text.as_bytes()).ok())?
}

/// A standard input with these bytes, which must fit into a pipe.
fn piped(bytes: &[u8]) -> std::io::Result<Stdio> {
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(bytes).map(|()| reader.into())
}

fn read_all(mut stdout: Output) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    stdout.read_to_end(&mut bytes).map(|_| bytes)
}

/// The start of a command line that runs `--remote-command`, which is text for a shell.
fn remote_program(command: &str) -> ShellCommand {
    let words: Vec<_> = command.split(' ').collect();
    let is_plain = words.iter().all(|word| shell_quote(word) == *word);
    match &*words {
        // A first word with an equals sign sets a variable.
        [program, args @ ..] if is_plain && !program.contains('=') => {
            ShellCommand::new(program).args(args)
        }
        _ => ShellCommand::new("sh").args(["-c", &format!("{command} \"$@\""), "sh"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_ops::runtime::recording::{Answer, RecordingUi, UiEvent};

    fn over_ssh(ssh: &[&str], command: &str) -> Transport {
        let ssh = ssh.iter().map(ToString::to_string).collect();
        let route = Route::Ssh {
            login: None,
            ssh,
            target: "h1".to_owned(),
            command: command.to_owned(),
            args: Vec::new(),
        };
        Transport::new(&RecordingUi::with_context(Answer::No).1, route, Duration::ZERO)
    }

    fn fence(id: &str) -> HostStep {
        HostStep::Fence {
            id: id.to_owned(),
            chosen: None,
            point: None,
            participants: None,
            prepared: false,
            serving: false,
        }
    }

    #[test]
    fn ssh_preserves_arguments() {
        let transport = over_ssh(&["/bin/sh", "-c", "eval \"$1\""], "printf '%s\\n'");
        for id in ["it's; true", "", "a b", "$HOME"] {
            let printed = transport.run(&fence(id)).unwrap();
            assert_eq!(
                String::from_utf8(printed).unwrap(),
                format!("on-host\nfence\n--protocol={PROTOCOL}\n--id={id}\n")
            );
        }
    }

    #[test]
    fn a_host_that_is_silent_or_makes_no_progress_is_unreachable() {
        for script in [
            "echo \"$0\" >&2; exec tail -f /dev/null",
            "exec tail -f /dev/null 2>/dev/null",
            "tail -f /dev/null 2>/dev/null &",
            "while echo \"$0\" >&2; do sleep 0.1; done",
        ] {
            let transport = over_ssh(&["/bin/sh", "-c", script, HEARTBEAT], "");
            let failure = transport.run(&fence("r")).unwrap_err();
            assert_eq!(failure.kind, FailureKind::HostUnreachable, "{script}: {failure:?}");
        }
    }

    #[test]
    fn a_prompt_on_a_remote_terminal_ends_the_step() {
        let script = "printf '[sudo] password for admin: '; exec tail -f /dev/null";
        let transport = over_ssh(&["/bin/sh", "-c", script], "");
        let failure = transport.run(&fence("r")).unwrap_err();
        assert!(failure.message.contains("asked for a password"), "{failure:?}");
    }

    #[test]
    fn an_error_that_is_read_after_the_exit_keeps_its_code() {
        // The process exists until the transport has seen its exit.
        let script =
            "(while kill -0 $$ 2>/dev/null; do sleep 0.1; done; echo 'error: gone' >&2) & exit 6";
        let failure = over_ssh(&["/bin/sh", "-c", script], "").run(&fence("r")).unwrap_err();
        assert_eq!((failure.code, &*failure.message), (Code::NotFound, "h1: gone"));
    }

    #[test]
    fn a_program_that_sudo_does_not_find_is_missing() {
        for (stderr, is_missing) in [
            ("sudo: rekindle: command not found", true),
            ("sudo: rekindle: Befehl nicht gefunden", true),
            ("sudo-rs: 'rekindle': command not found", true),
            ("sudo: a password is required", false),
        ] {
            let transport = over_ssh(&["/bin/sh", "-c", "echo \"$0\" >&2; exit 1", stderr], "");
            let failure = transport.run(&fence("r")).unwrap_err();
            assert_eq!(failure.kind == FailureKind::IncompatibleHost, is_missing, "{failure:?}");
            assert_eq!(failure.remedy.is_some(), is_missing, "{failure:?}");
        }
    }

    #[test]
    fn a_failure_is_returned_and_not_forwarded_too() {
        let json = r#"{"rekindle":"failure","code":4,"message":"busy"}"#;
        for end in [&format!("{json}\nerror: busy"), "error: busy\nwhat to do: wait"] {
            let stderr = format!("error: no such unit\nstopping\n{end}");
            let (ui, context) = RecordingUi::with_context(Answer::No);
            let transport = over_ssh(&["/bin/sh", "-c", "echo \"$0\" >&2; exit 4", &stderr], "");
            let transport = Transport { context, ..transport };
            assert_eq!(transport.run(&fence("r")).unwrap_err().message, "h1: busy");
            let shown = ["h1: error: no such unit", "h1: stopping"];
            assert_eq!(ui.events(), shown.map(|it| UiEvent::Info(it.to_owned())));
        }
    }

    #[test]
    fn failures_are_understood_as_json_and_as_text() {
        let json = r#"{"rekindle":"failure","code":4,"message":"busy","remedy":"wait"}"#;
        for stderr in [&format!("{json}\nerror: reworded"), "error: busy\nwhat to do: wait"] {
            let transport = over_ssh(&["/bin/sh", "-c", "echo \"$0\" >&2; exit 4", stderr], "");
            let failure = transport.run(&fence("r")).unwrap_err();
            let expected = Failure::refused("h1: busy").of_kind(FailureKind::Unknown);
            assert_eq!(failure, expected.remedy("wait"));
        }
    }
}
