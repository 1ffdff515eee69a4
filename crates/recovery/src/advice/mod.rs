//! Builds the commands that findings and the next action suggest.
//!
//! The checks are pure and know no flags, so a remedy names a command in braces, such as
//! `{replace}`. [`Advisor`] puts the complete command in its place. A value that cannot be known
//! is a word in capitals.

pub(crate) mod flags;
#[cfg(test)]
mod tests;

use crate::deployment::{adapt_remedies, named_endpoints};
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember};
use crate::member::data_dir::wal_metadata;
use crate::member::{LocalMember, MemberOptions};
use flags::{
    absolute, access_flags, config_flags, endpoints_flag, flag, host_flags, local_access,
    member_flags, path_flag,
};
use rekindle_ops::context::Context;
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::source::{SALVAGED_FILE, salvage_command};
use rekindle_os::command::ShellCommand;
use std::path::Path;

/// The circumstances of the command that gives advice.
pub(crate) struct Advisor<'a> {
    pub context: &'a Context,
    pub connect: &'a ConnectOptions,
    pub observed: &'a ObservedCluster,
    /// This host's etcd, if it belongs to the cluster.
    pub etcd: Option<&'a LocalEtcd>,
    /// This host's member, if it was resolved.
    pub local: Option<&'a LocalMember>,
    /// The flags that describe this host's member.
    pub member: &'a MemberOptions,
    /// The flags that read the archives.
    pub keys: &'a ReadKeyOptions,
}

/// What one piece of advice is about.
#[derive(Clone, Copy, Default)]
pub(crate) struct Topic<'a> {
    /// The label of a member. Without one, the advice is about this host's member.
    pub member: Option<&'a str>,
    /// See [`Finding::subject`].
    pub subject: Option<&'a str>,
    /// Whether the archive needs a private key that this host lacks.
    pub is_locked: bool,
}

