//! Writes stored values into a running cluster, in an order that Kubernetes accepts.

use crate::inspect::browse::halt::{Halt, ignore_early_stop};
use crate::inspect::browse::live::LiveCluster;
use crate::runtime::error::Failure;
use rekindle_browse::undo::{ClusterState, KeyState, Sampling, transactions};
use rekindle_browse::{Entry, KeyFilter};
use rekindle_client::{Compare, CompareIs, Op, Put, Txn};
use rekindle_k8s::Decoder;
use rekindle_protocol::exit::Code;

/// A key to write.
pub(crate) struct KeyWrite<'a> {
    pub state: &'a KeyState,
    /// The key's modification revision at planning time, or 0 if it was missing.
    pub mod_revision: i64,
}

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

/// Writes each key that is unchanged since planning. `record` receives the index of each write, and
/// its revision if it was made.
pub(crate) fn write_keys(
    live: &LiveCluster,
    writes: &[KeyWrite<'_>],
    mut record: impl FnMut(usize, Option<i64>),
) -> Result<(), Failure> {
    let states: Vec<_> = writes.iter().map(|write| write.state).collect();
    let mut pending = transactions(&states);
    pending.reverse();
    let mut done = 0;
    while let Some(indexes) = pending.pop() {
        let txn = indexes.iter().map(|index| &writes[*index]).fold(Txn::new(), |txn, write| {
            let key = || write.state.key.to_vec();
            txn.when(Compare::mod_revision(key(), CompareIs::Equal, write.mod_revision))
                .then(Op::Put(Put::new(key(), write.state.value().to_vec())))
        });
        let written = live.commit(txn).map_err(|failure| {
            let progress = format!(
                "restored {done} of {} keys; run the command again to restore the rest",
                writes.len()
            );
            match failure.code {
                Code::Interrupted => {
                    Failure::new(Code::Interrupted, format!("interrupted: {progress}"))
                }
                _ => failure.append(&progress),
            }
        })?;
        if written.is_some() || indexes.len() == 1 {
            done += if written.is_some() { indexes.len() } else { 0 };
            indexes.into_iter().for_each(|index| record(index, written));
        } else {
            // A conflict concerns only its own key.
            pending.extend(indexes.into_iter().rev().map(|index| vec![index]));
        }
    }
    Ok(())
}
