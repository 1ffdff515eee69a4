//! Parses the lifecycle rules of a bucket of Google Cloud Storage.

use super::rules::{Due, Lifecycle, Rule, relative_prefix};
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The endings of the names of the objects that restore points need.
const NEEDED_SUFFIXES: [&str; 7] = [".age", ".base", ".files", ".json", ".pack", ".record", ".seg"];

#[derive(Deserialize)]
struct BucketJson {
    /// A response without it is some other document.
    #[serde(rename = "name")]
    _name: IgnoredAny,
    lifecycle: Option<LifecycleJson>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LifecycleJson {
    rule: Vec<RuleJson>,
}

#[derive(Deserialize)]
struct RuleJson {
    action: ActionJson,
    #[serde(default)]
    condition: ConditionJson,
}

#[derive(Deserialize)]
struct ActionJson {
    #[serde(rename = "type")]
    kind: String,
}

/// An object must meet all conditions. Any storage class may be that of an archive.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConditionJson {
    age: u32,
    created_before: Option<Date>,
    matches_prefix: Vec<String>,
    matches_suffix: Vec<String>,
    is_live: Option<bool>,
    num_newer_versions: u32,
    days_since_noncurrent_time: Option<IgnoredAny>,
    noncurrent_time_before: Option<IgnoredAny>,
    days_since_custom_time: Option<IgnoredAny>,
    custom_time_before: Option<IgnoredAny>,
}

impl ConditionJson {
    /// Whether a current object of an archive can meet it. Rekindle sets no custom time.
    fn can_be_met(&self) -> bool {
        let is_needed = |suffix: &String| {
            NEEDED_SUFFIXES.iter().any(|own| own.ends_with(&**suffix) || suffix.ends_with(own))
        };
        self.is_live != Some(false)
            && self.num_newer_versions == 0
            && self.days_since_noncurrent_time.or(self.noncurrent_time_before).is_none()
            && self.days_since_custom_time.or(self.custom_time_before).is_none()
            && (self.matches_suffix.is_empty() || self.matches_suffix.iter().any(is_needed))
    }
}

/// Parses a bucket's resource for the archive whose keys start with `root`.
pub(super) fn parse(json: &[u8], root: &str) -> Lifecycle {
    let Ok(bucket) = serde_json::from_slice::<BucketJson>(json) else {
        return Lifecycle::Unreadable;
    };
    let mut rules = Vec::new();
    for RuleJson { action, mut condition } in bucket.lifecycle.unwrap_or_default().rule {
        if action.kind != "Delete" || !condition.can_be_met() {
            continue;
        }
        if condition.matches_prefix.is_empty() {
            condition.matches_prefix.push(String::new());
        }
        let midnight = |date: Date| Some(date.to_zoned(TimeZone::UTC).ok()?.timestamp());
        let prefixes = condition.matches_prefix.iter().filter_map(|it| relative_prefix(it, root));
        rules.extend(prefixes.map(|prefix| Rule {
            due: Some(Due::AfterDays(condition.age)),
            prefix: prefix.to_owned(),
            created_before: condition.created_before.and_then(midnight),
            ..Rule::default()
        }));
    }
    Lifecycle::Rules(rules)
}

#[cfg(test)]
mod tests {
    use super::super::rules::first_expiry;
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_deletion_of_needed_objects_counts() {
        for (action, condition, want) in [
            ("Delete", json!({"age": 30}), true),
            ("Delete", json!({"age": 30, "isLive": true, "matchesStorageClass": ["A"]}), true),
            ("Delete", json!({"age": 30, "matchesPrefix": ["logs/", "etcd/timelines/"]}), true),
            ("Delete", json!({"age": 30, "matchesSuffix": [".db", "pack"]}), true),
            ("Delete", json!({"createdBefore": "2031-01-01"}), true),
            ("Delete", json!({"createdBefore": "2029-01-01"}), false),
            ("Delete", json!({"age": 30, "matchesPrefix": ["logs/"]}), false),
            ("Delete", json!({"age": 30, "matchesSuffix": [".db"]}), false),
            ("Delete", json!({"age": 30, "isLive": false}), false),
            ("Delete", json!({"numNewerVersions": 2}), false),
            ("Delete", json!({"daysSinceNoncurrentTime": 7}), false),
            ("Delete", json!({"daysSinceCustomTime": 7}), false),
            ("SetStorageClass", json!({"age": 30}), false),
            ("AbortIncompleteMultipartUpload", json!({"age": 1}), false),
        ] {
            let rule = json!({"action": {"type": action}, "condition": condition});
            let bucket = json!({"name": "bucket", "lifecycle": {"rule": [rule]}}).to_string();
            let rules = parse(bucket.as_bytes(), "etcd/").covering_rules();
            let expiry = first_expiry(&rules, &[], "2030-01-01T00:00Z".parse().unwrap());
            assert_eq!(expiry.is_some(), want, "{bucket}");
        }
        assert_eq!(parse(br#"{"name": "bucket"}"#, ""), Lifecycle::Rules(Vec::new()));
        assert_eq!(parse(b"{}", ""), Lifecycle::Unreadable);
    }
}
