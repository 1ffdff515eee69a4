//! The protection test: three agents, random faults, and an administrator who restores what they
//! claim to protect. `cargo xtask protection` builds and runs it, and
//! `docs/internals/protection-test.md` describes it.

mod by_hand;
mod choices;
mod clock;
mod doctor;
mod faults;
mod install;
mod oracle;
mod receivers;
mod rules;
mod status;
mod storage;

pub use choices::Choices;

use crate::setup::Setup;
use crate::world::{World, log};
use crate::writer::Writer;
use crate::{QUOTA, runner};
use choices::HOSTS;
use faults::Incident;
use oracle::Oracle;
use receivers::Receivers;
use rules::Observer;
use std::fmt;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use storage::Storage;

/// The word after the time in those lines of a seed's log that the report of its failure includes.
pub const EVENT_MARK: &str = ">>";
/// The setting `alerts.maxLag`.
const MAX_LAG: Duration = Duration::from_secs(20);
const VERIFY_INTERVAL: Duration = Duration::from_secs(20);
/// Interval between the writes of each member's client.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of writes before the first backup.
const FIRST_WRITES: usize = 40;
/// Minimum number of archived writes that a restore by hand loses.
const LOST_WRITES: usize = 10;

/// The rules of `docs/internals/protection-test.md`.
#[derive(Clone, Copy, Debug)]
enum Rule {
    /// The agents become green after their setup.
    GreenAtFirst = 1,
    /// No agent reports full protection that the oracle does not find.
    NoFalseProtection,
    /// A loss of protection raises a critical alert, or stops all heartbeats.
    Alerted,
    /// The agents become green after the repair.
    Repaired,
    /// Each cause gives one chat message and one resolution.
    OneMessage,
    /// The verdict, the state in the API, the gauge and the assessment agree.
    OneVerdict,
    /// A restore that succeeds has exactly the keys that the clients wrote.
    CorrectData,
    /// `doctor` exits with 0 on every host while the agents are green.
    DoctorAgrees,
    /// `doctor` exits with 0 on no host while the present data cannot be restored.
    NoFalseHealth,
    /// No agent and no `doctor` reports a healthy cluster while archived writes are lost.
    LostWrites,
    /// Slow storage alone leaves the agents green.
    NoFlapping,
}

#[derive(Debug)]
struct Violation(Rule, String);

impl Rule {
    fn broken(self, evidence: impl Into<String>) -> Violation {
        Violation(self, evidence.into())
    }
}

impl Violation {
    fn log(&self) {
        event(self);
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {} ({:?}): {}", self.0 as u8, self.0, self.1)
    }
}

/// Prints a line of the seed's log that the report of a failure repeats.
fn event(text: impl fmt::Display) {
    log(format!("{EVENT_MARK} {}", text.to_string().replace('\n', " ")));
}

/// Returns whether the seed has passed.
pub fn run_seed(rekindle: &Path, seed: u64) -> bool {
    let choices = Choices::of(seed);
    log(format!("seed {seed}: {choices}"));
    let world = &World::new(rekindle, choices.deployment.clone());
    let has_passed = runner::passes(|| {
        let setup = Setup { world, quota: QUOTA, settings: serde_json::Value::Null };
        setup.boot();
        setup.start_cluster(HOSTS);
        world.write(0, FIRST_WRITES);
        with_clients(world, || play(&setup, rekindle, &choices))
    });
    if !has_passed {
        world.print_logs(usize::MAX);
    }
    has_passed
}

/// Runs `action` while a client on each member writes and deletes keys.
fn with_clients<T>(world: &World, action: impl FnOnce() -> T) -> T {
    std::thread::scope(|threads| {
        let start_client = |host| {
            let (running, stopped) = channel::<()>();
            threads.spawn(move || {
                let mut writer = Writer::new(world, host);
                while stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let _ = writer.write(0);
                }
            });
            running
        };
        // The clients stop when these are dropped, also after a panic.
        let _running: Vec<_> = (0..HOSTS).map(start_client).collect();
        action()
    })
}

fn play(setup: &Setup<'_>, rekindle: &Path, choices: &Choices) -> Result<(), Violation> {
    let world = setup.world;
    let mut storage = Storage::new(world, choices.is_distant);
    let receivers = Receivers::start();
    let recovery_key = install::install(world, choices, &storage.variables(), &receivers);
    let oracle = Oracle::new(world, rekindle, &recovery_key, storage.variables());
    let mut observer = Observer::new(world, &oracle, &receivers);
    if choices.steps_clock() {
        (0..HOSTS).for_each(|host| clock::install(world.node(host)));
    }
    (0..HOSTS).for_each(|host| clock::start_agent(world, host));
    let writer = observer.check_green_at_first()?;
    event(format!("all agents are green, and m{writer} is the writer"));

    if choices.cleanup().is_some() {
        storage.age();
        world.write(0, 1);
        world.node(writer).run("rekindle agent backup-now --wait");
    }
    if choices.decision().is_some() {
        by_hand::save_snapshot(setup);
        world.write(0, LOST_WRITES);
        observer.expect_lost_writes()?;
    }
    let incident = Incident { world, faults: &choices.faults, writer };
    let earlier_bases = storage.base_backups();
    incident.strike(&mut storage);
    // The repair follows a violation too, so that one run shows both results.
    let detection = observer.check_detection(&incident, Instant::now()).inspect_err(Violation::log);
    let mut check_repair = || {
        incident.repair(&mut storage)?;
        observer.check_written_back(&storage)?;
        if let Some(decision) = choices.decision() {
            observer.check_decision(decision)?;
        }
        observer.check_repaired(choices.is_data_lost())?;
        // After other faults, a new writer may take a base backup too.
        if choices.is_data_lost() && choices.faults.len() == 1 {
            // A prune may have deleted earlier ones.
            let taken =
                storage.base_backups().iter().filter(|name| !earlier_bases.contains(name)).count();
            if taken != 1 {
                return Err(Rule::Repaired.broken(format!("the loss caused {taken} base backups")));
            }
        }
        observer.check_chat(&incident, choices.is_data_lost())?;
        if choices.is_data_lost() { observer.check_loss_accepted() } else { Ok(()) }
    };
    detection.and(check_repair().inspect_err(Violation::log))
}
