//! Stages a member's directories around a database that was built elsewhere, or that the leader will send.
//!
//! The members of a restored cluster have the same database. Only their WALs differ.

use crate::disk::Disk;
use crate::error::{At, Error};
use crate::fence::Fence;
use crate::paths::{make_parents, parent};
use crate::restore::sync_tree;
use rekindle_etcd::raft::Metadata;
use rekindle_etcd::restore::{Content, Plan, PlannedFile, Root, directory, learner_wal};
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
    let files = directory(&Plan::unchanged(cluster.clone()), member).files;
    stage(disk, fence, &files, Some(database))?;
    let beside = parent(database);
    disk.sync_directory(&beside).at("syncing", &beside)
}

/// Replaces the staged directories of `fence` with durable ones for a learner that has only its IDs.
///
/// # Errors
/// [`Error::Io`]. The staged directories are then incomplete.
pub fn assemble_learner(disk: &dyn Disk, fence: &Fence<'_>, ids: Metadata) -> Result<(), Error> {
    stage(disk, fence, &[learner_wal(ids)], None)
}

fn stage(
    disk: &dyn Disk,
    fence: &Fence<'_>,
    files: &[PlannedFile],
    database: Option<&Path>,
) -> Result<(), Error> {
    fence.clear_staged(disk)?;
    let data_dir = fence.staged_data_dir();
    let wal_dir = fence.staged_wal_dir().unwrap_or_else(|| data_dir.join("member/wal"));
    make_parents(disk, &data_dir.join("member/snap/db"))?;
    for planned in files {
        let path = match planned.root {
            Root::Data => data_dir.join(&planned.path),
            Root::Wal => wal_dir.join(&planned.path),
        };
        make_parents(disk, &path)?;
        let Content::Bytes(bytes) = &planned.content else {
            database.iter().try_for_each(|from| disk.rename(from, &path).at("renaming", from))?;
            continue;
        };
        let mut file = disk.create_files(&[&path], planned.mode).at("creating", &path)?;
        file.write_all(bytes).at("writing", &path)?;
        if planned.reserve > 0 {
            file.reserve(planned.reserve).at("reserving disk space for", &path)?;
        }
        file.close().at("syncing", &path)?;
    }
    [&data_dir, &wal_dir].into_iter().try_for_each(|path| sync_tree(disk, path))
}
