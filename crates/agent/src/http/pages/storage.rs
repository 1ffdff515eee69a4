//! The Storage page: size and daily growth of each archive.

use super::super::Server;
use super::super::api::{self, Day, StorageView};
use super::chart::{TimeAxis, Unit, chart};
use super::parts::{command, table};
use super::{Page, Part};
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::text::{bytes, group_digits};
use jiff::Timestamp;
use maud::{Markup, html};
use rekindle_os::command::ShellCommand;

/// Number of days in the chart and the table.
const DAYS: usize = 31;
const DAY_SECONDS: i64 = 86_400;

pub(in super::super) fn storage(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let views = api::storage_views(server, request)?;
    let name = request.cluster.clone().unwrap_or_default();
    let html = html! {
        h1 { "Storage" }
        @if views.is_empty() { p { "No archive has been listed yet. If an archive is unreachable, \
                                    the Overview page shows the error." } }
        @for view in &views {
            (archive(view, server.suggest(request, |it| it.on_archive("archive stats", &view.archive))?))
        }
    };
    let parts = vec![Part { id: "storage", html }];
    Ok(Page { title: format!("Storage of {name}"), tab: Some("/storage"), parts })
}

fn archive(view: &StorageView, stats: Option<ShellCommand>) -> Markup {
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
            @if let Some(stats) = &stats { (command(stats)) }
        }
    }
}

/// Renders the stored bytes, the unused bytes and the cluster's data size of each day.
fn usage_chart(days: &[Day]) -> Markup {
    let series = |value: fn(&Day) -> Option<u64>| -> Vec<_> {
        let point = |day: &Day| {
            let midnight: Timestamp = format!("{}T00:00:00Z", day.day).parse().ok()?;
            Some((midnight.as_second(), value(day)?))
        };
        recent_days(days).iter().filter_map(point).collect()
    };
    let size = series(|day| Some(day.size));
    let [(from, _), .., (to, _)] = *size else { return html! {} };
    let (stored, unused) = (series(|day| day.stored), series(|day| day.dead));
    let lines = [
        ("Stored size", &*stored),
        ("Data that no restore point uses (estimate)", &*unused),
        ("Cluster data size before compression", &*size),
    ];
    chart("Archive size per day", Unit::Bytes, TimeAxis { from, to, step: DAY_SECONDS }, &lines)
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
