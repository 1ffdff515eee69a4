//! The write activity on the Restore points page: a chart above the time axis, and the same facts
//! as text.

use super::parts::absolute_time;
use crate::http::activity::ActivityView;
use crate::state::activity::{Deletion, Period};
use crate::text::{format_duration, format_utc};
use jiff::Timestamp;
use maud::{Markup, html};
use rekindle_os::text::count;

/// Width of the chart, in SVG units.
const WIDTH: f64 = 1200.0;
/// Maximum number of bars of changes.
const BARS_MAX: i64 = 240;
/// Height of the tallest bar of a lane, in SVG units.
const LANE_HEIGHT: f64 = 56.0;
/// Maximum number of deletions that are drawn.
const DRAWN_DELETIONS_MAX: usize = 60;
/// Maximum number of entries in each list under the chart.
const LISTED_MAX: usize = 5;
/// Unobserved periods that are shorter are not shown, in seconds. The last status is always a
/// moment old.
const UNOBSERVED_SECONDS_MIN: i64 = 3;

/// The activity in the visible time range.
pub(super) struct ActivityChart<'a> {
    pub view: &'a ActivityView,
    pub range: Period,
    pub now: Timestamp,
    /// The selected time, if any.
    pub at: Option<Timestamp>,
    /// Builds the link that selects the moment before a deletion.
    pub link: &'a dyn Fn(&Deletion) -> String,
}

