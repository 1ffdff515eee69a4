//! Entries that are only in a stopped member's WAL. An etcd binary applies them to a copy, or the
//! user must accept their loss.

use super::Recovery;
use super::backup::Backup;
use crate::drill::in_path;
use crate::failure::Failure;
use crate::member::Seen;
use rekindle_recovery::recover::From;
use std::path::PathBuf;

/// WAL entries that the source's database lacks.
#[derive(Clone, Debug)]
pub(super) struct LogAlone {
    pub entries: u64,
    /// Name of the member or backup that the WAL belongs to.
    whose: String,
    /// The etcd binary that will apply the entries, if one was found.
    pub etcd: Option<PathBuf>,
}

impl Recovery<'_> {
    /// The unapplied WAL entries of the restore source. `None` if its database is complete.
    pub(super) fn log_alone(
        &self,
        from: From,
        seen: &[Seen],
        backup: Option<&Backup>,
    ) -> Option<LogAlone> {
        let named = || self.args.etcd.clone();
        let log = match from {
            From::Start => return None,
            From::Host(at) => {
                let host = seen.get(at)?;
                let entries = host.data.as_ref()?.beyond;
                let etcd = named().or_else(|| host.etcd.clone());
                LogAlone { entries, whose: host.name.clone(), etcd }
            }
            From::Backup => {
                let backup = backup?;
                let entries = backup.directory.as_ref()?.beyond;
                let etcd = named().or_else(|| in_path("etcd".as_ref()));
                LogAlone { entries, whose: backup.name.clone(), etcd }
            }
        };
        (log.entries > 0).then_some(log)
    }

    /// Requires `--allow-wal-loss` if entries would be lost. Confirming the plan is not enough,
    /// because a user who passes `--yes` has not read it.
    pub(super) fn check_it_may_be_lost(&self, log: Option<&LogAlone>) -> Result<(), Failure> {
        match log.filter(|log| log.etcd.is_none() && !self.args.allow_lost_log) {
            Some(LogAlone { entries, whose, .. }) => Err(Failure::refused(format!(
                "acknowledged writes could be lost: {entries} entries are only in the WAL of \
                 {whose}, and no etcd binary was found to apply them"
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

impl LogAlone {
    pub(super) fn text(&self) -> String {
        let Self { entries, whose, etcd } = self;
        let fate = match etcd {
            Some(etcd) => format!("{} will apply them to a copy of the data", etcd.display()),
            None => "they will be lost, because no etcd binary was found. Add --etcd FILE to \
                     apply them, or --allow-wal-loss to accept the loss"
                .to_owned(),
        };
        format!("  {entries} entries are in the WAL of {whose} but not in its database: {fate}\n")
    }
}
