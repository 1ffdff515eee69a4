//! Runs each test in its own process, and prints its result with its CPU time.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::process::Output;
use std::time::{Duration, Instant};

use super::catalog::Test;
use super::report::{Cost, Count};
use super::tier::Tier;
use super::{libtest, pool, supervisor};

/// Runs the tests as `tier` requires.
pub fn run(mut tests: Vec<Test>, tier: Tier) -> Count {
    // The tests of a module use the same resources, so a fixed shuffle evens out the load.
    tests.sort_by_cached_key(|test| {
        let mut hasher = DefaultHasher::new();
        test.name.hash(&mut hasher);
        hasher.finish()
    });

    let mut counts = Vec::new();
    pool::run_all(
        tests,
        |test| run_test(&test, tier),
        |outcome| {
            outcome.print();
            counts.push(outcome.into_count());
        },
    );
    counts.into_iter().sum()
}

/// The result of one test.
struct Outcome {
    cost: Cost,
    /// All output of the test, if it failed.
    failure: Option<String>,
}

fn run_test(test: &Test, tier: Tier) -> Outcome {
    let package = &test.binary.package_directory;
    let mut command = supervisor::command();
    // Captured output would be lost if the test is killed.
    command.arg(&test.binary.path).args(["--exact", &test.name, "--nocapture"]);
    command.current_dir(package).env("CARGO_MANIFEST_DIR", package).envs(tier.variables(test));

    let began = Instant::now();
    let (cpu, failure) = match command.output() {
        Ok(output) => (supervisor::parse_cpu_time(&output.stdout), failure_in(&output)),
        Err(error) => (None, Some(format!("error: cannot start the test: {error}\n"))),
    };

    let cpu = cpu.unwrap_or(Duration::ZERO);
    Outcome { cost: Cost { test: test.to_string(), cpu, elapsed: began.elapsed() }, failure }
}

/// Returns what a supervised test has printed, unless it has passed.
fn failure_in(output: &Output) -> Option<String> {
    let printed = String::from_utf8_lossy(&output.stderr);
    // A test that exits the process has exit code 0 too.
    let has_passed = output.status.success() && libtest::count(&printed).passed > 0;
    (!has_passed).then(|| format!("{printed}The test's supervisor ended with {}.\n", output.status))
}

impl Outcome {
    fn print(&self) {
        match &self.failure {
            None => println!("ok     {}", self.cost),
            Some(output) => println!("FAILED {}\n{output}", self.cost),
        }
    }

    fn into_count(self) -> Count {
        let Some(output) = self.failure else {
            return Count { costs: vec![self.cost], ..Count::new(1, 0) };
        };
        let failures = format!("FAILED {}\n{}", self.cost.test, libtest::panics(&output));
        Count { costs: vec![self.cost], failures, ..Count::new(0, 1) }
    }
}
