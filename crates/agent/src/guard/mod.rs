//! The agent's main loop. Each cluster has a `capture` process and three job threads. The main
//! thread supervises them, handles signals and raises alerts.

mod following;
mod health;
mod keeping;
mod lane;
mod listing;
mod requests;
mod staying;
mod unattended;

pub use requests::{Pause, Request, pause, resume};

use crate::alarms::{Alarm, Key, alarms};
use crate::board::{Board, CaptureState, ClusterState, JobState};
use crate::child::{Program, Stop};
use crate::config::{self, Cluster, Config};
use crate::diagnostics::{LogLevel, LogMessage};
use crate::health::Health;
use crate::jobs::{Job, Lane, jobs_of};
use crate::notify::Notifier;
use crate::records;
use following::Following;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::{Archive, Store};
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval of the main loop.
const TICK: Duration = Duration::from_secs(1);
/// Delay before a thread's work is restarted after a panic.
const AFTER_PANIC: Duration = Duration::from_secs(30);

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
    AtWork {
        /// The state directory.
        path: String,
    },
    /// The local store of job runs cannot be opened.
    #[error(transparent)]
    Records(#[from] rekindle_archive::StoreFault),
    /// A thread cannot be started.
    #[error("cannot start a thread: {0}")]
    Threads(#[from] io::Error),
    /// The configuration is invalid.
    #[error("{0}")]
    Configuration(String),
}

/// One message of the agent log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The message's severity.
    pub level: Level,
    /// The cluster that the message is about, if any.
    pub cluster: Option<String>,
    /// The job that the message is about, if any.
    pub job: Option<String>,
    /// The message text.
    pub text: String,
}

/// Severity of a log message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Normal operation.
    Info,
    /// A problem that is retried or worked around.
    Warning,
    /// An alert started firing.
    Alarm,
}

/// Receives log messages.
pub type Log = Arc<dyn Fn(LogLine) + Send + Sync>;

/// Opens a configured archive, given the cluster's staging directory. Fails if the archive is
/// missing, or if its keys differ from those that this host has pinned.
pub type OpenArchive =
    Arc<dyn Fn(&config::Archive, &Path) -> Result<Archive, String> + Send + Sync>;

/// The dependencies with which an agent is started.
pub struct Agent {
    /// Loads the configuration, and returns it with its source text.
    pub load: Box<dyn Fn() -> Result<(Config, String), String>>,
    /// Opens the archives in which job runs are stored.
    pub open: OpenArchive,
    /// Path of the `rekindle` executable.
    pub program: PathBuf,
    /// Host name, for display.
    pub host: String,
    /// Destination of log messages.
    pub log: Log,
}

/// Flags that signal handlers set to control the agent.
#[derive(Clone, Copy, Debug)]
pub struct Signals<'a> {
    /// Requests shutdown.
    pub stop: &'a AtomicBool,
    /// Requests a reload of the configuration.
    pub reload: &'a AtomicBool,
}

/// The status board, shared between threads.
#[derive(Clone, Debug)]
pub struct Shared(Arc<Mutex<Board>>);

impl Shared {
    /// Wraps a board for sharing.
    #[must_use]
    pub fn new(board: Board) -> Self {
        Self(Arc::new(Mutex::new(board)))
    }

    /// Locks the board.
    pub fn board(&self) -> MutexGuard<'_, Board> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `look` on a cluster's state, which is created if it is missing.
    fn of<T>(&self, cluster: &str, look: impl FnOnce(&mut ClusterState) -> T) -> T {
        look(self.board().clusters.entry(cluster.to_owned()).or_default())
    }
}

/// The context that the threads of one cluster share.
struct Ward {
    cluster: Cluster,
    jobs: Vec<Job>,
    program: Program,
    agent: records::Agent,
    /// Job runs of this agent, stored locally.
    own: Store,
    /// Local copies of other agents' job runs. Used only for display, never for scheduling.
    heard: Store,
    /// Job runs of this agent that are not in the archives yet.
    owed: keeping::Owed,
    away: keeping::Away,
    keep_records: keeping::HowLong,
    open: OpenArchive,
    spool: PathBuf,
    /// The cluster's state directory on this host.
    directory: PathBuf,
    shared: Shared,
    stop: Stop,
    log: Log,
    following: Arc<Following>,
    requests: requests::Requests,
}

