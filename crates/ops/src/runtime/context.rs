//! The environment of a workflow: its user interface and its configuration.

use crate::runtime::calls::CallRunner;
use crate::runtime::configured;
use crate::runtime::error::Failure;
use crate::runtime::ui::{Progress, Ui};
use rekindle_archive::Store;
use rekindle_archive::format::Fingerprint;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::MemberEvidence;
use rekindle_config::{Archive, Cluster, Config};
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::gentle::{DiskUse, FileWriter, WorkFile};
use rekindle_protocol::suggestion::Argument;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fmt::{self, Display};
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

/// The user interface, and the configuration given with `--config`. Cheap to clone.
///
/// Options override the configuration, and the configuration overrides the environment, except as
/// [`KeyPrecedence`] says.
#[derive(Clone)]
pub struct Context {
    ui: Arc<dyn Ui>,
    /// See [`Context::started_at`].
    started_at: Moment,
    selection: Option<Arc<Selection>>,
    /// The files in which this host's agent may have its configuration.
    host_configs: Arc<[PathBuf]>,
    key_precedence: KeyPrecedence,
    /// The flags that [`Context::suggest`] adds.
    inherited_flags: Option<Arc<dyn InheritedFlags>>,
    /// Locations of the archives that were opened with this context or its clones.
    archives: Arc<Mutex<BTreeSet<String>>>,
    /// The object stores in which an archive was looked for, by location.
    stores: Arc<Mutex<BTreeMap<String, (Store, ArchiveUse)>>>,
    /// The sources that were opened.
    sources: Arc<Mutex<BTreeSet<OpenedSource>>>,
    /// What the command has found on the members.
    evidence: Arc<[MemberEvidence]>,
    /// The peer URLs of the members that the command restores.
    peer_urls: Arc<[String]>,
    /// See [`Context::as_part_of`].
    part_of: PartOf,
    /// Whether messages are dropped.
    is_quiet: bool,
    /// The warnings so far, inside [`Context::collect_warnings`].
    warnings: Option<Arc<Mutex<Vec<Advice>>>>,
    /// The messages that were logged, if each is logged only once.
    logged: Option<Arc<Mutex<BTreeSet<String>>>>,
    /// See [`Context::with_shared_repeats`].
    shared_logged: Option<Arc<Mutex<BTreeSet<String>>>>,
    /// The unnamed files of a routine job. See [`Context::for_routine_job`].
    work_files: Option<Arc<Mutex<Vec<WorkFile>>>>,
}

/// The flags with which the user reached the cluster, the storage and the keys.
pub trait InheritedFlags: Send + Sync {
    /// The flags that the `rekindle` command in `words` accepts and does not have yet.
    fn for_command(&self, words: &[String]) -> Vec<Argument>;

    /// See [`Context::shorten`].
    fn shorten(&self, command: &ShellCommand) -> ShellCommand {
        command.clone()
    }
}

/// Which private keys apply if both the configuration and `REKINDLE_IDENTITY` name some.
/// `--identity` replaces both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyPrecedence {
    /// Those of the configuration, which the user has named.
    #[default]
    Configuration,
    /// Those of the variable, because the user tests a backup with them.
    Variable,
    /// All that are readable. A discovered configuration must not hide the user's key, and a stray
    /// variable must not stop a restore.
    Both,
}

/// The recovery that a command is a part of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PartOf {
    /// The command stands alone.
    #[default]
    Nothing,
    /// The recovery with this ID.
    Recovery(String),
    /// The command is a later step of a recovery whose survey has found the member.
    AnyRecovery,
}

/// How far a command got with an archive. It tells which failures missing objects can explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveUse {
    /// The location has no readable archive.json.
    NotOpened,
    /// The archive was opened.
    Opened,
    /// The requested restore point was found.
    PointOpened,
}

/// A backup that a command opened, or tried to open.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpenedSource {
    /// The path or URL as the user gave it.
    pub path: PathBuf,
    /// Whether it is a database file that `salvage` can read.
    pub is_salvageable: bool,
}

impl OpenedSource {
    pub(crate) fn is_stdin(&self) -> bool {
        self.path == Path::new("-")
    }
}

/// A configuration and the cluster that was selected from it.
struct Selection {
    path: PathBuf,
    config: Config,
    cluster: String,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.selection.as_ref().map(|selection| &selection.path);
        f.debug_struct("Context").field("config", &path).finish_non_exhaustive()
    }
}

