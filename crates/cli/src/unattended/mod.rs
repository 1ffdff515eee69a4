//! `rekindle unattended`: this host's part of automatic recovery.
//!
//! `crates/recovery/src/unattended` chooses each step from freshly read state, and this module
//! executes it. It runs as a separate process that the agent restarts whenever it exits. A crash or
//! memory exhaustion therefore does not affect the agent, and every start exercises the code that
//! resumes from any step. `docs/recovery-protocol.md` explains why the protocol is safe.

mod emptied;
mod gate;
mod hand;
mod ledger;
mod memory;
mod point;
mod said;
mod sight;
mod steps;
mod telling;

pub(crate) use gate::{
    check_it_may_start, check_nobody_else_restores, check_there_was_none, hold, joins,
};
pub(crate) use hand::{brought_back, declare_dead};
use steps::STARTS_WITHIN;
pub(crate) use telling::told;

use crate::archive::{make_signing_key, open_configured};
use crate::args::ConnectArgs;
use crate::configured;
use crate::connect::connect;
use crate::failure::Failure;
use crate::member::{Here, MemberArgs, local, on_host};
use crate::output::print;
use crate::terminal::{self, Calls};
use clap::Args as ClapArgs;
use ledger::Ledger;
use memory::Memory;
use rekindle_agent::config::{Cluster, Unattended};
use rekindle_agent::guard::Pause;
use rekindle_agent::unattended::Phase;
use rekindle_archive::format::header::Moment;
use rekindle_client::Client;
pub(crate) use rekindle_recovery::unattended::FENCE;
use rekindle_recovery::unattended::{
    Choice, Decision, Epoch, Own, Patience, Seen, Step, choose, next,
};
use rustix::process::{Pid, getppid};
use said::{Call, Hello, Id, Pages, Point};
use sight::Leaders;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};
use telling::Telling;

/// Maximum interval between leader checks. At least `LOOKS_MIN` checks fit into the leaderless
/// timeout.
const LOOK_EVERY: Duration = Duration::from_secs(3);
const LOOKS_MIN: u32 = 10;
/// Minimum length of the leaderless timeout, in election timeouts, because an election may take
/// several attempts.
const ELECTIONS_MIN: u32 = 10;
/// Interval between ledger reads while the cluster is healthy. Each read costs a storage request.
const READ_EVERY: Duration = Duration::from_secs(60);
/// Interval between ledger reads while hosts are still registering.
const UNSETTLED_EVERY: Duration = Duration::from_secs(2);
/// Interval between steps during a recovery.
const WORK_EVERY: Duration = Duration::from_secs(1);
/// Advice for a user whose command would interfere with an automatic recovery.
pub(crate) const LEAVE_IT: &str = "do not intervene while the agents recover the cluster. Run `rekindle check` to see their \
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
        return print(&format!("{}\n", make_signing_key(path)?));
    }
    if args.adopt {
        return hand::adopt(&args.connect);
    }
    Host::new(&args.connect)?.take_part()
}

fn no_settings() -> Failure {
    Failure::usage("automatic recovery is not configured")
        .remedy("add --config FILE with a configuration that has `autoRecovery`")
}

