//! Checks the cluster after a recovery attempt, as `recover` does. This host reports that it is ready
//! only after that check has passed.

use super::AutoRecoveryHost;
use super::advice::advise;
use super::messages::LedgerContents;
use crate::acceptance::{accept, failure_remedy, serving_voters};
use crate::health::{ObservedCluster, observe};
use crate::plan::auto_recovery::Epoch;
use crate::remedy::{Action, Remedy};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::auto_recovery::Phase;
use rekindle_protocol::exit::Code;
use std::time::Duration;

/// Timeout for querying the members, and for the test write. A failed check is repeated.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl AutoRecoveryHost<'_> {
    /// Whether the cluster has passed the acceptance since the last decision. If not, the published
    /// status gives the reason.
    pub(super) fn check_outcome(
        &mut self,
        open: Epoch,
        contents: &LedgerContents,
    ) -> Result<bool, Failure> {
        if open.0 == 0 || self.durable.accepted == Some(open.0) {
            return Ok(true);
        }
        let Some(observed) = self.observe_if_up()? else {
            let message = "waiting for the recovered cluster to serve requests";
            self.status.publish(Phase::AtWork, message, None);
            return Ok(false);
        };
        match self.accept(&observed, contents) {
            Ok(result) => {
                self.durable.accepted = Some(open.0);
                self.durable.save(self.context)?;
                self.context.info(format!("recovery attempt {}: {result}", open.0 - 1));
                Ok(true)
            }
            Err(failure) if failure.code == Code::Interrupted => Err(failure),
            Err(Failure { message, remedy, .. }) => {
                self.status.publish(Phase::Asks, &message, remedy.map(Remedy::from));
                Ok(false)
            }
        }
    }

    /// The cluster, unless waiting may still make a member serve this host.
    fn observe_if_up(&self) -> Result<Option<ObservedCluster>, Failure> {
        if !self.has_leader(false) {
            return Ok(None);
        }
        let observing = async { Ok::<_, Failure>(observe(&self.client, CHECK_TIMEOUT).await) };
        let observed = self.calls.wait(observing)?;
        let mut probes = observed.members.iter().flat_map(|member| &member.probes);
        let is_up = probes.any(|probe| probe.read.is_ok() || probe.is_rejected);
        Ok(is_up.then_some(observed))
    }

    fn accept(
        &self,
        observed: &ObservedCluster,
        contents: &LedgerContents,
    ) -> Result<String, Failure> {
        let advise = |remedy: &Remedy| advise(self.context, remedy);
        let failed = |message: String| {
            let remedy = advise(&remedy!["run ", Action::Check, " for details"]);
            Err(Failure::new(Code::Failed, message).remedy(remedy))
        };
        if observed.revision().is_none() {
            return failed(
                "cannot check the recovered cluster: no member serves requests from this host"
                    .into(),
            );
        }
        let expected = contents.current_cluster().or_else(|| self.data_cluster_id());
        if let Some((found, expected)) = observed.cluster.zip(expected)
            && found != expected
        {
            return failed(format!(
                "cluster ID mismatch: the recovered cluster is {expected:x}, but cluster {found:x} \
                 answers at its endpoints"
            ));
        }
        let members = serving_voters(&self.client, observed.members.iter())?;
        accept(&self.calls, &members, CHECK_TIMEOUT)
            .map_err(|it| it.remedy(advise(&failure_remedy())))
    }
}
