//! Tests of the activity series, with one report per second.

use super::*;
use rekindle_protocol::capture::FirstDeleteLine;

const ALL: Period = Period { from: Timestamp::MIN, to: Timestamp::MAX };

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + second).unwrap()
}

/// A report in which the first delete has the revision `second`.
fn line(second: i64, deletes: u64) -> ActivityLine {
    let first = FirstDeleteLine { at: at(second), revision: second, delayed: false };
    ActivityLine {
        object_deletes: 0,
        mass_deletion: None,
        observed_since: Some(at(second - 1)),
        until: at(second),
        cluster_id: Some("a".to_owned()),
        puts: 20,
        deletes,
        first_delete: (deletes > 0).then_some(first),
        incident: (deletes > 0).then_some(IncidentLine { first, keys: deletes }),
    }
}

#[test]
fn an_incident_over_several_buckets_is_one_deletion() {
    let mut activity = Activity::default();
    let first = line(100, 1).first_delete.unwrap();
    for (second, keys) in (1..200).zip(1..) {
        let incident = (100..=150).contains(&second).then_some(IncidentLine { first, keys });
        activity.record(&ActivityLine { incident, ..line(second, 500) });
    }
    let [only] = activity.deletions(ALL)[..] else { panic!("{activity:?}") };
    assert_eq!((only.revision_before, only.keys, only.second_before()), (99, 150, at(99)));
}

#[test]
fn month_is_bounded_and_keeps_its_largest_deletion() {
    let mut activity = Activity::default();
    let days = |count: i64| count * 86_400;
    for second in (0..days(40)).step_by(1200) {
        activity.record(&line(second, if second == days(9) { 5000 } else { 1 }));
    }
    assert!(activity.buckets.len() < 35 * 48 + 72, "{}", activity.buckets.len());
    assert!(activity.buckets[0].from >= at(days(4)));
    let largest = activity.deletions(ALL)[0];
    assert_eq!((largest.began, largest.keys), (at(days(9)), 5000));
    assert_eq!(activity.point_before(largest), Some(format!("a:{}", days(9) - 1)));
}

#[test]
fn idle_time_differs_from_unobserved_time() {
    let mut activity = Activity::default();
    for second in (1..=10).chain(31..=40) {
        activity.record(&ActivityLine { puts: 0, ..line(second, 0) });
    }
    activity.record(&ActivityLine { observed_since: None, ..line(41, 0) });
    let period = |from, to| Period { from: at(from), to: at(to) };
    assert_eq!(
        activity.unobserved(period(-5, 50)),
        [period(-5, 0), period(10, 30), period(40, 50)]
    );
    assert_eq!(activity.unobserved(period(2, 8)), []);
}

#[test]
fn restores_are_recorded_once_and_make_revisions_ambiguous() {
    let mut activity = Activity::default();
    activity.record(&line(1, 9));
    activity.record_restore(at(2), None);
    activity.record(&ActivityLine { cluster_id: Some("b".to_owned()), ..line(3, 0) });
    assert_eq!(activity.restores, [Restore { at: at(2), new_cluster_id: Some("b".to_owned()) }]);
    assert_eq!(activity.point_before(activity.deletions(ALL)[0]).as_deref(), Some("a:0"));
    activity.record_restore(at(500), None);
    assert_eq!(activity.point_before(activity.deletions(ALL)[0]), None);
}
