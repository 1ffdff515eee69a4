//! Connects to a host, and finds the command that runs Rekindle for its member.

use super::install::{HOME_COPY, Installer, PROGRAM};
use super::transport::{Route, Transport};
use crate::advice::flags::{PeerList, config_flags};
use crate::engine::options::{DEFAULT_REMOTE_COMMAND, HostOptions};
use crate::host::ServiceManager;
use crate::member::{HostReport, HostStep, LocalMember, MemberOptions};
use crate::plan::recover::Voter;
use rekindle_client::Credentials;
use rekindle_ops::access::arguments::{Audience, ToArgs};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::{LOCAL_HOST, MemberHost, destinations};
use rekindle_protocol::exit::Code;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

/// How long a test of the hosts waits for a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// With these options, OpenSSH ends a connection whose host has been silent for a minute.
const KEEP_ALIVE: [&str; 4] = ["-o", "ServerAliveInterval=15", "-o", "ServerAliveCountMax=4"];

/// The ways to run steps on this host and on others.
pub(super) struct Routes {
    context: Context,
    local: Route,
    installer: Installer,
    /// The ssh command with its deadlines. It is determined when the first host needs it.
    guarded_ssh: OnceLock<Vec<String>>,
    /// For each place of the binary on another host, the commands to try, in order.
    commands: Vec<Vec<RemoteCommand>>,
    connect_timeout: Duration,
    /// The etcd user for the hosts that have no configuration.
    pub login: Option<Credentials>,
    /// Whether every host gets that user, because its configuration may be an outdated one from a backup.
    pub always_logs_in: bool,
    /// The value of `--ready-timeout`, which extends the deadlines of the steps.
    pub ready_timeout: Duration,
}

/// One way to run Rekindle on another host.
struct RemoteCommand {
    /// Text for the remote shell.
    program: String,
    /// Flags that select the member.
    args: Vec<OsString>,
    /// The exit codes which mean that this command does not apply to the host.
    skipped_on: &'static [Code],
    lacks_config: bool,
}

/// How this host's own member is described and reached.
#[derive(Clone, Copy)]
pub(super) struct LocalSettings<'a> {
    pub member: &'a MemberOptions,
    pub connect: &'a ConnectOptions,
    pub resolved: Option<&'a LocalMember>,
    /// The value of `--local-etcd` for the other hosts.
    pub forwarded_etcd: Option<&'a str>,
}

impl Routes {
    pub(super) fn new(
        context: &Context,
        hosts: &HostOptions,
        local: LocalSettings<'_>,
    ) -> Result<Self, Failure> {
        let program = std::env::current_exe();
        let program = program.map_err(|error| Failure::new(Code::Failed, error.to_string()))?;
        // Credentials go through the environment, which the process list does not show.
        let ConnectOptions { user, password, .. } = local.connect;
        let env = [("ETCDCTL_USER", user), ("ETCDCTL_PASSWORD", password)];
        let env =
            env.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect();
        let mut args = context.child_args();
        args.extend(local.member.to_args(Audience::Child));
        args.extend(local.connect.to_args(Audience::Child));
        let ssh: Vec<_> = hosts.ssh.split_whitespace().map(str::to_owned).collect();
        if ssh.is_empty() {
            return Err(Failure::usage("--ssh must not be empty"));
        }
        let own_path = program.to_string_lossy().into_owned();
        let places = match &*hosts.remote_command {
            // The binary may be outside the PATH of a login, as on a node of the operator.
            DEFAULT_REMOTE_COMMAND => vec![PROGRAM, &own_path, HOME_COPY],
            _ => vec![PROGRAM],
        };
        let commands = places.iter().map(|it| remote_commands(context, hosts, local, it)).collect();
        let remote_command = hosts.remote_command.clone();
        Ok(Self {
            context: context.clone(),
            installer: Installer { binary: program.clone(), ssh, remote_command },
            local: Route::Local { program, args, env },
            guarded_ssh: OnceLock::new(),
            commands,
            connect_timeout: Duration::from_secs(15),
            login: None,
            always_logs_in: false,
            ready_timeout: Duration::ZERO,
        })
    }

    /// Runs `look` on `target`, with the first command that applies there and reports the expected
    /// member.
    pub(super) fn connect(
        &self,
        target: &str,
        look: &HostStep,
        is_expected: impl Fn(&HostReport) -> bool,
    ) -> Result<(Transport, HostReport), Failure> {
        let mut reason = None;
        for routes in self.candidates(target) {
            for (route, skipped_on) in routes {
                let host = Transport::new(&self.context, route, self.ready_timeout);
                match host.look(look) {
                    Ok(report) if is_expected(&report) => return Ok((host, report)),
                    Ok(other) => {
                        let message = format!(
                            "{}: the host has an unexpected member ({} at {})",
                            host.name(),
                            other.name,
                            other.peer_urls.join(",")
                        );
                        reason = Some(Failure::new(Code::NotFound, message));
                    }
                    Err(failure) if failure.kind == FailureKind::IncompatibleHost => {
                        reason.get_or_insert(self.advise(target, failure));
                        break;
                    }
                    Err(failure) if skipped_on.contains(&failure.code) => reason = Some(failure),
                    Err(failure) => return Err(failure),
                }
            }
        }
        Err(reason.unwrap_or_else(|| no_command(target)))
    }

