//! Generates the JSON schema and the reference page of the configuration from its types.

use crate::Config;
use crate::aliases::{self, ALIASES, Alias};
use serde_json::{Map, Value};
use std::fmt::Write;

const INTRODUCTION: &str = "\
# Agent configuration reference

`rekindle agent --reference` generates this page. `rekindle init` writes a configuration file to start from, and
`rekindle agent --config FILE --check --strict` checks it. `rekindle agent --schema` prints the JSON schema for editors.

| Value | Format |
|---|---|
| duration | `500ms`, `5s`, `1m30s`, `36h`, `1.5d`, or `6mo` for six months of 30 days |
| size | `512KiB`, `50MB`, `1.5GiB`, `2Gi` or a number of bytes |
| secret | The value itself, `${NAME}` for an environment variable, or `file:PATH` for the first line of a file |
| schedule | A cron expression with five fields (six with seconds), a shortcut such as `@daily`, or an interval such as `@every 1m`. Cron expressions use UTC unless `timeZone` is set. |
";

const EARLIER_NAMES: &str = "
## Earlier key names

These earlier names are still accepted. Setting a key under both names is an error. `ttl` is a number of seconds, while
`maxAge` is a duration. The role `readSecrets` can also be written `seeSecrets`.

| Section | Earlier name | Current name |
|---|---|---|
";

/// The JSON schema of the configuration file, including the earlier key names.
pub fn schema() -> Value {
    let mut schema = schemars::schema_for!(Config).to_value();
    aliases::add_to_schema(&mut schema);
    schema
}

/// The configuration part of `docs/configuration.md`.
pub fn reference() -> String {
    let schema = schema();
    let mut page = INTRODUCTION.to_owned();
    write_section(&mut page, "Top level", &schema);
    let none = Map::new();
    let definitions = schema.get("$defs").and_then(Value::as_object).unwrap_or(&none);
    for (name, definition) in definitions {
        match definition.get("properties") {
            Some(_) => write_section(&mut page, name, definition),
            None => write_choices(&mut page, name, definition),
        }
    }
    page.push_str(EARLIER_NAMES);
    for Alias { section, current, earlier } in ALIASES {
        let section = if *section == "Config" { "Top level" } else { section };
        let _ = writeln!(page, "| {section} | `{earlier}` | `{current}` |");
    }
    page
}

fn is_current(entry: &Value) -> bool {
    entry.get("deprecated").is_none()
}

fn string_field<'a>(value: &'a Value, name: &str) -> &'a str {
    value.get(name).and_then(Value::as_str).unwrap_or_default()
}

fn array_field<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value.get(name).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// A schema entry's description, joined into one line.
fn description(of: &Value) -> String {
    string_field(of, "description").split_whitespace().collect::<Vec<_>>().join(" ")
}

fn write_section(page: &mut String, name: &str, schema: &Value) {
    let about = description(schema);
    let _ = write!(
        page,
        "\n## {name}\n\n{about}\n\n| Key | Description | Type | Default |\n|---|---|---|---|\n"
    );
    let none = Map::new();
    let fields = schema.get("properties").and_then(Value::as_object).unwrap_or(&none);
    for (field, what) in fields.iter().filter(|(_, what)| is_current(what)) {
        let requires =
            |part: &Value| array_field(part, "required").iter().any(|name| name == field);
        let must = requires(schema) || array_field(schema, "oneOf").iter().any(requires);
        let default = if must { "required".to_owned() } else { default_label(what) };
        let (about, kind) = (description(what), type_label(what));
        let _ = writeln!(page, "| `{field}` | {about} | {kind} | {default} |");
    }
}

fn default_label(what: &Value) -> String {
    match what.get("default") {
        Some(Value::Array(list)) if list.is_empty() => "none".to_owned(),
        Some(Value::Object(map)) if map.is_empty() => "none".to_owned(),
        Some(Value::String(text)) => format!("`{text}`"),
        Some(Value::Null) | None if string_field(what, "$ref").is_empty() => "none".to_owned(),
        Some(Value::Object(_) | Value::Null) | None => "see its keys".to_owned(),
        Some(other) => format!("`{other}`"),
    }
}

fn write_choices(page: &mut String, name: &str, schema: &Value) {
    let _ = write!(page, "\n## {name}\n\n{}\n\n", description(schema));
    for choice in array_field(schema, "oneOf").iter().filter(|choice| is_current(choice)) {
        let _ = writeln!(page, "- `{}`: {}", string_field(choice, "const"), description(choice));
    }
}

fn type_label(what: &Value) -> String {
    if let Some(name) =
        string_field(what, "$ref").rsplit('/').next().filter(|name| !name.is_empty())
    {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if let Some(first) = array_field(what, "anyOf").first() {
        return type_label(first);
    }
    let named = match what.get("type") {
        Some(Value::Array(kinds)) => kinds.first().and_then(Value::as_str).unwrap_or_default(),
        Some(Value::String(kind)) => kind,
        _ => "",
    };
    let of = |name: &str| type_label(what.get(name).unwrap_or(&Value::Null));
    match (named, string_field(what, "format")) {
        ("array", _) => format!("list of {}", of("items")),
        ("object", _) => format!("map of names to {} values", of("additionalProperties")),
        ("boolean", _) => "boolean".to_owned(),
        ("integer", _) => "integer".to_owned(),
        ("string", "") => "string".to_owned(),
        (_, "time") => "duration".to_owned(),
        (_, "bytes") => "size".to_owned(),
        (_, format) => format.to_owned(),
    }
}
