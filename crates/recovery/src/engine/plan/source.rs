//! Drafts the recovery of a cluster that has no quorum, or whose data the user wants to replace.

use super::choice::Side;
use super::{Draft, Expected, Kind, Objection, Planner, Reason, Source, Step, Stop};
use crate::engine::backup::Backup;
use crate::engine::goal::{FROM_KEPT, Statement};
use crate::engine::survey::Question;
use crate::member::StateAfterUndo;
use crate::plan::recover::Continuation;
use crate::remedy::Action;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::source::salvage_command;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::{ShellCommand, quote_for_display};

const REMOVE_FROM: &str = "remove --from. Rekindle then chooses the source with the newest data";

impl Planner<'_> {
    /// Stops etcd, so that the members' data can be compared.
    pub(super) fn inspection(&self) -> Draft {
        Draft::new(Kind::Inspect, vec![Step::Fence], Expected::default())
    }

    /// Whether the choice of the source depends on the data of members that are running.
    pub(super) fn must_stop_to_inspect(&self) -> Result<bool, Stop> {
        if !self.survey.reports().any(|report| report.is_running) {
            return Ok(false);
        }
        // A mistyped name must not stop the cluster.
        self.goal.chosen_member().map(|name| self.source_host(name)).transpose()?;
        // If the backup is chosen, the live data is read only to report what will be lost.
        if self.survey.is_backup_chosen(self.goal) || self.goal.options.dry_run {
            self.ask(Question::LiveData)?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Uses the source that the user chose, or else the one that loses the least.
    pub(super) fn start_or_restore(&self) -> Result<Draft, Stop> {
        let Self { survey, goal } = *self;
        let backup = match goal.chosen_source() {
            Some("start") => return self.chosen_start(),
            Some("backup" | FROM_KEPT) => survey.backup.clone().map_err(Objection::passed_on)?,
            Some(name) => return Ok(self.restore(Source::Host(self.intact_source(name)?))),
            None if survey.is_backup_chosen(goal) => survey.backup().cloned(),
            None => {
                if let Some(side) = self.choose_history(survey.backup())? {
                    return self.continue_side(&side);
                }
                let backup = self.salvage_if_best()?.or(survey.backup());
                Some(backup.ok_or_else(|| self.no_data())?.clone())
            }
        };
        let backup = backup.ok_or_else(|| {
            let remedy = advice!("give a backup: ", goal.with_backup());
            let failure = Failure::usage("no backup was given to recover from");
            Objection::new(Reason::NoBackupGiven, failure.remedy(remedy))
        })?;
        Ok(self.restore(Source::Backup(Box::new(backup))))
    }

    fn continue_side(&self, side: &Side) -> Result<Draft, Stop> {
        let name = &self.survey.hosts[side.at].name;
        let from = if side.continuation == Continuation::Start { "start" } else { name };
        self.ensure_no_fork(side.at, Some(from))?;
        match side.continuation {
            Continuation::Start => Ok(self.start(&side.hosts)),
            Continuation::AddressesChanged(at) => Err(self.addresses_changed(at).into()),
            Continuation::Restore(at) => Ok(self.restore(Source::Host(at))),
        }
    }

    fn chosen_start(&self) -> Result<Draft, Stop> {
        let side = self.choose_history(None)?;
        // The data of running members is known only after they are stopped.
        if side.as_ref().is_some_and(Side::can_start)
            || self.survey.reports().any(|host| host.is_running)
        {
            return Ok(self.start(&side.map(|side| side.hosts).unwrap_or_default()));
        }
        let failure = Failure::refused(
            "cannot use --from start: the members with intact and current data do not form a quorum",
        );
        Err(Objection::new(Reason::NoQuorumToStart, failure.remedy(REMOVE_FROM)).into())
    }

    fn restore(&self, source: Source) -> Draft {
        let survey = self.survey;
        let revision = match &source {
            Source::Host(at) => survey.hosts[*at].data.as_ref().map_or(1, |data| data.revision),
            Source::Backup(backup) => backup.revision,
        };
        let all = survey.select(|_| true);
        let mut steps = Vec::from_iter(survey.prepares(self.goal).then_some(Step::Prepare));
        steps.extend([
            Step::Fence,
            Step::Stage,
            Step::Activate(all.clone()),
            Step::StartClients(all.clone()),
        ]);
        let expected = Expected { serving: all, are_voters: true, revision, ..Expected::default() };
        Draft::new(Kind::Restore(source), steps, expected)
    }

    /// Starts only the members that share one history. Another member would add a conflicting history,
    /// or would have forgotten writes that it acknowledged.
    fn start(&self, started: &[usize]) -> Draft {
        let Self { survey, goal } = *self;
        let all = survey.select(|_| true);
        let state = |at| {
            if started.contains(&at) { StateAfterUndo::Started } else { StateAfterUndo::Stopped }
        };
        let mut steps = vec![
            Step::Release(all.iter().map(|at| (*at, state(*at))).collect()),
            Step::StartClients(started.to_vec()),
        ];
        let data = started.iter().filter_map(|at| survey.hosts[*at].data.as_ref());
        let newest = data.clone().max_by_key(|data| (data.last_term, data.last_index));
        let voters = newest.map_or(&[][..], |data| &data.members);
        let mut serving = started.to_vec();
        if goal.all_members() {
            let members = voters.iter().chain(newest.iter().flat_map(|data| &data.learners));
            let is_gone =
                |it: &&_| goal.is_excluded(it) && !survey.hosts.iter().any(|host| host.has(it));
            steps.extend(members.filter(is_gone).cloned().map(Step::Remove));
            steps.extend(all.iter().filter(|at| !started.contains(at)).copied().map(Step::Replace));
            serving = all;
        } else {
            // The others do not find a member at a new address, and reject one that they have removed.
            serving.retain(|at| {
                let host = &survey.hosts[*at];
                !host.has_moved && (voters.is_empty() || voters.iter().any(|voter| host.has(voter)))
            });
        }
        let is_certain = newest.is_some_and(|it| it.changes == 0 && it.alternatives.is_empty());
        let mut listed = survey.absent(voters);
        listed.retain(|voter| is_certain && !goal.is_excluded(voter));
        let expected = Expected {
            cluster: newest.map(|data| data.cluster),
            serving,
            listed: listed.into_iter().cloned().collect(),
            revision: data.map(|data| data.revision).max().unwrap_or(1),
            ..Expected::default()
        };
        Draft::new(Kind::Start, steps, expected)
    }

    /// The index of the host whose member `--from` names, unless its data is known to be unusable.
    fn intact_source(&self, name: &str) -> Result<usize, Stop> {
        let at = self.source_host(name)?;
        let host = &self.survey.hosts[at];
        if host.is_running || (host.data.is_some() && host.fault.is_none()) {
            return Ok(at);
        }
        let why = host.fault_message().unwrap_or("the member has no data");
        let message =
            format!("cannot use --from {name}, because the member's data is not intact\n{why}");
        Err(Objection::new(Reason::SourceNotIntact, Failure::refused(message).remedy(REMOVE_FROM))
            .into())
    }

    /// The index of the host whose member `--from` names.
    fn source_host(&self, name: &str) -> Result<usize, Stop> {
        self.survey.hosts.iter().position(|host| host.name == name).ok_or_else(|| {
            let message =
                format!("invalid --from {name}: none of the hosts has a member with that name");
            Objection::new(Reason::UnknownSource, Failure::usage(message)).into()
        })
    }

    /// The value of `--from` that chooses the survey's backup.
    pub(super) fn backup_choice(&self) -> &'static str {
        self.survey.backup().map_or("backup", Backup::choice)
    }

    /// The objection to restoring a backup that the WAL of the host at index `at` may have passed.
    pub(super) fn wal_may_be_newer(&self, at: usize) -> Objection {
        let from = |source: &str| self.goal.with_source(Some(source));
        let host = &self.survey.hosts[at];
        let name = &host.name;
        let entries = host.data.as_ref().map_or(0, |data| data.beyond);
        let entries = rekindle_os::text::count(entries, "entry");
        let backup = self.backup_choice();
        let text = format!(
            "add `--from {}` to restore that member's data including its WAL, or `--from \
             {backup}` to restore the backup",
            quote_for_display(name)
        );
        let choices = [
            from(name).purpose(Action::RecoverMember.purpose()),
            from(backup).purpose("recover the cluster from the backup"),
        ];
        let failure = Failure::refused(format!(
            "cannot determine the newest source: the backup is newer than the database \
             of {name}, but that member's write-ahead log (WAL) has {entries} that the \
             database lacks. The WAL may be newer than the backup"
        ));
        Objection::new(
            Reason::WalMayBeNewer,
            failure.remedy(Advice::from(text).describing(choices)),
        )
    }

    /// The host at index `at` has the newest data.
    fn addresses_changed(&self, at: usize) -> Objection {
        let Self { survey, goal } = *self;
        let from = |source: &str| goal.with_source(Some(source));
        let moved: Vec<_> =
            survey.reports().filter(|it| it.has_moved).map(|it| &*it.name).collect();
        let name = &survey.hosts[at].name;
        let failure = Failure::refused(format!(
            "the peer URLs of {} have changed. The members' data still has the old URLs, \
             so the members would not find each other",
            moved.join(", ")
        ))
        .remedy(advice!(
            "choose one:\n  - To restore the newest data at the new addresses, run ",
            from(name).purpose(Action::RecoverMember.purpose()),
            "\n  - If the old addresses still reach these hosts, start the members without a \
             restore: ",
            from("start").purpose("start the members with their data")
        ));
        Objection::new(Reason::AddressesChanged, failure)
            .naming(moved)
            .unless(Statement::From(name.clone()))
    }

    fn no_data(&self) -> Objection {
        if !self.survey.unreached(self.goal).is_empty() {
            return self.unreached_objection();
        }
        let message = "nothing to recover from: no host has intact data, and no backup was given";
        let failure = Failure::refused(message).of_kind(FailureKind::NothingToRecover);
        Objection::new(Reason::NoData, failure.remedy(self.no_data_remedy()))
    }

    fn no_data_remedy(&self) -> Advice {
        let remedy = advice!("give an archive or a snapshot file: ", self.goal.with_backup());
        let with_fault =
            |kind| self.survey.hosts.iter().find(|host| host.fault_kind() == Some(kind));
        if let Some(host) = with_fault(FailureKind::CorruptWal) {
            let doctor =
                ShellCommand::rekindle("doctor").flag("--data-dir", host.data_dir.display());
            return advice!(
                remedy,
                format!(". Only the WAL of {} may be corrupt: ", host.name),
                host.host.locate(doctor.purpose(Action::Doctor.purpose())),
                " on its host shows what is corrupt"
            );
        }
        let Some(host) = with_fault(FailureKind::CorruptDatabase) else { return remedy };
        advice!(
            remedy,
            ". Without a backup, run ",
            host.host.locate(salvage_command(&host.data_dir).purpose(Action::Salvage.purpose())),
            format!(" on the host of {}, and recover from that file", host.name)
        )
    }
}
