//! Saves this host's files to an archive if they have changed, and checks the saved files.

use super::certificates::certificates;
use super::collect::CollectedFiles;
use super::last_save::{LastSave, SavedFiles};
use super::local_files::LocalFiles;
use super::read_back::{Reader, forced_save, gap_advice, summary};
use super::replaced::ensure_not_replaced;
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
use clap::Args;
use jiff::Timestamp;
use rekindle_os::advice;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::host_files::{Certificate, HostFilesCheck};
use rekindle_protocol::jobs::HostFilesOutput;
use serde::Serialize;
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
    /// Save the files even if none has changed, or a control-plane manifest has been removed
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
    let mut newest = archive.newest_host_files()?;
    let previous = newest.get(&host).filter(|_| !options.force);
    let last = LastSave::read(spool.directory(), &archive, &host, previous);
    if let Some(manifest) = last.missing_manifest() {
        return Err(missing_manifest_error(context, &options.archive, manifest));
    }
    let local =
        LocalFiles::read(context, &host, &absolute_paths(paths)?, reader.members.as_deref());
    ensure_not_replaced(context, local.etcd.as_ref(), &reader)?;
    let files = &local.found.files;
    let mut saved = None;
    if !files.entries.is_empty() {
        let object = last.save_if_changed(files)?;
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

fn missing_manifest_error(context: &Context, archive: &str, manifest: &Path) -> Failure {
    let force = match is_agent_job() {
        true => advice!("run ", forced_save(context, archive)),
        false => "add --force".into(),
    };
    Failure::refused(format!(
        "the host files were not saved, because {} is missing. The previous backup has this \
         manifest, and remains the newest backup",
        manifest.display()
    ))
    .remedy(advice!(
        "if you moved the manifest to stop its pod, finish that work first. If you removed it \
         permanently, ",
        force
    ))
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
