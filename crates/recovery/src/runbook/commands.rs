//! The runbook's sections on `rekindle replace` and `rekindle recover`, and on what a distribution
//! has in their place.

use super::RunbookFacts;
use super::markdown::{code, plain, script_line};
use super::source::SourceArgs;
use crate::advice::flags::{
    access_flags, config_flags, effective_access, endpoints_flag, flag, host_flags, path_flag,
    sole_member, value_flag,
};
use crate::remedy::input;
use rekindle_client::{MemberInfo, Role};
use rekindle_config::LocalMember;
use rekindle_ops::local_etcd::procedure::Procedure;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::suggestion::Argument;
use std::fmt::Write;

/// Default name of etcd's systemd unit.
const DEFAULT_UNIT: &str = "etcd";

impl RunbookFacts<'_> {
    /// The sections on replacing a member and on restoring, if a distribution owns etcd.
    pub(super) fn distribution_sections(&self, procedure: &Procedure) -> String {
        let unknown = SourceArgs::unknown();
        let first = self.sources.first().unwrap_or(&unknown);
        let archive = self.archives.first().map(|archive| &archive.args);
        let (etcd, version) = (self.etcd.as_ref(), self.version.as_deref());
        let values = first.procedure_values(self.point, archive, etcd, version);
        let name = procedure.name;
        let mut text = format!(
            "\n## One member is lost, and the others are healthy\n\n{name} manages etcd's members, \
             so use its own procedure. No backup is needed. Fill in the words in capitals.\n\n{}",
            procedure.replace_steps(&values)
        );
        if let Some(steps) = procedure.reset_steps(&values) {
            text += "## The quorum is lost, and a server still has its data\n\nIf the other \
                 servers cannot be started again, try this before a restore. It keeps the writes \
                 that are newer than the backup.\n\n";
            text += &steps;
        }
        text += "## The quorum is lost, or the data is wrong\n\nA restore drops every write that \
             is newer than the backup. Stop the agent on every host that runs one: `systemctl stop \
             rekindle`. ";
        if first.is_archive {
            text += "Then choose a restore point:\n\n";
            text += &self.restore_point_choice();
        }
        text += "\nThe export below accepts any backup: a restore point, a plain, compressed, \
             encrypted or salvaged snapshot, or a stopped member's data directory.\n";
        let _ = write!(
            text,
            "\nRestore with {name}'s own procedure. Stay in one working directory on each host:\n\n{}",
            procedure.restore_steps(&values)
        );
        for other in self.sources.iter().skip(1) {
            let words = ShellCommand::new(other.argument().text())
                .args(&other.store)
                .inputs(other.identity.clone());
            let (first, words) = (plain(&first.name), code(&words.to_string()));
            let _ = writeln!(text, "If {first} is unavailable, use {words}.");
        }
        format!("{}\n", text.trim_end())
    }

    /// The section on replacing one member, with a command for each member.
    pub(super) fn replace_section(&self) -> String {
        let mut text =
            "\n## One member is lost, and the others are healthy\n\nNo backup is needed, because \
             the other members have all the data. On the lost member's host, run only the command \
             for that member. It shows a plan and asks for confirmation:\n\n"
                .to_owned();
        let mut add = |lost: &[String], flags: Vec<Argument>| {
            let voters = self.members.iter().filter(|member| member.role == Role::Voter);
            let urls = voters.flat_map(|member| &member.client_urls);
            let command = ShellCommand::rekindle("replace")
                .args(endpoints_flag(self.context, self.connect, urls, lost))
                .args(access_flags(&effective_access(self.context, self.connect)));
            let _ = writeln!(text, "    {}", command.inputs(flags));
        };
        let described = |identity: Vec<Argument>| [identity, self.member_flags()].concat();
        match self.manifest() {
            Some(path) => add(&[], vec![path_flag("from-manifest", path).into()]),
            None if self.discovered_unit().is_some() => {
                add(&[], Vec::from_iter(self.selection_flag().map(Argument::from)));
            }
            None if self.members.is_empty() => {
                for (name, urls) in self.assumed_members() {
                    add(&[], described(identity_flags(name, urls)));
                }
            }
            None => {
                for MemberInfo { name, peer_urls, client_urls, .. } in &self.members {
                    add(client_urls, described(identity_flags(&**name, peer_urls.join(","))));
                }
            }
        }
        if self.members.is_empty() {
            text += "\nThe members are unknown: add the client URL of a healthy member to \
                 `--endpoints`.\n";
        }
        let data_dir = code(&self.data_dir().text());
        let _ = write!(
            text,
            "\nIf the command is interrupted, run it again to resume.\n\nTo replace the member \
             without Rekindle:\n\n- On a healthy member's host, run `etcdctl member remove ID` \
             and `etcdctl member add NAME --peer-urls=URL`.\n- Then, on the lost member's host, \
             move {data_dir} aside.\n- Then start etcd there with `--initial-cluster-state=existing` and all members in \
             `--initial-cluster`.\n"
        );
        text
    }

    /// The instructions for recovering all members from one host.
    pub(super) fn recover_section(&self) -> String {
        let members = self.members.iter().filter(|member| !member.peer_urls.is_empty());
        let peers = members.map(|member| (member.name.clone(), member.peer_urls.clone()));
        let hosts = host_flags(self.context, &peers.collect());
        let config = config_flags(self.context);
        let mut text =
            "On one member's host, run the command below for the backup that you want to restore. \
             The other hosts need Rekindle, and must be reachable with ssh. The command inspects \
             the data of every member, shows what will be lost, and asks for confirmation:\n\n"
                .to_owned();
        for source in &self.sources {
            let command = match self.point {
                Some(_) => source.command_at("recover --all-members", self.point),
                None => source.command("recover --all-members"),
            };
            let flags = self.connection_flags();
            // A snapshot job's flags already name the configuration.
            let named = if source.store.starts_with(&config) { config.len() } else { 0 };
            let command = command
                .inputs(source.identity.clone())
                .args(flags.iter().skip(named))
                .inputs(hosts.clone());
            let _ = writeln!(text, "    {command}");
        }
        let point = input::POINT.name;
        let _ = write!(
            text,
            "\nIf the cluster is healthy but its data is wrong, add `--allow-healthy-cluster`. \
             Also put `@{point}` after the archive's path. {point} is `latest`, a revision or a \
             time. If the command is interrupted, \
             it prints how to resume or roll back.\n\nWithout ssh, restore every member, host by \
             host:\n\n"
        );
        text
    }

    /// The names and peer URLs to print if the member list is unknown: the configured member, and
    /// inputs if there may be others.
    pub(super) fn assumed_members(&self) -> Vec<(Argument, Argument)> {
        let own = self
            .member()
            .map(|member| (member.name.clone().into(), member.peer_urls.join(",").into()));
        let others = (input::NAME.into(), input::PEER_URL.into());
        own.into_iter().chain(sole_member(self.context).is_none().then_some(others)).collect()
    }

    /// The flag that selects the discovered unit, if a search alone might not find it.
    fn selection_flag(&self) -> Option<String> {
        let configured = self.cluster.is_some_and(|cluster| cluster.local_etcd.is_some());
        let unit =
            self.discovered_unit().filter(|_| configured || self.connect.local_etcd.is_some());
        unit.map(|unit| flag("local-etcd", unit))
    }

    /// The flags that connect to the cluster from this host.
    pub(super) fn connection_flags(&self) -> Vec<String> {
        let given = self.connect;
        let mut flags = config_flags(self.context);
        if self.cluster.is_some() {
            flags.extend(given.endpoints.as_ref().map(|list| flag("endpoints", list)));
            flags.extend(access_flags(given));
        } else {
            flags.extend(endpoints_flag(self.context, given, std::iter::empty(), &[]));
            flags.extend(access_flags(&effective_access(self.context, given)));
        }
        flags.extend(given.from_manifest.as_deref().map(|path| path_flag("from-manifest", path)));
        flags.extend(given.local_etcd.as_ref().and_then(|_| self.selection_flag()));
        flags
    }

    /// The commands that stop and start etcd, taken from this host's configuration.
    pub(super) fn stop_start_commands(&self) -> (String, String) {
        let member = self.member();
        if let Some(LocalMember { stop: Some(stop), start: Some(start), .. }) = member {
            return (script_line(stop), script_line(start));
        }
        if self.is_manager_unknown() {
            return (input::STOP_COMMAND.name.to_owned(), input::START_COMMAND.name.to_owned());
        }
        let unit = member.and_then(|member| member.unit.as_deref()).or(self.discovered_unit());
        let systemctl = |verb| {
            ShellCommand::new("systemctl").args([verb, unit.unwrap_or(DEFAULT_UNIT)]).to_string()
        };
        (systemctl("stop"), systemctl("start"))
    }

    /// The flags for the data and WAL directories, taken from this host's configuration.
    pub(super) fn directory_flags(&self) -> Vec<Argument> {
        let mut flags = vec![value_flag("data-dir", self.data_dir())];
        let wal_dir = self.member().and_then(|member| member.wal_dir.as_deref());
        flags.extend(wal_dir.map(|path| path_flag("wal-dir", path).into()));
        flags
    }

    /// The flags for the directories and for starting and stopping etcd.
    fn member_flags(&self) -> Vec<Argument> {
        if self.is_manager_unknown() {
            let start = value_flag("start-command", input::START_COMMAND);
            let stop = value_flag("stop-command", input::STOP_COMMAND);
            return [self.directory_flags(), vec![start, stop]].concat();
        }
        let service = match self.member() {
            Some(LocalMember { start: Some(start), stop: Some(stop), .. }) => {
                vec![flag("start-command", start), flag("stop-command", stop)]
            }
            Some(LocalMember { unit: Some(unit), .. }) => vec![flag("unit", unit)],
            _ => vec![flag("unit", DEFAULT_UNIT)],
        };
        self.directory_flags().into_iter().chain(service.into_iter().map(Argument::from)).collect()
    }
}

fn identity_flags(name: impl Into<Argument>, peer_urls: impl Into<Argument>) -> Vec<Argument> {
    vec![value_flag("name", name), value_flag("initial-advertise-peer-urls", peer_urls)]
}
