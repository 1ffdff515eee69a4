//! `rekindle replace`: replaces this host's member while the other members keep the quorum.

use super::on_host::no_longer_left_out;
use super::{Here, Identity, MemberArgs, local};
use crate::args::ConnectArgs;
use crate::connect::connect;
use crate::discovery::one_cluster;
use crate::failure::{Code, Failure};
use crate::output;
use crate::terminal::{self, Calls, confirm};
use crate::time::{self, parse_duration};
use crate::unattended;
use clap::Args as ClapArgs;
use rekindle_client::{Client, Error, EtcdFault, MemberInfo, Role, Status};
use rekindle_datadir::{Fence, RealDisk, fence_at};
use rekindle_recovery::health::{Observed, ObservedMember, observe};
use rekindle_recovery::host::Settings;
use rekindle_recovery::replace::{Listed, Refusal, Situation, Step};
use std::cell::{OnceCell, RefCell};
use std::fmt::Write;
use std::time::{Duration, Instant};

/// Interval between attempts to promote the learner, and between other polls.
const PROMOTE_EVERY: Duration = Duration::from_millis(300);
/// Timeout for the status of all members.
const OBSERVE_WITHIN: Duration = Duration::from_secs(4);
/// Timeout of one status query to a member that was just promoted.
const PROMOTED_WITHIN: Duration = Duration::from_millis(700);
/// Timeout for the cluster to accept a membership change.
const CHANGES_WITHIN: Duration = Duration::from_secs(60);
/// Prefix of the fence IDs that this command creates.
const FENCE: &str = "replace-";
/// Advice for an administrator who finds an unfinished replacement.
const GO_ON: &str = "To resume, run `rekindle replace` again on this host. While the cluster still lists the old \
     member, `rekindle replace --rollback` restarts it with its old data.";

/// Replace this host's failed etcd member while the other members have a quorum
///
/// Run the command on the failed member's host. It stops etcd, moves the data directory aside and
/// fences it, removes the member, and adds it again as a learner. It then starts etcd with an empty
/// data directory, and promotes the learner when it has caught up. No data is deleted.
///
/// If the command is interrupted, run it again to resume. It also continues with a learner that was
/// added by other means.
#[derive(Debug, ClapArgs)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    pub member: MemberArgs,
    /// Timeout for the new member to catch up with the cluster
    #[arg(long = "catch-up-timeout", alias = "catch-up", value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
    pub catch_up: Duration,
    /// Timeout for etcd to start, and for the member to become healthy after its promotion
    #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub serves_within: Duration,
    /// Roll back an interrupted replacement and restart the member with its old data. Possible only
    /// while the cluster still lists the old member
    #[arg(long = "rollback", alias = "undo")]
    pub undo: bool,
    /// Print the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

pub(crate) fn run(args: &ReplaceArgs) -> Result<(), Failure> {
    let here = args.member.find(&args.connect)?;
    let _hand = unattended::hold()?;
    let calls = Calls::new(terminal::stop_flag()?)?;
    let client = calls.wait(one_cluster(connect(&args.connect)?.client))?;
    let begun = RefCell::default();
    let replacing = Replacing { here, calls, client, args, begun, cluster: OnceCell::new() };
    if args.undo {
        return replacing.undo();
    }
    let situation = replacing.look()?;
    if let (Err(Refusal::Serves), true) = (situation.plan(), replacing.here.host.is_unfinished()) {
        replacing.here.host.finish()?;
        return output::print(
            "The member is healthy. Components that were stopped together with etcd are running \
             again.\n",
        );
    }
    let plan = situation.plan().map_err(|refusal| replacing.refused(refusal))?;
    output::print(&replacing.text(&situation, &plan)?)?;
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        confirm("The member will be replaced.")?;
    }
    replacing.carry_out().map_err(|failure| match &*replacing.begun.borrow() {
        Some(step) if failure.code == Code::Interrupted => {
            failure.after(&format!("last step started: {step}\n{GO_ON}"))
        }
        _ => failure,
    })
}

struct Replacing<'a> {
    here: Here,
    calls: Calls,
    client: Client,
    args: &'a ReplaceArgs,
    /// Description of the last step that was started.
    begun: RefCell<Option<String>>,
    /// The ID of the cluster that answered first. No other cluster is used afterwards.
    cluster: OnceCell<u64>,
}

