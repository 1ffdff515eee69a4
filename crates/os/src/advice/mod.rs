//! Advice for the administrator: text, and the commands that it suggests.

use crate::command::ShellCommand;
use rekindle_protocol::diagnostics::{RemedyPart, Role};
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
/// commands from [`Advice::suggestions`]. Text becomes parts when the advice is created: each
/// `--flag` outside backticks is a part of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Advice {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    /// A flag that the text names outside backticks, with its dashes and without its value.
    Flag(String),
    Command(Suggestion),
    /// A command that is not displayed, because the text describes it.
    Described(Suggestion),
    /// A `rekindle` subcommand that the text refers to, but does not suggest.
    Mention(&'static str),
    /// Parts that a caller may leave out together.
    Group(Role, Advice),
}

/// A way to continue that needs the flags that it names. It includes the punctuation that joins it
/// to the rest, because a command that rejects one of the flags leaves it out.
pub fn alternative(advice: impl Into<Advice>) -> Advice {
    advice.into().in_role(Role::Alternative)
}

/// Refers to `rekindle SUBCOMMAND` in the text. Programs get no suggestion for it.
pub fn mention(subcommand: &'static str) -> Advice {
    Advice { parts: vec![Part::Mention(subcommand)] }
}

/// The last sentence of a remedy, unless the caller knows a better command.
pub fn run_again() -> Advice {
    Advice::from(". Then run this command again").in_role(Role::RunAgain)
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
        self.leaves().into_iter().filter_map(|part| match part {
            Part::Command(suggestion) | Part::Described(suggestion) => Some(suggestion),
            _ => None,
        })
    }

    /// The flags that the text names. Those of suggested commands are not among them.
    pub fn flags(&self) -> impl Iterator<Item = &str> {
        self.leaves().into_iter().filter_map(|part| match part {
            Part::Flag(flag) => Some(flag.as_str()),
            _ => None,
        })
    }

    /// Whether the advice has a flag, a suggestion or a [`mention`].
    pub fn needs_command_line(&self) -> bool {
        self.leaves().into_iter().any(|part| !matches!(part, Part::Text(_)))
    }

    /// Replaces each suggestion.
    pub fn map_suggestions(self, change: impl Fn(Suggestion) -> Suggestion) -> Self {
        self.map_leaves(&|part| match part {
            Part::Command(suggestion) => vec![Part::Command(change(suggestion))],
            Part::Described(suggestion) => vec![Part::Described(change(suggestion))],
            part => vec![part],
        })
    }

    /// Replaces each suggestion that people see. The others must keep matching their description.
    pub fn map_displayed(self, change: impl Fn(Suggestion) -> Suggestion) -> Self {
        self.map_leaves(&|part| match part {
            Part::Command(suggestion) => vec![Part::Command(change(suggestion))],
            part => vec![part],
        })
    }

    /// Shows people another form of each command for this host. Programs get the same suggestions as before.
    pub fn display_as(self, form: impl Fn(&ShellCommand) -> ShellCommand) -> Self {
        self.map_leaves(&|part| match part {
            Part::Command(suggestion) if suggestion.host.is_none() => {
                let text = format!("`{}`", form(&ShellCommand::from(&suggestion)));
                vec![Part::Text(text), Part::Described(suggestion)]
            }
            part => vec![part],
        })
    }

    /// Replaces the text around the suggestions and flags.
    pub fn map_text(self, change: impl Fn(&str) -> String) -> Self {
        self.map_leaves(&|part| match part {
            Part::Text(text) => vec![Part::Text(change(&text))],
            part => vec![part],
        })
    }

    /// Puts text in place of each flag for which `replacement` has some.
    pub fn replace_flags(self, replacement: impl Fn(&str) -> Option<&'static str>) -> Self {
        self.map_leaves(&|part| match &part {
            Part::Flag(flag) => {
                vec![replacement(flag).map_or(part, |text| Part::Text(text.to_owned()))]
            }
            _ => vec![part],
        })
    }

    /// Leaves out [`run_again`].
    pub fn without_run_again(self) -> Self {
        self.without_groups(&|role, _| role == Role::RunAgain)
    }

    /// Leaves out each [`alternative`] that needs a rejected flag.
    pub fn without_alternatives(self, is_rejected: impl Fn(&str) -> bool) -> Self {
        self.without_groups(&|role, group| {
            role == Role::Alternative && group.flags().any(&is_rejected)
        })
    }

    /// The text for a parent process. The suggestions are sent separately.
    pub fn to_remedy_parts(&self) -> Vec<RemedyPart> {
        let is_group = |part: &Part| matches!(part, Part::Group(..));
        let runs = self.parts.chunk_by(|one, next| !is_group(one) && !is_group(next));
        let to_part = |run: &[Part]| RemedyPart {
            text: Self { parts: run.to_vec() }.to_string(),
            role: if let [Part::Group(role, _)] = run { *role } else { Role::Plain },
        };
        runs.map(to_part).collect()
    }

    /// The text that a child process has sent.
    pub fn from_remedy_parts(parts: Vec<RemedyPart>) -> Self {
        let parts = parts.into_iter().map(|part| Self::from(part.text).in_role(part.role));
        parts.fold(Self::default(), Self::then)
    }

    fn in_role(self, role: Role) -> Self {
        if role == Role::Plain { self } else { Self { parts: vec![Part::Group(role, self)] } }
    }

    fn without_groups(self, is_left_out: &dyn Fn(Role, &Self) -> bool) -> Self {
        let parts = self.parts.into_iter().filter_map(|part| match part {
            Part::Group(role, group) if is_left_out(role, &group) => None,
            Part::Group(role, group) => Some(Part::Group(role, group.without_groups(is_left_out))),
            part => Some(part),
        });
        Self { parts: parts.collect() }
    }

    /// All parts in order, with the contents of each group in its place.
    fn leaves(&self) -> Vec<&Part> {
        let leaves = self.parts.iter().flat_map(|part| match part {
            Part::Group(_, group) => group.leaves(),
            part => vec![part],
        });
        leaves.collect()
    }

    fn map_leaves(self, change: &dyn Fn(Part) -> Vec<Part>) -> Self {
        let parts = self.parts.into_iter().flat_map(|part| match part {
            Part::Group(role, group) => vec![Part::Group(role, group.map_leaves(change))],
            part => change(part),
        });
        Self { parts: parts.collect() }
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Self {
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
        let mut parts = Vec::new();
        let mut plain = String::new();
        // A dash or a backtick inside a path or a name has no meaning.
        let (mut is_quoted, mut begins_word) = (false, true);
        for piece in text.split_inclusive(is_separator) {
            let (word, separator) = piece.split_at(piece.find(is_separator).unwrap_or(piece.len()));
            let name = word.strip_prefix("--");
            if begins_word
                && !is_quoted
                && name.is_some_and(|name| name.starts_with(char::is_lowercase))
            {
                parts.extend([Part::Text(std::mem::take(&mut plain)), Part::Flag(word.to_owned())]);
            } else {
                plain += word;
            }
            plain += separator;
            is_quoted ^= separator == "`" && (is_quoted || begins_word && word.is_empty());
            begins_word = separator == "(" || separator.starts_with(char::is_whitespace);
        }
        parts.push(Part::Text(plain));
        Self { parts }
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
            Part::Text(text) | Part::Flag(text) => f.write_str(text),
            Part::Command(suggestion) => write!(f, "`{}`", ShellCommand::from(suggestion)),
            Part::Described(_) => Ok(()),
            Part::Mention(subcommand) => write!(f, "`rekindle {subcommand}`"),
            Part::Group(_, group) => group.fmt(f),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Input;

    #[test]
    fn a_request_to_run_again_can_be_left_out_in_another_process() {
        let sent = advice!("a", "b", run_again(), "c").to_remedy_parts();
        let roles: Vec<_> = sent.iter().map(|part| part.role).collect();
        assert_eq!(roles, [Role::Plain, Role::RunAgain, Role::Plain]);
        assert_eq!(Advice::from_remedy_parts(sent).without_run_again(), advice!("ab", "c"));
    }

    #[test]
    fn flags_outside_commands_are_parts() {
        let text = "--a=1 (--b-2), `x --c` a--d -- é--e /x/--f g`h --i";
        assert_eq!(Vec::from_iter(Advice::from(text).flags()), ["--a", "--b-2", "--i"]);
        assert_eq!(Advice::from(text).to_string(), text);
    }

    #[test]
    fn an_alternative_is_left_out_with_its_commands() {
        let command = ShellCommand::new("true").purpose("retry");
        let kept = advice!("--a", alternative(" --b"));
        let all = advice!(kept.clone(), alternative(advice!(" --b --a ", command)));
        assert_eq!(all.suggestions().count(), 1);
        assert_eq!(all.without_alternatives(|flag| flag == "--a"), kept);
    }

    #[test]
    fn a_mention_is_neither_a_suggestion_nor_a_flag() {
        let advice = mention("agent --reference");
        assert_eq!(advice.to_string(), "`rekindle agent --reference`");
        assert_eq!((advice.suggestions().count(), advice.flags().count()), (0, 0));
    }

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
