//! The inputs of a rebuild.

use super::old_site::OldSite;
use crate::engine::options::DEFAULT_SSH;
use crate::engine::{DataOptions, Goal, HostOptions, RecoverOptions};
use crate::remedy::input::NEW_HOST as ADDRESS;
use clap::Args;
use rekindle_archive::UsersSource;
use rekindle_config::{Archive, parse_duration};
use rekindle_ops::access::archive::open_archive;
use rekindle_ops::access::arguments::ToArgs;
use rekindle_ops::restore::data_dir::parse_bump;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{
    PointOptions, ReadKeyOptions, StorageOptions, users_source_parser,
};
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::LOCAL_HOST;
use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::time::Duration;

pub(super) const PROGRAM: &str = "rekindle";

/// The inputs of [`rebuild`](super::rebuild).
#[derive(Clone, Debug, Default, Args)]
pub struct RebuildOptions {
    /// Archive to rebuild from: ARCHIVE[@POINT]
    pub archive: String,
    /// An old host's name, and the ssh destination of the fresh host that takes its place. Repeat it for each host
    #[arg(long = "host", value_name = "OLD=TARGET", value_delimiter = ',', value_parser = parse_pair, help_heading = "Hosts")]
    pub hosts: Vec<(String, String)>,
    /// kubeadm: the new address of the API servers' load balancer [default: the old endpoint]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_endpoint, help_heading = "Hosts")]
    pub control_plane_endpoint: Option<String>,
    /// Command that connects to the hosts
    #[arg(long, value_name = "COMMAND", default_value = DEFAULT_SSH, help_heading = "Hosts")]
    pub ssh: String,
    /// Rekindle command to run on the hosts, such as `sudo rekindle`
    #[arg(long, value_name = "COMMAND", default_value = PROGRAM, help_heading = "Hosts")]
    pub remote_command: String,
    /// Continue although a server answers at an old member's address, or the archive still receives writes. Use it
    /// only if those belong to another cluster
    #[arg(long, help_heading = "Hosts")]
    pub allow_live_peers: bool,
    /// Restore only the current version of each key. A restore that bumps the revision always does this
    #[arg(long)]
    pub compact: bool,
    /// Increase the revision by this amount; use with --mark-compacted. 0 keeps the revision [default: as in
    /// the agent's old settings, or else a multiple of 1000000000]
    #[arg(long, value_name = "AMOUNT")]
    pub bump_revision: Option<u64>,
    /// Mark all revisions before the bumped revision as compacted, so that watchers reload their data
    #[arg(long, requires = "bump_revision")]
    pub mark_compacted: bool,
    /// Which users, roles and passwords to restore: `point` or `latest`. Required if the restore would give back
    /// access that was later revoked
    #[arg(long, value_name = "WHICH", value_parser = users_source_parser())]
    pub accept_auth_from: Option<UsersSource>,
    /// Continue although the restored cluster lacks data that the archive or this host has
    #[arg(long)]
    pub accept_loss: bool,
    /// Timeout for each component to become ready, including the download of its image
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "5m")]
    pub ready_timeout: Duration,
    /// Check the hosts, print the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation. You confirm that the old hosts will never start again
    #[arg(long)]
    pub yes: bool,
    /// Settings for object storage.
    #[command(flatten)]
    pub store: StorageOptions,
    /// The recovery key.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
    /// The restore point, as an alternative to `@POINT`.
    #[command(flatten)]
    pub point: PointOptions,
    /// The goal of `replace --host`, if these options are derived from it.
    #[arg(skip)]
    pub(super) replacement: Option<Box<Goal>>,
}

/// The fresh host that takes the place of a lost one.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Lost host")]
pub struct NewHostOptions {
    /// ssh destination of a fresh host that takes the place of the lost host in --name. You confirm that the lost
    /// host will never start again
    #[arg(long, value_name = "TARGET", requires = "name", value_parser = parse_target,
          conflicts_with_all = ["undo", "data_dir", "wal_dir", "initial_advertise_peer_urls", "unit", "start_command"])]
    pub host: Option<String>,
    /// Command that connects to the new host
    #[arg(long, value_name = "COMMAND", default_value = DEFAULT_SSH, requires = "host")]
    pub ssh: String,
    /// Rekindle command to run on the new host, such as `sudo rekindle`
    #[arg(long, value_name = "COMMAND", default_value = PROGRAM, requires = "host")]
    pub remote_command: String,
    /// File with a private key that decrypts the lost host's files. It stays on this host [default: the key of
    /// this host's agent]
    #[arg(long = "identity", value_name = "FILE", requires = "host")]
    pub identities: Vec<PathBuf>,
}

fn parse_target(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        target if target == ADDRESS.name => Err("replace ADDRESS with the address of the new host"),
        LOCAL_HOST => Err("run the command on a host that is left, and name the new host"),
        // ssh would take a dash for an option.
        target if target.is_empty() || target.starts_with('-') || target.contains(['=', ',']) => {
            Err("expected one ssh destination, such as 10.1.0.22")
        }
        target => Ok(target.to_owned()),
    }
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').map(|(old, target)| (old.trim(), target.trim()));
    match pair {
        Some((_, target)) if target == ADDRESS.name => {
            Err("replace ADDRESS with the address of the new host")
        }
        // ssh would take a dash for an option.
        Some((old, target))
            if !old.is_empty() && !target.is_empty() && !target.starts_with('-') =>
        {
            Ok((old.to_owned(), target.to_owned()))
        }
        _ => Err("expected an old host's name and an ssh destination, as in cp1=10.1.0.11"),
    }
}

