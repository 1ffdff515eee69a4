//! What every workflow uses: its context, options, errors and output.

pub mod calls;
pub mod configured;
pub mod context;
pub mod error;
pub mod options;
pub mod outcome;
pub mod recording;
pub mod report;
pub mod text;
pub mod time;
pub mod ui;
