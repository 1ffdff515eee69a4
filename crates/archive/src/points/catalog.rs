//! The clusters, histories and timelines of an archive, from one listing of its base backups.

use super::evidence::MemberEvidence;
use super::lineage::timelines_apart_from;
use super::selector::{Position, Selector};
use super::standing::Standing;
use crate::ancestry::{self, RecordSample};
use crate::catalog::dispute::Dispute;
use crate::catalog::history_record::{HistoryPoint, HistoryRecords};
use crate::catalog::{Archive, Listing};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::format::segment::RevisionAtTime;
use crate::history::Histories;
use crate::names;
use crate::plan::cover::{LogRange, SegmentEntry};
use crate::plan::entry::BaseEntry;
use crate::read::log_tail::LogAfterBase;
use crate::read::{BaseRecords, read_base};
use rekindle_etcd::{ClusterId, Revision};
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// What an archive can restore.
///
/// The base backups are listed once. Facts that cost further requests are read when they are first
/// needed, and then kept, so a catalogue serves one operation and does not see later backups.
#[derive(Debug)]
pub struct Catalog<'a> {
    archive: &'a Archive,
    listing: Listing,
    /// The readable segments of each timeline.
    logs: RefCell<BTreeMap<TimelineId, Vec<SegmentEntry>>>,
    log_ranges: OnceCell<Vec<LogRange>>,
    restorable_ranges: OnceCell<Vec<LogRange>>,
    histories: OnceCell<Histories>,
    /// The results of [`Self::histories_among`].
    partial_histories: RefCell<BTreeMap<BTreeSet<TimelineId>, Histories>>,
    records: OnceCell<HistoryRecords>,
    /// What the command has found on the members.
    evidence: Vec<MemberEvidence>,
    /// The peer URLs of the members that the command restores.
    peer_urls: Vec<String>,
    standing: OnceCell<Option<Standing>>,
}

/// The part of a catalogue that a position may mean.
pub(super) struct Narrowed<'a> {
    pub catalog: Catalog<'a>,
    /// A restored cluster that had no backup yet, and the point that it was restored from.
    pub restored: Option<(ClusterId, HistoryPoint)>,
}

/// The period during which an archive has backups of one cluster or history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterSpan {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// Time of the first base backup.
    pub first_seen: Moment,
    /// Time at which the cluster was last seen.
    pub last_seen: Moment,
    /// The highest revision seen in the cluster.
    pub last_revision: Revision,
    /// Like `last_seen`, but it may be in the future, as `first_seen` may.
    pub(super) last_active: Moment,
    /// The longest interval between two consecutive base backups, in milliseconds.
    pub(super) max_interval_ms: i64,
}

impl ClusterSpan {
    /// The period that some base backups of one cluster cover. `None` if there are none.
    pub(super) fn of_bases<'a>(bases: impl Iterator<Item = &'a BaseEntry>) -> Option<Self> {
        let mut bases: Vec<_> = bases.collect();
        bases.sort_by_key(|base| base.time());
        let intervals = bases.array_windows().map(|[a, b]| b.time().0.saturating_sub(a.time().0));
        Some(Self {
            cluster: bases.first()?.cluster(),
            first_seen: bases.first()?.time(),
            last_seen: bases.last()?.time(),
            last_active: bases.last()?.time(),
            last_revision: bases.iter().map(|base| base.revision()).max()?,
            max_interval_ms: intervals.max().unwrap_or_default(),
        })
    }

    /// Whether the cluster was last seen more than `min_ms` before `now`. The threshold grows with
    /// the longest backup interval, so that a weekly backup does not look silent.
    pub(super) fn is_silent(&self, now: Moment, min_ms: i64) -> bool {
        now.0.saturating_sub(self.last_seen.0) > min_ms.max(self.max_interval_ms.saturating_mul(2))
    }

    /// Whether two different clusters were backed up at the same time.
    pub fn runs_beside(&self, other: &Self) -> bool {
        self.cluster != other.cluster
            && self.first_seen <= other.last_active
            && other.first_seen <= self.last_active
    }
}

