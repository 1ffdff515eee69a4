//! Child processes, thread priority, panics, shell quoting, PATH lookup and atomic file writes.

pub mod child;
pub mod fs;
pub mod panics;
pub mod priority;
