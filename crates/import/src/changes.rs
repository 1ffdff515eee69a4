//! Reads the changes in an etcdbrctl delta snapshot.
//!
//! ```text
//! [{"etcdEvent":{"type":1,"kv":{"key":"…","mod_revision":7,…}},"time":"2026-11-20T10:00:00Z"},…]
//! followed by the 32-byte SHA-256 of that JSON
//! ```
//!
//! See `pkg/snapshot/snapshotter/snapshotter.go` in Gardener's etcd-backup-restore. Each event is
//! Go's JSON encoding of etcd's `mvccpb.Event`. The reader holds one change and one buffer in
//! memory. The checksum is verified only at the end, so no change may be trusted before then.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rekindle_etcd::KeyValue;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::io::{self, Read};

const DIGEST_BYTES: usize = 32;
/// Number of bytes to read at once.
const READ_BYTES: usize = 1 << 20;
/// Maximum size of one change in bytes. etcd's default request limit is 1.5 MiB.
const CHANGE_BYTES_MAX: usize = 256 << 20;

/// One change of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeltaChange {
    /// The key.
    pub key: Vec<u8>,
    /// The new value. Empty for a delete.
    pub value: Vec<u8>,
    /// Revision at which the key was created, as in [`KeyValue`]. 0 for a delete.
    pub create_revision: i64,
    /// Revision of the change.
    pub revision: i64,
    /// Version of the key, as in [`KeyValue`].
    pub version: i64,
    /// ID of the attached lease, as in [`KeyValue`].
    pub lease: i64,
    /// Whether the change deletes the key.
    pub is_delete: bool,
    /// Time at which etcdbrctl received the change, in milliseconds since 1970.
    pub received_ms: i64,
}

impl DeltaChange {
    /// Returns the change as an etcd key-value record.
    pub fn kv(&self) -> KeyValue<'_> {
        KeyValue {
            key: &self.key,
            create_revision: self.create_revision,
            mod_revision: self.revision,
            version: self.version,
            value: &self.value,
            lease: self.lease,
        }
    }
}

/// An error in reading a delta snapshot.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DeltaError {
    /// Reading or decompressing the input failed.
    #[error("{0}")]
    Read(#[from] io::Error),
    /// The input is truncated or is not a JSON list of changes.
    #[error("cannot parse change {number}: {fault}")]
    Json {
        /// Position of the change in the list, starting at 1.
        number: u64,
        /// The parser's error message.
        fault: String,
    },
    /// A change has an invalid field: bad base64, an invalid time or a negative number.
    #[error("change {number} has an invalid {what}")]
    InvalidField {
        /// Position of the change in the list, starting at 1.
        number: u64,
        /// Name of the invalid field.
        what: &'static str,
    },
    /// The trailing SHA-256 does not match the contents.
    #[error("SHA-256 checksum mismatch: the delta snapshot is corrupt or truncated")]
    ChecksumMismatch,
}

#[derive(Deserialize)]
struct RawEntry<'a> {
    #[serde(borrow, rename = "etcdEvent")]
    event: RawEvent<'a>,
    #[serde(borrow)]
    time: Cow<'a, str>,
}

#[derive(Deserialize)]
struct RawEvent<'a> {
    #[serde(default, rename = "type")]
    kind: i32,
    #[serde(borrow)]
    kv: RawKeyValue<'a>,
}

#[derive(Deserialize)]
struct RawKeyValue<'a> {
    #[serde(borrow, default)]
    key: Cow<'a, str>,
    #[serde(default)]
    create_revision: i64,
    #[serde(default)]
    mod_revision: i64,
    #[serde(default)]
    version: i64,
    #[serde(borrow, default)]
    value: Cow<'a, str>,
    #[serde(default)]
    lease: i64,
}

/// A streaming reader for the changes in a delta snapshot.
pub struct DeltaReader<R> {
    input: R,
    /// Buffered input. Its last 32 bytes may be the digest.
    buffer: Vec<u8>,
    position: usize,
    is_eof: bool,
    digest: Sha256,
    /// Number of changes read so far.
    count: u64,
    state: ReaderState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReaderState {
    Start,
    /// At least one change has been read.
    InList,
    End,
}

impl<R: Read> DeltaReader<R> {
    /// Creates a reader for decompressed `input`.
    pub fn new(input: R) -> Self {
        let (buffer, digest) = (Vec::new(), Sha256::new());
        Self {
            input,
            buffer,
            position: 0,
            is_eof: false,
            digest,
            count: 0,
            state: ReaderState::Start,
        }
    }

