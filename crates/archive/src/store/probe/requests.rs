//! The probe's checks that each need an object of their own.

use super::{FOLDER, LEN, LOCKED_SUFFIX, Wanted, content};
use crate::store::{Store, StoreFault, StoreFaultKind};
use object_store::ObjectStoreExt;
use object_store::path::Path;

/// Why a check failed.
struct Failed(String);

impl From<StoreFault> for Failed {
    fn from(fault: StoreFault) -> Self {
        Self(fault.cause)
    }
}

/// A check that may create an object with the given name.
type Check = fn(&Store, &str) -> Result<(), Failed>;

/// Runs the checks for archives. Object names begin with `stem`.
pub(super) fn of_archives(store: &Store, stem: &str) -> Vec<(Wanted, Option<String>)> {
    let mut checks: Vec<(Wanted, &str, Check)> = vec![
        (Wanted::Metadata, ".metadata", metadata),
        (Wanted::MissingObjects, ".missing", missing_object),
        (Wanted::EmptyObjects, ".empty", empty_object),
        (Wanted::ListingFromName, ".listed", listing_from_name),
    ];
    if store.locks() {
        checks.push((Wanted::ObjectLock, LOCKED_SUFFIX, object_lock));
    }
    run(store, stem, &checks)
}

/// Runs the checks for plain snapshots. Object names begin with `stem`.
pub(super) fn of_snapshots(store: &Store, stem: &str) -> Vec<(Wanted, Option<String>)> {
    let checks: [(Wanted, &str, Check); 3] = [
        (Wanted::Overwrite, ".overwritten", overwrite),
        (Wanted::ConditionalReads, ".conditional", conditional_read),
        (Wanted::MultipartUpload, ".multipart", multipart_upload),
    ];
    run(store, stem, &checks)
}

fn run(
    store: &Store,
    stem: &str,
    checks: &[(Wanted, &str, Check)],
) -> Vec<(Wanted, Option<String>)> {
    let run_one = |(wanted, suffix, check): &(Wanted, &str, Check)| {
        let name = format!("{stem}{suffix}");
        let result = check(store, &name);
        // A store that cannot remove objects has already failed `Wanted::Remove`.
        let _ = store.remove(&name);
        (*wanted, result.err().map(|Failed(cause)| cause))
    };
    checks.iter().map(run_one).collect()
}

fn ensure(holds: bool, otherwise: &str) -> Result<(), Failed> {
    if holds { Ok(()) } else { Err(Failed(otherwise.to_owned())) }
}

fn ensure_missing<T>(result: Result<T, StoreFault>) -> Result<(), Failed> {
    match result {
        Err(fault) if fault.kind == StoreFaultKind::NotFound => Ok(()),
        Err(fault) => Err(fault.into()),
        Ok(_) => Err(Failed("the storage reports that a missing object exists".to_owned())),
    }
}

fn metadata(store: &Store, name: &str) -> Result<(), Failed> {
    store.create(name, content())?;
    let found = store.runtime.block_on(store.objects.head(name))?;
    ensure(found.size == LEN as u64, "the storage reports the wrong size for an object")?;
    // `object_store` reports a missing Last-Modified header as 1970.
    ensure(
        found.last_modified.timestamp() > 0,
        "the storage reports no modification time for an object",
    )
}

fn missing_object(store: &Store, name: &str) -> Result<(), Failed> {
    ensure_missing(store.modified(name))?;
    ensure_missing(store.read(name, LEN as u64))?;
    ensure(store.list(name)?.is_empty(), "listing a prefix that does not exist returned objects")?;
    Ok(store.remove(name)?)
}

fn empty_object(store: &Store, name: &str) -> Result<(), Failed> {
    store.create(name, Vec::new())?;
    store.modified(name)?;
    store.read(name, 0)?;
    Ok(())
}

fn listing_from_name(store: &Store, name: &str) -> Result<(), Failed> {
    store.create(name, content())?;
    // The start of a name sorts directly before it and, as in real use, is not an object itself.
    let before = name.get(..name.len() - 1).unwrap_or_default();
    let listed = store.list_behind(FOLDER, before)?;
    ensure(
        listed.iter().any(|found| found.name == name),
        "the storage omitted an object when listing the objects after a given name",
    )
}

fn object_lock(store: &Store, name: &str) -> Result<(), Failed> {
    store.create(name, content())?;
    Ok(store.lock_for_longer(&[name.to_owned()])?)
}

fn overwrite(store: &Store, name: &str) -> Result<(), Failed> {
    store.create(name, b"old".to_vec())?;
    store.replace(name, content().into())?;
    ensure(
        store.read(name, LEN as u64)? == content(),
        "reading an overwritten object returned the old content",
    )
}

fn conditional_read(store: &Store, name: &str) -> Result<(), Failed> {
    store.create(name, content())?;
    store.runtime.block_on(async {
        // Like the first request for a small snapshot, this range ends beyond the object.
        let first = store.objects.piece(name, 0..2 * LEN as u64, None).await?;
        store.objects.piece(name, 1..LEN as u64, first.meta.e_tag).await?;
        Ok(())
    })
}

fn multipart_upload(store: &Store, name: &str) -> Result<(), Failed> {
    let (objects, path) = (&store.objects, Path::from(name));
    let uploaded = store.runtime.block_on(async {
        // The abort comes first, so that a store that refuses it is not left with a part.
        objects.store.put_multipart(&path).await?.abort().await?;
        let mut upload = objects.store.put_multipart(&path).await?;
        // Only the last part may be smaller than 5 MiB, so there is just one.
        let completed = match upload.put_part(content().into()).await {
            Ok(()) => upload.complete().await.map(drop),
            failed => failed,
        };
        if completed.is_err() {
            let _ = upload.abort().await;
        }
        completed
    });
    uploaded.map_err(|error| objects.fault("uploading", name, &error))?;
    ensure(
        store.read(name, LEN as u64)? == content(),
        "reading an object after a multipart upload returned different data",
    )
}
