//! `rekindle doctor`: diagnoses the cluster, this host's member and the backups.

use crate::args::OutputArgs;
use crate::{local_agent, output};
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_agent::jobs::records::{self, Outcome};
use rekindle_agent::monitor::alerts::{configuration_remedy, state_disk_remedy};
use rekindle_agent::state::alert::{Alarm, AlertName, Severity as AlertSeverity};
use rekindle_agent::supervisor::saved_config_path;
use rekindle_archive::Store;
use rekindle_config::Config;
use rekindle_ops::access::cluster::{env_var, etcdctl_var};
use rekindle_ops::backup::preflight::is_agent_running;
use rekindle_ops::local_etcd::LOCAL_ETCD_VAR;
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::health::Severity;
use rekindle_protocol::jobs::JobOutput;
use rekindle_recovery::doctor::{AgentAlert, AgentAnswer, DoctorOptions, diagnose};
use std::path::Path;

/// The alerts whose conditions `doctor` checks itself.
const RECHECKED: [AlertName; 14] = [
    AlertName::ArchiveBehind,
    AlertName::ArchiveExpires,
    AlertName::ArchiveInCluster,
    AlertName::AtRestKeysUnsaved,
    AlertName::BackupLost,
    AlertName::BroughtBack,
    AlertName::ClusterUnwell,
    AlertName::HostFilesIncomplete,
    AlertName::IdentitiesOnHost,
    AlertName::MemberUnwell,
    AlertName::NoQuorum,
    AlertName::NotChecked,
    AlertName::OneDestination,
    AlertName::RecoveryWanted,
];

/// Diagnose problems with the cluster, this host's member, certificates and backups
///
/// The report starts with a verdict and the command to run, followed by the findings and their
/// evidence. For the most complete result, run the command as root on a member's host. It writes a
/// small temporary file next to the data directory to measure disk latency, and changes nothing
/// else. On a healthy cluster, it uses ssh to test that a recovery could reach the other members'
/// hosts. If a distribution manages etcd and a recovery is needed, the command prints that
/// distribution's own procedure. The report includes the open alerts of this host's agent.
///
/// Exit codes: 0 no critical problem; 5 none was found, but a check could not finish; 10 at least one
/// critical problem.
#[derive(Debug, ClapArgs)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    pub options: DoctorOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// `config` is the value of `--config`. `host_configs` are the usual files of this host's agent.
pub(crate) fn run(
    context: &Context,
    args: &DoctorArgs,
    config: Option<&Path>,
    host_configs: &[&str],
) -> Result<(), Failure> {
    let path = config.or_else(|| host_config(&args.options, host_configs));
    let agent = path.map(|path| ask_agent(context, &args.options, path)).transpose()?;
    let options = DoctorOptions {
        last_snapshot: last_snapshot(context),
        agent: agent.unwrap_or_default(),
        ..args.options.clone()
    };
    let diagnosis = diagnose(context, &options, last_verified)?;
    // An invalid file stays a usage error, even if the agent's copy made a diagnosis possible.
    let validity = config.map_or(Ok(()), |path| configured::read(path).map(drop));
    output::print_verdict(&diagnosis, args.output.format(), validity.and(diagnosis.exit_status()))
}

/// Loads the configuration. While the agent has an alert for an invalid file, loads the copy that
/// the agent still uses, so that the diagnosis can report that alert.
pub(crate) fn with_config(
    context: &Context,
    args: &DoctorArgs,
    path: &Path,
    cluster: Option<&str>,
) -> Result<Context, Failure> {
    context.with_config(path, cluster).or_else(|failure| {
        if configured::read(path).is_ok() {
            return Err(failure);
        }
        let Ok(config) = local_agent::read_config(path) else { return Err(failure) };
        let alerts = fetch_alerts(context, &args.options, &config)?.unwrap_or_default();
        let is_reported = alerts.iter().any(|alarm| alarm.name == AlertName::ConfigurationBad);
        let copy = is_reported.then(|| saved_config_path(&config.state));
        copy.and_then(|copy| context.with_config(&copy, cluster).ok()).ok_or(failure)
    })
}

