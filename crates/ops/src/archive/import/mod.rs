//! Imports the backups of other tools into an archive.

mod snapshots;

use crate::access::archive::open_archive_at;
use crate::access::host_pins::HostPins;
use crate::access::key_files::with_signing_key;
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{OtherStorageOptions, SpoolOptions, StorageOptions, WriteKeyOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text;
use crate::runtime::time::format_time;
use crate::source::foreign::ingest::{ImportedSet, Importer};
use crate::source::foreign::objects::BrctlBackups;
use crate::source::foreign::{ChainOptions, import_sets, leases_line, set_failure};
use crate::source::split_entry;
use clap::Args;
use rekindle_archive::{Archive, Location};
use rekindle_etcd::{ClusterId, Revision};
use rekindle_import::{ChainError, SnapshotChain};
use rekindle_protocol::exit::Code;
use serde::Serialize;
use snapshots::PlainSnapshots;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;

/// Settings of [`run`].
#[derive(Clone, Debug, Default, Args)]
pub struct ImportOptions {
    /// Backups to import: a snapshot, a directory or URL of snapshots, or the directory or URL that
    /// contains etcdbrctl's `v2` directory
    pub from: String,
    /// Path or URL of the archive to import into
    pub archive: String,
    /// Cluster ID as shown by etcdctl endpoint status; needed if the cluster was restored, or if
    /// members were replaced [default: computed from the snapshot's members]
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
    /// Staging directory, if not the default.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Object storage settings that differ for the backups.
    #[command(flatten)]
    pub other: OtherStorageOptions,
    /// The signing key and the expected fingerprint.
    #[command(flatten)]
    pub keys: WriteKeyOptions,
}

fn parse_cluster(text: &str) -> Result<ClusterId, String> {
    let id = u64::from_str_radix(text.trim_start_matches("0x"), 16);
    id.map(ClusterId).map_err(|_| "expected a cluster ID in hexadecimal".to_owned())
}

fn parse_revision(text: &str) -> Result<Revision, String> {
    let revision = text.parse().ok().and_then(Revision::new);
    revision.ok_or_else(|| "expected a revision number of 1 or more".to_owned())
}

/// Shows the plan and imports the backups. Returns `None` for a dry run. The status is an error if a
/// file was skipped.
pub fn run(context: &Context, options: &ImportOptions) -> Result<Option<Outcome>, Failure> {
    if options.from == crate::runtime::ui::STANDARD_STREAM {
        return Err(Failure::usage("cannot import from standard input, which has no backup time")
            .remedy("write the snapshot to a file, and import that file"));
    }
    let location = Location::parse(split_entry(&options.from).0)?;
    let other = options.store.for_second(&options.other);
    let Some(mut objects) = BrctlBackups::find(context, &location, &other)? else {
        return import_snapshots(
            context,
            options,
            &PlainSnapshots::find(context, &location, &other)?,
        );
    };
    if let Some(to) = options.to_revision {
        // Fail if the revision is unreachable. Snapshots that end after it are skipped entirely.
        SnapshotChain::choose(&objects.names, Some(to))
            .map_err(|fault| set_failure(&objects.store, &fault))?;
        objects.names.retain(|it| it.last <= to);
    }
    let sets = SnapshotChain::all(&objects.names);
    let newest =
        sets.last().ok_or_else(|| set_failure(&objects.store, &ChainError::NoFullSnapshot))?;
    if let (None, Some(unreachable)) = (options.to_revision, objects.describe_unreachable(newest)) {
        let last = newest.last_revision().to_string();
        return Err(Failure::refused(format!("data would be lost: {unreachable}"))
            .remedy(format!("add the missing file to the backups, or import the earlier revisions with --to-revision {last}"))
            .or_again_with(["--to-revision", &last], "import the revisions before the gap"));
    }
    let (archive, spool) = open_destination(context, options)?;
    context.show(&plan_text(&sets));
    if options.dry_run {
        return Ok(None);
    }
    let chain =
        ChainOptions { cluster: options.cluster_id, skip_hash_check: options.skip_hash_check };
    let imported = import_sets(context, &archive, &objects.store, &sets, &spool, chain)?;
    Ok(Some(Outcome { report: summary_output(&archive, &imported), status: Ok(()) }))
}

/// Opens the destination archive and its staging file in the spool.
fn open_destination(
    context: &Context,
    options: &ImportOptions,
) -> Result<(Archive, Spool), Failure> {
    let archive = with_signing_key(
        context,
        open_archive_at(context, &options.archive, &options.store.for_first())?,
        &options.keys,
    )?;
    let spool =
        Spool::new(context, options.spool.directory(), &format!("import-{}.db", archive.id()))?;
    HostPins::check(context, spool.directory(), &archive, options.keys.fingerprint)?;
    Ok((archive, spool))
}

fn import_snapshots(
    context: &Context,
    options: &ImportOptions,
    snapshots: &PlainSnapshots,
) -> Result<Option<Outcome>, Failure> {
    if snapshots.is_empty() {
        let message = format!("no snapshots or etcdbrctl backups found in {}", options.from);
        return Err(Failure::new(Code::NotFound, message).remedy(
            "specify the directory or URL that contains the snapshots; for etcdbrctl, specify the \
             parent of its v2 directory",
        ));
    }
    if options.to_revision.is_some() {
        let message = "--to-revision cannot be used with plain snapshots, because their names do not \
             contain a revision";
        return Err(Failure::usage(message).remedy(
            "remove --to-revision, and import the snapshot files that you need one by one",
        ));
    }
    let (archive, spool) = open_destination(context, options)?;
    context.show(&snapshots.plan_text());
    if options.dry_run {
        return Ok(None);
    }
    let (stop, done) = (context.stop_flag()?, AtomicU64::new(0));
    let importer = Importer {
        context,
        archive: &archive,
        spool: &spool,
        cluster: options.cluster_id,
        skip_hash_check: options.skip_hash_check,
        progress_bytes: &done,
        stop: &stop,
    };
    let imported = snapshots.import(context, options, importer)?;
    Ok(Some(Outcome {
        report: imported.report(&archive, options),
        status: imported.ensure_none_skipped(),
    }))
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
            "will import a full snapshot at revision {} and the changes up to revision {} ({})\n",
            set.full.last,
            set.last_revision(),
            text::count(set.deltas.len(), "delta snapshot")
        );
    }
    text
}

