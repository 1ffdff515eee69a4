//! Generates the OpenAPI 3.1 description from the route table.

use super::api::{BASES_MAX, RECORDS_MAX};
use super::auth::AccessLevel;
use super::browse::KEYS_MAX;
use super::response::Fault;
use super::routes::{ROUTES, ResponseType, Route, Verb};
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

/// Name, description and type of each query parameter.
const FIELDS: &[(&str, &str, &str)] = &[
    (
        "archive",
        "Name of one of the cluster's archives. Default: the archive with the newest restore \
         point.",
        "string",
    ),
    ("at", "Point in time. Default: the newest restore point.", "date-time"),
    (
        "point",
        "A restore point as it follows the `@` on the command line, such as `CLUSTER:latest`. It \
         overrides `at`, and selects one of the candidates of an ambiguous time.",
        "string",
    ),
    ("fromPoint", "Like `point`, in place of the time in `from`.", "string"),
    ("toPoint", "Like `point`, in place of the time in `to`.", "string"),
    (
        "deletion",
        "The `revisionBefore` of a deletion. If `at` is the second before that deletion began, the \
         commands select that revision where the archive allows it.",
        "string",
    ),
    ("from", "Start of the time range.", "date-time"),
    ("to", "End of the time range.", "date-time"),
    (
        "limit",
        "Maximum number of results. For base backups and job runs, the newest are returned.",
        "integer",
    ),
    ("job", "Name of a job.", "string"),
    ("jobs", "Names of jobs, separated by commas.", "string"),
    ("id", "A unique ID for the request: at most 64 letters, digits and hyphens.", "string"),
    ("name", "Name to give to the new restore points.", "string"),
    ("keepFor", "Duration for which prune keeps a named restore point, such as 30d.", "string"),
    ("prefix", "Include only keys with this prefix.", "string"),
    ("key", "An etcd key.", "string"),
    (
        "secrets",
        "Set to `shown` to include secret values. Requires the role readSecrets.",
        "string",
    ),
    (
        "outcome",
        "Include only job runs with this result: done, failed, refused, away (the cluster or \
         storage was unreachable) or interrupted.",
        "string",
    ),
];

/// Builds the OpenAPI document.
#[must_use]
pub(super) fn description() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|it| {
        it.definitions_path = "/components/schemas".into();
        it.meta_schema = None;
    });
    let mut generator = settings.into_generator();
    let fault = generator.subschema_for::<Fault>();
    let mut paths = Map::new();
    for route in ROUTES.iter().filter(|route| route.path.starts_with("/api/")) {
        let answer = match route.response {
            ResponseType::Json(answer) => {
                json!({ "application/json": { "schema": answer(&mut generator) } })
            }
            ResponseType::Text(kind) => json!({ kind: { "schema": { "type": "string" } } }),
        };
        let done = if route.verb == Verb::Post { "202" } else { "200" };
        let operation = json!({
            "summary": route.summary,
            "description": describe_access(route),
            "parameters": parameters(route),
            "responses": {
                done: { "description": "The request succeeded.", "content": answer },
                "default": {
                    "description": "The error and the recommended action.",
                    "content": { "application/json": { "schema": fault } },
                },
            },
        });
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        if let Value::Object(methods) = methods {
            methods.insert(route.verb.name().to_lowercase(), operation);
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Rekindle",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Status of the etcd clusters that a Rekindle agent backs up, and of \
                            their backups.",
        },
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
        "security": [{}, { "token": [] }],
    })
}

fn describe_access(route: &Route) -> String {
    match route.access {
        AccessLevel::Role(role) => format!("Requires the role {}.", role.name()),
        AccessLevel::NamedUser => "Requires a user who is listed in http.access.".to_owned(),
        AccessLevel::Open | AccessLevel::Anonymous => "Requires no authentication.".to_owned(),
    }
}

fn parameters(route: &Route) -> Vec<Value> {
    let of_path = route.path.contains("{cluster}").then(|| {
        json!({
            "name": "cluster", "in": "path", "required": true,
            "description": "Name of the cluster in the configuration.",
            "schema": { "type": "string", "pattern": "^[a-z0-9-]{1,63}$" },
        })
    });
    let limit = match route.path.rsplit('/').next() {
        Some("points") => BASES_MAX,
        Some("keys") => KEYS_MAX,
        _ => RECORDS_MAX,
    };
    let fields = FIELDS.iter().filter(|(name, ..)| route.fields.contains(name));
    let fields = fields.map(|(name, about, kind)| {
        let is_inside = route.access == AccessLevel::NamedUser;
        let must = route.verb == Verb::Post || is_inside && ["key", "from"].contains(name);
        let schema = match *kind {
            "integer" => json!({ "type": "integer", "minimum": 1, "maximum": limit }),
            "date-time" => json!({ "type": "string", "format": "date-time" }),
            _ if *name == "outcome" => {
                json!({ "enum": ["done", "failed", "refused", "away", "interrupted"] })
            }
            kind => json!({ "type": kind, "minLength": usize::from(must) }),
        };
        json!({
            "name": name, "in": "query", "required": must, "description": about, "schema": schema,
            // Browsers submit empty form fields.
            "allowEmptyValue": !must,
        })
    });
    of_path.into_iter().chain(fields).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A parameter that is missing from `FIELDS` would be silently omitted from the description.
    #[test]
    fn every_field_of_the_api_is_described() {
        for route in ROUTES.iter().filter(|route| route.path.starts_with("/api/")) {
            let described = parameters(route).len();
            let cluster = usize::from(route.path.contains("{cluster}"));
            assert_eq!(described, route.fields.len() + cluster, "{}", route.path);
        }
    }
}
