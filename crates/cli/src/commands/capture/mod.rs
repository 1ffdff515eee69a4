//! `rekindle capture`: continuous backup in the foreground.

mod failures;
mod output;

use crate::args::{self, OutputArgs};
use crate::output::Format;
use clap::Args as ClapArgs;
use output::CaptureReporter;
use rekindle_capture::{Capture, CaptureSettings, CaptureSignals};
use rekindle_config::{parse_bytes, parse_duration};
use rekindle_ops::access::archive::open_archive_at;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::discovery;
use rekindle_ops::access::expected_cluster::ensure_expected_cluster;
use rekindle_ops::access::spool::Spool;
use rekindle_ops::access::topology;
use rekindle_ops::backup::capture::{self, ArchiveConnector, OpenedArchives};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{
    CaptureKeyOptions, ConnectOptions, SpoolOptions, StorageOptions,
};
use rekindle_ops::runtime::time::now;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use signal_hook::consts::SIGUSR1;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// Minimum flush interval. Each flush costs an object and a request.
const MIN_FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum journal size in bytes, enough for about a minute of heavy writes.
const MIN_JOURNAL_BYTES: u64 = 16 << 20;
/// Minimum interval between base backups. etcd sends its entire database for each.
const MIN_BASE_INTERVAL: Duration = Duration::from_secs(60);
const AUTO_BASE_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Back up a cluster continuously, so that every revision is a restore point
///
/// Runs in the foreground until interrupted. Writes changes to each archive every few seconds and
/// takes a base backup every hour. Pending changes are written before the command exits. Send
/// SIGUSR1 to take a base backup immediately. With -w json, each event is also printed to standard
/// output as one line of JSON.
///
/// Changes that were made while capture was not running are read from a snapshot. An unreachable
/// archive is retried, and catches up from a local buffer (the journal). If two hosts capture to
/// the same archive, the second stands by and takes over when the first stops writing.
#[derive(Debug, ClapArgs)]
#[command(after_help = args::ENVIRONMENT_HELP)]
pub(crate) struct CaptureArgs {
    /// Archive to write to, created with `rekindle archive init`; repeat the flag to write to
    /// several archives independently
    #[arg(long = "archive", value_name = "ARCHIVE", required = true)]
    archives: Vec<String>,
    /// How often changes are written to the archive; changes since the last write are lost in a
    /// disaster (RPO) [default: 5s, minimum: 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    flush_interval: Option<Duration>,
    /// Interval between base backups, or auto: daily, and earlier if the changes since the last one
    /// would take 5 s to restore [default: 1h, minimum: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_base_interval)]
    base_interval: Option<BaseInterval>,
    /// How often to record each member's HashKV for later verification of the archive; 0 disables
    /// it [default: 1h]
    #[arg(long = "hash-check-interval")]
    #[arg(value_name = "DURATION", value_parser = parse_duration)]
    witness_interval: Option<Duration>,
    /// Make each member scan its database for every HashKV, which blocks its writes meanwhile
    ///
    /// By default, capture uses the hashes that etcd remembers from its compactions. Without them,
    /// it scans only if that is expected to take less than 50 ms.
    #[arg(long)]
    force_hash_scan: bool,
    /// Maximum size of the journal, a local buffer of recent changes (minimum: 16MiB)
    ///
    /// If an archive was unreachable, the changes that it missed are written from the journal. Each
    /// new base backup is also checked against the journal. The journal is not encrypted, and is
    /// readable only by its owner.
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes, default_value = "2GiB")]
    journal: NonZeroU64,
    #[command(flatten)]
    spool: SpoolOptions,
    #[command(flatten)]
    store: StorageOptions,
    #[command(flatten)]
    keys: CaptureKeyOptions,
    #[command(flatten)]
    connect: ConnectOptions,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &CaptureArgs) -> Result<(), Failure> {
    set_private_umask();
    // Capture runs beside etcd for months, and partly used huge pages would be a third of its
    // memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let settings = build_settings(args)?;
    let spool = Spool::new(context, args.spool.directory(), "capture")?;
    let (locations, connector) = archive_connector(context, args, &spool)?;
    let credential_files = connector.credential_files();
    let unlock = connector.unlocker();
    let archives = connector.openers(&locations)?;
    let stop = context.stop_flag()?;
    let cluster = connect(context, &args.connect)?.client;
    let open = |location: &String| Ok(unlock(open_archive_at(context, location, &args.store)?));
    ensure_expected_cluster(context, &cluster, spool.directory(), locations.iter().map(open))?;
    let cluster = CallRunner::new(Arc::clone(&stop))?.wait(async {
        let cluster = discovery::with_cached_members(context, cluster).await;
        let (members, ()) = tokio::join!(
            topology::without_proxies(context, cluster.disconnected(), "capture"),
            topology::warn_of_v2_keys(context, &cluster),
        );
        Ok::<_, Failure>(members?.disconnected())
    })?;
    spool.warn_if_on_etcd_disk();
    let capture = Capture {
        cluster: Arc::new(cluster),
        archives,
        unlock,
        credential_files,
        spool: spool.directory().to_owned(),
        journal_max: args.journal.get(),
        settings,
        host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        now,
    };
    let listener = (args.output.format() == Format::Json).then(|| Arc::clone(&stop));
    let mut reporter = CaptureReporter::new(locations, listener);
    let base = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(SIGUSR1, Arc::clone(&base)).map_err(|error| {
        Failure::new(Code::Failed, format!("cannot install a signal handler: {error}"))
    })?;
    let signals = CaptureSignals { stop: &stop, base: &base };
    let ended = capture.run(signals, &mut |event| reporter.report(&event));
    reporter.finish();
    let ended = ended?;
    if !ended.is_complete {
        context
            .warn("the newest revisions may not be backed up: no member responded during shutdown");
    }
    context.info(format!("continuous backup stopped: {}", reporter.format_status(&ended.status)));
    let incomplete: Vec<_> =
        ended.incomplete_archives.iter().map(|archive| reporter.location(*archive)).collect();
    if incomplete.is_empty() {
        return Ok(());
    }
    let message = format!("some received changes were not written to {}", incomplete.join(", "));
    Err(Failure::new(Code::Transient, message).remedy(
        "run `rekindle capture` again on this host with the same --spool. It will resume from the \
         journal, or take a new base backup",
    ))
}

