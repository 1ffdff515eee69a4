//! Finds the commands of a shell script and their arguments, without running anything.
//!
//! Every branch is read once. [`Policy`] decides which values count as known.

mod expand;
mod guard;
mod runner;
#[cfg(test)]
mod tests;
mod word;

use expand::{Input, ends_word, is_free_of};
pub use runner::{Policy, Runner, Statement};
use std::collections::{BTreeMap, BTreeSet};
pub use word::{Piece, UNRESOLVED, Word, is_name};

/// Maximum nesting of substitutions and `sh -c`.
const DEPTH_MAX: usize = 32;
/// Maximum number of characters that one shell copies, because variables can grow exponentially.
pub(crate) const WORK_MAX: usize = 4 << 20;
/// Programs that run the argument of `-c` as a script.
const SHELLS: [&str; 9] = ["sh", "bash", "ash", "dash", "ksh", "zsh", "su", "runuser", "flock"];
/// Commands that neither hold a setting nor run their arguments.
const INERT: [&str; 10] =
    ["echo", "printf", "logger", "exit", "return", "true", ":", "[", "[[", "test"];
/// Commands that the shell interprets itself.
const BUILT_IN: [&str; 12] = [
    "export", "readonly", "local", "declare", "unset", "for", "read", "cd", "set", "case", "esac",
    "function",
];
/// Reserved words that may precede a command.
const RESERVED: [&str; 12] =
    ["if", "while", "until", "then", "do", "else", "elif", "fi", "done", "!", "{", "}"];

/// The script has an unclosed quote or substitution, or exceeds a limit.
#[derive(Debug)]
pub struct SyntaxError;

/// A simple command after expansion.
#[derive(Debug, Default)]
pub struct Command {
    /// The program and its arguments.
    pub words: Vec<Word>,
    /// The exported variables, and `PWD` if the directory is known.
    pub environment: BTreeMap<String, Word>,
}

impl Command {
    /// The program's file name.
    pub fn program(&self) -> String {
        self.words.first().map(Word::file_name).unwrap_or_default()
    }

    /// The program's name for a note. It is never the value of a variable, which may be a secret.
    pub fn label(&self) -> String {
        let variable = self.words.first().and_then(|word| word.sources().last());
        variable.map_or_else(|| self.program(), |name| format!("${name}"))
    }
}

/// Adds each command that starts a program to [`Shell::commands`].
struct Recorder;

impl Runner for Recorder {
    fn run(&mut self, shell: &mut Shell, statement: Statement) -> Result<(), SyntaxError> {
        match program_of(&statement.words).as_deref() {
            Some(name) if !INERT.contains(&name) && !BUILT_IN.contains(&name) => {
                shell.record(statement.words)
            }
            _ => Ok(()),
        }
    }
}

/// The state of a script that is being read.
#[derive(Debug, Default)]
pub struct Shell {
    /// The commands recorded so far, those of nested scripts included.
    pub commands: Vec<Command>,
    /// The name of every variable that was assigned.
    pub assigned: BTreeSet<String>,
    /// The variables whose default in `${NAME:-default}` was used.
    pub defaulted: BTreeSet<String>,
    policy: Policy,
    variables: BTreeMap<String, Word>,
    exported: BTreeSet<String>,
    /// Whether `set -a` is in effect.
    exports_all: bool,
    /// The variables assigned in each open branch, innermost last.
    branches: Vec<BTreeSet<String>>,
    depth: usize,
    work: usize,
}

impl Shell {
    /// A shell without variables.
    pub fn new(policy: Policy) -> Self {
        Self { policy, ..Self::default() }
    }

    /// Sets an environment variable.
    pub fn export(&mut self, name: &str, value: Word) {
        self.assign(name, value);
        self.exported.insert(name.to_owned());
    }

    /// The exported variables.
    pub fn environment(&self) -> BTreeMap<String, Word> {
        let mut variables = self.variables.clone();
        variables.retain(|name, _| self.exported.contains(name));
        variables
    }

    /// Reads a script, and records its commands.
    pub fn read(&mut self, script: &str) -> Result<(), SyntaxError> {
        self.read_text(script, &mut Recorder)
    }

    /// Reads a script whose `$@` is `arguments`, and passes its statements to `runner`.
    pub fn read_with(
        &mut self,
        script: &str,
        arguments: &[Word],
        runner: &mut dyn Runner,
    ) -> Result<(), SyntaxError> {
        let quoted = |argument: &Word| [&[Piece::Quote][..], &argument.0].concat();
        let arguments: Vec<_> = arguments.iter().map(quoted).collect();
        let outer = [("@", Piece::Break), ("*", Piece::Char(' '))].map(|(name, separator)| {
            (name, self.variables.insert(name.to_owned(), Word(arguments.join(&separator))))
        });
        let result = self.nested(|shell| shell.read_text(script, runner));
        for (name, value) in outer {
            match value {
                Some(value) => self.variables.insert(name.to_owned(), value),
                None => self.variables.remove(name),
            };
        }
        result
    }

