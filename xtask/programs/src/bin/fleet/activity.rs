//! A month of simulated Kubernetes write activity, with a mass deletion, a gap and a restore.

use super::{MINUTES, ago};
use jiff::SignedDuration;
use rekindle_agent::state::activity::Activity;
use rekindle_protocol::capture::{ActivityLine, FirstDeleteLine, IncidentLine};
use std::sync::{Arc, LazyLock};

/// Age of the mass deletion, in minutes.
const DELETION_AGE: i64 = 3 * 1440 + 217;
/// The range of ages, in minutes, in which the cluster was down. It was then restored with a new
/// cluster ID.
const OUTAGE: std::ops::Range<i64> = 700..800;

/// The activity that all simulated clusters share.
pub(super) static MONTH: LazyLock<Arc<Activity>> = LazyLock::new(|| {
    let (mut activity, now) = (Activity::default(), ago(0));
    // Each report covers the same time span as the bucket that stores it.
    let mut age = MINUTES * 60;
    while age > 0 {
        let step = match age / 60 {
            1500.. => 1800,
            62.. => 60,
            _ => 10,
        };
        let since = now - SignedDuration::from_secs(age);
        age -= step;
        if OUTAGE.contains(&(age / 60)) {
            continue;
        }
        let until = now - SignedDuration::from_secs(age);
        let daily = ((age % 86_400) as f64 / 86_400.0 * std::f64::consts::TAU).sin();
        let noise = (age / step * 7919 % 23).unsigned_abs();
        let is_deletion = (age..age + step).contains(&(DELETION_AGE * 60));
        let deletes = if is_deletion { 4812 } else { 1 + noise * step.unsigned_abs() / 300 };
        let revision = 1000 + 2 * (MINUTES * 60 - age);
        let id = if age / 60 < OUTAGE.start { "435a46320ea24dee" } else { "cf4dadd9dd0de35c" };
        let first = FirstDeleteLine { at: until, revision, delayed: false };
        activity.record(&ActivityLine {
            object_deletes: 0,
            mass_deletion: None,
            observed_since: Some(since),
            until,
            cluster_id: Some(id.to_owned()),
            puts: (step as f64 * (2.0 + 0.6 * daily + noise as f64 / 50.0)) as u64,
            deletes,
            first_delete: Some(first),
            incident: Some(IncidentLine { first, keys: deletes }),
        });
    }
    Arc::new(activity)
});