impl Context {
    /// A context without a configuration.
    pub fn new(ui: Arc<dyn Ui>) -> Self {
        Self {
            ui,
            started_at: rekindle_archive::now(),
            selection: None,
            host_configs: Arc::default(),
            key_precedence: KeyPrecedence::default(),
            inherited_flags: None,
            archives: Arc::default(),
            stores: Arc::default(),
            sources: Arc::default(),
            evidence: Arc::default(),
            peer_urls: Arc::default(),
            part_of: PartOf::Nothing,
            is_quiet: false,
            warnings: None,
            logged: None,
            shared_logged: None,
            work_files: None,
        }
    }

    /// The start of the command. A restore point such as `@10m` counts from it, so that it means the
    /// same each time the backup is opened.
    pub(crate) fn started_at(&self) -> Moment {
        self.started_at
    }

    /// Sets the files in which this host's agent may have its configuration, in order of precedence.
    #[must_use]
    pub fn with_host_configs(self, paths: impl IntoIterator<Item = PathBuf>) -> Self {
        Self { host_configs: paths.into_iter().collect(), ..self }
    }

    /// See [`Context::with_host_configs`].
    pub(crate) fn host_configs(&self) -> &[PathBuf] {
        &self.host_configs
    }

    /// Sets which private keys apply.
    #[must_use]
    pub fn with_key_precedence(self, key_precedence: KeyPrecedence) -> Self {
        Self { key_precedence, ..self }
    }

    /// See [`KeyPrecedence`].
    pub(crate) fn key_precedence(&self) -> KeyPrecedence {
        self.key_precedence
    }

    /// A context in which an archive's restore points are those of the history that these members
    /// continue.
    pub fn with_evidence(&self, evidence: impl IntoIterator<Item = MemberEvidence>) -> Self {
        Self { evidence: evidence.into_iter().collect(), ..self.clone() }
    }

    /// A context in which the local etcd has the settings that it had when this recovery stopped it.
    #[must_use]
    pub fn as_part_of(&self, part_of: PartOf) -> Self {
        Self { part_of, ..self.clone() }
    }

    /// See [`Context::as_part_of`].
    pub(crate) fn part_of(&self) -> &PartOf {
        &self.part_of
    }

    /// See [`Context::with_evidence`].
    pub fn evidence(&self) -> &[MemberEvidence] {
        &self.evidence
    }

    /// A context in which a cluster on other hosts than these members does not count as their
    /// successor, unless a recovery has recorded that.
    pub fn with_peer_urls(&self, peer_urls: impl IntoIterator<Item = String>) -> Self {
        Self { peer_urls: peer_urls.into_iter().collect(), ..self.clone() }
    }

    /// See [`Context::with_peer_urls`].
    pub fn peer_urls(&self) -> &[String] {
        &self.peer_urls
    }

    /// A context in which downloaded and unpacked snapshots spare an etcd on the same disk. They are emptied
    /// when its last clone is dropped.
    pub(crate) fn for_routine_job(&self) -> Self {
        Self { work_files: Some(Arc::default()), ..self.clone() }
    }

