//! Lists, compares and restores a host's saved files.

use super::certificates::certificates;
use super::collect::{Selection, collect};
use super::empty_etcd::Holds;
use super::exclude::Exclusions;
use super::write::{
    Difference, FileRestoreError, FileRestoreOptions, RestoredFiles, check_conflicts, differences,
    restore_files,
};
use super::{local_hostname, parse_host};
use crate::access::archive::open_archive;
use crate::access::key_files::unlock;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::{self, format_time};
use clap::Args;
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup, Note};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, HostFilesEntry, parse_files_time};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// Settings of [`restore`].
#[derive(Clone, Debug, Default, Args)]
pub struct RestoreFilesOptions {
    /// Path or URL of the archive
    pub archive: String,
    /// Name of the host whose files to use
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    pub host: Option<String>,
    /// Use the files as saved at this time (2026-11-20T10:00:00Z) or this long ago (10m) [default:
    /// the newest]
    #[arg(long = "to-time", value_name = "TIME")]
    pub at: Option<String>,
    /// Write the files under this directory
    #[arg(long, value_name = "DIR", requires = "host")]
    pub to: Option<PathBuf>,
    /// Replace existing files that differ; each is first renamed to NAME.before-TIME
    #[arg(long, requires = "to")]
    pub replace: bool,
    /// List the saved files
    #[arg(long, requires = "host", conflicts_with_all = ["to", "diff"])]
    pub list: bool,
    /// Compare the saved files with those under this directory [default: /]
    #[arg(long, value_name = "DIR", requires = "host", num_args = 0..=1, default_missing_value = "/", conflicts_with = "to")]
    pub diff: Option<PathBuf>,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys of the archive.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Lists, compares or writes saved files. The status is an error if the list of all hosts omits a
/// corrupt backup.
pub fn restore(context: &Context, options: &RestoreFilesOptions) -> Result<Outcome, Failure> {
    let archive = open_archive(context, &options.archive, &options.store.clone().read_only())?;
    let (found, unreadable) = archive.list_host_files()?;
    for name in &unreadable {
        context.warn(format!(
            "archive object {name} is corrupt. Run rekindle archive verify ARCHIVE for \
                   details, or rekindle archive repair ARCHIVE --from COPY to restore it from a \
                   copy"
        ));
    }
    let Some(host) = &options.host else {
        return Ok(Outcome {
            report: Output::of(&HostsReport { backups: &found }),
            status: ensure_all_readable(&unreadable),
        });
    };
    let latest = options.at.as_deref().map(parse_moment).transpose()?.unwrap_or(Moment(i64::MAX));
    let entry = select_backup(&found, host, latest)?;
    // Object names sort by time. If a newer backup is corrupt, do not silently use an older one.
    let is_newer = |name: &&String| {
        name.strip_prefix("host/")
            .and_then(|it| it.split_once('/'))
            .is_some_and(|(of, _)| of == host)
            && **name > entry.name
            && parse_files_time(name).is_none_or(|saved_at| saved_at <= latest)
    };
    if unreadable.iter().any(|name| is_newer(&name)) {
        let message = format!(
            "the requested file backup of host {host} is corrupt; the previous readable backup is \
             from {}",
            format_time(entry.saved_at)
        );
        return Err(Failure::new(Code::BadData, message).remedy(advice!(
            "repair the archive from a copy with ",
            suggest::repair_archive(),
            format!(", or use the older backup with --to-time {}", format_time(entry.saved_at))
        )));
    }
    let archive: Archive = unlock(context, archive, &options.keys)?;
    let files = archive.read_host_files(entry)?;
    let out = match (&options.to, &options.diff) {
        (Some(to), _) => write_files(context, &files, entry, to, options.replace)?,
        (None, Some(root)) => diff_files(context, &files, entry, root)?,
        (None, None) if options.list => Output::of(&FileListReport {
            backup: describe_backup(context, &files, entry),
            files: &files,
        }),
        (None, None) => {
            return Err(Failure::usage("no action was specified for the host's files")
                .remedy("add --to DIR, --list or --diff"));
        }
    };
    Ok(Outcome { report: out, status: Ok(()) })
}

fn ensure_all_readable(unreadable: &[String]) -> Result<(), Failure> {
    match unreadable.len() {
        0 => Ok(()),
        count => Err(Failure::new(
            Code::BadData,
            format!("corrupt backups of host files found: {count}"),
        )
        .remedy(advice!(
            "repair the archive from a copy with ",
            suggest::repair_archive(),
            ". If there is no copy, give up the corrupt backups with ",
            suggest::accept_loss()
        ))),
    }
}

/// Selects the newest file backup of `host` at or before `latest`.
fn select_backup<'a>(
    found: &'a [HostFilesEntry],
    host: &str,
    latest: Moment,
) -> Result<&'a HostFilesEntry, Failure> {
    let of_host = || found.iter().filter(|entry| entry.host == host);
    if let Some(entry) = of_host().rfind(|entry| entry.saved_at <= latest) {
        return Ok(entry);
    }
    let (message, remedy) = match of_host().next() {
        Some(first) => (
            format!("no file backup of host {host} exists at or before the requested time"),
            format!(
                "choose a later time; the oldest backup is from {}",
                format_time(first.saved_at)
            ),
        ),
        None => {
            let mut hosts: Vec<_> = found.iter().map(|entry| &*entry.host).collect();
            hosts.dedup();
            (
                format!("the archive contains no files of host {host}"),
                format!("set --host to one of the hosts in the archive: {}", hosts.join(", ")),
            )
        }
    };
    Err(Failure::new(Code::NotFound, message).remedy(remedy))
}

