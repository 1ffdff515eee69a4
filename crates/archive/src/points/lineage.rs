//! Tells a cluster's predecessors and successors from the clusters that ran beside it.
//!
//! The record of a recovery proves a succession. Without one, a later cluster is a successor only if
//! nothing shows that the earlier one stayed in use.

use super::candidates::{Candidate, Candidates, share};
use super::catalog::{Catalog, ClusterSpan};
use super::newest::{HistoryEnd, LiveCluster};
use super::periods::Return;
use super::resolve::RETIRED_AFTER_MS;
use super::standing::Standing;
use super::view::END_OF_TIME;
use crate::ancestry::peer_urls;
use crate::catalog::history_record::{HistoryEvent, HistoryRecord};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::ClusterId;
use std::collections::BTreeSet;

/// A smaller difference may come from an inexact raft index, which etcd 3.4 can save.
const MIN_BUMP: i128 = 100;

/// The timelines of the clusters that are neither predecessors nor successors of that of `base`.
pub(super) fn timelines_apart_from(
    catalog: &Catalog<'_>,
    base: &BaseEntry,
    now: Moment,
) -> Result<BTreeSet<TimelineId>, Error> {
    let apart = select(catalog, base, now, |lineage, own, other| {
        let has_replaced = lineage.has_replaced(own, other) || lineage.has_replaced(other, own);
        !has_replaced && own.span.runs_beside(&other.span) || lineage.may_be_original_of(own, other)
    })?;
    Ok(apart.into_iter().flat_map(|history| history.timelines).collect())
}

/// The earlier history of which the cluster of `base` may be only a copy.
pub(super) fn original_of(
    catalog: &Catalog<'_>,
    base: &BaseEntry,
    now: Moment,
) -> Result<Option<ClusterSpan>, Error> {
    let originals =
        select(catalog, base, now, |lineage, own, other| lineage.may_be_original_of(other, own))?;
    Ok(originals.last().map(|history| history.span))
}

/// A history whose place another cluster has taken.
pub(super) struct Displaced {
    pub history: Candidate,
    /// Whether the backups prove that the other cluster lacks its writes.
    pub is_proven: bool,
}

/// The history of another cluster, whose place the running `cluster` has taken because its disks were
/// emptied or set back. The members' evidence decides nothing: they run that cluster in any case.
pub(super) fn displaced_by(
    catalog: &Catalog<'_>,
    cluster: ClusterId,
    is_restored: bool,
    now: Moment,
) -> Result<Option<Displaced>, Error> {
    if catalog.bases().iter().all(|base| base.cluster() == cluster) {
        return Ok(None);
    }
    let candidates = Candidates::of_histories(catalog, now)?;
    let mut standing = Standing::of_records(&candidates, &catalog.records()?.valid);
    let newest = candidates.of_cluster(cluster).last();
    // A restore may reuse the ID of the original cluster.
    standing.on_members = newest.filter(|own| own.is_restored || !is_restored).map(|own| own.id);
    let returns = newest.map(|own| standing.returns(&candidates, own, END_OF_TIME));
    let is_current = |it: &&Return<'_>| it.is_certain && !standing.is_given_up(it.successor);
    if let Some(last) = returns.iter().flatten().rfind(is_current) {
        return Ok(Some(Displaced {
            history: last.successor.clone(),
            is_proven: last.is_backed_up,
        }));
    }
    let lineage = Lineage { candidates, standing };
    let Lineage { candidates, standing } = &lineage;
    let own = candidates.of_cluster(cluster).last().filter(|own| !standing.is_given_up(own));
    if own.is_some_and(|own| own.is_restored || standing.is_kept(own)) {
        return Ok(None);
    }
    let emptied = || lineage.previous_on_hosts(own.filter(|_| !is_restored)?, now);
    let is_current = |other: &&Candidate| {
        !standing.is_given_up(other) && own.is_none_or(|own| !own.span.runs_beside(&other.span))
    };
    let successor = lineage.recorded_successor(cluster);
    Ok(successor.or_else(emptied).filter(is_current).map(|history| Displaced {
        is_proven: own
            .is_some_and(|own| successor.is_some() || candidates.is_unrelated(own, history)),
        history: history.clone(),
    }))
}

