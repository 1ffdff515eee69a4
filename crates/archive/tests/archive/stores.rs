//! Stores that need no server.

use crate::store_check::check;
use rekindle_archive::{Location, Store, StoreErrorKind, StoreOptions};

#[test]
fn in_memory() {
    check(&Store::memory().unwrap());
}

#[test]
fn in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    let open = |path: &std::path::Path| {
        let place = Location::parse(path.to_str().unwrap()).unwrap();
        Store::open(&place, &StoreOptions::default())
    };
    check(&open(directory.path()).unwrap());
    let missing = open(&directory.path().join("not there")).unwrap_err();
    assert_eq!(missing.kind, StoreErrorKind::NotFound, "{missing}");
}
