//! Server-rendered dashboard pages. `style.css` styles them and `script.js` adds live updates. All
//! content is available without JavaScript.

mod activity;
mod browse;
mod candidates;
mod chart;
mod cluster;
mod fleet;
mod outage;
mod parts;
mod period;
mod plans;
mod records;
mod storage;
mod timeline;
mod trends;

pub(super) use browse::{browse, browsing_disabled, differences, value};
pub(super) use cluster::{cluster, members, run};
pub(super) use fleet::index;
pub(super) use plans::{prune_plan, restore_plan};
pub(super) use records::{drills, records};
pub(super) use storage::storage;
pub(super) use timeline::points;

use super::Server;
use super::auth::COOKIE;
use super::request::ApiRequest;
use super::response::{Fault, Reply};
use crate::text::format_rfc3339;
use axum::http::header;
use maud::{DOCTYPE, Markup, html};
use std::sync::LazyLock;
use std::time::Instant;

const STYLE: &str = include_str!("../style.css");
const SCRIPT: &str = include_str!("../script.js");
const ICON: &str = include_str!("../icon.svg");

/// Digest of the static assets. Added to their URLs, so that browsers do not use cached assets of
/// another version.
static ASSET_VERSION: LazyLock<String> = LazyLock::new(|| digest(&[STYLE, SCRIPT, ICON].concat()));

/// The content of a page, without the header and footer.
pub(super) struct Page {
    /// Title of the browser tab.
    pub(super) title: String,
    /// Path of the active entry in [`TABS`]. `None` if the page does not belong to a cluster.
    pub(super) tab: Option<&'static str>,
    /// Sections of the page, from top to bottom.
    pub(super) parts: Vec<Part>,
}

/// A section of a page that live updates replace independently.
pub(super) struct Part {
    pub id: &'static str,
    pub html: Markup,
}

impl Part {
    pub(super) fn digest(&self) -> String {
        digest(&self.html.0)
    }
}

fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex().chars().take(12).collect()
}

/// A cluster's tabs: the path suffix and the label of each.
const TABS: [(&str, &str); 7] = [
    ("", "Overview"),
    ("/points", "Restore points"),
    ("/inside", "Contents"),
    ("/records", "Job runs"),
    ("/drills", "Drills"),
    ("/members", "Members"),
    ("/storage", "Storage"),
];

/// Renders a complete page with its header and footer.
pub(super) fn render_page(server: &Server, request: &ApiRequest, page: Page) -> Reply {
    let known: Vec<_> = page.parts.iter().map(Part::digest).collect();
    let mut live = form_urlencoded::Serializer::new("/live?".to_owned());
    let fields = request.fields.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    let of =
        if query.is_empty() { request.path.clone() } else { format!("{}?{query}", request.path) };
    live.append_pair("of", &of);
    live.append_pair("drawn", &request.rendered_at.to_string());
    live.append_pair("known", &known.join("."));
    let others = request.is_proxied || server.shared.lock().clusters.len() != 1;
    Reply::html(html_document(
        &page.title,
        Some(&live.finish()),
        html! {
            header {
                div .bar {
                    a .mark href="/" { "Rekindle" }
                    @if let Some(name) = &request.cluster {
                        @if others { a .up href="/" { "All clusters" } }
                        span .where { (name) }
                    }
                    span .space {}
                    span #connection .quiet role="status" { "Agent host: " (server.settings.host) }
                    @if let Some(name) = &request.principal.name {
                        form method="post" action="/sign-out" {
                            button .plain { "Sign out " (name) }
                        }
                    }
                }
                @if let (Some(name), Some(tab)) = (&request.cluster, page.tab) {
                    nav aria-label="Cluster" { ul {
                        @for (path, word) in TABS {
                            li { a href={ "/clusters/" (name) (path) } aria-current=[(path == tab).then_some("page")] { (word) } }
                        }
                    } }
                }
            }
            main #main tabindex="-1" {
                @for part in &page.parts { div .part id=(part.id) { (part.html) } }
            }
            footer {
                "All times are UTC. Page loaded at " time datetime=(format_rfc3339(request.rendered_at)) { (crate::text::format_utc(request.rendered_at)) } ". "
                a href="/api/openapi.json" { "API" } " · " a href="/metrics" { "Metrics" }
            }
        },
    ))
}

