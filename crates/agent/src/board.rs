//! What an agent knows of its clusters: what metrics show, and what alarms are judged by.

use crate::alarms::Alarm;
use crate::config::{Archive, Cluster, Http};
use crate::files::Certificate;
use crate::health::Health;
use crate::jobs::Job;
use crate::lines::{ArchiveLine, Line};
use crate::points::Points;
use crate::records::{Outcome, Record};
use crate::schedule::Schedule;
use crate::surroundings::Warning;
use crate::unattended::Standing;
use crate::usage::Days;
use crate::words::REMEDY_PREFIX;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// All of it.
#[derive(Clone, Debug)]
pub struct Board {
    /// When the agent began.
    pub began: Timestamp,
    /// By their names.
    pub clusters: BTreeMap<String, ClusterState>,
    /// The configuration was changed, and is not good: the one before holds.
    pub config_fault: Option<(Timestamp, String)>,
    /// What is wrong, as it was judged last.
    pub alarms: Vec<Alarm>,
    /// Who may look at it by HTTP.
    pub http: Arc<Http>,
}

/// A cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// As it is configured; none where nothing has begun with it.
    pub cluster: Option<Arc<Cluster>>,
    /// Nothing is done by schedule, and why.
    pub paused: Option<String>,
    /// When it was paused last no more.
    pub resumed: Option<Timestamp>,
    /// Following it; none where it is not followed.
    pub capture: Option<CaptureState>,
    /// By their places, as the configuration has them.
    pub archives: BTreeMap<String, ArchiveState>,
    /// What archives can bring back, by their places.
    pub holdings: BTreeMap<String, Holding>,
    /// By their names.
    pub jobs: BTreeMap<String, JobState>,
    /// Its jobs could not be begun.
    pub unguarded: Option<(Timestamp, String)>,
    /// What makes backups go down with what they are of.
    pub surroundings: Vec<Warning>,
    /// How its members are.
    pub health: Health,
    /// How it is with bringing it back unasked; none where nobody does, or has said so yet.
    pub unattended: Option<Standing>,
}

/// What an archive can bring back.
#[derive(Clone, Debug, Default)]
pub struct Holding {
    /// When it was listed last, and what there was.
    pub points: Option<(Timestamp, Arc<Points>)>,
    /// It cannot be listed.
    pub failure: Option<(Timestamp, String)>,
    /// What it took on each day.
    pub days: Arc<Days>,
}

impl ClusterState {
    /// What the archive at a place can bring back now, and when it was listed.
    #[must_use]
    pub fn points(&self, place: &str) -> Option<(Timestamp, Points)> {
        let (listed, points) = self.holdings.get(place)?.points.as_ref()?;
        let written = self.archives.get(place).and_then(|it| it.line.written.zip(it.complete));
        let points = match written {
            Some((written, at)) => points.gone_on(written, at),
            None => (**points).clone(),
        };
        Some((*listed, points))
    }
}

/// The process that follows a cluster.
#[derive(Clone, Debug)]
pub struct CaptureState {
    /// Since when it is to be followed, however often the process begins again.
    pub begun: Timestamp,
    /// Since when it runs, or does not.
    pub since: Timestamp,
    /// Whether it runs.
    pub runs: bool,
    /// How often it was started.
    pub starts: u64,
    /// The last revision that has come.
    pub head: Option<i64>,
    /// The cluster is ahead by so many revisions.
    pub behind: i64,
    /// When the cluster was heard of.
    pub heard: Option<Timestamp>,
    /// At which revision it was then, and before.
    pub(crate) seen: VecDeque<(Timestamp, i64)>,
    /// The last failure that was told.
    pub failure: Option<(Timestamp, String)>,
    /// Members contradict each other.
    pub differs: Option<(Timestamp, String)>,
    /// When members were last asked for their HashKV, and what came of it.
    pub compared: Option<(Timestamp, String)>,
    /// The cluster became another one.
    pub another_history: Option<(Timestamp, String)>,
    /// How often it did.
    pub histories: u64,
}

/// So many moments are remembered at which a cluster's revision was known, and so far apart: a day.
const SEEN_MAX: usize = 5760;
const SEEN_EVERY: SignedDuration = SignedDuration::from_secs(15);

