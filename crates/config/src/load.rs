//! Parses a configuration, and reports each error with its key path and line.

use crate::error::ConfigError;
use crate::{Cluster, Config, aliases, validate};
use rekindle_archive::Location;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use std::fmt;
use std::path::PathBuf;

/// Maximum size of a configuration file.
const BYTES_MAX: usize = 4 << 20;
/// Minimum Jaro-Winkler similarity for suggesting a known key in place of an unknown one.
const SIMILARITY_THRESHOLD: f64 = 0.75;
/// Keys that turn on a job that deletes, repairs or needs settings. Without a value, such a key leaves it off.
const OPTIONAL_JOBS: [&str; 5] = ["autoRecovery", "defragment", "heartbeat", "prune", "unattended"];
/// Prefixes of the YAML parser's messages, each with a clearer replacement.
const MESSAGE_REWRITES: [(&str, &str); 8] = [
    ("invalid u", "expected a non-negative integer"),
    ("invalid boolean", "expected true or false"),
    ("expected sequence start", "expected a list, such as [a, b]"),
    ("expected mapping start", "expected a mapping, such as key: value"),
    ("expected string scalar", "expected a string"),
    ("cannot deserialize null", "the value is missing"),
    ("duplicate mapping key: ", "duplicate key: "),
    ("unclosed bracket ", "unclosed bracket: "),
];

impl Config {
    /// Valid settings that are almost certainly not what the user meant. The agent logs them, and they fail
    /// `agent --check --strict`.
    pub fn likely_mistakes(&self) -> Vec<String> {
        let empty = self.empty_jobs.iter().map(|(key, line)| {
            let how = match key.as_str() {
                "autoRecovery" | "heartbeat" | "unattended" => "add its settings".to_owned(),
                _ => format!("write `{key}: {{}}`"),
            };
            format!(
                "line {line}: `{key}:` has no value, so it is turned off. To turn it on, {how}. To keep it off, remove the line"
            )
        });
        empty.chain(self.clusters.iter().flat_map(Cluster::short_retention)).collect()
    }

    /// Rewrites each archive location in its canonical form, so that locations can be compared.
    fn normalize(&mut self) {
        for archive in self.clusters.iter_mut().flat_map(|cluster| &mut cluster.archives) {
            if let Ok(place) = Location::parse(&archive.place) {
                archive.place = place.to_string();
            }
        }
    }

    /// Finds the state directory in a configuration that may be invalid. Falls back to the default
    /// directory.
    pub fn state_dir_from_text(text: &str) -> PathBuf {
        let named = text
            .lines()
            .find_map(|line| line.strip_prefix("stateDir:").or(line.strip_prefix("state:")));
        let named = named.map(|value| value.split(" #").next().unwrap_or(value).trim());
        let named = named.map(|value| value.trim_matches(['"', '\'']));
        named
            .filter(|value| !value.is_empty())
            .map_or_else(crate::defaults::state_dir, PathBuf::from)
    }

    /// Parses and validates a configuration. Secret files and variables are not read.
    ///
    /// # Errors
    /// All validation errors, or the first error if the text cannot be deserialized.
    pub fn parse(text: &str) -> Result<Self, Vec<ConfigError>> {
        if text.len() > BYTES_MAX {
            let message = format!(
                "the configuration file is larger than the limit of {}",
                rekindle_os::text::format_bytes(BYTES_MAX as u64)
            );
            return Err(vec![ConfigError { path: String::new(), line: None, message }]);
        }
        let mut path = String::new();
        let read = serde_saphyr::with_deserializer_from_str(text, |deserializer| {
            serde_path_to_error::deserialize(deserializer).map_err(|error| {
                path = error.path().to_string();
                error.into_inner()
            })
        });
        let mut errors = match read {
            Ok(mut config) => {
                let errors = validate::validate(&config);
                if errors.is_empty() {
                    config.normalize();
                    if let Ok(root) = serde_saphyr::from_str::<Spanned<Node>>(text) {
                        find_empty_jobs(&root.value, &mut config.empty_jobs);
                    }
                    return Ok(config);
                }
                errors
            }
            Err(error) => vec![from_yaml_error(&error, &path)],
        };
        if let Ok(root) = serde_saphyr::from_str::<Spanned<Node>>(text) {
            for fault in &mut errors {
                let (path, line) = locate(&root, &fault.path);
                fault.path = path;
                fault.line = fault.line.or(Some(line));
            }
        }
        Err(errors)
    }
}