/// Checks at startup that this host has a private key for each encrypted archive, so that a missing
/// key is not first noticed during an outage.
fn check_it_can_read(cluster: &Cluster) -> Result<(), Failure> {
    for archive in cluster.archives.iter().filter(|archive| archive.identities.is_empty()) {
        if open_configured(archive).is_ok_and(|opened| opened.is_sealed()) {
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

fn own_member(connect: &ConnectArgs) -> Result<Here, Failure> {
    MemberArgs::default().find(connect)
}

/// The state of this host's automatic recovery process.
struct Host {
    cluster: &'static Cluster,
    settings: &'static Unattended,
    here: Here,
    ledger: Ledger,
    memory: Memory,
    client: Client,
    calls: Calls,
    patience: Patience,
    telling: Telling,
    began: Instant,
    /// Process ID of the parent agent.
    agent: Option<Pid>,
    /// When this host began to wait for the others, and in which state.
    waits: Option<(Instant, Waits)>,
    /// The newest restore point, once the archives have been queried.
    newest: Option<Point>,
    /// Modification time of the local database at the last check.
    written: Option<SystemTime>,
    /// A new value for `Memory::unrest` that has not been saved yet.
    unrest: Option<Option<String>>,
    leaders: Leaders,
    _lock: std::fs::File,
}

/// The open epoch, and whether this host has reported no leader, is fenced, and has voted.
type Waits = (Epoch, bool, bool, bool);

impl Host {
    fn new(args: &ConnectArgs) -> Result<Self, Failure> {
        // Read the parent first, because the agent may exit during the slower setup below.
        let agent = getppid();
        let cluster = configured::cluster().ok_or_else(no_settings)?;
        let settings = cluster.unattended.as_ref().ok_or_else(no_settings)?;
        let lock = memory::lock()?;
        let here = own_member(args)?;
        let ledger = Ledger::open(cluster, settings)?;
        ledger.check_key(&here.name)?;
        ledger.probe()?;
        check_it_can_read(cluster)?;
        Ok(Self {
            cluster,
            settings,
            here,
            ledger,
            memory: Memory::read()?,
            client: connect(args)?.client,
            calls: Calls::new(terminal::stop_flag()?)?,
            patience: Patience::new(settings.after.0),
            telling: Telling::new()?,
            began: Instant::now(),
            agent,
            waits: None,
            newest: None,
            written: None,
            unrest: None,
            leaders: Leaders::default(),
            _lock: lock,
        })
    }

    /// Runs the recovery loop until the process is interrupted, or until the agent exits while the
    /// loop is idle.
    fn take_part(&mut self) -> Result<(), Failure> {
        let mut read: Option<Instant> = None;
        loop {
            let was_emptied = self.memory.emptied.is_some();
            let is_emptied = self.is_emptied().unwrap_or_else(|failure| {
                self.telling.failed(&failure, true);
                false
            });
            if is_emptied && !was_emptied {
                read = None;
            }
            let is_stuck = self.look()?;
            if self.is_led(is_stuck) {
                self.leaders.see();
            }
            let is_idle = !is_stuck && self.memory.fenced.is_none() && self.waits.is_none();
            if is_idle && getppid() != self.agent {
                // The agent has exited. Its successor starts a new process.
                return Ok(());
            }
            let every = if self.telling.is_settled() { READ_EVERY } else { UNSETTLED_EVERY };
            if is_idle && read.is_some_and(|at| at.elapsed() < every) {
                self.rest(self.look_every())?;
                continue;
            }
            read = Some(Instant::now());
            let has_done = self.turn(is_stuck || is_emptied).unwrap_or_else(|failure| {
                self.telling.failed(&failure, is_idle);
                false
            });
            self.calls.go_on()?;
            if has_done {
                read = None;
            } else {
                self.rest(if is_idle { self.look_every() } else { WORK_EVERY })?;
            }
        }
    }

    fn look_every(&self) -> Duration {
        (self.settings.after.0 / LOOKS_MIN).min(LOOK_EVERY)
    }

    fn rest(&self, time: Duration) -> Result<(), Failure> {
        self.calls.wait(async {
            tokio::time::sleep(time).await;
            Ok::<_, Failure>(())
        })
    }

    /// Reads the ledger and executes at most one step. Returns whether a step was executed.
    fn turn(&mut self, is_stuck: bool) -> Result<bool, Failure> {
        let hand = memory::hand()?;
        if hand.try_lock().is_err() {
            self.telling.say(
                Phase::NotReady,
                "a manual rekindle command is running on this host",
                None,
            );
            return Ok(false);
        }
        // A manual command may have changed the saved state.
        self.memory = Memory::read()?;
        if let Some(unrest) = self.unrest.take().filter(|unrest| *unrest != self.memory.unrest) {
            self.memory.unrest = unrest;
            self.memory.keep()?;
        }
        let pages = self.ledger.read()?;
        self.answer(&pages)?;
        if self.begin_ledger(&pages)? {
            return Ok(true);
        }
        self.keep_promise(&pages)?;
        if let Some((id, None)) = self.standing()? {
            self.telling.say(
                Phase::Asks,
                &format!("this host's data directory is fenced by another operation ({id})"),
                Some("finish or roll back that operation"),
            );
            return Ok(false);
        }
        self.say_hello(&pages)?;
        let hindrance = self.hindrance(&pages);
        if hindrance.is_none() && self.asks_what_emptied_it(&pages)? {
            return Ok(false);
        }
        let (data, mark) = self.holds(&pages)?;
        let seen = pages.seen(&self.settings.hosts, None)?;
        let open = seen.open();
        if self.is_left_behind(&seen) {
            self.memory.resumed = Some(open.0);
            self.memory.keep()?;
            on_host::start_again(&self.here, STARTS_WITHIN)?;
            self.patience.begin_anew(self.began.elapsed());
            eprintln!("recovery attempt {}: started etcd with its existing data", open.0);
            return Ok(true);
        }
        self.note_service(is_stuck, open)?;
        let own = Own {
            name: self.here.name.clone(),
            data,
            mark,
            fenced: self.memory.fenced.map(|promise| Epoch(promise.epoch)),
            is_stuck: is_stuck && hindrance.is_none(),
            is_late: self.is_late(open, &seen),
            has_served: self.memory.served == Some(open.0) || self.memory.emptied.is_some(),
        };
        let (step, seen) = self.decide_next(&own, seen, &pages)?;
        // After etcd was started, keep the previous status until the cluster has a leader.
        let is_starting = own.fenced.is_none() && !is_stuck && !self.is_led(is_stuck);
        if !is_starting || !self.telling.is_at_work() {
            self.telling.of(&step, &own, &seen, hindrance.as_deref());
        }
        match self.take(&step, &pages)? {
            Some(done) => {
                eprintln!("recovery attempt {}: {done}", open.0);
                Ok(true)
            }
            None => Ok(false),
        }
    }

    /// Whether etcd is still stopped after the other hosts resumed, because they reached their
    /// decision before this host was fenced.
    fn is_left_behind(&self, seen: &Seen<String>) -> bool {
        let open = seen.open().0;
        let last = open.checked_sub(1).and_then(|last| seen.rounds.get(usize::from(last)));
        let is_resumed = last.is_some_and(|round| {
            matches!(round.decision, Some(Decision::Resume | Decision::GiveUp))
                && round.suspects.contains(&self.here.name)
        });
        let is_free = self.memory.fenced.is_none() && self.cluster_of_data().is_some();
        let is_off = || matches!(local::runs(&self.here.place), Ok(false));
        is_resumed && is_free && self.memory.resumed != Some(open) && is_off()
    }

    /// Chooses the next step. The archives are queried only after all hosts have voted.
    fn decide_next(
        &mut self,
        own: &Own<String>,
        seen: Seen<String>,
        pages: &Pages,
    ) -> Result<(Step<String>, Seen<String>), Failure> {
        let round = seen.rounds.get(usize::from(seen.open().0));
        let restores = round.is_some_and(|round| {
            own.fenced.is_some()
                && matches!(choose(&seen, round), Choice::Plan(_) | Choice::Nothing)
        });
        if !restores {
            return Ok((next(own, &seen), seen));
        }
        self.newest = match point::newest(self.cluster, pages, self.memory.emptied.map(Moment)) {
            // Give up, because a manual recovery is impossible while the members stay fenced.
            Err(_) if own.is_late => {
                return Ok((Step::Decide(seen.open(), Decision::GiveUp), seen));
            }
            newest => newest?,
        };
        let archived = self.newest.as_ref().map(|point| point.revision);
        let seen = Seen { archived, ..seen };
        Ok((next(own, &seen), seen))
    }

    /// Creates the ledger's ID, or checks it against the saved one, because promises are valid in
    /// only one ledger. Returns whether it tried to create the ID.
    fn begin_ledger(&mut self, pages: &Pages) -> Result<bool, Failure> {
        match (&pages.id, &self.memory.ledger) {
            (Some(id), Some(known)) if id == known => Ok(false),
            (Some(id), None) => {
                self.memory.ledger = Some(id.clone());
                self.memory.keep()?;
                Ok(false)
            }
            (None, None) => {
                let mut chance = [0; 4];
                getrandom::fill(&mut chance).map_err(|error| {
                    Failure::new(
                        crate::failure::Code::Failed,
                        format!("cannot generate random bytes: {error}"),
                    )
                })?;
                let id = format!("{:08x}", u32::from_le_bytes(chance));
                self.ledger.say("ledger", &Id { id })?;
                Ok(true)
            }
            (_, Some(_)) => Err(Failure::refused(format!(
                "the automatic recovery state in {} is missing, or was replaced since this host \
                 last used it",
                self.ledger.store.place()
            ))
            .remedy(
                "restore the objects under recovery/unattended. If they are permanently lost, \
                 delete unattended.json from the agent's state directory on all hosts while the \
                 cluster is healthy",
            )),
        }
    }

    fn hello(&self) -> Hello {
        let host = |host: &rekindle_agent::config::UnattendedHost| {
            (host.name.clone(), host.peer_urls.clone(), host.key.clone())
        };
        let hosts = self.settings.hosts.iter().map(host).collect();
        let cluster = self.cluster_of_data().filter(|_| self.memory.emptied.is_none());
        Hello { hosts, cluster }
    }

    fn say_hello(&self, pages: &Pages) -> Result<(), Failure> {
        let (own, hello) = (&self.here.name, self.hello());
        let said = pages.hello(own);
        // A host that has lost its data keeps its earlier registration.
        let is_said = said.is_some_and(|said| {
            said.hosts == hello.hosts && (hello.cluster.is_none() || said.cluster == hello.cluster)
        });
        if !is_said {
            self.ledger.say(&format!("hosts/{own}/{:05}", pages.next_hello(own)), &hello)?;
        }
        Ok(())
    }

    /// Replies to a liveness call from `recover --declare-dead`.
    fn answer(&self, pages: &Pages) -> Result<(), Failure> {
        let (own, open) = (&self.here.name, pages.seen(&self.settings.hosts, None)?.open());
        let call = pages.page(open).and_then(|page| page.call(own));
        if let Some((number, false)) = call {
            self.ledger.say(&format!("{:05}/answers/{own}/{number:05}", open.0), &Call {})?;
        }
        Ok(())
    }

    /// Whether this host has waited for the others for the whole coordination timeout.
    fn has_waited(&self) -> bool {
        self.waits.is_some_and(|(since, _)| since.elapsed() >= self.settings.within.0)
    }

    /// The reason why no recovery may start now, if any. A recovery in progress continues.
    fn hindrance(&self, pages: &Pages) -> Option<String> {
        let hosts = self.hello().hosts;
        let differs = |name: &&String| pages.hello(name).is_none_or(|hello| hello.hosts != hosts);
        let own = &self.here.name;
        let others = self.settings.hosts.iter().map(|host| &host.name).filter(|name| *name != own);
        if let Some(other) = others.clone().find(differs) {
            return Some(match pages.hello(other) {
                None => {
                    format!("the agent on {other} has not registered for automatic recovery yet")
                }
                Some(_) => {
                    format!("{other} has a different autoRecovery.hosts list in its configuration")
                }
            });
        }
        // A member that cannot be fenced cannot be recovered.
        if let Err(failure) = self.here.check_it_is_told_so() {
            return Some(failure.what);
        }
        let members = hosts
            .iter()
            .flat_map(|(name, urls, _)| urls.iter().map(move |url| format!("{name}={url}")));
        let settings = on_host::existing(&members.collect::<Vec<_>>().join(","));
        if let Err(failure) = self.here.ensure_can_start(&settings) {
            return Some(failure.what);
        }
        let told =
            self.here.told().and_then(|told| told.flags.get("election-timeout")?.parse().ok());
        let elections = told.map(|timeout| ELECTIONS_MIN * Duration::from_millis(timeout));
        if let Some(least) = elections.filter(|least| self.settings.after.0 < *least) {
            return Some(format!(
                "autoRecovery.leaderlessTimeout is too short: it must be at least {ELECTIONS_MIN} \
                 times etcd's election timeout (minimum: {} s)",
                least.as_secs()
            ));
        }
        let now = jiff::Timestamp::now();
        let state = memory::directory().ok()?;
        let pause = Pause::read(&state, now)
            .or_else(|| Pause::read(state.parent()?.parent()?, now))
            .map(|pause| pause.to_string());
        if let Some(why) = self.cluster.paused.clone().or(pause) {
            return Some(format!("the agent is paused: {why}"));
        }
        sight::why_not_yet(self.settings.after_boot.0).or_else(|| self.memory.unrest.clone())
    }

    /// Whether the coordination timeout has expired. The timer restarts whenever this host's own
    /// state advances.
    fn is_late(&mut self, open: Epoch, seen: &Seen<String>) -> bool {
        let own = &self.here.name;
        let round = seen.rounds.get(usize::from(open.0));
        let suspects = round.is_some_and(|round| round.suspects.contains(own));
        let votes = round.is_some_and(|round| round.votes.contains_key(own));
        let waits = (open, suspects, self.memory.fenced.is_some(), votes);
        if !waits.1 && !waits.2 {
            self.waits = None;
            return false;
        }
        let since = self.waits.filter(|(_, before)| *before == waits).map(|(since, _)| since);
        let since = since.unwrap_or_else(Instant::now);
        self.waits = Some((since, waits));
        self.has_waited()
    }

    /// Whether this host is not fenced and the cluster has a leader.
    fn is_led(&self, is_stuck: bool) -> bool {
        let still_for = self.patience.still_for(self.began.elapsed());
        !is_stuck && still_for.is_zero() && self.memory.fenced.is_none()
    }

    /// Records that the cluster had a leader in this epoch, and restarts the components that were
    /// stopped with etcd.
    fn note_service(&mut self, is_stuck: bool, open: Epoch) -> Result<(), Failure> {
        let (is_led, was_led) = (self.is_led(is_stuck), self.leaders.seen_in(open));
        if (is_led || was_led) && self.memory.served != Some(open.0) {
            self.memory.served = Some(open.0);
            self.memory.keep()?;
        }
        if !is_led {
            return Ok(());
        }
        if let Some(id) = self.memory.unfinished.clone() {
            on_host::finish(&self.here, &id)?;
            self.memory.unfinished = None;
            self.memory.keep()?;
        }
        Ok(())
    }
}
