//! The host and the arguments of a wrong command.

use crate::choices::{Disk, HostFaults, Mistake, WrongCommand};
use crate::disaster::Episode;
use crate::world::CONFIG;

/// The ID in the manual's example, for a cluster whose earlier disasters required no restore.
const UNKNOWN_ID: &str = "recover-20261120T101500Z";

impl Mistake {
    /// The host and the command line. Some host must be on.
    pub fn step(self, episode: &Episode<'_>) -> (usize, Vec<String>) {
        let world = episode.world;
        let earlier = world.last_recovery.lock().unwrap().clone();
        let host = self.host(episode, earlier.as_ref().map(|(host, _)| *host));
        let id = earlier.as_ref().map_or(UNKNOWN_ID, |(_, id)| id);
        let archive = if world.deployment.has_archive() { world.archive() } else { String::new() };
        let words = match self.command {
            WrongCommand::Replace => "replace".to_owned(),
            WrongCommand::RecoverAllMembers => format!("recover {archive} --all-members"),
            WrongCommand::RecoverWithoutHosts => format!("recover {archive}"),
            WrongCommand::Resume => format!("recover --resume {id}"),
            WrongCommand::Rollback => format!("recover --resume {id} --rollback"),
        };
        // Only `replace` needs neither the archive nor its key.
        if self.command != WrongCommand::Replace {
            episode.ensure_configured(host);
        }
        let config =
            if world.is_configured(host) { format!("--config {CONFIG}") } else { String::new() };
        let line = format!("rekindle {words} {config} --yes");
        (host, line.split_whitespace().map(str::to_owned).collect())
    }

    /// A host that is on. `coordinator` is the one that ran the earlier recovery.
    fn host(self, episode: &Episode<'_>, coordinator: Option<usize>) -> usize {
        let (world, host_faults) = (episode.world, &episode.disaster.hosts);
        let running = world.running();
        let mut preferred = running.clone();
        // Half of the commands run where they can do the most harm.
        let is_aimed = (self.selector / 60).is_multiple_of(2);
        match self.command {
            // If the cluster has a quorum, the command is wrong only on an intact disk.
            WrongCommand::Replace => {
                let voters = &host_faults[..world.deployment.voters];
                let unharmed =
                    voters.iter().filter(|faults| **faults == HostFaults::default()).count();
                let has_quorum = unharmed > voters.len() / 2;
                if has_quorum || is_aimed {
                    preferred.retain(|host| host_faults[*host].disk == Disk::Intact);
                }
            }
            // Only that host has the record of the recovery.
            WrongCommand::Resume | WrongCommand::Rollback if is_aimed => {
                preferred.retain(|host| Some(*host) == coordinator);
            }
            _ => {}
        }
        let hosts = if preferred.is_empty() { running } else { preferred };
        hosts[self.selector % hosts.len()]
    }
}