/// The facts that the headers of the base backups give.
impl<'a> Catalog<'a> {
    /// Lists the base backups of an archive. Needs no private key, but without one no link between
    /// timelines is confirmed.
    pub fn read(archive: &'a Archive) -> Result<Self, Error> {
        Ok(Self::new(archive, archive.read_base_headers(archive.listed_bases(names::TIMELINES)?)?))
    }

    /// The catalogue of the listed base backups, as if the archive had no others.
    pub fn new(archive: &'a Archive, listing: Listing) -> Self {
        Self {
            archive,
            listing,
            logs: RefCell::default(),
            log_ranges: OnceCell::new(),
            restorable_ranges: OnceCell::new(),
            histories: OnceCell::new(),
            partial_histories: RefCell::default(),
            records: OnceCell::new(),
            evidence: Vec::new(),
            peer_urls: Vec::new(),
            standing: OnceCell::new(),
        }
    }

    /// Prefers the history that these members continue.
    #[must_use]
    pub fn with_evidence(self, evidence: &[MemberEvidence]) -> Self {
        Self { evidence: evidence.to_vec(), standing: OnceCell::new(), ..self }
    }

    pub(super) fn evidence(&self) -> &[MemberEvidence] {
        &self.evidence
    }

    /// Tells the cluster that had members at these peer URLs from its copies on other hosts.
    #[must_use]
    pub fn with_peer_urls(self, peer_urls: &[String]) -> Self {
        Self { peer_urls: peer_urls.to_vec(), ..self }
    }

    pub(super) fn peer_urls(&self) -> &[String] {
        &self.peer_urls
    }

    /// The catalogue of some of the readable base backups.
    pub fn filtered(&self, keep: impl Fn(&BaseEntry) -> bool) -> Self {
        let bases = self.bases().iter().filter(|base| keep(base)).cloned().collect();
        let part = Self::new(self.archive, Listing { bases, unreadable: Vec::new() });
        Self { records: self.records.clone(), ..part }
    }

    /// The catalogue of some whole histories, without the evidence. It keeps what has been read.
    pub(super) fn of_histories(&self, keep: impl Fn(TimelineId) -> bool) -> Self {
        Self {
            logs: self.logs.clone(),
            log_ranges: self.log_ranges.clone(),
            histories: self.histories.clone(),
            ..self.filtered(|base| keep(base.timeline()))
        }
    }

    /// The archive that this catalogue describes.
    pub fn archive(&self) -> &'a Archive {
        self.archive
    }

    /// The base backups, and the errors of those that cannot be read.
    pub fn listing(&self) -> &Listing {
        &self.listing
    }

    /// The readable base backups, oldest first. Within a timeline, that order does not depend on
    /// clocks.
    pub fn bases(&self) -> &[BaseEntry] {
        &self.listing.bases
    }

    /// The base backups of a cluster, oldest first, except those of detached timelines.
    pub fn bases_of_cluster(
        &self,
        cluster: ClusterId,
    ) -> impl DoubleEndedIterator<Item = &BaseEntry> + Clone {
        self.bases().iter().filter(move |base| base.cluster() == cluster && !base.is_detached())
    }

    /// The base backups of a timeline, oldest first.
    pub fn bases_of_timeline(
        &self,
        timeline: TimelineId,
    ) -> impl DoubleEndedIterator<Item = &BaseEntry> + Clone {
        self.bases().iter().filter(move |base| base.timeline() == timeline)
    }

    /// The base backups in a selector's scope, oldest first.
    pub(super) fn bases_in_scope(&self, selector: &Selector) -> Vec<&BaseEntry> {
        self.bases().iter().filter(|base| selector.is_in_scope(base)).collect()
    }

    /// Whether the archive has a readable base backup of a cluster.
    pub fn has_cluster(&self, cluster: ClusterId) -> bool {
        self.bases_of_cluster(cluster).next().is_some()
    }

    /// The period of each cluster according to its base backups alone, oldest first.
    pub fn clusters(&self) -> Vec<ClusterSpan> {
        let clusters: BTreeSet<_> = self.bases().iter().map(BaseEntry::cluster).collect();
        let span = |cluster| ClusterSpan::of_bases(self.bases_of_cluster(cluster));
        let mut spans: Vec<_> = clusters.into_iter().filter_map(span).collect();
        spans.sort_by_key(|span| (span.first_seen, span.cluster));
        spans
    }

    /// The clusters whose first base backup is later than the last one of `cluster`, oldest first.
    pub fn successors_of(&self, cluster: ClusterId) -> Vec<ClusterSpan> {
        let mut spans = self.clusters();
        let ended = spans.iter().find(|span| span.cluster == cluster).map(|span| span.last_seen);
        spans.retain(|span| ended.is_some_and(|ended| ended < span.first_seen));
        spans
    }

    /// The cluster whose base backups ended most recently before the first one of `cluster`.
    pub fn predecessor_of(&self, cluster: ClusterId) -> Option<ClusterId> {
        let spans = self.clusters();
        let began = spans.iter().find(|span| span.cluster == cluster)?.first_seen;
        let ended = spans.iter().filter(|span| span.last_seen < began);
        ended.max_by_key(|span| span.last_seen).map(|span| span.cluster)
    }

    /// The timelines of a cluster, oldest first.
    pub fn timelines_of(&self, cluster: ClusterId) -> Vec<TimelineId> {
        let mut seen = BTreeSet::new();
        let timelines = self.bases_of_cluster(cluster).map(BaseEntry::timeline);
        timelines.filter(|timeline| seen.insert(*timeline)).collect()
    }
}

