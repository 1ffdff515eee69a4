//! What the caller of a [`Shell`] decides: how far to trust a value, and what a command does.

use super::{Shell, SyntaxError, Word};

/// How a [`Shell`] treats the values that a script does not state plainly.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Whether an unset variable of this name is empty. Otherwise its value is unknown.
    pub is_empty_if_unset: fn(&str) -> bool,
    /// Whether a variable keeps the last value that a branch or a loop assigned. Otherwise it is
    /// unknown after the branch.
    pub keeps_conditional_values: bool,
    /// Whether only `$NAME`, `${NAME}`, `${NAME:-literal}` and the script's arguments are
    /// expanded. The result of any other expansion is then unknown.
    pub plain_expansions_only: bool,
}

impl Default for Policy {
    /// The policy for a script whose environment is known only in part.
    fn default() -> Self {
        Self {
            is_empty_if_unset: |_| false,
            keeps_conditional_values: false,
            plain_expansions_only: false,
        }
    }
}

/// The expanded words between two control operators, without redirections.
#[derive(Debug, Default)]
pub struct Statement {
    /// The syntax before the command: reserved words, `(`, a label of `case`, or `NAME()`.
    pub prefix: Vec<Word>,
    /// The assignments, the program and its arguments.
    pub words: Vec<Word>,
    /// Whether the statement is written without variables and substitutions.
    pub is_literal: bool,
    /// Whether the statement follows `&&`, `||`, `|` or `&`.
    pub is_chained: bool,
    /// The operator of a feature that a simple command does not have: a here-document, an array, an
    /// appending assignment, an assignment of several arguments, or a list in `<(…)` or `>(…)`.
    pub special_operator: Option<&'static str>,
}

/// Receives the statements of a script, apart from those in command substitutions.
pub trait Runner {
    /// Handles a statement. The shell has already applied it to its variables if it is an
    /// assignment or a built-in command such as `export`.
    fn run(&mut self, shell: &mut Shell, statement: Statement) -> Result<(), SyntaxError>;

    /// Whether [`Self::file_exists`] decides the next statement, if that is `[ -f FILE ] && . FILE`
    /// or its `if` form. Otherwise the runner receives the test as a statement.
    fn tests_files(&self) -> bool {
        false
    }

    /// Whether the file at an absolute path exists.
    fn file_exists(&mut self, _path: &str) -> bool {
        true
    }
}
