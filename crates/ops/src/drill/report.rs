//! Formats the result of a drill.

use super::DrillResults;
use crate::report::{Field, Report};
use crate::source::{Source, SourceKind};
use crate::text::{self, group_digits};
use crate::time::format_time;
use rekindle_config::drill_probe::Probe;
use rekindle_etcd::HashKv;
use rekindle_protocol::jobs::{AtRestKey, DrillOutput, ProbeResult};
use serde::Serialize;
use std::time::Duration;

/// The note that marks a drill that ran without an etcd binary.
const NOT_STARTED_NOTE: &str = "etcd was not started";

/// The outcome and timings of a drill.
pub(super) struct DrillReport<'a> {
    pub source: &'a Source,
    pub probes: &'a [Probe],
    pub expected_hash: HashKv,
    pub restore_duration: Duration,
    pub results: DrillResults,
    pub at_rest_keys: Vec<AtRestKey>,
    pub total_duration: Duration,
}

impl Report for DrillReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("verdict", "Verdict"),
        ("level", "Level"),
        ("booted", "Booted"),
        ("source", "Source"),
        ("revision", "Revision"),
        ("hash", "Hash"),
        ("witnessRevision", "Witness revision"),
        ("restoreSeconds", "Restore seconds"),
        ("startSeconds", "Start seconds"),
        ("checkSeconds", "Check seconds"),
        ("seconds", "Seconds"),
    ];
    const COLUMNS: &'static [&'static str] = &["verdict", "revision"];

    fn json(&self) -> impl Serialize {
        let results = &self.results;
        let booted = results.has_started_etcd;
        let seconds = |time: Duration| (time.as_secs_f64() * 1000.0).round() / 1000.0;
        let witness_revision = results.witness.as_ref().map(|entry| entry.facts.last.get());
        let probe_result = |(probe, keys): (&Probe, &i64)| ProbeResult {
            prefix: probe.prefix.clone(),
            least: probe.min_count,
            keys: *keys,
        };
        DrillOutput {
            verdict: results.verdict().to_owned(),
            level: results.level().to_owned(),
            booted,
            source: self.source.path.display().to_string(),
            revision: self.expected_hash.revision.get(),
            hash: self.expected_hash.hash,
            witness_revision: (!booted).then_some(witness_revision),
            restore_seconds: seconds(self.restore_duration),
            start_seconds: booted.then(|| seconds(results.duration)),
            check_seconds: (!booted).then(|| seconds(results.duration)),
            seconds: seconds(self.total_duration),
            at_rest_keys: self.at_rest_keys.clone(),
            writable: results.write_result.as_ref().map(Result::is_ok),
            probes: self.probes.iter().zip(&results.probe_counts).map(probe_result).collect(),
        }
    }

    fn text(&self) -> String {
        let results = &self.results;
        let verdict = results.verdict();
        let hash = self.expected_hash.hash;
        let revision = group_digits(self.expected_hash.revision.get());
        let (summary, check_label) = if results.has_started_etcd {
            (
                format!(
                    "{verdict}: etcd started; expected and actual HashKV were compared (backup: \
                     {hash} at revision {revision})"
                ),
                "to start etcd",
            )
        } else {
            (
                format!(
                    "{verdict}: the restored files are valid; expected and actual HashKV were \
                         compared (backup: {hash} at revision {revision}); {NOT_STARTED_NOTE}"
                ),
                "to check the restored files",
            )
        };
        let took = format!(
            "{:.1} s in total ({:.1} s to restore, {:.1} s {check_label})",
            self.total_duration.as_secs_f64(),
            self.restore_duration.as_secs_f64(),
            results.duration.as_secs_f64()
        );
        let mut rows = vec![("verdict", summary)];
        if let SourceKind::Base(base) = &self.source.kind {
            let point = format!("revision {} ({})", base.revision(), format_time(base.time()));
            rows.push(("restore point", point));
        }
        if !results.has_started_etcd {
            rows.push(("member hash", results.describe_witness()));
        }
        if let Some(write) = &results.write_result {
            rows.push((
                "test write",
                if write.is_ok() { "accepted" } else { "rejected" }.to_owned(),
            ));
        }
        rows.extend(
            self.at_rest_keys.iter().map(|key| ("at-rest key", super::decryption::describe(key))),
        );
        rows.push(("duration", took));
        for (probe, found) in self.probes.iter().zip(&results.probe_counts) {
            rows.push(("probe", format!("{}: {} keys", probe.prefix, group_digits(found))));
        }
        text::key_value_lines(&rows)
    }
}

impl DrillResults {
    fn verdict(&self) -> &'static str {
        if self.hash_matches { "OK" } else { "CONTRADICTS" }
    }

    /// The verification level that this drill established for the restore point.
    fn level(&self) -> &'static str {
        match (self.has_started_etcd, &self.witness) {
            (true, _) => "drilled",
            (false, Some(_)) => "proven",
            (false, None) => "read",
        }
    }

    fn describe_witness(&self) -> String {
        match &self.witness {
            Some(entry) => {
                let (member, revision) = (entry.facts.member, group_digits(entry.facts.last.get()));
                format!("matches the HashKV that member {member} reported at revision {revision}")
            }
            None => {
                "not compared with the cluster: no member hash was recorded for this restore point"
                    .to_owned()
            }
        }
    }
}
