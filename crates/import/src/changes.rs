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

const DIGEST: usize = 32;
/// Number of bytes to read at once.
const PIECE: usize = 1 << 20;
/// Maximum size of one change in bytes. etcd's default request limit is 1.5 MiB.
const CHANGE_MAX: usize = 256 << 20;

/// One change of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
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
    pub at: i64,
}

impl Change {
    /// Returns the change as an etcd key-value record.
    #[must_use]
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
pub enum ChangesFault {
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
    Senseless {
        /// Position of the change in the list, starting at 1.
        number: u64,
        /// Name of the invalid field.
        what: &'static str,
    },
    /// The trailing SHA-256 does not match the contents.
    #[error("SHA-256 checksum mismatch: the delta snapshot is corrupt or truncated")]
    Digest,
}

#[derive(Deserialize)]
struct Line<'a> {
    #[serde(borrow, rename = "etcdEvent")]
    event: Event<'a>,
    #[serde(borrow)]
    time: Cow<'a, str>,
}

#[derive(Deserialize)]
struct Event<'a> {
    #[serde(default, rename = "type")]
    kind: i32,
    #[serde(borrow)]
    kv: Kv<'a>,
}

#[derive(Deserialize)]
struct Kv<'a> {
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
pub struct Changes<R> {
    input: R,
    /// Buffered input. Its last 32 bytes may be the digest.
    buffer: Vec<u8>,
    at: usize,
    has_ended: bool,
    digest: Sha256,
    /// Number of changes read so far.
    number: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Begin,
    /// At least one change has been read.
    Between,
    End,
}

impl<R: Read> Changes<R> {
    /// Creates a reader for decompressed `input`.
    pub fn new(input: R) -> Self {
        let (buffer, digest) = (Vec::new(), Sha256::new());
        Self { input, buffer, at: 0, has_ended: false, digest, number: 0, state: State::Begin }
    }

    /// Returns the next change, or `None` after the end of the list and a successful checksum
    /// check.
    ///
    /// # Errors
    /// Returns a [`ChangesFault`] if the input is unreadable, malformed or corrupt.
    pub fn next_change(&mut self) -> Result<Option<Change>, ChangesFault> {
        if self.state == State::End {
            return Ok(None);
        }
        let sign = self.sign()?;
        match (self.state, sign) {
            // An empty delta snapshot is `[]`, or `null`, which is how Go encodes a nil slice.
            (State::Begin, Some(b'[')) => self.at += 1,
            (State::Between, Some(b',')) => self.at += 1,
            (State::Between, Some(b']')) => return self.end(1),
            (State::Begin, Some(b'n')) => return self.end(4),
            _ => return Err(self.fault("expected a JSON list of changes")),
        }
        if self.state == State::Begin && self.sign()? == Some(b']') {
            return self.end(1);
        }
        self.state = State::Between;
        self.number += 1;
        loop {
            let content = self.buffer.get(self.at..self.content_end()).unwrap_or_default();
            let mut lines = serde_json::Deserializer::from_slice(content).into_iter::<Line<'_>>();
            let fault = match lines.next() {
                Some(Ok(line)) => {
                    let change = change_of(&line, self.number)?;
                    self.at += lines.byte_offset();
                    return Ok(Some(change));
                }
                Some(Err(error)) if !error.is_eof() => error.to_string(),
                _ if self.has_ended => "the delta snapshot is truncated".to_owned(),
                _ if content.len() > CHANGE_MAX => {
                    "the change exceeds the size limit of 256 MiB".to_owned()
                }
                _ => {
                    self.fill()?;
                    continue;
                }
            };
            return Err(self.fault(&fault));
        }
    }

    /// Skips whitespace and returns the next byte without consuming it.
    fn sign(&mut self) -> Result<Option<u8>, ChangesFault> {
        loop {
            let content = self.buffer.get(self.at..self.content_end()).unwrap_or_default();
            match content.iter().position(|byte| !byte.is_ascii_whitespace()) {
                Some(spaces) => {
                    self.at += spaces;
                    return Ok(self.buffer.get(self.at).copied());
                }
                None if self.has_ended => return Ok(None),
                None => self.fill()?,
            }
        }
    }

    /// Returns the length of the buffer's part that cannot be the digest.
    fn content_end(&self) -> usize {
        self.buffer.len().saturating_sub(DIGEST)
    }

