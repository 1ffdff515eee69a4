//! Saves this host's files to an archive if they have changed, and checks the saved files.

use super::certificates::certificates;
use super::collect::CollectedFiles;
use super::local_files::LocalFiles;
use super::read_back::{Reader, gap_advice, summary};
use super::{local_hostname, parse_host};
use crate::access::agent::is_agent_job;
use crate::access::archive::open_archive;
use crate::access::host_pins::HostPins;
use crate::access::key_files::with_signing_key;
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{SpoolOptions, StorageOptions, WriteKeyOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text;
use crate::runtime::time::{format_time, now};
use clap::Args;
use jiff::Timestamp;
use rekindle_archive::format::files::HostFilesBackup;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, ListedObject};
use rekindle_datadir::SnapshotDigest;
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, set_private_umask, write_atomic};
use rekindle_protocol::host_files::{Certificate, HostFilesCheck};
use rekindle_protocol::jobs::HostFilesOutput;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Settings of [`save`].
#[derive(Clone, Debug, Default, Args)]
pub struct SaveFilesOptions {
    /// Path or URL of the archive, which must be encrypted
    pub archive: String,
    /// Files and directories to save [default: hostFiles.paths of the configuration, else those
    /// that etcd and Kubernetes need]
    pub paths: Vec<PathBuf>,
    /// Host name to save the files under [default: hostFiles.host of the configuration, else this
    /// host's name]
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
    let configured = context.archive(archive.store()).and_then(|it| it.host_files.as_ref());
    let host = options.host.clone().or_else(|| configured?.host.clone());
    let host = host.unwrap_or_else(local_hostname);
    let paths = match configured {
        Some(configured) if options.paths.is_empty() => &configured.paths,
        _ => &options.paths,
    };
    let reader = Reader::new(context, &archive);
    let local =
        LocalFiles::read(context, &host, &absolute_paths(paths)?, reader.members.as_deref());
    let files = &local.found.files;
    let mut newest = archive.newest_host_files()?;
    let mut saved = None;
    if !files.entries.is_empty() {
        let known = LastSaveRecord::new(spool.directory(), &archive, &host);
        let previous = newest.get(&host).filter(|_| !options.force);
        let object = known.save_if_changed(&archive, files, previous)?;
        if object.unchanged_since.is_none() {
            newest = archive.newest_host_files()?;
        }
        pin.save(context)?;
        saved = Some(object);
    }
    // The other hosts' files are checked even if this host has none.
    let warn = |failure: &Failure| {
        context.warn(format!("cannot check the saved files: {}", failure.message));
    };
    let check = reader.check_after_save(&newest).inspect_err(warn).ok();
    let Some(saved) = saved else { return Err(local.nothing_to_save()) };
    local.report_left_out(context);
    if let Some(check) = check.as_ref().filter(|_| !is_agent_job()) {
        for gap in &check.gaps {
            let advice = gap_advice(context, &check.archive, gap);
            context.warn(format!("{}. To fix it: {advice}", gap.message));
        }
    }
    // The agent has a warning for a gap. A job that keeps failing would become a critical alert.
    let has_alert = is_agent_job() && check.as_ref().is_some_and(|it| it.unread.is_none());
    let status = local
        .ensure_complete()
        .and_then(|()| if has_alert { Ok(()) } else { local.ensure_needed() });
    let report =
        SavedFilesReport { found: &local.found, certificates: certificates(files), saved, check };
    Ok(Outcome { report: Output::of(&report), status })
}

fn absolute_paths(paths: &[PathBuf]) -> Result<Vec<String>, Failure> {
    let absolute = paths.iter().map(|path| {
        let whole =
            std::path::absolute(path).map_err(|error| Failure::io("resolving", path, &error))?;
        let text = whole.into_os_string().into_string();
        text.map_err(|path| Failure::usage(format!("path {} is not valid UTF-8", path.display())))
    });
    absolute.collect()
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

    /// Saves `files`, unless the host's `previous` backup has the same.
    fn save_if_changed(
        &self,
        archive: &Archive,
        files: &HostFilesBackup,
        previous: Option<&ListedObject>,
    ) -> Result<SavedFiles, Failure> {
        let mut digest = SnapshotDigest::new();
        digest.update(&files.encode());
        let digest = digest.of_all().to_string();
        if let Some((previous, at)) = previous.zip(self.time_of(archive, &digest))
            && archive.host_files_time(previous) == Some(at)
        {
            let name = previous.name.clone();
            return Ok(SavedFiles { name, unchanged_since: Some(format_time(at)) });
        }
        // Write the local digest first: if that keeps failing, every run would upload the files
        // again.
        let now = now();
        self.write(archive, &digest, now)?;
        Ok(SavedFiles { name: archive.add_host_files(files, now)?, unchanged_since: None })
    }

    /// The time of the last save, if the record shows that it had this `digest`.
    fn time_of(&self, archive: &Archive, digest: &str) -> Option<Moment> {
        let read = std::fs::read(&self.path).unwrap_or_default();
        let known: Value = serde_json::from_slice(&read).unwrap_or_default();
        let is = |field: &str, value: &str| known.get(field).and_then(Value::as_str) == Some(value);
        // After a key change, the files must be saved again with the new keys.
        let fingerprint = archive.fingerprint().to_string();
        if !(is("digest", digest) && is("host", &self.host) && is("fingerprint", &fingerprint)) {
            return None;
        }
        known.get("at").and_then(Value::as_i64).map(Moment)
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

/// The result of `save-files`.
struct SavedFilesReport<'a> {
    found: &'a CollectedFiles,
    certificates: Vec<Certificate>,
    saved: SavedFiles,
    check: Option<HostFilesCheck>,
}

impl Report for SavedFilesReport<'_> {
    const FIELDS: &'static [Field] =
        &[("host", "Host"), ("file", "File"), ("unchanged", "Unchanged"), ("entries", "Entries")];
    const COLUMNS: &'static [&'static str] = &["host", "file"];

    fn json(&self) -> impl Serialize {
        let CollectedFiles { files, excluded, .. } = self.found;
        let excluded = excluded.iter().map(|(path, _)| path);
        HostFilesOutput {
            host: files.host.clone(),
            file: self.saved.name.clone(),
            unchanged: self.saved.unchanged_since.is_some(),
            entries: files.entries.len(),
            certificates: self.certificates.clone(),
            left_out: files.skipped.iter().chain(excluded).cloned().collect(),
            check: self.check.clone(),
        }
    }

    fn text(&self) -> String {
        let Self { found: CollectedFiles { files, .. }, certificates, saved, check } = self;
        let soonest = certificates.iter().min_by_key(|certificate| certificate.not_after);
        let paths = text::count(files.entries.len(), "path");
        let subject = format!("the files of host \"{}\" ({paths})", files.host);
        let result = match &saved.unchanged_since {
            Some(since) => format!("not saved again: {subject} are unchanged since {since}"),
            None => format!("saved {subject}"),
        };
        let mut rows = vec![("files", result), ("object", saved.name.clone())];
        if let Some(Certificate { path, subject, not_after }) = soonest {
            let days =
                text::count(not_after.duration_since(Timestamp::now()).as_hours() / 24, "day");
            rows.push((
                "next expiry",
                format!("{not_after} (in {days}): certificate {subject} in {path}"),
            ));
        }
        rows.extend(check.as_ref().map(|check| ("check", summary(check))));
        text::key_value_lines(&rows)
    }
}
