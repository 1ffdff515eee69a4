//! Reads the newest base backups of the configured archives, and the members that they list.

use rekindle_archive::points::Catalog;
use rekindle_archive::{Archive, BaseEntry, read_base};
use rekindle_etcd::Backend;
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::options::ReadKeyOptions;
use std::collections::BTreeSet;

/// Number of timelines that are read from each archive. The newest may be of an emptied cluster.
const TIMELINES_MAX: usize = 3;

/// The newest base backup of each recent timeline. Archives that cannot be read are skipped.
pub(crate) struct Histories(pub Vec<(Archive, BaseEntry)>);

impl Histories {
    pub(crate) fn read(context: &Context, keys: &ReadKeyOptions) -> Self {
        let read = |configured| {
            let archive = open_configured(configured).ok()?;
            let archive =
                if archive.is_encrypted() { unlock(context, archive, keys).ok()? } else { archive };
            let (catalog, mut seen) = (Catalog::read(&archive).ok()?, BTreeSet::new());
            let bases = catalog.bases().iter().rev().filter(|base| !base.is_detached());
            let newest = bases.filter(|base| seen.insert(base.timeline()));
            let newest = newest.take(TIMELINES_MAX).map(|base| (archive.clone(), base.clone()));
            Some(newest.collect::<Vec<_>>())
        };
        let archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
        Self(archives.filter_map(read).flatten().collect())
    }

    /// The peer URLs of the members in each base backup.
    pub(crate) fn peer_urls(&self) -> Vec<Vec<String>> {
        let read = |(archive, entry): &(Archive, BaseEntry)| {
            let frame = read_base(archive, entry).ok()?.frame;
            let members = Backend::open(&frame).ok()?.facts().ok()?.members;
            Some(members.into_iter().flat_map(|member| member.peer_urls).collect())
        };
        self.0.iter().filter_map(read).collect()
    }
}
