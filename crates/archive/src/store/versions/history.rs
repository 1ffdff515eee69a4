//! Collects the versions of each object from a version listing, in bounded memory.

use super::Version;
use super::kind::Kind;
use crate::format::TimelineId;
use crate::format::header::Moment;
use crate::names;
use crate::store::keys::{decode_legacy_name, is_absent, legacy_path};
use crate::store::s3::S3Client;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use std::collections::BTreeMap;

/// Maximum number of versions kept for one object: half of them the oldest, half the newest.
const MAX_VERSIONS: usize = 32;
/// The same for the name of a restore point, whose right version can be any of them.
const MAX_NAME_VERSIONS: usize = 1024;
/// Maximum number of objects in a listing. Each takes about 500 bytes of memory.
const MAX_OBJECTS: usize = 10_000_000;

/// The history of each object, by its name in the store.
pub(super) type Histories = BTreeMap<String, History>;

/// The versions of one object.
#[derive(Clone, Debug)]
pub(crate) struct History {
    /// The versions and delete markers from before the cut-off time, oldest first.
    pub versions: Vec<Version>,
    /// The version that ordinary requests see.
    pub current: Version,
    /// The time of the first change at or after the cut-off time.
    pub first_ignored: Option<Moment>,
    /// The first version with content at or after the cut-off time.
    pub first_ignored_content: Option<Box<Version>>,
    max_versions: usize,
}

impl History {
    pub(super) fn new(name: &str, newest: Version, before: Option<Moment>) -> Self {
        let max_versions =
            if Kind::of(name) == Kind::PointName { MAX_NAME_VERSIONS } else { MAX_VERSIONS };
        let (versions, current) = (Vec::with_capacity(2), newest.clone());
        let mut history = Self {
            versions,
            current,
            first_ignored: None,
            first_ignored_content: None,
            max_versions,
        };
        history.add_older(newest, false, before);
        history
    }

    /// Adds the next entry of the listing. The listing's order decides, because times can be equal.
    /// Only a delete marker that a server lists separately is placed by its time.
    pub(super) fn add_older(&mut self, version: Version, is_latest: bool, before: Option<Moment>) {
        if is_latest {
            self.current = version.clone();
        }
        if before.is_some_and(|before| version.created >= before) {
            let first = self.first_ignored.unwrap_or(version.created);
            self.first_ignored = Some(first.min(version.created));
            if !version.is_delete_marker() {
                self.first_ignored_content = Some(Box::new(version));
            }
            return;
        }
        let is_older = |other: &&Version| {
            is_latest || (version.is_delete_marker() && other.created < version.created)
        };
        let index = self.versions.iter().take_while(is_older).count();
        self.versions.insert(index, version);
        if self.versions.len() > self.max_versions {
            self.versions.remove(self.max_versions / 2);
        }
    }

    /// Adds the history of the same snapshot under its legacy key, which is read only while the
    /// literal key has no content.
    pub(super) fn with_legacy(self, legacy: Self) -> Self {
        let is_legacy_read = self.current.is_delete_marker() && !legacy.current.is_delete_marker();
        let (older, newer) = match !self.exists() && legacy.exists() {
            true => (self.versions, legacy.versions),
            false => (legacy.versions, self.versions),
        };
        Self {
            versions: [older, newer].concat(),
            current: if is_legacy_read { legacy.current } else { self.current },
            first_ignored: self.first_ignored.into_iter().chain(legacy.first_ignored).min(),
            first_ignored_content: legacy.first_ignored_content.or(self.first_ignored_content),
            max_versions: self.max_versions,
        }
    }

    /// The versions that have content, oldest first.
    pub(super) fn contents(&self) -> impl DoubleEndedIterator<Item = &Version> {
        self.versions.iter().filter(|version| !version.is_delete_marker())
    }

    /// The versions that were written between a creation and the next deletion, oldest first.
    pub(super) fn lifetimes(&self) -> impl DoubleEndedIterator<Item = &[Version]> {
        self.versions.split(Version::is_delete_marker).filter(|versions| !versions.is_empty())
    }

    /// Whether the object existed at the cut-off time, or exists if there is none.
    pub(super) fn exists(&self) -> bool {
        self.versions.last().is_some_and(|version| !version.is_delete_marker())
    }

    /// The entries after the last one that `is_copy` accepts.
    fn since_last(&self, is_copy: impl Fn(&Version) -> bool) -> &[Version] {
        let last = self.versions.iter().rposition(is_copy);
        self.versions.get(last.map_or(0, |last| last + 1)..).unwrap_or_default()
    }

    /// The time of a deletion before the cut-off time, unless it was undone.
    pub(crate) fn deleted_at(&self) -> Option<Moment> {
        // Compare sizes, because a copy's entity tag can differ.
        let first = self.contents().next();
        let later = self.since_last(|it| first.is_some_and(|first| first.bytes == it.bytes));
        later.iter().find(|version| version.is_delete_marker()).map(|marker| marker.created)
    }

