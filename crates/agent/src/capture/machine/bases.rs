//! When a snapshot is taken, which archives get a base of it, and what that shows of them.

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
            // Their log does not come on: the others do not wait for them, and etcd gives no snapshot a minute in vain.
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
                // The log comes first, so that the base can be compared with it.
                return true;
            }
            if archive.backlog.is_some() {
                // What comes first is lost where the base does.
                return true;
            }
            let followed = archive.trusted && !job.stale;
            if archive.busy && archive.grows && !followed {
                // What is being written may be of another history than the snapshot, and would go on from its base.
                return true;
            }
            let end = archive.end;
            // Of another history than it has, what was followed before its first base is in no log of it.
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

    /// Takes a snapshot where one is due; one that is on its way serves archives that come meanwhile.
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
        // Those whose bases are still being made have theirs: at most one for each archive lies in the spool.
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
        // Those that were asked for before say nothing of it. What etcd has left out is asked for again, else the
        // first answer would pass for that.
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
            // The archive goes on from a snapshot that may be of another history than what is followed, and the journal has.
            (it.trusted, it.wants_base) = (false, true);
            self.actions.push_back(Action::Unmark { archive });
        }
        // What came before it in this run lies in the journal with its times, and is a restore point, too.
        let before = self.run.and_then(|run| Revision::new(run.get() - 1));
        let before = before.filter(|_| !stale && !it.has_hole);
        let end = before.map_or(revision, |before| before.min(revision));
        it.end = if moved { Some(revision) } else { it.end.max(Some(end)) };
        it.open &= !moved;
        (it.has_hole, it.is_left) = (false, false);
    }
}
