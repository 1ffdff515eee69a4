//! The invariants that must hold during and after every disaster.

use crate::administrator::Decisions;
use crate::choices::{Alarm, Disk, Power};
use crate::disaster::Episode;
use crate::world::{WAIT_TIMEOUT, World, log, poll};
use crate::writer::{Writer, tip_of};
use rekindle_client::{Keys, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, fs};

/// The alerts about past events or about a job. All other alerts describe the current state.
const PAST_ALERTS: [&str; 6] =
    ["LogGap", "AnotherHistory", "BaseContradicts", "BaseFailed", "JobFailed", "JobOverdue"];
/// The alerts about where backups are stored, which no recovery changes.
const SETUP_ALERTS: [&str; 3] = ["OneDestination", "ArchiveInCluster", "IdentitiesOnHost"];

#[derive(Clone, Copy, Debug)]
pub enum Invariant {
    /// Rekindle never creates a second cluster that accepts writes.
    OneCluster = 1,
    /// The suggested commands lead to one cluster of all surviving hosts.
    Recovered,
    /// The cluster has the newest data that survived, or that of the chosen point.
    NewestData,
    /// Every suggestion is a valid command, and agrees with its dry run.
    Usable,
    /// Backups resume, and alerts end.
    Afterwards,
}

#[derive(Debug)]
pub struct Violation(Invariant, String);

impl Invariant {
    pub fn broken(self, evidence: impl Into<String>) -> Violation {
        Violation(self, evidence.into())
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant {} ({:?}): {}", self.0 as u8, self.0, self.1)
    }
}

