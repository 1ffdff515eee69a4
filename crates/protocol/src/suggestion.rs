//! Commands that Rekindle suggests, in the form that programs read.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A command that may resolve a failure or a finding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Suggestion {
    /// The program and its arguments, without shell quoting.
    pub argv: Vec<Argument>,
    /// The host or member on which the command must run. `None` stands for the host that printed it.
    pub host: Option<Argument>,
    /// What the command achieves.
    pub purpose: String,
}

impl Suggestion {
    /// The same command, to be run on another host.
    #[must_use]
    pub fn on_host(self, host: impl Into<Argument>) -> Self {
        Self { host: Some(host.into()), ..self }
    }
}

/// One element of [`Suggestion::argv`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Argument {
    /// An argument that is passed as it is.
    Literal(String),
    /// An argument whose value only the user knows.
    Input {
        /// The name of the value, such as `COPY`. The same name means the same value.
        input: String,
        /// What the user must supply.
        description: String,
        /// The part of the argument before the value, such as `--host=`.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        prefix: String,
        /// The part of the argument after the value, such as `/member`.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        suffix: String,
    },
}

impl Argument {
    /// The argument as people see it. An input appears as its name.
    pub fn text(&self) -> String {
        match self {
            Self::Literal(text) => text.clone(),
            Self::Input { input, prefix, suffix, .. } => format!("{prefix}{input}{suffix}"),
        }
    }

    /// Puts text before and after this argument.
    #[must_use]
    pub fn between(self, before: &str, after: &str) -> Self {
        match self {
            Self::Literal(text) => Self::Literal(format!("{before}{text}{after}")),
            Self::Input { input, description, prefix, suffix } => Self::Input {
                input,
                description,
                prefix: format!("{before}{prefix}"),
                suffix: format!("{suffix}{after}"),
            },
        }
    }
}

impl From<String> for Argument {
    fn from(text: String) -> Self {
        Self::Literal(text)
    }
}

impl From<&str> for Argument {
    fn from(text: &str) -> Self {
        Self::Literal(text.to_owned())
    }
}
