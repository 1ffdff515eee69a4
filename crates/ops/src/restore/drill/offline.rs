//! Checks a restored data directory without an etcd binary, using our own integrity checker, the
//! HashKV, and a recorded member hash.

use crate::inspect::status;
use crate::restore::data_dir::CompactedSource;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::source::{Source, SourceKind};
use rekindle_archive::{Archive, WitnessEntry};
use rekindle_browse::{KeyFilter, Keyspace};
use rekindle_config::drill_probe::Probe;
use rekindle_etcd::wal::{Ending, WalCorruption};
use rekindle_etcd::{HashKv, HashRequest, TombstonesAtCompaction};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::path::Path;

/// The result of checking the restored files.
pub(super) struct OfflineResults {
    pub hash: HashKv,
    /// The recorded member hash that matched; `None` if none applies to the restored data.
    pub witness: Option<WitnessEntry>,
}

/// Checks the database and WAL in `data_dir`, and computes the HashKV.
pub(super) fn check_data_dir(
    history: &CompactedSource<'_>,
    data_dir: &Path,
) -> Result<OfflineResults, Failure> {
    let source = history.source;
    let restored = Source::open(data_dir, None)?.with_read_ahead();
    status::ensure_intact(&restored)?;
    check_wal(&restored)?;
    let hash = restored.hash_kv(&history.hash_request())?;
    let witness = match &source.kind {
        // Member hashes include keys that were erased later, so compare only if nothing was erased.
        SourceKind::Base(base)
            if base.base.erased == 0 && !base.tail.as_ref().is_some_and(|tail| tail.has_erased) =>
        {
            let timeline = base.entry.header.facts.timeline;
            let mut witnesses = base.archive.witnesses()?;
            witnesses.retain(|entry| {
                let facts = &entry.facts;
                facts.timeline == timeline
                    && facts.last <= hash.revision
                    && facts.compact >= base.entry.header.facts.compact
            });
            let newest = witnesses.pop();
            let compare = |entry: WitnessEntry| {
                // A member hash from before the last compaction needs the history in the archive.
                let has_history = entry.facts.compact >= hash.compact_revision;
                compare_with_witness(
                    if has_history { &restored } else { source },
                    &base.archive,
                    entry,
                )
            };
            newest.map(compare).transpose()?.flatten()
        }
        _ => None,
    };
    Ok(OfflineResults { hash, witness })
}

/// Counts the keys under each probe's prefix in the database in `data_dir`.
pub(super) fn count_keys(data_dir: &Path, probes: &[Probe]) -> Result<Vec<i64>, Failure> {
    if probes.is_empty() {
        return Ok(Vec::new());
    }
    let prefixes: Vec<_> = probes.iter().map(|probe| probe.prefix.clone().into_bytes()).collect();
    let mut keyspace = Keyspace::keys_only(KeyFilter::Prefixes(prefixes.clone()));
    let restored = Source::open(data_dir, None)?.with_read_ahead();
    restored.backend()?.for_each_record(&[], |key, kv| {
        keyspace.add(key, &kv);
        Ok::<_, Failure>(())
    })?;
    let keys = keyspace.finish();
    let count = |prefix: &Vec<u8>| keys.keys().filter(|key| key.starts_with(prefix)).count();
    Ok(prefixes.iter().map(|prefix| i64::try_from(count(prefix)).unwrap_or(i64::MAX)).collect())
}

/// Checks the restored WAL, which etcd would read first at startup.
fn check_wal(restored: &Source) -> Result<(), Failure> {
    let SourceKind::DataDir(log) = &restored.kind else { return Ok(()) };
    let message = match &log.ending {
        Ending::Corrupt(WalCorruption { damage, .. }) | Ending::Torn(damage) => {
            format!("the restored WAL is corrupt: {damage}")
        }
        Ending::Complete if log.segments == 0 => {
            "the restored data directory has no WAL".to_owned()
        }
        Ending::Complete => return Ok(()),
    };
    Err(Failure::new(Code::BadData, message).with_path(&restored.path))
}

/// Compares the restored data with a recorded member hash at that hash's revision. Returns `None`
/// if the recorded hash is unreadable, which `archive verify` reports.
fn compare_with_witness(
    restored: &Source,
    archive: &Archive,
    entry: WitnessEntry,
) -> Result<Option<WitnessEntry>, Failure> {
    let Ok(recorded) = archive.read_witness(&entry) else { return Ok(None) };
    let facts = &entry.facts;
    let mut first = None;
    for &tombstones in TombstonesAtCompaction::possible(&facts.etcd_version) {
        let (revision, compact_revision) = (Some(facts.last), facts.compact);
        let got = restored.hash_kv(&HashRequest { revision, compact_revision, tombstones })?.hash;
        if got == recorded.hash {
            return Ok(Some(entry));
        }
        first = first.or(Some(got));
    }
    let Some(got) = first else { return Ok(None) };
    let (member, recorded, revision) = (facts.member, recorded.hash, facts.last);
    let message = format!(
        "HashKV mismatch at revision {revision}: member {member} reported {recorded}, but the \
         restored data has {got}"
    );
    Err(Failure::new(Code::BadData, message).remedy(advice!(
        "run ",
        suggest::prove_archive(),
        " to find the cause, and keep your other backups"
    )))
}
