//! Decides which base backups to keep, and why.
//!
//! A backup is kept if any rule keeps it, unless it exceeds a limit. Each cluster is evaluated
//! separately. The following are kept regardless of rules and limits:
//!
//! - the newest backup;
//! - the newest backup verified at level `proven`, and the newest verified by reading;
//! - the newest backup of a timeline that reached a higher revision than all later timelines;
//! - the newest complete backup, if newer ones lack objects.

use crate::archive::BaseEntry;
use crate::format::header::Moment;
use crate::format::{Facts, TimelineId};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rekindle_etcd::Revision;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Retention rules and limits. Durations are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The point-in-time recovery window: keeps the log of this period and the base backups that it
    /// needs.
    pub log: Option<i64>,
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
    pub ttl: Option<i64>,
    /// The maximum number of base backups. Overrides the rules, but not the backups that are always
    /// kept.
    pub max_bases: Option<usize>,
}

impl Policy {
    /// Applies the policy to backups with these times, given newest first. The newest is always
    /// kept.
    #[must_use]
    pub fn judge(&self, newest_first: &[Moment], now: Moment) -> Vec<Reason> {
        let dated = |at: &Moment| (*at, TimelineId([0; 16]), Revision::default());
        let dated: Vec<_> = newest_first.iter().map(dated).collect();
        of_one_cluster(&dated, &Self { log: None, ..self.clone() }, &BTreeSet::new(), now)
    }

    /// Whether no rule is set, so that every backup within the limits is kept.
    fn is_without_rules(&self) -> bool {
        let counts = [self.last, self.hourly, self.daily, self.weekly, self.monthly];
        self.log.is_none() && self.within.is_none() && counts == [0; 5]
    }
}

/// The reason why a backup is kept or deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Kept: the newest backup of its cluster.
    Newest,
    /// Kept: the newest backup with no missing or truncated objects.
    Whole,
    /// Kept: the newest backup whose HashKV was verified.
    Proven,
    /// Kept: the newest backup that was fully read and matched its digests.
    Read,
    /// Kept: the newest backup of a timeline that reached a higher revision than all later ones. An
    /// etcd started on an emptied directory begins an almost empty timeline.
    Further,
    /// Kept: the newest backup of a timeline that the cluster left within the last week. The
    /// resulting data loss may not have been noticed yet.
    Left,
    /// The snapshot is kept because no later one can be read.
    NewestReadable,
    /// Kept: the backup is within the limits, and no rule is set.
    NoRule,
    /// Kept by [`Policy::last`].
    Last,
    /// Kept by [`Policy::within`].
    Within,
    /// Kept: the retained change log continues from this backup.
    Log,
    /// Kept: the newest backup of an hour, day, week or month.
    Period {
        /// The kind of period: `hour`, `day`, `week` or `month`.
        unit: &'static str,
        /// The start of the period in UTC, formatted for display.
        begins: String,
    },
    /// Kept: an erasure has replaced this backup but has not deleted it yet. Prune deletes it only
    /// together with its replacement.
    Replaced,
    /// Deleted: a duplicate, left by concurrent or repeated erasures of the same records.
    Twin {
        /// The object name of the identical backup that is kept.
        base: String,
    },
    /// Kept until the next prune, because this prune has reached its limit of deletions.
    Postponed,
    /// Deleted: no rule keeps the backup.
    Unkept,
    /// Deleted: the backup exceeds the maximum age.
    TooOld,
    /// Deleted: newer backups already reach the maximum number.
    TooMany,
}

impl Reason {
    /// Why the last snapshot of a history that the cluster has left is kept in spite of all rules and limits, if it is.
    /// `highest_later` is the highest revision of the later snapshots, and `noticed` is when the change was first seen.
    #[must_use]
    pub fn of_abandoned(
        revision: Revision,
        highest_later: Revision,
        noticed: Moment,
        now: Moment,
    ) -> Option<Self> {
        if revision > highest_later {
            return Some(Self::Further);
        }
        (now.0.saturating_sub(noticed.0) < WEEK).then_some(Self::Left)
    }

