//! This host's part of automatic recovery.
//!
//! `plan::auto_recovery` chooses each step from freshly read state, and this module
//! executes it. It runs as a separate process that the agent restarts whenever it exits. A crash or
//! memory exhaustion therefore does not affect the agent, and every start exercises the code that
//! resumes from any step. `docs/internals/recovery-protocol.md` explains why the protocol is safe.

mod advice;
mod empty_start;
mod leader_probe;
mod ledger;
mod local_state;
mod messages;
mod observation;
mod outcome;
mod overrides;
#[cfg(test)]
mod released;
mod restore_point;
mod start_gate;
mod status;
mod steps;
#[cfg(test)]
mod tests;

pub use overrides::{adopt, declare_dead};
pub(crate) use overrides::{adopt_or_warn, configured_members, is_superseded};
pub(crate) use start_gate::{
    ensure_may_start, ensure_no_auto_recovery, ensure_no_prior_cluster, record_join,
    suspend_auto_recovery,
};
pub(crate) use status::{advice_for_administrator, current_advice, read_status};
use steps::START_TIMEOUT;

use crate::member::{LocalMember, MemberOptions, data_dir, steps as member_steps};
pub(crate) use crate::plan::auto_recovery::FENCE_PREFIX;
use crate::plan::auto_recovery::{
    Decision, Epoch, LedgerView, OwnState, Step, VoteOutcome, next_step, tally_votes,
};
use ledger::Ledger;
use local_state::{DurableState, auto_recovery, not_configured};
use messages::{LedgerContents, LedgerId, LedgerPoint, LivenessCall, Registration};
use observation::{Observation, WaitState};
use rekindle_archive::format::header::Moment;
use rekindle_client::Client;
use rekindle_config::{AutoRecovery, Cluster};
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::reload::Reloading;
use rekindle_protocol::auto_recovery::Phase;
use rekindle_protocol::exit::Code;
use rekindle_protocol::pause::Pause;
use rustix::process::{Pid, getppid};
use status::StatusPublisher;
use std::time::{Duration, Instant};

/// Maximum interval between leader checks. At least `LEADER_CHECKS_MIN` checks fit into the leaderless
/// timeout.
const LEADER_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3);
const LEADER_CHECKS_MIN: u32 = 10;
/// Minimum length of the leaderless timeout, in election timeouts, because an election may take
/// several attempts.
const ELECTIONS_MIN: u32 = 10;
/// Interval between reads of the shared recovery ledger while the cluster is healthy. Each read
/// costs a storage request.
const LEDGER_READ_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between reads of the shared recovery ledger while hosts are still registering.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between steps during a recovery.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// Runs this host's part of automatic recovery until it is interrupted, or until the agent exits.
///
/// # Errors
/// Automatic recovery is not configured or cannot work on this host, or the process is interrupted.
pub fn participate(context: &Context, connect: &ConnectOptions) -> Result<(), Failure> {
    AutoRecoveryHost::new(context, connect)?.run_loop()
}

/// Checks at startup that this host has a private key for each encrypted archive, so that a missing
/// key is not first noticed during an outage.
fn ensure_can_decrypt(cluster: &Cluster) -> Result<(), Failure> {
    for archive in cluster.archives.iter().filter(|archive| archive.identities.is_empty()) {
        if open_configured(archive).is_ok_and(|opened| opened.is_encrypted()) {
            let message = format!(
                "no private key is configured on this host for the encrypted archive {}",
                archive.place
            );
            return Err(Failure::refused(message).remedy(
                "add the key file to that archive's `identityFiles` on all hosts. Automatic \
                 recovery may need to restore from this archive",
            ));
        }
    }
    Ok(())
}

/// Opens the ledger for the member `own`, whose signing key this host must have.
fn open_ledger(cluster: &Cluster, settings: &AutoRecovery, own: &str) -> Result<Ledger, Failure> {
    let ledger = Ledger::open(cluster, settings)?;
    ledger.check_key(own)?;
    Ok(ledger)
}

fn local_member(context: &Context, connect: &ConnectOptions) -> Result<LocalMember, Failure> {
    MemberOptions::default().resolve(context, connect, "auto-recovery")
}

fn random_bytes<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        Failure::new(Code::Failed, format!("cannot generate random bytes: {error}"))
    })?;
    Ok(bytes)
}

