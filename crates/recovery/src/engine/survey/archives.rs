//! What the archives show about a cluster: writes that it lacks, and writes that it still commits.
//!
//! An archive that cannot be read shows nothing, and becomes a warning of the plan.

use super::service::POLL_INTERVAL;
use super::{Doubt, Survey};
use crate::engine::goal::Goal;
use crate::engine::world::{Archived, DataCopy, World};
use crate::etcd_calls::{ClusterView, Query, Reply};
use crate::member::history::HistoryRequest;
use crate::member::{HostReport, evidence};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::HistoryEnd;
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::time::Duration;

/// The default of `capture.flushInterval`.
const FLUSH_INTERVAL: Duration = Duration::from_secs(5);
/// The archive is watched for at most this long.
const WATCH_TIME_MAX: Duration = Duration::from_mins(1);

/// How an available cluster relates to its archives.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ArchiveComparison {
    /// The revision that the cluster has at least, unless it was emptied or set back.
    pub expected_revision: Option<i64>,
    /// An archived history with writes that the cluster lacks.
    pub left: Option<HistoryEnd>,
}

/// Revisions that reached an archive while the command watched it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Commits {
    pub cluster: u64,
    pub from: i64,
    pub to: i64,
}

impl std::fmt::Display for Commits {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { cluster, from, to } = self;
        write!(
            formatter,
            "cluster {cluster:x} is still committing writes, so it has a quorum. While this \
             command ran, its backups grew from revision {from} to {to}"
        )
    }
}