    /// Whether the backup is kept.
    #[must_use]
    pub fn stays(&self) -> bool {
        !matches!(self, Self::Twin { .. } | Self::Unkept | Self::TooOld | Self::TooMany)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => f.write_str("newest backup"),
            Self::Whole => f.write_str("newest complete backup"),
            Self::Proven => f.write_str("newest backup verified by HashKV"),
            Self::Read => f.write_str("newest backup verified by checksums"),
            Self::Further => f.write_str(
                "last backup before the cluster was restored or replaced; no later timeline has \
                 reached its revision yet",
            ),
            Self::Left => f.write_str(
                "last backup before the cluster was restored or rolled back (kept for a week)",
            ),
            Self::NewestReadable => f.write_str("newest readable backup"),
            Self::NoRule => f.write_str("within the retention limits"),
            Self::Last => f.write_str("among the most recent backups"),
            Self::Within => f.write_str("within the retention period"),
            Self::Log => f.write_str("required for point-in-time recovery"),
            Self::Period { unit, begins } => write!(f, "newest backup of the {unit} {begins}"),
            Self::Postponed => f.write_str("deletion postponed to the next prune"),
            Self::Replaced => f.write_str(
                "replaced by a copy without the erased keys: run rekindle archive forget again",
            ),
            Self::Twin { .. } => f.write_str("duplicate of another backup"),
            Self::Unkept => f.write_str("matches no retention rule"),
            Self::TooOld => f.write_str("exceeds the maximum age"),
            Self::TooMany => f.write_str("exceeds the maximum number of backups"),
        }
    }
}

/// The timelines and revisions of the base backups that the retained log needs.
pub(crate) type Standing = BTreeSet<(TimelineId, Revision)>;

/// The inputs to retention that are not in the headers of base backups.
#[derive(Debug, Default)]
pub(crate) struct Known {
    pub standing: Standing,
    /// The current timeline of each cluster.
    pub current: BTreeSet<TimelineId>,
    /// The last restorable revision of each timeline.
    pub reached: BTreeMap<TimelineId, Revision>,
    /// The name of each cluster's newest complete base backup.
    pub whole: BTreeSet<String>,
    /// The names of the base backups verified at level `proven`, and of those verified at any
    /// level.
    pub found: [BTreeSet<String>; 2],
}

/// One week in milliseconds.
const WEEK: i64 = 7 * 24 * 60 * 60 * 1000;

/// The time, timeline and revision of a base backup.
type Dated = (Moment, TimelineId, Revision);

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
    policy: &Policy,
    known: &Known,
    now: Moment,
) -> Vec<Reason> {
    let mut reasons = vec![Reason::Unkept; bases.len()];
    let replaced = replaced(bases);
    for mut places in newest_first(bases, &known.current).into_values() {
        places.retain(|place| !replaced.contains_key(place));
        let dated = |place: &usize| {
            let facts = &bases.get(*place)?.header.facts;
            Some((facts.state, facts.timeline, facts.last))
        };
        let dated: Vec<_> = places.iter().filter_map(dated).collect();
        let mut reasons_of_it = of_one_cluster(&dated, policy, &known.standing, now);
        for (found, why) in known.found.iter().zip([Reason::Proven, Reason::Read]) {
            let is_found =
                |place: &usize| bases.get(*place).is_some_and(|base| found.contains(&base.name));
            let newest = places.iter().position(is_found);
            let newest = newest.and_then(|at| reasons_of_it.get_mut(at));
            newest.filter(|reason| !reason.stays()).into_iter().for_each(|it| *it = why.clone());
        }
        let (mut top, mut seen) = (Revision::default(), BTreeSet::new());
        for ((state, timeline, last), reason) in dated.iter().zip(&mut reasons_of_it) {
            let is_last = seen.insert(*timeline);
            if is_last
                && *reason == Reason::Unkept
                && now.0.saturating_sub(state.0).saturating_abs() < WEEK
            {
                *reason = Reason::Left;
            }
            let reached = known.reached.get(timeline).copied().unwrap_or(*last);
            if reached > top && !reason.stays() {
                *reason = Reason::Further;
            }
            top = top.max(reached);
        }
        for (place, reason) in places.into_iter().zip(reasons_of_it) {
            if let Some(slot) = reasons.get_mut(place) {
                *slot = reason;
            }
        }
    }
    for (place, by) in replaced {
        let Some(((base, other), reason)) =
            bases.get(place).zip(bases.get(by)).zip(reasons.get(by))
        else {
            continue;
        };
        let reason = match reason.stays() {
            false => reason.clone(),
            true if is_twin(&base.header.facts, &other.header.facts) => {
                Reason::Twin { base: other.name.clone() }
            }
            true => Reason::Replaced,
        };
        if let Some(slot) = reasons.get_mut(place) {
            *slot = reason;
        }
    }
    for (base, reason) in bases.iter().zip(&mut reasons) {
        let is_told = matches!(reason, Reason::Newest | Reason::Replaced);
        if known.whole.contains(&base.name) && !is_told {
            *reason = Reason::Whole;
        }
    }
    reasons
}

