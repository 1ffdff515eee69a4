//! Checks that an archive belongs to the running cluster.

use super::search::{Found, SYSTEM_NAMESPACE};
use super::{UndoOptions, archive_point};
use crate::inspect::browse::halt::{Halt, ignore_early_stop};
use crate::inspect::browse::live::LiveCluster;
use crate::inspect::browse::open::BrowseSource;

use crate::restore::put_back::write::read_states;
use crate::runtime::error::Failure;
use rekindle_browse::undo::KeyState;
use rekindle_browse::{Entry, KeyFilter, Keyspace};
use rekindle_k8s::Decoder;
use std::collections::BTreeMap;

/// Number of the cluster's keys that are compared with the archive.
const KEYS_COMPARED: usize = 100;

pub(super) fn ensure_same_cluster(
    options: &UndoOptions,
    source: &BrowseSource,
    cluster: (&LiveCluster, &Decoder),
    found: &Found,
) -> Result<(), Failure> {
    let (live, decoder) = cluster;
    let key = [decoder.prefix(), SYSTEM_NAMESPACE].concat().into_bytes();
    let uid = |state: &KeyState| state.facts.as_ref()?.uid.clone();
    let (mut archived, mut current) =
        (found.containers.iter().find(|it| *it.key == *key).and_then(uid), None);
    if archived.is_some() {
        let read = read_states(cluster, &KeyFilter::single(&key), |state| {
            current = uid(&state);
            Ok(())
        });
        match read {
            // The etcd user may have rights only on that prefix.
            Err(_) if options.prefix.is_some() => archived = None,
            read => read?,
        }
    }
    // The UID of `kube-system` identifies a Kubernetes cluster, also after a restore.
    let difference = match archived {
        Some(_) => (current != archived).then(|| {
            "the Kubernetes cluster of this archive: the namespace kube-system is missing or has \
             another UID"
                .to_owned()
        }),
        None => compare_keys(options, source, cluster)?,
    };
    let Some(difference) = difference else { return Ok(()) };
    Err(Failure::refused(format!("{} does not belong to {difference}", live.endpoint())).remedy(
        "check --endpoints and the archive. To copy objects or keys into another cluster, use \
         `rekindle put-back`",
    ))
}

/// Describes how the cluster differs from that of the archive. A restore changes the cluster ID, and
/// two clusters with the same settings have the same one, so some keys are compared too.
fn compare_keys(
    options: &UndoOptions,
    source: &BrowseSource,
    cluster: (&LiveCluster, &Decoder),
) -> Result<Option<String>, Failure> {
    let (live, point) = (cluster.0, archive_point(source)?);
    let prefix = options.key_prefix();
    let (mut current, mut count) = (BTreeMap::<_, Entry>::new(), 0);
    read_states(cluster, &KeyFilter::prefix(prefix), |state| {
        if state.entry.mod_revision <= point.revision().get() {
            current.insert(state.key, state.entry);
        }
        count += 1;
        if count < KEYS_COMPARED { Ok(()) } else { Err(Halt::Stopped) }
    })?;
    let keys = KeyFilter::Keys(current.keys().map(|key| key.to_vec()).collect());
    let mut archived = Keyspace::with_values(keys.clone());
    ignore_early_stop(source.for_each(&keys, &mut |record, kv| {
        archived.add(record, kv);
        Ok(())
    }))?;
    let archived = archived.finish();
    let differs = |key: &[u8], entry: &Entry| match archived.get(key) {
        Some(stored) => (stored.mod_revision, &stored.value) != (entry.mod_revision, &entry.value),
        None => point.base.erased == 0,
    };
    let ((own, revision), other) = (live.position(prefix)?, point.entry.header.facts.cluster);
    Ok(if own != other && !live.was_restored() {
        Some(format!("the cluster of this archive: its cluster ID is {own}, not {other}"))
    } else if revision < point.revision() || current.iter().any(|(key, entry)| differs(key, entry))
    {
        Some("this history of the archive, because its keys or its revision contradict that. After a restore, \
              wait for continuous backup, or give the restored point as ARCHIVE@POINT".to_owned())
    } else {
        None
    })
}
