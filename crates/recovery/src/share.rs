//! Formats a part of a group, such as `1 of 3 members is`.

/// The singular and the plural form of a verb.
pub(crate) type Verb = (&'static str, &'static str);

pub(crate) const IS: Verb = ("is", "are");

/// `2 of 3 members`, or `1 of 1 member`. The plural of `noun` must add only an `s`.
pub(crate) fn share(part: usize, total: usize, noun: &str) -> String {
    let ending = if part == 1 && total == 1 { "" } else { "s" };
    format!("{part} of {total} {noun}{ending}")
}

/// A [`share`], followed by the form of the verb that agrees with it.
pub(crate) fn share_with_verb(part: usize, total: usize, noun: &str, verb: Verb) -> String {
    let (singular, plural) = verb;
    format!("{} {}", share(part, total, noun), if part == 1 { singular } else { plural })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_noun_and_the_verb_agree_with_the_numbers() {
        for (part, total, want) in [
            (0, 1, "0 of 1 members are"),
            (1, 1, "1 of 1 member is"),
            (1, 3, "1 of 3 members is"),
            (2, 3, "2 of 3 members are"),
        ] {
            assert_eq!(share_with_verb(part, total, "member", IS), want);
        }
    }
}
