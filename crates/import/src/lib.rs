//! Readers for the backups and settings of other tools.
//!
//! - [`SnapshotName`], [`SnapshotChain`]: the full and delta snapshots of etcdbrctl (Gardener's
//!   etcd-backup-restore), identified by object name.
//! - [`DeltaReader`]: a streaming reader for a delta snapshot.
//! - [`unpack`]: extracts a snapshot from a compressed, tar or zip file.
//! - [`time_from_name`]: a snapshot's time from its file name, for files whose timestamp is lost.
//! - [`BackupLayout`]: the backup folders of kOps, OpenShift, kubespray and k0s.
//! - [`untar`]: the host files that OpenShift stores next to its snapshot.
//! - [`convert`]: translates another tool's settings into a Rekindle configuration.
//!
//! All input comes through `Read`. This crate opens no files, reads no clock, and trusts no length
//! in its input.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic)
)]

mod bundle;
mod changes;
mod file_names;
mod folders;
mod packing;
mod resources;
mod set;
mod settings;

pub use bundle::{BundleSelection, Database, SelectError};
pub use changes::{DeltaChange, DeltaError, DeltaReader};
pub use file_names::time_from_name;
pub use folders::{BackupLayout, KOPS_META, kops_time};
pub use packing::{
    Codec, MAX_UNPACKED_BYTES, UnpackError, Unpacked, copy_snapshot, is_packed, is_zip, peek,
    unpack, unpack_stream,
};
pub use resources::{TarContents, TarEntry, TarKind, untar};
pub use set::{ChainError, SnapshotChain, SnapshotKind, SnapshotName};
pub use settings::{ConvertError, OutputForm, convert};
