//! The earlier names of renamed configuration keys. They stay valid, but only the current names are documented and suggested.

use serde_json::{Value, json};

/// A key that has two names. The field's `serde` attribute declares the same pair.
pub(super) struct Alias {
    /// Name of the enclosing type in the JSON schema.
    pub section: &'static str,
    /// The documented name.
    pub current: &'static str,
    /// The earlier name.
    pub earlier: &'static str,
}

const fn key(section: &'static str, current: &'static str, earlier: &'static str) -> Alias {
    Alias { section, current, earlier }
}

/// All renamed keys. A current name has the same earlier name in every section.
pub(super) const ALIASES: &[Alias] = &[
    key("Config", "stateDir", "state"),
    key("Config", "alerts", "alarms"),
    key("Config", "jobHistoryRetention", "keepRecords"),
    key("Http", "allowedHosts", "hosts"),
    key("Cluster", "healthCheck", "check"),
    key("Cluster", "autoRecovery", "unattended"),
    key("HealthCheck", "interval", "every"),
    key("HealthCheck", "failureThreshold", "failsAfter"),
    key("HealthCheck", "successThreshold", "wellAfter"),
    key("HealthCheck", "autoRepair", "repair"),
    key("Archive", "url", "place"),
    key("Archive", "storage", "store"),
    key("Archive", "identityFiles", "identities"),
    key("Storage", "cacert", "ca"),
    key("Storage", "env", "variables"),
    key("Capture", "baseBackupSchedule", "bases"),
    key("Capture", "hashCheckInterval", "witnessInterval"),
    key("Snapshots", "destinations", "to"),
    key("Snapshots", "storage", "store"),
    key("Snapshots", "retention", "keep"),
    key("Retention", "pitrWindow", "log"),
    key("Retention", "maxAge", "ttl"),
    key("Prune", "retention", "keep"),
    key("Drill", "maxDuration", "within"),
    key("AutoRecovery", "leaderlessTimeout", "after"),
    key("AutoRecovery", "bootGracePeriod", "afterBoot"),
    key("AutoRecovery", "coordinationTimeout", "within"),
    key("Alerts", "maxLag", "behind"),
    key("Alerts", "certExpiryWarning", "expiry"),
    key("Alerts", "repeatInterval", "repeat"),
    key("Heartbeat", "interval", "every"),
];

/// The earlier name of a key, if the key was renamed.
pub(super) fn earlier_name(current: &str) -> Option<&'static str> {
    ALIASES.iter().find(|alias| alias.current == current).map(|alias| alias.earlier)
}

