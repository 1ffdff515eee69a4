//! Chooses a salvage of a member's corrupt data, if that loses less than any other source.

use super::{Objection, Planner, Reason, Stop};
use crate::engine::backup::Backup;
use crate::engine::goal::Statement;
use crate::engine::survey::{Answer, Question};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;

impl<'a> Planner<'a> {
    /// The salvaged data to restore instead of the survey's backup, if no intact member continues.
    pub(super) fn salvage_if_best(&self) -> Result<Option<&'a Backup>, Stop> {
        let Self { survey, goal } = *self;
        let mut corrupt = self.salvageable();
        match survey.backup() {
            None => {
                // A backup that cannot be opened may hold more than a salvage.
                let may_salvage = survey.unopened_backup().is_none() || goal.accepts_loss();
                let salvaged = if may_salvage { self.salvage_any(&corrupt)? } else { None };
                match (salvaged, &survey.backup) {
                    (None, Err(failure)) if corrupt.is_empty() || may_salvage => {
                        Err(Objection::passed_on(failure.clone()).into())
                    }
                    (None, Err(failure)) => {
                        let hint = "if the backup is lost, add --accept-loss to salvage the corrupt data instead";
                        Err(Objection::passed_on(failure.clone().append(hint)).into())
                    }
                    (salvaged, _) => Ok(salvaged),
                }
            }
            Some(backup) if goal.all_members() => {
                let may_be_newer = |at: &usize| {
                    survey.hosts[*at].data.as_ref().is_none_or(|it| it.revision >= backup.revision)
                };
                corrupt.retain(may_be_newer);
                let salvaged = if goal.accepts_loss() {
                    self.salvage_any(&corrupt)?
                } else {
                    self.salvage_without_loss(&corrupt)?.0
                };
                Ok(salvaged.filter(|salvaged| salvaged.revision > backup.revision))
            }
            _ => Ok(None),
        }
    }

    /// The hosts with corrupt data that can be salvaged, the most advanced first.
    fn salvageable(&self) -> Vec<usize> {
        let mut corrupt = self.survey.select(|host| {
            let is_corrupt = matches!(
                host.fault_kind(),
                Some(FailureKind::CorruptDatabase | FailureKind::CorruptWal)
            );
            !host.is_running && is_corrupt
        });
        corrupt.sort_by_key(|at| {
            std::cmp::Reverse(self.survey.hosts[*at].data.as_ref().map(|it| it.revision))
        });
        corrupt
    }

    /// Prefers a salvage without loss.
    fn salvage_any(&self, corrupt: &[usize]) -> Result<Option<&'a Backup>, Stop> {
        let Self { survey, goal } = *self;
        if !survey.unreached(goal).is_empty() && !corrupt.is_empty() {
            return Err(self.unreached_objection().into());
        }
        let host = match self.salvage_without_loss(corrupt)? {
            (None, Some(lossy)) => lossy,
            (whole, _) => return Ok(whole),
        };
        if goal.accepts_loss() {
            return Ok(backup_in(self.ask(Question::Salvage { host, accept_loss: true })?));
        }
        let failure = Failure::refused(format!(
            "no host has intact data. The data salvaged from {} may lack keys or have wrong \
             values (see the report above)",
            survey.hosts[host].name
        ))
        .remedy(advice!(
            "choose one:\n  - If you have a backup, run ",
            goal.with_backup(),
            "\n  - To restore what can be salvaged, run ",
            goal.same_command()
                .arg("--accept-loss")
                .purpose("recover the cluster from the salvaged data")
        ));
        Err(Objection::new(Reason::LossySalvage, failure).unless(Statement::AcceptLoss).into())
    }

    /// The newest salvage without loss, and the first host whose salvage has loss.
    fn salvage_without_loss(
        &self,
        corrupt: &[usize],
    ) -> Result<(Option<&'a Backup>, Option<usize>), Stop> {
        let (mut newest, mut lossy) = (None::<&Backup>, None);
        for host in corrupt {
            match self.answer(Question::Salvage { host: *host, accept_loss: false })? {
                Ok(found) => {
                    newest =
                        backup_in(found).into_iter().chain(newest).max_by_key(|it| it.revision);
                }
                Err(failure) if has_loss(failure) => _ = lossy.get_or_insert(*host),
                Err(failure) if matches!(failure.code, Code::BadData | Code::NotFound) => {}
                Err(failure) => return Err(Objection::passed_on(failure.clone()).into()),
            }
        }
        Ok((newest, lossy))
    }

    /// A warning for each salvage that was tried and is not used.
    pub(super) fn salvage_warnings(&self) -> Vec<String> {
        let warning = |host: usize| {
            let answer = self.survey.answer(&Question::Salvage { host, accept_loss: false })?;
            let failure = answer.as_ref().err()?;
            if !has_loss(failure) {
                return Some(failure.message.clone());
            }
            (!self.goal.accepts_loss()).then(|| format!(
                "the corrupt data of {} may be newer than the backup. To salvage it with the loss \
                 reported above, add --accept-loss",
                self.survey.hosts[host].name
            ))
        };
        self.salvageable().into_iter().filter_map(warning).collect()
    }
}

fn has_loss(failure: &Failure) -> bool {
    failure.code == Code::Refused && failure.kind != FailureKind::NoSpace
}

fn backup_in(answer: &Answer) -> Option<&Backup> {
    match answer {
        Answer::Backup(backup) => Some(backup),
        _ => None,
    }
}
