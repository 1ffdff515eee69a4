//! Pure functions that decide how to recover. They do no I/O and read no clock.

pub mod decide;
pub mod reconfigure;
pub mod recover;
pub mod replace;
pub mod unattended;
