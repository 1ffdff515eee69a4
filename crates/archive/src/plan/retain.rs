//! Decides which base backups to keep, and why.
//!
//! A backup is kept if any rule keeps it, unless it exceeds a limit. Each cluster is evaluated
//! separately. The following are kept regardless of rules and limits:
//!
//! - the newest backup;
//! - the newest backup verified at level `proven`, and the newest verified by reading;
//! - the newest backup of a timeline that reached a higher revision than all later timelines;
//! - the newest complete backup, if newer ones lack objects.
//!
//! A lost backup never takes the place of an intact one: the rules are applied to all backups, and
//! again to the intact ones alone. A backup is kept if either result keeps it. A lost backup may
//! still be repaired, and the unsigned result that calls it lost may be wrong.
//!
//! The rules for hours, days, weeks and months count the periods that have a backup. For a cluster
//! that a restore has replaced, they count all periods.

use super::entry::BaseEntry;
use super::succession::Succession;
use crate::format::header::Moment;
use crate::format::{ObjectFacts, TimelineId};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rekindle_etcd::{ClusterId, Revision};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// Retention rules and limits. Durations are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionPolicy {
    /// The point-in-time recovery window: keeps the log of this period and the base backups that it
    /// needs.
    pub pitr_window: Option<i64>,
    /// Keeps all base backups up to this age.
    pub within: Option<i64>,
    /// Keeps this number of the newest base backups.
    pub last: usize,
    /// Keeps the newest base backup of each hour, for this number of hours that have a backup.
    pub hourly: usize,
    /// Keeps the newest base backup of each day, for this number of days that have a backup.
    pub daily: usize,
    /// Keeps the newest base backup of each week, for this number of weeks that have a backup.
    pub weekly: usize,
    /// Keeps the newest base backup of each month, for this number of months that have a backup.
    pub monthly: usize,
    /// The maximum age of a base backup. Overrides the rules, but not the backups that are always
    /// kept.
    pub max_age: Option<i64>,
    /// The maximum number of base backups. Overrides the rules, but not the backups that are always
    /// kept.
    pub max_bases: Option<usize>,
}

impl RetentionPolicy {
    /// The point-in-time recovery window of an archive whose rules set none.
    pub const DEFAULT_PITR_WINDOW: Duration = Duration::from_secs(7 * 24 * 3600);

    /// The policy that a user's rules mean for an archive. A missing window is the default one, which only adds to what
    /// the rules keep. A window of zero keeps no change log, and selects no base backup.
    #[must_use]
    pub fn with_default_window(self) -> Self {
        match self.pitr_window {
            Some(0) => Self { pitr_window: None, ..self },
            Some(_) => self,
            None => Self {
                pitr_window: i64::try_from(Self::DEFAULT_PITR_WINDOW.as_millis()).ok(),
                // Limits alone keep every base backup within them.
                last: if self.has_no_rules() { usize::MAX } else { self.last },
                ..self
            },
        }
    }

    /// Applies the policy to backups with these times, given newest first. The newest is always
    /// kept.
    pub fn evaluate(&self, newest_first: &[Moment], now: Moment) -> Vec<RetentionReason> {
        let dated = |at: &Moment| (*at, TimelineId([0; 16]), Revision::default());
        let dated: Vec<_> = newest_first.iter().map(dated).collect();
        let policy = Self { pitr_window: None, ..self.clone() };
        retain_cluster(&dated, &policy, &BTreeSet::new(), now, None)
    }

    /// Whether any rule keeps backups by hour, day, week or month.
    pub(crate) fn has_periods(&self) -> bool {
        [self.hourly, self.daily, self.weekly, self.monthly] != [0; 4]
    }

    /// Whether no rule is set, so that every backup within the limits is kept.
    fn has_no_rules(&self) -> bool {
        self.pitr_window.is_none() && self.within.is_none() && self.last == 0 && !self.has_periods()
    }
}

