//! Starts the agent of a rebuilt host with its old settings.

use super::{AgentStart, AgentState, run};
use rekindle_config::{Archive, Cluster, Config};
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::backup::init::{DEFAULT_CONFIG_PATH, agent_inputs, prepare_service};
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ReadKeyOptions;
use std::path::Path;

/// Reads the host's present configuration, so that the user can correct it between two runs.
pub(super) fn start(context: &Context, request: &AgentStart) -> Result<AgentState, Failure> {
    let path = Path::new(DEFAULT_CONFIG_PATH);
    if !path.exists() {
        return Ok(AgentState::default());
    }
    let config = match configured::read(path) {
        Ok(config) => config,
        Err(failure) => {
            let problem = Some(failure.message);
            return Ok(AgentState { is_configured: true, problem, ..AgentState::default() });
        }
    };
    let missing = agent_inputs(&config).into_iter().filter(|path| !path.exists());
    let problem = start_service(context, &config, request).err().map(|failure| failure.message);
    let archives = config.clusters.iter().flat_map(|cluster| &cluster.archives);
    let locked = archives
        .filter(|it| problem.is_none() && matches!(try_keys(context, it), Ok(Some(Err(_)))));
    Ok(AgentState {
        locked_archives: locked.map(|archive| archive.place.clone()).collect(),
        is_configured: true,
        missing_files: missing.map(Path::to_owned).collect(),
        problem,
    })
}

fn start_service(context: &Context, config: &Config, request: &AgentStart) -> Result<(), Failure> {
    let cluster = cluster_of_archive(context, config, &request.archive)?;
    let program = std::env::current_exe()
        .map_err(|error| Failure::io("locating", "rekindle".as_ref(), &error))?;
    let rekindle = |words: &[&str]| {
        let flags = ["--config", DEFAULT_CONFIG_PATH, "--config-cluster", &cluster.name];
        run(&program.to_string_lossy(), &[words, &flags].concat())
    };
    let commands = prepare_service(config, &program)?;
    // Automatic recovery would take the rebuilt cluster for a stranger.
    if cluster.auto_recovery.is_some() {
        rekindle(&["unattended", "--adopt"])?;
    }
    for command in commands {
        run("sh", &["-c", &command])?;
    }
    if request.backs_up {
        let timeout = format!("--timeout={}s", request.timeout.as_secs());
        rekindle(&["agent", "backup-now", "--wait", &timeout])?;
    }
    Ok(())
}

/// The configured cluster whose archive is the source of the rebuild. Only that archive has the new key, so
/// a cluster that was rebuilt from a copy does not write to the original.
fn cluster_of_archive<'a>(
    context: &Context,
    config: &'a Config,
    location: &str,
) -> Result<&'a Cluster, Failure> {
    let mut reasons = Vec::new();
    for cluster in &config.clusters {
        for archive in &cluster.archives {
            let is_source = try_keys(context, archive).and_then(|tried| match tried {
                Some(unlocked) => unlocked.map(|()| true),
                None => Ok(cluster.archive(location) == Some(archive)),
            });
            match is_source {
                Ok(true) => return Ok(cluster),
                Ok(false) => reasons.push(format!("that file names the archive {}", archive.place)),
                Err(failure) => reasons.push(failure.message),
            }
        }
    }
    Err(Failure::refused(format!(
        "the agent was not started, because it cannot open the archive of this rebuild with {DEFAULT_CONFIG_PATH} ({})",
        reasons.join("; ")
    )))
}

/// Reads an archive, and tries its configured keys. `None` if it needs none, or the host has none.
fn try_keys(context: &Context, archive: &Archive) -> Result<Option<Result<(), Failure>>, Failure> {
    let identities = archive.identities.iter().filter(|it| it.exists()).cloned().collect();
    let keys = ReadKeyOptions { identities, ..ReadKeyOptions::default() };
    let opened = open_configured(archive)?;
    let is_needed = opened.is_encrypted() && !keys.identities.is_empty();
    Ok(is_needed.then(|| unlock(context, opened, &keys).map(drop)))
}
