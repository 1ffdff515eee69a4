//! Compares a base backup every minute with a gzipped snapshot every minute, under a Kubernetes workload.
//!
//! Each simulated minute runs as fast as etcd accepts the load. After each minute, rekindle takes a base backup and
//! etcdctl takes a snapshot of the same state. For a small cluster, every snapshot is gzipped. For a larger one, every
//! tenth is, and the sum is scaled.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use xtask::{checkout, etcd};

use super::Bench;
use super::data::{self, Server};
use super::levels;
use super::parts::Found;
use super::report::{Finding, Section};
use super::series::{Series, Verdict};

/// Minimum ratio of the size of sixty gzipped snapshots to the archive size.
const TIMES_SMALLER: f64 = 15.0;
/// Above this number of nodes, only some snapshots are compressed, because gzip would dominate the run time.
const NODES_GZIPPED: u64 = 100;
const GZIPPED_EACH: u64 = 10;

pub const SECTION: Section = Section {
    title: "Archive size with a base backup every minute",
    method: "The load is `xtask/programs/src/bin/kubernetes`, with a compaction every 5 minutes. Simulated minutes run \
             without waiting. The peer is one gzipped snapshot per base backup, and the ratio is its size divided by \
             the archive's. Above 100 nodes, every tenth snapshot is compressed and the sum is scaled. The limit is \
             every key version stored once, in the archive's blocks at zstd level 1.",
    columns: &[
        "Work",
        "Last snapshot",
        "First base backup",
        "Archive",
        "Peer",
        "Ratio",
        "Limit",
        "Time per save",
    ],
};

/// Results for one cluster size.
#[derive(Clone, Debug)]
pub struct Minutes {
    nodes: u64,
    minutes: u64,
    /// Size of the last snapshot.
    snapshot_bytes: u64,
    /// Total size of the archive's objects.
    archive_bytes: u64,
    /// Size of the archive after the first base backup.
    first_bytes: u64,
    /// Number of compressed snapshots, and their total compressed size.
    gzipped: (u64, u64),
    /// Lower bound: the size of every key version stored once, compressed.
    floor_bytes: u64,
    saves: Series,
}

impl Bench<'_> {
    /// Runs the benchmark for each requested cluster size.
    pub fn minutes(&self, found: Found<'_>) -> Result<()> {
        self.request.nodes.iter().try_for_each(|&nodes| self.minutes_of(nodes).map(&mut *found))
    }

    fn minutes_of(&self, nodes: u64) -> Result<Finding> {
        let path = |part| self.store.kept(part).display().to_string();
        let (archive, spool) = (path("minutes"), path("minutes-spool"));
        let records = path("minutes.records");
        let server = self.store.empty_server()?;
        let load = Load { bench: self, server: &server, nodes, records: &records };
        self.quietly(&[&self.programs.rekindle, "archive", "init", &archive, "--unencrypted"])?;
        load.minute(0)?;
        let (mut saves, mut gzipped, mut first_bytes) = (Vec::new(), (0, 0), 0);
        for minute in 1..=self.request.minutes {
            self.runner.interrupt.check()?;
            load.minute(minute)?;
            let began = Instant::now();
            let endpoint = server.endpoint();
            let save = ["save", &archive, "--spool", &spool, "--endpoints", &endpoint];
            self.quietly(&[&[self.programs.rekindle.as_str()], &save[..]].concat())?;
            saves.push(began.elapsed().as_secs_f64());
            if minute == 1 {
                first_bytes = bytes_in(Path::new(&archive))?;
            }
            if nodes <= NODES_GZIPPED || minute % GZIPPED_EACH == 1 {
                gzipped = (gzipped.0 + 1, gzipped.1 + load.gzipped_snapshot()?);
            }
        }
        let minutes = Minutes {
            nodes,
            minutes: self.request.minutes,
            snapshot_bytes: load.snapshot()?,
            archive_bytes: bytes_in(Path::new(&archive))?,
            first_bytes,
            gzipped,
            floor_bytes: levels::bytes_at_1(self.programs, &records)?,
            saves: Series::of(saves),
        };
        for path in [archive, spool, records] {
            data::remove(Path::new(&path))?;
        }
        let verdict = Verdict::at_least(minutes.ratio(), TIMES_SMALLER, "smaller than gzip");
        Ok(Finding {
            section: &SECTION,
            cells: minutes.cells(),
            verdicts: vec![verdict.to_string()],
        })
    }

    fn quietly(&self, words: &[&str]) -> Result<()> {
        checkout::run_quietly(&mut etcd::command(words)).map(drop)
    }
}

