//! Follows a command line through launchers, `sh -c` and wrapper scripts to etcd. Nothing is run.
//!
//! [`Shell`] reads the scripts, and this module judges their commands. Only a straight sequence of
//! simple commands is trusted, and a file that is sourced if it exists. Anything else leaves a
//! doubt, and the result is then a best effort.

use super::env_file::shell_variables;
use super::host::Host;
use super::programs::{HARMLESS, LAUNCHERS, PROXY_COMMANDS, RUNTIMES, SHELLS, file_name};
use super::settings::{PathMapper, SettingSource, Settings, Variables, is_unknown};
use rekindle_config::etcd_flags::{flags_from_args, is_etcd};
use rekindle_launch::{Policy, Runner, Shell, Statement, SyntaxError, Word, is_name};
use rekindle_protocol::exit::Code;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Variables that systemd or the shell sets, in addition to systemd's `*_DIRECTORY`.
const PROVIDED: [&str; 7] = ["HOME", "HOSTNAME", "LOGNAME", "PATH", "PWD", "RANDOM", "USER"];
/// Limit on the number of scripts that are read, which also ends a script that calls itself.
const MAX_SCRIPTS: usize = 8;
/// Size limit of a variable that systemd expands, in bytes.
const MAX_VALUE_BYTES: usize = 16 << 10;
/// The environment is known, apart from [`PROVIDED`]. A condition leaves a doubt, so the value that
/// a branch assigns can serve as the best effort.
const POLICY: Policy =
    Policy { is_empty_if_unset, keeps_conditional_values: true, plain_expansions_only: true };

/// What a command line does up to the start of etcd.
pub(super) struct Launch<'a> {
    host: &'a Host,
    /// The variables that etcd receives.
    environment: Variables,
    /// Where each variable was last assigned.
    variable_sources: BTreeMap<String, SettingSource>,
    scripts_read: usize,
    /// The number of open conditions, loops and functions in the current script.
    depth: i32,
    /// The source of the command that is being followed.
    source: SettingSource,
    /// etcd's arguments, once its command is found.
    pub arguments: Option<Vec<String>>,
    /// The file names of the programs on the way.
    pub programs: Vec<String>,
    pub working_dir: Option<PathBuf>,
    doubt: Option<String>,
    /// Whether etcd uses the flags of `arguments` in spite of `doubt`: they are literal, the command
    /// is unconditional, and no configuration file can override them.
    has_certain_flags: bool,
    files: Vec<PathBuf>,
}

/// Whether etcd's arguments start a proxy instead of a member.
pub(super) fn is_proxy(arguments: &[String]) -> bool {
    arguments.first().is_some_and(|word| PROXY_COMMANDS.contains(&word.as_str()))
}

/// Whether a word is the `-c` of a shell, possibly combined with other options.
pub(super) fn is_command_option(program: &str, word: &str) -> bool {
    SHELLS.contains(&file_name(program))
        && word.starts_with('-')
        && !word.starts_with("--")
        && word.contains('c')
}

/// The value of a variable. An unset one is empty, unless it is provided at run time.
pub(super) fn lookup(variables: &Variables, name: &str) -> String {
    match variables.get(name) {
        Some((value, _)) if value.len() <= MAX_VALUE_BYTES => value.clone(),
        None if is_empty_if_unset(name) => String::new(),
        _ => format!("$({name})"),
    }
}

fn is_empty_if_unset(name: &str) -> bool {
    is_name(name) && !PROVIDED.contains(&name) && !name.ends_with("_DIRECTORY")
}

impl<'a> Launch<'a> {
    /// Follows a command line, whose words are already expanded.
    pub(super) fn follow(
        host: &'a Host,
        variables: Variables,
        source: SettingSource,
        working_dir: Option<PathBuf>,
        words: &[String],
    ) -> Self {
        let mut shell = Shell::new(POLICY);
        let mut variable_sources = BTreeMap::new();
        for (name, (value, source)) in variables {
            shell.export(&name, value.as_str().into());
            variable_sources.insert(name, source);
        }
        shell.assigned.clear();
        let mut launch = Self {
            host,
            environment: Variables::new(),
            variable_sources,
            scripts_read: 0,
            depth: 0,
            source,
            arguments: None,
            programs: Vec::new(),
            working_dir,
            doubt: None,
            has_certain_flags: true,
            files: Vec::new(),
        };
        launch.run_command(&mut shell, words);
        if launch.arguments.is_none() {
            launch.copy_environment(&mut shell);
        }
        launch
    }