    /// The time at which the object stopped having the content of `original`, or was added after the
    /// cut-off time. The default is its first content.
    pub(crate) fn changed_at(&self, original: Option<&Version>) -> Option<Moment> {
        let original = original.or_else(|| self.contents().next());
        let changed = self.since_last(|it| original.is_some_and(|original| original.is_same(it)));
        self.first_ignored.or(changed.first().map(|version| version.created))
    }
}

/// Lists the histories of a store's objects, up to `max_pages` pages. Also returns whether the
/// listing is complete.
pub(super) async fn list(
    store: &dyn ObjectStore,
    s3: &S3Client,
    before: Option<Moment>,
    max_pages: usize,
) -> object_store::Result<(Histories, bool)> {
    list_skipping(store, s3, before, max_pages, &|_| None).await
}

/// Called after each page. If it returns a later name than the last one, the listing continues there.
type Skip<'a> = &'a (dyn Fn(&Histories) -> Option<String> + Sync);

/// Like [`list`], without the ranges of names that the caller does not need.
pub(super) async fn list_skipping(
    store: &dyn ObjectStore,
    s3: &S3Client,
    before: Option<Moment>,
    max_pages: usize,
    skip: Skip<'_>,
) -> object_store::Result<(Histories, bool)> {
    let configured = &s3.settings().prefix;
    let legacy = legacy_path(configured);
    if legacy.as_ref() != configured {
        // Any request makes the store find out whether the archive is under the legacy prefix.
        let _ = store.head(&Path::from(names::ARCHIVE)).await;
    }
    let (prefix, legacy_prefix) = (s3.key(""), format!("{legacy}/"));
    let (mut histories, is_complete) = list_under(s3, &prefix, before, max_pages, skip).await?;
    if legacy.is_root() || prefix == legacy_prefix || histories.contains_key(names::ARCHIVE) {
        return Ok((histories, is_complete));
    }
    // Plain snapshots can be under both prefixes.
    let (older, is_older_complete) =
        match list_under(s3, &legacy_prefix, before, max_pages, skip).await {
            Err(error) if is_absent(&error, &legacy) => return Ok((histories, is_complete)),
            listed => listed?,
        };
    for (stored, older) in older {
        let Some(name) = decode_legacy_name(&stored) else { continue };
        let merged = match histories.remove(&name) {
            Some(history) => history.with_legacy(older),
            None => older,
        };
        histories.insert(name, merged);
    }
    Ok((histories, is_complete && is_older_complete))
}

async fn list_under(
    s3: &S3Client,
    prefix: &str,
    before: Option<Moment>,
    max_pages: usize,
    skip: Skip<'_>,
) -> object_store::Result<(Histories, bool)> {
    let (mut histories, mut after) = (Histories::new(), None);
    let mut last_heartbeats = BTreeMap::new();
    for _ in 0..max_pages {
        let page = s3.list_versions(prefix, after.as_ref()).await?;
        let mut finished = Vec::new();
        for listed in page.versions {
            let name = listed.key.strip_prefix(prefix);
            // Names that end with a slash are folder markers.
            let Some(name) = name.filter(|name| !name.is_empty() && !name.ends_with('/')) else {
                continue;
            };
            match histories.get_mut(name) {
                Some(history) => history.add_older(listed.version, listed.is_latest, before),
                None => {
                    finished.extend(histories.last_key_value().map(|(name, _)| name.clone()));
                    histories.insert(name.to_owned(), History::new(name, listed.version, before));
                }
            }
        }
        for name in finished {
            drop_if_superseded(&mut histories, name, &mut last_heartbeats);
        }
        if histories.len() > MAX_OBJECTS {
            return Err(super::refusal(format!(
                "too many objects: more than {MAX_OBJECTS} have versions under this prefix"
            )));
        }
        after = page.next;
        if after.is_none() {
            return Ok((histories, true));
        }
        if let Some(next) =
            skip(&histories).filter(|next| histories.keys().next_back() < Some(next))
        {
            after = Some((format!("{prefix}{next}"), String::new()));
        }
    }
    Ok((histories, false))
}

/// Forgets a deleted liveness marker, and the deleted heartbeats except each timeline's newest. A
/// writer leaves thousands of them a day.
fn drop_if_superseded(
    histories: &mut Histories,
    name: String,
    last_heartbeats: &mut BTreeMap<TimelineId, (Moment, String)>,
) {
    let Some(history) = histories.get(&name).filter(|it| it.current.is_delete_marker()) else {
        return;
    };
    let created = history.contents().next().map(|version| version.created);
    let superseded = match (Kind::of(&name), names::timeline_of(&name), created) {
        (Kind::Heartbeat, Some(timeline), Some(created)) => {
            let own = (created, name);
            let Some(newest) = last_heartbeats.get_mut(&timeline) else {
                last_heartbeats.insert(timeline, own);
                return;
            };
            if own > *newest { std::mem::replace(newest, own).1 } else { own.1 }
        }
        (Kind::Heartbeat | Kind::Temporary, Some(_), _) => name,
        _ => return,
    };
    histories.remove(&superseded);
}
