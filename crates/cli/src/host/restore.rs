//! `rekindle restore-files`: lists, compares and restores a host's saved files.

use super::{parse_host, this_host};
use crate::archive::{ReadKeys, open, shown, unlock};
use crate::args::{OutputArgs, StoreArgs};
use crate::failure::{Code, Failure};
use crate::output::{self, Output, grouped};
use crate::time;
use clap::Args as ClapArgs;
use rekindle_agent::files::{Put, PutFault, Putting, certificates, differences, put};
use rekindle_archive::format::files::{FileEntry, FileKind, Files};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, FilesEntry};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Restore a host's certificates, manifests and configuration files from an archive
///
/// Without --host, the command lists the saved file sets of all hosts. With --host and --to, it
/// writes the files under that directory with their original owners and permissions; use --to / for
/// the original locations. If an existing file has different content, nothing is written, unless
/// --replace is set.
///
/// --list shows the saved files, and --diff compares them with the files on this host.
#[derive(Debug, ClapArgs)]
pub(crate) struct RestoreFilesArgs {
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
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeys,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(args: &RestoreFilesArgs) -> Result<(), Failure> {
    let archive = open(&args.archive, &args.store.clone().read_only())?;
    let (found, unreadable) = archive.files()?;
    for name in &unreadable {
        eprintln!(
            "warning: archive object {name} is corrupt; run rekindle archive verify for \
                   details, or rekindle archive repair to restore it from a copy"
        );
    }
    let Some(host) = &args.host else {
        hosts(&found).print(args.output.format())?;
        return damaged(&unreadable);
    };
    let entry = choose(&found, host, args.at.as_deref())?;
    // Object names sort by time. If a newer backup is corrupt, do not silently use an older one.
    let is_newer = |name: &&String| {
        name.strip_prefix("host/")
            .and_then(|it| it.split_once('/'))
            .is_some_and(|(of, _)| of == host)
            && **name > entry.name
    };
    if args.at.is_none() && unreadable.iter().any(|name| is_newer(&name)) {
        let what = format!(
            "the newest file backup of host {host} is corrupt; the previous readable backup is \
             from {}",
            shown(entry.at)
        );
        return Err(Failure::new(Code::BadData, what).remedy(format!(
            "repair the archive from a copy with rekindle archive repair, or use the older backup \
             with --to-time {}",
            shown(entry.at)
        )));
    }
    let archive: Archive = unlock(archive, &args.keys)?;
    let files = archive.read_files(entry)?;
    let out = match (&args.to, &args.diff) {
        (Some(to), _) => restored(&files, entry, to, args.replace)?,
        (None, Some(root)) => compared(&files, entry, root)?,
        (None, None) if args.list => listed(&files, entry),
        (None, None) => {
            return Err(Failure::usage("no action was specified for the host's files")
                .remedy("add --to DIR, --list or --diff"));
        }
    };
    out.print(args.output.format())
}

fn damaged(unreadable: &[String]) -> Result<(), Failure> {
    match unreadable.len() {
        0 => Ok(()),
        count => Err(Failure::new(
            Code::BadData,
            format!("corrupt backups of host files found: {count}"),
        )
        .remedy("repair the archive from a copy with rekindle archive repair")),
    }
}

/// Selects the newest file backup of `host`, or the newest one at or before `at`.
fn choose<'a>(
    found: &'a [FilesEntry],
    host: &str,
    at: Option<&str>,
) -> Result<&'a FilesEntry, Failure> {
    let of_host = || found.iter().filter(|entry| entry.host == host);
    let latest = at.map(moment).transpose()?.unwrap_or(Moment(i64::MAX));
    if let Some(entry) = of_host().rfind(|entry| entry.at <= latest) {
        return Ok(entry);
    }
    let (what, remedy) = match of_host().next() {
        Some(first) => (
            format!("no file backup of host {host} exists at or before the requested time"),
            format!("choose a later time; the oldest backup is from {}", shown(first.at)),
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
    Err(Failure::new(Code::NotFound, what).remedy(remedy))
}

fn moment(text: &str) -> Result<Moment, Failure> {
    // A duration of zero is accepted here, unlike in a restore point.
    let text = if time::parse_duration(text).is_ok_and(|age| age.is_zero()) { "now" } else { text };
    Ok(Moment(time::parse_time(text, jiff::Timestamp::now())?.as_millisecond()))
}

fn hosts(found: &[FilesEntry]) -> Output {
    let mut out = Output::default();
    let told = |it: &FilesEntry| {
        json!({
            "host": it.host, "time": shown(it.at), "entries": it.count, "bytes": it.logical_bytes,
            "file": it.name,
        })
    };
    out.json.insert("files".to_owned(), found.iter().map(told).collect::<Vec<_>>().into());
    let row = |it: &FilesEntry| {
        out.simple += &format!("{}, {}, {}\n", it.host, shown(it.at), it.count);
        vec![it.host.clone(), shown(it.at), grouped(it.count), output::bytes(it.logical_bytes)]
    };
    let rows: Vec<_> = found.iter().map(row).collect();
    out.text = output::table(&["HOST", "TIME", "ENTRIES", "SIZE"], &rows);
    let this = this_host();
    if !found.iter().any(|it| it.host == this) {
        out.text += &output::lines(&[("this host", format!("{this} has no files in the archive"))]);
    }
    out
}

/// Starts the output with the fields common to all actions, and warns about paths that the backup
/// lacks.
fn begun(files: &Files, entry: &FilesEntry) -> Output {
    let mut out =
        Output { simple: format!("{}, {}", files.host, shown(entry.at)), ..Output::default() };
    out.add("host", "Host", files.host.clone());
    out.add("time", "Time", shown(entry.at));
    out.add("entries", "Entries", files.entries.len());
    out.json.insert("leftOut".to_owned(), files.left_out.clone().into());
    for path in &files.left_out {
        eprintln!(
            "warning: {path} is not in this backup: it was missing or unreadable when the \
                   files were saved"
        );
    }
    out
}

fn kind(entry: &FileEntry) -> String {
    match &entry.what {
        FileKind::Directory => "directory".to_owned(),
        FileKind::File(bytes) => output::bytes(bytes.len() as u64),
        FileKind::Link(target) => format!("-> {target}"),
    }
}

fn listed(files: &Files, entry: &FilesEntry) -> Output {
    let mut out = begun(files, entry);
    let told = |it: &FileEntry| {
        let mode = format!("{:04o}", it.mode);
        json!({ "path": it.path, "mode": mode, "owner": it.owner, "group": it.group, "what": kind(it) })
    };
    let all: Vec<_> = files.entries.iter().map(told).collect();
    out.json.insert("files".to_owned(), all.into());
    let expiry = certificates(files);
    let row = |it: &FileEntry| {
        let of_file = expiry.iter().filter(|found| found.path == it.path);
        let expires = of_file.map(|found| found.not_after).min();
        vec![
            format!("{:04o}", it.mode),
            format!("{}:{}", it.owner, it.group),
            kind(it),
            it.path.clone(),
            expires.map(|at| format!("expires {at}")).unwrap_or_default(),
        ]
    };
    let rows: Vec<_> = files.entries.iter().map(row).collect();
    out.text = output::table(&["MODE", "OWNER", "CONTENT", "PATH", "CERTIFICATE"], &rows);
    out
}

fn compared(files: &Files, entry: &FilesEntry, root: &Path) -> Result<Output, Failure> {
    let failure = |error| Failure::io("reading files under", root, &error);
    let mut found = differences(files, root).map_err(failure)?;
    found.extend(added(files, root));
    found.sort_by(|a, b| a.0.cmp(&b.0));
    let mut out = begun(files, entry);
    out.simple = found.len().to_string();
    out.add("different", "Different", found.len());
    let told = |(path, is): &(String, rekindle_agent::files::Difference)| json!({ "path": path, "difference": is.word() });
    let all: Vec<Value> = found.iter().map(told).collect();
    out.json.insert("differences".to_owned(), all.into());
    let rows: Vec<_> =
        found.iter().map(|(path, is)| vec![is.label().to_owned(), path.clone()]).collect();
    out.text = output::table(&["DIFFERENCE", "PATH"], &rows);
    let count = format!(
        "{} of {} files and directories differ",
        grouped(found.len()),
        grouped(files.entries.len())
    );
    out.text += &output::lines(&[("compared", count)]);
    Ok(out)
}

/// Files under the saved paths that exist on this host but not in the backup. Empty unless `root`
/// is `/`.
fn added(files: &Files, root: &Path) -> Vec<(String, rekindle_agent::files::Difference)> {
    if root != Path::new("/") {
        return Vec::new();
    }
    let Ok(here) = rekindle_agent::files::collect(&files.host, &files.asked) else {
        return Vec::new();
    };
    let is_new = |entry: &FileEntry| {
        files.entries.binary_search_by(|kept| kept.path.cmp(&entry.path)).is_err()
    };
    let new = here.files.entries.into_iter().filter(is_new);
    new.map(|entry| (entry.path, rekindle_agent::files::Difference::Added)).collect()
}

fn restored(
    files: &Files,
    entry: &FilesEntry,
    to: &Path,
    replace: bool,
) -> Result<Output, Failure> {
    let to = std::path::absolute(to).map_err(|error| Failure::io("resolving", to, &error))?;
    let aside = format!(".before-{}", time::for_names());
    let done =
        put(files, Putting { root: &to, replace, aside: &aside }).map_err(|fault| match fault {
            PutFault::InTheWay(what) => Failure::refused(what).remedy(
                "compare the files with --diff, then add --replace to rename the existing files, \
                 or restore into an empty directory",
            ),
            PutFault::Failed(what) => Failure::new(Code::Failed, what).remedy(
                "fix the problem and run the command again; files that were already restored are \
                 kept",
            ),
        })?;
    let Put { written, same, aside, not_owned } = &done;
    let mut out = begun(files, entry);
    out.add("written", "Written", written.len());
    out.add("same", "Same", *same);
    let moved: Vec<_> = aside.iter().map(|path| path.display().to_string()).collect();
    out.json.insert("movedAside".to_owned(), moved.clone().into());
    let mut rows = vec![(
        "restored",
        format!(
            "{} files and directories of host {} (saved {}) under {}; {} were already identical",
            grouped(written.len()),
            files.host,
            shown(entry.at),
            to.display(),
            grouped(same)
        ),
    )];
    rows.extend(moved.into_iter().map(|path| ("old file", path)));
    if *not_owned > 0 {
        let what = format!(
            "cannot set the owner of {} file(s): only root can change owners",
            grouped(not_owned)
        );
        rows.push(("owners", what));
    }
    out.text = output::lines(&rows);
    Ok(out)
}
