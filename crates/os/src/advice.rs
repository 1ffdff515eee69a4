//! Advice for the administrator: text, and the commands that it suggests.

use crate::command::ShellCommand;
use rekindle_protocol::suggestion::Suggestion;
use std::fmt::{self, Display};

/// Joins text, suggestions and other advice, in order.
///
/// ```
/// # use rekindle_os::{advice, command::ShellCommand};
/// let check = ShellCommand::rekindle("check").purpose("show the state of the cluster");
/// assert_eq!(advice!("run ", check, " first").to_string(), "run `rekindle check` first");
/// ```
#[macro_export]
macro_rules! advice {
    ($($part:expr),* $(,)?) => {
        $crate::advice::Advice::default()$(.then($part))*
    };
}

/// Text with suggested commands. People see each command in backticks, and programs get the
/// commands from [`Advice::suggestions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Advice {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Command(Suggestion),
    /// A command that is not displayed, because the text describes it.
    Described(Suggestion),
}

impl Advice {
    /// Commands that must all run, in this order. People see them on one line, joined by `&&`.
    pub fn sequence(commands: Vec<ShellCommand>, purpose: &str) -> Self {
        let line: Vec<_> = commands.iter().map(ShellCommand::to_string).collect();
        let suggestions = commands.into_iter().map(|command| command.purpose(purpose));
        Self::from(format!("`{}`", line.join(" && "))).describing(suggestions)
    }

    /// Appends text, a suggestion or more advice.
    pub fn then(mut self, more: impl Into<Self>) -> Self {
        self.parts.extend(more.into().parts);
        self
    }

    /// Adds suggestions for programs only, because the text already describes them. Examples are
    /// "add --yes", and advice that another process has rendered.
    pub fn describing(mut self, suggestions: impl IntoIterator<Item = Suggestion>) -> Self {
        self.parts.extend(suggestions.into_iter().map(Part::Described));
        self
    }

    /// The suggested commands, in the order of the text.
    pub fn suggestions(&self) -> impl Iterator<Item = &Suggestion> {
        self.parts.iter().filter_map(|part| match part {
            Part::Text(_) => None,
            Part::Command(suggestion) | Part::Described(suggestion) => Some(suggestion),
        })
    }

    /// Replaces each suggestion.
    pub fn map_suggestions(self, change: impl Fn(Suggestion) -> Suggestion) -> Self {
        let parts = self.parts.into_iter().map(|part| match part {
            Part::Text(_) => part,
            Part::Command(suggestion) => Part::Command(change(suggestion)),
            Part::Described(suggestion) => Part::Described(change(suggestion)),
        });
        Self { parts: parts.collect() }
    }

    /// Replaces each suggestion that people see. The others must keep matching their description.
    pub fn map_displayed(self, change: impl Fn(Suggestion) -> Suggestion) -> Self {
        let parts = self.parts.into_iter().map(|part| match part {
            Part::Command(suggestion) => Part::Command(change(suggestion)),
            Part::Text(_) | Part::Described(_) => part,
        });
        Self { parts: parts.collect() }
    }

    /// Shows people another form of each command for this host. Programs get the same suggestions as before.
    pub fn display_as(self, form: impl Fn(&ShellCommand) -> ShellCommand) -> Self {
        let parts = self.parts.into_iter().flat_map(|part| match part {
            Part::Command(suggestion) if suggestion.host.is_none() => {
                let text = format!("`{}`", form(&ShellCommand::from(&suggestion)));
                vec![Part::Text(text), Part::Described(suggestion)]
            }
            part => vec![part],
        });
        Self { parts: parts.collect() }
    }

    /// Replaces the text around the suggestions.
    pub fn map_text(self, change: impl Fn(&str) -> String) -> Self {
        let parts = self.parts.into_iter().map(|part| match part {
            Part::Text(text) => Part::Text(change(&text)),
            command => command,
        });
        Self { parts: parts.collect() }
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Self {
        Self { parts: vec![Part::Text(text)] }
    }
}

impl From<&String> for Advice {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl From<&str> for Advice {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<Suggestion> for Advice {
    fn from(suggestion: Suggestion) -> Self {
        Self { parts: vec![Part::Command(suggestion)] }
    }
}

impl Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts.iter().try_for_each(|part| match part {
            Part::Text(text) => f.write_str(text),
            Part::Command(suggestion) => write!(f, "`{}`", ShellCommand::from(suggestion)),
            Part::Described(_) => Ok(()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Input;

    #[test]
    fn people_get_text_and_programs_get_arguments() {
        let repair = ShellCommand::rekindle("archive repair")
            .location("COPY of `x`")
            .input_flag("--from", Input::COPY)
            .purpose("repair");
        let retry = ShellCommand::new("true").purpose("retry").on_host("h");
        let advice = advice!("run ", repair, ", then retry").describing([retry]);
        assert_eq!(
            advice.to_string(),
            "run `rekindle archive repair 'COPY of `x`' --from COPY`, then retry"
        );
        let suggestions: Vec<_> = advice.suggestions().collect();
        let copy = serde_json::json!({"input": "COPY", "description": Input::COPY.description});
        assert_eq!(
            serde_json::json!(suggestions),
            serde_json::json!([
                {
                    "argv": ["rekindle", "archive", "repair", "COPY of `x`", "--from", copy],
                    "host": null,
                    "purpose": "repair",
                },
                {"argv": ["true"], "host": "h", "purpose": "retry"},
            ])
        );
    }
}
