//! Runs many seeds at once, each as a process in namespaces of its own.

use crate::known_failures::{self, KnownFailures, Verdict};
use crate::{choices, protection};
use std::fmt::Display;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Instant;

/// The start of the line with which a seed reports its failure.
const FAILURE_PREFIX: &str = "FAILED: ";
/// Time limit of one seed, in seconds.
const TIME_LIMIT: &str = "900";

/// The tests that have seeds.
#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Test {
    Disasters,
    Protection,
}

impl Test {
    /// The word after `cargo xtask`, and the value of `--test`.
    fn name(self) -> &'static str {
        match self {
            Self::Disasters => "disasters",
            Self::Protection => "protection",
        }
    }

    fn choices(self, seed: u64) -> String {
        match self {
            Self::Disasters => choices::Choices::of(seed).to_string(),
            Self::Protection => protection::Choices::of(seed).to_string(),
        }
    }

    fn known_failures(self) -> &'static str {
        match self {
            Self::Disasters => known_failures::DISASTERS,
            Self::Protection => known_failures::PROTECTION,
        }
    }

    /// Whether the report of a failed seed includes this line of its log.
    fn is_reported(self, line: &str) -> bool {
        match self {
            Self::Disasters => line.contains("$ ") && !line.contains("$ rekindle doctor:"),
            Self::Protection => line.split_whitespace().nth(1) == Some(protection::EVENT_MARK),
        }
    }
}

#[derive(clap::Args)]
pub struct Series {
    /// The test to run
    #[arg(long, value_enum, default_value = "disasters")]
    pub test: Test,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Number of seeds to run
    #[arg(long, default_value_t = 10)]
    seeds: usize,
    /// Run exactly these seeds
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["first_seed", "seeds"])]
    only: Vec<u64>,
    /// Skip the seeds whose choices lack this text; can be repeated
    #[arg(long)]
    with: Vec<String>,
    /// Skip the seeds whose choices have this text; can be repeated
    #[arg(long)]
    without: Vec<String>,
    /// Number of seeds that run at the same time
    #[arg(long, default_value_t = 5)]
    at_once: usize,
    /// Start no more seeds after a failure
    #[arg(long)]
    fail_fast: bool,
    /// A binary without the planted fault. A seed that fails must pass with it to count as failed
    #[arg(long)]
    control: Option<PathBuf>,
    /// Print the choices of the seeds, and run nothing
    #[arg(long)]
    list: bool,
    /// Directory for the log of each seed [default: target/TEST]
    #[arg(long)]
    logs: Option<PathBuf>,
}

