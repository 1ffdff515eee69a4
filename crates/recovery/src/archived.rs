//! Reads the newest base backups of the configured archives, and the members that they list.

use rekindle_archive::points::Catalog;
use rekindle_archive::{Archive, BaseEntry, HistoryRecord, read_base};
use rekindle_etcd::{Backend, Member};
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
        let urls = |members: Vec<Member>| members.into_iter().flat_map(|it| it.peer_urls).collect();
        self.members().map(|(_, members)| urls(members)).collect()
    }

    /// The cluster ID and the members of each base backup.
    pub(crate) fn members(&self) -> impl Iterator<Item = (u64, Vec<Member>)> {
        self.0.iter().filter_map(|(archive, entry)| {
            let frame = read_base(archive, entry).ok()?.frame;
            Some((entry.cluster().0, Backend::open(&frame).ok()?.facts().ok()?.members))
        })
    }

    /// The history markers of all archives, oldest first.
    pub(crate) fn markers(&self) -> Vec<HistoryRecord> {
        let archives = self.0.chunk_by(|(one, _), (next, _)| one.id() == next.id());
        let read = archives.filter_map(|bases| bases.first()?.0.history_records().ok());
        let mut markers: Vec<_> = read.flat_map(|records| records.valid).collect();
        markers.sort_by_key(|marker| marker.time);
        markers
    }
}
