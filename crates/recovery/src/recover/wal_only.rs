//! Entries that are only in a stopped member's WAL. An etcd binary applies them to a copy, or the
//! user must accept their loss.

use super::Recovery;
use super::source::RecoveryBackup;
use crate::member::HostReport;
use crate::plan::recover::RecoverySource;
use rekindle_ops::error::Failure;
use rekindle_os::exec::find_in_path;
use std::path::PathBuf;

/// WAL entries that the source's database lacks.
#[derive(Clone, Debug)]
pub(super) struct UnappliedWal {
    pub entries: u64,
    /// Name of the member or backup that the WAL belongs to.
    source_name: String,
    /// The etcd binary that will apply the entries, if one was found.
    pub etcd: Option<PathBuf>,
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
        let unapplied = match from {
            RecoverySource::Restart => return None,
            RecoverySource::Host(at) => {
                let host = reports.get(at)?;
                let entries = host.data.as_ref()?.beyond;
                let etcd = named().or_else(|| host.etcd.clone());
                UnappliedWal { entries, source_name: host.name.clone(), etcd }
            }
            RecoverySource::BackupFacts => {
                let backup = backup?;
                let entries = backup.directory.as_ref()?.unapplied_entries;
                let etcd = named().or_else(|| find_in_path("etcd".as_ref()));
                UnappliedWal { entries, source_name: backup.name.clone(), etcd }
            }
        };
        (unapplied.entries > 0).then_some(unapplied)
    }

    /// Requires `--allow-wal-loss` if entries would be lost. Confirming the plan is not enough,
    /// because a user who passes `--yes` has not read it.
    pub(super) fn ensure_wal_loss_allowed(
        &self,
        unapplied: Option<&UnappliedWal>,
    ) -> Result<(), Failure> {
        match unapplied
            .filter(|unapplied| unapplied.etcd.is_none() && !self.options.data.allow_wal_loss)
        {
            Some(UnappliedWal { entries, source_name, .. }) => Err(Failure::refused(format!(
                "acknowledged writes could be lost: {entries} entries are only in the WAL of \
                 {source_name}, and no etcd binary was found to apply them"
            ))
            .remedy(
                "add --etcd FILE with an etcd binary of the cluster's version on that host \
                     (from the etcd release or container image). To continue without these \
                     entries, add --allow-wal-loss",
            )),
            None => Ok(()),
        }
    }
}

impl UnappliedWal {
    pub(super) fn text(&self) -> String {
        let Self { entries, source_name, etcd } = self;
        let outcome = match etcd {
            Some(etcd) => format!("{} will apply them to a copy of the data", etcd.display()),
            None => "they will be lost, because no etcd binary was found. Add --etcd FILE to \
                     apply them, or --allow-wal-loss to accept the loss"
                .to_owned(),
        };
        format!(
            "  {entries} entries are in the WAL of {source_name} but not in its database: {outcome}\n"
        )
    }
}
