//! Reads whole objects in parallel and verifies them against their expected properties.

use super::VerifyProgress;
use crate::catalog::index::is_large;
use crate::catalog::{Archive, host_files, object, witness};
use crate::error::Error;
use crate::format::base::{Base, Part};
use crate::format::{FormatError, ObjectKind};
use crate::read::object_matches_part;
use crate::store::{PendingRequest, ReadAhead};
use crate::{keys, names};
use bytes::Bytes;
use parking_lot::Mutex;
use std::num::NonZero;
use std::sync::Arc;

/// The maximum number of verifying threads. Each holds two objects in memory.
const MAX_THREADS: usize = 4;
/// The maximum number of verifying threads if any object is large.
const MAX_THREADS_LARGE: usize = 2;
/// Maximum size of a segment in bytes. A segment is fetched in one request.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;

/// An object to read and verify.
#[derive(Clone, Debug)]
pub(crate) struct ObjectCheck {
    pub kind: ExpectedKind,
    /// The expected size in bytes. Unknown, and therefore 0, for a timeline file.
    pub bytes: u64,
    /// Whether every byte was already verified, directly or while computing a HashKV.
    pub is_verified: bool,
}

/// The expected kind of an object.
#[derive(Clone, Debug)]
pub(crate) enum ExpectedKind {
    Timeline,
    /// An encrypted key file. It can be verified without decrypting it.
    Key,
    /// A pack, with the base backups' descriptions of it. There is only one description unless a
    /// backup is wrong.
    Pack(Vec<Part>),
    Segment,
    Witness,
    Files,
    Base,
    /// The name of a restore point.
    Name,
    HistoryRecord,
}

impl ObjectCheck {
    pub(crate) fn new(what: ExpectedKind, bytes: u64) -> Self {
        Self { kind: what, bytes, is_verified: false }
    }

    /// Records that a base backup's records were read from this object. That verifies every byte,
    /// unless the object is large and was read in slices.
    pub(crate) fn mark_records_read(&mut self) {
        self.is_verified |= !is_large(self.bytes);
    }

    /// Adds a base backup's description of this pack.
    pub(crate) fn expect_part(&mut self, part: &Part) {
        let ExpectedKind::Pack(known) = &mut self.kind else { return };
        let same = |existing: &Part| {
            (existing.kind, existing.first, existing.last, existing.records)
                == (part.kind, part.first, part.last, part.records)
        };
        if !known.iter().any(same) {
            known.push(Part { dead: Default::default(), ..part.clone() });
        }
    }

    fn fetch(&self, archive: &Archive, name: &str) -> PendingRequest<Bytes> {
        let most = match self.kind {
            ExpectedKind::Timeline
            | ExpectedKind::Key
            | ExpectedKind::Name
            | ExpectedKind::HistoryRecord => crate::json::MAX_JSON_BYTES,
            ExpectedKind::Pack(_)
            | ExpectedKind::Base
            | ExpectedKind::Witness
            | ExpectedKind::Files => self.bytes,
            ExpectedKind::Segment => MAX_SEGMENT_BYTES,
        };
        archive.store().spawn_read(name, most)
    }

    fn check(&self, archive: &Archive, name: &str, bytes: &Bytes) -> Result<(), Error> {
        let full_name = archive.store().full_name(name);
        let damaged = |error| Error::corrupt(&full_name, error);
        match &self.kind {
            ExpectedKind::Timeline => archive.check_timeline(name, bytes),
            ExpectedKind::Key => keys::check_key_file(&full_name, bytes),
            ExpectedKind::Pack(known) => {
                let opened =
                    object::open_run(archive, &full_name, ObjectKind::Pack, bytes.clone())?;
                match known.iter().all(|part| object_matches_part(part, &opened)) {
                    true => Ok(()),
                    false => Err(damaged(FormatError::BodyMismatch)),
                }
            }
            ExpectedKind::Base => {
                let object = object::open(archive, &full_name, ObjectKind::Base, bytes.clone())?;
                let base = Base::parse(&object.content).map_err(damaged)?;
                match base.live_records() == Some(object.header.facts.records) {
                    true => Ok(()),
                    false => Err(damaged(FormatError::Invalid { what: "the base backup" })),
                }
            }
            ExpectedKind::Name => {
                let point = names::parse_point_name(name).unwrap_or_default();
                archive.parse_named_point(point, bytes).map(drop)
            }
            ExpectedKind::HistoryRecord => archive.parse_history_record(name, bytes).map(drop),
            ExpectedKind::Witness => witness::check(archive, name, bytes.clone()).map(drop),
            ExpectedKind::Files => host_files::check(archive, name, bytes.clone()).map(drop),
            ExpectedKind::Segment => {
                let opened =
                    object::open_run(archive, &full_name, ObjectKind::Segment, bytes.clone())?;
                let facts = &opened.header.facts;
                let place = names::log(facts.timeline);
                let (first, last) = (facts.first, facts.last);
                let told = names::parse_segment(name).map(|told| (told.first, told.last));
                let is_its_own = told == Some((first, last)) && name.starts_with(&place);
                match is_its_own {
                    true => Ok(()),
                    false => Err(damaged(FormatError::Invalid { what: "the object name" })),
                }
            }
        }
    }
}

/// The verification result of each object, by name.
pub(crate) type Outcomes = Vec<(Arc<str>, Result<(), Error>)>;

/// Reads and verifies each object once, and passes the intact ones to `on_intact`. Stops if
/// `on_intact` fails.
pub(crate) fn read_all(
    archive: &Archive,
    readings: &[(&Arc<str>, &ObjectCheck)],
    progress: VerifyProgress<'_>,
    on_intact: &(dyn Fn(&str, Bytes) -> Result<(), Error> + Sync),
) -> Result<Outcomes, Error> {
    let next = Mutex::new((ReadAhead::default(), readings.iter()));
    let has_large = readings.iter().any(|(_, reading)| is_large(reading.bytes));
    let most = if has_large { MAX_THREADS_LARGE } else { MAX_THREADS };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(most);
    std::thread::scope(|scope| {
        let work = || -> Result<Outcomes, Error> {
            let take = || {
                let (downloads, rest) = &mut *next.lock();
                let ((name, reading), download) =
                    downloads.next(archive.store(), rest, |(name, it)| {
                        ((!is_large(it.bytes)).then(|| it.fetch(archive, name)), it.bytes)
                    })?;
                Some((*name, *reading, download.unwrap_or_else(|| reading.fetch(archive, name))))
            };
            let mut outcomes = Vec::new();
            let mut coming = None;
            while let Some((name, reading, bytes)) = coming.or_else(take) {
                // Prefetch the next object while a small one is verified.
                coming = if is_large(reading.bytes) { None } else { take() };
                progress.check_stop()?;
                let read = bytes.wait().map_err(Error::from).and_then(|bytes| {
                    progress.add(bytes.len());
                    reading.check(archive, name, &bytes)?;
                    Ok(bytes)
                });
                let outcome = match read {
                    Ok(bytes) => Ok(on_intact(name, bytes)?),
                    Err(error) => Err(error),
                };
                outcomes.push((Arc::clone(name), outcome));
            }
            Ok(outcomes)
        };
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let mut outcomes = Vec::new();
        for thread in threads {
            outcomes.extend(thread.join().unwrap_or(Err(Error::Panicked))?);
        }
        Ok(outcomes)
    })
}
