//! Runs the replacement for a member of a StatefulSet, from a Job that has the member's volume.

use super::RealWorld;
use crate::engine::goal::Statement;
use crate::engine::{self, Goal, Reason, RecoveryReport};
use crate::member::{LocalMember, MemberIdentity};
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::discovery::single_cluster_client;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use std::sync::Arc;
use std::time::Duration;

/// Number of runs that must find no quorum, and the pause between two of them.
const QUORUM_ATTEMPTS: usize = 3;
const QUORUM_PAUSE: Duration = Duration::from_secs(2);

/// The files that a pod's start script reads, and their owner.
pub(crate) trait PodVolume: Send + Sync {
    /// The ID for a new fence, if the plan can name it in advance.
    fn fence_id(&self) -> Option<String>;
    /// The URL of the member's client port.
    fn client_url(&self) -> Option<String>;
    fn prepare_fence(&self) -> Result<(), Failure>;
    /// Replaces the fence `id` with a directory for the learner `ids`.
    fn open_as_learner(&self, id: &str, ids: MemberIdentity) -> Result<(), Failure>;
}

/// Why a pod's member was not replaced. The advice in a failure is for the command line.
pub(crate) enum NotReplaced {
    Healthy(Failure),
    NoQuorum(Failure),
    /// The user can accept the loss.
    WouldLose(Failure),
    Other(Failure),
}

impl RealWorld {
    /// Runs a goal of `replace` for `local`. The goal's endpoints are those of all pods.
    pub(crate) fn replace_pod(
        context: &Context,
        goal: Goal,
        local: LocalMember,
        volume: Box<dyn PodVolume>,
    ) -> Result<RecoveryReport, Box<NotReplaced>> {
        let world = || {
            let client = connect(context, &goal.options.connect)?.client;
            let client = context.calls()?.wait(single_cluster_client(context, client))?;
            Self::new(context, &goal, Some(local), client.disconnected())
        };
        let mut world = world().map_err(NotReplaced::Other)?;
        world.replacement_id = volume.fence_id().into();
        world.volume = Some(volume);
        let run = || engine::run(&world, context, goal.clone()).map_err(|it| world.classify(it));
        // An election or a slow login looks like a lost quorum, for which the advice is drastic.
        for _ in 1..QUORUM_ATTEMPTS {
            match run() {
                Err(refusal) if matches!(*refusal, NotReplaced::NoQuorum(_)) => {}
                result => return result,
            }
            world.calls.sleep(QUORUM_PAUSE).map_err(NotReplaced::Other)?;
        }
        run()
    }

    fn classify(&self, failure: Failure) -> Box<NotReplaced> {
        Box::new(match self.first_objection.lock().take() {
            Some((Reason::MemberIsHealthy, _)) => NotReplaced::Healthy(failure),
            Some((Reason::NoQuorum | Reason::NoMemberList, _)) => NotReplaced::NoQuorum(failure),
            Some((_, Some(Statement::AcceptLoss))) => NotReplaced::WouldLose(failure),
            _ => NotReplaced::Other(failure),
        })
    }

    /// Puts the learner's directory in place, if this is a pod whose data is fenced.
    pub(super) fn open_pod_volume(&self, ids: MemberIdentity) -> Result<(), Failure> {
        let Some(volume) = &self.volume else { return Ok(()) };
        // The endpoint was left out if the old etcd answered for another cluster.
        let mut client = self.client.lock();
        let mut known = client.members().iter().map(|member| member.endpoint().to_string());
        if let Some(url) = volume.client_url().filter(|url| known.all(|other| other != *url)) {
            *client = Arc::new(client.with_more([url])?);
        }
        let fence = self.own_member()?.unfinished_replacement()?;
        fence.map_or(Ok(()), |id| volume.open_as_learner(&id, ids))
    }
}
