//! The result of a workflow that can succeed in part.

use crate::runtime::error::Failure;
use crate::runtime::report::{Output, Report};

/// A report that is printed even if part of the work failed.
#[derive(Debug)]
pub struct Outcome<R = Output> {
    /// The report of the completed work.
    pub report: R,
    /// An error if anything was left out. The caller returns it after printing the report.
    pub status: Result<(), Failure>,
}

impl Outcome {
    /// Renders a report.
    pub fn new(report: &impl Report, status: Result<(), Failure>) -> Self {
        Self { report: Output::of(report), status }
    }
}
