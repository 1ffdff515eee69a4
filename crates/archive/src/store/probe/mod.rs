//! Tests whether a store supports the operations that Rekindle requires, by running each of them.

mod requests;

use super::{Listed, Store, StoreFault, StoreFaultKind};

/// The folder for the probe's temporary objects.
pub(super) const FOLDER: &str = "probe";
/// Name suffix of the only object in [`FOLDER`] that gets an object lock. That lock is short.
pub(super) const LOCKED_SUFFIX: &str = ".lock-probe";
/// Size of a test object, in bytes.
const LEN: usize = 4096;

/// The results of probing a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The result for each tested capability, in the order of the tests.
    pub findings: Vec<Finding>,
}

/// The result of testing one capability of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The capability that was tested.
    pub wanted: Wanted,
    /// The reason why the test failed, or `None` if it passed.
    pub fault: Option<String>,
}

/// A capability that Rekindle requires of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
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
    /// An object can be deleted, and becomes unreadable immediately.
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

impl Wanted {
    /// The capability's name. JSON output includes this name, so it must not change.
    #[must_use]
    pub fn words(self) -> &'static str {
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

    /// Whether only plain snapshots require this capability. An archive can take and restore
    /// backups without it.
    #[must_use]
    pub fn is_for_snapshots(self) -> bool {
        matches!(self, Self::Overwrite | Self::ConditionalReads | Self::MultipartUpload)
    }
}

impl Probe {
    /// Whether the store passed every test.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.findings.iter().all(|finding| finding.fault.is_none())
    }

    /// The reason why the test of `wanted` failed, or `None` if it passed or did not run.
    #[must_use]
    pub fn fault(&self, wanted: Wanted) -> Option<&str> {
        let finding = self.findings.iter().find(|finding| finding.wanted == wanted)?;
        finding.fault.as_deref()
    }

    /// Sends every kind of request that an archive depends on, and deletes the test objects
    /// afterwards. `unique` keeps their names distinct from those of other probes.
    ///
    /// # Errors
    /// [`StoreFault`] if the first object cannot be created. No further tests run in that case.
    pub fn run(store: &Store, unique: &str) -> Result<Self, StoreFault> {
        let name = format!("{FOLDER}/{unique}");
        let content = content();
        store.create(&name, content.clone())?;
        let mut findings = vec![
            (Wanted::Create, None),
            (Wanted::CreateIfAbsent, create_again(store, &name)),
            (Wanted::ReadAfterWrite, read(store, &name, &content)),
            (Wanted::Ranges, ranges(store, &name, &content)),
            (Wanted::Listing, listing(store, &name)),
            (Wanted::Remove, remove(store, &name)),
        ];
        findings.extend(requests::of_archives(store, &name));
        Ok(Self { findings: findings.into_iter().map(Finding::new).collect() })
    }

    /// Like [`Self::run`], and also sends the requests that plain snapshots depend on.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn run_with_snapshots(store: &Store, unique: &str) -> Result<Self, StoreFault> {
        let mut probe = Self::run(store, unique)?;
        let findings = requests::of_snapshots(store, &format!("{FOLDER}/{unique}"));
        probe.findings.extend(findings.into_iter().map(Finding::new));
        Ok(probe)
    }
}

impl Finding {
    fn new((wanted, fault): (Wanted, Option<String>)) -> Self {
        Self { wanted, fault }
    }
}

fn content() -> Vec<u8> {
    (0..LEN).map(|n| (n % 251) as u8).collect()
}

fn create_again(store: &Store, name: &str) -> Option<String> {
    match store.create(name, b"another".to_vec()) {
        Err(fault) if fault.kind == StoreFaultKind::Exists => None,
        Err(fault) => Some(fault.cause),
        Ok(()) => Some(
            "the storage overwrote an existing object, although the request allowed only creating \
             a new object"
                .to_owned(),
        ),
    }
}

fn read(store: &Store, name: &str, content: &[u8]) -> Option<String> {
    match store.read(name, LEN as u64) {
        Ok(there) if there == content => None,
        Ok(_) => Some("reading an object returned different data than was written".to_owned()),
        Err(fault) => Some(fault.cause),
    }
}

fn ranges(store: &Store, name: &str, content: &[u8]) -> Option<String> {
    // A range that starts at 0 would not show a store that ignores the offset.
    let (start, end) = (1000, 2000);
    match store.read_ranges(vec![(name.to_owned(), start as u64..end as u64)]).pop() {
        Some(Ok(part)) if Some(part.as_ref()) == content.get(start..end) => None,
        Some(Err(fault)) => Some(fault.cause),
        _ => Some("a range request returned the wrong bytes".to_owned()),
    }
}

fn listing(store: &Store, name: &str) -> Option<String> {
    let want = Listed { name: name.to_owned(), bytes: LEN as u64 };
    match store.list(FOLDER) {
        Ok(listed) if listed.contains(&want) => None,
        Ok(listed) if listed.iter().any(|found| found.name == name) => {
            Some("the listing shows the wrong size for a new object".to_owned())
        }
        Ok(_) => Some("a new object is missing from the listing".to_owned()),
        Err(fault) => Some(fault.cause),
    }
}

fn remove(store: &Store, name: &str) -> Option<String> {
    if let Err(fault) = store.remove(name) {
        return Some(fault.cause);
    }
    match store.read(name, LEN as u64) {
        Err(fault) if fault.kind == StoreFaultKind::NotFound => None,
        Err(fault) => Some(fault.cause),
        Ok(_) => Some("a deleted object can still be read".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::faulty;
    use super::*;
    use rekindle_testkit::fault_store::{Fault, When};

    #[test]
    fn a_good_store_is_found_good_and_left_empty() {
        let store = Store::memory().unwrap();
        let probe = Probe::run_with_snapshots(&store, "x").unwrap();
        assert!(probe.is_good(), "{probe:?}");
        assert_eq!(store.is_empty(), Ok(true));
    }

    #[test]
    fn what_is_wrong_is_found() {
        let check = |fault: Fault, operation: u64, wanted: Wanted| {
            let (objects, store) = faulty();
            objects.fail(fault, When::Once(operation));
            let probe = Probe::run(&store, "x").unwrap();
            assert!(probe.fault(wanted).is_some(), "{fault:?} in {operation}: {probe:?}");
        };
        check(Fault::Error, 2, Wanted::CreateIfAbsent);
        check(Fault::Truncated, 4, Wanted::ReadAfterWrite);
        check(Fault::Truncated, 5, Wanted::Ranges);
        check(Fault::Error, 6, Wanted::Listing);
        check(Fault::Error, 7, Wanted::Remove);
        let (objects, store) = faulty();
        objects.lag_listings(100);
        assert!(Probe::run(&store, "x").unwrap().fault(Wanted::Listing).is_some());
        let (objects, store) = faulty();
        objects.fail(Fault::Denied, When::From(1));
        assert_eq!(Probe::run(&store, "x").unwrap_err().kind, StoreFaultKind::Denied);
    }
}
