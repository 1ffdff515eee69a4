//! Listing by name prefix, at a bounded cost in a bucket that holds many other objects.

use super::keys::{legacy_path, object_path};
use super::{ListedObject, Store, StoreError};
use futures_util::{StreamExt, TryStreamExt};

impl Store {
    /// The objects whose names start with `prefix`, or with its encoding by release 474910f.
    /// Returns `None` if there are more than `limit`.
    ///
    /// The listing stops at the first other name, so it may be incomplete in a store that does not list in order.
    pub fn list_prefix(
        &self,
        prefix: &str,
        limit: usize,
    ) -> Result<Option<Vec<ListedObject>>, StoreError> {
        let mut listed = self.list_from(prefix, limit)?;
        if !prefix.starts_with(legacy_path(prefix).as_ref()) {
            listed.extend(self.list_from(legacy_path(prefix).as_ref(), limit)?);
        }
        Ok((listed.len() <= limit).then_some(listed))
    }

    /// Lists at most one more than `limit` of the objects whose names start with `prefix`.
    fn list_from(&self, prefix: &str, limit: usize) -> Result<Vec<ListedObject>, StoreError> {
        let listed = match prefix {
            "" => self.inner.store.list(None),
            prefix => self.inner.store.list_with_offset(None, &object_path(prefix)),
        };
        let listed = listed
            .map_ok(|found| ListedObject { name: found.location.to_string(), bytes: found.size })
            .try_take_while(|found| std::future::ready(Ok(found.name.starts_with(prefix))))
            .take(limit.saturating_add(1));
        let listed: Result<Vec<_>, _> = self.runtime.block_on(listed.try_collect());
        listed.map_err(|error| self.inner.error("listing", prefix, &error))
    }
}
