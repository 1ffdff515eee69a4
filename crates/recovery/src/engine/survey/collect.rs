//! Takes a survey, and brings it up to date.

use super::compare::relate;
use super::{Doubt, Question, Survey, SurveyedHost, is_empty_archive};
use crate::engine::backup::Backup;
use crate::engine::goal::{FROM_KEPT, Goal, Intent};
use crate::engine::world::{DataCopy, Host, World, all_or_first_failure, for_each};
use crate::etcd_calls::{ClusterView, Query, Reply};
use crate::member::{HostReport, HostStep, evidence};
use crate::remedy::input;
use rekindle_archive::points::MemberEvidence;
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::options::PointOptions;
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::time::Duration;

/// Timeout for the status of all members.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The hosts that may ask etcd if this host gets no member list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relay {
    /// Only the one that has done so before.
    Known,
    /// Those on which etcd was running at their last report.
    Running,
    Any,
}

/// The step that reports a host.
pub(crate) fn look_step(goal: &Goal, allow_running: bool) -> HostStep {
    HostStep::Look { id: goal.id.clone(), since: None, allow_running }
}

impl Survey {
    /// Surveys what `goal` concerns. Completes the goal if it implies all members.
    pub(crate) fn take(world: &dyn World, ui: &Context, goal: &mut Goal) -> Result<Self, Failure> {
        let mut survey = Self::of_cluster(world, ClusterView::default());
        survey.connect_to_named_hosts(world, goal)?;
        survey.observe(world, Relay::Running)?;
        survey.first_cluster = survey.cluster.clone();
        if matches!(goal.intent, Intent::Replace | Intent::RollbackReplace) {
            return Ok(survey);
        }
        survey.observe_rival(world);
        let is_rollback = goal.intent == Intent::Rollback;
        if is_rollback || survey.reports().any(|report| report.was_running.is_some()) {
            goal.options.hosts.all_members |= survey.implies_all_members(world, goal, None);
            if goal.all_members() {
                match survey.connect_to_other_members(world, goal, None) {
                    // A resumed recovery searches again, with the backup.
                    Err(failure) if failure.code == Code::Refused && !is_rollback => {}
                    found => found?,
                }
            }
        }
        if !is_rollback && !survey.is_activated() {
            survey.add_backup_and_members(world, ui, goal)?;
        } else if !is_rollback && goal.selects_point && !goal.is_recalled {
            // It may differ from the one in place. Otherwise the source is not opened, because it may be
            // gone, or may already hold backups of the recovered cluster.
            survey.find_backup(world, goal)?;
        }
        world.offer_endpoints(&survey.reports().collect::<Vec<_>>());
        survey.observe(world, Relay::Running)?;
        if survey.first_cluster.id.is_none() && survey.cluster.id.is_some() {
            survey.first_cluster = survey.cluster.clone();
        }
        if goal.all_members() && !is_rollback && !survey.is_activated() {
            survey.exclude_half_replaced(goal);
        }
        survey.forget_replaced_cluster();
        Ok(survey)
    }

    /// Surveys this host's member in a cluster that the caller has observed.
    pub(crate) fn of_this_host(
        world: &dyn World,
        goal: &Goal,
        cluster: ClusterView,
    ) -> Result<Self, Failure> {
        let mut survey = Self::of_cluster(world, cluster);
        survey.connect_to_named_hosts(world, goal)?;
        Ok(survey)
    }

    pub(in crate::engine) fn of_cluster(world: &dyn World, cluster: ClusterView) -> Self {
        Self {
            hosts: Vec::new(),
            unreached: Vec::new(),
            half_replaced: Vec::new(),
            learners: Vec::new(),
            first_cluster: cluster.clone(),
            rival: ClusterView::default(),
            cluster,
            via: None,
            backup: Ok(None),
            unread: Vec::new(),
            doubts: Vec::new(),
            time: world.now(),
            observed_at: world.elapsed(),
            later_recovery: None,
            answers: Vec::new(),
            skips_settings: false,
        }
    }

    /// A single member may have left the others by starting empty. Only they list the real members.
    fn observe_rival(&mut self, world: &dyn World) {
        let cluster = &self.cluster;
        let [only] = &*cluster.members else { return };
        let others = cluster
            .responders
            .iter()
            .filter(|it| (Some(it.cluster), it.member) != (cluster.id, only.identity.id));
        let endpoints: Vec<_> = others.map(|it| it.endpoint.clone()).collect();
        if endpoints.is_empty() {
            return;
        }
        match world.query(self.via.as_ref(), &endpoints, Query::Observe(OBSERVE_TIMEOUT)) {
            Ok(Reply::Cluster(view)) if view.id.is_some() => self.rival = view,
            _ => self.doubts.push(Doubt::UnlistedRival(endpoints)),
        }
    }

