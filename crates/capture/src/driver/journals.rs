//! The journals in a spool: one for each cluster, and one for each timeline that a cluster has left.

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
    let mut recent = recent_journals(spool, now).into_iter().filter(|(it, _)| !is_retired(it));
    let last = recent.find(|(_, newest)| newest.source.cluster == cluster).map(|(it, _)| it);
    last.unwrap_or_else(|| spool.join(format!("{PREFIX}{cluster}")))
}

/// Lists the journal directories in `spool`, each with its newest entry. The most recently written
/// journal comes first.
pub fn journals_in(spool: &Path) -> Vec<(PathBuf, JournalEntry)> {
    let with_newest = |directory: PathBuf| {
        let newest = Journal::newest_in(&directory).ok()??;
        Some((directory, newest))
    };
    let mut found: Vec<_> =
        journal_directories(spool).into_iter().filter_map(with_newest).collect();
    found.sort_by_key(|(_, newest)| std::cmp::Reverse(newest.state_at));
    found
}

/// Like [`journals_in`], for the journals from which a capture may resume.
pub(super) fn recent_journals(spool: &Path, now: Moment) -> Vec<(PathBuf, JournalEntry)> {
    journals_in(spool).into_iter().filter(|(_, newest)| !newest.is_old(now)).collect()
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
