//! Change logs that the next snapshot contradicted, although the watch was never interrupted.
//!
//! Either the watch missed events or the cluster changed its stored history. The archive cannot
//! show which.

use super::{Archive, Listing};
use crate::error::Error;
use crate::format::TimelineId;
use rekindle_etcd::Revision;
use rekindle_os::advice::{Advice, alternative};
use std::collections::BTreeSet;
use std::fmt;

/// The `reason` in `timeline.json` that marks the parent's log as disputed. The text is part of the
/// format.
pub(crate) const DISPUTE_REASON: &str = "the cluster contradicts the log that was followed";

/// The last part of a change log, which may not match the cluster's real history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dispute {
    /// The timeline whose log is disputed.
    pub timeline: TimelineId,
    /// The first disputed revision.
    pub first: Revision,
    /// The timeline that the contradicting snapshot started.
    pub disputed_by: TimelineId,
}

impl Dispute {
    /// The sentences that tell how to select each side. They continue the description.
    pub fn flag_advice(&self) -> Advice {
        let Self { timeline, disputed_by: by, .. } = self;
        alternative(format!(
            ". To restore the snapshot's data, add --timeline={by} to the restore command. For the \
             change log's data, add --timeline={timeline}"
        ))
    }
}

impl fmt::Display for Dispute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the change log and a later snapshot have different data. The change log may be wrong \
             from revision {} onwards",
            self.first
        )
    }
}

impl Archive {
    /// Finds the disputed logs among the timelines of the listed base backups.
    pub(crate) fn disputes(&self, listing: &Listing) -> Result<Vec<Dispute>, Error> {
        let timelines: BTreeSet<_> =
            listing.bases.iter().map(|it| it.header.facts.timeline).collect();
        let mut disputes = Vec::new();
        for by in timelines.iter().copied().filter(|_| timelines.len() > 1) {
            let file = self.timeline_file(by)?.filter(|file| file.reason == DISPUTE_REASON);
            let Some((timeline, fork)) = file.and_then(|file| file.parent()) else { continue };
            let first = fork.later(1).filter(|_| timelines.contains(&timeline));
            disputes.extend(first.map(|first| Dispute { timeline, first, disputed_by: by }));
        }
        Ok(disputes)
    }
}
