//! Scripted scenarios: the actions that the state machine returns for given events.

use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::{self, AuthState, Compaction};
use rekindle_archive::{IDLE_HEARTBEAT_INTERVAL, PendingSegment, SourceMember};
use rekindle_capture::{
    Action, CaptureSettings, Event, EventTime, HashSource, Machine, Notice, Tail, WatchStart,
    WatchUpdate,
};
use rekindle_etcd::{ClusterId, KeyValue, MemberId, RaftTerm, RecordKey, Revision};
use std::time::Duration;

fn revision(number: i64) -> Revision {
    Revision::new(number).unwrap()
}

/// A machine with one archive, and a clock.
struct Scene {
    machine: Machine,
    passed: Duration,
}

impl Scene {
    fn new() -> Self {
        Self { machine: Machine::new(CaptureSettings::default(), 1, None), passed: Duration::ZERO }
    }

    fn hear(&mut self, event: Event) -> Vec<Action> {
        let now = EventTime { wall: Moment(1), elapsed: self.passed };
        self.machine.step(event, now).unwrap().into()
    }

    fn tick(&mut self, passed: Duration) -> Vec<Action> {
        self.passed += passed;
        self.hear(Event::Tick)
    }

    /// Starts the requested watch, with no revisions after `from`.
    fn begin(&mut self, asked: &[Action], from: i64) -> Vec<Action> {
        let watch = asked.iter().find_map(|action| match action {
            Action::Watch { watch, .. } => Some(*watch),
            _ => None,
        });
        let (watch, from) = (watch.unwrap(), revision(from));
        self.say(watch, WatchUpdate::Started { from, witness: witness(), newest: from });
        self.say(watch, WatchUpdate::Progress { revision: from })
    }

    fn say(&mut self, watch: u64, update: WatchUpdate) -> Vec<Action> {
        self.hear(Event::Watch { watch, message: update })
    }
}

fn witness() -> SourceMember {
    SourceMember { cluster: ClusterId(1), member: MemberId(2), term: RaftTerm(3) }
}

/// Under heavy writes, every watch falls behind before it outlives a snapshot. Base backups must
/// still be written.
#[test]
fn short_lived_watches_do_not_block_bases() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    let base_age = Duration::ZERO;
    let opened = Event::Opened {
        archive: 0,
        end: None,
        has_hole: false,
        is_marked: false,
        backlog: None,
        base_age,
    };
    assert!(scene.hear(opened).contains(&Action::TakeSnapshot));
    let newest = revision(100);
    scene.say(0, WatchUpdate::Changes { events: Vec::new(), witness: witness(), newest });
    let ended = scene.tick(Duration::from_secs(3));
    assert!(ended.contains(&Action::EndWatch), "{ended:?}");
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 100);
    let told = scene.hear(Event::Snapshot { revision: revision(90), compact: None });
    let base = Action::WriteBase { archive: 0, end: None, is_same_timeline: false };
    assert!(told.contains(&base), "{told:?}");
}

/// A short burst on a busy cluster must not end the watch, which would leave a gap in the change
/// log.
#[test]
fn watch_tolerates_brief_burst_lag() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    let changes = |newest| {
        let newest = revision(newest);
        WatchUpdate::Changes { events: Vec::new(), witness: witness(), newest }
    };
    let told = scene.say(0, changes(20_000));
    assert!(!told.contains(&Action::EndWatch), "{told:?}");
    assert!(!scene.tick(Duration::from_secs(1)).contains(&Action::EndWatch));
    assert!(scene.tick(Duration::from_secs(1)).contains(&Action::EndWatch));

    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    assert!(scene.say(0, changes(20_010)).contains(&Action::EndWatch));
}

/// A watch that starts too far behind is replaced at once, without waiting for its events.
#[test]
fn watch_starting_far_behind_is_abandoned() {
    let behind_max = CaptureSettings::default().max_lag_revisions;
    let begins = |newest| {
        let (mut scene, _) = with_a_tail(false);
        scene.say(0, began(witness(), newest))
    };
    assert!(!begins(10 + behind_max).contains(&Action::EndWatch));
    let told = begins(11 + behind_max);
    let from = WatchStart::Newest;
    let reopen = Action::Watch { watch: 1, from, switch_member: false };
    assert!(told.contains(&Action::EndWatch) && told.contains(&reopen), "{told:?}");
}

/// Changes of one revision: puts of these keys.
fn puts(number: i64, keys: &[&str]) -> WatchUpdate {
    let event = |key: &&str| {
        let kv = rekindle_client::KeyValue {
            key: (*key).to_owned().into(),
            mod_revision: number,
            version: 1,
            ..rekindle_client::KeyValue::default()
        };
        let kind = rekindle_client::EventType::Put as i32;
        rekindle_client::Event { r#type: kind, kv: Some(kv), prev_kv: None }
    };
    let events = keys.iter().map(event).collect();
    WatchUpdate::Changes { events, witness: witness(), newest: revision(number) }
}

/// No archive is open, as on a standby.
#[test]
fn activity_counts_each_change_once_and_reports_interruptions() {
    let mut scene = Scene::new();
    let now = EventTime { wall: Moment(1), elapsed: Duration::ZERO };
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    assert_eq!(scene.machine.take_activity(now).observed_since, None);
    scene.say(0, puts(6, &["a", "b", "c"]));
    for (number, keys) in [(7, &["a", "b"][..]), (8, &["c"])] {
        let mut update = puts(number, keys);
        let WatchUpdate::Changes { events, .. } = &mut update else { panic!() };
        for event in events {
            event.r#type = rekindle_client::EventType::Delete as i32;
        }
        scene.say(0, update);
    }
    let activity = scene.machine.take_activity(now);
    assert_eq!((activity.puts, activity.deletes), (3, 3));
    assert_eq!(activity.first_delete.map(|first| first.revision), Some(revision(7)));
    assert_eq!((activity.observed_since, activity.cluster), (Some(Moment(1)), Some(ClusterId(1))));
    scene.say(0, WatchUpdate::Ended { compacted: false });
    let activity = scene.machine.take_activity(now);
    assert_eq!((activity.observed_since, activity.deletes), (None, 0));
}

/// A watch does not report a lease's TTL, so it must be looked up for the restore.
#[test]
fn attached_leases_are_looked_up() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    let WatchUpdate::Changes { mut events, witness, newest } = puts(6, &["lock"]) else { panic!() };
    events[0].kv.as_mut().unwrap().lease = 7;
    let told = scene.say(0, WatchUpdate::Changes { events, witness, newest });
    assert!(told.contains(&Action::LookUpLease { lease: 7 }), "{told:?}");
    scene.hear(Event::Lease { id: 7, ttl_s: Some(60) });
    let told = scene.tick(CaptureSettings::default().flush_interval);
    let leases = told.iter().find_map(|action| match action {
        Action::AppendJournal(cut) => Some(cut.leases),
        _ => None,
    });
    assert_eq!(leases, Some(1));
}

