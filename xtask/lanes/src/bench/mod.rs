//! Benchmarks rekindle and the peer (etcd's own tools) in turn, on the same files.
//!
//! Times cover whole processes, from start to exit. Between runs, all writes are flushed and the output is removed. The
//! first run of each job is a warm-up and is not counted.

mod archive_rows;
mod archives;
mod cost;
mod dashboard;
mod data;
mod distant;
mod follow;
mod full_size;
mod gateway;
mod hash_checks;
mod importing;
mod levels;
mod long_log;
mod looked_at;
mod looking;
mod machine;
mod many_clusters;
mod measure;
mod minio;
mod minutes;
mod overhead;
mod page;
mod parts;
mod rate;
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

use anyhow::{Context, Result, ensure};
use lexopt::{Arg, Parser, ValueExt};
use xtask::etcd::Site;
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use crate::Command;
use data::{Snapshot, Store};
use page::Measured;
use parts::{Found, PARTS, Part};
use report::Finding;
use rows::{Maker, Programs, Row};
use runner::{Outcome, Runner};

pub const COMMAND: Command = Command {
    name: "bench",
    help: "
Usage: cargo xtask bench [--sizes GB,...] [--nodes N,...] [--minutes N] [--runs N]
                         [--kills N] [--only PART]... [--row TEXT]...
                         [--rekindle FILE] [--programs DIR] [--write]

Runs rekindle and etcd's own etcdutl and etcdctl in turn, and prints the median, minimum and maximum
times. Comparisons with the targets go to standard error.
  --sizes   Database sizes in GB at which the cost per GB is measured (default: 0.1,0.4,1.6).
            The comparison with etcd's tools uses 1.6 if it is listed, otherwise the largest size.
  --nodes   Kubernetes cluster sizes for the test with a base backup every minute (default: 100,1000,5000)
  --minutes Number of simulated minutes in that test, run without waiting (default: 60)
  --runs    Number of timed runs, after one warm-up run (default: 5)
  --kills   Number of times capture is killed together with its etcd (default: 100)
  --only    Run only this part
  --row     Run only those rows of the part `commands` whose name contains TEXT
  --rekindle
            Measure this binary instead of building one
  --programs
            Use the programs in DIR instead of building them
  --write   Replace each part in docs/internals/benchmarks.md as soon as it has succeeded. The page
            names the checkout's commit, so build --rekindle and --programs from that commit.

The parts are: commands, scaling, 'long log', 'long import', 'capture load', catch-up, 'write latency',
'data loss', 'log size', 'busy week', 'distant storage', 'many clusters', dashboard, 'full size', 'hash checks',
'S3 requests', 'capture memory', salvage, undo, 'archive size' and compression. The dashboard requires
Debian's chromium and chromium-driver, and installs them if run as root.

Snapshots and the busy week are written once. Data and outputs are stored in $REKINDLE_BENCH, or by default in
$XDG_CACHE_HOME/rekindle/bench or ~/.cache/rekindle/bench. The data takes about 13 GB, and up to 40 GB
during a run. A full run takes two to four hours and requires an otherwise idle machine.",
    run,
};

/// The pinned etcd release used for the peer tools and the servers.
const PEER: &str = "etcd-3.6";

/// Database size in GB for the comparison with the peer.
const TABLE_SIZE: f64 = 1.6;

/// The parsed command-line options.
#[derive(Debug, PartialEq)]
struct Request {
    sizes: Vec<f64>,
    nodes: Vec<u64>,
    minutes: u64,
    runs: usize,
    kills: u64,
    only: Vec<String>,
    rows: Vec<String>,
    rekindle: Option<PathBuf>,
    programs: Option<PathBuf>,
    write: bool,
}

impl Request {
    /// The parts to run, in order.
    fn parts(&self) -> Vec<&'static Part> {
        let is_wanted =
            |part: &&Part| self.only.is_empty() || self.only.iter().any(|it| it == part.name);
        let mut parts: Vec<_> = PARTS.iter().filter(is_wanted).collect();
        // It needs the most free space, so it runs before other parts have cached their data.
        parts.sort_by_key(|part| part.name != full_size::NAME);
        parts
    }
}

