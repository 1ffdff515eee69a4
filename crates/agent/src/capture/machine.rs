//! The state machine of continuous backup. It decides when and where to watch, when to cut a
//! segment, which archive to write to and when to take a snapshot. It is pure: it takes timestamped
//! events and returns actions.
//!
//! - Revisions arrive from the watch in order and are cut into the journal. Each archive is fed
//!   from the journal independently, so a slow or unreachable archive, or a long base backup, does
//!   not delay the others.
//! - If the watch cannot provide revisions (after a slow start, an outage, or for an archive that
//!   is too far behind), a base backup from a snapshot does. The watch is opened before the
//!   snapshot is taken, so there is no gap between them.
//! - A new watch replays the last known revision, which is compared with the record. This detects a
//!   restored cluster that has kept its IDs.
//!
//! Invariants: a revision is never skipped silently. A lagging watch is never left open, because
//! etcd would repeatedly scan its history for it and delay other clients.

mod bases;
mod hashes;
mod opened;

use super::change::{change_of, revision_of};
use super::events::{Action, Event, From, Notice, Now, SNAPSHOT_RETRY, Said, Settings};
use super::state::{Archive, Asked, Job, Watch};
use super::tail::{Match, Recent, Tail};
use super::times::{
    ANSWER_MAX, ASK_AT_LAST, ASK_FOR_SNAPSHOT, BLINK, FAREWELL, FIRST_WITNESS, FIRST_WORD, LAG_MAX,
    LAST_TRY, LAST_WORDS, LEASES_MAX, LOG_WAIT, LOOK_UP_WAIT, QUIET, RETRY_MAX, RETRY_MIN,
    SILENCE_MAX, SILENT, STALL, WITNESS_RETRY,
};
use rekindle_archive::format::segment::{Auth, Compaction, LeaseGrant};
use rekindle_archive::{Cutter, Error, Witness};
use rekindle_client::Event as WatchEvent;
use rekindle_etcd::Revision;
use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The capture state machine: [`step`](Self::step) takes an event and returns the actions to
/// execute.
#[derive(Debug)]
pub struct Machine {
    settings: Settings,
    watch: Watch,
    number: u64,
    /// Backoff to apply after the next watch failure.
    retry: Duration,
    failed: bool,
    /// Time of the last message from the cluster.
    heard: Option<Duration>,
    /// Times of the unanswered progress requests. Some etcd versions drop a response, for example
    /// on a watch that has just started.
    questions: VecDeque<Duration>,
    /// The last known revision, at which the next watch starts.
    tail: Option<Tail>,
    /// Digests of the last revisions, which the next watch replays.
    recent: Recent,
    /// Whether the watch must still confirm that it continues from `tail`.
    checking: bool,
    /// Time at which the watch started or was requested.
    began: Duration,
    /// Whether the watch started without a known revision and has delivered nothing yet.
    starting: bool,
    cutter: Option<Cutter>,
    /// First revision of the current gapless run.
    run: Option<Revision>,
    /// The cluster's revision when the watch started. Revisions up to it were not observed live.
    unseen: Option<Revision>,
    /// Events received before this time may have been delayed by a stall, so their arrival time is
    /// not their write time.
    late_until: Duration,
    /// Arrival time of the oldest change in the cutter.
    since: Option<Duration>,
    /// The last revision in the journal.
    kept: Option<Revision>,
    /// The last revision stored in the journal, including those from before the watch restarted
    /// without a known revision.
    stored: Option<Revision>,
    /// First and last revision of the journal at startup. Cleared once the watch is no longer known
    /// to continue them.
    start: Option<(Revision, Revision)>,
    /// A revision that a member has reported but the watch has not delivered yet, and when it was
    /// seen.
    ahead: Option<(Revision, Duration)>,
    /// A committed revision from a linearizable read, and the time of the read. It is kept until
    /// the watch reaches it.
    agreed: Option<(Revision, Duration)>,
    /// The last time at which the watch was known to be up to date.
    fresh: Option<Now>,
    witness: Witness,
    auth: Option<Auth>,
    /// Compactions for the next cut, ascending: the newest one up to the last cut, and all later ones.
    compactions: Vec<Compaction>,
    /// Leases that have been looked up. `looking_up` holds those whose result is pending.
    leases: BTreeSet<i64>,
    looking_up: BTreeSet<i64>,
    archives: Vec<Archive>,
    job: Option<Job>,
    /// Earliest time for the next snapshot.
    next_snapshot: Duration,
    /// Number of consecutive failed snapshots.
    failures: u32,
    members: Option<Asked>,
    /// Earliest time for the next HashKV check.
    next_witness: Duration,
    /// Time at which shutdown was requested.
    stopping: Option<Duration>,
    /// Number of progress responses that shutdown still waits for. `None` until the final request
    /// is sent.
    last_answers: Option<u32>,
    /// Whether the changes received before shutdown have been cut into the journal.
    was_over: bool,
    /// Whether the machine only uploads an existing journal, without watching a cluster.
    brings: bool,
    ended: bool,
    actions: VecDeque<Action>,
}

