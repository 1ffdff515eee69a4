//! Canned command output for the simulated clusters. Also used by the HTTP server's tests.

use super::ChildOutput;
use std::io;

const PREFIXES: &str = r#"{"revision": 5185000, "keys": 120, "bytes": 900000, "levels": [
{"prefix": "/registry/", "depth": 0, "keys": 120, "bytes": 900000},
{"prefix": "/registry/pods/", "depth": 1, "keys": 90, "bytes": 700000},
{"prefix": "/registry/secrets/", "depth": 1, "keys": 29, "bytes": 190000}]}"#;
/// The key `/registry/a<b`, and a key that is not valid UTF-8.
const KEYS: &str = r#"{"kvs": [
{"key": "L3JlZ2lzdHJ5L2E8Yg==", "create_revision": 5000000, "mod_revision": 5184000, "version": 3, "bytes": 10000, "lease": 0},
{"key": "L3JlZ2lzdHJ5L///", "create_revision": 5000000, "mod_revision": 5184001, "version": 1, "bytes": 12, "lease": 0}],
"more": true, "count": 2, "header": {"revision": 5185000}}"#;
const VALUE: &str = "apiVersion: v1
kind: ConfigMap
metadata:
  name: web
  namespace: shop
data:
  colour: green
  note: <b>not bold</b>
";
const HISTORY: &str = r#"{"key": "/registry/configmaps/shop/web", "gaps": [], "otherHistories": [], "versions": [
{"revision": 5000000, "time": "2026-12-01T10:00:00Z", "timeIs": "notAfter", "deleted": false, "version": 1, "changes": []},
{"revision": 5100000, "time": "2026-12-10T10:00:00Z", "timeIs": "seen", "deleted": false, "version": 2,
 "changes": [{"field": "data.colour", "before": "red", "after": "green"}, {"field": "data.size", "before": null, "after": 3}]},
{"revision": 5184000, "time": null, "timeIs": "unknown", "deleted": true}]}"#;
const CHANGES: &str = r#"{"revisions": [5100000, 5185000], "total": {"added": 2, "removed": 1, "changed": 1}, "sums": [
{"added": 2, "removed": 0, "changed": 1, "resource": "configmaps", "namespace": "shop"},
{"added": 0, "removed": 1, "changed": 0, "prefix": "/app/"}],
"keys": [{"key": "/registry/configmaps/shop/web", "change": "changed"}, {"key": "/app/leader", "change": "removed"}]}"#;
const PERIOD: &str = r#"{"changes": [], "gaps": [], "routine": {"leases": 6000}, "groups": [
{"time": "2026-12-10T10:00:00Z", "until": "2026-12-10T10:00:05Z", "writes": 2, "action": "changed",
 "names": "configmaps/web -n shop", "managers": "<script>", "fields": "data.colour"}],
"commands": [["rekindle", "put-back", "/backup@5099999", "--until", "5185000"]]}"#;
const RESTORE: &str = "Restore plan
revision    5,185,000, will be bumped by 1,000,000,000
omitted     6 revisions, 25 s
data dir    /var/lib/rekindle/restored for member restored
";
const RESOLVED: &str = r#"{"point": "5184940.base:5185000", "revision": 5185000, "time": "2026-12-18T10:00:00Z",
"warnings": ["this restore point does not include revision 5185001"]}"#;
const PRUNE: &str = r#"{"removed": 1, "marked": 3, "collected": 0, "unfinished": 0, "hostFiles": 0,
"markedBytes": 4200000, "collectedBytes": 0, "logGoing": [], "restorePoints": [
{"object": "5185000.base", "time": "2026-12-18T10:00:00Z", "revision": 5185000, "stays": true, "reason": "newest backup"},
{"object": "4100000.base", "time": "2026-11-01T10:00:00Z", "revision": 4100000, "stays": false, "reason": "matches no retention rule"}]}"#;

/// Returns the canned output of a command.
///
/// # Errors
/// Fails if the command is not one of the read-only commands that the dashboard may run.
pub fn run(words: &[String]) -> io::Result<ChildOutput> {
    let has = |word: &str| words.iter().any(|it| it == word);
    let stdout = match words.first().map(String::as_str) {
        Some("keys") if has("--tree") => PREFIXES,
        Some("keys") => KEYS,
        Some("get") => VALUE,
        Some("history") if words.iter().any(|it| it.starts_with("--since=")) => PERIOD,
        Some("history") => HISTORY,
        Some("diff") => CHANGES,
        Some("restore") if has("--dry-run") => RESTORE,
        Some("archive") if has("resolve") => RESOLVED,
        Some("archive") if has("prune") && has("--dry-run") => PRUNE,
        _ => return Err(io::Error::other(format!("{words:?}"))),
    };
    Ok(ChildOutput { code: Some(0), stdout: stdout.to_owned(), failure: None, timed_out: false })
}