/// A large amount of changes is written before the flush interval has passed.
#[test]
fn byte_threshold_triggers_flush() {
    let writes = |flush_bytes| {
        let settings = CaptureSettings { flush_bytes, ..CaptureSettings::default() };
        let machine = Machine::new(settings, 1, None);
        let mut scene = Scene { machine, passed: Duration::ZERO };
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        let told = scene.say(0, puts(6, &["key"]));
        told.iter().any(|action| matches!(action, Action::AppendJournal(_)))
    };
    assert!(writes(1));
    assert!(!writes(1 << 20));
}

fn tells(actions: &[Action], notice: &Notice) -> bool {
    actions.contains(&Action::Notify(notice.clone()))
}

/// Returns a machine whose journal ends with a put or a delete, and the actions that request its
/// first watch.
fn with_a_tail(is_delete: bool) -> (Scene, Vec<Action>) {
    let mut other = Scene::new();
    let asked = other.tick(Duration::ZERO);
    other.begin(&asked, 9);
    let key = RecordKey { revision: revision(10), sub: 0, tombstone: is_delete };
    let kv = KeyValue { key: b"a", mod_revision: 10, ..KeyValue::default() };
    let bounds = (revision(3), revision(10));
    let tail = Tail::new(bounds, witness(), vec![(key, kv.to_bytes())]);
    let machine = Machine::new(CaptureSettings::default(), 1, Some(tail));
    let mut scene = Scene { machine, passed: Duration::ZERO };
    let asked = scene.tick(Duration::ZERO);
    (scene, asked)
}

fn began(witness: SourceMember, newest: i64) -> WatchUpdate {
    WatchUpdate::Started { from: revision(10), witness, newest: revision(newest) }
}

/// The cluster ID, raft term and revision identify a different cluster before any event arrives.
#[test]
fn different_cluster_is_detected_at_watch_start() {
    let left = Notice::Diverged { at: revision(10) };
    let begins = |witness, newest| {
        let (mut scene, _) = with_a_tail(false);
        scene.say(0, began(witness, newest))
    };
    assert!(!tells(&begins(witness(), 12), &left));
    assert!(tells(&begins(SourceMember { cluster: ClusterId(7), ..witness() }, 12), &left));
    assert!(tells(&begins(SourceMember { term: RaftTerm(2), ..witness() }, 12), &left));
    assert!(!tells(&begins(SourceMember { term: RaftTerm(4), ..witness() }, 12), &left));
    let back = Notice::Diverged { at: revision(9) };
    let told = begins(witness(), 9);
    assert!(tells(&told, &back) && told.contains(&Action::ClearJournal), "{told:?}");
}

/// A progress notification in place of the last known revision shows another timeline, unless that
/// revision may have been compacted.
#[test]
fn handles_progress_instead_of_replayed_tail() {
    let left = Notice::Diverged { at: revision(10) };
    for (is_delete, leaves) in [(false, true), (true, false)] {
        let (mut scene, _) = with_a_tail(is_delete);
        scene.say(0, began(witness(), 10));
        // One response is not proof: a member may lag, and old etcd versions respond too early.
        let lags = scene.say(0, WatchUpdate::Progress { revision: revision(9) });
        assert!(!lags.contains(&Action::EndWatch), "{lags:?}");
        let first = scene.say(0, WatchUpdate::Progress { revision: revision(10) });
        assert!(!tells(&first, &left), "{first:?}");
        assert_eq!(first.contains(&Action::EndWatch), leaves, "{first:?}");
        if leaves {
            let is_elsewhere =
                |it: &Action| matches!(it, Action::Watch { switch_member: true, .. });
            assert!(first.iter().any(is_elsewhere), "{first:?}");
            scene.say(1, began(witness(), 10));
            let told = scene.say(1, WatchUpdate::Progress { revision: revision(10) });
            assert!(tells(&told, &left), "{told:?}");
        }
    }
}

/// An idle cluster must get a base backup even if its last change was a delete that compaction
/// removed.
#[test]
fn tail_may_have_been_compacted() {
    let (mut scene, _) = with_a_tail(true);
    scene.say(0, began(witness(), 10));
    let first = scene.say(0, WatchUpdate::Progress { revision: revision(10) });
    assert!(!scene.hear(opened(None)).contains(&Action::TakeSnapshot), "{first:?}");
    let second = scene.say(0, WatchUpdate::Progress { revision: revision(10) });
    assert!(second.contains(&Action::TakeSnapshot), "{second:?}");
    assert!(!second.contains(&Action::ClearJournal), "{second:?}");
}

/// Old etcd versions report progress before replaying. An early request would make the cluster look
/// like a different one.
#[test]
fn first_progress_request_waits_for_replay() {
    let asks = |told: &[Action]| told.contains(&Action::RequestProgress);
    let (mut scene, _) = with_a_tail(false);
    assert!(!asks(&scene.say(0, began(witness(), 12))));
    assert!(!asks(&scene.hear(Event::Stop)));
    assert!(!asks(&scene.tick(Duration::from_millis(900))));
    assert!(asks(&scene.tick(Duration::from_millis(100))));
}

/// Progress up to a revision that was never delivered means that revisions were skipped.
#[test]
fn progress_beyond_received_events_is_a_loss() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    let told = scene.say(0, WatchUpdate::Progress { revision: revision(5) });
    assert!(!told.contains(&Action::EndWatch), "{told:?}");
    let told = scene.say(0, WatchUpdate::Progress { revision: revision(7) });
    assert!(tells(&told, &Notice::RevisionsSkipped { first: revision(6) }), "{told:?}");
    assert!(told.contains(&Action::EndWatch), "{told:?}");
}

fn opened(end: Option<i64>) -> Event {
    let (end, base_age) = (end.map(revision), Duration::ZERO);
    Event::Opened { archive: 0, end, has_hole: false, is_marked: false, backlog: None, base_age }
}

fn base_of(number: i64) -> Event {
    Event::Base { archive: 0, revision: Some(revision(number)), is_new_timeline: false }
}

fn makes_base(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::WriteBase { .. }))
}

