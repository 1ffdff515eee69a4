//! `rekindle drill`: tests a backup by restoring it into a temporary etcd.

use super::access::archive::parse_source;
use super::access::cluster::connect;
use super::access::spool::Spool;
use super::calls::CallRunner;
use super::error::Failure;
use super::restore::restore_for_drill;
use super::source::point::PointSpec;
use super::source::{AuthPolicy, Source, SourceKind, SourceOptions};
use super::text::{self, group_digits};
use super::time::{format_time, parse_duration};
use crate::args::keys::ReadKeyArgs;
use crate::args::{ConnectArgs, OutputArgs, SpoolArgs, StoreArgs};
use crate::output::Output;
use crate::terminal;
use clap::Args as ClapArgs;
use rekindle_archive::{BaseEntry, WitnessEntry};
use rekindle_client::{EtcdFault, Keys, Put, Range};
use rekindle_config::Drill;
use rekindle_config::drill_probe::Probe;
use rekindle_etcd::{HashKv, Revision};
use rekindle_os::child::command_tied_to_parent;
use rekindle_protocol::exit::Code;
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::net::TcpListener;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

mod offline;
mod quota;

/// Interval between readiness polls of the temporary etcd.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of bytes read from the end of etcd's log when etcd fails to start.
const LOG_TAIL_BYTES: u64 = 2000;
/// The key that a drill writes into its throwaway etcd.
const TEST_KEY: &str = "rekindle-drill";
/// The note that marks a drill that ran without an etcd binary.
pub(crate) const NOT_STARTED_NOTE: &str = "etcd was not started";

