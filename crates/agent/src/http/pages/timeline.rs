//! The Restore points page: a time axis of restore points, and the commands that restore the
//! selected time.

use super::super::Server;
use super::super::api;
use super::activity::ActivityChart;
use super::candidates::candidate_links;
use super::parts::{absolute_time, advice, age, capitalize, command, table, warning_list};
use super::{Page, Part};
use crate::http::activity::{self, ActivityView};
use crate::http::browse::{AT, FROM, PointFields};
use crate::http::request::ApiRequest;
use crate::http::response::{Fault, Reply};
use crate::http::restore_commands::Command;
use crate::http::selection::Selection;
use crate::jobs::records::Outcome;
use crate::monitor::overview::Destination;
use crate::state::activity::{Activity, Deletion, Period, Restore};
use crate::state::gaps::GapReason;
use crate::state::restore_points::{ArchivePoints, column};
use crate::text::{bytes, format_duration, format_rfc3339, format_utc, group_digits};
use jiff::{SignedDuration, Timestamp};
use maud::{Markup, html};
use rekindle_config::Archive;
use rekindle_os::text::count;
use rekindle_protocol::restore_point::ResolvedPoint;
use std::collections::BTreeMap;

/// Horizontal resolution of the time axis, in SVG units.
const COLUMNS: u32 = 1200;
/// Maximum number of base backups listed under the time axis.
const LISTED_BASES_MAX: usize = 20;
/// Zoom levels: the label and the visible duration in seconds.
const ZOOM_LEVELS: [(&str, i64); 7] = [
    ("1 min", 60),
    ("10 min", 600),
    ("1 h", 3600),
    ("6 h", 6 * 3600),
    ("1 day", 86_400),
    ("7 days", 7 * 86_400),
    ("30 days", 30 * 86_400),
];
const DEFAULT_WINDOW_SECONDS: i64 = 86_400;
/// Maximum length of the time range on which the page opens.
const DATA_WINDOW_SECONDS_MAX: i64 = 31 * 86_400;

/// The archive and time range that the page displays.
struct TimeAxis<'a> {
    request: &'a ApiRequest,
    archive: &'a Archive,
    points: &'a ArchivePoints,
    from: Timestamp,
    to: Timestamp,
    /// The time that the user selected, if any.
    at: Option<Timestamp>,
}

pub(in super::super) fn points(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let view = api::cluster_view(server, request)?;
    let title = format!("Restore points of {}", view.name);
    let (archive, listed, points) = match server.select_archive(request) {
        Ok(found) => found,
        // Show the error inside the page, so that the user can still select another archive.
        Err(reply) => {
            let why = reply.as_error().map(|fault| &*fault.error);
            let html = html! { section .verdict .bad { h1 { "Cannot list the restore points." } @if let Some(why) = why { p { (why) } } } };
            let others = archives(&view.destinations, request.field("archive"));
            return Ok(page(title, [others, html! {}, html, html! {}, html! {}]));
        }
    };
    let at = request.time("at")?;
    let series = activity::of_cluster(server, request)?;
    let (from, to) = window(request, at, data_range(&points, &series, request.now))?;
    let changes = ActivityView::new(&series, Period { from, to });
    let selection = Selection::of(server, request)?;
    let shown = TimeAxis { request, archive: &archive, points: &points, from, to, at };
    let selected = match selection.answer(server) {
        Some(Ok(resolved)) => shown.selected_point(
            &selection,
            &resolved,
            &selection.commands(server, request, &resolved)?,
        ),
        Some(Err(fault)) => shown.unavailable_point(&selection, &fault),
        None => {
            html! { h2 { "Reading the archive…" } p { "The commands appear when the storage has answered." } }
        }
    };
    let job = format!("drill-{}", archive.name);
    let drills = server.with_cluster(request, |_, state| {
        state.jobs.get(&job).map(|job| job.recent_outcomes.clone()).unwrap_or_default()
    })?;
    let parts = [
        archives(&view.destinations, Some(&archive.name)),
        html! { @if let Some(failure) = &selection.storage_failure {
            section .verdict .bad role="alert" { p { strong { (capitalize(failure)) } } }
        } },
        shown.axis_section(&drills, &changes),
        html! { section .moment { (selected) } },
        shown.bases(listed),
    ];
    Ok(page(title, parts))
}

