//! Measures the cost of continuous backup, and the data lost in a disaster (RPO).
//!
//! The load is `xtask/programs/src/bin/puts.rs`: values of 1 KB that do not compress, at a steady rate.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xtask::background::Background;
use xtask::{checkout, etcd};

use super::Bench;
use super::data::{self, Server};
use super::measure;
use super::parts::Found;
use super::report::{self, Finding, Section};
use super::series::{Series, Verdict};

const LOSS: &str = "data loss when etcd and capture are killed";
const TAKEOVER: &str = "takeover by a standby";

/// Cluster size and simulated minutes, which together produce about 1,000,000 updates.
const LOG_NODES: u64 = 1000;
const LOG_MINUTES: u64 = 135;
/// Maximum change log size as a fraction of the size of etcdbrctl's files.
const LOG_MAX: f64 = 0.25;
/// A restore of `READ_BYTES` of key versions may read at most `READ_MAX` change log objects.
const READ_BYTES: f64 = 5e9;
const READ_MAX: f64 = 100.0;

/// Loads that capture must keep up with: writes per second, and writes per transaction. On two cores shared with the
/// load, etcd cannot deliver more than a few thousand transactions per second to any watcher.
const BUSY_LOADS: [(u64, u64); 3] = [(4_000, 1), (10_000, 1), (10_000, 10)];
const BUSY_SECONDS: u64 = 30;
const CORES_MAX: f64 = 0.3;
const MEMORY_MAX: u64 = 128 << 20;

/// Writes per second during the stall. Capture is frozen until it is 300,000 revisions behind and its next snapshot is
/// due (snapshots are a minute apart).
const STALL_RATE: u64 = 4_000;
const BEFORE_STALL: Duration = Duration::from_secs(5);
const STALL: Duration = Duration::from_secs(75);
const RESUMED_MAX: f64 = 1.5;
/// Value size of each put.
const PUT_BYTES: i64 = 1000;

/// Writes per second for a cluster that also has other work.
pub const STEADY_RATE: u64 = 2000;

const TAKEOVER_RATE: u64 = 200;
/// Maximum takeover time in seconds: the timeout of six flush intervals, one to notice it, and one to write.
const SILENCE_MAX: f64 = 8.0;

const LOSS_SECONDS_MAX: f64 = 2.0;
/// Timeout for a restarted capture to bring the archive up to the cluster's revision.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(120);

pub const UNDER_LOAD: Section = Section {
    title: "Continuous backup under load",
    method: "etcd, the load and `capture` share the cores. Values are 1 KB, and each run lasts 30 s. The limit is a \
             watch that discards its events. If that watch falls behind, etcd cannot deliver that transaction rate to \
             any client, and `capture` abandons its watch and takes a snapshot.",
    columns: &[
        "Load",
        "Achieved",
        "Watches abandoned",
        "CPU",
        "Memory",
        "Limit: lag of a discarding watch",
    ],
};

pub const CATCH_UP: Section = Section {
    title: "Catching up after a stall",
    method: "`capture` is frozen for 75 s under 4,000 writes/s and then resumed. Rekindle's time runs until the next \
             base backup is complete; the CPU time per core is in brackets. The peer is `etcdctl snapshot save`, and \
             the ratio is its time divided by Rekindle's. The limit is to receive, hash and write a snapshot, and to \
             write and sync the missed changes.",
    columns: &[
        "Work",
        "Revisions behind",
        "Detected after",
        "Rekindle",
        "Peer",
        "Ratio",
        "`rekindle save`",
        "Limit",
    ],
};

pub const OTHER: Section = Section {
    title: "Data loss, takeover and lag",
    method: "These runs use a flush interval of 1 s. A standby takes over after six intervals. The kill test also \
             checks that no revision reported as written is missing, \
             and that `archive verify --level proven` passes.",
    columns: &["Work", "Result"],
};

pub const LOG_SIZE: Section = Section {
    title: "Change log size",
    method: "The load is `xtask/programs/src/bin/kubernetes`. The peer is the same changes as gzipped JSON, which is \
             etcdbrctl's format. The ratio is the peer's size divided by the merged size.",
    columns: &["Work", "Key versions", "Flushed every 5 s", "Merged", "JSON", "Peer", "Ratio"],
};

/// Whether writes continue after a stalled capture resumes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Meanwhile {
    Writes,
    Rests,
}

/// Results of one load run.
#[derive(Clone, Debug)]
pub struct Load {
    per_second: f64,
    /// Latency histogram: pairs of latency in tenths of a millisecond and number of puts.
    pub took: Vec<(u64, u64)>,
    revision: i64,
}