/// A simulated Kubernetes workload.
struct Load<'a> {
    bench: &'a Bench<'a>,
    server: &'a Server,
    nodes: u64,
    /// The file that records all key versions.
    records: &'a str,
}

impl Load<'_> {
    fn minute(&self, minute: u64) -> Result<()> {
        let [nodes, minute] = [self.nodes, minute].map(|number| number.to_string());
        let (program, endpoint) = (&self.bench.programs.kubernetes, self.server.endpoint());
        self.bench.quietly(&[program, &endpoint, &nodes, &minute, self.records])
    }

    /// Saves a snapshot and returns its size. The file is kept until the next snapshot.
    fn snapshot(&self) -> Result<u64> {
        let output = self.bench.store.output();
        data::remove(&output)?;
        let (file, endpoint) = (output.display().to_string(), self.server.endpoint());
        let save = ["snapshot", "save", &file, "--endpoints", &endpoint];
        self.bench.quietly(&[&[self.bench.programs.etcdctl.as_str()], &save[..]].concat())?;
        Ok(fs::metadata(&output)?.len())
    }

    /// Returns the size of a snapshot compressed at gzip's default level.
    fn gzipped_snapshot(&self) -> Result<u64> {
        self.snapshot()?;
        let mut gzip = etcd::command(&["gzip", "--stdout"]);
        gzip.stdin(File::open(self.bench.store.output())?).stdout(Stdio::piped());
        let mut child = gzip.spawn().with_context(|| checkout::missing(&gzip))?;
        let mut packed = child.stdout.take().context("gzip has no stdout")?;
        let bytes = io::copy(&mut packed, &mut io::sink())?;
        ensure!(child.wait()?.success(), "gzip failed");
        Ok(bytes)
    }
}

/// Bytes of all files in a folder.
fn bytes_in(folder: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        bytes += match entry.file_type()?.is_dir() {
            true => bytes_in(&entry.path())?,
            false => entry.metadata()?.len(),
        };
    }
    Ok(bytes)
}

impl Minutes {
    /// Bytes of one gzipped snapshot per minute, scaled from those that were compressed.
    fn gzipped_bytes(&self) -> f64 {
        let (count, bytes) = self.gzipped;
        bytes as f64 / count as f64 * self.minutes as f64
    }

    /// How many times smaller the archive is than the gzipped snapshots.
    fn ratio(&self) -> f64 {
        self.gzipped_bytes() / self.archive_bytes as f64
    }

    /// The row of [`SECTION`].
    pub fn cells(&self) -> Vec<String> {
        let above = self.archive_bytes as f64 / self.floor_bytes as f64;
        vec![
            format!("{} nodes, {} base backups", self.nodes, self.minutes),
            megabytes(self.snapshot_bytes as f64),
            megabytes(self.first_bytes as f64),
            megabytes(self.archive_bytes as f64),
            megabytes(self.gzipped_bytes()),
            format!("{:.2}x", self.ratio()),
            format!("{}; {above:.2}x", megabytes(self.floor_bytes as f64)),
            self.saves.to_string(),
        ]
    }
}

fn megabytes(bytes: f64) -> String {
    format!("{:.1} MB", bytes / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::report::table_row;

    #[test]
    fn minutes_are_held_against_gzip_and_the_floor() {
        let minutes = Minutes {
            nodes: 1000,
            minutes: 60,
            snapshot_bytes: 200_000_000,
            archive_bytes: 100_000_000,
            first_bytes: 20_000_000,
            gzipped: (6, 180_000_000),
            floor_bytes: 80_000_000,
            saves: Series::of(vec![1.0]),
        };
        let row = "| 1000 nodes, 60 base backups | 200.0 MB | 20.0 MB | 100.0 MB | 1800.0 MB | 18.00x \
                   | 80.0 MB; 1.25x | 1.00 s |\n";
        assert_eq!(table_row(&minutes.cells()), row);
    }
}
