//! Builds and opens complete objects, each a header followed by a body.

use crate::archive::Archive;
use crate::error::Error;
use crate::format::block::{self, Entry};
use crate::format::header::{self, FLAG_SEALED, FLAG_SIGNED, Facts, Header};
use crate::format::run::Run;
use crate::format::segment::{self, Notes};
use crate::format::{DIGEST, Domain, FormatFault, Kind, ObjectId};
use crate::keys::{self, Unopened};
use bytes::Bytes;
use rekindle_etcd::{RecordKey, Revision};
use std::iter;
use std::ops::Range;

/// Encryption adds at most one byte per this many bytes, plus the header size below.
const SEALED_SHARE: usize = 1024;
const SEALED_HEAD: usize = 1024;

/// An encoded object that is ready to be stored.
pub(crate) struct Built {
    pub bytes: Vec<u8>,
    pub body_digest: [u8; DIGEST],
}

/// An object that was read, verified against its digests and decrypted.
pub(crate) struct Opened {
    pub header: Header,
    pub content: Bytes,
}

/// Builds an object from the concatenated `content`, encrypted and signed as the archive requires.
/// Needs only the public keys, plus a signing key if the archive has signers.
pub(crate) fn build(archive: &Archive, facts: &Facts, content: &[&[u8]]) -> Result<Built, Error> {
    let before = before_content(archive, facts);
    let len = before.len() + content.iter().map(|piece| piece.len()).sum::<usize>();
    // Allocate the final size at once, because an object may be many megabytes.
    let mut bytes = archive.store().room_for(len + len / SEALED_SHARE + SEALED_HEAD);
    bytes.extend_from_slice(&before);
    content.iter().for_each(|piece| bytes.extend_from_slice(piece));
    finish(archive, facts, bytes)
}

/// Like [`build`], but reuses the buffer of `content`. No copy is made if it has spare capacity.
pub(crate) fn build_in_place(
    archive: &Archive,
    facts: &Facts,
    mut content: Vec<u8>,
) -> Result<Built, Error> {
    content.splice(..0, before_content(archive, facts));
    finish(archive, facts, content)
}

/// A placeholder for the header, followed by the digest that starts the body.
fn before_content(archive: &Archive, facts: &Facts) -> Vec<u8> {
    let (flags, generation) = archive.keys().marks();
    iter::repeat_n(0, header::size(flags)).chain(facts.digest(flags, generation)).collect()
}

/// Encrypts the body if required, and fills in the header.
fn finish(archive: &Archive, facts: &Facts, mut bytes: Vec<u8>) -> Result<Built, Error> {
    archive.check_writable()?;
    let keys = archive.keys();
    let (flags, generation) = keys.marks();
    let size = header::size(flags);
    if let Some(recipient) = &keys.newest().recipient {
        keys::seal_in_place(std::slice::from_ref(recipient), &mut bytes, size)
            .map_err(|cause| Error::Sealing { what: "the object body", cause })?;
    }
    let body = bytes.get(size..).unwrap_or_default();
    let (body_bytes, body_digest) = (body.len() as u64, Domain::Body.digest(&[body]));
    let mut head = header::encode(facts, flags, generation, body_bytes, &body_digest);
    if let (FLAG_SIGNED, Some(key)) = (flags & FLAG_SIGNED, &keys.signing) {
        let signature = key.sign(&head);
        head.extend_from_slice(&signature);
    }
    bytes.iter_mut().zip(head).for_each(|(byte, of_head)| *byte = of_head);
    Ok(Built { bytes, body_digest })
}

/// Verifies and decrypts an object, which must have the kind `want` and belong to this archive.
/// `name` is its full path or URL. If `bytes` is not shared, it is decrypted in place.
pub(crate) fn open(
    archive: &Archive,
    name: &str,
    want: Kind,
    bytes: Bytes,
) -> Result<Opened, Error> {
    let damaged = |fault| Error::damaged(name, fault);
    let header = parse(archive, name, want, &bytes)?;
    let body = bytes.slice_ref(header.body(&bytes).map_err(damaged)?);
    drop(bytes);
    let body = match header.flags & FLAG_SEALED {
        0 => body,
        _ => unsealed(archive, name, &header, body)?,
    };
    let content = body.slice_ref(header.content(&body).map_err(damaged)?);
    Ok(Opened { header, content })
}

/// A pack or segment that was verified and decrypted.
pub(crate) struct OpenedRun {
    pub header: Header,
    /// The sections of a segment. Empty for a pack.
    pub notes: Notes,
    pub run: Run,
    /// The encoded blocks and index of the run.
    pub content: Bytes,
}

