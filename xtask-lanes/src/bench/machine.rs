//! Describes the hardware and software versions of a benchmark run.

use std::fs;
use std::thread;

use anyhow::{Context, Result};

/// A load average above this means that other processes are running and results are unreliable.
const QUIET_LOAD_MAX: f64 = 0.7;

/// Returns one line for the machine and one for each version.
pub fn describe(etcd: &str) -> Result<Vec<String>> {
    let cores = thread::available_parallelism().map_or(0, usize::from);
    let processor = field("/proc/cpuinfo", "model name")?;
    let kibibytes = field("/proc/meminfo", "MemTotal")?;
    let kibibytes: f64 = kibibytes.trim_end_matches("kB").trim().parse()?;
    let kernel = read("/proc/sys/kernel/osrelease")?;
    Ok(vec![
        format!(
            "Machine: {cores} cores of {processor}, {:.0} GiB of memory",
            kibibytes / 1_048_576.0
        ),
        format!("Kernel: Linux {}", kernel.trim()),
        format!("Peer: {etcd}"),
    ])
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
