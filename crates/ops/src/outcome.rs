//! The result of a workflow that can succeed in part.

use crate::error::Failure;
use crate::report::Output;

/// A report that is printed even if part of the work failed.
#[derive(Debug)]
pub struct Outcome {
    /// The report of the completed work.
    pub report: Output,
    /// An error if anything was left out. The caller returns it after printing the report.
    pub status: Result<(), Failure>,
}
