//! Tests of how capture status lines and job runs change the agent's state.

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + second).unwrap()
}

fn status(head: i64, written: i64) -> CaptureLine {
    let archive =
        ArchiveLine { archive: "/a".to_owned(), written: Some(written), ..ArchiveLine::default() };
    CaptureLine::Status {
        activity: None,
        head: Some(head),
        behind: 0,
        behind_seconds: 0.0,
        silent_seconds: Some(0.0),
        archives: vec![archive],
    }
}

fn state_with_capture() -> ClusterState {
    ClusterState { capture: Some(CaptureState::new(at(0))), ..ClusterState::default() }
}

fn lag(state: &ClusterState, now: i64) -> u64 {
    at(now)
        .duration_since(state.archives["/a"].complete_at.unwrap_or(at(0)))
        .unsigned_abs()
        .as_secs()
}

#[test]
fn lag_counts_only_unwritten_revisions() {
    let mut state = state_with_capture();
    state.apply_line(status(10, 10), at(0));
    assert_eq!(lag(&state, 0), 0);
    // Continuous writes, with the archive 5 s behind.
    for second in 1..60 {
        state.apply_line(status(10 + second, 10 + (second - 5).max(0)), at(second));
        assert!(lag(&state, second) <= 6, "{second}: {}", lag(&state, second));
    }
    // The archive stops accepting writes.
    for second in 60..2000 {
        state.apply_line(status(10 + second, 64), at(second));
    }
    assert_eq!(lag(&state, 1999), 1945);
    assert!(state.archives["/a"].pending_revisions.len() <= PENDING_REVISIONS_MAX);
    // The archive catches up partly, and its revision determines the lag.
    state.apply_line(status(2010, 1010), at(2000));
    assert!((1000..1010).contains(&lag(&state, 2000)), "{}", lag(&state, 2000));
    state.apply_line(status(2011, 2011), at(2001));
    assert_eq!(lag(&state, 2001), 0);
}

fn standby_status(head: i64, seen: Option<i64>) -> CaptureLine {
    let mut line = status(head, 1);
    if let CaptureLine::Status { archives, .. } = &mut line {
        archives[0].stands_by = true;
        archives[0].seen = seen;
    }
    line
}

#[test]
fn the_lag_of_a_standby_counts_from_what_it_has_seen_in_the_archive() {
    let mut state = state_with_capture();
    state.apply_line(standby_status(10, None), at(50));
    assert_eq!(lag(&state, 50), 50);
    state.apply_line(standby_status(10, Some(10)), at(100));
    state.apply_line(standby_status(11, Some(10)), at(900));
    assert_eq!(lag(&state, 900), 800);
}

/// A standby compares neither members nor base backups, so it must drop what it found as a writer.
#[test]
fn standby_leaves_mismatches_to_the_writer() {
    let mut state = state_with_capture();
    state.apply_line(CaptureLine::Members { differ: true, text: String::new() }, at(1));
    let mut line = status(10, 10);
    state.apply_line(line.clone(), at(2));
    state.archives.get_mut("/a").unwrap().base_conflict = Some((at(2), String::new()));
    state.record_base("/a", at(3));
    let remaining = |state: &ClusterState| {
        let differs = state.capture.as_ref().unwrap().hash_mismatch.is_some();
        (differs, state.archives["/a"].base_conflict.is_some())
    };
    assert_eq!(remaining(&state), (true, true));
    let CaptureLine::Status { archives, .. } = &mut line else { unreachable!() };
    archives[0].stands_by = true;
    state.apply_line(line, at(4));
    assert_eq!(remaining(&state), (false, true));
    state.record_base("/a", at(5));
    assert_eq!(remaining(&state), (false, false));
}

#[test]
fn standby_compares_revisions_to_date_the_newest_restore_point() {
    for (head, newest) in [(10, at(900)), (11, at(5))] {
        let mut state = state_with_capture();
        let span = restore_points::Span { from: at(0), to: at(5), first: 2, last: 10 };
        let points = ArchivePoints {
            bases: Arc::new(vec![restore_points::BasePoint {
                id: 1,
                at: at(0),
                revision: 2,
                size: 0,
                new_bytes: 0,
                erased: false,
            }]),
            spans: vec![span],
            ..ArchivePoints::default()
        };
        let listing = state.listings.entry("/a".to_owned()).or_default();
        listing.points = Some((at(5), Arc::new(points)));
        state.apply_line(standby_status(head, Some(10)), at(900));
        let point = state.restore_points("/a").unwrap().1.newest().unwrap();
        assert_eq!((point.revision, point.at), (10, newest), "head {head}");
    }
}

#[test]
fn samples_cluster_revision_over_time() {
    let mut capture = CaptureState::new(at(0));
    // One minute of writes, two idle hours, then another write.
    for second in 0..60 {
        capture.sample_revision(100 + second, at(second));
    }
    for second in 60..7260 {
        capture.sample_revision(160, at(second));
    }
    capture.sample_revision(200, at(7300));
    let revisions = Vec::from_iter(capture.revision_samples.iter().map(|(_, revision)| *revision));
    assert_eq!(revisions, [100, 115, 130, 145, 160, 160, 200]);
}

#[test]
fn lag_grows_while_cluster_is_silent() {
    let mut state = state_with_capture();
    state.apply_line(status(10, 10), at(0));
    let CaptureLine::Status { head, behind, behind_seconds, archives, .. } = status(10, 10) else {
        unreachable!()
    };
    let silent = CaptureLine::Status {
        activity: None,
        head,
        behind,
        behind_seconds,
        silent_seconds: Some(100.0),
        archives,
    };
    state.apply_line(silent, at(100));
    assert_eq!(lag(&state, 100), 100);
    assert_eq!(state.capture.unwrap().last_contact, Some(at(0)));
}

