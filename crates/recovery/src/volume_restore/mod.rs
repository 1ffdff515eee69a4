//! The tasks with which the operator's Jobs restore a cluster whose members are on persistent volumes.
//!
//! The operator stops and starts etcd. Each task runs in a pod of its own, and can be repeated after
//! it was killed at any point.

mod advice;
mod history;
mod login;
mod member_id;
mod plan;
mod replace;
mod verify;
mod volume;

use crate::engine::RecoverOptions;
use rekindle_archive::UsersSource;
use rekindle_client::Client;
use rekindle_etcd::restore::DEFAULT_QUOTA;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::restore::data_dir::{
    RestoreOptions, RevisionOptions, SafetyCheckOptions, TargetOptions,
};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ConnectOptions, SpoolOptions};
use rekindle_protocol::restore_job::{EmptyStart, Outcome, Request, Task};
use std::path::Path;
use std::time::Duration;
use volume::Volume;

/// The remedy for credentials that cannot verify the restored members. The spec is immutable.
const USER_REMEDY: &str = "create a new EtcdRestore with spec.etcd.userSecretRef set to a user that \
                           has the root role in the backup";

/// Runs the task of `request`. Only the tasks that read the backup or query the members need the
/// configuration. The others use it for the history record, if it is there.
///
/// # Errors
/// The request is invalid, or the task failed.
pub fn run(context: &Context, request: &Request) -> Result<Outcome, Failure> {
    let result = run_task(context, request);
    match request.task {
        // Its advice does not concern a backup.
        Task::Replace { .. } => result,
        _ => result.map_err(advice::for_resource),
    }
}

fn run_task(context: &Context, request: &Request) -> Result<Outcome, Failure> {
    let configured = || context.with_config(Path::new(&request.config), None);
    let volume = |index| Volume::new(request, index);
    match request.task {
        Task::Plan => return plan::plan(&configured()?, request),
        Task::Stage(index) => return volume(index)?.stage(&configured()?).map(Outcome::Staged),
        Task::Activate(index) => {
            let volume = volume(index)?;
            volume.activate(context)?;
            // A restore activates every member, so one record is enough.
            if let (0, Ok(data), Ok(context)) = (index, volume.evidence(), configured()) {
                history::record_restore(&context, request, data);
            }
        }
        Task::Verify { expected, timeout_s } => {
            verify::verify(&configured()?, request, expected, Duration::from_secs(timeout_s))?;
        }
        Task::Replace { member, dry_run, accepts_loss, timeout_s } => {
            let ready_timeout = Duration::from_secs(timeout_s);
            let mut options =
                RecoverOptions { dry_run, ready_timeout, ..RecoverOptions::default() };
            options.data.accept_loss = accepts_loss;
            return replace::replace(&configured()?, request, member, options);
        }
        Task::Deactivate(index) => volume(index)?.deactivate(context)?,
        Task::Reinstate(index) => {
            let volume = volume(index)?;
            let data = volume.evidence();
            volume.reinstate(context)?;
            let configured = configured().ok();
            if let (Ok(data), Some(context)) = (data, &configured) {
                history::record_rollback(context, request, data);
            }
            volume.discard_redundant_copies(context, configured.as_ref())?;
        }
    }
    Ok(Outcome::Done)
}

/// The options that the plan and all members have in common.
fn restore_options(request: &Request, source: &str, bump: Option<u64>) -> RestoreOptions {
    let peers = request.members.iter().flat_map(|member| {
        member.peer_urls.iter().map(move |url| format!("{}={url}", member.name))
    });
    RestoreOptions {
        source: Some(source.into()),
        // The pod's root file system is read-only.
        spool: SpoolOptions::at(std::env::temp_dir()),
        target: TargetOptions {
            name: request.members.first().map(|member| member.name.clone()),
            initial_cluster: Some(peers.collect::<Vec<_>>().join(",")),
            initial_cluster_token: Some(request.id.clone()),
            member_token: match &request.empty_start {
                EmptyStart::Token(token) => Some(token.clone()),
                EmptyStart::Joins | EmptyStart::Unknown => None,
            },
            ..TargetOptions::default()
        },
        revisions: RevisionOptions {
            bump_revision: bump,
            mark_compacted: bump.is_some_and(|amount| amount > 0),
            ..RevisionOptions::default()
        },
        checks: SafetyCheckOptions {
            quota_backend_bytes: Some(request.quota_bytes.unwrap_or(DEFAULT_QUOTA)),
            // No pod exists while the members are staged, but a Service or a proxy may accept connections.
            allow_live_peers: true,
            ..SafetyCheckOptions::default()
        },
        accept_auth_from: match request.accept_auth_from.as_deref() {
            Some("point") => Some(UsersSource::Point),
            Some("latest") => Some(UsersSource::Latest),
            _ => None,
        },
        // The plan has refused the omissions.
        loss: rekindle_ops::source::LossOptions::DECIDED,
        yes: true,
        ..RestoreOptions::default()
    }
}

/// A client for the one member at `url`, with the configuration's TLS files and user.
fn client_at(context: &Context, url: &str) -> Result<Client, Failure> {
    let options = ConnectOptions { endpoints: Some(url.to_owned()), ..ConnectOptions::default() };
    Ok(connect(context, &options)?.client)
}
