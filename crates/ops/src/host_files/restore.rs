//! Lists, compares and restores a host's saved files.

use super::certificates::certificates;
use super::collect::collect;
use super::write::{
    Difference, FileRestoreError, FileRestoreOptions, RestoredFiles, differences, restore_files,
};
use super::{local_hostname, parse_host};
use crate::access::archive::open_archive;
use crate::access::key_files::unlock;
use crate::context::Context;
use crate::error::Failure;
use crate::options::{ReadKeyOptions, StorageOptions};
use crate::outcome::Outcome;
use crate::report::Output;
use crate::text::{self, group_digits};
use crate::time::{self, format_time};
use clap::Args;
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, HostFilesEntry};
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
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
    #[arg(long = "to-time", alias = "at", value_name = "TIME")]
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
            "archive object {name} is corrupt; run rekindle archive verify ARCHIVE for \
                   details, or rekindle archive repair ARCHIVE --from COPY to restore it from a \
                   copy"
        ));
    }
    let Some(host) = &options.host else {
        return Ok(Outcome {
            report: hosts_output(&found),
            status: ensure_all_readable(&unreadable),
        });
    };
    let entry = select_backup(&found, host, options.at.as_deref())?;
    // Object names sort by time. If a newer backup is corrupt, do not silently use an older one.
    let is_newer = |name: &&String| {
        name.strip_prefix("host/")
            .and_then(|it| it.split_once('/'))
            .is_some_and(|(of, _)| of == host)
            && **name > entry.name
    };
    if options.at.is_none() && unreadable.iter().any(|name| is_newer(&name)) {
        let message = format!(
            "the newest file backup of host {host} is corrupt; the previous readable backup is \
             from {}",
            format_time(entry.saved_at)
        );
        return Err(Failure::new(Code::BadData, message).remedy(format!(
            "repair the archive from a copy with rekindle archive repair ARCHIVE --from COPY, or \
             use the older backup with --to-time {}",
            format_time(entry.saved_at)
        )));
    }
    let archive: Archive = unlock(context, archive, &options.keys)?;
    let files = archive.read_host_files(entry)?;
    let out = match (&options.to, &options.diff) {
        (Some(to), _) => write_files(context, &files, entry, to, options.replace)?,
        (None, Some(root)) => diff_files(context, &files, entry, root)?,
        (None, None) if options.list => list_files(context, &files, entry),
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
        .remedy("repair the archive from a copy with rekindle archive repair ARCHIVE --from COPY")),
    }
}

/// Selects the newest file backup of `host`, or the newest one at or before `at`.
fn select_backup<'a>(
    found: &'a [HostFilesEntry],
    host: &str,
    at: Option<&str>,
) -> Result<&'a HostFilesEntry, Failure> {
    let of_host = || found.iter().filter(|entry| entry.host == host);
    let latest = at.map(parse_moment).transpose()?.unwrap_or(Moment(i64::MAX));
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

fn hosts_output(found: &[HostFilesEntry]) -> Output {
    let mut out = Output::default();
    let to_json = |it: &HostFilesEntry| {
        json!({
            "host": it.host, "time": format_time(it.saved_at), "entries": it.count, "bytes": it.logical_bytes,
            "file": it.name,
        })
    };
    out.json.insert("files".to_owned(), found.iter().map(to_json).collect::<Vec<_>>().into());
    let row = |it: &HostFilesEntry| {
        out.simple += &format!("{}, {}, {}\n", it.host, format_time(it.saved_at), it.count);
        vec![
            it.host.clone(),
            format_time(it.saved_at),
            group_digits(it.count),
            text::format_bytes(it.logical_bytes),
        ]
    };
    let rows: Vec<_> = found.iter().map(row).collect();
    out.text = text::table(&["HOST", "TIME", "ENTRIES", "SIZE"], &rows);
    let this = local_hostname();
    if !found.iter().any(|it| it.host == this) {
        out.text +=
            &text::key_value_lines(&[("this host", format!("{this} has no files in the archive"))]);
    }
    out
}

/// Starts the output with the fields common to all actions, and warns about paths that the backup
/// lacks.
fn common_output(context: &Context, files: &HostFilesBackup, entry: &HostFilesEntry) -> Output {
    let mut out = Output {
        simple: format!("{}, {}", files.host, format_time(entry.saved_at)),
        ..Output::default()
    };
    out.add("host", "Host", files.host.clone());
    out.add("time", "Time", format_time(entry.saved_at));
    out.add("entries", "Entries", files.entries.len());
    out.json.insert("leftOut".to_owned(), files.skipped.clone().into());
    for path in &files.skipped {
        context.warn(format!(
            "{path} is not in this backup: it was missing or unreadable when the \
                   files were saved"
        ));
    }
    out
}

