//! Benchmarks rekindle and the peer (etcd's own tools) in turn, on the same files.
//!
//! Times cover whole processes, from start to exit. Between runs, all writes are flushed and the output is removed. The
//! first run of each job is a warm-up and is not counted.

mod archive_rows;
mod archives;
mod cost;
mod data;
mod follow;
mod full_size;
mod gateway;
mod hash_checks;
mod importing;
mod levels;
mod looked_at;
mod looking;
mod machine;
mod many_clusters;
mod measure;
mod minio;
mod minutes;
mod overhead;
mod report;
mod requests;
mod resident;
mod rows;
mod runner;
mod salvage;
mod series;
mod targets;
mod undo;
mod week;

use std::cell::Cell;
use std::fs;
use std::path::{self, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use lexopt::{Arg, Parser, ValueExt};
use xtask::etcd::Site;
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use crate::Command;
use data::{Snapshot, Store};
use minutes::Minutes;
use report::Finding;
use rows::{Maker, Programs, Row};
use runner::{Outcome, Runner};

pub const COMMAND: Command = Command {
    name: "bench",
    help: "
Usage: cargo xtask bench [--sizes GB,...] [--nodes N,...] [--minutes N] [--runs N]
                         [--kills N] [--only PART]... [--rekindle FILE] [--examples DIR] [--write]

Runs rekindle and etcd's own etcdutl and etcdctl in turn, and prints the median, minimum and maximum
times. Comparisons with the targets go to standard error.
  --sizes   Database sizes in GB at which the cost per GB is measured (default: 0.1,0.4,1.6).
            The comparison with etcd's tools uses 1.6 if it is listed, otherwise the largest size.
  --nodes   Kubernetes cluster sizes for the test with a base backup every minute (default: 100,1000,5000)
  --minutes Number of simulated minutes in that test, run without waiting (default: 60)
  --runs    Number of timed runs, after one warm-up run (default: 5)
  --kills   Number of times capture is killed together with its etcd (default: 100)
  --only    Run only the rows whose name contains PART
  --rekindle
            Measure this binary instead of building one
  --examples
            Use the example programs in DIR instead of building them
  --write   Write the results to docs/internals/benchmarks.md

--only 'hash checks', 'S3 requests', 'capture memory' and 'many clusters' each take about five to seven
minutes, and need no example programs. --only salvage and 'full size' need only the example `fill`.

A real etcd writes the test data once. Data and outputs are stored in $REKINDLE_BENCH, or by default in
$XDG_CACHE_HOME/rekindle/bench or ~/.cache/rekindle/bench. The data takes about 13 GB, and up to 40 GB
during a run. A full run takes two to four hours and requires an otherwise idle machine.",
    run,
};

/// The pinned etcd release used for the peer tools and the servers.
const PEER: &str = "etcd-3.6";

/// Database size in GB for the comparison with the peer.
const TABLE_SIZE: f64 = 1.6;

/// The benchmarks that run without the others, and need few example programs or none.
const OVERHEAD: [&str; 8] = [
    full_size::NAME,
    many_clusters::NAME,
    hash_checks::NAME,
    requests::NAME,
    resident::NAME,
    salvage::NAME,
    undo::NAME,
    week::NAME,
];

const BENCHMARKS: &str = "docs/internals/benchmarks.md";

/// The parsed command-line options.
#[derive(Debug, PartialEq)]
struct Request {
    sizes: Vec<f64>,
    nodes: Vec<u64>,
    minutes: u64,
    runs: usize,
    kills: u64,
    only: Vec<String>,
    rekindle: Option<PathBuf>,
    examples: Option<PathBuf>,
    write: bool,
}

impl Request {
    /// Whether `--only` names nothing but benchmarks in `OVERHEAD`.
    fn is_overhead_only(&self) -> bool {
        !self.only.is_empty() && self.only.iter().all(|part| OVERHEAD.contains(&part.as_str()))
    }
}

fn run(args: Parser) -> Result<ExitCode> {
    let request = parse(args)?;
    let interrupt = Interrupt::listen()?;
    let programs = programs(&request)?;
    let store = Store::open(&programs, &interrupt)?;
    let runner = Runner {
        store: &store,
        interrupt: &interrupt,
        runs: request.runs,
        etcd: programs.etcd.clone().into(),
    };
    if let Some(warning) = machine::warning() {
        eprintln!("warning: {warning}");
    }
    let failures = Cell::new(0);
    let bench = Bench { request: &request, programs: &programs, store: &store, runner, failures };
    let text = bench.run()?;
    println!("{text}");
    let failures = bench.failures.get();
    ensure!(failures == 0, "benchmarks that failed: {failures}; the results above are incomplete");
    if request.write {
        fs::write(checkout::root().join(BENCHMARKS), text)
            .with_context(|| format!("cannot write {BENCHMARKS}"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn parse(mut args: Parser) -> Result<Request> {
    let sizes = vec![0.1, 0.4, TABLE_SIZE];
    let nodes = vec![100, 1000, 5000];
    let only = Vec::new();
    let mut request = Request {
        sizes,
        nodes,
        minutes: 60,
        runs: 5,
        kills: 100,
        only,
        rekindle: None,
        examples: None,
        write: false,
    };
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("sizes") => request.sizes = sizes_of(&args.value()?.string()?)?,
            Arg::Long("nodes") => request.nodes = nodes_of(&args.value()?.string()?)?,
            Arg::Long("minutes") => request.minutes = args.value()?.parse()?,
            Arg::Long("runs") => request.runs = args.value()?.parse()?,
            Arg::Long("kills") => request.kills = args.value()?.parse()?,
            Arg::Long("only") => request.only.push(args.value()?.string()?),
            Arg::Long("rekindle") => request.rekindle = Some(path::absolute(args.value()?)?),
            Arg::Long("examples") => request.examples = Some(path::absolute(args.value()?)?),
            Arg::Long("write") => request.write = true,
            other => return Err(other.unexpected().into()),
        }
    }
    ensure!(request.runs > 0, "--runs takes a number from 1");
    ensure!(request.minutes > 0, "--minutes takes a number from 1");
    if request.write && !request.only.is_empty() {
        bail!("--write takes everything: leave --only out");
    }
    Ok(request)
}

fn sizes_of(text: &str) -> Result<Vec<f64>> {
    let size = |part: &str| -> Option<f64> {
        part.trim().parse().ok().filter(|size| (0.01..=10.0).contains(size))
    };
    let sizes = text.split(',').map(size).collect::<Option<Vec<f64>>>();
    sizes.with_context(|| format!("--sizes {text}: expected numbers from 0.01 to 10, in GB"))
}

fn nodes_of(text: &str) -> Result<Vec<u64>> {
    let number = |part: &str| part.trim().parse().ok().filter(|nodes| (1..=10_000).contains(nodes));
    let nodes = text.split(',').map(number).collect::<Option<Vec<u64>>>();
    nodes.with_context(|| format!("--nodes {text}: expected numbers from 1 to 10000"))
}

fn programs(request: &Request) -> Result<Programs> {
    let tools = tools::folder(PEER)?;
    let needs = |part: &str| request.only.iter().any(|only| only == part);
    let is_unused = |name: &str| match name {
        "fill" if needs(salvage::NAME) || needs(full_size::NAME) => false,
        "kubernetes" | "a_log" if needs(undo::NAME) || needs(week::NAME) => false,
        _ => request.is_overhead_only(),
    };
    let example = |package, name: &str| -> Result<String> {
        let path = match &request.examples {
            Some(directory) => directory.join(name),
            None if is_unused(name) => PathBuf::new(),
            None => checkout::build_example(package, name)?,
        };
        Ok(path.display().to_string())
    };
    let rekindle = request.rekindle.clone().map_or_else(checkout::build_rekindle, Ok)?;
    let tool = |name| tools.join(name).display().to_string();
    Ok(Programs {
        limits: example("rekindle-datadir", "limits")?,
        drain: example("rekindle-client", "drain")?,
        fill: example("rekindle-client", "fill")?,
        churn: example("rekindle-client", "churn")?,
        kubernetes: example("rekindle-client", "kubernetes")?,
        levels: example("rekindle-archive", "levels")?,
        changes: example("rekindle-import", "changes")?,
        many_bases: example("rekindle-archive", "many_bases")?,
        a_log: example("rekindle-archive", "a_log")?,
        puts: example("rekindle-client", "puts")?,
        drain_watch: example("rekindle-client", "drain_watch")?,
        etcd: tool("etcd"),
        etcdctl: tool("etcdctl"),
        etcdutl: tool("etcdutl"),
        rekindle: rekindle.display().to_string(),
    })
}

struct Bench<'a> {
    request: &'a Request,
    programs: &'a Programs,
    store: &'a Store<'a>,
    runner: Runner<'a>,
    failures: Cell<usize>,
}

impl Bench<'_> {
    /// Reports a failed benchmark and continues, so that one failure does not discard hours of other results.
    fn part<T: Default>(&self, result: Result<T>) -> Result<T> {
        self.runner.interrupt.check()?;
        Ok(result.unwrap_or_else(|error| {
            eprintln!("error: {error:#}");
            self.failures.set(self.failures.get() + 1);
            T::default()
        }))
    }

    fn run(&self) -> Result<String> {
        let size = table_size(&self.request.sizes);
        if self.request.is_overhead_only() {
            return Ok(report::findings(&self.overhead(size)?).join("\n"));
        }
        // These come first, because the largest of them needs the most free space.
        let overhead = self.overhead(size)?;
        let source = self.store.plain(size)?;
        let restored = self.runner.restored_bytes(&self.maker(&source).restore())?;
        let mut outcomes = self.part(self.table(&source, size, restored))?;
        let archives = self.part(self.archives(&source))?;
        outcomes.extend(archives.outcomes);
        outcomes.extend(self.part(self.looking(&source, size))?);
        outcomes.extend(self.part(self.importing())?);
        let followed = [self.following(&source)?, overhead].concat();
        let (minutes, levels) = (self.part(self.minutes())?, self.part(self.levels())?);
        let requests = archives.requests;
        let table = Table { source, restored, outcomes, requests, followed, minutes, levels };
        let mut points = Vec::new();
        // The page gives each figure once, and the first table has those of its own size.
        for other in self.request.sizes.iter().filter(|other| **other != size) {
            points.extend(self.part(self.points(*other))?);
        }
        let peer = format!("etcd, etcdctl and etcdutl {}", tools::version(PEER)?);
        Ok(self.text(&table, &mut points, &machine::describe(&peer)?))
    }

    /// Runs the requested benchmarks of `OVERHEAD`.
    fn overhead(&self, size: f64) -> Result<Vec<Finding>> {
        let mut findings = Vec::new();
        let mut found = |finding: Finding| {
            eprintln!("{finding}");
            findings.push(finding);
        };
        if self.wants(week::NAME) {
            self.part(self.week(&mut found))?;
        }
        if self.wants(many_clusters::NAME) {
            self.part(self.many_clusters().map(&mut found))?;
        }
        if self.wants(full_size::NAME) {
            self.part(self.full_size(size, &mut found))?;
        }
        if self.wants(hash_checks::NAME) {
            self.part(self.hash_checks(size, &mut found))?;
        }
        if self.wants(requests::NAME) {
            self.part(self.s3_requests().map(Vec::from))?.into_iter().for_each(&mut found);
        }
        if self.wants(resident::NAME) {
            for puts_per_transaction in resident::TRANSACTION_SIZES {
                self.part(self.resident_memory(puts_per_transaction).map(&mut found))?;
            }
        }
        if self.wants(salvage::NAME) {
            self.part(self.salvage(size, &mut found))?;
        }
        if self.wants(undo::NAME) {
            self.part(self.undo(&mut found))?;
        }
        Ok(findings)
    }

    fn maker<'b>(&'b self, snapshot: &'b Snapshot) -> Maker<'b> {
        Maker { programs: self.programs, snapshot, output: self.store.output() }
    }

    /// Runs all comparisons with the peer at one database size.
    fn table(&self, snapshot: &Snapshot, size: f64, restored: u64) -> Result<Vec<Outcome>> {
        let maker = self.maker(snapshot);
        let members = Site::find(["a", "b", "c"])?;
        let [site] = Site::find(["default"])?;
        let mut outcomes = self.measure([
            maker.restore(),
            maker.restore_bumped(),
            maker.restore_cold(),
            maker.restore_unhashed(restored),
            maker.restore_members(&members),
            maker.restore_and_boot(&site),
            maker.status(),
        ])?;
        outcomes.extend(self.hashkv(snapshot, "never compacted", 5.0)?);
        if self.wants("hashkv, compacted") {
            let compacted = self.store.compacted(size)?;
            outcomes.extend(self.hashkv(&compacted, "compacted", 4.0)?);
        }
        if self.wants(&maker.save("").name) {
            let server = self.store.server(snapshot)?;
            let endpoint = server.endpoint();
            outcomes.extend(self.measure([maker.save(&endpoint), maker.least_save(&endpoint)])?);
        }
        Ok(outcomes)
    }

    fn hashkv(&self, snapshot: &Snapshot, kind: &str, faster: f64) -> Result<Vec<Outcome>> {
        let row = |copy: &_| self.maker(snapshot).hashkv(copy, kind, faster);
        if !self.wants(&row(&snapshot.path).name) {
            return Ok(Vec::new());
        }
        let copy = self.store.copy(snapshot)?;
        let outcomes = self.measure([row(&copy)]);
        data::remove(&copy)?;
        outcomes
    }

    /// Measures one database size for the scaling table.
    fn points(&self, size: f64) -> Result<Vec<(f64, Outcome)>> {
        let only = &self.request.only;
        if !only.is_empty() && !only.iter().any(|part| part.contains("linear")) {
            return Ok(Vec::new());
        }
        let label = size.to_string();
        let snapshot = self.store.plain(size)?;
        let maker = self.maker(&snapshot);
        let rows = [maker.restore(), maker.status()];
        let mut outcomes = self.measure(rows.map(|row| row.into_point(&label)))?;
        // Keep the copy only while it is needed, so that it does not take page cache from other runs.
        let copy = self.store.copy(&snapshot)?;
        let row = maker.hashkv(&copy, "never compacted", 0.0);
        outcomes.extend(self.measure([row.into_point(&label)])?);
        data::remove(&copy)?;
        let server = self.store.server(&snapshot)?;
        outcomes.extend(self.measure([maker.save(&server.endpoint()).into_point(&label)])?);
        let gigabytes = snapshot.bytes as f64 / 1e9;
        Ok(outcomes.into_iter().map(|outcome| (gigabytes, outcome)).collect())
    }

    fn measure(&self, rows: impl IntoIterator<Item = Row>) -> Result<Vec<Outcome>> {
        let wanted = rows.into_iter().filter(|row| self.wants(&row.name));
        wanted.filter_map(|row| self.part(self.runner.run(row).map(Some)).transpose()).collect()
    }

    fn wants(&self, name: &str) -> bool {
        let only = &self.request.only;
        only.is_empty() || only.iter().any(|part| name.contains(part.as_str()))
    }

    fn text(&self, table: &Table, points: &mut [(f64, Outcome)], setting: &[String]) -> String {
        let work = |outcome: &Outcome| outcome.row.name.split_once(": ").map(|(_, w)| w.to_owned());
        points.sort_by_key(|(_, outcome)| work(outcome));
        let gigabytes = table.source.bytes as f64 / 1e9;
        let command = std::env::args().skip(1).collect::<Vec<_>>().join(" ");
        let run = [
            format!("Command: `cargo xtask {command}`"),
            format!("Timed runs: {}", self.request.runs),
            format!("Database: {} keys of 2 KB, {gigabytes:.2} GB", table.source.keys),
        ];
        let size = report::restored_size(table.restored, table.source.bytes);
        let mut sections = vec![
            report::METHOD.to_owned(),
            run.iter().chain(setting).map(|line| format!("- {line}\n")).collect(),
        ];
        sections.extend(report::times(&table.outcomes));
        sections.extend([
            report::memory(&table.outcomes),
            report::SIZES.render([size].into_iter().chain(table.requests.clone())),
            report::explanations(&table.outcomes),
            report::scaling(points),
        ]);
        sections.extend(report::findings(&table.followed));
        sections.extend([
            minutes::SECTION.render(table.minutes.iter().map(Minutes::cells)),
            levels::SECTION.render(table.levels.clone()),
            report::RECORDED.to_owned(),
        ]);
        sections.retain(|section| !section.is_empty());
        sections.iter().map(|section| section.trim_end()).collect::<Vec<_>>().join("\n\n") + "\n"
    }
}

/// Results at the database size used for the comparison with the peer.
struct Table {
    source: Snapshot,
    /// Size of the restored database in bytes.
    restored: u64,
    outcomes: Vec<Outcome>,
    requests: Vec<Vec<String>>,
    followed: Vec<Finding>,
    minutes: Vec<Minutes>,
    levels: Vec<Vec<String>>,
}

/// Selects the database size for the comparison with the peer.
fn table_size(sizes: &[f64]) -> f64 {
    let largest = sizes.iter().copied().fold(0.0, f64::max);
    if sizes.contains(&TABLE_SIZE) { TABLE_SIZE } else { largest }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_request(args: &[&str], expected: Result<Request, &str>) {
        match (parse(Parser::from_args(args)), expected) {
            (Ok(found), Ok(expected)) => assert_eq!(found, expected),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (found, _) => panic!("{args:?}: {found:?}"),
        }
    }

    #[test]
    fn requests_are_read() {
        let request = |sizes: &[f64], runs, only: &[&str], write| Request {
            sizes: sizes.to_vec(),
            nodes: vec![100, 1000, 5000],
            minutes: 60,
            runs,
            kills: 100,
            only: only.iter().map(|&part| part.to_owned()).collect(),
            rekindle: None,
            examples: None,
            write,
        };
        check_request(&[], Ok(request(&[0.1, 0.4, 1.6], 5, &[], false)));
        check_request(
            &["--sizes", "0.1,2", "--runs", "2", "--only", "save", "--only=boot"],
            Ok(request(&[0.1, 2.0], 2, &["save", "boot"], false)),
        );
        let clusters = Request { nodes: vec![20, 3], minutes: 6, ..request(&[1.6], 5, &[], false) };
        check_request(&["--sizes", "1.6", "--nodes", "20,3", "--minutes", "6"], Ok(clusters));
        check_request(&["--nodes", "0"], Err("from 1 to 10000"));
        check_request(&["--minutes", "0"], Err("from 1"));
        check_request(&["--sizes", "x"], Err("--sizes x: expected numbers"));
        check_request(&["--sizes", "100"], Err("from 0.01 to 10"));
        check_request(&["--runs", "0"], Err("from 1"));
        check_request(&["--write", "--only", "save"], Err("leave --only out"));
    }

    #[test]
    fn the_peer_is_met_at_one_size() {
        assert_eq!(table_size(&[0.1, 1.6, 6.0]), 1.6);
        assert_eq!(table_size(&[0.1, 0.4]), 0.4);
    }
}
