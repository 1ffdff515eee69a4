//! Logs that the next snapshot has contradicted, though their cluster was watched all the time.
//!
//! Either the watch has left something out, or the cluster has changed what it should have kept. Nobody can say from here which.

use crate::archive::{Archive, Listing};
use crate::error::Error;
use crate::format::TimelineId;
use rekindle_etcd::Revision;
use std::collections::BTreeSet;
use std::fmt;

/// The reason of a timeline that began so. It is part of the format.
pub(crate) const DISPUTES: &str = "the cluster contradicts the log that was followed";

/// The end of a log that may be what the cluster never had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dispute {
    /// Whose log.
    pub timeline: TimelineId,
    /// From this revision on.
    pub first: Revision,
    /// The timeline that began with that snapshot.
    pub by: TimelineId,
}

impl fmt::Display for Dispute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { timeline, first, by } = self;
        write!(
            f,
            "the change log of timeline {timeline} may be wrong from revision {first} \
                   onwards: the next snapshot of the cluster contradicted the change log and \
                   started timeline {by}"
        )
    }
}

impl Archive {
    /// All logs of these bases that are disputed.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn disputes(&self, listing: &Listing) -> Result<Vec<Dispute>, Error> {
        let timelines: BTreeSet<_> =
            listing.bases.iter().map(|it| it.header.facts.timeline).collect();
        let mut disputes = Vec::new();
        for by in timelines.iter().copied().filter(|_| timelines.len() > 1) {
            let file = self.timeline_file(by)?.filter(|file| file.reason == DISPUTES);
            let Some((timeline, fork)) = file.and_then(|file| file.parent()) else { continue };
            let first = fork.later(1).filter(|_| timelines.contains(&timeline));
            disputes.extend(first.map(|first| Dispute { timeline, first, by }));
        }
        Ok(disputes)
    }
}