    /// Returns the next change, or `None` after the end of the list and a successful checksum
    /// check.
    ///
    /// # Errors
    /// Returns a [`DeltaError`] if the input is unreadable, malformed or corrupt.
    pub fn next_change(&mut self) -> Result<Option<DeltaChange>, DeltaError> {
        if self.state == ReaderState::End {
            return Ok(None);
        }
        let sign = self.peek_byte()?;
        match (self.state, sign) {
            // An empty delta snapshot is `[]`, or `null`, which is how Go encodes a nil slice.
            (ReaderState::Start, Some(b'[')) => self.position += 1,
            (ReaderState::InList, Some(b',')) => self.position += 1,
            (ReaderState::InList, Some(b']')) => return self.finish(1),
            (ReaderState::Start, Some(b'n')) => return self.finish(4),
            _ => return Err(self.parse_error("expected a JSON list of changes")),
        }
        if self.state == ReaderState::Start && self.peek_byte()? == Some(b']') {
            return self.finish(1);
        }
        self.state = ReaderState::InList;
        self.count += 1;
        loop {
            let content = self.buffer.get(self.position..self.content_end()).unwrap_or_default();
            let mut lines =
                serde_json::Deserializer::from_slice(content).into_iter::<RawEntry<'_>>();
            let fault = match lines.next() {
                Some(Ok(line)) => {
                    let change = decode_change(&line, self.count)?;
                    self.position += lines.byte_offset();
                    return Ok(Some(change));
                }
                Some(Err(error)) if !error.is_eof() => error.to_string(),
                _ if self.is_eof => "the delta snapshot is truncated".to_owned(),
                _ if content.len() > CHANGE_BYTES_MAX => {
                    "the change exceeds the size limit of 268 MB".to_owned()
                }
                _ => {
                    self.fill()?;
                    continue;
                }
            };
            return Err(self.parse_error(&fault));
        }
    }

    /// Skips whitespace and returns the next byte without consuming it.
    fn peek_byte(&mut self) -> Result<Option<u8>, DeltaError> {
        loop {
            let content = self.buffer.get(self.position..self.content_end()).unwrap_or_default();
            match content.iter().position(|byte| !byte.is_ascii_whitespace()) {
                Some(spaces) => {
                    self.position += spaces;
                    return Ok(self.buffer.get(self.position).copied());
                }
                None if self.is_eof => return Ok(None),
                None => self.fill()?,
            }
        }
    }

    /// Returns the length of the buffer's part that cannot be the digest.
    fn content_end(&self) -> usize {
        self.buffer.len().saturating_sub(DIGEST_BYTES)
    }

    fn fill(&mut self) -> Result<(), DeltaError> {
        self.buffer.drain(..self.position.min(self.buffer.len()));
        self.position = 0;
        let known = self.content_end();
        // Double the buffer each time, so that a long change is not parsed again for every read.
        let more = READ_BYTES.max(self.buffer.len());
        let got = self.input.by_ref().take(more as u64).read_to_end(&mut self.buffer)?;
        self.is_eof = got < more;
        let new = self.buffer.get(known..self.content_end()).unwrap_or_default();
        self.digest.update(new);
        Ok(())
    }

    /// Consumes the last `bytes` bytes of the list, and checks that only a matching digest follows.
    fn finish(&mut self, bytes: usize) -> Result<Option<DeltaChange>, DeltaError> {
        self.position += bytes;
        while !self.is_eof {
            self.fill()?;
        }
        self.state = ReaderState::End;
        let digest = std::mem::take(&mut self.digest).finalize();
        let is_all = self.peek_byte()?.is_none();
        match self.buffer.get(self.content_end()..) {
            Some(stated) if is_all && stated == digest.as_slice() => Ok(None),
            _ => Err(DeltaError::ChecksumMismatch),
        }
    }

