//! The last incident of a seed: a cluster that a recovery has given up starts again by itself.

use crate::choices::{Alarm, Deployment, Dice, Disaster, Disk, Power};
use crate::damage::copy_disk;
use crate::disaster::{Aftermath, Episode};
use crate::invariants::Violation;
use crate::world::{World, log};

/// What returns after a recovery.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Comeback {
    /// The hosts from this index on, which the recovery has excluded.
    ExcludedHosts(usize),
    /// Every host's data directory from before the recovery.
    OldDataDirectory,
}

impl Comeback {
    /// `earlier` are the seed's disasters.
    pub fn draw(dice: Dice, deployment: &Deployment, earlier: &[&Disaster]) -> Option<Self> {
        // Only an archive records a recovery. The incident needs all hosts, and quota for its writes.
        let is_possible = deployment.has_archive()
            && earlier.iter().all(|disaster| {
                disaster.alarm != Some(Alarm::NoSpace)
                    && disaster.hosts.iter().all(|faults| faults.power != Power::Gone)
            });
        if !is_possible || !dice.one_in("comeback", 2) {
            return None;
        }
        // With automatic recovery, the administrator would have to configure the hosts again.
        let can_exclude =
            deployment.voters > 1 && !deployment.has_learner && !deployment.has_auto_recovery;
        Some(if can_exclude && !dice.one_in("comeback of directories", 3) {
            Self::ExcludedHosts(1 + dice.below("first excluded", deployment.voters / 2))
        } else {
            Self::OldDataDirectory
        })
    }

    /// Causes a recovery, and lets the cluster return that it has given up.
    pub fn play(self, world: &World) -> Result<(), Violation> {
        let none = Disaster::none(world.hosts.len());
        let mut first = none.clone();
        let mut second = Disaster { restarts: true, comeback: Some(self), ..none };
        for (host, (first, second)) in first.hosts.iter_mut().zip(&mut second.hosts).enumerate() {
            match self {
                Self::ExcludedHosts(from) if host < from => {}
                Self::ExcludedHosts(_) => {
                    first.power = Power::Gone;
                    (second.disk, second.power) = (Disk::SetBack, Power::OffForAWhile);
                }
                Self::OldDataDirectory => {
                    copy_disk(world, host);
                    (first.disk, second.disk) = (Disk::Lost, Disk::SetBack);
                }
            }
        }
        log(format!("the recovery before the comeback: {self:?}"));
        if Episode::play(world, &first)? == Aftermath::Recovered {
            log("the comeback");
            Episode::play(world, &second)?;
        }
        Ok(())
    }
}
