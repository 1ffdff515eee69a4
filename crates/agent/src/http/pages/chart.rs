//! A small line chart in SVG, with labelled axes and a text summary.

use crate::text::{bytes, format_duration};
use jiff::Timestamp;
use maud::{Markup, html};
use std::collections::BTreeMap;
use std::fmt::Write;

/// Edges of the plot area, in SVG units. The rest of the image holds the labels.
const LEFT: f64 = 58.0;
const RIGHT: f64 = 326.0;
const TOP: f64 = 10.0;
const BOTTOM: f64 = 120.0;
/// Maximum number of points that are drawn per line.
const COLUMNS_MAX: i64 = 192;
/// Number of line styles in `style.css`.
const STYLES: usize = 4;
const DAY: i64 = 86_400;

/// Unit of a chart's values.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unit {
    Bytes,
    Milliseconds,
}

impl Unit {
    fn format(self, value: u64) -> String {
        match self {
            _ if value == 0 => "0".to_owned(),
            Self::Bytes => bytes(value),
            Self::Milliseconds if value < 10_000 => format!("{:.1} s", value as f64 / 1000.0),
            Self::Milliseconds => format_duration(value / 1000),
        }
    }

    /// Returns a round value of at least `highest`, for the top of the axis.
    fn axis_top(self, highest: u64) -> u64 {
        let seconds = [2, 4, 10, 30, 60, 240, 600, 1800, 3600, 14_400, 43_200, 86_400];
        let powers = (0..18).map(|exponent| 10_u64.pow(exponent));
        let round = match self {
            Self::Milliseconds => seconds.map(|it| it * 1000).into_iter().find(|it| *it >= highest),
            Self::Bytes => {
                let mut steps = powers.flat_map(|power| [2, 3, 4, 6, 8, 10].map(|it| it * power));
                steps.find(|it| *it >= highest)
            }
        };
        round.unwrap_or(highest)
    }
}

/// A named series of Unix seconds and values, oldest first.
pub(super) type Line<'a> = (&'a str, &'a [(i64, u64)]);

/// The time axis of a chart, in Unix seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeAxis {
    pub from: i64,
    pub to: i64,
    /// Interval between measurements. A line is interrupted where one is missing.
    pub step: i64,
}

impl TimeAxis {
    fn x(self, time: i64) -> f64 {
        LEFT + (RIGHT - LEFT) * (time - self.from) as f64 / (self.to - self.from).max(1) as f64
    }

    fn label(self, time: i64) -> String {
        let format = match self.to - self.from {
            _ if self.step >= DAY => "%b %-d",
            ..=DAY => "%H:%M",
            span if span < 4 * DAY => "%b %-d %H:%M",
            _ => "%b %-d",
        };
        Timestamp::from_second(time).map(|at| at.strftime(format).to_string()).unwrap_or_default()
    }

    /// Returns the path of a line. Each column shows its highest value, so that peaks stay visible.
    fn path(self, points: &[(i64, u64)], top: u64) -> String {
        let width = self.step * (1 + (self.to - self.from) / self.step / COLUMNS_MAX);
        let mut columns = BTreeMap::new();
        for (time, value) in points {
            let highest = columns.entry(time.div_euclid(width)).or_insert(*value);
            *highest = (*highest).max(*value);
        }
        let mut path = String::new();
        for (column, value) in &columns {
            let x = self.x((column * width).max(self.from));
            let y = BOTTOM - (BOTTOM - TOP) * *value as f64 / top as f64;
            // A segment of length zero draws a dot for an isolated point.
            let _ = match columns.contains_key(&(column - 1)) {
                true => write!(path, "L{x:.1} {y:.1}"),
                false => write!(path, "M{x:.1} {y:.1}h0"),
            };
        }
        path
    }
}

/// Renders a chart. Its legend gives the last and the highest value of each line as text.
pub(super) fn chart(title: &str, unit: Unit, axis: TimeAxis, lines: &[Line<'_>]) -> Markup {
    let mut drawn = Vec::new();
    for (number, (name, points)) in lines.iter().enumerate() {
        let within = points.iter().filter(|(time, _)| (axis.from..=axis.to).contains(time));
        let points: Vec<_> = within.copied().collect();
        let Some(&(time, last)) = points.last() else { continue };
        let peak = points.iter().map(|(_, value)| *value).fold(last, u64::max);
        let mut summary = format!("{name}: {}", unit.format(last));
        if time + 2 * axis.step < axis.to {
            let _ = write!(summary, " (no data since {})", axis.label(time));
        }
        if unit.format(peak) != unit.format(last) {
            let _ = write!(summary, ", peak {}", unit.format(peak));
        }
        drawn.push((format!("line-{}", number % STYLES), summary, peak, points));
    }
    let top = unit.axis_top(drawn.iter().map(|(_, _, peak, _)| *peak).max().unwrap_or(0));
    let summaries: Vec<_> = drawn.iter().map(|(_, summary, ..)| &**summary).collect();
    let (from, to) = (axis.label(axis.from), axis.label(axis.to));
    let alternative = format!("{title} from {from} to {to} UTC. {}.", summaries.join("; "));
    let middle = axis.from.midpoint(axis.to);
    html! {
        figure .chart {
            figcaption { (title) }
            @if drawn.is_empty() { p .quiet { "No measurements yet." } } @else {
                svg viewBox="0 0 330 142" role="img" aria-label=(alternative) {
                    @for (value, y) in [(top, TOP), (top / 2, TOP.midpoint(BOTTOM)), (0, BOTTOM)] {
                        line x1=(LEFT) x2=(RIGHT) y1=(y) y2=(y) {}
                        text x=(LEFT - 5.0) y=(y + 4.0) text-anchor="end" { (unit.format(value)) }
                    }
                    @for (time, anchor) in [(axis.from, "start"), (middle, "middle"), (axis.to, "end")] {
                        text x=(axis.x(time).round()) y="137" text-anchor=(anchor) { (axis.label(time)) }
                    }
                    @for (class, _, _, points) in drawn.iter().rev() { path class=(class) d=(axis.path(points, top)) {} }
                }
                ul .legend { @for (class, summary, ..) in &drawn { li { i class=(class) {} " " (summary) } } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AXIS: TimeAxis = TimeAxis { from: 0, to: 2400, step: 300 };

    #[test]
    fn missing_data_interrupts_the_line() {
        let path = AXIS.path(&[(0, 2), (300, 1), (1200, 2)], 2);
        assert_eq!(path, "M58.0 10.0h0L91.5 65.0M192.0 10.0h0");
    }

    #[test]
    fn the_text_alternative_has_the_last_and_highest_values() {
        let points = [(i64::MIN, u64::MAX), (0, 9000), (300, 1500), (i64::MAX, 1)];
        let drawn = chart("Lag", Unit::Milliseconds, AXIS, &[("main", &points[..])]).0;
        let want = "Lag from 00:00 to 00:40 UTC. main: 1.5 s (no data since 00:05), peak 9.0 s.";
        assert!(drawn.contains(want), "{drawn}");
        assert!(!chart("Lag", Unit::Bytes, AXIS, &[("main", &[][..])]).0.contains("<svg"));
    }
}