fn summary_output(archive: &Archive, imported: &[ImportedSet]) -> Output {
    let location = archive.store().location().to_owned();
    let last = imported.last();
    let revision = last.map_or(0, |last| last.last_revision.get());
    let leases: usize = imported.iter().map(|it| it.unknown_leases).sum();
    let mut lines = vec![("archive", location.clone())];
    for it in imported {
        let (first, last) = (it.base.last, it.last_revision);
        // The end time is known only for data that this run imported.
        let at = if it.is_new { format!(" ({})", format_time(it.at)) } else { String::new() };
        let range = if first == last {
            first.to_string()
        } else {
            format!("every revision from {first} to {last}")
        };
        lines.push(("revisions", range + &at));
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
    Output::of(&ImportReport {
        archive: location,
        revision,
        bases: imported.len(),
        leases: Some(leases),
        left_out: None,
        lines,
    })
}

/// The result of an import.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ImportReport {
    archive: String,
    /// The highest imported revision.
    revision: i64,
    bases: usize,
    /// Number of leases with an unknown TTL. Present for the backups of etcdbrctl.
    #[serde(skip_serializing_if = "Option::is_none")]
    leases: Option<usize>,
    /// The skipped files. Present for plain snapshots.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_out: Option<Vec<String>>,
    #[serde(skip)]
    lines: Vec<(&'static str, String)>,
}

impl Report for ImportReport {
    const FIELDS: &'static [Field] = &[
        ("archive", "Archive"),
        ("revision", "Revision"),
        ("bases", "Bases"),
        ("leases", "Leases"),
    ];

    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        text::key_value_lines(&self.lines)
    }

    fn simple(&self) -> String {
        format!("{} has what was backed up, up to revision {}", self.archive, self.revision)
    }
}