impl Replacing<'_> {
    fn members(&self) -> Result<Vec<MemberInfo>, Failure> {
        let list = self.calls.wait(self.client.member_list())?;
        let (first, now) =
            (*self.cluster.get_or_init(|| list.header.cluster_id), list.header.cluster_id);
        if first != now {
            let what =
                format!("the endpoints belong to two different clusters, {first:x} and {now:x}");
            return Err(Failure::refused(what)
                .remedy("list only endpoints of this member's cluster in --endpoints"));
        }
        Ok(list.members)
    }

    fn serves(&self, member: &ObservedMember) -> bool {
        let is_own = |status: &Status| self.cluster.get() == Some(&status.header.cluster_id);
        member.serves() && member.status().is_none_or(is_own)
    }

    fn look(&self) -> Result<Situation, Failure> {
        let list = self.members().map_err(|failure| match failure.code {
            Code::Transient => failure.remedy(
                "run `rekindle check` to see whether the cluster has a quorum. A member cannot be \
                 replaced without a quorum",
            ),
            _ => failure,
        })?;
        let observed = self.observe(OBSERVE_WITHIN)?;
        let serving = observed.members.iter().filter(|member| self.serves(member));
        let members = list.into_iter().map(|it| Listed {
            id: it.id,
            started: !it.client_urls.is_empty(),
            name: it.name,
            peer_urls: it.peer_urls,
            votes: it.role == Role::Voter,
        });
        Ok(Situation {
            members: members.collect(),
            serving: serving.filter_map(|member| member.id).collect(),
            peer_urls: self.here.peer_urls.clone(),
            local: local::look(&self.here.place)?,
            runs: local::runs(&self.here.place)?,
        })
    }

    fn observe(&self, within: Duration) -> Result<Observed, Failure> {
        let observed = observe(&self.client, within, false);
        self.calls.wait(async { Ok::<_, Failure>(observed.await) })
    }

    fn carry_out(&self) -> Result<(), Failure> {
        let mut done = 0;
        loop {
            let situation = self.look()?;
            let step = match situation.next() {
                Err(Refusal::Serves) if done > 0 => break,
                next => next.map_err(|refusal| self.refused(refusal))?,
            };
            self.begin(step, &situation)?;
            done += 1;
        }
        let Here { name, host, .. } = &self.here;
        host.finish()?;
        output::print(&format!("Replaced {name}. It is a healthy voting member again.\n"))
    }

    /// Prints a step and executes it.
    fn begin(&self, step: Step, situation: &Situation) -> Result<(), Failure> {
        let words = self.words(step, situation)?;
        eprintln!("{words}");
        *self.begun.borrow_mut() = Some(words);
        self.take(step, situation)
    }

    fn take(&self, step: Step, situation: &Situation) -> Result<(), Failure> {
        let Self { here, calls, client, .. } = self;
        match step {
            Step::SetAside => {
                here.fence(&self.fence_id()?, &format!("This member is being replaced. {GO_ON}"))
            }
            Step::Remove(id) => self.change(
                || calls.wait(client.member_remove(id)),
                |members| members.iter().all(|it| it.id != id),
            ),
            Step::Add => {
                let urls = &here.peer_urls;
                let add = || {
                    let added = client.member_add(urls.clone(), Role::Learner);
                    let added = calls.wait(async { Ok::<_, Failure>(added.await) })?;
                    added.map_err(|error| match error {
                        // etcd derives a member ID from the peer URLs and the current second, so
                        // the ID can equal that of the member just removed.
                        Error::Etcd { fault: EtcdFault::MemberNotFound, .. } => {
                            Failure::new(Code::Transient, error.to_string())
                        }
                        error => error.into(),
                    })
                };
                self.change(
                    || add().map(drop),
                    |members| members.iter().any(|it| it.peer_urls == *urls),
                )
            }
            Step::Start(id) => {
                // This may fail, so it runs before the fence is lifted. Without the fence, etcd
                // could start on an empty directory.
                unattended::joins(here)?;
                Fence::new(&here.place, &self.fence_id()?)?.open_empty(&RealDisk)?;
                self.start(id, situation)
            }
            Step::StartAgain(id) => {
                unattended::joins(here)?;
                self.start(id, situation)
            }
            Step::Promote(id) => {
                self.promote(id)?;
                self.wait_until_it_serves(id)
            }
        }
    }

    /// Retries a membership change until `is_so` holds. etcd rejects changes until its members have
    /// been connected for a few seconds.
    fn change(
        &self,
        change: impl Fn() -> Result<(), Failure>,
        is_so: impl Fn(&[MemberInfo]) -> bool,
    ) -> Result<(), Failure> {
        let until = Instant::now() + CHANGES_WITHIN;
        loop {
            match change() {
                Err(failure) if failure.code == Code::Transient && Instant::now() < until => {
                    // Another client made the change first, or the response was lost.
                    if self.members().is_ok_and(|members| is_so(&members)) {
                        return Ok(());
                    }
                }
                Err(_) if is_so(&self.members()?) => return Ok(()),
                changed => return changed,
            }
            self.rest()?;
        }
    }

    /// The ID of an existing fence that a replacement may take over, or else a new ID.
    fn fence_id(&self) -> Result<String, Failure> {
        match fence_at(&RealDisk, &self.here.place)? {
            // Automatic recovery fences a member that missed the recovery. A replacement adds it
            // again.
            Some(id) if id.starts_with(FENCE) || id.starts_with(unattended::FENCE) => Ok(id),
            Some(id) => Err(Failure::refused(format!(
                "{} is fenced by another operation ({id}), which is not a member replacement",
                self.here.place.data_dir.display()
            ))
            .remedy("finish or roll back that operation first")),
            None => Ok(format!("{FENCE}{}", time::for_names())),
        }
    }

    /// Startup settings of the new member.
    fn settings(&self, situation: &Situation) -> Settings {
        let Here { name, peer_urls, .. } = &self.here;
        let others = situation.members.iter().filter(|it| it.peer_urls != *peer_urls);
        let others = others.flat_map(|it| {
            // etcd ignores the other members' names, and a member that has never started has none.
            let name = if it.name.is_empty() { format!("m{:x}", it.id) } else { it.name.clone() };
            it.peer_urls.iter().map(move |url| format!("{name}={url}"))
        });
        let own = peer_urls.iter().map(|url| format!("{name}={url}"));
        Settings::from([
            ("initial-cluster", others.chain(own).collect::<Vec<_>>().join(",")),
            ("initial-cluster-state", "existing".to_owned()),
        ])
    }

    /// Starts etcd and promotes the learner directly. A full status query in between would block on
    /// a member that is receiving a snapshot.
    fn start(&self, id: u64, situation: &Situation) -> Result<(), Failure> {
        no_longer_left_out(&self.here.place)?;
        self.here.host.start(&self.settings(situation))?;
        self.wait_until_it_runs(id).map_err(|failure| self.fence_other_data(id, failure))?;
        let members = self.members()?;
        let own = members.iter().find(|it| it.peer_urls == self.here.peer_urls);
        match own.filter(|own| own.role == Role::Learner).map(|own| Step::Promote(own.id)) {
            Some(step) => self.begin(step, situation),
            None => Ok(()),
        }
    }

    fn expected(&self, member: u64) -> Identity {
        Identity { cluster: self.cluster.get().copied().unwrap_or_default(), member }
    }

    fn wait_until_it_runs(&self, id: u64) -> Result<(), Failure> {
        let runs = || self.here.runs_as(self.expected(id));
        self.wait_until(self.args.serves_within, "etcd did not start", runs).map_err(|failure| {
            match failure.code {
                Code::Interrupted => failure,
                _ => self.here.stop_if_unidentified(failure),
            }
        })
    }

    /// If etcd has begun a cluster of its own in the data directory, fences that, so that a restart does not serve it either.
    fn fence_other_data(&self, id: u64, failure: Failure) -> Failure {
        if self.here.identity().is_none_or(|found| found == self.expected(id)) {
            return failure;
        }
        let why = format!(
            "etcd started, but not as the member that was just added to the cluster. {GO_ON}"
        );
        match self.here.fence(&format!("{FENCE}{}-wrong", time::for_names()), &why) {
            Ok(()) => failure,
            Err(fence) => {
                failure.and(&format!("fencing the data directory also failed: {}", fence.what))
            }
        }
    }

    fn wait_until_it_serves(&self, id: u64) -> Result<(), Failure> {
        self.wait_until(
            self.args.serves_within,
            "the promoted member did not become healthy",
            || {
                // A request that arrives too early hangs while the next one succeeds, so the
                // timeout is short.
                let observed = self.observe(PROMOTED_WITHIN)?;
                Ok(observed
                    .members
                    .iter()
                    .any(|member| member.id == Some(id) && self.serves(member)))
            },
        )
    }

    fn promote(&self, id: u64) -> Result<(), Failure> {
        let until = Instant::now() + self.args.catch_up;
        loop {
            let promoted = self
                .calls
                .wait(async { Ok::<_, Failure>(self.client.member_promote(id).await) })?;
            match promoted {
                Ok(()) | Err(Error::Etcd { fault: EtcdFault::NotLearner, .. }) => return Ok(()),
                Err(Error::Etcd { fault: EtcdFault::LearnerNotReady, .. }) => {}
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error.into()),
            }
            if Instant::now() >= until {
                let what = format!(
                    "the learner did not catch up with the cluster within {:?}",
                    self.args.catch_up
                );
                return Err(Failure::new(Code::Transient, what)
                    .remedy("check etcd's log, then run the same command again to resume"));
            }
            self.rest()?;
        }
    }

    fn wait_until(
        &self,
        within: Duration,
        else_told: &str,
        mut is_so: impl FnMut() -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let until = Instant::now() + within;
        while !is_so()? {
            if Instant::now() >= until {
                let what = format!("{}: {else_told} within {} s", self.here.name, within.as_secs());
                return Err(Failure::new(Code::Failed, what)
                    .remedy("check etcd's log, then run the same command again to resume"));
            }
            self.rest()?;
        }
        Ok(())
    }

    fn rest(&self) -> Result<(), Failure> {
        self.calls.wait(async {
            tokio::time::sleep(PROMOTE_EVERY).await;
            Ok::<_, Failure>(())
        })
    }

    fn refused(&self, refusal: Refusal) -> Failure {
        let name = &self.here.name;
        match refusal {
            Refusal::Serves => Failure::refused(format!(
                "member {name} is healthy and does not need to be replaced"
            ))
            .remedy("stop etcd on this host first if you want to replace the member anyway"),
            Refusal::NoQuorum { serving, quorum } => Failure::refused(format!(
                "no quorum: cannot replace a member while only {serving} other member(s) are \
                 available (quorum: {quorum})"
            ))
            .remedy(
                "restart the crashed members that have intact data first. If that is not \
                 possible, run `rekindle recover`",
            ),
        }
    }

    /// Rolls back the replacement. This is impossible after the member was removed, because the
    /// cluster rejects a removed member ID forever.
    fn undo(&self) -> Result<(), Failure> {
        let Here { name, place, host, .. } = &self.here;
        let id = fence_at(&RealDisk, place)?.filter(|id| id.starts_with(FENCE));
        let id = id.ok_or_else(|| {
            Failure::new(
                Code::NotFound,
                format!("{name}: no unfinished replacement was found on this host"),
            )
            .remedy("run `rekindle check` to see the state of the member")
        })?;
        let fence = Fence::new(place, &id)?;
        let (aside, log) = (fence.set_aside(), fence.set_aside_wal());
        let below = [aside.join("member/wal"), aside.join("wal")];
        let log = log.or_else(|| below.into_iter().find(|log| log.is_dir()));
        let own = log.and_then(|log| local::metadata(&log)).map(|found| found.member.0);
        if !self.members()?.iter().any(|member| Some(member.id) == own) {
            let what = format!(
                "{name}: cannot roll back, because the old member has already been removed from \
                 the cluster. Its data is in {}",
                aside.display()
            );
            return Err(Failure::refused(what).remedy(
                "run `rekindle replace` to finish the replacement. The new member copies all data \
                 from the other members",
            ));
        }
        output::print(&format!(
            "Will move {} back into place and restart {name} with that data.\n",
            aside.display()
        ))?;
        if self.args.dry_run {
            return Ok(());
        }
        if !self.args.yes {
            confirm("The replacement will be rolled back.")?;
        }
        fence.undo(&RealDisk)?;
        host.restore_settings()?;
        host.start(&Settings::new())?;
        self.wait_until_it_runs(own.unwrap_or_default())?;
        host.finish()?;
        output::print(&format!(
            "Rolled back the replacement: {name} is running with its old data.\n"
        ))
    }

    fn text(&self, situation: &Situation, plan: &[Step]) -> Result<String, Failure> {
        let Here { name, place, .. } = &self.here;
        let mut text =
            format!("Will replace member {name} ({}) in these steps:\n", place.data_dir.display());
        self.here.check_it_is_told_so()?;
        if plan.iter().any(|step| matches!(step, Step::Start(_))) {
            self.here.ensure_can_join()?;
        }
        for (number, step) in plan.iter().enumerate() {
            let _ = writeln!(text, "  {}. {}", number + 1, self.words(*step, situation)?);
            if let Step::Start(_) | Step::StartAgain(_) = step {
                for line in self.here.ensure_can_start(&self.settings(situation))? {
                    let _ = writeln!(text, "       {line}");
                }
            }
        }
        Ok(text)
    }

    fn words(&self, step: Step, situation: &Situation) -> Result<String, Failure> {
        let (stop, start) = self.here.host.words();
        Ok(match step {
            Step::SetAside => {
                let id = self.fence_id()?;
                let fence = Fence::new(&self.here.place, &id)?;
                format!("stop etcd ({stop}) and move its data to {}", fence.set_aside().display())
            }
            Step::Remove(id) => format!("remove member {id:x} from the cluster"),
            Step::Add => format!("add {} as a learner", self.here.peer_urls.join(",")),
            Step::Start(_) => {
                let settings = self.settings(situation);
                format!(
                    "start etcd with an empty data directory ({start}) and \
                     --initial-cluster-state={}",
                    settings["initial-cluster-state"]
                )
            }
            Step::StartAgain(_) => format!("restart etcd ({start})"),
            Step::Promote(_) => {
                "wait for the learner to catch up, then promote it to a voting member".to_owned()
            }
        })
    }
}
