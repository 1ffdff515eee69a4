//! Saves this host's files to an archive if they have changed.

use super::certificates::certificates;
use super::collect::{CollectedFiles, collect_except};
use super::defaults::{DefaultFiles, default_files};
use super::{local_hostname, parse_host};
use crate::access::archive::open_archive;
use crate::access::host_pins::HostPins;
use crate::access::key_files::with_signing_key;
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{SpoolOptions, StorageOptions, WriteKeyOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::{format_time, now};
use clap::Args;
use jiff::Timestamp;
use rekindle_archive::Archive;
use rekindle_archive::format::files::HostFilesBackup;
use rekindle_archive::format::header::Moment;
use rekindle_datadir::SnapshotDigest;
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, set_private_umask, write_atomic};
use rekindle_protocol::exit::Code;
use rekindle_protocol::host_files::Certificate;
use rekindle_protocol::jobs::HostFilesOutput;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Settings of [`save`].
#[derive(Clone, Debug, Default, Args)]
pub struct SaveFilesOptions {
    /// Path or URL of the archive, which must be encrypted
    pub archive: String,
    /// Files and directories to save [default: those of etcd and its distribution]
    pub paths: Vec<PathBuf>,
    /// Host name to save the files under [default: this host's name]
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    pub host: Option<String>,
    /// Save the files even if none has changed
    #[arg(long)]
    pub force: bool,
    /// Staging directory, if not the default.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// The signing key and the expected fingerprint.
    #[command(flatten)]
    pub keys: WriteKeyOptions,
}

/// Saves the files. The status is an error if a path was missing or unreadable.
pub fn save(context: &Context, options: &SaveFilesOptions) -> Result<Outcome, Failure> {
    set_private_umask();
    let spool = Spool::new(context, options.spool.directory(), "files")?;
    let archive = open_archive(context, &options.archive, &options.store)?;
    let pin = HostPins::check(context, spool.directory(), &archive, options.keys.fingerprint)?;
    let archive = with_signing_key(context, archive, &options.keys)?;
    let DefaultFiles { paths: requested, excluded, required } = match &options.paths[..] {
        [] => default_files(context),
        _ => DefaultFiles { paths: requested_paths(options)?, ..DefaultFiles::default() },
    };
    let host = options.host.clone().unwrap_or_else(local_hostname);
    let found = collect_except(&host, &requested, &excluded).map_err(Failure::usage)?;
    if found.files.entries.is_empty() {
        let message = match (found.skipped.first(), &requested[..]) {
            (Some((path, why)), _) => format!("no files to save: cannot read {path}: {why}"),
            (None, []) => "no files to save: this host has none of the default paths".to_owned(),
            (None, paths) => {
                format!("no files to save: none of {} exists on this host", paths.join(", "))
            }
        };
        return Err(Failure::new(Code::NotFound, message)
            .remedy("list the files or directories to save as arguments"));
    }
    let known = LastSaveRecord::new(spool.directory(), &archive, &host);
    let mut digest = SnapshotDigest::new();
    digest.update(&found.files.encode());
    let digest = digest.of_all().to_string();
    let existing = match options.force {
        true => None,
        false => known.find_unchanged(&archive, &digest)?,
    };
    let saved = match existing {
        Some((name, saved_at)) => SavedFiles { name, unchanged_since: Some(format_time(saved_at)) },
        None => {
            // Write the local digest first: if that keeps failing, every run would upload the files
            // again.
            let now = now();
            known.write(&archive, &digest, now)?;
            let name = archive.add_host_files(&found.files, now)?;
            SavedFiles { name, unchanged_since: None }
        }
    };
    pin.save(context)?;
    let status = ensure_required(&required).and_then(|()| ensure_complete(&found));
    for (path, why) in &found.skipped {
        context.warn(format!("skipped {path}: {why}"));
    }
    let report =
        SavedFilesReport { files: &found.files, certificates: certificates(&found.files), saved };
    Ok(Outcome { report: Output::of(&report), status })
}

fn requested_paths(options: &SaveFilesOptions) -> Result<Vec<String>, Failure> {
    let requested = options.paths.iter().map(|path| {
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
    ) -> Result<Option<(String, Moment)>, Failure> {
        let read = std::fs::read(&self.path).unwrap_or_default();
        let known: Value = serde_json::from_slice(&read).unwrap_or_default();
        let is = |field: &str, value: &str| known.get(field).and_then(Value::as_str) == Some(value);
        // After a key change, the files must be saved again with the new keys.
        let fingerprint = archive.fingerprint().to_string();
        if !(is("digest", digest) && is("host", &self.host) && is("fingerprint", &fingerprint)) {
            return Ok(None);
        }
        let newest = archive.newest_host_files(&self.host)?;
        let at = known.get("at").and_then(Value::as_i64);
        Ok(newest.filter(|(_, saved_at)| at == Some(saved_at.0)))
    }

    fn write(&self, archive: &Archive, digest: &str, at: Moment) -> Result<(), Failure> {
        let failure = |error| Failure::io("writing", &self.path, &error);
        self.path.parent().map(Directory::create).transpose().map_err(failure)?;
        let fingerprint = archive.fingerprint().to_string();
        let text = json!({
            "digest": digest, "host": self.host, "at": at.0, "fingerprint": fingerprint,
        });
        write_atomic(&self.path, text.to_string(), 0o600, Durability::Cached).map_err(failure)
    }
}

/// Fails if a path that a restore needs is missing or unreadable, or is a link to such a path.
fn ensure_required(required: &[(&str, &str)]) -> Result<(), Failure> {
    for (path, why) in required {
        let Err(error) = std::fs::File::open(path) else { continue };
        let (code, remedy) = match error.kind() {
            std::io::ErrorKind::NotFound => {
                (Code::NotFound, "restore the missing path, or list the paths to save")
            }
            _ => (Code::Failed, "run the command as a user who can read this path"),
        };
        let message = format!(
            "cannot save {path} (all other files were saved): {error}. A restore needs it: {why}"
        );
        return Err(Failure::new(code, message).remedy(remedy));
    }
    Ok(())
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

/// The result of `save-files`.
struct SavedFilesReport<'a> {
    files: &'a HostFilesBackup,
    certificates: Vec<Certificate>,
    saved: SavedFiles,
}

impl Report for SavedFilesReport<'_> {
    const FIELDS: &'static [Field] =
        &[("host", "Host"), ("file", "File"), ("unchanged", "Unchanged"), ("entries", "Entries")];
    const COLUMNS: &'static [&'static str] = &["host", "file"];

    fn json(&self) -> impl Serialize {
        HostFilesOutput {
            host: self.files.host.clone(),
            file: self.saved.name.clone(),
            unchanged: self.saved.unchanged_since.is_some(),
            entries: self.files.entries.len(),
            certificates: self.certificates.clone(),
        }
    }

    fn text(&self) -> String {
        let Self { files, certificates, saved } = self;
        let soonest = certificates.iter().min_by_key(|certificate| certificate.not_after);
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
        text::key_value_lines(&rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dangling_link_does_not_count_as_a_required_file() {
        let directory = tempfile::tempdir().unwrap();
        let token = directory.path().join("token");
        std::os::unix::fs::symlink("node-token", &token).unwrap();
        let required = [(token.to_str().unwrap(), "it decrypts the snapshot")];
        let failure = ensure_required(&required).unwrap_err();
        assert_eq!(failure.code, Code::NotFound);
        assert!(failure.message.ends_with("it decrypts the snapshot"), "{}", failure.message);
        std::fs::write(directory.path().join("node-token"), "secret").unwrap();
        ensure_required(&required).unwrap();
    }
}
