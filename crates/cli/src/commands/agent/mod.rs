//! `rekindle agent`: runs the agent, and sends commands to a running one.

mod schedule;
mod test_alert;

use crate::logging::{self, LogFormat, Mode};
use crate::operator_node::operator_config;
use crate::output::print;
use crate::terminal;
use clap::{Args as ClapArgs, Subcommand};
use jiff::{SignedDuration, Timestamp};
use rekindle_agent::http;
use rekindle_agent::jobs::records::{Outcome, Record};
use rekindle_agent::log::{Level, Log, LogLine};
use rekindle_agent::state::SharedState;
use rekindle_agent::supervisor::{
    self, AgentOptions, AgentSignals, Error, JobRequest, OpenArchive, OpenFailure, PointName,
    Supervisor,
};
use rekindle_archive::Archive;
use rekindle_config::{Config, parse_duration};
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::key_pin::KeyPin;
use rekindle_ops::backup::init::DEFAULT_CONFIG_PATH;
use rekindle_ops::backup::preflight::{self, is_agent_running};
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::error::suggest;
use rekindle_os::advice;
use rekindle_os::child::{Program, StopSignal};
use rekindle_os::command::ShellCommand;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use rekindle_protocol::pause::Pause;
use schedule::pause_reason;
use sd_notify::NotifyState;
use signal_hook::consts::SIGHUP;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

/// Interval between polls for the result of a backup request.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a command that reads a backup's contents for the dashboard.
const BROWSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Run continuous backup, scheduled jobs and health checks as a service
///
/// The agent backs up each configured cluster continuously. It takes base backups and snapshots,
/// prunes and verifies archives, and runs drills on their schedules. It records each job run, serves
/// metrics and a dashboard, and sends alerts. Each job is an ordinary rekindle command, which the
/// log and the dashboard show in full. SIGHUP reloads the configuration.
#[derive(Debug, ClapArgs)]
#[command(
    after_help = "The configuration file is /etc/rekindle/config.yaml, unless --config names \
                  another. Create it with rekindle init."
)]
pub(crate) struct AgentArgs {
    #[command(subcommand)]
    pub command: Option<AgentCommand>,
    /// Check the configuration, etcd and the storage, print the schedule, and exit
    #[arg(long)]
    pub check: bool,
    /// With --check, exit with code 1 if a connection, key or write test fails
    #[arg(long, requires = "check")]
    pub strict: bool,
    /// Print the JSON schema of the configuration file and exit
    #[arg(long)]
    pub schema: bool,
    /// Print the reference of all configuration keys, alerts and metrics, and exit
    #[arg(long)]
    pub reference: bool,
    /// Format of the agent log
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    pub log_format: LogFormat,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    Pause(PauseArgs),
    Resume(ResumeArgs),
    BackupNow(BackupNowArgs),
    TestAlert(test_alert::TestAlertArgs),
}

/// Pause scheduled jobs; running jobs finish and continuous backup continues
///
/// The pause applies to the agent on this host. Agents on other hosts still run the jobs that they
/// share with it, so run the command on each host to pause the whole cluster.
#[derive(Debug, ClapArgs)]
pub(crate) struct PauseArgs {
    /// Duration of the pause, such as 2h [default: until rekindle agent resume]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
    pub time: Option<Duration>,
    /// Reason for the pause, shown in the dashboard and in alerts
    #[arg(long)]
    pub reason: String,
}

/// Resume scheduled jobs after a pause
#[derive(Debug, ClapArgs)]
pub(crate) struct ResumeArgs {}

/// Request an immediate backup from the agent on this host
///
/// The agent takes a base backup in each archive, also if it is a standby. If the cluster has no
/// archive, the agent runs the snapshot jobs.
#[derive(Debug, ClapArgs)]
pub(crate) struct BackupNowArgs {
    /// Wait for the backup to finish, and report its result in the exit code; implied by --name
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub naming: rekindle_ops::source::point_names::NameOptions,
    /// Maximum time to wait with --wait
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
    pub timeout: Duration,
}

