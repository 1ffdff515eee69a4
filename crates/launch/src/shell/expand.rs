//! Reads the words of a script: quotes, escapes, variables and command substitutions.

use super::word::is_name_char;
use super::{Command, Piece, Recorder, Shell, SyntaxError, Word, is_name};

/// The unread part of a script.
pub(super) struct Input<'a>(pub &'a [Piece]);

impl Input<'_> {
    /// The next character. A piece that is no character reads as U+FFFD.
    pub fn peek(&self) -> Option<char> {
        self.0.first().map(|piece| if let Piece::Char(c) = piece { *c } else { '\u{fffd}' })
    }

    pub fn take(&mut self) -> Option<Piece> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(first.clone())
    }

    /// Consumes `text` if the input starts with it.
    pub fn eat(&mut self, text: &str) -> bool {
        let rest = self.0.strip_prefix(Word::from(text).0.as_slice());
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    pub fn take_while(&mut self, accept: impl Fn(char) -> bool) -> String {
        let mut text = String::new();
        while let Some(c) = self.peek().filter(|c| accept(*c)) {
            text.push(c);
            self.take();
        }
        text
    }

    /// The part of this input that precedes `rest`.
    pub fn before(&self, rest: &Input<'_>) -> &[Piece] {
        self.0.get(..self.0.len().saturating_sub(rest.0.len())).unwrap_or_default()
    }

    /// Consumes the input up to and including `end`. Returns what precedes `end`.
    fn take_until(&mut self, end: char, escapable: &str) -> Result<Vec<Piece>, SyntaxError> {
        let mut pieces = Vec::new();
        loop {
            match self.take().ok_or(SyntaxError)? {
                Piece::Char(c) if c == end => return Ok(pieces),
                Piece::Char('\\') if self.peek().is_some_and(|c| escapable.contains(c)) => {
                    pieces.extend(self.take());
                }
                piece => pieces.push(piece),
            }
        }
    }
}

/// Whether an unquoted character ends a word.
pub(super) fn ends_word(c: char) -> bool {
    " \t\n;&|<>()".contains(c)
}

/// Whether a part of a script has no unknown value and none of the characters in `special`.
pub(super) fn is_free_of(pieces: &[Piece], special: &str) -> bool {
    pieces.iter().all(|piece| matches!(piece, Piece::Char(c) if !special.contains(*c)))
}

impl Shell {
    /// Reads up to the first unquoted character that `is_end` accepts. With `split`, white space in
    /// an unquoted expansion becomes [`Piece::Break`].
    pub(super) fn word(
        &mut self,
        input: &mut Input<'_>,
        is_end: fn(char) -> bool,
        split: bool,
    ) -> Result<Word, SyntaxError> {
        let mut word = Vec::new();
        let mut quoted = false;
        while input.peek().is_some_and(|c| quoted || !is_end(c)) {
            match input.take().ok_or(SyntaxError)? {
                // `"$@"` is no word if there are no arguments.
                Piece::Char('"')
                    if !quoted && split && (input.eat("$@\"") || input.eat("${@}\"")) =>
                {
                    word.extend(self.value("@")?.0);
                }
                Piece::Char('"') => {
                    quoted = !quoted;
                    word.push(Piece::Quote);
                }
                Piece::Char('\'') if !quoted => {
                    word.push(Piece::Quote);
                    word.extend(input.take_until('\'', "")?);
                }
                Piece::Char('\\') if input.eat("\n") => {}
                Piece::Char('\\')
                    if !quoted || input.peek().is_some_and(|c| "$`\"\\".contains(c)) =>
                {
                    word.extend(input.take());
                }
                Piece::Char('~') if word.is_empty() => word.extend(self.value("HOME")?.0),
                Piece::Char(start @ ('$' | '`')) => {
                    let value = self.nested(|shell| shell.expansion(start, input))?;
                    word.extend(value.0.into_iter().map(|piece| match piece {
                        Piece::Char(' ' | '\t' | '\n') if split && !quoted => Piece::Break,
                        piece => piece,
                    }));
                }
                piece => word.push(piece),
            }
        }
        word.retain(|piece| split || *piece != Piece::Quote);
        if quoted { Err(SyntaxError) } else { Ok(Word(word)) }
    }

    /// Expands what follows a `$` or a backtick.
    fn expansion(&mut self, start: char, input: &mut Input<'_>) -> Result<Word, SyntaxError> {
        if start == '`' {
            let script = input.take_until('`', "$`\\")?;
            return self.substitute(&mut Input(&script), false);
        }
        if input.eat("(") {
            return self.substitute(input, true);
        }
        if input.eat("{") {
            return self.parameter(input);
        }
        match input.peek() {
            Some(c) if c.is_ascii_digit() || "@*#?$!-".contains(c) => {
                input.take();
                self.value(&c.to_string())
            }
            Some(c) if is_name_char(c) => self.value(&input.take_while(is_name_char)),
            Some('\'') => Ok(Word::unknown("escapes")),
            _ if self.policy.plain_expansions_only => Ok(Word::unknown("…")),
            _ => Ok(Word::from("$")),
        }
    }

