//! Writes recovery instructions for the configured cluster.

mod commands;
#[cfg(test)]
mod tests;

use jiff::Timestamp;
use rekindle_archive::Archive;
use rekindle_client::MemberInfo;
use rekindle_config::Cluster;
use rekindle_etcd::digest::SnapshotDigest;
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::access::manifest::Manifest;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::text::group_digits;
use rekindle_ops::time::format_time;
use rekindle_protocol::exit::Code;
use std::fmt::Write;
use std::io::Read;
use std::path::{Path, PathBuf};

/// A blank for the reader to fill in.
const BLANK: &str = "______________________________";
/// Placeholders for values that are chosen during the recovery or differ between hosts.
const DATA_DIR_PLACEHOLDER: &str = "DATA-DIR";
const POINT_PLACEHOLDER: &str = "POINT";
const IDENTITY_PLACEHOLDER: &str = "IDENTITY-FILE";
/// Directory that holds static pod manifests while their pods must not run.
const STOPPED_MANIFESTS_DIR: &str = "/etc/kubernetes/stopped";

/// The runbook as Markdown. Facts that cannot be queried are left blank, with a warning.
///
/// # Errors
/// There is no configuration, the manifest or this program cannot be read, or the user interrupts.
pub fn runbook(context: &Context) -> Result<String, Failure> {
    let Some(cluster) = context.cluster() else {
        return Err(Failure::usage(
            "a runbook requires a configuration that describes the cluster",
        )
        .remedy("add --config FILE"));
    };
    let mut facts = RunbookFacts::from_config(context, cluster)?;
    facts.query_cluster()?;
    Ok(facts.render(&Executable::current()?))
}

const POST_RECOVERY_SECTION: &str = "
## After the recovery

- Run `etcdctl endpoint health --cluster` and `etcdctl endpoint hashkv --cluster`. All members must
  be healthy, with equal hashes.
- Kubernetes: run `kubectl get nodes`. Restart the components that cache cluster state
  (kube-controller-manager, kube-scheduler, kubelets, operators).
- Start the agents again (`systemctl start rekindle`), and check with `rekindle records` that
  backups have resumed.
- Keep the old data (`<data-dir>.before-...`) until you are sure that the recovery is complete.
";

/// A configured archive, with the result of opening it.
struct RunbookArchive<'a> {
    archive: &'a rekindle_config::Archive,
    opened: Result<Archive, Failure>,
}

impl<'a> RunbookArchive<'a> {
    fn open(archive: &'a rekindle_config::Archive) -> Self {
        Self { archive, opened: open_configured(archive) }
    }

    /// The storage flags that follow the archive's location in a command.
    fn store_flags(&self) -> String {
        let store = &self.archive.store;
        let mut flags = String::new();
        let mut add = |flag: &str, value: Option<String>| {
            flags += &value.map(|value| format!(" --{flag}={value}")).unwrap_or_default();
        };
        add("endpoint-url", store.endpoint_url.clone());
        add("region", store.region.clone());
        add("store-cacert", store.ca.as_ref().map(|path| path.display().to_string()));
        if store.virtual_host_style {
            flags += " --virtual-host-style";
        }
        flags
    }

    /// The `--identity` flag, if the archive is encrypted or could not be opened.
    fn identity_flag(&self) -> String {
        match (&self.opened, self.archive.identities.first()) {
            (Ok(opened), _) if !opened.is_encrypted() => String::new(),
            (_, Some(path)) => format!(" --identity={}", path.display()),
            (_, None) => format!(" --identity={IDENTITY_PLACEHOLDER}"),
        }
    }

    fn location(&self) -> &str {
        &self.archive.place
    }

