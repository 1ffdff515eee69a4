//! Whether an etcd of this host may start, asked before each start by `rekindle reconfigure`.
//!
//! What may never happen here: an etcd started while an undecided epoch has this host's vote; one that was declared dead
//! started before it knows what has become of its cluster.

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

/// Refuses where the hosts that bring the cluster back unasked count on it that this one stays stopped.
pub(crate) fn check_it_may_start(here: &Here) -> Result<(), Failure> {
    let Some(cluster) = configured::cluster() else { return Ok(()) };
    let Some(settings) = &cluster.unattended else { return Ok(()) };
    match Memory::read()?.fenced {
        Some(Promise { epoch, is_kept: false }) => {
            return Err(Failure::refused(format!(
                "{}: etcd must not start during automatic recovery: this host has voted in \
                 attempt {epoch}, which is not decided yet",
                here.name
            ))
            .remedy(super::LEAVE_IT));
        }
        // It is being started by that; where that was killed meanwhile, it is asked like any other.
        Some(_) if memory::lock().is_err() => return Ok(()),
        _ => {}
    }
    let asked = memory::directory()?.join(ASKED);
    let boot = memory::boot();
    let has_asked =
        !boot.is_empty() && std::fs::read_to_string(&asked).is_ok_and(|last| last == boot);
    // It may have been off while others went on without it. Where it was asked since the host was, a store that is away keeps no etcd
    // from being started again.
    let pages = Ledger::open(cluster, settings).and_then(|mut ledger| ledger.read());
    let pages = match pages {
        Ok(pages) => pages,
        Err(_) if has_asked => return Ok(()),
        Err(failure) => return Err(not_yet(here, failure)),
    };
    if let Some(found) = local::metadata(&local::log_directory(&here.place)) {
        let Descent::Of(plan) = pages.descent(found.cluster.0) else {
            // A human has made it, and knows what he does.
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

/// Keeps this host's part in bringing the cluster back from doing anything, as long as what is returned lives; none where it has none.
pub(crate) fn hold() -> Result<Option<File>, Failure> {
    if configured::cluster().is_none_or(|cluster| cluster.unattended.is_none()) {
        return Ok(None);
    }
    let hand = memory::hand()?;
    let locked = hand.lock();
    let failed = |error: std::io::Error| {
        Failure::new(
            Code::Failed,
            format!("cannot lock out automatic recovery on this host: {error}"),
        )
    };
    locked.map_err(failed).map(|()| Some(hand))
}

/// This host's member is about to join the cluster that there is: from now on that counts on it, whether an agent runs here or not.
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

/// Refuses to begin a new cluster where hosts have agreed on bringing back one that they had.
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

/// Two ways back would be two clusters.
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