/// The state of this host's automatic recovery process.
struct AutoRecoveryHost<'a> {
    context: &'a Context,
    cluster: &'a Cluster,
    settings: &'a AutoRecovery,
    connect: &'a ConnectOptions,
    local: LocalMember,
    ledger: Ledger,
    /// The ledger as the present credential files open it.
    opened_ledger: Reloading<Ledger>,
    durable: DurableState,
    client: Client,
    calls: CallRunner,
    observation: Observation,
    status: StatusPublisher,
    /// Process ID of the parent agent.
    agent_pid: Option<Pid>,
    /// The newest restore point, once the archives have been queried.
    newest_point: Option<LedgerPoint>,
    _process_lock: std::fs::File,
}

impl<'a> AutoRecoveryHost<'a> {
    fn new(context: &'a Context, options: &'a ConnectOptions) -> Result<Self, Failure> {
        // Read the parent first, because the agent may exit during the slower setup below.
        let agent_pid = getppid();
        let (cluster, settings) = auto_recovery(context).ok_or_else(not_configured)?;
        let process_lock = local_state::lock_process(context)?;
        let local = local_member(context, options)?;
        let opened_ledger = Reloading::new(Ledger::credential_files(cluster, settings));
        let ledger = opened_ledger.get(|| open_ledger(cluster, settings, &local.name))?;
        ledger.probe()?;
        ensure_can_decrypt(cluster)?;
        Ok(Self {
            context,
            cluster,
            settings,
            connect: options,
            local,
            ledger,
            opened_ledger,
            durable: DurableState::load(context)?,
            client: connect(context, options)?.client,
            calls: context.calls()?,
            observation: Observation::new(settings.after.0),
            status: StatusPublisher::new(context)?,
            agent_pid,
            newest_point: None,
            _process_lock: process_lock,
        })
    }

    /// Runs the recovery loop until the process is interrupted, or until the agent exits while the
    /// loop is idle.
    fn run_loop(&mut self) -> Result<(), Failure> {
        let mut last_read: Option<Instant> = None;
        let mut last_cluster = None;
        loop {
            let was_emptied = self.durable.emptied.is_some();
            let is_emptied = self.is_emptied().unwrap_or_else(|failure| {
                self.status.publish_failure(&failure, true);
                false
            });
            // After a manual recovery, this host must register in the new cluster at once.
            let cluster = self.data_cluster_id();
            let has_other_data = std::mem::replace(&mut last_cluster, cluster) != cluster;
            if has_other_data || (is_emptied && !was_emptied) {
                last_read = None;
            }
            let is_stuck = self.check_leaderless()?;
            if self.has_leader(is_stuck) {
                self.observation.leaders.record_leader();
            }
            let is_idle =
                !is_stuck && self.durable.fenced.is_none() && !self.observation.is_waiting();
            if is_idle && getppid() != self.agent_pid {
                // The agent has exited. Its successor starts a new process.
                return Ok(());
            }
            let read_interval =
                if self.status.is_settled() { LEDGER_READ_INTERVAL } else { REGISTRATION_INTERVAL };
            if is_idle && last_read.is_some_and(|at| at.elapsed() < read_interval) {
                self.sleep(self.check_interval())?;
                continue;
            }
            last_read = Some(Instant::now());
            let open = || open_ledger(self.cluster, self.settings, &self.local.name);
            self.ledger.adopt_credentials(self.opened_ledger.get(open)?);
            let has_executed = self.tick(is_stuck || is_emptied).unwrap_or_else(|failure| {
                self.status.publish_failure(&failure, is_idle);
                false
            });
            self.calls.check_interrupted()?;
            if has_executed {
                last_read = None;
            } else {
                self.sleep(if is_idle { self.check_interval() } else { STEP_INTERVAL })?;
            }
        }
    }

    fn check_interval(&self) -> Duration {
        (self.settings.after.0 / LEADER_CHECKS_MIN).min(LEADER_CHECK_INTERVAL_MAX)
    }

    fn sleep(&self, time: Duration) -> Result<(), Failure> {
        self.calls.sleep(time)
    }

