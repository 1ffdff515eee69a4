//! Reads a program's flags and variables, and records which were used, so that the rest is reported.

use super::{Cluster, Note, list_note};
use rekindle_launch::{Command, Piece, Shell, Word};
use std::collections::{BTreeMap, BTreeSet};

/// etcdctl flags that take no value.
const BOOLEAN_FLAGS: [&str; 6] = [
    "--debug",
    "--hex",
    "--help",
    "--insecure-discovery",
    "--insecure-skip-tls-verify",
    "--insecure-transport",
];
/// Variables that are no backup settings.
const IGNORED_VARIABLES: [&str; 5] = ["ETCDCTL_API", "PATH", "PWD", "SHELL", "CRON_TZ"];

/// The arguments and the environment of one command.
pub(super) struct Flags<'a> {
    /// The arguments that are neither flags nor their values.
    pub positional: Vec<Word>,
    /// The flags that were not yet used, with their dashes.
    unused: Vec<(String, Word)>,
    environment: &'a BTreeMap<String, Word>,
    /// Prefix of the variables that stand for flags, if the program has such variables.
    env_prefix: Option<&'static str>,
    used_variables: BTreeSet<String>,
    unresolved: Vec<String>,
}

impl<'a> Flags<'a> {
    /// Parses the words of `command` from index `first`.
    pub fn new(command: &'a Command, first: usize, env_prefix: Option<&'static str>) -> Self {
        let (mut positional, mut unused) = (Vec::new(), Vec::new());
        let mut words = command.words.iter().skip(first).peekable();
        while let Some(word) = words.next() {
            let text = word.text();
            if !text.starts_with('-') || text == "-" {
                positional.push(word.clone());
            } else if !text.starts_with("--") && text.chars().count() > 2 {
                unused.push((text.chars().take(2).collect(), Word::default()));
            } else if let Some(flag) = word.split_value() {
                unused.push(flag);
            } else if text != "--" {
                let has_value = !BOOLEAN_FLAGS.contains(&text.as_str());
                let value = words.next_if(|next| has_value && !next.text().starts_with("--"));
                unused.push((text, value.cloned().unwrap_or_default()));
            }
        }
        let program = command.words.iter().take(first);
        let used_variables = program.flat_map(Word::sources).collect();
        let environment = &command.environment;
        Self { positional, unused, environment, env_prefix, used_variables, unresolved: Vec::new() }
    }

    /// Counts a word as converted.
    pub fn mark(&mut self, word: &Word) {
        self.used_variables.extend(word.sources());
        for piece in &word.0 {
            if let Piece::Unknown(name) = piece {
                self.unresolved.push(name.to_string());
            }
        }
    }

    /// Returns an environment variable.
    pub fn variable(&mut self, name: &str) -> Option<Word> {
        let value = self.environment.get(name)?;
        self.used_variables.insert(name.to_owned());
        self.mark(value);
        Some(value.clone())
    }

    /// Whether a flag or its variable is set. This does not count it as converted.
    pub fn has(&self, name: &str) -> bool {
        self.unused.iter().any(|(flag, _)| flag.strip_prefix("--") == Some(name))
            || self.variable_for(name).is_some_and(|it| self.environment.contains_key(&it))
    }

    fn variable_for(&self, flag: &str) -> Option<String> {
        Some(format!("{}{}", self.env_prefix?, flag.to_uppercase().replace('-', "_")))
    }

    /// Returns every value of a flag, or else the value of its variable.
    fn values(&mut self, name: &str) -> Vec<String> {
        let is_wanted = |(flag, _): &mut (String, Word)| flag.strip_prefix("--") == Some(name);
        let mut values: Vec<_> = self.unused.extract_if(.., is_wanted).map(|it| it.1).collect();
        for value in &values {
            self.mark(value);
        }
        if values.is_empty() {
            values.extend(self.variable_for(name).and_then(|name| self.variable(&name)));
        }
        values.iter().map(Word::text).collect()
    }

    /// Returns the last value of a flag, unless it is empty.
    pub fn text(&mut self, name: &str) -> Option<String> {
        self.values(name).pop().filter(|text| !text.is_empty())
    }

    /// Reads the connection flags that etcdctl and etcdbrctl share.
    pub fn connection(&mut self) -> Cluster {
        let endpoints = self.values("endpoints").join(",");
        let endpoints = endpoints.split(',').map(str::trim).filter(|it| !it.is_empty());
        let mut endpoints: Vec<_> = endpoints.map(str::to_owned).collect();
        if endpoints.is_empty() {
            endpoints.push("127.0.0.1:2379".to_owned());
        }
        let [cacert, cert, key] =
            ["cacert", "cert", "key"].map(|name| self.text(name).map(|path| self.absolute(path)));
        Cluster { endpoints, cacert, cert, key, manifest: None }
    }

    /// Resolves a path against the command's working directory.
    pub fn absolute(&mut self, path: String) -> String {
        if path.starts_with('/') || path.starts_with(rekindle_launch::UNRESOLVED) {
            return path;
        }
        let directory = self.variable("PWD").unwrap_or_else(|| Word::unknown("PWD"));
        self.mark(&directory);
        format!("{}/{path}", directory.text())
    }

    /// Returns notes on everything in the script that was not converted or not resolved.
    pub fn into_notes(self, shell: &Shell, other_commands: Vec<String>) -> Vec<Note> {
        let is_used = |name: &&String| self.used_variables.contains(*name);
        let variables = shell.assigned.iter().filter(|name| !is_used(name));
        let variables = variables.filter(|name| !IGNORED_VARIABLES.contains(&name.as_str()));
        let defaulted = shell.defaulted.iter().filter(is_used).cloned().collect();
        let flags = self.unused.iter().map(|(name, _)| name.clone()).collect();
        let commands = "Commands that were not converted (use `destinations` for uploads, or \
                        remoteStorage with the operator, and `retention` to delete old snapshots)";
        let notes = [
            list_note("Values that are known only when the script runs", self.unresolved.clone()),
            list_note(
                "Variables that are not set in the input, so their defaults apply",
                defaulted,
            ),
            list_note("Settings that were not converted", flags),
            list_note("Variables that were not converted", variables.cloned().collect()),
            list_note(commands, other_commands),
        ];
        notes.into_iter().flatten().collect()
    }
}