/// A history whose place a restored cluster has taken, although no record says so.
#[derive(Clone, Debug)]
pub struct UnrecordedRestore {
    /// The end of that history.
    pub previous: HistoryEnd,
    /// The peer URLs of its members, if they can be read.
    pub peer_urls: Option<Vec<String>>,
    /// The lowest revision at which the restored cluster has been seen.
    pub first_revision: i64,
}

/// The history that was backed up until `live` was restored, unless a record has decided between them.
pub(super) fn unrecorded_restore(
    catalog: &Catalog<'_>,
    live: LiveCluster,
    now: Moment,
) -> Result<Option<UnrecordedRestore>, Error> {
    let records = &catalog.records()?.valid;
    if live.is_restored
        && let Some((before, after)) = unrecorded_bump(catalog, live.id, now)?
    {
        let own = catalog.bases_of_timeline(before.timeline());
        let last = own.filter(|it| it.revision() < after.revision()).max_by_key(|it| it.revision());
        let log = catalog.log_after(last.unwrap_or(before))?;
        let time = log.end_time_and_gap()?.0.unwrap_or_default().max(before.time());
        return Ok(Some(UnrecordedRestore {
            previous: HistoryEnd {
                cluster: live.id,
                timeline: before.timeline(),
                revision: log.last(),
                time,
            },
            peer_urls: peer_urls(catalog.archive(), before),
            first_revision: after.revision().get(),
        }));
    }
    let is_alone = catalog.bases().iter().all(|base| base.cluster() == live.id);
    if (is_alone || records.iter().any(|record| record.cluster == live.id))
        && !catalog.may_have_forked(live.id)?
    {
        return Ok(None);
    }
    let candidates = Candidates::of_histories(catalog, now)?;
    let standing = Standing::of_records(&candidates, records);
    // A restore with the same members and token keeps the cluster ID.
    let restored = candidates.of_cluster(live.id).filter(|history| history.is_restored).last();
    let own = restored.or_else(|| candidates.of_cluster(live.id).next());
    let is_recorded = |previous: &Candidate| {
        let is_later = |it: &HistoryRecord| {
            it.event != HistoryEvent::Start && it.time > previous.span.first_seen
        };
        let mut own_records = records.iter().filter(|record| record.cluster == live.id);
        own_records.any(|record| previous.span.cluster != live.id || is_later(record))
    };
    let earlier = candidates.all.iter().take_while(|other| Some(*other) != own);
    let previous = earlier.filter(|it| !standing.is_aside(it)).last().filter(|previous| {
        own.map_or(live.is_restored, |own| own.is_restored && !own.span.runs_beside(&previous.span))
    });
    let misdated = own.and_then(|own| candidates.misdated_predecessor(own));
    let previous = misdated.or(previous).filter(|previous| {
        !is_recorded(previous)
            && !standing.is_aside(previous)
            && !standing.is_given_up(previous)
            && !previous.span.is_silent(now, RETIRED_AFTER_MS)
    });
    let first = own.and_then(|own| candidates.bases_of(own).first());
    Ok(previous.map(|previous| UnrecordedRestore {
        previous: HistoryEnd::new(previous.id, &previous.span),
        peer_urls: candidates.peer_urls(previous),
        first_revision: first.map_or(live.revision, |base| base.revision().get()),
    }))
}

impl Candidates<'_> {
    /// The history that a `restored` one has followed on the same hosts, although a wrong clock shows
    /// them side by side.
    pub(super) fn misdated_predecessor(&self, restored: &Candidate) -> Option<&Candidate> {
        self.all.iter().rfind(|other| {
            restored.is_restored
                && restored.span.runs_beside(&other.span)
                && other.span.last_active < restored.span.last_active
                && self.share_hosts(other, restored) == Some(true)
        })
    }
}

/// The base backups before and after a recent restore that has kept the cluster's ID and has bumped its
/// revision, unless a record has followed. Without a bump, each revision takes a raft entry.
pub(super) fn unrecorded_bump<'a>(
    catalog: &'a Catalog<'_>,
    cluster: ClusterId,
    now: Moment,
) -> Result<Option<(&'a BaseEntry, &'a BaseEntry)>, Error> {
    let mut own: Vec<_> = catalog.bases().iter().filter(|it| it.cluster() == cluster).collect();
    own.retain(|base| !base.is_detached() && base.header.facts.index.0 > 0);
    own.sort_by_key(|base| base.time());
    let ahead = |base: &BaseEntry| {
        i128::from(base.revision().get()) - i128::from(base.header.facts.index.0)
    };
    let records = catalog.records()?.valid.iter().filter(|record| record.cluster == cluster);
    let decided = records.map(|record| record.time).max();
    let mut pairs = own.iter().copied().zip(own.iter().copied().skip(1));
    Ok(pairs.rfind(|(before, after)| {
        after.revision() > before.revision()
            && ahead(after) > ahead(before).max(0) + MIN_BUMP
            && decided < Some(before.time())
            && now.0.saturating_sub(after.time().0) < RETIRED_AFTER_MS
    }))
}