/// A response to an earlier request does not show that the watch outlived the snapshot. etcd may
/// drop it, so enough requests are sent at once.
#[test]
fn earlier_progress_does_not_confirm_snapshot() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    let watch = asked.iter().find_map(|action| match action {
        Action::Watch { watch, .. } => Some(*watch),
        _ => None,
    });
    let began = WatchUpdate::Started { from: revision(5), witness: witness(), newest: revision(5) };
    assert!(
        !scene.say(watch.unwrap(), began).contains(&Action::RequestProgress),
        "it is too early"
    );
    let asks = scene.tick(Duration::from_secs(1));
    assert!(asks.contains(&Action::RequestProgress), "{asks:?}");
    assert!(scene.hear(opened(None)).contains(&Action::TakeSnapshot));
    let taken = scene.hear(Event::Snapshot { revision: revision(5), compact: None });
    let questions = taken.iter().filter(|action| **action == Action::RequestProgress).count();
    assert!(questions == 2 && !makes_base(&taken), "{taken:?}");
    let first = scene.say(0, WatchUpdate::Progress { revision: revision(5) });
    assert!(!makes_base(&first), "{first:?}");
    let second = scene.say(0, WatchUpdate::Progress { revision: revision(5) });
    assert!(makes_base(&second), "{second:?}");
}

/// A base backup from a snapshot that the watch did not outlive must not mark the archive as
/// continued.
#[test]
fn stale_snapshot_does_not_confirm_timeline() {
    let base = |outlived: bool| {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        assert!(scene.hear(opened(None)).contains(&Action::TakeSnapshot));
        if !outlived {
            scene.say(0, WatchUpdate::Ended { compacted: true });
            let asked = scene.tick(Duration::from_secs(60));
            scene.begin(&asked, 5);
        }
        scene.hear(Event::Snapshot { revision: revision(5), compact: None });
        if outlived {
            scene.say(0, WatchUpdate::Progress { revision: revision(5) });
        }
        scene.hear(base_of(5))
    };
    assert!(base(true).contains(&Action::Mark { archive: 0 }));
    assert!(!base(false).contains(&Action::Mark { archive: 0 }));
}

/// After the cluster changes timeline, an earlier snapshot is not used for a base backup.
#[test]
fn snapshot_of_ended_timeline_is_discarded() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.say(0, puts(6, &["a"]));
    assert!(scene.hear(opened(None)).contains(&Action::TakeSnapshot));
    scene.hear(Event::Snapshot { revision: revision(6), compact: None });
    scene.say(0, WatchUpdate::Ended { compacted: false });
    let asked = scene.tick(Duration::from_secs(10));
    let watch = asked.iter().find_map(|action| match action {
        Action::Watch { watch, .. } => Some(*watch),
        _ => None,
    });
    let other = SourceMember { cluster: ClusterId(7), ..witness() };
    let began = WatchUpdate::Started { from: revision(6), witness: other, newest: revision(6) };
    let told = scene.say(watch.unwrap(), began);
    assert!(tells(&told, &Notice::Diverged { at: revision(6) }), "{told:?}");
    let mut told = scene.begin(&told, 6);
    told.extend(scene.tick(Duration::from_secs(1)));
    assert!(!makes_base(&told), "{told:?}");
}

/// A watch that restarts before the journal's end does not continue the journal.
#[test]
fn a_journal_that_is_ahead_of_a_new_watch_is_cleared() {
    for (from, clears) in [(5, true), (6, false)] {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        scene.say(0, puts(6, &["a"]));
        let kept = scene.tick(Duration::from_secs(6));
        assert!(kept.iter().any(|action| matches!(action, Action::AppendJournal(_))), "{kept:?}");
        let asked = scene.say(0, WatchUpdate::Ended { compacted: true });
        let watch = asked.iter().find_map(|action| match action {
            Action::Watch { watch, .. } => Some(*watch),
            _ => None,
        });
        let from = revision(from);
        let began = WatchUpdate::Started { from, witness: witness(), newest: from };
        let told = scene.say(watch.unwrap(), began);
        assert_eq!(told.contains(&Action::ClearJournal), clears, "{told:?}");
    }
}

/// A restored cluster may pass the last known revision before it is watched again. That revision
/// alone can match, because a lock holder repeats the same change.
#[test]
fn detects_restored_cluster_ahead_of_tail() {
    // A difference on one member alone is not a new timeline.
    for (members, is_other) in [(&["b"][..], false), (&["c", "b"], false), (&["c", "c"], true)] {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        (6..).zip(["a", "b", "lock"]).for_each(|(at, key)| _ = scene.say(0, puts(at, &[key])));
        scene.say(0, WatchUpdate::Ended { compacted: false });
        let asked = scene.tick(Duration::from_secs(10));
        let from = WatchStart::Revision(revision(6));
        assert!(
            asked.contains(&Action::Watch { watch: 1, from, switch_member: true }),
            "{asked:?}"
        );
        let mut told = Vec::new();
        for (watch, second) in (1..).zip(members) {
            let began =
                WatchUpdate::Started { from: revision(6), witness: witness(), newest: revision(9) };
            told.extend(scene.say(watch, began));
            for (at, key) in (6..).zip(["a", second, "lock", "new"]) {
                told.extend(scene.say(watch, puts(at, &[key])));
            }
        }
        assert_eq!(scene.machine.head() == Some(revision(9)), !is_other);
        assert_eq!(tells(&told, &Notice::Diverged { at: revision(7) }), is_other, "{told:?}");
    }
}

/// If the earlier known revisions were compacted, the watch retries from the last one before it
/// restarts from the newest.
#[test]
fn compacted_replay_falls_back_to_last_revision() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    (6..).zip(["a", "b", "c"]).for_each(|(at, key)| _ = scene.say(0, puts(at, &[key])));
    for (watch, from) in [(0, WatchStart::Revision(revision(8))), (1, WatchStart::Newest)] {
        scene.say(watch, WatchUpdate::Ended { compacted: true });
        let asked = scene.tick(Duration::from_secs(10));
        let next = Action::Watch { watch: watch + 1, from, switch_member: true };
        assert!(asked.contains(&next), "{asked:?}");
    }
}

/// A watch that lasted is reopened at once, before it falls behind. Only repeated failures back
/// off.
#[test]
fn long_lived_watch_reopens_without_backoff() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.tick(Duration::from_secs(1));
    let ended = || WatchUpdate::Ended { compacted: false };
    let opens = |told: &[Action]| told.iter().any(|it| matches!(it, Action::Watch { .. }));
    assert!(opens(&scene.say(0, ended())));
    assert!(!opens(&scene.say(1, ended())), "it had not even begun");
    assert!(opens(&scene.tick(Duration::from_secs(1))));
}