    /// Observes the cluster again.
    pub(crate) fn observe(&mut self, world: &dyn World, relay: Relay) -> Result<(), Failure> {
        self.observe_within(world, relay, OBSERVE_TIMEOUT)
    }

    pub(crate) fn observe_within(
        &mut self,
        world: &dyn World,
        relay: Relay,
        within: Duration,
    ) -> Result<(), Failure> {
        let view = |via: Option<&Host>| match world.query(via, &[], Query::Observe(within))? {
            Reply::Cluster(view) => Ok(view),
            _ => Err(Failure::new(Code::Failed, "invalid reply from `rekindle on-host`")),
        };
        let known = self.via.take();
        self.cluster = view(None)?;
        let can_relay = |host: &&SurveyedHost| {
            let is_wanted = relay == Relay::Any || (relay == Relay::Running && host.is_running);
            is_wanted && !host.host.is_local()
        };
        let others = self.hosts.iter().filter(can_relay).map(|host| host.host.clone());
        for via in known.into_iter().chain(others) {
            if self.cluster.id.is_some() {
                break;
            }
            if let Some(cluster) =
                view(Some(&via)).ok().filter(|it| it.id.is_some() || it.is_serving)
            {
                (self.cluster, self.via) = (cluster, Some(via));
            }
        }
        self.answers.retain(|(question, _)| question.is_lasting());
        self.observed_at = world.elapsed();
        Ok(())
    }

    /// Asks the hosts at the indexes `hosts` for new reports.
    pub(crate) fn look_at(
        &mut self,
        world: &dyn World,
        hosts: &[usize],
        look: &HostStep,
    ) -> Result<(), Failure> {
        let reports = for_each(world, hosts, |at| world.look(&self.hosts[*at].host, look));
        for (at, report) in hosts.iter().zip(reports) {
            self.hosts[*at].report = report?;
        }
        self.answers.retain(|(question, _)| *question != Question::LiveData);
        Ok(())
    }

    /// Like [`Self::look_at`], but keeps what is known about data on which etcd has been started since.
    pub(crate) fn update(
        &mut self,
        world: &dyn World,
        goal: &Goal,
        hosts: &[usize],
    ) -> Result<(), Failure> {
        let before: Vec<_> = hosts.iter().map(|at| self.hosts[*at].report.clone()).collect();
        self.look_at(world, hosts, &look_step(goal, false))?;
        for (at, before) in hosts.iter().zip(before) {
            let report = &mut self.hosts[*at].report;
            if report.is_running && report.data.is_none() {
                (report.data, report.fault, report.has_moved) =
                    (before.data, before.fault, before.has_moved);
            }
        }
        Ok(())
    }

    /// Asks all hosts and the cluster again. The backup stays the same.
    pub(crate) fn refresh(&mut self, world: &dyn World, goal: &Goal) -> Result<(), Failure> {
        self.look_at(world, &self.select(|_| true), &look_step(goal, false))?;
        self.forget_replaced_cluster();
        self.answers.retain(|(question, _)| !matches!(question, Question::Compare(_)));
        self.observe(world, Relay::Running)
    }

    /// If a later recovery has replaced the cluster of this one, only the fences of this one remain.
    fn forget_replaced_cluster(&mut self) {
        let later = self.reports().find_map(|it| it.restored.as_ref()?.later_recovery.clone());
        let Some(later) = later else { return };
        self.later_recovery = Some(later);
        for host in self.hosts.iter_mut().filter(|host| host.is_activated) {
            let report = &mut host.report;
            (report.is_activated, report.was_running, report.restored) = Default::default();
            (report.restored_from, report.restored_cluster) = Default::default();
        }
    }