/// Runs the command. `config` and `cluster` are the values of `--config` and `--config-cluster`.
pub(crate) fn run(
    context: &Context,
    args: &AgentArgs,
    config: Option<&Path>,
    cluster: Option<&str>,
) -> Result<(), Failure> {
    if args.schema {
        let schema = serde_json::to_string_pretty(&rekindle_config::schema());
        return print(&format!("{}\n", schema.unwrap_or_default()));
    }
    if args.reference {
        return print(&config_reference());
    }
    // The daemon never starts from the operator's configuration, which belongs to a pod.
    let may_use_operator = config.is_none()
        && (args.check || args.command.is_some())
        && !Path::new(DEFAULT_CONFIG_PATH).exists();
    let default = operator_config()
        .filter(|path| may_use_operator && configured::read(Path::new(path)).is_ok())
        .inspect(|path| context.info(format!("Using the configuration {path}")))
        .unwrap_or(DEFAULT_CONFIG_PATH);
    let path = std::path::absolute(config.unwrap_or(Path::new(default)));
    let path =
        path.map_err(|error| Failure::io("resolving", Path::new(DEFAULT_CONFIG_PATH), &error))?;
    match &args.command {
        _ if args.check => preflight::run(
            context,
            &path,
            &configured::read(&path)?,
            args.strict,
            |config, cluster| schedule::describe(context, &path, config, cluster),
        ),
        Some(AgentCommand::Pause(args)) => {
            pause(context, &load_effective_config(context, &path)?, cluster, args)
        }
        Some(AgentCommand::Resume(_)) => {
            resume(context, &path, &load_effective_config(context, &path)?, cluster)
        }
        Some(AgentCommand::BackupNow(args)) => {
            backup_now(&load_effective_config(context, &path)?, cluster, args)
        }
        Some(AgentCommand::TestAlert(args)) => test_alert::run(&configured::read(&path)?, args),
        None => run_daemon(path.clone(), &configured::read(&path)?, args.log_format),
    }
}

/// The text of `docs/configuration.md`.
pub(crate) fn config_reference() -> String {
    [
        rekindle_config::reference(),
        rekindle_agent::monitor::alerts::reference(),
        rekindle_agent::monitor::metrics::reference(),
    ]
    .concat()
}

/// The configuration that the agent uses. If the file has become invalid while an agent runs, this
/// is the agent's copy of the last valid one.
fn load_effective_config(context: &Context, path: &Path) -> Result<Config, Failure> {
    configured::read(path).or_else(|failure| {
        let before = crate::local_agent::previous_config(path).ok_or(failure)?;
        context.warn(format!(
            "{} is invalid; the running agent still uses its previous configuration",
            path.display()
        ));
        Ok(before)
    })
}

/// The state directory of the named cluster, or the agent's own if no cluster is named.
fn state_dir_for(config: &Config, cluster: Option<&str>) -> Result<PathBuf, Failure> {
    let Some(name) = cluster else { return Ok(config.state.clone()) };
    let found = config.cluster(Some(name));
    found.map(|cluster| config.state_dir_of(cluster)).ok_or_else(|| unknown_cluster_error(name))
}

fn unknown_cluster_error(name: &str) -> Failure {
    Failure::usage(format!("cluster {name} is not in the configuration"))
}