impl Series {
    /// Returns whether every seed has passed, apart from those that are known to fail.
    pub fn run(&self, rekindle: &std::path::Path) -> bool {
        let seeds = self.selected();
        if self.list {
            seeds.iter().for_each(|seed| println!("seed {seed}: {}", self.test.choices(*seed)));
            return true;
        }
        fs::create_dir_all(self.logs()).unwrap();
        // The control decides whether a planted fault is the cause, also for a listed seed.
        let list = if self.control.is_some() { "" } else { self.test.known_failures() };
        let known = KnownFailures::parse(list).unwrap();
        let (began, queue) = (Instant::now(), Mutex::new(seeds.into_iter()));
        let verdicts = Mutex::new(Vec::<(u64, Verdict<'_>)>::new());
        let has_failed = || verdicts.lock().unwrap().iter().any(|(_, verdict)| verdict.fails_run());
        let next = || queue.lock().unwrap().next().filter(|_| !self.fail_fast || !has_failed());
        std::thread::scope(|threads| {
            for _ in 0..self.at_once {
                threads.spawn(|| {
                    for seed in std::iter::from_fn(&next) {
                        let has_passed = self.run_seed(rekindle, seed);
                        if has_passed || self.control.iter().all(|path| self.run_seed(path, seed)) {
                            verdicts.lock().unwrap().push((seed, known.verdict(seed, has_passed)));
                        } else {
                            println!(
                                "seed {seed}: not counted, because it also FAILS with the control"
                            );
                        }
                    }
                });
            }
        });
        print_summary(&verdicts.lock().unwrap(), began);
        !has_failed()
    }

    fn logs(&self) -> PathBuf {
        self.logs.clone().unwrap_or_else(|| PathBuf::from("target").join(self.test.name()))
    }

    fn selected(&self) -> Vec<u64> {
        if !self.only.is_empty() {
            return self.only.clone();
        }
        let is_selected = |seed: &u64| {
            let choices = self.test.choices(*seed);
            self.with.iter().all(|text| choices.contains(text))
                && !self.without.iter().any(|text| choices.contains(text))
        };
        // The limit ends a search for choices that no seed has.
        (self.first_seed..).take(1_000_000).filter(is_selected).take(self.seeds).collect()
    }

    fn run_seed(&self, rekindle: &std::path::Path, seed: u64) -> bool {
        let path = self.logs().join(format!("{seed}.log"));
        let log = File::create(&path).unwrap();
        let mut command = isolated(rekindle, TIME_LIMIT);
        // The directory is removed here, because a seed that is killed cannot do it.
        let scratch = tempfile::tempdir().unwrap();
        let test = self.test.name();
        command.args([format!("--test={test}"), format!("--inside={seed}")]);
        command.env("TMPDIR", scratch.path());
        let began = Instant::now();
        let status = command.stdout(log.try_clone().unwrap()).stderr(log).status().unwrap();
        let seconds = began.elapsed().as_secs();
        if status.success() {
            println!("seed {seed}: passed in {seconds} s");
            return true;
        }
        let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        let reported = text.lines().filter(|line| self.test.is_reported(line));
        let failure = text.lines().find_map(|line| line.strip_prefix(FAILURE_PREFIX));
        let ended = format!("ended without a result ({status}; the time limit is {TIME_LIMIT} s)");
        println!(
            "seed {seed}: FAILED in {seconds} s: {}\n  choices: {}\n{}  log: {}\n  again: cargo xtask {test} --only {seed}",
            failure.unwrap_or(&ended),
            self.test.choices(seed),
            reported.map(|line| format!("  {line}\n")).collect::<String>(),
            path.display(),
        );
        false
    }
}

/// Prints each seed that has failed or is listed as a known failure, and then the totals.
fn print_summary(verdicts: &[(u64, Verdict<'_>)], began: Instant) {
    let (mut passed, mut known, mut new) = (0, 0, 0);
    for (seed, verdict) in verdicts {
        match verdict {
            Verdict::Pass => passed += 1,
            Verdict::NewFailure => {
                new += 1;
                println!("seed {seed}: NEW FAILURE, which is not in known_failures.txt");
            }
            Verdict::KnownFailure(reason) => {
                known += 1;
                println!("seed {seed}: known failure: {reason}");
            }
            Verdict::UnexpectedPass(reason) => {
                passed += 1;
                println!("seed {seed}: UNEXPECTED PASS of a known failure: {reason}");
                println!("  Remove it from known_failures.txt if it passes in repeated runs.");
            }
        }
    }
    let per_hour = verdicts.len() as f64 * 3600.0 / began.elapsed().as_secs_f64();
    println!(
        "{passed} seeds passed, {new} failed, {known} failed as known; {per_hour:.0} seeds an hour"
    );
}

/// Makes a panic in any thread of a seed the reason of its failure.
pub fn report_panics() {
    std::panic::set_hook(Box::new(|panic| report_failure(format!("the test itself {panic}"))));
}

/// Plays one seed, and prints the reason if it fails.
pub fn passes<E: Display>(play: impl FnOnce() -> Result<(), E>) -> bool {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(play));
    result.is_ok_and(|result| result.map_err(report_failure).is_ok())
}

fn report_failure(reason: impl Display) {
    println!("{FAILURE_PREFIX}{}", reason.to_string().replace('\n', " "));
}

/// Returns a command that runs this program in new namespaces. Their processes and networks end
/// when it exits.
pub fn isolated(rekindle: &std::path::Path, seconds: &str) -> Command {
    let mut command = Command::new("timeout");
    command.args(["--foreground", "--signal=KILL", seconds, "unshare"]);
    command.args(["--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child=KILL"]);
    // Process 1 must reap orphaned processes, which a shell does.
    command.args(["sh", "-c", "\"$@\"; exit", "sh"]);
    command.arg(std::env::current_exe().unwrap()).arg(rekindle).stdin(Stdio::null());
    command
}
