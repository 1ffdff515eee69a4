//! Checks that archives, snapshot destinations and directories accept writes, and that an archive's keys work.

use super::CheckSuccess;
use crate::access::agent::AgentWriter;
use crate::access::archive::open_configured;
use crate::access::host_pins::with_agent_remedy;
use crate::access::key_files::{read_identity_files, with_signing_key};
use crate::access::key_pin::KeyPin;
use crate::access::snapshots::ArchiveRecipients;
use crate::access::storage_check::{ensure_can_coordinate, ensure_writes_are_conditional};
use crate::access::store;
use crate::backup::capture::OpenedArchives;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::WriteKeyOptions;
use crate::runtime::time::now;
use rekindle_archive::{Archive, Location, Store, StoreError};
use rekindle_config::{Snapshots, fill_pattern};
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// Checks that a directory is writable, or can be created.
pub(super) fn check_directory(path: &Path) -> Result<CheckSuccess, Failure> {
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(path);
    // An unnamed file leaves nothing behind that belongs to the wrong user.
    let written = tempfile::tempfile_in(existing).and_then(|mut file| file.write_all(b"rekindle"));
    written.map_err(|error| Failure::io("writing to", existing, &error))?;
    let state = if existing == path { "is writable" } else { "will be created" };
    Ok(format!("{} {state}", path.display()).into())
}

/// Checks one destination of a snapshot job.
pub(super) fn check_destination(
    context: &Context,
    job: &Snapshots,
    destination: &str,
) -> Result<CheckSuccess, Failure> {
    match Location::parse(fixed_prefix(destination))? {
        Location::Directory(path) => check_directory(&path),
        place => {
            let store = store::open_configured(&job.store, &place)?;
            // Snapshots are uploaded unconditionally, which every store supports.
            write_test_object(context, &store, !job.keep.is_empty(), |name| {
                let mut upload = store.upload(name);
                upload.write(b"rekindle".as_slice().into())?;
                upload.complete()
            })?;
            Ok(format!("{place} is writable").into())
        }
    }
}

/// Checks that this host knows how to encrypt the snapshots in object storage whose job names no recipients.
pub(super) fn check_snapshot_recipients(
    context: &Context,
    spool: &Path,
) -> Result<CheckSuccess, Failure> {
    let found = ArchiveRecipients::find(context, spool).map_err(|failure| {
        failure.remedy("set `recipients` on each snapshot job that writes to a URL, or `unencrypted: true` to save plain text")
    })?;
    let detail = if found.recipients.is_empty() {
        "no archive is encrypted, so snapshots are not encrypted by default"
    } else {
        "snapshots in object storage are encrypted to the recipients of the archives"
    };
    Ok(detail.to_owned().into())
}

/// Refuses a destination that every run of its job would refuse. Nothing is contacted.
///
/// This is not part of parsing the configuration, because one such destination must not keep the
/// agent from starting its other backups.
pub fn validate_destination(job: &Snapshots, destination: &str) -> Result<(), Failure> {
    let name = fill_pattern(destination, jiff::Timestamp::now()).map_err(Failure::usage)?;
    let location = Location::parse(&name)?;
    let is_file = match &location {
        // An archive, whose location has no date, is a valid target for `save`.
        Location::Directory(path) if path.is_dir() => rekindle_archive::is_archive_directory(path),
        Location::Directory(path) => path.file_name().is_some(),
        Location::Bucket { .. } => location.split_object().is_some(),
    };
    if !is_file {
        return Err(Failure::usage(format!(
            "{location} has no file name: add a name such as etcd-%Y%m%dT%H%M%SZ.db"
        )));
    }
    let bucket = destination.split_once("://").and_then(|(_, rest)| rest.split('/').next());
    if !job.keep.is_empty() && bucket.is_some_and(|bucket| bucket.contains('%')) {
        return Err(Failure::usage(
            "retention rules cannot be used with a date in the bucket name",
        ));
    }
    Ok(())
}

/// The directory or prefix above the file name and above any date pattern.
pub(super) fn fixed_prefix(destination: &str) -> &str {
    let path = destination.strip_prefix("file://").unwrap_or(destination);
    let fixed = path.split('%').next().unwrap_or_default();
    match fixed.rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((folder, _)) => folder,
    }
}