impl Survey {
    pub(super) fn compare_with_archives(
        &mut self,
        world: &dyn World,
    ) -> Result<ArchiveComparison, Failure> {
        if self.cluster.healthy().count() == 0 {
            self.add_doubt(Doubt::NotCompared("no member has answered this host".to_owned()));
            return Ok(ArchiveComparison::default());
        }
        let disks = self.reports().filter_map(HostReport::evidence);
        let members = evidence::with_running(disks, &self.cluster);
        let archives = world.read_archives(&self.cluster, &members, self.backup());
        let mut found = ArchiveComparison::default();
        for archive in self.readable(archives, Doubt::NotCompared) {
            let expected = archive.expected.map(|end| end.revision.get());
            found.expected_revision = found.expected_revision.max(expected);
            match self.left_history(world, archive) {
                Ok(left) => found.left = found.left.or(left),
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) => self.add_doubt(Doubt::NotCompared(failure.message)),
            }
        }
        Ok(found)
    }

    /// The history in `archive` with writes that the available cluster lacks.
    fn left_history(
        &self,
        world: &dyn World,
        archive: Archived,
    ) -> Result<Option<HistoryEnd>, Failure> {
        let (None, Some((end, writes))) = (archive.left, archive.continued) else {
            return Ok(archive.left);
        };
        let ask = |query| world.query(self.via.as_ref(), &self.healthy_endpoints(), query);
        // Clients may pass the archived revision at any moment, so the writes are compared last.
        let archived = end.revision.get();
        if self.cluster.revision < Some(archived)
            && matches!(ask(Query::Revision)?, Reply::Revision(own) if own < archived)
        {
            return Ok(Some(end));
        }
        let reply = ask(Query::Compare(archived, writes?))?;
        Ok(matches!(reply, Reply::Relation(Relation::Forked { .. })).then_some(end))
    }

    /// Whether an archive expects the writes of another cluster, such as `by`, of the restored `cluster`.
    pub(super) fn has_successor(
        &mut self,
        world: &dyn World,
        cluster: u64,
        by: Option<u64>,
    ) -> bool {
        let view = ClusterView { id: Some(cluster), is_restored: true, ..ClusterView::default() };
        let archives =
            self.readable(world.read_archives(&view, &[], self.backup()), Doubt::NotCompared);
        let mut ends =
            archives.iter().flat_map(|archive| [archive.expected, archive.left]).flatten();
        ends.any(|end| end.cluster.0 != cluster && by.is_none_or(|by| by == end.cluster.0))
    }

    /// Whether the archives have later revisions of the restored cluster than all disks that could be read.
    pub(super) fn was_restored_set_back(&mut self, world: &dyn World) -> bool {
        let readable = self.hosts.iter().filter(|host| host.is_activated);
        let replies = readable.filter_map(|host| {
            world.read_history(DataCopy::Restored(&host.host), HistoryRequest::Revision).ok()
        });
        let on_disks = replies.map(|reply| reply.revision).max();
        let Some((cluster, own)) = self.restored_cluster().zip(on_disks) else { return false };
        self.newest_archived(world, cluster, Doubt::NotCompared).is_some_and(|(last, _)| last > own)
    }

    /// Watches the archives for revisions of this cluster that were committed since the survey began. It
    /// waits only while the cluster's backups are so recent that the next may still come.
    pub(in crate::engine) fn watch_commits(
        &mut self,
        world: &dyn World,
        goal: &Goal,
    ) -> Result<Option<Commits>, Failure> {
        let of_disks = self.reports().filter_map(HostReport::evidence).map(|own| own.cluster);
        let known = [self.first_cluster.id, self.backup().and_then(|backup| backup.cluster)];
        let clusters: BTreeSet<_> = of_disks.chain(known.into_iter().flatten()).collect();
        let patience = goal.flush_interval.unwrap_or(FLUSH_INTERVAL) * 2 + POLL_INTERVAL * 2;
        let patience = patience.min(WATCH_TIME_MAX);
        let age = |time: Moment| world.now().0.saturating_sub(time.0).try_into().unwrap_or(0);
        for cluster in clusters {
            let Some((mut from, seen)) = self.newest_archived(world, cluster, Doubt::NotWatched)
            else {
                continue;
            };
            let limit = world.elapsed() + WATCH_TIME_MAX;
            let mut deadline =
                world.elapsed() + patience.saturating_sub(Duration::from_millis(age(seen)));
            while world.elapsed() < deadline {
                if world.elapsed() >= limit {
                    let cause =
                        "the archive is still receiving delayed writes from an earlier time";
                    self.add_doubt(Doubt::NotWatched(cause.to_owned()));
                    break;
                }
                world.pause(POLL_INTERVAL)?;
                let newest = self.newest_archived(world, cluster, Doubt::NotWatched);
                let Some((to, seen)) = newest.filter(|(to, _)| *to > from) else { continue };
                if seen > self.time {
                    return Ok(Some(Commits { cluster, from, to }));
                }
                // These are late writes from a journal, or the writer's clock is behind.
                (from, deadline) = (to, world.elapsed() + patience);
            }
        }
        Ok(None)
    }

    /// The last archived revision of `cluster`, and when the cluster was last seen. See [`Self::readable`].
    fn newest_archived(
        &mut self,
        world: &dyn World,
        cluster: u64,
        doubt: fn(String) -> Doubt,
    ) -> Option<(i64, Moment)> {
        let view = ClusterView { id: Some(cluster), ..ClusterView::default() };
        let archives = self.readable(world.read_archives(&view, &[], self.backup()), doubt);
        archives.iter().filter_map(|archive| archive.newest).max_by_key(|(_, seen)| *seen)
    }

    /// The archives that could be read. The failure of each other one is the cause of a `doubt`.
    fn readable(
        &mut self,
        archives: Vec<Result<Archived, Failure>>,
        doubt: fn(String) -> Doubt,
    ) -> Vec<Archived> {
        let warn = |archive: Result<Archived, Failure>| {
            archive.map_err(|failure| self.add_doubt(doubt(failure.message))).ok()
        };
        archives.into_iter().filter_map(warn).collect()
    }

    fn add_doubt(&mut self, doubt: Doubt) {
        if !self.doubts.contains(&doubt) {
            self.doubts.push(doubt);
        }
    }
}
