//! The tasks that change one member's volume.

use super::history::VolumeData;
use super::login::root_password_hash;
use super::member_id::{MemberIdFile, is_bitnami};
use super::plan::changed_backup_error;
use super::restore_options;
use crate::member::REPLACE_FENCE_PREFIX;
use crate::member::copies::{self, CopyState, Origin, OriginFile};
use crate::member::evidence::of_data_dir;
use rekindle_datadir::{Error, Fence, Fenced, Place, RealDisk, assemble_learner, fence_at};
use rekindle_etcd::raft::Metadata;
use rekindle_etcd::{HashRequest, MemberId, Revision, TombstonesAtCompaction, Version};
use rekindle_ops::restore::data_dir::{resolve_directories, restore};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ReadKeyOptions, StorageOptions};
use rekindle_ops::source::{Source, SourceKind};
use rekindle_protocol::exit::Code;
use rekindle_protocol::restore_job::{Request, Restored};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The directories of the member whose volume is mounted.
pub(super) struct Volume<'a> {
    request: &'a Request,
    name: &'a str,
    place: Place,
}

impl<'a> Volume<'a> {
    pub(super) fn new(request: &'a Request, index: usize) -> Result<Self, Failure> {
        let member = request.members.get(index).ok_or_else(|| {
            Failure::usage(format!("invalid request: there is no member with index {index}"))
        })?;
        let data_dir = Path::new(&request.data_dir);
        // The default WAL directory cannot be resolved while the fence is in its path.
        let wal_dir = request.wal_dir.as_deref().map(Path::new);
        let wal_dir = wal_dir.filter(|wal_dir| *wal_dir != data_dir.join("member/wal"));
        let place = resolve_directories(data_dir, wal_dir)?;
        // Bitnami's start script deletes the data directory if etcd fails on it, as it does on a fence.
        let place = if is_bitnami(&place.data_dir) { place.disposable() } else { place };
        Ok(Self { request, name: &member.name, place })
    }

    /// Fences the data directory, and builds the new one beside it.
    pub(super) fn stage(&self, context: &Context) -> Result<Restored, Failure> {
        let Request { id, backup, .. } = self.request;
        let backup = backup
            .as_ref()
            .ok_or_else(|| Failure::usage("invalid request: it names no backup to restore"))?;
        let root_password_hash = root_password_hash(context, self.request)?;
        // The replacement of one member cannot finish without a quorum.
        let replacement = fence_at(&RealDisk, &self.place)?;
        if let Some(id) = replacement.filter(|id| id.starts_with(REPLACE_FENCE_PREFIX)) {
            Fence::locate(&RealDisk, &self.place, &id)?.undo(&RealDisk)?;
        }
        if self.fence()?.state(&RealDisk).map_err(explain)? == Fenced::No {
            // Otherwise a rollback would take the restored data for the original data.
            self.create_missing(&self.place.data_dir)?;
            self.place.wal.iter().try_for_each(|wal| self.create_missing(&wal.wal_dir))?;
            self.create_missing(self.fence()?.exchanged())?;
        }
        let fence = self.fence()?;
        let why = format!("The EtcdRestore with the ID {id} is replacing this member's data.");
        fence.put(&RealDisk, &why).map_err(explain)?;
        context.info(format!(
            "{}: moved the old data to {}",
            self.name,
            fence.set_aside().display()
        ));
        fence.clear_staged(&RealDisk)?;
        self.discard_redundant_copies(context, Some(context))?;
        remove_partial_files(&fence)?;
        let mut options = restore_options(self.request, &backup.source, Some(backup.bump_revision));
        options.target.name = Some(self.name.to_owned());
        options.target.data_dir = Some(fence.staged_data_dir());
        options.target.wal_dir = fence.staged_wal_dir();
        options.root_password_hash = root_password_hash;
        restore(context, &options)?;
        let (restored, member_id) = self.summarize(&fence)?;
        let hash = restored.hash;
        if restored.revision != backup.revision.saturating_add_unsigned(backup.bump_revision) {
            fence.clear_staged(&RealDisk)?;
            return Err(changed_backup_error(backup));
        }
        let origin = Origin::of_backup(&backup.source, backup.revision);
        OriginFile { id: id.clone(), origin, revision: restored.revision, hash }.write(&fence)?;
        self.finish_staged(&fence, member_id)?;
        Ok(restored)
    }