/// The reason why a backup is kept or deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetentionReason {
    /// Kept: the newest backup of its cluster.
    Newest,
    /// Kept: the newest backup with no missing or truncated objects.
    NewestComplete,
    /// Kept: the newest backup whose HashKV was verified.
    NewestHashVerified,
    /// Kept: the newest backup that was fully read and matched its digests.
    NewestReadVerified,
    /// Kept: the newest backup of a timeline that reached a higher revision than all later ones. An
    /// etcd started on an emptied directory begins an almost empty timeline.
    HigherRevision,
    /// Kept: the newest backup of a timeline that the cluster left within the last week. The
    /// resulting data loss may not have been noticed yet.
    RecentlyAbandoned,
    /// Kept: the newest backup of a timeline that ended within the last week, if compaction has
    /// removed the evidence that the next timeline continues it.
    UnconfirmedRestart,
    /// Kept: the newest backup of a timeline that `capture` may still extend.
    Captured,
    /// The snapshot is kept because no later one can be read.
    NewestReadable,
    /// Kept: the backup is within the limits, and no rule is set.
    NoRule,
    /// Kept: the backup has this name.
    Named(String),
    /// Kept by [`RetentionPolicy::last`].
    Last,
    /// Kept by [`RetentionPolicy::within`].
    Within,
    /// Kept: the retained change log continues from this backup.
    PitrWindow,
    /// Kept: the newest backup of an hour, day, week or month.
    Period {
        /// The kind of period: `hour`, `day`, `week` or `month`.
        unit: &'static str,
        /// The start of the period in UTC, formatted for display.
        begins: String,
    },
    /// Kept: the backup proves a restore, and the replaced cluster has backups that have yet to age
    /// out.
    ProvesRestore,
    /// Kept: an erasure has replaced this backup but has not deleted it yet. Prune deletes it only
    /// together with its replacement.
    Replaced,
    /// Deleted: a duplicate, left by concurrent or repeated erasures of the same records.
    Duplicate {
        /// The object name of the identical backup that is kept.
        base: String,
    },
    /// Kept until the next prune, because this prune has reached its limit of deletions.
    Postponed,
    /// Deleted: no rule keeps the backup.
    NotRetained,
    /// Deleted: a rule would keep the backup for its period, but a restore has replaced its cluster,
    /// and the period is too long ago.
    AgedOut,
    /// Deleted: the backup exceeds the maximum age.
    TooOld,
    /// Deleted: newer backups already reach the maximum number.
    TooMany,
}

impl RetentionReason {
    /// The reason to keep the last snapshot of an abandoned timeline regardless of all rules and
    /// limits, if there is one. `highest_later` is the highest revision of the later snapshots.
    /// `noticed` is the time when the change of timeline was first seen.
    pub fn for_abandoned(
        revision: Revision,
        highest_later: Revision,
        noticed: Moment,
        now: Moment,
    ) -> Option<Self> {
        if revision > highest_later {
            return Some(Self::HigherRevision);
        }
        (now.0.saturating_sub(noticed.0) < WEEK_MS).then_some(Self::RecentlyAbandoned)
    }

    /// Whether the backup is kept.
    pub fn is_kept(&self) -> bool {
        !self.is_unclaimed()
            && !matches!(self, Self::Duplicate { .. } | Self::TooOld | Self::TooMany)
    }

    /// Whether the backup is deleted only because no rule keeps it, and not because of a limit.
    fn is_unclaimed(&self) -> bool {
        matches!(self, Self::NotRetained | Self::AgedOut)
    }

    /// Whether the backup stays for as long as its cluster gets no new one.
    fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Newest
                | Self::NewestComplete
                | Self::NewestHashVerified
                | Self::NewestReadVerified
                | Self::HigherRevision
                | Self::Captured
                | Self::Last
        )
    }
}

