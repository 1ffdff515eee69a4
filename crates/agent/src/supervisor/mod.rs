//! The agent's main loop. Each cluster has a `capture` process and three job threads. The main
//! thread supervises them, handles signals and raises alerts.

mod activity;
mod auto_recovery;
mod capture;
mod context;
mod deletions;
mod disk;
mod early_base;
mod expiry;
mod gaps;
mod health;
mod host_files;
mod inventory;
mod job_worker;
mod naming;
mod opener;
mod recheck;
mod record_sync;
mod requests;
mod respawn;
mod restarts;
mod shared_snapshot;
mod snapshot_check;
mod state_dir;
mod trends;

pub use opener::{OpenArchive, OpenFailure};
pub use recheck::ParseCertificates;
pub use requests::{JobRequest, PointName, pause, resume};
pub use snapshot_check::FindSnapshot;
pub use state_dir::saved_config_path;

use crate::jobs::{Job, Lane, jobs_of, records};
use crate::log::{Level, Log, LogLine};
use crate::monitor::alerts::{ConfigFiles, firing_alerts, take_accepted};
use crate::monitor::notify::Notifier;
use crate::state::alert::{Alarm, AlertKey, RECHECK_INTERVAL};
use crate::state::health::Health;
use crate::state::usage::UsageHistory;
use crate::state::{AgentState, CaptureState, ClusterState, JobState, SharedState};
use context::ClusterContext;
use jiff::{SignedDuration, Timestamp};
use opener::ArchiveOpener;
use record_sync::RecordStore;
use rekindle_config::{Cluster, Config};
use rekindle_os::child::{Program, StopSignal};
use rekindle_os::text::escape_controls_in_lines;
use rekindle_protocol::diagnostics::ORIGINAL_CONFIG_VARIABLE;
use state_dir::{StateDir, make_cluster_directory};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval of the main loop.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a thread's work is restarted after a panic.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(30);

/// An error that prevents the agent from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An operation in the local state directory failed.
    #[error("{doing} {path}: {cause}")]
    State {
        /// The operation that failed.
        doing: &'static str,
        /// The affected path.
        path: String,
        /// The underlying error.
        cause: io::Error,
    },
    /// Another agent holds the state directory. Two agents would run every job twice.
    #[error("state directory {path} is in use by another agent")]
    StateLocked {
        /// The state directory.
        path: String,
    },
    /// The local store of job runs cannot be opened.
    #[error(transparent)]
    Records(#[from] rekindle_archive::StoreError),
    /// A thread cannot be started.
    #[error("cannot start a thread: {0}")]
    Threads(#[from] io::Error),
    /// The configuration is invalid.
    #[error("{0}")]
    Configuration(String),
}

/// The dependencies with which an agent is started.
pub struct AgentOptions {
    /// Loads the configuration, and returns it with its source text.
    pub load_config: Box<dyn Fn() -> Result<(Config, String), String>>,
    /// Absolute path of the configuration file, for the commands that alerts suggest.
    pub config_path: PathBuf,
    /// Opens the archives in which job runs are stored.
    pub open_archive: OpenArchive,
    /// Compares an archive's keys with this host's pin.
    pub check_pin: opener::CheckPin,
    /// Checks that a snapshot exists.
    pub find_snapshot: FindSnapshot,
    /// Finds the certificates in a host file.
    pub parse_certificates: ParseCertificates,
    /// Path of the `rekindle` executable.
    pub program: PathBuf,
    /// Host name, for display.
    pub host: String,
    /// Destination of log messages.
    pub log: Log,
}

/// Flags that signal handlers set to control the agent.
#[derive(Clone, Copy, Debug)]
pub struct AgentSignals<'a> {
    /// Requests shutdown.
    pub stop: &'a AtomicBool,
    /// Requests a reload of the configuration.
    pub reload: &'a AtomicBool,
}

/// A cluster and its running threads.
struct SupervisedCluster {
    cluster: Cluster,
    stop: StopSignal,
    threads: Vec<JoinHandle<()>>,
    /// Whether only health checks run, because the state directory cannot be created.
    is_degraded: bool,
}

impl SupervisedCluster {
    fn is_finished(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }
}

/// A running agent.
pub struct Supervisor {
    options: AgentOptions,
    config: Config,
    identity: records::AgentIdentity,
    shared: SharedState,
    clusters: Vec<SupervisedCluster>,
    /// Clusters whose threads are stopping. A cluster is restarted only after they have exited.
    stopping: Vec<SupervisedCluster>,
    notifier: Notifier,
    history_retention: record_sync::HistoryRetention,
    firing: BTreeMap<AlertKey, Alarm>,
    state_dir: StateDir,
    /// The configuration file that child commands read.
    child_config: PathBuf,
    /// Time of the last reload, if it failed.
    reload_failed_at: Option<Instant>,
}