    /// The settings that etcd receives.
    pub(super) fn settings(&self, map: PathMapper<'_>) -> Settings {
        let mut settings = Settings { files: self.files.clone(), ..Settings::default() };
        settings.add_variables(&self.environment, map);
        let arguments = self.arguments.as_deref().unwrap_or_default();
        let mut flags = flags_from_args(arguments.iter().map(String::as_str));
        settings.add_flags(&flags, &self.source, map);
        settings.command_line = flags.keys().cloned().collect();
        match &self.doubt {
            Some(doubt) => settings.doubt_all(doubt),
            None if self.arguments.is_none() => settings.doubt_all("it does not run etcd directly"),
            None if has_stray_word(arguments) => settings
                .doubt_all("cannot parse etcd's command line: an argument is not a single flag"),
            None => {}
        }
        if self.has_certain_flags && !has_stray_word(arguments) && self.doubt.is_some() {
            // The working directory is still uncertain.
            flags.retain(|name, value| !name.ends_with("-dir") || value.starts_with('/'));
            settings.add_flags(&flags, &self.source, map);
        }
        settings
    }

    fn add_doubt(&mut self, program: &str) {
        let doubt = format!("{} runs `{program}`, which may change etcd's settings", self.source);
        self.doubt.get_or_insert(doubt);
    }

    /// Records a command that may run unknown code in the shell, or replace it.
    fn add_opaque(&mut self, program: &str) {
        self.has_certain_flags = false;
        self.add_doubt(program);
    }

    /// Records a command whose effect is unknown. It may start etcd if it names it.
    fn add_unknown(&mut self, program: &str, arguments: &[String]) {
        if arguments.iter().any(|word| is_etcd(word)) {
            self.add_opaque(program);
        } else {
            self.add_doubt(program);
        }
    }

    /// Attributes the assignments since the last call to the current source.
    fn attribute_assignments(&mut self, shell: &mut Shell) {
        for name in std::mem::take(&mut shell.assigned) {
            self.variable_sources.insert(name, self.source.clone());
        }
    }

    fn copy_environment(&mut self, shell: &mut Shell) {
        self.attribute_assignments(shell);
        for (name, value) in shell.environment() {
            let source = self.variable_sources.get(&name).unwrap_or(&self.source).clone();
            self.environment.insert(name, (value.text_with_references(), source));
        }
    }

    /// Follows one command, whose words are already expanded.
    fn run_command(&mut self, shell: &mut Shell, mut words: &[String]) {
        let mut assignments = Vec::new();
        while let Some((word, rest)) = words.split_first() {
            let program = file_name(word);
            words = match word.split_once('=') {
                Some((name, value)) if is_name(name) => {
                    assignments.push((name, value));
                    rest
                }
                _ if ["exec", "env"].contains(&program) => rest,
                _ if LAUNCHERS.contains(&program) => {
                    let is_next = |word: &String| word.starts_with('/') || is_etcd(word);
                    &rest[rest.iter().position(is_next).unwrap_or(rest.len())..]
                }
                _ => break,
            };
        }
        let Some((program, arguments)) = words.split_first() else { return };
        for (name, value) in assignments {
            shell.export(name, value.into());
        }
        self.run_program(shell, program, arguments);
    }