    fn read_text(&mut self, script: &str, runner: &mut dyn Runner) -> Result<(), SyntaxError> {
        self.charge(script.len())?;
        let script = Word::from(script.replace("\r\n", "\n").as_str());
        self.list(&mut Input(&script.0), false, Vec::new(), runner)
    }

    fn assign(&mut self, name: &str, value: Word) {
        self.variables.insert(name.to_owned(), value);
        self.assigned.insert(name.to_owned());
        if self.exports_all {
            self.exported.insert(name.to_owned());
        }
        if let Some(branch) = self.branches.last_mut() {
            branch.insert(name.to_owned());
        }
    }

    fn charge(&mut self, characters: usize) -> Result<(), SyntaxError> {
        self.work = self.work.saturating_add(characters);
        if self.work > WORK_MAX { Err(SyntaxError) } else { Ok(()) }
    }

    fn charge_for_variables(&mut self) -> Result<(), SyntaxError> {
        let size = self.variables.iter().map(|(name, value)| name.len() + value.0.len());
        self.charge(size.sum::<usize>() + self.exported.iter().map(String::len).sum::<usize>())
    }

    fn nested<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<T, SyntaxError> {
        self.depth += 1;
        let result = if self.depth > DEPTH_MAX { Err(SyntaxError) } else { read(self) };
        self.depth -= 1;
        result
    }

    /// Reads something whose assignments do not outlast it.
    fn subshell(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<(), SyntaxError>,
    ) -> Result<(), SyntaxError> {
        self.charge_for_variables()?;
        let branches = std::mem::take(&mut self.branches);
        let before = (self.variables.clone(), self.exported.clone(), self.exports_all, branches);
        let result = self.nested(read);
        (self.variables, self.exported, self.exports_all, self.branches) = before;
        result
    }

    fn close_branch(&mut self) {
        let assigned = self.branches.pop().unwrap_or_default();
        if self.policy.keeps_conditional_values {
            return;
        }
        for name in assigned {
            self.variables.insert(name.clone(), Word::unknown(&name));
        }
    }

    /// Reads commands to the end of the input or, if `closed`, to the closing parenthesis.
    /// `prefix` precedes the first statement.
    fn list(
        &mut self,
        input: &mut Input<'_>,
        closed: bool,
        mut prefix: Vec<Word>,
        runner: &mut dyn Runner,
    ) -> Result<(), SyntaxError> {
        let mut delimiters = Vec::new();
        let mut open_cases = 0_usize;
        // Whether `&&` or `||` has opened a branch.
        let mut has_chain_branch = false;
        let mut is_chained = false;
        loop {
            let may_be_guard = !is_chained && prefix.is_empty() && delimiters.is_empty();
            if may_be_guard && runner.tests_files() && self.run_guarded_source(input, runner)? {
                continue;
            }
            let start = Input(input.0);
            let mut statement = self.statement(input, &mut delimiters)?;
            // A POSIX shell reads the `&` of `&>` as an operator.
            let has_ampersand = start.before(input).windows(2).any(|pair| Input(pair).eat("&>"));
            let is_blank = statement.words.is_empty();
            let first = statement.words.iter().find(|word| !is_reserved(word));
            match first.map(Word::text).as_deref() {
                Some("case") => {
                    prefix.extend(self.take_reserved_words(&mut statement.words));
                    open_cases += 1;
                }
                Some("esac") => open_cases = open_cases.saturating_sub(1),
                _ => {}
            }
            let is_label = open_cases > 0 && input.eat(")");
            if is_label {
                self.branches.push(BTreeSet::new());
            }
            // A label of `case` and the name in a function definition are not commands.
            if is_label || input.eat("()") {
                prefix.extend(statement.words);
                let mut name = prefix.pop().unwrap_or_default();
                name.0.extend(Word::from(if is_label { ")" } else { "()" }).0);
                prefix.push(name);
                continue;
            }
            let statement =
                Statement { prefix: std::mem::take(&mut prefix), is_chained, ..statement };
            self.run_statement(statement, runner)?;
            is_chained =
                matches!(input.peek(), Some('&' | '|')) || has_ampersand || is_chained && is_blank;
            if input.eat("&&") || input.eat("||") {
                if !std::mem::replace(&mut has_chain_branch, true) {
                    self.branches.push(BTreeSet::new());
                }
                continue;
            }
            if !is_blank && input.peek() != Some('|') && std::mem::take(&mut has_chain_branch) {
                self.close_branch();
            }
            match input.take() {
                None => return if closed { Err(SyntaxError) } else { Ok(()) },
                Some(Piece::Char(')')) => return if closed { Ok(()) } else { Err(SyntaxError) },
                Some(Piece::Char('(')) => {
                    self.subshell(|shell| shell.list(input, true, vec!["(".into()], runner))?;
                }
                Some(Piece::Char(';')) if input.eat(";") => self.close_branch(),
                Some(Piece::Char('\n')) => skip_here_documents(input, &mut delimiters),
                Some(_) => {}
            }
        }
    }

