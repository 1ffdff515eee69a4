//! Which bases stay, and why.
//!
//! Rules keep: a base stays that any of them keeps. Limits take away, whatever keeps it. Each cluster
//! is looked at by itself, and its newest base always stays; so do the newest one that was proven, the newest that
//! was read and found good, the newest of a history that got further than those after it, and where anything is
//! missing of what the newest needs, the newest of which all is there.

use crate::archive::BaseEntry;
use crate::format::header::Moment;
use crate::format::{Facts, TimelineId};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rekindle_etcd::Revision;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// What is to be kept. Times are milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// All of the log that is younger, and the base on which it stands.
    pub log: Option<i64>,
    /// All bases that are younger.
    pub within: Option<i64>,
    /// So many of the newest bases.
    pub last: usize,
    /// The newest base of each of so many hours of which there is one; of days, weeks and months.
    pub hourly: usize,
    /// See there.
    pub daily: usize,
    /// See there.
    pub weekly: usize,
    /// See there.
    pub monthly: usize,
    /// A limit: no base is older, but for those that stay whatever the rules say.
    pub ttl: Option<i64>,
    /// A limit: so many bases are kept at most.
    pub max_bases: Option<usize>,
}

impl Policy {
    /// What becomes of backups of these moments, the newest first; the newest always stays.
    #[must_use]
    pub fn judge(&self, newest_first: &[Moment], now: Moment) -> Vec<Reason> {
        let dated = |at: &Moment| (*at, TimelineId([0; 16]), Revision::default());
        let dated: Vec<_> = newest_first.iter().map(dated).collect();
        of_one_cluster(&dated, &Self { log: None, ..self.clone() }, &BTreeSet::new(), now)
    }

    /// No rule keeps anything by itself: all stays that the limits leave.
    fn is_without_rules(&self) -> bool {
        let counts = [self.last, self.hourly, self.daily, self.weekly, self.monthly];
        self.log.is_none() && self.within.is_none() && counts == [0; 5]
    }
}

/// Why a base stays, or goes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// It stays: it is the newest of its cluster.
    Newest,
    /// It stays: of newer ones something is missing or cut short, and of this one nothing.
    Whole,
    /// It stays: it is the newest that was proven.
    Proven,
    /// It stays: it is the newest of which all was read and found good.
    Read,
    /// It stays: it is the newest of a history that got further than those after it. An etcd that is started on an emptied
    /// directory begins one with next to nothing in it.
    Further,
    /// It stays: it is the newest of a history that the cluster has left within the last week. What was lost with that may not
    /// be missed yet.
    Left,
    /// The snapshot is kept because no later one can be read.
    NewestReadable,
    /// It stays: there is no rule but limits.
    NoRule,
    /// It stays: it is among the last ones.
    Last,
    /// It stays: it is young enough.
    Within,
    /// It stays: the kept log goes on from it.
    Log,
    /// It stays: it is the newest of a period.
    Period {
        /// Hour, day, week or month.
        unit: &'static str,
        /// Its beginning.
        begins: String,
    },
    /// It stays: another one stands for it, from which records were erased, and whoever erased them has
    /// still to remove it. It goes with that one.
    Replaced,
    /// It goes: another one is the same, for two have erased the same at once, or one did so again.
    Twin {
        /// That one's name.
        base: String,
    },
    /// It stays until the next time: enough go at once.
    Postponed,
    /// It goes: nothing keeps it.
    Unkept,
    /// It goes: it is older than the limit.
    TooOld,
    /// It goes: newer ones are as many as the limit.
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

    /// Whether it stays.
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
                "last backup of a timeline that reached a higher revision than all later timelines",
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

/// The bases on which the kept log stands.
pub(crate) type Standing = BTreeSet<(TimelineId, Revision)>;

/// What is known of bases beside what their headers say.
#[derive(Debug, Default)]
pub(crate) struct Known {
    pub standing: Standing,
    /// The histories that clusters are in.
    pub current: BTreeSet<TimelineId>,
    /// Up to where each history can be brought back.
    pub reached: BTreeMap<TimelineId, Revision>,
    /// Names of the newest base of each cluster of which nothing is missing.
    pub whole: BTreeSet<String>,
    /// Of those that verifications have proven, and of those that they have found good at all.
    pub found: [BTreeSet<String>; 2],
}

/// In milliseconds.
const WEEK: i64 = 7 * 24 * 60 * 60 * 1000;

/// A base as rules know it.
type Dated = (Moment, TimelineId, Revision);

/// The places of bases by their clusters, the newest first, where they are listed in the order of time. A cluster that was
/// restored has its newest one in the history that it is in: what the clock said of another one's last base may be later.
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

/// What becomes of each of these bases, by their places; they are listed in the order of time.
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

/// Whether a base is what erasing has made of another one, or the other way round.
pub(crate) fn stands_for(one: &Facts, other: &Facts) -> bool {
    let Facts { id, records, keys, logical_bytes, erased, .. } = *other;
    one.id != id && Facts { id, records, keys, logical_bytes, erased, ..one.clone() } == *other
}

/// Whether nothing but their names tells two bases from each other.
pub(crate) fn is_twin(one: &Facts, other: &Facts) -> bool {
    one.id != other.id && Facts { id: one.id, ..other.clone() } == *one
}

/// Bases of one moment, by their places.
type Twins<'a> = Vec<(usize, &'a Facts)>;

/// Places of bases for which others stand, and of the one of these from which the most was erased.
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

/// What becomes of the bases of these moments, the newest first.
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

/// The places of the bases on which the kept log stands; and of the history of the newest base, which may have come
/// without a log, the newest one that is as old as the log is kept, or else the first one. Of each day within it one stays:
/// once the log before it is not kept any more, it stands on that.
fn stands(
    newest_first: &[Dated],
    policy: &Policy,
    standing: &Standing,
    age: impl Fn(&Moment) -> i64,
) -> BTreeSet<usize> {
    let Some(log) = policy.log else { return BTreeSet::new() };
    let place = |found: Option<(usize, &Dated)>| found.map(|(place, _)| place);
    // Of one revision the newest has the newest users.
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

/// The periods of which a base was kept.
struct Periods {
    /// Unit, how many of it, and those that have one.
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

    /// Why a base of that moment stays; the newest of a period comes first.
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

/// When the period began in which that moment lies, in UTC; weeks begin on Monday.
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

    /// What becomes of bases of these ages, in hours, the newest first.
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
        // Of days that have none, none is counted.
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
        // The second one is the newest of its day: tomorrow the log may stand on it.
        check(&log, &[1, 14, 30, 49, 60], "Newest; Log; Unkept; Log; Unkept");
        // It once went where none was older than the log that is kept.
        check(&log, &[1, 20, 30], "Newest; Log; Log");
        check(&log, &[1], "Newest");
        // A history that a take-over has ended, of which the log is young; and one whose log is not kept.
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
