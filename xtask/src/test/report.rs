//! The results of tests and lanes, and their summary.

use std::cmp::Reverse;
use std::fmt;
use std::iter::Sum;
use std::time::Duration;

/// The number of tests that `--costs` lists.
const COSTS_SHOWN: usize = 30;

/// Tests that passed, failed or were skipped.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Count {
    pub passed: u64,
    pub failed: u64,
    pub skipped: Vec<Skipped>,
    pub costs: Vec<Cost>,
    /// The names of the failed tests, and the first lines of their panics.
    pub failures: String,
}

impl Count {
    pub fn new(passed: u64, failed: u64) -> Self {
        Self { passed, failed, ..Self::default() }
    }
}

impl Sum for Count {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        let mut total = Self::default();
        for count in counts {
            total.passed += count.passed;
            total.failed += count.failed;
            total.skipped.extend(count.skipped);
            total.costs.extend(count.costs);
            total.failures += &count.failures;
        }
        total
    }
}

/// A test that this machine cannot run.
#[derive(Clone, Debug, PartialEq)]
pub struct Skipped {
    pub test: String,
    pub reason: String,
}

/// The time that one test took.
#[derive(Clone, Debug, PartialEq)]
pub struct Cost {
    pub test: String,
    /// The user and system time of the test, and of all processes that it started.
    pub cpu: Duration,
    pub elapsed: Duration,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cpu, elapsed) = (self.cpu.as_secs_f64(), self.elapsed.as_secs_f64());
        write!(f, "{cpu:>6.2} s CPU in {elapsed:>5.1} s  {}", self.test)
    }
}

/// What only the second tier runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Remainder {
    pub tests: usize,
    /// The tests of the first tier that have more seeds.
    pub seeded_tests: usize,
}

/// The result of one lane.
pub struct Report {
    pub name: &'static str,
    pub count: Count,
    /// Why the lane did not run.
    pub skipped: Option<String>,
    pub took: Duration,
    pub budget: Duration,
}

impl Report {
    fn is_over_budget(&self) -> bool {
        self.took > self.budget
    }

    fn verdict(&self) -> String {
        if let Some(reason) = &self.skipped {
            return format!("skipped: {}", reason.lines().next().unwrap_or_default());
        }
        let Count { passed, failed, skipped, .. } = &self.count;
        let counts = [(*passed, "passed"), (*failed, "failed"), (skipped.len() as u64, "skipped")];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let parts: Vec<_> = counts.map(|(count, outcome)| format!("{count} {outcome}")).collect();
        let result = if parts.is_empty() { "ok".to_owned() } else { parts.join(", ") };
        if self.is_over_budget() { result + ", warning: over budget" } else { result }
    }
}

/// Lists the tests that used the most CPU time.
pub fn most_expensive(reports: &[Report]) -> String {
    let mut costs = Vec::from_iter(reports.iter().flat_map(|report| &report.count.costs));
    costs.sort_by_key(|cost| Reverse(cost.cpu));

    let total: Duration = costs.iter().map(|cost| cost.cpu).sum();
    let mut text = format!("The most expensive tests, of {} s of CPU time:\n", total.as_secs());
    for cost in costs.iter().take(COSTS_SHOWN) {
        text += &format!("{cost}\n");
    }
    text
}

/// Lists the lanes, what did not run, and the failures. The last line is `N passed, N failed`.
pub fn summary(reports: &[Report], left_to_second_tier: Option<Remainder>) -> String {
    let mut text = format!("{:<8}{:>9}{:>9}  result\n", "lane", "took", "budget");
    for report in reports {
        text += &format!(
            "{:<8}{:>7.1} s{:>7} s  {}\n",
            report.name,
            report.took.as_secs_f64(),
            report.budget.as_secs(),
            report.verdict()
        );
    }

    let total: Count = reports.iter().map(|report| report.count.clone()).sum();
    if !total.skipped.is_empty() {
        text += &format!("{} skipped:\n", total.skipped.len());
    }
    for Skipped { test, reason } in &total.skipped {
        text += &format!("  {test} ({})\n", reason.lines().next().unwrap_or_default());
    }
    if let Some(Remainder { tests, seeded_tests }) = left_to_second_tier {
        text += &format!(
            "Left to the second tier: {tests} tests, more seeds of {seeded_tests} tests, and the \
             linters. To run them too, add --all.\n"
        );
    }

    // A CI system may keep only the end of the log.
    text + &total.failures + &format!("{} passed, {} failed", total.passed, total.failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn a_report(name: &'static str, passed: u64, failed: u64, seconds: u64) -> Report {
        Report {
            name,
            count: Count::new(passed, failed),
            skipped: None,
            took: Duration::from_secs(seconds),
            budget: Duration::from_secs(100),
        }
    }

    #[track_caller]
    fn check_summary(reports: &[Report], expected: &str) {
        assert_eq!(summary(reports, None), expected.trim_matches('\n'));
    }

    #[test]
    fn a_summary_ends_in_the_panics_and_the_totals() {
        let mut real = a_report("real", 3, 1, 100);
        real.count.failures = "thread 'a' panicked at a.rs:1:2:\nwhy\n".to_owned();
        check_summary(
            &[a_report("fmt", 0, 0, 1), a_report("unit", 40, 0, 7), real],
            "
lane         took   budget  result
fmt         1.0 s    100 s  ok
unit        7.0 s    100 s  40 passed
real      100.0 s    100 s  3 passed, 1 failed
thread 'a' panicked at a.rs:1:2:
why
43 passed, 1 failed",
        );
    }

    #[test]
    fn a_lane_over_its_budget_is_a_warning() {
        check_summary(
            &[a_report("unit", 40, 0, 101)],
            "
lane         took   budget  result
unit      101.0 s    100 s  40 passed, warning: over budget
40 passed, 0 failed",
        );
    }

    #[test]
    fn a_summary_counts_what_is_left_to_the_second_tier() {
        let left = Remainder { tests: 1150, seeded_tests: 17 };
        let text = summary(&[a_report("unit", 40, 0, 7)], Some(left));
        assert!(text.contains(" 1150 ") && text.contains(" 17 "), "{text}");
        assert!(text.ends_with("\n40 passed, 0 failed"), "{text}");
    }

    #[test]
    fn the_most_expensive_tests_of_all_lanes_come_first() {
        let cost = |seconds| Cost {
            test: format!("test-{seconds}"),
            cpu: Duration::from_secs(seconds),
            elapsed: Duration::from_secs(100 - seconds),
        };
        let mut reports = [a_report("unit", 20, 0, 1), a_report("real", 20, 0, 1)];
        reports[0].count.costs = (0..40).step_by(2).map(cost).collect();
        reports[1].count.costs = (1..40).step_by(2).map(cost).collect();

        let text = most_expensive(&reports);
        let names = text.lines().skip(1).filter_map(|line| line.rsplit(' ').next());
        assert!(names.eq((10..40).rev().map(|seconds| cost(seconds).test)), "{text}");
    }

    #[test]
    fn skipped_tests_are_named_and_do_not_count_as_passed() {
        let mut report = a_report("real", 3, 0, 7);
        report.count.skipped.push(Skipped { test: "a::b".into(), reason: "requires root".into() });
        check_summary(
            &[report],
            "
lane         took   budget  result
real        7.0 s    100 s  3 passed, 1 skipped
1 skipped:
  a::b (requires root)
3 passed, 0 failed",
        );
    }
}