    /// Opens the backup, and finds the hosts of all members. Each of the two can depend on the other.
    fn add_backup_and_members(
        &mut self,
        world: &dyn World,
        ui: &Context,
        goal: &mut Goal,
    ) -> Result<(), Failure> {
        self.find_backup(world, goal)?;
        let likely = self.likely_backup(world).or_else(|| self.kept_copies().into_iter().next());
        if !goal.all_members() {
            goal.options.hosts.all_members = self.implies_all_members(world, goal, likely.as_ref());
        }
        let known_hosts = self.hosts.len();
        if goal.all_members() {
            let mut found = self.connect_to_other_members(world, goal, likely.as_ref());
            // `--from` needs no archive, unless only the archive lists the member that it names.
            let is_missing = |name: &str| self.reports().all(|it| it.name != name);
            if likely.is_none() && goal.chosen_member().is_some_and(is_missing) {
                let listing = open_configured_archives(world, goal, &[], &mut Vec::new())
                    .unwrap_or_else(|failure| recommended_backup(world, &failure));
                found = self.connect_to_other_members(world, goal, listing.as_ref());
            }
            found.map_err(|failure| self.backup.as_ref().err().cloned().unwrap_or(failure))?;
        }
        if self.archive_may_advance(goal, likely.as_ref(), self.hosts.len() > known_hosts) {
            let delivery = self.deliver_journals(world, ui, goal);
            self.find_backup(world, goal)?;
            self.unread.extend(delivery.err().map(|it| {
                with_subject(
                    "the newest writes may be missing from the archive, because an upload failed",
                    it,
                )
            }));
        }
        // An ambiguous archive can mean that the members were started empty.
        if let Err(failure @ Failure { kind: FailureKind::Ambiguous, .. }) = &self.backup
            && !goal.chooses_kept_copy()
        {
            return Err(failure.clone());
        }
        self.offer_kept_copy(world, goal)
    }

    /// The backup whose members are searched for. Until their disks tell which history is meant, that
    /// is the recommended one.
    fn likely_backup(&self, world: &dyn World) -> Option<Backup> {
        self.backup.clone().unwrap_or_else(|failure| recommended_backup(world, &failure))
    }

    /// Opens the backup of the history that the members continue. Most failures are kept in the survey,
    /// because members can be started, replaced and salvaged without a backup.
    fn find_backup(&mut self, world: &dyn World, goal: &Goal) -> Result<(), Failure> {
        let options = &goal.options;
        let mut members = evidence::with_running(
            self.reports().filter_map(HostReport::evidence),
            &self.first_cluster,
        );
        // A copy does not continue the data that it replaces.
        members.retain(|_| !options.copy);
        let given_up = self.given_up_quorum();
        members.retain(|member| Some(member.cluster) != given_up);
        let has_nothing = self
            .reports()
            .all(|report| !report.is_running && report.data.as_ref().is_none_or(|it| !it.sound));

        let is_named = options.source.is_some() || options.store.storage_provider.is_some();
        let mut failures = Vec::new();
        self.backup = if is_named {
            let path = options.store.source_path(options.source.as_deref())?;
            let opened = world.open_backup(&path, &options.point, &members);
            opened.inspect_err(|failure| failures.push(failure.clone())).map(Some)
        } else if goal.chosen_source().is_none_or(|it| matches!(it, "backup" | FROM_KEPT))
            && (has_nothing || goal.all_members() || !options.copy)
        {
            open_configured_archives(world, goal, &members, &mut failures)
        } else {
            Ok(None)
        };
        self.unread.clear();
        for failure in failures {
            if failure.kind == FailureKind::Ambiguous {
                self.backup = Err(with_recommended_point(goal, failure));
                continue;
            }
            if failure.code == Code::Interrupted {
                return Err(failure);
            }
            let is_mistyped = matches!(failure.code, Code::Usage | Code::NotFound);
            let is_needed =
                goal.selects_point || (is_named && (is_mistyped || !goal.all_members()));
            if is_needed && !goal.chooses_kept_copy() {
                return Err(self.with_kept_copy_advice(goal, failure));
            }
            if !is_empty_archive(&failure) {
                self.unread.push(with_subject("a backup cannot be opened", failure));
            }
        }
        Ok(())
    }

    /// Whether the restore point must be chosen again. A host's journal may have later writes, and an
    /// agent may have uploaded some between the listing of the archive and its host's report. The disks
    /// of new hosts may continue another history.
    fn archive_may_advance(
        &self,
        goal: &Goal,
        backup: Option<&Backup>,
        has_new_hosts: bool,
    ) -> bool {
        backup.is_some_and(Backup::is_archive)
            && goal.options.interrupted.source_label.is_none()
            && (has_new_hosts
                || self.reports().any(|report| report.has_journal)
                || backup.is_some_and(|backup| !backup.is_explicit))
    }

