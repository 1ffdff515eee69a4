//! The disaster test: real etcd, sshd and Rekindle, random disasters, and an administrator who does
//! only what Rekindle prints. `cargo xtask disasters` builds and runs it, and
//! `docs/internals/disaster-test.md` describes it. The [protection test](protection) shares its
//! hosts, its clients and its runner.

mod administrator;
mod choices;
mod comeback;
mod damage;
mod disaster;
mod gigabyte;
mod history;
mod invariants;
mod known_failures;
mod life;
mod mistake;
mod network;
mod protection;
mod runner;
mod setup;
mod terminal;
mod world;
mod writer;

use choices::{Alarm, Choices, Dice};
use clap::Parser;
use runner::{Series, Test};
use setup::Setup;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use world::World;

/// etcd's quota in bytes, for the seeds that fill the database, and for all others.
const SMALL_QUOTA: usize = 4 << 20;
const QUOTA: usize = 2 << 30;

#[derive(Parser)]
struct Args {
    /// The binary under test
    rekindle: PathBuf,
    #[command(flatten)]
    series: Series,
    /// Measure automatic recovery with 1 GB of data, instead of running seeds
    #[arg(long)]
    gigabyte: bool,
    /// Run this seed, or the measurement, in the current namespaces
    #[arg(long, hide = true)]
    inside: Option<u64>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let rekindle = args.rekindle.canonicalize().unwrap();
    let has_passed = match (args.inside, args.gigabyte) {
        (None, false) => args.series.run(&rekindle),
        (None, true) => {
            let mut command = runner::isolated(&rekindle, "3600");
            command.args(["--gigabyte", "--inside=0"]).status().unwrap().success()
        }
        (Some(seed), is_measurement) => {
            // Process 1 of a namespace that the runner has created.
            assert_eq!(std::os::unix::process::parent_id(), 1, "--inside is for the runner");
            rekindle_testkit::install_crypto_provider();
            if is_measurement {
                gigabyte::measure(&rekindle);
                return ExitCode::SUCCESS;
            }
            runner::report_panics();
            match args.series.test {
                Test::Disasters => run_seed(&rekindle, seed),
                Test::Protection => protection::run_seed(&rekindle, seed),
            }
        }
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_seed(rekindle: &Path, seed: u64) -> bool {
    let choices = Choices::of(seed);
    world::log(format!("seed {seed}: {choices}"));
    let world = World::new(rekindle, choices.deployment.clone());
    let quota = if choices.disaster.alarm == Some(Alarm::NoSpace) { SMALL_QUOTA } else { QUOTA };
    let setup = Setup { world: &world, quota, settings: Setup::short_intervals() };
    let has_passed = runner::passes(|| life::live(&setup, &choices, Dice(seed)));
    if !has_passed {
        world.print_logs(30);
    }
    has_passed
}
