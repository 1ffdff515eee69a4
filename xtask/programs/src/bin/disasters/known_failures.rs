//! The lists of seeds that are known to fail, and what they mean for the result of a run.

use std::collections::BTreeMap;

pub const DISASTERS: &str = include_str!("known_failures.txt");
pub const PROTECTION: &str = include_str!("protection/known_failures.txt");

/// The reason of each seed that is known to fail.
pub struct KnownFailures<'a>(BTreeMap<u64, &'a str>);

/// The result of one seed, compared with the list. A listed seed carries the list's reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    Pass,
    NewFailure,
    KnownFailure(&'a str),
    UnexpectedPass(&'a str),
}

impl<'a> KnownFailures<'a> {
    /// Parses lines of a seed and a reason. Empty lines and those that start with `#` are skipped.
    pub fn parse(list: &'a str) -> Result<Self, String> {
        let mut reasons = BTreeMap::new();
        let lines = list.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let invalid = || format!("expected a seed and a reason, got `{line}`");
            let (seed, reason) = line.split_once(char::is_whitespace).ok_or_else(invalid)?;
            let seed: u64 = seed.parse().map_err(|_| invalid())?;
            if reasons.insert(seed, reason.trim_start()).is_some() {
                return Err(format!("seed {seed} is listed twice"));
            }
        }
        Ok(Self(reasons))
    }

    pub fn verdict(&self, seed: u64, has_passed: bool) -> Verdict<'a> {
        match self.0.get(&seed) {
            None if has_passed => Verdict::Pass,
            None => Verdict::NewFailure,
            Some(reason) if has_passed => Verdict::UnexpectedPass(reason),
            Some(reason) => Verdict::KnownFailure(reason),
        }
    }
}

impl Verdict<'_> {
    /// Whether the seed fails the run. An unexpected pass does not: the timing of real processes
    /// varies, so one pass does not show that the fault is fixed.
    pub fn fails_run(self) -> bool {
        self == Self::NewFailure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_that_is_not_listed_fails_the_run() {
        let known = KnownFailures::parse("# 8 is a comment\n\n7   too slow\n").unwrap();
        for (seed, has_passed, verdict, fails_run) in [
            (8, true, Verdict::Pass, false),
            (8, false, Verdict::NewFailure, true),
            (7, true, Verdict::UnexpectedPass("too slow"), false),
            (7, false, Verdict::KnownFailure("too slow"), false),
        ] {
            assert_eq!(known.verdict(seed, has_passed), verdict);
            assert_eq!(verdict.fails_run(), fails_run, "{verdict:?}");
        }
    }

    #[test]
    fn a_line_needs_one_new_seed_and_a_reason() {
        for list in ["7", "7  ", "seven too slow", "7, 8 too slow", "7 too slow\n7 again"] {
            assert!(KnownFailures::parse(list).is_err(), "{list}");
        }
    }

    #[test]
    fn the_lists_of_both_tests_are_valid() {
        for list in [DISASTERS, PROTECTION] {
            assert_eq!(KnownFailures::parse(list).err(), None);
        }
    }
}
