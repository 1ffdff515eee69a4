//! Writes what is readable of a corrupt database as a snapshot, and reports what is lost.

mod input;
mod json;
mod output;
mod summary;
#[cfg(test)]
mod tests;
mod text;

pub use summary::Summary;

use crate::restore::data_dir::page_layout;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::{ReadKeyOptions, SpoolOptions, StorageOptions};
use crate::source::SourceKind;
use clap::Args;
use input::{Inputs, Reader};
use output::Destination;
use rekindle_datadir::Progress;
use rekindle_etcd::RecordsError;
use rekindle_etcd::replay::Wal;
use rekindle_etcd::salvage::{Checksum, Input, OpenRecords, Plan, Report, SalvageError, plan};
use rekindle_os::advice;
use rekindle_os::command::{ShellCommand, quote_for_display};
use rekindle_protocol::exit::Code;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The options of [`salvage`].
#[derive(Clone, Debug, Default, Args)]
pub struct SalvageOptions {
    /// Data directory of a stopped member, db file or snapshot.
    pub source: PathBuf,
    /// Snapshot file to write. It must not exist, and must be outside the data directory.
    #[arg(long, value_name = "FILE")]
    pub output: PathBuf,
    /// Fill gaps from another copy of the same cluster's data: ARCHIVE[@POINT], a snapshot, or a
    /// stopped member's data directory; can be repeated.
    #[arg(long, value_name = "SOURCE")]
    pub fill_from: Vec<PathBuf>,
    /// Write the snapshot even if data is lost or uncertain.
    #[arg(long)]
    pub accept_loss: bool,
    /// Write the snapshot even if authentication is off in it, and may have been on in the source.
    #[arg(long)]
    pub allow_no_auth: bool,
    /// WAL directory of the member, if it is outside the data directory or the source is a file.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    /// The staging directory for downloaded or unpacked snapshots.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Settings for object storage.
    #[command(flatten)]
    pub store: StorageOptions,
    /// The keys for those sources that are encrypted.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

impl SalvageOptions {
    /// Whether the snapshot would be open to every client, and the user has not accepted that.
    fn refuses_open_access(&self, report: &Report) -> bool {
        report.may_open_access && !self.allow_no_auth
    }
}

/// Salvages a database. The status beside the summary is a refusal if loss was not accepted; the
/// caller returns it after printing the summary.
pub fn salvage(
    context: &Context,
    options: &SalvageOptions,
) -> Result<(Summary, Result<(), Failure>), Failure> {
    let destination = Destination::check(options)?;
    let inputs = Inputs::open(context, options)?;
    destination.ensure_outside(inputs.local_paths())?;
    let progress = Progress { stop: context.stop_flag()?, ..Progress::default() };
    let run = Run { context, options, inputs: &inputs, progress, read: AtomicU64::new(0) };
    let (report, checksum, end_doubts) = match inputs.wal() {
        Some(log) => log.with_entries(|wal| run.plan_and_write(Some(wal), &destination))?,
        None => run.plan_and_write(None, &destination)?,
    };
    let is_written =
        (options.accept_loss || !report.has_loss()) && !options.refuses_open_access(&report);
    let summary = Summary {
        source: options.source.display().to_string(),
        output: is_written.then(|| options.output.display().to_string()),
        fills: options.fill_from.iter().map(|path| path.display().to_string()).collect(),
        checksum,
        is_db_file: matches!(inputs.source.kind, SourceKind::Database),
        wal_corruption: inputs.wal().and_then(|wal| wal.corruption()).cloned(),
        is_data_dir: inputs.is_data_dir(),
        wal_dir: options.wal_dir.as_ref().map(|path| path.display().to_string()),
        end_doubts,
        report,
    };
    let status = if is_written { Ok(()) } else { Err(loss_refusal(context, options, &summary)) };
    Ok((summary, status))
}

/// One salvage, with its sources open.
struct Run<'a> {
    context: &'a Context,
    options: &'a SalvageOptions,
    inputs: &'a Inputs,
    progress: Progress,
    /// Number of bytes read from the sources in the current step.
    read: AtomicU64,
}