impl fmt::Display for RetentionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("newest backup"),
            Self::NewestComplete => f.write_str("newest complete backup"),
            Self::NewestHashVerified => f.write_str("newest backup verified by HashKV"),
            Self::NewestReadVerified => f.write_str("newest backup verified by checksums"),
            Self::HigherRevision => f.write_str(
                "last backup before the cluster was restored or replaced; no later timeline has \
                 reached its revision yet",
            ),
            Self::RecentlyAbandoned => f.write_str(
                "last backup before the cluster was restored or rolled back (kept for a week)",
            ),
            Self::UnconfirmedRestart => f.write_str(
                "last backup before an interruption, during which the cluster may have been rolled \
                 back (kept for a week)",
            ),
            Self::Captured => f.write_str("required by continuous backup"),
            Self::NewestReadable => f.write_str("newest readable backup"),
            Self::NoRule => f.write_str("within the retention limits"),
            Self::Named(name) => write!(f, "named {name}"),
            Self::Last => f.write_str("among the most recent backups"),
            Self::Within => f.write_str("within the retention period"),
            Self::PitrWindow => f.write_str("required for point-in-time recovery"),
            Self::Period { unit, begins } => write!(f, "newest backup of the {unit} {begins}"),
            Self::ProvesRestore => f.write_str(
                "shows that the cluster was restored (kept until the old cluster's backups expire)",
            ),
            Self::Postponed => f.write_str("deletion postponed to the next prune"),
            Self::Replaced => f.write_str(
                "replaced by a copy without the erased keys: run `rekindle archive forget` again",
            ),
            Self::Duplicate { .. } => f.write_str("duplicate of another backup"),
            Self::NotRetained => f.write_str("matches no retention rule"),
            Self::AgedOut => f.write_str(
                "a restore has replaced this cluster, and the backup is older than the retained \
                 periods",
            ),
            Self::TooOld => f.write_str("exceeds the maximum age"),
            Self::TooMany => f.write_str("exceeds the maximum number of backups"),
        }
    }
}

/// The timelines and revisions of the base backups that the retained log continues from.
pub(crate) type LogAnchors = BTreeSet<(TimelineId, Revision)>;

/// The inputs to retention that are not in the headers of base backups.
#[derive(Debug, Default)]
pub(crate) struct RetentionContext {
    pub anchors: LogAnchors,
    /// The current timeline of each cluster.
    pub current: BTreeSet<TimelineId>,
    /// The timelines that a later one continues, each with whether that is confirmed.
    pub continued: BTreeMap<TimelineId, bool>,
    /// The timelines that `capture` may still extend, although a `save` has started a later one.
    pub captured: BTreeSet<TimelineId>,
    /// The last revision that the log reaches from each base backup, by the backup's name.
    pub last_restorable: BTreeMap<String, Revision>,
    /// The names of the base backups that lack objects or have failed verification.
    pub lost: BTreeSet<String>,
    /// The name of each cluster's newest complete base backup.
    pub newest_complete: BTreeSet<String>,
    /// The names of the base backups verified at level `proven`, and of those verified at any
    /// level.
    pub verified: [BTreeSet<String>; 2],
    /// The clusters whose data was restored into a later cluster.
    pub successions: BTreeMap<ClusterId, Succession>,
}

/// One week in milliseconds.
const WEEK_MS: i64 = 7 * 24 * 60 * 60 * 1000;

/// The time, timeline and revision of a base backup.
type DatedBase = (Moment, TimelineId, Revision);

/// Groups the indices of `bases` by cluster ID, newest first. `bases` must be sorted by time. The
/// newest backup of the current timeline comes first, even if a backup of an abandoned timeline has
/// a later timestamp.
pub(crate) fn newest_first(
    bases: &[BaseEntry],
    current: &BTreeSet<TimelineId>,
) -> BTreeMap<u64, Vec<usize>> {
    let mut clusters: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (place, base) in bases.iter().enumerate().rev() {
        clusters.entry(base.header.facts.cluster.0).or_default().push(place);
    }
    let is_current = |place: &usize| {
        bases.get(*place).is_some_and(|base| current.contains(&base.header.facts.timeline))
    };
    for places in clusters.values_mut() {
        let newest = places.iter().position(is_current).unwrap_or_default();
        if let Some(first) = places.get_mut(..=newest) {
            first.rotate_right(1);
        }
    }
    clusters
}

