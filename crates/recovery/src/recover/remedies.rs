//! The failures of a recovery that suggest another command.

use super::hosts::UnsurveyedHost;
use super::source::RecoveryBackup;
use super::{RecoverOptions, Recovery};
use crate::advice::flags::flag;
use crate::advice::{Advisor, Topic, UnknownIdentity, advise_unobserved};
use crate::auto_recovery;
use crate::health::{Health, ObservedCluster};
use crate::member::HostReport;
use crate::member::REPLACE_FENCE_PREFIX;
use crate::plan::recover::{NoSource, Voter};
use crate::remedy::{Action, Remedy, do_not_intervene, input};
use rekindle_ops::arguments::ToArgs;
use rekindle_ops::context::Context;
use rekindle_ops::error::{Failure, FailureKind};
use rekindle_ops::source::salvage_command;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::{Input, ShellCommand, quote_for_display};
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::health::Finding;
use rekindle_protocol::suggestion::Suggestion;

/// The source of a planned restore.
#[derive(Clone, Copy)]
pub(super) enum Choice<'a> {
    Member(&'a str),
    Salvage,
    Backup(&'a RecoveryBackup),
}

/// `ARCHIVE@POINT` or the snapshot for the recommended one among the restore points that `failure` lists.
pub(super) fn recommended_source(failure: &Failure) -> Option<String> {
    let point = failure.candidates.iter().find(|candidate| candidate.recommended)?;
    if point.snapshot_name().is_some() {
        return Some(point.point.clone());
    }
    let given = failure.path.as_deref()?;
    let text = given.to_str()?;
    let archive = text.rsplit_once('@').filter(|_| !given.exists()).map_or(text, |it| it.0);
    Some(format!("{archive}@{}", point.point))
}

/// Completes a remedy with the connection flags of a recovery.
pub(super) fn advise(context: &Context, options: &RecoverOptions, remedy: &Remedy) -> Advice {
    advise_unobserved(
        context,
        &options.connect,
        &options.member,
        Vec::new(),
        remedy,
        Topic::default(),
    )
}

impl Recovery<'_> {
    pub(super) fn advise(&self, remedy: &Remedy) -> Advice {
        advise(self.context, &self.options, remedy)
    }

    /// The findings about the recovered cluster, with complete remedies.
    pub(super) fn report_findings(
        &self,
        observed: &ObservedCluster,
        health: &Health,
    ) -> Vec<Finding> {
        let RecoverOptions { connect, member, keys, .. } = &self.options;
        let advisor = Advisor {
            context: self.context,
            connect,
            observed,
            etcd: None,
            local: None,
            member,
            unknown: UnknownIdentity::default(),
            keys,
            snapshot: None,
            moved_manifest: None,
        };
        advisor.report(&health.findings, false)
    }

    /// A `recover` command for the same hosts, without a source.
    pub(super) fn same_hosts(&self) -> ShellCommand {
        self.context.suggest(ShellCommand::rekindle("recover").args(self.options.host_flags()))
    }

    /// The current command, without `--from`, `--resume` and `--yes`.
    fn same_command(&self) -> ShellCommand {
        let sources = self.options.source.iter().map(|source| source.display());
        sources
            .fold(self.same_hosts(), ShellCommand::location)
            .args(self.options.point.suggested_flags())
            .args(self.options.policy_flags())
    }

    fn recover_from_backup(&self) -> Suggestion {
        self.same_hosts().input(Input::BACKUP).purpose("recover the cluster from a backup")
    }

    /// The command that continues the recovery `id`.
    pub(super) fn resume_command(&self, id: &str) -> Suggestion {
        let command = self.same_command().optional_flag("--from", self.options.data.from.as_ref());
        command.arg(flag("resume", id)).purpose(Action::RecoverResume.purpose())
    }

    /// The command that rolls back the recovery `id`.
    pub(super) fn rollback_command(&self, id: &str) -> Suggestion {
        let command = self.same_hosts().arg(flag("resume", id)).arg("--rollback");
        command.purpose(Action::RecoverRollback.purpose())
    }

    /// Refuses if another operation has fenced a host, because the data that it moved aside would
    /// count as lost.
    pub(super) fn ensure_no_foreign_fence(&self, reports: &[HostReport]) -> Result<(), Failure> {
        for (host, HostReport { name, fenced_by, .. }) in self.hosts.iter().zip(reports) {
            let Some(id) = fenced_by else { continue };
            let remedy = if id.starts_with(REPLACE_FENCE_PREFIX) {
                let replace = host.suggest("replace", Action::Replace.purpose());
                advice!("finish the replacement first: run ", replace, " on that member's host")
            } else if id.starts_with(auto_recovery::FENCE_PREFIX) {
                self.advise(&do_not_intervene())
            } else {
                let text = format!(
                    "add `--resume {id}` to continue that recovery, or `--resume {id} --rollback` \
                     to roll it back"
                );
                Advice::from(text).describing([self.resume_command(id), self.rollback_command(id)])
            };
            let message =
                format!("{name} is fenced by another operation that has not finished ({id})");
            return Err(Failure::refused(message).remedy(remedy));
        }
        Ok(())
    }

    pub(super) fn no_source_failure(&self, reason: NoSource, reports: &[HostReport]) -> Failure {
        match reason {
            NoSource::SeveralClusters => {
                let describe = |report: &HostReport| {
                    let data = report.data.as_ref()?.to_facts();
                    Some(format!(
                        "{} has data of cluster {:x} up to revision {}",
                        report.name, data.cluster, data.revision
                    ))
                };
                let found = reports.iter().filter_map(describe).collect::<Vec<_>>().join(", ");
                let choose = self.same_command().input_flag("--from", input::MEMBER);
                let remedy = advice!(
                    "select the member with the correct data with --from NAME, or omit the hosts \
                     of the other clusters"
                );
                Failure::refused(format!("the hosts have data from different clusters: {found}"))
                    .remedy(remedy.describing([choose.purpose(Action::RecoverMember.purpose())]))
            }
            NoSource::WalMayBeNewer(at) => {
                let name = reports.get(at).map_or("", |report| &report.name);
                let data = reports.get(at).and_then(|report| report.data.as_ref());
                let entries = data.map_or(0, |data| data.beyond);
                let text = format!(
                    "add `--from {}` to restore that member's data including its WAL, or `--from \
                     backup` to restore the backup",
                    quote_for_display(name)
                );
                let from = |source| self.same_command().arg(flag("from", source));
                let choices = [
                    from(name).purpose(Action::RecoverMember.purpose()),
                    from("backup").purpose("recover the cluster from the backup"),
                ];
                Failure::refused(format!(
                    "cannot determine the newest source: the backup is newer than the database of \
                     {name}, but that member's write-ahead log (WAL) has {entries} more entries, \
                     which may be newer than the backup"
                ))
                .remedy(Advice::from(text).describing(choices))
            }
            NoSource::AddressesChanged(at) => {
                let moved = reports.iter().filter(|report| report.has_moved);
                let moved: Vec<_> = moved.map(|report| &*report.name).collect();
                let from = |source| self.same_command().arg(flag("from", source));
                let name = reports.get(at).map_or("", |report| &report.name);
                Failure::refused(format!(
                    "the peer URLs of {} differ from those in the members' data, so the members \
                     would not find each other",
                    moved.join(", ")
                ))
                .remedy(advice!(
                    "restore the newest data at the new addresses with ",
                    from(name).purpose(Action::RecoverMember.purpose()),
                    ". If the old addresses still reach these hosts, run ",
                    from("start").purpose("start the members with their data")
                ))
            }
            NoSource::NoData if !self.unsurveyed.is_empty() => self.unsurveyed_failure(),
            NoSource::NoData => Failure::refused(
                "nothing to recover from: no host has intact data, and no backup was given",
            )
            .of_kind(FailureKind::NothingToRecover)
            .remedy(self.no_data_remedy(reports)),
        }
    }

    fn no_data_remedy(&self, reports: &[HostReport]) -> Advice {
        let remedy = advice!("give an archive or a snapshot file: ", self.recover_from_backup());
        let with_fault = |kind| {
            self.hosts.iter().zip(reports).find(|(_, report)| report.fault_kind() == Some(kind))
        };
        if let Some((host, HostReport { name, data_dir, .. })) = with_fault(FailureKind::CorruptWal)
        {
            let doctor = ShellCommand::rekindle("doctor").flag("--data-dir", data_dir.display());
            return advice!(
                remedy,
                format!(". Only the WAL of {name} may be corrupt: "),
                host.locate(doctor.purpose(Action::Doctor.purpose())),
                " on its host shows what is damaged"
            );
        }
        if let Some((host, HostReport { name, data_dir, .. })) =
            with_fault(FailureKind::CorruptDatabase)
        {
            return advice!(
                remedy,
                ". Without a backup, run ",
                host.locate(salvage_command(data_dir).purpose(Action::Salvage.purpose())),
                format!(" on the host of {name}, and recover from that file")
            );
        }
        remedy
    }

    /// The refusal to roll back to data that the agents would stop again.
    pub(super) fn superseded_failure(&self) -> Failure {
        const OLD_DATA: Input = Input::new(
            "OLD-DATA-DIR",
            "the path of a member's old data directory (*.fenced-ID) on this host",
        );
        let recover = self.same_hosts().input(OLD_DATA).arg("--allow-healthy-cluster");
        Failure::refused(format!(
            "cannot roll back {}: automatic recovery has registered the recovered cluster, so the \
             agents would stop the old one",
            self.id
        ))
        .remedy(advice!(
            format!("restore the old data (*.fenced-{}) as a new cluster with ", self.id),
            recover.purpose("recover the cluster from its old data")
        ))
    }

    /// The refusal to continue without the hosts that could not be asked.
    pub(super) fn unsurveyed_failure(&self) -> Failure {
        let reasons: Vec<_> = self.unsurveyed.iter().map(UnsurveyedHost::describe).collect();
        let members = self.unsurveyed.iter().filter_map(|host| host.member.as_ref());
        let mut names: Vec<_> = members.map(Voter::label).collect();
        names.sort_unstable();
        Failure::refused(format!(
            "risk of two clusters: members that are not stopped may keep accepting writes, or have \
             newer data\n{}",
            reasons.join("\n")
        ))
        .remedy(self.absent_hosts_remedy(
            "make these hosts reachable with ssh, or give their destinations",
            &names,
        ))
    }

    /// The choices for the members `names`, whose hosts take no part. `reach` begins the text.
    pub(super) fn absent_hosts_remedy(&self, reach: &str, names: &[String]) -> Advice {
        let flags =
            names.iter().map(|name| format!("--exclude-member {}", quote_for_display(name)));
        let all = if self.options.hosts.all_members { "--all-members " } else { "" };
        let text = format!(
            "{reach} with --host. If those hosts are permanently switched off, add {all}{}",
            flags.collect::<Vec<_>>().join(" ")
        );
        let without = self.same_command().optional_flag("--from", self.options.data.from.as_ref());
        let without = without.args(names.iter().map(|it| flag("exclude-member", it)));
        let named = self.options.hosts.targets.is_empty().then(|| self.with_named_hosts());
        Advice::from(text)
            .describing(named)
            .describing([without.purpose("recover without these members")])
    }

    /// Adds the advice for hosts of which none belongs to the backup's cluster.
    pub(super) fn or_as_copy(&self, remedy: Advice) -> Advice {
        let RecoverOptions { copy, hosts, data, source, .. } = &self.options;
        if *copy || hosts.all_members || data.unless_newer || source.is_none() {
            return remedy;
        }
        let copy = self.same_command().arg("--copy").purpose("restore a copy of the cluster");
        remedy.then(". To restore a copy that runs beside them, add --copy").describing([copy])
    }

    /// The current command, for hosts that the user names.
    pub(super) fn with_named_hosts(&self) -> Suggestion {
        let command = self.same_command().optional_flag("--from", self.options.data.from.as_ref());
        command.input_flag("--host", input::HOSTS).purpose("recover the members on these hosts")
    }

    /// A repair of exactly the hosts that take part now.
    pub(super) fn with_present_hosts(&self) -> Suggestion {
        let mut options = self.options.clone();
        options.hosts.targets = self.host_targets();
        let command = ShellCommand::rekindle("recover").args(options.host_flags());
        self.context.suggest(command).purpose("recover the remaining members")
    }

    /// The `--host` value of each host that takes part.
    pub(super) fn host_targets(&self) -> Vec<String> {
        let targets =
            self.hosts.iter().map(|host| if host.is_local() { LOCAL_HOST } else { host.name() });
        targets.map(str::to_owned).collect()
    }

    /// Advises the command for the recommended one among the restore points that `failure` lists.
    /// Unless the user has chosen a point, that command still prefers newer data on a host.
    pub(super) fn with_recommended_point(&self, failure: Failure, is_chosen: bool) -> Failure {
        if failure.candidates.is_empty() {
            return failure;
        }
        let mut options = self.options.clone();
        options.data.unless_newer |= !is_chosen && !self.is_backup_chosen(None);
        let command = match recommended_source(&failure) {
            Some(source) => self.same_hosts().location(source),
            None => self.same_hosts().input(input::ARCHIVE_AT_POINT),
        };
        let command = command.optional_flag("--from", options.data.from.as_ref());
        let command = command.args(options.policy_flags());
        let listed = failure.remedy.clone().filter(|_| recommended_source(&failure).is_none());
        let check = "check the times and the numbers of keys".into();
        failure.remedy(advice!(
            listed.unwrap_or(check),
            ". Then run ",
            command.purpose("recover the cluster from the recommended restore point")
        ))
    }

    /// The refusal to keep a cluster at `revision`, because `source` has the higher one `newer`.
    pub(super) fn outdated_cluster_failure(
        &self,
        revision: i64,
        source: &str,
        newer: i64,
    ) -> Failure {
        let again = self.same_command().arg("--allow-healthy-cluster");
        let remedy = Advice::from(format!(
            "add --allow-healthy-cluster to restore the cluster from {source}"
        ));
        Failure::refused(format!(
            "the cluster is serving requests at revision {revision}, but {source} has revision \
             {newer}. The cluster was started empty or from older data"
        ))
        .remedy(remedy.describing([again.purpose(Action::RecoverNewest.purpose())]))
    }

    /// The refusal to restore `choice` while another source may be newer.
    pub(super) fn newer_source_failure(
        &self,
        reasons: &[String],
        fix: Option<Advice>,
        choice: Choice<'_>,
    ) -> Failure {
        let command = self.same_hosts().args(self.options.policy_flags());
        let command = match choice {
            Choice::Member(name) => command.arg(flag("from", name)),
            Choice::Salvage => self.same_command().arg("--accept-loss"),
            Choice::Backup(backup) => {
                let sources = backup.restore.source.iter().map(|source| source.display());
                sources
                    .fold(command, ShellCommand::location)
                    .args(backup.restore.point.suggested_flags())
            }
        };
        Failure::refused(format!(
            "acknowledged writes could be lost, because another source may be newer\n{}",
            reasons.join("\n")
        ))
        .remedy(advice!(
            fix.unwrap_or_else(|| "recover that data first".into()),
            ". To restore without it, run ",
            command.purpose("recover the cluster from the source in the plan")
        ))
    }

    pub(super) fn salvage_loss_failure(&self, member: &str) -> Failure {
        let accept = self.same_command().arg("--accept-loss");
        Failure::refused(format!(
            "no host has intact data, and a salvage of the data of {member} loses keys or leaves \
             them uncertain (see the report above)"
        ))
        .remedy(advice!(
            "if there is a backup, run ",
            self.recover_from_backup(),
            ". To restore what can be salvaged, run ",
            accept.purpose("recover the cluster from the salvaged data")
        ))
    }

    pub(super) fn no_backup_failure(&self) -> Failure {
        Failure::usage("no backup was given to recover from")
            .remedy(advice!("give a backup: ", self.recover_from_backup()))
    }
}
