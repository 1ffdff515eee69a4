//! Backs up the old key versions before a compaction discards them.

use crate::access::archive::open_archive_at;
use crate::access::cluster::Connection;
use crate::access::discovery::cached_members;
use crate::backup::save::{SaveOptions, save_from};
use crate::runtime::configured;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use rekindle_archive::LogEnd;
use rekindle_client::{Client, Header};
use rekindle_etcd::{ClusterId, RaftTerm};
use rekindle_protocol::exit::Code;

/// Makes the cluster's archives reach the revision in `header`. Returns a description of each
/// archive that may still lack revisions.
///
/// # Errors
/// The user interrupts.
pub(super) fn back_up(
    context: &Context,
    client: &Client,
    header: Header,
) -> Result<Vec<String>, Failure> {
    let is_selected = context.cluster().is_some();
    let candidates = if is_selected { vec![context.clone()] } else { host_clusters(context) };
    let mut lacking = Vec::new();
    for candidate in &candidates {
        let remembered = cached_members(candidate).cluster();
        let is_own = is_selected || remembered == Some(header.cluster_id);
        for archive in candidate.cluster().iter().flat_map(|cluster| &cluster.archives) {
            let location = &archive.place;
            let end = open_archive_at(candidate, location, &StorageOptions::default())
                .and_then(|archive| Ok(archive.log_end(ClusterId(header.cluster_id))?));
            let result = match end {
                // The archive belongs to another cluster of this host.
                Ok(None) if !is_own => Ok(()),
                Err(_) if !is_own && remembered.is_some() => Ok(()),
                Ok(Some(end)) if is_current(&end, header) => Ok(()),
                Ok(_) => save_base_backup(candidate, client, location),
                Err(failure) => Err(failure),
            };
            match result {
                Ok(()) => {}
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) => lacking.push(format!("{location}: {}", failure.message)),
            }
        }
    }
    Ok(lacking)
}

/// A context for each cluster in the configurations of this host's agent.
fn host_clusters(context: &Context) -> Vec<Context> {
    let mut contexts = Vec::new();
    for path in context.host_configs() {
        let clusters = configured::read(path).map(|config| config.clusters).unwrap_or_default();
        let select = |name: &str| context.with_config(path, Some(name)).ok();
        contexts.extend(clusters.iter().filter_map(|cluster| select(&cluster.name)));
    }
    contexts
}

/// Whether a timeline ends at the cluster's present state. After an election, the same revision may
/// belong to another history.
fn is_current(end: &LogEnd, header: Header) -> bool {
    (end.last.get(), end.term) == (header.revision, RaftTerm(header.raft_term))
}

/// Saves a base backup, which has every key version that etcd has not compacted.
fn save_base_backup(context: &Context, client: &Client, location: &str) -> Result<(), Failure> {
    context.info(format!("saving the old revisions to {location}"));
    let options = SaveOptions { target: Some(location.to_owned()), ..SaveOptions::default() };
    let connect = || Ok(Connection { client: client.disconnected(), all_members: false });
    save_from(context, &options, connect)?.status
}