fn pause(
    context: &Context,
    config: &Config,
    cluster: Option<&str>,
    args: &PauseArgs,
) -> Result<(), Failure> {
    let state = state_dir_for(config, cluster)?;
    if args.reason.trim().is_empty() {
        return Err(Failure::usage("the reason for the pause is empty")
            .remedy("describe the reason with --reason; the on-call engineer sees it in alerts"));
    }
    if args.time.is_some_and(|time| time.is_zero()) {
        return Err(Failure::usage("the duration of the pause is zero")
            .remedy("pass a positive duration, such as --for 2h"));
    }
    let until = args.time.map(|time| {
        let time = SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX);
        Timestamp::now().checked_add(time).unwrap_or(Timestamp::MAX)
    });
    let pause = Pause { reason: args.reason.clone(), until };
    supervisor::pause(&state, &pause).map_err(|error| Failure::io("writing to", &state, &error))?;
    print(&format!("Paused scheduled jobs. Reason: {pause}\n"))?;
    if !is_agent_running(config) {
        context.warn(format!(
            "no agent is running with state directory {}; the pause takes effect when an \
             agent starts",
            config.state.display()
        ));
    }
    context.info("The pause applies to this host. If other hosts run an agent, pause them too.");
    Ok(())
}

fn resume(
    context: &Context,
    path: &Path,
    config: &Config,
    cluster: Option<&str>,
) -> Result<(), Failure> {
    let state = state_dir_for(config, cluster)?;
    let resumed =
        supervisor::resume(&state).map_err(|error| Failure::io("writing to", &state, &error))?;
    let named =
        |candidate: &&rekindle_config::Cluster| cluster.is_none_or(|name| candidate.name == name);
    for cluster in config.clusters.iter().filter(named) {
        if let Some((why, remedy)) = pause_reason(path, config, cluster) {
            context.warn(format!(
                "cluster {} is still paused: {why}. To resume it: {remedy}",
                cluster.name
            ));
        }
    }
    print(if resumed { "Resumed scheduled jobs.\n" } else { "There was no pause to end.\n" })
}

fn backup_now(config: &Config, cluster: Option<&str>, args: &BackupNowArgs) -> Result<(), Failure> {
    let Some(cluster) = config.cluster(cluster) else {
        return Err(cluster.map_or_else(
            || {
                Failure::usage("the configuration has several clusters")
                    .remedy("select a cluster with --config-cluster NAME")
            },
            unknown_cluster_error,
        ));
    };
    let state = config.state_dir_of(cluster);
    ensure_agent_running(config)?;
    let keep_for = args.naming.keep_for;
    let name = args.naming.name.clone().map(|name| PointName { name, keep_for, request: None });
    let request = JobRequest { asked: Timestamp::now(), name, ..JobRequest::default() };
    let answer =
        request.submit(&state).map_err(|error| Failure::io("writing to", &state, &error))?;
    if !args.wait && request.name.is_none() {
        return print(
            "Requested a backup from the agent, without waiting for it to finish.\n\
             To see the result, run `rekindle records`.\n",
        );
    }
    let stop = terminal::stop_flag()?;
    let until = Instant::now() + args.timeout;
    while !answer.exists() {
        if stop.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(Failure::new(
                Code::Interrupted,
                "interrupted while waiting; the agent continues the backup",
            ));
        }
        if Instant::now() >= until {
            let message =
                "timed out waiting for the backup; the agent has not finished it yet".to_owned();
            return Err(Failure::new(Code::Transient, message).remedy(advice!(
                "check the result later with ",
                ShellCommand::rekindle("records").purpose("show the results of the jobs")
            )));
        }
        ensure_agent_running(config)?;
        std::thread::sleep(POLL_INTERVAL);
    }
    let read = std::fs::read(&answer).map_err(|error| Failure::io("reading", &answer, &error))?;
    let _ = std::fs::remove_file(&answer);
    let records: Vec<Record> = serde_json::from_slice(&read).unwrap_or_default();
    report_backup_results(&records)
}

/// Fails unless an agent is running.
fn ensure_agent_running(config: &Config) -> Result<(), Failure> {
    if is_agent_running(config) {
        return Ok(());
    }
    let message = format!("no agent is running with state directory {}", config.state.display());
    Err(Failure::new(Code::NotFound, message).remedy(advice!(
        "start the agent with ",
        ShellCommand::new("systemctl").args(["start", "rekindle"]).purpose("start the agent"),
        ", or take a backup directly with ",
        suggest::save_snapshot()
    )))
}

