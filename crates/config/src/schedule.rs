//! Job schedules.
//!
//! A schedule is a series of slots. Every agent computes the same slot times, so agents can agree
//! on which of them runs the job for a slot.

use crate::Period;
use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use std::fmt;
use std::time::Duration;

/// Minimum interval of an `@every` schedule.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Number of slots sampled to find the shortest interval. It covers every value of a cron field, and
/// the step to the next cycle. Each job's process samples the schedules of all clusters.
const SAMPLED_SLOTS: usize = 62;

/// A recurring schedule: a fixed interval or a cron expression.
#[derive(Clone, Debug)]
pub struct Schedule(ScheduleKind);

#[derive(Clone, Debug)]
enum ScheduleKind {
    /// Slots are at multiples of this interval since the Unix epoch.
    Every(Duration),
    Cron {
        cron: Box<Cron>,
        zone: TimeZone,
    },
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            ScheduleKind::Every(every) => write!(f, "every {}", Period(*every)),
            ScheduleKind::Cron { cron, zone } => {
                write!(f, "cron \"{}\" ({})", cron.as_str(), zone.iana_name().unwrap_or("UTC"))
            }
        }
    }
}

impl Schedule {
    /// Parses `@every DURATION` or a cron expression: five fields, six with leading seconds, or a
    /// shortcut such as `@daily`. `zone` is an IANA time zone such as `Europe/Berlin`; the default
    /// is UTC.
    ///
    /// # Errors
    /// The schedule or the zone is invalid, or the schedule never fires.
    pub fn parse(text: &str, zone: Option<&str>) -> Result<Self, String> {
        if let Some(every) = text.trim().strip_prefix("@every") {
            let every = crate::parse_duration(every.trim())?;
            if every < INTERVAL_MIN {
                return Err(format!(
                    "schedule \"{text}\" is too frequent: the minimum interval is 1s"
                ));
            }
            return match zone {
                Some(_) => Err(format!(
                    "schedule \"{text}\" cannot have a time zone: remove timeZone, or use a cron \
                     expression"
                )),
                None => Ok(Self(ScheduleKind::Every(every))),
            };
        }
        let parser =
            CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed).build();
        let cron = parser.parse(text).map_err(|parse_error| {
            format!(
                "invalid schedule \"{text}\": {parse_error}; use a cron expression with five fields, or \
                 an interval such as @every 1h"
            )
        })?;
        let zone = match zone {
            None => TimeZone::UTC,
            Some(name) => TimeZone::get(name).map_err(|_| {
                format!("unknown time zone \"{name}\": expected a name such as Europe/Berlin")
            })?,
        };
        let schedule = Self(ScheduleKind::Cron { cron: Box::new(cron), zone });
        match schedule.next(Timestamp::UNIX_EPOCH) {
            Some(_) => Ok(schedule),
            None => Err(format!("schedule \"{text}\" never matches a date")),
        }
    }

    /// The first slot after `after`, or `None` if there are no more slots.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        match &self.0 {
            ScheduleKind::Every(every) => {
                let every = i64::try_from(every.as_millis()).ok()?;
                let slot = after.as_millisecond().div_euclid(every).checked_add(1)?;
                Timestamp::from_millisecond(slot.checked_mul(every)?).ok()
            }
            ScheduleKind::Cron { cron, zone } => {
                let after = after.to_zoned(zone.clone());
                cron.find_next_occurrence(&after, false).ok().map(|next| next.timestamp())
            }
        }
    }

    /// The latest slot in `(after, now]`. Several missed slots therefore cause only one run.
    pub fn latest(&self, after: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let found = match &self.0 {
            ScheduleKind::Every(every) => {
                let every = i64::try_from(every.as_millis()).ok()?;
                let slot = now.as_millisecond().div_euclid(every);
                Timestamp::from_millisecond(slot.checked_mul(every)?).ok()?
            }
            ScheduleKind::Cron { cron, zone } => {
                let now = now.to_zoned(zone.clone());
                cron.find_previous_occurrence(&now, true).ok()?.timestamp()
            }
        };
        (found > after).then_some(found)
    }

    /// The time at which a job becomes overdue: `runs` slots after its last success, plus the time
    /// that this success took after its own slot.
    pub fn overdue_at(&self, succeeded: Timestamp, runs: u32) -> Option<Timestamp> {
        let slots = std::iter::successors(self.next(succeeded), |slot| self.next(*slot));
        let due = slots.take(usize::try_from(runs).unwrap_or(1).max(1)).last()?;
        let own = self.latest(Timestamp::UNIX_EPOCH, succeeded)?;
        due.checked_add(succeeded.duration_since(own)).ok()
    }

    /// The shortest interval between consecutive slots, in a sample of the schedule.
    pub fn shortest_interval(&self) -> Duration {
        let slots =
            std::iter::successors(self.next(Timestamp::UNIX_EPOCH), |slot| self.next(*slot));
        let slots: Vec<_> = slots.take(SAMPLED_SLOTS).collect();
        let between = slots.windows(2).filter_map(|pair| match pair {
            [first, second] => Duration::try_from(second.duration_since(*first)).ok(),
            _ => None,
        });
        between.min().unwrap_or(Duration::MAX)
    }

    /// The interval between the next two slots after `about`.
    pub fn period(&self, about: Timestamp) -> Duration {
        let first = self.next(about);
        let second = first.and_then(|first| self.next(first));
        let between = first.zip(second).map(|(first, second)| second.duration_since(first));
        between.and_then(|it| Duration::try_from(it).ok()).unwrap_or(Duration::MAX)
    }
}

