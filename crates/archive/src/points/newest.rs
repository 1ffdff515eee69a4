//! Whether the newest restore point can be trusted, and which cluster an archive stands for.

use super::candidates::{Candidate, Candidates};
use super::catalog::{Catalog, ClusterSpan};
use super::lineage::{UnrecordedRestore, displaced_by, unrecorded_restore};
use super::resolution::{Ambiguity, AmbiguityCause, Outcome};
use super::resolve::{RETIRED_AFTER_MS, resolve};
use super::selector::{Position, Selector};
use super::standing::Standing;
use crate::catalog::history_record::HistoryEvent;
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::{ClusterId, Revision};

/// Returns an ambiguity if the history of `base`, which ends at `last`, lacks writes of another one
/// with its cluster ID. etcd was then started on an empty or outdated directory, and the newest
/// history may not be the one to restore. The choices are those in the scope of `selector`.
///
/// This is not part of [`resolve`], because a command that only reads still uses the newest timeline.
pub fn displaced_history(
    catalog: &Catalog<'_>,
    selector: &Selector,
    base: &BaseEntry,
    last: Revision,
    now: Moment,
) -> Result<Option<Ambiguity>, Error> {
    if let Some(longer) = longer_timeline(catalog, selector, base, last, now)? {
        return Ok(Some(longer));
    }
    let Some(fork) = catalog.undecided_fork(base.cluster(), base.timeline(), now)? else {
        return Ok(None);
    };
    let candidates = Candidates::of_histories(catalog, now)?;
    let choices = candidates.choices(selector)?;
    let ambiguity = Ambiguity { cause: AmbiguityCause::Forked(fork), choices };
    // Members that still have the later history need no backup of it.
    let has_data = catalog.evidence().iter().any(|it| it.cluster() == base.cluster());
    if !has_data {
        return Ok(Some(ambiguity));
    }
    let displaced = displaced_by(catalog, base.cluster(), false, now)?.filter(|it| it.is_proven);
    let standing = Standing::of_records(&candidates, &catalog.records()?.valid);
    let earlier = candidates.with_timeline(fork.timeline);
    let earlier = earlier.filter(|history| !standing.has_lost_data(&candidates, history));
    let advised = displaced.as_ref().map(|known| &known.history).or(earlier);
    Ok(Some(ambiguity.recommending(advised.map(|history| history.span))))
}

/// Returns an ambiguity if another timeline of the cluster reached a higher revision than `last`.
fn longer_timeline(
    catalog: &Catalog<'_>,
    selector: &Selector,
    base: &BaseEntry,
    last: Revision,
    now: Moment,
) -> Result<Option<Ambiguity>, Error> {
    let own = base.timeline();
    let narrowed = catalog.narrowed(Position::Latest, now, |other| other.timeline() == own)?;
    let catalog = narrowed.as_ref().map_or(catalog, |narrowed| &narrowed.catalog);
    let mut longer = Vec::new();
    for timeline in catalog.timelines_of(base.cluster()).into_iter().filter(|other| *other != own) {
        let highest = catalog.bases_of_timeline(timeline).max_by_key(|base| base.revision());
        let Some(highest) = highest else { continue };
        let reached = catalog.log_after(highest)?.last();
        if reached > last {
            longer.push((reached, timeline));
        }
    }
    if longer.is_empty() {
        return Ok(None);
    }
    let histories = catalog.histories()?;
    let candidates = Candidates::of_histories(catalog, now)?;
    let rivals = candidates.not_replaced(base.cluster());
    longer.retain(|(_, timeline)| {
        !histories.is_confirmed(*timeline, own)
            && rivals.iter().any(|rival| rival.id == histories.newest_of(*timeline))
    });
    let Some((reached, older)) = longer.into_iter().max() else { return Ok(None) };
    let started = catalog.bases_of_timeline(own).map(BaseEntry::time).min().unwrap_or(base.time());
    let may_be_one_history = histories.newest_of(older) == histories.newest_of(own);
    let cause =
        AmbiguityCause::LongerTimeline { started, last, older, reached, may_be_one_history };
    let choices = if may_be_one_history { Vec::new() } else { candidates.choices(selector)? };
    Ok(Some(Ambiguity { cause, choices }))
}

