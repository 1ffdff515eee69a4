//! A shell word after expansion, in which dates and unknown values remain recognisable.

use std::rc::Rc;

/// Start of the placeholder that stands for an unknown value in the output.
pub const UNRESOLVED: &str = "UNRESOLVED_";

/// One element of a [`Word`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// A character whose value is known.
    Char(char),
    /// The output of `date`, as its format.
    Date(Rc<str>),
    /// A value that is known only at run time, as `$NAME` or `$(PROGRAM)`.
    Unknown(Rc<str>),
    /// Has no text. Records that the word depends on the variable of this name.
    Source(Rc<str>),
    /// Has no text. Keeps an empty word that was quoted from being dropped.
    Quote,
    /// Separates the elements of an array.
    Break,
}

/// An argument, the value of a variable, or a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Word(pub Vec<Piece>);

impl From<&str> for Word {
    fn from(text: &str) -> Self {
        Self(text.chars().map(Piece::Char).collect())
    }
}

impl Word {
    /// The value of a variable that is known only at run time.
    pub fn unknown(name: &str) -> Self {
        Self(vec![Piece::Unknown(format!("${name}").into())])
    }

    /// The text, with a placeholder for each unknown value and each date.
    pub fn text(&self) -> String {
        self.render(false)
    }

    /// The text as a date pattern, in which a literal `%` is doubled.
    pub fn pattern(&self) -> String {
        self.render(true)
    }

    /// The text, with `$(NAME)` for an unknown variable and `$(…)` for the output of a command.
    pub fn text_with_references(&self) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Char(c) => text.push(*c),
                Piece::Unknown(name) if !name.starts_with("$(") => {
                    text.extend(["$(", name.trim_start_matches('$'), ")"]);
                }
                Piece::Unknown(_) | Piece::Date(_) => text += "$(…)",
                Piece::Break => text.push(' '),
                Piece::Source(_) | Piece::Quote => {}
            }
        }
        text
    }

    fn render(&self, as_pattern: bool) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Char('%') if as_pattern => text += "%%",
                Piece::Char(c) => text.push(*c),
                Piece::Date(format) if as_pattern => text += format,
                Piece::Date(_) => text.extend([UNRESOLVED, "date"]),
                Piece::Unknown(name) => {
                    text += UNRESOLVED;
                    text.extend(name.chars().filter(|c| is_name_char(*c)));
                }
                Piece::Break => text.push(' '),
                Piece::Source(_) | Piece::Quote => {}
            }
        }
        text
    }

    /// Whether the word has no text.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|piece| matches!(piece, Piece::Source(_) | Piece::Quote))
    }

    /// The last path component of the text.
    pub fn file_name(&self) -> String {
        self.text().rsplit('/').next().unwrap_or_default().to_owned()
    }

    /// The variables that the word depends on.
    pub fn sources(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(|piece| match piece {
            Piece::Source(name) => Some(name.to_string()),
            _ => None,
        })
    }

    /// Splits `NAME=VALUE` at the first `=`.
    pub fn split_value(&self) -> Option<(String, Self)> {
        let (name, value) = self.0.split_at(self.0.iter().position(|it| *it == Piece::Char('='))?);
        Some((Self(name.to_vec()).text(), Self(value.get(1..)?.to_vec())))
    }

    /// The name and the value, if the word assigns a variable.
    pub fn assignment(&self) -> Option<(String, Self)> {
        self.split_value().filter(|(name, _)| is_name(name))
    }
}

/// Whether a character may occur in a variable's name.
pub(super) fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Whether `text` is a valid variable name.
pub fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit()) && text.chars().all(is_name_char)
}
