//! The complete command for each action.

use super::flags::{
    self, absolute, access_flags, at_chosen_point, config_flags, endpoints_flag, flag, host_flags,
    known_or, local_access, path_flag, path_or, value_flag,
};
use super::pods::is_in_pod;
use super::{Advisor, Topic};
use crate::deployment::named_endpoints;
use crate::health::{ObservedMember, Side};
use crate::member::data_dir::wal_metadata;
use crate::remedy::{Action, input};
use rekindle_ops::access::arguments::ToArgs;
use rekindle_ops::access::snapshots::job_encrypts;
use rekindle_ops::backup::host_files::local_hostname;
use rekindle_ops::local_etcd::{LocalEtcd, Supervisor};
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::source::SALVAGED_FILE;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::Argument;
use std::path::Path;

impl Advisor<'_> {
    /// The command that performs `action`.
    #[expect(clippy::too_many_lines, reason = "one arm for each action")]
    pub(crate) fn command(&self, action: Action, topic: Topic<'_>) -> ShellCommand {
        let member = self.member_of(topic);
        let snapshot = snapshot_name(member);
        let id =
            known_or(member.and_then(|member| Some(format!("{:x}", member.id?))), input::MEMBER_ID);
        let archive = self.archive(topic.subject);
        let file = path_or(topic.subject, input::FILE);
        let recovery_id = known_or(topic.subject, input::RECOVERY_ID);
        let recover = || self.recover().inputs(self.key_flags(topic));
        let resume = || self.connected("recover").input(value_flag("resume", recovery_id.clone()));
        let reading = |subcommand| self.on_archive(subcommand, topic).inputs(self.key_flags(topic));
        let keep_side = |side: Option<&Side>| {
            let name = side.map(|side| &*side.name).filter(|name| !name.is_empty());
            (self.connected("recover").inputs(self.member_flags()).inputs(self.side_flags()))
                .input(value_flag("from", known_or(name, input::MEMBER)))
                .arg("--allow-healthy-cluster")
        };
        match action {
            Action::Check => self.connected("check"),
            Action::DeepCheck => self.connected("check").args(["--deep", "--force-hash-scan"]),
            Action::Doctor => self.connected("doctor"),
            Action::DoctorWithKey => self
                .connected("doctor")
                .inputs(self.member_flags())
                .input(value_flag("identity", input::IDENTITY_FILE)),
            Action::Runbook => self.connected("runbook"),
            Action::RunbookSalvaged => self.connected("runbook").arg(SALVAGED_FILE),
            Action::Defragment => self.connected("defragment"),
            Action::DefragmentAll => {
                self.connected("defragment").args(["--free-bytes=1", "--free-percent=0"])
            }
            Action::ClearNoSpace => self.connected("defragment").arg("--clear-nospace"),
            Action::LargestPrefixes => self.connected("keys").args(["live", "--tree"]),
            Action::AlarmDisarm => self.etcdctl().args(["alarm", "disarm"]),
            Action::MemberPromote => self.etcdctl().args(["member", "promote"]).input(id),
            Action::MemberRemove => self.etcdctl().args(["member", "remove"]).input(id),
            Action::MemberUpdate => {
                let update = self.etcdctl().args(["member", "update"]).input(id);
                // The settings of the local member are right only if the list is merely outdated.
                let urls =
                    topic.member.map_or_else(|| self.peer_urls(), |_| input::PEER_URL.into());
                update.input(value_flag("peer-urls", urls))
            }
            Action::SaveMember => self.save_member(member).arg(snapshot),
            Action::SaveRunning => self.connected("save").arg("running.db"),
            Action::SaveSplit => self.save_side(0),
            Action::DiffSplit => Self::diff_sides(),

            Action::StartMember => {
                self.rekindle("on-host", None).inputs(self.member_flags()).arg("start")
            }
            Action::Replace => self.replace().inputs(self.member_flags()),
            Action::ReplaceOther => self.replace(),
            Action::ReplaceHost => (self.connected("replace"))
                .input(value_flag("name", known_or(member.map(|it| &*it.name), input::NAME)))
                .input(value_flag("host", input::NEW_HOST)),
            Action::ReplaceRollback => self.replace().inputs(self.member_flags()).arg("--rollback"),
            Action::ReplaceSeparated => {
                let peers =
                    Some(self.observed.separated_peers.join(",")).filter(|list| !list.is_empty());
                let endpoints = value_flag("endpoints", known_or(peers, input::MEMBER_URL));
                self.rekindle("replace", Some(endpoints)).inputs(self.member_flags())
            }
            Action::JoinNewer => self.join_side(0),
            Action::JoinOlder => self.join_side(1),
            Action::Rebuild => {
                let archives = self.context.cluster().into_iter().flat_map(|it| &it.archives);
                let mut own = archives.filter(|archive| Some(&*archive.place) == topic.subject);
                let files = own.find_map(|archive| archive.host_files.as_ref());
                let name = files.map(|files| files.host.clone().unwrap_or_else(local_hostname));
                let name = known_or(name, input::SAVED_HOST);
                reading("rebuild").input(name.between("--host=", "=here"))
            }
            Action::RebuildPlan => reading("rebuild"),
            Action::Recover => self.recover_from_backup(topic),
            Action::RecoverDryRun => self.recover_from_backup(topic).arg("--dry-run"),
            Action::RecoverNewest => recover().arg("--allow-healthy-cluster"),
            Action::RecoverMember => recover().input(value_flag("from", input::MEMBER)),
            Action::RecoverDiverged | Action::RecoverMembership => recover()
                .input(value_flag("from", known_or(topic.subject, input::MEMBER)))
                .arg("--allow-healthy-cluster"),
            Action::RecoverSplit => keep_side(None),
            Action::KeepNewer => keep_side(self.sides().first()),
            Action::KeepOlder => keep_side(self.sides().get(1)),
            Action::RecoverPoint => recover()
                .input(at_chosen_point(archive))
                .args(["--from=backup", "--allow-healthy-cluster"]),
            Action::RecoverFarthest => recover()
                .input(path_or(topic.subject, input::ARCHIVE_AT_POINT))
                .args(["--unless-newer", "--allow-healthy-cluster"]),
            Action::RecoverBeforeRestore => recover()
                .input(path_or(topic.subject, input::ARCHIVE_AT_POINT))
                .args(["--from=backup", "--allow-healthy-cluster"]),
            Action::RecoverResume => resume(),
            Action::RecoverRollback => resume().arg("--rollback"),
            Action::RecoverSaved => self.recover().arg(snapshot),
            Action::RecoverSnapshot => match topic.subject {
                Some(file) => self.recover_snapshot(file),
                None => recover().input(input::SNAPSHOT_FILE),
            }
            .arg("--allow-healthy-cluster"),
            Action::Adopt => self.connected("unattended --adopt"),
            Action::DeclareDead => self
                .configured("recover")
                .input_flag("--declare-dead", known_or(topic.subject, input::NAME))
                .input_flag("--reason", input::REASON),
            Action::PauseAgent => self.configured("agent pause"),

            Action::Setup => self.connected("init").input(Input::ARCHIVE),
            Action::BackupNow => self.configured("agent backup-now --wait"),
            Action::Save => self.connected("save").input(archive),
            Action::KeepData => {
                let location = topic.subject.and_then(|point| Some(point.rsplit_once('@')?.0));
                self.connected("save").input(self.archive(location)).arg("--allow-history-loss")
            }
            Action::AcceptLoss => reading("archive repair").arg("--accept-loss"),
            Action::ArchiveImport => ShellCommand::rekindle("archive import")
                .input(input::DATA_COPY)
                .input(archive)
                .args(config_flags(self.context)),
            Action::ArchiveInit => self
                .on_archive("archive init", topic)
                .input(value_flag("generate-keys", input::NEW_KEY_FILE)),
            Action::ArchiveList => self.on_archive("archive list", topic),
            Action::ArchiveProbe => self.on_archive("archive probe", topic),
            Action::ArchiveRekey => {
                reading("archive rekey").input(value_flag("add", input::PUBLIC_KEY))
            }
            Action::ArchiveVerify => reading("archive verify").arg("--level=proven"),
            Action::Diff => reading("diff").arg(snapshot),
            Action::Records => self.on_archive("records", topic),

            Action::Status => {
                ShellCommand::rekindle("status").input(self.data_dir()).args(self.wal_flag())
            }
            Action::Salvage => self.salvage(topic),
            Action::RestoreResume => self.unfinished_restore().arg("--resume"),
            Action::RestoreRollback => self.unfinished_restore().arg("--rollback"),
            Action::ChmodData => ShellCommand::new("chmod").arg("700").input(self.data_dir()),
            Action::ChmodKey => ShellCommand::new("chmod").arg("600").input(file),
            Action::Chown => ShellCommand::new("chown").arg("-R").inputs([
                value_flag("reference", self.data_dir()),
                self.data_dir(),
                file,
            ]),
            Action::MoveManifest => {
                let above = topic.subject.map(|file| Path::new(file).with_file_name(".."));
                let above = path_or(above.as_deref().and_then(Path::to_str), input::FILE);
                ShellCommand::new("mv").arg("--backup=numbered").inputs([file, above])
            }
            Action::RemoveFile => ShellCommand::new("rm").input(file),

            Action::AgentStatus if is_in_pod() => ShellCommand::new("kubectl")
                .args(["get", "pods", "--all-namespaces"])
                .arg("--selector=app.kubernetes.io/name=rekindle-agent"),
            Action::ListPods => self.kubectl().args(["get", "pods", "--output=wide"]),
            Action::PodLog => self.kubectl().arg("logs").input(input::POD),
            Action::AgentStatus => ShellCommand::new("systemctl").args(["status", "rekindle"]),
            Action::EtcdStatus => ShellCommand::new("systemctl").args(["status", "etcd"]),
            Action::ListContainers => ShellCommand::new("crictl").arg("ps"),
            Action::ContainerLog => ShellCommand::new("crictl").arg("logs").input(input::CONTAINER),
            Action::ListMounts => ShellCommand::new("findmnt"),
            Action::KernelLog => ShellCommand::new("dmesg"),
            Action::DiskActivity => ShellCommand::new("iotop").args(["-b", "-o", "-n", "3"]),
            Action::ShowClock => ShellCommand::new("timedatectl"),
            Action::ShowClockSync => ShellCommand::new("chronyc").arg("tracking"),
            Action::RenewCertificates => {
                ShellCommand::new("kubeadm").args(["certs", "renew", "all"])
            }
        }
    }

    fn configured(&self, subcommand: &'static str) -> ShellCommand {
        ShellCommand::rekindle(subcommand).args(config_flags(self.context))
    }

    /// A command that connects like the current one.
    fn connected(&self, subcommand: &'static str) -> ShellCommand {
        self.rekindle(subcommand, self.named_endpoints().map(Argument::from))
    }

    /// A command that connects like the current one, but with the flag `endpoints`.
    pub(super) fn rekindle(
        &self,
        subcommand: &'static str,
        endpoints: Option<Argument>,
    ) -> ShellCommand {
        let ConnectOptions { from_manifest, local_etcd, .. } = self.connect;
        let access = match self.context.cluster() {
            Some(_) => access_flags(self.connect),
            // The local etcd supplies no certificates to a command that names its endpoints.
            None => access_flags(&self.access()),
        };
        let process = self.selected_process();
        let endpoints = endpoints.or_else(|| {
            let etcd = process.filter(|_| self.context.cluster().is_none())?;
            Some(flag("endpoints", etcd.client().endpoints.join(",")).into())
        });
        let local_etcd = local_etcd.as_ref().filter(|_| process.is_none());
        self.configured(subcommand)
            .inputs(endpoints)
            .args(access)
            .args(from_manifest.as_deref().map(|path| path_flag("from-manifest", path)))
            .args(local_etcd.map(|which| flag("local-etcd", which)))
    }

    /// The etcd that the user selected by its process ID. That ID ends with the process, so commands
    /// get the settings instead.
    fn selected_process(&self) -> Option<&LocalEtcd> {
        self.connect.local_etcd.as_ref()?.parse::<u32>().ok()?;
        self.etcd.filter(|etcd| etcd.supervisor == Supervisor::Unknown)
    }

    fn kubectl(&self) -> ShellCommand {
        let namespace = known_or(self.namespace(), input::NAMESPACE);
        ShellCommand::new("kubectl").input(value_flag("namespace", namespace))
    }

    fn etcdctl(&self) -> ShellCommand {
        flags::etcdctl(self.serving_endpoints(), &self.access())
    }

    /// The command that saves a snapshot of `member`, without the file name.
    fn save_member(&self, member: Option<&ObservedMember>) -> ShellCommand {
        let endpoint = member.and_then(|member| Some(&*member.best_probe()?.endpoint));
        let id = member.and_then(|member| member.id);
        // `save` refuses a member that a CORRUPT alarm names, so that its data is never a backup.
        if let Some(endpoint) = endpoint
            && id.is_some_and(|id| self.observed.is_named_corrupt(id))
        {
            let etcdctl = flags::etcdctl(Some(flag("endpoints", endpoint)), &self.access());
            return etcdctl.args(["snapshot", "save"]);
        }
        let endpoint = value_flag("endpoints", known_or(endpoint, input::MEMBER_URL));
        self.rekindle("save", Some(endpoint)).arg("--allow-no-quorum")
    }

    fn replace(&self) -> ShellCommand {
        // Without --endpoints, `replace` searches for the other members itself.
        if self
            .observed
            .members
            .iter()
            .all(|member| member.probes.is_empty() && member.client_urls.is_empty())
        {
            return self.connected("replace");
        }
        self.rekindle("replace", self.serving_endpoints().map(Argument::from))
    }

    /// `recover` for all members, without a source.
    fn recover(&self) -> ShellCommand {
        self.connected("recover --all-members")
            .inputs(self.member_flags())
            .inputs(self.needed_host_flags())
    }

    /// The `--host` flags that `recover` needs. A separated member does not list the others.
    fn needed_host_flags(&self) -> Vec<Argument> {
        if self.observed.separated_members.is_empty() {
            return host_flags(self.context, &self.peers());
        }
        let all = [self.peers(), self.observed.separated_members.clone()].concat();
        let own_urls = self.local.map_or(&[][..], |local| &local.peer_urls);
        flags::hosts_from(own_urls, &all).into_iter().map(|it| value_flag("host", it)).collect()
    }

    /// [`Self::recover`] with the known backup. `recover` itself finds a configured archive.
    fn recover_from_backup(&self, topic: Topic<'_>) -> ShellCommand {
        // A cluster with a quorum is repaired from its own data.
        if self.observed.members.iter().any(ObservedMember::is_serving) {
            return self.recover();
        }
        match self.snapshot {
            Some(file) => self.recover_snapshot(file),
            None => self.recover().inputs(self.key_flags(topic)),
        }
    }

    /// [`Self::recover`] with a snapshot that the agent has saved.
    fn recover_snapshot(&self, file: &str) -> ShellCommand {
        let job = self.context.cluster().and_then(|cluster| cluster.snapshots_to(file));
        let is_encrypted = job.is_some_and(|job| job_encrypts(self.context, job, file));
        let topic = Topic { is_locked: self.keys.identities.is_empty(), ..Topic::default() };
        let keys = if is_encrypted { self.key_flags(topic) } else { Vec::new() };
        self.recover().inputs(keys).location(file)
    }

    fn on_archive(&self, subcommand: &'static str, topic: Topic<'_>) -> ShellCommand {
        let command = ShellCommand::rekindle(subcommand).input(self.archive(topic.subject));
        command.args(config_flags(self.context))
    }

    fn salvage(&self, topic: Topic<'_>) -> ShellCommand {
        let archive = self.context.cluster().and_then(|cluster| cluster.archives.first());
        ShellCommand::rekindle("salvage")
            .input(self.data_dir())
            .flag("--output", SALVAGED_FILE)
            .args(self.source_wal().map(|directory| path_flag("wal-dir", directory)))
            .args(archive.map(|archive| flag("fill-from", &archive.place)))
            .args(config_flags(self.context))
            .inputs(archive.map(|_| self.key_flags(topic)).unwrap_or_default())
    }

    fn unfinished_restore(&self) -> ShellCommand {
        let restore = ShellCommand::rekindle("restore");
        restore.input(value_flag("data-dir", self.data_dir())).args(self.wal_flag())
    }

    /// The connection settings from every source, including this host's etcd.
    fn access(&self) -> ConnectOptions {
        local_access(self.context, self.connect, self.etcd)
    }

    /// The endpoints that the user named outside the configuration.
    fn named_endpoints(&self) -> Option<String> {
        let is_configured = self.context.cluster().is_some() && self.connect.endpoints.is_none();
        let named = named_endpoints(self.context, self.connect).filter(|_| !is_configured);
        named.map(|list| flag("endpoints", self.with_schemes(&list)))
    }

    /// Keeps plain endpoints plain in a command that gets the certificates of this host's etcd.
    fn with_schemes(&self, endpoints: &str) -> String {
        let access = flags::effective_access(self.context, self.connect);
        match self.etcd.filter(|_| !access.has_tls()) {
            Some(etcd) => etcd.with_plain_schemes(endpoints),
            None => endpoints.to_owned(),
        }
    }

    /// The endpoints of the healthy voting members. If there are none, all known endpoints.
    fn serving_endpoints(&self) -> Option<String> {
        let members = &self.observed.members;
        let serving = members.iter().filter(|member| member.is_voter && member.is_serving());
        let serving: Vec<_> =
            serving.filter_map(|member| Some(&*member.best_probe()?.endpoint)).collect();
        if serving.is_empty() {
            let urls = members.iter().flat_map(|member| &member.client_urls);
            let named = named_endpoints(self.context, self.connect);
            let endpoints = named.map(|list| self.with_schemes(&list));
            let connect = ConnectOptions { endpoints, ..self.connect.clone() };
            return endpoints_flag(self.context, &connect, urls, &[]);
        }
        Some(flag("endpoints", serving.join(",")))
    }

    fn member_of(&self, topic: Topic<'_>) -> Option<&ObservedMember> {
        let label = topic.member.or(self.local.map(|local| &*local.name))?;
        self.observed.members.iter().find(|member| member.label() == label)
    }

    /// The flags that describe this host's member.
    fn member_flags(&self) -> Vec<Argument> {
        let mut known = self.member.clone();
        if let Some(local) = self.selected_process().and(self.local) {
            known.name = Some(local.name.clone());
            known.initial_advertise_peer_urls = Some(local.peer_urls.join(","));
            known.data_dir = Some(local.paths.data_dir.clone());
            known.wal_dir = self.wal_dir().map(Path::to_owned);
        }
        let mut flags = Vec::new();
        if self.unknown.name {
            known.name = None;
            flags.push(value_flag("name", input::NAME));
        }
        if self.unknown.peer_urls {
            known.initial_advertise_peer_urls = None;
            flags.push(value_flag("initial-advertise-peer-urls", input::PEER_URL));
        }
        flags.extend(known.suggested_flags().into_iter().map(Argument::from));
        flags
    }

    fn peer_urls(&self) -> Argument {
        let local = self.local.filter(|_| !self.unknown.peer_urls);
        known_or(local.map(|local| local.peer_urls.join(",")), input::PEER_URL)
    }

    fn data_dir(&self) -> Argument {
        known_or(self.local.map(|local| absolute(&local.paths.data_dir)), input::DATA_DIR)
    }

    fn wal_dir(&self) -> Option<&Path> {
        Some(&self.local?.paths.wal.as_ref()?.wal_dir)
    }

    fn wal_flag(&self) -> Option<String> {
        self.wal_dir().map(|directory| path_flag("wal-dir", directory))
    }

    /// The separate WAL directory, unless it has no records and so is refused as a source.
    fn source_wal(&self) -> Option<&Path> {
        self.wal_dir().filter(|directory| wal_metadata(directory).is_some())
    }

    /// The archive that the advice is about, or else the first configured one.
    fn archive(&self, subject: Option<&str>) -> Argument {
        let first = self.context.cluster().and_then(|cluster| cluster.archives.first());
        path_or(subject.or(first.map(|archive| &*archive.place)), Input::ARCHIVE)
    }

    fn key_flags(&self, topic: Topic<'_>) -> Vec<Argument> {
        let ReadKeyOptions { identities, fingerprint } = self.keys;
        let mut flags = if topic.is_locked {
            vec![value_flag("identity", input::IDENTITY_FILE)]
        } else {
            identities.iter().map(|path| path_flag("identity", path).into()).collect()
        };
        flags.extend(fingerprint.map(|fingerprint| flag("fingerprint", fingerprint).into()));
        flags
    }
}

/// The file for a snapshot of one member. It has the ID, because a name may contain a slash.
fn snapshot_name(member: Option<&ObservedMember>) -> String {
    match member.and_then(|member| member.id) {
        Some(id) => format!("member-{id:x}.db"),
        None => "member.db".to_owned(),
    }
}