/// Revisions that a base backup contains are not reported as lost when the journal drops them.
#[test]
fn gap_before_base_is_reported_once() {
    for (compact, gap) in [(None, None), (Some(4), Some(3))] {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        scene.hear(opened(Some(2)));
        scene.hear(Event::Snapshot { revision: revision(5), compact: compact.map(revision) });
        let mut told = scene.say(0, WatchUpdate::Progress { revision: revision(5) });
        told.extend(scene.hear(base_of(5)));
        told.extend(scene.hear(opened(Some(2))));
        told.extend(scene.hear(Event::PieceMissing { archive: 0 }));
        let is_gap = |it: &&Action| matches!(it, Action::Notify(Notice::Gap { .. }));
        let gaps: Vec<_> = told.iter().filter(is_gap).collect();
        let first = revision(3);
        let gap = gap.map(|last| Notice::Gap { archive: 0, first, last: revision(last) });
        assert_eq!(gaps, gap.map(Action::Notify).iter().collect::<Vec<_>>());
    }
}

/// With an archive that has revision 5.
fn a_minute_after_a_base() -> Scene {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    assert!(scene.hear(opened(None)).contains(&Action::TakeSnapshot));
    scene.hear(Event::Snapshot { revision: revision(5), compact: None });
    scene.say(0, WatchUpdate::Progress { revision: revision(5) });
    scene.hear(base_of(5));
    scene.passed += Duration::from_secs(60);
    scene.say(0, WatchUpdate::Progress { revision: revision(5) });
    scene
}

/// Returns the event for an archive that is reopened unchanged after an outage.
fn back_at(end: i64) -> Event {
    let (end, base_age) = (Some(revision(end)), Duration::ZERO);
    Event::Opened { archive: 0, end, has_hole: false, is_marked: true, backlog: None, base_age }
}

/// After a restore to an older revision, an archive of the old timeline must not count as complete.
#[test]
fn archive_ahead_of_restored_cluster_is_another_timeline() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.hear(opened(Some(100)));
    assert_eq!(scene.machine.end_on_timeline(0), None);
    assert_eq!(scene.machine.written(0), Some(revision(100)));

    // This also holds after the cluster has passed the archive's last revision.
    let (mut scene, _) = with_a_tail(false);
    scene.hear(back_at(10));
    assert_eq!(scene.machine.end_on_timeline(0), Some(revision(10)));
    let asked = scene.say(0, began(SourceMember { cluster: ClusterId(7), ..witness() }, 12));
    scene.begin(&asked, 12);
    assert!(scene.machine.head() > Some(revision(10)));
    assert_eq!(scene.machine.end_on_timeline(0), None);

    let mut scene = a_minute_after_a_base();
    assert_eq!(scene.machine.end_on_timeline(0), Some(revision(5)));
    scene.hear(Event::Closed { archive: 0, overtaken: true });
    scene.hear(back_at(4));
    assert_eq!(scene.machine.end_on_timeline(0), Some(revision(4)), "it has to catch up");
}

/// An archive that has just recovered must get the received changes at shutdown, even if its next
/// retry is not due yet.
#[test]
fn unreachable_archive_is_retried_at_shutdown() {
    let ends = |actions: Vec<Action>| actions.contains(&Action::Exit);
    for comes in [true, false] {
        let mut scene = a_minute_after_a_base();
        scene.hear(Event::Closed { archive: 0, overtaken: false });
        scene.hear(Event::Unreachable { archive: 0 });
        scene.hear(Event::Stop);
        assert!(!ends(scene.say(0, WatchUpdate::Progress { revision: revision(5) })));
        let heard = if comes { back_at(5) } else { Event::Unreachable { archive: 0 } };
        assert!(ends(scene.hear(heard)));
    }
    // Shutdown does not wait for an archive on which this host is a standby.
    let mut scene = a_minute_after_a_base();
    scene.hear(Event::Closed { archive: 0, overtaken: true });
    scene.hear(Event::Stop);
    assert!(ends(scene.say(0, WatchUpdate::Progress { revision: revision(5) })));
}

/// The archive is reopened after a base backup that starts a timeline. A stop must wait for that.
#[test]
fn changes_after_a_new_timeline_are_written_at_shutdown() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.hear(opened(None));
    scene.hear(Event::Snapshot { revision: revision(5), compact: None });
    let progress = |number| WatchUpdate::Progress { revision: revision(number) };
    (0..3).for_each(|_| _ = scene.say(0, progress(5)));
    scene.say(0, puts(6, &["a"]));
    scene.hear(Event::Stop);
    (0..3).for_each(|_| _ = scene.say(0, progress(6)));
    let base = Event::Base { archive: 0, revision: Some(revision(5)), is_new_timeline: true };
    assert!(!scene.hear(base).contains(&Action::Exit));
    assert!(scene.hear(back_at(5)).contains(&Action::Write { archive: 0, from: revision(6) }));
}

/// If an archive was unreachable during a restore, the revisions before its next base backup are
/// reported as a gap.
#[test]
fn revisions_between_restore_and_first_base_are_a_gap() {
    let (mut scene, _) = with_a_tail(false);
    scene.hear(back_at(10));
    let asked = scene.say(0, began(SourceMember { cluster: ClusterId(7), ..witness() }, 12));
    scene.begin(&asked, 12);
    (13..16).for_each(|number| _ = scene.say(1, puts(number, &["a"])));
    let mut told =
        scene.hear(Event::Snapshot { revision: revision(15), compact: Some(revision(14)) });
    (0..3)
        .for_each(|_| told.extend(scene.say(1, WatchUpdate::Progress { revision: revision(15) })));
    let gap = Notice::Gap { archive: 0, first: revision(13), last: revision(13) };
    assert!(tells(&told, &gap), "{told:?}");
}

/// Changes from before a restore must not be appended to a base backup from after it, which would
/// mix two timelines.
#[test]
fn log_does_not_continue_from_stale_base() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    (6..9).for_each(|number| _ = scene.say(0, puts(number, &["a"])));
    let (end, base_age) = (Some(revision(6)), Duration::ZERO);
    let ours = true;
    let opened =
        Event::Opened { archive: 0, end, has_hole: true, is_marked: ours, backlog: None, base_age };
    assert!(scene.hear(opened).contains(&Action::TakeSnapshot));
    scene.hear(Event::Snapshot { revision: revision(7), compact: None });
    scene.say(0, WatchUpdate::Ended { compacted: false });
    scene.tick(Duration::from_secs(10));
    let began = WatchUpdate::Started { from: revision(5), witness: witness(), newest: revision(8) };
    let told = scene.say(1, began);
    assert!(told.iter().any(|it| matches!(it, Action::WriteBase { .. })), "{told:?}");
    let told = scene.hear(base_of(7));
    assert!(told.contains(&Action::Unmark { archive: 0 }), "{told:?}");
    let mut told = scene.say(1, puts(8, &["of another history"]));
    told.extend(scene.say(
        2,
        WatchUpdate::Started { from: revision(5), witness: witness(), newest: revision(8) },
    ));
    told.extend(scene.say(2, puts(8, &["of another history"])));
    assert!(told.contains(&Action::ClearJournal), "{told:?}");
    assert!(!told.iter().any(|it| matches!(it, Action::Write { .. })), "{told:?}");
}

