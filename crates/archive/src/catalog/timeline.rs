//! Reads, checks and creates `timeline.json`, and determines the current timeline of a cluster.

use super::{Archive, Listing};
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{DigestDomain, TimelineId};
use crate::json::{FORMAT_VERSION, MAX_JSON_BYTES, format_time, from_json, to_json};
use crate::names;
use crate::plan::entry::BaseEntry;
use crate::store::StoreErrorKind;
use rekindle_etcd::{ClusterId, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The `reason` of a timeline that started only for lack of evidence that it continues its parent.
/// The text is part of the format.
pub(crate) const UNCONFIRMED_REASON: &str =
    "cannot confirm that the cluster's history continues from the change log in the archive";
/// The `reason` of a timeline whose cluster is known to have left the parent.
pub(crate) const RESTORED_REASON: &str =
    "the cluster was restored: its data differs from the archive";
/// The `reason` of a [detached](BaseEntry::is_detached) timeline.
const DETACHED_REASON: &str = "a journal has changes that differ from those of a later history";
/// The text that release 474910f wrote instead of [`UNCONFIRMED_REASON`], also after a rollback.
const FIRST_UNCONFIRMED_REASON: &str =
    "nothing shows that the cluster has what was followed before";

/// The contents of `timeline.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimelineFile {
    format: u16,
    requires: Vec<String>,
    timeline: String,
    cluster: String,
    /// The ID of the parent timeline, if known. The field is required, but may be null.
    #[serde(deserialize_with = "Option::deserialize")]
    parent: Option<String>,
    /// The last revision shared with the parent timeline, or 0 if unknown.
    fork: i64,
    began: String,
    pub reason: String,
}

impl TimelineFile {
    /// The parent timeline and the last revision shared with it. See [`Archive::parent_of`].
    pub(crate) fn parent(&self) -> Option<(TimelineId, Revision)> {
        TimelineId::parse(self.parent.as_ref()?).zip(Revision::new(self.fork))
    }

    /// The parent timeline, if this timeline may continue it.
    pub(crate) fn unconfirmed_parent(&self) -> Option<TimelineId> {
        let may_continue = [UNCONFIRMED_REASON, FIRST_UNCONFIRMED_REASON].contains(&&*self.reason);
        self.parent().filter(|_| may_continue).map(|(parent, _)| parent)
    }
}

/// The start of a timeline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimelineOrigin {
    /// The parent timeline, if any.
    pub parent: Option<TimelineId>,
    /// The last revision shared with the parent, or 0 if unknown.
    pub fork_revision: Revision,
    /// A human-readable reason why the timeline started.
    pub reason: &'static str,
}

impl BaseEntry {
    /// Whether this is the base backup of a detached timeline, which keeps changes that reached the
    /// archive after a later history. It is never a cluster's present history, and is read only
    /// if the user names it.
    pub fn is_detached(&self) -> bool {
        self.revision() >= Revision::FIRST
            && TimelineOrigin::detached(self.revision()).id(self.cluster()) == self.timeline()
    }
}

impl TimelineOrigin {
    /// The origin of a detached timeline. No other has a fork revision but no parent, so the header
    /// of its base backup identifies it.
    pub(crate) fn detached(base: Revision) -> Self {
        Self { parent: None, fork_revision: base, reason: DETACHED_REASON }
    }

    pub(crate) fn id(self, cluster: ClusterId) -> TimelineId {
        let parent = self.parent.map_or([0; 16], |parent| parent.0);
        let parts =
            [&cluster.0.to_le_bytes()[..], &parent, &self.fork_revision.get().to_le_bytes()];
        let digest = DigestDomain::Timeline.digest(&parts);
        let mut id = [0; 16];
        id.iter_mut().zip(digest).for_each(|(byte, digit)| *byte = digit);
        TimelineId(id)
    }
}

impl Archive {
    /// The cluster's current timeline: the newest one that is not the parent of another timeline
    /// with a base backup, and is not detached. Clocks alone cannot determine it.
    pub(crate) fn current_timeline(
        &self,
        listing: &Listing,
        cluster: ClusterId,
    ) -> Result<Option<TimelineId>, Error> {
        let of_cluster = || {
            let facts = listing.bases.iter().map(|base| &base.header.facts);
            facts.filter(|facts| facts.cluster == cluster).map(|facts| facts.timeline)
        };
        let all: BTreeSet<_> = of_cluster().collect();
        let detached = listing.bases.iter().filter(|base| base.is_detached());
        let mut left: BTreeSet<_> = detached.map(BaseEntry::timeline).collect();
        for timeline in all.iter().filter(|_| all.len() > 1) {
            left.extend(self.parent_of(*timeline)?.map(|(parent, _)| parent));
        }
        Ok(of_cluster()
            .rev()
            .find(|timeline| !left.contains(timeline))
            .or(of_cluster().next_back()))
    }