impl Supervisor {
    /// Loads the configuration and starts the threads of its clusters.
    ///
    /// # Errors
    /// See [`Error`]. Failures of a cluster or its storage are not returned: they are logged and
    /// retried.
    pub fn start(mut options: AgentOptions) -> Result<Self, Error> {
        let log = Arc::clone(&options.log);
        options.log = Arc::new(move |line: LogLine| {
            log(LogLine { text: escape_controls_in_lines(&line.text).into_owned(), ..line });
        });
        let (config, text) = (options.load_config)().map_err(Error::Configuration)?;
        let state_dir = StateDir::open(&config.state, text)?;
        let child_config = state_dir.config_copy().unwrap_or_else(|| options.config_path.clone());
        let id = state_dir.agent_id.clone();
        let identity = records::AgentIdentity { id, host: options.host.clone() };
        let shared = SharedState::new(AgentState::new(records::now()));
        shared.lock().http = Arc::new(config.http.clone());
        let notifier = Notifier::start(&config, Arc::clone(&options.log))?;
        let history_retention = record_sync::HistoryRetention::new(config.keep_records.0);
        let mut supervisor = Self {
            options,
            config,
            identity,
            shared,
            clusters: Vec::new(),
            stopping: Vec::new(),
            notifier,
            history_retention,
            firing: BTreeMap::new(),
            state_dir,
            child_config,
            reload_failed_at: None,
        };
        supervisor.start_missing_clusters();
        Ok(supervisor)
    }

    /// The agent's shared state.
    pub fn shared(&self) -> SharedState {
        self.shared.clone()
    }

    /// Runs until `signals.stop` is set. Calls `tick` every second with the firing alerts, which
    /// shows that the main loop is alive.
    ///
    /// Failures are logged and retried.
    pub fn run(mut self, signals: AgentSignals<'_>, mut tick: impl FnMut(&[Alarm])) {
        while !signals.stop.load(Ordering::Relaxed) {
            let is_retry_due =
                self.reload_failed_at.is_some_and(|at| at.elapsed() >= RECHECK_INTERVAL);
            if signals.reload.swap(false, Ordering::Relaxed) || is_retry_due {
                self.reload();
            }
            self.stopping.retain(|ending| !ending.is_finished());
            self.start_missing_clusters();
            self.resume_after_disk_failure();
            // A removed cluster may have written to the shared state while it was stopping.
            let is_configured = |name: &String| self.config.cluster(Some(name)).is_some();
            self.shared.lock().clusters.retain(|name, _| is_configured(name));
            let files =
                ConfigFiles { original: &self.options.config_path, copy: &self.child_config };
            let mut state = self.shared.lock();
            let now = records::now();
            self.notifier.follow_clock_step(std::mem::take(&mut state.clock_step));
            state.missed_runs = self.config.alarms.missed_runs;
            state.observe_outages(self.config.alarms.behind.0, now);
            let mut found = firing_alerts(&state, &self.config, files, now);
            drop(state);
            found.retain(|alarm| !alarm.muted || self.firing.contains_key(&alarm.key()));
            self.shared.lock().accepted = take_accepted(&mut found, &self.config);
            // The dashboard must show an alert before a notification links to it.
            self.shared.lock().alerts.clone_from(&found);
            self.report_alerts(&found, now);
            tick(&found);
            std::thread::park_timeout(TICK_INTERVAL);
        }
        self.shutdown();
    }

    fn log(&self, level: Level, text: impl Into<String>) {
        (self.options.log)(LogLine { level, cluster: None, job: None, text: text.into() });
    }

    /// Starts each configured cluster that is neither running nor still stopping.
    fn start_missing_clusters(&mut self) {
        for cluster in &self.config.clusters {
            let has_same_name = |it: &SupervisedCluster| it.cluster.name == cluster.name;
            if self.clusters.iter().any(has_same_name) || self.stopping.iter().any(has_same_name) {
                continue;
            }
            let (cluster, stop, threads) = (cluster.clone(), StopSignal::default(), Vec::new());
            let mut supervised = SupervisedCluster { cluster, stop, threads, is_degraded: false };
            match self.start_cluster(&mut supervised) {
                Ok(()) => self.clusters.push(supervised),
                Err(message) => {
                    // A failure to start one cluster must not affect the others.
                    let (since, message) = (records::now(), message.to_string());
                    self.shared.with_cluster(&supervised.cluster.name, |state| {
                        state.start_error.get_or_insert((since, String::new())).1 = message;
                    });
                    supervised.stop.set();
                    self.stopping.push(supervised);
                }
            }
        }
    }

