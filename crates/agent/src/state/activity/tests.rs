//! Tests of the activity series, with one report per second.

use super::*;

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
    }
}

/// The deletion starts small, pauses, and spans several buckets.
#[test]
fn deletion_begins_at_its_first_delete_despite_routine_deletes() {
    // Routine deletes: their interval in seconds, and their number.
    for (interval, routine) in [(1, 0), (1, 5), (5, 1), (60, 200)] {
        let mut activity = Activity::default();
        for second in 1..9000 {
            let mass = match second {
                7229 => 90,
                7234..7300 => 50,
                _ => 0,
            };
            activity.record(&line(second, mass + if second % interval == 0 { routine } else { 0 }));
        }
        let largest = activity.deletions(Period { from: at(3600), to: at(9000) })[0];
        assert!((7223..=7228).contains(&largest.revision_before), "{interval}: {largest:?}");
        assert!((3390..4000).contains(&largest.keys), "{interval}: {largest:?}");
        assert!(largest.second_before() < at(7229));
    }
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