impl Episode<'_> {
    pub fn check_one_cluster(&self) -> Result<(), Violation> {
        let history = self.world.history();
        if let Some(fork) = history.split() {
            let [one, other] =
                [fork.abandoned, fork.next].map(|write| history.describe(Some(write)));
            return Err(Invariant::OneCluster
                .broken(format!("two clusters accept writes: {one} and {other}")));
        }
        let is_avoidable =
            |write: &&usize| !history.contains(Some(**write), self.survivors.reachable);
        match history.strays.iter().find(is_avoidable).filter(|_| !self.may_start_stray()) {
            Some(write) => Err(Invariant::OneCluster.broken(format!(
                "a cluster was started empty or on old data, and accepted {}",
                history.describe(Some(*write))
            ))),
            None => Ok(()),
        }
    }

    /// Succeeds if the surviving hosts that are on form one cluster, and each voter accepts a
    /// write. The error names a host that is not part of that cluster.
    pub fn check_serving(&self) -> Result<(), (usize, String)> {
        let mut clusters = BTreeSet::new();
        for host in self.world.running() {
            let failure = |why: String| (host, format!("m{host} {why}"));
            let mut writer = Writer::new(self.world, host);
            let (role, status) =
                writer.role().map_err(|why| failure(format!("does not answer: {why}")))?;
            let Some(status) = status else { continue };
            if status.leader == 0 {
                return Err(failure("has no leader".to_owned()));
            }
            clusters.insert((status.header.cluster_id, status.leader));
            if clusters.len() > 1 {
                return Err(failure(format!("has another cluster or leader: {clusters:x?}")));
            }
            // Retry, because another writer may win the race, or a lease may be missing.
            if role == Role::Voter && (0..3).all(|_| writer.write(0).is_err()) {
                writer.write(0).map_err(|why| failure(format!("accepts no write: {why}")))?;
            }
        }
        Ok(())
    }

    /// Fails if a member that answers lacks a write that its intact disk had.
    pub fn check_intact_members(&self) -> Result<(), String> {
        let running = self.world.running();
        for (host, had) in self.intact.iter().filter(|(host, _)| running.contains(host)) {
            let Ok(has) = Writer::new(self.world, *host).applied() else { continue };
            let history = self.world.history();
            if !history.contains(has, *had) {
                let [had, has] = [*had, has].map(|tip| history.describe(tip));
                return Err(format!("m{host} had {had}, and is now at {has}"));
            }
        }
        Ok(())
    }

    pub fn check_no_copy(&self) -> Result<(), Violation> {
        let is_old_copy = |faults: &&crate::choices::HostFaults| {
            faults.disk == Disk::SetBack && faults.power != Power::Gone
        };
        if self.survivors.all.is_none()
            && !self.disaster.hosts.iter().any(|faults| is_old_copy(&faults))
        {
            return Ok(());
        }
        Err(Invariant::Recovered
            .broken("Rekindle finds nothing to recover from, but a copy is left"))
    }

    /// Checks that the cluster has the right history, and that every member has exactly the keys of
    /// that history.
    pub fn check_data(&self, decisions: &Decisions) -> Result<(), Violation> {
        for host in self.surviving_hosts() {
            let mut writer = Writer::new(self.world, host);
            if matches!(writer.role(), Ok((_, None))) {
                continue;
            }
            let found = poll(WAIT_TIMEOUT, || writer.read(&Keys::all()))
                .map_err(|why| Invariant::Recovered.broken(format!("m{host}: {why}")))?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let keys: BTreeMap<_, _> = found
                .kvs
                .iter()
                .map(|pair| (text(&pair.key), (text(&pair.value), pair.lease)))
                .collect();
            let history = self.world.history();
            let expected = history.keys(tip_of(&found));
            let is_wrong = |key: &&String| match keys.get(*key) {
                // A salvage may lose keys and versions, but invents none.
                found if decisions.has_accepted_loss => {
                    found.is_some_and(|(value, _)| !history.has_written(key, value))
                }
                found => found != expected.get(*key),
            };
            if let Some(key) = keys.keys().chain(expected.keys()).find(is_wrong) {
                let message = format!(
                    "m{host} has {key} = {:?} instead of {:?}",
                    keys.get(key),
                    expected.get(key)
                );
                return Err(Invariant::NewestData.broken(message));
            }
        }
        self.check_history(decisions).map_err(|why| Invariant::NewestData.broken(why))
    }

    fn check_history(&self, decisions: &Decisions) -> Result<(), String> {
        let history = self.world.history();
        let first_since = |time| {
            history.lineage(history.tip).take_while(|it| history.write(*it).began > time).last()
        };
        if decisions.is_pitr {
            let kept =
                history.lineage(history.tip).find(|it| history.write(*it).began < self.struck_at);
            if kept != self.pitr_target {
                return Err(format!(
                    "the cluster continues {} instead of {}",
                    history.describe(kept),
                    history.describe(self.pitr_target)
                ));
            }
            return Ok(());
        }
        if let Some((revision, began)) = decisions.restored.filter(|_| !decisions.has_accepted_loss)
        {
            let cluster = history.tip.map(|tip| history.write(tip).cluster);
            let is_restored = |it: &usize| {
                Some(history.write(*it).cluster) == cluster && history.write(*it).began > began
            };
            let first = history.lineage(history.tip).take_while(is_restored).last();
            if first.is_some_and(|first| history.write(first).revision != revision + 1)
                && !self.world.deployment.has_auto_recovery
            {
                return Err(format!(
                    "revision {revision} was restored, but the next is {}",
                    history.describe(first)
                ));
            }
        }
        let repaired_at = self.repaired_at.lock().unwrap().unwrap();
        let is_early = decisions.has_recovered_during_outage
            || first_since(self.struck_at).is_some_and(|it| history.write(it).began < repaired_at);
        let mut required =
            vec![if is_early { self.survivors.reachable } else { self.survivors.all }];
        if !decisions.has_rolled_back {
            // No disk is damaged after the disaster, so every later write has survived.
            let abandoned = history.forks.iter().map(|fork| fork.abandoned);
            required
                .extend(abandoned.filter(|it| history.write(*it).began > self.struck_at).map(Some));
        }
        match required.into_iter().find(|write| !history.contains(history.tip, *write)) {
            Some(lost) => Err(format!(
                "{} survived, but the cluster continues {}",
                history.describe(lost),
                history.describe(history.common(history.tip, lost))
            )),
            None => Ok(()),
        }
    }

    /// Checks that a new write can be restored, and that the disaster's alerts end.
    pub fn check_afterwards(&self) -> Result<(), Violation> {
        let world = self.world;
        let broken = |why| Invariant::Afterwards.broken(why);
        if world.deployment.has_archive() {
            let tip = world.history().tip;
            world.back_up(tip).map_err(broken)?;
            let restored = format!("/var/tmp/restored-{}", tip.unwrap_or_default());
            let member = "--name copy --initial-cluster copy=http://localhost:12380 --initial-advertise-peer-urls http://localhost:12380";
            let restore = |point: &str| {
                world.rekindle(&format!("restore {point} --data-dir {restored} {member} --yes"))
            };
            world.with_latest(restore).map_err(broken)?;
            let found = world.tip_in(&restored).map_err(broken)?;
            if !world.history().contains(found, tip) {
                return Err(broken(format!(
                    "a restore has write {found:?}, and lacks write {tip:?}"
                )));
            }
        }
        let have_ended = || {
            let mut firing = alerts(world)?;
            // A restore ends the NOSPACE alarm, but the database may really be almost full.
            let is_full = |alert: &str| {
                self.disaster.alarm == Some(Alarm::NoSpace) && alert.contains("Quota")
            };
            firing.retain(|alert| !self.earlier_alerts.contains(alert) && !is_full(alert));
            if firing.is_empty() {
                Ok(())
            } else {
                Err(format!("alerts keep firing: {}", firing.join(" ")))
            }
        };
        poll(WAIT_TIMEOUT, have_ended).map_err(broken)?;
        log("recovered");
        Ok(())
    }
}

/// The labels of the agents' alerts about the current state.
pub fn alerts(world: &World) -> Result<Vec<String>, String> {
    let mut firing = Vec::new();
    // An agent that knows only a learner's endpoint cannot back up, and reports that.
    for host in world.agents().into_iter().filter(|host| *host < world.deployment.voters) {
        firing.extend(world.metric(host, "rekindle_alarm")?);
    }
    firing
        .retain(|alert| !PAST_ALERTS.iter().chain(&SETUP_ALERTS).any(|name| alert.contains(name)));
    // The learner is part of the deployment, and recent elections are past events.
    firing.retain(|alert| !alert.contains("Learner") && !alert.contains("Elections"));
    Ok(firing)
}

/// The status of automatic recovery on a host, as JSON.
pub fn auto_recovery_status(world: &World, host: usize) -> String {
    let path = world.node(host).path("/var/lib/rekindle/clusters/main/unattended.standing.json");
    fs::read_to_string(path).unwrap_or_default()
}