    fn value(&mut self, name: &str) -> Result<Word, SyntaxError> {
        let mut value = match self.variables.get(name) {
            Some(value) => value.clone(),
            None if (self.policy.is_empty_if_unset)(name) => Word::default(),
            None => Word::unknown(name),
        };
        value.0.push(Piece::Source(name.into()));
        self.charge(value.0.len())?;
        Ok(value)
    }

    /// Expands `${…}`, after its opening brace.
    fn parameter(&mut self, input: &mut Input<'_>) -> Result<Word, SyntaxError> {
        if input.eat("@}") {
            return self.value("@");
        }
        let name = input.take_while(is_name_char);
        let operators = [":-", ":=", ":?", ":+", "-", "=", "?", "+", "[@]", "%", "#"];
        let operator = operators.into_iter().find(|text| input.eat(text)).unwrap_or_default();
        let start = Input(input.0);
        let operand = self.word(input, |c| c == '}', false)?;
        let written = start.before(input);
        input.take().ok_or(SyntaxError)?;
        if self.policy.plain_expansions_only {
            return self.plain_parameter(&name, operator, written);
        }
        let value = self.value(&name)?;
        let is_set = self.variables.contains_key(&name);
        let is_missing = !is_set || (operator.starts_with(':') && value.is_empty());
        let is_known = !value.0.iter().any(|it| matches!(it, Piece::Unknown(_) | Piece::Date(_)));
        let affix = operand.text();
        Ok(match operator.trim_start_matches(':') {
            "" | "[@]" if affix.is_empty() => value,
            "-" | "=" if is_missing => {
                if !is_set {
                    self.defaulted.insert(name.clone());
                }
                if operator.ends_with('=') {
                    self.assign(&name, operand.clone());
                }
                Word([operand.0, vec![Piece::Source(name.into())]].concat())
            }
            "-" | "=" | "?" => value,
            "+" if is_known && is_missing => Word::default(),
            "+" if is_known => operand,
            "%" | "#" if is_known && !affix.contains(['*', '?', '[', '%', '#']) => {
                let text = value.text();
                let rest = match operator {
                    "%" => text.strip_suffix(&affix),
                    _ => text.strip_prefix(&affix),
                };
                let rest = Word::from(rest.unwrap_or(&text));
                Word([rest.0, vec![Piece::Source(name.into())]].concat())
            }
            _ => Word::unknown(&name),
        })
    }

    /// Expands `${NAME}` and `${NAME:-literal}`. Any other form is unknown. `operand` is what
    /// follows the operator, as it is written.
    fn plain_parameter(
        &mut self,
        name: &str,
        operator: &str,
        operand: &[Piece],
    ) -> Result<Word, SyntaxError> {
        let value = self.value(name)?;
        Ok(match operator {
            "" if operand.is_empty() && is_name(name) => value,
            ":-" if is_free_of(operand, "$\"'`") => {
                if value.is_empty() {
                    Word(operand.to_vec())
                } else {
                    value
                }
            }
            "=" | ":=" if value.is_empty() => {
                self.assign(name, Word::unknown(name));
                Word::unknown(name)
            }
            _ => Word::unknown(name),
        })
    }

    /// Reads a command substitution. Only the output of `date` is known without running it.
    pub(super) fn substitute(
        &mut self,
        input: &mut Input<'_>,
        closed: bool,
    ) -> Result<Word, SyntaxError> {
        let first = self.commands.len();
        self.subshell(|shell| shell.list(input, closed, Vec::new(), &mut Recorder))?;
        let commands = self.commands.get(first..).unwrap_or_default();
        if let [only] = commands
            && let Some(format) = date_format(only)
        {
            let sources = only.words.iter().flat_map(Word::sources);
            let sources = sources.map(|name| Piece::Source(name.into()));
            let date = std::iter::once(Piece::Date(format.into())).chain(sources).collect();
            self.commands.truncate(first);
            return Ok(Word(date));
        }
        let program = commands.first().map(Command::label).unwrap_or_default();
        Ok(Word(vec![Piece::Unknown(format!("$({program})").into())]))
    }
}

/// The format of a `date` command that prints the current time.
fn date_format(command: &Command) -> Option<String> {
    let arguments = command.words.iter().skip(1).map(Word::text);
    let arguments: Vec<_> = arguments.filter(|it| it != "-u" && it != "--utc").collect();
    let [argument] = arguments.as_slice() else { return None };
    let format = match argument.replace("--iso-8601=", "-I").replace("-uI", "-I").as_str() {
        "-I" | "-Idate" | "--iso-8601" => "%F",
        "-Ih" | "-Ihours" => "%FT%H%:z",
        "-Im" | "-Iminutes" => "%FT%R%:z",
        "-Is" | "-Iseconds" => "%FT%T%:z",
        _ => argument.strip_prefix('+')?,
    };
    let sample = jiff::Timestamp::UNIX_EPOCH.to_zoned(jiff::tz::TimeZone::UTC);
    let is_valid = jiff::fmt::strtime::format(format, &sample).is_ok();
    (command.program() == "date" && is_valid).then(|| format.to_owned())
}
