//! Follows a command line through launchers, `sh -c` and wrapper scripts to etcd. Nothing is run.
//!
//! Only a straight sequence of simple commands is understood, and a file that is sourced if it
//! exists. Anything else leaves a doubt, and the result is then a best effort.

use super::env_file::{is_name, shell_variables};
use super::host::Host;
use super::programs::{HARMLESS, LAUNCHERS, PROXY_COMMANDS, RUNTIMES, SHELLS, file_name};
use super::settings::{PathMapper, SettingSource, Settings, Variables, is_unknown};
use rekindle_config::etcd_flags::{flags_from_args, is_etcd};
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;

/// Variables that systemd or the shell sets, in addition to systemd's `*_DIRECTORY`.
const PROVIDED: [&str; 7] = ["HOME", "HOSTNAME", "LOGNAME", "PATH", "PWD", "RANDOM", "USER"];
/// Limit on the number of scripts that are read, which also ends a script that calls itself.
const MAX_SCRIPTS: usize = 8;
/// Size limit of a variable that is expanded, in bytes.
const MAX_VALUE_BYTES: usize = 16 << 10;

/// What a command line does up to the start of etcd.
pub(super) struct Launch<'a> {
    host: &'a Host,
    variables: Variables,
    /// Variables that a script has set without exporting them.
    unexported: BTreeSet<String>,
    exports_all: bool,
    scripts_read: usize,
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
        None if is_name(name) && !PROVIDED.contains(&name) && !name.ends_with("_DIRECTORY") => {
            String::new()
        }
        _ => format!("$({name})"),
    }
}

impl<'a> Launch<'a> {
    pub(super) fn new(host: &'a Host, variables: Variables, source: SettingSource) -> Self {
        Self {
            host,
            variables,
            unexported: BTreeSet::new(),
            exports_all: false,
            scripts_read: 0,
            source,
            arguments: None,
            programs: Vec::new(),
            working_dir: None,
            doubt: None,
            has_certain_flags: true,
            files: Vec::new(),
        }
    }