impl Ward {
    fn say(&self, level: Level, job: Option<&str>, text: impl Into<String>) {
        let (cluster, job) = (Some(self.cluster.name.clone()), job.map(str::to_owned));
        (self.log)(LogLine { level, cluster, job, text: text.into() });
    }

    /// Logs a message of a child process. Errors become warnings, because only the agent raises
    /// alerts.
    fn relay(&self, job: Option<&str>, LogMessage { level, message }: LogMessage) {
        let cluster = self.cluster.name.as_str();
        match level {
            LogLevel::Error | LogLevel::Warn => self.say(Level::Warning, job, message),
            LogLevel::Info => self.say(Level::Info, job, message),
            LogLevel::Debug => tracing::debug!(cluster, job, "{message}"),
            LogLevel::Trace => tracing::trace!(cluster, job, "{message}"),
        }
    }

    /// Opens an archive. After an attempt that hung, further attempts fail immediately for a while.
    fn open(&self, archive: &config::Archive) -> Result<Archive, String> {
        if let Some(why) = self.away.why(&archive.place, Instant::now()) {
            return Err(why);
        }
        let began = Instant::now();
        let opened = (self.open)(archive, &self.spool);
        if let Err(why) = &opened {
            self.away.add(&archive.place, why, began.elapsed(), Instant::now());
        }
        opened
    }

    fn state<T>(&self, look: impl FnOnce(&mut ClusterState) -> T) -> T {
        self.shared.of(&self.cluster.name, look)
    }
}

/// A cluster and its running threads.
struct Guarded {
    cluster: Cluster,
    stop: Stop,
    threads: Vec<JoinHandle<()>>,
}

impl Guarded {
    fn is_over(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }
}

/// A running agent.
pub struct Guard {
    agent: Agent,
    config: Config,
    who: records::Agent,
    shared: Shared,
    guarded: Vec<Guarded>,
    /// Clusters whose threads are stopping. A cluster is restarted only after they have exited.
    ending: Vec<Guarded>,
    notifier: Notifier,
    keep_records: keeping::HowLong,
    raised: BTreeMap<Key, Alarm>,
    _lock: File,
}

impl Guard {
    /// Loads the configuration and starts the threads of its clusters.
    ///
    /// # Errors
    /// See [`Error`]. Failures of a cluster or its storage are not returned: they are logged and
    /// retried.
    pub fn begin(agent: Agent) -> Result<Self, Error> {
        let (config, text) = (agent.load)().map_err(Error::Configuration)?;
        make_directory(&config.state)?;
        let lock = lock(&config.state)?;
        keep(&config, &text)?;
        let id = own_id(&config.state)?;
        let who = records::Agent { id, host: agent.host.clone() };
        let shared = Shared::new(Board::new(records::now()));
        shared.board().http = Arc::new(config.http.clone());
        let notifier = Notifier::start(&config, Arc::clone(&agent.log))?;
        let keep_records = keeping::HowLong::new(config.keep_records.0);
        let mut guard = Self {
            agent,
            config,
            who,
            shared,
            guarded: Vec::new(),
            ending: Vec::new(),
            notifier,
            keep_records,
            raised: BTreeMap::new(),
            _lock: lock,
        };
        guard.begin_missing();
        Ok(guard)
    }

    /// The agent's status board.
    #[must_use]
    pub fn shared(&self) -> Shared {
        self.shared.clone()
    }

    /// Runs until `signals.stop` is set. Calls `tick` every second with the firing alerts, which
    /// shows that the main loop is alive.
    ///
    /// Failures are logged and retried.
    pub fn run(mut self, signals: Signals<'_>, mut tick: impl FnMut(&[Alarm])) {
        while !signals.stop.load(Ordering::Relaxed) {
            if signals.reload.swap(false, Ordering::Relaxed) {
                self.reload();
            }
            self.ending.retain(|ending| !ending.is_over());
            self.begin_missing();
            self.look_at_pauses();
            let now = records::now();
            // A removed cluster may have written to the board while it was stopping.
            let is_guarded = |name: &String| self.config.cluster(Some(name)).is_some();
            self.shared.board().clusters.retain(|name, _| is_guarded(name));
            let mut found = alarms(&self.shared.board(), &self.config, now);
            found.retain(|alarm| !alarm.muted || self.raised.contains_key(&alarm.key()));
            self.tell(&found, now);
            tick(&found);
            self.shared.board().alarms = found;
            std::thread::park_timeout(TICK);
        }
        self.end();
    }