impl Machine {
    /// Creates a machine for `archives` archives. It resumes from `tail`, the journal's last
    /// revision.
    #[must_use]
    pub fn new(settings: Settings, archives: usize, tail: Option<Tail>) -> Self {
        Self {
            settings,
            watch: Watch::Due { at: Duration::ZERO },
            number: 0,
            retry: RETRY_MIN,
            failed: false,
            questions: VecDeque::new(),
            kept: tail.as_ref().map(Tail::revision),
            stored: tail.as_ref().map(Tail::revision),
            start: tail.as_ref().map(Tail::journal),
            tail,
            recent: Recent::default(),
            checking: false,
            began: Duration::ZERO,
            starting: false,
            cutter: None,
            run: None,
            unseen: None,
            late_until: Duration::ZERO,
            since: None,
            ahead: None,
            agreed: None,
            fresh: None,
            witness: Witness::default(),
            auth: None,
            compactions: Vec::new(),
            leases: BTreeSet::new(),
            looking_up: BTreeSet::new(),
            archives: (0..archives).map(|_| Archive::default()).collect(),
            job: None,
            next_snapshot: Duration::ZERO,
            failures: 0,
            heard: None,
            members: None,
            next_witness: settings.witnesses_every.unwrap_or_default().min(FIRST_WITNESS),
            stopping: None,
            last_answers: None,
            was_over: false,
            brings: false,
            ended: false,
            actions: VecDeque::new(),
        }
    }

    /// Adds digests of the journal's last revisions, which the next watch must match.
    #[must_use]
    pub fn knowing(self, recent: Recent) -> Self {
        Self { recent, ..self }
    }

    /// Creates a machine that only uploads the journal. It ends when the archives are complete, or
    /// after a timeout.
    #[must_use]
    pub fn bringing(settings: Settings, archives: usize, tail: Tail) -> Self {
        // Allow time for the previous writer's claim to lapse.
        let (stopping, last_answers) = (Some(settings.flush_every * 4), Some(0));
        Self { stopping, last_answers, brings: true, ..Self::new(settings, archives, Some(tail)) }
    }

    /// Returns the last revision received.
    #[must_use]
    pub fn head(&self) -> Option<Revision> {
        let next = self.cutter.as_ref().map(Cutter::next);
        let come = next.and_then(|next| Revision::new(next.get() - 1));
        come.or(self.tail.as_ref().map(Tail::revision))
    }

    /// Returns the last revision that is durably stored in an archive.
    #[must_use]
    pub fn written(&self, archive: usize) -> Option<Revision> {
        self.archives.get(archive)?.end
    }

    /// Returns the archive's last revision if it can belong to the watched timeline. An archive
    /// that is ahead of the watch counts as another timeline until a base backup shows otherwise.
    #[must_use]
    pub fn followed_into(&self, archive: usize) -> Option<Revision> {
        let archive = self.archives.get(archive)?;
        let may_be_of_it = |end: &Revision| {
            archive.trusted || !archive.is_left && self.head().is_none_or(|head| *end < head)
        };
        archive.end.filter(may_be_of_it)
    }

    /// Whether an archive may still need journal pieces from before the current run.
    #[must_use]
    pub fn has_backlog(&self, archive: usize) -> bool {
        self.archives.get(archive).is_some_and(|it| !it.open || it.backlog.is_some())
    }

    /// Discards an archive's backlog, which is no longer available, so that its next base backup
    /// can start.
    pub fn forget_backlog(&mut self, archive: usize) {
        self.of(archive, |it| it.backlog = None);
    }

    /// Marks an archive as closed before it is reopened, so that no changes are sent to its old
    /// timeline.
    pub fn close(&mut self, archive: usize) {
        self.of(archive, |it| it.open = false);
    }

    /// Returns the last revision that was added to the journal.
    #[must_use]
    pub fn kept(&self) -> Option<Revision> {
        self.kept
    }

    /// Whether any archive is still waiting for a requested base backup.
    #[must_use]
    pub fn owes_bases(&self) -> bool {
        self.archives.iter().any(|archive| archive.base_asked)
    }

