//! Pure functions that decide how to recover. They do no I/O and read no clock.

pub mod auto_recovery;
pub mod decide;
pub(crate) mod members;
pub mod reconfigure;
pub mod recover;
