//! Checks that the files, secrets and programs that a configuration names exist on this host.

use super::CheckSuccess;
use super::storage::{fixed_prefix, validate_destination};
use crate::access::agent::agent_user;
use crate::access::cluster::{self, env_var};
use crate::restore::drill::{EtcdBinary, find_etcd};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_config::{Archive, Cluster, Config, Drill, EffectiveRetention, Secret, Store};
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns everything that is missing and prevents the agent from working. Prints a warning for what may appear later.
pub(super) fn find_problems(context: &Context, path: &Path, config: &Config) -> Vec<String> {
    let mode = std::fs::metadata(path).map_or(0, |found| found.mode());
    if mode & 0o004 != 0 && config.has_secrets() {
        context.warn(format!(
            "{} contains secrets and is readable by all users. Run `{}`. Or load each secret \
             from a file (file:PATH) or an environment variable (${{NAME}})",
            path.display(),
            restrict_command(path, config)
        ));
    }
    let mut problems = HostProblems { context, found: Vec::new() };
    for webhook in &config.webhooks {
        problems.check_secret("webhook URL", &webhook.url);
        if let Some(key) = &webhook.routing_key {
            problems.check_secret("webhook routing key", key);
        }
        for (name, value) in &webhook.headers {
            problems.check_secret(&format!("webhook header {name}"), value);
        }
    }
    if let Some(heartbeat) = &config.heartbeat {
        problems.check_secret("heartbeat URL", &heartbeat.url);
    }
    for cluster in &config.clusters {
        problems.check_cluster(cluster);
    }
    problems.found
}

/// The command that hides the configuration from other users, but not from the agent. The agent's user does not become
/// the owner, because root runs commands that the file names.
fn restrict_command(path: &Path, config: &Config) -> String {
    let chmod = |mode| ShellCommand::new("chmod").arg(mode).location(path.display());
    let owner = std::fs::metadata(path).map_or(0, |found| found.uid());
    let agent = agent_user(config).filter(|agent| agent.id != owner);
    match agent.and_then(|agent| agent.groups.first().copied()) {
        Some(group) => {
            let chgrp = ShellCommand::new("chgrp").arg(group).location(path.display());
            format!("{chgrp} && {}", chmod("g=r,o="))
        }
        None => chmod("o=").to_string(),
    }
}

struct HostProblems<'a> {
    context: &'a Context,
    found: Vec<String>,
}

impl HostProblems<'_> {
    fn add(&mut self, about: &str, fault: impl std::fmt::Display) {
        self.found.push(format!("{about}: {fault}"));
    }

    fn check_secret(&mut self, about: &str, secret: &Secret) {
        if let Err(fault) = secret.reveal(&env_var) {
            self.add(about, fault);
        }
    }

    fn check_files<'a>(&mut self, about: &str, paths: impl IntoIterator<Item = &'a PathBuf>) {
        for path in paths {
            if let Err(error) = File::open(path) {
                self.add(about, format!("reading {}: {error}", path.display()));
            }
        }
    }

    fn check_store(&mut self, about: &str, store: &Store) {
        if let Err(fault) = store.options(crate::access::store::env_vars()) {
            self.add(about, fault);
        }
    }

    fn check_cluster(&mut self, cluster: &Cluster) {
        let about = format!("cluster {}", cluster.name);
        let files = [&cluster.manifest, &cluster.cacert, &cluster.cert, &cluster.key];
        let before = self.found.len();
        self.check_files(&about, files.into_iter().flatten());
        if self.found.len() == before
            && let Err(failure) = cluster::check(self.context, cluster)
        {
            self.add(&about, failure.message);
        }
        for archive in &cluster.archives {
            let about = format!("{about}: archive {}", archive.name);
            self.check_archive(&about, archive);
            if let Some(drill) = &archive.drill {
                self.check_drill(&about, cluster, drill);
            }
        }
        for EffectiveRetention { subject, warning, .. } in cluster.retention() {
            if let Some(warning) = warning {
                self.context.warn(format!("{about}: {subject}: {warning}"));
            }
        }
        for job in &cluster.snapshots {
            let about = format!("{about}: snapshots {}", job.name);
            self.check_store(&about, &job.store);
            for failure in job.to.iter().filter_map(|to| validate_destination(job, to).err()) {
                self.add(&about, failure.message);
            }
            let folders = job.to.iter().map(|to| fixed_prefix(to));
            for folder in folders.filter(|it| !it.contains("://") && !Path::new(it).is_dir()) {
                self.context.warn(format!(
                    "{about}: {folder} does not exist. The first snapshot will create it, \
                     even if it should be a mount point"
                ));
            }
        }
    }

    fn check_drill(&mut self, about: &str, cluster: &Cluster, drill: &Drill) {
        if drill.etcd.is_none() && drill.probes.is_empty() {
            return;
        }
        let found = find_etcd(self.context, Some(cluster), drill.etcd.as_deref());
        // A static pod may start after the agent.
        let may_appear = matches!(found, Ok(EtcdBinary::Unusable(_)));
        match found.and_then(|binary| binary.ensure_runs_probes()) {
            Ok(()) => {}
            Err(failure) if may_appear => {
                self.context.warn(format!("{about}: drill: {}", failure.message));
            }
            Err(failure) => self.add(about, format!("drill: {}", failure.message)),
        }
    }

    fn check_archive(&mut self, about: &str, archive: &Archive) {
        self.check_store(about, &archive.store);
        self.check_files(about, archive.identities.iter().chain(&archive.signing_key));
        for path in archive.host_files.iter().flat_map(|files| &files.paths) {
            if let Err(error) = std::fs::symlink_metadata(path) {
                self.context
                    .warn(format!("{about}: hostFiles: cannot read {}: {error}", path.display()));
            }
        }
    }
}

/// Checks that the HTTP server can start. The agent exits if it cannot.
pub(super) fn check_listener(config: &Config) -> Result<CheckSuccess, Failure> {
    let Some(address) = config.listen().map_err(Failure::usage)? else {
        return Ok("disabled".to_owned().into());
    };
    if let Some(tls) = &config.http.tls {
        for path in [&tls.cert, &tls.key].into_iter().chain(&tls.client_ca) {
            File::open(path).map_err(|error| Failure::io("reading", path, &error))?;
        }
    }
    for token in config.http.access.iter().filter_map(|access| access.token.as_ref()) {
        token.reveal(&env_var).map_err(Failure::usage)?;
    }
    if is_agent_running(config) {
        return Ok(format!("{address} (not tested: the agent is already running)").into());
    }
    TcpListener::bind(address).map_err(|error| {
        Failure::new(Code::Failed, format!("cannot listen on {address}: {error}"))
            .remedy("set listen in the configuration to another address, or to off")
    })?;
    Ok(format!("{address} is available").into())
}

/// Whether an agent holds the lock of the configuration's state directory.
pub fn is_agent_running(config: &Config) -> bool {
    let lock = File::open(config.state.join("agent.lock"));
    matches!(lock.map(|lock| lock.try_lock_shared()), Ok(Err(_)))
}
