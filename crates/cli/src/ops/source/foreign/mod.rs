//! Opens other tools' backups as a source.

pub(crate) mod ingest;
pub(crate) mod objects;
