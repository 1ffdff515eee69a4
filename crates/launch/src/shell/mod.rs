//! Finds the commands of a shell script and their arguments, without running anything.
//!
//! Every branch is read once. A variable that a branch or a loop assigns is unknown after it.

mod expand;
mod word;

use expand::{Input, ends_word};
use std::collections::{BTreeMap, BTreeSet};
pub use word::UNRESOLVED;
pub use word::{Piece, Word, is_name};

/// Maximum nesting of substitutions and `sh -c`.
const DEPTH_MAX: usize = 32;
/// Maximum number of characters that one shell copies, because variables can grow exponentially.
const WORK_MAX: usize = 4 << 20;
/// Programs that run the argument of `-c` as a script.
const SHELLS: [&str; 9] = ["sh", "bash", "ash", "dash", "ksh", "zsh", "su", "runuser", "flock"];
/// Commands that neither hold a setting nor run their arguments.
const INERT: [&str; 11] =
    ["echo", "printf", "logger", "set", "exit", "return", "true", ":", "[", "[[", "test"];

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

/// The state of a script that is being read.
#[derive(Debug, Default)]
pub struct Shell {
    /// The commands so far, those of nested scripts included.
    pub commands: Vec<Command>,
    /// The name of every variable that was assigned.
    pub assigned: BTreeSet<String>,
    /// The variables whose default in `${NAME:-default}` was used.
    pub defaulted: BTreeSet<String>,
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
    /// Sets an environment variable.
    pub fn export(&mut self, name: &str, value: Word) {
        self.assign(name, value);
        self.exported.insert(name.to_owned());
    }

    /// Reads a script.
    pub fn read(&mut self, script: &str) -> Result<(), SyntaxError> {
        self.charge(script.len())?;
        self.list(&mut Input(&Word::from(script.replace("\r\n", "\n").as_str()).0), false)
    }

    /// Replaces each `$(NAME)` of a defined variable, as Kubernetes does in a container's command.
    pub fn expand_references(&mut self, text: &str) -> Result<Word, SyntaxError> {
        self.charge(text.len())?;
        let text = Word::from(text);
        let (mut input, mut word) = (Input(&text.0), Vec::new());
        while input.peek().is_some() {
            let mut ahead = Input(input.0);
            let name = ahead.eat("$(").then(|| ahead.take_while(word::is_name_char));
            let name = name.filter(|_| ahead.eat(")")).unwrap_or_default();
            if let Some(value) = self.variables.get(&name).cloned() {
                self.charge(value.0.len())?;
                word.extend(value.0.into_iter().chain([Piece::Source(name.into())]));
                input = ahead;
            } else if input.eat("$$") {
                word.push(Piece::Char('$'));
            } else {
                word.extend(input.take());
            }
        }
        Ok(Word(word))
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
        for name in self.branches.pop().unwrap_or_default() {
            self.variables.insert(name.clone(), Word::unknown(&name));
        }
    }

    /// Reads commands to the end of the input or, if `closed`, to the closing parenthesis.
    fn list(&mut self, input: &mut Input<'_>, closed: bool) -> Result<(), SyntaxError> {
        let (mut delimiters, mut open_cases, mut is_chained) = (Vec::new(), 0_usize, false);
        loop {
            let words = self.words(input, &mut delimiters)?;
            let is_blank = words.is_empty();
            match words.first().map(Word::text).as_deref() {
                Some("case") => open_cases += 1,
                Some("esac") => open_cases = open_cases.saturating_sub(1),
                _ => {}
            }
            let is_label = open_cases > 0 && input.eat(")");
            if is_label {
                self.branches.push(BTreeSet::new());
            }
            // A label of `case` and the name in a function definition are no commands.
            if is_label || input.eat("()") {
                continue;
            }
            self.simple_command(words)?;
            if input.eat("&&") || input.eat("||") {
                if !std::mem::replace(&mut is_chained, true) {
                    self.branches.push(BTreeSet::new());
                }
                continue;
            }
            if !is_blank && input.peek() != Some('|') && std::mem::take(&mut is_chained) {
                self.close_branch();
            }
            match input.take() {
                None => return if closed { Err(SyntaxError) } else { Ok(()) },
                Some(Piece::Char(')')) => return if closed { Ok(()) } else { Err(SyntaxError) },
                Some(Piece::Char('(')) => self.subshell(|shell| shell.list(input, true))?,
                Some(Piece::Char(';')) if input.eat(";") => self.close_branch(),
                Some(Piece::Char('\n')) => skip_here_documents(input, &mut delimiters),
                Some(_) => {}
            }
        }
    }