    /// Starts the threads of a cluster. After a failure, some of them may be running.
    fn start_cluster(&self, supervised: &mut SupervisedCluster) -> Result<(), Error> {
        let SupervisedCluster { cluster, stop, threads, is_degraded } = supervised;
        let directory = self.config.state_dir_of(cluster);
        let disk_error = make_cluster_directory(&directory).err().map(|error| error.to_string());
        *is_degraded = disk_error.is_some();
        let retention = self.history_retention.clone();
        let records = match disk_error {
            None => RecordStore::open(&directory, retention)?,
            Some(_) => RecordStore::in_memory(retention)?,
        };
        let mut jobs = jobs_of(cluster).map_err(Error::Configuration)?;
        for job in &mut jobs {
            // Spreads the start times of hosts that have the same configuration.
            job.jitter_seed = format!("{}/{}", self.identity.id, job.jitter_seed);
        }
        let extra_args = [
            "--config".to_owned(),
            self.child_config.display().to_string(),
            "--config-cluster".to_owned(),
            cluster.name.clone(),
            "--write-out=json".to_owned(),
        ];
        let env = vec![(ORIGINAL_CONFIG_VARIABLE, self.options.config_path.clone())];
        let context = ClusterContext {
            jobs,
            program: Program {
                path: self.options.program.clone(),
                extra_args: extra_args.into(),
                env,
            },
            agent: self.identity.clone(),
            records,
            archives: ArchiveOpener::new(
                Arc::clone(&self.options.open_archive),
                self.options.check_pin,
                self.config.spool_dir_of(cluster),
            ),
            shared: self.shared.clone(),
            stop: stop.clone(),
            log: Arc::clone(&self.options.log),
            capture: Arc::default(),
            requests: requests::RequestQueue::new(&directory),
            risk_assessment: parking_lot::Mutex::default(),
            directory,
            cluster: cluster.clone(),
        };
        let initial = match disk_error {
            None => initial_state(&context),
            Some(cause) => degraded_state(cluster, cause),
        };
        context.with_state(|state| *state = initial.carry_over_from(state));
        disk::refresh_pause(&context, &self.config.state);
        let (context, state_dir) = (Arc::new(context), self.config.state.clone());
        threads
            .push(thread("state-disk", &context, move |context| disk::run(context, &state_dir))?);
        threads.push(thread("trends", &context, trends::run)?);
        if cluster.check.enabled {
            threads.push(thread("health-check", &context, health::run)?);
        }
        if *is_degraded {
            return Ok(());
        }
        Ok(start_backup_threads(&context, threads, &self.options)?)
    }

    /// Starts the work that a failing state disk has prevented, once the disk works.
    fn resume_after_disk_failure(&mut self) {
        let now = records::now();
        let works = |state: &mut ClusterState| state.disk.problem(now).is_none();
        let has_recovered = |it: &mut SupervisedCluster| {
            it.is_degraded && self.shared.with_cluster(&it.cluster.name, works)
        };
        for supervised in self.clusters.extract_if(.., has_recovered) {
            supervised.stop.set();
            self.stopping.push(supervised);
        }
        let all_work = self.shared.lock().clusters.values_mut().all(works);
        if all_work {
            // A failure is retried at the next tick.
            let _ = self.state_dir.complete();
        }
    }

    /// Applies a changed configuration. If that fails, logs the reason and keeps the current one.
    /// The main loop then repeats the reload until it succeeds.
    fn reload(&mut self) {
        match self.load_changed_config() {
            Err(message) => {
                let before = self.shared.lock().config_error.clone();
                if before.as_ref().is_none_or(|(_, before)| *before != message) {
                    self.log(Level::Warning, &*message);
                }
                // Stops the notifiers that were started for the rejected configuration.
                let _ = self.notifier.configure(&self.config);
                let since = before.map_or_else(records::now, |(since, _)| since);
                self.shared.lock().config_error = Some((since, message));
                self.reload_failed_at = Some(Instant::now());
            }
            Ok(config) => {
                self.apply_config(config);
                self.shared.lock().config_error = None;
                self.reload_failed_at = None;
            }
        }
    }

