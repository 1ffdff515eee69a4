//! Formats the result of a save.

use super::CheckedSnapshot;
use crate::access::snapshots::LastSnapshot;
use crate::inspect::status::INTACT_MESSAGE;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{self, group_digits};
use rekindle_etcd::digest::Sha256Digest;
use rekindle_protocol::jobs::SnapshotOutput;
use serde::Serialize;
use std::time::Duration;

/// A snapshot that was received and verified.
pub(super) struct SavedSnapshot {
    pub digest: Sha256Digest,
    pub checked: CheckedSnapshot,
    /// File size in bytes.
    pub size: u64,
    pub stream_duration: Duration,
    pub endpoint: String,
    pub role: String,
    pub version: String,
}

impl SavedSnapshot {
    pub(super) fn output(
        &self,
        target: String,
        encrypted: bool,
        previous_kept: Option<String>,
        recommended: Option<LastSnapshot>,
    ) -> Output {
        Output::of(&SnapshotReport { saved: self, target, encrypted, previous_kept, recommended })
    }

    pub(super) fn keys_line(&self) -> String {
        let versions = text::count(self.checked.status.records, "key version");
        match self.checked.status.live_keys {
            Some(keys) => format!("{} ({versions})", group_digits(keys)),
            None => format!("{versions} (a compaction is in progress)"),
        }
    }

    pub(super) fn checker_line(&self) -> String {
        match self.checked.status.report.findings_total {
            0 => INTACT_MESSAGE.to_owned(),
            count => format!(
                "all keys and values are intact, but the database's internal metadata has {}. \
                 The first is: {}",
                text::count(count, "error"),
                self.checked
                    .status
                    .report
                    .findings
                    .first()
                    .map(ToString::to_string)
                    .unwrap_or_default()
            ),
        }
    }
}

/// The result of a save to a snapshot file or object.
struct SnapshotReport<'a> {
    saved: &'a SavedSnapshot,
    target: String,
    encrypted: bool,
    previous_kept: Option<String>,
    recommended: Option<LastSnapshot>,
}

impl Report for SnapshotReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("file", "File"),
        ("revision", "Revision"),
        ("totalKey", "Keys"),
        ("records", "Records"),
        ("totalSize", "Size"),
        ("inUse", "Bytes in use"),
        ("fileSize", "File size"),
        ("sha256", "SHA-256"),
        ("hash", "Hash"),
        ("endpoint", "Endpoint"),
        ("role", "Role"),
        ("etcdVersion", "Etcd version"),
        ("encrypted", "Encrypted"),
        ("previousKept", "Previous kept"),
        ("recommendedFile", "Recommended file"),
        ("recommendedRevision", "Recommended revision"),
    ];

    fn json(&self) -> impl Serialize {
        let saved = self.saved;
        let status = &saved.checked.status;
        SnapshotOutput {
            file: self.target.clone(),
            revision: saved.checked.facts.revision().get(),
            total_key: status.live_keys,
            records: status.records,
            total_size: status.total_size,
            in_use: status.report.usage.in_use_bytes(),
            file_size: saved.size,
            sha256: saved.digest.to_string(),
            hash: status.hash,
            endpoint: saved.endpoint.clone(),
            role: saved.role.clone(),
            etcd_version: saved.version.clone(),
            encrypted: self.encrypted,
            previous_kept: self.previous_kept.clone(),
            recommended_file: self.recommended.as_ref().map(|it| it.location.clone()),
            recommended_revision: self.recommended.as_ref().map(|it| it.revision.get()),
        }
    }

    fn text(&self) -> String {
        let saved = self.saved;
        let status = &saved.checked.status;
        let rate = saved.size as f64 / saved.stream_duration.as_secs_f64().max(1e-9);
        text::key_value_lines(&[
            ("saved", self.target.clone()),
            ("revision", saved.checked.facts.revision().to_string()),
            ("keys", saved.keys_line()),
            (
                "size",
                format!(
                    "{} ({} in use), received at {}/s",
                    text::format_bytes(saved.size),
                    text::format_bytes(status.report.usage.in_use_bytes()),
                    text::format_bytes(rate as u64)
                ),
            ),
            ("SHA-256", format!("{} (verified)", saved.digest)),
            ("hash", format!("{:08x}", status.hash)),
            ("integrity", saved.checker_line()),
            ("etcd", format!("{}, {} {}", saved.version, saved.role, saved.endpoint)),
        ])
    }

    fn simple(&self) -> String {
        format!("Snapshot saved at {}\nServer version {}", self.target, self.saved.version)
    }
}
