//! Keyspace records from a source other than a bbolt database.

use crate::error::Error;
use rekindle_bolt::Pair;

/// The error of a [`Records`] source.
pub type RecordsFault = Box<dyn std::error::Error + Send + Sync>;

/// An ordered stream of keyspace records from a source other than a bbolt database.
pub trait Records {
    /// The next record, as a pair of the `key` bucket; `None` at the end.
    ///
    /// # Errors
    /// The source cannot be read. The records returned so far are then an incomplete keyspace.
    fn next_record(&mut self) -> Result<Option<Pair<'_>>, RecordsFault>;
}

/// Why a database with an external record source could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordsError {
    /// The database is unreadable, or a record is invalid.
    #[error(transparent)]
    Database(#[from] Error),
    /// The record source failed.
    #[error("{0}")]
    Records(RecordsFault),
}
