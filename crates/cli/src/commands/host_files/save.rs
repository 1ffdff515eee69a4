//! `rekindle save-files`: saves this host's files to an archive if they have changed.

use super::{local_hostname, parse_host};
use crate::args::keys::WriteKeyArgs;
use crate::args::{OutputArgs, SpoolArgs, StoreArgs};
use crate::ops::access::archive::open_archive;
use crate::ops::access::key_files::with_signing_key;
use crate::ops::access::key_pin::KeyPin;
use crate::ops::access::spool::Spool;
use crate::ops::configured;
use crate::ops::error::Failure;
use crate::ops::host_files::{CollectedFiles, certificates, collect, default_paths};
use crate::ops::text::{self, group_digits};
use crate::ops::time::{format_time, now};
use crate::output::Output;
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, HostFilesEntry};
use rekindle_etcd::digest::SnapshotDigest;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use rekindle_protocol::host_files::Certificate;
use serde_json::{Value, json};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Save this host's certificates, manifests and configuration files to an encrypted archive
///
/// Without PATHS, the command saves the files needed to rebuild a kubeadm node or a systemd etcd
/// host, if they exist: /etc/kubernetes, Kubernetes' encryption-at-rest keys, the kubelet
/// configuration, systemd units and /etc/etcd. Owners, permissions and symbolic links are
/// preserved. Nothing is written if no file has changed since the last save.
#[derive(Debug, ClapArgs)]
pub(crate) struct SaveFilesArgs {
    /// Path or URL of the archive, which must be encrypted
    pub archive: String,
    /// Files and directories to save [default: the standard kubeadm and etcd paths]
    pub paths: Vec<PathBuf>,
    /// Host name to save the files under [default: this host's name]
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    pub host: Option<String>,
    /// Save the files even if none has changed
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub spool: SpoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: WriteKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(args: &SaveFilesArgs) -> Result<(), Failure> {
    set_private_umask();
    let spool = Spool::new(args.spool.directory(), "files")?;
    let archive = open_archive(&args.archive, &args.store)?;
    let said = configured::fingerprint(args.keys.fingerprint, archive.store());
    let pin = KeyPin::check(spool.directory(), &archive, said)?;
    let archive = with_signing_key(archive, &args.keys)?;
    let requested = requested_paths(args)?;
    let host = args.host.clone().unwrap_or_else(local_hostname);
    let found = collect(&host, &requested).map_err(Failure::usage)?;
    if found.files.entries.is_empty() {
        let message =
            format!("no files to save: none of {} exists on this host", requested.join(", "));
        return Err(Failure::new(Code::NotFound, message)
            .remedy("list the files or directories to save as arguments"));
    }
    let known = LastSaveRecord::new(spool.directory(), &archive, &host);
    let mut digest = SnapshotDigest::new();
    digest.update(&found.files.encode());
    let digest = digest.of_all().to_string();
    let existing = match args.force {
        true => None,
        false => known.find_unchanged(&archive, &digest)?,
    };
    let saved = match existing {
        Some(entry) => {
            SavedFiles { name: entry.name, unchanged_since: Some(format_time(entry.saved_at)) }
        }
        None => {
            // Write the local digest first: if that keeps failing, every run would upload the files
            // again.
            let now = now();
            known.write(&archive, &digest, now)?;
            let name = archive.add_host_files(&found.files, now)?;
            SavedFiles { name, unchanged_since: None }
        }
    };
    pin.save()?;
    saved_output(&found, &saved).print(args.output.format())?;
    ensure_complete(&found)
}

fn requested_paths(args: &SaveFilesArgs) -> Result<Vec<String>, Failure> {
    if args.paths.is_empty() {
        return Ok(default_paths());
    }
    let requested = args.paths.iter().map(|path| {
        let whole =
            std::path::absolute(path).map_err(|error| Failure::io("resolving", path, &error))?;
        let text = whole.into_os_string().into_string();
        text.map_err(|path| Failure::usage(format!("path {} is not valid UTF-8", path.display())))
    });
    requested.collect()
}

/// The archive object that holds the files, whether new or reused.
struct SavedFiles {
    name: String,
    unchanged_since: Option<String>,
}

/// A local record of this host's last save. The host has no private key, so it cannot compare its
/// files with the archive's contents.
struct LastSaveRecord {
    path: PathBuf,
    host: String,
}

impl LastSaveRecord {
    fn new(directory: &Path, archive: &Archive, host: &str) -> Self {
        Self { path: directory.join(format!("{}.files", archive.id())), host: host.to_owned() }
    }

