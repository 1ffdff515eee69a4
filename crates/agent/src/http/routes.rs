//! The table of all HTTP endpoints.

use super::auth::AccessLevel;
use super::request::ApiRequest;
use super::response::Reply;
use super::{Server, activity, api, browse, pages};
use crate::monitor::overview::ClusterView;
use axum::http::Method;
use rekindle_config::Role;
use rekindle_protocol::jobs::PrunePlanOutput;
use rekindle_protocol::jobs::browse::{Differences, History, Keys, Prefixes};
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
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
        }
    }
}

/// Handler of a route, by how it must be run.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    /// Responds immediately from memory.
    Immediate(fn(&Server, &ApiRequest) -> Result<Reply, Reply>),
    /// Renders a page from memory. Such pages support live updates.
    Page(fn(&Server, &ApiRequest) -> Result<pages::Page, Reply>),
    /// Reads the local disk or an archive, so it runs on a blocking thread.
    Blocking(fn(&Server, &ApiRequest) -> Result<Reply, Reply>),
    /// Like `Blocking`, but renders a page.
    BlockingPage(fn(&Server, &ApiRequest) -> Result<pages::Page, Reply>),
    /// Like `Blocking`, but resolves the selected restore point.
    Selection(fn(&Server, &ApiRequest) -> Result<Reply, Reply>),
    /// Like `Page`, after the selected restore point was resolved.
    SelectionPage(fn(&Server, &ApiRequest) -> Result<pages::Page, Reply>),
    /// Streams the changes of a page while the client is connected.
    Live,
}

/// Response type of a route, for the OpenAPI description.
#[derive(Clone, Copy)]
pub(super) enum ResponseType {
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
    pub access: AccessLevel,
    /// One-line summary for the OpenAPI description.
    pub summary: &'static str,
    /// Names of the accepted query or form parameters.
    pub fields: &'static [&'static str],
    /// Type of a successful response.
    pub response: ResponseType,
    /// Handler of the endpoint.
    pub handler: Handler,
}

const HTML: ResponseType = ResponseType::Text("text/html");

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

const VIEW: AccessLevel = AccessLevel::Role(Role::View);

const fn open(path: &'static str, summary: &'static str, handler: Handler) -> Route {
    Route {
        verb: Verb::Get,
        path,
        access: AccessLevel::Open,
        summary,
        fields: &[],
        response: HTML,
        handler,
    }
}

const fn page(
    path: &'static str,
    summary: &'static str,
    fields: &'static [&'static str],
    handler: Handler,
) -> Route {
    Route { verb: Verb::Get, path, access: VIEW, summary, fields, response: HTML, handler }
}

const fn api_route(
    path: &'static str,
    summary: &'static str,
    fields: &'static [&'static str],
    response: fn(&mut SchemaGenerator) -> Schema,
    handler: Handler,
) -> Route {
    Route {
        verb: Verb::Get,
        path,
        access: VIEW,
        summary,
        fields,
        response: ResponseType::Json(response),
        handler,
    }
}

const fn anonymous(
    verb: Verb,
    path: &'static str,
    summary: &'static str,
    fields: &'static [&'static str],
    handler: Handler,
) -> Route {
    Route { verb, path, access: AccessLevel::Anonymous, summary, fields, response: HTML, handler }
}

const fn operate(
    path: &'static str,
    summary: &'static str,
    fields: &'static [&'static str],
    response: ResponseType,
    handler: Handler,
) -> Route {
    let needs = AccessLevel::Role(Role::Operate);
    Route { verb: Verb::Post, path, access: needs, summary, fields, response, handler }
}

/// Builds a route that reads backup contents, which only configured users may access.
const fn browse_route(
    path: &'static str,
    summary: &'static str,
    fields: &'static [&'static str],
    response: ResponseType,
    handler: Handler,
) -> Route {
    Route {
        verb: Verb::Get,
        path,
        access: AccessLevel::NamedUser,
        summary,
        fields,
        response,
        handler,
    }
}

const RECORD_FILTERS: &[&str] = &["job", "outcome", "from", "to", "limit"];