/// Another host may have written a different timeline, so a base backup must verify the archive.
#[test]
fn archive_written_by_another_host_is_distrusted() {
    let takes_snapshot = |overtaken: bool| {
        let mut scene = a_minute_after_a_base();
        scene.hear(Event::Closed { archive: 0, overtaken });
        scene.hear(back_at(5)).contains(&Action::TakeSnapshot)
    };
    assert!(takes_snapshot(true));
    assert!(!takes_snapshot(false));
}

/// A base backup requested while an archive is unreachable is written when it recovers.
#[test]
fn base_request_survives_archive_outage() {
    let takes_snapshot = |is_asked: bool| {
        let mut scene = a_minute_after_a_base();
        scene.hear(Event::Closed { archive: 0, overtaken: false });
        if is_asked {
            scene.hear(Event::BaseRequested);
        }
        scene.hear(back_at(5)).contains(&Action::TakeSnapshot)
    };
    assert!(takes_snapshot(true));
    assert!(!takes_snapshot(false));
}

/// A restarted standby fills the previous writer's gap from the journal that it had before the
/// restart.
#[test]
fn takeover_writes_journal_from_before_startup() {
    for (end, from) in [(5, 6), (1, 3)] {
        let (mut scene, _) = with_a_tail(false);
        scene.say(0, began(witness(), 11));
        let known = rekindle_client::KeyValue {
            key: "a".into(),
            mod_revision: 10,
            ..rekindle_client::KeyValue::default()
        };
        let kind = rekindle_client::EventType::Put as i32;
        let events = vec![rekindle_client::Event { r#type: kind, kv: Some(known), prev_kv: None }];
        scene.say(0, WatchUpdate::Changes { events, witness: witness(), newest: revision(11) });
        scene.say(0, puts(11, &["b"]));
        assert!(scene.hear(opened(Some(end))).contains(&Action::TakeSnapshot));
        scene.hear(Event::Snapshot { revision: revision(11), compact: None });
        scene.say(0, WatchUpdate::Progress { revision: revision(11) });
        let mut told = scene.hear(base_of(11));
        told.extend(scene.say(0, puts(12, &["c"])));
        told.extend(scene.tick(Duration::from_secs(6)));
        let writes = told.iter().find_map(|action| match action {
            Action::Write { from, .. } => Some(from.get()),
            _ => None,
        });
        // The journal starts at revision 3 and, unlike the base backup, has each revision's time.
        assert_eq!(writes, Some(from), "{told:?}");
    }
}

/// An archive must get its backlog from the journal even if the cluster was compacted past the
/// watch during its outage.
#[test]
fn backlog_is_written_before_next_base() {
    for is_open in [true, false] {
        let (mut scene, _) = with_a_tail(false);
        let opened = |ours, backlog| {
            let (end, base_age) = (Some(revision(5)), Duration::ZERO);
            Event::Opened { archive: 0, end, has_hole: false, is_marked: ours, backlog, base_age }
        };
        let mut told = if is_open { scene.hear(opened(true, None)) } else { Vec::new() };
        told.extend(scene.say(0, WatchUpdate::Ended { compacted: true }));
        told.extend(scene.tick(Duration::from_secs(1)));
        told.extend(scene.begin(&told, 20));
        if !is_open {
            told.extend(scene.hear(opened(false, Some(revision(10)))));
        }
        let write = |from| Action::Write { archive: 0, from: revision(from) };
        assert!(told.contains(&write(6)) && !told.contains(&Action::TakeSnapshot), "{told:?}");
        let told = scene.hear(Event::Written { archive: 0, last: revision(8) });
        assert!(told.contains(&write(9)) && !told.contains(&Action::TakeSnapshot), "{told:?}");
        let mut told = scene.hear(Event::Written { archive: 0, last: revision(10) });
        told.extend(scene.tick(Duration::from_secs(1)));
        assert!(told.contains(&Action::TakeSnapshot), "{told:?}");
    }
}

/// If the watch restarts twice without delivering a change, the backlog is still written. If the
/// cluster was rolled back, the new journal must not supply it.
#[test]
fn backlog_survives_silent_watch() {
    for (from, is_of_it) in [(20, true), (7, false)] {
        let (mut scene, _) = with_a_tail(false);
        let mut told = scene.say(0, WatchUpdate::Ended { compacted: true });
        told.extend(scene.tick(Duration::from_secs(1)));
        let began = scene.begin(&told, 20);
        assert!(!began.contains(&Action::ClearJournal), "{began:?}");
        let (end, base_age) = (Some(revision(5)), Duration::ZERO);
        let backlog = Some(revision(10));
        let opened =
            Event::Opened { archive: 0, end, has_hole: false, is_marked: false, backlog, base_age };
        let write = |from| Action::Write { archive: 0, from: revision(from) };
        assert!(scene.hear(opened).contains(&write(6)));
        scene.say(1, WatchUpdate::Ended { compacted: false });
        scene.tick(Duration::from_secs(1));
        let (from, witness) = (revision(from), witness());
        let began = scene.say(2, WatchUpdate::Started { from, witness, newest: from });
        assert_eq!(began.contains(&Action::ClearJournal), !is_of_it, "{began:?}");
        // The entries of a cleared journal are uploaded separately.
        let told = scene.hear(Event::Written { archive: 0, last: revision(6) });
        assert_eq!(told.contains(&write(7)), is_of_it, "{told:?}");
    }
}

fn two_bases_in_the_making() -> Scene {
    bases_in_the_making(2)
}

/// Returns a scene with a base backup in progress in each of `archives` archives.
fn bases_in_the_making(archives: usize) -> Scene {
    let machine = Machine::new(CaptureSettings::default(), archives, None);
    let mut scene = Scene { machine, passed: Duration::ZERO };
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    for archive in 0..archives {
        let base_age = Duration::ZERO;
        scene.hear(Event::Opened {
            archive,
            end: None,
            has_hole: false,
            is_marked: false,
            backlog: None,
            base_age,
        });
    }
    assert_eq!(bases_of_a_snapshot(&mut scene, 0), Vec::from_iter(0..archives));
    scene
}

/// Delivers and confirms a snapshot, and returns the archives that get a base backup from it.
fn bases_of_a_snapshot(scene: &mut Scene, watch: u64) -> Vec<usize> {
    let revision = revision(5);
    scene.hear(Event::Snapshot { revision, compact: None });
    let told = scene.say(watch, WatchUpdate::Progress { revision });
    let archive = |action: &Action| match action {
        Action::WriteBase { archive, .. } => Some(*archive),
        _ => None,
    };
    told.iter().filter_map(archive).collect()
}

/// Restarts the watch after a gap, so that every archive needs a base backup, and returns those
/// that get one.
fn bases_after_a_gap(scene: &mut Scene, watch: u64) -> Vec<usize> {
    scene.say(watch - 1, WatchUpdate::Ended { compacted: true });
    let asked = scene.tick(Duration::from_secs(60));
    scene.begin(&asked, 5);
    bases_of_a_snapshot(scene, watch)
}

/// If the watch is abandoned during a slow base backup, the other archives must not wait for that
/// backup.
#[test]
fn slow_base_does_not_block_other_archives() {
    let mut scene = two_bases_in_the_making();
    for watch in 1..4 {
        scene.hear(base_of(5));
        assert_eq!(bases_after_a_gap(&mut scene, watch), [0]);
    }
}

/// Two slow base backups, each holding a snapshot, must not keep a third archive from getting one.
#[test]
fn two_slow_archives_do_not_block_a_third() {
    let mut scene = bases_in_the_making(3);
    let made_of =
        |archive| Event::Base { archive, revision: Some(revision(5)), is_new_timeline: false };
    scene.hear(made_of(1));
    scene.hear(made_of(2));
    assert_eq!(bases_after_a_gap(&mut scene, 1), [1, 2]);
    scene.hear(made_of(2));
    assert_eq!(bases_after_a_gap(&mut scene, 2), [2]);
    scene.hear(made_of(2));
    assert_eq!(bases_after_a_gap(&mut scene, 3), [2]);
}

/// Backing off from one archive's failing base backups must not delay those of other archives.
#[test]
fn failing_base_does_not_block_other_archives() {
    let mut scene = two_bases_in_the_making();
    let made = [&[0, 1][..], &[0, 1], &[0, 1], &[0]];
    for (watch, made) in (1..).zip(made) {
        scene.hear(base_of(5));
        scene.hear(Event::Base { archive: 1, revision: None, is_new_timeline: false });
        assert_eq!(bases_after_a_gap(&mut scene, watch), made);
    }
}

/// A member whose hash differs from the majority must not keep feeding the change log.
#[test]
fn watch_leaves_suspect_member() {
    let suspect = witness().member;
    for (member, leaves) in [(suspect, true), (MemberId(7), false)] {
        let mut scene = a_minute_after_a_base();
        scene.say(0, puts(6, &["a"]));
        let (revision, source, suspects) = (revision(6), HashSource::Remembered, [member].into());
        let told = scene.hear(Event::Hashed { revision, source, suspects });
        let from = WatchStart::Revision(revision);
        let elsewhere = Action::Watch { watch: 1, from, switch_member: true };
        assert_eq!(told.contains(&Action::EndWatch), leaves, "{told:?}");
        assert_eq!(told.contains(&elsewhere), leaves, "{told:?}");
    }
}

/// A member that applies late does not report its lag, so the archive would wrongly appear up to
/// date.
#[test]
fn watch_leaves_lagging_member() {
    for comes in [false, true] {
        let mut scene = a_minute_after_a_base();
        scene.say(0, puts(6, &["a"]));
        scene.hear(Event::Committed { revision: revision(8) });
        scene.tick(Duration::from_secs(9));
        if comes {
            scene.say(0, puts(7, &["a"]));
            scene.say(0, puts(8, &["a"]));
        }
        // A later committed revision does not postpone the switch.
        scene.hear(Event::Committed { revision: revision(9) });
        let told = scene.tick(Duration::from_secs(1));
        assert_eq!(
            tells(&told, &Notice::MemberLagging { cluster: revision(8) }),
            !comes,
            "{told:?}"
        );
        let from = WatchStart::Revision(revision(6));
        let elsewhere = Action::Watch { watch: 1, from, switch_member: true };
        let told = scene.tick(Duration::ZERO);
        assert_eq!(told.contains(&elsewhere), !comes, "{told:?}");
    }
}

/// A fast snapshot must not delay the next one by the full interval.
#[test]
fn fast_snapshot_shortens_pause() {
    for (took, pause) in [(0, 10), (1, 20), (5, 55)] {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        assert!(scene.hear(opened(None)).contains(&Action::TakeSnapshot));
        scene.passed += Duration::from_secs(took);
        scene.hear(Event::Snapshot { revision: revision(5), compact: None });
        scene.hear(Event::Closed { archive: 0, overtaken: true });
        scene.say(0, WatchUpdate::Progress { revision: revision(5) });
        scene.hear(opened(None));
        let waits = (0..100).take_while(|_| {
            scene.say(0, WatchUpdate::Progress { revision: revision(5) });
            !scene.tick(Duration::from_secs(1)).contains(&Action::TakeSnapshot)
        });
        assert_eq!(waits.count() + 1, pause, "after one of {took} s");
    }
}

/// After a long outage of the storage, the change log must not wait up to an hour for its base
/// backup.
#[test]
fn archive_without_log_has_capped_retry_delay() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.hear(opened(None));
    for _ in 0..20 {
        scene.hear(Event::Snapshot { revision: revision(5), compact: None });
        scene.say(0, WatchUpdate::Progress { revision: revision(5) });
        scene.hear(Event::Base { archive: 0, revision: None, is_new_timeline: false });
        scene.passed += Duration::from_secs(5 * 60);
        let told = scene.say(0, WatchUpdate::Progress { revision: revision(5) });
        assert!(told.contains(&Action::TakeSnapshot), "{told:?}");
    }
}

/// If the watch ends before it reaches a base backup's revision, the next watch may belong to
/// another timeline and must not continue it.
#[test]
fn watch_restarted_before_base_does_not_continue_it() {
    for (of, trusted) in [(6, true), (9, false)] {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        scene.say(0, puts(6, &["a"]));
        assert!(scene.hear(opened(None)).contains(&Action::TakeSnapshot));
        scene.hear(Event::Snapshot { revision: revision(of), compact: None });
        assert!(makes_base(&scene.say(0, WatchUpdate::Progress { revision: revision(6) })));
        assert!(scene.hear(base_of(of)).contains(&Action::Mark { archive: 0 }));
        scene.say(0, WatchUpdate::Ended { compacted: false });
        scene.tick(Duration::from_secs(1));
        let began =
            WatchUpdate::Started { from: revision(6), witness: witness(), newest: revision(9) };
        let told = scene.say(1, began);
        assert_eq!(told.contains(&Action::Unmark { archive: 0 }), !trusted, "{told:?}");
    }
}

/// A base backup that may belong to another timeline waits for the write in progress, which would
/// otherwise appear to continue it.
#[test]
fn base_of_new_timeline_waits_for_pending_write() {
    let mut scene = a_minute_after_a_base();
    scene.hear(Event::Written { archive: 0, last: revision(5) });
    assert!(scene.hear(Event::BaseRequested).contains(&Action::TakeSnapshot));
    scene.say(0, puts(6, &["a"]));
    let told = scene.tick(Duration::from_secs(6));
    assert!(told.iter().any(|action| matches!(action, Action::Write { .. })), "{told:?}");
    let asked = scene.say(0, WatchUpdate::Ended { compacted: true });
    let mut asked = if asked.is_empty() { scene.tick(Duration::from_secs(1)) } else { asked };
    asked.extend(scene.begin(&asked, 9));
    let taken = scene.hear(Event::Snapshot { revision: revision(6), compact: None });
    assert!(!makes_base(&taken), "{taken:?}");
    let written = scene.hear(Event::Written { archive: 0, last: revision(6) });
    assert!(makes_base(&written), "{written:?}");
}

/// An archive whose change log is stuck must not make etcd serve a snapshot every minute.
#[test]
fn stalled_log_backs_off_snapshots() {
    let mut scene = a_minute_after_a_base();
    scene.hear(Event::Written { archive: 0, last: revision(5) });
    scene.say(0, puts(6, &["a"]));
    scene.tick(Duration::from_secs(6));
    let mut told = scene.hear(Event::BaseRequested);
    let mut snapshots = 0;
    for _ in 0..60 * 60 {
        if told.contains(&Action::TakeSnapshot) {
            snapshots += 1;
            scene.hear(Event::Snapshot { revision: revision(6), compact: None });
        }
        told = scene.say(0, WatchUpdate::Progress { revision: revision(6) });
        told.extend(scene.tick(Duration::from_secs(1)));
    }
    // Each retry takes 60 s plus a backoff of 10, 20, 40 s and so on.
    assert!((2..=9).contains(&snapshots), "{snapshots} snapshots within an hour");
}

/// Events delayed by a stall must not get an exact time, or a restore to a time within the stall
/// would pick an older revision.
#[test]
fn events_delayed_by_stall_have_uncertain_time() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.passed += Duration::from_secs(8);
    for number in 6..=9 {
        scene.say(0, puts(number, &["a"]));
        scene.passed += Duration::from_secs(1);
    }
    let unseen =
        scene.tick(CaptureSettings::default().flush_interval).iter().find_map(
            |action| match action {
                Action::AppendJournal(cut) => {
                    Some(segment::parse(&cut.content).unwrap().0.unobserved)
                }
                _ => None,
            },
        );
    assert_eq!(unseen.unwrap(), [(revision(6), revision(7))]);
}