    /// The host's newest backup in the archive, if the local record shows that it has this
    /// `digest`.
    fn find_unchanged(
        &self,
        archive: &Archive,
        digest: &str,
    ) -> Result<Option<HostFilesEntry>, Failure> {
        let read = std::fs::read(&self.path).unwrap_or_default();
        let known: Value = serde_json::from_slice(&read).unwrap_or_default();
        let is = |field: &str, value: &str| known.get(field).and_then(Value::as_str) == Some(value);
        // After a key change, the files must be saved again with the new keys.
        let fingerprint = archive.fingerprint().to_string();
        if !(is("digest", digest) && is("host", &self.host) && is("fingerprint", &fingerprint)) {
            return Ok(None);
        }
        let newest =
            archive.list_host_files()?.0.into_iter().rfind(|entry| entry.host == self.host);
        let at = known.get("at").and_then(Value::as_i64);
        Ok(newest.filter(|entry| at == Some(entry.saved_at.0)))
    }

    fn write(&self, archive: &Archive, digest: &str, at: Moment) -> Result<(), Failure> {
        let failure = |error| Failure::io("writing", &self.path, &error);
        let part = self.path.with_added_extension("part");
        let made = self.path.parent().map_or(Ok(()), |parent| {
            use std::os::unix::fs::DirBuilderExt;
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)
        });
        made.map_err(failure)?;
        let fingerprint = archive.fingerprint().to_string();
        let text = json!({
            "digest": digest, "host": self.host, "at": at.0, "fingerprint": fingerprint,
        });
        let mut options = std::fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&part);
        file.and_then(|mut file| file.write_all(text.to_string().as_bytes()))
            .and_then(|()| std::fs::rename(&part, &self.path))
            .map_err(failure)
    }
}

/// Fails if a requested path was missing or unreadable. Called after the other files are saved.
fn ensure_complete(found: &CollectedFiles) -> Result<(), Failure> {
    if let Some((path, why)) = found.skipped.iter().find(|(path, _)| !is_special_file(path)) {
        let message = format!("cannot save {path} (all other files were saved): {why}");
        return Err(Failure::new(Code::Failed, message)
            .remedy("run the command as a user who can read this path"));
    }
    match &found.missing[..] {
        [] => Ok(()),
        missing => {
            let message = format!(
                "cannot save {}: not found (all other files were saved)",
                missing.join(", ")
            );
            Err(Failure::new(Code::NotFound, message).remedy(
                "mount or restore the missing paths, or remove them from the list of paths to save",
            ))
        }
    }
}

/// Whether `path` is a socket, FIFO or device. Skipping such a file is not a failure.
fn is_special_file(path: &str) -> bool {
    std::fs::symlink_metadata(path)
        .is_ok_and(|found| !found.is_file() && !found.is_dir() && !found.is_symlink())
}

fn saved_output(found: &CollectedFiles, saved: &SavedFiles) -> Output {
    let files = &found.files;
    let certificates = certificates(files);
    let soonest = certificates.iter().min_by_key(|it| it.not_after);
    let simple = format!("{}, {}", files.host, saved.name);
    let mut out = Output { simple, ..Output::default() };
    out.add("host", "Host", files.host.clone());
    out.add("file", "File", saved.name.clone());
    out.add("unchanged", "Unchanged", saved.unchanged_since.is_some());
    out.add("entries", "Entries", files.entries.len());
    for (path, why) in &found.skipped {
        eprintln!("warning: skipped {path}: {why}");
    }
    let all: Vec<_> = certificates.iter().filter_map(|it| serde_json::to_value(it).ok()).collect();
    out.json.insert("certificates".to_owned(), all.into());
    let word = match &saved.unchanged_since {
        Some(since) => format!("unchanged since {since}"),
        None => "saved".to_owned(),
    };
    let mut rows = vec![
        (
            "files",
            format!(
                "{word}: {} files and directories of host {}",
                group_digits(files.entries.len()),
                files.host
            ),
        ),
        ("object", saved.name.clone()),
    ];
    if let Some(Certificate { path, subject, not_after }) = soonest {
        let days = not_after.duration_since(Timestamp::now()).as_hours() / 24;
        rows.push((
            "next expiry",
            format!("{not_after} (in {days} days): certificate {subject} in {path}"),
        ));
    }
    out.text = text::key_value_lines(&rows);
    out
}