    fn say(&self, level: Level, text: impl Into<String>) {
        (self.agent.log)(LogLine { level, cluster: None, job: None, text: text.into() });
    }

    /// Starts each configured cluster that is neither running nor still stopping.
    fn begin_missing(&mut self) {
        for cluster in &self.config.clusters {
            let is_it = |it: &Guarded| it.cluster.name == cluster.name;
            if self.guarded.iter().any(is_it) || self.ending.iter().any(is_it) {
                continue;
            }
            let (cluster, stop, threads) = (cluster.clone(), Stop::default(), Vec::new());
            let mut guarded = Guarded { cluster, stop, threads };
            match self.guard(&mut guarded) {
                Ok(()) => self.guarded.push(guarded),
                Err(fault) => {
                    // A failure to start one cluster must not affect the others.
                    let (since, fault) = (records::now(), fault.to_string());
                    self.shared.of(&guarded.cluster.name, |state| {
                        state.unguarded.get_or_insert((since, String::new())).1 = fault;
                    });
                    guarded.stop.set();
                    self.ending.push(guarded);
                }
            }
        }
    }

    /// Starts the threads of a cluster. After a failure, some of them may be running.
    fn guard(&self, guarded: &mut Guarded) -> Result<(), Error> {
        let Guarded { cluster, stop, threads } = guarded;
        let directory = self.config.state_of(cluster);
        make_directory(&directory)?;
        let heard = directory.join(records::HEARD);
        make_directory(&heard)?;
        let mut jobs = jobs_of(cluster).map_err(Error::Configuration)?;
        for job in &mut jobs {
            // Spreads the start times of hosts that have the same configuration.
            job.spread = format!("{}/{}", self.who.id, job.spread);
        }
        let also = [
            "--config".to_owned(),
            kept(&self.config.state).display().to_string(),
            "--config-cluster".to_owned(),
            cluster.name.clone(),
            "--write-out=json".to_owned(),
        ];
        let ward = Ward {
            jobs,
            program: Program { path: self.agent.program.clone(), also: also.into() },
            agent: self.who.clone(),
            own: Store::directory(&directory)?,
            heard: Store::directory(&heard)?,
            owed: keeping::Owed::default(),
            away: keeping::Away::default(),
            keep_records: self.keep_records.clone(),
            open: Arc::clone(&self.agent.open),
            spool: self.config.spool_of(cluster),
            shared: self.shared.clone(),
            stop: stop.clone(),
            log: Arc::clone(&self.agent.log),
            following: Arc::default(),
            requests: requests::Requests::of(&directory),
            directory,
            cluster: cluster.clone(),
        };
        let paused = self.pause_of(cluster, records::now());
        let begun = ClusterState { paused, ..begun(&ward) };
        ward.state(|state| *state = begun.after(state));
        let ward = Arc::new(ward);
        if cluster.is_followed() {
            threads.push(thread("capture", &ward, following::run)?);
        }
        if !cluster.archives.is_empty() {
            threads.push(thread("listing", &ward, listing::run)?);
        }
        if cluster.check.enabled {
            threads.push(thread("health-check", &ward, health::run)?);
        }
        if cluster.unattended.is_some() {
            threads.push(thread("auto-recovery", &ward, unattended::run)?);
        }
        for lane in [Lane::Base, Lane::Save, Lane::Keep] {
            threads.push(thread("jobs", &ward, move |ward| lane::run(ward, lane))?);
        }
        Ok(())
    }

    /// Applies a changed configuration. If that fails, logs the reason and keeps the current one.
    fn reload(&mut self) {
        let fault = match self.changed() {
            Err(fault) => {
                self.say(Level::Warning, &*fault);
                // Stops the notifiers that were started for the rejected configuration.
                let _ = self.notifier.configure(&self.config);
                Some((records::now(), fault))
            }
            Ok(config) => {
                self.take(config);
                None
            }
        };
        self.shared.board().config_fault = fault;
    }

