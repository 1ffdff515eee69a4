//! Keeps an agent's slow jobs from running during a test.
//!
//! By default a base backup is due at every full hour, and other jobs at fixed times of the night.
//! Each such schedule is replaced by one whose runs are half a period away from the test's start.
//! The configuration is edited as text, because tests compare and edit that text.

use jiff::{SignedDuration, Timestamp};
use rekindle_config::Config;
use std::fs;
use std::path::Path;

thread_local! {
    /// One time for the whole test, so that a restart or a reload finds the same schedules.
    static START: Timestamp = Timestamp::now();
}

#[derive(Clone, Copy)]
enum Period {
    Hour,
    Day,
    Year,
}

impl Period {
    /// A quoted cron expression with this period, whose last run was half a period before `start`.
    fn far_from(self, start: Timestamp) -> String {
        let (minutes, format) = match self {
            Self::Hour => (30, "'%-M * * * *'"),
            Self::Day => (12 * 60, "'%-M %-H * * *'"),
            Self::Year => (182 * 24 * 60, "'%-M %-H %-d %-m *'"),
        };
        (start - SignedDuration::from_mins(minutes)).strftime(format).to_string()
    }
}

/// The slow schedules that tests and `init` write.
const WRITTEN: [(&str, Period); 6] = [
    ("'@every 1h'", Period::Hour),
    ("'@every 24h'", Period::Day),
    ("'@every 1000h'", Period::Day),
    ("'@daily'", Period::Day),
    ("'41 4 * * *'", Period::Day),
    ("'@yearly'", Period::Year),
];

/// The jobs that have a default schedule, each with the key that replaces it.
const DEFAULTS: [(&str, &str, Period); 6] = [
    ("capture", "baseBackupSchedule", Period::Hour),
    ("hostFiles", "schedule", Period::Hour),
    ("prune", "schedule", Period::Day),
    ("verify", "schedule", Period::Day),
    ("drill", "schedule", Period::Day),
    ("defragment", "schedule", Period::Day),
];

/// Postpones the slow jobs of a configuration file. It finds those in YAML's flow style, and those of `init`.
pub fn postpone_in(path: &Path) {
    let text = fs::read_to_string(path).unwrap();
    let postponed = postpone(&text, START.with(|start| *start));
    if postponed != text {
        fs::write(path, postponed).unwrap();
    }
}

fn postpone(config: &str, start: Timestamp) -> String {
    let mut text: String = config.split_inclusive("\n- ").map(with_capture_key).collect();

    for (schedule, period) in WRITTEN {
        text = text.replace(schedule, &period.far_from(start));
    }
    for (job, key, period) in DEFAULTS {
        text = with_schedule(&text, job, &format!("{key}: {}", period.far_from(start)));
    }

    // `init` writes this job in block style.
    let prune =
        format!("prune:\n      schedule: {}\n      retention:", Period::Day.far_from(start));
    text = text.replace("prune:\n      retention:", &prune);

    // `auto` runs at night, so it gets a time zone in which it is afternoon.
    let hours_west = (start.as_second() / 3600 - 2).rem_euclid(24) - 12;
    let auto = "baseBackupSchedule: auto";
    text.replace(&format!("{auto}}}"), &format!("{auto}, timeZone: Etc/GMT{hours_west:+}}}"))
}

/// A cluster with an archive takes base backups even without the key `capture`.
fn with_capture_key(cluster: &str) -> String {
    if cluster.contains("\n  capture:") {
        return cluster.to_owned();
    }
    cluster.replace("\n  archives:", "\n  capture: {}\n  archives:")
}

/// Adds the entry `schedule` to each mapping of `job` that has none.
fn with_schedule(config: &str, job: &str, schedule: &str) -> String {
    let opening = format!("{job}: {{");
    let mut parts = config.split(&opening);
    let mut text = parts.next().unwrap_or_default().to_owned();

    for rest in parts {
        let entries = until_closing_brace(rest);
        text += &opening;
        if !entries.contains("chedule:") && !entries.contains("bases:") {
            text += schedule;
            text += if entries.is_empty() { "" } else { ", " };
        }
        text += rest;
    }
    text
}

/// The text before the first closing brace that has no opening one.
fn until_closing_brace(text: &str) -> &str {
    let mut depth = 0;
    let end = text.find(|character| {
        depth += i32::from(character == '{') - i32::from(character == '}');
        depth < 0
    });
    &text[..end.unwrap_or(text.len())]
}

#[test]
fn no_slow_job_is_due_near_the_start_of_a_test() {
    const MARGIN: SignedDuration = SignedDuration::from_mins(25);
    let config = "clusters:
- name: defaults
  endpoints: ['a:1']
  archives: [{url: /a, prune: {keep: {daily: 7}}, verify: {}, drill: {}, hostFiles: {paths: [/etc]}}]
  defragment: {}
- name: written
  endpoints: ['b:1']
  archives:
  - url: /b
    prune:
      retention: {daily: 7}
    verify: {schedule: '@yearly'}
    drill: {schedule: '@daily'}
  capture: {baseBackupSchedule: auto}
";
    let new_year: Timestamp = "2027-01-01T00:00:00Z".parse().unwrap();

    for minutes in (-1..24 * 60).step_by(19) {
        let start = new_year + SignedDuration::from_mins(minutes);
        let text = postpone(config, start);
        assert_eq!(postpone(&text, start), text);

        let clusters = Config::parse(&text).unwrap().clusters;
        for job in clusters.iter().flat_map(|it| rekindle_agent::jobs::jobs_of(it).unwrap()) {
            let slot = job.schedule.latest(start - MARGIN, start + MARGIN);
            assert_eq!(slot, None, "{} at {start}", job.name);
        }
    }
}