    /// Deletes the data that this restore had staged, if the backup can still be read in the `configured` context.
    pub(super) fn discard_redundant_copies(
        &self,
        context: &Context,
        configured: Option<&Context>,
    ) -> Result<(), Failure> {
        let (store, keys) = (StorageOptions::default(), ReadKeyOptions::default());
        let spool = std::env::temp_dir();
        let mut kept = copies::find(&self.place);
        kept.retain(|copy| copy.state == CopyState::Kept && copy.file.id == self.request.id);
        for copy in kept {
            let origin = &copy.file.origin;
            if configured
                .is_some_and(|it| origin.is_readable_backup(it, &store, &keys, Some(&spool)))
            {
                copies::discard(&copy)?;
            } else {
                context.warn(format!(
                    "{}: kept the restored data as {}, because {} can no longer be read",
                    self.name,
                    copy.path.display(),
                    origin.label
                ));
            }
        }
        Ok(())
    }

    /// Gives the staged directories their owner, and the files that a start script reads.
    fn finish_staged(&self, fence: &Fence<'_>, member_id: MemberId) -> Result<(), Failure> {
        staged_dirs(fence).try_for_each(|directory| self.give_to_etcd(&directory))?;
        let is_whole = fence.exchanged() == self.place.data_dir;
        let old_dir = if is_whole { fence.set_aside() } else { self.place.data_dir.clone() };
        self.with_member_id(|file| file.stage(&old_dir, &fence.staged_data_dir(), member_id))
    }

    pub(super) fn into_place(self) -> Place {
        self.place
    }

    /// Readies the volume for a fence beside a running pod. It creates no empty data directory.
    pub(super) fn prepare_fence(&self) -> Result<(), Failure> {
        self.retire_removal_log()?;
        let wal = self.place.wal.iter().map(|wal| &wal.wal_dir);
        let mut parents = wal.chain([&self.place.data_dir]).filter_map(|path| path.parent());
        parents.try_for_each(|parent| self.create_missing(parent))
    }

    /// Replaces the fence `id` with a directory for a learner. It is never empty in between.
    pub(super) fn open_as_learner(&self, id: &str, ids: Metadata) -> Result<(), Failure> {
        let fence = Fence::locate(&RealDisk, &self.place, id)?;
        assemble_learner(&RealDisk, &fence, ids)?;
        self.finish_staged(&fence, ids.member)?;
        if !self.is_owner_known() {
            fence.guess_staged_owner(&RealDisk)?;
        }
        self.open(&fence)?;
        Ok(fence.remove_staged(&RealDisk)?)
    }

    /// Replaces the fence with the new data directory.
    pub(super) fn activate(&self, context: &Context) -> Result<(), Failure> {
        self.open(&self.fence()?)?;
        context.info(format!("{}: the restored data is in place", self.name));
        Ok(())
    }

    fn open(&self, fence: &Fence<'_>) -> Result<(), Failure> {
        self.retire_removal_log()?;
        if fence.exchanged() != self.place.data_dir {
            self.with_member_id(|file| file.activate(&fence.staged_data_dir()))?;
        }
        // The old directory's owner is only a guess at etcd's user, and only root can apply it.
        match self.is_owner_known() {
            true => fence.open_keeping_owner(&RealDisk).map_err(explain),
            false => fence.open(&RealDisk).map_err(explain),
        }
    }

    /// Older Bitnami images erase the data directory at start if this file records that the member
    /// was removed. A rollback leaves it renamed, since it would erase the old data too.
    fn retire_removal_log(&self) -> Result<(), Failure> {
        let log = Path::new(&self.request.data_dir).with_file_name("member_removal.log");
        if !log.is_file() {
            return Ok(());
        }
        let retired = log.with_added_extension(format!("fenced-{}", self.request.id));
        fs::rename(&log, retired).map_err(|error| Failure::io("renaming", &log, &error))
    }

