//! Describes the changes after a restore point, which a restore discards.

use crate::runtime::context::Context;
use crate::runtime::text::{count, format_bytes};
use crate::runtime::time::format_time;
use crate::source::{ArchivePoint, MAX_CHANGE_SCAN_BYTES};
use rekindle_browse::{LaterChange, describe_consequences, is_mostly_deleted};
use rekindle_etcd::{Changed, KeyValue, Revision};
use rekindle_k8s::Decoder;
use rekindle_os::command::ShellCommand;
use std::collections::{BTreeMap, BTreeSet};

/// Resources whose values the description of a Kubernetes restore needs.
const DECODED: [&str; 3] = ["persistentvolumes", "services", "jobs"];

/// A heading and its indented lines. Empty if no key has changed since the restore point.
pub fn describe(context: &Context, point: &ArchivePoint) -> Vec<String> {
    let changed = match point.changed_since() {
        Ok(Some(changed)) if changed.is_empty() => return Vec::new(),
        Ok(Some(changed)) => changed,
        Ok(None) => {
            return vec![format!(
                "the affected keys are not listed, because the change log after this restore \
                 point is larger than {}",
                format_bytes(MAX_CHANGE_SCAN_BYTES)
            )];
        }
        Err(error) => {
            return vec![format!(
                "cannot list the keys that changed after this restore point: {error}"
            )];
        }
    };
    let lines =
        describe_objects(context, point, &changed).unwrap_or_else(|| describe_keys(&changed));
    let heading = format!("compared with revision {}:", changed.to);
    [heading].into_iter().chain(lines.into_iter().map(|line| format!("  {line}"))).collect()
}

fn keys_were(number: usize) -> String {
    format!("{} {}", count(number, "key"), if number == 1 { "was" } else { "were" })
}

fn describe_keys(changed: &Changed) -> Vec<String> {
    let groups = [
        ("created after this restore point and will be lost", &changed.created),
        ("deleted after this restore point and will exist again", &changed.deleted),
    ];
    let line = |(action, keys): (&str, &Vec<Vec<u8>>)| {
        format!("{} {action}: {}", keys_were(keys.len()), super::report::format_key_sample(keys))
    };
    let mut lines: Vec<_> = groups.into_iter().filter(|it| !it.1.is_empty()).map(line).collect();
    if !changed.modified.is_empty() {
        lines.push(format!(
            "{} modified after this restore point and will be reverted",
            keys_were(changed.modified.len())
        ));
    }
    lines
}

/// Returns `None` unless the point is that of a Kubernetes cluster, and objects have changed.
fn describe_objects(
    context: &Context,
    point: &ArchivePoint,
    changed: &Changed,
) -> Option<Vec<String>> {
    let groups = [&changed.created, &changed.deleted, &changed.modified];
    let keys = || groups.into_iter().flatten();
    let decoder = rekindle_etcd::schema::KUBERNETES_PREFIXES
        .iter()
        .map(|prefix| Decoder::new(&String::from_utf8_lossy(prefix)))
        .find(|decoder| point.base.is_kubernetes && keys().any(|key| decoder.key(key).is_some()))?;
    let is_decoded =
        |key: &&Vec<u8>| decoder.key(key).is_some_and(|it| DECODED.contains(&&*it.resource));
    let values = read_values(point, &keys().filter(is_decoded).cloned().collect(), changed.to);
    let kinds = [LaterChange::Created, LaterChange::Deleted, LaterChange::Modified];
    let mut changes = Vec::new();
    for (change, keys) in kinds.into_iter().zip(groups) {
        changes.extend(keys.iter().filter_map(|key| {
            let object = values.get(key).and_then(|value| decoder.decode(key, value, 0).ok());
            Some((change, decoder.key(key)?, object))
        }));
    }
    let mut lines = describe_consequences(&changes);
    if is_mostly_deleted(&changes) {
        let undo = ShellCommand::rekindle("undo")
            .location(point.archive.store().location())
            .flag("--since", format_time(point.time()))
            .arg("--whole-burst");
        lines.push(format!(
            "most of these changes are deletions. To undo only those, without downtime, run `{}`",
            context.shorten(&context.suggest(undo))
        ));
    }
    Some(lines).filter(|lines| !lines.is_empty())
}

/// The value of each key at the restore point, or else its last later one. The values only add
/// detail, so those that cannot be read are left out.
fn read_values(
    point: &ArchivePoint,
    keys: &BTreeSet<Vec<u8>>,
    to: Revision,
) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut values = BTreeMap::new();
    if keys.is_empty() {
        return values;
    }
    let (timelines, from) = ([(point.entry.timeline(), to)], point.revision());
    let _ = point.archive.scan_versions(
        &timelines,
        from,
        |key| keys.contains(key),
        |record, kv, _| {
            if !record.tombstone {
                values.insert(kv.key.to_vec(), kv.value.to_vec());
            }
        },
    );
    let found = point.archive.find_keys(&point.entry, &point.base, point.tail.as_ref(), keys);
    for record in found.unwrap_or_default() {
        let kv = KeyValue::parse(&record.value).unwrap_or_default();
        values.insert(kv.key.to_vec(), kv.value.to_vec());
    }
    values
}