/// Test a backup by restoring it into a temporary etcd
///
/// The drill restores one member into a temporary directory in the spool and starts etcd on the
/// loopback interface. It compares etcd's HashKV with the backup's, checks each --probe, and writes
/// a test key. It then stops etcd and removes the directory. The exit code is 3 if the restored
/// data does not match the backup.
///
/// If --etcd is not set and etcd is not in PATH, no etcd is started. The restored files are checked
/// instead, and their HashKV is compared with the backup's and with a recorded member hash.
#[derive(Debug, ClapArgs)]
pub(crate) struct DrillArgs {
    /// Backup to test: ARCHIVE[@POINT], a snapshot file or URL, or the data directory of a stopped
    /// member
    #[arg(required_unless_present = "storage_provider")]
    pub source: Option<PathBuf>,
    /// Test a random restore point of the archive, other than the newest
    #[arg(long)]
    pub random: bool,
    /// Accept a file that has no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Path of the etcd binary to start [default: drill.etcd in --config, else etcd in PATH if
    /// present]
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// Require at least one key (PREFIX) or COUNT keys (PREFIX=COUNT) with this prefix; can be
    /// repeated [default: drill.probes in --config]
    #[arg(long = "probe", value_name = "PREFIX", value_parser = Probe::parse)]
    pub probes: Vec<Probe>,
    /// Fail if the drill takes longer than this duration [default: drill.maxDuration in --config]
    #[arg(long = "max-duration", alias = "within", value_name = "DURATION", value_parser = parse_duration)]
    pub within: Option<Duration>,
    /// Restore only the current version of each key, as restore --compact does.
    #[arg(long)]
    pub compact: bool,
    /// Database size limit of the cluster, in bytes. The drill fails if the database is larger
    /// [default: the quota in the configured manifest, else no limit]
    #[arg(long, value_name = "BYTES")]
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for the temporary etcd to start
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub start_timeout: Duration,
    /// etcd user as USER[:PASSWORD], if authentication is enabled; the password can also be set in
    /// ETCDCTL_PASSWORD
    #[arg(long)]
    pub user: Option<String>,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(args: &DrillArgs) -> Result<(), Failure> {
    rekindle_os::fs::set_private_umask();
    let calls = CallRunner::new(terminal::stop_flag()?)?;
    let path = args.store.source_path(args.source.as_deref())?;
    let DrillSettings { etcd_binary: program, probes, max_duration } =
        DrillSettings::new(args, configured_drill(&path));
    let program = find_etcd(program.as_deref(), !probes.is_empty())?;
    if program.is_none() {
        eprintln!(
            "warning: etcd was not found in PATH, so the drill only checks the restored files; \
             use --etcd to name the etcd binary"
        );
    }
    let path =
        if args.random { pick_random_point(&path, args)? } else { resolve_latest(path, args)? };
    let site = DrillDirectory::new(&Spool::new(args.spool.directory(), "drill")?)?;
    let access = SourceOptions {
        store: &args.store,
        spool: args.spool.directory(),
        keys: &args.keys,
        point: None,
        auth_policy: AuthPolicy::Unchecked,
    };
    let began = Instant::now();
    let source = Source::open_any(&path, None, &access)?;
    if !args.skip_hash_check {
        source.require_hash()?;
    }
    let quota = quota::cluster_bytes(args);
    let with_remains = |failure| source.suggest_intact_point(failure);
    let history = quota::select_history(args, &source, quota).map_err(with_remains)?;
    let want = history.expected_hash().map_err(with_remains)?;
    let (client, peer) = (loopback_url(free_port()?), loopback_url(free_port()?));
    let restoring = Instant::now();
    let size = restore_for_drill(&history, quota.unwrap_or(u64::MAX), &site.data_dir(), &peer);
    let quota = quota::temporary_etcd_bytes(quota, size.map_err(with_remains)?);
    let restored = restoring.elapsed();
    let looking = Instant::now();
    let results = match &program {
        Some(program) => {
            let etcd = site.start_etcd(program, &client, &peer, quota)?;
            let trial = EtcdChecks { args, calls: &calls, client_url: &client, probes: &probes };
            trial.run(etcd, &want)?
        }
        None => {
            let offline::OfflineResults { hash, witness } =
                offline::check_data_dir(&history, &site.data_dir())?;
            let took = looking.elapsed();
            DrillResults {
                hash_matches: hash == want,
                probe_counts: Vec::new(),
                duration: took,
                witness,
                has_started_etcd: false,
                write_result: None,
            }
        }
    };
    let report = DrillReport {
        source: &source,
        expected_hash: want,
        restore_duration: restored,
        results,
        total_duration: began.elapsed(),
    };
    report.output(&probes).print(args.output.format())?;
    ensure_passed(max_duration, &probes, &report.results, report.total_duration)
}

fn loopback_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// The results of checking the restored data.
struct DrillResults {
    /// Whether the restored data has the same HashKV as the source.
    hash_matches: bool,
    /// Number of keys found for each probe, in probe order.
    probe_counts: Vec<i64>,
    /// Time until etcd was ready or, without etcd, the duration of the file checks.
    duration: Duration,
    /// The recorded member hash that matched the restored data, if one was compared.
    witness: Option<WitnessEntry>,
    /// Whether an etcd was started on the restored data.
    has_started_etcd: bool,
    /// The result of the final write; `None` if it could not be tried.
    write_result: Option<Result<(), String>>,
}

/// The checks that run against the temporary etcd.
struct EtcdChecks<'a> {
    args: &'a DrillArgs,
    calls: &'a CallRunner,
    client_url: &'a str,
    probes: &'a [Probe],
}