impl Run<'_> {
    /// Returns the report, the result of verifying the source's SHA-256, and
    /// [`Inputs::end_doubts`].
    fn plan_and_write(
        &self,
        wal: Option<Wal<'_>>,
        destination: &Destination,
    ) -> Result<(Report, Checksum, Vec<String>), Failure> {
        let reader = |source| Reader { source, stop: &self.progress.stop, read: &self.read };
        let source = reader(&self.inputs.source);
        let readers: Vec<_> = self.inputs.fills.iter().map(reader).collect();
        let mut fills = Vec::new();
        for reader in &readers {
            let checksum = self.step("checking a --fill-from copy", || reader.checksum());
            if checksum == Checksum::Invalid && !self.is_stopped() {
                self.context.warn(format!(
                    "checksum mismatch in {}: this --fill-from copy is corrupt too, and its \
                     values may be wrong",
                    reader.source.path.display()
                ));
            }
            let records = reader.is_archive().then_some(reader as &dyn OpenRecords);
            fills.push(Input { file: reader, checksum, records });
        }
        let plan_with =
            |checksum| plan(Input { file: &source, checksum, records: None }, &fills, wal);
        // Hashing takes as long as a restore, so the scan runs beside it and assumes a mismatch.
        let is_snapshot = matches!(source.source.kind, SourceKind::Snapshot(_));
        let assumed = if is_snapshot { Checksum::Invalid } else { Checksum::Absent };
        let (mut planned, checksum) = self.step("scanning", || {
            std::thread::scope(|threads| {
                let hashing = threads.spawn(|| source.checksum());
                (plan_with(assumed), hashing.join().unwrap_or(assumed))
            })
        });
        if checksum != assumed {
            drop(planned);
            planned = self.step("scanning", || plan_with(checksum));
        }
        let plan = planned.map_err(|error| self.failure(error))?;
        let end_doubts = self.inputs.end_doubts(plan.consistent_index());
        let mut report = self.write(&plan, !end_doubts.is_empty(), destination)?;
        report.is_end_uncertain |= !end_doubts.is_empty();
        Ok((report, checksum, end_doubts))
    }

    /// Writes the snapshot, unless it has loss that was not accepted.
    fn write(
        &self,
        plan: &Plan<'_>,
        is_end_uncertain: bool,
        destination: &Destination,
    ) -> Result<Report, Failure> {
        let layout = page_layout(plan.page_size())?;
        let is_unaccepted =
            |has_loss: bool| (has_loss || is_end_uncertain) && !self.options.accept_loss;
        let is_refused = |report: &Report| {
            is_unaccepted(report.has_loss()) || self.options.refuses_open_access(report)
        };
        // A pass without output gives the report and the exact size.
        if is_unaccepted(plan.has_loss()) || destination.ensure_space(self.inputs.size()).is_err() {
            let merged = self.step("merging", || plan.write(layout, io::sink()));
            let (file, report) = merged.map_err(|error| self.failure(error))?;
            if is_refused(&report) {
                return Ok(report);
            }
            destination.ensure_space(file.size)?;
        }
        let mut snapshot = destination.create()?;
        let written = self.step("writing", || {
            snapshot.write_pages(&self.progress, |out| {
                plan.write(layout, out).map(|(file, report)| (file.metas, report))
            })
        });
        let report = written?.map_err(|error| self.failure(error))?;
        if !is_refused(&report) {
            let publish = || destination.publish(snapshot, &self.progress.stop, &self.read);
            self.step("computing the SHA-256", publish)?;
        }
        Ok(report)
    }

    /// Runs `work` and shows its progress.
    fn step<T>(&self, label: &str, work: impl FnOnce() -> T) -> T {
        self.read.store(0, Ordering::Relaxed);
        self.context.with_progress(label, None, || self.read.load(Ordering::Relaxed), work)
    }

    fn is_stopped(&self) -> bool {
        self.progress.stop.load(Ordering::Relaxed)
    }

    fn failure(&self, error: SalvageError) -> Failure {
        if self.is_stopped() {
            return Failure::interrupted();
        }
        let (message, fills) = (error.to_string(), &self.inputs.fills);
        let name = |index: usize| quote_for_display(&fills[index].path.to_string_lossy());
        match error {
            SalvageError::Source(_) | SalvageError::NothingFound | SalvageError::NoKeys => {
                let failure = Failure::new(Code::BadData, message).remedy(advice!(
                    "run ",
                    suggest::replace_member(),
                    " if the other members are healthy. Otherwise salvage another member's data \
                     directory, or restore a backup"
                ));
                input::suggest_snap_db(self.options, failure.with_path(&self.options.source))
            }
            SalvageError::Fill { index, cause } => {
                Failure::from(RecordsError::Records(cause)).with_path(&fills[index].path)
            }
            SalvageError::DifferentHistory { index, revision } => {
                Failure::refused(format!("{message} (--fill-from {})", name(index))).remedy(
                    format!(
                        "use a backup of the same cluster from before revision {revision}: for an \
                     archive, --fill-from ARCHIVE@{}. Otherwise remove this --fill-from",
                        revision.get().saturating_sub(1)
                    ),
                )
            }
            SalvageError::NoCommonHistory { index } => {
                Failure::refused(format!("{message} (--fill-from {})", name(index))).remedy(
                    "use a backup of the same cluster that is closer in time to the source, such \
                     as ARCHIVE@REVISION, or remove this --fill-from",
                )
            }
            SalvageError::Write(error) => rekindle_datadir::Error::from(error).into(),
            SalvageError::Changed => Failure::new(Code::Failed, message)
                .remedy("copy the source to a healthy disk, and salvage the copy"),
            _ => Failure::new(Code::Failed, message),
        }
    }
}

fn loss_refusal(context: &Context, options: &SalvageOptions, summary: &Summary) -> Failure {
    let command = ShellCommand::rekindle("salvage")
        .location(options.source.display())
        .flag("--output", options.output.display());
    let command = (options.fill_from.iter())
        .fold(command, |command, fill| command.flag("--fill-from", fill.display()))
        .optional_flag("--wal-dir", options.wal_dir.as_ref().map(|path| path.display()))
        .optional_flag("--spool", options.spool.directory().map(Path::display))
        .optional_flag("--fingerprint", options.keys.fingerprint);
    let restore = match summary.is_restore_equivalent() {
        true => {
            "\n  - The database file itself is intact. To restore it without salvaging, use \
             `rekindle restore`."
        }
        false => "",
    };
    let fill = match options.fill_from.is_empty() {
        true => "add --fill-from with a backup or another member's data directory",
        false => "add another --fill-from copy that has the missing data",
    };
    let (message, accept, command) = if summary.report.may_open_access {
        (
            "the snapshot was not written, because authentication would be off in it: any client could read and change all data",
            "To accept the loss, and to enable authentication again before clients connect, run",
            command.arg("--allow-no-auth"),
        )
    } else {
        let message = "the snapshot was not written, because some data may be missing or outdated";
        (message, "To accept the loss, run", command)
    };
    Failure::refused(message).remedy(advice!(
        "choose one:\n  - If the other members are healthy, run ",
        suggest::replace_member(),
        format!(
            " instead, which loses nothing.\n  - To fill the gaps, {fill}.{restore}\n  - {accept} "
        ),
        context
            .suggest(command)
            .arg("--accept-loss")
            .purpose("write the snapshot without the lost data")
    ))
}
