//! `rekindle unattended`: this host's part of automatic recovery.
//!
//! `crates/recovery/src/unattended` chooses each step from freshly read state, and this module
//! executes it. It runs as a separate process that the agent restarts whenever it exits. A crash or
//! memory exhaustion therefore does not affect the agent, and every start exercises the code that
//! resumes from any step. `docs/recovery-protocol.md` explains why the protocol is safe.

mod empty_start;
mod leader_probe;
mod ledger;
mod local_state;
mod messages;
mod overrides;
mod restore_point;
mod start_gate;
mod status;
mod steps;

pub(crate) use overrides::{adopt_or_warn, declare_dead};
pub(crate) use start_gate::{
    ensure_may_start, ensure_no_auto_recovery, ensure_no_prior_cluster, record_join,
    suspend_auto_recovery,
};
pub(crate) use status::read_status;
use steps::START_TIMEOUT;

use super::member::{LocalMember, MemberArgs, data_dir, steps as member_steps};
use crate::args::ConnectArgs;
use crate::ops::access::archive::open_configured;
use crate::ops::access::cluster::connect;
use crate::ops::access::key_files::create_signing_key;
use crate::ops::calls::CallRunner;
use crate::ops::configured;
use crate::ops::error::Failure;
use crate::output::print;
use crate::terminal;
use clap::Args as ClapArgs;
use leader_probe::LeaderTracker;
use ledger::Ledger;
use local_state::DurableState;
use messages::{LedgerContents, LedgerId, LedgerPoint, LivenessCall, Registration};
use rekindle_archive::format::header::Moment;
use rekindle_client::Client;
use rekindle_config::{Cluster, Unattended};
use rekindle_protocol::pause::Pause;
use rekindle_protocol::unattended::Phase;
pub(crate) use rekindle_recovery::plan::unattended::FENCE_PREFIX;
use rekindle_recovery::plan::unattended::{
    Decision, Epoch, LeaderlessTimer, LedgerView, OwnState, Step, VoteOutcome, next_step,
    tally_votes,
};
use rustix::process::{Pid, getppid};
use status::StatusPublisher;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

/// Maximum interval between leader checks. At least `LEADER_CHECKS_MIN` checks fit into the leaderless
/// timeout.
const LEADER_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(3);
const LEADER_CHECKS_MIN: u32 = 10;
/// Minimum length of the leaderless timeout, in election timeouts, because an election may take
/// several attempts.
const ELECTIONS_MIN: u32 = 10;
/// Interval between ledger reads while the cluster is healthy. Each read costs a storage request.
const LEDGER_READ_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between ledger reads while hosts are still registering.
const REGISTRATION_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between steps during a recovery.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// Advice for a user whose command would interfere with an automatic recovery.
pub(crate) const DO_NOT_INTERVENE: &str = "do not intervene while the agents recover the cluster. Run `rekindle check` to see their \
     progress and whether they need help";

/// Run this host's part of automatic recovery (started by the agent)
///
/// The hosts are listed under `autoRecovery` in the configuration. When the cluster has had no
/// leader for long enough, all hosts stop etcd, report their data through an archive's storage, and
/// agree on one plan. If a quorum of members has intact data, they are restarted and nothing is
/// lost. Otherwise, all members are restored from the source that loses the least data. If the safe
/// choice is unclear, the agent alerts an administrator.
#[derive(Debug, ClapArgs)]
pub(crate) struct UnattendedArgs {
    /// Create this host's signing key in FILE, and print the public key for the configuration of
    /// all hosts
    #[arg(
        long = "generate-key",
        alias = "make-key",
        value_name = "FILE",
        conflicts_with = "adopt"
    )]
    pub make_key: Option<PathBuf>,
    /// Register the running cluster as the current cluster, after a manual recovery
    #[arg(long)]
    pub adopt: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

