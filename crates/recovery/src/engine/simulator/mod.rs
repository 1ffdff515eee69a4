//! Runs the real survey, planner, executor and `doctor` verdict against hosts and etcd in memory.
//!
//! A seed decides everything, so a failing seed repeats exactly. See `docs/internals/simulator.md`.

#![cfg(test)]

mod administrator;
mod api;
mod copies;
mod disturbances;
mod etcd;
mod exemptions;
mod host;
mod incidents;
mod invariants;
mod model;
mod returning;
mod scenarios;
mod told;
mod world;

use super::plan::{DISABLED_RULE, rule_names};
use exemptions::Exemption;
use model::{Assumption, Model};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// Number of seeds that every test run includes.
const SEEDS: u64 = 6000;
/// Number of failing seeds whose stories are printed.
const STORIES_MAX: usize = 12;
/// Number of failing seeds that are listed for each invariant.
const FAILED_SEEDS_MAX: usize = 50;

/// The seeds that are known to fail, each with the reason.
const KNOWN_FAILURES: &str = include_str!("known_failures.txt");

/// A broken invariant.
#[derive(Clone, Debug)]
struct Fault {
    /// The invariant, in words that do not depend on the seed.
    kind: &'static str,
    detail: String,
}

/// Runs one seed, and returns its last state.
fn run_seed(seed: u64) -> Model {
    run_model(Model::new(seed))
}

fn run_model(model: Model) -> Model {
    let model = parking_lot::Mutex::new(model);
    if catch_unwind(AssertUnwindSafe(|| incidents::live(&model))).is_err() {
        model.lock().fail("a panic", "");
    }
    model.into_inner()
}

/// The seeds that broke each invariant, and those that used each exemption.
#[derive(Default)]
struct Results {
    faults: BTreeMap<&'static str, BTreeSet<u64>>,
    exemptions: BTreeMap<Exemption, BTreeSet<u64>>,
}

/// Runs the seeds on all cores.
fn run_seeds(seeds: Range<u64>) -> Results {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let results = parking_lot::Mutex::new(Results::default());
    let run = |seed| {
        let Model { fault, exemptions, .. } = run_seed(seed);
        let mut results = results.lock();
        if let Some(fault) = fault {
            results.faults.entry(fault.kind).or_default().insert(seed);
        }
        for exemption in exemptions {
            results.exemptions.entry(exemption).or_default().insert(seed);
        }
    };
    std::thread::scope(|threads| {
        for first in 0..cores {
            let own = seeds.clone().skip(first).step_by(cores);
            threads.spawn(|| own.for_each(run));
        }
    });
    results.into_inner()
}

fn known_failures() -> BTreeSet<u64> {
    let lines = KNOWN_FAILURES.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

/// `cargo xtask simulate` sets the variables.
#[test]
fn seeded_incidents_break_no_invariant() {
    let offset = std::env::var("REKINDLE_FIRST_SEED").map_or(1, |text| text.parse().unwrap());
    let seeds = rekindle_testkit::seeds(SEEDS);
    let first = offset + seeds.start;
    let count = seeds.end - seeds.start;

    let began = Instant::now();
    let Results { faults, exemptions } = run_seeds(first..first + count);
    let took = began.elapsed().max(Duration::from_millis(1));
    let failed: BTreeSet<_> = faults.values().flatten().copied().collect();
    let known = BTreeSet::from_iter(known_failures().range(first..first + count).copied());
    let shown: Vec<_> = if count == 1 {
        vec![first]
    } else {
        let first_new = |seeds: &BTreeSet<u64>| seeds.difference(&known).next().copied();
        faults.values().filter_map(first_new).take(STORIES_MAX).collect()
    };
    for seed in shown {
        let Model { story, fault, .. } = run_seed(seed);
        println!("Seed {seed}:\n  {}", story.join("\n").replace('\n', "\n  "));
        fault.inspect(|fault| println!("Fault: {}: {}\n", fault.kind, fault.detail));
    }
    for (exemption, seeds) in &exemptions {
        let examples = Vec::from_iter(seeds.iter().take(3));
        let effect = if exemption.ends_seed() { "ended early" } else { "skipped a check" };
        println!("{} seeds {effect}: {exemption:?}, such as {examples:?}", seeds.len());
    }
    for (kind, seeds) in &faults {
        let listed = Vec::from_iter(seeds.iter().take(FAILED_SEEDS_MAX));
        println!("{} seeds failed: {kind}: {listed:?}", seeds.len());
    }
    let passed = count - failed.len() as u64;
    let rate = count as f64 / took.as_secs_f64() * 60.0;
    println!("{passed} of {count} seeds passed in {took:.1?} ({rate:.0} a minute)");
    assert_eq!(failed, known, "the failed seeds differ from known_failures.txt");
}

/// A seed that passes must leave the list, so that it cannot fail again unnoticed.
#[test]
fn the_known_failures_still_fail() {
    for seed in known_failures() {
        assert!(run_seed(seed).fault.is_some(), "seed {seed} passes: remove it from the list");
    }
}

/// These seeds reach states that the first ones do not. A change of the model changes what they mean.
#[test]
fn seeds_of_rare_states_pass() {
    for seed in [
        12_839, 15_490, 18_994, 20_537, 34_228, 42_475, 54_705, 63_549, 75_394, 85_182, 212_642,
        227_222, 230_022, 1_018_789, 1_018_790, 1_018_884, 1_025_987, 1_036_925, 1_045_458,
        1_048_971, 1_059_782, 2_040_851, 2_111_190, 2_114_290, 2_123_579, 2_147_838, 3_011_799,
        4_053_713, 4_073_491,
    ] {
        let fault = run_seed(seed).fault;
        assert!(fault.is_none(), "{seed}: {fault:?}");
    }
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in 1..20 {
        assert_eq!(run_seed(seed).story, run_seed(seed).story, "{seed}");
    }
}

#[test]
fn each_rule_is_missed_if_it_is_disabled() {
    for rule in rule_names() {
        DISABLED_RULE.set(rule);
        let found = (1..=SEEDS).find_map(|seed| Some((seed, run_seed(seed).fault?)));
        DISABLED_RULE.set("");
        let (seed, fault) =
            found.unwrap_or_else(|| panic!("no seed fails without the rule \"{rule}\""));
        println!("without \"{rule}\", seed {seed} fails: {}", fault.kind);
        assert!(run_seed(seed).fault.is_none(), "seed {seed} also fails with the rule \"{rule}\"");
    }
}

#[test]
fn each_wrong_assumption_breaks_its_invariant() {
    for (assumption, invariant) in [
        (Assumption::SilenceIsDeath, "a serving quorum was stopped without consent"),
        (Assumption::OneHistory, "a command lost more than its plan states"),
    ] {
        let breaks = |seed: &u64| {
            let mut model = Model::new(*seed);
            model.assumption = Some(assumption);
            run_model(model).fault.is_some_and(|fault| fault.kind == invariant)
        };
        let seed = (1..=SEEDS).find(breaks).unwrap_or_else(|| panic!("{assumption:?} is harmless"));
        println!("with {assumption:?}, seed {seed} fails: {invariant}");
    }
}
