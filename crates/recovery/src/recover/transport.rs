//! Runs recovery steps on hosts, each as a `rekindle on-host` process, locally or over the user's
//! ssh.
//!
//! Another host may run an older release, so the arguments keep their released spellings.

use super::RecoverOptions;
use crate::member::{HostStep, MemberOptions, RECEIVED_SOURCE};
use rekindle_archive::{RetentionMode, UsersSource};
use rekindle_ops::context::Context;
use rekindle_ops::error::{Failure, FailureKind};
use rekindle_ops::options::{ConnectOptions, ReadKeyOptions, StorageOptions};
use rekindle_ops::restore::{RestoreOptions, RevisionOptions, SafetyCheckOptions};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::exec::shell_quote;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::diagnostics::{Decoder, Diagnostic};
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Suggestion;
use serde::de::DeserializeOwned;
use std::ffi::{OsStr, OsString};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Runs steps on one host.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    context: Context,
    route: Route,
}

#[derive(Clone, Debug)]
enum Route {
    /// The local host, with extra arguments and environment variables for the program.
    Local { program: PathBuf, args: Vec<OsString>, env: Vec<(&'static str, String)> },
    /// A remote host, reached through ssh.
    Ssh { ssh: Vec<String>, target: String, command: String, args: Vec<OsString> },
}

impl Transport {
    /// One transport for each host of the recovery. Other hosts get `local_etcd` as `--local-etcd`.
    pub(super) fn for_hosts(
        context: &Context,
        options: &RecoverOptions,
        local_etcd: Option<&str>,
    ) -> Result<Vec<Self>, Failure> {
        let program = std::env::current_exe();
        let program = program.map_err(|error| Failure::new(Code::Failed, error.to_string()))?;
        // Credentials go through the environment, which the process list does not show.
        let ConnectOptions { user, password, .. } = &options.connect;
        let env = [("ETCDCTL_USER", user), ("ETCDCTL_PASSWORD", password)];
        let env =
            env.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect();
        let mut args = context.child_args();
        args.extend(local_member_args(&options.member, &options.connect));
        let local = Route::Local { program, args, env };
        let ssh: Vec<_> = options.hosts.ssh.split_whitespace().map(str::to_owned).collect();
        if ssh.is_empty() {
            return Err(Failure::usage("--ssh must not be empty"));
        }
        let route_to = |target: &String| match &**target {
            LOCAL_HOST => local.clone(),
            _ => Route::Ssh {
                ssh: ssh.clone(),
                target: target.clone(),
                command: options.hosts.remote_command.clone(),
                args: local_etcd
                    .iter()
                    .map(|which| format!("--local-etcd={which}").into())
                    .collect(),
            },
        };
        let routes = match options.hosts.targets.is_empty() {
            true => vec![local],
            false => options.hosts.targets.iter().map(route_to).collect(),
        };
        Ok(routes.into_iter().map(|route| Self { context: context.clone(), route }).collect())
    }

    pub(super) fn name(&self) -> &str {
        match &self.route {
            Route::Local { .. } => "this host",
            Route::Ssh { target, .. } => target,
        }
    }

    /// Makes a suggestion that this transport's host has made valid on the coordinating host.
    pub(super) fn locate(&self, suggestion: Suggestion) -> Suggestion {
        match &self.route {
            Route::Ssh { target, .. } if suggestion.host.is_none() => suggestion.on_host(&**target),
            Route::Ssh { .. } | Route::Local { .. } => suggestion,
        }
    }

    /// A suggestion to run `subcommand` for this host's member.
    pub(super) fn suggest(&self, subcommand: &'static str, purpose: &str) -> Suggestion {
        let (program, args) = match &self.route {
            Route::Local { args, .. } => (ShellCommand::new("rekindle"), args),
            Route::Ssh { command, args, .. } => (remote_program(command), args),
        };
        let command = program.arg(subcommand).args(args.iter().map(|arg| arg.to_string_lossy()));
        self.locate(command.purpose(purpose))
    }

    /// Builds the `on-host` command with the arguments of a step.
    fn command(&self, step: &[OsString]) -> Command {
        match &self.route {
            Route::Local { program, args, env } => {
                let mut command = Command::new(program);
                command.envs(env.iter().cloned());
                command.arg("on-host").args(args).args(step);
                command
            }
            Route::Ssh { ssh, target, command: remote, args } => {
                let mut command = Command::new(&ssh[0]);
                command.args(&ssh[1..]).arg(target);
                let quoted: Vec<_> = args
                    .iter()
                    .chain(step)
                    .map(|arg| shell_quote(&arg.to_string_lossy()))
                    .collect();
                command.arg(format!("{remote} on-host {}", quoted.join(" ")));
                command
            }
        }
    }

    /// Runs a step and returns its standard output. Its standard error is forwarded, prefixed with
    /// the host's name.
    pub(super) fn run(&self, step: &HostStep, input: Option<&Path>) -> Result<Vec<u8>, Failure> {
        let args = step_args(step);
        let name = args.first().map(|name| name.to_string_lossy()).unwrap_or_default();
        tracing::debug!("running step {name} on {}", self.name());
        let mut command = self.command(&args);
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
                self.context.info(format!("{}: {line}", self.name()));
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
                remedy: failure
                    .remedy
                    .map(|advice| advice.map_suggestions(|suggestion| self.locate(suggestion))),
                ..failure
            });
        }
        let why = last_line.unwrap_or_else(|| status.to_string());
        match (&self.route, status.code()) {
            // Exit code 255 means that ssh itself failed.
            (Route::Ssh { ssh, target, .. }, Some(255)) => {
                let connect = ShellCommand::new(&ssh[0]).args(&ssh[1..]).arg(target).arg("true");
                let remedy = advice!(
                    format!("check that ssh can connect to {target} without a password: "),
                    connect.purpose("test the connection to the host")
                );
                let failure = Failure::new(Code::Transient, format!("{target}: {why}"));
                Err(failure.of_kind(FailureKind::HostUnreachable).remedy(remedy))
            }
            _ => Err(failed(why)),
        }
    }

    /// Runs a step and parses the last line of its output as JSON.
    pub(super) fn run_json<T: DeserializeOwned>(&self, step: &HostStep) -> Result<T, Failure> {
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
    pub(super) fn run_to_file(&self, step: &HostStep, to: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::io("writing", to, &error);
        let mut options = std::fs::OpenOptions::new();
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.write(true).create(true).truncate(true).open(to).map_err(failed)?;
        let mut command = self.command(&step_args(step));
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

/// A command line under construction.
#[derive(Default)]
struct Arguments(Vec<OsString>);

impl Arguments {
    fn arg(&mut self, arg: impl AsRef<OsStr>) -> &mut Self {
        self.0.push(arg.as_ref().to_owned());
        self
    }

    fn switch(&mut self, flag: &str, is_set: bool) -> &mut Self {
        if is_set { self.arg(flag) } else { self }
    }

    /// Adds `FLAG VALUE`.
    fn flag(&mut self, flag: &str, value: impl AsRef<OsStr>) -> &mut Self {
        self.arg(flag).arg(value)
    }

    /// Adds `FLAG VALUE` if there is a value.
    fn optional(&mut self, flag: &str, value: Option<impl AsRef<OsStr>>) -> &mut Self {
        match value {
            Some(value) => self.flag(flag, value),
            None => self,
        }
    }

    /// Adds `FLAG=VALUE` if there is a value. The value may start with a hyphen.
    fn joined(&mut self, flag: &str, value: Option<impl AsRef<OsStr>>) -> &mut Self {
        let Some(value) = value else { return self };
        let mut arg = OsString::from(format!("{flag}="));
        arg.push(value);
        self.arg(arg)
    }

    /// Adds `--`, and the options that a coordinator sets for a host's restore. The host supplies
    /// the member's name and directories.
    fn restore(&mut self, options: &RestoreOptions) -> &mut Self {
        let RestoreOptions {
            accept_auth_from,
            source,
            point,
            skip_hash_check,
            keys,
            store,
            revisions,
            checks,
            // The host sets these for its own member, or a recovery keeps their defaults.
            spool: _,
            target: _,
            source_wal_dir: _,
            dry_run: _,
            yes: _,
            rollback: _,
            resume: _,
            leases: _,
        } = options;
        let RevisionOptions {
            highest_revision,
            compact,
            compact_revision,
            bump_revision: _,
            mark_compacted: _,
        } = revisions;
        let SafetyCheckOptions { quota_backend_bytes, allow_live_peers, skip_space_check: _ } =
            checks;
        let users = accept_auth_from.map(|source| match source {
            UsersSource::Point => "point",
            UsersSource::Latest => "latest",
        });
        self.arg("--")
            .arg(source.as_deref().unwrap_or(Path::new(RECEIVED_SOURCE)))
            .optional("--to-revision", point.moment.to_revision.as_ref())
            .optional("--timeline", point.timeline.as_ref())
            .optional("--accept-auth-from", users)
            .switch("--skip-hash-check", *skip_hash_check)
            .keys(keys)
            .storage(store)
            .switch("--compact", *compact)
            .joined("--quota-backend-bytes", displayed(*quota_backend_bytes))
            .joined("--compact-revision", displayed(*compact_revision))
            .optional("--highest-revision", displayed(*highest_revision))
            .switch("--allow-live-peers", *allow_live_peers)
    }

    fn keys(&mut self, keys: &ReadKeyOptions) -> &mut Self {
        let ReadKeyOptions { identities, fingerprint } = keys;
        for identity in identities {
            self.flag("--identity", identity);
        }
        self.optional("--fingerprint", displayed(*fingerprint))
    }

    fn storage(&mut self, store: &StorageOptions) -> &mut Self {
        let lock_mode = store.object_lock.map(|_| match store.object_lock_mode {
            RetentionMode::Governance => "governance",
            RetentionMode::Compliance => "compliance",
        });
        self.optional("--endpoint-url", store.endpoint_url.as_ref())
            .optional("--region", store.region.as_ref())
            .optional("--store-ca", store.store_ca.as_ref())
            .switch("--virtual-host-style", store.virtual_host_style)
            .switch("--old-versions", store.old_versions)
            .optional("--versions-before", displayed(store.versions_before))
            .optional("--bandwidth", displayed(store.bandwidth))
            .optional("--object-lock", store.object_lock.map(milliseconds))
            .optional("--object-lock-mode", lock_mode)
            .optional("--sse", store.sse.map(rekindle_archive::ServerSideEncryption::as_str))
            .optional("--sse-kms-key-id", store.sse_kms_key_id.as_ref())
            .optional("--storage-class", store.storage_class.as_ref())
    }
}

fn displayed(value: Option<impl ToString>) -> Option<String> {
    value.map(|value| value.to_string())
}

fn milliseconds(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

/// The arguments of `rekindle on-host` that run a step.
#[must_use]
pub fn step_args(step: &HostStep) -> Vec<OsString> {
    let mut args = Arguments::default();
    match step {
        HostStep::Look { id, since, allow_running } => args
            .arg("look")
            .switch("--beside-etcd", *allow_running)
            .flag("--id", id)
            .optional("--since", displayed(*since)),
        HostStep::Compare { initial_cluster } => {
            args.arg("compare").flag("--initial-cluster", initial_cluster)
        }
        HostStep::Fence { id } => args.arg("fence").flag("--id", id),
        HostStep::Read { restore } => args.arg("read").restore(&restore.0),
        HostStep::Send { id, etcd, ready_timeout } => args
            .arg("send")
            .flag("--id", id)
            .optional("--etcd", etcd.as_ref())
            .optional("--serves-within", etcd.as_ref().map(|_| milliseconds(*ready_timeout))),
        HostStep::Receive { id } => args.arg("receive").flag("--id", id),
        HostStep::Stage { id, from, initial_cluster, restore } => args
            .arg("stage")
            .flag("--id", id)
            .flag("--from", from)
            .flag("--initial-cluster", initial_cluster)
            .restore(&restore.0),
        HostStep::Open { id, initial_cluster, ready_timeout } => args
            .arg("open")
            .flag("--id", id)
            .flag("--initial-cluster", initial_cluster)
            .flag("--serves-within", milliseconds(*ready_timeout)),
        HostStep::Start { ready_timeout } => {
            args.arg("start").flag("--serves-within", milliseconds(*ready_timeout))
        }
        HostStep::Finish { id } => args.arg("finish").flag("--id", id),
        HostStep::Undo { id, then } => {
            args.arg("undo").flag("--id", id).flag("--then", then.as_str())
        }
    };
    args.0
}

/// The arguments that pass this host's member and connection settings to a local step. Other hosts
/// take these settings from their own configuration.
#[must_use]
pub fn local_member_args(member: &MemberOptions, connect: &ConnectOptions) -> Vec<OsString> {
    let MemberOptions {
        name,
        data_dir,
        wal_dir,
        initial_advertise_peer_urls,
        unit,
        start_command,
        stop_command,
    } = member;
    let mut args = Arguments::default();
    args.joined("--name", name.as_ref())
        .joined("--data-dir", data_dir.as_ref())
        .joined("--wal-dir", wal_dir.as_ref())
        .joined("--initial-advertise-peer-urls", initial_advertise_peer_urls.as_ref())
        .joined("--unit", unit.as_ref())
        .joined("--start-command", start_command.as_ref())
        .joined("--stop-command", stop_command.as_ref())
        .joined("--from-manifest", connect.from_manifest.as_ref())
        .joined("--local-etcd", connect.local_etcd.as_ref())
        .joined("--endpoints", connect.endpoints.as_ref())
        .joined("--cacert", connect.cacert.as_ref())
        .joined("--cert", connect.cert.as_ref())
        .joined("--key", connect.key.as_ref())
        .joined("--insecure-skip-tls-verify", displayed(connect.insecure_skip_tls_verify))
        .joined("--dial-timeout", connect.dial_timeout.map(milliseconds))
        .joined("--command-timeout", connect.command_timeout.map(milliseconds))
        .joined("--stall-timeout", connect.stall_timeout.map(milliseconds))
        .joined("--keepalive-time", connect.keepalive_time.map(milliseconds))
        .joined("--keepalive-timeout", connect.keepalive_timeout.map(milliseconds));
    args.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_ops::recording::{Answer, RecordingUi};

    fn over_ssh(ssh: &[&str], command: &str) -> Transport {
        let ssh = ssh.iter().map(ToString::to_string).collect();
        let route = Route::Ssh {
            ssh,
            target: "h1".to_owned(),
            command: command.to_owned(),
            args: Vec::new(),
        };
        Transport { context: RecordingUi::with_context(Answer::No).1, route }
    }

    #[test]
    fn ssh_preserves_arguments() {
        let transport = over_ssh(&["/bin/sh", "-c", "eval \"$1\""], "printf '%s\\n'");
        for id in ["it's; true", "", "a b", "$HOME"] {
            let printed = transport.run(&HostStep::Fence { id: id.to_owned() }, None).unwrap();
            assert_eq!(
                String::from_utf8(printed).unwrap(),
                format!("on-host\nfence\n--id\n{id}\n")
            );
        }
    }

    #[test]
    fn failures_of_new_and_released_hosts_are_understood() {
        let json = r#"{"rekindle":"failure","code":4,"message":"busy","remedy":"wait"}"#;
        for stderr in [&format!("{json}\nerror: reworded"), "error: busy\nwhat to do: wait"] {
            let transport = over_ssh(&["/bin/sh", "-c", "echo \"$0\" >&2; exit 4", stderr], "");
            let failure = transport.run(&HostStep::Fence { id: "r".to_owned() }, None).unwrap_err();
            let expected = Failure::refused("h1: busy").of_kind(FailureKind::Unknown);
            assert_eq!(failure, expected.remedy("wait"));
        }
    }
}
