//! Ignores responses from other clusters. Only the cluster that the hosts have started counts as
//! recovered.

use super::Recovery;
use crate::health::{EndpointProbe, ObservedCluster};
use crate::member::MemberIdentity;

impl Recovery<'_> {
    pub(super) fn record_started(&self, member: Option<MemberIdentity>) {
        self.started.lock().extend(member);
    }

    /// Removes from `observed` the answers of clusters other than the one that this recovery
    /// started. Also returns a description of one such answer, for an error message.
    pub(super) fn filter_started_cluster(
        &self,
        observed: ObservedCluster,
    ) -> (ObservedCluster, Option<String>) {
        let started = self.started.lock();
        match started.first() {
            Some(member) => filter_cluster(member.cluster, observed),
            None => (observed, None),
        }
    }
}

fn filter_cluster(
    cluster: u64,
    mut observed: ObservedCluster,
) -> (ObservedCluster, Option<String>) {
    if let Some(other) = observed.cluster.filter(|listed| *listed != cluster) {
        let why = format!(
            "the endpoints belong to cluster {other:x} instead of the expected cluster {cluster:x}"
        );
        return (
            ObservedCluster { list_error: Some(why.clone()), ..ObservedCluster::default() },
            Some(why),
        );
    }
    let mut foreign = None;
    for probe in observed.members.iter_mut().flat_map(|member| &mut member.probes) {
        let answered = probe.status.as_ref().ok().map(|status| status.header.cluster_id);
        if let Some(other) = answered.filter(|answered| *answered != cluster) {
            let why = format!(
                "{} belongs to cluster {other:x} instead of the expected cluster {cluster:x}",
                probe.endpoint
            );
            *probe =
                EndpointProbe { status: Err(why.clone()), read: Err(why.clone()), ..probe.clone() };
            foreign = Some(why);
        }
    }
    if observed.cluster.is_some() {
        // An endpoint that is none of the listed members has no peer URL.
        observed.members.retain(|member| !member.peer_urls.is_empty());
    }
    (observed, foreign)
}
