//! Runs randomized rounds against real servers until the time is up.
//!
//! A round writes to a cluster and kills saves and restores at random times. After each kill, the output must be absent
//! or complete. The round then starts the last restored cluster. Every member's HashKV must match the source's, and the
//! cluster must accept a write.

pub mod chance;
mod load;
mod round;

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use lexopt::{Arg, Parser, ValueExt};
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use crate::Command;
use chance::Chance;
use round::{Programs, Round};

pub const COMMAND: Command = Command {
    name: "soak",
    help: "
Usage: cargo xtask soak
       cargo xtask soak --minutes N [--seed NUMBER]
       cargo xtask soak --orders N
       cargo xtask soak --worlds N
       cargo xtask soak --capture N
       cargo xtask soak --salvage N
       cargo xtask soak --oracles
       cargo xtask soak --agent

Without options, runs --worlds 100000, --orders 1500, --capture 1000, --salvage 3, --oracles and --minutes 10
in that order.

--minutes: writes random changes to an etcd 3.5, 3.6 or 3.7 cluster of 1 or 3 members. Kills `rekindle save` and
`rekindle restore` at random times and checks that their output is absent or complete. Then restores 1, 3 or 5
members, starts them, and compares their HashKV with the source.

Prints one line per round, with its seed. --seed starts at that round. A failed round stops the run, and its
directory is kept for inspection.

--orders: runs concurrent operations on one archive (capture, save, prune, forget, copy, restore), in N interleavings
each. Also checks N valid histories, none of which may raise an alert.

--worlds: runs N simulations in which capture is killed, given false responses and cut off. Each has its own seed and
simulated clock, and runs in a release build. The archive must contain everything reported as written, and must catch
up once the faults stop. A failing seed is printed.

--capture: runs a mixed workload on etcd 3.4, 3.5, 3.6 and 3.7 under continuous backup. Restores N revisions of each,
and checks their keys and HashKV. Does the same for N/4 revisions in an encrypted archive, while capture restarts with
an empty spool every 9 revisions. From N = 120, some captures are killed instead, and a standby takes over.

--salvage: damages databases of etcd 3.4, 3.5, 3.6 and 3.7 with N seeds for each kind of damage. Compares each salvaged
snapshot and its report with the original, then restores and starts it. A failed case is printed with its seed. If
REKINDLE_KEEP names a directory, its files are copied there.

--oracles: compares status, hashkv and restore with etcdutl on 300 generated databases, and the database checker with
bbolt's on 10,000 corrupted files. `cargo xtask test --all` runs a sample of both.

--agent: measures lag and memory with 20 clusters in one agent, of which one is frozen and one has a full disk. Runs
two agents for five minutes with 50 kills, a full disk, certificate rotation, and object storage that is unreachable
half of the time.",
    run,
};

/// The release whose etcdctl is used for all servers. etcdctl 3.5 prints no revision with a HashKV.
const ETCDCTL: &str = "etcd-3.6";

/// The releases in `cargo xtask tools` whose HashKV response includes the compact revision.
const SERVERS: &[&str] = &["etcd-3.5", "etcd-3.6", "etcd-3.7"];

const SIMULATED: &[&str] = &["--release", "--test", "machine", "--", "simulated::"];
const INTERLEAVED: &[&str] = &["--test", "archive", "--", "interleaved::", "histories::"];

fn run(mut args: Parser) -> Result<ExitCode> {
    let (mut minutes, mut seed, mut orders, mut agent) = (None, None, None, false);
    let (mut worlds, mut revisions, mut salvage) = (None, None, None);
    let mut oracles = false;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("minutes") => minutes = Some(args.value()?.parse()?),
            Arg::Long("seed") => seed = Some(args.value()?.parse()?),
            Arg::Long("orders") => orders = Some(args.value()?.parse()?),
            Arg::Long("worlds") => worlds = Some(args.value()?.parse()?),
            Arg::Long("capture") => revisions = Some(args.value()?.parse()?),
            Arg::Long("salvage") => salvage = Some(args.value()?.parse()?),
            Arg::Long("oracles") => oracles = true,
            Arg::Long("agent") => agent = true,
            other => return Err(other.unexpected().into()),
        }
    }
    if let Some(orders) = orders {
        return tries(orders, INTERLEAVED);
    }
    if let Some(worlds) = worlds {
        return tries(worlds, SIMULATED);
    }
    if let Some(revisions) = revisions {
        return captures(revisions);
    }
    if let Some(seeds) = salvage {
        return salvages(seeds);
    }
    if oracles {
        return compare_with_oracles();
    }
    if agent {
        return agents();
    }
    if minutes.or(seed).is_none()
        && (tries(100_000, SIMULATED)? != ExitCode::SUCCESS
            || tries(1500, INTERLEAVED)? != ExitCode::SUCCESS
            || captures(1000)? != ExitCode::SUCCESS
            || salvages(3)? != ExitCode::SUCCESS
            || compare_with_oracles()? != ExitCode::SUCCESS)
    {
        return Ok(ExitCode::FAILURE);
    }
    rounds(minutes.unwrap_or(10), seed)
}

