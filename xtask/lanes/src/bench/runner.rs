//! Runs the jobs of a row in turn, so that background load affects all of them equally.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask::etcd::Etcd;
use xtask::interrupt::Interrupt;
use xtask::{checkout, etcd};

use super::data::{self, Store};
use super::measure;
use super::rows::{Input, Job, Row, Who};
use super::series::Series;
use super::targets;

/// Timeout for etcd to start on a restored database.
const BOOT_WITHIN: Duration = Duration::from_secs(120);

/// Results of one row.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub row: Row,
    /// Times of each job, in row order.
    pub times: Vec<Series>,
    /// Average busy cores during each job's last run, including any server.
    pub cores: Vec<f64>,
    /// Peak anonymous memory in bytes, for Rekindle and the peer.
    pub memory: Vec<(Who, u64)>,
    /// Rekindle's stdout in its last run.
    pub printed: String,
}

impl Outcome {
    pub fn time(&self, wanted: impl Fn(Who) -> bool) -> Option<&Series> {
        let at = self.row.jobs.iter().position(|job| wanted(job.who))?;
        self.times.get(at)
    }

    /// Returns the name and times of the row's reference job.
    pub fn reference(&self) -> Option<(&'static str, &Series)> {
        self.row.jobs.iter().zip(&self.times).find_map(|(job, series)| match job.who {
            Who::Reference(name) => Some((name, series)),
            _ => None,
        })
    }

    pub fn memory(&self, wanted: Who) -> Option<u64> {
        self.memory.iter().find(|(who, _)| *who == wanted).map(|(_, peak)| *peak)
    }
}

/// One run.
struct Run {
    seconds: f64,
    cores: f64,
    /// Stdout of the job's last command.
    printed: String,
}

/// Runs rows.
pub struct Runner<'a> {
    pub store: &'a Store<'a>,
    pub interrupt: &'a Interrupt,
    /// Timed runs of each job, after one that only warms up.
    pub runs: usize,
    pub etcd: PathBuf,
}

impl Runner<'_> {
    pub fn run(&self, row: Row) -> Result<Outcome> {
        eprintln!("{}", row.name);
        let mut printed = String::new();
        let mut seconds: Vec<Vec<f64>> = vec![Vec::new(); row.jobs.len()];
        let mut cores = vec![0.0; row.jobs.len()];
        for round in 0..=self.runs {
            let mut outputs = Vec::new();
            for (number, job) in row.jobs.iter().enumerate() {
                if job.once && round != self.runs {
                    continue;
                }
                let run = self.time(job)?;
                eprintln!("  {:<24} {:>7.3} s{}", label(job.who), run.seconds, warmed_up(round));
                if round > 0 {
                    seconds[number].push(run.seconds);
                }
                cores[number] = run.cores;
                if job.who == Who::Us {
                    printed.clone_from(&run.printed);
                }
                if job.who == Who::Us || job.who == Who::Peer {
                    outputs.push(run.printed);
                }
            }
            ensure!(
                !row.same_output || outputs.iter().all(|output| *output == outputs[0]),
                "{}: the outputs of rekindle and the peer differ: {outputs:?}",
                row.name
            );
        }
        let memory = self.memory(&row)?;
        let times = seconds.into_iter().map(Series::of).collect();
        let outcome = Outcome { times, cores, memory, row, printed };
        targets::verdicts(&outcome).iter().for_each(|verdict| eprintln!("  {verdict}"));
        Ok(outcome)
    }

    fn time(&self, job: &Job) -> Result<Run> {
        self.prepare(job)?;
        let busy = measure::busy()?;
        let began = Instant::now();
        // Keep the server alive so that stopping it is not timed.
        let (printed, _server) = self.play(job)?;
        let seconds = began.elapsed().as_secs_f64();
        Ok(Run { seconds, cores: (measure::busy()? - busy) / seconds, printed })
    }

    /// Runs a job. Returns the stdout of its last command and the server that it started, if any.
    fn play(&self, job: &Job) -> Result<(String, Option<Etcd>)> {
        let mut output = String::new();
        for line in &job.lines {
            let printed = checkout::run_quietly(&mut etcd::command(line))?.stdout;
            // A value may be any bytes.
            output = String::from_utf8_lossy(&printed).trim().to_owned();
        }
        let Some(site) = &job.boots else { return Ok((output, None)) };
        let out = self.store.output();
        let mut words = vec![self.etcd.display().to_string()];
        words.extend(site.arguments(&out.display().to_string()));
        // The default election takes 0.1 to 1 s at random, which would hide the difference.
        words.extend(["--heartbeat-interval=10", "--election-timeout=50"].map(str::to_owned));
        let log = out.with_extension("log");
        let mut server = Etcd::start(site, etcd::command(&words), &log)?;
        server.wait_until_healthy(BOOT_WITHIN, self.interrupt)?;
        server.put()?;
        Ok((output, Some(server)))
    }

    fn prepare(&self, job: &Job) -> Result<()> {
        self.interrupt.check()?;
        data::remove(&self.store.output())?;
        for line in &job.before {
            checkout::run_quietly(&mut etcd::command(line))?;
        }
        measure::settle()?;
        match &job.input {
            Input::None => Ok(()),
            Input::InPageCache(path) => measure::warm(path),
            Input::NotInPageCache(path) => measure::cool(path),
        }
    }

    /// Measures the peak memory of Rekindle and the peer. This uses separate runs because sampling costs time.
    fn memory(&self, row: &Row) -> Result<Vec<(Who, u64)>> {
        let mut peaks = Vec::new();
        for job in row.jobs.iter().filter(|_| row.memory_max.is_some()) {
            let line = job.lines.first().context("the job has no command")?;
            if matches!(job.who, Who::Us | Who::Peer) {
                self.prepare(job)?;
                let peak = measure::peak_memory(etcd::command(line), measure::LOOK_OFTEN)?;
                eprintln!("  {:<24} {:>7.1} MiB", label(job.who), peak as f64 / 1_048_576.0);
                peaks.push((job.who, peak));
            }
        }
        Ok(peaks)
    }

    /// Runs a row's Rekindle job once.
    pub fn once(&self, row: &Row) -> Result<()> {
        let job = row.jobs.first().context("the row has no job")?;
        self.time(job).map(drop)
    }

    /// Returns the size of the database that Rekindle restores. No etcd is started, because it would grow the file.
    pub fn restored_bytes(&self, restore: &Row) -> Result<u64> {
        let job = restore.jobs.first().context("the row has no job")?;
        self.time(&Job { boots: None, ..job.clone() })?;
        let db: &Path = &self.store.output().join("member/snap/db");
        Ok(db.metadata().with_context(|| format!("no {}", db.display()))?.len())
    }
}

fn label(who: Who) -> &'static str {
    match who {
        Who::Us => "rekindle",
        Who::Peer => "etcd's own tool",
        Who::Reference(name) => name,
    }
}

fn warmed_up(round: usize) -> &'static str {
    if round == 0 { " (warming up)" } else { "" }
}
