//! Commands that inspect a keyspace (`keys`, `get`, `history`, `diff`).

pub(crate) mod diff;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod keys;
mod list;
mod prefix_history;
mod tree;

pub(crate) use diff::DiffArgs;
pub(crate) use get::GetArgs;
pub(crate) use history::HistoryArgs;
pub(crate) use keys::KeysArgs;
