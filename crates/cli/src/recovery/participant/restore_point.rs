//! Finds the newest restore point for automatic recovery, and saves a member's data to an archive.

use super::messages::{DiskSummary, LedgerContents, LedgerPoint};
use crate::args::StoreArgs;
use crate::args::keys::{ReadKeyArgs, WriteKeyArgs};
use crate::ops::access::archive::open_configured;
use crate::ops::access::key_files::with_signing_key;
use crate::ops::access::spool::Spool;
use crate::ops::error::Failure;
use crate::ops::source::{AuthPolicy, Source, SourceKind, SourceOptions};
use crate::ops::time::{format_time, now};
use crate::recovery::member::{LocalMember, data_dir, steps, wal_replay};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{BaseComparison, BaseRequest, SnapshotOrigin, WriteProgress, prepare_base};
use rekindle_config::Cluster;
use rekindle_datadir::Fence;
use rekindle_etcd::{ClusterId, MemberId};
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// Timeout for etcd to apply the entries that are only in the WAL. A large WAL has tens of
/// thousands of them.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(300);

/// The newest restore point in all archives, or the last one before `before`. Fails if any archive
/// is unreachable, because it may have a newer point.
pub(super) fn newest_point(
    cluster: &Cluster,
    pages: &LedgerContents,
    before: Option<Moment>,
) -> Result<Option<LedgerPoint>, Failure> {
    let mut found = Vec::new();
    for archive in &cluster.archives {
        found.extend(newest_point_in(archive, pages, before)?);
    }
    let current = pages.successions().next().map(|(_, succession)| succession.cluster);
    Ok(found.into_iter().max_by_key(|point| (Some(point.cluster) == current, point.revision)))
}

fn newest_point_in(
    archive: &rekindle_config::Archive,
    pages: &LedgerContents,
    before: Option<Moment>,
) -> Result<Option<LedgerPoint>, Failure> {
    let listing = open_configured(archive)?.list()?;
    if let (true, Some(error)) = (listing.bases.is_empty(), listing.unreadable.into_iter().next()) {
        return Err(error.into());
    }
    let has: BTreeSet<u64> = listing.bases.iter().map(|it| it.header.facts.cluster.0).collect();
    let wanted = match pages.successions().next() {
        Some((_, succession)) if has.contains(&succession.cluster) => Some(succession.cluster),
        // The current cluster has no backup yet, so use the point that it was restored from.
        Some((epoch, _)) => {
            let began = pages.plan(epoch).map(|planned| planned.point.clone());
            return Ok(began.filter(|point| point.place == archive.place));
        }
        None => match *has.intersection(&pages.clusters()).collect::<Vec<_>>() {
            [only] => Some(*only),
            // The archive holds only other clusters.
            [] if !has.is_empty() && !pages.clusters().is_empty() => return Ok(None),
            _ => None,
        },
    };
    if has.is_empty() {
        return Ok(None);
    }
    let at = before.map_or_else(|| "latest".to_owned(), format_time);
    let of_cluster = wanted.map(|cluster| format!("{}:", ClusterId(cluster))).unwrap_or_default();
    let histories = match wanted.filter(|_| before.is_none() && is_created_by_plan(pages)) {
        // Only a plan creates this cluster ID, so several timelines can only come from agents that
        // began continuous backup at once. All are valid, and the longest contains the others.
        Some(cluster) => {
            let facts = listing.bases.iter().map(|it| &it.header.facts);
            let own = facts.filter(|facts| facts.cluster.0 == cluster);
            own.map(|facts| format!("{}:", facts.timeline)).collect()
        }
        None => BTreeSet::from([of_cluster]),
    };
    let points = histories.iter().map(|history| resolve_point(archive, &format!("{history}{at}")));
    let points = points.collect::<Result<Vec<_>, _>>()?;
    Ok(points.into_iter().max_by_key(|point| point.revision))
}

/// Whether the current cluster was created by an automatic recovery plan, and not adopted.
fn is_created_by_plan(pages: &LedgerContents) -> bool {
    pages.successions().next().is_some_and(|(epoch, _)| pages.plan(epoch).is_some())
}

fn resolve_point(archive: &rekindle_config::Archive, point: &str) -> Result<LedgerPoint, Failure> {
    let place = &archive.place;
    let (store, keys) = (StoreArgs::default(), ReadKeyArgs::default());
    let users = AuthPolicy::Enforce(None);
    let access =
        SourceOptions { store: &store, spool: None, keys: &keys, point: None, auth_policy: users };
    let source = Source::open_any(Path::new(&format!("{place}@{point}")), None, &access)?;
    let SourceKind::Base(base) = source.kind else {
        return Err(Failure::new(Code::BadData, format!("{place} is not an archive")));
    };
    let facts = &base.entry.header.facts;
    Ok(LedgerPoint {
        place: place.clone(),
        timeline: facts.timeline.to_string(),
        revision: base.revision().get(),
        cluster: facts.cluster.0,
    })
}

/// Saves this host's fenced data to the archive as a base backup, and returns its restore point.
pub(super) fn publish(
    here: &LocalMember,
    id: &str,
    disk: &DiskSummary,
    etcd: Option<&Path>,
    archive: &rekindle_config::Archive,
) -> Result<LedgerPoint, Failure> {
    let (data, wal) = steps::data_paths(here, &Fence::new(&here.paths, id)?)?;
    let beyond = data_dir::facts(&data, wal.as_deref(), None)?.0.beyond;
    let replayed = etcd
        .filter(|_| beyond > 0)
        .map(|etcd| wal_replay::replay(&data, wal.as_deref(), etcd, REPLAY_TIMEOUT));
    let replayed = replayed.transpose()?;
    let own = ["member/snap/db", "snap/db"].map(|name| data.join(name));
    let own = own.into_iter().find(|path| path.exists()).unwrap_or_else(|| data.clone());
    let source = Source::open(replayed.as_ref().map_or(&own, |it| &it.database), None)?;
    let backend = source.backend()?;
    let archive = with_signing_key(open_configured(archive)?, &WriteKeyArgs::default())?;
    let spool = Spool::new(None, &format!("{id}.db"))?;
    let origin = SnapshotOrigin {
        cluster: ClusterId(disk.cluster),
        member: MemberId(disk.member),
        etcd_version: String::new(),
        state_at: now(),
        is_linearizable: true,
    };
    let (walked, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let plain = BaseRequest::new(
        &archive,
        &origin,
        &now,
        WriteProgress { bytes_done: &walked, stop: &stop },
    );
    let request = BaseRequest { table_dir: Some(spool.directory()), is_continuous: false, ..plain };
    let written = prepare_base(&request, &backend)?.publish(now())?;
    if let BaseComparison::Contradicted { contradiction, .. } = &written.comparison {
        let what = format!(
            "the history of the last intact member conflicts with the archive: {contradiction}"
        );
        return Err(Failure::refused(what).remedy(
            "compare the member's data with the archive. Then run `rekindle recover` with --from \
             MEMBER, or with a restore point of the archive",
        ));
    }
    Ok(LedgerPoint {
        place: archive.store().location().to_owned(),
        timeline: written.facts.timeline.to_string(),
        revision: written.facts.last.get(),
        cluster: disk.cluster,
    })
}
