//! Compares names that a program may have generated, such as `build-17` or `token-x7k2p`.

use super::rates::hash;

fn words(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    name.split(|byte| byte.is_ascii() && !byte.is_ascii_alphanumeric())
}

/// The part of a word that does not vary: `build` of `build17`, and nothing of `x7k2p`.
fn stem(word: &[u8]) -> (&[u8], bool) {
    let (letters, rest) = word.split_at(word.iter().take_while(|it| !it.is_ascii_digit()).count());
    (if rest.iter().all(u8::is_ascii_digit) { letters } else { &[] }, rest.is_empty())
}

/// The hash of a name without its numbers, and without the words that mix letters and digits.
pub(super) fn pattern(name: &[u8]) -> u64 {
    hash(Vec::from_iter(words(name).map(stem)))
}

/// The hash of the first word's pattern.
pub(super) fn first_word(name: &[u8]) -> u64 {
    hash(words(name).next().map(stem))
}

/// The set of character classes in a word. Kubernetes generates names without vowels.
fn classes(word: &[u8]) -> u8 {
    let class = |byte: &u8| match byte {
        b'0'..=b'9' => 1,
        b'a' | b'e' => 2,
        b'b' | b'c' | b'd' | b'f' => 4,
        b'i' | b'o' | b'u' => 8,
        b'g'..=b'z' => 16,
        b'A'..=b'Z' => 32,
        _ => 64,
    };
    word.iter().fold(0, |all, byte| all | class(byte))
}

#[derive(Debug)]
struct WordShape<'a> {
    /// The start that the word has in all names.
    start: &'a [u8],
    /// The classes of the characters after it, and their least and greatest number.
    classes: u8,
    lengths: (usize, usize),
}

/// The words that the names of one pattern have. A random word can lack digits, and so have another pattern.
#[derive(Debug)]
pub(super) struct NameShape<'a>(Vec<WordShape<'a>>);

impl<'a> NameShape<'a> {
    /// The shape of names that have the same [`pattern`].
    pub(super) fn of(names: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut shapes = Vec::new();
        for (position, word) in names.flat_map(|name| words(name).enumerate()) {
            let (start, rest) = word.split_at(stem(word).0.len());
            let (classes, length) = (classes(rest), rest.len());
            match shapes.get_mut(position) {
                None => shapes.push(WordShape { start, classes, lengths: (length, length) }),
                Some(WordShape { classes: all, lengths: (least, greatest), .. }) => {
                    *all |= classes;
                    (*least, *greatest) = (length.min(*least), length.max(*greatest));
                }
            }
        }
        Self(shapes)
    }

    /// Whether the program that generated the names could have generated `name`.
    pub(super) fn fits(&self, name: &[u8]) -> bool {
        let fits = |(word, shape): (&[u8], &WordShape<'_>)| {
            word.strip_prefix(shape.start).is_some_and(|rest| {
                classes(rest) & !shape.classes == 0
                    && (shape.lengths.0..=shape.lengths.1).contains(&rest.len())
            })
        };
        words(name).count() == self.0.len() && words(name).zip(&self.0).all(fits)
    }
}