fn parse_moment(text: &str) -> Result<Moment, Failure> {
    // A duration of zero is accepted here, unlike in a restore point.
    let text = if rekindle_config::parse_duration(text).is_ok_and(|age| age.is_zero()) {
        "now"
    } else {
        text
    };
    Ok(Moment(time::parse_time(text, jiff::Timestamp::now())?.as_millisecond()))
}

/// The file backups of all hosts.
struct HostsReport<'a> {
    backups: &'a [HostFilesEntry],
}

#[derive(Serialize)]
struct HostsJson {
    files: Vec<HostJson>,
}

#[derive(Serialize)]
struct HostJson {
    host: String,
    time: String,
    entries: u64,
    bytes: u64,
    file: String,
}

impl Report for HostsReport<'_> {
    fn json(&self) -> impl Serialize {
        let files = self.backups.iter().map(|backup| HostJson {
            host: backup.host.clone(),
            time: format_time(backup.saved_at),
            entries: backup.count,
            bytes: backup.logical_bytes,
            file: backup.name.clone(),
        });
        HostsJson { files: files.collect() }
    }

    fn text(&self) -> String {
        let row = |backup: &HostFilesEntry| {
            vec![
                backup.host.clone(),
                format_time(backup.saved_at),
                group_digits(backup.count),
                text::format_bytes(backup.logical_bytes),
            ]
        };
        let rows: Vec<_> = self.backups.iter().map(row).collect();
        let mut text = text::table(&["HOST", "TIME", "ENTRIES", "SIZE"], &rows);
        let this = local_hostname();
        if !self.backups.iter().any(|backup| backup.host == this) {
            text += &text::key_value_lines(&[(
                "this host",
                format!("{this} has no files in the archive"),
            )]);
        }
        text
    }

    fn simple(&self) -> String {
        let line = |backup: &HostFilesEntry| {
            format!("{}, {}, {}\n", backup.host, format_time(backup.saved_at), backup.count)
        };
        self.backups.iter().map(line).collect()
    }
}

/// The keys that the results of all actions start with.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BackupJson {
    host: String,
    time: String,
    entries: usize,
    left_out: Vec<String>,
}

/// Describes a backup, and warns about the paths that it lacks.
fn describe_backup(
    context: &Context,
    files: &HostFilesBackup,
    entry: &HostFilesEntry,
) -> BackupJson {
    for path in &files.skipped {
        context.warn(format!(
            "{path} is not in this backup: it was missing, unreadable or too large when the files \
             were saved"
        ));
    }
    let excluded = files.notes().filter_map(|note| match note {
        Note::Excluded(path) | Note::Needed(path) => Some(path.to_owned()),
        _ => None,
    });
    let excluded: Vec<_> = excluded.collect();
    for path in &excluded {
        context.info(format!("{path} was left out of this backup"));
    }
    BackupJson {
        host: files.host.clone(),
        time: format_time(entry.saved_at),
        entries: files.entries.len(),
        left_out: [files.skipped.clone(), excluded].concat(),
    }
}

