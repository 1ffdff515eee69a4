//! Reads all records of a source.

use super::Source;
use crate::runtime::error::Failure;
use rekindle_bolt::{Pair, Scan};
use rekindle_etcd::{Records, RecordsError, schema};

/// Visits the records of a source in revision order.
pub(crate) fn for_each_record(
    source: &Source,
    mut visit: impl FnMut(Pair<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if let Some(mut records) = source.records()? {
        while let Some(pair) = records.next_record().map_err(RecordsError::Records)? {
            visit(pair)?;
        }
        return Ok(());
    }
    let backend = source.backend()?;
    let bucket = backend.bucket(schema::KEY)?.ok_or(rekindle_etcd::Error::NotEtcd)?;
    let mut scan = Scan::new(backend.db(), &bucket);
    while let Some(leaf) = scan.next_leaf().map_err(rekindle_etcd::Error::from)? {
        leaf.pairs().try_for_each(&mut visit)?;
    }
    Ok(())
}