/// Returns the retention decision for each of `bases`, which must be sorted by time.
pub(crate) fn retain(
    bases: &[BaseEntry],
    policy: &RetentionPolicy,
    known: &RetentionContext,
    now: Moment,
) -> Vec<RetentionReason> {
    let mut reasons = apply_rules(bases, policy, known, now);
    let is_intact = |base: &BaseEntry| !known.lost.contains(&base.name);
    let intact: Vec<_> = bases.iter().filter(|base| is_intact(base)).cloned().collect();
    let slots = bases.iter().zip(&mut reasons).filter(|(base, _)| is_intact(base));
    for ((_, slot), reason) in slots.zip(apply_rules(&intact, policy, known, now)) {
        if reason.is_kept() && !slot.is_kept() {
            let is_newest = reason == RetentionReason::Newest;
            *slot = if is_newest { RetentionReason::NewestComplete } else { reason };
        }
    }
    reasons
}

/// Decides as if `bases` were all base backups of the archive.
fn apply_rules(
    bases: &[BaseEntry],
    policy: &RetentionPolicy,
    known: &RetentionContext,
    now: Moment,
) -> Vec<RetentionReason> {
    let mut reasons = vec![RetentionReason::NotRetained; bases.len()];
    let mut last_restorable = BTreeMap::new();
    for base in bases {
        let reached = known.last_restorable.get(&base.name).copied().unwrap_or(base.revision());
        let highest = last_restorable.entry(base.timeline()).or_insert(reached);
        *highest = reached.max(*highest);
    }
    let replaced = find_replacements(bases);
    for (cluster, mut places) in newest_first(bases, &known.current) {
        places.retain(|place| !replaced.contains_key(place));
        let dated = |place: &usize| {
            let facts = &bases.get(*place)?.header.facts;
            Some((facts.state_at, facts.timeline, facts.last))
        };
        let dated: Vec<_> = places.iter().filter_map(dated).collect();
        let counted_from =
            known.successions.get(&ClusterId(cluster)).and_then(|it| it.counted_from);
        let mut reasons_of_it = retain_cluster(&dated, policy, &known.anchors, now, counted_from);
        for (found, why) in known
            .verified
            .iter()
            .zip([RetentionReason::NewestHashVerified, RetentionReason::NewestReadVerified])
        {
            let is_found =
                |place: &usize| bases.get(*place).is_some_and(|base| found.contains(&base.name));
            let newest = places.iter().position(is_found);
            let newest = newest.and_then(|at| reasons_of_it.get_mut(at));
            newest.filter(|reason| !reason.is_kept()).into_iter().for_each(|it| *it = why.clone());
        }
        let (mut top, mut seen) = (Revision::default(), BTreeSet::new());
        for ((state, timeline, last), reason) in dated.iter().zip(&mut reasons_of_it) {
            let is_last = seen.insert(*timeline);
            if is_last
                && reason.is_unclaimed()
                && now.0.saturating_sub(state.0).saturating_abs() < WEEK_MS
            {
                *reason = match known.continued.get(timeline) {
                    None => RetentionReason::RecentlyAbandoned,
                    Some(false) => RetentionReason::UnconfirmedRestart,
                    Some(true) => reason.clone(),
                };
            }
            if is_last && known.captured.contains(timeline) && !reason.is_kept() {
                *reason = RetentionReason::Captured;
            }
            let reached = last_restorable.get(timeline).copied().unwrap_or(*last);
            if reached > top && !reason.is_kept() {
                *reason = RetentionReason::HigherRevision;
            }
            top = top.max(reached);
        }
        for (place, reason) in places.into_iter().zip(reasons_of_it) {
            if let Some(slot) = reasons.get_mut(place) {
                *slot = reason;
            }
        }
    }
    keep_evidence(bases, &known.successions, &mut reasons);
    assign_replaced_reasons(bases, replaced, &mut reasons);
    for (base, reason) in bases.iter().zip(&mut reasons) {
        let is_told = matches!(reason, RetentionReason::Newest | RetentionReason::Replaced);
        if known.newest_complete.contains(&base.name) && !is_told {
            *reason = RetentionReason::NewestComplete;
        }
    }
    reasons
}