impl Advisor<'_> {
    /// Completes the remedies. `is_owned` says whether a distribution owns etcd.
    pub(crate) fn complete(&self, findings: &mut [Finding], is_owned: bool) {
        if is_owned {
            adapt_remedies(findings);
        }
        let locked = findings.iter().filter(|finding| finding.kind == FindingKind::Encrypted);
        let locked: Vec<_> = locked.map(|finding| finding.subject.clone()).collect();
        for Finding { member, subject, remedy, .. } in findings {
            let is_locked = locked.contains(subject);
            let topic = Topic { member: member.as_deref(), subject: subject.as_deref(), is_locked };
            *remedy = self.fill(remedy, topic);
        }
    }

    /// Replaces the names in braces in one pass, so that a value may itself contain braces.
    pub(crate) fn fill(&self, template: &str, topic: Topic<'_>) -> String {
        let fill_piece = |piece: &str| {
            let (before, name) = piece.strip_suffix('}')?.rsplit_once('{')?;
            let command = self
                .cluster_command(name, topic)
                .or_else(|| self.recovery_command(name, topic))
                .or_else(|| self.archive_command(name, topic))
                .or_else(|| self.host_command(name, topic))?;
            Some(format!("{before}{command}"))
        };
        let pieces = template.split_inclusive('}');
        pieces.map(|piece| fill_piece(piece).unwrap_or_else(|| piece.to_owned())).collect()
    }

    fn cluster_command(&self, name: &str, topic: Topic<'_>) -> Option<ShellCommand> {
        let member = self.member_of(topic);
        let id = member.and_then(|member| member.id);
        let id = id.map_or_else(|| "MEMBER-ID".to_owned(), |id| format!("{id:x}"));
        let connected = |subcommand| self.rekindle(subcommand, self.named_endpoints());
        Some(match name {
            "check" => connected("check"),
            "deep-check" => connected("check").args(["--deep", "--force-hash-scan"]),
            "doctor" => connected("doctor"),
            "doctor-with-key" => connected("doctor")
                .args(member_flags(self.member))
                .arg(flag("identity", "IDENTITY-FILE")),
            "runbook" => connected("runbook"),
            "setup" => connected("init").arg("ARCHIVE"),
            "backup-now" => {
                ShellCommand::rekindle("agent backup-now --wait").args(config_flags(self.context))
            }
            "defragment" => connected("defragment"),
            "defragment-all" => {
                connected("defragment").args(["--free-bytes=1", "--free-percent=0"])
            }
            "save-member" => {
                let endpoint = member.and_then(|it| Some(&*it.best_probe()?.endpoint));
                let endpoint = flag("endpoints", endpoint.unwrap_or("MEMBER-URL"));
                let save = self.rekindle("save", Some(endpoint));
                save.arg("--allow-no-quorum").arg(snapshot_name(member))
            }
            "compact" => {
                let revision = self.observed.revision().map(|revision| revision.to_string());
                let revision = revision.as_deref().unwrap_or("REVISION");
                self.etcdctl().args(["compact", "--physical", revision])
            }
            "alarm-disarm" => self.etcdctl().args(["alarm", "disarm"]),
            "member-promote" => self.etcdctl().args(["member", "promote", &id]),
            "member-remove" => self.etcdctl().args(["member", "remove", &id]),
            "member-update" => {
                let urls = self.local.map(|local| local.peer_urls.join(","));
                let urls = flag("peer-urls", urls.as_deref().unwrap_or("PEER-URL"));
                self.etcdctl().args(["member", "update", &id, &urls])
            }
            _ => return None,
        })
    }

    fn recovery_command(&self, name: &str, topic: Topic<'_>) -> Option<ShellCommand> {
        let replace = || self.rekindle("replace", self.serving_endpoints());
        let recover = || {
            let command = self.rekindle("recover", self.named_endpoints());
            let command = command.args(self.key_flags(topic));
            let members = &self.observed.members;
            if self.local.is_some() && matches!(&**members, [only] if only.is_listed()) {
                return command.args(member_flags(self.member));
            }
            let members = members.iter().map(|member| (&member.name, &member.peer_urls));
            command.args(host_flags(self.context, members))
        };
        let from = |source: String| recover().location(source);
        Some(match name {
            "replace" => replace().args(member_flags(self.member)),
            "replace-elsewhere" => replace(),
            "replace-separated" => {
                let endpoints = self.observed.separated_peers.join(",");
                self.rekindle("replace", Some(flag("endpoints", endpoints)))
                    .args(member_flags(self.member))
            }
            "recover" => from(self.archive(Topic::default())),
            "recover-point" => from(format!("{}@POINT", self.archive(topic)))
                .args(["--from=backup", "--allow-healthy-cluster"]),
            "recover-snapshot" => from(self.archive(topic)).arg("--allow-healthy-cluster"),
            "recover-copy" => from("COPY".to_owned()).arg("--allow-healthy-cluster"),
            "recover-saved" => from(snapshot_name(self.member_of(topic))),
            "recover-resume" => from(self.archive(Topic::default()))
                .arg(flag("resume", topic.subject.unwrap_or("ID"))),
            _ => return None,
        })
    }

    fn archive_command(&self, name: &str, topic: Topic<'_>) -> Option<ShellCommand> {
        let archive = self.archive(topic);
        let on_archive = |subcommand| {
            ShellCommand::rekindle(subcommand).location(&archive).args(config_flags(self.context))
        };
        let reading = |subcommand| on_archive(subcommand).args(self.key_flags(topic));
        Some(match name {
            "save" => self.rekindle("save", self.named_endpoints()).location(&archive),
            "probe" => on_archive("archive probe"),
            "init" => on_archive("archive init").arg(flag("generate-keys", "NEW-KEY-FILE")),
            "import" => ShellCommand::rekindle("archive import")
                .arg("COPY")
                .location(&archive)
                .args(config_flags(self.context)),
            "list" => on_archive("archive list"),
            "records" => on_archive("records"),
            "verify" => reading("archive verify").arg("--level=proven"),
            "rekey" => reading("archive rekey").arg(flag("add", "PUBLIC-KEY")),
            "diff" => reading("diff").arg(snapshot_name(self.member_of(topic))),
            _ => return None,
        })
    }

    fn host_command(&self, name: &str, topic: Topic<'_>) -> Option<ShellCommand> {
        let paths = self.local.map(|local| &local.paths);
        let data_dir = paths.map_or_else(|| "DATA-DIR".to_owned(), |it| absolute(&it.data_dir));
        let wal = paths.and_then(|paths| paths.wal.as_ref());
        let wal = wal.map(|wal| path_flag("wal-dir", &wal.wal_dir));
        let file = Path::new(topic.subject.unwrap_or("FILE"));
        let moved = format!("{data_dir}.old");
        // A WAL directory without records is refused as a source.
        let source_wal = paths.and_then(|paths| Some(&paths.wal.as_ref()?.wal_dir));
        let source_wal = source_wal.filter(|directory| wal_metadata(directory).is_some());
        Some(match name {
            "salvage" => {
                let archive = self.context.cluster().and_then(|cluster| cluster.archives.first());
                salvage_command(Path::new(&data_dir))
                    .args(source_wal.map(|directory| path_flag("wal-dir", directory)))
                    .args(archive.map(|archive| flag("fill-from", &archive.place)))
                    .args(config_flags(self.context))
                    .args(archive.map(|_| self.key_flags(topic)).unwrap_or_default())
            }
            // The data directory itself may be a mount point.
            "move-data" => {
                ShellCommand::new("mv").args(["-T", &format!("{data_dir}/member"), &moved])
            }
            "restore-directory" | "restore-salvaged" => {
                let (source, source_wal) = match name {
                    "restore-salvaged" => (SALVAGED_FILE, None),
                    _ => (&*moved, source_wal),
                };
                let name = self.local.map_or("NAME", |local| &local.name);
                let urls = self.local.map_or(&[][..], |local| &local.peer_urls);
                let cluster: Vec<_> = urls.iter().map(|url| format!("{name}={url}")).collect();
                ShellCommand::rekindle("restore")
                    .arg(source)
                    .args(source_wal.map(|directory| path_flag("source-wal-dir", directory)))
                    .args([flag("data-dir", data_dir), flag("name", name)])
                    .args(wal)
                    .arg(flag("initial-advertise-peer-urls", urls.join(",")))
                    .arg(flag("initial-cluster", cluster.join(",")))
            }
            "status" => ShellCommand::rekindle("status").arg(data_dir).args(wal),
            "restore-resume" => ShellCommand::rekindle("restore")
                .arg(flag("data-dir", data_dir))
                .args(wal)
                .arg("--resume"),
            "remove-file" => ShellCommand::new("rm").location(file.display()),
            "chmod-data" => ShellCommand::new("chmod").arg("700").arg(data_dir),
            "chmod-key" => ShellCommand::new("chmod").arg("600").location(file.display()),
            "chown" => ShellCommand::new("chown")
                .args(["-R", &flag("reference", &data_dir), &data_dir])
                .location(file.display()),
            "move-up" => ShellCommand::new("mv")
                .arg("--backup=numbered")
                .location(file.display())
                .location(file.with_file_name("..").display()),
            _ => return None,
        })
    }

    /// A command that connects like the current one, but to `endpoints`.
    fn rekindle(&self, subcommand: &'static str, endpoints: Option<String>) -> ShellCommand {
        let ConnectOptions { from_manifest, local_etcd, .. } = self.connect;
        let access = match self.context.cluster() {
            Some(_) => access_flags(self.connect),
            // The local etcd supplies no certificates to a command that names its endpoints.
            None => access_flags(&self.access()),
        };
        ShellCommand::rekindle(subcommand)
            .args(config_flags(self.context))
            .args(endpoints)
            .args(access)
            .args(from_manifest.as_deref().map(|path| path_flag("from-manifest", path)))
            .args(local_etcd.as_ref().map(|which| flag("local-etcd", which)))
    }

    fn etcdctl(&self) -> ShellCommand {
        flags::etcdctl(self.serving_endpoints(), &self.access())
    }

    /// The connection settings from every source, including this host's etcd.
    fn access(&self) -> ConnectOptions {
        local_access(self.context, self.connect, self.etcd)
    }

    /// The endpoints that the user named outside the configuration.
    fn named_endpoints(&self) -> Option<String> {
        let is_configured = self.context.cluster().is_some() && self.connect.endpoints.is_none();
        let named = named_endpoints(self.context, self.connect).filter(|_| !is_configured);
        named.map(|list| flag("endpoints", list))
    }

    /// The endpoints of the healthy voting members. If there are none, all known endpoints.
    fn serving_endpoints(&self) -> Option<String> {
        let members = &self.observed.members;
        let serving = members.iter().filter(|it| it.is_voter && it.is_serving());
        let serving: Vec<_> = serving.filter_map(|it| Some(&*it.best_probe()?.endpoint)).collect();
        if serving.is_empty() {
            let urls = members.iter().flat_map(|member| &member.client_urls);
            return endpoints_flag(self.context, self.connect, urls, &[]);
        }
        Some(flag("endpoints", serving.join(",")))
    }

    fn member_of(&self, topic: Topic<'_>) -> Option<&ObservedMember> {
        let label = topic.member.or(self.local.map(|local| &*local.name))?;
        self.observed.members.iter().find(|member| member.label() == label)
    }

    /// The archive that the advice is about, or else the first configured one.
    fn archive(&self, topic: Topic<'_>) -> String {
        let first = self.context.cluster().and_then(|cluster| cluster.archives.first());
        topic.subject.or(first.map(|archive| &*archive.place)).unwrap_or("ARCHIVE").to_owned()
    }

    fn key_flags(&self, topic: Topic<'_>) -> Vec<String> {
        let ReadKeyOptions { identities, fingerprint } = self.keys;
        let mut flags = match topic.is_locked {
            true => vec![flag("identity", "IDENTITY-FILE")],
            false => identities.iter().map(|path| path_flag("identity", path)).collect(),
        };
        flags.extend(fingerprint.map(|fingerprint| flag("fingerprint", fingerprint)));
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