    /// Whether the watch has confirmed, after the shutdown request, that all changes were
    /// delivered.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.last_answers == Some(0)
    }

    /// Returns the number of revisions by which the watch lags behind the cluster.
    #[must_use]
    pub fn behind(&self) -> i64 {
        let head = self.head().unwrap_or_default().get();
        self.ahead.map_or(0, |(newest, _)| newest.get().saturating_sub(head).max(0))
    }

    /// Returns the time since the cluster's last message, or `None` if there has been no message.
    #[must_use]
    pub fn silent_for(&self, passed: Duration) -> Option<Duration> {
        self.heard.map(|heard| passed.saturating_sub(heard))
    }

    /// Whether a message from the cluster is overdue, counting from its last message or from
    /// startup.
    #[must_use]
    pub fn is_silent(&self, passed: Duration) -> bool {
        passed >= self.heard.unwrap_or_default() + SILENT.max(self.settings.flush_every * 3)
    }

    /// Returns a lower bound on how long the watch has been lagging.
    #[must_use]
    pub fn behind_for(&self, passed: Duration) -> Duration {
        let since = self.ahead.filter(|_| self.behind() > 0).map(|(_, since)| since);
        since.map_or(Duration::ZERO, |since| passed.saturating_sub(since))
    }

    /// Processes one event and returns the actions to execute.
    ///
    /// # Errors
    /// Fails if a revision cannot be stored in a segment, or if memory runs out.
    pub fn step(&mut self, event: Event, now: Now) -> Result<VecDeque<Action>, Error> {
        self.notice_stall(now);
        self.hear(event, now)?;
        self.look_after_watch(now)?;
        self.cut_if_due(now)?;
        self.wind_up(now)?;
        self.feed(now)?;
        self.look_after_bases(now);
        self.look_after_witnesses(now);
        self.end_if_done(now);
        Ok(std::mem::take(&mut self.actions))
    }

    /// Detects a stall of this host or the member, after which arrival times are not write times.
    fn notice_stall(&mut self, now: Now) {
        if matches!(self.watch, Watch::Open { heard, .. } if now.passed >= heard + STALL) {
            self.late_until = now.passed + STALL;
        }
    }

    fn hear(&mut self, event: Event, now: Now) -> Result<(), Error> {
        match event {
            Event::Tick => {}
            Event::Watch { watch, said } if watch == self.number => self.hear_watch(said, now)?,
            Event::Watch { .. } => {}
            Event::Agreed { revision } => {
                let head = self.head();
                if self.agreed.is_none_or(|(before, _)| Some(before) <= head) {
                    self.agreed = Some((revision, now.passed));
                }
            }
            Event::Lease { id, ttl_s } => self.hear_lease(id, ttl_s),
            Event::Opened { archive, end, has_hole, ours, backlog, base_age } => {
                let base_due = now.passed + self.settings.bases_every.saturating_sub(base_age);
                self.of(archive, |it| {
                    it.backlog =
                        backlog.filter(|until| !has_hole && end.is_some_and(|end| end < *until));
                });
                self.hear_opened(archive, end, (ours, has_hole), base_due, now);
            }
            Event::Seen { archive, goes_on } => self.hear_seen(archive, goes_on),
            Event::Away { archive } => {
                self.of(archive, |it| {
                    (it.is_away, it.is_tried) = (true, false);
                });
            }
            Event::Closed { archive, overtaken } => {
                self.of(archive, |it| {
                    (it.open, it.busy, it.trusted) = (false, false, it.trusted && !overtaken);
                });
                if overtaken {
                    // When the archive is reopened, it may contain another host's data.
                    self.actions.push_back(Action::Unmark { archive });
                }
            }
            Event::Written { archive, last } => self.of(archive, |it| {
                (it.busy, it.told) = (false, now.passed);
                // A heartbeat's last revision precedes its first, so never move `end` backwards.
                it.end = it.end.max(Some(last));
            }),
            Event::LifeShown { archive } => self.of(archive, |it| {
                (it.busy, it.told) = (false, now.passed);
            }),
            Event::Missing { archive } => self.hear_missing(archive),
            Event::Snapshot { revision, compact } => self.hear_snapshot(revision, compact, now),
            Event::NoSnapshot => {
                self.job = None;
                let wants_base = self.archives.iter().any(|it| it.wants_base);
                let patience = self.settings.patience(self.failures, wants_base);
                self.next_snapshot = now.passed + patience;
                self.failures += 1;
            }
            Event::Base { archive, revision, moved } => {
                self.hear_base(archive, revision, moved, now);
            }
            Event::Hashed { revision, took, suspects } => {
                self.hear_hashed(revision, took, now);
                if suspects.contains(&self.witness.member) {
                    self.move_on(now);
                }
            }
            Event::NotHashed => {
                self.members = None;
                self.next_witness = now.passed + WITNESS_RETRY;
            }
            Event::Auth { auth, wants_base } => self.hear_auth(auth, wants_base, now),
            Event::Compacted { watch, compaction } => self.record_compaction(watch, compaction),
            Event::BaseWanted => self.ask_for_bases(now),
            Event::Stop => self.hear_stop(now),
        }
        Ok(())
    }

    /// Starts the shutdown. Unreachable archives get one more attempt.
    fn hear_stop(&mut self, now: Now) {
        if self.stopping.is_none() {
            self.archives.iter_mut().for_each(|it| it.is_tried = it.is_away);
        }
        self.stopping = self.stopping.filter(|_| !std::mem::take(&mut self.brings));
        self.stopping.get_or_insert(now.passed);
        self.ask_at_last(now);
    }

    /// Sends the final progress request. All changes made before it arrive before its response.
    fn ask_at_last(&mut self, now: Now) {
        if self.stopping.is_some()
            && self.last_answers.is_none()
            && matches!(self.watch, Watch::Open { .. })
        {
            self.last_answers = Some(self.unanswered(now) + 1);
            self.ask(now);
        }
    }

    /// Whether `revision` is part of the current gapless run, so that later changes continue from
    /// it.
    fn has_come(&self, revision: Revision) -> bool {
        self.run.is_some_and(|run| run <= revision) && Some(revision) <= self.head()
    }

    fn of(&mut self, archive: usize, change: impl FnOnce(&mut Archive)) {
        if let Some(archive) = self.archives.get_mut(archive) {
            change(archive);
        }
    }

    /// Ignores a report from an earlier watch, which may belong to another timeline.
    fn record_compaction(&mut self, watch: u64, compaction: Compaction) {
        let is_new = |known: &Compaction| known.revision < compaction.revision;
        if watch == self.number && self.compactions.last().is_none_or(is_new) {
            self.compactions.push(compaction);
        }
    }

    fn hear_lease(&mut self, id: i64, ttl_s: Option<u64>) {
        self.looking_up.remove(&id);
        match (&mut self.cutter, ttl_s) {
            (Some(cutter), Some(ttl_s)) => cutter.add_lease(LeaseGrant { id, ttl_s }),
            // If the lease does exist, the next key attached to it triggers another lookup.
            _ => _ = self.leases.remove(&id),
        }
    }

    fn hear_watch(&mut self, said: Said, now: Now) -> Result<(), Error> {
        if let Watch::Open { heard, asked } = &mut self.watch {
            (*heard, *asked) = (now.passed, None);
        }
        if !self.checking && matches!(said, Said::Changes { .. } | Said::Progress { .. }) {
            // Reset the backoff only now, because etcd replays the known revisions for every watch,
            // even one that fails at once.
            self.retry = RETRY_MIN;
        }
        self.heard = Some(now.passed).filter(|_| !said.has_ended()).or(self.heard);
        match said {
            Said::Began { from, witness, newest } => {
                self.watch = Watch::Open { heard: now.passed, asked: None };
                self.questions.clear();
                self.void_job();
                self.failed = false;
                self.begin(from, witness, newest, now)?;
                self.ask_at_last(now);
                Ok(())
            }
            Said::Changes { events, witness, newest } => {
                self.witness = witness;
                self.take(&events, now)?;
                self.see(newest, now);
                Ok(())
            }
            Said::Progress { revision } => self.hear_progress(revision, now),
            Said::Ended { compacted } => {
                self.number += 1;
                self.last_answers = self.last_answers.filter(|answers| *answers == 0);
                self.watch = Watch::Due { at: self.began + self.retry };
                (self.retry, self.failed) = ((self.retry * 2).min(RETRY_MAX), true);
                let last = self.tail.as_ref().map(Tail::revision);
                let began = self.recent.first().or(last);
                match compacted {
                    // The last known revision may still exist, so retry from there.
                    true if began < last && !self.tail.as_ref().is_some_and(Tail::is_denied) => {
                        self.recent = Recent::default();
                    }
                    true => self.begin_anew(),
                    false => {}
                }
                Ok(())
            }
        }
    }

    fn begin(
        &mut self,
        from: Revision,
        witness: Witness,
        newest: Revision,
        now: Now,
    ) -> Result<(), Error> {
        (self.checking, self.began) = (self.tail.is_some(), now.passed);
        self.unseen = Some(newest);
        if let Some(tail) = &self.tail
            && (tail.contradicts(witness) || newest < tail.revision())
        {
            let at = tail.revision().min(newest);
            return self.leave_history(at, now);
        }
        self.witness = witness;
        if self.cutter.is_none() {
            // If etcd was compacted at the watch's start revision, that revision's deletes may be
            // missing.
            let next = self.tail.as_ref().map_or(from, Tail::revision).later(1);
            let first = self.start.filter(|_| self.tail.is_some()).map(|(first, _)| first);
            (self.cutter, self.run) = (next.map(Cutter::new), first.or(next));
        }
        if let Some(last) = self.tail.as_ref().map(Tail::revision) {
            self.distrust_beyond(last);
        }
        self.starting = self.tail.is_none();
        if self.tail.is_none() {
            // There is no evidence that this watch continues any archive or the journal.
            let until = self.stored;
            if until > Some(from) {
                self.actions.push_back(Action::ClearJournal);
                self.stored = None;
            }
            self.distrust(until);
            self.kept = None;
        }
        let from = self.cutter.as_ref().map_or(from, Cutter::next);
        self.actions.push_back(Action::Tell(Notice::Following { from }));
        self.ahead = None;
        self.see(newest, now);
        // This limit applies only at the start. A busy cluster briefly exceeds it later, when the
        // time limit applies first.
        if self.tail.is_some() && self.behind() > self.settings.behind_max {
            self.give_up();
        }
        Ok(())
    }

    /// Processes watch events, one revision at a time.
    fn take(&mut self, events: &[WatchEvent], now: Now) -> Result<(), Error> {
        for changes in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
            let revision = changes.first().map(revision_of).unwrap_or_default();
            match self.look(changes, revision) {
                Match::Same | Match::Before => {}
                Match::Other => return self.deny(revision, now),
                Match::Gone => {
                    // There is no evidence that this is the same timeline, so restart without a
                    // known revision.
                    self.end_watch(Duration::ZERO);
                    self.begin_anew();
                    return Ok(());
                }
            }
            self.starting = false;
            let Some(cutter) = &mut self.cutter else { return Ok(()) };
            if revision < cutter.next() {
                // This revision is a replay.
                continue;
            }
            if revision > cutter.next() {
                let first = cutter.next();
                self.lose(first);
                return Ok(());
            }
            let records: Vec<_> = changes.iter().filter_map(change_of).collect();
            cutter.add(&records, now.wall)?;
            // A member whose disk stalls still answers, with its old revision.
            let is_late =
                self.agreed.is_some_and(|(it, at)| revision <= it && now.passed >= at + STALL);
            if Some(revision) <= self.unseen || now.passed < self.late_until || is_late {
                cutter.last_was_there();
            }
            self.since.get_or_insert(now.passed);
            let tail = Tail::of(revision, self.witness, &records);
            self.recent.add(revision, tail.records());
            self.tail = Some(tail);
            self.look_up_leases(changes);
        }
        Ok(())
    }

    /// Requests a progress notification, unless the watch has only just started. Callers that need
    /// a response ask again.
    fn ask(&mut self, now: Now) {
        if (self.checking || self.starting) && now.passed < self.began + FIRST_WORD {
            return;
        }
        let Watch::Open { asked, .. } = &mut self.watch else { return };
        asked.get_or_insert(now.passed);
        self.questions.push_back(now.passed);
        self.actions.push_back(Action::AskProgress);
    }

    /// Returns the number of progress responses that may still arrive.
    fn unanswered(&mut self, now: Now) -> u32 {
        self.questions.retain(|asked| now.passed < *asked + ANSWER_MAX);
        u32::try_from(self.questions.len()).unwrap_or(u32::MAX - 1)
    }

    /// Compares a replayed revision with its record while a new watch is being checked.
    fn look(&mut self, changes: &[WatchEvent], revision: Revision) -> Match {
        let Some(tail) = self.tail.as_mut().filter(|_| self.checking) else { return Match::Same };
        let records: Vec<_> = changes.iter().filter_map(change_of).collect();
        if self.recent.contradicts(revision, &records) {
            return Match::Other;
        }
        let found = tail.matches(revision, &records);
        if found == Match::Same {
            tail.confirm();
        }
        self.checking = matches!(found, Match::Before | Match::Other);
        found
    }

    fn look_up_leases(&mut self, changes: &[WatchEvent]) {
        for lease in changes.iter().filter_map(|event| Some(event.kv.as_ref()?.lease)) {
            if lease != 0 && self.leases.insert(lease) {
                self.looking_up.insert(lease);
                self.actions.push_back(Action::LookUp { lease });
            }
        }
        if self.leases.len() > LEASES_MAX {
            self.leases.clear();
        }
    }

    fn hear_progress(&mut self, revision: Revision, now: Now) -> Result<(), Error> {
        self.questions.pop_front();
        self.last_answers = self.last_answers.map(|answers| answers.saturating_sub(1));
        if let Some(job) = self.job.as_mut().filter(|it| it.revision.is_some() && !self.checking) {
            job.answers = job.answers.saturating_sub(1);
        }
        if let Some(members) = self.members.as_mut().filter(|it| it.revision.is_some()) {
            members.answers = members.answers.saturating_sub(1);
        }
        self.starting = false;
        let head = self.head().unwrap_or_default();
        if self.checking {
            // The last known revision should have been replayed before this notification.
            let is_due = |tail: &&Tail| !tail.may_be_gone() && revision >= tail.revision();
            if let Some(at) = self.tail.as_ref().filter(is_due).map(Tail::revision) {
                return self.deny(at, now);
            }
            // The revision may have been compacted, or the notification may have overtaken it. The
            // next event decides, or a base backup if no event arrives.
            let is_all = |tail: &&mut Tail| tail.may_be_gone() && revision == tail.revision();
            if self.tail.as_mut().filter(is_all).is_some_and(Tail::deny) {
                self.checking = false;
                self.distrust(self.stored);
            }
        }
        match revision.cmp(&head) {
            Ordering::Greater => self.lose(head.later(1).unwrap_or(head)),
            Ordering::Equal => (self.fresh, self.ahead) = (Some(now), None),
            Ordering::Less => {}
        }
        Ok(())
    }

    /// Records that a member is at revision `newest`, and abandons the watch if it lags too far.
    fn see(&mut self, newest: Revision, now: Now) {
        let head = self.head().unwrap_or_default();
        if self.ahead.is_none_or(|(ahead, _)| ahead <= head) {
            self.ahead = (newest > head).then_some((newest, now.passed));
        }
        if newest <= head {
            self.fresh = Some(now);
        }
        if self.behind() > self.settings.behind_max.saturating_mul(BLINK) {
            self.give_up();
        }
    }

    /// Abandons a watch that is too far behind. A snapshot provides the missing revisions.
    fn give_up(&mut self) {
        let revisions = self.behind();
        self.actions.push_back(Action::Tell(Notice::Behind { revisions }));
        self.end_watch(Duration::ZERO);
        self.begin_anew();
    }

    /// Restarts the watch because it skipped revisions, starting with `first`.
    fn lose(&mut self, first: Revision) {
        self.actions.push_back(Action::Tell(Notice::Lost { first }));
        self.end_watch(self.began + self.retry);
        (self.retry, self.failed) = ((self.retry * 2).min(RETRY_MAX), true);
    }

    /// Handles a member whose data differs from the record. Its disk may be faulty, so a second
    /// member must confirm the difference.
    fn deny(&mut self, at: Revision, now: Now) -> Result<(), Error> {
        if self.tail.as_mut().is_none_or(Tail::deny) {
            return self.leave_history(at, now);
        }
        self.move_on(now);
        Ok(())
    }

    /// Ends the current timeline and discards all state about it.
    fn leave_history(&mut self, at: Revision, now: Now) -> Result<(), Error> {
        // Changes already received are still valid restore points.
        self.cut(now)?;
        let until = self.stored;
        self.actions.push_back(Action::Tell(Notice::AnotherHistory { at }));
        self.end_watch(Duration::ZERO);
        self.actions.push_back(Action::ClearJournal);
        // The new timeline cannot be restored until it has a base backup.
        self.next_snapshot = self.next_snapshot.min(now.passed + SNAPSHOT_RETRY);
        (self.kept, self.stored, self.cutter, self.since) = (None, None, None, None);
        // These belong to the timeline that ended.
        self.auth = None;
        self.compactions.clear();
        self.job.iter_mut().for_each(|job| job.waiting.clear());
        self.distrust(until);
        self.archives.iter_mut().for_each(|it| it.is_left = true);
        self.begin_anew();
        Ok(())
    }

    /// Marks a snapshot as stale if the watch ended while it was in progress, because it may belong
    /// to another timeline. Its base backup is still written, and another must follow. For a
    /// cluster whose watches never last, these are the only backups.
    fn void_job(&mut self) {
        if let Some(job) = self.job.as_mut().filter(|job| job.answers > 0 && !job.stale) {
            job.stale = true;
        }
    }

    /// Requires a new base backup in every archive, because its timeline may not be the watched
    /// one. Journal pieces up to `until` still belong to the archives' timelines.
    fn distrust(&mut self, until: Option<Revision>) {
        self.start = None;
        self.actions.push_back(Action::UnmarkAll);
        for archive in &mut self.archives {
            let is_fed = archive.trusted && !archive.has_hole && archive.end.is_some();
            let backlog = if is_fed { until } else { archive.backlog };
            archive.backlog = backlog.filter(|until| archive.end < Some(*until));
            (archive.wants_base, archive.trusted, archive.base) = (true, false, None);
            // A base backup in progress is finished, but confirms nothing.
            archive.making.iter_mut().for_each(|making| making.stale = true);
        }
        self.job.iter_mut().for_each(|job| job.stale = true);
    }

    /// Distrusts archives and snapshots that are ahead of `last`, where a new watch resumes. There
    /// is no evidence that the watch continues them.
    fn distrust_beyond(&mut self, last: Revision) {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            if archive.trusted && archive.end.max(archive.base) > Some(last) {
                (archive.wants_base, archive.trusted, archive.base) = (true, false, None);
                self.actions.push_back(Action::Unmark { archive: number });
            }
            let making = archive.making.iter_mut().filter(|making| making.revision > last);
            making.for_each(|making| making.stale = true);
        }
        let job = self.job.iter_mut().filter(|job| job.revision > Some(last));
        job.for_each(|job| job.stale = true);
    }

    /// Makes the next watch start at the cluster's newest revision instead of the last known one.
    fn begin_anew(&mut self) {
        (self.tail, self.checking, self.ahead, self.fresh) = (None, false, None, None);
        (self.recent, self.agreed) = (Recent::default(), None);
    }

    fn look_after_watch(&mut self, now: Now) -> Result<(), Error> {
        if self.is_over(now) {
            return Ok(());
        }
        let flush = self.settings.flush_every;
        match &mut self.watch {
            Watch::Due { at } if *at <= now.passed => {
                if self.tail.is_none() {
                    // The next watch does not continue the buffered changes.
                    self.cut(now)?;
                    self.cutter = None;
                }
                let tail = self.tail.as_ref().map(Tail::revision);
                let tail = tail.map(|tail| From::Revision(self.recent.first().unwrap_or(tail)));
                let (watch, from) = (self.number, tail.unwrap_or(From::Newest));
                self.actions.push_back(Action::Watch { watch, from, elsewhere: self.failed });
                (self.watch, self.began) = (Watch::Opening { since: now.passed }, now.passed);
            }
            Watch::Opening { since } if now.passed >= *since + SILENCE_MAX * 3 => self.move_on(now),
            Watch::Open { asked: Some(asked), .. } if now.passed >= *asked + SILENCE_MAX => {
                self.actions
                    .push_back(Action::Tell(Notice::Silent { member: self.witness.member }));
                self.move_on(now);
            }
            Watch::Open { heard, asked } => {
                let is_last = self.stopping.is_some()
                    && self.questions.back().is_none_or(|last| now.passed >= *last + ASK_AT_LAST);
                let is_quiet = asked.is_none() && now.passed >= *heard + QUIET.min(flush);
                // A busy watch gets no other progress requests.
                let job = self.job.as_mut().filter(|job| job.revision.is_some() && job.answers > 0);
                let job = job.filter(|job| now.passed >= job.asked + flush.min(ASK_FOR_SNAPSHOT));
                if is_quiet || is_last || job.is_some() {
                    if let Some(job) = job {
                        job.asked = now.passed;
                    }
                    self.ask(now);
                }
            }
            _ => {}
        }
        let late = self.ahead.filter(|(_, at)| now.passed >= *at + self.settings.behind_time);
        let late = late.filter(|_| !self.starting);
        if let (Some(_), Watch::Open { .. }) = (late, &self.watch) {
            self.give_up();
        }
        // The member does not know that it lags, or it would have reported a newer revision.
        let head = self.head();
        let missing = self.agreed.filter(|(agreed, _)| Some(*agreed) > head && !self.starting);
        if let (Some((cluster, at)), Watch::Open { .. }) = (missing, &self.watch)
            && now.passed >= at + LAG_MAX
        {
            self.actions.push_back(Action::Tell(Notice::Lagging { cluster }));
            self.agreed = None;
            self.move_on(now);
        }
        Ok(())
    }

    /// Switches the watch to another member, because this one is unresponsive or disagrees with the
    /// others.
    fn move_on(&mut self, now: Now) {
        self.end_watch(now.passed);
        self.failed = true;
    }

    fn cut_if_due(&mut self, now: Now) -> Result<(), Error> {
        let Some(cutter) = &self.cutter else { return Ok(()) };
        // Wait briefly for pending lease lookups, so that the leases are stored with their keys.
        let wait = if self.looking_up.is_empty() { Duration::ZERO } else { LOOK_UP_WAIT };
        let due = self.since.map(|since| since + self.settings.flush_every + wait);
        let is_old = due.is_some_and(|due| now.passed >= due);
        let is_full = cutter.bytes() >= self.settings.flush_bytes;
        match is_old || is_full {
            true => self.cut(now),
            false => Ok(()),
        }
    }

    /// Cuts the received changes at shutdown. A snapshot in progress keeps the watch open.
    /// Otherwise the watch is closed, or the archives would never catch up with a busy cluster.
    fn wind_up(&mut self, now: Now) -> Result<(), Error> {
        if !self.is_over(now) {
            return Ok(());
        }
        if self.job.is_none() && !matches!(self.watch, Watch::Due { .. }) {
            self.end_watch(Duration::MAX);
        }
        let is_first = !std::mem::replace(&mut self.was_over, true);
        match is_first || self.job.is_none() {
            true => self.cut(now),
            false => Ok(()),
        }
    }

    /// Closes the watch, ignores its remaining messages, and schedules the next watch for `at`.
    fn end_watch(&mut self, at: Duration) {
        self.actions.push_back(Action::EndWatch);
        self.number += 1;
        self.watch = Watch::Due { at };
    }

    /// Whether shutdown was requested and all earlier changes have arrived, or the wait for them
    /// has timed out.
    fn is_over(&self, now: Now) -> bool {
        let is_late = |at| now.passed >= at + LAST_WORDS;
        self.stopping.is_some_and(|at| self.is_complete() || is_late(at))
    }

    /// Moves the buffered changes into the journal.
    fn cut(&mut self, now: Now) -> Result<(), Error> {
        self.since = None;
        let Some(cutter) = self.cutter.as_mut().filter(|cutter| !cutter.is_empty()) else {
            return Ok(());
        };
        cutter.with_auth(self.auth).with_compactions(&self.compactions);
        let cut = cutter.cut(self.witness, now.wall)?;
        let current = self.compactions.iter().rposition(|known| known.seen_at <= cut.last);
        self.compactions.drain(..current.unwrap_or(0));
        (self.kept, self.stored) = (Some(cut.last), Some(cut.last));
        self.actions.push_back(Action::Keep(cut));
        Ok(())
    }

    /// Sends each idle archive its next journal piece, a heartbeat or a liveness marker.
    fn feed(&mut self, now: Now) -> Result<(), Error> {
        for (number, archive) in self.archives.iter_mut().enumerate() {
            let Some(end) = archive.end.filter(|_| archive.open && !archive.busy) else { continue };
            if archive.wants_base {
                if let Some(from) = end.later(1).filter(|from| Some(*from) <= archive.backlog) {
                    (archive.busy, archive.grows) = (true, true);
                    self.actions.push_back(Action::Write { archive: number, from });
                    continue;
                }
                archive.backlog = None;
                // Keep standby hosts from taking over while this host waits for a base backup.
                let is_fresh = self.fresh.is_some_and(|fresh| fresh.passed > archive.told);
                if is_fresh && now.passed >= archive.told + self.settings.flush_every {
                    (archive.busy, archive.grows) = (true, false);
                    self.actions.push_back(Action::ShowLife { archive: number });
                }
                continue;
            }
            if let Some(from) = end.later(1).filter(|_| self.kept > Some(end)) {
                (archive.busy, archive.grows) = (true, true);
                self.actions.push_back(Action::Write { archive: number, from });
                continue;
            }
            let Some(fresh) = self.fresh.filter(|fresh| fresh.passed > archive.told) else {
                continue;
            };
            let is_due = now.passed >= archive.told + self.settings.flush_every;
            let is_all = self
                .cutter
                .as_ref()
                .is_some_and(|cutter| cutter.is_empty() && Some(cutter.next()) == end.later(1));
            if is_due && is_all && self.stopping.is_none() {
                (archive.busy, archive.grows) = (true, false);
                let next = end.later(1).unwrap_or(end);
                let mut cutter = Cutter::new(next);
                cutter.with_auth(self.auth).with_compactions(&self.compactions);
                let cut = cutter.cut(self.witness, fresh.wall)?;
                self.actions.push_back(Action::Beat { archive: number, cut });
            } else if now.passed >= archive.told + self.settings.flush_every * 3 / 2 {
                // Changes that arrived just before a heartbeat was due wait for their own flush. A
                // standby must not mistake that delay for a failure.
                (archive.busy, archive.grows) = (true, false);
                self.actions.push_back(Action::ShowLife { archive: number });
            }
        }
        Ok(())
    }

    fn end_if_done(&mut self, now: Now) {
        let Some(stopping) = self.stopping.filter(|_| !self.ended && self.is_over(now)) else {
            return;
        };
        let has_all = |archive: &Archive| {
            if self.brings && (!archive.open || archive.wants_base && !archive.looked_at) {
                // The pending comparison may still show that the journal continues this archive.
                return false;
            }
            if archive.is_tried && now.passed < stopping + LAST_TRY {
                return false;
            }
            let waits = archive.open && archive.end.is_some() && !archive.wants_base;
            let has_backlog = archive.open && archive.backlog.is_some();
            let has_come = !waits || archive.end >= self.kept;
            !archive.busy && archive.making.is_none() && !has_backlog && has_come
        };
        let is_whole =
            self.job.is_none() && self.since.is_none() && self.archives.iter().all(has_all);
        if is_whole || now.passed >= stopping + FAREWELL {
            self.ended = true;
            self.actions.push_back(Action::EndWatch);
            self.actions.push_back(Action::End);
        }
    }
}
