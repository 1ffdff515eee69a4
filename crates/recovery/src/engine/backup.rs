//! A backup that a cluster can be restored from, and the options with which it is restored.

use super::RecoverOptions;
use super::goal::FROM_KEPT;
use super::world::{DataCopy, Host};
use crate::member::copies::{Origin, RestoredCopy};
use crate::member::{BackupLabel, HostReport, ReplayReport, VoterSets, VotersAt};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::MemberEvidence;
use rekindle_etcd::restore::DEFAULT_QUOTA;
use rekindle_ops::restore::data_dir::quota::parse_setting;
use rekindle_ops::restore::data_dir::{Original, RestoreOptions};
use rekindle_ops::source::{Omissions, Source, WalFault};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

/// A restore source, with the options that restore it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backup {
    pub name: BackupLabel,
    pub revision: i64,
    /// The cluster ID. Only an archive has one.
    pub cluster: Option<u64>,
    /// The highest revision known to the source, and to its archive or else to this host's.
    pub highest_revision: i64,
    /// Whether the user selected this exact source, so that it takes precedence over the hosts'
    /// data.
    pub is_explicit: bool,
    /// An upper bound of the restored database's size in bytes, or 0 if that is unknown.
    pub size_max: u64,
    /// Whether the data is that of Kubernetes, if that is known.
    pub is_kubernetes: Option<bool>,
    /// Why this host's API server could not decrypt the data, and which key it needs.
    pub missing_key: Option<String>,
    /// The data that a restore of this backup would lack. The planner judges the WAL itself.
    pub omissions: Omissions,
    /// What shows the etcd version that wrote the data.
    pub marks: rekindle_etcd::Marks,
    /// Whether the backup was made from a member's corrupt data.
    pub is_salvaged: bool,
    /// Time of the restore point. Only an archive has one.
    pub time: Option<Moment>,
    /// Later changes in the archive. `None` if there are too many to scan, or if the source is not
    /// an archive.
    pub later_changes: Vec<String>,
    /// The options that select this backup. They have no source if there is a `file`.
    pub restore: RestoreOptions,
    /// The voters at the restore point, and at the archive's newest base backup.
    pub voters: Vec<VotersAt>,
    /// The original, if a copy is restored. Its members are then not among `voters`.
    pub original: Option<Original>,
    /// The local file with the data, unless the source is an archive.
    pub file: Option<PathBuf>,
    /// The data directory that contains `file`, if the source is a data directory.
    pub directory: Option<SourceDataDir>,
    /// Keeps `file` readable. It has no other path if it was unpacked, downloaded or fetched.
    pub _open_file: Option<Arc<File>>,
    /// The opened restore point, if the source is an archive.
    pub point: Option<Arc<Source>>,
    /// The host that has the data, if the backup is a copy that an earlier recovery has kept.
    pub kept: Option<(Host, RestoredCopy)>,
}

/// A stopped member's data directory, such as one that a fence moved aside.
#[derive(Clone, Debug)]
pub(crate) struct SourceDataDir {
    pub path: PathBuf,
    pub wal: Option<PathBuf>,
    /// Number of WAL entries that are not in the database.
    pub unapplied_entries: u64,
    /// What a replay without etcd achieves on them.
    pub replay: Option<ReplayReport>,
    /// The fault of the WAL, if it may have destroyed writes that the database lacks.
    pub wal_loss: Option<WalFault>,
    pub evidence: MemberEvidence,
    /// The etcd binary in this host's PATH.
    pub etcd: Option<PathBuf>,
}

impl Backup {
    pub(crate) fn new(name: String, revision: i64) -> Self {
        let name = BackupLabel::new(name);
        Self { name, revision, highest_revision: revision, ..Self::default() }
    }