/// Moments that are remembered of an archive that is behind.
const AWAITED_MAX: usize = 512;

/// An archive that a cluster is followed into.
#[derive(Clone, Debug, Default)]
pub struct ArchiveState {
    /// What was told last.
    pub line: ArchiveLine,
    /// It has all that the cluster had then.
    pub complete: Option<Timestamp>,
    /// When the cluster was at these revisions, which the archive has not yet.
    pub(crate) awaited: VecDeque<(i64, Timestamp)>,
    /// What was told of it last, in words.
    pub words: String,
    /// It cannot be written into.
    pub failure: Option<(Timestamp, String)>,
    /// The last base contradicts what was there before.
    pub contradicts: Option<(Timestamp, String)>,
    /// Revisions that are no restore points.
    pub gap_revisions: i64,
    /// Bases that were made, and that failed.
    pub bases: u64,
    /// See there.
    pub bases_failed: u64,
    /// The last base failed.
    pub base_failure: Option<(Timestamp, String)>,
}

/// What fails so often at a slot fails: what comes and goes mends itself.
const TRIES: u32 = 3;
/// How long pruning an archive waits after it was found to have lost something.
const PRUNE_WAITS: SignedDuration = SignedDuration::from_hours(30 * 24);

/// A job.
#[derive(Clone, Debug, Default)]
pub struct JobState {
    /// Its runs lie so far apart.
    pub period: Duration,
    /// When it is due.
    pub schedule: Option<Schedule>,
    /// Up to so much later it begins.
    pub jitter: Duration,
    /// Since when it is looked after.
    pub since: Option<Timestamp>,
    /// When its next run is due.
    pub next: Option<Timestamp>,
    /// It runs since.
    pub running: Option<Timestamp>,
    /// The slot that is done.
    pub slot: Option<Timestamp>,
    /// When it last succeeded.
    pub succeeded: Option<Timestamp>,
    /// How it ended the last time.
    pub last: Option<Record>,
    /// It fails since, until it succeeds: this run of it was refused, or was its third try.
    pub failing: Option<(Timestamp, Record)>,
    /// When a verification first found that the archive has lost something, until one finds that it has not.
    pub lost: Option<Timestamp>,
    /// When a snapshot last showed that the cluster went back.
    pub went_back: Option<Timestamp>,
    /// Certificates that its last run has seen.
    pub certificates: Vec<Certificate>,
    /// Runs that this agent made, by how they ended.
    pub runs: BTreeMap<&'static str, u64>,
    /// When its last runs ended, whoever made them, and how.
    pub ended: BTreeMap<Timestamp, Outcome>,
}

/// So many ends of runs are remembered.
const ENDED_MAX: usize = 512;

impl Board {
    /// Of an agent that begins.
    #[must_use]
    pub fn new(began: Timestamp) -> Self {
        Self {
            began,
            clusters: BTreeMap::new(),
            config_fault: None,
            alarms: Vec::new(),
            http: Arc::default(),
        }
    }
}

impl CaptureState {
    /// Of one that was not started yet.
    #[must_use]
    pub fn new(since: Timestamp) -> Self {
        Self {
            begun: since,
            since,
            runs: false,
            starts: 0,
            head: None,
            behind: 0,
            heard: None,
            seen: VecDeque::new(),
            failure: None,
            differs: None,
            compared: None,
            another_history: None,
            histories: 0,
        }
    }

    /// The cluster was at that revision then.
    fn see(&mut self, revision: i64, at: Timestamp) {
        let is_new = |(last, _): &(Timestamp, i64)| at.duration_since(*last) >= SEEN_EVERY;
        if !self.seen.back().is_none_or(is_new) {
            return;
        }
        // Of a time in which nothing was written its ends are enough.
        if self.seen.iter().rev().take(2).filter(|(_, it)| *it == revision).count() == 2 {
            self.seen.pop_back();
        }
        self.seen.push_back((at, revision));
        if self.seen.len() > SEEN_MAX {
            self.seen.pop_front();
        }
    }

