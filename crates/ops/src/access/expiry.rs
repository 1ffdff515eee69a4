//! Tells the user that the storage will delete the objects of an archive.

use crate::access::store;
use crate::runtime::context::Context;
use jiff::Timestamp;
use rekindle_archive::{Expiry, ExpiryCheck, Location, Store};

/// Warns if the storage will delete objects of an archive in `store`, and returns that expiry.
pub(crate) fn warn_of_expiry(context: &Context, store: &Store) -> Option<Expiry> {
    let expiry = store.announced_expiry(Timestamp::now())?;
    context.warn(expiry_warning(&expiry, store.location()));
    Some(expiry)
}

/// Like [`warn_of_expiry`], but also says if the bucket's rules cannot be read.
pub(crate) fn check_new_location(context: &Context, store: &Store) -> Option<Expiry> {
    let (mut check, location) = (ExpiryCheck::default(), store.location());
    let expiry = check.find_announced(store, Timestamp::now());
    match &expiry {
        Some(expiry) => context.warn(expiry_warning(expiry, location)),
        None if check.lacks_rules() => context.info(format!(
            "the lifecycle rules of {location} were not checked, because Rekindle cannot read them. \
             Make sure that no rule deletes its objects, or moves them to cold storage"
        )),
        None => {}
    }
    expiry
}

/// The description of an expiry, with its remedy.
pub(crate) fn expiry_warning(expiry: &Expiry, location: &str) -> String {
    format!("{}. To fix it: {}", expiry.describe(location), Expiry::REMEDY)
}

/// The expiry that the storage announces for a configured archive. The archive does not have to be
/// readable.
pub fn find_configured(archive: &rekindle_config::Archive) -> Option<Expiry> {
    let location = Location::parse(&archive.place).ok()?;
    store::open_configured(&archive.store, &location).ok()?.announced_expiry(Timestamp::now())
}