    /// Reads the words up to the next operator. Adds the delimiter of each here-document to
    /// `delimiters`, and drops other redirections.
    fn statement(
        &mut self,
        input: &mut Input<'_>,
        delimiters: &mut Vec<String>,
    ) -> Result<Statement, SyntaxError> {
        let start = Input(input.0);
        let mut words: Vec<Word> = Vec::new();
        let mut special_operator = None;
        loop {
            while input.eat(" ") || input.eat("\t") || input.eat("\\\n") {}
            if let Some(file) = self.process_substitution(input, &mut special_operator)? {
                words.push(file);
                continue;
            }
            let mut ahead = Input(input.0);
            ahead.take_while(|c| c.is_ascii_digit());
            let redirections = ["<<<", "<<-", "<<", "&>>", "&>", ">>", ">&", "<&", ">|", ">", "<"];
            if let Some(operator) = redirections.into_iter().find(|text| ahead.eat(text)) {
                input.0 = ahead.0;
                input.take_while(|c| c == ' ' || c == '\t');
                let target = match self.process_substitution(input, &mut special_operator)? {
                    Some(file) => file,
                    None => self.word(input, ends_word, false)?,
                };
                if matches!(operator, "<<" | "<<-") {
                    delimiters.push(target.text());
                    special_operator = Some(operator);
                }
                continue;
            }
            if input.eat("#") {
                input.take_while(|c| c != '\n');
            }
            if input.peek().is_none_or(ends_word) {
                let is_literal = is_free_of(start.before(input), "$`");
                return Ok(Statement {
                    words,
                    is_literal,
                    special_operator,
                    ..Statement::default()
                });
            }
            let mut ahead = Input(input.0);
            let name = ahead.take_while(word::is_name_char);
            let appends = ahead.eat("+");
            if is_name(&name) && ahead.eat("=") {
                input.0 = ahead.0;
                if appends {
                    special_operator = Some("+=");
                } else if input.peek() == Some('(') {
                    special_operator = Some("=(");
                }
                let assignment = self.assignment(input, &name, appends)?;
                if self.joins_arguments(&assignment) {
                    special_operator = Some("$@");
                }
                words.push(assignment);
            } else {
                let word = self.word(input, ends_word, true)?;
                let fields = word.0.split(|piece| *piece == Piece::Break);
                let has_text = |piece: &Piece| !matches!(piece, Piece::Source(_));
                let unquoted = |field: &[Piece]| {
                    Word(field.iter().filter(|piece| **piece != Piece::Quote).cloned().collect())
                };
                // An empty expansion is a word only if it was quoted.
                words.extend(fields.filter(|field| field.iter().any(has_text)).map(unquoted));
            }
        }
    }

    /// Reads `<(…)` or `>(…)`, if the input starts with one. Sets `special_operator` if it holds
    /// more than one command.
    fn process_substitution(
        &mut self,
        input: &mut Input<'_>,
        special_operator: &mut Option<&'static str>,
    ) -> Result<Option<Word>, SyntaxError> {
        let Some(operator) = ["<(", ">("].into_iter().find(|text| input.eat(text)) else {
            return Ok(None);
        };
        let start = Input(input.0);
        let file = self.substitute(input, true)?;
        if !is_free_of(start.before(input), ";&|\n") {
            *special_operator = Some(operator);
        }
        Ok(Some(file))
    }

    /// Whether a word contains several of the script's arguments.
    fn joins_arguments(&self, word: &Word) -> bool {
        word.sources().any(|name| name == "@" || name == "*")
            && self.variables.get("@").is_some_and(|all| all.0.contains(&Piece::Break))
    }

    /// Reads the value of an assignment, and returns `NAME=VALUE`.
    fn assignment(
        &mut self,
        input: &mut Input<'_>,
        name: &str,
        appends: bool,
    ) -> Result<Word, SyntaxError> {
        let mut word = Word::from(format!("{name}=").as_str());
        if appends {
            word.0.extend(self.variables.get(name).cloned().unwrap_or_default().0);
            self.charge(word.0.len())?;
        }
        if !input.eat("(") {
            word.0.extend(self.word(input, ends_word, false)?.0);
            return Ok(word);
        }
        let start = name.len() + "=".len();
        loop {
            for element in self.nested(|shell| shell.statement(input, &mut Vec::new()))?.words {
                word.0.extend((word.0.len() > start).then_some(Piece::Break));
                word.0.extend(element.0);
            }
            if input.take().ok_or(SyntaxError)? == Piece::Char(')') {
                return Ok(word);
            }
        }
    }

