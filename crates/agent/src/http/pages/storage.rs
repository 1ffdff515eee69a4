//! The Storage page: size and daily growth of each archive.

use super::super::Server;
use super::super::api::{self, Day, StorageView};
use super::parts::{command, table};
use super::{Page, Part};
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::text::{bytes, command_line as typed, group_digits};
use maud::{Markup, html};

/// Number of days in the chart and the table.
const DAYS: usize = 31;

pub(in super::super) fn storage(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let views = api::storage_views(server, request)?;
    let name = request.cluster.clone().unwrap_or_default();
    let html = html! {
        h1 { "Storage" }
        @if views.is_empty() { p { "No archive has been listed yet. If an archive is unreachable, \
                                    the Overview page shows the error." } }
        @for view in &views { (archive(view, &name, &server.settings.config.display().to_string())) }
    };
    let parts = vec![Part { id: "storage", html }];
    Ok(Page { title: format!("Storage of {name}"), tab: Some("/storage"), parts })
}

fn archive(view: &StorageView, cluster: &str, config: &str) -> Markup {
    let stats = [
        "rekindle",
        "archive",
        "stats",
        &view.place,
        "--config",
        config,
        "--config-cluster",
        cluster,
    ];
    let stored = &view.stored;
    let kinds = [
        ("Base backup data", stored.packs),
        ("Change log", stored.log),
        ("Base backup metadata", stored.bases),
        ("Other objects", stored.others),
    ];
    html! {
        section {
            h2 { code { (view.place) } }
            dl .facts {
                div { dt { "Stored size" } dd { (bytes(stored.total())) } }
                div { dt { "Cluster data size" } dd { (bytes(view.size)) } dd .quiet { "before compression" } }
                @if let Some(rate) = view.log_bytes_per_hour {
                    div { dt { "Change log growth" } dd { (bytes(rate)) " per hour" } dd .quiet { "before compression" } }
                }
                @for (kind, size) in kinds { div { dt { (kind) } dd { (bytes(size)) } } }
            }
            (usage_chart(&view.days))
            p { a .button href={ "prune-plan?archive=" (view.archive) } { "Preview the next prune" } }
            details { summary { "Daily usage" } (daily_table(&view.days)) }
            h3 { "Show unused data and storage usage by age" }
            (command(&typed(&stats)))
        }
    }
}

/// Height of the chart, in SVG units.
const HEIGHT: u64 = 100;

/// Renders a bar per day for the stored and unused bytes, with a line for the cluster's data size.
fn usage_chart(days: &[Day]) -> Markup {
    let days = recent_days(days);
    let largest = days.iter().map(|day| day.size.max(day.stored.unwrap_or(0))).max();
    let most = largest.unwrap_or(0).max(1);
    let height = |bytes: u64| u128::from(bytes) * u128::from(HEIGHT) / u128::from(most);
    let bar = |class: &str, number: usize, of: u64, high: u128| {
        let top = u128::from(HEIGHT) - height(of);
        html! { rect class=(class) x=(number * 10 + 1) y=(top) width="8" height=(high) {} }
    };
    let (width, now) = (days.len().max(1) * 10, days.last());
    let about = now.map(|day| {
        let stored = day.stored.map(|stored| format!(", {} stored", bytes(stored)));
        let dead = day.dead.map(|dead| format!(", {} unused", bytes(dead)));
        format!(
            "{}: {}{}",
            day.day,
            bytes(day.size),
            [stored, dead].map(Option::unwrap_or_default).concat()
        )
    });
    html! {
        @if days.len() > 1 {
            h3 { "Last " (days.len()) " days" }
            svg .days viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=[about] {
                @for (number, day) in days.iter().enumerate() {
                    @if let Some(stored) = day.stored { (bar("span", number, stored, height(stored))) }
                    @if let Some(dead) = day.dead { (bar("dead", number, dead, height(dead))) }
                    (bar("size", number, day.size, 2))
                }
            }
            ul .legend {
                li { i .span {} " Stored size" }
                li { i .dead {} " Data that no restore point uses (estimate)" }
                li { i .size {} " Cluster data size before compression" }
            }
        }
    }
}

fn recent_days(days: &[Day]) -> &[Day] {
    days.get(days.len().saturating_sub(DAYS)..).unwrap_or_default()
}

fn daily_table(days: &[Day]) -> Markup {
    let days = recent_days(days);
    let size = |size: Option<u64>| size.map_or("–".to_owned(), bytes);
    let most = days.iter().map(|day| day.new_bytes).max().unwrap_or(0).max(1);
    let row = |day: &Day| {
        vec![
            html! { (day.day) },
            html! { (group_digits(i64::try_from(day.bases).unwrap_or(i64::MAX))) },
            html! { meter min="0" max=(most) value=(day.new_bytes) aria-label="Data added" {} " " (bytes(day.new_bytes)) },
            html! { (bytes(day.size)) },
            html! { (size(day.stored)) },
            html! { (size(day.dead)) },
        ]
    };
    let head =
        ["Day", "Base backups", "Data added", "Cluster data size", "Stored size", "Unused data"];
    html! { @if !days.is_empty() { (table("Base backups and storage per day", &head, days.iter().rev().map(row).collect())) } }
}
