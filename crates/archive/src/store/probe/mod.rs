//! Tests whether a store supports the operations that Rekindle requires, by running each of them.

mod requests;

use super::{ListedObject, Store, StoreError, StoreErrorKind};

/// The folder for the probe's temporary objects.
pub(super) const FOLDER: &str = "probe";
/// Name suffix of the only object in [`FOLDER`] that gets an object lock. The lock lasts only
/// minutes.
pub(super) const LOCKED_SUFFIX: &str = ".lock-probe";
/// Size of a test object, in bytes.
const TEST_OBJECT_BYTES: usize = 4096;

/// The results of probing a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The result for each tested capability, in the order of the tests.
    pub findings: Vec<ProbeFinding>,
}

/// The result of testing one capability of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeFinding {
    /// The capability that was tested.
    pub capability: StoreCapability,
    /// The reason why the test failed, or `None` if it passed.
    pub error: Option<String>,
}

/// A capability that Rekindle requires of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCapability {
    /// An object can be created.
    Create,
    /// A create-if-absent request never overwrites an existing object.
    CreateIfAbsent,
    /// A new object can be read immediately, with the same content.
    ReadAfterWrite,
    /// A byte range of an object can be read.
    Ranges,
    /// A new object appears in listings immediately.
    Listing,
    /// An object can be deleted, and becomes unreadable immediately, or a retention policy protects it.
    Remove,
    /// A HEAD request returns an object's modification time.
    Metadata,
    /// A missing object is reported as missing, and removing it succeeds.
    MissingObjects,
    /// An empty object can be created, inspected and read.
    EmptyObjects,
    /// A listing can start after a given name.
    ListingFromName,
    /// An object can be locked, and its lock extended. Tested only if object lock is requested.
    ObjectLock,
    /// An object can be replaced, as a snapshot with a fixed name is.
    Overwrite,
    /// A range can be read on condition that the object is unchanged, as a snapshot is read.
    ConditionalReads,
    /// A multipart upload can be completed and aborted, as for a large snapshot.
    MultipartUpload,
}

impl StoreCapability {
    /// The capability's name. JSON output includes this name, so it must not change.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::CreateIfAbsent => "create if absent",
            Self::ReadAfterWrite => "read after write",
            Self::Ranges => "range reads",
            Self::Listing => "listing",
            Self::Remove => "remove",
            Self::Metadata => "object metadata",
            Self::MissingObjects => "missing objects",
            Self::EmptyObjects => "empty objects",
            Self::ListingFromName => "listing from a name",
            Self::ObjectLock => "object lock",
            Self::Overwrite => "overwrite",
            Self::ConditionalReads => "conditional reads",
            Self::MultipartUpload => "multipart upload",
        }
    }

    /// The test of this capability, in words for people.
    pub fn description(self) -> &'static str {
        match self {
            Self::Create => "writing a test object",
            Self::CreateIfAbsent => "a conditional write (create if absent)",
            Self::ReadAfterWrite => "reading a new object",
            Self::Ranges => "reading part of an object",
            Self::Listing => "listing objects",
            Self::Remove => "deleting an object",
            Self::Metadata => "reading an object's size and date",
            Self::MissingObjects => "checking whether an object exists",
            Self::EmptyObjects => "writing and reading an empty object",
            Self::ListingFromName => "listing the objects after a given name (start-after)",
            Self::ObjectLock => "protecting an object with object lock",
            Self::Overwrite => "overwriting an object",
            Self::ConditionalReads => "a conditional read (If-Match)",
            Self::MultipartUpload => "uploading in parts (multipart upload)",
        }
    }

    /// Whether only plain snapshots require this capability. An archive can take and restore
    /// backups without it.
    pub fn is_for_snapshots(self) -> bool {
        matches!(self, Self::Overwrite | Self::ConditionalReads | Self::MultipartUpload)
    }
}

/// A way to keep backups in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageMode {
    /// An archive that several hosts may write to.
    Archive,
    /// An archive in single-writer mode.
    SingleWriterArchive,
    /// Plain snapshot files.
    Snapshots,
}

