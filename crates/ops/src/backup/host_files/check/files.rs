//! Finds the needed files that a host's backup lacks.

use super::{SavedFiles, SavedHost};
use crate::backup::host_files::needs::Importance;
use crate::backup::host_files::tree::file_name;
use rekindle_archive::format::files::Note;
use rekindle_protocol::host_files::{Gap, GapKind};
use std::collections::BTreeMap;
use std::path::Path;

/// Words in the names of directories in which administrators and kubeadm keep old copies.
const COPY_WORDS: [&str; 6] = ["backup", "bak", "before", "old", "orig", "tmp"];

pub(super) fn missing_files(host: &SavedHost, saved: &SavedFiles) -> Vec<Gap> {
    let SavedFiles { backup, needs } = saved;
    let is_requested = |path: &Path| backup.requested_paths().any(|it| Path::new(it) == path);
    // Each missing path, with the file that names it.
    let mut missing: BTreeMap<&Path, Option<&Path>> = BTreeMap::new();
    for path in backup.skipped.iter().map(Path::new) {
        let has_manifests = |directory| path.starts_with(directory);
        let is_pki = [".crt", ".key", ".pem"].iter().any(|end| file_name(path).ends_with(end));
        if is_requested(path)
            || needs.manifest_dirs.iter().any(has_manifests)
            || (is_pki && !is_old_copy(saved, path))
        {
            missing.insert(path, None);
        }
    }
    for note in backup.notes() {
        if let Note::Needed(path) = note {
            missing.insert(Path::new(path), None);
        }
    }
    for (path, need) in needs.at_least(Importance::Renewable) {
        let is_expected = need.importance == Importance::Required || is_requested(path);
        if is_expected && !is_accounted_for(saved, path) {
            missing.insert(path, need.named_by.as_deref());
        }
    }
    let gap = |(path, named_by): (&Path, Option<&Path>)| {
        let mut message = format!("the files of host {} lack {}", host.name, path.display());
        message.extend(named_by.map(|file| format!(", which {} names", file.display())));
        host.gap(GapKind::FileMissing, path, message)
    };
    missing.into_iter().map(gap).collect()
}

/// Whether the backup has `path`, possibly under another name, or left it out on purpose.
fn is_accounted_for(saved: &SavedFiles, path: &Path) -> bool {
    let (tree, backup) = (saved.tree(), &saved.backup);
    let Some(real) = tree.resolve(path) else { return false };
    if tree.entry(&real).is_some() {
        return true;
    }
    let contains_it = |above: &str| path.starts_with(above) || real.starts_with(above);
    if backup.skipped.iter().any(|skipped| contains_it(skipped)) {
        return false;
    }
    let is_excluded = |note| matches!(note, Note::Excluded(excluded) if contains_it(excluded));
    // A backup may have a file under its real path, without a link in a directory above it.
    let is_behind_link = |requested: &str| {
        let requested = Path::new(requested);
        let parent = requested.parent().and_then(|parent| tree.resolve(parent));
        let entry = parent.and_then(|parent| tree.entry(&parent.join(file_name(requested))));
        path.starts_with(requested) && entry.is_none()
    };
    let is_target_behind_link = real != path
        && real.parent().is_some_and(|parent| {
            !backup.entries.iter().any(|it| Path::new(&it.path).starts_with(parent))
        })
        && backup.entries.iter().any(|entry| {
            let other = Path::new(&entry.path);
            other != path && file_name(other) == file_name(&real)
        });
    backup.notes().any(is_excluded)
        || backup.requested_paths().any(is_behind_link)
        || is_target_behind_link
}

/// Whether `path` is in a directory of old copies, below the path that was requested.
pub(super) fn is_old_copy(saved: &SavedFiles, path: &Path) -> bool {
    let below = saved.backup.requested_paths().filter_map(|above| path.strip_prefix(above).ok());
    let below = below.min_by_key(|below| below.as_os_str().len());
    let directory = below.and_then(Path::parent).and_then(Path::to_str).unwrap_or_default();
    let mut words = directory.split(|letter: char| !letter.is_ascii_alphabetic());
    words.any(|word| COPY_WORDS.contains(&word.trim_end_matches('s')))
}
