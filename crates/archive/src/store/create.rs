//! Creates objects without overwriting, also on storage that has no conditional writes.
//!
//! By default, the storage itself refuses to overwrite. In single-writer mode, Rekindle checks that
//! a fixed name is free and then writes unconditionally, so two processes that create the same name
//! at the same moment can both succeed. That cannot corrupt an archive:
//!
//! - Base backups, packs, segments, host files, key files and deletion marks have random names. So
//!   `save`, `prune` and `forget` may run beside `capture`, as in any archive. Except for key files,
//!   they are not checked, because a host that only saves may not read all of them.
//! - All creators of a timeline file write the same identity, which is derived into its name.
//! - A writer claim can be overwritten, but a writer reads its claim back after every segment and
//!   counts the segment only if the claim is still its own.
//! - `archive.json` and the public keys of a generation have fixed names. The user must not run two
//!   `init` or two `rekey` commands at once.
//!
//! Features that elect one of several hosts by a fixed name are refused in this mode.

use super::keys::object_path;
use super::{Store, StoreError, StoreErrorKind, StoreInner, chunked_payload};
use crate::names;
use bytes::Bytes;
use object_store::{ObjectStoreExt, PutMode};

impl Store {
    /// Turns single-writer mode on or off. A new archive records the mode of its store, and opening
    /// an archive applies the recorded mode.
    #[must_use]
    pub fn with_single_writer(mut self, is_single_writer: bool) -> Self {
        self.inner.is_single_writer = is_single_writer;
        self
    }

    /// Whether [`Self::create`] checks for an existing object in a separate request, so that it
    /// cannot decide a race between two processes.
    pub fn is_single_writer(&self) -> bool {
        self.inner.is_single_writer
    }
}

impl StoreInner {
    /// Writes an object, or fails with [`StoreErrorKind::Exists`].
    pub(super) async fn put_new(&self, name: &str, bytes: &Bytes) -> Result<(), StoreError> {
        let path = object_path(name);
        let payload = chunked_payload(bytes);
        if self.is_single_writer {
            self.ensure_absent(name).await?;
            let written = self.store.put(&path, payload).await;
            return written.map(drop).map_err(|error| self.error("creating", name, &error));
        }
        let written = self.store.put_opts(&path, payload, PutMode::Create.into()).await;
        written.map(drop).map_err(|error| {
            let fault = self.error("creating", name, &error);
            if fault.kind != StoreErrorKind::Unsupported {
                return fault;
            }
            let missing = match self.root {
                Some(_) => "the file system supports neither hard links nor RENAME_NOREPLACE",
                None => "the storage rejected a conditional write (If-None-Match)",
            };
            let cause = format!("{missing}: {}", fault.cause);
            StoreError { kind: StoreErrorKind::NoConditionalWrites, cause, ..fault }
        })
    }

    async fn ensure_absent(&self, name: &str) -> Result<(), StoreError> {
        // Test objects have unique names too.
        if names::is_random(name) || name.starts_with("probe/") {
            return Ok(());
        }
        // A GET confirms a missing object in one request, and a HEAD in two.
        match self.get(name, 0).await {
            Err(error) if error.kind == StoreErrorKind::NotFound => Ok(()),
            Err(error) if error.kind != StoreErrorKind::TooLarge => Err(error),
            _ => Err(StoreError {
                doing: "creating",
                object: self.full_name(name),
                kind: StoreErrorKind::Exists,
                cause: "an object with this name already exists".to_owned(),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_never_overwrites(store: &Store) {
        for content in [&b"object"[..], b""] {
            let name = format!("a/b/{}", content.len());
            store.create(&name, content.to_vec()).unwrap();
            store.create(&name, content.to_vec()).expect("a retry succeeds");
            let refused = store.create(&name, b"other".to_vec()).unwrap_err();
            assert_eq!(refused.kind, StoreErrorKind::Exists, "{refused}");
            assert_eq!(store.read(&name, 100).unwrap(), content);
        }
    }

    #[test]
    fn single_writer_never_overwrites() {
        check_never_overwrites(&Store::memory().unwrap().with_single_writer(true));
    }

    #[test]
    fn directory_never_overwrites() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::directory(directory.path()).unwrap();
        check_never_overwrites(&store);
        assert_eq!(std::fs::read_dir(directory.path().join("a/b")).unwrap().count(), 2);
    }

    /// The policy in `docs/security.md` lets a host read the fixed names, but not all random ones.
    #[test]
    fn single_writer_checks_only_fixed_names() {
        use crate::format::header::Moment;
        use crate::format::{Generation, ObjectId, TimelineId};
        let store = Store::memory().unwrap().with_single_writer(true);
        let (timeline, id) = (TimelineId([1; 16]), ObjectId([2; 16]));
        for (name, is_checked) in [
            (names::pack(timeline, id), false),
            (names::files("node-1.example", Moment(1), id), false),
            (names::mark(id), false),
            (names::verified(id), false),
            ("probe/check-1-2-0".to_owned(), false),
            (names::ARCHIVE.to_owned(), true),
            (names::public_keys(Generation(2)), true),
            (names::timeline(timeline), true),
            (names::claim(timeline, names::Epoch(1)), true),
            (format!("records/job/1-{id}.json"), true),
        ] {
            store.create(&name, b"first".to_vec()).unwrap();
            assert_eq!(store.create(&name, b"other".to_vec()).is_err(), is_checked, "{name}");
        }
    }
}