fn describe_kind(entry: &FileEntry) -> String {
    match &entry.kind {
        FileKind::Directory => "directory".to_owned(),
        FileKind::File(bytes) => text::format_bytes(bytes.len() as u64),
        FileKind::Link(target) => format!("-> {target}"),
    }
}

/// The result of `--list`.
struct FileListReport<'a> {
    backup: BackupJson,
    files: &'a HostFilesBackup,
}

#[derive(Serialize)]
struct FileListJson<'a> {
    #[serde(flatten)]
    backup: &'a BackupJson,
    files: Vec<FileJson>,
}

#[derive(Serialize)]
struct FileJson {
    path: String,
    mode: String,
    owner: u32,
    group: u32,
    what: String,
}

impl Report for FileListReport<'_> {
    const FIELDS: &'static [Field] = &[("host", "Host"), ("time", "Time"), ("entries", "Entries")];
    const COLUMNS: &'static [&'static str] = &["host", "time"];

    fn json(&self) -> impl Serialize {
        let files = self.files.entries.iter().map(|file| FileJson {
            path: file.path.clone(),
            mode: format!("{:04o}", file.mode),
            owner: file.uid,
            group: file.gid,
            what: describe_kind(file),
        });
        FileListJson { backup: &self.backup, files: files.collect() }
    }

    fn text(&self) -> String {
        let certificates = certificates(self.files);
        let row = |file: &FileEntry| {
            let of_file = certificates.iter().filter(|found| found.path == file.path);
            let expires = of_file.map(|found| found.not_after).min();
            vec![
                format!("{:04o}", file.mode),
                format!("{}:{}", file.uid, file.gid),
                describe_kind(file),
                file.path.clone(),
                expires.map(|at| format!("expires {at}")).unwrap_or_default(),
            ]
        };
        let rows: Vec<_> = self.files.entries.iter().map(row).collect();
        text::table(&["MODE", "OWNER", "CONTENT", "PATH", "CERTIFICATE"], &rows)
    }
}

/// The result of `--diff`.
struct FileDiffReport {
    backup: BackupJson,
    differences: Vec<(String, Difference)>,
}

#[derive(Serialize)]
struct FileDiffJson<'a> {
    #[serde(flatten)]
    backup: &'a BackupJson,
    different: usize,
    differences: Vec<DifferenceJson>,
}

#[derive(Serialize)]
struct DifferenceJson {
    path: String,
    difference: &'static str,
}

impl Report for FileDiffReport {
    const FIELDS: &'static [Field] =
        &[("host", "Host"), ("time", "Time"), ("entries", "Entries"), ("different", "Different")];
    const COLUMNS: &'static [&'static str] = &["different"];

    fn json(&self) -> impl Serialize {
        let differences = self.differences.iter().map(|(path, difference)| DifferenceJson {
            path: path.clone(),
            difference: difference.as_str(),
        });
        FileDiffJson {
            backup: &self.backup,
            different: self.differences.len(),
            differences: differences.collect(),
        }
    }

    fn text(&self) -> String {
        let rows = self
            .differences
            .iter()
            .map(|(path, difference)| vec![difference.label().to_owned(), path.clone()]);
        let count = format!(
            "differences in {} of {}",
            group_digits(self.differences.len()),
            text::count(self.backup.entries, "path")
        );
        text::table(&["DIFFERENCE", "PATH"], &rows.collect::<Vec<_>>())
            + &text::key_value_lines(&[("compared", count)])
    }
}

/// The result of `--to`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RestoredFilesReport {
    #[serde(flatten)]
    backup: BackupJson,
    written: usize,
    same: usize,
    moved_aside: Vec<String>,
    #[serde(skip)]
    root: PathBuf,
    #[serde(skip)]
    chown_failures: usize,
}

impl Report for RestoredFilesReport {
    const FIELDS: &'static [Field] = &[
        ("host", "Host"),
        ("time", "Time"),
        ("entries", "Entries"),
        ("written", "Written"),
        ("same", "Same"),
    ];
    const COLUMNS: &'static [&'static str] = &["host", "time"];

    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        let restored = format!(
            "{} to {}, from the backup of host {} at {}",
            text::count(self.written, "path"),
            self.root.display(),
            self.backup.host,
            self.backup.time
        );
        let mut rows = vec![("restored", restored)];
        if self.same > 0 {
            rows.push((
                "unchanged",
                format!("{} already matched the backup", group_digits(self.same)),
            ));
        }
        rows.extend(self.moved_aside.iter().map(|path| ("old file", path.clone())));
        if self.chown_failures > 0 {
            let message = format!(
                "cannot set the owner of {}: only root can change owners",
                text::count(self.chown_failures, "file")
            );
            rows.push(("owners", message));
        }
        text::key_value_lines(&rows)
    }
}

