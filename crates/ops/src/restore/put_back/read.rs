//! Reads the keys of a running cluster as Kubernetes objects.

use crate::inspect::browse::halt::{Halt, ignore_early_stop};
use crate::inspect::browse::live::LiveCluster;
use crate::runtime::error::Failure;
use rekindle_browse::undo::{ClusterState, KeyState, Sampling};
use rekindle_browse::{Entry, KeyFilter};
use rekindle_k8s::Decoder;

/// Visits keys of the cluster.
pub(crate) fn read_states(
    (live, decoder): (&LiveCluster, &Decoder),
    keys: &KeyFilter,
    mut visit: impl FnMut(KeyState) -> Result<(), Halt>,
) -> Result<(), Failure> {
    ignore_early_stop(
        live.for_each(keys, &mut |_, kv| {
            visit(KeyState::new(decoder, kv.key, Entry::new(kv, true)))
        }),
    )
}

/// Reads enough objects to know whether the API server would accept `states`.
pub(crate) fn sample_cluster<'a>(
    source: (&LiveCluster, &Decoder),
    cluster: &mut ClusterState,
    states: impl Iterator<Item = &'a KeyState>,
) -> Result<(), Failure> {
    Sampling::of(states).iter().try_for_each(|(prefix, sampling)| {
        read_states(source, &KeyFilter::prefix(prefix), |state| {
            cluster.sample(&state);
            if cluster.has_sampled(prefix, sampling) { Err(Halt::Stopped) } else { Ok(()) }
        })
    })
}
