//! Decides whether automatic recovery allows this host's etcd to start. `rekindle reconfigure`
//! checks this before each start.
//!
//! Invariants: etcd never starts while this host has voted in an undecided epoch. A host that was
//! declared dead never starts etcd before it has read what happened to the cluster.

use super::ledger::Ledger;
use super::local_state::{self, DurableState, FencePromise};
use super::messages::{BeginRecord, ClusterOrigin, unknown_cluster};
use crate::ops::configured;
use crate::ops::error::Failure;
use crate::recovery::member::{LocalMember, data_dir};
use rekindle_protocol::exit::Code;
use rekindle_recovery::plan::unattended::{OwnState, RestoreMark, VoteData, may_start};
use std::collections::BTreeSet;
use std::fs::File;

const BOOT_CHECK_FILE: &str = "unattended.boot";

/// Refuses if automatic recovery relies on this host's etcd staying stopped.
pub(crate) fn ensure_may_start(here: &LocalMember) -> Result<(), Failure> {
    let Some(cluster) = configured::cluster() else { return Ok(()) };
    let Some(settings) = &cluster.unattended else { return Ok(()) };
    match DurableState::load()?.fenced {
        Some(FencePromise { epoch, is_kept: false }) => {
            return Err(Failure::refused(format!(
                "{}: etcd must not start during automatic recovery: this host takes part in \
                 recovery attempt {epoch}, and the hosts have not yet agreed on a plan",
                here.name
            ))
            .remedy(super::DO_NOT_INTERVENE));
        }
        // The recovery process holds the lock and is starting etcd. If that process was killed, the
        // normal checks apply.
        Some(_) if local_state::lock_process().is_err() => return Ok(()),
        _ => {}
    }
    let boot_check_path = local_state::state_dir()?.join(BOOT_CHECK_FILE);
    let boot = local_state::boot_id();
    let has_asked = !boot.is_empty()
        && std::fs::read_to_string(&boot_check_path).is_ok_and(|last| last == boot);
    // The cluster may have been recovered while this host was off. After one successful check in
    // this boot, unreachable storage no longer blocks a restart.
    let pages = Ledger::open(cluster, settings).and_then(|mut ledger| ledger.read());
    let pages = match pages {
        Ok(pages) => pages,
        Err(_) if has_asked => return Ok(()),
        Err(failure) => return Err(start_deferred(here, failure)),
    };
    if let Some(found) = data_dir::wal_metadata(&data_dir::wal_directory(&here.paths)) {
        let ClusterOrigin::Plan(plan) = pages.origin(found.cluster.0) else {
            // An administrator created this cluster manually, so it may start.
            eprintln!("warning: {}", unknown_cluster(&here.name, found.cluster.0).message);
            return Ok(());
        };
        let memberships = BTreeSet::new();
        let data = VoteData {
            plan,
            last_entry: (0, 0),
            revision: 0,
            conflicts_with_archive: false,
            memberships,
        };
        let own = OwnState {
            name: here.name.clone(),
            data: Some(data),
            mark: Some(RestoreMark::default()),
            next_fenced_step: None,
            is_stuck: false,
            is_late: false,
            has_served: true,
        };
        if !may_start(&own, &pages.to_view(&settings.hosts, None)?) {
            return Err(Failure::refused(format!(
                "{}: etcd must not start: the cluster was recovered without this member, or a \
                 recovery is in progress",
                here.name
            ))
            .remedy(
                "wait for `rekindle agent` to fence this member, then run `rekindle replace` \
                     on this host",
            ));
        }
    }
    local_state::write_durably(&boot_check_path, boot.as_bytes())
}

/// Suspends automatic recovery on this host until the returned lock is dropped. `None` if automatic
/// recovery is not configured.
pub(crate) fn suspend_auto_recovery() -> Result<Option<File>, Failure> {
    if configured::cluster().is_none_or(|cluster| cluster.unattended.is_none()) {
        return Ok(None);
    }
    let hand = local_state::open_action_lock()?;
    let locked = hand.lock();
    let failed = |error: std::io::Error| {
        Failure::new(
            Code::Failed,
            format!("cannot lock this host to prevent a simultaneous automatic recovery: {error}"),
        )
    };
    locked.map_err(failed).map(|()| Some(hand))
}

/// Records that this host's member is about to join the current cluster. Later recoveries then wait
/// for its vote, even if no agent runs here.
pub(crate) fn record_join(here: &LocalMember) -> Result<(), Failure> {
    let Some(cluster) = configured::cluster() else { return Ok(()) };
    let Some(settings) = &cluster.unattended else { return Ok(()) };
    let mut ledger = Ledger::open(cluster, settings)?;
    let pages = ledger.read()?;
    if let Some((epoch, _)) = pages.successions().next() {
        ledger.publish(&format!("{:05}/begun/{}", epoch.0, here.name), &BeginRecord { mark: 0 })?;
    }
    let mut memory = DurableState::load()?;
    match memory.fenced.take() {
        Some(_) => memory.save(),
        None => Ok(()),
    }
}

/// Refuses to start a new cluster if the ledger knows an earlier cluster on these hosts.
pub(crate) fn ensure_no_prior_cluster(here: &LocalMember) -> Result<(), Failure> {
    let Some(cluster) = configured::cluster() else { return Ok(()) };
    let Some(settings) = &cluster.unattended else { return Ok(()) };
    let pages = Ledger::open(cluster, settings)?.read()?;
    match pages.clusters().first() {
        None => Ok(()),
        Some(known) => Err(Failure::refused(format!(
            "{}: refusing to start a new, empty cluster, because cluster {known:x} existed on \
             these hosts",
            here.name
        ))
        .remedy(
            "run `rekindle check` to see the state of that cluster, and `rekindle recover` to \
             recover it",
        )),
    }
}

/// Refuses a restore by `reconfigure` if automatic recovery is configured, because two restores
/// would create two clusters.
pub(crate) fn ensure_no_auto_recovery(here: &LocalMember) -> Result<(), Failure> {
    match configured::cluster().is_some_and(|cluster| cluster.unattended.is_some()) {
        true => Err(Failure::new(
            Code::Transient,
            format!(
                "{}: the data of all hosts is lost, and the agents will recover the cluster \
                 automatically",
                here.name
            ),
        )
        .remedy(
            "make sure that `rekindle agent` is running on all hosts. `rekindle check` shows \
                 what the agents are waiting for",
        )),
        false => Ok(()),
    }
}

fn start_deferred(here: &LocalMember, failure: Failure) -> Failure {
    let what = format!(
        "{}: cannot check whether the cluster was recovered without this member while the host \
         was off: {}",
        here.name, failure.message
    );
    Failure::new(Code::Transient, what).remedy(
        "wait for the next start of etcd, which repeats this check. If that storage is \
         permanently lost, remove `autoRecovery` from the configuration",
    )
}
