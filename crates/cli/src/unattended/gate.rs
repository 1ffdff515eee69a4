//! Decides whether automatic recovery allows this host's etcd to start. `rekindle reconfigure`
//! checks this before each start.
//!
//! Invariants: etcd never starts while this host has voted in an undecided epoch. A host that was
//! declared dead never starts etcd before it has read what happened to the cluster.

use super::ledger::Ledger;
use super::memory::{self, Memory, Promise};
use super::said::{Begun, Descent, unknown_cluster};
use crate::configured;
use crate::failure::{Code, Failure};
use crate::member::{Here, local};
use rekindle_recovery::unattended::{Data, Mark, Own, may_start};
use std::collections::BTreeSet;
use std::fs::File;

const ASKED: &str = "unattended.boot";

/// Refuses if automatic recovery relies on this host's etcd staying stopped.
pub(crate) fn check_it_may_start(here: &Here) -> Result<(), Failure> {
    let Some(cluster) = configured::cluster() else { return Ok(()) };
    let Some(settings) = &cluster.unattended else { return Ok(()) };
    match Memory::read()?.fenced {
        Some(Promise { epoch, is_kept: false }) => {
            return Err(Failure::refused(format!(
                "{}: etcd must not start during automatic recovery: this host takes part in \
                 recovery attempt {epoch}, and the hosts have not yet agreed on a plan",
                here.name
            ))
            .remedy(super::LEAVE_IT));
        }
        // The recovery process holds the lock and is starting etcd. If that process was killed, the
        // normal checks apply.
        Some(_) if memory::lock().is_err() => return Ok(()),
        _ => {}
    }
    let asked = memory::directory()?.join(ASKED);
    let boot = memory::boot();
    let has_asked =
        !boot.is_empty() && std::fs::read_to_string(&asked).is_ok_and(|last| last == boot);
    // The cluster may have been recovered while this host was off. After one successful check in
    // this boot, unreachable storage no longer blocks a restart.
    let pages = Ledger::open(cluster, settings).and_then(|mut ledger| ledger.read());
    let pages = match pages {
        Ok(pages) => pages,
        Err(_) if has_asked => return Ok(()),
        Err(failure) => return Err(not_yet(here, failure)),
    };
    if let Some(found) = local::metadata(&local::log_directory(&here.place)) {
        let Descent::Of(plan) = pages.descent(found.cluster.0) else {
            // An administrator created this cluster manually, so it may start.
            eprintln!("warning: {}", unknown_cluster(&here.name, found.cluster.0).what);
            return Ok(());
        };
        let memberships = BTreeSet::new();
        let data = Data { plan, last: (0, 0), revision: 0, contradicts: false, memberships };
        let own = Own {
            name: here.name.clone(),
            data: Some(data),
            mark: Some(Mark::default()),
            fenced: None,
            is_stuck: false,
            is_late: false,
            has_served: true,
        };
        if !may_start(&own, &pages.seen(&settings.hosts, None)?) {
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
    memory::write(&asked, boot.as_bytes())
}

/// Suspends automatic recovery on this host until the returned lock is dropped. `None` if automatic
/// recovery is not configured.
pub(crate) fn hold() -> Result<Option<File>, Failure> {
    if configured::cluster().is_none_or(|cluster| cluster.unattended.is_none()) {
        return Ok(None);
    }
    let hand = memory::hand()?;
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
pub(crate) fn joins(here: &Here) -> Result<(), Failure> {
    let Some(cluster) = configured::cluster() else { return Ok(()) };
    let Some(settings) = &cluster.unattended else { return Ok(()) };
    let mut ledger = Ledger::open(cluster, settings)?;
    let pages = ledger.read()?;
    if let Some((epoch, _)) = pages.successions().next() {
        ledger.say(&format!("{:05}/begun/{}", epoch.0, here.name), &Begun { mark: 0 })?;
    }
    let mut memory = Memory::read()?;
    match memory.fenced.take() {
        Some(_) => memory.keep(),
        None => Ok(()),
    }
}

/// Refuses to start a new cluster if the ledger knows an earlier cluster on these hosts.
pub(crate) fn check_there_was_none(here: &Here) -> Result<(), Failure> {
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
pub(crate) fn check_nobody_else_restores(here: &Here) -> Result<(), Failure> {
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

fn not_yet(here: &Here, failure: Failure) -> Failure {
    let what = format!(
        "{}: cannot check whether the cluster was recovered without this member while the host \
         was off: {}",
        here.name, failure.what
    );
    Failure::new(Code::Transient, what).remedy(
        "wait for the next start of etcd, which repeats this check. If that storage is \
         permanently lost, remove `autoRecovery` from the configuration",
    )
}
