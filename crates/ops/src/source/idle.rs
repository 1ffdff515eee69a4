//! Tells the silence of an idle capture from the end of a change log.

use crate::runtime::time::format_time;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Catalog;
use rekindle_archive::{BaseEntry, Error, IDLE_HEARTBEAT_INTERVAL};
use std::time::Duration;

/// Allowance for the upload of a heartbeat and for clock skew.
const HEARTBEAT_GRACE: Duration = Duration::from_secs(60);
/// Number of flushes within one heartbeat interval that count as steady writes. If such a change
/// log stops, a failed capture is more likely than an idle cluster.
const STEADY_FLUSHES: usize = 12;

/// Describes the time since the log after `newest` was last known to be current. Returns `None` if
/// an idle capture does not explain that silence.
pub(super) fn describe_idle_capture(
    catalog: &Catalog<'_>,
    newest: &BaseEntry,
    now: Moment,
) -> Result<Option<String>, Error> {
    let log = catalog.log_after(newest)?;
    let (until, after_gap) = log.end_time_and_gap()?;
    let until = until.unwrap_or_default().max(newest.time());
    let is_idle = after_gap.is_none()
        && until >= before(now, IDLE_HEARTBEAT_INTERVAL + HEARTBEAT_GRACE)
        && !log.ends_with_writes(STEADY_FLUSHES, before(until, IDLE_HEARTBEAT_INTERVAL))
        && catalog
            .archive()
            .activity(newest.timeline())?
            .claim
            .is_some_and(|claim| !claim.is_released);
    Ok(is_idle.then(|| {
        format!(
            "revision {} was last confirmed as current at {}. While nothing changes, continuous \
             backup confirms this every {} minutes. Later changes are missing only if continuous \
             backup has failed since then",
            log.last(),
            format_time(until),
            IDLE_HEARTBEAT_INTERVAL.as_secs() / 60
        )
    }))
}

fn before(moment: Moment, time: Duration) -> Moment {
    Moment(moment.0.saturating_sub(i64::try_from(time.as_millis()).unwrap_or(i64::MAX)))
}
