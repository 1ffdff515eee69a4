//! The result of a workflow, in the four formats of etcdutl.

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

/// A result that can be printed in every format.
#[derive(Debug, Default)]
pub struct Output {
    /// The output of `-w simple`, as in etcdutl.
    pub simple: String,
    /// Names and values for `-w fields`.
    pub fields: Vec<(String, String)>,
    /// The object for `-w json`.
    pub json: Map<String, Value>,
    /// Tables and lines for people.
    pub text: String,
    /// Status words in `text` that are coloured on a terminal.
    pub highlights: Vec<(String, Tone)>,
}

impl Output {
    /// Adds a value to JSON and fields.
    pub fn add(&mut self, json: &str, field: &str, value: impl Into<Value>) {
        let value = value.into();
        let text = match &value {
            Value::String(text) => text.clone(),
            value => value.to_string(),
        };
        self.fields.push((field.to_owned(), text));
        self.json.insert(json.to_owned(), value);
    }

    /// Replaces the JSON with a struct of [`rekindle_protocol`].
    pub fn set_json(&mut self, value: &impl serde::Serialize) {
        if let Ok(Value::Object(object)) = serde_json::to_value(value) {
            self.json = object;
        }
    }

    /// Adds a value to the fields only.
    pub fn add_field(&mut self, field: &str, value: impl std::fmt::Display) {
        self.fields.push((field.to_owned(), value.to_string()));
    }

    /// Colours a status word wherever it starts a line, a column or a table cell of `text`.
    pub fn highlight(&mut self, word: &str, tone: Tone) {
        self.highlights.push((word.to_owned(), tone));
    }
}
