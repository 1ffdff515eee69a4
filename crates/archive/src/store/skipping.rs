//! Lists a folder without the ranges of names that the caller does not need.

use super::{ListedObject, PAGE_LEN, Store, StoreError, object_path};
use futures_util::{StreamExt, TryStreamExt};

impl Store {
    /// The oldest object in `folder` that `is_wanted` selects, and its time by the store's clock.
    pub(crate) fn oldest(
        &self,
        folder: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Option<(crate::format::header::Moment, String)>, StoreError> {
        let listed = self.inner.store.list(Some(&object_path(folder))).try_collect::<Vec<_>>();
        let listed = self.runtime.block_on(listed);
        let listed = listed.map_err(|error| self.inner.listing_error(folder, &error))?.into_iter();
        let dated =
            listed.map(|it| (it.last_modified.timestamp_millis(), String::from(it.location)));
        let oldest = dated.filter(|(_, name)| is_wanted(name)).min();
        Ok(oldest.map(|(ms, name)| (crate::format::header::Moment(ms), name)))
    }

    /// Like [`Self::list_after`], but calls `skip` with the last name of each page. If it returns a
    /// later name, the listing continues after that name. Skipping costs a request, so it pays only
    /// where the next page would be requested anyway.
    ///
    /// Nothing is skipped in a directory, or in a store that does not list in the order of the
    /// names, such as an S3 directory bucket.
    pub(crate) fn list_skipping(
        &self,
        folder: &str,
        after: Option<&str>,
        mut skip: impl FnMut(&str) -> Option<String>,
    ) -> Result<Vec<ListedObject>, StoreError> {
        if let Some(mut listed) = after.is_none().then(|| self.cached_listing(folder)).flatten() {
            listed.sort_by(|a, b| a.name.cmp(&b.name));
            return Ok(listed);
        }
        let (prefix, store) = (object_path(folder), &self.inner.store);
        let start = |after: Option<&str>| match after.map(object_path) {
            None => store.list(Some(&prefix)).fuse(),
            // A store that ignores the offset would repeat the names that are already listed.
            Some(after) => {
                let all = store.list_with_offset(Some(&prefix), &after);
                all.try_filter(move |it| std::future::ready(it.location > after)).boxed().fuse()
            }
        };
        self.inner.check_root("listing", folder)?;
        let (mut rest, mut listed) = (start(after), Vec::<ListedObject>::new());
        let mut is_ordered = self.inner.root.is_none();
        while !rest.is_done() {
            let page = rest.by_ref().take(PAGE_LEN);
            let page = page.map_ok(|object| self.inner.listed(object));
            let page: Result<Vec<_>, _> = self.runtime.block_on(page.try_collect());
            let page = page.map_err(|error| self.inner.listing_error(folder, &error))?;
            is_ordered &= listed.last().into_iter().chain(&page).is_sorted_by_key(|it| &it.name);
            if let Some(last) = page.get(PAGE_LEN - 1).filter(|_| is_ordered)
                && let Some(next) = skip(&last.name).filter(|next| *next > last.name)
            {
                rest = start(Some(&next));
            }
            listed.extend(page);
        }
        // Folders that vanish with their mount would look as if they had been pruned.
        self.inner.check_root("listing", folder)?;
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        self.inner.cache.iter().for_each(|cache| cache.record_sizes(&listed));
        Ok(listed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_with_skip(store: &Store) -> usize {
        for number in 0..3 * PAGE_LEN {
            store.create(&format!("log/{number:04}"), vec![1]).unwrap();
        }
        store.list_skipping("log", None, |_| Some("log/2899".to_owned())).unwrap().len()
    }

    #[test]
    fn a_bucket_skips_after_a_page() {
        assert_eq!(count_with_skip(&Store::memory().unwrap()), PAGE_LEN + 100);
    }

    #[test]
    fn a_directory_skips_nothing() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(count_with_skip(&Store::scratch(directory.path()).unwrap()), 3 * PAGE_LEN);
    }
}