    /// Loads the new configuration, and performs every step of a reload that can fail.
    fn changed(&mut self) -> Result<Config, String> {
        let (config, text) = (self.agent.load)().map_err(|fault| {
            format!("cannot reload the configuration, because it is invalid: {fault}")
        })?;
        if config.state != self.config.state || config.listen != self.config.listen {
            self.say(
                Level::Warning,
                "changes to stateDir and listen take effect only after the agent is restarted",
            );
        }
        if config.http.tls != self.config.http.tls {
            self.say(
                Level::Warning,
                "changes to http.tls take effect only after the agent is restarted",
            );
        }
        let config = Config { state: self.config.state.clone(), ..config };
        self.notifier.configure(&config).map_err(|fault| {
            format!("cannot start the threads that send alert notifications: {fault}")
        })?;
        keep(&config, &text).map_err(|fault| {
            format!("cannot save a copy of the reloaded configuration: {fault}")
        })?;
        Ok(config)
    }

    fn take(&mut self, config: Config) {
        let (stay, go): (Vec<_>, Vec<_>) = std::mem::take(&mut self.guarded)
            .into_iter()
            .partition(|guarded| config.clusters.contains(&guarded.cluster));
        self.guarded = stay;
        for guarded in go {
            guarded.stop.set();
            let is_kept = config.clusters.iter().any(|it| it.name == guarded.cluster.name);
            if !is_kept {
                self.shared.board().clusters.remove(&guarded.cluster.name);
            }
            self.say(
                Level::Info,
                format!(
                    "the configuration of cluster {} changed; stopping its \
                                           tasks to apply the change",
                    guarded.cluster.name
                ),
            );
            self.ending.push(guarded);
        }
        // The retention of job runs also applies to clusters that are not restarted.
        self.keep_records.set(config.keep_records.0);
        self.shared.board().http = Arc::new(config.http.clone());
        self.config = config;
        self.say(Level::Info, "reloaded the configuration");
    }

    /// The reason why a cluster is paused, or `None` if it is not paused.
    fn pause_of(&self, cluster: &Cluster, now: Timestamp) -> Option<String> {
        let told = || {
            let own = Pause::read(&self.config.state_of(cluster), now);
            own.or_else(|| Pause::read(&self.config.state, now)).map(|pause| pause.to_string())
        };
        cluster.paused.clone().or_else(told)
    }

    fn look_at_pauses(&self) {
        let now = records::now();
        for cluster in &self.config.clusters {
            let paused = self.pause_of(cluster, now);
            self.shared.of(&cluster.name, |state| {
                if state.paused.is_some() && paused.is_none() {
                    state.resumed = Some(now);
                }
                state.paused = paused;
            });
        }
    }

    /// Logs and sends the alerts that started firing or were resolved.
    fn tell(&mut self, found: &[Alarm], now: Timestamp) {
        let found: BTreeMap<_, _> =
            found.iter().map(|alarm| (alarm.key(), alarm.clone())).collect();
        for (key, alarm) in &found {
            if !self.raised.contains_key(key) {
                let Alarm { name, subject, summary, remedy, .. } = alarm;
                let subject =
                    if subject.is_empty() { String::new() } else { format!(" {subject}") };
                let text = format!("{name}{subject}: {summary}. What to do: {remedy}");
                let cluster = Some(alarm.cluster.clone()).filter(|name| !name.is_empty());
                (self.agent.log)(LogLine { level: Level::Alarm, cluster, job: None, text });
            }
        }
        for (key, alarm) in &self.raised {
            if !found.contains_key(key) {
                let text = format!("alert resolved: {} {}", alarm.name, alarm.subject);
                let cluster = Some(alarm.cluster.clone()).filter(|name| !name.is_empty());
                (self.agent.log)(LogLine { level: Level::Info, cluster, job: None, text });
            }
        }
        self.notifier.tell(&found.values().cloned().collect::<Vec<_>>(), now);
        self.raised = found;
    }

    /// Stops all clusters and waits for their threads.
    fn end(&mut self) {
        let all: Vec<_> = self.guarded.drain(..).chain(self.ending.drain(..)).collect();
        all.iter().for_each(|guarded| guarded.stop.set());
        for guarded in all {
            for thread in guarded.threads {
                let _ = thread.join();
            }
        }
    }
}

