//! Retention rules for restore points and snapshots.

use crate::Period;
use rekindle_archive::RetentionPolicy;
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;

/// Retention rules. A backup is kept if any rule selects it, unless `maxAge` or `maxBackups`
/// removes it. The newest backup is always kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Retention")]
pub struct Keep {
    /// How far back point-in-time recovery is possible. The change log of this period is kept, with
    /// the base backup that it starts from. Applies only to archives. The default is `7d`, and `0s`
    /// keeps no change log.
    #[serde(rename = "pitrWindow", alias = "log")]
    pub log: Option<Period>,
    /// Keep all backups that are newer than this duration.
    pub within: Option<Period>,
    /// Number of hourly backups to keep: the newest backup of each hour.
    #[serde(default)]
    pub hourly: usize,
    /// Number of daily backups to keep: the newest backup of each day (UTC).
    #[serde(default)]
    pub daily: usize,
    /// Number of weekly backups to keep: the newest backup of each week.
    #[serde(default)]
    pub weekly: usize,
    /// Number of monthly backups to keep: the newest backup of each month.
    #[serde(default)]
    pub monthly: usize,
    /// Number of newest backups to keep.
    #[serde(default)]
    pub last: usize,
    /// Maximum age of a backup. Older backups are deleted, even if another rule selects them.
    pub max_age: Option<Period>,
    /// Maximum age of a backup, in seconds. Use `maxAge` instead.
    pub ttl: Option<u64>,
    /// Maximum number of backups to keep, even if other rules select more.
    pub max_backups: Option<usize>,
}

impl Keep {
    /// The default rules, used if `prune` has none.
    pub(crate) fn usual() -> Self {
        Self {
            log: Some(Period(RetentionPolicy::DEFAULT_PITR_WINDOW)),
            daily: 7,
            weekly: 4,
            monthly: 6,
            ..Self::default()
        }
    }

    /// The period for which an archive with these rules keeps its change log.
    pub fn pitr_window(&self) -> Period {
        self.log.unwrap_or(Period(RetentionPolicy::DEFAULT_PITR_WINDOW))
    }

    /// Whether no rule is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The age limit in seconds, from `maxAge` or `ttl`.
    pub fn max_age_seconds(&self) -> Option<u64> {
        self.max_age.map(|age| age.0.as_secs()).or(self.ttl)
    }

    /// Converts the rules to the archive's retention policy.
    pub fn policy(&self) -> RetentionPolicy {
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        RetentionPolicy {
            pitr_window: self.log.map(|it| ms(it.0)),
            within: self.within.map(|it| ms(it.0)),
            last: self.last,
            hourly: self.hourly,
            daily: self.daily,
            weekly: self.weekly,
            monthly: self.monthly,
            max_age: self.max_age_seconds().map(|seconds| ms(Duration::from_secs(seconds))),
            max_bases: self.max_backups,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_convert_to_a_retention_policy() {
        assert!(Keep::default().is_empty() && !Keep::usual().is_empty());
        let policy = Keep { ttl: Some(3600), ..Keep::default() }.policy();
        assert_eq!(
            policy,
            RetentionPolicy { max_age: Some(3_600_000), ..RetentionPolicy::default() }
        );
        assert_eq!(Keep::usual().policy().pitr_window, Some(7 * 86_400_000));
    }
}
