//! Commands that are shown to the user, to be pasted into a shell.

use crate::exec::shell_quote;
use crate::text::is_printable;
use rekindle_protocol::suggestion::{Argument, Suggestion};
use std::fmt::{self, Display, Write};

/// A value in a suggested command that only the user knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Input {
    /// The word that people see in place of the value.
    pub name: &'static str,
    /// What the user must supply.
    pub description: &'static str,
}

impl Input {
    /// An archive that the failing code cannot name. A command that opened only one archive
    /// supplies it before the advice is printed.
    pub const ARCHIVE: Self = Self::new("ARCHIVE", "the path or URL of the archive");
    /// The source of a repair.
    pub const COPY: Self = Self::new("COPY", "the path or URL of a copy of the archive");
    /// A backup of any kind.
    pub const BACKUP: Self = Self::new("BACKUP", "the path or URL of an archive or a snapshot");
    /// A snapshot that the command reads or writes.
    pub const FILE: Self = Self::new("FILE", "the path of a snapshot file");
    /// A private key that the command cannot name.
    pub const IDENTITY_FILE: Self =
        Self::new("IDENTITY-FILE", "the path of a private key of the backup");
    /// The only input that stands for several arguments. It is not filled in, because the
    /// arguments can contain secrets.
    pub const COMMAND: Self =
        Self::new("COMMAND", "the program and the arguments of the command that failed");

    /// Describes an input. `name` is in upper case.
    pub const fn new(name: &'static str, description: &'static str) -> Self {
        Self { name, description }
    }

    /// An argument that contains this input, such as `--host=HOST` or `DATA_DIR/member`.
    pub fn between(self, prefix: &str, suffix: &str) -> Argument {
        Argument::from(self).between(prefix, suffix)
    }
}

impl From<Input> for Argument {
    fn from(input: Input) -> Self {
        Self::Input {
            input: input.name.to_owned(),
            description: input.description.to_owned(),
            prefix: String::new(),
            suffix: String::new(),
        }
    }
}

/// A suggested command. It is displayed on one line, and a POSIX shell reads that line as exactly
/// the arguments that were added.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct ShellCommand {
    argv: Vec<Argument>,
}

impl ShellCommand {
    /// Starts a command of any program.
    pub fn new(program: impl Display) -> Self {
        Self { argv: vec![Argument::Literal(program.to_string())] }
    }

    /// Starts a repetition of the command that failed.
    pub fn again() -> Self {
        Self { argv: vec![Input::COMMAND.into()] }
    }

    /// Starts a `rekindle` command. `subcommand` is fixed text such as `archive verify`.
    pub fn rekindle(subcommand: &'static str) -> Self {
        Self::new("rekindle").args(subcommand.split_whitespace())
    }

    /// Adds one argument, such as a flag without a value or a subcommand.
    pub fn arg(mut self, argument: impl Display) -> Self {
        self.argv.push(Argument::Literal(argument.to_string()));
        self
    }

    /// Adds several arguments.
    pub fn args(self, arguments: impl IntoIterator<Item = impl Display>) -> Self {
        arguments.into_iter().fold(self, Self::arg)
    }

    /// Adds a path or URL as a positional argument. A path that starts with a dash gets `./`, so
    /// that it is not read as a flag.
    pub fn location(self, location: impl Display) -> Self {
        match location.to_string() {
            path if path.starts_with('-') && path != "-" => self.arg(format!("./{path}")),
            location => self.arg(location),
        }
    }

    /// Adds a flag, such as `--name`, and its value.
    pub fn flag(self, name: &'static str, value: impl Display) -> Self {
        match value.to_string() {
            value if value.starts_with('-') => self.arg(format!("{name}={value}")),
            value => self.arg(name).arg(value),
        }
    }

