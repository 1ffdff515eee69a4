//! Completes a member's directories around a database that was built elsewhere.
//!
//! The members of a restored cluster have the same database. Only their WALs differ.

use crate::disk::Disk;
use crate::error::{At, Error};
use crate::fence::Fence;
use crate::paths::{make_parents, parent};
use crate::restore::sync_tree;
use rekindle_etcd::restore::{Content, Plan, Root, directory};
use rekindle_etcd::{Cluster, Member};
use std::io::Write;
use std::path::Path;

/// Replaces the staged directories of `fence` with durable ones for `member` of `cluster`. The synced file
/// `database` is moved into them, so it must be on the same file system.
///
/// # Errors
/// [`Error::Io`]. The staged directories are then incomplete.
pub fn assemble(
    disk: &dyn Disk,
    fence: &Fence<'_>,
    database: &Path,
    cluster: &Cluster,
    member: &Member,
) -> Result<(), Error> {
    fence.clear_staged(disk)?;
    let data_dir = fence.staged_data_dir();
    let wal_dir = fence.staged_wal_dir().unwrap_or_else(|| data_dir.join("member/wal"));
    for planned in directory(&Plan::unchanged(cluster.clone()), member).files {
        let path = match planned.root {
            Root::Data => data_dir.join(&planned.path),
            Root::Wal => wal_dir.join(&planned.path),
        };
        make_parents(disk, &path)?;
        let Content::Bytes(bytes) = &planned.content else {
            disk.rename(database, &path).at("renaming", database)?;
            continue;
        };
        let mut file = disk.create_files(&[&path], planned.mode).at("creating", &path)?;
        file.write_all(bytes).at("writing", &path)?;
        if planned.reserve > 0 {
            file.reserve(planned.reserve).at("reserving disk space for", &path)?;
        }
        file.close().at("syncing", &path)?;
    }
    for path in [&data_dir, &wal_dir] {
        sync_tree(disk, path)?;
    }
    let beside = parent(database);
    disk.sync_directory(&beside).at("syncing", &beside)
}
