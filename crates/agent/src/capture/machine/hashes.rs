//! Schedules the members' HashKV checks and stores their results.

use super::{Action, Asked, LOG_WAIT, Machine, Now, Watch};
use crate::capture::times::WITNESS_SHARE;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;
use std::time::Duration;

impl Machine {
    pub(super) fn hear_hashed(&mut self, revision: Revision, took: Duration, now: Now) {
        let every = self.settings.witnesses_every.unwrap_or_default();
        self.next_witness = now.passed + every.max(took.saturating_mul(WITNESS_SHARE));
        let before = self.unanswered(now);
        let Some(members) = &mut self.members else { return };
        (members.revision, members.since) = (Some(revision), now.passed);
        members.answers = before + 1;
        members.waiting = (0..self.archives.len()).collect();
        self.ask(now);
    }

    /// Starts a due HashKV check. Its hashes are stored only if the watch outlived the check, and
    /// only in archives that have the hashed revision.
    pub(super) fn look_after_witnesses(&mut self, now: Now) {
        let is_open = matches!(self.watch, Watch::Open { .. }) && !self.checking;
        let Some(members) = &mut self.members else {
            let has_any = self.archives.iter().any(|it| it.open && it.trusted && !it.wants_base);
            let may =
                self.stopping.is_none() && self.job.is_none() && now.passed >= self.next_witness;
            if may && is_open && has_any && self.settings.witnesses_every.is_some() {
                let (watch, since) = (self.number, now.passed);
                let waiting = BTreeSet::new();
                self.members = Some(Asked { watch, revision: None, answers: 1, since, waiting });
                self.actions.push_back(Action::AskMembers);
            }
            return;
        };
        let Some(revision) = members.revision else { return };
        if members.watch != self.number || now.passed >= members.since + LOG_WAIT {
            self.members = None;
            return;
        }
        if members.answers > 0 || !is_open {
            return;
        }
        members.waiting.retain(|number| {
            let Some(archive) = self.archives.get(*number) else { return false };
            let has_it = archive.open && archive.trusted && !archive.wants_base;
            if has_it && archive.end >= Some(revision) {
                self.actions.push_back(Action::Testify { archive: *number });
                return false;
            }
            true
        });
        if members.waiting.is_empty() {
            self.members = None;
        }
    }
}
