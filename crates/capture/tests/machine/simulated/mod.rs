//! Runs the state machine in simulated time against a faulty cluster, unreliable archives,
//! process kills and hosts that return to an earlier state. Each archive must contain what it acknowledged, from one timeline and without
//! gaps. A slow archive must not delay the others, and all must catch up once the faults stop.
//!
//! `REKINDLE_SEEDS` sets the number of simulations. A failure prints its seed, and
//! `REKINDLE_SEED=N` runs only that seed.

mod chance;
mod cluster;
mod world;

use chance::Chance;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use world::{Seen, World};

/// Default number of simulations.
const SEEDS: u64 = 1000;

/// Runs one simulation for each seed, and returns what occurred in them.
fn live(seeds: Range<u64>) -> Seen {
    let mut seen = Seen::default();
    for seed in seeds {
        let mut world = World::new(Chance::of(seed));
        let lived = catch_unwind(AssertUnwindSafe(|| world.live()));
        if let Err(fault) = lived {
            eprintln!("REKINDLE_SEED={seed}");
            resume_unwind(fault);
        }
        seen.add(&world.seen);
    }
    seen
}

#[test]
fn seeded_simulated_archives_contain_expected_revisions() {
    let seeds = rekindle_testkit::seeds(SEEDS);
    let half = seeds.start + (seeds.end - seeds.start) / 2;
    let (first, second) = (seeds.start..half, half..seeds.end);
    let seen = std::thread::scope(|threads| {
        let first = threads.spawn(|| live(first));
        let second = live(second);
        let mut seen = first.join().unwrap_or_else(|fault| resume_unwind(fault));
        seen.add(&second);
        seen
    });
    // Only many simulations reach the rare events.
    if seeds.end - seeds.start > SEEDS / 2 {
        seen.check();
    }
}
