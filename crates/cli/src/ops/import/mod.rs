//! Reads other tools' backups, for `rekindle archive import` and for direct restores.
//!
//! Both paths import into an archive. A direct restore uses a temporary archive in the spool, which
//! is removed when the command ends.

mod snapshots;

use super::access::archive::open_archive_at;
use super::access::key_files::with_signing_key;
use super::access::spool::Spool;
use super::error::Failure;
use super::source::foreign::ingest::{ImportedSet, Importer};
use super::source::foreign::objects::BrctlBackups;
use super::source::point::PointSpec;
use super::source::split_entry;
use super::text;
use super::text::group_digits;
use super::time::{format_time, now};
use crate::args::keys::WriteKeyArgs;
use crate::args::{OtherStoreArgs, OutputArgs, SpoolArgs, StoreArgs};
use crate::output::Output;
use crate::terminal;
use clap::Args as ClapArgs;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Location, Store};
use rekindle_etcd::restore::UNKNOWN_LEASE_S;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_import::{ChainError, SnapshotChain, SnapshotKind, SnapshotName};
use rekindle_protocol::exit::Code;
use snapshots::PlainSnapshots;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

/// Import backups from another tool into an archive
///
/// The full and delta snapshots of etcdbrctl (etcd-druid, Gardener) become a timeline in which
/// every revision can be restored, with the timestamps that etcdbrctl recorded.
///
/// Each plain snapshot, compressed or not, becomes one restore point. Its time is the file's
/// modification time, or the time in the file name if the file is a later copy.
#[derive(Debug, ClapArgs)]
pub(crate) struct ImportArgs {
    /// Backups to import: a snapshot, a directory or URL of snapshots, or the directory or URL that
    /// contains etcdbrctl's `v2` directory
    pub from: String,
    /// Path or URL of the archive to import into
    pub archive: String,
    /// Cluster ID as shown by etcdctl endpoint status; needed if members were replaced after the
    /// cluster was created [default: computed from the snapshot's members]
    #[arg(long, value_name = "ID", value_parser = parse_cluster)]
    pub cluster_id: Option<ClusterId>,
    /// Private key file (age identity) for encrypted snapshots (*.age); can be repeated [default:
    /// REKINDLE_IDENTITY]
    #[arg(long = "identity", value_name = "FILE")]
    pub identities: Vec<PathBuf>,
    /// Import only the etcdbrctl snapshots that end at or before this revision
    #[arg(long, value_name = "REVISION", value_parser = parse_revision)]
    pub to_revision: Option<Revision>,
    /// Also import files that have no SHA-256, such as a db file copied from a data directory.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Open the archive and print the plan, without reading or importing the backups
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub other: OtherStoreArgs,
    #[command(flatten)]
    pub keys: WriteKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

fn parse_cluster(text: &str) -> Result<ClusterId, String> {
    let id = u64::from_str_radix(text.trim_start_matches("0x"), 16);
    id.map(ClusterId).map_err(|_| "expected a cluster ID in hexadecimal".to_owned())
}

fn parse_revision(text: &str) -> Result<Revision, String> {
    let revision = text.parse().ok().and_then(Revision::new);
    revision.ok_or_else(|| "expected a revision number of 1 or more".to_owned())
}

pub(crate) fn run(args: &ImportArgs) -> Result<(), Failure> {
    let location = Location::parse(split_entry(&args.from).0)?;
    let other = args.store.for_second(&args.other);
    let Some(mut objects) = BrctlBackups::find(&location, &other)? else {
        return import_snapshots(args, &PlainSnapshots::find(&location, &other)?);
    };
    if let Some(to) = args.to_revision {
        // Fail if the revision is unreachable. Snapshots that end after it are skipped entirely.
        SnapshotChain::choose(&objects.names, Some(to))
            .map_err(|fault| set_failure(&objects.store, &fault))?;
        objects.names.retain(|it| it.last <= to);
    }
    let sets = SnapshotChain::all(&objects.names);
    if sets.is_empty() {
        return Err(set_failure(&objects.store, &ChainError::NoFullSnapshot));
    }
    let (archive, spool) = open_destination(args)?;
    eprint!("{}", plan_text(&sets));
    if args.dry_run {
        return Ok(());
    }
    let imported =
        import_sets(&archive, &objects.store, &sets, &spool, ImportOptions::from_args(args))?;
    summary_output(&archive, &imported).print(args.output.format())
}

/// Opens the destination archive and its staging file in the spool.
fn open_destination(args: &ImportArgs) -> Result<(Archive, Spool), Failure> {
    let archive =
        with_signing_key(open_archive_at(&args.archive, &args.store.for_first())?, &args.keys)?;
    let spool = Spool::new(args.spool.directory(), &format!("import-{}.db", archive.id()))?;
    Ok((archive, spool))
}

fn import_snapshots(args: &ImportArgs, snapshots: &PlainSnapshots) -> Result<(), Failure> {
    if snapshots.is_empty() {
        let message = format!("no snapshots or etcdbrctl backups found in {}", args.from);
        return Err(Failure::new(Code::NotFound, message).remedy(
            "specify the directory or URL that contains the snapshots; for etcdbrctl, specify the \
             parent of its v2 directory",
        ));
    }
    if args.to_revision.is_some() {
        let message = "--to-revision cannot be used with plain snapshots, because their names do not \
             contain a revision";
        return Err(Failure::usage(message).remedy(
            "remove --to-revision, and import the snapshot files that you need one by one",
        ));
    }
    let (archive, spool) = open_destination(args)?;
    eprint!("{}", snapshots.plan_text());
    if args.dry_run {
        return Ok(());
    }
    let (stop, done) = (terminal::stop_flag()?, AtomicU64::new(0));
    let into = Importer {
        archive: &archive,
        spool: &spool,
        cluster: args.cluster_id,
        skip_hash_check: args.skip_hash_check,
        progress_bytes: &done,
        stop: &stop,
    };
    snapshots.import(args, into)?.print(&archive, args)
}

/// The choices that apply to every imported set.
#[derive(Clone, Copy)]
struct ImportOptions {
    cluster: Option<ClusterId>,
    skip_hash_check: bool,
}

impl ImportOptions {
    fn from_args(args: &ImportArgs) -> Self {
        Self { cluster: args.cluster_id, skip_hash_check: args.skip_hash_check }
    }
}

fn import_sets(
    archive: &Archive,
    store: &Store,
    sets: &[SnapshotChain],
    spool: &Spool,
    ImportOptions { cluster, skip_hash_check }: ImportOptions,
) -> Result<Vec<ImportedSet>, Failure> {
    let (stop, done) = (terminal::stop_flag()?, AtomicU64::new(0));
    let into =
        Importer { archive, spool, cluster, skip_hash_check, progress_bytes: &done, stop: &stop };
    let work = || sets.iter().map(|set| into.import_set(store, set)).collect();
    terminal::watching("importing", None, || done.load(Ordering::Relaxed), work)
}

/// Formats the import plan for display.
fn plan_text(sets: &[SnapshotChain]) -> String {
    let mut text = String::new();
    for (index, set) in sets.iter().enumerate() {
        if let Some(before) = index.checked_sub(1).and_then(|index| sets.get(index)) {
            text += &format!(
                "gap: the backups contain no changes between revisions {} and {}\n",
                before.last_revision(),
                set.full.last
            );
        }
        text += &format!(
            "will import a full snapshot at revision {} and the changes up to revision {} ({} \
             delta snapshots)\n",
            set.full.last,
            set.last_revision(),
            group_digits(set.deltas.len())
        );
    }
    text
}

fn summary_output(archive: &Archive, imported: &[ImportedSet]) -> Output {
    let location = archive.store().location().to_owned();
    let last = imported.last();
    let revision = last.map_or(0, |last| last.last_revision.get());
    let leases: usize = imported.iter().map(|it| it.unknown_leases).sum();
    let simple = format!("{location} has what was backed up, up to revision {revision}");
    let mut out = Output { simple, ..Output::default() };
    out.add("archive", "Archive", location.clone());
    out.add("revision", "Revision", revision);
    out.add("bases", "Bases", imported.len());
    out.add("leases", "Leases", leases);
    let mut lines = vec![("archive", location)];
    for it in imported {
        let (first, last) = (it.base.last, it.last_revision);
        // The end time is known only for data that this run imported.
        let at = if it.is_new { format!(" ({})", format_time(it.at)) } else { String::new() };
        lines.push(("revisions", format!("all from {first} to {last}{at}")));
        lines.push(("cluster", it.base.cluster.to_string()));
    }
    if leases > 0 {
        lines.push(("leases", leases_line(leases)));
    }
    if !imported.iter().any(|it| it.is_new) {
        lines.push((
            "imported",
            "nothing: the archive already contains all these backups".to_owned(),
        ));
    }
    out.text = text::key_value_lines(&lines);
    out
}

fn leases_line(count: usize) -> String {
    format!(
        "the backups do not record the TTL of {} lease(s), so a TTL of {UNKNOWN_LEASE_S} s is used",
        group_digits(count)
    )
}

fn set_failure(store: &Store, fault: &ChainError) -> Failure {
    let remedy = match fault {
        ChainError::NoFullSnapshot => "specify a location that also contains the full snapshots",
        ChainError::TooEarly { .. } => {
            "choose a later revision, or specify a location that also contains older snapshots"
        }
        _ => "choose an earlier revision, or omit the revision to use the newest restorable one",
    };
    Failure::new(Code::NotFound, format!("{}: {fault}", store.location())).remedy(remedy)
}

/// A temporary archive in the spool. Dropping `directory` removes it.
pub(crate) struct TemporaryArchive {
    pub archive: Archive,
    pub directory: TempDir,
    /// Whether the full snapshot that it was built from has no SHA-256.
    pub lacks_hash: bool,
}

/// Imports the snapshots that `point` needs into a temporary archive.
pub(crate) fn import_for_restore(
    objects: &BrctlBackups,
    point: &PointSpec,
    spool: Option<&Path>,
) -> Result<TemporaryArchive, Failure> {
    let (mut names, mut to) = (objects.names.clone(), None);
    match point {
        PointSpec::Latest => {}
        PointSpec::Revision(revision) => to = Some(*revision),
        // Each change has its own timestamp. A full snapshot has only the time in its name.
        PointSpec::Time(time) => {
            let made = |it: &SnapshotName| it.created_secs.saturating_mul(1000);
            let fulls = names.iter().filter(|it| it.kind == SnapshotKind::Full);
            let first = fulls.map(made).min().filter(|first| *first > time.0);
            if let Some(first) = first {
                let message = format!(
                    "no backup exists at the requested time: the oldest full snapshot is from {}",
                    format_time(Moment(first))
                );
                return Err(point.explain_time(Failure::new(Code::NotFound, message).remedy(
                    "choose a later time, or specify a location that also contains older snapshots",
                )));
            }
            names.retain(|it| it.kind == SnapshotKind::Delta || made(it) <= time.0);
        }
        _ => {
            return Err(Failure::usage(
                "a cluster ID or timeline cannot be selected in etcdbrctl backups",
            )
            .remedy("select the restore point by revision, by time, or with --latest"));
        }
    }
    let set =
        SnapshotChain::choose(&names, to).map_err(|fault| set_failure(&objects.store, &fault))?;
    if to.is_none()
        && let Some(lost) = set.unreachable.first()
    {
        let missing = set.last_revision().later(1).unwrap_or_default();
        eprintln!(
            "warning: revision {missing} is missing from the backups, so the changes from \
             revision {} onward cannot be restored",
            lost.first
        );
    }
    let around = Spool::new(spool, "import.db")?;
    let parent = around.directory();
    let made = DirBuilder::new().recursive(true).mode(0o700).create(parent);
    made.map_err(|error| Failure::io("creating", parent, &error))?;
    let directory = tempfile::Builder::new().prefix("import-").tempdir_in(parent);
    let directory =
        directory.map_err(|error| Failure::io("creating a directory in", parent, &error))?;
    // Use a private spool, because other commands have no use for this import's files.
    let spool = Spool::new(Some(&directory.path().join("spool")), "import.db")?;
    let place = directory.path().join("archive");
    std::fs::create_dir(&place).map_err(|error| Failure::io("creating", &place, &error))?;
    let archive = Archive::init_unencrypted(Store::scratch(&place)?, now())?;
    // The command decides whether it accepts a missing SHA-256: see `Source::require_hash`.
    let options = ImportOptions { cluster: None, skip_hash_check: true };
    let imported = import_sets(&archive, &objects.store, &[set], &spool, options)?;
    let leases = imported.iter().map(|it| it.unknown_leases).sum();
    if leases > 0 {
        eprintln!("warning: {}", leases_line(leases));
    }
    let lacks_hash = imported.iter().any(|set| set.lacks_hash);
    Ok(TemporaryArchive { archive, directory, lacks_hash })
}
