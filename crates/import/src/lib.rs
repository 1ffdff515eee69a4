//! Backups that other tools have made, as they lie in their stores.
//!
//! - [`SetName`], [`Set`]: snapshots and changes of etcdbrctl (gardener's etcd-backup-restore), by the names of their objects.
//! - [`Changes`]: the changes in one of these, one after the other.
//! - [`unpack`]: a snapshot that somebody has compressed or put into an archive.
//! - [`time_of_name`]: when a snapshot was taken, where its file does not say it any more.
//! - [`untar`]: files of a host that OpenShift keeps beside its snapshot.
//! - [`convert`]: what such a tool was told, as the configuration of our agent.
//!
//! Bytes come from `Read`: nothing here opens a file, asks a clock, or trusts a length that it is told.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic)
)]

mod bundle;
mod changes;
mod named;
mod packing;
mod resources;
mod set;
mod settings;

pub use bundle::{Database, SelectFault, Selection};
pub use changes::{Change, Changes, ChangesFault};
pub use named::time_of_name;
pub use packing::{Packing, UnpackFault, Unpacked, is_packed, unpack};
pub use resources::{TarEntry, TarKind, Untarred, untar};
pub use set::{Kind, Set, SetFault, SetName};
pub use settings::{ConvertFault, Form, convert};