/// The page always has all its parts, because a live update cannot add one.
fn page(title: String, parts: [Markup; 5]) -> Page {
    let ids = ["archives", "storage", "line", "moment", "bases"];
    let parts = ids.into_iter().zip(parts).map(|(id, html)| Part { id, html }).collect();
    Page { title, tab: Some("/points"), parts }
}

/// Returns the time range that has restore points or observed activity, up to a month of it. Its
/// ends are rounded, so that live updates do not move the axis every second.
fn data_range(points: &ArchivePoints, activity: &Activity, now: Timestamp) -> Period {
    let periods = &activity.observed;
    let last = points.newest().map(|point| point.at).max(periods.last().map(|period| period.to));
    let first = points.oldest().into_iter().chain(periods.first().map(|period| period.from)).min();
    let last = last.unwrap_or(now).min(now);
    let length = first.map_or(DEFAULT_WINDOW_SECONDS, |first| last.as_second() - first.as_second());
    let length = length.clamp(60, DATA_WINDOW_SECONDS_MAX);
    let level = ZOOM_LEVELS.iter().rev().find(|(_, seconds)| *seconds <= length);
    let step = (level.map_or(60, |(_, seconds)| *seconds) / 60).max(10);
    let round_down =
        |second: i64| Timestamp::from_second(second - second.rem_euclid(step)).unwrap_or(last);
    Period { from: round_down(last.as_second() - length), to: round_down(last.as_second() + step) }
}

/// Returns the visible time range: the requested range, or else `data`, or else a day around a
/// selected time that is outside `data`.
fn window(
    request: &ApiRequest,
    at: Option<Timestamp>,
    data: Period,
) -> Result<(Timestamp, Timestamp), Reply> {
    let (from, to) = (request.time("from")?, request.time("to")?);
    if from.or(to).is_none() && at.is_none_or(|at| (data.from..=data.to).contains(&at)) {
        return Ok((data.from, data.to));
    }
    let width = SignedDuration::from_secs(DEFAULT_WINDOW_SECONDS);
    let end = to.unwrap_or_else(|| match at {
        Some(at) => at
            .checked_add(width / 2)
            .unwrap_or(at)
            .min(round_up_end(request.now, DEFAULT_WINDOW_SECONDS)),
        None => round_up_end(request.now, DEFAULT_WINDOW_SECONDS),
    });
    let begin = from.unwrap_or_else(|| end.checked_sub(width).unwrap_or(Timestamp::MIN));
    if begin >= end {
        return Err(Reply::error(
            400,
            "invalid time range: `from` must be earlier than `to`",
            "choose a different time range",
        ));
    }
    Ok((begin, end))
}

/// Rounds `now` up to a step that depends on `width`, so that live updates do not redraw the axis
/// every second.
fn round_up_end(now: Timestamp, width: i64) -> Timestamp {
    let step = (width / 288).max(1);
    let next = (now.as_second() / step + 1) * step;
    Timestamp::from_second(next).unwrap_or(now)
}

fn describe_deletion(deletion: &Deletion) -> Markup {
    html! {
        p { "The deletion of " (count(deletion.keys, "key")) " began "
            (if deletion.delayed { "before " } else { "at " }) (absolute_time(deletion.began))
            ", after revision " (group_digits(deletion.revision_before)) "."
        }
    }
}

/// Renders the archive selector, if the cluster has several archives.
fn archives(all: &[Destination], shown: Option<&str>) -> Markup {
    let archives: Vec<_> = all.iter().filter(|it| it.is_archive).collect();
    html! {
        @if archives.len() > 1 {
            nav .choices aria-label="Archive" {
                span { "Archive" }
                @for it in archives {
                    a data-soft href={ "?archive=" (it.name) }
                        aria-current=[(shown == Some(&*it.name)).then_some("true")] { (it.name) }
                }
            }
        }
    }
}