#[test]
fn a_job_fails_until_it_succeeds() {
    let mut job = JobState::default();
    let mut hear = |outcome, slot: i64, attempt| {
        let (cluster, name) = ("a".to_owned(), "j".to_owned());
        let run = crate::jobs::records::JobRun { cluster, job: name, slot: at(slot), attempt };
        let agent =
            crate::jobs::records::AgentIdentity { id: "1".to_owned(), host: "h".to_owned() };
        let ended = at(slot + i64::from(attempt));
        job.apply_record(Record::new(&run, &agent, ended, ended, outcome), true);
        job.failing.as_ref().map(|(since, last)| (*since, last.ended))
    };
    assert_eq!(hear(Outcome::Failed, 10, 1), None);
    assert_eq!(hear(Outcome::Away, 10, 2), None);
    assert_eq!(hear(Outcome::Failed, 10, 3), Some((at(13), at(13))));
    // The first attempts at the next slot neither update nor clear the failure.
    assert_eq!(hear(Outcome::Failed, 20, 1), Some((at(13), at(13))));
    assert_eq!(hear(Outcome::Interrupted, 20, 2), Some((at(13), at(13))));
    assert_eq!(hear(Outcome::Refused, 30, 1), Some((at(13), at(31))));
    assert_eq!(hear(Outcome::Done, 40, 1), None);
    assert_eq!(hear(Outcome::Refused, 50, 1), Some((at(51), at(51))));
    // An older success of another agent that becomes known later does not clear the failure.
    assert_eq!(hear(Outcome::Done, 45, 1), Some((at(51), at(51))));
}

/// Pruning a corrupt archive must not delete the intact restore points and keep the
/// unrestorable ones.
#[test]
fn data_loss_suspends_pruning() {
    let yaml = "clusters:
- name: a
  endpoints: [127.0.0.1:2379]
  archives: [{place: /a, prune: {}, verify: {}}, {name: far, place: /b, prune: {}, verify: {}}]
";
    let cluster = rekindle_config::Config::parse(yaml).unwrap().clusters.remove(0);
    let jobs = crate::jobs::jobs_of(&cluster).unwrap();
    let states = jobs.iter().map(|job| (job.name.clone(), JobState::default())).collect();
    let cluster = Some(Arc::new(cluster));
    let mut state = ClusterState { cluster, jobs: states, ..ClusterState::default() };
    let mut waiting = |second, verdict: Option<&str>| {
        let (cluster, job) = ("a".to_owned(), "verify-main".to_owned());
        let run = crate::jobs::records::JobRun { cluster, job, slot: at(second), attempt: 1 };
        let agent =
            crate::jobs::records::AgentIdentity { id: "1".to_owned(), host: "h".to_owned() };
        let record = Record::new(&run, &agent, at(second), at(second), Outcome::Refused);
        let output = verdict.map(|verdict| serde_json::json!({ "verdict": verdict }));
        let job = state.jobs.get_mut("verify-main").unwrap();
        job.apply_record(Record { output, ..record }, true);
        let waits = |days: i64| {
            let now = at(second) + SignedDuration::from_hours(24 * days);
            let waiting = jobs.iter().filter(|job| state.prune_blocker(job, &[], now).is_some());
            waiting.map(|job| &*job.name).collect::<Vec<_>>()
        };
        assert!(waits(31).is_empty(), "pruning must resume even without a repair");
        waits(1)
    };
    assert!(waiting(1, Some("OK")).is_empty());
    assert_eq!(waiting(2, Some("LOST")), ["prune-main"]);
    // An unreachable or partly readable storage backend does not show that the loss was
    // repaired.
    assert_eq!(waiting(3, None), ["prune-main"]);
    assert_eq!(waiting(4, Some("DELAYED")), ["prune-main"]);
    assert!(waiting(5, Some("OK")).is_empty());
}

#[test]
fn failures_are_tracked_per_archive() {
    let mut state = state_with_capture();
    let note = |failed, archive: Option<&str>| CaptureLine::Note {
        failed,
        archive: archive.map(str::to_owned),
        text: "words".to_owned(),
    };
    state.apply_line(note(true, Some("/a")), at(1));
    state.apply_line(note(true, None), at(2));
    assert_eq!(state.archives["/a"].failure, Some((at(1), "words".to_owned())));
    assert_eq!(state.capture.as_ref().unwrap().failure, Some((at(2), "words".to_owned())));
    state.apply_line(note(false, Some("/a")), at(3));
    assert_eq!(state.archives["/a"].failure, None);
}

#[test]
fn successful_base_clears_base_problems() {
    let mut state = state_with_capture();
    let base = |revision, contradicts| CaptureLine::Base {
        archive: "/a".to_owned(),
        object: None,
        revision,
        time: None,
        new_bytes: 0,
        contradicts,
        divergence: contradicts.then(String::new),
        text: "words".to_owned(),
    };
    state.apply_line(base(None, false), at(1));
    state.apply_line(base(None, false), at(2));
    assert_eq!(state.archives["/a"].base_failure, Some((at(1), "words".to_owned())));
    state.apply_line(base(Some(7), true), at(3));
    let archive = &state.archives["/a"];
    assert_eq!((archive.bases, archive.bases_failed), (1, 2));
    assert!(archive.base_failure.is_none() && archive.base_conflict.is_some());
    state.apply_line(base(Some(8), false), at(4));
    assert!(state.archives["/a"].base_conflict.is_none());
    assert!(state.archives["/a"].base_divergence.is_none());
}
