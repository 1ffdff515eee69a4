//! Offers the copy that an earlier recovery has kept, in the place of an older backup.

use super::Survey;
use super::compare::relate;
use crate::engine::backup::Backup;
use crate::engine::goal::{FROM_KEPT, Goal};
use crate::engine::world::World;
use crate::member::history::HistoryRequest;
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Suggestion;
use std::cmp::Reverse;

impl Survey {
    /// The hosts' copies, by the revisions of their sources. The newest is first.
    pub(super) fn kept_copies(&self) -> Vec<Backup> {
        let of_hosts = self.hosts.iter().flat_map(|surveyed| {
            surveyed.copies.iter().map(|copy| Backup::of_kept(&surveyed.host, copy))
        });
        let mut copies: Vec<_> = of_hosts.collect();
        copies.sort_by_key(|copy| Reverse(copy.revision));
        copies
    }

    /// Makes the newest intact copy the survey's backup, if it continues the backup's history or the user chose it.
    /// The planner then compares it with the members' data.
    pub(super) fn offer_kept_copy(
        &mut self,
        world: &dyn World,
        goal: &Goal,
    ) -> Result<(), Failure> {
        let is_chosen = goal.chooses_kept_copy();
        if !is_chosen && (goal.chosen_source().is_some() || self.is_backup_chosen(goal)) {
            return Ok(());
        }
        let backup = self.backup().cloned();
        let mut copies = self.kept_copies();
        copies.retain(|copy| {
            is_chosen || backup.as_ref().is_none_or(|it| copy.revision > it.revision)
        });
        let Some(mut copy) = self.first_intact(world, copies)? else {
            if is_chosen {
                let failure =
                    Failure::refused("cannot use --from kept: no host has an intact kept copy");
                self.backup = Err(failure.remedy("remove --from"));
            }
            return Ok(());
        };
        if let Some(backup) = backup {
            copy.highest_revision = copy.revision.max(backup.highest_revision);
            if !continues(world, &copy, &backup)? {
                let failure = Failure::refused(format!(
                    "{} (revision {}) and {} (revision {}) may each have writes that the other lacks",
                    copy.name, copy.revision, backup.name, backup.revision
                ));
                self.unread.push(failure.remedy(advice!(
                    "choose one:\n  - To restore the kept copy, run ",
                    restore_command(goal)
                )));
                if !is_chosen {
                    return Ok(());
                }
            }
        }
        self.backup = Ok(Some(copy));
        Ok(())
    }

    /// Adds the way to the hosts' newest copy to the failure of the backup that the command names.
    pub(super) fn with_kept_copy_advice(&self, goal: &Goal, failure: Failure) -> Failure {
        let Some(copy) = self.kept_copies().into_iter().next() else { return failure };
        let remedy = advice!(
            failure.remedy.clone().unwrap_or_else(|| "make the backup readable".into()),
            format!("\n  - To restore {} instead, run ", copy.name),
            restore_command(goal)
        );
        failure.remedy(remedy)
    }

    /// The first of `copies` that its host has verified. A newer one that failed may have further writes.
    fn first_intact(
        &mut self,
        world: &dyn World,
        copies: Vec<Backup>,
    ) -> Result<Option<Backup>, Failure> {
        let mut failed = Vec::new();
        let mut intact = None;
        for copy in copies {
            match world.read_history(copy.data_copy(), HistoryRequest::Revision) {
                Ok(_) => {
                    failed.retain(|(revision, _)| *revision > copy.revision);
                    intact = Some(copy);
                    break;
                }
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) => {
                    let message = format!("{} cannot be read: {}", copy.name, failure.message);
                    failed.push((copy.revision, Failure { message, ..failure }));
                }
            }
        }
        self.unread.extend(failed.into_iter().map(|(_, failure)| failure));
        Ok(intact)
    }
}

fn restore_command(goal: &Goal) -> Suggestion {
    goal.with_source(Some(FROM_KEPT)).purpose("recover the cluster from the kept copy")
}

/// Whether `copy` has all writes of `backup`. A restore compacts, so usually only the cluster ID shows that.
fn continues(world: &dyn World, copy: &Backup, backup: &Backup) -> Result<bool, Failure> {
    let copies = [copy, backup].map(Backup::data_copy);
    Ok(match relate(world, copies, [copy.revision, backup.revision], None)? {
        Relation::Ahead | Relation::Same => true,
        Relation::Behind | Relation::Forked { .. } => false,
        Relation::Unknown => {
            copy.cluster.is_some()
                && copy.cluster == backup.cluster
                && copy.revision >= backup.revision
        }
    })
}
