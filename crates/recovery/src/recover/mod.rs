//! `rekindle recover`: recovers a whole cluster in the way that loses the least data.
//!
//! Every recovery takes a [survey](survey), checks the [preconditions](preconditions) of its plan,
//! and ends with the same [acceptance](finish).

mod absent;
mod addresses;
mod compaction;
mod endpoints;
mod finish;
mod history;
mod hosts;
mod identities;
mod membership;
mod offline;
mod options;
mod plan;
mod preconditions;
mod readiness;
mod record;
mod remedies;
mod repair;
mod report;
mod restore;
mod routes;
mod salvage;
mod source;
mod survey;
#[cfg(test)]
mod tests;
pub mod transport;
mod undo;
mod verify;
mod wal_only;

use crate::auto_recovery;
use crate::health::{Health, ObservedCluster, evaluate, observe};
use crate::member::{
    HostReport, HostStep, LocalMember, MemberDataReport, MemberIdentity, StateAfterUndo,
};
use crate::plan::recover::{HostFacts, RecoverySource, Voter, startable_hosts};
use crate::remedy::do_not_intervene;
pub(crate) use hosts::probe_hosts;
use hosts::{UnsurveyedHost, forwarded_etcd};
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
use rekindle_ops::restore::RestoreOptions;
use rekindle_ops::time;
use rekindle_os::hosts::LOCAL_HOST;
use rekindle_protocol::exit::Code;
use routes::{LocalSettings, Routes};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use survey::Survey;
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
    let recalled = record::recall(context, options)?;
    let is_recalled = recalled.is_some();
    let (context, options) = &recalled.unwrap_or_else(|| (context.clone(), options.clone()));
    let options = &options.clone().with_configured_bump(context)?;
    if let Some(directory) = &options.offline.members {
        return offline::write_member_dirs(context, options, directory);
    }
    if !options.lost.declare_dead.is_empty() {
        let reason = options.lost.reason.as_deref().unwrap_or_default();
        return auto_recovery::declare_dead(
            context,
            &options.lost.declare_dead,
            reason,
            options.yes,
        );
    }
    let id = options
        .interrupted
        .id
        .clone()
        .unwrap_or_else(|| format!("recover-{}", time::filename_timestamp()));
    if id.starts_with(auto_recovery::FENCE_PREFIX) {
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
    Recovery::new(context, options, id, is_recalled)?.run()
}

/// This host's member, if it takes part. Prints where its settings were found.
fn local_member(
    context: &Context,
    options: &RecoverOptions,
) -> Result<Option<LocalMember>, Failure> {
    let HostOptions { all_members, targets, .. } = &options.hosts;
    let is_named = targets.iter().any(|host| host == LOCAL_HOST);
    if !is_named {
        let has_member = || {
            let found = options.member.resolve_paths(context, &options.connect);
            !found.is_err_and(|failure| failure.code == Code::Usage)
        };
        let takes_part = if *all_members { has_member() } else { targets.is_empty() };
        if !takes_part {
            return Ok(None);
        }
    }
    let local = options.member.resolve(context, &options.connect, "recover")?;
    local.print_source(context);
    Ok(Some(local))
}

/// One run of a recovery, on the coordinating host.
struct Recovery<'a> {
    context: &'a Context,
    options: RecoverOptions,
    id: String,
    /// Whether the options come from the record of an earlier run.
    is_recalled: bool,
    /// This host's member, if it has one.
    local: Option<LocalMember>,
    routes: Routes,
    /// The hosts that take part.
    hosts: Vec<Transport>,
    unsurveyed: Vec<UnsurveyedHost>,
    /// Whether the cluster served requests before the first run of this recovery.
    was_serving: AtomicBool,
    calls: CallRunner,
    client: Client,
    /// Whether the settings name only one endpoint.
    has_one_endpoint: bool,
    /// Whether any host has been changed, so that the recovery can be resumed or rolled back.
    has_begun: AtomicBool,
    /// Description of the last step that this run completed on all hosts.
    last_step: Mutex<Option<String>>,
    /// Whether this run stopped members to inspect their data.
    stopped_to_inspect: AtomicBool,
    /// Whether restored data is in place on any host, so that clients may have written to it.
    is_activated: AtomicBool,
    /// The cluster before anything was stopped.
    first_observed: OnceLock<ObservedCluster>,
    /// The members that do not vote.
    learners: Vec<Voter>,
    /// The members that the hosts have started. A host with an older binary does not report a restored one.
    started: Mutex<Vec<MemberIdentity>>,
}

