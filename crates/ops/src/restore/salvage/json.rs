//! The result of a salvage for programs.

use super::summary::{Object, Summary};
use crate::inspect::browse::render::base64;
use rekindle_etcd::Revision;
use rekindle_etcd::salvage::{AuthOutcome, Doubt, Origin, Revisions, UncertainKey};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Document<'a> {
    #[serde(flatten)]
    rest: Value,
    /// As a [`Value`], this list could take hundreds of megabytes.
    #[serde(serialize_with = "serialize_keys")]
    uncertain_keys: &'a [UncertainKey],
}

impl Summary {
    /// The output of `-w json`.
    pub(super) fn document(&self) -> impl Serialize {
        let report = &self.report;
        let filled = report
            .filled
            .iter()
            .map(|(range, origin)| self.with_origin(range_json(range), Some(*origin)));
        let buckets = report.buckets.iter().map(|bucket| {
            self.with_origin(json!({"name": bucket.name, "loss": bucket.is_loss}), bucket.origin)
        });
        let counts = report.uncertain_counts.iter();
        let counts = counts.map(|(doubt, count)| (doubt_name(*doubt).to_owned(), json!(count)));
        let wal = report.wal.as_ref().map(|wal| {
            let first = wal.first_not_applied;
            let corruption = self.wal_corruption.as_ref();
            json!({
                "applied": wal.applied,
                "notApplied": wal.not_applied,
                "firstNotApplied": first.map(|(index, _)| index.0),
                "firstNotAppliedReason": first.map(|(_, reason)| reason),
                "corruption": corruption.map(ToString::to_string),
                "lastReadIndex": corruption.map(|corruption| corruption.last_read.0),
                "lastSeenIndex": corruption.and_then(|corruption| Some(corruption.last_seen?.0)),
            })
        });
        let rest = json!({
            "source": self.source,
            "output": self.output,
            "hasLoss": report.has_loss(),
            "revision": report.revision.get(),
            "compactRevision": report.compact_revision.map(Revision::get),
            "keys": report.keys,
            "keyVersions": report.records,
            "corruption": {
                "metaPages": report.corruption.meta_pages,
                "rootLost": report.corruption.is_root_lost,
                "treePages": report.corruption.tree_pages,
                "truncatedPages": report.corruption.truncated_pages,
            },
            "filled": filled.collect::<Value>(),
            "missing": report.missing.iter().map(range_json).collect::<Value>(),
            "endUncertain": report.is_end_uncertain,
            "endUncertainReasons": self.end_doubts,
            "uncertainKeyCounts": counts.collect::<Map<_, _>>(),
            "missingKeys": report.missing_keys,
            "replacedValues": report.replaced_values,
            "uncheckedValues": report.unchecked_values,
            "checksumMismatch": report.has_unexplained_checksum,
            "buckets": buckets.collect::<Value>(),
            "auth": auth_name(report.auth),
            "unknownLeases": report.unknown_leases,
            "wal": wal,
        });
        Document { rest, uncertain_keys: &report.uncertain_keys }
    }

    fn with_origin(&self, mut object: Value, origin: Option<Origin>) -> Value {
        object["origin"] = json!(origin.map(|origin| match origin {
            Origin::Tree => "tree",
            Origin::OlderTree => "older-tree",
            Origin::Fill(_) => "fill-from",
            Origin::UnreachablePages => "unreachable-pages",
            Origin::Wal => "wal",
        }));
        if let Some(Origin::Fill(index)) = origin {
            object["source"] = json!(self.fills.get(index));
        }
        object
    }
}

fn range_json(range: &Revisions) -> Value {
    json!({"first": range.first.get(), "last": range.last.get()})
}

fn serialize_keys<S: Serializer>(keys: &[UncertainKey], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(keys.iter().map(|uncertain| {
        let mut entry = match std::str::from_utf8(&uncertain.key) {
            Ok(text) => json!({"key": text}),
            Err(_) => json!({"keyBase64": base64(&uncertain.key)}),
        };
        entry["modRevision"] = json!(uncertain.revision.map(Revision::get));
        entry["reason"] = json!(doubt_name(uncertain.doubt));
        if let Some(object) = Object::of_key(&uncertain.key) {
            entry["object"] = json!(object);
        }
        entry
    }))
}

fn doubt_name(doubt: Doubt) -> &'static str {
    match doubt {
        Doubt::CorruptValue => "corrupt-value",
        Doubt::MaybeDeleted => "maybe-deleted",
        Doubt::ChangedInWal => "changed-in-wal",
        Doubt::MaybeOutdated => "maybe-outdated",
    }
}

pub(super) fn auth_name(auth: AuthOutcome) -> &'static str {
    match auth {
        AuthOutcome::Off => "off",
        AuthOutcome::On => "on",
        AuthOutcome::OnIncomplete => "on-incomplete",
        AuthOutcome::TurnedOff => "turned-off",
        AuthOutcome::Unknown => "unknown",
    }
}
