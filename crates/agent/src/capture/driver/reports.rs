//! Turns the reports of threads and tasks into events for the state machine.

use super::{Destination, Driver};
use crate::capture::bases::Taken;
use crate::capture::writing::Order;
use crate::capture::{Error, Event, Notice, Report, Said, Told, witness};
use rekindle_archive::{Archive, BaseWritten, LogEnd};
use rekindle_etcd::Revision;

impl Driver {
    /// Handles a report, and returns the event for the state machine, if any.
    pub(super) fn event(
        &mut self,
        report: Report,
        tell: &mut dyn FnMut(Told),
    ) -> Result<Option<Event>, Error> {
        match report {
            Report::Event(event) => {
                if let Event::Watch { said: Said::Began { witness, .. }, .. } = &event {
                    self.current.set(witness.cluster);
                }
                Ok(Some(event))
            }
            Report::Auth(auth) => {
                let now = (auth.enabled, auth.revision);
                let before = self.auth.replace(now);
                let follows = self.journal.newest().is_some();
                let is_known = bases_know(now, before, self.journal.auth(), follows);
                Ok(Some(Event::Auth { auth, wants_base: !is_known && before != Some(now) }))
            }
            Report::Told(told) => {
                if let Told::StandingBy { archive, .. } = told
                    && let Some(place) = self.destinations.get_mut(archive)
                {
                    place.status.stands_by = true;
                    let there = place.archive.as_ref().map(Archive::id).zip(place.current);
                    // The other host may not have noticed yet that the cluster has left this
                    // timeline.
                    if let Some((archive, timeline)) = there
                        && self.journal.has_left(archive) != Some(timeline)
                    {
                        self.journal.stand_by(archive, timeline)?;
                        if self.journal.feeds(archive) != Some(timeline) {
                            self.journal.feed_one_no_further(archive)?;
                        }
                    }
                }
                tell(told);
                Ok(None)
            }
            Report::Hashed(Err(cause)) => {
                tell(Told::NoWitness { cause });
                Ok(Some(Event::NotHashed))
            }
            Report::Hashed(Ok(said)) => Ok(Some(self.hear_hashes(said, tell))),
            Report::Stored { archive, records, bytes } => {
                if let Some(Destination { status, .. }) = self.destinations.get_mut(archive) {
                    status.record_bytes += records;
                    status.stored_bytes += bytes;
                }
                Ok(None)
            }
            Report::Reached { archive, is, current } => {
                if let Some(place) = self.destinations.get_mut(archive) {
                    (place.archive, place.current) = (Some(is), current);
                }
                Ok(None)
            }
            Report::Seen { archive, goes_on } => {
                if let Some(place) = self.destinations.get_mut(archive).filter(|_| goes_on) {
                    place.based = place.timeline;
                }
                Ok(Some(Event::Seen { archive, goes_on }))
            }
            Report::Opened { archive, log } => Ok(self.hear_opened(archive, log)),
            Report::Snapshot(taken) => {
                let Taken { revision, compact, .. } = *taken;
                self.snapshot = Some(taken);
                Ok(Some(Event::Snapshot { revision, compact }))
            }
            Report::Base { archive, result } => self.hear_base(archive, result, tell),
        }
    }

    /// Compares a newly opened archive with the journal, and builds its `Opened` event.
    fn hear_opened(&mut self, archive: usize, log: Option<LogEnd>) -> Option<Event> {
        let place = self.destinations.get_mut(archive)?;
        let timeline = log.map(|log| log.timeline);
        let base_age = place.opened(log, (self.now)());
        let id = place.archive.as_ref().map(Archive::id);
        let left = self.aside_of(archive);
        let journal = left.map_or(&self.journal, |(aside, _)| &aside.journal);
        let ours = timeline.is_some() && id.and_then(|id| self.journal.feeds(id)) == timeline;
        if let Some((timeline, last)) = timeline.zip(journal.last()) {
            let view = journal.view(timeline, last);
            if !ours && left.is_none() {
                self.order(archive, Order::Compare(view.clone()));
            }
            self.order(archive, Order::MergeOn(view));
        }
        let has_hole = log.is_some_and(|log| log.has_hole);
        // A base backup may have been saved by another process while this host could not write the
        // change log.
        let has_next = |end: &Revision| end.later(1).and_then(|it| journal.having(it)).is_some();
        let followed = log.and_then(|log| log.followed).filter(|end| !has_hole && has_next(end));
        let end = followed.or(log.map(|log| log.last));
        let before = left.map(|(aside, timeline)| (timeline, aside.last));
        let fed = before.or_else(|| self.journal.fed_until(id?));
        let backlog = fed.filter(|(fed, _)| Some(*fed) == timeline).map(|(_, until)| until);
        Some(Event::Opened { archive, end, has_hole, ours, backlog, base_age })
    }

