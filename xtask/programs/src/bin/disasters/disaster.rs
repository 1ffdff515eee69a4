//! One disaster, from the first damage to the last check.

use crate::administrator::{Administrator, Outcome};
use crate::choices::{Alarm, Disaster, Disk, HostFaults, Interference, Power, Supervisor};
use crate::comeback::Comeback;
use crate::damage::{copy_disk, damage, move_host};
use crate::history::Tip;
use crate::invariants::{Invariant, Violation};
use crate::life::back_up;
use crate::setup::install_config;
use crate::world::{CONFIG, WAIT_TIMEOUT, World, log, poll};
use crate::writer::Writer;
use rekindle_client::AlarmKind;
use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Number of suggested commands that must be enough once the outside world is repaired.
const COMMANDS_MAX: usize = 5;
/// Number of commands that the administrator tries before the outside world is repaired.
const COMMANDS_DURING_OUTAGE: usize = 2;
/// Minimum duration of an outage that is left to the agents. It exceeds their leaderless timeout.
const OUTAGE_FOR_AGENTS: Duration = Duration::from_secs(20);
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The newest writes of which a copy is left.
#[derive(Clone, Copy, Debug, Default)]
pub struct Survivors {
    /// The newest write among the copies that are reachable during the outage.
    pub reachable: Tip,
    /// The newest write among all copies.
    pub all: Tip,
}

/// The state in which a disaster that broke no invariant leaves the cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Aftermath {
    /// The cluster has exactly the keys of its history.
    Recovered,
    /// No copy was left, or the administrator accepted the loss of keys.
    DataLost,
}

pub struct Episode<'a> {
    pub world: &'a World,
    pub disaster: &'a Disaster,
    /// The write that is the target of the point-in-time recovery.
    pub pitr_target: Tip,
    pub survivors: Survivors,
    /// Each host whose disk stays intact, and the last write that it had applied.
    pub intact: Vec<(usize, Tip)>,
    /// The alerts that were firing before the disaster.
    pub earlier_alerts: Vec<String>,
    pub struck_at: Instant,
    /// When the outside world was last repaired.
    pub repaired_at: Mutex<Option<Instant>>,
}

