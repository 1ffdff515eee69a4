//! Recognises objects that a lifecycle rule has moved to cold storage: Glacier, or Azure's archive tier.
//!
//! Such an object is listed and intact, but can be read only after a restore request, and then only for
//! some days. So a new backup must not depend on it. Listings and responses name the storage class, so
//! finding it out costs no request.

use super::{Store, StoreError, StoreErrorKind};
use http::response::Parts;
use object_store::{GetResult, ObjectMeta};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The cold storage classes of S3.
pub(super) const S3_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];
/// The cold access tiers of Azure. All classes of Google Cloud Storage can be read at once.
pub(super) const AZURE_TIERS: [&str; 1] = ["Archive"];
/// Precedes the ETag of a cold object in a listing, because `object_store` drops the storage class.
pub(super) const ETAG_PREFIX: &str = "cold:";

/// Marks the response about a cold object, because `object_store` drops the headers.
#[derive(Clone, Copy)]
struct Cold;

pub(super) fn attach(response: &mut Parts) {
    let has = |header: &str, values: &[&str]| {
        response.headers.get(header).is_some_and(|found| values.iter().any(|value| found == value))
    };
    if has("x-amz-storage-class", &S3_CLASSES)
        || has("x-ms-access-tier", &AZURE_TIERS)
        || response.headers.contains_key("x-amz-archive-status")
    {
        response.extensions.insert(Cold);
    }
}

/// The names of the objects that a store has found to be cold.
#[derive(Debug, Default)]
pub(super) struct ColdObjects(Mutex<BTreeSet<String>>);

impl ColdObjects {
    pub(super) fn record_listed(&self, object: &ObjectMeta) {
        if object.e_tag.as_ref().is_some_and(|tag| tag.starts_with(ETAG_PREFIX)) {
            self.0.lock().insert(object.location.to_string());
        }
    }

    pub(super) fn record_response(&self, name: &str, response: &GetResult) {
        if response.extensions.get::<Cold>().is_some() {
            self.0.lock().insert(name.to_owned());
        }
    }

    pub(super) fn record_error(&self, name: &str, error: &StoreError) {
        if error.is_cold() {
            self.0.lock().insert(name.to_owned());
        }
    }
}

impl Store {
    /// Whether an earlier listing or response has shown that the object is in cold storage. It may have
    /// been restored for some days. Sends no request.
    pub fn is_cold(&self, name: &str) -> bool {
        self.inner.cold.0.lock().contains(name)
    }

    /// The error of the first of these objects that is in cold storage, and has not been restored.
    pub(crate) fn cold_refusal<'a>(
        &self,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Option<StoreError> {
        let mut cold = names.into_iter().filter(|name| self.is_cold(name));
        cold.find_map(|name| self.read_refusal(name).filter(StoreError::is_cold))
    }
}

impl StoreError {
    /// Whether the object is intact, but must be restored from cold storage first.
    pub fn is_cold(&self) -> bool {
        matches!(self.kind, StoreErrorKind::Archived | StoreErrorKind::Rehydrating)
    }
}