/// A client for the given endpoints, except proxies.
fn connect_to_members(context: &Context, options: &RecoverOptions) -> Result<Client, Failure> {
    let given = connect(context, &options.connect)?.client;
    Ok(context.calls()?.wait(without_proxies(context, given, "recover"))?.disconnected())
}

/// Runs `action` for each item in a thread of its own.
fn in_parallel<I: Sync, T: Send>(
    items: &[I],
    action: impl Fn(usize, &I) -> Result<T, Failure> + Sync,
) -> Vec<Result<T, Failure>> {
    let action = &action;
    std::thread::scope(|threads| {
        let items = items.iter().enumerate();
        let workers: Vec<_> =
            items.map(|(at, item)| threads.spawn(move || action(at, item))).collect();
        let panicked =
            |_| Err(Failure::new(Code::Failed, "internal error: a worker thread panicked"));
        workers.into_iter().map(|worker| worker.join().unwrap_or_else(panicked)).collect()
    })
}

impl<'a> Recovery<'a> {
    fn new(
        context: &'a Context,
        given: &RecoverOptions,
        id: String,
        is_recalled: bool,
    ) -> Result<Self, Failure> {
        let mut options = given.clone();
        options.data.from.take_if(|from| from == "backup" && given.data.unless_newer);
        if given.copy && options.data.from.get_or_insert_with(|| "backup".to_owned()) != "backup" {
            return Err(Failure::usage("a copy is restored from a backup").remedy("remove --from"));
        }
        let local = local_member(context, given)?;
        if let Some(local) = &local {
            options.connect = local.connect_options(context, &given.connect);
            local.pin_process_settings(&mut options.member, &mut options.connect);
        }
        let settings = LocalSettings {
            member: &options.member,
            connect: &options.connect,
            resolved: local.as_ref(),
            forwarded_etcd: forwarded_etcd(&given.connect),
        };
        let mut routes = Routes::new(context, &options.hosts, settings)?;
        let client = connect_to_members(context, &options).map_err(|failure| {
            // The refusal of a host to take part matters more than a connection error.
            let first = options.hosts.targets.first().map_or(LOCAL_HOST, String::as_str);
            let look = HostStep::Look { id: id.clone(), since: None, allow_running: false };
            let refusal = routes.connect(first, &look, |_| true).err();
            refusal.filter(|it| it.code == Code::Refused).unwrap_or(failure)
        })?;
        routes.login = client.credentials().cloned();
        Ok(Self {
            context,
            has_begun: AtomicBool::new(options.interrupted.id.is_some()),
            options,
            id,
            is_recalled,
            local,
            routes,
            hosts: Vec::new(),
            unsurveyed: Vec::new(),
            was_serving: AtomicBool::new(false),
            calls: context.calls()?,
            has_one_endpoint: client.members().len() == 1,
            client,
            last_step: Mutex::default(),
            stopped_to_inspect: AtomicBool::new(false),
            is_activated: AtomicBool::new(false),
            first_observed: OnceLock::new(),
            learners: Vec::new(),
            started: Mutex::default(),
        })
    }

    fn run(mut self) -> Result<(), Failure> {
        let mut reports = self.connect_to_named_hosts()?;
        self.find_running_members()?;
        let has_begun = |reports: &[HostReport]| reports.iter().any(|it| it.was_running.is_some());
        if has_begun(&reports) || self.options.interrupted.rollback {
            self.complete_hosts_of_earlier_run(&mut reports)?;
        }
        *self.was_serving.get_mut() = has_begun(&reports) && self.was_recorded_as_serving();
        if self.options.interrupted.rollback {
            return self.undo(&reports);
        }
        if self.options.interrupted.id.is_some() && self.finish_if_activated(&reports)? {
            return Ok(());
        }
        let mut survey = self.survey(reports)?;
        if self.repair_if_serving(&survey)? {
            return Ok(());
        }
        self.check_preconditions(&survey, None)?;
        if survey.restored_from().is_none() && matches!(survey.serving, Ok(Some(_))) {
            *self.was_serving.get_mut() = true;
        }
        self.stop_and_reinspect(&mut survey)
            .and_then(|()| self.execute(&mut survey))
            .map_err(|failure| self.with_resume_advice(failure))
    }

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
        in_parallel(&self.hosts, action).into_iter().collect()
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

    fn observe(&self) -> Result<(ObservedCluster, Health), Failure> {
        let observed = observe(&self.client, OBSERVE_TIMEOUT);
        let observed = self.calls.wait(async { Ok::<_, Failure>(observed.await) })?;
        let health = evaluate(&observed);
        Ok((observed, health))
    }

