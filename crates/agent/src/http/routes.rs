//! The table of all HTTP endpoints.

use super::access::Needs;
use super::asked::Asked;
use super::reply::Reply;
use super::{Server, api, inside, pages};
use crate::config::Role;
use crate::overview::ClusterView;
use axum::http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;

/// HTTP method of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// Reads data. Also matches HEAD.
    Get,
    /// Performs an action.
    Post,
}

impl Verb {
    /// The method name in HTTP.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
        }
    }
}

/// Handler of a route, by how it must be run.
#[derive(Clone, Copy)]
pub(super) enum Call {
    /// Responds immediately from memory.
    Now(fn(&Server, &Asked) -> Result<Reply, Reply>),
    /// Renders a page from memory. Such pages support live updates.
    Page(fn(&Server, &Asked) -> Result<pages::Page, Reply>),
    /// Reads the local disk or an archive, so it runs on a blocking thread.
    Slow(fn(&Server, &Asked) -> Result<Reply, Reply>),
    /// Like `Slow`, but renders a page.
    SlowPage(fn(&Server, &Asked) -> Result<pages::Page, Reply>),
    /// Streams the changes of a page while the client is connected.
    Live,
}

/// Response type of a route, for the OpenAPI description.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    /// JSON with this schema.
    Json(fn(&mut SchemaGenerator) -> Schema),
    /// Text with this media type.
    Text(&'static str),
}

/// An HTTP endpoint.
pub(super) struct Route {
    /// HTTP method of the endpoint.
    pub verb: Verb,
    /// Path pattern, in which `{cluster}` matches a cluster name.
    pub path: &'static str,
    /// Access requirement of the endpoint.
    pub needs: Needs,
    /// One-line summary for the OpenAPI description.
    pub about: &'static str,
    /// Names of the accepted query or form parameters.
    pub fields: &'static [&'static str],
    /// Type of a successful response.
    pub answer: Answer,
    /// Handler of the endpoint.
    pub call: Call,
}

const HTML: Answer = Answer::Text("text/html");

fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

const VIEW: Needs = Needs::Role(Role::View);

const fn open(path: &'static str, about: &'static str, call: Call) -> Route {
    Route { verb: Verb::Get, path, needs: Needs::Open, about, fields: &[], answer: HTML, call }
}

const fn page(
    path: &'static str,
    about: &'static str,
    fields: &'static [&'static str],
    call: Call,
) -> Route {
    Route { verb: Verb::Get, path, needs: VIEW, about, fields, answer: HTML, call }
}

const fn look(
    path: &'static str,
    about: &'static str,
    fields: &'static [&'static str],
    answer: fn(&mut SchemaGenerator) -> Schema,
    call: Call,
) -> Route {
    Route { verb: Verb::Get, path, needs: VIEW, about, fields, answer: Answer::Json(answer), call }
}

const fn anybody(
    verb: Verb,
    path: &'static str,
    about: &'static str,
    fields: &'static [&'static str],
    call: Call,
) -> Route {
    Route { verb, path, needs: Needs::Nobody, about, fields, answer: HTML, call }
}

const fn operate(
    path: &'static str,
    about: &'static str,
    fields: &'static [&'static str],
    answer: Answer,
    call: Call,
) -> Route {
    let needs = Needs::Role(Role::Operate);
    Route { verb: Verb::Post, path, needs, about, fields, answer, call }
}

/// Builds a route that reads backup contents, which only configured users may access.
const fn inside(
    path: &'static str,
    about: &'static str,
    fields: &'static [&'static str],
    answer: Answer,
    call: Call,
) -> Route {
    Route { verb: Verb::Get, path, needs: Needs::Named, about, fields, answer, call }
}

const RECORDS: &[&str] = &["job", "outcome", "from", "to", "limit"];