impl EtcdChecks<'_> {
    fn run(&self, mut etcd: EtcdProcess, want: &HashKv) -> Result<DrillResults, Failure> {
        let Self { args, calls, client_url: client, probes } = self;
        let starting = Instant::now();
        let (endpoints, user) = (Some((*client).to_owned()), args.user.clone());
        let client = connect(&ConnectArgs { endpoints, user, ..ConnectArgs::default() })?.client;
        loop {
            match calls.wait(client.linearizable_revision()) {
                Ok(_) => break,
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) => {
                    etcd.check_startup(&failure, starting.elapsed() >= args.start_timeout)?
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let took = starting.elapsed();
        let member = client.members().first().ok_or_else(|| {
            Failure::new(Code::Failed, "the client has no endpoint for the temporary etcd")
        })?;
        let got = calls.wait(member.hash_kv_at_head(want.revision.get()))?;
        let found = probes.iter().map(|probe| {
            let range = Range::new(Keys::prefix(probe.prefix.clone())).count_only();
            calls.wait(client.range(range)).map(|answer| answer.count)
        });
        let found = found.collect::<Result<Vec<_>, _>>()?;
        let compact = want.compact_revision.map_or(-1, Revision::get);
        let is_same = (got.hash, got.compact_revision) == (want.hash, compact);
        let put = client.put(Put::new(TEST_KEY, ""));
        let write = match calls.wait(async { Ok::<_, Failure>(put.await) })? {
            Err(error) if error.etcd_fault() == Some(EtcdFault::PermissionDenied) => {
                eprintln!(
                    "warning: writes were not tested, because the etcd user has no permission to \
                     write the key {TEST_KEY}"
                );
                None
            }
            answer => Some(answer.map(drop).map_err(|error| error.to_string())),
        };
        Ok(DrillResults {
            hash_matches: is_same,
            probe_counts: found,
            duration: took,
            witness: None,
            has_started_etcd: true,
            write_result: write,
        })
    }
}

fn ensure_passed(
    max_duration: Option<Duration>,
    probes: &[Probe],
    results: &DrillResults,
    all: Duration,
) -> Result<(), Failure> {
    if !results.hash_matches {
        let message = "HashKV mismatch: the restored data differs from the backup".to_owned();
        return Err(Failure::new(Code::BadData, message).remedy(
            "run rekindle archive verify --level proven to find the cause, and keep your other \
             backups",
        ));
    }
    if let Some(Err(error)) = &results.write_result {
        let message = format!("the restored etcd rejects writes: {error}");
        return Err(Failure::new(Code::BadData, message)
            .remedy("run rekindle status on the backup to see its alarms and its size"));
    }
    let missing =
        probes.iter().zip(&results.probe_counts).find(|(probe, found)| **found < probe.min_count);
    if let Some((probe, found)) = missing {
        let (prefix, least) = (&probe.prefix, probe.min_count);
        let message = format!(
            "probe failed: found {found} keys with prefix {prefix}, expected at least {least}"
        );
        return Err(Failure::new(Code::BadData, message).remedy(
            "check that the cluster has these keys, and inspect the backup with rekindle status",
        ));
    }
    match max_duration.filter(|max_duration| all > *max_duration) {
        None => Ok(()),
        Some(max_duration) => {
            let (all, max_duration) = (all.as_secs_f64(), max_duration.as_secs_f64());
            let message = format!(
                "the drill took {all:.1} s, which exceeds the maximum duration of {max_duration:.1} s"
            );
            Err(Failure::new(Code::Failed, message)
                .remedy("check the speed of the disk and of the connection to the storage backend"))
        }
    }
}

/// The effective drill settings. Flags override the configuration.
struct DrillSettings {
    etcd_binary: Option<PathBuf>,
    probes: Vec<Probe>,
    max_duration: Option<Duration>,
}

impl DrillSettings {
    fn new(args: &DrillArgs, drill: Option<&Drill>) -> Self {
        let configured = drill.into_iter().flat_map(|drill| &drill.probes);
        let configured = configured.filter_map(|text| Probe::parse(text).ok()).collect();
        let etcd = args.etcd.clone().or_else(|| drill?.etcd.clone());
        Self {
            etcd_binary: etcd,
            probes: if args.probes.is_empty() { configured } else { args.probes.clone() },
            max_duration: args.within.or_else(|| Some(drill?.within.as_ref()?.0)),
        }
    }
}

/// The configured drill settings for the archive that `source` names, if any.
fn configured_drill(source: &Path) -> Option<&'static Drill> {
    let text = source.to_str()?;
    let cluster = super::configured::cluster()?;
    let place = text.rsplit_once('@').map_or(text, |(place, _)| place);
    cluster.archive(text).or_else(|| cluster.archive(place))?.drill.as_ref()
}

/// Finds the etcd binary: `named` if given, else `etcd` in PATH. `None` means that the drill checks
/// only the files; that is an error if there are probes. Runs before anything is restored.
pub(crate) fn find_etcd(named: Option<&Path>, probes: bool) -> Result<Option<PathBuf>, Failure> {
    if let Some(named) = named {
        return find_program(named).map(Some);
    }
    let found = find_in_path(Path::new("etcd"));
    if found.is_none() && probes {
        let message = "etcd was not found in PATH, and probes require a running etcd".to_owned();
        return Err(Failure::usage(message).remedy(
            "set --etcd (or drill.etcd in the configuration) to an etcd binary of the cluster's \
             version, or remove the probes",
        ));
    }
    Ok(found)
}