fn parse_endpoint(text: &str) -> Result<String, &'static str> {
    let (host, port) = super::addresses::split_endpoint(text);
    let is_name = host.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && host.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-".contains(letter));
    let is_port = port.is_none_or(|port| port.parse::<std::num::NonZeroU16>().is_ok());
    if (is_name || host.parse::<Ipv6Addr>().is_ok()) && is_port {
        Ok(text.to_lowercase())
    } else {
        Err("expected a name or an address with an optional port, as in k8s.example.com:6443")
    }
}

impl RebuildOptions {
    /// The options that prepare the new host of a replacement from a configured archive.
    pub(super) fn for_replacement(
        context: &Context,
        goal: Goal,
        new_host: &NewHostOptions,
    ) -> Result<Self, Failure> {
        let NewHostOptions { host, ssh, remote_command, identities } = new_host.clone();
        let given = &goal.options;
        let pair = given.member.name.clone().zip(host);
        let pair = pair.ok_or_else(|| Failure::usage("--host needs the lost member's --name"))?;
        let mut archives =
            Vec::from_iter(context.cluster().into_iter().flat_map(|it| &it.archives));
        archives.sort_by_key(|archive| archive.host_files.is_none());
        let opens =
            |it: &&&Archive| open_archive(context, &it.place, &StorageOptions::default()).is_ok();
        let archive =
            archives.iter().filter(|_| archives.len() > 1).find(opens).or(archives.first());
        let archive = archive.ok_or_else(|| {
            Failure::usage(
                "--host needs a configuration with the archive that has the lost host's files",
            )
            .remedy("run the command on a host that has an agent, or add --config FILE")
        })?;
        Ok(Self {
            archive: archive.place.clone(),
            hosts: vec![pair],
            ssh,
            remote_command,
            ready_timeout: given.ready_timeout,
            dry_run: given.dry_run,
            yes: given.yes,
            keys: ReadKeyOptions { identities, ..ReadKeyOptions::default() },
            replacement: Some(Box::new(goal)),
            ..Self::default()
        })
    }

    /// The value of `--name` in a replacement.
    pub(super) fn lost_name(&self) -> Option<&str> {
        self.replacement.as_ref()?.options.member.name.as_deref()
    }

    pub(super) fn validate(&self) -> Result<(), Failure> {
        parse_bump(self.bump_revision, self.mark_compacted)?;
        let (old, new): (BTreeSet<_>, BTreeSet<_>) = self.hosts.iter().cloned().unzip();
        if old.len() == self.hosts.len() && new.len() == self.hosts.len() {
            return Ok(());
        }
        Err(Failure::usage("--host names a host twice")
            .remedy("give each old host a new host of its own"))
    }

    /// The options that open the backup and reach the hosts.
    pub(super) fn for_recovery(&self) -> RecoverOptions {
        let replacement = self.replacement.as_ref().map(|goal| &goal.options);
        RecoverOptions {
            connect: replacement.map(|it| it.connect.clone()).unwrap_or_default(),
            data: DataOptions {
                accept_loss: replacement.is_some_and(|it| it.data.accept_loss),
                ..DataOptions::default()
            },
            hosts: HostOptions {
                ssh: self.ssh.clone(),
                remote_command: self.remote_command.clone(),
                ..HostOptions::default()
            },
            dry_run: self.dry_run,
            compact: self.compact,
            bump_revision: self.bump_revision,
            mark_compacted: self.mark_compacted,
            accept_auth_from: self.accept_auth_from,
            ready_timeout: self.ready_timeout,
            store: self.store.clone(),
            keys: self.keys.clone(),
            ..RecoverOptions::default()
        }
    }

    /// The archive's location, and the text that selects the restore point.
    pub(super) fn location_and_point(&self) -> (&str, String) {
        let parts = self.archive.rsplit_once('@').filter(|_| {
            self.replacement.is_none() && !std::path::Path::new(&self.archive).exists()
        });
        let (location, point) = parts.unwrap_or((&self.archive, ""));
        (location, format!("{point}{}", self.point.suggested_flags().join(" ")))
    }

    /// This command for all old hosts, with a placeholder for each new one.
    pub(super) fn template(&self, old: &OldSite) -> ShellCommand {
        let command = ShellCommand::rekindle("rebuild")
            .location(&self.archive)
            .args(self.point.suggested_flags())
            .optional_flag("--control-plane-endpoint", self.control_plane_endpoint.as_ref());
        let pairs =
            old.site.hosts.iter().map(|host| ADDRESS.between(&format!("{}=", host.name()), ""));
        pairs.fold(self.with_access(command), |command, pair| command.input_flag("--host", pair))
    }

    /// Adds the flags that reach the archive and the hosts, and those that change the restored data.
    pub(super) fn with_access(&self, command: ShellCommand) -> ShellCommand {
        self.with_archive_access(command)
            .args(self.accept_auth_from.suggested_flags())
            .args(self.allow_live_peers.then_some("--allow-live-peers"))
            .args(self.accept_loss.then_some("--accept-loss"))
            .args(self.compact.then_some("--compact"))
            .optional_flag("--bump-revision", self.bump_revision)
            .args(self.mark_compacted.then_some("--mark-compacted"))
            .optional_flag("--ssh", Some(&self.ssh).filter(|ssh| *ssh != DEFAULT_SSH))
            .optional_flag(
                "--remote-command",
                Some(&self.remote_command).filter(|it| *it != PROGRAM),
            )
    }

    pub(super) fn with_archive_access(&self, command: ShellCommand) -> ShellCommand {
        command.args(self.store.suggested_flags()).args(self.keys.suggested_flags())
    }
}
