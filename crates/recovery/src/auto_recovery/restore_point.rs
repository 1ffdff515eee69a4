//! Finds the newest restore point for automatic recovery, and saves a member's data to an archive.

use super::advice::advise;
use super::messages::{DiskSummary, LedgerContents, LedgerPoint, PlanRecord};
use crate::member::data_dir::MemberDataReport;
use crate::member::{LocalMember, steps, wal_replay};
use crate::remedy::Action;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Catalog, Decision, MemberEvidence, Position, Selector};
use rekindle_archive::{
    BaseComparison, BaseRecords, BaseRequest, HistoryEvent, SnapshotOrigin, WriteProgress,
    prepare_base,
};
use rekindle_config::Cluster;
use rekindle_datadir::{Fence, RealDisk};
use rekindle_etcd::{ClusterId, KeyValue, MemberId, RecordKey, Records, RecordsError, Revision};
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::host_pins::HostPins;
use rekindle_ops::access::key_files::with_signing_key;
use rekindle_ops::access::spool::Spool;
use rekindle_ops::restore::data_dir::RestoreOptions;
use rekindle_ops::restore::history_records;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ReadKeyOptions, WriteKeyOptions};
use rekindle_ops::runtime::time::now;
use rekindle_ops::source::{ArchivePoint, AuthPolicy, Source, find_database};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// Number of a member's newest key versions that are compared with an archive, and of its oldest.
const COMPARED_RECORDS: usize = 10_000;
/// Timeout for etcd to apply the entries that are only in the WAL. A large WAL has tens of
/// thousands of them.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(300);

/// The newest restore point in all archives, or the last one before `before`. Fails if any archive
/// is unreachable, because it may have a newer point.
pub(super) fn newest_point(
    context: &Context,
    cluster: &Cluster,
    contents: &LedgerContents,
    before: Option<Moment>,
) -> Result<Option<LedgerPoint>, Failure> {
    let mut points = Vec::new();
    for archive in &cluster.archives {
        points.extend(newest_point_in(context, archive, contents, before)?.map(|(point, _)| point));
    }
    let current = contents.current_cluster();
    Ok(points.into_iter().max_by_key(|point| (Some(point.cluster) == current, point.revision)))
}

/// The newest restore point of one archive. It is opened, unless it is that of an earlier plan.
fn newest_point_in(
    context: &Context,
    archive: &rekindle_config::Archive,
    contents: &LedgerContents,
    before: Option<Moment>,
) -> Result<Option<(LedgerPoint, Option<ArchivePoint>)>, Failure> {
    let opened = open_configured(archive)?;
    let mut listing = opened.list()?;
    if listing.bases.is_empty() && !listing.unreadable.is_empty() {
        return Err(listing.unreadable.remove(0).into());
    }
    let catalog = Catalog::new(&opened, listing);
    let archived: BTreeSet<u64> = catalog.clusters().iter().map(|span| span.cluster.0).collect();
    let wanted = match contents.successions().next() {
        Some((_, succession)) if archived.contains(&succession.cluster) => Some(succession.cluster),
        // The current cluster has no backup yet, so use the point that it was restored from.
        Some((epoch, _)) => {
            let origin = contents.plan(epoch).map(|planned| planned.point.clone());
            return Ok(origin
                .filter(|point| point.place == archive.place)
                .map(|point| (point, None)));
        }
        None => match *archived.intersection(&contents.clusters()).collect::<Vec<_>>() {
            [only] => Some(*only),
            // The archive holds only other clusters.
            [] if !archived.is_empty() && !contents.clusters().is_empty() => return Ok(None),
            _ => None,
        },
    };
    if archived.is_empty() {
        return Ok(None);
    }
    let cluster = wanted.map(ClusterId);
    let at = before.map_or(Position::Latest, Position::Time);
    let selectors = match cluster {
        // Only a plan creates this cluster ID, so several timelines can only come from agents that
        // began continuous backup at once. All are valid, and the longest contains the others.
        Some(cluster) if before.is_none() && is_created_by_plan(contents) => {
            // Of equally long timelines, all hosts must choose the same one: that with the highest ID.
            let timelines = BTreeSet::from_iter(catalog.timelines_of(cluster));
            timelines.into_iter().map(|timeline| Selector::in_timeline(timeline, at)).collect()
        }
        _ => vec![Selector { cluster, ..at.into() }],
    };
    let mut points = Vec::new();
    for selector in &selectors {
        let keys = &ReadKeyOptions::default();
        let point =
            ArchivePoint::open(context, opened.clone(), keys, selector, AuthPolicy::Enforce(None))?;
        let named = LedgerPoint {
            place: archive.place.clone(),
            timeline: point.entry.timeline().to_string(),
            revision: point.revision().get(),
            cluster: point.entry.cluster().0,
        };
        points.push((named, Some(point)));
    }
    Ok(points.into_iter().max_by_key(|(point, _)| point.revision))
}

/// The revision of the archive's newest point, if that continues the history of the member's `data`
/// and is ahead of it.
pub(super) fn continuation(
    context: &Context,
    archive: &rekindle_config::Archive,
    contents: &LedgerContents,
    data: &Path,
    found: &MemberDataReport,
) -> Result<Option<i64>, Failure> {
    let Some((newest, Some(point))) = newest_point_in(context, archive, contents, None)? else {
        return Ok(None);
    };
    let facts = found.to_facts();
    if newest.cluster != facts.cluster || newest.revision <= facts.revision_max() {
        return Ok(None);
    }
    // The cluster ID is no proof: it survives an empty start, and writes to disks that were set back.
    let is_empty = facts.revision <= Revision::FIRST.get();
    let is_continued = has_same_records(&point, &sample_records(data)?)?.unwrap_or(is_empty);
    Ok(is_continued.then_some(newest.revision))
}