/// Whether one of two base backups is the result of erasing records from the other.
pub(crate) fn stands_for(one: &Facts, other: &Facts) -> bool {
    let Facts { id, records, keys, logical_bytes, erased, .. } = *other;
    one.id != id && Facts { id, records, keys, logical_bytes, erased, ..one.clone() } == *other
}

/// Whether the headers of two base backups are equal except for their IDs.
pub(crate) fn is_twin(one: &Facts, other: &Facts) -> bool {
    one.id != other.id && Facts { id: one.id, ..other.clone() } == *one
}

/// Base backups of the same cluster state, each with its index.
type Twins<'a> = Vec<(usize, &'a Facts)>;

/// Maps the index of each base backup that an erasure replaced to the index of the replacement with
/// the most erased records.
fn replaced(bases: &[BaseEntry]) -> BTreeMap<usize, usize> {
    let mut moments: BTreeMap<_, Twins<'_>> = BTreeMap::new();
    for (place, base) in bases.iter().enumerate() {
        let facts = &base.header.facts;
        moments.entry((facts.state, facts.ended, facts.last)).or_default().push((place, facts));
    }
    let left =
        |facts: &Facts| (Reverse(facts.erased), facts.records, facts.logical_bytes, facts.id.0);
    let mut replaced = BTreeMap::new();
    for twins in moments.into_values().filter(|twins| twins.len() > 1) {
        for (place, facts) in &twins {
            let stand = twins.iter().filter(|(_, other)| {
                other.erased && stands_for(other, facts) && left(other) < left(facts)
            });
            if let Some((by, _)) = stand.min_by_key(|(_, other)| left(other)) {
                replaced.insert(*place, *by);
            }
        }
    }
    replaced
}