    fn run_program(&mut self, shell: &mut Shell, program: &str, arguments: &[String]) {
        let name = file_name(program);
        self.programs.push(name.to_owned());
        let command = arguments.iter().position(|word| is_command_option(program, word));
        match (name, arguments) {
            ("export", _) => {}
            ("set", _) if arguments.iter().all(|word| word != "--") => {}
            ("cd", [directory]) if directory.starts_with('/') && !is_unknown(directory) => {
                self.working_dir = Some(directory.into());
                shell.export("PWD", Word::unknown("PWD"));
            }
            ("." | "source", [path]) => match self.read_absolute(path) {
                Some(text) => self.run_file(shell, path, &text, &[]),
                None => self.add_opaque(program),
            },
            ("." | "source" | "eval", _) => self.add_opaque(program),
            _ if HARMLESS.contains(&name) => {}
            _ if RUNTIMES.contains(&name) => self.run_container(shell, program, arguments),
            _ if SHELLS.contains(&name) => {
                let at = command.map(|at| at + 1);
                let at = at.or_else(|| arguments.iter().position(|word| !word.starts_with('-')));
                match at.and_then(|at| arguments.get(at..)?.split_first()) {
                    Some((text, rest)) if command.is_some() => {
                        self.run_script(shell, text, rest.get(1..).unwrap_or_default());
                    }
                    Some((path, rest)) => match self.read_absolute(path) {
                        Some(text) => self.run_file(shell, path, &text, rest),
                        None => self.add_doubt(path),
                    },
                    None => self.add_doubt(program),
                }
            }
            _ => match self.host.read_script(program).filter(|_| program.starts_with('/')) {
                Some(text) if self.scripts_read < MAX_SCRIPTS => {
                    self.run_file(shell, program, &text, arguments);
                }
                None if is_etcd(program) => {
                    self.copy_environment(shell);
                    self.arguments = Some(arguments.to_vec());
                }
                _ => self.add_unknown(name, arguments),
            },
        }
    }

    fn read_absolute(&self, path: &str) -> Option<String> {
        self.host.read(path).ok().filter(|_| path.starts_with('/'))
    }

    fn run_container(&mut self, shell: &mut Shell, program: &str, arguments: &[String]) {
        self.add_opaque(program);
        let is_image = |word: &str| file_name(word).split([':', '@']).next() == Some("etcd");
        let is_start = |word: &String| {
            !word.starts_with(['-', '/']) && word.contains(['/', ':']) && is_image(word)
        };
        let Some(image) = arguments.iter().position(is_start) else { return };
        let (options, command) = arguments.split_at(image);
        let options = flags_from_args(options.iter().map(String::as_str));
        self.copy_environment(shell);
        if let Some(path) = options.get("env-file").map(Path::new) {
            self.environment.extend(shell_variables(self.host, path).unwrap_or_default());
            self.files.push(path.to_owned());
        }
        let command = command.iter().skip(1).skip_while(|word| is_etcd(word));
        self.arguments = Some(command.cloned().collect());
    }

    fn run_file(&mut self, shell: &mut Shell, path: &str, text: &str, arguments: &[String]) {
        self.files.push(path.into());
        self.attribute_assignments(shell);
        let caller = std::mem::replace(&mut self.source, SettingSource::File(path.into()));
        self.run_script(shell, text, arguments);
        if self.arguments.is_none() {
            self.attribute_assignments(shell);
            self.source = caller;
        }
    }

    fn run_script(&mut self, shell: &mut Shell, text: &str, arguments: &[String]) {
        self.scripts_read += 1;
        if self.scripts_read > MAX_SCRIPTS {
            return self.add_opaque("sh");
        }
        self.has_certain_flags &=
            !["CONFIG_FILE", "config-file", "<<"].iter().any(|word| text.contains(word));
        let arguments: Vec<_> = arguments.iter().map(|word| Word::from(word.as_str())).collect();
        let outer_depth = std::mem::take(&mut self.depth);
        // What follows etcd's command does not matter, even if it cannot be read.
        if shell.read_with(text, &arguments, self).is_err() && self.arguments.is_none() {
            self.add_opaque("sh");
        }
        self.depth = outer_depth;
    }
}