    /// Reads the shared recovery ledger and executes at most one step. Returns whether a step was
    /// executed.
    fn tick(&mut self, is_stuck: bool) -> Result<bool, Failure> {
        let action_lock = local_state::open_action_lock(self.context)?;
        if action_lock.try_lock().is_err() {
            self.status.publish(
                Phase::NotReady,
                "automatic recovery is waiting, because a manual rekindle command is running on \
                 this host",
                None,
            );
            return Ok(false);
        }
        // A manual command may have changed the saved state.
        self.durable = DurableState::load(self.context)?;
        self.save_pending_maintenance()?;
        self.reload_etcd_settings();
        let contents = self.ledger.read()?;
        local_state::remember_superseded(self.context, &contents.superseded_clusters());
        self.answer_liveness_call(&contents)?;
        if self.init_ledger(&contents)? {
            return Ok(true);
        }
        self.reconcile_fence(&contents)?;
        if let Some((id, None)) = self.current_fence()? {
            self.status.publish(
                Phase::Asks,
                &format!("another operation ({id}) has blocked this host's data directory"),
                Some(remedy!["finish or roll back that operation"]),
            );
            return Ok(false);
        }
        self.register(&contents)?;
        let blocker = self.blocker(&contents);
        if blocker.is_none() && self.alert_if_emptied_unclear(&contents)? {
            return Ok(false);
        }
        let (data, mark) = self.local_data(&contents)?;
        let view = contents.to_view(&self.settings.hosts, None)?;
        let open = view.open_epoch();
        if self.is_left_behind(&view) {
            self.resume_etcd(open)?;
            return Ok(true);
        }
        self.record_serving(is_stuck, open)?;
        let own = OwnState {
            name: self.local.name.clone(),
            data,
            mark,
            fenced_epoch: self.durable.fenced.map(|promise| Epoch(promise.epoch)),
            is_stuck: is_stuck && blocker.is_none(),
            is_late: self.check_timeout(open, &view),
            has_served: self.durable.served == Some(open.0) || self.durable.emptied.is_some(),
        };
        let (step, view) = self.decide_next(&own, view, &contents)?;
        let is_over = step == Step::Wait && own.fenced_epoch.is_none() && !is_stuck;
        if is_over && !self.check_outcome(open, &contents)? {
            return Ok(false);
        }
        // The commands that the status advises depend on this marker.
        self.mark_left_out(step == Step::Join)?;
        // After etcd was started, keep the previous status until the cluster has a leader.
        let is_starting = own.fenced_epoch.is_none() && !is_stuck && !self.has_leader(is_stuck);
        if !is_starting || !self.status.is_recovering() {
            let sees_leader = self.sees_leader(is_stuck);
            self.status.publish_step(&step, &own, &view, blocker.as_deref(), sees_leader);
        }
        match self.run_step(&step, &contents)? {
            Some(done) => {
                self.context.info(format!("recovery attempt {}: {done}", open.0));
                Ok(true)
            }
            None => Ok(false),
        }
    }

    /// Reads etcd's manifest or unit again, because administrators edit it during an outage. The
    /// earlier settings remain if it cannot be found, as may happen while etcd is stopped.
    fn reload_etcd_settings(&mut self) {
        if let Ok(LocalMember { etcd: Some(etcd), .. }) = local_member(self.context, self.connect) {
            self.local.etcd = Some(etcd);
        }
    }

    /// Refuses if etcd would drop the other members. Call this before a start is recorded or a
    /// fence is lifted, so that the step is retried and no supervisor can start etcd meanwhile.
    fn ensure_keeps_members(&self) -> Result<(), Failure> {
        let source = self.local.forces_new_cluster().filter(|_| self.settings.hosts.len() > 1);
        let Some(source) = source else { return Ok(()) };
        Err(Failure::refused(format!(
            "{}: etcd has --force-new-cluster in {source}, so it would drop all other members \
             when it starts",
            self.local.name
        ))
        .remedy("remove that flag from etcd's settings. Automatic recovery then continues"))
    }

    fn save_pending_maintenance(&mut self) -> Result<(), Failure> {
        match self.observation.pending_maintenance.take() {
            Some(maintenance) if maintenance != self.durable.maintenance => {
                self.durable.maintenance = maintenance;
                self.durable.save(self.context)
            }
            _ => Ok(()),
        }
    }

    /// Starts etcd on its existing data, and records that this was done in the current recovery
    /// attempt (epoch).
    fn resume_etcd(&mut self, open: Epoch) -> Result<(), Failure> {
        self.ensure_keeps_members()?;
        self.durable.resumed = Some(open.0);
        self.durable.save(self.context)?;
        member_steps::restart(self.context, &self.local, START_TIMEOUT)?;
        self.observation.reset_leaderless();
        self.context
            .info(format!("recovery attempt {}: started etcd with its existing data", open.0));
        Ok(())
    }