fn report_backup_results(records: &[Record]) -> Result<(), Failure> {
    for record in records {
        let made = record.summary().unwrap_or_default();
        print(&format!("{}: {} {made}\n", record.job, record.outcome.name()))?;
    }
    let bad = records.iter().find(|record| record.outcome != Outcome::Done);
    match (bad, records.is_empty()) {
        (None, false) => Ok(()),
        (None, true) => {
            let message = "no backup was taken: the cluster has no archives or snapshot jobs in the \
                 configuration";
            Err(Failure::new(Code::Failed, message))
        }
        (Some(record), _) => {
            let why = record.reason.clone().unwrap_or_default();
            let code = match record.outcome {
                Outcome::Away => Code::Transient,
                _ => Code::Failed,
            };
            Err(Failure::new(code, format!("backup job {:?} failed: {why}", record.job)))
        }
    }
}

fn run_daemon(file: PathBuf, config: &Config, format: LogFormat) -> Result<(), Failure> {
    set_private_umask();
    let stop = terminal::stop_flag_without_sighup()?;
    let reload = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(SIGHUP, Arc::clone(&reload)).map_err(|error| {
        Failure::new(Code::Failed, format!("cannot install the SIGHUP handler: {error}"))
    })?;
    let program = std::env::current_exe()
        .map_err(|error| Failure::io("locating", Path::new("the rekindle executable"), &error))?;
    let listen = config.listen().map_err(Failure::usage)?;
    logging::set_mode(Mode::Service(format));
    let log: Log = Arc::new(logging::log);
    let path = file.clone();
    let load = Box::new(move || {
        let loaded = configured::read_with_text(&path).map_err(|failure| failure.message)?;
        log_retention(&loaded.0);
        Ok(loaded)
    });
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let open: OpenArchive = Arc::new(open_pinned);
    let own = Program { path: program.clone(), extra_args: Vec::new(), env: Vec::new() };
    let run: http::CommandRunner =
        Arc::new(move |words| own.run(words, &StopSignal::default(), BROWSE_TIMEOUT, |_| ()));
    let agent = AgentOptions {
        load_config: load,
        config_path: file.clone(),
        open_archive: open,
        check_pin,
        find_snapshot,
        parse_certificates: rekindle_ops::backup::host_files::certificates_in_file,
        program,
        host: host.clone(),
        log: Arc::clone(&log),
    };
    let supervisor = Supervisor::start(agent).map_err(start_failure)?;
    if let Some(listen) = listen {
        let (state, tls, log) = (config.state.clone(), config.http.tls.clone(), Arc::clone(&log));
        let config = file;
        let settings = http::ServerSettings {
            listen,
            tls,
            config,
            state,
            host,
            log,
            run,
            remote_agents: None,
        };
        start_http_server(settings, supervisor.shared())?;
    }
    log(info_line("agent started".to_owned()));
    let _ = sd_notify::notify(&[NotifyState::Ready]);
    let signals = AgentSignals { stop: &stop, reload: &reload };
    supervisor.run(signals, |alarms| {
        let status = match alarms.len() {
            0 => "running, no alerts".to_owned(),
            1 => "running, 1 alert is firing".to_owned(),
            count => format!("running, {count} alerts are firing"),
        };
        let _ = sd_notify::notify(&[NotifyState::Watchdog, NotifyState::Status(&status)]);
    });
    log(info_line("agent stopped".to_owned()));
    Ok(())
}

