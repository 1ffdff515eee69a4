//! Object metadata requests (HEAD).
//!
//! A HEAD response has no body, so S3 and Google Cloud Storage report its errors by status alone. A 404 can mean a
//! missing object, a missing bucket or a server that is not a store. A 400 or 403 can mean expired credentials, a
//! wrong region or a missing permission. The same request as a GET returns the documented error code.

use super::error::lacks_error_code;
use super::keys::object_path;
use super::{Store, StoreError, StoreErrorKind, StoreInner};
use object_store::{GetOptions, ObjectMeta, ObjectStoreExt};

impl Store {
    /// Whether the store refuses to reveal if this object exists. Amazon S3 denies access to a
    /// missing object unless the host may list the bucket.
    pub fn is_concealed(&self, name: &str) -> bool {
        let is_denied = |error: StoreError| error.kind == StoreErrorKind::Denied;
        self.open_ranged(name).is_err_and(is_denied) && self.modified(name).is_err_and(is_denied)
    }
}

impl StoreInner {
    /// The size and modification time of an object. An error without a code is resolved by a GET.
    pub(super) async fn head(&self, name: &str) -> Result<ObjectMeta, StoreError> {
        let path = object_path(name);
        let options = GetOptions { head: true, ..GetOptions::default() };
        let found = match self.store.get_opts(&path, options).await {
            // The body of a successful GET is dropped unread.
            Err(error) if lacks_error_code(&error) => self.store.get(&path).await,
            found => found,
        };
        let found = found.map_err(|error| self.error("reading the metadata of", name, &error))?;
        self.record_response(name, &found);
        Ok(found.meta)
    }
}
