//! Writes recovery instructions for a configured or discovered cluster.

mod commands;
mod markdown;
mod source;
mod stateful_set;
#[cfg(test)]
mod tests;

pub(crate) use source::default_procedure_values;

use crate::advice::flags::{
    absolute, config_flags, endpoints_flag, etcdctl, flag, known_or, local_access, sole_member,
    value_flag,
};
use crate::deployment::{named_endpoints, owner, related_etcd};
use crate::remedy::input;
use clap::Args;
use jiff::Timestamp;
use markdown::{code, plain};
use rekindle_archive::Archive;
use rekindle_archive::points::{Catalog, CurrentBackups};
use rekindle_client::MemberInfo;
use rekindle_config::Cluster;
use rekindle_datadir::SnapshotDigest;
use rekindle_ops::access::archive::{
    open_archive_at, open_configured, try_open_archive_or_snapshot,
};
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::access::snapshots::job_encrypts;
use rekindle_ops::local_etcd::procedure::{self, Procedure};
use rekindle_ops::local_etcd::{LocalEtcd, Supervisor};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions, StorageOptions};
use rekindle_ops::runtime::text::group_digits;
use rekindle_ops::runtime::time::format_time;
use rekindle_ops::source::{ambiguity_failure, split_entry};
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Argument;
use source::{SourceArgs, split_source};
use std::fmt::Write;
use std::io::Read;
use std::path::Path;

/// A blank for the reader to fill in.
const BLANK: &str = "______________________________";
/// Directory that holds static pod manifests while their pods must not run.
const STOPPED_MANIFESTS_DIR: &str = "/etc/kubernetes/stopped";

/// The options of [`runbook`].
#[derive(Clone, Debug, Default, Args)]
pub struct RunbookOptions {
    /// Backup for the commands: ARCHIVE, ARCHIVE@POINT, @POINT, a snapshot or a data directory
    /// [default: the configured archives, and a placeholder for the point]
    pub source: Option<String>,
    /// Print the procedure of this distribution: k3s, rke2, k0s, openshift, kops or talos [default:
    /// the one found on this host]
    #[arg(long, value_name = "NAME")]
    pub distribution: Option<String>,
    /// The connection to the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// The runbook as Markdown. Facts that cannot be queried are left blank, with a warning.
///
/// # Errors
/// Nothing identifies a cluster, an option is invalid, the selected etcd or this program cannot be
/// read, or the user interrupts.
pub fn runbook(context: &Context, options: &RunbookOptions) -> Result<String, Failure> {
    let mut facts = RunbookFacts::new(context, options)?;
    facts.inspect()?;
    Ok(facts.render(&Executable::current()?))
}

fn named_procedure(name: &str) -> Result<&'static Procedure, Failure> {
    Procedure::named(name).ok_or_else(|| {
        let names = procedure::ALL.map(|procedure| procedure.name).join(", ");
        Failure::usage(format!("unknown distribution {name}")).remedy(format!(
            "use one of {names}, or omit --distribution if none of them manages etcd"
        ))
    })
}

/// Whether `location` is a snapshot or a data directory. An unreachable or missing location counts
/// as an archive.
fn is_file_source(context: &Context, location: &str) -> bool {
    let opened = try_open_archive_or_snapshot(context, location, &StorageOptions::default());
    let path = Path::new(split_entry(location).0);
    let exists = || {
        if path.is_dir() {
            path.read_dir().is_ok_and(|mut it| it.next().is_some())
        } else {
            path.exists()
        }
    };
    matches!(opened, Ok(None)) && (location.contains("://") || exists())
}

const POST_RECOVERY_ITEMS: &str = "
- Kubernetes: run `kubectl get nodes`. Restart the components that cache cluster state
  (kube-controller-manager, kube-scheduler, kubelets, operators).
- Keep the old data (`<data-dir>.before-...`) until you are sure that the recovery is complete.
";

/// An archive, with the result of opening it.
struct RunbookArchive<'a> {
    args: SourceArgs,
    /// `None` if only the command line names the archive.
    configured: Option<&'a rekindle_config::Archive>,
    opened: Result<Archive, Failure>,
}

impl<'a> RunbookArchive<'a> {
    fn open(archive: &'a rekindle_config::Archive) -> Self {
        let opened = open_configured(archive);
        Self { args: SourceArgs::configured(archive, &opened), configured: Some(archive), opened }
    }

