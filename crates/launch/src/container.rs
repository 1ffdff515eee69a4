//! Finds the processes that a Kubernetes container starts, without running anything.

use super::shell::{Shell, Word};
use std::collections::BTreeMap;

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

/// A process. [`UNRESOLVED`](crate::UNRESOLVED) marks each value that is known only at run time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// The environment variables.
    pub environment: BTreeMap<String, String>,
}

/// Returns the process that `command` starts or, if that is a shell with a script, the processes of
/// the script. Returns `None` if the script has a syntax error or exceeds a limit.
///
/// `hostname` is the default of `HOSTNAME`, which the container runtime sets after Kubernetes has
/// expanded the command.
pub fn container_processes(
    variables: &[(String, EnvValue)],
    command: &[String],
    hostname: Option<&str>,
) -> Option<Vec<Process>> {
    let mut shell = Shell::default();
    for (name, value) in variables {
        let value = match value {
            EnvValue::Literal(text) => Word::from(text.as_str()),
            EnvValue::Template(text) => shell.expand_references(text).ok()?,
            EnvValue::Unknown => Word::unknown(name),
        };
        shell.export(name, value);
    }
    let words = command.iter().map(|word| shell.expand_references(word).ok());
    let words = words.collect::<Option<_>>()?;
    if !shell.assigned.contains("HOSTNAME") {
        shell.export("HOSTNAME", hostname.map_or_else(|| Word::unknown("HOSTNAME"), Word::from));
    }
    shell.run(words).ok()?;
    let processes = shell.commands.into_iter().map(|command| Process {
        words: command.words.iter().map(Word::text).collect(),
        environment: command
            .environment
            .into_iter()
            .map(|(key, word)| (key, word.text()))
            .collect(),
    });
    Some(processes.collect())
}
