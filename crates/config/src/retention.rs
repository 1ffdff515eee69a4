//! Describes the effective retention of a configuration.

use crate::schedule::Schedule;
use crate::units::is_dated;
use crate::{Archive, Cluster, Keep, Period, Snapshots};
use std::time::Duration;

/// The effective retention of one archive or snapshot job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveRetention {
    /// The archive or job, such as `archive main`.
    pub subject: String,
    /// Description of the backups that are kept.
    pub summary: String,
    /// Set if a limit shortens the window for point-in-time recovery.
    pub warning: Option<String>,
}

impl Cluster {
    /// The effective retention of each archive and snapshot job.
    pub fn retention(&self) -> Vec<EffectiveRetention> {
        let archives = self.archives.iter().map(archive_retention);
        archives.chain(self.snapshots.iter().map(snapshot_retention)).collect()
    }

    /// Describes each job whose backups expire before it runs again.
    pub(crate) fn short_retention(&self) -> Vec<String> {
        let archives = self.archives.iter().filter_map(|archive| {
            let keep = &archive.prune.as_ref()?.keep;
            // The default window extends `within`, and has no effect on the age limit.
            let log =
                keep.within.map(|_| keep.pitr_window()).or(keep.log.filter(|log| !log.0.is_zero()));
            Some((
                format!("archive {}", archive.name),
                Keep { log, ..keep.clone() },
                self.base_schedule(),
            ))
        });
        let snapshots = self.snapshots.iter();
        let snapshots = snapshots
            .map(|job| (format!("snapshots {}", job.name), job.keep.clone(), &*job.schedule));
        let describe = |(subject, keep, schedule): (String, Keep, &str)| {
            let period = Period(Schedule::parse(schedule, None).ok()?.shortest_interval());
            let age = oldest_kept(&keep).filter(|age| *age < period)?;
            Some(format!(
                "cluster {}: {subject}: backups are kept for only {age}, but the job runs every {period}. All backups except the newest will be deleted. Note that m means minutes, and mo means months",
                self.name
            ))
        };
        archives.chain(snapshots).filter_map(describe).collect()
    }
}

fn archive_retention(archive: &Archive) -> EffectiveRetention {
    let subject = format!("archive {}", archive.name);
    let Some(keep) = archive.prune.as_ref().map(|prune| &prune.keep) else {
        let summary =
            "all backups are kept, because this agent does not prune the archive".to_owned();
        return EffectiveRetention { subject, summary, warning: None };
    };
    let log = Some(keep.pitr_window()).filter(|log| !log.0.is_zero());
    let window = log.map_or("none".to_owned(), |log| log.to_string());
    let kept = describe(keep);
    let summary = format!("point-in-time recovery window: {window}; base backups to keep: {kept}");
    let warning = log.and_then(|log| limit_warning(keep, log));
    EffectiveRetention { subject, summary, warning }
}

/// The age above which the rules keep only the newest backup, if there is one.
fn oldest_kept(keep: &Keep) -> Option<Period> {
    let has_other_rule = [keep.last, keep.hourly, keep.daily, keep.weekly, keep.monthly] != [0; 5];
    let limit = keep.max_age_seconds().map(|seconds| Period(Duration::from_secs(seconds)));
    limit.into_iter().chain(keep.within.max(keep.log).filter(|_| !has_other_rule)).min()
}

/// Warns if `maxAge` or `maxBackups` can delete the base backups that the kept change log starts
/// from.
fn limit_warning(keep: &Keep, log: Period) -> Option<String> {
    let limit = match (keep.max_age_seconds(), keep.max_backups) {
        (Some(age), _) if age < log.0.as_secs() && keep.ttl.is_some() => "ttl",
        (Some(age), _) if age < log.0.as_secs() => "maxAge",
        (_, Some(_)) => "maxBackups",
        _ => return None,
    };
    Some(format!(
        "the retention rule {limit} takes precedence over pitrWindow, so the window for \
         point-in-time recovery may be shorter than {log}"
    ))
}

fn snapshot_retention(job: &Snapshots) -> EffectiveRetention {
    let summary = match job.to.iter().any(|to| is_dated(to)) {
        true => describe(&job.keep),
        false => {
            "only the newest snapshot is kept, because each run overwrites the file".to_owned()
        }
    };
    EffectiveRetention { subject: format!("snapshots {}", job.name), summary, warning: None }
}

/// Describes all rules except `pitrWindow`.
fn describe(keep: &Keep) -> String {
    let counts = [
        (keep.last, "newest"),
        (keep.hourly, "hourly"),
        (keep.daily, "daily"),
        (keep.weekly, "weekly"),
        (keep.monthly, "monthly"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let mut parts: Vec<_> =
        keep.within.iter().map(|age| format!("all from the last {age}")).collect();
    parts.extend(counts.map(|(count, unit)| format!("{count} {unit}")));
    let max_age = keep.max_age_seconds();
    let has_window = keep.log.is_some_and(|log| !log.0.is_zero());
    if parts.is_empty() && (has_window || max_age.is_none() && keep.max_backups.is_none()) {
        let rest = if has_window { "only those that the change log needs" } else { "all" };
        parts.push(rest.to_owned());
    }
    parts
        .extend(max_age.map(|ttl| format!("none older than {}", Period(Duration::from_secs(ttl)))));
    parts.extend(keep.max_backups.map(|count| format!("at most {count}")));
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn rules_that_cut_the_log_window_are_warned_about() {
        let rows = [
            ("", false),
            (", prune: {}", false),
            (", prune: {keep: {log: 3d, daily: 7}}", false),
            (", prune: {keep: {log: 1d, ttl: 864000}}", false),
            (", prune: {keep: {daily: 7}}", false),
            (", prune: {keep: {ttl: 864000}}", false),
            (", prune: {keep: {ttl: 3600}}", true),
            (", prune: {keep: {log: 0s, daily: 7}}", false),
            (", prune: {keep: {log: 7d, ttl: 3600}}", true),
            (", prune: {keep: {log: 7d, maxBackups: 3}}", true),
        ];
        for (prune, warns) in rows {
            let yaml = format!(
                "clusters:\n- {{name: a, endpoints: ['h:1'], archives: [{{place: /a{prune}}}]}}\n"
            );
            let retention = Config::parse(&yaml).unwrap().clusters[0].retention();
            assert_eq!(retention[0].warning.is_some(), warns, "{prune}");
        }
    }
}