/// A stall shorter than the flush interval must be detected too, or the delayed events would get
/// their arrival time.
#[test]
fn distinguishes_stalled_member_from_idle_cluster() {
    for answers in [true, false] {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        for _ in 0..30 {
            if scene.tick(Duration::from_millis(100)).contains(&Action::RequestProgress) && answers
            {
                scene.say(0, WatchUpdate::Progress { revision: revision(5) });
            }
        }
        scene.say(0, puts(6, &["a"]));
        let cuts = cuts(scene.tick(CaptureSettings::default().flush_interval));
        assert_eq!(segment::parse(&cuts[0].content).unwrap().0.unobserved.is_empty(), answers);
    }
}

fn cuts(actions: Vec<Action>) -> Vec<PendingSegment> {
    let cut = |action| if let Action::AppendJournal(cut) = action { Some(cut) } else { None };
    actions.into_iter().filter_map(cut).collect()
}

/// If etcd was compacted at a transaction with a put and a delete, a new watch delivers only the
/// put. Capturing it would revive the deleted key.
#[test]
fn watch_start_revision_is_not_captured() {
    let mut scene = Scene::new();
    scene.tick(Duration::ZERO);
    scene.say(0, began(witness(), 10));
    scene.say(0, puts(10, &["what is left"]));
    scene.say(0, puts(11, &["a"]));
    let cuts = cuts(scene.tick(CaptureSettings::default().flush_interval));
    assert_eq!((cuts[0].first, cuts[0].last), (revision(11), revision(11)));
}

