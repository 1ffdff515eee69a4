//! Compares two copies of the data by their positions.

use super::collect::open_configured_archives;
use super::{Survey, SurveyedHost, is_empty_archive};
use crate::engine::backup::Backup;
use crate::engine::goal::Goal;
use crate::engine::world::{DataCopy, World};
use crate::member::history::HistoryRequest;
use crate::member::{HostReport, NewerKeyCounts};
use rekindle_archive::position::{Position, Relation, Window};
use rekindle_etcd::restore::DEFAULT_BUMP;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;

/// A copy of the data in a survey. A number is the index of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyId {
    /// A member's data, as it was before this recovery.
    Member(usize),
    /// The data that this recovery has put in place.
    Restored(usize),
    Backup,
    /// The available cluster, as etcd's API shows it.
    Cluster,
}

/// The result of comparing two copies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Comparison {
    /// How the first copy relates to the second.
    pub relation: Relation,
    /// For each copy, the writes that the other is known to lack.
    pub surplus: [Option<Surplus>; 2],
}

/// The revisions `after + 1` to `until` of a copy, which another copy lacks.
#[derive(Clone, Debug)]
pub(crate) struct Surplus {
    pub after: i64,
    pub until: i64,
    /// The keys that they have changed, if those could be counted.
    pub keys: Option<NewerKeyCounts>,
}

impl Surplus {
    /// The number of revisions, unless a restore has bumped the revision among them.
    pub(crate) fn revisions(&self) -> Option<u64> {
        Some(self.until.abs_diff(self.after)).filter(|revisions| *revisions < DEFAULT_BUMP / 2)
    }
}

impl Comparison {
    /// The comparison of the second copy with the first.
    pub(crate) fn reversed(self) -> Self {
        let relation = match self.relation {
            Relation::Ahead => Relation::Behind,
            Relation::Behind => Relation::Ahead,
            symmetric => symmetric,
        };
        let [first, second] = self.surplus;
        Self { relation, surplus: [second, first] }
    }
}

impl Survey {
    /// Compares two copies. What cannot be read is unknown.
    pub(super) fn compare(
        &self,
        world: &dyn World,
        goal: &Goal,
        ids: [CopyId; 2],
    ) -> Result<Comparison, Failure> {
        let opened = ids.contains(&CopyId::Backup).then(|| self.open_passed_over(world, goal));
        if matches!(&opened, Some(Err(failure)) if is_empty_archive(failure)) {
            return Ok(Comparison { relation: Relation::Ahead, ..Comparison::default() });
        }
        let passed_over = unless_unknown(opened)?.flatten();
        let backup = self.backup().or(passed_over.as_ref());
        let copies = ids.map(|id| match id {
            CopyId::Member(at) => Some(DataCopy::Member(&self.hosts[at].host)),
            CopyId::Restored(at) => Some(DataCopy::Restored(&self.hosts[at].host)),
            CopyId::Backup => backup.map(Backup::data_copy),
            CopyId::Cluster => None,
        });
        let mut revisions = [0; 2];
        for side in 0..2 {
            let report = match ids[side] {
                CopyId::Member(at) => Some(&self.hosts[at]),
                _ => None,
            };
            let revision = match (ids[side], report.and_then(SurveyedHost::facts)) {
                (CopyId::Backup, _) => backup.map(|backup| backup.revision),
                (_, Some(data)) => Some(data.revision),
                // The database of a running member lags behind its WAL.
                (_, None) => {
                    let read = |copy| world.read_history(copy, HistoryRequest::Revision);
                    unless_unknown(copies[side].map(read))?.map(|reply| reply.revision)
                }
            };
            let Some(revision) = revision else { return Ok(Comparison::default()) };
            revisions[side] = revision;
        }
        let is_bumped = |side: &usize| {
            matches!(
                [ids[1 - side], ids[*side]],
                [CopyId::Member(_), CopyId::Member(_) | CopyId::Backup]
            ) && revisions[*side].saturating_sub(revisions[1 - side]) >= (DEFAULT_BUMP / 2) as i64
        };
        let relation = match copies {
            [Some(first), Some(second)] => {
                relate(world, [first, second], revisions, (0..2).find(is_bumped))?
            }
            _ => Position::at(revisions[0]).compare(&Position::at(revisions[1])),
        };
        // Whatever their histories, no copy has the revisions after its own.
        let shared = match relation {
            Relation::Forked { at } => at,
            _ => revisions[0].min(revisions[1]),
        };
        let mut surplus = [None, None];
        for side in (0..2).filter(|side| revisions[*side] > shared) {
            let count = |copy| world.read_history(copy, HistoryRequest::Changes(shared));
            let keys = unless_unknown(copies[side].map(count))?.map(|reply| reply.keys);
            surplus[side] = Some(Surplus { after: shared, until: revisions[side], keys });
        }
        Ok(Comparison { relation, surplus })
    }

    /// Opens the newest backup if `--from` names a member. A start does not wait for the storage.
    fn open_passed_over(&self, world: &dyn World, goal: &Goal) -> Result<Option<Backup>, Failure> {
        if !matches!(self.backup, Ok(None)) || goal.chosen_source() == Some("start") {
            return Ok(None);
        }
        let members: Vec<_> = self.reports().filter_map(HostReport::evidence).collect();
        open_configured_archives(world, goal, &members, &mut Vec::new())
    }
}

/// How the first of two copies with these `revisions` relates to the second. A restore has `bumped` the
/// revision of the copy at that index past the other's.
pub(super) fn relate(
    world: &dyn World,
    [first, second]: [DataCopy<'_>; 2],
    revisions: [i64; 2],
    bumped: Option<usize>,
) -> Result<Relation, Failure> {
    let located = Position::locate(revisions, |Window { after, until }| {
        let sample = |copy| world.read_history(copy, HistoryRequest::Sample { after, until });
        let mut positions = [sample(first)?.position, sample(second)?.position];
        if let Some(side) = bumped.filter(|side| until == revisions[1 - side]) {
            // A skipped revision has no write, and so differs from the other copy's last one.
            positions[side].add_digest(until, 0);
        }
        Ok(positions)
    });
    Ok(unless_unknown(Some(located))?.unwrap_or(Relation::Unknown))
}

/// Turns every failure except an interruption into `None`.
fn unless_unknown<T>(result: Option<Result<T, Failure>>) -> Result<Option<T>, Failure> {
    match result {
        Some(Err(failure)) if failure.code == Code::Interrupted => Err(failure),
        other => Ok(other.and_then(Result::ok)),
    }
}
