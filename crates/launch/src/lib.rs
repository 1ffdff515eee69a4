//! Reads what a shell script or a Kubernetes container would run, without running it.
//!
//! - [`Container`] expands `$(NAME)` in a container's environment and command.
//! - [`Shell`] reads a script. It records the commands, or passes them to a [`Runner`].
//!
//! This crate is pure. The caller supplies the text of every script.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic)
)]

mod container;
mod shell;

pub use container::{Container, EnvValue};
pub use shell::{
    Command, Piece, Policy, Runner, Shell, Statement, SyntaxError, UNRESOLVED, Word, is_name,
};
