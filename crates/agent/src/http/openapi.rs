//! Generates the OpenAPI 3.1 description from the route table.

use super::api::{BASES_MAX, RECORDS_MAX};
use super::auth::AccessLevel;
use super::browse::KEYS_MAX;
use super::response::Fault;
use super::routes::{ROUTES, ResponseType, Route, Verb};
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

/// The values that a query parameter accepts.
#[derive(Clone, Copy)]
enum FieldType {
    Text,
    /// Text that matches this regular expression.
    Pattern(&'static str),
    Time,
    /// A number of results, up to the route's maximum.
    Limit,
    /// The result of a job run.
    Outcome,
}

const POINT: FieldType = FieldType::Pattern("^[A-Za-z0-9:.-]*$");

/// Name, description and type of each query parameter.
const FIELDS: &[(&str, &str, FieldType)] = &[
    (
        "archive",
        "Name of one of the cluster's archives. Default: the archive with the newest restore \
         point.",
        FieldType::Text,
    ),
    ("at", "Point in time. Default: the newest restore point.", FieldType::Time),
    (
        "point",
        "A restore point as it follows the `@` on the command line, such as `CLUSTER:latest`. It \
         overrides `at`, and selects one of the candidates of an ambiguous time.",
        POINT,
    ),
    ("fromPoint", "Like `point`, in place of the time in `from`.", POINT),
    ("toPoint", "Like `point`, in place of the time in `to`.", POINT),
    (
        "deletion",
        "The `revisionBefore` of a deletion. If `at` is the second before that deletion began, the \
         commands select that revision.",
        FieldType::Text,
    ),
    (
        "base",
        "The revision of a base backup. Selects that backup, if `at` is exactly its time.",
        FieldType::Pattern("^[0-9]{0,18}$"),
    ),
    ("from", "Start of the time range.", FieldType::Time),
    ("to", "End of the time range.", FieldType::Time),
    (
        "limit",
        "Maximum number of results. For base backups and job runs, the newest are returned.",
        FieldType::Limit,
    ),
    ("job", "Name of a job.", FieldType::Text),
    ("jobs", "Names of jobs, separated by commas.", FieldType::Text),
    (
        "id",
        "A unique ID for the request: at most 64 letters, digits and hyphens.",
        FieldType::Pattern("^[A-Za-z0-9-]{1,64}$"),
    ),
    ("name", "Name to give to the new restore points.", FieldType::Pattern("^[a-z][a-z0-9.-]*$")),
    (
        "keepFor",
        "Duration for which prune keeps a named restore point, such as 30d.",
        FieldType::Text,
    ),
    ("prefix", "Include only keys with this prefix.", FieldType::Text),
    ("key", "An etcd key.", FieldType::Text),
    (
        "secrets",
        "Set to `shown` to include secret values. Requires the role readSecrets.",
        FieldType::Text,
    ),
    (
        "outcome",
        "Include only job runs with this result: done, failed, refused, away (the cluster or \
         storage was unreachable) or interrupted.",
        FieldType::Outcome,
    ),
];

/// Builds the OpenAPI document.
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
        let required: &[&str] = match route.access {
            AccessLevel::NamedUser => &["key", "from"],
            _ if route.verb == Verb::Post => &["id", "job", "jobs"],
            _ => &[],
        };
        let must = required.contains(name);
        let schema = match *kind {
            FieldType::Text => json!({ "type": "string", "minLength": usize::from(must) }),
            FieldType::Pattern(pattern) => json!({ "type": "string", "pattern": pattern }),
            FieldType::Time => json!({ "type": "string", "format": "date-time" }),
            FieldType::Limit => json!({ "type": "integer", "minimum": 1, "maximum": limit }),
            FieldType::Outcome => {
                json!({ "enum": ["done", "failed", "refused", "away", "interrupted"] })
            }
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
