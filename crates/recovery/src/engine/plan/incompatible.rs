//! Refuses to plan around a host that runs, but lacks this version of Rekindle.

use super::{Objection, Planner, Reason, Stop};
use crate::engine::survey::{UnreachedHost, incompatible_hosts};
use crate::etcd_calls::MemberView;
use rekindle_ops::runtime::error::FailureKind;

impl Planner<'_> {
    /// Refuses if such a host may have to be stopped or inspected. Its etcd may be running, and a copy of
    /// the binary is all that it lacks, so its exclusion is never advised.
    pub(super) fn ensure_compatible(
        &self,
        is_needed: impl Fn(&UnreachedHost) -> bool,
    ) -> Result<(), Stop> {
        let mut hosts = self.survey.unreached(self.goal);
        hosts.retain(|host| host.failure.kind == FailureKind::IncompatibleHost && is_needed(host));
        let failures = hosts.iter().map(|host| host.failure.clone());
        let Some(failure) = incompatible_hosts(failures) else { return Ok(()) };
        Err(Objection::new(Reason::IncompatibleHost, failure).into())
    }

    /// Whether the host's member is available, so that a repair of the others does not concern the host.
    pub(super) fn is_healthy(&self, host: &UnreachedHost) -> bool {
        let listed =
            host.member.as_ref().and_then(|it| self.survey.cluster.member_at(&it.peer_urls));
        listed.is_some_and(MemberView::is_available)
    }
}
