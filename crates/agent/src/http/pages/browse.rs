//! Pages for browsing a backup: its keys, their values and history, and the differences between two
//! times.

use super::candidates::candidate_links;
use super::parts::{absolute_time, command, table, warning_list};
use super::{Page, Part};
use crate::http::Server;
use crate::http::browse::{
    AT, ArchiveBrowser, FROM, KUBERNETES_PREFIX, PointFields, TO, in_chosen_history,
    parse_object_key, parse_output,
};
use crate::http::request::ApiRequest;
use crate::http::response::Reply;
use crate::text::{bytes, format_rfc3339, group_digits};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use maud::{Markup, html};
use rekindle_config::Role;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::{count, truncate};
use rekindle_protocol::diagnostics::CommandFailure;
use rekindle_protocol::jobs::browse::{
    Change, Difference, Differences, History, Key, Keys, Prefix, Prefixes, Sum, Version,
};
use serde_json::Value;

/// Maximum number of keys listed in a comparison. The totals still cover all keys.
const LISTED_KEYS_MAX: usize = 500;
/// Maximum number of characters shown of a changed value.
const VALUE_CHARS_MAX: usize = 300;

/// Renders the keys and sub-prefixes under a prefix.
pub(in crate::http) fn browse(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let prefix = request.field("prefix").unwrap_or_default();
    let found =
        ArchiveBrowser::new(server, request).and_then(|browser| prefix_contents(&browser, prefix));
    let html = html! {
        h1 { "Backup contents" }
        (time_form(request, "inside", ("prefix", prefix)))
        (breadcrumbs(request, prefix))
        (found.or_else(|reply| inline_error(request, AT, reply))?)
    };
    Ok(page(request, "Backup contents", html))
}

/// Renders a key's value and its history.
pub(in crate::http) fn value(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let key = request
        .field("key")
        .ok_or_else(|| Reply::error(400, "missing parameter: key", "set `key` to an etcd key"))?;
    let browser = ArchiveBrowser::new(server, request)?;
    let may = request.principal.has_role(Role::SeeSecrets);
    let is_shown = request.field("secrets") == Some("shown");
    // A point that a restore refuses can still be inspected, but gets no command.
    let (resolved, pinned) = browser.pin().ok().unzip();
    let archive = browser.archive.clone();
    let exact = ArchiveBrowser { server, request: pinned.as_ref().unwrap_or(request), archive };
    let value = exact.value(key).map(|value| html! { pre tabindex="0" { (value) } });
    let is_restorable = resolved.is_some() && value.is_ok();
    let is_ambiguous = value.as_ref().is_err_and(|reply| ambiguity(reply).is_some());
    let history = browser.history(key).and_then(|it| parse_output::<History>(&it));
    let history = history.map(|history| versions(request, key, &history));
    let name = parse_object_key(key).map(|it| match it.namespace {
        Some(namespace) => format!("{}/{} in {namespace}", it.resource, it.name),
        None => format!("{}/{}", it.resource, it.name),
    });
    let html = html! {
        h1 { (name.as_deref().unwrap_or(key)) }
        (time_form(request, "value", ("key", key)))
        (breadcrumbs(request, key))
        @if let Some(resolved) = &resolved { (warning_list(&resolved.warnings)) }
        (value.or_else(|reply| inline_error(request, AT, reply))?)
        @if may && !is_shown {
            p { a .button href=(link(request, "value", &[("key", key), ("secrets", "shown")])) { "Show secret values" } }
        }
        @if is_restorable { (put_back_command(server, &exact, key)?) }
        @if !is_ambiguous { (history.or_else(|reply| inline_error(request, AT, reply))?) }
    };
    Ok(page(request, "Backup contents", html))
}

