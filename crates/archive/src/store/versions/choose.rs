//! Chooses the version of each object to show: the first candidate that has valid content and belongs
//! to the archive. Versions are read only where the listing leaves a doubt.

use super::history::{Histories, History};
use super::kind::{Content, Kind, inspect};
use super::rules::{self, Evidence};
use super::{Decision, NameUse, Omission, PointName, Selection, Version, refusal};
use crate::format::header::Moment;
use crate::format::{ArchiveId, Generation};
use crate::names::{self, KeyName};
use crate::store::MAX_CONCURRENT_REQUESTS;
use futures_util::future::try_join_all;
use object_store::{ObjectStore, Result};
use std::collections::BTreeSet;

/// Number of newest objects that are checked even if they have only one version. Junk that an
/// intruder added is among the newest objects.
const CHECKED_NEWEST: usize = 1000;
/// Maximum time between an archive's first key file and its `archive.json`, in milliseconds.
const MAX_INIT_MS: i64 = 60_000;

/// Selects the versions that make up the store's earlier state.
pub(super) async fn select(
    store: &dyn ObjectStore,
    histories: Histories,
    before: Option<Moment>,
) -> Result<Selection> {
    let mut selection = rules::select_by_name(histories, before.is_some());
    if !selection.is_archive {
        return Ok(selection);
    }
    let Some(chooser) = Chooser::new(store, &selection, before.is_some()).await? else {
        selection.objects.clear();
        return Ok(selection);
    };
    let mut times: Vec<_> = selection.shown().map(|(_, version)| version.created).collect();
    times.sort_unstable();
    let recent = times.get(times.len().saturating_sub(CHECKED_NEWEST)).copied().unwrap_or_default();
    let is_doubtful = |name: &str, version: &Version, history: &History| match Kind::of(name) {
        Kind::Foreign => false,
        Kind::Data | Kind::Heartbeat | Kind::HostFiles => {
            history.contents().any(|other| !other.is_same(version))
                || version.created >= recent
                || chooser.has_several_archives()
                || names::parse_segment(name).is_some_and(|it| it.level == names::REDACTED)
        }
        _ => true,
    };
    let doubtful = selection.objects.iter_mut().filter(|(name, object)| {
        matches!(&object.decision, Decision::Show(it) if is_doubtful(name, it, &object.history))
    });
    let (mut doubtful, mut evidence) = (doubtful.collect::<Vec<_>>(), Evidence::new());
    for batch in doubtful.chunks_mut(MAX_CONCURRENT_REQUESTS) {
        let mut choices = Vec::new();
        for (name, object) in &*batch {
            choices.push(chooser.choose(name, &object.history));
        }
        let choices = try_join_all(choices).await?;
        for ((name, object), (decision, content)) in batch.iter_mut().zip(choices) {
            if let (Decision::Show(version), Some(base)) = (&decision, &content.base) {
                let kept = NameUse { base: base.clone(), at: version.created };
                let other = chooser.other_use(name, &object.history, (version, base)).await?;
                selection.point_names.insert((*name).clone(), PointName { kept, other });
            }
            object.decision = decision;
            if content.erased || !content.objects.is_empty() {
                evidence.insert((*name).clone(), content);
            }
        }
    }
    rules::keep_own_deletions(&mut selection, &evidence);
    Ok(selection)
}

/// Chooses among the versions of the objects of one archive.
struct Chooser<'a> {
    store: &'a dyn ObjectStore,
    id: ArchiveId,
    /// The creation time and archive ID of each valid version of `archive.json`, oldest first.
    roots: Vec<(Moment, ArchiveId)>,
}

impl<'a> Chooser<'a> {
    /// Determines the archive to show. Returns `None` if `archive.json` has no valid version.
    async fn new(
        store: &'a dyn ObjectStore,
        selection: &Selection,
        has_cut_off: bool,
    ) -> Result<Option<Self>> {
        let Some(root) = selection.objects.get(names::ARCHIVE) else { return Ok(None) };
        let mut roots = Vec::new();
        for version in &root.history.versions {
            let content = inspect(store, names::ARCHIVE, version, false).await?;
            roots.extend(content.and_then(|it| it.archive).map(|id| (version.created, id)));
        }
        let Some(&(_, id)) = roots.first() else { return Ok(None) };
        let mut chooser = Self { store, id, roots };
        if chooser.has_several_archives() {
            let mut with_backups = BTreeSet::new();
            let is_base = |(name, _): &(&String, &Version)| Kind::of(name) == Kind::Base;
            let bases: Vec<_> = selection.shown().filter(is_base).collect();
            for (name, version) in bases {
                let content = inspect(store, name, version, false).await?;
                with_backups.extend(content.and_then(|it| it.archive).map(|id| id.0));
            }
            let mut used = chooser.roots.clone();
            used.retain(|(_, id)| with_backups.contains(&id.0));
            chooser.id = choose_archive(&used, has_cut_off).map_err(refusal)?.unwrap_or(id);
        }
        Ok(Some(chooser))
    }