/// Converts an error of the YAML parser into a short [`ConfigError`].
fn from_yaml_error(error: &serde_saphyr::Error, path: &str) -> ConfigError {
    let error = error.without_snippet();
    let is_missing = matches!(error, serde_saphyr::Error::SerdeMissingField { .. });
    // A missing key is detected at the end of its mapping, so that line would mislead.
    let line = error.location().filter(|_| !is_missing).map(|location| location.line());
    let message = match error {
        serde_saphyr::Error::SerdeUnknownField { field, expected, .. } => {
            unknown_name_message("key", field, expected)
        }
        serde_saphyr::Error::SerdeUnknownVariant { variant, expected, .. } => {
            unknown_name_message("value", variant, expected)
        }
        serde_saphyr::Error::SerdeMissingField { field, .. } => {
            format!("required key {field} is missing")
        }
        other => {
            // Drop the trailing location, because the fault has its own line number.
            let text = other.to_string();
            let end = text.rfind(" at line ").or_else(|| text.find(" (line "));
            simplify_message(text.get(..end.unwrap_or(text.len())).unwrap_or_default())
        }
    };
    ConfigError { path: path.trim_end_matches(".?").trim_matches('?').to_owned(), line, message }
}

fn simplify_message(text: &str) -> String {
    // serde reports a key that is set under both of its names as a duplicate field.
    let duplicate = text.strip_prefix("duplicate field `").and_then(|rest| rest.split('`').next());
    if let Some(conflict) = duplicate.and_then(aliases::conflict) {
        return conflict;
    }
    let Some((begin, words)) = MESSAGE_REWRITES.iter().find(|(begin, _)| text.starts_with(begin))
    else {
        return text.to_owned();
    };
    let rest = text.strip_prefix(begin).and_then(|rest| rest.split(',').next());
    format!("{words}{}", rest.filter(|_| words.ends_with(' ')).unwrap_or_default())
}

