//! Measures a process's CPU time and memory, and controls whether its input is in the page cache.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use xtask::checkout;

/// Interval between samples of a process's memory, in a run that is not timed.
pub const LOOK_OFTEN: Duration = Duration::from_millis(1);
/// The interval in a timed run, where sampling must not cost much.
pub const LOOK_SELDOM: Duration = Duration::from_millis(20);

/// Maximum fraction of a file that may remain in the page cache after eviction.
const RESIDENT_SHARE_MAX: f64 = 0.01;

/// Runs a command and returns the peak of its and its children's anonymous memory in bytes.
pub fn peak_memory(mut command: Command, interval: Duration) -> Result<u64> {
    let mut child = command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .with_context(|| checkout::missing(&command))?;
    let mut peak = 0;
    loop {
        peak = peak.max(memory(&family(child.id())));
        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "`{}` failed ({status})", checkout::show(&command));
            return Ok(peak);
        }
        thread::sleep(interval);
    }
}

/// The threads of a process, as directories in `/proc`.
pub fn threads(pid: u32) -> Vec<PathBuf> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// A process and its descendants.
pub fn family(pid: u32) -> Vec<u32> {
    let lists = threads(pid).into_iter().flat_map(|it| fs::read_to_string(it.join("children")));
    let children: String = lists.collect();
    let children = children.split_whitespace().flat_map(str::parse).flat_map(family);
    [pid].into_iter().chain(children).collect()
}

/// The anonymous memory of some processes in bytes.
pub fn memory(pids: &[u32]) -> u64 {
    let statuses = pids.iter().flat_map(|pid| fs::read_to_string(format!("/proc/{pid}/status")));
    statuses.filter_map(|status| anonymous_memory(&status)).sum()
}

/// The CPU time of a process and its descendants in seconds, including those that have exited.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    let ticks = |pid: u32| cpu_ticks(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?);
    let sum = family(pid).into_iter().filter_map(ticks).reduce(|sum, ticks| sum + ticks);
    Ok(sum.context("the process has exited")? / ticks_a_second()?)
}

/// Parses `RssAnon` from `/proc/PID/status`, in bytes. An exiting process has no such field.
fn anonymous_memory(status: &str) -> Option<u64> {
    memory_field(status, "RssAnon:")
}

/// Returns a running process's peak resident memory in bytes.
pub fn peak_resident(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    memory_field(&status, "VmHWM:").context("the process has exited")
}

fn memory_field(status: &str, name: &str) -> Option<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

/// Resource use of a long-running process over an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Use {
    /// Average number of cores used.
    pub cores: f64,
    /// Peak anonymous memory in bytes.
    pub memory: u64,
}

/// Returns the busy time of all cores since boot, in seconds.
pub fn busy() -> Result<f64> {
    let stat = fs::read_to_string("/proc/stat")?;
    Ok(busy_ticks(&stat).context("no times in /proc/stat")? / ticks_a_second()?)
}

/// Sums the CPU ticks in `/proc/stat`, except idle, iowait and steal (fields 4, 5 and 8, proc(5)).
fn busy_ticks(stat: &str) -> Option<f64> {
    let all = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let fields = all.split_whitespace().map(|field| field.parse::<f64>().ok());
    let fields = fields.take(7).collect::<Option<Vec<_>>>()?;
    let [user, nice, system, _, _, interrupts, soft_interrupts] = fields[..] else { return None };
    Some(user + nice + system + interrupts + soft_interrupts)
}

fn ticks_a_second() -> Result<f64> {
    let ticks = checkout::run_quietly(Command::new("getconf").arg("CLK_TCK"))?.stdout;
    String::from_utf8_lossy(&ticks).trim().parse().context("getconf CLK_TCK")
}

/// Samples a process's resource use until `is_over` returns true.
pub fn watch(pid: u32, mut is_over: impl FnMut() -> Result<bool>) -> Result<Use> {
    let (before, began, mut peak) = (cpu_seconds(pid)?, Instant::now(), 0);
    while !is_over()? {
        peak = peak.max(memory(&[pid]));
        thread::sleep(LOOK_SELDOM);
    }
    Ok(Use { cores: (cpu_seconds(pid)? - before) / began.elapsed().as_secs_f64(), memory: peak })
}

/// Sums the user and kernel ticks in `/proc/PID/stat`, with those of exited children (fields 14 to 17, proc(5)).
fn cpu_ticks(stat: &str) -> Option<f64> {
    let (_, behind_the_name) = stat.rsplit_once(')')?;
    let mut fields = behind_the_name.split_whitespace().skip(11);
    let mut next = || fields.next()?.parse::<f64>().ok();
    Some(next()? + next()? + next()? + next()?)
}

/// Loads a file, or all files in a directory, into the page cache.
pub fn warm(path: &Path) -> Result<()> {
    if path.is_dir() {
        let found = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
        return found.iter().try_for_each(|entry| warm(&entry.path()));
    }
    let mut file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    io::copy(&mut file, &mut io::sink())?;
    Ok(())
}

/// Evicts a file from the page cache and verifies the eviction.
pub fn cool(path: &Path) -> Result<()> {
    let mut dd = Command::new("dd");
    dd.arg(format!("of={}", path.display()))
        // dd drops the cache for the whole file only with fdatasync.
        .args(["oflag=nocache", "conv=notrunc,fdatasync", "count=0", "status=none"]);
    checkout::run_quietly(&mut dd)?;
    let mut fincore = Command::new("fincore");
    fincore.args(["--bytes", "--noheadings", "--output", "RES"]).arg(path);
    let output = checkout::run_quietly(&mut fincore)?;
    let resident = String::from_utf8_lossy(&output.stdout);
    let resident: f64 =
        resident.trim().parse().context("fincore (util-linux) printed no number")?;
    if resident > RESIDENT_SHARE_MAX * fs::metadata(path)?.len() as f64 {
        bail!("{resident} bytes of {} stay in the page cache", path.display());
    }
    Ok(())
}

/// Flushes dirty pages so that one run's writes do not affect the next.
pub fn settle() -> Result<()> {
    checkout::run_quietly(&mut Command::new("sync")).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use xtask::etcd::command;

    #[test]
    fn anonymous_memory_is_read_from_a_status() {
        let status = "Name:\tx\nVmRSS:\t    9000 kB\nRssAnon:\t    1234 kB\nRssFile:\t 5 kB\n";
        assert_eq!(anonymous_memory(status), Some(1234 * 1024));
        assert_eq!(anonymous_memory("Name:\tx\nState:\tZ (zombie)\n"), None);
    }

    #[test]
    fn the_time_of_a_process_is_read_from_a_stat() {
        let stat = "42 (a (b) c) S 1 2 3 4 5 6 7 8 9 10 120 34 7 7 20 0 1";
        assert_eq!(cpu_ticks(stat), Some(168.0));
        assert_eq!(cpu_ticks("42 (x) S 1"), None);
    }

    #[test]
    fn the_time_of_all_cores_is_read() {
        let stat = "cpu  1000 200 30 99999 777 4 5 888 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(busy_ticks(stat), Some(1239.0));
        assert_eq!(busy_ticks("cpu  1 2\n"), None);
        assert!(busy().unwrap() > 0.0);
    }

    #[test]
    fn the_memory_of_a_process_is_seen() {
        let peak =
            peak_memory(command(&["sh", "-c", "read x < /proc/uptime"]), LOOK_OFTEN).unwrap();
        assert!(peak < 64 << 20, "{peak}");
        assert!(peak_memory(command(&["false"]), LOOK_OFTEN).is_err());
    }
}
