//! Collects what members show about their history, so that an archive need not guess which of its
//! histories is theirs.

use super::data_dir::wal_metadata;
use crate::health::ObservedCluster;
use rekindle_archive::ancestry::RecordSample;
use rekindle_archive::points::MemberEvidence;
use rekindle_datadir::FileSource;
use rekindle_etcd::Backend;
use rekindle_ops::restore::distinct_voters;
use rekindle_ops::source::find_database;
use std::path::Path;

/// Reads a few pages of a data directory, also while etcd is running. `None` if its WAL has no IDs.
/// A database that cannot be read adds nothing to them.
pub(crate) fn of_data_dir(data: &Path, wal: Option<&Path>) -> Option<MemberEvidence> {
    let database = find_database(data).ok();
    let beside = || Some(database.as_deref()?.parent()?.with_file_name("wal"));
    let wal = wal.map(Path::to_owned).or_else(beside).unwrap_or_else(|| data.join("member/wal"));
    let ids = wal_metadata(&wal)?;
    let of_ids =
        MemberEvidence { member: ids.member.0, ..MemberEvidence::of_status(ids.cluster.0, 0) };
    let read = || {
        let backend = Backend::open(FileSource::open(database.as_deref()?).ok()?).ok()?;
        let facts = backend.facts().ok()?;
        Some(MemberEvidence {
            revision: facts.revision().get(),
            term: facts.term.unwrap_or_default().0,
            voters: distinct_voters(&facts.members).len(),
            sample: RecordSample::of_database(&backend),
            ..of_ids.clone()
        })
    };
    Some(read().unwrap_or(of_ids))
}

/// The evidence of `disks`, and that of the running members whose disks were not read.
pub(crate) fn with_running(
    disks: impl IntoIterator<Item = MemberEvidence>,
    observed: &ObservedCluster,
) -> Vec<MemberEvidence> {
    let mut all = Vec::from_iter(disks);
    for header in observed.members.iter().filter_map(|member| Some(&member.status()?.header)) {
        if !all.iter().any(|it| (it.cluster, it.member) == (header.cluster_id, header.member_id)) {
            let status = MemberEvidence::of_status(header.cluster_id, header.revision);
            all.push(MemberEvidence { member: header.member_id, ..status });
        }
    }
    all
}
