//! Runs the real survey, planner, executor and `doctor` verdict against hosts and etcd in memory.
//!
//! A seed decides everything, so a failing seed repeats exactly. See `docs/internals/simulator.md`.

#![cfg(test)]

mod administrator;
mod api;
mod etcd;
mod host;
mod incidents;
mod model;
mod world;

use super::plan::{DISABLED_RULE, rule_names};
use model::Model;
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// Number of seeds that every test run includes.
const SEEDS: u64 = 6000;
/// Number of failing seeds whose stories are printed.
const STORIES_MAX: usize = 12;

/// A broken invariant.
#[derive(Clone, Debug)]
struct Fault {
    /// The invariant, in words that do not depend on the seed.
    kind: &'static str,
    detail: String,
}

/// Runs one seed, and returns its story and its first fault.
fn run_seed(seed: u64) -> (Vec<String>, Option<Fault>) {
    let model = parking_lot::Mutex::new(Model::new(seed));
    if catch_unwind(AssertUnwindSafe(|| incidents::live(&model))).is_err() {
        model.lock().fail("a panic", "");
    }
    let Model { story, fault, .. } = model.into_inner();
    (story, fault)
}

/// Runs the seeds on all cores, and returns those that fail.
fn failures(seeds: Range<u64>) -> BTreeMap<u64, Fault> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|threads| {
        let work = |first| {
            let own = seeds.clone().skip(first).step_by(cores);
            threads.spawn(|| Vec::from_iter(own.filter_map(|seed| Some((seed, run_seed(seed).1?)))))
        };
        let workers: Vec<_> = (0..cores).map(work).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// `cargo xtask simulate` sets the variables.
#[test]
fn seeds_pass() {
    let first = variable("REKINDLE_FIRST_SEED").unwrap_or(1);
    let count = variable("REKINDLE_SEEDS").unwrap_or(SEEDS);
    let began = Instant::now();
    let failed = failures(first..first + count);
    let took = began.elapsed().max(Duration::from_millis(1));
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for (seed, fault) in &failed {
        kinds.entry(fault.kind).or_default().push(*seed);
    }
    let shown: Vec<_> = if count == 1 {
        vec![first]
    } else {
        kinds.values().map(|seeds| seeds[0]).take(STORIES_MAX).collect()
    };
    for seed in shown {
        let (story, fault) = run_seed(seed);
        println!("Seed {seed}:\n  {}", story.join("\n").replace('\n', "\n  "));
        fault.inspect(|fault| println!("Fault: {}: {}\n", fault.kind, fault.detail));
    }
    for (kind, seeds) in &kinds {
        println!("{} seeds: {kind}: {:?}", seeds.len(), &seeds[..seeds.len().min(12)]);
    }
    let rate = count as f64 / took.as_secs_f64() * 60.0;
    println!(
        "{} of {count} seeds passed in {took:.1?} ({rate:.0} a minute)",
        count - failed.len() as u64
    );
    assert!(failed.is_empty(), "docs/internals/simulator.md shows how to repeat a seed");
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in 1..20 {
        assert_eq!(run_seed(seed).0, run_seed(seed).0, "{seed}");
    }
}

#[test]
fn each_rule_is_missed_if_it_is_disabled() {
    for rule in rule_names() {
        DISABLED_RULE.set(rule);
        let found = (1..=SEEDS).find_map(|seed| Some((seed, run_seed(seed).1?)));
        DISABLED_RULE.set("");
        let (seed, fault) =
            found.unwrap_or_else(|| panic!("no seed fails without the rule \"{rule}\""));
        println!("without \"{rule}\", seed {seed} fails: {}", fault.kind);
        assert!(run_seed(seed).1.is_none(), "seed {seed} also fails with the rule \"{rule}\"");
    }
}
