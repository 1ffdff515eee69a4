//! Pages that preview a restore or the next prune. Neither operation can be run from the dashboard.

use super::super::Server;
use super::super::asked::Asked;
use super::super::inside::{Fate, Inside, PrunePlan, read};
use super::super::reply::Reply;
use super::inside::told;
use super::parts::{table, when};
use super::{Page, Part};
use crate::words::grouped;
use maud::{Markup, html};

/// Maximum number of restore points in each of the keep and delete lists.
const LISTED: usize = 200;

pub(in super::super) fn restore_plan(server: &Server, asked: &Asked) -> Result<Page, Reply> {
    let plan = Inside::of(server, asked).and_then(|inside| inside.restore_plan());
    let plan = plan.map(|plan| html! { pre tabindex="0" { (plan) } });
    let html = html! {
        h1 { "Restore plan" }
        p { "This is a preview of a restore into a new single-member cluster. Nothing was \
             restored. To restore, run a command from the Restore points page. That command first \
             prints the plan for your own members." }
        (plan.or_else(told)?)
    };
    Ok(page(asked, "Restore plan", "/points", html))
}

pub(in super::super) fn prune_plan(server: &Server, asked: &Asked) -> Result<Page, Reply> {
    let plan = Inside::of(server, asked).and_then(|inside| read(&inside.prune_plan()?));
    let html = html! {
        h1 { "Plan of the next prune" }
        (plan.map(|plan: PrunePlan| fates(&plan)).or_else(told)?)
    };
    Ok(page(asked, "Prune plan", "/storage", html))
}

fn page(asked: &Asked, what: &str, tab: &'static str, html: Markup) -> Page {
    let title = format!("{what} for {}", asked.cluster.as_deref().unwrap_or_default());
    Page { title, tab: Some(tab), parts: vec![Part { id: "plan", html }] }
}

fn fates(plan: &PrunePlan) -> Markup {
    let (stays, goes): (Vec<_>, Vec<_>) = plan.restore_points.iter().partition(|it| it.stays);
    html! {
        @if goes.is_empty() { p { strong { "All restore points will be kept." } } }
        (listed("Restore points to delete", &goes))
        (listed("Restore points to keep", &stays))
    }
}

fn listed(what: &str, points: &[&Fate]) -> Markup {
    let row =
        |it: &&Fate| vec![when(it.time), html! { (grouped(it.revision)) }, html! { (it.reason) }];
    let count = grouped(i64::try_from(points.len()).unwrap_or(i64::MAX));
    let newest = points.iter().rev().take(LISTED).map(row).collect();
    html! { @if !points.is_empty() {
        (table(&format!("{what}: {count}"), &["Restore point", "Revision", "Reason"], newest))
        @if points.len() > LISTED { p .quiet { "Only the newest " (LISTED) " restore points are listed." } }
    } }
}