pub(crate) fn run(args: &UnattendedArgs) -> Result<(), Failure> {
    if let Some(path) = &args.make_key {
        return print(&format!("{}\n", create_signing_key(path)?));
    }
    if args.adopt {
        return overrides::adopt(&args.connect);
    }
    Participant::new(&args.connect)?.run_loop()
}

fn not_configured() -> Failure {
    Failure::usage("automatic recovery is not configured")
        .remedy("add --config FILE with a configuration that has `autoRecovery`")
}

/// Checks at startup that this host has a private key for each encrypted archive, so that a missing
/// key is not first noticed during an outage.
fn ensure_can_decrypt(cluster: &Cluster) -> Result<(), Failure> {
    for archive in cluster.archives.iter().filter(|archive| archive.identities.is_empty()) {
        if open_configured(archive).is_ok_and(|opened| opened.is_encrypted()) {
            let what = format!(
                "no private key is configured on this host for the encrypted archive {}",
                archive.place
            );
            return Err(Failure::refused(what).remedy(
                "add the key file to that archive's `identityFiles` on all hosts. Automatic \
                 recovery may need to restore from this archive",
            ));
        }
    }
    Ok(())
}

fn local_member(connect: &ConnectArgs) -> Result<LocalMember, Failure> {
    MemberArgs::default().resolve(connect)
}

/// The state of this host's automatic recovery process.
struct Participant {
    cluster: &'static Cluster,
    settings: &'static Unattended,
    local: LocalMember,
    ledger: Ledger,
    durable: DurableState,
    client: Client,
    calls: CallRunner,
    leaderless: LeaderlessTimer,
    status: StatusPublisher,
    started_at: Instant,
    /// Process ID of the parent agent.
    agent_pid: Option<Pid>,
    /// When this host began to wait for the others, and in which state.
    waiting_since: Option<(Instant, WaitState)>,
    /// The newest restore point, once the archives have been queried.
    newest_point: Option<LedgerPoint>,
    /// Modification time of the local database at the last check.
    db_modified: Option<SystemTime>,
    /// A new value for `DurableState::pending_unrest` that has not been saved yet.
    pending_unrest: Option<Option<String>>,
    leaders: LeaderTracker,
    _lock: std::fs::File,
}

/// The open epoch, and whether this host has reported no leader, is fenced, and has voted.
type WaitState = (Epoch, bool, bool, bool);

impl Participant {
    fn new(args: &ConnectArgs) -> Result<Self, Failure> {
        // Read the parent first, because the agent may exit during the slower setup below.
        let agent = getppid();
        let cluster = configured::cluster().ok_or_else(not_configured)?;
        let settings = cluster.unattended.as_ref().ok_or_else(not_configured)?;
        let lock = local_state::lock_process()?;
        let here = local_member(args)?;
        let ledger = Ledger::open(cluster, settings)?;
        ledger.check_key(&here.name)?;
        ledger.probe()?;
        ensure_can_decrypt(cluster)?;
        Ok(Self {
            cluster,
            settings,
            local: here,
            ledger,
            durable: DurableState::load()?,
            client: connect(args)?.client,
            calls: CallRunner::new(terminal::stop_flag()?)?,
            leaderless: LeaderlessTimer::new(settings.after.0),
            status: StatusPublisher::new()?,
            started_at: Instant::now(),
            agent_pid: agent,
            waiting_since: None,
            newest_point: None,
            db_modified: None,
            pending_unrest: None,
            leaders: LeaderTracker::default(),
            _lock: lock,
        })
    }

