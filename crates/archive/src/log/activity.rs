//! Observes the current writer of a change log, for a host that stands by.
//!
//! Object storage charges more than ten times as much for a listing as for a read. The observations
//! therefore come in three sizes: one read for a new claim, one listing for the end of the log, and
//! three listings for everything that a writer leaves.

use super::writer::Claim;
use crate::catalog::Archive;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::names::{self, Epoch};
use crate::plan::cover::SegmentEntry;
use crate::read::log_tail::headers;
use crate::store::{ListedObject, StoreErrorKind};
use rekindle_etcd::Revision;

/// An observation of a timeline's writer. The writer was alive between two observations that differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterActivity {
    /// The writer claim with the highest epoch, if any.
    pub claim: Option<Claim>,
    /// The names of the liveness markers of the claim's epoch.
    pub markers: Vec<String>,
    /// The highest revision of the observed segments and base backups.
    pub last: Revision,
    /// The latest time at which an observed object was written, by its writer's clock.
    pub written_at: Moment,
    /// The times at which the newest base backup was started and finished.
    pub base: Option<(Moment, Moment)>,
    timeline: TimelineId,
    /// The highest epoch and first revision of an unmerged segment. Listings start here, because a
    /// log may have one segment for each second of a day.
    position: (Epoch, Revision),
    /// The unmerged segments at `position`, sorted by name.
    segments: Vec<SegmentEntry>,
    /// The base backups of the highest revision, sorted by name.
    bases: Vec<ListedObject>,
}

impl WriterActivity {
    /// The epoch of the newest claim, or [`Epoch::NONE`].
    pub fn epoch(&self) -> Epoch {
        self.claim.as_ref().map_or(Epoch::NONE, |claim| claim.epoch)
    }
}

impl Archive {
    /// Observes the current writer of a timeline's log.
    pub fn activity(&self, timeline: TimelineId) -> Result<WriterActivity, Error> {
        let mut activity = WriterActivity {
            claim: None,
            markers: Vec::new(),
            last: Revision::default(),
            written_at: Moment::default(),
            base: None,
            timeline,
            position: Default::default(),
            segments: Vec::new(),
            bases: Vec::new(),
        };
        self.observe_claims(&mut activity)?;
        activity.position.0 = activity.epoch();
        self.observe_log(&mut activity)?;
        self.observe_bases(&mut activity)?;
        Ok(activity)
    }

    /// Repeats an observation of the log's current writer.
    pub fn activity_since(&self, before: &WriterActivity) -> Result<WriterActivity, Error> {
        let mut activity = self.log_activity_since(before)?;
        self.observe_bases(&mut activity)?;
        self.observe_claims(&mut activity)?;
        Ok(activity)
    }

    /// Repeats an observation for the segments only, with one listing.
    pub fn log_activity_since(&self, before: &WriterActivity) -> Result<WriterActivity, Error> {
        let mut activity = before.clone();
        self.observe_log(&mut activity)?;
        Ok(activity)
    }

    /// Checks that the observed writer has not written since. A single-writer archive may be taken
    /// over only from a writer that has stopped.
    pub fn ensure_writer_silent(&self, before: &WriterActivity) -> Result<(), Error> {
        let mut now = self.log_activity_since(before)?;
        self.observe_claims(&mut now)?;
        let is_new =
            |segment: &SegmentEntry| before.segments.iter().all(|it| it.name != segment.name);
        let has_written = now.segments.iter().any(is_new)
            || now.markers.iter().any(|marker| !before.markers.contains(marker));
        match now.claim.filter(|claim| has_written && !claim.is_released) {
            Some(Claim { host, .. }) => {
                Err(Error::SecondWriter { place: self.store().location().to_owned(), host })
            }
            None => Ok(()),
        }
    }

    /// Whether the observed claim was released or superseded. Makes one request, and no listing.
    pub fn has_claim_ended(&self, activity: &WriterActivity) -> Result<bool, Error> {
        let next = activity.epoch().next().ok_or(Error::Panicked)?;
        Ok(self.store().has_appeared(&names::claim(activity.timeline, next))?)
    }

    fn observe_claims(&self, activity: &mut WriterActivity) -> Result<(), Error> {
        let listed = self.store().list(&names::claims(activity.timeline))?;
        let newest = listed.iter().filter_map(|object| names::parse_claim(&object.name)).max();
        activity.claim =
            match newest.map(|epoch| (epoch, self.read_claim(activity.timeline, epoch))) {
                None => None,
                // An unreadable claim still belongs to some writer, which loses it if it stays inactive.
                Some((epoch, Err(Error::Json { .. }))) => Some(Claim::unknown(epoch)),
                Some((_, claim)) => Some(claim?),
            };
        if let Some(claim) = &activity.claim {
            activity.written_at = activity.written_at.max(claim.claimed_at);
        }
        let listed = listed.into_iter().map(|object| object.name);
        activity.markers = listed
            .filter(|name| newest.is_some() && names::parse_liveness_marker(name) == newest)
            .collect();
        Ok(())
    }

    fn observe_log(&self, activity: &mut WriterActivity) -> Result<(), Error> {
        let (timeline, (epoch, first)) = (activity.timeline, activity.position);
        let after = names::unmerged_list_start(timeline, epoch, first);
        let listed = self.store().list_after(&names::unmerged_dir(timeline), &after)?;
        let mut segments: Vec<_> =
            listed.iter().filter_map(|it| SegmentEntry::from_name(&it.name, it.bytes)).collect();
        let position = |segment: &SegmentEntry| (segment.epoch, segment.first);
        activity.position = segments.iter().map(position).fold(activity.position, Ord::max);
        activity.last = segments.iter().map(|segment| segment.last).fold(activity.last, Ord::max);
        segments.retain(|segment| position(segment) == activity.position);
        let is_new = |segment: &&SegmentEntry| {
            activity.segments.binary_search_by(|known| known.name.cmp(&segment.name)).is_err()
        };
        let new: Vec<_> = segments.iter().filter(is_new).cloned().collect();
        for header in headers(self, &new) {
            match header {
                Ok(header) => activity.written_at = activity.written_at.max(header.facts.ended_at),
                Err(Error::Store(error))
                    if error.kind != StoreErrorKind::NotFound && !error.is_cold() =>
                {
                    return Err(error.into());
                }
                // A heartbeat may have been replaced since the listing.
                Err(_) => {}
            }
        }
        activity.segments = segments;
        Ok(())
    }

    fn observe_bases(&self, activity: &mut WriterActivity) -> Result<(), Error> {
        let bases = self.highest_bases(activity.timeline)?;
        let is_new = |base: &&ListedObject| {
            activity.bases.binary_search_by(|known| known.name.cmp(&base.name)).is_err()
        };
        for base in self.read_base_headers(bases.iter().filter(is_new).cloned().collect())?.bases {
            let facts = base.header.facts;
            activity.last = activity.last.max(facts.last);
            activity.written_at = activity.written_at.max(facts.ended_at);
            activity.base = activity.base.max(Some((facts.state_at, facts.ended_at)));
        }
        activity.bases = bases;
        Ok(())
    }

    /// Lists the base backups of a timeline's highest revision. An idle cluster has several.
    pub(crate) fn highest_bases(&self, timeline: TimelineId) -> Result<Vec<ListedObject>, Error> {
        let mut bases = self.store().list(&names::bases(timeline))?;
        let highest = bases.iter().filter_map(|base| names::parse_base(&base.name)).max();
        bases.retain(|base| highest.is_some() && names::parse_base(&base.name) == highest);
        Ok(bases)
    }
}