/// Checks an archive's keys and write access. `writer` has the fingerprints that this host has pinned.
/// `ledger` names the archive that coordinates automatic recovery. `opened` has the cluster's other archives.
pub(super) fn check_archive(
    context: &Context,
    settings: &rekindle_config::Archive,
    writer: &AgentWriter,
    ledger: Option<&str>,
    opened: Option<&OpenedArchives>,
) -> Result<CheckSuccess, Failure> {
    let archive = open_configured(settings)?;
    opened.map_or(Ok(()), |opened| opened.register(archive.id(), &settings.place))?;
    let mut conflicts = encryption_conflicts(settings, &archive);
    if ledger == Some(settings.name.as_str()) {
        conflicts.extend(ensure_can_coordinate(archive.store()).err().map(|it| it.message));
    }
    if !conflicts.is_empty() {
        return Ok(CheckSuccess { conflicts, ..CheckSuccess::default() });
    }
    KeyPin::check(&writer.spool, &archive, settings.fingerprint)
        .map_err(|failure| with_agent_remedy(failure, &archive, writer))?;
    let keys =
        WriteKeyOptions { signing_key: settings.signing_key.clone(), ..WriteKeyOptions::default() };
    let archive = with_signing_key(context, archive, &keys)?;
    match Location::parse(&settings.place)? {
        Location::Directory(path) => {
            check_directory(&path)?;
            super::sandbox::ensure_writable(&writer.config, &path)?;
        }
        Location::Bucket { .. } => {
            ensure_writes_are_conditional(archive.store())?;
            let create = |name: &str| archive.store().create(name, b"rekindle".to_vec());
            write_test_object(context, archive.store(), settings.prune.is_some(), create)?;
        }
    }
    let encryption = if !archive.is_encrypted() {
        "not encrypted"
    } else if settings.identities.is_empty() {
        "encrypted; this host has no private key"
    } else {
        archive.with_identities(&read_identity_files(&settings.identities)?)?;
        "encrypted; the configured private key matches"
    };
    let detail = format!("{} is writable and {encryption}", settings.place);
    Ok(CheckSuccess { detail, conflicts })
}

/// The configured jobs that can never work with this archive's encryption.
fn encryption_conflicts(settings: &rekindle_config::Archive, archive: &Archive) -> Vec<String> {
    let (name, place) = (&settings.name, &settings.place);
    let jobs = [
        ("prune", settings.prune.is_some()),
        ("verify", settings.verify.is_some()),
        ("drill", settings.drill.is_some()),
    ];
    let jobs: Vec<_> = jobs.iter().filter(|(_, is_set)| *is_set).map(|(job, _)| *job).collect();
    if !archive.is_encrypted() && settings.host_files.is_some() {
        vec![format!(
            "archive {name}: hostFiles requires an encrypted archive, but {place} is not encrypted"
        )]
    } else if archive.is_encrypted() && settings.identities.is_empty() && !jobs.is_empty() {
        vec![format!(
            "archive {name}: {place} is encrypted, so a private key is required for {}. Add the key to \
             identityFiles, which lets anyone with access to this host read the backups, or run \
             these jobs on a separate host",
            jobs.join(", ")
        )]
    } else {
        Vec::new()
    }
}

/// Creates and deletes a small object. Objects in `probe/` are exempt from Object Lock. Without pruning, the credentials
/// need no permission to delete.
fn write_test_object(
    context: &Context,
    store: &Store,
    must_delete: bool,
    write: impl FnOnce(&str) -> Result<(), StoreError>,
) -> Result<(), Failure> {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let name = format!("probe/check-{}-{}-{count}", now().0, std::process::id());
    write(&name).map_err(|error| {
        let mut failure = Failure::from(error);
        failure.message = format!("cannot write a test object: {}", failure.message);
        failure
    })?;
    match store.remove_unless_retained(&name) {
        Err(fault) if must_delete => return Err(fault.into()),
        Err(fault) => context.warn(format!("cannot delete the test object: {fault}")),
        Ok(_) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_prefix_ends_before_date_pattern() {
        for (destination, folder) in [
            ("/a.db", "/"),
            ("file:///b/a.db", "/b"),
            ("/b/c-%Y/%m/a.db", "/b"),
            ("s3://b/%F.db", "s3://b"),
            ("s3://b/c/d.db", "s3://b/c"),
        ] {
            assert_eq!(fixed_prefix(destination), folder);
        }
    }
}
