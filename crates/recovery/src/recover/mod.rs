//! `rekindle recover`: recovers a whole cluster from the source that loses the least data.

mod absent;
mod addresses;
mod compaction;
mod identities;
mod offline;
mod options;
mod readiness;
mod remedies;
mod report;
mod restore;
mod source;
#[cfg(test)]
mod tests;
pub mod transport;
mod undo;
mod verify;
mod wal_only;

use crate::acceptance::Acceptance;
use crate::health::{Health, ObservedCluster, evaluate, observe};
use crate::host::log_advice;
use crate::member::{
    HostReport, HostStep, MemberDataReport, MemberIdentity, Obstacle, StagedSummary, StateAfterUndo,
};
use crate::participant;
use crate::plan::recover::{
    HostFacts, NoSource, RecoverySource, Voter, choose_source, is_older_than_backup,
    startable_hosts,
};
use crate::remedy::{Action, do_not_intervene};
pub use options::{
    DataOptions, HostOptions, InterruptedOptions, LostMemberOptions, OfflineOptions, RecoverOptions,
};
use parking_lot::Mutex;
use rekindle_client::Client;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::topology::without_proxies;
use rekindle_ops::calls::CallRunner;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::restore::{RESTART_ADVICE, RestoreOptions};
use rekindle_ops::time;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::exit::Code;
use source::RecoveryBackup;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use transport::Transport;

/// Timeout for the status of all members.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Inspects the hosts and the backup, prints a plan, and recovers the cluster after confirmation.
///
/// # Errors
/// The recovery is unsafe, is declined, or fails. The failure says whether it was rolled back, or
/// how to resume it.
pub fn recover(context: &Context, options: &RecoverOptions) -> Result<(), Failure> {
    if options.source.as_ref().is_some_and(|it| it.as_os_str() == rekindle_ops::ui::STANDARD_STREAM)
    {
        return Err(Failure::usage(
            "cannot recover from standard input: an interrupted recovery must read its source again",
        )
        .remedy("write the snapshot to a file, and specify that file"));
    }
    if options.bump_revision.is_some_and(|amount| amount > 0) != options.mark_compacted {
        return Err(Failure::usage(
            "--mark-compacted and a --bump-revision above 0 require each other",
        ));
    }
    if let Some(directory) = &options.offline.members {
        return offline::write_member_dirs(context, options, directory);
    }
    if !options.lost.declare_dead.is_empty() {
        let reason = options.lost.reason.as_deref().unwrap_or_default();
        return participant::declare_dead(context, &options.lost.declare_dead, reason, options.yes);
    }
    let id = options
        .interrupted
        .id
        .clone()
        .unwrap_or_else(|| format!("recover-{}", time::filename_timestamp()));
    if id.starts_with(participant::FENCE_PREFIX) {
        let message = format!(
            "{id} is an automatic recovery that the agents coordinate, so it cannot be resumed or \
             rolled back manually"
        );
        return Err(Failure::refused(message).remedy(remedies::advise(
            context,
            options,
            &do_not_intervene(),
        )));
    }
    let forwarded = options.connect.local_etcd.as_deref().filter(|it| it.parse::<u32>().is_err());
    let options = &with_local_member(context, options)?;
    let hosts = Transport::for_hosts(context, options, forwarded)?;
    let client = connect_to_members(context, options)
        .map_err(|failure| host_refusal(&hosts, &id).unwrap_or(failure))?;
    let recovery = Recovery {
        context,
        options,
        id,
        hosts,
        calls: context.calls()?,
        client,
        has_begun: AtomicBool::new(options.interrupted.id.is_some()),
        last_step: Mutex::default(),
        stopped_to_inspect: AtomicBool::new(false),
        is_activated: AtomicBool::new(false),
        listed_voters: OnceLock::new(),
        started: Mutex::default(),
    };
    if options.interrupted.rollback {
        return recovery.undo();
    }
    if options.interrupted.id.is_some() && recovery.finish_if_activated()? {
        return Ok(());
    }
    let has_backup = options.source.is_some() || options.store.storage_provider.is_some();
    let source =
        has_backup.then(|| options.store.source_path(options.source.as_deref())).transpose()?;
    let (backup, reports) = recovery.find_sources(source)?;
    let backup = backup.as_ref();
    recovery.ensure_no_foreign_fence(&reports)?;
    ensure_hosts_can_start(&reports)?;
    if !options.dry_run {
        Obstacle::ensure_none_blocks(reports.iter().flat_map(|report| &report.obstacles))?;
    }
    compaction::ensure_hosts_can_compact(context, options, &reports, backup)?;
    recovery.ensure_not_serving(&reports, backup)?;
    let reports = recovery.stop_and_reinspect(reports, backup);
    reports
        .and_then(|reports| recovery.execute(&reports, backup))
        .map_err(|failure| recovery.with_resume_advice(failure))
}

