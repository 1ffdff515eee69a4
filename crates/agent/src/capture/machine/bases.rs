//! Schedules snapshots and base backups, and updates each archive's state from the result.

use super::super::events::{Action, Notice, Now};
use super::super::state::{Archive, Job, Making, Watch, gap_between};
use super::super::times::LOG_WAIT;
use super::Machine;
use rekindle_archive::format::segment::Auth;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

impl Machine {
    pub(super) fn hear_auth(&mut self, auth: Auth, wants_base: bool, now: Now) {
        self.auth = Some(auth);
        if wants_base {
            self.ask_for_bases(now);
        }
    }

    pub(super) fn ask_for_bases(&mut self, now: Now) {
        self.job.iter_mut().for_each(|job| job.early = true);
        self.archives.iter_mut().for_each(|it| it.ask_for_base(now.passed));
    }

    pub(super) fn look_after_bases(&mut self, now: Now) {
        if self.stopping.is_none() {
            self.want_bases(now);
        }
        let Some(job) = &mut self.job else { return };
        let Some(revision) = job.revision.filter(|_| job.answers == 0 || job.stale) else { return };
        if now.passed >= job.since + LOG_WAIT {
            // These archives' change logs are stuck. Back off, so that other archives do not wait
            // and etcd does not serve a useless snapshot every minute.
            for number in std::mem::take(&mut job.waiting) {
                let archive = self.archives.get_mut(number);
                archive.into_iter().for_each(|it| it.put_off_base(&self.settings, now.passed));
            }
        }
        let before_run = self.run.and_then(|run| Revision::new(run.get() - 1));
        job.waiting.retain(|number| {
            let archive = self.archives.get_mut(*number).filter(|archive| archive.open);
            let Some(archive) = archive else { return false };
            let is_there = archive.end >= Some(revision);
            if !archive.wants_base && archive.end.is_some() && !is_there {
                // Write the change log first, so that the base backup can be compared with it.
                return true;
            }
            if archive.backlog.is_some() {
                // The backlog would be lost if the base backup were written first.
                return true;
            }
            let followed = archive.trusted && !job.stale;
            if archive.busy && archive.grows && !followed {
                // The write in progress may belong to another timeline than the snapshot, and would
                // appear to continue its base backup.
                return true;
            }
            let end = archive.end;
            // On a new timeline, the changes before the first base backup are not in the archive's
            // change log.
            let known = if archive.is_left { before_run } else { end };
            let gap = job.compact.and_then(|compact| gap_between(known, compact, revision));
            if let Some((first, last)) = gap {
                let gap = Notice::Gap { archive: *number, first, last };
                self.actions.push_back(Action::Tell(gap));
            }
            self.actions.push_back(Action::MakeBase { archive: *number, end, followed });
            archive.making = Some(Making { revision, stale: job.stale, early: job.early });
            false
        });
        if job.waiting.is_empty() {
            self.job = None;
            self.actions.push_back(Action::DropSnapshot);
        }
    }

    /// Takes a snapshot if a base backup is due. A snapshot in progress also serves archives that
    /// become due meanwhile.
    fn want_bases(&mut self, now: Now) {
        let is_free = |it: &Archive| {
            it.open && it.making.is_none() && it.backlog.is_none() && now.passed >= it.base_retry
        };
        let is_due = |it: &Archive| it.wants_base || it.end.is_none() || now.passed >= it.base_due;
        let archives = self.archives.iter().enumerate();
        let due = archives.filter(|(_, it)| is_free(it) && is_due(it)).map(|(number, _)| number);
        if let Some(job) = &mut self.job {
            if job.revision.is_none() && !job.stale {
                job.waiting.extend(due);
            }
            return;
        }
        let waiting: BTreeSet<_> = due.collect();
        // Running base backups keep their own snapshots, so the spool holds at most one snapshot
        // per archive.
        let may = now.passed >= self.next_snapshot;
        let is_open = matches!(self.watch, Watch::Open { .. }) && !self.checking;
        if is_open && may && !waiting.is_empty() {
            self.next_snapshot = now.passed + self.settings.snapshots_every;
            self.job = Some(Job {
                revision: None,
                waiting,
                compact: None,
                answers: 1,
                asked: now.passed,
                since: now.passed,
                stale: false,
                early: false,
            });
            self.actions.push_back(Action::TakeSnapshot);
        }
    }

    pub(super) fn hear_snapshot(
        &mut self,
        revision: Revision,
        compact: Option<Revision>,
        now: Now,
    ) {
        self.failures = 0;
        let before = self.unanswered(now);
        let Some(job) = &mut self.job else { return };
        let pause = self.settings.pause(now.passed.saturating_sub(job.since));
        self.next_snapshot = self.next_snapshot.min(now.passed + pause);
        job.revision = Some(revision);
        // Responses to earlier progress requests do not confirm this snapshot. Repeat those
        // requests, in case etcd dropped their responses and the count would never reach zero.
        job.answers = before + 1;
        (job.asked, job.since, job.compact) = (now.passed, now.passed, compact);
        (0..=before).for_each(|_| self.ask(now));
    }

    pub(super) fn hear_base(
        &mut self,
        archive: usize,
        revision: Option<Revision>,
        moved: bool,
        now: Now,
    ) {
        let Some(it) = self.archives.get_mut(archive) else { return };
        let (stale, early) = it.making.take().map_or((false, false), |it| (it.stale, it.early));
        let Some(revision) = revision else {
            return it.put_off_base(&self.settings, now.passed);
        };
        it.failures = 0;
        if !stale {
            self.actions.push_back(Action::Mark { archive });
            if !early {
                (it.base_due, it.base_asked) = (now.passed + self.settings.bases_every, false);
            }
            (it.wants_base, it.trusted) = (false, true);
        }
        it.base = Some(revision);
        if stale && it.end < Some(revision) && !moved {
            // The archive now continues from a snapshot that may belong to another timeline than
            // the watch and the journal.
            (it.trusted, it.wants_base) = (false, true);
            self.actions.push_back(Action::Unmark { archive });
        }
        // Earlier revisions of this run are in the journal with their times, and are restore points
        // too.
        let before = self.run.and_then(|run| Revision::new(run.get() - 1));
        let before = before.filter(|_| !stale && !it.has_hole);
        let end = before.map_or(revision, |before| before.min(revision));
        it.end = if moved { Some(revision) } else { it.end.max(Some(end)) };
        it.open &= !moved;
        (it.has_hole, it.is_left) = (false, false);
    }
}
