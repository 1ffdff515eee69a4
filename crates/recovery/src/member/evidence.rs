//! Collects what members show about their history, so that an archive need not guess which of its
//! histories is theirs.

use super::data_dir::wal_metadata;
use crate::etcd_calls::{ClusterView, Write};
use rekindle_archive::ancestry::{RecordSample, has_restored_revisions};
use rekindle_archive::points::MemberEvidence;
use rekindle_datadir::FileSource;
use rekindle_etcd::{Backend, RecordKey, Revision, schema};
use rekindle_ops::restore::data_dir::distinct_voters;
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

/// Whether the data is that of a cluster which one member founded empty, and which never had another.
pub(crate) fn is_founded_alone(data: &Path) -> bool {
    let read = || {
        let backend = Backend::open(FileSource::open(&find_database(data).ok()?).ok()?).ok()?;
        let facts = backend.facts().ok()?;
        let removed = backend.bucket(schema::MEMBERS_REMOVED).ok()?;
        let has_removed = removed.is_some_and(|it| !matches!(backend.db().last_key(&it), Ok(None)));
        let is_restored =
            has_restored_revisions(facts.revision().get(), facts.consistent_index?.0, 2);
        Some(facts.members.len() == 1 && !has_removed && !is_restored)
    };
    read().unwrap_or_default()
}

/// Some of the oldest and the newest puts of a data directory, and some of the deletions after those. Both are in
/// order. etcd may be running.
pub(crate) fn sample_writes(data: &Path) -> [Vec<Write>; 2] {
    /// Number of puts from each end, and of deletions.
    const WRITES: usize = 6;
    /// Number of revisions that are searched for the newest writes.
    const REVISIONS: i64 = 64;
    let read = || {
        let backend = Backend::open(FileSource::open(&find_database(data).ok()?).ok()?).ok()?;
        let scan = |from: &[u8], limit: usize| {
            let [mut puts, mut deletions] = [Vec::new(), Vec::new()];
            // `None` ends the scan.
            let _: Result<(), Option<rekindle_etcd::Error>> =
                backend.for_each_record(from, |record, kv| {
                    if record.tombstone {
                        deletions.extend(Write::of(record, &kv));
                    } else if let Some(put) = Write::of(record, &kv) {
                        puts.push(put);
                        deletions.clear();
                    }
                    if puts.len() < limit { Ok(()) } else { Err(None) }
                });
            [puts, deletions].map(|mut all| all.split_off(all.len().saturating_sub(WRITES)))
        };
        let first = Revision::new(backend.facts().ok()?.revision().get() - REVISIONS);
        let [oldest, _] = scan(&[], WRITES);
        let [newest, deletions] =
            scan(&RecordKey::first_of(first.unwrap_or(Revision::FIRST)).to_bytes(), usize::MAX);
        Some([[oldest, newest].concat(), deletions])
    };
    read().unwrap_or_default()
}

/// The evidence of `disks`, and that of the running members whose disks were not read.
pub(crate) fn with_running(
    disks: impl IntoIterator<Item = MemberEvidence>,
    cluster: &ClusterView,
) -> Vec<MemberEvidence> {
    let mut all = Vec::from_iter(disks);
    for server in &cluster.responders {
        let is_new =
            all.iter().all(|it| (it.cluster, it.member) != (server.cluster, server.member));
        if let Some(revision) = server.revision.filter(|_| is_new) {
            let status = MemberEvidence::of_status(server.cluster, revision);
            all.push(MemberEvidence { member: server.member, ..status });
        }
    }
    all
}
