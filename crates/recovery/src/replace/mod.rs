//! `rekindle replace`: replaces this host's member while the other members keep the quorum.

pub(crate) mod peers;
mod promote;
#[cfg(test)]
mod tests;

use crate::acceptance::Acceptance;
use crate::advice::flags::{etcdctl, flag, local_access};
use crate::advice::{Topic, advise_unobserved};
use crate::auto_recovery;
use crate::health::{ObservedCluster, ObservedMember, observe};
use crate::host::{ServiceManager, StartSettings, is_plain_value};
use crate::member::addresses::accepts_connections;
use crate::member::steps::{clear_excluded_marker, create_missing_dir};
use crate::member::{LocalMember, MemberIdentity, MemberOptions, Obstacle, data_dir};
use crate::plan::replace::{
    DataDirState, ListedMember, Refusal, ReplaceInputs, ReplaceStep, needs_all_voters,
};
use crate::remedy::{Action, Host, Remedy};
use clap::Args;
use rekindle_client::{Client, Error, EtcdFault, MemberInfo, Role, Status};
use rekindle_config::parse_duration;
use rekindle_datadir::{Fence, Place, RealDisk, fence_at};
use rekindle_etcd::Version;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::discovery::single_cluster_client;
use rekindle_ops::access::topology::without_proxies;
use rekindle_ops::calls::CallRunner;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_ops::time;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::cell::{OnceCell, RefCell};
use std::fmt::Write;
use std::time::{Duration, Instant};

/// Interval between attempts to promote the learner, and between other polls.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Timeout for the status of all members.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout of one status query to a member that was just promoted.
const STATUS_TIMEOUT: Duration = Duration::from_millis(700);
/// Timeout for the cluster to accept a membership change.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Prefix of the fence IDs that this command creates.
const FENCE_PREFIX: &str = "replace-";
/// Advice in the fence, for an administrator who finds an unfinished replacement.
const RESUME_ADVICE: &str = "To resume, run `rekindle replace` again on this host. While the cluster still lists the old \
     member, `rekindle replace --rollback` restarts it with its old data.";

/// The inputs of [`replace`].
#[derive(Clone, Debug, Args)]
#[cfg_attr(test, derive(Default))]
pub struct ReplaceOptions {
    /// This host's member.
    #[command(flatten)]
    pub member: MemberOptions,
    /// Timeout for the new member to catch up with the cluster
    #[arg(long = "catch-up-timeout", alias = "catch-up", value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
    pub catch_up: Duration,
    /// Timeout for etcd to start, and for the member to become healthy after its promotion
    #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = "2m")]
    pub ready_timeout: Duration,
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
    /// How to reach the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// Replaces this host's member with a new one, or resumes an interrupted replacement.
///
/// # Errors
/// The member is healthy, the others have no quorum, the user declines, or a step fails.
pub fn replace(context: &Context, options: &ReplaceOptions) -> Result<(), Failure> {
    let local = options.member.resolve(context, &options.connect, "replace")?;
    local.print_source(context);
    let _suspension = auto_recovery::suspend_auto_recovery(context)?;
    let calls = context.calls()?;
    let given = connect(context, &local.connect_options(context, &options.connect))?.client;
    let mut client = calls.wait(single_cluster_client(context, given))?;
    client = calls.wait(without_proxies(context, client, "replace"))?;
    if options.connect.endpoints.is_none() {
        client = calls.wait(peers::with_other_members(context, &local, client))?;
    }
    let replacement = Replacement {
        context,
        local,
        calls,
        client,
        options,
        last_step: RefCell::default(),
        cluster_id: OnceCell::new(),
    };
    if options.undo {
        return replacement.undo();
    }
    let inputs = replacement.inspect()?;
    if let (Err(Refusal::Healthy), true) = (inputs.plan(), replacement.local.host.is_unfinished()) {
        replacement.local.host.finish()?;
        return context.print(
            "The member is healthy. Components that were stopped together with etcd are running \
             again.\n",
        );
    }
    let plan =
        inputs.plan().map_err(|refusal| replacement.refusal_failure(refusal, &inputs.members))?;
    replacement.ensure_peers_listen(&inputs, &plan)?;
    context.print(&replacement.plan_text(&inputs, &plan)?)?;
    if options.dry_run {
        return Ok(());
    }
    if !options.yes {
        context.confirm("The member will be replaced.")?;
    }
    replacement.execute().map_err(|failure| match &*replacement.last_step.borrow() {
        Some(step) if failure.code == Code::Interrupted => {
            let remedy = remedy![
                "run ",
                Action::Replace,
                " to resume. While the cluster still lists the old member, add --rollback to \
                 restart it with its old data",
                Action::ReplaceRollback.described(Host::Here)
            ];
            failure
                .with_progress(&format!("last step started: {step}"))
                .remedy(replacement.advise(&remedy))
        }
        _ => failure,
    })
}

/// Whether a replacement may continue behind the fence with this ID. Automatic recovery fences a
/// member that missed the recovery, and a replacement adds it again.
pub(crate) fn can_take_over(fence: &str) -> bool {
    fence.starts_with(FENCE_PREFIX) || fence.starts_with(auto_recovery::FENCE_PREFIX)
}

/// Retries a membership change until `is_done` holds. etcd rejects changes until its members have
/// been connected for a few seconds.
pub(crate) fn change_membership(
    calls: &CallRunner,
    change: impl Fn() -> Result<(), Failure>,
    is_done: impl Fn() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + MEMBERSHIP_CHANGE_TIMEOUT;
    loop {
        match change() {
            Err(failure) if failure.code == Code::Transient && Instant::now() < deadline => {
                // Another client made the change first, or the response was lost.
                if is_done().unwrap_or(false) {
                    return Ok(());
                }
            }
            Err(_) if is_done()? => return Ok(()),
            changed => return changed,
        }
        calls.sleep(POLL_INTERVAL)?;
    }
}

struct Replacement<'a> {
    context: &'a Context,
    local: LocalMember,
    calls: CallRunner,
    client: Client,
    options: &'a ReplaceOptions,
    /// Description of the last step that was started.
    last_step: RefCell<Option<String>>,
    /// The ID of the cluster that answered first. No other cluster is used afterwards.
    cluster_id: OnceCell<u64>,
}