impl TimeAxis<'_> {
    /// Builds a link to another time range that keeps the selection.
    fn range_link(&self, from: Timestamp, to: Timestamp) -> String {
        let mut link = form_urlencoded::Serializer::for_suffix(self.link(from, to, self.at), 1);
        for name in [AT.point, "base", "deletion"] {
            link.extend_pairs(self.request.field(name).map(|value| (name, value)));
        }
        link.finish()
    }

    /// Builds a link that selects the moment before a deletion.
    fn deletion_link(&self, deletion: &Deletion) -> String {
        let link = self.link(self.from, self.to, Some(deletion.second_before()));
        format!("{link}&deletion={}", deletion.revision_before)
    }

    fn link(&self, from: Timestamp, to: Timestamp, at: Option<Timestamp>) -> String {
        let mut link = form_urlencoded::Serializer::for_suffix("?".to_owned(), 1);
        if let Some(archive) = self.request.field("archive") {
            link.append_pair("archive", archive);
        }
        link.append_pair("from", &format_rfc3339(from)).append_pair("to", &format_rfc3339(to));
        if let Some(at) = at {
            link.append_pair("at", &at.to_string());
        }
        link.finish()
    }

    /// Builds a link to another page for the same archive, passing the selection in `fields`.
    fn page_link(&self, page: &str, fields: PointFields, point: Option<&str>) -> String {
        let mut link = form_urlencoded::Serializer::new(format!("{page}?"));
        link.append_pair("archive", &self.archive.name);
        link.extend_pairs(self.at.map(|at| (fields.time, at.to_string())));
        link.extend_pairs(point.map(|point| (fields.point, point))).finish()
    }

    /// Builds a link to a view of `seconds` duration, centered on the selected time or keeping the
    /// current end.
    fn zoom_link(&self, seconds: i64) -> String {
        let width = SignedDuration::from_secs(seconds);
        let end = match self.at {
            Some(at) => at.checked_add(width / 2).unwrap_or(at),
            None => self.to,
        };
        let end = end.min(round_up_end(self.request.now, seconds));
        self.range_link(end.checked_sub(width).unwrap_or(end), end)
    }

    fn pan_link(&self, parts: i32) -> String {
        let by = self.to.duration_since(self.from) / 2 * parts;
        let moved = |at: Timestamp| at.checked_add(by).unwrap_or(at);
        self.range_link(moved(self.from), moved(self.to))
    }

    fn axis_section(&self, drills: &BTreeMap<Timestamp, Outcome>, view: &ActivityView) -> Markup {
        let chart = ActivityChart {
            view,
            range: Period { from: self.from, to: self.to },
            now: self.request.now,
            at: self.at,
            link: &|deletion| self.deletion_link(deletion),
        };
        let width = self.to.duration_since(self.from).as_secs();
        let choice = self.at.or_else(|| self.points.newest().map(|it| it.at)).unwrap_or(self.to);
        let choice = choice.clamp(self.from, self.to);
        html! {
            section .timeline {
                h1 { "Restore points" }
                nav .choices aria-label="Time range" {
                    @for (name, seconds) in ZOOM_LEVELS {
                        a data-soft href=(self.zoom_link(seconds)) aria-current=[(seconds == width).then_some("true")] { (name) }
                    }
                }
                (chart.lanes())
                p .lane-title aria-hidden="true" { "Restore points" }
                (self.axis_svg(drills, &view.restores))
                form method="get" data-moment {
                    input #slider type="range" hidden aria-label="Point in time" min=(self.from.as_second())
                        max=(self.to.as_second()) step=((width / 1000).max(1)) value=(choice.as_second());
                    div .axis aria-hidden="true" { @for part in 0..=4 { (self.tick(part)) } }
                    div .choose {
                        a .button data-soft href=(self.pan_link(-1)) { "Earlier" }
                        @if let Some(archive) = self.request.field("archive") {
                            input type="hidden" name="archive" value=(archive);
                        }
                        input type="hidden" name="from" value=(format_rfc3339(self.from));
                        input type="hidden" name="to" value=(format_rfc3339(self.to));
                        label for="at" { "Time (UTC)" }
                        input #at type="datetime-local" step="1" name="at"
                            value=(choice.strftime("%Y-%m-%dT%H:%M:%S").to_string());
                        button { "Show" }
                        a .button data-soft href=(self.pan_link(1)) { "Later" }
                    }
                }
                (self.legend(&chart, drills.range(self.from..=self.to).any(|it| *it.1 != Outcome::Done)))
                (chart.summary())
            }
        }
    }

    /// The gaps in view, each with its reason.
    fn gaps(&self) -> impl Iterator<Item = (Timestamp, Timestamp, GapReason)> {
        let seen = self.points.gaps.iter().filter(|gap| gap.to >= self.from && gap.from <= self.to);
        seen.map(|gap| (gap.from, gap.to, GapReason::of(self.archive, gap.to, self.request.now)))
    }

    fn legend(&self, chart: &ActivityChart<'_>, has_failed: bool) -> Markup {
        let (pruned, gaps): (Vec<_>, Vec<_>) =
            self.gaps().partition(|(.., why)| *why == GapReason::Pruned);
        let has_loss = gaps.iter().any(|(.., why)| *why == GapReason::NotCaptured);
        html! {
            ul .legend {
                (chart.legend_entries())
                li { i .span {} " Restorable to any second" }
                li { i .base {} " Base backup" }
                li { i .drill {} " Successful drill" }
                @if has_failed { li { i .drill .failed {} " Failed drill" } }
                @if has_loss { li { i .gap {} " No change log: only base backups can be restored" } }
            }
            @if let Some((_, to, _)) = pruned.last() {
                p .quiet { "The change log before " (absolute_time(*to)) " was pruned by the retention rules. \
                            The base backups of that period can be restored." }
            }
            @for (from, to, why) in gaps {
                @let is_loss = why == GapReason::NotCaptured;
                p .gap[is_loss] .quiet[!is_loss] {
                    (if is_loss { "Gap in the change log" } else { "No change log" })
                    " from " (absolute_time(from)) " to " (absolute_time(to)) ", "
                    (format_duration(to.duration_since(from).as_secs().unsigned_abs()))
                    (if is_loss { ": the changes of this period were never backed up." } else { ": the changes of this period were pruned or never backed up." })
                }
            }
        }
    }

    fn axis_svg(&self, drills: &BTreeMap<Timestamp, Outcome>, restores: &[Restore]) -> Markup {
        let x = |at: Timestamp| {
            column(at.clamp(self.from, self.to), self.from, self.to, COLUMNS).unwrap_or(0)
        };
        let bar = |class: &str, from: Timestamp, to: Timestamp| {
            let is_seen = to >= self.from && from <= self.to;
            let (begin, end) = (x(from), x(to));
            // A gap differs from a restorable range in shape as well as in colour.
            let (y, height) = if class == "gap" { (24, 14) } else { (10, 42) };
            html! { @if is_seen { rect class=(class) x=(begin) y=(y) width=((end - begin).max(3)) height=(height) {} } }
        };
        let bases = self.points.columns(self.from, self.to, COLUMNS);
        let total = count(self.points.bases_within(self.from, self.to).len(), "base backup");
        let about = format!("{total} from {} to {}", format_utc(self.from), format_utc(self.to));
        html! {
            svg viewBox="0 0 1200 72" preserveAspectRatio="none" role="img" aria-label=(about) {
                defs {
                    pattern #hatch width="8" height="8" patternUnits="userSpaceOnUse" { path d="M0 8L8 0" {} }
                }
                rect .all x="0" y="10" width="1200" height="42" {}
                @for span in &self.points.spans { (bar("span", span.from, span.to)) }
                @for (from, to, why) in self.gaps() {
                    (bar("all", from, to))
                    @if why == GapReason::NotCaptured { (bar("gap", from, to)) }
                }
                @for (first, last) in bases {
                    rect .base x=(first) y="56" width=((last - first).max(2)) height="16" {}
                }
                @for (at, outcome) in drills.range(self.from..=self.to) {
                    rect .drill .failed[*outcome != Outcome::Done] x=(x(*at)) y="0" width="6" height="10" {}
                }
                @for restore in restores { path .restore d={ "M" (x(restore.at)) " 0v72" } {} }
                @if let Some(at) = self.at.filter(|at| (self.from..=self.to).contains(at)) {
                    rect .chosen x=(x(at)) y="0" width="3" height="72" {}
                }
            }
        }
    }

    fn tick(&self, part: i32) -> Markup {
        let width = self.to.duration_since(self.from);
        let at = self.from.checked_add(width / 4 * part).unwrap_or(self.to);
        let shape = match width.as_secs() {
            ..3600 => "%H:%M:%S",
            3600..=86_400 => "%H:%M",
            86_401..345_600 => "%b %-d %H:%M",
            _ => "%b %-d",
        };
        html! { span { (at.strftime(shape).to_string()) } }
    }

    /// Renders the resolver's refusal. No command is offered, because each would fail in the same way.
    fn unavailable_point(&self, selection: &Selection, fault: &Fault) -> Markup {
        if let Some(failure) = &fault.ambiguity {
            return candidate_links(self.request, AT.point, &failure.candidates);
        }
        html! {
            h2 { "This restore point is not available" }
            p .wrong { (capitalize(&fault.error)) }
            p { (advice(&capitalize(&fault.remedy))) }
            p .choices {
                a .button data-soft href=(self.range_link(self.from, self.to)) { "Try again" }
                @if selection.deletion.is_some() {
                    a .button data-soft href=(self.link(self.from, self.to, self.at)) { "Show the closest earlier point" }
                }
            }
        }
    }

    fn selected_point(
        &self,
        selection: &Selection,
        resolved: &ResolvedPoint,
        commands: &[Command],
    ) -> Markup {
        let asked = selection.question.point.as_deref();
        // A base backup's name would limit the other pages to that backup, so it is passed only
        // if the user selected one.
        let linked = if selection.question.base.is_some() {
            Some(&*resolved.point)
        } else {
            asked.filter(|point| point.parse::<Timestamp>().is_err())
        };
        let newest = self.points.newest().map(|newest| newest.revision);
        html! {
            h2 {
                @match (asked, resolved.revision) {
                    (None, _) => "Newest restore point",
                    (Some(_), Some(revision)) => { "Restore to revision " (group_digits(revision)) }
                    (Some(_), None) => { "Restore to " (resolved.point) }
                }
            }
            @if let Some(revision) = resolved.revision {
                p {
                    "The cluster will be restored to revision " (group_digits(revision))
                    @if let Some(time) = resolved.time { ", its state at " (absolute_time(time)) } "."
                    @if asked.is_none() && newest > resolved.revision {
                        " The archive also has later revisions. "
                        a data-soft href=(self.page_link("points", AT, None)) { "Update" }
                    }
                }
            }
            @if let Some(deletion) = &selection.deletion {
                (describe_deletion(deletion))
                @if resolved.revision.is_some_and(|revision| revision > deletion.revision_before) {
                    p .wrong { "The keys may already be missing at this restore point. Choose an earlier one." }
                }
            }
            (warning_list(&resolved.warnings))
            p .choices {
                a .button href=(self.page_link("restore-plan", AT, Some(&resolved.point))) { "Preview the restore" }
                a .button href=(self.page_link("inside", AT, linked)) { "Browse the contents" }
                @if self.at.is_some() { a .button href=(self.page_link("changes", FROM, linked)) { "Show changes since this time" } }
            }
            @for one in commands {
                h3 { (one.does) }
                (command(&one.command))
            }
            p .quiet { "The dashboard does not restore anything. Run these commands on the \
                        agent's host, and replace the words in capitals. A recovery reaches \
                        each other host with ssh, and runs Rekindle there with "
                code { "/etc/rekindle/config.yaml" } ". To change that, add "
                code { "--remote-command" } "." }
        }
    }

    fn bases(&self, listed: Timestamp) -> Markup {
        let within = self.points.bases_within(self.from, self.to);
        let last = within.get(within.len().saturating_sub(LISTED_BASES_MAX)..).unwrap_or_default();
        let head = ["Time", "Revision", "Size", "Data added"];
        let row = |base: &crate::state::restore_points::BasePoint| {
            let erased = if base.erased { " (some keys were erased)" } else { "" };
            vec![
                html! { a data-soft href={ (self.link(self.from, self.to, Some(base.at))) "&base=" (base.revision) } { (absolute_time(base.at)) } (erased) },
                html! { (group_digits(base.revision)) },
                html! { (bytes(base.size)) },
                html! { (bytes(base.new_bytes)) },
            ]
        };
        let now = rekindle_archive::format::header::Moment(self.request.now.as_millisecond());
        let named = self.points.names.iter().filter(|point| !point.has_expired(now)).map(|point| {
            let until = point.expires.and_then(|at| Timestamp::from_millisecond(at.0).ok());
            let until = until.map_or_else(|| html! { "The name is removed" }, absolute_time);
            vec![html! { a data-soft href={ (self.link(self.from, self.to, None)) "&point=" (point.name) } { code { "@" (point.name) } } }, until]
        });
        let named: Vec<_> = named.collect();
        let number = i64::try_from(within.len()).unwrap_or(i64::MAX);
        html! {
            @if !named.is_empty() { (table("Named restore points", &["Name", "Kept until"], named)) }
            @if last.is_empty() { p { "This time range has no base backups." } }
            @else { (table("Base backups", &head, last.iter().rev().map(row).collect())) }
            p .quiet {
                @if within.len() > last.len() { "Showing the newest " (LISTED_BASES_MAX) " of " (group_digits(number)) ". " }
                "Last listed " (age(listed, self.request.rendered_at)) " from " code { (self.archive.place) }
                @if self.points.unreadable > 0 { "; " (count(self.points.unreadable, "object")) " cannot be read: run \
                    `rekindle archive verify` for details" }
            }
        }
    }
}