    fn fill(&mut self) -> Result<(), ChangesFault> {
        self.buffer.drain(..self.at.min(self.buffer.len()));
        self.at = 0;
        let known = self.content_end();
        // Double the buffer each time, so that a long change is not parsed again for every read.
        let more = PIECE.max(self.buffer.len());
        let got = self.input.by_ref().take(more as u64).read_to_end(&mut self.buffer)?;
        self.has_ended = got < more;
        let new = self.buffer.get(known..self.content_end()).unwrap_or_default();
        self.digest.update(new);
        Ok(())
    }

    /// Consumes the last `bytes` bytes of the list, and checks that only a matching digest follows.
    fn end(&mut self, bytes: usize) -> Result<Option<Change>, ChangesFault> {
        self.at += bytes;
        while !self.has_ended {
            self.fill()?;
        }
        self.state = State::End;
        let digest = std::mem::take(&mut self.digest).finalize();
        let is_all = self.sign()?.is_none();
        match self.buffer.get(self.content_end()..) {
            Some(stated) if is_all && stated == digest.as_slice() => Ok(None),
            _ => Err(ChangesFault::Digest),
        }
    }

    fn fault(&self, fault: &str) -> ChangesFault {
        ChangesFault::Json { number: self.number.max(1), fault: fault.to_owned() }
    }
}

fn change_of(line: &Line<'_>, number: u64) -> Result<Change, ChangesFault> {
    let senseless = |what| ChangesFault::Senseless { number, what };
    let Event { kind, kv } = &line.event;
    let decode = |text: &str, what| STANDARD.decode(text).map_err(|_| senseless(what));
    let at = line.time.parse::<Timestamp>().map_err(|_| senseless("time"))?;
    let change = Change {
        key: decode(&kv.key, "key")?,
        value: decode(&kv.value, "value")?,
        create_revision: kv.create_revision,
        revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
        is_delete: *kind == 1,
        at: at.as_millisecond(),
    };
    let is_known = (0..=1).contains(kind);
    let numbers = [change.create_revision, change.version];
    match change.revision > 0 && is_known && numbers.iter().all(|number| *number >= 0) {
        true if !change.key.is_empty() => Ok(change),
        true => Err(senseless("key")),
        false => Err(senseless("type or revision")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a delta snapshot as etcdbrctl writes it.
    fn object(json: &str) -> Vec<u8> {
        let mut bytes = json.as_bytes().to_vec();
        bytes.extend_from_slice(&Sha256::digest(json.as_bytes()));
        bytes
    }

    fn read(bytes: &[u8]) -> Result<Vec<Change>, ChangesFault> {
        let (mut changes, mut found) = (Changes::new(bytes), Vec::new());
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
    fn changes_as_etcdbrctl_writes_them() {
        let delete = r#"{"etcdEvent":{"type":1,"kv":{"key":"YQ==","mod_revision":8}},"time":"2026-11-20T10:00:01Z"}"#;
        let found = read(&object(&format!("[{},{delete}]", put("a", 7, b"v")))).unwrap();
        let want = Change {
            key: b"a".to_vec(),
            value: b"v".to_vec(),
            create_revision: 2,
            revision: 7,
            version: 1,
            at: 1_795_165_200_123,
            ..Change::default()
        };
        assert_eq!(found[0], want);
        let (key, at) = (b"a".to_vec(), 1_795_168_801_000);
        assert_eq!(found[1], Change { key, revision: 8, is_delete: true, at, ..Change::default() });
        assert_eq!(read(&object("[]")).unwrap(), []);
        assert_eq!(read(&object("null")).unwrap(), []);
    }

    /// A read can end in the middle of a change.
    #[test]
    fn long_changes_come_whole() {
        let value = vec![7; 3 << 20];
        let changes: Vec<_> = (2..5).map(|revision| put("k", revision, &value)).collect();
        let found = read(&object(&format!("[{}]", changes.join(",")))).unwrap();
        assert!(found.iter().all(|change| change.value == value));
        assert_eq!(found.len(), 3);
    }

    #[test]
    fn what_is_no_such_object_is_refused() {
        let good = object(&format!("[{}]", put("a", 7, b"v")));
        for length in 0..good.len() {
            assert!(read(&good[..length]).is_err(), "cut at {length}");
        }
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(read(&bad).is_err(), "changed at {at}");
        }
        let check = |json: &str, want: &str| {
            let said = read(&object(json)).unwrap_err().to_string();
            assert!(said.contains(want), "{said}");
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