    /// Reads the words up to the next operator. Adds the delimiter of each here-document to
    /// `delimiters`, and drops other redirections.
    fn words(
        &mut self,
        input: &mut Input<'_>,
        delimiters: &mut Vec<String>,
    ) -> Result<Vec<Word>, SyntaxError> {
        let mut words: Vec<Word> = Vec::new();
        loop {
            while input.eat(" ") || input.eat("\t") || input.eat("\\\n") {}
            let mut ahead = Input(input.0);
            ahead.take_while(|c| c.is_ascii_digit());
            let redirections = ["<<<", "<<-", "<<", "&>>", "&>", ">>", ">&", "<&", ">|", ">", "<"];
            if let Some(operator) = redirections.into_iter().find(|it| ahead.eat(it)) {
                input.0 = ahead.0;
                input.take_while(|c| c == ' ' || c == '\t');
                let target = self.word(input, ends_word, false)?;
                delimiters.extend(matches!(operator, "<<" | "<<-").then(|| target.text()));
                continue;
            }
            if input.eat("#") {
                input.take_while(|c| c != '\n');
            }
            if input.peek().is_none_or(ends_word) {
                return Ok(words);
            }
            let mut ahead = Input(input.0);
            let name = ahead.take_while(word::is_name_char);
            let appends = ahead.eat("+");
            if is_name(&name) && ahead.eat("=") {
                input.0 = ahead.0;
                words.push(self.assignment(input, &name, appends)?);
            } else {
                let word = self.word(input, ends_word, true)?;
                let fields = word.0.split(|piece| *piece == Piece::Break);
                let has_text = |piece: &Piece| !matches!(piece, Piece::Source(_));
                let unquoted = |field: &[Piece]| {
                    Word(field.iter().filter(|it| **it != Piece::Quote).cloned().collect())
                };
                // An empty expansion is a word only if it was quoted.
                words.extend(fields.filter(|it| it.iter().any(has_text)).map(unquoted));
            }
        }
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
            for element in self.nested(|shell| shell.words(input, &mut Vec::new()))? {
                word.0.extend((word.0.len() > start).then_some(Piece::Break));
                word.0.extend(element.0);
            }
            if input.take().ok_or(SyntaxError)? == Piece::Char(')') {
                return Ok(word);
            }
        }
    }

    /// Interprets reserved words, assignments and the built-in commands that change variables.
    fn simple_command(&mut self, words: Vec<Word>) -> Result<(), SyntaxError> {
        let mut words = words.into_iter().peekable();
        let reserved = ["if", "while", "until", "then", "do", "else", "elif", "fi", "done"];
        let is_reserved = |it: &str| reserved.contains(&it) || ["!", "{", "}"].contains(&it);
        while let Some(word) = words.next_if(|word| is_reserved(&word.text())) {
            let word = word.text();
            if ["else", "elif", "fi", "done"].contains(&word.as_str()) {
                self.close_branch();
            }
            if ["then", "else", "do"].contains(&word.as_str()) {
                self.branches.push(BTreeSet::new());
            }
        }
        let words: Vec<_> = words.collect();
        let program = words.iter().find(|word| word.assignment().is_none()).map(Word::text);
        let operands = || words.iter().skip(1).map(Word::text);
        match program.as_deref() {
            None | Some("export" | "readonly" | "local" | "declare") => {
                let exports = words.iter().any(|it| ["export", "-x"].contains(&&*it.text()));
                for word in &words {
                    let assignment = word.assignment();
                    let name = assignment.as_ref().map_or_else(|| word.text(), |it| it.0.clone());
                    if let Some((_, value)) = assignment {
                        self.assign(&name, value);
                    }
                    self.exported.extend(exports.then_some(name));
                }
            }
            Some("unset") => operands().for_each(|name| drop(self.variables.remove(&name))),
            Some("for" | "read") => {
                for name in operands().take_while(|it| it != "in").filter(|it| is_name(it)) {
                    self.assign(&name, Word::unknown(&name));
                }
            }
            Some("cd") => {
                let directory = words.last().filter(|it| it.text().starts_with('/')).cloned();
                self.export("PWD", directory.unwrap_or_else(|| Word::unknown("PWD")));
            }
            Some("set") => {
                let enables = |it: &str| it.starts_with('-') && it.contains('a');
                self.exports_all |= operands().any(|it| enables(&it) || it == "allexport");
                self.exports_all &= !operands().any(|it| it == "+a");
            }
            Some("case" | "esac" | "function") => {}
            Some(program) if INERT.contains(&program) => {}
            Some(_) => self.run(words)?,
        }
        Ok(())
    }

    /// Records a command, or reads the script that it passes to a shell. `NAME=VALUE` counts as an
    /// environment variable also after a wrapper such as `env` or `sudo`.
    pub fn run(&mut self, words: Vec<Word>) -> Result<(), SyntaxError> {
        self.subshell(|shell| {
            let (mut command, mut is_shell) = (Command::default(), false);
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
                    let script = words.find(|it| !it.text().starts_with('-')).unwrap_or_default();
                    shell.variables.retain(|name, _| shell.exported.contains(name));
                    for (number, argument) in words.enumerate() {
                        shell.variables.insert(number.to_string(), argument);
                    }
                    return shell.list(&mut Input(&script.0), false);
                }
                is_shell |= SHELLS.contains(&word.file_name().as_str());
                // The value of this etcd flag looks like an assignment.
                let previous = command.words.last().map(Word::text).unwrap_or_default();
                match word.assignment().filter(|_| !previous.ends_with("-initial-cluster")) {
                    Some((name, value)) => shell.export(&name, value),
                    None => command.words.push(word),
                }
            }
            command.environment = shell.variables.clone();
            command.environment.retain(|name, _| shell.exported.contains(name));
            shell.commands.push(command);
            Ok(())
        })
    }
}

fn skip_here_documents(input: &mut Input<'_>, delimiters: &mut Vec<String>) {
    for delimiter in delimiters.drain(..) {
        while input.take_while(|c| c != '\n').trim() != delimiter && input.take().is_some() {}
    }
}