    /// Runs the recovery loop until the process is interrupted, or until the agent exits while the
    /// loop is idle.
    fn run_loop(&mut self) -> Result<(), Failure> {
        let mut read: Option<Instant> = None;
        loop {
            let was_emptied = self.durable.emptied.is_some();
            let is_emptied = self.is_emptied().unwrap_or_else(|failure| {
                self.status.publish_failure(&failure, true);
                false
            });
            if is_emptied && !was_emptied {
                read = None;
            }
            let is_stuck = self.check_leaderless()?;
            if self.has_leader(is_stuck) {
                self.leaders.record_leader();
            }
            let is_idle =
                !is_stuck && self.durable.fenced.is_none() && self.waiting_since.is_none();
            if is_idle && getppid() != self.agent_pid {
                // The agent has exited. Its successor starts a new process.
                return Ok(());
            }
            let every =
                if self.status.is_settled() { LEDGER_READ_INTERVAL } else { REGISTRATION_INTERVAL };
            if is_idle && read.is_some_and(|at| at.elapsed() < every) {
                self.sleep(self.check_interval())?;
                continue;
            }
            read = Some(Instant::now());
            let has_done = self.tick(is_stuck || is_emptied).unwrap_or_else(|failure| {
                self.status.publish_failure(&failure, is_idle);
                false
            });
            self.calls.check_interrupted()?;
            if has_done {
                read = None;
            } else {
                self.sleep(if is_idle { self.check_interval() } else { STEP_INTERVAL })?;
            }
        }
    }

    fn check_interval(&self) -> Duration {
        (self.settings.after.0 / LEADER_CHECKS_MIN).min(LEADER_CHECK_INTERVAL_MAX)
    }

    fn sleep(&self, time: Duration) -> Result<(), Failure> {
        self.calls.wait(async {
            tokio::time::sleep(time).await;
            Ok::<_, Failure>(())
        })
    }

    /// Reads the ledger and executes at most one step. Returns whether a step was executed.
    fn tick(&mut self, is_stuck: bool) -> Result<bool, Failure> {
        let hand = local_state::open_action_lock()?;
        if hand.try_lock().is_err() {
            self.status.publish(
                Phase::NotReady,
                "a manual rekindle command is running on this host",
                None,
            );
            return Ok(false);
        }
        // A manual command may have changed the saved state.
        self.durable = DurableState::load()?;
        if let Some(unrest) =
            self.pending_unrest.take().filter(|unrest| *unrest != self.durable.unrest)
        {
            self.durable.unrest = unrest;
            self.durable.save()?;
        }
        let pages = self.ledger.read()?;
        self.answer_liveness_call(&pages)?;
        if self.init_ledger(&pages)? {
            return Ok(true);
        }
        self.reconcile_fence(&pages)?;
        if let Some((id, None)) = self.current_fence()? {
            self.status.publish(
                Phase::Asks,
                &format!("this host's data directory is fenced by another operation ({id})"),
                Some("finish or roll back that operation"),
            );
            return Ok(false);
        }
        self.register(&pages)?;
        let hindrance = self.blocker(&pages);
        if hindrance.is_none() && self.alert_if_emptied_unclear(&pages)? {
            return Ok(false);
        }
        let (data, mark) = self.local_data(&pages)?;
        let view = pages.to_view(&self.settings.hosts, None)?;
        let open = view.open_epoch();
        if self.is_left_behind(&view) {
            self.durable.resumed = Some(open.0);
            self.durable.save()?;
            member_steps::restart(&self.local, START_TIMEOUT)?;
            self.leaderless.reset(self.started_at.elapsed());
            eprintln!("recovery attempt {}: started etcd with its existing data", open.0);
            return Ok(true);
        }
        self.record_serving(is_stuck, open)?;
        let own = OwnState {
            name: self.local.name.clone(),
            data,
            mark,
            next_fenced_step: self.durable.fenced.map(|promise| Epoch(promise.epoch)),
            is_stuck: is_stuck && hindrance.is_none(),
            is_late: self.check_timeout(open, &view),
            has_served: self.durable.served == Some(open.0) || self.durable.emptied.is_some(),
        };
        let (step, view) = self.decide_next(&own, view, &pages)?;
        // After etcd was started, keep the previous status until the cluster has a leader.
        let is_starting = own.next_fenced_step.is_none() && !is_stuck && !self.has_leader(is_stuck);
        if !is_starting || !self.status.is_recovering() {
            self.status.publish_step(&step, &own, &view, hindrance.as_deref());
        }
        match self.run_step(&step, &pages)? {
            Some(done) => {
                eprintln!("recovery attempt {}: {done}", open.0);
                Ok(true)
            }
            None => Ok(false),
        }
    }