impl ActivityChart<'_> {
    /// Renders two lanes with their own scales, so that a steady write load cannot hide a deletion.
    pub(super) fn lanes(&self) -> Markup {
        let rates = self.rates();
        let peak = rates.iter().map(|(puts, deletes)| puts + deletes).fold(0.0, f64::max);
        let heights = |rate: fn(&(f64, f64)) -> f64| {
            rates.iter().map(|rates| height(rate(rates), peak)).collect::<Vec<_>>()
        };
        let changes = html! {
            path .puts d=(outline(&heights(|(puts, deletes)| puts + deletes))) {}
            path .deletes d=(outline(&heights(|(_, deletes)| *deletes))) {}
        };
        let decimals = if peak < 1.0 { 3 } else { 1 };
        let changes_title = match peak > 0.0 {
            true => format!("Puts and deletes per second, up to {peak:.decimals$}"),
            false => "No puts or deletes were observed".to_owned(),
        };
        let deletions_title = match self.view.deletions.first() {
            Some(largest) => format!("Deletions, up to {}", count(largest.keys, "key")),
            None => "No deletions were observed".to_owned(),
        };
        html! {
            (self.lane(&changes_title, &changes))
            (self.lane(&deletions_title, &self.spikes()))
        }
    }

    fn lane(&self, title: &str, shapes: &Markup) -> Markup {
        html! {
            p .lane-title aria-hidden="true" { (title) }
            svg .lane viewBox="0 0 1200 60" preserveAspectRatio="none" role="img" aria-label=(title) {
                path .unobserved d=(self.unobserved_outline()) {}
                (shapes)
                @for restore in &self.view.restores {
                    path .restore d={ "M" (self.x(restore.at)) " 0v60" } {}
                }
                @if let Some(at) = self.at.filter(|at| (self.range.from..=self.range.to).contains(at)) {
                    path .selected d={ "M" (self.x(at)) " 0v60" } {}
                }
            }
        }
    }

    /// Draws the largest deletion last, so that it receives the clicks where several overlap.
    fn spikes(&self) -> Markup {
        let largest = self.view.deletions.first().map_or(0, |deletion| deletion.keys);
        html! {
            @for deletion in self.view.deletions.iter().take(DRAWN_DELETIONS_MAX).rev() {
                @let (x, height) = (self.x(deletion.began), height(deletion.keys as f64, largest as f64));
                g .spike data-href=((self.link)(deletion)) {
                    title { (count(deletion.keys, "key")) " deleted at " (format_utc(deletion.began)) }
                    rect .target x=(x - 10) y="0" width="20" height="60" {}
                    rect .deletes x=((x - 3).clamp(0, 1194)) y=(60 - height) width="6" height=(height) {}
                }
            }
        }
    }

    /// Returns the puts and deletes per second of each bar. A bucket is spread over its bars.
    fn rates(&self) -> Vec<(f64, f64)> {
        let (start, seconds) = (self.range.from.as_second(), self.seconds());
        let bars = seconds.min(BARS_MAX);
        let bar_seconds = seconds as f64 / bars as f64;
        let mut rates = vec![(0.0, 0.0); bars as usize];
        for bucket in &self.view.buckets {
            let end = bucket.end_second().min(self.now.as_second() + 1);
            let [from, to] =
                [bucket.from.as_second(), end].map(|second| (second - start) as f64 / bar_seconds);
            let length = ((to - from) * bar_seconds).max(1.0);
            let covered = rates.iter_mut().enumerate().take(to.ceil() as usize).skip(from as usize);
            for (bar, (puts, deletes)) in covered {
                let share = (to.min(bar as f64 + 1.0) - from.max(bar as f64)).max(0.0) / length;
                *puts += bucket.puts as f64 * share;
                *deletes += bucket.deletes as f64 * share;
            }
        }
        rates
    }

    fn seconds(&self) -> i64 {
        (self.range.to.as_second() - self.range.from.as_second()).max(1)
    }

    fn x(&self, at: Timestamp) -> i64 {
        let part = at.duration_since(self.range.from).as_secs_f64() / self.seconds() as f64;
        (part.clamp(0.0, 1.0) * WIDTH) as i64
    }

    /// Returns the unobserved periods that have already passed.
    fn unobserved(&self) -> impl Iterator<Item = Period> {
        let past = |period: &Period| Period { to: period.to.min(self.now), ..*period };
        self.view.unobserved.iter().map(past).filter(|period| {
            period.to.duration_since(period.from).as_secs() >= UNOBSERVED_SECONDS_MIN
        })
    }

    fn unobserved_outline(&self) -> String {
        let mut columns: Vec<_> =
            self.unobserved().map(|period| (self.x(period.from), self.x(period.to))).collect();
        columns.dedup();
        let shape = |(from, to): (i64, i64)| format!("M{from} 0H{}V60H{from}z", to.max(from + 1));
        columns.into_iter().map(shape).collect()
    }

    /// Renders the chart's entries for the legend.
    pub(super) fn legend_entries(&self) -> Markup {
        html! {
            li { i .puts {} " Puts" }
            li { i .deletes {} " Deletes" }
            @if self.unobserved().next().is_some() { li { i .unobserved {} " Not observed by this agent" } }
            @if !self.view.restores.is_empty() { li { i .restore {} " Cluster restored or replaced" } }
        }
    }

    /// Renders the text alternative, whose links do the same as a click on a spike.
    pub(super) fn summary(&self) -> Markup {
        let restores = &self.view.restores;
        html! {
            @for restore in restores.iter().skip(restores.len().saturating_sub(LISTED_MAX)) {
                p { strong { "The cluster was restored or replaced" } ", noticed at " (absolute_time(restore.at)) ". "
                    @match &restore.new_cluster_id {
                        Some(id) => { "Its new cluster ID is " code { (id) } "." }
                        None => { "It kept its cluster ID, and a new history began." }
                    }
                }
            }
            @if !self.view.deletions.is_empty() {
                h2 .deletions { "Largest deletions" }
                p .quiet { "Select a deletion here or in the chart to restore the state just before it." }
                ol .deletions {
                    @for deletion in self.view.deletions.iter().take(LISTED_MAX) {
                        li { a data-soft href=((self.link)(deletion)) {
                            (count(deletion.keys, "key")) (if deletion.delayed { " before " } else { " at " })
                            (absolute_time(deletion.began))
                        } }
                    }
                }
            }
            @let missed: u64 = self.unobserved().map(|period| period.to.duration_since(period.from).as_secs().unsigned_abs()).sum();
            @if missed > 0 {
                p .quiet { "This agent did not observe the cluster's changes for " (format_duration(missed))
                    " of this time range. Deletions in that time may be missing here." }
            }
        }
    }
}

/// Scales a value to a lane. Any value above zero is visible.
fn height(value: f64, peak: f64) -> i64 {
    if value > 0.0 {
        (value / peak * LANE_HEIGHT).round().clamp(1.0, LANE_HEIGHT) as i64
    } else {
        0
    }
}

/// Returns the SVG path around adjacent bars that fill the chart's width.
fn outline(heights: &[i64]) -> String {
    let (mut path, mut drawn) = ("M0 60".to_owned(), 0);
    for run in heights.chunk_by(|one, next| one == next) {
        drawn += run.len();
        let x = (drawn as f64 / heights.len() as f64 * WIDTH).round();
        path += &format!("V{}H{x}", 60 - run.first().unwrap_or(&0));
    }
    path + "V60z"
}