/// Removes the earlier names from the names that one section accepts.
pub(super) fn current_names(accepted: &[&'static str]) -> Vec<&'static str> {
    let is_earlier = |name: &str| {
        accepted.iter().any(|other| earlier_name(other) == Some(name)) || name == "seeSecrets"
    };
    accepted.iter().copied().filter(|name| !is_earlier(name)).collect()
}

/// The error for a key that is set under both of its names.
pub(super) fn conflict(current: &str) -> Option<String> {
    let earlier = earlier_name(current)?;
    Some(format!("{current} and {earlier} are two names for the same setting: remove {earlier}"))
}

/// Adds the earlier names to the JSON schema as deprecated keys, so that editors accept existing files.
pub(super) fn add_to_schema(schema: &mut Value) {
    for Alias { section, current, earlier } in ALIASES {
        let pointer =
            if *section == "Config" { String::new() } else { format!("/$defs/{section}") };
        if let Some(section) = schema.pointer_mut(&pointer) {
            add_key(section, current, earlier);
        }
    }
    if let Some(Value::Array(roles)) = schema.pointer_mut("/$defs/Role/oneOf") {
        let description = "Earlier name of `readSecrets`.";
        roles.push(json!({
            "type": "string", "const": "seeSecrets", "description": description, "deprecated": true,
        }));
    }
}

fn add_key(section: &mut Value, current: &str, earlier: &str) {
    let Some(Value::Object(keys)) = section.get_mut("properties") else { return };
    let Some(mut copy) = keys.get(current).and_then(Value::as_object).cloned() else { return };
    copy.insert("description".to_owned(), format!("Earlier name of `{current}`.").into());
    // `ttl` already has an entry, because its type differs from that of `maxAge`.
    if let Value::Object(entry) = keys.entry(earlier).or_insert(copy.into()) {
        entry.insert("deprecated".to_owned(), true.into());
    }
    let Some(Value::Array(required)) = section.get_mut("required") else { return };
    let Some(index) = required.iter().position(|name| name == current) else { return };
    required.remove(index);
    // No section has more than one required key that was renamed.
    if let Value::Object(section) = section {
        let either = json!([{"required": [current]}, {"required": [earlier]}]);
        section.insert("oneOf".to_owned(), either);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, schema};

    const CURRENT: &str = "stateDir: /s
alerts: {maxLag: 1m, certExpiryWarning: 2d, repeatInterval: 3h}
jobHistoryRetention: 4d
heartbeat: {url: 'http://h', interval: 5s}
http: {allowedHosts: [a], access: [{name: a, token: 'file:/t', roles: [readSecrets]}]}
clusters:
- name: a
  manifest: /m
  healthCheck: {interval: 6s, failureThreshold: 7, successThreshold: 8, autoRepair: true}
  autoRecovery: {signingKey: /k, hosts: [], leaderlessTimeout: 9s, bootGracePeriod: 10s, coordinationTimeout: 11s}
  capture: {baseBackupSchedule: '@daily', hashCheckInterval: 12s}
  archives:
  - url: /a
    storage: {cacert: /ca, env: {A: b}}
    identityFiles: [/i]
    prune: {retention: {pitrWindow: 13d}}
    drill: {maxDuration: 14s}
  snapshots:
  - {name: s, schedule: '@daily', destinations: ['/b/%F.db'], storage: {region: r}, retention: {last: 3}}
";

    fn first_error(text: &str) -> String {
        Config::parse(text).unwrap_err()[0].to_string()
    }

    #[test]
    fn earlier_names_parse_identically() {
        let mut earlier = CURRENT.replace("readSecrets", "seeSecrets");
        for alias in ALIASES.iter().filter(|alias| alias.current != "maxAge") {
            assert!(CURRENT.contains(&format!("{}:", alias.current)), "{}", alias.current);
            earlier =
                earlier.replace(&format!("{}:", alias.current), &format!("{}:", alias.earlier));
        }
        let earlier = earlier.replace("heartbeat: {place", "heartbeat: {url");
        assert_eq!(Config::parse(&earlier).unwrap(), Config::parse(CURRENT).unwrap());
    }

    #[test]
    fn max_age_is_a_duration_and_ttl_is_seconds() {
        for rule in ["maxAge: 2h", "ttl: 7200"] {
            let config = Config::parse(&CURRENT.replace("last: 3", rule)).unwrap();
            assert_eq!(config.clusters[0].snapshots[0].keep.policy().max_age, Some(7_200_000));
        }
    }

    #[test]
    fn both_names_together_are_refused() {
        for (from, to, current) in [
            ("- url: /a", "- url: /a\n    place: /b", "url"),
            ("stateDir: /s", "state: /t\nstateDir: /s", "stateDir"),
            ("last: 3", "maxAge: 1d, ttl: 5", "maxAge"),
        ] {
            let error = first_error(&CURRENT.replace(from, to));
            assert!(error.ends_with(&conflict(current).unwrap()), "{error}");
        }
    }

    #[test]
    fn errors_use_the_spelling_of_the_file_and_suggest_current_names() {
        let error = first_error(&CURRENT.replace("{interval: 6s", "{interval: 0s"));
        assert!(error.starts_with("line 9: clusters[0].healthCheck.interval: "), "{error}");
        let error =
            first_error(&CURRENT.replace("healthCheck: {interval: 6s", "check: {every: 0s"));
        assert!(error.starts_with("line 9: clusters[0].check.every: "), "{error}");
        let error = first_error(&CURRENT.replace("identityFiles", "xyzzy"));
        assert!(error.contains("identityFiles") && !error.contains("place"), "{error}");
    }

    #[test]
    fn the_schema_accepts_earlier_names() {
        let schema = schema();
        for Alias { section, current, earlier } in ALIASES {
            let section = if *section == "Config" { &schema } else { &schema["$defs"][section] };
            assert_eq!(section["properties"][earlier]["deprecated"], true, "{earlier}");
            let required = section["required"].as_array();
            assert!(required.is_none_or(|names| !names.contains(&json!(current))), "{current}");
        }
    }
}
