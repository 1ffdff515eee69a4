//! Measures zstd levels on the key versions of a Kubernetes cluster and of the benchmark snapshot.

use anyhow::{Context, Result, bail};
use xtask::{checkout, etcd};

use super::Bench;
use super::data;
use super::parts::Found;
use super::report::Section;
use super::rows::Programs;

pub const SECTION: Section = Section {
    title: "Compression",
    method: "Key versions are compressed in the archive's blocks at each zstd level. `dense` is the setting for merged \
             segments: level 3 with blocks of 8 MiB.",
    columns: &["Data", "Level", "Compression", "Decompression", "Ratio", "Stored bytes"],
};

const LEVELS: [&str; 5] = ["-1", "1", "3", "9", "dense"];

/// Size of the simulated Kubernetes cluster, and the number of minutes recorded.
const NODES: &str = "300";
const MINUTES: u64 = 10;

impl Bench<'_> {
    /// Measures a row for each level and load.
    pub fn levels(&self, found: Found<'_>) -> Result<()> {
        let records = self.store.kept("levels.records");
        let file = records.display().to_string();
        for minute in 0..=MINUTES {
            let words = [&self.programs.kubernetes, "-", NODES, &minute.to_string(), &file];
            checkout::run_quietly(&mut etcd::command(&words))?;
        }
        let kubernetes = lines(self.programs, &file, &LEVELS)?;
        data::remove(&records)?;
        let smallest = self.request.sizes.iter().copied().fold(f64::INFINITY, f64::min);
        let synthetic = self.store.plain(smallest)?.path.display().to_string();
        let synthetic = lines(self.programs, &synthetic, &LEVELS)?;
        let kubernetes = kubernetes.lines().map(|line| cells("Kubernetes", line));
        for row in kubernetes.chain(synthetic.lines().map(|line| cells("random values", line))) {
            found(SECTION.finding(row?));
        }
        Ok(())
    }
}

/// Converts a line of `xtask/programs/src/bin/levels.rs` into a row.
fn cells(load: &str, line: &str) -> Result<Vec<String>> {
    let words = line.split([' ', ':']);
    let figures = words.filter(|word| LEVELS.contains(word) || word.parse::<f64>().is_ok());
    let [level, packs, unpacks, ratio, bytes] = figures.collect::<Vec<_>>()[..] else {
        bail!("expected a level and four figures in: {line}");
    };
    let [packs, unpacks] = [packs, unpacks].map(|rate| format!("{rate} MB/s"));
    Ok(vec![load.into(), level.into(), packs, unpacks, format!("{ratio}x"), bytes.into()])
}

/// Returns the size of a file's key versions when compressed in pack blocks at level 1.
pub fn bytes_at_1(programs: &Programs, file: &str) -> Result<u64> {
    let printed = lines(programs, file, &["1"])?;
    let bytes = printed.trim_end().strip_suffix(" bytes").and_then(|rest| rest.rsplit(' ').next());
    bytes.and_then(|bytes| bytes.parse().ok()).with_context(|| format!("no bytes in: {printed}"))
}

fn lines(programs: &Programs, file: &str, levels: &[&str]) -> Result<String> {
    let words = [&[programs.levels.as_str(), file], levels].concat();
    let printed = checkout::run_quietly(&mut etcd::command(&words))?.stdout;
    String::from_utf8(printed).context("not UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_becomes_a_row() {
        let line = "level dense: 263 MB/s, opened at 2782 MB/s, 14.19 times smaller, 3767725 bytes";
        let row = ["x", "dense", "263 MB/s", "2782 MB/s", "14.19x", "3767725"];
        assert_eq!(cells("x", line).unwrap(), row);
        assert!(cells("x", "level 1").is_err());
    }
}