/// Runs rounds for the given number of minutes. The module documentation describes a round.
fn rounds(minutes: u64, seed: Option<u64>) -> Result<ExitCode> {
    let interrupt = Interrupt::listen()?;
    let rekindle = checkout::build_rekindle()?;
    let servers = SERVERS.iter().map(|name| tools::folder(name)).collect::<Result<Vec<_>>>()?;
    let etcdctl = tools::folder(ETCDCTL)?.join("etcdctl");
    let mut seed = match seed {
        Some(seed) => seed,
        None => SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_secs(),
    };
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let mut rounds = 0;
    while Instant::now() < end {
        interrupt.check()?;
        let mut chance = Chance::of(seed);
        let at = chance.below(SERVERS.len() as u64) as usize;
        let programs = Programs {
            rekindle: rekindle.clone(),
            etcd: servers[at].join("etcd"),
            etcdctl: etcdctl.clone(),
        };
        let round = Round::new(programs, chance, interrupt.clone())?;
        let done = round.run().with_context(|| format!("seed {seed}, {}", SERVERS[at]))?;
        println!("seed {seed}: {}, {done}", SERVERS[at]);
        (rounds, seed) = (rounds + 1, seed + 1);
    }
    println!("{rounds} rounds, no failures");
    Ok(ExitCode::SUCCESS)
}

/// Runs the long agent tests one at a time, because each takes measurements.
fn agents() -> Result<ExitCode> {
    for name in ["etcd-3.7", "minio"] {
        tools::folder(name)?;
    }
    let mut cargo = checkout::cargo();
    cargo.args(["test", "--locked", "--workspace", "--test", "real", "--"]);
    cargo.args(["agent::fleet::", "agent::hour::", "--nocapture", "--test-threads=1"]);
    cargo.env("REKINDLE_FLEET", "20").env("REKINDLE_HOUR", "300");
    let status = cargo.status().context("cargo test")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the continuous backup tests, which restore `revisions` revisions for each etcd version.
fn captures(revisions: u64) -> Result<ExitCode> {
    on_all_versions("capture::equality::", "REKINDLE_REVISIONS", revisions)
}

/// Runs the salvage tests with `seeds` seeds for each kind of damage.
fn salvages(seeds: u64) -> Result<ExitCode> {
    tools::folder("oracle")?;
    on_all_versions("restore::salvage::seeded::", "REKINDLE_SALVAGE_SEEDS", seeds)
}

/// Runs the comparisons with etcdutl and bbolt at their full size.
fn compare_with_oracles() -> Result<ExitCode> {
    tools::folder("oracle")?;
    let code = on_all_versions("differential::", "REKINDLE_DATABASES", 300)?;
    if code != ExitCode::SUCCESS {
        return Ok(code);
    }
    on_all_versions("hostile::rejects_files_that_bbolt_rejects", "REKINDLE_MUTANTS", 10_000)
}

/// Runs the real tests that match `filter`, with `variable` set to `size`.
fn on_all_versions(filter: &str, variable: &str, size: u64) -> Result<ExitCode> {
    for name in ["etcd-3.4", "etcd-3.5", "etcd-3.6", "etcd-3.7"] {
        tools::folder(name)?;
    }
    let mut cargo = checkout::cargo();
    cargo.args(["test", "--locked", "--workspace", "--test", "real", "--", filter]);
    cargo.env(variable, size.to_string());
    let status = cargo.status().context("cargo test")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs randomized tests with the given number of seeds.
fn tries(seeds: u64, tests: &[&str]) -> Result<ExitCode> {
    let mut cargo = checkout::cargo();
    cargo.args(["test", "--locked", "--workspace"]).args(tests);
    cargo.env("REKINDLE_SEEDS", seeds.to_string());
    let status = cargo.status().context("cargo test")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