fn is_executable(path: &Path) -> bool {
    let found = path.metadata();
    found.is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

pub(crate) fn find_in_path(name: &Path) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(name)).find(|path| is_executable(path))
}

fn find_program(named: &Path) -> Result<PathBuf, Failure> {
    let is_path = named.components().count() > 1 || named.is_absolute();
    let found = match is_path {
        true => Some(named.to_owned()).filter(|path| is_executable(path)),
        false => find_in_path(named),
    };
    found.ok_or_else(|| {
        let max_duration = if is_path { "" } else { " in PATH" };
        let message = format!("executable {} not found{max_duration}", named.display());
        Failure::usage(message).remedy(
            "set --etcd (or drill.etcd in the configuration) to an etcd binary of the cluster's \
             version",
        )
    })
}

/// The outcome and timings of a drill.
struct DrillReport<'a> {
    source: &'a Source,
    expected_hash: HashKv,
    restore_duration: Duration,
    results: DrillResults,
    total_duration: Duration,
}

impl DrillReport<'_> {
    fn output(&self, probes: &[Probe]) -> Output {
        let (results, revision) = (&self.results, self.expected_hash.revision.get());
        let verdict = if results.hash_matches { "OK" } else { "CONTRADICTS" };
        let mut out = Output { simple: format!("{verdict}, {revision}"), ..Output::default() };
        out.add("verdict", "Verdict", verdict);
        out.add("level", "Level", results.level());
        out.add("booted", "Booted", results.has_started_etcd);
        out.add("source", "Source", self.source.path.display().to_string());
        out.add("revision", "Revision", revision);
        out.add("hash", "Hash", self.expected_hash.hash);
        if !results.has_started_etcd {
            let witness = results.witness.as_ref().map(|entry| entry.facts.last.get());
            out.add("witnessRevision", "Witness revision", witness);
        }
        let seconds = |time: Duration| (time.as_secs_f64() * 1000.0).round() / 1000.0;
        out.add("restoreSeconds", "Restore seconds", seconds(self.restore_duration));
        match results.has_started_etcd {
            true => out.add("startSeconds", "Start seconds", seconds(results.duration)),
            false => out.add("checkSeconds", "Check seconds", seconds(results.duration)),
        }
        out.add("seconds", "Seconds", seconds(self.total_duration));
        let told: Vec<_> = probes
            .iter()
            .zip(&results.probe_counts)
            .map(|(probe, found)| json!({ "prefix": probe.prefix, "least": probe.min_count, "keys": found }))
            .collect();
        out.json
            .insert("writable".to_owned(), results.write_result.as_ref().map(Result::is_ok).into());
        out.json.insert("probes".to_owned(), told.into());
        out.text = text::key_value_lines(&self.rows(probes, verdict));
        out
    }

    fn rows(&self, probes: &[Probe], verdict: &str) -> Vec<(&'static str, String)> {
        let (results, hash) = (&self.results, self.expected_hash.hash);
        let revision = group_digits(self.expected_hash.revision.get());
        let (etcd_log, until) = match results.has_started_etcd {
            true => (
                format!(
                    "{verdict}: etcd started; expected and actual HashKV were compared (backup: \
                     {hash} at revision {revision})"
                ),
                "to start etcd",
            ),
            false => (
                format!(
                    "{verdict}: the restored files are valid; expected and actual HashKV were \
                         compared (backup: {hash} at revision {revision}); {NOT_STARTED_NOTE}"
                ),
                "to check the restored files",
            ),
        };
        let took = format!(
            "{:.1} s in total ({:.1} s to restore, {:.1} s {until})",
            self.total_duration.as_secs_f64(),
            self.restore_duration.as_secs_f64(),
            results.duration.as_secs_f64()
        );
        let mut rows = vec![("verdict", etcd_log)];
        if let SourceKind::Base(base) = &self.source.kind {
            let point = format!("revision {} ({})", base.revision(), format_time(base.time()));
            rows.push(("restore point", point));
        }
        if !results.has_started_etcd {
            rows.push(("member hash", results.describe_witness()));
        }
        if let Some(write) = &results.write_result {
            rows.push((
                "test write",
                if write.is_ok() { "accepted" } else { "rejected" }.to_owned(),
            ));
        }
        rows.push(("duration", took));
        for (probe, found) in probes.iter().zip(&results.probe_counts) {
            rows.push(("probe", format!("{}: {} keys", probe.prefix, group_digits(found))));
        }
        rows
    }
}

