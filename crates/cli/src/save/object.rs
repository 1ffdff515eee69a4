//! A snapshot that becomes one object of a store.
//!
//! It goes into the store in parts while it comes from etcd, and into the spool, where it is checked.
//! Nobody sees it in the store before all of that is good.

use crate::args::SaveArgs;
use crate::failure::Failure;
use crate::spool::Spool;
use rekindle_archive::{Place, Store, Upload};

/// Longest name of a file in the spool, but for its ending.
const NAME_MAX: usize = 100;

/// Where a snapshot goes.
pub(super) struct Object {
    pub store: Store,
    pub name: String,
    /// With the place.
    pub shown: String,
    /// The snapshot while it is checked.
    pub spool: Spool,
}

/// The spool file for a target. Its name is stable, so the next run replaces what a killed run left.
pub(super) fn spool_for(pattern: &str, args: &SaveArgs) -> Result<Spool, Failure> {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let spooled: String = pattern.chars().map(plain).take(NAME_MAX).collect();
    Spool::new(args.spool.directory(), &format!("{spooled}.db"))
}

impl Object {
    /// `text` is the place with its date patterns filled in, `pattern` as it was named.
    pub(super) fn new(text: &str, pattern: &str, args: &SaveArgs) -> Result<Self, Failure> {
        let place = Place::parse(text)?;
        let folder = text.ends_with('/');
        let (place, name) = place.split_object().filter(|_| !folder).ok_or_else(|| {
            let what = format!(
                "{} is not an archive, and the URL has no object name for a snapshot",
                text.trim_end_matches('/')
            );
            Failure::usage(what).remedy(
                "add an object name, for example PREFIX/etcd-%Y%m%dT%H%M%SZ.db, or create an \
                 archive at an empty prefix with `rekindle archive init`",
            )
        })?;
        let store = args.store.open(&place)?;
        let spool = spool_for(pattern, args)?;
        let shown = store.full_name(&name);
        Ok(Self { store, name, shown, spool })
    }

    /// Begins to upload. Dropped before it is completed, it leaves nothing.
    pub(super) fn upload(&self) -> Upload {
        self.store.upload(&self.name)
    }
}
