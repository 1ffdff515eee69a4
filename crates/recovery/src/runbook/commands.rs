//! The runbook's sections on `rekindle replace` and `rekindle recover`.

use super::{DATA_DIR_PLACEHOLDER, POINT_PLACEHOLDER, RunbookFacts};
use rekindle_client::MemberInfo;
use rekindle_config::LocalMember;
use rekindle_os::exec::shell_quote;
use std::fmt::Write;
use std::path::Path;

/// Default name of etcd's systemd unit.
const DEFAULT_UNIT: &str = "etcd";

impl RunbookFacts<'_> {
    /// The section on replacing one member, with a command for each member.
    pub(super) fn replace_section(&self) -> String {
        let mut text =
            "\n## One member is lost, and the others are healthy\n\nNo backup is needed, because \
             the other members have all the data. On the lost member's host, run the command with \
             its name. It shows a plan and asks for confirmation:\n\n"
                .to_owned();
        let connection = self.connection_flags();
        let mut add = |flags: &str| _ = writeln!(text, "    rekindle replace{connection}{flags}");
        match &self.manifest {
            Some((path, _)) => add(&format!(" --from-manifest={}", quote_path(path))),
            None if self.members.is_empty() => {
                add(&format!(
                    " --name=NAME --initial-advertise-peer-urls=PEER-URL{}",
                    self.member_flags()
                ));
            }
            None => {
                for MemberInfo { name, peer_urls, .. } in &self.members {
                    let urls = peer_urls.join(",");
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
        let mut text =
            "To recover with one command, run it on a host that can reach all members with ssh. \
             Each host needs Rekindle and a configuration with its `member`. The command inspects \
             every disk, shows what will be lost, and asks for confirmation:\n\n"
                .to_owned();
        for source in &self.archives {
            let (place, store, identity) =
                (source.location(), source.store_flags(), source.identity_flag());
            let _ = writeln!(
                text,
                "    rekindle recover {place}{store}{identity}{config_flags}{hosts}"
            );
        }
        if self.archives.iter().any(|source| !source.identity_flag().is_empty()) {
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

    /// The flags that connect to the cluster.
    fn connection_flags(&self) -> String {
        let cluster = self.cluster;
        let mut flags = String::new();
        if !cluster.endpoints.is_empty() {
            flags += &format!(" --endpoints={}", cluster.endpoints.join(","));
        }
        let files = [("cacert", &cluster.cacert), ("cert", &cluster.cert), ("key", &cluster.key)];
        for (flag, path) in files {
            flags += &path
                .as_ref()
                .map(|path| format!(" --{flag}={}", quote_path(path)))
                .unwrap_or_default();
        }
        flags
    }

    /// The commands that stop and start etcd, taken from this host's configuration.
    pub(super) fn stop_start_commands(&self) -> (String, String) {
        let member = self.cluster.member.as_ref();
        let commands = member.and_then(|member| member.stop.clone().zip(member.start.clone()));
        let unit = member.and_then(|member| member.unit.as_deref()).unwrap_or(DEFAULT_UNIT);
        commands.unwrap_or_else(|| {
            (format!("systemctl stop {unit}"), format!("systemctl start {unit}"))
        })
    }

    /// The flags for the data directory and for starting and stopping etcd, taken from this host's
    /// configuration.
    fn member_flags(&self) -> String {
        let Some(LocalMember { data_dir, wal_dir, unit, start, stop, .. }) = &self.cluster.member
        else {
            return format!(" --data-dir={DATA_DIR_PLACEHOLDER} --unit={DEFAULT_UNIT}");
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

fn quote_path(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}

/// Extracts the host from a URL, in the form that ssh accepts.
fn ssh_host(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    match rest.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => rest.split([':', '/']).next(),
    }
}
