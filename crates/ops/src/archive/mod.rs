//! The workflows that create, inspect and maintain archives.

mod accept_loss;
pub mod copy;
pub mod export;
pub mod forget;
pub mod import;
pub mod init;
pub mod list;
pub mod probe;
pub mod prune;
pub mod rekey;
pub mod repair;
pub mod resolve;
pub mod stats;
pub mod undelete;
pub mod verify;