    /// Fences the new data directory again, if it was activated.
    pub(super) fn deactivate(&self, context: &Context) -> Result<(), Failure> {
        if let Some(fence) = self.fence_to_roll_back()? {
            fence.close(&RealDisk).map_err(explain)?;
        }
        context.info(format!("{}: rolling back; etcd will not use the restored data", self.name));
        Ok(())
    }

    /// Puts the old data directory back, if it was fenced.
    pub(super) fn reinstate(&self, context: &Context) -> Result<(), Failure> {
        if let Some(fence) = self.fence_to_roll_back()? {
            fence.undo(&RealDisk).map_err(explain)?;
            self.with_member_id(MemberIdFile::reinstate)?;
            remove_partial_files(&fence)?;
            if fence.exchanged() != self.place.data_dir {
                // Start scripts take even an empty `member` for data. One with content stays.
                let _ = fs::remove_dir(fence.exchanged());
            }
        }
        context.info(format!(
            "{}: rolled back: etcd's data is as it was before the restore",
            self.name
        ));
        Ok(())
    }

    /// The old data and the restored data, wherever the fence has them.
    pub(super) fn evidence(&self) -> Result<VolumeData, Failure> {
        let fence = self.fence()?;
        let wal = self.place.wal.as_ref().map(|wal| wal.wal_dir.as_path());
        let restored = match fence.state(&RealDisk)? {
            Fenced::No => None,
            Fenced::Yes => of_data_dir(&fence.staged_data_dir(), fence.staged_wal_dir().as_deref()),
            Fenced::Opened => of_data_dir(&self.place.data_dir, wal),
        };
        let old = of_data_dir(&fence.set_aside(), fence.set_aside_wal().as_deref());
        Ok(VolumeData { old, restored })
    }

    fn with_member_id<'s>(
        &'s self,
        step: impl FnOnce(&MemberIdFile<'s>) -> io::Result<()>,
    ) -> Result<(), Failure> {
        let data_dir = &self.place.data_dir;
        step(&MemberIdFile { data_dir, restore_id: &self.request.id })
            .map_err(|error| Failure::io("updating member_id in", data_dir, &error))
    }

    fn is_owner_known(&self) -> bool {
        self.request.owner.is_some() || !rustix::process::geteuid().is_root()
    }

    fn fence(&self) -> Result<Fence<'a>, Failure> {
        Ok(Fence::locate(&RealDisk, &self.place, &self.request.id)?)
    }

    /// `None` if another operation's fence kept this restore from changing anything.
    fn fence_to_roll_back(&self) -> Result<Option<Fence<'a>>, Failure> {
        let fence = self.fence()?;
        match fence.state(&RealDisk) {
            Err(Error::FencedBy { .. }) if !fence.set_aside().is_dir() => Ok(None),
            state => state.map(|_| Some(fence)).map_err(explain),
        }
    }

    /// Reads the staged data as etcd will.
    fn summarize(&self, fence: &Fence<'_>) -> Result<(Restored, MemberId), Failure> {
        let source = Source::open(&fence.staged_data_dir(), fence.staged_wal_dir().as_deref())?;
        let source = source.with_read_ahead();
        let metadata = match &source.kind {
            SourceKind::DataDir(log) => log.state.metadata,
            _ => None,
        };
        let metadata = metadata
            .ok_or_else(|| Failure::new(Code::BadData, "the restored WAL has no cluster ID"))?;
        let version = self.request.etcd_version.as_deref().and_then(Version::parse);
        let tombstones = version.map(TombstonesAtCompaction::of).unwrap_or_default();
        let hash = source.hash_kv(&HashRequest { tombstones, ..HashRequest::default() })?;
        let restored = Restored {
            cluster_id: metadata.cluster.0,
            revision: hash.revision.get(),
            compact_revision: hash.compact_revision.map_or(-1, Revision::get),
            hash: hash.hash,
        };
        Ok((restored, metadata.member))
    }

    /// Creates a directory and its missing parents for etcd's user.
    fn create_missing(&self, path: &Path) -> Result<(), Failure> {
        let Some(top) = path.ancestors().take_while(|it| !it.exists()).last() else {
            return Ok(());
        };
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.map_err(|error| Failure::io("creating", path, &error))?;
        self.give_to_etcd(top)
    }

    fn give_to_etcd(&self, path: &Path) -> Result<(), Failure> {
        let given = match self.request.owner {
            Some((user, group)) => for_tree(path, &|path, _| lchown(path, Some(user), Some(group))),
            None if self.is_owner_known() && !self.request.is_user_assigned => Ok(()),
            None => share_with_fs_group(path),
        };
        given.map_err(|error| Failure::io("setting the owner of", path, &error))
    }
}