    /// A timeline's parent and the last revision that they share. `None` if unknown.
    pub(crate) fn parent_of(
        &self,
        timeline: TimelineId,
    ) -> Result<Option<(TimelineId, Revision)>, Error> {
        Ok(self.timeline_file(timeline)?.and_then(|file| file.parent()))
    }

    /// The start time of a timeline's first base backup, even if that backup was pruned. `None` if
    /// unknown.
    pub(crate) fn timeline_start(&self, timeline: TimelineId) -> Result<Option<Moment>, Error> {
        let file = self.timeline_file(timeline)?;
        let began = file.and_then(|file| file.began.parse::<jiff::Timestamp>().ok());
        Ok(began.map(|began| Moment(began.as_millisecond())))
    }

    /// Reads `timeline.json`. Returns `None` if the file is missing or invalid, which verification
    /// reports.
    pub(crate) fn timeline_file(
        &self,
        timeline: TimelineId,
    ) -> Result<Option<TimelineFile>, Error> {
        let name = names::timeline(timeline);
        let bytes = match self.store.read(&name, MAX_JSON_BYTES) {
            Err(error)
                if matches!(error.kind, StoreErrorKind::NotFound | StoreErrorKind::TooLarge) =>
            {
                return Ok(None);
            }
            read => read?,
        };
        Ok(from_json(&self.store.full_name(&name), &bytes).ok())
    }

    /// Checks that the fields of a `timeline.json` produce the timeline's ID.
    ///
    /// # Errors
    /// [`Error::Json`], [`Error::Misplaced`]; [`Error::UnsupportedVersion`] or [`Error::UnsupportedFeature`] if a later
    /// version wrote the file.
    pub(crate) fn check_timeline(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let object = self.store.full_name(name);
        let file: TimelineFile = from_json(&object, bytes)?;
        let number = |text: &str| u64::from_str_radix(text, 16).ok();
        let parent = file.parent.as_deref().map(TimelineId::parse);
        let id = number(&file.cluster).zip(Revision::new(file.fork)).and_then(|(cluster, fork)| {
            let parent = parent.map_or(Some(None), |parent| parent.map(Some))?;
            Some(TimelineOrigin { parent, fork_revision: fork, reason: "" }.id(ClusterId(cluster)))
        });
        let began: Result<jiff::Timestamp, _> = file.began.parse();
        let want = id.filter(|_| began.is_ok()).ok_or_else(|| Error::Json {
            object: object.clone(),
            fault: "the cluster ID, parent, fork revision or start time of the timeline is invalid"
                .to_owned(),
        })?;
        match file.timeline == want.to_string() && names::timeline(want) == name {
            true => Ok(()),
            false => Err(Error::Misplaced {
                object,
                got: format!("timeline {}", file.timeline),
                want: format!("timeline {want}"),
            }),
        }
    }

    /// Returns the ID of the cluster's timeline with this origin, and creates the timeline if
    /// necessary.
    pub(crate) fn ensure_timeline(
        &self,
        cluster: ClusterId,
        origin: TimelineOrigin,
        began: Moment,
    ) -> Result<TimelineId, Error> {
        let id = origin.id(cluster);
        let name = names::timeline(id);
        let file = TimelineFile {
            format: FORMAT_VERSION,
            requires: Vec::new(),
            fork: origin.fork_revision.get(),
            timeline: id.to_string(),
            cluster: cluster.to_string(),
            parent: origin.parent.map(|parent| parent.to_string()),
            began: format_time(began),
            reason: origin.reason.to_owned(),
        };
        match self.store.create(&name, to_json(&file)) {
            Err(error) if error.kind == StoreErrorKind::Exists => {}
            done => done?,
        }
        let object = self.store.full_name(&name);
        let existing: TimelineFile = from_json(&object, &self.store.read(&name, MAX_JSON_BYTES)?)?;
        let ours = [file.timeline, file.cluster];
        let theirs = [existing.timeline, existing.cluster];
        match ours == theirs {
            true => Ok(id),
            false => {
                let [got, want] = [theirs, ours]
                    .map(|[timeline, cluster]| format!("timeline {timeline} of cluster {cluster}"));
                Err(Error::Misplaced { object, got, want })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;

    #[test]
    fn timeline_creation_is_idempotent() {
        let archive = Archive::init_unencrypted(Store::memory().unwrap(), Moment(0)).unwrap();
        let origin =
            TimelineOrigin { parent: None, fork_revision: Revision::default(), reason: "first" };
        let (a, b) = (ClusterId(1), ClusterId(2));
        let one = archive.ensure_timeline(a, origin, Moment(0)).unwrap();
        assert_eq!(archive.ensure_timeline(a, origin, Moment(1)).unwrap(), one);
        assert_ne!(archive.ensure_timeline(b, origin, Moment(0)).unwrap(), one);
        let child = TimelineOrigin {
            parent: Some(one),
            fork_revision: Revision::new(7).unwrap(),
            reason: "restored",
        };
        assert_ne!(archive.ensure_timeline(a, child, Moment(0)).unwrap(), one);
    }
}
