//! Reads what a shell script or a Kubernetes container would run, without running it.
//!
//! This crate is pure. The caller supplies the text of every script.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic)
)]

mod container;
mod shell;

pub use container::{EnvValue, Process, container_processes};
pub use shell::{Command, Piece, Shell, SyntaxError, UNRESOLVED, Word, is_name};