/// If this host has a member, prints where its settings were found, and connects with them.
fn with_local_member(
    context: &Context,
    options: &RecoverOptions,
) -> Result<RecoverOptions, Failure> {
    let mut options = options.clone();
    if options.hosts.targets.is_empty()
        || options.hosts.targets.iter().any(|host| host == LOCAL_HOST)
    {
        let local = options.member.resolve(context, &options.connect, "recover")?;
        local.print_source(context);
        options.connect = local.connect_options(context, &options.connect);
        local.pin_process_settings(&mut options.member, &mut options.connect);
    }
    Ok(options)
}

/// The refusal of a host to take part, which matters more than a connection error.
fn host_refusal(hosts: &[Transport], id: &str) -> Option<Failure> {
    let step = HostStep::Look { id: id.to_owned(), since: None, allow_running: false };
    hosts.first()?.run(&step, None).err().filter(|failure| failure.code == Code::Refused)
}

/// One run of a recovery, on the coordinating host.
struct Recovery<'a> {
    context: &'a Context,
    options: &'a RecoverOptions,
    id: String,
    hosts: Vec<Transport>,
    calls: CallRunner,
    client: Client,
    /// Whether any host has been changed, so that the recovery can be resumed or rolled back.
    has_begun: AtomicBool,
    /// Description of the last step that this run completed on all hosts.
    last_step: Mutex<Option<String>>,
    /// Whether this run stopped members to inspect their data.
    stopped_to_inspect: AtomicBool,
    /// Whether restored data is in place on any host, so that clients may have written to it.
    is_activated: AtomicBool,
    /// The voters that the cluster listed before anything was stopped.
    listed_voters: OnceLock<Vec<Voter>>,
    /// The members that the hosts have started. A host with an older binary does not report a restored one.
    started: Mutex<Vec<MemberIdentity>>,
}

/// A client for the given endpoints, except proxies.
fn connect_to_members(context: &Context, options: &RecoverOptions) -> Result<Client, Failure> {
    let given = connect(context, &options.connect)?.client;
    Ok(context.calls()?.wait(without_proxies(context, given, "recover"))?.disconnected())
}