/// Keeps the base backups that prove a restore, while the original cluster has other backups that
/// only this proof lets a prune delete. The limits still apply to them.
fn keep_evidence(
    bases: &[BaseEntry],
    successions: &BTreeMap<ClusterId, Succession>,
    reasons: &mut [RetentionReason],
) {
    let is_ageing = |(cluster, succession): &(&ClusterId, &Succession)| {
        bases.iter().zip(&*reasons).any(|(base, reason)| {
            let is_only_evidence = !reason.is_kept() && succession.evidence.contains(&base.name);
            base.header.facts.cluster == **cluster && !reason.is_permanent() && !is_only_evidence
        })
    };
    let evidence: BTreeSet<_> = successions
        .iter()
        .filter(is_ageing)
        .flat_map(|(_, succession)| &succession.evidence)
        .collect();
    for (base, reason) in bases.iter().zip(reasons) {
        if reason.is_unclaimed() && evidence.contains(&base.name) {
            *reason = RetentionReason::ProvesRestore;
        }
    }
}

/// Derives the reason of each replaced base backup from the reason of its replacement.
fn assign_replaced_reasons(
    bases: &[BaseEntry],
    replaced: BTreeMap<usize, usize>,
    reasons: &mut [RetentionReason],
) {
    for (place, by) in replaced {
        let Some(((base, other), reason)) =
            bases.get(place).zip(bases.get(by)).zip(reasons.get(by))
        else {
            continue;
        };
        let reason = match reason.is_kept() {
            false => reason.clone(),
            true if is_duplicate(&base.header.facts, &other.header.facts) => {
                RetentionReason::Duplicate { base: other.name.clone() }
            }
            true => RetentionReason::Replaced,
        };
        if let Some(slot) = reasons.get_mut(place) {
            *slot = reason;
        }
    }
}

/// Whether one of two base backups is the result of erasing records from the other.
pub(crate) fn is_erasure_pair(one: &ObjectFacts, other: &ObjectFacts) -> bool {
    let ObjectFacts { id, records, keys, logical_bytes, has_erased: erased, .. } = *other;
    one.id != id
        && ObjectFacts { id, records, keys, logical_bytes, has_erased: erased, ..one.clone() }
            == *other
}

/// Whether the headers of two base backups are equal except for their IDs.
pub(crate) fn is_duplicate(one: &ObjectFacts, other: &ObjectFacts) -> bool {
    one.id != other.id && ObjectFacts { id: one.id, ..other.clone() } == *one
}

/// Base backups of the same cluster state, each with its index.
type SameStateBases<'a> = Vec<(usize, &'a ObjectFacts)>;

/// Maps the index of each base backup that an erasure replaced to the index of the replacement with
/// the most erased records.
fn find_replacements(bases: &[BaseEntry]) -> BTreeMap<usize, usize> {
    let mut moments: BTreeMap<_, SameStateBases<'_>> = BTreeMap::new();
    for (place, base) in bases.iter().enumerate() {
        let facts = &base.header.facts;
        moments
            .entry((facts.state_at, facts.ended_at, facts.last))
            .or_default()
            .push((place, facts));
    }
    let left = |facts: &ObjectFacts| {
        (Reverse(facts.has_erased), facts.records, facts.logical_bytes, facts.id.0)
    };
    let mut replaced = BTreeMap::new();
    for twins in moments.into_values().filter(|twins| twins.len() > 1) {
        for (place, facts) in &twins {
            let stand = twins.iter().filter(|(_, other)| {
                other.has_erased && is_erasure_pair(other, facts) && left(other) < left(facts)
            });
            if let Some((by, _)) = stand.min_by_key(|(_, other)| left(other)) {
                replaced.insert(*place, *by);
            }
        }
    }
    replaced
}