/// A running cluster that is compared with an archive.
#[derive(Clone, Copy, Debug)]
pub struct LiveCluster {
    /// The cluster's ID.
    pub id: ClusterId,
    /// The highest revision that a member reported.
    pub revision: i64,
    /// A time just before the members were queried.
    pub observed_at: Moment,
    /// Whether the cluster is proven to have started with a restore.
    pub is_restored: bool,
}

/// The last restore point of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryEnd {
    /// The history's cluster.
    pub cluster: ClusterId,
    /// The history's newest timeline.
    pub timeline: TimelineId,
    /// The history's last revision.
    pub revision: Revision,
    /// When the history was last seen.
    pub time: Moment,
}

impl HistoryEnd {
    pub(super) fn new(timeline: TimelineId, span: &ClusterSpan) -> Self {
        Self { cluster: span.cluster, timeline, revision: span.last_revision, time: span.last_seen }
    }
}

/// The backups of the cluster that an archive stands for, for commands that report on the archive
/// and restore nothing.
#[derive(Clone, Debug)]
pub struct CurrentBackups {
    /// The running cluster if it has backups. Otherwise the one that `latest` selects or recommends.
    pub cluster: ClusterId,
    /// The last revision of that cluster's newest history, and when it was last seen.
    pub newest: (Revision, Moment),
    /// The longest history whose revision the running cluster has reached, unless it was emptied or
    /// rolled back.
    pub expected: Option<HistoryEnd>,
    /// The history whose last writes the running cluster has, unless it was emptied or rolled back.
    pub continued: Option<HistoryEnd>,
    /// The history that the running cluster's backups have left, unless a record has decided that.
    pub left: Option<HistoryEnd>,
    /// Set if someone has restored the running cluster without Rekindle, and no marker accepts that.
    pub unrecorded_restore: Option<UnrecordedRestore>,
    /// Why a restore of `latest` would be refused.
    pub ambiguity: Option<Ambiguity>,
}

impl CurrentBackups {
    /// Returns `None` if the archive has no base backup. Needs no private key.
    ///
    /// # Errors
    /// A storage request fails.
    pub fn of(
        catalog: &Catalog<'_>,
        live: Option<LiveCluster>,
        now: Moment,
    ) -> Result<Option<Self>, Error> {
        let narrowed = catalog.narrowed(Position::Latest, now, |_| true)?;
        let part = narrowed.as_ref().map_or(catalog, |narrowed| &narrowed.catalog);
        let mut candidates = Candidates::of_histories(part, now)?;
        if let Some((_, source)) = narrowed.as_ref().and_then(|narrowed| narrowed.restored) {
            for history in &mut candidates.all {
                if history.timelines.contains(&source.timeline) {
                    history.span.last_revision = history.span.last_revision.min(source.revision);
                }
            }
        }
        let all: Vec<_> = candidates.all.iter().collect();
        let Some(recommended) = candidates.recommend(&all) else { return Ok(None) };
        let standing = catalog.standing(now)?;
        let continued = standing.and_then(Standing::continued_history);
        // The members' disks may be lost by the time that `latest` is restored.
        let (selected, ambiguity) = if catalog.evidence().is_empty() {
            latest_cluster(catalog, now)?
        } else {
            latest_cluster(&catalog.of_histories(|_| true), now)?
        };
        let newest_of = |cluster| candidates.of_cluster(cluster).last();
        let running = live
            .and_then(|live| newest_of(live.id).or_else(|| standing?.outsider_with_id(live.id)));
        let current = running.or_else(|| newest_of(selected?)).unwrap_or(recommended);
        let records = &catalog.records()?.valid;
        let live = live.map(|live| {
            let is_recorded = records.iter().any(|it| it.is_restore() && it.cluster == live.id);
            LiveCluster { is_restored: live.is_restored || is_recorded, ..live }
        });
        let known = live
            .map(|live| displaced_by(catalog, live.id, live.is_restored, now))
            .transpose()?
            .flatten();
        let displaced = known.as_ref().map(|known| &known.history).or_else(|| {
            Some(recommended)
                .filter(|it| live.is_some_and(|live| has_displaced(&candidates, live, it)))
        });
        // Members that were rolled back may resemble a history that the administrator has given up.
        let kept = live.zip(running).and_then(|(live, running)| {
            let last = records.last().filter(|it| it.event == HistoryEvent::Start)?;
            let kept = standing?.history_with(last.continues_from?.timeline)?;
            let is_later =
                kept.span.cluster == live.id && kept.span.last_seen > running.span.last_seen;
            (is_later && !live.is_restored && !running.is_restored).then_some(kept)
        });
        let displaced = displaced.or(kept);
        let expected = live.and_then(|live| expected(&candidates, displaced, live, now));
        // A restore may reuse the ID of the original cluster.
        let own = running.filter(|it| it.is_restored || live.is_some_and(|live| !live.is_restored));
        let proven = known.as_ref().filter(|known| known.is_proven).map(|known| &known.history);
        let end = |history: &Candidate| HistoryEnd::new(history.id, &history.span);
        let fork = running.map(|it| catalog.undecided_fork(it.span.cluster, it.id, now));
        let fork = fork.transpose()?.flatten();
        let lost = known.as_ref().map(|known| known.history.span).or(fork.map(|it| it.earlier));
        let advised = lost.or(continued.map(|history| history.span));
        Ok(Some(Self {
            cluster: current.span.cluster,
            newest: (current.span.last_revision, current.span.last_seen),
            expected: expected.map(end),
            continued: displaced.or(own).map(end),
            left: proven
                .map(end)
                .or(fork.map(|fork| HistoryEnd::new(fork.timeline, &fork.earlier))),
            unrecorded_restore: live
                .map(|live| unrecorded_restore(catalog, live, now))
                .transpose()?
                .flatten(),
            ambiguity: match advised {
                Some(_) => ambiguity.map(|ambiguity| ambiguity.recommending(advised)),
                None => ambiguity,
            },
        }))
    }
}

