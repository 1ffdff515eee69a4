//! Runs `doctor` on every host, while the agents are observed.

use super::choices::HOSTS;
use super::status::open_questions;
use super::{clock, event};
use crate::world::{WAIT_TIMEOUT, World, log};
use rekindle_protocol::suggestion::{Argument, Suggestion};
use rekindle_testkit::node::describe;
use serde_json::Value;
use std::fmt;
use std::process::{Command, Output};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The exit code of `timeout` for a command that did not end.
const TIMED_OUT: i32 = 124;
/// Timeout for the members' responses. It is above the default, because many hosts share few cores.
const MEMBER_TIMEOUT: &str = "12s";

/// One run of `doctor` on each host, all at the same time.
pub struct Doctors {
    pub began: Instant,
    runs: Vec<JoinHandle<Diagnosis>>,
}

/// The result of `doctor` on one host.
pub struct Diagnosis {
    host: usize,
    output: Output,
    duration: Duration,
    /// `Null` if the command printed no report.
    report: Value,
}

impl Doctors {
    pub fn start(world: &World) -> Self {
        let seconds = WAIT_TIMEOUT.as_secs();
        let script =
            format!("exec timeout {seconds} rekindle doctor --timeout={MEMBER_TIMEOUT} -w json");
        let start = |host| {
            let command = clock::shell(world.node(host), &script);
            std::thread::spawn(move || Diagnosis::of(host, command))
        };
        Self { began: Instant::now(), runs: (0..HOSTS).map(start).collect() }
    }

    pub fn are_finished(&self) -> bool {
        self.runs.iter().all(JoinHandle::is_finished)
    }

    /// Waits for the results, in the order of the hosts.
    pub fn finish(self) -> Vec<Diagnosis> {
        let results: Vec<_> = self.runs.into_iter().map(|run| run.join().unwrap()).collect();
        for result in &results {
            event(result);
            if !result.is_healthy() {
                log(describe(&result.output));
            }
        }
        results
    }
}

impl Diagnosis {
    fn of(host: usize, mut command: Command) -> Self {
        let began = Instant::now();
        let output = command.output().unwrap();
        let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
        Self { host, output, duration: began.elapsed(), report }
    }

    pub fn is_healthy(&self) -> bool {
        self.output.status.success()
    }

    /// Whether the command has ended by itself, with an exit code other than 0.
    pub fn objects(&self) -> bool {
        self.output.status.code().is_some_and(|code| code != 0 && code != TIMED_OUT)
    }

    pub fn reports_lost_writes(&self) -> bool {
        self.report["assessment"]["hasArchivedWrites"]["answer"] == "failed"
    }

    /// The suggested command for the lost writes that has the argument `word`.
    pub fn command_for_lost_writes(&self, word: &str) -> Option<Vec<String>> {
        let finding = self.findings().find(|finding| finding["name"] == "WentBack")?;
        let suggestions: Vec<Suggestion> =
            serde_json::from_value(finding["suggestions"].clone()).unwrap();
        command_with(&suggestions, word)
    }

    fn findings(&self) -> impl Iterator<Item = &Value> {
        self.report["findings"].as_array().into_iter().flatten()
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, output, duration, report } = self;
        write!(f, "doctor on m{host} ends with {} after {duration:.0?}", output.status)?;
        write!(f, ": {}", report["verdict"])?;
        open_questions(report).iter().try_for_each(|question| write!(f, " <{question}>"))?;
        self.findings().filter_map(|it| it["name"].as_str()).try_for_each(|it| write!(f, " [{it}]"))
    }
}

/// The first suggested command that has the argument `word`.
pub fn command_with(suggestions: &[Suggestion], word: &str) -> Option<Vec<String>> {
    let argv = |suggestion: &Suggestion| suggestion.argv.iter().map(Argument::text).collect();
    suggestions.iter().map(argv).find(|argv: &Vec<String>| argv.iter().any(|it| it == word))
}
