//! Builds and opens complete objects, each a header followed by a body.

use super::Archive;
use crate::error::Error;
use crate::format::block::{self, BlockEntry};
use crate::format::header::{self, FLAG_ENCRYPTED, FLAG_SIGNED, Header, ObjectFacts};
use crate::format::run::RunIndex;
use crate::format::segment::{self, SegmentMeta};
use crate::format::{DIGEST_LEN, DigestDomain, FormatError, ObjectId, ObjectKind};
use crate::keys::{self, DecryptFailure};
use bytes::Bytes;
use rekindle_etcd::{RecordKey, Revision};
use rekindle_os::gentle::WriteLimit;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::iter;
use std::ops::Range;

/// Encryption adds at most one byte per this many bytes, plus `ENCRYPTION_HEADER_BYTES`.
const ENCRYPTION_OVERHEAD_DIVISOR: usize = 1024;
const ENCRYPTION_HEADER_BYTES: usize = 1024;
/// Size of the buffer for copying an object between files, in bytes.
const COPY_BUFFER_BYTES: usize = 64 << 10;

/// An encoded object that is ready to be stored.
pub(crate) struct EncodedObject {
    pub bytes: Vec<u8>,
    pub body_digest: [u8; DIGEST_LEN],
}

/// An object that was read, verified against its digests and decrypted.
pub(crate) struct OpenedObject {
    pub header: Header,
    pub content: Bytes,
}

/// Builds an object from the concatenated `content`, encrypted and signed as the archive requires.
/// Needs only the public keys, plus a signing key if the archive has signers.
pub(crate) fn build(
    archive: &Archive,
    facts: &ObjectFacts,
    content: &[&[u8]],
) -> Result<EncodedObject, Error> {
    let before = object_prefix(archive, facts);
    let len = before.len() + content.iter().map(|piece| piece.len()).sum::<usize>();
    // Allocate the final size at once, because an object may be many megabytes.
    let mut bytes = archive
        .store()
        .take_buffer(len + len / ENCRYPTION_OVERHEAD_DIVISOR + ENCRYPTION_HEADER_BYTES);
    bytes.extend_from_slice(&before);
    content.iter().for_each(|piece| bytes.extend_from_slice(piece));
    finish(archive, facts, bytes)
}

/// Like [`build`], but reuses the buffer of `content`. No copy is made if it has spare capacity.
pub(crate) fn build_in_place(
    archive: &Archive,
    facts: &ObjectFacts,
    mut content: Vec<u8>,
) -> Result<EncodedObject, Error> {
    content.splice(..0, object_prefix(archive, facts));
    finish(archive, facts, content)
}

/// Like [`build`], but streams the object into an empty file. Returns the size of the object. The
/// caller must have checked that the archive is writable.
pub(crate) fn build_in_file(
    archive: &Archive,
    facts: &ObjectFacts,
    content: impl Read,
    file: &mut File,
) -> io::Result<u64> {
    let (flags, generation) = archive.keys().flags_and_generation();
    let (digest, body_start) = (facts.digest(flags, generation), header::size(flags) as u64);
    let mut body = BufReader::with_capacity(COPY_BUFFER_BYTES, digest.as_slice().chain(content));
    file.seek(SeekFrom::Start(body_start))?;
    let mut limit = WriteLimit::default();
    match &archive.keys().newest().recipient {
        Some(recipient) => keys::encrypt_stream(recipient, &mut body, &mut limit.writer(file))?,
        None => _ = io::copy(&mut body, &mut limit.writer(file))?,
    }
    let end = file.stream_position()?;
    file.seek(SeekFrom::Start(body_start))?;
    let mut written = BufReader::with_capacity(COPY_BUFFER_BYTES, &*file);
    let mut hasher = DigestDomain::Body.hasher();
    while let bytes @ [_, ..] = written.fill_buf()? {
        hasher.update(bytes);
        let len = bytes.len();
        written.consume(len);
    }
    file.rewind()?;
    file.write_all(&signed_header(archive, facts, end - body_start, &hasher.finalize()))?;
    Ok(end)
}

/// A placeholder for the header, followed by the digest that starts the body.
fn object_prefix(archive: &Archive, facts: &ObjectFacts) -> Vec<u8> {
    let (flags, generation) = archive.keys().flags_and_generation();
    iter::repeat_n(0, header::size(flags)).chain(facts.digest(flags, generation)).collect()
}

/// Encrypts the body if required, and fills in the header.
fn finish(
    archive: &Archive,
    facts: &ObjectFacts,
    mut bytes: Vec<u8>,
) -> Result<EncodedObject, Error> {
    archive.check_writable()?;
    let keys = archive.keys();
    let (flags, _) = keys.flags_and_generation();
    let size = header::size(flags);
    if let Some(recipient) = &keys.newest().recipient {
        keys::encrypt_in_place(std::slice::from_ref(recipient), &mut bytes, size)
            .map_err(|cause| Error::Encryption { what: "the object body", cause })?;
    }
    let body = bytes.get(size..).unwrap_or_default();
    let (body_bytes, body_digest) = (body.len() as u64, DigestDomain::Body.digest(&[body]));
    let head = signed_header(archive, facts, body_bytes, &body_digest);
    bytes.iter_mut().zip(head).for_each(|(byte, of_head)| *byte = of_head);
    Ok(EncodedObject { bytes, body_digest })
}