impl Replacement<'_> {
    fn advise(&self, remedy: &Remedy) -> Advice {
        let ReplaceOptions { connect, member, .. } = self.options;
        advise_unobserved(self.context, connect, member, Vec::new(), remedy, Topic::default())
    }

    fn members(&self) -> Result<Vec<MemberInfo>, Failure> {
        let list = self.calls.wait(self.client.member_list())?;
        let (first, now) =
            (*self.cluster_id.get_or_init(|| list.header.cluster_id), list.header.cluster_id);
        if first != now {
            let message =
                format!("the endpoints belong to two different clusters, {first:x} and {now:x}");
            return Err(Failure::refused(message)
                .remedy("list only endpoints of this member's cluster in --endpoints"));
        }
        Ok(list.members)
    }

    fn is_serving(&self, member: &ObservedMember) -> bool {
        let is_own = |status: &Status| self.cluster_id.get() == Some(&status.header.cluster_id);
        member.is_serving() && member.status().is_none_or(is_own)
    }

    fn inspect(&self) -> Result<ReplaceInputs, Failure> {
        let list = self.members().map_err(|failure| match failure.code {
            Code::Transient => failure.remedy(self.advise(&remedy![
                "run ",
                Action::Check,
                " to see whether the cluster has a quorum. A member cannot be replaced without a \
                 quorum"
            ])),
            _ => failure,
        })?;
        let observed = self.observe(OBSERVE_TIMEOUT)?;
        let serving = observed.members.iter().filter(|member| self.is_serving(member));
        let mut versions = serving.clone().filter_map(|it| Version::parse(&it.status()?.version));
        // A member that cannot be queried from this host may be connected to the others.
        let needs_all_voters = versions.any(needs_all_voters)
            && !observed.members.iter().any(|member| member.is_unchecked);
        let members = list.into_iter().map(|it| ListedMember {
            id: it.id,
            has_started: !it.client_urls.is_empty(),
            name: it.name,
            peer_urls: it.peer_urls,
            is_voter: it.role == Role::Voter,
        });
        let Place { data_dir: path, wal, .. } = &self.local.paths;
        let is_running = data_dir::is_running(&self.local.paths)?;
        let mut data_dir = data_dir::classify(&self.local.paths)?;
        // A learner is restarted with its data, so that data must be intact.
        if let DataDirState::Member(id) = data_dir
            && !is_running
            && members.clone().any(|member| member.id == id && !member.is_voter)
            && !matches!(
                data_dir::inspect_stopped(path, wal.as_ref().map(|it| &*it.wal_dir), None),
                Ok((_, None))
            )
        {
            data_dir = DataDirState::Unreadable;
        }
        Ok(ReplaceInputs {
            members: members.collect(),
            serving: serving.filter_map(|member| member.id).collect(),
            name: self.local.name.clone(),
            peer_urls: self.local.peer_urls.clone(),
            data_dir,
            is_running,
            needs_all_voters,
        })
    }

    fn observe(&self, timeout: Duration) -> Result<ObservedCluster, Failure> {
        let observed = observe(&self.client, timeout);
        self.calls.wait(async { Ok::<_, Failure>(observed.await) })
    }

    fn execute(&self) -> Result<(), Failure> {
        let mut done = 0;
        let mut discarded_member = None;
        loop {
            let inputs = self.inspect()?;
            let step = match inputs.next_step() {
                Err(Refusal::Healthy) if done > 0 => break,
                next => next.map_err(|refusal| self.refusal_failure(refusal, &inputs.members))?,
            };
            self.announce_and_run(step, &inputs)?;
            done += 1;
            if let ReplaceStep::Remove(id) = step {
                discarded_member = Some(id);
            }
        }
        let LocalMember { name, host, .. } = &self.local;
        host.finish()?;
        let acceptance = Acceptance {
            calls: &self.calls,
            client: &self.client,
            observed: &self.observe(OBSERVE_TIMEOUT)?,
            discarded_member,
            timeout: self.options.ready_timeout,
            advise: &|remedy| self.advise(remedy),
        };
        let accepted = acceptance.check();
        let accepted =
            accepted.map_err(|failure| failure.with_progress(&format!("{name} was replaced")))?;
        self.context
            .print(&format!("Replaced {name}. It is a healthy voting member again.\n{accepted}\n"))
    }

    /// Prints a step and executes it.
    fn announce_and_run(&self, step: ReplaceStep, inputs: &ReplaceInputs) -> Result<(), Failure> {
        let description = self.describe_step(step, inputs)?;
        self.context.info(&description);
        *self.last_step.borrow_mut() = Some(description);
        self.run_step(step, inputs)
    }

    fn run_step(&self, step: ReplaceStep, inputs: &ReplaceInputs) -> Result<(), Failure> {
        let Self { local, calls, client, .. } = self;
        match step {
            ReplaceStep::Fence => local.fence(
                &self.fence_id()?,
                &format!("This member is being replaced. {RESUME_ADVICE}"),
            ),
            ReplaceStep::Remove(id) => self.change_membership(
                || calls.wait(client.member_remove(id)),
                |members| members.iter().all(|it| it.id != id),
            ),
            ReplaceStep::AddLearner => {
                let urls = &local.peer_urls;
                let add = || {
                    let added = client.member_add(urls.clone(), Role::Learner);
                    let added = calls.wait(async { Ok::<_, Failure>(added.await) })?;
                    added.map_err(|error| match error {
                        // etcd derives a member ID from the peer URLs and the current second, so
                        // the ID can equal that of the member just removed.
                        Error::Etcd { fault: EtcdFault::MemberNotFound, .. } => {
                            Failure::new(Code::Transient, error.to_string())
                        }
                        Error::Etcd { fault: EtcdFault::TooManyLearners, .. } => {
                            Failure::from(error).remedy(self.advise(&remedy![
                                "promote or remove the other learner, and run this command again. ",
                                Action::Recover,
                                " promotes it, and then finishes the replacement"
                            ]))
                        }
                        error => error.into(),
                    })
                };
                self.change_membership(
                    || add().map(drop),
                    |members| members.iter().any(|it| it.peer_urls == *urls),
                )
            }
            ReplaceStep::Start(id) => {
                // This may fail, so it runs before the fence is lifted. Without the fence, etcd
                // could start on an empty directory.
                auto_recovery::record_join(self.context, local)?;
                Fence::locate(&RealDisk, &local.paths, &self.fence_id()?)?.open_empty(&RealDisk)?;
                if let ServiceManager::Systemd { .. } = local.host {
                    let wal = local.paths.wal.as_ref().map(|wal| &wal.wal_dir);
                    for path in std::iter::once(&local.paths.data_dir).chain(wal) {
                        create_missing_dir(local, path)?;
                    }
                }
                self.start(id, inputs, &self.settings(inputs))
            }
            ReplaceStep::Restart(id) => {
                auto_recovery::record_join(self.context, local)?;
                self.start(id, inputs, &local.settings_with_data(self.settings(inputs)))
            }
            ReplaceStep::Promote(id) => {
                self.promote(id)?;
                self.wait_until_serving(id)
            }
        }
    }

    fn change_membership(
        &self,
        change: impl Fn() -> Result<(), Failure>,
        is_done: impl Fn(&[MemberInfo]) -> bool,
    ) -> Result<(), Failure> {
        change_membership(&self.calls, change, || Ok(is_done(&self.members()?)))
    }

    /// The ID of an existing fence that a replacement may take over, or else a new ID.
    fn fence_id(&self) -> Result<String, Failure> {
        match fence_at(&RealDisk, &self.local.paths)? {
            Some(id) if can_take_over(&id) => Ok(id),
            Some(id) => Err(Failure::refused(format!(
                "{} is fenced by another operation ({id}), which is not a member replacement",
                self.local.paths.data_dir.display()
            ))
            .remedy("finish or roll back that operation first")),
            None => Ok(format!("{FENCE_PREFIX}{}", time::filename_timestamp())),
        }
    }

    /// Startup settings of the new member.
    fn settings(&self, inputs: &ReplaceInputs) -> StartSettings {
        let LocalMember { name, peer_urls, .. } = &self.local;
        let others = inputs.members.iter().filter(|it| it.peer_urls != *peer_urls);
        let others = others.flat_map(|it| {
            // etcd ignores the other members' names, and a member that has never started has none.
            let is_usable = !it.name.is_empty() && is_plain_value(&it.name);
            let name = if is_usable { it.name.clone() } else { format!("m{:x}", it.id) };
            it.peer_urls.iter().map(move |url| format!("{name}={url}"))
        });
        let own = peer_urls.iter().map(|url| format!("{name}={url}"));
        StartSettings::from([
            ("initial-cluster", others.chain(own).collect::<Vec<_>>().join(",")),
            ("initial-cluster-state", "existing".to_owned()),
        ])
    }

    /// Starts etcd and promotes the learner directly. A full status query in between would block on
    /// a member that is receiving a snapshot.
    fn start(
        &self,
        id: u64,
        inputs: &ReplaceInputs,
        settings: &StartSettings,
    ) -> Result<(), Failure> {
        clear_excluded_marker(&self.local.paths)?;
        self.local.host.start(settings)?;
        self.wait_until_running(id).map_err(|failure| self.fence_other_data(id, failure))?;
        let members = self.members()?;
        let own = members.iter().find(|it| it.peer_urls == self.local.peer_urls);
        match own.filter(|own| own.role == Role::Learner).map(|own| ReplaceStep::Promote(own.id)) {
            Some(step) => self.announce_and_run(step, inputs),
            None => Ok(()),
        }
    }

    fn expected_identity(&self, member: u64) -> MemberIdentity {
        MemberIdentity { cluster: self.cluster_id.get().copied().unwrap_or_default(), member }
    }

    fn wait_until_running(&self, id: u64) -> Result<(), Failure> {
        let runs = || self.local.is_running_as(self.expected_identity(id));
        self.wait_until(self.options.ready_timeout, "etcd did not start", runs).map_err(|failure| {
            match failure.code {
                Code::Interrupted => failure,
                _ => self.local.stop_if_unidentified(failure),
            }
        })
    }

    /// Fences the data directory if etcd has started a separate cluster in it, so that a restarted
    /// etcd does not serve that data.
    fn fence_other_data(&self, id: u64, failure: Failure) -> Failure {
        if self.local.identity().is_none_or(|found| found == self.expected_identity(id)) {
            return failure;
        }
        let why = format!(
            "etcd started, but not as the member that was just added to the cluster. {RESUME_ADVICE}"
        );
        match self.local.fence(&format!("{FENCE_PREFIX}{}-wrong", time::filename_timestamp()), &why)
        {
            Ok(()) => failure,
            Err(fence) => failure
                .append(&format!("fencing the data directory also failed: {}", fence.message)),
        }
    }

    fn wait_until_serving(&self, id: u64) -> Result<(), Failure> {
        self.wait_until(
            self.options.ready_timeout,
            "the promoted member did not become healthy",
            || {
                // A request that arrives too early hangs while the next one succeeds, so the
                // timeout is short.
                let observed = self.observe(STATUS_TIMEOUT)?;
                Ok(observed
                    .members
                    .iter()
                    .any(|member| member.id == Some(id) && self.is_serving(member)))
            },
        )
    }

    fn wait_until(
        &self,
        timeout: Duration,
        timeout_message: &str,
        mut is_done: impl FnMut() -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + timeout;
        while !is_done()? {
            if Instant::now() >= deadline {
                let message = format!(
                    "{}: {timeout_message} within {} s",
                    self.local.name,
                    timeout.as_secs()
                );
                return Err(Failure::new(Code::Failed, self.local.host.with_unit_state(message))
                    .remedy("check etcd's log, then run the same command again to resume"));
            }
            self.sleep()?;
        }
        Ok(())
    }

    fn sleep(&self) -> Result<(), Failure> {
        self.calls.sleep(POLL_INTERVAL)
    }

    fn refusal_failure(&self, refusal: Refusal, members: &[ListedMember]) -> Failure {
        let name = &self.local.name;
        match refusal {
            Refusal::Healthy => Failure::refused(format!(
                "member {name} is healthy and does not need to be replaced"
            ))
            .remedy("stop etcd on this host first if you want to replace the member anyway"),
            Refusal::OtherVoterDown(id) => {
                let remove = self.remove_command(id).purpose(Action::MemberRemove.purpose());
                Failure::refused(format!(
                    "cannot replace {name}: member {id:x} is down too, and etcd before 3.5.30 and \
                     3.6.11 adds no member while a voting member is down"
                ))
                .remedy(advice!(
                    "start that member. If its data is lost, remove it with ",
                    remove,
                    ", then replace both members, one after the other"
                ))
            }
            Refusal::NameTaken(id) => Failure::refused(format!(
                "cannot replace {name}: the cluster lists member {id:x} with this name at another \
                 address"
            ))
            .remedy(advice!(
                "if this host replaces that one, remove it with ",
                self.remove_command(id).purpose(Action::MemberRemove.purpose()),
                ", then run this command again"
            )),
            Refusal::NoQuorum { serving, quorum } => {
                let remedy = remedy![
                    "restart the crashed members that have intact data first. If that is not \
                     possible, run ",
                    Action::Recover
                ];
                let peers =
                    members.iter().map(|member| (member.name.clone(), member.peer_urls.clone()));
                Failure::refused(format!(
                    "no quorum: cannot replace a member while only {serving} other member(s) are \
                     available (quorum: {quorum})"
                ))
                .remedy(advise_unobserved(
                    self.context,
                    &self.options.connect,
                    &self.options.member,
                    peers.collect(),
                    &remedy,
                    Topic::default(),
                ))
            }
        }
    }

    /// A member at a new address keeps serving, but etcd counts it as down when a member is added.
    fn ensure_peers_listen(
        &self,
        inputs: &ReplaceInputs,
        plan: &[ReplaceStep],
    ) -> Result<(), Failure> {
        if !inputs.needs_all_voters || !plan.contains(&ReplaceStep::AddLearner) {
            return Ok(());
        }
        let mut serving = inputs.members.iter().filter(|it| inputs.serving.contains(&it.id));
        let Some(moved) = serving.find(|it| !accepts_connections(&it.peer_urls)) else {
            return Ok(());
        };
        Err(Failure::refused(format!(
            "cannot replace {}: member {:x} is not reachable at its peer URL, and etcd before \
             3.5.30 and 3.6.11 then adds no member",
            self.local.name, moved.id
        ))
        .remedy(self.advise(&remedy![
            "check the network. If that host has a new address, run ",
            Action::Recover
        ])))
    }

    /// The etcdctl command that removes a member.
    fn remove_command(&self, id: u64) -> ShellCommand {
        let endpoints = self.client.members().iter().map(|member| member.endpoint().to_string());
        let endpoints = flag("endpoints", endpoints.collect::<Vec<_>>().join(","));
        let access = local_access(self.context, &self.options.connect, self.local.etcd.as_ref());
        etcdctl(Some(endpoints), &access).args(["member", "remove", &format!("{id:x}")])
    }

    /// Rolls back the replacement. This is impossible after the member was removed, because the
    /// cluster rejects a removed member ID forever.
    fn undo(&self) -> Result<(), Failure> {
        let LocalMember { name, paths, host, .. } = &self.local;
        let id = fence_at(&RealDisk, paths)?.filter(|id| id.starts_with(FENCE_PREFIX));
        let id = id.ok_or_else(|| {
            Failure::new(
                Code::NotFound,
                format!("{name}: no unfinished replacement was found on this host"),
            )
            .remedy(self.advise(&remedy![
                "run ",
                Action::Check,
                " to see the state of the member"
            ]))
        })?;
        let fence = Fence::locate(&RealDisk, paths, &id)?;
        let (aside, log) = (fence.set_aside(), fence.set_aside_wal());
        let below = [aside.join("member/wal"), aside.join("wal")];
        let log = log.or_else(|| below.into_iter().find(|log| log.is_dir()));
        let own = log.and_then(|log| data_dir::wal_metadata(&log)).map(|found| found.member.0);
        if !self.members()?.iter().any(|member| Some(member.id) == own) {
            let message = format!(
                "{name}: cannot roll back, because {} has no data of a member that the cluster \
                 still lists",
                aside.display()
            );
            return Err(Failure::refused(message).remedy(self.advise(&remedy![
                "run ",
                Action::Replace,
                " to finish the replacement. The new member copies all data from the other members"
            ])));
        }
        self.context.print(&format!(
            "Will move {} back into place and restart {name} with that data.\n",
            aside.display()
        ))?;
        if self.options.dry_run {
            return Ok(());
        }
        if !self.options.yes {
            self.context.confirm("The replacement will be rolled back.")?;
        }
        fence.undo(&RealDisk)?;
        host.restore_settings()?;
        host.start(&StartSettings::new())?;
        self.wait_until_running(own.unwrap_or_default())?;
        host.finish()?;
        // The member was not healthy before the replacement, so it need not be healthy now.
        let observed = self.observe(OBSERVE_TIMEOUT)?;
        let is_serving = observed.members.iter().any(|it| it.id == own && self.is_serving(it));
        let state = if is_serving { "and is" } else { "but is not yet" };
        self.context.print(&format!(
            "Rolled back the replacement: {name} is running with its old data, {state} serving \
             requests.\n"
        ))
    }

    fn plan_text(&self, inputs: &ReplaceInputs, plan: &[ReplaceStep]) -> Result<String, Failure> {
        let LocalMember { name, paths, .. } = &self.local;
        let mut text =
            format!("Will replace member {name} ({}) in these steps:\n", paths.data_dir.display());
        self.local.ensure_settings_match()?;
        let (settings, mut obstacles) = (self.settings(inputs), Vec::new());
        for (number, step) in plan.iter().enumerate() {
            let _ = writeln!(text, "  {}. {}", number + 1, self.describe_step(*step, inputs)?);
            let (changes, settings) = match step {
                ReplaceStep::Start(_) => (self.local.ensure_can_join(&settings)?, settings.clone()),
                ReplaceStep::Restart(_) => (
                    self.local.ensure_can_start(&settings)?,
                    self.local.settings_with_data(settings.clone()),
                ),
                _ => continue,
            };
            obstacles = self.local.obstacles(&settings);
            for line in changes {
                let _ = writeln!(text, "       {line}");
            }
        }
        Obstacle::ensure_none_blocks(&obstacles)?;
        text.extend(obstacles.iter().map(Obstacle::warning));
        Ok(text)
    }

    fn describe_step(&self, step: ReplaceStep, inputs: &ReplaceInputs) -> Result<String, Failure> {
        let (stop, start) = self.local.host.describe_actions();
        Ok(match step {
            ReplaceStep::Fence => {
                let id = self.fence_id()?;
                let fence = Fence::locate(&RealDisk, &self.local.paths, &id)?;
                format!("stop etcd ({stop}) and move its data to {}", fence.set_aside().display())
            }
            ReplaceStep::Remove(id) => format!("remove member {id:x} from the cluster"),
            ReplaceStep::AddLearner => {
                format!("add {} as a learner", self.local.peer_urls.join(","))
            }
            ReplaceStep::Start(_) => {
                let settings = self.settings(inputs);
                format!(
                    "start etcd with an empty data directory ({start}) and \
                     --initial-cluster-state={}",
                    settings["initial-cluster-state"]
                )
            }
            ReplaceStep::Restart(_) => format!("restart etcd ({start})"),
            ReplaceStep::Promote(_) => {
                "wait for the learner to catch up, then promote it to a voting member".to_owned()
            }
        })
    }
}
