//! Decides whether automatic recovery allows this host's etcd to start. `rekindle reconfigure`
//! checks this before each start.
//!
//! Invariants: etcd never starts while this host has voted in an undecided epoch. A host that was
//! declared dead never starts etcd before it has read what happened to the cluster.

use super::advice::{add_commands, advise};
use super::ledger::Ledger;
use super::local_state::{self, DurableState, FencePromise, auto_recovery};
use super::messages::{BeginRecord, ClusterOrigin, origin_only, unknown_cluster};
use crate::member::{LocalMember, data_dir};
use crate::plan::auto_recovery::{OwnState, RestoreMark, may_start};
use crate::remedy::{Action, do_not_intervene};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::fs::File;

const BOOT_CHECK_FILE: &str = "unattended.boot";

/// Refuses if automatic recovery relies on this host's etcd staying stopped.
pub(crate) fn ensure_may_start(context: &Context, local: &LocalMember) -> Result<(), Failure> {
    let Some((cluster, settings)) = auto_recovery(context) else { return Ok(()) };
    match DurableState::load(context)?.fenced {
        Some(FencePromise { epoch, is_kept: false }) => {
            return Err(Failure::refused(format!(
                "{}: etcd must not start during automatic recovery: this host takes part in \
                 recovery attempt {epoch}, and the hosts have not yet agreed on a plan",
                local.name
            ))
            .remedy(advise(context, &do_not_intervene())));
        }
        // The recovery process holds the lock and is starting etcd. If that process was killed, the
        // normal checks apply.
        Some(_) if local_state::lock_process(context).is_err() => return Ok(()),
        _ => {}
    }
    let boot_check_path = local_state::state_dir(context)?.join(BOOT_CHECK_FILE);
    let boot = local_state::boot_id();
    let was_checked = !boot.is_empty()
        && std::fs::read_to_string(&boot_check_path).is_ok_and(|last| last == boot);
    // The cluster may have been recovered while this host was off. After one successful check in
    // this boot, unreachable storage no longer blocks a restart.
    let contents = Ledger::open(cluster, settings).and_then(|mut ledger| ledger.read());
    let contents = match contents {
        Ok(contents) => contents,
        Err(_) if was_checked => return Ok(()),
        Err(failure) => return Err(start_deferred(local, failure)),
    };
    if let Some(wal) = data_dir::wal_metadata(&data_dir::wal_directory(&local.paths)) {
        let ClusterOrigin::Plan(plan) = contents.origin(wal.cluster.0) else {
            // An administrator created this cluster manually, so it may start.
            context.warn(unknown_cluster(&local.name, wal.cluster.0).message);
            return Ok(());
        };
        let own = OwnState {
            name: local.name.clone(),
            data: Some(origin_only(plan)),
            mark: Some(RestoreMark::default()),
            fenced_epoch: None,
            is_stuck: false,
            is_late: false,
            has_served: true,
        };
        let view = contents.to_view(&settings.hosts, None);
        if !may_start(&own, &view.map_err(|failure| add_commands(context, failure))?) {
            let remedy = remedy![
                "wait until the agent has fenced this member's data directory (etcd then cannot \
                 start on it), then run ",
                Action::Replace,
                " on this host"
            ];
            return Err(Failure::refused(format!(
                "{}: etcd must not start: the cluster was recovered without this member, or a \
                 recovery is in progress",
                local.name
            ))
            .remedy(advise(context, &remedy)));
        }
    }
    // Without this record the check is only repeated, so a full or read-only disk blocks nothing.
    if let Err(failure) = local_state::write_state(context, BOOT_CHECK_FILE, boot.as_bytes()) {
        context.warn(format!(
            "{}. The archive's storage must also be reachable when etcd starts the next time",
            failure.message
        ));
    }
    Ok(())
}

/// Suspends automatic recovery on this host until the returned lock is dropped. `None` if automatic
/// recovery is not configured.
pub(crate) fn suspend_auto_recovery(context: &Context) -> Result<Option<File>, Failure> {
    if auto_recovery(context).is_none() {
        return Ok(None);
    }
    let action_lock = local_state::open_action_lock(context)?;
    let locked = action_lock.lock();
    let failed = |error: std::io::Error| {
        Failure::new(
            Code::Failed,
            format!("cannot lock this host to prevent a simultaneous automatic recovery: {error}"),
        )
    };
    locked.map_err(failed).map(|()| Some(action_lock))
}

/// Records that this host's member is about to join the current cluster. Later recoveries then wait
/// for this host to report its data (vote), even if no agent runs here.
pub(crate) fn record_join(context: &Context, local: &LocalMember) -> Result<(), Failure> {
    let Some((cluster, settings)) = auto_recovery(context) else { return Ok(()) };
    let mut ledger = Ledger::open(cluster, settings)?;
    let contents = ledger.read()?;
    if let Some((epoch, _)) = contents.successions().next() {
        ledger
            .publish(&format!("{:05}/begun/{}", epoch.0, local.name), &BeginRecord { mark: 0 })?;
    }
    let mut state = DurableState::load(context)?;
    match state.fenced.take() {
        Some(_) => state.save(context),
        None => Ok(()),
    }
}

/// Refuses to start a new cluster if the shared recovery ledger knows an earlier cluster on these
/// hosts.
pub(crate) fn ensure_no_prior_cluster(
    context: &Context,
    local: &LocalMember,
) -> Result<(), Failure> {
    let Some((cluster, settings)) = auto_recovery(context) else { return Ok(()) };
    let contents = Ledger::open(cluster, settings)?.read()?;
    let Some(known) = contents.clusters().first().copied() else { return Ok(()) };
    let message = format!(
        "{}: refusing to start a new, empty cluster, because cluster {known:x} existed on these \
         hosts",
        local.name
    );
    let remedy = remedy![
        "run ",
        Action::Check,
        " to see the state of that cluster, and ",
        Action::Recover,
        " to recover it"
    ];
    Err(Failure::refused(message).remedy(advise(context, &remedy)))
}

/// Refuses a restore by `reconfigure` if automatic recovery is configured, because two restores
/// would create two clusters.
pub(crate) fn ensure_no_auto_recovery(
    context: &Context,
    local: &LocalMember,
) -> Result<(), Failure> {
    if auto_recovery(context).is_none() {
        return Ok(());
    }
    let message = format!(
        "{}: the data of all hosts is lost, and the agents will recover the cluster automatically",
        local.name
    );
    let remedy = remedy![
        "make sure that the agent is running on all hosts. ",
        Action::Check,
        " shows what the agents are waiting for"
    ];
    Err(Failure::new(Code::Transient, message).remedy(advise(context, &remedy)))
}

fn start_deferred(local: &LocalMember, failure: Failure) -> Failure {
    let message = format!(
        "{}: cannot check whether the cluster was recovered without this member while the host \
         was off: {}",
        local.name, failure.message
    );
    Failure::new(Code::Transient, message).remedy(
        "wait. This check runs again each time the service manager restarts etcd. If that storage is \
         permanently lost, remove `autoRecovery` from the configuration",
    )
}
