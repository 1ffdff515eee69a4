//! What only the log of a stopped member has: an etcd applies it to a copy, or it is lost, and then somebody has said that it may be.

use super::Recovery;
use super::backup::Backup;
use crate::drill::in_path;
use crate::failure::Failure;
use crate::member::Seen;
use rekindle_recovery::recover::From;
use std::path::PathBuf;

/// Entries that its database lacks.
#[derive(Clone, Debug)]
pub(super) struct LogAlone {
    pub entries: u64,
    /// Whose it is.
    whose: String,
    /// Who applies them, if anybody is there.
    pub etcd: Option<PathBuf>,
}

impl Recovery<'_> {
    /// Of what all are restored from; none where its database has everything.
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

    /// The yes to a plan is not enough: who types `--yes` has not read it.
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
