//! Recognises a file that is sourced only if it exists: `[ -f FILE ] && . FILE`, or its `if` form.

use super::expand::Input;
use super::{Runner, Shell, Statement, SyntaxError, Word};

/// A test for a file, and the statements that depend on it.
struct Guard {
    path: String,
    body: Vec<Statement>,
}

impl Shell {
    /// Reads a guarded `.` or `source`, and runs it if the file exists. Returns false, and consumes
    /// nothing, if the input starts with anything else.
    pub(super) fn run_guarded_source(
        &mut self,
        input: &mut Input<'_>,
        runner: &mut dyn Runner,
    ) -> Result<bool, SyntaxError> {
        let mut ahead = Input(input.0);
        let Some(Guard { path, body }) = self.guard(&mut ahead) else { return Ok(false) };
        *input = ahead;
        if runner.file_exists(&path) {
            for statement in body {
                self.run_statement(statement, runner)?;
            }
        }
        Ok(true)
    }

    fn guard(&mut self, input: &mut Input<'_>) -> Option<Guard> {
        let test = texts(&self.statement(input, &mut Vec::new()).ok()?.words);
        let test: Vec<_> = test.iter().map(String::as_str).collect();
        let is_block = test.first() == Some(&"if");
        let path = match *test.get(usize::from(is_block)..)? {
            ["[" | "[[", "-e" | "-f" | "-r" | "-s", path, "]" | "]]"]
            | ["test", "-e" | "-f" | "-r" | "-s", path] => path,
            _ => return None,
        };
        let is_guard = if is_block { eat_end(input) } else { input.eat("&&") };
        if !is_guard || !path.starts_with('/') || path.contains("$(") {
            return None;
        }
        let mut guard = Guard { path: path.to_owned(), body: Vec::new() };
        while input.peek().is_some() {
            let statement = self.guarded_statement(input)?;
            match texts(&statement.words).iter().map(String::as_str).collect::<Vec<_>>()[..] {
                [] => continue,
                ["fi"] if is_block => return Some(guard),
                ["." | "source", file] if file == path => {}
                ["set", ..] if is_block => {}
                _ => return None,
            }
            guard.body.push(statement);
            if !is_block {
                return Some(guard);
            }
        }
        None
    }

    /// Reads a statement to its end, without a leading `then` and a trailing `|| true`.
    fn guarded_statement(&mut self, input: &mut Input<'_>) -> Option<Statement> {
        let mut statement = self.statement(input, &mut Vec::new()).ok()?;
        if statement.words.first().is_some_and(|word| word.text() == "then") {
            statement.words.remove(0);
        }
        // `|| true` keeps `set -e` from ending the script.
        if input.eat("||") {
            let fallback = texts(&self.statement(input, &mut Vec::new()).ok()?.words);
            if fallback != ["true"] && fallback != [":"] {
                return None;
            }
        }
        (statement.special_operator.is_none() && eat_end(input)).then_some(statement)
    }
}

/// Consumes the end of a statement that nothing is chained to.
fn eat_end(input: &mut Input<'_>) -> bool {
    input.eat("\n") || input.eat(";") || input.peek().is_none()
}

fn texts(words: &[Word]) -> Vec<String> {
    words.iter().map(Word::text_with_references).collect()
}