    fn deliver_journals(
        &self,
        world: &dyn World,
        ui: &Context,
        goal: &Goal,
    ) -> Result<(), Failure> {
        let delivered =
            for_each(world, &self.select(|host| host.has_journal && !goal.options.copy), |at| {
                let host = &self.hosts[*at].host;
                let name = host.name();
                if goal.options.dry_run {
                    ui.info(format!(
                    "{name}: continuous backup has buffered writes on this host that the archive \
                     lacks. A real recovery will upload them first, and will lose less than \
                     this plan shows"
                ));
                    return Ok(());
                }
                ui.info(format!("{name}: uploading backup data that is not in the archive yet"));
                world.inspect(host, &HostStep::Deliver).map(drop)
            });
        all_or_first_failure(ui, delivered).map(drop)
    }
}

/// The newest restore point in the configuration's archives. Adds each error to `failures`.
pub(super) fn open_configured_archives(
    world: &dyn World,
    goal: &Goal,
    members: &[MemberEvidence],
    failures: &mut Vec<Failure>,
) -> Result<Option<Backup>, Failure> {
    let mut newest = None::<Backup>;
    for archive in &goal.archives {
        let backup = match world.open_backup(Path::new(archive), &goal.options.point, members) {
            Ok(backup) => backup,
            Err(failure) => {
                failures.push(failure);
                continue;
            }
        };
        let Some(other) = &newest else {
            newest = Some(backup);
            continue;
        };
        let copies = [&backup, other].map(DataCopy::Backup);
        let is_newer = match relate(world, copies, [backup.revision, other.revision], None)? {
            Relation::Ahead => true,
            Relation::Same | Relation::Behind => false,
            Relation::Unknown if backup.cluster == other.cluster => {
                backup.revision > other.revision
            }
            Relation::Unknown => backup.time > other.time,
            Relation::Forked { at } => {
                failures.push(Failure::refused(format!(
                    "{} and {} have different writes after revision {at}",
                    backup.name, other.name
                )));
                backup.time > other.time
            }
        };
        if is_newer {
            newest = Some(backup);
        }
    }
    match (newest, failures.iter().min_by_key(|failure| is_empty_archive(failure))) {
        (None, Some(failure)) => Err(failure.clone()),
        (newest, _) => Ok(newest),
    }
}

fn recommended_backup(world: &dyn World, failure: &Failure) -> Option<Backup> {
    world.open_backup(recommended_source(failure)?.as_ref(), &PointOptions::default(), &[]).ok()
}

/// `ARCHIVE@POINT` or the snapshot for the recommended one among the restore points that `failure` lists.
fn recommended_source(failure: &Failure) -> Option<String> {
    let point = failure.candidates.iter().find(|candidate| candidate.recommended)?;
    if point.snapshot_name().is_some() {
        return Some(point.point.clone());
    }
    let given = failure.path.as_deref()?;
    let text = given.to_str()?;
    let archive = text.rsplit_once('@').filter(|_| !given.exists()).map_or(text, |it| it.0);
    Some(format!("{archive}@{}", point.point))
}

/// Advises the command for the recommended one among the restore points that `failure` lists. Unless
/// the user has chosen a point, that command still prefers newer data on a host.
fn with_recommended_point(goal: &Goal, failure: Failure) -> Failure {
    if failure.candidates.is_empty() {
        return failure;
    }
    let mut options = goal.options.clone();
    options.data.unless_newer |= !goal.names_point && goal.chosen_source() != Some("backup");
    let command = match recommended_source(&failure) {
        Some(source) => goal.same_hosts().location(source),
        None => goal.same_hosts().input(input::ARCHIVE_AT_POINT),
    };
    let command =
        command.optional_flag("--from", goal.chosen_source()).args(options.policy_flags());
    let listed = failure.remedy.clone().filter(|_| recommended_source(&failure).is_none());
    let check = "check that the recommended restore point has the time and the number of keys that you expect".into();
    failure.remedy(advice!(
        listed.unwrap_or(check),
        ". Then run ",
        command.purpose("recover the cluster from the recommended restore point"),
        if options.data.unless_newer {
            "\nWith --unless-newer, the backup is not used if a member has newer data"
        } else {
            ""
        }
    ))
}

fn with_subject(subject: &str, failure: Failure) -> Failure {
    Failure { message: format!("{subject}: {}", failure.message), ..failure }
}