    /// Whether etcd is still stopped after the other hosts restarted with their existing data,
    /// because they reached their decision before this host was fenced.
    fn is_left_behind(&self, view: &LedgerView<String>) -> bool {
        let open = view.open_epoch().0;
        let last = open.checked_sub(1).and_then(|last| view.rounds.get(usize::from(last)));
        let is_resumed = last.is_some_and(|round| {
            matches!(round.decision, Some(Decision::Resume | Decision::GiveUp))
                && round.suspects.contains(&self.local.name)
        });
        let is_free = self.durable.fenced.is_none() && self.data_cluster_id().is_some();
        let is_stopped = || matches!(data_dir::is_running(&self.local.paths), Ok(false));
        is_resumed && is_free && self.durable.resumed != Some(open) && is_stopped()
    }

    /// Chooses the next step. The archives are queried only after all hosts have reported their
    /// data (voted).
    fn decide_next(
        &mut self,
        own: &OwnState<String>,
        view: LedgerView<String>,
        contents: &LedgerContents,
    ) -> Result<(Step<String>, LedgerView<String>), Failure> {
        let round = view.rounds.get(usize::from(view.open_epoch().0));
        let restores = round.is_some_and(|round| {
            own.fenced_epoch.is_some()
                && matches!(
                    tally_votes(&view, round),
                    VoteOutcome::Plan(_) | VoteOutcome::Impossible
                )
        });
        if !restores {
            return Ok((next_step(own, &view), view));
        }
        self.newest_point = match restore_point::newest_point(
            self.context,
            self.cluster,
            contents,
            self.durable.emptied.map(Moment),
        ) {
            // Give up, because a manual recovery is impossible while the members stay fenced.
            Err(_) if own.is_late => {
                return Ok((Step::Decide(view.open_epoch(), Decision::GiveUp), view));
            }
            newest => newest?,
        };
        let archived = self.newest_point.as_ref().map(|point| point.revision);
        let view = LedgerView { archived_revision: archived, ..view };
        Ok((next_step(own, &view), view))
    }

    /// Creates the ID of the shared recovery ledger, or checks it against the saved ID, because a
    /// host's promise to keep etcd stopped is valid in only one ledger. Returns whether it tried to
    /// create the ID.
    fn init_ledger(&mut self, contents: &LedgerContents) -> Result<bool, Failure> {
        match (&contents.id, &self.durable.ledger) {
            (Some(id), Some(known)) if id == known => Ok(false),
            (Some(id), None) => {
                self.durable.ledger = Some(id.clone());
                self.durable.save(self.context)?;
                Ok(false)
            }
            (None, None) => {
                let id = format!("{:08x}", u32::from_le_bytes(random_bytes()?));
                self.ledger.publish("ledger", &LedgerId { id })?;
                Ok(true)
            }
            (_, Some(_)) => Err(Failure::refused(format!(
                "the automatic recovery state in {} is missing, or was replaced since this host \
                 last used it",
                self.ledger.store.location()
            ))
            .remedy(
                "restore the objects under recovery/unattended. If they are permanently lost, \
                 delete unattended.json from the agent's state directory on all hosts while the \
                 cluster is healthy",
            )),
        }
    }

    fn registration(&self) -> Registration {
        let host = |host: &rekindle_config::AutoRecoveryHost| {
            (host.name.clone(), host.peer_urls.clone(), host.key.clone())
        };
        let hosts = self.settings.hosts.iter().map(host).collect();
        let cluster = self.data_cluster_id().filter(|_| self.durable.emptied.is_none());
        Registration { hosts, cluster }
    }

    fn register(&self, contents: &LedgerContents) -> Result<(), Failure> {
        let (own, registration) = (&self.local.name, self.registration());
        let registered = contents.registration(own);
        // A host that has lost its data keeps its earlier registration.
        let is_registered = registered.is_some_and(|registered| {
            registered.hosts == registration.hosts
                && (registration.cluster.is_none() || registered.cluster == registration.cluster)
        });
        if !is_registered {
            self.ledger.publish(
                &format!("hosts/{own}/{:05}", contents.next_registration(own)),
                &registration,
            )?;
        }
        Ok(())
    }

    /// Replies when `recover --declare-dead` asks, through shared storage, whether this host is
    /// alive.
    fn answer_liveness_call(&self, contents: &LedgerContents) -> Result<(), Failure> {
        let (own, open) =
            (&self.local.name, contents.to_view(&self.settings.hosts, None)?.open_epoch());
        let call = contents.epoch(open).and_then(|records| records.last_call(own));
        if let Some((number, false)) = call {
            self.ledger
                .publish(&format!("{:05}/answers/{own}/{number:05}", open.0), &LivenessCall {})?;
        }
        Ok(())
    }