/// Returns the retention decision for each base backup of one cluster, given newest first.
/// `counted_from` is set if the cluster is replaced: see [`Succession::counted_from`].
fn retain_cluster(
    newest_first: &[DatedBase],
    policy: &RetentionPolicy,
    standing: &LogAnchors,
    now: Moment,
    counted_from: Option<Moment>,
) -> Vec<RetentionReason> {
    let age = |at: &Moment| now.0.saturating_sub(at.0);
    let stands = pitr_bases(newest_first, policy, standing, age);
    let mut periods = PeriodTracker::new(policy, counted_from);
    let judge = |(place, (at, ..)): (usize, &DatedBase)| {
        let kept = periods.keep(*at);
        match () {
            () if place == 0 => RetentionReason::Newest,
            () if policy.max_age.is_some_and(|ttl| age(at) > ttl) => RetentionReason::TooOld,
            () if policy.max_bases.is_some_and(|max| place >= max) => RetentionReason::TooMany,
            () if policy.has_no_rules() => RetentionReason::NoRule,
            () if place < policy.last => RetentionReason::Last,
            () if policy.within.is_some_and(|within| age(at) <= within) => RetentionReason::Within,
            () if stands.contains(&place) => RetentionReason::PitrWindow,
            () => kept.unwrap_or(RetentionReason::NotRetained),
        }
    };
    newest_first.iter().enumerate().map(judge).collect()
}

/// The indices of the base backups that point-in-time recovery needs:
///
/// - those that the retained log continues from;
/// - in the newest backup's timeline, which may have no log, the newest backup that is at least as
///   old as the window, or else the oldest;
/// - the newest of each day in the window, because the log will continue from it when the window
///   moves.
fn pitr_bases(
    newest_first: &[DatedBase],
    policy: &RetentionPolicy,
    standing: &LogAnchors,
    age: impl Fn(&Moment) -> i64,
) -> BTreeSet<usize> {
    let Some(log) = policy.pitr_window else { return BTreeSet::new() };
    let place = |found: Option<(usize, &DatedBase)>| found.map(|(place, _)| place);
    // Of several backups with the same revision, the newest has the latest users and roles.
    let of_log = |base: &(TimelineId, Revision)| {
        place(newest_first.iter().enumerate().find(|(_, it)| (it.1, it.2) == *base))
    };
    let newest = newest_first.first().map(|it| it.1);
    let mut own = newest_first.iter().enumerate().filter(|(_, it)| Some(it.1) == newest);
    let before = own.clone().find(|(_, (at, ..))| age(at) >= log);
    let oldest = place(before.or_else(|| own.next_back()));
    let mut days = BTreeSet::new();
    let mut is_newest_of_day = |(_, (at, timeline, _)): &(usize, &DatedBase)| {
        age(at) < log && days.insert((*timeline, period_start("day", *at)))
    };
    let daily = newest_first.iter().enumerate().filter(&mut is_newest_of_day).map(|it| it.0);
    standing.iter().filter_map(of_log).chain(oldest).chain(daily).collect()
}

