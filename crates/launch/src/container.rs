//! Expands the environment and the command of a Kubernetes container, as the kubelet does.

use crate::shell::{Piece, Shell, SyntaxError, WORK_MAX, Word};
use std::collections::BTreeMap;

/// Maximum length of an expanded value, because Linux rejects longer arguments. Later references
/// remain unexpanded.
const VALUE_LENGTH_MAX: usize = 128 << 10;

/// The source of an environment variable's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EnvValue {
    /// Text that is used as it is.
    Literal(String),
    /// Text in which Kubernetes replaces each `$(NAME)` of an earlier variable.
    Template(String),
    /// A value that is known only at run time.
    Unknown,
}

/// A container's first process.
#[derive(Clone, Debug, Default)]
pub struct Container {
    /// The command and its arguments.
    pub argv: Vec<Word>,
    /// The environment variables.
    pub environment: BTreeMap<String, Word>,
}

impl Container {
    /// Expands `variables` in order, and then `argv`. A later variable replaces an earlier one of
    /// the same name. Fails if the result exceeds a size limit.
    pub fn new(
        variables: impl IntoIterator<Item = (String, EnvValue)>,
        argv: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Self, SyntaxError> {
        let mut container = Self::default();
        let mut remaining = WORK_MAX;
        let mut within_limit = |word: Word| {
            remaining = remaining.checked_sub(word.0.len()).ok_or(SyntaxError)?;
            Ok(word)
        };
        for (name, value) in variables {
            let value = match value {
                EnvValue::Literal(text) => Word::from(text.as_str()),
                EnvValue::Template(text) => container.expand(&text),
                EnvValue::Unknown => Word::unknown(&name),
            };
            container.environment.insert(name, within_limit(value)?);
        }
        for text in argv {
            let word = within_limit(container.expand(text.as_ref()))?;
            container.argv.push(word);
        }
        Ok(container)
    }

    /// Replaces each `$(NAME)` with the variable's value, and `$$` with `$`. A reference to an
    /// undefined variable remains.
    pub fn expand(&self, text: &str) -> Word {
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            pieces.extend(before.chars().map(Piece::Char));
            if let Some((name, after)) = after.strip_prefix('(').and_then(|s| s.split_once(')'))
                && let Some(value) = self.environment.get(name)
                && pieces.len() + value.0.len() <= VALUE_LENGTH_MAX
            {
                pieces.extend_from_slice(&value.0);
                pieces.push(Piece::Source(name.into()));
                rest = after;
            } else {
                pieces.push(Piece::Char('$'));
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        pieces.extend(rest.chars().map(Piece::Char));
        Word(pieces)
    }

    /// Records the container's command or, if that is a shell with a script, the commands of the
    /// script. They are in [`Shell::commands`].
    pub fn record(&self) -> Result<Shell, SyntaxError> {
        let mut shell = Shell::default();
        for (name, value) in &self.environment {
            shell.export(name, value.clone());
        }
        shell.record(self.argv.clone())?;
        Ok(shell)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(name: &str, text: &str) -> (String, EnvValue) {
        (name.to_owned(), EnvValue::Template(text.to_owned()))
    }

    #[test]
    fn references_are_expanded_as_the_kubelet_does() {
        let variables = [
            template("EARLY", "$(A)"),
            template("A", "a"),
            template("with.dot", "$(A)b"),
            ("LITERAL".to_owned(), EnvValue::Literal("$$".to_owned())),
            ("IP".to_owned(), EnvValue::Unknown),
        ];
        let container = Container::new(variables, ["etcd"]).unwrap();
        for (text, want) in [
            ("$(A)-$(with.dot)", "a-ab"),
            ("$$(A) $A $$ $", "$(A) $A $ $"),
            ("$(EARLY) $(UNDEFINED) $(A", "$(A) $(UNDEFINED) $(A"),
            ("$(LITERAL)", "$$"),
        ] {
            assert_eq!(container.expand(text).text(), want);
        }
        assert_eq!(container.expand("$(IP):1").text(), "UNRESOLVED_IP:1");
        assert_eq!(container.expand("$(IP):1").text_with_references(), "$(IP):1");
    }

    #[test]
    fn values_cannot_grow_without_bound() {
        let doubled = |times| {
            let doublings = std::iter::repeat_n(template("A", "$(A)$(A)"), times);
            Container::new([template("A", "a")].into_iter().chain(doublings), ["$(A)"])
        };
        assert!(doubled(20).unwrap().argv[0].text().contains("$(A)"));
        let large = template("A", &"a".repeat(VALUE_LENGTH_MAX));
        assert!(Container::new([large], ["$(A)"; 100]).is_err());
    }
}