/// All endpoints of the HTTP server.
pub(super) const ROUTES: &[Route] = &[
    open("/metrics", "Get metrics in the Prometheus text format.", Call::Now(api::metrics)),
    open("/healthz", "Check that the agent is running.", Call::Now(api::healthz)),
    look(
        "/api/v1/status",
        "Get the agent's status and the number of clusters in each state.",
        &[],
        of::<api::Status>,
        Call::Now(api::status),
    ),
    look(
        "/api/v1/clusters",
        "List all clusters, most critical first.",
        &[],
        of::<Vec<ClusterView>>,
        Call::Now(api::clusters),
    ),
    look(
        "/api/v1/clusters/{cluster}",
        "Get the backup status of a cluster.",
        &[],
        of::<ClusterView>,
        Call::Now(api::cluster),
    ),
    look(
        "/api/v1/clusters/{cluster}/points",
        "List an archive's base backups, the time ranges that allow point-in-time recovery, and \
         the gaps between those ranges.",
        &["archive", "from", "to", "limit"],
        of::<api::PointsView>,
        Call::Now(api::points),
    ),
    look(
        "/api/v1/clusters/{cluster}/moment",
        "Get the restore point for a time, and the commands that restore it.",
        &["archive", "at"],
        of::<api::MomentView>,
        Call::Now(api::moment),
    ),
    look(
        "/api/v1/clusters/{cluster}/members",
        "Get the health of the cluster's members.",
        &[],
        of::<api::MembersView>,
        Call::Now(api::members),
    ),
    look(
        "/api/v1/clusters/{cluster}/jobs",
        "List the cluster's scheduled jobs.",
        &[],
        of::<Vec<api::JobView>>,
        Call::Now(api::jobs),
    ),
    look(
        "/api/v1/clusters/{cluster}/storage",
        "Get the storage usage of the cluster's archives.",
        &[],
        of::<Vec<api::StorageView>>,
        Call::Now(api::storage),
    ),
    look(
        "/api/v1/clusters/{cluster}/records",
        "List the job runs that this agent knows of, with their results.",
        RECORDS,
        of::<api::RecordsView>,
        Call::Slow(api::records),
    ),
    look(
        "/api/v1/clusters/{cluster}/drills",
        "List the drills that this agent knows of, with their results.",
        &["outcome", "from", "to", "limit"],
        of::<api::RecordsView>,
        Call::Slow(api::drills),
    ),
    operate(
        "/api/v1/clusters/{cluster}/runs",
        "Run a base backup, snapshot, verification or drill job now.",
        &["job"],
        Answer::Json(of::<api::RunView>),
        Call::Slow(api::run),
    ),
    operate(
        "/clusters/{cluster}/runs",
        "Run a job now from the dashboard.",
        &["job"],
        HTML,
        Call::Slow(pages::run),
    ),
    inside(
        "/api/v1/clusters/{cluster}/prefixes",
        "Get the number and size of the keys under each prefix that ends with a slash.",
        &["archive", "at", "prefix"],
        Answer::Json(of::<inside::Prefixes>),
        Call::Slow(inside::prefixes),
    ),
    inside(
        "/api/v1/clusters/{cluster}/keys",
        "List the keys of a restore point, without values.",
        &["archive", "at", "prefix", "limit"],
        Answer::Json(of::<inside::Keys>),
        Call::Slow(inside::keys),
    ),
    inside(
        "/api/v1/clusters/{cluster}/value",
        "Get a Kubernetes object as YAML, or the value of any key with secrets=shown.",
        &["archive", "at", "key", "secrets"],
        Answer::Text("text/plain"),
        Call::Slow(inside::value),
    ),
    inside(
        "/api/v1/clusters/{cluster}/history",
        "Get the change history of a key.",
        &["archive", "key", "secrets"],
        Answer::Json(of::<inside::History>),
        Call::Slow(inside::history),
    ),
    inside(
        "/api/v1/clusters/{cluster}/changes",
        "List the keys that differ between two points in time.",
        &["archive", "from", "to", "prefix"],
        Answer::Json(of::<inside::Differences>),
        Call::Slow(inside::differences),
    ),
    inside(
        "/api/v1/clusters/{cluster}/restore-plan",
        "Preview a restore without performing it.",
        &["archive", "at"],
        Answer::Text("text/plain"),
        Call::Slow(inside::restore_plan),
    ),
    inside(
        "/api/v1/clusters/{cluster}/prune-plan",
        "Preview the next prune without performing it.",
        &["archive"],
        Answer::Json(of::<inside::PrunePlan>),
        Call::Slow(inside::prune_plan),
    ),
    Route {
        answer: Answer::Text("text/csv"),
        ..page(
            "/api/v1/clusters/{cluster}/records.csv",
            "Download the job history as CSV.",
            RECORDS,
            Call::Slow(api::records_csv),
        )
    },
    look(
        "/api/openapi.json",
        "Get this OpenAPI description.",
        &[],
        of::<Value>,
        Call::Now(api::description),
    ),
    page("/", "Show all clusters, or redirect to the only cluster.", &[], Call::Page(pages::first)),
    page(
        "/clusters/{cluster}",
        "Show the backup status of a cluster.",
        &["asked"],
        Call::Page(pages::cluster),
    ),
    page(
        "/clusters/{cluster}/points",
        "Show the restore points on a time axis.",
        &["archive", "from", "to", "at"],
        Call::Page(pages::points),
    ),
    inside(
        "/clusters/{cluster}/inside",
        "Browse the keys of a restore point.",
        &["archive", "at", "prefix"],
        HTML,
        Call::SlowPage(pages::inside),
    ),
    inside(
        "/clusters/{cluster}/value",
        "Show a key's value at a point in time, and its history.",
        &["archive", "at", "key", "secrets"],
        HTML,
        Call::SlowPage(pages::value),
    ),
    inside(
        "/clusters/{cluster}/changes",
        "Show the keys that differ between two points in time.",
        &["archive", "from", "to", "prefix"],
        HTML,
        Call::SlowPage(pages::differences),
    ),
    inside(
        "/clusters/{cluster}/restore-plan",
        "Show the plan of a restore.",
        &["archive", "at"],
        HTML,
        Call::SlowPage(pages::restore_plan),
    ),
    inside(
        "/clusters/{cluster}/prune-plan",
        "Show the plan of the next prune.",
        &["archive"],
        HTML,
        Call::SlowPage(pages::prune_plan),
    ),
    page(
        "/clusters/{cluster}/records",
        "Show the job history.",
        RECORDS,
        Call::SlowPage(pages::records),
    ),
    page(
        "/clusters/{cluster}/members",
        "Show the health of the members.",
        &[],
        Call::Page(pages::members),
    ),
    page(
        "/clusters/{cluster}/drills",
        "Show drills and their results.",
        &[],
        Call::SlowPage(pages::drills),
    ),
    page(
        "/clusters/{cluster}/storage",
        "Show the storage usage of the archives.",
        &[],
        Call::Page(pages::storage),
    ),
    page("/live", "Stream live updates of a dashboard page.", &["of"], Call::Live),
    anybody(
        Verb::Get,
        "/assets/style.css",
        "Get the dashboard's stylesheet.",
        &[],
        Call::Now(pages::style),
    ),
    anybody(
        Verb::Get,
        "/assets/script.js",
        "Get the script that updates dashboard pages.",
        &[],
        Call::Now(pages::script),
    ),
    anybody(
        Verb::Get,
        "/assets/icon.svg",
        "Get the dashboard's icon.",
        &[],
        Call::Now(pages::icon),
    ),
    anybody(
        Verb::Get,
        "/sign-in",
        "Show the sign-in form.",
        &["next"],
        Call::Now(pages::sign_in_page),
    ),
    anybody(
        Verb::Post,
        "/sign-in",
        "Sign in with a token.",
        &["token", "next"],
        Call::Now(pages::begin_session),
    ),
    anybody(Verb::Post, "/sign-out", "Sign out.", &[], Call::Now(pages::end_session)),
];

