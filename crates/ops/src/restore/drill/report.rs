//! Formats the result of a drill.

use super::DrillResults;
use crate::runtime::error::Failure;
use crate::runtime::report::{Field, Report};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::format_time;
use crate::source::{Source, SourceKind};
use rekindle_config::drill_probe::Probe;
use rekindle_etcd::HashKv;
use rekindle_protocol::jobs::{AtRestKey, DrillOutput, ProbeResult};
use serde::Serialize;
use std::path::Path;
use std::time::Duration;

/// The outcome and timings of a drill.
pub(super) struct DrillReport<'a> {
    pub source: &'a Source,
    /// The etcd binary that was started, or from which the started copy was made.
    pub etcd: Option<&'a Path>,
    pub probes: &'a [Probe],
    pub expected_hash: HashKv,
    pub restore_duration: Duration,
    pub results: DrillResults,
    pub at_rest_keys: Vec<AtRestKey>,
    pub total_duration: Duration,
    /// Why the drill failed, if it did.
    pub failure: Option<&'a Failure>,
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
            verdict: self.verdict().to_owned(),
            level: results.level().to_owned(),
            booted,
            etcd: self.etcd.map(|path| path.display().to_string()),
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
        let check_label =
            if results.has_started_etcd { "to start etcd" } else { "to check the restored files" };
        let took = format!(
            "{:.1} s in total ({:.1} s to restore, {:.1} s {check_label})",
            self.total_duration.as_secs_f64(),
            self.restore_duration.as_secs_f64(),
            results.duration.as_secs_f64()
        );
        let mut rows = vec![("verdict", self.summary())];
        if let SourceKind::Base(base) = &self.source.kind {
            let point = format!("revision {} ({})", base.revision(), format_time(base.time()));
            rows.push(("restore point", point));
        }
        rows.extend(self.etcd.map(|path| ("etcd binary", path.display().to_string())));
        if !results.has_started_etcd {
            rows.push(("etcd HashKV", results.describe_witness()));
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
            rows.push(("probe", format!("{}: {}", probe.prefix, text::count(found, "key"))));
        }
        text::key_value_lines(&rows)
    }
}

impl DrillReport<'_> {
    fn verdict(&self) -> &'static str {
        match self.failure {
            None => "OK",
            Some(_) if self.results.hash_matches => "FAILED",
            Some(_) => "CONTRADICTS",
        }
    }

    /// The verdict, followed by the failure or by what was checked.
    fn summary(&self) -> String {
        let verdict = self.verdict();
        if let Some(failure) = self.failure {
            return format!("{verdict}: {}", failure.message);
        }
        let hash = self.expected_hash.hash;
        let revision = group_digits(self.expected_hash.revision.get());
        let compared =
            format!("the restored data matches the backup (HashKV {hash} at revision {revision})");
        if self.results.has_started_etcd {
            return format!("{verdict}: etcd started, and {compared}");
        }
        let limit = if self.results.was_denied {
            "etcd started. Queries were skipped, because the drill could not log in to the restored etcd"
        } else {
            "etcd was not started"
        };
        format!("{verdict}: the restored files are valid, and {compared}. {limit}")
    }
}

impl DrillResults {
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
            None => "not checked (not an error): the original cluster's HashKV was not recorded \
                 for this restore point"
                .to_owned(),
        }
    }
}
