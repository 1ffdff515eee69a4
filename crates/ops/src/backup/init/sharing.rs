//! Warns if a cluster would share its archive with another one, as a copy would with its original.

use crate::access::spool::host_spools;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::time::{format_time, now};
use rekindle_archive::points::{Catalog, ClusterSpan, other_writers};
use rekindle_archive::{Archive, RestoreNote};
use rekindle_client::Client;
use rekindle_config::Config;
use rekindle_etcd::ClusterId;

pub(super) fn warn_of_other_writers(
    context: &Context,
    archive: &Archive,
    client: &Client,
    config: &Config,
) {
    let others = find(context, archive, client, config).inspect_err(|failure| {
        let reason = &failure.message;
        context
            .warn(format!("cannot check whether another cluster writes to the archive: {reason}"));
    });
    for other in others.unwrap_or_default() {
        context.warn(format!(
            "{} has backups of another cluster: cluster {} was last backed up at {}. If that \
             cluster still runs, choose a different archive",
            archive.store().location(),
            other.cluster,
            format_time(other.last_seen)
        ));
    }
}

fn find(
    context: &Context,
    archive: &Archive,
    client: &Client,
    config: &Config,
) -> Result<Vec<ClusterSpan>, Failure> {
    // The client's connections have ended with the runtime of its earlier calls.
    let client = client.with_more(Vec::<String>::new())?;
    let own = ClusterId(context.calls()?.wait(client.member_list())?.header.cluster_id);
    let mut others = other_writers(&Catalog::read(archive)?, own, now())?;
    let spool = config.clusters.first().map(|cluster| config.spool_dir_of(cluster));
    let note = RestoreNote::find(&host_spools(context, spool.as_deref()), own);
    // A restore that is no copy has replaced the clusters that stopped before it.
    if let Some(restore) = note.filter(|note| note.copy_of.is_none()) {
        others.retain(|other| other.last_seen > restore.time);
    }
    Ok(others)
}