    /// A host's copy, in the place of its source. It has the source's revision, and not its own bumped one.
    pub(super) fn of_kept(host: &Host, copy: &RestoredCopy) -> Self {
        let Origin { label, revision, .. } = &copy.origin;
        let voters = VoterSets { likely: copy.voters.clone(), ..VoterSets::default() };
        Self {
            cluster: copy.origin.cluster(),
            voters: vec![VotersAt { revision: *revision, voters }],
            kept: Some((host.clone(), copy.clone())),
            ..Self::new(format!("the kept copy of {label}"), *revision)
        }
    }

    /// What a host stores with the data that it has restored from this backup.
    pub(super) fn origin(&self) -> Origin {
        if let Some((_, copy)) = &self.kept {
            return copy.origin.clone();
        }
        let location = self.exact_point().unwrap_or_else(|| self.name.to_string());
        let of_archive = self.cluster.map(|id| MemberEvidence::of_status(id, self.revision));
        Origin {
            label: self.name.to_string(),
            revision: self.revision,
            member: None,
            // The source of a salvage is corrupt.
            location: (!self.is_salvaged).then_some(location),
            evidence: self.directory.as_ref().map(|it| it.evidence.clone()).or(of_archive),
        }
    }

    /// The place from which the backup's history is read.
    pub(super) fn data_copy(&self) -> DataCopy<'_> {
        match &self.kept {
            Some((host, copy)) => DataCopy::Kept(host, &copy.path),
            None => DataCopy::Backup(self),
        }
    }

    /// The value of `--from` that chooses this backup.
    pub(super) fn choice(&self) -> &'static str {
        if self.kept.is_some() { FROM_KEPT } else { "backup" }
    }

    /// The `ARCHIVE@POINT` that selects this restore point, even if another history has its revision.
    pub(super) fn exact_point(&self) -> Option<String> {
        let source = self.restore.source.as_ref()?.display();
        let point = &self.restore.point;
        Some(match point.timeline.as_ref().zip(point.moment.to_revision.as_ref()) {
            Some((timeline, revision)) => format!("{source}@{timeline}:{revision}"),
            None => source.to_string(),
        })
    }

    pub(crate) fn is_archive(&self) -> bool {
        self.file.is_none() && self.kept.is_none()
    }

    /// Makes `options` name exactly this backup, whatever reaches its archive later. Unless the user
    /// chose it, newer data on a host still takes precedence.
    pub(super) fn pin(&self, options: &mut RecoverOptions) {
        if self.is_explicit {
            options.data.from = Some("backup".to_owned());
        }
        options.data.unless_newer = options.data.from.is_none();
        if self.is_archive() {
            options.source.clone_from(&self.restore.source);
            options.point = self.restore.point.clone();
            options.store = self.restore.store.clone();
        }
    }

    /// The options that restore this backup with the compaction and the quota that the user asked for.
    pub(crate) fn restore_options(&self, options: &RecoverOptions) -> RestoreOptions {
        let mut restore = self.restore.clone();
        restore.copy = options.copy;
        restore.revisions.compact = options.compact;
        restore.revisions.bump_revision = options.bump_revision;
        restore.revisions.mark_compacted = options.mark_compacted;
        restore.checks.quota_backend_bytes = options.quota_backend_bytes;
        restore
    }

    /// The options that read the archive once for all hosts, within the smallest of their quotas.
    pub(super) fn transfer_options<'a>(
        &self,
        options: &RecoverOptions,
        hosts: impl Iterator<Item = &'a HostReport>,
    ) -> RestoreOptions {
        let mut restore = self.restore_options(options);
        let given = restore.checks.quota_backend_bytes;
        let quota = |report: &HostReport| {
            let Some(flags) = &report.flags else { return given };
            let own = flags.get("quota-backend-bytes").and_then(|text| parse_setting(text));
            own.or(given).or(Some(DEFAULT_QUOTA))
        };
        restore.checks.quota_backend_bytes = hosts.filter_map(quota).min();
        restore.spool = options.spool.clone();
        restore
    }
}