fn staged_dirs(fence: &Fence<'_>) -> impl Iterator<Item = PathBuf> {
    std::iter::once(fence.staged_data_dir()).chain(fence.staged_wal_dir())
}

/// Removes what a killed restore left beside the staged directories, such as its journal.
fn remove_partial_files(fence: &Fence<'_>) -> Result<(), Failure> {
    for staged in staged_dirs(fence) {
        let Some(parent) = staged.parent().filter(|parent| parent.is_dir()) else { continue };
        let prefix = format!("{}.", staged.file_name().unwrap_or_default().to_string_lossy());
        let remove = || {
            for entry in fs::read_dir(parent)? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().starts_with(&prefix) {
                    match entry.file_type()?.is_dir() {
                        true => fs::remove_dir_all(entry.path())?,
                        false => fs::remove_file(entry.path())?,
                    }
                }
            }
            io::Result::Ok(())
        };
        remove().map_err(|error| Failure::io("removing partial data from", parent, &error))?;
    }
    Ok(())
}

/// On a volume with an `fsGroup`, gives that group the access to `path` that the kubelet would.
fn share_with_fs_group(path: &Path) -> io::Result<()> {
    const SETGID: u32 = 0o2000;
    const GROUP_WRITE: u32 = 0o020;
    // Without CAP_FSETID, a parent that the Job created cannot keep the setgid bit.
    let parents = path.ancestors().skip(1).map_while(|parent| fs::metadata(parent).ok());
    let mut shared = parents.take_while(|parent| parent.mode() & GROUP_WRITE != 0);
    let Some(volume) = shared.find(|parent| parent.mode() & SETGID != 0) else { return Ok(()) };
    for_tree(path, &|path, found| {
        lchown(path, None, Some(volume.gid()))?;
        if found.is_symlink() {
            return Ok(());
        }
        let added = if found.is_dir() { SETGID | 0o770 } else { 0o660 };
        fs::set_permissions(path, fs::Permissions::from_mode(found.mode() | added))
    })
}

/// Applies `change` to everything below `path`, and then to `path`.
fn for_tree(
    path: &Path,
    change: &impl Fn(&Path, &fs::Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            for_tree(&entry?.path(), change)?;
        }
    }
    change(path, &found)
}

/// Adds the remedies that apply to a StatefulSet.
fn explain(error: Error) -> Failure {
    let remedy = match &error {
        Error::InUse { .. } => "stop the pod that still uses this volume".to_owned(),
        Error::FencedBy { path, id } => format!(
            "to roll back, delete the EtcdRestore with the ID {id}. If that EtcdRestore no longer \
             exists, delete {0} (now a file that blocks etcd), and rename the directory \
             {0}.fenced-{id} to {0}",
            path.display()
        ),
        _ => return error.into(),
    };
    Failure::from(error).remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volume_with_an_fs_group_is_shared() {
        for (volume_mode, expected) in
            [(0o2775, [0o770, 0o660]), (0o2755, [0o700, 0o600]), (0o777, [0o700, 0o600])]
        {
            let directory = tempfile::tempdir().unwrap();
            let volume = directory.path().join("volume");
            let (data, file) = (volume.join("data"), volume.join("data/db"));
            fs::create_dir_all(&data).unwrap();
            fs::write(&file, "").unwrap();
            for (path, mode) in [(&volume, volume_mode), (&data, 0o700), (&file, 0o600)] {
                fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
            }
            share_with_fs_group(&data).unwrap();
            let modes = [data, file].map(|path| fs::metadata(path).unwrap().mode() & 0o777);
            assert_eq!(modes, expected, "{volume_mode:o}");
        }
    }
}
