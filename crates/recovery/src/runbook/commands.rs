//! The runbook's sections on `rekindle replace` and `rekindle recover`, and on what a distribution
//! has in their place.

use super::source::{ARCHIVE_PLACEHOLDER, ArchiveArgs};
use super::{POINT_PLACEHOLDER, RunbookFacts, quote_path};
use crate::deployment::named_endpoints;
use rekindle_client::MemberInfo;
use rekindle_config::LocalMember;
use rekindle_ops::local_etcd::procedure::Procedure;
use rekindle_os::exec::shell_quote;
use std::fmt::Write;

/// Default name of etcd's systemd unit.
const DEFAULT_UNIT: &str = "etcd";

impl RunbookFacts<'_> {
    /// The sections on replacing a member and on restoring, if a distribution owns etcd.
    pub(super) fn distribution_sections(&self, procedure: &Procedure) -> String {
        let unknown = ArchiveArgs::at(ARCHIVE_PLACEHOLDER);
        let first = self.sources.first().unwrap_or(&unknown);
        let values =
            first.procedure_values(self.point, self.etcd.as_ref(), self.version.as_deref());
        let name = procedure.name;
        let mut text = format!(
            "\n## One member is lost, and the others are healthy\n\n{name} manages etcd's members, \
             so use its own procedure. No backup is needed. Fill in the words in capitals.\n\n{}\
             ## The quorum is lost, or the data is wrong\n\nStop the agent on every host that runs \
             one: `systemctl stop rekindle`. ",
            procedure.replace_steps(&values)
        );
        if self.sources.is_empty() {
            text += "No archive is configured, so copy a snapshot to the path that the export below \
                 would write.\n";
        } else {
            text += "Then choose a restore point:\n\n";
            text += &self.restore_point_choice();
        }
        let _ = write!(
            text,
            "\nRestore with {name}'s own procedure. Stay in one working directory on each host:\n\n{}",
            procedure.restore_steps(&values)
        );
        for other in self.sources.iter().skip(1) {
            let ArchiveArgs { store, identity, .. } = other;
            let (first, place) = (&first.name, other.quoted());
            let _ = writeln!(
                text,
                "If archive {first} is unavailable, use `{place}{store}{identity}`."
            );
        }
        format!("{}\n", text.trim_end())
    }

    /// The section on replacing one member, with a command for each member.
    pub(super) fn replace_section(&self) -> String {
        let mut text =
            "\n## One member is lost, and the others are healthy\n\nNo backup is needed, because \
             the other members have all the data. On the lost member's host, run the command with \
             its name. It shows a plan and asks for confirmation:\n\n"
                .to_owned();
        let connection = self.connection_flags();
        let mut add = |flags: &str| _ = writeln!(text, "    rekindle replace{connection}{flags}");
        match self.manifest() {
            Some(path) => add(&format!(" --from-manifest={}", quote_path(path))),
            None if self.discovered_unit().is_some() => add(&self.selection_flag()),
            None if self.members.is_empty() => {
                add(&format!(
                    " --name=NAME --initial-advertise-peer-urls=PEER-URL{}",
                    self.member_flags()
                ));
            }
            None => {
                for MemberInfo { name, peer_urls, .. } in &self.members {
                    let (name, urls) = (shell_quote(name), shell_quote(&peer_urls.join(",")));
                    let host = self.member_flags();
                    add(&format!(" --name={name} --initial-advertise-peer-urls={urls}{host}"));
                }
            }
        }
        let data_dir = self.data_dir();
        let _ = write!(
            text,
            "\nIf the command is interrupted, run it again to resume. To replace the member \
             without Rekindle, run `etcdctl member remove ID` and `etcdctl member add NAME \
             --peer-urls=URL` on another host. Then move {data_dir} aside on the lost member's \
             host, and start etcd with `--initial-cluster-state=existing` and all members in \
             `--initial-cluster`.\n"
        );
        text
    }

    /// The instructions for recovering all members from one host.
    pub(super) fn recover_section(&self) -> String {
        let hosts = self.members.iter().filter_map(|member| ssh_host(member.peer_urls.first()?));
        let mut hosts: String = hosts.map(|host| format!(" --host={host}")).collect();
        if hosts.is_empty() {
            hosts = " --host=HOST --host=...".to_owned();
        }
        let config_flags: String = self
            .context
            .child_args()
            .iter()
            .map(|argument| format!(" {}", quote_path(argument.as_ref())))
            .collect();
        let needs = match self.manifest().is_some() || self.discovered_unit().is_some() {
            true => "Rekindle",
            false => "Rekindle and a configuration with its `member`",
        };
        let mut text = format!(
            "To recover with one command, run it on a host that can reach all members with ssh. \
             Each host needs {needs}. The command inspects every disk, shows what will be lost, \
             and asks for confirmation:\n\n"
        );
        for ArchiveArgs { location, store, identity, .. } in &self.sources {
            let place = match self.point {
                POINT_PLACEHOLDER => shell_quote(location),
                point => shell_quote(&format!("{location}@{point}")),
            };
            let _ = writeln!(
                text,
                "    rekindle recover {place}{store}{identity}{config_flags}{hosts}"
            );
        }
        if self.sources.iter().any(|source| !source.identity.is_empty()) {
            text += "\nEach host reads the archive itself, so the private key file must exist at the \
                 same path on every host.\n";
        }
        let _ = write!(
            text,
            "\nIf the cluster is healthy but its data is wrong, append the restore point to the \
             archive as `@{POINT_PLACEHOLDER}`, and add `--allow-healthy-cluster`. If the command is \
             interrupted, it prints how to resume or roll back.\n\nIf you cannot use that \
             command, restore host by host:\n\n"
        );
        text
    }

    /// The flag that selects the discovered unit, if a search alone might not find it.
    fn selection_flag(&self) -> String {
        let configured = self.cluster.is_some_and(|cluster| cluster.local_etcd.is_some());
        let unit =
            self.discovered_unit().filter(|_| configured || self.connect.local_etcd.is_some());
        unit.map(|unit| format!(" --local-etcd={}", shell_quote(unit))).unwrap_or_default()
    }

    /// The flags that connect to the cluster.
    fn connection_flags(&self) -> String {
        let (given, cluster) = (self.connect, self.cluster);
        let endpoints = named_endpoints(self.context, given);
        let endpoints = endpoints.map(|list| format!(" --endpoints={}", shell_quote(&list)));
        let mut flags = endpoints.unwrap_or_default();
        let files = [
            ("cacert", given.cacert.as_ref().or_else(|| cluster?.cacert.as_ref())),
            ("cert", given.cert.as_ref().or_else(|| cluster?.cert.as_ref())),
            ("key", given.key.as_ref().or_else(|| cluster?.key.as_ref())),
        ];
        for (flag, path) in files {
            flags +=
                &path.map(|path| format!(" --{flag}={}", quote_path(path))).unwrap_or_default();
        }
        flags
    }

    /// The commands that stop and start etcd, taken from this host's configuration.
    pub(super) fn stop_start_commands(&self) -> (String, String) {
        let member = self.member();
        let commands = member.and_then(|member| member.stop.clone().zip(member.start.clone()));
        let unit = member.and_then(|member| member.unit.as_deref()).or(self.discovered_unit());
        let unit = shell_quote(unit.unwrap_or(DEFAULT_UNIT));
        commands.unwrap_or_else(|| {
            (format!("systemctl stop {unit}"), format!("systemctl start {unit}"))
        })
    }

    /// The flags for the data directory and for starting and stopping etcd, taken from this host's
    /// configuration.
    fn member_flags(&self) -> String {
        let Some(LocalMember { data_dir, wal_dir, unit, start, stop, .. }) = self.member() else {
            return format!(" --data-dir={} --unit={DEFAULT_UNIT}", self.data_dir());
        };
        let mut flags = format!(" --data-dir={}", quote_path(data_dir));
        flags += &wal_dir
            .as_ref()
            .map(|path| format!(" --wal-dir={}", quote_path(path)))
            .unwrap_or_default();
        flags
            + &match (start, stop) {
                (Some(start), Some(stop)) => {
                    format!(
                        " --start-command={} --stop-command={}",
                        shell_quote(start),
                        shell_quote(stop)
                    )
                }
                _ => format!(" --unit={}", unit.as_deref().unwrap_or(DEFAULT_UNIT)),
            }
    }
}

/// Extracts the host from a URL, in the form that ssh accepts.
fn ssh_host(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    match rest.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => rest.split([':', '/']).next(),
    }
}