/// The histories of other clusters for which `is_selected` holds, given the history of `base`.
fn select(
    catalog: &Catalog<'_>,
    base: &BaseEntry,
    now: Moment,
    is_selected: impl Fn(&Lineage<'_>, &Candidate, &Candidate) -> bool,
) -> Result<Vec<Candidate>, Error> {
    if catalog.bases().iter().all(|other| other.cluster() == base.cluster()) {
        return Ok(Vec::new());
    }
    let records = &catalog.records()?.valid;
    let among = |candidates| {
        let lineage = Lineage { standing: Standing::of_records(&candidates, records), candidates };
        let Some(own) = lineage.candidates.with_timeline(base.timeline()) else {
            return Vec::new();
        };
        let others = lineage.candidates.all.iter().filter(|it| it.span.cluster != own.span.cluster);
        others.filter(|other| is_selected(&lineage, own, other)).cloned().collect()
    };
    // Whole clusters are cheaper to read, but an emptied one seems to run beside its successors.
    if !catalog.knows_histories() && among(Candidates::of_clusters(catalog, now)?).is_empty() {
        return Ok(Vec::new());
    }
    Ok(among(Candidates::of_histories(catalog, now)?))
}

struct Lineage<'a> {
    candidates: Candidates<'a>,
    standing: Standing,
}

impl Lineage<'_> {
    /// The history in whose favour the last recovery or rollback has given up `cluster`.
    fn recorded_successor(&self, cluster: ClusterId) -> Option<&Candidate> {
        let mut records = self.standing.records.iter();
        let record = records.rfind(|it| it.gives_up_cluster(cluster))?;
        record.successor(&self.candidates.all).filter(|history| history.span.cluster != cluster)
    }

    /// The history of another cluster that ran on one of the hosts of `own` until recently.
    fn previous_on_hosts(&self, own: &Candidate, now: Moment) -> Option<&Candidate> {
        let mut earlier = self.candidates.all.iter().rev().skip_while(|other| *other != own);
        let previous = earlier
            .find(|it| it.span.cluster != own.span.cluster && !self.standing.is_aside(it))?;
        let is_recent = !previous.span.is_silent(now, RETIRED_AFTER_MS);
        (is_recent && self.candidates.share_hosts(previous, own)?).then_some(previous)
    }

    /// Whether the recovery that created `later` gave up `earlier`. That holds whatever the clocks show.
    fn has_replaced(&self, later: &Candidate, earlier: &Candidate) -> bool {
        let mut records = self.standing.records.iter();
        records.any(|record| record.cluster == later.span.cluster && record.gives_up(earlier))
    }

    /// Whether `later` runs on other hosts than `earlier`, which has stayed in use: it was backed up
    /// after the restore of `later`, or the command restores one of its members.
    fn may_be_original_of(&self, earlier: &Candidate, later: &Candidate) -> bool {
        let Self { candidates, standing } = self;
        if later.span.first_seen < earlier.span.first_seen
            || standing.is_given_up(earlier)
            || standing.is_aside(earlier)
        {
            return false;
        }
        let is_retired = earlier.span.is_silent(later.span.last_seen, RETIRED_AFTER_MS);
        let has_outlived = standing.records.iter().any(|record| {
            (record.event, record.cluster) == (HistoryEvent::Origin, later.span.cluster)
                && record.time < earlier.span.last_seen
        });
        let was_in_use = has_outlived && !is_retired;
        let restored = candidates.catalog.peer_urls();
        if !was_in_use && restored.is_empty() {
            return false;
        }
        let Some(of_later) = candidates.peer_urls(later).filter(|urls| !share(urls, restored))
        else {
            return false;
        };
        candidates.peer_urls(earlier).is_some_and(|of_earlier| {
            !share(&of_earlier, &of_later) && (was_in_use || share(&of_earlier, restored))
        })
    }
}