impl DrillResults {
    /// The verification level that this drill established for the restore point.
    fn level(&self) -> &'static str {
        match (self.has_started_etcd, &self.witness) {
            (true, _) => "drilled",
            (false, Some(_)) => "proven",
            (false, None) => "read",
        }
    }

    fn describe_witness(&self) -> String {
        match &self.witness {
            Some(entry) => {
                let (member, revision) = (entry.facts.member, group_digits(entry.facts.last.get()));
                format!("matches the HashKV that member {member} reported at revision {revision}")
            }
            None => {
                "not compared with the cluster: no member hash was recorded for this restore point"
                    .to_owned()
            }
        }
    }
}

/// Resolves `latest` in an archive with several clusters. If the choice is ambiguous, picks the
/// cluster with the most recent backup: a drill overwrites nothing, and a scheduled drill cannot
/// prompt.
fn resolve_latest(path: PathBuf, args: &DrillArgs) -> Result<PathBuf, Failure> {
    let source = parse_source(&path.display().to_string(), &args.store)?;
    let Some((archive, PointSpec::Latest)) = source else { return Ok(path) };
    let bases = archive.list()?.bases;
    let of_last = bases.iter().map(|base| &base.header.facts).max_by_key(|facts| facts.state_at);
    let Some(last) =
        of_last.filter(|last| bases.iter().any(|base| base.header.facts.cluster != last.cluster))
    else {
        return Ok(path);
    };
    let cluster = match PointSpec::Latest.find_base(&archive) {
        Ok(base) => base.header.facts.cluster,
        Err(failure) if failure.code == Code::Refused => {
            eprintln!("testing cluster {}, which has the most recent backup", last.cluster);
            last.cluster
        }
        Err(failure) => return Err(failure),
    };
    Ok(PathBuf::from(format!("{}@{cluster}:latest", archive.store().location())))
}

/// Picks a random base backup other than the newest, and a random revision in the change log after
/// it. Uses the newest base backup if it is the only one.
fn pick_random_point(path: &Path, args: &DrillArgs) -> Result<PathBuf, Failure> {
    let text = path.display().to_string();
    let Some((archive, _)) = parse_source(&text, &args.store)? else {
        return Err(Failure::usage(format!(
            "--random requires an archive, but {text} is not an archive"
        ))
        .remedy("remove --random"));
    };
    let mut dice = [0; 16];
    getrandom::fill(&mut dice).map_err(|error| {
        Failure::new(
            Code::Failed,
            format!("cannot get random numbers from the operating system: {error}"),
        )
    })?;
    let (first, second) = dice.split_at(8);
    let number = |bytes: &[u8]| bytes.iter().fold(0_u64, |all, byte| all << 8 | u64::from(*byte));
    let bases = archive.list()?.bases;
    let older = bases.get(..bases.len().saturating_sub(1)).filter(|older| !older.is_empty());
    let any: &[BaseEntry] = older.unwrap_or(&bases);
    let place = usize::try_from(number(first).checked_rem(any.len() as u64).unwrap_or(0));
    let Some(base) = place.ok().and_then(|place| any.get(place)) else {
        return Err(Failure::new(
            Code::NotFound,
            format!("archive {text} contains no restore points"),
        ));
    };
    let facts = &base.header.facts;
    let last = archive.log_after(base)?.last();
    let span = last.get().abs_diff(facts.last.get()).saturating_add(1);
    let offset = number(second) % span;
    let place = archive.store().location();
    Ok(match facts.last.later(offset).filter(|_| offset > 0) {
        Some(revision) => PathBuf::from(format!("{place}@{}:{revision}", facts.timeline)),
        None => {
            let name = base.name.rsplit('/').next().unwrap_or_default();
            PathBuf::from(format!("{place}@{name}"))
        }
    })
}