/// At shutdown the watch is closed. Otherwise each revision would become a segment, and the
/// archives would never catch up.
#[test]
fn a_capture_of_a_busy_cluster_ends_with_one_segment() {
    for has_snapshot in [false, true] {
        let mut scene = a_minute_after_a_base();
        if has_snapshot {
            assert!(scene.hear(Event::BaseRequested).contains(&Action::TakeSnapshot));
        }
        scene.hear(Event::Written { archive: 0, last: revision(5) });
        let mut told = scene.say(0, puts(6, &["a"]));
        told.extend(scene.hear(Event::Stop));
        told.extend(scene.say(0, WatchUpdate::Progress { revision: revision(6) }));
        (7..100).for_each(|number| told.extend(scene.say(0, puts(number, &["a"]))));
        assert_eq!(told.contains(&Action::EndWatch), !has_snapshot);
        assert_eq!(cuts(told).len(), 1);
        let mut told = scene.hear(Event::Written { archive: 0, last: revision(6) });
        if has_snapshot {
            assert_eq!(
                cuts(scene.hear(Event::SnapshotFailed)).len(),
                1,
                "changes received meanwhile"
            );
            told = scene.hear(Event::Written { archive: 0, last: revision(99) });
        }
        assert!(told.contains(&Action::Exit), "{told:?}");
    }
}

#[test]
fn a_request_ends_the_backoff_after_failed_snapshots() {
    let mut scene = a_minute_after_a_base();
    let takes_snapshot_within = |scene: &mut Scene, seconds| {
        (0..seconds).any(|_| {
            scene.say(0, WatchUpdate::Progress { revision: revision(5) });
            scene.tick(Duration::from_secs(1)).contains(&Action::TakeSnapshot)
        })
    };
    assert!(scene.hear(Event::BaseRequested).contains(&Action::TakeSnapshot));
    for _ in 0..4 {
        scene.hear(Event::SnapshotFailed);
        assert!(takes_snapshot_within(&mut scene, 100));
    }
    scene.hear(Event::SnapshotFailed);
    assert!(!takes_snapshot_within(&mut scene, 30));
    scene.hear(Event::BaseRequested);
    assert!(takes_snapshot_within(&mut scene, 11));
}