    fn has_several_archives(&self) -> bool {
        self.roots.iter().any(|(_, id)| *id != self.id)
    }

    /// Whether a version that names no archive was written for another one, judging by its time.
    fn is_of_other_archive(&self, name: &str, created: Moment) -> bool {
        if !self.has_several_archives() {
            return false;
        }
        let key = names::parse_key(name);
        let next = self.roots.iter().find(|(at, _)| *at >= created);
        let previous = self.roots.iter().rfind(|(at, _)| *at <= created);
        match (key, next, previous) {
            (Some(KeyName::Secret(Generation::FIRST, _)), Some((at, id)), _)
                if at.0.saturating_sub(created.0) <= MAX_INIT_MS =>
            {
                *id != self.id
            }
            (Some(_), _, Some((_, id))) => *id != self.id,
            // A writer may go on after `archive.json` was replaced, so only earlier files are foreign.
            (_, _, Some(_)) => !self.roots.iter().any(|(at, id)| *id == self.id && *at <= created),
            (_, _, None) => false,
        }
    }

    async fn choose(&self, name: &str, history: &History) -> Result<(Decision, Content)> {
        let kind = Kind::of(name);
        let mut otherwise = match kind {
            Kind::Mark => Decision::Outdated,
            _ => Decision::Omit(Omission::Invalid),
        };
        let versions = rules::candidates(kind, history);
        for (index, &version) in versions.iter().enumerate() {
            // A repair replaces a corrupt body with one of the same size.
            let is_rival =
                |other: &&Version| other.bytes == version.bytes && !other.is_same(version);
            let with_body = versions.iter().skip(index).any(is_rival);
            let Some(content) = inspect(self.store, name, version, with_body).await? else {
                continue;
            };
            let is_foreign = match content.archive {
                Some(id) => id != self.id,
                None => self.is_of_other_archive(name, version.created),
            };
            if !is_foreign {
                return Ok((Decision::Show(version.clone()), content));
            }
            otherwise = Decision::Absent;
        }
        Ok((otherwise, Content::default()))
    }

    /// The last use of a name for another backup than `base`, which the version `shown` selects.
    async fn other_use(
        &self,
        name: &str,
        history: &History,
        (shown, base): (&Version, &String),
    ) -> Result<Option<NameUse>> {
        let current = Some(&history.current).filter(|it| !it.is_delete_marker());
        let versions: Vec<_> = current.into_iter().chain(history.contents().rev()).collect();
        for version in versions {
            if version.is_same(shown) || self.is_of_other_archive(name, version.created) {
                continue;
            }
            let content = inspect(self.store, name, version, false).await?;
            if let Some(other) = content.and_then(|it| it.base).filter(|other| other != base) {
                return Ok(Some(NameUse { base: other, at: version.created }));
            }
        }
        Ok(None)
    }
}

/// Chooses among the versions of `archive.json` whose archives have base backups.
fn choose_archive(
    roots: &[(Moment, ArchiveId)],
    has_cut_off: bool,
) -> Result<Option<ArchiveId>, String> {
    let Some(&(_, last)) = roots.last() else { return Ok(None) };
    let replaced = roots.iter().rposition(|(_, id)| *id != last);
    match replaced.and_then(|index| roots.get(index + 1)) {
        Some((at, _)) if !has_cut_off => Err(format!(
            "several archives were stored at this location, the last one since {}. Select the \
             archive that existed at a given time with --versions-before",
            jiff::Timestamp::from_millisecond(at.0).unwrap_or_default()
        )),
        _ => Ok(Some(last)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recreated_archive_needs_a_cut_off() {
        let (old, new) = (ArchiveId([1; 16]), ArchiveId([2; 16]));
        let both = [(Moment(0), old), (Moment(5000), new)];
        assert_eq!(choose_archive(&[both[0], (Moment(9), old)], false), Ok(Some(old)));
        assert_eq!(choose_archive(&both, true), Ok(Some(new)));
        assert!(choose_archive(&both, false).unwrap_err().contains("1970-01-01T00:00:05Z"));
    }
}