/// Tracks the periods for which a base backup has been kept.
struct PeriodTracker {
    /// For each kind of period: its name, the number to keep, and the periods that already have a
    /// backup.
    units: [(&'static str, usize, BTreeSet<String>); 4],
    /// If set, periods without a backup count too, back from this time.
    counted_from: Option<Moment>,
}

impl PeriodTracker {
    fn new(policy: &RetentionPolicy, counted_from: Option<Moment>) -> Self {
        let units = [
            ("month", policy.monthly),
            ("week", policy.weekly),
            ("day", policy.daily),
            ("hour", policy.hourly),
        ];
        Self { units: units.map(|(unit, count)| (unit, count, BTreeSet::new())), counted_from }
    }

    /// The decision for a backup with this time, if any rule applies to it. Must be called for the
    /// newest backup first.
    fn keep(&mut self, at: Moment) -> Option<RetentionReason> {
        let mut reason = None;
        for (unit, count, seen) in &mut self.units {
            let begins = period_start(unit, at);
            let is_claimed = seen.len() < *count && seen.insert(begins.clone());
            if is_claimed && !reason.as_ref().is_some_and(RetentionReason::is_kept) {
                let is_aged_out = self.counted_from.is_some_and(|from| {
                    let periods = period_number(unit, from).saturating_sub(period_number(unit, at));
                    usize::try_from(periods).is_ok_and(|periods| periods >= *count)
                });
                reason = Some(if is_aged_out {
                    RetentionReason::AgedOut
                } else {
                    RetentionReason::Period { unit, begins }
                });
            }
        }
        reason
    }
}

/// Numbers the periods of [`period_start`] consecutively.
fn period_number(unit: &str, at: Moment) -> i64 {
    let hour = at.0.div_euclid(3_600_000);
    let day = hour.div_euclid(24);
    match unit {
        "month" => {
            let at = Timestamp::from_millisecond(at.0).unwrap_or_default();
            let time = TimeZone::UTC.to_datetime(at);
            i64::from(time.year()) * 12 + i64::from(time.month())
        }
        // Day 0 was a Thursday.
        "week" => (day + 3).div_euclid(7),
        "day" => day,
        _ => hour,
    }
}

/// The start of the period that contains `at`, in UTC. Weeks start on Monday.
fn period_start(unit: &str, at: Moment) -> String {
    let at = Timestamp::from_millisecond(at.0).unwrap_or_default();
    let time = TimeZone::UTC.to_datetime(at);
    match unit {
        "month" => time.strftime("%Y-%m").to_string(),
        "week" => {
            let days = i64::from(time.weekday().to_monday_zero_offset());
            let monday = time.date().checked_sub(jiff::Span::new().days(days));
            monday.map_or_else(|_| String::new(), |monday| monday.to_string())
        }
        "day" => time.date().to_string(),
        _ => time.strftime("%Y-%m-%dT%H:00Z").to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const DAY: i64 = 24 * HOUR;

    /// Asserts the decisions for base backups with these ages in hours, newest first.
    fn check(policy: &RetentionPolicy, ages: &[i64], want: &str) {
        check_counting(policy, ages, |_| None, want);
    }

    fn check_counting(
        policy: &RetentionPolicy,
        ages: &[i64],
        counted_from: fn(Moment) -> Option<Moment>,
        want: &str,
    ) {
        // A Wednesday.
        let now = "2026-11-18T12:30:00Z".parse::<Timestamp>().unwrap().as_millisecond();
        let dated =
            |hours: &i64| (Moment(now - hours * HOUR), TimelineId([1; 16]), Revision::default());
        let dated: Vec<_> = ages.iter().map(dated).collect();
        let reasons = retain_cluster(
            &dated,
            policy,
            &BTreeSet::new(),
            Moment(now),
            counted_from(Moment(now)),
        );
        let name = |reason: &RetentionReason| match reason {
            RetentionReason::Period { unit, begins } => format!("{unit} of {begins}"),
            other => format!("{other:?}"),
        };
        let shown: Vec<_> = reasons.iter().map(name).collect();
        assert_eq!(shown.join("; "), want, "{policy:?}");
    }

    #[test]
    fn rules_retain_backups() {
        let none = RetentionPolicy::default();
        check(&none, &[], "");
        check(&none, &[1, 50], "Newest; NoRule");
        let last = RetentionPolicy { last: 2, ..RetentionPolicy::default() };
        check(&last, &[1, 2, 3], "Newest; Last; NotRetained");
        let within = RetentionPolicy { within: Some(DAY), ..RetentionPolicy::default() };
        check(&within, &[40, 50], "Newest; NotRetained");
        check(&within, &[1, 24, 25], "Newest; Within; NotRetained");
        let daily = RetentionPolicy { daily: 2, ..RetentionPolicy::default() };
        // Days without a backup are not counted.
        check(
            &daily,
            &[1, 2, 70, 71, 100],
            "Newest; NotRetained; day of 2026-11-15; NotRetained; NotRetained",
        );
        let hourly = RetentionPolicy { hourly: 2, ..RetentionPolicy::default() };
        check(&hourly, &[0, 0, 1], "Newest; NotRetained; hour of 2026-11-18T11:00Z");
        let weekly = RetentionPolicy { weekly: 3, monthly: 2, ..RetentionPolicy::default() };
        check(
            &weekly,
            &[1, 24, 4 * 24, 11 * 24, 20 * 24, 60 * 24],
            "Newest; NotRetained; week of 2026-11-09; week of 2026-11-02; month of 2026-10; NotRetained",
        );
    }

    #[test]
    fn pitr_window_retains_its_base() {
        let log = RetentionPolicy { pitr_window: Some(2 * DAY), ..RetentionPolicy::default() };
        // The second backup is the newest of its day, so tomorrow's log may continue from it.
        check(
            &log,
            &[1, 14, 30, 49, 60],
            "Newest; PitrWindow; NotRetained; PitrWindow; NotRetained",
        );
        // The oldest backup is kept even if no backup is older than the window.
        check(&log, &[1, 20, 30], "Newest; PitrWindow; PitrWindow");
        check(&log, &[1], "Newest");
        // A timeline with a recent log that a takeover ended, and a timeline whose log is not
        // retained.
        let [one, two, old] = [1, 2, 3].map(|number| TimelineId([number; 16]));
        let ages = [(1, two), (3, one), (4, one), (5, one), (50, old)];
        let revision = |number| Revision::new(number).unwrap();
        let dated =
            ages.map(|(hours, timeline)| (Moment(-hours * HOUR), timeline, revision(100 - hours)));
        let standing = LogAnchors::from([(one, revision(96))]);
        let reasons = retain_cluster(&dated, &log, &standing, Moment(0), None);
        let [newest, unkept, stands] =
            [RetentionReason::Newest, RetentionReason::NotRetained, RetentionReason::PitrWindow];
        assert_eq!(reasons, [newest, stands.clone(), stands, unkept.clone(), unkept]);
    }

    #[test]
    fn periods_of_a_replaced_cluster_count_from_the_present() {
        let none = RetentionPolicy::default;
        for (policy, ages, want) in [
            (
                RetentionPolicy { hourly: 3, ..none() },
                [1, 2, 3],
                "hour of 2026-11-18T10:00Z; AgedOut",
            ),
            (RetentionPolicy { daily: 3, ..none() }, [13, 60, 61], "day of 2026-11-16; AgedOut"),
            (
                RetentionPolicy { weekly: 3, ..none() },
                [61, 396, 397],
                "week of 2026-11-02; AgedOut",
            ),
            (
                RetentionPolicy { monthly: 3, ..none() },
                [421, 1884, 1885],
                "month of 2026-09; AgedOut",
            ),
            (RetentionPolicy { daily: 3, last: 2, ..none() }, [100, 200, 300], "Last; AgedOut"),
            (
                RetentionPolicy { daily: 3, monthly: 2, ..none() },
                [100, 500, 501],
                "month of 2026-10; NotRetained",
            ),
        ] {
            check_counting(&policy, &ages, Some, &format!("Newest; {want}"));
        }
    }

    #[test]
    fn limits_override_rules() {
        let ttl = RetentionPolicy { max_age: Some(DAY), last: 3, ..RetentionPolicy::default() };
        check(&ttl, &[20, 24, 25], "Newest; Last; TooOld");
        check(&ttl, &[100, 200], "Newest; TooOld");
        let max = RetentionPolicy { max_bases: Some(2), ..RetentionPolicy::default() };
        check(&max, &[1, 2, 3], "Newest; NoRule; TooMany");
        let none = RetentionPolicy { max_bases: Some(0), ..RetentionPolicy::default() };
        check(&none, &[1, 2], "Newest; TooMany");
    }
}
