//! The journals in a spool: one for each cluster, and one for each timeline that a cluster has left.

use rekindle_archive::format::ArchiveId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Journal, JournalEntry};
use rekindle_etcd::ClusterId;
use std::path::{Path, PathBuf};

/// Prefix of a journal's directory name. The cluster ID follows it.
const PREFIX: &str = "journal-";
/// Extension of a journal directory whose timeline the cluster has left.
const RETIRED_EXTENSION: &str = "left";

/// Returns the journal directory for `cluster`: the one that was last used for it, even if that is
/// named after an earlier cluster ID.
pub(super) fn directory(spool: &Path, cluster: ClusterId, now: Moment) -> PathBuf {
    let all = journal_directories(spool).into_iter().filter(|it| !is_retired(it));
    let newest = |directory: &PathBuf| Journal::newest_in(directory, now).ok().flatten();
    let known = all.filter_map(|it| Some((newest(&it)?, it)));
    let own = known.filter(|(newest, _)| newest.source.cluster == cluster);
    let last = own.max_by_key(|(newest, _)| newest.state_at).map(|(_, directory)| directory);
    last.unwrap_or_else(|| spool.join(format!("{PREFIX}{cluster}")))
}

/// Returns the newest entry of each journal in `spool` that belongs to `archive`, whichever host
/// wrote to the archive. Only entries from the last day count. The archive may not have them yet.
pub fn archive_journals(spool: &Path, archive: ArchiveId, now: Moment) -> Vec<JournalEntry> {
    let of_it =
        journal_directories(spool).into_iter().filter(|it| Journal::belongs_to(it, archive));
    of_it.filter_map(|it| Journal::newest_in(&it, now).ok().flatten()).collect()
}

/// Lists the journal directories in `spool` that have an entry from the last day, each with its
/// newest entry. The most recently written journal comes first.
pub fn recent_journals(spool: &Path, now: Moment) -> Vec<(PathBuf, JournalEntry)> {
    let with_newest = |directory: PathBuf| {
        let newest = Journal::newest_in(&directory, now).ok()??;
        Some((directory, newest))
    };
    let mut found: Vec<_> =
        journal_directories(spool).into_iter().filter_map(with_newest).collect();
    found.sort_by_key(|(_, newest)| std::cmp::Reverse(newest.state_at));
    found
}

/// Lists all journal directories in `spool`.
pub(super) fn journal_directories(spool: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(spool).into_iter().flatten().flatten();
    let is_it = |path: &PathBuf| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|it| it.starts_with(PREFIX))
    };
    entries.map(|entry| entry.path()).filter(is_it).collect()
}

pub(super) fn is_retired(directory: &Path) -> bool {
    directory.extension().is_some_and(|it| it == RETIRED_EXTENSION)
}

/// Returns an unused name for the journal in `directory`, whose timeline the cluster has left.
pub(super) fn retired_directory(directory: &Path, now: Moment) -> PathBuf {
    let mut names =
        (now.0..).map(|ms| directory.with_extension(format!("{ms}.{RETIRED_EXTENSION}")));
    names.find(|name| !name.exists()).unwrap_or_default()
}
