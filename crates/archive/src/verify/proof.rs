//! Verifies that the keyspace assembled from a base backup has the HashKV of the original snapshot.

use super::{VerifyProgress, object_state};
use crate::catalog::Archive;
use crate::error::Error;
use crate::format::base::{Base, Part};
use crate::plan::entry::BaseEntry;
use crate::plan::verdict::{FindingKind, ObjectState, PointProblem};
use crate::read::{BaseRecords, from_records_error, read_base};
use rekindle_bolt::Pair;
use rekindle_etcd::{Backend, HashRequest, Records, RecordsError, RecordsFault};

/// The result of checking a base backup's records.
pub(super) struct RecordCheckResult {
    /// The reason why the records do not match the snapshot, if any.
    pub problem: Option<PointProblem>,
    /// The name and error of each corrupt segment that was replaced by other segments.
    pub corrupt_segments: Vec<(String, String)>,
}

/// Reads all records of a base backup and compares their HashKV with the stored one.
pub(super) fn verify_hash(
    archive: &Archive,
    entry: &BaseEntry,
    progress: VerifyProgress<'_>,
) -> Result<RecordCheckResult, Error> {
    let mut damaged = Vec::new();
    let hashes = read_base(archive, entry).and_then(|base| {
        let (hash, found) = hash_with_substitutions(archive, entry, &base, progress)?;
        damaged = found;
        Ok((hash, base.hash))
    });
    let problem = match hashes {
        Ok((got, want)) if got == want => None,
        Ok((got, want)) => {
            let reason = format!(
                "HashKV mismatch: the archived data has hash {got}, but the original snapshot had \
                 {want}"
            );
            Some(PointProblem { kind: FindingKind::Lost, reason, revisions: None })
        }
        Err(error) => Some(to_problem(error)?),
    };
    Ok(RecordCheckResult { problem, corrupt_segments: damaged })
}

/// Reads the given log ranges of a base backup and verifies their digests.
pub(super) fn compare_log(
    archive: &Archive,
    entry: &BaseEntry,
    log: Vec<Part>,
    progress: VerifyProgress<'_>,
) -> Result<RecordCheckResult, Error> {
    let mut damaged = Vec::new();
    let compared = BaseRecords::from_log_parts(archive, entry, log).and_then(|mut records| {
        while records.next_record().map_err(from_records_error)?.is_some() {
            progress.check_stop()?;
        }
        damaged = records.substituted_segments();
        Ok(())
    });
    let problem = compared.err().map(to_problem).transpose()?;
    Ok(RecordCheckResult { problem, corrupt_segments: damaged })
}

fn to_problem(error: Error) -> Result<PointProblem, Error> {
    let reason = error.to_string();
    let word = match object_state(Err(error))? {
        ObjectState::Unavailable(_) => FindingKind::Unavailable,
        _ => FindingKind::Lost,
    };
    Ok(PointProblem { kind: word, reason, revisions: None })
}

/// Computes the HashKV of a base backup's records.
///
/// # Errors
/// Fails if a record cannot be read or does not match the base backup's digests.
pub(crate) fn compute_hash(
    archive: &Archive,
    entry: &BaseEntry,
    base: &Base,
    progress: VerifyProgress<'_>,
) -> Result<u32, Error> {
    Ok(hash_with_substitutions(archive, entry, base, progress)?.0)
}

/// Like [`compute_hash`], but also returns the corrupt segments that were replaced by others.
fn hash_with_substitutions(
    archive: &Archive,
    entry: &BaseEntry,
    base: &Base,
    progress: VerifyProgress<'_>,
) -> Result<(u32, Vec<(String, String)>), Error> {
    let mut counted =
        ProgressRecords { records: BaseRecords::new(archive, entry, base)?, progress };
    let backend = Backend::open(base.frame.as_slice())?;
    let hash = backend.hash_kv_of(&mut counted, &HashRequest::default());
    Ok((hash.map_err(from_hash_error)?.hash, counted.records.substituted_segments()))
}

/// Extracts the archive error from a failure to hash records.
pub(crate) fn from_hash_error(error: RecordsError) -> Error {
    match error {
        RecordsError::Database(error) => error.into(),
        RecordsError::Records(fault) => from_records_error(fault),
        _ => Error::Panicked,
    }
}

/// Wraps a record stream to report progress and check the stop flag.
pub(super) struct ProgressRecords<'a> {
    pub records: BaseRecords,
    pub progress: VerifyProgress<'a>,
}

impl Records for ProgressRecords<'_> {
    fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault> {
        let pair = self.records.next_record()?;
        if let Some(pair) = &pair {
            self.progress.add(pair.key.len() + pair.value.len());
            self.progress.check_stop()?;
        }
        Ok(pair)
    }
}