/// All endpoints of the HTTP server.
pub(super) const ROUTES: &[Route] = &[
    open(
        "/metrics",
        "Get metrics in the Prometheus text format.",
        Handler::Immediate(api::metrics),
    ),
    open("/healthz", "Check that the agent is running.", Handler::Immediate(api::healthz)),
    api_route(
        "/api/v1/status",
        "Get the agent's status and the number of clusters in each state.",
        &[],
        schema::<api::Status>,
        Handler::Immediate(api::status),
    ),
    api_route(
        "/api/v1/clusters",
        "List all clusters, most critical first.",
        &[],
        schema::<Vec<ClusterView>>,
        Handler::Immediate(api::clusters),
    ),
    api_route(
        "/api/v1/clusters/{cluster}",
        "Get the backup status of a cluster.",
        &[],
        schema::<ClusterView>,
        Handler::Immediate(api::cluster),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/points",
        "List an archive's base backups, the time ranges that allow point-in-time recovery, and \
         the gaps.",
        &["archive", "from", "to", "limit"],
        schema::<api::PointsView>,
        Handler::Immediate(api::points),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/moment",
        "Get the restore point for a time, and the commands that restore it.",
        &["archive", "at", "point", "base", "deletion"],
        schema::<api::MomentView>,
        Handler::Selection(api::moment),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/activity",
        "Get the puts and deletes over time, the largest deletions, and the cluster's restores.",
        &["from", "to"],
        schema::<activity::ActivityView>,
        Handler::Immediate(activity::activity),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/members",
        "Get the health of the cluster's members.",
        &[],
        schema::<api::MembersView>,
        Handler::Immediate(api::members),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/jobs",
        "List the cluster's scheduled jobs.",
        &[],
        schema::<Vec<api::JobView>>,
        Handler::Immediate(api::jobs),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/storage",
        "Get the storage usage of the cluster's archives.",
        &[],
        schema::<Vec<api::StorageView>>,
        Handler::Immediate(api::storage),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/records",
        "List the job runs that this agent knows of, with their results.",
        RECORD_FILTERS,
        schema::<api::RecordsView>,
        Handler::Blocking(api::records),
    ),
    api_route(
        "/api/v1/clusters/{cluster}/drills",
        "List the drills that this agent knows of, with their results.",
        &["outcome", "from", "to", "limit"],
        schema::<api::RecordsView>,
        Handler::Blocking(api::drills),
    ),
    operate(
        "/api/v1/clusters/{cluster}/runs",
        "Run a base backup, snapshot, verification or drill job now.",
        &["job"],
        ResponseType::Json(schema::<api::RunView>),
        Handler::Blocking(api::run),
    ),
    operate(
        "/api/v1/clusters/{cluster}/requests",
        "Run jobs once for an ID. Repeat the call to get their results, which are kept for a day.",
        &["id", "jobs", "name", "keepFor"],
        ResponseType::Json(schema::<super::requests::RequestView>),
        Handler::Blocking(super::requests::poll),
    ),
    operate(
        "/clusters/{cluster}/runs",
        "Run a job now from the dashboard.",
        &["job"],
        HTML,
        Handler::Blocking(pages::run),
    ),
    browse_route(
        "/api/v1/clusters/{cluster}/prefixes",
        "Get the number and size of the keys under each prefix that ends with a slash.",
        &["archive", "at", "point", "prefix"],
        ResponseType::Json(schema::<Prefixes>),
        Handler::Blocking(browse::prefixes),
    ),
    browse_route(
        "/api/v1/clusters/{cluster}/keys",
        "List the keys of a restore point, without values.",
        &["archive", "at", "point", "prefix", "limit"],
        ResponseType::Json(schema::<Keys>),
        Handler::Blocking(browse::keys),
    ),
    browse_route(
        "/api/v1/clusters/{cluster}/value",
        "Get a Kubernetes object as YAML, or the value of any key with secrets=shown.",
        &["archive", "at", "point", "key", "secrets"],
        ResponseType::Text("text/plain"),
        Handler::Blocking(browse::value),
    ),
    browse_route(
        "/api/v1/clusters/{cluster}/history",
        "Get the versions of a key.",
        &["archive", "point", "key", "secrets"],
        ResponseType::Json(schema::<History>),
        Handler::Blocking(browse::history),
    ),
    browse_route(
        "/api/v1/clusters/{cluster}/changes",
        "List the keys that differ between two points in time.",
        &["archive", "from", "fromPoint", "to", "toPoint", "prefix"],
        ResponseType::Json(schema::<Differences>),
        Handler::Blocking(browse::differences),
    ),
    browse_route(
        "/api/v1/clusters/{cluster}/restore-plan",
        "Preview a restore without performing it.",
        &["archive", "at", "point"],
        ResponseType::Text("text/plain"),
        Handler::Blocking(browse::restore_plan),
    ),
    browse_route(
        "/api/v1/clusters/{cluster}/prune-plan",
        "Preview the next prune without performing it.",
        &["archive"],
        ResponseType::Json(schema::<PrunePlanOutput>),
        Handler::Blocking(browse::prune_plan),
    ),
    Route {
        response: ResponseType::Text("text/csv"),
        ..page(
            "/api/v1/clusters/{cluster}/records.csv",
            "Download the job runs as CSV.",
            RECORD_FILTERS,
            Handler::Blocking(api::records_csv),
        )
    },
    api_route(
        "/api/openapi.json",
        "Get this OpenAPI description.",
        &[],
        schema::<Value>,
        Handler::Immediate(api::description),
    ),
    page(
        "/",
        "Show all clusters, or redirect to the only cluster.",
        &[],
        Handler::Page(pages::index),
    ),
    page(
        "/clusters/{cluster}",
        "Show the backup status of a cluster.",
        &["asked"],
        Handler::Page(pages::cluster),
    ),
    page(
        "/clusters/{cluster}/points",
        "Show the restore points on a time axis.",
        &["archive", "from", "to", "at", "point", "base", "deletion"],
        Handler::SelectionPage(pages::points),
    ),
    browse_route(
        "/clusters/{cluster}/inside",
        "Browse the keys of a restore point.",
        &["archive", "at", "point", "prefix"],
        HTML,
        Handler::BlockingPage(pages::browse),
    ),
    browse_route(
        "/clusters/{cluster}/value",
        "Show a key's value at a point in time, and its other versions.",
        &["archive", "at", "point", "key", "secrets"],
        HTML,
        Handler::BlockingPage(pages::value),
    ),
    browse_route(
        "/clusters/{cluster}/changes",
        "Show the writes between two points in time, and the keys that differ.",
        &["archive", "from", "fromPoint", "to", "toPoint", "prefix", "namespace"],
        HTML,
        Handler::BlockingPage(pages::differences),
    ),
    browse_route(
        "/clusters/{cluster}/restore-plan",
        "Show the plan of a restore.",
        &["archive", "at", "point"],
        HTML,
        Handler::BlockingPage(pages::restore_plan),
    ),
    browse_route(
        "/clusters/{cluster}/prune-plan",
        "Show the plan of the next prune.",
        &["archive"],
        HTML,
        Handler::BlockingPage(pages::prune_plan),
    ),
    page(
        "/clusters/{cluster}/records",
        "Show the job runs.",
        RECORD_FILTERS,
        Handler::BlockingPage(pages::records),
    ),
    page(
        "/clusters/{cluster}/members",
        "Show the health of the members.",
        &[],
        Handler::Page(pages::members),
    ),
    page(
        "/clusters/{cluster}/drills",
        "Show drills and their results.",
        &[],
        Handler::BlockingPage(pages::drills),
    ),
    page(
        "/clusters/{cluster}/storage",
        "Show the storage usage of the archives.",
        &[],
        Handler::Page(pages::storage),
    ),
    page("/live", "Stream live updates of a dashboard page.", &["of"], Handler::Live),
    anonymous(
        Verb::Get,
        "/assets/style.css",
        "Get the dashboard's stylesheet.",
        &[],
        Handler::Immediate(pages::style),
    ),
    anonymous(
        Verb::Get,
        "/assets/script.js",
        "Get the script that updates dashboard pages.",
        &[],
        Handler::Immediate(pages::script),
    ),
    anonymous(
        Verb::Get,
        "/assets/icon.svg",
        "Get the dashboard's icon.",
        &[],
        Handler::Immediate(pages::icon),
    ),
    anonymous(
        Verb::Get,
        "/sign-in",
        "Show the sign-in form.",
        &["next"],
        Handler::Immediate(pages::sign_in_page),
    ),
    anonymous(
        Verb::Post,
        "/sign-in",
        "Sign in with a token.",
        &["token", "next"],
        Handler::Immediate(pages::start_session),
    ),
    anonymous(Verb::Post, "/sign-out", "Sign out.", &[], Handler::Immediate(pages::end_session)),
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
            let reply = Reply::error(
                405,
                "this HTTP method is not allowed for the path",
                "see /api/openapi.json for the supported methods",
            );
            reply.with_header(axum::http::header::ALLOW, verb)
        }
        None => Reply::error(404, "page not found", "check the URL, or open the dashboard at /"),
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
    fn extracts_cluster_from_path() {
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
