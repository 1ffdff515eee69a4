//! The charts on the Overview page.

use super::chart::{Line, TimeAxis, Unit, chart};
use crate::state::trends::{DAY, FINE_STEP, HOUR, Series, Trends};
use jiff::Timestamp;
use maud::{Markup, html};
use std::collections::BTreeMap;

/// Longest time that the charts show, in seconds.
const SHOWN_MAX: i64 = 31 * DAY;

/// Renders the charts, from the first measurement of the last month until `now`.
pub(super) fn charts(trends: &Trends, now: Timestamp) -> Markup {
    let (lag, stored) = (by_archive(&trends.lag), by_archive(&trends.stored));
    let database = [("Largest member", trends.db_size.points()), ("Quota", trends.quota.points())];
    let to = now.as_second() - now.as_second().rem_euclid(FINE_STEP);
    let lines = lag.iter().chain(&stored).chain(&database);
    let first = lines.filter_map(|(_, points)| Some(points.first()?.0)).min();
    let from = first.unwrap_or(to).clamp(to - SHOWN_MAX, to - HOUR);
    let axis = TimeAxis { from, to, step: if to - from > DAY { HOUR } else { FINE_STEP } };
    html! {
        section .charts aria-label="Charts" {
            (chart("Backup lag", Unit::Milliseconds, axis, &lag))
            (chart("Database size and quota", Unit::Bytes, axis, &database))
            (chart("Archive size", Unit::Bytes, axis, &stored))
        }
    }
}

fn by_archive(series: &BTreeMap<String, Series>) -> Vec<Line<'_>> {
    series.iter().map(|(name, series)| (&**name, series.points())).collect()
}
