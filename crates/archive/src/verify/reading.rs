//! Reads whole objects in parallel and verifies them against their expected properties.

use super::VerifyProgress;
use crate::archive::Archive;
use crate::error::Error;
use crate::format::base::{Base, Part};
use crate::format::{FormatFault, Kind};
use crate::host;
use crate::index::is_large;
use crate::keys;
use crate::names;
use crate::object;
use crate::read::is_known;
use crate::store::Pending;
use crate::witness;
use bytes::Bytes;
use std::num::NonZero;
use std::sync::{Arc, Mutex, PoisonError};

/// The maximum number of verifying threads. Each holds two objects in memory.
const THREADS_MAX: usize = 4;
/// The maximum number of verifying threads if any object is large.
const THREADS_MAX_LARGE: usize = 2;
/// Maximum size of a segment in bytes. A segment is fetched in one request.
const SEGMENT_MAX: u64 = 1 << 30;

/// An object to read and verify.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    pub what: What,
    /// The expected size in bytes. Unknown, and therefore 0, for a timeline file.
    pub bytes: u64,
    /// Whether every byte was already verified, directly or while computing a HashKV.
    pub is_compared: bool,
}

/// The expected kind of an object.
#[derive(Clone, Debug)]
pub(crate) enum What {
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
}

impl Reading {
    pub(crate) fn new(what: What, bytes: u64) -> Self {
        Self { what, bytes, is_compared: false }
    }

    /// Records that a base backup's records were read from this object. That verifies every byte,
    /// unless the object is large and was read in slices.
    pub(crate) fn compared(&mut self) {
        self.is_compared |= !is_large(self.bytes);
    }

    /// Adds a base backup's description of this pack.
    pub(crate) fn expect(&mut self, part: &Part) {
        let What::Pack(known) = &mut self.what else { return };
        let same = |there: &Part| {
            (there.what, there.first, there.last, there.records)
                == (part.what, part.first, part.last, part.records)
        };
        if !known.iter().any(same) {
            known.push(Part { dead: Default::default(), ..part.clone() });
        }
    }

    fn fetch(&self, archive: &Archive, name: &str) -> Pending<Bytes> {
        let most = match self.what {
            What::Timeline | What::Key => crate::archive::JSON_MAX,
            What::Pack(_) | What::Base | What::Witness | What::Files => self.bytes,
            What::Segment => SEGMENT_MAX,
        };
        archive.store().read_later(name, most)
    }

    fn check(&self, archive: &Archive, name: &str, bytes: &Bytes) -> Result<(), Error> {
        let full_name = archive.store().full_name(name);
        let damaged = |fault| Error::damaged(&full_name, fault);
        match &self.what {
            What::Timeline => archive.check_timeline(name, bytes),
            What::Key => keys::check_key_object(&full_name, bytes),
            What::Pack(known) => {
                let opened = object::open_run(archive, &full_name, Kind::Pack, bytes.clone())?;
                match known.iter().all(|part| is_known(part, &opened)) {
                    true => Ok(()),
                    false => Err(damaged(FormatFault::Foreign)),
                }
            }
            What::Base => {
                let object = object::open(archive, &full_name, Kind::Base, bytes.clone())?;
                let base = Base::parse(&object.content).map_err(damaged)?;
                match base.living() == Some(object.header.facts.records) {
                    true => Ok(()),
                    false => Err(damaged(FormatFault::Senseless { what: "the base backup" })),
                }
            }
            What::Witness => witness::check(archive, name, bytes.clone()).map(drop),
            What::Files => host::check(archive, name, bytes.clone()).map(drop),
            What::Segment => {
                let opened = object::open_run(archive, &full_name, Kind::Segment, bytes.clone())?;
                let facts = &opened.header.facts;
                let place = names::log(facts.timeline);
                let (first, last) = (facts.first, facts.last);
                let told = names::parse_segment(name).map(|told| (told.first, told.last));
                let is_its_own = told == Some((first, last)) && name.starts_with(&place);
                match is_its_own {
                    true => Ok(()),
                    false => Err(damaged(FormatFault::Senseless { what: "the object name" })),
                }
            }
        }
    }
}

/// The verification result of each object, by name.
pub(crate) type Outcomes = Vec<(Arc<str>, Result<(), Error>)>;

/// Reads and verifies each object once, and passes the intact ones to `with_good`. Stops if
/// `with_good` fails.
pub(crate) fn read_all(
    archive: &Archive,
    readings: &[(&Arc<str>, &Reading)],
    progress: VerifyProgress<'_>,
    with_good: &(dyn Fn(&str, Bytes) -> Result<(), Error> + Sync),
) -> Result<Outcomes, Error> {
    let next = Mutex::new(readings.iter());
    let has_large = readings.iter().any(|(_, reading)| is_large(reading.bytes));
    let most = if has_large { THREADS_MAX_LARGE } else { THREADS_MAX };
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(most);
    std::thread::scope(|scope| {
        let work = || -> Result<Outcomes, Error> {
            let take = || {
                let next = next.lock().unwrap_or_else(PoisonError::into_inner).next();
                next.map(|(name, reading)| (*name, *reading, reading.fetch(archive, name)))
            };
            let mut outcomes = Vec::new();
            let mut coming = None;
            while let Some((name, reading, bytes)) = coming.or_else(take) {
                // Prefetch the next object while a small one is verified.
                coming = if is_large(reading.bytes) { None } else { take() };
                progress.go_on()?;
                let read = bytes.wait().map_err(Error::from).and_then(|bytes| {
                    progress.add(bytes.len());
                    reading.check(archive, name, &bytes)?;
                    Ok(bytes)
                });
                let outcome = match read {
                    Ok(bytes) => Ok(with_good(name, bytes)?),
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