    /// Adds a flag and its value, if there is a value.
    pub fn optional_flag(self, name: &'static str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.flag(name, value),
            None => self,
        }
    }

    /// Adds flags at the end, or before a `--` that ends the flags.
    pub fn insert_flags(mut self, flags: Vec<Argument>) -> Self {
        let separator = self.argv.iter().position(|word| *word == Argument::from("--"));
        let end = separator.unwrap_or(self.argv.len());
        self.argv.splice(end..end, flags);
        self
    }

    /// Adds an argument that only the user knows.
    pub fn input(mut self, input: impl Into<Argument>) -> Self {
        self.argv.push(input.into());
        self
    }

    /// Adds several arguments, each of which may be an input.
    pub fn inputs(mut self, arguments: impl IntoIterator<Item = Argument>) -> Self {
        self.argv.extend(arguments);
        self
    }

    /// Adds a flag whose value only the user knows.
    pub fn input_flag(self, name: &'static str, input: impl Into<Argument>) -> Self {
        self.arg(name).input(input)
    }

    /// Replaces an input with the path or URL that it stands for.
    pub fn supply(self, input: Input, location: &str) -> Self {
        let mut command = Self { argv: Vec::new() };
        for argument in self.argv {
            command = match argument {
                Argument::Input { input: name, prefix, suffix, .. } if name == input.name => {
                    if prefix.is_empty() {
                        command.location(format!("{location}{suffix}"))
                    } else {
                        command.arg(format!("{prefix}{location}{suffix}"))
                    }
                }
                other => command.input(other),
            };
        }
        command
    }

    /// The program and its arguments, unquoted. An input appears as its name.
    pub fn words(&self) -> Vec<String> {
        self.argv.iter().map(Argument::text).collect()
    }

    /// The program and its arguments.
    pub fn into_argv(self) -> Vec<Argument> {
        self.argv
    }

    /// Makes this command a suggestion for the present host. `purpose` starts with a verb.
    pub fn purpose(self, purpose: impl Into<String>) -> Suggestion {
        Suggestion { argv: self.argv, host: None, purpose: purpose.into() }
    }
}

impl From<&Suggestion> for ShellCommand {
    fn from(suggestion: &Suggestion) -> Self {
        Self { argv: suggestion.argv.clone() }
    }
}

impl Display for ShellCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted: Vec<_> = self.argv.iter().map(|word| quote_for_display(&word.text())).collect();
        f.write_str(&quoted.join(" "))
    }
}

/// Quotes one argument that is shown to the user. Unprintable characters use `$'...'`, which bash,
/// zsh and BusyBox read, so that they never reach the terminal.
pub fn quote_for_display(argument: &str) -> String {
    if argument.chars().all(is_printable) {
        return shell_quote(argument);
    }
    let mut quoted = "$'".to_owned();
    for letter in argument.chars() {
        // An escaped quote would end the word early in a shell that lacks this syntax.
        if is_printable(letter) && !matches!(letter, '\'' | '\\') {
            quoted.push(letter);
            continue;
        }
        for byte in letter.encode_utf8(&mut [0; 4]).bytes() {
            let _ = write!(quoted, "\\{byte:03o}");
        }
    }
    quoted + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_same_words() {
        let hard = ["", "a b", "it's", "$(id) `id` \"x\" \\ * ~", "a\n'\x1b[2J7\\", "\u{202e}ü"];
        let shown = ShellCommand::new("printf").arg("[%s]").args(hard).to_string();
        assert!(shown.chars().all(is_printable), "{shown}");
        let output = std::process::Command::new("bash").args(["-c", &shown]).output().unwrap();
        assert_eq!(output.stdout, hard.map(|word| format!("[{word}]")).concat().as_bytes());
    }

    #[test]
    fn a_value_is_never_read_as_a_flag() {
        let command = ShellCommand::rekindle("archive list").location("-a").flag("--name", "-y");
        assert_eq!(command.to_string(), "rekindle archive list ./-a --name=-y");
    }
}