    fn section(&self, context: &Context) -> String {
        let rekindle_config::Archive { name, place, store, identities, .. } = self.archive;
        let mut text = format!("\n## Archive {name}: `{place}`\n\n");
        let mut line = |what: &str| _ = writeln!(text, "- {what}");
        if let Some(url) = &store.endpoint_url {
            line(&format!(
                "Storage endpoint: {url}, region {}",
                store.region.as_deref().unwrap_or("none")
            ));
        }
        if place.contains("://") {
            let names: Vec<_> = store.variables.keys().cloned().collect();
            let names = if names.is_empty() {
                "the storage provider's environment variables".to_owned()
            } else {
                names.join(", ")
            };
            line(&format!("Credentials: {names}. Where they are stored: {BLANK}"));
        }
        let is_encrypted = match &self.opened {
            Ok(opened) => {
                line(&format!(
                    "Archive ID {}, key fingerprint {}",
                    opened.id(),
                    opened.fingerprint()
                ));
                if let Some(base) =
                    opened.list().ok().and_then(|listing| listing.bases.last().cloned())
                {
                    let facts = &base.header.facts;
                    let (revision, at) =
                        (group_digits(facts.last.get()), format_time(facts.state_at));
                    line(&format!(
                        "Newest base backup at the time of printing: revision {revision}, taken \
                         at {at}"
                    ));
                }
                opened.is_encrypted()
            }
            Err(failure) => {
                line(&format!(
                    "**The archive could not be read at the time of printing**: {}",
                    failure.message
                ));
                line(&format!("Archive ID {BLANK}, key fingerprint {BLANK}"));
                line(&format!(
                    "Is the archive encrypted (yes or no)? {BLANK}. If yes, you need a private \
                     key, as described in the next item."
                ));
                true
            }
        };
        if !is_encrypted {
            line("Not encrypted: anyone who can read this location can restore from it");
            return text;
        }
        line("Encrypted: a restore is impossible without one of these private keys");
        let unlocked = self
            .opened
            .clone()
            .and_then(|opened| unlock(context, opened, &ReadKeyOptions::default()));
        for recipient in unlocked.as_ref().map(Archive::recipients).unwrap_or_default() {
            let _ =
                writeln!(text, "  - the private key for recipient {recipient} is kept at: {BLANK}");
        }
        for path in identities {
            let _ = writeln!(text, "  - on this host: `{}`", path.display());
        }
        let _ = writeln!(text, "  - other copies: {BLANK}");
        text
    }
}

/// The facts for the runbook. Missing facts are printed as blanks.
struct RunbookFacts<'a> {
    context: &'a Context,
    cluster: &'a Cluster,
    archives: Vec<RunbookArchive<'a>>,
    id: Option<u64>,
    members: Vec<MemberInfo>,
    version: Option<String>,
    manifest: Option<(PathBuf, Manifest)>,
}

impl<'a> RunbookFacts<'a> {
    /// Reads the manifest and opens the archives, without contacting the cluster.
    fn from_config(context: &'a Context, cluster: &'a Cluster) -> Result<Self, Failure> {
        let manifest = cluster.manifest.clone();
        let manifest = manifest.map(|path| Manifest::read(&path).map(|read| (path, read)));
        Ok(Self {
            context,
            cluster,
            archives: cluster.archives.iter().map(RunbookArchive::open).collect(),
            id: None,
            members: Vec::new(),
            version: None,
            manifest: manifest.transpose()?,
        })
    }

    /// Adds the cluster's ID, members and version. An unreachable cluster is only a warning.
    fn query_cluster(&mut self) -> Result<(), Failure> {
        let calls = self.context.calls()?;
        let client = connect(self.context, &ConnectOptions::default())?.client;
        match calls.wait(client.member_list()) {
            Ok(mut listed) => {
                listed.members.sort_by(|a, b| a.name.cmp(&b.name));
                (self.id, self.members) = (Some(listed.header.cluster_id), listed.members);
                let first = client.members().first();
                let status = first.map(|member| calls.wait(member.status()));
                self.version = status.and_then(Result::ok).map(|status| status.version);
            }
            Err(failure) if failure.code == Code::Interrupted => return Err(failure),
            Err(failure) => {
                self.context
                    .warn(format!("cannot get the cluster's member list: {}", failure.message));
            }
        }
        Ok(())
    }

    fn render(&self, executable: &Executable) -> String {
        let mut text = self.header(executable);
        for source in &self.archives {
            text += &source.section(self.context);
        }
        text += &self.snapshots_section();
        text += &self.replace_section();
        text += &self.all_members_section();
        text += &self.host_files_section();
        text + POST_RECOVERY_SECTION
    }

    /// The facts that could not be queried, which the reader must fill in.
    fn missing_facts(&self) -> Vec<String> {
        let mut missing = Vec::new();
        if self.members.is_empty() {
            missing.push("the cluster's member list".to_owned());
        }
        for source in self.archives.iter().filter(|source| source.opened.is_err()) {
            missing.push(format!("the keys of {}", source.location()));
        }
        missing
    }

