//! Saves a snapshot as one object in object storage.
//!
//! The snapshot is uploaded in parts while it is received, and is also written to the staging
//! directory for verification. The object becomes visible only after verification succeeds.

use super::SaveOptions;
use crate::access::spool::Spool;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use rekindle_archive::{Location, Store, StoreErrorKind, Upload};
use rekindle_os::advice;

/// Maximum length of a staging file's name, without the extension.
const MAX_SPOOL_NAME_LEN: usize = 100;

/// The destination object.
pub(super) struct ObjectTarget {
    pub store: Store,
    pub name: String,
    /// The object's full URL.
    pub url: String,
    /// The staging file in which the snapshot is verified.
    pub spool: Spool,
    /// Whether an existing object could not be checked for a rollback, and so must not be replaced.
    requires_absent: bool,
}

/// The staging file for a target. Its name is stable, so the next run replaces what a killed run
/// left.
pub(super) fn spool_for(
    context: &Context,
    pattern: &str,
    options: &SaveOptions,
) -> Result<Spool, Failure> {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let spooled: String = pattern.chars().map(plain).take(MAX_SPOOL_NAME_LEN).collect();
    Spool::new(context, options.spool.directory(), &format!("{spooled}.db"))
}

impl ObjectTarget {
    /// `pattern` is the URL as given, and `text` is the URL with its date fields expanded.
    pub(super) fn new(
        context: &Context,
        text: &str,
        pattern: &str,
        options: &SaveOptions,
    ) -> Result<Self, Failure> {
        let place = Location::parse(text)?;
        let folder = text.ends_with('/');
        let (place, name) = place.split_object().filter(|_| !folder).ok_or_else(|| {
            let message = format!(
                "cannot save to {}: it is not an archive, and does not end with a file name",
                text.trim_end_matches('/')
            );
            Failure::usage(message).remedy(advice!(
                "do one of these:\n  - To save a snapshot, add an object name to the URL, such as \
                /etcd-%Y%m%dT%H%M%SZ.db\n  - To create an archive, choose an empty prefix and run ",
                suggest::create_archive(),
                suggest::RECIPIENT_HINT
            ))
        })?;
        let store = options.store.open(context, &place)?;
        let spool = spool_for(context, pattern, options)?;
        let url = store.full_name(&name);
        let requires_absent = !options.allow_history_loss && store.is_concealed(&name);
        Ok(Self { store, name, url, spool, requires_absent })
    }

    /// Starts the upload. An upload that is dropped before completion leaves nothing behind.
    pub(super) fn start_upload(&self) -> Upload {
        let upload = self.store.upload(&self.name);
        if self.requires_absent { upload.if_absent() } else { upload }
    }

    /// Makes the uploaded object visible.
    pub(super) fn complete(&self, upload: Upload) -> Result<(), Failure> {
        upload.complete().map_err(|error| {
            if !self.requires_absent || error.kind != StoreErrorKind::Exists {
                return error.into();
            }
            let message = format!(
                "refusing to overwrite {}. This host cannot read the existing object, so it cannot \
                 check that no data would be lost",
                self.url
            );
            Failure::refused(message)
                .remedy("allow this host to read the object (s3:GetObject), or choose another name")
        })
    }
}