fn unknown_name_message(kind: &str, name: &str, accepted: &[&'static str]) -> String {
    let known = aliases::current_names(accepted);
    let likeness = |other: &str| strsim::jaro_winkler(name, other);
    let nearest = known.iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
    match nearest.filter(|nearest| likeness(nearest) >= SIMILARITY_THRESHOLD) {
        Some(nearest) => format!("unknown {kind} {name}; did you mean {nearest}?"),
        None => format!("unknown {kind} {name}; expected one of: {}", known.join(", ")),
    }
}

/// The structure of a YAML document without its scalar values, for finding line numbers.
enum Node {
    Map(Vec<(String, Spanned<Node>)>),
    List(Vec<Spanned<Node>>),
    Null,
    Other,
}

/// Collects the keys of [`OPTIONAL_JOBS`] that have no value, with their line numbers.
fn find_empty_jobs(node: &Node, found: &mut Vec<(String, u64)>) {
    match node {
        Node::Map(entries) => {
            for (key, child) in entries {
                if matches!(child.value, Node::Null) && OPTIONAL_JOBS.contains(&key.as_str()) {
                    found.push((key.clone(), child.referenced.line()));
                }
                find_empty_jobs(&child.value, found);
            }
        }
        Node::List(items) => items.iter().for_each(|item| find_empty_jobs(&item.value, found)),
        Node::Null | Node::Other => {}
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any YAML value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }
        Ok(Node::Map(entries))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            items.push(item);
        }
        Ok(Node::List(items))
    }

    fn visit_bool<E>(self, _: bool) -> Result<Node, E> {
        Ok(Node::Other)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Node, E> {
        Ok(Node::Other)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Node, E> {
        Ok(Node::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Node, E> {
        Ok(Node::Other)
    }

    fn visit_str<E>(self, _: &str) -> Result<Node, E> {
        Ok(Node::Other)
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }
}

/// Follows a key path through the document. Returns the path as the file spells it (a key may have its earlier name), and
/// the line of the last step that exists.
fn locate(root: &Spanned<Node>, path: &str) -> (String, u64) {
    let (mut at, mut line, mut spelled) = (Some(root), root.referenced.line(), String::new());
    for step in path.split(['.', '[']).filter(|step| !step.is_empty()) {
        let (index, mut name) = (step.strip_suffix(']'), step);
        at = match (at.map(|node| &node.value), index) {
            (Some(Node::Map(entries)), None) => {
                let find = |key: &str| entries.iter().find(|(found, _)| found == key);
                let entry = find(step).or_else(|| find(aliases::earlier_name(step)?));
                name = entry.map_or(step, |(key, _)| key.as_str());
                entry.map(|(_, value)| value)
            }
            (Some(Node::List(items)), Some(index)) => {
                index.parse::<usize>().ok().and_then(|index| items.get(index))
            }
            _ => None,
        };
        line = at.map_or(line, |node| node.referenced.line());
        if index.is_some() {
            spelled.push('[');
        } else if !spelled.is_empty() {
            spelled.push('.');
        }
        spelled.push_str(name);
    }
    (spelled, line)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "\
state: /var/lib/rekindle
clusters:
- name: prod
  endpoints: [https://10.0.0.1:2379]
  cacert: /ca.crt
  archives:
  - place: /backup/etcd
    prune:
      keep: {daily: 7}
  snapshots:
  - name: minutely
    schedule: '@every 1m'
    to: [/backup/snapshot.db]
";

    #[track_caller]
    fn check_refused(from: &str, to: &str, want: &[&str]) {
        assert!(VALID.contains(from), "{from}");
        let errors = Config::parse(&VALID.replacen(from, to, 1)).unwrap_err();
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(errors.len(), want.len(), "{errors:#?}");
        for (fault, start) in errors.iter().zip(want) {
            assert!(fault.starts_with(start), "{fault}\n{start}");
        }
    }

    #[test]
    fn parses_valid_config() {
        let config = Config::parse(VALID).unwrap();
        let cluster = config.cluster(None).unwrap();
        assert_eq!(cluster.archive("/backup/etcd").unwrap().prune.as_ref().unwrap().keep.daily, 7);
        assert_eq!(cluster.capture.flush_interval.to_string(), "5s");
        assert_eq!(cluster.capture.journal.to_string(), "2GiB");
        assert_eq!(config.listen().unwrap(), Some("127.0.0.1:8379".parse().unwrap()));
        assert!(config.cluster(Some("prod")).is_some() && config.cluster(Some("x")).is_none());
    }

    #[test]
    fn an_empty_key_turns_on_only_jobs_that_neither_delete_nor_repair() {
        let parse = |value: &str| {
            let keys =
                ["verify", "drill", "hostFiles"].map(|key| format!("    {key}:{value}\n")).concat();
            let jobs = format!("{keys}    prune:\n  defragment:\n  autoRecovery:\n");
            let text = VALID.replace("    prune:\n      keep: {daily: 7}\n", &jobs);
            Config::parse(&text).unwrap().clusters.remove(0)
        };
        let cluster = parse("");
        assert_eq!(cluster, parse(" {}"));
        assert!(cluster.archives[0].verify.is_some() && cluster.archives[0].prune.is_none());
        assert!(cluster.defragment.is_none() && cluster.auto_recovery.is_none());
    }

    #[test]
    fn empty_jobs_and_short_retention_are_likely_mistakes() {
        let mistakes = |from: &str, to: &str| {
            Config::parse(&VALID.replacen(from, to, 1)).unwrap().likely_mistakes().join("\n")
        };
        assert_eq!(mistakes("    prune:", "    verify: {}\n    prune:"), "");
        let empty = mistakes("  snapshots:", "  defragment: # later\n  snapshots:");
        assert!(empty.contains("`defragment:` has no value"), "{empty}");
        let daily = |rules: &str| {
            let job = format!("'@daily'\n    to: ['/b/%Y%m%dT%H%M%SZ.db']\n    retention: {rules}");
            mistakes("'@every 1m'\n    to: [/backup/snapshot.db]", &job)
        };
        for rules in ["{maxAge: 6m}", "{within: 6m}", "{ttl: 360, last: 9}"] {
            assert!(daily(rules).contains("only 6m, but the job runs every 1d"), "{rules}");
        }
        for rules in ["{maxAge: 6mo}", "{maxAge: 1d}", "{within: 6m, daily: 7}"] {
            assert_eq!(daily(rules), "", "{rules}");
        }
        for rules in ["{daily: 7, maxAge: 6m}", "{pitrWindow: 6m}"] {
            assert!(mistakes("{daily: 7}", rules).contains("archive main"), "{rules}");
        }
    }

    #[test]
    fn unknown_key_suggests_similar_name() {
        let want = "line 5: clusters[0].caCert: unknown key caCert; did you mean cacert?";
        check_refused("cacert", "caCert", &[want]);
        let want = "line 5: clusters[0].xyzzy: unknown key xyzzy; expected one of: name, ";
        let errors = Config::parse(&VALID.replace("cacert", "xyzzy")).unwrap_err();
        assert!(errors[0].to_string().starts_with(want), "{}", errors[0]);
    }

    #[test]
    fn type_error_reports_its_path() {
        let errors = Config::parse(&VALID.replace("daily: 7", "daily: many")).unwrap_err();
        let rendered = errors[0].to_string();
        assert!(
            rendered.starts_with("line 9: clusters[0].archives[0].prune.keep.daily: "),
            "{rendered}"
        );
        let errors = Config::parse(&VALID.replace("- name: prod\n  ", "- ")).unwrap_err();
        assert_eq!(errors[0].to_string(), "line 3: clusters[0]: required key name is missing");
        let errors = Config::parse("clusters: [").unwrap_err();
        assert_eq!((errors.len(), errors[0].line), (1, Some(1)));
        assert_eq!(Config::parse("").unwrap_err().len(), 1);
    }

    #[test]
    fn reports_all_validation_errors_at_once() {
        check_refused(
            "/var/lib/rekindle",
            "rekindle\nlisten: here",
            &[
                "line 2: listen: invalid address \"here\": expected IP:PORT, such as \
                 127.0.0.1:8379, or off",
                "line 1: state: must be an absolute path",
            ],
        );
        let errors = Config::parse(&VALID.replace("@every 1m", "@every x")).unwrap_err();
        let rendered = errors[0].to_string();
        assert!(
            rendered
                .starts_with("line 12: clusters[0].snapshots[0].schedule: invalid duration \"x\""),
            "{rendered}"
        );
        check_refused(
            "[/backup/snapshot.db]",
            "[backup/, /b/x.db]\n    keep: {last: 3, log: 1d}",
            &[
                "line 13: clusters[0].snapshots[0].to[0]: \"backup/\" has no file name",
                "line 13: clusters[0].snapshots[0].to[0]: \"backup/\" must be an absolute path or \
                 a URL",
                "line 14: clusters[0].snapshots[0].keep: retention rules have no effect",
                "line 14: clusters[0].snapshots[0].keep.log: applies only to archives",
            ],
        );
        check_refused(
            "  endpoints: [https://10.0.0.1:2379]\n",
            "  password: x\n  cert: /c\n",
            &[
                "line 3: clusters[0]: no etcd endpoint is configured",
                "line 4: clusters[0].password: password is set, but user is missing",
                "line 3: clusters[0]: `cert` and `key` must be set together",
            ],
        );
        check_refused(
            "{daily: 7}",
            "{}",
            &["line 9: clusters[0].archives[0].prune.keep: no retention rule is set"],
        );
        check_refused(
            "{daily: 7}",
            "{daily: 7}\n  - {place: /backup/etcd, name: other}",
            &["line 10: clusters[0].archives[1].place: archive /backup/etcd is listed twice"],
        );
        check_refused(
            "{daily: 7}",
            "{daily: 7}\n  - place: /backup/other",
            &["line 10: clusters[0].archives[1].name: duplicate name main"],
        );
    }

    #[test]
    fn simplifies_yaml_parser_errors() {
        let check = |from: &str, to: &str, want: &str| {
            assert!(VALID.contains(from), "{from}");
            let errors = Config::parse(&VALID.replacen(from, to, 1)).unwrap_err();
            let rendered = errors[0].to_string();
            assert!(rendered.ends_with(&format!(": {want}")), "{rendered}");
        };
        check("daily: 7", "daily: many", "expected a non-negative integer");
        check("daily: 7", "daily: -1", "expected a non-negative integer");
        check("{daily: 7}", "yes", "expected a mapping, such as key: value");
        check("[/backup/snapshot.db]", "/b", "expected a list, such as [a, b]");
        check("name: prod", "name: [a]", "expected a string");
        check("cacert: /ca.crt", "name: b", "duplicate key: name");
        check("'@every 1m'", "", "the value is missing");
    }

    #[test]
    fn rejects_harmful_settings() {
        let port = "line 4: clusters[0].endpoints[0]: endpoint \"https://10.0.0.1\" has no port";
        check_refused(":2379", "", &[port]);
        let often = "line 10: clusters[0].capture.bases: schedule \"@every 10s\" is too frequent";
        check_refused("  snapshots", "  capture: {bases: '@every 10s'}\n  snapshots", &[often]);
        check_refused(
            "[/backup/snapshot.db]",
            "[/backup/etcd/x.db, /b.db, /b.db, /%Q.db]",
            &[
                "line 13: clusters[0].snapshots[0].to[3]: the date pattern in \"/%Q.db\" always \
                 produces",
                "line 13: clusters[0].snapshots[0].to[0]: the snapshot destination is inside \
                 archive /backup/etcd",
                "line 13: clusters[0].snapshots[0].to[2]: snapshot destination /b.db is listed \
                 twice",
            ],
        );
        check_refused(
            "[/backup/snapshot.db]",
            "[/backup/etcd/, '/b/%H.db']\n    keep: {last: 3}",
            &[
                "line 13: clusters[0].snapshots[0].to[0]: \"/backup/etcd/\" has no file name",
                "line 13: clusters[0].snapshots[0].to[1]: retention rules require a full date",
                "line 13: clusters[0].snapshots[0].to[0]: /backup/etcd/ is an archive",
                "line 13: clusters[0].snapshots[0].to[0]: the snapshot destination is inside \
                 archive /backup/etcd",
            ],
        );
        let paused = "line 10: clusters[0].paused: the reason for the pause is empty";
        check_refused("  snapshots", "  paused: ' '\n  snapshots", &[paused]);
        check_refused(
            "clusters:",
            "alarms: {missedRuns: 0}\nwebhooks: [{url: 'ftp://canary'}]\nheartbeat: {url: 'file:/x'}\nclusters:",
            &[
                "line 2: alarms.missedRuns: must be at least 1",
                "line 3: webhooks[0].url: the URL must start with https:// or http://",
            ],
        );
        check_refused(
            "clusters:",
            "webhooks:\n- {url: 'file:/a', format: pagerduty}\n- {url: 'file:/b', routingKey: canary}\nclusters:",
            &[
                "line 3: webhooks[0]: the pagerduty format requires routingKey",
                "line 4: webhooks[1].routingKey: routingKey requires the pagerduty format",
            ],
        );
        check_refused(
            "clusters:",
            "alarms: {missedRuns: 1001, repeat: 59s}\nheartbeat: {url: 'http://h', every: 0s}\nclusters:",
            &[
                "line 2: alarms.missedRuns: must be at most 1000",
                "line 2: alarms.repeat: must be at least 1m",
                "line 3: heartbeat.every: must be at least 1s",
            ],
        );
        let jitter = "line 13: clusters[0].snapshots[0].jitter: must be shorter than the interval";
        check_refused("'@every 1m'", "'@every 1m'\n    jitter: 60s", &[jitter]);
        let probe = "line 10: clusters[0].archives[0].drill.probes[0]: invalid probe \"=x\"";
        check_refused("{daily: 7}", "{daily: 7}\n    drill: {probes: ['=x']}", &[probe]);
    }

    #[test]
    fn finds_state_dir_in_invalid_config() {
        let check = |text: &str, want: &str| {
            assert_eq!(Config::state_dir_from_text(text), PathBuf::from(want));
        };
        check("listen: off\nstate: '/s' # ours\nclusters: [", "/s");
        check("stateDir: /var/lib/y\n", "/var/lib/y");
        check("state: /var/lib/x\n", "/var/lib/x");
        check("clusters:\n- {state: /no}\n", "/var/lib/rekindle");
    }

    #[test]
    fn normalizes_archive_locations() {
        let config = Config::parse(&VALID.replace("/backup/etcd", "s3://bucket/etcd/")).unwrap();
        assert_eq!(config.clusters[0].archives[0].place, "s3://bucket/etcd");
    }

    #[test]
    fn names_must_be_plain_and_unique() {
        let bad = "line 3: clusters[0].name: invalid name \"Prod_1\"";
        check_refused("name: prod", "name: Prod_1", &[bad]);
    }

    #[test]
    fn errors_and_debug_output_omit_secrets() {
        let text = VALID.replace("  cacert", "  user: root\n  password: canary\n  cacert");
        let config = Config::parse(&text).unwrap();
        assert!(!format!("{config:?}").contains("canary"));
        let bad = text.replace("password: canary", "password: [canary]");
        let errors = Config::parse(&bad).unwrap_err();
        assert!(!errors[0].to_string().contains("canary"), "{}", errors[0]);
    }
}
