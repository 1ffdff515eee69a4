//! Verifies that the keyspace assembled from a base backup has the HashKV of the original snapshot.

use super::{VerifyProgress, sight_of};
use crate::archive::{Archive, BaseEntry};
use crate::error::Error;
use crate::format::base::{Base, Part};
use crate::plan::verdict::{Sight, Trouble, Word};
use crate::read::{BaseRecords, read_base};
use rekindle_bolt::Pair;
use rekindle_etcd::{Backend, HashRequest, Records, RecordsError, RecordsFault};

/// The result of checking a base backup's records.
pub(super) struct Proven {
    /// The reason why the records do not match the snapshot, if any.
    pub trouble: Option<Trouble>,
    /// The name and error of each corrupt segment that was replaced by other segments.
    pub damaged: Vec<(String, String)>,
}

/// Reads all records of a base backup and compares their HashKV with the stored one.
pub(super) fn prove(
    archive: &Archive,
    entry: &BaseEntry,
    progress: VerifyProgress<'_>,
) -> Result<Proven, Error> {
    let mut damaged = Vec::new();
    let hashes = read_base(archive, entry).and_then(|base| {
        let (hash, found) = hash_and_damage(archive, entry, &base, progress)?;
        damaged = found;
        Ok((hash, base.hash))
    });
    let trouble = match hashes {
        Ok((got, want)) if got == want => None,
        Ok((got, want)) => {
            let reason = format!(
                "HashKV mismatch: the archived data has hash {got}, but the original snapshot had \
                 {want}"
            );
            Some(Trouble { word: Word::Lost, reason, revisions: None })
        }
        Err(error) => Some(trouble_of(error)?),
    };
    Ok(Proven { trouble, damaged })
}

/// Reads the given log ranges of a base backup and verifies their digests.
pub(super) fn compare_log(
    archive: &Archive,
    entry: &BaseEntry,
    log: Vec<Part>,
    progress: VerifyProgress<'_>,
) -> Result<Proven, Error> {
    let mut damaged = Vec::new();
    let compared = BaseRecords::of_log(archive, entry, log).and_then(|mut records| {
        while records.next_record().map_err(of_fault)?.is_some() {
            progress.go_on()?;
        }
        damaged = records.stood_in_for();
        Ok(())
    });
    let trouble = compared.err().map(trouble_of).transpose()?;
    Ok(Proven { trouble, damaged })
}

fn trouble_of(error: Error) -> Result<Trouble, Error> {
    let reason = error.to_string();
    let word = match sight_of(Err(error))? {
        Sight::Withheld(_) => Word::Delayed,
        _ => Word::Lost,
    };
    Ok(Trouble { word, reason, revisions: None })
}

/// Computes the HashKV of a base backup's records.
///
/// # Errors
/// Fails if a record cannot be read or does not match the base backup's digests.
pub(crate) fn hash_of(
    archive: &Archive,
    entry: &BaseEntry,
    base: &Base,
    progress: VerifyProgress<'_>,
) -> Result<u32, Error> {
    Ok(hash_and_damage(archive, entry, base, progress)?.0)
}

/// Like [`hash_of`], but also returns the corrupt segments that were replaced by others.
fn hash_and_damage(
    archive: &Archive,
    entry: &BaseEntry,
    base: &Base,
    progress: VerifyProgress<'_>,
) -> Result<(u32, Vec<(String, String)>), Error> {
    let mut counted = Counted { records: BaseRecords::new(archive, entry, base)?, progress };
    let backend = Backend::open(base.frame.as_slice())?;
    let hash = backend.hash_kv_of(&mut counted, &HashRequest::default());
    Ok((hash.map_err(of_records)?.hash, counted.records.stood_in_for()))
}

/// Extracts the archive error from a failure to hash records.
pub(crate) fn of_records(error: RecordsError) -> Error {
    match error {
        RecordsError::Database(error) => error.into(),
        RecordsError::Records(fault) => of_fault(fault),
        _ => Error::Panicked,
    }
}

/// Extracts the archive error from a failure of [`BaseRecords`].
pub(crate) fn of_fault(fault: RecordsFault) -> Error {
    fault.downcast::<Error>().map_or(Error::Panicked, |error| *error)
}

/// Wraps a record stream to report progress and check the stop flag.
pub(super) struct Counted<'a> {
    pub records: BaseRecords,
    pub progress: VerifyProgress<'a>,
}

impl Records for Counted<'_> {
    fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
        let pair = self.records.next_record()?;
        if let Some(pair) = &pair {
            self.progress.add(pair.key.len() + pair.value.len());
            self.progress.go_on()?;
        }
        Ok(pair)
    }
}