    /// Adds the way to copy this binary to `target`, if that host has failed for lack of it.
    pub(super) fn advise(&self, target: &str, failure: Failure) -> Failure {
        match failure.kind {
            FailureKind::IncompatibleHost => self.installer.advise(target, failure),
            _ => failure,
        }
    }

    /// Connects to the host at the address of `voter`, which is one of `all`.
    pub(super) fn connect_to_member(
        &self,
        local: Option<&LocalMember>,
        all: &[Voter],
        voter: &Voter,
        look: &HostStep,
    ) -> Result<(Transport, HostReport), Failure> {
        let members = all.iter().map(|voter| MemberHost {
            name: &voter.name,
            urls: &voter.peer_urls,
            is_local: is_local(local, voter),
        });
        let targets = destinations(&members.collect::<Vec<_>>());
        let target =
            all.iter().zip(targets).find_map(|(other, target)| target.filter(|_| other == voter));
        let target = target.ok_or_else(|| {
            Failure::new(Code::NotFound, "the member's peer URL names no host").remedy("add --host")
        })?;
        self.connect(&target, look, |it| {
            voter.is_at(&it.peer_urls, it.data.as_ref().map(|data| data.member), false)
        })
    }

    /// The first way to run Rekindle on `target`, which is not tried yet.
    pub(super) fn first(&self, target: &str) -> Option<Transport> {
        let (route, _) = self.candidates(target).into_iter().flatten().next()?;
        Some(Transport::new(&self.context, route, self.ready_timeout))
    }

    fn candidates(&self, target: &str) -> Vec<Vec<(Route, &'static [Code])>> {
        if target == LOCAL_HOST {
            return vec![vec![(self.local.clone(), &[])]];
        }
        let ssh = self
            .guarded_ssh
            .get_or_init(|| with_deadlines(&self.installer.ssh, self.connect_timeout));
        let route = |command: &RemoteCommand| Route::Ssh {
            ssh: ssh.clone(),
            target: target.to_owned(),
            command: command.program.clone(),
            args: command.args.clone(),
            login: self.login.clone().filter(|_| command.lacks_config || self.always_logs_in),
        };
        let routes = |all: &Vec<RemoteCommand>| {
            Vec::from_iter(all.iter().map(|it| (route(it), it.skipped_on)))
        };
        self.commands.iter().map(routes).collect()
    }
}

pub(super) fn no_command(target: &str) -> Failure {
    Failure::new(Code::Failed, format!("{target}: no command is available to connect to this host"))
}

/// For each other member among `peers`, why `recover --all-members` could not use its host.
pub(crate) fn probe_hosts(
    context: &Context,
    connect: &ConnectOptions,
    member: &MemberOptions,
    peers: &PeerList,
) -> Vec<(String, Failure)> {
    let resolved = member.resolve_paths(context, connect).ok();
    let resolved = resolved.as_ref();
    let local =
        LocalSettings { member, connect, resolved, forwarded_etcd: forwarded_etcd(connect) };
    let Ok(mut routes) = Routes::new(context, &HostOptions::default(), local) else {
        return Vec::new();
    };
    routes.connect_timeout = PROBE_TIMEOUT;
    let voter = |(name, peer_urls): (String, Vec<String>)| Voter { id: 0, name, peer_urls };
    let voters: Vec<_> = peers.iter().cloned().map(voter).collect();
    let others = voters.iter().filter(|voter| !is_local(resolved, voter));
    let others: Vec<_> = others.cloned().collect();
    let look = HostStep::Look { id: "probe".to_owned(), since: None, allow_running: false };
    let found: Vec<_> = std::thread::scope(|threads| {
        let connect = |voter| routes.connect_to_member(resolved, &voters, voter, &look);
        let workers: Vec<_> =
            others.iter().map(|voter| threads.spawn(move || connect(voter))).collect();
        workers.into_iter().map(|worker| worker.join().ok()).collect()
    });
    let found = others.iter().zip(found);
    found.filter_map(|(voter, found)| Some((voter.label(), found?.err()?))).collect()
}

/// The value of `--local-etcd` that means the same on other hosts. A process ID does not.
pub(super) fn forwarded_etcd(connect: &ConnectOptions) -> Option<&str> {
    connect.local_etcd.as_deref().filter(|which| which.parse::<u32>().is_err())
}