/// Finds the route for a request, and the cluster name in its path.
pub(super) fn find(method: &Method, path: &str) -> Result<(&'static Route, Option<String>), Reply> {
    let mut other = None;
    for route in ROUTES {
        let Some(cluster) = matches(route.path, path) else { continue };
        let is_it = match route.verb {
            Verb::Get => method == Method::GET || method == Method::HEAD,
            Verb::Post => method == Method::POST,
        };
        if is_it {
            return Ok((route, cluster.map(str::to_owned)));
        }
        other = Some(route.verb.name());
    }
    Err(match other {
        Some(verb) => {
            let reply = Reply::fault(
                405,
                "this HTTP method is not allowed for the path",
                "see /api/openapi.json for the supported methods",
            );
            reply.with(axum::http::header::ALLOW, verb)
        }
        None => Reply::fault(404, "page not found", "check the URL, or open the dashboard at /"),
    })
}

/// Matches `path` against `pattern`. The inner value is the text that matched `{cluster}`, if the
/// pattern has it.
fn matches<'a>(pattern: &str, path: &'a str) -> Option<Option<&'a str>> {
    let Some((before, behind)) = pattern.split_once("{cluster}") else {
        return (pattern == path).then_some(None);
    };
    let name = path.strip_prefix(before)?.strip_suffix(behind)?;
    (!name.is_empty() && !name.contains('/')).then_some(Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_name_clusters() {
        let found = |path| find(&Method::GET, path).ok().map(|(route, name)| (route.path, name));
        let cluster = Some("prod".to_owned());
        assert_eq!(found("/clusters/prod"), Some(("/clusters/{cluster}", cluster.clone())));
        assert_eq!(found("/clusters/prod/points"), Some(("/clusters/{cluster}/points", cluster)));
        for nothing in ["/clusters/", "/clusters/a/b", "//", "", "/clusters//points", "/Metrics"] {
            assert_eq!(found(nothing), None, "{nothing}");
        }
        assert!(find(&Method::DELETE, "/").is_err() && find(&Method::HEAD, "/").is_ok());
    }
}