    /// Compares the member hashes, reports any disagreement, and marks suspect members.
    fn hear_hashes(&mut self, said: witness::Said, tell: &mut dyn FnMut(Told)) -> Event {
        let witness::Said { revision, hashes, lagging, took } = said;
        let members = hashes.len();
        let disagreement = witness::disagreement(&hashes);
        let judgement = witness::Judgement::of(&hashes);
        self.watcher.members().judge(&judgement);
        tell(match disagreement {
            Some(disagreement) => Told::Disagreement(disagreement),
            None => Told::Witnesses { members, revision, lagging },
        });
        self.hashes = hashes.into();
        Event::Hashed { revision, took, suspects: judgement.suspects }
    }

    /// Handles the result of a base backup.
    fn hear_base(
        &mut self,
        archive: usize,
        result: Result<Box<BaseWritten>, rekindle_archive::Error>,
        tell: &mut dyn FnMut(Told),
    ) -> Result<Option<Event>, Error> {
        let Some(place) = self.destinations.get_mut(archive) else { return Ok(None) };
        let (mut base, mut moved) = (None, false);
        let begins = std::mem::take(&mut place.begins);
        match result {
            Ok(written) => {
                if begins {
                    self.journal.has_begun(written.facts.archive)?;
                }
                let (timeline, revision) = (Some(written.facts.timeline), written.facts.last);
                (place.based, place.current) = (timeline, timeline);
                place.status.base = Some((revision, written.facts.state));
                place.status.proven = written.comparison.is_proof().then_some(revision);
                (base, moved) = (Some(revision), place.timeline != timeline);
                if moved {
                    let _ = place.orders.send(Order::OpenAgain);
                }
                tell(Told::Base { archive, written });
                if let Some(timeline) = timeline.filter(|_| moved && place.timeline.is_some()) {
                    tell(Told::Notice(Notice::Timeline { archive, timeline }));
                }
            }
            Err(rekindle_archive::Error::Overtaken { host, .. }) => {
                // Another host has started writing to the archive, so this host stands by.
                place.status.stands_by = true;
                let _ = place.orders.send(Order::OpenAgain);
                tell(Told::StandingBy { archive, host });
            }
            Err(error) => tell(Told::BaseFailed { archive, error }),
        }
        Ok(Some(Event::Base { archive, revision: base, moved }))
    }
}

/// Whether the base backups have, or will have, the auth state `now`. `remembered` is the state in
/// the last base backup. On the first check of a new capture, the first base backup is still to
/// come.
fn bases_know(
    now: (bool, u64),
    before: Option<(bool, u64)>,
    remembered: Option<(bool, u64)>,
    follows: bool,
) -> bool {
    remembered == Some(now) || before.is_none() && !follows
}

#[cfg(test)]
mod tests {
    use super::bases_know;

    /// An auth change must trigger a base backup even if no key was written since the first one.
    #[test]
    fn users_that_change_are_news_in_a_quiet_cluster_too() {
        let (old, new) = (Some((false, 1)), (true, 2));
        assert!(bases_know(new, None, None, false), "the first base is to come");
        assert!(!bases_know(new, old, None, false));
        assert!(!bases_know(new, old, old, false));
        assert!(!bases_know(new, None, old, true), "the users changed while capture was stopped");
        assert!(bases_know(new, None, Some(new), true));
    }
}