    /// Whether etcd is still stopped after the other hosts resumed, because they reached their
    /// decision before this host was fenced.
    fn is_left_behind(&self, view: &LedgerView<String>) -> bool {
        let open = view.open_epoch().0;
        let last = open.checked_sub(1).and_then(|last| view.rounds.get(usize::from(last)));
        let is_resumed = last.is_some_and(|round| {
            matches!(round.decision, Some(Decision::Resume | Decision::GiveUp))
                && round.suspects.contains(&self.local.name)
        });
        let is_free = self.durable.fenced.is_none() && self.data_cluster_id().is_some();
        let is_off = || matches!(data_dir::is_running(&self.local.paths), Ok(false));
        is_resumed && is_free && self.durable.resumed != Some(open) && is_off()
    }

    /// Chooses the next step. The archives are queried only after all hosts have voted.
    fn decide_next(
        &mut self,
        own: &OwnState<String>,
        view: LedgerView<String>,
        pages: &LedgerContents,
    ) -> Result<(Step<String>, LedgerView<String>), Failure> {
        let round = view.rounds.get(usize::from(view.open_epoch().0));
        let restores = round.is_some_and(|round| {
            own.next_fenced_step.is_some()
                && matches!(
                    tally_votes(&view, round),
                    VoteOutcome::Plan(_) | VoteOutcome::Impossible
                )
        });
        if !restores {
            return Ok((next_step(own, &view), view));
        }
        self.newest_point = match restore_point::newest_point(
            self.cluster,
            pages,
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

    /// Creates the ledger's ID, or checks it against the saved one, because promises are valid in
    /// only one ledger. Returns whether it tried to create the ID.
    fn init_ledger(&mut self, pages: &LedgerContents) -> Result<bool, Failure> {
        match (&pages.id, &self.durable.ledger) {
            (Some(id), Some(known)) if id == known => Ok(false),
            (Some(id), None) => {
                self.durable.ledger = Some(id.clone());
                self.durable.save()?;
                Ok(false)
            }
            (None, None) => {
                let mut chance = [0; 4];
                getrandom::fill(&mut chance).map_err(|error| {
                    Failure::new(
                        rekindle_protocol::exit::Code::Failed,
                        format!("cannot generate random bytes: {error}"),
                    )
                })?;
                let id = format!("{:08x}", u32::from_le_bytes(chance));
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
        let host = |host: &rekindle_config::UnattendedHost| {
            (host.name.clone(), host.peer_urls.clone(), host.key.clone())
        };
        let hosts = self.settings.hosts.iter().map(host).collect();
        let cluster = self.data_cluster_id().filter(|_| self.durable.emptied.is_none());
        Registration { hosts, cluster }
    }

    fn register(&self, pages: &LedgerContents) -> Result<(), Failure> {
        let (own, hello) = (&self.local.name, self.registration());
        let registered = pages.registration(own);
        // A host that has lost its data keeps its earlier registration.
        let is_said = registered.is_some_and(|registered| {
            registered.hosts == hello.hosts
                && (hello.cluster.is_none() || registered.cluster == hello.cluster)
        });
        if !is_said {
            self.ledger
                .publish(&format!("hosts/{own}/{:05}", pages.next_registration(own)), &hello)?;
        }
        Ok(())
    }

    /// Replies to a liveness call from `recover --declare-dead`.
    fn answer_liveness_call(&self, pages: &LedgerContents) -> Result<(), Failure> {
        let (own, open) =
            (&self.local.name, pages.to_view(&self.settings.hosts, None)?.open_epoch());
        let call = pages.epoch(open).and_then(|page| page.last_call(own));
        if let Some((number, false)) = call {
            self.ledger
                .publish(&format!("{:05}/answers/{own}/{number:05}", open.0), &LivenessCall {})?;
        }
        Ok(())
    }

    /// Whether this host has waited for the others for the whole coordination timeout.
    fn has_wait_expired(&self) -> bool {
        self.waiting_since.is_some_and(|(since, _)| since.elapsed() >= self.settings.within.0)
    }

    /// The reason why no recovery may start now, if any. A recovery in progress continues.
    fn blocker(&self, pages: &LedgerContents) -> Option<String> {
        let hosts = self.registration().hosts;
        let differs =
            |name: &&String| pages.registration(name).is_none_or(|hello| hello.hosts != hosts);
        let own = &self.local.name;
        let others = self.settings.hosts.iter().map(|host| &host.name).filter(|name| *name != own);
        if let Some(other) = others.clone().find(differs) {
            return Some(match pages.registration(other) {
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
        let told = self
            .local
            .configured_flags()
            .and_then(|told| told.flags.get("election-timeout")?.parse().ok());
        let elections = told.map(|timeout| ELECTIONS_MIN * Duration::from_millis(timeout));
        if let Some(least) = elections.filter(|least| self.settings.after.0 < *least) {
            return Some(format!(
                "autoRecovery.leaderlessTimeout is too short: it must be at least {ELECTIONS_MIN} \
                 times etcd's election timeout (minimum: {} s)",
                least.as_secs()
            ));
        }
        let now = jiff::Timestamp::now();
        let state = local_state::state_dir().ok()?;
        let pause = Pause::read(&state, now)
            .or_else(|| Pause::read(state.parent()?.parent()?, now))
            .map(|pause| pause.to_string());
        if let Some(why) = self.cluster.paused.clone().or(pause) {
            return Some(format!("the agent is paused: {why}"));
        }
        leader_probe::boot_grace_remaining(self.settings.after_boot.0)
            .or_else(|| self.durable.unrest.clone())
    }

    /// Whether the coordination timeout has expired. The timer restarts whenever this host's own
    /// state advances.
    fn check_timeout(&mut self, open: Epoch, view: &LedgerView<String>) -> bool {
        let own = &self.local.name;
        let round = view.rounds.get(usize::from(open.0));
        let suspects = round.is_some_and(|round| round.suspects.contains(own));
        let votes = round.is_some_and(|round| round.votes.contains_key(own));
        let waits = (open, suspects, self.durable.fenced.is_some(), votes);
        if !waits.1 && !waits.2 {
            self.waiting_since = None;
            return false;
        }
        let since =
            self.waiting_since.filter(|(_, before)| *before == waits).map(|(since, _)| since);
        let since = since.unwrap_or_else(Instant::now);
        self.waiting_since = Some((since, waits));
        self.has_wait_expired()
    }

    /// Whether this host is not fenced and the cluster has a leader.
    fn has_leader(&self, is_stuck: bool) -> bool {
        let still_for = self.leaderless.leaderless_for(self.started_at.elapsed());
        !is_stuck && still_for.is_zero() && self.durable.fenced.is_none()
    }

    /// Records that the cluster had a leader in this epoch, and restarts the components that were
    /// stopped with etcd.
    fn record_serving(&mut self, is_stuck: bool, open: Epoch) -> Result<(), Failure> {
        let (is_led, was_led) = (self.has_leader(is_stuck), self.leaders.had_leader_in(open));
        if (is_led || was_led) && self.durable.served != Some(open.0) {
            self.durable.served = Some(open.0);
            self.durable.save()?;
        }
        if !is_led {
            return Ok(());
        }
        if let Some(id) = self.durable.unfinished.clone() {
            member_steps::finish(&self.local, &id)?;
            self.durable.unfinished = None;
            self.durable.save()?;
        }
        Ok(())
    }
}