    /// A writer for an unnamed file in the staging directory.
    pub(crate) fn staging_writer<'a>(&self, file: &'a File) -> FileWriter<&'a File> {
        let Some(files) = &self.work_files else { return DiskUse::Full.writer(file) };
        let work = file.try_clone().ok().and_then(WorkFile::of);
        files.lock().unwrap_or_else(PoisonError::into_inner).extend(work);
        DiskUse::Gentle.writer(file)
    }

    /// Sets the flags with which [`Context::suggest`] completes a command.
    #[must_use]
    pub fn with_inherited_flags(self, flags: Arc<dyn InheritedFlags>) -> Self {
        Self { inherited_flags: Some(flags), ..self }
    }

    /// Adds the flags with which the user reached the cluster and the storage, such as `--config`
    /// or `--identity`, to a `rekindle` command that is meant for this host.
    pub fn suggest(&self, command: ShellCommand) -> ShellCommand {
        let flags = self.inherited_flags.as_ref().map(|flags| flags.for_command(&command.words()));
        command.insert_flags(flags.unwrap_or_default())
    }

    /// A complete command for this host, without what its default configuration supplies. Only people see this
    /// form: programs get the full one.
    pub fn shorten(&self, command: &ShellCommand) -> ShellCommand {
        self.inherited_flags
            .as_ref()
            .map_or_else(|| command.clone(), |flags| flags.shorten(command))
    }

    /// Records an archive for [`Context::only_archive`].
    pub(crate) fn record_archive(&self, location: &str) {
        self.archives.lock().unwrap_or_else(PoisonError::into_inner).insert(location.to_owned());
    }

    /// Records a store for [`crate::access::old_versions::explain`]. A directory has no old versions.
    pub(crate) fn record_store(&self, store: &Store, used: ArchiveUse) {
        if store.location().contains("://") {
            let mut stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
            stores.insert(store.location().to_owned(), (store.clone(), used));
        }
    }

    /// Records a source for [`crate::source::completion`].
    pub(crate) fn record_source(&self, source: OpenedSource) {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).insert(source);
    }

    /// The sources that [`Context::record_source`] recorded.
    pub(crate) fn opened_sources(&self) -> BTreeSet<OpenedSource> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The stores that [`Context::record_store`] recorded.
    pub(crate) fn archive_stores(&self) -> Vec<(Store, ArchiveUse)> {
        self.stores.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// The location of the archive, if exactly one was opened.
    pub fn only_archive(&self) -> Option<String> {
        let archives = self.archives.lock().unwrap_or_else(PoisonError::into_inner);
        archives.first().filter(|_| archives.len() == 1).cloned()
    }

    /// The same user interface with the configuration at `path`. `cluster` selects one of several.
    ///
    /// # Errors
    /// The file is unreadable or invalid, or the cluster is missing or ambiguous.
    pub fn with_config(&self, path: &Path, cluster: Option<&str>) -> Result<Self, Failure> {
        let config = configured::read(path)?;
        let cluster = configured::select_cluster(&config, path, cluster)?.name.clone();
        let selection = Selection { path: path.to_owned(), config, cluster };
        Ok(Self { selection: Some(Arc::new(selection)), ..self.clone() })
    }

    /// This context if it has a cluster, and otherwise one for each cluster of this host's agent.
    pub(crate) fn for_host_clusters(&self) -> Vec<Self> {
        if self.cluster().is_some() {
            return vec![self.clone()];
        }
        let of_file = |path: &PathBuf| {
            let clusters = configured::read(path).into_iter().flat_map(|config| config.clusters);
            Vec::from_iter(clusters.flat_map(|it| self.with_config(path, Some(&it.name))))
        };
        self.host_configs.iter().flat_map(of_file).collect()
    }

    /// The same user interface without a configuration.
    pub fn without_config(&self) -> Self {
        Self { selection: None, ..self.clone() }
    }

    /// The selected cluster.
    pub fn cluster(&self) -> Option<&Cluster> {
        let selection = self.selection.as_ref()?;
        selection.config.cluster(Some(&selection.cluster))
    }

    /// The configuration and its path.
    pub fn config(&self) -> Option<(&Config, &Path)> {
        self.selection.as_deref().map(|selection| (&selection.config, selection.path.as_path()))
    }

    /// The selected cluster's staging directory.
    pub(crate) fn spool_dir(&self) -> Option<PathBuf> {
        Some(self.selection.as_ref()?.config.spool_dir_of(self.cluster()?))
    }

    /// The selected cluster's state directory.
    pub fn state_dir(&self) -> Option<PathBuf> {
        Some(self.selection.as_ref()?.config.state_dir_of(self.cluster()?))
    }

    /// The configuration of the archive in this store.
    pub fn archive(&self, store: &Store) -> Option<&Archive> {
        self.cluster()?.archive(store.location())
    }

    /// The expected fingerprint: the given one, else the configured one.
    pub fn fingerprint(&self, given: Option<Fingerprint>, store: &Store) -> Option<Fingerprint> {
        given.or_else(|| self.archive(store)?.fingerprint)
    }

    /// The arguments that pass this configuration to a child process.
    pub fn child_args(&self) -> Vec<OsString> {
        let Some(Selection { path, cluster, .. }) = self.selection.as_deref() else {
            return Vec::new();
        };
        vec!["--config".into(), path.into(), "--config-cluster".into(), cluster.into()]
    }

    /// See [`Ui::print`].
    pub fn print(&self, text: &str) -> Result<(), Failure> {
        self.ui.print(text)
    }

    /// See [`Ui::print_data`].
    pub fn print_data(&self, text: &str) -> Result<(), Failure> {
        self.ui.print_data(text)
    }

    /// See [`Ui::binary_input`].
    pub(crate) fn binary_input(&self) -> Result<Box<dyn Read + Send>, Failure> {
        self.ui.binary_input()
    }

    /// See [`Ui::binary_output`].
    pub(crate) fn binary_output(&self) -> Result<Box<dyn Write>, Failure> {
        self.ui.binary_output()
    }

    /// See [`Ui::show`].
    pub fn show(&self, text: &str) {
        self.ui.show(text);
    }

    /// See [`Ui::info`].
    pub fn info(&self, line: impl Display) {
        let line = line.to_string();
        if self.is_new(&line) {
            self.ui.info(&line);
        }
    }

    /// See [`Ui::warn`].
    pub fn warn(&self, line: impl Display) {
        self.warn_with_advice(Advice::from(line.to_string()));
    }

    /// Like [`Context::warn`], but [`Context::collect_warnings`] gets the warning's parts, so that
    /// its caller can leave out the alternatives.
    pub(crate) fn warn_with_advice(&self, warning: Advice) {
        let line = warning.to_string();
        if !self.is_new(&line) {
            return;
        }
        self.ui.warn(&line);
        if let Some(warnings) = &self.warnings {
            warnings.lock().unwrap_or_else(PoisonError::into_inner).push(warning);
        }
    }

    /// A context that logs each message only once, for work that opens a backup several times.
    #[must_use]
    pub fn without_repeats(&self) -> Self {
        let logged = self.logged.clone().or_else(|| self.shared_logged.clone());
        Self { logged: Some(logged.unwrap_or_default()), ..self.clone() }
    }

    /// A context that has opened nothing yet, for one of several attempts at a command.
    #[must_use]
    pub fn for_attempt(&self) -> Self {
        let (archives, stores, sources) = Default::default();
        Self { archives, stores, sources, ..self.clone() }
    }

    /// Like [`Self::for_attempt`], but logs nothing.
    pub(crate) fn quiet(&self) -> Self {
        Self { is_quiet: true, ..self.for_attempt() }
    }

    /// A context for a command of several stages. What one stage has logged
    /// [without repeats](Context::without_repeats), the others do not repeat either.
    #[must_use]
    pub fn with_shared_repeats(&self) -> Self {
        Self { shared_logged: Some(Arc::default()), ..self.clone() }
    }

    fn is_new(&self, line: &str) -> bool {
        let add = |logged: &Arc<Mutex<BTreeSet<String>>>| {
            logged.lock().unwrap_or_else(PoisonError::into_inner).insert(line.to_owned())
        };
        !self.is_quiet && self.logged.as_ref().is_none_or(add)
    }

    /// Runs `work`, and also returns the warnings that it logged.
    pub fn collect_warnings<T>(&self, work: impl FnOnce(&Self) -> T) -> (T, Vec<Advice>) {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let result = work(&Self { warnings: Some(Arc::clone(&warnings)), ..self.clone() });
        let logged = warnings.lock().unwrap_or_else(PoisonError::into_inner).clone();
        (result, logged)
    }

    /// See [`Ui::confirm`].
    pub fn confirm(&self, question: &str) -> Result<(), Failure> {
        self.ui.confirm(question)
    }

    /// See [`Ui::password`].
    pub fn password(&self, user: &str) -> Result<Option<String>, Failure> {
        self.ui.password(user)
    }

    /// See [`Ui::stop_flag`].
    pub fn stop_flag(&self) -> Result<Arc<AtomicBool>, Failure> {
        self.ui.stop_flag()
    }

    /// A runner for async calls that the user can interrupt.
    pub fn calls(&self) -> Result<CallRunner, Failure> {
        CallRunner::new(self.stop_flag()?)
    }

    /// Runs `work` and shows its progress. `position` and `total` are in bytes.
    pub fn with_progress<T>(
        &self,
        label: &str,
        total: Option<u64>,
        position: impl Fn() -> u64 + Sync,
        work: impl FnOnce() -> T,
    ) -> T {
        self.run(Progress { label, total, position: Some(&position) }, work)
    }

    /// Runs `work` and shows its traffic to and from object storage.
    pub(crate) fn with_traffic<T>(&self, label: &str, work: impl FnOnce() -> T) -> T {
        self.run(Progress { label, total: None, position: None }, work)
    }

    fn run<T>(&self, progress: Progress<'_>, work: impl FnOnce() -> T) -> T {
        let (mut work, mut result) = (Some(work), None);
        self.ui.progress(progress, &mut || result = work.take().map(|work| work()));
        result.expect("a Ui calls the work exactly once")
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::recording::{Answer, RecordingUi};

    #[test]
    fn stages_with_shared_repeats_log_a_note_once() {
        let (ui, context) = RecordingUi::with_context(Answer::No);
        let shared = context.with_shared_repeats();
        for (context, total) in [(&shared, 1), (&shared, 1), (&context, 2), (&context, 3)] {
            context.without_repeats().info("note");
            assert_eq!(ui.events().len(), total);
        }
    }
}