fn is_local(local: Option<&LocalMember>, voter: &Voter) -> bool {
    local.is_some_and(|local| voter.has_any_url(&local.peer_urls))
}

/// A `--remote-command` is used as it is. Otherwise a host's configuration is preferred, and a host
/// without one finds its etcd by itself.
fn remote_commands(
    context: &Context,
    hosts: &HostOptions,
    local: LocalSettings<'_>,
    program: &str,
) -> Vec<RemoteCommand> {
    let program = ShellCommand::new(program);
    let bare = program.to_string();
    let forwarded = local.forwarded_etcd.map(|which| format!("--local-etcd={which}"));
    let command = |program: &str, flag: Option<&String>, skipped_on| RemoteCommand {
        program: program.to_owned(),
        args: flag.map(OsString::from).into_iter().collect(),
        skipped_on,
        lacks_config: program == bare,
    };
    if hosts.remote_command != DEFAULT_REMOTE_COMMAND {
        let given = command(&hosts.remote_command, forwarded.as_ref(), &[]);
        return vec![RemoteCommand { lacks_config: false, ..given }];
    }
    let mut commands = Vec::new();
    let config = config_flags(context);
    if (hosts.all_members || hosts.targets.is_empty()) && !config.is_empty() {
        // The file may describe other clusters on that host.
        let same = program.args(config).to_string();
        commands.push(command(&same, forwarded.as_ref(), &[Code::NotFound, Code::Usage]));
    }
    commands.push(command(
        &DEFAULT_REMOTE_COMMAND.replacen(PROGRAM, &bare, 1),
        forwarded.as_ref(),
        &[Code::NotFound],
    ));
    // A search does not find a stopped etcd in every unit, and finds several on some hosts.
    let same_place = local.resolved.and_then(|member| match &member.host {
        ServiceManager::Systemd { unit } => Some(format!("--unit={unit}")),
        ServiceManager::StaticPod { manifest } => {
            Some(format!("--from-manifest={}", manifest.display()))
        }
        ServiceManager::Command { .. } | ServiceManager::Pod { .. } => None,
    });
    if same_place.is_some() && forwarded.is_none() {
        let any = &[Code::NotFound, Code::Usage, Code::Failed, Code::Refused];
        commands.push(command(&bare, same_place.as_ref(), any));
    }
    commands.push(command(&bare, forwarded.as_ref(), &[]));
    commands
}

/// Adds deadlines if the program is OpenSSH. It uses the first value of an option, so those in
/// `--ssh` take precedence.
fn with_deadlines(ssh: &[String], connect_timeout: Duration) -> Vec<String> {
    let mut words = ssh.to_vec();
    if ssh.first().is_some_and(|program| is_openssh(program)) {
        words.extend(["-o".to_owned(), format!("ConnectTimeout={}", connect_timeout.as_secs())]);
        words.extend(KEEP_ALIVE.map(str::to_owned));
    }
    words
}

/// Whether `program` is OpenSSH's client itself. A script of that name may not accept options.
fn is_openssh(program: &str) -> bool {
    let is_script = |path: &Path| {
        let mut start = [0; 2];
        let file = std::fs::File::open(path);
        file.and_then(|mut file| std::io::Read::read_exact(&mut file, &mut start)).is_ok()
            && start != *b"\x7fE"
    };
    let path = rekindle_os::exec::find_in_path(Path::new(program));
    let path = path.filter(|path| path.ends_with("ssh") && !is_script(path));
    let version =
        path.and_then(|path| Command::new(path).arg("-V").stdin(Stdio::null()).output().ok());
    version.is_some_and(|version| version.stderr.starts_with(b"OpenSSH"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_ops::runtime::recording::{Answer, RecordingUi};

    fn programs(remote_command: &str) -> Vec<String> {
        let hosts = HostOptions { remote_command: remote_command.into(), ..HostOptions::default() };
        let (member, connect) = (MemberOptions::default(), ConnectOptions::default());
        let local = LocalSettings {
            member: &member,
            connect: &connect,
            resolved: None,
            forwarded_etcd: None,
        };
        let commands =
            remote_commands(&RecordingUi::with_context(Answer::No).1, &hosts, local, PROGRAM);
        commands.into_iter().map(|command| command.program).collect()
    }

    #[test]
    fn only_the_default_command_falls_back_to_a_search() {
        assert_eq!(programs(DEFAULT_REMOTE_COMMAND), [DEFAULT_REMOTE_COMMAND, "rekindle"]);
        assert_eq!(programs("sudo rekindle"), ["sudo rekindle"]);
    }

    #[test]
    fn another_program_than_openssh_gets_no_options() {
        let ssh = ["/bin/sh".to_owned(), "ssh".to_owned()];
        assert_eq!(with_deadlines(&ssh, Duration::from_secs(1)), ssh);
    }
}