fn html_document(title: &str, live: Option<&str>, body: Markup) -> Markup {
    let asset_version = &*ASSET_VERSION;
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Rekindle" }
                link rel="icon" href={ "/assets/icon.svg?" (asset_version) };
                link rel="stylesheet" href={ "/assets/style.css?" (asset_version) };
                script src={ "/assets/script.js?" (asset_version) } defer {}
            }
            body data-live=[live] {
                a .skip href="#main" { "Skip to content" }
                (body)
            }
        }
    }
}

/// Renders an error page.
pub(super) fn error_page(status: u16, fault: &Fault) -> Markup {
    let body = html! {
        main #main .alone {
            p .quiet { "Rekindle · " (status) }
            h1 { (parts::capitalize(&fault.error)) }
            p { (parts::capitalize(&fault.remedy)) }
            p { a href="/" { "Back to the overview" } }
        }
    };
    html_document(&fault.error, None, body)
}

/// Renders the sign-in form.
pub(super) fn sign_in(next: &str, was_rejected: bool) -> Markup {
    let body = html! {
        main #main .alone {
            p .quiet { "Rekindle" }
            h1 { "Sign in" }
            @if was_rejected { p .wrong role="alert" { "Invalid token." } }
            form method="post" action="/sign-in" {
                input type="hidden" name="next" value=(next);
                div { label for="token" { "Token" }
                    input #token type="password" name="token" autocomplete="current-password" required; }
                button { "Sign in" }
            }
            p .quiet {
                "Tokens are set in " code { "http.access" } " in the agent's configuration. The \
                                                             Kubernetes operator stores its token in \
                                                             the Secret "
                code { "rekindle-access" } "."
            }
        }
    };
    html_document("Sign in", None, body)
}

pub(super) fn sign_in_page(_: &Server, request: &ApiRequest) -> Result<Reply, Reply> {
    Ok(Reply::html(sign_in(next(request), false)))
}

/// Returns the path to redirect to after sign-in. Only local paths are accepted, to prevent an open
/// redirect.
fn next(request: &ApiRequest) -> &str {
    let is_own = |next: &&str| {
        next.starts_with('/') && !next.starts_with("//") && !next.contains(['\\', '\t'])
    };
    request.field("next").filter(is_own).unwrap_or("/")
}

pub(super) fn start_session(server: &Server, request: &ApiRequest) -> Result<Reply, Reply> {
    let now = Instant::now();
    let token = request.field("token").unwrap_or_default();
    let who = server.rules().user_for_token(token);
    let Some(name) = who.and_then(|who| who.name) else {
        server.log_bad_token(request.peer_ip, now);
        return Ok(Reply::html(sign_in(next(request), true)).with_status(401));
    };
    let secret = server.sessions.lock().start(token, now).ok_or_else(Reply::internal_error)?;
    let text = format!("user {name} at {} signed in", request.peer_ip);
    server.log(crate::log::Level::Info, None, text);
    Ok(Reply::redirect(next(request))
        .with_header(header::SET_COOKIE, cookie(&secret, request.has_tls)))
}

pub(super) fn end_session(server: &Server, request: &ApiRequest) -> Result<Reply, Reply> {
    server.sessions.lock().end(request.cookie.as_deref().unwrap_or_default());
    let gone = format!("{}; Max-Age=0", cookie("", request.has_tls));
    Ok(Reply::redirect("/").with_header(header::SET_COOKIE, gone))
}

fn cookie(secret: &str, has_tls: bool) -> String {
    let secure = if has_tls { "; Secure" } else { "" };
    format!("{COOKIE}={secret}; Path=/; HttpOnly; SameSite=Strict{secure}")
}

/// Serves a static asset. It can be cached indefinitely, because its URL changes with its content.
fn asset(kind: &'static str, text: &'static str) -> Result<Reply, Reply> {
    Ok(Reply::bytes(kind, text)
        .with_header(header::CACHE_CONTROL, "public, max-age=31536000, immutable"))
}

pub(super) fn style(_: &Server, _: &ApiRequest) -> Result<Reply, Reply> {
    asset("text/css; charset=utf-8", STYLE)
}

pub(super) fn script(_: &Server, _: &ApiRequest) -> Result<Reply, Reply> {
    asset("text/javascript; charset=utf-8", SCRIPT)
}

pub(super) fn icon(_: &Server, _: &ApiRequest) -> Result<Reply, Reply> {
    asset("image/svg+xml", ICON)
}