    fn first_observation(&self) -> Result<&ObservedCluster, Failure> {
        if let Some(observed) = self.first_observed.get() {
            return Ok(observed);
        }
        let (observed, _) = self.observe()?;
        Ok(self.first_observed.get_or_init(|| observed))
    }

    /// Stops running members if the choice of source depends on their data, which is final only
    /// after etcd has exited. Updates the survey.
    fn stop_and_reinspect(&self, survey: &mut Survey) -> Result<(), Failure> {
        let running =
            survey.reports.iter().filter(|report| report.is_running && !report.is_activated);
        let names: Vec<_> = running.map(|report| &*report.name).collect();
        if names.is_empty() {
            return Ok(());
        }
        // If the backup is chosen, the live data is read only to report what will be lost.
        let keeps_running = self.is_backup_chosen(survey.backup()) || self.options.dry_run;
        if !keeps_running {
            if self.options.data.from.as_deref() != Some("start") {
                // Each host checks that it could start on restored data, before any is stopped.
                self.settings_changes(&survey.reports)?;
            }
            self.confirm(&format!(
                "etcd is running on {}. It will be stopped so that its data can be inspected.",
                names.join(", ")
            ))?;
            self.store_record(None);
            self.fence()?;
            self.stopped_to_inspect.store(true, Ordering::Relaxed);
        }
        survey.reports = self.inspect_hosts(survey.backup(), keeps_running)?;
        Ok(())
    }

    fn fence(&self) -> Result<(), Failure> {
        self.has_begun.store(true, Ordering::Relaxed);
        if self.stopped_to_inspect.load(Ordering::Relaxed) {
            return Ok(());
        }
        let step = HostStep::Fence { id: self.id.clone() };
        let fence = |_: usize, host: &Transport| host.run(&step, None);
        self.roll_back_on_error(
            self.report_on_all("stopped etcd and fenced its data directory", fence),
        )
        .map(drop)
    }

    fn execute(&self, survey: &mut Survey) -> Result<(), Failure> {
        let planned = self.plan(survey);
        let (reports, backup) = (&survey.reports, survey.backup());
        let abandon = |failure| self.restart_stopped(reports, failure);
        let from = planned.map_err(abandon)?;
        if self.options.dry_run {
            return Ok(());
        }
        self.confirm("The cluster will be recovered as shown above.").map_err(abandon)?;
        self.store_record(
            backup.filter(|it| from == RecoverySource::BackupFacts && !it.is_salvaged),
        );
        let unapplied = self.unapplied_wal(from, reports, backup);
        let began = Instant::now();
        let (source, unapplied) = match from {
            RecoverySource::Restart => {
                self.start_members(reports)?;
                return self.finish_start(reports, began);
            }
            RecoverySource::Host(at) => {
                (&self.fetch_host_database(reports, at, unapplied.as_ref())?, None)
            }
            RecoverySource::BackupFacts => {
                (backup.ok_or_else(|| self.no_backup_failure())?, unapplied.as_ref())
            }
        };
        let staged = self.restore(reports, source, unapplied)?;
        self.finish_restore(reports, Some(source), &staged, began)
    }

    /// Finishes a resumed recovery whose restored data is in place on every host. Returns false if
    /// that is not the case.
    ///
    /// The source is not opened, because it may be gone, or may already hold backups of the
    /// recovered cluster.
    fn finish_if_activated(&self, reports: &[HostReport]) -> Result<bool, Failure> {
        if reports.is_empty() || !reports.iter().all(|report| report.is_activated) {
            return Ok(false);
        }
        // An explicit restore point may differ from the one that is in place.
        if !self.is_recalled && source::selects_point(self.context, &self.options)? {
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
        let ended = self
            .stage_and_activate(reports, &from, RestoreOptions::default())
            .and_then(|staged| self.finish_restore(reports, None, &staged, began));
        ended.map_err(|failure| self.with_resume_advice(failure))?;
        Ok(true)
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
}

fn host_facts(reports: &[HostReport]) -> Vec<HostFacts> {
    let facts = |it: &HostReport| HostFacts {
        name: it.name.clone(),
        data: it.data.as_ref().map(MemberDataReport::to_facts),
        is_running: it.is_running,
        peer_urls: it.peer_urls.clone(),
        has_moved: it.has_moved,
    };
    reports.iter().map(facts).collect()
}
