//! Entries that are only in a stopped member's WAL. Rekindle replays them. If it cannot replay all,
//! an etcd binary applies them to a copy, or the user must accept the loss of the rest.

use super::{Objection, Planner, Reason, Source};
use crate::engine::goal::Statement;
use crate::engine::survey::SurveyedHost;
use crate::member::ReplayReport;
use crate::plan::recover::MemberData;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::text::count;
use std::path::PathBuf;

/// WAL entries that the source's database lacks.
#[derive(Clone, Debug)]
pub(crate) struct UnappliedWal {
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

impl Planner<'_> {
    /// The unapplied WAL entries of the source. `None` if its database is complete.
    pub(super) fn unapplied_wal(&self, source: &Source) -> Option<UnappliedWal> {
        let named = self.goal.options.data.etcd.clone();
        let backup = match source {
            Source::Backup(backup) => backup,
            Source::Host(at) => {
                let host = &self.survey.hosts[*at];
                let data = host.data.as_ref()?;
                return UnappliedWal::new(
                    &host.name,
                    data.beyond,
                    data.replay.as_ref(),
                    named.or(host.etcd.clone()),
                );
            }
        };
        let directory = backup.directory.as_ref()?;
        let (entries, replay) = (directory.unapplied_entries, directory.replay.as_ref());
        let Some(fault) = &directory.wal_loss else {
            return UnappliedWal::new(
                &backup.name,
                entries,
                replay,
                named.or(directory.etcd.clone()),
            );
        };
        // etcd cannot read more of this WAL than Rekindle can.
        let not_applied = replay.map_or(0, |replay| replay.not_applied);
        let rest = Some(Rest { entries: not_applied, reason: fault.to_string() });
        Some(UnappliedWal { entries, source_name: backup.name.to_string(), rest, etcd: None })
    }

    /// Requires `--allow-wal-loss` if a restore from `source` loses entries. Confirming the plan is not
    /// enough, because a user who passes `--yes` has not read it.
    pub(super) fn wal_loss(&self, source: &Source) -> Option<Objection> {
        if self.goal.options.data.allow_wal_loss {
            return None;
        }
        let objection = self.newer_corrupt_wal(source).or_else(|| {
            let Some(UnappliedWal { source_name, rest: Some(rest), etcd: None, .. }) =
                self.unapplied_wal(source)
            else {
                return None;
            };
            let failure = Failure::refused(format!(
                "acknowledged writes could be lost: Rekindle cannot apply the whole WAL of \
                 {source_name}, and found no etcd binary to do it\n{}",
                rest.reason
            ))
            .remedy(
                "choose one:\n  - To let etcd apply the WAL, add --etcd FILE. This does not help \
                 with a corrupt WAL\n    FILE is an etcd binary of the cluster's version. It \
                 must be on the host that has the WAL\n  - To continue and lose the rest of the \
                 WAL, add --allow-wal-loss",
            );
            let failure =
                failure.or_again_with(["--allow-wal-loss"], "recover without the rest of the WAL");
            Some(Objection::new(Reason::UnappliedWal, failure))
        })?;
        Some(objection.unless(Statement::AllowWalLoss))
    }

    /// The objection if Rekindle chose `source` itself, and a member's corrupt WAL may have later writes.
    fn newer_corrupt_wal(&self, source: &Source) -> Option<Objection> {
        if self.goal.chosen_source().is_some() || self.goal.accepts_loss() {
            return None;
        }
        let may_be_newer = |host: &&SurveyedHost| {
            let Some(index) = host.fault.as_ref().and_then(|fault| fault.corrupt_wal_index) else {
                return false;
            };
            let own = host.facts().map(|own| MemberData { last_entry: (0, index), ..own });
            match source {
                Source::Host(at) => self.survey.hosts[*at].facts().is_some_and(|best| {
                    index > best.last_entry.1 && own.is_none_or(|own| own.cluster == best.cluster)
                }),
                Source::Backup(backup) => {
                    !backup.is_explicit
                        && own.is_none_or(|own| own.revision_max() > backup.revision)
                }
            }
        };
        let host = self.survey.hosts.iter().find(may_be_newer)?;
        let failure = Failure::refused(format!(
            "acknowledged writes could be lost: the corrupt WAL of {} may be newer than the data \
             that would be restored\n{}",
            host.name,
            host.fault_message().unwrap_or_default()
        ))
        .remedy(format!(
            "choose one:\n  - To see what {0} still has, run `rekindle salvage` on its data directory\n  \
             - To continue and lose any newer writes of {0}, add --allow-wal-loss",
            host.name
        ));
        let failure =
            failure.or_again_with(["--allow-wal-loss"], "recover without the corrupt WAL");
        Some(Objection::new(Reason::CorruptWalMayBeNewer, failure))
    }
}

impl UnappliedWal {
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
            None => Some(Rest { entries, reason: "the WAL cannot be replayed".to_owned() }),
        };
        let etcd = etcd.filter(|_| rest.is_some());
        (entries > 0).then(|| Self { entries, source_name: source_name.to_owned(), rest, etcd })
    }

    pub(super) fn text(&self) -> String {
        let Self { entries, source_name, rest, etcd } = self;
        if let (0, Some(Rest { entries: 0, reason }), None) = (entries, rest, etcd) {
            return format!(
                "  a part of the WAL of {source_name} cannot be read, and its later entries will \
                 be lost. Add --allow-wal-loss to accept the loss\n    cause: {reason}\n"
            );
        }
        let (subject, verb) = if *entries == 1 { ("it", "is") } else { ("they", "are") };
        let outcome = match (rest, etcd) {
            (None, _) => format!("{subject} will be applied"),
            (Some(Rest { reason, .. }), Some(etcd)) => {
                format!(
                    "the etcd binary {} will apply the WAL to a copy of the data, because {reason}",
                    etcd.display()
                )
            }
            (Some(Rest { entries: 0, reason }), None) => format!(
                "{subject} will be applied, but later entries will be lost ({reason}). Add \
                 --allow-wal-loss to accept the loss"
            ),
            (Some(Rest { entries, reason }), None) => format!(
                "of these, {} will be lost, because {reason}\n    \
                 - To apply the whole WAL, add --etcd FILE (an etcd binary)\n    \
                 - To accept the loss, add --allow-wal-loss",
                count(entries, "entry")
            ),
        };
        format!(
            "  {} {verb} in the WAL of {source_name} but not yet in its database\n  {outcome}\n",
            count(entries, "entry")
        )
    }
}
