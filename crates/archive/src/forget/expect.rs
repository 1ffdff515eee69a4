//! Computes the HashKV that a base backup must have before and after an erasure.

use super::ForgetRequest;
use crate::catalog::Archive;
use crate::error::Error;
use crate::format::FormatError;
use crate::format::base::Base;
use crate::plan::entry::BaseEntry;
use crate::read::BaseRecords;
use crate::verify::proof::from_hash_error;
use rekindle_bolt::Pair;
use rekindle_etcd::{
    Backend, HashKvHasher, HashRequest, KeyValue, RecordKey, Records, RecordsError,
};

/// The expected results of erasing records from a base backup.
pub(super) struct ExpectedHashes {
    /// The HashKV before the erasure.
    pub before: u32,
    /// The HashKV after the erasure.
    pub after: u32,
    /// The number of records to erase.
    pub records: u64,
}

/// Reads all records of a base backup once. Returns its HashKV before and after the erasure. The
/// hashes are independent of how the records are stored, so they can verify the rewritten backup.
///
/// # Errors
/// Fails if a record cannot be read or does not match the base backup's digests.
pub(super) fn compute_expected_hashes(
    archive: &Archive,
    entry: &BaseEntry,
    base: &Base,
    request: &ForgetRequest<'_>,
) -> Result<ExpectedHashes, Error> {
    let facts = Backend::open(base.frame.as_slice())?.facts()?;
    let hasher = || HashKvHasher::new(&HashRequest::default(), &facts);
    let (mut now, mut then, mut erased) = (hasher()?, hasher()?, 0);
    let mut records = BaseRecords::new(archive, entry, base)?;
    while let Some(pair) =
        records.next_record().map_err(|error| from_hash_error(RecordsError::Records(error)))?
    {
        request.progress.add(pair.key.len() + pair.value.len());
        request.progress.check_stop()?;
        _ = now.add(pair)?;
        let senseless = || {
            let name = archive.store().full_name(&entry.name);
            Error::corrupt(&name, FormatError::Invalid { what: "a key version" })
        };
        let key = RecordKey::parse(pair.key).map_err(|_| senseless())?;
        let kv = KeyValue::parse(pair.value).map_err(|_| senseless())?;
        let takes = request.selector.matches_record(kv.key, key.revision);
        erased += u64::from(takes);
        if !takes {
            _ = then.add(pair)?;
        } else if facts.last_record == Some(key) {
            // etcd reads its revision from the last record, so that record stays with an empty
            // value.
            _ = then.add(Pair { value: &[], ..pair })?;
        }
    }
    Ok(ExpectedHashes { before: now.finish().hash, after: then.finish().hash, records: erased })
}
