//! Tells change log that something else has deleted from a prune, and from revisions that were never captured.
//!
//! A listing shows only a gap. So the verification results record which revisions the log between base
//! backups has had, and up to which revision it may be missing. Both only grow, so that concurrent writers
//! cannot undo each other's changes.

use super::inventory::Inventory;
use super::verified::VerificationHistory;
use super::{Archive, marks};
use crate::error::Error;
use crate::format::TimelineId;
use crate::names;
use crate::plan::cover::{LogRange, contiguous_ranges, merge_ranges, subtract_ranges};
use crate::plan::verdict::{Finding, FindingKind};
use crate::store::ListedObject;
use rekindle_etcd::Revision;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

type Ranges = Vec<(Revision, Revision)>;

/// The change log that an archive must have, by timeline ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedLog(BTreeMap<String, TimelineLog>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct TimelineLog {
    /// The first and last revision of each range that was listed. All are above `released`.
    ranges: Vec<(i64, i64)>,
    /// The highest revision that a prune has removed, or that the user has given up.
    released: i64,
}

impl TimelineLog {
    fn ranges(&self) -> Ranges {
        let revisions = |&(first, last): &(i64, i64)| {
            let first = first.max(self.released.saturating_add(1));
            Revision::new(first).zip(Revision::new(last)).filter(|(first, last)| first <= last)
        };
        merge_ranges(self.ranges.iter().filter_map(revisions).collect())
    }
}

impl RecordedLog {
    /// The change log between the base backups in a listing of all timelines.
    pub fn between_bases(listed: &[ListedObject]) -> Self {
        let inventory = Inventory::from_listing(listed.iter().cloned());
        let of_timeline = |(timeline, (oldest, newest)): (TimelineId, (Revision, Revision))| {
            let ranges = contiguous_ranges(inventory.log(timeline))
                .map(|(first, last)| (first.max(oldest).get(), last.min(newest).get()))
                .filter(|(first, last)| first <= last && *last > oldest.get());
            let log = TimelineLog { ranges: ranges.collect(), released: 0 };
            (!log.ranges.is_empty()).then(|| (timeline.to_string(), log))
        };
        Self(base_spans(listed).into_iter().filter_map(of_timeline).collect())
    }

    /// The recorded ranges that a listing of all timelines lacks. A timeline without a base backup needs none.
    pub fn missing_in(&self, listed: &[ListedObject]) -> Vec<LogRange> {
        let inventory = Inventory::from_listing(listed.iter().cloned());
        let mut missing = Vec::new();
        for timeline in base_spans(listed).into_keys() {
            let recorded = self.0.get(&timeline.to_string()).map(TimelineLog::ranges);
            let present = Vec::from_iter(contiguous_ranges(inventory.log(timeline)));
            let gaps = subtract_ranges(&recorded.unwrap_or_default(), &present);
            missing.extend(gaps.into_iter().map(|(first, last)| LogRange {
                timeline,
                first,
                last,
            }));
        }
        missing
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the timelines for which `is_kept` is false.
    pub(super) fn retain(&mut self, is_kept: impl Fn(TimelineId) -> bool) {
        self.0.retain(|id, _| TimelineId::parse(id).is_some_and(&is_kept));
    }

    /// Adds what `other` has recorded and released.
    #[must_use]
    pub(super) fn merge(mut self, other: &Self) -> Self {
        for (timeline, other) in &other.0 {
            let own = self.0.entry(timeline.clone()).or_default();
            own.ranges.extend(&other.ranges);
            own.released = own.released.max(other.released);
            own.ranges =
                own.ranges().iter().map(|(first, last)| (first.get(), last.get())).collect();
        }
        self
    }
}

/// The revisions of the oldest and the newest base backup of each timeline.
fn base_spans(listed: &[ListedObject]) -> BTreeMap<TimelineId, (Revision, Revision)> {
    let mut spans = BTreeMap::new();
    let base = |it: &ListedObject| names::parse_base(&it.name).zip(names::timeline_of(&it.name));
    for (revision, timeline) in listed.iter().filter_map(base) {
        let (oldest, newest) = spans.entry(timeline).or_insert((revision, revision));
        (*oldest, *newest) = (revision.min(*oldest), revision.max(*newest));
    }
    spans
}

impl Archive {
    /// Records the change log between the base backups in a listing of all timelines, except what is marked
    /// for deletion. Returns the whole record.
    pub fn record_log(&self, listed: &[ListedObject]) -> Result<RecordedLog, Error> {
        let known = self.verification_history()?.log;
        if known.clone().merge(&RecordedLog::between_bases(listed)) == known {
            return Ok(known);
        }
        let marked = marks::marked_objects(self)?;
        let lasting =
            Vec::from_iter(listed.iter().filter(|it| !marked.contains(&it.name)).cloned());
        self.amend_log(&RecordedLog::between_bases(&lasting))
    }

    /// Records that the change log up to the end of each range may be missing.
    pub fn release_log(&self, ranges: &[LogRange]) -> Result<(), Error> {
        let released = ranges.iter().fold(RecordedLog::default(), |all, range| {
            let log = TimelineLog { ranges: Vec::new(), released: range.last.get() };
            all.merge(&RecordedLog([(range.timeline.to_string(), log)].into()))
        });
        if released.is_empty() { Ok(()) } else { self.amend_log(&released).map(drop) }
    }

    fn amend_log(&self, change: &RecordedLog) -> Result<RecordedLog, Error> {
        let mut amended = RecordedLog::default();
        self.amend_verified(|VerificationHistory { log, .. }| {
            *log = log.clone().merge(change);
            amended = log.clone();
        })?;
        Ok(amended)
    }

    /// The recorded change log that is missing, although it was neither pruned nor given up.
    pub fn deleted_log(&self) -> Result<Vec<LogRange>, Error> {
        let known = self.verification_history()?.log;
        if known.is_empty()
            || known.missing_in(&self.list_condensed(names::TIMELINES, None)?).is_empty()
        {
            return Ok(Vec::new());
        }
        // One listing may miss both a merged segment and its parts. A prune releases before it deletes.
        let archive = self.uncached();
        let list = || archive.store().list(names::TIMELINES);
        let listed = [list()?, list()?].concat();
        let still_known = archive.verification_history()?.log;
        Ok(known.merge(&still_known).missing_in(&listed))
    }

    /// The findings for [`Self::deleted_log`].
    pub(crate) fn find_deleted_log(&self) -> Result<Vec<Finding>, Error> {
        let finding = |range: LogRange| Finding {
            kind: FindingKind::Lost,
            object: names::log(range.timeline),
            reason: "the change log had these revisions, and no prune deleted them".to_owned(),
            revisions: Some((range.first, range.last)),
            affected_bases: Vec::new(),
            is_gap: false,
        };
        Ok(self.deleted_log()?.into_iter().map(finding).collect())
    }
}

/// The ranges of the change log that `all` objects have, and the `kept` ones lack.
pub(crate) fn removed_ranges(
    all: &[ListedObject],
    is_kept: impl Fn(&str) -> bool,
) -> Vec<LogRange> {
    let kept = Inventory::from_listing(all.iter().filter(|it| is_kept(&it.name)).cloned());
    let all = Inventory::from_listing(all.iter().cloned());
    let mut removed = Vec::new();
    for timeline in all.timelines() {
        let [all, kept] =
            [&all, &kept].map(|it| Vec::from_iter(contiguous_ranges(it.log(timeline))));
        let ranges = subtract_ranges(&all, &kept).into_iter();
        removed.extend(ranges.map(|(first, last)| LogRange { timeline, first, last }));
    }
    removed
}