fn run(args: Parser) -> Result<ExitCode> {
    let request = parse(args)?;
    let interrupt = Interrupt::listen()?;
    let setting = machine::describe(&tools::version(PEER)?)?;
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
    for part in request.parts() {
        bench.run(part, &setting)?;
    }
    let failures = bench.failures.get();
    ensure!(
        failures == 0,
        "benchmarks that failed: {failures}; their parts are incomplete and were not written"
    );
    Ok(ExitCode::SUCCESS)
}

fn parse(mut args: Parser) -> Result<Request> {
    let sizes = vec![0.1, 0.4, TABLE_SIZE];
    let nodes = vec![100, 1000, 5000];
    let mut request = Request {
        sizes,
        nodes,
        minutes: 60,
        runs: 5,
        kills: 100,
        only: Vec::new(),
        rows: Vec::new(),
        rekindle: None,
        programs: None,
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
            Arg::Long("row") => request.rows.push(args.value()?.string()?),
            Arg::Long("rekindle") => request.rekindle = Some(path::absolute(args.value()?)?),
            Arg::Long("programs") => request.programs = Some(path::absolute(args.value()?)?),
            Arg::Long("write") => request.write = true,
            other => return Err(other.unexpected().into()),
        }
    }
    ensure!(request.runs > 0, "--runs takes a number from 1");
    ensure!(request.minutes > 0, "--minutes takes a number from 1");
    if !request.rows.is_empty() {
        ensure!(!request.write, "--write replaces whole parts: leave --row out");
        request.only.push(parts::COMMANDS.to_owned());
    }
    let has_table_size = request.sizes.contains(&TABLE_SIZE);
    ensure!(has_table_size || !request.write, "--write requires {TABLE_SIZE} among the --sizes");
    for name in &request.only {
        let is_known = PARTS.iter().any(|part| part.name == name);
        ensure!(is_known, "--only {name}: no such part; `cargo xtask bench --help` lists them");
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
    let parts = request.parts();
    let program = |name: &str| -> Result<String> {
        if !parts.iter().any(|part| part.programs.contains(&name)) {
            return Ok(String::new());
        }
        let path = match &request.programs {
            Some(directory) => directory.join(name),
            None => checkout::build_program(name)?,
        };
        ensure!(path.exists(), "the program {} does not exist", path.display());
        Ok(path.display().to_string())
    };
    let rekindle = request.rekindle.clone().map_or_else(checkout::build_rekindle, Ok)?;
    let tool = |name| tools.join(name).display().to_string();
    Ok(Programs {
        limits: program("limits")?,
        drain: program("drain")?,
        fill: program("fill")?,
        churn: program("churn")?,
        kubernetes: program("kubernetes")?,
        levels: program("levels")?,
        changes: program("changes")?,
        many_bases: program("many_bases")?,
        a_log: program("a_log")?,
        puts: program("puts")?,
        drain_watch: program("drain_watch")?,
        fleet: program("fleet")?,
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
    fn or_report<T: Default>(&self, result: Result<T>) -> Result<T> {
        self.runner.interrupt.check()?;
        Ok(result.unwrap_or_else(|error| {
            eprintln!("error: {error:#}");
            self.failures.set(self.failures.get() + 1);
            T::default()
        }))
    }

    /// Runs a part and prints its sections. With `--write`, they replace those of the page unless
    /// a benchmark has failed.
    fn run(&self, part: &Part, setting: &str) -> Result<()> {
        eprintln!("{}", part.name);
        let (failures, mut findings) = (self.failures.get(), Vec::new());
        self.or_report((part.run)(self, &mut |finding: Finding| {
            eprintln!("{finding}");
            findings.push(finding);
        }))?;
        self.store.clear_work()?;
        let measured = Measured { part, findings: &findings, runs: self.request.runs, setting };
        for text in part.sections.iter().filter_map(|section| measured.render(section)) {
            println!("{text}\n");
        }
        if self.request.write && self.failures.get() == failures {
            let path = checkout::root().join(page::PATH);
            let written = fs::read_to_string(&path)
                .and_then(|old| fs::write(&path, measured.replace_in(&old)));
            written.with_context(|| format!("cannot update {}", page::PATH))?;
        }
        Ok(())
    }

    /// Database size in GB for the comparison with the peer.
    fn size(&self) -> f64 {
        table_size(&self.request.sizes)
    }

    fn commands(&self, found: Found<'_>) -> Result<()> {
        let size = self.size();
        let source = self.store.plain(size)?;
        let restored = self.runner.restored_bytes(&self.maker(&source).restore())?;
        let mut outcomes = self.or_report(self.table(&source, size, restored))?;
        let archives = self.or_report(self.archives(&source))?;
        outcomes.extend(archives.outcomes);
        outcomes.extend(self.or_report(self.looking(&source, size))?);
        outcomes.extend(self.or_report(self.importing())?);
        let sizes =
            [report::restored_size(restored, source.bytes)].into_iter().chain(archives.requests);
        let sizes = sizes.map(|cells| report::SIZES.finding(cells)).collect();
        let tables = [
            report::times(&outcomes),
            report::memory(&outcomes),
            sizes,
            report::explanations(&outcomes),
        ];
        tables.into_iter().flatten().for_each(found);
        Ok(())
    }

    fn scaling(&self, found: Found<'_>) -> Result<()> {
        let mut points = Vec::new();
        // The page gives each figure once, and the first table has those of its own size.
        for size in self.request.sizes.iter().filter(|size| **size != self.size()) {
            points.extend(self.or_report(self.points(*size))?);
        }
        let work = |outcome: &Outcome| outcome.row.name.split_once(": ").map(|(_, w)| w.to_owned());
        points.sort_by_key(|(_, outcome)| work(outcome));
        report::scaling(&points).into_iter().for_each(found);
        Ok(())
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
        wanted
            .filter_map(|row| self.or_report(self.runner.run(row).map(Some)).transpose())
            .collect()
    }

    fn wants(&self, row: &str) -> bool {
        let wanted = &self.request.rows;
        wanted.is_empty() || wanted.iter().any(|text| row.contains(text.as_str()))
    }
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
            rows: Vec::new(),
            rekindle: None,
            programs: None,
            write,
        };
        check_request(&[], Ok(request(&[0.1, 0.4, 1.6], 5, &[], false)));
        check_request(
            &["--sizes", "0.1,2", "--runs", "2", "--only", "undo", "--only=salvage"],
            Ok(request(&[0.1, 2.0], 2, &["undo", "salvage"], false)),
        );
        let clusters = Request { nodes: vec![20, 3], minutes: 6, ..request(&[1.6], 5, &[], false) };
        check_request(&["--sizes", "1.6", "--nodes", "20,3", "--minutes", "6"], Ok(clusters));
        check_request(&["--nodes", "0"], Err("from 1 to 10000"));
        check_request(&["--minutes", "0"], Err("from 1"));
        check_request(&["--sizes", "x"], Err("--sizes x: expected numbers"));
        check_request(&["--sizes", "100"], Err("from 0.01 to 10"));
        check_request(&["--runs", "0"], Err("from 1"));
        let one_part = request(&[0.1, 0.4, 1.6], 5, &["undo"], true);
        check_request(&["--write", "--only", "undo"], Ok(one_part));
        check_request(&["--only", "save"], Err("no such part"));
        check_request(&["--write", "--row", "save"], Err("leave --row out"));
        check_request(&["--write", "--sizes", "0.1"], Err("requires 1.6"));
    }

    #[test]
    fn the_help_lists_every_part() {
        for part in PARTS {
            assert!(COMMAND.help.contains(part.name), "{}", part.name);
        }
    }

    #[test]
    fn the_peer_is_met_at_one_size() {
        assert_eq!(table_size(&[0.1, 1.6, 6.0]), 1.6);
        assert_eq!(table_size(&[0.1, 0.4]), 0.4);
    }
}
