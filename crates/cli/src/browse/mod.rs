//! Commands that inspect a keyspace (`keys`, `get`, `history`, `diff`) or restore parts of it
//! (`put-back`).

mod diff;
mod get;
mod history;
mod keys;
mod list;
mod live;
mod objects;
mod open;
mod put_back;
mod shown;
mod tree;

pub(crate) use diff::DiffArgs;
pub(crate) use get::GetArgs;
pub(crate) use history::HistoryArgs;
pub(crate) use keys::KeysArgs;
pub(crate) use open::LIVE_SOURCE;
pub(crate) use put_back::PutBackArgs;

pub(crate) use diff::run as diff;
pub(crate) use get::run as get;
pub(crate) use history::run as history;
pub(crate) use keys::run as keys;
pub(crate) use put_back::run as put_back;
