//! The result of a salvage, and the names of the Kubernetes objects in it.

use rekindle_etcd::salvage::{AuthOutcome, Checksum, Corruption, Doubt, Report};
use rekindle_etcd::wal::WalCorruption;
use rekindle_k8s::{ObjectKey, Resource};
use serde::Serialize;
use std::sync::LazyLock;

/// The key prefixes of Kubernetes and OpenShift.
const KUBERNETES_PREFIXES: [&str; 3] = ["/registry", "/kubernetes.io", "/openshift.io"];

/// The result of a salvage.
#[derive(Debug)]
pub struct Summary {
    pub(super) source: String,
    /// The snapshot file, if it was written.
    pub(super) output: Option<String>,
    /// The fill sources, in the order of their indexes in the report.
    pub(super) fills: Vec<String>,
    /// The result of verifying the source's SHA-256.
    pub(super) checksum: Checksum,
    /// Whether a restore from the source needs `--skip-hash-check`.
    pub(super) is_db_file: bool,
    /// Where and why reading the WAL stopped early.
    pub(super) wal_corruption: Option<WalCorruption>,
    pub(super) is_data_dir: bool,
    /// The value of `--wal-dir`.
    pub(super) wal_dir: Option<String>,
    /// The signs in the WAL and the raft snapshots that later writes are lost.
    pub(super) end_doubts: Vec<String>,
    pub(super) report: Report,
}

impl Summary {
    /// Whether a restore from the source gives the same data as the output, and any loss is due
    /// to the member's other files.
    pub(super) fn is_restore_equivalent(&self) -> bool {
        let report = &self.report;
        let is_due_to_wal = !self.end_doubts.is_empty()
            && report.missing.is_empty()
            && report.uncertain_counts.keys().all(|doubt| *doubt == Doubt::ChangedInWal)
            && matches!(report.auth, AuthOutcome::Off | AuthOutcome::On);
        (!report.has_loss() || is_due_to_wal)
            && self.checksum != Checksum::Invalid
            && report.corruption == Corruption::default()
            && report.filled.is_empty()
            && report.buckets.is_empty()
            && report.replaced_values == 0
            && report.wal.as_ref().is_none_or(|wal| wal.applied == 0)
    }
}

/// The Kubernetes object that a key names.
#[derive(Serialize)]
pub(super) struct Object {
    /// The kind of a built-in resource; otherwise `RESOURCE.GROUP`, as kubectl accepts it.
    pub kind: String,
    resource: String,
    group: Option<String>,
    pub namespace: Option<String>,
    pub name: String,
}

impl Object {
    pub(super) fn of_key(key: &[u8]) -> Option<Self> {
        static BUILT_IN: LazyLock<Vec<Resource>> = LazyLock::new(|| Resource::built_in().collect());
        let ObjectKey { resource, group, namespace, name } =
            KUBERNETES_PREFIXES.iter().find_map(|prefix| ObjectKey::parse(key, prefix))?;
        let known = BUILT_IN.iter().find(|known| known.plural == resource && known.group == group);
        let kind = match (known, &group) {
            (Some(known), _) => known.kind.clone(),
            (None, Some(group)) => format!("{resource}.{group}"),
            (None, None) => resource.clone(),
        };
        Some(Self { kind, resource, group, namespace, name })
    }
}
