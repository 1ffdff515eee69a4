//! The capture machine against a cluster that fails, lies and goes back, archives that come and go, and
//! kills, in time of its own. Whatever an archive was told to have, it has, of one history and without
//! a hole; an archive that is slow delays no other; and once nothing fails any more, each has everything.
//!
//! `REKINDLE_SEEDS` says how many worlds are tried; a seed that fails is named, and
//! `REKINDLE_SEED=N` tries that one alone.

mod chance;
mod cluster;
mod world;

use chance::Chance;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use world::{Seen, World};

/// Worlds that are tried without being told.
const SEEDS: u64 = 1000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// What happened in the worlds of these seeds.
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
fn simulated_archives_contain_expected_revisions() {
    let seeds = match number("REKINDLE_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("REKINDLE_SEEDS").unwrap_or(SEEDS),
    };
    let half = seeds.start + (seeds.end - seeds.start) / 2;
    let (first, second) = (seeds.start..half, half..seeds.end);
    let seen = std::thread::scope(|threads| {
        let first = threads.spawn(|| live(first));
        let second = live(second);
        let mut seen = first.join().unwrap_or_else(|fault| resume_unwind(fault));
        seen.add(&second);
        seen
    });
    if seeds.end - seeds.start >= SEEDS {
        seen.check();
    }
}