impl StorageMode {
    /// Whether this mode depends on `capability`.
    pub fn requires(self, capability: StoreCapability) -> bool {
        use StoreCapability as C;
        match capability {
            C::CreateIfAbsent => self == Self::Archive,
            C::EmptyObjects | C::ListingFromName => self != Self::Snapshots,
            _ => self == Self::Snapshots || !capability.is_for_snapshots(),
        }
    }
}

impl Probe {
    /// Whether the store passed every test.
    pub fn is_ok(&self) -> bool {
        self.findings.iter().all(|finding| finding.error.is_none())
    }

    /// The reason why the test of `capability` failed, or `None` if it passed or did not run.
    pub fn error(&self, capability: StoreCapability) -> Option<&str> {
        let finding = self.findings.iter().find(|finding| finding.capability == capability)?;
        finding.error.as_deref()
    }

    /// Sends every kind of request that an archive depends on, and deletes the test objects
    /// afterwards. `unique` keeps their names distinct from those of other probes.
    ///
    /// # Errors
    /// [`StoreError`] if the first object cannot be created. No further tests run in that case.
    pub fn run(store: &Store, unique: &str) -> Result<Self, StoreError> {
        store.check_storage_class()?;
        let name = format!("{FOLDER}/{unique}");
        let content = content();
        let unconditional = create_and_check_condition(store, &name)?;
        let store = &store.clone().with_single_writer(unconditional.is_some());
        let mut findings = vec![
            (StoreCapability::Create, None),
            (StoreCapability::CreateIfAbsent, unconditional),
            (StoreCapability::ReadAfterWrite, check_read(store, &name, &content)),
            (StoreCapability::Ranges, check_ranges(store, &name, &content)),
            (StoreCapability::Listing, check_listing(store, &name)),
            (StoreCapability::Remove, check_remove(store, &name)),
        ];
        findings.extend(requests::run_archive_checks(store, &name));
        Ok(Self { findings: findings.into_iter().map(ProbeFinding::new).collect() })
    }

    /// Like [`Self::run`], and also sends the requests that plain snapshots depend on.
    pub fn run_with_snapshots(store: &Store, unique: &str) -> Result<Self, StoreError> {
        let mut probe = Self::run(store, unique)?;
        let is_single_writer = probe.error(StoreCapability::CreateIfAbsent).is_some();
        let store = &store.clone().with_single_writer(is_single_writer);
        let findings = requests::run_snapshot_checks(store, &format!("{FOLDER}/{unique}"));
        probe.findings.extend(findings.into_iter().map(ProbeFinding::new));
        Ok(probe)
    }

    /// Tests only [`StoreCapability::CreateIfAbsent`].
    pub fn run_create_if_absent(store: &Store, unique: &str) -> Result<ProbeFinding, StoreError> {
        let name = format!("{FOLDER}/{unique}");
        let error = create_and_check_condition(store, &name)?;
        // A leftover test object is harmless.
        let _ = store.remove(&name);
        Ok(ProbeFinding { capability: StoreCapability::CreateIfAbsent, error })
    }

    /// Whether the store passed every test that `mode` requires.
    pub fn supports(&self, mode: StorageMode) -> bool {
        self.findings.iter().all(|it| it.error.is_none() || !mode.requires(it.capability))
    }
}

impl ProbeFinding {
    fn new((capability, error): (StoreCapability, Option<String>)) -> Self {
        Self { capability, error }
    }
}

fn content() -> Vec<u8> {
    (0..TEST_OBJECT_BYTES).map(|n| (n % 251) as u8).collect()
}