    /// Between which revisions the cluster was at a moment, as far as that is remembered.
    #[must_use]
    pub fn around(&self, moment: Timestamp) -> (Option<i64>, Option<i64>) {
        let behind = self.seen.partition_point(|(at, _)| *at <= moment);
        let revision = |place: usize| self.seen.get(place).map(|(_, revision)| *revision);
        (behind.checked_sub(1).and_then(revision), revision(behind))
    }
}

impl ClusterState {
    /// Begun anew with a changed configuration: what is looked at seldom is as it was until it is looked at again.
    #[must_use]
    pub fn after(mut self, before: &mut Self) -> Self {
        self.surroundings = std::mem::take(&mut before.surroundings);
        let mut holdings = std::mem::take(&mut before.holdings);
        let archives = self.cluster.iter().flat_map(|cluster| &cluster.archives);
        let known = archives.filter_map(|archive| holdings.remove_entry(&archive.place));
        self.holdings = known.collect();
        for (name, job) in &mut self.jobs {
            if let Some(before) = before.jobs.get_mut(name) {
                job.certificates = std::mem::take(&mut before.certificates);
                job.runs = std::mem::take(&mut before.runs);
            }
        }
        self
    }

    /// Since when verifications find that an archive has lost something, if the last one did.
    #[must_use]
    pub fn lost(&self, archive: &Archive) -> Option<Timestamp> {
        self.jobs.get(&format!("verify-{}", archive.name))?.lost
    }

    /// Why a job that takes restore points away is not done now, and what to do. By the rules a restore point that is lost
    /// counts like any other: good ones would go because of it. That holds for some weeks; what nobody has brought back by then
    /// is gone for good, and the archive grows meanwhile.
    #[must_use]
    pub fn hindrance(&self, job: &Job, now: Timestamp) -> Option<String> {
        let archives = &self.cluster.as_ref().filter(|_| job.removes)?.archives;
        let archive = archives.iter().find(|archive| archive.place == job.place)?;
        let (at, place) = (self.lost(archive)?, &archive.place);
        let until = at.checked_add(PRUNE_WAITS).ok().filter(|until| now < *until)?;
        Some(format!(
            "pruning is suspended: the verification at {at} found missing or corrupt data in \
             archive {place}\n{REMEDY_PREFIX}run `rekindle archive repair {place} --from COPY`; \
             pruning resumes when the next scheduled verification confirms the repair, or at \
             {until} without a repair"
        ))
    }

    /// Hears what capture tells.
    pub fn hear(&mut self, line: Line, now: Timestamp) {
        let Some(capture) = &mut self.capture else { return };
        match line {
            Line::Status { head, behind, silent_seconds, archives, .. } => {
                (capture.head, capture.behind) = (head, behind);
                let ago = silent_seconds.map(SignedDuration::try_from_secs_f64);
                let ago = ago.and_then(Result::ok);
                capture.heard = ago.and_then(|ago| now.checked_sub(ago).ok()).or(capture.heard);
                // What the cluster has that did not come yet was there when it was heard of.
                let newest = head.map(|head| head.saturating_add(behind.max(0)));
                // What did not come yet will be told as of when it comes.
                if let Some((revision, at)) = head.zip(capture.heard) {
                    capture.see(revision, at);
                }
                for line in archives {
                    let place = line.archive.clone();
                    let state = self.archives.entry(place).or_default();
                    state.hear(line, newest.zip(capture.heard));
                }
            }
            Line::Base { archive, revision, contradicts, text, .. } => {
                let state = self.archives.entry(archive).or_default();
                match revision {
                    Some(_) => {
                        state.bases += 1;
                        state.base_failure = None;
                        state.contradicts = contradicts.then_some((now, text));
                    }
                    None => {
                        state.bases_failed += 1;
                        let since = state.base_failure.as_ref().map_or(now, |(since, _)| *since);
                        state.base_failure = Some((since, text));
                    }
                }
            }
            Line::Members { differ, text } => {
                capture.differs = differ.then(|| (now, text.clone()));
                capture.compared = Some((now, text));
            }
            Line::Gap { archive, first, last, .. } => {
                let state = self.archives.entry(archive).or_default();
                state.gap_revisions += last.saturating_sub(first).saturating_add(1).max(0);
            }
            Line::AnotherHistory { text } => {
                capture.seen.clear();
                capture.histories += 1;
                capture.another_history = Some((now, text));
            }
            Line::Note { failed, archive: Some(archive), text } => {
                let state = self.archives.entry(archive).or_default();
                state.words.clone_from(&text);
                state.failure = failed.then_some((now, text));
            }
            Line::Note { failed: true, archive: None, text } => capture.failure = Some((now, text)),
            Line::Note { failed: false, .. } => {}
        }
    }
}