impl OpenedRun {
    /// Decompresses one block into its records.
    pub(crate) fn records(
        &self,
        range: &Range<usize>,
        entry: &Entry,
    ) -> Result<block::Records, FormatFault> {
        Run::open(&self.content, range, entry)
    }

    /// Iterates in order over the records from revision `first` to `last`.
    pub(crate) fn within(&self, first: Revision, last: Revision) -> Within<'_> {
        let blocks = self.run.blocks().collect::<Vec<_>>().into_iter();
        Within { opened: self, blocks, current: None, first, last }
    }
}

/// A cursor over a run's records within a range of revisions.
pub(crate) struct Within<'a> {
    opened: &'a OpenedRun,
    blocks: std::vec::IntoIter<(Range<usize>, &'a Entry)>,
    current: Option<block::Records>,
    first: Revision,
    last: Revision,
}

impl Within<'_> {
    /// Moves to the next record and returns its key. [`Self::value`] returns its value.
    pub(crate) fn advance(&mut self) -> Result<Option<RecordKey>, FormatFault> {
        loop {
            if let Some(key) = self.current.as_mut().and_then(block::Records::advance) {
                match key.revision {
                    revision if revision < self.first => continue,
                    revision if revision > self.last => return Ok(None),
                    _ => return Ok(Some(key)),
                }
            }
            let needed = self.blocks.find(|(_, entry)| entry.last.revision >= self.first);
            let Some((range, entry)) = needed else { return Ok(None) };
            self.current = Some(self.opened.records(&range, entry)?);
        }
    }

    /// The value of the current record.
    pub(crate) fn value(&self) -> &[u8] {
        self.current.as_ref().map(block::Records::value).unwrap_or_default()
    }
}

/// Verifies, decrypts and parses a pack or segment. `name` is its full path or URL.
pub(crate) fn open_run(
    archive: &Archive,
    name: &str,
    kind: Kind,
    bytes: Bytes,
) -> Result<OpenedRun, Error> {
    let damaged = |fault| Error::damaged(name, fault);
    let Opened { header, content } = open(archive, name, kind, bytes)?;
    let (notes, content) = match kind {
        Kind::Segment => {
            let (notes, run) = segment::parse(&content).map_err(damaged)?;
            (notes, content.slice_ref(run))
        }
        _ => (Notes::default(), content),
    };
    let run = Run::parse(&content, &header.facts).map_err(damaged)?;
    Ok(OpenedRun { header, notes, run, content })
}

/// Fetches and opens a segment, given its name within the archive and its size.
pub(crate) fn read_segment(archive: &Archive, name: &str, bytes: u64) -> Result<OpenedRun, Error> {
    let store = archive.store();
    let read = store.read(name, bytes)?;
    open_run(archive, &store.full_name(name), Kind::Segment, read)
}

fn unsealed(archive: &Archive, name: &str, header: &Header, body: Bytes) -> Result<Bytes, Error> {
    let identity = archive.keys().secret(name, header.generation)?;
    keys::unseal_body(identity, body).map_err(|why| unopened(name, why))
}

/// The error for an object whose body cannot be decrypted.
pub(crate) fn unopened(name: &str, why: Unopened) -> Error {
    let cause = match why {
        Unopened::NotOurs => "the object is encrypted with a different key".to_owned(),
        Unopened::Damaged(cause) => cause,
    };
    Error::damaged(name, FormatFault::Sealed { cause })
}

/// Parses an object's header and checks its kind, archive, encryption and signature. `bytes` is the
/// start of the object, and must include the header and the signature.
pub(crate) fn parse(
    archive: &Archive,
    name: &str,
    want: Kind,
    bytes: &[u8],
) -> Result<Header, Error> {
    let header = Header::parse(bytes).map_err(|fault| Error::damaged(name, fault))?;
    let got = header.facts.kind;
    if got != want {
        return Err(Error::damaged(name, FormatFault::Kind { got, want }));
    }
    let id = header.facts.id;
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    if !stem.ends_with(&id.to_string()) {
        return Err(Error::Stranger {
            object: name.to_owned(),
            got: format!("object ID {id}"),
            want: "the ID in its name".to_owned(),
        });
    }
    if header.facts.archive != archive.id() {
        return Err(Error::Stranger {
            object: name.to_owned(),
            got: format!("archive {}", header.facts.archive),
            want: format!("archive {}", archive.id()),
        });
    }
    archive.keys().check(name, &header, bytes)?;
    Ok(header)
}

/// Generates a random object ID.
pub(crate) fn random_id() -> Result<ObjectId, Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Error::Machine {
        what: "getting random bytes from the operating system",
        cause: error.to_string(),
    })?;
    Ok(ObjectId(bytes))
}
