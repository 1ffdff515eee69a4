//! Network partition tests on clusters whose members each run in their own network namespace.

use std::ops::Range;
use std::path::PathBuf;
use std::process::{Child, Command as Process, ExitCode};

use anyhow::{Context, Result};
use lexopt::{Arg, Parser, ValueExt};

use crate::{Command, checkout, packages, tools};

pub(crate) const COMMAND: Command = Command {
    name: "partitions",
    summary: "Test check, replace and recover on real clusters with network partitions and a kill at each step",
    help: "
Usage: cargo xtask partitions [--nights RUNS [--members N] [--seed N] [--at-once N] | --gigabyte]

Requires root and the Debian packages iproute2, openssh-server and strace. Runs real etcd clusters
of 3 and 5 members with TLS. Each host has its own network namespace and a real sshd. The test
isolates hosts and partitions the cluster. It also kills rekindle or isolates hosts after each line
that rekindle prints. Afterwards there must be one healthy cluster with every acknowledged write. It
also checks that continuous backup misses no revision when members are isolated and the leader's
disk is slow. Takes a few minutes.

--nights tests automatic recovery instead, RUNS times, on a cluster of --members (default 3). Each
run destroys some disks, disconnects hosts, kills agents and freezes the object storage (MinIO)
while a client writes. The agents must recover the cluster to one timeline with every acknowledged
write. --seed selects the failures: 56 consecutive seeds cover every combination of lost disks and
disconnected hosts for 3 members, and 992 for 5. --at-once sets the number of clusters that share
the runs in parallel (default 1).

--gigabyte measures two things with the default settings: the object storage requests of idle
agents, and the downtime of a three-member cluster with 1 GB of data that loses its disks.",
    run,
};

/// Required Debian packages, each with a file that shows that it is installed.
const PACKAGES: [(&str, &str); 4] = [
    ("iproute2", "/usr/sbin/ip"),
    ("openssh-server", "/usr/sbin/sshd"),
    ("openssh-client", "/usr/bin/ssh"),
    ("strace", "/usr/bin/strace"),
];

fn run(mut args: Parser) -> Result<ExitCode> {
    let (mut nights, mut is_gigabyte) = (None, false);
    let mut told = Nights { runs: 0, members: 3, seed: 1, at_once: 1 };
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("nights") => nights = Some(args.value()?.parse()?),
            Arg::Long("members") => told.members = args.value()?.parse()?,
            Arg::Long("seed") => told.seed = args.value()?.parse()?,
            Arg::Long("at-once") => told.at_once = args.value()?.parse::<u64>()?.max(1),
            Arg::Long("gigabyte") => is_gigabyte = true,
            other => return Err(other.unexpected().into()),
        }
    }
    if let Some(runs) = nights {
        return Nights { runs, ..told }.run();
    }
    let words = if is_gigabyte { vec!["gigabyte".to_owned()] } else { Vec::new() };
    let example = Example::build(&checkout::build_rekindle)?;
    Ok(code(ended(vec![example.start(&words)?])?))
}

fn code(is_good: bool) -> ExitCode {
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// A series of automatic recovery runs with injected failures.
pub struct Nights {
    /// Number of runs.
    pub runs: u64,
    /// Number of members in each cluster.
    pub members: u64,
    /// Seed of the first run.
    pub seed: u64,
    /// Number of clusters that share the runs in parallel.
    pub at_once: u64,
}

impl Nights {
    /// Runs the series with the release build, because it reports timings.
    pub fn run(&self) -> Result<ExitCode> {
        let share = self.runs.div_ceil(self.at_once).max(1);
        let end = self.seed + self.runs;
        let firsts = (self.seed..end).step_by(usize::try_from(share)?);
        let series: Vec<_> = firsts.map(|first| first..end.min(first + share)).collect();
        nights_pass(self.members, &series, &checkout::build_rekindle).map(code)
    }
}

/// Runs each range of seeds on a cluster of its own, all clusters in parallel. Returns whether every
/// run passed with the binary that `build` produces.
pub(crate) fn nights_pass(
    members: u64,
    series: &[Range<u64>],
    build: &dyn Fn() -> Result<PathBuf>,
) -> Result<bool> {
    let example = Example::build(build)?;
    let started = series.iter().map(|seeds| {
        let mut words = vec!["nights".to_owned()];
        words.extend([members, seeds.end - seeds.start, seeds.start].map(|n| n.to_string()));
        example.start(&words)
    });
    ended(started.collect::<Result<_>>()?)
}

/// The `partitions` example, which runs the scenarios, and the binary under test.
struct Example {
    program: PathBuf,
    rekindle: PathBuf,
}

impl Example {
    fn build(build: &dyn Fn() -> Result<PathBuf>) -> Result<Self> {
        machine_is_fit()?;
        tools::folder("etcd-3.7")?;
        tools::folder("minio")?;
        let rekindle = build()?;
        let program = checkout::build_workspace_example("partitions")?;
        Ok(Self { program, rekindle })
    }

    /// Starts the example. Its child processes and its networks are removed when it exits.
    fn start(&self, words: &[String]) -> Result<Child> {
        let mut unshare = unshared();
        unshare.arg(&self.program).arg(&self.rekindle).args(words);
        unshare.spawn().with_context(|| checkout::missing(&unshare))
    }
}

/// Returns a command that runs a program in new network, mount and PID namespaces.
fn unshared() -> Process {
    let mut unshare = Process::new("unshare");
    unshare.args(["--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child=KILL"]);
    unshare
}

/// Fails if network namespaces cannot be created or the required packages cannot be installed.
pub fn machine_is_fit() -> Result<()> {
    packages::require_root("network namespaces require root")?;
    packages::install(&PACKAGES)?;
    checkout::run_quietly(unshared().arg("true")).map(drop)
}

/// Waits for all processes and returns whether all of them succeeded.
fn ended(started: Vec<Child>) -> Result<bool> {
    let mut is_good = true;
    for mut one in started {
        is_good &= one.wait()?.success();
    }
    Ok(is_good)
}