/// The configuration of this host's agent, unless the user may mean a cluster elsewhere. The agent's
/// alerts also matter if that file is invalid or has several clusters, and so is not used otherwise.
fn host_config<'a>(options: &DoctorOptions, paths: &[&'a str]) -> Option<&'a Path> {
    let is_elsewhere = options.connect.endpoints.is_some()
        || etcdctl_var(&env_var, "ENDPOINTS").is_some()
        || env_var(LOCAL_ETCD_VAR).is_some_and(|which| which == "none");
    paths.iter().copied().map(Path::new).find(|path| !is_elsewhere && path.exists())
}

fn fetch_alerts(
    context: &Context,
    options: &DoctorOptions,
    config: &Config,
) -> Result<Option<Vec<Alarm>>, Failure> {
    let alerts = local_agent::fetch_alerts(config, options.timeout);
    context.calls()?.wait(async { Ok::<_, Failure>(alerts.await) })
}

/// Asks the agent that has the configuration file `path` for the alerts about itself and this cluster.
fn ask_agent(
    context: &Context,
    options: &DoctorOptions,
    path: &Path,
) -> Result<AgentAnswer, Failure> {
    let Ok(config) = local_agent::read_config(path) else { return Ok(AgentAnswer::NoAgent) };
    let is_own = |alarm: &Alarm| {
        alarm.is_about_agent() || context.cluster().is_some_and(|it| it.name == alarm.cluster)
    };
    let describe = |alarm: Alarm| AgentAlert {
        is_rechecked: RECHECKED.contains(&alarm.name),
        severity: match alarm.severity {
            AlertSeverity::Critical => Severity::Urgent,
            AlertSeverity::Warning => Severity::Warning,
        },
        what: format!("{}: {}", alarm.name.label(&alarm.subject), alarm.summary),
        remedy: match alarm.name {
            AlertName::ConfigurationBad => configuration_remedy(path),
            AlertName::StateDiskFailing => state_disk_remedy(&config.state),
            _ => alarm.remedy.into(),
        },
    };
    Ok(match fetch_alerts(context, options, &config)? {
        Some(alerts) => {
            AgentAnswer::Alerts(alerts.into_iter().filter(is_own).map(describe).collect())
        }
        None if is_agent_running(&config) => AgentAnswer::Silent,
        None => AgentAnswer::NoAgent,
    })
}

/// File and revision of the snapshot that this host's last save recommends, for a cluster without
/// archives.
pub(super) fn last_snapshot(context: &Context) -> Option<(String, i64)> {
    let cluster = context.cluster().filter(|cluster| cluster.archives.is_empty())?;
    let state = context.state_dir().filter(|state| state.join("records").is_dir())?;
    let store = Store::directory(&state).ok()?;
    let mut runs = records::latest_per_job(&store, &cluster.name, Timestamp::UNIX_EPOCH).ok()?;
    runs.retain(|run| run.outcome == Outcome::Done);
    runs.sort_by_key(|run| std::cmp::Reverse(run.ended));
    runs.iter().find_map(|run| match JobOutput::decode(run.output.as_ref()?)? {
        JobOutput::Snapshot(output) => Some(output.into_recommended()),
        _ => None,
    })
}

/// When a job last proved that the archive can be restored, according to the agent's job records.
fn last_verified(store: &Store, cluster: &str) -> Option<Timestamp> {
    let is_proof = |record: &&records::Record| {
        let output = record.output.as_ref().and_then(JobOutput::decode);
        record.outcome == Outcome::Done
            && matches!(output, Some(JobOutput::Verify(it)) if it.level == "proven" && it.verdict == "OK")
    };
    let latest = records::latest_per_job(store, cluster, Timestamp::UNIX_EPOCH).ok()?;
    latest.iter().filter(is_proof).map(|record| record.ended).max()
}
