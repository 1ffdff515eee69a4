//! The result of a workflow, in the four formats of etcdutl.

use serde::Serialize;
use serde_json::{Map, Value};

/// The meaning of a highlighted word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// Success.
    Good,
    /// A problem that needs attention.
    Warning,
    /// Failure.
    Bad,
    /// Emphasis without a status.
    Label,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text.
    #[default]
    Table,
    /// JSON, with etcdutl's field names where they exist.
    Json,
    /// One `"Name" : value` pair on each line.
    Fields,
    /// One line of comma-separated values, as etcdutl prints.
    Simple,
}

/// A key of a report's JSON, and its label in `-w fields`.
pub type Field = (&'static str, &'static str);

/// The result of a workflow. `-w fields` and `-w simple` are derived from its JSON.
///
/// Scripts read every format but the text, so keys, labels and their order must not change.
pub trait Report {
    /// The lines of `-w fields`. A key that is absent from the JSON has no line.
    const FIELDS: &'static [Field] = &[];
    /// The JSON keys of the columns of `-w simple`.
    const COLUMNS: &'static [&'static str] = &[];

    /// The object for `-w json`.
    fn json(&self) -> impl Serialize;

    /// Tables and lines for people.
    fn text(&self) -> String;

    /// The labels and values of `-w fields`.
    fn fields(&self) -> Vec<(String, String)> {
        let json = to_object(self.json());
        let line = |(key, label): &Field| Some(((*label).to_owned(), unquoted(json.get(*key)?)));
        Self::FIELDS.iter().filter_map(line).collect()
    }

    /// The output of `-w simple`, without the last line break.
    fn simple(&self) -> String {
        let json = to_object(self.json());
        let column = |key: &&str| json.get(*key).map(unquoted).unwrap_or_default();
        Self::COLUMNS.iter().map(column).collect::<Vec<_>>().join(", ")
    }

    /// Status words that are coloured wherever they start a line, a column or a cell of the text.
    fn highlights(&self) -> Vec<(String, Tone)> {
        Vec::new()
    }
}

fn to_object(json: impl Serialize) -> Map<String, Value> {
    match serde_json::to_value(json) {
        Ok(Value::Object(object)) => object,
        _ => Map::new(),
    }
}

/// A string without its quotes, or any other value as JSON.
fn unquoted(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

/// A report that has been rendered in every format. A workflow returns it, because most reports
/// borrow the source or the plan that they describe.
#[derive(Debug)]
pub struct Output {
    /// The output of `-w simple`, as in etcdutl.
    simple: String,
    /// Names and values for `-w fields`.
    fields: Vec<(String, String)>,
    /// The object for `-w json`.
    pub json: Map<String, Value>,
    /// Tables and lines for people.
    text: String,
    /// Status words in `text` that are coloured on a terminal.
    highlights: Vec<(String, Tone)>,
}

impl Report for Output {
    fn json(&self) -> impl Serialize {
        &self.json
    }

    fn text(&self) -> String {
        self.text.clone()
    }

    fn fields(&self) -> Vec<(String, String)> {
        self.fields.clone()
    }

    fn simple(&self) -> String {
        self.simple.clone()
    }

    fn highlights(&self) -> Vec<(String, Tone)> {
        self.highlights.clone()
    }
}

impl Output {
    /// Renders a report.
    pub fn of(report: &impl Report) -> Self {
        Self {
            simple: report.simple(),
            fields: report.fields(),
            json: to_object(report.json()),
            text: report.text(),
            highlights: report.highlights(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    struct Example;

    impl Report for Example {
        const FIELDS: &[Field] = &[
            ("size", "Size"),
            ("name", "Name"),
            ("absent", "Absent"),
            ("keys", "Keys"),
            ("log", "Log"),
        ];
        const COLUMNS: &[&str] = &["name", "size"];

        fn json(&self) -> impl Serialize {
            json!({"name": "a \"b\"", "size": 2.0, "keys": null, "log": ["c"], "unlisted": 1})
        }

        fn text(&self) -> String {
            String::new()
        }
    }

    #[test]
    fn fields_follow_the_table_and_keep_null_but_not_absent_keys() {
        let expected = [("Size", "2.0"), ("Name", "a \"b\""), ("Keys", "null"), ("Log", "[\"c\"]")];
        let expected = expected.map(|(label, value)| (label.to_owned(), value.to_owned()));
        assert_eq!(Example.fields(), expected);
    }

    #[test]
    fn simple_joins_the_columns() {
        assert_eq!(Example.simple(), "a \"b\", 2.0");
    }
}