impl ArchiveState {
    /// `newest` is the newest revision of the cluster, and when it was known to be that.
    fn hear(&mut self, line: ArchiveLine, newest: Option<(i64, Timestamp)>) {
        self.line = line;
        if self.line.stands_by {
            // Whoever writes there makes them now.
            self.base_failure = None;
        }
        let Some((newest, at)) = newest else { return };
        let has = |revision: i64| self.line.written.is_some_and(|written| written >= revision);
        if self.line.stands_by || has(newest) {
            self.complete = Some(at);
            self.awaited.clear();
            return;
        }
        while let Some((_, then)) = self.awaited.pop_front_if(|(revision, _)| has(*revision)) {
            self.complete = Some(then);
        }
        if self.awaited.back().is_none_or(|(last, _)| *last < newest) {
            self.awaited.push_back((newest, at));
        }
        if self.awaited.len() > AWAITED_MAX {
            // It goes on for long: half as exact is exact enough.
            let mut is_kept = false;
            self.awaited.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
        }
    }

    /// For how long it has not all that the cluster has; reckoned from `since` where it never had.
    #[must_use]
    pub fn lag(&self, since: Timestamp, now: Timestamp) -> Duration {
        let complete = self.complete.unwrap_or(since);
        Duration::try_from(now.duration_since(complete)).unwrap_or_default()
    }
}

impl JobState {
    /// Remembers how a run ended. One that was interrupted says nothing.
    pub(crate) fn remember(&mut self, record: &Record) {
        if record.outcome != Outcome::Interrupted {
            self.ended.insert(record.ended, record.outcome);
        }
        if self.ended.len() > ENDED_MAX {
            self.ended.pop_first();
        }
    }