impl<'a> Episode<'a> {
    pub fn play(world: &'a World, disaster: &'a Disaster) -> Result<Aftermath, Violation> {
        let mut episode = Self::prepare(world, disaster)?;
        episode.strike();
        let (episode, is_over) = (&episode, &AtomicBool::new(false));
        std::thread::scope(|threads| {
            for host in 0..world.hosts.len() {
                threads.spawn(move || {
                    let mut writer = Writer::new(world, host);
                    while !is_over.load(Ordering::SeqCst) {
                        let _ = writer.write(0);
                        std::thread::park_timeout(WRITE_INTERVAL);
                    }
                });
            }
            let result = threads.spawn(|| episode.recover()).join();
            is_over.store(true, Ordering::SeqCst);
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Makes the last writes before the disaster, and determines which of them will survive.
    fn prepare(world: &'a World, disaster: &'a Disaster) -> Result<Self, Violation> {
        let host_faults = || disaster.hosts.iter().enumerate();
        let set_back = host_faults().filter(|(_, faults)| faults.disk == Disk::SetBack);
        set_back.filter(|_| disaster.comeback.is_none()).for_each(|it| copy_disk(world, it.0));
        let pitr_target = if disaster.is_pitr { back_up(world, 5)? } else { None };
        let archived = back_up(world, 20)?;
        wait_for_agents(world)?;
        let earlier_alerts = crate::invariants::alerts(world).unwrap_or_default();
        world.set_store_down(disaster.is_store_down);
        let mut last = world.write(0, 10);
        if let Some(alarm) = disaster.alarm {
            last = last.max(fill_database(world, alarm));
        }
        let mut copies = vec![(archived, !disaster.is_store_down)];
        let mut intact = Vec::new();
        for (host, faults) in host_faults().filter(|(_, faults)| faults.power != Power::Gone) {
            if faults.disk == Disk::Intact {
                // A learner answers no read if authentication is on.
                let applied = Writer::new(world, host).applied().unwrap_or_default();
                intact.push((host, applied));
                copies.push((applied, faults.power != Power::OffForAWhile && !faults.is_cut_off));
            }
            let stays_on = faults.power != Power::OffForAWhile && !faults.has_new_address;
            // An agent that knows only a learner's endpoint cannot watch.
            let is_capturing = world.agents().contains(&host) && host < world.deployment.voters;
            if stays_on && world.deployment.has_change_log() && is_capturing {
                wait_for_journal(world, host, last)?;
                copies.push((last, false));
            }
        }
        if disaster.alarm == Some(Alarm::Corrupt) {
            raise_corrupt_alarm(world, disaster.selector % world.deployment.voters);
        }
        let newest = |only_reachable: bool| {
            let counted =
                copies.iter().filter(|(_, is_reachable)| *is_reachable || !only_reachable);
            counted.filter_map(|(tip, _)| *tip).max()
        };
        let survivors = Survivors { reachable: newest(true), all: newest(false) };
        let mut history = world.history();
        history.begin_disaster(survivors.all);
        log(format!("disaster: {} survives", history.describe(survivors.all)));
        let (struck_at, repaired_at) = (Instant::now(), Mutex::default());
        Ok(Self {
            world,
            disaster,
            pitr_target,
            survivors,
            intact,
            earlier_alerts,
            struck_at,
            repaired_at,
        })
    }

    fn strike(&mut self) {
        let Self { world, disaster, .. } = *self;
        let host_faults = || disaster.hosts.iter().enumerate();
        let is_off =
            |faults: &HostFaults| matches!(faults.power, Power::OffForAWhile | Power::Gone);
        for (host, faults) in host_faults() {
            if is_off(faults) || faults.has_new_address {
                world.power_off(host);
            } else if faults.power == Power::Crashed || faults.disk != Disk::Intact {
                world.node(host).kill_etcd();
            }
            world.hosts[host].is_cut_off.store(faults.is_cut_off, Ordering::SeqCst);
        }
        // Excluded hosts still have their old disks.
        let keeps_disks = matches!(disaster.comeback, Some(Comeback::ExcludedHosts(_)));
        for (host, faults) in host_faults().filter(|_| !keeps_disks) {
            damage(world, host, faults.disk);
        }
        for (host, _) in host_faults().filter(|(_, faults)| faults.has_new_address) {
            move_host(world, host);
            // An agent reads its configuration when it starts.
            world.agents().into_iter().for_each(|host| world.restart_agent(host));
        }
        world.apply_partition();
        self.struck_at = Instant::now();
        for (host, faults) in host_faults().filter(|(_, faults)| !is_off(faults)) {
            if faults.has_new_address {
                world.power_on(host);
            } else if self.restarts_at_once(faults) {
                world.node(host).end_back_off();
            }
        }
    }

    /// Whether etcd restarts immediately. The kubelet starts etcd whenever its disk is present.
    fn restarts_at_once(&self, faults: &HostFaults) -> bool {
        let is_pod = self.world.deployment.supervisor == Supervisor::Kubelet;
        self.disaster.restarts || (is_pod && faults.disk != Disk::Lost)
    }

    /// Whether a supervisor may start etcd on an empty or outdated directory.
    pub fn may_start_stray(&self) -> bool {
        let is_guarded = self.world.deployment.supervisor == Supervisor::Reconfigure;
        let may_boot = matches!(self.disaster.interference, Some((Interference::PowerLoss, _)));
        self.disaster.hosts.iter().any(|faults| {
            let starts = self.restarts_at_once(faults)
                || may_boot
                // Like a supervisor, automatic recovery starts a quorum of intact disks.
                || (faults.disk == Disk::SetBack && self.world.deployment.has_auto_recovery)
                || faults.has_new_address
                || faults.power == Power::OffForAWhile;
            starts && (faults.disk == Disk::SetBack || (faults.disk == Disk::Lost && !is_guarded))
        })
    }

    /// The hosts that are not permanently lost.
    pub fn surviving_hosts(&self) -> Vec<usize> {
        (0..self.world.hosts.len())
            .filter(|host| self.disaster.hosts[*host].power != Power::Gone)
            .collect()
    }

    /// Repairs the store and the network, and switches on the hosts that are not gone.
    pub fn repair_outside_world(&self) {
        let world = self.world;
        let mut repaired_at = self.repaired_at.lock().unwrap();
        log("the outside world is repaired");
        world.set_store_down(false);
        world.hosts.iter().for_each(|host| host.is_cut_off.store(false, Ordering::SeqCst));
        world.apply_partition();
        for host in
            self.surviving_hosts().into_iter().filter(|host| world.node(*host).pid().is_none())
        {
            world.power_on(host);
        }
        *repaired_at = Some(Instant::now());
    }

    /// Returns a running host that has the configuration. If there is none, one host gets the
    /// configuration of the first host. It also gets the agent if the first host is permanently
    /// lost.
    pub fn admin_host(&self) -> Option<usize> {
        let world = self.world;
        let mut hosts = world.running();
        let start = self.disaster.selector.checked_rem(hosts.len())?;
        hosts.rotate_left(start);
        hosts.retain(|host| self.disaster.hosts[*host].power != Power::Gone);
        let host = *hosts.iter().find(|host| world.is_configured(**host)).or(hosts.first())?;
        self.ensure_configured(host);
        let is_agent_gone =
            world.deployment.has_agent(0) && self.disaster.hosts[0].power == Power::Gone;
        let has_agent = |host: usize| world.hosts[host].has_agent.load(Ordering::SeqCst);
        if is_agent_gone && !self.surviving_hosts().into_iter().any(has_agent) {
            world.start_agent(host);
        }
        Some(host)
    }

    pub fn ensure_configured(&self, host: usize) {
        if self.world.is_configured(host) {
            return;
        }
        let config = fs::read_to_string(self.world.node(0).path(CONFIG)).unwrap();
        install_config(self.world, host, &config, 0);
    }

    fn recover(&self) -> Result<Aftermath, Violation> {
        let mut administrator = Administrator::new(self);
        let result = self.follow_advice(&mut administrator);
        // A second cluster explains most other failures.
        self.check_one_cluster()?;
        if result? == Outcome::NoCopy {
            return self.check_no_copy().map(|()| Aftermath::DataLost);
        }
        self.check_data(&administrator.decisions)?;
        self.check_afterwards()?;
        self.check_one_cluster()?;
        let has_lost_keys = administrator.decisions.has_accepted_loss;
        Ok(if has_lost_keys { Aftermath::DataLost } else { Aftermath::Recovered })
    }

    fn follow_advice(&self, administrator: &mut Administrator<'_>) -> Result<Outcome, Violation> {
        if self.disaster.is_left_to_agents {
            self.leave_to_agents()?;
        } else if self.disaster.has_outage()
            && !self.disaster.is_pitr
            && self.admin_host().is_some()
        {
            administrator.follow(COMMANDS_DURING_OUTAGE)?;
        }
        self.repair_outside_world();
        match administrator.follow(COMMANDS_MAX)? {
            Outcome::Stuck(why) => Err(Invariant::Recovered.broken(why)),
            outcome => Ok(outcome),
        }
    }

    /// Waits for automatic recovery. If only disks and processes were lost, the agents must restore
    /// the quorum.
    fn leave_to_agents(&self) -> Result<(), Violation> {
        let Self { world, disaster, .. } = *self;
        let accepts_writes = |since: Instant| {
            let history = world.history();
            history.tip.filter(|tip| history.write(*tip).began > since).ok_or(())
        };
        if disaster.has_outage() {
            let _ =
                poll(OUTAGE_FOR_AGENTS, || accepts_writes(self.struck_at + OUTAGE_FOR_AGENTS / 2));
        }
        self.repair_outside_world();
        let is_covered = |faults: &HostFaults| {
            matches!(faults.disk, Disk::Intact | Disk::Lost)
                && faults.power != Power::Gone
                && !faults.has_new_address
        };
        let must_succeed = disaster.hosts.iter().all(is_covered)
            && disaster.alarm.is_none()
            && !self.may_start_stray();
        let repaired_at = Instant::now();
        let timeout = if must_succeed { 2 * WAIT_TIMEOUT } else { OUTAGE_FOR_AGENTS };
        if poll(timeout, || accepts_writes(repaired_at)).is_err() && must_succeed {
            return Err(Invariant::Recovered.broken("the agents did not recover the cluster"));
        }
        Ok(())
    }
}

/// Waits until automatic recovery is ready on every host.
pub fn wait_for_agents(world: &World) -> Result<(), Violation> {
    for host in world.agents().into_iter().filter(|_| world.deployment.has_auto_recovery) {
        let is_ready = || {
            let status = crate::invariants::auto_recovery_status(world, host);
            if status.contains("\"ready\"") { Ok(()) } else { Err(status) }
        };
        poll(WAIT_TIMEOUT, is_ready).map_err(|status| {
            Invariant::Afterwards
                .broken(format!("automatic recovery on m{host} is not ready: {status}"))
        })?;
    }
    Ok(())
}

fn wait_for_journal(world: &World, host: usize, tip: Tip) -> Result<(), Violation> {
    let revision = tip.map_or(0, |tip| world.history().write(tip).revision);
    let has_received = || {
        let samples = world.metric(host, "rekindle_head_revision")?;
        let head =
            samples.first().and_then(|sample| sample.rsplit(' ').next()?.parse::<f64>().ok());
        if head >= Some(revision as f64) {
            Ok(())
        } else {
            Err(format!("the agent of m{host} is at {head:?}, before revision {revision}"))
        }
    };
    poll(WAIT_TIMEOUT, has_received).map_err(|why| Invariant::Afterwards.broken(why))
}

/// For NOSPACE, overwrites one key until etcd raises the alarm. Returns the last write.
fn fill_database(world: &World, alarm: Alarm) -> Tip {
    let mut writer = Writer::new(world, 0);
    let mut last = None;
    while alarm == Alarm::NoSpace
        && writer.call(async |client| client.alarms().await).unwrap_or_default().is_empty()
    {
        last = writer.write(200_000).ok().or(last);
    }
    last
}

fn raise_corrupt_alarm(world: &World, host: usize) {
    let mut writer = Writer::new(world, host);
    let member_id = poll(WAIT_TIMEOUT, || writer.status()).unwrap().header.member_id;
    let alarm = rekindle_client::Alarm { member_id, kind: AlarmKind::Corrupt };
    poll(WAIT_TIMEOUT, || writer.call(async |client| client.raise(alarm).await)).unwrap();
}