impl Runner for Launch<'_> {
    fn run(&mut self, shell: &mut Shell, statement: Statement) -> Result<(), SyntaxError> {
        if self.arguments.is_some() {
            return Ok(());
        }
        let Statement { mut prefix, words, is_literal, is_chained, special_operator } = statement;
        if prefix.first().is_some_and(|word| ["then", "else", "do"].contains(&&*word.text())) {
            prefix.remove(0);
        }
        let words: Vec<_> = prefix.iter().chain(&words).map(Word::text_with_references).collect();
        self.depth += nesting(&words);
        match words.split_first() {
            Some((first, rest)) if !prefix.is_empty() => self.add_unknown(first, rest),
            _ => self.run_command(shell, &words),
        }
        if self.arguments.is_some() {
            self.has_certain_flags &= is_literal && self.depth == 0 && !is_chained;
            // A redirection of etcd's own command does not change its settings.
            if let Some(operator) = special_operator.filter(|text| !text.starts_with(['<', '>'])) {
                self.add_opaque(operator);
            }
            return Ok(());
        }
        if words.len() > 1 && words.iter().any(|word| word == "exec") {
            self.has_certain_flags = false;
        }
        if let Some(operator) = special_operator {
            self.add_doubt(operator);
        }
        Ok(())
    }

    fn tests_files(&self) -> bool {
        self.arguments.is_none() && self.depth <= 0
    }

    fn file_exists(&mut self, path: &str) -> bool {
        let is_missing = self.host.read(path).is_err_and(|failure| failure.code == Code::NotFound);
        // A file in /run may be created only when the unit starts.
        if is_missing && (path.starts_with("/run/") || path.starts_with("/var/run/")) {
            self.add_opaque(".");
        }
        !is_missing
    }
}

/// By how much a command changes the depth of conditions, loops and functions.
fn nesting(words: &[String]) -> i32 {
    match words.first().map_or("", String::as_str) {
        "if" | "case" | "for" | "while" | "until" => 1,
        "fi" | "esac" | "done" | "}" => -1,
        first => i32::from(first.starts_with('(') || words.iter().any(|word| word.ends_with('{'))),
    }
}

/// Whether a word is neither a flag nor the value of one, or may expand to further flags.
fn has_stray_word(arguments: &[String]) -> bool {
    let mut expects_value = false;
    arguments.iter().any(|word| {
        let is_expected = word.starts_with('-') || expects_value;
        expects_value = word.starts_with('-') && !word.contains('=');
        !is_expected
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_etcd::settings::HostPath;

    /// The name that a script gives to etcd, unless it is in doubt.
    fn name(script: &str) -> Option<String> {
        let host = Host { root: "/dev/null".into(), ..Host::local() };
        let source = SettingSource::Unit("etcd.service".to_owned());
        let variables = [("ETCD_NAME".to_owned(), ("env".to_owned(), source.clone()))];
        let words = ["sh", "-c", script, "sh", "x", "y"].map(str::to_owned);
        let launch = Launch::follow(&host, variables.into(), source, None, &words);
        let settings = launch.settings(&|path| HostPath::resolve(path, None));
        let name = settings.values.get("name")?;
        name.doubt.is_none().then(|| name.value.clone())
    }

    #[test]
    fn syntax_beyond_simple_commands_leaves_a_doubt() {
        for script in [
            "ETCD_NAME+=a; etcd",
            "ETCD_NAME+=a etcd",
            "ETCD_NAME=\"$@\" etcd",
            "N=(a b); etcd --name $N",
            "N=a/; etcd --name ${N%/}",
            "etcd --name ${N-a}",
            ": ${N:=a}; etcd --name ${N:-b}",
            "etcd --name $1",
            "etcd --name $(date +%F)",
            "readonly N=a; etcd --name $N",
            "unset ETCD_NAME; etcd",
            "(export ETCD_NAME=a); etcd",
            "{ N=a; }; etcd --name $N",
            "f() { ETCD_NAME=a; }; etcd",
            "for N in a; do :; done; etcd --name $N",
            "case $X in a) exec etcd --name a;; esac",
            "start() {\n etcd --name a\n}",
            ": <<END\netcd --name a\nEND\netcd --name b",
            "echo 'unclosed; etcd",
        ] {
            assert_eq!(name(script), None, "{script}");
        }
    }

    #[test]
    fn syntax_that_cannot_change_a_setting_leaves_it_certain() {
        for (script, want) in [
            ("exec > >(tee /log) 2>&1; etcd", "env"),
            ("etcd > >(tee /log | logger)", "env"),
            ("etcd; echo 'unclosed", "env"),
            ("case $X in\n a) prepare;;\nesac\netcd --name a", "a"),
            ("while ready; do case $X in a) prepare;; esac; done; etcd --name a", "a"),
        ] {
            assert_eq!(name(script).as_deref(), Some(want), "{script}");
        }
    }
}