    /// Loads the new configuration, and performs every step of a reload that can fail.
    fn load_changed_config(&mut self) -> Result<Config, String> {
        let (config, text) = (self.options.load_config)().map_err(|message| {
            format!("cannot reload the configuration, because it is invalid: {message}")
        })?;
        if config.state != self.config.state || config.listen != self.config.listen {
            self.log(
                Level::Warning,
                "changes to stateDir and listen take effect only after the agent is restarted",
            );
        }
        if config.http.tls != self.config.http.tls {
            self.log(
                Level::Warning,
                "changes to http.tls take effect only after the agent is restarted",
            );
        }
        let config = Config { state: self.config.state.clone(), ..config };
        self.notifier.configure(&config).map_err(|message| {
            format!("cannot start the threads that send alert notifications: {message}")
        })?;
        self.state_dir.save_config(text).map_err(|message| {
            format!("cannot save a copy of the reloaded configuration: {message}")
        })?;
        Ok(config)
    }

    fn apply_config(&mut self, config: Config) {
        let (stay, go): (Vec<_>, Vec<_>) = std::mem::take(&mut self.clusters)
            .into_iter()
            .partition(|supervised| config.clusters.contains(&supervised.cluster));
        self.clusters = stay;
        for supervised in go {
            supervised.stop.set();
            let is_kept = config.clusters.iter().any(|it| it.name == supervised.cluster.name);
            if !is_kept {
                self.shared.lock().clusters.remove(&supervised.cluster.name);
            }
            self.log(
                Level::Info,
                format!(
                    "the configuration of cluster {} changed; stopping its \
                                           tasks to apply the change",
                    supervised.cluster.name
                ),
            );
            self.stopping.push(supervised);
        }
        // The retention of job runs also applies to clusters that are not restarted.
        self.history_retention.set(config.keep_records.0);
        self.shared.lock().http = Arc::new(config.http.clone());
        self.config = config;
        self.log(Level::Info, "reloaded the configuration");
    }

    /// Logs and sends the alerts that started firing or were resolved.
    fn report_alerts(&mut self, found: &[Alarm], now: Timestamp) {
        let found: BTreeMap<_, _> =
            found.iter().map(|alarm| (alarm.key(), alarm.clone())).collect();
        for (key, alarm) in &found {
            let before = self.firing.get(key);
            if before.is_none_or(|before| alarm.is_news_after(before)) {
                let severity = alarm.severity.name();
                let before = before.map(|it| it.severity.name()).filter(|it| *it != severity);
                let Alarm { name, subject, summary, remedy, .. } = alarm;
                let change = before.map(|before| format!(" (now {severity}, was {before})"));
                let change = change.unwrap_or_default();
                let alert = name.label(subject);
                let text = format!("{alert}{change}: {summary}. What to do: {remedy}");
                let cluster = Some(alarm.cluster.clone()).filter(|name| !name.is_empty());
                (self.options.log)(LogLine { level: Level::Alert, cluster, job: None, text });
            }
        }
        for (key, alarm) in &self.firing {
            if !found.contains_key(key) {
                let text = format!("alert resolved: {}", alarm.name.label(&alarm.subject));
                let cluster = Some(alarm.cluster.clone()).filter(|name| !name.is_empty());
                (self.options.log)(LogLine { level: Level::Info, cluster, job: None, text });
            }
        }
        self.notifier.notify(&found.values().cloned().collect::<Vec<_>>(), &self.shared, now);
        self.firing = found;
    }

    /// Stops all clusters and waits for their threads.
    fn shutdown(&mut self) {
        let all: Vec<_> = self.clusters.drain(..).chain(self.stopping.drain(..)).collect();
        all.iter().for_each(|supervised| supervised.stop.set());
        for supervised in all {
            for thread in supervised.threads {
                let _ = thread.join();
            }
        }
    }
}