/// Renders the differences between two points in time.
pub(in crate::http) fn differences(server: &Server, request: &ApiRequest) -> Result<Page, Reply> {
    let prefix = request.field("prefix").unwrap_or_default();
    let (from, to) = (request.time("from")?, request.time("to")?);
    let found = ArchiveBrowser::new(server, request).and_then(|browser| {
        let found = match browser.differences(prefix) {
            Err(reply) if ambiguity(&reply).is_some() || reply.is_bad_request() => {
                return Err(reply);
            }
            found => found.and_then(|it| Ok(differences_section(request, &parse_output(&it)?))),
        };
        let inline = |reply| inline_error(request, FROM, reply);
        Ok(html! {
            (super::period::writes(server, &browser, prefix).or_else(inline)?)
            @if request.field("namespace").is_none() { (found.or_else(inline)?) }
        })
    });
    let field =
        |at: Option<jiff::Timestamp>| at.map(|at| at.strftime("%Y-%m-%dT%H:%M:%S").to_string());
    let html = html! {
        h1 { "Changes between two times" }
        form method="get" {
            (archive(request))
            div { label for="from" { "From (UTC)" } input #from type="datetime-local" step="1" name="from" required value=[field(from)]; }
            div { label for="to" { "To (UTC, default: newest)" } input #to type="datetime-local" step="1" name="to" value=[field(to)]; }
            div { label for="prefix" { "Key prefix" } input #prefix name="prefix" value=(prefix); }
            div { label for="namespace" { "Namespace" } input #namespace name="namespace" value=[request.field("namespace")]; }
            button { "Compare" }
        }
        @if from.is_some() { (found.or_else(|reply| inline_error(request, ambiguous_end(server, request, &reply), reply))?) } @else { p { "Choose the start time of the comparison." } }
    };
    Ok(page(request, "Changes", html))
}

/// Explains how to enable the pages that read backups, which only configured users may see.
pub(in crate::http) fn browsing_disabled(
    server: &Server,
    request: &ApiRequest,
) -> Result<Reply, Reply> {
    if server.settings.remote_agents.is_none() {
        server.with_cluster(request, |_, _| ())?;
    }
    let html = html! {
        section .verdict .unknown {
            h1 { "Add a user to see inside backups" }
            p { "Backup contents, changes, and the plans of restores and prunes are shown only to \
                 users who sign in, because any process on this host can open the dashboard. No \
                 user is configured." }
            h2 { "1. Create a token" }
            (command(&ShellCommand::new("openssl").args(["rand", "-hex", "24"])))
            h2 { "2. Add a user to " code { (server.settings.config.display()) } }
            pre tabindex="0" { "http:\n  access:\n  - {name: admin, token: TOKEN}" }
            p { "To keep the token out of the configuration, write it to a file and use "
                code { "token: 'file:PATH'" } ". An encrypted archive also needs its private key in "
                code { "identityFiles" } "." }
            h2 { "3. Reload the agent, then sign in with the token" }
            (command(&ShellCommand::new("systemctl").args(["reload", "rekindle"])))
            p { "Without systemd, send SIGHUP to the agent. From then on, the whole dashboard and \
                 its API require a token. Only " code { "/metrics" } " and " code { "/healthz" } " stay open." }
        }
    };
    Ok(super::render_page(server, request, page(request, "Backup contents", html)))
}

fn page(request: &ApiRequest, what: &str, html: Markup) -> Page {
    let title = format!("{what} of {}", request.cluster.as_deref().unwrap_or_default());
    Page { title, tab: Some("/inside"), parts: vec![Part { id: "inside", html }] }
}

/// Renders an error inside the page, so that the user can still change the selection. A bad request
/// is passed on as a separate error page. If the restore point in `fields` is ambiguous, renders
/// links to the candidates instead.
pub(super) fn inline_error(
    request: &ApiRequest,
    fields: PointFields,
    reply: Reply,
) -> Result<Markup, Reply> {
    if let Some(failure) = ambiguity(&reply) {
        return Ok(candidate_links(request, fields.point, &failure.candidates));
    }
    match reply.as_error() {
        Some(fault) if !reply.is_bad_request() => Ok(html! {
            section .verdict .unknown { h2 { (super::parts::capitalize(&fault.error)) } p { (fault.remedy) } }
        }),
        _ => Err(reply),
    }
}

fn ambiguity(reply: &Reply) -> Option<&CommandFailure> {
    reply.as_error()?.ambiguity.as_deref()
}

/// The end of a comparison that an error concerns.
fn ambiguous_end(server: &Server, request: &ApiRequest, reply: &Reply) -> PointFields {
    let from = ArchiveBrowser::new(server, request).and_then(|browser| browser.source(FROM)).ok();
    if ambiguity(reply).is_some_and(|failure| failure.path.as_deref() == from.as_deref()) {
        FROM
    } else {
        TO
    }
}

/// Builds a link to another contents page. It keeps the selected archive, and the selected restore
/// point unless `fields` has a time.
fn link(request: &ApiRequest, page: &str, fields: &[(&str, &str)]) -> String {
    let mut link = form_urlencoded::Serializer::new(format!("{page}?"));
    let has_time = fields.iter().any(|(name, _)| *name == AT.time);
    let kept: &[&str] = if has_time { &["archive"] } else { &["archive", AT.time, AT.point] };
    for name in kept {
        if let Some(value) = request.field(name) {
            link.append_pair(name, value);
        }
    }
    link.extend_pairs(fields.iter().filter(|(_, value)| !value.is_empty()));
    link.finish()
}

fn archive(request: &ApiRequest) -> Markup {
    html! { @if let Some(archive) = request.field("archive") { input type="hidden" name="archive" value=(archive); } }
}

/// Renders the form for selecting a point in time.
fn time_form(request: &ApiRequest, page: &str, kept: (&str, &str)) -> Markup {
    let at = request.time("at").ok().flatten();
    let chosen = request.field(AT.point);
    let value = at.map(|at| at.strftime("%Y-%m-%dT%H:%M:%S").to_string());
    html! {
        form method="get" {
            (archive(request))
            input type="hidden" name=(kept.0) value=(kept.1);
            div { label for="at" { "Time (UTC)" } input #at type="datetime-local" step="1" name="at" value=[value]; }
            button { "Show" }
            @if let Some(chosen) = chosen { span .quiet { "Showing " code { (chosen) } } }
            @if let Some(at) = at {
                a .button href=(link(request, page, &[kept, ("at", "")])) { "Show newest" }
                a .button href=(link(request, "changes", &[("at", ""), ("from", &at.to_string()), (FROM.point, chosen.unwrap_or_default())])) { "Show changes since this time" }
            }
        }
    }
}

/// Renders breadcrumbs that link to each prefix of `key`.
fn breadcrumbs(request: &ApiRequest, key: &str) -> Markup {
    // A leading slash belongs to the first component.
    let ends = key.match_indices('/').map(|(at, _)| at + 1).filter(|end| *end > 1);
    let (mut parts, mut begin) = (Vec::new(), 0);
    for end in ends {
        parts.extend(key.get(..end).zip(key.get(begin..end)));
        begin = end;
    }
    html! {
        nav .path aria-label="Prefix" {
            a href=(link(request, "inside", &[])) { "All keys" }
            @for (prefix, part) in parts {
                " " a href=(link(request, "inside", &[("prefix", prefix)])) { (part) }
            }
            @if let Some(last) = key.get(begin..).filter(|last| !last.is_empty()) { " " strong { (last) } }
        }
    }
}

fn prefix_contents(browser: &ArchiveBrowser<'_>, prefix: &str) -> Result<Markup, Reply> {
    let found: Prefixes = parse_output(&browser.prefixes(prefix)?)?;
    let (own, mut deeper): (Vec<_>, Vec<_>) =
        found.levels.into_iter().partition(|it| it.depth == 0);
    let all = own.iter().map(|it| it.keys).sum::<u64>();
    let is_deeper = deeper.iter().map(|it| it.keys).sum::<u64>() >= all;
    deeper.sort_by(|one, other| one.prefix.cmp(&other.prefix));
    let keys = if is_deeper { None } else { Some(parse_output::<Keys>(&browser.keys(prefix)?)?) };
    let request = browser.request;
    Ok(html! {
        p .quiet { (count(all, "key")) " at revision " (group_digits(found.revision)) " in archive " code { (browser.archive.place) } }
        @if !deeper.is_empty() { (prefixes(request, prefix, &deeper)) }
        @if let Some(keys) = keys { (keys_table(request, prefix, &keys)) }
    })
}

fn prefixes(request: &ApiRequest, top: &str, found: &[Prefix]) -> Markup {
    let most = found.iter().map(|it| it.bytes).max().unwrap_or(1).max(1);
    let row = |it: &Prefix| {
        let name = it.prefix.strip_prefix(top).unwrap_or(&it.prefix);
        vec![
            html! { a href=(link(request, "inside", &[("prefix", &it.prefix)])) { (name) } },
            html! { (group_digits(i64::try_from(it.keys).unwrap_or(i64::MAX))) },
            html! { meter min="0" max=(most) value=(it.bytes) aria-label="Size" {} " " (bytes(it.bytes)) },
        ]
    };
    table("Sub-prefixes", &["Prefix", "Keys", "Size"], found.iter().map(row).collect())
}

fn keys_table(request: &ApiRequest, top: &str, keys: &Keys) -> Markup {
    let row = |key: &Key| {
        let name = STANDARD.decode(&key.key).unwrap_or_default();
        let below = name.strip_prefix(top.as_bytes()).unwrap_or(&name);
        if below.contains(&b'/') {
            return None;
        }
        let shown = below.escape_ascii().to_string();
        let name = match str::from_utf8(&name) {
            Ok(name) => html! {
                a href=(link(request, "value", &[("key", name)])) { (name.strip_prefix(top).unwrap_or(name)) }
            },
            // A key that is not valid UTF-8 cannot be passed as a parameter, so it gets no link.
            Err(_) => html! { (shown) },
        };
        Some(vec![
            name,
            html! { (bytes(key.bytes)) },
            html! { (group_digits(key.version)) },
            html! { (group_digits(key.mod_revision)) },
        ])
    };
    let head = ["Key", "Size", "Version", "Last modified (revision)"];
    let rows: Vec<_> = keys.kvs.iter().filter_map(row).collect();
    html! {
        @if !rows.is_empty() { (table("Keys", &head, rows)) }
        @if keys.more { p .quiet { "Only the first " (count(keys.kvs.len(), "key")) " are listed. Use a longer prefix to see \
                                                                                            the others." } }
    }
}

/// Renders the command that restores a Kubernetes object.
fn put_back_command(
    server: &Server,
    browser: &ArchiveBrowser<'_>,
    key: &str,
) -> Result<Markup, Reply> {
    let Some(object) = parse_object_key(key) else { return Ok(html! {}) };
    let group = object.group.map(|group| format!(".{group}")).unwrap_or_default();
    let name = format!("{}{group}/{}", object.resource, object.name);
    let source = browser.source(AT)?;
    let put_back = ShellCommand::rekindle("put-back").location(source).location(name);
    let put_back =
        put_back.optional_flag("-n", object.namespace).flag("--etcd-prefix", KUBERNETES_PREFIX);
    let typed =
        server.suggest(browser.request, |it| Some(it.reading(&browser.archive, put_back)))?;
    Ok(html! { @if let Some(typed) = typed {
        h2 { "Restore this version" }
        p .quiet { "The command prints its plan and asks for confirmation." }
        (command(&typed))
    } })
}

fn versions(request: &ApiRequest, key: &str, history: &History) -> Markup {
    let then = |version: &Version| match (version.timestamp(), &*version.time_is) {
        (Some(at), "seen") => absolute_time(at),
        (Some(at), "reckoned") => html! { "about " (absolute_time(at)) },
        (Some(at), _) => html! { "before " (absolute_time(at)) },
        (None, _) => html! { "–" },
    };
    let what = |version: &Version| match (
        version.deleted,
        version.version,
        version.changes.as_deref().unwrap_or_default(),
    ) {
        (true, ..) => html! { strong { "Deleted" } },
        (_, Some(1), _) => html! { strong { "Created" } },
        (.., []) => html! { "Rewritten with the same value" },
        (.., changes) => html! { ul .changes { @for it in changes { li { (change(it)) } } } },
    };
    let row = |version: &Version| {
        let at = version.timestamp().filter(|_| !version.deleted).map(|at| {
            // Times are truncated to seconds, so link to the next second, in which the version
            // existed.
            format_rfc3339(at.checked_add(jiff::SignedDuration::from_secs(1)).unwrap_or(at))
        });
        // The next version may be from the same second, so use the revision if the log has it.
        let revision = (version.time_is == "seen").then(|| version.revision.to_string());
        let position = revision.as_ref().or(at.as_ref());
        let point =
            position.and_then(|position| in_chosen_history(request, position)).or(revision.clone());
        vec![
            then(version),
            html! { (group_digits(version.revision)) },
            what(version),
            html! { @if let Some(at) = at { a href=(link(request, "value", &[("key", key), ("at", &at), (AT.point, &point.unwrap_or_default())])) { "View this version" } } },
        ]
    };
    let rows = history.versions.iter().rev().map(row).collect();
    table("Key versions, newest first", &["Time", "Revision", "Change", "Value"], rows)
}

fn change(change: &Change) -> Markup {
    let value = |value: &Option<Value>| match value {
        None => html! { em { "not set" } },
        Some(Value::String(text)) => html! { code { (truncate(text, VALUE_CHARS_MAX)) } },
        Some(value) => html! { code { (truncate(&value.to_string(), VALUE_CHARS_MAX)) } },
    };
    html! {
        @if !change.field.is_empty() { (change.field) ": " }
        (value(&change.before)) " → " (value(&change.after))
    }
}

/// The label for a `change` value of `rekindle diff`.
fn change_label(change: &str) -> &str {
    match change {
        "added" => "Created",
        "removed" => "Deleted",
        "changed" => "Modified",
        other => other,
    }
}

fn differences_section(request: &ApiRequest, found: &Differences) -> Markup {
    if found.keys.is_empty() {
        return html! { p { strong { "No keys differ." } } };
    }
    let sum = |group: &Sum| {
        let what = match (
            &group.resource,
            group.namespace.as_ref().and_then(Option::as_ref),
            &group.prefix,
        ) {
            (Some(resource), Some(namespace), _) => format!("{resource} in {namespace}"),
            (Some(resource), None, _) => resource.clone(),
            (None, _, prefix) => {
                prefix.clone().filter(|group| !group.is_empty()).unwrap_or("other keys".to_owned())
            }
        };
        let number = |group: u64| html! { @if group == 0 { "–" } @else { (group_digits(i64::try_from(group).unwrap_or(i64::MAX))) } };
        vec![
            html! { (what) },
            number(group.totals.added),
            number(group.totals.removed),
            number(group.totals.changed),
        ]
    };
    let row = |it: &Difference| {
        let end = if it.change == "removed" { FROM } else { TO };
        let [at, point] = [end.time, end.point].map(|name| request.field(name).unwrap_or_default());
        vec![
            html! { (change_label(&it.change)) },
            html! { a href=(link(request, "value", &[("key", &it.key), ("at", at), (AT.point, point)])) { (it.key) } },
        ]
    };
    let [from, to] = found.revisions.map(group_digits);
    html! {
        p .quiet { "Changes from revision " (from) " to " (to) }
        (table("Summary", &["Resource or prefix", "Created", "Deleted", "Modified"], found.sums.iter().map(sum).collect()))
        (table("Changed keys", &["Change", "Key"], found.keys.iter().take(LISTED_KEYS_MAX).map(row).collect()))
        @if found.keys.len() > LISTED_KEYS_MAX { p .quiet { "Only the first " (LISTED_KEYS_MAX) " keys are listed." } }
    }
}