    /// The settings that etcd receives.
    pub(super) fn settings(&self, map: PathMapper<'_>) -> Settings {
        let mut settings = Settings { files: self.files.clone(), ..Settings::default() };
        let mut exported = self.variables.clone();
        exported.retain(|name, _| !self.unexported.contains(name));
        settings.add_variables(&exported, map);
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

    fn assign(&mut self, word: &str, is_exported: bool) {
        let (name, value) = word.split_once('=').map_or((word, None), |it| (it.0, Some(it.1)));
        if is_exported || self.exports_all {
            self.unexported.remove(name);
        } else if !self.variables.contains_key(name) {
            self.unexported.insert(name.to_owned());
        }
        if let Some(value) = value {
            self.variables.insert(name.to_owned(), (value.to_owned(), self.source.clone()));
        }
    }

    /// Follows one command, whose words are already expanded.
    pub(super) fn run(&mut self, mut words: &[String]) {
        let is_assignment = |word: &str| word.split_once('=').is_some_and(|it| is_name(it.0));
        let mut assignments = Vec::new();
        let mut has_command = false;
        while let Some((word, rest)) = words.split_first() {
            let program = file_name(word);
            words = match program {
                _ if is_assignment(word) => {
                    assignments.push(word);
                    rest
                }
                "exec" | "env" => rest,
                _ if LAUNCHERS.contains(&program) => {
                    let is_next = |word: &String| word.starts_with('/') || is_etcd(word);
                    &rest[rest.iter().position(is_next).unwrap_or(rest.len())..]
                }
                _ => {
                    has_command = true;
                    break;
                }
            };
        }
        for word in assignments {
            self.assign(word, has_command);
        }
        if let Some((program, arguments)) = words.split_first() {
            self.run_program(program, arguments);
        }
    }

    fn run_program(&mut self, program: &str, arguments: &[String]) {
        let name = file_name(program);
        self.programs.push(name.to_owned());
        let command = arguments.iter().position(|word| is_command_option(program, word));
        match (name, arguments) {
            ("export", _) => arguments.iter().for_each(|word| self.assign(word, true)),
            ("set", _) if arguments.iter().all(|word| word != "--") => {
                for word in arguments.iter().filter(|word| word.starts_with(['-', '+'])) {
                    if word.contains('a') {
                        self.exports_all = word.starts_with('-');
                    }
                }
                if arguments.iter().any(|word| word == "allexport") {
                    self.exports_all = arguments.iter().any(|word| word == "-o");
                }
            }
            ("cd", [directory]) if directory.starts_with('/') && !is_unknown(directory) => {
                self.working_dir = Some(directory.into());
            }
            ("." | "source", [path]) => match self.read_absolute(path) {
                Some(text) => self.run_file(path, &text, &[]),
                None => self.add_opaque(program),
            },
            ("." | "source" | "eval", _) => self.add_opaque(program),
            _ if HARMLESS.contains(&name) => {}
            _ if RUNTIMES.contains(&name) => self.run_container(program, arguments),
            _ if SHELLS.contains(&name) => {
                let at = command.map(|at| at + 1);
                let at = at.or_else(|| arguments.iter().position(|word| !word.starts_with('-')));
                match at.and_then(|at| arguments.get(at..)?.split_first()) {
                    Some((text, rest)) if command.is_some() => {
                        self.run_script(text, rest.get(1..).unwrap_or_default());
                    }
                    Some((path, rest)) => match self.read_absolute(path) {
                        Some(text) => self.run_file(path, &text, rest),
                        None => self.add_doubt(path),
                    },
                    None => self.add_doubt(program),
                }
            }
            _ => match self.host.read_script(program).filter(|_| program.starts_with('/')) {
                Some(text) if self.scripts_read < MAX_SCRIPTS => {
                    self.run_file(program, &text, arguments);
                }
                None if is_etcd(program) => self.arguments = Some(arguments.to_vec()),
                _ if arguments.iter().any(|word| is_etcd(word)) => self.add_opaque(name),
                _ => self.add_doubt(name),
            },
        }
    }

    fn read_absolute(&self, path: &str) -> Option<String> {
        self.host.read(path).ok().filter(|_| path.starts_with('/'))
    }

    fn run_container(&mut self, program: &str, arguments: &[String]) {
        self.add_opaque(program);
        let is_image = |word: &str| file_name(word).split([':', '@']).next() == Some("etcd");
        let is_start = |word: &String| {
            !word.starts_with(['-', '/']) && word.contains(['/', ':']) && is_image(word)
        };
        let Some(image) = arguments.iter().position(is_start) else { return };
        let (options, command) = arguments.split_at(image);
        let options = flags_from_args(options.iter().map(String::as_str));
        if let Some(path) = options.get("env-file").map(Path::new) {
            self.variables.extend(shell_variables(self.host, path).unwrap_or_default());
            self.files.push(path.to_owned());
        }
        let command = command.iter().skip(1).skip_while(|word| is_etcd(word));
        self.arguments = Some(command.cloned().collect());
    }

    fn run_file(&mut self, path: &str, text: &str, arguments: &[String]) {
        self.files.push(path.into());
        let caller = std::mem::replace(&mut self.source, SettingSource::File(path.into()));
        self.run_script(text, arguments);
        if self.arguments.is_none() {
            self.source = caller;
        }
    }

    fn run_script(&mut self, text: &str, arguments: &[String]) {
        self.scripts_read += 1;
        if self.scripts_read > MAX_SCRIPTS {
            return self.add_opaque("sh");
        }
        let mut chars = text.chars().peekable();
        let (mut depth, mut is_chained) = (0, false);
        self.has_certain_flags &=
            !["CONFIG_FILE", "config-file", "<<"].iter().any(|word| text.contains(word));
        while chars.peek().is_some() && self.arguments.is_none() {
            if self.run_guarded_source(&mut chars, arguments, is_chained || depth > 0) {
                continue;
            }
            let start = chars.clone();
            let (mut words, end) = read_to_separator(&mut chars, &self.variables, arguments);
            if words.first().is_some_and(|word| ["then", "else", "do"].contains(&word.as_str())) {
                words.remove(0);
            }
            depth += nesting(&words);
            self.run(&words);
            if self.arguments.is_some() {
                let length = start.clone().count() - chars.clone().count();
                let is_literal = !start.take(length).any(|c| "$`".contains(c));
                self.has_certain_flags &= is_literal && depth == 0 && !is_chained;
            } else if words.len() > 1 && words.iter().any(|word| word == "exec") {
                self.has_certain_flags = false;
            }
            is_chained = matches!(end, Some('&' | '|')) || is_chained && words.is_empty();
        }
    }

    /// Follows `[ -f FILE ] && . FILE` or its `if` form. Returns false for any other command.
    fn run_guarded_source(
        &mut self,
        chars: &mut Peekable<Chars<'_>>,
        arguments: &[String],
        is_conditional: bool,
    ) -> bool {
        let mut ahead = chars.clone();
        let guarded = read_guarded_source(&mut ahead, &self.variables, arguments);
        let Some((path, body)) = guarded.filter(|_| !is_conditional) else { return false };
        if self.host.read(&path).is_err_and(|failure| failure.code == Code::NotFound) {
            // A file in /run may be created only when the unit starts.
            if path.starts_with("/run/") || path.starts_with("/var/run/") {
                self.add_opaque(".");
            }
        } else {
            for words in &body {
                self.run(words);
            }
        }
        *chars = ahead;
        true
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

/// Reads a test for a file and the commands that depend on it, if they only source that file.
fn read_guarded_source(
    chars: &mut Peekable<Chars<'_>>,
    variables: &Variables,
    arguments: &[String],
) -> Option<(String, Vec<Vec<String>>)> {
    let (test, end) = read_to_separator(chars, variables, arguments);
    let test: Vec<_> = test.iter().map(String::as_str).collect();
    let is_block = test.first() == Some(&"if");
    let path = match test[usize::from(is_block)..] {
        ["[" | "[[", "-e" | "-f" | "-r" | "-s", path, "]" | "]]"]
        | ["test", "-e" | "-f" | "-r" | "-s", path] => path,
        _ => return None,
    };
    let is_chained = |end: Option<char>| matches!(end, Some('&' | '|'));
    let is_guard = match is_block {
        true => !is_chained(end),
        false => end == Some('&') && chars.next_if_eq(&'&').is_some(),
    };
    if !is_guard || !path.starts_with('/') || is_unknown(path) {
        return None;
    }
    let mut body = Vec::new();
    while chars.peek().is_some() {
        let (mut words, end) = read_to_separator(chars, variables, arguments);
        if words.first().is_some_and(|word| word == "then") {
            words.remove(0);
        }
        // `|| true` keeps `set -e` from ending the script.
        if is_chained(end) {
            chars.next_if_eq(&'|')?;
            let (fallback, end) = read_to_separator(chars, variables, arguments);
            if is_chained(end) || fallback != ["true"] && fallback != [":"] {
                return None;
            }
        }
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => continue,
            ["fi"] if is_block => return Some((path.to_owned(), body)),
            ["." | "source", file] if file == path => {}
            ["set", ..] if is_block => {}
            _ => return None,
        }
        body.push(words);
        if !is_block {
            return Some((path.to_owned(), body));
        }
    }
    None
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

/// Reads and expands the words of the next simple command, without its redirections.
pub(super) fn read_command(
    chars: &mut Peekable<Chars<'_>>,
    variables: &Variables,
    arguments: &[String],
) -> Vec<String> {
    read_to_separator(chars, variables, arguments).0
}

/// Like [`read_command`], but also returns the character that ended the command.
fn read_to_separator(
    chars: &mut Peekable<Chars<'_>>,
    variables: &Variables,
    arguments: &[String],
) -> (Vec<String>, Option<char>) {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    let (mut is_quoted, mut redirection, mut end) = (false, None, None);
    while let Some(c) = chars.next() {
        match c {
            '"' => {
                is_quoted = !is_quoted;
                if is_quoted {
                    word.get_or_insert_default();
                }
            }
            '\\' => match chars.next_if(|next| !is_quoted || "\"\\`$\n".contains(*next)) {
                Some('\n') => {}
                escaped => word.get_or_insert_default().push(escaped.unwrap_or(c)),
            },
            '`' => {
                chars.by_ref().find(|c| *c == '`');
                word.get_or_insert_default().push_str("$(…)");
            }
            '$' => {
                let is_assignment = word.as_deref().and_then(|word| word.split_once('='));
                let is_whole = is_quoted || is_assignment.is_some_and(|it| is_name(it.0));
                let fields = match read_expansion(chars, variables) {
                    None => {
                        // `"$@"` without arguments is no word.
                        word.take_if(|word| word.is_empty());
                        arguments.to_vec()
                    }
                    Some(value) if is_whole => vec![value],
                    Some(value) => value.split_whitespace().map(str::to_owned).collect(),
                };
                for (index, field) in fields.iter().enumerate() {
                    words.extend(word.take_if(|_| index > 0));
                    word.get_or_insert_default().push_str(field);
                }
            }
            _ if is_quoted => word.get_or_insert_default().push(c),
            '\'' => word.get_or_insert_default().extend(chars.by_ref().take_while(|c| *c != '\'')),
            '#' if word.is_none() => while chars.next_if(|c| *c != '\n').is_some() {},
            '<' | '>' => {
                words.extend(word.take().filter(|word| word.parse::<u8>().is_err()));
                redirection.get_or_insert(words.len());
                chars.next_if_eq(&'&');
            }
            '\n' | ';' | '&' | '|' => {
                end = Some(c);
                break;
            }
            _ if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words.truncate(redirection.unwrap_or(usize::MAX));
    (words, end)
}

/// Reads what follows a `$`, and returns its value. `None` stands for the script's arguments.
fn read_expansion(chars: &mut Peekable<Chars<'_>>, variables: &Variables) -> Option<String> {
    let name: String = match chars.next_if(|c| "({@*".contains(*c)) {
        Some('(') => {
            let mut depth = 1;
            chars.by_ref().find(|c| {
                depth += i32::from(*c == '(') - i32::from(*c == ')');
                depth == 0
            });
            return Some("$(…)".to_owned());
        }
        Some('{') => chars.by_ref().take_while(|c| *c != '}').collect(),
        Some(all) => all.to_string(),
        None => std::iter::from_fn(|| chars.next_if(|c| c.is_ascii_alphanumeric() || *c == '_'))
            .collect(),
    };
    match name.split_once(":-") {
        _ if name == "@" || name == "*" => None,
        Some((name, default)) if !default.contains(['$', '"', '\'', '`']) => {
            let value = lookup(variables, name);
            Some(if value.is_empty() { default.to_owned() } else { value })
        }
        _ if is_name(&name) => Some(lookup(variables, &name)),
        _ => Some("$(…)".to_owned()),
    }
}