    /// Interprets the reserved words and built-in commands of a statement, and passes it on.
    fn run_statement(
        &mut self,
        mut statement: Statement,
        runner: &mut dyn Runner,
    ) -> Result<(), SyntaxError> {
        statement.prefix.extend(self.take_reserved_words(&mut statement.words));
        let is_blank = statement.prefix.is_empty() && statement.words.is_empty();
        if is_blank && statement.special_operator.is_none() {
            return Ok(());
        }
        self.update_variables(&statement.words);
        runner.run(self, statement)
    }

    /// Removes the leading reserved words, and opens or closes the branches that they delimit.
    fn take_reserved_words(&mut self, words: &mut Vec<Word>) -> Vec<Word> {
        let count = words.iter().take_while(|word| is_reserved(word)).count();
        let reserved: Vec<_> = words.drain(..count).collect();
        for word in reserved.iter().map(Word::text) {
            if ["else", "elif", "fi", "done"].contains(&word.as_str()) {
                self.close_branch();
            }
            if ["then", "else", "do"].contains(&word.as_str()) {
                self.branches.push(BTreeSet::new());
            }
        }
        reserved
    }

    /// Applies a command if it is an assignment, or a built-in command that changes variables.
    fn update_variables(&mut self, words: &[Word]) {
        let operands = words.iter().skip(1).map(Word::text);
        match program_of(words).as_deref() {
            None | Some("export" | "readonly" | "local" | "declare") => {
                let exports = words.iter().any(|word| ["export", "-x"].contains(&&*word.text()));
                for word in words {
                    let name = match word.assignment() {
                        Some((name, value)) => {
                            self.assign(&name, value);
                            name
                        }
                        None => word.text(),
                    };
                    self.exported.extend(exports.then_some(name));
                }
            }
            Some("unset") => operands.for_each(|name| drop(self.variables.remove(&name))),
            Some("for" | "read") => {
                for name in operands.take_while(|word| word != "in").filter(|word| is_name(word)) {
                    self.assign(&name, Word::unknown(&name));
                }
            }
            Some("cd") => {
                let directory = words.last().filter(|word| word.text().starts_with('/')).cloned();
                self.export("PWD", directory.unwrap_or_else(|| Word::unknown("PWD")));
            }
            Some("set") => {
                let mut enables = false;
                for word in operands.take_while(|word| word != "--") {
                    let is_option = word.starts_with(['-', '+']);
                    if is_option {
                        enables = word.starts_with('-');
                    }
                    if word == "allexport" || is_option && word.contains('a') {
                        self.exports_all = enables;
                    }
                }
            }
            _ => {}
        }
    }

    /// Records a command, or reads the script that it passes to a shell. `NAME=VALUE` counts as an
    /// environment variable also after a wrapper such as `env` or `sudo`.
    pub(crate) fn record(&mut self, words: Vec<Word>) -> Result<(), SyntaxError> {
        self.subshell(|shell| {
            let mut command = Command::default();
            let mut is_shell = false;
            let mut words = words.into_iter();
            while let Some(word) = words.next() {
                let text = word.text();
                if is_shell
                    && text.starts_with('-')
                    && !text.starts_with("--")
                    && text.contains('c')
                {
                    if !SHELLS.contains(&command.program().as_str()) {
                        shell.commands.push(command);
                    }
                    let script =
                        words.find(|word| !word.text().starts_with('-')).unwrap_or_default();
                    shell.variables.retain(|name, _| shell.exported.contains(name));
                    for (number, argument) in words.enumerate() {
                        shell.variables.insert(number.to_string(), argument);
                    }
                    return shell.list(&mut Input(&script.0), false, Vec::new(), &mut Recorder);
                }
                is_shell |= SHELLS.contains(&word.file_name().as_str());
                // The value of this etcd flag looks like an assignment.
                let previous = command.words.last().map(Word::text).unwrap_or_default();
                match word.assignment().filter(|_| !previous.ends_with("-initial-cluster")) {
                    Some((name, value)) => shell.export(&name, value),
                    None => command.words.push(word),
                }
            }
            command.environment = shell.environment();
            shell.commands.push(command);
            Ok(())
        })
    }
}

fn is_reserved(word: &Word) -> bool {
    RESERVED.contains(&word.text().as_str())
}

/// The first word of a command that is not an assignment.
fn program_of(words: &[Word]) -> Option<String> {
    words.iter().find(|word| word.assignment().is_none()).map(Word::text)
}

fn skip_here_documents(input: &mut Input<'_>, delimiters: &mut Vec<String>) {
    for delimiter in delimiters.drain(..) {
        while input.take_while(|c| c != '\n').trim() != delimiter && input.take().is_some() {}
    }
}
