//! Only the cluster that the hosts have started counts as recovered, whatever else answers at the endpoints.

use super::Recovery;
use crate::member::Identity;
use rekindle_recovery::health::{Observed, Seen};
use std::sync::PoisonError;

impl Recovery<'_> {
    pub(super) fn note_started(&self, member: Option<Identity>) {
        self.started.lock().unwrap_or_else(PoisonError::into_inner).extend(member);
    }

    /// Removes the answers of other clusters. Also returns a description of one, for an error message.
    pub(super) fn only_started_cluster(&self, observed: Observed) -> (Observed, Option<String>) {
        let started = self.started.lock().unwrap_or_else(PoisonError::into_inner);
        match started.first() {
            Some(member) => only_cluster(member.cluster, observed),
            None => (observed, None),
        }
    }
}

fn only_cluster(cluster: u64, mut observed: Observed) -> (Observed, Option<String>) {
    if let Some(other) = observed.cluster.filter(|listed| *listed != cluster) {
        let why = format!(
            "the endpoints belong to cluster {other:x} instead of the expected cluster {cluster:x}"
        );
        return (Observed { unlisted: Some(why.clone()), ..Observed::default() }, Some(why));
    }
    let mut foreign = None;
    for seen in observed.members.iter_mut().flat_map(|member| &mut member.seen) {
        let answered = seen.status.as_ref().ok().map(|status| status.header.cluster_id);
        if let Some(other) = answered.filter(|answered| *answered != cluster) {
            let why = format!(
                "{} belongs to cluster {other:x} instead of the expected cluster {cluster:x}",
                seen.endpoint
            );
            *seen = Seen { status: Err(why.clone()), read: Err(why.clone()), ..seen.clone() };
            foreign = Some(why);
        }
    }
    if observed.cluster.is_some() {
        // An endpoint that is none of the listed members has no peer URL.
        observed.members.retain(|member| !member.peer_urls.is_empty());
    }
    (observed, foreign)
}
