//! Checks that an archive belongs to the running cluster.

use super::search::Found;
use super::{UndoOptions, archive_point};
use crate::inspect::browse::halt::{Halt, ignore_early_stop};
use crate::inspect::browse::live::LiveCluster;
use crate::inspect::browse::open::BrowseSource;

use crate::restore::put_back::read::read_states;
use crate::runtime::error::Failure;
use rekindle_browse::undo::KeyState;
use rekindle_browse::{Entry, KeyFilter, Keyspace};
use rekindle_etcd::Revision;
use rekindle_k8s::{Decoder, SYSTEM_NAMESPACE};
use rekindle_protocol::exit::Code;
use std::collections::BTreeMap;

/// Number of the cluster's keys that are compared with the archive.
const KEYS_COMPARED: usize = 100;
/// Maximum number of keys that are read to find those.
const KEYS_READ_MAX: usize = 5000;

type Entries = BTreeMap<Box<[u8]>, Entry>;

pub(super) fn ensure_same_cluster(
    options: &UndoOptions,
    source: &BrowseSource,
    cluster: (&LiveCluster, &Decoder),
    found: &Found,
) -> Result<(), Failure> {
    let (live, decoder) = cluster;
    live.refresh();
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
        None => compare_history(options, source, cluster, found)?,
    };
    let Some(difference) = difference else { return Ok(()) };
    Err(Failure::refused(format!("the cluster at {} does not match {difference}", live.endpoint()))
        .remedy(
            "check --endpoints and the archive.\nTo copy objects or keys into another cluster, use \
         `rekindle put-back`",
        ))
}

/// Describes how the cluster differs from that of the archive. A restore changes the cluster ID, and
/// two clusters with the same settings have the same one, so some keys are compared too.
fn compare_history(
    options: &UndoOptions,
    source: &BrowseSource,
    cluster: (&LiveCluster, &Decoder),
    found: &Found,
) -> Result<Option<String>, Failure> {
    let (live, point) = (cluster.0, archive_point(source)?);
    let prefix = options.key_prefix();
    let (own, revision) = live.position(prefix)?;
    let other = point.entry.header.facts.cluster;
    if own != other && !live.was_restored() {
        return Ok(Some(format!(
            "the cluster of this archive: its cluster ID is {own}, not {other}"
        )));
    }
    let is_same = revision >= point.revision()
        && keys_agree(source, cluster, prefix)?
        && had_deleted_version(cluster, prefix, found)?;
    Ok((!is_same).then(|| {
        "the selected backups: its revision is lower, or its older keys differ from those in the \
         backups\nif the cluster was just restored, wait for its next backup, or select the \
         revision that it was restored to (ARCHIVE@REVISION)"
            .to_owned()
    }))
}

/// Whether the cluster's keys agree with the restore point. The cluster is read at the point's
/// revision, or at its current one if it has compacted that.
fn keys_agree(
    source: &BrowseSource,
    cluster: (&LiveCluster, &Decoder),
    prefix: &[u8],
) -> Result<bool, Failure> {
    let point = archive_point(source)?;
    let read = || read_created_until(cluster, &KeyFilter::prefix(prefix), point.revision());
    let current = read_at(cluster.0, point.revision(), read)?.map_or_else(read, Ok)?;
    let keys = KeyFilter::Keys(current.keys().map(|key| key.to_vec()).collect());
    let mut archived = Keyspace::with_values(keys.clone());
    ignore_early_stop(source.for_each(&keys, &mut |record, kv| {
        archived.add(record, kv);
        Ok(())
    }))?;
    let archived = archived.finish();
    let has_erased = point.base.erased > 0 || point.tail.as_ref().is_some_and(|it| it.has_erased);
    Ok(current.iter().all(|(key, live)| match archived.get(key) {
        // An erasure may have removed the version that the cluster has.
        None => has_erased,
        Some(stored) if has_erased && stored.mod_revision < live.mod_revision => true,
        Some(stored) if live.mod_revision <= point.revision().get() => is_same_write(stored, live),
        Some(stored) => {
            stored.create_revision == live.create_revision && stored.version < live.version
        }
    }))
}

/// Whether the cluster once had the newest of the deleted versions. This is the only evidence if no
/// key is left under the prefix. True if the cluster has compacted that revision.
fn had_deleted_version(
    cluster: (&LiveCluster, &Decoder),
    prefix: &[u8],
    found: &Found,
) -> Result<bool, Failure> {
    let deleted = found.keys.iter().map(|it| &it.state).filter(|it| it.key.starts_with(prefix));
    let Some(newest) = deleted.max_by_key(|state| state.entry.mod_revision) else {
        return Ok(true);
    };
    let revision = Revision::new(newest.entry.mod_revision).unwrap_or_default();
    let read = || read_created_until(cluster, &KeyFilter::single(&newest.key), revision);
    let Some(then) = read_at(cluster.0, revision, read)? else { return Ok(true) };
    Ok(then.get(&newest.key).is_some_and(|live| is_same_write(&newest.entry, live)))
}

fn is_same_write(stored: &Entry, live: &Entry) -> bool {
    stored.mod_revision == live.mod_revision && stored.value == live.value
}

/// Calls `read` with the cluster as it was at `revision`. `None` if etcd cannot serve that revision.
fn read_at(
    live: &LiveCluster,
    revision: Revision,
    read: impl FnOnce() -> Result<Entries, Failure>,
) -> Result<Option<Entries>, Failure> {
    live.rewind(revision);
    let entries = read();
    live.refresh();
    match entries {
        Err(failure) if failure.code == Code::Transient => Ok(None),
        entries => entries.map(Some),
    }
}

/// The first keys of the cluster that already existed at `revision`.
fn read_created_until(
    cluster: (&LiveCluster, &Decoder),
    keys: &KeyFilter,
    revision: Revision,
) -> Result<Entries, Failure> {
    let mut entries = Entries::new();
    let mut count = 0;
    read_states(cluster, keys, |state| {
        if state.entry.create_revision <= revision.get() {
            entries.insert(state.key, state.entry);
        }
        count += 1;
        let has_enough = entries.len() >= KEYS_COMPARED || count >= KEYS_READ_MAX;
        if has_enough { Err(Halt::Stopped) } else { Ok(()) }
    })?;
    Ok(entries)
}
