//! Parses the test lists and result counts that Rust's test harness prints.

use std::iter::Sum;

/// Tests that passed, failed or were skipped.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Count {
    pub passed: u64,
    pub failed: u64,
    pub skipped: Vec<Skipped>,
}

/// A test that this machine cannot run.
#[derive(Clone, Debug, PartialEq)]
pub struct Skipped {
    pub test: String,
    pub reason: String,
}

impl Count {
    pub fn new(passed: u64, failed: u64) -> Self {
        Self { passed, failed, skipped: Vec::new() }
    }
}

impl Sum for Count {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |a, b| Self {
            passed: a.passed + b.passed,
            failed: a.failed + b.failed,
            skipped: [a.skipped, b.skipped].concat(),
        })
    }
}

/// The counts of a line such as `test result: ok. 3 passed; 0 failed; 0 ignored; …`.
pub fn parse(line: &str) -> Option<Count> {
    let (_, counts) = line.strip_prefix("test result: ")?.split_once(". ")?;
    let mut count = Count::default();
    for part in counts.split("; ") {
        match part.split_once(' ') {
            Some((n, "passed")) => count.passed = n.parse().ok()?,
            Some((n, "failed")) => count.failed = n.parse().ok()?,
            _ => {}
        }
    }
    Some(count)
}

/// The names of the tests in the output of `--list`.
pub fn listed(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter_map(|line| line.strip_suffix(": test"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_read_and_all_else_is_not() {
        let check = |line, passed, failed| {
            assert_eq!(parse(line), Some(Count::new(passed, failed)));
        };
        check(
            "test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured; 9 filtered out; finished in 0.01s",
            3,
            0,
        );
        check(
            "test result: FAILED. 12 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s",
            12,
            2,
        );
        assert_eq!(parse("running 3 tests"), None);
        assert_eq!(parse("test result_is_kept ... ok"), None);
    }
}