    fn open_at(context: &Context, location: &str) -> Self {
        let opened = open_archive_at(context, location, &StorageOptions::default());
        let is_encrypted = opened.as_ref().is_ok_and(Archive::is_encrypted);
        let identity = is_encrypted.then(|| value_flag("identity", input::IDENTITY_FILE));
        Self { args: SourceArgs { identity, ..SourceArgs::at(location) }, configured: None, opened }
    }

    fn location(&self) -> &str {
        self.args.location.as_deref().unwrap_or_default()
    }

    /// The section's heading, and its items on the storage.
    fn storage(&self) -> String {
        let name = self.configured.map(|it| format!(" {}", plain(&it.name))).unwrap_or_default();
        let mut text = format!("\n## Archive{name}: {}\n\n", code(self.location()));
        let store = self.configured.map(|archive| &archive.store);
        if let Some(url) = store.and_then(|store| store.endpoint_url.as_deref()) {
            let region = plain(store.and_then(|store| store.region.as_deref()).unwrap_or("none"));
            let _ = writeln!(text, "- Storage endpoint: {}, region {region}", plain(url));
        }
        if self.location().contains("://") {
            let names: Vec<_> = store.iter().flat_map(|it| it.variables.keys()).cloned().collect();
            let names = match names.is_empty() {
                true => "the storage provider's environment variables".to_owned(),
                false => plain(&names.join(", ")),
            };
            let _ = writeln!(text, "- Credentials: {names}. Where they are stored: {BLANK}");
        }
        text
    }

    /// Why a restore of `latest` would be refused, with the candidates.
    fn ambiguity(&self, context: &Context) -> Option<String> {
        let opened = self.opened.as_ref().ok()?;
        let keys = ReadKeyOptions::default();
        let unlocked = opened.is_encrypted().then(|| unlock(context, opened.clone(), &keys).ok());
        let archive = unlocked.flatten().unwrap_or_else(|| opened.clone());
        let catalog = Catalog::read(&archive).ok()?;
        let current =
            CurrentBackups::of(&catalog, None, rekindle_ops::runtime::time::now()).ok()??;
        Some(ambiguity_failure(context, archive.store().location(), &current.ambiguity?).message)
    }

    /// The newest base backup, as an item of the archive's section.
    fn newest_base(opened: &Archive) -> Option<String> {
        let listing = opened.list().ok()?;
        let facts = &listing.bases.last()?.header.facts;
        let (revision, at) = (group_digits(facts.last.get()), format_time(facts.state_at));
        Some(format!(
            "Newest base backup at the time of printing: revision {revision}, taken at {at}"
        ))
    }

    fn section(&self, context: &Context) -> String {
        let mut text = self.storage();
        let mut line = |what: &str| _ = writeln!(text, "- {what}");
        let is_encrypted = match &self.opened {
            Ok(opened) => {
                line(&format!(
                    "Archive ID {}, key fingerprint {}",
                    opened.id(),
                    opened.fingerprint()
                ));
                if let Some(newest) = Self::newest_base(opened) {
                    line(&newest);
                }
                opened.is_encrypted()
            }
            Err(failure) => {
                line(&format!(
                    "**The archive could not be read at the time of printing**: {}",
                    plain(&failure.message)
                ));
                line(&format!("Archive ID {BLANK}, key fingerprint {BLANK}"));
                line(&format!(
                    "Is the archive encrypted (yes or no)? {BLANK}. If yes, you need a private \
                     key for `--identity`, as described in the next item."
                ));
                true
            }
        };
        if let Some(why) = self.ambiguity(context) {
            let why = why.split("\n  ").map(plain).collect::<Vec<_>>().join("\n  - ");
            line(&format!("**At the time of printing, a restore required a choice**: {why}"));
        }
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
            let _ = writeln!(
                text,
                "  - the private key for public key {recipient} is kept at: {BLANK}"
            );
        }
        for path in self.configured.iter().flat_map(|archive| &archive.identities) {
            let _ = writeln!(text, "  - on this host: {}", code(&path.to_string_lossy()));
        }
        let _ = writeln!(text, "  - other copies: {BLANK}");
        text
    }
}