/// Starts the threads of a cluster that need its state directory.
fn start_backup_threads(
    context: &Arc<ClusterContext>,
    threads: &mut Vec<JoinHandle<()>>,
    options: &AgentOptions,
) -> io::Result<()> {
    let (cluster, parse, find) =
        (&context.cluster, options.parse_certificates, options.find_snapshot);
    threads.push(thread("host-recheck", context, move |it| recheck::watch_host(it, parse))?);
    for archive in cluster.archives.clone() {
        // Not joined, so that a request to an archive that hangs does not delay a reload.
        thread("archive-recheck", context, move |it| recheck::watch_archive(it, &archive))?;
    }
    for archive in cluster.archives.clone().into_iter().filter(|it| it.host_files.is_some()) {
        thread("host-files", context, move |it| host_files::watch(it, &archive))?;
    }
    if cluster.has_capture() {
        threads.push(thread("capture", context, capture::run)?);
        threads.push(thread("activity", context, activity::run)?);
    }
    for job in context.jobs.clone().into_iter().filter(|job| job.lane == Lane::Snapshot) {
        thread("snapshot-check", context, move |it| snapshot_check::run(it, &job, find))?;
    }
    let usage = UsageHistory::read(context.directory.join("usage.json"));
    let usage = Arc::new(parking_lot::Mutex::new(usage));
    for archive in cluster.archives.clone() {
        let usage = Arc::clone(&usage);
        threads.push(thread("listing", context, move |it| inventory::run(it, &archive, &usage))?);
    }
    if cluster.auto_recovery.is_some() {
        threads.push(thread("auto-recovery", context, auto_recovery::run)?);
    }
    for lane in [Lane::Base, Lane::Snapshot, Lane::Maintenance] {
        threads.push(thread("jobs", context, move |context| job_worker::run(context, lane))?);
    }
    Ok(())
}

/// The initial state of a cluster whose state directory cannot be created.
fn degraded_state(cluster: &Cluster, cause: String) -> ClusterState {
    let mut state =
        ClusterState { cluster: Some(Arc::new(cluster.clone())), ..ClusterState::default() };
    state.disk.record_failure(cause, records::now());
    state.start_error.clone_from(&state.disk.failure);
    state
}

/// The initial state of a cluster, rebuilt from the stored job runs.
fn initial_state(context: &ClusterContext) -> ClusterState {
    let now = records::now();
    let cluster = &context.cluster;
    // No time limit: each job's last run is kept beyond the retention period.
    let records =
        records::latest_per_job(&context.records.local, &cluster.name, Timestamp::UNIX_EPOCH);
    let records = records.unwrap_or_default();
    let new_state = |job: &Job| (job.name.clone(), JobState::new(job, cluster, now));
    let mut jobs: BTreeMap<_, _> = context.jobs.iter().map(new_state).collect();
    for record in records {
        if let Some(job) = jobs.get_mut(&record.job) {
            job.slot = job.slot.max(Some(record.slot));
            job.apply_record(record.not_later_than(now), false);
        }
    }
    for drill in recent_drills(context, now) {
        if let Some(job) = jobs.get_mut(&drill.job) {
            job.record_outcome(&drill);
        }
    }
    ClusterState {
        outages: BTreeMap::new(),
        cluster: Some(Arc::new(cluster.clone())),
        health: Health::default(),
        trends: Arc::default(),
        paused: None,
        resumed_at: None,
        pause_files: crate::state::disk::PauseFiles::default(),
        disk: crate::state::disk::DiskStatus::default(),
        gaps: gaps::load(context),
        mass_deletion: None,
        capture: cluster.has_capture().then(|| CaptureState::new(now)),
        archives: cluster
            .archives
            .iter()
            .filter(|_| cluster.has_capture())
            .map(|archive| (archive.place.clone(), crate::state::ArchiveState::default()))
            .collect(),
        activity: Arc::new(activity::load(&context.directory)),
        listings: BTreeMap::new(),
        checks: BTreeMap::new(),
        risks: Vec::new(),
        start_error: None,
        auto_recovery: None,
        jobs,
    }
}

/// The drills of the last month, which the restore point timeline shows.
fn recent_drills(context: &ClusterContext, now: Timestamp) -> Vec<records::Record> {
    let month = SignedDuration::from_hours(31 * 24);
    let wanted = records::RecordFilter {
        job: Some("drill-".to_owned()),
        outcome: None,
        from: now.checked_sub(month).unwrap_or(Timestamp::UNIX_EPOCH),
        to: now,
        limit: 500,
    };
    let found = records::query_merged(&context.directory, &context.cluster.name, &wanted);
    found.map(|(drills, _)| drills).unwrap_or_default()
}

/// Starts a thread for a cluster. If `work` panics, the panic is logged and `work` is restarted.
fn thread(
    name: &'static str,
    context: &Arc<ClusterContext>,
    work: impl Fn(&Arc<ClusterContext>) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let context = Arc::clone(context);
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        loop {
            if rekindle_os::panics::catch(|| work(&context)).is_ok() {
                return;
            }
            context.log(
                Level::Warning,
                None,
                format!("internal error: the {name} thread panicked and will be restarted"),
            );
            if context.stop.wait(PANIC_RESTART_DELAY) {
                return;
            }
        }
    })
}
