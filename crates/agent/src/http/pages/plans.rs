//! Pages that preview a restore or the next prune. Neither operation can be run from the dashboard.

use super::super::Server;
use super::browse::inline_error;
use super::parts::{absolute_time, table, warning_list};
use super::{Page, Part};
use crate::http::browse::{AT, ArchiveBrowser, parse_output};
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::text::group_digits;
use maud::{Markup, html};
use rekindle_protocol::jobs::{PrunePlanOutput, RestorePointDecision};

/// Maximum number of restore points in each of the keep and delete lists.
const LISTED_POINTS_MAX: usize = 200;

pub(in super::super) fn restore_plan(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let plan = ArchiveBrowser::new(server, request).and_then(|browser| {
        let (resolved, pinned) = browser.pin()?;
        let plan = ArchiveBrowser { request: &pinned, ..browser }.restore_plan()?;
        Ok(html! { (warning_list(&resolved.warnings)) pre tabindex="0" { (plan) } })
    });
    let html = html! {
        h1 { "Restore plan" }
        p { "This is a preview of a restore into a new single-member cluster. Nothing was \
             restored. To restore, run a command from the Restore points page. That command first \
             prints the plan for your own members." }
        (plan.or_else(|reply| inline_error(request, AT, reply))?)
    };
    Ok(page(request, "Restore plan", "/points", html))
}

pub(in super::super) fn prune_plan(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let plan = ArchiveBrowser::new(server, request)
        .and_then(|browser| parse_output(&browser.prune_plan()?));
    let html = html! {
        h1 { "Plan of the next prune" }
        (plan.map(|plan: PrunePlanOutput| prune_decisions(&plan)).or_else(|reply| inline_error(request, AT, reply))?)
    };
    Ok(page(request, "Prune plan", "/storage", html))
}

fn page(request: &ApiRequest, what: &str, tab: &'static str, html: Markup) -> Page {
    let title = format!("{what} for {}", request.cluster.as_deref().unwrap_or_default());
    Page { title, tab: Some(tab), parts: vec![Part { id: "plan", html }] }
}

fn prune_decisions(plan: &PrunePlanOutput) -> Markup {
    let (kept, deleted): (Vec<_>, Vec<_>) = plan.restore_points.iter().partition(|it| it.stays);
    html! {
        @if deleted.is_empty() { p { strong { "All restore points will be kept." } } }
        (points_table("Restore points to delete", &deleted))
        (points_table("Restore points to keep", &kept))
    }
}

fn points_table(what: &str, points: &[&RestorePointDecision]) -> Markup {
    let row = |point: &&RestorePointDecision| {
        let time = point.time.parse().map(absolute_time).unwrap_or_default();
        vec![time, html! { (group_digits(point.revision)) }, html! { (point.reason) }]
    };
    let count = group_digits(i64::try_from(points.len()).unwrap_or(i64::MAX));
    let newest = points.iter().rev().take(LISTED_POINTS_MAX).map(row).collect();
    html! { @if !points.is_empty() {
        (table(&format!("{what}: {count}"), &["Restore point", "Revision", "Reason"], newest))
        @if points.len() > LISTED_POINTS_MAX { p .quiet { "Only the newest " (LISTED_POINTS_MAX) " restore points are listed." } }
    } }
}