    fn header(&self, executable: &Executable) -> String {
        let name = &self.cluster.name;
        let now = Timestamp::now().strftime("%Y-%m-%d %H:%M UTC");
        let id = self.id.map_or_else(|| BLANK.to_owned(), |id| format!("{id:x}"));
        let version = self.version.clone().unwrap_or_else(|| BLANK.to_owned());
        let Executable { path: program, digest } = executable;
        let mut text = format!("# Disaster recovery runbook for {name}\n\n");
        let missing = self.missing_facts();
        if !missing.is_empty() {
            let missing = missing.join(", ");
            self.context.warn(format!("the runbook is incomplete: could not read {missing}"));
            let _ = writeln!(
                text,
                "**This runbook is incomplete**: could not read {missing}. Fill in the blanks, or \
                 print the runbook again when everything is reachable.\n"
            );
        }
        let _ = write!(
            text,
            "Printed at {now}. Cluster ID {id}, etcd {version}. Program: rekindle {}, {program}, \
             SHA-256\n{digest}.\nEmergency contact: {BLANK}\n\n## Members\n\n| Name | ID | Peer \
             URLs | Client URLs |\n|---|---|---|---|\n",
            env!("CARGO_PKG_VERSION"),
        );
        for member in &self.members {
            let MemberInfo { name, id, peer_urls, client_urls, .. } = member;
            let (peers, clients) = (peer_urls.join(" "), client_urls.join(" "));
            let _ = writeln!(text, "| {name} | {id:x} | {peers} | {clients} |");
        }
        if self.members.is_empty() {
            (0..3).for_each(|_| _ = writeln!(text, "| {BLANK} | | {BLANK} | {BLANK} |"));
        }
        if self.data_dir() == DATA_DIR_PLACEHOLDER {
            let _ = writeln!(
                text,
                "\n{DATA_DIR_PLACEHOLDER} below is etcd's data directory (`--data-dir` or `ETCD_DATA_DIR` of \
                 the running etcd): {BLANK}"
            );
        }
        text
    }

    fn snapshots_section(&self) -> String {
        let (plain, encrypted): (Vec<_>, Vec<_>) =
            self.cluster.snapshots.iter().partition(|job| job.recipients.is_empty());
        let mut text = String::new();
        if !plain.is_empty() {
            text += "\n## Plain snapshots\n\nRestore these with `rekindle restore` or `etcdutl \
                 snapshot restore`. No key is needed.\n\n";
            plain
                .iter()
                .flat_map(|job| &job.to)
                .for_each(|place| _ = writeln!(text, "- `{place}`"));
        }
        if !encrypted.is_empty() {
            let _ = writeln!(
                text,
                "\n## Encrypted snapshots\n\nRestore with `rekindle restore --identity={IDENTITY_PLACEHOLDER}`. For `etcdutl`, first run \
                 `age -d -i {IDENTITY_PLACEHOLDER}`.\nThe private key is kept at: {BLANK}\n"
            );
        }
        for job in encrypted {
            let keys = job.recipients.join(", ");
            job.to.iter().for_each(|place| _ = writeln!(text, "- `{place}`, encrypted to {keys}"));
        }
        text
    }

    fn initial_cluster(&self) -> String {
        let of_member = |member: &MemberInfo| {
            let name = &member.name;
            member.peer_urls.iter().map(move |url| format!("{name}={url}")).collect::<Vec<_>>()
        };
        let all: Vec<_> = self.members.iter().flat_map(of_member).collect();
        if all.is_empty() { format!("NAME=PEER-URL,...{BLANK}") } else { all.join(",") }
    }

    fn data_dir(&self) -> String {
        let path = self.manifest.as_ref().and_then(|(_, read)| read.path_flag("data-dir"));
        let path = path.or_else(|| Some(self.cluster.member.as_ref()?.data_dir.clone()));
        path.map_or_else(|| DATA_DIR_PLACEHOLDER.to_owned(), |path| path.display().to_string())
    }

    /// The section on recovering all members. The commands differ only in the member name, so that
    /// all hosts restore the same cluster.
    fn all_members_section(&self) -> String {
        let mut text = "\n## The quorum is lost, or the data is wrong\n\n".to_owned();
        text += &self.recover_section();
        text += "1. Stop the agent on every host that runs one: `systemctl stop rekindle`. Existing \
             backups are kept.\n";
        text += "2. **Choose one restore point and use it on every host.** To list the restore \
             points:\n\n";
        for source in &self.archives {
            let (place, store) = (source.location(), source.store_flags());
            let _ = writeln!(text, "       rekindle archive list {place}{store}");
        }
        let _ = writeln!(
            text,
            "\n   {POINT_PLACEHOLDER} below is `latest`, a revision, or a time such as `2026-11-20T10:00:00Z`: {BLANK}"
        );
        text += "3. On every host, stop etcd and the clients that write to it:\n\n";
        match &self.manifest {
            Some((path, _)) => self.write_static_pod_steps(&mut text, path),
            None => self.write_systemd_steps(&mut text),
        }
        text += "\nExisting data is moved aside, not deleted. If a restore is interrupted, see \
             `rekindle restore --help` to resume or roll it back.\n";
        text
    }