/// The facts for the runbook. Missing facts are printed as blanks.
struct RunbookFacts<'a> {
    context: &'a Context,
    connect: &'a ConnectOptions,
    cluster: Option<&'a Cluster>,
    /// The configured archives, and the one that the command line names.
    archives: Vec<RunbookArchive<'a>>,
    /// The backups that the commands name. There is at least one.
    sources: Vec<SourceArgs>,
    /// The chosen restore point. `None` if the reader chooses it.
    point: Option<&'a str>,
    id: Option<u64>,
    members: Vec<MemberInfo>,
    version: Option<String>,
    /// This host's etcd, if it belongs to the cluster.
    etcd: Option<LocalEtcd>,
    /// The procedure of the distribution that owns etcd.
    procedure: Option<&'static Procedure>,
}

impl<'a> RunbookFacts<'a> {
    /// Opens the archives, without inspecting the host or the cluster.
    fn new(context: &'a Context, options: &'a RunbookOptions) -> Result<Self, Failure> {
        let procedure = options.distribution.as_deref().map(named_procedure).transpose()?;
        let source = options.source.as_deref().map(split_source).transpose()?;
        let (location, point) = source.unwrap_or_default();
        let cluster = context.cluster();
        let configured = cluster.into_iter().flat_map(|cluster| &cluster.archives);
        let mut archives: Vec<_> = configured.map(RunbookArchive::open).collect();
        // The commands are run later, in another working directory.
        let full =
            |it: &str| if it.contains("://") { it.to_owned() } else { absolute(it.as_ref()) };
        let location = location.map(full);
        let is_chosen = |archive: &RunbookArchive<'_>| {
            location.as_ref().is_none_or(|it| Path::new(it) == Path::new(&full(archive.location())))
        };
        let mut sources: Vec<_> =
            archives.iter().filter(|it| is_chosen(it)).map(|it| it.args.clone()).collect();
        match location.as_deref().filter(|_| sources.is_empty()) {
            Some(location) if point.is_none() && is_file_source(context, location) => {
                sources.push(SourceArgs::file(context, location));
            }
            Some(location) => {
                let archive = RunbookArchive::open_at(context, location);
                sources.push(archive.args.clone());
                archives.push(archive);
            }
            None if sources.is_empty() => sources = SourceArgs::snapshots(context),
            None => {}
        }
        if sources.is_empty() {
            sources.push(SourceArgs::unknown());
        }
        Ok(Self {
            context,
            connect: &options.connect,
            cluster,
            archives,
            sources,
            point,
            id: None,
            members: Vec::new(),
            version: None,
            etcd: None,
            procedure,
        })
    }

    /// Adds this host's etcd and the facts that the cluster reports.
    fn inspect(&mut self) -> Result<(), Failure> {
        let has_endpoints = named_endpoints(self.context, self.connect).is_some();
        if has_endpoints {
            self.query_cluster()?;
        }
        let is_selected = self.connect.from_manifest.is_some()
            || self.connect.local_etcd.is_some()
            || self.cluster.is_some_and(|cluster| cluster.manifest.is_some());
        let is_described = has_endpoints || self.cluster.is_some() || self.procedure.is_some();
        let peer_urls = self.members.iter().flat_map(|member| &member.peer_urls);
        self.etcd = match related_etcd(self.context, self.connect, None, peer_urls) {
            Err(_) if is_described && !is_selected => None,
            found => found?,
        };
        match self.procedure {
            // The runbook may be for another cluster than this host's.
            Some(named) if !is_selected => {
                self.etcd.take_if(|etcd| etcd.distribution.procedure != Some(named));
            }
            Some(_) => {}
            None => self.procedure = owner(self.context, self.connect, self.etcd.as_ref()),
        }
        if self.etcd.is_none() && self.procedure.is_none() && !is_described {
            return Err(Failure::usage("cannot print a runbook: no etcd was found on this host")
                .remedy("add --config FILE, --endpoints URL or --distribution NAME"));
        }
        if !has_endpoints && (self.etcd.is_some() || self.cluster.is_some()) {
            self.query_cluster()?;
        }
        Ok(())
    }

    /// Adds the cluster's ID, members and version. An unreachable cluster is only a warning.
    fn query_cluster(&mut self) -> Result<(), Failure> {
        let calls = self.context.calls()?;
        let client = match connect(self.context, self.connect) {
            Ok(connection) => connection.client,
            // For example, the certificates were lost with the data.
            Err(failure) => {
                self.context.warn(format!("cannot connect to the cluster: {}", failure.message));
                return Ok(());
            }
        };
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
        if self.cluster.is_none() && self.source_archives().any(|it| it.location.is_none()) {
            let archive = Input::ARCHIVE.name;
            let _ = write!(
                text,
                "\n## Archive\n\n- Path or URL ({archive}): {BLANK}\n- If the archive is \
                 encrypted, add `--identity=FILE` to the commands. The private key is kept at: \
                 {BLANK}\n"
            );
        }
        if let Some(sections) = self.stateful_set_sections().filter(|_| self.procedure.is_none()) {
            return text + &sections;
        }
        match self.procedure {
            Some(procedure) => text += &self.distribution_sections(procedure),
            None => text += &(self.replace_section() + &self.all_members_section()),
        }
        text += &self.host_files_section();
        text + &self.post_recovery_section()
    }

    fn post_recovery_section(&self) -> String {
        let records = match self.source_archives().next().filter(|_| self.cluster.is_none()) {
            Some(source) => source.command("records"),
            None => ShellCommand::rekindle("records").args(config_flags(self.context)),
        };
        let urls = self.members.iter().flat_map(|member| &member.client_urls);
        let endpoints = endpoints_flag(self.context, self.connect, urls, &[]);
        let access = local_access(self.context, self.connect, self.etcd.as_ref());
        let [health, hashes] = ["health", "hashkv"].map(|check| {
            etcdctl(endpoints.clone(), &access).args(["endpoint", check, "--cluster"])
        });
        format!(
            "\n## After the recovery\n\n- All members must be healthy, with equal hashes:\n\n      \
             {health}\n      {hashes}\n\n- Start the agents again (`systemctl start rekindle`), and \
             check that backups have resumed:\n\n      {records}\n{POST_RECOVERY_ITEMS}"
        )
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
        let name = plain(self.cluster.map_or("etcd", |cluster| &cluster.name));
        let now = Timestamp::now().strftime("%Y-%m-%d %H:%M UTC");
        let id = self.id.map_or_else(|| BLANK.to_owned(), |id| format!("{id:x}"));
        let version = plain(self.version.as_deref().unwrap_or(BLANK));
        let (program, digest) = (plain(&executable.path), &executable.digest);
        let mut text = format!("# Disaster recovery runbook for {name}\n\n");
        let missing = self.missing_facts();
        if !missing.is_empty() {
            let missing = missing.join(", ");
            self.context.warn(format!("the runbook is incomplete: could not read {missing}"));
            let missing = plain(&missing);
            let _ = writeln!(
                text,
                "**This runbook is incomplete**: could not read {missing}. Fill in the blanks, or \
                 print the runbook again when everything is reachable.\n"
            );
        }
        let _ = write!(
            text,
            "Printed at {now}. Cluster ID {id}, etcd {version}. Rekindle {}. Its binary \
             ({program}) has the SHA-256\n{digest}.\nEmergency contact: {BLANK}\n\n## \
             Members\n\n| Name | ID | Peer URLs | Client URLs |\n|---|---|---|---|\n",
            env!("CARGO_PKG_VERSION"),
        );
        for member in &self.members {
            let MemberInfo { name, id, peer_urls, client_urls, .. } = member;
            let [name, peers, clients] =
                [name, &peer_urls.join(" "), &client_urls.join(" ")].map(|it| plain(it));
            let _ = writeln!(text, "| {name} | {id:x} | {peers} | {clients} |");
        }
        if self.members.is_empty() {
            (0..3).for_each(|_| _ = writeln!(text, "| {BLANK} | | {BLANK} | {BLANK} |"));
        }
        if self.procedure.is_none()
            && let Argument::Input { input, .. } = self.data_dir()
        {
            let _ = writeln!(
                text,
                "\n{input} below is etcd's data directory (`--data-dir` or `ETCD_DATA_DIR` of the \
                 running etcd). Write it here: {BLANK}"
            );
        }
        text
    }

    /// The sources that have restore points.
    fn source_archives(&self) -> impl Iterator<Item = &SourceArgs> {
        self.sources.iter().filter(|source| source.is_archive)
    }

    fn snapshot_jobs(&self) -> impl Iterator<Item = &rekindle_config::Snapshots> {
        self.cluster.into_iter().flat_map(|cluster| &cluster.snapshots)
    }

    fn snapshots_section(&self) -> String {
        let destinations =
            self.snapshot_jobs().flat_map(|job| job.to.iter().map(move |to| (job, to)));
        let (encrypted, unencrypted): (Vec<_>, Vec<_>) =
            destinations.partition(|(job, to)| job_encrypts(self.context, job, to));
        let mut text = String::new();
        if !unencrypted.is_empty() {
            text += "\n## Plain snapshots\n\nRestore these with `rekindle restore` or `etcdutl \
                 snapshot restore`. No key is needed.\n\n";
            for (_, place) in unencrypted {
                let _ = writeln!(text, "- {}", code(place));
            }
        }
        if !encrypted.is_empty() {
            let identity = input::IDENTITY_FILE.name;
            let _ = writeln!(
                text,
                "\n## Encrypted snapshots\n\nRestore with `rekindle restore \
                 --identity={identity}`. For `etcdutl`, first run `age -d -i {identity}`.\nThe \
                 private key is kept at: {BLANK}\n"
            );
        }
        for (job, place) in encrypted {
            let keys = if job.recipients.is_empty() {
                "the recipients of the encrypted archives".to_owned()
            } else {
                plain(&job.recipients.join(", "))
            };
            let _ = writeln!(text, "- {}, encrypted to {keys}", code(place));
        }
        text
    }

    fn initial_cluster_flag(&self) -> Argument {
        let mut peers: Vec<_> =
            self.members.iter().map(|member| (&member.name, &member.peer_urls)).collect();
        let is_complete = !peers.is_empty() || sole_member(self.context).is_some();
        if peers.is_empty() {
            peers.extend(self.member().map(|member| (&member.name, &member.peer_urls)));
        }
        let mut known = String::new();
        for (name, urls) in peers {
            known.extend(urls.iter().map(|url| format!("{name}={url},")));
        }
        if is_complete {
            return flag("initial-cluster", known.trim_end_matches(',')).into();
        }
        value_flag("initial-cluster", input::OTHER_MEMBERS.between(&known, BLANK))
    }

    /// The configuration's description of this host's member.
    fn member(&self) -> Option<&rekindle_config::LocalMember> {
        self.cluster?.member.as_ref()
    }

    fn manifest(&self) -> Option<&Path> {
        match &self.etcd.as_ref()?.supervisor {
            Supervisor::StaticPod { manifest } => Some(manifest),
            _ => None,
        }
    }

    /// Whether etcd runs here without a unit or a manifest, as in a container.
    fn is_manager_unknown(&self) -> bool {
        self.member().is_none()
            && self.etcd.as_ref().is_some_and(|it| it.supervisor == Supervisor::Unknown)
    }

    /// etcd's unit, if the commands can read the member's settings from it.
    fn discovered_unit(&self) -> Option<&str> {
        match &self.etcd.as_ref()?.supervisor {
            Supervisor::Systemd { unit } if self.member().is_none() => Some(unit),
            _ => None,
        }
    }

    fn data_dir(&self) -> Argument {
        let path = self.member().map(|member| member.data_dir.clone());
        let path = path.or_else(|| self.etcd.as_ref()?.path_flag("data-dir"));
        known_or(path.as_deref().map(absolute), input::DATA_DIR)
    }

    /// The commands that list the restore points, and the choice among them.
    fn restore_point_choice(&self) -> String {
        let mut text = String::new();
        for source in &self.sources {
            let _ = writeln!(text, "       {}", source.command("archive list"));
        }
        let placeholder = input::POINT.name;
        let _ = match self.point {
            None => writeln!(
                text,
                "\n   {placeholder} below is `latest`, a revision, or a time such as \
                 `2026-11-20T10:00:00Z`. Write your choice here: {BLANK}"
            ),
            Some(point) => {
                writeln!(text, "\n   The commands below use the restore point {}.", code(point))
            }
        };
        text
    }

    /// The section on recovering all members. The commands differ only in the member name, so that
    /// all hosts restore the same cluster.
    fn all_members_section(&self) -> String {
        let mut text = "\n## The quorum is lost, or the data is wrong\n\n".to_owned();
        text += &self.recover_section();
        text += "1. Stop the agent on every host that runs one: `systemctl stop rekindle`. Existing \
             backups are kept.\n";
        if self.source_archives().next().is_some() {
            text += "2. **Choose one restore point and use it on every host.** To list the \
                 restore points:\n\n";
            text += &self.restore_point_choice();
        } else {
            text += "2. **Use the same backup on every host.** Copy it there if it is a file.\n";
        }
        text += "3. On every host, stop etcd and the clients that write to it:\n\n";
        match self.manifest() {
            Some(path) => self.write_static_pod_steps(&mut text, path),
            None => self.write_systemd_steps(&mut text),
        }
        text += "\nExisting data is moved aside, not deleted. If a restore is interrupted, see \
             `rekindle restore --help` to resume or roll it back.\n";
        text
    }

    fn write_static_pod_steps(&self, text: &mut String, path: &Path) {
        let path = &std::path::PathBuf::from(absolute(path));
        let stopped = |path: &Path| {
            Path::new(STOPPED_MANIFESTS_DIR).join(path.file_name().unwrap_or_default())
        };
        let mv =
            |from: &Path, to: &Path| ShellCommand::new("mv").args([from.display(), to.display()]);
        let api_server = &path.with_file_name("kube-apiserver.yaml");
        let _ = write!(
            text,
            "       mkdir -p {STOPPED_MANIFESTS_DIR}\n       {}\n       {}\n       pgrep -x etcd   \
             # repeat until it prints nothing\n\n4. Restore on every host:\n\n",
            mv(api_server, &stopped(api_server)),
            mv(path, &stopped(path)),
        );
        let flags = vec![
            flag("from-manifest", stopped(path).display()).into(),
            self.initial_cluster_flag(),
        ];
        self.write_restore_commands(text, &[flags]);
        let _ = write!(
            text,
            "\n5. On every host, start etcd first and then the API server:\n\n       {}\n       {}\n",
            mv(&stopped(path), path),
            mv(&stopped(api_server), api_server),
        );
    }

    fn write_systemd_steps(&self, text: &mut String) {
        let (stop, start) = self.stop_start_commands();
        let flags = |(name, urls): (Argument, Argument)| {
            let urls = value_flag("initial-advertise-peer-urls", urls);
            [
                vec![value_flag("name", name), self.initial_cluster_flag(), urls],
                self.directory_flags(),
            ]
            .concat()
        };
        let identity =
            |member: &MemberInfo| (member.name.clone().into(), member.peer_urls.join(",").into());
        let mut all: Vec<_> = self.members.iter().map(identity).map(flags).collect();
        if all.is_empty() {
            all.extend(self.assumed_members().into_iter().map(flags));
        }
        let mut step = "On each host, run only the command whose `--name` matches the host's \
         member";
        if let Some(unit) = self.discovered_unit() {
            all = vec![vec![flag("local-etcd", unit).into(), self.initial_cluster_flag()]];
            step = "Restore on every host";
        }
        let _ = write!(text, "       {stop}\n\n4. {step}:\n\n");
        self.write_restore_commands(text, &all);
        let _ = write!(text, "\n5. Start etcd on every host:\n\n       {start}\n");
    }

    /// Writes the restore commands for every source, because any of them may be the only one left.
    fn write_restore_commands(&self, text: &mut String, members: &[Vec<Argument>]) {
        for (number, source) in self.sources.iter().enumerate() {
            let intro = if number == 0 {
                "   From"
            } else {
                "\n   If the backup above is unavailable, restore from"
            };
            let kind = if source.is_archive { "archive " } else { "" };
            let _ = writeln!(text, "{intro} {kind}\"{}\":\n", plain(&source.name));
            let restore = source.command_at("restore", self.point);
            for flags in members {
                let command = restore.clone().inputs(flags.clone()).inputs(source.identity.clone());
                let _ = writeln!(text, "       {command}");
            }
        }
    }

    fn host_files_section(&self) -> String {
        let mut lines = String::new();
        for source in self.sources.iter().filter(|source| source.has_host_files) {
            let command =
                source.command("restore-files").input(value_flag("host", input::SAVED_HOST));
            let _ =
                writeln!(lines, "    {}", command.arg("--to=/").inputs(source.identity.clone()));
        }
        if lines.is_empty() {
            return String::new();
        }
        let mut rebuild = String::new();
        for source in self.sources.iter().filter(|it| it.has_host_files && self.procedure.is_none())
        {
            let _ = writeln!(
                rebuild,
                "    {}",
                source.command("rebuild").inputs(source.identity.clone())
            );
        }
        if !rebuild.is_empty() {
            rebuild = format!(
                "\n## All hosts are lost\n\n{rebuild}\nRun it on any machine. It lists what the new hosts need, \
                 and prints the command that rebuilds the cluster on them.\n"
            );
        }
        let host = input::SAVED_HOST.name;
        format!(
            "\n## A host is lost: restore certificates, manifests and \
             configuration\n\n{lines}\n{host} is the host's name in the backup. To list the \
             names, omit `--host` and `--to`. To compare the saved files with the current files, \
             use `--diff` instead of `--to`.\n{rebuild}"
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