    fn parse_error(&self, fault: &str) -> DeltaError {
        DeltaError::Json { number: self.count.max(1), fault: fault.to_owned() }
    }
}

fn decode_change(line: &RawEntry<'_>, number: u64) -> Result<DeltaChange, DeltaError> {
    let invalid_field = |what| DeltaError::InvalidField { number, what };
    let RawEvent { kind, kv } = &line.event;
    let decode = |text: &str, what| STANDARD.decode(text).map_err(|_| invalid_field(what));
    let at = line.time.parse::<Timestamp>().map_err(|_| invalid_field("time"))?;
    let change = DeltaChange {
        key: decode(&kv.key, "key")?,
        value: decode(&kv.value, "value")?,
        create_revision: kv.create_revision,
        revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
        is_delete: *kind == 1,
        received_ms: at.as_millisecond(),
    };
    let is_known = (0..=1).contains(kind);
    let numbers = [change.create_revision, change.version];
    match change.revision > 0 && is_known && numbers.iter().all(|number| *number >= 0) {
        true if !change.key.is_empty() => Ok(change),
        true => Err(invalid_field("key")),
        false => Err(invalid_field("type or revision")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a delta snapshot as etcdbrctl writes it.
    fn delta_snapshot(json: &str) -> Vec<u8> {
        let mut bytes = json.as_bytes().to_vec();
        bytes.extend_from_slice(&Sha256::digest(json.as_bytes()));
        bytes
    }

    fn read_all(bytes: &[u8]) -> Result<Vec<DeltaChange>, DeltaError> {
        let (mut changes, mut found) = (DeltaReader::new(bytes), Vec::new());
        while let Some(change) = changes.next_change()? {
            found.push(change);
        }
        Ok(found)
    }

    fn put(key: &str, revision: i64, value: &[u8]) -> String {
        let (key, value) = (STANDARD.encode(key), STANDARD.encode(value));
        format!(
            r#"{{"etcdEvent":{{"kv":{{"key":"{key}","create_revision":2,"mod_revision":{revision},"version":1,"value":"{value}"}}}},"time":"2026-11-20T10:00:00.123456789+01:00"}}"#
        )
    }

    #[test]
    fn parses_etcdbrctl_delta() {
        let delete = r#"{"etcdEvent":{"type":1,"kv":{"key":"YQ==","mod_revision":8}},"time":"2026-11-20T10:00:01Z"}"#;
        let found =
            read_all(&delta_snapshot(&format!("[{},{delete}]", put("a", 7, b"v")))).unwrap();
        let want = DeltaChange {
            key: b"a".to_vec(),
            value: b"v".to_vec(),
            create_revision: 2,
            revision: 7,
            version: 1,
            received_ms: 1_795_165_200_123,
            ..DeltaChange::default()
        };
        assert_eq!(found[0], want);
        let (key, at) = (b"a".to_vec(), 1_795_168_801_000);
        assert_eq!(
            found[1],
            DeltaChange {
                key,
                revision: 8,
                is_delete: true,
                received_ms: at,
                ..DeltaChange::default()
            }
        );
        assert_eq!(read_all(&delta_snapshot("[]")).unwrap(), []);
        assert_eq!(read_all(&delta_snapshot("null")).unwrap(), []);
    }

    /// A read can end in the middle of a change.
    #[test]
    fn reads_changes_across_buffer_boundaries() {
        let value = vec![7; 3 << 20];
        let changes: Vec<_> = (2..5).map(|revision| put("k", revision, &value)).collect();
        let found = read_all(&delta_snapshot(&format!("[{}]", changes.join(",")))).unwrap();
        assert!(found.iter().all(|change| change.value == value));
        assert_eq!(found.len(), 3);
    }

    #[test]
    fn rejects_malformed_delta() {
        let good = delta_snapshot(&format!("[{}]", put("a", 7, b"v")));
        for length in 0..good.len() {
            assert!(read_all(&good[..length]).is_err(), "cut at {length}");
        }
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(read_all(&bad).is_err(), "changed at {at}");
        }
        let check = |json: &str, want: &str| {
            let message = read_all(&delta_snapshot(json)).unwrap_err().to_string();
            assert!(message.contains(want), "{message}");
        };
        check("{}", "list of changes");
        check("[1]", "cannot parse change 1");
        check(&format!("[{},", put("a", 7, b"")), "cannot parse change 2");
        check(&format!("[{}]x", put("a", 7, b"")), "SHA-256");
        check(&format!("[{}]", put("", 7, b"")), "invalid key");
        check(&format!("[{}]", put("a", -7, b"")), "revision");
        check(&format!("[{}]", put("a", 7, b"").replace("2026-", "x")), "invalid time");
    }
}