    /// Hears how a run ended. `made` by this agent, or by another one.
    pub fn hear(&mut self, record: Record, made: bool) {
        if made {
            *self.runs.entry(record.outcome.name()).or_default() += 1;
            self.running = None;
        }
        self.remember(&record);
        if record.outcome == Outcome::Done {
            self.succeeded = self.succeeded.max(Some(record.ended));
        }
        if record.went_back() {
            self.went_back = self.went_back.max(Some(record.ended));
        }
        if self.last.as_ref().is_some_and(|last| last.ended > record.ended) {
            return;
        }
        match record.outcome {
            Outcome::Done => self.failing = None,
            Outcome::Failed | Outcome::Away if record.attempt < TRIES => {}
            Outcome::Refused | Outcome::Failed | Outcome::Away => {
                let since = self.failing.as_ref().map_or(record.ended, |(since, _)| *since);
                self.failing = Some((since, record.clone()));
            }
            Outcome::Interrupted => {}
        }
        match record.verdict() {
            Some("LOST") => self.lost = self.lost.or(Some(record.ended)),
            // What the store did not hand out may be lost.
            Some("DELAYED") | None => {}
            Some(_) => self.lost = None,
        }
        self.last = Some(record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn status(head: i64, written: i64) -> Line {
        let archive = ArchiveLine {
            archive: "/a".to_owned(),
            written: Some(written),
            ..ArchiveLine::default()
        };
        Line::Status {
            head: Some(head),
            behind: 0,
            behind_seconds: 0.0,
            silent_seconds: Some(0.0),
            archives: vec![archive],
        }
    }

    fn followed() -> ClusterState {
        ClusterState { capture: Some(CaptureState::new(at(0))), ..ClusterState::default() }
    }

    fn lag(state: &ClusterState, now: i64) -> u64 {
        state.archives["/a"].lag(at(0), at(now)).as_secs()
    }

    #[test]
    fn an_archive_lags_by_what_it_has_not_and_not_by_what_goes_on() {
        let mut state = followed();
        state.hear(status(10, 10), at(0));
        assert_eq!(lag(&state, 0), 0);
        // Writes without an end: what came 5 s ago is there.
        for second in 1..60 {
            state.hear(status(10 + second, 10 + (second - 5).max(0)), at(second));
            assert!(lag(&state, second) <= 6, "{second}: {}", lag(&state, second));
        }
        // Nothing of what comes is written any more.
        for second in 60..2000 {
            state.hear(status(10 + second, 64), at(second));
        }
        assert_eq!(lag(&state, 1999), 1945);
        assert!(state.archives["/a"].awaited.len() <= AWAITED_MAX);
        // It comes on, and what it has tells how far.
        state.hear(status(2010, 1010), at(2000));
        assert!((1000..1010).contains(&lag(&state, 2000)), "{}", lag(&state, 2000));
        state.hear(status(2011, 2011), at(2001));
        assert_eq!(lag(&state, 2001), 0);
    }

    /// Whoever stands by has nothing to write: that is somebody else's lag.
    #[test]
    fn whoever_stands_by_does_not_lag() {
        let mut state = followed();
        let Line::Status { mut archives, head, behind, behind_seconds, silent_seconds } =
            status(10, 1)
        else {
            unreachable!()
        };
        archives[0].stands_by = true;
        let stands_by = Line::Status { archives, head, behind, behind_seconds, silent_seconds };
        state.hear(status(10, 1), at(0));
        assert_eq!(lag(&state, 90), 90);
        state.hear(stands_by, at(100));
        assert_eq!(lag(&state, 100), 0);
    }

    #[test]
    fn it_is_remembered_at_which_revision_the_cluster_was() {
        let mut capture = CaptureState::new(at(0));
        assert_eq!(capture.around(at(5)), (None, None));
        // Written to for a minute, then at rest for two hours, then written to again.
        for second in 0..60 {
            capture.see(100 + second, at(second));
        }
        for second in 60..7260 {
            capture.see(160, at(second));
        }
        capture.see(200, at(7300));
        assert_eq!(capture.around(at(20)), (Some(115), Some(130)));
        assert_eq!(capture.around(at(3600)), (Some(160), Some(160)));
        assert_eq!(capture.around(at(7299)), (Some(160), Some(200)));
        assert_eq!(capture.around(at(9000)), (Some(200), None));
        assert!(capture.seen.len() < 10, "{:?}", capture.seen);
    }

    #[test]
    fn where_the_cluster_is_silent_nothing_is_complete() {
        let mut state = followed();
        state.hear(status(10, 10), at(0));
        let Line::Status { head, behind, behind_seconds, archives, .. } = status(10, 10) else {
            unreachable!()
        };
        let silent =
            Line::Status { head, behind, behind_seconds, silent_seconds: Some(100.0), archives };
        state.hear(silent, at(100));
        assert_eq!(lag(&state, 100), 100);
        assert_eq!(state.capture.unwrap().heard, Some(at(0)));
    }

    #[test]
    fn a_job_fails_until_it_succeeds() {
        let mut job = JobState::default();
        let mut hear = |outcome, slot: i64, attempt| {
            let (cluster, name) = ("a".to_owned(), "j".to_owned());
            let run = crate::records::Run { cluster, job: name, slot: at(slot), attempt };
            let agent = crate::records::Agent { id: "1".to_owned(), host: "h".to_owned() };
            let ended = at(slot + i64::from(attempt));
            job.hear(Record::new(&run, &agent, ended, ended, outcome), true);
            job.failing.as_ref().map(|(since, last)| (*since, last.ended))
        };
        assert_eq!(hear(Outcome::Failed, 10, 1), None);
        assert_eq!(hear(Outcome::Away, 10, 2), None);
        assert_eq!(hear(Outcome::Failed, 10, 3), Some((at(13), at(13))));
        // The first tries at the next slot say nothing new, and nothing better.
        assert_eq!(hear(Outcome::Failed, 20, 1), Some((at(13), at(13))));
        assert_eq!(hear(Outcome::Interrupted, 20, 2), Some((at(13), at(13))));
        assert_eq!(hear(Outcome::Refused, 30, 1), Some((at(13), at(31))));
        assert_eq!(hear(Outcome::Done, 40, 1), None);
        assert_eq!(hear(Outcome::Refused, 50, 1), Some((at(51), at(51))));
        // What another agent has done before that is heard of later, and says nothing any more.
        assert_eq!(hear(Outcome::Done, 45, 1), Some((at(51), at(51))));
    }

    /// What was left of good restore points went by the rules, and those stayed that could not be restored.
    #[test]
    fn an_archive_was_pruned_that_had_lost_something() {
        let yaml = "clusters:
- name: a
  endpoints: [127.0.0.1:2379]
  archives: [{place: /a, prune: {}, verify: {}}, {name: far, place: /b, prune: {}, verify: {}}]
";
        let cluster = crate::config::Config::parse(yaml).unwrap().clusters.remove(0);
        let jobs = crate::jobs::jobs_of(&cluster).unwrap();
        let states = jobs.iter().map(|job| (job.name.clone(), JobState::default())).collect();
        let cluster = Some(Arc::new(cluster));
        let mut state = ClusterState { cluster, jobs: states, ..ClusterState::default() };
        let mut waiting = |second, verdict: Option<&str>| {
            let (cluster, job) = ("a".to_owned(), "verify-main".to_owned());
            let run = crate::records::Run { cluster, job, slot: at(second), attempt: 1 };
            let agent = crate::records::Agent { id: "1".to_owned(), host: "h".to_owned() };
            let record = Record::new(&run, &agent, at(second), at(second), Outcome::Refused);
            let output = verdict.map(|verdict| serde_json::json!({ "verdict": verdict }));
            let job = state.jobs.get_mut("verify-main").unwrap();
            job.hear(Record { output, ..record }, true);
            let waits = |days: i64| {
                let now = at(second) + SignedDuration::from_hours(24 * days);
                let waiting = jobs.iter().filter(|job| state.hindrance(job, now).is_some());
                waiting.map(|job| &*job.name).collect::<Vec<_>>()
            };
            assert!(waits(31).is_empty(), "without a copy nothing was ever pruned again");
            waits(1)
        };
        assert!(waiting(1, Some("OK")).is_empty());
        assert_eq!(waiting(2, Some("LOST")), ["prune-main"]);
        // The store was away, and handed out some of it: that says nothing of what is lost.
        assert_eq!(waiting(3, None), ["prune-main"]);
        assert_eq!(waiting(4, Some("DELAYED")), ["prune-main"]);
        assert!(waiting(5, Some("OK")).is_empty());
    }

    #[test]
    fn each_archive_has_failures_of_its_own() {
        let mut state = followed();
        let note = |failed, archive: Option<&str>| Line::Note {
            failed,
            archive: archive.map(str::to_owned),
            text: "words".to_owned(),
        };
        state.hear(note(true, Some("/a")), at(1));
        state.hear(note(true, None), at(2));
        assert_eq!(state.archives["/a"].failure, Some((at(1), "words".to_owned())));
        assert_eq!(state.capture.as_ref().unwrap().failure, Some((at(2), "words".to_owned())));
        state.hear(note(false, Some("/a")), at(3));
        assert_eq!(state.archives["/a"].failure, None);
    }

    #[test]
    fn a_good_base_ends_what_a_bad_one_began() {
        let mut state = followed();
        let base = |revision, contradicts| Line::Base {
            archive: "/a".to_owned(),
            revision,
            time: None,
            new_bytes: 0,
            contradicts,
            text: "words".to_owned(),
        };
        state.hear(base(None, false), at(1));
        state.hear(base(None, false), at(2));
        assert_eq!(state.archives["/a"].base_failure, Some((at(1), "words".to_owned())));
        state.hear(base(Some(7), true), at(3));
        let archive = &state.archives["/a"];
        assert_eq!((archive.bases, archive.bases_failed), (1, 2));
        assert!(archive.base_failure.is_none() && archive.contradicts.is_some());
        state.hear(base(Some(8), false), at(4));
        assert!(state.archives["/a"].contradicts.is_none());
    }
}
