//! Reads the newest base backups of the configured archives, and the members that they list.

use rekindle_archive::points::Catalog;
use rekindle_archive::{Archive, BaseEntry, HistoryRecord, read_base};
use rekindle_etcd::{Backend, Member};
use rekindle_ops::access::archive::read_configured;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ReadKeyOptions;
use std::collections::BTreeSet;

/// Number of timelines that are read from each archive. The newest may be of an emptied cluster.
const TIMELINES_MAX: usize = 3;

/// The recent timelines of one or several archives.
#[derive(Clone, Default)]
pub(crate) struct Histories {
    /// The newest base backup of each timeline. Empty without the private key.
    pub bases: Vec<(Archive, BaseEntry)>,
    /// The cluster ID and the members of each of those.
    pub members: Vec<(u64, Vec<Member>)>,
    /// The history markers, oldest first.
    pub markers: Vec<HistoryRecord>,
}

impl Histories {
    /// Reads each configured archive.
    pub(crate) fn read(
        context: &Context,
        keys: &ReadKeyOptions,
    ) -> impl Iterator<Item = Result<Self, Failure>> {
        context.cluster().into_iter().flat_map(|cluster| &cluster.archives).map(|configured| {
            Self::of(&Catalog::read(&unlock(context, read_configured(configured)?, keys)?)?)
        })
    }

    pub(crate) fn of(catalog: &Catalog<'_>) -> Result<Self, Failure> {
        let (archive, mut seen) = (catalog.archive(), BTreeSet::new());
        let mut read = Self { markers: catalog.records()?.valid.clone(), ..Self::default() };
        let bases = catalog.bases().iter().rev().filter(|base| !base.is_detached());
        let newest = bases.filter(|base| archive.can_decrypt() && seen.insert(base.timeline()));
        for base in newest.take(TIMELINES_MAX) {
            let frame = match read_base(archive, base) {
                // An earlier timeline only adds addresses, and may be lost or in cold storage.
                Err(_) if !read.bases.is_empty() => continue,
                found => found?.frame,
            };
            read.members.push((base.cluster().0, Backend::open(&frame)?.facts()?.members));
            read.bases.push((archive.clone(), base.clone()));
        }
        Ok(read)
    }

    /// The peer URLs of the members in each base backup.
    pub(crate) fn peer_urls(&self) -> Vec<Vec<String>> {
        let urls =
            |members: &[Member]| members.iter().flat_map(|it| it.peer_urls.clone()).collect();
        self.members.iter().map(|(_, members)| urls(members)).collect()
    }
}

impl FromIterator<Self> for Histories {
    fn from_iter<I: IntoIterator<Item = Self>>(archives: I) -> Self {
        let mut all = Self::default();
        for Self { bases, members, markers } in archives {
            all.bases.extend(bases);
            all.members.extend(members);
            all.markers.extend(markers);
        }
        all.markers.sort_by_key(|marker| marker.time);
        all
    }
}