/// A loopback port that is currently free.
fn free_port() -> Result<u16, Failure> {
    let port = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    port.map(|address| address.port()).map_err(|error| {
        Failure::new(
            Code::Failed,
            format!("cannot find a free port on the loopback interface: {error}"),
        )
    })
}

/// The drill's locked working directory, which is removed on drop.
struct DrillDirectory {
    directory: PathBuf,
    _lock: File,
}

impl DrillDirectory {
    /// Locks and creates the directory, removing anything that an interrupted drill left.
    fn new(spool: &Spool) -> Result<Self, Failure> {
        let directory = spool.file.clone();
        let parent = spool.directory();
        std::fs::create_dir_all(parent).map_err(|error| Failure::io("creating", parent, &error))?;
        let path = directory.with_extension("lock");
        let mut options = OpenOptions::new();
        let lock = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
        let lock = lock.map_err(|error| Failure::io("opening", &path, &error))?;
        if lock.try_lock().is_err() {
            let message = format!("another drill is already running in {}", parent.display());
            return Err(Failure::new(Code::Transient, message));
        }
        let this = Self { directory, _lock: lock };
        this.clear().map_err(|error| Failure::io("removing", &this.directory, &error))?;
        let made = std::fs::create_dir(&this.directory);
        made.map_err(|error| Failure::io("creating", &this.directory, &error))?;
        Ok(this)
    }

    fn clear(&self) -> std::io::Result<()> {
        match std::fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    fn start_etcd(
        &self,
        program: &Path,
        client: &str,
        peer: &str,
        quota: i64,
    ) -> Result<EtcdProcess, Failure> {
        let etcd_log = self.directory.join("etcd.log");
        let mut options = OpenOptions::new();
        let log = options.read(true).write(true).create(true).truncate(true).open(&etcd_log);
        let log = log.map_err(|error| Failure::io("opening", &etcd_log, &error))?;
        let output = log.try_clone().map_err(|error| Failure::io("opening", &etcd_log, &error))?;
        let mut command = command_tied_to_parent(program);
        command.args(["--name", "drill", "--data-dir"]).arg(self.data_dir());
        command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        command.args(["--initial-cluster", &format!("drill={peer}")]);
        command.arg(format!("--quota-backend-bytes={quota}"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output);
        let child = command.spawn().map_err(|error| {
            Failure::io("starting", program, &error)
                .remedy("set --etcd to an etcd binary of the cluster's version")
        })?;
        Ok(EtcdProcess { child, log })
    }
}

impl Drop for DrillDirectory {
    fn drop(&mut self) {
        let _ = self.clear();
    }
}

/// The temporary etcd process, which is killed on drop.
struct EtcdProcess {
    child: Child,
    log: File,
}

impl EtcdProcess {
    /// Handles a failed readiness poll. Fails with the end of etcd's log if etcd has exited or
    /// `is_late` is set; otherwise the caller polls again.
    fn check_startup(&mut self, failure: &Failure, is_late: bool) -> Result<(), Failure> {
        let ended = self.child.try_wait().ok().flatten();
        let message = match ended {
            Some(status) => format!("etcd exited after starting on the restored data ({status})"),
            None if is_late => {
                format!("etcd did not become ready on the restored data: {}", failure.message)
            }
            None => return Ok(()),
        };
        let end = self.log.seek(SeekFrom::End(0)).unwrap_or(0);
        let mut etcd_log = Vec::new();
        let _ = self.log.seek(SeekFrom::Start(end.saturating_sub(LOG_TAIL_BYTES)));
        let _ = self.log.read_to_end(&mut etcd_log);
        let etcd_log = String::from_utf8_lossy(&etcd_log);
        let last: Vec<_> = etcd_log.lines().rev().take(3).collect();
        let message = format!(
            "{message}. Last lines of etcd's log: {}",
            last.into_iter().rev().collect::<Vec<_>>().join(" ")
        );
        Err(Failure::new(Code::BadData, message).remedy(
            "check that --etcd matches the cluster's version. If it does, this restore point is \
             unusable: keep your other backups, and run rekindle archive verify --level proven",
        ))
    }
}

impl Drop for EtcdProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