/// Returns the locations of the archives, and the settings that open them.
fn archive_connector(
    context: &Context,
    args: &CaptureArgs,
    spool: &Spool,
) -> Result<(Vec<String>, ArchiveConnector), Failure> {
    let storage = &args.store;
    let locations = capture::resolve_locations(&args.archives, storage)?;
    if let Some(location) =
        locations.iter().find(|location| contains_directory(location, spool.directory()))
    {
        let message = format!(
            "the staging directory is inside archive {location}, which would expose the unencrypted \
             journal"
        );
        return Err(Failure::usage(message)
            .remedy("use --spool to choose a local directory outside the archive"));
    }
    let CaptureKeyOptions { signing_key, fingerprints } = args.keys.clone();
    let expected = capture::expected_fingerprints(&fingerprints, &locations, storage)?;

    let connector = ArchiveConnector {
        context: context.clone(),
        store: storage.clone(),
        signing_key,
        fingerprints: expected,
        spool: spool.directory().to_owned(),
        opened: OpenedArchives::default(),
    };
    Ok((locations, connector))
}

/// Whether `location` is a local archive that contains `directory`.
fn contains_directory(location: &str, directory: &Path) -> bool {
    let location = Path::new(location);
    // The staging directory may not exist yet, and either path may contain symbolic links.
    let nearest = directory.ancestors().find_map(|it| it.canonicalize().ok());
    rekindle_archive::is_archive_directory(location)
        && nearest
            .zip(location.canonicalize().ok())
            .is_some_and(|(it, location)| it.starts_with(location))
}

/// The value of `--base-interval`.
#[derive(Clone, Copy, Debug)]
enum BaseInterval {
    Auto,
    Every(Duration),
}

fn parse_base_interval(text: &str) -> Result<BaseInterval, String> {
    if text == rekindle_config::Capture::AUTO {
        return Ok(BaseInterval::Auto);
    }
    parse_duration(text).map(BaseInterval::Every).map_err(|error| format!("{error}; or use auto"))
}

fn build_settings(args: &CaptureArgs) -> Result<CaptureSettings, Failure> {
    let default = CaptureSettings::default();
    let at_least = |given: Option<Duration>, least: Duration, default, flag: &str| match given {
        Some(given) if given < least => Err(Failure::usage(format!(
            "--{flag} is too short: got {} s, the minimum is {} s",
            given.as_secs_f64(),
            least.as_secs_f64()
        ))),
        given => Ok(given.unwrap_or(default)),
    };
    if args.journal.get() < MIN_JOURNAL_BYTES {
        let message =
            format!("--journal is too small: got {} bytes, the minimum is 16MiB", args.journal);
        return Err(Failure::usage(message));
    }
    let flush_interval = at_least(
        args.flush_interval,
        MIN_FLUSH_INTERVAL,
        default.flush_interval,
        "flush-interval",
    )?;
    let (interval, has_early_bases) = match args.base_interval {
        Some(BaseInterval::Auto) => (Some(AUTO_BASE_INTERVAL), true),
        Some(BaseInterval::Every(interval)) => (Some(interval), false),
        None => (None, false),
    };
    let base_interval =
        at_least(interval, MIN_BASE_INTERVAL, default.base_interval, "base-interval")?;
    let witness_interval = args.witness_interval.or(default.witness_interval);
    let witness_interval = witness_interval.filter(|every| !every.is_zero());
    let force_hash_scan = args.force_hash_scan;
    Ok(CaptureSettings {
        flush_interval,
        base_interval,
        has_early_bases,
        witness_interval,
        force_hash_scan,
        ..default
    })
}
