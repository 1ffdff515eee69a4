//! Checks that a storage location can hold a new archive.

use crate::context::Context;
use crate::error::Failure;
use crate::time::now;
use rekindle_archive::{Archive, Error, Probe, ProbeFinding, Store};

/// Fails unless the location is empty. Call it before probing, which writes test objects.
pub fn ensure_empty(store: &Store) -> Result<(), Failure> {
    let location = store.location().to_owned();
    match Archive::open(store.clone()) {
        Ok(_) => Err(Error::ArchiveExists { place: location }.into()),
        Err(Error::NoArchive { .. }) if Archive::can_init(store)? => Ok(()),
        Err(Error::NoArchive { .. }) => Err(Error::NotEmpty { place: location }.into()),
        Err(error) => Err(error.into()),
    }
}

/// Tests the storage's behaviour, with object names that are unique to this process.
pub fn probe_store(store: &Store) -> Result<Probe, Failure> {
    let unique = format!("{}-{}", std::process::id(), now().0);
    Ok(Probe::run_with_snapshots(store, &unique)?)
}

/// Refuses a store that cannot hold an archive. Warns if it cannot hold plain snapshots.
pub fn check_for_archive(context: &Context, store: &Store) -> Result<(), Failure> {
    let (for_snapshots, required): (Vec<_>, Vec<_>) = probe_store(store)?
        .findings
        .into_iter()
        .partition(|finding| finding.capability.is_for_snapshots());
    ensure_checks_passed(store, &required)?;
    if let Err(failure) = ensure_checks_passed(store, &for_snapshots) {
        context.warn(failure.message);
    }
    Ok(())
}

/// Refuses a store that failed any of these checks.
pub fn ensure_checks_passed(store: &Store, findings: &[ProbeFinding]) -> Result<(), Failure> {
    let problems: Vec<_> = findings
        .iter()
        .filter_map(|finding| Some((finding.capability, finding.error.as_deref()?)))
        .map(|(wanted, fault)| format!("\n  {}: {fault}", wanted.name()))
        .collect();
    if problems.is_empty() {
        return Ok(());
    }
    let mut failed = findings.iter().filter(|finding| finding.error.is_some());
    let needs = match failed.all(|finding| finding.capability.is_for_snapshots()) {
        true => {
            "is suitable for an archive, but not for snapshot files: some storage checks failed"
        }
        false => "is not suitable for an archive: required storage checks failed",
    };
    let message = format!("{} {needs}:{}", store.location(), problems.concat());
    Err(Failure::refused(message).remedy(
        "grant read, write, list and delete permissions. If the checks still fail, upgrade the \
         storage server, or use other object storage or a directory",
    ))
}