fn describe_kind(entry: &FileEntry) -> String {
    match &entry.kind {
        FileKind::Directory => "directory".to_owned(),
        FileKind::File(bytes) => text::format_bytes(bytes.len() as u64),
        FileKind::Link(target) => format!("-> {target}"),
    }
}

fn list_files(context: &Context, files: &HostFilesBackup, entry: &HostFilesEntry) -> Output {
    let mut out = common_output(context, files, entry);
    let to_json = |it: &FileEntry| {
        let mode = format!("{:04o}", it.mode);
        json!({ "path": it.path, "mode": mode, "owner": it.uid, "group": it.gid, "what": describe_kind(it) })
    };
    let all: Vec<_> = files.entries.iter().map(to_json).collect();
    out.json.insert("files".to_owned(), all.into());
    let expiry = certificates(files);
    let row = |it: &FileEntry| {
        let of_file = expiry.iter().filter(|found| found.path == it.path);
        let expires = of_file.map(|found| found.not_after).min();
        vec![
            format!("{:04o}", it.mode),
            format!("{}:{}", it.uid, it.gid),
            describe_kind(it),
            it.path.clone(),
            expires.map(|at| format!("expires {at}")).unwrap_or_default(),
        ]
    };
    let rows: Vec<_> = files.entries.iter().map(row).collect();
    out.text = text::table(&["MODE", "OWNER", "CONTENT", "PATH", "CERTIFICATE"], &rows);
    out
}

fn diff_files(
    context: &Context,
    files: &HostFilesBackup,
    entry: &HostFilesEntry,
    root: &Path,
) -> Result<Output, Failure> {
    let failure = |error| Failure::io("reading files under", root, &error);
    let mut found = differences(files, root).map_err(failure)?;
    found.extend(added_files(files, root));
    found.sort_by(|a, b| a.0.cmp(&b.0));
    let mut out = common_output(context, files, entry);
    out.simple = found.len().to_string();
    out.add("different", "Different", found.len());
    let to_json =
        |(path, is): &(String, Difference)| json!({ "path": path, "difference": is.as_str() });
    let all: Vec<Value> = found.iter().map(to_json).collect();
    out.json.insert("differences".to_owned(), all.into());
    let rows: Vec<_> =
        found.iter().map(|(path, is)| vec![is.label().to_owned(), path.clone()]).collect();
    out.text = text::table(&["DIFFERENCE", "PATH"], &rows);
    let count = format!(
        "{} of {} files and directories differ",
        group_digits(found.len()),
        group_digits(files.entries.len())
    );
    out.text += &text::key_value_lines(&[("compared", count)]);
    Ok(out)
}

/// Files under the saved paths that exist on this host but not in the backup. Empty unless `root`
/// is `/`.
fn added_files(files: &HostFilesBackup, root: &Path) -> Vec<(String, Difference)> {
    if root != Path::new("/") {
        return Vec::new();
    }
    let Ok(local) = collect(&files.host, &files.requested) else {
        return Vec::new();
    };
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
    let RestoredFiles { written, unchanged, renamed, chown_failures } =
        restore_files(files, options).map_err(restore_failure)?;
    let mut out = common_output(context, files, entry);
    out.add("written", "Written", written.len());
    out.add("same", "Same", unchanged);
    let moved: Vec<_> = renamed.iter().map(|path| path.display().to_string()).collect();
    out.json.insert("movedAside".to_owned(), moved.clone().into());
    let mut rows = vec![(
        "restored",
        format!(
            "{} files and directories of host {} (saved {}) under {}; {} were already identical",
            group_digits(written.len()),
            files.host,
            format_time(entry.saved_at),
            to.display(),
            group_digits(unchanged)
        ),
    )];
    rows.extend(moved.into_iter().map(|path| ("old file", path)));
    if chown_failures > 0 {
        let message = format!(
            "cannot set the owner of {} file(s): only root can change owners",
            group_digits(chown_failures)
        );
        rows.push(("owners", message));
    }
    out.text = text::key_value_lines(&rows);
    Ok(out)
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
