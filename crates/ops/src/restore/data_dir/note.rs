//! Leaves a note for the first backup of a restored cluster, which records where its history began.

use super::copy::Original;
use super::prepared::PreparedRestore;
use crate::access::spool::host_spools;
use crate::runtime::context::Context;
use crate::runtime::time::now;
use crate::source::{Source, SourceKind};
use rekindle_archive::{HistoryPoint, RestoreNote};
use std::path::Path;

/// What the first backup of the restored cluster records about its origin.
pub(super) fn of(
    source: &Source,
    prepared: &PreparedRestore<'_>,
    original: Option<&Original>,
) -> RestoreNote {
    let source = match &source.kind {
        SourceKind::Base(base) => {
            let point = HistoryPoint { timeline: base.entry.timeline(), revision: base.revision() };
            Some((base.archive.id().to_string(), point))
        }
        _ => None,
    };
    RestoreNote {
        cluster: prepared.plan.cluster.id,
        time: now(),
        revision: prepared.plan.revision,
        source,
        copy_of: original.map(Original::member_ids),
    }
}

/// Leaves a note about a restore where this host's next backup finds it. `spool` is the command's
/// own.
pub fn leave(context: &Context, spool: Option<&Path>, note: &RestoreNote) {
    // The restore of a snapshot may have nothing to do with an archive, and then needs no spool.
    let needs_spool = note.source.is_some() || note.copy_of.is_some();
    let mut spools = host_spools(context, spool.filter(|_| needs_spool)).into_iter();
    // Only the command's own spool is created. The others belong to agents that may not exist.
    let own = needs_spool.then(|| spools.next()).flatten();
    let mut results: Vec<_> =
        own.into_iter().chain(spools.filter(|it| it.is_dir())).map(|it| note.write(&it)).collect();
    results.sort_by_key(Result::is_err);
    if let (Some(Err(error)), Some(_)) = (results.first(), &note.copy_of) {
        context.warn(format!(
            "cannot record in the staging directory that this cluster is a copy: {error}. Do not \
             back up the copy to the archive of the original cluster"
        ));
    }
}