/// The cluster that `latest` selects, or why a restore of `latest` would be refused.
fn latest_cluster(
    catalog: &Catalog<'_>,
    now: Moment,
) -> Result<(Option<ClusterId>, Option<Ambiguity>), Error> {
    let latest = &Selector::default();
    Ok(match resolve(catalog, latest, now).map(|resolution| resolution.outcome) {
        Ok(Outcome::Point(point)) => {
            let other = displaced_history(catalog, latest, &point.entry, point.revision(), now)?;
            (other.is_none().then_some(point.entry.cluster()), other)
        }
        Ok(Outcome::Ambiguous(ambiguity)) => (None, Some(ambiguity)),
        // Corrupt data is not a matter of choice, and reading the restore point reports it.
        Ok(Outcome::Unavailable(_)) | Err(_) => (None, None),
    })
}

/// The clusters other than `own` that may still write to an archive: their backups have not stopped,
/// and no record has given them up since. Needs no private key.
///
/// # Errors
/// A storage request fails.
pub fn other_writers(
    catalog: &Catalog<'_>,
    own: ClusterId,
    now: Moment,
) -> Result<Vec<ClusterSpan>, Error> {
    if catalog.bases().iter().all(|base| base.cluster() == own) {
        return Ok(Vec::new());
    }
    let candidates = Candidates::of_histories(catalog, now)?;
    let standing = Standing::of_records(&candidates, &catalog.records()?.valid);
    let others = candidates.all.iter().filter(|history| {
        history.span.cluster != own
            && (!standing.is_given_up(history) || standing.has_returned(history))
            && !history.span.is_silent(now, RETIRED_AFTER_MS)
    });
    Ok(others.map(|history| history.span).collect())
}

/// Whether the running cluster has taken the place of the `recommended` one without a restore.
fn has_displaced(candidates: &Candidates<'_>, live: LiveCluster, recommended: &Candidate) -> bool {
    let own = candidates.not_replaced(live.id);
    recommended.span.cluster != live.id
        && !live.is_restored
        && !own.iter().any(|own| own.is_restored || own.span.runs_beside(&recommended.span))
}

/// The longest of the running cluster's own histories and of the one that it has `displaced`.
fn expected<'a>(
    candidates: &'a Candidates<'_>,
    displaced: Option<&'a Candidate>,
    live: LiveCluster,
    now: Moment,
) -> Option<&'a Candidate> {
    let compared = candidates.not_replaced(live.id).into_iter().chain(displaced);
    // Changes may have reached the archive since the members were queried.
    let settled =
        compared.filter(|history| !(live.observed_at..=now).contains(&history.last_written));
    settled.max_by_key(|history| (history.span.last_revision, history.id))
}
