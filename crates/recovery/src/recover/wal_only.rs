//! Entries that are only in a stopped member's WAL. Rekindle replays them. If it cannot replay all,
//! an etcd binary applies them to a copy, or the user must accept the loss of the rest.

use super::Recovery;
use super::source::RecoveryBackup;
use crate::member::{HostReport, ReplayReport, ReplayedDatabase, wal_replay};
use crate::plan::recover::RecoverySource;
use rekindle_ops::error::Failure;
use rekindle_os::exec::find_in_path;
use std::path::PathBuf;

/// WAL entries that the source's database lacks.
#[derive(Clone, Debug)]
pub(super) struct UnappliedWal {
    entries: u64,
    /// Name of the member or backup that the WAL belongs to.
    source_name: String,
    /// What Rekindle cannot apply itself; `None` if it applies all entries.
    rest: Option<Rest>,
    /// The etcd binary that will apply the entries, if one is needed and was found.
    pub etcd: Option<PathBuf>,
}

/// The entries from the first that Rekindle cannot apply.
#[derive(Clone, Debug)]
struct Rest {
    entries: u64,
    reason: String,
}

impl Recovery<'_> {
    /// The unapplied WAL entries of the restore source. `None` if its database is complete.
    pub(super) fn unapplied_wal(
        &self,
        from: RecoverySource,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Option<UnappliedWal> {
        let named = || self.options.data.etcd.clone();
        match from {
            RecoverySource::Restart => None,
            RecoverySource::Host(at) => {
                let host = reports.get(at)?;
                let data = host.data.as_ref()?;
                let etcd = named().or_else(|| host.etcd.clone());
                UnappliedWal::new(&host.name, data.beyond, data.replay.as_ref(), etcd)
            }
            RecoverySource::BackupFacts => {
                let backup = backup?;
                let directory = backup.directory.as_ref()?;
                let etcd = named().or_else(|| find_in_path("etcd".as_ref()));
                // etcd does not start on a corrupt WAL.
                let etcd = etcd.filter(|_| !directory.is_wal_corrupt);
                let replay = directory.replay.as_ref();
                UnappliedWal::new(&backup.name, directory.unapplied_entries, replay, etcd)
            }
        }
    }

    /// Requires `--allow-wal-loss` if entries would be lost. Confirming the plan is not enough,
    /// because a user who passes `--yes` has not read it.
    pub(super) fn ensure_wal_loss_allowed(
        &self,
        unapplied: Option<&UnappliedWal>,
    ) -> Result<(), Failure> {
        match unapplied {
            Some(UnappliedWal { source_name, rest: Some(rest), etcd: None, .. })
                if !self.options.data.allow_wal_loss =>
            {
                Err(Failure::refused(format!(
                    "acknowledged writes could be lost: Rekindle cannot apply the whole WAL of \
                     {source_name} ({}), and found no etcd binary that can",
                    rest.reason
                ))
                .remedy(
                    "if the WAL is intact, add --etcd FILE with an etcd binary of the cluster's \
                     version on that host (from the etcd release or container image). To continue \
                     without the rest of the WAL, add --allow-wal-loss",
                )
                .or_again_with(["--allow-wal-loss"], "recover without the rest of the WAL"))
            }
            _ => Ok(()),
        }
    }

    /// Applies the WAL of a data directory source on this host.
    pub(super) fn replay_source_wal(
        &self,
        backup: &RecoveryBackup,
        unapplied: Option<&UnappliedWal>,
    ) -> Result<Option<ReplayedDatabase>, Failure> {
        let Some((directory, unapplied)) = backup.directory.as_ref().zip(unapplied) else {
            return Ok(None);
        };
        let (wal, etcd) = (directory.wal.as_deref(), unapplied.etcd.as_deref());
        wal_replay::replay(self.context, &directory.path, wal, etcd, self.options.ready_timeout)
            .map(Some)
    }
}

impl UnappliedWal {
    /// `replay` is `None` for a host with an older binary.
    fn new(
        source_name: &str,
        entries: u64,
        replay: Option<&ReplayReport>,
        etcd: Option<PathBuf>,
    ) -> Option<Self> {
        let rest = match replay {
            Some(ReplayReport { not_applied, stop, .. }) => {
                stop.clone().map(|reason| Rest { entries: *not_applied, reason })
            }
            None => Some(Rest { entries, reason: "that host has an older Rekindle".to_owned() }),
        };
        let etcd = etcd.filter(|_| rest.is_some());
        (entries > 0).then(|| Self { entries, source_name: source_name.to_owned(), rest, etcd })
    }

    pub(super) fn text(&self) -> String {
        let Self { entries, source_name, rest, etcd } = self;
        let outcome = match (rest, etcd) {
            (None, _) => "they will be applied".to_owned(),
            (Some(Rest { reason, .. }), Some(etcd)) => {
                format!("{} will apply them to a copy of the data ({reason})", etcd.display())
            }
            (Some(Rest { entries: 0, reason }), None) => format!(
                "they will be applied, but later ones will be lost ({reason}). Add \
                 --allow-wal-loss to accept the loss"
            ),
            (Some(Rest { entries, reason }), None) => format!(
                "{entries} of them will be lost ({reason}). Add --etcd FILE to apply them, or \
                 --allow-wal-loss to accept the loss"
            ),
        };
        format!(
            "  {entries} entries are in the WAL of {source_name} but not in its database: {outcome}\n"
        )
    }
}
