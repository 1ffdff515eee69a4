//! Parses the test lists, result counts and panics that Rust's test harness prints.

use super::report::Count;

/// Limits of the excerpt of one panic.
const PANIC_LINES_MAX: usize = 6;
const PANIC_LINE_CHARS_MAX: usize = 300;

/// Adds up the results in the output of test binaries.
pub fn count(output: &str) -> Count {
    Count { failures: panics(output), ..output.lines().filter_map(parse).sum() }
}

/// The counts of a line such as `test result: ok. 3 passed; 0 failed; 0 ignored; …`.
fn parse(line: &str) -> Option<Count> {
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

/// The location and the first lines of each panic.
pub fn panics(output: &str) -> String {
    let is_start = |line: &str| line.starts_with("thread '") && line.contains(" panicked at ");
    let is_end = |line: &str| {
        line.is_empty() || line == "stack backtrace:" || line.starts_with("note: run with ")
    };
    let (mut text, mut lines_left) = (String::new(), 0);
    for line in output.lines() {
        if is_start(line) {
            lines_left = PANIC_LINES_MAX;
        } else if is_end(line) {
            lines_left = 0;
        }
        if lines_left > 0 {
            lines_left -= 1;
            text.extend(line.chars().take(PANIC_LINE_CHARS_MAX).chain(['\n']));
        }
    }
    text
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

    #[test]
    fn a_panic_is_cut_at_its_backtrace_or_at_the_limits() {
        let (a, b) = ("thread 'a' (7) panicked at a.rs:1:2:", "thread 'b' panicked at b.rs:3:4:");
        let long = format!("{}\n", "é".repeat(400)).repeat(9);
        let output = format!("---- a stdout ----\n{a}\nwhy\nstack backtrace:\n  0: f\n{b}\n{long}");
        let cut = format!("{}\n", "é".repeat(300)).repeat(5);
        assert_eq!(panics(&output), format!("{a}\nwhy\n{b}\n{cut}"));
    }
}