/// Returns the retention decision for each base backup of one cluster, given newest first.
fn of_one_cluster(
    newest_first: &[Dated],
    policy: &Policy,
    standing: &Standing,
    now: Moment,
) -> Vec<Reason> {
    let age = |at: &Moment| now.0.saturating_sub(at.0);
    let stands = stands(newest_first, policy, standing, age);
    let mut periods = Periods::new(policy);
    let judge = |(place, (at, ..)): (usize, &Dated)| {
        let kept = periods.keep(*at);
        match () {
            () if place == 0 => Reason::Newest,
            () if policy.ttl.is_some_and(|ttl| age(at) > ttl) => Reason::TooOld,
            () if policy.max_bases.is_some_and(|max| place >= max) => Reason::TooMany,
            () if policy.is_without_rules() => Reason::NoRule,
            () if place < policy.last => Reason::Last,
            () if policy.within.is_some_and(|within| age(at) <= within) => Reason::Within,
            () if stands.contains(&place) => Reason::Log,
            () => kept.unwrap_or(Reason::Unkept),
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
fn stands(
    newest_first: &[Dated],
    policy: &Policy,
    standing: &Standing,
    age: impl Fn(&Moment) -> i64,
) -> BTreeSet<usize> {
    let Some(log) = policy.log else { return BTreeSet::new() };
    let place = |found: Option<(usize, &Dated)>| found.map(|(place, _)| place);
    // Of several backups with the same revision, the newest has the latest users and roles.
    let of_log = |base: &(TimelineId, Revision)| {
        place(newest_first.iter().enumerate().find(|(_, it)| (it.1, it.2) == *base))
    };
    let newest = newest_first.first().map(|it| it.1);
    let mut own = newest_first.iter().enumerate().filter(|(_, it)| Some(it.1) == newest);
    let before = own.clone().find(|(_, (at, ..))| age(at) >= log);
    let oldest = place(before.or_else(|| own.next_back()));
    let mut days = BTreeSet::new();
    let mut is_newest_of_day = |(_, (at, timeline, _)): &(usize, &Dated)| {
        age(at) < log && days.insert((*timeline, begin("day", *at)))
    };
    let daily = newest_first.iter().enumerate().filter(&mut is_newest_of_day).map(|it| it.0);
    standing.iter().filter_map(of_log).chain(oldest).chain(daily).collect()
}

/// Tracks the periods for which a base backup has been kept.
struct Periods {
    /// For each kind of period: its name, the number to keep, and the periods that already have a
    /// backup.
    units: [(&'static str, usize, BTreeSet<String>); 4],
}

impl Periods {
    fn new(policy: &Policy) -> Self {
        let units = [
            ("month", policy.monthly),
            ("week", policy.weekly),
            ("day", policy.daily),
            ("hour", policy.hourly),
        ];
        Self { units: units.map(|(unit, count)| (unit, count, BTreeSet::new())) }
    }

    /// The reason to keep a backup with this time, if any. Must be called for the newest backup
    /// first.
    fn keep(&mut self, at: Moment) -> Option<Reason> {
        let mut reason = None;
        for (unit, count, seen) in &mut self.units {
            let begins = begin(unit, at);
            if seen.len() < *count && seen.insert(begins.clone()) && reason.is_none() {
                reason = Some(Reason::Period { unit, begins });
            }
        }
        reason
    }
}

/// The start of the period that contains `at`, in UTC. Weeks start on Monday.
fn begin(unit: &str, at: Moment) -> String {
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
    fn check(policy: &Policy, ages: &[i64], want: &str) {
        // A Wednesday.
        let now = "2026-11-18T12:30:00Z".parse::<Timestamp>().unwrap().as_millisecond();
        let dated =
            |hours: &i64| (Moment(now - hours * HOUR), TimelineId([1; 16]), Revision::default());
        let dated: Vec<_> = ages.iter().map(dated).collect();
        let reasons = of_one_cluster(&dated, policy, &BTreeSet::new(), Moment(now));
        let name = |reason: &Reason| match reason {
            Reason::Period { unit, begins } => format!("{unit} of {begins}"),
            other => format!("{other:?}"),
        };
        let shown: Vec<_> = reasons.iter().map(name).collect();
        assert_eq!(shown.join("; "), want, "{policy:?}");
    }

    #[test]
    fn rules_keep() {
        let none = Policy::default();
        check(&none, &[], "");
        check(&none, &[1, 50], "Newest; NoRule");
        let last = Policy { last: 2, ..Policy::default() };
        check(&last, &[1, 2, 3], "Newest; Last; Unkept");
        let within = Policy { within: Some(DAY), ..Policy::default() };
        check(&within, &[40, 50], "Newest; Unkept");
        check(&within, &[1, 24, 25], "Newest; Within; Unkept");
        let daily = Policy { daily: 2, ..Policy::default() };
        // Days without a backup are not counted.
        check(&daily, &[1, 2, 70, 71, 100], "Newest; Unkept; day of 2026-11-15; Unkept; Unkept");
        let hourly = Policy { hourly: 2, ..Policy::default() };
        check(&hourly, &[0, 0, 1], "Newest; Unkept; hour of 2026-11-18T11:00Z");
        let weekly = Policy { weekly: 3, monthly: 2, ..Policy::default() };
        check(
            &weekly,
            &[1, 24, 4 * 24, 11 * 24, 20 * 24, 60 * 24],
            "Newest; Unkept; week of 2026-11-09; week of 2026-11-02; month of 2026-10; Unkept",
        );
    }

    #[test]
    fn the_log_needs_a_base_to_stand_on() {
        let log = Policy { log: Some(2 * DAY), ..Policy::default() };
        // The second backup is the newest of its day, so tomorrow's log may continue from it.
        check(&log, &[1, 14, 30, 49, 60], "Newest; Log; Unkept; Log; Unkept");
        // The oldest backup is kept even if no backup is older than the window.
        check(&log, &[1, 20, 30], "Newest; Log; Log");
        check(&log, &[1], "Newest");
        // A timeline with a recent log that a takeover ended, and a timeline whose log is not
        // retained.
        let [one, two, old] = [1, 2, 3].map(|number| TimelineId([number; 16]));
        let ages = [(1, two), (3, one), (4, one), (5, one), (50, old)];
        let revision = |number| Revision::new(number).unwrap();
        let dated =
            ages.map(|(hours, timeline)| (Moment(-hours * HOUR), timeline, revision(100 - hours)));
        let standing = Standing::from([(one, revision(96))]);
        let reasons = of_one_cluster(&dated, &log, &standing, Moment(0));
        let [newest, unkept, stands] = [Reason::Newest, Reason::Unkept, Reason::Log];
        assert_eq!(reasons, [newest, stands.clone(), stands, unkept.clone(), unkept]);
    }

    #[test]
    fn limits_take_away() {
        let ttl = Policy { ttl: Some(DAY), last: 3, ..Policy::default() };
        check(&ttl, &[20, 24, 25], "Newest; Last; TooOld");
        check(&ttl, &[100, 200], "Newest; TooOld");
        let max = Policy { max_bases: Some(2), ..Policy::default() };
        check(&max, &[1, 2, 3], "Newest; NoRule; TooMany");
        let none = Policy { max_bases: Some(0), ..Policy::default() };
        check(&none, &[1, 2], "Newest; TooMany");
    }
}