    fn write_static_pod_steps(&self, text: &mut String, path: &Path) {
        let directory = path.parent().unwrap_or(Path::new("/")).display();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let path = path.display();
        let initial = self.initial_cluster();
        let _ = write!(
            text,
            "       mkdir -p {STOPPED_MANIFESTS_DIR}\n       mv {directory}/kube-apiserver.yaml {path} \
             {STOPPED_MANIFESTS_DIR}/\n       pgrep -x etcd   # repeat until it prints nothing\n\n4. Restore on \
             every host:\n\n"
        );
        self.write_restore_commands(
            text,
            &[format!(
                "--from-manifest={STOPPED_MANIFESTS_DIR}/{file} --initial-cluster={initial}"
            )],
        );
        let _ = write!(
            text,
            "\n5. On every host, start etcd first and then the API server:\n\n       mv \
             {STOPPED_MANIFESTS_DIR}/{file} {path}\n       mv {STOPPED_MANIFESTS_DIR}/kube-apiserver.yaml {directory}/\n"
        );
    }

    fn write_systemd_steps(&self, text: &mut String) {
        let (initial, data_dir) = (self.initial_cluster(), self.data_dir());
        let wal = self.cluster.member.as_ref().and_then(|member| member.wal_dir.as_ref());
        let wal = wal.map(|path| format!(" --wal-dir={}", path.display())).unwrap_or_default();
        let (stop, start) = self.stop_start_commands();
        let flags = |name: &str, urls: &str| {
            format!(
                "--name={name} --initial-cluster={initial} --initial-advertise-peer-urls={urls} --data-dir={data_dir}{wal}"
            )
        };
        let mut all: Vec<_> = self
            .members
            .iter()
            .map(|member| flags(&member.name, &member.peer_urls.join(",")))
            .collect();
        if all.is_empty() {
            all.push(flags("NAME", "PEER-URL"));
        }
        let _ = write!(
            text,
            "       {stop}\n\n4. On each host, run the command with that member's name:\n\n"
        );
        self.write_restore_commands(text, &all);
        let _ = write!(text, "\n5. Start etcd on every host:\n\n       {start}\n");
    }

    /// Writes the restore commands for every archive, because any of them may be the only one left.
    fn write_restore_commands(&self, text: &mut String, flags: &[String]) {
        let mut all: Vec<_> = self
            .archives
            .iter()
            .map(|source| {
                let name = format!("archive {}", source.archive.name);
                let from =
                    format!("{}@{POINT_PLACEHOLDER}{}", source.location(), source.store_flags());
                (name, from, source.identity_flag())
            })
            .collect();
        if all.is_empty() {
            for (name, is_plain) in [("a snapshot", true), ("an encrypted snapshot", false)] {
                if self.cluster.snapshots.iter().any(|job| job.recipients.is_empty() == is_plain) {
                    let identity = if is_plain {
                        String::new()
                    } else {
                        format!(" --identity={IDENTITY_PLACEHOLDER}")
                    };
                    all.push((name.to_owned(), "SNAPSHOT-FILE".to_owned(), identity));
                }
            }
        }
        for (number, (name, from, identity)) in all.iter().enumerate() {
            let intro = if number == 0 { "From" } else { "\n   Or, if that is unavailable, from" };
            let intro = if number == 0 { format!("   {intro}") } else { intro.to_owned() };
            let _ = writeln!(text, "{intro} {name}:\n");
            for flags in flags {
                let _ = writeln!(text, "       rekindle restore {from} {flags}{identity}");
            }
        }
    }

    fn host_files_section(&self) -> String {
        let with_files = self.archives.iter().filter(|source| source.archive.host_files.is_some());
        let lines: String = with_files
            .map(|source| {
                let (place, store, identity) =
                    (source.location(), source.store_flags(), source.identity_flag());
                format!("    rekindle restore-files {place}{store} --host=NAME --to=/{identity}\n")
            })
            .collect();
        if lines.is_empty() {
            return String::new();
        }
        format!(
            "\n## A host is lost: restore certificates, manifests and \
                 configuration\n\n{lines}\nOmit `--host` and `--to` to list the hosts that have \
                 backups. Use `--diff` instead of `--to` to show the differences.\n"
        )
    }
}

/// The path and SHA-256 of the running executable.
struct Executable {
    path: String,
    digest: String,
}

impl Executable {
    fn current() -> Result<Self, Failure> {
        let path = std::env::current_exe().map_err(|error| {
            Failure::io("locating", Path::new("the rekindle executable"), &error)
        })?;
        let failure = |error| Failure::io("reading", &path, &error);
        let mut file = std::fs::File::open(&path).map_err(failure)?;
        let (mut digest, mut buffer) = (SnapshotDigest::new(), vec![0; 1 << 20]);
        loop {
            let read = file.read(&mut buffer).map_err(failure)?;
            if read == 0 {
                break;
            }
            digest.update(buffer.get(..read).unwrap_or_default());
        }
        Ok(Self { path: path.display().to_string(), digest: digest.of_all().to_string() })
    }
}