impl Recovery<'_> {
    /// Asks for confirmation, unless the options give it in advance.
    fn confirm(&self, question: &str) -> Result<(), Failure> {
        if self.options.yes { Ok(()) } else { self.context.confirm(question) }
    }

    /// Runs `action` on all hosts in parallel. Waits for all of them, then returns the first
    /// failure, if any.
    fn run_on_all<T: Send>(
        &self,
        action: impl Fn(usize, &Transport) -> Result<T, Failure> + Sync,
    ) -> Result<Vec<T>, Failure> {
        let action = &action;
        let all = std::thread::scope(|threads| {
            let hosts = self.hosts.iter().enumerate();
            let workers: Vec<_> =
                hosts.map(|(at, host)| threads.spawn(move || action(at, host))).collect();
            let panicked =
                |_| Err(Failure::new(Code::Failed, "internal error: a worker thread panicked"));
            workers.into_iter().map(|it| it.join().unwrap_or_else(panicked)).collect::<Vec<_>>()
        });
        all.into_iter().collect()
    }

    /// Like [`Self::run_on_all`], and prints `done` for each host that succeeds.
    fn report_on_all<T: Send>(
        &self,
        done: &str,
        action: impl Fn(usize, &Transport) -> Result<T, Failure> + Sync,
    ) -> Result<Vec<T>, Failure> {
        let all = self.run_on_all(|at, host| {
            let result = action(at, host)?;
            self.context.info(format!("{}: {done}", host.name()));
            Ok(result)
        })?;
        *self.last_step.lock() = Some(done.to_owned());
        Ok(all)
    }

    /// Inspects the hosts, but not the data of a running etcd.
    fn inspect_hosts(&self, backup: Option<&RecoveryBackup>) -> Result<Vec<HostReport>, Failure> {
        self.collect_reports(backup, false)
    }

    fn collect_reports(
        &self,
        backup: Option<&RecoveryBackup>,
        allow_running: bool,
    ) -> Result<Vec<HostReport>, Failure> {
        let since = backup.map(|backup| backup.revision);
        let step = HostStep::Look { id: self.id.clone(), since, allow_running };
        let reports: Vec<HostReport> = self.run_on_all(|_, host| {
            let mut report: HostReport = host.run_json(&step)?;
            host.negotiate(&report);
            report.has_moved = addresses::has_moved(&report);
            for suggestion in
                report.obstacles.iter_mut().flat_map(|obstacle| &mut obstacle.suggestions)
            {
                *suggestion = host.locate(suggestion.clone());
            }
            Ok(report)
        })?;
        let mut names: Vec<_> = reports.iter().map(|it| &*it.name).collect();
        names.sort_unstable();
        names.dedup();
        match names.len() == reports.len() {
            true => Ok(reports),
            false => Err(Failure::usage("duplicate member: two hosts report the same member name")
                .remedy("check member.name and member.peerUrls in the configuration of each host")),
        }
    }

    fn observe(&self) -> Result<(ObservedCluster, Health), Failure> {
        let observed = observe(&self.client, OBSERVE_TIMEOUT);
        let observed = self.calls.wait(async { Ok::<_, Failure>(observed.await) })?;
        let health = evaluate(&observed);
        Ok((observed, health))
    }

    /// Stops running members if the choice of source depends on their data, which is final only
    /// after etcd has exited. Returns the updated state of the hosts.
    fn stop_and_reinspect(
        &self,
        reports: Vec<HostReport>,
        backup: Option<&RecoveryBackup>,
    ) -> Result<Vec<HostReport>, Failure> {
        let is_explicit = backup.is_some_and(|backup| backup.is_explicit);
        let is_chosen =
            self.options.data.from.as_deref().map_or(is_explicit, |from| from == "backup");
        let running: Vec<_> = reports.iter().filter(|it| it.runs && !it.opened).collect();
        if !running.is_empty() || self.options.allow_healthy_cluster {
            self.check_listed_voters(&reports)?;
        }
        if running.is_empty() {
            return Ok(reports);
        }
        if is_chosen || self.options.dry_run {
            // The live data is read only for the plan, which reports what will be lost.
            return self.collect_reports(backup, true);
        }
        if self.options.data.from.as_deref() != Some("start") {
            // Each host checks that it could start on restored data, before any is stopped.
            self.settings_changes(&reports)?;
        }
        let names: Vec<_> = running.iter().map(|it| &*it.name).collect();
        let question = format!(
            "etcd is running on {}. It will be stopped so that its data can be inspected.",
            names.join(", ")
        );
        self.confirm(&question)?;
        self.fence()?;
        self.stopped_to_inspect.store(true, Ordering::Relaxed);
        self.inspect_hosts(backup)
    }

    fn fence(&self) -> Result<(), Failure> {
        self.has_begun.store(true, Ordering::Relaxed);
        let step = HostStep::Fence { id: self.id.clone() };
        let fence = |_: usize, host: &Transport| host.run(&step, None);
        self.roll_back_on_error(
            self.report_on_all("stopped etcd and fenced its data directory", fence),
        )
        .map(drop)
    }

    fn execute(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<(), Failure> {
        let planned = self.plan(reports, backup).and_then(|planned| match (planned.0, backup) {
            (RecoverySource::BackupFacts, Some(backup)) => {
                self.ensure_all_can_read(reports, backup).map(|()| planned)
            }
            (RecoverySource::Restart, _) if self.options.compact => {
                Err(compaction::compact_without_restore(reports))
            }
            _ => Ok(planned),
        });
        let (from, text) = planned.map_err(|failure| self.restart_stopped(reports, failure))?;
        self.context.print(&text)?;
        if self.options.dry_run {
            return Ok(());
        }
        let unapplied = self.unapplied_wal(from, reports, backup);
        self.ensure_wal_loss_allowed(unapplied.as_ref())
            .and_then(|()| self.confirm("The cluster will be recovered as shown above."))
            .map_err(|failure| self.restart_stopped(reports, failure))?;
        let began = Instant::now();
        let staged = match from {
            RecoverySource::Restart => self.start_members(reports).map(|()| None)?,
            RecoverySource::Host(at) => {
                let data = self.fetch_host_database(reports, at, unapplied.as_ref())?;
                Some(self.restore(reports, &data, None)?)
            }
            RecoverySource::BackupFacts => {
                let backup = backup.ok_or_else(|| self.no_backup_failure())?;
                Some(self.restore(reports, backup, unapplied.as_ref())?)
            }
        };
        self.finish(from, reports, staged.as_ref(), began)
    }

    /// Finishes a resumed recovery whose restored data is in place on every host. Returns false if
    /// that is not the case.
    ///
    /// The source is not opened, because it may be gone, or may already hold backups of the
    /// recovered cluster.
    fn finish_if_activated(&self) -> Result<bool, Failure> {
        let reports = self.inspect_hosts(None)?;
        // An explicit restore point may differ from the one that is in place.
        if !reports.iter().all(|it| it.opened) || source::selects_point(self.context, self.options)?
        {
            return Ok(false);
        }
        self.is_activated.store(true, Ordering::Relaxed);
        let id = &self.id;
        self.context.print(&format!(
            "Will resume {id}: the restored data is already in place on every host. etcd will be \
             started on the hosts where it is not running.\n"
        ))?;
        if self.options.dry_run {
            return Ok(true);
        }
        self.confirm("The recovery will be resumed.")?;
        let began = Instant::now();
        let from = reports.iter().find_map(|it| it.restored_from.clone()).unwrap_or_default();
        let ended = self.stage_and_activate(&reports, &from, RestoreOptions::default()).and_then(
            |staged| self.finish(RecoverySource::BackupFacts, &reports, Some(&staged), began),
        );
        ended.map_err(|failure| self.with_resume_advice(failure))?;
        Ok(true)
    }

    /// Waits until the cluster is available, verifies the restored data, and restarts the
    /// components that were stopped with etcd.
    fn finish(
        &self,
        from: RecoverySource,
        reports: &[HostReport],
        staged: Option<&StagedSummary>,
        began: Instant,
    ) -> Result<(), Failure> {
        let served = self.wait_until_serving(from, reports);
        let (observed, health) = match from {
            RecoverySource::Restart => served?,
            RecoverySource::Host(_) | RecoverySource::BackupFacts => {
                self.roll_back_on_error(served)?
            }
        };
        let took = began.elapsed().as_secs_f64();
        let verification =
            staged.map(|staged| self.verify_hashes(staged, &observed)).transpose()?;
        let acceptance = Acceptance {
            calls: &self.calls,
            client: &self.client,
            observed: &observed,
            discarded_member: None,
            timeout: self.options.ready_timeout,
            advise: &|remedy| self.advise(remedy),
        };
        let accepted = acceptance.check();
        if let Ok(accepted) = &accepted {
            let findings = self.report_findings(&observed, &health);
            let result = report::format_result(&observed, &health, &findings, took, &self.id);
            self.context.print(&format!("{result}{accepted}\n"))?;
        }
        if let Some((staged, verification)) = staged.zip(verification) {
            self.context.print(&report::format_restored(staged, &verification))?;
        }
        let startable = startable_hosts(&host_facts(reports));
        self.run_on_all(|at, host| {
            match from == RecoverySource::Restart && !startable.contains(&at) {
                // etcd was not started on this host, so its clients stay stopped.
                true => Ok(()),
                false => host.run(&HostStep::Finish { id: self.id.clone() }, None).map(drop),
            }
        })?;
        if staged.is_some_and(|staged| staged.kinds.keys().any(|kind| !kind.is_empty())) {
            self.context.print(&format!("Next, {RESTART_ADVICE}.\n"))?;
        }
        participant::adopt_or_warn(self.context, &self.options.connect);
        // Every step is done, so a failed acceptance leaves nothing to resume.
        self.has_begun.store(false, Ordering::Relaxed);
        accepted.map(drop)
    }

    /// Chooses the source, and returns it with the text of the plan.
    fn plan(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<(RecoverySource, String), Failure> {
        let from = self.choose_source(reports, backup)?;
        let (omitted, changes) = match from {
            RecoverySource::Restart => (Vec::new(), Vec::new()),
            RecoverySource::Host(_) | RecoverySource::BackupFacts => {
                (self.check_omitted_voters(reports, backup)?, self.settings_changes(reports)?)
            }
        };
        let facts = host_facts(reports);
        let plan = report::RecoveryPlanText {
            id: &self.id,
            omitted_voters: &omitted,
            has_bump: self.options.bump_revision.is_some(),
            reports,
            startable: &startable_hosts(&facts),
            changes: &changes,
            hosts: &self.hosts,
            source: from,
            backup,
            unapplied_wal: self.unapplied_wal(from, reports, backup),
            is_dry_run: self.options.dry_run,
            is_older_than_backup: is_older_than_backup(&facts, backup.map(RecoveryBackup::facts)),
        };
        Ok((from, plan.render()))
    }

    /// For each host, the lines of its manifest that will change.
    fn settings_changes(&self, reports: &[HostReport]) -> Result<Vec<Vec<String>>, Failure> {
        let step = HostStep::Compare { initial_cluster: report::initial_cluster(reports) };
        self.run_on_all(|_, host| host.run_json(&step))
    }

    fn choose_source(
        &self,
        reports: &[HostReport],
        backup: Option<&RecoveryBackup>,
    ) -> Result<RecoverySource, Failure> {
        if let Some(before) = reports.iter().find_map(|it| it.restored_from.as_deref()) {
            // All members must be restored from the same source.
            let is_host = |it: &HostReport| before == report::member_source_label(&it.name);
            return match backup {
                Some(backup) if backup.name == before => Ok(RecoverySource::BackupFacts),
                _ => reports.iter().position(is_host).map(RecoverySource::Host).ok_or_else(|| {
                    Failure::refused(format!(
                        "cannot resume with a different source: this recovery was started from \
                         {before}"
                    ))
                    .remedy(
                        "give the same source again, or add --rollback. If the restored data \
                             is already in place on every host, omit the restore point",
                    )
                }),
            };
        }
        match self.options.data.from.as_deref() {
            None => choose_source(&host_facts(reports), backup.map(RecoveryBackup::facts))
                .map_err(|reason| self.no_source_failure(reason, reports)),
            Some("start") => match choose_source(&host_facts(reports), None) {
                Ok(RecoverySource::Restart) | Err(NoSource::AddressesChanged(_)) => {
                    Ok(RecoverySource::Restart)
                }
                Err(several @ NoSource::SeveralClusters) => {
                    Err(self.no_source_failure(several, reports))
                }
                // The data of running members is known only after they are stopped.
                _ if reports.iter().any(|it| it.runs) => Ok(RecoverySource::Restart),
                _ => Err(Failure::refused(
                    "cannot use --from start: the members with intact data do not form a quorum",
                )
                .remedy("remove --from to use the source that loses the least data")),
            },
            Some("backup") => {
                backup.map(|_| RecoverySource::BackupFacts).ok_or_else(|| self.no_backup_failure())
            }
            Some(name) => {
                let at = reports.iter().position(|it| it.name == name).ok_or_else(|| {
                    Failure::usage(format!(
                        "invalid --from {name}: none of the hosts has a member with that name"
                    ))
                })?;
                match (&reports[at].data, &reports[at].fault) {
                    (Some(_), None) => Ok(RecoverySource::Host(at)),
                    _ if reports[at].runs => Ok(RecoverySource::Host(at)),
                    (_, fault) => {
                        let why = fault.as_deref().unwrap_or("the member has no data");
                        Err(Failure::refused(format!(
                            "cannot use --from {name}, because the member's data is not intact: \
                             {why}"
                        ))
                        .remedy("remove --from to use the source that loses the least data"))
                    }
                }
            }
        }
    }

    /// Starts only the members that share one history. Another member would add a conflicting
    /// history, or would have forgotten writes that it acknowledged.
    fn start_members(&self, reports: &[HostReport]) -> Result<(), Failure> {
        let startable = startable_hosts(&host_facts(reports));
        self.run_on_all(|at, host| {
            let then = if startable.contains(&at) {
                StateAfterUndo::Started
            } else {
                StateAfterUndo::Stopped
            };
            host.run(&HostStep::Undo { id: self.id.clone(), then }, None)?;
            let data = reports[at]
                .data
                .as_ref()
                .filter(|_| then == StateAfterUndo::Started)
                .map(MemberDataReport::to_facts);
            self.record_started(
                data.map(|it| MemberIdentity { cluster: it.cluster, member: it.member }),
            );
            // The start is asynchronous, and may still fail.
            let done =
                if then == StateAfterUndo::Started { "starting etcd" } else { then.as_str() };
            self.context.info(format!("{}: {done}", host.name()));
            Ok(())
        })
        .map(drop)
    }

    /// For each unit that was started, a new line with its current state and its log command.
    fn unit_states(
        &self,
        from: RecoverySource,
        reports: &[HostReport],
    ) -> Result<Vec<Advice>, Failure> {
        let startable = startable_hosts(&host_facts(reports));
        let step = HostStep::Look { id: self.id.clone(), since: None, allow_running: false };
        self.run_on_all(|at, host| {
            let was_started = from != RecoverySource::Restart || startable.contains(&at);
            let Some(unit) = reports[at].unit().filter(|_| was_started) else {
                return Ok(Advice::default());
            };
            let state = host.run_json::<HostReport>(&step).ok().and_then(|now| now.unit_state);
            let log = log_advice(unit, state).map_suggestions(|suggestion| host.locate(suggestion));
            Ok(advice!(format!("\n{}: ", host.name()), log))
        })
    }

    fn wait_until_serving(
        &self,
        from: RecoverySource,
        reports: &[HostReport],
    ) -> Result<(ObservedCluster, Health), Failure> {
        let deadline = Instant::now() + self.options.ready_timeout;
        loop {
            let (observed, _) = self.observe()?;
            let (observed, others) = self.filter_started_cluster(observed);
            let health = evaluate(&observed);
            let is_healthy = match from {
                RecoverySource::Restart => health.serving > health.voters / 2,
                // Other findings, such as a certificate that expires soon, do not fail a recovery.
                RecoverySource::Host(_) | RecoverySource::BackupFacts => {
                    health.leader.is_some() && health.serving == reports.len()
                }
            };
            if is_healthy {
                return Ok((observed, health));
            }
            if Instant::now() >= deadline {
                let worst = others.or_else(|| Some(health.findings.first()?.what.clone()));
                let worst = worst.unwrap_or_default();
                let units = self
                    .unit_states(from, reports)?
                    .into_iter()
                    .fold(Advice::default(), Advice::then);
                let message = format!(
                    "timed out waiting for the cluster: {} of {} members are healthy after {} s: \
                     {worst}{units}",
                    health.serving,
                    reports.len(),
                    self.options.ready_timeout.as_secs(),
                );
                let remedy = self.advise(&remedy![
                    "check etcd's log on the unhealthy members, and run ",
                    Action::Check,
                    " for details"
                ]);
                let remedy = remedy.describing(units.suggestions().cloned());
                return Err(Failure::new(Code::Failed, message).remedy(remedy));
            }
            self.calls.sleep(POLL_INTERVAL)?;
        }
    }
}

/// Refuses, before anything is stopped, if etcd on a host would not start with the restored data.
fn ensure_hosts_can_start(reports: &[HostReport]) -> Result<(), Failure> {
    let unfit: Vec<_> = reports.iter().filter_map(|it| it.unfit.as_deref()).collect();
    match unfit.is_empty() {
        true => Ok(()),
        false => Err(Failure::refused(unfit.join("\n"))
            .remedy("change `member` in that host's configuration to match etcd's own settings")),
    }
}

fn host_facts(reports: &[HostReport]) -> Vec<HostFacts> {
    let facts = |it: &HostReport| HostFacts {
        name: it.name.clone(),
        data: it.data.as_ref().map(MemberDataReport::to_facts),
        is_running: it.runs,
        peer_urls: it.peer_urls.clone(),
        has_moved: it.has_moved,
    };
    reports.iter().map(facts).collect()
}
