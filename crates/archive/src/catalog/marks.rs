//! Deletion marks: files in `prune/` that list objects to delete after the grace period.

use crate::catalog::{Archive, object};
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{DigestDomain, hex};
use crate::json::{format_time, from_json, to_json};
use crate::names;
use crate::store::{StoreError, StoreErrorKind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The grace period between marking an unneeded object and deleting it, in milliseconds.
pub const GRACE_PERIOD_MS: i64 = 24 * 60 * 60 * 1000;

/// Maximum size of a deletion mark, in bytes.
const MAX_MARK_BYTES: u64 = 256 << 20;

/// The format version of deletion marks.
const FORMAT_VERSION: u16 = 1;

/// The contents of a deletion mark, `prune/<id>.json`.
#[derive(Debug, Serialize, Deserialize)]
struct MarkFile {
    format: u16,
    requires: Vec<String>,
    /// The time when the objects were marked for deletion, by the marking host's clock.
    marked: String,
    objects: Vec<String>,
    /// Whether the objects contain erased records. Log retention never keeps such objects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    erased: bool,
    /// A digest of the deletion mark's time, object names and `erased` flag. Without the digest,
    /// one changed character in a name would make erased data readable again.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    digest: String,
}

impl MarkFile {
    fn digest(&self) -> String {
        let kind: &[u8] = if self.erased { b"erased" } else { b"pruned" };
        let names = self.objects.join("\n");
        hex(&DigestDomain::Statement.digest(&[kind, self.marked.as_bytes(), names.as_bytes()]))
    }
}

/// A deletion mark that was read from the archive.
#[derive(Clone, Debug)]
pub(crate) struct DeletionMark {
    pub name: String,
    /// The time when the objects were marked for deletion, by the marking host's clock, and by the
    /// store's clock.
    pub marked_at: (Moment, Moment),
    pub objects: BTreeSet<String>,
    pub erased: bool,
}

impl DeletionMark {
    /// Whether half of this deletion mark's grace period has passed. A save that starts now may
    /// then still be running when the marked objects are deleted.
    fn is_past_half_grace(&self, now: Moment) -> bool {
        let (own, stores) = self.marked_at;
        age(now, own).max(age(now, stores)) >= GRACE_PERIOD_MS / 2
    }
}

pub(crate) fn age(now: Moment, at: Moment) -> i64 {
    now.0.saturating_sub(at.0)
}

/// Deletes an object. Returns the store's error if it refuses to delete this object.
pub(crate) fn remove(archive: &Archive, name: &str) -> Result<Option<StoreError>, Error> {
    refusal_of(archive.store().remove(name))
}

/// The store's error if it has refused a deletion. Fails for any other error.
pub(crate) fn refusal_of(removed: Result<(), StoreError>) -> Result<Option<StoreError>, Error> {
    use StoreErrorKind as K;
    match removed {
        Err(error) if matches!(error.kind, K::Denied | K::Retained | K::Leased) => Ok(Some(error)),
        removed => Ok(removed.map(|()| None)?),
    }
}

/// Writes a deletion mark for `objects`, and returns the mark's name.
pub(crate) fn write_mark(
    archive: &Archive,
    objects: Vec<String>,
    erased: bool,
    now: Moment,
) -> Result<String, Error> {
    let name = names::mark(object::random_id()?);
    let (requires, marked) = (Vec::new(), format_time(now));
    let (format, digest) = (FORMAT_VERSION, String::new());
    let file = MarkFile { format, requires, marked, objects, erased, digest };
    let file = MarkFile { digest: file.digest(), ..file };
    archive.store().create(&name, to_json(&file))?;
    Ok(name)
}

/// The names of all objects marked for deletion.
pub(crate) fn marked_objects(archive: &Archive) -> Result<BTreeSet<String>, Error> {
    Ok(mark_files(archive)?.into_iter().flat_map(|(.., file)| file.objects).collect())
}

/// The names of the objects that a prune may delete before a base backup started now is published.
/// These are the objects of each deletion mark that is older than half the grace period and lists
/// nothing in `needed`.
pub(crate) fn soon_deleted_objects(
    archive: &Archive,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<BTreeSet<String>, Error> {
    let is_so =
        |mark: &DeletionMark| mark.is_past_half_grace(now) && mark.objects.is_disjoint(needed);
    Ok(marks(archive)?.into_iter().filter(is_so).flat_map(|mark| mark.objects).collect())
}

/// The names of the objects that an erasure marked for deletion, and of the other objects that a
/// prune may delete before a base backup started now is published.
pub(crate) fn erased_and_soon_deleted(
    archive: &Archive,
    now: Moment,
) -> Result<[BTreeSet<String>; 2], Error> {
    let (erased, others): (Vec<_>, Vec<_>) =
        marks(archive)?.into_iter().partition(|mark| mark.erased);
    let going = others.into_iter().filter(|mark| mark.is_past_half_grace(now)).collect();
    let objects =
        |marks: Vec<DeletionMark>| marks.into_iter().flat_map(|mark| mark.objects).collect();
    Ok([erased, going].map(objects))
}

/// The names of the objects marked for deletion because they contain erased records.
pub(crate) fn erased_objects(archive: &Archive) -> Result<BTreeSet<String>, Error> {
    let erased = mark_files(archive)?.into_iter().filter(|(.., file)| file.erased);
    Ok(erased.flat_map(|(.., file)| file.objects).collect())
}

/// The result of [`erased_objects`]. `None` if a mark is invalid.
pub(crate) type ErasedNames = Option<BTreeSet<String>>;

pub(crate) fn erased_names(archive: &Archive) -> Result<ErasedNames, Error> {
    match erased_objects(archive) {
        Err(
            Error::Json { .. }
            | Error::UnsupportedVersion { .. }
            | Error::UnsupportedFeature { .. },
        ) => Ok(None),
        erased => erased.map(Some),
    }
}

/// Removes the deletion marks that list any object in `needed`. Such marks are void. Call this
/// before deleting the base backup that needs those objects, because only that backup shows that
/// the marks are void.
pub(crate) fn remove_void_marks(
    archive: &Archive,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<(), Error> {
    for mark in marks(archive)?.iter().filter(|mark| !mark.objects.is_disjoint(needed)) {
        remove_void_mark(archive, mark, needed, now)?;
    }
    Ok(())
}

/// Removes a void deletion mark, which is one that lists a needed object. If an erasure wrote the
/// mark, its unneeded objects are marked again, so that they stay flagged as erased. Returns
/// the store's error if it refuses to delete the mark.
pub(crate) fn remove_void_mark(
    archive: &Archive,
    mark: &DeletionMark,
    needed: &BTreeSet<String>,
    now: Moment,
) -> Result<Option<StoreError>, Error> {
    let rest: BTreeSet<_> = mark.objects.difference(needed).cloned().collect();
    // A mark that cannot be deleted is found again by every prune.
    let is_replacement = |other: &DeletionMark| other.erased && other.objects == rest;
    if mark.erased && !rest.is_empty() && !marks(archive)?.iter().any(is_replacement) {
        write_mark(archive, rest.into_iter().collect(), true, now)?;
    }
    remove(archive, &mark.name)
}

/// Lets a host that writes backups continue if it may not read the deletion marks, as with the
/// policy that earlier releases recommended. Returns `None` in that case.
pub(crate) fn unless_denied<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(Error::Store(error)) if error.kind == StoreErrorKind::Denied => {
            tracing::warn!(
                "this host cannot read the archive's {}/ directory. Backups still work, but use \
                 more space. Grant read access to that directory (s3:GetObject in S3). Details: \
                 {error}",
                names::PRUNE
            );
            Ok(None)
        }
        read => read.map(Some),
    }
}

/// Reads and checks the files of all deletion marks. Returns each with its name and its own time.
fn mark_files(archive: &Archive) -> Result<Vec<(String, Moment, MarkFile)>, Error> {
    let store = archive.store();
    let (listed, mut files) = (store.list(names::PRUNE)?, Vec::new());
    for (found, bytes) in listed.iter().zip(store.read_starts(listed.clone(), MAX_MARK_BYTES)) {
        let object = store.full_name(&found.name);
        let bytes = match bytes {
            // Another prune removed the mark, so it no longer permits any deletion.
            Err(fault) if fault.kind == StoreErrorKind::NotFound => continue,
            read => read?,
        };
        let mut file: MarkFile = from_json(&object, &bytes)?;
        if !file.digest.is_empty() && file.digest != file.digest() {
            return Err(Error::Json {
                object,
                fault: "checksum mismatch: the deletion mark (the list of objects to delete) was \
                        modified after it was written"
                    .to_owned(),
            });
        }
        let marked = file
            .marked
            .parse::<jiff::Timestamp>()
            .map_err(|error| Error::Json { object: object.clone(), fault: error.to_string() })?;
        file.objects.retain(|name| is_data_name(name));
        files.push((found.name.clone(), Moment(marked.as_millisecond()), file));
    }
    Ok(files)
}

/// Reads all deletion marks.
pub(crate) fn marks(archive: &Archive) -> Result<Vec<DeletionMark>, Error> {
    let mut marks = Vec::new();
    for (name, marked, MarkFile { objects, erased, .. }) in mark_files(archive)? {
        let marked_at = match archive.store().modified(&name) {
            Err(fault) if fault.kind == StoreErrorKind::NotFound => continue,
            created => (marked, created?),
        };
        marks.push(DeletionMark { name, marked_at, objects: BTreeSet::from_iter(objects), erased });
    }
    Ok(marks)
}

/// Whether a deletion mark may list this name. Marks are untrusted, and must only ever delete
/// packs, segments and member hashes.
pub(crate) fn is_data_name(name: &str) -> bool {
    let is_below = name.starts_with(names::TIMELINES) && !name.contains("..");
    is_below && [".pack", ".seg", ".witness"].iter().any(|end| name.ends_with(end))
}
