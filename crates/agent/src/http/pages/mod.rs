//! Server-rendered dashboard pages. `style.css` styles them and `script.js` adds live updates. All
//! content is available without JavaScript.

mod cluster;
mod fleet;
mod inside;
mod parts;
mod plans;
mod records;
mod storage;
mod timeline;

pub(super) use cluster::{cluster, members, run};
pub(super) use fleet::first;
pub(super) use inside::{differences, inside, value};
pub(super) use plans::{prune_plan, restore_plan};
pub(super) use records::{drills, records};
pub(super) use storage::storage;
pub(super) use timeline::points;

use super::Server;
use super::access::COOKIE;
use super::asked::Asked;
use super::reply::{Fault, Reply};
use crate::words::iso;
use axum::http::header;
use maud::{DOCTYPE, Markup, html};
use std::sync::LazyLock;
use std::time::Instant;

const STYLE: &str = include_str!("../style.css");
const SCRIPT: &str = include_str!("../script.js");
const ICON: &str = include_str!("../icon.svg");

/// Digest of the static assets. Added to their URLs, so that browsers do not use cached assets of
/// another version.
static EDITION: LazyLock<String> = LazyLock::new(|| digest(&[STYLE, SCRIPT, ICON].concat()));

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
    ("/records", "Job history"),
    ("/drills", "Drills"),
    ("/members", "Members"),
    ("/storage", "Storage"),
];

/// Renders a complete page with its header and footer.
pub(super) fn whole(server: &Server, asked: &Asked, page: Page) -> Reply {
    let known: Vec<_> = page.parts.iter().map(Part::digest).collect();
    let mut live = form_urlencoded::Serializer::new("/live?".to_owned());
    let fields = asked.fields.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    let of = if query.is_empty() { asked.path.clone() } else { format!("{}?{query}", asked.path) };
    live.append_pair("of", &of);
    live.append_pair("drawn", &asked.drawn.to_string());
    live.append_pair("known", &known.join("."));
    let others = asked.is_of_many || server.shared.board().clusters.len() != 1;
    Reply::html(frame(
        &page.title,
        Some(&live.finish()),
        html! {
            header {
                div .bar {
                    a .mark href="/" { "Rekindle" }
                    @if let Some(name) = &asked.cluster {
                        @if others { a .up href="/" { "All clusters" } }
                        span .where { (name) }
                    }
                    span .space {}
                    span #connection .quiet role="status" { "Agent host: " (server.settings.host) }
                    @if let Some(name) = &asked.who.name {
                        form method="post" action="/sign-out" {
                            button .plain { "Sign out " (name) }
                        }
                    }
                }
                @if let (Some(name), Some(tab)) = (&asked.cluster, page.tab) {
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
                "All times are UTC. Page loaded at " time datetime=(iso(asked.drawn)) { (crate::words::moment(asked.drawn)) } ". "
                a href="/api/openapi.json" { "API" } " · " a href="/metrics" { "Metrics" }
            }
        },
    ))
}

fn frame(title: &str, live: Option<&str>, body: Markup) -> Markup {
    let edition = &*EDITION;
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Rekindle" }
                link rel="icon" href={ "/assets/icon.svg?" (edition) };
                link rel="stylesheet" href={ "/assets/style.css?" (edition) };
                script src={ "/assets/script.js?" (edition) } defer {}
            }
            body data-live=[live] {
                a .skip href="#main" { "Skip to content" }
                (body)
            }
        }
    }
}

/// Renders an error page.
pub(super) fn fault(status: u16, fault: &Fault) -> Markup {
    let body = html! {
        main #main .alone {
            p .quiet { "Rekindle · " (status) }
            h1 { (parts::said(&fault.error)) }
            p { (parts::said(&fault.remedy)) }
            p { a href="/" { "Back to the overview" } }
        }
    };
    frame(&fault.error, None, body)
}

/// Renders the sign-in form.
pub(super) fn sign_in(next: &str, was_wrong: bool) -> Markup {
    let body = html! {
        main #main .alone {
            p .quiet { "Rekindle" }
            h1 { "Sign in" }
            @if was_wrong { p .wrong role="alert" { "Invalid token." } }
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
    frame("Sign in", None, body)
}

pub(super) fn sign_in_page(_: &Server, asked: &Asked) -> Result<Reply, Reply> {
    Ok(Reply::html(sign_in(next(asked), false)))
}

/// Returns the path to redirect to after sign-in. Only local paths are accepted, to prevent an open
/// redirect.
fn next(asked: &Asked) -> &str {
    let is_own =
        |next: &&str| next.starts_with('/') && !next.starts_with("//") && !next.contains('\\');
    asked.field("next").filter(is_own).unwrap_or("/")
}

pub(super) fn begin_session(server: &Server, asked: &Asked) -> Result<Reply, Reply> {
    let now = Instant::now();
    let who = server.rules().of_token(asked.field("token").unwrap_or_default());
    let Some(name) = who.and_then(|who| who.name) else {
        server.say_wrong(asked.from, now);
        return Ok(Reply::html(sign_in(next(asked), true)).with_status(401));
    };
    let secret = super::locked(&server.sessions).begin(&name, now).ok_or_else(Reply::broken)?;
    let text = format!("user {name} at {} signed in", asked.from);
    server.say(crate::guard::Level::Info, None, text);
    Ok(Reply::go(next(asked)).with(header::SET_COOKIE, cookie(&secret, asked.has_tls)))
}

pub(super) fn end_session(server: &Server, asked: &Asked) -> Result<Reply, Reply> {
    super::locked(&server.sessions).end(asked.cookie.as_deref().unwrap_or_default());
    let gone = format!("{}; Max-Age=0", cookie("", asked.has_tls));
    Ok(Reply::go("/").with(header::SET_COOKIE, gone))
}

fn cookie(secret: &str, has_tls: bool) -> String {
    let secure = if has_tls { "; Secure" } else { "" };
    format!("{COOKIE}={secret}; Path=/; HttpOnly; SameSite=Strict{secure}")
}

/// Serves a static asset. It can be cached indefinitely, because its URL changes with its content.
fn asset(kind: &'static str, text: &'static str) -> Result<Reply, Reply> {
    Ok(Reply::bytes(kind, text).with(header::CACHE_CONTROL, "public, max-age=31536000, immutable"))
}

pub(super) fn style(_: &Server, _: &Asked) -> Result<Reply, Reply> {
    asset("text/css; charset=utf-8", STYLE)
}

pub(super) fn script(_: &Server, _: &Asked) -> Result<Reply, Reply> {
    asset("text/javascript; charset=utf-8", SCRIPT)
}

pub(super) fn icon(_: &Server, _: &Asked) -> Result<Reply, Reply> {
    asset("image/svg+xml", ICON)
}
