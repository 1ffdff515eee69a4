//! Finds the last base backup that this host wrote, which a snapshot is compared with.

use crate::catalog::dependencies::find_missing;
use crate::catalog::{Archive, Listing};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::base::Part;
use crate::format::header::Moment;
use crate::plan::entry::BaseEntry;
use crate::write::compare::ArchivedRows;
use crate::write::digest_table::DigestTable;
use crate::write::log_reuse::TailState;
use crate::write::timeline::TimelineChoice;
use crate::write::{BaseComparison, BaseRequest};
use rekindle_etcd::{ClusterId, Revision};
use std::path::{Path, PathBuf};

/// Finds the base backup to build on for a snapshot of `revision`, or the reason why there is none.
pub(super) fn find_last_base(
    request: &BaseRequest<'_>,
    listing: &Listing,
    choice: &TimelineChoice,
    revision: Revision,
) -> Result<(Option<LastBase>, Option<BaseComparison>), Error> {
    Ok(match choice {
        TimelineChoice::Continue(_) if request.full => {
            let reason = "a full backup was requested".to_owned();
            (None, Some(BaseComparison::Unknown { reason }))
        }
        TimelineChoice::Continue(timeline) => {
            match LastBase::find(request, listing, *timeline, revision)? {
                Ok(last) => (Some(last), None),
                Err(reason) => (None, Some(BaseComparison::Unknown { reason })),
            }
        }
        TimelineChoice::Start(_) => (None, Some(BaseComparison::First)),
    })
}

/// The last base backup of the cluster that this host wrote.
pub(super) struct LastBase {
    pub revision: Revision,
    pub compact: Option<Revision>,
    pub state_at: Moment,
    pub timeline: TimelineId,
    pub parts: Vec<Part>,
    pub rows: ArchivedRows,
}

impl LastBase {
    /// Finds the base backup to build on for a snapshot of `revision`. The inner error says why
    /// there is none, such as a missing or corrupt digest table, another timeline or missing
    /// objects.
    pub(super) fn find(
        request: &BaseRequest<'_>,
        listing: &Listing,
        timeline: TimelineId,
        revision: Revision,
    ) -> Result<Result<Self, String>, Error> {
        let Some(path) = table_path(request) else {
            return Ok(Err("no staging directory (--spool) is available".to_owned()));
        };
        let table = match DigestTable::open(&path) {
            Ok(Some(table)) => table,
            Ok(None) => {
                return Ok(Err("this host knows no earlier backup of this cluster".to_owned()));
            }
            Err(error) => return Ok(Err(error.to_string())),
        };
        let is_it = |entry: &&BaseEntry| {
            entry.name == table.base && entry.header.body_digest == table.body_digest
        };
        let Some(entry) = listing.bases.iter().find(is_it) else {
            return Ok(Err("this host's last base backup is not in the archive".to_owned()));
        };
        let facts = &entry.header.facts;
        if facts.timeline != timeline {
            return Ok(Err("this host's last base backup belongs to another timeline".to_owned()));
        }
        // A save that runs alongside capture may have taken a later snapshot and finished first.
        if facts.ended_at >= request.origin.state_at && facts.last > revision {
            return Ok(Err("this host's last base backup is newer than this snapshot".to_owned()));
        }
        // Rely on the verification results, because a writer may be unable to decrypt the backup.
        if request.archive.has_loss_since(entry) {
            return Ok(Err("files of the archive were found missing or corrupt".to_owned()));
        }
        if let Some(missing) = find_missing(request.archive, &table.parts)? {
            return Ok(Err(format!(
                "{missing} is missing or incomplete in the archive, or in cold storage"
            )));
        }
        Ok(Ok(Self {
            revision: facts.last,
            compact: facts.compact,
            state_at: facts.state_at,
            timeline,
            parts: table.parts.clone(),
            rows: ArchivedRows { table: table.into_rows(), log: None },
        }))
    }
}

pub(super) fn table_path(request: &BaseRequest<'_>) -> Option<PathBuf> {
    request.table_dir.map(|spool| table_in(spool, request.archive, request.origin.cluster))
}

fn table_in(spool: &Path, archive: &Archive, cluster: ClusterId) -> PathBuf {
    spool.join(format!("{}-{cluster}.table", archive.id()))
}

/// The parts of the base backup `name`, if the digest table in `spool` is that of this backup.
pub(crate) fn parts_in_table(
    archive: &Archive,
    cluster: ClusterId,
    name: &str,
    spool: &Path,
) -> Option<Vec<Part>> {
    let table = DigestTable::open(&table_in(spool, archive, cluster)).ok()??;
    (table.base == name).then(|| table.parts.clone())
}

/// Extends the last base backup with the known log after it.
pub(super) fn with_log(last: LastBase, tail: TailState) -> LastBase {
    let TailState::Readable(log) = tail else { return last };
    let LastBase { compact, timeline, mut parts, rows, .. } = last;
    let (revision, state) = (log.last, log.state_at());
    parts.push(log.to_part(timeline));
    let rows = ArchivedRows { log: Some(log.into_rows(rows.table.hasher)), ..rows };
    LastBase { revision, compact, state_at: state, timeline, parts, rows }
}
