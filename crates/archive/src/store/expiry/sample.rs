//! Chooses a few objects that stand for a whole archive. A rule can select objects by their prefix
//! and by their size.

use super::{NoAnswer, answer};
use crate::names;
use crate::store::Store;
use crate::store::keys::object_path;
use futures_util::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The objects and folders that restore points need. A rule for anything else is no finding.
pub(super) const NEEDED: [&str; 6] = [
    names::ARCHIVE,
    names::KEYS,
    names::TIMELINES,
    names::HOSTS,
    names::POINT_NAMES,
    names::HISTORY_RECORDS,
];
/// Number of objects in one page of a listing.
const PAGE_LEN: usize = 1000;

/// An object that restore points need.
#[derive(Debug)]
pub(super) struct NeededObject {
    pub name: String,
    pub bytes: u64,
    pub created: Timestamp,
}

/// The entry of [`NEEDED`] that is or contains `name`.
fn needed_part(name: &str) -> Option<&'static str> {
    NEEDED.into_iter().find(|part| {
        name.strip_prefix(part).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    })
}

/// Whether restore points may need the object `name`.
pub(super) fn is_needed(name: &str) -> bool {
    needed_part(name).is_some()
}

/// Lists some of the needed objects, with at most three requests, which it adds to `requests`.
pub(super) async fn list(store: &Store, requests: &mut u32) -> Result<Vec<NeededObject>, NoAnswer> {
    let mut objects = Vec::new();
    let mut page = async |folder: &str, objects: &mut Vec<NeededObject>| {
        *requests += 1;
        let listing = store.inner.store.list(Some(&object_path(folder))).take(PAGE_LEN);
        let page: Vec<_> = answer(listing.try_collect()).await?.unwrap_or_default();
        let is_full = page.len() == PAGE_LEN;
        let page = page.into_iter().map(|found| NeededObject {
            name: found.location.into(),
            bytes: found.size,
            created: Timestamp::from_second(found.last_modified.timestamp()).unwrap_or_default(),
        });
        objects.extend(page.filter(|object| is_needed(&object.name)));
        Ok(is_full)
    };
    // Job runs sort before the timelines, and a timeline's change log before its packs.
    if page("", &mut objects).await?
        && page(names::TIMELINES, &mut objects).await?
        && let Some(timeline) = objects.iter().find_map(|object| names::timeline_of(&object.name))
    {
        page(&names::packs(timeline), &mut objects).await?;
    }
    Ok(objects)
}

/// The names of the oldest object of each kind, and of the largest one of each kind of backup data.
pub(super) fn choose(objects: &[NeededObject]) -> BTreeSet<String> {
    let mut kinds: BTreeMap<&str, Vec<&NeededObject>> = BTreeMap::new();
    for object in objects {
        let kind = match needed_part(&object.name) {
            Some(names::TIMELINES) => object.name.split('/').nth(2).filter(|it| is_data(it)),
            part => part,
        };
        kinds.entry(kind.unwrap_or(names::TIMELINES)).or_default().push(object);
    }
    let mut chosen = BTreeSet::new();
    for (kind, objects) in kinds {
        let oldest = objects.iter().min_by_key(|object| object.created);
        let largest = objects.iter().max_by_key(|object| object.bytes).filter(|_| is_data(kind));
        chosen.extend(oldest.into_iter().chain(largest).map(|object| object.name.clone()));
    }
    chosen
}

/// Whether this folder of a timeline holds backup data.
fn is_data(folder: &str) -> bool {
    matches!(folder, "bases" | "log" | "packs")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_change_log_does_not_hide_the_packs() {
        let store = Store::memory().unwrap();
        let timeline = format!("timelines/{}", "1".repeat(32));
        let create = |name: String, bytes| store.create(&name, vec![0; bytes]).unwrap();
        for number in 0..PAGE_LEN {
            create(format!("records/main/{number}"), 1);
            create(format!("{timeline}/log/0/{number}.seg"), 1);
        }
        create("keys-of-others.db".to_owned(), 9);
        for (name, bytes) in [("a", 1), ("b", 3), ("c", 2)] {
            create(format!("{timeline}/packs/{name}.pack"), bytes);
        }
        let mut requests = 0;
        let chosen = choose(&store.runtime.block_on(list(&store, &mut requests)).unwrap());
        assert_eq!(requests, 3);
        assert!(chosen.contains(&format!("{timeline}/packs/b.pack")), "{chosen:?}");
        assert!(chosen.len() <= 4 && chosen.iter().all(|name| name.starts_with(&timeline)));
    }
}