/// Creates the test object, without a condition if necessary. Returns why the store fails
/// [`StoreCapability::CreateIfAbsent`], or `None` if it passes.
fn create_and_check_condition(store: &Store, name: &str) -> Result<Option<String>, StoreError> {
    let store = store.clone().with_single_writer(false);
    match store.create(name, content()) {
        // In a directory, a second attempt would prove nothing: the kernel refuses a name that it
        // knows before it asks the file system. Some mounts report a missing link(2) as an I/O error.
        Err(StoreError { kind, cause, .. })
            if kind == StoreErrorKind::NoConditionalWrites
                || (kind == StoreErrorKind::Other && store.inner.root.is_some()) =>
        {
            store.with_single_writer(true).create(name, content())?;
            return Ok(Some(cause));
        }
        // Servers reject the condition with various errors, so try whether it is the cause.
        Err(StoreError { kind: StoreErrorKind::Other, .. }) => {
            store.clone().with_single_writer(true).create(name, content())?;
        }
        created => created?,
    }
    Ok(match store.create(name, b"another".to_vec()) {
        Err(error) if error.kind == StoreErrorKind::Exists => None,
        Err(error) => Some(error.cause),
        Ok(()) => {
            // The later checks read the original content, and report a failure to restore it.
            let _ = store.replace(name, content().into());
            Some(
                "the storage ignores conditional writes (If-None-Match): it overwrote an existing \
                 object"
                    .to_owned(),
            )
        }
    })
}

fn check_read(store: &Store, name: &str, content: &[u8]) -> Option<String> {
    match store.read(name, TEST_OBJECT_BYTES as u64) {
        Ok(existing) if existing == content => None,
        Ok(_) => Some("reading an object returned different data than was written".to_owned()),
        Err(error) => Some(error.cause),
    }
}

fn check_ranges(store: &Store, name: &str, content: &[u8]) -> Option<String> {
    // A range that starts at 0 would not show a store that ignores the offset.
    let (start, end) = (1000, 2000);
    match store.read_ranges(vec![(name.to_owned(), start as u64..end as u64)]).pop() {
        Some(Ok(part)) if Some(part.as_ref()) == content.get(start..end) => None,
        Some(Err(error)) => Some(error.cause),
        _ => Some("a range request returned the wrong bytes".to_owned()),
    }
}

fn check_listing(store: &Store, name: &str) -> Option<String> {
    let want = ListedObject { name: name.to_owned(), bytes: TEST_OBJECT_BYTES as u64 };
    match store.list(FOLDER) {
        Ok(listed) if listed.contains(&want) => None,
        Ok(listed) if listed.iter().any(|found| found.name == name) => {
            Some("the listing shows the wrong size for a new object".to_owned())
        }
        Ok(_) => Some("a new object is missing from the listing".to_owned()),
        Err(error) => Some(error.cause),
    }
}

fn check_remove(store: &Store, name: &str) -> Option<String> {
    match store.remove_unless_retained(name) {
        Ok(true) => {}
        // The bucket deletes only older objects, which suits an archive.
        Ok(false) => return None,
        Err(error) => return Some(error.cause),
    }
    match store.read(name, TEST_OBJECT_BYTES as u64) {
        Err(error) if error.kind == StoreErrorKind::NotFound => None,
        Err(error) => Some(error.cause),
        Ok(_) => Some("a deleted object can still be read".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::faulty_store;
    use super::*;
    use rekindle_testkit::fault_store::{Fault, When};

    #[test]
    fn working_store_passes_and_is_left_empty() {
        let store = Store::memory().unwrap();
        let probe = Probe::run_with_snapshots(&store, "x").unwrap();
        assert!(probe.is_ok(), "{probe:?}");
        assert_eq!(store.is_empty(), Ok(true));
    }

    #[test]
    fn detects_missing_capabilities() {
        let check = |error: Fault, operation: u64, capability: StoreCapability| {
            let (objects, store) = faulty_store();
            objects.fail(error, When::Once(operation));
            let probe = Probe::run(&store, "x").unwrap();
            assert!(probe.error(capability).is_some(), "{error:?} in {operation}: {probe:?}");
        };
        check(Fault::Error, 2, StoreCapability::CreateIfAbsent);
        check(Fault::Truncated, 4, StoreCapability::ReadAfterWrite);
        check(Fault::Truncated, 5, StoreCapability::Ranges);
        check(Fault::Error, 6, StoreCapability::Listing);
        check(Fault::Error, 7, StoreCapability::Remove);
        let (objects, store) = faulty_store();
        objects.lag_listings(100);
        assert!(Probe::run(&store, "x").unwrap().error(StoreCapability::Listing).is_some());
        let (objects, store) = faulty_store();
        objects.fail(Fault::Denied, When::From(1));
        assert_eq!(Probe::run(&store, "x").unwrap_err().kind, StoreErrorKind::Denied);
    }
}