/// A standby whose journal matches the change log takes over without a base backup.
#[test]
fn standby_with_matching_journal_continues_immediately() {
    for goes_on in [true, false] {
        let mut scene = Scene::new();
        let asked = scene.tick(Duration::ZERO);
        scene.begin(&asked, 5);
        (6..9).for_each(|number| _ = scene.say(0, puts(number, &["a"])));
        scene.tick(CaptureSettings::default().flush_interval);
        scene.hear(opened(Some(7)));
        let told = scene.hear(Event::LogCompared { archive: 0, is_continued: goes_on });
        assert_eq!(told.contains(&Action::Write { archive: 0, from: revision(8) }), goes_on);
    }
}

#[test]
fn base_backups_continue_after_a_comparison_that_overtakes_the_backlog() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    (6..9).for_each(|number| _ = scene.say(0, puts(number, &["a"])));
    scene.tick(CaptureSettings::default().flush_interval);
    let (end, backlog, base_age) = (Some(revision(7)), Some(revision(8)), Duration::ZERO);
    scene.hear(Event::Opened {
        archive: 0,
        end,
        has_hole: false,
        is_marked: false,
        backlog,
        base_age,
    });
    scene.hear(Event::LogCompared { archive: 0, is_continued: true });
    scene.hear(Event::Written { archive: 0, last: revision(8) });
    assert!(scene.hear(Event::BaseRequested).contains(&Action::TakeSnapshot));
}

/// A revision that was committed long ago must not get its arrival time, even if the member answers
/// every request.
#[test]
fn long_committed_revisions_have_uncertain_time() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.hear(Event::Committed { revision: revision(6) });
    for _ in 0..3 {
        scene.tick(Duration::from_secs(1));
        scene.say(0, WatchUpdate::Progress { revision: revision(5) });
    }
    (6..8).for_each(|number| _ = scene.say(0, puts(number, &["a"])));
    let cuts = cuts(scene.tick(CaptureSettings::default().flush_interval));
    assert_eq!(
        segment::parse(&cuts[0].content).unwrap().0.unobserved,
        [(revision(6), revision(6))]
    );
}

fn is_keepalive(action: &Action) -> bool {
    matches!(action, Action::WriteHeartbeat { .. } | Action::WriteLiveness { .. })
}

/// Lets an idle cluster at revision 5 run for `seconds`. Returns the second of each heartbeat.
fn idle_for(scene: &mut Scene, seconds: u64) -> Vec<u64> {
    let mut heartbeats = Vec::new();
    for second in 1..=seconds {
        scene.passed += Duration::from_secs(1);
        if scene.say(0, WatchUpdate::Progress { revision: revision(5) }).iter().any(is_keepalive) {
            scene.hear(Event::Written { archive: 0, last: revision(5) });
            heartbeats.push(second);
        }
    }
    heartbeats
}

/// With an archive that has revision 5 and has just received a heartbeat.
fn after_a_heartbeat() -> Scene {
    let mut scene = a_minute_after_a_base();
    scene.hear(Event::Written { archive: 0, last: revision(5) });
    scene
}

#[test]
fn idle_writer_writes_one_heartbeat_per_interval_and_counts_a_base_as_one() {
    let (mut scene, interval) = (after_a_heartbeat(), IDLE_HEARTBEAT_INTERVAL.as_secs());
    assert_eq!(idle_for(&mut scene, 2 * interval + 100), [interval, 2 * interval]);
    assert!(scene.hear(Event::BaseRequested).contains(&Action::TakeSnapshot));
    assert_eq!(bases_of_a_snapshot(&mut scene, 0), [0]);
    scene.hear(base_of(5));
    assert_eq!(idle_for(&mut scene, interval), [interval]);
    // A standby expects the base backup, so a slow one needs a sign of life.
    scene.hear(Event::BaseRequested);
    assert_eq!(idle_for(&mut scene, interval), [15]);
}

#[test]
fn changes_without_a_revision_do_not_wait_for_the_heartbeat_interval() {
    let auth = || Event::Auth { auth: AuthState { enabled: true, revision: 2 }, wants_base: false };
    let compaction = Compaction { seen_at: revision(5), revision: revision(4) };
    let compacted = || Event::Compacted { watch: 0, compaction };
    let mut scene = after_a_heartbeat();
    for (event, want) in [(auth(), 1), (auth(), 0), (compacted(), 1), (compacted(), 0)] {
        let at_once = scene.hear(event).iter().any(is_keepalive);
        if at_once {
            scene.hear(Event::Written { archive: 0, last: revision(5) });
        }
        assert_eq!(usize::from(at_once) + idle_for(&mut scene, 3).len(), want);
    }
}

#[test]
fn clean_stop_writes_a_last_heartbeat() {
    for is_stored in [true, false] {
        let mut scene = after_a_heartbeat();
        idle_for(&mut scene, 10);
        assert!(!scene.hear(Event::Stop).iter().any(is_keepalive), "the watch is not drained");
        let told = scene.say(0, WatchUpdate::Progress { revision: revision(5) });
        assert!(told.iter().any(is_keepalive) && !told.contains(&Action::Exit), "{told:?}");
        let told = match is_stored {
            true => scene.hear(Event::Written { archive: 0, last: revision(5) }),
            false => scene.tick(Duration::from_secs(5)),
        };
        assert!(told.contains(&Action::Exit), "{told:?}");
    }
}

/// A cluster that was rolled back may be at the journal's revision again.
#[test]
fn no_heartbeat_is_written_before_the_watch_is_verified() {
    let (mut scene, _) = with_a_tail(false);
    scene.hear(back_at(10));
    scene.passed += Duration::from_secs(1);
    assert!(!scene.say(0, began(witness(), 10)).iter().any(is_keepalive));
    assert_eq!(scene.machine.watched_period(), None);
}

/// The cluster was idle from the standby's start until the writer failed.
#[test]
fn standby_of_an_idle_cluster_writes_its_journal() {
    let mut scene = Scene::new();
    let asked = scene.tick(Duration::ZERO);
    scene.begin(&asked, 5);
    scene.say(0, puts(6, &["a"]));
    scene.tick(CaptureSettings::default().flush_interval);
    assert_eq!(scene.machine.watched_period().map(|period| period.revision), Some(revision(5)));
    scene.hear(opened(Some(5)));
    let told = scene.hear(Event::LogCompared { archive: 0, is_continued: true });
    assert!(told.contains(&Action::Write { archive: 0, from: revision(6) }), "{told:?}");
    scene.say(0, WatchUpdate::Ended { compacted: true });
    assert_eq!(scene.machine.watched_period(), None, "the next watch may see another history");
}

/// Switching from a frozen member is reported.
#[test]
fn unresponsive_member_is_reported() {
    let mut scene = a_minute_after_a_base();
    assert!(scene.tick(Duration::from_secs(1)).contains(&Action::RequestProgress));
    let told = scene.tick(Duration::from_secs(10));
    assert!(tells(&told, &Notice::MemberUnresponsive { member: witness().member }), "{told:?}");
}