fn diff_files(
    context: &Context,
    files: &HostFilesBackup,
    entry: &HostFilesEntry,
    root: &Path,
) -> Result<Output, Failure> {
    let failure = |error| Failure::io("reading files under", root, &error);
    let mut found = differences(files, root).map_err(failure)?;
    found.extend(added_files(context, files, root));
    found.sort_by(|a, b| a.0.cmp(&b.0));
    let backup = describe_backup(context, files, entry);
    Ok(Output::of(&FileDiffReport { backup, differences: found }))
}

/// Files under the saved paths that exist on this host but not in the backup. Empty unless `root`
/// is `/`.
fn added_files(
    context: &Context,
    files: &HostFilesBackup,
    root: &Path,
) -> Vec<(String, Difference)> {
    if root != Path::new("/") {
        return Vec::new();
    }
    let listed = files.requested_paths().map(str::to_owned).collect();
    let selection =
        Selection { listed, exclusions: Exclusions::new(context), ..Selection::default() };
    let local = collect(&files.host, &selection);
    let is_new = |entry: &FileEntry| {
        files.entries.binary_search_by(|kept| kept.path.cmp(&entry.path)).is_err()
    };
    let new = local.files.entries.into_iter().filter(is_new);
    new.map(|entry| (entry.path, Difference::Added)).collect()
}

fn write_files(
    context: &Context,
    files: &HostFilesBackup,
    entry: &HostFilesEntry,
    to: &Path,
    replace: bool,
) -> Result<Output, Failure> {
    let to = std::path::absolute(to).map_err(|error| Failure::io("resolving", to, &error))?;
    let suffix = format!(".before-{}", time::filename_timestamp());
    let options = FileRestoreOptions { root: &to, replace, backup_suffix: &suffix };
    let is_this_host = to.canonicalize().is_ok_and(|root| root == Path::new("/"));
    let RestoredFiles { written, unchanged, renamed, chown_failures } = if is_this_host {
        let (restored, holds) = write_to_this_host(files, options)?;
        holds.iter().for_each(|hold| context.info(hold));
        restored
    } else {
        restore_files(files, options).map_err(restore_failure)?
    };
    Ok(Output::of(&RestoredFilesReport {
        backup: describe_backup(context, files, entry),
        written: written.len(),
        same: unchanged,
        moved_aside: renamed.iter().map(|path| path.display().to_string()).collect(),
        root: to,
        chown_failures,
    }))
}

/// Writes `files` to this host, and holds an etcd without data. Files that differ are renamed with `suffix`.
///
/// # Errors
/// A file cannot be written, or a unit cannot be held.
pub fn install_files(files: &HostFilesBackup, suffix: &str) -> Result<(), Failure> {
    let options = FileRestoreOptions { root: Path::new("/"), replace: true, backup_suffix: suffix };
    write_to_this_host(files, options).map(drop)
}

/// Also returns a sentence for each etcd that is held.
fn write_to_this_host(
    files: &HostFilesBackup,
    options: FileRestoreOptions<'_>,
) -> Result<(RestoredFiles, Vec<String>), Failure> {
    let holds = Holds::plan(files)?;
    // A conflict must leave the host unchanged, at either path of a manifest.
    for files in [files, &holds.files] {
        check_conflicts(files, options).map_err(restore_failure)?;
    }
    holds.begin(options.backup_suffix)?;
    let restored = restore_files(&holds.files, options).map_err(restore_failure)?;
    Ok((restored, holds.finish()?))
}

fn restore_failure(error: FileRestoreError) -> Failure {
    match error {
        FileRestoreError::Conflict(message) => Failure::refused(message).remedy(
            "compare the files with --diff, then add --replace to rename the existing files, or \
             restore into an empty directory",
        ),
        FileRestoreError::Failed(message) => Failure::new(Code::Failed, message).remedy(
            "fix the problem and run the command again; files that were already restored are kept",
        ),
    }
}
