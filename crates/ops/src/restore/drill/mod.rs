//! Tests a backup by restoring it into a temporary etcd.

mod binary;
mod decryption;
mod offline;
mod point;
mod quota;
mod report;
mod sandbox;
#[cfg(test)]
mod tests;

pub use binary::{EtcdBinary, find_etcd};

use crate::access::cluster::connect_without_tls;
use crate::access::spool::Spool;
use crate::restore::data_dir::{CompactedSource, restore_for_drill};
use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::{ConnectOptions, ReadKeyOptions, SpoolOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::Output;
use crate::runtime::text::count;
use crate::runtime::time::now;
use crate::source::{AuthPolicy, Source, SourceKind, SourceOptions};
use clap::Args;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{ArchiveCheck, WitnessEntry};
use rekindle_client::{EtcdFault, Keys, Put, Range};
use rekindle_config::drill_probe::Probe;
use rekindle_config::{Drill, parse_duration};
use rekindle_etcd::{HashKv, Revision};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use report::DrillReport;
use sandbox::{DrillDirectory, EtcdProcess, EtcdProgram};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Interval between readiness polls of the temporary etcd.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The key that a drill writes into its throwaway etcd.
const TEST_KEY: &str = "rekindle-drill";

/// The inputs of [`drill`].
#[derive(Clone, Debug, Args)]
pub struct DrillOptions {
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
    /// Path of the etcd binary to start [default: drill.etcd in --config, else etcd in PATH, else
    /// that of this host's static pod]
    #[arg(long, value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// Require at least one key (PREFIX) or COUNT keys (PREFIX=COUNT) with this prefix; can be
    /// repeated [default: drill.probes in --config]
    #[arg(long = "probe", value_name = "PREFIX", value_parser = Probe::parse)]
    pub probes: Vec<Probe>,
    /// Fail if the drill takes longer than this duration [default: drill.maxDuration in --config]
    #[arg(long = "max-duration", value_name = "DURATION", value_parser = parse_duration)]
    pub within: Option<Duration>,
    /// Restore only the current version of each key, as restore --compact does.
    #[arg(long)]
    pub compact: bool,
    /// Database size limit of the cluster, in bytes. The drill fails if the database is larger
    /// [default: the quota in the configured manifest, else no limit]
    #[arg(long, value_name = "BYTES", value_parser = rekindle_config::parse_bytes_or_zero)]
    pub quota_backend_bytes: Option<u64>,
    /// Timeout for the temporary etcd to start
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub start_timeout: Duration,
    /// etcd user as USER[:PASSWORD], if authentication is enabled; the password can also be set in
    /// ETCDCTL_PASSWORD
    #[arg(long)]
    pub user: Option<String>,
    /// The staging directory, in which the backup is restored.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Settings for a source in object storage.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Keys for an encrypted source.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Restores a backup into a temporary directory and checks the result, with etcd if there is a
/// binary. The status is an error if a check fails.
///
/// # Errors
/// The backup cannot be restored, or etcd does not start on it.
pub fn drill(context: &Context, options: &DrillOptions) -> Result<Outcome, Failure> {
    let context = &context.for_routine_job();
    let calls = context.calls()?;
    let path = options.store.source_path(options.source.as_deref())?;
    let drill = configured_drill(context, &path);
    let named = options.etcd.as_deref().or_else(|| drill?.etcd.as_deref());
    let settings =
        DrillSettings::new(options, drill, find_etcd(context, context.cluster(), named)?);
    if !settings.probes.is_empty() {
        settings.etcd_binary.ensure_runs_probes()?;
    }
    let path = match options.random {
        true => point::pick_random(context, &path, &options.store)?,
        false => point::resolve_latest(context, path, &options.store)?,
    };
    restore_and_check(context, options, &settings, &calls, &path)
}

fn restore_and_check(
    context: &Context,
    options: &DrillOptions,
    settings: &DrillSettings,
    calls: &CallRunner,
    path: &Path,
) -> Result<Outcome, Failure> {
    let spool = options.spool.directory();
    let directory = DrillDirectory::new(&Spool::new(context, spool, "drill")?)?;
    let program = prepare_etcd(context, &directory, settings)?;
    let access = SourceOptions {
        store: &options.store,
        spool,
        keys: &options.keys,
        point: None,
        auth_policy: AuthPolicy::Unchecked,
    };
    let started = Instant::now();
    let started_at = now();
    let source = Source::open_any(context, path, None, &access)?;
    if !options.skip_hash_check {
        source.require_hash()?;
    }
    let quota = quota::cluster_bytes(context, options);
    let suggest = |failure| source.suggest_intact_point(context, failure);
    let history = quota::select_history(context, options, &source, quota).map_err(suggest)?;
    let expected_hash = history.expected_hash().map_err(suggest)?;
    let (data_dir, restore_started) = (directory.data_dir(), Instant::now());
    let restore = || {
        restore_for_drill(context, &history, quota.unwrap_or(u64::MAX), &data_dir).map_err(suggest)
    };
    let quota = quota::temporary_etcd_bytes(context, quota, restore()?);
    let restore_duration = restore_started.elapsed();
    let database = sandbox::database_of(&data_dir);
    let at_rest_keys = decryption::check(&source, &data_dir)?;
    let probes = &settings.probes;
    let results = match &program {
        Some(program) => {
            let etcd = directory.start_etcd(program, quota)?;
            let checks = EtcdChecks { context, options, calls, probes };
            match checks.run(etcd, &expected_hash)? {
                EtcdOutcome::Checked(results) => *results,
                EtcdOutcome::Denied(fault) => {
                    accept_denial(context, options, fault)?;
                    // etcd has written to the files, so they are restored again.
                    std::fs::remove_dir_all(&data_dir)
                        .map_err(|error| Failure::io("removing", &data_dir, &error))?;
                    drop(database);
                    restore()?;
                    let results = check_without_etcd(&history, &data_dir, &expected_hash, probes)?;
                    DrillResults { was_denied: true, ..results }
                }
            }
        }
        None => check_without_etcd(&history, &data_dir, &expected_hash, probes)?,
    };
    let total_duration = started.elapsed();
    let status = ensure_passed(settings.max_duration, probes, &results, total_duration)
        .and_then(|()| decryption::ensure_all_decrypt(&at_rest_keys));
    if status.is_ok() && !options.random {
        save_success(context, &source, &results, started_at, total_duration);
    }
    let report = DrillReport {
        source: &source,
        etcd: program.as_ref().map(|program| program.origin.as_path()),
        probes,
        expected_hash,
        restore_duration,
        results,
        at_rest_keys,
        total_duration,
        failure: status.as_ref().err(),
    };
    let report = Output::of(&report);
    Ok(Outcome { report, status })
}

/// Makes the etcd binary ready to start. If there is none, warns why.
fn prepare_etcd(
    context: &Context,
    directory: &DrillDirectory,
    settings: &DrillSettings,
) -> Result<Option<EtcdProgram>, Failure> {
    let binary = match &settings.etcd_binary {
        EtcdBinary::Installed(path) => return directory.prepare_installed(path).map(Some),
        EtcdBinary::StaticPod(path) => match directory.prepare_from_container(path) {
            Ok(program) => return Ok(Some(program)),
            Err(reason) => EtcdBinary::Unusable(reason),
        },
        missing => missing.clone(),
    };
    if !settings.probes.is_empty() {
        binary.ensure_runs_probes()?;
    }
    context.warn(format!(
        "the drill only checks the restored files, and does not start etcd. To test with etcd, \
         set its binary with --etcd\n  Cause: {}",
        binary.missing_reason().unwrap_or_default()
    ));
    Ok(None)
}

/// Stores a passed drill in its archive, where agents find it.
fn save_success(
    context: &Context,
    source: &Source,
    results: &DrillResults,
    started_at: Moment,
    duration: Duration,
) {
    let SourceKind::Base(point) = &source.kind else { return };
    let check =
        if results.has_started_etcd { ArchiveCheck::Drill } else { ArchiveCheck::OfflineDrill };
    if !point.archive.store().is_read_only()
        && let Err(error) = point.archive.save_passed_check(check, started_at, Some(duration))
    {
        context.info(format!("note: cannot store the result of the drill in the archive: {error}"));
    }
}

fn check_without_etcd(
    history: &CompactedSource<'_>,
    data_dir: &Path,
    expected_hash: &HashKv,
    probes: &[Probe],
) -> Result<DrillResults, Failure> {
    let started = Instant::now();
    let offline::OfflineResults { hash, witness } = offline::check_data_dir(history, data_dir)?;
    Ok(DrillResults {
        hash_matches: hash == *expected_hash,
        probe_counts: offline::count_keys(data_dir, probes)?,
        duration: started.elapsed(),
        witness,
        has_started_etcd: false,
        was_denied: false,
        write_result: None,
    })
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
    /// Whether an etcd was started on the restored data, and was queried.
    has_started_etcd: bool,
    /// Whether etcd started but denied access, so that the files were checked instead.
    was_denied: bool,
    /// The result of the final write; `None` if it could not be tried.
    write_result: Option<Result<(), String>>,
}

/// How far the checks against the temporary etcd got.
enum EtcdOutcome {
    Checked(Box<DrillResults>),
    /// etcd started, but the drill has no login with the rights that the checks require.
    Denied(EtcdFault),
}

/// Why etcd denied access, if that is what an error reports.
fn denial(error: &rekindle_client::Error) -> Option<EtcdFault> {
    use EtcdFault::{AuthFailed, PermissionDenied, UserEmpty};
    error.etcd_fault().filter(|fault| matches!(fault, AuthFailed | PermissionDenied | UserEmpty))
}

/// A denial says nothing about the data: a restore point has the users of its own time, and the
/// temporary etcd has no TLS for logins by certificate. The drill therefore continues with the
/// files, unless `--user` asked for this very login.
fn accept_denial(
    context: &Context,
    options: &DrillOptions,
    fault: EtcdFault,
) -> Result<(), Failure> {
    let reason = match fault {
        EtcdFault::UserEmpty => "etcd requires a login. To log in, add --user with a password",
        EtcdFault::PermissionDenied => "the user lacks the root role",
        _ => {
            "etcd rejected the login. Use a user and password that were valid at the time of the backup"
        }
    };
    let message = format!("the drill cannot query the restored etcd, because {reason}");
    if options.user.is_some() {
        return Err(Failure::new(Code::Failed, message).remedy(
            "set --user to a user who had the root role at this restore point.\nWithout --user, the drill checks only the restored files",
        ));
    }
    context.warn(format!("{message}. This drill checks only the restored files"));
    Ok(())
}

/// The checks that run against the temporary etcd.
struct EtcdChecks<'a> {
    context: &'a Context,
    options: &'a DrillOptions,
    calls: &'a CallRunner,
    probes: &'a [Probe],
}

impl EtcdChecks<'_> {
    fn run(&self, mut etcd: EtcdProcess, expected: &HashKv) -> Result<EtcdOutcome, Failure> {
        let Self { context, options, calls, probes } = self;
        let starting = Instant::now();
        let (endpoints, user) = (Some(etcd.endpoint.clone()), options.user.clone());
        let client = connect_without_tls(
            context,
            &ConnectOptions { endpoints, user, ..ConnectOptions::default() },
        )?;
        loop {
            match calls.wait(async { Ok::<_, Failure>(client.linearizable_revision().await) })? {
                Ok(_) => break,
                Err(error) => {
                    if let Some(fault) = denial(&error) {
                        return Ok(EtcdOutcome::Denied(fault));
                    }
                    let failure = Failure::from(error);
                    etcd.check_startup(&failure, starting.elapsed() >= options.start_timeout)?;
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let took = starting.elapsed();
        let member = client.members().first().ok_or_else(|| {
            Failure::new(Code::Failed, "the client has no endpoint for the temporary etcd")
        })?;
        let hash = member.hash_kv_at_head(expected.revision.get());
        let actual = match calls.wait(async { Ok::<_, Failure>(hash.await) })? {
            Ok(actual) => actual,
            Err(error) => {
                return denial(&error).map(EtcdOutcome::Denied).ok_or_else(|| error.into());
            }
        };
        let mut found = Vec::new();
        for probe in *probes {
            let range = client.range(Range::new(Keys::prefix(probe.prefix.clone())).count_only());
            match calls.wait(async { Ok::<_, Failure>(range.await) })? {
                Ok(answer) => found.push(answer.count),
                Err(error) => {
                    return denial(&error).map(EtcdOutcome::Denied).ok_or_else(|| error.into());
                }
            }
        }
        let compact = expected.compact_revision.map_or(-1, Revision::get);
        let is_same = (actual.hash, actual.compact_revision) == (expected.hash, compact);
        let put = client.put(Put::new(TEST_KEY, ""));
        let write = match calls.wait(async { Ok::<_, Failure>(put.await) })? {
            Err(error) if error.etcd_fault() == Some(EtcdFault::PermissionDenied) => {
                context.warn(format!(
                    "writes were not tested, because the etcd user has no permission to \
                     write the key {TEST_KEY}"
                ));
                None
            }
            answer => Some(answer.map(drop).map_err(|error| error.to_string())),
        };
        Ok(EtcdOutcome::Checked(Box::new(DrillResults {
            hash_matches: is_same,
            probe_counts: found,
            duration: took,
            witness: None,
            has_started_etcd: true,
            was_denied: false,
            write_result: write,
        })))
    }
}

fn ensure_passed(
    max_duration: Option<Duration>,
    probes: &[Probe],
    results: &DrillResults,
    duration: Duration,
) -> Result<(), Failure> {
    if !results.hash_matches {
        let message = "HashKV mismatch: the restored data differs from the backup".to_owned();
        return Err(Failure::new(Code::BadData, message).remedy(advice!(
            "run ",
            suggest::prove_archive(),
            " to find the cause, and keep your other backups"
        )));
    }
    if let Some(Err(error)) = &results.write_result {
        let message = format!("the restored etcd rejects writes: {error}");
        return Err(Failure::new(Code::BadData, message).remedy(advice!(
            "run ",
            suggest::inspect_backup(),
            " to see the backup's alarms and its size"
        )));
    }
    let missing =
        probes.iter().zip(&results.probe_counts).find(|(probe, found)| **found < probe.min_count);
    if let Some((probe, found)) = missing {
        let (prefix, least) = (&probe.prefix, probe.min_count);
        let found = count(found, "key");
        let message = format!(
            "the restored data has {found} with prefix {prefix}, but the probe requires at least {least}"
        );
        return Err(Failure::new(Code::BadData, message).remedy(advice!(
            format!("count the keys with prefix {prefix} in the running cluster. Then inspect the backup with "),
            suggest::inspect_backup()
        )));
    }
    match max_duration.filter(|max_duration| duration > *max_duration) {
        None => Ok(()),
        Some(max_duration) => {
            let (duration, max_duration) = (duration.as_secs_f64(), max_duration.as_secs_f64());
            let message = format!(
                "the drill took {duration:.1} s, which exceeds the maximum duration of {max_duration:.1} s"
            );
            Err(Failure::new(Code::Failed, message)
                .remedy("check the speed of the disk and of the connection to the storage backend"))
        }
    }
}

/// The effective drill settings. Flags override the configuration.
struct DrillSettings {
    etcd_binary: EtcdBinary,
    probes: Vec<Probe>,
    max_duration: Option<Duration>,
}

impl DrillSettings {
    fn new(options: &DrillOptions, drill: Option<&Drill>, etcd_binary: EtcdBinary) -> Self {
        let configured = drill.into_iter().flat_map(|drill| &drill.probes);
        let configured = configured.filter_map(|text| Probe::parse(text).ok()).collect();
        Self {
            etcd_binary,
            probes: if options.probes.is_empty() { configured } else { options.probes.clone() },
            max_duration: options.within.or_else(|| Some(drill?.within.as_ref()?.0)),
        }
    }
}

/// The configured drill settings for the archive that `source` names, if any.
fn configured_drill<'a>(context: &'a Context, source: &Path) -> Option<&'a Drill> {
    let text = source.to_str()?;
    let cluster = context.cluster()?;
    let place = text.rsplit_once('@').map_or(text, |(place, _)| place);
    cluster.archive(text).or_else(|| cluster.archive(place))?.drill.as_ref()
}
