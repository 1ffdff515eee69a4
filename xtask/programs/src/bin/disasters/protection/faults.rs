//! Applies the faults, and repairs them as an administrator would.

use super::choices::{Damage, Fault, HOSTS, OldFiles, Step};
use super::storage::Storage;
use super::{Rule, Violation, by_hand, clock, event};
use crate::world::{PASSWORDS, World};
use std::fs;

const STORAGE_SECRET_FILE: &str = "/etc/rekindle/aws-secret-access-key";
const ETCD_PASSWORD_FILE: &str = "/etc/rekindle/etcd-password";
/// The size of a clock step. S3 rejects requests whose time is wrong by more than 15 minutes.
const STEP_SECONDS: i64 = 600;

/// The faults of a seed, on the hosts whose roles they name.
pub struct Incident<'a> {
    pub world: &'a World,
    pub faults: &'a [Fault],
    /// The host that writes the change log before the faults.
    pub writer: usize,
}

impl Incident<'_> {
    pub fn strike(&self, storage: &mut Storage<'_>) {
        for &fault in self.faults {
            event(format!("fault: {fault:?}"));
            self.set(fault, true, storage);
        }
    }

    /// Repairs in reverse order, so that the store answers before its objects are put back.
    pub fn repair(&self, storage: &mut Storage<'_>) -> Result<(), Violation> {
        for &fault in self.faults.iter().rev() {
            if fault == Fault::Objects(Damage::ArchiveDeleted) && storage.has_archive() {
                return Err(Rule::Repaired.broken("an agent has created the archive again"));
            }
            event(format!("repair: {fault:?}"));
            self.set(fault, false, storage);
        }
        Ok(())
    }

    fn set(&self, fault: Fault, is_on: bool, storage: &mut Storage<'_>) {
        let world = self.world;
        let hosts = self.hosts_of(fault).into_iter();
        let set_secret = |host: usize, file: &str, secret: &str| {
            let path = world.node(host).path(file);
            assert!(path.exists(), "init has not created {file}");
            fs::write(path, format!("{}\n", if is_on { "wrong-secret" } else { secret })).unwrap();
        };
        match fault {
            Fault::ClockStepped(_, step) => {
                let offset = match step {
                    _ if !is_on => 0,
                    Step::Ahead => STEP_SECONDS,
                    Step::Back => -STEP_SECONDS,
                };
                hosts.for_each(|host| clock::set_offset(world.node(host), offset));
            }
            Fault::AgentsStopped(_) if is_on => hosts.for_each(|host| stop_agent(world, host)),
            Fault::AgentsKilled(_) if is_on => hosts.for_each(|host| world.kill_agent(host)),
            Fault::AgentsStopped(_) | Fault::AgentsKilled(_) => {
                hosts.for_each(|host| clock::start_agent(world, host));
            }
            Fault::AgentsFrozen(_) => hosts.for_each(|host| world.set_agent_frozen(host, is_on)),
            Fault::WrongStorageSecret(_) => {
                let mut variables = storage.variables().into_iter();
                let (_, secret) =
                    variables.find(|(name, _)| name == "AWS_SECRET_ACCESS_KEY").unwrap();
                hosts.for_each(|host| set_secret(host, STORAGE_SECRET_FILE, &secret));
            }
            Fault::WrongEtcdPassword(_) => {
                hosts.for_each(|host| set_secret(host, ETCD_PASSWORD_FILE, PASSWORDS[0]));
            }
            Fault::MemberStopped(_) | Fault::QuorumLost(_) if is_on => {
                hosts.for_each(|host| world.node(host).kill_etcd());
            }
            Fault::MemberStopped(_) | Fault::QuorumLost(_) => {
                hosts.for_each(|host| world.node(host).end_back_off());
            }
            Fault::RestoredByHand(id, _) if is_on => by_hand::restore(world, id),
            Fault::Objects(damage) | Fault::LostForGood(damage) if is_on => storage.damage(damage),
            Fault::Objects(_) => storage.put_back(),
            Fault::CleanedUp(files) if is_on => storage.clean_up(files),
            Fault::RestoredByHand(..) | Fault::LostForGood(_) | Fault::CleanedUp(_) => {}
            Fault::StoreStopped => storage.set_stopped(is_on),
            Fault::StoreHanging => storage.set_hanging(is_on),
            Fault::StoreReadOnly => storage.set_read_only(is_on),
            Fault::StoreSlow => storage.set_slow(is_on),
        }
    }

    /// The hosts on which a fault happens. None for a fault of the storage.
    fn hosts_of(&self, fault: Fault) -> Vec<usize> {
        match fault {
            Fault::ClockStepped(hosts, _)
            | Fault::AgentsStopped(hosts)
            | Fault::AgentsKilled(hosts)
            | Fault::AgentsFrozen(hosts)
            | Fault::WrongStorageSecret(hosts)
            | Fault::WrongEtcdPassword(hosts)
            | Fault::MemberStopped(hosts)
            | Fault::QuorumLost(hosts) => hosts.numbers(self.writer).collect(),
            _ => Vec::new(),
        }
    }

    /// The hosts whose agents are not stopped, killed or frozen.
    pub fn running_agents(&self) -> Vec<usize> {
        let stops = |fault: &Fault, host: usize| {
            matches!(
                fault,
                Fault::AgentsStopped(_) | Fault::AgentsKilled(_) | Fault::AgentsFrozen(_)
            ) && self.hosts_of(*fault).contains(&host)
        };
        (0..HOSTS).filter(|host| !self.faults.iter().any(|fault| stops(fault, *host))).collect()
    }

    /// Whether a host's running agent must notice a fault, and report it in the chat.
    pub fn must_report(&self, host: usize) -> bool {
        self.faults.iter().any(|&fault| match fault {
            Fault::AgentsStopped(_) | Fault::AgentsKilled(_) | Fault::AgentsFrozen(_) => false,
            Fault::ClockStepped(..) | Fault::StoreSlow => false,
            // Only the agent that writes the files back reports them.
            Fault::CleanedUp(OldFiles::Keys) => false,
            Fault::WrongStorageSecret(_) | Fault::WrongEtcdPassword(_) => {
                self.hosts_of(fault).contains(&host)
            }
            _ => true,
        })
    }

    /// The number of faults that an agent may report. Slow storage is not one of them.
    pub fn causes(&self) -> usize {
        self.faults.iter().filter(|fault| **fault != Fault::StoreSlow).count()
    }

    /// Whether the store answers no request.
    pub fn is_store_down(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault, Fault::StoreStopped | Fault::StoreHanging))
    }
}

/// Stops an agent as systemd does: SIGTERM for the agent, and then SIGKILL for what is left.
fn stop_agent(world: &World, host: usize) {
    world.node(host).run("kill -TERM $(cat /run/agent.pid)");
    world.node(host).wait_for("! kill -0 $(cat /run/agent.pid)");
    world.kill_agent(host);
}