    /// Whether this host has waited for the other hosts for the whole coordination timeout.
    fn has_wait_expired(&self) -> bool {
        self.observation.has_waited_for(self.settings.within.0)
    }

    /// The reason why no recovery may start now, if any. A recovery in progress continues.
    fn blocker(&self, contents: &LedgerContents) -> Option<String> {
        let hosts = self.registration().hosts;
        let differs = |name: &&String| {
            contents.registration(name).is_none_or(|registration| registration.hosts != hosts)
        };
        let own = &self.local.name;
        let mut others =
            self.settings.hosts.iter().map(|host| &host.name).filter(|name| *name != own);
        if let Some(other) = others.find(differs) {
            return Some(match contents.registration(other) {
                None => {
                    format!("the agent on {other} has not registered for automatic recovery yet")
                }
                Some(_) => {
                    format!("{other} has a different autoRecovery.hosts list in its configuration")
                }
            });
        }
        // A member that cannot be fenced cannot be recovered.
        if let Err(failure) = self.local.ensure_settings_match() {
            return Some(failure.message);
        }
        let members = hosts
            .iter()
            .flat_map(|(name, urls, _)| urls.iter().map(move |url| format!("{name}={url}")));
        let settings =
            member_steps::existing_cluster_settings(&members.collect::<Vec<_>>().join(","));
        if let Err(failure) = self.local.ensure_can_start(&settings) {
            return Some(failure.message);
        }
        let obstacles = self.local.obstacles(&self.local.settings_with_data(settings));
        if let Some(obstacle) = obstacles.into_iter().find(|obstacle| obstacle.is_blocking) {
            return Some(obstacle.message);
        }
        let election_timeout = self
            .local
            .configured_flags()
            .and_then(|source| source.flags.get("election-timeout")?.parse().ok());
        let minimum =
            election_timeout.map(|timeout| ELECTIONS_MIN * Duration::from_millis(timeout));
        if let Some(minimum) = minimum.filter(|minimum| self.settings.after.0 < *minimum) {
            return Some(format!(
                "autoRecovery.leaderlessTimeout is too short: it must be at least {ELECTIONS_MIN} \
                 times etcd's election timeout (minimum: {} s)",
                minimum.as_secs()
            ));
        }
        let now = jiff::Timestamp::now();
        let state = local_state::state_dir(self.context).ok()?;
        let pause = Pause::read(&state, now)
            .or_else(|| Pause::read(state.parent()?.parent()?, now))
            .map(|pause| pause.to_string());
        if let Some(why) = self.cluster.paused.clone().or(pause) {
            return Some(format!("the agent is paused: {why}"));
        }
        leader_probe::boot_grace_remaining(self.settings.after_boot.0)
            .or_else(|| self.durable.maintenance.clone())
    }

    /// Whether this host has waited too long for the other hosts. The timer restarts whenever this
    /// host's own state advances.
    fn check_timeout(&mut self, open: Epoch, view: &LedgerView<String>) -> bool {
        let own = &self.local.name;
        let round = view.rounds.get(usize::from(open.0));
        self.observation.record_wait(WaitState {
            epoch: open,
            has_suspected: round.is_some_and(|round| round.suspects.contains(own)),
            is_fenced: self.durable.fenced.is_some(),
            has_voted: round.is_some_and(|round| round.votes.contains_key(own)),
        });
        self.has_wait_expired()
    }

    /// Whether the cluster had a leader at the last check.
    fn sees_leader(&self, is_stuck: bool) -> bool {
        !is_stuck && self.observation.leaderless_for().is_zero()
    }

    /// Whether this host is not fenced and the cluster has a leader.
    fn has_leader(&self, is_stuck: bool) -> bool {
        self.sees_leader(is_stuck) && self.durable.fenced.is_none()
    }

    /// Records that the cluster had a leader in this recovery attempt (epoch), and restarts the
    /// components that were stopped with etcd.
    fn record_serving(&mut self, is_stuck: bool, open: Epoch) -> Result<(), Failure> {
        let (has_leader, had_leader) =
            (self.has_leader(is_stuck), self.observation.leaders.had_leader_in(open));
        if (has_leader || had_leader) && self.durable.served != Some(open.0) {
            self.durable.served = Some(open.0);
            self.durable.save(self.context)?;
        }
        if !has_leader {
            return Ok(());
        }
        if let Some(id) = self.durable.unfinished.clone() {
            member_steps::finish(&self.local, &id)?;
            self.durable.unfinished = None;
            self.durable.save(self.context)?;
        }
        Ok(())
    }
}