/// The start time of a job's run: up to `jitter` after the slot. The delay depends only on the job
/// name and the slot.
pub fn jittered(slot: Timestamp, job: &str, jitter: Duration) -> Timestamp {
    let ms = u64::try_from(jitter.as_millis()).unwrap_or(u64::MAX);
    // FNV-1a is sufficient, because the hash only spreads start times.
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = job.as_bytes().iter().fold(0xcbf2_9ce4_8422_2325, mix);
    let hash = slot.as_millisecond().to_le_bytes().iter().fold(hash, mix);
    let later = hash.checked_rem(ms).unwrap_or(0);
    let later = SignedDuration::from_millis(i64::try_from(later).unwrap_or(0));
    slot.checked_add(later).unwrap_or(slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_time_is_counted_in_slots() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let schedule = |text| Schedule::parse(text, None).unwrap();
        let hourly = schedule("@hourly");
        let done = at("2026-11-20T10:05:00Z");
        assert_eq!(hourly.overdue_at(done, 2), Some(at("2026-11-20T12:05:00Z")));
        // A job that runs on workdays is not overdue during the weekend.
        let workdays = schedule("0 3 * * 1-5");
        let friday = at("2026-11-20T03:10:00Z");
        assert_eq!(workdays.overdue_at(friday, 2), Some(at("2026-11-24T03:10:00Z")));
        assert_eq!(workdays.overdue_at(friday, 1), Some(at("2026-11-23T03:10:00Z")));
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn slots(schedule: &str, zone: Option<&str>, after: &str, count: usize) -> Vec<String> {
        let schedule = Schedule::parse(schedule, zone).unwrap();
        let mut last = at(after);
        let mut found = Vec::new();
        for _ in 0..count {
            last = schedule.next(last).unwrap();
            found.push(last.to_string());
        }
        found
    }

    #[test]
    fn slots_are_deterministic() {
        let every = slots("@every 15m", None, "2026-11-20T10:07:03Z", 2);
        assert_eq!(every, ["2026-11-20T10:15:00Z", "2026-11-20T10:30:00Z"]);
        let cron = slots("30 2 * * *", None, "2026-11-20T02:30:00Z", 1);
        assert_eq!(cron, ["2026-11-21T02:30:00Z"]);
        let seconds = slots("*/10 * * * * *", None, "2026-11-20T02:30:00Z", 1);
        assert_eq!(seconds, ["2026-11-20T02:30:10Z"]);
        assert_eq!(slots("@daily", None, "2026-11-20T02:30:00Z", 1), ["2026-11-21T00:00:00Z"]);
    }

    /// 02:30 does not exist on the night when daylight saving time starts, and exists twice when it
    /// ends.
    #[test]
    fn nightly_job_runs_once_across_dst_changes() {
        let spring = slots("30 2 * * *", Some("Europe/Berlin"), "2026-03-28T00:00:00Z", 3);
        assert_eq!((&*spring[0], &*spring[2]), ("2026-03-28T01:30:00Z", "2026-03-30T00:30:00Z"));
        let autumn = slots("30 2 * * *", Some("Europe/Berlin"), "2026-10-24T12:00:00Z", 2);
        assert_eq!(autumn, ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]);
    }

    #[test]
    fn only_latest_missed_slot_is_due() {
        let schedule = Schedule::parse("@every 1h", None).unwrap();
        let (before, now) = (at("2026-11-20T01:00:00Z"), at("2026-11-20T10:59:59Z"));
        assert_eq!(schedule.latest(before, now), Some(at("2026-11-20T10:00:00Z")));
        assert_eq!(schedule.latest(at("2026-11-20T10:00:00Z"), now), None);
        let cron = Schedule::parse("0 3 * * *", Some("Asia/Shanghai")).unwrap();
        assert_eq!(cron.latest(before, now), None);
        let before = at("2026-11-10T01:00:00Z");
        let slot = at("2026-11-19T19:00:00Z");
        assert_eq!(cron.latest(before, now), Some(slot));
        // A slot is due from exactly its own time.
        assert_eq!(cron.latest(before, slot), Some(slot));
    }

    #[test]
    fn rejects_invalid_schedules() {
        let parse_error = |text, zone| Schedule::parse(text, zone).unwrap_err();
        assert!(parse_error("", None).contains("invalid schedule"));
        assert!(parse_error("61 * * * *", None).contains("invalid schedule"));
        assert!(parse_error("@every soon", None).contains("invalid duration"));
        assert!(parse_error("@every 10ms", None).contains("too frequent"));
        assert!(parse_error("0 0 30 2 *", None).contains("never matches"));
        assert!(parse_error("0 0 * * *", Some("Mars/Olympus")).contains("unknown time zone"));
        assert!(
            parse_error("@every 1h", Some("Europe/Berlin")).contains("cannot have a time zone")
        );
    }

    #[test]
    fn jitter_is_stable_and_differs_per_job() {
        let slot = at("2026-11-20T10:00:00Z");
        let begins = |job| jittered(slot, job, Duration::from_secs(60));
        assert_eq!(begins("a"), begins("a"));
        assert_ne!(begins("a"), begins("b"));
        let other = jittered(at("2026-11-21T10:00:00Z"), "a", Duration::from_secs(60));
        assert_ne!(
            other.duration_since(at("2026-11-21T10:00:00Z")),
            begins("a").duration_since(slot)
        );
        for job in ["a", "b", "c"] {
            let later = begins(job).duration_since(slot);
            assert!(!later.is_negative() && later < SignedDuration::from_secs(60));
        }
        assert_eq!(jittered(slot, "a", Duration::ZERO), slot);
    }

    #[test]
    fn computes_interval_between_slots() {
        let period = |text| Schedule::parse(text, None).unwrap().period(at("2026-11-20T10:00:00Z"));
        assert_eq!(period("@every 90s"), Duration::from_secs(90));
        assert_eq!(period("0 3 * * *"), Duration::from_secs(86_400));
    }
}
