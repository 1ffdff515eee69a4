//! Commands that inspect a keyspace (`keys`, `get`, `history`, `diff`) or restore parts of it
//! (`put-back`).

pub(crate) mod diff;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod keys;
mod list;
mod tree;

pub(crate) use diff::DiffArgs;
pub(crate) use get::GetArgs;
pub(crate) use history::HistoryArgs;
pub(crate) use keys::KeysArgs;

pub(crate) use diff::run as diff;
pub(crate) use get::run as get;
pub(crate) use history::run as history;
pub(crate) use keys::run as keys;
