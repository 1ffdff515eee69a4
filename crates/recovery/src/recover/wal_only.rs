//! Entries that are only in a stopped member's WAL. Rekindle replays them. If it cannot replay all,
//! an etcd binary applies them to a copy, or the user must accept the loss of the rest.

use super::Recovery;
use super::source::RecoveryBackup;
use super::survey::Survey;
use crate::member::{HostReport, MemberDataReport, ReplayReport, ReplayedDatabase, wal_replay};
use crate::plan::recover::{MemberData, RecoverySource};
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
                let (entries, replay) = (directory.unapplied_entries, directory.replay.as_ref());
                let Some(fault) = &directory.wal_loss else {
                    let etcd = named().or_else(|| find_in_path("etcd".as_ref()));
                    return UnappliedWal::new(&backup.name, entries, replay, etcd);
                };
                // etcd cannot read more of this WAL than Rekindle can.
                let not_applied = replay.map_or(0, |replay| replay.not_applied);
                let rest = Some(Rest { entries: not_applied, reason: fault.to_string() });
                Some(UnappliedWal { entries, source_name: backup.name.clone(), rest, etcd: None })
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

    /// Requires consent if Rekindle chose `source` itself, and a member's corrupt WAL may have
    /// later writes. A quorum that is only restarted has every acknowledged write.
    pub(super) fn ensure_no_corrupt_wal_is_newer(
        &self,
        survey: &Survey,
        source: RecoverySource,
    ) -> Result<(), Failure> {
        let data = &self.options.data;
        let is_chosen = data.from.is_some() || survey.restored_from().is_some();
        if is_chosen || data.allow_wal_loss || data.accept_loss {
            return Ok(());
        }
        let facts = |report: &HostReport| report.data.as_ref().map(MemberDataReport::to_facts);
        let may_be_newer = |report: &&HostReport| {
            let Some(index) = report.corrupt_wal_index else { return false };
            let own = facts(report).map(|own| MemberData { last_entry: (0, index), ..own });
            match source {
                RecoverySource::Restart => false,
                RecoverySource::Host(at) => facts(&survey.reports[at]).is_some_and(|best| {
                    index > best.last_entry.1 && own.is_none_or(|own| own.cluster == best.cluster)
                }),
                RecoverySource::BackupFacts => survey.backup().is_some_and(|backup| {
                    !backup.is_explicit
                        && !backup.is_salvaged
                        && own.is_none_or(|own| own.revision_max() > backup.revision)
                }),
            }
        };
        let Some(HostReport { name, fault, .. }) = survey.reports.iter().find(may_be_newer) else {
            return Ok(());
        };
        Err(Failure::refused(format!(
            "acknowledged writes could be lost: the corrupt WAL of {name} may be newer than the \
             source ({})",
            fault.as_deref().unwrap_or_default()
        ))
        .remedy(
            "run `rekindle salvage` on that member's data directory to see what it still has. To \
             continue without those writes, add --allow-wal-loss",
        )
        .or_again_with(["--allow-wal-loss"], "recover without the corrupt WAL"))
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
