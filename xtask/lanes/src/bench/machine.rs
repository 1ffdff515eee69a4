//! Describes the commit, hardware and software versions of a benchmark run.

use std::fs;
use std::process::Command;
use std::thread;

use anyhow::{Context, Result};
use xtask::checkout;

/// A load average above this means that other processes are running and results are unreliable.
const QUIET_LOAD_MAX: f64 = 0.7;

/// Names the commit, the machine and the versions, to continue a sentence.
pub fn describe(etcd: &str) -> Result<String> {
    let cores = thread::available_parallelism().map_or(0, usize::from);
    let processor = processor()?;
    let kibibytes = field("/proc/meminfo", "MemTotal")?;
    let kibibytes: f64 = kibibytes.trim_end_matches("kB").trim().parse()?;
    let kernel = read("/proc/sys/kernel/osrelease")?;
    let (memory, kernel) = (kibibytes / 1_048_576.0, kernel.trim());
    Ok(format!(
        "at {}, on {cores} cores of {processor}, {memory:.0} GiB of memory, Linux {kernel} and etcd {etcd}",
        commit()?
    ))
}

/// Names the processor. SHA instructions change the ratios, because SHA-256 bounds the restore of a snapshot.
fn processor() -> Result<String> {
    const PATH: &str = "/proc/cpuinfo";
    let has_sha = read(PATH)?.split_whitespace().any(|flag| ["sha_ni", "sha2"].contains(&flag));
    let with = if has_sha { "with" } else { "without" };
    Ok(format!("{} {with} SHA instructions", field(PATH, "model name")?))
}

/// Names the checkout's commit. Changes to the documentation do not affect a result.
fn commit() -> Result<String> {
    let git = |words: &[&str]| -> Result<String> {
        let mut git = Command::new("git");
        let printed = checkout::run_quietly(git.current_dir(checkout::root()).args(words))?.stdout;
        Ok(String::from_utf8(printed)?.trim().to_owned())
    };
    let changes = git(&["status", "--porcelain", "--untracked-files=no", "--", ":!*.md"])?;
    let changes = if changes.is_empty() { "" } else { " with uncommitted changes" };
    Ok(format!("commit `{}`{changes}", git(&["rev-parse", "--short=8", "HEAD"])?))
}

/// Returns a warning if the machine is busy.
pub fn warning() -> Option<String> {
    let text = fs::read_to_string("/proc/loadavg").ok()?;
    let load: f64 = text.split(' ').next()?.parse().ok()?;
    (load > QUIET_LOAD_MAX)
        .then(|| format!("load average is {load}: the machine is busy, so results are unreliable"))
}

fn field(path: &str, name: &str) -> Result<String> {
    let text = read(path)?;
    let value =
        text.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(':'));
    Ok(value.with_context(|| format!("{path} has no {name}"))?.trim().to_owned())
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}