/// Digests of a member's newest key versions, which show whether it has diverged, and of its oldest,
/// which are the likeliest to have outlived a compaction in the archive.
fn sample_records(data: &Path) -> Result<BTreeMap<(Revision, i64), u64>, Failure> {
    let source = Source::open(&find_database(data)?, None)?.with_read_ahead();
    let mut oldest = BTreeMap::new();
    let mut newest = BTreeMap::new();
    source.backend()?.for_each_record(&[], |key, kv| {
        let sample = if oldest.len() < COMPARED_RECORDS { &mut oldest } else { &mut newest };
        sample.extend(digest(&kv).map(|digest| ((key.revision, key.sub), digest)));
        if newest.len() > COMPARED_RECORDS {
            newest.pop_first();
        }
        Ok::<_, Failure>(())
    })?;
    oldest.append(&mut newest);
    Ok(oldest)
}

/// Whether the key versions that both `point` and `sample` have are equal. `None` if they share none.
fn has_same_records(
    point: &ArchivePoint,
    sample: &BTreeMap<(Revision, i64), u64>,
) -> Result<Option<bool>, Failure> {
    let Some(last) = sample.keys().next_back() else { return Ok(None) };
    let ArchivePoint { archive, entry, base, tail, .. } = point;
    let mut records = BaseRecords::with_tail(archive, entry, base, tail.as_ref())?;
    let mut are_same = None;
    while let Some(pair) = records.next_record().map_err(RecordsError::Records)? {
        let (Ok(key), Ok(kv)) = (RecordKey::parse(pair.key), KeyValue::parse(pair.value)) else {
            return Ok(Some(false));
        };
        let position = (key.revision, key.sub);
        if position > *last {
            break;
        }
        match sample.get(&position).zip(digest(&kv)) {
            Some((own, archived)) if *own != archived => return Ok(Some(false)),
            Some(_) => are_same = Some(true),
            None => {}
        }
    }
    Ok(are_same)
}

/// `None` for a revision bump or an erased key version.
fn digest(kv: &KeyValue<'_>) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    (kv.key, kv.value).hash(&mut hasher);
    (!kv.key.is_empty()).then(|| hasher.finish())
}

/// Whether the current cluster was created by an automatic recovery plan, and not adopted.
fn is_created_by_plan(contents: &LedgerContents) -> bool {
    contents.successions().next().is_some_and(|(epoch, _)| contents.plan(epoch).is_some())
}

/// Records in the archives that a plan's cluster has replaced the earlier ones.
pub(super) fn record(context: &Context, id: &str, plan: &PlanRecord) {
    let PlanRecord { point: LedgerPoint { place, timeline, revision, .. }, succession, .. } = plan;
    let decision = Decision {
        replaced: succession.replaces.iter().map(|it| MemberEvidence::of_status(*it, 0)).collect(),
        ..Decision::new(HistoryEvent::Restore, id, Some(ClusterId(succession.cluster)))
    };
    let source = Some(format!("{place}@{timeline}:{revision}").into());
    history_records::record(context, &decision, &RestoreOptions { source, ..Default::default() });
}

/// Saves this host's fenced data to the archive as a base backup, and returns its restore point.
pub(super) fn publish(
    context: &Context,
    local: &LocalMember,
    id: &str,
    disk: &DiskSummary,
    etcd: Option<&Path>,
    archive: &rekindle_config::Archive,
) -> Result<LedgerPoint, Failure> {
    let (data, wal) = steps::data_paths(local, &Fence::locate(&RealDisk, &local.paths, id)?)?;
    let database = wal_replay::replay(context, &data, wal.as_deref(), etcd, REPLAY_TIMEOUT)?;
    let source = Source::open(&database.path, None)?;
    let backend = source.backend()?;
    let archive =
        with_signing_key(context, open_configured(archive)?, &WriteKeyOptions::default())?;
    let spool = Spool::new(context, None, &format!("{id}.db"))?;
    HostPins::check(context, spool.directory(), &archive, None)?;
    let origin = SnapshotOrigin {
        cluster: ClusterId(disk.cluster),
        member: MemberId(disk.member),
        etcd_version: String::new(),
        state_at: now(),
        is_linearizable: true,
    };
    let (bytes_done, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let defaults = BaseRequest::new(
        &archive,
        &origin,
        &now,
        WriteProgress { bytes_done: &bytes_done, stop: &stop },
    );
    let request =
        BaseRequest { table_dir: Some(spool.directory()), is_continuous: false, ..defaults };
    let written = prepare_base(&request, &backend)?.publish(now())?;
    if let BaseComparison::Contradicted { contradiction, .. } = &written.comparison {
        let message = format!(
            "the history of the last intact member conflicts with the archive: {contradiction}"
        );
        let remedy = remedy![
            "compare the member's data with the archive. Then run ",
            Action::RecoverMember,
            " to keep the member's data, or ",
            Action::RecoverPoint,
            " to restore the archive's data"
        ];
        return Err(Failure::refused(message).remedy(advise(context, &remedy)));
    }
    Ok(LedgerPoint {
        place: archive.store().location().to_owned(),
        timeline: written.facts.timeline.to_string(),
        revision: written.facts.last.get(),
        cluster: disk.cluster,
    })
}