/// The initial state of a cluster, rebuilt from the stored job runs.
fn begun(ward: &Ward) -> ClusterState {
    let now = records::now();
    let cluster = &ward.cluster;
    // No time limit: each job's last run is kept beyond the retention period.
    let records = records::newest(&ward.own, &cluster.name, Timestamp::UNIX_EPOCH);
    let records = records.unwrap_or_default();
    let mut jobs: BTreeMap<_, _> = ward
        .jobs
        .iter()
        .map(|job| {
            let period = job.schedule.period(now);
            let schedule = Some(job.schedule.clone());
            (
                job.name.clone(),
                JobState {
                    period,
                    schedule,
                    jitter: job.jitter,
                    since: Some(now),
                    ..JobState::default()
                },
            )
        })
        .collect();
    for record in records {
        if let Some(job) = jobs.get_mut(&record.job) {
            job.slot = job.slot.max(Some(record.slot));
            job.hear(record.not_later_than(now), false);
        }
    }
    for drill in drills(ward, now) {
        if let Some(job) = jobs.get_mut(&drill.job) {
            job.remember(&drill);
        }
    }
    ClusterState {
        cluster: Some(Arc::new(cluster.clone())),
        health: Health::default(),
        paused: None,
        resumed: None,
        capture: cluster.is_followed().then(|| CaptureState::new(now)),
        archives: cluster
            .archives
            .iter()
            .filter(|_| cluster.is_followed())
            .map(|archive| (archive.place.clone(), crate::board::ArchiveState::default()))
            .collect(),
        holdings: BTreeMap::new(),
        surroundings: Vec::new(),
        unguarded: None,
        unattended: None,
        jobs,
    }
}

/// The drills of the last month, which the restore point timeline shows.
fn drills(ward: &Ward, now: Timestamp) -> Vec<records::Record> {
    let month = SignedDuration::from_hours(31 * 24);
    let wanted = records::Wanted {
        job: Some("drill-".to_owned()),
        outcome: None,
        from: now.checked_sub(month).unwrap_or(Timestamp::UNIX_EPOCH),
        to: now,
        limit: 500,
    };
    let found = records::known(&ward.directory, &ward.cluster.name, &wanted);
    found.map(|(drills, _)| drills).unwrap_or_default()
}

/// Starts a thread for a cluster. If `work` panics, the panic is logged and `work` is restarted.
fn thread(
    name: &'static str,
    ward: &Arc<Ward>,
    work: impl Fn(&Arc<Ward>) + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let ward = Arc::clone(ward);
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        loop {
            if crate::panics::catch(|| work(&ward)).is_ok() {
                return;
            }
            ward.say(
                Level::Warning,
                None,
                format!("internal error: the {name} thread panicked and will be restarted"),
            );
            if ward.stop.wait(AFTER_PANIC) {
                return;
            }
        }
    })
}

fn at<'a>(doing: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + 'a {
    move |cause| Error::State { doing, path: path.display().to_string(), cause }
}

/// Path of the agent's copy of its active configuration. Child commands use the copy, so later
/// changes to the original file do not affect them.
#[must_use]
pub fn kept(state: &Path) -> PathBuf {
    state.join("config.yaml")
}

fn keep(config: &Config, text: &str) -> Result<(), Error> {
    let path = kept(&config.state);
    // Skipping an identical write lets the agent start on a full disk.
    if std::fs::read(&path).is_ok_and(|before| before == text.as_bytes()) {
        return Ok(());
    }
    let part = path.with_extension("part");
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(&part);
    let mut file = file.map_err(at("opening", &part))?;
    file.write_all(text.as_bytes()).map_err(at("writing", &part))?;
    std::fs::rename(&part, &path).map_err(at("writing", &path))
}

fn make_directory(path: &Path) -> Result<(), Error> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(path).map_err(at("creating", path))
}

fn lock(state: &Path) -> Result<File, Error> {
    let path = state.join("agent.lock");
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.map_err(at("opening", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(_) => Err(Error::AtWork { path: state.display().to_string() }),
    }
}

/// Reads the agent ID from the state directory, or creates a new one.
fn own_id(state: &Path) -> Result<String, Error> {
    let path = state.join("agent.id");
    if let Ok(text) = std::fs::read_to_string(&path)
        && text.trim().len() == 16
        && text.trim().bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return Ok(text.trim().to_owned());
    }
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| {
        at("generating a random agent ID for", &path)(io::Error::other(error.to_string()))
    })?;
    let id = format!("{:016x}", u64::from_le_bytes(bytes));
    std::fs::write(&path, format!("{id}\n")).map_err(at("writing", &path))?;
    Ok(id)
}
