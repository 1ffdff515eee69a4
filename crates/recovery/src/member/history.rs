//! Answers the questions about a copy's history that a comparison with another copy needs.

use super::steps::{data_paths, holder_id};
use super::{LocalMember, NewerKeyCounts};
use rekindle_archive::position::{Position, Window};
use rekindle_datadir::{Fence, RealDisk};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::Source;
use serde::{Deserialize, Serialize};

/// A question about a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum HistoryRequest {
    /// The copy's `revision`.
    Revision,
    /// Its `position`, with a sample of the revisions `after + 1` to `until`.
    Sample { after: i64, until: i64 },
    /// The `keys` that changed after this revision.
    Changes(i64),
}

/// The reply to a [`HistoryRequest`]. Only the requested field is set.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct HistoryReply {
    pub revision: i64,
    pub position: Position,
    pub keys: NewerKeyCounts,
}

impl HistoryRequest {
    pub(crate) fn answer(self, source: &Source) -> Result<HistoryReply, Failure> {
        let mut reply = HistoryReply::default();
        match self {
            Self::Revision => reply.revision = source.last_revision()?,
            Self::Sample { after, until } => {
                reply.position = source.position(Window { after, until })?;
            }
            Self::Changes(after) => reply.keys = source.changed_after(after)?.into(),
        }
        Ok(reply)
    }

    /// Answers for the member's data as it was before the recovery `id`, or for the data that `is_in_place`.
    /// etcd may be running.
    pub(super) fn answer_on_host(
        self,
        local: &LocalMember,
        id: &str,
        is_in_place: bool,
    ) -> Result<HistoryReply, Failure> {
        let (data, wal) = if is_in_place {
            (local.paths.data_dir.clone(), local.paths.wal.as_ref().map(|wal| wal.wal_dir.clone()))
        } else {
            data_paths(local, &Fence::locate(&RealDisk, &local.paths, &holder_id(local, id)?)?)?
        };
        let read = || self.answer(&Source::open_unlocked(&data, wal.as_deref())?);
        // A concurrent write looks like corruption.
        (1..super::data_dir::READ_ATTEMPTS_MAX).fold(read(), |result, _| result.or_else(|_| read()))
    }
}