/// The facts that need further requests.
impl Catalog<'_> {
    /// The change log after a base backup.
    pub fn log_after<'b>(&'b self, base: &'b BaseEntry) -> Result<LogAfterBase<'b>, Error> {
        let known = self.logs.borrow().get(&base.timeline()).cloned();
        let log = match known {
            Some(log) => log,
            None => {
                let log = self.archive.readable_log(base.timeline())?;
                self.logs.borrow_mut().insert(base.timeline(), log.clone());
                log
            }
        };
        Ok(LogAfterBase::new(self.archive, base, log))
    }

    /// The contiguous ranges of each timeline's change log, in order.
    pub(super) fn log_ranges(&self) -> Result<&[LogRange], Error> {
        cached(&self.log_ranges, || self.archive.log_ranges()).map(Vec::as_slice)
    }

    /// The ranges of each timeline's change log that a base backup leads to, in order. After a
    /// prune, some segments are marked for deletion or have no base backup.
    pub fn restorable_ranges(&self) -> Result<&[LogRange], Error> {
        let read = || self.archive.restorable_log_ranges(&self.listing);
        cached(&self.restorable_ranges, read).map(Vec::as_slice)
    }

    /// All timelines, grouped into histories.
    pub fn histories(&self) -> Result<&Histories, Error> {
        cached(&self.histories, || self.archive.histories(&self.listing))
    }

    /// Groups the given timelines into histories. Unlike [`Self::histories`], it does not read the
    /// timelines between them, so its cost does not grow with the number of restarts.
    pub fn histories_among(
        &self,
        timelines: impl IntoIterator<Item = TimelineId>,
    ) -> Result<Histories, Error> {
        let timelines: BTreeSet<_> = timelines.into_iter().collect();
        if let Some(known) = self.partial_histories.borrow().get(&timelines) {
            return Ok(known.clone());
        }
        let part = self.filtered(|base| timelines.contains(&base.timeline()));
        let histories = part.histories()?.clone();
        self.partial_histories.borrow_mut().insert(timelines, histories.clone());
        Ok(histories)
    }

    /// Whether [`Self::histories`] is known, and so costs nothing.
    pub(super) fn knows_histories(&self) -> bool {
        self.histories.get().is_some()
    }

    /// The history records.
    pub fn records(&self) -> Result<&HistoryRecords, Error> {
        cached(&self.records, || self.archive.history_records())
    }

    pub(super) fn standing(&self, now: Moment) -> Result<Option<&Standing>, Error> {
        cached(&self.standing, || Standing::read(self, now)).map(Option::as_ref)
    }

    /// The histories that a position may mean according to the records and the evidence. If none
    /// of them has a base backup that `is_wanted`, those that were ever the real one. `None` if
    /// these have none either, or if nothing is known.
    pub(super) fn narrowed(
        &self,
        at: Position,
        now: Moment,
        is_wanted: impl Fn(&BaseEntry) -> bool,
    ) -> Result<Option<Narrowed<'_>>, Error> {
        let Some(standing) = self.standing(now)? else { return Ok(None) };
        let narrow = |at| {
            let view = standing.view(at);
            let catalog = self.of_histories(|timeline| view.timelines.contains(&timeline));
            Narrowed { catalog, restored: view.restored }
        };
        let mut views = [at, Position::Revision(Revision::FIRST)].into_iter().map(narrow);
        Ok(views.find(|view| view.catalog.bases().iter().any(&is_wanted)))
    }

    /// The catalogue of the histories that came before and after that of a base backup. It lacks
    /// the clusters that ran beside it. It also lacks the copies and the discarded histories, unless
    /// the base backup belongs to one.
    pub fn lineage_of(&self, base: &BaseEntry, now: Moment) -> Result<Catalog<'_>, Error> {
        let at = Position::Revision(base.revision());
        let narrowed = self.narrowed(at, now, |other| other.timeline() == base.timeline())?;
        let apart = timelines_apart_from(self, base, now)?;
        let real = narrowed.as_ref().map_or(self, |narrowed| &narrowed.catalog);
        Ok(real.of_histories(|timeline| !apart.contains(&timeline)))
    }

    /// Whether the archive has several clusters, or a timeline that went further than the newest
    /// base backup. Unlike [`Self::histories`], this compares no timelines.
    pub(super) fn may_have_several_histories(&self) -> Result<bool, Error> {
        let Some(newest) = self.bases().last() else { return Ok(false) };
        let mut others = self.bases().iter().filter(|base| base.timeline() != newest.timeline());
        if others.clone().next().is_none() {
            return Ok(false);
        }
        let is_longer = |range: &LogRange| {
            range.timeline != newest.timeline() && range.last > newest.revision()
        };
        Ok(others.any(|it| it.cluster() != newest.cluster() || it.revision() > newest.revision())
            || self.log_ranges()?.iter().any(is_longer))
    }

    /// The oldest key versions of a base backup, and of the change log after it if they are few.
    pub(super) fn sample(&self, entry: &BaseEntry) -> Result<RecordSample, Error> {
        let base = read_base(self.archive, entry)?;
        let sample = RecordSample::of_records(BaseRecords::new(self.archive, entry, &base)?);
        let log = self.log_after(entry)?;
        if sample.is_complete() || log.last() == entry.revision() {
            return Ok(sample);
        }
        let (base, tail) = log.plan_restore(base, log.last())?;
        BaseRecords::with_tail(self.archive, entry, &base, Some(&tail))
            .map(RecordSample::of_records)
    }

    /// The change logs that a later snapshot contradicted.
    pub fn disputes(&self) -> Result<Vec<Dispute>, Error> {
        self.archive.disputes(&self.listing)
    }

    /// The cluster's revision at a time, among the earlier revisions that a base backup holds.
    pub(super) fn revision_inside(
        &self,
        base: &BaseEntry,
        time: Moment,
    ) -> Result<RevisionAtTime, Error> {
        self.archive.revision_at_time(base, time)
    }

    /// The time of a timeline's first base backup, even if that backup was pruned.
    pub(super) fn timeline_start(&self, timeline: TimelineId) -> Result<Option<Moment>, Error> {
        self.archive.timeline_start(timeline)
    }

    /// Whether a base backup proves that its cluster was restored.
    pub(super) fn shows_restore(&self, base: &BaseEntry) -> bool {
        ancestry::shows_restore(self.archive, base)
    }

    /// Whether the records prove that the cluster of `later` does not descend from that of `earlier`.
    pub(super) fn is_unrelated(&self, later: &BaseEntry, earlier: &BaseEntry) -> bool {
        ancestry::is_unrelated(self.archive, later, earlier)
    }
}

/// The value in `cell`, which `read` supplies on the first call. An error is not kept.
fn cached<T>(cell: &OnceCell<T>, read: impl FnOnce() -> Result<T, Error>) -> Result<&T, Error> {
    if let Some(value) = cell.get() {
        return Ok(value);
    }
    let value = read()?;
    Ok(cell.get_or_init(|| value))
}