impl Load {
    pub fn parse(printed: &str) -> Result<Self> {
        let printed: Value = serde_json::from_str(printed.trim())
            .with_context(|| format!("invalid puts output: {printed}"))?;
        let number = |name: &str| printed[name].as_f64().with_context(|| format!("{name} of puts"));
        let revision = printed["revision"].as_i64().context("revision of puts")?;
        let took = serde_json::from_value(printed["tenthsOfMs"].clone())?;
        Ok(Self { per_second: number("perSecond")?, took, revision })
    }
}

impl Bench<'_> {
    pub fn under_load(&self, found: Found<'_>) -> Result<()> {
        let mut loads = BUSY_LOADS.into_iter();
        loads.try_for_each(|(rate, together)| self.busy(rate, together).map(&mut *found))
    }

    pub fn catch_up(&self, found: Found<'_>) -> Result<()> {
        found(self.stalled(Meanwhile::Writes)?);
        self.stalled(Meanwhile::Rests).map(found)
    }

    pub fn loss_takeover_and_lag(&self, found: Found<'_>) -> Result<()> {
        found(self.loss()?);
        found(self.takeover()?);
        self.looked_at().map(found)
    }

    /// Compares the change log size for a cluster's updates with gzipped JSON. Simulated minutes run without waiting.
    pub fn kubernetes_log(&self) -> Result<Finding> {
        let path = |part: &str| self.store.kept(part).display().to_string();
        let (archive, spool, records) = (path("log"), path("log-spool"), path("log-records"));
        self.init_anew(&self.store.kept("log"))?;
        // An interrupted run leaves these files behind.
        data::remove(Path::new(&records))?;
        fs::create_dir_all(&records)?;
        let mut words = vec![
            self.programs.a_log.clone(),
            archive.clone(),
            "--kubernetes".into(),
            spool.clone(),
        ];
        for minute in 1..=LOG_MINUTES {
            self.runner.interrupt.check()?;
            let file = format!("{records}/{minute}");
            let [nodes, minute] = [LOG_NODES, minute].map(|number| number.to_string());
            let load = [&self.programs.kubernetes, "-", &nodes, &minute, &file];
            checkout::run_quietly(&mut etcd::command(&load))?;
            words.push(file);
        }
        let printed = checkout::run_quietly(&mut etcd::command(&words))?.stdout;
        let printed: Value = serde_json::from_slice(&printed)?;
        for path in [archive, spool, records] {
            data::remove(Path::new(&path))?;
        }
        let number =
            |name: &str| printed[name].as_f64().with_context(|| format!("{name} of a_log"));
        let (updates, gzipped) = (number("updates")?, number("gzippedBytes")?);
        let megabytes = |bytes: f64| format!("{:.1} MB", bytes / 1e6);
        let of_json = |share: f64| format!("{share:.2} of the gzipped JSON");
        let size = Verdict::amount(number("logBytes")? / gzipped, LOG_MAX, of_json);
        let (objects, records) = (number("logObjects")?, number("recordBytes")?);
        let read = objects * READ_BYTES / records;
        let read = Verdict::amount(read, READ_MAX, |read| {
            format!("{read:.0} objects for 5 GB of records")
        });
        Ok(Finding {
            section: &LOG_SIZE,
            cells: vec![
                format!("{LOG_NODES} nodes, {updates} updates"),
                megabytes(records),
                megabytes(number("flushedBytes")?),
                format!("{} (objects: {objects})", megabytes(number("logBytes")?)),
                megabytes(number("jsonBytes")?),
                megabytes(gzipped),
                format!("{:.2}x", gzipped / number("logBytes")?),
            ],
            verdicts: vec![size.to_string(), read.to_string()],
        })
    }

    fn busy(&self, rate: u64, together: u64) -> Result<Finding> {
        let server = self.store.empty_server()?;
        let follower = self.follow(&server, "busy", &[])?;
        let mut load = self.puts_together(&server, rate, together, BUSY_SECONDS)?;
        let used = measure::watch(follower.pid(), || load.has_ended())?;
        let load = Load::parse(&load.printed()?)?;
        let given_up = follower.printed()?.matches("catching up from a snapshot").count();
        if given_up == 0 {
            follower.stop()?;
            let last = self.newest_of("busy")?;
            ensure!(last >= load.revision, "the log ends at {last} and not at {}", load.revision);
        }
        let kept_up = Verdict {
            text: format!("the watch was given up {given_up} times (0)"),
            reached: given_up == 0,
        };
        let behind = self.drained_behind(rate, together)?;
        let cores = Verdict::amount(used.cores, CORES_MAX, |cores| format!("{cores:.2} cores"));
        let memory = Verdict::amount(used.memory as f64, MEMORY_MAX as f64, report::mebibytes);
        let each = match together {
            1 => String::new(),
            _ => format!(", {together} per transaction"),
        };
        Ok(Finding {
            section: &UNDER_LOAD,
            cells: vec![
                format!("{rate} writes/s{each}"),
                format!("{:.0} writes/s", load.per_second),
                given_up.to_string(),
                format!("{:.2} cores", used.cores),
                report::mebibytes(used.memory as f64),
                format!("{behind} revisions"),
            ],
            verdicts: [kept_up, cores, memory].map(|verdict| verdict.to_string()).into(),
        })
    }

    /// Returns how many revisions a watch that discards its events lags behind etcd under the same load.
    fn drained_behind(&self, rate: u64, together: u64) -> Result<u64> {
        let server = self.store.empty_server()?;
        let watch = self.drain(&server)?;
        let mut load = self.puts_together(&server, rate, together, BUSY_SECONDS)?;
        self.wait_until_over(&mut load)?;
        let printed = watch.printed()?;
        let last = printed.lines().last().and_then(|line| line.strip_suffix(" revisions behind"));
        Ok(last.and_then(|count| count.parse().ok()).unwrap_or_default())
    }

    /// Starts a watch that discards its events.
    pub fn drain(&self, server: &Server) -> Result<Background> {
        let words = [self.programs.drain_watch.as_str(), &server.endpoint()];
        let mut watch = Background::start(etcd::command(&words), &self.store.kept("watch.log"))?;
        watch.wait_for("watching", self.runner.interrupt)?;
        Ok(watch)
    }

    pub fn wait_until_over(&self, load: &mut Background) -> Result<()> {
        while !load.has_ended()? {
            self.runner.interrupt.check()?;
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    fn stalled(&self, meanwhile: Meanwhile) -> Result<Finding> {
        let server = self.store.empty_server()?;
        let mut follower = self.follow(&server, "stalled", &[])?;
        let load = self.puts(&server, STALL_RATE, 300)?;
        thread::sleep(BEFORE_STALL);
        follower.signal("-STOP")?;
        let before = self.revision(&server)?;
        thread::sleep(STALL);
        let load = Some(load).filter(|_| meanwhile == Meanwhile::Writes);
        let earlier = self.snapshots(&server)?;
        let behind = self.revision(&server)? - before;
        let (began, busy) = (Instant::now(), measure::busy()?);
        follower.signal("-CONT")?;
        follower.wait_for("catching up from a snapshot", self.runner.interrupt)?;
        let noticed = began.elapsed().as_secs_f64();
        // The first base backup was taken before the stall.
        follower.wait_for("consistent with the archive", self.runner.interrupt)?;
        let resumed = began.elapsed().as_secs_f64();
        // The time this would take if no core were ever idle.
        let work = (measure::busy()? - busy) / thread::available_parallelism()?.get() as f64;
        let later = self.snapshots(&server)?;
        drop(load);
        follower.stop()?;
        // Under writes, each snapshot is larger than the last, so average the times before and after.
        let [saved, saved_by_peer, received] =
            [0, 1, 2].map(|tool| f64::midpoint(earlier[tool], later[tool]));
        let least = received + self.write(behind * PUT_BYTES)?;
        let goes_on = match meanwhile {
            Meanwhile::Writes => "writes continue",
            Meanwhile::Rests => "writes have stopped",
        };
        Ok(Finding {
            section: &CATCH_UP,
            cells: vec![
                goes_on.to_owned(),
                behind.to_string(),
                format!("{noticed:.1} s"),
                format!("{resumed:.1} s ({work:.1} s)"),
                format!("{saved_by_peer:.1} s"),
                format!("{:.2}x", saved_by_peer / resumed),
                format!("{saved:.1} s"),
                format!("{least:.1} s; {:.2}x", resumed / least),
            ],
            verdicts: vec![
                Verdict::at_most(resumed / saved_by_peer, RESUMED_MAX, "of etcdctl's").to_string(),
                Verdict::at_most(resumed / saved, RESUMED_MAX, "of our own save").to_string(),
            ],
        })
    }

    /// Returns the seconds for a snapshot with `rekindle save`, with etcdctl, and for only receiving, hashing and
    /// writing it.
    fn snapshots(&self, server: &Server) -> Result<[f64; 3]> {
        let (file, endpoint) = (self.store.kept("saved.db"), server.endpoint());
        let (to, programs) = (file.display().to_string(), self.programs);
        let ours = [&*programs.rekindle, "save", &to, "--endpoints", &endpoint];
        let theirs = [&*programs.etcdctl, "snapshot", "save", &to, "--endpoints", &endpoint];
        let mut took = [0.0; 3];
        for (took, words) in
            took.iter_mut().zip([&ours[..], &theirs, &[&programs.drain, &endpoint, &to]])
        {
            *took = seconds(words)?;
            data::remove(&file)?;
        }
        Ok(took)
    }

    /// Returns the seconds needed to write and sync `bytes` bytes.
    fn write(&self, bytes: i64) -> Result<f64> {
        let file = self.store.kept("written");
        let (to, bytes) = (file.display().to_string(), bytes.to_string());
        let took = seconds(&[&self.programs.limits, "write", &to, &bytes])?;
        data::remove(&file).map(|()| took)
    }

    /// Repeatedly kills etcd and capture, and compares the cluster's last revision with the archive's.
    fn loss(&self) -> Result<Finding> {
        eprintln!("{LOSS}");
        let mut server = self.store.durable_server()?;
        let archive = self.store.kept("loss");
        self.init_anew(&archive)?;
        let (mut worst, mut before) = (0, 0);
        for kill in 0..self.request.kills {
            self.runner.interrupt.check()?;
            let mut follower =
                self.capture(&server, &archive, &["--flush-interval=1s", "-w=json"])?;
            follower.wait_for("writing to archive", self.runner.interrupt)?;
            self.wait_until_it_has("loss", self.revision(&server)?)?;
            let load = self.puts(&server, STEADY_RATE, 60)?;
            // Vary the time of the kill between two flushes.
            thread::sleep(Duration::from_millis(2000 + kill * 137 % 1000));
            follower.signal("-KILL")?;
            let acknowledged = acknowledged(&follower.printed()?).context("nothing was written")?;
            drop((follower, load));
            server = self.store.killed(server)?;
            let (written, kept) = (self.revision(&server)?, self.newest_of("loss")?);
            ensure!(kept <= written, "the log ends at {kept}, and the cluster at {written}");
            ensure!(kept >= acknowledged, "the log ends at {kept}; {acknowledged} was written");
            ensure!(kept >= before, "the log ended at {before} and now ends at {kept}");
            (worst, before) = (worst.max(written - kept), kept);
        }
        let archive = archive.display().to_string();
        let verify = [&self.programs.rekindle, "archive", "verify", &archive, "--level", "proven"];
        checkout::run_quietly(&mut etcd::command(&verify))?;
        let seconds = worst as f64 / STEADY_RATE as f64;
        let verdict = Verdict::amount(seconds, LOSS_SECONDS_MAX, |seconds| {
            format!("{seconds:.2} s of writes")
        });
        Ok(Finding {
            section: &OTHER,
            cells: vec![
                format!("{LOSS}, {} kills, {STEADY_RATE} writes/s", self.request.kills),
                format!("at most {worst} revisions ({seconds:.2} s of writes)"),
            ],
            verdicts: vec![verdict.to_string()],
        })
    }

    /// Measures takeover under load: the active capture is killed repeatedly, and a standby replaces it.
    fn takeover(&self) -> Result<Finding> {
        eprintln!("{TAKEOVER}");
        let (server, archive) = (self.store.empty_server()?, self.store.kept("takeover"));
        self.init_anew(&archive)?;
        let flags = ["--flush-interval=1s"];
        let mut writer = self.capture(&server, &archive, &flags)?;
        writer.wait_for("writing to archive", self.runner.interrupt)?;
        let _load = self.puts(&server, TAKEOVER_RATE, 600)?;
        let mut seconds = Vec::new();
        for round in 0..self.runner.runs as u64 {
            let host = beside(&archive, &format!("-{round}"));
            let mut next = self.capture_from(&host, &server, &archive, &flags)?;
            next.wait_for("standing by", self.runner.interrupt)?;
            thread::sleep(Duration::from_millis(6000 + round * 370 % 1000));
            drop(writer);
            let killed = Instant::now();
            self.wait_until_it_has("takeover", self.revision(&server)?)?;
            seconds.push(killed.elapsed().as_secs_f64());
            writer = next;
        }
        let longest = seconds.iter().copied().fold(0.0, f64::max);
        let silence = |seconds: f64| format!("{seconds:.1} s at most");
        Ok(Finding {
            section: &OTHER,
            cells: vec![
                format!("{TAKEOVER}, {TAKEOVER_RATE} writes/s"),
                format!("{} from the kill until the archive has caught up", Series::of(seconds)),
            ],
            verdicts: vec![Verdict::amount(longest, SILENCE_MAX, silence).to_string()],
        })
    }

    /// Starts a capture into a new archive and waits until it is writing.
    fn follow(&self, server: &Server, name: &str, flags: &[&str]) -> Result<Background> {
        let archive = self.store.kept(name);
        self.init_anew(&archive)?;
        let mut follower = self.capture(server, &archive, flags)?;
        follower.wait_for("writing to archive", self.runner.interrupt)?;
        Ok(follower)
    }

    /// Creates an archive, replacing any left by an earlier run.
    pub fn init_anew(&self, archive: &Path) -> Result<()> {
        remove_archive(archive)?;
        let archive = archive.display().to_string();
        let init = [&self.programs.rekindle, "archive", "init", &archive, "--unencrypted"];
        checkout::run_quietly(&mut etcd::command(&init)).map(drop)
    }

    /// Starts a capture of a server into an archive. The spool is next to the archive.
    pub fn capture(&self, server: &Server, archive: &Path, flags: &[&str]) -> Result<Background> {
        self.capture_from(archive, server, archive, flags)
    }

    /// Like `capture`, with the spool and the output log next to `host`.
    fn capture_from(
        &self,
        host: &Path,
        server: &Server,
        archive: &Path,
        flags: &[&str],
    ) -> Result<Background> {
        let mut command: Command = etcd::command(&[&self.programs.rekindle, "capture"]);
        command.args(["--endpoints", &server.endpoint()]).arg("--archive").arg(archive);
        command.arg("--spool").arg(beside(host, "-spool"));
        command.args(["--hash-check-interval", "0s"]).args(flags);
        Background::start(command, &beside(host, ".log"))
    }

    pub fn puts(&self, server: &Server, rate: u64, seconds: u64) -> Result<Background> {
        self.puts_together(server, rate, 1, seconds)
    }

    /// Like `puts`, with `together` puts per transaction.
    fn puts_together(
        &self,
        server: &Server,
        rate: u64,
        together: u64,
        seconds: u64,
    ) -> Result<Background> {
        let numbers = [rate, seconds, together].map(|number| number.to_string());
        let mut command = etcd::command(&[self.programs.puts.as_str(), &server.endpoint()]);
        command.args(numbers);
        Background::start(command, &self.store.kept("puts.log"))
    }

    /// Returns the server's current revision.
    pub fn revision(&self, server: &Server) -> Result<i64> {
        let words =
            [&self.programs.etcdctl, "--endpoints", &server.endpoint(), "get", "x", "-w=json"];
        let printed = checkout::run_quietly(&mut etcd::command(&words))?.stdout;
        let printed: Value = serde_json::from_slice(&printed)?;
        printed["header"]["revision"].as_i64().context("etcdctl printed no revision")
    }

    /// Waits until the archive has caught up to `revision`, for example after a kill.
    pub fn wait_until_it_has(&self, name: &str, revision: i64) -> Result<()> {
        let deadline = Instant::now() + CATCH_UP_WITHIN;
        while self.newest_of(name)? < revision {
            self.runner.interrupt.check()?;
            ensure!(Instant::now() < deadline, "the archive did not reach revision {revision}");
            thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Returns the newest revision that can be restored from an archive's base backups or change log.
    fn newest_of(&self, name: &str) -> Result<i64> {
        let archive = self.store.kept(name).display().to_string();
        let words = [&self.programs.rekindle, "archive", "list", "-w=json", &archive];
        let printed = checkout::run_quietly(&mut etcd::command(&words))?.stdout;
        let printed: Value = serde_json::from_slice(&printed)?;
        let ends = |list: &str, end: &str| {
            let all = printed[list].as_array().into_iter().flatten();
            all.filter_map(|it| it[end].as_i64()).max().unwrap_or_default()
        };
        Ok(ends("log", "last").max(ends("restorePoints", "revision")))
    }
}

/// Returns the last revision that capture reported as written in its JSON output.
fn acknowledged(printed: &str) -> Option<i64> {
    let lines = printed.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter_map(|line| line["archives"][0]["written"].as_i64()).max()
}

/// Runs a command and returns its duration in seconds.
fn seconds(words: &[&str]) -> Result<f64> {
    let began = Instant::now();
    checkout::run_quietly(&mut etcd::command(words))?;
    Ok(began.elapsed().as_secs_f64())
}

/// Returns a path next to an archive, for its spool or for capture's output.
fn beside(archive: &Path, part: &str) -> PathBuf {
    let mut path = archive.as_os_str().to_owned();
    path.push(part);
    path.into()
}

/// Removes an archive and its spool, if they exist.
fn remove_archive(archive: &Path) -> Result<()> {
    data::remove(archive)?;
    data::remove(&beside(archive, "-spool"))
}
