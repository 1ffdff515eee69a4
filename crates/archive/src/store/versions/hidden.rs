//! Looks for deletions and overwrites that Rekindle's own work does not explain.

use super::history::{self, Histories, History};
use super::kind::{Kind, inspect};
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::names;
use crate::store::s3::S3Client;
use object_store::{ObjectStore, Result};
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// Maximum number of pages of 1,000 versions that are listed.
pub(super) const MAX_PAGES: usize = 20;
/// Maximum number of deletion marks, and of overwritten objects, that are read.
const MAX_READS: usize = 32;

/// Objects whose earlier versions are hidden. In a large store, the numbers are lower bounds.
///
/// It has no time, because the first deletion may be that of a prune or an erasure, and a cut-off
/// at that time would undo the erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HiddenObjects {
    /// The number of objects under a delete marker.
    pub deleted: usize,
    /// The number of objects under a version with other content.
    pub overwritten: usize,
    /// Whether `archive.json` is one of these objects.
    pub includes_archive_json: bool,
}

pub(super) async fn find(store: &dyn ObjectStore, s3: &S3Client) -> Result<Option<HiddenObjects>> {
    let (mut histories, is_complete) = history::list(store, s3, None, MAX_PAGES).await?;
    histories.retain(|_, history| history.contents().next().is_some());
    let is_archive = histories.contains_key(names::ARCHIVE);
    let (mut marked, mut overwritten) = (Some(BTreeSet::new()), Vec::new());
    let (mut marks_read, mut checked) = (0, 0);
    let mut includes_archive_json = histories.get(names::ARCHIVE).is_some_and(|it| !it.exists());
    for (name, history) in &histories {
        let (kind, Some(first)) = (Kind::of(name), history.contents().next()) else { continue };
        if kind == Kind::Mark {
            marks_read += 1;
            marked = marked.filter(|_| marks_read <= MAX_READS);
            if let Some(marked) = &mut marked {
                let mark = inspect(store, name, first, false).await?;
                marked.extend(mark.unwrap_or_default().objects);
            }
        } else if history.exists() && !first.is_same(&history.current) {
            // A repair or an undelete also leaves a different version on top, but a valid one.
            checked += 1;
            let is_hidden = match kind {
                Kind::Temporary | Kind::Verified | Kind::Copy => false,
                Kind::Foreign => !is_archive,
                _ if checked > MAX_READS => !overwritten.is_empty(),
                _ => inspect(store, name, &history.current, true).await?.is_none(),
            };
            includes_archive_json |= is_hidden && name == names::ARCHIVE;
            overwritten.extend(history.changed_at(None).filter(|_| is_hidden));
        }
    }
    let deleted = unexplained_deletions(&histories, marked.as_ref(), is_complete);
    let (deleted, overwritten) = (deleted.len(), overwritten.len());
    let hidden = HiddenObjects { deleted, overwritten, includes_archive_json };
    Ok((deleted + overwritten > 0).then_some(hidden))
}

/// The times of the deletions that neither a prune nor a writer makes. `marked` holds the objects of
/// all deletion marks, if they are known.
pub(super) fn unexplained_deletions(
    histories: &Histories,
    marked: Option<&BTreeSet<String>>,
    is_complete: bool,
) -> Vec<Moment> {
    let created = |history: &History| history.contents().next().map(|version| version.created);
    let deleted = |history: &History| history.deleted_at().filter(|_| !history.exists());
    let live = |kind: Kind| {
        let live = histories.iter().filter(|(name, it)| Kind::of(name) == kind && it.exists());
        live.filter_map(|(_, history)| created(history)).max()
    };
    let (newest_base, newest_key) = (live(Kind::Base), live(Kind::KeyFile));
    let root = histories.get(names::ARCHIVE);
    // Earlier deletions may belong to an archive that was stored here before.
    let root_created = root.filter(|root| root.exists()).map(|root| root.current.created);
    let has_snapshots = live(Kind::Foreign).is_some();
    let unexplained = histories.iter().filter_map(|(name, history)| {
        let at = deleted(history).filter(|at| Some(*at) >= root_created)?;
        let is_unexplained = match Kind::of(name) {
            Kind::PublicKeys => true,
            Kind::KeyFile => newest_key.is_none(),
            Kind::TimelineJson => names::parse_claim(name).is_none(),
            Kind::Base => is_complete && created(history) > newest_base,
            // The marks of earlier prunes may have expired.
            Kind::Data => {
                is_complete && Some(at) > newest_base && marked.is_some_and(|it| !it.contains(name))
            }
            Kind::Foreign => root.is_none() && is_complete && !has_snapshots,
            _ => false,
        };
        is_unexplained.then_some(at)
    });
    unexplained.collect()
}

/// The name at which a listing for [`deleted_revision_after`] may continue. It skips the segments that
/// start before the latest restore point, and the logs of other timelines that have a base backup.
pub(super) fn skip_earlier_segments(
    histories: &Histories,
    (timeline, latest): (TimelineId, Revision),
) -> Option<String> {
    let (last, _) = histories.last_key_value()?;
    let (segment, owner) = (names::parse_segment(last)?, names::timeline_of(last)?);
    if owner == timeline {
        return Some(names::level_list_start(timeline, segment.level, segment.epoch, latest));
    }
    let mut bases = histories.range(names::bases(owner)..names::log(owner));
    let has_base = bases.any(|(name, history)| Kind::of(name) == Kind::Base && history.exists());
    has_base.then(|| names::packs(owner))
}

/// The highest revision in deleted base backups and segments that are newer than the latest restore
/// point, which is `latest` in `timeline`. A prune or a merge never lowers the highest revision.
pub(super) fn deleted_revision_after(
    histories: &Histories,
    is_complete: bool,
    (timeline, latest): (TimelineId, Revision),
) -> Option<Revision> {
    let (mut reached, mut newest_base, mut live_timelines) = (latest, None, BTreeSet::new());
    let mut deleted = Vec::new();
    for (name, history) in histories {
        let revision = match Kind::of(name) {
            Kind::Base => names::parse_base(name),
            Kind::Data => names::parse_segment(name).map(|segment| segment.last),
            _ => None,
        };
        let (Some(revision), Some(owner), Some(first)) =
            (revision, names::timeline_of(name), history.contents().next())
        else {
            continue;
        };
        if !history.exists() {
            deleted.push((owner, revision, first.created));
            continue;
        }
        if owner == timeline {
            reached = reached.max(revision);
        }
        if Kind::of(name) == Kind::Base {
            newest_base = newest_base.max(Some(first.created));
            live_timelines.insert(owner);
        }
    }
    let newer = deleted.into_iter().filter(|(owner, _, created)| {
        // A later timeline may have lost all of its base backups.
        let is_later = !live_timelines.contains(owner) && Some(*created) > newest_base;
        *owner == timeline || (is_complete && is_later)
    });
    newer.map(|(_, revision, _)| revision).max().filter(|revision| *revision > reached)
}