/// Logs likely mistakes and the effective retention, at the start and after each reload.
fn log_retention(config: &Config) {
    for text in config.likely_mistakes() {
        logging::log(LogLine { level: Level::Warning, cluster: None, job: None, text });
    }
    for cluster in &config.clusters {
        let log = |level, text| {
            logging::log(LogLine { level, cluster: Some(cluster.name.clone()), job: None, text });
        };
        for rekindle_config::EffectiveRetention { subject, summary, warning } in cluster.retention()
        {
            log(Level::Info, format!("retention of {subject}: {summary}"));
            if let Some(warning) = warning {
                log(Level::Warning, format!("{subject}: {warning}"));
            }
        }
    }
}

/// Starts the HTTP server for the dashboard, the API and metrics.
fn start_http_server(settings: http::ServerSettings, shared: SharedState) -> Result<(), Failure> {
    let (listen, log) = (settings.listen, Arc::clone(&settings.log));
    let scheme = if settings.tls.is_some() { "https" } else { "http" };
    let address = http::start(settings, shared).map_err(|error| {
        Failure::new(Code::Failed, format!("cannot start the HTTP server on {listen}: {error}"))
            .remedy(
                "set listen in the configuration to another address or to off, and check the \
                 files in http.tls",
            )
    })?;
    log(info_line(format!("the dashboard is at {scheme}://{address}/")));
    log(info_line(format!("metrics are at {scheme}://{address}/metrics")));
    Ok(())
}

/// Opens an archive for the job history. Refuses one that differs from the archive that this host
/// has pinned at the location.
fn open_pinned(archive: &rekindle_config::Archive, spool: &Path) -> Result<Archive, OpenFailure> {
    let opened = open_configured(archive).and_then(|opened| {
        KeyPin::check(spool, &opened, archive.fingerprint)?;
        Ok(opened)
    });
    opened.map_err(|failure| OpenFailure {
        is_missing: failure.code == Code::NotFound,
        message: rekindle_os::text::join_lines(&failure.message),
    })
}

fn check_pin(
    config: &rekindle_config::Archive,
    spool: &Path,
    archive: &Archive,
) -> Result<(), String> {
    let checked = KeyPin::check(spool, archive, config.fingerprint);
    checked.map(drop).map_err(|failure| rekindle_os::text::join_lines(&failure.message))
}

fn find_snapshot(store: &rekindle_config::Store, file: &str) -> Result<Option<u64>, String> {
    rekindle_ops::access::store::find_configured_object(store, file)
        .map_err(|failure| format!("cannot find the last snapshot: {}", failure.message))
}

fn info_line(text: String) -> LogLine {
    LogLine { level: Level::Info, cluster: None, job: None, text }
}

/// Explains why the agent cannot start.
fn start_failure(error: Error) -> Failure {
    let message = error.to_string();
    match error {
        Error::StateLocked { .. } => Failure::refused(message).remedy(
            "run only one agent for each state directory; one agent can back up several \
                 clusters",
        ),
        Error::State { path, cause, .. } => {
            let failure = Failure::io("", Path::new(&path), &cause);
            Failure { message, ..failure }
        }
        Error::Records(fault) => fault.into(),
        Error::Configuration(_) => Failure::usage(message),
        _ => Failure::new(Code::Failed, message),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn documented_config_is_valid() {
        let page = include_str!("../../../../../docs/agent.md");
        let (_, rest) = page.split_once("```yaml\n").unwrap();
        let (yaml, _) = rest.split_once("```").unwrap();
        let config = rekindle_config::Config::parse(yaml).unwrap();
        let jobs = rekindle_agent::jobs::jobs_of(&config.clusters[0]).unwrap();
        let names: Vec<_> = jobs.iter().map(|job| &*job.name).collect();
        let want = [
            "prune-main",
            "verify-main",
            "drill-main",
            "base",
            "snapshot-offsite",
            "snapshot-daily",
        ];
        assert_eq!(names, want);
    }

    #[test]
    fn config_reference_is_up_to_date() {
        let kept = include_str!("../../../../../docs/configuration.md");
        assert!(
            kept == super::config_reference(),
            "regenerate docs/configuration.md with rekindle agent --reference"
        );
    }
}
