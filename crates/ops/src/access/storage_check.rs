//! Checks that a storage location can hold a new archive.

use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::time::now;
use rekindle_archive::{Archive, Error, Probe, ProbeFinding, StorageMode, Store, StoreCapability};
use rekindle_os::advice;
use rekindle_os::command::{Input, ShellCommand};

/// Fails unless the location is empty. Call it before probing, which writes test objects.
pub(crate) fn ensure_empty(store: &Store) -> Result<(), Failure> {
    let location = store.location().to_owned();
    match Archive::open(store.clone()) {
        Ok(_) => Err(Error::ArchiveExists { place: location }.into()),
        Err(Error::NoArchive { .. }) if Archive::can_init(store)? => Ok(()),
        Err(Error::NoArchive { .. }) => Err(Error::NotEmpty { place: location }.into()),
        Err(error) => Err(error.into()),
    }
}

/// Tests the storage's behaviour, with object names that are unique to this process.
pub(crate) fn probe_store(store: &Store) -> Result<Probe, Failure> {
    Ok(Probe::run_with_snapshots(store, &unique_name())?)
}

fn unique_name() -> String {
    format!("{}-{}", std::process::id(), now().0)
}

/// Refuses an empty destination that lacks conditional writes, unless it is in single-writer mode.
pub(crate) fn check_for_copy(store: &Store) -> Result<(), Failure> {
    // The copy itself reports other problems, and needs no permission to write test objects.
    if store.is_single_writer() || ensure_empty(store).is_err() {
        return Ok(());
    }
    match Probe::run_create_if_absent(store, &unique_name()) {
        Ok(finding) => ensure_checks_passed(store, &[finding]),
        Err(_) => Ok(()),
    }
}

/// Fails if the storage of an existing archive has lost its conditional writes, as some buckets do when versioning
/// is turned on.
pub(crate) fn ensure_writes_are_conditional(store: &Store) -> Result<(), Failure> {
    if store.is_single_writer() {
        return Ok(());
    }
    let Some(cause) = Probe::run_create_if_absent(store, &unique_name())?.error else {
        return Ok(());
    };
    let location = store.location();
    let copy = ShellCommand::rekindle("archive copy").location(location).input(Input::COPY);
    Err(Failure::refused(format!(
        "conditional writes no longer work at {location}. Without them, two hosts could \
         overwrite each other's backups. Details: {cause}"
    ))
    .remedy(advice!(
        "do one of these:\n  - Undo recent changes to the bucket's settings, such as \
         versioning.\n  - If only one host writes backups, use single-writer mode, which needs no \
         conditional writes. Copy the archive to a new location (COPY) with ",
        copy.arg("--single-writer").purpose("copy the archive")
    )))
}

/// Refuses to coordinate an automatic recovery through a single-writer archive.
pub fn ensure_can_coordinate(store: &Store) -> Result<(), Failure> {
    if !store.is_single_writer() {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "cannot use {} to coordinate automatic recovery: it is a single-writer archive",
        store.location()
    ))
    .remedy(
        "recover manually with `rekindle recover`, or use an archive on storage that supports \
         conditional writes",
    ))
}

/// Refuses a store that cannot hold an archive. Warns if it cannot hold plain snapshots.
pub(crate) fn check_for_archive(context: &Context, store: &Store) -> Result<(), Failure> {
    let mode = match store.is_single_writer() {
        true => StorageMode::SingleWriterArchive,
        false => StorageMode::Archive,
    };
    let (required, mut for_snapshots): (Vec<_>, Vec<_>) =
        probe_store(store)?.findings.into_iter().partition(|it| mode.requires(it.capability));
    for_snapshots.retain(|finding| finding.capability.is_for_snapshots());
    ensure_checks_passed(store, &required)?;
    if let Err(failure) = ensure_checks_passed(store, &for_snapshots) {
        context.warn(failure.message);
    }
    Ok(())
}

/// Refuses a store that failed any of these checks.
pub(crate) fn ensure_checks_passed(
    store: &Store,
    findings: &[ProbeFinding],
) -> Result<(), Failure> {
    let problems: Vec<_> = findings
        .iter()
        .filter_map(|finding| Some((finding.capability, finding.error.as_deref()?)))
        .map(|(wanted, fault)| format!("\n  {} failed: {fault}", wanted.description()))
        .collect();
    if problems.is_empty() {
        return Ok(());
    }
    let mut failed = findings.iter().filter(|finding| finding.error.is_some());
    let mut required = failed.clone().map(|it| it.capability).filter(|it| !it.is_for_snapshots());
    if (required.next(), required.next()) == (Some(StoreCapability::CreateIfAbsent), None) {
        let (location, problems) = (store.location(), problems.concat());
        return Err(Failure::refused(format!(
            "conditional writes are not supported at {location}, so only one host can safely write \
             to an archive there:{problems}"
        ))
        .remedy(
            "do one of these:\n  - If only one host will write backups, create the archive with \
             --single-writer.\n  - If several hosts will write backups, choose other storage, or \
             save snapshot files instead of an archive.",
        ));
    }
    let needs = match failed.all(|finding| finding.capability.is_for_snapshots()) {
        true => {
            "can hold an archive, but not separate snapshot files (.db). Snapshot files need \
             these operations, which failed"
        }
        false => "cannot hold an archive. These checks did not pass",
    };
    let message = format!("{} {needs}:{}", store.location(), problems.concat());
    Err(Failure::refused(message).remedy(
        "correct the cause of the failed checks:\n  - If access was denied, grant read, write, \
         list and delete permissions.\n  - Otherwise, upgrade the storage server, or use other \
         object storage or a directory.",
    ))
}