/// Encodes an object's header, followed by its signature if the archive has signers.
fn signed_header(
    archive: &Archive,
    facts: &ObjectFacts,
    body_bytes: u64,
    body_digest: &[u8; DIGEST_LEN],
) -> Vec<u8> {
    let keys = archive.keys();
    let (flags, generation) = keys.flags_and_generation();
    let mut head = header::encode(facts, flags, generation, body_bytes, body_digest);
    if let (FLAG_SIGNED, Some(key)) = (flags & FLAG_SIGNED, &keys.signing) {
        let signature = key.sign(&head);
        head.extend_from_slice(&signature);
    }
    head
}

/// Verifies and decrypts an object, which must have the kind `want` and belong to this archive.
/// `name` is its full path or URL. If `bytes` is not shared, it is decrypted in place.
pub(crate) fn open(
    archive: &Archive,
    name: &str,
    want: ObjectKind,
    bytes: Bytes,
) -> Result<OpenedObject, Error> {
    let damaged = |error| Error::corrupt(name, error);
    let header = parse(archive, name, want, &bytes)?;
    let body = bytes.slice_ref(header.body(&bytes).map_err(damaged)?);
    drop(bytes);
    let body = match header.flags & FLAG_ENCRYPTED {
        0 => body,
        _ => decrypt_content(archive, name, &header, body)?,
    };
    let content = body.slice_ref(header.content(&body).map_err(damaged)?);
    Ok(OpenedObject { header, content })
}

/// A pack or segment that was verified and decrypted. Its blocks of records and their index are
/// called a run.
pub(crate) struct OpenedRun {
    pub header: Header,
    /// The sections of a segment. Empty for a pack.
    pub meta: SegmentMeta,
    pub run: RunIndex,
    /// The encoded record blocks of the pack or segment, followed by their index.
    pub content: Bytes,
}

impl OpenedRun {
    /// Decompresses one block into its records.
    pub(crate) fn records(
        &self,
        range: &Range<usize>,
        entry: &BlockEntry,
    ) -> Result<block::Records, FormatError> {
        RunIndex::open_block(&self.content, range, entry)
    }

    /// Iterates in order over the records from revision `first` to `last`.
    pub(crate) fn records_within(&self, first: Revision, last: Revision) -> RunCursor<'_> {
        let blocks = self.run.blocks().collect::<Vec<_>>().into_iter();
        RunCursor { opened: self, blocks, current: None, first, last }
    }
}

/// A cursor over the records of a pack or segment within a range of revisions.
pub(crate) struct RunCursor<'a> {
    opened: &'a OpenedRun,
    blocks: std::vec::IntoIter<(Range<usize>, &'a BlockEntry)>,
    current: Option<block::Records>,
    first: Revision,
    last: Revision,
}

impl RunCursor<'_> {
    /// Moves to the next record and returns its key. [`Self::value`] returns its value.
    pub(crate) fn advance(&mut self) -> Result<Option<RecordKey>, FormatError> {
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
    kind: ObjectKind,
    bytes: Bytes,
) -> Result<OpenedRun, Error> {
    let damaged = |error| Error::corrupt(name, error);
    let OpenedObject { header, content } = open(archive, name, kind, bytes)?;
    let (meta, content) = match kind {
        ObjectKind::Segment => {
            let (meta, run) = segment::parse(&content).map_err(damaged)?;
            (meta, content.slice_ref(run))
        }
        _ => (SegmentMeta::default(), content),
    };
    let run = RunIndex::parse(&content, &header.facts).map_err(damaged)?;
    Ok(OpenedRun { header, meta, run, content })
}

/// Fetches and opens a segment, given its name within the archive and its size.
pub(crate) fn read_segment(archive: &Archive, name: &str, bytes: u64) -> Result<OpenedRun, Error> {
    let store = archive.store();
    let read = store.read(name, bytes)?;
    open_run(archive, &store.full_name(name), ObjectKind::Segment, read)
}

fn decrypt_content(
    archive: &Archive,
    name: &str,
    header: &Header,
    body: Bytes,
) -> Result<Bytes, Error> {
    let identity = archive.keys().secret(name, header.generation)?;
    keys::decrypt_body(identity, body).map_err(|why| decryption_error(name, why))
}

/// The error for an object whose body cannot be decrypted.
pub(crate) fn decryption_error(name: &str, why: DecryptFailure) -> Error {
    let cause = match why {
        DecryptFailure::NoMatchingIdentity => {
            "the object is encrypted with a different key".to_owned()
        }
        DecryptFailure::Corrupt(cause) => cause,
    };
    Error::corrupt(name, FormatError::Decryption { cause })
}

/// Parses an object's header and checks its kind, archive, encryption and signature. `bytes` is the
/// start of the object, and must include the header and the signature.
pub(crate) fn parse(
    archive: &Archive,
    name: &str,
    want: ObjectKind,
    bytes: &[u8],
) -> Result<Header, Error> {
    let header = Header::parse(bytes).map_err(|error| Error::corrupt(name, error))?;
    let got = header.facts.kind;
    if got != want {
        return Err(Error::corrupt(name, FormatError::WrongKind { got, want }));
    }
    let id = header.facts.id;
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    if !stem.ends_with(&id.to_string()) {
        return Err(Error::Misplaced {
            object: name.to_owned(),
            got: format!("object ID {id}"),
            want: "the ID in its name".to_owned(),
        });
    }
    if header.facts.archive != archive.id() {
        return Err(Error::Misplaced {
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
    getrandom::fill(&mut bytes).map_err(|error| Error::Os {
        what: "getting random bytes from the operating system",
        cause: error.to_string(),
    })?;
    Ok(ObjectId(bytes))
}
